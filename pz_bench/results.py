"""``pz-bench`` for Python and notebooks: run a matrix, and read its results as data frames."""

from __future__ import annotations

import html
import io
import json
import logging
import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
import pydantic
from rich.console import Console

from pz_agents.algorithms import ALGORITHMS, Algorithm
from pz_agents.config.keys import allow_keys, keys_of_command
from pz_agents.models.throttle import limit_concurrency
from pz_agents.sdk.object_names import name_of
from pz_agents.training.full_disk import explain_full_disk
from pz_bench import report, store
from pz_bench.cell import code_version
from pz_bench.commands import compare as comparing
from pz_bench.commands import notes
from pz_bench.commands.live import LiveWriter
from pz_bench.commands.measuring import default_out, measure_selection
from pz_bench.matrix.selection import read_options
from pz_bench.report.content.names import choose_fullest, column_namer, label_rows
from pz_bench.report.render import latex
from pz_bench.store.sharing import hold_suite
from pz_envs._terminal import printable
from pz_envs.errors import ConfigError, DataError

if TYPE_CHECKING:
    import pandas

_TEXT_WIDTH = 100

_logger = logging.getLogger(__name__)


@dataclass(frozen=True, repr=False)
class Results:
    """The leaderboard of a suite. A notebook shows it, and ``print`` gives it as text.

    Attributes:
        board: all that the table says.
        runs: the store.
        files: the pages, tables and figures that ``run`` wrote.
        problems: why cells failed, were not run, or may be stale.
    """

    board: report.Leaderboard
    runs: Path
    files: tuple[Path, ...] = ()
    problems: tuple[str, ...] = ()

    def to_frame(self) -> pandas.DataFrame:
        """Return a line for each row and column of the table, with shares from 0 to 1.

        ``value``, ``low`` and ``high`` are the score and its interval.
        """
        headings = self.board.column_keys
        return _frame(
            {"row": row.label, "column": headings[score.environment]}
            | {"algorithm": row.algorithm, "model": row.model, **asdict(score)}
            for row in self.board.rows
            for score in row.scores
        )

    def episodes(self) -> pandas.DataFrame:
        """Return a line for each evaluated episode, with the fields of ``EpisodeRecord``."""
        names = [item.name for item in fields(store.EpisodeRecord) if item.name != "steps"]
        return _frame(
            head | {name: getattr(episode, name) for name in names}
            for head, episode in self._read_episodes()
        )

    def turns(self) -> pandas.DataFrame:
        """Return a line for each evaluated turn, with the prompt as the model saw it."""
        names = ("observation", "action", "reward", "score", "valid", "tokens")
        return _frame(
            head
            | {"episode": episode.episode, "task_id": episode.task_id, "turn": turn}
            | {"prompt": prompt, **{name: episode.steps[turn].get(name) for name in names}}
            for head, episode in self._read_episodes()
            for turn, prompt in enumerate(store.prompts_of(episode.steps))
        )

    def to_latex(self) -> str:
        """Return the LaTeX document of the tables; the file that ``run`` writes has figures too."""
        return latex.to_latex(self.board)

    def compare(self, left: Any, right: Any) -> pandas.DataFrame:
        """Return the paired difference of two rows in each column, as ``pz-bench compare`` does.

        A row is given by its label, its algorithm's name, or the object that stood in the matrix.

        Raises:
            ConfigError: the table has no row of such a label or algorithm.
        """
        first, second = (
            side if isinstance(side, str) else _name(side, self.runs, writes=False)
            for side in (left, right)
        )
        compared = comparing.compare(self.runs, first, second, self.board.suite)
        names = {"row": compared.left, "against": compared.right}
        return _frame(asdict(line) | names for line in compared.lines)

    def _read_episodes(self) -> Iterator[tuple[dict[str, Any], store.EpisodeRecord]]:
        """Yield each episode of the table with the columns that say whose it is."""
        cells = choose_fullest(store.load_suite(self.runs, self.board.suite))[0]
        headings = self.board.column_keys
        rows, column_of = dict(label_rows(cells)), column_namer(cells)
        for row in self.board.rows:
            for cell in rows[row.label]:
                head = {"row": row.label, "column": headings.get(column_of(cell))}
                head |= {"algorithm": row.algorithm, "model": row.model, "cell": cell.id}
                for episode in store.read_episodes(store.cell_folder(self.runs, cell.id)):
                    yield {**head, "seed": cell.spec.seed}, episode

    def __repr__(self) -> str:
        size = f"{len(self.board.rows)} x {len(self.board.environments)}"
        problems = ", with problems" if self.problems else ""
        return f"<Results of {self.board.suite}: {size}{problems}; see print() and to_frame()>"

    def __str__(self) -> str:
        text = io.StringIO()
        console = Console(file=text, width=_TEXT_WIDTH, force_jupyter=False, force_terminal=False)
        console.print(report.render_terminal(self.board))
        return "\n".join([text.getvalue().rstrip(), *self.problems, *self._describe_files()])

    def _describe_files(self) -> list[str]:
        kinds = [file.suffix for file in self.files if file.stem == self.board.suite]
        if not kinds:
            return []
        main = next(file for file in self.files if file.stem == self.board.suite)
        return [f"Written to {main.parent / main.stem}{', '.join(kinds)}"]

    def _repr_html_(self) -> str:
        lines = (*self.problems, *self._describe_files())
        below = "".join(f"<pre>{html.escape(line)}</pre>" for line in lines)
        return report.to_html_table(self.board) + below


