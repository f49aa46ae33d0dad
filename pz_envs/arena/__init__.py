"""TextArena (Guertler et al., 2025): its games for one player, and two against a fixed opponent.

The games are those of the ``textarena`` package (MIT). ``textarena:ID`` plays any other of them.
"""

from typing import Any

from pz_envs.families import EnvRow, Family


def _row(name: str, game: str, max_turns: int, opponent: str | None = None, **more: Any) -> EnvRow:
    return EnvRow(
        id=f"pz/{name}-v0",
        family="textarena",
        entry_point="pz_envs.arena.env:ArenaEnv",
        kwargs={"name": game, "opponent": opponent} if opponent else {"name": game},
        max_turns=max_turns,
        extra="textarena",
        **more,
    )


FAMILY = Family(
    name="textarena",
    title="TextArena: puzzles and board games",
    score="The game's final reward, with its partial credit; a draw and a defeat score 0.",
    success="The game is won.",
    position=21,
    rows=(
        _row("Hanoi", "TowerOfHanoi-v0", 30),
        _row("2048", "2048-v0-mega-easy", 100, expert=False),
        _row("GuessTheNumber", "GuessTheNumber-v0-hardcore", 25),
        _row("TicTacToe", "TicTacToe-v0", 10, "random", expert_score=0),
        _row("ConnectFour", "ConnectFour-v0", 42, "win-or-block", expert_score=0),
    ),
)
