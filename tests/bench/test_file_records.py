"""A cell is measured again after an edit of a file that it read, and after no other edit."""

import contextlib
import os
import random
import shutil
import sqlite3
import subprocess
import sys
import tempfile
from pathlib import Path
from types import ModuleType

import pytest

import pz_bench
from pz_bench import runner, store
from pz_bench.cell import CellSpec, Tasks, located
from pz_bench.cli import main
from pz_bench.matrix.changes import explain_changes, list_file_warnings
from pz_bench.scores.eligibility import list_reasons, played_by_most
from pz_bench.store.file_record import FILES, close_abandoned_records, read_record
from pz_bench.store.merge import merge
from pz_bench.store.pack import pack
from pz_envs._file_journal import list_accesses, record_files

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_forks")]

RUNS, LINE = Path("runs"), "pz/NumberLine-v0"
AGENT = """
import atexit, glob, importlib, logging, os, runpy, sqlite3, subprocess, sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
{head}
class Mine:
    def __init__(self, path=None):
        {body}
    def act(self, turns):
        return ["+" for _ in turns]
"""
GAME = """
from pz_envs.textenv import Outcome, TextEnv
import functools, os, sys
@functools.cache
def load(name):
    return open("txt."[::-1].join([name, ""])).read()
class Game(TextEnv):
    def _start(self, seed, options):
        self._task_id, self._max_score, self._instruction = str(seed), 1.0, load("rules")
        if "cell_process" not in sys.argv[0]:
            load("in_worker")
        return Outcome("Go.", score=0.0, admissible_commands=("+", "-"))
    def _advance(self, command):
        return Outcome("End.", score=1.0, reward=1.0, terminated=True, success=True)
"""
LOGGED = """
class Logged(Game):
    def __init__(self, log, **kwargs):
        super().__init__(**kwargs)
        print(os.getpid(), file=open(log, "a"))
class Learner:
    def __init__(self, log):
        print(os.getpid(), file=open(log, "a"))
    def act(self, turns):
        return ["+" for _ in turns]
    learn = save = load = lambda self, argument: None
"""
# A statement, and the file that it reads; @ is a name of its own.
READS = [
    ("import @.policy", "@/policy.py"),
    ("import @", "agents/@.py"),
    ("importlib.import_module('.'.join(['@', 'plugin']))", "@/plugin.py"),
    ("sys.path.append(os.path.abspath('../shared')); import @", "../shared/@.py"),
    ("runpy.run_path('@/hook.py')", "@/hook.py"),
    ("Path(__file__).with_name('@.txt').read_text()", "agents/@.txt"),
    ("open(f'prompts/{str.lower(\"@\")}.md').read()", "prompts/@.md"),
    ("open(os.getenv('NOT_SET', '@')).read()", "@"),
    ("os.close(os.open(b'@ 1.bin', os.O_RDONLY))", "@ 1.bin"),
    ("[open(name).read() for name in glob.glob('@/*/*.md')]", "@/a/skill.md"),
    ("ThreadPoolExecutor().submit(Path('@').read_text).result()", "@"),
    ("import jinja2; jinja2.FileSystemLoader('@').get_source(None, 's.j2')", "@/s.j2"),
]
LOGS = [
    "logging.FileHandler('@.log').stream.write('hello')",
    "print(os.getpid(), file=open('@.log', 'a'))",
    "Path('@.tmp').write_text(str(os.getpid())); os.replace('@.tmp', '@.log')",
]
GROWS = "text = open('memory').read(); open('memory', 'w').write(text + str(os.getpid()))"


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    (tmp_path / "here/project").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "here/project")
    monkeypatch.setattr(sys, "path", ["", *sys.path])
    monkeypatch.setenv("PZ_CACHE", str(tmp_path / "cache"))


def edit(name, text="# more\n"):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    with open(name, "a") as file:
        file.write(text)
    sys.path_importer_cache.clear()


def agent(body="pass", head="", name="mine", seeds=(0,), **values):
    edit(f"agents/{name}.py", AGENT.format(head=head, body=body))
    values = {"algorithm": f"agents/{name}.py:Mine", "env": LINE, "max_turns": 1} | values
    return [CellSpec(episodes=1, seed=seed, **values) for seed in seeds]


