"""Whether a GPU, vLLM, Ray and wandb are there and work; ``doctor`` prints it.

Each is tried in a process of its own with a time limit, because a broken driver or library may
crash or hang. The logs of a trial that fails are kept, and its message names them. Nothing is
downloaded and nothing is sent.
"""

from __future__ import annotations

import contextlib
import importlib.metadata
import os
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Literal, NamedTuple

from pz_agents.runtime import open_runtime
from pz_envs.errors import ConfigError, InfraError, PzError, install_command

SECONDS = {"gpu": 1200.0, "vllm": 600.0, "ray": 120.0, "wandb": 120.0}
"""What can be tried, and how long each may take. All but ``gpu`` are extras of pz-agents."""


class Finding(NamedTuple):
    """How one trial went; ``broken`` is what is installed and does not work."""

    name: str
    state: Literal["ok", "absent", "broken"]
    detail: str


def examine(names: Sequence[str] = ()) -> Iterator[Finding]:
    """Try each of ``names``, or without any all, and yield how it went.

    Raises:
        ConfigError: a name is not in ``SECONDS``.
    """
    for name in names:
        if name not in SECONDS:
            raise ConfigError(f"`{name}` cannot be tried; allowed are {', '.join(SECONDS)}")
    for name in names or SECONDS:
        package = "torch" if name == "gpu" else name
        if not (version := _version(package)):
            command = install_command("torch" if name == "gpu" else f"pz-agents[{name}]")
            yield Finding(name, "absent", f"not installed: {command}")
            continue
        logs = Path(tempfile.mkdtemp(prefix=f"pz-doctor-{name}-"))
        try:
            with contextlib.closing(open_runtime("local", logs=logs)) as runtime:
                [trials] = runtime.spawn(f"{__name__}:Trials")
                detail = runtime.call(trials, name, timeout=SECONDS[name]).result()
                state: Literal["ok", "absent"] = "ok" if detail else "absent"
                detail = detail or "sees none"
                if name == "gpu" and _version("trl"):
                    call = runtime.call(trials, "ranks", str(logs), timeout=SECONDS[name])
                    detail += f"; {call.result()}"
                elif name == "gpu":
                    detail += f"; to try training: {install_command('pz-agents[train]')}"
        except PzError as error:
            yield Finding(name, "broken", f"{version}: {error}")
        else:
            shutil.rmtree(logs, ignore_errors=True)
            yield Finding(name, state, f"{version} {detail}")


def _version(package: str) -> str:
    """Return the name and version of a package or of its CPU build; empty without either."""
    for name in (package, f"{package}-cpu"):
        with contextlib.suppress(importlib.metadata.PackageNotFoundError):
            return f"{name} {importlib.metadata.version(name)}"
    return ""


class Trials:
    """An object of the runtime; each method returns what it did, or raises why it could not."""

    def __init__(self, number: int) -> None:
        self.number = number

    def gpu(self) -> str:
        """Multiply matrices on every GPU; the answer is empty where there is none."""
        import torch

        if not torch.cuda.is_available():
            if shutil.which("nvidia-smi") and "CUDA_VISIBLE_DEVICES" not in os.environ:
                raise InfraError(
                    f"there is an NVIDIA driver, and torch (CUDA: {torch.version.cuda}) sees no "
                    "GPU. Install a torch for the CUDA version that `nvidia-smi` shows"
                )
            return ""
        cards = []
        for gpu in range(torch.cuda.device_count()):
            ones = torch.ones(8, 8, device=f"cuda:{gpu}")
            (ones @ ones).cpu()
            free, total = (size / 2**30 for size in torch.cuda.mem_get_info(gpu))
            cards.append(f"{torch.cuda.get_device_name(gpu)} ({free:.0f} of {total:.0f} GiB free)")
        nccl = "with" if torch.distributed.is_nccl_available() else "without"
        return f"{nccl} NCCL multiplied matrices on {', '.join(cards)}"

    def ranks(self, logs: str) -> str:
        """Train two steps with learner ranks and engines, as the presets for GPUs do."""
        from pz_agents.llm_rl.gpu_check import rehearse

        return rehearse(Path(logs))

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
            [actor] = runtime.spawn(f"{__name__}:Trials")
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
