"""One run on several environments: weights, groups, metrics, evaluations and resuming."""

from collections import Counter

import pytest

from pz_agents.llm_rl.collector import Player
from pz_agents.llm_rl.environments import deal_task, list_environments
from pz_agents.policy_records.play import read_play_record
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of, train
from pz_envs.errors import ConfigError

SOKOBAN = {
    "env": "pz/Sokoban-v0",
    "env_kwargs": {"size": 5, "boxes": 1, "min_pushes": 1},
    "max_turns": 2,
    "weight": 3,
}


def settings(**changes):
    values = {"env": "pz/NumberLine-v0", "envs": [SOKOBAN], "model": "mini", "choose": "whole"}
    values |= {"steps": 2, "groups_per_step": 4, "group_size": 4, "max_turns": 5}
    values |= {"learning_rate": 1e-4, "max_new_tokens": 8, "eval_episodes": 3, "save_every": 1}
    return settings_of(values | {"verdict_episodes": 0} | changes, "test")


@pytest.mark.parametrize(("weights", "tasks"), [([1, 1], 1), ([1, 3], 4), ([5, 1, 0.1], 7)])
def test_every_batch_has_each_share_and_the_remainders_even_out(weights, tasks):
    batches = [Counter(deal_task(weights, n, i, tasks) for i in range(tasks)) for n in range(500)]
    for index, weight in enumerate(weights):
        share = tasks * weight / sum(weights)
        assert all(abs(batch[index] - share) < 1 for batch in batches)
        assert sum(batch[index] for batch in batches) / 500 == pytest.approx(share, abs=0.01)


def test_the_first_environment_may_be_listed_to_weigh_it():
    listed = [SOKOBAN, {"env": "pz/NumberLine-v0", "weight": 2}]
    first, second = list_environments(settings(envs=listed, env_kwargs={"max_position": 4}))
    assert (first.weight, first.env_kwargs, first.max_turns) == (2, {"max_position": 4}, 5)
    assert (second.env_kwargs, second.max_turns) == (SOKOBAN["env_kwargs"], 2)


@pytest.mark.parametrize(
    ("envs", "message"),
    [
        (["pz/Sokobna-v0"], "Did you mean"),
        ([{"env": "pz/Sokoban-v0", "weight": 0}], "weight"),
        ([{"env": "pz/Sokoban-v0", "env_kwargs": {"sise": 5}}], "sise"),
    ],
)
def test_a_wrong_entry_is_refused_before_anything_is_written(envs, message, tmp_path):
    with pytest.raises(ConfigError, match=message):
        train(settings(envs=envs), tmp_path / "run")
    assert not (tmp_path / "run").exists()


def test_a_group_stays_in_one_environment_whoever_plays_it():
    player = Player(settings())
    played = player.play(1)
    groups = {(item.group_id, item.env_id) for item in played}
    assert Counter(env for _, env in groups) == {"pz/NumberLine-v0": 1, "pz/Sokoban-v0": 3}
    assert max(len(item.steps) for item in played if item.env_id == "pz/Sokoban-v0") == 2
    alone = [(item.env_id, item.task_id) for item in player.play(1, [3])]
    assert alone == [(item.env_id, item.task_id) for item in played[-4:]]


def test_a_run_reports_both_and_resumes_to_the_same_bytes(tmp_path):
    whole = train(settings(), tmp_path / "whole")
    train(settings(steps=1), tmp_path / "resumed")
    resumed = train(settings(), tmp_path / "resumed")
    weights = [(policy / "model.safetensors").read_bytes() for policy in (whole, resumed)]
    assert weights[0] == weights[1]
    lines = read_metrics(tmp_path / "whole" / "metrics.jsonl")
    assert sum(line["rows"] for line in lines) > 0
    assert max(line.get("engine_gap", 0) for line in lines) < 0.01
    last = lines[-1]
    assert last["reward"] == pytest.approx(
        (last["NumberLine/reward"] + 3 * last["Sokoban/reward"]) / 4
    )
    assert last["eval_NumberLine/episodes"] == last["eval_Sokoban/episodes"] == 3
    assert read_play_record(whole).in_env("pz/Sokoban-v0").max_turns == 2


def limits(**given):
    run = settings_of({"model": "mini", "env": "pz/Math-v0", **given})
    return [environment.max_turns for environment in list_environments(run)]


def test_each_environment_has_the_turn_limit_that_it_has_alone():
    envs = ["pz/WebShop-v0", "pz/NumberLine-v0", {"env": "pz/Sokoban-v0", "max_turns": 7}]
    alone = [limits(env=env)[0] for env in ("pz/Math-v0", *envs[:2])]
    assert limits(envs=envs) == [*alone, 7] == [1, 8, 10, 7]
    assert limits(envs=envs, preset="countdown3") == [1, 8, 10, 7]
    assert limits(envs=envs, max_turns=4) == [4, 4, 4, 7]


def test_one_environment_twice_has_two_sets_of_metrics():
    lines = [
        {"env": "pz/NumberLine-v0", "max_turns": 1},
        {"env": "pz/NumberLine-v0", "env_kwargs": {"max_position": 30}, "max_turns": 3},
    ]
    player = Player(settings(envs=lines, env_kwargs={"max_position": 9}, group_size=2))
    assert [each.env_kwargs["max_position"] for each in player.environments] == [9, 30]
    played, evaluated = player.metrics_by_env(player.play(2)), player.evaluate(3)
    for metrics in (played, evaluated):
        assert metrics["NumberLine-1/turns"] == 1 < metrics["NumberLine-2/turns"]
    assert evaluated["NumberLine-2/episodes"] == 3
    assert player.record.in_env("pz/NumberLine-v0").max_turns == 1


def test_an_argument_that_the_listed_environment_replaces_is_named(caplog):
    listed = {"env": "pz/NumberLine-v0", "env_kwargs": {"max_position": 6}}
    list_environments(settings(envs=[listed], env_kwargs={"max_position": 8}))
    assert "`env_kwargs.max_position` (8) has no effect" in caplog.text
