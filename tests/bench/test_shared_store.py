"""Several commands on one store: claims of cells, one suite, and one limit."""

import errno
import fcntl
import itertools
import json
import os
import random
import subprocess
import sys
import threading
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from pz_agents.models.prices import Price, Spending
from pz_bench import runner, store
from pz_bench.cell import CellSpec
from pz_bench.cli import main
from pz_bench.runner import limits
from pz_bench.runner.allowance import Allowance, read_allowance
from pz_bench.runner.metering import CellMeter
from pz_bench.store.merge import merge
from pz_bench.store.sharing import SHARED, Ledger, claim_cell, read_claim_seconds
from pz_envs.files import Locked, NoLocksError, is_taken
from tests.support.cells import InProcess
from tests.support.strict_server import StrictServer

RUNS, GAME = Path("runs"), "pz/NumberLine-v0"
TRIES = int(os.environ.get("PZ_TEST_STORE_TRIES", 1))
WITHOUT_TABLES = """import sys
from pz_bench import cli
from pz_bench.commands import publishing
publishing.publish = lambda *args, **kwargs: ([], [])
sys.exit(cli.main(sys.argv[1:]))"""


@pytest.fixture(autouse=True)
def in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def plan(seeds=1, runs=RUNS, **values):
    values = {"algorithm": "random", "env": GAME, "episodes": 2} | values
    return runner.plan(runs, [CellSpec(seed=seed, **values) for seed in range(seeds)])


def run(jobs, runs=RUNS, launch=InProcess):
    return [job.state for job in runner.run_jobs(runs, jobs, workers=1, launch=launch).jobs]


def read_files(folder):
    return {path.name: path.read_bytes() for path in folder.iterdir()}


@pytest.mark.parametrize("fresh", [[], ["all"]])
def test_claimed_cell_is_not_changed(fresh):
    (job,) = plan()
    folder = store.create_cell(RUNS, job.spec, job.parts)
    (folder / "allowance.json").write_text("of the first command")
    before = read_files(folder)
    runner.renew([job], fresh)
    with claim_cell(folder):
        assert run([job]) == ["locked"]
    assert read_files(folder) == before


def test_cell_that_ended_since_planning_is_taken_as_it_is():
    first, second = plan(), plan()
    run(first)
    before = read_files(RUNS / first[0].id)
    assert run(second, launch=pytest.fail) == ["done"]
    assert read_files(RUNS / first[0].id) == before


def test_cell_of_a_command_that_died_is_measured_at_the_end():
    jobs = plan(2)
    claim = claim_cell(RUNS / jobs[0].id)
    claim.__enter__()

    def launch(folder, job):
        assert read_claim_seconds(folder) is not None
        if job is jobs[1]:
            claim.__exit__(None, None, None)
        return InProcess(folder, job)

    assert run(jobs, launch=launch) == ["done", "done"]


def test_evaluation_waits_for_the_training_of_another_command():
    (job,) = plan()
    job.parts = {**job.parts, "spec": {"trained_on": "parent"}}
    store.policy_folder(RUNS / "parent").mkdir(parents=True)
    with claim_cell(RUNS / "parent"):
        assert run([job]) == ["owed"]
    assert "another command" in job.reason


def test_merge_leaves_a_claimed_cell():
    run(jobs := plan(), Path("other"))
    with claim_cell(RUNS / jobs[0].id), pytest.raises(Locked):
        merge(RUNS, Path("other"))
    assert merge(RUNS, Path("other")).copied == (jobs[0].id,)


def test_verify_does_not_blame_a_cell_that_is_being_reopened():
    run(jobs := plan())
    with claim_cell(folder := RUNS / jobs[0].id):
        (folder / store.EPISODES).write_text("")
        assert not store.verify(RUNS)
    assert store.verify(RUNS)


def test_suite_and_tables_are_written_under_the_suites_lock(monkeypatch):
    held = []

    def look(*args):
        held.append(is_taken(RUNS / SHARED / "adhoc.json.lock"))

    write_suite = store.write_suite
    monkeypatch.setattr(store, "write_suite", lambda *args: look() or write_suite(*args))
    monkeypatch.setattr("pz_bench.report.write", lambda *args: look() or [])
    monkeypatch.setattr("pz_bench.report.list_missing_letters", lambda board: [])
    monkeypatch.setattr(runner, "run_jobs", lambda *args, **kwargs: None)
    main(["run", "-a", "random", "-e", GAME, "--json"])
    assert held == [True, True]


