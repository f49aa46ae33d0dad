"""Loads an algorithm from a user's file or module, and checks what its parts return.

A wrong return value is named here, where it enters pz. The mathematics is checked in ``check.py``,
on request only: an experiment may break a rule on purpose.
"""

import functools
import shlex
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np

from pz_agents._user_code import is_pz_module, is_pz_object
from pz_agents.algorithms.context import CreditContext, takes_context
from pz_agents.algorithms.parts import Algorithm, Credit
from pz_agents.algorithms.rows import TrainRow
from pz_agents.config import Settings
from pz_agents.errors import AlgorithmError
from pz_agents.types import Trajectory
from pz_envs._arguments import read_signature
from pz_envs._records.splits import warn_once
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError, did_you_mean

if TYPE_CHECKING:
    from pz_agents.algorithms.losses import Loss, Tokens

_RUN_METRICS = frozenset({
    "step", "version", "episodes", "reward", "env_reward", "success", "score", "turns", "rows",
    "tokens", "sampled_tokens", "cut_replies", "invalid_actions", "truncated", "truncated_turns",
    "truncated_tokens", "truncated_time", "failed", "staleness", "stale_groups", "cached_share",
    "loss", "entropy", "correction", "grad_norm", "learning_rate", "skipped_updates",
    "out_of_memory", "seconds", "rollout_seconds", "learn_seconds", "replayed_rows",
    "validation_success",
})  # fmt: skip
"""What a run measures itself. Its curves, schedules and stops read these."""


def algorithms_in(place: str) -> list[str]:
    """Return the names of the algorithms that a file or module defines, not those it imports."""
    return [
        name
        for name, value in load_object(f"{place}:__dict__").items()
        if isinstance(value, Algorithm) and not is_pz_object(value)
    ]


def load_user_algorithm(name: str) -> Algorithm:
    """Return the algorithm ``path/file.py:Name`` or ``package.module:Name``.

    Raises:
        ConfigError: there is no such file, module or name, or it is no algorithm.
        PzError: the code failed while it was imported.
    """
    place, _, attribute = name.rpartition(":")
    namespace = load_object(f"{place}:__dict__")
    value = load_object(name) if attribute.partition(".")[0] in namespace else None
    if isinstance(value, Algorithm):
        return guard_parts(value, name)
    defined = algorithms_in(place)
    problem = (
        f"{place} has no `{attribute}`.{did_you_mean(attribute, defined)}"
        if value is None
        else f"{name} is a {type(value).__name__}, not an Algorithm."
    )
    advice = "Make one with GRPO._replace(credit=..., loss=...); see: pz-agents init algorithm"
    if callable(getattr(value, "act", None)):
        problem = f"{name} is an agent, not an Algorithm."
        advice = f"Train it: --agent {shlex.quote(name)}"
    elif defined:
        advice = f"Its algorithms: {', '.join(defined)}"
    raise ConfigError(f"{problem} {advice}")


def guard_parts(algorithm: Algorithm, name: str) -> Algorithm:
    """Return ``algorithm`` with a credit rule and a loss that check their return values.

    Raises:
        ConfigError: a part is of the wrong kind, or takes other arguments than it will get.
    """
    if not isinstance(algorithm.defaults, Settings):
        raise ConfigError(
            f"{name}: `defaults` is {algorithm.defaults!r:.80}; it must be an instance of a "
            "subclass of pz_agents.config.Settings, e.g. defaults=Options()"
        )
    _check_call(name, "program(context, tasks)", algorithm.program, None, None)
    call_credit: Callable[..., Credit] = _call_credit
    if callable(algorithm.credit) and takes_context(algorithm.credit):
        call_credit = _call_credit_in_context
    arguments = [None] * (2 if call_credit is _call_credit else 3)
    _check_call(name, "credit(trajectories, options)", algorithm.credit, *arguments)
    _check_call(name, "loss(tokens, options)", algorithm.loss, None, options=None)
    state: object = algorithm.state
    if not (state is None or callable(state)):
        kind = type(state).__name__
        raise ConfigError(f"{name}: `state` must be a class, not an object: state={kind}")
    return algorithm._replace(
        credit=functools.partial(call_credit, name, algorithm.credit),
        loss=functools.partial(_call_loss, name, algorithm.loss),
    )


def _check_call(name: str, form: str, part: Any, *args: Any, **kwargs: Any) -> None:
    try:
        read_signature(part).bind(*args, **kwargs)
    except TypeError as error:
        raise ConfigError(f"{name} needs a function {form}: {error}") from None


