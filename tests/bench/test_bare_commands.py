"""Every command and subcommand, typed without arguments in an empty folder."""

import sys
from importlib import import_module

import pytest
import typer.main

PROGRAMS = {name: import_module(f"{name}.cli") for name in ("pz_envs", "pz_agents", "pz_bench")}


def list_commands(command, words):
    yield words
    for name, subcommand in getattr(command, "commands", {}).items():
        yield from list_commands(subcommand, (*words, name))


COMMANDS = [
    words
    for name, cli in PROGRAMS.items()
    for words in list_commands(typer.main.get_command(cli.app), (name,))
]


def press_ctrl_c(*arguments, **options):
    typer.echo("serving")
    raise KeyboardInterrupt


@pytest.mark.parametrize("words", COMMANDS, ids=" ".join)
def test_bare_command_answers_without_a_traceback(words, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "argv", list(words))
    # A server would never end, and the doctor's slow trials have tests of their own.
    monkeypatch.setattr("pz_agents.serving.ModelServer", press_ctrl_c)
    monkeypatch.setattr("pz_agents.commands.doctor.find_version", lambda package: "")
    with pytest.raises(SystemExit) as end:
        sys.exit(PROGRAMS[words[0]].main())
    printed = "".join(capsys.readouterr())
    assert end.value.code in (0, 1, 2)
    assert printed.strip()
    assert "Traceback" not in printed
