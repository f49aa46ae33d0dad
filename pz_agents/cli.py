"""The command line ``pz-agents``: train, evaluate, serve and inspect models and their data.

Anything heavy is imported inside the command that needs it, so that ``--help`` stays quick. An
error that pz raises on purpose is one line on standard error: exit 2 for wrong usage, 3 for a
demanded engine that is not installed, 4 when so many episodes failed that the run stopped, else 1;
Ctrl-C exits 130, another signal 128 plus its number, and the same command goes on.
"""

import collections
import functools
import json
import logging
import sys
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from pz_agents.commands.algorithms import check, init_app
from pz_agents.commands.shared import (
    DATA_HELP,
    MODEL_HELP,
    MaxUsdOption,
    PresetListingCommand,
    PricesOption,
    escape_unencodable,
    interruptible,
    make_app,
    say,
    write_examples,
)
from pz_agents.commands.waiting import show_wait
from pz_agents.cpu.quick_exit import skip_collection_at_exit
from pz_agents.evaluation.cli import evaluate
from pz_agents.pretraining.cli import pretrain, teach_prior

if TYPE_CHECKING:
    from pz_agents.training.settings import RunSettings

app = make_app(
    "pz-agents",
    "Train and evaluate agents in text environments: PriorZero, PriorZero with PPO, UniZero, "
    "GRPO, OPMD, RAFT and R3L.",
    "train --algorithm priorzero --env pz/ALFWorld-v0",
)

_ALGORITHM_HELP = (
    "The method: priorzero, priorzero-ppo, unizero, grpo, opmd, raft, r3l, another of "
    "`pz-agents agents`, or your own: ./mine.py:MINE. [default: pz's best for the game]"
)

Assignments = Annotated[
    list[str],
    typer.Option(
        "--set", metavar="KEY=VALUE", help="A setting, e.g. group_size=16 or options.beta=0.04."
    ),
]


def _help(summary: str, *examples: str) -> dict[str, Any]:
    """Return a command's line in the list of commands, and its examples, which are not wrapped."""
    return {"short_help": summary, "epilog": write_examples("pz-agents", *examples)}


class _PrintableFormatter(logging.Formatter):
    """Spells out control characters, which an agent's or an environment's error may hold."""

    def format(self, record: logging.LogRecord) -> str:
        from pz_envs._terminal import printable

        return printable(f"{record.levelname.lower()}: {super().format(record)}")


def main() -> None:
    """Run the command line; the entry point of the ``pz-agents`` script."""
    escape_unencodable()
    handler = logging.StreamHandler()
    handler.setFormatter(_PrintableFormatter())
    logging.basicConfig(level=logging.WARNING, handlers=[handler])
    skip_collection_at_exit()
    try:
        app(prog_name="pz-agents")
    except Exception as error:
        # The process boundary; pz_envs.errors brings gymnasium, too slow for `--help`.
        from pz_agents.errors import EngineMissing, FailureBudgetError
        from pz_envs.errors import ConfigError, PzError
        from pz_envs.files import explain_denial

        try:
            with explain_denial():
                raise error
        except PzError as known:
            say("\n".join((f"error: {known}", *getattr(error, "__notes__", ()))), err=True)
            codes = {ConfigError: 2, EngineMissing: 3, FailureBudgetError: 4}
            sys.exit(next((code for kind, code in codes.items() if isinstance(known, kind)), 1))


