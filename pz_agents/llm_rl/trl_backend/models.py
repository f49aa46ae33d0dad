"""Lets TRL load a run's models, and gives pz's player something to sample from.

vLLM samples if the run has engines. Otherwise the trained network itself does, or under FSDP2 a
whole copy of it, since sampling from shards would need all ranks for every token.
"""

import contextlib
import json
import tempfile
import warnings
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import torch
import trl
from datasets import Dataset
from peft import LoraConfig
from transformers import AutoConfig

from pz_agents.errors import EngineStartError, WrongModelError
from pz_agents.learner.state import trained_weights
from pz_agents.llm_rl.trl_backend.arguments import make_arguments
from pz_agents.llm_rl.trl_backend.updater import TrlUpdater, whole_tensor
from pz_agents.models import model_folder, name_model, open_model, parse_name, vllm
from pz_agents.models.chat.template_arguments import split_arguments
from pz_agents.models.chat.tokenizer import without_progress_bars
from pz_agents.models.remote import limit_threads
from pz_agents.models.size import ANY_GPU
from pz_agents.models.transformers import TransformersModel
from pz_agents.models.weights.adapters import SCALE, add_adapter
from pz_agents.models.weights.loading import read_tokenizer
from pz_agents.models.weights.quantized import import_bitsandbytes
from pz_agents.training.settings import TrainSettings

import_bitsandbytes(required=False)  # TRL imports it with its trainer


class TrlModels:
    """The models of one process.

    Args:
        settings: of the run.
        spec: the starting model, as ``load_model`` takes it; with ``vllm:``, vLLM samples.
        ranks: how many processes train; they have joined torch's default process group.

    Attributes:
        policy: the trained network as a language model; under FSDP2 it cannot answer.
        updater: trains it.
        sampler: what plays, after ``wake``.

    Raises:
        EngineStartError: vLLM does not start.
        WrongModelError: TRL would load more than a language model.
    """

    def __init__(self, settings: TrainSettings, spec: str, ranks: int = 1) -> None:
        limit_threads(settings.threads)
        engine = None
        if spec.startswith("vllm:"):
            spec, engine = parse_name(spec, vllm.EngineSettings)
        folder = model_folder(spec).resolve()
        naming = {"name": name_model(spec), "template_arguments": split_arguments(spec)[1]}
        trainer = _build_trainer(settings, folder, ranks, engine)
        network = trainer.model.get_base_model() if settings.lora_rank else trainer.model
        # As after transformers' own `add_adapter`: the adapter is saved alone, and can be disabled.
        network._hf_peft_config_loaded = bool(settings.lora_rank)
        self.policy = _LoadedModel(network, folder, **naming)
        self.updater = TrlUpdater(trainer, network, settings)
        self.sampler: Any = self.policy
        self._version: int | None = None
        if engine is not None:
            self.sampler = _Engine(trainer.vllm_generation, folder, engine, **naming)
        elif trainer.is_fsdp_enabled:
            self.sampler = open_model(spec, device=ANY_GPU)
            if settings.lora_rank:
                add_adapter(self.sampler.network, settings.lora_rank, seed=0)

    def wake(self, version: int) -> None:
        """Let the sampler have the trained weights, which have ``version``; all ranks together."""
        if version != self._version:
            if isinstance(self.sampler, _Engine):
                self.sampler.sync_weights()
            elif self.sampler is not self.policy:
                for name, weight in trained_weights(self.updater.module).items():
                    self.sampler.network.get_parameter(name).data.copy_(whole_tensor(weight))
        self._version = self.sampler.version = version

    def sleep(self) -> None:
        """Leave the GPU's memory to the updater, until the next ``wake``."""
        self._version = None
        if isinstance(self.sampler, _Engine):
            self.sampler.sleep()
        else:
            self.sampler.clear_caches()


class _Trainer(trl.GRPOTrainer):  # type: ignore[misc]
    def _send_telemetry(self) -> None:
        """Send nothing."""


