"""The planner learns small games, resumes exactly, and says what it cannot play."""

import json
import re
from pathlib import Path

import pytest
from stopping import check_resuming
from typer.testing import CliRunner

import pz_agents
from pz_agents import cli
from pz_agents.rollout import Limits
from pz_agents.training.metrics import read_metrics, step_line
from pz_agents.training.run import draws_plots, settings_of, train
from pz_agents.training.verdict import read_verdict
from pz_agents.unizero.replay_files import read_episodes
from pz_envs.errors import ConfigError

GAMES = Path(__file__).parents[3] / "benchmarks" / "games"
PLANNER = {"algorithm": "planner", "warm_start": "none"}
SOKOBAN = {
    "env": "pz/Sokoban-v0",
    "env_kwargs": {"size": 5, "boxes": 1, "min_pushes": 1},
    "max_turns": 8,
}


@pytest.fixture(autouse=True)
def no_plots():
    token = draws_plots.set(False)
    yield
    draws_plots.reset(token)


def run(folder, **values):
    train(settings_of(PLANNER | values, "test"), folder)
    return read_metrics(folder / "metrics.jsonl")


def success(folder, *words):
    arguments = ["eval", "--model", str(folder), "-n", "40", "--json", *words]
    result = CliRunner().invoke(cli.app, arguments)
    assert result.exit_code == 0, result.output
    return json.loads(result.stdout)["success"]


@pytest.mark.parametrize(("game", "steps"), [("chain.py:Chain", 2), ("memory.py:Memory", 5)])
def test_auto_learns_a_small_game_and_eval_needs_only_the_run(
    game, steps, tmp_path, monkeypatch, seed, expect
):
    monkeypatch.chdir(GAMES)
    lines = run(tmp_path, env=f"./{game}", steps=steps, seed=seed)
    monkeypatch.chdir(tmp_path)
    assert lines[-1]["train/memory"] == game.startswith("memory")
    expect(success(tmp_path), ">=", 0.8)  # random play wins a third, and one in sixteen
    assert ("memory" in step_line(lines[-1])) == game.startswith("memory")
    played = CliRunner().invoke(cli.app, ["eval", "--model", str(tmp_path), "-n", "40"])
    assert f"Won {100 * success(tmp_path):.1f} % of episodes" in played.stderr
    assert played.stdout.startswith("episodes 40 ")
    printed = CliRunner().invoke(cli.app, ["episodes", str(tmp_path), "--last", "1"])
    episode = json.loads(printed.stdout)
    assert len(episode["states"]) == len(episode["actions"]) + 1
    assert episode["actions"][0] in episode["commands"][0]


def test_the_world_model_learns_to_predict_new_steps_and_is_searched(tmp_path, seed, expect):
    first, *_, last = run(tmp_path, **SOKOBAN, steps=5, seed=seed)  # it predicts from step 4 on
    assert first["model/right"] == 0
    expect(last["model/right"], ">", 2 * (last["model/wrong"] + last["model/withheld"]))
    expect(last["collector_iter/searched_mean"], ">", 0.3)
    expect(first["collector_iter/searched_mean"], "<", 0.3)


@pytest.mark.parametrize("game", [SOKOBAN, {"env": f"{GAMES / 'memory.py:Memory'}"}])
@pytest.mark.quick
def test_a_stopped_run_resumes_to_the_same_bytes(game, tmp_path):
    values = {**PLANNER, **game, "steps": 3, "episodes_per_step": 12, "updates": 3}
    values["verdict_episodes"] = 0
    searched = {
        "expansions": 4,
        "tuning": {"confidence": 0},
    }  # although the model is barely trained
    settings = settings_of(values | searched, "test")
    check_resuming(settings, tmp_path, stop=2, error=KeyboardInterrupt)
    for name in ("policy/model.pt", "policy/planner.json", "replay.json", "learner.pt"):
        whole, stopped = (
            max((tmp_path / part / "checkpoints").glob(f"*3/{name}")).read_bytes()
            for part in ("straight", "cut")
        )
        assert whole == stopped, name


