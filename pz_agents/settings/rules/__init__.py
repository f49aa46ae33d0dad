"""The rules that choose what a run does not say, in the order in which they apply.

A rule reads the draft, and yields values with a reason. Only missing values are taken, so the first
choice of a setting stands. ``--why`` prints the reasons.
"""

from pz_agents.methods import TEXT_PRIORZERO
from pz_agents.settings.draft import Draft, Rule
from pz_agents.settings.presets import NONE
from pz_agents.settings.rules import gpus, planner, policy, search, tasks

_POLICY = (
    policy.return_to_states,
    policy.bundled_policy,
    tasks.model_tasks,
    tasks.command_lists,
    gpus.this_machine,
    gpus.study_recipe,
    tasks.turn_limit,
    policy.tuned_start,
    policy.play_record,
    policy.reply_format,
    policy.reply_limit,
    policy.exploration,
    policy.run_size,
    gpus.fit_memory,
    policy.learning_rate,
    policy.algorithm_defaults,
    gpus.placement,
)
"""For the algorithms that train a language model alone."""

_LATENT = (
    search.bundled_prior,
    tasks.model_tasks,
    tasks.adventure_lists,
    tasks.command_lists,
    gpus.this_machine,
    gpus.paper_recipe,
    tasks.turn_growth,
    tasks.turn_limit,
    search.rewards,
    search.start_heads,
    search.prior_format,
    search.prior_reader,
    gpus.fit_memory,
    search.prior_rate,
    gpus.placement,
)
"""For the variants of the methods with UniZero's world model."""

_TEXT = (
    search.bundled_prior,
    tasks.model_tasks,
    tasks.command_lists,
    tasks.turn_limit,
    search.rewards,
    gpus.this_machine,
    planner.teaching,
    planner.warm_start,
    search.prior_format,
    planner.search_and_length,
    search.game_kind,
)
"""For the planner, and PriorZero with its model of text."""

_OTHERS = (
    tasks.turn_growth,
    search.game_kind,
    tasks.adventure_lists,
    tasks.command_lists,
    tasks.turn_limit,
)

_PLAIN = (
    search.bundled_prior,
    tasks.model_tasks,
    search.known_prompt,
    tasks.adventure_lists,
    tasks.paper_turns,
)
"""For the variant `plain`, to which pz adds nothing of its own."""

_WRITTEN_OUT = (
    tasks.model_tasks,
    tasks.adventure_lists,
    tasks.paper_turns,
    policy.recorded_play,
    planner.search_and_length,
)
"""With the preset `none`: only what the starting model and the named presets imply."""


def list_rules(run: Draft) -> tuple[Rule, ...]:
    """Return the rules for a run's method."""
    trainer = run.kind.own_algorithm
    if NONE in run.presets:
        return _WRITTEN_OUT
    if not trainer:
        return _POLICY
    if trainer in ("planner", TEXT_PRIORZERO):
        return _TEXT
    if "variant" in run.kind.model_fields:
        return _PLAIN if run["variant"] == "plain" else _LATENT
    return _OTHERS
