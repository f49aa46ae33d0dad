"""What a refusal is taken for, and that nothing is learned from one unless its cause is sure."""

import threading

import pytest

from pz_agents.errors import ModelError
from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.openai.context import Estimate
from pz_agents.models.openai.cut_prompts import CutWatch
from pz_agents.models.openai.refusals import Refusal, classify
from pz_agents.models.openai.replies import read_usage
from tests.support.strict_server import Refused, StrictServer, error

UNKNOWN = Estimate(None).ids


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr("pz_agents.models.openai.connection._SHORTEST_PAUSE", 0.0)


def ask(model, turns=1, tokens=64, **options):
    roles = ["user", "assistant"] * turns
    messages = [{"role": role, "content": "go north " * 20} for role in roles[:-1]]
    (completion,) = model.generate([GenerateRequest(model.render(messages), tokens, 1, **options)])
    return completion


@pytest.mark.parametrize(
    ("status", "text", "kind"),
    [
        (504, "upstream request failed: context deadline exceeded", "passing"),
        (400, "context deadline exceeded", "passing"),
        (499, "the input took too long", "passing"),
        (500, "Context size has been exceeded.", "passing"),
        (503, "too many input tokens in the queue; timed out at the limit of 30000 ms", "passing"),
        (500, "max_tokens was reached while the credit balance was checked", "passing"),
        (429, "input tokens exceed the rate limit of 30000 per minute", "passing"),
        (429, "the load balancer has suspended new connections", "passing"),
        (500, "the request exceeds the available context size (4096 tokens)", "too_long"),
        (429, "Request too large on tokens per min: Limit 30000", "too_long"),
        (500, "the input length exceeds the context length", "too_long"),
        (500, "System role not supported", "wrong_request"),
        (500, "Conversation roles must alternate user/assistant/user/...", "wrong_request"),
        (413, "<html>Entity</html>", "too_long"),
        (400, "Your credit balance is too low to access the API.", "no_access"),
        (400, "You have reached your specified API usage limits.", "no_access"),
        (400, "API key not valid. Please pass a valid API key.", "no_access"),
        (400, "Incorrect API key provided", "no_access"),
        (400, "Billing hard limit has been reached", "no_access"),
        (400, "cannot parse 'check the balance and make a payment by credit'", "wrong_request"),
        (400, "The prompt exceeded our content management policy.", "withheld"),
    ],
)
def test_a_refusal_is_classified_by_its_status_first(status, text, kind):
    assert classify(status, Refusal(None, text)) == kind


@pytest.mark.parametrize(
    "text", ["context deadline exceeded", "temperature and system role failed"]
)
@pytest.mark.parametrize("status", [408, 500, 504])
def test_a_passing_failure_changes_no_request(status, text):
    answers = iter([Refused(error(text), status)] * 2)
    with StrictServer(lambda body: next(answers, None)) as server:
        model = load_model(f"{server.spec}?retries=1")
        with pytest.raises(ModelError) as caught:
            ask(model, turns=3)
        ask(model, turns=3)
    assert (caught.value.failure, caught.value.record["refusal"]) == ("no_reply", "passing")
    assert (server.seen, model.max_context) == ([server.seen[0]] * 3, UNKNOWN)


@pytest.mark.parametrize(
    ("text", "is_refused"),
    [
        ("Unsupported parameter: seed", lambda body: "seed" in body),
        ("Context size has been exceeded.", lambda body: len(body["messages"]) > 70),
    ],
)
def test_persistent_status_500_adapts_one_request(text, is_refused):
    with StrictServer(
        lambda body: Refused(error(text), 500) if is_refused(body) else None
    ) as server:
        model = load_model(f"{server.spec}?retries=1")
        ask(model, turns=40)
        ask(model, turns=40)
    assert list(map(is_refused, server.seen)) == [True, True, False] * 2
    assert model.max_context == UNKNOWN


