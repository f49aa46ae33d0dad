"""Converts what earlier releases stored of runs and episodes to today's format.

Every function is pure: it takes the plain values of a file, and returns new ones. Only the function
that opens that kind of file calls it, so the rest of pz knows today's format alone. Nothing on disk
changes. A setting that a stored run lacks has its default, unless a function here fills it in.
"""

import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from pz_agents.errors import Failure
from pz_envs.migrate import upgrade_game_arguments

_DELETED_SETTINGS: Mapping[str, tuple[str, ...]] = {
    "": (
        "as_run",
        "auto_chosen",
        "replay_keeps_group_size",
        "inherit_heads",
        "drop_needless_penalty",
    ),
    "warm_start": ("clear_lead", "adaptive_stop", "random_play"),
    "tuning": ("seek_wins", "imitate_above_mean"),
    "exploring": ("prior_first",),
    "teaching": ("fair_trial",),
    "language": ("keep_replies",),
}
"""By section, the switches that went with format 13. A stored run goes on as if each were on."""

_PROMPTED = ("zeroshot", "best-of-n", "self-consistency", "few-shot", "react", "reflexion")

_RENAMED_IN_PPO = {
    "rollout_batch_size": "groups_per_step",
    "n_samples_per_prompt": "group_size",
    "actor_learning_rate": "learning_rate",
    "num_warmup_steps": "warmup_updates",
    "generate_max_len": "max_new_tokens",
    "custom_reward_fn": "reward_function",
    "vllm_num_engines": "engines",
    "engine_seconds": "worker_seconds",
    "wm_training_mode": "phase",
}
"""The settings of `priorzero-ppo` in format 0, and their names today."""

_R3L_OF_FORMAT_1: Mapping[str, Mapping[str, Any]] = {
    "r3l": {"guidance": "system", "meta_weight": 0.1, "reflection_temperature": 0.7},
    "r3l-trinity-fork": {"guidance": "system"},
    "r3l-trinity-release": {"guidance": "system"},
}
"""By algorithm, the defaults of formats 0 and 1 that are others today."""

_NO_OVERLONG_LIMIT = 1_000_000_000
"""Up to format 12, DAPO stored `overlong_factor=0` as this limit."""

