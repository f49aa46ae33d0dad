"""Gymnasium's wrappers and vector forms apply, around pz's ids and around Gymnasium's games."""

from collections import Counter
from contextlib import closing

import gymnasium
import pytest
import yaml
from gymnasium import spaces, wrappers
from gymnasium.wrappers import TimeLimit, TransformReward

from pz_envs import EnvError, Outcome, TextEnv, make_env
from pz_envs._inspection import find_turn_limit
from pz_envs._wrapped import as_text_env
from pz_envs.errors import ConfigError

LAKE = "pz/FrozenLake-v0"
GAMES = """
import gymnasium, pz_envs
from pz_envs.toytext.lake import FrozenLakeEnv

def shape(env): return gymnasium.wrappers.TransformReward(env, lambda reward: reward - 1)
def by_id(name="pz/FrozenLake-v0", **kwargs): return shape(gymnasium.make(name, **kwargs))
def by_pz(**kwargs): return shape(pz_envs.make_env("pz/FrozenLake-v0", **kwargs))
def by_class(**kwargs): return shape(FrozenLakeEnv(**kwargs))
class Wrapper(gymnasium.Wrapper):
    def __init__(self, **kwargs): super().__init__(by_id(**kwargs))
instance = by_id()
"""


@pytest.fixture
def games(tmp_path):
    (tmp_path / "games.py").write_text(GAMES)
    return tmp_path / "games.py"


def task(name, **kwargs):
    return make_env(name, **kwargs).reset(seed=3)[1]["task_id"]


@pytest.mark.parametrize("name", ["by_id", "by_pz", "by_class", "Wrapper"])
def test_a_wrapped_id_keeps_its_splits_and_its_turn_limit(games, name):
    name, train = f"{games}:{name}", task(LAKE, purpose="train")
    assert task(name, purpose="eval") == task(LAKE, purpose="eval") != train
    assert task(name, purpose="train") == task(name, purpose="eval", split="train") == train
    assert find_turn_limit(name) == 30


def test_an_id_whose_default_is_held_out_trains_on_its_training_split(games):
    house = {"name": "pz/ALFWorld-v0", "purpose": "train", "source": "generated"}
    assert make_env(f"{games}:by_id", **house)._split == "train"
    assert make_env(f"{games}:by_id", **house, split="valid_seen")._split == "valid_seen"


def test_an_instance_is_not_evaluated(games):
    with pytest.raises(ConfigError, match="training split"):
        make_env(f"{games}:instance", purpose="eval")


def test_a_registered_limit_raises_the_default():
    assert find_turn_limit("FrozenLake8x8-v1") == 200
    assert find_turn_limit("FrozenLake-v1", {"max_episode_steps": 500}) == 500


def begin(env):
    env = as_text_env(env)
    return env, *env.reset(seed=0)


def toy():
    return gymnasium.make("FrozenLake-v1", is_slippery=False)


def test_a_rendering_goes_through_its_wrapper():
    class Fog(gymnasium.Wrapper):
        def render(self):
            return self.env.render().replace("H", "F")

    assert "FFFF\nFFFF" in begin(Fog(toy()))[1]


def test_names_follow_reordered_actions_and_the_goal_is_a_win():
    env, _, info = begin(wrappers.TransformAction(toy(), lambda action: 3 - action, None))
    assert info["admissible_commands"] == ("up", "right", "down", "left")
    way = ["down", "down", "right", "down", "right", "right"]
    assert [env.step(move)[4]["success"] for move in way] == [False] * 5 + [True]


def test_actions_that_change_in_step_are_warned_of():
    class Turn(gymnasium.Wrapper):
        def step(self, action):
            return self.env.step(3 - action)

    with pytest.warns(UserWarning, match="get_action_meanings"):
        begin(Turn(toy()))[0].step("down")


@pytest.mark.parametrize("make", [toy, lambda: gymnasium.make(LAKE)])
def test_an_observation_that_is_no_text_is_warned_of(make):
    with pytest.warns(UserWarning, match="wrapper TransformObservation"):
        text = begin(wrappers.TransformObservation(make(), id, spaces.Discrete(2)))[1]
    assert text == begin(make())[1]


@pytest.mark.parametrize("form", ["auto", "tags"])
def test_a_wrapper_gets_the_command_of_a_reply(form):
    game = gymnasium.make("pz/NumberLine-v0", reply_format=form)
    env, *_ = begin(wrappers.TransformAction(game, lambda a: {"more": "+"}.get(a, a), None))
    info = env.step("<think>Up.</think><action>more</action>")[4]
    assert (info["valid"], info["format_error"]) == (True, False)
    env.reset(seed=0)
    assert env.step("more")[4]["format_error"] == (form == "tags")


class Paid(gymnasium.Wrapper):
    def __init__(self, env, pay):
        super().__init__(env)
        self.pay = pay

    def step(self, action):
        text, _, *rest = self.env.step(action)
        return text, self.pay(action), *rest


REPLY = "<think>Not up?</think><action>up</action>"


