"""An algorithm's state and an agent's memory: in checkpoints, in workers and in matrices."""

import json
import logging

import pytest
from stopping import check_resuming

import pz_agents
import pz_bench
from pz_agents.errors import AgentError, AlgorithmError
from pz_agents.llm_rl.modes import explore, train_both
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of, train

pytest.importorskip("trl", reason="needs pz-agents[train]")

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_plots")]

CURRICULUM = """
from dataclasses import replace
from pz_agents.algorithms import Credit, grpo
from pz_agents.algorithms.rows import rows_with
from pz_agents.rollout import single


class Level:
    seeds = []

    def learn(self, trajectories):
        self.seeds += [item.env_seed for item in trajectories[:1]]
        return {"level": len(self.seeds) - 1}

    def save(self, folder):
        (folder / "deep").mkdir()
        (folder / "deep/seeds").write_text(" ".join(map(str, self.seeds)))

    def load(self, folder):
        self.seeds += map(int, (folder / "deep/seeds").read_text().split())


def program(context, tasks):
    notes = {"level": len(context.state.seeds), "step": context.step}
    tasks = [replace(task, env_seed=task.env_seed + sum(context.state.seeds) % 7) for task in tasks]
    for item in single(context, tasks):
        yield replace(item, steps=tuple(replace(s, notes=s.notes | notes) for s in item.steps))


def credit(trajectories, options, context):
    notes = [item.steps[0].notes for item in trajectories]
    (played,) = {(note["level"], note["step"]) for note in notes}
    assert played == (len(context.state.seeds), context.step)
    advantages = [SCALE * (item.attempt - 0.5) for item in trajectories]
    rows = rows_with(trajectories, advantages) if SCALE else []
    return Credit(rows, {"played": played[0]})


SCALE = 1
MINE = grpo.GRPO._replace(program=program, credit=credit, state=Level)
"""

LOSING = """
class Losing(Noting):
    def learn(self, trajectories):
        self.lost = 1

class Caching(Losing):
    cache_attributes = ("lost",)
"""

NOTING = """
from dataclasses import replace
from pz_agents.prompting import ZeroShot


class Noting(ZeroShot):
    def __init__(self, model, **options):
        super().__init__(model, max_new_tokens=6, **options)
        self.batches = self.turns = 0

    def act(self, turns):
        self.turns += len(turns)
        notes = {"batches": self.batches, "turns": self.turns}
        return [replace(action, notes=notes) for action in super().act(turns)]

    def learn(self, trajectories):
        (played,) = {item.steps[0].notes.get("batches", -1) for item in trajectories}
        self.batches += 1
        return {"played": played}

    def save(self, folder):
        (folder / "batches").write_text(str(self.batches))

    def load(self, folder):
        self.batches = int((folder / "batches").read_text())


def metrics(episodes):
    turns = [step.notes["turns"] - n for item in episodes for n, step in enumerate(item.steps)]
    return {"batches": episodes[0].steps[0].notes["batches"], "shared": max(turns) - 1}
"""


@pytest.fixture
def settings(micro, tmp_path):
    (tmp_path / "mine.py").write_text(CURRICULUM)
    (tmp_path / "noting.py").write_text(NOTING)

    def make(**changes):
        values = {
            "preset": "none",
            "algorithm": f"{tmp_path}/mine.py:MINE",
            "env": "pz/NumberLine-v0",
            "model": str(micro),
            "steps": 3,
            "groups_per_step": 2,
            "group_size": 2,
            "max_turns": 2,
            "max_new_tokens": 6,
            "save_every": 1,
            "learning_rate": 1e-3,
        }
        return settings_of(values | changes, __name__)

    return make


def column(run, name):
    return [line.get(name) for line in read_metrics(run / "metrics.jsonl")]


def read_state(run):
    return (sorted(run.glob("checkpoints/step_*"))[-1] / "state/deep/seeds").read_text()


