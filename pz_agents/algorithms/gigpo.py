r"""Group-in-group policy optimisation (Feng et al., GiGPO, arXiv 2505.10978, 2025).

GRPO with credit for single turns, and still without a critic. A task is tried G times, and each
token of turn t of rollout i has the advantage

    A = A_E + omega A_S

A_E compares the rollout's reward with its group's, as in GRPO. A_S compares turns: all those of the
group's rollouts that began in the same state, by the discounted return from there,

    R_t = sum_k gamma^k r_{t+k}        A_S = (R_t - mean) / (std + 1e-4)

with the mean and the deviation over these turns. A state that was met once has A_S = 0. So a good
move in a lost game is told from the bad ones, and where all rollouts win, the quick ways from the
slow ones. The loss is GRPO's; rollouts whose advantages are all 0 are left out.

The paper takes states for equal where their observations are the same text. Here the environment
says which state it is in (``TextEnv.state_key``), and each turn keeps a hash of that in its notes,
so that it goes wherever episodes go. Turns without one are told apart by their observations.

The settings ``anchor_states=observations`` and ``advantages_over=turns`` give the authors' code.
"""

import hashlib
import logging
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import zip_longest
from typing import Literal
from weakref import WeakSet

import numpy as np
import pydantic
from numpy.typing import NDArray

from pz_agents.algorithms import Algorithm, Credit, grpo
from pz_agents.algorithms.credit import STD_EPSILON, group_advantages
from pz_agents.algorithms.rows import rewards_of, rows_of
from pz_agents.algorithms.turns import (
    TURN_EPSILON,
    compares_turns,
    rows_by_turn,
    turn_advantages,
    turn_returns,
)
from pz_agents.prompting.agents import ZeroShot
from pz_agents.protocols import Agent, EndsEpisodes, StartsEpisodes
from pz_agents.rollout.programs import RolloutContext, Task, single
from pz_agents.types import Action, Step, Trajectory, Turn

_logger = logging.getLogger(__name__)
_warned: WeakSet[ZeroShot] = WeakSet()  # the agents of runs that were warned of a penalty


class Options(grpo.ClipOptions):
    """What can be changed about GiGPO, beside the policy loss."""

    gamma: float = pydantic.Field(default=0.95, ge=0, le=1)
    """Discount per turn."""

    omega: float = pydantic.Field(default=1.0, ge=0)
    """Weight of the turns' advantages beside the rollout's; 0 is GRPO."""

    scale: Literal["group", "none"] = "group"
    """Divide both advantages by their group's standard deviation, or not."""

    invalid_penalty: float = pydantic.Field(default=0.0, ge=0)
    """Penalty on the return R_t of a turn with an invalid action. Other turns keep their returns.
    It gives a learning signal on tasks that no rollout solves. As in the authors' code, it is
    subtracted before standardising: there it counts as much as a win, unless `scale` is none."""

    revisit_penalty: float = pydantic.Field(default=0.0, ge=0)
    """Penalty on the return of a turn that leads to a state visited before. A refused action is
    such a turn. With `invalid_penalty` alone, the model learns to walk in circles."""


class StateRecorder:
    """Plays as ``agent`` does and notes the state that each of its turns began in."""

    _interleaves, _wraps = True, "_agent"

    def __init__(self, agent: Agent) -> None:
        self._agent = agent
        self.needs_admissible_commands = getattr(agent, "needs_admissible_commands", False)
        if isinstance(agent, StartsEpisodes):
            self.start = agent.start
        if isinstance(agent, EndsEpisodes):
            self.end = agent.end

    def act(self, turns: Sequence[Turn]) -> list[Action | str]:
        """Return the agent's actions, each with ``state`` in its notes."""
        answers = self._agent.act(turns)
        return [
            _with_state(answer, turn) if isinstance(answer, Action) else answer
            for turn, answer in zip(turns, answers, strict=True)
        ]


def program(context: RolloutContext, tasks: Sequence[Task]) -> Iterator[Trajectory]:
    """Play ``group_size`` episodes of each task, with the state of each turn in its notes."""
    options = context.options
    if isinstance(options, Options) and options.scale == "group":
        _warn_of_penalties(context.agent, options)
    return single(replace(context, agent=StateRecorder(context.agent)), tasks)


