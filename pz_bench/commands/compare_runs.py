"""``pz-bench compare RUN RUN``: two training runs, from the files in their folders.

It shows the settings that differ, the learning curves, and the paired verdict. No model is loaded
and nothing is played. What cannot be compared is named in the notes.
"""

import json
import shlex
from collections.abc import Iterator, Mapping, Set
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

from rich import box
from rich.table import Column, Table
from rich.text import Text

from pz_agents import algorithms
from pz_agents.config.origins import ABSENT, Merged, Origin, SettingPath, find_origin
from pz_agents.methods import method_name
from pz_agents.policy_records.trained_tasks import read_trained
from pz_agents.training import checkpoint
from pz_agents.training.inputs import read_file_hashes, read_input_hashes
from pz_agents.training.metrics import read_metrics
from pz_agents.training.resuming import compare_values, read_stored_run
from pz_agents.training.verdict import Comparison, build_verdict, read_stored_verdict
from pz_agents.training.verdict.pairing import Paired, pair_verdicts
from pz_bench.commands.run_curves import Panel, describe_panel, draw_panels, list_panels
from pz_bench.report.content.curves import Training, count_episodes
from pz_envs._formats import FORMAT_KEY
from pz_envs._terminal import printable
from pz_envs.files import spell_folder

PLOT = "compare.png"
"""The picture of the curves, in the first run's folder."""

_SIDES = ("A", "B")
_TASKS = {"env", "envs", "datasets"}
_REWARDS = ("reward_function", "reward_model")
_CONDITIONS = {*_REWARDS, "env_reward", "format_penalty", "env_kwargs", "max_turns", "grow_to"}
"""Settings that change how an episode is played or paid, whoever plays it."""
_GRADERS = {*_TASKS, *_REWARDS, "env_kwargs"}
"""Settings whose files make or grade the episodes."""


class Run(NamedTuple):
    """A run's files: its settings, its metrics, and its ``verdict.json``, which may be empty."""

    folder: Path
    stored: Merged
    steps: Training
    verdict: Mapping[str, Any]

    def origin_of(self, path: SettingPath) -> Origin | None:
        """Return what has decided a setting; None in a run that has not recorded it."""
        origins = self.stored.origins
        return find_origin(origins, path) if origins else None

    def describe(self) -> str:
        """Return the run's folder, its method and environment, and how far it is."""
        values, done = self.stored.values, int(self.steps[-1]["step"]) if self.steps else 0
        return (
            f"{self.folder}: {algorithms.short_name(method_name(values))} on {values.get('env')}, "
            f"step {done} of {values.get('steps')}"
        )


class Difference(NamedTuple):
    """A setting in which the runs differ: by side, its value and origin. A side may lack it."""

    name: str
    values: Mapping[str, Any]
    origins: Mapping[str, str]
    is_minor: bool


class ChangedInput(NamedTuple):
    """A file that both runs name in one ``setting``, and whose content differs.

    The setting is empty for a file that the code of both runs has read.
    """

    setting: str
    name: str

    @property
    def section(self) -> str:
        """The first part of the setting's dotted name."""
        return self.setting.partition(".")[0]


@dataclass(frozen=True, slots=True)
class ComparedRuns:
    """Two runs by their sides. In ``verdicts``, ``before`` is A and ``after`` is B."""

    runs: Mapping[str, Run]
    settings: list[Difference]
    panels: list[Panel]
    verdicts: list[Paired]
    inputs: list[ChangedInput]


def read_run(folder: Path) -> Run:
    """Return the run in ``folder``, or the one whose policy is there.

    Raises:
        DataError: its settings or its verdict cannot be read, or a later release wrote them.
    """
    if folder.name == "policy" and (folder.parent / "config.json").is_file():
        folder = folder.parent
    is_whole = (folder / "config.json").is_file()
    stored = read_stored_run(folder / ("config.json" if is_whole else "policy/config.json"), folder)
    algorithm, steps = stored.values["algorithm"], read_metrics(folder / "metrics.jsonl")
    if algorithm in algorithms.ALGORITHMS and algorithms.imitates(algorithm):
        # The rewards of its training are the expert's.
        hidden = dict.fromkeys(("reward", "success"))
        steps = [line | hidden | {"imitation_loss": line.get("loss")} for line in steps]
    verdict = read_stored_verdict(folder)
    return Run(folder, stored, count_episodes(algorithm, stored.values, steps), verdict)


