"""PriorZero on new tasks: a model asked as it plays, and when and how it learns."""

from __future__ import annotations

import json
import shutil

import numpy as np
import pytest
import torch
from stopping import stop_at
from stored_samples import store_config

from pz_agents.acting.actor import ActorAgent
from pz_agents.algorithms import load_trainer
from pz_agents.models import _trie_scores, load_model, model_folder
from pz_agents.policy_records.play import PlayRecord, read_play_record, write_play_record
from pz_agents.priors.language import LanguageSettings, TranscriptPrior, make_prior
from pz_agents.priors.training.replay_view import ReplayView
from pz_agents.priors.training.rows import make_rows
from pz_agents.priors.training.ruin_check import RuinCheck
from pz_agents.priors.training.targets import make_decisions
from pz_agents.prompting.agents import ZeroShot
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.training.metrics import read_metrics
from pz_agents.training.resuming import keep_stored_values
from pz_agents.training.run import train
from tests.support.errands import ERRANDS
from tests.support.written_out import written_out

pytestmark = pytest.mark.timeout(280)


def settings(model, algorithm="priorzero", **changes):
    values = {
        "preset": "tasks",
        "algorithm": algorithm,
        "env": ERRANDS,
        "steps": 5,
        "max_turns": 4,
        "replay_ratio": 0.3,
        "llm_every": 1,
        "eval_episodes": 0,
        "language": {"model": str(model)},
        "network": {"embed": 32, "buckets": 512},
        "learner": {"learning_rate": 5e-3, "target_rate": 0.1, "batch_windows": 16},
        "replay": {"horizon": 2},
    }
    return written_out(load_trainer(algorithm).Settings, values | changes)


def with_record(model, folder, **record):
    shutil.copytree(model, folder)
    write_play_record(folder, PlayRecord(**record))
    return folder


@pytest.fixture(scope="module")
def brief(micro, tmp_path_factory):
    folder = tmp_path_factory.mktemp("brief") / "model"
    return with_record(micro, folder, template="brief", max_new_tokens=16)


@pytest.mark.parametrize(
    ("model", "template", "env", "env_kwargs"),
    [
        ("mini", None, "pz/ALFWorld-v0", {"source": "generated"}),
        ("mini", "chat", "pz/Sokoban-v0", {}),
        ("tiny", None, "pz/NumberLine-v0", {}),
        ("micro", "brief", ERRANDS, {}),  # its context is too short for a whole episode
    ],
)
def test_untrained_it_plays_as_its_model_plays_alone(
    tmp_path, micro, model, template, env, env_kwargs
):
    if template:
        source = micro if model == "micro" else model_folder(model)
        model = str(with_record(source, tmp_path / "model", template=template))
    given = settings(model, env=env, env_kwargs=env_kwargs, max_turns=7, language_learner=None)
    trainer = load_trainer("priorzero")(given, tmp_path, None)
    prompts, prefix = [], trainer.guide.prior.prefix
    trainer.guide.prior.prefix = lambda prior_input: (
        prompts.append(prefix(prior_input)) or prompts[-1]
    )

    def play(agent):
        options = {"limits": Limits(turns=7), "concurrency": 1, "seed": 0}
        episodes = play_held_out(agent, env, 2, env_kwargs=env_kwargs, **options)
        return [step for episode in episodes for step in episode.steps]

    actor = trainer.latent.method.actor(
        trainer.latent.world.player,
        trainer.latent.texts,
        slots=1,
        explore=False,
        prior=trainer.guide.prior,
    )
    searched = play(ActorAgent(trainer.latent.texts, lambda env: actor, slots=1))
    trainer.close()
    alone = play(ZeroShot(load_model(model), template=template, choose="whole", temperature=0.0))
    assert len(alone) > 2
    assert [step.observation for step in searched] == [step.observation for step in alone]
    assert [ids.tolist() for ids in prompts] == [step.sample.prompt_ids.tolist() for step in alone]


