"""The warm start teaches a language model, which then guides the search."""

from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from chat_prior import ChatPrior
from lamps import taught
from typer.testing import CliRunner

from pz_agents import load_agent, play_held_out
from pz_agents.acting.collector import Played
from pz_agents.cli import app
from pz_agents.models import load_model
from pz_agents.planner.distill.hindsight import find_labels
from pz_agents.planner.distill.shortening import find_revealing, select_best, shorten
from pz_agents.planner.distill.state import TeachingState, read_player
from pz_agents.planner.distill.trial import Trial, put_repeats_last
from pz_agents.planner.replay import Episode
from pz_agents.policy_records.trained_tasks import read_trained
from pz_agents.priors.training.rows import make_conversation_rows
from pz_agents.settings import resolve
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_agents.training.run_notes import read_warnings
from pz_envs.errors import ConfigError

LAMPS, QWEN = "lamps:Lamps", "Qwen/Qwen2.5-0.5B-Instruct"
ROOMS = {"hall": ("read", "leave"), "bath": ("wash",), "yard": ("sing",)}


def walk(commands, note="red"):
    """Play a house that one must leave washed. Only `read` has an answer that varies."""
    room, episode = "hall", Episode("", ["hall"], [(*ROOMS, *ROOMS["hall"])], commands)
    for command in commands:
        if command not in episode.lists[-1]:
            return None
        room = command if command in ROOMS else room
        episode.observations.append(note if command == "read" else command)
        episode.lists.append((*ROOMS, *ROOMS[room]))
        episode.won = command == "leave" and "wash" in commands
        episode.rewards.append(float(episode.won))
    return episode


def count_wins(run, **kwargs):
    agent = load_agent(str(run), kwargs=kwargs)
    return sum(episode.success for episode in play_held_out(agent, LAMPS, 12))


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    phases = {"steps": 8, "tokens_per_step": 1000}
    settings = taught(steps=17, warm_start={"steps": 8}, teaching=phases, verdict_episodes=12)
    return train(settings, tmp_path_factory.mktemp("taught")).parent


def test_shortening_keeps_needed_and_revealing_loops():
    commands = ["read", "read", "yard", "sing", "bath", "wash", "hall", "leave"]
    revealing = find_revealing([walk(commands), walk(commands, "blue")])
    shorter = shorten(walk(commands), revealing, walk)
    assert shorter.commands == ["read", "bath", "wash", "hall", "leave"]


def test_hindsight_labels_skip_detours():
    episode = walk(["yard", "sing", "bath", "wash", "wash", "hall", "leave"])
    assert find_labels(episode, walk) == ["bath", "bath", "bath", "wash", "hall", "hall", "leave"]


def test_best_episodes_need_a_reward():
    nothing, some = (Episode("", [], [], rewards=[reward]) for reward in (0.0, 0.5))
    won = Episode("", [], [], rewards=[0.1], won=True)
    assert select_best([nothing, nothing]) == []
    assert select_best([nothing, some]) == [some]
    assert select_best([some, won]) == [won]


@pytest.mark.parametrize(
    ("teacher", "model", "are_new", "is_pretrained", "prefers_model"),
    [
        (range(64), range(62), False, True, True),
        (range(64), range(61), False, True, False),
        (range(40), range(30, 64), False, True, False),
        (range(64), range(64), False, False, False),
        (range(64), range(64), True, True, False),
        (range(10), range(20), True, False, True),
    ],
)
def test_fair_trial_breaks_ties(teacher, model, are_new, is_pretrained, prefers_model):
    played = (
        [Played(rewards=(float(n in won),), env_seed=n, success=n in won) for n in range(64)]
        for won in (teacher, model)
    )
    assert Trial(*played, are_new, is_pretrained).prefers_model == prefers_model