_MOVED_MODULES = {
    # As 0.8.0 had them.
    "latent.agent": "unizero.agent",
    "latent.delay": "unizero.delay",
    "latent.memory": "unizero.memory",
    "latent.method": "unizero.base_method",
    "latent.overlap": "unizero.overlap",
    "latent.policy_files": "unizero.policy_files",
    "latent.replay_files": "unizero.replay_files",
    "latent.root": "unizero.root",
    "latent.schedule": "unizero.schedule",
    "latent.sections": "unizero.sections",
    "latent.segments": "unizero.segments",
    "latent.settings": "unizero.settings",
    "latent.trainer": "unizero.trainer",
    "unizero.features": "priorzero.heads.features",
    "unizero.heads": "priorzero.heads.heads",
    "unizero.regression": "priorzero.heads.regression",
    "reader": "planner.reader",
    "reader.board": "planner.reader.board",
    "reader.display": "planner.reader.display",
    "reader.encoding": "planner.reader.encoding",
    "reader.kernels": "planner.reader.kernels",
    "reader.layout": "planner.reader.layout",
    "reader.memory": "planner.reader.memory",
    "reader.network": "planner.reader.network",
    "reader.numbers": "planner.reader.numbers",
    "reader.row_kernels": "planner.reader.row_kernels",
    "reader.sparse": "planner.reader.sparse",
    "reader.tokens": "planner.reader.tokens",
    "reader.vocabulary": "planner.reader.vocabulary",
    "lookahead": "baselines.lookahead",
    "lookahead.actor": "baselines.lookahead.actor",
    "lookahead.lookahead": "baselines.lookahead.lookahead",
    "lookahead.method": "baselines.lookahead.method",
    "lookahead.model": "baselines.lookahead.model",
    "lookahead.relations": "baselines.lookahead.relations",
    "lookahead.trust": "baselines.lookahead.trust",
    "explore": "baselines.explore",
    "explore._offers": "baselines.explore._offers",
    "explore._position": "baselines.explore._position",
    "explore.agent": "baselines.explore.agent",
    "explore.archive": "baselines.explore.archive",
    "explore.explorer": "baselines.explore.explorer",
    "explore.knowledge": "baselines.explore.knowledge",
    "explore.line": "baselines.explore.line",
    "explore.prior": "baselines.explore.prior",
    "worldmodel.latent_reader": "planner.reader.latent_reader",
    "go_explore.frontier": "baselines.frontier",
    "priorzero.encoder": "priors.encoder",
    "priorzero.learned_prior": "planner.guided.learned_prior",
    "priorzero.on_planner": "planner.guided.actor",
    "priorzero.prior_weights": "planner.guided.weights",
    "priorzero.short_look": "planner.guided.short_look",
    "priorzero.teaching": "planner.distill.settings",
    "priorzero.ppo_learner": "priorzero.ppo.learner",
    "priorzero.ppo_prompts": "priorzero.ppo.prompts",
    "priorzero.ppo_settings": "priorzero.ppo.settings",
    "priorzero.ppo_trainer": "priorzero.ppo.trainer",
    "priorzero.trials": "priorzero.ppo.trials",
    # As 0.14.0 had them.
    "acting.warm_start": "planner.warm_start",
    "acting.warm_start.actor": "planner.warm_start.actor",
    "acting.warm_start.features": "planner.warm_start.features",
    "acting.warm_start.first_win": "acting.first_win",
    "acting.warm_start.instruction": "planner.warm_start.instruction",
    "acting.warm_start.kernels": "planner.warm_start.kernels",
    "acting.warm_start.learner": "planner.warm_start.learner",
    "acting.warm_start.phase": "planner.warm_start.state",
    "acting.warm_start.policy": "planner.warm_start.policy",
    "acting.warm_start.settings": "acting.warm_start_settings",
    "acting.warm_start.validation": "acting.comparison",
    "planner.prior": "planner.policy_head",
    "priorzero._prompts": "priors.prompts",
    "priorzero._ranked_lists": "priors.ranked_lists",
    "priorzero.advantages": "priors.training.advantages",
    "priorzero.engine_probe": "priors.training.engine_probe",
    "priorzero.failures": "priors.failures",
    "priorzero.hidden_prior": "priors.hidden_states",
    "priorzero.language": "priors.training.loss",
    "priorzero.model_files": "priors.model_files",
    "priorzero.own_prompt": "priors.own_prompt",
    "priorzero.prior": "priors.language",
    "priorzero.prior_settings": "priors.settings",
    "priorzero.proposals": "priors.proposals",
    "priorzero.rehearsal": "priors.rehearsal",
    "priorzero.remarks": "priors.remarks",
    "priorzero.replay_view": "priors.training.replay_view",
    "priorzero.rows": "priors.training.rows",
    "priorzero.ruin_check": "priors.training.ruin_check",
    "priorzero.sampling_prior": "priors.sampling",
    "priorzero.served": "priors.served",
    "priorzero.targets": "priors.training.targets",
    "priorzero.text.encoder": "priors.encoder",
    "priorzero.text.fine_tuning": "planner.guided.fine_tuning",
    "priorzero.text.from_rewards": "planner.guided.actor",
    "priorzero.text.hindsight": "planner.distill.hindsight",
    "priorzero.text.imitation": "planner.distill.imitation",
    "priorzero.text.learned_prior": "planner.guided.learned_prior",
    "priorzero.text.on_planner": "planner.guided.actor",
    "priorzero.text.phases": "planner.distill.phases",
    "priorzero.text.planner_prior": "planner.guided.prior",
    "priorzero.text.prior_weights": "planner.guided.weights",
    "priorzero.text.recovery": "planner.distill.recovery",
    "priorzero.text.short_look": "planner.guided.short_look",
    "priorzero.text.shortening": "planner.distill.shortening",
    "priorzero.text.situation_prior": "planner.guided.situation_prior",
    "priorzero.text.student": "planner.distill.student",
    "priorzero.text.teaching": "planner.distill.settings",
    "priorzero.text.trainer": "planner.trainer",
    "priorzero.text.trial": "planner.distill.trial",
    "priorzero.text.validated_search": "planner.guided.validated_search",
    "priorzero.text.with_model": "planner.agent",
    "unizero.improve": "priorzero.heads",
    "unizero.improve.actor": "priorzero.heads.actor",
    "unizero.improve.features": "priorzero.heads.features",
    "unizero.improve.heads": "priorzero.heads.heads",
    "unizero.improve.method": "priorzero.heads.method",
    "unizero.improve.regression": "priorzero.heads.regression",
    "unizero.trained_agent": "unizero.agent",
}
"""The modules of ``pz_agents`` that stored settings and pickles may name, and their names today.

No module may take one of the old names again."""

