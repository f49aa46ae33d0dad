"""A budget in minutes, and the other ends of a run that leave a policy."""

from __future__ import annotations

import signal
import threading
import time

import pytest

pytest.importorskip("trl", reason="needs pz-agents[train]")

import pz_agents
from pz_agents.runtime.deadline import check_deadline
from pz_agents.settings.sources import read_config, read_settings
from pz_agents.training import checkpoint
from pz_agents.training.budget import GRACE_SECONDS, Budget, play_in_time
from pz_agents.training.ending import Ending, advise_training_on, read_ending, write_ending
from pz_agents.training.run import settings_of, train
from pz_agents.training.verdict import count_verdict_episodes, judge
from pz_envs.errors import ConfigError
from pz_envs.textenv import Outcome, TextEnv
from tests.support.clock import freeze_clock

pytestmark = [pytest.mark.usefixtures("no_plots"), pytest.mark.timeout(120)]

GAME = f"{__name__}:Corridor"
RUN = {"env": GAME, "steps": 3, "max_turns": 4, "eval_episodes": 0, "verdict_episodes": 6}
LANGUAGE = {"model": "tiny", "groups_per_step": 2, "group_size": 2, "max_new_tokens": 4}
METHODS = {
    "grpo": LANGUAGE,
    "graph": {"episodes_per_step": 4, "turns_per_step": 0},
    "unizero": {"preset": "smoke"},
    "priorzero": {"preset": "debug"},
    "planner": {},
}


class Corridor(TextEnv):
    """Three steps to the right win. Each turn costs, and takes ``seconds``."""

    seconds = 0.0

    def _start(self, seed, options):
        self._task_id, self._place = str(seed), 0
        return Outcome(f"Corridor {seed}.", 0.0, admissible_commands=("left", "right"))

    def _advance(self, command):
        time.sleep(self.seconds)
        self._place += command == "right"
        won = self._place == 3
        return Outcome(
            f"At {self._place}.",
            score=float(won),
            reward=won - 0.1,
            terminated=won,
            success=won,
            admissible_commands=("left", "right"),
        )


def settings_for(method, **changes):
    return settings_of({"algorithm": method, **RUN, **METHODS[method], **changes})


@pytest.fixture
def clock(monkeypatch):
    """Return a function that lets so many seconds pass at once, in this thread.

    Another test's server would sleep for as long when the clock goes back.
    """
    real, here = time.monotonic, threading.local()
    here.passed = []
    monkeypatch.setattr(time, "monotonic", lambda: real() + sum(getattr(here, "passed", ())))
    return here.passed.append


def test_advice_to_train_on_doubles_the_minutes_with_the_steps():
    words = advise_training_on(settings_for("grpo", minutes=1.5), Ending(3), "run")
    assert words[-4:] == ("--minutes", "3", "--steps", "6")


def test_budget_ends_run_which_trains_on_to_the_same_bytes(tmp_path, clock):
    whole = train(settings_for("grpo"), tmp_path / "whole")
    run, settings = tmp_path / "run", settings_for("grpo", minutes=60)
    policy = train(settings, run, on_progress=lambda *unused: clock(3600))
    assert read_ending(run) == Ending(1, "minutes", minutes=60)
    assert policy.verdict.step == checkpoint.policy_step(policy) == 1

    assert checkpoint.policy_step(train(settings, run)) == 1, "the budget is used up"
    assert advise_training_on(settings, read_ending(run), "run")[-2:] == ("--minutes", "120")
    policy = pz_agents.train(out=run, minutes=120)
    assert policy.verdict.step == 3
    weights = "model.safetensors"
    assert (policy / weights).read_bytes() == (whole / weights).read_bytes()


def test_given_steps_lift_a_budget_that_is_used_up(tmp_path, clock):
    train(settings_for("graph", minutes=60), tmp_path, on_progress=lambda *unused: clock(3600))
    assert pz_agents.train(out=tmp_path, steps=4).verdict.step == 4


@pytest.mark.parametrize("method", METHODS)
def test_run_without_time_for_a_step_has_a_policy_and_trains_on(tmp_path, method, caplog):
    policy = train(settings_for(method, minutes=1e-6, steps=1), tmp_path)
    assert policy.verdict.step == 0
    assert "the policy is untrained" in caplog.text
    assert len(pz_agents.evaluate(tmp_path, 2, env=GAME).episodes) == 2
    assert train(settings_for(method, steps=1), tmp_path).verdict.step == 1


