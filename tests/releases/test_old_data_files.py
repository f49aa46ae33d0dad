"""Files of questions that release 707f390 read are still read, and its runs keep their split."""

import json

import pytest
from stored_samples import store_config

from pz_agents.data import QUESTIONS_ENV
from pz_agents.evaluation.on_file import find_stored_reading
from pz_agents.evaluation.plan import Policy, plan_evaluation
from pz_agents.migrate import upgrade_settings
from pz_agents.policy_records.play import record_of_settings
from pz_agents.training.resuming import check_stored, keep_stored_values
from pz_agents.training.run import settings_of
from pz_envs import make_env


@pytest.fixture(params=[QUESTIONS_ENV, "pz/Math-v0"])
def play(request, tmp_path):
    def play(rows, index, reply):
        path = tmp_path / "rows.jsonl"
        lines = (json.dumps({"question": f"Q{n}?", **row}) for n, row in enumerate(rows))
        path.write_text("\n".join(lines))
        env = make_env(request.param, path=str(path), split="all")
        prompt = env.reset(seed=0, options={"index": index})[0]
        return prompt, env.step(f"<answer>{reply}</answer>")[1]

    return play


@pytest.mark.parametrize(
    ("row", "reply"),
    [
        ({"answer": ["Rome", "Rome", "Roma"]}, "Roma"),
        ({"answer": ["10", "20", "30"]}, "10, 20, 30"),
    ],
)
def test_an_ambiguous_row_is_read_as_before_with_a_warning(play, caplog, row, reply):
    assert play([row], 0, reply)[1] == 1
    assert "alternatives or one sequence" in caplog.text


@pytest.mark.parametrize(
    ("golds", "pays"),
    [(["025", "204"], 1), (["025", "007"], 0), (["011", "110"], 0), (["02134", "94110"], 0)],
)
def test_leading_zeros_may_be_left_out_of_numbers_but_not_of_codes(play, golds, pays):
    rows = [{"answer": gold} for gold in golds]
    assert play(rows, 0, golds[0])[1] == 1
    assert play(rows, 0, golds[0].lstrip("0"))[1] == pays


def test_without_joined_columns_the_split_is_that_of_707f390(tmp_path):
    path = tmp_path / "rows.jsonl"
    rows = ({"question": f"Who lives at {n}", "context": "Ann.", "answer": "A"} for n in range(60))
    path.write_text("\n".join(map(json.dumps, rows)))
    env = make_env(QUESTIONS_ENV, path=str(path), join_columns=False)
    asked = (env.reset(seed=0, options={"index": n})[0] for n in env.task_range)
    held_out = [int(text.split()[-1]) for text in asked]
    assert held_out == [4, 6, 7, 15, 21, 27, 28, 32, 40, 41, 42, 48]


def test_stored_run_keeps_its_held_out_rows_despite_a_column_split(tmp_path):
    path = tmp_path / "rows.jsonl"
    rows = (
        {"question": f"What is {n}?", "answer": n, "split": ("test", "train")[n % 2]}
        for n in range(30)
    )
    path.write_text("\n".join(map(json.dumps, rows)))
    run = upgrade_settings({"algorithm": "grpo", "datasets": [{"path": str(path)}]}, 12)
    env = make_env(QUESTIONS_ENV, path=str(path), **find_stored_reading(run, str(path), {}))
    assert sorted(env.unwrapped.row(seed)["answer"] for seed in env.task_range) == [2, 3, 10]


@pytest.mark.parametrize("env", [QUESTIONS_ENV, "pz/Math-v0"])
def test_stored_run_in_a_game_with_a_file_keeps_its_held_out_rows(tmp_path, env):
    path = tmp_path / "rows.csv"
    rows = (f"What is {n}?,{n},{('test', 'train')[n % 2]}\n" for n in range(30))
    path.write_text("question,answer,split\n" + "".join(rows))
    values = {"algorithm": "grpo", "model": "tiny", "env": env, "env_kwargs": {"path": str(path)}}
    given = settings_of(values, "")
    store_config(tmp_path, given.model_dump(mode="json") | {"format_version": 12})
    resumed = keep_stored_values(given, tmp_path, "auto")
    check_stored(tmp_path / "checkpoints/step_000001/config.json", resumed, tmp_path)
    game = make_env(env, **resumed.env_kwargs, split="test")
    asked = {game.reset(seed=0, options={"index": n})[0] for n in game.task_range}
    assert asked == {"What is 2?", "What is 3?", "What is 10?"}
    if env == QUESTIONS_ENV:
        run = resumed.resolved()
        policy = Policy("zeroshot", "tiny", record_of_settings(run), run)
        planned = plan_evaluation(policy, env, 1, env_kwargs={"path": str(path)})
        assert planned.env_kwargs["strict_splits"] is False


@pytest.mark.parametrize(("version", "joins"), [(2, False), (3, True)])
def test_a_run_goes_on_with_the_prompts_that_it_began_with(tmp_path, version, joins):
    (tmp_path / "qa.csv").write_text("question,context,answer\nWho?,Ann.,Ann\n")
    values = {"algorithm": "grpo", "model": "tiny", "steps": 2}
    given = settings_of(values | {"datasets": [str(tmp_path / "qa.csv")]}, "")
    saved = given.model_dump(mode="json") | {"format_version": version}
    del saved["datasets"][0]["join_columns"]
    for _ in range(2):  # the second time, this release has stored the run
        store_config(tmp_path, saved)
        resumed = keep_stored_values(given, tmp_path, "auto")
        assert resumed.datasets[0].join_columns == joins
        check_stored(tmp_path / "checkpoints/step_000001/config.json", resumed, tmp_path)
        saved = resumed.model_dump(mode="json") | {"format_version": 4}
