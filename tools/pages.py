"""Fills in the parts of the manual that come from the code: ids, arguments and transcripts.

A page marks such a place with a comment. This script writes the text between the comment and
``<!-- end -->``:

    <!-- family countdown -->                     the family's ids, score and success
    <!-- arguments countdown -->                  a table of the family's arguments, or those of a
                                                  class (module:Class); each is described by the
                                                  first sentence of its entry under ``Args:``
    <!-- transcript pz/Countdown-v0 seed=0 -->    an episode of the expert; also turns=8 to show
                                                  so many, player=random, and arguments of the
                                                  environment as name=JSON

Run ``python tools/pages.py`` after a change; ``--check`` writes nothing and fails if a page is old.
An environment that cannot be played here (no story file, no Java) keeps its transcript.
"""

from __future__ import annotations

import inspect
import json
import pkgutil
import re
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from pz_envs.catalog import families, find, make_env, missing
from pz_envs.seeding import generator
from pz_envs.textenv import TextEnv

DOCS = Path(__file__).resolve().parents[1] / "docs"

_PLACE = re.compile(
    r"(<!-- (family|arguments|transcript) ([^>]*?) -->\n)(.*?)(<!-- end -->)", re.DOTALL
)
_LONGEST_OBSERVATION = 200
_COMMON_ARGUMENTS = ("admissible_commands", "reply_format", "render_mode")
"""Described once for all families, in environments.md."""


def filled(text: str) -> str:
    """Return a page with every marked place written anew."""

    def write(match: re.Match[str]) -> str:
        head, kind, words, old, end = match.groups()
        writers = {"family": family, "arguments": arguments, "transcript": transcript}
        new = writers[kind](words)
        return f"{head}{old if new is None else new}{end}"

    return _PLACE.sub(write, text)


def family(name: str) -> str:
    """Return what the reference says of a family: every id, the score and the success."""
    chosen = families()[name]
    rows = chosen.rows
    metrics = dict.fromkeys(f"`{row.metric}`" for row in rows)
    turns = [str(row.max_turns) for row in rows]
    facts = {
        "Ids": [f"`{row.id}`" for row in rows],
        "Score": [chosen.score],
        "Success": [chosen.success],
        "Leaderboard metric": list(metrics),
        "Turn limit": turns if len(set(turns)) > 1 else turns[:1],
        "Expert may fall short": [f"`{row.id}`" for row in rows if row.expert_score is not None],
        "No expert": [f"`{row.id}`" for row in rows if not row.expert],
    }
    lines = [f"- **{label}:** {', '.join(values)}" for label, values in facts.items() if values]
    return "\n".join(["", *lines, "", ""])


def arguments(name: str) -> str:
    """Return the table of arguments of a family, or of a class named as ``module:Class``.

    Arguments that tell a family's ids apart, such as Jericho's ``game``, are left out.

    Raises:
        ValueError: the class's docstring does not describe one of the arguments.
    """
    rows = () if ":" in name else families()[name].rows
    set_by_id = {key for row in rows for key in row.kwargs} if len(rows) > 1 else set()
    defaults = rows[0].kwargs if len(rows) == 1 else {}
    lines = {}
    for entry_point in dict.fromkeys([row.entry_point for row in rows] or [name]):
        env_class = pkgutil.resolve_name(entry_point)
        for key, parameter in inspect.signature(env_class).parameters.items():
            if key in (*_COMMON_ARGUMENTS, *set_by_id) or parameter.default is parameter.empty:
                continue
            default = repr(defaults.get(key, parameter.default)).replace("'", '"')
            lines[key] = f"| `{key}={default}` | {_description(env_class, key)} |"
    return "\n".join(
        ["", "| Argument and default | Meaning |", "|---|---|", *lines.values(), "", ""]
    )


def _description(env_class: type, argument: str) -> str:
    """Return the first sentence that a class's docstring has for an argument, as Markdown."""
    section = (inspect.getdoc(env_class) or "").partition("\nArgs:\n")[2]
    entry = re.search(rf"^    {argument}: (.*(?:\n        .*)*)", section, re.MULTILINE)
    if entry is None:
        raise ValueError(f"the docstring of {env_class.__name__} does not describe `{argument}`")
    text = " ".join(entry[1].split()).replace("``", "`")
    sentence = re.split(r"(?<!e\.g)\.(?: |$)", text)[0]
    return sentence[0].upper() + sentence[1:]


def transcript(words: str) -> str | None:
    """Return an episode as a page shows it; None where it cannot be played here."""
    env_id, *settings = words.split()
    options = dict(setting.split("=", 1) for setting in settings)
    seed, turns = int(options.pop("seed", 0)), int(options.pop("turns", 100))
    player = options.pop("player", "expert")
    if missing(find(env_id)) is not None:
        return None
    kwargs = {name: json.loads(value) for name, value in options.items()}
    with closing(make_env(env_id, **kwargs)) as env:
        lines = list(_played(env, seed, turns, player))
    given = "".join(f", `{name}={json.dumps(value)}`" for name, value in kwargs.items())
    head = f"The {player} player on `{env_id}`{given}, seed {seed}:"
    return "\n".join(["", head, "", "```text", *lines, "```", "", ""])


def _played(env: TextEnv, seed: int, turns: int, player: str) -> Iterator[str]:
    observation, info = env.reset(seed=seed, options={"expert": player == "expert"})
    yield _shortened(observation)
    rng = generator(seed)
    for _ in range(turns):
        if player == "expert":
            command = env.expert_action()
        else:
            listed = info["admissible_commands"]
            command = listed[int(rng.integers(len(listed)))] if listed else env.random_action(rng)
        if command is None:
            break
        observation, reward, terminated, truncated, info = env.step(command)
        yield f"> {command}"
        yield _shortened(observation)
        if reward:
            yield f"[reward {float(reward):+.3g}]"
        if terminated or truncated:
            break
    yield f"[score {info['score']:g} of {info['max_score']:g}]"


def _shortened(text: str) -> str:
    lines = [line.rstrip() for line in text.strip("\n").splitlines()]
    text = re.sub(r"\n{2,}", "\n", "\n".join(lines)).replace("```", "'''")
    if len(text) <= _LONGEST_OBSERVATION:
        return text
    half = _LONGEST_OBSERVATION // 2
    start, end = text[:half].rsplit(maxsplit=1)[0], text[-half:].split(maxsplit=1)[-1]
    return f"{start} [...] {end}"


def main(words: list[str]) -> int:
    """Write all pages, or those named; returns the exit code."""
    check = "--check" in words
    named = [Path(word) for word in words if not word.startswith("-")]
    old = 0
    for path in named or sorted(DOCS.rglob("*.md")):
        text = path.read_text("utf-8")
        new = filled(text)
        if new == text:
            continue
        old += 1
        sys.stdout.write(f"{'old' if check else 'written'}: {path}\n")
        if not check:
            path.write_text(new, "utf-8")
    return 1 if check and old else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
