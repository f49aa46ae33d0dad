"""The trainer `learn`: an agent's own learning, frozen and judged."""

import json
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from typer.testing import CliRunner

from pz_agents import train
from pz_agents.cli import app
from pz_agents.errors import AgentError, LimitReachedError
from pz_agents.experience.own_examples import rank_by_likeness
from pz_agents.models.paid_replies import find_replies_folder
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.sdk import load_agent
from pz_agents.training import checkpoint, run
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of
from pz_agents.training.spending import read_bill
from pz_bench.commands.scaffold import write_agent
from pz_envs.errors import ConfigError
from tests.support.learning_agents import AGENTS
from tests.support.strict_server import StrictServer

VAULT = {"algorithm": "learn", "env": "pz/Vault-v0", "steps": 6, "verdict_episodes": 32}


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch, no_plots):
    monkeypatch.chdir(tmp_path)
    # Forks are slow, and test_copies.py covers them.
    monkeypatch.setattr("pz_agents.sdk.sharing.dry_run", lambda work, seconds: None)
    Path("mine.py").write_text(AGENTS)


def saved(folder):
    return json.loads(Path(folder, "policy/agent/state.json").read_text())


def play(folder, concurrency):
    played = play_held_out(load_agent(folder), "pz/Vault-v0", 66, concurrency=concurrency)
    return {e.key: (e.success, [step.action for step in e.steps]) for e in played}


def test_a_trained_agent_wins_and_concurrency_changes_no_episode(seed, expect):
    for concurrency in (1, 66):
        given = {"concurrency": concurrency, "out": f"run{concurrency}", "seed": seed}
        verdict = train(**VAULT, agent="./mine.py:Learning", **given).verdict
    assert saved("run1") == saved("run66")
    assert verdict.learned
    expect(verdict.comparisons[0].before["success"].mean, "<", 0.1)
    assert verdict.comparisons[0].trained_tasks == 0
    assert play("run1", 1) == play("run1", 66)
    expect(sum(won for won, _ in play("run1", 66).values()), ">=", 0.95 * 66)
    assert read_metrics(Path("run1/metrics.jsonl"))[-1]["agent/doors"] == 8


def test_what_an_agent_notes_or_writes_in_play_reaches_no_other_episode():
    train(**VAULT, agent="./mine.py:Cheating", out="run")
    assert saved("run")["keys"] == {}
    assert play("run", 1) == play("run", 66)
    assert sum(won for won, _ in play("run", 1).values()) <= 2
    assert not checkpoint.problems(Path("run/policy"))


@pytest.mark.slow
def test_a_killed_run_ends_as_one_that_was_not():
    given = VAULT | {"agent": "./mine.py:Learning", "save_every": 2}
    Path("kill").touch()
    code = f"import pz_agents; pz_agents.train(**{given!r}, out='killed')"
    assert subprocess.run([sys.executable, "-c", code]).returncode == -signal.SIGKILL
    assert checkpoint.last_step(Path("killed")) == 2
    Path("kill").unlink()
    assert str(train(**given, out="killed").verdict) == str(train(**given, out="whole").verdict)
    assert saved("killed") == saved("whole")
    assert Path("killed/metrics.jsonl").read_text() == Path("whole/metrics.jsonl").read_text()


def test_an_error_in_learn_names_its_line_and_keeps_the_last_whole_step():
    given = VAULT | {"agent": "./mine.py:Learning", "save_every": 5, "verdict_episodes": 0}
    Path("fail").touch()
    line = AGENTS.splitlines().index('            raise KeyError("no notes")') + 1
    with pytest.raises(AgentError, match=rf"learn\(\).*no notes.*mine.py, line {line}") as caught:
        train(**given, out="run")
    assert "Fix it, then repeat" in str(caught.value)
    assert "Step 3 is saved" in caught.value.__notes__[0]
    Path("fail").unlink()
    train(**given, out="run")
    train(**given, out="whole")
    assert saved("run") == saved("whole")


def test_an_agent_without_the_methods_is_refused():
    with pytest.raises(ConfigError, match=r"needs the method learn\(self, trajectories\)"):
        train(**VAULT, agent="./mine.py:Memo", out="run")


def test_validation_tasks_are_neither_trained_on_nor_reported():
    given = {"eval_episodes": 8, "save_every": 6, "episodes_per_step": 40, "verdict_episodes": 66}
    train(**VAULT | given, agent="./mine.py:Learning", out="run", eval_metrics="./mine.py:note")
    validated = set(Path("validated.txt").read_text().split())
    tested = {e.task_id for e in play_held_out(load_agent("run"), "pz/Vault-v0", 66)}
    assert len(validated) == 8
    assert validated.isdisjoint({*tested, *(task for task, _ in saved("run")["seen"])})
    assert read_metrics(Path("run/metrics.jsonl"))[-1]["eval_success"] == 1


