"""The factors of a training. A row maps factors to levels, and leaves out those at their default.

A level is the settings that it adds. A new setting becomes a factor here, or a level of one.
"""

import os

from pz_agents.commands.train_options import parse_assignments

EPISODES = 3
"""Held-out episodes, wherever they are played."""

GAME = "./mine.py:Tolls"
SEARCHES = ("priorzero", "unizero")
PLACEMENT = ("backend", "workers", "ranks", "engines")
"""Factors that may not change what is learned."""
LEARNING = (
    *("choose", "template", "weights", "optimizer", "kl", "passes"),
    *("returns", "reward", "temperature"),
)
"""Factors that must change what is learned."""

FACTORS = {
    "algorithm": {
        **{name: {"algorithm": name} for name in ("opmd", "gigpo", "sft", "learn", *SEARCHES)},
        "dapo": {"algorithm": "dapo", "options.max_rounds": 3},
        "distill": {"algorithm": "distill", "options.teacher_model": "./teacher"},
        "own": {"algorithm": "./mine.py:CURRICULUM"},
        "ppo": {"algorithm": "ppo", "options.critic_update_steps": 2},
        "r3l": {"algorithm": "r3l", "group_size": 3, "options.reflection_tokens": 24},
        "raft": {"algorithm": "raft", "options.accept": "best"},
    },
    "env": {
        "fixed": {"env_kwargs.fixed": True},
        "mixture": {"envs": ["pz/NumberLine-v0"]},
        "file": {"env": None, "datasets": [{"path": "sums.csv", "split": "both"}]},
        "alfworld": {"env": "pz/ALFWorld-v0", "env_kwargs.source": "generated"},
        "countdown": {"env": "pz/Countdown-v0"},
        "math": {"env": "pz/Math-v0", "env_kwargs.level": 1},
        "sokoban": {"env": "pz/Sokoban-v0"},
        "webshop": {"env": "pz/WebShop-v0", "env_kwargs.source": "builtin"},
    },
    "model": {
        "random": {"model": "./random-weights"},
        "fresh": {"model": "recipe:fresh"},
        "api": {"model": None},  # the mock's address, once it listens
    },
    "agent": {
        "memory": {"agent": "./mine.py:Diarist"},
        "react": {"agent": "react"},
        "program": {"agent": "program:python3 -I program.py"},
        "tools": {
            "agent": "tools",
            "agent_kwargs.tools": "./tools.py",
            "agent_kwargs.max_calls": 2,
        },
    },
    "choose": {
        "true": {"choose": True},
        "whole": {"choose": "whole"},
        "think": {"choose": "think", "max_new_tokens": 48},
        "uniform": {"choose": True, "uniform_kl": 0.1},
    },
    "template": {"native": {"template": "native"}, "recent": {"template": "recent"}},
    "weights": {"lora": {"lora_rank": 4}, "top": {"trained_layers": 1}},
    "optimizer": {"muon": {"optimizer": "muon"}},
    "kl": {"loss": {"options.beta": 0.1}, "reward": {"kl_reward": 0.1, "kl_target": 0.001}},
    "passes": {"2x2": {"iterations": 2, "policy_update_steps": 2}},
    "advantages": {"turns": {"advantages_over": "turns", "malformed_penalty": 0.1}},
    "returns": {"on": {"return_to_states": True}, "wins": {"replay_wins": True}},
    "reward": {
        "own": {"reward_function": "./mine.py:reward"},
        "both": {"reward_function": "./mine.py:reward", "env_reward": 0.5},
    },
    "eval": {
        "last": {"eval_episodes": EPISODES},
        "each": {"eval_episodes": EPISODES, "eval_every": 1},
    },
    "stop": {"early": {"steps": 5, "early_stopping.patience": 2, "early_stopping.min_delta": 99}},
    "preset": {"smoke": {"preset": "none,smoke"}, "recommended": {"preset": None}},
    "temperature": {"high": {"temperature": 1.5}},
    "stale": {"1": {"max_staleness": 1, "correction": "token_truncate"}},
    "verdict": {"on": {"verdict_episodes": EPISODES}},
    "backend": {"trl": {"backend": "trl"}},
    "workers": {"2": {"workers": 2}},
    "ranks": {"2": {"learner_ranks": 2}},
    "engines": {"1": {"engines": 1}},
    # What is done after the run. The last three train it again as a cell of a matrix.
    "then": {name: {} for name in ("alone", "without", "from", "best", "tests", "protocol")},
}
if os.environ.get("PZ_DATA"):
    FACTORS["env"]["zork"] = {"env": "pz/Zork1-v0", "env_kwargs.admissible_mode": "quick"}

