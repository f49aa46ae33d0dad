"""The command ``pz-agents eval``. Importing this loads no torch."""

import contextlib
import copy
import json
import shlex
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any

import typer

from pz_agents.commands.shared import (
    DATA_HELP,
    MODEL_HELP,
    ConcurrencyOption,
    JsonOption,
    MaxUsdOption,
    PricesOption,
    interruptible,
    say,
)

if TYPE_CHECKING:
    from pz_agents.data.mixture import Mixture
    from pz_agents.evaluation.plan import Policy
    from pz_agents.protocols import Agent
    from pz_agents.rollout.evaluation import Evaluation
    from pz_agents.types import Trajectory

_SLOTS = 64
"""Episodes that a trained method's agent has room for by default."""
_ONE_AT_A_TIME = (
    "--concurrency has no effect: the agent plays one episode at a time, so that its memory holds. "
    "If it has none, give it the attribute concurrent_calls = True"
)
_OTHER_ROWS = (
    "With --data, -n takes the rows that a table takes. For those of the run's own evaluation, "
    "leave out --data"
)


def evaluate(
    env: Annotated[
        str | None, typer.Option(help="An id from `pz-envs list`, or your own: ./my_env.py:Mine.")
    ] = None,
    data: Annotated[
        str | None,
        typer.Option(
            metavar="FILE",
            help=f"{DATA_HELP} It replaces --env. Its held-out tenth is scored: questions by "
            "their answers, chats by the loss. --env-set takes split, input, output and skip.",
        ),
    ] = None,
    agent: Annotated[
        str, typer.Option(help="Who plays, e.g. a run's folder; see `pz-agents agents`.")
    ] = "zeroshot",
    model: Annotated[str, typer.Option(help=f"{MODEL_HELP} For agents that need one.")] = "tiny",
    episodes: Annotated[
        str | None,
        typer.Option(
            "-n", metavar="N|all", help="Episodes; all: each task once. [default: 10; --data: all]"
        ),
    ] = None,
    seed: Annotated[
        int | None,
        typer.Option(help="Decides the agent's randomness. [default: the run's, else 0]", min=0),
    ] = None,
    max_turns: Annotated[
        int | None,
        typer.Option(help="Most turns of an episode. [default: the run's, else the game's]", min=1),
    ] = None,
    concurrency: ConcurrencyOption = None,
    settings: Annotated[
        list[str],
        typer.Option(
            "--set",
            metavar="KEY=VALUE",
            help="An agent option, e.g. temperature=0.7; or max_repeats or max_invalid_streak.",
        ),
    ] = [],  # noqa: B006
    env_settings: Annotated[
        list[str],
        typer.Option(
            "--env-set", metavar="KEY=VALUE", help="An environment argument, e.g. level=3."
        ),
    ] = [],  # noqa: B006
    as_json: JsonOption = False,
    max_usd: MaxUsdOption = None,
    prices: PricesOption = None,
    fresh: Annotated[
        bool, typer.Option("--fresh", help="Ask API models anew, though replies were kept.")
    ] = False,
) -> None:
    """Play held-out episodes of an environment or a file, and print the results.

    A trained model plays as in its run's evaluations, unless an option says otherwise.
    """
    from pz_agents.commands.train_options import parse_assignments
    from pz_agents.data import QUESTIONS_ENV
    from pz_agents.data.own_files import describe_split
    from pz_agents.evaluation.account import meter_evaluation
    from pz_agents.evaluation.plan import default_env, plan_evaluation, pop_limits
    from pz_agents.evaluation.trained import load_player
    from pz_agents.models import open_model
    from pz_agents.models.bundled_tasks import describe_unfit_model
    from pz_agents.models.throttle import limit_concurrency
    from pz_agents.rollout.overlap import choose_concurrency, plays_one_at_a_time
    from pz_agents.sdk.changes import describe_change, watch_changes
    from pz_envs.catalog import count_tasks, find
    from pz_envs.errors import ConfigError

    if env is not None and data is not None:
        raise ConfigError("eval needs one of --env and --data, e.g. --env pz/Countdown-v0")
    kwargs, env_kwargs = parse_assignments(settings), parse_assignments(env_settings)
    asked = [agent, model, env, data, seed, max_turns, kwargs, env_kwargs]
    meter = meter_evaluation(
        copy.deepcopy(asked), max_usd, prices or (), partial(say, err=True), fresh=fresh
    )
    if agent == "mcts" and model != "tiny":
        say(
            "warning: mcts searches the true game and takes no language model, so --model has no "
            "effect. To search with a prior: pz-agents train --algorithm priorzero --model MODEL "
            "--env ID",
            err=True,
        )
    policy = _find_policy(agent, model, kwargs, is_on_file=data is not None)
    is_run_on_files = policy.run and policy.record.files and not policy.record.environments
    if env is None and data is None and is_run_on_files:
        if env_kwargs or seed is not None or max_turns or concurrency:
            raise ConfigError("--env-set, --seed, --max-turns and --concurrency need --data here")
        with meter:
            played = _play_runs_rows(policy.name, agent, episodes, kwargs)
        _report(played, policy.name, as_json)
        if any(episode.status == "failed" for episode in played):
            raise typer.Exit(1)
        return
    if episodes == "all":
        policy = replace(policy, record=policy.record.with_finite_tasks())
    if data is not None:
        env, env_kwargs = QUESTIONS_ENV, {**env_kwargs, "path": data}
    row = find(env or default_env(policy.record, policy.name))
    count = _read_count(episodes if episodes is not None else "10" if data is None else "all")
    given = pop_limits(policy, kwargs) | {
        name: value for name, value in (("turns", max_turns), ("seed", seed)) if value is not None
    }
    evaluation = plan_evaluation(policy, row.id, row.max_turns, kwargs, env_kwargs)
    evaluation = evaluation.model_copy(update=given)
    has_model = bool(policy.name) and not policy.is_method
    if data is not None:
        from pz_agents.evaluation import on_file

        if "split" not in evaluation.env_kwargs and _is_unseen(policy, evaluation.env_kwargs):
            whole = {**evaluation.env_kwargs, "split": "all"}
            evaluation = evaluation.model_copy(update={"env_kwargs": whole})
        planned = on_file.plan_evaluation(policy.name if has_model else None, evaluation.env_kwargs)
        say("\n".join(planned.lines), err=True)
        if planned.chats is not None:
            _measure_loss(policy.name or model, planned.chats, count or len(planned.chats), as_json)
            return
        is_runs_file = bool(policy.run) and policy.record.has_file(data)
        if count and is_runs_file and count != count_tasks(row.id, **evaluation.env_kwargs):
            say(_OTHER_ROWS, err=True)
    elif (note := describe_split(row.id, evaluation.env_kwargs)) is not None:
        say(note.text, err=True)
    for line in _describe_play(policy, evaluation, {*kwargs, *env_kwargs, *given}):
        say(line, err=True)
    if unfit := describe_unfit_model(policy.name, row.id, evaluation.env_kwargs):
        say(f"warning: {unfit}", err=True)
    has_limit = bool(max_turns or policy.record.in_env(row.id).max_turns)
    asks_for_batches = concurrency is not None and concurrency > 1
    with meter, limit_concurrency(concurrency):
        room = {"slots": max(concurrency or 0, _SLOTS)} if policy.is_method else {}
        loaded = open_model(policy.name) if has_model else None
        player = load_player(policy, evaluation, loaded, **room)
        if policy.agent == "tools" and (names := getattr(player, "tool_names", ())):
            say(f"tools: {', '.join(names)}", err=True)
        if asks_for_batches and plays_one_at_a_time(player):
            say(f"warning: {_ONE_AT_A_TIME}", err=True)
        watched = watch_changes(player, getattr(player, "model", None))
        played = _play(watched, evaluation, count, choose_concurrency(player), has_limit=has_limit)
    _report(played, policy.name, as_json)
    with interruptible():
        if change := describe_change(watched):
            say(f"warning: {change}", err=True)
    if any(episode.status == "failed" for episode in played):
        raise typer.Exit(1)


