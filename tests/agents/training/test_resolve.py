"""One pass resolves the settings: the name decides the method, and no rule asks who set a value."""

import json
import random
import re
from collections import Counter
from pathlib import Path

import pytest

import pz_agents.settings
from pz_agents.algorithms import TRAINERS, load_trainer
from pz_agents.config import has_place, merge_settings, set_nested
from pz_agents.config.origins import flatten_settings
from pz_agents.settings import resolve
from pz_agents.settings.report import list_remarks
from pz_agents.settings.sources import change_settings
from pz_bench.cell import training_settings
from pz_bench.matrix import expand, load_matrix
from pz_envs.errors import ConfigError
from tests.agents.go_explore.test_exploring_rules import Road

LINE, SUMS, ZORK = "pz/NumberLine-v0", "pz/Countdown-v0", "pz/Zork1-v0"
CRATES, HOUSE, QWEN = "pz_bench.word_games:Crates", "pz/ALFWorld-v0", "Qwen/Qwen2.5-7B-Instruct"
HALL = f"{__name__}:Hall"
ALGORITHMS = ("grpo", "raft", "r3l", "ppo", "sft", "priorzero", "priorzero-ppo", "planner")
PROTOCOLS = json.loads(Path(__file__).with_name("protocols.json").read_text())


class Hall(Road):
    default_max_turns = 20


def flatten(settings):
    return {".".join(path): value for path, value in flatten_settings(settings.resolved())}


def list_runs():
    for env in (LINE, SUMS, ZORK, CRATES):
        for algorithm in (*ALGORITHMS, "unizero", "go-explore", "drrn"):
            yield {"algorithm": algorithm, "env": env}
    for algorithm in ALGORITHMS:
        for env, gpus in ((HOUSE, "cpu"), (SUMS, "1x24"), (ZORK, "8x80")):
            yield {"algorithm": algorithm, "env": env, "model": QWEN, "preset_gpus": gpus}


@pytest.mark.parametrize("given", list_runs(), ids=lambda given: " ".join(given.values()))
def test_typing_a_chosen_value_moves_no_other_setting(given):
    settings = resolve(given)
    values = flatten(settings)
    chosen = [name for name in values if settings.origin_of(*name.split(".")).kind == "rule"]
    others = random.Random(str(given)).sample(sorted(values.keys() - {*chosen}), 6)
    for name in (*chosen, *others):
        typed = {}
        set_nested(typed, name, values[name])
        assert flatten(resolve(merge_settings(given, typed))) == values, name


def check_recorded(protocol, runs):
    recorded = dict(PROTOCOLS[protocol])
    shared = recorded.pop("all")
    assert runs.keys() == recorded.keys()
    for name, values in runs.items():
        expected = {key: old for key, old in (shared | recorded[name]).items() if key in values}
        assert {key: values[key] for key in expected} == expected, name


@pytest.mark.parametrize("matrix", ["r3l", "alfworld-rl", "webshop-rl"])
def test_protocol_gets_nothing_from_the_default(matrix):
    runs, counts = {}, Counter()
    for cell in expand(load_matrix(matrix)):
        if cell.trains and cell.seed == 0:
            counts[name := f"{cell.env} {cell.model}"] += 1
            runs[f"{name} #{counts[name]}"] = flatten(training_settings(cell))
    check_recorded(matrix, runs)


@pytest.mark.parametrize("matrix", ["alfworld-react", "alfworld-verl-agent", "tales"])
def test_prompted_protocol_trains_nothing(matrix):
    assert not any(row.train for row in load_matrix(matrix).rows)


def test_paper_gets_nothing_from_the_default():
    given = {"algorithm": "priorzero", "model": "Qwen/Qwen2.5-3B-Instruct"}
    names = [name.split() for name in PROTOCOLS["paper"] if name != "all"]
    runs = {f"{p} {env}": flatten(resolve(given | {"preset": p, "env": env})) for p, env in names}
    check_recorded("paper", runs)


@pytest.mark.parametrize(
    ("given", "algorithm"),
    [
        ({"env": LINE}, "planner"),
        ({"env": ZORK}, "priorzero"),
        ({"env": SUMS}, "grpo"),
        ({"env": LINE, "model": "mini"}, "grpo"),
        ({"preset": "tiny-countdown"}, "grpo"),
    ],
)
def test_missing_algorithm_is_the_best_for_the_game(given, algorithm):
    assert resolve(given).algorithm == algorithm


@pytest.mark.parametrize(
    ("env", "variant", "model"),
    [
        (ZORK, "adventure", "mini-prior"),
        (SUMS, "improve", "mini-countdown"),
        (LINE, "text", "mini"),
    ],
)
def test_priorzero_always_has_a_language_model(env, variant, model):
    settings = resolve({"algorithm": "priorzero", "env": env})
    assert (settings.variant, settings.language.model, settings.warm_start) == (
        variant,
        model,
        None,
    )


