"""The verdict of a run: its statistics, its words, and that it leaves the training alone."""

import json
from unittest.mock import Mock

import pytest
from scipy import stats

from pz_agents.commands.train_console import show_result
from pz_agents.training.run import settings_of, train
from pz_agents.training.verdict import Verdict, compare, estimate, paired_sign, read_verdict
from pz_agents.training.verdict.judge import Judge, count_episodes, gives_verdict
from tests.support.errands import ERRANDS

LINE = "pz/NumberLine-v0"
SMALL = {"steps": 2, "max_turns": 3, "eval_episodes": 0}
LANGUAGE = {"groups_per_step": 2, "group_size": 2, "max_new_tokens": 8, "choose": True}


def wins(count, of=40):
    values = [1] * count + [0] * (of - count)
    return {"success": values, "score": values}


@pytest.mark.parametrize(("gained", "lost"), [(5, 0), (6, 0), (12, 4), (14, 4), (3, 15), (0, 0)])
def test_the_paired_test_agrees_with_the_exact_sign_test(gained, lost):
    first, second = [1] * gained + [0] * lost + [1], [0] * gained + [1] * lost + [1]
    is_clear = gained + lost > 0 and stats.binomtest(gained, gained + lost).pvalue < 0.05
    assert paired_sign(first, second) == is_clear * (1 if gained > lost else -1)


def test_partial_credit_gets_students_interval():
    values = [0.2, 0.5, 0.4, 0.9, 0.6, 0.3, 0.5, 0.7]
    low, high = stats.ttest_1samp(values, 0).confidence_interval()
    assert estimate("score", values)[1:3] == pytest.approx((low, high), abs=1e-3)


@pytest.mark.parametrize(
    ("before", "after", "random", "words"),
    [
        (4, 36, 8, "it learned"),
        (0, 9, 8, "it improved, but not enough"),
        (
            6,
            7,
            20,
            "no clear gain. Success is not clearly different from before, but clearly worse",
        ),
        (30, 10, 8, "it got worse"),
        (40, 40, 8, "there was nothing to learn"),
    ],
)
def test_only_a_player_ahead_of_its_start_and_of_chance_has_learned(before, after, random, words):
    comparison = compare(LINE, wins(before), wins(after), wins(random))
    assert comparison.headline().startswith(words)
    assert comparison.learned == (words == "it learned")


def test_success_is_shown_beside_partial_credit():
    before, after = ({"success": [0] * 20, "score": [score] * 20} for score in (0.1, 0.6))
    comparison = compare(LINE, before, after, before)
    assert comparison.headline().startswith("it learned. Score")
    assert comparison.headline().endswith("success has not clearly risen.")
    assert all("success   0.0 %" in line and "score" in line for line in comparison.table())


@pytest.mark.parametrize(
    ("given", "episodes"),
    [
        ({"preset": "smoke"}, 0),
        ({"steps": 1}, 32),
        ({"algorithm": "unizero", "preset": "tasks"}, 120),
        ({"algorithm": "unizero", "preset": "frontier"}, 8),
        ({}, 128),
    ],
)
def test_the_verdict_is_sized_by_the_run(given, episodes):
    token = gives_verdict.set(True)
    assert count_episodes(settings_of({"env": LINE, **given})) == episodes
    gives_verdict.reset(token)


@pytest.mark.parametrize(
    "given",
    [
        {"algorithm": "grpo", **LANGUAGE},
        {"algorithm": "priorzero", "preset": "debug"},
        {"algorithm": "drrn", "turns_per_step": 12},
    ],
    ids=lambda given: given["algorithm"],
)
def test_a_verdict_changes_no_byte_of_the_training_and_survives_a_resume(tmp_path, given):
    def stop(step, steps, metrics):
        raise KeyboardInterrupt

    def stop_and_resume(episodes):
        settings = settings_of({"env": LINE, **SMALL, **given, "verdict_episodes": episodes})
        with pytest.raises(KeyboardInterrupt):
            train(settings, tmp_path / str(episodes), on_progress=stop)
        assert read_verdict(tmp_path / str(episodes)) is None
        return train(settings, tmp_path / str(episodes))

    plain, policy = stop_and_resume(0), stop_and_resume(6)
    assert plain.verdict is None
    (comparison,) = policy.verdict.comparisons
    players = comparison.before, comparison.after, comparison.random
    assert [player["success"].episodes for player in players] == [6, 6, 6]
    last = "checkpoints/step_000002"
    files = [path for path in (plain.parent / last).rglob("*") if path.is_file()]
    for path in (*files, plain.parent / "metrics.jsonl"):
        if path.name not in ("config.json", "manifest.json", "experience.db"):
            assert (
                path.read_bytes() == (policy.parent / path.relative_to(plain.parent)).read_bytes()
            )


