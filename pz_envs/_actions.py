"""Turns commands into the actions that a Gymnasium game takes, as its action space says."""

import contextlib
import copy
import json
import warnings
from collections.abc import Mapping
from typing import Any

import gymnasium
import numpy as np
from gymnasium import spaces

from pz_envs._layers import list_wrappers
from pz_envs.errors import EnvError, PzError

TOY_TEXT_ACTIONS = {
    "FrozenLakeEnv": ("left", "down", "right", "up"),
    "CliffWalkingEnv": ("up", "right", "down", "left"),
    "TaxiEnv": ("south", "north", "east", "west", "pickup", "dropoff"),
}
"""Gymnasium names the actions of its own games only in their documentation."""

_ARRAYS = (spaces.Box, spaces.MultiDiscrete, spaces.MultiBinary)
_STRUCTURED = (spaces.Discrete, *_ARRAYS, spaces.Tuple, spaces.Dict)
_MOST_LISTED = 10_000
_PROBES = 16


class Actions:
    """The commands of a game, and the action that each stands for.

    ``unnamed`` is a listed word that has no number in a ``Discrete`` space, once there was one.
    """

    def __init__(self, env: gymnasium.Env[Any, Any]) -> None:
        self._env = env
        self.space: Any = getattr(env, "action_space", None)
        self.unnamed: str | None = None
        self._names: dict[str, int] | None = None
        self._listed: dict[str, Any] = {}
        self._inner: list[int] = []
        if isinstance(self.space, spaces.Discrete) and self.space.n == 1:
            self.space = spaces.Text(1)  # one action is no choice, so the space is a placeholder

    def step(self, action: Any) -> tuple[Any, ...]:
        """Return what the game's ``step`` gives.

        Raises:
            EnvError: the game fails as if it had expected another kind of action.
        """
        try:
            return self._env.step(action)
        except (AttributeError, LookupError, TypeError, ValueError) as error:
            if isinstance(action, str) or isinstance(error, PzError):
                raise
            raise EnvError(
                f"{type(self._env.unwrapped).__name__}.step({action!r:.60}) raised {error!r}. Its "
                f"action space is {self.space}; if it takes text, declare a gymnasium.spaces.Text"
            ) from error

    def check_name(self, command: str) -> None:
        """Warn if one of Gymnasium's own games has just taken another action than was named."""
        game: Any = self._env.unwrapped
        names = TOY_TEXT_ACTIONS.get(name_toy_game(game), ())
        if command in names and game.lastaction not in (None, names.index(command)):
            warnings.warn(
                f"a wrapper changes the actions of {type(game).__name__}, so their names may "
                "mislead. To rename them, give the wrapper a method `get_action_meanings()`",
                stacklevel=1,
            )

    def list_commands(self, info: Mapping[str, Any]) -> tuple[str, ...] | None:
        """Return the commands of a state: the game's own list, or a ``Discrete`` space's."""
        given, names = info.get("admissible_commands"), self._discrete_names()
        if given is not None:
            self._listed = dict(map(self._pair, given))
        else:
            mask = info.get("action_mask")
            is_open = np.ones(len(names), bool) if mask is None else np.ravel(mask)
            if mask is not None and self._inner and max(self._inner) < len(is_open):
                is_open = is_open[self._inner]
            self._listed = dict(p for p, keep in zip(names.items(), is_open, strict=False) if keep)
        return tuple(self._listed) if given is not None or names else None

    def read(self, command: str) -> Any:
        """Return the action of a command.

        Raises:
            ValueError: it is not in the action space.
        """
        if command in self._listed:
            return self._listed[command]
        if self.unnamed is not None or not isinstance(self.space, _STRUCTURED):
            return command
        for name, action in self._discrete_names().items():
            if name.lower() == command.lower():
                return action
        return _parse(self.space, command)

    def sample(self, rng: np.random.Generator) -> str | None:
        """Return a random command; None where the game takes any text and lists none."""
        if self._listed:
            return list(self._listed)[int(rng.integers(len(self._listed)))]
        if not isinstance(self.space, _STRUCTURED):
            return None
        space = copy.deepcopy(self.space)
        space.seed(int(rng.integers(2**31)))
        return json.dumps(space.sample(), default=lambda value: value.tolist())

    def _pair(self, item: Any) -> tuple[str, Any]:
        """Return the command and the action of something that a game lists."""
        names = self._discrete_names()
        if isinstance(item, str):
            if not isinstance(self.space, _STRUCTURED):
                return str(item), item
            try:
                return str(item), names[item] if item in names else _parse(self.space, item)
            except ValueError:
                self.unnamed = item
                return str(item), item
        if isinstance(self.space, spaces.Text):
            return str(item), str(item)
        if isinstance(item, np.ndarray):
            return json.dumps(item.tolist()), item
        if type(item) is int or isinstance(item, np.integer):
            return next((name for name in names if names[name] == item), str(item)), item
        return str(item), item

    def _discrete_names(self) -> dict[str, int]:
        """Return a ``Discrete`` space's actions by name; asked after a reset, as games expect."""
        if self._names is None:
            self._names = {}
            if isinstance(self.space, spaces.Discrete) and self.space.n <= _MOST_LISTED:
                first = int(self.space.start)
                actions = range(first, first + int(self.space.n))
                names = self._meanings(actions)
                if not len(names) == len(set(names)) == len(actions):
                    names = tuple(map(str, actions))
                self._names = dict(zip(names, actions, strict=True))
        return self._names

    def _meanings(self, actions: range) -> tuple[str, ...]:
        """Return the names of what ``actions`` do, once action wrappers have changed them."""
        game, wrappers = self._env.unwrapped, []
        names = TOY_TEXT_ACTIONS.get(name_toy_game(game), ())
        for layer in (*list_wrappers(self._env), game):
            if hasattr(layer, "get_action_meanings"):
                names = tuple(map(str, layer.get_action_meanings()))
                break
            wrappers += [layer] if isinstance(layer, gymnasium.ActionWrapper) else []
        inner = _probe_actions(wrappers, actions) if names and wrappers else []
        if not inner or not set(inner) <= set(range(len(names))):
            return names
        self._inner = inner
        return tuple(names[action] for action in inner)