@pytest.mark.quick
def test_state_resumes_to_the_same_bytes(settings, tmp_path):
    check_resuming(settings(agent=f"{tmp_path}/noting.py:Noting"), tmp_path, stop=2)
    for name in ("played", "state/level", "agent/played"):
        assert column(tmp_path / "cut", name) == [0, 1, 2]
    assert read_state(tmp_path / "cut") == read_state(tmp_path / "straight")


def test_workers_play_with_the_logged_state(settings, tmp_path, runtime_name):
    # Without rows the weights keep their version, and the state must travel all the same.
    (tmp_path / "mine.py").write_text(CURRICULUM.replace("SCALE = 1", "SCALE = 0"))
    chosen = settings(agent=f"{tmp_path}/noting.py:Noting", workers=2, runtime=runtime_name)
    train_both(chosen, tmp_path / "run")
    assert column(tmp_path / "run", "version") == [0, 0, 0]
    for name in ("played", "state/level", "agent/played"):
        assert column(tmp_path / "run", name) == [0, 1, 2]


def test_trl_ranks_play_with_the_logged_state(settings, tmp_path):
    given = {"agent": f"{tmp_path}/noting.py:Noting", "backend": "trl"}
    train(settings(**given, steps=1), tmp_path / "run")
    train(settings(**given, learner_ranks=2), tmp_path / "run")
    for name in ("played", "state/level", "agent/played"):
        assert column(tmp_path / "run", name) == [0, 1, 2]


def test_explorer_plays_with_the_logged_state(settings, tmp_path):
    def wait(ready, needed):
        explore(settings(), tmp_path / "run", goes_on=iter([True, True, False]).__next__)

    train(settings(), tmp_path / "run", wait=wait)
    assert column(tmp_path / "run", "played") == [0, 1, 2]