@app.command(
    cls=PresetListingCommand,
    context_settings={"allow_extra_args": True, "ignore_unknown_options": True},
    **_help(
        "Train a model, or resume a run.",
        "train --env pz/Sokoban-v0",
        "train --algorithm priorzero --env pz/ALFWorld-v0",
        "train --algorithm grpo --env pz/Math-v0 --out runs/math",
        "train --out runs/math --steps 100",
        "train --algorithm learn --agent ./memo.py --env pz/Vault-v0 --out runs/memo",
        "train --algorithm sft --data chats.jsonl --model tiny --epochs 1 --out runs/sft",
        "train --algorithm grpo --data questions.csv --from runs/sft --steps 20 --out runs/rl",
    ),
)
def train(
    context: typer.Context,
    out: Annotated[
        Path | None,
        typer.Option(help="Folder of the run; an existing one is resumed. [default: runs/NAME]"),
    ] = None,
    algorithm: Annotated[str | None, typer.Option(help=_ALGORITHM_HELP)] = None,
    env: Annotated[
        list[str] | None,
        typer.Option(help="An id from `pz-envs list`, or your own: ./my_env.py:Mine. Repeatable."),
    ] = None,
    model: Annotated[str | None, typer.Option(help=MODEL_HELP)] = None,
    agent: Annotated[
        str | None,
        typer.Option(help="The agent to train: a name, ./agent.py or program:COMMAND."),
    ] = None,
    from_run: Annotated[
        Path | None,
        typer.Option("--from", metavar="RUN", help="Begin with what a finished run has learned."),
    ] = None,
    steps: Annotated[int | None, typer.Option(help="Number of training steps.", min=1)] = None,
    minutes: Annotated[
        float | None,
        typer.Option(min=0, help="End after so much wall time. 0 ends a stopped run where it is."),
    ] = None,
    epochs: Annotated[
        float | None, typer.Option(help="Passes over the data, in place of steps.")
    ] = None,
    seed: Annotated[int | None, typer.Option(help="Decides tasks and sampling.", min=0)] = None,
    preset: Annotated[
        str | None,
        typer.Option(help="Named settings, e.g. quick,gpu. With none, pz chooses nothing."),
    ] = None,
    data: Annotated[
        list[str],
        typer.Option(
            metavar="FILE",
            help=f"{DATA_HELP} Repeatable. A tenth is held out, unless --set split=train. Unusual "
            "columns are named by --set input=NAME and --set output=NAME.",
        ),
    ] = [],  # noqa: B006
    config: Annotated[
        Path | None, typer.Option(help="A .toml, .yaml or .json file of settings.")
    ] = None,
    settings: Assignments = [],  # noqa: B006  (typer reads it, nobody changes it)
    mode: Annotated[
        Literal["both", "explore", "train", "bench"],
        typer.Option(help="explore: only play; train: only learn; bench: evaluate checkpoints."),
    ] = "both",
    runtime: Annotated[
        str | None,
        typer.Option(metavar="local|ray|ray:ADDRESS", help="Where workers and engines live."),
    ] = None,
    workers: Annotated[
        int | None, typer.Option(min=0, help="Processes that play; 0: this one does.")
    ] = None,
    resume: Annotated[
        str,
        typer.Option(metavar="auto|never|must|PATH", help="Resume: auto, never, must, or a path."),
    ] = "auto",
    max_usd: MaxUsdOption = None,
    prices: PricesOption = None,
    print_config: Annotated[
        bool, typer.Option("--print-config", help="Print all settings and stop.")
    ] = False,
    why: Annotated[
        bool, typer.Option("--why", help="As --print-config, with the origin of each value.")
    ] = False,
    no_plan: Annotated[
        bool, typer.Option("--no-plan", help="Start even if the memory plan says it cannot fit.")
    ] = False,
) -> None:
    """Train a model; the same command resumes a run that was cut short.

    Settings come from presets, then --config, then the other options, then --set; the last wins.
    pz chooses the rest for the game, the model and the machine: --why says how.
    """
    from pz_agents.runtime.deadline import start_clock

    context.with_resource(start_clock())
    show_wait("loading the libraries, and choosing the settings")
    from pz_agents.algorithms import find_trainer
    from pz_agents.commands.start_check import check_start
    from pz_agents.commands.train_options import explain_unknown_word
    from pz_agents.commands.train_start import check_memory, choose_run
    from pz_agents.llm_rl.layout import remove_layout
    from pz_agents.settings.report import explain_settings
    from pz_envs._file_journal import record_files
    from pz_envs.errors import ConfigError
    from pz_envs.files import check_writable

    if context.args:
        options = [option for parameter in context.command.params for option in parameter.opts]
        raise ConfigError(explain_unknown_word(context.args[0], algorithm, options))
    report = functools.partial(say, err=True)
    context.with_resource(record_files())  # making the settings imports the user's code
    chosen, folder, resume = context.with_resource(choose_run(context.params, report))
    if mode != "both":
        chosen = remove_layout(chosen)
    trainer = find_trainer(chosen)
    if why:
        say("\n".join(explain_settings(chosen)))
        return
    if print_config:
        typer.echo(json.dumps(chosen.resolved(), indent=1))
        return
    if mode not in trainer.MODES:
        raise ConfigError(f"--mode {mode} is for language models with backend=pz; leave it out")
    check_writable(folder)
    with interruptible():
        if getattr(chosen, "datasets", ()) and mode != "train":
            from pz_agents.data.checks import describe_data

            for line in describe_data(chosen, evaluates=bool(chosen.eval_episodes)):
                say(line, err=True)
        show_wait("checking the run")
        check_start(chosen, plays=mode in ("both", "explore"))
        if mode == "bench":
            _bench(chosen, folder)
        elif mode == "explore":
            _explore(chosen, folder)
        else:
            if not no_plan:
                check_memory(chosen, report, override="--no-plan", plays=mode == "both")
            typer.echo(_start_line(chosen, folder), err=True)
            _train_with_progress(chosen, folder, mode, resume)


