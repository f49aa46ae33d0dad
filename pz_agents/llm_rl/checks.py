"""Checks the settings of a language-model run before any model is loaded."""

from collections.abc import Mapping
from functools import partial
from typing import Literal

from pz_agents.algorithms import imitates, learns_from_rewards, load_algorithm
from pz_agents.data.env import env_row
from pz_agents.data.mixture import run_mixture
from pz_agents.data.settings import DATA_ENV
from pz_agents.errors import WrongModelError
from pz_agents.learner.qlora import check_qlora
from pz_agents.llm_rl.collector import env_factory, needs_prompted_agent
from pz_agents.llm_rl.environments import list_environments
from pz_agents.llm_rl.returns import check_returns
from pz_agents.llm_rl.trl_backend.arguments import check_backend
from pz_agents.models import KINDS, check_model, find_recipe_model, untrainable
from pz_agents.prompting.agents import ZeroShot, check_choose
from pz_agents.prompting.reflect_retry import reflect_retry
from pz_agents.rollout.attempts import NEEDS_ATTEMPTS
from pz_agents.sdk._external import PROGRAM, command_prefix
from pz_agents.sdk.arguments import list_parameters
from pz_agents.sdk.loading import check_argument_names, load_object
from pz_agents.sdk.trainee import check_trainable
from pz_agents.training.schedules import check_metric
from pz_agents.training.settings import TrainSettings, algorithm_options
from pz_envs._records.splits import warn_once
from pz_envs.errors import ConfigError, require

HelperModel = Literal["critic_model", "reward_model", "teacher_model"]


def check(settings: TrainSettings, *, plays: bool = True) -> None:
    """Raise what is wrong with the settings before a run begins, as far as that is quickly seen.

    With ``plays`` this machine plays, so it must have the environment and its data.

    Raises:
        AgentError: there is no such agent, reward function or function for ``eval_metrics``.
        ConfigError: an environment, algorithm, model, option or argument does not exist, or a
            package is not installed.
        DataError: a file that is trained or evaluated on cannot be read.
        WrongModelError: there is no such model, it cannot be trained, or it is no critic or no
            reward model.
    """
    check_setup(settings, plays=plays)
    for name, model in list_helper_models(settings).items():
        check_helper_model(name, model)
    check_model(settings.model)
    check_environments(settings, plays=plays)
    check_returns(settings, plays=plays)
    for line in describe_cut_rows(settings, settings.model, plays=plays):
        warn_once(line)


def check_setup(settings: TrainSettings, *, plays: bool = True) -> None:
    """Do the part of ``check`` that needs neither a model's files nor a game's."""
    check_conflicts(settings)
    require("trl", "pz-agents[train]")
    if plays and command_prefix(settings.agent) == PROGRAM:
        from pz_agents.sdk.program import find_command

        find_command(settings.agent.removeprefix(PROGRAM))
    for name in (settings.reward_function, settings.eval_metrics):
        if name:
            from pz_agents.training.user_functions import load_function

            load_function(name)


def check_conflicts(settings: TrainSettings) -> None:
    """Do the part of ``check`` that holds on every machine."""
    options = algorithm_options(settings)
    if settings.agent == "reflexion" and settings.episode_turns == settings.max_turns:
        raise ConfigError(NEEDS_ATTEMPTS)
    check_qlora(settings)
    if settings.backend == "trl":
        check_backend(settings)
    env_row(settings.env)
    _check_expert(settings)
    _check_agent(settings)
    _check_update(settings)
    if settings.replay_wins:
        _check_replay(settings)
    check_metric(
        settings.early_stopping,
        evaluates=settings.eval_episodes != 0,
        own_metrics=bool(settings.eval_metrics),
    )
    if settings.stop_early and settings.datasets and imitates(settings.algorithm):
        raise ConfigError(
            f"`stop_early` plays validation tasks, and {settings.algorithm} only imitates the rows "
            "of a data set; set early_stopping.metric=eval_loss and early_stopping.mode=min"
        )
    if getattr(options, "teacher_model", None) == "":
        from pz_agents.algorithms.distill import NO_TEACHER

        raise ConfigError(NO_TEACHER)
    if settings.model.partition(":")[0] in KINDS:
        raise WrongModelError(f"{untrainable(settings.model)}.")


def list_helper_models(settings: TrainSettings) -> dict[HelperModel, str]:
    """Return the run's critic, reward model and teacher, by the setting that names each."""
    options = algorithm_options(settings)
    models: dict[HelperModel, str] = {
        "critic_model": str(getattr(options, "critic_model", "")),
        "reward_model": settings.reward_model,
        "teacher_model": getattr(options, "teacher_model", ""),
    }
    return {name: model for name, model in models.items() if model}


def check_helper_model(name: HelperModel, model: str) -> None:
    """Raise a ``WrongModelError`` unless ``model`` can be had and suits the setting ``name``."""
    if name != "teacher_model":
        from pz_agents.learner.critic import classifier_folder

        classifier_folder(model, name, weights=False)
    elif model.partition(":")[0] not in KINDS and not find_recipe_model(model):
        check_model(model)


