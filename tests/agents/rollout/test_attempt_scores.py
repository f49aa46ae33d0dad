"""Episodes with several attempts: limits, windows, the control without memory, and the figures."""

import json
import re
from collections import Counter

import pytest
from typer.testing import CliRunner

from pz_agents import train
from pz_agents.cli import app
from pz_agents.errors import AgentError
from pz_agents.migrate import upgrade_settings
from pz_agents.models import load_model
from pz_agents.models.scripted import ScriptedModel
from pz_agents.prompting import ZeroShot
from pz_agents.rollout import EpisodeSpec, Limits, run_episodes
from pz_agents.rollout.episode import Resume
from pz_agents.rollout.evaluate import play_held_out, summarize
from pz_agents.rollout.store import decode, encode
from pz_agents.sdk import load_agent
from pz_agents.settings import resolve
from pz_agents.types import Action
from pz_envs import make_env
from pz_envs.errors import ConfigError
from tests.envs.test_attempts import HALF
from tests.support.strict_server import StrictServer

LOCK, SOKOBAN, THREE = "pz/Lock-v0", "pz/Sokoban-v0", {"attempts": 3}


class Reader:
    """Tries 2 on both dials, and then follows the hints that its episode has shown."""

    def __init__(self):
        self.hints = {}

    def act(self, turns):
        return [self.choose(turn) for turn in turns]

    def choose(self, turn):
        hints = self.hints.setdefault(turn.episode.key, {})
        hints |= re.findall(r"(\w+) is (\w+)", turn.observation)
        dial = re.search(r"Dial (\w+)", turn.observation)[1]
        return {"high": "1", "low": "3"}.get(hints.get(dial), "2")


