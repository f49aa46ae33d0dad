"""``pz_agents.evaluate``: a stored run plays as its verdict did."""

import contextlib
import os
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, Literal

from pz_agents.algorithms import ALGORITHMS, imitates
from pz_agents.config.keys import keys_of_command
from pz_agents.data.settings import DATA_ENV
from pz_agents.evaluation.plan import (
    Policy,
    check_tools,
    compare_with_run,
    default_env,
    find_run_policy,
    plan_evaluation,
    read_policy,
)
from pz_agents.evaluation.trained import load_player
from pz_agents.models import open_model
from pz_agents.policy_records.evaluation import evaluation_of_settings
from pz_agents.policy_records.runs import find_run_folder
from pz_agents.rollout import evaluate as held_out
from pz_agents.rollout.evaluate import Result
from pz_agents.rollout.evaluation import Evaluation, describe_other_play
from pz_agents.rollout.overlap import choose_concurrency
from pz_agents.training._run_files import read_json
from pz_agents.training.inputs import find_working_folder
from pz_agents.training.own_code import find_own_code
from pz_agents.training.verdict import count_verdict_episodes
from pz_envs._inspection import find_turn_limit
from pz_envs._records.splits import warn_once
from pz_envs.catalog import find
from pz_envs.errors import ConfigError

_EPISODES = 100
"""Episodes of a run that has no verdict."""


def evaluate(
    run: str | os.PathLike[str],
    episodes: int | Literal["all"] | None = None,
    *,
    env: str | None = None,
    agent: str | None = None,
    agent_kwargs: Mapping[str, Any] | None = None,
) -> Result:
    """Play a run's held-out episodes as its verdict did, and return them with their means.

    The game's arguments, the limits, the decoding, the seed and the reward function are the run's.
    Your files that the run names are run, unless they lie in its folder.

    Args:
        run: the folder of a run, of its policy or of a checkpoint.
        episodes: how many, or ``"all"`` tasks of a finite set; None: as many as the verdict had.
        env: the environment; None: the run's only one.
        agent: the program or the module's agent that the run has trained its model in.
        agent_kwargs: arguments of the agent over the run's, such as ``{"temperature": 1.0}``.

    Raises:
        ConfigError: ``run`` holds no run, or its game or its agent must be named.
    """
    if episodes not in (None, "all") and not (isinstance(episodes, int) and episodes > 0):
        raise ConfigError(f"`episodes` is a number from 1, or `all`; got {episodes!r:.40}")
    folder, given = os.fspath(run), agent_kwargs or {}
    policy = read_policy(agent, folder) if agent else find_run_policy(folder, takes_own_agent=True)
    check_tools(policy, given, takes_own_file=True)
    if episodes == "all":
        policy = replace(policy, record=policy.record.with_finite_tasks())
    is_on_data = env is None and bool(policy.record.files)
    if is_on_data:
        evaluation = evaluation_of_settings(
            policy.run, agent_kwargs={**policy.run.get("agent_kwargs", {}), **given}
        )
    else:
        env = find(env or default_env(policy.record, folder, "`env`")).id
        turns = policy.record.in_env(env).max_turns or find_turn_limit(env)
        evaluation = plan_evaluation(policy, env, turns, given)
        if differences := compare_with_run(policy, evaluation):
            warn_once(describe_other_play(folder, differences))
    count = episodes or count_verdict_episodes(folder) or _EPISODES
    concurrency = policy.run.get("slots") or policy.run.get("concurrency") or 16
    with keys_of_command(given):
        if not policy.is_method:
            return _evaluate_model(policy, evaluation, count, concurrency)
        player = load_player(policy, evaluation, slots=concurrency)
        return held_out.evaluate(
            player, evaluation, count, concurrency=choose_concurrency(player, concurrency)
        )


def _evaluate_model(
    policy: Policy, evaluation: Evaluation, count: int | Literal["all"], concurrency: int
) -> Result:
    """Evaluate a language model, with the run's data and its reward function if it has them."""
    from pz_agents.data.imitation import are_questions
    from pz_agents.data.mixture import ORDERED, run_mixture
    from pz_agents.llm_rl.collector import Player, env_factory

    model = open_model(policy.name)
    agent = load_player(policy, evaluation, model)
    how: dict[str, Any] = {"concurrency": choose_concurrency(agent, concurrency)}
    with contextlib.ExitStack() as stack:
        settings = None
        if evaluation.env == DATA_ENV:
            settings = stack.enter_context(_open_settings(policy))
            rows = run_mixture(settings, "eval")
            if imitates(settings.algorithm) and not are_questions(rows):
                file = min(policy.record.files)
                raise ConfigError(
                    f"{policy.name} has imitated chats, which have no score. For their loss: "
                    + shlex.join(["pz-agents", "eval", "--model", policy.name, "--data", file])
                )
            count = len(rows) if count == "all" else min(count, len(rows))
            how |= {
                "make": env_factory(settings, agent, "eval", lambda split: rows),
                "first_seed": ORDERED,
            }
        result = held_out.evaluate(agent, evaluation, count, **how)
        if not evaluation.reward_function:
            return result
        settings = settings or stack.enter_context(_open_settings(policy))
        with contextlib.closing(Player(settings, model)) as player:
            paid = player.apply_reward_functions(result.episodes, "eval")
    return replace(result, episodes=tuple(paid))


@contextlib.contextmanager
def _open_settings(policy: Policy) -> Iterator[Any]:
    """Yield a run's settings, in the working folder that their relative paths need.

    That runs the files that they name, so these must be the user's.
    """
    from pz_agents.settings.sources import read_settings

    folder = find_run_folder(policy.name)
    stored = read_json(folder / "config.json")
    names = [stored.get("reward_function"), stored["algorithm"]]
    for name in (name for name in names if name and name not in ALGORITHMS):
        if not find_own_code(name, str(folder)):
            raise ConfigError(
                f"{policy.name} needs the code {name}, which is run only if it is a file outside "
                "the run's folder. For the score without it: "
                + shlex.join(["pz-agents", "eval", "--model", policy.name])
            )
    home = find_working_folder(folder)
    if home is None or home.resolve().is_relative_to(folder.resolve()):
        home = Path()
    with contextlib.chdir(home):
        yield read_settings(folder).model_copy(update={"agent": policy.agent})
