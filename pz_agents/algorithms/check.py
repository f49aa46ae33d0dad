"""``check_algorithm``: tries an algorithm's parts on small batches, and names their mistakes.

The algorithm's own program plays a few episodes with a scripted model. Their rewards are then set
by hand, to see what the credit rule and the state make of them. The loss is called on made-up
tensors, and its gradient with respect to the log-probs is examined. No network is loaded.
"""

import contextlib
import logging
import tempfile
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor

from pz_agents._user_code import describe_error
from pz_agents.algorithms import Algorithm, Credit, load_algorithm, name_algorithm, short_name
from pz_agents.algorithms.context import CreditContext, assign_credit, read_sampled_log_probs
from pz_agents.algorithms.losses import Loss, Tokens, Totals, keep
from pz_agents.algorithms.rows import TrainRow
from pz_agents.algorithms.state import StateFactory
from pz_agents.algorithms.user_code import guard_parts
from pz_agents.config import Settings, parse_settings
from pz_agents.errors import AlgorithmError
from pz_agents.models.scripted import ScriptedModel
from pz_agents.prompting.agents import ZeroShot
from pz_agents.rollout.episode import Limits
from pz_agents.rollout.programs import RolloutContext, Task
from pz_agents.sdk.learning import call_method, save_learner
from pz_agents.sdk.round_trip import describe_dropped, describe_lost, hash_attributes, list_lost
from pz_agents.types import Trajectory
from pz_envs.catalog import find, make_env
from pz_envs.errors import ConfigError

_REPLIES = ("+", "-", "<action>+</action>", "<action>-</action>")
_GROUPS, _GROUP_SIZE = 6, 4
_STATE_STEPS = 4
_OTHER_ENV = "If it needs a certain game, name that with --env"
_USE_STATE = "Keep what changes from step to step in the algorithm's `state`"

_ROWS = ("..xx.xxx...", "...x", ".xxxxx..xxxx", "..xx", "....xxx", ".x..x")
"""The rows of the made-up batch: x is a sampled token. Shorter rows are padded."""
_IMITATED = ((0, 1), (0, 4), (2, 6), (2, 7), (4, 2))
"""The row and the position of each imitated token, for a credit rule that gives any."""
_ADVANTAGES = (1.2, -0.4, -0.8, 0.6, -1.1, 0.5)
_PER_TOKEN = ("log_probs", "old_log_probs", "advantages", "reference_log_probs", "entropies")

Play = Callable[..., list[Trajectory]]
"""Takes a state and a step, and returns the episodes of the program."""
LossFunction = Callable[[Tokens], Loss]
Rewards = Callable[[Trajectory], float | None]
"""Gives an episode its reward; None: it ended with an error."""


def check_algorithm(
    algorithm: Algorithm | str,
    options: Mapping[str, Any] | None = None,
    env: str = "pz/NumberLine-v0",
) -> None:
    """Look for the usual mistakes in an algorithm's credit rule, loss and state.

    It finds a wrong sign, a loss that depends on the split into micro-batches, a gradient through
    masked tokens, values that are not finite, and a state that does not survive ``save`` and
    ``load``. What may be on purpose earns a warning: training on failed episodes, or a program or a
    credit rule whose second call differs from its first.

    Args:
        algorithm: an ``Algorithm``, or a name that ``load_algorithm`` takes.
        options: changes to its default options. Only the code that the options select is checked.
        env: the game in which the program plays a few turns.

    Raises:
        AlgorithmError: one line for each rule that is broken.
        ConfigError: there is no such algorithm, option or game, or a part is of the wrong kind.
    """
    name = "the algorithm"
    if isinstance(algorithm, str):
        name, algorithm = short_name(name_algorithm(algorithm)), load_algorithm(algorithm)
    algorithm = guard_parts(algorithm, name)
    defaults = algorithm.defaults
    values = {**defaults.model_dump(), **(options or {})}
    chosen = parse_settings(type(defaults), values, f"options of {name}")

    play = partial(_play, algorithm, chosen, find(env).id)
    rows: list[TrainRow] = []  # the credit rule's, which show what the loss may read

    def check_loss() -> Iterator[str]:
        yield from _check_loss(partial(algorithm.loss, options=chosen), _make_tokens(chosen, rows))

    checks = {"credit": _check_credit(algorithm, chosen, play, rows), "loss": check_loss()}
    if algorithm.state is not None:
        checks = {"state": _check_state(algorithm, chosen, play), **checks}
    if critic := algorithm.critic:

        def value_loss(tokens: Tokens) -> Loss:
            values, old, returns = tokens.log_probs, tokens.old_log_probs, tokens.advantages
            return critic.loss(values, old, returns, tokens.mask, tokens.totals, chosen)

        checks["critic's loss"] = _check_loss(value_loss, _make_tokens(Settings()))

    problems = []
    for part, findings in checks.items():
        try:
            for finding in findings:
                problems.append(f"{part}: {finding}")
        except Exception as error:  # foreign code: what it raises is the finding
            problems.append(f"{part}: {describe_error(error)}")
    if problems:
        raise AlgorithmError("\n  ".join([f"{name} fails the check:", *problems]))


