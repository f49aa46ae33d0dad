"""What a user names in a matrix or on its command line is used, or a line says it is not."""

import random

import pytest
from typer.testing import CliRunner

from pz_bench import report
from pz_bench.cell import training_settings
from pz_bench.cli import app
from pz_bench.matrix import expand, load_matrix
from pz_bench.matrix.selection import read_options
from pz_envs.errors import ConfigError

LINE, CARDS, BOXES, SUMS = "pz/NumberLine-v0", "pz/Blackjack-v0", "pz/Sokoban-v0", "pz/Math-v0"
GRPO = {"algorithms": ["grpo"], "environments": [LINE], "models": ["tiny"], "train": {"steps": 1}}


def plan(matrix, agents=(), envs=(), overrides=(), models=()):
    """Return the selected cells, and all that is said of what is unused."""
    selection = read_options(
        matrix=matrix, agents=agents, envs=envs, models=models, overrides=overrides,
        data=None, episodes=None, seeds=None, suite=None, prices=None,
    )  # fmt: skip
    cells = selection.split_cells()[0]
    return cells, "\n".join(selection.list_unused(cells))


def trained(matrix, overrides=()):
    return [training_settings(cell) for cell in expand(load_matrix(matrix, overrides))]


def test_a_row_trains_with_its_turn_limit_unless_training_has_its_own():
    world = {"algorithms": ["unizero"], "environments": [LINE], "train": {"preset": "quick"}}
    own = GRPO | {"train": {"max_turns": 4}, "sft": {"steps": 1}}
    runs = trained({"defaults": {"max_turns": 17}, "rows": [GRPO, world, own]})
    assert [(run.algorithm, run.max_turns) for run in runs] == [
        *(("grpo", 17), ("unizero", 17), ("sft", 17), ("grpo", 4))
    ]


def test_nested_settings_merge_at_every_level():
    matrix = {
        "defaults": {"train": {"options": {"beta": 0.1}}},
        "rows": [GRPO | {"train": {"options": {"clip_low": 0.3}}}],
        "adjust": [{"model": "tiny", "train": {"options": {"clip_high": 0.4}}}],
    }
    for override in ("train.options.scale=none", "train.options={scale: none}"):
        (run,) = trained(matrix, [override])
        assert run.options == {"beta": 0.1, "clip_low": 0.3, "clip_high": 0.4, "scale": "none"}
    matrix["adjust"][0]["train"]["options"] = {}
    assert trained(matrix)[0].options == {}


def test_an_algorithm_with_its_own_options_does_not_get_those_of_another():
    row = GRPO | {"algorithms": ["grpo"], "train": {"options": {"beta": 0.1, "max_rounds": 2}}}
    adjust = {"algorithm": "grpo", "train": {"options": {"clip_low": 0.3}}}
    assert trained({"rows": [row], "adjust": [adjust]})[0].options == {"beta": 0.1, "clip_low": 0.3}


def test_overrides_may_be_a_dictionary():
    overrides = {"train": {"learning_rate": 3e-7}, "defaults": {"max_turns": 2}, "seeds": [4]}
    (run,) = trained({"rows": [GRPO]}, overrides)
    assert (run.learning_rate, run.max_turns, run.seed, run.steps) == (3e-7, 2, 4, 1)
    assert plan({"rows": [GRPO]}, overrides=[{"episodes": 7}])[0][0].episodes == 7
    with pytest.raises(ConfigError, match="`episodes` is no plain value"):
        load_matrix({"rows": [GRPO]}, {"episodes": object()})


@pytest.mark.parametrize(
    "entry",
    [{"env": "blackjack"}, {"env": "pz/Blackjack"}, {"env": CARDS, "algorithm": "Random"}],
)
def test_an_entry_may_spell_a_name_as_the_table_does(entry):
    rows = [{"algorithms": ["random"], "environments": [CARDS, BOXES], "episodes": 2}]
    cells, said = plan({"rows": rows, "adjust": [entry | {"episodes": 6}]})
    assert ([cell.episodes for cell in cells], said) == ([6, 2], "")
    cells, said = plan({"rows": rows, "exclude": [entry]})
    assert ([cell.env for cell in cells], said) == ([BOXES], "")


