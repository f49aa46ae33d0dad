"""A trained policy is played as its run played it, wherever the run is named as a model."""

import json
import random
import shutil
from pathlib import Path

import pytest
from stored_samples import store_config
from typer.testing import CliRunner

from pz_agents import cli
from pz_agents.commands.train_options import choose_settings
from pz_agents.evaluation import cli as evaluation
from pz_agents.evaluation import progress
from pz_agents.llm_rl import collector
from pz_agents.policy_records.play import FILE, PlayRecord, read_play_record
from pz_agents.training.run import settings_of, train
from pz_envs._formats import NewerFormatError

SMALL = {"model": "mini", "steps": 1, "groups_per_step": 1, "group_size": 2, "eval_episodes": 4}
SMALL["verdict_episodes"] = 0
VALUES = {
    "choose": [True, "whole", False],
    "template": ["compact", "chat", "brief"],
    "max_new_tokens": [1, 2, 9],
    "max_turns": [1, 2, 5],
    "temperature": [0.3, 2.0, 1.0],
    "precision": ["float32", "bfloat16", "auto"],
    "env_kwargs": [{"max_position": 9}, {"max_position": 3}, {}],
}


def draw(index):
    """Return one of three seeded combinations, which have every value of every setting."""
    seed, place = divmod(index, 3)
    return {
        name: random.Random(f"{name}{seed}").sample(values, 3)[place]
        for name, values in VALUES.items()
    }


def pz(*words):
    result = CliRunner().invoke(cli.app, [str(word) for word in words], catch_exceptions=False)
    assert result.exit_code == 0, result.output
    return result


def tokens(played):
    return sorted(
        (item.task_id, [(s.sample.prompt_ids.tolist(), s.action) for s in item.steps])
        for item in played
    )


@pytest.fixture
def episodes(monkeypatch):
    """Collect the episodes of every evaluation, in a run or by `eval`."""
    played = []
    summarize, report = collector.summarize, evaluation._report
    monkeypatch.setattr(collector, "summarize", lambda own: played.append(own) or summarize(own))
    monkeypatch.setattr(
        evaluation, "_report", lambda own, *rest: played.append(own) or report(own, *rest)
    )
    return played


@pytest.mark.parametrize(
    "index", [0, 1, 2, *(pytest.param(n, marks=pytest.mark.sweep) for n in range(3, 12))]
)
def test_eval_plays_the_episodes_of_the_runs_own_evaluation(index, episodes, tmp_path):
    train(settings_of({**SMALL, "env": "pz/NumberLine-v0", **draw(index)}, "test"), tmp_path)
    assert "plays as in its run" in pz("eval", "--model", tmp_path, "-n", 4).stderr
    inside, after = map(tokens, episodes)
    assert after == inside


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    folder = tmp_path_factory.mktemp("record") / "run"
    values = {"env": "pz/NumberLine-v0", "choose": "whole", "max_turns": 3, "max_new_tokens": 7}
    train(settings_of({**SMALL, **values, "temperature": 0.7, "eval_episodes": 0}, "test"), folder)
    return folder


def test_the_record_goes_with_the_policy(run, tmp_path):
    shutil.copytree(run / "policy", tmp_path / "copy")
    for name in (run, tmp_path / "copy", f"vllm:{run}/policy?enable_thinking=false"):
        record = read_play_record(name)
        assert (record.choose, record.in_env("pz/NumberLine-v0").max_turns) == ("whole", 3)
    for name in ("mini", "openai:m@http://localhost:1/v1", "scripted:a", None):
        assert read_play_record(name) == PlayRecord()


def test_a_run_without_the_file_gets_its_record_from_its_settings(run, tmp_path):
    old = shutil.copytree(run, tmp_path / "old", ignore=shutil.ignore_patterns(FILE))
    assert read_play_record(old) == read_play_record(run)


def test_a_record_of_a_later_release_is_refused(run, tmp_path):
    later = shutil.copytree(run / "policy", tmp_path / "later")
    (later / FILE).write_text('{"format_version": 99}')
    with pytest.raises(NewerFormatError):
        read_play_record(later)


def test_one_line_names_the_flags_that_differ(run):
    flags = ("--max-turns", 2, "--set", "choose=false", "--set", "max_new_tokens=7")
    (line,) = [
        line
        for line in pz("eval", "--model", run, "-n", 1, *flags).stderr.splitlines()
        if "differently" in line
    ]
    assert line.endswith('choose=false (the run: "whole"), max_turns=2 (the run: 3)')


def test_another_environment_keeps_its_own_limit_and_another_agent_its_temperature(run):
    said = pz("eval", "--model", run, "-n", 1, "--env", "pz/Blackjack-v0", "--agent", "best-of-n")
    assert said.stderr.splitlines()[0].endswith("as in its run: max_new_tokens=7")


def resolve(out, start, *assignments, **options):
    options = {"data": [], "config": None, "settings": list(assignments), "steps": 1, **options}
    return choose_settings(options, out, start)[0]


