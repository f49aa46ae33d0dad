"""Collects a language model's episodes: training batches and held-out evaluations.

Batch ``n`` of a run has the same tasks and keys wherever and whenever it is played. With the same
weights it has the same episodes.
"""

import contextlib
import functools
import re
import statistics
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from pz_agents.algorithms import Algorithm, imitates, load_algorithm
from pz_agents.algorithms.turns import NOTED_SETTINGS, note_settings
from pz_agents.data import QUESTIONS_ENV
from pz_agents.data.env import DataEnv, Questions
from pz_agents.data.mixture import ORDERED, Mixture, Split, run_mixture
from pz_agents.data.settings import DATA_ENV
from pz_agents.errors import WrongModelError
from pz_agents.llm_rl.environments import RunEnv, deal_task, evaluation_in, list_environments
from pz_agents.llm_rl.episode_metrics import episode_metrics
from pz_agents.llm_rl.returns import Returns, check_returns
from pz_agents.llm_rl.run_state import RunState
from pz_agents.policy_records.play import PlayRecord, record_of_settings
from pz_agents.prompting.reflect_retry import RetryOptions
from pz_agents.rollout import Limits, RolloutContext, Task
from pz_agents.rollout.capacity import capacity_kwargs
from pz_agents.rollout.episode import KeptSlots
from pz_agents.rollout.evaluate import MAX_EPISODES, check_episodes, evaluate, summarize
from pz_agents.rollout.request_log import floor_stopped
from pz_agents.rollout.set_aside import FAR_SEED, SetAside, set_tasks_aside
from pz_agents.sdk.agent_state import seed_global_generators
from pz_agents.sdk.frozen import FrozenAgent
from pz_agents.sdk.loading import open_agent
from pz_agents.training.settings import TrainSettings, algorithm_options, name_model_device
from pz_agents.training.stopping import TASKS
from pz_agents.types import Trajectory
from pz_envs.attempts import Attempts
from pz_envs.catalog import count_tasks, families, make_env, split_attempts
from pz_envs.seeding import derive_seed, generator
from pz_envs.textenv import TextEnv, text_env

if TYPE_CHECKING:
    from pz_agents.llm_rl.rewards import Rewards

_GROUP_ID = re.compile(r"batch(\d+)/task(\d+)")
_SET_ASIDE = 1000 * MAX_EPISODES
"""Added to the number of an episode that plays a training task without exploring, such as a
set-aside one, also in another process."""


