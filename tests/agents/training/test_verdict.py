"""The verdict of a run: its statistics, its words, and that it leaves the training alone."""

import json
import random
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from scipy import stats

from pz_agents.commands.train_console import show_result
from pz_agents.policy_records.trained_tasks import count_trained, task_key
from pz_agents.priorzero.trainer import PriorZeroTrainer
from pz_agents.training.run import settings_of, train
from pz_agents.training.trainer import Trainer
from pz_agents.training.verdict import Verdict, build_verdict, compare, judge, read_verdict
from pz_agents.training.verdict.judge import count_episodes
from pz_agents.training.verdict.measures import tabulate
from pz_agents.training.verdict.samples import estimate, paired_sign
from pz_agents.training.verdict.start import can_rebuild
from pz_agents.training.verdict.warning_signs import Warnings
from pz_envs.textenv import Outcome, TextEnv
from tests.support.errands import ERRANDS

LINE = "pz/NumberLine-v0"
SMALL = {"steps": 2, "max_turns": 3, "eval_episodes": 0}
IMPROVING = {"variant": "improve", "model": "tiny", "episodes_per_step": 4, "max_updates": 1}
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
    assert str(Verdict(1, (comparison,))).startswith("Verdict: no episode was won, though it")
    assert comparison.headline().startswith("it learned. Score")
    assert comparison.headline().endswith("success has not clearly risen.")
    assert all("success   0.0 %" in line and "score" in line for line in comparison.table())


@pytest.mark.parametrize(
    ("given", "episodes"),
    [
        ({"preset": "smoke"}, 0),
        ({"preset": "none", "steps": 1, "groups_per_step": 1}, 8),
        ({"preset": "none", "steps": 1}, 32),
        ({"preset": "none", "steps": 200}, 128),
        ({"algorithm": "unizero", "preset": "tasks"}, 120),
        ({"algorithm": "unizero", "preset": "frontier"}, 8),
        ({}, 100),
    ],
)
def test_the_verdict_is_sized_by_the_run(given, episodes):
    assert count_episodes(settings_of({"env": LINE, **given})) == episodes


@pytest.mark.parametrize(
    "given",
    [
        {"algorithm": "grpo", **LANGUAGE},
        {"algorithm": "priorzero", "preset": "debug"},
        {"algorithm": "drrn", "turns_per_step": 12},
    ],
    ids=lambda given: given["algorithm"],
)
@pytest.mark.quick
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


@pytest.mark.parametrize(
    "given",
    [
        {"algorithm": "grpo", **LANGUAGE, "learning_rate": 0.01},
        {"algorithm": "drrn", "turns_per_step": 12},
        pytest.param({"algorithm": "priorzero", **IMPROVING}, marks=pytest.mark.slow),
    ],
    ids=lambda given: given["algorithm"],
)
def test_rebuilt_start_plays_like_the_first(tmp_path, given, monkeypatch, no_plots):
    def run(folder):
        def read(*unused):
            stored.append(json.loads((folder / "verdict.json").read_text()))

        stored = []
        train(settings, folder, on_progress=read)
        read()
        return stored[0], stored[-1]

    settings = settings_of({"env": LINE, **SMALL, **given, "verdict_episodes": 12})
    early, late = run(tmp_path / "last")
    assert not early.keys() & {"before", "random", "model_before"}
    monkeypatch.setattr(judge, "can_rebuild", lambda *unused: False)
    early, first = run(tmp_path / "first")
    assert early["before"] == late["before"]
    for player in ("after", "random", "model_before", "model_after"):
        assert first.get(player) == late.get(player)


def test_users_model_is_not_rebuilt(micro):
    assert can_rebuild(settings_of({"env": LINE, "model": "mini"}), Trainer)
    assert not can_rebuild(settings_of({"env": LINE, "model": str(micro)}), Trainer)


def test_frozen_model_plays_alone_once(tmp_path, no_plots):
    values = {"algorithm": "priorzero", **IMPROVING, "wm_llm_ratio": 1.0, "verdict_episodes": 2}
    play = PriorZeroTrainer.play_model_alone
    with patch.object(PriorZeroTrainer, play.__name__, autospec=True, side_effect=play) as spy:
        alone = train(settings_of({"env": LINE, **SMALL, **values}), tmp_path).verdict.model_alone
    assert spy.call_count == 1
    assert alone["before"] == alone["after"]


class OneTurn(TextEnv):
    def _start(self, seed, options):
        self._task_id = str(seed)
        return Outcome(f"Door {seed}.", 0.0, admissible_commands=("wait",))

    def _advance(self, command):
        return Outcome("Too late.", 0.0, truncated=True, admissible_commands=("wait",))


