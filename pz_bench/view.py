"""Episodes turn by turn: on a terminal, and as one HTML file that needs nothing else.

Everything shown is in the store: observation, admissible commands, reply with its reasoning folded,
the action read from it, reward and score, tokens with their log-probs as heat, and the visits of a
search. An episode is named ``CELL`` or ``CELL:NUMBER``; a cell by the first letters of its id.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from rich import box
from rich.console import Group, RenderableType
from rich.panel import Panel
from rich.rule import Rule
from rich.table import Column, Table
from rich.text import Text

from pz_bench import store
from pz_bench.store import COMMANDS, CellResult, EpisodeRecord, commands_of
from pz_envs._terminal import printable
from pz_envs.errors import ConfigError, did_you_mean
from pz_envs.replies import parse_reply

_THOUGHT = re.compile(r"<think>.*?(?:</think>|$)", re.DOTALL | re.IGNORECASE)
_FOLDED_WORDS = 24
_FOLDED_COMMANDS = 6
_MOST_VISITED = 8
_BAR = 24
_COLD = -4.0


def find(runs: Path, reference: str, *, failed_only: bool = False) -> CellResult:
    """Return what ``CELL`` or ``CELL:NUMBER`` names.

    Args:
        runs: the store.
        reference: the first letters of a cell's id, and an episode's number.
        failed_only: leave out episodes that succeeded.

    Raises:
        ConfigError: no such cell or episode, or several cells begin so.
        DataError: a file of the store is broken.
    """
    name, colon, number = reference.partition(":")
    folders = {folder.name: folder for folder in store.cell_folders(runs)}
    begin = [folder for cell, folder in folders.items() if name and cell.startswith(name)]
    if len(begin) != 1:
        count = f"{len(begin)} cells begin" if begin else f"no cell of {runs} begins"
        hint = "" if begin else did_you_mean(name, folders)
        raise ConfigError(f"{count} with `{name}`.{hint} The cells there are: pz-bench status")
    episodes = store.read_episodes(begin[0])
    if colon:
        chosen = tuple(episode for episode in episodes if str(episode.episode) == number)
        if not chosen:
            raise ConfigError(f"{reference}: the cell has episodes 0 to {len(episodes) - 1}")
        episodes = chosen
    elif failed_only:
        episodes = tuple(episode for episode in episodes if outcome(episode) != "success")
    return replace(store.read_cell(begin[0]), episodes=episodes)


def _latest_cell(runs: Path) -> str:
    """Return the id of the cell that played an episode last.

    Raises:
        ConfigError: the store has no episode.
    """
    logs = (folder / store.EPISODES for folder in store.cell_folders(runs))
    played = [log for log in logs if log.exists() and log.stat().st_size]
    if not played:
        raise ConfigError(f"{runs} holds no episode yet. Play some: pz-bench run --matrix")
    return max(played, key=lambda log: log.stat().st_mtime_ns).parent.name


def _text(text: str, style: str = "") -> Text:
    """Return text from a game or an agent for a terminal: no markup, no control characters."""
    return Text(printable(text), style=style)


def overview(cell: CellResult) -> RenderableType:
    """Return the list of a cell's episodes for a terminal."""
    table = Table(title=_text(cell.title), box=box.SIMPLE_HEAD, title_justify="left")
    for head in ("episode", "task", "outcome", "score", "turns", "invalid", "tokens", "ended by"):
        table.add_column(head)
    for episode in cell.episodes:
        style = "green" if episode.success else "red" if episode.status != "ok" else ""
        ending = "the game" if episode.terminated else episode.error or ""
        table.add_row(
            str(episode.episode),
            _text(episode.task_id),
            Text(outcome(episode), style=style),
            f"{episode.score:g} of {episode.max_score:g}",
            str(episode.turns),
            str(episode.invalid),
            str(episode.sampled_tokens),
            _text(episode.truncated or ending),
        )
    return table


def outcome(episode: EpisodeRecord) -> str:
    """Return ``success``, ``no success`` or the status of an episode that broke."""
    if episode.status != "ok":
        return episode.status
    return "success" if episode.success else "no success"


def turn_by_turn(cell: CellResult, *, full: bool = False) -> RenderableType:
    """Return the shown episodes for a terminal; ``full`` unfolds reasoning and commands."""
    parts: list[RenderableType] = []
    for episode in cell.episodes:
        title = f"{cell.title}, episode {episode.episode}: {outcome(episode)}"
        parts.append(Rule(_text(title)))
        for number, commands in enumerate(commands_of(episode.steps)):
            parts += _step(number, episode.steps[number], commands, full)
        parts.append(Panel(_text(episode.final_observation), title="end", box=box.ROUNDED))
        if episode.error:
            parts.append(_text(episode.error, style="red"))
    return Group(*parts)


def side_by_side(left: CellResult, right: CellResult, *, full: bool = False) -> RenderableType:
    """Return two episodes next to each other."""
    table = Table.grid(Column(ratio=1), Column(ratio=1), expand=True, padding=(0, 1))
    table.add_row(turn_by_turn(left, full=full), turn_by_turn(right, full=full))
    return table


