"""Follows and shortens routes in a game with snapshots and without chance. No model plays here."""

from collections.abc import Sequence
from typing import NamedTuple

from pz_agents.algorithms.archive import Cell, read_cell
from pz_agents.rollout.episode import MakeEnv
from pz_agents.rollout.programs import Task
from pz_envs.textenv import Info, TextEnv

_MAX_SHORTENING_TURNS = 2000
"""No further cut is tried after so many turns."""


class Position(NamedTuple):
    """A state on a route. ``snapshot`` is None once the game is over."""

    cell: Cell
    observation: str
    snapshot: bytes | None


class Scout:
    """Plays given commands in an environment of its own, which stays open until ``close``.

    Attributes:
        turns: how many commands it has sent.
    """

    def __init__(self, make_env: MakeEnv, env_id: str) -> None:
        self.turns = 0
        self._env = make_env(env_id)

    def close(self) -> None:
        """Close the environment."""
        self._env.close()

    def follow(self, task: Task, route: Sequence[str], skipped: int = 0) -> list[Position]:
        """Return the positions along a route until the game ends, but the first ``skipped``."""
        observation, info = self._env.reset(seed=task.env_seed)
        for turns, command in enumerate(route[:skipped], start=1):
            observation, is_over, info = self._send(command)
            if is_over:
                return [_locate(None, observation, info, route[:turns])]
        first = _locate(self._env, observation, info, route[:skipped])
        return self._extend([first], route[skipped:])

    def shorten(
        self, path: list[Position], longest_cut: int, *, must_win: bool = False
    ) -> list[Position]:
        """Leave out runs of turns without a gain, wherever the other commands still earn each gain.

        Args:
            path: what ``follow`` has returned; it ends at its highest score, or in a win.
            longest_cut: most turns that are left out at once.
            must_win: the shorter route must end in a win too.
        """
        last_turn = self.turns + _MAX_SHORTENING_TURNS
        for index in reversed(range(len(path) - 1)):
            start, rest = path[index], path[index + 1 :]
            gains = (n for n, later in enumerate(rest) if later.cell.score > start.cell.score)
            idle = next(gains, len(rest) - 1)
            for cut in range(min(longest_cut, idle), 0, -1):
                if self.turns >= last_turn:
                    return path
                if route := self._try(start, rest[cut:], must_win):
                    self._restore(start)
                    path = self._extend(path[: index + 1], route)
                    break
        return path

    def _try(self, start: Position, rest: Sequence[Position], must_win: bool) -> list[str]:
        """Return the commands of ``rest`` that reach its last score from ``start``, or none."""
        info, route = self._restore(start), []
        for position in rest:
            command, listed = position.cell.route[-1], info["admissible_commands"]
            if listed is not None and command not in listed:
                break
            route.append(command)
            _, is_over, info = self._send(command)
            if info["score"] >= rest[-1].cell.score and (info["success"] or not must_win):
                return route
            if is_over or info["score"] < position.cell.score:
                break
        return []

    def _extend(self, path: list[Position], route: Sequence[str]) -> list[Position]:
        for command in route:
            observation, is_over, info = self._send(command)
            played = [*path[-1].cell.route, command]
            path.append(_locate(None if is_over else self._env, observation, info, played))
            if is_over:
                break
        return path

    def _restore(self, position: Position) -> Info:
        assert position.snapshot is not None
        return self._env.restore(position.snapshot)[1]

    def _send(self, command: str) -> tuple[str, bool, Info]:
        self.turns += 1
        reply = f"<{self._env.reply_tag}>{command}</{self._env.reply_tag}>"
        observation, _, terminated, truncated, info = self._env.step(reply)
        return observation, terminated or truncated, info


def _locate(env: TextEnv | None, observation: str, info: Info, route: Sequence[str]) -> Position:
    snapshot = None if env is None else env.snapshot()
    return Position(read_cell(env, observation, info, route), observation, snapshot)
