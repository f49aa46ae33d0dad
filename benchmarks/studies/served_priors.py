"""What a language model behind a chat API is worth to PriorZero as a proposer.

Every run has the preset `exploring` and the game's fixed seed. The mocks answer over HTTP, and see
only the prompt. Each run has a server and draws of its own, so seeds share no reply.

The studies `zork` and `detective` have no list. `inhumane` has `fast` lists, which lack commands.

The proposers:

- `mock` knows the walkthrough. It writes eight lines of nonsense, and in 60 % of its replies the
  walkthrough's command replaces the first. `nonsense` never writes that command.
- `rule` lists the ten directions, then take, open and examine with each word of the observation
  that the story's dictionary marks as a noun.
- `lists` is no language model at all. Any other name is a model, as ``--model`` takes it.

Each run adds a line to served_priors.jsonl, and is not repeated. The script prints a table of all
lines. It needs the story files (``PZ_DATA``).

    python benchmarks/studies/served_priors.py [STUDY...] [--players mock MODEL...] [--seeds 0 1]
"""

from __future__ import annotations

import argparse
import functools
import json
import re
import tempfile
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from pz_agents.acting._rooms import Rooms
from pz_agents.acting.root_prior import PriorInput
from pz_agents.priorzero.proposals import DIRECTIONS, normalize_command
from pz_agents.priorzero.trainer import PriorZeroTrainer
from pz_agents.training.run import settings_of
from pz_envs.catalog import make_env
from pz_envs.jericho._stories import find_story_and_engine
from pz_envs.jericho.grammar import read_vocabulary
from pz_envs.seeding import generator

RESULTS = Path(__file__).with_suffix(".jsonl")

SHARE = 0.6
VERBS = ("sing", "paint", "count", "polish", "juggle", "tickle", "knit", "borrow")
NOUNS = ("moon", "cloud", "violin", "carrot", "ocean", "pillow", "tiger", "umbrella")
MOCKED = {"kind": "rank", "history": 100}
"""The mocks find their place in the walkthrough from the whole history."""
REAL = {"history": 0, "max_new_tokens": 40, "tries": 1}
"""Few and short requests, for a model on a CPU. Its seeds share the replies to equal prompts."""

Writer = Callable[[str, int], Sequence[str]]
"""Returns the ranked commands for a prompt and a request's seed."""


class Study(NamedTuple):
    """A game, the mode of its lists if it has any, and who plays how many steps."""

    env: str
    lists: str | None
    steps: int
    players: tuple[str, ...]
    seeds: range = range(3)


STUDIES = {
    "zork": Study("pz/Zork1-v0", None, 2000, ("mock", "rule"), range(3, 8)),
    "inhumane": Study("pz/Inhumane-v0", "fast", 2000, ("mock", "lists"), range(3, 11)),
    "detective": Study("pz/Detective-v0", None, 1500, ("nonsense", "rule")),
}


@contextmanager
def serve(write: Writer) -> Iterator[str]:
    """Serve a writer as a chat API on loopback, and yield what ``--model`` takes."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.answer({"data": [{"id": "mock", "context_length": 1_000_000}]})

        def do_POST(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            prompt = body["messages"][-1]["content"]
            commands = write(prompt, body["seed"]) if "OBSERVATION" in prompt else ["OK"]
            text = "\n".join(f"{rank}. {line}" for rank, line in enumerate(commands, start=1))
            choice = {"message": {"role": "assistant", "content": text}, "finish_reason": "stop"}
            self.answer({"choices": [choice]})

        def answer(self, body: object) -> None:
            self.send_response_only(200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(body).encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"openai:mock@http://127.0.0.1:{server.server_port}/v1"
        finally:
            server.shutdown()


def read_prompt(prompt: str) -> PriorInput:
    """Return the state that a prompt shows. It has no past lists, so the directions stand in."""
    past, _, present = prompt.partition("=== CURRENT OBSERVATION ===\n")
    turns = re.findall(r"Observation: (.*?)\nAction: (.*?)\nReward", past, re.DOTALL)
    return PriorInput(
        re.split(r"\n\n(?:\[Valid Actions|\[Tried here|===)", present)[0],
        "",
        read_commands(present, "Valid Actions"),
        tuple((text, command, 0.0) for text, command in turns),
        past_lists=(DIRECTIONS,) * len(turns),
    )


def read_commands(prompt: str, title: str) -> tuple[str, ...]:
    """Return the commands of the prompt's line that begins with this title."""
    line = re.search(rf"^\[{title}.*?\] (.*)", prompt, re.MULTILINE)
    return tuple(line[1].split("; ")) if line else ()


@functools.cache
def read_walkthrough(env_id: str) -> dict[str, list[str]]:
    """Return the first 100 commands of Jericho's walkthrough, by their place."""
    rooms, by_place, command = Rooms(), defaultdict(list), ""
    with closing(make_env(env_id, fixed_seed=True, isolated=False)) as env:
        text, _ = env.reset(seed=0)
        for _ in range(100):
            rooms.read(text, DIRECTIONS, command)
            if (written := env.expert_action()) is None:
                break
            by_place[rooms.place].append(command := normalize_command(written))
            text, *_ = env.step(written)
    return dict(by_place)


