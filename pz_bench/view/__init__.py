"""Episodes on a terminal: as a list, turn by turn, and as counts of failures.

Everything shown is in the store: instruction, prompt, observation, admissible commands, reply with
its reasoning folded, the action read from it, reward and score, tokens with their log-probs as
heat, the visits of a search, and a sample of training rollouts.
"""

import itertools
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from rich import box
from rich.console import Group as Stack
from rich.console import RenderableType
from rich.panel import Panel
from rich.rule import Rule
from rich.table import Column, Table
from rich.text import Text

from pz_agents.training.run_notes import read_rollouts
from pz_bench import store
from pz_bench.spelling import spell_command
from pz_bench.store import CellResult, EpisodeRecord, commands_of, prompts_of
from pz_bench.view import failures, page
from pz_bench.view.page import Group, TurnView, read_reply
from pz_bench.view.requests import describe_requests
from pz_bench.view.thinking import Thinking
from pz_envs._terminal import printable
from pz_envs.errors import ConfigError, did_you_mean

_FOLDED_WORDS = 24
_FOLDED_COMMANDS = 6
_BAR = 5
_COLD = -4.0
_MOST_TASKS = 10
_MOST_EPISODES = 40
_SHORT_ID = 6


def find(runs: Path, name: str) -> CellResult:
    """Return the cell whose id begins with ``name``.

    Raises:
        ConfigError: there is no such cell, or several cells begin so.
        DataError: a file of the store is broken.
    """
    folders = {folder.name: folder for folder in store.cell_folders(runs)}
    begin = [folder for cell, folder in folders.items() if name and cell.startswith(name)]
    if len(begin) != 1:
        count = f"{len(begin)} cells begin" if begin else f"no cell of {runs} begins"
        hint = "" if begin else did_you_mean(name, folders)
        status = spell_command(runs, "status")
        raise ConfigError(f"{count} with `{name}`.{hint} The cells there are: {status}")
    return store.read_result(begin[0])


def keep_episode(cell: CellResult, number: str, reference: str) -> CellResult:
    """Return the cell with only one episode; raises ConfigError if it has no such one."""
    episodes = tuple(episode for episode in cell.episodes if str(episode.episode) == number)
    if not episodes:
        has = f"episodes 0 to {len(cell.episodes) - 1}" if cell.episodes else "no episode yet"
        raise ConfigError(f"{reference}: the cell has {has}")
    return replace(cell, episodes=episodes)


def keep_failed(cell: CellResult) -> CellResult:
    """Return the cell without the episodes that succeeded."""
    return replace(cell, episodes=tuple(filter(failures.has_failed, cell.episodes)))


def rollouts_of(runs: Path, cell: CellResult) -> tuple[Mapping[str, Any], ...]:
    """Return the sampled rollouts of the training whose weights a cell played with."""
    trainer = cell.identity["spec"]["trained_on"] if cell.spec.trained_on else cell.id
    return tuple(read_rollouts(store.cell_folder(runs, trainer) / store.TRAIN))


def latest_cell(runs: Path, suite: str | None = None) -> str:
    """Return the id of the cell that played an episode last, in a suite or in the whole store.

    Raises:
        ConfigError: the store has no episode.
    """
    folders = store.cell_folders(runs)
    if suite is not None:
        folders = [store.cell_folder(runs, cell.id) for cell in store.read_suite(runs, suite).cells]
    logs = (folder / store.EPISODES for folder in folders)
    played = [log for log in logs if log.exists() and log.stat().st_size]
    if not played:
        raise ConfigError(f"{runs} holds no episode yet. Play some: pz-bench run --matrix")
    return max(played, key=lambda log: log.stat().st_mtime_ns).parent.name


def _text(text: str, style: str = "") -> Text:
    """Return text from a game or an agent for a terminal: no markup, no control characters."""
    return Text(printable(text), style=style)


