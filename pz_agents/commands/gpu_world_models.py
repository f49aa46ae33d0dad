"""The parts of ``pz-agents doctor gpu`` that train UniZero and PriorZero.

Each takes a folder of its own, and returns what it did or raises why it could not. Without a GPU
the same code runs on the CPU.
"""

from pathlib import Path
from typing import Any

import numpy as np
import torch

from pz_agents.acting.policy_files import load_weights
from pz_agents.llm_rl.gpu_check import MOST_GAP, build_model, read_last_step
from pz_agents.llm_rl.modes import train_both
from pz_agents.models.network.candidates import score_whole
from pz_agents.models.transformers import TransformersModel
from pz_agents.search.mcts import Mcts
from pz_agents.training.run import settings_of
from pz_agents.unizero.policy_files import make_world_model, read_policy
from pz_agents.worldmodel.imagination import Imagination
from pz_envs.errors import InfraError
from pz_envs.seeding import generator

_ROOTS = 16

_RUN: dict[str, Any] = {
    **{"env": "pz/NumberLine-v0", "max_turns": 3, "slots": 2, "episodes_per_step": 2},
    **{"eval_episodes": 0, "verdict_episodes": 0, "save_every": 1, "text_encoder": ""},
    "network": {"embed": 64, "heads": 2, "layers": 1, "buckets": 256},
    "learner": {"batch_windows": 4, "precision": "auto"},
    "search": {"simulations": 8},
}


def train_unizero(folder: Path) -> str:
    """Train UniZero, resume it, and compare its search with one in float32."""
    policy = _train_and_resume(folder, algorithm="unizero")
    settings, _ = read_policy(policy)
    model, texts = make_world_model(settings)
    load_weights(model, policy)
    planner, slots = Mcts(settings.search), list(range(_ROOTS))
    states = [texts.intern(f"Target: {slot % 4}. Current: {slot // 4}.") for slot in slots]
    commands = [texts.intern(command) for command in ("+", "-", "look", "wait")]

    def count_visits(dtype: torch.dtype | None) -> Any:
        imagination = Imagination(
            model.eval(), texts, slots=_ROOTS, nodes_per_tree=planner.nodes_per_tree, dtype=dtype
        )
        imagination.observe(slots, states, [None] * _ROOTS)
        roots, _ = imagination.roots(slots, [commands] * _ROOTS)
        return planner.search(roots, imagination, list(map(generator, slots))).visits.copy()

    usual, exact = count_visits(None), count_visits(torch.float32)
    moved = np.abs(usual - exact).sum() / (2 * exact.sum())
    return f"trained and resumed; in float32 the search moves {moved:.1%} of its visits"


def train_priorzero(folder: Path) -> str:
    """Train PriorZero and its language model beside an engine, and resume it."""
    _train_and_resume(
        folder,
        **{"algorithm": "priorzero", "preset": "paper,debug", "phase": "sequential"},
        **{"engines": 1, "colocate_all": True, "language": {"model": "tiny", "max_new_tokens": 4}},
        # So high that one update changes every answer.
        language_learner={"learning_rate": 0.02, "warmup_updates": 0, "precision": "auto"},
    )
    if (gap := read_last_step(folder).get("train/llm_engine_gap")) is None:
        raise InfraError("the run did not check that its engine has the learner's weights")
    return f"trained and resumed; its engine agrees with the learner to {gap:.2g} nats"


def train_recommended(folder: Path) -> str:
    """Train PriorZero in its variant `improve`, with a rank; compare batched and single scores."""
    model = build_model(folder)
    _train_and_resume(
        folder,
        **{"algorithm": "priorzero", "variant": "improve", "model": model, "max_updates": 4},
        **{"engines": 1, "colocate_all": True, "learner_ranks": 0},
    )
    reader, rng = TransformersModel(model), generator(0)
    requests = [
        (rng.integers(9, 99, 32 + root, np.int32), list(rng.integers(9, 99, (4, 4), np.int32)))
        for root in range(_ROOTS)
    ]
    batched = [states.log_probs for states in reader.read_hidden_states(requests)]
    single = [score_whole(reader.network, *request) for request in requests]
    gap = float(np.abs(np.array(batched) - np.array(single)).max())
    text = f"batched scores differ from single ones by up to {gap:.2g} nats"
    if not gap < MOST_GAP:
        raise InfraError(f"{text}. Rounding gives less than {MOST_GAP:g}")
    return f"trained on hidden states and resumed; {text}"


def _train_and_resume(folder: Path, **settings: Any) -> Path:
    for steps in (1, 2):
        policy = train_both(settings_of({**_RUN, **settings, "steps": steps}), folder)
    read_last_step(folder)
    return policy