def test_seeds_of_a_matrix_share_no_state(settings, micro, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    small = {"steps": 2, "groups_per_step": 2, "group_size": 2, "max_new_tokens": 6}
    row = {"algorithms": ["./mine.py:MINE"], "environments": ["pz/NumberLine-v0"]}
    defaults = {"episodes": 2, "max_turns": 2, "train": small}
    rows = [{**row, "models": [str(micro)]}]
    pz_bench.run({"name": "state", "seeds": [0, 1], "defaults": defaults, "rows": rows})
    runs = list(tmp_path.glob("runs/*/train"))
    assert [column(run, "played") for run in runs] == [[0, 1], [0, 1]]


def test_failed_learn_keeps_the_last_state(settings, tmp_path):
    failing = CURRICULUM.replace('        return {"level"', "        assert len(self.seeds) < 3\n&")
    (tmp_path / "mine.py").write_text(failing.replace("&", '        return {"level"'))
    with pytest.raises(AgentError, match=r"learn\(\) of the state Level .*mine.py"):
        train(settings(save_every=3), tmp_path / "run")
    assert len(read_state(tmp_path / "run").split()) == 2


def test_run_refuses_a_lost_attribute(settings, tmp_path):
    lossy = CURRICULUM.replace(
        "        self.seeds += [", "        self.lost = 1\n        self.seeds += ["
    )
    (tmp_path / "mine.py").write_text(lossy)
    with pytest.raises(AlgorithmError, match="the state Level: `learn` changed `lost`"):
        train(settings(steps=1), tmp_path / "run")


def test_run_refuses_what_an_agent_does_not_save_unless_it_is_a_cache(settings, tmp_path):
    (tmp_path / "noting.py").write_text(NOTING + LOSING)
    with pytest.raises(AgentError, match="Losing: `learn` changed `lost`"):
        train(settings(agent=f"{tmp_path}/noting.py:Losing", steps=1), tmp_path / "lost")
    train(settings(agent=f"{tmp_path}/noting.py:Caching", steps=1), tmp_path / "run")
    assert column(tmp_path / "run", "step") == [1]


@pytest.mark.parametrize("algorithm", ["grpo", "sft"])
def test_memory_is_frozen_in_evaluation(settings, tmp_path, algorithm):
    agent, metrics = f"{tmp_path}/noting.py:Noting", f"{tmp_path}/noting.py:metrics"
    chosen = settings(
        algorithm=algorithm, agent=agent, steps=2, eval_episodes=3, eval_metrics=metrics
    )
    policy = train(chosen, tmp_path / "run")
    assert column(tmp_path / "run", "eval_batches") == [1, 2]
    assert column(tmp_path / "run", "eval_shared") == [0, 0]

    player = pz_agents.load_agent(agent, model=pz_agents.load_model(str(policy.parent)))
    played = pz_agents.play_held_out(player, "pz/NumberLine-v0", range(2))
    assert [item.steps[0].notes for item in played] == [{"batches": 2, "turns": 1}] * 2


@pytest.mark.parametrize("workers", [0, 1])
def test_memory_learns_from_admissible_commands(settings, tmp_path, workers):
    counted = '"played": len(trajectories[0].steps[0].admissible_commands)'
    (tmp_path / "noting.py").write_text(NOTING.replace('"played": played', counted))
    train(settings(agent=f"{tmp_path}/noting.py:Noting", steps=1, workers=workers), tmp_path / "r")
    assert column(tmp_path / "r", "agent/played") == [2]


@pytest.mark.parametrize(
    "method",
    [
        "save(self, path):\n        path.write_text('')",
        "load(self, path):\n        path.read_text()",
        "learn(self):\n        pass",
    ],
)
def test_methods_of_another_purpose_are_not_called(settings, tmp_path, caplog, method):
    agent = NOTING.replace("folder", "path").partition("def metrics")[0]
    (tmp_path / "noting.py").write_text(f"{agent}    def {method}")
    train(settings(agent=f"{tmp_path}/noting.py:Noting", steps=1), tmp_path / "run")
    assert column(tmp_path / "run", "agent/played") == [None]
    assert "so only its model is trained" in caplog.text


def test_failed_save_of_a_memory_is_an_error(settings, tmp_path):
    (tmp_path / "noting.py").write_text(NOTING.replace("str(self.batches)", "self.batches"))
    with pytest.raises(AgentError, match=r"save\(\) of .* raised"):
        train(settings(agent=f"{tmp_path}/noting.py:Noting", steps=1), tmp_path / "run")


def test_next_run_starts_with_the_policys_memory(settings, tmp_path):
    agent = f"{tmp_path}/noting.py:Noting"
    policy = train(settings(agent=agent, steps=1), tmp_path / "first")
    train(settings(agent=agent, steps=1, model=str(policy)), tmp_path / "next")
    assert column(tmp_path / "next", "agent/played") == [1]
    assert column(tmp_path / "next", "played") == [0]


@pytest.mark.parametrize("choose", [True, "whole"])
def test_subclass_gets_choose_through_its_options(settings, tmp_path, choose):
    chosen = settings(agent=f"{tmp_path}/noting.py:Noting", steps=1, choose=choose, temperature=0.5)
    policy = train(chosen, tmp_path / "run")
    assert json.loads((policy / "pz_play.json").read_text())["choose"] == choose
    assert column(tmp_path / "run", "invalid_actions") == [0]
    assert column(tmp_path / "run", "engine_gap")[0] < 1e-3


def test_subclass_that_sets_choose_itself_still_trains(settings, tmp_path, caplog):
    (tmp_path / "noting.py").write_text(NOTING.replace("max_new_tokens=6,", "choose=True,"))
    with caplog.at_level(logging.WARNING):
        train(
            settings(agent=f"{tmp_path}/noting.py:Noting", steps=1, choose=True), tmp_path / "run"
        )
    assert "does not get `choose`" in caplog.text
    assert column(tmp_path / "run", "invalid_actions") == [0]
