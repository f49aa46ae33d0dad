"""The line before a long wait."""

import os

import pytest

from pz_agents.commands.waiting import show_wait


@pytest.mark.parametrize(("is_terminal", "shown"), [(True, "busy ...\n"), (False, "")])
def test_only_a_terminal_gets_the_line(is_terminal, shown, monkeypatch, capsys):
    monkeypatch.setattr(os, "isatty", lambda descriptor: is_terminal)
    show_wait("busy")
    assert capsys.readouterr() == ("", shown)
