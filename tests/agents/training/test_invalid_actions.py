"""The warnings of a run whose actions are mostly invalid."""

from pz_agents.training.verdict.warning_signs import Warnings


def test_invalid_actions_are_named_with_choose_and_not_the_turn_limit(caplog):
    step = {"invalid_actions": 0.98, "truncated_turns": 1.0, "groups": 8, "usable_groups": 0}
    warnings = Warnings()
    for _ in range(6):
        warnings.observe(step)
    assert len(caplog.messages) == 2
    for text in caplog.messages:
        assert "98%" in text
        assert "max_turns" not in text
    assert caplog.text.count("`choose` keeps") == 1
