"""What an API model will bill for a cell, from an early end of each episode to the turn limit.

The cell's own agent writes its prompts for the turns of scripted episodes, and a stand-in counts
them. A user's agent is not run, since it may have its own client: ``zeroshot`` stands for it.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any

import numpy as np

from pz_agents.learner.memory import USED_REPLY
from pz_agents.models.metering import Spending, sum_spending
from pz_agents.models.openai import parse_spec
from pz_agents.models.openai.context import Estimate
from pz_agents.models.openai.pieces import PieceTokenizer
from pz_agents.models.protocol import ChatModel, Completion, GenerateRequest
from pz_agents.prompting.reflexion import Reflexion
from pz_agents.rollout.probe import Move
from pz_agents.sdk.loading import load_agent
from pz_agents.types import shared_length
from pz_bench.cell import CellSpec
from pz_bench.runner.evaluation import agent_kwargs_of
from pz_bench.runner.game_probe import ProbedGame
from pz_bench.runner.job import BillRange

BILL_ASSUMPTIONS = (
    "Tokens count each prompt whole, at four characters a token. Assumed: a context of "
    f"{Estimate(None).ids:,} tokens, unless the model has ?context=N."
)

_THOUGHT_TOKENS = 24
"""A reply's thought at the upper end of a range: one sentence."""

PROMPTED = ("zeroshot", "best-of-n", "self-consistency", "few-shot", "react", "reflexion")
"""The agents whose prompts pz writes from a template."""

_LOW_MARGIN = 0.75
"""Lowers the lower end, for other tokenizers and for tasks that were not probed."""

_SIMULATED_TURNS = 400
"""Turns that are simulated for each script. The later turns of an episode cost like its last."""


class _CountingModel(ChatModel):
    """Stands for an API model: says its ``reply``, and notes what each request is billed."""

    def __init__(self, spec: str) -> None:
        name, _, settings = parse_spec(spec)
        super().__init__(name, PieceTokenizer())
        self.max_context = Estimate(settings.context).ids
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
    end repeats each script's turns up to the limit, with thoughts and without a cache. It is the
    mean of the expert's and of random play, since a player at the limit has done some of each.

    Raises:
        PzError: the agent does not take its arguments, or its prompts do not fit.
    """
    assert spec.model is not None
    model: Any = _CountingModel(spec.model)
    name, kwargs = spec.algorithm, agent_kwargs_of(spec)
    if name not in PROMPTED:
        shared = kwargs.keys() & {"template", "history", "max_new_tokens"}
        name, kwargs = "zeroshot", {key: kwargs[key] for key in shared}
    agent = load_agent(name, model=model, kwargs=kwargs)

    def play(moves: Sequence[Move], turns: int, thought: str) -> Spending:
        cycle = itertools.chain(moves[:1], itertools.cycle(moves[1:] or moves))
        repeated, bills = itertools.islice(cycle, min(turns, _SIMULATED_TURNS)), []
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

    thought, means = f"<think>{'word' * _THOUGHT_TOKENS}</think>", []
    count = min(spec.episodes, max(_SIMULATED_TURNS // longest, 1))
    for episodes in filter(None, (game.by_expert[:count], game.by_chance[:count])):
        total = sum_spending(play(moves, longest, thought) for moves in episodes)
        means.append(_scale(total, spec.episodes / len(episodes)))
    high = _scale(sum_spending(means), 1 / len(means))._replace(cached_tokens=0)
    if isinstance(agent, Reflexion):
        # A reflection reads the whole attempt, which has up to twice the tokens of a mean prompt.
        count = spec.episodes * (agent._attempts - 1)
        read = 2 * high.prompt_tokens // high.requests
        reflections = _scale(Spending(read, agent._reflection_tokens, requests=1), count)
        high = sum_spending([_scale(high, agent._attempts), reflections])
    # Who sets a reply limit expects reasoning, which is billed and not read again.
    reasoning = round(high.requests * USED_REPLY * (kwargs.get("max_new_tokens") or 0))
    high = high._replace(sampled_tokens=max(high.sampled_tokens, reasoning))
    return BillRange(_scale(low, spec.episodes * _LOW_MARGIN), high, shortest, longest)


def _scale(spending: Spending, factor: float) -> Spending:
    return Spending(*(round(count * factor) for count in spending))
