"""A run has one score: in its verdict, in `eval`, in Python and in a table."""

import json
import re
import shlex
from pathlib import Path

import pytest
from typer.testing import CliRunner

import pz_agents
import pz_bench
from pz_agents import cli
from pz_agents.evaluation import cli as evaluation
from pz_agents.policy_records.runs import find_run_folder
from pz_agents.policy_records.trained_tasks import episode_key
from pz_agents.rollout.evaluation import Evaluation
from pz_bench import store
from pz_bench.cli import main as bench
from pz_envs.errors import ConfigError

EPISODES = 6

POND = '''
from pz_envs.seeding import generator
from pz_envs.textenv import Outcome, TextEnv

COSTS = {"cast": 0.001, "wait": 0.0371, "sing": 0.0713}


class Pond(TextEnv):
    """A cast catches a fish by chance, so repeats pay. The costs tell the commands apart."""

    def __init__(self, chance=0.5):
        super().__init__()
        self.chance = chance

    def _start(self, seed, options):
        self.rng, self._instruction = generator(seed), "Catch a fish."
        self._task_id = f"pond {self.rng.integers(3)}"
        return Outcome("The water is still.", score=0.0, admissible_commands=tuple(COSTS))

    def _advance(self, command):
        won = command == "cast" and self.rng.random() < self.chance
        return Outcome(
            "A fish!" if won else "The water is still.",
            score=float(won),
            reward=won - COSTS.get(command, 0.0001 * len(command)),
            terminated=won,
            success=won,
            admissible_commands=tuple(COSTS),
        )
'''

AGENTS = """
from pz_agents.prompting import ZeroShot
from pz_envs.seeding import generator


class Memory:
    best = "wait"

    def learn(self, trajectories):
        self.best = "cast"

    def save(self, folder):
        (folder / "best").write_text(self.best)

    def load(self, folder):
        self.best = (folder / "best").read_text()


class Angler(Memory):
    def __init__(self, noise=0.0):
        self.noise = noise

    def act(self, turns):
        return ["sing" if generator(t.seed).random() < self.noise else self.best for t in turns]


class Hinted(Memory, ZeroShot):
    def __init__(self, model, **options):
        super().__init__(model, **options)

    def act(self, turns):
        actions = super().act(turns)
        return [self.best if turn.index % 2 else one for turn, one in zip(turns, actions)]
"""

RL = "--model mini --set groups_per_step=1 --set group_size=2 --set max_new_tokens=4"
RL += " --set temperature=2 --set eval_temperature=0.7"
CHOOSING = f"{RL} --set choose=true --set max_repeats=22"
SEARCH = "--set episodes_per_step=2 --set turns_per_step=0"
METHODS = {
    "grpo": f"--algorithm grpo {CHOOSING}",
    "r3l": f"--algorithm r3l {CHOOSING} --set options.reflection_tokens=16",
    "react": f"--agent react {RL} --set max_invalid_streak=3",
    "memory": f"--agent ./agents.py:Hinted {CHOOSING}",
    "latent": f"--algorithm priorzero --preset smoke --model mini --set max_updates=1 {SEARCH}"
    " --set variant=improve",
    "text": f"--algorithm priorzero --preset smoke --model mini --set world_model=text {SEARCH}",
    "go-explore": "--algorithm go-explore --set turns_per_step=40 --set frontier.grow_to=60",
    "learn": "--algorithm learn --agent ./agents.py:Angler --set agent_kwargs.noise=0.1",
}


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("pond.py").write_text(POND)
    Path("agents.py").write_text(AGENTS)


