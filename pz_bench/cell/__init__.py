"""One cell of the matrix: one (algorithm, environment, model, seed) with its budget.

A further evaluation of what a cell has trained, on other tasks or of its best checkpoint, is a cell
too. It trains nothing; the cell whose weights it plays with is its ``source``. A cell with ``sft``
trains on from the weights of another cell, its ``start``.

``spec`` has a cell's fields and names, ``training`` its training settings, and ``ids`` its id.
"""

from pz_agents.models import change_folder
from pz_agents.sdk._external import command_prefix
from pz_bench.cell.contents import full_path, locate, locate_data
from pz_bench.cell.ids import canonical as canonical
from pz_bench.cell.ids import cell_id as cell_id
from pz_bench.cell.ids import code_version as code_version
from pz_bench.cell.ids import flatten_settings as flatten_settings
from pz_bench.cell.ids import identity as identity
from pz_bench.cell.ids import map_arguments
from pz_bench.cell.programs import locate_command
from pz_bench.cell.spec import CellSettings as CellSettings
from pz_bench.cell.spec import Spec
from pz_bench.cell.spec import Tasks as Tasks
from pz_bench.cell.spec import check_algorithm as check_algorithm
from pz_bench.cell.spec import is_guided as is_guided
from pz_bench.cell.spec import is_trained as is_trained
from pz_bench.cell.spec import mark_own_algorithm as mark_own_algorithm
from pz_bench.cell.spec import short_model as short_model
from pz_bench.cell.spec import uses_model as uses_model
from pz_bench.cell.training import map_settings
from pz_bench.cell.training import training_settings as training_settings
from pz_envs.catalog import find


class CellSpec(Spec):
    """What one cell measures; everything here can change the number."""

    @property
    def id(self) -> str:
        """The id that the cell would get here and now; a stored cell keeps its own."""
        return cell_id(identity(self))


def located(spec: CellSpec) -> CellSpec:
    """Return ``spec`` with every path in it written out, so that one cell has one form.

    Raises:
        ConfigError: the environment does not exist.
    """
    spec = mark_own_algorithm(spec)
    given = spec.model_dump(mode="json")
    train = map_settings(spec, given["train"], locate)
    if command_prefix(agent := str(given["train"].get("agent", ""))):
        train["agent"] = locate_command(agent)
    if "env_kwargs" in train:
        train["env_kwargs"] = locate_data(spec.env, given["train"]["env_kwargs"])
    program = command_prefix(spec.algorithm)
    values = {
        "algorithm": (locate_command if program else locate)(spec.algorithm),
        "env": find(spec.env).id,
        "model": None if spec.model is None else change_folder(spec.model, full_path),
        "env_kwargs": locate_data(spec.env, given["env_kwargs"]),
        "agent_kwargs": map_arguments(spec, given["agent_kwargs"], locate),
        "train": train,
        "sft": located(spec.start).train if spec.sft else None,
    }
    return spec.model_copy(update=values)
