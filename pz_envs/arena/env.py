"""A game of TextArena with its own texts and rules; ``rules.py`` says how it is scored."""

import json
import re
import warnings
from collections.abc import Mapping
from typing import Any, ClassVar, Literal

from pz_envs._thoughts import drop_thoughts
from pz_envs.arena.loading import find_game, seeded
from pz_envs.arena.moves import BOARD_GAMES, expert_move, list_commands, reply
from pz_envs.arena.rules import OUTCOME_ONLY, patch_invalid_moves
from pz_envs.errors import ConfigError, EnvError
from pz_envs.replies import Reply
from pz_envs.seeding import derive_seed
from pz_envs.textenv import Outcome, ReplyFormat, TextEnv, name_by_texts

_MAX_LENGTH = 2000
_MOVES = re.compile(r"\[[^\[\]\n]+\](?:[ ,]*\[[^\[\]\n]+\])*")


class ArenaEnv(TextEnv):
    """A game of TextArena. It pays at its end, and most games end at two illegal moves in a row.

    An observation is the turn's messages and the latest board.

    Args:
        name: TextArena's id of the game, e.g. ``"TowerOfHanoi-v0-medium"``.
        settings: arguments of TextArena's class, e.g. ``{"num_rows": 5, "num_cols": 6}``.
        opponent: who moves second in tic-tac-toe and Connect Four: ``"random"``, or
            ``"win-or-block"``, which wins if it can, blocks if it must, and else plays at random.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: ``textarena`` is not installed, or pz cannot play the game as asked.
        DataError: the game needs a word list that is not here.
    """

    family: ClassVar[str] = "textarena"
    can_snapshot: ClassVar[bool] = True
    can_copy = False
    _reset_options = ("expert",)

    def __init__(
        self,
        name: str,
        *,
        settings: Mapping[str, Any] | None = None,
        opponent: Literal["random", "win-or-block"] | None = None,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(reply_format=reply_format, render_mode=render_mode)
        if opponent not in (None, "random", "win-or-block"):
            raise ConfigError(f"opponent={opponent!r}: allowed are random, win-or-block")
        self._make, self._players, self._scoring = find_game(name, settings or {})
        try:
            with seeded(0):
                self._game = self._make()
        except (TypeError, ValueError, AssertionError, ImportError, SyntaxError) as error:
            raise ConfigError(f"TextArena cannot make {name} with {settings=}: {error}") from error
        if self._players > 1 and type(self._game).__name__ not in BOARD_GAMES:
            raise ConfigError(
                f"{name} needs several players; pz has opponents for TicTacToe and ConnectFour only"
            )
        if self._players == 1 and opponent is not None:
            raise ConfigError(f"{name} is for one player, so it takes no `opponent`")
        if self._players == 1 and self._scoring is OUTCOME_ONLY:
            warnings.warn(
                f"pz does not know the reward of {name}. It takes it as a share, and 1 as a win",
                stacklevel=1,
            )
        self._name, self._start_credit = name, 0.0
        self._opponent = opponent or "random"
        self._rules = json.dumps(
            [name, settings or {}, self._opponent], sort_keys=True, default=str
        )
        self._game_seed = 0
        self._history: list[str] = []
        self._board = ""

    def expert_action(self) -> str | None:
        """Return the shortest way in Hanoi, bisection, or "win or block" in the board games."""
        if self._outcome is None or self._outcome.terminated:
            return None
        return expert_move(self._game, self._turn_seed("expert"))

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        self._game_seed, self._history, self._board = seed % 2**31, [], ""
        with seeded(self._game_seed):
            self._game = self._make()
            self._scoring.patch(self._game)
            self._game.reset(num_players=self._players, seed=self._game_seed)
        if self._players == 1:
            patch_invalid_moves(self._game.state)
        self._start_credit = self._scoring.credit(self._game)
        self._instruction, self._max_score = "Play the game.", float(self._scoring.maximum)
        outcome = self._show(valid=True)
        by_texts = name_by_texts(self._instruction, outcome.observation)
        self._task_id = f"textarena/{self._name}/{by_texts if self._scoring.shows_task else seed}"
        return outcome

    def _credit_at_cut(self) -> float:
        return max(self._scoring.score_progress(self._game, self._start_credit), 0.0)

    def _read_reply(self, reply: str, last: Outcome) -> Reply:
        """Take the last bracketed moves of an untagged reply, on whichever line they stand."""
        visible = drop_thoughts(reply)[0]
        is_untagged = self.reply_format == "auto" and "<action" not in visible.lower()
        moves = _MOVES.findall(visible) if is_untagged else ()
        return super()._read_reply(moves[-1] if moves else reply, last)

    def _advance(self, command: str) -> Outcome:
        assert self._outcome is not None
        if len(command) > _MAX_LENGTH:
            complaint = f"That is no move: at most {_MAX_LENGTH} characters are allowed."
            return self._unreadable(self._outcome, complaint)
        try:
            return self._play(command if "[" in command else f"[{command}]")
        except ValueError, LookupError, ArithmeticError:  # some games trip over odd moves
            self._replay(self._game_seed, self._history)
            return self._unreadable(self._outcome, "The game could not read that move.")

    def _play(self, move: str) -> Outcome:
        state = self._game.state
        errors = state.error_count
        with seeded(self._turn_seed("chance")):
            self._game.step(move)
        valid = state.error_count <= errors and not state.game_info[0]["invalid_move"]
        if not state.done and state.current_player_id != 0:
            self._game.step(reply(self._game, self._opponent, self._turn_seed("opponent")))
        self._history.append(move)
        return self._show(valid)

    def _turn_seed(self, stream: str) -> int:
        return derive_seed(stream, self._game_seed, len(self._history))

    def _show(self, valid: bool) -> Outcome:
        state = self._game.state
        messages, state.observations[0] = state.observations[0], []
        texts, board = [], None
        for _, text, kind in messages:
            if isinstance(kind, str):  # some games echo the move with their arguments swapped
                continue
            if kind.name == "PROMPT":
                self._instruction = text.strip()
            elif kind.name == "GAME_BOARD":
                board = text
            elif kind.name != "PLAYER_ACTION":
                texts.append(text)
        reward, is_won = 0.0, False
        if state.done:  # many games do not draw their last board, and an earlier one would mislead
            reward, is_won = self._judge_end()
            texts.append(state.game_info[0].get("reason") or "The game is over.")
        else:
            self._board = board or self._board
            texts.append(self._board)
        observation = "\n".join(texts).strip() or "Your move."
        return Outcome(
            observation,
            score=max(reward, 0.0),
            reward=reward,
            terminated=bool(state.done),
            success=is_won,
            valid=valid,
            admissible_commands=list_commands(self._game, observation),
        )

    def _judge_end(self) -> tuple[float, bool]:
        """Return the reward of the finished game, and whether it is won."""
        game, scoring = self._game, self._scoring
        paid = float((game.state.rewards or {0: 0})[0])
        is_won = scoring.is_won(game) if scoring.is_won else paid >= scoring.maximum
        if is_won or paid < 0 or scoring is OUTCOME_ONLY:
            return paid, is_won
        return scoring.score_progress(game, self._start_credit), False

    def _replay(self, seed: int, history: list[str]) -> None:
        task_id = self._task_id
        self._start(seed, {})
        self._task_id = task_id
        for move in history:
            self._play(move)

    def _save(self) -> bytes:
        return json.dumps([self._rules, self._game_seed, self._history]).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        rules, seed, history = json.loads(engine)
        if rules != self._rules:
            raise EnvError(f"this snapshot is of {rules}, the environment {self._rules}")
        self._replay(seed, history)
