"""A GRPO step of pz on one GPU, beside pz with vLLM, and TRL with and without vLLM.

    python benchmarks/speed/gpu_step.py --model 1.5b
    python benchmarks/speed/gpu_step.py --model 1.5b --contenders pz trl:countdown --profile

Works, of 12 x 8 episodes each:
  countdown      replies of 512 tokens
  alfworld       10 turns with replies of 64 tokens. It needs: pz-envs data get alfworld
  unequal        Countdown with replies of up to 2,048 tokens, a quarter of that on average

Contenders. All train every weight, with one update a step and a KL to the initial model:
  pz             its own sampler, and float32 weights with bfloat16 products
  pz-vllm        a vLLM engine on the same card
  trl-vllm       vLLM in TRL's process, and float32 weights with bfloat16 products
  trl-vllm-bf16  the same with bfloat16 weights, which lose small updates
  trl            transformers' `generate`
  trl-compiled   the same, compiled, with a static cache and bfloat16 weights; only if it is named

TRL repeats the tasks and the reply lengths of the first pz that ran. The reward is a hash of the
reply. Each contender has the card alone, in a fresh process; the next one imports meanwhile.

The rates of pz and pz-vllm are recorded in pz's cache, unless --set changes them. From these,
`pz-agents plan` calculates hours.

Columns, in wall seconds. From `sample` on, they are medians of the steps after the warm-up:
  import, load   start-up until the first step begins. TRL pays it once for all works
  first          the first step, which is the warm-up and compiles
  sample, learn  the two parts of `step`. pz sends weights to vLLM in `learn`, and TRL in `sample`
  ratio          `step` divided by pz's
  sampled, rows  tokens that were sampled, and all tokens of the training rows
  prompts        a checksum of the first prompts
  peak           the FLOP/s that learning needs, as a share of a large matrix product's
  GB             the most memory in use on the card, with caches; without a card, the peak RSS
"""

import argparse
import contextlib
import importlib
import importlib.util
import json
import multiprocessing
import os
import statistics
import sys
import tempfile
import time
import zlib
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field, replace
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import Any

import psutil
from gpu_step_parts.models import SHAPES, Setup, prepare
from gpu_step_parts.works import WORKS, Job, Step, Work

CONTENDERS = ("pz", "trl-vllm", "pz-vllm", "trl-vllm-bf16", "trl", "trl-compiled")

HEADER = (
    f"{'':<25}{'import':>7}{'load':>6}{'first':>7}{'sample':>8}{'learn':>7}{'step':>7}{'ratio':>7}"
    f"{'sampled':>9}{'rows':>9}{'prompts':>9}{'peak':>6}{'GB':>7}"
)

_LOG_LINES = 15
_SPAWN = multiprocessing.get_context("spawn")


@dataclass(slots=True)
class Result:
    """The steps of a contender in a work. Only a process's first work has a start-up."""

    steps: list[Step] = field(default_factory=list)
    import_seconds: float | None = None
    load_seconds: float | None = None

    @property
    def seconds(self) -> float:
        """The median time of a step after the warm-up."""
        return statistics.median(step.sampling + step.learning for step in self.steps[1:])


def serve(contender: str, connection: Connection, log: Path) -> None:
    """Import a contender's libraries, wait for its job, and do it. This is a process's target."""
    began = time.time()
    with log.open("w") as file:
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)
    if "vllm" not in contender:  # else TRL imports it, which changes settings of torch's compiler
        sys.modules["vllm"] = None
    module = importlib.import_module(f"gpu_step_parts.{contender.partition('-')[0]}_steps")
    connection.send(time.time() - began)

    def report(message: Step | str | None) -> None:
        connection.send(message)
        if message is None:
            connection.recv()  # until this process is killed

    module.run(connection.recv(), report)


