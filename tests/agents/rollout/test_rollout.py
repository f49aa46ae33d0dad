"""The rollout loop, over real Countdown episodes and over an environment that breaks on demand."""

import gc
import itertools
import math
import random
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field

import numpy as np
import pytest

from pz_agents.errors import AgentError
from pz_agents.rollout import (
    EpisodeSpec,
    Limits,
    RolloutContext,
    Task,
    loop,
    run_episodes,
    single,
)
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.sdk import Action, Sample, load_agent
from pz_envs.countdown.env import CountdownEnv
from pz_envs.errors import ConfigError, DataError, InfraError
from pz_envs.seeding import derive_seed, generator
from pz_envs.textenv import Outcome, TextEnv

NEVER = 60
"""Seconds that only a test that fails waits."""


class Clock:
    """The loop's time, which passes only when a test says so."""

    now = 0.0

    def monotonic(self):
        return self.now

    perf_counter = monotonic


@pytest.fixture
def clock(monkeypatch):
    monkeypatch.setattr(loop, "time", Clock())
    monkeypatch.setattr("pz_agents.rollout.episode.time", loop.time)
    return loop.time


@dataclass
class Faults:
    """What a Corridor does wrong, and what was seen of it."""

    step_seconds: float = 0.0
    before_step: Callable[[], object] = lambda: None
    raises: bool = False
    hang: threading.Event | None = None
    made: int = 0
    closed: int = 0
    alive: set = field(default_factory=set)


class Corridor(TextEnv):
    """Walk ``length`` steps with "go"; anything else is invalid. Breaks as its faults say."""

    family = "corridor"
    can_snapshot = False

    def __init__(self, faults=None, length=5):
        super().__init__()
        self.faults = faults or Faults()
        self.length = length
        self.faults.made += 1
        self.faults.alive.add(id(self))

    def _start(self, seed, options):
        self.place = 0
        self.rng = generator("corridor", seed)
        self._task_id = f"corridor-{seed}"
        self._max_score = float(self.length)
        return Outcome("start", 0.0, admissible_commands=("go", "stay"))

    def _advance(self, command):
        faults = self.faults
        time.sleep(faults.step_seconds)
        faults.before_step()
        if command == "hang":
            faults.hang.wait(NEVER)
        if faults.raises and command == "go" and self.rng.random() < 0.5:
            raise RuntimeError("the floor gave way")
        moved = command == "go"
        self.place += moved
        done = self.place == self.length
        return Outcome(
            f"place {self.place}",
            float(self.place),
            reward=float(moved),
            terminated=done,
            success=done,
            valid=command in ("go", "stay"),
            admissible_commands=("go", "stay"),
        )

    def close(self):
        self.faults.closed += 1
        self.faults.alive.discard(id(self))


class Scripted:
    """Answers with ``reply(turn)`` and remembers how it was called."""

    def __init__(self, reply=lambda turn: "go"):
        self.reply = reply
        self.batches = []
        self.open = set()
        self.ended = []

    def start(self, episodes):
        self.open |= {episode.key for episode in episodes}

    def act(self, turns):
        self.batches.append([turn.episode.key for turn in turns])
        assert {turn.episode.key for turn in turns} <= self.open
        return [self.reply(turn) for turn in turns]

    def end(self, trajectory):
        self.open.remove(trajectory.key)
        self.ended.append(trajectory.key)


def specs(count, env_id="corridor"):
    return [EpisodeSpec(f"e{number}", env_id, number) for number in range(count)]


def play(agent, count=4, *, make_env=None, limits=None, seed=0, concurrency=16):
    return list(
        run_episodes(
            agent,
            specs(count),
            make_env=make_env or (lambda env_id: Corridor()),
            limits=limits or Limits(),
            seed=seed,
            concurrency=concurrency,
        )
    )


def told(trajectory):
    """Everything of a trajectory that must not depend on scheduling."""
    steps = tuple(
        (step.observation, step.action, step.reward, step.score, step.valid, step.format_error)
        for step in trajectory.steps
    )
    return (
        trajectory.key,
        trajectory.env_seed,
        trajectory.task_id,
        steps,
        trajectory.final_observation,
        trajectory.reward,
        trajectory.score_norm,
        trajectory.success,
        trajectory.terminated,
        trajectory.truncated,
        trajectory.status,
        trajectory.error,
    )