def plan(specs):
    return runner.plan(RUNS, list(map(located, specs)))


def run(specs, workers=1, fresh=()):
    jobs = plan(specs)
    runner.renew(jobs, fresh)
    runner.run_jobs(RUNS, jobs, workers=workers)
    assert {job.state for job in jobs} == {"done"}, [job.reason for job in jobs]
    return [job.id for job in jobs]


def pending(specs):
    """Return why each pending cell runs again, by its index."""
    explain_changes(RUNS, jobs := plan(specs))
    return {index: job.changed for index, job in enumerate(jobs) if job.state == "owed"}


def plan_in_new_process(specs):
    command = f"-m pz_bench.cli plan -a {specs[0].algorithm} -e {LINE}"
    subprocess.run([sys.executable, *command.split()], check=True, capture_output=True)


def move(tmp_path, monkeypatch):
    shutil.move(tmp_path / "here", tmp_path / "there")
    monkeypatch.chdir(tmp_path / "there/project")
    monkeypatch.setenv("PZ_CACHE", str(tmp_path / "other cache"))


@pytest.mark.sweep_all_but("0")
@pytest.mark.parametrize("seed", range(3))
def test_edit_measures_exactly_the_rows_that_read_the_file(seed, tmp_path, monkeypatch):
    rng = random.Random(seed)
    reads = [[text.replace("@", f"p{seed}_{n}") for text in way] for n, way in enumerate(READS)]
    readers = {file: set(rng.sample(range(3), rng.choice([0, 1, 1, 2]))) for _, file in reads}
    readers |= {"README.md": set(), "prompts/unused.md": set(), "agents/unused.py": set()}
    for file in readers:
        edit(file)
    specs = []
    for row in range(3):
        lines = [line for line, file in reads if row in readers[file]]
        lines += [rng.choice(LOGS).replace("@", f"row{row}"), "'README.md'"]
        rng.shuffle(lines)
        cut = rng.randrange(len(lines))
        specs += agent("; ".join(lines[cut:]), "\n".join(lines[:cut]), f"row{row}")
        readers |= {f"agents/row{row}.py": {row}, f"row{row}.log": set()}
    ids = run(specs, workers=2)
    moves_at = rng.choice(sorted(readers))
    for file, rows in rng.sample(sorted(readers.items()), len(readers)):
        if file == moves_at:
            move(tmp_path, monkeypatch)
        before = Path(file).read_text()
        edit(file)
        reasons = pending(specs)
        assert reasons.keys() == rows, (file, reasons)
        assert all(f"{Path(file).name}` changed" in reason for reason in reasons.values())
        Path(file).write_text(before)
    assert run(specs) == ids


def test_old_score_survives_an_edit_and_fresh():
    specs = agent("Path('notes').exists() or Path('notes').write_text('a'); open('notes').read()")
    (old,) = run(specs)
    stored = (RUNS / old / store.CELL).read_bytes()
    edit("notes")
    assert run(specs) == run(specs, fresh=["all"]) != [old]
    Path("notes").write_text("a")
    assert run(specs) == [old]
    assert (RUNS / old / store.CELL).read_bytes() == stored
    assert store.verify(RUNS) == []


@pytest.mark.parametrize("workers", [1, 2])
def test_memory_changes_only_by_the_user(workers):
    edit("memory")
    specs = agent(GROWS, seeds=range(2))
    run(specs, workers)
    run(specs[1:], fresh=["all"])
    assert not pending(specs)
    edit("memory")
    run(specs[:1])
    assert pending(specs) == {1: "the file `memory` changed"}


@pytest.mark.parametrize(
    "body",
    [
        "print(os.getpid(), file=open(path, 'a'))",
        "sqlite3.connect(path).execute(f'create table t{os.getpid()} (a)')",
        "subprocess.run(['sh', '-c', f'echo $$ >> {path}'])",
    ],
)
def test_existing_log_among_the_arguments_is_no_input(body):
    edit("logs/a.out", "")
    specs = agent(body, seeds=range(2), agent_kwargs={"path": "logs/a.out"})
    run(specs)
    assert not pending(specs)