def test_an_entry_may_name_a_file_without_its_class(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "bot.py").write_text("def bot(observation, info):\n    return '-'\n")
    rows = [{"algorithms": ["./bot.py:bot", "first"], "environments": [LINE]}]
    cells, said = plan({"rows": rows, "exclude": [{"algorithm": "bot.py"}]})
    assert ([cell.algorithm for cell in cells], said) == (["first"], "")


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        ({"adjust": [{"algorithm": "gpro"}]}, "`adjust.0` (algorithm: gpro) matches no cell. Did"),
        ({"exclude": [{"env": BOXES, "model": "tiny"}]}, "`exclude.0` (env: pz/Sokoban-v0, model"),
        ({"rows": [GRPO | {"algorithms": ["zeroshot"]}]}, "`rows.0.train` has no effect"),
        ({"rows": [GRPO | {"algorithms": ["random"], "train": {}}]}, "`rows.0.models` (tiny)"),
    ],
)
def test_a_name_that_reaches_no_cell_gets_a_line(keys, words):
    assert words in plan({"rows": [GRPO]} | keys)[1]


def test_table_warns_of_a_control_that_it_lacks(make_cell):
    cells = [make_cell("first", LINE, [1, 0])]
    [warning] = report.build(cells, "s", controls=["frist"]).warnings
    assert warning.text.startswith("`controls`: The table has no row `frist`. Did you mean `first`")
    assert not report.build(cells, "s", controls=["first"]).warnings


def test_right_names_get_no_line():
    claim = {"row": "grpo · tiny", "against": "chance", "columns": ["NumberLine", "pz/Num*"]}
    rows = [GRPO, {"algorithms": ["random"], "environments": [LINE], "label": "chance"}]
    matrix = {"rows": rows, "claims": [claim], "controls": ["random"]}
    assert (
        plan(matrix | {"adjust": [{"algorithm": "dapo"}]}, ["dapo"], [], ["train.steps=2"])[1] == ""
    )


def test_a_named_pair_that_a_built_in_matrix_lacks_is_added():
    cells, said = plan("priorzero", ["graph", "drrn"], ["pz/Pentari-v0", "pz/Zork1-v0"])
    assert (len({(cell.algorithm, cell.env) for cell in cells}), said) == (4, "")


def test_plan_names_an_override_without_effect(tmp_path):
    words = ["plan", "-a", "first", "-e", LINE, "--set", "train.steps=3", "-n", "2"]
    result = CliRunner().invoke(app, [*words, "--json", "--runs", str(tmp_path)])
    assert result.exit_code == 0
    assert "--set train.steps=3 has no effect" in result.stderr


OVERRIDES = {
    "episodes=13": lambda cell: cell.episodes == 13,
    "defaults.episodes=11": lambda cell: cell.episodes == 11,
    "defaults.max_repeats=3": lambda cell: cell.max_repeats == 3,
    "max_turns=9": lambda cell: cell.max_turns == 9,
    "train.group_size=5": lambda cell: cell.train.get("group_size") == 5,
    "train.options.beta=0.3": lambda cell: cell.train.get("options", {}).get("beta") == 0.3,
    "sft.steps=2": lambda cell: (cell.sft or {}).get("steps") == 2,
}


@pytest.mark.parametrize("seed", range(60))
def test_all_that_a_command_names_is_in_its_plan_or_in_a_message(seed):
    rng = random.Random(seed)
    players, envs = ["random", "expert", "zeroshot", "grpo", "rloo"], [LINE, CARDS, BOXES, SUMS]

    def some(items, least=0):
        return rng.sample(list(items), rng.randint(least, 2))

    rows = [
        {"algorithms": some(players, 1), "environments": some(envs, 1), "models": ["tiny"]}
        | rng.choice(
            [{}, {"episodes": 3}, {"tests": [{"environments": some(envs, 1), "episodes": 2}]}]
        )
        for _ in range(rng.randint(1, 3))
    ]
    exclude = [{"algorithm": rng.choice(players), "env": rng.choice(envs)}] * rng.randint(0, 1)
    named_players, named_envs, overrides = some(players), some(envs), some(OVERRIDES)
    try:
        cells, said = plan({"rows": rows, "exclude": exclude}, named_players, named_envs, overrides)
    except ConfigError as error:
        cells, said = None, str(error)
    if cells is None:
        assert any(name in said for name in (*named_players, *named_envs, "exclude"))
        return
    pairs = {(cell.algorithm, cell.env) for cell in cells}
    for player in named_players:
        assert player in {name for name, _ in pairs} or f"left out: {player}" in said
        for env in named_envs:
            assert (player, env) in pairs or f"left out: {player} on {env}" in said
    for env in named_envs:
        assert env in {played for _, played in pairs} or env in said
    for override in overrides:
        assert any(map(OVERRIDES[override], cells)) != (f"--set {override} has no" in said)
