"""Training steps on rows that a test makes itself, without an environment."""

from pz_agents.llm_rl.trainer import update_policy


def take_row_steps(updater, first, last, rows_of, after_step):
    """Learn from ``rows_of(step)`` until step ``last``, or until ``after_step`` returns False."""
    for step in range(first, last + 1):
        if not after_step(step, update_policy(updater, step, rows_of(step))):
            return


def is_solved(success):
    """Return whether the last ten steps won so often that further steps would only take time."""
    return sum(success[-10:]) >= 9.8