def _is_unseen(policy: Policy, arguments: Mapping[str, Any]) -> bool:
    """Return whether a file has no splits of its own, and no row that ``policy`` trained on."""
    from pz_agents.data.env import make_source
    from pz_agents.data.table import read_row, select_rows
    from pz_agents.policy_records.trained_tasks import chat_key, read_trained
    from pz_envs.errors import DataError

    source, trained = make_source(arguments), read_trained(policy.name)
    if policy.record.has_file(source.path) or (policy.run and trained is None):
        return False
    try:
        try:  # the evaluation asks for this reading too, so the file is read once
            table, held_out = select_rows(source, "test", "grade")
        except DataError:
            table, held_out = select_rows(source, "test")
    except DataError:  # the evaluation reports it
        return False
    keys = (chat_key(read_row(entry.columns(), source, "any").messages) for entry in table.entries)
    if trained and not trained.isdisjoint(keys):
        return False
    return bool(held_out.total)


def _find_policy(agent: str, model: str, kwargs: dict[str, Any], *, is_on_file: bool) -> Policy:
    """Return the policy that ``--agent`` and ``--model`` name; a `folder` leaves ``kwargs``."""
    from pz_agents.algorithms import TRAINERS
    from pz_agents.evaluation.plan import check_tools, find_run_policy, find_trainer, read_policy
    from pz_agents.sdk.loading import is_run, needs_model

    if is_run(agent):
        check_tools(policy := find_run_policy(agent), kwargs, takes_own_file=True)
        return policy
    if agent in TRAINERS and "folder" in kwargs:
        return read_policy(agent, str(kwargs.pop("folder")))
    if not is_on_file and (trainer := find_trainer(agent, model)):
        return read_policy(trainer, model)
    policy = read_policy(agent, model if agent not in TRAINERS and needs_model(agent) else None)
    check_tools(policy, kwargs, takes_own_file=True)
    return policy


