"""Who plays UniZero and PriorZero: an actor with slots, and the agents that load what was trained.

While exploring, the root's policy gets Dirichlet noise and a command is drawn from the visits;
otherwise the most visited one is played and nothing is random. The Gumbel rule brings its own noise
and names its own command. A language model's opinion, where there is one, is mixed into the root's
policy before the noise, and nowhere else; where it alone plays, nothing is searched.

A game that the run never saw is played too: transfer to it is what can be measured so.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, ClassVar, Literal, get_args

import numpy as np
import torch

from pz_agents.algorithms import load_trainer
from pz_agents.config import parse_settings
from pz_agents.errors import AgentError
from pz_agents.models import load_model
from pz_agents.priorzero.language import trained_model
from pz_agents.priorzero.prior import LanguagePrior, Moment, Opinion
from pz_agents.priorzero.settings import GuidedSettings, UniZeroSettings
from pz_agents.search.planner import (
    Planner,
    Roots,
    add_noise,
    mix_prior,
    root_notes,
    root_statistics,
    visit_policy,
)
from pz_agents.search.tree import Floats
from pz_agents.training import checkpoint
from pz_agents.training._run_files import check_json_format, read_json
from pz_agents.types import Action, Episode, Ids, Trajectory, Turn
from pz_agents.worldmodel.imagination import Imagination
from pz_agents.worldmodel.network import WorldModel, device_names
from pz_agents.worldmodel.texts import FrozenEncoder, Texts, state_text
from pz_envs._formats import NewerFormatError
from pz_envs.errors import ConfigError, DataError
from pz_envs.seeding import generator

Mode = Literal["wm", "both", "llm"]
"""Who plays: the search by the world model, with the prior, or the language model alone."""

_NO_COMMANDS = ("look",)


@dataclass(frozen=True, slots=True, eq=False)
class Position:
    """Where a slot is: the state's text and its commands, by number, and the one played before.

    ``before`` is None at the start of an episode; ``moment`` is the same place as a language model
    sees it, with the turns before it.
    """

    slot: int
    state: int
    commands: tuple[int, ...]
    before: int | None
    moment: Moment


@dataclass(frozen=True, slots=True, eq=False)
class Choice:
    """The command to play, by number, and what the search said.

    policy: [A] what the world model's policy should become: shares of visits; nothing where
        nothing was searched.
    visits, prior: [A] of the search, the prior as it was searched with; empty likewise.
    thoughts: what the language model thought before it was asked, behind its prompt; None where it
        did not think, or failed.
    """

    command: int
    policy: Floats
    value: float
    visits: Floats = field(default_factory=lambda: np.zeros(0))
    prior: Floats = field(default_factory=lambda: np.zeros(0))
    statistics: Mapping[str, float] = field(default_factory=dict)
    thoughts: Ids | None = None


class Actor:
    """Chooses the commands of many episodes, each in a slot, with one search over all of them.

    Args:
        slots: episodes alive at once.
        explore: noise and sampling.
        commands: the commands, by number, that may be offered below a root from the beginning.
        prior: the language model's; None: the world model plays alone.
        alone: the language model plays alone.
    """

    def __init__(
        self,
        model: WorldModel,
        texts: Texts,
        settings: UniZeroSettings,
        *,
        slots: int,
        explore: bool,
        commands: Sequence[int] = (),
        prior: LanguagePrior | None = None,
        alone: bool = False,
    ) -> None:
        self._texts, self._settings, self._explore = texts, settings, explore
        self._prior, self._alone = prior, alone
        # What each slot's episode was like so far, and its last observation with its score.
        self._past: list[list[tuple[str, str, float]]] = [[] for _ in range(slots)]
        self._last: list[tuple[str, float]] = [("", 0.0)] * slots
        self._planner = Planner(settings.search)
        self.imagination = Imagination(
            model,
            texts,
            slots=slots,
            nodes_per_tree=self._planner.nodes_per_tree,
            branching=settings.branching,
            discount=settings.learner.discount,
        )
        self.imagination.learn_commands(commands)

    def position(
        self, slot: int, observation: str, info: Mapping[str, Any], before: int | None
    ) -> Position:
        """Return where a slot is, after the command ``before``.

        Raises:
            AgentError: the environment does not list its admissible commands.
        """
        listed = info["admissible_commands"]
        if listed is None:
            raise AgentError(
                "unizero chooses from a list of commands, and this environment names none in "
                "`admissible_commands`; play a family that does"
            )
        commands = tuple(dict.fromkeys(listed)) or _NO_COMMANDS
        past, score = self._past[slot], float(info["score"])
        if before is None:
            past.clear()
        else:
            seen, earlier = self._last[slot]
            past.append((seen, self._texts.string(before), score - earlier))
        self._last[slot] = (observation, score)
        history = self._prior.settings.history if self._prior else 0
        shown = tuple(past[max(len(past) - history, 0) :])
        moment = Moment(observation, info["instruction"], commands, shown)
        if self._settings.read_instruction:
            observation = f"{info['instruction']}\n{observation}"
        state = self._texts.intern(state_text(observation, commands))
        return Position(slot, state, tuple(map(self._texts.intern, commands)), before, moment)

    def choose(
        self, positions: Sequence[Position], streams: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Search from all positions at once; each has a slot and a random stream of its own."""
        if not positions:
            return []
        opinions = [Opinion()] * len(positions)
        if self._prior is not None:
            moments = [
                replace(position.moment, seed=int(stream.integers(2**31)))
                for position, stream in zip(positions, streams, strict=True)
            ]
            opinions = self._prior.judge(moments)
        if self._alone:
            return list(map(_choose_alone, positions, opinions, streams))
        slots = [position.slot for position in positions]
        imagination = self.imagination
        imagination.forget([position.slot for position in positions if position.before is None])
        imagination.observe(
            slots,
            [position.state for position in positions],
            [position.before for position in positions],
        )
        lists = [position.commands for position in positions]
        roots, policies = imagination.roots(slots, lists)
        root = self._settings.root
        if self._prior is not None:
            policies = [
                mix_prior(policy, opinion.scores, root)
                for policy, opinion in zip(policies, opinions, strict=True)
            ]
        gumbel = self._settings.search.rule == "gumbel"
        if self._explore and not gumbel:
            policies = [
                add_noise(policy, stream, root)
                for policy, stream in zip(policies, streams, strict=True)
            ]
        result = self._planner.search(
            Roots.join(policies, roots.values),
            imagination,
            streams if self._explore or not gumbel else None,
        )
        thinks = self._prior is not None and self._prior.settings.reasoning
        choices = []
        for number, (stream, opinion) in enumerate(zip(streams, opinions, strict=True)):
            at = result.at(number)
            visits, prior = result.visits[at], result.prior[at]
            place = int(result.chosen[number])
            if self._explore and not gumbel:
                shares = visit_policy(visits, self._settings.temperature)
                place = int(stream.choice(len(shares), p=shares))
            choices.append(
                Choice(
                    command=lists[number][place],
                    policy=result.policy[at].copy(),
                    value=float(result.values[number]),
                    visits=visits.copy(),
                    prior=prior.copy(),
                    statistics=root_statistics(prior, visits) | _opinion_figures(opinion, visits),
                    thoughts=opinion.prefix_ids if thinks and opinion.scores is not None else None,
                )
            )
        return choices


