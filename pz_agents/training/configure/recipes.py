"""The published recipes that `recommended` follows for a pretrained model on GPUs.

RL follows the R3L study, `priorzero` its paper, and `priorzero-ppo` Open-Reasoner-Zero. Their
values are read from ``../presets.toml``. Each departure is a source with a reason, which ``--why``
prints. What depends on the cards' memory is decided afterwards, in ``gpu_fit.py``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from pz_agents.algorithms import base_name
from pz_agents.config import merge_settings, set_nested
from pz_agents.prompting.conversation import NATIVE
from pz_agents.training.configure.auto import choose_native_limit, thinks_first
from pz_agents.training.configure.origins import (
    Origin,
    Source,
    flatten_settings,
    merge_sources,
    subtract_settings,
)
from pz_agents.training.configure.presets import RECOMMENDED, layers, list_preset_sources
from pz_agents.training.settings import WeightSettings
from pz_envs import catalog

STUDY = "r3l-study"

NODE_GPUS = 8
"""The cards that the published batches and the presets for nodes are for."""

_ALL_WEIGHTS = WeightSettings().model_dump(include={"lora_rank", "learning_rate"})
"""All three recipes train every weight, at the default rate."""

_RULES = ("scoring", "simplifications", "admissible_commands")
"""The study's arguments of a game that a pretrained model gets on every machine."""

_TUNED = (
    *("network", "learner", "replay", "replay_ratio", "search", "root", "exploring", "reader"),
    *("phase", "wm_llm_ratio", "rewards"),
    *(f"language_learner.{name}" for name in ("sft_weight", "rft_weight", "critic")),
)
"""The settings of PriorZero that keep their values of `recommended`, unless named below."""

_FROM_PAPER = ("eval_every", "language_learner.kl", "language_learner.weight_decay")

_FROM_PAPER_IN_FIXED_GAME = (
    *("replay_ratio", "wm_llm_ratio", "root.temperature"),
    *("language.reduction", "language.history", "language.list_commands"),
    *("language_learner.microbatch", "language_learner.accumulate"),
)

_PAPER_SCHEDULE = ("language_learner.warmup_updates", "language_learner.cosine_updates")

_FROM_ORZ = ("eval_every", "wm_llm_ratio", "groups_per_step")


class Run(NamedTuple):
    """What a recipe is fitted to.

    Attributes:
        given: the settings from the user, from named presets and from ``--from``.
        chosen: what `recommended` has chosen without a recipe.
        model: the language model.
        gpus: the number of cards.
        is_fixed: every episode is the same game.
        is_trial: it only shows that everything works.
        is_untrained: the model is a chat model that pz has not trained on a prompt.
        chooses_tasks: the preset may set a game's arguments; a matrix does that itself.
    """

    given: Mapping[str, Any]
    chosen: Mapping[str, Any]
    model: str
    gpus: int
    is_fixed: bool
    is_trial: bool
    is_untrained: bool
    chooses_tasks: bool


def cite(recipe: str, values: Mapping[str, Any]) -> Source:
    """Return values that are those of the preset ``recipe``."""
    return Source(Origin("preset", RECOMMENDED, reason=f"as in {recipe}"), values)


def depart(reason: str, values: Mapping[str, Any]) -> Source:
    """Return values that differ from the recipe's."""
    return Source(Origin("preset", RECOMMENDED, reason=f"unlike the recipe, {reason}"), values)


def read_preset(name: str, trainer: str = "", given: Mapping[str, Any] = {}) -> dict[str, Any]:
    """Return a preset's values over the defaults of its method."""
    return merge_sources(list_preset_sources([name], trainer, given)).values


def choose_game_rules(run: Run) -> Source:
    """Return the study's scoring, simplifications and lists for the run's game, if it has any."""
    name, game = _read_game(run)
    return cite(name, _select(game, (f"env_kwargs.{rule}" for rule in _RULES)))


