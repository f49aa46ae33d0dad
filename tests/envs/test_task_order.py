"""Which task a seed plays: a finite set is gone through once before any task comes again."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import gymnasium
import numpy as np
import pytest
from gymnasium.vector import SyncVectorEnv

from pz_envs import ConfigError, TextEnv, make_env
from pz_envs.catalog import count_tasks
from pz_envs.seeding import derive_seed, evaluation_seed, generator, quick_generator


def countdown(folder: Path) -> dict[str, Any]:
    path = folder / "tasks.jsonl"
    path.write_text("".join(json.dumps({"nums": [n, 1], "target": n + 1}) + "\n" for n in range(9)))
    return {"source": str(path)}


def math(folder: Path) -> dict[str, Any]:
    pytest.importorskip("math_verify")
    path = folder / "own.jsonl"
    path.write_text("".join(json.dumps({"problem": f"{n}?", "answer": n}) + "\n" for n in range(9)))
    return {"path": str(path)}


def sokoban(folder: Path) -> dict[str, Any]:
    path = folder / "levels.txt"
    room = ("#" * 5 + "\n#@$.#\n" + "#   #\n" * rows + "#" * 5 + "\n" for rows in range(1, 10))
    path.write_text("\n".join(room))
    return {"source": str(path)}


def webshop(folder: Path) -> dict[str, Any]:
    return {"source": "builtin", "num_products": 100}


def alfworld(folder: Path) -> dict[str, Any]:
    return {"source": "generated", "task_types": "pick_two_obj_and_place"}


SETS: dict[str, Callable[[Path], dict[str, Any]]] = {
    "pz/Countdown-v0": countdown,
    "pz/Math-v0": math,
    "pz/Sokoban-v0": sokoban,
    "pz/WebShop-v0": webshop,
    "pz/ALFWorld-v0": alfworld,
}


def played(env: TextEnv, seeds: list[int | None]) -> list[str]:
    return [env.reset(seed=seed)[1]["task_id"] for seed in seeds]


@pytest.mark.parametrize("env_id", SETS)
def test_successive_seeds_play_every_task_once_before_any_repeats(env_id, tmp_path):
    kwargs = SETS[env_id](tmp_path)
    env = make_env(env_id, purpose="eval", **kwargs)
    count = count_tasks(env_id, **kwargs)
    assert count > 5
    everything = set(played(env, list(range(count))))
    assert len(everything) == count
    assert set(played(env, list(range(count + 7, 2 * count + 7)))) == everything
    evaluated = played(env, [evaluation_seed(env_id, number) for number in range(count)])
    assert set(evaluated) == everything
    assert set(played(env, [3] + [None] * (count - 1))) == everything
    assert len(set(played(env, [None] * count))) == count
    env.close()


def test_the_order_is_shuffled_and_the_same_for_everybody(tmp_path):
    kwargs = countdown(tmp_path)
    first, other = make_env("pz/Countdown-v0", **kwargs), make_env("pz/Countdown-v0", **kwargs)
    order = played(first, list(range(9)))
    assert order == played(other, list(range(9)))
    assert order != [first.reset(options={"index": n})[1]["task_id"] for n in range(9)]


def test_seeds_drawn_for_training_spread_evenly_over_the_set(tmp_path):
    env = make_env("pz/Countdown-v0", **countdown(tmp_path))
    seeds: list[int | None] = [derive_seed(0, "task", n) % 2**31 for n in range(1800)]
    counts = Counter(played(env, seeds))
    assert len(counts) == 9
    assert all(140 < count < 260 for count in counts.values())


def test_environments_side_by_side_take_the_tasks_in_orders_of_their_own(tmp_path):
    path = tmp_path / "many.jsonl"
    path.write_text("".join(json.dumps({"nums": [n, 1], "target": n}) + "\n" for n in range(997)))
    orders = []
    for seed in (0, 1):
        env = make_env("pz/Countdown-v0", source=str(path))
        orders.append(played(env, [seed] + [None] * 99))
    assert len(set(orders[0]) & set(orders[1])) < 40


def test_a_vector_environment_goes_through_a_finite_set_as_gymnasium_s_does(tmp_path):
    kwargs = countdown(tmp_path)
    theirs = SyncVectorEnv([lambda: gymnasium.make("pz/Countdown-v0", **kwargs)] * 2)
    ours = gymnasium.make_vec("pz/Countdown-v0", num_envs=2, **kwargs)
    first, _ = ours.reset(seed=5)
    assert first == theirs.reset(seed=5)[0]
    seen = [first]
    for _ in range(8):
        seen.append(ours.reset()[0])
        assert seen[-1] == theirs.reset()[0]
    assert [len(set(column)) for column in np.array(seen).T.tolist()] == [9, 9]
    ours.close()
    theirs.close()


def test_a_set_without_end_has_no_number_of_tasks():
    with pytest.raises(ConfigError, match="pz/NumberLine-v0 makes a task of every seed"):
        count_tasks("pz/NumberLine-v0")


def test_stream_is_keyed_philox():
    for turn in range(3):
        plain = np.random.Generator(np.random.Philox(key=derive_seed("play", turn)))
        draws = plain.random(9).tolist()
        assert generator("play", turn).random(9).tolist() == draws
        assert quick_generator("play", turn).random(9).tolist() == draws
        assert generator("play", turn).bit_generator.seed_seq is None  # part of objects' hashes
