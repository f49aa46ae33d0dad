"""The language model of a run, for either world model. A ``Guide`` is the one thing that opens it.

A trainer opens one with ``Guide.open``, and an agent with ``Guide.of_policy``. The guide holds the
model with its engines and learner ranks, and the commands that it has proposed. It knows no world
model: the trainer decides when the language model learns, and from what.
"""

import contextlib
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import torch

from pz_agents.acting.actor import Mode, PriorActor
from pz_agents.acting.collector import Collector, Played
from pz_agents.acting.root_prior import LearningPrior, RootPrior
from pz_agents.cluster.node_needs import check_nodes
from pz_agents.cluster.placement import reserve_resources
from pz_agents.cluster.pooled_model import PooledModel
from pz_agents.learner.memory import shortened_context
from pz_agents.learner.ranks import Team
from pz_agents.models import open_model
from pz_agents.priors.failures import PriorFailures
from pz_agents.priors.guide_settings import WithGuide
from pz_agents.priors.hidden_states import extend_prior
from pz_agents.priors.language import LanguagePrior, get_sampled_tokens, load_own_prior
from pz_agents.priors.model_files import trained_model
from pz_agents.priors.proposals import Memory, Proposer, make_proposer, read_memory
from pz_agents.priors.training.ruin_check import RuinCheck
from pz_agents.priors.training.trainer import PriorTrainer
from pz_agents.runtime import Runtime, open_runtime
from pz_agents.training._run_files import read_json, write_json
from pz_agents.types import Trajectory
from pz_agents.worldmodel.texts import Texts

_RUIN_CHECK = "ruin_check.json"