def pz(line):
    result = CliRunner().invoke(cli.app, shlex.split(line), catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result


def train(method, more=""):
    """Train a run that has no default, and return the commands that `train` prints."""
    game = "--env ./pond.py:Pond --set env_kwargs.chance=0.03 --set max_turns=24 --seed 5"
    sizes = f"--steps 1 --set verdict_episodes={EPISODES} --set eval_episodes=0"
    said = pz(f"train {METHODS[method]} {game} {sizes} {more} --out run").stderr
    return dict(re.findall(r"(?m)^(watch|compare): +(.*)", said))


def read_verdict(player):
    [figures] = json.loads(Path("run/verdict.json").read_text())[player].values()
    return figures["return"] if "return" in figures else figures["reward"], figures["success"]


def list_rewards(episodes):
    return [episode.reward for episode in sorted(episodes, key=lambda item: int(item.key))]


@pytest.mark.slow
@pytest.mark.parametrize("method", METHODS)
def test_all_ways_play_the_verdict(method, monkeypatch, capsys, no_plots):
    printed = train(method)
    rewards, wins = read_verdict("after")
    rewards, success = (
        pytest.approx(rewards, abs=1e-6),
        pytest.approx(sum(wins) / EPISODES, abs=1e-6),
    )

    in_eval, report = [], evaluation._report
    monkeypatch.setattr(
        evaluation, "_report", lambda own, *rest: in_eval.extend(own) or report(own, *rest)
    )
    agent = "--agent ./agents.py:Hinted --model run" if method == "memory" else "--agent run"
    result = pz(f"eval {agent} -n {EPISODES} --json")
    assert (list_rewards(in_eval), json.loads(result.stdout)["success"]) == (rewards, success)
    assert "differently" not in result.stderr

    named = {"agent": "./agents.py:Hinted"} if method == "memory" else {}
    in_python = pz_agents.evaluate("run", **named)
    assert (list_rewards(in_python.episodes), in_python.metrics["success"]) == (rewards, success)
    [stored] = json.loads(Path("run/verdict.json").read_text())["evaluations"]
    assert in_python.evaluation == Evaluation(**stored)

    assert bench([*shlex.split(printed["compare"])[1:], "--suite", "mine", "--jobs", "1"]) == 0
    assert "differ" not in capsys.readouterr().err
    results = pz_bench.load("mine")
    episodes, scores = results.episodes().sort_values("episode"), results.to_frame()
    assert list(episodes[episodes.algorithm != "random"].reward) == rewards
    assert scores[scores.algorithm != "random"].success_rate.item() == success
    at_random = list(episodes[episodes.algorithm == "random"].reward)
    assert at_random == pytest.approx(read_verdict("random")[0], abs=1e-6)
    for folder in store.cell_folders(Path("runs")):
        assert store.read_cell(folder).evaluation.limits == in_python.evaluation.limits

    assert bench([*shlex.split(printed["watch"])[1:], "-n", str(EPISODES), "--json"]) == 0
    assert [
        episode["reward"] for episode in json.loads(capsys.readouterr().out)["episodes"]
    ] == rewards


@pytest.mark.slow
def test_other_play_is_named(caplog, no_plots):
    train("learn")
    list(pz_agents.play_held_out(pz_agents.load_agent("run"), "./pond.py:Pond", 1))
    for name in ("env_kwargs.chance", "max_turns=100", "seed=0"):
        assert name in caplog.text


@pytest.mark.slow
def test_evaluate_pays_by_the_reward_function(monkeypatch, no_plots):
    Path("pay.py").write_text("def pay(completions, **rest):\n    return [7.0] * len(completions)")
    train("grpo", "--set reward_function=./pay.py:pay")
    assert list_rewards(pz_agents.evaluate("run").episodes) == read_verdict("after")[0]
    assert "no reward_function" in pz("eval --agent run -n 1").stderr
    rewards = read_verdict("after")[0]
    [checkpoint] = Path("run/checkpoints").glob("step*")
    assert list_rewards(pz_agents.evaluate(checkpoint).episodes) == rewards
    monkeypatch.chdir("run")
    assert list_rewards(pz_agents.evaluate(".").episodes) == rewards


@pytest.mark.slow
@pytest.mark.parametrize("tools", ["./kit.py", "kit:look"])
def test_printed_lines_have_the_tools(tools, monkeypatch, no_plots):
    Path("kit.py").write_text('def look() -> str:\n    """Look."""\n    return "A pond."\n')
    monkeypatch.syspath_prepend(Path.cwd())
    agent = f"--agent tools --set agent_kwargs.tools={tools} --model mini?chat_template=qwen2_5"
    printed = train("grpo", f"{agent} --set choose=false --set max_turns=2")
    rewards = pytest.approx(read_verdict("after")[0], abs=1e-6)
    named = {} if tools.endswith(".py") else {"agent_kwargs": {"tools": tools}}
    assert list_rewards(pz_agents.evaluate("run", **named).episodes) == rewards
    assert "look" in pz_agents.load_agent("run", kwargs={"tools": tools}).tool_names
    assert bench([*shlex.split(printed["compare"])[1:], "--jobs", "1"]) == 0
    if tools.endswith(".py"):
        monkeypatch.chdir("run")
        assert list_rewards(pz_agents.evaluate(".").episodes) == rewards


def test_run_in_a_folder_named_checkpoints():
    run = Path("checkpoints/run").absolute()
    run.mkdir(parents=True)
    (run / "run.lock").touch()
    for folder in (run, run / "policy", run / "checkpoints/step", run / "checkpoints/step/policy"):
        assert find_run_folder(str(folder)) == run


@pytest.mark.slow
def test_evaluate_asks_the_verdicts_rows(monkeypatch, no_plots):
    rows = "".join(f"What is {n} + 1?,{n + 1}\n" for n in range(200))
    Path("sums.csv").write_text(f"question,answer\n{rows}")
    pz(f"train {RL} --data sums.csv --steps 1 --set verdict_episodes=5 --out run")
    [tasks] = json.loads(Path("run/verdict.json").read_text())["tasks"].values()
    assert list(map(episode_key, pz_agents.evaluate("run").episodes)) == tasks
    monkeypatch.chdir("run")
    assert list(map(episode_key, pz_agents.evaluate(".").episodes)) == tasks


def test_agent_in_the_runs_folder_is_not_run(no_plots):
    Path("run").mkdir()
    settings = {"algorithm": "grpo", "env": "pz/NumberLine-v0", "agent": "./run/evil.py:Evil"}
    Path("run/config.json").write_text(json.dumps(settings))
    Path("run/run.lock").touch()
    Path("run/evil.py").write_text("open('was run', 'w')")
    with pytest.raises(ConfigError, match="Name that agent"):
        pz_agents.evaluate("run")
    assert bench(["run", "-a", "run"]) == 2
    assert not Path("was run").exists()
