"""A row's ``presets``: training presets, written out as the settings of its cells."""

from pz_agents.algorithms import is_algorithm
from pz_agents.config.origins import merge_sources
from pz_agents.methods import list_preset_names
from pz_agents.settings.presets import NONE, list_presets
from pz_bench.cell import CellSettings


def write_out_presets(text: str, algorithm: str, env: str) -> CellSettings:
    """Return what the presets in ``text`` set for the cells of ``algorithm`` on ``env``.

    Their environment's arguments and turn limit also hold for the evaluation, and for players that
    train no language model. The row decides the algorithm, the environment and the model.

    Raises:
        ConfigError: a preset does not exist.
    """
    if not text:
        return CellSettings()
    trains = is_algorithm(algorithm)
    values = merge_sources(
        list_presets({"preset": text, "env": env}, algorithm if trains else "grpo")
    ).values
    cell = {"env_kwargs": values.pop("env_kwargs", None)}
    if values.get("env", env) == env:
        cell["max_turns"] = values.get("max_turns")
    if trains:
        decided = ("algorithm", "env", "model")
        cell["train"] = {name: value for name, value in values.items() if name not in decided}
    if NONE in list_preset_names({"preset": text}):
        cell["train"] = {**(cell.get("train") or {}), "preset": NONE}
    return CellSettings.model_validate(cell)