def _start_line(settings: RunSettings, folder: Path) -> str:
    """Return what is about to be trained, where, and what pz has chosen for it."""
    from pz_agents.algorithms import short_name
    from pz_agents.methods import method_name
    from pz_agents.settings.report import describe_choices, describe_language_model

    further = (getattr(share, "env", share) for share in getattr(settings, "envs", ()))
    envs = ", ".join(dict.fromkeys((settings.env, *further)))
    parts = (
        f"{short_name(method_name(settings.resolved()))} on {envs}",
        describe_language_model(settings),
        settings.preset and f"presets {settings.preset}",
        f"steps {settings.steps}" + (f", minutes {settings.minutes:g}" if settings.minutes else ""),
        f"folder {folder}",
        describe_choices(settings),
    )
    return " | ".join(filter(None, parts))


def _bench(settings: Any, folder: Path) -> None:
    from pz_agents.llm_rl.modes import bench

    def on_row(row: Mapping[str, float]) -> None:
        parts = {
            "success": "success {success:.3f} [{low:.3f}, {high:.3f}] score_norm {score_norm:.3f}",
            "reward": "" if "success" in row else "reward {reward:.3f}",
            "loss": "loss {loss:.4f}",
            "turns": "turns {turns:.1f}",
        }
        shown = (text.format_map(row) for name, text in parts.items() if text and name in row)
        typer.echo(f"step {row['step']:>6.0f} {' '.join(shown)}")

    typer.echo(f"table: {bench(settings, folder, on_row=on_row)}")


def _explore(settings: Any, folder: Path) -> None:
    from pz_agents.llm_rl.modes import explore

    def on_batch(batch: int, step: int) -> None:
        typer.echo(f"batch {batch} played with the weights of step {step}", err=True)

    typer.echo(f"batches: {explore(settings, folder, on_batch=on_batch)}")


def _train_with_progress(settings: Any, out: Path, mode: str, resume: str) -> None:
    import torch

    from pz_agents.commands.train_console import StepConsole, show_result
    from pz_agents.llm_rl.modes import train_both, train_only
    from pz_envs.imports import collect_rarely

    if not torch.cuda.device_count():  # garbage may hold a GPU's scarce memory
        collect_rarely()
    run = train_only if mode == "train" else train_both
    with StepConsole(settings, out).opened() as console:
        policy = run(settings, out, resume=resume, on_progress=console.show_step)
    show_result(settings, out, policy)