def test_a_run_that_learns_says_so_and_an_extended_one_is_measured_again(tmp_path, capsys):
    values = {
        "algorithm": "unizero", "preset": "tasks", "env": ERRANDS, "steps": 1, "max_turns": 4,
        "replay_ratio": 0.3, "eval_episodes": 4, "verdict_episodes": 32,
        "network": {"embed": 32, "buckets": 512}, "replay": {"horizon": 2},
        "learner": {"learning_rate": 5e-3, "target_rate": 0.1, "batch_windows": 16},
    }  # fmt: skip
    first = train(settings_of(values), tmp_path).verdict
    longer = settings_of(values | {"steps": 5})
    policy = train(longer, tmp_path)
    assert (first.step, policy.verdict.step, policy.verdict.learned) == (1, 5, True)
    assert policy.verdict.comparisons[0].before == first.comparisons[0].before
    show_result(longer, tmp_path, policy)
    lines = capsys.readouterr().out.splitlines()
    assert lines[0].startswith("Verdict: it learned")
    assert [line.split()[0] for line in lines[1:]] == [
        *("32", "before", "after", "random", "verdict:", "policy:")
    ]


def test_a_finished_run_gets_a_verdict_when_one_is_asked_for(tmp_path):
    values = {"algorithm": "graph", "env": LINE, **SMALL, "turns_per_step": 60}
    assert train(settings_of(values), tmp_path).verdict is None
    text = str(train(settings_of(values | {"verdict_episodes": 12}), tmp_path).verdict)
    assert "the start was not measured" in text
    assert "held-out tasks also occur in training" in text


@pytest.mark.parametrize("split", ["both", "train"])
def test_chats_are_judged_by_their_held_out_loss_if_any_are_held_out(
    tmp_path, micro, split, capsys
):
    turns = ("user", "hi {}"), ("assistant", "yes"), ("user", "sure?"), ("assistant", "yes")
    rows = [
        {"messages": [{"role": role, "content": text.format(n)} for role, text in turns]}
        for n in range(100)
    ]
    (tmp_path / "chats.jsonl").write_text("\n".join(map(json.dumps, rows)))
    data = [{"path": str(tmp_path / "chats.jsonl"), "split": split}]
    values = {"algorithm": "sft", "model": str(micro), "datasets": data, "steps": 2}
    settings = settings_of(values | {"verdict_episodes": 32})
    policy = train(settings, tmp_path / "run")
    show_result(settings, tmp_path / "run", policy)
    printed = capsys.readouterr()
    if split == "both":
        assert "it learned. Loss is clearly better than before." in printed.out
        assert "Random play is not defined" in printed.out
    else:
        assert "No verdict: no data set has `split: eval`" in printed.err


@pytest.mark.parametrize(
    ("won", "slope", "is_given"), [(25, 0.02, True), (25, 0.0, False), (40, 0.02, False)]
)
def test_more_steps_are_advised_while_an_unsolved_game_improves(won, slope, is_given, tmp_path):
    lines = (json.dumps({"step": step, "reward": slope * step}) + "\n" for step in range(1, 31))
    (tmp_path / "metrics.jsonl").write_text("".join(lines))
    settings = settings_of({"env": LINE, "preset": "auto"})
    judge = Judge(settings, tmp_path, Mock(), 30, Mock(), Mock(), Mock())
    hint = judge._hint(Verdict(30, (compare(LINE, wins(2), wins(won), wins(2)),)))
    assert ("Raise `steps`" in hint) == is_given
