"""Each rarely changed setting of the search and its root has its effect."""

import numpy as np
import pytest

from pz_agents.search.mcts import (
    Expansion,
    Mcts,
    PriorSettings,
    Roots,
    SearchSettings,
    add_noise,
    mix_prior,
)


class DeadEnds:
    def step(self, leaves):
        zeros = np.zeros(len(leaves.tree))
        return Expansion(zeros, zeros, zeros, np.zeros(0), zeros.astype(np.int64))


def search(seed=0, **settings):
    roots = Roots.join([np.array([0.3, 0.4, 0.3])], [0.0])
    mcts = Mcts(SearchSettings(**settings))
    return mcts.search(roots, DeadEnds(), [np.random.default_rng(seed)])


def test_gumbel_scale_0_leaves_no_noise():
    def chosen(scale):
        return {int(search(n, rule="gumbel", gumbel_scale=scale).chosen[0]) for n in range(20)}

    assert (chosen(0.0), chosen(1.0)) == ({1}, {0, 1, 2})


def test_a_search_whose_time_is_up_starts_no_simulation():
    assert (search().simulations, search(seconds=1e-12).simulations) == (25, 0)


@pytest.mark.parametrize(("base", "gain", "share"), [(0.1, 0.2, 0.3), (0.8, 0.8, 1.0)])
def test_a_certain_world_model_gives_base_plus_gain_to_the_language_model(base, gain, share):
    settings = PriorSettings(mode="adaptive", adaptive_base=base, adaptive_gain=gain)
    mixed = mix_prior(np.array([1.0, 0.0]), np.array([-np.inf, 0.0]), settings)
    assert mixed[1] == pytest.approx(share)


def test_a_large_noise_alpha_gives_even_noise():
    settings = PriorSettings(noise_weight=1.0, noise_alpha=1e6)
    noisy = add_noise(np.array([1.0, 0.0]), np.random.default_rng(0), settings)
    assert noisy == pytest.approx([0.5, 0.5], abs=0.01)
