"""pz says where each setting comes from, what it trains, and what may surprise."""

import pickle
from pathlib import Path

import pytest
from train_commands import build, write_inputs
from typer.testing import CliRunner

from pz_agents.cli import _start_line, app
from pz_agents.config.origins import USER, Origin, Source, merge_sources
from pz_agents.settings.report import explain_settings, list_remarks
from pz_agents.training.resuming import write_settings

LINE = "--env pz/NumberLine-v0"
PRIORZERO = f"{LINE} --algorithm priorzero"


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def test_later_sources_win_key_by_key_and_are_the_origin():
    preset = Origin("preset", "quick")
    first = Source(preset, {"a": {"b": 1, "c": 2}, "d": {"e": 3}})
    values, origins = merge_sources([first, Source(USER, {"a": {"b": 4}, "d": "none"})])
    assert values == {"a": {"b": 4, "c": 2}, "d": "none"}
    assert origins == {("a", "b"): USER, ("a", "c"): preset, ("d",): USER}


def test_why_prints_each_value_with_its_origin():
    words = f"train {PRIORZERO} --preset exploring --set branching=3 --print-config --why"
    lines = CliRunner().invoke(app, words.split()).stdout.splitlines()
    assert {
        "root.mode = product (preset exploring)",
        "branching = 3 (given)",
        "language_learner.rft = clipped (default of priorzero)",
        "seed = 0 (default)",
    } <= set(lines)


@pytest.mark.parametrize(
    ("command", "line"),
    [
        (f"{LINE} --model tiny", "learning_rate = 0.0002 (chosen by pz: the model's size)"),
        (f"{LINE} --model mini", "choose = whole (chosen by pz"),
        (f"{LINE}", "algorithm = planner (chosen by pz"),
        (
            f"{LINE} --algorithm sft --model a/b-8b",
            "learning_rate = 1e-05 (chosen by pz: the model's size)",
        ),
        (f"{LINE} --algorithm grpo --env pz/Countdown-v0", "envs.0.max_turns = 1 (chosen by pz"),
        (f"{LINE} --algorithm dapo --set reward_model=m", "options.max_rounds = 1 (follows from"),
        (f"{PRIORZERO} --model mini", "language.model = mini (given)"),
        (
            f"{PRIORZERO} --preset cpu --set overlap=true",
            "off_policy = 1 (follows from other settings)",
        ),
        ("--from played", "temperature = 0.5 (chosen by pz: the model's play record)"),
        ("--from played", "env = pz/NumberLine-v0 (given by --from)"),
        ("--out played", "group_size = 8 (stored run: "),
        ("--model tiny --data sums.csv --epochs 1 --set groups_per_step=8", "steps = 5 (given)"),
    ],
)
def test_every_kind_of_source_is_named(command, line):
    write_inputs()
    lines = list(explain_settings(build(command)))
    assert any(text.startswith(line) for text in lines), lines


@pytest.mark.parametrize("resumes", [0, 1])
def test_a_stored_run_says_its_presets_and_how_it_got_each_value(resumes):
    run = Path("run")
    run.mkdir()
    write_settings(run, build(f"{PRIORZERO} --preset exploring --set branching=3"))
    for _ in range(resumes):
        write_settings(run, build("--out run"))
    words = ["train", "--out", "run", "--steps", "900", "--why"]
    assert {
        "preset = exploring (stored run: given)",
        "root.mode = product (stored run: preset exploring)",
        "branching = 3 (stored run: given)",
        "seed = 0 (stored run)",
        "steps = 900 (given)",
    } <= set(CliRunner().invoke(app, words).stdout.splitlines())
    assert "| presets exploring |" in _start_line(build("--out run"), run)


def test_a_run_without_a_record_of_origins_is_given_none():
    write_inputs()
    Path("played/origins.json").unlink()
    assert "group_size = 8 (stored run)" in explain_settings(build("--out played"))


def test_a_run_without_a_memory_plan_is_sent_to_the_plan_of_costs():
    words = f"plan {LINE} --algorithm go-explore"
    error = CliRunner().invoke(app, words.split()).exception
    assert "trains no local language model" in str(error)
    assert "pz-bench plan" in str(error)


def test_origins_are_neither_compared_nor_pickled():
    from_preset, given = build(LINE), build(f"{LINE} --set slots=32")
    assert from_preset == given
    assert b"origins" not in pickle.dumps(from_preset)
    assert pickle.loads(pickle.dumps(from_preset)).origin_of("slots") == USER


@pytest.mark.parametrize(
    ("command", "said"),
    [
        (f"{LINE} --algorithm grpo", "mini, trained"),
        (f"{PRIORZERO} --preset cpu", "mini-prior, frozen"),
        (f"{PRIORZERO} --model mini", "mini, frozen"),
        (f"{PRIORZERO} --model mini --preset gpu", "mini, trained"),
        (f"{LINE} --algorithm planner --model mini", "mini, trained"),
        (f"{LINE} --algorithm planner", "none, warm start"),
    ],
)
def test_the_first_line_says_whether_the_language_model_is_trained(command, said):
    assert f"| language model {said} |" in _start_line(build(command), Path("run"))


@pytest.mark.parametrize(
    ("words", "warning"),
    [
        ("--model mini-math --env pz/DAPOMath-v0", "cannot read real math"),
        ("--model mini --env pz/GSM8K-v0", "cannot read real math"),
        ("--algorithm priorzero --model mini-math --env pz/GSM8K-v0", "cannot read real math"),
        ("--model mini-math --env pz/Math-v0 --set env_kwargs.level=4", "of level 1"),
        ("--model mini-countdown --env pz/Math-v0", "made for countdown"),
        ("--model mini --env pz/ALFWorld-v0 --set env_kwargs.goals=human", "templated goals"),
        ("--model mini-math --env pz/Math-v0", ""),
        (f"--model mini {LINE}", ""),
    ],
)
def test_bundled_model_warns_of_tasks_that_it_cannot_read(words, warning):
    lines = [line for line in list_remarks(build(words)) if line.startswith("warning: ")]
    assert [warning in line and "--model" in line for line in lines] == [True] * bool(warning)
