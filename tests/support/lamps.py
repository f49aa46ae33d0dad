"""A game with a new task in every episode, and a user's own parts of PriorZero for it."""

import numpy as np

from pz_agents.acting.root_prior import ActionScores, LearningPrior
from pz_agents.config import merge_settings
from pz_agents.priors.language import LanguagePrior
from pz_agents.settings import resolve
from pz_agents.unizero.root import RootPolicy
from pz_agents.worldmodel.texts import Encoder
from pz_envs.textenv import Outcome, TextEnv

COLOURS = ("red", "blue")
COMMANDS = (*(f"ring bell {number}" for number in range(14)), "press red", "press blue")


class Lamps(TextEnv):
    """The button of the lamp's colour wins. Any command ends the game."""

    def _start(self, seed, options):
        self._colour = np.random.default_rng(seed).choice(COLOURS)
        self._task_id, self._max_score = str(seed), 1.0
        return Outcome(f"Lamp {seed % 1000} is {self._colour}", 0.0, admissible_commands=COMMANDS)

    def _advance(self, command):
        won = command == f"press {self._colour}"
        return Outcome("Done.", float(won), float(won), True, won, admissible_commands=COMMANDS)


class NamedLamps(Lamps):
    """Every task has a word of its own."""

    def _start(self, seed, options):
        super()._start(seed, options)
        name = "".join(chr(ord("a") + int(digit)) for digit in str(seed))
        return Outcome(f"Lamp {name} is {self._colour}", 0.0, admissible_commands=COMMANDS)


class DarkLamps(Lamps):
    """The buttons appear after `switch on`. Bells and unlisted commands do nothing."""

    in_the_dark = COMMANDS[:2]

    def _start(self, seed, options):
        super()._start(seed, options)
        self._listed = (*self.in_the_dark, "switch on")
        return Outcome("It is dark.", 0.0, admissible_commands=self._listed)

    def _advance(self, command):
        if command not in self._listed or "bell" in command:
            return Outcome("Nothing happens.", 0.0, admissible_commands=self._listed)
        if command == "switch on":
            self._listed = COMMANDS[-3:]
            return Outcome(f"The lamp is {self._colour}", 0.0, admissible_commands=self._listed)
        return super()._advance(command)


class GuessableLamps(DarkLamps):
    """In hindsight, the look is a detour."""

    in_the_dark = COMMANDS[-2:]


class StrictLamps(DarkLamps):
    """An unlisted command loses, or raises."""

    def __init__(self, raises=False):
        super().__init__()
        self._raises = raises

    def _advance(self, command):
        if command in self._listed:
            return super()._advance(command)
        if self._raises:
            raise ValueError(command)
        return Outcome("Illegal move.", 0.0, terminated=True)


class WrongPrior(LanguagePrior):
    """Is sure of a bell, and ranks the buttons last."""

    def score_actions(self, moments):
        return [ActionScores(-10.0 * np.arange(len(COMMANDS))) for _ in moments]


class GoodPrior(LanguagePrior):
    """Gives the right button a chance of 57 %."""

    def score_actions(self, moments):
        right = [f"press {moment.observation.split()[-1]}" for moment in moments]
        return [ActionScores(3.0 * (np.array(COMMANDS) == command)) for command in right]

    def save(self):
        raise AssertionError("pz must not call a method of this name")


class CountingPrior(WrongPrior, LearningPrior):
    episodes = 0

    def observe(self, episodes, rng):
        self.episodes += len(episodes)
        return {"counted": self.episodes}

    def save(self, folder):
        (folder / "counted").write_text(str(self.episodes))

    def load(self, folder):
        self.episodes = int((folder / "counted").read_text())


class LastCommand(RootPolicy):
    def select(self, root, search, rng):
        return super().select(root, search, rng)._replace(played=len(root.policy) - 1)


class WordCounts(Encoder):
    width = 2

    def encode_states(self, states):
        return np.array([[len(state.text.split()), len(state.hashes)] for state in states])


def third_command(turn):
    return np.arange(len(turn.commands)) == 2


def one_weight(turn):
    return [1.0]


def recommended(**changes):
    """Return the variant `improve` with a small world model."""
    given = {
        "algorithm": "priorzero",
        "variant": "improve",
        "env": f"{__name__}:Lamps",
        "reader": "hidden",
        "steps": 2,
        "episodes_per_step": 6,
        "max_turns": 4,
        "max_updates": 4,
        "verdict_episodes": 0,
        "network": {"embed": 16, "heads": 2, "buckets": 64},
        "learner": {"batch_windows": 4},
    }
    return resolve(given | changes, "the test")


def taught(**changes):
    """Return a short run in which the warm start teaches `mini`."""
    given = {
        "algorithm": "planner",
        "env": f"{__name__}:Lamps",
        "language": {"model": "mini"},
        "steps": 7,
        "warm_start": {"steps": 4},
        "teaching": {"steps": 2, "guided_steps": 1, "tokens_per_step": 300},
        "max_turns": 2,
        "slots": 4,
        "verdict_episodes": 0,
        **{"width": 8, "layers": 1, "updates": 1, "search": "none"},
    }
    return resolve(merge_settings(given, changes), "the test")


def tutored(**changes):
    """Return a short run whose untrained warm start makes detours, so that a tutor teaches."""
    given = {
        "env": f"{__name__}:DarkLamps",
        "steps": 3,
        "max_turns": 8,
        "warm_start": {"steps": 0},
        "teaching": {"trial": False, "hindsight_episodes": 40},
    }
    return taught(**merge_settings(given, changes))
