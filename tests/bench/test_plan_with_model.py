"""Plans for a user's pretrained or served model: its settings, its prompts and its price."""

import json
import shutil

import pytest

from pz_agents.models import tiny_folder
from pz_bench import runner
from pz_bench.cell import CellSpec, training_settings
from pz_bench.cli import main
from pz_bench.matrix import expand, load_matrix
from pz_bench.runner.estimates import estimate_bill
from pz_bench.runner.evaluation import agent_kwargs_of
from pz_bench.runner.prompt_sizes import measure_prompts
from pz_envs.errors import ConfigError

API = "openai:m@http://127.0.0.1:9/v1"
MATH, SOKOBAN = "pz/Math-v0", "pz/Sokoban-v0"


@pytest.fixture
def model(tmp_path):
    """The folder of a chat model of 0.5 B parameters, without weights."""
    folder = tmp_path / "chat-0.5b"
    shutil.copytree(tiny_folder(), folder, ignore=shutil.ignore_patterns("*.safetensors"))
    config = json.loads((folder / "config.json").read_text())
    config |= {"hidden_size": 1536, "intermediate_size": 4096, "num_hidden_layers": 20}
    config |= {"pz_template": "chat", "max_position_embeddings": 32768, "layer_types": None}
    (folder / "config.json").write_text(json.dumps(config))
    return str(folder)


def math_rows(model, **change):
    grid = load_matrix("grid", ["seeds=[0]", f"models=['{model}']"])
    rows = [row.model_copy(update=change) for row in grid.rows if MATH in row.environments]
    return expand(grid.model_copy(update={"rows": rows}))


@pytest.mark.slow
@pytest.mark.parametrize(("env", "template"), [(MATH, "native"), ("pz/NumberLine-v0", "brief")])
def test_grid_rows_fit_the_model_and_play_alike(model, env, template):
    cells = math_rows(model, environments=(env,), env_kwargs={})
    first, *others = (agent_kwargs_of(spec) for spec in cells if spec.model)
    assert first["template"] == template
    assert others == [first] * 6
    runs = [training_settings(spec) for spec in cells if spec.model and spec.trains]
    assert {(run.lora_rank, run.learning_rate) for run in runs} == {(0, 1e-5)}
    priors = [training_settings(spec).language for spec in cells if "prior" in spec.algorithm]
    assert {prior.template for prior in priors} == {"native"}
    if not first["choose"]:
        assert {prior.max_new_tokens for prior in priors} == {first["max_new_tokens"]}


def test_row_label_adjusts_one_row():
    row = {"algorithms": ["grpo"], "environments": [MATH], "models": ["mini-math"]}
    adjust = [{"row_label": "sl*", "train": {"learning_rate": 2e-4}}]
    cells = expand(load_matrix({"rows": [row, row | {"label": "slow"}], "adjust": adjust}))
    assert [training_settings(spec).learning_rate for spec in cells] == [6e-4, 2e-4]


def test_exclude_matches_the_model_of_a_search():
    row = {"algorithms": ["priorzero"], "environments": [MATH], "models": ["mini", "mini-math"]}
    [cell] = expand(load_matrix({"rows": [row], "exclude": [{"model": "mini"}]}))
    assert training_settings(cell).language.model == "mini-math"


def test_planner_takes_the_model_of_its_row():
    row = {"algorithms": ["planner", "unizero"], "environments": [SOKOBAN], "models": ["mini"]}
    planner, unizero = map(training_settings, expand(load_matrix({"rows": [row]})))
    assert planner.language.model == "mini"
    assert getattr(unizero, "language", None) is None


def test_countdown_is_scored_by_sampling():
    row = {"algorithms": ["grpo", "zeroshot"], "models": ["mini-countdown"]}
    cells = expand(load_matrix({"rows": [row | {"environments": ["pz/Countdown-v0"]}]}))
    assert [agent_kwargs_of(cell)["temperature"] for cell in cells] == [1.0, 1.0]


def test_plays_like_needs_an_algorithm():
    with pytest.raises(ConfigError, match="Did you mean `grpo`"):
        math_rows("tiny", algorithms=("react",), plays_like="grop")


@pytest.mark.slow
def test_plan_measures_prompts(model, tmp_path):
    cell = {"env": SOKOBAN, "max_turns": 12}
    specs = [
        CellSpec(algorithm="grpo", model=model, train={"template": "native"}, **cell),
        CellSpec(algorithm="zeroshot", model=API, agent_kwargs={"template": "native"}, **cell),
        CellSpec(algorithm="priorzero", train={"language": {"model": API}}, **cell),
        CellSpec(algorithm="zeroshot", model="tiny", **cell),
    ]
    *jobs, toy = runner.plan(tmp_path, specs)
    measure_prompts([*jobs, toy])
    assert toy.prompts is None
    for job in jobs:
        assert len(job.prompts.lengths) == 12
        assert 50 < job.prompts.lengths[0] < job.prompts.lengths[-1]
    assert estimate_bill(specs[2], jobs[2].prompts) != estimate_bill(specs[2])


def plan(capsys, tmp_path, *words):
    assert main(["plan", "-e", SOKOBAN, "--model", API, "--runs", str(tmp_path), *words]) == 0
    return capsys.readouterr().out


@pytest.mark.parametrize("algorithm", ["zeroshot", "priorzero"])
def test_missing_price_is_not_zero_dollars(capsys, tmp_path, algorithm):
    text = plan(capsys, tmp_path, "-a", algorithm)
    assert "no price for openai:m" in text
    assert "$" not in text
    assert "no price" not in plan(capsys, tmp_path, "-a", algorithm, "--price", "*=2,8")


def test_refused_cells_are_not_summed(capsys, tmp_path):
    alone, both = (plan(capsys, tmp_path, "-a", a, "--json") for a in ("zeroshot", "zeroshot,grpo"))
    assert json.loads(both)["left"] == json.loads(alone)["left"]


GAME = "pz/NumberLine-v0"


def test_plan_takes_a_planner_with_a_served_prior(capsys, tmp_path):
    words = ("--json", "-a", "priorzero-planner", "--price", "openai:*=1,1")
    [cell] = json.loads(plan(capsys, tmp_path, *words))["cells"]
    assert cell["usd"] > 0