def test_a_run_that_starts_from_it_plays_alike_unless_told_otherwise(run, tmp_path):
    for settings in (
        resolve(tmp_path, run),
        resolve(tmp_path, None, model=str(run), env="pz/NumberLine-v0"),
    ):
        played = settings.choose, settings.max_turns, settings.max_new_tokens, settings.temperature
        assert played == ("whole", 3, 7, 0.7)
    assert resolve(tmp_path, run, "max_turns=8").max_turns == 8


def test_a_run_that_began_without_inheriting_goes_on_as_it_began(run, tmp_path):
    began = resolve(tmp_path, run, "choose=false", "temperature=1")
    store_config(tmp_path, began.resolved())
    assert resolve(tmp_path, run).resolved() == began.resolved()


def test_rows_are_asked_in_every_later_stage_as_imitation_taught_them(episodes, tmp_path):
    rows = tmp_path / "sums.csv"
    rows.write_text("q,gold\n" + "".join(f"What is {n} + 1?,{n + 1}\n" for n in range(40)))
    common = ("--data", rows, "--steps", 1, "--set", "eval_episodes=all")
    common += ("--set", "verdict_episodes=0")
    common += ("--set", "input=q", "--set", "output=gold", "--set", "learning_rate=1e-12")
    pz("train", "--algorithm", "sft", "--model", "mini", "--out", tmp_path / "sft", *common)
    pz("train", "--from", tmp_path / "sft", "--out", tmp_path / "rl", *common)
    pz("eval", "--data", rows, "--model", tmp_path / "rl")
    taught, *later = ([turns for _, turns in tokens(played)] for played in episodes)
    assert [sorted(turns) for turns in later] == [sorted(taught)] * 2


def test_eval_shows_progress_and_says_early_that_replies_never_end(monkeypatch):
    monkeypatch.setattr(progress, "_PIPED_SECONDS", 0.0)
    flags = ("--env", "pz/NumberLine-v0", "--max-turns", 5, "--set", "max_new_tokens=1")
    *lines, gap, label = pz("eval", "--model", "tiny", "-n", 4, *flags).stderr.splitlines()
    assert (gap, label.partition(" (")[0]) == ("", "All metrics, for programs")
    (warning,) = [index for index, line in enumerate(lines[:-1]) if "replies were cut" in line]
    assert lines[warning - 1] == "0 of 4 episodes, 15 replies"
    assert lines[-3].startswith("4 of 4 episodes")
    assert lines[-2].startswith("The turn limit of 5 ended")
    assert lines[-1].startswith("Won 0.0 % of episodes")
    assert lines[-1].endswith("100 % of its replies were cut.")


def test_all_tasks_drop_the_endless_draw():
    kwargs = {"pz/ScienceWorld-v0": {"draw": "task", "task": "boil"}, "pz/WebShop-v0": {"draw": 1}}
    kwargs["Mine-v0"] = {"draw": "task"}
    record = PlayRecord(environments={env: {"env_kwargs": kw} for env, kw in kwargs.items()})
    finite = record.with_finite_tasks()
    assert finite.in_env("pz/ScienceWorld-v0").env_kwargs == {"task": "boil"}
    assert finite.in_env("pz/WebShop-v0") == record.in_env("pz/WebShop-v0")
    assert finite.in_env("Mine-v0").env_kwargs == {"draw": "task"}


OWN_AGENT = """
from pz_agents.prompting import ZeroShot


class Own(ZeroShot):
    def __init__(self, model, **options):
        super().__init__(model, **options)
"""


@pytest.mark.slow
@pytest.mark.parametrize("choose", [False, "whole"])
def test_eval_plays_a_users_agent_as_its_run_did(choose, episodes, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "own.py").write_text(OWN_AGENT)
    play = {"choose": choose, "max_new_tokens": 2, "max_turns": 3}
    given = {**SMALL, **play, "model": "tiny", "env": "pz/NumberLine-v0", "agent": "./own.py:Own"}
    train(settings_of(given, "test"), tmp_path / "run")
    said = pz("eval", "--agent", tmp_path / "own.py", "--model", "run", "-n", 4).stderr
    assert "temperature=0" in said
    inside, after = (
        {item.key: [step.action for step in item.steps] for item in played} for played in episodes
    )
    assert after == inside


def test_a_test_file_of_the_same_name_gets_the_runs_columns_if_it_has_them(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rows = {"train": {"q1": "a", "a1": "b"}, "test": {"Q1": "c", "a1": "d"}, "other": {"x": "e"}}
    for folder, row in rows.items():
        Path(folder).mkdir()
        Path(folder, "rows.jsonl").write_text(json.dumps(row))
    columns = {"input": "q1", "output": "a1"}
    record = PlayRecord(files={"train/rows.jsonl": columns})
    assert [record.file_kwargs(f"{folder}/rows.jsonl") for folder in rows] == [columns, columns, {}]