def name_toy_game(game: object) -> str:
    """Return the class name of one of Gymnasium's own games; empty for any other."""
    return type(game).__name__ if type(game).__module__.startswith("gymnasium.") else ""


def _probe_actions(wrappers: list[Any], actions: range) -> list[int]:
    """Return the index that copies of action wrappers turn each action into; [] if it varies."""
    with contextlib.suppress(Exception):  # foreign code, which may not be copied
        copies, results = copy.deepcopy(wrappers), set()
        first = int(copies[-1].env.action_space.start)
        for _ in range(_PROBES):
            inner = list(actions)
            for wrapper in copies:
                inner = list(map(wrapper.action, inner))
            results.add(tuple(int(action) - first for action in inner))
        if len(results) == 1:
            return list(results.pop())
    return []


def _parse(space: Any, text: str) -> Any:
    """Read JSON, or numbers between spaces or commas, as an element of a space."""
    for form in (text, f"[{','.join(text.strip('[]()').replace(',', ' ').split())}]"):
        try:
            action = _convert(space, json.loads(form))
            if space.contains(action):
                return action
        except ValueError, TypeError, LookupError, OverflowError, RecursionError:
            continue
    raise ValueError(f"{text[:40]!r} is not in {space}")


def _convert(space: Any, value: Any) -> Any:
    if isinstance(space, spaces.Tuple):
        return tuple(_convert(part, item) for part, item in zip(space, value, strict=True))
    if isinstance(space, spaces.Dict):
        return {key: _convert(part, value[key]) for key, part in space.items()}
    if isinstance(space, _ARRAYS):
        array = np.asarray(value, space.dtype)
        if array.dtype.kind != "f" and not np.array_equal(array, value):
            raise ValueError("no whole numbers")
        return array.reshape(space.shape)
    return value
