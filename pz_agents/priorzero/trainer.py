"""How a run trains UniZero and PriorZero: collect with the search, remember, learn in turn.

``updates`` says which half learns when, and how much: from the settings and the run's counters
alone. A checkpoint has models, target, optimizers, texts, replay with its priorities, and counters.
Episodes that fail are counted; collections without one whole episode end the run only when several
come in a row.
"""

from __future__ import annotations

import contextlib
import json
import math
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar, NamedTuple, TypeGuard

import torch

from pz_agents.models import starting_model
from pz_agents.priorzero._delay import DelayedBatches
from pz_agents.priorzero.agent import (
    Actor,
    PriorZeroAgent,
    load_weights,
    make_world_model,
    policy_folder,
)
from pz_agents.priorzero.language import (
    FOLDER,
    Guidance,
    Memory,
    Origin,
    SearchGuidance,
    first_model,
    trained_model,
)
from pz_agents.priorzero.play import Game, Played, collected_figures, evaluate, mean
from pz_agents.priorzero.settings import GuidedSettings, PriorZeroSettings, UniZeroSettings
from pz_agents.runtime import open_runtime
from pz_agents.training import checkpoint
from pz_agents.training._run_files import read_json, read_tensors, write_json, write_tensors
from pz_agents.training.ranks import Team
from pz_agents.training.rewards import load_function
from pz_agents.training.run import Trainer
from pz_agents.training.settings import RankSettings, TrainSettings
from pz_agents.worldmodel.learner import WorldModelLearner
from pz_agents.worldmodel.network import device_names
from pz_agents.worldmodel.replay import Replay, ReplaySettings, Segment
from pz_agents.worldmodel.texts import Texts
from pz_envs.catalog import find
from pz_envs.errors import ConfigError, InfraError
from pz_envs.files import write_atomic
from pz_envs.seeding import derive_seed, generator

Alter = Callable[[list[Segment]], list[Segment]]

BARREN_COLLECTIONS = 3
"""Collections in a row without one whole episode, after which a run gives up."""

_LOSSES = ("total", "latent", "reward", "value", "policy")

_ROUNDING = 1e-6
"""Of a rollout: what sums of shares may be short of one by."""