def test_database_and_file_of_a_program_are_inputs():
    def add_table(name):
        with contextlib.closing(sqlite3.connect("facts")) as database:
            database.execute(f"create table {name} (a)")

    add_table("one")
    edit("words.txt")
    specs = agent("sqlite3.connect('facts'); subprocess.run(['cat', 'words.txt'])")
    run(specs)
    add_table("two")
    edit("words.txt")
    assert pending(specs) == {0: "the file `facts` changed; the file `words.txt` changed"}


@pytest.mark.parametrize(
    ("body", "prompt"),
    [
        ("os.system('cat agents/*.md; echo $$ >> out.txt')", "agents/prompt.md"),
        ("import safetensors", "index/vectors.bin"),
    ],
)
def test_folder_counts_where_a_program_or_a_compiled_library_ran(body, prompt):
    edit(prompt)
    specs = agent(body, seeds=range(2))
    run(specs)
    edit("run.log")
    assert not pending(specs)
    edit(prompt)
    assert pending(specs) == dict.fromkeys(range(2), f"the file `{prompt}` changed")


def test_database_that_is_written_at_import_is_no_change():
    head = "db = sqlite3.connect('db'); db.execute('pragma journal_mode=wal')\n"
    specs = agent(head=head + "db.execute(f'create table t{os.getpid()} (a)')")
    (cell,) = run(specs)
    names = [use.names.get(".") for use in read_record(RUNS / cell).uses]
    assert names == ["agents/mine.py", "db"]
    plan_in_new_process(specs)
    with contextlib.closing(sqlite3.connect("db")) as database:
        database.execute("pragma wal_checkpoint")
        assert not pending(specs)
        database.execute("create table edited (a)")
        assert pending(specs) == {0: "the file `db` changed"}


def test_new_file_counts_where_the_agent_looked():
    edit("skills/a.md")
    specs = agent(
        "[f.read_text() for f in Path('SKILLS'.lower()).iterdir()]; Path('x.ini').exists()"
    )
    run(specs)
    edit("other.md")
    assert not pending(specs)
    edit("skills/b.md")
    edit("x.ini")
    assert pending(specs) == {0: "the file `skills/b.md` is new; the file `x.ini` is new"}


@pytest.mark.parametrize("is_named", [True, False])
def test_reader_of_an_index_depends_on_its_source(is_named):
    edit("docs.txt")
    source = "'docs.txt'" if is_named else "'txt.scod'[::-1]"
    build = f"Path('index').exists() or Path('index').write_text(open({source}).read())"
    specs = agent(f"{build}; open('index').read()", seeds=range(2))
    run(specs)
    edit("docs.txt")
    if is_named:
        assert pending(specs).keys() == {0, 1}
        run(specs)
        assert not pending(specs)
    Path("index").unlink()
    assert pending(specs) == dict.fromkeys(range(2), "the file `docs.txt` changed")


def test_logs_of_other_processes_are_no_inputs():
    edit("logs/1.log")
    edit("old/a.log.2020-01-01")
    head = "import logging.handlers; logging.FileHandler(f'logs/{os.getpid()}.log')"
    rotate = "logging.handlers.TimedRotatingFileHandler('old/a.log', 'D', 1, 5).doRollover()"
    specs = agent(f"{rotate}; os.system('true')", head)
    run(specs)
    shutil.rmtree("logs")
    shutil.rmtree("old")
    edit("logs/2.log")
    assert not pending(specs)


def test_shelf_and_unused_import_let_a_matrix_finish():
    edit("agents/training.py", "open('data.csv')")
    edit("data.csv")
    body = "d = shelve.open('memory'); d[str(os.getpid())] = 1; d.close()"
    specs = agent(body, "import shelve\ndef train(): import training", seeds=range(2))
    run(specs)
    assert not pending(specs)


