"""The limit of dollars against a server's own ledger, and where a price comes from."""

import contextlib
import random
import threading
import time

import genai_prices
import pytest

from pz_agents.errors import LimitReachedError
from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.billing import Billing
from pz_agents.models.metering import Meter
from pz_agents.models.prices import Price, Spending, find_known_model, price_of
from pz_agents.models.reservations import Amount, Reservations
from pz_agents.training.spending import meter_run, read_bill
from tests.support.strict_server import CrowdedServer, Refused, StrictServer, error


def ask(model, count, tokens):
    prompt = model.render([{"role": "user", "content": "Your move?"}])
    return model.generate([GenerateRequest(prompt, tokens, seed) for seed in range(count)])


@pytest.mark.parametrize("seed", range(8))
def test_ledger_equals_the_bill_and_passes_the_limit_by_one_request_at_most(
    seed, tmp_path, monkeypatch
):
    monkeypatch.setattr("pz_agents.models.openai.connection._SHORTEST_PAUSE", 0.0)
    rng, ledger = random.Random(seed), []
    price = Price(read=rng.uniform(0, 20), write=rng.uniform(1, 80))
    tokens, markup = rng.choice([100, 4000, 32_768]), rng.choice([None, 0.5, 3])
    limit = price.usd(Spending(30, tokens)) * rng.uniform(0.3, 30)

    def answer(body):
        time.sleep(rng.uniform(0, 0.02))
        if rng.random() < 0.15:
            return Refused(error("busy"), rng.choice([429, 500, 503]))
        counts = rng.randint(5, 30), rng.choice([tokens, rng.randint(1, tokens)])
        ledger.append(cost := price.usd(Spending(*counts)) * (markup or 1))
        usage = {"prompt_tokens": counts[0], "completion_tokens": counts[1]}
        choice = {"message": {"content": "look"}, "finish_reason": "stop"}
        stated = {"cost": cost} if markup else {}
        return Refused({"choices": [choice], "usage": usage | stated}, 200)

    def spend(model):
        with contextlib.suppress(LimitReachedError):
            ask(model, 200, tokens)

    with StrictServer(answer) as server, meter_run(tmp_path, limit, {"m": price}):
        models = [load_model(f"{server.spec}?concurrency=24") for _ in range(2)]
        threads = [threading.Thread(target=spend, args=(model,)) for model in models]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
    assert limit - 1e-6 <= sum(ledger) <= limit + max(ledger)
    assert read_bill(tmp_path).usd() == pytest.approx(sum(ledger), abs=1e-6)


def test_large_limit_holds_no_request_back(tmp_path):
    together = threading.Barrier(16, timeout=60)
    with (
        CrowdedServer(hold=lambda body: together.wait()) as server,
        meter_run(tmp_path, 100.0, {"m": Price(read=1, write=4)}),
    ):
        ask(load_model(server.spec), 16, 32_768)
    assert server.most_open == 16


def test_requests_share_a_reservation_only_while_much_is_left(tmp_path):
    for left, files in ((1000, 1), (10, 3)):
        with contextlib.ExitStack() as stack:
            for _ in range(3):
                open_requests = Reservations(tmp_path, "run", {"run"})
                stack.enter_context(open_requests.hold(lambda: Amount(1, 1), {"usd": left}.copy))
            assert len(list(tmp_path.glob("*.open"))) == files
        assert not list(tmp_path.glob("*.open"))


def test_reservation_of_a_killed_process_is_dropped(tmp_path):
    (tmp_path / "run_9.0_9.0_0.open").touch()
    with Reservations(tmp_path, "run", {"run"}).hold(lambda: Amount(5, 5), lambda: {"usd": 10}):
        assert len(list(tmp_path.glob("*.open"))) == 1
    assert not list(tmp_path.glob("*.open"))


def test_list_price_holds_unless_one_is_given():
    listed, given = price_of("openai:gpt-6-luna", {}), Price(read=1, write=2)
    assert (listed.read, listed.write) == (0.1, 0.5)
    assert price_of("openai:gpt-6-luna@http://gateway/v1?timeout=9", {}) == listed
    assert price_of("openai:gpt-6-luna?timeout=9", {"gpt-*": given}) == given
    assert price_of("openai:deepseek-chat@https://api.deepseek.com", {})


@pytest.mark.parametrize("name", ["gpt-oss-20b", "deepseek-chat", "m"])
def test_open_weights_at_an_unknown_server_have_no_list_price(name):
    assert price_of(f"openai:{name}@http://localhost:8000/v1", {}) is None


def test_long_prompt_is_billed_at_its_higher_rate():
    known, meter = find_known_model("gpt-6-luna", "https://api.openai.com/v1"), Meter()
    meter.price = known.price
    for prompt_tokens in (100_000, 300_000):
        meter.add(Billing(known).price_answer(meter, Spending(prompt_tokens)))
    assert known.context == 1_050_000
    assert meter.usd(meter.total) == pytest.approx(0.1 * 0.1 + 0.3 * 0.2)


@pytest.mark.parametrize("tier", ["default", "priority", "flex", "unknown"])
@pytest.mark.parametrize("prompt_tokens", [100, 300_000])
def test_answer_is_billed_at_the_price_of_its_tier(tier, prompt_tokens, tmp_path):
    usage = {"prompt_tokens": prompt_tokens, "completion_tokens": 2000}
    choice = {"message": {"content": "look"}, "finish_reason": "stop"}
    answer = Refused({"choices": [choice], "usage": usage, "service_tier": tier}, 200)
    with StrictServer(lambda body: answer) as server:
        for name, prices in (("listed", {}), ("given", {"*": Price(read=0, write=500)})):
            with meter_run(tmp_path / name, None, prices):
                ask(load_model(server.spec.replace(":m@", ":gpt-6-sol@")), 1, 4000 + len(prices))
    counts = genai_prices.Usage(input_tokens=prompt_tokens, output_tokens=2000)
    listed = genai_prices.calc_price(counts, "gpt-6-sol", price_context={"service_tier": tier})
    assert read_bill(tmp_path / "listed").usd() == pytest.approx(float(listed.total_price))
    assert read_bill(tmp_path / "given").usd() == pytest.approx(1)
