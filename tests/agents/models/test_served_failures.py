"""Answers of real servers that are no plain reply, and the defaults that vLLM fills in."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from pz_agents.errors import ModelError, NoAccessError
from pz_agents.models import GenerateRequest, load_model
from tests.support.strict_server import Refused, StrictServer, error

NO_QUOTA = Refused(error("check your billing", code="insufficient_quota"), 429)


def ask(model, turns=1, **options):
    roles = ["user", "assistant"] * turns
    messages = [{"role": role, "content": "go north"} for role in roles[:-1]]
    (completion,) = model.generate([GenerateRequest(model.render(messages), 64, 1, **options)])
    return completion


@pytest.fixture
def pauses(monkeypatch):
    slept = []
    monkeypatch.setattr("pz_agents.models.openai.connection.time.sleep", slept.append)
    return slept


@pytest.mark.parametrize("spec", ["", "?context=4096"])
def test_vllm_is_told_not_to_use_the_filters_of_the_models_generation_config(spec):
    with StrictServer(card={"max_model_len": 8192}) as server:
        model = load_model(server.spec + spec)
        ask(model)
        ask(model, top_k=5)
    plain, chosen = server.seen
    assert {"top_k": -1, "repetition_penalty": 1.0, "min_p": 0.0}.items() <= plain.items()
    assert chosen["top_k"] == 5


def test_other_servers_get_no_field_that_was_not_asked_for():
    with StrictServer() as server:
        ask(load_model(server.spec))
    assert not {"top_k", "repetition_penalty", "min_p"} & server.seen[0].keys()


def test_a_thought_that_uses_all_tokens_is_an_empty_reply_and_the_limit_stays():
    text = "Could not finish the message because max_tokens or model output limit was reached."
    with StrictServer(lambda body: Refused(error(text))) as server:
        model = load_model(server.spec)
        completions = [ask(model), ask(model)]
    assert [(each.text, each.finish) for each in completions] == [("", "length")] * 2
    assert [body["max_tokens"] for body in server.seen] == [64, 64]
    assert model.meter.total.sampled_tokens == 128


@pytest.mark.parametrize("status", [413, 429])
def test_a_request_over_the_whole_rate_limit_is_shortened_and_not_repeated(status, pauses):
    text = "Request too large for m on tokens per min (TPM): Limit 30000, Requested 31324."

    def refuse(body):
        return Refused(error(text), status) if len(body["messages"]) > 3 else None

    with StrictServer(refuse) as server:
        assert ask(load_model(server.spec), turns=3).text == "look"
    assert [len(body["messages"]) for body in server.seen] == [5, 3]
    assert not any(pauses)


@pytest.mark.parametrize(
    ("text", "ends_the_run"),
    [("Project p does not have access to model m", True), ("Your input was flagged", False)],
)
def test_403_ends_the_run_unless_it_is_about_one_request(text, ends_the_run, pauses):
    with (
        StrictServer(lambda body: Refused(error(text), 403)) as server,
        pytest.raises(ModelError, match=text) as caught,
    ):
        ask(load_model(server.spec))
    assert isinstance(caught.value, NoAccessError) == ends_the_run


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        ("<html>hello</html>", "ends with /v1"),
        ([1, 2], "without a completion"),
        ({"choices": "none"}, "without a completion"),
        ({"choices": ["look"]}, "without a completion"),
        ({"choices": [{"message": "look"}]}, "without a completion"),
        ({"choices": [{"finish_reason": "content_filter"}]}, "no `message`.*content_filter"),
    ],
)
def test_status_200_without_a_reply_is_named(answer, words):
    with (
        StrictServer(lambda body: Refused(answer, 200)) as server,
        pytest.raises(ModelError, match=words),
    ):
        ask(load_model(server.spec))


@pytest.mark.parametrize("reason", ["abort", "error"])
def test_a_reply_that_the_server_gave_up_is_asked_for_again(reason, pauses):
    half = {"choices": [{"finish_reason": reason, "message": {"content": "<action>go no"}}]}
    answers = iter([Refused(half, 200), None])
    with StrictServer(lambda body: next(answers)) as server:
        assert ask(load_model(server.spec), stops=("</action>",)).text == "look"
    assert len(server.seen) == 2


@pytest.mark.parametrize(("spec", "text"), [("", ""), ("?enable_thinking=false", "go north")])
def test_a_thought_without_a_reply_is_no_answer_unless_thinking_is_off(spec, text):
    with StrictServer(message={"content": None, "reasoning_content": "go north"}) as server:
        assert ask(load_model(server.spec + spec)).text == text
    assert server.seen[0].get("chat_template_kwargs") == (
        {"enable_thinking": False} if spec else None
    )


@pytest.mark.parametrize("refusal", [NO_QUOTA, *(Refused(error("no"), s) for s in (401, 402, 404))])
def test_refusal_of_an_answered_key_is_repeated(refusal, pauses):
    lasts = 60 if refusal is NO_QUOTA else 1
    with StrictServer(
        lambda _: refusal if server.seen[1:] and sum(pauses) < lasts else None
    ) as server:
        model = load_model(server.spec)
        assert ask(model).text == ask(model).text == "look"


@pytest.mark.parametrize("refusal", [NO_QUOTA, *(Refused(error("no"), s) for s in (401, 403))])
def test_lasting_refusal_ends_the_run_and_is_tested_once(refusal, pauses):
    with StrictServer(lambda _: refusal if server.seen[1:] else None) as server:
        ask(model := load_model(server.spec))
        with pytest.raises(NoAccessError):
            ask(model)
        tries = len(server.seen)
        with pytest.raises(NoAccessError):
            ask(model)
    assert len(server.seen) == tries + 1
    assert sum(pauses) < 90


def test_first_refusal_waits_for_open_requests(pauses):
    is_open, is_refused = threading.Event(), threading.Event()

    def refuse(body):
        if not is_open.is_set():
            is_open.set()
            is_refused.wait(60)
            threading.Event().wait(0.05)  # the refusal arrives first
        elif not is_refused.is_set():
            is_refused.set()
            return NO_QUOTA

    with StrictServer(refuse) as server, ThreadPoolExecutor() as pool:
        first = pool.submit(ask, model := load_model(server.spec))
        is_open.wait(60)
        assert ask(model).text == first.result().text


def test_403_for_some_prompts_fails_only_those(pauses):
    def refuse(body):
        return Refused({"error": "SAFETY_CHECK"}, 403) if len(body["messages"]) == 3 else None

    with StrictServer(refuse) as server:
        model = load_model(server.spec)
        for _ in range(3):
            with pytest.raises(ModelError, match="SAFETY_CHECK") as caught:
                ask(model, turns=2)
            assert caught.value.failure == "filtered"
        assert ask(model).text == "look"
    assert [len(body["messages"]) for body in server.seen] == [3, 3, 1] * 3 + [1]
    assert model.meter.total.requests == 4


def test_single_403_costs_no_episode(pauses):
    with StrictServer(lambda _: None if server.seen[1:] else Refused(error("no"), 403)) as server:
        assert ask(load_model(server.spec)).text == "look"


def test_403_for_a_field_is_not_blamed_on_a_filter(pauses):
    def refuse(body):
        return Refused(error("too dear"), 403) if body["max_tokens"] > 16 else None

    with StrictServer(refuse) as server, pytest.raises(ModelError, match="account") as caught:
        ask(load_model(server.spec))
    assert caught.value.failure == "no_reply"
    assert not isinstance(caught.value, NoAccessError)
