"""The route of a run under `recommended`: its world model, its warm start, and whom that teaches.

``_RULES`` is read from top to bottom, and the first rule that holds decides its part. Only the
settings that this file names can select a route. A stored run keeps its own (``../resuming.py``).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any, NamedTuple

from pz_agents.config import accept_names
from pz_agents.methods import TEXT_PRIORZERO
from pz_agents.models import KINDS
from pz_agents.models._specs import PRETRAINED, TAUGHT_PRIORS
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.runtime._gpus import Machine, describe_gpus
from pz_agents.training.configure.auto import LARGE_MODEL, suits_native
from pz_agents.training.configure.cases import (
    find_model,
    find_start,
    is_large,
    list_games,
    names_size,
    narrow_tasks,
)
from pz_agents.training.configure.default_rate import count_parameters
from pz_agents.training.configure.env_probe import GameTraits, has_unlisted_turns, probe_traits
from pz_agents.training.configure.origins import USER, Source, merge_sources
from pz_agents.training.configure.presets import layers, list_preset_sources, preset_names
from pz_agents.training.configure.recipes import hides_list
from pz_agents.training.settings import FleetSettings, RankSettings, WeightSettings

# fmt: off
LATENT_SETTINGS = frozenset({
    "branching", "exploring", "frontier", "improve", "learner", "llm_every", "loop_penalty",
    "loop_trial", "max_env_steps", "max_failed_collections", "max_updates", "network",
    "normalize_rewards", "off_policy", "overlap", "phase", "phase_updates", "reader", "replay",
    "replay_ratio", "root", "root_policy", "search_prior", "targets", "tasks", "temperature",
    "text_encoder", "wm_every", "wm_llm_ratio",
})
TEXT_SETTINGS = frozenset({
    "batch_size", "capacity", "expansions", "layers", "learning_rate", "memory",
    "prior_temperature", "prior_weights", "simulations", "teaching", "tuning", "updates", "width",
})
# These place a language model, and the next ones use or train it. Both ask for one.
PLACEMENT_SETTINGS = frozenset({
    "colocate_all", "engine_memory", "engines", "gradient_checkpointing", "learner_ranks",
    "offload", "resources", "runtime", "vllm_required", "weights", "worker_seconds",
})
_MODEL_SETTINGS = frozenset({
    "language", "language_learner", "llm_every", "max_failed_collections", "phase",
    "phase_updates", "search_prior", "targets",
})
# The keys of `language_learner` that ask for no other loss than imitation.
_IMITATION_SETTINGS = frozenset({
    *WeightSettings.model_fields, "max_tokens_per_microbatch", "template", "trained_layers",
    "updates",
})
# fmt: on

_COUNTERPARTS = {
    "learner": "`learning_rate` or `batch_size`",
    "learning_rate": "`learner.learning_rate`",
    "max_env_steps": "`steps` and `turns_per_step`",
    "max_updates": "`updates`",
    "network": "`width` or `layers`",
    "replay": "`capacity`",
    "search": "`simulations`",
    "simulations": "`search.simulations`",
    "updates": "`max_updates`",
}
"""What does a setting's job without selecting another route."""


@dataclass(frozen=True, slots=True)
class Route:
    """The choices, each with its reason. A world model that the user names has no reason.

    pupil: the language model that follows the warm start.
    warning: says how to get another route, which the user may have expected.
    """

    world_model: str = "latent"
    world_model_reason: str = ""
    has_warm_start: bool = False
    warm_start_reason: str = ""
    pupil: str | None = None
    warning: str = ""

    def __str__(self) -> str:
        start = "with" if self.has_warm_start else "without"
        return f"the {self.world_model} world model {start} a warm start"


class _Run:
    """The facts that rules read. Games are probed only if a rule asks about them.

    Attributes:
        world_model: None until the user or a rule has decided it.
        model: see ``find_model``.
        start: the settings of the run that this one starts from; empty without one.
    """

    def __init__(self, given: Mapping[str, Any], trainer: str) -> None:
        self.given, self.trainer = given, trainer
        self.presets = preset_names(str(given.get("preset")), trainer)
        self.model = find_model(given, trainer)
        self.start: Mapping[str, Any] = {}
        if given.get("start_from"):
            self.start = read_run_settings(str(given["start_from"])) or {}
        self.world_model: str | None = None
        if trainer != "priorzero" or "world_model" in given:
            self.world_model = "text" if trainer == TEXT_PRIORZERO else "latent"

    def sets(self, names: Collection[str]) -> bool:
        return not self.given.keys().isdisjoint(names)

    @cached_property
    def traits(self) -> list[GameTraits]:
        return [probe_traits(*game) for game in list_games(self.given, self.trainer)]

    @property
    def may_guide(self) -> bool:
        """Whether a model is named, and the user has not said that it follows a warm start."""
        return bool(self.model) and "warm_start" not in self.given


