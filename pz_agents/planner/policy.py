"""The networks for inference, with their vocabulary and the profile of the game."""

import dataclasses
import math
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import numpy as np
import torch
from torch import nn

from pz_agents.acting.policy_files import load_weights
from pz_agents.migrate import upgrade_planner
from pz_agents.planner.critic import Critic, Inputs, count_tries
from pz_agents.planner.graph import Node
from pz_agents.planner.kept_graph import KnownWins, Route
from pz_agents.planner.policy_head import PolicyHead, TextPrior
from pz_agents.planner.profile import Profile
from pz_agents.planner.reader.encoding import Batch, encode
from pz_agents.planner.reader.memory import State
from pz_agents.planner.reader.network import BoardWeights
from pz_agents.planner.reader.plain_tokens import PLAIN_TOKENIZER
from pz_agents.planner.reader.tokens import TOKENIZER
from pz_agents.planner.reader.vocabulary import Vocabulary
from pz_agents.planner.replay import View
from pz_agents.planner.settings import PlannerSettings
from pz_agents.planner.tuning import PLAIN_TUNING
from pz_agents.planner.world_model import Classes, Prediction, WorldModel
from pz_agents.training._run_files import read_json, write_json
from pz_envs.errors import DataError
from pz_envs.seeding import derive_seed

BATCH_TOKENS = 4096
"""The tokens of a batch, about; more do not fit the CPU's cache."""


