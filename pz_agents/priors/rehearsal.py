"""Adds the prompts of a search's prior to ``plan --rehearse``.

One episode is played until the prior's history is full. Each state's prompt is written by the run's
own prior, with the real tokenizer; without a list, it is the prompt that asks for commands. Nothing
is searched or scored.
"""

import contextlib
import copy
import functools
import json
import statistics
import sys
from dataclasses import replace
from typing import Any

from pz_agents.acting.root_prior import GameKind, PriorInput
from pz_agents.learner.memory import PromptTokens
from pz_agents.learner.workload import find_workload
from pz_agents.llm_rl.rehearsal import Rehearser
from pz_agents.llm_rl.rehearsal_report import Problem, Rehearsal
from pz_agents.priors.language import LanguagePrior
from pz_envs.catalog import make_env
from pz_envs.errors import PzError
from pz_envs.seeding import generator

_MOST_COMMANDS = 500
"""Commands of a state from which scoring them takes most of a run's time."""


class PriorRehearser(Rehearser):
    """Rehearses any run, and measures the prompts of a prior that scores commands."""

    def probe_method(self, settings: Any) -> Rehearsal:
        """Return the probe of the games, with the tokens of whole prompts in the first game."""
        rehearsal = super().probe_method(settings)
        if rehearsal.problems or getattr(settings, "language", None) is None:
            return rehearsal
        if find_workload(settings) is None or settings.prior_settings.kind == "auto":
            return rehearsal.add("The prompts of this kind of prior are not rehearsed")
        model, _, remarks = self.find_stand_in(settings.prior_settings.model)
        if model is None:
            return rehearsal.add(*remarks)
        unlimited = copy.copy(model)
        unlimited.max_context = sys.maxsize
        turns = min(settings.prior_settings.history + 1, settings.max_turns)
        try:
            states = _play(settings.env, json.dumps(dict(settings.env_kwargs)), turns)
            priors = (settings.prior(model), settings.prior(unlimited))
            lengths, uncut = ([_count_tokens(prior, state) for state in states] for prior in priors)
        except PzError as error:
            return rehearsal.add(*remarks, Problem.of_error(str(error)))
        if (most := max(len(state.commands) for state in states)) > _MOST_COMMANDS:
            text = f"The prior scores up to {most:,} commands a turn"
            remarks = [*remarks, Problem(text, "--set env_kwargs.admissible_commands=false")]
        return Rehearsal(
            games=1,
            turns=len(states),
            tokens=PromptTokens(lengths[0], round(statistics.fmean(lengths[1:] or lengths))),
            most_tokens=PromptTokens(max(lengths), 0),
            overflows=sum(shown < whole for shown, whole in zip(lengths, uncut, strict=True)),
            longest_row=max(lengths),
        ).add(*remarks)


def _count_tokens(prior: LanguagePrior, state: PriorInput) -> int:
    return len(prior._ask(state) if state.commands else prior._request_proposal(state).prompt_ids)


@functools.lru_cache(maxsize=8)
def _play(env_id: str, env_kwargs: str, turns: int) -> list[PriorInput]:
    """Return the states of an episode of the expert, or of random play where there is none."""
    kwargs = {"admissible_commands": True, **json.loads(env_kwargs)}
    rng, states = generator(0), []
    with contextlib.closing(make_env(env_id, purpose="train", **kwargs)) as env:
        observation, info = env.reset(seed=0, options={"expert": True})
        state = PriorInput("", info["instruction"], (), game=GameKind(env.family, env.reply_tag))
        for turn in range(turns):
            commands = tuple(info["admissible_commands"] or ())
            state = replace(state, observation=observation, commands=commands, turn=turn)
            states.append(state)
            command = env.expert_action()
            if not command:
                command = commands[rng.integers(len(commands))] if commands else "look"
            observation, reward, terminated, truncated, info = env.step(command)
            if terminated or truncated:
                break
            history = (*state.history, (state.observation, command, reward))
            state = replace(state, history=history, past_lists=(*state.past_lists, commands))
    return states
