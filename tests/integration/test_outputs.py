"""No command changes a user's file, wherever its output is pointed."""

import contextlib
import errno
import os
import shlex
import shutil
import sys
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner

from pz_agents import cli as agents
from pz_agents import load_model
from pz_bench import cli as bench
from pz_envs import cli as envs
from pz_envs.errors import ConfigError, PzError

APPS = {"pz-envs": envs.app, "pz-agents": agents.app, "pz-bench": bench.app}
OUTPUT_NAMES = {
    *("out", "transcript", "report", "lessons", "html", "gif", "inspect", "archive", "target"),
    "--in",
}
TRAIN = "--algorithm grpo --data qa.csv --model tiny --steps 1"
RUN = "--agent random --env pz/Countdown-v0 --episodes 2 --suite qa"
# Each command's line, with {} for its output, and the file or folder that it reads.
COMMANDS = {
    "pz-envs play": ("./game.py:Game --transcript {}", "game.py"),
    "pz-envs demos": ("./game.py:Game -n 1 --out {}", "game.py"),
    "pz-envs data import-webshop": ("full {}", "full"),
    "pz-agents train": (f"{TRAIN} --out {{}}", "qa.csv"),
    "pz-agents tune": ("--config recipe.yaml --search 'seed=choice(1,2)' --out {}", "recipe.yaml"),
    "pz-agents pretrain": ("--data qa.csv --out {}", "qa.csv"),
    "pz-agents teach-prior": ("--recipe recipe.yaml --out {}", "recipe.yaml"),
    "pz-agents doctor": ("wandb --report {}", "qa.csv"),
    "pz-agents init algorithm": ("full --in {}", "."),
    "pz-bench run": (f"{RUN} --out {{}}", "."),
    "pz-bench report": ("--suite qa --out {}", "."),
    "pz-bench regrade": ("--suite qa --out {}", "."),
    "pz-bench remove": ("random --suite qa --out {}", "."),
    "pz-bench add": ("expert --table qa.tar.xz --out {}", "qa.tar.xz"),
    "pz-bench pack": ("{}", "mine.tar.xz"),
    "pz-bench view": ("--html {}", "qa.csv"),
    "pz-bench view ": ("--gif {}", "qa.csv"),
    "pz-bench view  ": ("--inspect {}", "qa.csv"),
    "pz-bench init agent": ("full --in {}", "."),
}
ONLY_READ = {"pz-agents plan"}
FULL = (
    "config.json",
    "search.json",
    "policy/__init__.py",
    "qa.csv",
    "qa.md",
    "qa.json",
    "index.html",
    "README.md",
    "full/a.py",
)
GAME = "from pz_envs.countdown.env import CountdownEnv\n\n\nclass Game(CountdownEnv):\n    pass\n"


def invoke(line):
    program, *words = shlex.split(line)
    return CliRunner().invoke(APPS[program], words, input="/quit\n")


def list_commands_with_output(name, command):
    names = {word for param in command.params for word in (param.name, *param.opts)}
    if names & OUTPUT_NAMES:
        yield name
    for word, inner in getattr(command, "commands", {}).items():
        yield from list_commands_with_output(f"{name} {word}", inner)


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    """A user's folder with questions, a game, a full folder, and a store with one cell."""
    folder = tmp_path_factory.mktemp("project")
    files = {
        "qa.csv": "question,answer\n" + "".join(f"{n} + 1?,{n + 1}\n" for n in range(30)),
        "recipe.yaml": "epochs: 1\n",
        "game.py": GAME,
        "mine.json": '[{"mine": 1}]',
        "mine.tar.xz": "mine",
        **{f"full/{name}": '{"mine": 1}' for name in FULL},
    }
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    with contextlib.chdir(folder):
        for line in (f"pz-bench run {RUN}", "pz-bench pack qa.tar.xz"):
            result = invoke(line)
            assert result.exit_code == 0, (result.output, result.exception)
    return folder, [*files, "qa.tar.xz"]


def test_every_command_with_an_output_is_walked():
    commands = (typer.main.get_command(app) for app in APPS.values())
    found = {
        name
        for pair in zip(APPS, commands, strict=True)
        for name in list_commands_with_output(*pair)
    }
    assert found - ONLY_READ == {name.strip() for name in COMMANDS}


@pytest.mark.slow
@pytest.mark.parametrize("command", COMMANDS)
def test_output_changes_no_file_of_the_user(project, tmp_path, monkeypatch, command):
    (folder, names), (arguments, own_input) = project, COMMANDS[command]
    before = {name: (folder / name).read_bytes() for name in names}
    for number, place in enumerate(("mine.json", "full", own_input)):
        monkeypatch.chdir(shutil.copytree(folder, tmp_path / str(number)))
        result = invoke(f"{command} {arguments.format(place)}")
        assert {name: Path(name).read_bytes() for name in names} == before
        assert result.exception is None or isinstance(result.exception, PzError), result.output


@pytest.fixture
def read_only(project, tmp_path, monkeypatch):
    """Work in a copy of the project, in whose folder `theirs` not even root may write."""
    monkeypatch.chdir(shutil.copytree(project[0], tmp_path / "project"))
    shutil.copytree("runs", "theirs")
    theirs, access = Path("theirs").absolute(), os.access

    def deny(path, mode, **options):
        is_denied = mode & os.W_OK and Path(path).absolute().is_relative_to(theirs)
        return not is_denied and access(path, mode, **options)

    monkeypatch.setattr(os, "access", deny)


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        *(
            f"{command} {arguments.format('theirs/new.tar.xz')}"
            for command, (arguments, _) in COMMANDS.items()
            if " init " not in command  # these begin by making their folder
        ),
        "pz-bench run -a expert -e pz/Countdown-v0 --runs theirs",
        "pz-bench add expert --table qa.tar.xz --runs theirs",
        "pz-bench remove random --runs theirs",
        "pz-bench regrade --runs theirs",
        "pz-bench merge runs --runs theirs",
    ],
)
def test_read_only_folder_is_refused_before_any_work(read_only, line):
    def list_files():
        return {path for path in Path().rglob("*") if "__pycache__" not in path.parts}

    before, error = list_files(), invoke(line).exception
    assert isinstance(error, ConfigError)
    assert "theirs is read-only for you" in str(error)
    assert list_files() == before


@pytest.mark.parametrize("cli", [envs, agents, bench])
def test_denied_write_ends_in_one_sentence(cli, monkeypatch, capsys):
    def deny(**unused):
        raise OSError(errno.EROFS, "Read-only file system", "cache/models")

    monkeypatch.setattr(cli, "app", deny)
    with pytest.raises(SystemExit) as end:
        sys.exit(cli.main([]) if cli is bench else cli.main())
    assert end.value.code == 2
    assert "cache/models: Read-only file system. Change its" in capsys.readouterr().err


@pytest.mark.slow
def test_model_is_not_saved_over_a_users_files(project):
    with pytest.raises(ConfigError, match="already holds"):
        load_model("tiny").save(project[0] / "full")
    assert (project[0] / "full/config.json").read_text() == '{"mine": 1}'