def test_allowance_follows_the_bills_of_its_own_matrix():
    jobs = plan(3, algorithm="zeroshot", model="openai:m@http://127.0.0.1:9/v1")
    own, sibling, unrelated = (store.create_cell(RUNS, job.spec, job.parts) for job in jobs)
    (RUNS / SHARED).mkdir(parents=True)
    dollar, prices = Spending(0, 1), {"m": Price(read=0, write=1e6)}
    CellMeter(sibling, jobs[0].spec.model).add(dollar)
    Allowance.of_jobs(RUNS, jobs[:2], {"usd": 2}, {"usd": 2}, prices).grant(own)
    allowance = read_allowance(own)
    for folder in (unrelated, sibling):
        CellMeter(folder, jobs[0].spec.model).add(dollar)
    assert allowance.find_stop() is None
    CellMeter(sibling, jobs[0].spec.model).add(dollar)
    assert "limit of 2 usd" in allowance.find_stop()


def test_ledger_survives_a_torn_line():
    ledger = Ledger(RUNS)
    (RUNS / SHARED).mkdir(parents=True)
    (RUNS / SHARED / "ledger").write_bytes(b"\xff\0ab")
    ledger.add("cell")
    assert "cell" in ledger.read_changed()
    assert not ledger.read_changed()


def test_gate_counts_the_cells_of_another_command():
    own, other = jobs = plan(2)
    may_not = limits.gate(RUNS, jobs, limits.Limits(steps=1), {}, 0.0)
    assert may_not(own) is None

    assert run([replace(other)]) == ["done"]
    assert "steps" in may_not(own)


@pytest.mark.parametrize("number", [errno.ENOSYS, errno.ENOLCK, errno.EOPNOTSUPP])
def test_store_without_locks_refuses_a_run_and_takes_a_merge(monkeypatch, number):
    def flock(*args):
        raise OSError(number, os.strerror(number))

    run(plan(), Path("other"))
    monkeypatch.setattr(fcntl, "flock", flock)
    with pytest.raises(NoLocksError, match="file system of runs"):
        run(plan())
    assert merge(RUNS, Path("other")).copied


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(TRIES))
def test_four_commands_share_a_store_while_one_is_killed(seed, record_property):
    """Four cells cost $6 each, at $1 a request."""
    rng, commands, finished, lock = random.Random(seed), {}, {}, threading.Lock()
    limit, kill_at, numbers = rng.randint(13, 18), rng.randint(1, 12), itertools.count(1)

    def kill_and_watch(body):
        with lock:
            cells = store.load(RUNS)
            for cell in cells:
                if cell.status == "done":
                    finished.setdefault(cell.id, (cell.sha256, cell.seconds))
            if next(numbers) == kill_at:
                (asker,) = (c for c in cells if c.spec.model.startswith(f"openai:{body['model']}"))
                holder = (RUNS / SHARED / f"{asker.id}.lock").read_text().split()[1]
                commands[int(holder)].kill()

    usage = {"prompt_tokens": 1, "completion_tokens": 100_000}
    with StrictServer(kill_and_watch, usage=usage) as server:
        models = [server.spec.replace(":m@", f":{name}@") + "?concurrency=1" for name in "abcd"]
        row = {"algorithms": ["zeroshot"], "models": models, "environments": [GAME]}
        matrix = {"name": "s", "seeds": [0], "rows": [row | {"episodes": 6, "max_turns": 1}]}
        Path("m.json").write_text(json.dumps(matrix | {"prices": {"*": {"read": 0, "write": 10}}}))
        command = [sys.executable, "-c", WITHOUT_TABLES, "run", "--matrix", "m.json", "-j", "1"]
        for names in ("ab", "ac", "cd", "d"):
            part = ["--models", ",".join(f"openai:{name}@*" for name in names)]
            process = subprocess.Popen([*command, *part, "--max-usd", str(limit)])
            commands[process.pid] = process
        codes = sorted(process.wait() for process in commands.values())
        assert codes[0] == -9
        assert set(codes[1:]) <= {0, 3}
        assert len(server.seen) <= limit + 1 + 1  # the killed request's bill is never seen
        assert len(store.read_suite(RUNS, "s").cells) == 4
        record_property("over_limit", len(server.seen) - limit)
        record_property("done", sum(cell.status == "done" for cell in store.load(RUNS)))
        listed = [cell.spec for cell in store.read_suite(RUNS, "s").cells]
        assert run(runner.plan(RUNS, listed)) == ["done"] * 4

    assert not store.verify(RUNS)
    assert finished.items() <= {(c.id, (c.sha256, c.seconds)) for c in store.load(RUNS)}
    requests = Counter(json.dumps(body, sort_keys=True) for body in server.seen)
    assert len(requests) == 24
    assert requests.total() <= 24 + 2  # the killed cell's open request, and one not yet logged
