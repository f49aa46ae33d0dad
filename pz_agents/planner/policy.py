"""All that plays: the critic, the world model, their vocabulary, and the profile of the game."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import TypeVar

import numpy as np
import torch
from torch import nn

from pz_agents.acting.policy_files import load_weights
from pz_agents.planner.critic import Critic
from pz_agents.planner.graph import Node
from pz_agents.planner.replay import Profile
from pz_agents.planner.settings import PlannerSettings
from pz_agents.planner.world_model import SURE, Classes, Prediction, WorldModel
from pz_agents.reader.encoding import encode
from pz_agents.reader.memory import State
from pz_agents.reader.vocabulary import Vocabulary
from pz_agents.training._run_files import read_json, write_json
from pz_envs.errors import DataError
from pz_envs.seeding import derive_seed

BATCH_TOKENS = 4096
"""The tokens of a batch, about; more do not fit the CPU's cache."""

_Item = TypeVar("_Item")


class Policy(nn.Module):
    """The networks with what they need to read a game. Learners average their weights into it."""

    def __init__(self, settings: PlannerSettings) -> None:
        super().__init__()
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(derive_seed(settings.seed, "weights"))
            self.critic = Critic(settings.width, settings.layers)
            self.model = WorldModel(settings.width, settings.layers)
        self.words, self.classes = Vocabulary(), Classes()
        self.profile = Profile(remembers=settings.memory == "always")

    @property
    def can_imagine(self) -> bool:
        """Whether the world model may be searched."""
        profile = self.profile
        return profile.knows_lists and profile.turns > 1 and not profile.remembers

    def widen(self, commands: Sequence[str]) -> tuple[str, ...]:
        """Return the commands that the critic reads in a state that lists ``commands``."""
        return tuple(dict.fromkeys((*commands, *self.profile.candidates)))

    @torch.inference_mode()
    def judge(self, nodes: Iterable[Node | None]) -> None:
        """Ask the critic about the nodes without values; in imagined ones also for the list."""
        profile = self.profile
        asked = [node for node in dict.fromkeys(nodes) if node is not None and not node.q]
        for part in _split(asked, [node.state.size + 3 * len(node.commands) for node in asked]):
            lists = [self.widen(node.commands) for node in part]
            listed: list[float] = []
            for node, commands in zip(part, lists, strict=True):
                if node.is_real or not profile.candidates:
                    listed += [place < len(node.commands) for place in range(len(commands))]
                else:
                    listed += [math.nan] * len(commands)
            batch = encode([node.state for node in part], lists, self.words)
            judgement = torch.stack(self.critic(batch, np.array(listed, float))[:3], 1).sigmoid()
            rows = zip(judgement.tolist(), listed, strict=True)
            for node, commands in zip(part, lists, strict=True):
                probability = 1.0
                for command, ((value, novelty, guess), known) in zip(commands, rows, strict=False):
                    share = guess if math.isnan(known) else known
                    probability *= max(share, 1 - share)
                    if share > 0.5:
                        node.q[command] = profile.low + value * (profile.high - profile.low)
                        node.novelty[command] = novelty
                node.commands, node.is_sure = tuple(node.q), bool(node.q) and probability > SURE

    def predict(self, steps: Sequence[tuple[State, str]]) -> list[Prediction]:
        """Return the world model's most likely result of each command in its state."""
        parts = _split(steps, [state.size for state, _ in steps])
        return [row for part in parts for row in self.model.predict(part, self.words, self.classes)]

    def is_sure(self, prediction: Prediction) -> bool:
        """Return whether the search may use a prediction."""
        return prediction.probability > SURE and prediction.outcome not in self.classes.distrusted

    def save(self, folder: Path) -> None:
        """Write ``model.pt`` and ``planner.json``."""
        parts = {"words": self.words.state(), "classes": self.classes.state()}
        write_json(folder / "planner.json", {"profile": dataclasses.asdict(self.profile), **parts})
        torch.save(self.state_dict(), folder / "model.pt")

    def load(self, folder: Path) -> None:
        """Read what ``save`` wrote.

        Raises:
            DataError: a file is missing or damaged.
        """
        load_weights(self, folder)
        state = read_json(folder / "planner.json")
        try:
            self.words, self.classes = Vocabulary(state["words"]), Classes(state["classes"])
            profile = Profile(**state["profile"])
            common, candidates = tuple(map(tuple, profile.common)), tuple(profile.candidates)
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            raise DataError(f"{folder / 'planner.json'} is damaged: {error!r}") from None
        self.profile = dataclasses.replace(profile, common=common, candidates=candidates)


def _split(items: Sequence[_Item], sizes: Sequence[int]) -> Iterator[Sequence[_Item]]:
    """Yield ``items`` in runs whose ``sizes`` add up to about ``BATCH_TOKENS``."""
    start = total = 0
    for end, size in enumerate(sizes, 1):
        total += size
        if total >= BATCH_TOKENS or end == len(items):
            yield items[start:end]
            start, total = end, 0
