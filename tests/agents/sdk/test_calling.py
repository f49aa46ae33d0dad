"""A loaded agent is a function of an observation and its info."""

import copy
import gc
import weakref

import gymnasium
import pytest

from pz_agents import load_agent, play_held_out, train
from pz_agents.errors import AgentError
from pz_agents.rollout import Limits
from pz_agents.sdk.calling import CallableAgent
from pz_agents.sdk.changes import CHANGED, ChangeWatch
from pz_agents.sdk.loading import BUILT_IN, load_object
from pz_envs import make_env
from pz_envs.seeding import evaluation_seed

LINE = "pz/NumberLine-v0"
TURNS = 5
LANGUAGE = {"preset": "smoke", "model": "tiny", "choose": True, "eval_temperature": 2.0}
SEARCH = {"episodes_per_step": 2, "max_updates": 1}
METHODS = {
    **dict.fromkeys(("grpo", "opmd", "raft", "r3l"), LANGUAGE),
    "unizero": SEARCH,
    "priorzero": SEARCH | {"variant": "improve"},
    "planner": {"preset": "smoke"},
    "priorzero-ppo": {"preset": "smoke"},
    "drrn": {"preset": "smoke"},
    "go-explore": {"preset": "smoke"},
}


class Recorder(CallableAgent):
    def __init__(self):
        self.turns, self.ended = [], []

    def act(self, turns):
        self.turns += turns
        return ["wait"]

    def end(self, trajectory):
        self.ended.append(trajectory.key)


def assert_plays_as_in_eval(name, env_id=LINE):
    agent = copy.deepcopy(load_agent(name))
    env = gymnasium.wrappers.TimeLimit(make_env(env_id, purpose="eval"), TURNS)
    played = play_held_out(load_agent(name), env_id, 4, limits=Limits(turns=TURNS))
    for number, episode in enumerate(sorted(played, key=lambda episode: episode.key)):
        observation, info = env.reset(seed=evaluation_seed(env_id, number))
        commands, done = [], False
        while not done:
            commands.append(agent(observation, info))
            observation, _, terminated, truncated, info = env.step(commands[-1])
            done = terminated or truncated
        assert commands == [step.action for step in episode.steps]


@pytest.mark.parametrize("name", ["random", "expert"])
@pytest.mark.parametrize("env_id", [LINE, "pz/Countdown-v0"])
def test_built_in_plays_as_in_eval(name, env_id):
    assert_plays_as_in_eval(name, env_id)


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS)
def test_run_plays_as_in_eval(method, tmp_path, no_plots):
    sizes = {"steps": 1, "max_turns": 3, "eval_episodes": 0, "verdict_episodes": 0}
    train(algorithm=method, env=LINE, out=tmp_path, **sizes, **METHODS[method])
    assert_plays_as_in_eval(tmp_path)


@pytest.mark.slow
def test_every_built_in_class_is_callable():
    classes = [kind for kind in map(load_object, BUILT_IN) if isinstance(kind, type)]
    assert [kind for kind in classes if not issubclass(kind, CallableAgent)] == []


def test_interleaved_games_stay_apart():
    agent, envs = Recorder(), [gymnasium.make(LINE), gymnasium.make(LINE)]
    for env in envs:
        first = env.reset(seed=3)
        assert agent(*first) == agent(*first)
    for env in envs:
        observation, reward, _, _, info = env.step("wait")
        agent(observation, dict(info))
        turn = agent.turns[-1]
        assert (turn.episode.env, turn.episode.env_id, turn.reward) == (env, LINE, reward)
    agent(*envs[1].reset(seed=3))
    played = [f"{turn.episode.key}:{turn.index}" for turn in agent.turns]
    assert (played, agent.ended) == (["0:0", "1:0", "0:1", "1:1", "2:0"], ["1"])


def test_abandoned_games_are_forgotten():
    agent = Recorder()
    for _ in range(66):
        env = make_env(LINE)
        agent(*env.reset(seed=0))
    assert agent.ended == ["0", "1"]


def test_closed_game_is_freed():
    env = make_env(LINE).unwrapped
    env.reset(seed=0)[1]["extra"]["render"] = env.render
    env.close()
    env = weakref.ref(env)
    gc.collect()
    assert env() is None


def test_copied_info_warns_once(caplog):
    agent, env = load_agent("random"), make_env(LINE)
    for _ in range(2):
        observation, info = copy.deepcopy(env.reset(seed=0))
        assert agent(observation, info) in info["admissible_commands"]
    assert caplog.text.count("cannot see its game") == 1


