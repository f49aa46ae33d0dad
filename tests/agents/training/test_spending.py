"""The dollars of a training run: metered, limited, and kept across a resume."""

import json
import os
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import pz_agents
from pz_agents.errors import AgentError, LimitReachedError, ModelError
from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.metering import METER_VARIABLE
from pz_agents.models.prices import Price
from pz_agents.settings import resolve
from pz_agents.training import checkpoint
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_agents.training.spending import REPLIES, check_no_refusal, meter_run, read_bill
from pz_envs.errors import ConfigError, DataError
from tests.support.strict_server import Refused, StrictServer

USAGE = {"prompt_tokens": 1000, "completion_tokens": 0}
CENT = {"m": Price(read=10, write=0)}
SMALL = {"env": "pz/NumberLine-v0", "steps": 1, "groups_per_step": 1, "group_size": 2}
SMALL |= {"max_new_tokens": 2, "max_turns": 1, "preset": "none"}

STRICT_JUDGE = """
from pz_agents.models import GenerateRequest, load_model

def reward(completions, **rest):
    judge = load_model({spec!r})
    request = GenerateRequest(judge.render([{{"role": "user", "content": "?"}}]), 4, 0)
    return [float(judge.generate([request])[0].text)] * len(completions)
"""

JUDGE = """
from pz_agents.models import GenerateRequest, load_model

def reward(completions, **rest):
    judge = load_model({spec!r})
    try:
        judge.generate([GenerateRequest(judge.render([{{"role": "user", "content": "?"}}]), 4, 0)])
    except Exception:
        pass
    return [float(len(text) % 2) for text in completions]
"""


def ask(model, seed):
    prompt = model.render([{"role": "user", "content": "?"}])
    return model.generate([GenerateRequest(prompt, max_new_tokens=4, seed=seed)])[0].text


def test_requests_open_at_the_limit_are_billed(tmp_path):
    def delay_the_first(body):
        time.sleep(2 if body["seed"] == 0 else 0)

    usage = {"prompt_tokens": 100_000, "completion_tokens": 4}  # far above the request's bytes
    with StrictServer(delay_the_first, usage=usage) as api, ThreadPoolExecutor() as pool:
        with meter_run(tmp_path, 1.0, CENT):
            model = load_model(api.spec)
            pool.submit(ask, model, 0)
            while not api.seen:
                time.sleep(0.01)
            ask(model, 1)
            with pytest.raises(LimitReachedError):
                ask(model, 2)
        assert read_bill(tmp_path).total.requests == len(api.seen) == 2


def test_the_limit_and_the_bill_are_kept_and_logged_replies_are_free(tmp_path):
    with StrictServer(usage=USAGE) as api:
        for terms in ((0.02, CENT), ()):
            with meter_run(tmp_path, *terms):
                model = load_model(api.spec)
                assert [ask(model, seed) for seed in (0, 1)] == ["look", "look"]
                with pytest.raises(LimitReachedError, match=r"\$0.0200 of its limit of \$0.02"):
                    ask(model, 2)
        assert len(api.seen) == 2
        with meter_run(tmp_path, 1.0):
            ask(load_model(api.spec), 2)
    assert read_bill(tmp_path).usd() == pytest.approx(0.03)
    assert METER_VARIABLE not in os.environ
    assert "127.0.0.1" not in (tmp_path / "spending.json").read_text()


def test_only_a_later_start_with_the_same_options_gets_a_logged_reply(tmp_path):
    starts = [(["low", "low"], 2), (["high"], 3), (["low&timeout=9"], 3)]
    with StrictServer(usage=USAGE) as api:
        for efforts, requests in starts:
            with meter_run(tmp_path):
                for effort in efforts:
                    ask(load_model(f"{api.spec}?reasoning_effort={effort}"), 0)
            assert len(api.seen) == requests


def test_a_model_that_is_loaded_for_each_request_gets_each_logged_reply_once(tmp_path):
    def count(body):
        choice = {"message": {"content": f"reply {len(api.seen)}"}, "finish_reason": "stop"}
        return Refused({"choices": [choice]}, 200)

    with StrictServer(count) as api:
        with meter_run(tmp_path):
            first = [ask(load_model(api.spec), 0) for _ in range(2)]
        with meter_run(tmp_path):
            second = [ask(load_model(api.spec), 0) for _ in range(3)]
    assert (second[:2], len(set(second)), len(api.seen)) == (first, 3, 3)


@pytest.mark.parametrize("setting", ["reward_function", "eval_metrics"])
def test_a_limit_that_users_code_hides_in_another_error_is_named(tmp_path, micro, setting):
    given = {"eval_every": 1, "eval_episodes": 1, setting: f"{tmp_path}/judge.py:reward"}
    settings = resolve(SMALL | given | {"model": str(micro), "verdict_episodes": 2}, "test")
    with StrictServer() as api, meter_run(tmp_path / "run", 0.0, CENT):
        source = JUDGE.replace("pass", "raise KeyError('score')").format(spec=api.spec)
        (tmp_path / "judge.py").write_text(source)
        with pytest.raises(LimitReachedError, match="With a higher limit"):
            train(settings, tmp_path / "run")


