"""What a new user sees of pz-bench: optional games, stand-ins, failures, help, where files go."""

import json
import re
import shlex
from pathlib import Path

import pytest
import typer

from pz_bench import cli, panel, report, store
from pz_bench.cli import main
from pz_bench.matrix import selection
from pz_envs import _fetching
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, NewerFormatError

MATRIX = """
name: first
defaults: {episodes: 2, max_turns: 3}
rows:
  - {algorithms: random, environments: pz/NumberLine-v0}
  - {algorithms: random, environments: pz/Zork1-v0, optional: true}
"""
ODD = """
from pz_envs.textenv import Outcome, TextEnv
TEXT = "\\x1b[2J[/bold]"
class Odd(TextEnv):
    def _start(self, seed, options):
        self._task_id = TEXT
        return Outcome(TEXT, 0, admissible_commands=(TEXT,))
    def _advance(self, command):
        return Outcome(TEXT, 0)
def fail(observation, info):
    if info["steps"]:
        raise ValueError(TEXT)
    return TEXT
"""


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "200")
    monkeypatch.setenv("PZ_CACHE", str(tmp_path / "cache"))
    monkeypatch.delenv("ALFWORLD_DATA", raising=False)
    (tmp_path / "first.yaml").write_text(MATRIX)


@pytest.fixture
def no_pages(monkeypatch):
    monkeypatch.setattr(report, "write", lambda board, out: [])  # plots take seconds


@pytest.mark.parametrize("packed", ["first.tar.xz", "first.tar.gz"])
def test_a_first_run_in_a_checkout_keeps_the_published_table_and_says_what_is_next(packed, capsys):
    Path("leaderboards").mkdir()
    for name in (packed, "first.md"):
        Path("leaderboards", name).write_text("published")
    assert main(["run", "--matrix", "first.yaml"]) == 0
    out, err = capsys.readouterr()
    assert [path.read_text() for path in Path("leaderboards").iterdir()] == ["published"] * 2
    (line,) = [line for line in err.splitlines() if "Zork" in line]
    assert line.startswith("left out: pz/Zork1-v0")
    assert [cell.status for cell in store.load_suite(Path("runs"), "first")] == ["done"]
    page, following = out.splitlines()[-2:]
    assert page == "open: runs/leaderboards/first.html"
    assert Path(page.removeprefix("open: ")).is_file()
    for kind in ("md", "html"):
        top = Path(f"runs/leaderboards/first.{kind}").read_text("utf-8").partition("<details")[0]
        assert re.search("Left out: pz/Zork1-v0.*(pz-envs data get|install)", top)
    assert main(shlex.split(following, comments=True)[2:]) == 0
    assert "turn 0" in capsys.readouterr().out
    assert main(["view"]) == 0
    assert "random on pz/NumberLine-v0, seed 0" in capsys.readouterr().out


def test_run_fetches_before_it_decides_on_optional_rows_and_plan_does_not(monkeypatch, no_pages):
    fetched = []
    monkeypatch.setattr(selection, "fetch_if_free", lambda env, kwargs: fetched.append(env))
    monkeypatch.setattr(_fetching, "missing", lambda row: None if row.id in fetched else "Absent.")
    Path("m.yaml").write_text("rows: {algorithms: random, environments: pz/EZPoints-v0}")
    words = ["--matrix", "m.yaml", "--set", "optional=true", "-n", "1"]
    assert (main(["plan", *words]), fetched) == (cli.USAGE, [])
    assert (main(["run", *words]), fetched) == (cli.OK, ["pz/EZPoints-v0"])


def test_a_file_with_one_agent_needs_no_name(capsys):
    Path("mine.py").write_text("def up(observation, info):\n    return '+'\n")
    plans = []
    for agent in ("./mine.py", "./mine.py:up"):
        assert main(["plan", "-a", agent, "-e", "pz/NumberLine-v0", "--json"]) == 0
        plans.append(json.loads(capsys.readouterr().out))
    assert plans[0] == plans[1]


def test_view_in_an_empty_folder_names_the_first_command(capsys):
    assert main(["view"]) == cli.USAGE
    assert "pz-bench run --matrix" in capsys.readouterr().err


def test_a_stand_in_has_its_own_name_wherever_cells_are_listed(capsys, no_pages):
    words = ["-a", "random", "-e", "pz/ALFWorld-v0", "-n", "1", "--set", "max_turns=1"]
    words += ["--set", "env_kwargs.source=generated"]
    for command in (["plan", *words], ["run", *words], ["status"], ["view"]):
        assert main(command) == 0
        out = capsys.readouterr().out
        assert "random on Generated households" in out
        assert "random on pz/ALFWorld-v0" not in out
    assert main(["doctor", "--quick"]) == 0
    assert "pz/ALFWorld-v0: The data set alfworld is not here" in capsys.readouterr().out


def test_a_panel_is_not_played_without_its_data(capsys):
    assert main(["panel", "alfworld"]) == 0
    out, err = capsys.readouterr()
    assert json.loads(out)[FORMAT_KEY] == 2  # the format in which the panel was published
    assert "cannot be played here" in err
    assert "pz-envs data get alfworld" in err


def test_a_newer_panel_is_refused(monkeypatch):
    newer = {**panel.read_panel("sokoban"), FORMAT_KEY: FORMAT_VERSION + 1}
    monkeypatch.setattr(panel, "read_text", lambda name: json.dumps(newer))
    with pytest.raises(NewerFormatError, match="sokoban"):
        panel.read_panel("sokoban")


def test_a_failure_names_file_line_and_log_and_its_text_stays_text(capsys, no_pages):
    Path("odd.py").write_text(ODD)
    assert main(["run", "-a", "./odd.py:fail", "-e", "./odd.py:Odd", "-n", "1"]) == cli.FAILED
    out, err = capsys.readouterr()
    (folder,) = store.cell_folders(Path("runs"))
    assert "odd.py, line 12" in err
    assert f"log: {folder / 'log.txt'}" in err
    printed = [out, err]
    for words in (["view"], ["view", f"{folder.name}:0"]):
        assert main(words) == 0
        printed.append(capsys.readouterr().out)
    for text in printed:
        assert "\x1b" not in text
        assert "\\x1b[2J[/bold]" in text


def test_every_command_has_a_whole_summary_and_examples_that_parse(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    group = typer.main.get_command(cli.app)
    assert main(["--help"]) == 0
    assert "..." not in capsys.readouterr().out.partition("Commands:")[2]
    commands = {name: command for name, command in group.commands.items() if not command.hidden}
    commands["init agent"] = commands.pop("init").commands["agent"]
    for name, command in commands.items():
        assert main([*name.split(), "--help"]) == 0
        text = capsys.readouterr().out
        assert "list[" not in text
        examples = text.rpartition("Example")[2].splitlines()[1:]
        assert examples
        for example in examples:
            words = shlex.split(example.partition(">")[0].strip().removeprefix(f"pz-bench {name}"))
            command.make_context(name, cli.name_the_matrix(words) if words else [])
