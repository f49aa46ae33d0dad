"""``pz_bench.run`` from Python, and the page on it from a real Jupyter kernel."""

import functools
import re
import threading
from pathlib import Path

import pytest

import pz_bench
from pz_agents.sdk.loading import RandomAgent
from pz_bench import cli, report, store
from pz_envs.errors import ConfigError

PAGE = Path(__file__).parents[2] / "docs/bench.md"
ROW = {"algorithms": ["expert", RandomAgent], "environments": "pz/NumberLine-v0", "episodes": 3}
WORDLE = """
from pz_envs.textenv import Outcome, TextEnv

WORDS = ("bag", "bed", "big", "bug", "dig", "dog", "fed", "fog", "log", "red")


class Wordle(TextEnv):
    family = "wordle"
    train_kwargs, eval_kwargs = {"split": "train"}, {"split": "test"}

    def __init__(self, split="train"):
        super().__init__()
        self.task_range = range(0 if split == "train" else 1, len(WORDS), 2)

    def _start(self, seed, options):
        self._task_id = WORDS[options["index"]]
        self._instruction = "Guess my word."
        return Outcome("It has three letters.", score=0.0, admissible_commands=WORDS)

    def _advance(self, command):
        if command == self._task_id:
            return Outcome("Right.", score=1.0, reward=1.0, terminated=True, success=True)
        hint = "".join(a if a == b else "_" for a, b in zip(self._task_id, command))
        return Outcome(hint or "___", score=0.0, admissible_commands=WORDS)
"""


@pytest.fixture(autouse=True)
def here(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.slow
def test_manuals_comparison_runs_in_jupyter(tmp_path, no_forks):
    nbclient, nbformat = pytest.importorskip("nbclient"), pytest.importorskip("nbformat")
    comparison, reading = re.findall(r"```python\n(.*?)```", PAGE.read_text(), re.DOTALL)
    assert len(comparison.splitlines()) <= 15
    Path("wordle.py").write_text(WORDLE)
    comparison = "from wordle import Wordle\n" + comparison.replace('"pz/NumberLine-v0"', "Wordle")
    cells = [comparison, reading, "print(paired.to_json(), scores.on_training_data.tolist())"]
    notebook = nbformat.v4.new_notebook(cells=list(map(nbformat.v4.new_code_cell, cells)))
    nbclient.NotebookClient(notebook, timeout=280, kernel_name="python3").execute()

    *progress, shown = notebook.cells[0].outputs
    assert "2 cells: 2 done" in "".join(output.get("text", "") for output in progress)
    assert len(shown.data["text/plain"]) < 100
    assert re.search("<table.*POSITIVE", shown.data["text/html"], re.DOTALL)
    assert "It has three letters." in notebook.cells[1].outputs[0].text
    assert '"difference"' in notebook.cells[2].outputs[0].text
    assert "[False, False]" in notebook.cells[2].outputs[0].text
    assert {(cell.trained_tasks, cell.evaluated_tasks) for cell in store.load(Path("runs"))} == {
        (0, 5)
    }
    assert Path("leaderboards/line.html").is_file()


def test_a_dictionary_writes_what_the_command_writes(monkeypatch, capsys):
    monkeypatch.setattr(report, "write", lambda board, out: [out / board.suite])  # plots are slow
    results = pz_bench.run({"name": "m", "seeds": range(1), "rows": [ROW]}, progress=False)
    assert capsys.readouterr().out == ""
    assert results.files == (Path("leaderboards/m"),)
    suite = Path("runs/suites/m.json").read_bytes()
    Path("m.yaml").write_text(
        "rows: [{algorithms: [expert, 'pz_agents.sdk.loading:RandomAgent'], "
        "environments: pz/NumberLine-v0, episodes: 3}]"
    )
    assert cli.main(["run", "--matrix", "m.yaml"]) == 0
    assert "nothing to do: 2 of 2" in capsys.readouterr().out
    assert Path("runs/suites/m.json").read_bytes() == suite
    assert pz_bench.run(Path("m.yaml"), algorithms="expert").board == pz_bench.load("m").board

    scores, episodes, turns = results.to_frame(), results.episodes(), results.turns()
    assert scores.set_index("row").value["expert"] == 1
    means = episodes.groupby(["row", "column"]).success.mean()
    assert means.to_dict() == pytest.approx(
        scores.set_index(["row", "column"]).value.to_dict(), abs=1e-6
    )
    assert len(turns) == episodes.turns.sum()
    assert episodes.instruction.all()
    assert "expert" in str(results)
    assert len(repr(store.load_suite(Path("runs"), "m"))) < 3000


def test_a_sweep_of_partials_has_a_row_for_each_and_compares_them():
    def move(observation, info, steps):
        position, target = map(int, re.findall(r"\d+", observation)[-2:])
        return steps[position < target]

    agents = [functools.partial(move, steps=steps) for steps in ("+-", "-+")]
    matrix = {"name": "m", "rows": [{"algorithms": agents, "environments": "pz/NumberLine-v0"}]}
    results = pz_bench.run(matrix, overrides={"episodes": 3}, jobs=1, progress=False)
    assert sorted(results.to_frame().value) == [0, 1]
    assert len(results.episodes()) == 6
    assert abs(results.compare(*agents).difference[0]) == 1
    assert r"\begin{tabular}" in results.to_latex()
    assert re.search(r"Written to leaderboards/m\..*\.tex", str(results))


@pytest.mark.parametrize(
    ("matrix", "complaint"),
    [
        ([ROW], "a name, a path or a dictionary"),
        (
            {"rows": [ROW | {"algorithms": [threading.local()]}]},
            "cannot be sent to another process",
        ),
        ({"rows": [ROW | {"env_kwargs": {"words": {"a"}}}]}, "`env_kwargs.words` is a set"),
        ({"rows": [ROW | {"episode": 1}]}, "Did you mean `episodes`"),
        ("startr", "Did you mean `starter`"),
    ],
)
def test_a_wrong_matrix_is_refused_before_anything_is_written(matrix, complaint):
    with pytest.raises(ConfigError, match=complaint):
        pz_bench.run(matrix)
    assert not Path("runs").exists()
