"""The speedrun's clock and rules."""

import runpy
from pathlib import Path

from pz_agents.training.run import settings_of

FOLDER = Path(__file__).parents[2] / "benchmarks" / "speedrun"
RUN = runpy.run_path(str(FOLDER / "run.py"))


def race(intervals, first_good):
    """Race an entry that yields 0, 1, ... after these seconds; each test takes 100."""
    now = [0.0]

    def policies():
        for number, seconds in enumerate(intervals):
            now[0] += seconds
            yield number

    def test(number):
        now[0] += 100
        return number >= first_good

    return RUN["race"](policies(), test, lambda: now[0])


def test_the_clock_stands_still_during_tests():
    assert race([10, 20, 30], first_good=1) == (30, 2)


def test_a_policy_that_comes_too_soon_after_a_test_is_not_tested():
    assert race([10, 1, 1, 3], first_good=1) == (15, 2)


def test_an_entry_that_ends_or_is_too_slow_counts_as_the_limit():
    assert race([10], first_good=5) == race([10, 400], first_good=1) == (RUN["MOST_SECONDS"], 1)


def test_85_percent_are_114_games_and_the_entry_has_valid_settings():
    assert RUN["GAMES"] - RUN["MOST_LOSSES"] == 114
    values = runpy.run_path(str(FOLDER / "entry.py"))["SETTINGS"]
    assert settings_of(values | {"steps": 1}, "entry").model == "mini"