class UniZeroTrainer(Trainer):
    """Trains a world model, and a language model beside it where the settings have one.

    ``alter`` changes a step's episodes before they are remembered, for controls.
    """

    Settings: ClassVar[Any] = UniZeroSettings

    def __init__(
        self,
        settings: UniZeroSettings,
        folder: Path,
        resumed: Path | None,
        *,
        alter: Alter | None = None,
    ) -> None:
        torch.set_num_threads(settings.threads)
        self.settings, self.folder, self.alter = settings, folder, alter
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(derive_seed(settings.seed, "weights"))
            model, self.texts = make_world_model(settings)
        start = policy_folder(Path(settings.start_from)) if settings.start_from else None
        if start and not resumed:
            load_weights(model, start)
        self.learner = WorldModelLearner(model, settings.learner)
        self.replay = Replay(self.texts, settings.replay)
        self.memory = Memory(self.replay, self.texts, read_instruction=settings.read_instruction)
        self.delayed = DelayedBatches(self.texts, settings.off_policy)
        self.played: list[tuple[Game, list[Played]]] = []
        names = ("env_steps", "episodes", "failed_episodes", "barren_collections")
        self.counters = dict.fromkeys(names, 0)
        self.owed: dict[str, float] = {"wm_turns": 0, "llm_turns": 0, "stretch": 0}
        self.guidance: Guidance | None = None
        with contextlib.ExitStack() as stack:
            if isinstance(settings, GuidedSettings) and settings.language is not None:
                spec = settings.language.model
                spec = starting_model(spec) if settings.trains_language else spec
                source = first_model(spec, start, folder, resumed=resumed is not None)
                self.guidance = self._guide(source)
                stack.callback(self.guidance.close)
                if settings.sharded and settings.trains_language:
                    self.guidance.hand_to(self._start_ranks(settings, stack))
                self.counters["failed_priors"] = 0
                self.owed["llm_owed"] = 0.0
            commands = self._load(resumed) if resumed else {}
            prior = self.guidance.prior if self.guidance and self.guidance.asked else None
            make_actor = partial(self._actor, prior=prior)
            self.games = []
            for number, env in enumerate(settings.games):
                known = commands.get(find(env).id, ())
                game = Game(env, number, settings, self.texts, make_actor, known)
                stack.callback(game.close)
                self.games.append(game)
            self._opened = stack.pop_all()
        self._remember_order()

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Raise where an environment, the device or the function `eval_metrics` does not exist."""
        if settings.eval_metrics:
            load_function(settings.eval_metrics)
        for env in settings.games:
            find(env)
        if settings.device != "cpu" and settings.device not in device_names():
            raise ConfigError(
                f"`device` is {settings.device}, and this machine has {', '.join(device_names())}. "
                "Set one of these; `pz-agents doctor gpu` says why a GPU is not seen"
            )

    @staticmethod
    def may_restart(settings: Any, **parts: Any) -> bool:
        """Return whether there are learner ranks, which a run replaces when one is lost."""
        return isinstance(settings, GuidedSettings) and settings.sharded

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> PriorZeroAgent:
        """Return the agent that plays what was learned, from a run's or a policy's folder."""
        return PriorZeroAgent(folder=str(folder), **kwargs)

    @staticmethod
    def copy_policy(newest: Path, target: Path) -> None:
        """Copy the policy of the checkpoint ``newest``, and its language model, to ``target``."""
        Trainer.copy_policy(newest, target)
        language = trained_model(newest / "policy")
        if language is not None:
            shutil.copytree(language, target / FOLDER)

    def collect(self, step: int) -> None:
        """Play the episodes of a step, but where the language model has it to itself.

        An interruption changes nothing but the order of new texts, which is not saved.
        """
        self.played = []
        if collects(self.settings, self.owed):
            self.played = [(game, game.collect(step)) for game in self.games]

    def learn(self, step: int) -> dict[str, float]:
        """Remember the episodes and do the step's updates of both halves."""
        metrics = self._store(step) if self.played else {}
        metrics |= self._learn(step)
        self._remember_order()
        return {**self.counters, **metrics}

    def evaluate(self) -> tuple[dict[str, float], float]:
        """Play held-out episodes with each half alone and with both."""
        prior = self.guidance.prior if self.guidance else None
        mixed = self.guidance is not None and self.guidance.asked
        metrics, score = evaluate(
            self.games, self._actor, prior, mixed=mixed, eval_metrics=self.settings.eval_metrics
        )
        self._remember_order()
        return metrics, score

    def close(self) -> None:
        """Close the environments, and end what the language model's half has started."""
        self._opened.close()

    def _guide(self, source: str) -> Guidance:
        """Return the language model's half, which begins with the model ``source``."""
        raise NotImplementedError

    def _start_ranks(self, settings: GuidedSettings, stack: contextlib.ExitStack) -> Team:
        """Return the language model's learner ranks, which end with ``stack``."""
        ranks = settings.model_dump(include=set(RankSettings.model_fields))
        placed = TrainSettings(env=settings.env, steps=settings.steps, **ranks)
        runtime = stack.enter_context(contextlib.closing(open_runtime("local")))
        return Team(placed, runtime, self.folder)

    def _actor(self, **kwargs: Any) -> Actor:
        settings = self.settings
        return Actor(self.learner.model, self.texts, settings, slots=settings.slots, **kwargs)

    def _store(self, step: int) -> dict[str, float]:
        """Remember the whole episodes and return metrics of them all."""
        counters = self.counters
        episodes = [episode for _, played in self.played for episode in played]
        segments = [episode.segment for episode in episodes if episode.segment is not None]
        errors = [episode.error for episode in episodes if episode.error is not None]
        counters["episodes"] += len(segments)
        counters["failed_episodes"] += len(errors)
        counters["barren_collections"] = 0 if segments else counters["barren_collections"] + 1
        if counters["barren_collections"] >= BARREN_COLLECTIONS:
            raise InfraError(
                f"{BARREN_COLLECTIONS} collections in a row without one whole episode, the last in "
                f"step {step}: {errors[-1]}. Mend the environment; the same command goes on from "
                "the last checkpoint"
            )
        counters["env_steps"] += sum(len(segment.actions) for segment in segments)
        if self.guidance is not None:
            counters["failed_priors"] += sum(episode.failed_priors for episode in episodes)
        for segment in self.delayed.push(self.alter(segments) if self.alter else segments):
            self.replay.add(segment)
            for name in ("wm_turns", "llm_turns"):
                self.owed[name] += len(segment.actions)
        metrics = collected_figures(episodes)
        if len(self.games) > 1:
            for game, played in self.played:
                rewards = [episode.reward for episode in played if episode.segment is not None]
                metrics[f"collector_iter/{game.name}/reward_mean"] = mean(rewards)
        return metrics

    def _learn(self, step: int) -> dict[str, float]:
        """Do the step's updates of both halves; returns means over the updates."""
        settings, guidance = self.settings, self.guidance
        due = updates(settings, self.owed, step)
        if guidance is None or not due.language:
            metrics = self._learn_world(step, due.world)
        else:
            random = generator(settings.seed, "language", step)
            draw = partial(guidance.lessons, self.memory, due.language, self.learner, random)
            # In `parallel` both learn from what they were at the step's beginning.
            is_parallel = _learns_language(settings) and settings.phase == "parallel"
            lessons = draw() if is_parallel else None
            metrics = self._learn_world(step, due.world)
            metrics |= guidance.learn(draw() if lessons is None else lessons)
        self.owed |= counted(settings, self.owed, due)
        return metrics

    def _learn_world(self, step: int, count: int) -> dict[str, float]:
        if not count:
            return {}
        seed = self.settings.seed
        random = generator(seed, "learn", step)
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(derive_seed(seed, "dropout", step))
            rows = [self.learner.learn(self.replay, random) for _ in range(count)]
        for game in self.games:
            game.actor.imagination.refresh()
        metrics = {"train/updates": float(self.learner.updates)}
        for name in rows[0]:
            shown = f"wm_{name}_loss" if name in _LOSSES else name
            metrics[f"train/{shown}"] = mean([row[name] for row in rows])
        return metrics

    def _remember_order(self) -> None:
        """Note the texts and commands of whole steps: a resumed run must find the same order."""
        self.order = (len(self.texts), {game.env: game.commands for game in self.games})

    def save(self, folder: Path) -> None:
        """Write both halves, what is remembered, and the policy that plays."""
        count, commands = self.order
        self.learner.save(folder / "learner.pt")
        write_tensors(folder / "replay.pt", self.replay.state())
        origins = [segment.origin.plain() for segment in self.replay.segments]
        write_tensors(folder / "memory.pt", {"margins": origins, "waiting": self.delayed.state()})
        vectors = {text: vector for text, vector in self.texts.vectors.items() if text < count}
        torch.save(vectors, folder / "vectors.pt")
        state = {
            "counters": self.counters,
            "owed": self.owed,
            "texts": self.texts.strings()[:count],
            "commands": commands,
        }
        write_json(folder / "run.json", state)
        policy = folder / "policy"
        write_json(policy / "config.json", self.settings.resolved(), indent=1)
        torch.save(self.learner.model.state_dict(), policy / "model.pt")
        listed = {env: list(map(self.texts.string, texts)) for env, texts in commands.items()}
        write_atomic(policy / "commands.json", json.dumps(listed))
        if self.guidance is not None:
            self.guidance.save(folder)

    def _load(self, resumed: Path) -> Mapping[str, Sequence[int]]:
        """Take over a checkpoint; returns the commands that each game's searches knew."""
        self.learner.load(resumed / "learner.pt")
        state = read_json(resumed / "run.json")
        for text in state["texts"]:
            self.texts.intern(text)
        self.texts.vectors.update(torch.load(resumed / "vectors.pt", weights_only=True))
        waiting = _load_replay(self.replay, resumed)
        if self.settings.off_policy:
            self.delayed.load_state(waiting)
        if self.guidance is not None:
            self.guidance.load(resumed)
        self.counters |= {name: state["counters"][name] for name in self.counters}
        self.owed.update(state["owed"])
        commands: Mapping[str, Sequence[int]] = state["commands"]
        return commands


