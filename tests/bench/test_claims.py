"""A matrix's claims: what an interval says of each kind, and the replication table."""

from __future__ import annotations

from dataclasses import replace

import pytest
import scipy.stats

from pz_bench import report
from pz_bench.claims import Claim

COUNTDOWN, MATH = "pz/Countdown-v0", "pz/Math-v0"
HOLDS, FAILS, OPEN = "holds", "does not hold", "cannot tell"


@pytest.mark.parametrize(
    ("low", "high", "verdicts"),
    [
        (0.04, 0.2, [HOLDS, HOLDS, FAILS, HOLDS]),
        (0.01, 0.02, [HOLDS, HOLDS, HOLDS, HOLDS]),
        (-0.02, 0.2, [OPEN, HOLDS, OPEN, OPEN]),
        (-0.2, -0.01, [FAILS, OPEN, OPEN, HOLDS]),
        (-0.2, -0.04, [FAILS, FAILS, FAILS, HOLDS]),
        (0, 0, [FAILS, HOLDS, HOLDS, FAILS]),
        (None, None, [OPEN] * 4),
    ],
)
def test_a_verdict_needs_the_whole_interval(low, high, verdicts):
    relations = ("above", "at least", "near", "differs from")
    claims = (Claim(row="a", relation=relation, against="b") for relation in relations)
    assert [claim.judge(low, high) for claim in claims] == verdicts


@pytest.fixture
def cells(make_cell):
    return [
        make_cell(
            name, env, [1] * (wins + seed) + [0] * (40 - wins - seed), seed=seed, model="tiny"
        )
        for name, wins in (("gigpo", 30), ("grpo", 10))
        for env in (COUNTDOWN, MATH)
        for seed in range(3)
    ]


def test_a_claim_is_tested_by_the_final_score_and_by_the_mean_over_the_curve(cells):
    means = {"gigpo": (0.3, 0.5, 0.4), "grpo": (0.45, 0.3, 0.35)}
    training = {
        cell.id: [
            {
                "step": n,
                "success": 0.0,
                "eval_success": means[cell.spec.algorithm][cell.spec.seed] + by,
            }
            for n, by in enumerate((-0.1, 0.1))
        ]
        for cell in cells
    }
    claim = Claim(row="gigpo", against="grpo", columns=["Count*"], published=13.9, source="A paper")
    board = report.build(cells, "s", training=training, claims=[claim])
    (test,) = board.replications
    welch = scipy.stats.ttest_ind(*means.values(), equal_var=False).confidence_interval()
    assert (test.environment, test.final.difference, test.final.verdict) == (COUNTDOWN, 0.5, HOLDS)
    assert (test.curve.low, test.curve.high) == pytest.approx(welch, abs=1e-5)
    assert (test.curve.verdict, test.curve_of) == (OPEN, "evaluations during training")
    page = report.to_markdown(board)
    assert "| gigpo is above grpo | Countdown | +50.0 " in page
    assert "| **holds** | +13.9 (1) | larger than published |" in page
    assert "(1) A paper." in page


def test_a_claim_that_cannot_be_tested_stays_in_the_table_with_the_reason(cells):
    cells[0] = replace(cells[0], status="partial", episodes=cells[0].episodes[:2])
    claims = [
        Claim(row="gigppo", against="grpo"),
        Claim(row="gigpo", against="grpo", columns=["Zork1", "Countdown"]),
    ]
    typo, absent, unfinished = report.build(cells, "s", claims=claims).replications
    assert typo.reason.startswith("The table has no row `gigppo`.")
    assert absent.reason == "The two share no column `Zork1`."
    assert (unfinished.final, unfinished.reason) == (None, "Not both have finished.")


def test_rows_with_the_same_weights_do_not_differ(cells):
    ours = [replace(cell, weights=f"w{cell.spec.seed}") for cell in cells[:3]]
    twins = [replace(c, spec=c.spec.model_copy(update={"algorithm": "dapo"})) for c in ours]
    claim = Claim(row="gigpo", relation="differs from", against="dapo")
    (test,) = report.build([*ours, *twins], "s", claims=[claim]).replications
    assert (test.final.verdict, test.curve) == (FAILS, None)


def test_a_verdict_needs_three_training_seeds(cells):
    few = [cell for cell in cells if cell.spec.algorithm == "gigpo" or cell.spec.seed == 0]
    board = report.build(few, "s", claims=[Claim(row="gigpo", against="grpo", published=1)])
    gaps = [test.final for test in board.replications]
    assert {(gap.verdict, gap.size, gap.seeds_needed) for gap in gaps} == {(OPEN, None, 2)}
    assert "cannot tell: add 2 seeds" in report.to_markdown(board)


@pytest.mark.parametrize(
    ("published", "size", "ceiling"),
    [(50, "fits the published gap", None), (80, "smaller than published", 0.275)],
)
def test_a_published_gap_is_tested_for_its_size(cells, published, size, ceiling):
    claim = Claim(row="gigpo", against="grpo", published=published)
    test = report.build(cells, "s", claims=[claim]).replications[0]
    assert (test.final.size, test.ceiling) == (size, ceiling)


def test_a_verdict_follows_the_corrected_p_that_the_page_lists(make_cell):
    made = [
        make_cell(name, env, [1] * wins + [0] * (40 - wins))
        for name, wins in (("a.py:A", 24), ("b.py:B", 20))
        for env in (COUNTDOWN, MATH)
    ]
    board = report.build(made, "s", claims=[Claim(row="A", against="B")])
    for test, listed in zip(board.replications, board.comparisons, strict=True):
        assert listed.p < 0.05 < listed.p_holm == test.final.p_holm
        assert (test.final.low > 0, test.final.verdict) == (True, OPEN)