def _table(title: str, *heads: str) -> Table:
    """Return a table whose texts are broken into lines, never cut."""
    columns = (Column(head, overflow="fold") for head in heads)
    return Table(
        *columns,
        title=_text(title),
        box=box.SIMPLE_HEAD,
        title_justify="left",
        padding=(0, 0, 0, 1),
    )


def overview(cell: CellResult) -> RenderableType:
    """Return the list of a cell's episodes."""
    return _list(cell.title, [(str(episode.episode), episode) for episode in cell.episodes])


def summary(group: Group, *, full: bool = False) -> RenderableType:
    """Return how a group's episodes went, their list, and the failures by task.

    The list of several cells is cut short unless ``full``.
    """
    results, *tasks = _failures(group, full)
    if len(group.cells) == 1:
        repeats = [Text(group.repeats, "dim")] if group.repeats else []
        return Stack(results, overview(group.cells[0]), *repeats, *tasks, *list_transcripts(group))
    episodes = [
        (f"{cell.id[:_SHORT_ID]}:{episode.episode}", episode)
        for cell in group.cells
        for episode in cell.episodes
    ]
    table = _list(f"{group.row} on {group.column}", episodes[: None if full else _MOST_EPISODES])
    more = _more(len(episodes) - table.row_count)
    return Stack(results, table, *more, *tasks, *list_transcripts(group))


def count_results(group: Group) -> RenderableType:
    """Return a group's name, and how its episodes went."""
    results, *_ = _failures(group, full=False)
    return Stack(_text(f"{group.row} on {group.column}"), results)


def list_transcripts(group: Group) -> list[Text]:
    """Return a line that names the episodes with a transcript, if some have none."""
    if not any(episode.scores_only for cell in group.cells for episode in cell.episodes):
        return []
    whole = [
        f"{cell.id[:_SHORT_ID]}:{episode.episode}"
        for cell in group.cells
        for episode in cell.episodes
        if not episode.scores_only
    ]
    names = ", ".join(whole[:_MOST_TASKS]) + (" and more" if len(whole) > _MOST_TASKS else "")
    return [Text(f"These cells were packed. Episodes with a transcript: {names or 'none'}.", "dim")]


def _list(title: str, episodes: Sequence[tuple[str, EpisodeRecord]]) -> Table:
    # A search has no tokens of its own, whatever its prior has spent.
    tokens = ["tokens"] * any(episode.sampled_tokens for _, episode in episodes)
    table = _table(title, "episode", "task", "score", "turns", "invalid", *tokens, "ending")
    table.columns[0].no_wrap = True
    for name, episode in episodes:
        style = "red" if episode.status != "ok" else "green" if episode.success else ""
        table.add_row(
            name,
            _text(episode.task_id),
            failures.score_text(episode),
            str(episode.turns),
            str(episode.invalid),
            *[str(episode.sampled_tokens)] * len(tokens),
            _text(episode.error or failures.ending(episode), style),
        )
    return table


def _more(count: int) -> list[Text]:
    return [Text(f"and {count} more: --full", style="dim")] if count > 0 else []


def _failures(group: Group, full: bool) -> list[RenderableType]:
    endings = failures.count_endings(group.counted)
    total = failures.describe_results(group.counted).capitalize()
    by_ending = "; ".join(f"{count} × {ending}" for ending, count in endings)
    tasks = {t: n for t, n in failures.count_tasks(group.counted).items() if n.won < n.played}
    # The list above says as much, where each task was played once.
    is_repeated = any(tally.played > 1 for tally in tasks.values())
    if not (is_repeated and failures.is_about_wins(group.counted)):
        return [_text(f"{total} ({by_ending})." if endings else f"{total}.", "bold")]
    table = _table("", "task", "no success")
    for task, tally in list(tasks.items())[: None if full else _MOST_TASKS]:
        table.add_row(_text(task), f"{tally.played - tally.won} of {tally.played}")
    return [_text(f"{total} ({by_ending}).", "bold"), table, *_more(len(tasks) - table.row_count)]


