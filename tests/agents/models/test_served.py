"""Models behind servers that are strict, each in its own way: what is sent, learned and counted."""

from __future__ import annotations

import time
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from pz_agents.errors import ModelError, NoAccessError
from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.openai import PieceTokenizer
from pz_agents.models.openai.refusals import Refusal, context_length, is_spent, pause_of
from pz_agents.prompting import ZeroShot
from pz_agents.rollout import EpisodeSpec, Limits, run_episodes
from pz_agents.sdk import load_agent
from pz_envs.textenv import Outcome, TextEnv
from tests.support.strict_server import Refused, StrictServer, error

USER = [{"role": "user", "content": "go north or south?"}]
SEED = 2**60 + 5


def ask(model: Any, messages: Any = USER, new: int = 4096, **options: Any) -> GenerateRequest:
    values = {"temperature": 0.7, "top_k": 5, "stops": ("</action>",), **options}
    values.setdefault("stops_anywhere", "stops" not in options)  # then the first request has `stop`
    return GenerateRequest(model.render(messages), new, SEED, **values)


def without(name: str, answer: Any, status: int = 400) -> Any:
    """Refuse the field ``name`` with ``answer``."""
    return lambda body: Refused(answer, status) if name in body else None


def beyond(name: str, most: float, text: str) -> Any:
    return lambda body: Refused(error(text)) if body.get(name, 0) > most else None


def forbidden(name: str) -> dict[str, Any]:
    return {"detail": [{"type": "extra_forbidden", "loc": ["body", name], "msg": "no", "input": 1}]}


ALL = {"max_tokens", "temperature", "top_p", "top_k", "seed", "stop"}