@pytest.mark.parametrize("max_turns", [1, 5])
def test_games_limit_is_not_called_max_turns(tmp_path, max_turns, no_plots):
    values = {"algorithm": "graph", "env": f"{__name__}:OneTurn", "turns_per_step": 4}
    settings = settings_of(values | SMALL | {"max_turns": max_turns, "verdict_episodes": 8})
    text = str(train(settings, tmp_path).verdict)
    assert "The game's own limit (at turn 1" in text
    assert f"max_turns={2 * max_turns}" not in text


@pytest.mark.parametrize("turns", [4, 20])
def test_warning_blames_max_turns_only_if_reached(turns):
    warnings = Warnings(max_turns=20)
    warnings.observe({"truncated_turns": 1.0, "turns": turns, "groups": 40, "usable_groups": 0})
    assert warnings.has_said("max_turns") == (turns == 20)


def test_a_run_that_learns_says_so_and_an_extended_one_is_measured_again(
    tmp_path, capsys, seed, expect
):
    values = {
        "algorithm": "unizero", "preset": "tasks", "env": ERRANDS, "steps": 1, "max_turns": 4,
        "replay_ratio": 0.3, "eval_episodes": 4, "verdict_episodes": 32, "seed": seed,
        "network": {"embed": 32, "buckets": 512}, "replay": {"horizon": 2},
        "learner": {"learning_rate": 5e-3, "target_rate": 0.1, "batch_windows": 16},
    }  # fmt: skip
    first = train(settings_of(values), tmp_path).verdict
    longer = settings_of(values | {"steps": 5})
    policy = train(longer, tmp_path)
    [played] = policy.verdict.comparisons
    expect(played.after["success"].mean, ">", played.random["success"].high)
    assert (first.step, policy.verdict.step, policy.verdict.learned) == (1, 5, True)
    assert played.before == first.comparisons[0].before
    show_result(longer, tmp_path, policy)
    printed = capsys.readouterr()
    lines = printed.out.splitlines()
    assert [line.partition(":")[0] for line in printed.err.splitlines()[-3:]] == [
        *("watch", "compare", "train on")
    ]
    assert lines[0].startswith("Verdict: it learned")
    assert [line.split()[0] for line in lines[1:]] == [
        *("32", "before", "after", "random", "Method:", "policy:")
    ]


def test_a_finished_run_gets_a_verdict_when_one_is_asked_for(tmp_path):
    values = {"algorithm": "graph", "preset": "none", "env": LINE, **SMALL, "turns_per_step": 60}
    assert train(settings_of(values), tmp_path).verdict is None
    text = str(train(settings_of(values | {"verdict_episodes": 12}), tmp_path).verdict)
    assert "the start was not measured" in text
    assert "in training)" in text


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


def figures(rewards, *, scores=None, won=None, most=1.0):
    """Return what a verdict keeps of episodes; a reward of None is a failed episode."""
    scores = rewards if scores is None else scores
    episodes = [
        SimpleNamespace(
            failure="agent" if reward is None else "",
            reward=reward or 0.0,
            status="failed" if reward is None else "ok",
            score=score or 0.0,
            max_score=most,
            score_norm=min(max((score or 0.0) / most, 0.0), 1.0) if most else 0.0,
            success=bool(won and won[number]),
        )
        for number, (reward, score) in enumerate(zip(rewards, scores, strict=True))
    ]
    return tabulate(episodes, has_own_rewards=False)


@pytest.mark.parametrize(
    ("before", "after", "words"),
    [
        (figures([-30, -20] * 8), figures([-5, -9] * 8), "it learned. Reward"),
        (figures([40, 50] * 8), figures([30, 20] * 8), "it got worse. Reward"),
        (figures([1, 2] * 8, scores=[0] * 16), figures([4] * 16, scores=[0] * 16), "it learned"),
        (figures([0] * 16, scores=[-7] * 16), figures([0] * 16, scores=[-2] * 16), "it learned"),
        # Every episode is won, in more or fewer steps.
        (
            figures([-9, -8] * 8, scores=[1] * 16, won=[1] * 16),
            figures([-4] * 16, scores=[1] * 16, won=[1] * 16),
            "it learned. Reward",
        ),
        (*[figures([-9, -8] * 8, scores=[1] * 16, won=[1] * 16)] * 2, "no clear gain. Reward"),
        # It stops a bet that is sometimes won, and loses on average.
        (figures([1, -3, -3] * 10, won=[1, 0, 0] * 10), figures([0] * 30), "it only learned to"),
        # To fail is not to pay nothing.
        (figures([-3] * 16), figures([None] * 15 + [-3]), "no clear gain"),
    ],
)
def test_rewards_decide_where_the_score_cannot_show_a_gain(before, after, words):
    assert compare("game", before, after, before).headline().startswith(words)


