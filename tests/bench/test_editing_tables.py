"""A table is the user's to edit, and a fault in one place harms nothing else."""

import json
import os
import re
import shlex
import shutil
import sys
import tracemalloc
from pathlib import Path

import numpy as np
import pytest

from pz_bench import report, store
from pz_bench.cli import main
from pz_bench.stats import differences, intervals
from pz_bench.store import pack
from pz_envs.errors import DataError

LINE, POINTS = "pz/NumberLine-v0", "pz/EZPoints-v0"

AGENT = """
class Mine:
    def __init__(self, reply="+"):
        self.reply = reply

    def act(self, turns):
        return [self.reply for turn in turns]
"""


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("pz_bench.report.plots.files", lambda *_: {})
    Path("mine.py").write_text(AGENT)


def bench(line):
    return main(shlex.split(line))


def listed(suite="adhoc"):
    cells = store.read_suite(Path("runs"), suite).cells
    return sorted((cell.spec.player, cell.spec.env, cell.spec.episodes) for cell in cells)


@pytest.mark.slow
def test_new_row_takes_the_episodes_of_each_column_unless_given():
    assert bench(f"run -a random -e {LINE} -n 7") == 0
    assert bench(f"run -a expert -e {LINE},{POINTS}") == 0
    assert listed() == [("expert", POINTS, 5), ("expert", LINE, 7), ("random", LINE, 7)]
    assert bench(f"run -a expert -e {LINE} -n 3") == 0
    assert ("expert", LINE, 3) in listed()


def test_row_added_to_a_matrix_takes_the_tables_episodes():
    Path("m.yaml").write_text(f"name: m\nrows: [{{algorithms: [random], environments: [{LINE}]}}]")
    assert bench("run --matrix m.yaml -n 7") == bench("run --matrix m.yaml -a expert") == 0
    assert listed("m") == [("expert", LINE, 7), ("random", LINE, 7)]


@pytest.mark.slow
def test_cell_that_cannot_start_adds_no_row_and_replaces_none(capsys):
    command = f"run -a ./mine.py -e {LINE} -n 2"
    assert bench(f"{command} --set agent_kwargs.repyl=-") == 1
    assert "repyl" in capsys.readouterr().err
    assert listed() == []
    assert bench(command) == 0
    before = store.read_suite(Path("runs"), "adhoc").cells
    Path("mine.py").write_text(AGENT.replace("self.reply = reply", "raise ValueError"))
    assert bench(command) == 1
    assert store.read_suite(Path("runs"), "adhoc").cells == before


def test_remove_takes_a_row_or_a_column_out_and_keeps_the_results(capsys):
    command = f"run -a random,expert -e {LINE},{POINTS} -n 2"
    assert bench(command) == bench("remove random -e NumberLine") == 0
    assert [env for player, env, _ in listed() if player == "random"] == [POINTS]
    assert bench("remove random") == 0
    assert "random" not in Path("leaderboards/adhoc.csv").read_text()
    assert bench("remove exprt") == 2
    assert "Did you mean `expert`" in capsys.readouterr().err
    assert bench("remove expert") == bench(command) == 0
    assert "nothing to do: 4 of 4" in capsys.readouterr().out


@pytest.mark.parametrize("name", [store.CELL, store.EPISODES])
def test_damaged_cell_stops_only_its_own_table(name, capsys):
    assert bench(f"run -a random -e {LINE} -n 2 --suite a --runs 'my runs'") == 0
    [folder] = store.cell_folders(Path("my runs"))
    os.truncate(folder / name, 50)
    assert bench(f"run -a random,expert -e {POINTS} -n 2 --suite b --runs 'my runs'") == 0
    assert bench("status --runs 'my runs'") == bench("view expert --runs 'my runs'") == 0
    shutil.rmtree("leaderboards")
    capsys.readouterr()
    assert bench("report --runs 'my runs'") == 1
    assert [path.name for path in Path("leaderboards").glob("*.csv")] == ["b.csv"]
    [advice] = re.findall(r"rm -r.*", capsys.readouterr().err)
    assert shlex.split(advice) == ["rm", "-r", str(folder)]
    assert bench("remove random --suite a --runs 'my runs'") == 0


