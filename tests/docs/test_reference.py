"""The reference pages are what the code says, and each command's help is complete."""

import importlib.util
import re
from pathlib import Path

import pytest
import typer
from typer.testing import CliRunner

from pz_agents.algorithms import ALGORITHMS, TRAINERS, load_algorithm, load_trainer
from pz_agents.config import Settings
from pz_agents.training.settings import TrainSettings
from pz_bench.matrix import Matrix, Row

ROOT = Path(__file__).resolve().parents[2]

_spec = importlib.util.spec_from_file_location("reference", ROOT / "tools" / "reference.py")
reference = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(reference)

COMMANDS = {
    name: command
    for program, app in reference.PROGRAMS.items()
    for name, command in reference.commands(typer.main.get_command(app), program)
}


def stored():
    texts = {path.name: path.read_text("utf-8") for path in reference.REFERENCE.glob("*.md")}
    return {name: text for name, text in texts.items() if reference._NOTICE in text}


def test_the_pages_are_up_to_date():
    assert stored() == reference.pages(), "run: python tools/reference.py"


def test_every_setting_and_flag_has_a_row():
    rows = re.findall(r"^\| (`.*?`) \|", "".join(stored().values()), re.MULTILINE)
    listed = {name.split(".")[-1] for row in rows for name in re.findall(r"`([\w.-]+)[=`]", row)}
    kinds = [TrainSettings, Matrix, Row, *(load_trainer(name).Settings for name in TRAINERS)]
    kinds += [type(load_algorithm(name).defaults) for name in ALGORITHMS]
    assert {name for kind in kinds for name in kind.model_fields} <= listed
    flags = [flag for command in COMMANDS.values() for flag in command.params if not flag.hidden]
    assert {name for flag in flags for name in flag.opts if name[0] == "-"} - listed == {
        "--version"
    }


def test_a_setting_without_a_docstring_is_an_error():
    class Bare(Settings):
        size: int = 1

    with pytest.raises(ValueError, match=r"Bare\.size has no docstring"):
        reference._meaning(Bare, "size")


def test_the_first_sentence_does_not_end_at_an_abbreviation():
    assert reference.first_sentence("A name,\n e.g. ``a|b``. More.") == "A name, e.g. `a\\|b`"


@pytest.mark.parametrize("name", COMMANDS)
def test_help_has_an_example_and_no_cut_summary(name):
    program, *words = name.split()
    shown = CliRunner().invoke(reference.PROGRAMS[program], [*words, "--help"], terminal_width=80)
    assert shown.exit_code == 0
    examples = shown.output.partition("Example")[2]
    assert re.search(rf"^ +{name}\b", examples, re.MULTILINE)
    assert not re.search(r"\.\.\.$", shown.output.partition("Commands:")[2], re.MULTILINE)