def make_mock(env: str, share: float, seed: int) -> Writer:
    """Return a writer of nonsense, which a share of the replies begins with the right command.

    That is the walkthrough's first in the place that the episode has not played there as often,
    or else its last. A place off the walkthrough has none.
    """
    walkthrough = read_walkthrough(env)

    def write(prompt: str, request_seed: int) -> list[str]:
        moment, rooms, played, command = read_prompt(prompt), Rooms(), defaultdict(list), ""
        for text, following, _ in moment.history:
            rooms.read(text, DIRECTIONS, command)
            played[rooms.place].append(command := following)
        rooms.read(moment.observation, DIRECTIONS, command)
        good, idle = walkthrough.get(rooms.place, []), read_commands(prompt, "Tried here")
        left = [
            command
            for number, command in enumerate(good)
            if good[: number + 1].count(command) > played[rooms.place].count(command)
            if command not in idle
        ]
        random = generator(seed, prompt, request_seed)
        lines = [f"{verb} {random.choice(NOUNS)}" for verb in random.permutation(VERBS)]
        if good and random.random() < share:
            lines[0] = left[0] if left else good[-1]
        return lines

    return write


def make_rule(env_id: str) -> Writer:
    """Return the rule as a writer. Later words of an observation come first."""
    with closing(make_env(env_id, isolated=False)) as env:
        story, _ = find_story_and_engine(env.game, None)
    known = read_vocabulary(story.read_bytes())

    def write(prompt: str, _: int) -> list[str]:
        words = re.findall(r"[a-z]{3,}", read_prompt(prompt).observation.lower())
        things = [
            word
            for word in dict.fromkeys(reversed(words))
            if word[: known.length] in known.nouns
            if word not in (*DIRECTIONS, "the", "you", "your", "all")
        ]
        return [*DIRECTIONS, *(f"{v} {x}" for v in ("take", "open", "examine") for x in things)]

    return write


def train_and_score(study: Study, language: dict[str, Any] | None, seed: int) -> dict[str, float]:
    """Return the best score in training, the score of one evaluation, and what the run did."""
    lists = {"admissible_mode": study.lists} if study.lists else {"admissible_commands": False}
    settings = settings_of(
        dict(
            algorithm="priorzero",
            env=study.env,
            env_kwargs={"fixed_seed": True, "isolated": False, **lists},
            preset="exploring",
            language=language and {"propose": "always", **language},
            seed=seed,
        )
    )
    with (
        tempfile.TemporaryDirectory() as out,
        closing(PriorZeroTrainer(settings, Path(out), None)) as run,
    ):
        logs = []
        for step in range(1, study.steps // settings.turns_per_step + 1):
            run.collect(step)
            logs.append(run.learn(step))
        graph = run.latent.method.graphs[study.env]
        return {
            "found": logs[-1]["frontier/best_score"],
            "score": run.play_held_out([0])[0].score,
            "requests": sum(log.get("proposals/asked", 0) for log in logs),
            "idle": round(float(np.mean([log.get("proposals/idle", 0) for log in logs])), 3),
            "starts": len(graph.goals),
            "episodes": graph.edits.total(),
            "missed_returns": sum(visit.missed is not None for visit in graph.visits),
        }


def play(name: str, player: str, seed: int) -> dict[str, Any]:
    """Return the results of one run of a study."""
    study = STUDIES[name]
    if player == "rule":
        with serve(make_rule(study.env)) as model:
            language = {"model": model, **MOCKED, "history": 0, "proposals": 256}
            return train_and_score(study, language, seed)
    if player in ("mock", "nonsense"):
        with serve(make_mock(study.env, SHARE * (player == "mock"), seed)) as model:
            return train_and_score(study, {"model": model, **MOCKED}, seed)
    return train_and_score(study, None if player == "lists" else {"model": player, **REAL}, seed)


def report(rows: Sequence[dict[str, Any]]) -> None:
    """Print each seed's scores."""
    groups = defaultdict(list)
    for row in sorted(rows, key=lambda row: (list(STUDIES).index(row["study"]), row["seed"])):
        groups[row["study"], row["player"]].append(row)
    print("| Study | Proposer | Best in training | Evaluation | Requests | Idle steps |")
    print("|---|---|---:|---:|---:|---:|")
    for (name, player), runs in groups.items():
        found, scores = (", ".join(f"{run[key]:g}" for run in runs) for key in ("found", "score"))
        requests, idle = (np.mean([run[key] for run in runs]) for key in ("requests", "idle"))
        print(f"| {name} | {player} | {found} | {scores} | {requests:.0f} | {100 * idle:.0f} % |")


def main() -> None:
    """Make the runs that are missing, and report all."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("studies", nargs="*", default=list(STUDIES), help=", ".join(STUDIES))
    parser.add_argument("--players", nargs="*", help="default: those of each study")
    parser.add_argument("--seeds", nargs="*", type=int, help="default: those of each study")
    options = parser.parse_args()
    rows = list(map(json.loads, RESULTS.read_text().splitlines())) if RESULTS.exists() else []
    for name in options.studies:
        for player in options.players or STUDIES[name].players:
            label = player.removeprefix("openai:").partition("@")[0]
            done = {row["seed"] for row in rows if (row["study"], row["player"]) == (name, label)}
            for seed in sorted(set(options.seeds or STUDIES[name].seeds) - done):
                rows.append({"study": name, "player": label, "seed": seed})
                rows[-1] |= play(name, player, seed)
                with RESULTS.open("a") as file:
                    print(json.dumps(rows[-1]), file=file)
    report(rows)


if __name__ == "__main__":
    main()
