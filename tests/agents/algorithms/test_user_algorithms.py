"""An algorithm in a user's file trains as a built-in one does, wherever it is named."""

import json
import shutil
from pathlib import Path

import pytest

from pz_agents.algorithms import (
    grpo,
    imitates,
    is_algorithm,
    load_algorithm,
    name_algorithm,
    pin_algorithm,
)
from pz_agents.errors import WrongAgentError
from pz_agents.llm_rl.modes import train_both
from pz_agents.sdk.loading import complete_name, load_agent
from pz_agents.settings import resolve
from pz_agents.settings.sources import read_settings
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of
from pz_agents.tune import trial_settings
from pz_envs.catalog import load_object
from pz_envs.errors import ConfigError, PzError

MINE = """
from dataclasses import replace
from pz_agents.algorithms import Credit, grpo
from pz_agents.algorithms.grpo import GRPO
from pz_agents.algorithms.losses import Loss

class Options(grpo.Options):
    bonus: float = 1.0

def credit(trajectories, options):
    paid = [replace(t, reward=options.bonus * t.attempt) for t in trajectories]
    return Credit(grpo.credit(paid, options).rows, {"bonus": options.bonus})

def loss(tokens, options):
    return Loss(options.bonus * grpo.loss(tokens, options).value, {"zero": 0.0})

MINE = GRPO._replace(credit=credit, loss=loss, defaults=Options())
"""
SMALL = {
    **{"env": "pz/NumberLine-v0", "steps": 2, "groups_per_step": 2, "group_size": 2},
    **{"max_turns": 1, "max_new_tokens": 4, "learning_rate": 1e-2, "options": {"bonus": 2}},
    "verdict_episodes": 0,
}


