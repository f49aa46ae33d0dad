"""The names that moved to ``pz_agents.data``."""

from pz_agents.data.env import DataEnv, env_row
from pz_agents.data.mixture import ORDERED, Mixture, load_mixture
from pz_agents.data.settings import DATA_ENV, DataSource
from pz_agents.data.table import read_rows

__all__ = [
    "DATA_ENV",
    "ORDERED",
    "DataEnv",
    "DataSource",
    "Mixture",
    "env_row",
    "load_mixture",
    "read_rows",
]
