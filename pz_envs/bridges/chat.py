"""An environment as a chat model plays it: ``Game``, messages in and messages out.

TRL's ``GRPOTrainer`` takes it as it is (1.16 to 1.21), with the data set that ``tasks`` returns::

    GRPOTrainer(..., environment_factory=partial(Game, "pz/ALFWorld-v0"), train_dataset=tasks(500))

The rollouts of a group have one row of the data set, so they play one task. TRL itself is not
needed here.
"""

from typing import Any, Literal

from pz_envs._inspection import GameMaker
from pz_envs.attempts import limit_attempts
from pz_envs.catalog import find_family
from pz_envs.errors import ConfigError, require
from pz_envs.textenv import pay_at_cut

_OVER = "The episode is over."


class Game:
    """One rollout's environment; every public method but ``reset`` and ``get_reward`` is a tool.

    An episode is over when the environment says so, or after the environment's usual number of
    turns (``EnvRow.max_turns``).

    Args:
        env: a name that ``pz_envs.find`` knows.
        purpose: the tasks that are played: ``"train"``, or ``"eval"`` for those held out.
        reminds: whether messages end with how a reply must look; a tool's arguments need no form.
        **kwargs: for the environment, as for ``make_env``.

    Attributes:
        over: whether the episode has ended.
        info: the environment's newest info.
    """

    def __init__(
        self,
        env: str,
        *,
        purpose: Literal["train", "eval"] = "train",
        reminds: bool = False,
        **kwargs: Any,
    ) -> None:
        make = GameMaker(env, purpose, kwargs)
        self._env = make(env)
        self._max_turns = limit_attempts(self._env, make.turn_limit)
        self._prompt = find_family(self._env.family).prompt
        self._reminder = self._prompt.reminder if reminds else ""
        self.over = True
        self.info: dict[str, Any] = {}

    def reset(self, *, seed: int | None = None, **row: Any) -> str:
        """Begin the episode that ``seed`` decides; returns the rules and the first observation.

        Args:
            seed: of the task; the rollouts of a group need the same.
            **row: the data set's other columns, which mean nothing here.

        Raises:
            ConfigError: there is no seed.
        """
        if seed is None:
            raise ConfigError(
                "the data set has no column `seed`, so that the rollouts of a group would play "
                "different tasks. Take train_dataset=pz_envs.bridges.chat.tasks(500)"
            )
        observation, self.info = self._env.reset(seed=seed)
        self.over = False
        return f"{self._prompt.rules(self.info['instruction'])}\n\n{self._message(observation)}"

    def act(self, command: str) -> str:
        """Do something in the game and return what happens.

        Args:
            command: What to do, in the words that the game understands.
        """
        if self.over:
            return _OVER
        argument: object = command  # a model's tool call can hold any JSON value
        if isinstance(argument, bool) or not isinstance(argument, str | int | float):
            return f"The command must be text; got {argument!r:.60}. Nothing happened; try again."
        observation, _, terminated, truncated, self.info = self._env.step(str(argument))
        self.over = terminated or truncated or self.info["steps"] >= self._max_turns
        if self.over and not (terminated or truncated):
            _, self.info = pay_at_cut(self._env, self.info)
        return f"{observation}\n\n{_OVER}" if self.over else self._message(observation)

    def get_reward(self) -> float:
        """Return the episode's normalized score, 0 to 1; its score where no maximum is told."""
        return float(self.info["score_norm" if self.info["max_score"] else "score"])

    def _message(self, observation: str) -> str:
        turn = self._prompt.turn(observation, self.info["admissible_commands"])
        return turn + self._reminder


def tasks(count: int, *, first_seed: int = 0) -> Any:
    """Return a ``datasets.Dataset`` of ``count`` tasks, a row each: an empty prompt and a seed.

    Of a finite set of tasks, successive seeds have each once before any repeats.
    """
    datasets = require("datasets", "datasets")
    prompt = [{"role": "user", "content": ""}]
    seeds = range(first_seed, first_seed + count)
    return datasets.Dataset.from_list([{"prompt": prompt, "seed": seed} for seed in seeds])