@app.command(
    **_help(
        "Print the memory, the work and the cost of a run.",
        "plan --preset study,qwen2.5-7b,8x80gb-7b --env pz/ALFWorld-v0 --gpus 8x80",
        "plan --preset countdown,qwen2.5-1.5b --gpus 1x80 --usd-per-hour 2.5",
    )
)
def plan(
    context: typer.Context,
    gpus: Annotated[
        str | None,
        typer.Option(metavar="COUNTxGB", help="GPUs, e.g. 8x80. [default: this machine's]"),
    ] = None,
    preset: Annotated[str | None, typer.Option(help="Presets, e.g. study,qwen2.5-7b.")] = None,
    algorithm: Annotated[str | None, typer.Option(help=_ALGORITHM_HELP)] = None,
    env: Annotated[list[str] | None, typer.Option(help="Environments, as for train.")] = None,
    model: Annotated[str | None, typer.Option(help="A model's folder or hub id.")] = None,
    agent: Annotated[str | None, typer.Option(help="Whose model calls are trained.")] = None,
    out: Annotated[Path | None, typer.Option(help="The run's folder; it is only read.")] = None,
    from_run: Annotated[
        Path | None, typer.Option("--from", metavar="RUN", help="The run to begin with.")
    ] = None,
    steps: Annotated[int | None, typer.Option(help="Number of training steps.", min=1)] = None,
    minutes: Annotated[float | None, typer.Option(help="Limit of wall time.", min=0)] = None,
    epochs: Annotated[float | None, typer.Option(help="Passes over the data.")] = None,
    seed: Annotated[int | None, typer.Option(help="Decides the tasks.", min=0)] = None,
    runtime: Annotated[str | None, typer.Option(help="local, ray or ray:ADDRESS.")] = None,
    workers: Annotated[int | None, typer.Option(min=0, help="Processes that play.")] = None,
    data: Annotated[list[str], typer.Option(metavar="FILE", help="A file to train on.")] = [],  # noqa: B006
    config: Annotated[Path | None, typer.Option(help="A file of settings.")] = None,
    settings: Assignments = [],  # noqa: B006
    rehearse: Annotated[
        bool,
        typer.Option("--rehearse", help="Play on the CPU without weights, and report problems."),
    ] = False,
    tokenizer: Annotated[
        str | None,
        typer.Option(metavar="MODEL", help="Rehearse with its tokenizer where one is missing."),
    ] = None,
    cpus: Annotated[
        int | None, typer.Option(min=1, help="Rehearse for a Ray with so many CPUs.")
    ] = None,
    usd_per_hour: Annotated[
        float | None, typer.Option(help="The price of the whole machine; hours become dollars.")
    ] = None,
    max_usd: MaxUsdOption = None,
    prices: PricesOption = None,
) -> None:
    """Print the memory, the episodes and the tokens of a training run; no weights are loaded.

    Hours are printed for each card whose rates `pz-agents doctor speed` has measured.
    Settings are given as to `train`. Exit status 2: `train` would refuse them, the run does not
    fit, or its rehearsal found a problem.
    """
    from pz_agents.commands.plan_work import check_price, describe_work
    from pz_agents.commands.start_check import check_start
    from pz_agents.commands.train_options import choose_settings
    from pz_agents.commands.train_start import check_limit
    from pz_agents.learner import memory
    from pz_agents.learner.workload import find_workload
    from pz_agents.llm_rl.layout import fit_layout
    from pz_agents.settings.report import list_ignored
    from pz_envs.errors import ConfigError

    check_price(usd_per_hour)
    machine = memory.Machine.parse(gpus) if gpus else memory.Machine.here()
    assignments = [f"preset_gpus={gpus}", *settings] if gpus else settings
    chosen, _ = choose_settings({**context.params, "settings": assignments}, out, from_run)
    placed = fit_layout(chosen, machine)
    check_limit(chosen, max_usd, prices or ())
    for line in list_ignored(chosen):
        say(line, err=True)
    has_memory_plan = find_workload(chosen) is not None
    if not has_memory_plan:  # any other run is refused below its plan
        check_start(chosen, here=False)
    prompts = None
    if rehearse or tokenizer or cpus:
        from pz_agents.llm_rl.rehearsal_report import check_rehearsals, describe_rehearsals
        from pz_agents.priors.rehearsal import PriorRehearser

        rehearsal = PriorRehearser(tokenizer, cpus).run(placed, machine)
        print(describe_rehearsals([(f"{chosen.algorithm} on {chosen.env}", rehearsal)]))
        check_rehearsals([rehearsal])
        if not rehearsal.has_plan:
            return
        prompts = rehearsal.most_tokens
    if not has_memory_plan:
        raise ConfigError(
            f"this run of {chosen.algorithm} has no memory plan, as it trains no local language "
            "model. To estimate an API model's cost: pz-bench plan --help"
        )
    planned = memory.plan_memory(placed, machine, prompts)
    print(memory.plan_text(planned))
    if machine.gpus:
        fitting = memory.fitting_presets(chosen, machine, prompts)
        print(f"Presets that fit: {', '.join(fitting) or 'none'}")
    check_start(placed, here=False)
    memory.check_plan(planned)
    print("", *describe_work(planned, tokenizer, usd_per_hour), sep="\n")