class Worker:
    """The process of a contender in some works. It begins to import at once."""

    def __init__(self, contender: str, works: Sequence[Work], logs: Path) -> None:
        self.contender, self.works = contender, works
        self.log = logs / f"{contender}-{works[0].name}.log"
        self.import_seconds = self.began = 0.0
        self._connection, other_end = _SPAWN.Pipe()
        self._process = _SPAWN.Process(target=serve, args=(contender, other_end, self.log))
        self._process.start()
        other_end.close()

    def run(self, job: Job, timeout: float) -> Iterator[Step | str]:
        """Yield what the process reports of ``job``.

        Raises:
            TimeoutError: the job has taken ``timeout`` seconds.
            EOFError: the process has failed.
        """
        deadline = time.time() + timeout
        self.import_seconds = self._receive(deadline)
        self.began = time.time()
        self._connection.send(job)
        while (message := self._receive(deadline)) is not None:
            yield message

    def _receive(self, deadline: float) -> Any:
        ready = wait([self._connection, self._process.sentinel], max(deadline - time.time(), 0))
        if not ready:
            raise TimeoutError("it has reached --timeout")
        with contextlib.suppress(EOFError, ConnectionError):
            if self._connection in ready:
                return self._connection.recv()
        raise EOFError("its process has ended")

    def kill(self) -> None:
        """End the process and its children, which frees the card."""
        with contextlib.suppress(psutil.NoSuchProcess):
            for child in psutil.Process(self._process.pid).children(recursive=True):
                with contextlib.suppress(psutil.NoSuchProcess):
                    child.kill()
        self._process.kill()
        self._process.join()


class Table:
    """Collects the steps, and prints a row as soon as it is complete."""

    def __init__(self, setup: Setup) -> None:
        self._setup = setup
        self.results: dict[tuple[str, str], Result] = {}

    def add_step(self, worker: Worker, step: Step) -> Result:
        """Record a step, and log it."""
        result = self.results.setdefault((worker.contender, step.work), Result())
        if not result.steps and step.work == worker.works[0].name:
            result.import_seconds = worker.import_seconds
            result.load_seconds = step.began - worker.began
        result.steps.append(step)
        times = f"{step.sampling:.2f} + {step.learning:.2f} s"
        name = f"{step.work}, {worker.contender}, step {len(result.steps)}"
        print(f"    {name}: {times} {step.remark}", file=sys.stderr, flush=True)
        return result

    def format_row(self, contender: str, work: str) -> str:
        """Return the row of a result that has a step after its warm-up."""
        result, base = self.results[contender, work], self.results.get(("pz", work), Result())
        first, *steps = result.steps
        median = statistics.median
        sampled = median(sum(sum(episode.replies) for episode in step.episodes) for step in steps)
        tokens = median(sum(episode.length for episode in step.episodes) for step in steps)
        prompts = sorted(episode.prompt for step in steps for episode in step.episodes)
        flops = median(self._setup.count_flops(step.episodes) / step.learning for step in steps)
        cells = (
            f"{f'{work}, {contender}':<25}",
            f"{_format(result.import_seconds, '.0f'):>7}{_format(result.load_seconds, '.0f'):>6}",
            f"{first.sampling + first.learning:>7.1f}",
            f"{median(step.sampling for step in steps):>8.2f}",
            f"{median(step.learning for step in steps):>7.2f}{result.seconds:>7.2f}",
            f"{_format(result.seconds / base.seconds if base.steps[1:] else None, '.2f'):>7}",
            f"{sampled:>9,.0f}{tokens:>9,.0f} {zlib.crc32(repr(prompts).encode()):08x}",
            f"{flops / self._setup.peak:>6.0%}",
            f"{max(step.memory for step in result.steps) / 1e9:>7.1f}",
        )
        return "".join(cells)

    def record_rates(self, contender: str, work: Work) -> None:
        """Record the rates of pz's steps after the warm-up, for `pz-agents plan`."""
        from pz_agents.llm_rl.rates import Rates, record_rates

        setup, steps = self._setup, self.results[contender, work.name].steps[1:]
        episodes = [episode for step in steps for episode in step.episodes]
        sampled = sum(sum(episode.replies) for episode in episodes)
        learned = sum(episode.length for episode in episodes)
        rates = Rates(
            card=setup.device,
            gpu_bytes=setup.gpu_bytes,
            parameters=setup.parameters,
            sampler="vLLM" if "vllm" in contender else "pz",
            source=f"gpu_step.py's {work.name}",
            replies=work.groups * work.group_size,
            sampling=sampled / sum(step.sampling for step in steps),
            learning=learned / sum(step.learning for step in steps),
        )
        record_rates(rates)

    def list_played(self, works: Sequence[Work]) -> dict[str, list[Any]]:
        """Return, by work, the episodes of each step of the first pz that has played it."""
        played: dict[str, list[Any]] = {}
        for (contender, work), result in self.results.items():
            if contender.startswith("pz") and any(work == wanted.name for wanted in works):
                played.setdefault(work, [step.episodes for step in result.steps])
        return played


