"""Asks a model for the short report on an episode, and reads it; see ``_short_report``."""

import re
from collections.abc import Callable, Sequence

import numpy as np

from pz_agents.models.grammar import Free, Grammar, OneOf
from pz_agents.models.protocol import LanguageModel, past_reply
from pz_agents.prompting import _short_report
from pz_agents.prompting.reflection import Report, Verdict
from pz_agents.types import Ids, Trajectory
from pz_envs.replies import parse_reply

REPORT_TOKENS = 64
"""Most tokens of a short report: two commands and two labels."""

_MAX_QUOTED_BEFORE = 2  # a longer quote may not fit into a report
_MAX_ADVICE_TOKENS = 16  # the rest of a report is left for its quote
_MAX_REPORTS = 1000  # a grammar takes longer to compile with each

_REPORT = re.compile(_short_report.write_report("(.+?)", "(.+)"), re.DOTALL)


def report_prompt(
    model: LanguageModel,
    episode: Trajectory,
    room: int,
    shorten: Callable[[str], Ids],
    tells_reward: bool = False,
) -> Ids:
    """Return the episode's last prompt and reply, followed by the request for a report.

    Args:
        model: that played.
        episode: a finished episode.
        room: most tokens of the prompt.
        shorten: gives a prompt that ends with a message and fits, where this one would not.
        tells_reward: whether the request states the episode's return.
    """
    reward = episode.reward if tells_reward else None
    request = _short_report.request_report(episode.final_observation, reward)
    last = episode.steps[-1].sample if episode.steps else None
    if last is not None:
        asked = model.render([{"role": "user", "content": request}], continuation=True)
        ids = np.concatenate([last.prompt_ids, past_reply(model, last.token_ids), asked])
        if len(ids) <= room:
            return ids
    return shorten(request)


def loss_report_grammar(
    episode: Trajectory, lists: Sequence[Sequence[str]], rng: np.random.Generator
) -> Grammar | None:
    """Return the grammar of reports that blame a played command and name a better one.

    The better one is another listed command, or free text in a game without lists.

    Args:
        episode: a lost episode.
        lists: the admissible commands of each of its turns.
        rng: draws the reports that are allowed, where there are too many.

    Returns:
        None if no command can be quoted, or no turn listed another.
    """
    played = [_read_command(step.action) for step in episode.steps]
    is_free = not any(lists)
    reports = []
    for turn, (command, commands) in enumerate(zip(played, lists, strict=False)):
        quote = _short_report.quote_turn(played, turn)
        if command and quote.count(_short_report.AFTER) <= _MAX_QUOTED_BEFORE:
            others = [other for other in commands if _normalize(other) != _normalize(command)]
            endings = [""] if is_free else others
            reports += [_short_report.write_report(quote, ending) for ending in endings]
    if len(reports) > _MAX_REPORTS:
        reports = [reports[index] for index in rng.choice(len(reports), _MAX_REPORTS, False)]
    if not reports:
        return None
    advice = [Free(_MAX_ADVICE_TOKENS, one_line=True)] if is_free else []
    return Grammar.sequence(OneOf(reports), *advice)


def parse_short_report(text: str, episode: Trajectory) -> Report:
    """Return the report that ``text`` holds; its suggestion is the better command.

    The pivot is the first step that played the wrong command, after those that are quoted with it.

    Raises:
        ValueError: the text is no such report, or quotes a command that was not played.
    """
    text = text.strip()
    if text == _short_report.NOTHING_WRONG:
        return Report(text, None, "success")
    found = _REPORT.fullmatch(text)
    if found is None:
        raise ValueError("the report does not name a wrong command and a better one")
    wrong, better = (part.strip() for part in found.groups())
    played = [_command(step.action) for step in episode.steps]
    quote = [_command(part) for part in wrong.split(_short_report.AFTER)]
    pivot = _short_report.find_turn(played, quote)
    if pivot is None:
        raise ValueError(f"the report quotes {wrong!r}, which was not played")
    outcome: Verdict = "success_but_inefficient" if episode.success else "failure"
    return Report(text, wrong, outcome, better, pivot)


def _command(reply: str) -> str:
    """Return what two replies with the same command share."""
    return _normalize(_read_command(reply) or reply)


def _read_command(reply: str) -> str:
    return parse_reply(reply, "answer" if "<answer>" in reply else "action", "auto").command or ""


def _normalize(command: str) -> str:
    return " ".join(command.lower().split())
