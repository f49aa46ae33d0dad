"""What ``pz-agents train`` shows: lines of steps, progress within a step, and the verdict."""

import contextlib
import time
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import typer
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn
from rich.table import Column
from rich.text import Text

from pz_agents.algorithms import imitates
from pz_agents.commands.shared import say
from pz_agents.commands.step_changes import StepChanges
from pz_agents.commands.waiting import log_above
from pz_agents.config.files import spell_setting
from pz_agents.config.keys import spell_with_keys
from pz_agents.methods import LEARN, method_name
from pz_agents.sdk.loading import BUILT_IN
from pz_agents.training.checkpoint import FINISH
from pz_agents.training.ending import advise_training_on, read_ending
from pz_agents.training.metrics import epoch_text, step_line
from pz_agents.training.own_code import find_own_code
from pz_agents.training.progress import describe_time_left, show_notice, show_status
from pz_agents.training.resuming import find_decay
from pz_agents.training.run_notes import read_rollouts
from pz_agents.training.spending import read_bill
from pz_agents.training.steps import OnProgress
from pz_agents.training.verdict import count_verdict_episodes, read_verdict
from pz_agents.training.verdict.judge import explain_no_verdict
from pz_envs._terminal import printable
from pz_envs.files import spell_folder

PIPED_SECONDS = 20.0
"""In a pipe, a status line comes after so long without any line."""

_STEP_SECONDS = 15.0
"""After so long without a step's line, a step gets one although nothing has changed."""

_TERMINAL_SECONDS = 2.0
_BAR_WIDTH = 10
_COMPARED_EPISODES = 50
_IDLE_STEPS = 4
"""So many steps in a row without a usable group are shown; then every power of two."""


class StepConsole:
    """Shows a run on standard error: lines of steps, and in a terminal a bar below them.

    A terminal also gets sample episodes, if the run in ``folder`` keeps any.
    """

    def __init__(self, settings: Any, folder: Path | None = None) -> None:
        self._settings, self._folder, self._console = settings, folder, Console(stderr=True)
        columns = (
            TextColumn("{task.description}"),
            BarColumn(_BAR_WIDTH, table_column=Column(no_wrap=True)),
            MofNCompleteColumn(table_column=Column(no_wrap=True)),
            TimeElapsedColumn(table_column=Column(no_wrap=True)),
            TextColumn("{task.fields[line]}", markup=False, table_column=Column(overflow="fold")),
        )
        # Whoever fails before the first step leaves an error and no bar.
        self._bar = Progress(
            *columns, console=self._console, disable=not self._console.is_terminal, transient=True
        )
        method = method_name(settings.resolved())
        self._task = self._bar.add_task(method, total=settings.steps, line="")
        self._shown = self._step_shown = time.monotonic()
        self._changes = StepChanges()
        self._idle_steps = 0
        self._step_line = ""

    @contextlib.contextmanager
    def opened(self) -> Iterator[StepConsole]:
        """Show the run that this block trains."""
        with (
            show_status.set(self.show_status),
            show_notice.set(self._print),
            self._bar,
            log_above(),
        ):
            yield self
            self._bar.update(self._task, line=self._step_line)

    def show_step(self, step: int, total: int, metrics: Mapping[str, float]) -> None:
        """Show the metrics of a step that has ended."""
        is_evaluated = any(name.startswith(("eval_", "evaluator_step/")) for name in metrics)
        epoch, time_left = epoch_text(metrics, step, total), describe_time_left()
        self._step_line = epoch + self._describe(metrics, is_evaluated)
        self._bar.live.transient = False
        self._bar.update(self._task, completed=step, line=self._step_line + time_left, refresh=True)
        is_late = time.monotonic() - self._step_shown >= _STEP_SECONDS
        is_due = is_evaluated or is_late or step == total
        if (changed := self._changes.select(step, metrics, is_due=is_due)) is None:
            return
        self._step_shown = time.monotonic()
        line = self._describe(changed, is_evaluated) + time_left
        is_idle = metrics.get("usable_groups") == 0 and not metrics.get("rows")
        idle = self._idle_steps = self._idle_steps + 1 if is_idle else 0
        if idle <= _IDLE_STEPS:
            self._print(f"{epoch}step {step}/{total} | {line}")
        elif idle.bit_count() == 1 or is_evaluated or step == total:
            self._print(f"{epoch}step {step}/{total} | {line} | no usable group for {idle} steps")
        if self._console.is_terminal:
            self._shown = time.monotonic()
            self._show_sample(step)

    def show_status(self, line: str) -> None:
        """Show what the run is doing, if nothing was shown for a while."""
        silence = time.monotonic() - self._shown
        if self._console.is_terminal:
            if silence >= _TERMINAL_SECONDS:
                self._bar.update(self._task, line=line)
        elif silence >= PIPED_SECONDS:
            self._print(line)

    def _describe(self, metrics: Mapping[str, float], is_evaluated: bool) -> str:
        line = step_line(metrics, imitates=imitates(self._settings.algorithm))
        if is_evaluated:
            kind = "episodes" if metrics.get("eval_trained_tasks") else "held-out"
            line += f" ({self._settings.eval_episodes} {kind})"
        if "usd" in metrics:
            line += f" | ${metrics['usd']:,.4f} so far"
        return line

    def _show_sample(self, step: int) -> None:
        """Print the replies of the best episode that ``rollouts.jsonl`` has of this step."""
        rollouts = read_rollouts(self._folder) if self._folder else []
        if best := next((rollout for rollout in rollouts if rollout["step"] == step), None):
            replies = " ".join(" > ".join(turn["reply"] for turn in best["turns"]).split())
            line = printable(f"step {step}, an episode with reward {best['reward']:g}: {replies}")
            self._console.print(Text(line, "dim"), no_wrap=True, overflow="ellipsis")

    def _print(self, text: str) -> None:
        self._shown = time.monotonic()
        self._console.print(text, highlight=False, markup=False, soft_wrap=True)


