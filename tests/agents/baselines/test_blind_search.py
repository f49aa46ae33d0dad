"""The agent `blind-search`: more tries solve more Countdown puzzles."""

import pytest

from pz_agents.errors import AgentError
from pz_agents.rollout.evaluate import play_held_out, summarize
from pz_agents.sdk.loading import load_agent


def solved(tries):
    puzzles = {"numbers": 3, "max_number": 20, "operators": "+-*"}
    agent = load_agent("blind-search", kwargs={"tries": tries})
    played = play_held_out(agent, "pz/Countdown-v0", 40, env_kwargs=puzzles, seed=0)
    return summarize(list(played))["success"]


def test_more_tries_solve_more_puzzles():
    assert solved(1) < 0.4 < solved(7) < solved(50)
    with pytest.raises(AgentError, match="tries=0"):
        solved(0)
