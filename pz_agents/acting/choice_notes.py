"""The notes from which a replay shows what each part of PriorZero added to a choice.

They are written in held-out episodes only, after the choice is made. ``pz_bench/view/thinking.py``
reads them.
"""

from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np

from pz_agents.acting.root_prior import ActionScores, PriorInput
from pz_agents.search.tree import Floats

WARM_START_NOTE = "warm_start"
"""The note of a turn that has the warm start's probabilities."""

_FAVOURITES = 3
"""So many of each part's best commands are noted, even if the search did not visit them."""

_LEAST_RATIO = 0.01
"""A favourite has at least this share of the best one's probability."""

_REPLY_CHARS = 800


def describe_parts(
    prior_input: PriorInput,
    prior_output: ActionScores,
    parts: Mapping[str, Floats],
    tried: Iterable[int],
) -> dict[str, Any]:
    """Return the notes of one choice.

    Args:
        prior_input: the state.
        prior_output: the prior's answer in it.
        parts: by the name of a note, [A] probabilities of the commands.
        tried: the commands, by their index, that are noted beside each part's favourites.

    Returns:
        For each of ``parts``, command -> probability. ``llm_reply`` is what the model wrote,
        ``proposed`` are its commands, and ``idle`` those that had no effect in this state.
    """
    noted = sorted({*tried}.union(*map(_find_favourites, parts.values())))
    notes: dict[str, Any] = {
        name: {prior_input.commands[index]: round(float(shares[index]), 4) for index in noted}
        for name, shares in parts.items()
    }
    replies = [prior_output.reply]
    if offer := prior_input.offer:
        votes = sorted(zip(offer.commands, offer.votes, strict=True), key=lambda pair: -pair[1])
        notes |= {"proposed": [command for command, vote in votes if vote], "idle": [*offer.idle]}
        replies.insert(0, offer.reply)
    notes["llm_reply"] = "\n\n".join(filter(None, map(shorten_reply, replies)))
    return {name: note for name, note in notes.items() if note}


def _find_favourites(shares: Floats) -> list[int]:
    best = np.argsort(-shares, kind="stable")[:_FAVOURITES].tolist()
    return [index for index in best if shares[index] >= _LEAST_RATIO * shares[best[0]]]


def shorten_reply(text: str) -> str:
    """Return a model's reply for a viewer. A long one loses its middle."""
    text, half = text.strip(), _REPLY_CHARS // 2
    return text if len(text) <= _REPLY_CHARS else f"{text[: half - 7]} [...] {text[-half:]}"
