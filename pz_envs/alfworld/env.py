"""The ALFWorld environment: one household task an episode, in the words of the original.

Observations, admissible commands and the end are those of the reference engine (textworld 1.7.0
with alfworld 0.4.2); golden transcripts and a differential test hold the native engine in them.
Success means that the goal of the game's PDDL problem holds; nothing else scores. A command that is
not admissible answers "Nothing happens." and is an invalid step.
"""

import json
import logging
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Literal, get_args

import numpy as np

from pz_envs._arguments import check_choice
from pz_envs.alfworld.games import (
    GENERATED,
    Game,
    Games,
    Opened,
    Split,
    choose,
    load_games,
    open_game,
)
from pz_envs.alfworld.goals import Goals, check_not_generated, load_goals
from pz_envs.alfworld.household import with_original_texts
from pz_envs.alfworld.native import NOTHING, Household, Record
from pz_envs.alfworld.reference import ReferenceHousehold
from pz_envs.alfworld.search import search
from pz_envs.errors import ConfigError, EnvError
from pz_envs.migrate import upgrade_household
from pz_envs.textenv import Outcome, ReplyFormat, TextEnv, task_index

EngineName = Literal["native", "reference"]

_GOAL_PREFIX = "Your task is to: "

_log = logging.getLogger(__name__)


