"""Teachers that show a task's skills and solve it only by chance, which leaves room for RL.

Each is a function of the observation and the info, and draws from ``info["rng"]``. None of them
reads ``expert_action``. A recipe names one by its key in ``TEACHERS``.
"""

import itertools
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np

from pz_envs.demos import Teacher
from pz_envs.errors import ConfigError

_GIVE_UP = 0.35
"""Chance that the blind search answers after a miss."""
_MOST_TRIES = 7
_LARGEST_STEP = 120
"""Largest value in a try. The recipe `countdown` has one token for each number up to it."""
_LARGEST_RESULT = 999
_DRILLS_PER_CHAT = 3
_OPERATIONS = {"*": "multiply", "+": "add", "-": "subtract", "/": "divide"}


def random_command(observation: str, info: Mapping[str, Any]) -> str:
    """Return one of the admissible commands, each as likely.

    Raises:
        ConfigError: the environment lists no commands.
    """
    if not info["admissible_commands"]:
        raise ConfigError("the teacher `random` needs an environment that lists its commands")
    return str(_pick(info["admissible_commands"], info["rng"]))


def blind_search(observation: str, info: Mapping[str, Any]) -> str | None:
    """Try Countdown expressions in random order, one a line, and answer with the last try.

    The search stops at a hit, and often gives up after a miss. A hit ends in ".", as the target
    does in the prompt, so that an induction head can check a try.
    """
    return search_countdown(observation, info["rng"], _MOST_TRIES, _GIVE_UP)


def search_countdown(
    observation: str, rng: np.random.Generator, tries: int, give_up: float = 0.0
) -> str | None:
    """Return the reply of a blind search that stops after a miss with chance ``give_up``."""
    *numbers, target = _numbers_in(observation)
    lines, answer = [], None
    for line, expression, value in itertools.islice(_tries(numbers, rng), tries):
        lines.append(f"{line}." if value == target else f"{line} no")
        answer = expression
        if value == target or rng.random() < give_up:
            break
    return answer and "\n".join([*lines, answer])


def _tries(numbers: Sequence[int], rng: np.random.Generator) -> Iterator[tuple[str, str, int]]:
    """Yield the written steps, the expression and the value of tries with distinct values."""
    signs = itertools.product("+-*", repeat=len(numbers) - 1)
    ways = list(itertools.product(itertools.permutations(numbers), signs))
    values = set()
    for index in rng.permutation(len(ways)):
        (value, *others), operators = ways[index]
        line, expression, last = str(value), str(value), "*"
        for operator, number in zip(operators, others, strict=True):
            value = _compute(value, operator, number)
            if not 0 <= value <= _LARGEST_STEP:
                break
            if operator == "*" and last != "*":
                expression = f"({expression})"
            line += f"{operator}{number}={value}"
            expression += f"{operator}{number}"
            last = operator
        else:
            if value not in values:
                values.add(value)
                yield line, expression, value


def random_operation(observation: str, info: Mapping[str, Any]) -> str:
    """Answer a word problem with a random operation on two of its numbers, computed correctly.

    The reply first repeats the problem's last word and names the operation. Without that a model
    never learns to read the words, and RL settles on one operation for numbers of each size.

    Raises:
        ConfigError: the problem has no two numbers with a result from 0 to 999.
    """
    ways: dict[str, list[tuple[int, str, int]]] = {}
    for operator in _OPERATIONS:
        for left, right in itertools.permutations(_numbers_in(observation), 2):
            if 0 <= _compute(left, operator, right) <= _LARGEST_RESULT:
                ways.setdefault(operator, []).append((left, operator, right))
    if not ways:
        raise ConfigError(f"the teacher `random-operation` finds no two numbers in {observation!r}")
    way = _pick(ways[_pick(list(ways), info["rng"])], info["rng"])
    plan = f"{observation.split()[-1].rstrip('?.')} {_OPERATIONS[way[1]]}"
    return f"{plan}\n{_write_equation(*way)}\n{_compute(*way)}"


def door_search(observation: str, info: Mapping[str, Any]) -> str | None:
    """Play a ScienceWorld task that asks for a thing in a box, without a map of the house.

    It takes the door to the box's room where one is listed, and else a random door, a closed one
    first. Beside the box, it focuses on a random thing and moves that in.

    Raises:
        ConfigError: the task names no box, or the environment lists no commands.
    """
    task = re.search(r"move it to the (.+?) in the (.+?)\.", info["instruction"])
    if task is None or not info["admissible_commands"]:
        raise ConfigError(
            "the teacher `door-search` plays ScienceWorld's tasks find-*, with "
            "env_kwargs = { admissible_commands = true, admissible_mode = 'short' }"
        )
    (box, room), last, rng = task.groups(), info["last_command"] or "", info["rng"]
    commands: Sequence[str] = info["admissible_commands"]
    if commands[0].isdigit():  # the last command was ambiguous
        return _pick(commands, rng)
    if last.startswith("move "):
        return None

    def matching(pattern: str) -> list[str]:
        return [command for command in commands if re.fullmatch(pattern, command)]

    wishes = (
        matching(f"move .* to {box}"),
        matching(f"focus on (?!{box}).*") if f"focus on {box}" in commands else [],
        matching(f"(go|open door) to {room}"),
        matching(last.replace("open door", "go")) if last.startswith("open door") else [],
        matching("open door to .*"),
        matching("go to .*"),
    )
    return next((_pick(wish, rng) for wish in wishes if wish), None)


def write_drills(count: int, rng: np.random.Generator) -> Iterator[str]:
    """Yield texts with ``count`` equations in all, such as ``27-4=23``, in Math level 1's range."""
    for first in range(0, count, _DRILLS_PER_CHAT):
        drills = (_draw_drill(rng) for _ in range(min(_DRILLS_PER_CHAT, count - first)))
        yield "".join(f"{_write_equation(*drill)}\n" for drill in drills)


def _draw_drill(rng: np.random.Generator) -> tuple[int, str, int]:
    operator = _pick("+++---***/", rng)
    limits = {"+": (99, 99), "-": (150, 120), "*": _pick([(30, 30), (60, 9)], rng), "/": (25, 12)}
    left, right = (int(rng.integers(2, limit + 1)) for limit in limits[operator])
    if operator == "/":
        left *= right
    elif (operator == "-" and left < right) or (operator == "*" and rng.random() < 0.5):
        left, right = right, left
    return left, operator, right


def _compute(left: int, operator: str, right: int) -> int:
    """Return the result; -1 for a division that leaves a remainder."""
    if operator == "/":
        return left // right if right and left % right == 0 else -1
    return {"+": left + right, "-": left - right, "*": left * right}[operator]


def _write_equation(left: int, operator: str, right: int) -> str:
    return f"{left}{operator}{right}={_compute(left, operator, right)}"


def _numbers_in(text: str) -> list[int]:
    return [int(digits) for digits in re.findall(r"\d+", text)]


def _pick[Item](items: Sequence[Item], rng: np.random.Generator) -> Item:
    return items[int(rng.integers(len(items)))]


TEACHERS: Mapping[str, Teacher] = {
    "random": random_command,
    "blind-search": blind_search,
    "random-operation": random_operation,
    "door-search": door_search,
}
