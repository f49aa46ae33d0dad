"""How many requests are open: the rule on a simulated clock, and an API model that follows it."""

import threading

import pytest

from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.throttle import FIRST_LIMIT, limit_concurrency
from pz_envs.errors import ConfigError
from tests.support.simulated_server import simulate
from tests.support.strict_server import CrowdedServer

SPREADS = {"uniform": lambda rng: rng.uniform(1, 5), "skewed": lambda rng: rng.expovariate(1 / 3)}


@pytest.mark.parametrize("draw", SPREADS.values(), ids=SPREADS)
@pytest.mark.parametrize(
    ("server", "best"),
    [({}, 134), ({"refuses_above": 8}, 8), ({"serves": 2}, 2), ({"serves": 40}, 40)],
)
def test_adaptive_limit_is_nearly_as_fast_as_the_best_fixed_one(server, best, draw):
    adaptive = simulate(draw=draw, **server)
    assert adaptive.seconds <= 1.25 * simulate(best, draw=draw, **server).seconds
    assert adaptive.longest_latency < 120  # the timeout


def test_adaptive_limit_stays_at_16_near_the_timeout():
    assert simulate(draw=lambda rng: 40.0).most_open == FIRST_LIMIT


def ask(model, count):
    prompt = model.render([{"role": "user", "content": "Your move?"}])
    return model.generate([GenerateRequest(prompt, 100, seed) for seed in range(count)])


@pytest.mark.parametrize(
    ("option", "flag"), [("?concurrency=3", None), ("", 3), ("?concurrency=9", 3)]
)
def test_given_limit_is_never_passed(option, flag):
    with CrowdedServer(seconds=0.02) as server, limit_concurrency(flag):
        ask(load_model(server.spec + option), 60)
    assert server.most_open <= 3


def test_refusals_lower_the_limit_and_lose_no_request():
    refused = threading.Event()
    with CrowdedServer(refuses_above=8, hold=lambda body: refused.wait(60)) as server:
        server.on_refusal = refused.set
        model = load_model(server.spec)
        assert len(ask(model, 16)) == 16
    assert model.throttle.limit < FIRST_LIMIT


def test_bad_concurrency_variable_is_named(monkeypatch):
    monkeypatch.setenv("PZ_CONCURRENCY", "many")
    with pytest.raises(ConfigError, match="PZ_CONCURRENCY=many"):
        load_model("openai:m@http://127.0.0.1:9/v1")
