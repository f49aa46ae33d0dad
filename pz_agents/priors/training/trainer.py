"""Holds the language model of a prior, trains it, and publishes its weights to the engines."""

import contextlib
import shutil
from collections.abc import Callable, Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np

from pz_agents.acting.policy_files import find_start
from pz_agents.cluster.pooled_model import PooledModel
from pz_agents.errors import ModelError
from pz_agents.learner.devices import autocast_type
from pz_agents.learner.memory import size_caches
from pz_agents.learner.ranks import Team
from pz_agents.llm_rl.publishing import Publisher
from pz_agents.models import KINDS, find_hub_weights, open_model, starting_model, untrainable
from pz_agents.models.files.reference import write_reference
from pz_agents.models.protocol import LanguageModel
from pz_agents.models.transformers import HOST, TransformersModel
from pz_agents.policy_records.play import write_play_record
from pz_agents.priors.guide_settings import WithGuide
from pz_agents.priors.language import LanguagePrior, OwnPromptPrior
from pz_agents.priors.model_files import FOLDER, first_model
from pz_agents.priors.training.engine_probe import EngineProbe
from pz_agents.priors.training.loss import LanguageLearner
from pz_agents.priors.training.replay_view import ReplayView
from pz_agents.training.settings import name_model_device
from pz_agents.worldmodel.learner import WorldModelLearner


class PriorTrainer:
    """Holds a run's language model and its prior. Subclasses train it; this class keeps it frozen.

    Attributes:
        model: what scores and samples: the ``engines``, or else ``source`` in this process.
        prior: scores commands with the current weights.
    """

    rate_setting = LanguageLearner.rate_setting
    """The setting that is the language model's learning rate."""

    learns_beside_search = False
    """Whether ``learn`` may run while another thread asks ``prior``."""

    def __init__(self, settings: WithGuide, source: str, engines: PooledModel | None) -> None:
        self.settings, self.source, self.engines = settings, source, engines
        self.model: LanguageModel = engines or self._load()
        if isinstance(self.model, TransformersModel):
            precision = settings.training().precision
            if precision == "float32" or not self.model.is_mapped:
                network = self.model.network
                self.model.autocast = autocast_type(precision, network.device, network)
        is_local = source.partition(":")[0] not in KINDS
        self._hub_weights = find_hub_weights(source) if is_local else None
        self.prior = self._build_prior()

    @classmethod
    def find_source(cls, settings: WithGuide, folder: Path, *, is_resumed: bool) -> str:
        """Return the model that the run in ``folder`` begins with: `start_from` may hand one on."""
        spec = settings.prior_settings.model
        spec = starting_model(spec) if settings.trains_language else spec
        has_adapter = settings.trains_language and bool(settings.training().lora_rank)
        start = find_start(settings)
        return first_model(spec, start, folder, resumed=is_resumed, has_adapter=has_adapter)

    def _build_prior(self) -> LanguagePrior:
        return self.settings.prior(self.model)

    @cached_property
    def local_model(self) -> LanguageModel:
        """The model in this process, for its hidden states; beside engines, a further copy."""
        return self._load() if self.engines else self.model

    def _load(self) -> LanguageModel:
        """Load the model on its device, with the KV cache that the plan allows."""
        model = open_model(self.source, device=name_model_device(self.settings))
        if isinstance(model, TransformersModel) and model.is_on_gpu:
            size_caches(model, self.settings)
        return model

    def draw_examples(
        self,
        memory: ReplayView,
        updates: int,
        world: WorldModelLearner,
        rng: np.random.Generator,
    ) -> list[Any]:
        """Draw what ``updates`` optimizer steps need; in ``parallel``, before the world learns."""
        return []

    def learn(self, examples: list[Any]) -> dict[str, float]:
        """Learn from what ``draw_examples`` returned; returns what to log."""
        return {}

    def connect(self, team: Team | None) -> None:
        """Let learner ranks, if there are any, do the learning; prepare ``publish``."""

    def publish(self) -> dict[str, float]:
        """Give the engines the learner's weights; returns what to log."""
        return {}

    def save(self, folder: Path) -> None:
        """Write the model into a checkpoint's folder: any checkpoint may become the policy.

        Of a model of the hub, its revision takes the place of its weights.
        """
        target, settings = folder / FOLDER / "model", self.settings
        keeps_copy = getattr(settings, "language_learner", True) is not None
        if keeps_copy and isinstance(self.model, TransformersModel):
            if self._hub_weights:
                self.model.origin.save_without_weights(target)
                write_reference(target, self._hub_weights)
            else:
                self.model.save(target)
        elif self.source != settings.prior_settings.model:  # the one of `start_from`
            shutil.copytree(Path(self.source), target, dirs_exist_ok=True)

    def save_play_record(self, folder: Path) -> None:
        """Store with a checkpoint's model how it plays alone, if the prior has its own prompt."""
        if isinstance(self.prior, OwnPromptPrior) and (folder / FOLDER).is_dir():
            write_play_record(folder / FOLDER / "model", self.prior.writer.record)

    def load(self, folder: Path) -> None:
        """Go on from ``save``."""

    def close(self) -> None:
        """End what was started."""


class UpdatedPriorTrainer(PriorTrainer):
    """The base of those that train the model; ``factory`` makes its updater, and any critic."""

    _probe: EngineProbe | None = None

    def __init__(
        self,
        settings: WithGuide,
        source: str,
        engines: PooledModel | None,
        factory: Callable[..., Sequence[Any]],
    ) -> None:
        super().__init__(settings, source, engines)
        is_idle = engines and settings.sharded and not settings.reads_hidden_states
        model = open_model(source, device=HOST) if is_idle else self.local_model
        if not isinstance(model, TransformersModel):
            raise ModelError(f"{untrainable(model.name)}, or freeze it with wm_llm_ratio=1")
        self._trained, self._factory = model, factory
        self.local_model = model
        self._updaters = factory(settings, model)
        self._learner = self._updaters[0]
        model.autocast = self._learner.autocast

    def connect(self, team: Team | None) -> None:
        """Let learner ranks, if there are any, do the learning; prepare ``publish``."""
        if team is not None:
            team.build(self._factory, self.settings, self.source, self._updaters)
        self._publisher = Publisher(self._learner, team, self.engines, None)
        self._learner.plays = self._publisher.needs_copy or self.settings.reads_hidden_states

    def publish(self) -> dict[str, float]:
        """Give the engines the learner's weights; with a probe, check that they score with them."""
        self._publisher.publish(step=0)  # engines know weights by their number of updates
        probe, self._probe = self._probe, None
        return {"train/llm_engine_gap": probe.check(self.model)} if probe else {}

    def save(self, folder: Path) -> None:
        """Write the model and its optimizer into a checkpoint's folder."""
        (folder / FOLDER).mkdir()
        self._learner.save(folder / FOLDER)

    def load(self, folder: Path) -> None:
        """Go on from ``save``."""
        self._learner.load(folder / FOLDER)

    def _updating(self) -> contextlib.AbstractContextManager[None]:
        self._trained.clear_caches()  # the update outdates them, and needs their memory
        return self.engines.updating() if self.engines else contextlib.nullcontext()
