"""A Gymnasium game arrives unchanged: its wrappers, actions, limits, values and tasks."""

import json

import gymnasium
import numpy as np
import pytest
from gymnasium import spaces
from gymnasium.wrappers import TimeLimit, TransformObservation, TransformReward

from pz_envs import EnvError, Outcome, TextEnv, make_env
from pz_envs._wrapped import as_text_env
from pz_envs.checks import check_env
from pz_envs.seeding import generator


class Recorder(gymnasium.Env):
    """Keeps the action that it gets."""

    def __init__(self, space, info=None, size=1):
        self.action_space, self.info, self.size = space, info or {}, size
        self.actions = []

    def reset(self, *, seed=None, options=None):
        super().reset(seed=seed)
        return f"Room {self.np_random.integers(self.size)}.", self.info

    def step(self, action):
        self.actions.append(action)
        return "On.", np.float32(1), np.False_, False, self.info


def sent(space, command, **info):
    game = Recorder(space, info)
    env = as_text_env(game)
    listed = env.reset(seed=0)[1]["admissible_commands"]
    assert env.step(command)[4]["valid"] == bool(game.actions)
    return listed, game.actions


def shaped_sokoban():
    env = gymnasium.make("pz/Sokoban-v0", size=6, boxes=1)
    env = TransformObservation(env, lambda text: text.replace("#", "W"), None)
    return as_text_env(TimeLimit(TransformReward(env, lambda reward: reward - 2), 3))


def test_wrappers_apply_and_the_task_and_its_expert_stay():
    env, bare = shaped_sokoban(), make_env("pz/Sokoban-v0", size=6, boxes=1)
    (text, info), (bare_text, bare_info) = env.reset(seed=5), bare.reset(seed=5)
    assert (text, info) == (bare_text.replace("#", "W"), bare_info)
    move = env.expert_action()
    assert env.step(f"<action>{move}</action>")[1] == bare.step(move)[1] - 2


def test_a_snapshot_restores_what_wrappers_count():
    env = shaped_sokoban()
    env.reset()
    env.step("dance")
    saved = env.snapshot()
    for player in (env, shaped_sokoban()):
        player.restore(saved)
        assert [player.step("dance")[2:4] for _ in range(2)] == [(False, False), (False, True)]
        with pytest.raises(EnvError, match="reset"):
            player.step("up")


def test_a_registered_limit_and_numbers_in_quotes_arrive(monkeypatch):
    entry = "pz_envs.toytext.lake:FrozenLakeEnv"
    spec = gymnasium.envs.registration.EnvSpec("Short-v0", entry, max_episode_steps=2)
    monkeypatch.setitem(gymnasium.registry, "Short-v0", spec)
    env = make_env("Short-v0", size="5", slippery="False")
    assert len(env.reset(seed=0)[0].split()) == 5
    assert env.fully_observed
    assert [env.step("up")[3] for _ in range(2)] == [False, True]


def test_a_text_is_a_number_only_where_the_constructor_takes_one(tmp_path):
    (tmp_path / "game.py").write_text(
        "from pz_envs import TextEnv\n"
        "class Game(TextEnv):\n"
        "    def __init__(self, size=4, cost=1, word='a', code: str | int = 0, n: int = None):\n"
        "        self.given = size, cost, word, code, n\n"
    )
    env = make_env(f"{tmp_path}/game.py:Game", size="6", cost="0.5", word="7", code="08", n="9")
    assert env.given == (6, 0.5, "7", "08", 9)


@pytest.mark.parametrize(
    ("info", "command", "listed", "actions"),
    [
        ({}, "-1", ("-1", "0", "1"), [-1]),
        ({}, "2", ("-1", "0", "1"), []),
        ({"action_mask": np.array([0, 1, 1])}, "1", ("0", "1"), [1]),
        ({"admissible_commands": ["0"]}, "0", ("0",), [0]),
        ({"admissible_commands": np.array([-1, 1])}, "1", ("-1", "1"), [1]),
    ],
)
def test_a_discrete_space_lists_its_actions_and_gets_integers(info, command, listed, actions):
    assert sent(spaces.Discrete(3, start=-1), command, **info) == (listed, actions)


