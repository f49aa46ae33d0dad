"""Collects episodes with an actor, many at once.

All slots step, all are waited for, and one search answers them all. So the results do not depend on
how fast an environment is. An episode whose environment breaks or hangs is reported as failed. Its
slot gets a new environment, and the other episodes go on.
"""

import itertools
import logging
import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from queue import Empty
from typing import Any

import numpy as np

from pz_agents.acting.actor import ActorAgent, BaseActor, Choice, Position
from pz_agents.acting.root_prior import Arrival, GameKind
from pz_agents.acting.settings import PlaySettings
from pz_agents.config import EpisodeCount
from pz_agents.policy_records.evaluation import evaluation_of_settings
from pz_agents.policy_records.play import drop_task_draw
from pz_agents.policy_records.trained_tasks import episode_key, task_key
from pz_agents.rollout.activity import count_episode, count_turn, note_reward
from pz_agents.rollout.episode import EnvSlot, Finished, InlineSlot, KeptSlots
from pz_agents.rollout.evaluate import evaluate
from pz_agents.rollout.evaluation import Evaluation
from pz_agents.rollout.global_random import GlobalRandomWatch
from pz_agents.rollout.set_aside import SetAside, set_tasks_aside
from pz_agents.types import Trajectory
from pz_envs import catalog
from pz_envs.errors import ConfigError, DataError, InfraError
from pz_envs.seeding import derive_seed, generator, quick_generator
from pz_envs.textenv import has_partial_list

HUNG_SECONDS = 600.0
"""An operation of an environment that takes longer is a failure."""

MAX_EMPTY_COLLECTIONS = 3
"""Collections in a row without one whole episode, after which a run gives up."""

COUNTERS = ("env_steps", "episodes", "failed_episodes", "barren_collections")
PARTIAL_LISTS = "partial_lists"
"""A further counter, of the runs in which a list of commands has taken too long."""

MakeActor = Callable[..., BaseActor]
"""Makes an actor of the keyword arguments ``explore``, ``commands``, ``prior`` and ``alone``."""


_logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, eq=False)
class Played:
    """A collected episode; a failed one has a reason in ``error`` and nothing else.

    positions: [L + 1], whose ``prior_input`` has the texts. choices: [L].
    rewards: [L] as `learns_from` says. values: [L] what the search expected.
    reward: their sum or, in a game without a score, the sum of the game's rewards.
    env, env_seed: the game's id and what decided the episode.
    success: None where the environment tells no maximum. won: whether it told of a win, even so.
    statistics: means over its turns of what the searches said.
    failed_priors: turns that the language model was asked about and gave no scores for.
    partial_lists: turns that were played with a list that had taken too long.
    """

    positions: tuple[Position, ...] = ()
    choices: tuple[Choice, ...] = ()
    rewards: tuple[float, ...] = ()
    values: tuple[float, ...] = ()
    reward: float = 0.0
    terminated: bool = False
    env: str = ""
    env_seed: int = 0
    success: bool | None = False
    statistics: Mapping[str, float] = field(default_factory=dict)
    error: str | None = None
    failed_priors: int = 0
    partial_lists: int = 0
    won: bool = False


@dataclass(slots=True, eq=False)
class _Live:
    """An episode that is being played; ``key`` names its generators, ``turns`` is its limit."""

    number: int
    key: str
    env_seed: int
    turns: int
    explores: bool
    position: Position | None = None
    score: float = 0.0
    paid: float = 0.0
    partial_lists: int = 0
    positions: list[Position] = field(default_factory=list)
    choices: list[Choice] = field(default_factory=list)
    rewards: list[float] = field(default_factory=list)


