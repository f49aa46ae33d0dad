"""Several attempts at one task as one episode, and Lock with its exact bounds."""

import functools
from collections import defaultdict
from fractions import Fraction

import gymnasium
import pytest

from pz_envs import make_env
from pz_envs._inspection import find_turn_limit
from pz_envs.attempts import AT_OTHER_TASKS, DISCOUNT, describe_lost, limit_attempts, list_lost
from pz_envs.checks import check_env, transcript
from pz_envs.errors import ConfigError, EnvError
from pz_envs.textenv import Outcome, TextEnv

LOCK = "pz/Lock-v0"
CODES = [(first, second) for first in "123" for second in "123"]


class Half(TextEnv):
    """Pays half a point for `half`, which ends it; `win` wins."""

    def _start(self, seed, options):
        self._task_id, self._instruction = "half", "Win."
        return Outcome("Go.", 0.0)

    def _advance(self, command):
        score = {"half": 0.5, "win": 1.0}.get(command, 0.0)
        return Outcome(f"{command}!", score, score, terminated=score > 0, success=score == 1)


class OwnAttempts(Half):
    def __init__(self, attempts=6):
        super().__init__()
        self.guesses = attempts


HALF = f"{__name__}:Half"


def play(env, commands):
    env.reset(seed=0, options={"index": 0} if env.task_range else None)
    return [env.step(command) for command in commands]


def test_loss_begins_the_same_task_again():
    env = make_env(LOCK, attempts=3)
    *_, (text, reward, terminated, truncated, info) = play(env, "23")
    assert text == (
        "Shut: iron is high, tin is high.\nThe task begins again: attempt 2 of 3.\nDial iron."
    )
    assert (reward, terminated, truncated, info["steps"]) == (0.0, False, False, 2)
    assert info["admissible_commands"] == ("1", "2", "3")
    assert describe_lost(info) == "Attempt 1: 2; 3\nShut: iron is high, tin is high.\n"


@pytest.mark.parametrize(
    ("commands", "earned"),
    [
        (["win"], 1.0),
        (["half", "win"], 0.4 * 0.5 + DISCOUNT),
        (["half", "half", "half"], 0.5),
        (["", "", "win"], DISCOUNT),
    ],
)
def test_return_is_a_weighted_mean_of_the_attempts(commands, earned):
    env = make_env(HALF, attempts=3)
    limit_attempts(env, 2)
    steps = play(env, commands)
    assert sum(step[1] for step in steps) == pytest.approx(earned)
    assert [step[2] for step in steps] == [False] * (len(commands) - 1) + [True]


def test_each_attempt_has_the_games_turn_limit():
    env = gymnasium.make("pz/Sokoban-v0", attempts=2)
    assert env.attempt_turns == find_turn_limit("pz/Sokoban-v0")
    assert limit_attempts(env, 3) == 6
    steps = play(env, ["nothing"] * 6)
    assert [len(list_lost(step[4])) for step in steps] == [0, 0, 1, 1, 1, 1]
    assert [step[3] for step in steps] == [False] * 5 + [True]


@pytest.mark.parametrize("make", [make_env, gymnasium.make])
def test_one_attempt_is_the_bare_game(make):
    env = make("pz/Sokoban-v0", attempts=1)
    assert type(env) is type(make("pz/Sokoban-v0"))
    assert transcript(env, 3) == transcript(make("pz/Sokoban-v0"), 3)


def test_first_attempt_shows_what_the_bare_game_shows():
    bare, several = (transcript(make_env("pz/Sokoban-v0", attempts=n), 3) for n in (1, 3))
    for events in (bare, several):
        for event in events:
            del event[-1]["extra"], event[1:-1]
    assert bare == several


def test_snapshot_and_state_key_know_the_attempt():
    env, other = make_env(LOCK, attempts=3), make_env(LOCK, attempts=3)
    keys = set()
    for commands in ("2", "232", "23232", "222"):
        play(env, commands)
        keys.add(env.state_key())
    assert len(keys) == 4
    other.reset(seed=7)
    other.restore(env.snapshot())
    assert [other.step(digit) for digit in "311"] == [env.step(digit) for digit in "311"]


