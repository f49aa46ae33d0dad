"""Plans: adjusted budgets, the cells of the R3L study, estimates, and what the command prints."""

from __future__ import annotations

import json
import subprocess
import sys

import pytest

from pz_agents.algorithms import ALGORITHMS
from pz_agents.learner.memory import Machine
from pz_bench import cli
from pz_bench.cell import CellSpec
from pz_bench.matrix import BUILT_IN, expand, load_matrix
from pz_bench.runner import estimates, limits, unavailable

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
    found = {(c.algorithm, c.model): (c.episodes, dict(c.train)) for c in cells}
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
    assert estimates.parameters("Qwen/Qwen2.5-1.5B-Instruct") == 1.5e9
    assert estimates.parameters("HuggingFaceTB/SmolLM2-135M") == 1.35e8
    assert estimates.parameters("openai:gpt-x@http://127.0.0.1:1/v1") is None
    (tmp_path / "model.safetensors").write_bytes(bytes(4000))
    (tmp_path / "config.json").write_text('{"dtype": "float32"}')
    assert estimates.parameters(str(tmp_path)) == 1000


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
    found = estimates.estimate(spec)
    turns = 10 + 2 * 5 * 4 * 8  # one of two turns in evaluation, both in training
    assert found.prompt_tokens == pytest.approx(turns * estimates.OBSERVATION_TOKENS)
    assert found.sampled_tokens == pytest.approx(turns * 100 * estimates.USED_REPLY)
    assert found.trained_tokens == pytest.approx(2 * 160 * (150 + 30))
    assert found.gpus == 8
    twice = estimates.estimate(spec.model_copy(update={"train": {**spec.train, "steps": 10}}))
    assert found.hours < twice.hours < 2 * found.hours  # one checkpoint in both


def test_evaluation_s_tokens_are_told_apart_from_training_s():
    spec = CellSpec(algorithm="zeroshot", env="pz/Countdown-v0", model="tiny", episodes=10)
    played = estimates.estimate(spec)
    assert played.evaluated_sampled_tokens == played.sampled_tokens > 0
    spec = spec.model_copy(update={"algorithm": "grpo", "train": {"steps": 20, "preset": "none"}})
    trained = estimates.estimate(spec)
    assert trained.sampled_tokens > 10 * trained.evaluated_sampled_tokens > 0
    # What a limit of a matrix counts is evaluation's.
    counted = trained.evaluated_prompt_tokens + trained.evaluated_sampled_tokens
    assert limits.expected(spec, trained, None, 0.0).tokens == counted


def test_every_algorithm_that_reflects_is_estimated_with_its_reflections(monkeypatch):
    own = {**ALGORITHMS, "of-my-own": ALGORITHMS["r3l"]}
    monkeypatch.setattr("pz_agents.algorithms.ALGORITHMS", own)

    def tokens(algorithm):
        spec = CellSpec(algorithm=algorithm, env="pz/Countdown-v0", model="tiny", episodes=1)
        return estimates.estimate(spec.model_copy(update={"train": {"steps": 50}})).sampled_tokens

    plain = tokens("grpo")
    assert tokens("dapo") == plain
    for algorithm in ("r3l", "r3l-trinity-fork", "r3l-trinity-release", "of-my-own"):
        assert tokens(algorithm) == pytest.approx(estimates.REFLECTION * plain, rel=0.01)


def test_a_language_model_that_guides_a_world_model_is_estimated_too():
    def found(algorithm, **train):
        spec = CellSpec(algorithm=algorithm, env="pz/Detective-v0", train={"steps": 20, **train})
        return estimates.estimate(spec)

    assert found("unizero").gpus == found("unizero").prompt_tokens == 0
    small, large = (
        found("priorzero", language={"model": model})
        for model in ("Qwen/Qwen2.5-0.5B-Instruct", "Qwen/Qwen2.5-7B-Instruct")
    )
    assert small.prompt_tokens == large.prompt_tokens > 0
    assert small.gpus == large.gpus == 1
    assert small.hours < large.hours


