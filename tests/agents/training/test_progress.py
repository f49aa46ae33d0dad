"""What a run says within a step, and which hints it gives."""

import json
import threading

import pytest

import pz_agents
from pz_agents.commands.train_console import StepConsole
from pz_agents.cpu.compiling import note_compilation
from pz_agents.rollout.activity import count_episode, count_turn, note_reward
from pz_agents.training import progress
from pz_agents.training.metrics import step_line
from pz_agents.training.run import settings_of, train
from pz_agents.training.verdict.warning_signs import Warnings
from tests.support.clock import freeze_clock

LINE = "pz/NumberLine-v0"
NO_SIGNAL = {"groups": 40, "usable_groups": 0}


@pytest.fixture
def now(monkeypatch):
    clock = freeze_clock(monkeypatch)
    monkeypatch.setattr("pz_agents.cpu.compiling._past_seconds", 0.0)
    return clock


@pytest.fixture
def run():
    run = progress.Progress(steps=10, max_turns=5)
    run.begin(0, progress.StepPlan(episodes=4, has_rewards=True, has_turn_rewards=True))
    return run


def test_the_time_left_follows_from_the_turns_played(now, run):
    with run.phase("playing", 1, episodes=4):
        now[0] = 60.0
        for _ in range(7):
            count_turn()
        count_episode(2)
        assert run.describe() == (
            "step 1/10 | playing: 1 of 4 episodes, 7 turns | 60 s, about 60 s left | "
            "run: about 19 min left, plus learning | no positive reward yet"
        )
        note_reward(0.5)
        count_turn()
        assert run.describe().endswith("has seen a reward")


def test_time_left_ends_with_the_stage(now, run):
    run.enter(progress.Stage("warm start", 4, then="the search"))
    with run.phase("playing", 1):
        now[0] += 30
    run.end_step(1)
    assert run.describe_time_left() == " | 90 s left of the warm start"
    with run.phase("playing", 2):
        assert "warm start: about 90 s left, then the search" in run.describe()
    run.enter(None)
    assert run.seconds_left() == 0


def test_warm_start_may_explore_without_rewards():
    warnings, metrics = Warnings(), {"collector_iter/reward_max": 0, "episodes": 400}
    warnings.observe(metrics | {"warm_start/learning": 1})
    assert not warnings.has_said("nothing to learn")
    warnings.observe(metrics)
    assert warnings.has_said("nothing to learn")


def test_long_warm_start_without_rewards_warns():
    warnings = Warnings()
    warnings.observe({"collector_iter/reward_max": 0, "episodes": 800, "warm_start/learning": 1})
    assert warnings.has_said("nothing to learn")


def test_time_left_leaves_out_compilation(now, run):
    with run.phase("playing", 1):
        with note_compilation(), note_compilation():
            now[0] += 100
        now[0] += 2
    run.end_step(1)
    assert run.seconds_left() == 18


def test_time_left_comes_before_the_first_step(now, run):
    with run.phase("trying the start", episodes=2):
        now[0] += 36
        count_turn()
        assert run.describe().endswith("run: about 2.0 h left, plus learning")


def test_time_left_follows_a_slower_pace_at_once(now, run):
    with run.phase("playing", 1, episodes=4):
        now[0] += 1
    run.end_step(1)
    with run.phase("playing", 2, episodes=4):
        now[0] += 60
        count_turn()
        assert "run: about 3.0 h left" in run.describe()
    run.end_step(2)
    assert run.seconds_left() == 8 * 60


def test_a_line_comes_while_nothing_returns(monkeypatch):
    monkeypatch.setattr(progress, "TICK_SECONDS", 0.001)
    lines, shown = [], threading.Event()
    token = progress.show_status.set(lambda line: (lines.append(line), shown.set()))
    with progress.Progress(3, 5).shown() as run, run.phase("learning", 2):
        assert shown.wait(60)
    progress.show_status.reset(token)
    assert lines[0].startswith("step 2/3 | learning | ")


def test_invalid_and_cut_replies_are_reported_within_the_step_and_once(tmp_path, micro, caplog):
    values = {"env": LINE, "model": str(micro), "template": "compact", "max_new_tokens": 2}
    values |= {"preset": "none", "groups_per_step": 4, "group_size": 4, "max_turns": 2}
    for steps in (1, 2):
        train(settings_of(values | {"steps": steps}), tmp_path)
    assert "8 of the last 8 actions were invalid" in caplog.text
    for words in ("actions were invalid", "were cut at `max_new_tokens`", "`choose` keeps"):
        assert caplog.text.count(words) == 1


@pytest.mark.parametrize(
    ("metrics", "cause"),
    [
        ({"success": 0.84, "reward": 0.84}, "84% of the attempts succeed, but"),
        ({"truncated_turns": 1.0, "entropy": 0.08}, "hardly differ (entropy 0.08)"),
        ({"truncated_turns": 0.62, "identical_groups": 0.9}, "all attempts were the same"),
    ],
)
def test_attempts_that_do_not_differ_are_named_as_the_cause(caplog, metrics, cause):
    Warnings().observe(NO_SIGNAL | metrics)
    (text,) = caplog.messages
    assert cause in text
    assert "too hard" not in text
    assert "max_turns" not in text


def test_a_search_that_never_scores_says_so(caplog):
    warnings = Warnings()
    for step in range(1, 9):
        warnings.observe({"episodes": 32 * step, "reward": 0.0, "collector_iter/reward_max": 0.0})
    (text,) = caplog.messages
    assert text.startswith("none of the first 192 episodes raised the score")