def compare_runs(left: Path, right: Path) -> ComparedRuns:
    """Compare the runs in two folders; see ``read_run``."""
    first, second = read_run(left), read_run(right)
    runs = dict(zip(_SIDES, (first, second), strict=True))
    settings = list(_list_differences(runs))
    ours, theirs = read_trained(first.folder), read_trained(second.folder)
    trained = None if ours is None or theirs is None else ours | theirs
    is_same = not any(item.name in _REWARDS and any(item.values.values()) for item in settings)
    inputs = list(_list_changed_inputs(first, second))
    verdicts = pair_verdicts(first.verdict, second.verdict, trained, has_same_rewards=is_same)
    panels = list_panels({side: run.steps for side, run in runs.items()})
    return ComparedRuns(runs, settings, panels, list(verdicts), inputs)


def _list_changed_inputs(*runs: Run) -> Iterator[ChangedInput]:
    """Yield the inputs that differ between two runs' last checkpoints, under equal settings."""
    saved = [checkpoint.steps_in(run.folder / "checkpoints") for run in runs]
    first, second = (read_input_hashes(steps[0]) if steps else {} for steps in saved)
    for key, digest in first.items():
        if second.get(key, digest) != digest:
            setting, _, file = key.partition(" ")
            left, right = (_read_setting(run, setting) for run in runs)
            if left == right:
                yield ChangedInput(setting, file or str(left or setting))
    first, second = (read_file_hashes(steps[0]) if steps else {} for steps in saved)
    for file, digest in first.items():
        if second.get(file, digest) != digest:
            yield ChangedInput("", file)


def _read_setting(run: Run, name: str) -> Any:
    value: Any = run.stored.values
    for key in name.split("."):
        if isinstance(value, list):
            value = {str(index): item for index, item in enumerate(value)}
        value = value.get(key) if isinstance(value, Mapping) else None
    return value


def _list_differences(runs: Mapping[str, Run]) -> Iterator[Difference]:
    """Yield what differs. It is minor if only one method or release has it, and nobody chose it."""
    stored = [run.stored.values for run in runs.values()]
    for path, *pair in compare_values(stored[0], stored[1]):
        values = {side: v for side, v in zip(runs, pair, strict=True) if v is not ABSENT}
        origins = {side: origin for side in values if (origin := runs[side].origin_of(path))}
        kinds = {origin.kind for origin in origins.values()}
        is_foreign = not all(path[0] in settings for settings in stored)
        is_minor = len(values) == 1 and "user" not in kinds and ("default" in kinds or is_foreign)
        words = {side: str(origin) for side, origin in origins.items()}
        yield Difference(".".join(path), values, words, is_minor)


def render(compared: ComparedRuns, *, details: bool) -> Iterator[str | Table]:
    """Yield what a terminal shows; with ``details`` also the minor settings."""
    yield from (f"{side}  {run.describe()}" for side, run in compared.runs.items())
    shown = [item for item in compared.settings if details or not item.is_minor]
    yield _tabulate(shown) if shown else "\nNo setting that both runs have differs.\n"
    if hidden := len(compared.settings) - len(shown):
        yield f"{hidden} more settings exist in only one of the runs. To list them: --details\n"
    for item in compared.inputs:
        source = f"`{item.setting}`" if item.setting else "read by your code"
        yield printable(f"{item.name} ({source}) changed between the runs.")
    for panel in compared.panels:
        yield from describe_panel(panel)
    for verdict, points in compared.verdicts:
        yield f"\nVerdict in {verdict.env}: {_headline(verdict)}"
        yield f"  The same {verdict.describe_episodes()}, with 95 % intervals:"
        yield from verdict.table(_SIDES)
        if points:
            yield f"  In the game's points: A {points[0]:z.4g}, B {points[1]:z.4g}"
    for side, run in () if compared.verdicts else compared.runs.items():
        own = build_verdict(run.verdict)
        for verdict in own.comparisons if own else ():
            yield f"\n{side} by itself, in {verdict.env}: {verdict.headline()}"
            yield from verdict.table()
    yield ""
    yield from _list_notes(compared)
    if not compared.verdicts:
        yield _suggest_playing(compared)


def _tabulate(settings: list[Difference]) -> Table:
    columns = (Column(side, overflow="fold") for side in _SIDES)
    table = Table(Column("Setting", no_wrap=True), *columns, box=box.SIMPLE_HEAD, pad_edge=False)
    for name, values, origins, _ in settings:
        cells = {side: Text(_spell(values[side]) if side in values else "–") for side in _SIDES}
        for side, origin in origins.items():
            cells[side].append(f" ({printable(origin)})", "dim")
        table.add_row(Text(printable(name)), *cells.values())
    return table