def by_key(trajectories):
    return sorted(told(trajectory) for trajectory in trajectories)


def countdown(env_id):
    return CountdownEnv(tries=4)


def random_numbers(turn):
    """Draws from the turn's seed, as every agent must."""
    return f"<answer>{generator(turn.seed).integers(1000)}</answer>"


def test_the_expert_solves_every_countdown_puzzle():
    trajectories = play(load_agent("expert"), 20, make_env=countdown)
    assert len(trajectories) == 20
    assert all(item.success and item.terminated and item.score_norm == 1 for item in trajectories)


def test_two_runs_of_one_seed_are_equal_and_another_seed_differs():
    first, again = (play(Scripted(random_numbers), 12, make_env=countdown) for _ in range(2))
    assert by_key(first) == by_key(again)
    other = play(Scripted(random_numbers), 12, make_env=countdown, seed=1)
    assert by_key(first) != by_key(other)


@pytest.mark.parametrize("concurrency", [2, 16])
def test_concurrency_does_not_change_what_happens(concurrency):
    one = play(Scripted(random_numbers), 24, make_env=countdown, concurrency=1)
    many = play(Scripted(random_numbers), 24, make_env=countdown, concurrency=concurrency)
    assert by_key(one) == by_key(many)


def test_quick_environments_give_a_model_the_same_batches_in_every_run(clock):
    def thinks(turn):
        clock.now += 0.005  # an agent that answers at once is asked without waiting
        return random_numbers(turn)

    agents = [Scripted(thinks) for _ in range(2)]
    for agent in agents:
        play(agent, 24, make_env=countdown, concurrency=8)
    assert agents[0].batches == agents[1].batches
    assert agents[0].batches[0] == [f"e{number}" for number in range(8)]


def test_a_turn_names_its_stream_its_episode_and_the_reward_just_earned():
    seen = []

    def reply(turn):
        seen.append((turn.episode.key, turn.index, turn.seed, turn.reward, turn.observation))
        return "go"

    play(Scripted(reply), 1, seed=7)
    assert seen[0] == ("e0", 0, derive_seed(7, "turn", "e0", 0), 0.0, "start")
    assert seen[1] == ("e0", 1, derive_seed(7, "turn", "e0", 1), 1.0, "place 1")


def test_steps_tell_the_whole_episode():
    (trajectory,) = play(Scripted(lambda turn: "stay" if turn.index == 1 else "go"), 1)
    assert [step.action for step in trajectory.steps] == ["go", "stay", "go", "go", "go", "go"]
    assert [step.observation for step in trajectory.steps[:3]] == ["start", "place 1", "place 1"]
    assert trajectory.final_observation == "place 5"
    assert (trajectory.reward, trajectory.score, trajectory.max_score) == (5.0, 5.0, 5.0)
    assert trajectory.success
    assert trajectory.terminated
    assert trajectory.truncated == ""


def test_samples_travel_untouched():
    samples = {}

    def reply(turn):
        ids = np.array([turn.index, 7], dtype=np.int32)
        sample = Sample(ids, ids, np.array([-0.1, -np.inf], dtype=np.float32), version=3)
        samples[turn.index] = sample
        return Action("go", sample, {"why": "because"})

    (trajectory,) = play(Scripted(reply), 1)
    assert [step.sample for step in trajectory.steps] == [samples[i] for i in range(5)]
    assert trajectory.steps[0].notes == {"why": "because"}
    assert trajectory.sampled_tokens == 10


def tokens(turn):
    ids = np.zeros(40, dtype=np.int32)
    return Action("stay", Sample(ids, ids, ids.astype(np.float32)))


@pytest.mark.parametrize(
    ("limit", "reply", "steps", "limits"),
    [
        ("turns", lambda turn: "stay", 6, Limits(turns=6)),
        ("tokens", tokens, 3, Limits(tokens=100)),
        ("invalid", lambda turn: f"jump {turn.index}", 4, Limits(invalid_streak=4)),
        ("repeats", lambda turn: "stay", 5, Limits(repeats=5)),
    ],
)
def test_every_limit_ends_the_episode_and_says_which_it_was(limit, reply, steps, limits):
    (trajectory,) = play(Scripted(reply), 1, limits=limits)
    assert trajectory.truncated == limit
    assert len(trajectory.steps) == steps
    assert trajectory.status == "ok"
    assert not trajectory.terminated


