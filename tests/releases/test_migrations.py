"""Files of earlier formats are read as today's; see each package's ``migrate.py``."""

import copy
import importlib.util
import io
import json
import pickle
from dataclasses import fields
from pathlib import Path
from types import SimpleNamespace

import pytest

from pz_agents import migrate
from pz_agents.migrate import upgrade_observations, upgrade_settings
from pz_agents.sdk.stored_objects import _Unpickler
from pz_agents.settings import resolve
from pz_agents.settings.sources import read_config
from pz_agents.types import Trajectory
from pz_agents.worldmodel.texts import state_text
from pz_envs import Outcome
from pz_envs._formats import FORMAT_KEY

LINE = "pz/NumberLine-v0"


def test_a_run_from_an_old_policy_reads_rooms_as_that_did(tmp_path):
    given = {"algorithm": "unizero", "env": LINE, "preset": "exploring"}
    stored = resolve(given, "a test").resolved()
    del stored["old_rooms"]
    (tmp_path / "config.json").write_text(json.dumps({**stored, FORMAT_KEY: 6}))
    (tmp_path / "policy").mkdir()
    assert resolve(given, "a test", from_run=tmp_path).old_rooms


@pytest.mark.parametrize(
    ("kind", "added", "default"),
    [
        (Trajectory, "cut_by_game", False),
        (Outcome, "truncated", False),
    ],
)
def test_pickled_record_gains_the_new_fields(kind, added, default):
    names = [field.name for field in fields(kind)]
    result = kind.__new__(kind)
    result.__setstate__(names[: names.index(added)])
    assert getattr(result, added) == default
    assert all(hasattr(result, name) for name in names)


R3L = {"reflector": "model", "reflection_tokens": 1024}
DISTILL = {"teacher_model": "tiny", "clip_low": 0.2}


@pytest.mark.parametrize(
    ("version", "stored", "today"),
    [
        (
            None,
            {"schedule": "plateau", "plateau_patience": 3, "kl_target": 0.01, "kl_horizon": 50},
            {"schedule": 3, "kl_target": [0.01, 50]},
        ),
        (None, {"learner": {"loss": {"discount": 0.9}}}, {"learner": {"discount": 0.9}}),
        (
            None,
            {"language": {"kind": "score", "reasoning": True}},
            {"language": {"kind": "reason"}},
        ),
        (
            None,
            {"algorithm": "priorzero-ppo", "engine_seconds": 9, "use_llm_prior_in_mcts": False},
            {"algorithm": "priorzero-ppo", "worker_seconds": 9, "root": {"mode": "off"}},
        ),
        (None, {"options": {"clipped": False}}, {"options": {"surrogate": "reinforce"}}),
        (None, {"options": {"dynamic_sampling": False}}, {"options": {"max_rounds": 1}}),
        (
            None,
            {"options": R3L | {"meta": "off", "meta_weight": 0.1}},
            {"options": R3L | {"meta_weight": 0.0, "outcome": "report"}},
        ),
        (4, {"options": DISTILL}, {"options": DISTILL | {"divergence": "sampled"}}),
        (
            12,
            {"options": R3L | {"defaults": "released", "outcome": "game"}},
            {"options": R3L | {"outcome": "game"}},
        ),
        (12, {"options": {"overlong_limit": 10**9}}, {"options": {"overlong_factor": 0.0}}),
        (
            12,
            {"agent": "pz_agents.explore:Explorer"},
            {"agent": "pz_agents.baselines.explore:Explorer"},
        ),
        (12, {"inherit_heads": False, "tuning": {"seek_wins": True}}, {"tuning": {}}),
    ],
)
def test_stored_settings_get_todays_names(version, stored, today):
    before = copy.deepcopy(stored)
    assert upgrade_settings(stored, version) == today
    assert stored == before
    assert upgrade_settings(today, version) == today