def test_the_control_does_not_search_and_the_reference_searches_the_environment(tmp_path):
    (line,) = run(tmp_path, **SOKOBAN, steps=1, updates=1, search="none")
    assert line["collector_iter/searched_mean"] == 0
    assert success(tmp_path, "--set", "search=environment") > success(tmp_path) + 0.15


@pytest.mark.parametrize(
    ("search", "said"), [("none", ['search=none (the run: "model")']), ("model", [])]
)
def test_eval_names_the_search_that_the_run_had(search, said, tmp_path, caplog):
    run(tmp_path, **SOKOBAN, steps=1, episodes_per_step=2, updates=1, verdict_episodes=0)
    arguments = ["eval", "--model", str(tmp_path), "-n", "1", "--set", f"search={search}"]
    result = CliRunner().invoke(cli.app, arguments)
    assert result.exit_code == 0, result.output
    assert re.findall("differently than in its run: (.*)", result.stderr) == said
    caplog.clear()
    agent = pz_agents.load_agent(tmp_path, kwargs={"search": search})
    tasks = {"env_kwargs": SOKOBAN["env_kwargs"], "limits": Limits(turns=8)}
    list(pz_agents.play_held_out(agent, SOKOBAN["env"], 1, **tasks))
    assert re.findall(r"search=\w+ \(.*?\)", caplog.text) == said


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"env": "pz/Blackjack-v0", "search": "environment"}, "hidden cards"),
        ({"env": "pz/Countdown-v0", "algorithm": "planner"}, "lists none.*can propose"),
    ],
)
def test_a_game_that_cannot_be_played_so_is_refused_before_the_run(values, words, tmp_path):
    with pytest.raises(ConfigError, match=words):
        run(tmp_path / "run", **values)
    assert not (tmp_path / "run").exists()


SHIFTING = """
from pz_envs.textenv import Outcome, TextEnv

class Game(TextEnv):
    def _start(self, seed, options):
        return self._advance("")

    def _advance(self, command):
        commands = (f"take {self._steps}", "", "?!") if self._steps != 2 else ()
        return Outcome("", 0.0, -1e6, self._steps == 4, admissible_commands=commands)
"""


@pytest.mark.parametrize("memory", ["auto", "never"])
def test_commands_may_change_while_the_observation_stays_empty(memory, tmp_path):
    (tmp_path / "game.py").write_text(SHIFTING)
    values = {"steps": 2, "episodes_per_step": 4, "updates": 2, "memory": memory}
    last = run(tmp_path / "run", env=f"{tmp_path}/game.py:Game", **values)[-1]
    assert (last["episodes"], last["train/memory"]) == (8, memory == "auto")
    assert 0 < last["train/critic_loss"] < 10


@pytest.mark.parametrize("algorithm", ["unizero", "drrn"])
def test_eval_plays_the_run_of_another_trainer_by_its_folder(algorithm, tmp_path):
    values = {"env": "pz/NumberLine-v0", "steps": 1, "episodes_per_step": 2, "max_turns": 1}
    small = {"preset": "tasks", "eval_episodes": 0} if algorithm == "unizero" else {}
    train(settings_of({"algorithm": algorithm, **values, **small}, "test"), tmp_path)
    assert 0 < success(tmp_path) < 0.6  # with the run's one turn, only a near target is reached


def test_eval_runs_no_game_that_came_in_the_run_s_folder_unless_it_is_named(tmp_path):
    (tmp_path / "game.py").write_text(SHIFTING)
    run(tmp_path, env=f"{tmp_path}/game.py:Game", steps=1, episodes_per_step=1, updates=1)
    result = CliRunner().invoke(cli.app, ["eval", "--model", str(tmp_path)])
    assert result.exit_code != 0
    assert "--env" in f"{result.output}{result.exception}"


PUNISHING = """
from pz_envs.textenv import Outcome, TextEnv

class Game(TextEnv):
    def _start(self, seed, options):
        return self._advance("wait")

    def _advance(self, command):
        tried = command == "try"
        return Outcome("A lock.", 0.0, -float(tried), tried, admissible_commands=("try", "wait"))
"""


