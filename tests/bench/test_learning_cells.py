"""Rows of agents that learn: trained and frozen, marked, or billed."""

import csv
from pathlib import Path

import pytest
import yaml

from pz_agents import train
from pz_agents.models.prices import Price
from pz_bench.cell import CellSpec
from pz_bench.cli import main
from pz_bench.commands.scaffold import write_agent
from pz_bench.runner.estimates import estimate_bill
from pz_bench.runner.job import Job
from pz_bench.runner.limits import Limits, gate
from pz_envs.errors import ConfigError
from tests.support.learning_agents import AGENTS
from tests.support.strict_server import StrictServer

pytestmark = pytest.mark.usefixtures("no_plots")


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run(rows, *words):
    matrix = {"name": "t", "seeds": [0], "rows": rows}
    Path("t.yaml").write_text(yaml.safe_dump(matrix))
    code = main(["run", "--matrix", "t.yaml", "-j", "1", *words])
    lines = csv.DictReader(Path("leaderboards/t.csv").read_text().splitlines())
    return code, {line["label"]: line for line in lines if line["episodes"]}


def test_a_plan_counts_the_dollars_of_a_learning_agents_batches():
    def estimate(steps):
        settings = {"model": "openai:m@http://127.0.0.1:1/v1", "steps": steps}
        spec = CellSpec(algorithm="learn", env="pz/Vault-v0", episodes=16, train=settings)
        return Price(read=1, write=1).usd(estimate_bill(spec))

    assert estimate(3) == pytest.approx(2 * estimate(1), rel=0.001)
    assert estimate(1) > 0


def test_a_runs_cell_is_another_after_its_agent_was_edited():
    Path("mine.py").write_text(AGENTS)
    train(algorithm="learn", agent="./mine.py:Learning", env="pz/Vault-v0", steps=1, out="run")
    spec = CellSpec(algorithm="run", run_method="learn", env="pz/Vault-v0")
    before = spec.id
    Path("mine.py").write_text(AGENTS.replace("turn.seed %", "7 %"))
    assert spec.id != before


@pytest.mark.slow
def test_a_trained_agent_is_not_marked_and_one_that_learns_in_the_test_has_no_rank(capsys):
    Path("mine.py").write_text(AGENTS)
    tasks = {"environments": ["pz/Vault-v0"], "episodes": 66}
    trained = {"algorithms": ["learn"], "train": {"agent": "./mine.py:Learning", "steps": 6}}
    code, rows = run([tasks | trained, tasks | {"algorithms": ["./mine.py:Memo"]}])
    assert code == 0
    learned, marked = rows["learn mine.py:Learning"], rows["mine.py:Memo"]
    assert (learned["value"], learned["agent_changed"]) == ("1.0", "False")
    assert (marked["status"], marked["agent_changed"]) == ("unranked", "True")
    for text in ("".join(capsys.readouterr()), Path("leaderboards/t.html").read_text()):
        assert "learned while it was scored" in " ".join(text.split())
        assert "--algorithm learn" in text


@pytest.mark.slow
def test_a_matrix_limits_a_training_and_shows_its_dollars_beside_those_of_evaluation():
    write_agent("notes", Path(), with_model=True, learning=True)
    usage = {"prompt_tokens": 100_000, "completion_tokens": 0}
    with StrictServer(usage=usage, message={"content": "<action>+</action>"}) as api:
        row = {"algorithms": ["learn"], "environments": ["pz/Vault-v0"], "episodes": 2}
        row["models"] = [f"{api.spec}?concurrency=1&context=1000000"]
        row["train"] = {"agent": "notes/notes.py", "steps": 2, "episodes_per_step": 2}
        run([row], "--price", "m=10,0", "--max-usd", "9.5")
        assert len(api.seen) == 10
        code, rows = run([row], "--price", "m=10,0", "--max-usd", "100")
    assert (code, len(api.seen)) == (0, 2 * (6 + 1) + 6)
    (line,) = rows.values()
    assert (float(line["training_usd"]), float(line["usd"])) == (14, 20)
    assert "$6.00, training $14.00" in Path("leaderboards/t.html").read_text()


@pytest.mark.slow
def test_unpriced_prior_stops_only_its_own_cells(tmp_path):
    language = {"model": "openai:mine@http://127.0.0.1:9/v1", "kind": "generate"}
    prior = {"algorithm": "priorzero", "train": {"preset": "cpu", "language": language}}
    specs = [CellSpec(env="pz/Vault-v0", **given) for given in ({"algorithm": "first"}, prior)]
    free, served = (Job(spec=spec, id=spec.algorithm, parts={}, state="owed") for spec in specs)
    may_not = gate(tmp_path, [free, served], Limits(usd=5), {}, 0.0)
    assert may_not(free) is None
    assert "`mine` has no price" in may_not(served)
    with pytest.raises(ConfigError, match="has no price"):
        gate(tmp_path, [served], Limits(usd=5), {}, 0.0)