def _spell(value: Any) -> str:
    """Return a value as ``--set`` takes it, and a large section by its size."""
    if isinstance(value, Mapping) and len(value) > 3:
        return f"{len(value)} settings"
    is_plain = isinstance(value, str) and value
    return printable(value if is_plain else json.dumps(value, ensure_ascii=False))


def _find_better(verdict: Comparison) -> str | None:
    return {-1: _SIDES[0], 1: _SIDES[1]}.get(verdict.over_start)


def _headline(verdict: Comparison) -> str:
    if better := _find_better(verdict):
        return f"{better} is clearly better, by its {verdict.measure}."
    if verdict.has_too_few_tasks:
        return "too few tasks to tell which is better."
    return f"no clear difference in {verdict.measure}."


def _list_notes(compared: ComparedRuns) -> Iterator[str]:
    """Yield what could not be compared, and what limits the rest."""
    runs, names = compared.runs, [item.name for item in compared.settings]
    if _list_differing(compared, _TASKS):
        yield "The runs were trained on different tasks, so their curves are not comparable."
    elif conditions := _list_differing(compared, _CONDITIONS):
        yield f"Their episodes were played or paid differently: {', '.join(conditions)}."
    if graders := [item.name for item in compared.inputs if item.section in _GRADERS]:
        yield (
            f"The tasks or their grading changed: {printable(', '.join(graders))}. "
            "A difference in the scores may come from that, and not from the policies."
        )
    if compared.verdicts:
        if len({run.verdict[FORMAT_KEY] for run in runs.values()}) > 1:
            yield "Different releases of pz have played them."
        if "model" in names and any(verdict.measure == "loss" for verdict, _ in compared.verdicts):
            yield "Losses are comparable only if both models have the same tokenizer."
        yield (
            "This holds for these two policies. To compare their settings, train at least three "
            "seeds of each in a matrix."
        )
        return
    causes = [f"{side} {cause}" for side, run in runs.items() if (cause := _explain_lack(run))]
    cause = "; ".join(causes) or "their verdicts have no task with the same measure in common"
    yield f"No paired verdict: {cause}."


def _list_differing(compared: ComparedRuns, keys: Set[str]) -> list[str]:
    """Return the settings that differ under ``keys``. Empty and missing ones are equal."""
    return [
        name
        for name, values, _, is_minor in compared.settings
        if keys & set(name.split(".")) and (any(values.values()) or not is_minor)
    ]


def _explain_lack(run: Run) -> str:
    """Return why a run's verdict cannot be paired with any other; empty if it can."""
    if run.verdict.get("after"):
        return "" if any(run.verdict["tasks"].values()) else "has recorded no tasks"
    if error := run.verdict.get("error"):
        return f"could not play its verdict ({error})"
    is_over = run.steps and run.steps[-1]["step"] >= run.stored.values.get("steps", 0)
    return "ended without a verdict" if is_over else "has not finished"


def _suggest_playing(compared: ComparedRuns) -> str:
    """Return the command with which both runs play the same tasks."""
    words = [word for run in compared.runs.values() for word in ("-a", spell_folder(run.folder))]
    is_paid = any('"openai:' in json.dumps(run.stored.values) for run in compared.runs.values())
    cost = " (it sends requests to an API: add --max-usd and --price)" * is_paid
    return f"To play both on the same tasks{cost}: pz-bench run {shlex.join(words)} -n 50"


def draw(compared: ComparedRuns) -> bytes:
    """Return the curves as a PNG; there must be a panel."""
    labels = [f"{side}: {run.folder}" for side, run in compared.runs.items()]
    return draw_panels(compared.panels, labels)


def as_data(compared: ComparedRuns) -> dict[str, Any]:
    """Return all of it as plain values. An interval of one sample has the ends None."""
    verdicts = [
        {
            "env": verdict.env,
            "measure": verdict.measure,
            "better": _find_better(verdict),
            "tasks": verdict.tasks,
            "points": dict(zip(_SIDES, points, strict=False)),
            **{
                side: {name: value._asdict() for name, value in player.items()}
                for side, player in zip(_SIDES, (verdict.before, verdict.after), strict=True)
            },
        }
        for verdict, points in compared.verdicts
    ]
    data = {
        "runs": {side: str(run.folder) for side, run in compared.runs.items()},
        "settings": [item._asdict() for item in compared.settings],
        "inputs": [item._asdict() for item in compared.inputs],
        "curves": [panel._asdict() for panel in compared.panels],
        "verdicts": verdicts,
        "notes": list(_list_notes(compared)),
    }
    return dict(json.loads(json.dumps(data), parse_constant=lambda name: None))
