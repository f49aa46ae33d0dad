"""The games of the matrix `models`, and what its page says about its cells."""

from dataclasses import replace

import pytest
from old_cells import store_old_cell

from pz_bench import report, runner, store
from pz_bench.cell import CellSpec, identity
from pz_bench.word_games import SPLITS, Crates, Opposite
from pz_envs.errors import ConfigError
from pz_envs.seeding import derive_seed


@pytest.mark.parametrize(("game", "sizes"), [(Crates, [60, 24, 36]), (Opposite, [36, 14, 22])])
def test_splits_share_no_word(game, sizes):
    texts = [{game(split).reset(seed=seed)[0] for seed in range(600)} for split in SPLITS]
    assert [len(split) for split in texts] == sizes
    assert len(set().union(*texts)) == sum(sizes)


@pytest.mark.parametrize("game", [Crates, Opposite])
def test_equal_questions_have_one_id(game):
    starts = [game("test").reset(seed=seed) for seed in range(100)]
    pairs = {(text, info["task_id"]) for text, info in starts}
    assert len(pairs) == len(dict(pairs)) == len({name for _, name in pairs}) < 40


def test_old_cell_pairs_with_a_new_one(make_cell, tmp_path):
    def play(algorithm, name):
        cell = make_cell(algorithm, "pz_bench.word_games:Crates", [1, 0, 0, 0] * 25)
        episodes = (replace(e, task_id=name(e.env_seed)) for e in cell.episodes)
        store_old_cell(tmp_path, replace(cell, episodes=tuple(episodes)), 10)
        return store.read_result(tmp_path)

    old = play("a.py:Old", lambda seed: f"Crates/test/{derive_seed('knowledge', seed)}")
    new = play("b.py:New", lambda seed: Crates("test").reset(seed=seed)[1]["task_id"])
    [first], [second] = (row.scores for row in report.build([old, new], "s").rows)
    assert first == second
    assert (first.status, first.value) == ("ranked", 0.25)
    assert first.tasks <= 36


def test_cell_with_a_hash_of_the_games_code_is_found(tmp_path):
    spec = CellSpec(algorithm="random", env="pz_bench.word_games:Crates")
    assert identity(spec)["data"] == {}
    stored = store.create_cell(
        tmp_path, spec, identity(spec) | {"data": {"pz_bench.word_games": "0" * 64}}
    )
    store.write_cell(stored, replace(store.read_cell(stored), status="done"))
    assert runner.plan(tmp_path, [spec])[0].id == stored.name


def test_unknown_split_is_refused():
    with pytest.raises(ConfigError, match="train, dev, test"):
        Crates("valid")


@pytest.mark.parametrize(
    ("game", "text", "answer"),
    [
        (Crates, "The belt stops. Next: vulture.", "use grey crate"),
        (Opposite, "The guard says: maximum.", "say minimum"),
    ],
)
def test_only_right_command_wins(game, text, answer):
    env = game("test")
    observation, info = env.reset(seed=1)
    assert observation == text
    assert answer in info["admissible_commands"]
    for command in (*info["admissible_commands"], "wait"):
        env.reset(seed=1)
        _, reward, terminated, _, end = env.step(command)
        assert terminated
        assert reward == end["success"] == (command == answer)