def test_new_file_counts_in_a_subfolder():
    for name in ("skills/a.md", "tool_a.py"):
        edit(name)
    specs = agent(
        "[f.read_text() for f in Path('SKILLS'.lower()).rglob('*')]; "
        "[runpy.run_path(name) for name in glob.glob('tool_*.py')]"
    )
    run(specs)
    for name in ("skills/more/b.md", "tool_b.py"):
        edit(name)
        assert pending(specs) == {0: f"the file `{name}` is new"}
        Path(name).unlink()


def test_spawned_process_may_read_named_files_and_configured_weights():
    edit("words.txt")
    edit("w/a.safetensors")
    edit("config.yaml", "weights: w/a.safetensors")
    body = "open('config.yaml'); get_context('spawn').Pool(1).apply(Path('words.txt').read_text)"
    specs = agent(body, "from multiprocessing import get_context")
    run(specs)
    edit("words.txt")
    edit("w/a.safetensors")
    assert pending(specs) == {0: "the file `w/a.safetensors` changed; the file `words.txt` changed"}


def test_index_that_planning_rebuilds_is_a_change():
    edit("docs.txt")
    build = "Path('index').exists() or Path('index').write_text(open('docs.txt').read())"
    specs = agent("open('index').read()", build)
    run(specs)
    edit("docs.txt")
    Path("index").unlink()
    plan_in_new_process(specs)
    assert pending(specs) == {0: "the file `index` changed"}


def test_copy_that_lacks_a_file_is_another_cell():
    edit("agents/v1/hints.txt")
    body = "file = Path(__file__).with_name('hints.txt'); file.exists() and file.read_text()"
    specs = agent(body, name="v1/mine") + agent(body, name="v2/mine")
    (first,) = run(specs[:1])
    assert pending(specs).keys() == {1}
    ids = run(specs)
    assert ids[0] == first != ids[1]
    assert run(specs) == ids


def test_linecache_and_env_suffix_hide_no_input():
    edit("words.txt")
    edit("agent.env")
    edit(".env")
    body = "linecache.getline('words.txt', 1); open('agent.env'); open('.env')"
    specs = agent(body, "import linecache")
    run(specs)
    for name in ("words.txt", "agent.env", ".env"):
        edit(name)
    assert pending(specs) == {0: "the file `agent.env` changed; the file `words.txt` changed"}


def test_folder_that_was_read_whole_counts_any_new_file():
    for name in ("docs/a.md", "skills/a.md", "skills/unused.txt"):
        edit(name)
    specs = agent(
        "[f.read_text() for f in Path('DOCS'.lower()).iterdir()]; "
        "[f.read_text() for f in Path('skills').glob('*.md')]"
    )
    run(specs)
    edit("docs/b.txt")
    edit("skills/b.txt")
    assert pending(specs) == {0: "the file `docs/b.txt` is new"}


def test_late_imports_of_a_spawned_process_count():
    edit("agents/worker.py", "def work(): import solver")
    edit("agents/solver.py", "import rules")
    edit("agents/rules.py", "open('rules.txt')\n")
    edit("rules.txt")
    body = "import worker; get_context('spawn').Pool(1).apply(worker.work)"
    specs = agent(body, "from multiprocessing import get_context")
    run(specs)
    edit("agents/rules.py")
    edit("rules.txt")
    assert pending(specs) == {0: "the file `agents/rules.py` changed; the file `rules.txt` changed"}


def test_edit_of_a_programs_database_outlasts_a_later_cell():
    edit("facts.db", "\0")
    specs = agent("subprocess.run(['sh', '-c', 'echo $$ >> $0', 'facts.db'])", seeds=range(2))
    run(specs)
    assert not pending(specs)
    edit("facts.db")
    run(specs[:1])
    assert pending(specs) == {1: "the file `facts.db` changed"}


def write_game(more=""):
    for file, text in {"game.py": GAME + more, "rules.txt": "Add.", "in_worker.txt": ""}.items():
        edit(file, text)