def _choose_alone(position: Position, opinion: Opinion, stream: np.random.Generator) -> Choice:
    """Return the language model's favourite; where it failed, any command."""
    count = len(position.commands)
    scores = opinion.scores
    place = int(stream.integers(count)) if scores is None else int(np.argmax(scores))
    figures = _opinion_figures(opinion, None)
    return Choice(position.commands[place], np.zeros(0), 0.0, statistics=figures)


def _opinion_figures(opinion: Opinion, visits: Floats | None) -> dict[str, float]:
    """Return what a log wants to know of an opinion; nothing where none was asked for.

    ``llm_agreement`` is 1 where the language model's favourite is among the most visited.
    """
    figures = {
        f"llm_{'success' if name == 'ok' else name}": value
        for name, value in opinion.statistics.items()
    }
    if opinion.scores is not None and visits is not None:
        figures["llm_agreement"] = float(visits[int(np.argmax(opinion.scores))] == visits.max())
    return figures


class ActorAgent:
    """Plays with actors: all turns of a game are answered with one search.

    Args:
        make_actor: makes the actor of the environment of that id.
        slots: most episodes alive at once.
    """

    needs_admissible_commands: ClassVar[bool] = True

    def __init__(self, texts: Texts, make_actor: Callable[[str], Actor], *, slots: int) -> None:
        self._texts, self._make_actor = texts, make_actor
        self._actors: dict[str, Actor] = {}
        self._free = list(reversed(range(slots)))
        self._slots: dict[str, int] = {}
        self._before: dict[str, int] = {}

    def start(self, episodes: Sequence[Episode]) -> None:
        """Give each episode a slot; AgentError where all are taken."""
        for episode in episodes:
            self._slot_of(episode.key)

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return the searched command of each turn."""
        answers: dict[str, Action] = {}
        for env in dict.fromkeys(turn.episode.env_id for turn in turns):
            if env not in self._actors:
                self._actors[env] = self._make_actor(env)
            actor = self._actors[env]
            asked = [turn for turn in turns if turn.episode.env_id == env]
            positions = [
                actor.position(
                    self._slot_of(turn.episode.key),
                    turn.observation,
                    turn.info,
                    self._before.get(turn.episode.key),
                )
                for turn in asked
            ]
            choices = actor.choose(positions, [generator(turn.seed, "search") for turn in asked])
            for turn, position, choice in zip(asked, positions, choices, strict=True):
                self._before[turn.episode.key] = choice.command
                commands = position.moment.commands
                notes: dict[str, Any] = {"value": choice.value, **choice.statistics}
                if len(choice.visits):
                    notes |= root_notes(commands, choice.visits, choice.prior)
                answers[turn.episode.key] = Action(self._texts.string(choice.command), notes=notes)
        return [answers[turn.episode.key] for turn in turns]

    def end(self, trajectory: Trajectory) -> None:
        """Free the episode's slot."""
        self._before.pop(trajectory.key, None)
        slot = self._slots.pop(trajectory.key, None)
        if slot is not None:
            self._free.append(slot)

    def _slot_of(self, key: str) -> int:
        if key not in self._slots:
            if not self._free:
                raise AgentError(
                    f"unizero has {len(self._slots)} slots and all are taken; give it more with "
                    "the argument `slots`, or play fewer episodes at once"
                )
            self._slots[key] = self._free.pop()
        return self._slots[key]