def _check_state(algorithm: Algorithm, options: Settings, play: Play) -> Iterator[str]:
    """Yield what a state loses between steps, in a few steps with more and more wins."""
    assert algorithm.state is not None
    factory = StateFactory(algorithm.state, options)
    with contextlib.ExitStack() as stack:

        def reload(state: Any) -> Any:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="pz-state-")))
            save_learner(state, folder, factory.name)
            return stack.enter_context(factory.restore(folder))

        state = reload(factory.blank)
        for step in range(1, _STATE_STEPS + 1):
            copy = reload(state)
            before = hash_attributes(copy)
            played = play(copy, step)
            if problem := describe_dropped(before, copy):
                yield problem
                return
            episodes = [_set_reward(item, item.attempt < step) for item in played]
            before = hash_attributes(state)
            _assign_credit(algorithm, episodes, options, state, step)
            call_method(state, "learn", episodes, factory.name)
            learned, state = hash_attributes(state), reload(state)
            if lost := list_lost(before, learned, state):
                yield describe_lost(lost)
                return


def _assign_credit(
    algorithm: Algorithm, episodes: list[Trajectory], options: Settings, state: Any, step: int = 1
) -> Credit:
    """Call the credit rule with the scripted model as its policy."""
    context = CreditContext(step, state, partial(ScriptedModel, _REPLIES), read_sampled_log_probs)
    return assign_credit(algorithm, episodes, options, context)


def _check_credit(
    algorithm: Algorithm, options: Settings, play: Play, seen: list[TrainRow]
) -> Iterator[str]:
    """Yield the mistakes of the credit rule, and add rows that it gave to ``seen``."""

    def make_state() -> Any:
        return algorithm.state and StateFactory(algorithm.state, options).blank

    played = play(make_state())
    attempts = [item for item in played if item.kind == "base"]
    stats: list[Mapping[str, float]] = []

    def credit(reward: Rewards) -> Sequence[TrainRow]:
        episodes = [_set_reward(t, reward(t)) if t.kind == "base" else t for t in played]
        result = _assign_credit(algorithm, episodes, options, make_state())
        stats.append(result.stats)
        if algorithm.critic is None:
            return result.rows
        values = [np.zeros(len(row.ids), np.float32) for row in result.rows]
        return algorithm.critic.estimate(result.rows, values, {}, options).rows

    rows = credit(lambda item: item.attempt % 2)
    seen += rows
    if not rows:
        yield "it gives no rows to train on, although half of each group succeeded"
    if any((row.mask & (row.turns < 0)).any() for row in rows):
        yield "masked tokens: a row's mask is True on tokens that the model did not sample"
    again = credit(lambda item: item.attempt % 2)
    if _describe_credit(rows, stats[0]) != _describe_credit(again, stats[1]):
        _warn(
            "credit differs between equal calls; draw from generator(item.env_seed, item.key). "
            + _USE_STATE
        )

    # Each episode is once the only success of its group, and once the only failure.
    gains = []
    for attempt in sorted({item.attempt for item in attempts}):
        keys = [item.key for item in attempts if item.attempt == attempt]
        won, lost = (_mean_advantages(credit(rewards)) for rewards in _win_and_lose(attempt))
        gains += [won.get(key, 0.0) - lost.get(key, 0.0) for key in keys]
    # A control that shuffles rewards has gains of both signs, which cancel.
    if sum(gains) < -0.5 * sum(map(abs, gains)):
        yield "wrong sign: an episode gets a lower advantage when it succeeds than when it fails"

    failed = {item.key for item in attempts if item.attempt == 0}
    cases: dict[str, Rewards] = {
        "all rewards 0": lambda item: 0.0,
        "all rewards 1": lambda item: 1.0,
        "negative rewards": lambda item: -1.0 - item.attempt,
        "a failed episode in each group": lambda t: None if t.key in failed else t.attempt % 2,
        "one finished episode in each group": lambda item: 1.0 if item.key in failed else None,
        "no finished episode": lambda item: None,
    }
    for case, reward in cases.items():
        try:
            with np.errstate(all="ignore"):
                credit(reward)
        except Exception as error:  # foreign code: what it raises is the finding
            yield f"with {case}: {describe_error(error)}"
            return
    rows = credit(cases["a failed episode in each group"])
    if any(row.trajectory_id in failed and row.advantages.any() for row in rows):
        _warn("credit trains on episodes that ended with an error; `rewards_of` leaves them out")
    if _describe_episodes(played) != _describe_episodes(play(make_state())):
        _warn(
            "the program differs between equal calls; draw from generator(context.seed, "
            f"task.group_id). {_USE_STATE}"
        )