def test_a_turn_from_the_replay_has_the_prompt_that_it_was_played_with(tmp_path):
    given = settings("tiny", episodes_per_step=2, slots=1, language_learner=None)
    trainer = load_trainer("priorzero")(given, tmp_path, None)
    prior, asked = trainer.guide.prior, []
    score = prior.score_actions
    prior.score_actions = lambda prior_inputs: asked.extend(prior_inputs) or score(prior_inputs)
    trainer.collect(1)
    trainer.learn(1)
    trainer.close()
    view = ReplayView(trainer.latent.replay, trainer.latent.texts)
    turns = [(s, turn) for s in trainer.latent.replay.segments for turn in range(len(s.actions))]
    for prior_input, turn, decision in zip(
        asked, turns, make_decisions(view, turns, prior, None), strict=True
    ):
        shown = view.prior_input(*turn, prior.settings.history)
        assert (shown.past_lists, shown.game) == (prior_input.past_lists, ("toy", "action"))
        assert np.array_equal(decision.prefix_ids, prior.prefix(prior_input))
        assert prior.model.decode(decision.candidates[0]) == "<action>1</action>"


def test_a_taught_prior_is_asked_with_its_transcript(tmp_path, micro):
    taught = shutil.copytree(micro, tmp_path / "taught")
    (taught / "recipe.json").write_text(json.dumps({"wrong_commands": 12}))
    tuned = shutil.copytree(micro, tmp_path / "policy" / "language")
    stored = {"language": {"kind": "own", "model": "mini-prior"}}
    (tuned.parent / "config.json").write_text(json.dumps(stored))
    model = load_model(str(micro))
    for name in ("mini-prior", taught, tuned):
        prior = make_prior(model, LanguageSettings(model=str(name), kind="own"))
        assert type(prior) is TranscriptPrior
        assert (prior.settings.history, prior.settings.reduction) == (2, "sum")


def test_a_model_with_a_prompt_of_its_own_is_not_asked_with_another_in_silence(caplog):
    make_prior(load_model("mini"), LanguageSettings(model="mini"))
    assert "Set language.kind=own" in caplog.text


@pytest.mark.sweep
@pytest.mark.parametrize("algorithm", ["priorzero", "priorzero-ppo"])
def test_a_stopped_run_that_trains_its_language_model_resumes_to_the_same_bytes(
    tmp_path, brief, algorithm
):
    # The untrained model only waits, so the run must also get past its prior.
    sizes = {"steps": 7, "save_every": 2, "episodes_per_step": 24, "slots": 24}
    if algorithm == "priorzero-ppo":  # a rollout is due in each step, even of the shortest episodes
        sizes |= {"wm_llm_ratio": 0.8, "groups_per_step": 2}
    given = settings(brief, algorithm, **sizes)
    whole = train(given, tmp_path / "whole")
    with pytest.raises(KeyboardInterrupt):
        train(given, tmp_path / "cut", on_progress=stop_at(6, KeyboardInterrupt))
    cut = train(given, tmp_path / "cut")
    for name in ("model.pt", "language/model.safetensors"):
        assert (whole / name).read_bytes() == (cut / name).read_bytes()
    lines = read_metrics(tmp_path / "whole" / "metrics.jsonl")
    assert lines == read_metrics(tmp_path / "cut" / "metrics.jsonl")
    learned = ["train/llm_updates" in line for line in lines]
    assert (learned[0], *learned[-2:]) == (False, True, True)
    record = read_play_record(whole / "language")
    assert (record.template, record.choose) == ("brief", "whole")
    if algorithm == "priorzero":
        check_that_the_search_kept_the_frozen_prior(whole, given, brief, tmp_path / "frozen")


def check_that_the_search_kept_the_frozen_prior(tuned, given, brief, folder):
    frozen = train(given.model_copy(update={"language_learner": None}), folder)
    assert (tuned / "model.pt").read_bytes() == (frozen / "model.pt").read_bytes()

    def weights(mode):
        player = load_trainer("priorzero").player(tuned, mode=mode)
        return torch.cat([w.flatten() for w in player._prior.model.network.parameters()])

    start = torch.cat([w.flatten() for w in load_model(str(brief)).network.parameters()])
    assert weights("both").equal(start)
    assert not weights("llm").equal(start)


