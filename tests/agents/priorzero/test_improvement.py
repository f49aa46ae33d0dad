"""Runs of the variant `improve`, where every episode has a new task."""

import re
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from pz_agents.algorithms import find_trainer
from pz_agents.priors.training.replay_view import ReplayView
from pz_agents.priorzero.agent import load_priorzero
from pz_agents.priorzero.heads.features import Features, add_quotes
from pz_agents.priorzero.heads.method import Improvement
from pz_agents.priorzero.ppo.trials import Trials
from pz_agents.priorzero.schedule import forecast_updates
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.training import checkpoint
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_bench.view.thinking import read_thinking
from pz_envs.errors import ConfigError
from tests.support.chat_prior import ChatPrior
from tests.support.interrupts import train_until_turn
from tests.support.lamps import recommended

pytestmark = pytest.mark.usefixtures("no_plots")

LINE, COUNTDOWN = "pz/NumberLine-v0", "pz/Countdown-v0"


def start(settings, folder, **parts):
    return closing(find_trainer(settings)(settings, folder, None, **parts))


def take_steps(trainer, first=1, last=0):
    for step in range(first, (last or trainer.settings.steps) + 1):
        trainer.collect(step)
        metrics = trainer.learn(step)
    return metrics


def with_prior(name, **changes):
    language = {"model": "tiny", "kind": f"tests.support.lamps:{name}"}
    sizes = {"steps": 16, "episodes_per_step": 40, "max_updates": 1}
    return recommended(language=language, wm_llm_ratio=1, reader="ngrams", **sizes | changes)


def won(episodes):
    return np.mean([episode.success for episode in episodes])


def test_search_leaves_a_confident_wrong_prior(tmp_path, seed, expect):
    settings = with_prior("WrongPrior", seed=seed)
    policy = str(train(settings, tmp_path))

    def play(mode):
        agent = load_priorzero(folder=policy, mode=mode)
        return list(play_held_out(agent, settings.env, 20, limits=Limits(turns=1)))

    searched = play("both")
    expect(won(searched), ">=", 0.9)
    assert won(play("llm")) == 0
    assert read_metrics(tmp_path / "metrics.jsonl")[-1]["trust/prior"] < 0.5
    [step] = searched[0].steps
    thinking = read_thinking(step.notes, step.action, "")
    assert thinking.options[0].command == step.action
    assert "overruled the model's `ring bell 0`" in thinking.overruled
    assert "advantage head +" in thinking.overruled
    assert thinking.columns[:2] == ["language model", "with the head"]
    with pytest.raises(ConfigError, match="cannot play alone"):
        play("wm")


def test_wrong_prior_is_a_trap_without_unguided_episodes(tmp_path):
    with start(with_prior("WrongPrior", improve={"unguided_share": 0}), tmp_path) as trainer:
        take_steps(trainer)
        assert won(trainer.play_held_out(range(20))) == 0


def test_shuffled_rewards_leave_a_good_prior_alone(tmp_path, seed, expect):
    rng = np.random.default_rng(seed)

    def shuffle(segments):
        others = rng.permutation(segments)
        return [
            replace(one, rewards=other.rewards) for one, other in zip(segments, others, strict=True)
        ]

    with start(with_prior("GoodPrior", seed=seed), tmp_path, alter=shuffle) as trainer:
        take_steps(trainer)
        expect(won(trainer.play_held_out(range(40))), ">=", 0.95)


def test_tree_without_trust_is_skipped(tmp_path):
    with start(with_prior("GoodPrior", steps=1), tmp_path) as trainer:
        take_steps(trainer)
        searched = [one.searches[0].visits.any() for one in trainer.latent.replay.segments]
        assert 0 < np.mean(searched) < 0.5
        [step] = trainer.play_held_out([0])[0].steps
        thinking = read_thinking(step.notes, step.action, "")
        assert (thinking.columns, thinking.best_line) == (["language model", "with the head"], [])
        assert "no trust" in thinking.no_search
        assert "without MCTS" in trainer.list_caveats()[0]

        heads = trainer.latent.method.heads
        heads.trust = heads.trust._replace(tree=0.5)
        [step] = trainer.play_held_out([0])[0].steps
        assert step.notes["imagined_steps"] > 1
        thinking = read_thinking(step.notes, step.action, "")
        assert thinking.columns[:3] == ["language model", "with the head", "search"]
        assert trainer.list_caveats() == []


