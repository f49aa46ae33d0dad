"""Opens the language model of a planner's run, or of its stored policy."""

from pathlib import Path

from pz_agents.acting.policy_files import find_start
from pz_agents.acting.root_prior import RootPrior
from pz_agents.planner.distill.imitation import ImitationTrainer
from pz_agents.planner.guided.fine_tuning import FineTuner
from pz_agents.planner.guided.learned_prior import LearnedPrior, has_situation_head
from pz_agents.planner.guided.settings import GuidedPlannerSettings
from pz_agents.planner.guided.short_look import choose_kind
from pz_agents.planner.guided.situation_prior import SituationPrior
from pz_agents.planner.guided.weights import WEIGHTS_FILE
from pz_agents.priors.guide import Guide
from pz_agents.priors.settings import AUTO
from pz_agents.priors.training.trainer import PriorTrainer
from pz_agents.runtime import Runtime
from pz_agents.training._run_files import read_json


def open_guide(
    settings: GuidedPlannerSettings, folder: Path, resumed: Path | None, runtime: Runtime | None
) -> Guide:
    """Open a run's language model; see ``Guide.open``.

    After a warm start the model is taught by distillation, and its ``Student`` loads it. Without
    one it guides from the first step, by its own scores or by a head, and may be fine-tuned.
    """
    if settings.warm_start:
        kind = ImitationTrainer if settings.trains_language else PriorTrainer
        return Guide.open(settings, folder, resumed, runtime, trainer_class=kind)
    policy = resumed and resumed / "policy"
    settings, head = _resolve_kind(settings, policy), None
    if settings.prior_settings.is_learned:
        head = build_head(settings, policy)
        if resumed:
            head.load(resumed)
        elif start := find_start(settings):
            head.start_from(start)
    tuner = FineTuner if settings.trains_language else None
    guide = Guide.open(settings, folder, resumed, runtime, trainer_class=tuner, prior=head)
    if resumed:
        guide.load(resumed)
    return guide


def load_model_prior(
    settings: GuidedPlannerSettings, policy: Path, *, alone: bool, is_asked: bool
) -> RootPrior | None:
    """Return the prior that the language model of a stored ``policy`` gives.

    Args:
        settings: of the policy's run.
        policy: its folder.
        alone: the model plays by its own scores, and so without a head.
        is_asked: the prior has any weight. A head is loaded anyway, since the policy head adds it.
    """
    settings = _resolve_kind(settings, policy)
    if settings.prior_settings.is_learned and not alone:
        head = build_head(settings, policy)
        head.load_policy(policy)
        return head
    return Guide.of_policy(settings, policy, alone=alone).prior if is_asked else None


def build_head(settings: GuidedPlannerSettings, policy: Path | None) -> LearnedPrior:
    """Build an untrained head: one like that in ``policy``, or without it that of a new run."""
    reads_situation = has_situation_head(policy) if policy else settings.variant == "text"
    return (SituationPrior if reads_situation else LearnedPrior)(settings.prior_settings)


def _resolve_kind(settings: GuidedPlannerSettings, policy: Path | None) -> GuidedPlannerSettings:
    """Replace `language.kind=auto` by the kind that ``policy`` has, or by a new choice."""
    language = settings.language
    if language is None or language.kind != AUTO:
        return settings
    kind = read_json(policy / WEIGHTS_FILE)["kind"] if policy else choose_kind(language, settings)
    return settings.model_copy(update={"language": language.model_copy(update={"kind": kind})})