def _play_runs_rows(
    run: str, agent: str, episodes: str | None, kwargs: dict[str, Any]
) -> list[Trajectory]:
    """Return what ``pz_agents.evaluate`` plays for a run that was trained on files."""
    from pz_agents.evaluation import runs
    from pz_agents.sdk.loading import is_run

    with interruptible():
        count = None if episodes is None else _read_count(episodes)
        result = runs.evaluate(
            run,
            "all" if episodes == "all" else count,
            agent=None if is_run(agent) else agent,
            agent_kwargs=kwargs,
        )
    return list(result.episodes)


def _describe_play(policy: Policy, evaluation: Evaluation, given: Set[str]) -> Iterator[str]:
    """Yield what the policy's run has decided, and where the user's options differ from it."""
    from pz_agents.config.files import spell_setting
    from pz_agents.evaluation.plan import compare_with_run
    from pz_agents.rollout.evaluation import describe_other_play

    name, run = policy.name, policy.run
    inherited = {**evaluation.decoding, **evaluation.agent_kwargs, **evaluation.env_kwargs}
    if "turns" not in given and policy.record.in_env(evaluation.env).max_turns:
        inherited["max_turns"] = evaluation.turns
    if evaluation.seed:
        inherited["seed"] = evaluation.seed
    if taken := [spell_setting(*pair) for pair in inherited.items() if pair[0] not in given]:
        yield f"{name} plays as in its run: {' '.join(taken)}"
    if inherited.get("instruction") == "" and "instruction" not in given:
        yield f"{name} learned its rows without an instruction, so it is asked without one"
    if run and policy.agent == "zeroshot" and not policy.is_runs_agent:
        # Code that a run names is run only on request.
        settings = (spell_setting(*pair) for pair in run.get("agent_kwargs", {}).items())
        flags = ["--agent", run["agent"], *(word for text in settings for word in ("--set", text))]
        yield f"{name} was trained in another agent. To play it: {shlex.join(flags)}"
    unpaid = evaluation.model_copy(update={"reward_function": ""})
    if differences := compare_with_run(policy, unpaid):
        yield describe_other_play(name, differences)


def _read_count(episodes: str) -> int | None:
    """Return the number that ``-n`` gives; None for ``all``."""
    from pz_agents.rollout.evaluate import check_episodes
    from pz_envs.errors import ConfigError

    if episodes == "all":
        return None
    if not (episodes.isdecimal() and len(episodes) < 100 and int(episodes)):
        raise ConfigError(f"-n {episodes[:20]}: needed is a number of episodes, or `all`")
    check_episodes(int(episodes))
    return int(episodes)


def _measure_loss(model: str, chats: Mixture, count: int, as_json: bool) -> None:
    from pz_agents.data.imitation import measure_loss
    from pz_agents.data.mixture import ORDERED
    from pz_agents.models import open_model
    from pz_agents.policy_records.trained_tasks import chat_key

    with interruptible():
        _print_figures(measure_loss(open_model(model), chats, count), as_json)
    rows = (next(chats.chats(ORDERED + draw))[0] for draw in range(min(count, len(chats))))
    _say_overlap(model, (chat_key(chat.messages) for chat in rows))