def differences(left: Group, right: Group, *, full: bool = False) -> RenderableType:
    """Return the tasks that one group solves and the other does not, in both directions."""
    parts: list[RenderableType] = []
    for ours, theirs in ((left, right), (right, left)):
        tallies = [failures.count_tasks(group.counted) for group in (ours, theirs)]
        tasks = failures.solved_only_by(*tallies)
        shared = len(tallies[0].keys() & tallies[1].keys())
        head = f"{ours.column}: {ours.row} solves {len(tasks)} of {shared} shared tasks"
        parts.append(_text(f"{head} that {theirs.row} does not.", "bold"))
        table = _table("", "task", "won by the first", "by the second")
        for task in tasks[: None if full else _MOST_TASKS]:
            table.add_row(_text(task), *(f"{t[task].won} of {t[task].played}" for t in tallies))
        parts += [table, *_more(len(tasks) - table.row_count)] if tasks else []
    return Stack(*parts)


def training_rollouts(group: Group, *, full: bool = False) -> RenderableType:
    """Return the sampled rollouts with rewards and advantages; ``full`` adds what was observed."""
    parts: list[RenderableType] = [_text(f"Training of {group.cells[0].title}", "bold")]
    if not group.rollouts:
        reason = (
            "No rollouts. Only language models' trainings keep any. "
            "A packed store has those of each row's first seed."
        )
        return Stack(*parts, Text(reason))
    for step, alike in itertools.groupby(group.rollouts, lambda rollout: rollout["step"]):
        rollouts = list(alike)
        parts.append(Rule(_text(f"step {step}: {rollouts[0]['task_id']}")))
        if full and rollouts[0].get("prompt"):
            parts.append(_panel(rollouts[0]["prompt"], "prompt"))
        for rollout in rollouts:
            reward, advantage = (
                "none" if rollout.get(key) is None else f"{rollout[key]:+.3g}"
                for key in ("reward", "advantage")
            )
            parts.append(_text(f"{rollout['kind']}: reward {reward}, advantage {advantage}"))
            if full:
                for turn in rollout["turns"]:
                    parts += [
                        _text(turn["observation"], "dim"),
                        _text(f"> {turn['reply']}", "cyan"),
                    ]
            else:
                actions = (read_reply(turn["reply"])[1] for turn in rollout["turns"])
                parts.append(_text(f"  {' · '.join(actions)}", "cyan"))
            if left_out := rollout.get("turns_left_out"):
                parts.append(Text(f"  {left_out} turns were not kept", style="dim"))
    return Stack(*parts)


def _panel(text: str, title: str) -> Panel:
    return Panel(_text(text), title=title, box=box.ROUNDED)


def _requests(described: Sequence[tuple[str, str]]) -> list[RenderableType]:
    return [Panel(_text(text), title=_text(title)) for title, text in described]


def turn_by_turn(cell: CellResult, *, full: bool = False) -> RenderableType:
    """Return the shown episodes for a terminal, each with its instruction and first prompt.

    ``full`` unfolds reasoning and commands, and shows the prompt of every turn.
    """
    parts: list[RenderableType] = []
    for episode in cell.episodes:
        title = f"{cell.title}, episode {episode.episode}: {failures.headline(episode)}"
        parts.append(Rule(_text(title)))
        if episode.scores_only:
            score = f"score {failures.score_text(episode)} in {episode.turns} turns"
            parts.append(_text(f"{episode.task_id}: {score}, {failures.ending(episode)}."))
            parts.append(_text(page.NO_TRANSCRIPT, "yellow"))
            continue
        parts += [_panel(episode.instruction, "instruction")] if episode.instruction else []
        steps, views = episode.steps, page.read_turns(episode)
        turns = zip(steps, views, commands_of(steps), prompts_of(steps), strict=True)
        for number, (step, turn, commands, prompt) in enumerate(turns):
            observation, *reply = _step(number, step, turn, commands, full)
            is_shown = prompt is not None and (full or number == 0)
            seen = [_panel(prompt or "", "prompt, as the model saw it")] if is_shown else []
            parts += [observation, *seen, *reply]
        parts.append(_panel(episode.final_observation, "end"))
        parts += _requests(describe_requests(episode.error_notes or {})) if full else []
        if episode.error:
            parts.append(_text(episode.error, style="red"))
    return Stack(*parts)


