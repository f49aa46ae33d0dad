"""What an episode is paid for other than by its environment: a function, a reward model, or both.

A function is found by import path and called with the texts of all episodes of a step; a reward
model is a transformers sequence classifier with one label. Their sum stands in the place of the
environment's reward, unless ``env_reward`` says how much of that is to stay, and is paid on the
last turn. A program that chooses by reward while it plays (dapo's refills, raft's marks) chooses
by the environment's.
"""

import inspect
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn.utils.rnn import pad_sequence

from pz_agents._event_loop import wait_for
from pz_agents.errors import AgentError
from pz_agents.learner.batching import micro_batches
from pz_agents.learner.critic import classifier_folder
from pz_agents.models.chat.tokenizer import ChatTemplate
from pz_agents.models.network.architecture import context_of, vocabulary_of
from pz_agents.models.protocol import ChatModel, Message
from pz_agents.models.transformers import TransformersModel, choose_device
from pz_agents.models.weights.classifiers import find_tokenizer_folder, read_classifier
from pz_agents.sdk.recording import all_samples
from pz_agents.sdk.tools import ENVIRONMENT
from pz_agents.training.settings import TrainSettings
from pz_agents.training.user_functions import load_function
from pz_agents.types import Trajectory
from pz_envs._arguments import read_signature
from pz_envs._records.columns import normalize_name

_NO_ENVIRONMENTS = (
    ". Unlike TRL, pz pays after the environments are closed. Take `trajectories`, which have each "
    "episode's reward, score and steps"
)

Columns = Callable[[Trajectory], Mapping[str, Any]]


class Rewards:
    """Pays episodes by the settings' function and reward model.

    Raises:
        AgentError: there is no such function.
        WrongModelError: there is no such reward model.
    """

    def __init__(self, settings: TrainSettings, policy: TransformersModel) -> None:
        self._policy = policy
        # Another agent may turn its replies into something else, and that is what is judged.
        self._reads_actions = getattr(settings, "agent", "zeroshot") != "zeroshot"
        self._own = 0.0 if settings.env_reward is None else settings.env_reward
        self._function = (
            load_function(settings.reward_function) if settings.reward_function else None
        )
        self._model = None
        if settings.reward_model:
            folder = classifier_folder(settings.reward_model, "reward_model")
            self._model = RewardModel(
                folder, choose_device(folder), settings.max_tokens_per_microbatch
            )

    def __call__(
        self, played: Sequence[Trajectory], columns: Columns | None = None
    ) -> list[Trajectory]:
        """Return the episodes, paid; one without a finite reward counts as failed.

        Args:
            played: episodes, failed ones too.
            columns: gives an episode's row of its data set; None for games.

        Raises:
            AgentError: the function failed, or gave something else than rewards.
        """
        kept = [item for item in played if item.steps]
        talks = [self._talk(item) for item in kept]
        values: list[float | None] = [0.0] * len(kept)
        if self._function is not None:
            values = self._call_function(kept, talks, columns)
        if self._model is not None and kept:
            scores = self._model.scores(list(map(_with_system_text, kept, talks)))
            values = [
                None if value is None else value + score
                for value, score in zip(values, scores, strict=True)
            ]
        paid = iter(values)
        return [_pay(item, next(paid), self._own) if item.steps else item for item in played]

    def _talk(self, item: Trajectory) -> list[Message]:
        """Return what was said: observations as the user's, replies as they were sampled."""
        talk: list[Message] = []
        for step in item.steps:
            reply = step.action
            if step.sample is not None and not self._reads_actions:
                reply = self._policy.decode(step.sample.token_ids)
                if isinstance(self._policy, ChatModel):  # adds a thought that the prompt opened
                    reply = self._policy.reply_text(step.sample.prompt_ids, reply)
            talk.append({"role": "user", "content": step.observation})
            talk.append({"role": "assistant", "content": reply})
        return talk

    def _call_function(
        self,
        played: Sequence[Trajectory],
        talks: Sequence[Sequence[Message]],
        columns: Columns | None,
    ) -> list[float | None]:
        assert self._function is not None
        columns_by_name: dict[str, Any] = {
            "prompts": [talk[0]["content"] for talk in talks],
            "completions": [
                "\n".join(message["content"] for message in talk if message["role"] == "assistant")
                for talk in talks
            ],
            "completion_ids": [
                [int(id_) for sample in all_samples(item) for id_ in sample.token_ids]
                for item in played
            ],
            "trajectories": list(played),
        }
        states = [item.steps[-1].notes.get(ENVIRONMENT) for item in played]
        if any(state is not None for state in states):
            columns_by_name["environments"] = [SimpleNamespace(**state or {}) for state in states]
        rows = [columns(item) if columns else {} for item in played]
        # A column `Final Answer` is also given as `final_answer`, which a parameter can be called.
        rows = [{normalize_name(name): row[name] for name in row} | dict(row) for row in rows]
        for name in sorted({name for row in rows for name in row} - columns_by_name.keys()):
            columns_by_name[name] = [row.get(name) for row in rows]
        return call_rewards(self._function, columns_by_name)


