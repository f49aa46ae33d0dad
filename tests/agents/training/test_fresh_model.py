"""RL from a fresh model in a user's game: what `recommended` chooses, and the runs."""

import math
import signal
import subprocess
import sys
from pathlib import Path

import pytest
import torch

from pz_agents.learner.uniform_kl import kl_from_uniform
from pz_agents.llm_rl.checks import check_conflicts
from pz_agents.llm_rl.fresh_start import resolve_fresh_model
from pz_agents.llm_rl.modes import train_both
from pz_agents.models import load_model
from pz_agents.settings import resolve
from pz_agents.training.ending import read_ending
from pz_agents.training.metrics import read_metrics
from pz_agents.training.resuming import keep_stored_values
from pz_agents.training.schedules import EarlyStopping, Stopper
from pz_envs.errors import ConfigError

GAME = Path(__file__).parents[3] / "benchmarks" / "games" / "boxes.py"
FRESH = "recipe:fresh"
SHORT = {"steps": 6, "save_every": 2, "groups_per_step": 4, "verdict_episodes": 0}

EASY = """
from pz_envs.textenv import Outcome, TextEnv

class Easy(TextEnv):
    def _start(self, seed, options):
        return Outcome(f"Door {seed % 3}.", score=0.0, admissible_commands=("open", "leave"))

    def _advance(self, command):
        won = command == "open"
        return Outcome("Done.", float(won), reward=float(won), terminated=True, success=won)
"""

KILLED = """
import os, signal, sys
from pz_agents.training.run import settings_of, train

def kill(step, steps, metrics):
    if step == 3:
        os.kill(os.getpid(), signal.SIGKILL)

train(settings_of({values!r}), sys.argv[1], on_progress=kill)
"""


def build(folder=None, **given):
    values = {"env": f"{GAME}:Boxes", "algorithm": "grpo", **given}
    settings = resolve(values, "test")
    return keep_stored_values(settings, folder, "auto") if folder else settings


def read_weights(policy):
    return (policy / "model.safetensors").read_bytes()


@pytest.mark.parametrize("algorithm", ["grpo", "opmd", "raft", "r3l"])
def test_recommended_starts_a_fresh_model(algorithm):
    settings = build(algorithm=algorithm)
    assert (settings.model, settings.optimizer, settings.choose) == (FRESH, "muon", True)
    assert settings.uniform_kl > 0
    assert settings.stop_early
    assert settings.replay_wins == (algorithm == "grpo")


@pytest.mark.parametrize(
    "given",
    [
        {"model": "mini"},
        {"env": "pz/NumberLine-v0"},
        {"algorithm": "sft"},
        {"backend": "trl"},
        {"learner_ranks": 2},
        {"lora_rank": 4},
        {"choose": False},
    ],
    ids=str,
)
def test_other_runs_keep_the_bundled_model(given):
    settings = build(**given)
    assert (settings.model, settings.optimizer, settings.uniform_kl) == ("mini", "adamw", 0)


def test_named_fresh_model_gets_its_settings_in_any_game():
    assert build(env="pz/Sokoban-v0", model=FRESH).optimizer == "muon"


def test_fresh_model_with_an_option_gets_the_games_words(tmp_path):
    settings = build(model=f"{FRESH}?chat_template=qwen2_5")
    assert settings.optimizer == "muon"
    model = resolve_fresh_model(settings, tmp_path).model
    assert model == f"{tmp_path.resolve()}/fresh-model?chat_template=qwen2_5"


def test_given_steps_are_all_taken():
    assert not build(steps=600).stop_early


@pytest.mark.parametrize("given", [{"algorithm": "grpo-shuffled"}, {"model": "mini"}], ids=str)
def test_control_and_bundled_model_replay_no_wins(given):
    assert not build(**given).replay_wins


def test_long_texts_get_fewer_steps_where_wins_are_replayed():
    env = f"{GAME.with_name('prose.py')}:Prose"
    assert 100 < build(env=env).steps < 200
    assert build(env=env, replay_wins=False).steps == build().steps == 500


def test_raft_explores_more():
    assert build(algorithm="raft").uniform_kl > build(algorithm="grpo").uniform_kl


