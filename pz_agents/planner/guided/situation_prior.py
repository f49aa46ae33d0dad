"""PriorZero's learned prior, whose frozen model reads the whole situation.

A command is read behind the instruction, the last `language.history` turns and the observation. The
head and its lessons are those of ``learned_prior.py``. Each real state takes a pass of the model,
so the prior is asked at the root only, and only the lessons' vectors are kept.
"""

from collections.abc import Iterable, Sequence
from pathlib import Path

import numpy as np
import torch

from pz_agents.acting.root_prior import PriorInput
from pz_agents.planner.guided.learned_prior import LearnedPrior
from pz_agents.planner.replay import Episode
from pz_agents.priors.encoder import Pair
from pz_agents.training._run_files import read_tensors, write_tensors

_VECTORS = "prior_vectors.pt"


def write_situation(instruction: str, turns: Iterable[tuple[str, str]], observation: str) -> str:
    """Return the model's text; ``turns`` are earlier observations, each with its command.

    They come first, because a text that is too long loses its beginning. To save tokens, they leave
    out the lines that a later observation repeats.
    """
    parts, later = [instruction, observation], set(observation.splitlines())
    for seen, command in reversed([*turns]):
        parts[:0] = *(line for line in seen.splitlines() if line not in later), f"You {command}"
        later.update(seen.splitlines())
    return "\n".join(parts)


class SituationPrior(LearnedPrior):
    """The prior of ``language.kind=learned`` with `variant=text`: a ``RootPrior``."""

    reads_situation = True
    _most_lessons, _most_new_lessons = 2048, 48  # each takes a pass of the model

    def clear_caches(self) -> None:
        """Also forget the vectors that no lesson has."""
        super().clear_caches()
        vectors = self._encode.vectors
        self._encode.vectors = {pair: vectors[pair] for pair in self._pairs if pair in vectors}

    def learn(
        self, episodes: Sequence[Episode], contexts: Sequence[str], random: np.random.Generator
    ) -> dict[str, float]:
        """Also read the lessons that no update has drawn, so that ``save`` changes nothing."""
        metrics = super().learn(episodes, contexts, random)
        if unread := [pair for pair in self._pairs if pair not in self._encode.vectors]:
            self._encode(unread)
        return metrics

    def save(self, folder: Path) -> None:
        """Also write the lessons' vectors, whose last bits depend on their batch."""
        super().save(folder)
        joined = b"".join(self._encode.vectors[pair] for pair in self._pairs)
        write_tensors(folder / _VECTORS, {"bytes": torch.tensor(np.frombuffer(joined, np.uint8))})

    def load(self, folder: Path) -> None:
        """Go on from ``save``."""
        super().load(folder)
        if pairs := self._pairs:
            rows = read_tensors(folder / _VECTORS)["bytes"].numpy().reshape(len(pairs), -1)
            self._encode.vectors = dict(zip(pairs, map(bytes, rows), strict=True))

    @property
    def _pairs(self) -> list[Pair]:
        """The distinct texts of the lessons' commands."""
        pairs = ((context, name) for (context, commands), _ in self._lessons for name in commands)
        return list(dict.fromkeys(pairs))

    def _read(self, prior_input: PriorInput) -> str:
        turns = ((seen, command) for seen, command, _ in prior_input.history)
        return write_situation(prior_input.instruction, turns, prior_input.observation)

    def _read_turn(self, instruction: str, episode: Episode, turn: int) -> str:
        first = max(turn - self.settings.history, 0)
        turns = zip(episode.observations[first:turn], episode.commands[first:turn], strict=True)
        return write_situation(instruction, turns, episode.observations[turn])
