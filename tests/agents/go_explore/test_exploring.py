"""The preset `exploring`: each of its parts, its prior, its evaluation, and resuming."""

import shutil
from contextlib import closing
from types import SimpleNamespace

import numpy as np
import pytest

import pz_agents
from pz_agents.acting.root_prior import ActionScores
from pz_agents.algorithms import load_trainer
from pz_agents.go_explore.backups import Backups
from pz_agents.go_explore.exploring_actors import ExploringActor, LoopAvoidingActor
from pz_agents.go_explore.fitting import ImitationErrors
from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.safe_loops import SafeLoops
from pz_agents.go_explore.states import State
from pz_agents.go_explore.visits import Visit
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.search.mcts import PriorSettings, mix_prior
from pz_agents.training import checkpoint
from pz_agents.training.run import train
from pz_agents.unizero.root import Root, RootInput, RootPolicy
from pz_agents.unizero.trainer import LatentTrainer
from pz_agents.worldmodel.replay import Segment
from pz_agents.worldmodel.texts import Texts
from pz_envs.errors import ConfigError
from pz_envs.textenv import Outcome, TextEnv
from tests.support.house import HOUSE, OTHER_HOUSE, House
from tests.support.interrupts import train_until_turn
from tests.support.written_out import written_out

LOCK, NUMBERED = f"{__name__}:Lock", f"{__name__}:NumberedHouse"
LAIR = f"{__name__}:Lair"
KEYS, CODE = ("red", "blue", "green", "white"), (2, 0, 3, 1, 1, 3)


class Lock(TextEnv):
    """Six right keys in a row pay 10 points, and a wrong one ends the game: 1 in 4,096."""

    def _start(self, seed, options):
        self._task_id, self._max_score, self._pins = "lock", 10.0, 0
        return Outcome("0 pins are set.", 0.0, 0.0, admissible_commands=KEYS)

    def _advance(self, command):
        if command != KEYS[CODE[self._pins]]:
            return Outcome("It jams.", 0.0, 0.0, terminated=True, admissible_commands=KEYS)
        self._pins += 1
        won = self._pins == len(CODE)
        text = f"{self._pins} pins are set."
        return Outcome(text, 10.0 * won, 10.0 * won, won, won, admissible_commands=KEYS)


class Lair(TextEnv):
    """Entering the lair pays 10 points. Its owner kills whoever stays four turns, which costs 5."""

    def _start(self, seed, options):
        self._task_id, self._max_score = "lair", 20.0
        self._room, self._stayed, self._gold = 1, 0, 0.0
        return self._advance("")

    def _advance(self, command):
        self._room += (command == "east") - (command == "west")
        self._stayed += self._room == 2
        before, is_dead = self._gold, self._stayed == 4
        self._gold = 10.0 * bool(self._stayed) - 5 * is_dead
        listed = [("east",), ("east", "west"), ("sing", "west")][self._room]
        text = "You die." if is_dead else ("Field", "Path", "Lair")[self._room]
        return Outcome(text, self._gold, self._gold - before, is_dead, admissible_commands=listed)


class NumberedHouse(House):
    """No two episodes have the same task."""

    def _start(self, seed, options):
        self._instruction = f"Leave house {seed}."
        return super()._start(seed, options)


def settings(algorithm="unizero", **changes):
    small = {"env": LOCK, "preset": "exploring", "steps": 1, "turns_per_step": 150, "max_turns": 12}
    small |= {"network": {"embed": 32, "buckets": 256}, "slots": 2, "verdict_episodes": 0}
    return written_out(load_trainer(algorithm).Settings, small | changes)


def collect(folder, prior=None, env=LOCK, **parts):
    """Return a trainer after one step with few updates, and the step's episodes."""
    chosen = settings(env=env, exploring=parts, max_updates=1)
    with closing(LatentTrainer(chosen, folder, None)) as trainer:
        if prior is not None:
            [game], build = trainer.games, trainer.latent.build_collecting_actor
            game.actor = build(game.env, explore=True, commands=(), prior=prior)
        trainer.collect(1)
        trainer.learn(1)
    return trainer, trainer.played[0][1]


def play(policy, env=LOCK):
    [episode] = play_held_out(pz_agents.load_agent(policy), env, 1, limits=Limits(turns=12), seed=0)
    return episode