@pytest.mark.parametrize(
    ("given", "steps", "stops_early"),
    [
        ({}, 16, True),
        ({"preset_gpus": "1x80"}, 64, True),
        ({"teaching": {"steps": 3}}, 3, False),
        ({"steps": 40}, 10, False),
    ],
)
def test_planner_sets_the_teaching_budget(given, steps, stops_early):
    usual = {"algorithm": "planner", "env": LAMPS, "model": QWEN}
    settings = resolve(usual | {"preset_gpus": "cpu"} | given, "test")
    assert (settings.teaching.steps, settings.teaching.stop_early) == (steps, stops_early)
    assert settings.language.template == settings.language_learner.template


def test_fair_trial_plays_repeats_last():
    states = [SimpleNamespace(instruction="", observation=text) for text in "aabac"]
    played = [Played((SimpleNamespace(prior_input=state),)) for state in states]
    assert list(map(played.index, put_repeats_last(played))) == [0, 2, 4, 1, 3]


def test_growing_prompts_share_a_row():
    turns = [([1], [2]), ([1, 2, 3], [4, 5]), ([3], [6])]
    rows = make_conversation_rows(tuple(map(np.array, turn)) for turn in turns)
    assert [row.ids[row.mask].tolist() for row in rows] == [[2, 4, 5], [6]]
    assert rows[0].advantages.tolist() == [0, 1, 0, 1, 1]


@pytest.mark.parametrize(
    ("given", "is_taught"),
    [
        ({}, True),
        ({"engines": 1, "language_learner": {"lora_rank": 8}}, True),
        ({"preset": "smoke"}, True),
        ({"preset_gpus": "1x24"}, True),
        ({"warm_start": "none"}, False),
        ({"language_learner": None}, False),
        ({"algorithm": "priorzero"}, False),
    ],
)
def test_planner_teaches_a_hub_model(given, is_taught):
    usual = {"algorithm": "planner", "env": LAMPS, "model": QWEN}
    settings = resolve(usual | {"preset_gpus": "cpu"} | given, "test")
    assert bool(settings.warm_start and settings.trains_language) == is_taught


@pytest.mark.parametrize(
    ("given", "cause"),
    [
        ({"language": {"kind": "learned"}}, "needs warm_start=none"),
        ({"envs": ["pz/NumberLine-v0"]}, "one game"),
        ({"warm_start": "none"}, "need both"),
        ({"colocate_all": True}, "engines is 0"),
    ],
)
def test_wrong_settings_are_refused(given, cause):
    with pytest.raises(ConfigError, match=cause):
        taught(**given)


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["both", "teacher", "prior", "guided", "llm", "zeroshot"])
def test_every_player_wins(run, mode):
    assert count_wins(run, mode=mode) == 12


@pytest.mark.slow
@pytest.mark.parametrize("options", ["mode=guided", "mode=zeroshot --set choose=true"])
def test_eval_takes_the_modes(run, options):
    result = CliRunner().invoke(
        app, f"eval --agent {run} --env {LAMPS} -n 2 --set {options}".split()
    )
    assert result.exit_code == 0, result.output


@pytest.mark.slow
def test_taught_model_gets_the_tie(run):
    assert read_player(run / "policy") == "llm"


@pytest.mark.slow
@pytest.mark.parametrize(("env", "player"), [(LAMPS, "llm"), ("lamps:NamedLamps", "teacher")])
def test_frozen_model_gets_ties_on_known_words(tmp_path, env, player):
    frozen = {"language": {"kind": "lamps:GoodPrior"}, "language_learner": None}
    phases = {"steps": 10, "warm_start": {"steps": 8}}
    assert read_player(train(taught(env=env, **frozen, **phases), tmp_path)) == player


@pytest.mark.slow
def test_smoke_run_has_no_trial(tmp_path):
    policy = train(taught(preset="smoke", episodes_per_step=40), tmp_path)
    state = TeachingState.read(policy)
    assert state.is_taught
    assert not state.trial