def _build_trainer(
    settings: TrainSettings, folder: Path, ranks: int, engine: vllm.EngineSettings | None
) -> Any:
    if "text_config" in json.loads((folder / "config.json").read_text("utf-8")):
        raise WrongModelError(
            f"`backend=trl` cannot follow `model`: {settings.model} is multimodal. Set backend=pz"
        )
    rank = settings.lora_rank
    lora = {"r": rank, "lora_alpha": SCALE * rank} if isinstance(rank, int) else rank
    with contextlib.ExitStack() as stack:
        unused = stack.enter_context(tempfile.TemporaryDirectory())
        stack.enter_context(without_progress_bars())
        with warnings.catch_warnings():
            # Renamed in transformers; only the old name works in all versions we allow.
            warnings.filterwarnings("ignore", "`gradient_checkpointing`", FutureWarning)
            arguments = trl.GRPOConfig(unused, **make_arguments(settings, ranks, engine))
        arguments._n_gpu = min(arguments.n_gpu, 1)  # with several visible, TRL would not start
        if engine is not None:
            stack.enter_context(_starting_vllm(folder, engine, settings))
        return _Trainer(
            str(folder),
            reward_funcs=lambda **columns: None,  # TRL wants one, and a prompt
            args=arguments,
            train_dataset=Dataset.from_dict({"prompt": [""]}),
            processing_class=read_tokenizer(folder).tokenizer,
            peft_config=LoraConfig(**{"target_modules": "all-linear", **lora}) if rank else None,
        )


@contextlib.contextmanager
def _starting_vllm(
    folder: Path, engine: vllm.EngineSettings, settings: TrainSettings
) -> Iterator[None]:
    """Prepare for the start of TRL's engine, and name it in what fails meanwhile."""
    from trl.generation import vllm_generation

    start = vllm_generation.LLM
    if vllm.runs_on_cpu():
        config = AutoConfig.from_pretrained(folder)
        if config.tie_word_embeddings and not settings.lora_rank:
            raise EngineStartError(
                "vLLM's CPU build keeps a tied head as it was when TRL syncs the weights. Set "
                "`lora_rank`, or `engines=0` and `colocate_all=false`"
            )
        # TRL has no arguments for what the CPU build needs.
        options = vllm.cpu_options(config, engine, engine.context or config.max_position_embeddings)
        vllm_generation.LLM = lambda **arguments: start(**arguments | options)
    try:
        yield
    except Exception as error:  # vLLM's own errors derive from Exception alone
        raise EngineStartError(f"TRL cannot start with vLLM on {folder}: {error}") from error
    finally:
        vllm_generation.LLM = start


class _LoadedModel(TransformersModel):
    """The model in ``folder``, whose ``network`` TRL has loaded."""

    def __init__(self, network: Any, folder: Path, **naming: Any) -> None:
        self.network = network
        super().__init__(folder, device=network.device.type, **naming)

    def _load_network(self, folder: Path, target: torch.device, in_4bit: bool) -> Any:
        return self.network


class _Engine(vllm.VllmModel):
    """TRL's engine. It is asked directly: TRL's ``generate`` has one seed and length for all."""

    replays_traces = False

    def __init__(
        self, generation: Any, folder: Path, settings: vllm.EngineSettings, **naming: Any
    ) -> None:
        self._generation = generation
        config = generation.llm.llm_engine.vllm_config
        config.structured_outputs_config.backend = "guidance"  # whose token masks pz computes
        context = config.model_config.max_model_len
        super().__init__(folder, settings.model_copy(update={"context": context}), **naming)

    def _start(self, base: Path, config: Any, settings: vllm.EngineSettings) -> Any:
        return self._generation.llm

    def sync_weights(self) -> None:
        """Wake the engine with the trained weights."""
        self._generation.sync_weights()
        if self._generation.enable_sleep_mode:
            self._generation.llm.wake_up(tags=["kv_cache"])

    def sleep(self, level: int = 2) -> None:
        """Free the GPU's memory; the weights are forgotten."""
        self._generation.sleep()