def test_the_time_of_players_without_a_model_follows_from_what_they_do():
    def hours(algorithm, **values):
        spec = CellSpec(algorithm=algorithm, env="pz/Detective-v0", max_turns=30, **values)
        return estimates.estimate(spec).hours

    quick = {"train": {"preset": "quick", "steps": 20}}
    assert hours("random") < hours("mcts") / 50
    assert hours("mcts", agent_kwargs={"simulations": 200}) == pytest.approx(4 * hours("mcts"))
    assert hours("unizero", **quick) > 20 * hours("random")
    doubled = {"train": {"preset": "quick", "steps": 40}}
    assert 1.5 < hours("unizero", **doubled) / hours("unizero", **quick) < 2
    assert hours("somebody:Agent") is None


@pytest.mark.parametrize(("env", "seconds"), [("pz/ALFWorld-v0", 60), ("pz/WebShop-v0", 110)])
def test_a_cell_of_mini_is_estimated_near_what_the_study_took(env, seconds):
    cells = expand(load_matrix("study"))
    spec = next(cell for cell in cells if (cell.algorithm, cell.env) == ("grpo", env))
    assert seconds / 2 < 3600 * estimates.estimate(spec).hours < 2 * seconds


def test_a_measured_sister_decides_the_time():
    spec = CellSpec(algorithm="random", env="pz/Countdown-v0", seed=3)
    sister = spec.model_copy(update={"seed": 1})
    known = estimates.sisters([(sister, 10.0), (spec.model_copy(update={"seed": 2}), 26.0)])
    found = estimates.estimate(spec, known[estimates.sister_key(spec)])
    assert found.measured
    assert found.hours == pytest.approx(18 / 3600)


def test_the_command_prints_every_cell_with_id_gpus_tokens_and_hours(tmp_path, adjusted, capsys):
    runs = str(tmp_path / "runs")
    assert cli.main(["plan", "--matrix", adjusted, "--runs", runs, "--json"]) == 0
    found = json.loads(capsys.readouterr().out)
    assert len(found["cells"]) == 8
    big = next(cell for cell in found["cells"] if cell["model"] != "tiny")
    assert big["gpus"] > 0
    assert big["hours"] > 0
    assert big["sampled_tokens"] > 0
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


def test_plan_counts_the_start_of_a_small_cell(tmp_path, capsys):
    words = ["plan", "-a", "zeroshot", "--model", "tiny", "-e", "pz/Countdown-v0", "-n", "1"]
    assert cli.main([*words, "--seeds", "0", "--runs", str(tmp_path), "--json"]) == 0
    assert 10 < 3600 * json.loads(capsys.readouterr().out)["left"]["core_hours"] < 30


def plan_rows(tmp_path, *rows):
    path = tmp_path / "rows.yaml"
    common = {"environments": ["pz/Countdown-v0"], "episodes": 4}
    path.write_text(json.dumps({"name": "rows", "seeds": [0], "rows": [common | r for r in rows]}))
    assert cli.main(["plan", "--matrix", str(path), "--runs", str(tmp_path / "runs")]) == 0


def test_cpu_plan_has_labels_and_one_range(tmp_path, capsys):
    rows = ({"algorithms": ["random"], "env_kwargs": {"numbers": n}} for n in (3, 4))
    plan_rows(tmp_path, *rows, {"algorithms": ["expert"], "label": "solver"})
    printed = capsys.readouterr().out
    for text in ("numbers=3\n", "numbers=4\n", "solver: expert", "0 to 1 CPU-minutes"):
        assert text in printed
    assert "hours" not in printed
    assert "TFLOP" not in printed


@pytest.mark.parametrize(
    ("given", "lines"),
    [
        ({}, 1),
        ({"environments": ["pz/Math-v0"], "models": ["mini-math"]}, 1),
        ({"algorithms": ["priorzero"], "train": {"preset": "recommended"}}, 1),
        ({"env_kwargs": {"max_number": 20}}, 0),
        ({"models": ["tiny"]}, 0),
    ],
)
def test_plan_names_a_specialists_easy_tasks(tmp_path, capsys, given, lines):
    plan_rows(tmp_path, {"algorithms": ["zeroshot"], "models": ["mini-countdown"]} | given)
    warnings = capsys.readouterr().err
    assert warnings.count("Give its row `env_kwargs: {") == lines
    assert "world_model=latent:" not in warnings
