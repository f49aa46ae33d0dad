"""Samples ``priorzero-ppo``'s replies to states, and tries each in the true game.

A state is found again by what led there: the episode's seed and its commands, checked against what
was seen. From its snapshot each distinct command is tried once (where the engine takes no snapshot,
the state is played again). What comes of a reply depends on the state, its seed and the weights,
and on nothing else that is tried beside it, wherever that happens.
"""

import logging
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from pz_agents.acting.returns import learned_reward
from pz_agents.acting.root_prior import PriorInput
from pz_agents.models._choices import Choices
from pz_agents.models.protocol import (
    Completion,
    GenerateRequest,
    LanguageModel,
    training_sample,
)
from pz_agents.priorzero.ppo.prompts import Answer, make_answer_prior
from pz_agents.priorzero.ppo.settings import PpoSettings, RewardSettings
from pz_agents.types import Ids, Step, Trajectory
from pz_envs import catalog
from pz_envs.errors import ConfigError, DataError, EnvError, PzError
from pz_envs.textenv import Info, TextEnv, known_commands

_logger = logging.getLogger(__name__)


def reward_terms(answer: Answer, outcome: Outcome, rewards: RewardSettings) -> dict[str, float]:
    """Return what a reply is paid, by term; its reward is their sum."""
    terms = {
        "reward_score_gain": rewards.score_gain if outcome.gain > 0 else 0.0,
        "reward_valid": rewards.valid if outcome.valid else rewards.invalid,
        "reward_format": rewards.format if answer.well_formed else 0.0,
    }
    if rewards.task_return:
        terms["reward_task_return"] = rewards.task_return * outcome.task_return
    return terms


@dataclass(frozen=True, slots=True, eq=False)
class State:
    """A state to sample replies to.

    key: of its group. before: the commands that lead there from the seed's start. seen: what the
    game then says. commands: its admissible ones. seeds: one a reply. replies: each command as the
    prior writes it; empty: as it is. shares: the search's policy over the commands.
    prior_input: the state as the prior sees it, for playing on.
    """

    key: str
    env: str
    env_seed: int
    before: tuple[str, ...]
    seen: str
    commands: tuple[str, ...]
    prompt: str
    prompt_ids: Ids
    seeds: tuple[int, ...]
    replies: tuple[str, ...] = ()
    shares: tuple[float, ...] = ()
    prior_input: PriorInput | None = None


class Outcome(NamedTuple):
    """What came of a command: what was seen, the gain in score, and the environment's info.

    It is ``valid`` if the game lists it, or says so. Many games never say otherwise, so unless the
    search had that command, it must also have changed the state or the score.
    """

    observation: str
    gain: float
    info: Info
    terminated: bool
    valid: bool = False
    task_return: float = 0.0