def _call_credit(
    name: str, credit: Callable[..., Any], trajectories: Sequence[Trajectory], options: Any
) -> Credit:
    return _read_credit(name, credit, trajectories, credit(trajectories, options))


def _call_credit_in_context(
    name: str,
    credit: Callable[..., Any],
    trajectories: Sequence[Trajectory],
    options: Any,
    context: CreditContext,
) -> Credit:
    return _read_credit(name, credit, trajectories, credit(trajectories, options, context))


def _read_credit(
    name: str, credit: Callable[..., Any], trajectories: Sequence[Trajectory], result: Any
) -> Credit:
    """Check a credit rule's result; its stats get the counts of groups where it gives none."""
    if not (_is_result(result) and isinstance(result[0], Iterable)):
        raise AlgorithmError(f"{name}: credit must return Credit(rows, stats); got {result!r:.80}")
    rows = list(result[0])
    for row in rows:
        if not isinstance(row, TrainRow) or np.shape(row.advantages) != row.ids.shape:
            raise AlgorithmError(
                f"{name}: credit must return rows of `rows_with` or `rows_of`, with one advantage "
                f"for each token; got {row!r:.80}"
            )
        if not np.isfinite(row.advantages[row.mask]).all():
            raise AlgorithmError(
                f"{name}: credit gave episode {row.trajectory_id} an advantage that is not finite. "
                "Failed episodes have the reward NaN, and equal rewards have the deviation 0"
            )
        _check_token_values(name, row)
    stats = {
        "groups": float(len({item.group_id for item in trajectories if item.status != "failed"})),
        "usable_groups": float(len({row.group_id for row in rows})),
    }
    for key, value in result[1].items():
        try:
            stats[_name_stat(name, credit, key)] = float(value)
        except TypeError, ValueError:
            raise AlgorithmError(
                f"{name}: credit's stat `{key}` must be one number; got {value!r:.80}"
            ) from None
    return Credit(rows, stats)


def _check_token_values(name: str, row: TrainRow) -> None:
    """Raise an ``AlgorithmError`` unless a row's ``extra`` and ``imitated`` fit its tokens."""
    arrays: dict[str, object] = {f"extra[{key!r}]": values for key, values in row.extra.items()}
    if row.imitated is not None:
        arrays["imitated"] = row.imitated
    for key, values in arrays.items():
        if not isinstance(values, np.ndarray) or values.shape != row.ids.shape:
            raise AlgorithmError(
                f"{name}: a row's `{key}` must be an array of its {len(row.ids)} tokens; got "
                f"{values!r:.80}"
            )
    if row.imitated is not None and (row.imitated[0] or (row.imitated & row.mask).any()):
        raise AlgorithmError(f"{name}: a row's `imitated` overlaps its `mask` or first token")


def _call_loss(name: str, loss: Callable[..., Any], tokens: Tokens, options: Any) -> Loss:
    """Call a loss; stats that are plain numbers become tensors."""
    import torch

    from pz_agents.algorithms.losses import Loss

    result = loss(tokens, options=options)
    if not (_is_result(result) and isinstance(result[0], torch.Tensor)):
        raise AlgorithmError(f"{name}: loss must return Loss(value, stats); got {result!r:.80}")
    value = result[0]
    stats = {key: torch.as_tensor(stat, device=value.device) for key, stat in result[1].items()}
    for key, tensor in {"value": value, **stats}.items():
        if tensor.ndim:
            raise AlgorithmError(
                f"{name}: loss's `{key}` has the shape {list(tensor.shape)}; reduce it to one "
                'number with aggregate(values, tokens.mask, "token_mean", tokens.totals)'
            )
    if tokens.log_probs.requires_grad and not value.requires_grad:
        raise AlgorithmError(f"{name}: loss has no gradient; compute it from tokens.log_probs")
    return Loss(value, {_name_stat(name, loss, key): stat for key, stat in stats.items()})


def _name_stat(algorithm: str, part: Callable[..., Any], key: str) -> str:
    """Return the name under which a stat is logged; a user's never replaces one of the run's."""
    is_taken = key in _RUN_METRICS or str(key).startswith(("eval/", "eval_"))
    if not is_taken or is_pz_module(getattr(part, "__module__", "")):
        return key
    warn_once(f"{algorithm}: `{key}` is a metric of the run; your stat is `own_{key}`")
    return f"own_{key}"


def _is_result(result: Any) -> bool:
    """Return whether ``result`` is a pair that ends with stats."""
    return isinstance(result, tuple) and len(result) == 2 and isinstance(result[1], Mapping)
