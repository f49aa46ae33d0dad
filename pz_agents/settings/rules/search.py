"""Rules for the methods that search, and for the language model that is their prior."""

from collections.abc import Iterator
from typing import Any

from pz_agents.errors import ModelError
from pz_agents.methods import LEARN
from pz_agents.models import check_model
from pz_agents.models._recipes import PREFIX as RECIPE
from pz_agents.models._specs import PRETRAINED, TAUGHT_PRIORS
from pz_agents.models.size import LARGE_MODEL, count_parameters, reinforcement_rate
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.settings.draft import Choice, Draft, read_case
from pz_agents.settings.model_facts import choose_native_limit, is_large, suits_native
from pz_agents.settings.presets import read_preset
from pz_agents.settings.probe import probe_traits
from pz_agents.settings.rules.gpus import ADAPTER_RANK, find_machine, for_learner
from pz_agents.settings.rules.tasks import is_fitted_search, require_bundled_model

_TEXT_ENCODER = "sentence-transformers/all-MiniLM-L6-v2"

_LONG_REPLY = 2048


def bundled_prior(run: Draft) -> Iterator[Choice]:
    """A prior is the game's bundled model, or else the general one."""
    if run["language"] is None:
        return
    games = run.games
    if not (games.start.match or games.are_fixed or games.have_lists):
        yield from require_bundled_model(run, "language.model", games.prior)
    yield Choice("the bundled model for this game", {"language": {"model": games.prior}})


def known_prompt(run: Draft) -> Iterator[Choice]:
    """A bundled prior is asked in the prompt that it knows; it can write no reply to others."""
    model = run.model
    is_bundled = model in (*PRETRAINED, *TAUGHT_PRIORS) or model.startswith(RECIPE)
    if is_bundled and not run["prompt_template"]:
        yield Choice("the prompt that the model knows", {"language": {"kind": "own"}})


def rewards(run: Draft) -> Iterator[Choice]:
    """A search learns from the score, or in a user's game from its rewards."""
    if not is_fitted_search(run):
        return
    games = run.games
    # Go-Explore tells states apart by their score, so shaping would make each one new.
    traits = (probe_traits(*game) for game in games)
    if not games.are_bundled and not any(game.is_fixed and game.is_shaped for game in traits):
        yield Choice("a user's game may pay more than its score", {"learns_from": "reward"})
    if games.attempts > 1:
        yield Choice("an earlier win pays more", {"learns_from": "reward"})
    if len(games) > 1 and run["world_model"] == "latent" and not games.are_fixed:
        yield Choice("games may pay on different scales", {"normalize_rewards": True})


def start_heads(run: Draft) -> Iterator[Choice]:
    """Heads that a run starts from keep the features and rewards that they were fitted to."""
    if run["variant"] != "improve" or not run["start_from"]:
        return
    before = read_run_settings(str(run["start_from"])) or {}
    if before.get("root", {}).get("mode") == "improve":
        improve = before.get("improve", {})
        kept = {"quotes": improve.get("quotes", False), "win_bonus": improve.get("win_bonus", 0.0)}
        yield Choice("as in the heads that it starts from", {"improve": kept})


def prior_format(run: Draft) -> Iterator[Choice]:
    """A pretrained or served prior is asked in its own way."""
    if not (model := run.model):
        return
    is_served, is_taught = model.startswith("openai:"), run["warm_start"] is not None
    if is_served and run["algorithm"] != "priorzero-ppo":
        yield read_case("served_prior")
    if is_served and run.kind.own_algorithm == "priorzero":
        yield Choice("a served model cannot be trained", {"wm_llm_ratio": 1.0})
    if suits_native(model):
        is_scored = is_taught and not is_served and run["language.kind"] == "own"
        yield read_case("scored_pupil" if is_scored else "chat_prior")
    if run["variant"] == "improve" and is_large(model):
        is_answer, has_gpu = not run.games.have_lists, find_machine(run).gpus > 0
        tokens = _LONG_REPLY
        if suits_native(model):
            tokens = choose_native_limit(model, is_answer=is_answer, has_gpu=has_gpu)
        limit = {"max_new_tokens": tokens}
        in_rollouts = limit if run["algorithm"] == "priorzero-ppo" else {}
        yield Choice("the length of this model's replies", {"language": limit, **in_rollouts})


def prior_reader(run: Draft) -> Iterator[Choice]:
    """The heads read the prior's hidden states, unless it has none that tell anything."""
    if run["variant"] != "improve":
        return
    model = run.model
    if model in (*PRETRAINED, *TAUGHT_PRIORS) and run.games.start.is_new:
        yield read_case("unread_game")
    if model.startswith("openai:"):
        reason, encoder = "a served model gives no hidden states", _TEXT_ENCODER
        try:
            check_model(encoder)
        except ModelError:
            reason, encoder = f"{reason}, and {encoder} cannot be downloaded", ""
        yield Choice(reason, {"text_encoder": encoder})


def prior_rate(run: Draft) -> Iterator[Choice]:
    """The size of a pretrained prior decides whether an adapter learns, and how fast."""
    if not is_large(run.model):
        return
    parameters = count_parameters(run.model) or LARGE_MODEL
    rank = ADAPTER_RANK if parameters >= LARGE_MODEL else 0
    yield Choice("the model's size", for_learner(run, lora_rank=rank))
    has_adapter = run["lora_rank"] or run["language_learner.lora_rank"]
    rate = reinforcement_rate(parameters, adapter=bool(has_adapter))
    yield Choice(
        "the model's size", for_learner(run, learning_rate=rate, critic_learning_rate=rate)
    )


def game_kind(run: Draft) -> Iterator[Choice]:
    """A method without variants is sized for one fixed game, or for new tasks."""
    algorithm = run["algorithm"]
    if not run.games.are_fixed:
        own: Any = {"drrn": {"read_instruction": True}, LEARN: {"steps": 20}}.get(algorithm, {})
        if run["variant"] != "text":
            yield Choice("the game differs between episodes", {"verdict_episodes": 100, **own})
    elif algorithm == "graph":
        yield Choice("every episode is the same game", read_preset("adventure", algorithm))
        yield Choice("every episode is the same game", {"frontier": {"stall_turns": 500}})
