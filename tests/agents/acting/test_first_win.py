"""How a run from rewards finds its first win, when it stops, and what it says."""

import json
from contextlib import closing

import pytest
from typer.testing import CliRunner

from pz_agents import load_agent, play_held_out
from pz_agents.acting.actor import RANDOM_PLAY
from pz_agents.acting.collector import Played
from pz_agents.acting.first_win import FirstWin
from pz_agents.acting.loop_trial import LoopTrial
from pz_agents.acting.returns import BestReturns
from pz_agents.algorithms import find_trainer
from pz_agents.cli import app
from pz_agents.training.ending import Ending, advise_training_on, read_ending
from pz_agents.training.metrics import read_metrics, step_line
from pz_agents.training.run import settings_of, train
from pz_agents.unizero.method import LOOP_PENALTY, UniZero

GAMES = """
import gymnasium
from pz_envs.textenv import Outcome, TextEnv

class Letter(TextEnv):
    solution, prize = ["sign", "send"], 1.0
    def _start(self, seed, options):
        self._task_id, self._instruction, self.verbs = str(seed), f"Finish L{seed}.", []
        self.commands = (f"sign L{seed}", f"burn L{seed}", f"fold L{seed}", "send")
        return Outcome("A desk.", 0.0, admissible_commands=self.commands)
    def _advance(self, command):
        self.verbs.append(command.split()[0])
        if len(self.verbs) < len(self.solution):
            return Outcome("Fine.", 0.0, admissible_commands=self.commands)
        won = self.verbs == self.solution
        return Outcome("End.", float(won), self.prize * won, terminated=True, success=won)

class Sign(Letter):
    solution = ["sign"]

class Punished(Sign):
    prize = -1.0

class Hopeless(Letter):
    solution = ["fly"]

class Lottery(TextEnv):
    def _start(self, seed, options):
        self._task_id, self.prize = str(seed), str(seed % 11)
        return Outcome("Doors.", 0.0, admissible_commands=tuple(map(str, range(11))))
    def _advance(self, command):
        won = command == self.prize
        return Outcome("End.", float(won), float(won), terminated=True, success=won)

class Lock(TextEnv):
    def _start(self, seed, options):
        self.pin, self._task_id = seed % 3, str(seed % 3)
        return Outcome(f"Pin {self.pin}.", 0.0, admissible_commands=tuple("abc"))
    def _advance(self, command):
        self.pin = self.pin + 1 if command == "acbca"[self.pin] else 0
        won = self.pin == 5
        return Outcome(f"Pin {self.pin}.", float(won), 9.0 * won - 1, won, won, True, tuple("abc"))

class Untold(gymnasium.Env):
    observation_space = action_space = gymnasium.spaces.Text(9)
    def reset(self, *, seed=None, options=None):
        return str(seed)[:9], {"admissible_commands": ["a", "b"]}
    def step(self, action):
        return "end", float(action == "a"), True, False, {"is_success": action == "a"}
"""


@pytest.fixture
def planner(tmp_path):
    (tmp_path / "games.py").write_text(GAMES, "utf-8")

    def build(game, **values):
        base = {"algorithm": "planner", "verdict_episodes": 0}
        small = {"width": 8, "layers": 1, "updates": 1, "max_turns": 6, "slots": 8}
        return settings_of(base | small | {"env": f"{tmp_path}/games.py:{game}"} | values)

    return build


def take_warm_phase(settings, folder):
    with closing(find_trainer(settings)(settings, folder, None)) as trainer:
        lines = []
        while trainer.warm_start.is_learning:
            trainer.collect(len(lines) + 1)
            lines.append(trainer.learn(len(lines) + 1))
        return lines, trainer.warm_start.policy, trainer.play_held_out(range(8))


def episodes(count, *, won=False, reward=0.0, is_random=False):
    return count * [Played(rewards=(reward,), won=won, statistics={RANDOM_PLAY: is_random})]


def test_random_play_lasts_until_player_is_ahead():
    record = FirstWin()
    record.observe(episodes(20) + episodes(9, is_random=True))
    record.observe(episodes(1, won=True) + episodes(1, won=True, is_random=True))
    assert record.choose_share(is_rising=True) > 0.5
    record.observe(episodes(2, won=True))
    assert record.choose_share(is_rising=False) > 0.5
    record.observe(episodes(8, won=True))
    assert record.choose_share(is_rising=False) == 0


@pytest.mark.parametrize(
    ("wins", "random_wins", "random_episodes", "is_ahead"),
    [
        (1, 0, 0, False),
        (40, 0, 0, False),
        (90, 0, 0, True),
        (14, 10, 120, False),
        (18, 10, 120, True),
        (120, 300, 300, True),
    ],
)
def test_lead_must_be_clear(wins, random_wins, random_episodes, is_ahead):
    played = [True] * wins + [False] * (120 - wins)
    record = FirstWin(played, played, random_episodes, random_wins)
    assert record.is_ahead == is_ahead


def test_lucky_random_win_settles_nothing():
    record = FirstWin()
    record.observe(episodes(120) + episodes(1, won=True, is_random=True))
    assert not record.is_settled
    record.observe(episodes(119, is_random=True))
    assert record.is_settled