class Trials:
    """Samples replies to prompts of states, and tries each command in the true game.

    Args:
        model: samples, with whatever its weights are now.

    Attributes:
        prior: writes the states' prompts and reads the replies.
        turns: played so far in tries, not counting the way back to their states.
        sampled_tokens: of the replies in these tries.
    """

    def __init__(self, settings: PpoSettings, model: LanguageModel) -> None:
        self._settings, self._model = settings, model
        self.prior = make_answer_prior(model, settings)
        self._envs: dict[str, TextEnv] = {}
        self.turns = 0
        self.sampled_tokens = 0

    def play(self, states: Sequence[State]) -> list[Trajectory]:
        """Return an episode of one turn for each seed of each state, in order.

        A state that cannot be reached again, or whose game breaks, gives failed episodes.
        """
        requests = [
            self._request(
                state.prompt_ids, seed, self._settings.llm_temperature, self._choices(state)
            )
            for state in states
            for seed in state.seeds
        ]
        replies = iter(self._generate(requests))
        played: list[Trajectory] = []
        for state in states:
            played += self._try_replies(state, [next(replies) for _ in state.seeds])
        return played

    def close(self) -> None:
        """Close the environments."""
        while self._envs:
            self._envs.popitem()[1].close()

    def _generate(self, requests: Sequence[GenerateRequest]) -> Sequence[Completion]:
        replies = self._model.generate(requests)
        self.sampled_tokens += sum(len(reply.token_ids) for reply in replies)
        return replies

    def _request(
        self, prompt: Ids, seed: int, temperature: float, choices: Choices
    ) -> GenerateRequest:
        return GenerateRequest(
            prompt,
            min(self.prior.reply_tokens, self._model.max_context - len(prompt)),
            seed,
            temperature=temperature,
            stops=self.prior.stops,
            stops_anywhere=True,
            choices=choices,
        )

    def _choices(self, state: State) -> Choices:
        return self.prior.choices(state.replies or state.commands)

    def _try_replies(self, state: State, replies: Sequence[Completion]) -> list[Trajectory]:
        texts = [self._model.decode(reply.token_ids) for reply in replies]
        answers = [self.prior.read(text, state.commands) for text in texts]
        commands = dict.fromkeys(answer.command for answer in answers if answer.command)
        try:
            outcomes = self._outcomes(state, [command for command in commands if command])
        except ConfigError, DataError:
            raise
        except PzError as error:
            _logger.warning("%s cannot be tried: %s", state.key, error)
            if state.env in self._envs:
                self._envs.pop(state.env).close()
            reason = f"{type(error).__name__}: {error}"
            return [_episode(state, number, error=reason) for number in range(len(replies))]
        episodes = []
        temperature, choices = self._settings.llm_temperature, self._choices(state)
        for number, (reply, text, answer) in enumerate(zip(replies, texts, answers, strict=True)):
            outcome = outcomes[answer.command]
            terms = reward_terms(answer, outcome, self._settings.rewards)
            if weight := self._settings.rewards.search:
                shares = dict(zip(state.commands, state.shares, strict=True))
                terms["reward_search"] = weight * shares.get(answer.command or "", 0.0)
            step = Step(
                observation=state.prompt,
                action=text,
                reward=sum(terms.values()),
                score=float(outcome.info["score"]),
                valid=outcome.valid,
                format_error=not answer.well_formed,
                sample=training_sample(state.prompt_ids, reply, temperature, choices),
                notes={
                    "command": answer.command or "",
                    "commands": list(state.commands),
                    "gain": outcome.gain,
                    **terms,
                },
            )
            cut = reply.finish == "length"
            episodes.append(_episode(state, number, step, outcome, cut=cut))
        return episodes

    def _outcomes(self, state: State, commands: Sequence[str]) -> dict[str | None, Outcome]:
        """Try each command from the state; under None is the state itself."""
        if state.env not in self._envs:
            kwargs = dict(self._settings.env_kwargs)
            if self._settings.rewards.task_return:  # the later turns need their lists
                kwargs.setdefault("admissible_commands", True)
            self._envs[state.env] = catalog.make_env(state.env, purpose="train", **kwargs)
        env = self._envs[state.env]
        seen, info = _reach(env, state)
        saved = env.snapshot() if env.can_snapshot and commands else None
        outcomes: dict[str | None, Outcome] = {None: Outcome(seen, 0.0, info, False)}
        listed = set(map(str.casefold, info["admissible_commands"] or ()))
        searched, key = set(map(str.casefold, state.commands)), env.state_key()
        for number, command in enumerate(commands):
            if number and saved is not None:
                env.restore(saved)
            elif number:
                _reach(env, state)
            observation, reward, terminated, truncated, after = env.step(command)
            self.turns += 1
            gain = self._earn(reward, after["score"] - info["score"])
            counts = command.casefold() in searched or gain != 0 or env.state_key() != key
            valid = command.casefold() in listed or (bool(after["valid"]) and counts)
            outcome = Outcome(observation, gain, after, terminated, valid)
            if self._settings.rewards.task_return and state.prior_input:
                if not (terminated or truncated):
                    gain += self._play_on(env, state.prior_input, command, outcome)
                outcome = outcome._replace(task_return=gain / (after["max_score"] or 1.0))
            outcomes[command] = outcome
        # Where returns are negative, a reply without a command must not be the best.
        lowest = min(outcome.task_return for outcome in outcomes.values())
        outcomes[None] = outcomes[None]._replace(task_return=lowest)
        return outcomes

    def _earn(self, reward: float, score_gain: float) -> float:
        """Return a turn's gain as `learns_from` means it."""
        if self._settings.learns_from == "reward":
            return learned_reward(reward, score_gain)
        return float(score_gain)

    def _play_on(
        self, env: TextEnv, prior_input: PriorInput, command: str, outcome: Outcome
    ) -> float:
        """Play greedily from the ``outcome`` of ``command``; return the later, discounted gains."""
        total = 0.0
        for turn in range(1, self._settings.max_turns - prior_input.turn):
            prior_input = _advance(
                prior_input, command, outcome, self._settings.prior_settings.history
            )
            command = self._choose_greedily(prior_input)
            if not command:
                break
            observation, reward, terminated, truncated, info = env.step(command)
            self.turns += 1
            gain = self._earn(reward, info["score"] - outcome.info["score"])
            outcome = Outcome(observation, gain, info, terminated)
            total += self._settings.learner.discount**turn * outcome.gain
            if terminated or truncated:
                break
        return total

    def _choose_greedily(self, prior_input: PriorInput) -> str:
        """Return the command of the model's greedy reply; empty if that has none."""
        choices = self.prior.choices(self.prior.replies(prior_input))
        request = self._request(self.prior.prompt(prior_input)[1], 0, 0.0, choices)
        [reply] = self._generate([replace(request, goes_on=True)])
        return (
            self.prior.read(self._model.decode(reply.token_ids), prior_input.commands).command or ""
        )


