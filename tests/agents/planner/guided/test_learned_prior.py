"""The learned prior, its encoder, and the planner as a language model's teacher."""

import json

import numpy as np
import pytest
import torch

from pz_agents.acting.root_prior import PriorInput
from pz_agents.errors import ModelError
from pz_agents.models import load_model
from pz_agents.planner.agent import PlannerAgent
from pz_agents.planner.graph import Node
from pz_agents.planner.guided import short_look
from pz_agents.planner.guided.learned_prior import LearnedPrior
from pz_agents.planner.guided.weights import discounted_returns
from pz_agents.planner.lessons import find_lessons
from pz_agents.planner.reader.memory import State
from pz_agents.planner.replay import Episode
from pz_agents.planner.search import find_frontier
from pz_agents.priors import encoder
from pz_agents.priors.encoder import TextEncoder
from pz_agents.priors.language import LanguageSettings
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.sdk import load_agent
from pz_agents.training.run import settings_of, train
from pz_envs.errors import ConfigError, DataError
from pz_envs.textenv import Outcome, TextEnv

PAIRS = [("", "open door"), ("", "open the red door"), ("Fetch it.", "open door")]
LEVERS = f"{__name__}:Levers"
PLANNER = {"algorithm": "planner", "warm_start": "none"}
SMALL = {"env": LEVERS, "model": "tiny", "steps": 2, "max_turns": 2, "eval_episodes": 0}
SMALL |= {"episodes_per_step": 12, "verdict_episodes": 0}


class Levers(TextEnv):
    """Of five commands in a random order, one wins and the others lose."""

    family = "toy"

    def _start(self, seed, options):
        self._task_id, self._max_score = str(seed), 1.0
        listed = np.random.default_rng(seed).permutation(["pull", "push", "kick", "lift", "turn"])
        return Outcome("A lever.", 0.0, 0.0, admissible_commands=tuple(map(str, listed)))

    def _advance(self, command):
        won = command == "lift"
        return Outcome("Done.", float(won), float(won), terminated=True, success=won)


@pytest.fixture
def cache(tmp_path, monkeypatch):
    monkeypatch.setattr(encoder, "cache_dir", lambda: tmp_path)
    return tmp_path / "vectors"


def wins(agent):
    played = play_held_out(agent, LEVERS, 10, limits=Limits(turns=2), seed=0)
    return sum(episode.success for episode in played)