@pytest.mark.parametrize(
    ("given", "said"),
    [
        ({"algorithm": "priorzero", "warm_start": {}}, "planner"),
        ({"algorithm": "priorzero", "language": "none"}, "planner"),
        ({"algorithm": "priorzero", "search": "model"}, "planner"),
        ({"algorithm": "unizero", "model": "mini"}, "take priorzero"),
        ({"algorithm": "priorzero", "replay_ratio": 1}, "variant=text has no such setting"),
        ({"algorithm": "unizero", "variant": "improve"}, "no variant `improve`"),
        ({"algorithm": "grpo", "preset": "auto"}, "No preset `auto`"),
    ],
)
def test_setting_of_another_method_is_refused(given, said):
    with pytest.raises(ConfigError, match=said):
        resolve({"env": LINE, **given})


@pytest.mark.parametrize("given", [{"algorithm": name} for name in ALGORITHMS] + [{"model": QWEN}])
def test_steps_change_only_the_length(given):
    usual, short = (flatten(resolve({"env": LINE, **given, **more})) for more in ({}, {"steps": 7}))
    changed = {name for name in usual if usual[name] != short[name]}
    assert changed <= {"steps", "warm_start.steps", "stop_early"}


@pytest.mark.parametrize("algorithm", ["go-explore", "priorzero", "unizero"])
@pytest.mark.parametrize("preset", ["", "adventure"])
@pytest.mark.parametrize(
    ("env", "typed", "turns"),
    [(ZORK, None, 400), (ZORK, 100, 100), (HALL, None, 20), (HALL, 20, 20), (HALL, 21, 21)],
)
def test_no_turn_limit_grows(algorithm, preset, env, typed, turns):
    given = {"algorithm": algorithm, "env": env, "preset": preset, "max_turns": typed}
    settings = resolve({name: value for name, value in given.items() if value})
    assert (settings.max_turns, (settings.frontier or settings.exploring).grow_to) == (turns, 0)


@pytest.mark.parametrize("env", [SUMS, "pz/ScienceWorld-v0"])
def test_gpus_leave_the_games_rules_alone(env):
    assert resolve({"env": env, "model": QWEN, "preset_gpus": "8x80"}).env_kwargs == {}


@pytest.mark.parametrize(("env", "way"), [("-FindNonLivingThing", "whole"), ("", True)])
def test_scienceworld_is_resolved_without_its_engine(env, way, monkeypatch):
    monkeypatch.delattr("pz_envs.scienceworld.env.Simulator")
    assert resolve({"env": f"pz/ScienceWorld{env}-v0", "model": "tiny"}).choose == way


@pytest.mark.parametrize(
    ("algorithm", "values"),
    [
        ("grpo", {"max_turns": 60, "lora_rank": 0, "group_size": 4}),
        ("planner", {"steps": 20, "warm_start": {"steps": 3}}),
    ],
)
@pytest.mark.parametrize("form", [str, float])
def test_whole_number_may_be_text_or_float(algorithm, values, form):
    given = {"algorithm": algorithm, "env": LINE, "model": "tiny"}
    written = json.loads(json.dumps(values), parse_int=form)
    assert resolve(given | written) == resolve(given | values)


@pytest.mark.parametrize("algorithm", ["grpo", "priorzero", "planner"])
def test_game_in_envs_without_a_name_is_refused(algorithm):
    with pytest.raises(ConfigError, match=r"`envs\.0\.env` is missing"):
        resolve({"algorithm": algorithm, "env": LINE, "envs": [{"weight": 2}]})


def test_frozen_prior_warns_of_an_adapter_given_as_a_mapping():
    given = {"algorithm": "priorzero", "env": LINE, "model": "mini", "preset": "cpu"}
    settings = resolve(given | {"language_learner": {"lora_rank": {"r": 4}}})
    assert "ignores `language_learner.lora_rank.r`" in "".join(list_remarks(settings))


def test_stored_run_takes_a_whole_number_as_text():
    saved = resolve({"algorithm": "grpo", "env": LINE})
    assert change_settings(saved, {"eval_episodes": "12"}).eval_episodes == 12


def test_section_of_another_variant_names_the_setting():
    with pytest.raises(ConfigError, match="Here `simulations` is a setting at the top level"):
        resolve({"algorithm": "priorzero", "env": LINE, "search": {"simulations": 4}})


def test_rules_read_only_settings_that_exist():
    """A misspelt one would be None, like a setting of another method."""
    files = Path(pz_agents.settings.__file__).parent.rglob("*.py")
    source = "".join(file.read_text("utf-8") for file in files)
    read = set(re.findall(r'run(?:\[|\.peek\()"([\w.]+)"', source))
    kinds = [load_trainer(name).Settings for name in ("grpo", *TRAINERS)]
    assert "max_turns" in read
    assert [name for name in read if not any(has_place(kind, name) for kind in kinds)] == []