def _describe_credit(rows: Sequence[TrainRow], stats: Mapping[str, float]) -> str:
    """Return a text that is the same for equal results of a credit rule."""
    extra = [{name: values.sum() for name, values in row.extra.items()} for row in rows]
    return repr((_mean_advantages(rows), extra, stats))


def _describe_episodes(episodes: Sequence[Trajectory]) -> str:
    """Return a text that is the same for equal results of a program."""
    steps = [(s.action, s.notes, s.prompt_tokens) for item in episodes for s in item.steps]
    return repr(([(item.key, item.env_seed, item.reward) for item in episodes], steps))


def _win_and_lose(attempt: int) -> tuple[Rewards, Rewards]:
    """Return rewards by which only this attempt succeeds, and those by which only it fails."""
    return lambda item: item.attempt == attempt, lambda item: item.attempt != attempt


def _play(
    algorithm: Algorithm, options: Settings, env: str, state: Any = None, step: int = 1
) -> list[Trajectory]:
    """Return the episodes of the algorithm's program, played by a scripted model."""
    context = RolloutContext(
        agent=ZeroShot(ScriptedModel(_REPLIES)),
        make_env=make_env,
        limits=Limits(turns=3),
        seed=0,
        group_size=_GROUP_SIZE,
        options=options,
        step=step,
        state=state,
    )
    tasks = [Task(env, seed, f"check/{seed}") for seed in range(_GROUPS)]
    disabled = logging.root.manager.disable
    logging.disable(logging.WARNING)  # advice about the scripted model is of no use
    try:
        played = sorted(algorithm.program(context, tasks), key=lambda t: (t.group_id, t.attempt))
    except ConfigError as error:
        raise AlgorithmError(f"the program cannot play {env}: {error}. {_OTHER_ENV}") from error
    finally:
        logging.disable(disabled)
    if all(item.status == "failed" for item in played):
        cause = played[0].error if played else "it yields none"
        raise AlgorithmError(f"the program finishes no episode of {env}: {cause}. {_OTHER_ENV}")
    return played


def _set_reward(item: Trajectory, reward: float | None) -> Trajectory:
    """Return the episode with this reward in its last turn; None: as ended by an error."""
    value = float(reward or 0.0)
    steps = [replace(step, reward=0.0, score=0.0) for step in item.steps]
    steps[-1:] = [replace(step, reward=value, score=value) for step in steps[-1:]]
    return replace(
        item,
        steps=tuple(steps),
        reward=value,
        score=value,
        score_norm=max(value, 0.0),
        success=value >= 1,
        status="failed" if reward is None else "ok",
        error="made up by the check" if reward is None else None,
    )


def _mean_advantages(rows: Sequence[TrainRow]) -> dict[str, float]:
    """Return the mean advantage of each episode's trained tokens, by its key."""
    advantages: dict[str, list[float]] = {}
    for row in rows:
        advantages.setdefault(row.trajectory_id, []).extend(row.advantages[row.mask].tolist())
    return {key: sum(values) / max(len(values), 1) for key, values in advantages.items()}


class _Result(NamedTuple):
    """A loss, its stats, and its gradients [B, T] with respect to log-probs and entropies.

    The gradients are 0 off the mask; ``leaks`` is whether a masked token had one.
    """

    value: Tensor
    stats: Mapping[str, Tensor]
    gradient: Tensor
    entropy_gradient: Tensor
    leaks: bool

    def agrees_with(self, other: _Result) -> bool:
        return _is_close(self.value, other.value) and _is_close(self.gradient, other.gradient)


