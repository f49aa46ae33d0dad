"""Whose turns overlap, whose stay in order, and that neither moves a score."""

import asyncio
import json
import resource
import sqlite3
import threading
import time
from contextlib import closing
from functools import partial
from types import SimpleNamespace
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest

from pz_agents.algorithms.gigpo import StateRecorder
from pz_agents.errors import FailureBudgetError
from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.scripted import ScriptedModel
from pz_agents.models.throttle import FIRST_LIMIT, MAX_LIMIT
from pz_agents.prompting import ZeroShot
from pz_agents.rollout import EpisodeSpec, Limits, loop, overlap, run_episodes
from pz_agents.rollout.overlap import SLOW_AGENT, choose_concurrency, find_overlap
from pz_agents.sdk import load_agent
from pz_agents.sdk.changes import describe_change, watch_changes
from pz_agents.sdk.loading import wrap_function
from pz_agents.sdk.program import ProgramAgent
from pz_agents.sdk.trainee import load_trainee
from pz_envs import make_env
from pz_envs._records.splits import warn_once
from tests.support.strict_server import CrowdedServer, StrictServer

NEVER = 20
NO_SERVER = "openai:m@http://127.0.0.1:9/v1?context=4096"
LINE = "pz/NumberLine-v0"


def play(agent, episodes=4, turns=3, concurrency=None, attempts=1):
    specs = [EpisodeSpec(str(number), LINE, number) for number in range(episodes)]
    options = {"limits": Limits(turns=turns), "seed": 0, "concurrency": concurrency}
    make = partial(make_env, attempts=attempts)
    played = sorted(run_episodes(agent, specs, make_env=make, **options), key=lambda e: e.key)
    assert [episode.error for episode in played] == [None] * episodes
    return played


class FirstCallWaits:
    """Holds its first call until the three other episodes have played their three turns."""

    def __init__(self):
        self.calls, self.was_overtaken = 0, False
        self._changed = threading.Condition()

    def __call__(self, body=None):
        with self._changed:
            self.calls += 1
            self._changed.notify_all()
            if self.calls == 1:
                self.was_overtaken = self._changed.wait_for(lambda: self.calls >= 10, NEVER)


class Terse(ZeroShot):
    def __init__(self, model):
        super().__init__(model, temperature=0.5)


class OwnAct(ZeroShot):
    def act(self, turns):
        return super().act(turns)


class Declared(OwnAct):
    concurrent_calls = True


class CountsEnds(ZeroShot):
    def end(self, trajectory):
        super().end(trajectory)


class Starter:
    def start(self, episodes):
        pass


class CountsStarts(ZeroShot, Starter):
    pass


class Forwarder:
    def __init__(self, model):
        self._model = model

    def __getattr__(self, name):
        return getattr(self._model, name)


class WrapsModel(ZeroShot):
    def __init__(self, model):
        super().__init__(Forwarder(model))


@pytest.mark.parametrize("is_trained", [False, True])
@pytest.mark.parametrize(
    "name", ["templated", "tools", "reflexion", f"{__name__}:Terse", f"{__name__}:Declared"]
)
def test_slow_reply_delays_no_other_episode(name, is_trained):
    hold = FirstCallWaits()
    with CrowdedServer(hold=hold) as server:
        # The context is given, since a thread that lists the models would pass for the agent's.
        model = load_model(f"{server.spec}?context=4096")
        if is_trained and name != "reflexion":
            agent = StateRecorder(load_trainee(name, model, {}, {}))
        else:
            agent = watch_changes(load_agent(name, model=model), model)
        play(agent)
    assert hold.was_overtaken
    assert not describe_change(agent)


@pytest.mark.parametrize("concurrency", [None, 2])
def test_slow_reply_delays_no_retry(concurrency):
    hold = FirstCallWaits()
    with CrowdedServer(hold=hold) as server:
        agent = load_agent("reflexion", model=load_model(f"{server.spec}?context=4096"))
        played = play(agent, turns=1, concurrency=concurrency, attempts=3)
    assert hold.was_overtaken
    assert [len(episode.steps) for episode in played] == [3] * 4


@pytest.mark.parametrize("kind", [OwnAct, CountsEnds, CountsStarts, WrapsModel])
def test_subclass_with_its_own_code_stays_in_order(kind):
    model = load_model(NO_SERVER)
    for agent in (kind(model), load_trainee(f"{__name__}:{kind.__name__}", model, {}, {})):
        assert choose_concurrency(agent) == FIRST_LIMIT
        assert not find_overlap(agent).in_threads


def test_declared_agent_with_a_local_model_keeps_its_batches():
    assert not find_overlap(Declared(load_model("tiny"))).in_threads


def test_program_function_overlaps_only_if_declared():
    def solve(task, base_url, api_key):
        body = json.dumps({"model": "m", "messages": [{"role": "user", "content": task}]})
        headers = {"Content-Type": "application/json", "Authorization": f"Bearer {api_key}"}
        with urlopen(Request(f"{base_url}/chat/completions", body.encode(), headers)):
            return "wait"

    hold = FirstCallWaits()
    with CrowdedServer(hold=hold) as server:
        model = load_model(f"{server.spec}?context=4096")
        with closing(ProgramAgent(solve, model)) as agent:
            assert not find_overlap(agent).in_threads
        solve.concurrent_calls = True
        with closing(ProgramAgent(solve, model)) as agent:
            play(agent)
    assert hold.was_overtaken


