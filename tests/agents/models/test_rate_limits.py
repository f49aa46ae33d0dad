"""A service's failure is not the model's move, and a rate limit is not a dead key."""

import time

import pytest

from pz_agents.errors import ModelError, NoAccessError
from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.metering import Meter
from pz_agents.models.openai.responses import read_token_limit
from pz_agents.models.protocol import API_REPLY_TOKENS
from tests.support.strict_server import Refused, StrictServer, error

WAIT = {"Retry-After": "200"}
PER_MINUTE = Refused(error("Rate limit reached on requests per min (RPM)"), 429, WAIT)
NO_TOKENS = {"prompt_tokens": 30, "completion_tokens": 0}
ONE_TOKEN = {"prompt_tokens": 30, "completion_tokens": 1}


@pytest.fixture(autouse=True)
def pauses(monkeypatch):
    """The functions that stand for the next pauses; later ones take no time."""
    calls, sleep = [], time.sleep

    def pause(seconds):
        if seconds < 0.4:
            sleep(seconds)
        elif calls:
            calls.pop()()

    monkeypatch.setattr(time, "sleep", pause)
    return calls


def ask(model, seed=0):
    prompt = model.render([{"role": "user", "content": "Your move?"}])
    return model.generate([GenerateRequest(prompt, API_REPLY_TOKENS, seed)])[0]


def chat(finish, usage=None, **message):
    choice = {"message": {"content": "", **message}, "finish_reason": finish}
    return Refused({"choices": [choice], "usage": usage}, 200)


def respond(text, tokens, **fields):
    output = [{"type": "message", "content": [{"type": "output_text", "text": text}]}]
    usage = {"input_tokens": 30, "output_tokens": tokens}
    return Refused({"status": "completed", "output": output, "usage": usage, **fields}, 200)


@pytest.mark.parametrize(
    ("first", "text"),
    [
        (chat(None, NO_TOKENS), "look"),
        (chat("", content=None), "look"),
        (chat("stop", NO_TOKENS), "look"),
        (chat("stop", ONE_TOKEN), ""),
        (chat("stop"), ""),
        (chat(None, ONE_TOKEN), ""),
        (chat("stop", NO_TOKENS, refusal="No."), ""),
        (chat(None, NO_TOKENS, content="go"), "go"),
    ],
)
def test_empty_reply_is_asked_for_again_unless_the_model_wrote_it(first, text):
    with StrictServer(lambda body: first if len(server.seen) == 1 else None) as server:
        assert ask(load_model(server.spec)).text == text


def test_empty_response_is_asked_for_again_for_a_program_too():
    answers = [respond("look", 1), respond("", 0)]
    with StrictServer(lambda body: answers.pop()) as server:
        answer = load_model(server.spec).relay({"input": "Your move?"}, native=True).answer
    assert answer["usage"]["output_tokens"] == 1


def test_lasting_empty_reply_is_left_out_of_the_score():
    with StrictServer(lambda body: chat(None)) as server, pytest.raises(ModelError) as failed:
        ask(load_model(server.spec))
    assert failed.value.failure == "no_reply"


@pytest.mark.parametrize("api", ["chat", "responses"])
@pytest.mark.parametrize("words", ["on tokens per min (TPM)", "exceeded token rate limit"])
def test_limit_of_tokens_lowers_the_reply_limit_and_cuts_no_reply(api, words):
    lengths = [5, None, 5, 3000, 3000, 5]

    def answer(body):
        if (tokens := lengths[len(server.seen) - 1]) is None:
            return Refused(error(f"Rate limit reached: {words}"), 429, WAIT)
        limit = read_token_limit(body)
        if api == "responses":
            return respond("look" * (tokens < limit), min(tokens, limit))
        usage = {"prompt_tokens": 30, "completion_tokens": min(tokens, limit)}
        return chat("stop", usage, content="look") if tokens < limit else chat("length", usage)

    with StrictServer(answer) as server:
        model = load_model(f"{server.spec}?api={api}")
        replies = [ask(model, seed) for seed in range(4)]
    whole = API_REPLY_TOKENS
    assert list(map(read_token_limit, server.seen)) == [whole, whole, 1024, 1024, whole, 12_000]
    assert {(reply.text, reply.finish) for reply in replies} == {("look", "stop")}
    assert not any("changed" in reply.record for reply in replies)
    assert model.meter.total.sampled_tokens == 3 * 5 + 1024 + 3000


def test_limit_of_requests_lowers_no_reply_limit():
    with StrictServer(lambda body: PER_MINUTE if len(server.seen) == 2 else None) as server:
        model = load_model(server.spec)
        ask(model), ask(model)
    assert set(map(read_token_limit, server.seen)) == {API_REPLY_TOKENS}


@pytest.mark.parametrize("answered", ["here", "in another process"])
def test_rate_limit_is_waited_for_while_others_are_answered(answered, pauses):
    class Shared(Meter):
        def find_last_answer(self):
            return time.time() + 1 if answered != "here" else 0.0

    with StrictServer(lambda body: PER_MINUTE if pauses and not body["seed"] else None) as server:
        model = load_model(server.spec)
        model.meter = Shared()
        pauses += [lambda: answered == "here" and ask(model, seed=1)] * 10
        assert ask(model).record["tries"] == 11


def test_rate_limit_without_any_answer_ends_the_run_and_blames_no_key():
    with StrictServer(lambda body: PER_MINUTE) as server, pytest.raises(NoAccessError) as failed:
        ask(load_model(server.spec))
    assert len(server.seen) == 4
    assert str(failed.value).endswith("Repeat the command later")
