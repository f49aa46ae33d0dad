"""The default, and the commands that lead to it."""

import shlex

import pytest
from stored_samples import store_config
from typer.testing import CliRunner

from pz_agents.cli import app
from pz_agents.learner.memory import Machine
from pz_agents.settings import resolve
from pz_agents.settings.report import explain_settings
from pz_agents.training.resuming import compare_values, keep_stored_values
from pz_bench.cell import training_settings
from pz_bench.matrix import Matrix, expand
from pz_envs.errors import ConfigError

LINE, ZORK, COUNTDOWN = "pz/NumberLine-v0", "pz/Zork1-v0", "pz/Countdown-v0"
SEVEN = ("unizero", "priorzero", "priorzero-ppo", "grpo", "opmd", "raft", "r3l")
QWEN = "Qwen/Qwen2.5-1.5B-Instruct"

GAME = """
from pz_envs.textenv import Outcome, TextEnv

class Door(TextEnv):
    def __init__(self, varies="", lists=True):
        super().__init__()
        self.varies, self.commands = varies, ("push", "pull") if lists else None

    def _start(self, seed, options):
        self._task_id = str(seed) if self.varies == "task" else "door"
        self.roll = seed if self.varies == "dice" else 0
        return Outcome("A door.", score=0.0, admissible_commands=self.commands)

    def _advance(self, command):
        return Outcome(f"You roll {self.roll}.", score=0.0, terminated=True)
"""


def build(algorithm, env=LINE, **given):
    values = {"algorithm": algorithm, "env": env, **given}
    return resolve({k: v for k, v in values.items() if v is not None}, "test")


def differences(first, second):
    return {".".join(c.path) for c in compare_values(first.resolved(), second.resolved())}


@pytest.fixture
def door(tmp_path):
    (tmp_path / "door.py").write_text(GAME)
    return f"{tmp_path / 'door.py'}:Door"


@pytest.mark.parametrize(
    ("env", "kwargs", "model"),
    [
        ("pz/ALFWorld-v0", {}, "mini"),
        ("pz/WebShop-v0", {"source": "products_1000"}, "mini-shop"),
        ("pz/ScienceWorld-FindNonLivingThing-v0", {}, "mini-science"),
        (COUNTDOWN, {}, "mini-countdown"),
        ("pz/Math-v0", {}, "mini-math"),
    ],
)
def test_start_follows_the_game(env, kwargs, model):
    assert build("grpo", env, env_kwargs=kwargs).model == model
    assert build("priorzero", env, env_kwargs=kwargs).language.model == model


@pytest.mark.parametrize("method", ["unizero", "priorzero", "go-explore"])
def test_adventure_keeps_the_values_of_its_preset(method):
    adventure = build(method, ZORK, preset="adventure")
    changed = differences(adventure, build(method, ZORK)) - {"preset", "variant"}
    assert "preset" not in {adventure.origin_of(*name.split(".")).kind for name in changed}


@pytest.mark.parametrize("varies", ["", "task", "dice"])
def test_probe_tells_a_fixed_game(door, varies):
    settings = build("priorzero", door, env_kwargs={"varies": varies})
    assert (getattr(settings, "exploring", None) is None) == bool(varies)


def test_short_lists_only_where_they_can_win():
    assert build("priorzero", "pz/ScienceWorld-v0").env_kwargs == {
        "task": "find-non-living-thing",
        "admissible_mode": "short",
    }
    assert not build("unizero", "pz/ScienceWorld-Boil-v0").env_kwargs


@pytest.mark.parametrize(
    ("kwargs", "given", "added"),
    [
        ({"simplifications": "easy"}, {}, {"admissible_mode": "experiments", "draw": "task"}),
        ({"admissible_mode": "experiments"}, {"model": "mini"}, {"draw": "task"}),
        ({"draw": "variation"}, {}, {"admissible_mode": "experiments"}),
        ({"admissible_mode": "short"}, {}, {}),
        ({"task": "boil"}, {}, {}),
    ],
)
def test_all_of_scienceworld_gets_experiments_by_task(kwargs, given, added):
    settings = build("planner", "pz/ScienceWorld-v0", env_kwargs=kwargs, **given)
    assert settings.env_kwargs == kwargs | added


def test_mini_science_keeps_its_list():
    kwargs = {"simplifications": "easy"}
    easy = {"task": "find-non-living-thing", "admissible_mode": "short"}
    assert build("grpo", "pz/ScienceWorld-v0", env_kwargs=kwargs).env_kwargs == kwargs | easy


def test_stored_settings_keep_their_scienceworld_list(tmp_path):
    kwargs = {"simplifications": "easy"}
    stored = build("drrn", "pz/ScienceWorld-v0").resolved() | {"env_kwargs": kwargs}
    assert resolve(stored | {"preset": "none"}, "test").env_kwargs == kwargs
    store_config(tmp_path, stored)
    again = build("drrn", "pz/ScienceWorld-v0", env_kwargs=kwargs)
    assert keep_stored_values(again, tmp_path, "auto").env_kwargs == kwargs


@pytest.mark.parametrize(("mode", "draw"), [(None, None), ("short", None), ("experiments", "task")])
def test_matrix_keeps_its_scienceworld_list(mode, draw):
    row = {
        "algorithms": ["drrn"],
        "environments": ["pz/ScienceWorld-v0"],
        "env_kwargs": {"admissible_mode": mode} if mode else {},
        "train": {"steps": 1},
    }
    spec = expand(Matrix(name="m", rows=[row]))[0]
    kwargs = training_settings(spec).env_kwargs
    assert (kwargs.get("admissible_mode"), kwargs.get("draw")) == (mode, draw)