_MOVED_NAMES = {
    "search.mcts:Planner": "search.mcts:Mcts",
    "unizero.trained_agent:TrainedAgent": "unizero.agent:LatentAgent",
    "unizero.agent:UniZeroAgent": "unizero.agent:LatentAgent",
    "priorzero.agent:PriorZeroAgent": "unizero.agent:LatentAgent",
    "priorzero.text.on_planner:GuidedPlannerAgent": "planner.agent:PlannerAgent",
    "priorzero.text.from_rewards:WarmPlannerAgent": "planner.agent:PlannerAgent",
    "priorzero.text.with_model:TaughtPlannerAgent": "planner.agent:PlannerAgent",
    "priorzero.settings:LanguageLearnerSettings": (
        "priors.training.settings:LanguageLearnerSettings"
    ),
    "priorzero.text.on_planner:GuidedPlannerSettings": (
        "planner.guided.settings:GuidedPlannerSettings"
    ),
}
"""The classes that have left their module or their name."""

_OF_REQUESTS = ("RequestFailedError", "ModelError", "RefusedError", "TooLongError")
_REFUSED = re.compile(r"refused a request for `.*?` with status (\d{3}): (.*)", re.DOTALL)
_HINT = re.compile(r"\. See what it serves: .*", re.DOTALL)
_SILENCE = re.compile(r"No connection to \S+, tried|\S+ did not answer within")