def test_full_disk_leaves_the_cell_pending(capsys):
    Path("mine.py").write_text(
        AGENT.replace(
            "self.reply = reply",
            "import os, resource\n        self.reply = reply\n        if 'QUOTA' in os.environ:"
            "\n            resource.setrlimit(resource.RLIMIT_FSIZE, (25_000, 25_000))",
        )
    )
    command = f"run -a ./mine.py -e {LINE} -n 60"
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("QUOTA", "1")
        assert bench(command) == 3
    assert "is full or over its quota" in capsys.readouterr().err
    assert bench(command) == 0
    assert [len(cell.episodes) for cell in store.load(Path("runs"))] == [60]


@pytest.mark.parametrize("name", ["qa.csv", "qa.json", "qa.md", "qa.html", "qa.tex"])
def test_table_refuses_a_users_file_before_any_work(name):
    Path(name).write_text("mine")
    assert bench(f"run -a random -e {LINE} --suite qa --out .") == 2
    assert Path(name).read_text() == "mine"
    assert not store.cell_folders(Path("runs"))


@pytest.mark.parametrize(
    "command",
    [
        "pack out.tar.xz",
        "view random --html out.html",
        "view random --gif out.gif",
        "view random --inspect out.json",
    ],
)
def test_output_replaces_only_its_own_earlier_file(command):
    assert bench(f"run -a random -e {LINE} -n 1") == bench(command) == bench(command) == 0
    file = Path(command.split()[-1])
    file.write_text("mine")
    assert (bench(command), file.read_text()) == (2, "mine")


def test_unpack_limits_the_sum_of_all_files(monkeypatch):
    monkeypatch.setattr(pack, "MAX_UNPACKED_BYTES", 25_000)
    Path("a.tar.xz").write_bytes(pack.compress((str(name), bytes(10_000)) for name in range(9)))
    with pytest.raises(DataError, match="the limit is"):
        pack.unpack(Path("a.tar.xz"), Path("store"))
    assert len(os.listdir("store")) == 2


def test_resampling_memory_does_not_grow_with_episodes_times_replicates():
    values = np.random.default_rng(0).random((1, 5000))
    tracemalloc.start()
    intervals.bootstrap_means(values, resamples=1000)
    differences.sign_flip_p(values[0], resamples=1000)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 4e6


@pytest.mark.skipif(sys.platform != "linux", reason="cells are forked only on Linux")
def test_forked_cells_share_a_server_and_no_state():
    note = """import json, os, random, numpy, pz_envs
        pz_envs.cells = getattr(pz_envs, "cells", 0) + 1
        print("noted", json.dumps([os.getppid(), pz_envs.cells, random.random(), numpy.random.rand()]))
        self.reply = reply"""  # noqa: E501
    Path("mine.py").write_text(AGENT.replace("self.reply = reply", note))
    assert bench(f"run -a ./mine.py -e {LINE} -n 1 --seeds 0,1,2 -j 1") == 0
    logs = [(folder / store.LOG).read_text() for folder in store.cell_folders(Path("runs"))]
    notes = [json.loads(re.search(r"noted (.*)", log)[1]) for log in logs]
    servers, counts, *draws = map(set, zip(*notes, strict=True))
    assert (len(servers), counts, list(map(len, draws))) == (1, {1}, [3, 3])


@pytest.mark.parametrize(
    ("option", "watched"),
    [
        ("", {"other.bin", "weights.bin"}),
        ("--set agent_kwargs.files=[weights.bin]", {"weights.bin"}),
    ],
)
def test_agent_with_a_compiled_library_ignores_notes_and_tables(option, watched, capsys, no_forks):
    Path("mine.py").write_text("import safetensors\n" + AGENT)
    names = ("notes.txt", "plan.md", "other.bin", "weights.bin")
    for name in names:
        Path(name).write_text("first")
    command = f"run -a ./mine.py -e {LINE} -n 1 --out . {option}"
    assert bench(command) == 0
    for name in names:
        Path(name).write_text("second")
        capsys.readouterr()
        assert bench(command) == 0
        assert ("nothing to do" not in capsys.readouterr().out) == (name in watched)


def test_only_a_result_of_the_same_table_is_said_to_be_measured_again(capsys):
    assert bench(f"run -a random -e {LINE} -n 1 --suite a") == 0
    assert bench(f"plan -a random -e {LINE} -n 2 --suite b") == 0
    assert "measured again" not in capsys.readouterr().err
    assert bench(f"plan -a random -e {LINE} -n 2 --suite a") == 0
    assert "measured again" in capsys.readouterr().err


def test_label_does_not_repeat_a_name(make_cell):
    board = report.build([make_cell("grpo", LINE, [1, 0], model="/runs/grpo/policy")], "s")
    assert [row.label for row in board.rows] == ["grpo"]