@pytest.mark.slow
def test_teaching_ends_once_the_model_has_caught_up(tmp_path):
    phases = {"steps": 16, "tokens_per_step": 1000, "stop_early": True}
    train(taught(steps=25, stop_early=True, warm_start={"steps": 8}, teaching=phases), tmp_path)
    lines = read_metrics(tmp_path / "metrics.jsonl")
    assert sum("teaching/tokens" in line for line in lines) < 16
    assert "teaching/guides" not in lines[-1]  # no search can lead a flawless player
    assert count_wins(tmp_path, mode="llm") == 12


@pytest.mark.slow
def test_run_reports_without_warnings(run):
    assert "model alone, after  success 100.0 %" in (run / "verdict.json").read_text()
    assert not read_warnings(run)


@pytest.mark.slow
def test_taught_model_plays_in_plain_transformers(run):
    from transformers import pipeline

    write = pipeline("text-generation", str(run / "policy/language"))
    [answer] = write([{"role": "user", "content": "Lamp 7 is blue"}], do_sample=False)
    assert answer["generated_text"][-1]["content"].strip() == "press blue"


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["grpo", "opmd", "raft", "r3l"])
def test_rl_starts_at_the_taught_score(run, algorithm, tmp_path):
    given = {"algorithm": algorithm, "steps": 1, "groups_per_step": 1}
    settings = resolve(given | {"verdict_episodes": 4}, "test", from_run=run)
    assert (settings.template, settings.choose) == ("brief", False)
    assert train(settings, tmp_path).verdict.metrics()["verdict/before_success"] == 1


@pytest.mark.slow
def test_better_model_is_not_taught(run, tmp_path):
    weak = {"warm_start": {"steps": 0}, "steps": 2}
    policy = train(taught(language={"model": str(run)}, **weak), tmp_path)
    assert not (policy / "language").exists()
    assert count_wins(tmp_path) == 12 > count_wins(tmp_path, mode="prior")


@pytest.mark.slow
@pytest.mark.parametrize("rank", [0, 2])
def test_resume_is_exact_in_all_phases(tmp_path, rank):
    settings = taught(language_learner={"lora_rank": rank})
    whole = train(settings, tmp_path / "whole")

    def stop(step, total, metrics):
        if 4 <= step < total:
            raise KeyboardInterrupt

    for _ in range(3):
        with pytest.raises(KeyboardInterrupt):
            train(settings, tmp_path / "parts", on_progress=stop)
    parts = train(settings, tmp_path / "parts")
    weights = f"language/{'adapter_' * bool(rank)}model.safetensors"
    for name in ("model.pt", "teaching.json", weights):
        assert (whole / name).read_bytes() == (parts / name).read_bytes()


@pytest.mark.slow
def test_merged_adapter_keeps_its_records(tmp_path):
    train(taught(language_learner={"lora_rank": 2}), tmp_path)
    settings = resolve({"algorithm": "grpo"}, "test", from_run=tmp_path)
    assert (Path(settings.model).parent, settings.template) == (tmp_path, "brief")
    assert read_trained(settings.model) == read_trained(tmp_path)


@pytest.mark.slow
def test_control_begins_with_random_weights(tmp_path):
    train(taught(teaching={"random_weights": True}), tmp_path)
    weights = (load_model(spec).network.lm_head.weight for spec in ("mini", str(tmp_path)))
    assert abs(np.corrcoef(*(part.detach().flatten() for part in weights))[0, 1]) < 0.3


@pytest.mark.slow
def test_api_model_is_a_frozen_prior(tmp_path):
    def rank(body):
        return "1. press blue" if "is blue" in str(body) else "1. press red"

    with ChatPrior(rank) as server:
        train(taught(language={"model": server.spec}, warm_start={"steps": 0}, steps=2), tmp_path)
        assert count_wins(tmp_path) == 12
    trial, guided = read_metrics(tmp_path / "metrics.jsonl")
    assert (trial["episodes"], guided["episodes"]) == (128 + 12, 144)
    assert guided["api_requests"] > trial["api_requests"]
