"""Keeps a suite's HTML page up to date while its cells run, until the leaderboard replaces it.

The runner's loop calls it, so there is no thread and no server. Whatever it computes is followed by
a pause many times as long, which bounds its share of the time at any size of matrix. A page that
cannot be written never ends a run.
"""

import contextlib
import logging
import time
import uuid
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from rich.console import Console
from rich.text import Text

from pz_bench import report, store
from pz_bench.commands.status import describe_phase, describe_time_left
from pz_bench.matrix import Matrix
from pz_bench.report.content.curves import read_training, running_curve
from pz_bench.report.own_files import check_table_files
from pz_bench.report.prose.left_out import Lack
from pz_bench.report.render import live
from pz_bench.runner import Board, Job
from pz_bench.runner.time_left import TimeLeft
from pz_bench.spelling import spell_command
from pz_bench.texttable import Bar
from pz_envs._terminal import printable
from pz_envs.files import write_atomic

_PAUSE_RATIO = 100
_FIRST_PAUSE_RATIO = 10
"""Most of the first time goes into imports."""

_SILENT_SECONDS = 120.0
_QUICK_SECONDS = 2.0
"""A table that takes longer is not built again for someone who has just interrupted the run."""

_MOST_RUNNING = 24
_MOST_FAILURES = 5

_logger = logging.getLogger(__name__)


class _Pace:
    """Says when a recurring piece of work may be done again; ``seconds`` is what it last took."""

    def __init__(self) -> None:
        self.seconds = 0.0
        self._next = 0.0

    def is_due(self) -> bool:
        return time.monotonic() >= self._next

    @contextlib.contextmanager
    def work(self) -> Iterator[None]:
        began, ratio = time.thread_time(), _PAUSE_RATIO if self.seconds else _FIRST_PAUSE_RATIO
        yield
        self.seconds = time.thread_time() - began
        self._next = time.monotonic() + max(live.RELOAD_SECONDS, ratio * self.seconds)


class LiveWriter(contextlib.AbstractContextManager["LiveWriter"]):
    """A view of a run that writes its page. On exit, a page that is still live is stopped.

    Args:
        runs: the store.
        matrix: what runs.
        out: the folder of the leaderboard.
        console: is told the page's path when it is first written.

    Raises:
        ConfigError: the table would replace a file of the user's.
    """

    def __init__(self, runs: Path, matrix: Matrix, out: Path, console: Console) -> None:
        check_table_files(out, matrix.name)
        self._runs, self._matrix, self._console = runs, matrix, console
        self._path = out / f"{matrix.name}.html"
        self._page_pace, self._table_pace, self._time_left = _Pace(), _Pace(), TimeLeft()
        self._table: live.TableSoFar | None = None
        self._has_news = self._path.exists()  # the scores of the earlier page stay in view
        self._jobs: Sequence[Job] = ()
        self._signature = f"<!-- run {uuid.uuid4().hex} -->\n".encode()
        self._has_begun = self._is_broken = False

    def __call__(self, board: Board, ended: Job | None) -> None:
        """Write the page if it is time; the table is built again only after a cell has ended."""
        self._jobs = board.jobs
        self._has_news |= ended is not None
        if ended is not None or self._is_broken:
            return  # the next call comes once the next cells have started
        builds = self._has_news and self._table_pace.is_due()
        is_over = not any(job.state == "running" for job in board.jobs)
        if (builds or self._page_pace.is_due()) and not is_over:
            self._write(builds=builds)

    def __exit__(self, *error: object) -> None:
        """Stop the page, unless the leaderboard or another run has replaced it."""
        with contextlib.suppress(OSError):
            if self._has_begun and self._path.read_bytes().endswith(self._signature):
                again = spell_command(self._runs, "report", "--suite", self._matrix.name)
                is_quick = self._table_pace.seconds < _QUICK_SECONDS and not self._is_broken
                self._write(
                    builds=self._has_news and is_quick,
                    stopped=f"The same command resumes the run. For the whole page: {again}",
                )

    def _write(self, *, builds: bool, stopped: str = "") -> None:
        is_first, self._has_begun = not self._has_begun, True
        try:
            if builds:
                self._build_table()
            with self._page_pace.work():
                page = self._describe()
                page = replace(page, running=(), stopped=stopped) if stopped else page
                pauses = _PAUSE_RATIO * self._page_pace.seconds + 10 * self._table_pace.seconds
                text = live.to_live_html(page, _SILENT_SECONDS + 2 * pauses)
                write_atomic(self._path, text.encode("utf-8", "backslashreplace") + self._signature)
        except Exception as error:  # hours of measuring must not be lost for a page
            self._is_broken = True
            _logger.warning("%s does not follow this run: %s", self._path, error)
            return
        if is_first:
            self._console.print(Text(printable(f"watch: {self._path}")), soft_wrap=True)

    def _build_table(self) -> None:
        self._has_news = False
        with self._table_pace.work():
            self._table = live.table_so_far(report.load(self._runs, self._matrix.name))

    def _describe(self) -> live.LivePage:
        running = [job for job in self._jobs if job.state == "running"]
        failed = [job for job in self._jobs if job.state == "failed"]
        failures = [
            Lack(f"Failed: {job.title}: {job.reason}".partition("\n")[0])
            for job in failed[:_MOST_FAILURES]
        ]
        if more := len(failed[_MOST_FAILURES:]):
            failures.append(Lack(f"{more} more have failed: {spell_command(self._runs, 'status')}"))
        left = describe_time_left(self._time_left(self._jobs))
        return live.LivePage(
            title=self._matrix.title or self._matrix.name,
            question=self._matrix.question,
            cells=len(self._jobs),
            done=sum(job.state == "done" for job in self._jobs),
            outlook=f"{left.capitalize()}. " * bool(left) + "This page reloads itself.",
            running=[self._describe_cell(job) for job in running[:_MOST_RUNNING]],
            failures=failures,
            table=self._table,
        )

    def _describe_cell(self, job: Job) -> live.RunningCell:
        done, total = (int(job.progress.get(name, 0)) for name in ("done", "total"))
        steps = read_training(store.cell_folder(self._runs, job.id))
        curve = running_curve(job.spec, steps) if steps else None
        return live.RunningCell(job.title, describe_phase(job), Bar(done / max(total, 1)), curve)