def _check_loss(loss: LossFunction, tokens: Tokens) -> Iterator[str]:
    """Yield the mistakes of a loss."""
    mask = tokens.mask
    on_policy = replace(tokens, old_log_probs=tokens.log_probs, rollout_log_probs=tokens.log_probs)
    zeros = torch.zeros(mask.shape)
    cases = {
        "an ordinary batch": tokens,
        "the ratio 1 of a first update": on_policy,
        "all advantages 0": replace(on_policy, advantages=zeros),
        "tokens of probability 1": replace(tokens, log_probs=zeros, old_log_probs=zeros),
        "very unlikely tokens": replace(tokens, log_probs=keep(zeros - 40.0, mask)),
        "one sampled token": replace(_select(tokens, [1]), totals=Totals(1.0, 1.0, 16.0)),
    }
    for case, batch in cases.items():
        result = _differentiate(loss, batch)
        if not (result.value.isfinite() and result.gradient.isfinite().all()):
            yield f"not finite: with {case}, the loss or its gradient is NaN or infinite"
            if batch is tokens:
                return
            break

    whole = _differentiate(loss, tokens)
    with_junk = _differentiate(loss, _fill_masked(tokens))
    if with_junk.leaks or not with_junk.agrees_with(whole):
        yield (
            "masked tokens: prompts or padding change the loss or get a gradient. Remove them with "
            "keep(values, tokens.mask), also before any mean or sum"
        )
    yield from _check_split(loss, tokens, whole)
    yield from _check_signs(loss, on_policy)


def _check_split(loss: LossFunction, tokens: Tokens, whole: _Result) -> Iterator[str]:
    """Yield a mistake if the losses of micro-batches do not add up to that of the batch."""
    for split in ([[0, 1], [2, 3, 4, 5]], [[row] for row in range(len(_ROWS))]):
        try:
            parts = [_differentiate(loss, _select(tokens, rows)) for rows in split]
        except ConfigError:  # it refuses to be split, so no run gets a wrong result
            return
        gradient = torch.zeros_like(whole.gradient)
        for rows, part in zip(split, parts, strict=True):
            gradient[rows, : part.gradient.shape[1]] = part.gradient
        value = torch.stack([part.value for part in parts]).sum()
        if not whole.agrees_with(whole._replace(value=value, gradient=gradient)):
            yield (
                f"micro-batches: the loss or its gradient depends on the split ({whole.value:.4g} "
                f"in one, {value:.4g} in {len(split)}). Divide by tokens.totals, as `aggregate` "
                "does, and compute statistics of the batch in credit"
            )
            return
    for key, stat in whole.stats.items():
        if not _is_close(stat, torch.stack([p.stats.get(key, 0 * stat) for p in parts]).sum()):
            _warn(f"the stat `{key}` is added up over micro-batches; reduce it with `aggregate`")


def _check_signs(loss: LossFunction, tokens: Tokens) -> Iterator[str]:
    """Yield the terms of a loss whose descent goes the wrong way."""
    mask, advantages = tokens.mask, tokens.advantages

    def gradient(**changes: Any) -> Tensor:
        return _differentiate(loss, replace(tokens, **changes)).gradient

    # The difference leaves out the terms that do not depend on the advantages.
    slope = ((gradient() - gradient(advantages=-advantages)) * advantages).sum()
    if abs(slope) < 1e-7:  # imitation: every sampled token should become more likely
        slope = gradient().sum()
    if slope > 0:
        yield (
            "wrong sign: minimising it makes tokens with a positive advantage less likely. The "
            "policy gradient loss is -advantages * log_probs"
        )
    elif slope == 0:
        yield "its gradient with respect to tokens.log_probs is 0"
    if tokens.reference_log_probs is not None:
        below, above = (keep(tokens.log_probs + shift, mask) for shift in (-0.1, 0.1))
        if (
            gradient(reference_log_probs=below) - gradient(reference_log_probs=above)
        ).sum() < -1e-7:
            yield "wrong sign: the KL term moves the policy away from the reference"
    if _differentiate(loss, tokens).entropy_gradient.sum() > 1e-7:
        yield "wrong sign: the entropy term lowers the entropy"