def side_by_side(left: CellResult, right: CellResult, *, full: bool = False) -> RenderableType:
    """Return two episodes next to each other."""
    table = Table.grid(Column(ratio=1), Column(ratio=1), expand=True, padding=(0, 1))
    table.add_row(turn_by_turn(left, full=full), turn_by_turn(right, full=full))
    return table


def _step(
    number: int, step: Mapping[str, Any], turn: TurnView, commands: Sequence[str] | None, full: bool
) -> list[RenderableType]:
    thought, action, thinking = turn.thought, turn.command, turn.thinking
    parts: list[RenderableType] = [_panel(str(step["observation"]), f"turn {number}")]
    if commands is not None:
        parts.append(_commands(commands, action, full))
    if thought:
        words = thought.split()
        kept = words if full else words[:_FOLDED_WORDS]
        more = f" … ({len(words)} words)" if len(kept) < len(words) else ""
        parts.append(_text(f"  thinks: {' '.join(kept)}{more}", style="dim italic"))
    parts += _requests(thinking.requests) if full else []
    parts += [_text(f"  calls {call}", style="dim") for call in thinking.tool_calls]
    if thinking.reply:
        parts.append(_panel(thinking.reply, "the language model's last reply"))
    if thinking.proposed:
        names = (name + " (no effect)" * (name in thinking.idle) for name in thinking.proposed)
        parts.append(_text(f"  proposed: {' · '.join(names)}", style="dim"))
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
    if thinking.options:
        parts.append(_options(thinking, action))
    if thinking.plan:
        parts.append(_text(f"  plan: {' > '.join(thinking.plan)}", style="dim"))
    if thinking.overruled:
        parts.append(_text(f"  {thinking.overruled}", style="yellow"))
    if thinking.best_line:
        parts.append(_text(f"  best line, imagined: {' > '.join(thinking.best_line)}", style="dim"))
    if thinking.line and full:
        parts.append(_line(thinking))
    elif thinking.imagined and (full or not thinking.is_foreseen):
        parts.append(_panel(thinking.imagined, "imagined next state"))
    return parts


def _line(thinking: Thinking) -> Table:
    """Return the plan's imagined observations beside what then happened."""
    table = Table("imagined line", "what then happened", show_lines=True, border_style="dim")
    for step in thinking.line:
        real = f"> {step.played}\n{step.real}" if step.played else "the episode has ended"
        table.add_row(_text(f"> {step.command}: {step.verdict}\n{step.imagined}"), _text(real))
    return table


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


def _options(thinking: Thinking, action: str) -> Table:
    """Return the figures and bars of the best commands, the chosen one marked."""
    figures = (Column(no_wrap=True) for _ in thinking.columns)
    table = Table.grid(Column(no_wrap=True), Column(overflow="fold"), *figures, padding=(0, 1))
    table.add_row("", "", *(Text(heading, style="dim") for heading in thinking.columns))
    for option in thinking.options:
        chosen = option.command == action
        table.add_row(
            Text("  ▸" if chosen else "   ", style="cyan"),
            _text(option.command, style="bold cyan" if chosen else ""),
            *(
                Text.assemble(f"{text:>5} ", ("█" * round(_BAR * (bar or 0)), "cyan"))
                for text, bar in option.figures
            ),
        )
    if thinking.others:
        table.add_row("", Text(thinking.others, style="dim"))
    return table


def _heat(pieces: Sequence[str], log_probs: Sequence[float | None]) -> Text:
    """Return the sampled tokens, the less likely the redder."""
    text = Text("  ")
    for piece, log_prob in zip(pieces, log_probs, strict=True):
        surprise = 0.0 if log_prob is None else min(1.0, log_prob / _COLD)
        text.append(printable(piece.replace("\n", "⏎")), style=f"on rgb({int(200 * surprise)},0,0)")
    return text