class Guide:
    """A run's language model: its prior, its proposals, and what trains it.

    Args:
        prior: what a search asks; None: the prior of ``trainer``, with the newest weights.
        proposed: the commands that the model has proposed so far; None: none yet.

    Attributes:
        settings: those of the run.
        trainer: holds the model, and trains it unless it is frozen; None if only a prior holds it.
        ruin_check: warns if training has made the model a worse player.
    """

    def __init__(
        self,
        settings: WithGuide,
        prior: RootPrior | None,
        trainer: PriorTrainer | None = None,
        proposed: Memory | None = None,
    ) -> None:
        self.settings, self._prior, self.trainer = settings, prior, trainer
        self.ruin_check = RuinCheck((trainer or PriorTrainer).rate_setting)
        self._failures = PriorFailures(settings.prior_settings, settings.failure_limit)
        self._proposed = self._whole_proposed = proposed or read_memory(None)
        self._proposers: list[Proposer] = []
        self._tokens_before = self._collected_tokens = 0
        self._stack: contextlib.ExitStack | None = None

    @classmethod
    def open(
        cls,
        settings: WithGuide,
        folder: Path,
        resumed: Path | None,
        runtime: Runtime | None,
        *,
        trainer_class: type[PriorTrainer] | None,
        prior: RootPrior | None = None,
    ) -> Guide:
        """Load the model of the run in ``folder``, with its engines and learner ranks.

        Call ``load`` to go on with trained weights, then ``publish``, and at the end ``close``.

        Args:
            settings: the run's.
            folder: the run's, for the logs of engines and ranks.
            resumed: the checkpoint that the run goes on from.
            runtime: where engines and ranks live. It is left open; None: that of the settings.
            trainer_class: holds the model and may train it; None: the run stores no model.
            prior: guides the search in place of the model's own scores, such as a learned head.
        """
        torch.set_num_threads(settings.threads)
        trainer = frozen_engines = None
        with contextlib.ExitStack() as stack:
            if trainer_class is not None:
                runtime = _reserve_runtime(settings, folder, runtime, stack)
                source = trainer_class.find_source(settings, folder, is_resumed=bool(resumed))
                # Engines start first: vLLM measures the free memory.
                if settings.has_frozen_copy and settings.has_frozen_engines:
                    spec = settings.prior_settings.model
                    frozen_engines, engines = _start_engines(settings, spec, runtime, stack), None
                else:
                    engines = _start_engines(settings, source, runtime, stack)
                trainer = trainer_class(settings, source, engines)
                stack.callback(trainer.close)
                trainer.connect(_start_ranks(settings, folder, runtime, stack))
            needs_copy = settings.has_frozen_copy and settings.searches_with_prior
            if prior is None and (trainer is None or needs_copy):
                prior = settings.prior(frozen_engines or open_model(settings.prior_settings.model))
            guide = cls(settings, prior, trainer, read_memory(resumed and resumed / "policy"))
            guide._stack = stack.pop_all()
        return guide

    @classmethod
    def of_policy(cls, settings: WithGuide, policy: Path, *, alone: bool) -> Guide:
        """Load the model of a stored ``policy``: the one that guides its search or plays alone."""
        trained = None if settings.has_frozen_copy and not alone else trained_model(policy)
        spec = str(trained or settings.prior_settings.model)
        if settings.uses_own_prompt(is_trained=trained is not None, alone=alone):
            return cls(settings, load_own_prior(spec))
        proposed = read_memory(None if alone else policy)
        return cls(settings, settings.prior(open_model(spec)), proposed=proposed)

    @property
    def prior(self) -> RootPrior:
        """The prior that a search asks."""
        return self._newest_prior if self._prior is None else self._prior

    @property
    def _newest_prior(self) -> RootPrior:
        """The prior with the weights that the run has trained. ``prior`` may be a frozen copy."""
        prior = self._prior if self.trainer is None else self.trainer.prior
        assert prior is not None
        return prior

    @property
    def is_frozen(self) -> bool:
        """Whether neither the language model nor a head on it learns."""
        return not self.settings.trains_language and not isinstance(self.prior, LearningPrior)

    @property
    def _hidden_state_model(self) -> object:
        """The model in this process whose hidden states the world model reads; None if none."""
        if not self.settings.reads_hidden_states:
            return None
        if self.trainer is not None:
            return self.trainer.local_model
        return self.prior.model if isinstance(self.prior, LanguagePrior) else None

    def build_prior(self, mode: Mode) -> RootPrior | None:
        """Build an actor's prior, with the samples and hidden states that the settings ask for."""
        if mode == "llm":
            return extend_prior(self._newest_prior, self.settings, None)
        if mode == "wm" or not self.settings.searches_with_prior:
            return None
        return extend_prior(self.prior, self.settings, self._hidden_state_model)

    def build_proposer(self, mode: Mode) -> Proposer | None:
        """Build the proposer of held-out episodes. The model alone gets no kept proposals."""
        if mode == "llm":
            prior, proposed = self._newest_prior, read_memory(None)
        else:
            prior, proposed = self.prior, self._proposed
        return make_proposer(prior, proposed, self.settings, is_shared=False)

    def build_collecting_proposer(self) -> Proposer | None:
        """Build the proposer of a game's training episodes, whose proposals the run keeps."""
        proposer = make_proposer(self.prior, self._proposed, self.settings, is_shared=True)
        if proposer is not None:
            self._proposers.append(proposer)
        return proposer

    def play_alone(
        self, games: Sequence[Collector], episodes: int | Sequence[int]
    ) -> list[Trajectory]:
        """Let the model play held-out episodes without a search. No saved state changes."""
        settings, prior, played = self.settings, self.build_prior("llm"), []
        for game in games:
            actor = PriorActor(Texts(), settings, settings.slots, prior)
            actor.proposer = self.build_proposer("llm")
            played += game.play_held_out(actor, episodes)
        return played

    def clear_caches(self) -> None:
        """Clear the KV caches and the remembered scores, so that a resumed run is bit-identical."""
        for part in (self.prior, self._hidden_state_model):
            if clear := getattr(part, "clear_caches", None):
                clear()

    def begin_collection(self) -> None:
        """Count the prior's sampled tokens from here on."""
        self._tokens_before = get_sampled_tokens(self.prior)

    def end_collection(self, episodes: Sequence[Played]) -> None:
        """Count a collection's sampled tokens, and the turns in which the prior failed.

        Raises:
            ModelError: it has failed in nearly all turns of too many collections in a row.
        """
        self._collected_tokens = get_sampled_tokens(self.prior) - self._tokens_before
        self._failures.observe(episodes)

    def take_metrics(self) -> dict[str, float]:
        """Return the tokens and the proposals of the last collection, and count anew."""
        metrics = {"sampled_tokens": float(self._collected_tokens)}
        self._collected_tokens = 0
        counts: Counter[str] = Counter()
        for proposer in self._proposers:
            counts += proposer.counts
            proposer.counts.clear()
        if counts["turns"]:
            metrics["proposals/asked"] = float(counts["asked"])
            metrics["proposals/idle"] = counts["idle"] / counts["turns"]
            metrics["proposals/states"] = float(len(self._proposed.states))
        return metrics

    def learn(
        self, examples: list[Any], before_publishing: Callable[[], None] = lambda: None
    ) -> dict[str, float]:
        """Update the model on ``examples`` of its trainer, publish it, and return the metrics."""
        assert self.trainer is not None
        metrics = self.trainer.learn(examples)
        before_publishing()
        return metrics | self.publish()

    def publish(self) -> dict[str, float]:
        """Give the engines, if there are any, the learner's weights; return the metrics."""
        return {} if self.trainer is None else self.trainer.publish()

    def keep_proposals(self) -> None:
        """Note the proposals of whole steps for ``save``: an interrupted step must not add any."""
        self._whole_proposed = self._proposed.copy()

    def save(self, folder: Path) -> None:
        """Write the proposals, the model and its optimizer into a checkpoint."""
        self._whole_proposed.save(folder / "policy")
        if self.trainer is not None:
            self.trainer.save(folder)
            self.trainer.save_play_record(folder)
        if self.ruin_check.has_begun:
            write_json(folder / _RUIN_CHECK, self.ruin_check.state())

    def load(self, folder: Path) -> None:
        """Go on with the model of the checkpoint that ``save`` wrote into."""
        if self.trainer is not None:
            self.trainer.load(folder)
        if (folder / _RUIN_CHECK).is_file():
            self.ruin_check.load_state(read_json(folder / _RUIN_CHECK))

    def close(self) -> None:
        """End the engines and the learner ranks."""
        if self._stack is not None:
            self._stack.close()


