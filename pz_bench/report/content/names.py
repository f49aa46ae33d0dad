"""Which row and column of a table a cell belongs to, and what they are called.

A row is an algorithm with a model or a prior. Its name has only the settings that tell it from
another row in the same column. A column is an environment with its arguments. A stand-in for a
benchmark has a column of its own, and cells that played an earlier release's tasks have rows of
their own. No name holds a server, or a folder that is not needed to tell two files apart. A
matrix's labels replace these names: cells of one row label are one row, and two column labels are
two columns.
"""

import hashlib
import json
import re
from collections import Counter
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from pz_agents import algorithms
from pz_agents.algorithms import TRAINERS
from pz_agents.config.origins import flatten_settings
from pz_agents.data import QUESTIONS_ENV
from pz_agents.methods import list_spellings
from pz_agents.models.files.folders import folder_label
from pz_agents.sdk.object_names import is_stored_object
from pz_bench import scores
from pz_bench.cell import CellSpec, canonical, short_model
from pz_bench.cell.contents import locate, map_texts, texts_in
from pz_bench.cell.places import map_paths
from pz_bench.cell.revisions import is_before
from pz_bench.cell.spec import drop_chosen
from pz_bench.report.content.namesakes import tell_apart, with_folders
from pz_bench.report.content.variants import Variants
from pz_bench.scores.decoding import how_played
from pz_bench.store import CellResult
from pz_envs import catalog
from pz_envs._editions import find_played_edition
from pz_envs.families import _Edition

EARLIER_MARK = "[earlier tasks]"

_OPTIONS = re.compile(r"(?<![\w.])options\.")
_TEST_SPLITS = {"valid_seen": "seen", "valid_unseen": "unseen"}


def group_cells(
    cells: Sequence[CellResult], key: Callable[[CellResult], str]
) -> dict[str, list[CellResult]]:
    """Return the cells by key, each group and the groups in the order in which they came."""
    groups: dict[str, list[CellResult]] = {}
    for cell in cells:
        groups.setdefault(key(cell), []).append(cell)
    return groups


def choose_fullest(results: Sequence[CellResult]) -> tuple[list[CellResult], list[str]]:
    """Return one cell a place in the table, the fullest, and a sentence for each left out."""
    results = tell_apart(results)
    column, tasks = column_namer(results), task_set_namer(results)

    def place(cell: CellResult) -> str:
        player = [player_name(cell), cell.row_label]
        return canonical([cell.spec.slot, column(cell), tasks(cell), player])

    slots = group_cells(results, place)
    kept, left_out = [], []
    for slot in sorted(slots):
        first, *others = sorted(slots[slot], key=_fullness)
        kept.append(first)
        left_out += [
            f"{scores.portable(cell.title)}: {cell.status}, {len(cell.episodes)} episodes, "
            f"left out for {first.id}, a cell of the same place that is "
            + ("fuller" if _fullness(first)[:2] < _fullness(cell)[:2] else "as full")
            for cell in others
        ]
    return kept, left_out


def _fullness(cell: CellResult) -> tuple[Any, ...]:
    status = ("done", "partial", "failed", "not_run").index(cell.status)
    return status, -len(cell.episodes), not cell.data, cell.id, cell.spec.model_dump_json()


def task_set_namer(cells: Sequence[CellResult]) -> Callable[[CellResult], str]:
    """Return ``earlier_tasks`` for one table: empty for a set that meets no other in any column."""
    columns: dict[str, set[str]] = {}
    for cell in cells:
        if cell.identity:
            columns.setdefault(tasks_name(cell), set()).add(cell.earlier_tasks)
    mixed = {name for names in columns.values() if len(names) > 1 for name in names}
    return lambda cell: cell.earlier_tasks if cell.earlier_tasks in mixed else ""


def stand_in(cell: CellResult) -> _Edition | None:
    """Return what a cell played in place of the benchmark.

    Of a cell that never started, only its arguments are known: it is taken to have its data.
    """
    data = cell.data if cell.identity else {"unknown": ""}
    by_container = is_before(cell.release, "0.8.0")
    return find_played_edition(cell.spec.env, cell.spec.env_kwargs, data, by_container=by_container)