def test_bundled_model_explores_more_in_a_new_game():
    new, known = build("raft"), build("raft", "pz/ALFWorld-v0")
    assert new.temperature > known.temperature == 1
    assert (new.options["accept"], known.options) == ("best", {})


@pytest.mark.parametrize(
    ("given", "temperature"),
    [
        ({}, 3.0),
        ({"algorithm": "opmd"}, 3.0),
        ({"temperature": 0.7}, 0.7),
        ({"algorithm": "sft"}, 1.0),
        ({"choose": False}, 1.0),
        ({"envs": [COUNTDOWN]}, 1.0),
        ({"model": QWEN, "choose": True}, 1.0),
        ({"preset_gpus": "8x80"}, 1.0),
    ],
    ids=str,
)
def test_small_chat_model_explores_where_it_only_chooses(given, temperature):
    small = {"algorithm": "grpo", "model": "Qwen/Qwen2.5-0.5B-Instruct", "preset_gpus": "cpu"}
    assert build(**small | given).temperature == temperature


def test_free_text_needs_a_named_model(door):
    with pytest.raises(ConfigError, match=r"e.g. --model smollm2"):
        build("grpo", door, env_kwargs={"lists": False})
    assert not build("grpo", door, env_kwargs={"lists": False}, model="mini").choose


def test_user_and_named_presets_win():
    settings = build("priorzero", variant="improve", preset="smoke", search={"simulations": 3})
    assert (settings.steps, settings.network.embed, settings.search.simulations) == (2, 32, 3)
    assert build("grpo", COUNTDOWN, preset="recommended,gpu-lora").learning_rate == 1e-4


def test_bad_input_is_named():
    with pytest.raises(ConfigError, match="`env_kwargs`"):
        build("grpo", env_kwargs=3)


def test_served_prior_is_frozen():
    settings = build("priorzero", model="openai:any@http://127.0.0.1:1/v1")
    assert not settings.trains_language
    assert settings.prior_settings.ranks


def test_why_gives_reasons(tmp_path):
    lines = list(explain_settings(build("grpo")))
    assert "learning_rate = 0.0002 (chosen by pz: the model's size)" in lines
    assert "model = mini (chosen by pz: the general bundled model)" in lines


def cell_of(algorithm, env, model):
    row = {"algorithms": [algorithm], "environments": [env], "models": [model]}
    matrix = Matrix(name="test", seeds=[0], rows=[row | {"presets": "recommended"}])
    return expand(matrix)[0]


@pytest.mark.parametrize("method", ["grpo", "priorzero"])
def test_matrix_decides_the_tasks(method):
    settings = training_settings(cell_of(method, COUNTDOWN, "mini-countdown"))
    assert (settings.env_kwargs, settings.max_turns) == ({}, 1)


def test_cell_keeps_the_sizes_of_the_planning_machine(monkeypatch):
    monkeypatch.setattr(Machine, "here", lambda: Machine.parse("8x80"))
    cell = cell_of("priorzero", LINE, QWEN)
    monkeypatch.setattr(Machine, "here", Machine)
    settings = training_settings(cell)
    assert settings.episodes_per_step > build("priorzero", model=QWEN).episodes_per_step
    assert (settings.language_learner.lora_rank, settings.learner_ranks) == (0, 8)


def follow(advice):
    """Return what `--why` prints for the command that ends a piece of advice."""
    words = shlex.split(advice.rpartition("pz-agents ")[2])
    result = CliRunner().invoke(app, [*words, "--why"])
    assert result.exit_code == 0, result.exception
    return result.stdout


def test_named_specialist_adds_its_recorded_arguments():
    settings = build("grpo", COUNTDOWN, model="mini-countdown", env_kwargs={"numbers": 4})
    assert settings.env_kwargs == {"numbers": 4, "max_number": 20, "operators": "+-*"}


@pytest.mark.parametrize(("size", "rate"), [("0.5B", 1e-3), ("1.5B", 1e-4)])
def test_taught_adapter_below_1b_gets_the_measured_rate(size, rate):
    model = f"Qwen/Qwen2.5-{size}-Instruct"
    settings = build("planner", model=model, preset_gpus="cpu")
    assert settings.language_learner.learning_rate == rate


@pytest.mark.parametrize("algorithm", ["grpo", "sft"])
def test_recommended_takes_a_file_of_questions(tmp_path, algorithm):
    (tmp_path / "qa.csv").write_text("question,answer\nWhat is 1 + 1?,2\n")
    given = {"algorithm": algorithm, "model": "mini", "datasets": [str(tmp_path / "qa.csv")]}
    settings = resolve({**given, "preset": "recommended"}, "test")
    assert (settings.env, settings.max_turns) == ("pz/Data-v0", 1)


def test_kl_reward_replaces_a_beta_that_was_not_given():
    given = {"env": "pz/NumberLine-v0", "model": "mini", "algorithm": "opmd"}
    assert resolve(given, "test").resolved()["options"]["beta"]
    assert not resolve({**given, "kl_reward": 0.1}, "test").resolved()["options"]["beta"]


def test_recommended_r3l_takes_a_correction():
    given = {"algorithm": "r3l", "env": "pz/NumberLine-v0", "preset": "recommended"}
    assert resolve(given, "test").temperature == 3
    corrected = resolve({**given, "correction": "token_truncate"}, "test")
    assert corrected.resolved()["temperature"] == 1