@pytest.mark.parametrize("exists", [False, True])
def test_logs_among_arguments_are_no_inputs(exists):
    write_game(more=LOGGED)
    Path("logs").mkdir()
    for name in ("logs/game.log", "logs/agent.log") if exists else ():
        edit(name)
    train = {"agent": "game.py:Learner", "agent_kwargs": {"log": "logs/agent.log"}, "steps": 1}
    values = {"env": "game.py:Logged", "env_kwargs": {"log": "logs/game.log"}, "train": train}
    specs = [CellSpec(algorithm="learn", episodes=1, seed=seed, **values) for seed in range(2)]
    run(specs)
    assert not pending(specs)
    shutil.rmtree("logs")
    assert not pending(specs)


def run_matrix(specs):
    algorithms, seeds = sorted({s.algorithm for s in specs}), sorted({s.seed for s in specs})
    row = {"algorithms": algorithms, "environments": [LINE], "episodes": 1, "max_turns": 1}
    return pz_bench.run({"name": "s", "seeds": seeds, "rows": [row]})


def count_cells(algorithm, **values):
    """Measure one row through ``pz_bench.run``, and return how many cells the store has then."""
    row = {"algorithms": [algorithm], "environments": [LINE], "episodes": 1, "max_turns": 1}
    pz_bench.run({"name": "s", "seeds": [0], "rows": [row | values]})
    return len(store.cell_folders(RUNS))


def test_edited_prompt_and_helper_each_give_a_new_cell():
    edit("prompts/main.txt")
    edit("agents/naming.py", "NAME = 'main'\n")
    (spec,) = agent("open(f'prompts/{naming.NAME}.txt').read()", "import naming")
    assert [count_cells(spec.algorithm) for _ in range(2)] == [1, 1]
    edit("prompts/main.txt")
    assert count_cells(spec.algorithm) == 2
    edit("agents/naming.py")
    assert [count_cells(spec.algorithm) for _ in range(2)] == [3, 3]


def test_edited_prompt_of_a_command_gives_a_new_cell():
    edit("prompts/main.txt", "+")
    edit("agents/play.sh", "echo $$ >> calls.txt; cat prompts/*\n")
    command, values = "program:sh agents/play.sh", {"models": ["scripted:+"]}
    assert [count_cells(command, **values) for _ in range(2)] == [1, 1]
    Path("prompts/main.txt").write_text("-")
    assert [count_cells(command, **values) for _ in range(2)] == [2, 2]


def test_changed_variable_of_a_notebook_gives_a_new_cell(monkeypatch):
    monkeypatch.setitem(sys.modules, "__main__", notebook := ModuleType("__main__"))
    exec("MOVE = '+'\ndef play(observation, info): return MOVE", vars(notebook))
    assert [count_cells(notebook.play) for _ in range(2)] == [1, 1]
    notebook.MOVE = "-"
    assert count_cells(notebook.play) == 2
    notebook.MOVE = "+"
    assert count_cells(notebook.play) == 2


def test_copies_with_other_templates_get_a_row_each():
    specs, body = [], "Path(__file__).with_name('PROMPT'.lower()).read_text()"
    for name in ("v1", "v2"):
        edit(f"agents/{name}/prompt", name)
        specs += agent(body, name=f"{name}/mine")
    assert set(run_matrix(specs).to_frame().row) == {"v1/mine.py:Mine", "v2/mine.py:Mine"}
    assert len(store.cell_folders(RUNS)) == 2


def test_rows_are_ranked_by_the_files_that_their_game_read(monkeypatch):
    def list_unranked(algorithm):
        assert main(f"run -a {algorithm} -e game.py:Game -n 1 --seeds 0".split()) == 0
        cells = store.load_suite(RUNS, *store.suite_names(RUNS))
        return [c.spec.player for c in cells if list_reasons([c], [0], played_by_most(cells))]

    monkeypatch.setattr("pz_bench.report.plots.files", lambda *_: {})
    write_game(more="def train(): import training\n")
    edit("training.py")
    agent()
    list_unranked("random")
    edit("training.py")
    assert list_unranked("agents/mine.py") == []
    edit("rules.txt")
    assert list_unranked("agents/mine.py") == ["random"]


