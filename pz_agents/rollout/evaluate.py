"""Plays held-out episodes, and takes their means.

All of pz's scores come from ``play_evaluation``. Whoever is evaluated gets the same episodes of an
environment, in the same order.
"""

import contextlib
import logging
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any, Literal

from pz_agents.protocols import Agent, AgentFunction, PlaysEpisodes
from pz_agents.rollout.attempts import (
    NEEDS_ATTEMPTS,
    NO_MEMORY,
    has_other_tasks,
    play_with_controls,
)
from pz_agents.rollout.capacity import capacity_kwargs, count_roomy
from pz_agents.rollout.episode import EpisodeSpec, Limits, MakeEnv
from pz_agents.rollout.evaluation import (
    Evaluation,
    LoadedRun,
    describe_other_play,
    list_differences,
)
from pz_agents.rollout.failures import count_failed_as_worst, select_scored
from pz_agents.rollout.loop import run_episodes
from pz_agents.rollout.overlap import choose_concurrency, list_wrapped
from pz_agents.rollout.request_log import count_without_call
from pz_agents.types import Trajectory, drop_untold, reached_limit, share_cut
from pz_envs import catalog
from pz_envs._inspection import find_turn_limit
from pz_envs.errors import ConfigError
from pz_envs.seeding import evaluation_seed
from pz_envs.twx.repeats import first_equal_task

MAX_EPISODES = 1_000_000
"""The most episodes of one evaluation."""

_Z = 1.959963984540054
"""A normal variable lies within so many standard deviations 95 times in 100."""
_TIE = 1e-12
_WRAP_FUNCTION = "pz_agents.sdk.loading:wrap_function"
"""What makes an agent of a function. It builds on this package."""

_logger = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class Result:
    """Held-out episodes and how they were played. ``print`` shows the means.

    Attributes:
        evaluation: the game, the limits, the decoding and the seed.
        episodes: in the order of their numbers.
    """

    evaluation: Evaluation
    episodes: tuple[Trajectory, ...]

    @property
    def metrics(self) -> dict[str, float]:
        """The means that ``pz-agents eval`` prints, such as ``success`` and ``reward``."""
        return summarize(self.episodes)

    def __repr__(self) -> str:
        """Return the metrics in one line."""
        return " ".join(f"{name} {value:.4g}" for name, value in self.metrics.items())


def play_evaluation(
    agent: Agent,
    evaluation: Evaluation,
    episodes: int | Literal["all"] | Sequence[int],
    **how: Any,
) -> Iterator[Trajectory]:
    """Play held-out episodes as ``evaluation`` says, and yield each as it ends.

    Args:
        agent: loaded with the evaluation's ``decoding`` and ``agent_kwargs``.
        evaluation: what is played. For its ``tasks`` and ``protocol``, the caller gives ``make``.
        episodes: as for ``play_held_out``.
        **how: other options of ``play_held_out``, such as ``concurrency``. They move no score.
    """
    return play_held_out(
        agent,
        evaluation.env,
        episodes,
        env_kwargs=evaluation.env_kwargs,
        limits=evaluation.limits,
        seed=evaluation.seed,
        **how,
    )


def evaluate(
    agent: Agent,
    evaluation: Evaluation,
    episodes: int | Literal["all"] | Sequence[int],
    **how: Any,
) -> Result:
    """Return all episodes of ``play_evaluation``."""
    played = play_evaluation(agent, evaluation, episodes, **how)
    return Result(evaluation, tuple(sorted(played, key=lambda episode: int(episode.key))))


