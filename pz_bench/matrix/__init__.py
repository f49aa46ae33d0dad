"""From a matrix file to cells: algorithms x environments x models x seeds, row by row.

A matrix is a small YAML, TOML or JSON file. Each row multiplies its lists; what a row leaves out
comes from ``defaults``, then from the environment's catalogue row. Environment ids may be globs.
Models multiply only algorithms that play with one, and training settings reach only trained
algorithms, so a row may mix them. Built-in matrices are the files in ``pz_bench/matrices``.
"""

from pz_bench.matrix.expansion import expand as expand
from pz_bench.matrix.expansion import label_cells as label_cells
from pz_bench.matrix.expansion import select as select
from pz_bench.matrix.loading import BUILT_IN as BUILT_IN
from pz_bench.matrix.loading import load_matrix as load_matrix
from pz_bench.matrix.loading import matrix_names as matrix_names
from pz_bench.matrix.loading import parse_matrix as parse_matrix
from pz_bench.matrix.schema import Adjust as Adjust
from pz_bench.matrix.schema import Exclude as Exclude
from pz_bench.matrix.schema import FurtherPlayer as FurtherPlayer
from pz_bench.matrix.schema import Matrix as Matrix
from pz_bench.matrix.schema import Row as Row
