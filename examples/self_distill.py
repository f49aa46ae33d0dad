"""GRPO plus gated self-distillation, after the idea of SDAR (arXiv 2605.15155).

The policy scores each of its replies again, with a hint in the prompt: that is the teacher. With
gap_t = log pi(y_t | hint) - log pi(y_t), the loss gains

    -weight 1/N sum_t stop_gradient(sigmoid(steepness gap_t)) log pi(y_t)

The paper's hints are retrieved skills. Here the hint is the command that the game's solver would
play, in the form of advice that `mini` can read.
"""

from dataclasses import replace

import torch

from pz_agents.algorithms import Algorithm, Credit, grpo
from pz_agents.algorithms.credit import group_advantages
from pz_agents.algorithms.losses import Loss, aggregate
from pz_agents.algorithms.rows import rewards_of, rows_of
from pz_agents.algorithms.turns import split_turns
from pz_agents.rollout import single


class Options(grpo.Options):
    weight: float = 0.01  # of self-distillation in the loss
    steepness: float = 5.0  # of the gate
    hint: str = "\nAdvice:\n{command}"


class Noting:
    """Plays as `agent` does, and notes the solver's command at each turn."""

    def __init__(self, agent):
        self.agent, self.end = agent, agent.end

    def act(self, turns):
        actions = []
        for turn, action in zip(turns, self.agent.act(turns), strict=True):
            notes = {**action.notes, "solver": turn.episode.env.teacher_action()}
            actions.append(replace(action, notes=notes))
        return actions


def program(context, tasks):
    return single(replace(context, agent=Noting(context.agent)), tasks)


def credit(trajectories, options, context):
    def hint(item, turn):
        command = item.steps[turn].notes["solver"]
        return options.hint.format(command=command) if command else ""

    finished = [item for item in split_turns(trajectories) if item.status == "ok"]
    groups = [item.group_id for item in finished]
    advantages = group_advantages(rewards_of(finished), groups, scale=options.scale)
    teachers = context.log_probs(finished, hint)
    rows = []  # groups with equal rewards stay, since they have a teacher
    for item, advantage, teacher in zip(finished, advantages.values, teachers, strict=True):
        rows += rows_of(item, advantage, extra={"teacher": teacher})
    return Credit(rows, {"usable_groups": advantages.usable})


def loss(tokens, options):
    def mean(values):
        return aggregate(values, tokens.mask, "token_mean", tokens.totals)

    value, stats = grpo.loss(tokens, options)
    gate = torch.sigmoid(options.steepness * (tokens.extra["teacher"] - tokens.log_probs)).detach()
    distillation = mean(-gate * tokens.log_probs)
    return Loss(value + options.weight * distillation, {**stats, "gate": mean(gate)})


SELF_DISTILL = Algorithm(program, credit, loss, Options())