def test_the_search_alone_plays_what_was_learned(tmp_path, monkeypatch, seed, expect):
    policy = shutil.copytree(train(settings(seed=seed), tmp_path / "run"), tmp_path / "policy")
    shutil.rmtree(tmp_path / "run")
    for path in policy.iterdir():
        if path.name not in ("config.json", "commands.json", "model.pt"):
            path.unlink()
    monkeypatch.setattr(StateGraph, "__init__", None)
    episode = play(policy)
    expect(episode.score, ">=", 10)
    assert [sum(step.notes["visits"].values()) for step in episode.steps] == [8] * len(CODE)


def test_a_run_s_own_evaluation_reads_no_graph(tmp_path, monkeypatch):
    with closing(LatentTrainer(settings(), tmp_path, None)) as trainer:
        trainer.collect(1)
        assert trainer.play_held_out([0])[0].score == 0  # although the graph knows the code
        assert trainer.learn(1)["frontier/best_score"] == 10
        for kind in (StateGraph, Backups):
            monkeypatch.setattr(kind, "__getattribute__", None, raising=False)
        assert trainer.evaluate()[0]["evaluator_step/reward_mean"] == 10


@pytest.mark.parametrize(("part", "other"), [("novelty", "returns"), ("returns", "novelty")])
@pytest.mark.parametrize("is_on", [True, False])
def test_novelty_and_returns_each_find_what_noise_does_not(tmp_path, part, other, is_on):
    _, episodes = collect(tmp_path, **{part: is_on, other: False})
    assert any(episode.reward for episode in episodes) == is_on


@pytest.mark.parametrize("backups", [True, False])
def test_backups_teach_the_code_in_turns_that_were_played_before_it_was_found(tmp_path, backups):
    trainer, _ = collect(tmp_path, backups=backups, best_share=0)
    lost = next(segment for segment in trainer.latent.replay.segments if len(segment.actions) == 1)
    assert (lost.policy_target[0][CODE[0]] > 0.99) == backups
    assert lost.values == pytest.approx([10 * 0.98**5] * backups)


@pytest.mark.parametrize("share", [0.5, 0])
def test_self_imitation_fills_its_share_of_a_batch_with_the_best_episode(tmp_path, share):
    trainer, _ = collect(tmp_path, best_share=share)
    drawn = trainer.latent.replay.draw(200, 6, np.random.default_rng(0))
    assert bool((drawn.batch.rewards[100:].sum(1) == 10).all()) == bool(share)


@pytest.mark.parametrize("most", [120, 0])
def test_updates_go_on_until_the_best_episode_is_played_and_no_longer(tmp_path, most):
    chosen = settings(exploring={"new_best_updates": 0, "fit_updates": most})
    with closing(LatentTrainer(chosen, tmp_path, None)) as trainer:
        trainer.collect(1)
        assert trainer.learn(1)["train/updates"] < 100
        assert trainer.play_held_out([0])[0].score == (10 if most else 0)


def test_a_turn_is_drawn_by_its_error_unless_its_context_has_two_targets(tmp_path):
    trainer, _ = collect(tmp_path)
    replay, played = trainer.latent.replay, (0, 0, 0, 1, 0)
    lists, targets = ((0, 1),) * 5, tuple(np.eye(2)[list(played)])
    segment = Segment((2,) * 6, played, (1, 2, 3, 4, 5), lists, targets, False)
    [errors] = ImitationErrors(trainer.latent.world.model, replay, [segment], 2.0).measure()
    assert (errors > 1).tolist() == [True, True, False, False, True]
    replay.favour([segment], 0.5)
    replay.prioritise_favoured([np.eye(5)[3]])
    assert replay.draw(8, 0, np.random.default_rng(0)).batch.rewards[4:].tolist() == [[2, 3, 4]] * 4


@pytest.mark.parametrize("is_on", [True, False])
def test_a_safe_ending_keeps_the_last_reward(tmp_path, is_on):
    chosen = settings(env=LAIR, exploring={"safe_ending": is_on, "new_best_updates": 20})
    with closing(LatentTrainer(chosen, tmp_path, None)) as trainer:
        trainer.collect(1)
        trainer.learn(1)
        assert trainer.play_held_out([0])[0].score == (10 if is_on else 5)