@pytest.fixture(autouse=True)
def file(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    Path("mine.py").write_text(MINE)
    return Path("mine.py").resolve()


def small(micro, **changes):
    return settings_of({**SMALL, "algorithm": "./mine.py:MINE", "model": str(micro), **changes}, "")


def weights(run):
    return (Path(run) / "policy/model.safetensors").read_bytes()


def test_it_trains_with_its_options_and_resumes_from_another_folder(micro, file, monkeypatch):
    whole, cut = file.with_name("whole"), file.with_name("cut")
    train_both(small(micro), whole)
    train_both(small(micro, steps=1), cut)
    first = weights(cut)
    monkeypatch.chdir(file.parents[1])
    train_both(read_settings(cut).model_copy(update={"steps": 2}), cut)
    assert first != weights(cut) == weights(whole)
    line = read_metrics(cut / "metrics.jsonl")[-1]
    assert [line[key] for key in ("bonus", "zero", "groups", "usable_groups")] == [2, 0, 2, 2]

    moved = Path(shutil.move(file.parent, file.parents[1] / "moved"))
    monkeypatch.chdir(moved)
    train_both(small(micro, steps=3), Path("cut"))
    assert json.loads(Path("cut/config.json").read_text())["algorithm"] == f"{moved}/mine.py:MINE"


def test_a_run_from_another_run_resumes_after_its_project_has_moved(micro, file, monkeypatch):
    train_both(small(micro, steps=1), Path("runs/first"))

    def second(steps):
        given = {**SMALL, "algorithm": "./mine.py:MINE", "steps": steps}
        return resolve(given, from_run=Path("runs/first"))

    train_both(second(1), Path("runs/second"))
    moved = Path(shutil.move(file.parent, file.parents[1] / "moved"))
    monkeypatch.chdir(moved)
    stored = read_settings(Path("runs/second"))
    assert stored.algorithm == f"{moved}/mine.py:MINE"
    assert stored.model == f"{moved}/runs/first/policy"
    train_both(second(2), Path("runs/second"))
    assert read_metrics(Path("runs/second/metrics.jsonl"))[-1]["step"] == 2
    with pytest.raises(ConfigError, match="`model` was"):
        train_both(second(3).model_copy(update={"model": str(micro)}), Path("runs/second"))


@pytest.mark.sweep
def test_workers_and_ranks_load_it(micro):
    train_both(small(micro, steps=1), Path("alone"))
    train_both(small(micro, steps=1, workers=1, learner_ranks=2), Path("spread"))
    alone, spread = (read_metrics(Path(run, "metrics.jsonl"))[0] for run in ("alone", "spread"))
    assert spread["grad_norm"] == pytest.approx(alone["grad_norm"], rel=1e-3)
    assert spread["grad_norm"] > 0


def test_a_file_a_module_and_an_object_name_the_same_algorithm(file, micro, monkeypatch):
    name = f"{file}:MINE"
    for given in ("mine.py:MINE", "./mine.py", load_object(name)):
        assert small(micro, algorithm=given).algorithm == name
    assert complete_name("./mine.py") == "./mine.py:MINE"
    assert name_algorithm(grpo.RLOO) == "rloo"
    Path("my_lab").mkdir()
    shutil.copy(file, "my_lab")
    monkeypatch.syspath_prepend(file.parent)
    assert small(micro, algorithm="my_lab.mine:MINE").resolved()["options"]["bonus"] == 2


def test_it_is_told_from_agents(file):
    assert is_algorithm("./mine.py:MINE")
    others = ("./mine.py:credit", "./gone.py:MINE", "external:cat", "random", "unizero")
    assert not any(map(is_algorithm, others))
    with pytest.raises(WrongAgentError, match="is an algorithm, not an agent"):
        load_agent("./mine.py")


def test_a_search_draws_its_options():
    base = {**SMALL, "algorithm": "./mine.py:MINE"}
    assert trial_settings(base, {"options.bonus": 3}).resolved()["options"]["bonus"] == 3
    with pytest.raises(ConfigError, match="Did you mean `bonus`"):
        trial_settings(base, {"options.bonsu": 3})
    with pytest.raises(ConfigError, match=r"Did you mean `options\.bonus`\?"):
        trial_settings(base, {"bonus": 3})


@pytest.mark.parametrize("base", ["grpo", "dapo", "ppo", "sft"])
def test_a_variant_gets_the_presets_of_the_algorithm_that_it_changes(file, base):
    file.write_text(
        f"from pz_agents.algorithms import grpo, {base}\n"
        f"MINE = {base}.{base.upper()}._replace(loss=lambda t, options: grpo.loss(t, options))\n"
    )
    mine = dict(resolve({"algorithm": "./mine.py:MINE", "env": SMALL["env"]}))
    assert {**mine, "algorithm": base} == dict(resolve({"algorithm": base, "env": SMALL["env"]}))
    assert imitates("./mine.py:MINE") == (base == "sft")


def test_an_edit_counts_after_the_run_and_not_during_it(file):
    name = name_algorithm("./mine.py")
    with pin_algorithm(name):
        file.write_text(MINE + "half a line (")
        assert load_algorithm(name).defaults.bonus == 1
    with pytest.raises(PzError, match=r"mine\.py could not be loaded: line 18"):
        load_algorithm(name)
    file.write_text(MINE.replace("1.0", "5.0"))
    assert load_algorithm(name).defaults.bonus == 5


@pytest.mark.parametrize(
    ("name", "line", "message"),
    [
        ("./mine.py:MIME", "", "Did you mean `MINE`. Its algorithms: MINE$"),
        ("./mine.py:credit", "", "is a function, not an Algorithm"),
        ("./mien.py:MINE", "", r"Did you mean `mine\.py`"),
        ("./mine.py", "B = MINE._replace()", "Name the algorithm.* has MINE, B$"),
        ("./mine.py:B", "B = MINE._replace(defaults=Options)", r"defaults=Options\(\)"),
        ("./mine.py:B", "B = MINE._replace(loss=lambda t: t)", r"loss\(tokens, options\)"),
        ("./mine.py:B", "B = MINE._replace(credit=None)", r"credit\(trajectories, options\)"),
        ("./mine.py:B", "class B:\n    def act(self, turns): ...", "is an agent.* --agent "),
    ],
)
def test_what_is_no_algorithm_is_refused_with_the_cause(file, name, line, message):
    file.write_text(MINE + line)
    with pytest.raises(ConfigError, match=message):
        load_algorithm(name)
