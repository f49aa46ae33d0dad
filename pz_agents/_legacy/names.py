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

MODULES = {
    **CURRENT_MODULES,
    "pz_agents.latent": "pz_agents.unizero",
    "pz_agents.hybrid": "pz_agents.priorzero",
    "pz_agents.prompting.fewshot": "pz_agents.prompting.agents",
    "pz_agents.prompting.react": "pz_agents.prompting.agents",
    "pz_agents.prompting.several": "pz_agents.prompting.agents",
    "pz_agents.prompting.templates": "pz_agents.prompting.conversation",
    "pz_agents.sdk.protocols": "pz_agents.protocols",
    "pz_agents.sdk.types": "pz_agents.types",
    "pz_agents.training.mixture": "pz_agents.data.mixture",
    "pz_agents.priorzero.play": "pz_agents.acting.collector",
    "pz_agents.priorzero.ppo": "pz_agents.priorzero.ppo.settings",
    "pz_agents.search.planner": "pz_agents.search.mcts",
    "pz_agents.unizero.root_prior": "pz_agents.acting.root_prior",
    "pz_agents.training.loading": "pz_agents.training.configure.loading",
    "pz_agents.training.presets": "pz_agents.training.configure.presets",
    "pz_agents.training.critic": "pz_agents.learner.critic",
    "pz_agents.training.episode_trainer": "pz_agents.llm_rl.episode_trainer",
    "pz_agents.training.fleet": "pz_agents.cluster.fleet",
    "pz_agents.training.language_model": "pz_agents.llm_rl.trainer",
    "pz_agents.training.memory": "pz_agents.learner.memory",
    "pz_agents.training.player": "pz_agents.llm_rl.collector",
    "pz_agents.training.policy": "pz_agents.learner.policy",
    "pz_agents.training.ranks": "pz_agents.learner.ranks",
    "pz_agents.training.rewards": "pz_agents.llm_rl.rewards",
    "pz_agents.training.sharding": "pz_agents.learner.sharding",
    "pz_agents.training.update": "pz_agents.learner.updater",
}

_TRAIN = "pz_agents.training.run:train"
_STEP_LINE = "pz_agents.training.metrics:step_line"
_LAST_EVALUATION = "pz_agents.training.metrics:last_evaluation"
_PLAYER = "pz_agents.priorzero.trainer:PriorZeroTrainer.player"
_UNIZERO = "pz_agents.unizero.settings:LatentSettings"
_PRIORZERO = "pz_agents.priorzero.settings:PriorZeroSettings"
_PPO = "pz_agents.priorzero.ppo.settings:PpoSettings"
_SETTINGS = "pz_agents.training.settings:TrainSettings"
_REFUSALS = "pz_agents.models.openai.refusals"