@app.command(
    **_help(
        "Search over training settings with Ray Tune.",
        "tune --search 'learning_rate=loguniform(1e-5,1e-3)' --trials 4 \\\n"
        "    --set preset=tiny-countdown --out runs/search",
    )
)
def tune(
    search: Annotated[
        list[str],
        typer.Option(
            metavar="KEY=KIND(ARGS)",
            help="A range, e.g. learning_rate=loguniform(1e-6,1e-3); also uniform, randint, "
            "lograndint, choice, grid.",
        ),
    ],
    out: Annotated[Path, typer.Option(help="Folder of the search; an existing one is resumed.")],
    trials: Annotated[int, typer.Option(help="Trials, for each point of a grid.", min=1)] = 8,
    metric: Annotated[
        str, typer.Option(help="A name in metrics.jsonl, e.g. eval_success.")
    ] = "mean_reward",
    mode: Annotated[
        Literal["max", "min"], typer.Option(help="Whether high or low values are good.")
    ] = "max",
    ray: Annotated[
        str, typer.Option(metavar="local|auto|ADDRESS", help="Start a Ray here, or join a cluster.")
    ] = "local",
    concurrent: Annotated[int, typer.Option(help="Trials at once; 0: no limit.", min=0)] = 0,
    seed: Annotated[int, typer.Option(help="Seed of the search.", min=0)] = 0,
    config: Annotated[
        Path | None, typer.Option(help="A .toml, .yaml or .json file of settings.")
    ] = None,
    settings: Assignments = [],  # noqa: B006
) -> None:
    """Search over training settings with Ray Tune.

    --config and --set say what all trials share.
    """
    from pz_agents.commands.train_options import parse_assignments
    from pz_agents.config import merge_settings
    from pz_agents.runtime import ray_runtime
    from pz_agents.settings.sources import read_config
    from pz_agents.tune import TABLE, parse_draw, table
    from pz_agents.tune import tune as run_search

    flags = parse_assignments(settings)
    file = read_config(config) if config else {}
    file.pop("out", None)
    given = merge_settings(file, flags)
    with interruptible():
        finished = run_search(
            given,
            dict(map(parse_draw, search)),
            out,
            trials=trials,
            metric=metric,
            mode=mode,
            runtime=ray_runtime(ray),
            concurrent=concurrent,
            seed=seed,
        )
    typer.echo(table(finished, metric), nl=False)
    typer.echo(f"table: {out / TABLE}")
    if any(trial.error for trial in finished):
        raise typer.Exit(1)


app.command(
    "eval",
    **_help(
        "Evaluate on held-out episodes or rows.",
        "eval --env pz/Countdown-v0 --model tiny -n 20",
        "eval --data questions.csv --model runs/rl",
        "eval --data test_set.jsonl --env-set split=all --model runs/rl",
    ),
)(evaluate)

app.command(
    **_help(
        "Make a small model from random weights.",
        "pretrain --env pz/NumberLine-v0 --set epochs=1 --out models/line",
    )
)(pretrain)


app.command(
    **_help(
        "Teach a prior for PriorZero on other games.",
        "teach-prior --recipe mini-prior --out models/my-prior",
        "teach-prior --recipe smollm2-prior --set epochs=0.5 --out models/my-adapter",
    )
)(teach_prior)

app.command(**_help("Check an algorithm for the usual mistakes.", "check ./mine.py:MINE"))(check)

app.add_typer(
    init_app, name="init", **_help("Write an algorithm that works.", "init algorithm short-replies")
)

data_app = typer.Typer(no_args_is_help=True)
app.add_typer(
    data_app,
    name="data",
    help="Look at a file of chats or questions.",
    **_help("Look at a file of chats or questions.", "data show chats.jsonl --model tiny"),
)


