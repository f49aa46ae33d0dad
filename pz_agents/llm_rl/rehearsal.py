"""Rehearses a run on a CPU, without the model's weights: ``plan --rehearse``.

The checks with which a run starts come first, also for the parts that are not run. Then
one worker's share of the first step is played with the run's own settings, prompts, tokenizer and
rollout program, and taken as far as training rows and advantages. ``stand_in.py`` supplies the
replies, and ``rehearsal_checks.py`` judges the episodes. Runs that play alike share their episodes.
"""

import contextlib
import functools
import importlib.util
import itertools
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from pz_agents.algorithms import find_trainer, imitates
from pz_agents.algorithms.context import CreditContext, assign_credit, read_sampled_log_probs
from pz_agents.cluster.placement import FEWER_CPUS, count_cpus, describe_cpu_shortage, worker_count
from pz_agents.config.origins import DEFAULT
from pz_agents.data.checks import find_long_questions, load_reader
from pz_agents.data.mixture import run_mixture
from pz_agents.errors import ModelError
from pz_agents.learner.memory import Machine, Plan, describe_remedy, plan_memory, size_text
from pz_agents.learner.workload import find_workload
from pz_agents.llm_rl import checks as start
from pz_agents.llm_rl import rehearsal_checks as checks
from pz_agents.llm_rl.collector import Player, env_factory
from pz_agents.llm_rl.environments import list_environments
from pz_agents.llm_rl.rehearsal_report import Problem, Rehearsal
from pz_agents.llm_rl.stand_in import REPLY_FORMS, CuedAgent, StandIn, redirect_play, role_of
from pz_agents.methods import LEARN
from pz_agents.models import KINDS, find_recipe_model, is_hub_id, model_folder
from pz_agents.models.files.hub import is_offline
from pz_agents.prompting.agents import ZeroShot
from pz_agents.prompting.conversation import Template, choose_template
from pz_agents.protocols import Agent
from pz_agents.rollout import RolloutContext, Task
from pz_agents.rollout.capacity import find_capacity
from pz_agents.rollout.episode import EpisodeSpec
from pz_agents.rollout.evaluate import evaluate
from pz_agents.rollout.evaluation import Evaluation
from pz_agents.rollout.programs import single
from pz_agents.sdk.loading import is_program, load_object, open_agent
from pz_agents.training.settings import TrainSettings, algorithm_options, count_ranks
from pz_agents.types import Trajectory
from pz_envs._fetching import missing_for
from pz_envs.catalog import find, split_kwargs
from pz_envs.errors import PzError, install_command, require
from pz_envs.platforms import count_cores

_PLAY = {
    *("env", "env_kwargs", "envs", "datasets", "max_turns", "max_new_tokens", "template", "choose"),
    *("agent", "agent_kwargs", "seed", "groups_per_step", "group_size", "concurrency"),
}
"""The settings that decide a plain episode, beside the tokenizer and the context."""

_CREDIT = {"algorithm", "options", "reward_function", "env_reward", "format_penalty", "correction"}

_PROBED_EPISODES, _PROBED_TURNS = 2, 3