@pytest.mark.parametrize("text", ["temperature, top_p or seed is wrong", "the input is too long"])
def test_a_change_that_does_not_help_is_not_kept(text, caplog):
    refusals = [Refused(error(text))]
    with StrictServer(lambda body: next(iter(refusals), None)) as server:
        model = load_model(server.spec)
        with pytest.raises(ModelError, match=text):
            ask(model, turns=40)
        refusals.clear()
        ask(model, turns=40)
    assert (server.seen[-1], model.max_context) == (server.seen[0], UNKNOWN)
    assert "left out" not in caplog.text


@pytest.mark.parametrize(
    ("name", "listed", "context"),
    [
        ("a/big:fast", ["a/small", "a/big"], UNKNOWN),
        ("big", ["a/not-so-big", "a/big"], 2000),
        ("big", ["a/big", "b/big"], UNKNOWN),
        ("big", ["a/big", "big"], 2000),
        ("alias", ["model.gguf"], 1000),
        ("last", [*"abcd", "last"], 5000),
    ],
)
def test_only_a_models_own_entry_tells_its_context(name, listed, context):
    cards = [{"id": id_, "context_length": 1000 * n} for n, id_ in enumerate(listed, start=1)]
    with StrictServer(cards=cards) as server:
        assert load_model(server.spec.replace(":m@", f":{name}@")).max_context == context


def test_a_list_of_models_that_was_away_is_read_after_the_first_answer():
    with StrictServer(card={"max_model_len": 99_000}) as server:
        model, server.listing_status = load_model(server.spec), 503
        assert model.max_context == UNKNOWN
        server.listing_status = 200
        ask(model)
        assert model.max_context == 99_000


@pytest.mark.parametrize(
    ("option", "tokens", "seconds"), [("", 512, 120), ("", 8192, 1024), ("?timeout=120", 8192, 120)]
)
def test_a_long_reply_may_take_longer(option, tokens, seconds):
    with StrictServer() as server:
        ask(load_model(server.spec + option), tokens=tokens)
    assert float(server.headers["x-stainless-read-timeout"]) == seconds


@pytest.mark.parametrize(("option", "tries"), [("", 2), ("&retries=2", 3)])
def test_a_timeout_is_repeated_once_unless_retries_are_given(option, tries):
    given_up = threading.Event()
    with StrictServer(lambda body: given_up.wait(60) and None) as server:
        model = load_model(f"{server.spec}?timeout=0.3{option}")
        with pytest.raises(ModelError, match="did not answer"):
            ask(model)
        given_up.set()
    assert model.meter.total.requests == tries


def test_a_servers_own_preamble_is_not_taken_for_a_dense_tokenizer():
    with StrictServer(usage={"prompt_tokens": 1500}, card={"max_model_len": 32_768}) as server:
        ask(model := load_model(server.spec))
    assert 27_000 < model.max_context < 32_768 - 1400


def respond(*messages, **fields):
    output = [
        {"type": "message", "phase": phase, "content": [{"type": "output_text", "text": text}]}
        for phase, text in messages
    ]
    return Refused({"status": "completed", "output": output, **fields}, 200)


def test_commentary_is_a_thought_and_its_phase_is_sent_back():
    answer = respond(("commentary", "I will look."), ("final_answer", "look"))
    with StrictServer(lambda body: answer) as server:
        model = load_model(f"{server.spec}?api=responses")
        reply = ask(model)
        chat = [{"role": "user", "content": "?"}]
        message = model.relay({"messages": chat}).answer["choices"][0]["message"]
        model.relay({"messages": [*chat, message, *chat]})
    assert (reply.text, reply.thought) == ("look", "I will look.")
    assert reply.record["parts"] == {"commentary": 12, "answer": 4}
    assert server.seen[-1]["input"][1:3] == answer.body["output"]


@pytest.mark.parametrize("status", ["cancelled", "failed", "in_progress"])
def test_a_response_that_is_not_completed_is_no_reply(status):
    with (
        StrictServer(lambda body: respond((None, "lo"), status=status)) as server,
        pytest.raises(ModelError, match=status),
    ):
        ask(load_model(f"{server.spec}?api=responses&retries=1"))