def check_environments(settings: TrainSettings, *, plays: bool = True) -> None:
    """Make and close each environment that this machine plays or evaluates in."""
    for split in _list_splits(settings, plays):
        for environment in list_environments(settings):
            make = env_factory(settings, None, split, partial(run_mixture, settings), environment)
            make(environment.env).close()


def describe_cut_rows(settings: TrainSettings, model: str, *, plays: bool = True) -> list[str]:
    """Return why rows of the run's data sets are skipped or cut, with ``model``'s tokenizer."""
    if settings.env != DATA_ENV:
        return []
    from pz_agents.data.checks import check_rows

    reply_tokens = None if imitates(settings.algorithm) else settings.max_new_tokens
    mixtures = (run_mixture(settings, split) for split in _list_splits(settings, plays))
    return [line for mixture in mixtures for line in check_rows(mixture, model, reply_tokens)]


def _list_splits(settings: TrainSettings, plays: bool) -> list[Literal["train", "eval"]]:
    splits: list[Literal["train", "eval"]] = ["train"] if plays else []
    return [*splits, "eval"] if settings.eval_episodes else splits


def _check_expert(settings: TrainSettings) -> None:
    """Raise where a run is to imitate an expert, and its game is known to have none."""
    row = env_row(settings.env)
    is_one_game = not (settings.datasets or settings.envs)
    if is_one_game and row.expert is False and imitates(settings.algorithm):
        raise ConfigError(
            f"{settings.algorithm} imitates an expert, and {row.name} has none. Take grpo, or "
            "give recorded chats with --data"
        )


def _check_update(settings: TrainSettings) -> None:
    """Raise what conflicts with `optimizer` or `uniform_kl`."""
    if settings.optimizer == "muon" and (settings.learner_ranks != 1 or settings.offload):
        raise ConfigError(
            "`optimizer=muon` needs whole matrices, and `learner_ranks` and `offload` shard them; "
            "leave these out, or set optimizer=adamw"
        )
    if settings.uniform_kl and not settings.choose:
        raise ConfigError(
            f"`uniform_kl` ({settings.uniform_kl:g}) is over the listed commands; set choose=true, "
            "or uniform_kl=0"
        )
    if settings.uniform_kl and not learns_from_rewards(settings.algorithm):
        raise ConfigError(
            f"`uniform_kl` ({settings.uniform_kl:g}) is for RL, and {settings.algorithm} does not "
            "learn from rewards; set it to 0"
        )


def _check_replay(settings: TrainSettings) -> None:
    """Raise where an old row's advantage would mean nothing to the loss."""
    has_form = getattr(algorithm_options(settings), "form", "simple") != "simple"
    has_critic = load_algorithm(settings.algorithm).critic is not None
    if has_form or has_critic or not learns_from_rewards(settings.algorithm):
        raise ConfigError(
            f"`replay_wins` weighs a win by its advantage in its group, and this run of "
            f"{settings.algorithm} has none; set it to false, or take grpo"
        )


def _has_protocol_prompt(settings: TrainSettings) -> bool:
    """Return whether `agent_kwargs.prompt` is a protocol's, and no argument of a user's class."""
    if not isinstance(settings.agent_kwargs.get("prompt"), Mapping):
        return False
    parameter = list_parameters(load_object(settings.agent)).get("prompt")
    return parameter in (None, list_parameters(ZeroShot)["prompt"])


def _check_agent(settings: TrainSettings) -> None:
    """Raise what keeps the run's algorithm from training its agent."""
    for name in settings.agent_kwargs.keys() & {"temperature", "max_new_tokens", "model"}:
        raise ConfigError(f"`agent_kwargs.{name}` is a setting of the run: --set {name}=VALUE")
    if needs_prompted_agent(settings) and _has_protocol_prompt(settings):
        raise ConfigError(
            f"{settings.algorithm} writes prompts or replies itself, so it cannot train the agent "
            f"{settings.agent} with a protocol's `prompt`. Take grpo, gigpo, rloo, dapo or gspo"
        )

    check_trainable(settings.agent)
    target = load_object(settings.agent)
    check_argument_names(settings.agent, target, settings.agent_kwargs)
    if target.__init__ is ZeroShot.__init__:
        choose = settings.agent_kwargs.get("choose", settings.choose)
        check_choose(choose, settings.max_new_tokens, settings.agent_kwargs.get("prompt"))
    if settings.agent == "zeroshot":
        return
    if needs_prompted_agent(settings) and not (
        isinstance(target, type) and issubclass(target, ZeroShot)
    ):
        raise ConfigError(
            f"{settings.algorithm} writes prompts or replies itself, so it cannot train the agent "
            f"{settings.agent}. Leave --agent out, or take grpo, rloo, dapo or gspo"
        )
    if load_algorithm(settings.algorithm).program is reflect_retry and target is not ZeroShot:
        raise ConfigError(
            f"{settings.algorithm} writes the prompts of its retries itself, so it trains only the "
            f"agent `zeroshot`, not {settings.agent}. Leave --agent out, or take grpo, opmd or raft"
        )
    if (form := getattr(algorithm_options(settings), "form", "simple")) != "simple":
        raise ConfigError(
            f"The form `{form}` of {settings.algorithm} needs one row for each episode, and the "
            f"agent {settings.agent} may make several. Set options.form=simple"
        )
