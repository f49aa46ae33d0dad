"""Plays the episodes of a run's verdict: with the result, with the start, and at random.

All play after the last step if the trainer keeps its start, or if ``start.py`` can build it again.
Any other start plays before the first step. Its figures are stored, so a resumed or extended run
keeps them. The game's expert plays too where the result may have given up winning. Nothing that is
trained, and no line of ``metrics.jsonl``, depends on these episodes.
If they cannot be played, the run goes on and ``verdict.json`` says why.

In a run with `minutes`, the players share the time that is left, and play fewer episodes if they
must. The result's first few may take all of it. The others then play no more than it did. If not
even those end in time, the verdict stays due.
"""

import contextlib
import math
import shlex
import time
from collections.abc import Callable, Iterator, Sequence, Set
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.data import QUESTIONS_ENV
from pz_agents.data.settings import DATA_ENV
from pz_agents.errors import AgentError, LimitReachedError
from pz_agents.policy_records.trained_tasks import count_trained, episode_key
from pz_agents.policy_records.variant import count_imagined_steps
from pz_agents.rollout.activity import Activity
from pz_agents.rollout.evaluate import evaluate
from pz_agents.rollout.evaluation import Evaluation
from pz_agents.rollout.failures import is_scored
from pz_agents.runtime import LostError
from pz_agents.sdk.loading import ExpertAgent, RandomAgent
from pz_agents.training._run_files import write_json
from pz_agents.training.budget import FIRST_EPISODES, GRACE_SECONDS, Budget, play_in_time
from pz_agents.training.inputs import starting_models
from pz_agents.training.metrics import STEPS
from pz_agents.training.progress import Progress
from pz_agents.training.spending import check_no_refusal
from pz_agents.training.trainer import Trainer
from pz_agents.training.verdict import (
    VERDICT,
    Verdict,
    build_verdict,
    match_env,
    read_stored_verdict,
)
from pz_agents.training.verdict.measures import avoids_costs, is_clipped, tabulate
from pz_agents.training.verdict.start import SMALL_BUNDLED, can_rebuild, rebuild
from pz_agents.training.verdict.warning_signs import Warnings
from pz_agents.types import STOPPED, Action, Trajectory, Turn
from pz_envs._formats import FORMAT_KEY, NewerFormatError
from pz_envs.errors import DataError, PzError
from pz_envs.seeding import generator
from pz_envs.textenv import known_commands

_FEWEST_TRAINED = 64
_FEWEST, _MOST = 32, 128
_FEW_EPISODES = 8
"""Those of a very short run, or of one whose episodes are long."""
_MANY_CUT = 0.25
_CONTROL_CONCURRENCY = 8
_PLAYERS = 3
_START = "evaluating the start"
_EARLY_SHARE, _RESULT_SHARE, _CONTROL_SHARE, _START_SHARE = 0.1, 0.35, 0.2, 0.7
"""Of the time that is left: what the start gets before the training, and each player after it."""
_FIRST_EARLY_SHARE = 0.25
"""The most that the start's first episodes take from the training."""

_Figures = dict[str, dict[str, list[float]]]


class _Measured(NamedTuple):
    """One player's figures and task keys in each environment, and its episodes if it played."""

    figures: _Figures
    tasks: dict[str, list[str]]
    episodes: Sequence[Trajectory] = ()


def episodes_per_step(settings: Any) -> int:
    """Return about how many episodes a step plays."""
    if getattr(settings, "turns_per_step", 0):
        return math.ceil(int(settings.turns_per_step) / int(settings.max_turns))
    if hasattr(settings, "episodes_per_step"):
        return int(settings.episodes_per_step)
    return int(settings.groups_per_step * settings.group_size)


