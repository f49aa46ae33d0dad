"""One table of what vendors answer, each with its source, and what pz makes of it.

A source is the page or the project that shows the answer. Its wording is shortened here.
"""

import threading
import time
from collections.abc import Callable
from typing import NamedTuple

import pytest

from pz_agents.errors import ModelError, NoAccessError
from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.openai.access import choose_key_variable
from pz_agents.models.openai.context import Estimate
from pz_agents.models.openai.responses import read_token_limit
from pz_agents.models.openai.spec import parse_spec
from pz_agents.models.protocol import API_REPLY_TOKENS
from tests.support.strict_server import CrowdedServer, Refused, StrictServer, error

UNPARSED = "(a reply that the server could not parse)"
OVER_QUOTA = (
    "Request too large for gpt-4o on tokens per min (TPM): Limit 30000, Requested 32800. "
    "The input or output tokens must be reduced in order to run successfully."
)
OTHER_NAME = "Error code: 400 - 'max_tokens' is not supported. Use 'max_completion_tokens'."


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr("pz_agents.models.openai.connection._SHORTEST_PAUSE", 0.0)
    monkeypatch.setattr("pz_agents.models.openai.connection._QUOTA_SECONDS", 0.0)


class Case(NamedTuple):
    """``answer`` comes for the requests that ``refuses`` names; None: for the first one."""

    source: str
    answer: Refused
    outcome: str | type[Exception] = "look"
    requests: int = 2
    limit: int = API_REPLY_TOKENS
    refuses: Callable[[dict], bool] | None = None


def above(tokens):
    return lambda body: read_token_limit(body) > tokens


def in_choice(code, message):
    choice = {"finish_reason": "error", "error": {"code": code, "message": message}}
    return Refused({"choices": [{**choice, "message": {"content": ""}}]}, 200)


CASES = {
    "ollama-broken-call": Case(
        "github.com/ollama/ollama/issues/17638",
        Refused(error("error parsing tool call: raw='{}]', err=invalid character"), 500),
        UNPARSED,
        requests=1,
    ),
    "groq-broken-call": Case(
        "github.com/groq/groq-typescript/issues/103",
        Refused(error("Failed to call a function. Adjust your prompt.", code="tool_use_failed")),
        UNPARSED,
        requests=1,
    ),
    "litellm-status-as-code": Case(
        "LiteLLM's proxy",
        Refused(error(OTHER_NAME, "max_tokens", "400")),
        refuses=lambda body: "max_tokens" in body,
    ),
    "litellm-spent-budget": Case(
        "docs.litellm.ai/docs/proxy/budget_exceeded_errors",
        Refused({"error": {"message": "Spend 2.1, cap 2", "type": "budget_exceeded"}}, 422),
        NoAccessError,
        requests=1,
    ),
    "openrouter-held-credit": Case(
        "openrouter.ai/docs/features/limits",
        Refused(error("Open requests hold your credits"), 402, {"Retry-After": "0"}),
    ),
    "openrouter-spent-credit": Case(
        "openrouter.ai/docs/features/limits",
        Refused(error("Insufficient credits"), 402),
        NoAccessError,
        requests=1,
    ),
    "openrouter-outage-in-choice": Case("OpenRouter's API", in_choice(502, "Provider is down")),
    "openrouter-filter-in-choice": Case(
        "OpenRouter's API", in_choice(403, "Flagged by moderation"), "filtered", requests=1
    ),
    "deepseek-blank-lines": Case(
        "api-docs.deepseek.com/quick_start/rate_limit", Refused("\n\n\n", 200)
    ),
    "openai-limit-per-minute": Case(
        "github.com/TheR1D/shell_gpt/issues/653",
        Refused(error(OVER_QUOTA, code="rate_limit_exceeded"), 429),
        limit=29_696,
        refuses=above(29_900),
    ),
}


def ask(model, count=1, tokens=API_REPLY_TOKENS):
    prompt = model.render([{"role": "user", "content": "Your move?"}])
    return model.generate([GenerateRequest(prompt, tokens, seed) for seed in range(count)])


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_vendors_answer_has_its_outcome_and_changes_no_context(case):
    refuses = case.refuses or (lambda body: len(server.seen) == 1)
    with StrictServer(lambda body: case.answer if refuses(body) else None) as server:
        model = load_model(server.spec)
        try:
            outcome = ask(model)[0].text
        except ModelError as failure:
            outcome = type(failure) if isinstance(failure, NoAccessError) else failure.failure
    assert (outcome, len(server.seen)) == (case.outcome, case.requests)
    assert read_token_limit(server.seen[-1]) == case.limit
    assert model.max_context == Estimate(None).ids