class Blind:
    """Reads nothing. It counts its turns, and tries another code in each attempt."""

    def __init__(self):
        self.turns = Counter()

    def act(self, turns):
        digits = [str(self.turns[turn.episode.key] // 2 + 1) for turn in turns]
        self.turns.update(turn.episode.key for turn in turns)
        return digits


class Says:
    def __init__(self, text):
        self.text = text

    def act(self, turns):
        return [self.text] * len(turns)


def play(agent, limits, env=SOKOBAN, resume=None):
    specs = [EpisodeSpec("0", env, 0, resume=resume)]
    make = lambda name: make_env(name, **THREE)  # noqa: E731
    (episode,) = run_episodes(agent, specs, make_env=make, limits=limits, seed=0)
    assert episode.error is None
    return episode


def test_control_takes_the_memory_of_any_agent():
    played = list(play_held_out(Reader(), LOCK, "all", env_kwargs=THREE))
    figures = summarize(played)
    assert sorted(int(episode.key) for episode in played) == list(range(135))
    assert [figures[f"success_within_{n}"] for n in (1, 2, 3)] == pytest.approx([1 / 9, 1, 1])
    blind = [figures[f"success_without_memory_within_{n}"] for n in (1, 2, 3)]
    assert blind == sorted(blind)
    assert blind[0] == pytest.approx(1 / 9)
    assert blind[2] < 1 / 3  # three different codes open no more
    assert decode(encode(played[0])).by_attempt == played[0].by_attempt


def test_control_has_the_luck_of_more_attempts():
    figures = summarize(list(play_held_out(load_agent("random"), LOCK, 540, env_kwargs=THREE)))
    assert figures["success_without_memory_within_3"] == pytest.approx(0.298, abs=0.06)
    assert figures["success_within_3"] == pytest.approx(0.298, abs=0.06)


def test_control_has_all_luck_of_a_greedy_player_that_varies_its_attempts():
    played = list(play_held_out(Blind(), LOCK, "all", env_kwargs=THREE))
    assert summarize(played)["success_within_3"] == pytest.approx(1 / 3)
    for episode in played:
        assert episode.by_attempt["success_without_memory"] == episode.by_attempt["success"]


def test_control_that_stops_at_another_task_keeps_the_last_result():
    class Stops(Reader):
        def choose(self, turn):
            return super().choose(turn) if turn.episode.key.isdigit() else Action("", stop=True)

    figures = summarize(list(play_held_out(Stops(), LOCK, "all", env_kwargs=THREE)))
    assert figures["success_without_memory_within_3"] == pytest.approx(1 / 9)


def test_game_of_one_task_has_no_control():
    played = list(play_held_out(Says("half"), HALF, 2, env_kwargs=THREE))
    assert [set(episode.by_attempt) for episode in played] == [{"success", "score_norm"}] * 2


def test_failed_control_leaves_its_episode_whole():
    class Fails(Reader):
        def choose(self, turn):
            if not turn.episode.key.isdigit():
                raise AgentError("no")
            return super().choose(turn)

    played = list(play_held_out(Fails(), LOCK, 4, env_kwargs=THREE))
    assert [episode.success for episode in played] == [True] * 4


@pytest.mark.parametrize(
    ("limits", "ending"),
    [
        (Limits(turns=2), "turns"),
        (Limits(invalid_streak=2), "invalid"),
        (Limits(repeats=2), "repeats"),
    ],
)
def test_limits_hold_for_each_attempt(limits, ending):
    episode = play(Says("nothing"), limits)
    assert (len(episode.steps), episode.truncated, episode.cut_by_game) == (6, ending, False)
    begins = ["begins again" in step.observation for step in episode.steps]
    assert begins == [False, False, True, False, True, False]


def test_token_limit_holds_for_each_attempt():
    episode = play(ZeroShot(ScriptedModel(["nothing"])), Limits(tokens=1))
    assert (len(episode.steps), episode.truncated) == (3, "tokens")


def test_branch_replays_an_attempt_that_a_limit_ended(caplog):
    steps = play(Says("nothing"), Limits(invalid_streak=2)).steps
    resume = Resume(steps[:3], steps[3].observation)
    branch = play(Says("other"), Limits(invalid_streak=2), resume=resume)
    assert [step.action for step in branch.steps[:4]] == ["nothing"] * 3 + ["other"]
    assert "diverged" not in caplog.text


@pytest.mark.parametrize("template", ["chat", "native", "brief", "recent"])
def test_window_keeps_the_outcome_of_each_earlier_attempt(template):
    prompts = []
    model = ScriptedModel(lambda text, seed: prompts.append(text) or "<action>9</action>")
    play(ZeroShot(model, template=template, history=0), Limits(), LOCK)
    assert "Attempt" not in prompts[1]
    assert len(re.findall(r"Attempt \d: 9; 9\nShut: \w+ is not set", prompts[-1])) == 2


def test_api_models_second_attempt_holds_the_first():
    with StrictServer(message={"content": "<action>9</action>"}) as server:
        play(ZeroShot(load_model(server.spec)), Limits(), LOCK)
    first, *_, third = (body["messages"] for body in server.seen[:3])
    assert third[1]["content"].split(".")[0] == first[1]["content"].split(".")[0]
    assert [message["role"] for message in third].count("assistant") == 2
    assert "is not set" in third[-1]["content"]


def test_reflexion_is_not_scored_in_a_bare_game():
    with pytest.raises(ConfigError, match="--env-set attempts=3"):
        play_held_out(load_agent("reflexion", model=ScriptedModel(["1"])), LOCK, 1)


def test_stored_run_of_reflexion_gives_its_attempts_to_the_game():
    values = upgrade_settings({"agent": "reflexion", "agent_kwargs": {"attempts": 2}}, 12)
    assert (values["agent_kwargs"], values["env_kwargs"]) == ({}, {"attempts": 2})


def test_eval_prints_each_attempt():
    words = ["eval", "--agent", f"{__name__}:Reader", "--env", LOCK, "--env-set", "attempts=3"]
    result = CliRunner().invoke(app, [*words, "-n", "all"])
    assert re.search(r"won within 1 / 2 / 3 attempts +11.1 % \[7, 18\] +100.0 %", result.output)
    assert re.search(
        r"without memory +11.1 % \[7, 18\]( +[12]\d.\d % \[\d+, \d+\]){2}", result.output
    )
    figures = json.loads(CliRunner().invoke(app, [*words, "-n", "9", "--json"]).stdout)
    assert figures["success_within_2"] == 1


@pytest.mark.parametrize("algorithm", ["grpo", "priorzero"])
def test_game_keeps_its_bundled_model_and_turn_limit(algorithm):
    bare, several = (
        resolve({"algorithm": algorithm, "env": "pz/Countdown-v0", "env_kwargs": kwargs})
        for kwargs in ({}, THREE)
    )
    changed = {name for name, value in bare.resolved().items() if several.resolved()[name] != value}
    assert changed <= {"env_kwargs", "learns_from"}
    assert several.env_kwargs == {**bare.env_kwargs, **THREE}


@pytest.mark.slow
def test_questions_of_a_file_are_asked_again(tmp_path):
    rows = (json.dumps({"question": f"What is {n} + 1?", "answer": n + 1}) for n in range(60))
    (tmp_path / "q.jsonl").write_text("\n".join(rows))
    given = {
        "datasets": [{"path": str(tmp_path / "q.jsonl"), "split": "both"}],
        "env_kwargs": THREE,
    }
    policy = train(model="tiny", preset="smoke", verdict_episodes=4, out=tmp_path / "run", **given)
    assert "won within 1 / 2 / 3 attempts" in str(policy.verdict)
    assert json.loads((tmp_path / "run/metrics.jsonl").read_text().splitlines()[0])["turns"] > 2


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", ["grpo", "r3l", "planner", "priorzero", "unizero"])
def test_trainers_play_all_attempts_and_the_verdict_shows_them(algorithm, tmp_path):
    given = {"env": LOCK, "env_kwargs": THREE, "steps": 2, "verdict_episodes": 8}
    verdict = str(train(algorithm=algorithm, out=tmp_path / "run", **given).verdict)
    assert "won within 1 / 2 / 3 attempts" in verdict
    assert "without memory" in verdict
    first = json.loads((tmp_path / "run/metrics.jsonl").read_text().splitlines()[0])
    assert first.get("turns", first.get("collector_iter/episode_length_mean")) > 4
