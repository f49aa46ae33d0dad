"""The games of the matrix `models`, and what its page says about its cells."""

import pytest

from pz_bench.matrix import expand, load_matrix
from pz_bench.word_games import SPLITS, Crates, Opposite
from pz_envs.errors import ConfigError


@pytest.mark.parametrize(("game", "sizes"), [(Crates, [60, 24, 36]), (Opposite, [36, 14, 22])])
def test_splits_share_no_word(game, sizes):
    texts = [{game(split).reset(seed=seed)[0] for seed in range(600)} for split in SPLITS]
    assert [len(split) for split in texts] == sizes
    assert len(set().union(*texts)) == sum(sizes)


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


@pytest.mark.slow
def test_alfworld_cells_are_those_of_from_rewards():
    cells = [cell for cell in expand(load_matrix("models")) if cell.env == "pz/ALFWorld-v0"]
    originals = expand(load_matrix("from-rewards"))
    assert [cell in originals for cell in cells] == [True] * 6