@pytest.mark.parametrize(
    ("text", "least"),
    [
        ("max_tokens is too large. This model supports at most 8192 completion tokens", 8192),
        ("Invalid max_tokens value, the valid range of max_tokens is [1, 8192]", 8192),
        ("This model's maximum context length is 8192 tokens. Reduce the messages.", 7000),
        ("The prompt and max_tokens exceed the context.", 4096),
    ],
)
def test_default_reply_limit_falls_to_the_servers_bound(text, least):
    refusal = Refused(error(text, code="400"))
    with StrictServer(lambda body: refusal if above(8192)(body) else None) as server:
        model = load_model(server.spec)
        assert model.chat("Your move?") == "look"
        asked = len(server.seen)
        model.chat("Your move?")
    assert least <= read_token_limit(server.seen[-1]) <= 8192
    assert len(server.seen) == asked + 1


def test_queue_at_the_server_does_not_time_out():
    with CrowdedServer(serves=1, seconds=0.2) as server:
        assert len(ask(load_model(f"{server.spec}?timeout=1.5"), count=12)) == 12
    assert len(server.seen) == 12


def test_blank_lines_do_not_reset_the_timeout():
    model, released = load_model("openai:m@http://127.0.0.1:9/v1"), threading.Event()
    began = time.monotonic()
    with pytest.raises(TimeoutError):
        model._connection._access.wait_in_queue(lambda: released.wait(60), 0.1)
    released.set()
    assert time.monotonic() - began < 30


def test_thinking_is_switched_off_in_both_ways():
    with StrictServer() as server:
        ask(load_model(f"{server.spec}?enable_thinking=false"))
    assert server.seen[0]["reasoning_effort"] == "none"
    assert server.seen[0]["chat_template_kwargs"] == {"enable_thinking": False}


@pytest.mark.parametrize("message", [{"reasoning": "Hm."}, {"content": "<think>Hm.</think>look"}])
def test_model_that_thinks_all_the_same_is_refused(message):
    with StrictServer(message=message) as server, pytest.raises(NoAccessError, match="enable_th"):
        ask(load_model(f"{server.spec}?enable_thinking=false"))


def test_refused_single_choice_is_left_out():
    refusal, chat = Refused(error("Unsupported parameter", "n")), [{"role": "user", "content": "?"}]
    with StrictServer(lambda body: refusal if "n" in body else None) as server:
        model = load_model(server.spec)
        assert "n" not in model.relay({"messages": chat, "n": 1}).sent
        with pytest.raises(ModelError):
            model.relay({"messages": chat, "n": 2})


def test_azure_deployment_url_names_the_v1_api():
    with pytest.raises(ModelError, match="/openai/v1"):
        parse_spec("openai:m@https://a.openai.azure.com/openai/deployments/m?api-version=2024")


@pytest.mark.parametrize(("option", "temperature"), [("?reasoning_effort=low", 1.0), ("", 1.5)])
def test_field_that_anthropic_ignores_is_refused(option, temperature):
    """Source: docs.anthropic.com/de/api/openai-sdk."""
    with StrictServer(card={"type": "model", "display_name": "M"}) as server:
        with pytest.raises(NoAccessError):
            load_model(server.spec + option).chat("?", temperature=temperature)
        assert load_model(server.spec).chat("?") == "look"
    assert len(server.seen) == 1


def test_openai_key_goes_only_to_its_own_server(monkeypatch):
    monkeypatch.setenv("OPENAI_API_KEY", "made-up")
    monkeypatch.setenv("OPENAI_ORG_ID", "made-up")
    with StrictServer() as own, StrictServer(lambda body: Refused(error("no"), 401)) as other:
        monkeypatch.setenv("OPENAI_BASE_URL", own.spec.partition("@")[2])
        ask(load_model("openai:m"))
        with pytest.raises(NoAccessError, match="key_env"):
            ask(load_model(other.spec))
        assert "made-up" not in str(other.headers)
        with pytest.raises(NoAccessError):
            ask(load_model(f"{other.spec}?key_env=OPENAI_API_KEY"))
    assert own.headers["Authorization"] == other.headers["Authorization"] == "Bearer made-up"


@pytest.mark.parametrize(
    ("url", "variable"),
    [
        ("https://api.openai.com/v1", "OPENAI_API_KEY"),
        ("https://eu.api.openai.com/v1", "OPENAI_API_KEY"),
        ("http://api.openai.com/v1", None),
        ("https://api.openai.com.example/v1", None),
    ],
)
def test_key_variable_follows_the_host(url, variable):
    assert choose_key_variable(url, None) == variable


def test_address_without_a_scheme_is_not_sent_to_openai():
    with pytest.raises(ModelError, match="names no served model"):
        parse_spec("openai:m@localhost:8000/v1")
