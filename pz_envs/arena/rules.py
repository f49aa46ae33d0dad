"""How pz scores each of TextArena's games for one player, as read in the source of version 0.7.4.

A win scores the maximum. Any other end scores the game's partial credit c, counted from the credit
c0 that it gives before the first move: (c - c0) / (1 - c0). So doing nothing scores 0.
"""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

_MAX_CREDIT = 0.99
_SET_TURNS = 20


@dataclass(frozen=True, slots=True)
class Rules:
    """What pz knows of one game. The functions take TextArena's environment.

    credit: the partial credit of the present state, up to 1.
    is_won: whether a finished game is won, where a reward of ``maximum`` does not tell.
    maximum: the score of a win.
    shows_task: whether the first texts decide the task, so that equal ones get one id.
    moves: how many valid moves a game may take; it takes the constructor's arguments.
    patch: corrects a fault of the game, before its ``reset``.
    """

    credit: Callable[[Any], float] = lambda game: game._get_percentage_completion()
    is_won: Callable[[Any], bool] | None = None
    maximum: float = 1.0
    shows_task: bool = False
    moves: Callable[[dict[str, Any]], int] = lambda arguments: arguments.get("max_turns") or 0
    patch: Callable[[Any], None] = lambda game: None

    def score_progress(self, game: Any, start_credit: float) -> float:
        """Return the reward of a game that ends now without a win."""
        credit = self.credit(game)
        if start_credit > 0:
            credit = max(credit - start_credit, 0) / (1 - start_credit or 1)
        return self.maximum * min(float(credit), _MAX_CREDIT)


def _no_credit(game: Any) -> float:
    return 0.0


def _patch_bandit(game: Any) -> None:
    """Pay for the best button. The game never finds it correct, and pays the regret."""
    step = game.step

    def judge(move: str) -> None:
        step(move)
        if game.state.done and game.state.rewards[0] == 0:
            game.state.set_outcome(1.0, "You chose the best button.")
        elif game.state.done and game.state.rewards[0] > 0:
            game.state.rewards[0] = 0.0

    game.step = judge


def _patch_set(game: Any) -> None:
    """Refuse a card that is named twice. The game takes one card, named three times, for a set."""
    parse = game._parse_action
    game._parse_action = lambda move: cards if len(set(cards := parse(move) or ())) == 3 else None


def _patch_fifteen(game: Any) -> None:
    """Let a win end the game. It calls a method that only the games for several players have."""
    step = game.step

    def play(move: str) -> None:
        game.state.set_winners = lambda player_ids, reason: game.state.set_outcome(1.0, reason)
        step(move)

    game.step = play


def patch_invalid_moves(state: Any) -> None:
    """Show the reason of an invalid move in games that pass their reward in its place."""
    refuse = state.set_invalid_move

    def refuse_with_reason(reason: Any, reward: Any = -1.0) -> None:
        refuse(*((reward, reason) if isinstance(reward, str) else (reason, reward)))

    state.set_invalid_move = refuse_with_reason


_PUZZLE, _HIDDEN = Rules(shows_task=True), Rules()

OUTCOME_ONLY = Rules(_no_credit)
"""Of the games for two, and of a game that pz does not know: its final reward is the score."""

RULES = {
    "Bandit": Rules(_no_credit, moves=lambda given: given["num_turns"], patch=_patch_bandit),
    # Its own credit counts a draw as half a win, but only for a player who gives up.
    "Blackjack": Rules(
        lambda game: game.state.game_state["results_summary"]["win"] / game.num_hands,
        moves=lambda given: 3 * given["num_hands"],
    ),
    "Countdown": Rules(lambda game: game._calculate_progress(), shows_task=True),
    "Crosswords": _PUZZLE,
    # Its own credit counts the letters that have a digit, right or wrong.
    "Cryptarithm": Rules(_no_credit, shows_task=True),
    "FifteenPuzzle": Rules(
        is_won=lambda game: game._is_solved(), shows_task=True, patch=_patch_fifteen
    ),
    "FrozenLake": Rules(shows_task=True, moves=lambda given: 100),
    "Game2048": Rules(
        is_won=lambda game: game._max_tile() >= game.target_tile,
        moves=lambda given: given["target_tile"],
    ),
    "GuessTheNumber": _HIDDEN,
    "Hangman": _HIDDEN,
    "LightsOut": _PUZZLE,
    "LogicPuzzle": _PUZZLE,
    "Mastermind": _HIDDEN,
    "Minesweeper": Rules(is_won=lambda game: game._is_solved()),
    "PegJump": _PUZZLE,
    "RushHour": _PUZZLE,
    "Secretary": Rules(_no_credit, moves=lambda given: given["N"]),
    "Set": Rules(
        lambda game: game.state.game_state["score"] / _SET_TURNS,
        maximum=_SET_TURNS,
        patch=_patch_set,
    ),
    "Slitherlink": Rules(
        lambda game: game._progress(),
        is_won=lambda game: game._is_solved(),
        shows_task=True,
    ),
    "Sokoban": _PUZZLE,
    "Sudoku": _PUZZLE,
    "ThreeCardMonte": Rules(_no_credit, shows_task=True),
    "TowerOfHanoi": _PUZZLE,
    "UltimateTexasHoldem": Rules(_no_credit, moves=lambda given: 3 * given["max_turns"]),
    "WordLadder": _PUZZLE,
    "WordSearch": _PUZZLE,
    "Wordle": _HIDDEN,
}
"""By the game's folder in ``textarena.envs``."""


def find_rules(entry_point: object) -> Rules:
    """Return the rules of the game whose class TextArena registers as ``entry_point``."""
    match = re.match(r"textarena\.envs\.(\w+)\.", str(entry_point))
    return RULES.get(match[1] if match else "", OUTCOME_ONLY)