def play_held_out(
    agent: Agent | AgentFunction,
    env_id: str,
    episodes: int | Literal["all"] | Sequence[int],
    *,
    env_kwargs: Mapping[str, Any] | None = None,
    make: MakeEnv | None = None,
    first_seed: int | None = None,
    **options: Any,
) -> Iterator[Trajectory]:
    """Play held-out episodes and yield each as it ends, with its number as its key.

    A run's agent gets the game's defaults too, with a warning where the run had others.
    ``pz_agents.evaluate`` plays as the run did.

    Args:
        agent: plays; one that needs the admissible commands is given them. A function
            ``(observation, info) -> reply`` plays one episode at a time.
        env_id: full id of the environment, whose evaluation split is played.
        episodes: how many, ``all`` for each task of a finite set once, or the numbers themselves.
        env_kwargs: arguments for the environment.
        make: makes the environment in place of the catalogue.
        first_seed: environment seed of episode 0, where ``make`` numbers its tasks itself.
        **options: of ``run_episodes``; the episodes do not depend on the ``seed`` among them.
            ``seed`` may be left out. Without ``limits``, the game's own turn limit holds.
            Without ``concurrency``, it adapts to the agent's API, or is 16.

    Raises:
        ConfigError: the environment cannot be made so, ``all`` its tasks cannot be counted, or
            there are more than ``MAX_EPISODES`` episodes.
        FailureBudgetError: so many episodes failed that the evaluation is broken.
    """
    is_agent = hasattr(agent, "act") or isinstance(agent, PlaysEpisodes)
    player: Any = agent if is_agent else catalog.load_object(_WRAP_FUNCTION)(agent)
    kwargs = env_kwargs or {}
    if "limits" not in options:
        options["limits"] = Limits()
        with contextlib.suppress(ConfigError):  # only `make` may know the id
            options["limits"] = Limits(turns=find_turn_limit(env_id, kwargs))
    options.setdefault("seed", 0)
    options.setdefault("concurrency", choose_concurrency(player))
    if options["concurrency"] is None and not options["limits"].seconds:
        with contextlib.suppress(ConfigError):
            options["concurrency"] = count_roomy(catalog.find(env_id), kwargs)
    if make is None:
        if run := getattr(player, "loaded_run", None):
            _warn_of_other_play(run, env_id, kwargs, options["limits"], options["seed"])
        settings = held_out_kwargs(player, env_id, kwargs, options["concurrency"])
        make = partial(catalog.make_env, purpose="eval", **settings)
    if episodes == "all":
        episodes = catalog.count_tasks(env_id, **kwargs)
    check_episodes(episodes if isinstance(episodes, int) else len(episodes))
    numbers = range(episodes) if isinstance(episodes, int) else episodes
    specs = list_held_out(env_id, numbers, first_seed)
    play = partial(run_episodes, player, make_env=make)
    if catalog.split_attempts(env_id, kwargs)[0] > 1:
        if specs and has_other_tasks(make, specs[0]):
            return play_with_controls(partial(play, **options), specs)
    elif getattr(list_wrapped(player)[-1], "_needs_attempts", False):
        raise ConfigError(NEEDS_ATTEMPTS)
    return play(specs, **options)


def _warn_of_other_play(
    run: LoadedRun, env: str, env_kwargs: Mapping[str, Any], limits: Limits, seed: int
) -> None:
    if (own := run.find_evaluation(env)) is None:
        return
    changes = {"env_kwargs": env_kwargs, "seed": seed, "reward_function": "", **asdict(limits)}
    changes["agent_kwargs"] = {**own.agent_kwargs, **run.agent_kwargs}
    if differences := list_differences(own.model_copy(update=changes), own):
        line = describe_other_play(run.folder, differences)
        _logger.warning("%s. For the run's own score: pz_agents.evaluate(%r)", line, run.folder)


def held_out_kwargs(
    agent: Agent, env_id: str, env_kwargs: Mapping[str, Any], concurrency: int | None
) -> dict[str, Any]:
    """Return the arguments of the games in which ``agent`` plays so many episodes at once."""
    commands = True if getattr(agent, "needs_admissible_commands", False) else None
    sized = capacity_kwargs(catalog.find(env_id), concurrency or 1)
    return {"admissible_commands": commands, **sized, **env_kwargs}