class ALFWorldEnv(TextEnv):
    """A household task: go, open, take, clean, heat, cool, use, put.

    ``info["extra"]`` holds the game's name, task type, wording (``move X to Y`` or
    ``put X in/on Y``: the two published grammars), whether it knows ``help``, whether it was
    generated, the engine, and under ``not_covered`` why that is not the native one although it was
    asked for (None otherwise).

    Args:
        split: ``"train"`` (3,553 games), ``"valid_seen"`` (140) or ``"valid_unseen"`` (134);
            generated: 3,600, 150 and 150.
        task_types: one of the six task types or several; None is all.
        source: an archive or folder of ``game.tw-pddl`` files in place of the published ones, or
            ``"generated"``. ``reset(options={"index": i})`` picks a game by its place in the sorted
            list, else the seed does.
        goals: ``"template"``, or ``"human"`` for the goals that ALFRED's crowd workers wrote. A
            game has several of these, and the seed picks one.
        engine: ``"native"``, or ``"reference"`` for TextWorld's PDDL engine in a child process. A
            file that the native engine does not cover is played on the reference anyway.
        admissible_commands: whether ``info`` lists the commands that do something now.
        verbatim: take only the game's own wording of ``move X to Y`` or ``put X in/on Y``.
        reply_format: see ``TextEnv``.
        render_mode: see ``TextEnv``.

    Raises:
        ConfigError: an argument is out of range.
        DataError: the games or their human goals are missing or broken.
    """

    family: ClassVar[str] = "alfworld"
    can_snapshot: ClassVar[bool] = True
    _human_goals: Goals | None = None

    def __init__(
        self,
        *,
        split: Split = "train",
        task_types: Sequence[str] | str | None = None,
        source: str | None = None,
        goals: Literal["template", "human"] = "template",
        engine: EngineName = "native",
        admissible_commands: bool = True,
        verbatim: bool = False,
        reply_format: ReplyFormat = "auto",
        render_mode: str | None = None,
    ) -> None:
        super().__init__(reply_format=reply_format, render_mode=render_mode)
        check_choice("engine", engine, get_args(EngineName))
        check_choice("goals", goals, ("template", "human"))
        if goals == "human":
            check_not_generated(split, source)
        self._split, self._source = split, source
        self._task_source = {"source": source} if source == GENERATED else {}
        self._verbatim = verbatim
        self._games = load_games(split, source)
        self._chosen = choose(self._games.games, task_types)
        if goals == "human":
            self._human_goals = load_goals(split, source, self._chosen)
        self.task_range = range(len(self._chosen))
        self._lists = admissible_commands
        self._engine: EngineName = engine
        self._game: Game | None = None
        self._record = Record("", "", "", ())
        self._playing: Household | ReferenceHousehold | None = None
        self._reference: ReferenceHousehold | None = None
        self._followed: int | None = 0
        self._extra: dict[str, Any] = {}

    def expert_action(self) -> str | None:
        """Return the next command of the game's walkthrough, off it that of a plan from here.

        None when the game is won, or can no longer be: a thing in hand that fits nowhere.
        """
        household = self._playing
        if household is None or household.won:
            return None
        if self._followed is not None:
            ahead = self._record.walkthrough[self._followed :]
            if ahead and ahead[0] in household.admissible():
                return ahead[0]
        plan = household.plan()
        return plan[0] if plan else None

    def teacher_action(self) -> str | None:
        """Return the next command of a player who has to find things (``alfworld.search``).

        The reference engine has no such player; there it is ``expert_action``.
        """
        household = self._playing
        if not isinstance(household, Household):
            return self.expert_action()
        return None if household.won else search(household)

    def state_key(self) -> str:
        """Return where everything is and how it was treated; what the player knows does not count.

        On the reference engine, which can only be asked for its answers, it is the last of them.
        """
        household = self._playing
        if not isinstance(household, Household):
            return super().state_key()
        return json.dumps(household.changes())

    def close(self) -> None:
        """End the reference engine's process, if there is one."""
        if self._reference is not None:
            self._reference.close()
        super().close()

    def random_action(self, rng: np.random.Generator) -> str | None:
        """Return a random admissible command."""
        if self._playing is None:
            return None
        commands = self._playing.admissible()
        return commands[int(rng.integers(len(commands)))]

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        game = self._chosen[task_index(options, len(self._chosen))]
        household = self._open(self._games, game)
        self._followed = 0
        observation = household.begin()
        self._task_id = f"alfworld/{self._split}/{game.name}"
        self._max_score = 1.0
        self._instruction = self._record.task
        if self._human_goals is not None:
            wordings = self._human_goals[game.name]
            self._instruction = _GOAL_PREFIX + wordings[seed % len(wordings)]
            observation = observation.partition(_GOAL_PREFIX)[0] + self._instruction
        self._extra["help"] = "help" in household.admissible()
        return self._outcome_of(household, observation)

    def _advance(self, command: str) -> Outcome:
        household = self._playing
        assert household is not None
        command = command if self._verbatim else self._record.worded(command)
        answer = household.play(command)
        if answer is None:
            return self._outcome_of(household, NOTHING, valid=False)
        if self._followed is not None:
            ahead = self._record.walkthrough[self._followed :]
            follows = bool(ahead) and command.strip() == ahead[0]
            self._followed = self._followed + 1 if follows else None
        return self._outcome_of(household, answer)

    def _save(self) -> bytes:
        assert self._playing is not None
        game, engine = self._extra["game"], self._extra["engine"]
        state = [game, engine, self._followed, self._playing.state()]
        return json.dumps(state, separators=(",", ":")).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        name, saved_by, followed, state = json.loads(engine)
        games = self._games if name in self._games else self._find_games(header)
        game = games.find(name)
        self._outcome = None  # the episode on the table goes away, whatever comes of this
        household = self._open(games, game)
        if saved_by != self._extra["engine"]:
            raise EnvError(
                f"this snapshot is of engine={saved_by!r}, the environment plays the game on "
                f"{self._extra['engine']!r}; restore it in an environment with the same engine"
            )
        if isinstance(household, Household):
            state = upgrade_household(state, household.world.spots)
        household.set_state(state)
        self._extra["help"] = header["outcome"]["extra"]["help"]
        self._followed = followed

    def _find_games(self, header: Mapping[str, Any]) -> Games:
        """Return the games of a snapshot's own split, which are generated if it says so."""
        split = header["task_id"].split("/")[1]
        if header["outcome"]["extra"]["generated"]:
            return load_games(split, GENERATED)
        return load_games(split, None if self._source == GENERATED else self._source)

    def _open(self, games: Games, game: Game) -> Household | ReferenceHousehold:
        """Put the start of ``game`` on the table."""
        if self._playing is not None and game == self._game:
            return self._playing
        opened = open_game(games, game)
        self._playing = self._choose_engine(opened)
        self._game, self._record = game, opened.record
        fell_back = opened.not_covered if self._engine == "native" else ""
        if fell_back:
            _log.info("%s is played on the reference engine: %s", game.name, fell_back)
        self._extra = {
            "game": game.name,
            "task_type": game.task_type,
            "wording": opened.record.wording,
            "generated": games.source == GENERATED,
            "engine": "native" if isinstance(self._playing, Household) else "reference",
            "not_covered": fell_back or None,
        }
        return self._playing

    def _choose_engine(self, opened: Opened) -> Household | ReferenceHousehold:
        """Return the game on the native engine, or on this environment's one reference engine.

        Raises:
            ConfigError: the reference engine is needed and not installed.
        """
        if opened.world is not None and self._engine == "native":
            return Household(opened.world)
        if self._reference is None:
            try:
                self._reference = ReferenceHousehold()
                self.can_copy = False
            except ConfigError as error:
                why = opened.not_covered or "engine='reference'"
                raise ConfigError(f"{why}: {error}") from error
        self._reference.open(with_original_texts(opened.record))
        return self._reference

    def _outcome_of(
        self, household: Household | ReferenceHousehold, observation: str, valid: bool = True
    ) -> Outcome:
        won = household.won
        return Outcome(
            observation,
            score=float(won),
            reward=float(won),
            terminated=won,
            success=won,
            valid=valid,
            admissible_commands=household.admissible() if self._lists else None,
            extra=self._extra,
        )
