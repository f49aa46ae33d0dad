"""Whether a GPU, vLLM, Ray and wandb are there and work; ``doctor`` prints it.

Each, and each part of ``gpu``, is tried in a process of its own with a time limit, because a broken
driver or library may crash or hang. The logs of a trial that fails are kept, and its message names
them. Nothing is downloaded and nothing is sent.
"""

import contextlib
import importlib.metadata
import logging
import os
import resource
import shutil
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from pkgutil import resolve_name
from typing import Any, Literal, NamedTuple

from pz_agents.runtime import open_runtime
from pz_envs.errors import ConfigError, PzError, install_command

SECONDS = {"gpu": 600.0, "vllm": 600.0, "ray": 120.0, "wandb": 120.0}
"""What can be tried, and how long each part may take. All but ``gpu`` are extras of pz-agents."""

_MACHINE = "pz_agents.commands.gpu_machine"
_LANGUAGE = "pz_agents.llm_rl.gpu_check"
_WORLD_MODELS = "pz_agents.commands.gpu_world_models"

GPU_PARTS = {
    "machine": (f"{_MACHINE}:describe_machine", "torch"),
    "all-reduce": (f"{_MACHINE}:reduce_on_all_cards", "trl"),
    "sampler": (f"{_LANGUAGE}:compare_sampler", "trl"),
    "weights": (f"{_LANGUAGE}:train_whole_weights", "trl"),
    "adapter": (f"{_LANGUAGE}:train_adapter", "trl"),
    "learner": (f"{_LANGUAGE}:measure_learner", "trl"),
    "speed": (f"{_LANGUAGE}:measure_speed", "trl"),
    "backends": (f"{_LANGUAGE}:compare_backends", "trl"),
    "trl-backend": (f"{_LANGUAGE}:train_trl_backend", "trl"),
    "trl-script": (f"{_LANGUAGE}:train_by_trl", "trl"),
    "unizero": (f"{_WORLD_MODELS}:train_unizero", "trl"),
    "priorzero": (f"{_WORLD_MODELS}:train_priorzero", "trl"),
    "recommended": (f"{_WORLD_MODELS}:train_recommended", "trl"),
    "actors": (f"{_MACHINE}:place_actors", "ray"),
}
"""The function of each part of ``gpu``, and the package that stands for what it needs."""

_TRIALS = f"{__name__}:Trials"
_FIRST_PARTS = ("machine", "weights")
_REQUIREMENTS = {"torch": "torch", "trl": "pz-agents[train]"}
_LOG_LINES = 25


class Finding(NamedTuple):
    """How one trial went; ``broken`` is what is installed and does not work.

    ``part`` is that of ``gpu``. ``log`` is the end of the logs of a trial that is broken.
    """

    name: str
    state: Literal["ok", "absent", "broken"]
    detail: str
    part: str = ""
    seconds: float = 0.0
    peak_bytes: int = 0
    log: str = ""

    @property
    def text(self) -> str:
        """The detail, after the part's name where there is one."""
        return f"{self.part}: {self.detail}" if self.part else self.detail


def examine(names: Sequence[str] = ()) -> Iterator[Finding]:
    """Try each of ``names``, which may be parts of ``gpu``, and yield how it went.

    Without names all are tried, and of ``gpu`` only the machine and one training.

    Raises:
        ConfigError: a name is in neither ``SECONDS`` nor ``GPU_PARTS``.
    """
    for name in names:
        if name not in SECONDS and name not in GPU_PARTS:
            raise ConfigError(
                f"`{name}` cannot be tried; allowed are {', '.join(SECONDS)}, and these parts of "
                f"gpu: {', '.join(GPU_PARTS)}"
            )
    listed = names or (*_FIRST_PARTS, *list(SECONDS)[1:])
    trials = (trial for name in listed for trial in (GPU_PARTS if name == "gpu" else [name]))
    root = Path(tempfile.mkdtemp(prefix="pz-doctor-"))
    try:
        for trial in dict.fromkeys(trials):
            yield _try(trial, root / trial)
    finally:
        shutil.rmtree(root / "model", ignore_errors=True)
        with contextlib.suppress(OSError):  # logs are left
            root.rmdir()


