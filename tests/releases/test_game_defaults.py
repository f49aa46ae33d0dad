"""Runs and cells of format 12 keep the tasks that their games played by default."""

import json

import pytest

from pz_agents.migrate import upgrade_settings
from pz_agents.policy_records.play import FILE, read_player_record
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.policy_records.trained_tasks import task_key, write_trained
from pz_agents.training._run_files import read_config_json
from pz_bench import store
from pz_bench.cell import CellSpec, cell_id, identity
from pz_bench.cell.given import list_given, list_inputs
from pz_bench.cell.ids import DEFAULT_TASKS
from pz_bench.runner.lookup import Lookup
from pz_envs._formats import FORMAT_KEY

SOKOBAN, SHOP = "pz/Sokoban-v0", "pz/WebShop-v0"
every_game = pytest.mark.parametrize(
    ("env", "given", "added"),
    [
        (SOKOBAN, {"size": 6}, {"split_by": "position"}),
        (SHOP, {}, {"source": "builtin"}),
        (SHOP, {"source": "products_1000"}, {"goals": "human"}),
    ],
)


@every_game
def test_run_keeps_its_tasks(env, given, added):
    game = {"env": env, "env_kwargs": given}
    assert upgrade_settings(game, 12)["env_kwargs"] == given | added
    mixture = {"env": "pz/NumberLine-v0", "envs": [game]}
    assert upgrade_settings(mixture, 12)["envs"][0]["env_kwargs"] == given | added
    assert upgrade_settings(game, 13) == game


@every_game
def test_policy_keeps_its_tasks(env, given, added, tmp_path):
    record = {FORMAT_KEY: 12, "environments": {env: {"env_kwargs": given}}}
    (tmp_path / FILE).write_text(json.dumps(record))
    assert read_player_record(str(tmp_path)).in_env(env).env_kwargs == given | added


@pytest.mark.parametrize(
    ("game", "arguments"),
    [("pick_and_place_simple-generated-00007/train", {"source": "generated"}), ("task/trial", {})],
)
def test_run_keeps_the_households_that_it_trained_on(game, arguments, tmp_path):
    env = "pz/ALFWorld-v0"
    settings = {FORMAT_KEY: 12, "algorithm": "grpo", "env": env, "env_kwargs": {}}
    (tmp_path / "config.json").write_text(json.dumps(settings))
    write_trained(tmp_path, [task_key(env, f"alfworld/train/{game}", "")])
    assert read_config_json(tmp_path / "config.json")["env_kwargs"] == arguments
    assert read_run_settings(tmp_path)["env_kwargs"] == arguments


def store_old_cell(runs, spec):
    """Store a finished cell as format 12 did, and return its id."""
    parts = {name: part for name, part in identity(spec).items() if name != DEFAULT_TASKS}
    path = store.create_cell(runs, spec, parts) / store.CELL
    values = json.loads(path.read_text()) | {FORMAT_KEY: 12, "status": "done", "release": "0.12.0"}
    values |= {"given": list_given(spec, parts), "inputs": list_inputs(spec, parts)}
    path.write_text(json.dumps(values))
    return cell_id(parts)


@pytest.mark.parametrize(
    ("env", "added"),
    [
        (SOKOBAN, {"split_by": "position"}),
        (SHOP, {"source": "builtin"}),
        ("pz/ALFWorld-v0", {"source": "generated"}),
    ],
)
def test_cell_is_found_only_by_the_tasks_that_it_played(env, added, tmp_path):
    plain = CellSpec(algorithm="random", env=env)
    old = store_old_cell(tmp_path, plain)
    assert store.read_cell(tmp_path / old).spec.env_kwargs == added
    assert cell_id(Lookup(tmp_path).find(plain).parts) != old
    found = Lookup(tmp_path).find(CellSpec(algorithm="random", env=env, env_kwargs=added))
    assert (cell_id(found.parts), found.other_defaults) == (old, "")
