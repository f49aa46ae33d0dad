"""The algorithm x environment x model matrix: cells, runner, store, statistics, leaderboards."""

from pz_agents._legacy import forward_old_names as _forward_old_names

_forward_old_names(__name__)
