"""Episodes over an engine: they do not wait for each other, and they fit into its cache."""

import threading
from collections import OrderedDict
from dataclasses import replace

import numpy as np
import pytest
from engine_toy import Here
from toy_envs import Long

from pz_agents._interleave import let_others_run
from pz_agents.errors import ModelError
from pz_agents.llm_rl.episode_metrics import episode_metrics
from pz_agents.models._scoring import score_batch
from pz_agents.models.remote import ModelHost, SharedModel
from pz_agents.models.scripted import ScriptedModel
from pz_agents.prompting.agents import ZeroShot
from pz_agents.rollout import EpisodeSpec, Limits, run_episodes
from pz_envs.errors import InfraError

NEVER = 60
TURNS = 12


class FakeEngine(ScriptedModel):
    """Has a prefix cache of whole conversations that evicts the one used longest ago."""

    concurrent_requests = 64

    def __init__(self, spec="", device=None, *, cache_tokens=10**6, wait=lambda request: None):
        super().__init__(["go"])
        self.cache_tokens = self._capacity = cache_tokens
        self._cache = OrderedDict()
        self._wait = wait

    def generate(self, requests):
        with let_others_run():
            for request in requests:
                self._wait(request)
        return [self._read(*pair) for pair in zip(requests, super().generate(requests))]  # noqa: B905

    def _read(self, request, completion):
        key = number_of(request)
        cached = self._cache.pop(key, 0)
        self._cache[key] = len(request.prompt_ids)
        while sum(self._cache.values()) > self._capacity:
            self._cache.popitem(last=False)
        return replace(completion, cached_tokens=cached)


def number_of(request):
    return int(ScriptedModel(["-"]).decode(request.prompt_ids).partition("#")[2].split()[0])


def play(model, count, agent=None, first=0, **options):
    specs = [EpisodeSpec(str(n), "long", n) for n in range(first, first + count)]
    agent = agent or ZeroShot(model, history=-1)
    limits = Limits(turns=TURNS, repeats=TURNS + 1)
    options = {"concurrency": count, **options}
    return run_episodes(agent, specs, make_env=lambda _: Long(), limits=limits, seed=0, **options)


def test_a_slow_reply_delays_only_its_own_episode():
    others_ended = threading.Event()
    model = FakeEngine(wait=lambda request: number_of(request) or others_ended.wait(NEVER))
    keys = []
    for episode in play(model, 4):
        assert (episode.status, len(episode.steps)) == ("ok", TURNS)
        keys.append(episode.key)
        if len(keys) == 3:
            others_ended.set()
    assert keys[-1] == "0"


def test_the_episodes_are_those_of_lock_step():
    def prompts(**options):
        played = sorted(play(FakeEngine(), 5, **options), key=lambda episode: episode.key)
        return [[step.sample.prompt_ids.tolist() for step in each.steps] for each in played]

    assert prompts() == prompts(together=True)


def test_no_more_requests_are_under_way_than_the_model_takes():
    under_way, seen, pair = set(), [], threading.Barrier(2)

    def wait(request):
        under_way.add(request)
        seen.append(len(under_way))
        if len(seen) <= 2:
            pair.wait(NEVER)
        under_way.remove(request)

    model = FakeEngine(wait=wait)
    model.concurrent_requests = 2
    assert len(list(play(model, 6))) == 6
    assert max(seen) == 2


def test_an_agent_of_a_user_is_asked_in_the_callers_thread():
    threads = set()

    class Mine(ZeroShot):
        def act(self, turns):
            threads.add(threading.current_thread())
            return super().act(turns)

    model = FakeEngine()
    list(play(model, 3, Mine(model)))
    assert threads == {threading.current_thread()}


def test_a_refused_request_fails_one_episode_and_a_lost_engine_ends_all():
    def failing(error):
        def wait(request):
            if number_of(request) == 1:
                raise error

        return FakeEngine(wait=wait)

    played = play(failing(ModelError("too long")), 3)
    assert {each.key: each.status for each in played} == {"0": "ok", "1": "failed", "2": "ok"}
    with pytest.raises(InfraError, match="gone"):
        list(play(failing(InfraError("gone")), 3))


def test_a_reply_that_comes_after_the_end_does_not_reach_the_agent():
    asked, go, threads = threading.Event(), threading.Event(), []

    def wait(request):
        if number_of(request) == 0:
            threads.append(threading.current_thread())
            asked.set()
            go.wait(NEVER)
        else:
            asked.wait(NEVER)

    model = FakeEngine(wait=wait)
    played = play(model, 2)
    assert next(played).key == "1"
    played.close()
    go.set()
    threads[0].join(NEVER)
    assert not threads[0].is_alive()
    assert list(model._cache) == [1]


def test_live_episodes_are_kept_within_the_cache():
    def share(episodes):
        assert [len(each.steps) for each in episodes] == [TURNS] * 16
        return episode_metrics(episodes, 0)["cached_share"]

    roomy = list(play(FakeEngine(), 16))
    half = 8 * len(roomy[0].steps[-1].sample.prompt_ids)
    silent = FakeEngine(cache_tokens=half)
    silent.cache_tokens = 0
    assert share(list(play(silent, 16, together=True))) < 0.4 * share(roomy)
    model = FakeEngine(cache_tokens=half)
    assert share(list(play(model, 16))) > 0.8 * share(roomy)
    # The second batch knows how long episodes become, so that none has to pause.
    assert share(list(play(model, 16, first=16))) > 0.95 * share(roomy)


def test_an_episode_that_alone_is_larger_than_the_cache_is_played():
    assert [each.status for each in play(FakeEngine(cache_tokens=10), 3)] == ["ok"] * 3


def test_there_is_no_cached_share_where_the_model_reports_none():
    assert "cached_share" not in episode_metrics(list(play(ScriptedModel(["go"]), 2)), 0)


def test_callers_of_a_host_share_its_capacity_and_score_in_one_call():
    host = Here(ModelHost("", factory=f"{__name__}:FakeEngine"))
    model = SharedModel(host, callers=4)
    assert (model.concurrent_requests, model.cache_tokens) == (16, 250_000)
    assert episode_metrics(list(play(model, 2)), 0)["cached_share"] > 0.5
    methods, call = [], host.call
    host.call = lambda method, *args, **_: methods.append(method) or call(method, *args)
    ids = np.arange(1, 6, dtype=np.int32)
    scored = score_batch(model, [(ids, [ids[:2], ids]), (ids[:1], [ids[:3]])])
    assert [[len(row) for row in rows] for rows in scored] == [[2, 5], [3]]
    assert methods == ["score"]
