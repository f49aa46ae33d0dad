"""What an API model will bill for a cell, from an early end of each episode to the turn limit.

The cell's own agent writes its prompts for the turns of scripted episodes, and a stand-in counts
them. A user's agent is not run, since it may have its own client: ``zeroshot`` stands for it.
"""

import itertools
from collections.abc import Sequence
from typing import Any

import numpy as np

from pz_agents.models.metering import sum_spending
from pz_agents.models.openai.pieces import PieceTokenizer
from pz_agents.models.openai.spec import estimate_context, parse_spec
from pz_agents.models.prices import Spending
from pz_agents.models.protocol import ChatModel, Completion, GenerateRequest
from pz_agents.rollout.probe import Move
from pz_agents.sdk.loading import open_agent
from pz_agents.types import shared_length
from pz_bench.cell import CellSpec
from pz_bench.runner.evaluation import agent_kwargs_of
from pz_bench.runner.game_probe import MOST_TURNS, ProbedGame
from pz_bench.runner.job import BillRange

BILL_ASSUMPTIONS = "Tokens count each prompt whole, at four characters a token."

_THOUGHT_TOKENS = 24
"""A reply's thought at the upper end of a range: one sentence."""

_REFLECTION_TOKENS = 256
"""A reflection at the upper end of a range, without reasoning."""

FURTHER_TOKENS = 100
"""Further tokens of thought in each reply, whose price a plan states beside its range."""

PROMPTED = ("zeroshot", "best-of-n", "self-consistency", "few-shot", "react")
"""The agents whose prompts pz writes from a template."""

_LOW_MARGIN = 0.75
"""Lowers the lower end, for other tokenizers and for tasks that were not probed."""

_HIGH_MARGIN = 1.03
"""Raises the upper end for tasks that were not probed; tuned on ``studies/bill_range.py``."""


class _CountingModel(ChatModel):
    """Stands for an API model: says its ``reply``, and notes what each request is billed."""

    is_api = True

    def __init__(self, spec: str) -> None:
        super().__init__(parse_spec(spec)[0], PieceTokenizer())
        self.max_context = estimate_context(spec)
        self.reply = ""
        self.bills: list[Spending] = []
        self._last_prompt = np.empty(0, np.int32)

    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        """Return the reply for each request, without token ids, as a chat API does."""
        length = len(self.encode(self.reply))
        for request in requests:
            cached = shared_length(request.prompt_ids, self._last_prompt)
            sampled = min(length, request.max_new_tokens)
            self.bills.append(Spending(len(request.prompt_ids), sampled, cached, requests=1))
            self._last_prompt = request.prompt_ids
        no_ids, no_log_probs = np.empty(0, np.int32), np.empty(0, np.float32)
        return [Completion(no_ids, no_log_probs, self.reply, "stop", 0) for _ in requests]


def measure_bill(spec: CellSpec, game: ProbedGame) -> BillRange:
    """Return the range of a cell's bill.

    The lower end is the cheapest scripted episode, with bare replies and a prompt cache. The upper
    end is the costliest script, with its turns repeated up to the limit, with thoughts and without
    a cache.

    Raises:
        PzError: the agent does not take its arguments, or its prompts do not fit.
    """
    assert spec.model is not None
    model: Any = _CountingModel(spec.model)
    name, kwargs = spec.algorithm, agent_kwargs_of(spec)
    if name not in PROMPTED:
        shared = kwargs.keys() & {"template", "history", "max_new_tokens"}
        name, kwargs = "zeroshot", {key: kwargs[key] for key in shared}
    agent = open_agent(name, model=model, kwargs=kwargs)

    def play(moves: Sequence[Move], turns: int, thought: str) -> Spending:
        cycle = itertools.chain(moves[:1], itertools.cycle(moves[1:] or moves))
        repeated, bills = itertools.islice(cycle, min(turns, MOST_TURNS)), []
        for turn, command in game.list_turns(spec.env, repeated):
            model.bills = []
            model.reply = f"{thought}<{game.env.reply_tag}>{command}</{game.env.reply_tag}>"
            agent.act([turn])
            bills.append(sum_spending(model.bills))
        last = bills[len(bills) // 2 :]
        return sum_spending([*bills, _scale(sum_spending(last), (turns - len(bills)) / len(last))])

    # A player that is never understood ends an episode too.
    cuts = (spec.max_turns, spec.max_invalid_streak)
    lengths = [(min(len(moves), *cuts), moves) for moves in (*game.by_expert, *game.by_chance)]
    shortest, longest = min(turns for turns, _ in lengths), game.find_longest(spec.max_turns)
    low = min(play(moves, turns, "") for turns, moves in lengths if turns == shortest)

    attempts = spec._attempts
    count = min(spec.episodes, max(MOST_TURNS // longest, 1))

    def play_to_limit(episodes: Sequence[Sequence[Move]], thought_tokens: int) -> Spending:
        thought = f"<think>{'word' * thought_tokens}</think>"
        # Each further attempt makes the episode longer, and has a control that ends with it.
        limits = [number * longest for number in (attempts, *range(2, attempts + 1))]
        total = sum_spending(play(moves, n, thought) for moves in episodes[:count] for n in limits)
        return _scale(total, spec.episodes / len(episodes[:count]))._replace(cached_tokens=0)

    scripts = list(filter(None, (game.by_expert, game.by_chance, game.by_looking)))
    bills = [play_to_limit(episodes, _THOUGHT_TOKENS) for episodes in scripts]
    high = max(bills, key=lambda bill: bill.prompt_tokens + bill.sampled_tokens)
    wordy = play_to_limit(scripts[bills.index(high)], _THOUGHT_TOKENS + FURTHER_TOKENS)
    reread = max(wordy.prompt_tokens - high.prompt_tokens, 0)
    further = Spending(reread, FURTHER_TOKENS * high.requests)
    if spec.algorithm == "reflexion":
        # A reflection reads the whole attempt, which has up to twice the tokens of a mean prompt.
        read = 2 * high.prompt_tokens // high.requests
        reflection = Spending(read, _REFLECTION_TOKENS, requests=1)
        losses = attempts - 1 + sum(range(attempts))  # of an episode and of its controls
        high = sum_spending([high, _scale(reflection, spec.episodes * losses)])
    low, high = _scale(low, spec.episodes * _LOW_MARGIN), _scale(high, _HIGH_MARGIN)
    return BillRange(low=low, high=high, shortest=shortest, longest=longest, further=further)


def _scale(spending: Spending, factor: float) -> Spending:
    return Spending(*(round(count * factor) for count in spending))