@keys_of_command(())
def run(
    matrix: str | os.PathLike[str] | Mapping[str, Any],
    *,
    algorithms: Any = (),
    environments: Any = (),
    models: Any = (),
    overrides: str | Sequence[str] | Mapping[str, Any] = (),
    suite: str | None = None,
    runs: str | os.PathLike[str] = "runs",
    out: str | os.PathLike[str] | None = None,
    jobs: int | None = None,
    fresh: Any = (),
    retry_failed: bool = False,
    progress: bool = True,
    concurrency: int | None = None,
) -> Results:
    """Measure the pending cells of a matrix and write its leaderboard, as ``pz-bench run`` does.

    A failed cell raises nothing; see ``Results.problems``. After an interruption, call it again.

    Args:
        matrix: a built-in name, a file, or a dictionary with the keys of such a file. In that,
            classes, functions, instances and algorithms may stand for their names.
        algorithms: select a part of the matrix, or add to it, as ``-a`` does.
        environments: likewise, as ``-e`` does.
        models: as ``--model``.
        overrides: ``path=value`` texts, as for ``--set``, or a dictionary of paths and values.
        suite: the leaderboard's name; None: the matrix's.
        runs: the store.
        out: the folder of the leaderboard; None: ``leaderboards``.
        jobs: most cells at once; None: one a core.
        fresh: cell ids, algorithms or ``"all"``, to be measured again.
        retry_failed: measure failed cells and failed episodes again.
        progress: print how far the cells are.
        concurrency: most episodes and open API requests of a cell; None adapts it to the API.

    Raises:
        ConfigError: the matrix or an argument is wrong; nothing was measured.
        DataError: a file of the store is damaged.
    """
    store_folder = Path(runs).expanduser()
    if not isinstance(matrix, str | os.PathLike | Mapping | pydantic.BaseModel):
        raise ConfigError(f"A matrix is a name, a path or a dictionary; got {matrix!r:.80}")

    def names(given: Any) -> list[str]:
        plain = _plain(given, store_folder)
        return plain if isinstance(plain, list) else [plain]

    def warn(lines: Iterable[str]) -> None:
        for line in lines:
            _logger.warning("%s", printable(line))

    if isinstance(overrides, Mapping):
        values = _plain(overrides, store_folder)
        overrides = [f"{path}={json.dumps(value)}" for path, value in values.items()]
    allow_keys([_plain(matrix, store_folder), names(algorithms), names(models), names(overrides)])
    code_version.cache_clear()  # a notebook outlives edits of pz
    selection = read_options(
        matrix=_plain(matrix, store_folder), agents=names(algorithms), envs=names(environments),
        data=None, episodes=None, models=names(models), seeds=None, overrides=names(overrides),
        suite=suite, prices=None,
    )  # fmt: skip
    selection = selection.with_table_episodes(store_folder)
    console = Console(force_jupyter=False, force_terminal=False, quiet=not progress)

    def tell(lines: Iterable[str]) -> None:
        for line in lines:
            console.print(printable(line), markup=False, highlight=False, soft_wrap=True)

    name = selection.matrix.name
    folder = Path(out).expanduser() if out else default_out(store_folder, name)
    writer = LiveWriter(store_folder, selection.matrix, folder, console)
    with explain_full_disk(store_folder), limit_concurrency(concurrency), writer as page:
        cells = measure_selection(
            selection, store_folder, console, warn, tell=tell, workers=jobs,
            retry_failed=retry_failed, fresh=names(fresh), page=page,
        )  # fmt: skip
        with hold_suite(store_folder, name):
            board = load(name, store_folder).board
            files = report.write(board, folder)
    lines = (*notes.list_stale(cells), *notes.list_problems(store_folder, cells))
    problems = tuple(map(printable, lines))
    warn([*problems, *report.list_missing_letters(board)])
    return Results(board, store_folder.absolute(), tuple(files), problems)


def load(suite: str, runs: str | os.PathLike[str] = "runs") -> Results:
    """Return the results of a suite in the store ``runs``; nothing is measured or written.

    Raises:
        ConfigError: the store has no such suite.
        DataError: a file of the suite is damaged.
    """
    folder = Path(runs).expanduser().absolute()
    if problems := store.verify_suite(folder, suite):
        raise DataError("\n".join(problems))
    return Results(report.load(folder, suite), folder)


def _plain(value: Any, runs: Path, argument: str = "") -> Any:
    """Return ``value`` as a matrix file would have it, with names in place of code.

    Args:
        value: a matrix, or a part of one.
        runs: the store.
        argument: the key of ``value``, if it goes to an agent's or an environment's constructor.
    """
    if isinstance(value, Algorithm):
        return _name(value, runs)
    if isinstance(value, pydantic.BaseModel):
        return value.model_dump(mode="json", exclude_unset=True)
    if isinstance(value, Mapping):
        return {
            key: _plain(
                item, runs, f"{argument}.{key}" if argument or "_kwargs" in str(key) else ""
            )
            for key, item in value.items()
        }
    if isinstance(value, np.ndarray | np.generic):
        return value.tolist()
    if isinstance(value, list | tuple | range):
        return [_plain(item, runs, argument) for item in value]
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if value is None or isinstance(value, str | int | float):
        return value
    if argument and not callable(value):
        raise ConfigError(
            f"`{argument[1:]}` is a {type(value).__name__}, and arguments in a matrix are numbers, "
            "texts, lists and dictionaries. Bind it to the class with functools.partial"
        )
    return _name(value, runs)


def _name(value: Any, runs: Path, *, writes: bool = True) -> str:
    name = name_of(value, runs / "code", store=writes)
    return next((known for known, place in ALGORITHMS.items() if place == name), name)


def _frame(lines: Iterable[Mapping[str, Any]]) -> pandas.DataFrame:
    import pandas

    return pandas.DataFrame(list(lines))
