"""Rules for the methods that search, their warm start, and the language model that guides them."""

from pz_agents.errors import ModelError
from pz_agents.models import KINDS, check_model
from pz_agents.models._recipes import PREFIX as RECIPE
from pz_agents.models._specs import PRETRAINED, TAUGHT_PRIORS
from pz_agents.models.size import LARGE_MODEL, count_parameters, imitation_rate, reinforcement_rate
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.settings.draft import Draft
from pz_agents.settings.model_facts import choose_native_limit, is_large, suits_native
from pz_agents.settings.presets import read_preset, read_table
from pz_agents.settings.rules.gpus import ADAPTER_RANK, for_learner
from pz_agents.settings.rules.tasks import require_model
from pz_envs import catalog

_TEXT_ENCODER = "sentence-transformers/all-MiniLM-L6-v2"

_LONG_REPLY = 2048

_STEPS, _WARM_STEPS = 200, 44
"""The limit of a run with a warm start, and that of its warm start."""

_TEACHING_STEPS, _TEACHING_STEPS_ON_GPU, _GUIDED_STEPS = 16, 64, 8

_SMALL_MODEL_RATE, _SMALL_ADAPTER_RATE = 5e-4, 1e-3
"""Tuned with SmolLM2-135M on ALFWorld's seen games."""

_MEASURED_ADAPTERS = 1e9
"""Models below this size get that rate for an adapter. It was measured at 135 M and 360 M."""

_ONLY_USUAL = "only the usual steps are a limit"


def bundled_prior(run: Draft) -> None:
    """A prior is the game's bundled model, or else the general one."""
    if run["language"] is None:
        return
    games = run.games
    if not (games.start.match or games.are_fixed or games.have_lists):
        require_model(run, language={"model": games.prior if run["smoke_run"] else ""})
    run.fill("the bundled model for this game", language={"model": games.prior})


def known_prompt(run: Draft) -> None:
    """A bundled prior is asked in the prompt that it knows; it can write no reply to others."""
    is_bundled = run.model in (*PRETRAINED, *TAUGHT_PRIORS) or run.model.startswith(RECIPE)
    if is_bundled and not run["prompt_template"]:
        run.fill("the prompt that the model knows", language={"kind": "own"})


def rewards(run: Draft) -> None:
    """A search learns from the score, or in a user's game from its rewards."""
    games = run.games
    # Go-Explore tells states apart by their score, so shaping would make each one new.
    traits = (game.find_traits() for game in games)
    if not games.are_bundled and not any(game.is_fixed and game.is_shaped for game in traits):
        run.fill("a user's game may pay more than its score", learns_from="reward")
    if games.attempts > 1:
        run.fill("an earlier win pays more", learns_from="reward")
    if run["world_model"] == "latent" and len(games) > 1 and not games.are_fixed:
        run.fill("games may pay on different scales", normalize_rewards=True)


def start_heads(run: Draft) -> None:
    """Heads that a run starts from keep the features and rewards that they were fitted to."""
    before = read_run_settings(str(run["start_from"] or "")) or {}
    if before.get("root", {}).get("mode") == "improve":
        improve = before.get("improve", {})
        kept = {"quotes": improve.get("quotes", False), "win_bonus": improve.get("win_bonus", 0.0)}
        run.fill("as in the heads that it starts from", improve=kept)


def prior_format(run: Draft) -> None:
    """A pretrained or served prior is asked in its own way."""
    is_served, is_taught = run.model.startswith("openai:"), run["warm_start"] is not None
    if is_served and run["algorithm"] != "priorzero-ppo":
        run.fill_case("served_prior")
    if is_served and run.kind.own_algorithm == "priorzero":
        run.fill("a served model cannot be trained", wm_llm_ratio=1.0)
    if run.model and suits_native(run.model):
        is_scored = is_taught and not is_served and run["language.kind"] == "own"
        run.fill_case("scored_pupil" if is_scored else "chat_prior")
    if run["variant"] != "improve" or not is_large(run.model):
        return
    tokens, reason = _LONG_REPLY, "the length of this model's replies"
    if suits_native(run.model):
        is_answer, has_gpu = not run.games.have_lists, run.machine.gpus > 0
        tokens = choose_native_limit(run.model, is_answer=is_answer, has_gpu=has_gpu)
    run.fill(reason, language={"max_new_tokens": tokens})
    if run["algorithm"] == "priorzero-ppo":
        run.fill(reason, max_new_tokens=tokens)


def prior_reader(run: Draft) -> None:
    """The heads read the prior's hidden states, unless it has none that tell anything."""
    if run.model in (*PRETRAINED, *TAUGHT_PRIORS) and run.games.start.is_new:
        run.fill_case("unread_game")
    if run.model.startswith("openai:"):
        reason, encoder = "a served model gives no hidden states", _TEXT_ENCODER
        try:
            check_model(encoder)
        except ModelError:
            reason, encoder = f"{reason}, and {encoder} cannot be downloaded", ""
        run.fill(reason, text_encoder=encoder)