def test_a_reply_that_a_reward_function_fails_on_is_asked_anew(tmp_path, micro, no_plots):
    def rate(body):
        text = "1" if len(api.seen) > 1 else "I cannot rate this."
        return Refused({"choices": [{"message": {"content": text}, "finish_reason": "stop"}]}, 200)

    given = SMALL | {"model": str(micro), "reward_function": f"{tmp_path}/judge.py:reward"}
    with StrictServer(rate) as api:
        (tmp_path / "judge.py").write_text(STRICT_JUDGE.format(spec=api.spec))
        with pytest.raises(AgentError, match="I cannot rate this"):
            train(resolve(given, "test"), tmp_path / "run")
        assert train(resolve(given, "test"), tmp_path / "run").is_dir()
    assert len(api.seen) == 2


@pytest.mark.parametrize(("algorithm", "cause"), [("learn", None), ("grpo", ModelError("away"))])
def test_an_outage_or_a_learning_agents_error_keeps_the_replies(
    tmp_path, monkeypatch, algorithm, cause
):
    def fail(*arguments):
        (tmp_path / REPLIES).mkdir()
        wrapped = RuntimeError("my judge failed")
        wrapped.__cause__ = cause
        raise AgentError("it failed") from wrapped

    monkeypatch.setattr("pz_agents.training.run._take_steps", fail)
    given = {"algorithm": algorithm, "env": "pz/NumberLine-v0", "model": "tiny", "steps": 1}
    with pytest.raises(AgentError, match=r"delete .*\.replies to ask anew"):
        train(resolve(given, "test"), tmp_path)
    assert (tmp_path / REPLIES).is_dir()


def test_a_run_that_is_set_aside_lends_no_reply_to_a_model_that_was_loaded_before(tmp_path):
    with StrictServer() as api:
        model = load_model(api.spec)
        with meter_run(tmp_path):
            ask(model, 0)
        with meter_run(tmp_path):
            checkpoint.choose(tmp_path, "never")
            ask(model, 0)
    assert len(api.seen) == 2


def test_a_command_that_only_looks_at_a_run_leaves_its_refusal(tmp_path):
    with StrictServer() as api, meter_run(tmp_path, 0.0, CENT), pytest.raises(LimitReachedError):
        ask(load_model(api.spec), 0)
    with meter_run(tmp_path), pytest.raises(LimitReachedError):
        check_no_refusal(tmp_path)


def test_a_model_that_was_loaded_before_is_billed_to_each_run_that_asks_it(tmp_path):
    with StrictServer(usage=USAGE) as api:
        model = load_model(api.spec)
        for seed, run in enumerate("ab"):
            with meter_run(tmp_path / run, 1.0, CENT):
                ask(model, seed)
        ask(model, 0)
    assert [read_bill(tmp_path / run).usd() for run in "ab"] == [0.01, 0.01]
    assert model.meter.total.prompt_tokens == 3000


def test_a_limit_needs_a_price_and_a_number(tmp_path):
    with StrictServer() as api, meter_run(tmp_path, 1.0):
        with pytest.raises(ConfigError, match="--price 'm=READ,WRITE'"):
            load_model(api.spec)
        assert not api.seen
    with pytest.raises(ConfigError, match="max_usd"), meter_run(tmp_path, float("nan")):
        pass


def test_a_damaged_bill_is_not_taken_for_an_empty_one(tmp_path):
    (tmp_path / "spending.json").write_text("")
    with pytest.raises(DataError, match=r"spending\.json"), meter_run(tmp_path):
        pass


def test_a_judge_that_hides_the_refusal_still_stops_the_run(tmp_path):
    run = tmp_path / "run"
    with StrictServer(usage=USAGE) as api:
        (tmp_path / "judge.py").write_text(JUDGE.format(spec=api.spec))
        given = {"env": "pz/NumberLine-v0", "preset": "smoke", "steps": 3, "out": run}
        given |= {"reward_function": f"{tmp_path / 'judge.py'}:reward", "save_every": 1}
        given |= {"model": "tiny", "max_turns": 1, "max_new_tokens": 4, "eval_episodes": 0}
        with pytest.raises(LimitReachedError) as stop:
            pz_agents.train(**given, max_usd=0.015, prices="m=10,0")
        assert "delete" not in str(stop.value.__notes__)
        assert len(read_metrics(run / "metrics.jsonl")) == 2
        pz_agents.train(**given, max_usd=1)
    lines = read_metrics(run / "metrics.jsonl")
    assert [line["usd"] for line in lines] == pytest.approx([0.01, 0.02, 0.03])
    assert "max_usd" not in json.loads((run / "config.json").read_text())