def _format(number: float | None, style: str) -> str:
    return "-" if number is None else format(number, style)


def run_job(worker: Worker, job: Job, table: Table, timeout: float) -> bool:
    """Print the rows of a job, or why it has failed; return whether it has succeeded."""
    try:
        for message in worker.run(job, timeout):
            if isinstance(message, str):
                print(message, flush=True)
            elif len(table.add_step(worker, message).steps) == job.steps:
                print(table.format_row(job.contender, message.work), flush=True)
                if job.contender.startswith("pz") and not job.settings:
                    table.record_rates(job.contender, job.works[0])
    except (TimeoutError, EOFError) as error:
        lines = worker.log.read_text("utf-8", "replace").splitlines() if worker.log.exists() else []
        print(f"{job.contender} has failed: {error}. The end of {worker.log}:")
        print("\n".join(f"  | {line[:300]}" for line in lines[-_LOG_LINES:]), flush=True)
        return False
    finally:
        worker.kill()
    return True


def plan_jobs(options: argparse.Namespace) -> list[tuple[str, list[Work]]]:
    """Return the contender and the works of each process."""
    sizes = {"groups": options.groups, "group_size": options.group_size}
    jobs = []
    for contender, names in options.contenders:
        works = []
        for name in names or options.works:
            work = replace(WORKS[name], **sizes, tokens=options.tokens or WORKS[name].tokens)
            works.append(replace(work, turns=options.turns) if work.turns > 1 else work)
        if contender.startswith("pz"):
            jobs += [(contender, [work]) for work in works]
        else:
            jobs.append((contender, works))
    return jobs


def explain_skip(contender: str, setup: Setup) -> str | None:
    """Return why a contender cannot run here; None if it can."""
    if "vllm" in contender and not setup.device:
        return "vLLM needs a GPU"
    if "vllm" in contender and importlib.util.find_spec("vllm") is None:
        return "vLLM is not installed"
    return None


def measure(options: argparse.Namespace, folder: Path, scratch: Path) -> bool:
    """Run all jobs and print the table; return whether none has failed."""
    jobs, logs = plan_jobs(options), options.logs or folder
    logs.mkdir(parents=True, exist_ok=True)
    with contextlib.ExitStack() as stack:
        workers: dict[int, Worker] = {}

        def start_worker(index: int) -> Worker:
            if index not in workers:
                workers[index] = Worker(*jobs[index], logs)
                stack.callback(workers[index].kill)
            return workers[index]

        start_worker(0)
        with ProcessPoolExecutor(1, _SPAWN) as pool:  # this process stays off the card
            works = [work for _, works in jobs for work in works]
            setup = pool.submit(prepare, options.model, options.tokenizer, works, folder).result()
        print(f"{options.model} on {setup.device or 'a CPU'}: {setup.peak / 1e12:.3g} TFLOP/s")
        skipped = {name: why for name, _ in jobs if (why := explain_skip(name, setup))}
        for contender, reason in skipped.items():
            print(f"{contender} is skipped: {reason}")
        print(HEADER, flush=True)

        table, has_succeeded = Table(setup), True
        queue = [index for index, (contender, _) in enumerate(jobs) if contender not in skipped]
        while queue:
            worker = start_worker(queue.pop(0))
            if queue and setup.device:  # on a CPU its imports would slow the timed steps
                start_worker(queue[0])
            job = Job(
                contender=worker.contender,
                works=worker.works,
                steps=1 + options.steps,
                model=setup.model,
                unequal_model=setup.unequal_model,
                folder=Path(tempfile.mkdtemp(dir=scratch), "run"),
                played=table.list_played(worker.works),
                settings=dict(options.settings),
                profile=options.profile and worker.contender == "pz",
                trl_tokens=options.trl_tokens,
                trl_engine_memory=options.trl_engine_memory,
            )
            has_succeeded &= run_job(worker, job, table, options.timeout)
    return has_succeeded