CELL_KEYS = {
    "best": {"best": True},
    "tests": {"tests": [{"environments": ["pz/NumberLine-v0"], "episodes": EPISODES}]},
    "protocol": {
        "protocol": {
            "training": True,
            "list_commands": True,
            "prompt": {"user": "{{ observation }} Now? {{ commands[:3] | join(', ') }}"},
        }
    },
}

_SHORT_RUN = {"env": GAME, "model": "mini", "steps": 3, "max_turns": 2, "verdict_episodes": 0}
_SMALL_GROUPS = {"algorithm": "grpo", "groups_per_step": 2, "group_size": 2, "max_new_tokens": 6}
_SMALL_SEARCH = {"episodes_per_step": 2, "turns_per_step": 0, "slots": 2, "eval_episodes": 0}
_SMALL_NETWORK = {
    "preset": "none,cpu",
    "replay_ratio": 0.5,
    "learner.batch_windows": 4,
    "search.simulations": 4,
}
_TRAINED_PRIOR = {
    "wm_llm_ratio": 0.5,
    "phase": "sequential",
    "language.kind": "own",
    "language_learner.microbatch": 2,
    "language_learner.accumulate": 1,
}
_IN_PRIORZERO = {
    "template": "language.template",
    "options.beta": "language_learner.kl",
    "lora_rank": "language_learner.lora_rank",
    "trained_layers": "language_learner.trained_layers",
}


def build_values(row):
    """Return the row's settings, as a file for ``--config`` has them."""
    algorithm, values = row.get("algorithm"), dict(_SHORT_RUN, preset="none")
    if algorithm in SEARCHES:
        values |= _SMALL_SEARCH
        if row.get("preset") != "recommended":
            values |= _SMALL_NETWORK | (_TRAINED_PRIOR if algorithm == "priorzero" else {})
    elif algorithm == "learn":
        values |= {"episodes_per_step": 2, "agent_kwargs.max_new_tokens": 6}
    else:
        values |= _SMALL_GROUPS
    for factor in filter(row.get, FACTORS):
        values |= FACTORS[factor][row[factor]]
    if row.get("then") == "best" or "stop" in row:
        values["eval_tasks"] = "set_aside"  # as a matrix has it
    if algorithm == "unizero":
        del values["model"]  # it has no prior
    if row.get("agent") == "tools" and "model" in values and row.get("model") != "api":
        values["model"] += "?chat_template=qwen2_5"  # these models' own cannot show tools
    if algorithm == "priorzero" and row.get("model") == "api":
        values["max_failed_collections"] = 99  # the mock writes no ranked list
    if algorithm == "priorzero":
        values = {_IN_PRIORZERO.get(name, name): value for name, value in values.items()}
    elif algorithm not in SEARCHES and "envs" in values:
        values["envs"] = [{"env": env} for env in values["envs"]]
    return parse_assignments([(name, value) for name, value in values.items() if value is not None])


def build_matrix(row):
    """Return a matrix whose one cell trains the row."""
    train = build_values(row)
    cell = {
        "algorithms": [train.pop("algorithm")],
        "models": [train.pop("model")] if "model" in train else [],
        "environments": [train.pop("env", "pz_agents.data:Questions")],
        "env_kwargs": {"path": "sums.csv"} if "datasets" in train else train.pop("env_kwargs", {}),
        "max_turns": train.pop("max_turns"),
        "episodes": EPISODES,
        "train": train,
    }
    return {"name": "mine", "rows": [cell | CELL_KEYS[row["then"]]]}


def name_row(row):
    return ",".join(f"{factor}={row[factor]}" for factor in FACTORS if factor in row)
