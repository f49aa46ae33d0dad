"""The order in which the sources of a run's settings apply. No other file decides precedence.

A stored run is the one source that is not listed here. It stands just below the user, and is
applied to validated settings, since ``train`` may get those from a script: see ``../resuming.py``.
"""

from __future__ import annotations

import functools
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from pz_agents.algorithms import TRAINERS, load_algorithm, name_algorithm
from pz_agents.config import merge_settings
from pz_agents.models._recipes import PREFIX as RECIPE
from pz_agents.models._specs import PRETRAINED, TAUGHT_PRIORS
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.training.configure.origins import DERIVED, USER, Origin, Source, merge_sources
from pz_agents.training.configure.presets import (
    choose_presets,
    list_preset_sources,
    names_recommended,
)

_MODEL_PROMPT = Origin("model", "the prompt that the model knows")
_NETWORK_SIZES = ("embed", "heads", "layers", "buckets")

_FITTING_PRESETS = frozenset({"smoke", "grid"})
"""Under these, a prior gets the prompt that it knows, and fills in the blanks of commands."""


def list_sources(
    given: Mapping[str, Any],
    algorithm: str = "",
    *,
    matches: bool = False,
    whole: Collection[str] = (),
    recommended: Sequence[Source] = (),
    implied: Sequence[Source] = (),
    fitted: Sequence[Source] = (),
    start: Sequence[Source] = (),
) -> list[Source]:
    """Return the sources of a run's settings; later ones win. Fields' defaults lie below all.

    Args:
        given: the user's own settings.
        algorithm: the trainer whose presets apply; empty: that of a language model alone.
        matches: whether a layer of which no preset is named takes the one that matches.
        whole: settings that, where they are given, take no keys from presets.
        recommended: the choices of that preset. They leave out what a named preset sets.
        implied: what the method's name stands for, and the tasks of the run in ``--from``.
        fitted: the starting model's play record, and the choices of `auto`. They leave out what
            the user or a named preset sets.
        start: the weights of the run in ``--from``.

    Raises:
        ConfigError: a preset does not exist, or two are of one layer.
    """
    known = merge_sources([*implied, Source(USER, given)]).values
    to_match = merge_sources([*recommended, Source(USER, known)]).values
    choice = choose_presets(to_match, algorithm, matches=matches)
    replaced = known.keys() & set(whole)
    if algorithm:  # its presets choose a kind of list, which other arguments must not undo
        replaced.discard("env_kwargs")
    if known.get("epochs") is not None and not algorithm:
        replaced.add("steps")
    presets = [
        Source(origin, {name: value for name, value in values.items() if name not in replaced})
        for origin, values in list_preset_sources(choice.names, algorithm, known, choice.matched)
    ]
    if "smoke" in choice.names and not _fits_network([*presets, Source(USER, known), *start]):
        presets = [
            Source(
                origin,
                {k: v for k, v in values.items() if (origin.name, k) != ("smoke", "network")},
            )
            for origin, values in presets
        ]
    names = {} if choice.text is None else {"preset": choice.text}
    chosen = [
        *presets,  # the method's defaults, then presets by layer, then what they adapt to
        *recommended,
        *_fit_prior([*presets, *recommended, Source(USER, known)], algorithm, choice.names),
        *implied,
        *fitted,
    ]
    return [
        *chosen,
        *(() if algorithm else _yield_to_user(chosen, given)),
        Source(USER, given),
        *start,
        Source(USER if given.get("preset") else DERIVED, names),
    ]


def _yield_to_user(chosen: Sequence[Source], given: Mapping[str, Any]) -> Iterator[Source]:
    """Yield neutral values for those ``chosen`` settings with which RL would be refused."""
    values = merge_sources([*chosen, Source(USER, given)]).values
    options, own_options = values.get("options"), given.get("options", {})
    has_beta = isinstance(options, Mapping) and options.get("beta")
    if given.get("kl_reward") and has_beta and "beta" not in own_options:
        yield Source(DERIVED, {"options": {"beta": 0.0}})
    is_corrected = values.get("correction", "none") != "none"
    if is_corrected and values.get("temperature", 1) != 1 and "temperature" not in given:
        algorithm = load_algorithm(name_algorithm(values.get("algorithm", "grpo")))
        if hasattr(algorithm.defaults, "reflection_temperature"):  # R3L
            yield Source(DERIVED, {"temperature": 1.0})


def _fits_network(sources: Sequence[Source]) -> bool:
    """Return whether the network's heads divide its width, and the starting weights fit it."""
    values = merge_sources(sources).values
    if not isinstance(network := values.get("network"), Mapping):
        return True
    embed, heads = network.get("embed"), network.get("heads")
    if isinstance(embed, int) and isinstance(heads, int) and heads > 0 and embed % heads:
        return False
    start = read_run_settings(str(values["start_from"])) if values.get("start_from") else None
    stored = (start or {}).get("network") or network
    return all(stored.get(name) == network.get(name) for name in _NETWORK_SIZES)


def _fit_prior(
    sources: Sequence[Source], algorithm: str, names: Collection[str]
) -> Iterator[Source]:
    """Yield the settings of PriorZero's prior that follow from its model and its presets."""
    values = merge_sources(sources).values if algorithm in ("priorzero", "priorzero-ppo") else {}
    if not isinstance(language := values.get("language"), Mapping):
        return
    fits, model = sorted(_FITTING_PRESETS.intersection(names)), str(language.get("model"))
    is_taught = model in (*PRETRAINED, *TAUGHT_PRIORS) or model.startswith(RECIPE)
    has_usual_prompt = language.get("kind") == "score" and not (
        values.get("prompt_template") or language.get("reasoning")
    )
    # Such a model can be scored behind the usual prompt, but writes no valid reply to it.
    if is_taught and has_usual_prompt and (fits or algorithm == "priorzero-ppo"):
        yield Source(_MODEL_PROMPT, {"language": {"kind": "own"}})
    if fits and not names_recommended(values.get("preset")):  # which proposes in its own way
        yield Source(Origin("preset", fits[0]), {"language": {"propose": "blanks"}})


def resolve(*given: Mapping[str, Any]) -> dict[str, Any]:
    """Return settings with the presets that are named, or that match, filled in.

    ``preset`` in the result says which. Algorithms with presets of their own match none, and are
    returned as they are: their settings fill in the named ones.

    Args:
        given: settings, later ones over earlier ones, e.g. those of a file and of the flags.

    Raises:
        ConfigError: a preset does not exist.
    """
    values: dict[str, Any] = functools.reduce(merge_settings, given, {})
    if str(values.get("algorithm")) in TRAINERS:
        return values
    return merge_sources(list_sources(values, matches=True)).values
