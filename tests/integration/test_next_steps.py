"""Each command that pz prints as a next step does what its label says, when it is pasted."""

import os
import re
import shlex
import signal
import sys
from pathlib import Path

import pytest

import pz_agents
from pz_agents import cli as agents
from pz_agents.training import checkpoint
from pz_agents.training.verdict import read_verdict
from pz_bench import cli as bench
from pz_bench import store
from pz_bench.matrix.selection import _split_models, _split_names

pytestmark = pytest.mark.usefixtures("no_plots")

FOLDERS = ["my runs/first try", "runs/lr=1e-4,seed=1", "grpo", "random", "tiny"]
MEMO = """
class Memo:
    def act(self, turns):
        return [turn.info["admissible_commands"][0] for turn in turns]

    def learn(self, trajectories):
        pass

    def save(self, folder):
        (folder / "memo.txt").write_text("0")

    def load(self, folder):
        pass
"""
LEARN = {"algorithm": "learn", "agent": "./memo.py", "env": "pz/Vault-v0", "verdict_episodes": 2}
SMALL = "--model tiny --steps 1 --set groups_per_step=1 --set group_size=2 --set max_new_tokens=4"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("COLUMNS", "400")
    monkeypatch.setenv("PATH", os.path.dirname(sys.executable), prepend=os.pathsep)
    Path("memo.py").write_text(MEMO)


@pytest.fixture
def paste(monkeypatch, capsys):
    """Return a function that runs a line as a shell would, and returns what it printed."""

    def run(line, code=0):
        monkeypatch.setattr(sys, "argv", words := shlex.split(line, comments=True))
        with pytest.raises(SystemExit) as end:
            sys.exit(agents.main() if words[0] == "pz-agents" else bench.main(words[1:]))
        text = "".join(capsys.readouterr())
        assert (end.value.code or 0) == code, text
        return text

    return run


def collect(text):
    return dict(re.findall(r"^([a-z ]+): +(pz-(?:agents|bench) .*)$", text, re.MULTILINE))


@pytest.mark.sweep_all_but("my runs/first try", "runs/lr=1e-4,seed=1", "random")
@pytest.mark.parametrize("folder", FOLDERS)
@pytest.mark.slow
def test_next_steps_of_a_stopped_run(paste, folder):
    with pytest.raises(KeyboardInterrupt) as stopped:
        pz_agents.train(
            **LEARN, steps=2, out=folder, on_progress=lambda *_: signal.raise_signal(signal.SIGINT)
        )
    steps = collect(paste(re.findall("`(pz-agents .*)`", stopped.value.__notes__[0])[0]))
    assert steps.keys() == {"watch", "compare", "train on"}
    assert read_verdict(Path(folder)).step == 1

    paste(steps["watch"])
    assert Path(folder, "replay.html").is_file()

    after_table = collect(paste(steps["compare"]))
    cells = store.load(Path("runs"))
    assert {cell.spec.algorithm for cell in cells} == {os.path.abspath(folder), "random"}
    assert [len(cell.episodes) for cell in cells] == [2, 2]
    assert after_table.keys() == {"next"}
    assert "episode 0" in paste(after_table["next"])

    paste(steps["train on"])
    assert checkpoint.policy_step(Path(folder, "policy")) == 2


@pytest.mark.sweep_all_but("my runs/first try", "grpo", "tiny")
@pytest.mark.parametrize("folder", FOLDERS)
@pytest.mark.slow
def test_next_steps_of_a_run_on_a_file(paste, folder):
    rows = "".join(f"{number} + 1?,{number + 1}\n" for number in range(30))
    Path("a, b.csv").write_text(f"question,answer\n{rows}")
    line = f"pz-agents train --algorithm grpo --data 'a, b.csv' {SMALL} --set verdict_episodes=2"
    steps = collect(paste(f"{line} --set split=train --out {shlex.quote(folder)}"))
    assert steps.keys() == {"evaluate", "train on"}
    assert f"{folder} plays as in its run" in paste(steps["evaluate"])
    paste(steps["train on"])
    assert checkpoint.policy_step(Path(folder, "policy")) == 2


@pytest.mark.slow
def test_next_steps_name_another_store(paste):
    runs = "--runs 'my store, 2'"
    steps = collect(paste(f"pz-bench run -a random,expert -e pz/Lock-v0 --limit 1 {runs}", code=3))
    assert "1 done" in paste(steps["next"])
    steps = collect(paste(f"pz-bench view {runs}"))
    assert "episode 0" in paste(steps["turn by turn"])
    assert "1 done" in paste(steps["other cells"])
    refusal = paste(f"pz-bench view nobody {runs}", code=2)
    assert "1 done" in paste(refusal.partition("cells: ")[2])


@pytest.mark.slow
def test_read_only_run_is_shown_without_its_page(paste, monkeypatch):
    pz_agents.train(**LEARN, steps=1, out="theirs/run")
    monkeypatch.setattr(os, "access", lambda path, mode, **unused: "theirs" not in str(path))
    assert "theirs/run is read-only for you" in paste("pz-bench view theirs/run -n 1")
    assert not Path("theirs/run/replay.html").exists()


def test_existing_paths_keep_their_commas():
    Path("a,b").mkdir()
    Path("a,b/c,d.py").touch()
    names = ["random", "a,b", "a,b/c,d.py:Name", "a", "c"]
    assert _split_names([",".join(names)]) == names
    models = ["vllm:a,b", "a,b?dtype=float32", "tiny"]
    assert _split_models(",".join(models)) == models
