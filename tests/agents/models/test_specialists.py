"""The bundled models for one game."""

import shutil

import pytest

from pz_agents.models import find_recipe_model, model_folder, model_identity
from pz_agents.models._specs import SPECIALISTS
from pz_agents.policy_records.play import read_play_record
from pz_agents.policy_records.trained_tasks import read_trained
from pz_agents.pretraining._recipe import Recipe


@pytest.mark.parametrize("name", SPECIALISTS)
def test_specialist_is_a_small_build_of_its_recipe(name):
    folder, kept = model_folder(name), find_recipe_model(f"recipe:{SPECIALISTS[name]}")
    built = Recipe.model_validate_json((folder / "recipe.json").read_text())
    assert built == kept.recipe.model_copy(update={"trial_episodes": 0})
    assert sum(path.stat().st_size for path in folder.iterdir()) < 5e6
    assert read_play_record(name) == kept.record
    assert read_trained(name)
    assert model_identity(name) != kept.identity


def test_users_folder_keeps_a_specialists_name(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shutil.copytree(model_folder("tiny"), "mini-math")
    assert model_folder("mini-math").resolve() == tmp_path.resolve() / "mini-math"
    assert model_identity("mini-math") == model_identity("./mini-math")
    assert not read_play_record("mini-math").environments