class _Quota:
    """Hands out the ``episodes`` of a step or, unless they are 0, its ``turns``."""

    def __init__(self, episodes: int, turns: int, max_turns: int) -> None:
        self.most_episodes = turns or episodes
        self._counts_turns, self._max_turns = turns > 0, max_turns
        self._left = self.most_episodes

    def deduct(self, episodes: Sequence[Played]) -> None:
        """Count episodes that the step has played already."""
        self._left -= sum(len(one.choices) if self._counts_turns else 1 for one in episodes)

    def reserve(self, *, is_alone: bool) -> int:
        """Return the turn limit of a new episode, or 0 where none may begin now.

        An episode gets less than `max_turns` only when no other can give turns back.
        """
        if not self._counts_turns:
            self._left -= 1
            return self._max_turns if self._left >= 0 else 0
        turns = min(self._max_turns, self._left) if is_alone or self._left >= self._max_turns else 0
        self._left -= turns
        return turns

    def give_back(self, turns: int) -> None:
        """Take back turns that an episode does not use."""
        self._left += turns if self._counts_turns else 0


class Collector:
    """One game of a run: its environments, and the commands offered below its roots.

    Several games share models, texts and replay; each has an actor of its own, so that what is
    imagined in one game offers no command of another. It begins with the ``commands`` (by number)
    that a checkpoint has.

    Attributes:
        env: its full id.
        name: its short name, for metrics.
        actor: plays while collecting.
        held_out: the environments that evaluations keep open.
        collected_tasks: the keys of the training tasks that were played since it was cleared.
        evaluated_tasks: those of the last evaluation.
    """

    def __init__(
        self,
        env: str,
        number: int,
        settings: PlaySettings,
        make_actor: MakeActor,
        commands: Sequence[int],
    ) -> None:
        row = catalog.find(env)
        self.env, self.name = row.id, row.id.rpartition("/")[2].partition("-v")[0]
        self.metric = row.metric
        self._number, self._settings = number, settings
        kwargs = {"admissible_commands": True, **settings.env_kwargs}
        self._make_env = partial(catalog.make_env, purpose="train", **kwargs)
        self._attempts = catalog.split_attempts(env, kwargs)[0]
        self._set_aside: SetAside | None = None
        if settings.eval_tasks == "set_aside" and settings.eval_episodes:
            self._set_aside = set_tasks_aside(self._make_env, self.env, settings.eval_episodes)
        self._collecting, self.held_out = KeptSlots(), KeptSlots()
        self.actor = make_actor(explore=True, commands=commands)
        self._random = GlobalRandomWatch()
        self.collected_tasks: set[str] = set()
        self.evaluated_tasks: set[str] = set()

    @property
    def commands(self) -> tuple[int, ...]:
        """The commands that its searches know."""
        return self.actor.commands

    @property
    def evaluation(self) -> Evaluation:
        """How held-out episodes are played now; the turn limit may have grown."""
        turns = self.actor.turn_limit
        return evaluation_of_settings(self._settings.resolved(), env=self.env, turns=turns)

    def close(self) -> None:
        """Close the environments."""
        self._collecting.close()
        self.held_out.close()

    def evaluate(self, actor: BaseActor) -> list[Trajectory]:
        """Play the held-out or the set-aside episodes, the same ones every time."""
        if self._set_aside is None:
            episodes = self.play_held_out(actor, self._settings.eval_episodes)
        else:
            how = {"make": self._make_env, "first_seed": self._set_aside.first_seed, "kept": None}
            episodes = self.play_held_out(actor, self._set_aside.episodes, **how)
        self.evaluated_tasks = set(map(episode_key, episodes))
        return episodes

    def play_held_out(
        self, actor: BaseActor, count: EpisodeCount | Sequence[int], **how: Any
    ) -> list[Trajectory]:
        """Play the first ``count`` held-out episodes, or those of these numbers, in their order."""
        slots, evaluation = self._settings.slots, self.evaluation
        finite_kwargs = drop_task_draw(self.env, evaluation.env_kwargs)
        is_other_game = count == "all" and finite_kwargs != evaluation.env_kwargs
        if is_other_game:
            evaluation = evaluation.model_copy(update={"env_kwargs": finite_kwargs})
        result = evaluate(
            ActorAgent(actor.texts, lambda env: actor, slots=slots),
            evaluation,
            count,
            concurrency=slots,
            together=True,  # a resumed run must number new texts in the same order
            **{"kept": None if is_other_game else self.held_out} | how,
        )
        return list(result.episodes)

    def collect(
        self,
        step: int,
        actor: BaseActor | None = None,
        spent: Sequence[Played] = (),
        episodes: int = 0,
    ) -> list[Played]:
        """Play the episodes of a step and return them in their order.

        Args:
            step: decides the tasks.
            actor: plays in place of the game's own.
            spent: episodes that have used a part of the step's budget.
            episodes: that budget, in place of the settings'.
        """
        settings, actor = self._settings, actor or self.actor
        turns = self._attempts * actor.training_turns
        quota = _Quota(settings.episodes_per_step, settings.turns_per_step, turns)
        if episodes:
            quota = _Quota(episodes, 0, turns)
        quota.deduct(spent)
        tasks = (
            (f"step{step}/episode{task}", derive_seed(settings.seed, "collect", step, task) % 2**31)
            for task in itertools.count(self._number * quota.most_episodes)
        )
        if set_aside := self._set_aside:
            tasks = ((key, set_aside.avoid(seed)) for key, seed in tasks)
        return self._play(actor, quota, tasks, explores=True)

    def play_tasks(self, actor: BaseActor, seeds: Sequence[int]) -> list[Played]:
        """Play the training tasks with these seeds as an evaluation would, without exploration."""
        quota = _Quota(len(seeds), 0, self._attempts * actor.turn_limit)
        return self._play(actor, quota, ((f"task{seed}", seed) for seed in seeds), explores=False)

    def _play(
        self, actor: BaseActor, quota: _Quota, tasks: Iterator[tuple[str, int]], *, explores: bool
    ) -> list[Played]:
        """Play ``tasks``, each a key and the game's seed, until the ``quota`` is used up."""
        settings, slots = self._settings, self._open_slots(actor, quota.most_episodes)
        played: list[Played] = []
        live: dict[int, _Live] = {}
        limit = actor.training_turns if explores else actor.turn_limit
        while True:
            for place, slot in enumerate(slots):
                if place not in live and (turns := quota.reserve(is_alone=not live)):
                    key, env_seed = next(tasks)
                    live[place] = _Live(len(played), key, env_seed, turns, explores)
                    played.append(Played())
                    self._random.add(self.env, is_alone=len(live) == 1)
                    slot.begin(self.env, env_seed, None, turns=limit)
            if not live:
                self._random.stop()  # a user's prior learns next
                if shows_score(self.env, [gain for episode in played for gain in episode.rewards]):
                    return [replace(episode, reward=sum(episode.rewards)) for episode in played]
                return played
            answers = self._gather(live)
            with self._random.paused():
                answers |= self._add_proposals(actor, live, answers)
            for place, episode in sorted(live.items()):
                reserved = episode.turns
                ended = self._take(actor, place, episode, answers[place])
                quota.give_back(reserved - episode.turns)
                if ended is not None:
                    played[live.pop(place).number] = ended
                    count_episode(len(episode.choices))
            ready = [episode for _, episode in sorted(live.items())]
            positions = [episode.position for episode in ready if episode.position is not None]
            rngs = [
                quick_generator(settings.seed, episode.key, len(episode.choices))
                for episode in ready
            ]
            with self._random.paused():
                choices = actor.choose(positions, rngs)
            for episode, position, choice in zip(ready, positions, choices, strict=True):
                episode.positions.append(choice.position or position)
                episode.choices.append(choice)
                slots[position.slot].step(actor.texts.string(choice.command))
                count_turn()

    def _open_slots(self, actor: BaseActor, episodes: int) -> list[EnvSlot]:
        """Return the slots in which ``actor`` plays so many ``episodes``."""
        slots = self._collecting.idle
        # A user's game may hang, or wait for a server, so it keeps its threads.
        is_inline = actor.plays_inline and self.env.startswith("pz/")
        if slots and isinstance(slots[0], InlineSlot) != is_inline:
            self._collecting.close()
        if is_inline and not slots:
            slots.append(InlineSlot(self._make_env, self._collecting.outbox))
        while not is_inline and len(slots) < min(self._settings.slots, episodes):
            slots.append(self._new_slot())
        return slots

    def _new_slot(self) -> EnvSlot:
        return EnvSlot(self._make_env, self._collecting.outbox)

    def _gather(self, live: Mapping[int, _Live]) -> dict[int, Finished | None]:
        """Wait for every live slot; None where there was no answer in time."""
        slots = self._collecting.idle
        places = {slots[place]: place for place in live}
        answers: dict[int, Finished | None] = {}
        deadline = time.monotonic() + HUNG_SECONDS
        while len(answers) < len(live):
            try:
                timeout = max(0.0, deadline - time.monotonic())
                finished = self._collecting.outbox.get(timeout=timeout)
            except Empty:
                break
            if finished.slot in places:
                answers[places[finished.slot]] = finished
        for place in live.keys() - answers.keys():
            # A thread cannot be killed: it is left alone and another slot takes its place.
            slots[place].retire()
            slots[place] = self._new_slot()
            answers[place] = None
        return answers

    def _add_proposals(
        self, actor: BaseActor, live: Mapping[int, _Live], answers: Mapping[int, Finished | None]
    ) -> dict[int, Finished]:
        """Return the answers that did not fail, with the actor's proposals in their lists."""
        if actor.proposer is None:
            return {}
        whole = {n: one for n in sorted(live) if (one := answers[n]) and one.error is None}
        arrivals = []
        for place, answer in whole.items():
            command, has_ended = None, False
            if choices := live[place].choices:
                observation, _, has_ended, truncated, info = answer.value
                # A game that lists its commands need not do so after its last turn.
                had_list = live[place].positions[-1].prior_input.offer is None
                has_ended |= truncated and had_list and info["admissible_commands"] is None
                command = actor.texts.string(choices[-1].command)
            else:
                observation, info, _ = answer.value
            arrivals.append(Arrival(place, answer.slot.env, observation, info, command, has_ended))
        for arrival, info in zip(arrivals, actor.proposer.complete_lists(arrivals), strict=True):
            value = [info if part is arrival.info else part for part in whole[arrival.slot].value]
            whole[arrival.slot] = replace(whole[arrival.slot], value=value)
        return whole

    def _take(
        self, actor: BaseActor, place: int, live: _Live, answer: Finished | None
    ) -> Played | None:
        """Note what came of the last turn; returns the episode when it is over.

        The episode's ``turns`` shrink to what it uses. A failed one keeps them, so a step ends.
        """
        if answer is None or answer.error is not None:
            error = answer.error if answer else TimeoutError(f"no answer in {HUNG_SECONDS:g} s")
            if isinstance(error, ConfigError | DataError):
                raise error
            _logger.warning("episode %s failed: %s", live.key, error)
            return Played(error=f"{type(error).__name__}: {error}")
        if not live.choices:
            observation, info, _ = answer.value
            task = task_key(self.env, str(info["task_id"]), observation, info["instruction"])
            self.collected_tasks.add(task)
            if (env := answer.slot.env) is not None:
                actor.game = GameKind(env.family, env.reply_tag)
            info = actor.keep_score(place, info, 0.0, is_first=True)
            live.score = info["score"]
            actor.note_step(place, env, 0.0)
            live.position = actor.position(place, observation, info, None)
            if live.explores:
                rng = generator(self._settings.seed, live.key, "begin")
                actor.begin(live.position, live.turns, rng)
            live.partial_lists += has_partial_list(info)
            return None
        observation, reward, terminated, truncated, info = answer.value
        actor.note_step(place, answer.slot.env, reward)
        info = actor.keep_score(place, info, reward, is_first=False)
        live.rewards.append(float(info["score"] - live.score))
        live.score, live.paid = info["score"], live.paid + float(reward)
        final = (terminated or truncated) and info["admissible_commands"] is None
        shown = {**info, "admissible_commands": ()} if final else info
        note_reward(max(reward, live.rewards[-1]))
        command = live.choices[-1].command
        live.position = actor.position(place, observation, shown, command)
        goes_on = actor.arrive(live.position, terminated=terminated, won=bool(info["success"]))
        if goes_on and not (terminated or truncated) and len(live.choices) < live.turns:
            live.partial_lists += has_partial_list(info)
            return None
        live.turns = len(live.choices)
        if live.explores:
            actor.finish(live.position)
        return self._finish(live, live.position, info, terminated)

    def _finish(
        self, live: _Live, last: Position, info: Mapping[str, Any], terminated: bool
    ) -> Played:
        """Return an episode that ended at ``last``."""
        return Played(
            positions=(*live.positions, last),
            choices=tuple(live.choices),
            rewards=tuple(live.rewards),
            reward=live.paid,
            terminated=terminated,
            env=self.env,
            env_seed=live.env_seed,
            success=info["success"] if info["max_score"] else None,
            won=bool(info["success"]),
            statistics=merge_means([choice.statistics for choice in live.choices], sum),
            failed_priors=sum(choice.statistics.get("llm_success") == 0 for choice in live.choices),
            values=tuple(choice.value for choice in live.choices),
            partial_lists=live.partial_lists,
        )