def test_a_wrappers_step_gets_the_whole_reply():
    def reward(pay):
        return begin(Paid(make_env(LAKE), pay))[0].step(REPLY)[1]

    assert reward(len) == len(REPLY)
    assert reward(lambda action: yaml.safe_load(yaml.safe_dump(action)) == REPLY) == 1
    assert reward(lambda action: action.command == "up") == 1
    with pytest.warns(UserWarning, match=r"action\.command"):
        assert reward(lambda action: action == "up") == 0


@pytest.mark.parametrize(
    ("change", "passed"),
    [
        ({"up": "down"}.get, REPLY.replace(">up<", ">down<")),
        (lambda text: text.strip().lower(), REPLY),
        (lambda text: text[:10], REPLY[:10]),
        (lambda text: text.split()[0], "<think>Not"),
        (lambda text: "down" if "Not" in text else "up", "down"),
    ],
)
def test_an_action_wrapper_maps_the_command_unless_it_parses_the_reply(change, passed):
    seen = []
    inner = Paid(make_env(LAKE), lambda action: seen.append(str(action)) or 0)
    env = begin(Paid(wrappers.TransformAction(inner, change, None), len))[0]
    assert (env.step(REPLY)[1], seen) == (len(REPLY), [passed])


class Parser:
    def parse(self, text):
        return text.splitlines()[0]


class Inherited(Parser, gymnasium.ActionWrapper):
    def action(self, action):
        return self.parse(action)


class Extended(Inherited):
    def action(self, action):
        return super().action(action).lower()


class Delegating(gymnasium.ActionWrapper):
    parser = Parser()

    def action(self, action):
        return self.parser.parse(action)


def enclosed(env):
    parse = Parser().parse
    return wrappers.TransformAction(env, lambda text: parse(text).lower(), None)


@pytest.mark.parametrize("wrap", [Inherited, Extended, Delegating, enclosed])
def test_an_action_wrapper_may_parse_the_reply_through_other_code(wrap):
    assert begin(wrap(make_env(LAKE)))[0].step("up\nThat is safer.")[4]["valid"]


def test_a_history_of_observations_is_shown_as_one_text():
    env, first, _ = begin(wrappers.FrameStackObservation(make_env(LAKE), 2, padding_type="zero"))
    assert env.step("up")[0] == f"{first}\n\n{env.unwrapped._outcome.observation}"


def test_a_snapshot_of_the_bare_game_loads_and_goes_on():
    bare, *_ = begin(make_env("pz/Sokoban-v0", size=6, boxes=1))
    one, other = (
        as_text_env(wrappers.RecordEpisodeStatistics(make_env("pz/Sokoban-v0", size=6, boxes=1)))
        for _ in range(2)
    )
    bare.reset(seed=7)
    with pytest.warns(UserWarning, match="without the wrappers"):
        one.restore(bare.snapshot())
    assert one.step("up") == bare.step("up")
    other.restore(one.snapshot())
    assert other.step("left") == bare.step("left")


def test_async_vectors_with_wrappers_play_as_sync_ones():
    def play(mode, **vector_kwargs):
        marked = [lambda env: wrappers.TransformObservation(env, "湖{}".format, None)]
        with closing(gymnasium.make_vec(LAKE, 2, mode, vector_kwargs, marked)) as envs:
            return envs.reset(seed=0)[0], envs.step(("down", "right"))[0]

    assert play("async", context="spawn") == play("sync")


def test_the_pool_calls_its_environments_and_takes_vector_wrappers():
    with closing(gymnasium.make_vec(LAKE, 2, processes=1, autoreset_mode="NextStep")) as envs:
        lower = wrappers.vector.TransformObservation(envs, lambda texts: [*map(str.lower, texts)])
        assert lower.reset(seed=0)[0][1].startswith("p")
        envs.set_attr("note", [1, {2}])
        assert envs.get_attr("note") == (1, {2})
        with pytest.raises(EnvError, match="nothing"):
            envs.call("nothing")
        assert envs.step(envs.call("expert_action"))[4]["valid"].all()


class Talker(TextEnv):
    word = "You"

    def _start(self, seed, options):
        self._is_over = False
        self._secret = 7
        return Outcome("Hi.", 0, extra={"seen": Counter("aab")})

    def _advance(self, command):
        return Outcome(self._respond(command), 0)

    def _respond(self, command):
        return f"{self.word} {command}."


def test_a_game_keeps_its_class_its_own_names_and_its_extras_under_a_time_limit():
    game = Talker()
    assert as_text_env(TimeLimit(game, 2)) is game
    assert game.reset(seed=0)[1]["extra"]["seen"].most_common(1) == [("a", 2)]
    assert [game.step("go")[::3] for _ in range(2)] == [("You go.", False), ("You go.", True)]


def test_a_wrapped_game_has_its_attributes_read_and_set():
    game = Talker()
    env = as_text_env(TransformReward(game, lambda reward: reward + 1))
    env.reset(seed=0)
    env.word = "We"
    assert (env.unwrapped, env._secret, env.step("go")[:2]) == (game, 7, ("We go.", 1))
