"""The keys under ``protocol`` and ``leaderboard`` in a matrix file."""

from collections.abc import Mapping
from typing import Any, Literal

import pydantic

from pz_agents.config import Settings
from pz_agents.prompting._prompt_templates import PatternText, PromptTemplates, TemplateText

TEMPLATED = "templated"
"""The agent that plays with a protocol's prompt."""

OVERALL = "Overall"
"""The heading of the mean over all games."""


class Intercept(Settings):
    """Commands that cost a turn and do not reach the game."""

    pattern: PatternText
    """A regular expression that is searched for in the command."""

    answer: str
    """The observation that follows."""

    valid: bool = False
    """Count the turn as valid, as for a thought."""


class Protocol(Settings):
    """How an episode is shown, played and scored."""

    name: str = pydantic.Field(default="own", min_length=1)
    """Tells its columns from others on the same environment."""

    list_commands: bool = False
    """Give the player the admissible commands."""

    opening: TemplateText = "{{ observation }}"
    """The first observation of a game, from `observation` and `instruction`."""

    intercept: tuple[Intercept, ...] = ()
    """Commands that the protocol answers itself."""

    restart: TemplateText | None = None
    """If set, a game that ends without a full win restarts and shows this, from `ending` and
    `opening`."""

    score: Literal["last", "highest"] = "last"
    """Which of an episode's scores counts."""

    whole_percent: bool = False
    """Round the score down to a whole percent of its maximum."""

    prompt: PromptTemplates = PromptTemplates()
    """The prompt of the agent `templated`."""

    training: bool = False
    """Language models are trained and evaluated as the agent `templated`, with this prompt."""

    @pydantic.model_validator(mode="after")
    def _check_training(self) -> Protocol:
        rules = ("opening", "intercept", "restart", "score", "whole_percent")
        for name in rules if self.training else ():
            if getattr(self, name) != type(self).model_fields[name].default:
                raise ValueError(f"`{name}` holds only in evaluation, so `training` cannot be set")
        return self


class PublishedBoard(Settings):
    """A published leaderboard whose protocol the matrix follows."""

    source: str = pydantic.Field(min_length=1)
    """Where the protocol is published."""

    measure: str = pydantic.Field(min_length=1)
    """What a game's score is, in a few words."""

    mean: Literal["games", "groups"] = "games"
    """What has equal weight in the overall score."""

    anchors: str = ""
    """A glob over the sources in `pz_bench/anchors.json` whose rows join `published`."""

    departures: tuple[str, ...] = ()
    """Where the matrix differs from the original; the page lists them."""

    datasets: tuple[str, ...] = ()
    """Data sets that `run` downloads in place of a stand-in."""

    stand_ins: bool = False
    """Play stand-ins for a benchmark too, such as your own data."""


class Game(Settings):
    """A game of a leaderboard, with the settings of its cells as the matrix file has them."""

    name: str
    group: str
    env: str
    seeds: int
    files: tuple[str, ...]
    settings: Mapping[str, Any]


class Reference(PublishedBoard):
    """What a suite stores of a leaderboard: it has all games, the missing ones too."""

    games: tuple[Game, ...]