def test_stopper_compares_means_of_a_window():
    stopper = Stopper(EarlyStopping(window=2, patience=2))
    stops = [stopper.observe({"reward": reward}) for reward in (9, -9, 5, 6, 7, 0, 0)]
    assert stops == [False] * 6 + [True]


@pytest.mark.parametrize(
    ("given", "name"),
    [
        ({"model": FRESH, "offload": True}, "`optimizer=muon`"),
        ({"model": FRESH, "choose": False}, "`uniform_kl`"),
        ({"algorithm": "ppo", "replay_wins": True}, "`replay_wins`"),
        ({"model": FRESH, "backend": "trl"}, "cannot follow `optimizer`"),
    ],
    ids=str,
)
def test_conflict_is_named(given, name):
    with pytest.raises(ConfigError, match=name):
        check_conflicts(build(**given))


def test_uniform_kl_lifts_a_dead_command():
    logits = torch.tensor([[0.0, -40.0, 7.0], [3.0, 3.0, 3.0]], requires_grad=True)
    kl = kl_from_uniform(logits, torch.tensor([[True, True, False], [True, True, True]]))
    kl.sum().backward()
    assert kl.tolist() == pytest.approx([20 - math.log(2), 0], abs=1e-5)
    assert logits.grad[0].tolist() == pytest.approx([0.5, -0.5, 0])


@pytest.mark.slow
def test_killed_run_resumes_to_the_same_bytes(tmp_path):
    values = {"env": f"{GAME}:Boxes", "algorithm": "grpo", **SHORT}
    whole = train_both(build(**values), tmp_path / "whole")
    command = [sys.executable, "-c", KILLED.format(values=values), tmp_path / "killed"]
    assert subprocess.run(command, check=False).returncode == -signal.SIGKILL
    resumed = train_both(build(tmp_path / "killed", **values), tmp_path / "killed")
    assert read_weights(resumed) == read_weights(whole)
    assert read_metrics(tmp_path / "killed" / "metrics.jsonl")[2]["replayed_rows"] > 0
    assert read_weights(whole) != read_weights(tmp_path / "whole" / "fresh-model")
    assert len(load_model(str(resumed)).chat_tokenizer.encode("open right")) == 2


@pytest.mark.slow
def test_two_workers_sample_from_the_learners_model(tmp_path):
    train_both(build(**SHORT, workers=2), tmp_path)
    lines = read_metrics(tmp_path / "metrics.jsonl")
    assert lines[-1]["version"] == 5
    assert max(line["engine_gap"] for line in lines) < 0.01


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 2])
def test_run_ends_once_its_validation_is_won(workers, tmp_path):
    game = tmp_path / "easy.py"
    game.write_text(EASY)
    given = {"groups_per_step": 4, "verdict_episodes": 0, "workers": workers}
    settings, run = build(env=f"{game}:Easy", **given), tmp_path / "run"
    for _ in range(2):  # the finished run takes no further step
        train_both(settings, run)
        assert read_ending(run)[:2] == (10, "solved")
    assert read_metrics(run / "metrics.jsonl")[-1]["validation_success"] == 1


@pytest.mark.slow
def test_uniform_kl_covers_whole_commands(tmp_path):
    train_both(build(**SHORT, choose="whole"), tmp_path)
    assert read_metrics(tmp_path / "metrics.jsonl")[-1]["uniform_kl"] > 0


@pytest.mark.slow
def test_stored_run_of_mini_keeps_its_settings(tmp_path):
    small = {"steps": 1, "groups_per_step": 2, "verdict_episodes": 0}
    stored = build(**small, model="mini")
    chosen = stored.origin_of("temperature")
    train_both(stored.model_copy(update={"model": "mini"}, origin=chosen), tmp_path)
    assert build(tmp_path, **small).resolved() == stored.resolved()


@pytest.mark.learning
@pytest.mark.slow
def test_grpo_learns_to_shake_the_boxes(tmp_path, seed, expect):
    verdict = train_both(build(seed=seed, steps=40), tmp_path).verdict
    expect(verdict.comparisons[0].shares["after_success"], ">=", 0.9)
