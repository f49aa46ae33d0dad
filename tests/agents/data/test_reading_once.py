"""A file of questions is read once, and without a regular expression for each option."""

import re
import subprocess
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st
from typer.testing import CliRunner

from pz_agents import cli
from pz_envs import make_env
from pz_envs._records.sharing import share_rows
from pz_envs._records.sources import Source
from pz_envs.mathqa.options import write_options

GAMES = ["pz_agents.data:Questions", "pz/Math-v0"]
WITHOUT_SCAN = """
import sys
from pz_envs import make_env
from pz_envs._records.sources import Source
del Source.scan
print(make_env(sys.argv[1], path=sys.argv[2]).reset(seed=0)[0])
"""


def write_choices(file, count, answer="B"):
    rows = (f"Row {n}?,{file.stem} {n},b {n},c {n},d {n},{answer}\n" for n in range(count))
    file.write_text("question,A,B,C,D,answer\n" + "".join(rows))
    return str(file)


@pytest.mark.parametrize("answer", ["B", "(b)"])
def test_options_compile_no_patterns(tmp_path, monkeypatch, answer):
    make_env(GAMES[0], path=write_choices(tmp_path / "first.csv", 20, answer))
    patterns, compile_pattern = set(), re._compile
    with monkeypatch.context() as patch:
        patch.setattr(re, "_compile", lambda *args: patterns.add(args) or compile_pattern(*args))
        make_env(GAMES[0], path=write_choices(tmp_path / "second.csv", 200, answer))
    assert len(patterns) < 50


@given(*[st.text("AB .\n(x", max_size=size) for size in (12, 3)])
def test_option_is_listed_where_signs_join_its_label_and_its_text(question, text):
    is_listed = re.search(rf"\bA\W+{re.escape(text)}", question) is not None
    assert write_options({"A": text}, question) == ("" if is_listed else f"A. {text}")


def test_eval_reads_its_file_once(tmp_path, monkeypatch):
    scans, scan = [], Source.scan
    monkeypatch.setattr(Source, "scan", lambda *args: scans.append(args) or scan(*args))
    words = ["eval", "--agent", "random", "-n", "2", "--data"]
    result = CliRunner().invoke(cli.app, [*words, write_choices(tmp_path / "a.csv", 30)])
    assert (result.exit_code, len(scans)) == (0, 1)


@pytest.mark.parametrize("game", GAMES)
def test_child_process_takes_the_rows_that_its_command_has_read(tmp_path, game):
    file = write_choices(tmp_path / "a.csv", 30)
    with share_rows():
        question = make_env(game, path=file).reset(seed=0)[0]
        command = [sys.executable, "-c", WITHOUT_SCAN, game, file]
        assert subprocess.check_output(command, text=True) == f"{question}\n"