@pytest.mark.parametrize("spec", ["tiny", "mini"], ids=["transformers", "kernels"])
def test_a_vector_is_the_mean_of_the_middle_layer(spec, cache):
    model = load_model(spec)
    for vector, (context, command) in zip(TextEncoder(spec)(PAIRS), PAIRS, strict=True):
        start = len(model.encode(f"{context}\nYou"))
        ids = torch.from_numpy(model.encode(f"{context}\nYou {command}")).long()
        with torch.no_grad():
            layers = model.network(ids[None], output_hidden_states=True).hidden_states
        states = layers[len(layers) // 2][0, start:]
        expected = (states / states.square().mean(1, keepdim=True).sqrt()).mean(0)
        assert np.allclose(vector, expected, atol=5e-3)


def test_a_text_is_encoded_once_for_each_set_of_weights(cache, monkeypatch):
    first, control = TextEncoder("tiny")(PAIRS), TextEncoder("tiny", random_weights=True)(PAIRS)
    assert not np.allclose(first, control, atol=0.1)
    monkeypatch.setattr(encoder, "_load_lower_half", None)
    assert np.array_equal(TextEncoder("tiny")(PAIRS[::-1]), first[::-1])
    assert np.array_equal(TextEncoder("tiny", random_weights=True)(PAIRS), control)


def test_a_damaged_cache_is_reported_and_left_out(cache, caplog):
    caplog.set_level("INFO", "pz_agents")
    first = TextEncoder("tiny")(PAIRS)
    [file] = cache.iterdir()
    file.write_bytes(b"no database" * 100)
    assert np.array_equal(TextEncoder("tiny")(PAIRS), first)
    assert file.name in caplog.text


def test_a_model_without_weights_is_refused():
    with pytest.raises(ModelError, match=r"language\.kind=own"):
        TextEncoder("openai:gpt")


def test_lessons_leave_out_loops_and_relabel_detours():
    start, holding = ("take",), ("open oven", "open box", "put on floor")
    oven, dropped = ("open box", "put on floor", "put in oven"), ("take", "open box")
    both = ("put on floor", "put in oven", "put in box")
    lists = [start, holding, oven, dropped, oven, both, ()]
    commands = ["take", "open oven", "put in oven", "take", "open box", "put in box"]
    episode = Episode("", [*"abcdefg"], lists, commands, [0.5, 0, -0.5, 0.5, 0, 0.5], won=True)
    assert find_lessons(episode) == {
        0: "take",
        **dict.fromkeys((1, 2, 4), "open box"),
        5: "put in box",
    }


def test_moves_from_one_list_are_not_relabelled():
    episode = Episode("", [*"abc"], [("up", "left")] * 3, ["up", "left"], [0, 1], won=True)
    assert find_lessons(episode) == {0: "up", 1: "left"}


def test_the_head_reads_the_list_beside_a_command(cache):
    def episode(listed, command, reward):
        return Episode("", ["a", "b"], [listed, ()], [command], [reward], won=reward > 0)

    rain, sun = ("stay", "leave", "watch rain"), ("stay", "leave", "watch sun")
    played = [episode(rain, "stay", 1), episode(sun, "leave", 1), *[episode(sun, "stay", 0)] * 3]
    prior = LearnedPrior(LanguageSettings(model="tiny", kind="learned"))
    prior_inputs = [PriorInput("", "", listed) for listed in (rain, sun)]
    assert not np.ptp(prior.score_actions(prior_inputs)[0].scores)
    prior.learn(played, [""] * 5, np.random.default_rng(0))
    assert [answer.scores.argmax() for answer in prior.score_actions(prior_inputs)] == [0, 1]


def test_a_sooner_win_has_the_higher_return():
    assert discounted_returns([0, 0, 1], 0.5) == [0.25, 0.5, 1]


def test_the_prior_at_the_root_decides_which_edge_is_expanded():
    node = Node(State((), ()), ("a", "b"), q={"a": 0.5, "b": 0.5}, prior={"a": 0.6, "b": 0.4})
    assert find_frontier(node, 1, 0.9, 0.1, 0.5) == [(node, "a")]
    node.root_prior = {"a": 0.1, "b": 0.9}
    assert find_frontier(node, 1, 0.9, 0.1, 0.5) == [(node, "b")]


@pytest.mark.parametrize(("size", "kind"), [(7e9, "own"), (1.35e8, "learned")])
def test_size_alone_can_decide_the_kind(size, kind, monkeypatch):
    monkeypatch.setattr(short_look, "count_parameters", lambda model: size)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    settings = settings_of(SMALL | PLANNER)
    assert short_look.choose_kind(settings.language, settings) == kind


def test_only_the_planner_looks_for_its_kind_of_prior():
    def kind(**given):
        return settings_of(SMALL | given).language.kind

    assert kind(**PLANNER) == "auto"
    assert kind(algorithm="priorzero") == "learned"
    with pytest.raises(ConfigError, match="planner"):
        kind(algorithm="priorzero", preset="cpu", language={"kind": "auto"})


def test_the_planner_teaches_a_model_that_plays_alone_and_then_keeps_its_scores(
    tmp_path, seed, expect
):
    teaching = {"learning_rate": 3e-3, "template": "brief", "accumulate": 1, "updates": 8}
    given = SMALL | PLANNER | {"updates": 1, "steps": 3, "seed": seed}
    policy = train(settings_of(given | {"language_learner": teaching}), tmp_path / "run")
    assert json.loads((policy / "prior_weights.json").read_text())["kind"] == "learned"
    expect(wins(load_agent(str(policy.parent), kwargs={"mode": "prior"})), ">=", 10)
    expect(wins(load_agent(str(policy.parent), kwargs={"mode": "llm"})), ">=", 10)
    alone = {"choose": "whole", "template": "brief", "temperature": 0.0}
    start, taught = (load_model(spec) for spec in ("tiny", str(policy / "language")))
    expect(wins(load_agent("zeroshot", model=taught, kwargs=alone)), ">=", 10)
    assert wins(load_agent("zeroshot", model=start, kwargs=alone)) == 0
    again = settings_of(given | {"model": str(policy / "language")})
    assert short_look.choose_kind(again.language, again) == "own"
    (policy / "prior_head.pt").write_bytes(b"cut")
    with pytest.raises(DataError, match=r"prior_head\.pt"):
        PlannerAgent(folder=str(policy))


@pytest.mark.parametrize(
    "given",
    [
        {**PLANNER, "updates": 1, "language_learner": {"critic": "world_model"}},
        {"algorithm": "priorzero", "preset": "debug"},
    ],
    ids=["planner", "mcts"],
)
@pytest.mark.quick
def test_a_stopped_run_resumes_to_the_same_bytes(tmp_path, given):
    def stop(step, steps, metrics):
        raise KeyboardInterrupt

    settings = settings_of(SMALL | given | {"language": {"kind": "learned"}})
    whole = train(settings, tmp_path / "whole")
    with pytest.raises(KeyboardInterrupt):
        train(settings, tmp_path / "cut", on_progress=stop)
    cut = train(settings, tmp_path / "cut")
    for name in ("model.pt", "prior_head.pt", "../metrics.jsonl"):
        assert (whole / name).read_bytes() == (cut / name).read_bytes()
    assert b"prior_loss" in (cut / "../metrics.jsonl").read_bytes()
    mode = "prior" if given["algorithm"] == "planner" else "llm"
    assert wins(load_agent(str(cut.parent), kwargs={"mode": mode})) == 10