MOVED = {
    "pz_agents.hybrid.trainer:FREE_TO_CHANGE": f"{_PPO}.free",
    "pz_agents.hybrid.trainer:Settings": _PPO,
    "pz_agents.hybrid.trainer:last_evaluation": _LAST_EVALUATION,
    "pz_agents.hybrid.trainer:player": _PLAYER,
    "pz_agents.hybrid.trainer:progress_line": _STEP_LINE,
    "pz_agents.models.openai:Habits": f"{_REFUSALS}:Habits",
    "pz_agents.models.openai:Refusal": f"{_REFUSALS}:Refusal",
    "pz_agents.models.openai:context_length": f"{_REFUSALS}:context_length",
    "pz_agents.models.openai:is_spent": f"{_REFUSALS}:is_spent",
    "pz_agents.models.openai:parse_refusal": f"{_REFUSALS}:parse_refusal",
    "pz_agents.models.openai:pause_of": f"{_REFUSALS}:pause_of",
    "pz_agents.models.openai:read_refusal": f"{_REFUSALS}:read_refusal",
    "pz_agents.priorzero.run:FREE_TO_CHANGE": f"{_UNIZERO}.free",
    "pz_agents.priorzero.run:Settings": _UNIZERO,
    "pz_agents.priorzero.run:last_evaluation": _LAST_EVALUATION,
    "pz_agents.priorzero.run:player": _PLAYER,
    "pz_agents.priorzero.run:progress_line": _STEP_LINE,
    "pz_agents.priorzero.trainer:FREE_TO_CHANGE": f"{_PRIORZERO}.free",
    "pz_agents.priorzero.trainer:Settings": _PRIORZERO,
    "pz_agents.priorzero.trainer:last_evaluation": _LAST_EVALUATION,
    "pz_agents.priorzero.trainer:player": _PLAYER,
    "pz_agents.priorzero.trainer:progress_line": _STEP_LINE,
    "pz_agents.prompting.fewshot:Seen": "pz_agents.prompting.agents:ExampleTurn",
    "pz_agents.prompting.react:as_tagged": "pz_agents.prompting.agents:tag_reply",
    "pz_agents.prompting.reflection:Reflexion": "pz_agents.prompting.reflexion:Reflexion",
    "pz_agents.prompting.templates:spelled_out": "pz_agents.prompting.conversation:spell_command",
    "pz_agents.training.configure.presets:resolve": "pz_agents.training.configure.sources:resolve",
    "pz_agents.training.mixture:DATA_ENV": "pz_agents.data.settings:DATA_ENV",
    "pz_agents.training.mixture:DataEnv": "pz_agents.data.env:DataEnv",
    "pz_agents.training.mixture:DataSource": "pz_agents.data.settings:DataSource",
    "pz_agents.training.mixture:env_row": "pz_agents.data.env:env_row",
    "pz_agents.training.mixture:read_rows": "pz_agents.data.table:read_rows",
    "pz_agents.priorzero.agent:UniZeroAgent": "pz_agents.unizero.agent:UniZeroAgent",
    "pz_agents.priorzero.language:normalised": "pz_agents.priorzero.advantages:normalised",
    "pz_agents.priorzero.ppo:PpoTrainer": "pz_agents.priorzero.ppo.trainer:PpoTrainer",
    "pz_agents.priorzero.prior:Moment": "pz_agents.acting.root_prior:PriorInput",
    "pz_agents.priorzero.prior:Opinion": "pz_agents.acting.root_prior:ActionScores",
    "pz_agents.worldmodel.texts:FrozenEncoder": "pz_agents.worldmodel.encoders:FrozenEncoder",
    "pz_agents.worldmodel.imagination:Layer": "pz_agents.worldmodel.frozen:Layer",
    "pz_agents.training.run:BENCH_EPISODES": "pz_agents.llm_rl.modes:BENCH_EPISODES",
    "pz_agents.training.run:TrainSettings": "pz_agents.training.settings:TrainSettings",
    "pz_agents.training.run:bench": "pz_agents.llm_rl.modes:bench",
    "pz_agents.training.run:explore": "pz_agents.llm_rl.modes:explore",
    "pz_agents.training.run:read_settings": "pz_agents.training.configure.loading:read_settings",
    "pz_agents.training.run:resolve_from": "pz_agents.training.configure.loading:resolve_from",
    "pz_agents.training.run:train_both": "pz_agents.llm_rl.modes:train_both",
    "pz_agents.training.run:train_only": "pz_agents.llm_rl.modes:train_only",
    "pz_agents.training.settings:FREE_TO_CHANGE": f"{_SETTINGS}.free",
    "pz_agents.training.settings:check_resumable": "pz_agents.training.resuming:check_resumable",
    f"{_PPO}.actor_learning_rate": f"{_PPO}.learning_rate",
    f"{_PPO}.custom_reward_fn": f"{_PPO}.reward_function",
    f"{_PPO}.engine_seconds": f"{_PPO}.worker_seconds",
    f"{_PPO}.generate_max_len": f"{_PPO}.max_new_tokens",
    f"{_PPO}.llm_prior_weight": f"{_PPO}.root.llm_prior_weight",
    f"{_PPO}.n_samples_per_prompt": f"{_PPO}.group_size",
    f"{_PPO}.num_warmup_steps": f"{_PPO}.warmup_updates",
    f"{_PPO}.rollout_batch_size": f"{_PPO}.groups_per_step",
    f"{_PPO}.vllm_num_engines": f"{_PPO}.engines",
    f"{_PPO}.wm_training_mode": f"{_PPO}.phase",
}