def environment_name(spec: CellSpec) -> str:
    """Return the environment's id, and its arguments if it has any."""
    arguments = settings_text(task_arguments(spec))
    name = catalog.find(spec.env).name
    return f"{name} ({arguments})" if arguments else name


def tasks_name(cell: CellResult, spec: CellSpec | None = None) -> str:
    """Return ``environment_name`` of the cell, or of ``spec``, with the folders of namesakes."""
    spec = spec or cell.spec
    if not cell.folders:
        return environment_name(spec)
    arguments = settings_text(_shorten_paths(cell, task_arguments(spec)))
    name = with_folders(cell, catalog.find(spec.env).name, spec.env)
    return f"{name} ({arguments})" if arguments else name


def player_name(cell: CellResult) -> str:
    """Return who plays, with the folder of its file where the table has a namesake."""
    return with_folders(cell, cell.spec.player, cell.spec.algorithm)


def _shorten_paths(cell: CellResult, values: dict[str, Any]) -> dict[str, Any]:
    """Return ``values`` with the paths of namesakes cut to the folders that tell them apart."""

    def shorten(path: str) -> str:
        folder = cell.folders.get(path)
        return f"{folder}/{folder_label(path)}" if folder else path

    return dict(map_texts(values, lambda text: map_paths(text, shorten)))


def column_name(cell: CellResult) -> str:
    """Return the name of the cell's column: the environment, and the stand-in if it played one."""
    name, edition = tasks_name(cell), stand_in(cell)
    return name if edition is None else f"{name} [{edition.name}]"


def column_namer(cells: Sequence[CellResult]) -> Callable[[CellResult], str]:
    """Return ``column_name`` for one table.

    A cell that never started has no data yet. It joins the started cells of its environment, those
    of the benchmark itself if there are any. A label is in the name only if the environment has
    several.
    """
    started: dict[str, set[str]] = {}
    labels: dict[str, set[str]] = {}
    for cell in cells:
        labels.setdefault(tasks_name(cell), set()).add(cell.column_label)
        if cell.identity:
            started.setdefault(tasks_name(cell), set()).add(column_name(cell))

    def name(cell: CellResult) -> str:
        environment, text = tasks_name(cell), column_name(cell)
        if not cell.identity:
            text = min(started.get(environment, {text}))
        is_split = cell.column_label and len(labels.get(environment, ())) > 1
        return f"{text} as {cell.column_label}" if is_split else text

    return name


def place_of(cell: CellResult) -> str:
    """Return what the cells of one column have in common, whichever data they played."""
    return canonical([tasks_name(cell), cell.column_label])


def short_name(cell: CellResult, only_one: bool) -> str:
    """Return the heading of a column: without arguments when ``only_one`` column has its id.

    It names the test split where there are two, and a stand-in by its own name.
    """
    if cell.column_label:
        return _label_with_stand_in(cell)
    row, edition = catalog.find(cell.spec.env), stand_in(cell)
    arguments = task_arguments(cell.spec)
    split = ""
    if edition is None:
        name = row.name if row.id == QUESTIONS_ENV else row.title
        if folder := cell.folders.get(cell.spec.env.rpartition(":")[0]):
            name = f"{folder}/{name}"
        split = _TEST_SPLITS.get(
            {**row.kwargs, **row.eval_kwargs, **arguments}.get("split", ""), ""
        )
        if split:
            arguments.pop("split", None)
    else:
        name = edition.name
        arguments = {
            key: value
            for key, value in arguments.items()
            if f"({Path(str(value)).name})" not in name
        }
        for text in texts_in(task_arguments(cell.spec)):
            name = with_folders(cell, name, text)
    arguments = _shorten_paths(cell, arguments)
    name = name.removeprefix("pz_agents.data:")  # the environment of `--data FILE`
    extra = "" if only_one else settings_text(without_engine_arguments(arguments))
    return " ".join(filter(None, (name, split, f"({extra})" if extra else "")))


def _label_with_stand_in(cell: CellResult) -> str:
    """Return a column's label, and the name of what was played in place of pz's benchmark."""
    label, edition = cell.column_label, stand_in(cell)
    if edition is None or not cell.spec.env.startswith("pz/"):
        return label
    if edition.name.casefold() in label.casefold():
        return label
    return edition.name if edition.name.startswith(label) else f"{label} ({edition.name})"