class Rehearser:
    """Rehearses runs, and plays only once what several of them share.

    Args:
        tokenizer: a model whose tokenizer stands in for those that are not on this machine.
        cpus: of the Ray that they will run on; None: this machine's, and a cluster's are unknown.

    Raises:
        ModelError: there is no such tokenizer.
    """

    def __init__(self, tokenizer: str | None = None, cpus: int | None = None) -> None:
        if tokenizer:
            model_folder(tokenizer, weights=False)
        self._tokenizer, self._cpus = tokenizer, cpus
        self._load = functools.cache(StandIn)
        self._done: dict[str, Rehearsal] = {}
        self._episodes: dict[tuple[str | EpisodeSpec, ...], list[Trajectory]] = {}
        self._played_as = ""
        self._idle_bytes = self._peak_bytes = 0

    def run(self, settings: Any, machine: Machine) -> Rehearsal:
        """Return what a rehearsal of any method's run on ``machine`` finds."""
        is_prompted = isinstance(settings, TrainSettings)
        rehearsal = self.play(settings) if is_prompted else self.probe_method(settings)
        if (workload := find_workload(settings)) is None:
            return rehearsal
        training = workload.training
        ranks = count_ranks(training, machine.gpus - training.engines)
        if training.runtime != "local":
            rehearsal = replace(rehearsal, ray_cpus=sum(count_cpus(training, ranks).values()))
        rehearsal = rehearsal.add(*self._check_runtime(training, machine, ranks))
        if is_unbuilt(training.model):
            return rehearsal
        try:
            plan = plan_memory(settings, machine, rehearsal.most_tokens)
        except ModelError:
            return rehearsal.add("The model's sizes are not known, so its memory is not planned")
        return replace(rehearsal, has_plan=True).add(*_check_memory(plan, rehearsal.worker_bytes))

    def probe(self, env: str, env_kwargs: Mapping[str, Any], *, lists: bool = False) -> Rehearsal:
        """Return what a few random turns in held-out games find; ``lists``: they must have any."""
        key = repr((env, env_kwargs, lists))
        if key not in self._done:
            self._done[key] = _probe(env, env_kwargs, lists)
        return self._done[key]

    def probe_method(self, settings: Any) -> Rehearsal:
        """Probe the games of a method that chooses from lists of commands."""
        games = (settings.env, *getattr(settings, "envs", ()))
        try:
            # The device may be one of another machine.
            find_trainer(settings).check(settings.model_copy(update={"device": "auto"}))
        except PzError as error:
            return Rehearsal().add(Problem.of_error(str(error)))
        lists = settings.algorithm != LEARN and not settings.proposes
        first, *others = (self.probe(env, settings.env_kwargs, lists=lists) for env in games)
        return first.add(*(problem for other in others for problem in other.problems))

    def play(self, settings: TrainSettings, *, learns: bool = True) -> Rehearsal:
        """Return the findings that hold on any machine.

        Without ``learns`` held-out tasks are played, and no advantages are computed.
        """
        model, source, remarks = self.find_stand_in(settings.model)
        try:
            games = () if settings.datasets else list_environments(settings)
            sentences = (missing_for(game.row, game.env_kwargs) for game in games)
            lacks = [Problem.of_error(sentence) for sentence in sentences if sentence]
            if learns:
                remarks += _check_start(settings, has_games=not lacks)
            if lacks or model is None:
                can_probe = not lacks and not settings.datasets
                probed = self.probe(settings.env, settings.env_kwargs) if can_probe else Rehearsal()
                return probed.add(*lacks, *remarks)
            if learns and settings.datasets:
                remarks += _check_rows(settings, model, source)
            settings = settings if learns else _as_evaluation(settings, model)
            settings, changes = _fit_settings(settings, model)
            tasks = _count_tasks(settings)
            play = repr((source, model.max_context, tasks, settings.model_dump(include=_PLAY)))
            key = repr((play, learns, settings.model_dump(include=_CREDIT)))
            if key not in self._done:
                if play != self._played_as:
                    self._episodes, self._played_as = {}, play
                    self._idle_bytes, self._peak_bytes = _resident_bytes(children=False), 0
                self._done[key] = self._play(settings, model, tasks, learns)
        except PzError as error:
            return Rehearsal().add(Problem.of_error(str(error)), *remarks)
        return self._done[key].add(*changes, *remarks)

    def find_stand_in(self, name: str) -> tuple[StandIn | None, str, list[Problem | str]]:
        """Return the stand-in for a model if there is one, whose tokenizer it has, and remarks."""
        if is_unbuilt(name):
            return None, "", [f"{name} is not built yet, so its prompts are not rehearsed"]
        remark: Problem | str = f"{name} has no tokenizer here. To count tokens, add --tokenizer"
        if name.removeprefix("vllm:").partition(":")[0] not in KINDS:
            try:
                return self._load(name), name, []
            except ModelError as error:
                if not is_hub_id(name) or not (is_offline() or self._tokenizer):
                    return None, "", [Problem.of_error(str(error))]
                mend = f"hf download {name} --exclude '*.safetensors', or add --tokenizer MODEL"
                remark = Problem(f"The tokenizer of {name} is not on this machine", mend)
        if self._tokenizer is None:
            return None, "", [remark]
        remark = f"Tokens are counted with the tokenizer of {self._tokenizer}"
        return self._load(name, self._tokenizer), self._tokenizer, [remark]

    def _play(self, settings: TrainSettings, model: StandIn, tasks: int, learns: bool) -> Rehearsal:
        with contextlib.closing(Player(settings, model)) as player:
            algorithm = player.algorithm
            has_teacher = hasattr(player.options, "teacher_model")
            program = single if has_teacher else algorithm.program

            def play_in(form: str) -> list[Trajectory]:
                def cued(context: RolloutContext, tasks: Sequence[Task]) -> Iterator[Trajectory]:
                    play = functools.partial(self._play_episodes, settings, model, form, context)
                    return program(redirect_play(context, play), tasks)

                player.algorithm = algorithm._replace(program=cued)
                # Spread over the batch, so that each of several environments has its share.
                places = (place * settings.groups_per_step // tasks for place in range(tasks))
                return player.apply_reward_functions(player.play(1, places))

            episodes = play_in(REPLY_FORMS[0])
            is_answer = not settings.choose and all(len(item.steps) <= 1 for item in episodes)
            if settings.reward_function and is_answer and not checks.pays_wins(episodes):
                episodes = next(filter(checks.pays_wins, map(play_in, REPLY_FORMS[1:])), episodes)
            for environment in player.environments if settings.eval_episodes else ():
                make = env_factory(settings, player.agent, "eval", player._mixture, environment)
                with contextlib.closing(make(environment.env)) as held_out:
                    held_out.reset(seed=0)
        rehearsal = checks.judge_play(episodes, settings, model)
        rehearsal = replace(rehearsal, worker_bytes=max(self._peak_bytes - self._idle_bytes, 0))
        if has_teacher:
            return rehearsal.add("Advantages are not rehearsed: they need the teacher's weights")
        if not learns:
            return rehearsal
        with player.state.restore() as state:
            context = CreditContext(1, state, lambda: model, read_sampled_log_probs)
            rows = assign_credit(algorithm, episodes, player.options, context).rows
            player.state.learn(1, episodes, state)
        longest = max((len(row.ids) for row in rows), default=0)
        rehearsal = replace(rehearsal, rows=len(rows), longest_row=longest)
        if imitates(settings.algorithm) or settings.algorithm.endswith("-shuffled"):
            return rehearsal
        if settings.reward_function and (note := checks.describe_unpaid(episodes, model)):
            return rehearsal.add(note)
        return checks.judge_credit(rehearsal, episodes, rows, settings)

    def _play_episodes(
        self,
        settings: TrainSettings,
        model: StandIn,
        form: str,
        context: RolloutContext,
        specs: list[EpisodeSpec],
        agent: Agent | None,
    ) -> list[Trajectory]:
        """Play as a program asks; ``agent`` is one of the program's own."""
        if agent is None and (form, *specs) in self._episodes:
            return self._episodes[form, *specs]
        template = getattr(context.agent, "template", None)
        if not isinstance(template, Template):
            template = choose_template(settings.template, model.template)
        cued = CuedAgent(agent or context.agent, model, template, not settings.choose, form)
        cued.roles = {spec.key: role_of(spec) for spec in specs}
        episodes = []
        # Together, so that all games are open at once, as they are under a slow model.
        for number, episode in enumerate(replace(context, together=True).play(specs, cued), 1):
            episodes.append(episode)
            if number in (1, len(specs)):
                self._peak_bytes = max(self._peak_bytes, _resident_bytes(children=True))
        if agent is None:
            self._episodes[form, *specs] = episodes
        return episodes

    def _check_runtime(
        self, settings: TrainSettings, machine: Machine, ranks: int
    ) -> Iterator[Problem | str]:
        if settings.engines and importlib.util.find_spec("vllm") is None:
            text, mend = "vLLM is not installed here", install_command("pz-agents[vllm]")
            is_needed = settings.vllm_required or (machine.gpus and machine.host_bytes)
            yield Problem(text, mend) if is_needed else f"{text}; the GPUs' machine needs it"
        if settings.runtime == "local":
            return
        if importlib.util.find_spec("ray") is None:
            yield Problem("Ray is not installed", install_command("pz-agents[ray]"))
        if self._cpus is None and settings.runtime != "ray":
            yield "The cluster's CPUs are not checked; name them with --cpus"
        elif shortage := describe_cpu_shortage(settings, ranks, self._cpus or count_cores()):
            other = "" if self._cpus else ". To plan for another machine, add --cpus"
            yield Problem(f"Ray cannot place all processes: {shortage}", FEWER_CPUS + other)


def is_unbuilt(model: str) -> bool:
    """Return whether reading the model's files would first train it from its recipe."""
    recipe = find_recipe_model(model)
    return recipe is not None and not recipe.folder.is_dir()


def _check_start(settings: TrainSettings, has_games: bool) -> Iterator[str]:
    """Raise what stops ``train`` before its first step; yield a note on each download it needs."""
    start.check_setup(settings)
    for name, model in start.list_helper_models(settings).items():
        try:
            start.check_helper_model(name, model)
        except ModelError as error:
            if not is_hub_id(model):
                raise
            yield f"`{name}` is not checked. {error}"
    if has_games:
        start.check_environments(settings)


def _check_rows(settings: TrainSettings, model: StandIn, tokenizer: str) -> Iterator[Problem | str]:
    """Yield what happens to the rows of the run's data sets, all of which are read."""
    if tokenizer == settings.model:
        yield from start.describe_cut_rows(settings, tokenizer)
    if imitates(settings.algorithm):
        return
    reader = load_reader(tokenizer)._replace(context=model.max_context)
    rows = run_mixture(settings, "train")
    if long := find_long_questions(rows, reader, settings.max_new_tokens):
        yield Problem(
            f"{len(long):,} questions do not fit the context of {model.max_context:,} tokens and "
            f"lose their middle, first {long[0]}",
            "Lower `max_new_tokens`, shorten or remove these rows, or take a longer context",
        )


def _count_tasks(settings: TrainSettings) -> int:
    """Return the tasks that a worker plays at once: its share, as far as `concurrency` allows."""
    share = math.ceil(settings.groups_per_step / worker_count(settings))
    return min(share, math.ceil(settings.concurrency / settings.group_size))


def _as_evaluation(settings: TrainSettings, model: StandIn) -> TrainSettings:
    """Return the settings with held-out tasks, and with a prompted agent's own reply limit."""
    held_out = split_kwargs(find(settings.env), "eval")
    changes: dict[str, Any] = {"env_kwargs": {**held_out, **settings.env_kwargs}}
    if settings.origin_of("max_new_tokens") == DEFAULT:
        changes["max_new_tokens"] = ZeroShot(model, template=settings.template)._max_new_tokens
    return settings.model_copy(update=changes)


def _fit_settings(
    settings: TrainSettings, model: StandIn
) -> tuple[TrainSettings, list[Problem | str]]:
    """Return the settings without what a rehearsal cannot run, and a remark on each change."""
    changes: dict[str, Any] = {}
    remarks: list[Problem | str] = []
    agent, options = settings.agent, dict(algorithm_options(settings))
    if is_program(agent) or agent == "tools" or hasattr(load_object(agent), "play_episodes"):
        Player(settings, model).close()  # it makes the agent, which checks its arguments
        changes |= {"agent": "zeroshot", "agent_kwargs": {}}
        remarks.append(f"The agent {agent} is not run; the tokens are those of zeroshot")
    if settings.reward_model:
        changes |= {"reward_model": "", "reward_function": ""}
        remarks.append("The reward model is not loaded; the rewards are the environment's")
    form = model.report_form if options.get("report") == "auto" else options.get("report")
    if form in ("short", "scored"):  # they quote the episode, which the stand-in does not read
        changes["options"] = {**settings.options, "reflector": "expert"}
    count = min(_count_tasks(settings) * settings.group_size, settings.concurrency)
    for environment in list_environments(settings):
        capacity = find_capacity(environment.row, environment.env_kwargs)
        if capacity is not None and capacity < count:
            changes["concurrency"] = max(min(capacity // 2, settings.group_size), 1)
            text = f"A worker opens {count} games at once, and Java's heap holds {capacity}"
            mend = "Leave `env_kwargs.heap_mb` out, so that pz sizes the heap"
            remarks.append(Problem(text, mend))
    return settings.model_copy(update=changes), remarks


def _probe(env: str, env_kwargs: Mapping[str, Any], lists: bool) -> Rehearsal:
    try:
        if lack := missing_for(find(env), env_kwargs):
            return Rehearsal().add(Problem.of_error(lack))
        evaluation = Evaluation(env=find(env).id, env_kwargs=env_kwargs, turns=_PROBED_TURNS)
        episodes = evaluate(open_agent("random"), evaluation, _PROBED_EPISODES).episodes
    except PzError as error:
        return Rehearsal().add(Problem.of_error(str(error)))
    steps = [step for episode in episodes for step in episode.steps]
    rehearsal = Rehearsal(len(episodes), len(steps)).add(*checks.check_failures(episodes))
    if lists and steps and not any(step.admissible_commands for step in steps):
        mend = "Take a game that lists them, or an algorithm for language models"
        return rehearsal.add(Problem(f"{env} lists no commands to choose from", mend))
    return rehearsal


def _check_memory(plan: Plan, worker_bytes: int) -> Iterator[Problem]:
    if not plan.fits_every_row:
        rows = f"an episode may have {plan.row:,} tokens, and rows of {plan.longest_row:,} fit"
        why = "; ".join(plan.problems) or rows
        yield Problem(f"The run does not fit {plan.machine}: {why}", describe_remedy(plan))
    needed = plan.host_bytes + worker_count(plan.settings) * worker_bytes
    is_cluster = plan.settings.runtime.startswith("ray:")
    if plan.fits and not is_cluster and 0 < plan.machine.host_bytes < needed:
        yield Problem(
            f"With its open games the run needs {size_text(needed)} of the host's "
            f"{size_text(plan.machine.host_bytes)}",
            "Lower `concurrency`, `workers` or `max_tokens_per_microbatch`",
        )


def _resident_bytes(*, children: bool) -> int:
    """Return the memory of this process, and with ``children`` that of its game engines."""
    psutil = require("psutil", "pz-agents[train]")
    own, total = psutil.Process(), 0
    for process in itertools.chain([own], own.children(recursive=True) if children else ()):
        with contextlib.suppress(psutil.Error):  # it may have ended meanwhile
            total += process.memory_info().rss
    return total