class PriorZeroAgent(ActorAgent):
    """Plays what a run learned: by the world model, by the language model, or by both.

    The world model is on the run's `device` where this machine has it, else on the CPU.

    Args:
        folder: of a run, finished or not, or of its policy.
        mode: ``both``: the search with the language model's prior, where there is one; ``wm``: the
            search alone; ``llm``: the command that the language model scores highest.
        simulations: of each search; None: as many as in training.
        slots: most episodes alive at once.

    Raises:
        ConfigError: there is nothing trained in ``folder``, an argument is out of range, or there
            is no language model to play alone.
        DataError: what is there cannot be read.
    """

    def __init__(
        self, *, folder: str, mode: str = "both", simulations: int | None = None, slots: int = 64
    ) -> None:
        if slots < 1:
            raise ConfigError(f"slots must be at least 1; got {slots}")
        if mode not in get_args(Mode):
            raise ConfigError(f"priorzero: mode is {', '.join(get_args(Mode))}; got `{mode}`")
        policy = policy_folder(Path(folder))
        settings, self._commands = read_policy(policy)
        if simulations is not None:
            values = settings.model_dump()
            values["search"]["simulations"] = simulations
            settings = parse_settings(type(settings), {**values, "preset": ""}, "simulations")
        if settings.device not in device_names():
            settings = settings.model_copy(update={"device": "cpu"})
        self._model, texts = make_world_model(settings)
        load_weights(self._model, policy)
        self._model.eval()
        self._settings, self._most, self._alone = settings, slots, mode == "llm"
        self._prior: LanguagePrior | None = None
        if isinstance(settings, GuidedSettings) and settings.language is not None:
            if mode == "llm" or (mode == "both" and settings.root.mode != "off"):
                model = load_model(str(trained_model(policy) or settings.language.model))
                self._prior = settings.prior(model)
        elif mode == "llm":
            raise ConfigError(f"the run in {folder} has no language model; take mode=wm")
        super().__init__(texts, self._actor_of, slots=slots)

    def _actor_of(self, env: str) -> Actor:
        """Return who plays a game; a game that was not trained on has no commands yet."""
        return Actor(
            self._model,
            self._texts,
            self._settings,
            slots=self._most,
            explore=False,
            commands=[self._texts.intern(command) for command in self._commands.get(env, ())],
            prior=self._prior,
            alone=self._alone,
        )