def test_foreign_info_is_refused():
    with pytest.raises(AgentError, match="make_env"):
        load_agent("random")("A hall.", {})


def list_turns(agent):
    return " ".join(f"{turn.episode.key}:{turn.index}" for turn in agent.turns)


def play_vector(agent, seeds):
    envs = gymnasium.make_vec(LINE, len(seeds), vectorization_mode="sync")
    envs = gymnasium.wrappers.vector.DictInfoToList(envs)
    observations, infos = envs.reset(seed=seeds)
    for _ in range(2):
        observations, *_, infos = envs.step(list(map(agent, observations, infos)))


def test_vector_games_stay_apart(caplog):
    play_vector(agent := Recorder(), [0, 1])
    assert list_turns(agent) == "0:0 1:0 0:1 1:1"
    assert "same task" not in caplog.text


def test_vector_on_one_task_is_refused_unless_the_agent_remembers_nothing():
    with pytest.raises(AgentError, match="Load an agent for each game"):
        play_vector(Recorder(), [0, 0, 0])
    play_vector(load_agent("random"), [0, 0, 0])


def test_copy_that_begins_later_is_refused():
    agent, early, late = Recorder(), make_env(LINE), make_env(LINE)

    def wait(env):
        observation, *_, info = env.step("wait")
        agent(observation, copy.deepcopy(info))

    agent(*copy.deepcopy(early.reset(seed=0)))
    wait(early)
    agent(*copy.deepcopy(late.reset(seed=0)))
    with pytest.raises(AgentError, match="Load an agent for each game"):
        wait(early)


def test_vector_beyond_the_slots_warns(caplog):
    agent = Recorder()
    agent._max_open_episodes = 1
    play_vector(agent, [0, 1])
    assert "has forgotten the oldest" in caplog.text


@pytest.mark.parametrize(("resets", "turns"), [(False, "0:0 0:1"), (True, "0:0 1:0")])
def test_episode_outlasts_the_users_turns(resets, turns, caplog):
    agent, env = Recorder(), make_env(LINE)
    env.step(agent(*env.reset(seed=3)))
    if resets:
        env.reset(seed=3)
    env.step("look")
    observation, *_, info = env.step("look")
    agent(observation, info)
    assert (list_turns(agent), caplog.text) == (turns, "")


@pytest.mark.parametrize("seed", [3, 4])
def test_later_snapshot_begins_an_episode(seed):
    agent, env = Recorder(), make_env(LINE)
    env.reset(seed=seed)
    env.step("look")
    env.step("look")
    snapshot = env.snapshot()
    agent(*env.reset(seed=3))
    agent(*env.restore(snapshot))
    assert (list_turns(agent), agent.ended) == ("0:0 1:0", ["0"])


def test_episode_outlasts_the_users_lookahead():
    agent, env = Recorder(), make_env(LINE)
    command = agent(*env.reset(seed=3))
    snapshot = env.snapshot()
    env.step("look")
    env.restore(snapshot)
    observation, *_, info = env.step(command)
    agent(observation, info)
    assert list_turns(agent) == "0:0 0:1"


@pytest.mark.parametrize(("reply", "warnings"), [("look", 1), ("<action>wait</action>", 0)])
def test_replaced_command_warns_once(reply, warnings, caplog):
    agent, env = Recorder(), make_env(LINE)
    observation, info = env.reset(seed=3)
    for _ in range(3):
        agent(observation, info)
        observation, *_, info = env.step(reply)
    assert caplog.text.count("in place of the agent's 'wait'") == warnings


@pytest.mark.parametrize(("env_id", "warns"), [(LINE, True), ("pz/Countdown-v0", False)])
def test_missing_list_warns_where_the_game_has_one(env_id, warns, caplog):
    env = make_env(env_id, admissible_commands=False)
    load_agent("random")(*env.reset(seed=0))
    assert (f"make_env('{env_id}', admissible_commands=True)" in caplog.text) == warns


def test_wrapped_agent_is_not_accused_of_learning():
    class Wrapper:
        def __init__(self):
            self.inner, self.calls = load_agent("random"), 0

        def act(self, turns):
            self.calls += 1
            return [self.inner(turn.observation, turn.info) for turn in turns]

    watch = ChangeWatch(Wrapper(), None)
    play_held_out(watch, "pz/Sokoban-v0", 8, limits=Limits(turns=TURNS))
    assert watch.describe_change() != CHANGED
