"""Presets: settings that go together under a name; and files of settings.

``../presets.toml`` holds them by layer. A run takes at most one of each layer, and later layers win
over earlier ones; ``sources.py`` says what wins over presets. A file of Trinity-RFT is answered
with the nearest command.
"""

from __future__ import annotations

import functools
import os
import tomllib
from collections.abc import Collection, Mapping
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.algorithms import Algorithm, base_name, name_algorithm
from pz_agents.config import merge_settings as merge_settings
from pz_agents.config.files import read_settings_file
from pz_agents.methods import METHODS, trainer_name
from pz_agents.migrate import upgrade_settings
from pz_agents.training.configure._trinity import explain_trinity_file
from pz_agents.training.configure.default_rate import imitation_rate
from pz_agents.training.configure.origins import USER, Origin, Source, merge_sources
from pz_envs._formats import FORMAT_KEY, check_format
from pz_envs.errors import ConfigError, did_you_mean

NONE = "none"
"""Among the preset names: take only the named presets, and none that matches."""

IN_EVERY_STORED_RUN = frozenset(
    ("seed", "steps", "max_turns", "save_every", "keep_checkpoints", "eval_metrics", "monitor")
)
"""Values with all of these were written out by a run, so `recommended` adds nothing to them."""

AUTO = "auto"
"""The preset that is computed; see ``auto.py``. It has no table, and goes with any other."""

RECOMMENDED = "recommended"
"""The computed preset of every trainer; see ``recommended.py``. Named presets win over it."""

PLANNER = "planner"
"""The algorithm that `auto` means without a language model."""

CPU = "cpu"
"""The size in which the latent MCTS learns on a CPU."""

_WITH_AUTO = ("", PLANNER, METHODS[PLANNER].guided)
_CONDITIONS = ("with", "with_critic")
_MODEL_SIZE = Origin("model", "the model's size")


def split_names(text: object, algorithm: str = "") -> list[str]:
    """Return the single names in ``text``, which has commas between them. None is checked."""
    together = _group(algorithm).get("together", {})
    names = filter(None, map(str.strip, str(text or "").split(",")))
    return [part for name in names for part in together.get(name, [name])]


def names_auto(text: object) -> bool:
    """Return whether `auto` is among the preset names in ``text``."""
    return AUTO in split_names(text)


def names_recommended(text: object) -> bool:
    """Return whether `recommended` is among the preset names in ``text``."""
    return RECOMMENDED in split_names(text)


def names_computed(text: object) -> bool:
    """Return whether one of the presets in ``text`` is computed for each run."""
    return names_auto(text) or names_recommended(text)


def names_environment(text: object) -> bool:
    """Return whether one of the presets in ``text`` sets the environment."""
    return not layers()["env"].keys().isdisjoint(split_names(text))


def layers(algorithm: str = "") -> Mapping[str, Mapping[str, Mapping[str, Any]]]:
    """Return layer to name to preset, ``match`` included, in the order in which they apply.

    An algorithm without presets of its own has the ``common`` ones.
    """
    group = _group(algorithm)
    return {layer: group[layer] for layer in group if layer not in ("foundation", "together")}


def preset_names(text: str, algorithm: str = "") -> list[str]:
    """Return the single presets that ``text``, names with commas between, stands for.

    Raises:
        ConfigError: there is no preset of a name, or two are of one layer.
    """
    if names_auto(text) and names_recommended(text):
        raise ConfigError(
            f"presets `{AUTO}` and `{RECOMMENDED}` choose the same settings; take one"
        )
    taken: dict[str, str] = {}
    for name in split_names(text, algorithm):
        if name in (NONE, RECOMMENDED) or (name == AUTO and algorithm in _WITH_AUTO):
            continue
        layer = _layer_of(name, algorithm)
        if layer in taken:
            _refuse_second_size(taken[layer], name, algorithm)
            raise ConfigError(
                f"presets `{taken[layer]}` and `{name}` are both of the layer {layer}; take one"
            )
        taken[layer] = name
    return [taken[layer] for layer in layers(algorithm) if layer in taken]


def _refuse_second_size(first: str, second: str, algorithm: str) -> None:
    """Raise where ``first`` is a method's own preset, which the user need not have named."""
    for name, method in METHODS.items():
        if algorithm and method.presets[:1] == (first,):
            raise ConfigError(
                f"{name} (the preset `{first}`) has its own sizes, so it cannot take `{second}` "
                "of the same layer. Take one, or shorten the run with --steps or the preset `smoke`"
            )


def all_preset_names() -> set[str]:
    """Return the names of the presets of all algorithms."""
    tables = (group[key] for group in _table().values() for key in group if key != "foundation")
    return {NONE, AUTO, RECOMMENDED}.union(*tables)