class _Rule(NamedTuple):
    """Decides the world model, or whether there is a warm start; None leaves a part open."""

    world_model: str | None
    has_warm_start: bool | None
    reason: str
    holds: Callable[[_Run], object]
    warning: str = ""


# fmt: off
_RULES = (
    # What the user names.
    _Rule(None, False, "the method has no warm start",
          lambda run: run.trainer not in ("unizero", "priorzero", TEXT_PRIORZERO)),
    _Rule("latent", None, "a given preset is only for it",
          lambda run: set(run.presets) - layers(TEXT_PRIORZERO)["length"].keys()),
    _Rule("latent", None, "a given setting selects it",
          lambda run: run.sets(LATENT_SETTINGS) or isinstance(run.given.get("search"), Mapping)),
    _Rule("latent", None, "the settings place a language model",
          lambda run: not run.model and run.sets(PLACEMENT_SETTINGS)),
    _Rule("text", None, "a given setting selects it",
          lambda run: run.sets(TEXT_SETTINGS) or "search" in run.given),
    _Rule("latent", None, "the run that it starts from has it",
          lambda run: run.start and run.start.get("world_model") != "text"),
    _Rule("text", None, "the run that it starts from has it",
          lambda run: run.start and not run.start.get("warm_start")),
    _Rule("latent", False, "`warm_start` is off",
          lambda run: run.given.get("warm_start", {}) in (None, "none")),
    _Rule(None, True, "`warm_start` is given",
          lambda run: "warm_start" in run.given),

    # A named model guides from the first step on, and is not taught.
    _Rule("latent", None, "the language model is small, served, or trained by pz",
          lambda run: run.may_guide and not _is_local_chat_model(str(run.model))),
    _Rule("latent", None, "the settings say how the language model is used",
          lambda run: run.may_guide and _sets_model_use(run)),
    _Rule("latent", None, "on GPUs a large model guides from the first step, as in the paper",
          lambda run: run.may_guide and _is_large_on_gpu(run) and _suits_warm_start(run),
          "pz has not measured this method with a large model on new tasks. world_model=text adds "
          "a warm start, which learns the game first and then teaches the model"),
    _Rule("latent", None, "the game lists too many commands for a language model",
          lambda run: run.may_guide and hides_list(run.given)),

    # What rules a warm start out.
    _Rule("latent", False, "a preset or a setting names the search",
          lambda run: names_size(run.given, run.trainer)
          or run.sets({"exploring", "frontier", "tasks", "overlap"})),
    _Rule("latent", False, "the preset `pure` has no prior",
          lambda run: "pure" in run.presets),
    _Rule("latent", False, "a warm start could use up `max_env_steps`",
          lambda run: run.given.get("max_env_steps")),
    _Rule("latent", False, "the settings decide how the root plays",
          lambda run: _sets_root(run.given)),
    _Rule("latent", False, "the settings ask for a language model",
          lambda run: not _can_teach(run) if run.model else _asks_for_model(run)),
    _Rule("latent", False, "the run that it starts from has no warm start",
          lambda run: run.start and not run.start.get("warm_start")),
    _Rule("latent", False, "the game lists no commands",
          lambda run: not _lists_commands(run)),
    _Rule("latent", False, "every episode is the same game",
          lambda run: all(game.is_fixed for game in run.traits)),
    _Rule("latent", False, "pz has a bundled model for this family of games",
          lambda run: run.model == "" and not run.start and _has_bundled_model(run)),
    _Rule("latent", False, "some turns of the game list no commands",
          lambda run: run.model is not None and _has_unlisted_turns(run)),

    # All other runs have a warm start.
    _Rule(None, True, "the game has new tasks, and lists its commands",
          lambda run: True),
    _Rule("text", None, "the run that it starts from has it",
          lambda run: run.start),
    _Rule("latent", None, "the model of text is for one kind of game",
          lambda run: run.given.get("envs")),
    _Rule("text", None, "it learns without the language model first, and then teaches it",
          lambda run: run.model),
    _Rule("text", None, "it learns to read new tasks without a language model",
          lambda run: True),
)
# fmt: on


def choose_route(given: Mapping[str, Any], trainer: str, *, chooses_tasks: bool) -> Route:
    """Return the route for the settings of the user and of ``--from``.

    ``chooses_tasks``: the preset may narrow the game's tasks, as it may not in a matrix.
    """
    given = _drop_defaults(accept_names(trainer, given))
    if chooses_tasks and (tasks := narrow_tasks(given, find_model(given, trainer))):
        given = {**given, "env_kwargs": tasks}
    route = _apply_rules(given, trainer)
    selecting = sorted(
        given.keys() & {*LATENT_SETTINGS, *TEXT_SETTINGS, *PLACEMENT_SETTINGS, "search"}
    )
    if not selecting:
        return route
    plain = {name: value for name, value in given.items() if name not in selecting}
    usual = _apply_rules(plain, trainer)
    for name in selecting if str(usual) != str(route) else ():
        if str(_apply_rules({**plain, name: given[name]}, trainer)) == str(route):
            return replace(route, warning=_explain_selection(name, route, usual))
    return route