def test_old_config_starts_a_new_run(tmp_path):
    today = resolve({"algorithm": "r3l", "env": LINE}, "a test").resolved()
    stored = today | {FORMAT_KEY: 12, "options": today["options"] | {"defaults": "released"}}
    (path := tmp_path / "config.json").write_text(json.dumps(stored))
    assert resolve(read_config(path), "a test").resolved() == today | {"preset": "none"}


@pytest.mark.parametrize("instruction", [None, "Win."])
def test_replay_without_observations_gets_them_from_its_states(instruction):
    state = state_text("Win.\nA hall." if instruction else "A hall.", ["north"])
    assert upgrade_observations([state], instruction) == ("A hall.",)


@pytest.mark.parametrize("name", ["_is_list", "_union_members", "_read_annotation"])
def test_names_that_a_stored_settings_class_refers_to_stay(name):
    assert callable(pickle.loads(f"cpz_agents.config\n{name}\n.".encode()))


def test_caches_of_a_pickled_model_of_format_13_load():
    caches = (
        b"\x80\x02cpz_agents.models.transformers.prefixes\nPrefixCache\n)\x81}V_prefixes\n"
        b"cpz_agents.models.network.conversations\nConversations\n)\x81}V_size\nK\x00sbsb."
    )
    assert _Unpickler(io.BytesIO(caches), {}).load()._prefixes._size == 0


def test_moved_modules_exist_only_under_their_new_names():
    package = Path(migrate.__file__).parent
    for old, new in migrate._MOVED_MODULES.items():
        assert importlib.util.find_spec(f"pz_agents.{new}"), new
        path = package / old.replace(".", "/")
        assert not path.with_suffix(".py").exists(), old
        assert not (path / "__init__.py").exists(), old


@pytest.mark.parametrize(
    "old", [*migrate._MOVED_NAMES, "unizero.trained_agent:TrainedAgent._actor_of"]
)
def test_pickle_finds_a_moved_class(old):
    module, name = f"pz_agents.{old}".split(":")
    data = pickle.PROTO + b"\x04" + f"c{module}\n{name}\n.".encode()
    assert callable(_Unpickler(io.BytesIO(data), {}).load())


def test_settings_of_format_14_get_the_moved_modules():
    stored = {"targets": "pz_agents.priorzero.targets:visit_target"}
    assert upgrade_settings(stored, 14) == {
        "targets": "pz_agents.priors.training.targets:visit_target"
    }


@pytest.mark.parametrize(
    ("stored", "prior", "is_alone"),
    [
        ({"_mode": "both", "_prior": "model"}, "model", False),
        ({"_mode": "prior", "_prior": None, "text_prior": "head"}, "head", True),
        ({"_mode": "both", "_must_search": False}, "warm", True),
        ({"_mode": "both", "_must_search": True}, "warm", False),
        ({"_mode": "both", "_must_search": False, "_model_prior": "taught"}, "taught", False),
    ],
)
def test_pickled_planner_agent_keeps_its_player(stored, prior, is_alone):
    if "_must_search" in stored:
        stored = stored | {"_warm_policy": SimpleNamespace(plays_alone=True)}
    values = migrate.upgrade_planner_agent(stored, lambda policy: "warm")
    assert (values["_prior"], values["_is_alone"]) == (prior, is_alone)
    assert migrate.upgrade_planner_agent(values, None) == values


@pytest.mark.parametrize(
    ("prior", "is_alone", "mode"), [("p", False, "both"), ("p", True, "llm"), (None, False, "wm")]
)
def test_pickled_latent_agent_keeps_its_mode_and_proposals(prior, is_alone, mode):
    stored = {"_prior": prior, "_alone": is_alone, "_writer": "w", "_run": "r", "_memory": "m"}
    values = migrate.upgrade_latent_agent(stored, lambda *parts, proposed: (*parts, proposed))
    assert (values["_mode"], values["_guide"]) == (mode, ("r", "w", "m"))
    assert migrate.upgrade_latent_agent(values, None) == values
