"""Log-probs of candidates from vLLM, with at most one request for each.

A request with ``trace_decode_token_ids`` decodes given tokens and reports their log-probs. It uses
the prefix cache and any temperature, but takes a step for each token. A request with
``prompt_logprobs`` scores a whole text in one step, but reads nothing from the cache and knows
temperature 1 only. So a short candidate is a request of the first kind, a long one of the second.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from pz_agents.errors import ModelError
from pz_agents.types import Ids, LogProbs

MAX_DECODED = 64
"""The most tokens of a candidate that is decoded at temperature 1."""

_REQUESTS = 256
"""The most requests of one prefix at a time. Each holds a copy of it."""

_Path = tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Scorer:
    """Scores candidates with one engine.

    answer: runs requests, each its prompt ids and parameters, and returns vLLM's outputs in order.
    params: makes vLLM's ``SamplingParams``.
    replays_traces: the engine takes ``trace_decode_token_ids``; else all candidates count as long.
    """

    answer: Callable[[Sequence[tuple[Ids, Any]]], Awaitable[list[Any]]]
    params: Callable[..., Any]
    replays_traces: bool = True

    async def score(
        self, prefix: Ids, candidates: Sequence[Ids], temperature: float = 1.0
    ) -> list[LogProbs]:
        """Return log-softmax(logits / temperature) [N_k] at each candidate's tokens."""
        paths = [tuple(np.asarray(candidate).tolist()) for candidate in candidates]
        distinct = set(filter(None, paths))
        most = MAX_DECODED if self.replays_traces else 0
        long = {path for path in distinct if temperature == 1 and len(path) > most}
        whole, decoded = await gather_or_cancel(
            self._score_whole(prefix, sorted(long)),
            self._decode(prefix, sorted(distinct - long), temperature),
        )
        scores = {(): [], **whole, **decoded}
        return [np.array(scores[path], np.float32) for path in paths]

    async def _score_whole(self, prefix: Ids, paths: Sequence[_Path]) -> dict[_Path, list[float]]:
        # The last token is scored as the sampled position: the text may fill the whole context.
        options = {"max_tokens": 1, "prompt_logprobs": 0, "flat_logprobs": True}
        outputs = await self.answer(
            [
                (_join(prefix, path[:-1]), self.params(**options, logprob_token_ids=[path[-1]]))
                for path in paths
            ]
        )
        return {
            path: [
                *(output.prompt_logprobs.logprobs[1 - len(path) :] if path[1:] else ()),
                output.outputs[0].logprobs[0][path[-1]].logprob,
            ]
            for path, output in zip(paths, outputs, strict=True)
        }

    async def _decode(
        self, prefix: Ids, paths: Sequence[_Path], temperature: float
    ) -> dict[_Path, list[float]]:
        def params(path: _Path) -> Any:
            trace = {"trace_decode_token_ids": list(path), "max_tokens": len(path)}
            return self.params(**trace, temperature=temperature, logprobs=0)

        scores = {}
        for start in range(0, len(paths), _REQUESTS):
            batch = paths[start : start + _REQUESTS]
            outputs = await self.answer([(prefix, params(path)) for path in batch])
            for path, output in zip(batch, outputs, strict=True):
                rows = output.outputs[0].logprobs
                try:
                    scores[path] = [rows[step][token].logprob for step, token in enumerate(path)]
                except LookupError as error:
                    raise ModelError(
                        "vLLM did not decode the tokens that it was asked to score. Install the "
                        "version that pz-agents[vllm] names"
                    ) from error
        return scores


def add_trace_replay(worker: Any) -> None:
    """Let vLLM's older model runner honour ``trace_decode_token_ids``; it runs in a worker.

    vLLM implements them only in Model Runner V2, which needs Triton. Its CPU build has none.
    """
    runner = worker.model_runner
    sample = runner.sampler.sample

    def replay(*arguments: Any, **options: Any) -> Any:
        sampled, log_probs = sample(*arguments, **options)
        for row, name in enumerate(runner.input_batch.req_ids):
            request = runner.requests[name]
            if trace := request.sampling_params.trace_decode_token_ids:
                sampled[row] = trace[min(len(request.output_token_ids), len(trace) - 1)]
        return sampled, log_probs

    runner.sampler.sample = replay


async def gather_or_cancel(*work: Awaitable[Any]) -> list[Any]:
    """Do what ``asyncio.gather`` does, but end the other work as soon as one part fails."""
    tasks = [asyncio.ensure_future(part) for part in work]
    try:
        return await asyncio.gather(*tasks)
    finally:
        for task in tasks:
            task.cancel()


def _join(prefix: Ids, path: _Path) -> Ids:
    return np.concatenate([prefix, np.asarray(path, np.int32)])