def hides_list(given: Mapping[str, Any]) -> bool:
    """Return whether the study hides the commands of a run's game, and the run asks for none."""
    name = f"r3l-{catalog.find(given['env']).family}"
    is_asked = _needs_list(given) or given.get("env_kwargs", {}).get("admissible_commands")
    if is_asked or name not in layers()["env"]:
        return False
    return read_preset(name)["env_kwargs"].get("admissible_commands") is False


def follow_recipe(run: Run, trainer: str) -> list[Source]:
    """Return the recipe of a trainer, and the departures from it; later ones win."""
    sources = list(_follow_search(run, trainer) if trainer else _follow_study(run))
    groups = merge_sources(sources).values.get("groups_per_step")
    if groups and run.gpus < NODE_GPUS:
        share = {"groups_per_step": groups * run.gpus // NODE_GPUS}
        sources.append(depart("fewer cards take their share of its batch", share))
    if run.is_trial and not trainer and not run.given.get("eval_every"):
        sources.append(depart("a trial is not evaluated", {"eval_episodes": 0}))
    return sources


def _follow_study(run: Run) -> Iterator[Source]:
    """Yield the settings of RL."""
    given = run.given
    algorithm = str(given.get("algorithm", "grpo"))
    study = read_preset(STUDY, given={"algorithm": algorithm})
    study = subtract_settings(study, layers()["algorithm"].get(base_name(algorithm), {}))
    template = study.pop("template")
    if given.get("kl_reward"):  # the KL must not count twice
        study.pop("options", None)
    if not run.chosen.get("lora_rank"):  # a short run keeps its adapter, and that rate
        study |= _ALL_WEIGHTS
    name, game = _read_game(run)
    if not game:  # the study's budget is for its games; the rules of `auto` size the others
        study = {key: study[key] for key in study if key not in ("steps", "groups_per_step")}
    yield cite(STUDY, study)

    has_own_format = any(given.get(key) for key in ("agent", "reward_function", "choose"))
    if not run.is_untrained or has_own_format or given.get("template", template) != template:
        yield cite(name, _select(game, ["steps"]))
        return
    yield cite(name, game)
    yield cite(STUDY, {"choose": False})
    limit = choose_native_limit(run.model, is_answer=True)
    if thinks_first(run.model):
        yield depart("the model thinks by itself", {"template": NATIVE, "max_new_tokens": limit})
    elif not game or _shows_hidden_list(run, name, game):
        yield depart("its prompt may grow too long in this game", {"template": NATIVE})
    else:
        yield cite(STUDY, {"template": template})
    if game.get("max_new_tokens", 0) > limit:
        yield depart("the model's context is short", {"max_new_tokens": limit})


def _follow_search(run: Run, trainer: str) -> Iterator[Source]:
    """Yield the settings of PriorZero. Its search stays the one that pz has tuned."""
    recipe = "paper" if trainer == "priorzero" else "standard"
    published = read_preset(recipe, trainer)
    addition = "directed exploration" if run.is_fixed else "policy improvement"
    tuned = _select(run.chosen, _TUNED) | {"text_encoder": ""}
    yield depart(f"pz adds {addition}, which was tuned with this value", tuned)
    pairs = list(flatten_settings(published))
    same = (".".join(path) for path, value in flatten_settings(tuned) if (path, value) in pairs)
    yield cite(recipe, _select(published, same))
    is_short = run.given.get("steps", run.chosen["steps"]) < run.chosen["steps"]
    follow = _follow_paper if trainer == "priorzero" else _follow_orz
    yield from follow(run, published, is_short=is_short)
    if not run.is_fixed:
        reason = "policy improvement needs each command's probability, not a mean over its tokens"
        yield depart(reason, _select(run.chosen, ["language.kind"]))
        yield cite(STUDY, _select(read_preset(STUDY), ["eval_episodes"]))
        name, game = _read_game(run)
        game.get("env_kwargs", {}).pop("reply_format", None)  # a search plays bare commands
        yield cite(name, _select(game, ("env_kwargs", "max_turns")))


def _follow_paper(run: Run, paper: Mapping[str, Any], *, is_short: bool) -> Iterator[Source]:
    """Yield how `priorzero` asks and trains its model. A short run keeps its adapter and rate."""
    yield cite("paper", _select(paper, _FROM_PAPER))
    if not is_short:
        yield cite("paper", {"language_learner": _ALL_WEIGHTS})
    if not run.is_fixed:
        return
    yield cite("paper", _select(paper, _FROM_PAPER_IN_FIXED_GAME))
    if not is_short:
        yield cite("paper", _select(paper, _PAPER_SCHEDULE))
    if run.is_untrained:
        reason = "the turns that go back to a state have no thoughts to train on"
        yield depart(reason, {"language": {"kind": "score"}})


def _follow_orz(run: Run, orz: Mapping[str, Any], *, is_short: bool) -> Iterator[Source]:
    """Yield how `priorzero-ppo` trains its model. A short run keeps its adapter and rates."""
    from pz_agents.algorithms.ppo import CriticSettings  # imports torch

    values = _select(orz, _FROM_ORZ) | CriticSettings().model_dump()
    if is_short:
        del values["critic_learning_rate"]
    yield cite("standard", values if is_short else values | _ALL_WEIGHTS)
    yield depart("every reply is tried in the game", _select(read_preset(STUDY), ["group_size"]))
    yield depart("the run has few updates", _select(run.chosen, ["warmup_updates"]))
    if run.is_fixed:
        yield depart("a reply is one command", {"max_new_tokens": choose_native_limit(run.model)})


def _read_game(run: Run) -> tuple[str, dict[str, Any]]:
    """Return the study's preset for the run's game, and those of its values that suit the run."""
    given = run.given
    if given.get("envs") or given.get("datasets"):
        return STUDY, {}
    row = catalog.find(given["env"])
    name = f"r3l-{row.family}"
    if name not in layers()["env"]:
        return STUDY, {}
    sources = list_preset_sources([STUDY, name])
    game = merge_sources(source for source in sources if source.origin.name == name).values
    env, kwargs = game.pop("env"), dict(game.pop("env_kwargs"))
    known = merge_settings(run.chosen, given)
    if row.id != env or given.get("env_kwargs"):
        kwargs.pop("partition", None)  # it leaves out some tasks and splits
    if _needs_list(known):
        kwargs.pop("admissible_commands", None)
    if "tries" in kwargs and (not run.chooses_tasks or "tries" in known.get("env_kwargs", {})):
        del game["max_turns"]
    return name, (game | {"env_kwargs": kwargs} if run.chooses_tasks else game)


def _needs_list(values: Mapping[str, Any]) -> bool:
    """Return whether a run's settings ask for admissible commands."""
    language = dict(values.get("language") or {})
    only_scores = language.get("propose") == "never" or "learned" in language.get("kind", "")
    has_mode = "admissible_mode" in values.get("env_kwargs", {})
    return only_scores or has_mode or bool(values.get("choose"))


def _shows_hidden_list(run: Run, name: str, game: Mapping[str, Any]) -> bool:
    """Return whether the run lists commands where the study hides them, as they are too many."""
    kwargs = merge_settings(game, run.given).get("env_kwargs", {})
    is_hidden = read_preset(name)["env_kwargs"].get("admissible_commands") is False
    return is_hidden and kwargs.get("admissible_commands") is not False


def _select(values: Mapping[str, Any], names: Iterable[str]) -> dict[str, Any]:
    """Return the settings and sections of ``values`` that have these dotted names."""
    prefixes = tuple(f"{name}." for name in names)
    selected: dict[str, Any] = {}
    for path, value in flatten_settings(values):
        name = ".".join(path)
        if f"{name}.".startswith(prefixes):
            set_nested(selected, name, value)
    return selected
