"""Intervals, differences and p-values for seeds x instances; pure functions on arrays.

Every cell of one environment plays the same instances, so the results of one row of a table are a
matrix: one line a seed, one column an instance. All randomness comes from fixed streams: the same
numbers give the same interval.
"""

from pz_bench.stats.aggregates import ENOUGH_SEEDS as ENOUGH_SEEDS
from pz_bench.stats.aggregates import Aggregate as Aggregate
from pz_bench.stats.aggregates import aggregate as aggregate
from pz_bench.stats.aggregates import interquartile_mean as interquartile_mean
from pz_bench.stats.aggregates import pass_at as pass_at
from pz_bench.stats.aggregates import performance_profile as performance_profile
from pz_bench.stats.arrays import LEVEL as LEVEL
from pz_bench.stats.arrays import RESAMPLES as RESAMPLES
from pz_bench.stats.arrays import Floats as Floats
from pz_bench.stats.arrays import stack as stack
from pz_bench.stats.differences import Difference as Difference
from pz_bench.stats.differences import Pair as Pair
from pz_bench.stats.differences import detectable_difference as detectable_difference
from pz_bench.stats.differences import holm as holm
from pz_bench.stats.differences import paired_difference as paired_difference
from pz_bench.stats.differences import probability_of_improvement as probability_of_improvement
from pz_bench.stats.differences import sign_flip_p as sign_flip_p
from pz_bench.stats.differences import weighted_difference as weighted_difference
from pz_bench.stats.intervals import Interval as Interval
from pz_bench.stats.intervals import bootstrap_interval as bootstrap_interval
from pz_bench.stats.intervals import bootstrap_means as bootstrap_means
from pz_bench.stats.intervals import combined_interval as combined_interval
from pz_bench.stats.intervals import effective_trials as effective_trials
from pz_bench.stats.intervals import percentile_interval as percentile_interval
from pz_bench.stats.intervals import stretched_means as stretched_means
from pz_bench.stats.intervals import student_interval as student_interval
from pz_bench.stats.intervals import units as units