class PriorZeroTrainer(UniZeroTrainer):
    """Trains PriorZero: UniZero with a language model at the root of every search."""

    Settings = PriorZeroSettings

    def _guide(self, source: str) -> Guidance:
        assert isinstance(self.settings, PriorZeroSettings)
        kind = SearchGuidance if self.settings.language_learner else Guidance
        return kind(self.settings, source)


def _load_replay(replay: Replay, folder: Path) -> Any:
    """Fill ``replay`` from a checkpoint; return the state of the batches that wait to enter it."""
    saved = read_tensors(folder / "memory.pt")
    origins = [Origin.of(*origin) for origin in saved["margins"]]
    replay.load_state(read_tensors(folder / "replay.pt"), origins)
    return saved.get("waiting")


def read_episodes(run: Path) -> Iterator[dict[str, Any]]:
    """Yield the episodes in the replay of a run's newest checkpoint as plain values, oldest first.

    Raises:
        ConfigError: the run has no checkpoint with a replay.
    """
    newest = checkpoint.newest(run / "checkpoints")
    if newest is None or not (newest / "replay.pt").is_file():
        raise ConfigError(
            f"{run} has no checkpoint of unizero, priorzero or priorzero-ppo. Name the folder "
            "that such a run was given as --out"
        )
    strings = read_json(newest / "run.json")["texts"]
    replay = Replay(Texts(1), ReplaySettings())
    _load_replay(replay, newest)
    for segment in replay.segments:
        yield {
            "env": segment.origin.env,
            "seed": segment.origin.env_seed,
            "states": [strings[state] for state in segment.observations],
            "actions": [strings[action] for action in segment.actions],
            "rewards": segment.rewards,
            "commands": [[strings[command] for command in listed] for listed in segment.lists],
            "visits": [shares.tolist() for shares in segment.visits],
            "terminated": segment.terminated,
        }