@contextlib.contextmanager
def print_progress(settings: Any) -> Iterator[OnProgress]:
    """Print a line every `PIPED_SECONDS` of this block's run; yield its ``on_progress``."""
    shown, figures = time.monotonic(), ""

    def show(line: str) -> None:
        nonlocal shown
        if time.monotonic() - shown >= PIPED_SECONDS:
            shown = time.monotonic()
            say(f"{line} | {figures}" if figures else line, err=True)

    def show_step(step: int, total: int, metrics: Mapping[str, float]) -> None:
        nonlocal figures
        figures = step_line(metrics, imitates=imitates(settings.algorithm))
        show(f"step {step}/{total}{describe_time_left()}")

    with show_status.set(show), show_notice.set(partial(say, err=True)):
        yield show_step


def show_result(settings: Any, folder: Path, policy: Path) -> None:
    """Print the verdict of a finished run, where its policy is, and what to do next."""
    if (verdict := read_verdict(folder)) is not None:
        say(str(verdict))
    elif reason := explain_no_verdict(settings, folder):
        say(reason, err=True)
    if (bill := read_bill(folder)).models:
        say(f"API total: {bill.describe()}")
    typer.echo(f"policy: {policy}")
    for purpose, words in _list_next_steps(settings, folder).items():
        say(f"{purpose + ':':<10}{spell_with_keys(words)}", err=True)


def _list_next_steps(settings: Any, folder: Path) -> dict[str, Sequence[str]]:
    """Return at most three things to do with a finished run, each with its command's words."""
    run, ending = spell_folder(folder), read_ending(folder, settings)
    # The folder of `learn` plays by itself.
    agent = "zeroshot" if settings.algorithm == LEARN else getattr(settings, "agent", "zeroshot")
    list_steps = _list_data_steps if getattr(settings, "datasets", ()) else _list_game_steps
    steps = list_steps(settings, run, agent)
    can_grow = ending.reason == "minutes" or not find_decay(settings)
    if can_grow and not (folder / FINISH).exists():
        steps["train on"] = advise_training_on(settings, ending, run)
    return steps


def _list_data_steps(settings: Any, run: str, agent: str) -> dict[str, Sequence[str]]:
    words = ["pz-agents", "eval", "--model", run]
    if imitates(settings.algorithm) or all(source.split == "train" for source in settings.datasets):
        words += ["--data", settings.datasets[0].path]
    if agent != "zeroshot":
        words += ["--agent", agent]
    for name, value in getattr(settings, "agent_kwargs", {}).items():
        words += ["--set", spell_setting(name, value)]
    return {"evaluate": words}


def _list_game_steps(settings: Any, run: str, agent: str) -> dict[str, Sequence[str]]:
    # pz finds a user's file by itself, but runs a program or a module only if it is named.
    is_found = agent in BUILT_IN or find_own_code(agent, run)
    watch = ["pz-bench", "view", run, *([] if is_found else ["-a", agent])]
    compare = ["pz-bench", "run", "-a", *([run] if is_found else [agent, "--model", run])]
    tools = getattr(settings, "agent_kwargs", {}).get("tools") if agent != "zeroshot" else None
    flags: list[str] = []
    if tools and not find_own_code(str(tools), run):
        flags += ["--set", spell_setting("agent_kwargs.tools", tools)]
    else:  # `--set` would reach this row too
        compare += ["-a", "random"]
    count = count_verdict_episodes(run) or _COMPARED_EPISODES
    return {"watch": [*watch, *flags], "compare": [*compare, "-n", str(count), *flags]}
