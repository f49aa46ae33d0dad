"""Demonstrations: an expert's episodes as conversations that a language model can learn from.

One JSON object a line, in the chat format of TRL, verl and ms-swift: ``messages`` holds the rules
as a system message, then observations by the user and commands by the assistant. The other columns
say which episode it was. The expert is ``TextEnv.teacher_action``, which knows what a player knows.

A demonstration can include mistakes and the way back. A wrong command is marked ``loss: false``, so
it is context and is not learned; the column ``mistakes`` has what the expert would have done.
"""

import json
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import Any

from pz_envs.catalog import find, make_env
from pz_envs.errors import ConfigError, DataError
from pz_envs.files import check_output
from pz_envs.seeding import derive_seed, generator
from pz_envs.textenv import TextEnv

Teacher = Callable[[str, Mapping[str, Any]], str | None]
"""From an observation and its info to a command; None ends the episode.

The info also has ``expert_action``, which may know more than a player does.
"""

_LINE_START = b'{"env": "'


def write_demos(
    env_id: str,
    count: int,
    path: Path,
    *,
    split: str = "train",
    min_score: float | None = None,
    mistakes: float = 0.0,
    env_kwargs: Mapping[str, Any] | None = None,
) -> Iterator[int]:
    """Append demonstrations to a file until it has ``count``; yields how many there are.

    Seeds are tried in order, from the one after the last in the file: a call that was cut short is
    made again and goes on. An episode may take the environment's usual number of turns. One that is
    in the file already is left out, and after 20 in a row without a new one it is over: an expert
    that follows a walkthrough has one way to play.

    Args:
        env_id: as ``find`` takes it.
        count: lines that the file will have.
        path: of the file, there or not.
        split: ``"train"`` for the tasks that trainers play, or another split of the environment.
        min_score: the least ``score_norm``, 0 to 1, of an episode that is kept; None: only what
            succeeded, and in games that are measured by their score what scored at all.
        mistakes: chance of a wrong command at each turn; see ``play_demo``.
        env_kwargs: further arguments of the environment.

    Raises:
        ConfigError: ``mistakes`` is not a chance, or the file holds something else.
        DataError: the file has another game's demonstrations, or no episode is good enough.
    """
    if not 0 <= mistakes < 1:
        raise ConfigError(f"mistakes={mistakes}: allowed is a chance from 0 to below 1")
    row = find(env_id)
    if min_score is None:
        min_score = 1.0 if row.metric == "success" else 1e-9
    chosen: dict[str, Any] = {"purpose": "train"} if split == "train" else {"split": split}
    check_output(path, lambda file: file.read_bytes().startswith(_LINE_START))
    chosen |= {"admissible_commands": mistakes > 0, **(env_kwargs or {})}
    kept, seed = _read(path, row.id)
    path.parent.mkdir(parents=True, exist_ok=True)
    vain = 0
    with (
        closing(make_env(row.id, **chosen)) as env,
        path.open("a", encoding="utf-8") as file,
    ):
        while len(kept) < count and vain < 20:
            demo = play_demo(env, seed, row.max_turns, mistakes)
            seed += 1
            told = _told(demo)
            vain += 1
            if demo["score"] < min_score or told in kept:
                continue
            vain = 0
            kept.add(told)
            file.write(json.dumps({"env": row.id, **demo}, ensure_ascii=False) + "\n")
            file.flush()
            yield len(kept)
    if not kept:
        raise DataError(
            f"The expert of {row.id} scored {min_score:g} or more in none of 20 episodes. "
            "Ask for less with --min-score"
        )


def play_demo(
    env: TextEnv,
    seed: int,
    max_turns: int,
    mistakes: float = 0.0,
    teacher: Teacher | None = None,
    *,
    show_expert: bool = True,
) -> dict[str, Any]:
    """Let the environment's expert play an episode, and return it as a row of demonstrations.

    An expert that no longer knows how to go on ends the episode.

    Args:
        env: the environment.
        seed: decides the task and the mistakes.
        max_turns: most turns of the episode.
        mistakes: chance of a wrong command at each turn. Half of them are admissible commands,
            where the environment lists any. The others were right earlier or in another task.
        teacher: plays in place of the expert.
        show_expert: False keeps ``expert_action`` from the teacher, and saves computing it.
    """
    random = generator(seed, "mistakes")
    wrong_turns = random.random(max_turns) < mistakes
    misplaced = _first_commands(env, derive_seed(seed, "other task")) if wrong_turns.any() else []
    observation, info = env.reset(seed=seed, options={"expert": True})
    instruction = str(info["instruction"])
    messages: list[dict[str, Any]] = []
    if instruction:
        messages.append({"role": "system", "content": instruction})
    corrections, total_reward = [], 0.0
    for turn, is_wrong in enumerate(wrong_turns):
        if teacher is None:
            command = right = env.teacher_action()
        else:
            expert = env.expert_action() if show_expert else None
            command = right = teacher(observation, {**info, "expert_action": expert})
        if command is None:
            break
        if is_wrong:
            admissible = info["admissible_commands"]
            choices = admissible if admissible and random.random() < 0.5 else misplaced
            command = choices[random.integers(len(choices))] if choices else command
        reply: dict[str, Any] = {"role": "assistant", "content": command}
        if command != right:
            reply["loss"] = False
            corrections.append({"turn": turn, "expert": right})
        messages += [{"role": "user", "content": observation}, reply]
        misplaced.append(command)
        observation, reward, terminated, truncated, info = env.step(command)
        total_reward += reward
        if terminated or truncated:
            break
    row = {
        "seed": seed,
        "task_id": info["task_id"],
        "score": info["score_norm"],
        "success": info["success"],
        "messages": messages,
    }
    if teacher is not None or mistakes:
        row |= {"last_observation": observation, "reward": total_reward}
    return {**row, "mistakes": corrections} if mistakes else row


def _first_commands(env: TextEnv, seed: int) -> list[str]:
    """Return the expert's first command in the task of ``seed``, or nothing if it has none."""
    env.reset(seed=seed, options={"expert": True})
    command = env.teacher_action()
    return [] if command is None else [command]


def _told(demo: Mapping[str, Any]) -> str:
    return json.dumps(demo["messages"], sort_keys=True)


def _read(path: Path, env_id: str) -> tuple[set[str], int]:
    """Return what a file tells already and the next seed; cuts off a torn last line."""
    data = path.read_bytes() if path.is_file() else b""
    *lines, last = data.split(b"\n")
    start = json.dumps({"env": env_id, "seed": 0}, ensure_ascii=False).removesuffix("0}").encode()
    try:
        rows = [json.loads(line) for line in lines]
        if any(row["env"] != env_id for row in rows) or last[: len(start)] != start[: len(last)]:
            raise ValueError
        told, seed = set(map(_told, rows)), max((row["seed"] + 1 for row in rows), default=0)
    except ValueError, KeyError, TypeError:
        raise DataError(f"{path} holds no demonstrations of {env_id}; give another --out") from None
    if last:
        os.truncate(path, len(data) - len(last))
    return told, seed