class Updates(NamedTuple):
    """How many updates each half does in a step."""

    world: int
    language: int


def collects(settings: UniZeroSettings, counters: Mapping[str, float]) -> bool:
    """Return whether the next step plays; otherwise it is the language model's alone.

    Of the counters, ``wm_turns`` and ``llm_turns`` are turns that a half has not learned from yet,
    ``stretch`` the world model's updates since the language model last learned in phase
    ``alternating``. Where the language model takes several updates at once (the rollouts of
    ``priorzero-ppo``), ``llm_owed`` are those that it is behind its share by, so that over many
    steps the share is what was asked for.
    """
    if not _learns_language(settings) or settings.phase != "alternating":
        return True
    if counters["stretch"] < settings.phase_updates:
        return True
    at_once = settings.updates_per_rollout
    return at_once > 0 and _whole(at_once, counters["llm_owed"]) == 0


def updates(settings: UniZeroSettings, counters: Mapping[str, float], step: int = 0) -> Updates:
    """Return what is learned in ``step``, whose turns are counted already.

    A half is due every `wm_every` or `llm_every` steps. It then learns at least once if there are
    turns to learn from. A language model that takes several updates at once waits until it is
    behind by so many.
    """
    world_turns = 0 if step % settings.wm_every else counters["wm_turns"]
    world = _rounded(world_turns * settings.replay_ratio)
    if not _learns_language(settings):
        return Updates(world, 0)
    odds, at_once = _odds(settings), settings.updates_per_rollout
    if not collects(settings, counters):
        if at_once:
            return Updates(0, _whole(at_once, counters["llm_owed"]))
        return Updates(0, _rounded(settings.phase_updates * odds))
    if settings.phase == "alternating" or step % settings.llm_every:
        return Updates(world, 0)
    if at_once:
        return Updates(world, _whole(at_once, counters["llm_owed"] + odds * world))
    return Updates(world, _rounded(counters["llm_turns"] * settings.replay_ratio * odds))


def counted(
    settings: UniZeroSettings, counters: Mapping[str, float], done: Updates
) -> dict[str, float]:
    """Return the counters that change when ``done`` has been done."""
    changed: dict[str, float] = {}
    if isinstance(settings, GuidedSettings) and settings.updates_per_rollout:
        owed = counters["llm_owed"] + _odds(settings) * done.world - done.language
        changed["llm_owed"] = owed
    if not collects(settings, counters):
        return changed | {"stretch": 0, "llm_turns": 0}
    if done.world:
        changed |= {"wm_turns": 0, "stretch": counters["stretch"] + done.world}
    if done.language:
        changed["llm_turns"] = 0
    return changed


def _learns_language(settings: UniZeroSettings) -> TypeGuard[GuidedSettings]:
    return isinstance(settings, GuidedSettings) and settings.trains_language


def _odds(settings: GuidedSettings) -> float:
    """Return the language model's updates for each of the world model's."""
    return (1 - settings.wm_llm_ratio) / settings.wm_llm_ratio


def _whole(size: int, owed: float) -> int:
    """Return as many of the updates that are owed as make up whole rollouts of ``size``."""
    return size * max(math.floor(owed / size + _ROUNDING), 0)


def _rounded(number: float) -> int:
    return max(1, round(number)) if number > 0 else 0