@pytest.mark.parametrize(
    "reader", [{"targets": "visits"}, {"root_policy": "pz_agents.priorzero:ImprovedRoot"}]
)
def test_readers_of_visits_keep_the_tree(tmp_path, reader):
    with start(with_prior("GoodPrior", steps=1, **reader), tmp_path) as trainer:
        take_steps(trainer)
        assert all(one.searches[0].visits.any() for one in trainer.latent.replay.segments)


@pytest.mark.parametrize(
    ("rewards", "is_won", "seen"),
    [((0.5, 0.5), True, [0.1, 0.9]), ((0.5, 0), False, [0.1, 0]), ((-1, -1), True, [-0.2, -0.2])],
)
def test_win_bonus_shrinks_partial_credit(rewards, is_won, seen):
    method = Improvement(with_prior("GoodPrior", improve={"win_bonus": 4}))
    episode = SimpleNamespace(rewards=rewards, success=is_won)
    assert method._add_win_bonus(episode, episode) == pytest.approx(seen)


def test_quote_is_a_new_whole_phrase():
    commands = ["click[navy blue]", "click[large]", "click[avy]", "buy"]
    features = Features(np.zeros(1), np.zeros((4, 0)))
    quoted = add_quotes(features, "Buy it in Navy Blue, large.", commands, ["click[large]"])
    assert quoted.commands[:, 0].tolist() == [1, 0, 0, 0]


def test_inherited_heads_keep_their_inputs(tmp_path):
    train(with_prior("GoodPrior", steps=1, improve={"quotes": False, "win_bonus": 0}), tmp_path)
    improve = with_prior("GoodPrior", start_from=str(tmp_path)).improve
    assert (improve.quotes, improve.win_bonus) == (False, 0)


def test_prior_of_weight_0_decides_nothing(tmp_path):
    def commands(**changes):
        with start(recommended(env=LINE, steps=3, reader="ngrams", **changes), tmp_path) as trainer:
            take_steps(trainer)
            return [
                list(map(trainer.latent.texts.string, one.actions))
                for one in trainer.latent.replay.segments
            ]

    unweighted = {"root": {"llm_prior_weight": 0}}
    assert commands(model="tiny", **unweighted) == commands(**unweighted) != commands()


def test_untrained_search_plays_the_priors_command(tmp_path):
    with start(recommended(env=COUNTDOWN, max_turns=1), tmp_path) as trainer:
        searched, alone = trainer.play_held_out(range(6)), trainer.play_model_alone(range(6))
    assert [one.steps[0].action for one in searched] == [one.steps[0].action for one in alone]


def test_samples_keep_their_thoughts_and_the_greedy_reply(tmp_path):
    with start(recommended(env=COUNTDOWN, steps=1, wm_llm_ratio=1), tmp_path) as trainer:
        take_steps(trainer)
    segment, prior = trainer.latent.replay.segments[0], trainer.guide.prior
    prior_input = ReplayView(trainer.latent.replay, trainer.latent.texts).prior_input(segment, 0, 0)
    [greedy] = prior.model.generate([replace(prior._request_proposal(prior_input), temperature=0)])
    record = segment.searches[0]
    assert record.reply_ids[: record.reply_lengths[0]].tolist() == greedy.token_ids.tolist()
    assert len(greedy.text) > 2 * len(trainer.latent.texts.string(segment.lists[0][0]))


@pytest.mark.parametrize(
    "changes",
    [
        {"env": LINE},
        {
            "env": COUNTDOWN,
            "language_learner": {"lora_rank": 2, "kl": 0.1},
            "language": {"proposals": 2},
        },
        {"env": LINE, "algorithm": "priorzero-ppo", "wm_llm_ratio": 0.6, "groups_per_step": 2},
    ],
    ids=["listed", "sampled", "ppo"],
)
def test_stopped_run_resumes_to_the_same_weights(tmp_path, changes):
    settings = recommended(steps=3, eval_every=1, eval_episodes=1, **changes)
    train(settings, tmp_path / "whole")
    train_until_turn(
        settings,
        tmp_path / "cut",
        read_metrics(tmp_path / "whole/metrics.jsonl")[1]["env_steps"] + 1,
    )
    assert checkpoint.last_step(tmp_path / "cut") == 2
    train(settings, tmp_path / "cut")
    whole, cut = (checkpoint.newest(tmp_path / name / "checkpoints") for name in ("whole", "cut"))
    [language] = whole.glob("language/model/*.safetensors")
    for name in ("policy/model.pt", "policy/head.pt", "replay.pt", language.relative_to(whole)):
        assert (cut / name).read_bytes() == (whole / name).read_bytes(), name