def parse_contender(text: str) -> tuple[str, list[str]]:
    """Return the contender and the works of ``NAME`` or ``NAME:WORK,WORK``."""
    name, _, works = text.partition(":")
    names = works.split(",") if works else []
    if name not in CONTENDERS or not set(names) <= WORKS.keys():
        allowed = f"{', '.join(CONTENDERS)}; after a colon: {','.join(WORKS)}"
        raise argparse.ArgumentTypeError(f"got {text}. Allowed: {allowed}")
    return name, names


def parse_setting(text: str) -> tuple[str, Any]:
    """Return the name and the value of ``KEY=VALUE``; a value that is no JSON is a string."""
    name, equals, value = text.partition("=")
    if not equals:
        raise argparse.ArgumentTypeError(f"got {text}. Write KEY=VALUE")
    try:
        return name, json.loads(value)
    except ValueError:
        return name, value


def parse_count(text: str) -> int:
    """Return a whole number of at least 1."""
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"got {text}. Allowed: 1, 2, 3, ...")
    return int(text)


def parse_options() -> argparse.Namespace:
    """Return the command line's options."""
    style = argparse.RawDescriptionHelpFormatter
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=style)
    add = parser.add_argument
    add("--model", default="1.5b", help=f"any model, or random weights: {', '.join(SHAPES)}")
    add("--tokenizer", default="HuggingFaceTB/SmolLM2-135M-Instruct", help="of random weights")
    add(
        "--contenders",
        nargs="+",
        type=parse_contender,
        default=[(name, []) for name in CONTENDERS[:-1]],
        metavar="NAME[:WORK,...]",
        help="they run in this order",
    )
    add("--works", nargs="+", choices=WORKS, default=list(WORKS))
    add("--steps", type=parse_count, default=3, help="timed steps after the warm-up")
    add("--groups", type=parse_count, default=12)
    add("--group-size", type=parse_count, default=8)
    add("--turns", type=parse_count, default=WORKS["alfworld"].turns, help="in ALFWorld")
    add("--tokens", type=parse_count, help="the limit of a reply in every work")
    add("--profile", action="store_true", help="profile one more step of pz")
    add("--set", dest="settings", action="append", type=parse_setting, default=[], help="for pz")
    add("--trl-tokens", type=parse_count, default=16_384, help="in a micro-batch of TRL")
    add("--trl-engine-memory", type=float, default=0.15, help="vLLM's share of the card in TRL")
    add("--timeout", type=float, default=900, help="seconds for each process")
    add("--folder", type=Path, help="keeps random weights for the next call")
    add("--logs", type=Path, help="the folder for each process's output; by default --folder")
    return parser.parse_args()


def main() -> None:
    """Measure and print."""
    options = parse_options()
    os.environ |= {"TRL_EXPERIMENTAL_SILENCE": "1", "VLLM_NO_USAGE_STATS": "1"}
    os.environ |= {"HF_HUB_DISABLE_PROGRESS_BARS": "1", "HF_HUB_DISABLE_TELEMETRY": "1"}
    os.environ["PYTHONUNBUFFERED"] = "1"  # processes are killed, and their logs must be whole
    # pz's workers import the reward function by its name.
    paths = (str(Path(__file__).resolve().parent), os.environ.get("PYTHONPATH"))
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, paths))
    with tempfile.TemporaryDirectory() as scratch:
        folder = (options.folder or Path(scratch)).resolve()
        folder.mkdir(parents=True, exist_ok=True)
        if not measure(options, folder, Path(scratch)):
            raise SystemExit(1)


if __name__ == "__main__":
    main()