def _with_system_text(item: Trajectory, talk: list[Message]) -> list[Message]:
    return [{"role": "system", "content": item.instruction}, *talk] if item.instruction else talk


class RewardModel:
    """A sequence classifier that gives a conversation one score.

    ``folder`` holds it with its tokenizer; ``budget`` is the most tokens that go through it
    together, padding included.

    Raises:
        WrongModelError: the folder holds no such model.
    """

    def __init__(self, folder: Path, device: torch.device, budget: int = 8192) -> None:
        from transformers import AutoTokenizer

        self.network = read_classifier(folder, needs_head=True).to(device).requires_grad_(False)
        self.network.config.use_cache = False
        source = find_tokenizer_folder(folder) or folder
        self._tokenizer: Any = AutoTokenizer.from_pretrained(source, local_files_only=True)
        has_template = bool(self._tokenizer.chat_template)
        self._template = ChatTemplate(self._tokenizer, str(folder)) if has_template else None
        self._device = device
        self._budget = budget
        self._longest = context_of(self.network.config, self._tokenizer)

    @torch.no_grad()
    def scores(self, talks: Sequence[Sequence[Message]]) -> list[float]:
        """Return transformers' score of each conversation; what is too long loses its start.

        A decoder is read at the last token that is no padding, which may precede its end token.
        """
        rows = [torch.from_numpy(self._ids(talk)[-self._longest :]) for talk in talks]
        scores = [0.0] * len(rows)
        padding = self.network.config.get_text_config().pad_token_id
        can_pad = padding is not None and 0 <= padding < vocabulary_of(self.network)
        parts = micro_batches([len(row) for row in rows], self._budget)
        for part in parts if can_pad else np.arange(len(rows))[:, None]:
            chosen = [rows[index] for index in part]
            ids = pad_sequence(chosen, batch_first=True, padding_value=padding or 0)
            mask = pad_sequence([*map(torch.ones_like, chosen)], batch_first=True)
            output = self.network(ids.to(self._device), attention_mask=mask.to(self._device))
            values = output.logits.float().squeeze(-1)
            for index, score in zip(part, values.tolist(), strict=True):
                scores[index] = score
        return scores

    def _ids(self, talk: Sequence[Message]) -> NDArray[np.int64]:
        if self._template is not None:
            return np.asarray(self._template.encode(self._template.write(talk)), np.int64)
        text = "\n".join(message["content"] for message in talk)
        return np.asarray(self._tokenizer.encode(text, verbose=False), np.int64)


def call_rewards(function: Callable[..., Any], given: Mapping[str, Any]) -> list[float | None]:
    """Return what a reward function gives, one a completion; None where it has no answer.

    It is called with the keywords it takes, all of them where it takes any (``**columns``), and
    may be asynchronous. It may return a list, an array or a tensor. An item may be a dictionary
    with the number under ``reward`` or ``score``.

    Raises:
        AgentError: it raised, or did not give one number or None a completion.
    """
    count = len(given["completions"])
    name = getattr(function, "__name__", repr(function))
    parameters = read_signature(function).parameters.values()
    if not any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters):
        names = {parameter.name for parameter in parameters}
        given = {key: value for key, value in given.items() if key in names}
    try:
        answer = function(**given)
        if inspect.isawaitable(answer):
            answer = wait_for(answer)
    except Exception as error:  # foreign code: whatever it raises, there are no rewards
        hint = _NO_ENVIRONMENTS if "'environments'" in str(error) else ""
        raise AgentError(
            f"the reward function {name} raised {type(error).__name__}: {error}{hint}"
        ) from error
    values = answer.tolist() if hasattr(answer, "tolist") else answer
    try:
        if isinstance(values, Sequence) and not isinstance(values, str) and len(values) == count:
            return [_read_reward(value) for value in values]
    except TypeError, ValueError, RuntimeError:  # the last is torch's, for several numbers
        pass
    raise AgentError(
        f"the reward function {name} must return {count} numbers, one a completion; got "
        f"{answer!r:.200}. An item may also be None, or a dictionary with the key `reward`"
    )


def _read_reward(value: Any) -> float | None:
    if isinstance(value, Mapping):
        value = value.get("reward", value.get("score", value))
    if isinstance(value, list) and len(value) == 1:  # a row of a model's output [N, 1]
        value = value[0]
    return None if value is None else float(value)


def _pay(item: Trajectory, value: float | None, own: float) -> Trajectory:
    """Return an episode with ``value`` added to ``own`` times what its environment paid."""
    if value is None or not math.isfinite(value):
        error = (
            "the reward function has no reward for it (None)"
            if value is None
            else f"the reward function or reward model gave {value}; it must be a finite number"
        )
        if item.status != "ok":
            return item
        return replace(item, status="failed", error=error, failure="reward", reward=0.0)
    steps = [replace(step, reward=own * step.reward) for step in item.steps]
    steps[-1] = replace(steps[-1], reward=steps[-1].reward + value)
    return replace(item, steps=tuple(steps), reward=own * item.reward + value)