def _make_tokens(options: Settings, rows: Sequence[TrainRow] = ()) -> Tokens:
    """Return a batch as the learner builds it for these options and rows, a little off-policy."""
    width = max(map(len, _ROWS))
    mask = torch.tensor([[token == "x" for token in row.ljust(width)] for row in _ROWS])
    generator = torch.Generator().manual_seed(0)

    def draw(low: float, high: float) -> Tensor:
        return keep(low + (high - low) * torch.rand(mask.shape, generator=generator), mask)

    log_probs = draw(-3.0, -0.5)
    old = log_probs + draw(-0.4, 0.4)
    imitated = torch.zeros_like(mask)
    if any(row.imitated is not None for row in rows):
        imitated[tuple(zip(*_IMITATED, strict=True))] = True
    names = dict.fromkeys(name for row in rows for name in row.extra)
    return Tokens(
        log_probs=log_probs.masked_fill(imitated, -1.5),
        old_log_probs=old,
        advantages=keep(torch.tensor(_ADVANTAGES)[:, None].expand(mask.shape), mask),
        mask=mask,
        totals=Totals(float(mask.sum()), float(len(_ROWS)), 16.0),
        reference_log_probs=log_probs + draw(-0.4, 0.4) if getattr(options, "beta", 0) else None,
        groups=torch.tensor([0, 0, 0, 1, 1, 1]),
        entropies=draw(0.5, 2.0) if getattr(options, "entropy_coef", 0) else None,
        rollout_log_probs=old,
        extra={name: _copy_values(rows, name, mask) for name in names},
        imitated=imitated,
        imitated_totals=Totals(float(imitated.sum()), float(imitated.any(-1).sum()), 16.0),
    )


def _copy_values(rows: Sequence[TrainRow], name: str, mask: Tensor) -> Tensor:
    """Return [B, T] values that the rows have under ``name`` in ``extra``, on ``mask``."""
    values = np.concatenate([row.extra[name][row.mask] for row in rows if name in row.extra])
    return keep(torch.from_numpy(np.resize(values, mask.shape)).float(), mask)


def _mark_trained(tokens: Tokens) -> Tensor:
    """Return [B, T] True on the tokens that may get a gradient."""
    return tokens.mask if tokens.imitated is None else tokens.mask | tokens.imitated


def _map_tensors(tokens: Tokens, change: Callable[[Tensor], Tensor]) -> dict[str, Any]:
    """Return the changed float tensors [B, T] of a batch, by name."""
    tensors = {name: getattr(tokens, name) for name in (*_PER_TOKEN, "rollout_log_probs")}
    return {name: change(tensor) for name, tensor in tensors.items() if tensor is not None}


def _fill_masked(tokens: Tokens) -> Tokens:
    """Return the batch with arbitrary numbers where the mask is False."""
    generator = torch.Generator().manual_seed(1)

    def fill(tensor: Tensor) -> Tensor:
        junk = -0.5 - torch.rand(tensor.shape, generator=generator)
        return torch.where(_mark_trained(tokens), tensor, junk)

    return replace(tokens, **_map_tensors(tokens, fill))


def _select(tokens: Tokens, rows: list[int]) -> Tokens:
    """Return some rows as a micro-batch, padded to the longest of them."""
    width = max(len(_ROWS[row]) for row in rows)
    tensors = _map_tensors(tokens, lambda tensor: tensor[rows, :width])
    groups = None if tokens.groups is None else tokens.groups[rows]
    imitated = None if tokens.imitated is None else tokens.imitated[rows, :width]
    extra = {name: values[rows, :width] for name, values in tokens.extra.items()}
    mask = tokens.mask[rows, :width]
    return replace(tokens, **tensors, mask=mask, groups=groups, imitated=imitated, extra=extra)


def _differentiate(loss: LossFunction, tokens: Tokens) -> _Result:
    tokens = replace(tokens, **_map_tensors(tokens, torch.clone))
    entropies = torch.zeros(tokens.mask.shape) if tokens.entropies is None else tokens.entropies
    inputs = [tokens.log_probs.requires_grad_(), entropies.requires_grad_()]
    with torch.enable_grad():
        value, stats = loss(tokens)
        gradients = torch.autograd.grad(value, inputs, materialize_grads=True)
    trained = _mark_trained(tokens)
    leaks = any(gradient[~trained].nan_to_num().any() for gradient in gradients)
    gradient, entropy_gradient = (keep(gradient, trained) for gradient in gradients)
    stats = {key: stat.detach() for key, stat in stats.items()}
    return _Result(value.detach(), stats, gradient, entropy_gradient, leaks)


def _is_close(first: Tensor, second: Tensor) -> bool:
    """Return whether two tensors agree up to rounding, measured by their largest entry."""
    scale = max(float(first.abs().max()), float(second.abs().max()))
    return bool((first.double() - second.double()).abs().max() <= 1e-4 * scale + 1e-7)


def _warn(message: str) -> None:
    warnings.warn(message, stacklevel=2)