class Policy(nn.Module):
    """The networks with what they need to read a game. Learners average their weights into it.

    Args:
        text_prior: is added to the policy head's logits; it is neither trained nor saved here.

    Attributes:
        route: the best episode of a fixed game; else empty.
        known_wins: the kept graph's ways to a win, in a game with many starts.
        is_plain: whether the networks have ``PLAIN_TOKENIZER`` and ``PLAIN_TUNING``.
    """

    known_wins: KnownWins = {}  # noqa: RUF012 - never changed in place; a pickle may lack it
    is_plain = False

    def __init__(self, settings: PlannerSettings, text_prior: TextPrior | None = None) -> None:
        super().__init__()
        self._settings, self._text_prior = settings, text_prior
        self.words, self.classes = Vocabulary(), Classes()
        self.profile = Profile(remembers=settings.memory == "always")
        self.route: Route = []
        self._build(is_plain=False)

    @property
    def view(self) -> View:
        """How episodes become states."""
        profile, room = self.profile, self.tuning.revealed_tokens
        return View(profile.common, profile.remembers, profile.drops_messages, room, self.tokenizer)

    @property
    def trusts_chance(self) -> bool:
        """Whether the search may use chance nodes."""
        return self.profile.has_chance and self.classes.trusts_chance

    def add_candidates(self, state: State, commands: Sequence[str]) -> tuple[str, ...]:
        """Return the commands that the critic reads in a state that lists ``commands``."""
        return tuple(dict.fromkeys((*commands, *self.profile.find_candidates(state))))

    def read(
        self,
        states: Sequence[State],
        lists: Sequence[Sequence[str]],
        listed: np.ndarray,
        dropout: np.random.Generator | None = None,
    ) -> Inputs:
        """Return the critic's inputs; see there for ``listed``."""
        batch = self._encode(states, lists, dropout=dropout)
        tries = count_tries(states, lists) if self.profile.remembers else None
        logits = self._text_prior(states, lists) if self._text_prior else None
        return Inputs(batch, listed, tries, logits)

    def read_steps(self, steps: Sequence[tuple[State, str]]) -> Batch:
        """Return the world model's input: each state with its command."""
        states, commands = zip(*steps, strict=True)
        return self._encode(states, [(command,) for command in commands], hears_commands=True)

    @torch.inference_mode()
    def evaluate(self, nodes: Iterable[Node | None]) -> None:
        """Ask the critic about the nodes without values; in imagined ones also for the list."""
        asked = [node for node in dict.fromkeys(nodes) if node is not None and not node.q]
        for part in _split(asked, [node.state.size + 3 * len(node.commands) for node in asked]):
            lists = [self.add_candidates(node.state, node.commands) for node in part]
            listed: list[float] = []
            for node, commands in zip(part, lists, strict=True):
                if node.is_real or not self.profile.candidates:
                    listed += [place < len(node.commands) for place in range(len(commands))]
                else:
                    listed += [math.nan] * len(commands)
            out = self.critic(
                self.read([node.state for node in part], lists, np.array(listed, float))
            )
            shares = torch.stack([out.value, out.listed], 1).sigmoid().tolist()
            rows = zip(shares, out.log_prior.exp().tolist(), listed, strict=True)
            for node, commands in zip(part, lists, strict=True):
                self._fill(node, zip(commands, rows, strict=False))

    def predict(self, steps: Sequence[tuple[State, str]]) -> list[Prediction]:
        """Return the world model's prediction for each command in its state."""
        model, has_chance = self.model, self.profile.has_chance
        return [
            prediction
            for part in _split(steps, [state.size for state, _ in steps])
            for prediction in model.predict(part, self.read_steps(part), self.classes, has_chance)
        ]

    def is_sure(self, prediction: Prediction) -> bool:
        """Return whether the search may take a prediction as certain."""
        return prediction.probability > self.tuning.confidence

    def save(self, folder: Path) -> None:
        """Write ``model.pt`` and ``planner.json``."""
        state = {
            "profile": dataclasses.asdict(self.profile),
            "words": self.words.state(),
            "classes": self.classes.state(),
            "route": self.route,
            "known_wins": self.known_wins,
            "is_plain": self.is_plain,
        }
        write_json(folder / "planner.json", state)
        torch.save(self.state_dict(), folder / "model.pt")

    def load(self, folder: Path) -> None:
        """Read what ``save`` wrote. The networks may be new objects afterwards.

        Raises:
            DataError: a file is missing or damaged.
        """
        state = upgrade_planner(read_json(folder / "planner.json"))
        try:
            self.words, self.classes = Vocabulary(state["words"]), Classes(state["classes"])
            self.profile = Profile.of(state["profile"])
            self.route = [(shown, command) for shown, command in state["route"]]
            known = state["known_wins"]
            self.known_wins = {key: (command, turn) for key, (command, turn) in known.items()}
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            raise DataError(f"{folder / 'planner.json'} is damaged: {error!r}") from None
        if state["is_plain"]:
            self._build(is_plain=True)
        load_weights(self, folder)

    def _build(self, *, is_plain: bool) -> None:
        settings, width = self._settings, self._settings.width
        changes = PLAIN_TUNING if is_plain else {}
        self.tokenizer = PLAIN_TOKENIZER if is_plain else TOKENIZER
        self.is_plain, self.tuning = is_plain, settings.tuning.model_copy(update=changes)
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(derive_seed(settings.seed, "weights"))
            self.critic = Critic(width, settings.layers)
            self.model = WorldModel(width, settings.layers)
            if self.tuning.policy_loss:
                self.critic.policy = PolicyHead(2 * width)
            if self.tuning.count_tries:
                self.critic.add_tries()
            if self.tuning.board_features:
                self.critic.reader.board = BoardWeights(width)
                self.model.reader.board = BoardWeights(width)

    def _encode(
        self,
        states: Sequence[State],
        lists: Sequence[Sequence[str]],
        *,
        hears_commands: bool = False,
        dropout: np.random.Generator | None = None,
    ) -> Batch:
        return encode(
            states,
            lists,
            self.words,
            hears_commands=hears_commands,
            dropout=dropout,
            finds_equations=self.tuning.equations,
            reads_boards=self.tuning.board_features and self.profile.has_chance,
            tokenizer=self.tokenizer,
        )

    def _fill(
        self, node: Node, rows: Iterable[tuple[str, tuple[list[float], float, float]]]
    ) -> None:
        """Give a node the critic's outputs for the commands that it lists, or is predicted to."""
        low, high, probability = self.profile.low, self.profile.high, 1.0
        node.prior = {}
        for command, ((value, guess), prior, known) in rows:
            share = guess if math.isnan(known) else known
            probability *= max(share, 1 - share)
            if share > 0.5:
                node.q[command] = low + value * (high - low)
                node.prior[command] = prior
        node.commands = tuple(node.q)
        node.is_sure = bool(node.q) and probability > self.tuning.confidence


def _split[Item](items: Sequence[Item], sizes: Sequence[int]) -> Iterator[Sequence[Item]]:
    """Yield ``items`` in runs whose ``sizes`` add up to about ``BATCH_TOKENS``."""
    start = total = 0
    for end, size in enumerate(sizes, 1):
        total += size
        if total >= BATCH_TOKENS or end == len(items):
            yield items[start:end]
            start, total = end, 0