class Player:
    """Plays a run's batches and evaluates its policy, the settings' model or another.

    An ``idle`` model neither samples nor learns here, and takes no room on a GPU.

    The environments of a family stay open from batch to batch, until ``close`` or an evaluation.
    Others are closed after each batch: they may hold sessions of a server that others wait for.

    Attributes:
        state: the algorithm's state and the agent's memory, with which it plays.

    Raises:
        ModelError: the model's weights cannot be held in this process.
    """

    def __init__(self, settings: TrainSettings, model: Any = None, *, idle: bool = False) -> None:
        from pz_agents.models import open_model, starting_model, untrainable
        from pz_agents.models.remote import limit_threads

        self.settings = settings
        self.options = algorithm_options(settings)
        self.algorithm: Algorithm = load_algorithm(settings.algorithm)
        if model is None or isinstance(model, str | Path):
            from pz_agents.models.transformers import HOST, TransformersModel

            limit_threads(settings.threads)
            source = str(model or starting_model(settings.model))
            model = open_model(source, device=HOST if idle else name_model_device(settings))
            if not isinstance(model, TransformersModel):
                raise WrongModelError(f"{untrainable(settings.model)}.")
        take_precision(model, settings, is_trained=True)
        self.policy = model
        self.record = record_of_settings(settings.resolved())
        self.environments = list_environments(settings)
        self.state = RunState(self.algorithm, self.options, model, settings.seed)
        self._returns: Returns | None = None
        if settings.return_to_states and check_returns(settings, plays=False):
            self._returns = Returns(settings, self.algorithm, self.options, self.state)
            self.algorithm = self.algorithm._replace(credit=self._returns.credit)
        self.agent = self._agent(evaluation=False)
        self._is_agent_closed = False
        # Kept for the whole run, so that a file that changes meanwhile changes no draw.
        self._mixture = functools.cache(partial(run_mixture, settings))
        self._kept = {
            environment.name: KeptSlots()
            for environment in self.environments
            if environment.row.family in families()
        }

    def close(self) -> None:
        """Close the environments and the agent; the next batch makes them anew."""
        self._close_environments()
        self._is_agent_closed = self._is_agent_closed or _close_agent(self.agent)

    def _close_environments(self) -> None:
        for kept in self._kept.values():
            kept.close()
        if self._returns is not None:
            self._returns.close()

    def make_record(self) -> PlayRecord:
        """Return how the policy plays outside training, now."""
        stop_scores = {} if self._returns is None else self._returns.find_stop_scores()
        return self.record.model_copy(update={"stop_scores": stop_scores})

    def _make_env(self, split: Literal["train", "eval"], environment: RunEnv) -> Any:
        return env_factory(self.settings, self.agent, split, self._mixture, environment)

    def _make_limits(self, environment: RunEnv) -> Limits:
        return Limits(
            turns=environment.max_turns,
            invalid_streak=self.settings.max_invalid_streak,
            repeats=self.settings.max_repeats,
        )

    def _agent(self, *, evaluation: bool) -> Any:
        record = self.make_record() if evaluation else self.record
        play = record.agent_kwargs(on_file=self._recites, evaluation=evaluation)
        load = partial(self.state.load_agent, training=not evaluation)
        agent = load_run_agent(self.settings, self.policy, play, load, evaluation=evaluation)
        if self.settings.agent == "tools":
            agent.notes_environments = bool(self.settings.reward_function)
        return agent

    @property
    def _recites(self) -> bool:
        """Whether the run imitates the chats of data sets."""
        return self.settings.env == DATA_ENV and imitates(self.settings.algorithm)

    @property
    def _together(self) -> bool:
        """Whether the policy samples here on a CPU, where a run is the same byte for byte.

        Batches of other sizes round log-probs differently, so the clock must not decide them.
        """
        network = getattr(self.policy, "network", None)
        return network is not None and network.device.type == "cpu"

    @functools.cached_property
    def _set_aside(self) -> list[SetAside]:
        """The tasks that evaluations play in each environment; empty if they play held-out ones."""
        settings = self.settings
        if settings.eval_tasks == "held_out" or settings.env == DATA_ENV:
            return []
        return [
            set_tasks_aside(self._make_env("train", each), each.env, settings.eval_episodes)
            for each in self.environments
        ]

    def play(self, number: int, places: Iterable[int] | None = None) -> list[Trajectory]:
        """Play tasks of batch ``number``, from 1, with the policy as it is.

        ``places`` are those of the tasks in the batch, from 0; None: all. Each task is played as if
        it were alone. The episodes are sorted by group and attempt.
        """
        if self._is_agent_closed:
            self.agent, self._is_agent_closed = self._agent(evaluation=False), False
        settings, size = self.settings, self.settings.groups_per_step
        weights = [environment.weight for environment in self.environments]
        tasks: dict[int, list[Task]] = {}
        for place in range(size) if places is None else places:
            index = deal_task(weights, number, place, size)
            name, seed = self.environments[index].env, _task_seed(settings, number, place)
            if self._set_aside:
                seed = self._set_aside[index].avoid(seed)
            tasks.setdefault(index, []).append(Task(name, seed, _group_id(number, place)))
        played = [
            self.state.note_commands(episode)
            for index, own in tasks.items()
            for episode in self._play_tasks(self.environments[index], own, number)
        ]
        return sorted(played, key=lambda item: (item.group_id, item.attempt))

    def _play_tasks(
        self, environment: RunEnv, tasks: Sequence[Task], step: int
    ) -> list[Trajectory]:
        settings = self.settings
        if self._recites:
            from pz_agents.data.imitation import recite_row

            return [recite_row(self.policy, self._mixture("train"), task) for task in tasks]
        context = RolloutContext(
            agent=self.agent,
            make_env=self._make_env("train", environment),
            limits=self._make_limits(environment),
            seed=settings.seed,
            concurrency=settings.concurrency,
            group_size=settings.group_size,
            options=self.options,
            needs_log_probs=settings.correction != "none",
            kept=self._kept.get(environment.name),
            together=self._together,
            step=step,
        )
        with contextlib.ExitStack() as stack:
            stack.enter_context(seed_global_generators(settings.seed, "program", tasks[0].group_id))
            context = replace(context, state=stack.enter_context(self.state.lend_to_program()))
            if isinstance(self.agent, FrozenAgent):  # the algorithm needs the ZeroShot itself
                agent = self.agent.learner.restore(self.agent.state, training=True)
                context = replace(context, agent=stack.enter_context(agent))
            if self._returns is not None:
                return self._returns.play(
                    self.algorithm.program, context, tasks, _group_id(step, 0)
                )
            return list(self.algorithm.program(context, tasks))

    def metrics_by_env(self, episodes: Sequence[Trajectory]) -> dict[str, float]:
        """Return ``NAME/reward`` and the like of each environment, in a run that has several."""
        if len(self.environments) == 1:
            return {}
        metrics: dict[str, float] = {}
        for environment in self.environments:
            own = [item for item in episodes if self._environment_of(item, "train") is environment]
            means = episode_metrics(own, 0) if own else {}
            names = means.keys() & {"reward", "success", "turns", "truncated"}
            metrics |= {f"{environment.name}/{name}": means[name] for name in sorted(names)}
        return metrics

    def _environment_of(self, episode: Trajectory, split: Literal["train", "eval"]) -> RunEnv:
        """Return where an episode was played; its id does not say so if the run has it twice."""
        alike = [each for each in self.environments if episode.env_id in (each.env, each.row.id)]
        if len(alike) > 1 and split == "eval":
            return self.environments[int(episode.key) // MAX_EPISODES]
        if len(alike) > 1 and (task := _GROUP_ID.match(episode.group_id)):
            weights = [environment.weight for environment in self.environments]
            size = self.settings.groups_per_step
            return self.environments[deal_task(weights, int(task[1]), int(task[2]), size)]
        return (alike or self.environments)[0]

    @functools.cached_property
    def _rewards(self) -> Rewards | None:
        """What pays episodes beside, or in place of, the environment."""
        if not self.settings.reward_function and not self.settings.reward_model:
            return None
        from pz_agents.llm_rl.rewards import Rewards

        return Rewards(self.settings, self.policy)

    def apply_reward_functions(
        self, played: Sequence[Trajectory], split: Literal["train", "eval"] = "train"
    ) -> list[Trajectory]:
        """Return the episodes with what the settings' function and reward model pay for them.

        Training episodes also pay ``format_penalty``, and get the settings that credit rules read.
        """
        paid = self._pay(played, split)
        noted = self.settings.model_dump(include=set(NOTED_SETTINGS), exclude_defaults=True)
        if noted and split == "train":
            paid = [note_settings(item, noted) for item in paid]
        penalty = self.settings.format_penalty if split == "train" else 0.0
        return floor_stopped([penalize_format(item, penalty) for item in paid] if penalty else paid)

    def _pay(self, played: Sequence[Trajectory], split: Split) -> list[Trajectory]:
        if self._rewards is None:
            return list(played)
        files = {
            environment.name: Questions(**_questions_arguments(environment.env_kwargs, split))
            for environment in self.environments
            if environment.env == QUESTIONS_ENV
        }

        def row_asked(episode: Trajectory) -> dict[str, Any]:
            questions = files.get(self._environment_of(episode, split).name)
            return {} if questions is None else questions.row(episode.env_seed)

        if files:
            return self._rewards(played, row_asked)
        if self.settings.env != DATA_ENV:
            return self._rewards(played)
        mixture = self._mixture(split)
        return self._rewards(played, lambda item: mixture.row(item.env_seed))

    def progress(self, batch: int) -> dict[str, float]:
        """Return how often a data set has been gone through after ``batch`` batches."""
        if self.settings.env != DATA_ENV:
            return {}
        rows = len(self._mixture("train"))
        return {"epoch": batch * self.settings.groups_per_step / rows}

    def play_held_out(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play the held-out episodes with these numbers at ``eval_temperature``, in any order.

        The numbers of the run's i-th environment begin at i x ``MAX_EPISODES``.
        """
        self._close_environments()  # so that no more than `concurrency` are open
        agent = self._agent(evaluation=True)
        try:
            return self._play_held_out(agent, numbers)
        finally:
            _close_agent(agent)

    def _play_held_out(self, agent: Any, numbers: Sequence[int]) -> list[Trajectory]:
        settings, played = self.settings, []
        is_set_aside = min(numbers, default=0) >= _SET_ASIDE
        numbers = [number % _SET_ASIDE for number in numbers]
        for index, environment in enumerate(self.environments):
            first, make, first_seed = index * MAX_EPISODES, None, None
            if is_set_aside:
                make = self._make_env("train", environment)
                first_seed = self._set_aside[index].first_seed if self._set_aside else FAR_SEED
            elif settings.env == DATA_ENV:
                make, first_seed = self._make_env("eval", environment), ORDERED
            result = evaluate(
                agent,
                evaluation_in(settings, environment),
                [number - first for number in numbers if 0 <= number - first < MAX_EPISODES],
                concurrency=min(settings.concurrency, max(len(numbers), 1)),
                together=self._together,
                make=make,
                first_seed=first_seed,
            )
            played += [replace(item, key=str(first + int(item.key))) for item in result.episodes]
        return played

    def validate(self, play: Callable[[Sequence[int]], list[Trajectory]]) -> list[Trajectory]:
        """Return the paid episodes of the run's validation tasks; ``play`` is ``play_held_out``."""
        drawn = generator(self.settings.seed, "validate").choice(MAX_EPISODES, TASKS, replace=False)
        firsts = (_SET_ASIDE + index * MAX_EPISODES for index in range(len(self.environments)))
        played = play([first + int(number) for first in firsts for number in sorted(drawn)])
        played.sort(key=lambda item: int(item.key))
        return floor_stopped(self._pay(played, "train"))

    def _count_held_out(self, episodes: int | Literal["all"], environment: RunEnv) -> int:
        if episodes != "all":
            check_episodes(episodes)
            return episodes
        if self.settings.env == DATA_ENV:
            return len(self._mixture("eval"))
        return count_tasks(environment.row.id, **environment.env_kwargs)

    def evaluate(
        self,
        episodes: int | Literal["all"],
        play: Callable[[Sequence[int]], list[Trajectory]] | None = None,
        scorer: Any = None,
    ) -> dict[str, float]:
        """Play ``episodes`` held-out episodes of each environment; ``play`` does so elsewhere.

        ``scorer`` is a model that computes the held-out loss in place of the policy.

        Returns:
            What ``summarize`` says of them, and what ``eval_metrics`` measured. A run that
            imitates data sets gets ``loss``, the mean loss of the held-out replies' tokens. It
            plays only if the held-out rows are questions with answers, and asks them as it taught.
        """
        settings = self.settings
        set_aside = self._set_aside if episodes == settings.eval_episodes else []
        counts = [tasks.episodes for tasks in set_aside]
        counts = counts or [self._count_held_out(episodes, each) for each in self.environments]
        loss: Mapping[str, float] = {}
        if self._recites:
            from pz_agents.data.imitation import are_questions, measure_loss

            loss = measure_loss(scorer or self.policy, self._mixture("eval"), counts[0])
            if not are_questions(self._mixture("eval")):
                return dict(loss)
        numbers = [i * MAX_EPISODES + n for i, count in enumerate(counts) for n in range(count)]
        if set_aside:
            numbers = [_SET_ASIDE + number for number in numbers]
        played = (play or self.play_held_out)(numbers)
        played.sort(key=lambda item: int(item.key))
        played = floor_stopped(self._pay(played, "train" if set_aside else "eval"))
        measured: Mapping[str, float] = {}
        if settings.eval_metrics:
            from pz_agents.training.user_functions import call_metrics

            measured = call_metrics(settings.eval_metrics, played)
        metrics = {**measured, **loss, **summarize(played)}
        for environment in self.environments if settings.envs else ():
            own = summarize([e for e in played if self._environment_of(e, "eval") is environment])
            metrics |= {f"{environment.name}/{name}": own[name] for name in own}
        return metrics

    def score(self, metrics: Mapping[str, float]) -> float:
        """Return the metric of ``evaluate`` that the environment's tables show, else the reward.

        Several environments count by their weights. A run with a reward of its own is judged by
        that, and imitation of data sets by its held-out loss, with the sign turned.
        """
        if self._recites:
            return -metrics["loss"]
        scores = []
        for environment in self.environments:
            prefix = f"{environment.name}/" if self.settings.envs else ""
            name = environment.row.metric if self._rewards is None else "reward"
            scores.append(metrics.get(prefix + name, metrics[f"{prefix}reward"]))
        return statistics.fmean(scores, [environment.weight for environment in self.environments])


def penalize_format(episode: Trajectory, penalty: float) -> Trajectory:
    """Return an attempt with ``penalty`` taken from the reward of its first malformed reply.

    A cost for each such reply would add up to more than a win, and reward ending the game early.
    """
    steps = list(episode.steps)
    first = next((number for number, step in enumerate(steps) if step.format_error), None)
    if first is None or episode.kind.endswith("reflection"):
        return episode
    steps[first] = replace(steps[first], reward=steps[first].reward - penalty)
    return replace(episode, steps=tuple(steps), reward=episode.reward - penalty)


def load_run_agent(
    settings: TrainSettings,
    model: Any,
    play: Mapping[str, Any],
    load: Callable[..., Any] = open_agent,
    *,
    evaluation: bool = False,
) -> Any:
    """Return the run's agent with ``model``; ``play`` is how its record says that it plays."""
    from pz_agents.sdk.trainee import load_trainee

    records = evaluation or not needs_prompted_agent(settings)
    kwargs = settings.agent_kwargs
    return load_trainee(settings.agent, model, play, kwargs, records=records, load=load)


def needs_prompted_agent(settings: TrainSettings) -> bool:
    """Return whether the algorithm writes prompts or replies itself, through a ``ZeroShot``."""
    options = algorithm_options(settings)
    has_teacher = imitates(settings.algorithm) or hasattr(options, "teacher_model")
    return has_teacher or isinstance(options, RetryOptions)


def _close_agent(agent: Any) -> bool:
    """Close an agent that can be closed; return whether it was."""
    if can_close := callable(getattr(agent, "close", None)):
        agent.close()
    return can_close


def take_precision(
    model: Any, settings: TrainSettings | PlayRecord, *, is_trained: bool = False
) -> None:
    """Let a model in this process compute in the run's ``precision``; an engine keeps its own.

    A 16-bit model stays so, unless it ``is_trained`` or the precision is float32. On a GPU its KV
    cache gets the room that a training's memory plan leaves.
    """
    if getattr(model, "is_mapped", False) and not is_trained and settings.precision != "float32":
        return
    if hasattr(model, "network"):
        from pz_agents.learner.devices import autocast_type

        model.autocast = autocast_type(settings.precision or "auto", model.network.device)
        if model.network.device.type == "cuda" and isinstance(settings, TrainSettings):
            from pz_agents.learner.memory import size_caches

            size_caches(model, settings)


def _group_id(number: int, place: int) -> str:
    return f"batch{number:06d}/task{place:04d}"


def find_first_group(group_id: str) -> str:
    """Return the id of the task's own group, also for one that was played in its place."""
    task = _GROUP_ID.match(group_id)
    return task[0] if task else group_id


def _task_seed(settings: TrainSettings, number: int, place: int) -> int:
    """Return a task's seed; a data set's rows come in order."""
    if settings.env == DATA_ENV:
        return ORDERED + (number - 1) * settings.groups_per_step + place
    return derive_seed(settings.seed, "task", number, place) % 2**31


def _questions_arguments(
    env_kwargs: Mapping[str, Any], split: Literal["train", "eval"]
) -> dict[str, Any]:
    return {"split": "train" if split == "train" else "test", **env_kwargs}


def env_factory(
    settings: TrainSettings,
    agent: Any,
    split: Split,
    find_mixture: Callable[[Split], Mixture],
    environment: RunEnv | None = None,
) -> Any:
    """Return the function that makes ``environment``, or the run's first, for ``split``."""
    environment = environment or list_environments(settings)[0]
    if settings.env == DATA_ENV:
        mixture = find_mixture(split)
        # Imitation teaches a row without an instruction, so it is asked without one.
        bare = {"instruction": ""} if imitates(settings.algorithm) else {}
        attempts, own = split_attempts(DATA_ENV, {**settings.env_kwargs, **bare})
        if attempts > 1:
            return lambda env_id: Attempts(DataEnv(mixture, **own), attempts, 1)
        return lambda env_id: DataEnv(mixture, **own)
    if environment.env == QUESTIONS_ENV:
        return partial(make_env, **_questions_arguments(environment.env_kwargs, split))
    commands = True if getattr(agent, "needs_admissible_commands", False) else None
    count = min(settings.concurrency, settings.groups_per_step * settings.group_size)
    sized = capacity_kwargs(environment.row, count)
    kwargs = {"admissible_commands": commands, **sized, **environment.env_kwargs}
    make = _make_bare_env if settings.agent_kwargs.get("bare_commands") else make_env
    return partial(make, purpose=split, **kwargs)


def _make_bare_env(env_id: str, **kwargs: Any) -> TextEnv:
    """Return a game that takes each command as it is, also those that a branch sends again."""
    env = make_env(env_id, **kwargs)
    text_env(env)._takes_bare_commands = True
    return env