def costly(wins, cost):
    """Return 40 episodes that each cost so much. A win earns 1."""
    won = [1] * wins + [0] * (40 - wins)
    return figures([win - cost for win in won], scores=won, won=won)


@pytest.mark.parametrize(
    ("start", "after", "expert", "gives_up"),
    [
        (costly(2, 0.5), costly(2, 0), None, True),
        (costly(0, 0.5), costly(0, 0), costly(40, 0.3), True),
        (costly(0, 0.5), costly(0, 0), None, False),  # the game may have no wins
        (costly(2, 0.5), costly(2, 0), costly(40, 1.5), False),  # wins cost more than they pay
        (costly(2, 0.5), costly(15, 0), None, False),
        (costly(30, 0.5), costly(30, 0), None, False),
        (costly(2, -0.1), costly(2, -0.5), None, False),  # its defeats earn something
    ],
)
def test_giving_up_is_told_from_learning(start, after, expert, gives_up):
    for random_play in (start, {}):
        comparison = compare("game", start, after, random_play, expert=expert)
        assert comparison.learned
        assert comparison.only_avoids_costs == gives_up
        assert comparison.headline().startswith("it learned") != gives_up


class Mine(TextEnv):
    """Three digs reach the gold. One task in ten is won without them."""

    def _start(self, seed, options):
        self._task_id, self.depth, self.is_lucky = str(seed), 0, seed % 10 == 0
        self._max_score = 1.0
        return Outcome("A shaft.", 0.0, admissible_commands=("dig", "rest", "leave"))

    def _advance(self, command):
        if command == "leave":
            won = self.is_lucky or self.depth >= 3
            return Outcome("Home.", float(won), float(won), terminated=True, success=won)
        self.depth = self.depth + 1 if command == "dig" else 0
        return Outcome("Dark.", 0.0, -0.2, admissible_commands=("dig", "rest", "leave"))


class MineWithExpert(Mine):
    def expert_action(self):
        return "dig" if self.depth < 3 else "leave"


class Quitter:
    """Rests until it has learned, and then leaves at once."""

    command = "rest"

    def act(self, turns):
        return [self.command if turn.index < 3 else "leave" for turn in turns]

    def learn(self, trajectories):
        self.command = "leave"

    def save(self, folder):
        (folder / "command").write_text(self.command)

    def load(self, folder):
        self.command = (folder / "command").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("game", ["Mine", "MineWithExpert"])
def test_quitter_gets_the_expert(game, tmp_path, no_plots, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "mine.py").write_text(
        f"from {__name__} import {game} as Base\nclass Game(Base): ..."
    )
    given = {"algorithm": "learn", "agent": f"{__name__}:Quitter", "env": "./mine.py:Game"}
    settings = settings_of(given | {"steps": 1, "verdict_episodes": 60})
    verdict = train(settings, tmp_path / "run").verdict
    assert str(verdict).startswith("Verdict: it only learned to avoid costs, not to win.")
    assert ("expert success 100.0 %" in str(verdict)) == (game == "MineWithExpert")


def simulate(stream, tasks, *, gain=0.0):
    """Return the task of each episode, and the returns of two greedy policies and random play."""
    order = [stream.randrange(tasks) for _ in range(96)]
    draw = stream.choice([lambda: float(stream.random() < 0.5), lambda: stream.gauss(0, 1)])
    before, after = ([draw() + shift for _ in range(tasks)] for shift in (0.0, gain))
    returns = [before[n] for n in order], [after[n] for n in order], [draw() for _ in order]
    return list(map(str, order)), returns


@pytest.mark.parametrize("tasks", [1, 3, 6, 12, 30])
def test_without_learning_at_most_one_verdict_in_twenty_says_that_it_learned(tasks):
    stream, by_task, by_episode = random.Random(tasks), 0, 0
    for _ in range(200):
        keys, returns = simulate(stream, tasks)
        before, after = (figures(values) for values in returns[:2])
        by_task += compare("game", before, after, {}, keys).learned
        by_episode += compare("game", before, after, {}).learned
    assert by_task <= 10 < by_episode


@pytest.mark.parametrize("most", [0.0, 1.0], ids=["no maximum", "maximum left unset"])
def test_a_constant_added_to_every_return_changes_no_verdict(most):
    stream, seen = random.Random(0), set()
    for _ in range(40):
        keys, returns = simulate(stream, 20, gain=stream.choice([-1.0, 0.0, 0.4, 1.0]))
        verdicts = set()
        for shift in (0.0, -1000.0, 2.5):
            players = (figures([r + shift for r in values], most=most) for values in returns)
            comparison = compare("game", *players, keys)
            verdicts.add((comparison.over_start, comparison.over_random))
        assert len(verdicts) == 1
        seen |= verdicts
    assert {over_start for over_start, _ in seen} == {-1, 0, 1}


