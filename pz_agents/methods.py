"""The table of the methods that choose from lists of commands.

`--algorithm` names a method, and `--model` adds a language model as its prior. Both together select
a trainer. Settings, runs and cell ids have the trainer's name, as in earlier releases; what people
read has the method's. The tables hold places as text, so reading them imports no method.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from pz_envs.errors import ConfigError


@dataclass(frozen=True, slots=True)
class Method:
    """What a method's name stands for.

    Attributes:
        about: one line for people.
        trainer: its trainer without a language model.
        guided: its trainer with one; None: it takes none.
        presets: those that make a shared trainer run this method. The name implies the first,
            which is also the name of the method's section of the settings.
    """

    about: str
    trainer: str
    guided: str | None = None
    presets: tuple[str, ...] = ()


METHODS: Mapping[str, Method] = {
    "planner": Method(
        "plans in a learned model of the game's text; for a new game",
        "planner",
        "priorzero-planner",
    ),
    "unizero": Method("MCTS in a latent world model", "unizero", "priorzero"),
    "priorzero": Method("a search in a learned model, guided by a prior", "priorzero", "priorzero"),
    "priorzero-ppo": Method(
        "priorzero whose language model learns by PPO", "priorzero-ppo", "priorzero-ppo"
    ),
    "go-explore": Method("returns to recorded states and explores; for one fixed game", "graph"),
    "lookahead": Method(
        "a short search over relational features; for instructions in language",
        "unizero",
        "priorzero",
        ("tasks", "no-search", "hand-rule"),
    ),
    "frontier": Method(
        "go-explore, and a network that imitates its best episodes",
        "unizero",
        "priorzero",
        ("frontier",),
    ),
    "drrn": Method("Q-learning over pairs of a state and a command", "drrn"),
}

LEARN = "learn"
"""The trainer of agents that learn by themselves. It is no method: the agent brings its own."""

TRAINER_PLACES: Mapping[str, str] = {
    "unizero": "pz_agents.unizero.trainer:LatentTrainer",
    "priorzero": "pz_agents.priorzero.trainer:PriorZeroTrainer",
    "priorzero-ppo": "pz_agents.priorzero.ppo.trainer:PpoTrainer",
    "planner": "pz_agents.planner.trainer:PlannerTrainer",
    "priorzero-planner": "pz_agents.planner.trainer:GuidedPlannerTrainer",
    "drrn": "pz_agents.baselines.drrn:DrrnTrainer",
    "graph": "pz_agents.go_explore.trainer:GraphTrainer",
    LEARN: "pz_agents.experience.trainer:LearnTrainer",
}
"""Where each ``Trainer`` is."""

TEXT_PRIORZERO = "priorzero-planner"
"""The trainer of `priorzero` with `world_model=text`, and of `planner` with any prior."""

LATENT_METHODS: Mapping[str, str] = {
    "unizero": "pz_agents.unizero.method:UniZero",
    "improve": "pz_agents.priorzero.heads.method:Improvement",
    "lookahead": "pz_agents.baselines.lookahead.method:LookaheadMethod",
    "exploring": "pz_agents.go_explore.exploring:Exploring",
    "frontier": "pz_agents.baselines.frontier:Frontier",
}
"""Where the methods are that share the trainers of a latent world model."""

EXPLORER = "pz_agents.baselines.explore:Explorer"
"""The baseline that finds the episodes from which a bundled prior learns."""


def select_trainer(given: Mapping[str, Any], *, has_prior: bool = False) -> dict[str, Any]:
    """Return a user's settings with the trainer, and the preset, that their method stands for.

    With ``has_prior``, a language model comes from elsewhere than the settings.

    Raises:
        ConfigError: a model is given to a method that takes none.
    """
    name = str(given.get("algorithm"))
    method = METHODS.get(method_name({"algorithm": name}))
    if method is None:
        return dict(given)
    if "model" in given and method.guided is None:
        takers = ", ".join(other for other in METHODS if METHODS[other].guided)
        raise ConfigError(f"{name} takes no language model. Leave it out, or take one of {takers}")
    is_guided = has_prior or "model" in given or given.get("language") not in (None, "none")
    trainer = method.guided if is_guided or name == method.guided else None
    values = {**given, "algorithm": trainer or method.trainer}
    if method.presets:
        named = [preset for preset in list_preset_names(given) if preset != method.presets[0]]
        values["preset"] = ",".join([method.presets[0], *named])
    return values


def trainer_name(settings: Mapping[str, Any]) -> str:
    """Return the name of the trainer that has these settings: their `algorithm`, as a rule."""
    algorithm = str(settings.get("algorithm", ""))
    is_text = algorithm in ("priorzero", "planner") and settings.get("world_model") == "text"
    return TEXT_PRIORZERO if is_text else algorithm


def method_name(settings: Mapping[str, Any]) -> str:
    """Return the method that a run's or a user's settings select; else their algorithm."""
    algorithm = str(settings.get("algorithm"))
    for name, method in METHODS.items():
        if method.presets and _selects(settings, method):
            if algorithm in (method.trainer, method.guided):
                return name
            if algorithm == "priorzero-ppo":
                return f"{name}+ppo"
    if algorithm in METHODS:
        return algorithm
    names = (name for name, m in METHODS.items() if algorithm in (m.trainer, m.guided))
    return next(names, algorithm)


def list_spellings(algorithm: str) -> set[str]:
    """Return the names that mean the same as ``algorithm`` with any settings, itself included."""
    pairs = ({name, method.trainer} for name, method in METHODS.items() if not method.guided)
    return next((pair for pair in pairs if algorithm in pair), {algorithm})


def other_presets(settings: Mapping[str, Any]) -> list[str]:
    """Return the presets that ``settings`` name, but the one that their method's name implies."""
    method = METHODS.get(method_name(settings).removesuffix("+ppo"))
    return [
        name for name in list_preset_names(settings) if not method or name not in method.presets[:1]
    ]


def has_prior(settings: Mapping[str, Any]) -> bool:
    """Return whether a language model guides the method that ``settings`` select."""
    if "pure" in list_preset_names(settings) or settings.get("language", "") in (None, "none"):
        return False
    return select_trainer(settings)["algorithm"] in {method.guided for method in METHODS.values()}


def _selects(settings: Mapping[str, Any], method: Method) -> bool:
    if (section := method.presets[0]) in settings:
        return settings[section] is not None
    return not set(method.presets).isdisjoint(list_preset_names(settings))


def list_preset_names(settings: Mapping[str, Any]) -> list[str]:
    """Return the names in the setting `preset`, which has commas between them."""
    return [name.strip() for name in str(settings.get("preset") or "").split(",") if name.strip()]
