"""The rule for a model that is loaded in 4 bits. It comes first, also under the preset `none`."""

import contextlib

from pz_agents.errors import WrongModelError
from pz_agents.models import loads_in_4bit, model_folder
from pz_agents.models.files.folders import ADAPTER_CONFIG, read_config
from pz_agents.settings.draft import Draft
from pz_agents.settings.presets import read_preset
from pz_agents.settings.rules.gpus import for_learner


def qlora(run: Draft) -> None:
    """A 4-bit model trains an adapter in one learner, and pz's own sampler plays it."""
    # `run.model` would keep later rules from choosing a bundled model.
    model = str(run.peek("language.model" if run.kind.own_algorithm else "model") or "")
    if not loads_in_4bit(model):
        return
    with contextlib.suppress(WrongModelError):  # it is no adapter, or is planned by its name
        config = read_config(model_folder(model, weights=False) / ADAPTER_CONFIG)
        if rank := config.get("r"):
            run.fill("a 4-bit model's adapter is trained on", **for_learner(run, lora_rank=rank))
    rank = read_preset("gpu-lora")["lora_rank"]
    run.fill("4-bit weights cannot be trained", **for_learner(run, lora_rank=rank))
    layout = {"engines": 0, "learner_ranks": 1}
    known = {name: value for name, value in layout.items() if name in run.kind.model_fields}
    run.fill("a 4-bit model plays and learns in one process", **known)
