"""What the console says of runs with own rewards, without retries, or with clipped values."""

from pz_agents.training.metrics import read_metrics, step_line
from pz_agents.training.run import train
from pz_agents.training.settings import TrainSettings
from pz_agents.training.verdict.warning_signs import Warnings


def warnings_of(caplog, *steps):
    caplog.clear()
    warnings = Warnings()
    for metrics in steps:
        warnings.observe(metrics)
    return caplog.messages


def test_with_own_rewards_success_is_shown_only_as_the_environments():
    metrics = {"reward": 0.125, "success": 0.0, "eval_success": 0.0, "eval_reward": 0.5}
    assert step_line(metrics) == "reward 0.125 success 0.000 eval 0.000 eval reward 0.500"
    metrics["env_reward"] = 0.0
    assert step_line(metrics) == "reward 0.125 eval reward 0.500"
    assert "env success 0.250" in step_line(metrics | {"success": 0.25})


def test_r3l_without_retries_says_so_once(caplog):
    none = {"retries": 0.0, "success": 0.0, "reflections": 4.0, "reflection_failures": 3.0}
    (message,) = warnings_of(caplog, none, none)
    assert "no attempt was retried in this step: 3 of 4 reflections" in message
    assert "retries 0" in step_line(none)
    assert not warnings_of(caplog, none | {"retries": 1.0}, none)
    assert not warnings_of(caplog, none | {"success": 1.0})


def test_clipped_values_are_reported_once(caplog):
    steps = [{"train/clipped_targets": share} for share in (0.0, 0.25, 0.5)]
    (message,) = warnings_of(caplog, *steps)
    assert message.startswith("25% of the world model's reward or value targets")


def test_dapo_with_a_reward_function_plays_one_round(tmp_path, caplog):
    caplog.set_level("INFO", "pz_agents")
    (tmp_path / "pay.py").write_text(
        "def pay(completions, **_):\n    return [n % 2 for n in range(len(completions))]\n"
    )
    settings = TrainSettings(
        algorithm="dapo", env="pz/Countdown-v0", steps=1, groups_per_step=2, group_size=2,
        max_turns=1, max_new_tokens=2, reward_function=f"{tmp_path}/pay.py:pay",
    )  # fmt: skip
    train(settings, tmp_path / "run")
    (metrics,) = read_metrics(tmp_path / "run" / "metrics.jsonl")
    assert (metrics["groups"], metrics["rows"], metrics["reward"]) == (2, 4, 0.5)
    assert "dynamic sampling is off" in caplog.text
    assert "too hard" not in caplog.text
    assert "success" not in step_line(metrics | {"seconds": 1.0})
