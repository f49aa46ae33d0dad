"""What TextArena does not tell: the commands of a game, and players for some games."""

import copy
import pickle
import random
import re
from collections.abc import Callable, Iterable
from itertools import permutations
from typing import Any

_DIRECTIONS = ("up", "down", "left", "right")
_WELL_FORMED: dict[str, Callable[[Any], Iterable[object]]] = {
    "TowerOfHanoiEnv": lambda game: map(" ".join, permutations("ABC", 2)),
    "Game2048Env": lambda game: _DIRECTIONS,
    "FrozenLakeEnv": lambda game: _DIRECTIONS,
    "SokobanEnv": lambda game: _DIRECTIONS,
    "FifteenPuzzleEnv": lambda game: _DIRECTIONS,
    "BlackjackEnv": lambda game: ("hit", "stand"),
    "SecretaryEnv": lambda game: ("accept", "continue"),
    "BanditEnv": lambda game: game.buttons,
    "ThreeCardMonteEnv": lambda game: range(game.num_cups),
    "PegJumpEnv": lambda game: (
        f"{start} {end}"
        for start, over, end in sorted(game.ALLOWED_MOVES)
        if _board(game)[start] and _board(game)[over] and not _board(game)[end]
    ),
    "GuessTheNumberEnv": lambda game: range(game.min_number, game.max_number + 1),
    "TicTacToeEnv": lambda game: (
        cell for cell, (row, column) in game.cell_mapping.items() if not _board(game)[row][column]
    ),
    "ConnectFourEnv": lambda game: (
        f"col {column}" for column, top in enumerate(_board(game)[0]) if top == "."
    ),
}
_OFFER = re.compile(r"(?:Available|Valid|Legal) (?:Moves|Actions):(.*)", re.IGNORECASE)
_BRACKETED = re.compile(r"\[[^\[\]<>]+\]")

BOARD_GAMES = ("TicTacToeEnv", "ConnectFourEnv")
"""The games for two whose whole state is their ``game_state``, as ``reply`` needs it."""


def list_commands(game: Any, observation: str) -> tuple[str, ...] | None:
    """Return a known game's well-formed commands, else those that the text offers, else None."""
    if known := _WELL_FORMED.get(type(game).__name__):
        return tuple(dict.fromkeys(f"[{move}]" for move in known(game)))
    offer = _OFFER.search(observation)
    return tuple(dict.fromkeys(_BRACKETED.findall(offer[1]))) or None if offer else None


def reply(game: Any, rule: str, seed: int) -> str:
    """Return a move of whoever is to play a board game: ``random``, or ``win-or-block``."""
    moves = list(list_commands(game, "") or ())
    if rule == "win-or-block":
        player = game.state.current_player_id
        for winner in (player, 1 - player):
            if decisive := [move for move in moves if _wins(game, winner, move)]:
                moves = decisive
                break
    return random.Random(seed).choice(moves)


def expert_move(game: Any, seed: int) -> str | None:
    """Return the move of a player that uses nothing hidden; None in games that have none."""
    kind, state = type(game).__name__, game.state.game_state
    if kind in BOARD_GAMES:
        return reply(game, "win-or-block", seed)
    if kind == "TowerOfHanoiEnv":
        return _hanoi_move(state["towers"])
    if kind == "GuessTheNumberEnv":
        hints = state["guess_history"]
        low = max([game.min_number, *(guess + 1 for guess, hint in hints if hint == "higher")])
        high = min([game.max_number, *(guess - 1 for guess, hint in hints if hint == "lower")])
        return f"[{(low + high) // 2}]"
    return None


def _hanoi_move(towers: dict[str, list[int]]) -> str | None:
    """Return the first move of the shortest way to tower C."""
    move, goal = None, "C"
    places = {disc: tower for tower, discs in towers.items() for disc in discs}
    for _, place in sorted(places.items(), reverse=True):
        if place != goal:  # all smaller discs must first go to the third tower
            move = f"[{place} {goal}]"
            (goal,) = set("ABC") - {place, goal}
    return move


def _wins(game: Any, player: int, move: str) -> bool:
    """Try a move on a copy of the board."""
    trial = copy.copy(game)
    state = trial.state = copy.copy(game.state)
    state.game_state, state.game_info = pickle.loads(
        pickle.dumps((state.game_state, state.game_info))
    )
    state.observations, state.logs, state.current_player_id = {0: [], 1: []}, [], player
    return bool(trial.step(move)[0] and state.rewards[player] > 0)


def _board(game: Any) -> Any:
    return game.state.game_state["board"]