def _apply_rules(given: Mapping[str, Any], trainer: str) -> Route:
    run = _Run(_add_presets(given, trainer), trainer)
    has_warm_start: bool | None = None
    world_model_reason = warm_start_reason = warning = ""
    for rule in _RULES:
        decided = run.world_model if rule.has_warm_start is None else has_warm_start
        if decided is not None or not rule.holds(run):
            continue
        warning = warning or rule.warning
        if rule.has_warm_start is not None:
            has_warm_start, warm_start_reason = rule.has_warm_start, rule.reason
        if run.world_model is None:
            run.world_model, world_model_reason = rule.world_model, rule.reason
    teaches = has_warm_start and run.world_model == "text" and run.model
    return Route(
        world_model=str(run.world_model),
        world_model_reason=world_model_reason,
        has_warm_start=bool(has_warm_start),
        warm_start_reason=warm_start_reason,
        pupil=run.model if teaches else None,
        warning=warning,
    )


def _drop_defaults(given: Mapping[str, Any]) -> dict[str, Any]:
    """Return ``given`` without the defaults of where a run executes, which select nothing."""
    fields = FleetSettings.model_fields | RankSettings.model_fields
    defaults = {"overlap": False} | {name: fields[name].default for name in PLACEMENT_SETTINGS}
    return {name: value for name, value in given.items() if (name, value) not in defaults.items()}


def _add_presets(given: Mapping[str, Any], trainer: str) -> dict[str, Any]:
    """Return ``given`` over its named presets. PriorZero's lengths suit every route."""
    names = set(preset_names(str(given.get("preset")), trainer))
    if trainer == "priorzero":
        names -= layers(trainer)["length"].keys()
    sources = list_preset_sources(names, trainer, given)
    presets = [source for source in sources if source.origin.kind == "preset"]
    return merge_sources([*presets, Source(USER, given)]).values


def _explain_selection(name: str, route: Route, usual: Route) -> str:
    remedy = f"leave `{name}` out"
    if name in _COUNTERPARTS and (name, route.world_model) != ("search", "text"):
        remedy = f"set {_COUNTERPARTS[name]} instead"
    return f"`{name}` selects another method: {route}. To keep {usual}, {remedy}"


def _is_local_chat_model(model: str) -> bool:
    return is_large(model) and model.partition(":")[0] not in KINDS and suits_native(model)


def _is_large_on_gpu(run: _Run) -> bool:
    gpus = Machine.parse(str(run.given.get("preset_gpus") or describe_gpus())).gpus
    return gpus > 0 and count_parameters(str(run.model)) >= LARGE_MODEL


def _suits_warm_start(run: _Run) -> bool:
    has_new_tasks = not all(game.is_fixed for game in run.traits)
    return has_new_tasks and _lists_commands(run) and _can_teach(run)


def _sets_model_use(run: _Run) -> bool:
    learner = run.given.get("language_learner", {})
    has_own_loss = learner is None or not set(learner) <= _IMITATION_SETTINGS
    return has_own_loss or set(run.given["language"]) != {"model"} or "grid" in run.presets


def _sets_root(given: Mapping[str, Any]) -> bool:
    root = dict(given.get("root") or {})
    ignores_prior = root.get("llm_prior_weight") == 0 or root.get("mode") == "off"
    return ignores_prior or bool(given.get("root_policy"))


def _can_teach(run: _Run) -> bool:
    """Return whether `priorzero` may have the model of text, one game, and a user's own model."""
    may_be_text = run.world_model != "latent" and run.given["algorithm"] != TEXT_PRIORZERO
    scores = run.given["language"].get("kind") not in ("auto", "learned", "learned-random")
    is_bundled = run.model in ("tiny", *PRETRAINED, *TAUGHT_PRIORS)
    return may_be_text and scores and not is_bundled and not run.given.get("envs")


def _asks_for_model(run: _Run) -> bool:
    """Return whether no model is named, and a setting only means something with one."""
    return run.model == "" and (
        run.sets(_MODEL_SETTINGS | PLACEMENT_SETTINGS)
        or run.given.get("wm_llm_ratio", 1) != 1  # 1 only freezes it
        or run.given.get("reader") == "hidden"
        or run.given["algorithm"] == TEXT_PRIORZERO
    )


def _lists_commands(run: _Run) -> bool:
    is_hidden = run.given.get("env_kwargs", {}).get("admissible_commands") is False
    return not is_hidden and all(game.lists_commands for game in run.traits)


def _has_unlisted_turns(run: _Run) -> bool:
    games = list_games(run.given, run.trainer)
    return any(has_unlisted_turns(*game, run.given.get("max_turns")) for game in games)


def _has_bundled_model(run: _Run) -> bool:
    start = find_start(list_games(run.given, run.trainer))
    return start is not None and not start.is_new