def task_arguments(spec: CellSpec) -> dict[str, Any]:
    """Return the environment's arguments but those that say which commands a player is shown."""
    arguments = {**spec.env_kwargs, **spec._task_keys}
    return {key: value for key, value in arguments.items() if not key.startswith("admissible_")}


def without_engine_arguments(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Return the arguments but those that only say how an engine's process is run."""
    return {key: value for key, value in arguments.items() if key not in ("isolated", "timeout_s")}


def label_rows(cells: Sequence[CellResult]) -> list[tuple[str, list[CellResult]]]:
    """Return the table's rows by label; rows of an earlier task set are marked."""
    sets = group_cells(cells, task_set_namer(cells))
    rows = _label_rows(sets.pop("", []))
    for name in sorted(sets):
        mark = EARLIER_MARK if len(sets) == 1 else f"[earlier tasks of {name}]"
        rows += [(f"{label} {mark}", row) for label, row in _label_rows(sets[name])]
    return rows


def _label_rows(cells: Sequence[CellResult]) -> list[tuple[str, list[CellResult]]]:
    """Return the rows that the matrix labels, then the others; no two have the same label."""
    given, choosing = group_cells(cells, _given_label), choosing_environments(cells)
    variants = Variants(cells)
    named = _name_rows(given.pop("", []), choosing, variants)
    labelled = {}
    for label, row in given.items():
        marked = variants.correct_label(label, row)
        marked += "" if "[choose" in label else _choose_mark(row, choosing)
        labelled[label if marked in given else marked] = row
    others = [(f"{name} (no label)" if name in labelled else name, row) for name, row in named]
    return [*labelled.items(), *others]


def _given_label(cell: CellResult) -> str:
    return f"{cell.row_label} (best)" if cell.row_label and cell.spec.best else cell.row_label


def _name_rows(
    cells: Sequence[CellResult], choosing: Container[str], variants: Variants
) -> list[tuple[str, list[CellResult]]]:
    """Return rows by name; models that differ only by server get a mark."""
    players = group_cells(cells, lambda c: canonical([player_name(c), c.spec._named_model]))
    # Where these trainers meet with different presets, each of their rows names its preset.
    presets = [cell for cell in cells if cell.spec.algorithm in TRAINERS and preset_of(cell.spec)]
    names_presets = any(
        len({preset_of(cell.spec) for cell in place}) > 1 for place in _places(presets)
    )
    rows = [
        (scores.portable(label) + _choose_mark(row, choosing), key, row)
        for key in players
        for label, row in _split_player(players[key], variants, names_presets=names_presets)
    ]
    counts = Counter(label for label, _, _ in rows)
    marks = {key: hashlib.blake2b(key.encode(), digest_size=2).hexdigest() for key in players}
    return [
        (label if counts[label] == 1 else f"{label} #{marks[key]}", row) for label, key, row in rows
    ]


def cells_by_row(
    lines: Mapping[str, Mapping[str, list[CellResult]]],
) -> dict[str, list[CellResult]]:
    """Return each row's cells of all columns, as ``find_rows`` takes them."""
    return {name: [c for column in line.values() for c in column] for name, line in lines.items()}


def find_rows(rows: Mapping[str, Sequence[CellResult]], name: str) -> list[str]:
    """Return the labels of the rows that ``name`` means.

    That is a label as the table or the matrix has it, else a player, whose file may have its path.
    A variant goes by its name without the model, as in ``priorzero + heads``.
    An arm of an ablation also goes by its options, as in ``MINE (beta=0)``.
    An object of a script also goes by its bare name, and by ``notebook.py:NAME``.
    """
    if name in rows:
        return [name]
    start = "sft+" if name.startswith("sft+") else ""
    algorithm = name.removeprefix(start)
    player = start + algorithms.short_name(algorithm)
    tests: tuple[Callable[[CellResult], bool], ...] = (
        lambda cell: bool(name) and _given_label(cell) == name,
        lambda cell: player_name(cell) == name,
        lambda cell: cell.spec.method in list_spellings(name),
        lambda cell: name in _plain_labels(cell.spec),
        lambda cell: cell.spec.player == player and cell.spec.algorithm == locate(algorithm),
        lambda cell: cell.spec.player == name,
        lambda cell: cell.spec.player == player,
        lambda cell: (
            is_stored_object(cell.spec.algorithm)
            and bool(start) == bool(cell.spec.sft)
            and cell.spec.player.rpartition(":")[2] == algorithm.removeprefix("notebook.py:")
        ),
        lambda cell: (
            cell.spec.player.endswith(f".py:{algorithm}") and bool(start) == bool(cell.spec.sft)
        ),
    )
    found = (sorted(label for label, row in rows.items() if any(map(test, row))) for test in tests)
    without_model = sorted(label for label in rows if label.partition(" · ")[0] == name)
    return next(filter(None, found), []) or without_model or _find_arms(rows, name)


def _find_arms(rows: Mapping[str, Sequence[CellResult]], name: str) -> list[str]:
    """Return the labels of the arms that ``name`` means; it may lack their file and model."""
    player, bracket, options = name.partition(" (")
    if not bracket:
        return []
    named = (label for label in sorted(rows) if bracket + options in label)
    return [label for label in named if find_rows({label: rows[label]}, player)]


def find_named_row(rows: Mapping[str, Sequence[CellResult]], name: str) -> list[str]:
    """Do what ``find_rows`` does, but prefer the matrix's own rows, then those without a label."""
    own = {label: row for label, row in rows.items() if not all(cell.included for cell in row)}
    labels = find_rows(own, name) or find_rows(rows, name)
    return [label for label in labels if not any(cell.row_label for cell in rows[label])] or labels


def _plain_labels(spec: CellSpec) -> set[str]:
    """Return a row's names by the algorithm, the model and the presets that were written."""
    model = model_name(spec._named_model)
    label = f"{spec.player} · {model}" if model else spec.player
    return {label, f"{label} ({spec.train.get('preset')})"}


def preset_of(spec: CellSpec) -> str:
    """Return the presets of the cell's training that its method's name does not imply."""
    return spec._other_presets


def _split_player(
    cells: Sequence[CellResult], variants: Variants, *, names_presets: bool
) -> Iterator[tuple[str, list[CellResult]]]:
    """Yield (label, cells) of one player and model; R3L helped by the expert stands apart."""
    spec = cells[0].spec
    model = with_folders(cells[0], model_name(spec._named_model) or "", spec._named_model)
    helped = {canonical(cell.spec.train) for cell in cells if _expert_reflects(cell)}

    def label_of(row: Sequence[CellResult]) -> str:
        cell = row[0]
        name = variants.name(row) or cell.spec.method
        name = cell.spec.run_method or with_folders(cell, name, cell.spec.algorithm)
        if canonical(cell.spec.train) in helped:
            name += " (expert reflector)"
        return f"{name} · {model}" if model and model != name else name

    def kind_of(cell: CellResult) -> str:
        return canonical([cell.spec.method, canonical(cell.spec.train) in helped])

    for group in group_cells(cells, kind_of).values():
        by_preset = (names_presets and spec.algorithm in TRAINERS) or "preset" in _differing(group)
        presets = group_cells(group, lambda cell: preset_of(cell.spec))
        for preset, alike in (presets if by_preset else {"": group}).items():
            rows = _by_settings(alike)
            for text, row in rows.items():
                words = ", ".join(filter(None, (preset, text)))
                if not words and len(rows) > 1:
                    words = "default settings"
                yield f"{label_of(row)} ({words})" if words else label_of(row), row


def choosing_environments(cells: Sequence[CellResult]) -> set[str]:
    """Return the ``place_of`` the columns in which every language model chose among the commands.

    A footnote says so for these columns. There are none if the models chose everywhere and no row
    has a label: every name then says it. Included rows do not change the names of the others.
    """
    models = [cell for cell in cells if cell.spec.model]
    writing = {place_of(cell) for cell in models if not _chooses(cell)}
    is_footnoted = any(cell.row_label or not _chooses(cell) for cell in models if not cell.included)
    return {place_of(cell) for cell in models if is_footnoted or cell.included} - writing


def _choose_mark(row: Sequence[CellResult], footnoted: Container[str]) -> str:
    """Return the end of a label that says where the model chose among the admissible commands.

    The ``footnoted`` environments are left out.
    """
    row = [cell for cell in row if place_of(cell) not in footnoted]
    choosing = [cell for cell in row if _chooses(cell)]
    if len(choosing) in (0, len(row)):
        return " [choose]" if choosing else ""
    names = sorted({short_name(cell, only_one=True) for cell in choosing})
    return scores.portable(f" [choose: {', '.join(names)}]")


def _chooses(cell: CellResult) -> bool:
    """Return whether ``choose`` was on in the cell's training or in its evaluation.

    In a column that has agent arguments of its own, only the evaluation counts.
    """
    resolved = cell.identity.get("spec", {}).get("train", {})  # with presets applied
    trained = any(train.get("choose") for train in (cell.spec.train, resolved))
    played = cell.spec.agent_kwargs.get("choose") or how_played(cell).choose in ("tokens", "whole")
    return bool(played) or (trained and not (cell.column_label and cell.spec.plays_otherwise))


def _expert_reflects(cell: CellResult) -> bool:
    """Return whether the expert, and not the model, said where to retry in training."""
    resolved = cell.identity.get("spec", {}).get("train", {})  # with presets applied
    options = (train.get("options") for train in (cell.spec.train, resolved))
    return any(
        isinstance(values, Mapping) and values.get("reflector") == "expert" for values in options
    )


def _places(cells: Sequence[CellResult]) -> list[list[CellResult]]:
    """Return the cells that share an environment and a seed, group by group."""
    places = group_cells(cells, lambda cell: f"{place_of(cell)} {cell.spec.seed}")
    return list(places.values())


def _list_settings(cell: CellResult) -> dict[str, Any]:
    """Return ``player_settings`` by their dotted names."""
    return {".".join(path): value for path, value in flatten_settings(player_settings(cell))}


def _differing(cells: Sequence[CellResult]) -> set[str]:
    """Return the settings that differ between two cells of the same environment and seed."""
    names: set[str] = set()
    for place in _places(cells):
        settings = [_list_settings(cell) for cell in place]
        names |= {
            name
            for name in set().union(*settings)
            if len({canonical(values.get(name)) for values in settings}) > 1
        }
    return names


def _by_settings(cells: Sequence[CellResult]) -> dict[str, list[CellResult]]:
    """Return the cells by the text of those settings that differ within a place of the table."""
    differing = _differing(cells)

    def settings(cell: CellResult) -> dict[str, Any]:
        return {name: value for name, value in _list_settings(cell).items() if name in differing}

    groups = group_cells(cells, lambda cell: canonical(settings(cell)))
    variants = [groups[key] for key in sorted(groups)]
    # Paths that differ only in their folders have one text.
    texts = [_OPTIONS.sub("", settings_text(settings(variant[0]))) for variant in variants]
    return {
        text if texts.count(text) == 1 else f"{text} #{texts[: index + 1].count(text)}": variant
        for index, (text, variant) in enumerate(zip(texts, variants, strict=True))
    }


def model_name(model: str | None) -> str | None:
    """Return the model as a table shows it: no server's address, no machine's folders."""
    if model is None:
        return None
    effort = re.search(r"^openai:.*[?&](reasoning_effort=\w+)", model)
    return short_model(model.partition("@")[0]) + (f"?{effort[1]}" if effort else "")


def player_settings(cell: CellResult) -> dict[str, Any]:
    """Return the training settings and the agent's arguments, and other tasks it was trained on."""
    spec = cell.spec
    source = tasks_name(cell, spec.source) if spec.trained_on else None
    trained_on = {"trained_on": source} if source and source != tasks_name(cell) else {}
    sft = {"sft": drop_chosen(spec.sft)} if spec.sft else {}
    settings = {**drop_chosen(spec.train), **spec.agent_kwargs, **trained_on, **sft}
    return _shorten_paths(cell, settings) if cell.folders else settings


def settings_text(values: Mapping[str, Any]) -> str:
    """Return ``key=value`` pairs in order of their keys."""
    texts = {
        key: value if isinstance(value, str) else json.dumps(value, sort_keys=True)
        for key, value in values.items()
    }
    return scores.portable(", ".join(f"{key}={texts[key]}" for key in sorted(texts)))
