"""What an API model gets when the user gives only its name and a limit."""

import re
import shlex
from pathlib import Path

import pytest

from pz_agents.migrate import upgrade_template
from pz_bench.cell import CellSpec, cell_id, identity
from pz_bench.cell.given import list_inputs
from pz_bench.cli import main
from pz_bench.migrate import upgrade_cell
from tests.support.strict_server import StrictServer

pytestmark = pytest.mark.usefixtures("no_plots")

README = Path(__file__).parents[2] / "README.md"
API = "openai:m@http://127.0.0.1:9/v1"


@pytest.mark.slow
def test_readmes_api_command_runs_against_a_mock(monkeypatch, tmp_path, capsys):
    (command,) = re.findall(r"^pz-bench (run .*openai:.*)$", README.read_text("utf-8"), re.M)
    assert not re.search("--set|--price", command)
    monkeypatch.chdir(tmp_path)
    usage = {"prompt_tokens": 1000, "completion_tokens": 2000}
    with StrictServer(usage=usage, message={"content": "<action>up</action>"}) as server:
        monkeypatch.setenv("OPENAI_BASE_URL", server.spec.partition("@")[2])
        assert main(shlex.split(command)) == 0
    assert {body["max_tokens"] for body in server.seen} == {32_768}
    assert "<think>" not in str(server.seen)
    assert f"API total: ${len(server.seen) * 0.0011:.4f}" in "".join(capsys.readouterr())


def test_stored_cell_keeps_its_template_and_limit_and_is_not_the_default_one():
    spec = CellSpec(algorithm="zeroshot", env="pz/NumberLine-v0", model=API)
    today = identity(spec)
    stored = {name: part for name, part in today.items() if name != "model_defaults"}
    assert cell_id(stored) != cell_id(today)
    assert list_inputs(spec, stored) != list_inputs(spec, today)
    values = {"spec": spec.model_dump(mode="json"), "identity": stored}
    cell = upgrade_cell(values, 12, dict, list, lambda source: None)
    kept = {"template": "chat", "max_new_tokens": 512}
    assert cell["spec"]["agent_kwargs"] == cell["given"]["agent_kwargs"] == kept


@pytest.mark.parametrize(
    ("version", "own", "template"), [(12, "chat", "chat"), (12, "brief", None), (13, "chat", None)]
)
def test_stored_run_keeps_its_template(version, own, template):
    assert upgrade_template({"template": None}, version, lambda: own) == {"template": template}
