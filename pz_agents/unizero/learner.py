"""What a run with a latent world model learns and stores, apart from any language model.

Its files in a checkpoint have the model, its target, the optimizer, the texts, the replay buffer
and the run's counters.
"""

import contextlib
import json
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import torch

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.collector import PARTIAL_LISTS, Collector, Played, mean
from pz_agents.acting.policy_files import find_start
from pz_agents.acting.reward_scales import RewardScales
from pz_agents.training._run_files import read_json, write_json, write_tensors
from pz_agents.unizero.base_method import make_method
from pz_agents.unizero.delay import DelayedBatches
from pz_agents.unizero.policy_files import load_start, make_world_model
from pz_agents.unizero.replay_files import load_replay
from pz_agents.unizero.schedule import Schedule
from pz_agents.unizero.segments import make_segment
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.replay import Replay, Segment
from pz_envs.catalog import find
from pz_envs.files import write_atomic
from pz_envs.seeding import derive_seed, generator

Alter = Callable[[list[Segment]], list[Segment]]

_LOSSES = (
    *("total", "latent", "reward", "value", "policy", "outcome"),
    *("imagined_value", "imagined_reward"),
)


class LatentLearner:
    """Holds the world model and its replay buffer, and trains it.

    Args:
        schedule: counts the turns that enter the replay buffer, and is saved with it.
        is_resumed: ``load`` will be called, so nothing is taken from `start_from`.
        alter: changes a step's episodes before they are stored, for control experiments.

    Attributes:
        method: which search plays, and which targets the model gets; see ``base_method.py``.
        world: the network, its target and its optimizer.
        texts: the number of each observation and command.
    """

    def __init__(
        self,
        settings: LatentSettings,
        schedule: Schedule,
        *,
        is_resumed: bool,
        alter: Alter | None = None,
    ) -> None:
        torch.set_num_threads(settings.threads)
        self._settings, self._schedule = settings, schedule
        self._alter = alter
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(derive_seed(settings.seed, "weights"))
            model, self.texts = make_world_model(settings)
        self.method = make_method(settings)
        if not is_resumed and (start := find_start(settings)):
            load_start(model, start, settings)
            self.method.start_from(start)
        self.world = self.method.learner(model, settings.learner)
        self.replay = Replay(self.texts, settings.replay)
        self._delayed = DelayedBatches(self.texts, settings.off_policy)
        self._scales = RewardScales()
        self._text_count = 0
        self._commands: dict[str, Sequence[int]] = {}

    def store(self, collected: Sequence[Sequence[Played]]) -> dict[str, float]:
        """Give each game's whole episodes their targets, and store them; return metrics.

        With `off_policy`, they wait for some steps before they enter the replay buffer.
        """
        episodes = [episode for played in collected for episode in played]
        whole = [episode for episode in episodes if episode.error is None]
        if self._settings.normalize_rewards:
            whole = self._scales.normalize_episodes(collected)
        segments = list(map(make_segment, whole))
        if self._alter:
            segments = self._alter(segments)
        self._add_to_replay(self._delayed.push(self.method.add_targets(segments, whole)))
        return self.method.after_collection(episodes, self.world)

    def release_delayed(self) -> None:
        """Add the waiting episodes to the replay buffer that the next ``store`` would add."""
        self._add_to_replay(self._delayed.pop_due())

    def _add_to_replay(self, segments: Sequence[Segment]) -> None:
        for segment in segments:
            self.replay.add(segment)
            self._schedule.add_turns(len(segment.actions))

    def update(self, step: int, count: int) -> dict[str, float]:
        """Take ``count`` updates of the world model, and return their mean metrics."""
        if not count:
            return {}
        seed = self._settings.seed
        rng = generator(seed, "learn", step)
        self.method.before_updates(self.replay, self.texts)
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(derive_seed(seed, "dropout", step))
            updates = self.method.plan_updates(count, self.world.model, self.replay)
            rows = [self.world.learn(self.replay, rng) for _ in updates]
        self.method.after_updates()
        metrics = {"train/updates": float(self.world.updates)}
        for name in rows[0]:
            shown = f"wm_{name}_loss" if name in _LOSSES else name
            metrics[f"train/{shown}"] = mean([row[name] for row in rows])
        return metrics

    def open_games(
        self, make_actor: Callable[..., BaseActor], stack: contextlib.ExitStack
    ) -> list[Collector]:
        """Open the run's games, which ``stack`` closes. ``make_actor`` takes a game's id first."""
        games = []
        for number, env in enumerate(self._settings.games):
            env_id = find(env).id
            known = self._commands.get(env_id, ())
            games.append(Collector(env, number, self._settings, partial(make_actor, env_id), known))
            stack.callback(games[-1].close)
        return games

    def build_collecting_actor(self, env: str, **kwargs: Any) -> BaseActor:
        """Build the actor that plays the training episodes of the game ``env``."""
        player, slots = self.world.player, self._settings.slots
        return self.method.collecting_actor(player, self.texts, env, slots=slots, **kwargs)

    def remember_order(self, games: Sequence[Collector]) -> None:
        """Note the texts and commands of whole steps: a resumed run must find the same order."""
        self._text_count = len(self.texts)
        self._commands = {game.env: game.commands for game in games}

    def save(self, folder: Path, counters: Mapping[str, int]) -> None:
        """Write the model, its optimizer, the replay buffer and the run's ``counters``."""
        count, commands = self._text_count, self._commands
        self.world.save(folder / "learner.pt")
        write_tensors(folder / "replay.pt", self.replay.state())
        origins = [segment.origin.plain() for segment in self.replay.segments]
        write_tensors(folder / "memory.pt", {"margins": origins, "waiting": self._delayed.state()})
        vectors = {text: vector for text, vector in self.texts.vectors.items() if text < count}
        torch.save(vectors, folder / "vectors.pt")
        state: dict[str, Any] = {
            "counters": counters,
            "owed": self._schedule.state(),
            "texts": self.texts.strings()[:count],
            "commands": commands,
        }
        if self._settings.normalize_rewards:
            state["reward_scales"] = self._scales.largest
        write_json(folder / "run.json", state | self.method.save(folder, self.texts, count))
        policy = folder / "policy"
        write_json(policy / "config.json", self._settings.resolved(), indent=1)
        torch.save(self.world.player.state_dict(), policy / "model.pt")
        listed = {env: list(map(self.texts.string, texts)) for env, texts in commands.items()}
        write_atomic(policy / "commands.json", json.dumps(listed))

    def load(self, resumed: Path, counters: dict[str, int]) -> None:
        """Take over a checkpoint, before ``open_games``. ``counters`` get their stored values."""
        self.world.load(resumed / "learner.pt")
        state = read_json(resumed / "run.json")
        self.method.load(resumed, state, self.texts)
        self.texts.vectors.update(torch.load(resumed / "vectors.pt", weights_only=True))
        # A user's game has its file's path in its id, so games are matched by their order.
        games = dict.fromkeys(find(env).id for env in self._settings.games)
        renamed = dict(zip(state["commands"], games, strict=False))
        waiting = load_replay(self.replay, resumed, renamed)
        if self._settings.off_policy:
            self._delayed.load_state(waiting, renamed)
        names = [*counters, *({PARTIAL_LISTS} & state["counters"].keys())]
        counters |= {name: state["counters"][name] for name in names}
        self._scales = RewardScales(state.get("reward_scales", []))
        self._schedule.load_state(state["owed"])
        self._commands = {game: state["commands"][stored] for stored, game in renamed.items()}