@pytest.mark.parametrize("method", ["grpo", "graph"])
def test_slow_step_is_dropped_and_slow_verdict_is_cut(tmp_path, method, monkeypatch):
    def slow_down(*unused):
        monkeypatch.setattr(Corridor, "seconds", 0.1)

    train(settings_for(method, steps=1), tmp_path / "warm")  # imports take no part of the budget
    monkeypatch.setattr(judge, "GRACE_SECONDS", 3.0)
    settings = settings_for(method, minutes=0.05, steps=1000, verdict_episodes=5000)
    began = time.monotonic()
    verdict = train(settings, tmp_path / "run", on_progress=slow_down).verdict
    assert time.monotonic() - began < 15
    played = verdict.comparisons[0].after["success"].episodes
    assert 0 < played == count_verdict_episodes(str(tmp_path / "run")) < 5000
    assert "`minutes` left no time for all 5,000 episodes." in verdict.notes


@pytest.mark.parametrize("method", ["grpo", "unizero"])
def test_ctrl_c_leaves_a_policy_and_zero_minutes_give_its_verdict(tmp_path, method):
    with pytest.raises(KeyboardInterrupt) as stopped:
        train(
            settings_for(method),
            tmp_path,
            on_progress=lambda *unused: signal.raise_signal(signal.SIGINT),
        )
    assert f"pz-agents train --out {tmp_path} --minutes 0" in stopped.value.__notes__[0]
    assert checkpoint.policy_step(tmp_path / "policy") == 1
    assert len(pz_agents.evaluate(tmp_path, 2, env=GAME).episodes) == 2

    verdict = pz_agents.train(out=tmp_path, minutes=0).verdict
    assert (verdict.step, verdict.comparisons[0].after["success"].episodes) == (1, 6)
    assert read_config(tmp_path / "config.json").get("minutes") is None
    assert pz_agents.train(out=tmp_path).verdict.step == 3


@pytest.mark.parametrize("method", ["grpo", "graph", "planner"])
def test_minutes_hold_in_a_slow_game_and_the_verdict_stays_due(tmp_path, method, monkeypatch):
    """Only turns move the clock: a second each, also where they are played side by side."""
    clock, advance = freeze_clock(monkeypatch), Corridor._advance

    def take_a_second(self, command):
        clock[0] += 1
        return advance(self, "left")

    settings = {"algorithm": method, "env": GAME, "verdict_episodes": 6, "out": tmp_path}
    if method == "grpo":
        settings |= LANGUAGE
    with monkeypatch.context() as slow:
        slow.setattr(Corridor, "_advance", take_a_second)
        policy = pz_agents.train(**settings, minutes=1)
    # Episodes that are under way still end their turn.
    assert clock[0] < 60 + GRACE_SECONDS + 40
    assert policy.verdict is None
    advice = judge.explain_no_verdict(read_settings(tmp_path), tmp_path)
    assert advice.endswith(f"pz-agents train --out {tmp_path} --minutes 0")
    verdict = pz_agents.train(out=tmp_path, minutes=0).verdict
    assert verdict.comparisons[0].after["success"].episodes == 6


def test_zero_minutes_need_a_stopped_run(tmp_path):
    with pytest.raises(ConfigError, match="no saved step"):
        train(settings_for("graph", minutes=0), tmp_path)


def test_budget_counts_earlier_budget_and_later_steps(tmp_path):
    write_ending(tmp_path, Ending(1, "minutes", minutes=1.0))
    lines = (f'{{"step": {step}, "seconds": 20}}\n' for step in (1, 2, 3))
    (tmp_path / "timings.jsonl").write_text("".join(lines))
    assert Budget(2.0, tmp_path, done=2, began=100.0).end == 100 + 120 - 60 - 20


def test_batch_that_the_deadline_cuts_is_dropped_whole(clock):
    def play(numbers):
        for number in numbers:
            clock(1 if number < 20 else 100)
            check_deadline()
        return list(numbers)

    until = time.monotonic() + 100
    assert play_in_time(play, 64, until=until, first_until=until) == list(range(16))


def test_only_a_given_budget_is_part_of_a_runs_identity():
    assert "minutes" not in settings_for("graph").identity()
    assert settings_for("graph", minutes=0.5).identity()["minutes"] == 0.5


def test_reward_chooses_among_checkpoints_of_equal_score(tmp_path):
    for step, score, reward in ((1, 0.0, -9.0), (2, 0.0, -2.0), (3, 0.0, -5.0), (4, -1.0, 0.0)):
        checkpoint.save(tmp_path, step, lambda folder: None, keep=1, score=score, reward=reward)
    assert checkpoint.best(tmp_path).name == "step_000002"


@pytest.mark.parametrize(
    ("method", "metric"), [("grpo", "eval_reward"), ("graph", "evaluator_step/paid_mean")]
)
def test_checkpoint_records_the_evaluations_reward(tmp_path, method, metric):
    seen = {}
    settings = settings_for(method, steps=1, eval_episodes=2, verdict_episodes=0)
    train(settings, tmp_path, on_progress=lambda step, steps, metrics: seen.update(metrics))
    assert (
        checkpoint._read_note(checkpoint.best(tmp_path / "checkpoints"), "reward") == seen[metric]
    )