def test_lucky_warm_start_is_no_prior(planner, tmp_path):
    lines, policy, _ = take_warm_phase(planner("Lottery"), tmp_path)
    assert any(line.get("collector_iter/random_mean") for line in lines)
    assert not policy.is_prior


def test_partial_credit_delays_and_limits_random_play():
    record = FirstWin()
    record.observe(episodes(40, reward=0.5))
    assert [record.choose_share(is_rising=rises) for rises in (True, False)] == [0, 0.5]
    record.observe(episodes(300, is_random=True))
    assert record.choose_share(is_rising=False) == 0
    assert not record.has_found_nothing


def test_warm_start_finds_final_command(planner, tmp_path):
    _, policy, played = take_warm_phase(planner("Letter", warm_start={"steps": 8}), tmp_path)
    assert policy.is_prior
    assert all(episode.success for episode in played)


def test_fruitless_warm_start_is_no_prior(planner, tmp_path):
    lines, policy, _ = take_warm_phase(planner("Hopeless"), tmp_path)
    assert len(lines) < 25
    assert not policy.is_prior


def test_warm_start_avoids_punished_win(planner, tmp_path):
    lines, _, played = take_warm_phase(planner("Punished", warm_start={"steps": 6}), tmp_path)
    assert not any(episode.success for episode in played)
    assert not any("collector_iter/random_mean" in line for line in lines)


@pytest.mark.parametrize(
    ("win", "defeat", "pays"),
    [
        ([-1, -1], [-1, -1, -1], True),
        ([-9, -9, 5], [0], True),
        ([0], [0], True),
        ([0, -1], [0, 0], False),
        ([1, 1], [1, 1, 1], False),
    ],
)
def test_rewards_decide_whether_wins_pay(win, defeat, pays):
    best = BestReturns()
    best.add(win, won=True)
    best.add(defeat, won=False)
    assert best.wins_pay == pays


@pytest.mark.parametrize("terminated", [True, False])
def test_loop_penalty_needs_loops(terminated):
    trial = LoopTrial()
    for _ in range(10):
        trial.count_free_end(terminated=terminated)
    trial.observe([(True, 0.0), (False, 0.0)] * 10)
    assert trial.penalizes != terminated


@pytest.mark.parametrize(
    ("given", "penalty"),
    [({"algorithm": "priorzero", "variant": "improve"}, 0), ({"algorithm": "unizero"}, 1)],
)
def test_needless_penalty_yields_to_a_language_model(given, penalty):
    values = {"env": "pz/NumberLine-v0", "loop_penalty": 2, "loop_trial": True}
    played = [Played(terminated=True, statistics={LOOP_PENALTY: n % 2}) for n in range(20)]
    metrics = UniZero(settings_of(values | given)).after_collection(played, None)
    assert metrics["trust/loop_penalty"] == penalty


def test_loaded_agent_follows_kept_graph(planner, tmp_path):
    settings = planner("Lock", steps=4, warm_start={"steps": 0}, learning_rate=1e-9)
    policy = train(settings, tmp_path / "run")
    assert len(json.loads((policy / "planner.json").read_text())["known_wins"]) == 5
    played = list(play_held_out(load_agent(str(tmp_path / "run")), settings.env, 6))
    assert all(episode.success and len(episode.steps) <= 5 for episode in played)


def test_resume_is_exact_while_exploring(planner, tmp_path):
    first = {"warm_start": {"steps": 2}, "episodes_per_step": 30, "max_turns": 3}
    train(planner("Lock", steps=6, **first), tmp_path / "whole")
    for steps in 1, 3, 5, 6:
        train(planner("Lock", steps=steps, **first), tmp_path / "parts")
    assert "train/kept_states" in read_metrics(tmp_path / "whole/metrics.jsonl")[-1]
    for name in "policy/model.pt", "metrics.jsonl":
        assert (tmp_path / "whole" / name).read_bytes() == (tmp_path / "parts" / name).read_bytes()


def follow_advice(settings, run):
    words = advise_training_on(settings, read_ending(run, settings), str(run))
    result = CliRunner().invoke(app, words[1:])
    assert result.exit_code == 0, result.output


def test_solved_run_trains_on(planner, tmp_path):
    settings, run = planner("Sign"), tmp_path / "run"
    train(settings, run)
    ending = read_ending(run, settings)
    assert ending.reason == "solved"
    follow_advice(settings, run)
    assert read_ending(run, settings) == Ending(2 * ending.step, "steps")


def test_short_warm_start_trains_on(planner, tmp_path):
    settings = planner("Sign", steps=2, episodes_per_step=5)
    train(settings, tmp_path / "run")
    follow_advice(settings, tmp_path / "run")
    assert read_metrics(tmp_path / "run-2/metrics.jsonl")[5]["warm_start/learning"]


def test_console_names_who_plays(planner, tmp_path):
    train(planner("Sign", steps=2), tmp_path / "run")
    line = read_metrics(tmp_path / "run/metrics.jsonl")[-1] | {"validation/search_lead": 1}
    assert "validation: critic wins" in step_line(line)
    assert "validation: search wins" in step_line(line | {"validation/searches": 1})


def test_unknown_wins_are_omitted(planner, tmp_path):
    train(planner("Untold", steps=2), tmp_path / "run")
    line = read_metrics(tmp_path / "run/metrics.jsonl")[-1]
    assert "validation/search_lead" in line
    assert "validation/search_success" not in line
