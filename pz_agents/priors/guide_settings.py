"""What the settings of all runs with a language model's prior share, for either world model."""

from typing import TYPE_CHECKING, Any

from pz_agents.acting.settings import PlaySettings
from pz_agents.errors import EngineMissing
from pz_agents.models.protocol import LanguageModel
from pz_agents.priors.failures import MAX_FAILED_COLLECTIONS
from pz_agents.priors.language import LanguagePrior, LanguageSettings, make_prior
from pz_agents.training.settings import FleetSettings, RankSettings, TrainSettings
from pz_envs.errors import ConfigError

if TYPE_CHECKING:
    _Run = PlaySettings
else:  # as a real base, its defaults would hide those of a method's settings
    _Run = object


class WithGuide(FleetSettings, RankSettings, _Run):
    """A further base of a method's settings, with all that a ``Guide`` asks of them."""

    if TYPE_CHECKING:  # each method has its own
        language: LanguageSettings | None

        @property
        def reads_hidden_states(self) -> bool:
            """Whether the world model reads the language model's hidden states."""

    @property
    def prior_settings(self) -> LanguageSettings:
        """How the language model is asked, in runs that have one."""
        assert self.language is not None
        return self.language.as_asked()

    def prior(self, model: LanguageModel) -> LanguagePrior:
        """Return the prior that asks ``model``."""
        return make_prior(model, self.prior_settings)

    @property
    def trains_language(self) -> bool:
        """Whether the language model learns at all."""
        raise NotImplementedError

    @property
    def searches_with_prior(self) -> bool:
        """Whether the search asks the language model."""
        return True

    @property
    def has_frozen_copy(self) -> bool:
        """Whether the search asks `language.model`, and the run holds other weights beside it."""
        return False

    @property
    def has_frozen_engines(self) -> bool:
        """Whether engines keep their first weights: they only serve a frozen prior."""
        return not self.trains_language

    @property
    def failure_limit(self) -> int | None:
        """The collections in a row in which the prior may fail; None: any number."""
        return MAX_FAILED_COLLECTIONS

    def uses_own_prompt(self, *, is_trained: bool, alone: bool) -> bool:
        """Return whether a stored run's model is asked as ``zeroshot`` asks it."""
        return False

    def training(self) -> TrainSettings:
        """Return the settings of the language model's learner and engines."""
        raise NotImplementedError


def place_learner(settings: Any, learner: dict[str, Any], *, keeps_weights: bool) -> TrainSettings:
    """Return the settings of a prior's ``learner`` and engines, for either world model.

    With ``keeps_weights`` the engines never get new weights.
    """
    run = {"env", "seed", "steps", "threads", "save_every", "keep_checkpoints"}
    values = settings.model_dump(include=run) | learner
    placed = settings.model_dump(include={*FleetSettings.model_fields, *RankSettings.model_fields})
    cpus = {"worker": 0.0, "rank": 0.0, "engine": 0.5 if settings.colocate_all else 1.0}
    given = placed["resources"]
    placed["resources"] = {kind: {"cpus": cpus[kind], **given.get(kind, {})} for kind in cpus}
    if not settings.trains_language:
        placed |= {"learner_ranks": 1, "offload": False, "lora_rank": 0}
    if settings.engines and keeps_weights:
        placed["max_staleness"] = 1  # they never sleep, since no weights would wake them
    # Not validated: here there may be fewer ranks than colocated engines.
    return TrainSettings(model=settings.prior_settings.model, max_turns=1, **values).model_copy(
        update=placed
    )


def check_engines(settings: Any, *, has_local_model: bool) -> None:
    """Raise ConfigError where the engines and ranks of a run's prior do not go together."""
    if not settings.engines:
        if settings.vllm_required:
            _check_vllm()
        for name in ("colocate_all", "vllm_required"):
            if getattr(settings, name):
                raise ConfigError(f"{name} is about engines, and engines is 0; set 1 or more")
        if settings.runtime != "local" and not settings.sharded:
            raise ConfigError(
                f"runtime {settings.runtime} is where engines and learner ranks live, and engines "
                "is 0; set 1 or more, or leave runtime out"
            )
    elif not has_local_model:
        raise ConfigError(
            "engines serve a prior that scores with a folder's or the hub's model. Name one "
            "without a prefix such as `vllm:`, or leave `engines` out"
        )
    elif settings.colocate_all and settings.learner_ranks > settings.engines:
        raise ConfigError(
            f"colocate_all puts each of {settings.learner_ranks} learner_ranks beside an engine, "
            f"and engines is {settings.engines}; set as many engines"
        )


def _check_vllm() -> None:
    from pz_agents.models import vllm

    if not vllm.available():
        raise EngineMissing(f"vllm_required, and vLLM is not installed. Install it: {vllm.INSTALL}")