def _try(trial: str, folder: Path) -> Finding:
    name, part = ("gpu", trial) if trial in GPU_PARTS else (trial, "")
    package = GPU_PARTS[part][1] if part else name
    if not (version := find_version(package)):
        command = install_command(_REQUIREMENTS.get(package, f"pz-agents[{package}]"))
        return Finding(name, "absent", f"not installed: {command}", part)
    began = time.monotonic()
    try:
        with contextlib.closing(open_runtime("local", logs=folder / "logs")) as runtime:
            [trials] = runtime.spawn(_TRIALS)
            words = ("gpu", part, str(folder)) if part else (name,)
            answer = runtime.call(trials, *words, timeout=SECONDS[name]).result()
    except PzError as error:
        detail = str(error) if part else f"{version}: {error}"
        seconds = time.monotonic() - began
        shutil.rmtree(folder / "checkpoints", ignore_errors=True)
        return Finding(name, "broken", detail, part, seconds, log=_read_log_ends(folder))
    shutil.rmtree(folder, ignore_errors=True)
    seconds = time.monotonic() - began
    if not part:
        return Finding(name, "ok", f"{version} {answer}", seconds=seconds)
    detail, card, peak = answer
    if part == "machine":
        return Finding(name, "ok" if card else "absent", detail, part, seconds, peak)
    return Finding(name, "ok", f"on {card or 'the CPU'}: {detail}", part, seconds, peak)


def _read_log_ends(folder: Path) -> str:
    ends = []
    for path in sorted(folder.glob("logs/*.log")):
        lines = path.read_text("utf-8", "replace").splitlines()[-_LOG_LINES:]
        ends += [f"--- {path.name}", *(line[:300] for line in lines)]
    return "\n".join(ends)


def find_version(package: str) -> str:
    """Return the name and version of a package or of its CPU build; empty without either."""
    for name in (package, f"{package}-cpu"):
        with contextlib.suppress(importlib.metadata.PackageNotFoundError):
            return f"{name} {importlib.metadata.version(name)}"
    return ""


class Trials:
    """An object of the runtime; each method returns what it did, or raises why it could not."""

    def __init__(self, number: int) -> None:
        self.number = number

    def gpu(self, part: str, folder: str) -> list[Any]:
        """Return what a part did, the name of its GPU if it has one, and its peak memory."""
        import torch

        from pz_agents.models.size import ALWAYS_GPU
        from pz_agents.training.verdict import warning_signs

        # These runs are not meant to learn, so advice on their settings would only confuse.
        logging.getLogger(warning_signs.__name__).setLevel(logging.ERROR)
        os.environ[ALWAYS_GPU] = "1"  # the parts have small models, and are to try the card
        Path(folder).mkdir(exist_ok=True)
        detail = resolve_name(GPU_PARTS[part][0])(Path(folder))
        if torch.cuda.is_available():
            return [detail, torch.cuda.get_device_name(), torch.cuda.max_memory_allocated()]
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return [detail, "", peak * (1 if sys.platform == "darwin" else 1024)]

    def vllm(self) -> str:
        """Sample from the model ``tiny``."""
        from pz_agents.models import GenerateRequest, tiny_folder
        from pz_agents.models.vllm import EngineSettings, VllmModel

        model = VllmModel(tiny_folder(), EngineSettings(memory=0.1, batch=1, context=64))
        prompt = model.render([{"role": "user", "content": "1 + 1"}])
        model.generate([GenerateRequest(prompt, max_new_tokens=2, seed=0)])
        return "sampled from the model tiny"

    def ray(self) -> str:
        """Start a Ray on this machine, and call an actor in it."""
        with contextlib.closing(open_runtime("ray")) as runtime:
            [actor] = runtime.spawn(_TRIALS)
            runtime.busy(actor).result()
            total = runtime.total()
        return f"started an actor; it counts {total.cpus:g} CPUs and {total.gpus:g} GPUs"

    def wandb(self) -> str:
        """Log a number to an offline run."""
        os.environ.setdefault("WANDB_ERROR_REPORTING", "false")  # wandb sends errors even offline
        wandb = importlib.import_module("wandb")
        with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
            run = wandb.init(dir=folder, mode="offline", settings={"silent": True})
            run.log({"reward": 1.0})
            run.finish()
        online = os.environ.get("WANDB_MODE") == "online"
        sends = "the login was not tried" if online else "to send: wandb login; WANDB_MODE=online"
        return f"wrote a run offline; {sends}"