def test_a_run_starts_from_another_and_the_commands_play_it():
    train(**VAULT, agent="./mine.py:Learning", out="first")
    words = "train --algorithm learn --from first --steps 1 --out second --set verdict_episodes=8"
    result = CliRunner().invoke(app, words.split(), catch_exceptions=False)
    assert "there was nothing to learn" in result.output
    assert "pz-bench run -a ./second" in result.output
    result = CliRunner().invoke(app, ["eval", "--agent", "second"], catch_exceptions=False)
    assert "Won 100.0 %" in result.output
    result = CliRunner().invoke(app, ["episodes", "second", "--last", "1"], catch_exceptions=False)
    assert json.loads(result.stdout)["final_observation"] == "The vault opens."


def test_eval_warns_of_an_agent_that_changes():
    words = "eval --agent ./mine.py:Memo --env pz/Vault-v0 -n 30"
    output = CliRunner().invoke(app, words.split()).output
    assert output.index("Won ") < output.index("the agent changed while")


def test_code_that_came_with_a_run_is_run_only_on_request():
    Path("run").mkdir()
    Path("mine.py").rename("run/mine.py")
    run.train(settings_of(VAULT | {"steps": 1, "agent": "run/mine.py:Learning"}), Path("run"))
    with pytest.raises(AgentError, match="only on request"):
        load_agent("run")
    assert load_agent("run", kwargs={"agent": "run/mine.py:Learning"})


@pytest.mark.slow
@pytest.mark.parametrize("runs", [20, pytest.param(100, marks=pytest.mark.sweep)])
def test_a_placebo_is_seldom_called_learned(record_property, runs):
    given = VAULT | {"agent": "./mine.py:Placebo", "steps": 1, "episodes_per_step": 2}
    verdicts = [
        run.train(settings_of(given | {"seed": s, "verdict_episodes": 32}), Path(f"{s}")).verdict
        for s in range(runs)
    ]
    gains = [
        v.metrics()["verdict/after_success"] - v.metrics()["verdict/before_success"]
        for v in verdicts
    ]
    assert min(gains) < -0.1 < 0.1 < max(gains)  # its luck does change
    record_property("learned", learned := sum(verdict.learned for verdict in verdicts))
    assert learned <= runs / 10


def test_learning_through_an_api_stops_at_its_limit_and_pays_nothing_twice():
    write_agent("notes", Path(), with_model=True, learning=True)
    given = {"algorithm": "learn", "env": "pz/NumberLine-v0", "agent": "notes/notes.py"}
    given |= {"steps": 3, "episodes_per_step": 2, "max_turns": 2, "verdict_episodes": 2}
    usage = {"prompt_tokens": 1000, "completion_tokens": 0}
    with StrictServer(usage=usage, message={"content": "<action>+</action>"}) as api:
        given |= {"model": f"{api.spec}?concurrency=1", "prices": "m=10,0"}
        train(**given, out="whole")
        whole = len(api.seen)
        shutil.rmtree(find_replies_folder())  # else the next run would pay for nothing
        for cents in range(1, whole, 3):  # in the verdict's episodes, in play, and in `learn`
            with pytest.raises(LimitReachedError):
                train(**given, out="run", max_usd=(cents - 0.5) / 100)
            assert len(api.seen) == whole + cents
        train(**given, out="run", max_usd=1)
        assert len(api.seen) == 2 * whole
        assert sum("Rewrite your notes" in str(body) for body in api.seen) == 2 * 3
    assert read_bill(Path("run")).usd() == pytest.approx(whole / 100)
    assert not Path("run/replies").exists()


def test_the_template_without_a_model_learns(seed, expect):
    write_agent("table", Path(), learning=True)
    given = {"algorithm": "learn", "env": "pz/NumberLine-v0", "steps": 10, "max_turns": 10}
    policy = train(**given, agent="table/table.py", out="run", verdict_episodes=64, seed=seed)
    [played] = policy.verdict.comparisons
    expect(played.after["success"].mean, ">", played.random["success"].high)
    assert played.learned


def test_the_baseline_shows_its_own_wins_and_explores_only_in_training():
    given = {"algorithm": "learn", "env": "pz/NumberLine-v0", "steps": 1, "max_turns": 5}
    with StrictServer(message={"content": "<action>+</action>"}) as api:
        train(**given, model=api.spec, episodes_per_step=6, verdict_episodes=1, out="run")
    wins = json.loads(Path("run/policy/agent/wins.json").read_text())
    shown = [body["messages"][0]["content"].count("\nExample ") for body in api.seen]
    assert (shown[0], max(shown), shown[-1]) == (0, min(len(wins), 4), 0)  # the start plays last
    assert 0 < len(wins) < 6
    assert [api.seen[n]["temperature"] for n in (0, -1)] == [1, 0]


def test_likeness_ignores_what_all_tasks_have():
    tasks = ["go to the red ball", "pick up the blue key", "go to the blue door"]
    texts = [f"The rules of the game. {task}" for task in tasks]
    assert rank_by_likeness("The rules of the game. pick up the red key", texts) == [1, 0, 2]
    assert rank_by_likeness("", []) == []
