"""From finished cells to the numbers of a leaderboard, and their columns.

A new number is a field of ``Score`` with its formula in ``summary.py``, and a line in
``columns.py``; CSV and JSON take it from the field.

A score belongs to one row (algorithm, model, settings) on one environment and is taken over all
episodes of all seeds. A failed episode counts as 0 in every denominator. Numbers that may not be
ranked (missing seeds, unfinished cells, too many failures) are still shown, with the reason; what
was not run has no number at all.
"""

from pz_bench.scores.columns import COLUMNS as COLUMNS
from pz_bench.scores.columns import IMPROVE as IMPROVE
from pz_bench.scores.comparisons import Comparison as Comparison
from pz_bench.scores.comparisons import ComparisonKind as ComparisonKind
from pz_bench.scores.comparisons import compare as compare
from pz_bench.scores.comparisons import comparison_cells as comparison_cells
from pz_bench.scores.comparisons import correct as correct
from pz_bench.scores.eligibility import MAX_FAILURES as MAX_FAILURES
from pz_bench.scores.eligibility import played_by_most as played_by_most
from pz_bench.scores.instances import ANCHORS as ANCHORS
from pz_bench.scores.instances import FEWEST_SEEDS as FEWEST_SEEDS
from pz_bench.scores.instances import Metric as Metric
from pz_bench.scores.instances import matrix as matrix
from pz_bench.scores.instances import rounded as rounded
from pz_bench.scores.instances import rounded_or_none as rounded_or_none
from pz_bench.scores.summary import Score as Score
from pz_bench.scores.summary import portable as portable
from pz_bench.scores.summary import score as score

TINY_LABEL = "tiny: machinery check, not a research result"
STARTING_POINT = "zeroshot"