def test_a_safe_loop_avoids_places_of_deaths_and_may_be_unknown():
    graph, rooms = StateGraph(), {x: State(x, 9, tuple("abcx")) for x in "abcx"}

    def ending_after(walk):
        graph.add(visit := Visit(None, "", rooms["a"], 0))
        for room in walk:
            graph.add(visit := Visit(visit, room, rooms[room], 0, "death" if room == "x" else ""))
        return "".join(visit.command for visit in SafeLoops(graph, 9).ending(rooms["a"]))

    assert [ending_after(walk) for walk in ("bc", "bcba", "x")] == ["", "bababa", "bcbcbcb"]


def test_a_safe_loop_may_take_an_exit_that_is_known_from_a_lower_score():
    graph, visit = StateGraph(), None
    for command, room, score in [("", "a", 0), ("b", "b", 0), ("dig", "b", 9), ("a", "a", 9)]:
        graph.add(visit := Visit(visit, command, State(room, score, ("a", "b", "dig")), 0))
    ending = SafeLoops(graph, 9).ending(visit.before.state)
    assert [(x.command, x.state.score) for x in ending] == [("a", 9), ("b", 9)] * 3


def test_backups_average_luck_join_episodes_and_prefer_the_shorter_way():
    hall, yard = State("hall", 0, ("jump", "walk", "sing")), State("yard", 0, ("dig", "back"))
    rich, dead = State("vault", 10, ()), State("grave", -4, ())
    graph, numbers = StateGraph(), {hall: 0, yard: 1, rich: 2, dead: 3}
    for start, command, state in [
        (hall, "jump", rich),
        (hall, "jump", dead),
        (hall, "walk", yard),
        (yard, "back", hall),
        (yard, "dig", rich),
    ]:
        graph.add(first := Visit(None, "", start, numbers[start]))
        graph.add(Visit(first, command, state, numbers[state], "" if state.commands else "end"))
    lists = tuple(state.commands for state in numbers)[:2]
    segment = Segment((0, 1, 2), (0, 0), (0, 10), lists, (), True)
    for discount, value, best in [(0.9, 9, 1), (0.2, 3, 0)]:
        backups = Backups(graph, discount, horizon=9)
        backups.update({})
        assert backups.with_values(segment).values == pytest.approx([value, 10])
        assert [x.argmax() for x in backups.with_policies(segment).policy_target] == [best, 0]


def prior_for_lock(nats):
    def score_actions(moments):
        return [ActionScores(nats * (np.arange(4) == CODE[x.turn])) for x in moments]

    asked = SimpleNamespace(history=0, reasoning=False)
    return SimpleNamespace(settings=asked, score_actions=score_actions)


def test_first_episode_records_the_route_of_a_hesitant_prior(tmp_path):
    parts = {"returns": False, "novelty": False}
    trainer, episodes = collect(tmp_path, prior_for_lock(0.01), **parts)
    assert [episode.reward for episode in episodes] == [10] + [0] * (len(episodes) - 1)
    [graph] = trainer.latent.method.graphs.values()
    assert [end.state.score for end in graph.committed_ends] == [10]


def test_prior_plays_only_the_first_of_many_starts(tmp_path):
    prior = prior_for_lock(0)
    prior.score_actions = lambda prior_inputs: [
        ActionScores(np.zeros(len(x.commands))) for x in prior_inputs
    ]
    _, episodes = collect(tmp_path, prior, "lamps:NamedLamps")
    assert [len(x.choices[0].search.visits) for x in episodes].count(0) == 1 < len(episodes)


def test_prior_hands_over_to_the_search_50_turns_after_its_last_gain(tmp_path):
    def visit_lair_once(prior_inputs):
        wanted = ["west" if x.turn else "east" for x in prior_inputs]
        lists = [np.array(x.commands) for x in prior_inputs]
        return [ActionScores(1.0 * (a == b)) for a, b in zip(lists, wanted, strict=True)]

    prior = prior_for_lock(0)
    prior.score_actions = visit_lair_once
    _, episodes = collect(tmp_path, prior, LAIR, grow_to=53)
    assert [len(x.search.visits) > 0 for x in episodes[0].choices] == [False] * 51 + [True] * 2


def test_a_good_prior_finds_the_code_sooner_and_a_wrong_one_does_not_hide_it(tmp_path, monkeypatch):
    monkeypatch.setattr(ExploringActor, "_follow_prior", lambda *_: {})  # only novelty counts

    def first_win(nats, **parts):
        prior = prior_for_lock(nats)
        return [episode.reward for episode in collect(tmp_path, prior, **parts)[1]].index(10)

    assert 2 * first_win(9.0) < first_win(9.0, prior_power=0) < first_win(-9.0)