def test_memory_does_not_grow_with_the_run(tmp_path):
    limits = {"replay": {"capacity": 12}, "improve": {"window": 12}}
    with start(recommended(model="tiny", wm_llm_ratio=1, **limits), tmp_path) as trainer:
        sizes = []
        for first in (1, 4):
            take_steps(trainer, first, first + 2)
            window = trainer.latent.method.heads._window
            sizes.append(
                (len(trainer.latent.texts), len(trainer.latent.texts.vectors), len(window.reward))
            )
    assert sizes[0] == sizes[1]


@pytest.mark.parametrize(("env", "encoder"), [(LINE, "mini"), (COUNTDOWN, "")])
def test_api_model_trains_on_a_local_encoder(tmp_path, env, encoder):
    with ChatPrior(lambda body: "1. +\n2. -" if env == LINE else "1. 1+2\n2. 2+3") as server:
        settings = recommended(env=env, model=server.spec, text_encoder=encoder)
        with start(settings, tmp_path) as trainer:
            metrics = take_steps(trainer)
    assert forecast_updates(settings).endswith(f"Values are learned on {encoder or 'n-grams'}")
    assert metrics["train/updates"] > 0 == metrics["failed_priors"]
    assert trainer.latent.replay.segments[-1].searches[0].llm_scores.argmax() == 0


def test_ppo_pays_the_return_and_counts_its_tries(tmp_path, monkeypatch):
    def walk(self, prior_input):
        target, current = map(int, re.findall(r"-?\d+", prior_input.observation))
        return "+" if current < target else "-"

    monkeypatch.setattr(Trials, "_choose_greedily", walk)
    settings = recommended(
        algorithm="priorzero-ppo", env=LINE, steps=1, wm_llm_ratio=0.6, max_turns=20
    )
    with start(settings, tmp_path) as trainer:
        metrics = take_steps(trainer)
    assert metrics["train/llm_score_gain"] < 0.5 < metrics["train/llm_reward_mean"] < 1
    assert metrics["train/llm_tried_turns"] > 2 * settings.groups_per_step
    assert metrics["sampled_tokens"] == metrics["train/llm_sampled_tokens"] > 0


@pytest.mark.slow
def test_sampled_tokens_count_proposals_but_no_evaluation(tmp_path, monkeypatch):
    settings = recommended(env=COUNTDOWN, steps=2, episodes_per_step=2, wm_llm_ratio=1)
    with start(settings, tmp_path) as trainer:
        take_steps(trainer, last=1)
        trainer.play_held_out([0])
        generate, replies = trainer.guide.prior.model.generate, []

        def record(requests):
            replies.extend(batch := generate(requests))
            return batch

        monkeypatch.setattr(trainer.guide.prior.model, "generate", record)
        metrics = take_steps(trainer, first=2)
    assert len(replies) == 2 * 9
    assert metrics["sampled_tokens"] == sum(len(reply.token_ids) for reply in replies)


def test_cut_samples_are_named_and_make_no_list(tmp_path, caplog):
    with start(
        recommended(env=COUNTDOWN, steps=1, language={"max_new_tokens": 3}), tmp_path
    ) as trainer:
        take_steps(trainer)
    assert "100% of all were cut. Raise language.max_new_tokens" in caplog.text
    view = ReplayView(trainer.latent.replay, trainer.latent.texts)
    assert view.prior_input(trainer.latent.replay.segments[0], 0, 0).commands == ()


def test_start_from_a_run_on_ngrams_warns(tmp_path, caplog):
    train(recommended(model="tiny", steps=1, reader="ngrams"), tmp_path / "first")
    train(recommended(model="tiny", steps=1, start_from=str(tmp_path / "first")), tmp_path / "next")
    assert "the world model starts anew" in caplog.text


def test_smoke_run_samples_as_the_whole_run_does():
    assert recommended(env=COUNTDOWN, preset="smoke").samples_commands