def check_episodes(count: int) -> None:
    """Raise ConfigError if one evaluation is to play more than ``MAX_EPISODES`` episodes."""
    if count > MAX_EPISODES:
        raise ConfigError(
            f"{count:,} episodes are too many for one evaluation; the limit is {MAX_EPISODES:,}"
        )


def list_held_out(
    env_id: str, numbers: Sequence[int], first_seed: int | None = None
) -> list[EpisodeSpec]:
    """Return the held-out episodes with these numbers; see ``play_held_out``, which plays them."""
    return [
        EpisodeSpec(
            str(number),
            env_id,
            evaluation_seed(env_id, number) if first_seed is None else first_seed + number,
        )
        for number in numbers
    ]


def summarize(played: Sequence[Trajectory]) -> dict[str, float]:
    """Return what held-out episodes say about their agent; a failed one counts as the worst.

    One that is not scored (``rollout/failures.py``) is left out of success, score and reward.

    Returns:
        The number of ``episodes`` and of different ``tasks``; ``success`` with its 95 % interval
        ``low`` to ``high`` (Wilson, over the tasks); ``score_norm``, ``reward``, ``turns`` and
        ``sampled_tokens``, each a mean an episode; ``cut_replies``, the share of replies that ended
        at their greatest length; ``truncated``, the share of episodes that a limit ended; and the
        number that ``failed``. Success and ``score_norm`` are absent where no maximum is told.
        ``no_call`` counts a program's episodes that never asked the model, if there are any.
        With several attempts there are ``success_within_1``, ``success_without_memory_within_1``,
        and so on.
    """
    scored = select_scored(played)
    success = _mean([float(item.success) for item in scored])
    tasks = len({first_equal_task(item.task_id) for item in scored})
    # A game that is the only task is sampled by its luck: then each episode counts.
    trials = tasks if tasks > 1 else len(scored)
    low, high = wilson(success * trials, trials)
    figures = {
        "episodes": len(played),
        "tasks": tasks,
        "success": success,
        "low": low,
        "high": high,
        "score_norm": _mean([item.score_norm for item in scored]),
        "reward": _mean(count_failed_as_worst([item.reward for item in scored], scored)),
        "turns": _mean([float(len(item.steps)) for item in played]),
        "sampled_tokens": _mean([float(item.sampled_tokens) for item in played]),
        "cut_replies": share_cut(played),
        "truncated": _mean([float(reached_limit(item)) for item in played]),
        "failed": sum(item.status == "failed" for item in played),
    }
    for key in ("success", f"success{NO_MEMORY}"):
        wins = filter(None, ((item.by_attempt or {}).get(key) for item in scored))
        for number, column in enumerate(zip(*wins, strict=False), start=1):
            figures[f"{key}_within_{number}"] = _mean(column)
    return drop_untold(figures | count_without_call(played), played)


def _mean(values: Sequence[float]) -> float:
    return sum(values) / max(len(values), 1)


def wilson(successes: float, trials: float) -> tuple[float, float]:
    """Return the two ends of the 95 % Wilson score interval of a proportion.

    ``trials`` may be a fraction, as an effective number of trials is. Source: E. B. Wilson (1927),
    JASA 22; equal to ``scipy.stats.binomtest(...).proportion_ci(method="wilson")``.

    Raises:
        ValueError: no trials, or more successes than trials.
    """
    if not trials > 0 or not 0 <= successes <= trials * (1 + _TIE):
        raise ValueError(f"wilson needs 0 <= successes <= trials > 0, got {successes}/{trials}")
    share = min(1.0, successes / trials)
    scale = 1 + _Z * _Z / trials
    middle = (share + _Z * _Z / (2 * trials)) / scale
    spread = math.sqrt(share * (1 - share) / trials + _Z * _Z / (4 * trials * trials))
    half = _Z * spread / scale
    return max(middle - half, 0.0) if share else 0.0, min(middle + half, 1.0)