def shows_score(env: str, scores: Sequence[float]) -> bool:
    """Return whether a game is measured by its score. A user's game may only pay rewards."""
    return env.startswith("pz/") or any(scores)


def count_episodes(
    counters: dict[str, int], episodes: Sequence[Played], step: int, *, is_last: bool = False
) -> None:
    """Add a step's episodes to a run's ``COUNTERS``.

    Raises:
        InfraError: several collections in a row had no whole episode, or the whole run had none
            and this step ``is_last``. No counter has changed.
    """
    whole = [episode for episode in episodes if episode.error is None]
    errors = [episode.error for episode in episodes if episode.error is not None]
    barren = 0 if whole else counters["barren_collections"] + 1
    has_none = bool(errors) and not (whole or counters["episodes"])
    if barren >= MAX_EMPTY_COLLECTIONS or (is_last and has_none):
        raise InfraError(
            f"{barren} collections in a row without one whole episode, the "
            f"last in step {step}: {errors[-1]}. Mend the environment"
        )
    counters["episodes"] += len(whole)
    counters["failed_episodes"] += len(errors)
    counters["barren_collections"] = barren
    counters["env_steps"] += sum(len(episode.choices) for episode in whole)
    if partial := sum(episode.partial_lists for episode in whole):
        counters[PARTIAL_LISTS] = counters.get(PARTIAL_LISTS, 0) + partial
        _logger.warning(
            "in %d of %d training turns so far, the list of commands took too long, and the "
            "episode went on with the commands found by then. `env_kwargs.timeout_s` sets the time",
            *(counters[PARTIAL_LISTS], counters["env_steps"]),
        )