def read_reply(text: str) -> tuple[str, str]:
    """Return (reasoning, action) of a reply, tags taken off."""
    thought = "".join(_THOUGHT.findall(text))
    tag = "answer" if "<answer" in text.lower() else "action"
    command = parse_reply(text, tag=tag).command
    return re.sub(r"</?think>", "", thought, flags=re.IGNORECASE).strip(), command or text.strip()


def to_html(shown: Sequence[CellResult]) -> str:
    """Return the page: pick an episode on the left, read it on the right, a second one beside it.

    It makes no request; texts are put into it as data, never as markup.
    """
    data = json.dumps([_as_data(cell) for cell in shown], ensure_ascii=True, allow_nan=False)
    # "<" as an escape: no text can end the script element it stands in.
    data = data.replace("<", "\\u003c")
    return Path(__file__).with_name("view.html").read_text("utf-8").replace("{{ data }}", data)


def to_json(cell: CellResult) -> str:
    """Return the cell's spec and its episodes as JSON, each turn with its commands in full."""
    data = _as_data(cell)
    for episode in data["episodes"]:
        for step, commands in zip(episode["steps"], commands_of(episode["steps"]), strict=True):
            step[COMMANDS] = commands
    return json.dumps(data, indent=1, allow_nan=False)


def _as_data(cell: CellResult) -> Mapping[str, Any]:
    episodes = []
    for episode in cell.episodes:
        values = asdict(episode) | {"outcome": outcome(episode)}
        for step in values["steps"]:
            step["thought"], step["command"] = read_reply(str(step["action"]))
        episodes.append(values)
    spec = cell.spec
    return {
        "id": cell.id,
        "title": cell.title,
        "env": spec.env,
        "spec": spec.model_dump(mode="json") | {"algorithm": spec.player},
        "episodes": episodes,
    }


def _step(
    number: int, step: Mapping[str, Any], commands: Sequence[str] | None, full: bool
) -> list[RenderableType]:
    thought, action = read_reply(str(step["action"]))
    parts: list[RenderableType] = [
        Panel(_text(str(step["observation"])), title=f"turn {number}", box=box.ROUNDED)
    ]
    if commands is not None:
        parts.append(_commands(commands, action, full))
    if thought:
        words = thought.split()
        kept = words if full else words[:_FOLDED_WORDS]
        more = f" … ({len(words)} words)" if len(kept) < len(words) else ""
        parts.append(_text(f"  thinks: {' '.join(kept)}{more}", style="dim italic"))
    if step.get("pieces"):
        parts.append(_heat(step["pieces"], step["log_probs"]))
    marks = [] if step["valid"] else ["not valid"]
    marks += ["cannot be read"] if step["format_error"] else []
    left_out = step.get("notes", {}).get("left_out_tokens")
    marks += [f"{left_out} tokens of the message did not fit the model"] if left_out else []
    line = _text(f"> {action}", style="bold cyan")
    tokens = f", {step['tokens']} tokens" if step.get("tokens") else ""
    line.append(f"   reward {step['reward']:+g}, score {step['score']:g}{tokens}", style="dim")
    if marks:
        line.append(printable(f"   {', '.join(marks)}"), style="yellow")
    parts.append(line)
    visits = step.get("notes", {}).get("visits")
    if isinstance(visits, Mapping):
        parts.append(_visits(visits, step["notes"].get("prior", {}), action))
    return parts


def _commands(commands: Sequence[str], action: str, full: bool) -> Text:
    """Return the admissible commands in one line, the first few of them unless ``full``."""
    line = Text(f"  {len(commands)} commands: ", style="dim")
    kept = commands if full else commands[:_FOLDED_COMMANDS]
    for number, command in enumerate(kept):
        line.append(" · " if number else "")
        line.append(printable(command), style="bold cyan" if command == action else "")
    if len(kept) < len(commands):
        line.append(f" … and {len(commands) - len(kept)} more")
    return line


def _visits(visits: Mapping[str, int], prior: Mapping[str, float], action: str) -> Table:
    """Return a bar for each of the most visited commands, the chosen one marked."""
    table = Table.grid(padding=(0, 1))
    most = sorted(visits.items(), key=lambda item: -item[1])
    for command, count in most[:_MOST_VISITED]:
        if count > 0:
            chosen = command == action
            table.add_row(
                Text("  ▸" if chosen else "   ", style="cyan"),
                _text(command, style="bold cyan" if chosen else ""),
                Text("█" * max(1, round(_BAR * count / most[0][1])), style="cyan"),
                Text(str(count)),
                Text(f"prior {prior[command]:.2f}" if command in prior else "", style="dim"),
            )
    left = [count for _, count in most[_MOST_VISITED:] if count > 0]
    if left:
        table.add_row("", Text(f"{len(left)} others", style="dim"), "", Text(str(sum(left))))
    return table


def _heat(pieces: Sequence[str], log_probs: Sequence[float | None]) -> Text:
    """Return the sampled tokens, the less likely the redder."""
    text = Text("  ")
    for piece, log_prob in zip(pieces, log_probs, strict=True):
        surprise = 0.0 if log_prob is None else min(1.0, log_prob / _COLD)
        text.append(printable(piece.replace("\n", "⏎")), style=f"on rgb({int(200 * surprise)},0,0)")
    return text