def test_declared_function_overlaps_and_is_not_said_to_change():
    hold = FirstCallWaits()

    def function(observation, info):
        hold()
        return "wait"

    function.concurrent_calls = True
    agent = watch_changes(wrap_function(function), None)
    play(agent)
    assert hold.was_overtaken
    assert "changed" not in describe_change(agent)


def test_async_function_overlaps_in_the_callers_thread():
    threads, calls, overtaken = set(), [], asyncio.Event()

    async def function(observation, info):
        threads.add(threading.current_thread())
        calls.append(observation)
        if len(calls) == 1:
            await asyncio.wait_for(overtaken.wait(), NEVER)
        elif len(calls) == 10:
            overtaken.set()
        return "wait"

    play(wrap_function(function))
    assert threads == {threading.current_thread()}


def test_function_is_called_again_after_a_rate_limit(monkeypatch):
    monkeypatch.setattr(overlap, "_RETRY_PAUSES", (0.0,))
    refusals = [HTTPError("", 429, "Too Many Requests", None, None)]

    def function(observation, info):
        if refusals:
            raise refusals.pop()
        return "wait"

    function.concurrent_calls = True
    assert len(play(wrap_function(function), episodes=1)[0].steps) == 3


def test_own_client_gets_room_for_its_connections():
    def function(observation, info):
        return "wait"

    function.concurrent_calls = True
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (MAX_LIMIT, limits[1]))
    try:
        play(wrap_function(function), episodes=1)
        assert resource.getrlimit(resource.RLIMIT_NOFILE)[0] > MAX_LIMIT
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@pytest.mark.parametrize("has_memory", [True, False])
def test_more_games_are_opened_only_with_spare_memory(monkeypatch, has_memory):
    monkeypatch.setattr(loop, "has_spare_memory", lambda: has_memory)
    model = load_model(NO_SERVER)
    games = set()

    class Growing:
        concurrent_calls = True

        def __init__(self):
            self.model = model

        def act(self, turns):
            model.throttle._adaptive.value = 64
            games.add(turns[0].episode.env)
            return ["wait"]

    play(Growing(), episodes=100, turns=5)
    assert (len(games) > 2 * FIRST_LIMIT) == has_memory


def test_more_episodes_at_once_allow_more_quick_failures():
    budget = loop.FailureBudget(in_a_row=2)
    budget.allow_more(1)
    failed = SimpleNamespace(status="failed", key="0", error="filtered", attempt=0, group_id="")
    budget.add([failed] * 2)
    with pytest.raises(FailureBudgetError):
        budget.add([failed])


def make_async(model):
    async def function(observation, info):
        request = GenerateRequest(model.render([{"role": "user", "content": observation}]), 8, 0)
        return (await asyncio.to_thread(model.generate, [request]))[0].text

    return function


def test_async_function_can_be_trained():
    agent = load_trainee(f"{__name__}:make_async", ScriptedModel(["wait"]), {}, {})
    assert all(step.sample for episode in play(agent, episodes=12) for step in episode.steps)


def test_tools_stay_in_the_callers_thread():
    database, threads = sqlite3.connect(":memory:"), []

    def count() -> int:
        """Count to one."""
        threads.append(threading.current_thread())
        return database.execute("select 1").fetchone()[0]

    async def pause() -> str:
        """Wait a moment."""
        await asyncio.sleep(0)
        return str(count())

    calls = [
        {"id": name, "type": "function", "function": {"name": name, "arguments": "{}"}}
        for name in ("count", "pause")
    ]
    with StrictServer(message={"content": None, "tool_calls": calls}) as server:
        kwargs = {"tools": [count, pause], "max_calls": 1}
        played = play(load_agent("tools", model=load_model(server.spec), kwargs=kwargs), turns=1)
    assert [episode.steps[0].notes["tool_errors"] for episode in played] == [0] * 4
    assert threads == [threading.current_thread()] * 8


def test_slow_function_is_told_once_how_to_be_faster(monkeypatch, caplog):
    monkeypatch.setattr(overlap, "_HINT_SECONDS", 0.0)
    warn_once.cache_clear()
    play(wrap_function(lambda observation, info: time.sleep(0.15) or "wait"), episodes=1)
    assert caplog.messages == [SLOW_AGENT]


@pytest.mark.parametrize("limits", [{"refuses_above": 8}, {"serves": 2}])
def test_crowded_server_loses_no_episode_and_changes_no_request(limits):
    def list_requests(concurrency, **limits):
        with CrowdedServer(seconds=0.01, **limits) as server:
            play(ZeroShot(load_model(server.spec)), episodes=40, concurrency=concurrency)
        return {json.dumps(body, sort_keys=True) for body in server.seen}

    assert list_requests(None, **limits) == list_requests(4)