class PresetChoice(NamedTuple):
    """The presets of a run.

    Attributes:
        text: the run's setting `preset`; None: it stays unset.
        names: the single presets, in the order of their layers.
        matched: those of them that nobody has named.
    """

    text: str | None
    names: list[str]
    matched: Collection[str] = ()


def is_debug_mode() -> bool:
    """Return whether the environment variable ``DEBUG_MODE`` is 1 or true."""
    return os.environ.get("DEBUG_MODE", "").lower() in ("1", "true")


def choose_presets(given: Mapping[str, Any], algorithm: str, *, matches: bool) -> PresetChoice:
    """Return the presets that the ``given`` settings name, imply or match.

    Where an algorithm with presets of its own is given none, and the environment variable
    ``DEBUG_MODE`` is 1 or true, it takes `debug`. Otherwise a latent MCTS that is not given `steps`
    either takes `cpu`. With ``matches``, a layer of the common presets of which none is named takes
    the one that matches the environment, the algorithm or the model.

    Raises:
        ConfigError: there is no preset of a name, or two are of one layer.
    """
    text, sizes = given.get("preset"), layers(algorithm).get("size", {})
    if text is None and is_debug_mode():
        text = "debug" if "debug" in sizes else ""
    if text is None and CPU in sizes and given.keys().isdisjoint({"steps", "tasks", "frontier"}):
        text = CPU
    named = preset_names(str(text or ""), algorithm)
    if algorithm or not matches:
        return PresetChoice(text, named)
    matched: list[str] = []
    if NONE not in split_names(text):
        known = merge_sources([*list_preset_sources(named), Source(USER, given)]).values
        open_layers = (layer for layer, presets in layers().items() if not presets.keys() & named)
        matched = [name for layer in open_layers for name in _matching(layer, known)]
    names = preset_names(",".join(named + matched))
    computed = [name for name in (AUTO, RECOMMENDED) if name in split_names(text)]
    return PresetChoice(",".join(computed + names), names, matched)


def list_preset_sources(
    names: Collection[str],
    algorithm: str = "",
    given: Mapping[str, Any] = {},
    matched: Collection[str] = (),
) -> list[Source]:
    """Return the method's defaults, the presets by layer, and last what presets adapt to the run.

    Args:
        names: single presets; one that does not exist is left out.
        algorithm: whose presets these are.
        given: the user's own settings, to which some presets adapt. They are not among the result.
        matched: those of ``names`` that nobody has named.
    """
    presets = [
        Source(Origin("match" if name in matched else "preset", name), _adapt_preset(preset, given))
        for layer in layers(algorithm).values()
        for name, preset in layer.items()
        if name in names
    ]
    sources = [Source(Origin("method", algorithm), _group(algorithm).get("foundation", {}))]
    for origin, preset in presets:
        sources.append(Source(origin, {k: v for k, v in preset.items() if k not in _CONDITIONS}))
    values = merge_sources(sources).values
    known = {**values, **given}
    trainer = trainer_name({**known, "algorithm": name_algorithm(known.get("algorithm", "grpo"))})
    for origin, preset in presets:
        for name, settings in preset.get("with", {}).items():
            is_preset = name in names and name not in layers()["algorithm"]
            if is_preset or name == trainer:
                sources.append(Source(origin, settings))
    trained_by = known.get("rl_algorithm", "ppo") if algorithm else known.get("algorithm", "grpo")
    for origin, preset in presets:
        if "with_critic" in preset and base_name(name_algorithm(trained_by)) == "ppo":
            sources.append(Source(origin, preset["with_critic"]))
    adapter = bool(known.get("lora_rank"))
    if given and "sft" in names and not algorithm and not (adapter and values.get("lora_rank")):
        rate = imitation_rate(str(known.get("model", "")), adapter=adapter)
        sources += [Source(_MODEL_SIZE, {"learning_rate": rate})] if rate else []
    return sources


def merge_presets(
    names: Collection[str], algorithm: str = "", given: Mapping[str, Any] = {}
) -> dict[str, Any]:
    """Return the settings of the sources that ``list_preset_sources`` gives for these arguments."""
    return merge_sources(list_preset_sources(names, algorithm, given)).values


