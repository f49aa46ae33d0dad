"""pz's environments for verifiers (``verifiers.v1``, 0.4) and the trainers that read its tasksets.

verifiers finds a taskset by the name of a module on the path, which has to export it. One line in a
file of yours does that, here ``pz_games.py``::

    from pz_envs.bridges.verifiers import GameEnv, GameHarness, GameTaskset, __all__

Then ``vf-eval pz_games --env.taskset.game pz/ALFWorld-v0 -n 20`` plays 20 tasks. The reward is the
episode's normalized score. Importing this module needs the package ``verifiers``.
"""

import itertools
from collections.abc import Iterator
from typing import Any, Literal

import openai
import verifiers.v1 as vf
from verifiers.v1.dialects.chat import message_to_wire

from pz_envs.bridges.chat import Game

__all__ = ["GameEnv", "GameHarness", "GameTaskset"]


class GameConfig(vf.TasksetConfig):  # type: ignore[misc]
    """Which environment is played, on which tasks, and with which arguments."""

    game: str = "pz/Countdown-v0"
    purpose: Literal["train", "eval"] = "train"
    kwargs: dict[str, Any] = {}  # noqa: RUF012  (pydantic copies it)


class GameData(vf.TaskData):  # type: ignore[misc]
    """A task: what ``Game`` is made with, and the seed of its episode."""

    game: str
    purpose: Literal["train", "eval"]
    kwargs: dict[str, Any]
    seed: int


class GameTask(vf.Task[GameData, vf.State, vf.TaskConfig]):  # type: ignore[misc]
    """A task that the environment opens with its rules and first observation."""


class GameTaskset(vf.Taskset[GameTask, GameConfig]):  # type: ignore[misc]
    """A task for every seed, from 0."""

    INFINITE = True

    def load(self) -> Iterator[GameTask]:
        """Yield the tasks in order."""
        settings = self.config.model_dump(include={"game", "purpose", "kwargs"})
        for seed in itertools.count():
            data = GameData(name=f"{self.config.game}#{seed}", seed=seed, **settings)
            yield GameTask(data, self.config.task)


class GameHarness(vf.Harness[vf.HarnessConfig]):  # type: ignore[misc]
    """Asks the model for one reply a turn, in this process: no program is started for it."""

    APPENDS_SYSTEM_PROMPT = True
    SUPPORTS_RESUME = True
    EXECUTES_CODE = False
    NEEDS_CONTAINER = False

    async def launch(
        self,
        ctx: vf.ModelContext,
        trace: vf.Trace,
        runtime: vf.Runtime,
        endpoint: str,
        secret: str,
        mcp_urls: dict[str, str],
        data: vf.TaskData,
    ) -> vf.ProgramResult:
        """Send the conversation to the model; verifiers records the reply on the way."""
        system, messages = self.resolve_prompt(data)
        conversation: list[Any] = [{"role": "system", "content": system}] if system else []
        conversation += map(message_to_wire, messages)
        async with openai.AsyncOpenAI(base_url=endpoint, api_key=secret) as client:
            await client.chat.completions.create(model=ctx.model, messages=conversation)
        return vf.ProgramResult(exit_code=0, stdout="", stderr="")


class GameEnvConfig(vf.EnvConfig):  # type: ignore[misc]
    """Who plays: the model that is evaluated or trained."""

    player: vf.AgentConfig = vf.AgentConfig(runtime=vf.SubprocessConfig())


class GameEnv(vf.Env[GameEnvConfig]):  # type: ignore[misc]
    """Plays an episode: the game says what happens, the model what it does."""

    async def run(self, task: GameTask, agents: vf.Agents) -> None:
        """Play ``task`` to its end."""
        game = Game(task.data.game, purpose=task.data.purpose, reminds=True, **task.data.kwargs)
        message = game.reset(seed=task.data.seed)
        async with agents.player.interaction(task) as interaction:
            while not game.over:
                segment = await interaction.turn(message)
                if segment.terminated:
                    break
                message = game.act(segment.last_reply)
            interaction.trace.record_reward("score", game.get_reward())
            interaction.trace.record_metric("success", float(game.info["success"]))