@data_app.command(
    "show",
    **_help(
        "Print rows as a model will see them.",
        "data show chats.jsonl --model tiny",
        "data show questions.csv --model smollm2 --prompts --row 7 -n 3",
    ),
)
def show_data(
    file: Annotated[str, typer.Argument(metavar="FILE", help=DATA_HELP)],
    model: Annotated[str, typer.Option(help=MODEL_HELP)] = "tiny",
    row: Annotated[
        int | None, typer.Option(min=1, help="The line or row to begin at, as messages name it.")
    ] = None,
    count: Annotated[int, typer.Option("-n", min=1, help="How many rows to show.")] = 1,
    prompts: Annotated[
        bool, typer.Option("--prompts", help="Show what RL asks and pays for, not what sft learns.")
    ] = False,
    settings: Annotated[
        list[str],
        typer.Option("--set", metavar="KEY=VALUE", help="input=COLUMN, output=COLUMN or skip=N."),
    ] = [],  # noqa: B006
) -> None:
    """Check every row of a file, and print rows as a model will see them.

    The tokens that sft trains are between [[ and ]]. No weights are loaded.
    """
    from pz_agents.commands.train_options import parse_assignments
    from pz_agents.config import parse_settings
    from pz_agents.data.settings import DataSource
    from pz_agents.data.show import show_rows

    source = parse_settings(DataSource, parse_assignments(settings, {"path": file}), "--set")
    for text in show_rows(source, model, row=row, count=count, prompts=prompts):
        say(text)


@app.command(
    "episodes", **_help("Print the episodes of a training run.", "episodes runs/countdown --last 3")
)
def print_episodes(
    run: Annotated[Path, typer.Argument(help="The folder of a training run.")],
    last: Annotated[int | None, typer.Option(min=1, help="Only so many of the newest.")] = None,
) -> None:
    """Print the episodes of a training run as JSON lines, the oldest first.

    For a language model, each has its task, what the environment paid, and every observation with
    the model's reply. For a world model, each has its states, actions, rewards and admissible
    commands, and the results of its searches. Of a run whose episodes were
    deleted, the sample in rollouts.jsonl is printed.
    """
    from pz_agents.training.run_notes import read_rollouts
    from pz_envs.errors import DataError

    episodes: Iterable[dict[str, Any]]
    if (run / "experience.db").is_file():
        from pz_agents.rollout._transcripts import read_transcripts

        episodes = read_transcripts(run / "experience.db")
    elif (run / "policy").is_dir() and not (run / "checkpoints").is_dir():
        reason = (
            f"the episodes of {run} were deleted with its checkpoints. A cell of pz-bench keeps "
            "both if its matrix sets train.keep_checkpoints"
        )
        if not (episodes := read_rollouts(run)):
            raise DataError(reason)
        say(f"{reason}. This is the sample in rollouts.jsonl", err=True)
    elif episodes := read_rollouts(run):
        say("the run keeps only this sample of its episodes, in rollouts.jsonl", err=True)
    else:
        from pz_agents.unizero.replay_files import read_episodes

        episodes = read_episodes(run)
    for episode in episodes if last is None else collections.deque(episodes, last):
        print(json.dumps(episode))


@app.command(
    **_help("Serve a model over OpenAI's and Anthropic's APIs.", "serve --model tiny --port 8000")
)
def serve(
    model: Annotated[str, typer.Option(help=MODEL_HELP)] = "tiny",
    port: Annotated[
        int, typer.Option(help="Where to listen; 0: any free port.", min=0, max=65535)
    ] = 0,
    host: Annotated[
        str, typer.Option(help="Where to listen; beyond this machine, a token is made.")
    ] = "127.0.0.1",
    key: Annotated[
        str | None,
        typer.Option(
            "--token", "--key", envvar="PZ_API_KEY", help="The API key that clients must send."
        ),
    ] = None,
) -> None:
    """Serve a model over the OpenAI API.

    Ctrl-C ends it with exit status 0, SIGTERM with 143.
    """
    import threading

    from pz_agents.interrupt import Interrupt, Terminated, exit_status
    from pz_agents.models import open_model
    from pz_agents.serving import ModelServer

    try:
        with (
            Interrupt() as interrupt,
            interrupt.allowed(),
            ModelServer(
                open_model(model), host=host, port=port, key=key, aliases=[model]
            ) as server,
        ):
            print(f"serving {model} at {server.url} (Ctrl-C ends it)", flush=True)
            if server.key and not key:
                print(f"clients must send the API key {server.key}", flush=True)
            threading.Event().wait()
    except Terminated as stopped:
        raise typer.Exit(exit_status(stopped)) from None
    except KeyboardInterrupt:
        pass


