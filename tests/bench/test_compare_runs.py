"""`pz-bench compare RUN RUN`: settings with their origins, curves, and the paired verdict."""

import itertools
import json
import tarfile
from pathlib import Path

import pytest

from pz_agents.training import checkpoint
from pz_bench.cli import main
from pz_bench.commands.run_curves import describe_panel, list_panels

LINE = "pz/NumberLine-v0"
RELEASES = Path(__file__).parents[1] / "releases"


def write_run(folder, wins=None, *, tasks=None, origins=None, columns=None, done=2, **settings):
    """Write the files of a run whose verdict has an episode for each of ``wins``."""
    settings = {"algorithm": "unizero", "env": LINE, "steps": 2, "seed": 0} | settings
    files = {"config.json": settings, "origins.json": {"origins": origins or {"env": "user"}}}
    if wins is not None:
        tasks = [f"t{number}" for number in tasks or range(len(wins))]
        after = columns or {"success": wins, "score": wins}
        played = {"after": {settings["env"]: after}, "tasks": {settings["env"]: tasks}}
        files["verdict.json"] = played | {"random": {}, "step": done}
    folder.mkdir()
    for name, values in files.items():
        (folder / name).write_text(json.dumps(values | {"format_version": 7}))
    lines = ({"step": n, "env_steps": 10 * n, "reward": n / 2} for n in range(1, done + 1))
    (folder / "metrics.jsonl").write_text("".join(json.dumps(line) + "\n" for line in lines))
    return folder


@pytest.fixture
def compare(tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "200")

    def run(*words):
        assert main(["compare", *map(str, words), "--runs", str(tmp_path / "store")]) == 0
        printed = capsys.readouterr().out
        return json.loads(printed) if "--json" in words else " ".join(printed.split())

    return run


def test_two_runs_show_their_differing_settings_curves_and_verdict(tmp_path, compare):
    origins = {"learner.rate": "user", "env_kwargs.size": "preset small"}
    first = write_run(
        tmp_path / "a", [1] * 8, origins=origins, learner={"rate": 0.5}, env_kwargs={"size": "[b]"}
    )
    second = write_run(
        tmp_path / "b", [0] * 8, learner={"rate": 0.1}, env_kwargs={}, slots=4, envs=[]
    )
    text = compare(first, second)
    assert "learner.rate 0.5 (given) 0.1 (default)" in text
    assert "env_kwargs.size [b] (preset small) –" in text
    assert "seed 0" not in text
    assert "slots" not in text
    assert "slots – 4 (default)" in compare(first, second, "--details")
    assert "Reward in training (0 to 1) over 20 environment steps" in text
    assert "A is clearly better, by its success" in text
    assert "played or paid differently: env_kwargs.size." in text
    assert (first / "compare.png").read_bytes().startswith(b"\x89PNG")
    assert compare(second, first, "--json")["verdicts"][0]["better"] == "B"
    assert not (tmp_path / "store").exists()


def test_only_shared_tasks_are_compared_whatever_their_order(tmp_path, compare):
    first = write_run(tmp_path / "a", [1, 0, 0, 1], tasks=[0, 1, 2, 3])
    second = write_run(tmp_path / "b", [1, 1, 0, 1], tasks=[7, 3, 2, 8])
    [verdict] = compare(first, second, "--json")["verdicts"]
    assert (verdict["tasks"], verdict["better"]) == (2, None)
    assert verdict["A"]["success"] == verdict["B"]["success"]
    assert verdict["A"]["success"]["mean"] == 0.5


def test_a_game_with_points_is_shown_in_them(tmp_path, compare):
    def run(name, points):
        columns = {"success": [0], "score": [points / 350], "points": [points]}
        return write_run(tmp_path / name, [0], columns=columns)

    runs = run("a", 49), run("b", 35)
    assert "In the game's points: A 49, B 35" in compare(*runs)
    [verdict] = compare(*runs, "--json")["verdicts"]
    assert verdict["points"] == {"A": 49, "B": 35}


@pytest.mark.parametrize(
    ("other", "reason"),
    [
        ({"done": 0}, "B has not finished"),
        ({}, "B ended without a verdict"),
        ({"wins": [1], "env": "pz/Sokoban-v0"}, "no task with the same measure"),
        ({"wins": [1], "columns": {"loss": [2.0]}}, "no task with the same measure"),
        (
            {"wins": [1], "columns": {"reward": [9.0]}, "reward_function": "./mine.py:pay"},
            "no task with the same measure",
        ),
    ],
)
def test_what_cannot_be_paired_is_said_with_the_command_that_plays_it(
    tmp_path, compare, other, reason, monkeypatch
):
    monkeypatch.setattr("pz_bench.commands.compare_runs.draw", lambda compared: b"")
    first = write_run(tmp_path / "a", [1], columns={"reward": [1.0]})
    second = write_run(tmp_path / "b", language={"model": "openai:m@http://host/v1"}, **other)
    text = compare(first, second)
    assert reason in text
    assert "A by itself" in text
    assert f"add --max-usd and --price): pz-bench run -a {first} -a {second}" in text


def test_runs_of_all_releases_and_methods_can_be_compared(tmp_path, compare):
    for release in ("85e0d64", "format-6"):
        with tarfile.open(RELEASES / f"runs-{release}.tar.xz") as archive:
            wanted = [m for m in archive if m.name.endswith((".json", "metrics.jsonl"))]
            archive.extractall(tmp_path / release, wanted)
    runs = sorted(path.parent for path in tmp_path.glob("*/*/metrics.jsonl"))
    assert len(runs) > 8
    for pair in itertools.pairwise(runs):
        data = compare(*pair, "--json")
        assert data["settings"]
        assert data["curves"]
    old = tmp_path / "format-6/exploring"
    assert compare(old, old / "policy", "--json")["verdicts"][0]["tasks"] == 11


def test_curves_share_their_scale_and_a_shorter_run_ends_earlier():
    long = [{"step": n, "reward": n / 10} for n in range(1, 81)]
    [panel] = list_panels({"A": long, "B": long[:20]})
    _, first, second = (line.split()[1] for line in describe_panel(panel))
    assert (first[0], first[-1], len(first)) == ("▁", "█", 40)
    assert second == first[:10]


def test_a_run_and_a_name_that_is_none_are_refused(tmp_path, capsys):
    run = write_run(tmp_path / "a")
    assert main(["compare", str(run), "random", "--runs", str(tmp_path)]) == 2
    assert f"pz-bench run -a {run} -a random" in capsys.readouterr().err


@pytest.mark.parametrize(("edited", "name"), [("env", "game.py:Game"), ("agent a.py", "a.py")])
def test_compare_names_an_edited_input(tmp_path, compare, edited, name):
    runs = [write_run(tmp_path / side, [1] * 8, env="game.py:Game", agent="a.py") for side in "ab"]
    for run in runs:
        text = json.dumps({"hashes": {"env": "0", "agent a.py": "0", edited: run.name}})
        checkpoint.save(
            run / "checkpoints",
            2,
            lambda folder, text=text: (folder / "inputs.json").write_text(text),
            1,
            None,
        )
    assert compare(*runs, "--json")["inputs"] == [{"setting": edited.split()[0], "name": name}]
    assert ("their grading changed" in compare(*runs)) == (edited == "env")