@pytest.mark.parametrize(
    ("space", "command", "action"),
    [
        (spaces.MultiDiscrete([3, 3]), "2 1", [2, 1]),
        (spaces.MultiBinary(2), "[0, 1]", [0, 1]),
        (spaces.Box(0, 1, (1,)), "0.5", [0.5]),
        (spaces.Tuple([spaces.Discrete(2), spaces.Discrete(4)]), "(1, 3)", (1, 3)),
        (spaces.Dict(row=spaces.Discrete(2)), '{"row": 1}', {"row": 1}),
    ],
)
def test_other_spaces_get_their_elements_and_nothing_else(space, command, action):
    (got,) = sent(space, command)[1]
    assert space.contains(got)
    assert np.array_equal(got, action)
    for wrong in ("look", "9 9", "1.5 1", "[" * 5000):
        assert sent(space, wrong)[1] == []
    env = as_text_env(Recorder(space))
    env.reset(seed=0)
    assert env.step(env.random_action(generator(0)))[4]["valid"]


def test_a_game_that_takes_text_but_declares_numbers_is_told_so():
    game = Recorder(spaces.Discrete(2))
    game.step = lambda action: action.strip()
    env = as_text_env(game)
    env.reset(seed=0)
    with pytest.raises(EnvError, match=r"space is Discrete\(2\); if it takes text, declare"):
        env.step("1")


def test_a_space_of_one_action_is_a_placeholder_for_text():
    assert sent(spaces.Discrete(1), "go north")[1] == ["go north"]


def test_words_for_a_discrete_space_are_named_by_the_game_or_reported():
    def game():
        return Recorder(spaces.Discrete(2), {"admissible_commands": ["hit", "stand"]})

    with pytest.warns(UserWarning, match="Discrete"), pytest.raises(EnvError, match="Discrete"):
        check_env(lambda: as_text_env(game()))
    named = game()
    named.get_action_meanings = lambda: ["stand", "hit"]
    env = as_text_env(named)
    env.reset(seed=0)
    env.step("hit")
    assert named.actions == [1]


def test_a_game_of_numbers_is_played_through_its_rendering():
    env = make_env("FrozenLake-v1", is_slippery=False, max_episode_steps=2)
    text, info = env.reset(seed=0)
    assert text.startswith("PFFF\nFHFH")
    assert info["admissible_commands"] == ("left", "down", "right", "up")
    assert "SPFF" in env.step("right")[0]
    assert env.step("right")[2:4] == (False, True)


def test_a_task_without_an_id_is_known_by_its_texts():
    def tasks(**kwargs):
        env = as_text_env(Recorder(spaces.Text(9), **kwargs))
        return {env.reset(seed=seed)[1]["task_id"] for seed in range(30)}

    assert (len(tasks()), len(tasks(size=3))) == (1, 3)
    assert tasks() != tasks(info={"instruction": "Leave."})


class Numeric(TextEnv):
    def _start(self, seed, options):
        self._max_score, self._task_id, self._instruction = np.int64(3), np.str_("a"), "Go."
        return Outcome(np.str_("Here."), np.int32(0), admissible_commands=np.array(["go"]))

    def _advance(self, command):
        extra = {"place": (np.int8(1), {"hot": np.True_})}
        flag = np.array([True])
        return Outcome("End.", np.array(3.0), np.float32(1), flag, np.True_, 1, None, extra)


def test_numpy_values_become_plain_ones():
    env = Numeric()
    results = [env.reset(seed=0), env.step("go")]
    assert "np." not in repr(results)
    assert json.loads(json.dumps(results))[1][1:4] == [1.0, True, False]


def test_the_check_plays_the_listed_commands():
    class Broken(Numeric):
        def _advance(self, command):
            return Outcome("Hm.", 0, reward=float("nan") if command == "go" else 0)

    with pytest.raises(EnvError, match=r"listed commands.*finite"):
        check_env(Broken)
