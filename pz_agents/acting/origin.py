"""The origin of a replay segment: its game, its seed and the texts that a language model reads."""

import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
import torch

from pz_agents.acting.root_prior import GameKind
from pz_agents.types import Ids


@dataclass(frozen=True, slots=True, eq=False)
class Origin:
    """What a replay segment keeps of its episode beside the world model's data.

    instruction: the task's rules.
    prefixes: [L] what the model thought before each turn; None where the prompt says it all.
    env, env_seed: the game's id and what decided the episode, so that it can be played again.
    observations: [L] what the environment said before each turn.
    game: the environment's family and reply tag.
    played_as: the game's id when the episode was played, if the game's file has moved since.
    """

    instruction: str
    prefixes: tuple[Ids | None, ...] | None = None
    env: str = ""
    env_seed: int = 0
    observations: tuple[str, ...] = ()
    game: GameKind = field(default_factory=GameKind)
    played_as: str = ""

    def rename(self, games: Mapping[str, str]) -> Origin:
        """Return the origin with the id that ``games`` has for its game, whose file may move."""
        env = games.get(self.env, self.env)
        if env == self.env:
            return self
        return replace(self, env=env, played_as=self.played_as or self.env)

    def plain(self) -> list[Any]:
        """Return plain objects and tensors, for torch.save."""
        prefixes = self.prefixes and [
            None if ids is None else torch.from_numpy(np.asarray(ids)) for ids in self.prefixes
        ]
        # Pickle writes a text once if it is one object, so equal texts must be one.
        observations, game = (list(map(sys.intern, x)) for x in (self.observations, self.game))
        instruction, env = sys.intern(self.instruction), sys.intern(self.env)
        moved = [sys.intern(self.played_as)] if self.played_as else []
        return [instruction, prefixes, env, self.env_seed, observations, game, *moved]

    @staticmethod
    def of(
        instruction: str,
        prefixes: Sequence[Any] | None,
        env: str = "",
        env_seed: int = 0,
        observations: Sequence[str] = (),
        game: Sequence[str] = (),
        played_as: str = "",
    ) -> Origin:
        """Rebuild an origin from the values of ``plain``; earlier releases saved fewer of them."""
        thoughts = tuple(None if ids is None else ids.numpy() for ids in prefixes or ())
        texts = tuple(map(sys.intern, observations))
        return Origin(
            sys.intern(instruction),
            thoughts or None,
            env,
            env_seed,
            texts,
            GameKind(*game),
            played_as,
        )