def test_imitation_does_not_show_the_experts_success():
    metrics = {"reward": 1.0, "success": 1.0, "loss": 0.5, "eval_success": 0.25}
    assert step_line(metrics, imitates=True) == "loss 0.5000 eval 0.250"


def test_steps_without_a_usable_group_do_not_fill_the_console(capsys):
    with StepConsole(settings_of({"env": LINE, "steps": 115})).opened() as console:
        for step in range(1, 116):
            console.show_step(step, 115, {"groups": 8, "usable_groups": 0})
    lines = capsys.readouterr().err.splitlines()
    assert len(lines) == 9
    assert lines[-1] == "step 115/115 | usable 0/8 | no usable group for 115 steps"


def test_narrow_terminal_cuts_nothing_off_the_bar(capsys, monkeypatch):
    monkeypatch.setenv("TTY_COMPATIBLE", "1")
    monkeypatch.setenv("COLUMNS", "60")
    monkeypatch.setattr(progress.Progress, "seconds_left", lambda _: 17400)
    console = StepConsole(settings_of({"env": LINE, "steps": 30}))
    with console.opened(), progress.Progress(30, 5).shown():
        console.show_step(1, 30, {"reward": 0.5, "success": 0.5, "usd": 1.0})
    printed = capsys.readouterr().err
    assert printed.count("left") >= 2
    assert "…" not in printed


@pytest.mark.parametrize("on_progress", [None, lambda *step: None])
def test_train_prints_progress_unless_it_has_a_callback(on_progress, tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("pz_agents.commands.train_console.PIPED_SECONDS", 0.0)
    sizes = {"steps": 2, "turns_per_step": 4, "verdict_episodes": 0, "eval_episodes": 0}
    pz_agents.train(
        algorithm="go-explore", env=LINE, out=tmp_path, on_progress=on_progress, **sizes
    )
    assert ("step 2/2 | turns 8" in capsys.readouterr().err) == (on_progress is None)


def test_a_terminal_shows_a_sample_episode_as_one_line_of_text(tmp_path, capsys, monkeypatch):
    monkeypatch.setenv("TTY_COMPATIBLE", "1")
    turns = [{"reply": "[red]up\n\x07"}, {"reply": "down"}]
    (tmp_path / "rollouts.jsonl").write_text(json.dumps({"step": 2, "reward": 1.0, "turns": turns}))
    console = StepConsole(settings_of({"env": LINE, "steps": 3}), tmp_path)
    for step in (1, 2, 3):
        console.show_step(step, 3, {})
    first, second, line, third = capsys.readouterr().err.splitlines()
    assert [text[:8] for text in (first, second, third)] == ["step 1/3", "step 2/3", "step 3/3"]
    assert r"step 2, an episode with reward 1: [red]up \x07 > down" in line


def test_run_that_may_converge_shows_its_pace(now):
    run = progress.Progress(steps=200, max_turns=5, stops_early=True)
    run.begin(0, progress.StepPlan(episodes=4))
    with run.phase(progress.PLAYING, 1, 4):
        now[0] += 7
    run.end_step(1)
    assert run.describe_time_left() == " | 7 s a step"
    with run.phase(progress.PLAYING, 2, 4):
        assert "min left" not in run.describe()


def print_steps(steps, capsys, monkeypatch, seconds=1e9):
    monkeypatch.setattr("pz_agents.commands.train_console._STEP_SECONDS", seconds)
    console = StepConsole(settings_of({"env": LINE, "steps": len(steps)}))
    for step, metrics in enumerate(steps, start=1):
        console.show_step(step, len(steps), metrics)
    return capsys.readouterr().err.splitlines()


def test_warm_start_run_prints_what_changed(capsys, monkeypatch):
    warm = {"success": 0.1, "warm_start/learning": 1.0}
    search = {"success": 0.5, "train/memory": 1.0}
    wins = {"search_lead": 0.1, "search_success": 0.2, "warm_start_success": 0.1}
    validated = search | {f"validation/{name}": value for name, value in wins.items()}
    steps = [warm, warm, warm | {"success": 0.5}, search, validated, *[search] * 16]
    steps += [search | {"failed_episodes": 2.0}] * 3
    assert print_steps(steps, capsys, monkeypatch) == [
        "step 1/24 | success 0.100 (warm start)",
        "step 3/24 | success 0.500 (warm start)",
        "step 4/24 | success 0.500 (with memory)",
        "step 10/24 | success 0.500 | validation: search wins 20%, warm start 10%",
        "step 20/24 | success 0.500",
        "step 22/24 | success 0.500 failed episodes 2",
        "step 24/24 | success 0.500 failed episodes 2",
    ]


@pytest.mark.parametrize(
    ("metrics", "seconds"),
    [({}, 1e9), ({"train/memory": 0.0}, 0.0), ({"train/memory": 0.0, "eval_success": 1.0}, 1e9)],
    ids=["other method", "slow", "evaluated"],
)
def test_unchanged_step_keeps_its_line(metrics, seconds, capsys, monkeypatch):
    assert len(print_steps([{"success": 0.5} | metrics] * 5, capsys, monkeypatch, seconds)) == 5


def test_fresh_model_is_given_time_for_its_first_wins(caplog):
    Warnings(starts_fresh=True).observe(NO_SIGNAL)
    assert "let it train" in caplog.text
    assert "too hard" not in caplog.text
