"""The planner's reader as the observation encoder of UniZero: `reader=tokens`.

A state's latent is made from all its tokens, with their lines and columns, in place of a bag of
n-grams. Commands stay n-grams. Words are hashed into the embedding table, so nothing but the
weights has to be stored.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from pz_agents.planner.reader import vocabulary
from pz_agents.planner.reader.encoding import encode
from pz_agents.planner.reader.kernels import Ints
from pz_agents.planner.reader.memory import History, State
from pz_agents.planner.reader.network import Reader
from pz_agents.planner.reader.plain_tokens import PLAIN_TOKENIZER
from pz_agents.worldmodel.network import LIMIT, NetworkSettings, WorldModel, mlp
from pz_agents.worldmodel.texts import Texts

_WIDTH, _LAYERS, _WORD_SCALE = 32, 3, 0.3

_QUERY = ("?",)
"""The reader returns features of commands in their state. This one stands for the state."""


class _HashedWords(vocabulary.Vocabulary):
    def find_rows(self, hashes: NDArray[np.uint32]) -> Ints:
        return 1 + hashes.astype(np.int64) % (vocabulary.SIZE - 1)


@dataclass(frozen=True, slots=True, eq=False)
class _Tokens:
    """States as the reader takes them. They stay on the CPU."""

    states: Sequence[State]

    def to(self, device: torch.device) -> _Tokens:
        return self


class TokenTexts(Texts):
    """Texts whose states are read token by token."""

    def states(self, numbers: Sequence[int]) -> Any:
        """Return what ``ReadingWorldModel`` reads of states."""
        return _Tokens([_state_of(self.string(number)) for number in numbers])


class ReadingWorldModel(WorldModel):
    """UniZero's network with the reader in front."""

    _words = _HashedWords()

    def __init__(self, settings: NetworkSettings) -> None:
        super().__init__(settings)
        self.observation_features = Reader(_WIDTH, _LAYERS, word_scale=_WORD_SCALE)
        self.observation_mlp = torch.nn.Sequential(
            torch.nn.Linear(2 * _WIDTH, settings.embed), *mlp(settings.embed, settings.embed)
        )
        # For short runs: a command's token reads its state from the first update on, and no
        # updates go into ruling out the far atoms.
        for layer in (*self.blocks.modules(), *self.latent_head):
            if isinstance(layer, torch.nn.Linear):
                torch.nn.init.normal_(layer.weight, std=layer.in_features**-0.5)
        distances = torch.arange(-LIMIT, LIMIT + 1).abs().clamp(max=4)
        for head in (self.reward_head, self.value_head):
            head[-1].bias = torch.nn.Parameter(-3.0 * distances)

    def encode_observations(self, texts: Any) -> torch.Tensor:
        """Return the latents [N, E] of what ``TokenTexts.states`` returned."""
        batch = encode(texts.states, [_QUERY] * len(texts.states), self._words)
        with torch.autocast("cpu", enabled=False):  # the reader's kernels take float32
            read = self.observation_features(batch).commands
        return self.normalise(self.observation_mlp(self._scaled(read)))

    def encode_observations_at(self, texts: Any, at: torch.Tensor) -> torch.Tensor:
        """Return latents [..., E] of the states at ``at`` [...]; the others are not read."""
        needed, places = torch.unique(at, return_inverse=True)
        return self.encode_observations(_Tokens([texts.states[n] for n in needed.tolist()]))[places]


def make_world_model(settings: NetworkSettings) -> tuple[WorldModel, Texts]:
    """Return a fresh world model with the reader, and what numbers the texts that it reads."""
    return ReadingWorldModel(settings), TokenTexts(settings.buckets)


@lru_cache(2**14)
def _state_of(text: str) -> State:
    # Stored world models do not record their tokenizer, so it stays the same.
    return History("", (), remembers=False, tokenizer=PLAIN_TOKENIZER).observe(text, ())