def test_the_wall_clock_ends_an_episode(clock):
    def reply(turn):
        clock.now += 1
        return "stay"

    (trajectory,) = play(Scripted(reply), 1, limits=Limits(seconds=5.5, repeats=99))
    assert trajectory.truncated == "time"
    assert len(trajectory.steps) == 6


def test_the_callers_own_time_is_on_nobodys_clock(clock):
    agent = Scripted(lambda turn: "go" if turn.episode.key == "e0" or turn.index > 6 else "stay")
    seen = []
    episodes = run_episodes(
        agent,
        specs(2),
        make_env=lambda env_id: Corridor(),
        limits=Limits(seconds=0.5),
        seed=0,
    )
    for trajectory in episodes:
        seen.append(trajectory)
        clock.now += 1
    assert [item.truncated for item in seen] == ["", ""]
    assert seen[1].seconds == 0


def test_a_streak_is_broken_by_a_valid_or_another_action():
    def reply(turn):
        return "jump" if turn.index % 3 else "stay"

    (trajectory,) = play(Scripted(reply), 1, limits=Limits(turns=12, invalid_streak=3, repeats=3))
    assert trajectory.truncated == "turns"


def test_the_action_that_ends_the_game_is_no_truncation():
    (trajectory,) = play(Scripted(), 1, limits=Limits(turns=5, repeats=5))
    assert trajectory.terminated
    assert trajectory.truncated == ""


@pytest.mark.parametrize("name", ["turns", "tokens", "seconds", "invalid_streak", "repeats"])
def test_limits_must_be_finite_and_positive(name):
    with pytest.raises(ConfigError, match=name):
        Limits(**{name: float("inf")})
    with pytest.raises(ConfigError, match=name):
        Limits(**{name: 0})


def test_a_step_that_raises_fails_its_episode_alone_and_every_failure_is_counted():
    faults = Faults(raises=True)
    agent = Scripted()
    trajectories = play(
        agent, 60, make_env=lambda env_id: Corridor(faults, length=1), concurrency=4
    )
    failed = [item for item in trajectories if item.status == "failed"]
    assert len(trajectories) == 60
    assert 15 < len(failed) < 45
    (error,) = {item.error for item in failed}
    assert error.startswith("RuntimeError: the floor gave way (test_rollout.py, line ")
    assert all(item.score_norm == 0 and not item.success for item in failed)
    assert faults.made == faults.closed
    assert faults.made <= 4 + len(failed)
    assert sorted(agent.ended) == sorted(item.key for item in trajectories)


def test_a_reset_that_raises_fails_its_episode():
    class Locked(Corridor):
        def _start(self, seed, options):
            if seed == derive_seed("corridor", 1):
                raise OSError("the door is locked")
            return super()._start(seed, options)

    trajectories = play(Scripted(), 3, make_env=lambda env_id: Locked())
    statuses = {item.key: (item.status, item.error) for item in trajectories}
    assert statuses["e1"][0] == "failed"
    assert statuses["e1"][1].startswith("OSError: the door is locked (test_rollout.py, line ")
    assert statuses["e0"][0] == statuses["e2"][0] == "ok"


def test_environments_are_reused_and_all_closed():
    faults = Faults()
    play(Scripted(), 30, make_env=lambda env_id: Corridor(faults), concurrency=3)
    assert faults.made == faults.closed == 3