def _warn_of_penalties(agent: Agent, options: Options) -> None:
    names = [name for name in ("invalid_penalty", "revisit_penalty") if getattr(options, name)]
    if names and isinstance(agent, ZeroShot) and agent not in _warned:
        _warned.add(agent)
        _logger.warning(
            "gigpo standardises returns after it subtracts `%s`. Where no rollout wins, a penalty "
            "of any size then counts as much as a win, and the model may learn to avoid risky "
            "commands and lose. To keep the penalty's size: --set options.scale=none",
            "` and `".join(names),
        )


def credit(trajectories: Sequence[Trajectory], options: Options) -> Credit:
    """Give the tokens of every turn their rollout's advantage and their turn's."""
    turns = [(item, step) for item in trajectories for step in item.steps]
    returns = turn_returns(trajectories, options.gamma)
    refused = np.array([step.format_error or not step.valid for _, step in turns], np.bool_)
    back = np.array([again for item in trajectories for again in _revisits(item.steps)], np.bool_)
    returns = returns - options.invalid_penalty * refused
    returns = returns - options.revisit_penalty * (refused | back)
    states = [f"{item.group_id} {state_of(step)}" for item, step in turns]
    return credit_by_state(trajectories, returns, states, options.omega, options.scale)


def credit_by_state(
    trajectories: Sequence[Trajectory],
    returns: NDArray[np.float64],
    states: Sequence[str],
    omega: float,
    scale: Literal["group", "none"],
    epsilon: float = STD_EPSILON,
) -> Credit:
    """Add to each rollout's advantage ``omega`` times that of each turn among those of its state.

    ``returns`` [T] and ``states`` [T] are of the turns of all rollouts, in order. ``epsilon`` is
    added to the deviation of a state's returns.
    """
    if compares_turns(trajectories):
        return _credit_over_turns(trajectories, returns, states, omega, scale)
    groups = [item.group_id for item in trajectories]
    rollouts = group_advantages(rewards_of(trajectories), groups, scale=scale)
    compared = group_advantages(returns, states, scale=scale, epsilon=epsilon)
    rows, usable, first = [], set(), 0
    for item, value, used in zip(trajectories, rollouts.values, rollouts.used, strict=True):
        of_turns = omega * compared.values[first : first + len(item.steps)]
        first += len(item.steps)
        if used or of_turns.any():
            usable.add(item.group_id)
            rows += rows_of(item, value + of_turns)
    stats = {
        "groups": rollouts.groups,
        "usable_groups": len(usable),
        "compared_turns": float(compared.used.sum()) / max(len(states), 1),
    }
    return Credit(rows, stats)


def _credit_over_turns(
    trajectories: Sequence[Trajectory],
    returns: NDArray[np.float64],
    states: Sequence[str],
    omega: float,
    scale: Literal["group", "none"],
) -> Credit:
    """Do what ``credit_by_state`` does, with A_E over the group's turns, and train every turn."""
    in_group = turn_advantages(trajectories, scale)
    in_state = group_advantages(returns, states, scale=scale, epsilon=TURN_EPSILON)
    rows = rows_by_turn(trajectories, in_group.values + omega * in_state.values)
    stats = {
        "groups": in_group.groups,
        "usable_groups": len({row.group_id for row in rows if row.advantages.any()}),
        "compared_turns": float(in_state.used.sum()) / max(len(states), 1),
    }
    return Credit(rows, stats)


def _revisits(steps: Sequence[Step]) -> Iterator[bool]:
    """Yield for each turn whether it leads to a state that the rollout has been in.

    Where the last turn leads is not recorded: it counts if it repeats a turn in the same state.
    """
    taken: dict[str, set[str]] = {}
    for step, following in zip_longest(steps, steps[1:]):
        actions = taken.setdefault(state_of(step), set())
        yield step.action in actions if following is None else state_of(following) in taken
        actions.add(step.action)


def _with_state(action: Action, turn: Turn) -> Action:
    if turn.episode.env is None:
        return action
    return replace(action, notes={**action.notes, "state": _hash(turn.episode.env.state_key())})


def state_of(step: Step) -> str:
    """Return the hash of the state that a turn began in, or else of its observation."""
    if step.notes.get("anchor_states") == "observations":
        return _hash(step.observation)
    return str(step.notes.get("state") or _hash(step.observation))


def _hash(text: str) -> str:
    return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()


GIGPO = Algorithm(program=program, credit=credit, loss=grpo.loss, defaults=Options())