def prior_size(run: Draft) -> None:
    """Without a recipe, a pretrained prior's size decides the batch, the adapter and the rate."""
    if run["variant"] == "improve" and run.machine.gpus:
        run.fill_case("small_prior")
    parameters = count_parameters(run.model) or LARGE_MODEL
    rank = ADAPTER_RANK if parameters >= LARGE_MODEL else 0
    run.fill("the model's size", **for_learner(run, lora_rank=rank))
    has_adapter = run["lora_rank"] or run["language_learner.lora_rank"]
    rate = reinforcement_rate(parameters, adapter=bool(has_adapter))
    run.fill("the model's size", **for_learner(run, learning_rate=rate, critic_learning_rate=rate))


def game_kind(run: Draft) -> None:
    """A method without variants is sized for one fixed game, or for new tasks."""
    algorithm, is_fixed = run["algorithm"], run.games.are_fixed
    if is_fixed and algorithm == "graph":
        run.fill("every episode is the same game", **read_preset("adventure", algorithm))
        run.fill("every episode is the same game", frontier={"stall_turns": 500})
    elif not is_fixed and run["variant"] != "text":
        sizes = read_table("cases", "new_tasks").get(algorithm, {})
        run.fill("the game differs between episodes", verdict_episodes=100, **sizes)


def teaching(run: Draft) -> None:
    """A language model waits for the warm start, and is then taught its episodes."""
    if not run.model:
        return
    if run.model.partition(":")[0] not in KINDS:
        run.fill_case("taught_model")
    is_trained = run["language_learner"] is not None
    is_taught_well = is_trained and not run["smoke_run"]
    lessons = _TEACHING_STEPS
    if is_taught_well and run.machine.gpus:
        lessons = _TEACHING_STEPS_ON_GPU
        run.fill("a GPU reads many more lessons", teaching={"tokens_per_step": 20_000})
    if is_taught_well:
        run.fill_case("recovery")
    steps = _STEPS + (lessons if is_trained else 1) + _GUIDED_STEPS
    run.fill("the steps of all phases", steps=steps)
    taught, guided = min(max(run["steps"] // 4, 1), lessons), min(run["steps"] // 8, _GUIDED_STEPS)
    run.fill("a share of the run's steps", teaching={"steps": taught, "guided_steps": guided})
    is_limit = run["steps"] == steps
    may_end = is_taught_well and is_limit and run["teaching.steps"] == lessons
    run.fill(_ONLY_USUAL, stop_early=is_limit, teaching={"stop_early": may_end})
    run.fill("a turn of the language model is costly", verdict_episodes=32)
    if run["teaching.random_weights"] or run["smoke_run"]:
        run.fill("the model is to learn in any case", teaching={"trial": False})
    if not is_trained:
        return
    # On a CPU an adapter learns as much from a token as all weights do, in less time.
    needs_all = run["teaching.random_weights"] or run["language_learner.trained_layers"]
    rank = ADAPTER_RANK if is_large(run.model) and not needs_all else 0
    run.fill("the model's size", language_learner={"lora_rank": rank})
    has_adapter = bool(run["language_learner.lora_rank"])
    rate = _SMALL_ADAPTER_RATE if has_adapter else _SMALL_MODEL_RATE
    if not (has_adapter and 0 < count_parameters(run.model) < _MEASURED_ADAPTERS):
        rate = imitation_rate(run.model, adapter=has_adapter) or rate
    run.fill("the model's size", language_learner={"learning_rate": rate})


def warm_start(run: Draft) -> None:
    """A run with a warm start ends once it has stopped gaining, unless it has another length."""
    run.fill_case("warm_start")
    run.fill("a limit: the run ends once it has stopped gaining", steps=_STEPS)
    run.fill(_ONLY_USUAL, stop_early=run["steps"] == _STEPS)
    steps = min(run["steps"] // 2, _WARM_STEPS)
    run.fill("at most half of the run's steps", warm_start={"steps": steps})


def search_and_length(run: Draft) -> None:
    """Other `simulations` select MCTS, and a run of the usual length may end early."""
    fields = run.kind.model_fields
    if "simulations" not in fields:
        return
    if run["simulations"] != fields["simulations"].default:
        run.fill("`simulations` are those of MCTS", search="mcts")
    if run["variant"] != "text":
        run.fill(_ONLY_USUAL, stop_early=run["steps"] == fields["steps"].default)
    turns = min(catalog.find(run["env"]).max_turns, fields["max_turns"].default)
    run.fill("the game's own limit", max_turns=turns)
