"""A list of commands that takes too long costs that list, and never the run."""

import json

import pytest

from pz_agents import train
from pz_agents.training.metrics import read_metrics
from pz_envs import catalog
from pz_envs.textenv import PARTIAL_COMMANDS, Outcome, TextEnv

DETECTIVE = "pz/Detective-v0"


class SlowLists(TextEnv):
    """The lists of the first turn and of every third one take too long."""

    def _start(self, seed, options):
        self._task_id, self._turn = "slow", -1
        return self._advance("")

    def _advance(self, command):
        self._turn += 1
        if self._turn % 3:
            return Outcome("A hall.", 0.0, admissible_commands=("wait", "sing"))
        return Outcome("A hall.", 0.0, extra={PARTIAL_COMMANDS: ["wait"]})


def test_a_run_counts_the_lists_that_took_too_long_also_after_a_resume(tmp_path, caplog):
    run = {"algorithm": "go-explore", "env": f"{__name__}:SlowLists", "out": tmp_path}
    run |= {"turns_per_step": 12, "max_turns": 6, "eval_every": 1, "verdict_episodes": 2}
    run["frontier"] = {"grow_to": 0}
    for steps in (1, 2):
        train(**run, steps=steps)
        assert f"in {4 * steps} of {12 * steps} training turns so far" in caplog.text
    last = read_metrics(tmp_path / "metrics.jsonl")[-1]
    assert (last["partial_lists"], last["evaluator_step/partial_lists"]) == (8, 4)
    verdict = json.loads((tmp_path / "verdict.json").read_text())
    assert "In 4 turns of the trained player, the list" in " ".join(verdict["notes"])


@pytest.mark.data
@pytest.mark.skipif(catalog.missing(catalog.find(DETECTIVE)) is not None, reason="needs the story")
def test_a_run_in_which_every_list_times_out_walks_on_by_the_exits(tmp_path, caplog):
    hasty = {"admissible_mode": "quick", "isolated": False, "timeout_s": 1e-9}
    sizes = {"steps": 4, "turns_per_step": 10, "max_turns": 10, "verdict_episodes": 0}
    train(algorithm="go-explore", env=DETECTIVE, env_kwargs=hasty, out=tmp_path, **sizes)
    last = read_metrics(tmp_path / "metrics.jsonl")[-1]
    assert (last["partial_lists"], last["failed_episodes"]) == (40, 0)
    assert last["frontier/places"] > 2
    assert "in 40 of 40 training turns so far" in caplog.text