def test_an_environment_is_replaced_when_the_next_episode_is_of_another_id():
    made = []

    def make_env(env_id):
        made.append(env_id)
        return Corridor(length=2)

    mixed = [EpisodeSpec(f"e{number}", "ab"[number // 4], number) for number in range(8)]
    episodes = run_episodes(
        Scripted(), mixed, make_env=make_env, limits=Limits(), seed=0, concurrency=2
    )
    assert {item.env_id for item in episodes} == {"a", "b"}
    # A slot that is slow to end its last `a` may find every `b` played.
    assert sorted(made) in (["a", "a", "b"], ["a", "a", "b", "b"])


def test_slow_agent_gets_full_batches(clock):
    batches = []

    class Slow(Scripted):
        def act(self, turns):
            batches.append(len(turns))
            clock.now += 60
            return super().act(turns)

    class Late(Corridor):
        def step(self, action):
            threading.Event().wait(0.3)
            return super().step(action)

    envs = iter([Corridor(length=2), Late(length=2)])
    play(Slow(), 2, make_env=lambda env_id: next(envs))
    assert batches == [2, 2]


def test_without_a_limit_of_time_only_what_hangs_is_given_up(clock, monkeypatch):
    for name in ("_PATIENCE_SECONDS", "_LONGEST_LINGER"):  # this clock stands while the loop waits
        monkeypatch.setattr(loop, name, 0.0)
    monkeypatch.setattr(loop, "_SLOW_AGENT_SECONDS", float("inf"))
    faults, hangs = Faults(hang=threading.Event()), threading.Event()

    def reply(turn):
        if turn.episode.key == "e1":
            hangs.set()
            return "hang"
        if not hangs.is_set():
            return "stay"
        clock.now += 200
        return "go"

    limits = Limits(turns=10**6, repeats=10**6)
    hung, slow = play(Scripted(reply), 2, make_env=lambda env_id: Corridor(faults), limits=limits)
    faults.hang.set()
    assert slow.success
    assert slow.seconds == 1000
    assert hung.status == "failed"
    assert "step did not return within 600.0 s" in hung.error


def test_a_hung_step_is_abandoned_and_the_others_go_on(clock, monkeypatch):
    faults, hangs = Faults(hang=threading.Event()), threading.Event()

    def reply(turn):
        if turn.episode.key == "e1":
            hangs.set()
            return "hang"
        return "go" if hangs.is_set() else "stay"

    episodes = run_episodes(
        Scripted(reply),
        specs(12),
        make_env=lambda env_id: Corridor(faults),
        limits=Limits(seconds=0.05, turns=10**6, repeats=10**6),
        seed=0,
        concurrency=3,
    )
    assert all(next(episodes).success for _ in range(11))
    ticks = itertools.count(step=0.001)  # from here on, each look at the clock takes time
    monkeypatch.setattr(clock, "monotonic", lambda: next(ticks))
    (hung,) = episodes
    assert (hung.key, hung.status) == ("e1", "failed")
    assert "step did not return within" in hung.error
    assert 0.05 <= hung.seconds < 0.06
    faults.hang.set()
    deadline = time.monotonic() + NEVER
    while faults.alive and time.monotonic() < deadline:
        time.sleep(0.01)
    assert not faults.alive


@pytest.mark.parametrize("count", [1, 15])
def test_slow_environments_hold_up_nobody(count):
    release = threading.Event()
    slow = Faults(before_step=lambda: release.wait(NEVER))
    mixed = [*(EpisodeSpec(f"slow{n}", "slow", n) for n in range(count)), *specs(32, "quick")]
    episodes = run_episodes(
        Scripted(),
        mixed,
        make_env=lambda env_id: Corridor(slow if env_id == "slow" else None),
        limits=Limits(),
        seed=0,
        concurrency=16,
    )
    assert [next(episodes).env_id for _ in range(32)] == ["quick"] * 32
    release.set()
    assert [item.success for item in episodes] == [True] * count


def test_heavy_tails_do_not_make_the_others_wait(clock):
    """The clock stands, so any wait for the step in the tail would last until that gives up."""
    faults = Faults(hang=threading.Event())
    episodes = run_episodes(
        Scripted(lambda turn: "hang" if (turn.episode.key, turn.index) == ("e1", 2) else "go"),
        specs(48),
        make_env=lambda env_id: Corridor(faults),
        limits=Limits(),
        seed=0,
    )
    assert "e1" not in [next(episodes).key for _ in range(47)]
    faults.hang.set()
    assert [item.success for item in episodes] == [True]


def test_concurrent_steps_overlap():
    faults = Faults(before_step=threading.Barrier(16, timeout=NEVER).wait)
    trajectories = play(Scripted(), 16, make_env=lambda env_id: Corridor(faults), concurrency=16)
    assert [item.success for item in trajectories] == [True] * 16


def test_an_agents_exception_fails_only_the_culprit():
    def reply(turn):
        if turn.episode.key == "e2" and turn.index == 3:
            raise ValueError("cannot think")
        return "go"

    agent = Scripted(reply)
    trajectories = {item.key: item for item in play(agent, 5)}
    assert trajectories["e2"].status == "failed"
    assert trajectories["e2"].error.startswith("ValueError: cannot think (test_rollout.py, line ")
    assert len(trajectories["e2"].steps) == 3
    assert all(trajectories[f"e{number}"].success for number in (0, 1, 3, 4))
    assert not agent.open


def test_an_action_that_is_no_text_fails_its_episode():
    trajectories = play(Scripted(lambda turn: 5 if turn.episode.key == "e0" else "go"), 2)
    errors = {item.key: item.error for item in trajectories}
    assert "act() must return Action or str; got 5" in errors["e0"]
    assert errors["e1"] is None


def test_another_number_of_actions_stops_the_run(clock):
    """The clock stands, so the first batch waits for all three resets."""

    class Short(Scripted):
        def act(self, turns):
            return super().act(turns)[1:]

    faults = Faults()
    with pytest.raises(AgentError, match="given 3 turns and returned 2"):
        play(Short(), 3, make_env=lambda env_id: Corridor(faults))
    assert faults.made == faults.closed


def test_an_end_that_raises_fails_the_episode():
    class Forgetful(Scripted):
        def end(self, trajectory):
            super().end(trajectory)
            raise KeyError("who was that")

    (trajectory,) = play(Forgetful(), 1)
    assert trajectory.status == "failed"
    assert "end() raised KeyError" in trajectory.error


def test_a_run_in_which_everything_fails_stops_instead_of_spinning():
    class Broken(Corridor):
        def _advance(self, command):
            raise RuntimeError("nothing works")

    agent = Scripted()
    with pytest.raises(InfraError, match=r"24 episodes in a row failed[\s\S]*nothing works"):
        play(agent, 500, make_env=lambda env_id: Broken(), concurrency=4)
    assert 24 <= len(agent.ended) <= 28


def test_a_run_in_which_most_fails_stops_too():
    def reply(turn):
        if int(turn.episode.key[1:]) % 10 < 6:
            raise ValueError("no")
        return "go"

    with pytest.raises(InfraError, match="more than half of the last 256 episodes failed"):
        play(Scripted(reply), 600)


@pytest.mark.parametrize("kind", [ConfigError, DataError])
def test_an_environment_that_cannot_be_made_stops_the_run_with_its_own_error(kind):
    def make_env(env_id):
        raise kind("get the story file first")

    with pytest.raises(kind, match="get the story file"):
        play(Scripted(), 3, make_env=make_env)


def test_two_episodes_of_one_key_are_refused():
    twice = [*specs(1), *specs(1)]
    with pytest.raises(ConfigError, match="'e0'"):
        list(
            run_episodes(
                Scripted(), twice, make_env=lambda env_id: Corridor(), limits=Limits(), seed=0
            )
        )


@pytest.mark.timeout(NEVER)
def test_ready_turns_are_played_even_if_the_clock_steps_back(clock):
    ticks = itertools.count()
    clock.monotonic = lambda: -1e-7 * next(ticks)
    specs = [EpisodeSpec(f"e{number}", "corridor", number) for number in range(4)]
    episodes = run_episodes(
        Scripted(),
        specs,
        make_env=lambda _: Corridor(Faults()),
        limits=Limits(),
        seed=0,
        together=True,
    )
    assert [episode.status for episode in episodes] == ["ok"] * 4


def test_leaving_early_closes_every_environment_and_ends_every_episode():
    earlier = set(threading.enumerate())
    faults = Faults(step_seconds=0.01)
    agent = Scripted()
    endless = (EpisodeSpec(f"e{number}", "corridor", number) for number in range(10**9))
    episodes = run_episodes(
        agent,
        endless,
        make_env=lambda env_id: Corridor(faults),
        limits=Limits(),
        seed=0,
        concurrency=4,
    )
    next(episodes)
    episodes.close()
    assert faults.made == faults.closed
    assert not faults.alive
    assert not agent.open
    gc.collect()
    assert not [
        thread for thread in set(threading.enumerate()) - earlier if thread.name == "pz-env"
    ]


def test_reset_options_reach_the_environment():
    seen = []

    class Curious(Corridor):
        def _start(self, seed, options):
            seen.append(dict(options))
            return super()._start(seed, options)

    agent = Scripted()
    agent.reset_options = {"expert": True}
    play(agent, 1, make_env=lambda env_id: Curious())
    assert seen == [{"expert": True}]


def test_held_out_play_takes_every_argument_of_the_environment():
    def tasks(**kwargs):
        options = {"env_kwargs": kwargs, "limits": Limits(), "seed": 0}
        played = play_held_out(load_agent("expert"), "pz/Countdown-v0", 3, **options)
        return {item.task_id for item in played}

    assert tasks() == tasks(split="test") == tasks(admissible_commands=False)
    assert not tasks() & tasks(split="train")


def test_single_plays_a_group_of_each_task():
    context = RolloutContext(
        agent=Scripted(random_numbers),
        make_env=countdown,
        limits=Limits(),
        seed=3,
        concurrency=4,
        group_size=3,
    )
    tasks = [Task("pz/Countdown-v0", 11, "a"), Task("pz/Countdown-v0", 12, "b")]
    trajectories = list(single(context, tasks))
    assert sorted(item.key for item in trajectories) == ["a/0", "a/1", "a/2", "b/0", "b/1", "b/2"]
    for group in "ab":
        members = [item for item in trajectories if item.group_id == group]
        assert len({item.task_id for item in members}) == 1
        assert len({item.steps[0].action for item in members}) > 1
        assert sorted(item.attempt for item in members) == [0, 1, 2]


class Well(TextEnv):
    """Pull 30 times. What shows the progress, or goes wrong, is chosen by ``kind``."""

    def __init__(self, kind):
        super().__init__()
        self.kind = kind

    def _start(self, seed, options):
        self.pulls = 0
        if self.kind == "numpy":
            np.random.seed(seed % 2**31)  # noqa: NPY002
        return Outcome("A rope.", 0.0)

    def _advance(self, command):
        self.pulls += 1
        text = f"{self.pulls} feet" if self.kind == "text" else "A rope."
        score = {"score": self.pulls, "nan score": math.nan}.get(self.kind, 0.0)
        reward = {"reward": 0.1, "penalty": -0.1, "infinite": -math.inf}.get(self.kind, 0.0)
        return Outcome(text, score, reward, terminated=self.pulls == 30)


def pull(kind, reply=lambda turn: "pull", count=1, concurrency=4):
    wells = [EpisodeSpec(f"e{number}", f"well-{kind}", number) for number in range(count)]
    options = {"limits": Limits(repeats=20), "seed": 0, "concurrency": concurrency}
    options |= {"together": True}
    return list(run_episodes(Scripted(reply), wells, make_env=lambda _: Well(kind), **options))


@pytest.mark.parametrize(
    ("kind", "turns"), [("text", 30), ("score", 30), ("reward", 30), ("penalty", 20), ("none", 20)]
)
def test_only_repeats_without_progress_end_an_episode(kind, turns):
    assert len(pull(kind)[0].steps) == turns


@pytest.mark.parametrize(
    ("kind", "words"), [("infinite", "reward -inf"), ("nan score", "score nan")]
)
def test_a_number_that_is_not_finite_fails_its_episode_by_name(kind, words):
    (failed,) = pull(kind)
    assert (failed.status, failed.reward, failed.score) == ("failed", 0.0, 0.0)
    assert f"well-{kind} gave the {words}" in failed.error


def test_environments_that_share_a_global_generator_are_refused_and_an_agent_is_not():
    pull("none", lambda turn: random.choice(["pull", "rest"]), count=4)
    pull("numpy", count=4, concurrency=1)
    with pytest.raises(
        ConfigError, match=r"well-numpy uses the global generator of `numpy\.random`"
    ):
        pull("numpy", count=4)
