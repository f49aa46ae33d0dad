"""A latent world model's training step: collect episodes, add them to the replay, update.

A checkpoint holds the model, its target, the optimizer, the texts, the replay and the counters.
Failed episodes are counted. The run ends only after several collections in a row without one whole
episode.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar

import torch

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import PARTIAL_LISTS, Collector, mean
from pz_agents.acting.evaluation import evaluate
from pz_agents.acting.policy_files import policy_folder
from pz_agents.acting.reward_scales import RewardScales
from pz_agents.acting.root_prior import RootPrior
from pz_agents.acting.trainer import CollectingTrainer
from pz_agents.acting.warm_start.actor import WarmPrior
from pz_agents.acting.warm_start.phase import WarmStart
from pz_agents.training._run_files import read_json, write_json, write_tensors
from pz_agents.types import Trajectory
from pz_agents.unizero.base_method import make_method
from pz_agents.unizero.delay import DelayedBatches
from pz_agents.unizero.policy_files import load_start, make_world_model
from pz_agents.unizero.replay_files import load_replay
from pz_agents.unizero.schedule import Schedule
from pz_agents.unizero.segments import make_segment
from pz_agents.unizero.settings import LatentSettings
from pz_agents.unizero.trained_agent import TrainedAgent
from pz_agents.worldmodel.network import device_names
from pz_agents.worldmodel.replay import Replay, Segment
from pz_agents.worldmodel.texts import Texts
from pz_envs.catalog import find
from pz_envs.errors import ConfigError
from pz_envs.files import write_atomic
from pz_envs.seeding import derive_seed, generator

Alter = Callable[[list[Segment]], list[Segment]]


_LOSSES = (
    *("total", "latent", "reward", "value", "policy", "outcome"),
    *("imagined_value", "imagined_reward"),
)


class LatentTrainer(CollectingTrainer):
    """Trains a world model on episodes that its own search plays; ``method`` says which search.

    ``alter`` changes a step's episodes before they enter the replay, for control experiments.
    PriorZero's trainers add a language model in ``_start_prior`` and ``_update``.
    """

    Settings: ClassVar[Any] = LatentSettings

    settings: LatentSettings

    def __init__(
        self,
        settings: LatentSettings,
        folder: Path,
        resumed: Path | None,
        *,
        alter: Alter | None = None,
    ) -> None:
        super().__init__()
        torch.set_num_threads(settings.threads)
        self.settings, self.folder, self.alter = settings, folder, alter
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(derive_seed(settings.seed, "weights"))
            model, self.texts = make_world_model(settings)
        start = policy_folder(Path(settings.start_from)) if settings.start_from else None
        self.method = make_method(settings)
        if start and not resumed:
            load_start(model, start, settings)
            self.method.start_from(start)
        if settings.warm_start:
            self.warm_start = WarmStart(settings, settings.warm_start, resumed, start)
        self._scales = RewardScales()
        self.learner = self.method.learner(model, settings.learner)
        self.replay = Replay(self.texts, settings.replay)
        self.delayed = DelayedBatches(self.texts, settings.off_policy)
        self.schedule = Schedule(settings)
        self.prior: RootPrior | None = None
        self.lone_prior: RootPrior | None = None  # plays alone, where that is not `prior`
        self.searches_with_prior = False
        with contextlib.ExitStack() as stack:
            self._start_prior(stack, start, resumed=resumed is not None)
            commands = self._load(resumed) if resumed else {}
            prior = self.prior if self.searches_with_prior else None
            for number, env in enumerate(settings.games):
                known = commands.get(find(env).id, ())
                collecting = partial(self._collecting_actor, find(env).id, prior=prior)
                game = Collector(env, number, settings, collecting, known)
                stack.callback(game.close)
                self.games.append(game)
            self._opened = stack.pop_all()
        self._remember_order()

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Raise where an environment, the device or the function `eval_metrics` does not exist."""
        CollectingTrainer.check(settings, plays=plays)
        # `device_names` starts CUDA, which must wait until a run on Ray knows its own GPU.
        known = ("auto", "cpu", "cuda") if torch.cuda.device_count() else ("auto", "cpu")
        if settings.device not in known and settings.device not in device_names():
            raise ConfigError(
                f"`device` is {settings.device}, and this machine has {', '.join(device_names())}. "
                "Set one of these; `pz-agents doctor gpu` says why a GPU is not seen"
            )

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> TrainedAgent:
        """Return the agent that plays what was learned, from a run's or a policy's folder."""
        return TrainedAgent(folder=str(folder), **kwargs)

    def _learn(self, step: int) -> dict[str, float]:
        """Add the episodes to the replay, take the updates that are due and return the metrics."""
        metrics = self._store(step) if self.played else {}
        metrics |= self._update(step)
        self.method.after_step(self.replay)
        self._remember_order()
        return metrics

    def list_caveats(self) -> list[str]:
        """Say which parts of the agent do not play."""
        return super().list_caveats() or self.method.list_caveats()

    def has_converged(self) -> bool:
        """Return whether the run has stopped gaining."""
        has_ended = self.warm_start is not None and self.warm_start.has_search_ended
        return has_ended and self.settings.stop_early

    def evaluate(self) -> tuple[dict[str, float], float]:
        """Play held-out episodes; with a prior, also with each model alone."""
        metrics, score = evaluate(
            self.games,
            lambda **kwargs: self._choose_player(self._actor(**kwargs)),
            self.prior,
            mixed=self.searches_with_prior,
            eval_metrics=self.settings.eval_metrics,
            lone_prior=self.lone_prior,
            needs_prior=self.settings.improves,
        )
        self._remember_order()
        return metrics, score

    def play_held_out(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play held-out episodes of each game; the run's texts stay as they are."""
        played = []
        for game in self.games:
            played += game.play_held_out(self._choose_player(self._build_search(game)), numbers)
        return played

    def _build_search(self, game: Collector) -> BaseActor:
        texts = self.texts.blank()
        return self._actor(
            texts,
            explore=False,
            commands=[texts.intern(self.texts.string(number)) for number in game.commands],
            prior=self.prior if self.searches_with_prior else None,
        )

    def close(self) -> None:
        """Close the environments, and end what ``_start_prior`` started."""
        self._opened.close()

    def _start_prior(
        self, stack: contextlib.ExitStack, start: Path | None, *, resumed: bool
    ) -> None:
        """Set ``prior`` in a subclass that has one; ``start`` is the policy of `start_from`."""

    def _actor(self, texts: Texts | None = None, **kwargs: Any) -> BaseActor:
        texts = self.texts if texts is None else texts
        return self.method.actor(self.learner.player, texts, **self._complete(kwargs))

    def _collecting_actor(self, env: str, **kwargs: Any) -> BaseActor:
        player = self.learner.player
        return self.method.collecting_actor(player, self.texts, env, **self._complete(kwargs))

    def _complete(self, kwargs: dict[str, Any]) -> dict[str, Any]:
        """Return an actor's arguments with its slots, and with the warm start as its prior."""
        if self.warm_start:
            kwargs = kwargs | {"prior": WarmPrior(self.warm_start.policy)}
        return kwargs | {"slots": self.settings.slots}

    def _store(self, step: int) -> dict[str, float]:
        """Remember the whole episodes and return metrics of them all."""
        whole, metrics = self._count_collection(step)
        if self.settings.normalize_rewards:
            whole = self._scales.normalize_episodes([played for _, played in self.played])
        segments = list(map(make_segment, whole))
        if self.prior is not None:
            self.counters["failed_priors"] += sum(episode.failed_priors for episode in whole)
        segments = self.method.add_targets(self.alter(segments) if self.alter else segments, whole)
        for segment in self.delayed.push(segments):
            self.replay.add(segment)
            self.schedule.add_turns(len(segment.actions))
        return metrics | self.method.after_collection(self._played, self.learner)

    def _update(self, step: int) -> dict[str, float]:
        """Take the updates that are due in ``step`` and return their mean metrics."""
        due = self.schedule.due(step)
        metrics = self._learn_world(step, due.world)
        self.schedule.record(due)
        return metrics

    def _learn_world(self, step: int, count: int) -> dict[str, float]:
        if not count:
            return {}
        seed = self.settings.seed
        random = generator(seed, "learn", step)
        self.method.before_updates(self.replay, self.texts)
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(derive_seed(seed, "dropout", step))
            updates = self.method.plan_updates(count, self.learner.model, self.replay)
            rows = [self.learner.learn(self.replay, random) for _ in updates]
        self.method.after_updates()
        metrics = {"train/updates": float(self.learner.updates)}
        for name in rows[0]:
            shown = f"wm_{name}_loss" if name in _LOSSES else name
            metrics[f"train/{shown}"] = mean([row[name] for row in rows])
        return metrics

    def _remember_order(self) -> None:
        """Note the texts and commands of whole steps: a resumed run must find the same order."""
        self.order = (len(self.texts), {game.env: game.commands for game in self.games})

    def save(self, folder: Path) -> None:
        """Write the world model, its optimizer, the replay and the counters."""
        count, commands = self.order
        self.learner.save(folder / "learner.pt")
        write_tensors(folder / "replay.pt", self.replay.state())
        origins = [segment.origin.plain() for segment in self.replay.segments]
        write_tensors(folder / "memory.pt", {"margins": origins, "waiting": self.delayed.state()})
        vectors = {text: vector for text, vector in self.texts.vectors.items() if text < count}
        torch.save(vectors, folder / "vectors.pt")
        state = {
            "counters": self.counters,
            "owed": self.schedule.state(),
            "texts": self.texts.strings()[:count],
            "commands": commands,
        }
        if self.settings.normalize_rewards:
            state["reward_scales"] = self._scales.largest
        if self.warm_start:
            self.warm_start.save(folder)
        write_json(folder / "run.json", state | self.method.save(folder, self.texts, count))
        policy = folder / "policy"
        write_json(policy / "config.json", self.settings.resolved(), indent=1)
        self._record_turn_limit(self.settings, policy)
        torch.save(self.learner.player.state_dict(), policy / "model.pt")
        listed = {env: list(map(self.texts.string, texts)) for env, texts in commands.items()}
        write_atomic(policy / "commands.json", json.dumps(listed))

    def _load(self, resumed: Path) -> Mapping[str, Sequence[int]]:
        """Take over a checkpoint; returns the commands that each game's searches knew."""
        self.learner.load(resumed / "learner.pt")
        state = read_json(resumed / "run.json")
        self.method.load(resumed, state, self.texts)
        self.texts.vectors.update(torch.load(resumed / "vectors.pt", weights_only=True))
        # A user's game has its file's path in its id, so games are matched by their order.
        games = dict.fromkeys(find(env).id for env in self.settings.games)
        renamed = dict(zip(state["commands"], games, strict=False))
        waiting = load_replay(self.replay, resumed, renamed)
        if self.settings.off_policy:
            self.delayed.load_state(waiting, renamed)
        names = [*self.counters, *({PARTIAL_LISTS} & state["counters"].keys())]
        self.counters |= {name: state["counters"][name] for name in names}
        self._scales = RewardScales(state.get("reward_scales", []))
        self.schedule.load_state(state["owed"])
        return {game: state["commands"][stored] for stored, game in renamed.items()}
