"""The command ``plan``: estimates a selection of cells, and starts none."""

import contextlib
import sys
from collections.abc import Sequence
from pathlib import Path

from pz_agents.learner.memory import Machine
from pz_agents.llm_rl.rehearsal_report import check_rehearsals
from pz_bench import store
from pz_bench.cell.outputs import restore_notes
from pz_bench.commands import api_notes, data_notes, notes, options
from pz_bench.commands.printing import print_json, say, warn
from pz_bench.matrix.protocols import fetch_prompts
from pz_bench.matrix.selection import Selection
from pz_bench.runner import plan_table
from pz_bench.runner.node import USUAL, Node, find_node, fit_jobs
from pz_bench.runner.prompt_sizes import measure_games


def print_plan(
    selection: Selection,
    runs: Path,
    *,
    retry_failed: bool,
    fresh: Sequence[str] | None,
    as_json: bool,
    gpus: str | None = None,
    gpu_price: float = options.GPU_PRICE,
    rehearse: bool = False,
    tokenizer: str | None = None,
) -> None:
    """Print the cells that ``run`` would measure, their cost, and what is wrong with them."""
    chosen = selection.matrix
    store._refuse_newer_files(runs)
    restore_notes(runs)
    warn(fetch_prompts(chosen))
    warn(notes.list_left_out(selection, has_fetched=False))
    warn(notes.list_added(selection))
    specs, others = selection.split_cells()
    warn(selection.list_unused(specs))
    warn(api_notes.list_prices(chosen, [*specs, *others]))
    cells = selection.plan_jobs(runs, specs, retry_failed, fresh or ())
    warn(data_notes.list_missing_data(selection, cells))
    found = Node.of(Machine.parse(gpus)) if gpus else find_node(cells)
    node = found if found.devices else Node.of(USUAL)
    if rehearse := rehearse or tokenizer is not None:
        from pz_bench.runner.rehearsal import describe_jobs, rehearse_jobs

        rehearse_jobs(cells, node.machine, tokenizer, lambda env: warn([f"rehearsing {env}"]))
    with contextlib.redirect_stdout(sys.stderr):  # a user's game may print
        warn(measure_games(cells))
    fit_jobs(cells, node.machine)
    lines = plan_table.lines(cells, chosen.prices)
    if as_json:
        print_json(plan_table.as_data(lines, gpu_price, node))
    else:
        if not found.devices and any(cell.need.gpus for cell in cells):
            say(
                f"this machine has no GPU, so the plan is for {USUAL}. Here those cells run "
                "on the CPU and take far longer"
            )
        say(plan_table.to_text(lines, gpu_price, node, runs))
        warn([*notes.list_warnings(cells), *notes.list_news(cells)])
        warn(notes.list_stale(cells))
        warn(notes.list_problems(runs, cells))
        if rehearse:
            say(describe_jobs(cells))
    check_rehearsals([cell.rehearsal for cell in cells if cell.rehearsal])
