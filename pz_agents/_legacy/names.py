"""What earlier releases of ``pz_agents`` offered, and where it is now.

``pz_envs._legacy.forwarding`` explains the tables.
"""

_RENAMED = {
    "latent.agent": "unizero.trained_agent",
    "latent.delay": "unizero.delay",
    "latent.memory": "unizero.memory",
    "latent.method": "unizero.base_method",
    "latent.overlap": "unizero.overlap",
    "latent.policy_files": "unizero.policy_files",
    "latent.replay_files": "unizero.replay_files",
    "latent.root": "unizero.root",
    "latent.schedule": "unizero.schedule",
    "latent.sections": "unizero.sections",
    "latent.segments": "unizero.segments",
    "latent.settings": "unizero.settings",
    "latent.trainer": "unizero.trainer",
    "unizero.features": "unizero.improve.features",
    "unizero.heads": "unizero.improve.heads",
    "unizero.regression": "unizero.improve.regression",
    "reader": "planner.reader",
    "reader.board": "planner.reader.board",
    "reader.display": "planner.reader.display",
    "reader.encoding": "planner.reader.encoding",
    "reader.kernels": "planner.reader.kernels",
    "reader.layout": "planner.reader.layout",
    "reader.memory": "planner.reader.memory",
    "reader.network": "planner.reader.network",
    "reader.numbers": "planner.reader.numbers",
    "reader.row_kernels": "planner.reader.row_kernels",
    "reader.sparse": "planner.reader.sparse",
    "reader.tokens": "planner.reader.tokens",
    "reader.vocabulary": "planner.reader.vocabulary",
    "lookahead": "baselines.lookahead",
    "lookahead.actor": "baselines.lookahead.actor",
    "lookahead.lookahead": "baselines.lookahead.lookahead",
    "lookahead.method": "baselines.lookahead.method",
    "lookahead.model": "baselines.lookahead.model",
    "lookahead.relations": "baselines.lookahead.relations",
    "lookahead.trust": "baselines.lookahead.trust",
    "explore": "baselines.explore",
    "explore._offers": "baselines.explore._offers",
    "explore._position": "baselines.explore._position",
    "explore.agent": "baselines.explore.agent",
    "explore.archive": "baselines.explore.archive",
    "explore.explorer": "baselines.explore.explorer",
    "explore.knowledge": "baselines.explore.knowledge",
    "explore.line": "baselines.explore.line",
    "explore.prior": "baselines.explore.prior",
    "worldmodel.latent_reader": "planner.reader.latent_reader",
    "go_explore.frontier": "baselines.frontier",
    "priorzero.encoder": "priorzero.text.encoder",
    "priorzero.learned_prior": "priorzero.text.learned_prior",
    "priorzero.on_planner": "priorzero.text.on_planner",
    "priorzero.prior_weights": "priorzero.text.prior_weights",
    "priorzero.short_look": "priorzero.text.short_look",
    "priorzero.teaching": "priorzero.text.teaching",
    "priorzero.ppo_learner": "priorzero.ppo.learner",
    "priorzero.ppo_prompts": "priorzero.ppo.prompts",
    "priorzero.ppo_settings": "priorzero.ppo.settings",
    "priorzero.ppo_trainer": "priorzero.ppo.trainer",
    "priorzero.trials": "priorzero.ppo.trials",
}
"""The modules of 0.8.0 that have moved whole."""

STORED_MODULES = {f"pz_agents.{new}": f"pz_agents.{old}" for old, new in _RENAMED.items()}
"""The names that these modules keep in settings, so that runs resume and cells are found."""

CURRENT_MODULES = {old: new for new, old in STORED_MODULES.items()}
"""Today's module by its stored name. pz writes such names, so agents load without a warning."""

HASHED_MODULES = {
    **STORED_MODULES,
    "pz_bench.cell.spec": "pz_bench.cell",
    "pz_bench.runner.limits": "pz_bench.runner.estimates",
    "pz_bench.runner.plan_table": "pz_bench.runner.estimates",
    "pz_bench.runner.planning": "pz_bench.runner",
    "pz_agents.search.mcts": "pz_agents.search.planner",
    "pz_agents.acting.root_prior": "pz_agents.unizero.root_prior",
    "pz_agents.training.configure.loading": "pz_agents.training.loading",
    "pz_agents.training.configure.remarks": "pz_agents.training.loading",
    "pz_agents.training.configure.presets": "pz_agents.training.presets",
    "pz_agents.training.configure.sources": "pz_agents.training.presets",
    "pz_agents.training.resuming": "pz_agents.training.settings",
    "pz_agents.priorzero.prior_settings": "pz_agents.priorzero.prior",
}
"""The names that modules keep in the hash of a script's object, so that its runs resume."""
