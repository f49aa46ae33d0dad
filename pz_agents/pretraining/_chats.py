"""Turns an expert's episodes into chats that teach playing, reporting and following advice.

Chats have the form of the prompt template ``brief``: the instruction as the system message, then
observations and bare commands.
"""

import inspect
import re
from collections.abc import Mapping
from contextlib import closing
from typing import Any

import numpy as np

from pz_agents.policy_records.trained_tasks import task_key
from pz_agents.pretraining._recipe import Demonstrations
from pz_agents.pretraining._teachers import TEACHERS
from pz_agents.prompting import _short_report
from pz_agents.sdk.loading import _is_plain, load_object
from pz_envs.catalog import make_env
from pz_envs.demos import Teacher, play_demo
from pz_envs.errors import ConfigError, DataError
from pz_envs.replies import parse_reply

Chat = list[dict[str, Any]]
"""Messages with ``role`` and ``content``; a reply with ``loss: False`` is context only."""

_REPORTS_WITHOUT_MISTAKE = 0.1
"""Share of the flawless episodes that end with a report; every other episode does."""
_TRIES_FOR_ANOTHER_COMMAND = 8


def play_chats(
    source: Demonstrations,
    advice: float,
    random: np.random.Generator,
    tasks: set[str] | None = None,
    is_scored: bool = False,
) -> list[Chat]:
    """Let the expert play the episodes of ``source``, and return them as chats.

    Args:
        source: the environment and how many episodes.
        advice: chance that a turn shows the expert's command as advice.
        random: decides the advice, the reports and what a teacher draws.
        tasks: gets the key of each task that is played; see ``trained_tasks``.
        is_scored: whether reports have the form `scored`, not `short`.

    Raises:
        ConfigError: the teacher is no function of the observation and info.
        DataError: the environment has no expert.
    """
    chats = []
    teacher = _Tutor(_load_teacher(source.teacher), random, is_scored) if source.teacher else None
    with closing(make_env(source.env, purpose="train", **source.env_kwargs)) as env:
        for seed in range(source.episodes):
            demo = play_demo(
                env,
                seed,
                source.max_turns,
                source.mistakes,
                teacher,
                show_expert=source.show_expert,
            )
            report = None if teacher is None else teacher.end(demo, source.reports, env.reply_tag)
            chats.append(_to_chat(demo, source, advice, random, report, is_scored))
            seen = [message["content"] for message in demo["messages"] if message["role"] == "user"]
            if tasks is not None and seen:
                tasks.add(task_key(source.env, demo["task_id"], seen[0]))
    chats = [chat for chat in chats if any(message["role"] == "assistant" for message in chat)]
    if not chats:
        raise DataError(f"{source.env} has no expert to learn from; `pz-envs list` shows which do")
    return chats


class _Tutor:
    """Gives a teacher its generator and last command, and keeps the turns for a report."""

    def __init__(
        self, teacher: Teacher, random: np.random.Generator, is_scored: bool = False
    ) -> None:
        self._teacher, self._random, self._is_scored = teacher, random, is_scored
        self._turns: list[tuple[str, Mapping[str, Any]]] = []
        self._last: str | None = None

    def __call__(self, observation: str, info: Mapping[str, Any]) -> str | None:
        extras = {"rng": self._random, "last_command": self._last if self._turns else None}
        self._turns.append((observation, {**info, **extras}))
        self._last = self._teacher(*self._turns[-1])
        return self._last

    def end(self, demo: Mapping[str, Any], chance: float, tag: str) -> str | None:
        """Forget the episode; with ``chance``, return a report on it."""
        turns, self._turns = self._turns, []
        played = [item["content"] for item in demo["messages"] if item["role"] == "assistant"]
        if not (chance and played and self._random.random() < chance):
            return None
        if demo["success"]:
            return _short_report.NOTHING_WRONG
        turn = int(self._random.integers(len(played)))
        commands = [parse_reply(reply, tag).command or "" for reply in played]
        wrong = commands[turn]
        for _ in range(_TRIES_FOR_ANOTHER_COMMAND):
            other = self._teacher(*turns[turn])
            if wrong and other and parse_reply(other, tag).command != wrong:
                quote = _short_report.quote_turn(commands, turn) if self._is_scored else wrong
                return _short_report.write_report(quote, other)
        return None


def _load_teacher(name: str) -> Teacher:
    teacher: Teacher = TEACHERS.get(name) or load_object(name)
    if not (inspect.isroutine(teacher) and _is_plain(teacher)):
        raise ConfigError(f"teacher={name}: a teacher is a function of the observation and info")
    return teacher


def _to_chat(
    demo: Mapping[str, Any],
    source: Demonstrations,
    advice: float,
    random: np.random.Generator,
    report: str | None = None,
    is_scored: bool = False,
) -> Chat:
    def taught(command: str) -> str:
        rewrites = source.rewrite.items()
        return next((new for old, new in rewrites if re.fullmatch(old, command)), command)

    def shorten(observation: str) -> str:
        for pattern in source.omit:
            observation = re.sub(pattern, "", observation)
        return observation

    chat: Chat = [
        {**message, "content": message["content"].strip()} for message in demo["messages"]
    ]
    turns = [index for index, message in enumerate(chat) if message["role"] == "assistant"]
    for index in turns:
        observation, reply = chat[index - 1], chat[index]
        observation["content"] = shorten(observation["content"])
        reply["content"] = taught(reply["content"])
        if reply.get("loss", True) and random.random() < advice:
            observation["content"] = _short_report.add_advice(
                observation["content"], reply["content"]
            )

    if demo.get("mistakes"):
        first = demo["mistakes"][0]
        played, turn = [chat[index]["content"] for index in turns], first["turn"]
        wrong = _short_report.quote_turn(played, turn) if is_scored else played[turn]
        report = _short_report.write_report(wrong, taught(first["expert"]))
    elif "mistakes" in demo and demo["success"] and random.random() < _REPORTS_WITHOUT_MISTAKE:
        report = _short_report.NOTHING_WRONG
    if report is None:
        return chat
    reward = demo["reward"] if is_scored else None
    request = _short_report.request_report(shorten(demo["last_observation"]), reward)
    return [*chat, {"role": "user", "content": request}, {"role": "assistant", "content": report}]
