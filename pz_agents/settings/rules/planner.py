"""Rules for the planner: its warm start, the language model that this teaches, and its length."""

from collections.abc import Iterator

from pz_agents.models import KINDS
from pz_agents.models.size import count_parameters, imitation_rate
from pz_agents.settings.draft import Choice, Draft, read_case
from pz_agents.settings.model_facts import is_large
from pz_agents.settings.rules.gpus import ADAPTER_RANK, find_machine
from pz_envs import catalog

_STEPS, _WARM_STEPS = 200, 44
"""The limit of a run with a warm start, and that of its warm start."""

_TEACHING_STEPS, _TEACHING_STEPS_ON_GPU, _GUIDED_STEPS = 16, 64, 8

_SMALL_MODEL_RATE, _SMALL_ADAPTER_RATE = 5e-4, 1e-3
"""Tuned with SmolLM2-135M on ALFWorld's seen games."""

_MEASURED_ADAPTERS = 1e9
"""Models below this size get that rate for an adapter. It was measured at 135 M and 360 M."""


def teaching(run: Draft) -> Iterator[Choice]:
    """A language model waits for the warm start, and is then taught its episodes."""
    model = run.model
    if not model or run["warm_start"] is None:
        return
    if model.partition(":")[0] not in KINDS:
        yield read_case("taught_model")
    is_trained = run["language_learner"] is not None
    is_taught_well = is_trained and not run["smoke_run"]
    lessons = _TEACHING_STEPS
    if is_taught_well and find_machine(run).gpus:
        lessons = _TEACHING_STEPS_ON_GPU
        yield Choice("a GPU reads many more lessons", {"teaching": {"tokens_per_step": 20_000}})
    if is_taught_well:
        yield read_case("recovery")
    steps = _STEPS + (lessons if is_trained else 1) + _GUIDED_STEPS
    yield Choice("the steps of all phases", {"steps": steps})
    shares = {
        "steps": min(max(run["steps"] // 4, 1), lessons),
        "guided_steps": min(run["steps"] // 8, _GUIDED_STEPS),
    }
    yield Choice("a share of the run's steps", {"teaching": shares})
    is_limit = run["steps"] == steps
    ends = {"stop_early": is_taught_well and is_limit and run["teaching.steps"] == lessons}
    yield Choice("only the usual steps are a limit", {"stop_early": is_limit, "teaching": ends})
    yield Choice("a turn of the language model is costly", {"verdict_episodes": 32})
    if run["teaching.random_weights"] or run["smoke_run"]:
        yield Choice("the model is to learn in any case", {"teaching": {"trial": False}})
    if is_trained:
        yield from _choose_rate(run, model)


def _choose_rate(run: Draft, model: str) -> Iterator[Choice]:
    # On a CPU an adapter learns as much from a token as all weights do, in less time.
    needs_all = run["teaching.random_weights"] or run["language_learner.trained_layers"]
    rank = ADAPTER_RANK if is_large(model) and not needs_all else 0
    yield Choice("the model's size", {"language_learner": {"lora_rank": rank}})
    has_adapter = bool(run["language_learner.lora_rank"])
    rate = _SMALL_ADAPTER_RATE if has_adapter else _SMALL_MODEL_RATE
    if not (has_adapter and 0 < count_parameters(model) < _MEASURED_ADAPTERS):
        rate = imitation_rate(model, adapter=has_adapter) or rate
    yield Choice("the model's size", {"language_learner": {"learning_rate": rate}})


def warm_start(run: Draft) -> Iterator[Choice]:
    """A run with a warm start ends once it has stopped gaining, unless it has another length."""
    if run["warm_start"] is None:
        return
    yield read_case("warm_start")
    yield Choice("a limit: the run ends once it has stopped gaining", {"steps": _STEPS})
    yield Choice("only the usual steps are a limit", {"stop_early": run["steps"] == _STEPS})
    steps = min(run["steps"] // 2, _WARM_STEPS)
    yield Choice("at most half of the run's steps", {"warm_start": {"steps": steps}})


def search_and_length(run: Draft) -> Iterator[Choice]:
    """Other `simulations` select MCTS, and a run of the usual length may end early."""
    fields = run.kind.model_fields
    if "simulations" not in fields:
        return
    if run["simulations"] != fields["simulations"].default:
        yield Choice("`simulations` are those of MCTS", {"search": "mcts"})
    if run["variant"] != "text":
        is_limit = run["steps"] == fields["steps"].default
        yield Choice("only the usual steps are a limit", {"stop_early": is_limit})
    turns = min(catalog.find(run["env"]).max_turns, fields["max_turns"].default)
    yield Choice("the game's own limit", {"max_turns": turns})