def test_a_sure_policy_overrules_a_wrong_prior_in_a_product_and_not_in_a_mix():
    policy, wrong = np.array([0.95, 0.05]), np.array([-np.inf, 0.0])
    assert mix_prior(policy, wrong, PriorSettings(mode="mix")).argmax() == 1
    assert mix_prior(policy, wrong, settings().root).argmax() == 0
    assert mix_prior(np.full(2, 0.5), wrong, settings().root).argmax() == 1


def test_a_bonus_is_added_to_the_q_value_of_its_command(tmp_path):
    with closing(LatentTrainer(settings(exploring=None), tmp_path, None)) as trainer:
        actor = trainer.games[0].actor
    root = Root(np.full(4, 0.25), np.array([0, 0, 3.0, 0]))
    position = actor.position(0, *Lock().reset(seed=0), None)
    actor._root_policy.start = lambda *_: root
    [choice] = actor.search([position], [np.random.default_rng(0)])
    assert choice.notes["values"]["green"] == pytest.approx(3, abs=1e-3)
    assert choice.search.visits.argmax() == 2


@pytest.mark.parametrize(("value", "leaves"), [(5.0, True), (0.0, False)])
def test_evaluation_leaves_a_loop_while_it_expects_a_reward(value, leaves):
    def start(positions, rngs, counts):
        root = RootInput(
            np.array([0.7, 0.1, 0.1, 0.1]), value, None, np.zeros(4), False, *counts[0]
        )
        return RootPolicy(settings()).start(root, None)

    _, info = Lock().reset(seed=0)
    search = SimpleNamespace(texts=Texts(), search=start)
    actor, before, played = LoopAvoidingActor(search, settings(), 1, None), None, []
    for text in "ababa":
        position = actor.position(0, text, info, before)
        played.append(actor.choose([position], [None]).prior.argmax())
        before = position.commands[played[-1]]
    assert played == [0, 0, 0, 0, leaves]


@pytest.mark.parametrize(
    "changes",
    [
        {"envs": [HOUSE]},
        {"algorithm": "priorzero"},
        pytest.param({"algorithm": "priorzero", "wm_llm_ratio": 0.5}, marks=pytest.mark.sweep),
    ],
)
@pytest.mark.quick
def test_a_run_stopped_while_it_collects_ends_with_the_same_bytes(tmp_path, changes):
    updates = {"new_best_updates": 1, "fit_updates": 2}
    sizes = {"steps": 3, "turns_per_step": 30, "exploring": updates}
    chosen = settings(env=OTHER_HOUSE, **sizes, **changes)
    train(chosen, tmp_path / "whole")
    train_until_turn(chosen, tmp_path / "cut", 75 * len(chosen.games))
    assert checkpoint.last_step(tmp_path / "cut") == 2
    train(chosen, tmp_path / "cut")
    whole, cut = (checkpoint.newest(tmp_path / name / "checkpoints") for name in ("whole", "cut"))
    policy = "policy/model.pt", "policy/commands.json"
    for name in (*policy, "graphs.json", "replay.pt", "memory.pt", "run.json"):
        assert (cut / name).read_bytes() == (whole / name).read_bytes(), name


def test_one_model_learns_two_games(tmp_path, seed, expect):
    policy = train(settings(envs=[HOUSE], seed=seed), tmp_path)
    expect(play(policy).score, ">=", 10)
    expect(play(policy, HOUSE).score, ">=", 4)


def test_a_game_whose_start_never_repeats_is_learned_with_a_warning(tmp_path, caplog, seed, expect):
    chosen = settings(
        env=NUMBERED, steps=3, read_instruction=True, exploring={"new_best_updates": 15}, seed=seed
    )
    expect(play(train(chosen, tmp_path), NUMBERED).score, ">=", 2)  # chance has 1/3
    assert caplog.text.count("can return only from a first state that repeats") == 1


@pytest.mark.parametrize("section", ["frontier", "tasks"])
def test_another_way_to_collect_is_refused(section):
    with pytest.raises(ConfigError, match=f"`exploring` .*`{section}`"):
        settings(**{section: {}})