def count_episodes(settings: Any) -> int:
    """Return how many episodes each player of a new run's verdict gets; 0: there is none."""
    if settings.verdict_episodes is not None:
        return int(settings.verdict_episodes)
    trained = int(settings.steps) * episodes_per_step(settings)
    if trained < _FEWEST_TRAINED:
        return _FEW_EPISODES
    if getattr(settings, "turns_per_step", 0):
        return min(max(trained // 16, _FEW_EPISODES), _MOST)
    return min(max(trained // 8, _FEWEST), _MOST)


def is_verdict_due(settings: Any, folder: Path, step: int) -> bool:
    """Return whether a run that has ended at ``step`` still has episodes of its verdict to play."""
    stored = _read_stored(folder)
    wanted = settings.verdict_episodes
    if wanted is None:
        wanted = 0 if "error" in stored else stored.get("episodes", 0)
    return bool(wanted) and not _is_complete(stored, settings, step, wanted)


def _is_complete(stored: dict[str, Any], settings: Any, step: int, episodes: int) -> bool:
    """Return whether a stored verdict stays. One that a budget cut is played again without it."""
    is_cut = stored.get("played") and not settings.minutes
    return (stored.get("step"), stored.get("episodes")) == (step, episodes) and not is_cut


def explain_no_verdict(settings: Any, folder: Path) -> str:
    """Return why a finished run has no verdict; empty if none was wanted."""
    stored = _read_stored(folder)
    if error := stored.get("error"):
        return f"No verdict: {error}"
    if stored.get("is_out_of_time"):
        command = shlex.join(["pz-agents", "train", "--out", str(folder), "--minutes", "0"])
        return f"No verdict: `minutes` left no time for it. To play it without a limit: {command}"
    if settings.verdict_episodes == 0:
        return ""
    return "No verdict. To get one: --set verdict_episodes=100"


def list_games(trainer: Trainer, settings: Any) -> list[Evaluation]:
    """Return a run's evaluations without those on a file, whose questions have no random play."""
    evaluations = trainer.list_evaluations(settings)
    return [item for item in evaluations if item.env not in (DATA_ENV, QUESTIONS_ENV)]


class Judge:
    """Measures the run in ``folder`` with its ``trainer``, which has taken ``done`` steps."""

    def __init__(
        self,
        settings: Any,
        folder: Path,
        trainer: Trainer,
        done: int,
        progress: Progress,
        warnings: Warnings,
        budget: Budget,
    ) -> None:
        self._end = budget.end
        self._settings, self._folder, self._trainer = settings, folder, trainer
        self._progress, self._warnings = progress, warnings
        self._has_own_rewards = any(
            getattr(settings, name, "") for name in ("reward_function", "reward_model")
        ) and not getattr(settings, "own_algorithm", "")
        if not done:  # what an earlier start measured may have had other settings
            (folder / VERDICT).unlink(missing_ok=True)
        self._has_closed_trainer = self._is_cut = False
        self._stored = _read_stored(folder)
        self._count = count_episodes(settings)
        if settings.verdict_episodes is None:
            self._count = self._stored.get("episodes", self._count)
        self._playing = self._count  # how many episodes the next player gets
        self._last_count = 0  # how many the last one had time for

    def count_all_episodes(self) -> int:
        """Return about how many episodes all players will play, in all environments."""
        return _PLAYERS * self._count * max(len(self._trainer.list_evaluations(self._settings)), 1)

    def begin(self, done: int, *, has_parts: bool) -> None:
        """Measure a new run's start, unless that can wait. A run that goes on loses its verdict.

        With ``has_parts`` the trainer was given more than the settings, and cannot be built again.
        """
        if done:
            if self._stored.get("after"):
                self._write(after={}, step=None, notes=[], text=[])
        elif self._count:
            with self._keep_error():
                self._write()  # the number of episodes holds for a resumed run too
                if self._trainer.keep_start():
                    return
                if not has_parts and can_rebuild(self._settings, type(self._trainer)):
                    self._write(rebuilds_start=True)
                else:
                    self._play_start(self._trainer, _EARLY_SHARE, self._warnings.observe_turns)

    def end(self, step: int, trained: Set[str] | None) -> None:
        """Measure the run after its last ``step``; ``trained`` has the keys of its tasks.

        This may close the trainer.
        """
        stored = self._stored
        is_done = _is_complete(stored, self._settings, step, self._count)
        is_hopeless = "error" in stored and self._settings.verdict_episodes is None
        if not self._count or is_done or is_hopeless:
            return
        stored.pop("error", None)
        stored.pop("expert", None)
        stored.pop("is_out_of_time", None)
        if stored.pop("played", None):
            stored.pop("random", None)
        self._end = max(self._end, time.monotonic() + GRACE_SECONDS)
        stored |= {"after": {}, "step": None}  # so that an interrupted verdict is still due
        with self._keep_error():
            evaluations = self._trainer.list_evaluations(self._settings)
            played_as = [evaluation.model_dump(mode="json") for evaluation in evaluations]
            has_changed = stored.get("evaluations", played_as) != played_as  # as a limit grows
            stored["evaluations"] = played_as
            if stored.get("episodes") != self._count or has_changed:
                stored.pop("random", None)
            after = self._play_result()
            if after is None:
                self._write(is_out_of_time=True)
                return
            if "random" not in stored:
                self._play_random()
            self._play_model_alone(self._trainer, "model_after", _CONTROL_SHARE)
            self._play_warm_start()
            if not self._has_played("before"):
                self._play_start_last()
            self._write_verdict(step, after, trained)

    def _write_verdict(self, step: int, after: _Measured, trained: Set[str] | None) -> None:
        overlaps = {
            env: None if trained is None else count_trained(trained, keys).trained
            for env, keys in after.tasks.items()
        }
        values = {
            "after": after.figures,
            "step": step,
            "tasks": after.tasks,
            "trained_tasks": overlaps,
            "imagined_steps": count_imagined_steps(
                turn for episode in after.episodes for turn in episode.steps
            ),
        }
        if any(episode.by_attempt for episode in after.episodes):
            values["attempts"] = {
                env: [episode.by_attempt if is_scored(episode) else None for episode in episodes]
                for env, episodes in _group_by_env(after.episodes).items()
            }
        if self._is_cut:
            values["played"] = self._playing
        settings = self._settings.resolved()
        verdict = build_verdict(self._stored | values, settings)
        assert verdict is not None
        if expert := self._play_expert(verdict, after.figures):
            values["expert"] = expert
            verdict = build_verdict(self._stored | values, settings)
            assert verdict is not None
        verdict = replace(verdict, notes=tuple(self._list_limits(verdict, after.episodes)))
        self._write(**values, notes=list(verdict.notes), text=str(verdict).splitlines())
        STEPS.info("%s", verdict)

    @contextlib.contextmanager
    def _keep_error(self) -> Iterator[None]:
        """Store why the episodes could not be played, and let the run go on."""
        try:
            yield
        except LostError, LimitReachedError:
            raise
        except PzError as error:
            check_no_refusal(self._folder)
            self._write(error=str(error).partition("\n")[0], after={}, text=[])

    def _write(self, **values: Any) -> None:
        self._stored |= {"episodes": self._count, **values}
        write_json(self._folder / VERDICT, self._stored)

    def _play(
        self,
        name: str,
        play: Callable[[range], list[Trajectory]],
        share: float,
        *,
        first_seconds: float = 0.0,
        watch: Callable[[Activity], None] | None = None,
    ) -> list[Trajectory]:
        """Let a player ``play`` in the phase ``name``, for a ``share`` of the time that is left.

        Its first episodes may take ``first_seconds``, if so much time is left.
        """
        done = 0

        def play_batch(numbers: range) -> list[Trajectory]:
            nonlocal done
            played = play(numbers)
            done = numbers.stop
            return played

        now = time.monotonic()
        until = now + share * (self._end - now)
        first_until = max(until, min(now + first_seconds, self._end))
        with self._progress.phase(name, 0, self._playing, watch):
            played = play_in_time(play_batch, self._playing, until=until, first_until=first_until)
        check_no_refusal(self._folder)
        self._last_count = done
        return played

    def _play_result(self) -> _Measured | None:
        """Measure the trained player, and let no other play more episodes than it did.

        None: its first episodes did not end in time.
        """
        play = self._trainer.play_held_out
        played = self._play("evaluating the result", play, _RESULT_SHARE, first_seconds=math.inf)
        self._playing = self._last_count
        self._is_cut = self._playing < self._count
        return self._measure(self._trainer, played) if self._playing else None

    def _measure(self, trainer: Trainer, played: Sequence[Trajectory]) -> _Measured:
        """Measure a trainer's policy in the episodes ``played``, or without any by its losses."""
        _check_some_whole(played)
        if played:
            tasks = {
                env: [episode_key(episode) for episode in episodes]
                for env, episodes in _group_by_env(played).items()
            }
            return _Measured(self._tabulate(played), tasks, played)
        env, rows = self._settings.env, trainer.held_out_losses(self._count)
        if not rows:
            raise DataError(f"{self._settings.algorithm} plays no held-out episodes")
        figures = {env: {"loss": [loss for _, loss in rows]}}
        return _Measured(figures, {env: [key for key, _ in rows]})

    def _has_played(self, player: str) -> bool:
        """Return whether a player's stored figures cover the verdict's episodes."""
        measured = self._stored.get(player, {}).values()
        return any(len(values) >= self._playing for part in measured for values in part.values())

    def _play_start(
        self, trainer: Trainer, share: float, watch: Callable[[Activity], None] | None = None
    ) -> None:
        """Store the figures of an untrained ``trainer``; ``watch`` gets the counts of its turns."""

        def play(numbers: range) -> list[Trajectory]:
            if numbers.start or len(numbers) <= FIRST_EPISODES:
                return trainer.play_held_out(numbers)
            played = trainer.play_held_out(numbers[:FIRST_EPISODES])
            _check_some_whole(played)  # so that failures show within seconds
            return played + trainer.play_held_out(numbers[FIRST_EPISODES:])

        first_seconds = GRACE_SECONDS
        if trainer is self._trainer:  # the training is still to come
            first_seconds = min(first_seconds, _FIRST_EARLY_SHARE * (self._end - time.monotonic()))
        played = self._play(_START, play, share, first_seconds=first_seconds, watch=watch)
        if not self._last_count:
            return
        before = self._measure(trainer, played)
        if not trainer.has_frozen_model():
            self._play_model_alone(trainer, "model_before", share)
        self._write(before=before.figures)

    def _play_start_last(self) -> None:
        """Measure the start after the training, if it can be built again or was kept."""
        kind = type(self._trainer)
        if time.monotonic() >= self._end:
            return
        if "rebuilds_start" in self._stored:
            self._trainer.close()  # a game may have room for only one trainer's environments
            self._has_closed_trainer = True
            with rebuild(self._settings, kind) as untrained:
                self._play_start(untrained, _START_SHARE)
        elif kind.play_start is not Trainer.play_start:
            played = self._play(_START, self._trainer.play_start, 1.0, first_seconds=GRACE_SECONDS)
            _check_some_whole(played)
            if played:
                self._stored["before"] = self._tabulate(played)

    def _play_model_alone(self, trainer: Trainer, key: str, share: float) -> None:
        """Store under ``key`` the figures of the language model without its search, if any.

        Those of a frozen model are also its figures before the training.
        """
        if type(trainer).play_model_alone is Trainer.play_model_alone:
            return
        played = self._play("evaluating the model alone", trainer.play_model_alone, share)
        self._stored.pop(key, None)
        if any(episode.status != "failed" for episode in played):
            keys = ("model_before", key) if trainer.has_frozen_model() else (key,)
            self._write(**dict.fromkeys(keys, self._tabulate(played)))

    def _play_warm_start(self) -> None:
        if getattr(self._settings, "warm_start", None):
            play = self._trainer.play_warm_start
            played = self._play("evaluating the warm start alone", play, _CONTROL_SHARE)
            _check_some_whole(played)
            self._stored["warm_start"] = self._tabulate(played)

    def _play_random(self) -> None:
        """Store the figures of random play, in the environments where it is defined."""
        # A reward function may read what only a model's episode has.
        games = [] if self._has_own_rewards else list_games(self._trainer, self._settings)
        play = partial(self._play_control, [(_RandomPlayer(), game) for game in games])
        played = self._play("playing at random", play, _CONTROL_SHARE, first_seconds=GRACE_SECONDS)
        self._is_cut |= self._last_count < self._count
        self._write(random=self._tabulate(played))

    def _play_expert(self, verdict: Verdict, after: _Figures) -> _Figures:
        """Return the expert's figures in the games where the result has gained only reward."""
        if self._has_own_rewards:  # a reward function may read what only a model's episode has
            return {}
        gained = {c.env for c in verdict.comparisons if c.learned and c.measure == "reward"}
        played: list[Trajectory] = []
        for game in list_games(self._trainer, self._settings):
            env = match_env(gained, game.env)  # a user's file may be spelled in another way
            if not env or not avoids_costs(after[env]):
                continue
            play = partial(self._play_control, [(_ExpertPlayer(), game)])
            episodes = self._play("letting the expert play", play, 1.0)
            if all(episode.status != "failed" for episode in episodes):
                played += episodes
        return self._tabulate(played)

    def _play_control(
        self, players: Sequence[tuple[_RandomPlayer | _ExpertPlayer, Evaluation]], numbers: range
    ) -> list[Trajectory]:
        """Let each agent play its game, unless a first episode shows that it is not defined."""
        played: list[Trajectory] = []
        for agent, game in players:
            first = self._play_game(agent, game, range(1)) if 0 in numbers else []
            if agent.is_defined:
                played += first + self._play_game(agent, game, numbers[len(first) :])
        return played

    def _play_game(
        self, agent: RandomAgent | ExpertAgent, game: Evaluation, numbers: range
    ) -> list[Trajectory]:
        kept = None if self._has_closed_trainer else self._trainer.held_out_slots(game.env)
        concurrency = getattr(self._settings, "slots", _CONTROL_CONCURRENCY)
        return list(evaluate(agent, game, numbers, concurrency=concurrency, kept=kept).episodes)

    def _tabulate(self, played: Sequence[Trajectory]) -> _Figures:
        """Return each environment's figures."""
        return {
            env: tabulate(episodes, has_own_rewards=self._has_own_rewards)
            for env, episodes in _group_by_env(played).items()
        }

    def _name_turn_limits(self, played: Sequence[Trajectory]) -> str:
        """Return the turn limits that these episodes were played with."""
        limits = {item["env"]: item["turns"] for item in self._stored["evaluations"]}
        envs = {match_env(limits, episode.env_id) for episode in played}
        turns = {limits[env] for env in envs if env} or set(limits.values())
        return " or ".join(map(str, sorted(turns)))

    def _list_limits(self, verdict: Verdict, played: Sequence[Trajectory]) -> Iterator[str]:
        """Yield what a reader must know about the figures."""
        yield from self._trainer.list_caveats()
        if self._is_cut:
            yield f"`minutes` left no time for all {self._count:,} episodes."
        columns = [*self._stored.get("before", {}).values(), *self._tabulate(played).values()]
        if unscored := sum(sum(player.get("unscored", ())) for player in columns):
            yield f"{unscored:,} episodes got no reply; their tasks are left out for all players."
        if failed := sum(episode.status == "failed" and is_scored(episode) for episode in played):
            yield f"{failed:,} episodes of the trained player failed and count as the worst."
        if lists := sum("partial_list" in step.notes for e in played for step in e.steps):
            yield f"In {lists:,} turns of the trained player, the list of commands took too long."
        if clipped := sum(map(is_clipped, played)):
            yield (
                f"{clipped:,} episodes scored below 0 or above the game's maximum (`_max_score`), "
                "so rewards are compared."
            )
        for by_game in (False, True):
            if len(cut := _list_cut(played, by_game=by_game)) >= _MANY_CUT * len(played) > 0:
                limit = f"The turn limit (`max_turns={self._name_turn_limits(cut)}`)"
                if by_game:
                    turns = max(len(episode.steps) for episode in cut)
                    limit = f"The game's own limit (at turn {turns} or earlier)"
                yield f"{limit} cut {len(cut):,} of the trained player's {len(played):,} episodes."
        if stopped := sum(episode.truncated == "stopped" for episode in played):
            yield f"{stopped:,} of the trained player's {len(played):,} episodes were {STOPPED}."
        early = sum(episode.truncated not in ("", "turns", "stopped") for episode in played)
        if early and any(comparison.measure == "reward" for comparison in verdict.comparisons):
            yield (
                f"{early:,} episodes were ended early by a limit, such as that on repeats. They "
                "lack their later rewards and costs."
            )
        if not (self._is_cut or all(comparison.random for comparison in verdict.comparisons)):
            cause = "with a reward function" if self._has_own_rewards else "without listed commands"
            yield f"Random play is not defined {cause}."
        unlearned = [c.env for c in verdict.comparisons if not (c.learned or c.was_solved)]
        if played and not all(env.startswith("pz/") for env in unlearned):
            for model in SMALL_BUNDLED.intersection(starting_models(self._settings)):
                yield f"Before this run, `{model}` had seen only tasks that come with pz."


def _list_cut(played: Sequence[Trajectory], *, by_game: bool) -> list[Trajectory]:
    """Return the episodes that the game's own limit, or else `max_turns`, ended before a win."""
    return [
        episode
        for episode in played
        if episode.truncated == "turns" and episode.cut_by_game == by_game and not episode.success
    ]


def _group_by_env(played: Sequence[Trajectory]) -> dict[str, list[Trajectory]]:
    """Return each environment's episodes, in the order of their numbers."""
    return {
        env: sorted((e for e in played if e.env_id == env), key=lambda e: int(e.key))
        for env in dict.fromkeys(episode.env_id for episode in played)
    }


class _RandomPlayer(RandomAgent):
    """Plays at random, and notes at the first turn whether the environment says how."""

    is_defined: bool | None = None

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        if self.is_defined is None:
            env = turns[0].episode.env
            self.is_defined = bool(known_commands(turns[0].info)) or (
                env is not None and env.random_action(generator(0)) is not None
            )
        return super().act(turns)


class _ExpertPlayer(ExpertAgent):
    """Plays the expert's commands, and notes whether there are any. Without them it is silent."""

    is_defined = False

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        envs = (turn.episode.env for turn in turns)
        commands = [None if env is None else env.expert_action() for env in envs]
        self.is_defined = self.is_defined or any(commands)
        return [Action(command or "") for command in commands]


def _check_some_whole(played: Sequence[Trajectory]) -> None:
    if played and all(episode.status == "failed" for episode in played):
        raise AgentError(f"the held-out episodes failed: {played[0].error}")


def _read_stored(folder: Path) -> dict[str, Any]:
    """Return what ``verdict.json`` holds. A damaged one is measured again, as far as can be."""
    try:
        stored = read_stored_verdict(folder)
    except NewerFormatError:
        raise
    except DataError:
        return {}
    return {key: value for key, value in stored.items() if key != FORMAT_KEY}