def merge_means(
    rows: Sequence[Mapping[str, float]], add: Callable[[list[float]], float] = math.fsum
) -> dict[str, float]:
    """Return the mean of each metric over the rows that have it, by name; ``add`` sums them up."""
    columns = {
        name: [row[name] for row in rows if name in row]
        for name in sorted({name for row in rows for name in row})
    }
    return {name: add(values) / len(values) for name, values in columns.items()}


def mean(values: Sequence[float]) -> float:
    """Return the mean; 0 of nothing."""
    return math.fsum(values) / len(values) if values else 0.0


def collection_metrics(played: Sequence[Played]) -> dict[str, float]:
    """Return what is logged of a collection; means are over whole episodes."""
    whole = [episode for episode in played if episode.error is None]
    rewards = [episode.reward for episode in whole]
    wins = [float(episode.success) for episode in whole if episode.success is not None]
    statistics = merge_means([episode.statistics for episode in whole])
    return {f"collector_iter/{name}_mean": value for name, value in statistics.items()} | {
        "reward": mean(rewards),
        "reward_std": float(np.std(rewards or [0.0])),
        **({"success": mean(wins)} if wins or not whole else {}),
        "truncated": mean([float(not episode.terminated) for episode in whole]),
        "collector_iter/reward_mean": mean(rewards),
        "collector_iter/reward_max": max(rewards, default=0.0),
        "collector_iter/episode_length_mean": mean(
            [float(len(episode.choices)) for episode in whole]
        ),
        "collector_iter/failed": float(len(played) - len(whole)),
    }
