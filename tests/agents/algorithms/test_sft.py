"""Supervised fine-tuning: what an expert did is what is learned."""

import json

import numpy as np
import pytest

pytest.importorskip("trl", reason="needs pz-agents[train]")

from pz_agents.algorithms import load_algorithm
from pz_agents.algorithms.r3l import retry_figures
from pz_agents.algorithms.rows import rows_of
from pz_agents.algorithms.sft import recite
from pz_agents.data.mixture import ORDERED, Mixture
from pz_agents.data.settings import DataSource
from pz_agents.errors import ModelError
from pz_agents.llm_rl.collector import Player
from pz_agents.llm_rl.episode_metrics import episode_metrics
from pz_agents.models import load_model
from pz_agents.prompting.agents import ZeroShot
from pz_agents.rollout import Limits, RolloutContext, Task
from pz_agents.training.metrics import read_metrics, step_line
from pz_agents.training.run import train
from pz_agents.training.settings import TrainSettings, algorithm_options
from pz_agents.types import Episode, Turn
from pz_envs.catalog import make_env
from pz_envs.errors import ConfigError, DataError
from pz_envs.textenv import Outcome, TextEnv

HERE = f"{__file__}:Doors"


class Doors(TextEnv):
    """Three turns, each with three doors of which a letter names one."""

    family = "toy"

    def _start(self, seed, options):
        self._task_id, self._seed_of_doors, self._turn = f"doors-{seed}", seed, 0
        self._max_score = 3.0
        self._score = 0.0
        return self._ask()

    def _ask(self, reward=0.0):
        self._named = ["red", "green", "blue"][(self._seed_of_doors >> (2 * self._turn)) % 3]
        return Outcome(
            self._named[0],
            self._score,
            reward,
            terminated=self._turn == 3,
            success=self._score == 3,
            admissible_commands=("blue", "green", "red"),
        )

    def _advance(self, command):
        reward = float(command == self._named)
        self._score += reward
        self._turn += 1
        return self._ask(reward)

    def expert_action(self):
        return self._named


class UntoldDoors(Doors):
    """Tells no maximum, and pays 2 for every reply."""

    def _ask(self, reward=0.0):
        self._max_score, self._named = 0.0, "red"
        return Outcome("r", 2.0 * self._turn, 2.0)

    def _unreadable(self, last, complaint):
        return self._advance("")


def played(agent, episodes=2):
    context = RolloutContext(agent, make_env, Limits(turns=9), seed=0, group_size=8)
    tasks = [Task(HERE, seed, f"task{seed}") for seed in range(episodes)]
    return list(load_algorithm("sft").program(context, tasks))


def test_dagger_learns_only_what_the_expert_says_behind_the_models_own_turns():
    model, dagger = load_model("tiny"), load_algorithm("dagger")
    agent = ZeroShot(model, template="brief", max_new_tokens=3)
    context = RolloutContext(agent, make_env, Limits(turns=9), seed=0, options=dagger.defaults)
    episodes = list(dagger.program(context, [Task(HERE, seed, f"{seed}") for seed in range(40)]))
    steps = [step for item in episodes for step in item.steps]
    assert 0.15 < np.mean([step.sample is None for step in steps]) < 0.45
    assert all(step.reward == (step.sample is not None) for step in steps)
    rows = dagger.credit(episodes, dagger.defaults).rows
    assert len(rows) == sum(item.score > 0 for item in episodes)
    taught = sum(len(step.sample.token_ids) for step in steps if step.sample)
    assert sum(row.mask.sum() for row in rows) == taught


def test_dagger_does_not_ask_the_expert_in_later_turns_of_the_model(monkeypatch):
    asked = []
    monkeypatch.setattr(Doors, "expert_action", lambda env: asked.append(env._turn) or "red")
    agent, dagger = ZeroShot(load_model("tiny"), max_new_tokens=1), load_algorithm("dagger")
    context = RolloutContext(
        agent, lambda _: Doors(), Limits(turns=3), seed=0, options=dagger.defaults
    )
    episodes = list(dagger.program(context, [Task(HERE, seed, f"{seed}") for seed in range(6)]))
    own = sum(step.sample is None for item in episodes for step in item.steps[1:])
    assert len(asked) == 18 - own < 18


def test_dagger_refuses_a_data_set():
    settings = TrainSettings(algorithm="dagger", steps=1, datasets=[{"path": "a.jsonl"}])
    with pytest.raises(ConfigError, match="take `--algorithm sft`"):
        algorithm_options(settings)


def test_each_task_is_played_once_by_the_expert_in_tokens_of_the_model():
    model = load_model("tiny")
    episodes = played(ZeroShot(model), episodes=3)
    assert [item.success for item in episodes] == [True] * 3
    for step in (step for item in episodes for step in item.steps):
        number = 1 + step.admissible_commands.index(step.action[8:-9])
        reply = f"<action>{number}</action>"
        assert model.decode(step.sample.token_ids) == reply
        assert step.sample.token_ids[-1] == model.end_of_turn_id


def test_all_replies_are_learned_from_and_nothing_else():
    episodes = played(ZeroShot(load_model("tiny")))
    sft = load_algorithm("sft")
    rows = sft.credit(episodes, sft.defaults).rows
    trained = sum(int(row.mask.sum()) for row in rows)
    assert trained == sum(len(step.sample.token_ids) for item in episodes for step in item.steps)
    assert all(np.all(row.advantages[row.mask] == 1) for row in rows)