def test_agent_with_a_log_keeps_its_ids(monkeypatch):
    def run_first(runs, jobs, **options):
        run_jobs(runs, jobs[:1], **options)
        assert [job.id for job in plan([job.spec for job in jobs])] == [job.id for job in jobs]
        raise InterruptedError

    run_jobs = runner.run_jobs
    monkeypatch.setattr(runner, "run_jobs", run_first)
    with pytest.raises(InterruptedError):
        run_matrix(agent(head="logging.FileHandler('a.log')", seeds=range(2)))
    assert not list(RUNS.rglob("*.id"))


def test_packed_cell_holds_where_a_package_lies_elsewhere(tmp_path, monkeypatch):
    edit(tmp_path / "src/editable_lab/__init__.py")
    monkeypatch.syspath_prepend(tmp_path / "src")
    specs = agent("import editable_lab")
    (cell,) = run(specs)
    store.write_suite(RUNS, store.Suite("s", "", (store.SuiteCell(cell, located(specs[0])),)))
    (tmp_path / "s.tar.xz").write_bytes(pack(RUNS))
    shutil.rmtree(RUNS)
    move(tmp_path, monkeypatch)
    monkeypatch.syspath_prepend(shutil.move(tmp_path / "src", tmp_path / "checkout"))
    merge(RUNS, tmp_path / "s.tar.xz")
    assert str(tmp_path) not in (RUNS / cell / FILES).read_text()
    assert not pending(specs)
    edit(tmp_path / "checkout/editable_lab/__init__.py")
    assert "editable_lab/__init__.py` changed" in pending(specs)[0]


def test_workers_and_shared_processes_record_their_files():
    write_game()
    train = {"steps": 1, "groups_per_step": 1, "group_size": 2, "max_new_tokens": 2, "workers": 1}
    values = {"algorithm": "grpo", "env": "game.py:Game", "model": "tiny", "train": train}
    source = located(CellSpec(episodes=1, **values))
    further = {"trained_on": Tasks(env=source.env, episodes=1), "best": True}
    specs = [source, source.model_copy(update=further)]
    ids = run(specs)
    assert all("rules.txt" in (RUNS / cell / FILES).read_text() for cell in ids)
    assert not pending(specs)
    edit("in_worker.txt")
    assert pending(specs).keys() == {0, 1}


def test_record_outlives_a_killed_runner(monkeypatch):
    edit("memory")
    specs = agent(GROWS)
    monkeypatch.setattr(runner, "close_record", lambda folder: None)
    run(specs)
    assert not pending(specs)
    close_abandoned_records(RUNS)
    edit("memory")
    assert pending(specs) == {0: "the file `memory` changed"}


def test_edit_during_a_run_is_named():
    edit("prompt")
    jobs = plan(agent("open('prompt').read()", seeds=range(2)))
    runner.run_jobs(RUNS, jobs[:1], workers=1)
    edit("prompt")
    assert "the file `prompt` changed" in next(list_file_warnings(RUNS, jobs, jobs))
    edit("agents/mine.py")
    runner.run_jobs(RUNS, jobs[1:], workers=1)
    assert "mine.py` changed" in jobs[1].reason


def test_cell_without_a_record_is_kept_with_a_warning():
    specs = agent()
    (cell,) = run(specs)
    (RUNS / cell / FILES).write_text("{}")
    assert f"rm {RUNS / cell / FILES}" in store.verify(RUNS)[0]
    (RUNS / cell / FILES).unlink()
    assert run(specs) == [cell]
    assert "--fresh mine.py:Mine" in next(list_file_warnings(RUNS, plan(specs), ()))


@pytest.mark.skipif(not os.access("/dev/shm", os.W_OK), reason="no shared memory")
def test_shared_memory_is_recorded_and_tiktokens_cache_is_not(tmp_path, monkeypatch):
    def read(*paths):
        return [Path(path).read_bytes() for path in paths]

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    edit(cache := tmp_path / "data-gym-cache/ranks")
    with tempfile.NamedTemporaryFile(dir="/dev/shm") as file, record_files():
        read(file.name, cache, os.devnull)
        assert [a.path for a in list_accesses() if a.kind == "read"] == [file.name]


def test_cell_process_imports_no_web_server():
    code = "import sys, pz_bench.runner.cell_process; print('uvicorn' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code]) == b"False\n"
