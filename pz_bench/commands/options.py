"""The options that several commands of ``pz-bench`` share. It imports nothing slow."""

import functools
from pathlib import Path
from typing import Annotated

import typer

from pz_agents.commands.shared import write_examples
from pz_bench.spelling import RUNS as RUNS

OUT = Path("leaderboards")
PUBLISHED_RUNS = RUNS / "published"
GPU_PRICE = 2.5

MatrixOption = Annotated[
    str | None,
    typer.Option(
        "--matrix",
        "-m",
        metavar="[NAME|FILE]",
        help="A built-in matrix, or a YAML, TOML or JSON file. `grid` has the seven methods, and "
        "`from-rewards` learns without demonstrations. Without a value: `starter`.",
    ),
]
AgentOption = Annotated[
    list[str] | None,
    typer.Option(
        "--agent",
        "--algorithms",
        "-a",
        metavar="NAME",
        help="An agent or algorithm: a name, a trained run's folder, package.module:Name or "
        "file.py:Name. Several: a,b.",
    ),
]
EnvOption = Annotated[
    list[str] | None,
    typer.Option(
        "--env",
        "--environments",
        "-e",
        metavar="ID",
        help="An id, a pattern like 'pz/Zork*', or your own: ./my_env.py:Mine. Several: a,b.",
    ),
]
DataOption = Annotated[
    list[str] | None,
    typer.Option(
        "--data",
        metavar="FILE",
        help="Your own questions and answers, in place of --env. Can be repeated.",
    ),
]
EpisodesOption = Annotated[
    str | None,
    typer.Option(
        "--episodes", "-n", metavar="N|all", help="Episodes of each cell; all: each task once."
    ),
]
ModelOption = Annotated[
    list[str] | None,
    typer.Option(
        "--model",
        "--models",
        metavar="MODEL",
        help="Language models: a name, a folder, a hub id, or openai:NAME[@URL] for an API. "
        "Several: a,b. With --matrix, one of its models or "
        "a pattern like '*7B*' selects those cells; any other model replaces its models.",
    ),
]
SeedsOption = Annotated[
    str | None, typer.Option("--seeds", metavar="N,N", help="Seeds, e.g. 0,1,2.")
]
SetOption = Annotated[
    list[str] | None,
    typer.Option(
        "--set",
        metavar="KEY=VALUE",
        help="Change the matrix, e.g. episodes=8 or rows.0.max_turns=50.",
    ),
]
SuiteOption = Annotated[
    str | None, typer.Option("--suite", metavar="NAME", help="Name of the leaderboard.")
]
RunsOption = Annotated[
    Path, typer.Option("--runs", metavar="FOLDER", help="Folder where results are kept.")
]
OutOption = Annotated[
    Path | None,
    typer.Option(
        "--out",
        metavar="FOLDER",
        help="Folder for the leaderboards. Default: leaderboards, or RUNS/leaderboards where a "
        "published table of the same name would be overwritten.",
    ),
]
JobsOption = Annotated[
    int | None,
    typer.Option("--jobs", "-j", metavar="N", min=1, help="Most cells at once; default: cores."),
]
JsonOption = Annotated[bool, typer.Option("--json", help="Print JSON.")]
DetailsOption = Annotated[
    bool, typer.Option("--details", help="Print every column, note and warning of the table.")
]
RetryOption = Annotated[
    bool, typer.Option("--retry-failed", help="Measure failed cells and failed episodes again.")
]
FreshOption = Annotated[
    list[str] | None,
    typer.Option(
        "--fresh",
        metavar="ID|NAME|all",
        help="Measure this cell or algorithm again from the start.",
    ),
]
MaxUsdOption = Annotated[
    float | None,
    typer.Option("--max-usd", metavar="USD", min=0, help="Stop when this many dollars are spent."),
]
PriceOption = Annotated[
    list[str] | None,
    typer.Option(
        "--price",
        metavar="MODEL=READ,WRITE",
        help="Dollars for a million tokens of a model. Two more numbers price cache reads "
        "and cache writes.",
    ),
]
GpusOption = Annotated[
    str | None,
    typer.Option(
        "--gpus", metavar="COUNTxGB", help="The GPUs of a node, e.g. 8x80; default: those found."
    ),
]
GpuPriceOption = Annotated[
    float,
    typer.Option("--gpu-price", metavar="USD", min=0, help="Dollars for one GPU for one hour."),
]

examples = functools.partial(write_examples, "pz-bench")