def test_a_run_learns_what_the_expert_does(tmp_path, seed, expect):
    settings = TrainSettings(
        algorithm="sft",
        env=HERE,
        model="tiny",
        steps=25,
        groups_per_step=8,
        group_size=1,
        max_turns=3,
        max_new_tokens=24,
        learning_rate=2e-3,
        eval_episodes=30,
        save_every=25,
        seed=seed,
    )
    train(settings, tmp_path)
    metrics = read_metrics(tmp_path / "metrics.jsonl")
    expect(metrics[-1]["eval_success"], ">", 0.8)  # a blind player wins one in 27
    expect(metrics[-1]["loss"], "<", 0.2 * metrics[0]["loss"])


CHAT = [
    {"role": "system", "content": "You sort colours."},
    {"role": "user", "content": "red or blue"},
    {"role": "assistant", "content": "I like red.\n<action>red</action>"},
    {"role": "user", "content": "again"},
    {"role": "assistant", "content": "blue"},
]


def test_a_chat_is_recited_word_for_word():
    model = load_model("tiny")
    task = Task("pz/Data-v0", 7, "batch1/task0")
    episode = recite(model, task, CHAT, "chats.jsonl:1")
    replies = [model.decode(step.sample.token_ids) for step in episode.steps]
    assert replies == [CHAT[2]["content"], "blue"]
    # One row: each prompt goes on from what came before it.
    (row,) = rows_of(episode, 1.0)
    last = episode.steps[-1].sample
    whole = np.concatenate([last.prompt_ids, last.token_ids])
    np.testing.assert_array_equal(row.ids, whole)
    assert row.mask.sum() == sum(len(step.sample.token_ids) for step in episode.steps)
    assert "You sort colours." in model.decode(row.ids)


def test_what_does_not_fit_into_the_context_is_left_out():
    model = load_model("tiny")
    task = Task("pz/Data-v0", 7, "batch1/task0")
    long = [*CHAT, {"role": "user", "content": "x " * 5000}, CHAT[4]]
    steps = recite(model, task, long, "").steps
    assert [step.notes for step in steps] == [{}, {"too_long_replies": 1}]
    with pytest.raises(ModelError, match=r"chats.jsonl:3: the first reply ends after \d+ tokens"):
        recite(model, task, long[5:], "chats.jsonl:3")


def test_a_run_learns_chats_from_a_file(tmp_path, seed, expect):
    path = tmp_path / "chats.jsonl"
    path.write_text("".join(json.dumps({"messages": CHAT, "more": 1}) + "\n" for _ in range(3)))
    settings = TrainSettings(
        algorithm="sft",
        env="pz/Data-v0",
        datasets=[{"path": str(path)}],
        model="tiny",
        steps=12,
        groups_per_step=2,
        group_size=1,
        learning_rate=2e-3,
        eval_episodes=0,
        save_every=12,
        seed=seed,
    )
    train(settings, tmp_path / "run")
    metrics = read_metrics(tmp_path / "run" / "metrics.jsonl")
    expect(metrics[-1]["loss"], "<", 0.5 * metrics[0]["loss"])
    assert metrics[-1]["epoch"] == 8


def test_only_sft_learns_from_whole_chats(tmp_path):
    path = tmp_path / "chats.jsonl"
    path.write_text(json.dumps({"messages": CHAT}) + "\n")
    mixture = Mixture([DataSource(path=str(path))], seed=0)
    with pytest.raises(DataError, match="which only `--algorithm sft` learns from"):
        mixture.question(ORDERED)
    path.write_text(json.dumps({"messages": CHAT[:2]}) + "\n")
    with pytest.raises(DataError, match="with a reply by `assistant`"):
        Mixture([DataSource(path=str(path))], seed=0)


def test_without_a_maximum_no_success_is_logged_and_the_reward_is_the_score():
    env = f"{__file__}:UntoldDoors"
    player = Player(TrainSettings(env=env, model="tiny", steps=1, max_turns=1, max_new_tokens=1))
    episodes, evaluation = player.play(1, [0]), player.evaluate(2)
    names = {*episode_metrics(episodes, 0), *retry_figures(episodes), *evaluation}
    assert not names & {"success", "retry_success", "score_norm", "low", "high"}
    assert player.score(evaluation) == 2
    assert step_line({"eval_reward": 2.0}) == "eval reward 2.000"


@pytest.mark.parametrize("choose", [True, "whole"])
def test_an_admissible_command_of_the_experts_is_learned_among_the_admissible_ones(choose):
    agent = ZeroShot(load_model("mini"), choose=choose)
    info = {"admissible_commands": ("look", "go to desk 1", "go to bed 1")}
    turn = Turn(Episode("one", HERE, 0), 0, "A room.", info, 0.0, 0)
    own = agent.act([turn])[0]
    taught, unlisted = (agent.quote(turn, text).sample for text in (own.text, "go to the moon"))
    assert taught.choices == own.sample.choices
    assert list(map(list, taught.allowed)) == list(map(list, own.sample.allowed))
    assert taught.choices or taught.allowed
    assert (unlisted.choices, unlisted.allowed) == ((), ())


def test_with_label_own_dagger_learns_the_experts_command_where_the_model_played():
    model, dagger = load_model("mini"), load_algorithm("dagger")
    options = dagger.defaults.model_copy(update={"own_share": 0.99, "label_own": True})
    agent = ZeroShot(model, choose="whole")
    context = RolloutContext(agent, make_env, Limits(turns=9), seed=0, options=options)
    episodes = list(dagger.program(context, [Task(HERE, seed, f"t{seed}") for seed in range(3)]))
    steps = [step for item in episodes for step in item.steps]
    labels = [model.decode(step.sample.token_ids) for step in steps]
    assert [label[0] for label in labels] == [step.observation for step in steps]
    assert labels != [step.action for step in steps]
    rows = dagger.credit(episodes, options).rows
    assert len(rows) > len(episodes)
    assert sum(row.mask.sum() for row in rows) == sum(len(s.sample.token_ids) for s in steps)