@pytest.mark.parametrize("seed", range(5))
def test_control_loses_at_other_tasks_before_it_plays_its_own(seed):
    env, bare = make_env(LOCK, attempts=4), make_env(LOCK)
    own, task = bare.reset(seed=seed)[0], bare._task_id
    env.reset(seed=seed, options={AT_OTHER_TASKS: 2})
    for attempt in (2, 3):  # the expert would win these
        assert env._inner._task_id != task
        text, reward, terminated, _, info = [env.step(env.expert_action()) for _ in range(2)][-1]
        assert f"limit.\nThe task begins again: attempt {attempt} of 4" in text
        assert (reward, terminated, info["success"], info["task_id"]) == (0, False, False, task)
        env, snapshot = make_env(LOCK, attempts=4), env.snapshot()
        env.restore(snapshot)
    assert text.endswith(own)
    assert env._inner._task_id == task
    assert [env.step("none")[2] for _ in range(2)] == [False, True]


def test_snapshots_of_other_attempts_are_refused():
    bare, several = make_env(LOCK), make_env(LOCK, attempts=2)
    for env in (bare, several):
        env.reset(seed=0)
    for source, target in ((bare, several), (several, bare)):
        with pytest.raises(EnvError, match="`attempts`"):
            target.restore(source.snapshot())


def test_game_keeps_its_own_parameter_attempts():
    env = make_env(f"{__name__}:OwnAttempts", attempts=3)
    assert (type(env).__name__, env.guesses) == ("OwnAttempts", 3)


@pytest.mark.parametrize("attempts", [0, -1, 2.5, "many", True, None, 101])
def test_wrong_number_of_attempts_is_refused(attempts):
    with pytest.raises(ConfigError, match="allowed are 1 to 100"):
        make_env(LOCK, attempts=attempts)


@pytest.mark.parametrize(
    ("env_id", "kwargs"),
    [
        (LOCK, {}),
        ("pz/Countdown-v0", {}),
        ("FrozenLake-v1", {"render_mode": "ansi"}),
        pytest.param("pz/Sokoban-v0", {}, marks=pytest.mark.slow),
        pytest.param("pz/ALFWorld-v0", {"source": "generated"}, marks=pytest.mark.slow),
        pytest.param("pz/WebShop-v0", {"source": "builtin"}, marks=pytest.mark.slow),
    ],
)
def test_games_keep_the_rules_with_attempts(env_id, kwargs):
    assert "going back" in check_env(env_id, attempts=3, **kwargs).passed


@functools.cache
def try_code(hidden, guess):
    """Return what Lock says to a guess; the first nine tasks differ only in their code."""
    env = make_env(LOCK)
    env.reset(seed=0, options={"index": hidden})
    return [env.step(digit) for digit in guess][-1][0]


def count_best_wins(hidden, attempts):
    """Return how many of the possible codes the best player with a memory opens."""
    if not (attempts and hidden):
        return 0
    wins = []
    for guess in CODES:
        by_answer = defaultdict(list)
        for code in hidden:
            by_answer[try_code(code, guess)].append(code)
        opened = by_answer.pop("The lock opens.", [])
        wins.append(len(opened) + sum(count_best_wins(c, attempts - 1) for c in by_answer.values()))
    return max(wins)


def test_lock_has_these_exact_bounds():
    assert [count_best_wins(range(9), attempts) for attempts in (1, 2, 3)] == [1, 9, 9]
    # Each guess opens one code. So the wins without memory are concave in a guess's chance, and
    # the uniform player is the best.
    assert all(sum("opens" in try_code(code, guess) for code in range(9)) == 1 for guess in CODES)
    blind = [1 - Fraction(8, 9) ** attempts for attempts in (1, 2, 3)]
    assert [round(100 * float(share), 1) for share in blind] == [11.1, 21.0, 29.8]


def test_lock_shows_nothing_of_its_code_before_a_try():
    for split in ("train", "test"):
        env, codes = make_env(LOCK, split=split), defaultdict(set)
        for index in env.task_range:
            first, info = env.reset(seed=0, options={"index": index})
            codes[first, env.step("1")[0]].add(info["task_id"][-2:])
        assert {len(hidden) for hidden in codes.values()} == {9}
