"""Plays the matrix `tales` and TALES's own harness with one scripted model, and compares them.

    python benchmarks/speed/against_tales.py CHECKOUT PYTHON GAME...

CHECKOUT is microsoft/tale-suite at fdbdf2b, and PYTHON has its requirements. A GAME is an id or a
glob, as for `pz-bench run -e`. The script prints, for each game, how many requests had the same
messages and sampling settings, and both scores. It then prints the CPU time of both commands
(Linux only). TALES plays pz's data files, and its counting of tokens is turned off. Its Java gets
pz's constant identity hashes, which decide the order of equally named objects in ScienceWorld.

The model answers at once. It makes mistakes, asks for help, and then follows the walkthrough.
"""

from __future__ import annotations

import contextlib
import ctypes
import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from pz_bench import store
from pz_bench.matrix import expand, load_matrix, select
from pz_bench.runner.protocol_env import make_cell_env
from pz_envs import catalog, datasets
from pz_envs.alfworld.games import published

MISTAKES = ["look\nnorth", "Dance wildly.", "help", "q", "no", "focus on air", "inventory"]
FILLERS = ["north", "take all", "west", "look around", "south", "east", "wait"]
PREFIXES = {"jericho": "JerichoEnv", "twx": "TWX", "alfworld": "ALFWorld", "textworld": "TW"}
DRIVER = """
import runpy, tales.token
tales.token.get_token_counter = lambda model: lambda **texts: 0
runpy.run_path("benchmark.py", run_name="__main__")
"""
PR_SET_CHILD_SUBREAPER = 36


class ScriptedModel(BaseHTTPRequestHandler):
    """Knows a game by its first message, and its turn by the number of messages."""

    def do_GET(self):
        """List the model."""
        self._send({"data": [{"id": "scripted", "context_length": 1_000_000}]})

    def do_POST(self):
        """Record the request, and reply with the script's next command."""
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        messages = body["messages"]
        opening = messages[1]["content"]
        self.server.requests[opening].append([body["temperature"], body["max_tokens"], *messages])
        script = self.server.scripts.get(opening, []) + FILLERS * 15
        message = {"role": "assistant", "content": script[len(messages) // 2 - 1]}
        usage = {"prompt_tokens": 1, "completion_tokens": 1, "total_tokens": 2}
        self._send({"choices": [{"message": message, "finish_reason": "stop"}], "usage": usage})

    def log_message(self, *_):
        """Print nothing."""

    def _send(self, body):
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body).encode())


def write_script(spec):
    """Return a game's first message, and the model's commands."""
    with make_cell_env(spec, spec.env_kwargs, False, spec.env) as env:
        opening, commands = env.reset(seed=0)[0], []
        while len(commands) < spec.max_turns and (command := env.expert_action()):
            commands.append(command)
            env.step(command)
    return f"{opening}\n> ", [*MISTAKES, *commands]


def prepare_tales(folder, checkout, url):
    """Give TALES pz's games and the scripted model; return its environment variables."""
    (folder / "jericho").mkdir()
    for game in json.loads((checkout / "tales/jericho/games.json").read_bytes()).values():
        story = datasets.find_story(game["md5"])  # TALES would download any file that is absent
        (folder / "jericho" / game["filename"]).write_bytes(story.read_bytes() if story else b"")
    for archive in {published("valid_seen"), published("valid_unseen")} - {None}:
        shutil.unpack_archive(archive, folder / "alfworld")
    if cooking := datasets._find_first("tw-cooking/test"):
        shutil.copytree(cooking, folder / "textworld/tw-cooking/test")
    models = [{"model_id": "scripted", "model_name": "scripted", "api_base": url}]
    (folder / "extra-openai-models.yaml").write_text(json.dumps(models))
    paths = dict.fromkeys(("TALES_CACHE_HOME", "LLM_USER_PATH"), str(folder))
    java = "-XX:+UnlockExperimentalVMOptions -XX:hashCode=2"
    return os.environ | paths | {"WANDB_ERROR_REPORTING": "false", "JAVA_TOOL_OPTIONS": java}


def run(server, command, **options):
    """Return a command's requests, and the CPU seconds of all its processes."""
    server.requests = defaultdict(list)
    before = _children_seconds()
    done = subprocess.run(command, capture_output=True, text=True, **options)
    if done.returncode:
        sys.exit(done.stdout[-2000:] + done.stderr[-2000:])
    return server.requests, _children_seconds() - before


def _children_seconds():
    time.sleep(3)  # Java ends a little after its parent
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def name_in_tales(cell):
    """Return what TALES calls a cell's game."""
    row = catalog.find(cell.spec.env)
    return PREFIXES.get(row.family, "") + (cell.column_label or row.title.replace("-", ""))


def main(folder, checkout, python, games):
    """Run both harnesses in ``folder``; return whether they agree."""
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1)  # so that orphans' time is counted
    server = ThreadingHTTPServer(("127.0.0.1", 0), ScriptedModel)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}/v1"
    specs = select(expand(load_matrix("tales", ["seeds=[0]"])), environments=games)[0]
    scripts = list(map(write_script, specs))
    server.scripts = dict(scripts)

    words = f"pz-bench run --matrix tales --seeds 0 -j 1 --model openai:scripted@{url} -e"
    ours, our_seconds = run(server, [*words.split(), ",".join(games)], cwd=folder)
    cells = store.load_suite(folder / "runs", "tales")
    words = "--agent agents/llm.py zero-shot --conversation --llm scripted --log-dir"
    command = [python, "-c", DRIVER, *words.split(), folder, "--envs", *map(name_in_tales, cells)]
    variables = prepare_tales(folder, checkout, url)
    theirs, their_seconds = run(server, command, cwd=checkout, env=variables)

    agreed = 0
    for cell, (opening, _) in zip(cells, scripts, strict=True):
        (path,) = folder.glob(f"tales_*/{name_in_tales(cell)}/*.json")
        summary, episode = json.loads(path.read_bytes()), cell.episodes[0]
        pairs = list(zip(ours[opening], theirs[opening], strict=False))
        different = [(left[-1], right[-1]) for left, right in pairs if left != right]
        print(
            f"{name_in_tales(cell)}: {len(pairs) - len(different)} of {len(ours[opening])} "
            f"requests equal, {summary['nb_resets']} restarts, pz {episode.score_norm:.3f}, "
            f"TALES {summary['norm_score']:.3f}"
        )
        for left, right in different[:1]:
            print(f"  pz:    {left['content']!r:.600}\n  TALES: {right['content']!r:.600}")
        is_same_score = abs(episode.score_norm - summary["norm_score"]) < 1e-9
        agreed += is_same_score and ours[opening] == theirs[opening]
    print(f"{agreed} of {len(cells)} games agree")
    print(f"CPU seconds: pz {our_seconds:.1f}, TALES {their_seconds:.1f}")
    return agreed == len(cells)


if __name__ == "__main__":
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    with tempfile.TemporaryDirectory() as scratch:
        python = os.path.abspath(sys.argv[2])
        sys.exit(not main(Path(scratch), Path(sys.argv[1]), python, sys.argv[3:]))
