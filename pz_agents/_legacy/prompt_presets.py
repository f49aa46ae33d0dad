"""The prompt presets of release 85e0d64, built from each family's ``Prompt``."""

from __future__ import annotations

from dataclasses import dataclass

from pz_agents.prompting.conversation import Template, for_family
from pz_envs.catalog import families
from pz_envs.families import Prompt

_USUAL = Prompt()
_ANSWERED = ("countdown", "math")
"""The families whose replies have the tag `answer`."""


@dataclass(frozen=True, slots=True)
class Preset:
    """A family's ``Prompt``, with the family's name and the tag of its replies."""

    family: str
    tag: str = "action"
    advice: str = _USUAL.advice
    user: str = _USUAL.user
    commands: str = _USUAL.commands
    separator: str = _USUAL.separator
    reminder: str = _USUAL.reminder
    history: int | None = _USUAL.history

    @property
    def rules(self) -> str:
        """How the game goes and how to play it well, with ``{instruction}``."""
        return Prompt(self.advice).rules("{instruction}")

    @property
    def system(self) -> str:
        """The system message: the rules and the format of a reply, with ``{tag}``."""
        plain = for_family(Template("", system="{system}", by_family=True), None)
        return plain.system.replace("{instruction}", self.rules, 1)


def _preset(family: str, prompt: Prompt) -> Preset:
    texts = (prompt.advice, prompt.user, prompt.commands, prompt.separator, prompt.reminder)
    return Preset(family, "answer" if family in _ANSWERED else "action", *texts, prompt.history)


GENERIC = Preset("", reminder="")
PRESETS = {name: _preset(name, family.prompt) for name, family in families().items()}