def _reserve_runtime(
    settings: WithGuide, folder: Path, runtime: Runtime | None, stack: contextlib.ExitStack
) -> Runtime | None:
    """Return where a run's engines and ranks will live: ``runtime``, or that of the settings."""
    if settings.engines or (settings.sharded and settings.trains_language):
        if runtime is None:
            runtime = open_runtime(settings.runtime, logs=folder / "logs")
            stack.callback(runtime.close)
        reserve_resources(settings.training(), runtime)  # before CUDA starts here
        check_nodes(settings.training(), runtime, folder, ("engine", "rank"))
    return runtime


def _start_engines(
    settings: WithGuide, model: str, runtime: Runtime | None, stack: contextlib.ExitStack
) -> PooledModel | None:
    """Start the run's engines with ``model``, if it has any; ``stack`` ends them."""
    if runtime is None or not settings.engines:
        return None
    placed = settings.training().model_copy(update={"model": model})
    engines = PooledModel(placed, runtime, shortened_context(settings))
    return stack.enter_context(contextlib.closing(engines))


def _start_ranks(
    settings: WithGuide, folder: Path, runtime: Runtime | None, stack: contextlib.ExitStack
) -> Team | None:
    """Start the run's learner ranks, if it has any; ``stack`` ends them."""
    placed = settings.training()
    if runtime is None or not placed.sharded:
        return None
    return stack.enter_context(contextlib.closing(Team(placed, runtime, folder)))