def test_punished_attempts_go_on_while_nothing_is_won(tmp_path):
    (tmp_path / "game.py").write_text(PUNISHING)
    values = {"steps": 3, "episodes_per_step": 128, "max_turns": 2, "updates": 16}
    values["tuning"] = {"kept_graph": False}  # the game is fixed, and would be explored there
    run(tmp_path / "run", env=f"{tmp_path}/game.py:Game", **values)
    last = list(read_episodes(tmp_path / "run"))[-128:]
    # The episodes play at random. Epsilon alone would try in one of seven.
    assert sum("try" in episode["actions"] for episode in last) / 128 > 0.6


BERRIES = """
from pz_envs.seeding import generator
from pz_envs.textenv import Outcome, TextEnv

class Game(TextEnv):
    def _start(self, seed, options):
        self.random, self.points = generator(seed), 0.0
        return self.show(0.0)

    def _advance(self, command):
        return self.show(1.0 if (command == "eat") == (self.kind < 2) else -1.0)

    def show(self, reward):
        self.kind, self.points = self.random.integers(4), self.points + reward
        text = f"A {('red', 'blue', 'white', 'black')[self.kind]} berry."
        won, commands = self.points == 8, ("eat", "skip")
        return Outcome(text, self.points, reward, won, success=won, admissible_commands=commands)
"""


def test_a_reward_at_every_turn_is_learned_and_a_clipped_score_is_named(tmp_path, seed, expect):
    (tmp_path / "game.py").write_text(BERRIES)
    game = f"{tmp_path}/game.py:Game"
    run(tmp_path / "run", env=game, steps=6, max_turns=8, verdict_episodes=20, seed=seed)
    verdict = read_verdict(tmp_path / "run")
    expect(verdict.comparisons[0].after["success"].mean, ">=", 0.9)  # random play wins 1 of 256
    assert "above the game's maximum" in str(verdict)


COSTS = """
from pz_envs.textenv import Outcome, TextEnv

class Game(TextEnv):
    def _start(self, seed, options):
        return self.show(0)

    def _advance(self, command):
        return self.show(-int(command))

    def show(self, reward):
        return Outcome("A road.", 0, reward, self._steps == 5, admissible_commands=("3", "1", "2"))
"""


def test_a_fixed_game_of_costs_is_solved_in_its_kept_graph(tmp_path, caplog, seed, expect):
    caplog.set_level("INFO", "pz_agents")
    (tmp_path / "game.py").write_text(COSTS)
    values = {"env": f"{tmp_path}/game.py:Game", "steps": 2, "updates": 1, "verdict_episodes": 0}
    first, last = run(tmp_path / "run", **values, eval_episodes=2, seed=seed)
    expect(first["reward"], "<", -8)  # the game has no score, so its rewards are shown
    assert last["evaluator_step/reward_mean"] == -5
    assert last["evaluator_step/searched"] == 1
    assert "kept graph" in caplog.text


def test_a_run_stops_once_it_has_converged_and_another_starts_from_it(
    tmp_path, caplog, seed, expect
):
    chain = f"{GAMES / 'chain.py:Chain'}"
    lines = run(tmp_path / "first", env=chain, verdict_episodes=0, seed=seed)
    expect(len(lines), ">", 4)
    expect(len(lines), "<", 15)
    levels = [record.levelname for record in caplog.records if "won nearly all" in record.message]
    assert levels == ["INFO"]
    assert run(tmp_path / "first", env=chain, verdict_episodes=0, seed=seed) == lines
    values = {"steps": 1, "updates": 1, "start_from": str(tmp_path / "first"), "seed": seed}
    (line,) = run(tmp_path / "second", env=chain, envs=["pz/NumberLine-v0"], **values)
    rewards = [value for name, value in line.items() if name.count("/") == 2]
    assert (line["episodes"], len(rewards)) == (64, 2)
    expect(rewards[0], ">", 0.6)  # random play wins a third of Chain
