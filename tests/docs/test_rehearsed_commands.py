"""``plan --rehearse`` passes each ``train`` command of the manual that starts, and no other."""

import re
import shlex
import subprocess

import pytest
import typer.main

from pz_agents.algorithms import find_trainer
from pz_agents.cli import app
from pz_agents.commands.train_start import choose_run
from pz_agents.data.settings import DATA_ENV
from pz_agents.models import fetch_model
from pz_envs._fetching import missing_for
from pz_envs.catalog import find
from pz_envs.errors import PzError
from tests.docs.test_snippets import PAGES, ROOT, command, snippets

_TRAIN = re.compile(r"^(?:\$ )?pz-agents train ((?:.*\\\n)*.*)", re.MULTILINE)


def list_commands():
    for page in PAGES:
        for snippet in snippets(page) if ".zh." not in page else ():
            yield from ((page, line) for line in _TRAIN.findall(snippet.text))
    for script in ROOT.glob("examples/*.sh"):
        yield from (("", line) for line in _TRAIN.findall(script.read_text("utf-8")))


def run(name, words):
    """Call a command with its own parser; return what stops it, or None."""
    parsed = typer.main.get_command(app).commands[name].make_context(name, list(words))
    try:
        if name == "plan":
            parsed.command.invoke(parsed)
        else:
            with choose_run(parsed.params, print) as chosen:
                find_trainer(chosen.settings).check(chosen.settings)
                if getattr(chosen.settings, "has_both_priors", False):
                    # This trainer looks for its model after `check`, before its first step.
                    fetch_model(chosen.settings.language.model)
                return (
                    None
                    if chosen.settings.env == DATA_ENV
                    else missing_for(find(chosen.settings.env), chosen.settings.env_kwargs)
                )
    except PzError as error:
        return error
    return None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("page", "line"),
    [pytest.param(*pair, id=f"{pair[0]}-{n}") for n, pair in enumerate(list_commands())],
)
def test_a_command_is_rehearsed_as_it_starts(page, line, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    # Offline, a cached tokenizer is enough to rehearse but not to train.
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path / "hub"))
    for snippet in snippets(page) if page else ():
        words = command(snippet, tmp_path)  # writes the files that the page names
        if (
            words
            and not snippet.how
            and not re.search(r"\bpz|import (?!json)|^def ", snippet.text, re.M)
        ):
            subprocess.run(words, capture_output=True)  # it may write some more
    line = line.replace("$MODEL", "mini-prior").replace("recipe:vault", "mini")
    words = [
        word
        for word in shlex.split(line.replace("\\\n", " "), comments=True)
        if word not in ("--print-config", "--why")
    ]
    refusal = run("train", words)
    problem = run(
        "plan",
        [
            *words,
            "--rehearse",
            "--cpus",
            "64",
            *["--gpus", "8x80"] * ("Qwen" in line or "qwen" in line),
        ],
    )
    assert bool(problem) == bool(refusal), f"{refusal}\n{problem}\n{capsys.readouterr().out}"