def upgrade_verdict(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return what a ``verdict.json`` of any format holds.

    Format 4 recorded no tasks. Formats 5 to 12 stored a command to try, which becomes a note.
    """
    values = {key: value for key, value in values.items() if key != "lists_commands"}
    if envs := values.get("after"):
        values.setdefault("tasks", {env: [] for env in envs})
        values.setdefault("trained_tasks", dict.fromkeys(envs))
    if command := values.pop("command", None):
        words = (word.replace("{run}", "RUN") for word in command)
        values["notes"] = [*values.get("notes", ()), f"Try: {shlex.join(words)}"]
    return values


def upgrade_settings(saved: Mapping[str, Any], version: int | None) -> dict[str, Any]:
    """Return the values of a run's ``config.json``; ``version`` is None in formats 0 and 1."""
    version = version or 0
    values: dict[str, Any] = _upgrade_object_names(saved)
    if version not in range(13):
        return values
    algorithm = values.get("algorithm")
    _merge_schedule(values)
    _merge_sections(values)
    _keep_games(values)
    if algorithm == "priorzero-ppo":
        _rename_ppo_settings(values)
    if isinstance(values.get("options"), dict):
        values["options"] = _upgrade_options(str(algorithm), values["options"], version)
    _keep_held_out_rows(values, version)
    if version <= 6 and any(map(values.get, ("read_room", "frontier", "exploring"))):
        values.setdefault("old_rooms", True)
    if not {"smoke", "debug"}.isdisjoint(str(values.get("preset")).split(",")):
        values["smoke_run"] = True
    if values.get("agent") == "reflexion":  # its attempts are now the game's
        attempts = (kwargs := dict(values.get("agent_kwargs") or {})).pop("attempts", 3)
        game = {"attempts": attempts, **(values.get("env_kwargs") or {})}
        values |= {"agent_kwargs": kwargs, "env_kwargs": game}
    if algorithm in ("planner", "priorzero-planner"):
        values["tuning"] = {"drop_partial_credit": False, **values.get("tuning", {})}
    for name, switches in _DELETED_SETTINGS.items():
        section = values.get(name) if name else values
        if isinstance(section, dict):
            for switch in switches:
                section.pop(switch, None)
    return values


def upgrade_template(
    values: Mapping[str, Any], version: int | None, read_own_template: Callable[[], str]
) -> dict[str, Any]:
    """Return a run's settings, or its record of play, with the template that it was played in.

    Up to format 12, no template meant `chat` for a chat model. ``read_own_template`` returns the
    attribute ``template`` of the run's model.
    """
    is_unset = (version or 0) < 13 and "template" in values and values["template"] is None
    is_prompted = values.get("agent", "zeroshot") in _PROMPTED
    # Rows that were taught bare are asked in a template of their own.
    is_bare = values.get("instruction") == "" or (
        values.get("algorithm") == "sft" and values.get("datasets")
    )
    if is_unset and is_prompted and not is_bare and read_own_template() == "chat":
        return {**values, "template": "chat"}
    return dict(values)


def upgrade_origins(saved: Mapping[str, str]) -> dict[str, str]:
    """Return a run's ``origins.json``. Up to format 12, pz's own choices counted as presets."""
    implied = () if saved.get("preset") == "user" else ("preset cpu",)
    chosen = ("match ", "model ", "preset recommended", "preset auto", "preset standard", *implied)
    return {name: "rule" if text.startswith(chosen) else text for name, text in saved.items()}


def upgrade_household_source(
    values: dict[str, Any], version: int | None, is_generated: Callable[[], bool]
) -> dict[str, Any]:
    """Return a run's settings with the source of its households, if these were generated.

    Up to format 12 they were, on a machine without ALFWorld's games.

    Args:
        values: what ``upgrade_settings`` has returned.
        version: the format of the run.
        is_generated: returns whether the run has recorded only such tasks.
    """
    if (version or 0) < 13 and values.get("env") == "pz/ALFWorld-v0" and is_generated():
        return values | {"env_kwargs": {"source": "generated", **values.get("env_kwargs", {})}}
    return values


def upgrade_play_record(saved: Mapping[str, Any], version: int | None) -> dict[str, Any]:
    """Return the values of a ``pz_play.json``."""
    environments = saved.get("environments")
    if (version or 0) >= 13 or not isinstance(environments, dict):
        return dict(saved)
    upgraded = {env: upgrade_game(play, env) for env, play in environments.items()}
    return {**saved, "environments": upgraded}


def upgrade_game(values: Any, env: object) -> Any:
    """Return values of up to format 12 whose ``env_kwargs`` have the defaults that ``env`` had."""
    if not isinstance(values, Mapping) or not isinstance(values.get("env_kwargs", {}), Mapping):
        return values  # validation names what is wrong
    arguments = upgrade_game_arguments(str(env), values.get("env_kwargs", {}))
    return {**values, "env_kwargs": arguments} if arguments else values


def upgrade_module_name(module: str) -> str:
    """Return today's name of a module that a stored file names."""
    package, _, inner = module.partition(".")
    is_moved = package == "pz_agents" and inner in _MOVED_MODULES
    return f"pz_agents.{_MOVED_MODULES[inner]}" if is_moved else module


def upgrade_class_name(module: str, name: str) -> tuple[str, str]:
    """Return today's module and name of a class that a pickle names.

    Up to format 13, a pickled model held the empty caches of its samplers. Nothing reads them.
    """
    if module.startswith("pz_agents.models.") and name in ("PrefixCache", "Conversations"):
        return "types", "SimpleNamespace"
    owner, dot, attribute = name.partition(".")
    if moved := _MOVED_NAMES.get(f"{module.removeprefix('pz_agents.')}:{owner}"):
        module, _, owner = f"pz_agents.{moved}".partition(":")
    return upgrade_module_name(module), owner + dot + attribute


def upgrade_latent_agent(
    saved: Mapping[str, Any], make_guide: Callable[..., Any]
) -> dict[str, Any]:
    """Return the attributes of a pickled agent with a latent model. 0.14.0 had no ``Guide``.

    ``make_guide`` takes the arguments of that class.
    """
    if "_alone" not in saved:
        return dict(saved)
    values = dict(saved)
    prior, writer = values.pop("_prior"), values.pop("_writer", None)
    guide = None
    if "_run" in values and (writer or prior):
        guide = make_guide(values.pop("_run"), writer or prior, proposed=values.pop("_memory"))
    mode = "llm" if values.pop("_alone") else "both" if prior else "wm"
    return values | {"_mode": mode, "_guide": guide, "_actors": {}}


def upgrade_planner_agent(
    saved: Mapping[str, Any], make_warm_prior: Callable[[Any], Any]
) -> dict[str, Any]:
    """Return the attributes of a pickled planner's agent. In 0.14.0 each prior had its own.

    ``make_warm_prior`` takes a warm start's policy.
    """
    if "_mode" not in saved:
        return dict(saved)
    values = dict(saved)
    is_alone, warm_policy = values.pop("_mode") != "both", values.pop("_warm_policy", None)
    prior = next(filter(None, map(values.get, ("_model_prior", "text_prior", "_prior"))), None)
    if prior is None and warm_policy is not None:
        prior = make_warm_prior(warm_policy)
        is_alone |= warm_policy.plays_alone and not values["_must_search"]
    return values | {"_prior": prior, "_is_alone": is_alone}


def upgrade_updater_state(
    saved: Mapping[str, Any], shapes: Mapping[str, Sequence[int]], weights: Mapping[str, Any]
) -> dict[str, Any]:
    """Return an updater's state of format 0 with the trained weights, which only its model had.

    Args:
        saved: the state, with its optimizer's.
        shapes: of the trained parameters by their names, in the optimizer's order.
        weights: the tensors in the model's folder.

    Raises:
        ValueError: the weights or the optimizer's state have other shapes.
    """
    # peft's file has a prefix, and leaves out the adapter's name.
    weights = {
        re.sub(r"(\.lora_[AB])\.", r"\1.default.", name.removeprefix("base_model.model.")): tensor
        for name, tensor in weights.items()
    }
    moments = saved["optimizer"]["state"]
    for index, (name, shape) in enumerate(shapes.items()):
        fits_weights = name in weights and weights[name].shape == shape
        if not fits_weights or (index in moments and moments[index]["exp_avg"].shape != shape):
            raise ValueError(f"`{name}` differs")
    count = sum(len(group["params"]) for group in saved["optimizer"]["param_groups"])
    if count != len(shapes):
        raise ValueError(f"{count} tensors, not {len(shapes)}")
    return {**saved, "trained": {name: weights[name] for name in shapes}}


def upgrade_language_state(saved: Mapping[str, Any]) -> dict[str, Any]:
    """Return the state of PriorZero's language learner; format 0 had the counters at the top."""
    return {"state": dict(saved), **saved}


def upgrade_ppo_state(saved: Mapping[str, Any], optimizer: Mapping[str, Any]) -> dict[str, Any]:
    """Return a state of `priorzero-ppo` in format 0, whose ``optimizer`` had its own file."""
    return {**saved, "policy": {**saved, "optimizer": optimizer, "state": saved["learner"]}}


def upgrade_planner(saved: Mapping[str, Any]) -> dict[str, Any]:
    """Return what a ``planner.json`` of any format holds.

    A planner of format 4 is plain. Formats 5 to 12 had another name for `is_plain`.
    """
    values = {"route": [], "known_wins": {}, **saved}
    values.setdefault("is_plain", values.pop("is_legacy", True))
    return values


def upgrade_warm_start_phase(saved: Mapping[str, Any], games: int) -> dict[str, Any]:
    """Return the phase of a warm start in so many ``games``.

    Format 9 lacks some evidence. Up to format 13, the trend was a part of the progress, which did
    not tell why the search had ended.
    """
    if "stop" in saved:
        return dict(saved)
    progress = dict(saved["progress"])
    trend = {name: progress.pop(name) for name in ("returns", "wins")}
    has_ended = progress.pop("has_search_ended", False)
    stop = ("converged", "the search has stopped gaining") if has_ended else None
    empty: dict[str, Any] = {
        "validation_trend": {},
        "first_wins": [{}] * games,
        "best_returns": [{}] * games,
    }
    return {**empty, **saved, "progress": progress, "trend": trend, "stop": stop}


def upgrade_observations(states: Sequence[str], instruction: str | None) -> tuple[str, ...]:
    """Return the observations of a replay's episode; formats 0 and 1 stored only its ``states``.

    ``instruction`` is what each state's text begins with; None if the run did not add one.
    """
    prefix = "" if instruction is None else f"{instruction}\n"
    return tuple(state.rpartition("\nCommands: ")[0].removeprefix(prefix) for state in states)


def upgrade_episode(saved: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of a stored episode with its ``failure``, which formats 0 to 6 lack.

    These left the errors of requests out of a score unless they had the word "context". That
    stands, unless the word came from a passing failure, or the context was a second model's.
    """
    if saved.get("status") != "failed" or saved.get("failure"):
        return saved
    failure = _read_failure(str(saved.get("error")))
    requests = (saved.get("error_notes") or {}).get("request_log", {}).get("requests", ())
    refused = [request for request in requests if "error" in request]
    if failure == "context" and refused and all("other_model" in item for item in refused):
        failure = "second_model"
    return {**saved, "failure": failure}


def _upgrade_object_names(value: Any) -> Any:
    """Return a deep copy in which each ``module:Name`` has today's module."""
    if isinstance(value, Mapping):
        return {key: _upgrade_object_names(item) for key, item in value.items()}
    if isinstance(value, list):
        return list(map(_upgrade_object_names, value))
    if isinstance(value, str):
        module, colon, name = value.partition(":")
        return upgrade_module_name(module) + colon + name
    return value


def _keep_games(values: dict[str, Any]) -> None:
    """Write out the defaults of a run's games. An entry for its own `env` inherits them."""
    env = values.get("env")
    values |= upgrade_game(values, env)
    if isinstance(values.get("envs"), list):
        values["envs"] = [
            upgrade_game(entry, entry.get("env"))
            if isinstance(entry, dict) and entry.get("env") != env
            else entry
            for entry in values["envs"]
        ]


def _keep_held_out_rows(values: dict[str, Any], version: int) -> None:
    """Write out how a run read its files; today's rules would hold out rows that it trained on.

    Every file of a folder that was not plainly held out was trained on, and a column `split` was
    ignored. Up to format 2 a question, whose hash decides its split, had no passage and options.
    """
    reading = {"strict_splits": False, **({"join_columns": False} if version <= 2 else {})}
    if isinstance(values.get("datasets"), list):
        values["datasets"] = [{**reading, **entry} for entry in values["datasets"]]
    by_env = {"pz_agents.data:Questions": reading, "pz/Math-v0": {"strict_splits": False}}
    for game in (values, *(values.get("envs") or ())):
        arguments = game.get("env_kwargs") if isinstance(game, dict) else None
        if isinstance(arguments, dict) and arguments.get("path"):
            game["env_kwargs"] = by_env.get(str(game.get("env")), {}) | arguments


def _merge_schedule(values: dict[str, Any]) -> None:
    """Move format 0's `plateau_patience` into `schedule`, and `kl_horizon` into `kl_target`."""
    patience, horizon = values.pop("plateau_patience", None), values.pop("kl_horizon", None)
    if patience and values.get("schedule") == "plateau":
        values["schedule"] = patience
    if horizon and isinstance(values.get("kl_target"), int | float):
        values["kl_target"] = [values["kl_target"], horizon]


def _merge_sections(values: dict[str, Any]) -> None:
    """Move format 0's `learner.loss` into `learner`, and `language.reasoning` into its `kind`."""
    learner, language = values.get("learner"), values.get("language")
    if isinstance(learner, dict):
        learner |= learner.pop("loss", {})
    is_reasoning = isinstance(language, dict) and language.pop("reasoning", False)
    if is_reasoning and values["language"].get("kind", "score") == "score":
        values["language"]["kind"] = "reason"


def _rename_ppo_settings(values: dict[str, Any]) -> None:
    for old, new in _RENAMED_IN_PPO.items():
        if old in values:
            values[new] = values.pop(old)
    if "llm_prior_weight" in values:
        values.setdefault("root", {})["llm_prior_weight"] = values.pop("llm_prior_weight")
    if values.pop("use_llm_prior_in_mcts", True) is False:
        values.setdefault("root", {})["mode"] = "off"


def _upgrade_options(algorithm: str, saved: Mapping[str, Any], version: int) -> dict[str, Any]:
    """Return an algorithm's options. A user's algorithm may be built on one of pz's."""
    options = dict(saved)
    if options.keys() >= {"reflector", "reflection_tokens"}:  # R3L's
        if options.pop("defaults", "legacy") == "legacy":
            options = {**_R3L_OF_FORMAT_1.get(algorithm, {}), **options}
        options.setdefault("outcome", "report")  # up to format 5
        if (meta := options.pop("meta", "sft")) != "sft":
            options["meta_weight"] = 0.0 if meta in ("off", False) else meta
    if version <= 4 and options.keys() >= {"teacher_model", "clip_low"}:  # distill's
        options.setdefault("divergence", "sampled")
    if version <= 1 and "clipped" in options:
        options["surrogate"] = "clip" if options.pop("clipped") else "reinforce"
    if version <= 1 and options.pop("dynamic_sampling", True) is False:
        options["max_rounds"] = 1
    if options.get("overlong_limit") == _NO_OVERLONG_LIMIT:
        del options["overlong_limit"]
        options["overlong_factor"] = 0.0
    return options


def _read_failure(error: str) -> Failure:
    from pz_agents.models.openai.refusals import Refusal, classify

    name, _, text = error.partition(": ")
    if name not in _OF_REQUESTS:
        if name == "EnvError":
            return "environment"
        return "reward" if error.startswith("the reward function") else "agent"
    if name != "TooLongError" and "context" not in text:
        return "filtered" if "content filter withheld" in text else "no_reply"
    if refused := _REFUSED.search(text):
        words = _HINT.sub("", refused[2])
        kind = classify(int(refused[1]), Refusal(None, words))
        is_about_context = name == "TooLongError" or kind == "too_long" or "context" in words
        return "context" if is_about_context and kind != "passing" else "no_reply"
    return "no_reply" if _SILENCE.search(text) else "context"
