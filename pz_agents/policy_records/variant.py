"""Says what ran, from what a run or a cell has stored: its name, and whether its agent searches.

A bare name is the paper's algorithm. Each of pz's additions follows it, as in `priorzero + heads`.
The name comes from the parts that the run had, whichever `algorithm` selected them. Tables and
verdicts have no other source for either fact.
"""

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from pz_agents.algorithms import short_name
from pz_agents.methods import method_name
from pz_agents.types import Step

RL_ADDITIONS = {"return_to_states": "returns", "replay_wins": "replay"}
"""What a name shows of the settings of a language model's RL."""

_SEARCHES = ("planner", "unizero", "priorzero", "priorzero-ppo")
_PRIOR_ALONE = ("prior", "llm", "zeroshot")
"""The values of an agent's `mode` with which the world model is not asked."""

_HARDLY_SEARCHED = 0.03


class Variant(NamedTuple):
    """What ran.

    Attributes:
        name: such as `priorzero + text model` or `grpo + returns`.
        searches: whether the trained agent searches; None if its method never does, or if nothing
            that is stored tells.
    """

    name: str
    searches: bool | None = None


def describe_variant(
    settings: Mapping[str, Any],
    *,
    agent_kwargs: Mapping[str, Any] | None = None,
    imagined_steps: int | None = None,
    metrics: Mapping[str, Any] | None = None,
) -> Variant:
    """Return the variant that a run's resolved ``settings`` stand for.

    Args:
        settings: of the training. With only its `algorithm`, the name is that method's.
        agent_kwargs: what the trained agent was given.
        imagined_steps: the world model's predictions in the scored episodes; None if not recorded.
        metrics: those of the last training step. They count only without ``imagined_steps``.
    """
    method = method_name(settings)
    if method not in _SEARCHES:
        additions = (name for key, name in RL_ADDITIONS.items() if settings.get(key))
        return Variant(" + ".join([short_name(method), *additions]))
    played_with = {**settings, **(agent_kwargs or {})}
    searches = _searches(played_with, imagined_steps, metrics or {})
    return Variant(_name_search(method, settings), searches)


def count_imagined_steps(steps: Iterable[Step]) -> int | None:
    """Return the sum of the world model's predictions that ``steps`` note; None if none does."""
    noted = (step.notes.get("imagined_steps") for step in steps if step.notes)
    counts = [count for count in noted if isinstance(count, int)]  # a user's note may be anything
    return sum(counts) if counts else None


def _name_search(method: str, settings: Mapping[str, Any]) -> str:
    has_model, has_warm_start = bool(settings.get("language")), bool(settings.get("warm_start"))
    search = settings.get("search")
    if isinstance(search, str):  # the latent world model has a section here
        is_priorzero = has_model and not has_warm_start and search == "mcts"
        return "priorzero + text model" if is_priorzero else "planner"
    if search is None:
        return method
    if method != "priorzero-ppo":
        method = "priorzero" if has_model else "unizero"
    additions = {
        "heads": settings.get("root", {}).get("mode") == "improve",
        "go-explore": settings.get("exploring"),
        "warm start": has_warm_start,
    }
    return " + ".join([method, *(name for name, is_on in additions.items() if is_on)])


def _searches(
    settings: Mapping[str, Any], imagined_steps: int | None, metrics: Mapping[str, Any]
) -> bool | None:
    is_off = settings.get("search") == "none" or settings.get("simulations") == 1
    if is_off or settings.get("mode") in _PRIOR_ALONE:
        return False
    if imagined_steps is not None:
        return imagined_steps > 0
    if metrics.get("warm_start/plays_alone"):
        return False
    if "teaching/tokens" in metrics:  # the moves of that step were the teacher's
        return None
    share = metrics.get("evaluator_step/searched", metrics.get("collector_iter/searched_mean"))
    return None if share is None else bool(share >= _HARDLY_SEARCHED)
