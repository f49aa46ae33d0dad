"""The object that verl-agent and its forks (GiGPO and others) keep their environments in.

Put a ``GroupedEnvs`` where the fork builds its own, e.g. in place of ``build_alfworld_envs(...)``.
Each of their environment managers expects another form, and gets it:

- ALFWorld: texts, and None for images beside them. A win is worth 10.
- WebShop: pages with ``[SEP]``, ``available_actions`` and ``task_score``. A win is worth 10.
- Sokoban: numbered actions, the room in the symbols of their prompt, gym-sokoban's rewards.
- Cards: numbered actions, pictures as observations, ``Formula``, the games' own rewards.

Every other environment has ALFWorld's form; one that tells no maximum keeps its own rewards.
"""

import itertools
from collections.abc import Mapping, Sequence
from typing import Any, Literal

import numpy as np

from pz_envs.catalog import find, make_env
from pz_envs.seeding import derive_seed, evaluation_seed
from pz_envs.textenv import Info

_WIN = 10.0
_KWARGS: Mapping[str, Mapping[str, Any]] = {
    "webshop": {"observation_mode": "text"},
    "sokoban": {"reward": "gym-sokoban"},
    "gymcards": {"image": True},
}
"""The families that have another form than ALFWorld, with the arguments that it needs."""

_CARDS = tuple(map(str, range(1, 11)))
_NUMBERED: Mapping[str, Sequence[str]] = {
    "sokoban": ("", "up", "down", "left", "right"),
    "pz/NumberLine-v0": ("-", "+"),
    "pz/Blackjack-v0": ("stand", "hit"),
    "pz/EZPoints-v0": (*_CARDS, *"+*="),
    "pz/Points24-v0": (*_CARDS, *"+-*/()="),
}
"""What the numbers of actions mean, by family or id."""

_CELLS = {ord(ours): f" {theirs} \t" for ours, theirs in zip("# .*$@+", "#_O√XPS", strict=True)}


class GroupedEnvs:
    """``env_num * group_n`` environments in step; the ``group_n`` of a group play one task.

    In training, successive resets go through the tasks, each once before any repeats. Otherwise
    every reset brings the same held-out tasks; with ``env_num`` as large as the set, all of them.
    Whoever is evaluated plays the same ones.

    Infos are pz's, and have ``won`` and ``extra.gamefile`` besides.

    Args:
        env: a name that ``pz_envs.find`` knows.
        seed: decides where training begins in the order of the tasks.
        env_num: how many tasks are played at once.
        group_n: how many environments play each.
        is_train: whether the tasks are those for training.
        **kwargs: for each environment, as for ``make_env``.
    """

    mode = "tiny_rgb_array"
    """Their name for Sokoban's rooms as text."""

    def __init__(
        self,
        env: str,
        seed: int = 0,
        env_num: int = 1,
        group_n: int = 1,
        is_train: bool = True,
        **kwargs: Any,
    ) -> None:
        row = find(env)
        self._family = row.family
        self._commands = dict(enumerate(_NUMBERED.get(row.id) or _NUMBERED.get(row.family, ())))
        kwargs = {**_KWARGS.get(row.family, {}), **kwargs}
        purpose: Literal["train", "eval"] = "train" if is_train else "eval"
        self._envs = [make_env(env, purpose=purpose, **kwargs) for _ in range(env_num * group_n)]
        self._group_n = group_n
        first = derive_seed(env, seed) % 2**30 if is_train else evaluation_seed(row.id, 0)
        self._first_seeds = itertools.count(first, env_num if is_train else 0)
        self._texts: list[str] = []
        self._infos: list[Info] = []
        self._dones: list[bool] = []

    @property
    def get_admissible_commands(self) -> list[list[str]]:
        """What can be done now, a list for each environment."""
        return [list(info["admissible_commands"] or ()) for info in self._infos]

    def reset(self, kwargs: Any = None) -> tuple[Any, ...]:
        """Begin the next tasks; returns observations, None in ALFWorld's form, infos."""
        first = next(self._first_seeds)
        begun = [
            env.reset(seed=first + number // self._group_n) for number, env in enumerate(self._envs)
        ]
        self._texts = [text for text, _ in begun]
        self._infos = [self._add_keys(info) for _, info in begun]
        self._dones = [False] * len(begun)
        return *self._observe(), list(self._infos)

    def step(self, actions: Sequence[str | int]) -> tuple[Any, ...]:
        """Step all; returns observations, None in ALFWorld's form, rewards, dones, infos.

        A number that means no action is a reply that cannot be read. What is over stays as it is,
        with a reward of 0: their trainers go on stepping it.
        """
        own_rewards = self._family in ("sokoban", "gymcards")
        rewards = [0.0] * len(self._envs)
        for number, (env, action) in enumerate(zip(self._envs, actions, strict=True)):
            if not self._dones[number]:
                command = action if isinstance(action, str) else self._commands.get(action, "")
                self._texts[number], reward, terminated, truncated, info = env.step(command)
                self._infos[number] = self._add_keys(info)
                self._dones[number] = terminated or truncated
                pays_wins = info["max_score"] and not own_rewards
                rewards[number] = _WIN * info["success"] if pays_wins else reward
        # Copies, because managers write into the infos and keep those of every step.
        return *self._observe(), rewards, list(self._dones), list(map(dict, self._infos))

    def close(self) -> None:
        """Close every environment."""
        for env in self._envs:
            env.close()

    def _observe(self) -> tuple[Any, ...]:
        match self._family:
            case "gymcards":
                return (np.stack([info["extra"]["image"] for info in self._infos]),)
            case "sokoban":
                return ([_redraw(text) for text in self._texts],)
            case "webshop":
                return (list(self._texts),)
        return list(self._texts), None

    def _add_keys(self, info: Info) -> Info:
        extra = info["extra"]
        info = {**info, "won": info["success"], "extra.gamefile": info["task_id"]}
        if self._family == "webshop":
            commands = info["admissible_commands"] or ()
            info["task_score"] = info["score"]
            info["available_actions"] = {
                "has_search_bar": extra["has_search_bar"],
                "clickables": [text[6:-1] for text in commands if text.startswith("click[")],
            }
        elif "formula" in extra:
            info["Formula"] = extra["formula"]
        return info


def _redraw(observation: str) -> str:
    """Return a Sokoban room in their symbols, without the sentences before or after it."""
    rows = [row for row in observation.splitlines() if row.lstrip().startswith("#")]
    return "\n".join(rows).translate(_CELLS) or observation