models_app = typer.Typer(help="List the forms that --model takes, or get a model.")
app.add_typer(
    models_app,
    name="models",
    invoke_without_command=True,
    **_help("List the forms that --model takes, or get a model.", "models", "models get smollm2"),
)


@models_app.command("get", **_help("Download a model before its first use.", "models get smollm2"))
def get_model(
    name: Annotated[str, typer.Argument(help="ORG/NAME, or smollm2 (270 MB, Apache-2.0).")],
) -> None:
    """Download a model from the Hugging Face hub, for a run that will have no network."""
    from pz_agents.models import fetch_model, is_hub_id, model_folder
    from pz_agents.models.files.gguf import SMOLLM2, get_smollm2
    from pz_envs.errors import ConfigError

    if is_hub_id(name):
        fetch_model(name)
        print(f"it is in {model_folder(name)}; use it with --model {name}")
        return
    if name != SMOLLM2:
        raise ConfigError(f"No model `{name}` to get; allowed are ORG/NAME and {SMOLLM2}")
    print(f"{SMOLLM2}: SmolLM2-135M-Instruct by Hugging Face, licence Apache-2.0", flush=True)
    print(f"it is in {get_smollm2()}; use it with --model {SMOLLM2}")


@models_app.callback()
def models(context: typer.Context) -> None:
    """List the forms that --model takes, or get a model."""
    if context.invoked_subcommand is not None:
        return
    from pz_agents.models import KINDS

    rows = {
        "tiny": "a model of under 1 M parameters that comes with pz-agents; for trying things",
        "mini": "a model of 1 M parameters that comes with pz-agents; it learns by RL on a CPU",
        "mini-shop": "a smaller one that comes with pz-agents, for WebShop's 1,000 products",
        "mini-countdown": "one for Countdown with three numbers up to 20",
        "mini-math": "one for Math's generated problems of level 1",
        "mini-science": "one for ScienceWorld's task find-non-living-thing",
        "mini-query": "one that writes its own query in WebShop's 1,000 products",
        "smollm2": "a chat model of 135 M parameters, downloaded at first use (270 MB)",
        "mini-prior": "a prior for priorzero of 1 M parameters that comes with pz-agents",
        "smollm2-prior": "smollm2 with an adapter that makes it such a prior",
        "recipe:NAME": "the model of a recipe of `pz-agents pretrain`, built once and kept",
        "recipe:fresh": "an untrained small model; RL gives it the words of its game",
        "FILE.gguf": "a model in one file, converted once",
        "ORG/NAME": "a model of the Hugging Face hub, downloaded at first use",
        "PATH": "a folder written by transformers' save_pretrained, or by `pz-agents train`",
        **{kind.form: kind.about for kind in KINDS.values()},
    }
    for name, text in rows.items():
        print(f"{name:<16} {text}")


@app.command(**_help("List the agents and the training algorithms.", "agents"))
def agents() -> None:
    """List the agents that --agent takes, and the training algorithms."""
    from pz_agents.commands.listing import list_agents

    print("\n".join(list_agents()))


@app.command(
    **_help("Try whether a GPU, vLLM, Ray and wandb work.", "doctor", "doctor gpu --report gpu.md")
)
def doctor(
    names: Annotated[
        list[str] | None,
        typer.Argument(help="Some of gpu, vllm, ray, wandb, or a part of gpu. [default: all]"),
    ] = None,
    report: Annotated[
        Path | None,
        typer.Option(metavar="FILE", help="Also write Markdown for a public bug report."),
    ] = None,
) -> None:
    """Try whether a GPU, vLLM, Ray and wandb work.

    Exit status 1: something is installed and does not work.
    """
    from pz_agents.commands.bug_report import write_report
    from pz_agents.commands.doctor import examine

    if report is not None:
        write_report(report, [])
    findings = []
    with interruptible():
        for finding in examine(names or ()):
            print(f"{finding.state:<7} {finding.name:<6} {finding.text}", flush=True)
            findings.append(finding)
            if report is not None:  # after each part, so that an interruption loses none
                write_report(report, findings)
    if any(finding.state == "broken" for finding in findings):
        raise typer.Exit(1)


if __name__ == "__main__":
    main()