@pytest.mark.parametrize(
    ("refuse", "left"),
    [
        (
            without("max_tokens", error("not with this model", param="max_tokens")),
            {"max_completion_tokens": 4096, "temperature": 0.7},
        ),
        (without("temperature", error("only 1 is supported", "temperature")), {"top_p": 1.0}),
        (without("seed", forbidden("seed"), 422), {"temperature": 0.7}),
        (without("seed", {"message": forbidden("seed")}, 422), {"temperature": 0.7}),
        (without("seed", [error('Unknown name "seed": no such field')]), {"temperature": 0.7}),
        (without("seed", "unknown field `seed`"), {"temperature": 0.7}),
        (without("top_k", error("Extra inputs: topK")), {"top_p": 1.0}),
        (without("stop", error("property 'stop' is unsupported")), {"seed": SEED}),
        (without("stop", {"code": "x", "error": "No support for parameter stop."}), {"seed": SEED}),
        (without("stop", error("stop: Extra inputs are not permitted")), {"seed": SEED}),
        (without("stop", error("custom stop words are not enabled")), {"seed": SEED}),
        (
            lambda body: (
                Refused(error("`temperature` and `top_p` exclude each other"))
                if {"temperature", "top_p"} <= body.keys()
                else None
            ),
            {"temperature": 0.7},
        ),
        (beyond("seed", 2**31 - 1, "seed must fit into 32 bits"), {"seed": SEED % 2**31}),
        (
            beyond("max_tokens", 2000, "max_tokens: 4096 > 2000, the most of model-3-7"),
            {"max_tokens": 2000},
        ),
        (beyond("max_tokens", 1500, "max_tokens is in [1, 1,500]"), {"max_tokens": 1500}),
    ],
)
def test_a_refused_field_is_sent_as_the_server_wants_it_from_then_on(
    refuse: Any, left: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    with StrictServer(refuse) as server:
        model = load_model(server.spec)
        model.generate([ask(model)])
        assert len(server.seen) == 2
        model.generate([ask(model)] * 3)
        assert len(server.seen) == 5
    assert left.items() <= server.seen[-1].items()
    assert len(ALL & server.seen[-1].keys()) >= len(ALL) - 1, "nothing else is left out"
    assert len(caplog.records) == 1


def test_several_refusals_are_learned_one_after_another_by_many_requests_at_once() -> None:
    def refuse(body: dict[str, Any]) -> Refused | None:
        for name in ("max_tokens", "max_completion_tokens", "seed", "temperature", "top_p"):
            if name in body:
                return Refused(error(f"{name} is refused", name, "unsupported_parameter"))
        return None

    with StrictServer(refuse) as server:
        model = load_model(server.spec)
        texts = [each.text for each in model.generate([ask(model)] * 12)]
    assert texts == ["look"] * 12
    assert server.seen[-1].keys() == {"model", "messages", "top_k", "stop"}


def test_a_refusal_with_status_200_is_a_refusal_too() -> None:
    def refuse(body: dict[str, Any]) -> Refused | None:
        told = {"message": "no such field: seed", "code": 400}
        return Refused({"id": "1", "error": told}, 200) if "seed" in body else None

    with StrictServer(refuse) as server:
        model = load_model(server.spec)
        assert model.generate([ask(model)])[0].text == "look"
    assert len(server.seen) == 2


def test_a_refusal_that_names_nothing_to_change_is_an_error_at_once() -> None:
    with StrictServer(lambda body: Refused(error("this is no good day"))) as server:
        model = load_model(server.spec)
        with pytest.raises(ModelError, match="no good day"):
            model.generate([ask(model)])
    assert len(server.seen) == 1


def test_fields_can_be_left_out_by_hand() -> None:
    with StrictServer() as server:
        model = load_model(f"{server.spec}?leave_out=seed,top_p")
        model.generate([ask(model)])
    assert ALL & server.seen[0].keys() == ALL - {"seed", "top_p"}


def test_a_greedy_request_stays_as_greedy_as_the_server_allows() -> None:
    def refuse(body: dict[str, Any]) -> Refused | None:
        return None if body["temperature"] > 0 else Refused(error("temperature must be positive"))

    with StrictServer(refuse) as server:
        model = load_model(server.spec)
        model.generate([ask(model, temperature=0.0)])
    assert 0 < server.seen[-1]["temperature"] < 0.1


def test_a_model_without_a_system_role_reads_the_system_text_in_the_first_message() -> None:
    def refuse(body: dict[str, Any]) -> Refused | None:
        system = body["messages"][0]["role"] == "system"
        return Refused(error("System role not supported")) if system else None

    with StrictServer(refuse) as server:
        model = load_model(server.spec)
        model.generate([ask(model, [{"role": "system", "content": "Play."}, *USER])])
    assert server.seen[-1]["messages"] == [
        {"role": "user", "content": "Play.\n\ngo north or south?"}
    ]


class Hall(TextEnv):
    """Says much every turn and never ends."""

    family = "toy"

    def _start(self, seed: int, options: Any) -> Outcome:
        self._task_id, self._max_score = "hall", 1.0
        return Outcome("a long hall " * 1000, 0.0)

    def _advance(self, command: str) -> Outcome:
        return Outcome("a longer hall " * 900, 0.0)


def play(agent: Any, turns: int) -> Any:
    specs = [EpisodeSpec("0", "hall", 0)]
    (played,) = run_episodes(
        agent, specs, make_env=lambda name: Hall(), limits=Limits(turns=turns), seed=0
    )
    assert played.error is None
    return played


def test_a_model_that_spent_all_its_tokens_on_a_thought_plays_on_and_they_are_counted() -> None:
    def refuse(body: dict[str, Any]) -> Refused | None:
        empty = any(not (each["content"] or "").strip() for each in body["messages"])
        return Refused(error("a message needs content")) if empty else None

    with StrictServer(
        refuse,
        message={"content": None, "reasoning_content": "let me think"},
        choice={"finish_reason": "length"},
        usage={"prompt_tokens": 90, "completion_tokens": 0, "total_tokens": 602},
    ) as server:
        played = play(ZeroShot(load_model(server.spec)), 3)
    assert (played.sampled_tokens, played.prompt_tokens) == (3 * 512, 3 * 90)
    assert [step.notes["thought"] for step in played.steps] == ["let me think"] * 3


@pytest.mark.parametrize("agent", ["zeroshot", "few-shot", "react", "best-of-n", "reflexion"])
def test_every_prompted_agent_counts_what_the_server_counts(agent: str) -> None:
    from pz_envs import make_env

    usage = {"prompt_tokens": 100, "completion_tokens": 7, "total_tokens": 107}
    with StrictServer(usage=usage) as server:
        model = load_model(server.spec)
        (played,) = run_episodes(
            load_agent(agent, model=model),
            [EpisodeSpec("0", "pz/NumberLine-v0", 0)],
            make_env=lambda name: make_env(name, attempts=2),
            limits=Limits(turns=2),
            seed=0,
        )
    assert played.error is None
    assert (played.prompt_tokens, played.sampled_tokens) == model.meter.total[:2]
    assert model.meter.total[:2] == (100 * len(server.seen), 7 * len(server.seen))


def test_the_whole_conversation_is_sent_while_the_context_has_room_for_its_tokens() -> None:
    with StrictServer() as server:
        play(ZeroShot(load_model(server.spec)), 4)
    assert [len(body["messages"]) for body in server.seen] == [2, 4, 6, 8]
    assert sum(len(each["content"]) for each in server.seen[-1]["messages"]) > 32_768


def test_a_context_that_the_server_tells_is_kept_to() -> None:
    with StrictServer(card={"max_model_len": 8192, "meta": {"n_ctx_train": 64_000}}) as server:
        model = load_model(server.spec)
        assert model.max_context == 8192
        play(ZeroShot(model), 5)
        assert load_model(f"{server.spec}?context=4096").max_context == 4096
    sizes = [sum(len(each["content"]) for each in body["messages"]) for body in server.seen]
    assert max(sizes) < 4 * 8192


@pytest.mark.parametrize("text", ["the maximum context length is 8,000 tokens", "prompt too long"])
def test_a_request_that_is_too_long_is_sent_without_its_oldest_turns(text: str) -> None:
    def refuse(body: dict[str, Any]) -> Refused | None:
        size = sum(len(each["content"]) for each in body["messages"]) // 4
        return Refused(error(text)) if size + body["max_tokens"] > 8000 else None

    with StrictServer(refuse) as server:
        model = load_model(server.spec)
        play(ZeroShot(model), 6)
        known = len(server.seen)
        play(ZeroShot(model), 6)
    assert server.seen[-1]["messages"][0]["role"] == "system"
    assert server.seen[-1]["messages"][1]["role"] == "user"
    assert len(server.seen) == known + 6, "the second episode has no refusals"
    assert model.max_context <= 8000


def test_a_limit_of_rate_is_waited_for_as_long_as_the_server_says() -> None:
    calls: list[float] = []

    def refuse(body: dict[str, Any]) -> Refused | None:
        calls.append(time.monotonic())
        return Refused(error("slowly"), 429, {"Retry-After": "1"}) if len(calls) < 2 else None

    with StrictServer(refuse) as server:
        model = load_model(f"{server.spec}?retries=0")
        model.generate([ask(model)])
    assert 1.0 <= calls[1] - calls[0] < 5.0


@pytest.mark.parametrize(
    ("status", "answer"),
    [
        (429, error("your quota is used up", code="insufficient_quota")),
        (429, error("come back: try again in 7h12m")),
        (402, error("no balance")),
        (401, error("wrong key")),
    ],
)
def test_a_server_that_will_not_answer_ends_the_run_and_no_episode_counts_as_lost(
    status: int, answer: Any
) -> None:
    with StrictServer(lambda body: Refused(answer, status)) as server:
        model = load_model(server.spec)
        with pytest.raises(NoAccessError, match=answer["error"]["message"]):
            play(ZeroShot(model), 2)
    assert len(server.seen) == 1


@pytest.mark.parametrize(
    ("content", "choice", "stops", "text"),
    [
        ("<action>look", {}, ("</answer>", "</action>"), "<action>look</action>"),
        ("<action>look</action>", {}, ("</action>",), "<action>look</action>"),
        ("<action>lo", {"finish_reason": "length"}, ("</action>",), "<action>lo"),
        ("I look", {"stop_reason": "\nObs:"}, ("</action>", "\nObs:"), "I look\nObs:"),
        ("I look", {}, ("</action>", "\nObs:"), "I look"),
    ],
)
def test_a_stop_text_that_the_server_cut_off_is_part_of_the_reply(
    content: str, choice: dict[str, Any], stops: tuple[str, ...], text: str
) -> None:
    with StrictServer(message={"content": content}, choice=choice) as server:
        model = load_model(server.spec)
        (completion,) = model.generate([ask(model, stops=stops)])
    assert completion.text == text


def test_a_reply_in_parts_is_read_without_its_thoughts() -> None:
    parts = [
        {"type": "thinking", "thinking": [{"type": "text", "text": "hm"}]},
        {"type": "text", "text": "go"},
    ]
    with StrictServer(message={"content": parts}) as server:
        model = load_model(server.spec)
        (completion,) = model.generate([ask(model)])
    assert (completion.text, completion.thought) == ("go", "hm")


@pytest.mark.parametrize(
    ("text", "length"),
    [
        ("maximum context length is 8192 tokens, you asked for 9000 (8500 and 500)", 8192),
        ("prompt is too long: 208000 tokens > 200000 maximum", 200_000),
        ("input length and `max_tokens` exceed context limit: 188240 + 21333 > 200000", 200_000),
        ("input token count (1200000) exceeds the maximum allowed (1048576)", 1_048_576),
        ("request (5000 tokens) exceeds the available context size (4096 tokens)", 4096),
        ("Prompt has 40000 tokens, too large for a model with 32768 maximum context", 32_768),
        ("`inputs` tokens + `max_new_tokens` must be <= 8193. Given: 8000 and 500", 8193),
        ("max_tokens too large: 2048; context length is 4096 tokens (2048 > 4096 - 3000)", 4096),
        ("Range of input length should be [1, 30720]", 30_720),
        ("Please reduce the length of the messages", 0),
        ("max_tokens is too large: 4096; at most 2048 completion tokens", None),
        ("an assistant message needs content", None),
    ],
)
def test_the_context_is_read_from_a_refusal(text: str, length: int | None) -> None:
    assert context_length(Refusal(None, text)) == length


@pytest.mark.parametrize(
    ("refusal", "seconds"),
    [
        (Refusal(None, "", {"Retry-After": "7"}), 7.0),
        (Refusal(None, "", {"retry-after-ms": "250"}), 0.25),
        (Refusal(None, "Please try again in 2m3.5s."), 123.5),
        (Refusal(None, "Please retry after 6 seconds."), 6.0),
        (Refusal([{"details": [{"retryDelay": "23s"}]}], "quota, see billing"), 23.0),
        (Refusal(None, "exhausted (e.g. check quota)"), None),
    ],
)
def test_the_time_to_wait_is_read_from_a_refusal(refusal: Refusal, seconds: float | None) -> None:
    assert pause_of(refusal) == seconds
    assert not is_spent(refusal)


@given(st.text())
def test_pieces_hold_any_text_and_are_no_longer_than_it(text: str) -> None:
    tokenizer = PieceTokenizer()
    ids = tokenizer.encode(text)
    assert ids.dtype == np.int32
    assert len(ids) <= len(text)
    assert tokenizer.decode(ids) == text
    (message,) = tokenizer.messages(tokenizer.render([{"role": "user", "content": text}]))
    assert message["content"] == text