@pytest.mark.parametrize(
    ("trained", "headline", "episodes"),
    [
        (0, "too few tasks", "60 episodes of 3 held-out tasks"),
        (2, "too few tasks", "60 episodes of 3 tasks (2 in training)"),
        (3, "it learned", "60 episodes of 3 tasks (all in training)"),
    ],
)
def test_few_tasks_allow_a_verdict_only_on_themselves(trained, headline, episodes):
    comparison = compare("game", wins(0, 60), wins(60, 60), {}, list("abc") * 20, trained)
    assert comparison.headline().startswith(headline)
    assert comparison.describe_episodes() == episodes
    assert (comparison.after["success"].low < 0.5) == (trained < 3)


def test_a_users_tasks_differ_by_their_instruction_and_old_records_still_match():
    red, blue, old = (task_key("./g.py:G", "", "A hall.", goal) for goal in ("Red", "Blue", ""))
    assert count_trained({red}, [red, blue]) == (1, 2)
    assert count_trained({old}, [red, blue]) == (2, 2)


def test_a_moved_game_keeps_its_start():
    old, new = {"/old/game.py:Game": wins(2)}, "/new/game.py:Game"
    stored = {"step": 3, "before": old, "random": old, "after": {new: wins(30)}}
    assert build_verdict(stored | {"tasks": {new: []}, "trained_tasks": {new: 0}}).learned


def test_old_verdict_opens_without_tasks_and_keeps_its_command_as_a_note(tmp_path):
    players = {"before": {LINE: wins(2)}, "random": {LINE: wins(2)}, "after": {LINE: wins(30)}}
    advice = {"notes": ["It was still rising."], "command": ["train", "--out", "{run}-2"]}
    stored = {"format_version": 4, "step": 3, **players, **advice}
    (tmp_path / "verdict.json").write_text(json.dumps(stored))
    verdict = read_verdict(tmp_path)
    assert verdict.learned
    assert verdict.notes == ("It was still rising.", "Try: train --out RUN-2")


@pytest.mark.parametrize(
    "given", [{"algorithm": "planner", "warm_start": "none"}, {"algorithm": "grpo", **LANGUAGE}]
)
def test_a_run_that_its_turn_limit_cuts_says_so(tmp_path, given):
    values = {"env": "pz/Sokoban-v0", "env_kwargs": {"size": 6, "boxes": 2}, "verdict_episodes": 8}
    settings = settings_of(values | SMALL | {"steps": 1, "max_turns": 1} | given)
    notes = train(settings, tmp_path / "run").verdict.notes
    assert any("max_turns=1" in note and "8 episodes" in note for note in notes)


def test_an_outage_before_training_is_no_gain():
    def play(lost):
        whole = SimpleNamespace(status="ok", failure="", reward=1, score=1, max_score=1)
        whole.success = whole.score_norm = 1
        failed = SimpleNamespace(**vars(whole) | {"status": "failed", "failure": "no_reply"})
        failed.success = failed.score_norm = 0
        return tabulate([failed] * lost + [whole] * (40 - lost), has_own_rewards=False)

    comparison = compare(LINE, play(lost=20), play(lost=0), {})
    assert not comparison.learned
    assert comparison.before["success"].mean == 1
    assert comparison.after["success"].episodes == 20


@pytest.mark.parametrize(("alone", "whole"), [(12, 25), (25, 12)])
@pytest.mark.parametrize("player", ["model_after", "warm_start"])
def test_player_does_not_lead_itself_where_minutes_cut_its_episodes(player, alone, whole):
    def play(count):
        wins = [int(number >= 10) for number in range(count)]
        return {"game": {"success": wins, "score": wins}}

    stored = {"step": 1, "after": play(whole), player: play(alone), "random": {}}
    stored |= {"tasks": {"game": list(map(str, range(whole)))}, "trained_tasks": {"game": 0}}
    assert "the whole agent: +0.0 % (not clear)" in str(build_verdict(stored))


class ShortAtFirst(TextEnv):
    """The first attempt at a task is lost at once; later ones never end."""

    seed = None

    def _start(self, seed, options):
        self._task_id, self.is_first, self.seed = "one", seed != self.seed, seed
        return Outcome("Wait.", 0.0, admissible_commands=("wait",))

    def _advance(self, command):
        return Outcome("Wait.", 0.0, terminated=self.is_first, admissible_commands=("wait",))


def test_turn_limit_is_named_as_set_where_attempts_differ_in_length(tmp_path, no_plots):
    values = {"algorithm": "graph", "env": f"{__name__}:ShortAtFirst", "turns_per_step": 4}
    values |= SMALL | {"max_turns": 15, "verdict_episodes": 8, "env_kwargs": {"attempts": 3}}
    assert "(`max_turns=15`) cut" in str(train(settings_of(values), tmp_path).verdict)