class UniZeroAgent(PriorZeroAgent):
    """Plays the most visited command of each search, by the world model alone."""

    def __init__(self, *, folder: str, simulations: int | None = None, slots: int = 64) -> None:
        super().__init__(folder=folder, mode="wm", simulations=simulations, slots=slots)


def make_world_model(settings: UniZeroSettings) -> tuple[WorldModel, Texts]:
    """Return a fresh world model and what numbers the texts that it reads."""
    spec = settings.text_encoder
    if settings.network.text_width and not spec:
        raise ConfigError(
            f"`network.text_width` is {settings.network.text_width}, and there is no "
            "`text_encoder` that gives such vectors. Name one, or leave the width out"
        )
    encoder = FrozenEncoder(spec, settings.device) if spec else None
    width = encoder.width if encoder else 0
    # The first weights are drawn on the CPU, so that they are the same on every device.
    model = WorldModel(settings.network, width).to(settings.device)
    return model, Texts(settings.network.buckets, encoder)


def load_weights(model: WorldModel, policy: Path) -> None:
    """Read a policy's weights into a model of the same sizes."""
    check_json_format(policy / "config.json")
    path = policy / "model.pt"
    try:
        model.load_state_dict(torch.load(path, weights_only=True, map_location="cpu"))
    except (OSError, RuntimeError, pickle.UnpicklingError) as error:
        raise DataError(f"{path} is no whole model, or of another size: {error}") from None


def policy_folder(folder: Path) -> Path:
    """Return the policy of a run, finished or not, or of a policy's own folder."""
    for policy in (folder, folder / "policy"):
        if (policy / "model.pt").is_file():
            return policy
    newest = checkpoint.newest(folder / "checkpoints")
    if newest is None:
        raise ConfigError(
            f"nothing trained in {folder}: it has no policy/model.pt and no checkpoint. Train "
            "with: pz-agents train --algorithm unizero --env ID --out FOLDER"
        )
    return newest / "policy"


def read_policy(folder: Path) -> tuple[UniZeroSettings, Mapping[str, Sequence[str]]]:
    """Return a policy's settings, and the commands of each game that was played."""
    try:
        saved = read_json(folder / "config.json")
        commands = read_json(folder / "commands.json")
    except NewerFormatError:
        raise
    except DataError as error:
        raise DataError(f"{folder} is no whole policy: {error}") from None
    kind = load_trainer(saved.get("algorithm", "unizero")).Settings
    return parse_settings(kind, {**saved, "preset": ""}, str(folder)), commands