def _advance(prior_input: PriorInput, command: str, outcome: Outcome, history: int) -> PriorInput:
    """Return the state after ``command``, with up to ``history`` past turns."""
    first = max(len(prior_input.history) + 1 - history, 0)
    return replace(
        prior_input,
        observation=outcome.observation,
        commands=tuple(dict.fromkeys(known_commands(outcome.info) or ())),
        history=(*prior_input.history, (prior_input.observation, command, outcome.gain))[first:],
        past_lists=(*prior_input.past_lists, prior_input.commands)[first:],
        turn=prior_input.turn + 1,
    )


def _reach(env: TextEnv, state: State) -> tuple[str, Info]:
    """Play the commands that lead to a state; returns its observation and info."""
    seen, info = env.reset(seed=state.env_seed)
    for command in state.before:
        seen, _, _, _, info = env.step(command)
    if seen.strip() != state.seen.strip():
        raise EnvError(
            f"{state.env}, seed {state.env_seed}: after the same {len(state.before)} commands "
            f"the game says {seen.strip()[:80]!r} and not {state.seen.strip()[:80]!r}"
        )
    return seen, info


def _episode(
    state: State,
    number: int,
    step: Step | None = None,
    outcome: Outcome | None = None,
    *,
    cut: bool = False,
    error: str | None = None,
) -> Trajectory:
    """Return the episode of a state's reply ``number``; a failed one has an error alone."""
    info = outcome.info if outcome else {}
    return Trajectory(
        key=f"{state.key}/{number}",
        env_id=state.env,
        env_seed=state.env_seed,
        task_id=str(info.get("task_id", "")),
        group_id=state.key,
        attempt=number,
        steps=(step,) if step else (),
        final_observation=outcome.observation if outcome else "",
        reward=step.reward if step else 0.0,
        score=float(info.get("score", 0.0)),
        max_score=float(info.get("max_score", 0.0)),
        score_norm=float(info.get("score_norm", 0.0)),
        success=bool(info.get("success")),
        terminated=outcome is not None and outcome.terminated,
        truncated="tokens" if cut else "",
        status="failed" if error else "ok",
        error=error,
        failure="environment" if error else "",
    )
