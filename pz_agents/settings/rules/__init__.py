"""The rules that choose what a run does not say, in the order in which they apply.

A rule reads the draft, and fills in values with a reason. Only missing values are taken, so the
first choice of a setting stands. ``--why`` prints the reasons.
"""

from collections.abc import Iterator

from pz_agents.methods import TEXT_PRIORZERO, list_preset_names
from pz_agents.settings.draft import Draft, Rule
from pz_agents.settings.model_facts import is_large
from pz_agents.settings.presets import NONE
from pz_agents.settings.rules import four_bit, gpus, one_card, policy, search, tasks

_LISTS = (tasks.adventure_lists, tasks.command_lists)


def list_rules(run: Draft) -> Iterator[Rule]:
    """Yield the rules for a run. Each is applied before the next is chosen."""
    trainer, presets = run.kind.own_algorithm, list_preset_names({"preset": run["preset"]})
    yield four_bit.qlora
    if "paper" in presets and (NONE in presets or run["variant"] == "plain"):
        yield tasks.paper_turns
    if "adventure" in presets and (NONE in presets or run["variant"] == "plain"):
        yield from (tasks.adventure_turns, tasks.turn_limit)
    if NONE in presets:  # only what the starting model and the named presets imply
        yield from (tasks.recorded_tasks, tasks.adventure_lists)
        yield search.search_and_length if trainer else policy.recorded_play
    elif not trainer:
        yield from _list_policy_rules(run)
    elif trainer in ("planner", TEXT_PRIORZERO):
        yield from _list_text_rules(run)
    elif run["variant"] is None:
        yield from (tasks.adventure_turns, search.game_kind, *_LISTS, tasks.turn_limit)
    elif run["variant"] == "plain":  # pz adds nothing of its own
        yield from (search.bundled_prior, tasks.model_tasks)
        yield from (search.known_prompt, tasks.adventure_lists)
    else:
        yield from _list_latent_rules(run)
    yield one_card.shared_engine


def _list_policy_rules(run: Draft) -> Iterator[Rule]:
    """Yield those for an algorithm that trains a language model alone."""
    yield from (policy.return_to_states, policy.bundled_policy)
    yield from (tasks.model_tasks, tasks.command_lists, gpus.this_machine)
    if has_recipe := gpus.follows_recipe(run):
        yield gpus.study_recipe
    yield tasks.turn_limit
    if is_tuned := policy.find_tuning(run):
        yield from (policy.tuned_start, policy.play_record, policy.exploration)
    else:
        yield from (policy.play_record, policy.reply_format, policy.reply_limit)
        yield from (policy.exploration, policy.run_size)
    if has_recipe:
        yield from (gpus.fit_memory, policy.algorithm_defaults, gpus.placement)
        return
    if not is_tuned:
        yield policy.learning_rate
    yield policy.algorithm_defaults


def _list_latent_rules(run: Draft) -> Iterator[Rule]:
    """Yield those for pz's variants of the methods with UniZero's world model."""
    yield from (search.bundled_prior, tasks.model_tasks, *_LISTS, gpus.this_machine)
    if has_recipe := gpus.follows_recipe(run):
        yield gpus.paper_recipe
    elif is_large(run.model):
        yield search.prior_size
    yield from (tasks.adventure_turns, tasks.turn_limit, search.rewards, search.prior_format)
    if run["variant"] == "improve":
        yield from (search.start_heads, search.prior_reader)
    if has_recipe:
        yield from (gpus.fit_memory, gpus.placement)


def _list_text_rules(run: Draft) -> Iterator[Rule]:
    """Yield those for the planner, and for PriorZero with its model of text."""
    yield from (search.bundled_prior, tasks.model_tasks, tasks.command_lists, tasks.turn_limit)
    if run["warm_start"] is not None or run["variant"] == "text":
        yield search.rewards
    if run["warm_start"] is not None:
        yield from (gpus.this_machine, search.teaching, search.warm_start)
    yield from (search.prior_format, search.search_and_length, search.game_kind)
