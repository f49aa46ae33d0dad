"""The episodes in a run's checkpoint."""

import numpy as np

from pz_agents import train
from pz_agents.unizero.replay_files import _describe_search, read_episodes
from pz_agents.worldmodel.search_records import SearchRecord


def test_episodes_print_no_infinity():
    record = SearchRecord(llm_scores=np.array([0.0, -np.inf]))
    assert _describe_search(record) == {"llm_scores": [0.0, None]}


def test_drrn_run_gives_its_episodes(tmp_path, no_plots):
    train(algorithm="drrn", env="pz/NumberLine-v0", preset="smoke", steps=1, out=tmp_path)
    episodes = list(read_episodes(tmp_path))
    assert episodes
    assert all(len(one["states"]) == len(one["actions"]) + 1 for one in episodes)
