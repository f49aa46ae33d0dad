"""How a cell's language model played: temperature, reply limit and choice of commands.

Cells record it. For those of earlier releases it is read from their settings.
"""

from collections.abc import Iterable
from typing import Any, Literal, NamedTuple

from pz_bench.store import CellResult

Choice = Literal["no", "tokens", "whole", "think"]

_DEFAULT_TEMPERATURE = 1.0


class Playing(NamedTuple):
    """None stands for what is not known, and for everything of a player without a model."""

    temperature: float | None = None
    max_new_tokens: int | None = None
    choose: Choice | None = None


def how_played(cell: CellResult) -> Playing:
    """Return how the episodes of a cell's score were played."""
    spec = cell.spec
    is_prior_alone = spec.is_trained and spec.agent_kwargs.get("mode") == "zeroshot"
    if spec.model is None and not is_prior_alone:
        return Playing()
    trained = {**spec.train, **cell.identity.get("spec", {}).get("train", {})}  # with presets
    values = {"choose": trained.get("choose"), **spec.agent_kwargs, **cell.play}
    # A user's own agent samples as it likes, so only what was recorded of it is known.
    is_known = ":" not in spec.algorithm or spec.is_trained
    has_default = is_known and not is_prior_alone  # a taught model has its own
    temperature = values.get("temperature", _DEFAULT_TEMPERATURE if has_default else None)
    tokens = values.get("max_new_tokens")
    choose: Choice | None = "no" if is_known or cell.play else None
    if values["choose"]:
        choose = values["choose"] if values["choose"] in ("whole", "think") else "tokens"
    return Playing(
        float(temperature) if isinstance(temperature, int | float) else None,
        tokens if isinstance(tokens, int) else None,
        choose,
    )


def list_changed_fields(cells: Iterable[CellResult]) -> list[str]:
    """Return where the requests that these cells sent differed from what their agent asked for."""
    return sorted({change for cell in cells for change in cell.play.get("changes", ())})


def differences_in_play(ours: CellResult, theirs: CellResult) -> dict[str, tuple[Any, Any]]:
    """Return setting -> (our value, theirs) where two cells are known to have played differently.

    Two limits are no difference if the lower one cut nothing.
    """
    left, right = _settings(ours), _settings(theirs)
    differences = {}
    for name, value in left.items():
        other = right[name]
        if value is None or other is None or value == other:
            continue
        is_limit = name in ("max_new_tokens", "max_turns")
        if not is_limit or _may_have_cut(ours if value < other else theirs, name):
            differences[name] = value, other
    return differences


def _settings(cell: CellResult) -> dict[str, Any]:
    """Return how a cell was played, with the values that a matrix would give."""
    play = how_played(cell)
    return {
        "choose": {"no": "false", "tokens": "true"}.get(play.choose or "", play.choose),
        "temperature": play.temperature,
        "max_new_tokens": play.max_new_tokens,
        "template": cell.play.get("template") or cell.spec.agent_kwargs.get("template"),
        "max_turns": cell.spec.max_turns,
    }


def _may_have_cut(cell: CellResult, limit: str) -> bool:
    if limit == "max_turns":
        return any(episode.truncated == "turns" for episode in cell.episodes)
    is_counted = any(episode.replies for episode in cell.episodes)
    return not is_counted or any(episode.cut_replies for episode in cell.episodes)
