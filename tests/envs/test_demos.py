"""Demonstrations are written once, go on where they stopped, and are chats that trainers read."""

import json

import pytest

from pz_envs.catalog import families, find, make_env, missing
from pz_envs.demos import write_demos
from pz_envs.errors import DataError

GENERATED = {"ALFWorld": {"source": "generated"}, "WebShop": {"source": "builtin"}}
CHEAP = [
    "Countdown",
    "ALFWorld",
    "WebShop",
    "TextWorldCoin",
    "ScienceWorld-FindLivingThing",
    "Detective",
    "Math",
    "Sokoban",
    "BabyAI",
    "NumberLine",
    "TWX-SimonSays",
    "Hanoi",
    "FrozenLake",
    "Vault",
    "Lock",
]
"""An environment of each family whose expert is quick."""


def read(path):
    return [json.loads(line) for line in path.read_text("utf-8").splitlines()]


def test_a_demonstration_is_an_episode_that_replays(tmp_path):
    path = tmp_path / "demos.jsonl"
    assert list(write_demos("pz/NumberLine-v0", 4, path)) == [1, 2, 3, 4]
    env = make_env("pz/NumberLine-v0")
    for row in read(path):
        system, *turns = row["messages"]
        observation, info = env.reset(seed=row["seed"])
        assert system == {"role": "system", "content": info["instruction"]}
        for seen, said in zip(turns[::2], turns[1::2], strict=True):
            assert (seen["role"], said["role"]) == ("user", "assistant")
            assert seen["content"] == observation
            observation, *_, info = env.step(said["content"])
        assert info["success"] is row["success"] is True
        assert row["task_id"] == info["task_id"]


def test_a_call_that_was_cut_short_goes_on(tmp_path):
    whole, parts = tmp_path / "whole.jsonl", tmp_path / "parts.jsonl"
    list(write_demos("pz/Countdown-v0", 6, whole))
    list(write_demos("pz/Countdown-v0", 4, parts))
    with parts.open("a") as file:
        file.write('{"env": "pz/Count')
    assert list(write_demos("pz/Countdown-v0", 6, parts)) == [5, 6]
    assert parts.read_bytes() == whole.read_bytes()


@pytest.mark.data
def test_an_expert_with_one_way_to_play_is_written_once(tmp_path):
    path = tmp_path / "demos.jsonl"
    assert list(write_demos("pz/Detective-v0", 5, path)) == [1]
    assert read(path)[0]["score"] > 0


def test_another_environment_has_another_file(tmp_path):
    path = tmp_path / "demos.jsonl"
    list(write_demos("pz/NumberLine-v0", 1, path))
    with pytest.raises(DataError, match="holds no demonstrations of pz/Countdown-v0"):
        list(write_demos("pz/Countdown-v0", 2, path))


def test_trl_learns_from_demonstrations_of_every_family_unchanged(tmp_path):
    trl = pytest.importorskip("trl", reason="needs pz-agents[train]")
    from datasets import load_dataset

    from pz_agents.models import tiny_folder

    assert {find(f"pz/{name}-v0").family for name in CHEAP} == set(families())
    files = []
    for name in CHEAP:
        row = find(f"pz/{name}-v0")
        source = GENERATED.get(name, {})
        if missing(row) is None:
            files.append(str(tmp_path / f"{name}.jsonl"))
            assert list(write_demos(row.id, 1, tmp_path / f"{name}.jsonl", env_kwargs=source)) == [
                1
            ]
    assert len(files) >= 5
    arguments = trl.SFTConfig(
        str(tmp_path),
        max_steps=1,
        per_device_train_batch_size=len(files),
        max_length=512,
        use_cpu=True,
        bf16=False,
        report_to="none",
        save_strategy="no",
        model_init_kwargs={"use_kernels": False},
    )
    data = load_dataset("json", data_files=files, split="train", cache_dir=str(tmp_path / "cache"))
    assert len(data) == len(files)
    trainer = trl.SFTTrainer(str(tiny_folder()), args=arguments, train_dataset=data)
    assert trainer.train().training_loss > 0
