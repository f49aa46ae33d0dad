"""Which measure a verdict takes."""

from pz_agents.training.verdict import Verdict, compare


def test_a_verdict_has_the_score_where_points_lie_below_zero():
    played = {"return": [1, -1], "points": [1, -1], "success": [1, 0], "score": [1, 0]}
    comparison = compare("game", {}, played | {"clipped": [0, 1]}, {})
    assert comparison.measure == "reward"
    assert Verdict(1, (comparison,)).metrics()["verdict/after_score"] == 0.5
