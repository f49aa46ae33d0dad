"""Plans: adjusted budgets, the cells of the R3L study, estimates, and what the command prints."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from pz_agents.learner.memory import Machine
from pz_bench import cli, runner
from pz_bench.cell import CellSpec
from pz_bench.cell.spec import drop_chosen
from pz_bench.matrix import BUILT_IN, expand, load_matrix
from pz_bench.runner import estimates, plan_table, unavailable
from pz_bench.runner.node import USUAL, Node, need_of, parameters

ADJUSTED = """
name: adjusted
rows:
  - algorithms: [grpo, zeroshot]
    environments: [pz/Countdown-v0]
    models: [tiny, Qwen/Qwen2.5-1.5B-Instruct]
    episodes: 100
    train: {steps: 50, group_size: 8}
adjust:
  - {model: tiny, seeds: [0, 1, 2], episodes: 8, train: {steps: 2}}
  - {model: tiny, algorithm: zeroshot, episodes: 4}
"""


@pytest.fixture
def adjusted(tmp_path):
    path = tmp_path / "adjusted.yaml"
    path.write_text(ADJUSTED)
    return str(path)


def test_an_adjustment_changes_only_the_cells_its_globs_match(adjusted):
    cells = expand(load_matrix(adjusted))
    found = {(c.algorithm, c.model): (c.episodes, drop_chosen(c.train)) for c in cells}
    assert found["grpo", "tiny"] == (8, {"steps": 2, "group_size": 8})
    assert found["zeroshot", "tiny"] == (4, {})
    assert found["grpo", "Qwen/Qwen2.5-1.5B-Instruct"] == (100, {"steps": 50, "group_size": 8})
    seeds = [cell.seed for cell in cells if (cell.algorithm, cell.model) == ("grpo", "tiny")]
    assert seeds == [0, 1, 2]
    assert [c.seed for c in cells if c.algorithm == "grpo" and c.model != "tiny"] == [0]


def test_a_model_never_downloaded_is_not_run_and_says_the_command(adjusted):
    spec = next(cell for cell in expand(load_matrix(adjusted)) if cell.model != "tiny")
    reason, command = unavailable(spec)
    assert "Qwen/Qwen2.5-1.5B-Instruct" in reason
    assert command == "hf download Qwen/Qwen2.5-1.5B-Instruct"


def test_the_r3l_study_is_fifty_cells_from_one_short_file():
    text = (BUILT_IN / "r3l.yaml").read_text()
    assert len(text.splitlines()) <= 80
    cells = [cell for cell in expand(load_matrix("r3l")) if cell.trains]
    assert len(cells) == len({cell.id for cell in cells}) == 50
    assert len({cell.env for cell in cells}) == len({cell.algorithm for cell in cells}) == 5
    for cell in cells:
        longer = {"max_new_tokens": 4096} if cell.train["max_new_tokens"] == 4096 else {}
        assert cell.agent_kwargs == {"temperature": 0.4, **longer}


def test_the_r3l_study_with_tiny_is_seventy_five_small_cells():
    cells = expand(load_matrix("r3l", ["models=[tiny]"]))
    assert len(cells) == 75
    assert {cell.seed for cell in cells} == {0, 1, 2}
    assert max(cell.train["steps"] for cell in cells) <= 16


def test_parameters_are_read_from_names_and_from_weight_files(tmp_path):
    assert parameters("Qwen/Qwen2.5-1.5B-Instruct") == 1.5e9
    assert parameters("HuggingFaceTB/SmolLM2-135M") == 1.35e8
    assert parameters("openai:gpt-x@http://127.0.0.1:1/v1") is None
    (tmp_path / "model.safetensors").write_bytes(bytes(4000))
    (tmp_path / "config.json").write_text('{"dtype": "float32"}')
    assert parameters(str(tmp_path)) == 1000


def test_tokens_follow_from_the_budget():
    spec = CellSpec(
        algorithm="grpo",
        env="pz/Countdown-v0",
        model="Qwen/Qwen2.5-7B-Instruct",
        episodes=10,
        max_turns=2,
        train={"steps": 5, "groups_per_step": 4, "group_size": 8, "max_turns": 2}
        | {"max_new_tokens": 100, "preset": "8x80gb-7b"},
    )
    found = estimates.estimate_bill(
        spec.model_copy(update={"agent_kwargs": {"max_new_tokens": 100}})
    )
    turns = 10  # one of two turns in each episode of the evaluation
    assert found.sampled_tokens == pytest.approx(turns * 100 * estimates.USED_REPLY)
    assert found.prompt_tokens == turns * estimates.OBSERVATION_TOKENS + found.sampled_tokens
    assert need_of(spec).gpus == 8


def test_a_language_model_that_guides_a_world_model_takes_a_gpu():
    def found(algorithm, **train):
        spec = CellSpec(algorithm=algorithm, env="pz/Detective-v0", train={"steps": 20, **train})
        return need_of(spec)

    assert found("unizero").gpus == 0
    small, large = (
        found("priorzero", language={"model": model})
        for model in ("Qwen/Qwen2.5-0.5B-Instruct", "Qwen/Qwen2.5-7B-Instruct")
    )
    assert small.gpus == large.gpus == 1


def test_time_and_gpu_dollars_come_only_from_finished_seeds(tmp_path):
    model, node = "Qwen/Qwen2.5-7B-Instruct", Node.of(USUAL)
    spec = CellSpec(algorithm="zeroshot", env="pz/Countdown-v0", model=model)
    specs = [spec.model_copy(update={"seed": seed}) for seed in range(3)]
    jobs = runner.plan(tmp_path, specs)

    def describe():
        return plan_table.to_text(plan_table.lines(jobs, {}), 3.0, node, tmp_path)

    assert "no time yet for 3 cells" in describe()
    assert "no dollars yet for the GPUs of 3 cells" in describe()
    assert "$" not in describe()
    for job, hours in zip(jobs, (1, 3), strict=False):
        job.state, job.measured_seconds = "done", 3600 * hours
    assert "take 2.0 h in all" in describe()
    assert "$6.00" in describe()
    assert "no time yet" not in describe()


def test_the_command_prints_every_cell_with_id_and_gpus(tmp_path, adjusted, capsys):
    runs = str(tmp_path / "runs")
    assert cli.main(["plan", "--matrix", adjusted, "--runs", runs, "--json"]) == 0
    found = json.loads(capsys.readouterr().out)
    assert len(found["cells"]) == 8
    big = next(cell for cell in found["cells"] if cell["model"] != "tiny")
    assert big["gpus"] > 0
    assert big["hours"] is None
    assert big["sampled_tokens"] == 0  # nobody pays for them
    assert cli.main(["plan", "--matrix", adjusted, "--runs", runs, "--models", "tiny"]) == 0
    text = capsys.readouterr().out
    assert all(cell["id"] in text for cell in found["cells"] if cell["model"] == "tiny")
    assert big["id"] not in text
    assert not (tmp_path / "runs").exists()


@pytest.mark.parametrize(
    ("options", "told"),
    [("--models Qwen/*", True), ("--models Qwen/* --gpus 8x80", False), ("--models tiny", False)],
)
def test_a_plan_for_gpus_that_are_not_there_says_so(options, told, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr(Machine, "here", Machine)
    words = ["plan", "--matrix", "r3l", "-a", "grpo", "-e", "pz/Countdown-v0", *options.split()]
    assert cli.main([*words, "--runs", str(tmp_path)]) == 0
    assert ("this machine has no GPU" in capsys.readouterr().out) == told


def test_a_matrix_without_models_is_expanded_without_torch():
    script = (
        "import sys; from pz_bench.matrix import expand, parse_matrix; "
        "row = {'algorithms': ['random'], 'environments': ['pz/Countdown-v0']}; "
        "expand(parse_matrix({'name': 'a', 'rows': [row]}, [], 'a')); "
        "sys.exit('torch' in sys.modules)"
    )
    subprocess.run([sys.executable, "-c", script], check=True)


def plan_rows(tmp_path, *rows):
    path = tmp_path / "rows.yaml"
    common = {"environments": ["pz/Countdown-v0"], "episodes": 4}
    path.write_text(json.dumps({"name": "rows", "seeds": [0], "rows": [common | r for r in rows]}))
    assert cli.main(["plan", "--matrix", str(path), "--runs", str(tmp_path / "runs")]) == 0


def test_cpu_plan_has_labels(tmp_path, capsys):
    rows = ({"algorithms": ["random"], "env_kwargs": {"numbers": n}} for n in (3, 4))
    plan_rows(tmp_path, *rows, {"algorithms": ["expert"], "label": "solver"})
    printed = capsys.readouterr().out
    for text in ("numbers=3\n", "numbers=4\n", "solver: expert", "no time yet for 3 cells"):
        assert text in printed
    assert "hours" not in printed
