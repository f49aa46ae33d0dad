"""Checks that a new user can add a row to `grid`, and gets its untrained row's scores.

    python tools/check_new_user.py ~/.cache/pz/data

It builds the wheel, installs it outside the clone, and serves the given download folder on the
loopback as the mirror. All commands then run with an empty home. Exit status 1: a check failed.
"""

from __future__ import annotations

import argparse
import http.server
import json
import os
import shlex
import statistics
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
import threading
import venv
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from pz_bench import scores, store
from pz_bench.scores.instances import find_env_row

ROOT = Path(__file__).parents[1]
PUBLISHED = Path("runs/published")
MAX_GAP = 1.0
"""Percentage points by which the untrained row may differ from the published one."""

AGENT = """\
def cycle(observation, info):
    commands = info["admissible_commands"] or ["1"]
    return commands[info["steps"] % len(commands)]
"""

Run = Callable[..., subprocess.CompletedProcess[str]]
Check = tuple[bool, str]


def install(folder: Path, *, borrows: bool) -> Path:
    """Install the wheel into a new environment in ``folder``, and return its `bin`."""
    build = [sys.executable, "-P", "-m", "hatchling", "build", "-t", "wheel", "-d", str(folder)]
    subprocess.run(build, cwd=ROOT, check=True)
    (wheel,) = folder.glob("*.whl")
    venv.create(folder / "venv", with_pip=True, symlinks=True)
    pip = [str(folder / "venv/bin/python"), "-I", "-m", "pip", "install", "--quiet", "--no-compile"]
    options = ["--no-deps"] if borrows else ["-c", str(ROOT / "constraints.txt")]
    subprocess.run([*pip, *options, f"{wheel}[jericho,scienceworld]"], check=True)
    if borrows:
        (packages,) = folder.glob("venv/lib/*/site-packages")
        (packages / "borrowed.pth").write_text(sysconfig.get_path("purelib"))
    return folder / "venv/bin"


def check_added_row(run: Run, home: Path, options: Sequence[str]) -> Iterator[Check]:
    """Get the data, add an agent, and check what was measured."""
    (home / "my_agent.py").write_text(AGENT)
    run("pz-envs", "data", "get", "zork_mit", "alfworld", "webshop")
    result = json.loads(run("pz-bench", "add", "./my_agent.py", "--json", *options).stdout)
    with tarfile.open(ROOT / "leaderboards/grid.tar.xz") as archive:
        files = {
            member.name: content.read()
            for member in archive
            if not member.name.startswith("suites/") and (content := archive.extractfile(member))
        }
    runs = home / PUBLISHED
    is_unchanged = all((runs / name).read_bytes() == content for name, content in files.items())
    new = [cell for cell in store.load(runs) if f"{cell.id}/{store.CELL}" not in files]
    is_own = all(cell.spec.player == "my_agent.py:cycle" for cell in new)
    yield is_unchanged and is_own, f"only the new row's {len(new)} cells were measured"
    first_table = (runs / "leaderboards/grid.md").read_text().partition("<details>")[0]
    yield "cycle" in first_table, "the first table has the row"
    paired = {line["environment"].partition(" ")[0] for line in result["comparisons"]}
    for env in dict.fromkeys(env for env, _ in read_untrained(runs)):
        if env in options or "-e" not in options:
            yield env in paired, f"{env} has a paired test"


def check_untrained_row(run: Run, home: Path, options: Sequence[str], cpu: str) -> Iterator[Check]:
    """Measure the untrained row anew, and compare it with the same seeds of the published one."""
    variables = {} if cpu == "native" else {"ATEN_CPU_CAPABILITY": cpu}
    words = ("run", "--matrix", "grid", "-a", "zeroshot", "--runs", cpu, *options)
    run("pz-bench", *words, **variables)
    published, measured = read_untrained(home / PUBLISHED), read_untrained(home / cpu)
    for env in dict.fromkeys(env for env, _ in measured):
        keys = [key for key in measured if key[0] == env]
        old, new = (mean_score([side[key] for key in keys]) for side in (published, measured))
        text = f"{env}, {cpu} kernels: {new:.1f}, published {old:.1f}"
        yield abs(new - old) <= MAX_GAP, text


def read_untrained(runs: Path) -> dict[tuple[str, int], store.CellResult]:
    """Return the untrained model's cells by environment and seed."""
    cells = (cell for cell in store.load(runs) if cell.spec.algorithm == scores.STARTING_POINT)
    return {(cell.spec.env, cell.spec.seed): cell for cell in cells}


def mean_score(cells: Sequence[store.CellResult]) -> float:
    """Return the mean of a column's metric, in percent."""
    return 100 * statistics.fmean(scores.matrix(cells, find_env_row(cells).metric).flat)


def main() -> int:
    """Run the checks that the command line selects."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mirror", type=Path, help="a download folder with the grid's data")
    parser.add_argument("--borrow", action="store_true", help="use this Python's libraries")
    parser.add_argument("-e", "--env", action="append", default=[], help="only this id")
    parser.add_argument("--seeds", default="81,82,83")
    arguments = parser.parse_args()
    options = ["--seeds", arguments.seeds, *(word for env in arguments.env for word in ("-e", env))]
    handler = partial(http.server.SimpleHTTPRequestHandler, directory=arguments.mirror)
    with (
        tempfile.TemporaryDirectory() as scratch,
        http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server,
    ):
        threading.Thread(target=server.serve_forever, daemon=True).start()
        commands, home = install(Path(scratch), borrows=arguments.borrow), Path(scratch, "home")
        home.mkdir()
        environment = {
            "HOME": str(home),
            "PATH": f"{commands}{os.pathsep}{os.environ['PATH']}",
            "PZ_MIRROR": f"http://127.0.0.1:{server.server_port}",
            "HF_HUB_OFFLINE": "1",
        }

        def run(*words: str, **variables: str) -> subprocess.CompletedProcess[str]:
            print("$", shlex.join(words), flush=True)
            env = environment | variables
            return subprocess.run(
                words, cwd=home, env=env, check=True, text=True, stdout=subprocess.PIPE
            )

        checks = list(check_added_row(run, home, options))
        for cpu in ("native", "default"):
            checks += check_untrained_row(run, home, options, cpu)
    for holds, text in checks:
        print("ok    " if holds else "FAILED", text)
    return int(not all(holds for holds, _ in checks))


if __name__ == "__main__":
    sys.exit(main())
