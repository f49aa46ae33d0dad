"""A stand-in for vLLM on a GPU. It answers with seeded random tokens and notes what it is told.

It keeps the rules that matter to a caller: nothing is computed or loaded while it sleeps, it sleeps
only with its own allocator, and after level 2 it has no weights until they are reloaded.
"""

import contextlib
import importlib.machinery
import random
import sys
from types import ModuleType, SimpleNamespace
from unittest import mock

import torch

_LOG_PROB = -5.0


@contextlib.contextmanager
def installed(failing_engines=0, starts=True):
    """Make ``import vllm`` find the stand-in; yields the list of its engines.

    Every step of the first ``failing_engines`` raises a CUDA error. Without ``starts`` none starts.
    """
    engines = []

    def start(model, **options):
        if not starts:
            raise RuntimeError("Python.h: No such file or directory")
        engines.append(Engine(options, fails=len(engines) < failing_engines))
        return engines[-1]

    platform = SimpleNamespace(is_cpu=lambda: False, supported_dtypes=[torch.bfloat16])
    contents = {
        "vllm": {"LLM": start, "SamplingParams": SimpleNamespace, "__version__": "0.35.0"},
        "vllm.lora.request": {"LoRARequest": lambda *fields: fields},
        "vllm.platforms": {"current_platform": platform},
        "vllm.sampling_params": {"RequestOutputKind": SimpleNamespace(FINAL_ONLY=2)},
    }
    for name, names in contents.items():
        sys.modules[name] = ModuleType(name)
        vars(sys.modules[name]).update(names, __spec__=importlib.machinery.ModuleSpec(name, None))
    try:
        with mock.patch("pz_agents.models.vllm.runs_on_cpu", return_value=False):
            yield engines
    finally:
        for name in contents:
            del sys.modules[name]


class Engine:
    """Both ``vllm.LLM`` and its ``llm_engine``; ``calls`` lists sleeps and loads."""

    def __init__(self, options, fails):
        self.options, self.calls, self.llm_engine = options, [], self
        cache = SimpleNamespace(kv_cache_size_tokens=10**6)
        self.vllm_config = SimpleNamespace(cache_config=cache)
        self._fails, self._requests = fails, {}
        self._is_awake = self._has_weights = True

    def add_request(self, name, prompt, params, lora_request=None):
        self._requests[name] = params

    def abort_request(self, names):
        self._requests = {key: value for key, value in self._requests.items() if key not in names}

    def step(self):
        assert self._is_awake
        assert self._has_weights
        if self._fails:
            raise RuntimeError("CUDA error: an illegal memory access was encountered")
        requests, self._requests = self._requests, {}
        return [_output(name, params) for name, params in requests.items()]

    def sleep(self, level):
        assert self.options["enable_sleep_mode"]
        self.calls.append(f"sleep {level}")
        self._is_awake = False
        self._has_weights &= level == 1

    def wake_up(self):
        self._is_awake = True

    def collective_rpc(self, method, kwargs):
        assert self._is_awake
        self.calls.append(method)
        self._has_weights = bool(dict(kwargs["weights_iterator"]))

    def add_lora(self, request):
        assert self._is_awake
        self.calls.append("add_lora")

    def reset_prefix_cache(self):
        return True


def _output(name, params):
    ids = getattr(params, "trace_decode_token_ids", None)
    ids = ids or random.Random(params.seed).choices(range(40, 120), k=params.max_tokens)
    reply = SimpleNamespace(
        token_ids=ids,
        logprobs=[{token: SimpleNamespace(logprob=_LOG_PROB)} for token in ids],
        finish_reason="length",
        stop_reason=None,
    )
    return SimpleNamespace(request_id=name, finished=True, outputs=[reply], num_cached_tokens=0)