def _play(
    player: Agent,
    evaluation: Evaluation,
    count: int | None,
    concurrency: int | None,
    *,
    has_limit: bool,
) -> list[Trajectory]:
    """Play ``evaluation``; unless it ``has_limit``, with the turn limit that the game shows."""
    from pz_agents.evaluation.progress import Progress
    from pz_agents.prompting.agents import ZeroShot
    from pz_agents.protocols import PlaysEpisodes
    from pz_agents.rollout.episode import KeptSlots
    from pz_agents.rollout.evaluate import held_out_kwargs, play_evaluation
    from pz_agents.sdk.changes import ChangeWatch
    from pz_envs._inspection import GameMaker
    from pz_envs.catalog import count_tasks

    env, env_kwargs = evaluation.env, evaluation.env_kwargs
    count = count or count_tasks(env, **env_kwargs)
    progress, played = Progress(count), []
    agent = player.watched if isinstance(player, ChangeWatch) else player
    if isinstance(agent, ZeroShot):
        agent._on_action = progress.add_action
    make = GameMaker(env, "eval", held_out_kwargs(player, env, env_kwargs, concurrency))
    with interruptible(), contextlib.closing(KeptSlots()) as kept:
        if make.needs_game and not has_limit:
            kept.open(make, env)
            if isinstance(player, PlaysEpisodes):  # it makes its own games
                kept.close()
        if not has_limit:
            evaluation = evaluation.model_copy(update={"turns": make.turn_limit})
        try:
            for episode in play_evaluation(
                player, evaluation, count, make=make, concurrency=concurrency, kept=kept
            ):
                played.append(episode)
                progress.add_episode()
        finally:
            progress.clear()
    _say_turn_limit(played, evaluation.turns)
    return played


def _report(played: Sequence[Trajectory], policy: str, as_json: bool) -> None:
    from pz_agents.policy_records.trained_tasks import episode_key
    from pz_agents.rollout.doubts import count_episode, describe_doubts, list_doubts
    from pz_agents.rollout.evaluate import summarize
    from pz_agents.rollout.failures import select_scored
    from pz_agents.rollout.request_log import EpisodeLog, list_findings
    from pz_agents.training.verdict.attempts import describe_attempts

    figures = summarize(played)
    doubts = describe_doubts(list_doubts(list(map(count_episode, played))))
    if "success" in figures and figures["failed"] < len(played) and (doubts or not as_json):
        say(f"{_headline(figures)}{doubts}.", err=True)
    elif doubts:
        say(f"The mean reward is {figures['reward']:.4g}{doubts}.", err=True)
    if not as_json:
        scored = select_scored(played)
        for line in describe_attempts([e.by_attempt for e in scored], [e.task_id for e in scored]):
            say(line, err=True)
        say("\nAll metrics, for programs (--json prints them as JSON):", err=True)
    _print_figures(figures, as_json)
    _say_overlap(policy, map(episode_key, played))
    for text in list_findings([EpisodeLog.of(item) for item in played if not item.error]).values():
        say(f"warning: {text}", err=True)
    if figures["failed"]:
        errors = Counter(item.error for item in played if item.error)
        for error, count in sorted(errors.items()):
            say(f"error: {count} failed: {error}", err=True)


def _say_turn_limit(played: Sequence[Trajectory], limit: int) -> None:
    """Say so if the evaluation's limit, and not the game, has ended most episodes."""
    cut = sum(item.truncated == "turns" and len(item.steps) >= limit for item in played)
    if 2 * cut > len(played):
        text = f"The turn limit of {limit} ended {cut} of {len(played)} episodes"
        say(f"{text}; --max-turns sets it.", err=True)


def _headline(figures: Mapping[str, float]) -> str:
    """Return the success rate in words, with the score where there is partial credit."""
    won, low, high, score = (
        100 * figures[name] for name in ("success", "low", "high", "score_norm")
    )
    credit = f"; the mean score is {score:.1f} %" if abs(score - won) >= 0.05 else ""
    return f"Won {won:.1f} % of episodes (95 % interval: {low:.0f} to {high:.0f}){credit}"


def _say_overlap(policy: str, keys: Iterable[str]) -> None:
    """Say how many of the evaluated tasks ``policy`` was trained on, if any."""
    from pz_agents.policy_records.trained_tasks import count_trained, read_trained

    trained = read_trained(policy)
    if trained and (text := count_trained(trained, keys).text):
        say(text, err=True)


def _print_figures(figures: Mapping[str, float], as_json: bool) -> None:
    text = " ".join(f"{name} {value:.4g}" for name, value in figures.items())
    print(json.dumps(figures) if as_json else text)