def _adapt_preset(preset: Mapping[str, Any], given: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the settings of a preset that suit the ``given`` ones."""
    places_gpus = "learner_ranks" in given or "engines" in given
    overlaps = given.get("max_staleness") or given.get("overlap")
    wants_split = places_gpus or overlaps or not given.get("colocate_all", True)
    if "split" in preset and wants_split:
        return dict(preset["split"])
    left_out = {"match", "split", "turns_by_env", "by_family"}
    if preset.get("lora_rank") and given.get("lora_rank") == 0:
        left_out.add("learning_rate")  # an adapter's rate is too high for all weights
    env = given.get("env")
    if "env_kwargs" in preset and env and find_family(str(env)) != find_family(preset["env"]):
        left_out.add("env_kwargs")  # another game does not take them
    for family, settings in preset.get("by_family", {}).items():
        others = given.get("envs") or ()
        if all(find_family(str(game)) == family for game in (env, *others)):
            preset = {**preset, **settings}
    for name, turns in preset.get("turns_by_env", {}).items():
        if name in str(env).lower():
            preset = {**preset, "max_turns": turns}
    return {key: value for key, value in preset.items() if key not in left_out}


def read_config(path: Path) -> dict[str, Any]:
    """Return the settings in a TOML, YAML or JSON file, by its suffix.

    Raises:
        ConfigError: there is no such file, or it is no table of settings. For a file of Trinity's
            the message has the nearest command, and what that leaves out.
    """
    values = read_settings_file(path)
    version = values.pop(FORMAT_KEY, None)
    check_format(version, path)
    if values.keys() >= IN_EVERY_STORED_RUN and path.suffix == ".json":
        return upgrade_settings(values, version)
    if isinstance(values.get("buffer"), dict):
        raise ConfigError(f"{path} is a file of Trinity's. {explain_trinity_file(values)}")
    return values


@functools.cache
def _table() -> Mapping[str, Any]:
    text = (Path(__file__).parents[1] / "presets.toml").read_text("utf-8")
    table = tomllib.loads(text)
    lengths = table.pop("methods")
    for algorithm in ("priorzero", "priorzero-ppo"):
        table[algorithm]["hardware"] = {
            name: _translate_hardware(preset, algorithm)
            for name, preset in table["common"]["hardware"].items()
            if name != CPU
        }
    for algorithm, group in table.items():
        if algorithm != "common":
            group |= {layer: group.get(layer, presets) for layer, presets in lengths.items()}
        for name, preset in group.get("size", {}).items():
            for base in reversed(preset.pop("extends", "").split()):
                owner, _, other = base.partition(".")
                lower = table[owner]["size"][other or name]
                group["size"][name] = merge_settings(lower, group["size"][name])
    return table


def _translate_hardware(preset: Mapping[str, Any], algorithm: str) -> dict[str, Any]:
    """Return a preset for GPUs in the settings of PriorZero, whose search has no workers."""
    values = {
        key: preset[key] for key in preset if key not in ("concurrency", "workers", "correction")
    }
    if values.pop("max_staleness", 0):
        values["overlap"] = True
    if "split" in values:
        values["split"] = _translate_hardware(values["split"], algorithm)
    if algorithm == "priorzero":
        values.pop("with_critic", None)
        for key in ("max_tokens_per_microbatch", "lora_rank", "learning_rate", "precision"):
            if key in values:
                values.setdefault("language_learner", {})[key] = values.pop(key)
    return values


def _group(algorithm: str) -> Mapping[str, Any]:
    group: Mapping[str, Any] = _table().get(algorithm, _table()["common"])
    return group


def _list_names(algorithm: str) -> list[str]:
    tables = (_group(algorithm).get("together", ()), *layers(algorithm).values())
    return [name for table in tables for name in table]


def _layer_of(name: str, algorithm: str = "") -> str:
    for layer, presets in layers(algorithm).items():
        if name in presets:
            return layer
    known = _list_names(algorithm) + [AUTO] * (algorithm in _WITH_AUTO) + [RECOMMENDED]
    owner = f" of {algorithm}" if algorithm else ""
    hint = did_you_mean(name, known)
    if owners := [key for key in _table() if name in _list_names(key)]:
        named = " and ".join(owners).replace("common", "those that train a language model alone")
        hint = f" The algorithms that have it are {named}; choose one with --algorithm."
    if name == AUTO:
        hint = f" It is for {PLANNER}, and for algorithms that train a language model alone."
    raise ConfigError(f"No preset `{name}`{owner}.{hint} Known: {', '.join(known)}")


def _matching(layer: str, values: Mapping[str, Any]) -> list[str]:
    """Return the first preset of a layer that matches what was given; none or one name."""
    if layer == "base":
        subjects = [""]
    elif layer == "env":
        subjects = [str(values.get("env", "")), find_family(str(values.get("env", "")))]
    elif layer == "model":
        subjects = [Path(str(values.get("model", "tiny"))).name.lower()]
    elif layer == "algorithm":
        name = values.get(layer, "grpo")
        subjects = [base_name(name_algorithm(name)) if isinstance(name, str | Algorithm) else ""]
    else:
        subjects = [str(values.get(layer, "grpo"))]
    for name, preset in layers()[layer].items():
        for pattern in preset.get("match", ()):
            if any(fnmatchcase(subject, pattern) for subject in subjects):
                return [name]
    return []


def find_family(env_id: str) -> str:
    """Return the family of an environment; empty for one that does not exist."""
    from pz_envs.catalog import find

    try:
        return find(env_id).family
    except ConfigError:
        return ""
