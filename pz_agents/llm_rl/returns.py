"""Joins ``return_to_states`` to a run: its archive, its play, its bonus and its stop score."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from pz_agents.algorithms import Algorithm, Credit, base_name, load_algorithm, name_algorithm
from pz_agents.algorithms.archive import Archive
from pz_agents.algorithms.context import CreditContext, assign_credit
from pz_agents.algorithms.returning import PRACTICE_SHARE, add_bonuses, play_returning
from pz_agents.algorithms.routes import Scout
from pz_agents.algorithms.state import StateFactory
from pz_agents.config import Settings
from pz_agents.llm_rl.run_state import RunState
from pz_agents.prompting.reflect_retry import RetryOptions
from pz_agents.rollout import RolloutContext, Task
from pz_agents.rollout.programs import Program
from pz_agents.settings.games import find_obstacle, list_games
from pz_agents.training.settings import TrainSettings
from pz_agents.types import Trajectory
from pz_envs._records.splits import warn_once
from pz_envs.catalog import find, find_family, load_object

_ARCHIVE = "archive"


def check_returns(settings: TrainSettings, *, plays: bool = True) -> bool:
    """Return whether a run returns to states. If it would but cannot, warn with the reason.

    With ``plays`` this machine has the game, and plays it briefly.
    """
    obstacle: str | None = settings.origin_of("return_to_states").reason
    if settings.return_to_states:
        games = list_games(dict(settings))
        obstacle = find_obstacle(settings.algorithm, settings.agent, games, probes=plays)
    if obstacle:
        warn_once(f"training does not return to states (`return_to_states`): {obstacle}")
    return settings.return_to_states and not obstacle


class Returns:
    """What a player of a run with ``return_to_states`` has beside its algorithm.

    The archive becomes a part of ``state``, beside the algorithm's own.
    """

    def __init__(
        self, settings: TrainSettings, algorithm: Algorithm, options: Settings, state: RunState
    ) -> None:
        self._settings, self._algorithm, self._state = settings, algorithm, state
        self._scout: Scout | None = None
        self._keeps_group_size = _has_own_credit(settings.algorithm)
        self._can_stop = bool(find_family(find(settings.env).family).stop_command)
        state.add(_ARCHIVE, StateFactory(partial(Archive, self._can_stop), options), _ARCHIVE)

    def close(self) -> None:
        """Close the scout's environment; the next batch makes it anew."""
        if self._scout is not None:
            self._scout.close()
            self._scout = None

    def play(
        self, program: Program, context: RolloutContext, tasks: Sequence[Task], first_group: str
    ) -> list[Trajectory]:
        """Play tasks of the step whose first group has the id ``first_group``."""
        if not check_returns(self._settings):
            return list(program(context, tasks))
        self._scout = self._scout or Scout(context.make_env, tasks[0].env_id)
        with self._state.restore(_ARCHIVE) as archive:
            return play_returning(
                program,
                context,
                tasks,
                archive=archive,
                scout=self._scout,
                first_group=first_group,
                is_practice=context.step > (1 - PRACTICE_SHARE) * self._settings.steps,
                keeps_group_size=self._keeps_group_size,
            )

    def credit(
        self, trajectories: Sequence[Trajectory], options: Any, context: CreditContext
    ) -> Credit:
        """Apply the algorithm's credit rule to rewards with bonuses, which no metric shows."""
        paid = [add_bonuses(trajectory) for trajectory in trajectories]
        rows, stats = assign_credit(self._algorithm, paid, options, context)
        if isinstance(options, RetryOptions) and "retry_reward" in stats:
            from pz_agents.algorithms.r3l import retry_figures

            stats = {**stats, **retry_figures(trajectories)}
        of_episodes = ("reward", "success")  # the run's own are of play from the game's start
        return Credit(rows, {name: stats[name] for name in stats if name not in of_episodes})

    def find_stop_scores(self) -> dict[str, float]:
        """Return the best score by its task, in a game where the searches stop there too."""
        if not self._can_stop:
            return {}
        with self._state.restore(_ARCHIVE) as archive:
            return {} if archive.best is None else {archive.task_id: archive.best.score}


def _has_own_credit(algorithm: str) -> bool:
    """Return whether the credit rule is a user's, which may count on `group_size`."""
    if (base := base_name(algorithm)) == algorithm:
        return False
    return load_object(name_algorithm(algorithm)).credit is not load_algorithm(base).credit