_PROMPT = "the `prompt` of a family in pz_envs.families()"
_LEARNER = ("stand_ins:Learner", "a protocol of your own with update, save and load")

REBUILT = {
    "pz_agents.hybrid.trainer:train": ("stand_ins:train_hybrid", _TRAIN.replace(":", ".")),
    "pz_agents.models.openai:ServerSettings.model": ("adapters:unset", "OpenAIModel(name=)"),
    "pz_agents.models.openai:ServerSettings.template": (
        "adapters:chat_template",
        "the agent's argument `template`",
    ),
    "pz_agents.models.openai:ServerSettings.url": ("adapters:unset", "OpenAIModel(url=)"),
    "pz_agents.priorzero.prior:LanguagePrior.judge": ("priorzero:judge", "`score_actions`"),
    "pz_agents.priorzero.run:train": ("stand_ins:train_world_model", _TRAIN.replace(":", ".")),
    "pz_agents.priorzero.trainer:train": ("stand_ins:train_world_model", _TRAIN.replace(":", ".")),
    "pz_agents.prompting.presets:GENERIC": ("prompt_presets:GENERIC", "pz_envs.families.Prompt"),
    "pz_agents.prompting.presets:PRESETS": ("prompt_presets:PRESETS", _PROMPT),
    "pz_agents.prompting.presets:Preset": ("prompt_presets:Preset", "pz_envs.families.Prompt"),
    "pz_agents.rollout.store:ExperienceStore.release": (
        "adapters:release_lease",
        "ExperienceStore.rollback",
    ),
    "pz_agents.sdk:Learner": _LEARNER,
    "pz_agents.sdk.protocols:Learner": _LEARNER,
    "pz_agents.search.planner:C_BASE": ("stand_ins:C_BASE", "SearchSettings.c_base"),
    "pz_agents.search.planner:NOISE_ALPHA": ("stand_ins:NOISE_ALPHA", "PriorSettings.noise_alpha"),
    "pz_agents.training.settings:EARLIER": ("stand_ins:EARLIER", "TrainSettings.identity()"),
    "pz_agents.training.settings:RuntimeName": ("stand_ins:RuntimeName", "TrainSettings.runtime"),
    "pz_agents.training.settings:resolved": ("stand_ins:resolved", "settings.resolved()"),
    f"{_PPO}.total_num_nodes": ("adapters:unset", "`engines` and `learner_ranks`"),
    f"{_PPO}.use_llm_prior_in_mcts": ("adapters:uses_prior", "root.mode"),
    f"{_UNIZERO}.foundation": (
        "adapters:foundation",
        "pz_agents.training.configure.presets.merge_presets",
    ),
    f"{_UNIZERO}.known": ("adapters:known_presets", "pz_agents.training.configure.presets.layers"),
    f"{_SETTINGS}.epochs": ("adapters:epochs", "TrainSettings.steps"),
    f"{_SETTINGS}.kl_horizon": ("adapters:kl_horizon", "TrainSettings.kl_target[1]"),
    f"{_SETTINGS}.plateau_patience": ("adapters:plateau_patience", "TrainSettings.schedule"),
    "pz_agents.worldmodel.network:WorldModel.policy_logits": (
        "adapters:policy_logits",
        "WorldModel.policy_head",
    ),
}

KEYWORDS = {
    "pz_agents.runtime.local:LocalRuntime.reserve": {"each": "resources"},
    "pz_agents.runtime.ray:RayRuntime.reserve": {"each": "resources"},
}

CALLS = {
    "pz_agents.models:model_identity": "adapters:model_identity",
    "pz_agents.models.openai:OpenAIModel.__init__": "adapters:init_openai_model",
    "pz_agents.models.openai:ServerSettings.__new__": "adapters:new_server_settings",
    "pz_agents.models.openai:parse_spec": "adapters:parse_openai_spec",
    "pz_agents.prompting.conversation:Template.__init__": "adapters:init_template",
    "pz_agents.prompting.reflexion:Reflexion.play_episodes": "adapters:play_episodes",
    "pz_agents.rollout.store:ExperienceStore.lease": "adapters:lease",
    _TRAIN: "adapters:train",
    "pz_agents.worldmodel.network:Block.forward": "adapters:block_forward",
}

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