def test_a_run_from_before_the_frozen_prior_goes_on_with_its_trained_one(tmp_path, brief):
    given = settings(brief)
    stored = {name: value for name, value in given.resolved().items() if name != "search_prior"}
    store_config(tmp_path, stored)
    assert given.search_prior == "frozen"
    assert keep_stored_values(given, tmp_path, "auto").search_prior == "trained"
    assert keep_stored_values(given, tmp_path, "never").search_prior == "frozen"


def test_a_language_model_that_was_never_taught_is_reported(tmp_path, brief, caplog):
    policy = train(settings(brief, steps=1, episodes_per_step=2), tmp_path)
    assert "the language model was not trained" in caplog.text
    weights = load_model(str(policy / "language")).network.state_dict()
    start = load_model(str(brief)).network.state_dict()
    assert all(weights[name].equal(start[name]) for name in start)


def test_ppo_pays_a_reply_by_the_search_and_reads_it_in_the_models_template(tmp_path):
    given = settings("tiny", "priorzero-ppo", episodes_per_step=2, groups_per_step=2)
    trainer = load_trainer("priorzero-ppo")(given, tmp_path, None)
    trainer.collect(1)
    trainer.learn(1)
    view = ReplayView(trainer.latent.replay, trainer.latent.texts)
    learner = trainer.guide.trainer
    state = learner._draw_rollout(view, np.random.default_rng(0), 1).states[0]
    steps = [episode.steps[0] for episode in learner._trials.play([state])]
    trainer.close()
    assert len(steps) == given.group_size
    for step in steps:
        index = state.commands.index(step.notes["command"])
        assert step.action == f"<action>{index + 1}</action>"
        assert step.notes["reward_search"] == state.shares[index]


@pytest.mark.parametrize(
    ("before", "after", "warns"),
    [
        ([1] * 11 + [0] * 5, [1] * 2 + [0] * 14, True),
        ([1] * 11 + [0] * 5, [0, 0, 0] + [1] * 10 + [0] * 3, False),
        ([40], [5], True),
        ([0], [0], False),
    ],
)
def test_a_clearly_worse_language_model_is_reported(caplog, before, after, warns):
    scores, asked = iter([before, after]), []

    def play(count):
        asked.append(count)
        return next(scores)

    check = RuinCheck("learning_rate")
    check.begin(play, len(before))
    for _ in range(15):
        check.after_step(play, learned=True, is_last=False)
    assert asked == [len(before)] * 2
    assert ("has made the language model worse" in caplog.text) == warns


def test_turns_of_an_episode_share_a_row_and_give_the_gradient_of_separate_rows(
    tmp_path, monkeypatch
):
    households = {"env": "pz/ALFWorld-v0", "env_kwargs": {"source": "generated"}}
    given = settings("mini", episodes_per_step=3, max_turns=3, **households)
    trainer = load_trainer("priorzero")(given, tmp_path, None)
    trainer.collect(1)
    trainer.learn(1)
    trainer.close()
    view = ReplayView(trainer.latent.replay, trainer.latent.texts, newest=6)
    drawn = view.draw_episodes(5, np.random.default_rng(0))
    assert [turn for _, turn in drawn] == [0, 1, 2, 0, 1]
    assert {segment for segment, _ in drawn} == set(list(trainer.latent.replay.segments)[1:])

    learner = trainer.guide.trainer._learner
    decisions = make_decisions(view, drawn, trainer.guide.prior, None)
    rows, _ = make_rows(decisions, learner.options, np.random.default_rng(0))
    tries, merge_rows = [], _trie_scores.merge_rows
    monkeypatch.setattr(
        _trie_scores, "merge_rows", lambda rows: tries.append(merge_rows(rows)) or tries[-1]
    )

    def gradient():
        learner.module.zero_grad()
        learner.accumulate(learner.step_rows(rows))
        return torch.cat([weight.grad.flatten() for weight in learner.module.parameters()])

    shared = gradient()
    ((trie, columns),) = tries
    assert len(trie.ids) < 0.8 * sum(map(len, columns))
    learner.budget = 1
    separate = gradient()
    assert len(tries) == 1 + 5
    assert (shared - separate).norm() < 1e-3 * separate.norm()