def test_an_incomplete_response_is_cut_whatever_its_reason():
    answer = respond((None, "lo"), status="incomplete", incomplete_details={"reason": "other"})
    with StrictServer(lambda body: answer) as server:
        assert ask(load_model(f"{server.spec}?api=responses")).finish == "length"


def test_missed_deadline_is_not_blamed_on_the_token_limit():
    details = {"reason": "reasoning_deadline_exceeded"}
    answer = respond(status="incomplete", incomplete_details=details)
    with StrictServer(lambda body: answer) as server, pytest.raises(ModelError, match="deadline"):
        ask(load_model(f"{server.spec}?api=responses"))


@pytest.mark.parametrize(
    ("code", "failure"),
    [
        ("bio_policy", "filtered"),
        ("misalignment_policy_violation", "filtered"),
        ("data_residency_mismatch", "no_reply"),
    ],
)
def test_policy_block_inside_an_answer_is_not_repeated(code, failure):
    answer = respond(status="failed", error={"code": code, "message": "Blocked."})
    with StrictServer(lambda body: answer) as server, pytest.raises(ModelError) as raised:
        ask(load_model(f"{server.spec}?api=responses"))
    assert (raised.value.failure, len(server.seen)) == (failure, 1)


@pytest.mark.parametrize("counted", [1000, 100])
def test_cached_tokens_are_read_whether_or_not_the_count_has_them(counted):
    usage = {"prompt_tokens": counted, "completion_tokens": 5, "cache_read_input_tokens": 900}
    spent = read_usage({"usage": usage | {"total_tokens": 1005}})
    assert spent[:3] == (1000, 5, 900)


def find_cuts(prompts, count):
    """Return the cuts that are found in chats of these texts; `count` gives a text's tokens."""
    watch = CutWatch()
    chats = ([{"role": "user", "content": text} for text in texts] for texts in prompts)
    read = [(chat, count("".join(message["content"] for message in chat))) for chat in chats]
    return [watch.compare({"messages": chat}, tokens)[1] for chat, tokens in read]


TEXTS = {
    "prose": "a corridor leads northwards ",
    "grid": "# . 1 ",
    "map": "#.#$@.#\n",
    "han": "迷宫里有一扇门",
}


@pytest.mark.parametrize("text", TEXTS.values(), ids=TEXTS)
@pytest.mark.parametrize("per_byte", [0.25, 0.9])
def test_a_conversation_that_is_counted_no_higher_is_cut(text, per_byte):
    turn = text * (2000 // len(text.encode()))
    chats = [[turn] * turns for turns in range(1, 7)]

    def count(prompt):
        return int(len(prompt.encode()) * per_byte)

    assert not any(find_cuts(chats, count))
    limit = count(turn * 5)
    assert find_cuts(chats, lambda prompt: min(count(prompt), limit)) == [0] * 5 + [limit]


def test_single_prompts_are_cut_if_they_have_more_words_or_all_the_same_count():
    questions = [[f"{n} {TEXTS['prose'] * n}"] for n in (150, 170, 200)]
    assert find_cuts(questions, lambda prompt: 1024) == [0, 0, 1024]
    alike = [[f"{n} {TEXTS['prose'] * 180}"] for n in range(3)]
    assert find_cuts(alike, lambda prompt: 1024) == [0, 0, 1024]
    assert not any(find_cuts(alike, lambda prompt: 1040))
    assert find_cuts([["word " * 2000]], lambda prompt: 1024) == [1024]


def test_a_tokenizer_that_needs_few_tokens_is_not_taken_for_a_cut():
    texts = ("-" * 9000, " " * 9000, "коридор ведёт на север " * 300, "1 2 3 " * 500)
    counts = dict(zip(texts, (300, 280, 1700, 3000), strict=True))
    assert not any(find_cuts([[text] for text in texts], counts.get))
