"""Mocks that answer as llama.cpp (build 9222) and vLLM 0.32 did in `make test-servers`."""

import pytest

from pz_agents.models import GenerateRequest, load_model
from tests.support.strict_server import Refused, StrictServer, error

QUESTION = [{"role": "user", "content": "Go."}]
LLAMA_CARD = {"owned_by": "llamacpp", "meta": {"n_ctx": 1024, "n_ctx_train": 8192, "n_embd": 576}}
TOO_LONG = {
    "llama": {
        "error": {
            "code": 400,
            "message": "request (1576 tokens) exceeds the available context size (1024 tokens), "
            "try increasing it",
            "type": "exceed_context_size_error",
            "n_prompt_tokens": 1576,
            "n_ctx": 1024,
        }
    },
    "vllm": error(
        "This model's maximum context length is 1024 tokens. However, your prompt contains at "
        "least 1025 input tokens, which exceeds this limit even without any output tokens. Please "
        "reduce the length of the input prompt. (parameter=input_tokens, value=1025)",
        "input_tokens",
    ),
    "vllm, far too long": error(
        "This model's maximum context length is 1024 tokens. However, your prompt contains 180050 "
        "characters (more than 82944 characters, which is the upper bound for 1024 input tokens). "
        "Please reduce the length of the input prompt. (parameter=input_text, value=180050)",
        "input_text",
    ),
}


def ask(model, messages=QUESTION):
    return model.generate([GenerateRequest(model.render(messages), 20, 0)])[0]


def test_llama_cpp_tells_its_context_and_gets_its_own_filters_switched_off():
    with StrictServer(card=LLAMA_CARD) as server:
        model = load_model(server.spec)
        ask(model)
    assert model.max_context == 1024
    assert server.seen[0].items() >= {"top_k": -1, "min_p": 0, "repeat_penalty": 1}.items()


@pytest.mark.parametrize("refusal", TOO_LONG.values(), ids=TOO_LONG)
def test_a_refusal_as_too_long_gives_the_context_and_a_shorter_chat(refusal):
    turn = [{"role": "user", "content": "word " * 250}, {"role": "assistant", "content": "OK"}]
    with StrictServer(lambda body: Refused(refusal) if len(body["messages"]) > 7 else None) as api:
        model = load_model(api.spec)
        assert ask(model, [*turn * 5, *QUESTION]).text == "look"
    assert model.max_context == 1024


@pytest.mark.parametrize(
    ("tokens", "details", "finish"),
    [(20, {}, "length"), (19, {}, "stop"), (20, {"incomplete_details": None}, "stop")],
)
def test_a_response_that_llama_cpp_has_cut_and_calls_completed_is_cut(tokens, details, finish):
    output = [{"type": "message", "content": [{"type": "output_text", "text": "go"}]}]
    usage = {"input_tokens": 9, "output_tokens": tokens}
    response = {"status": "completed", "output": output, "usage": usage, **details}
    with StrictServer(lambda body: Refused(response, 200)) as server:
        assert ask(load_model(f"{server.spec}?api=responses")).finish == finish
