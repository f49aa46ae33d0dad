"""The TRL backend has the gradients of pz's learner: alone, under DDP and under FSDP2.

Each case takes one update first, so that the policy has left its reference and the samplers have
needed new weights. The gradient of the second update is compared, on the rows that were played.
"""

import contextlib
from pathlib import Path

import numpy as np
import pytest
import safetensors.torch
import torch
from rank_toy import before_steps

from pz_agents.algorithms.context import CreditContext, assign_credit
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.learner.ranks import Team
from pz_agents.learner.state import trained_weights
from pz_agents.llm_rl.collector import Player
from pz_agents.llm_rl.trainer import update_policy
from pz_agents.llm_rl.trl_backend import updater
from pz_agents.llm_rl.trl_backend.models import TrlModels
from pz_agents.llm_rl.trl_backend.trainer import RankPlayer
from pz_agents.llm_rl.trl_backend.updater import RunUpdater
from pz_agents.models import load_model
from pz_agents.runtime import open_runtime
from pz_agents.training.settings import TrainSettings

pytestmark = pytest.mark.slow

COMMON = {"steps": 2, "learning_rate": 3e-4, "max_grad_norm": 1e9, "template": "brief"}
MATH = {
    **{"model": "mini-math", "env": "pz/Math-v0", "env_kwargs": {"level": 1}, "max_turns": 1},
    **{"groups_per_step": 7, "group_size": 6, "max_new_tokens": 20},
    "max_tokens_per_microbatch": 200,
}
LINE = {
    **{"model": "mini", "env": "pz/NumberLine-v0", "choose": True, "temperature": 3.0},
    **{"groups_per_step": 3, "group_size": 4, "max_turns": 3, "max_new_tokens": 16},
    "max_tokens_per_microbatch": 600,
}
BOXES = {**LINE, "env": "pz/Sokoban-v0", "env_kwargs": {"size": 5, "boxes": 1, "min_pushes": 1}}
EXAMPLES = Path(__file__).parents[3] / "examples"
CASES = {
    "grpo": {**MATH, "options": {"beta": 0.05, "entropy_coef": 0.01}},
    "opmd": {**MATH, "algorithm": "opmd", "options": {"beta": 0.05}, "temperature": 0.8},
    "raft": {**MATH, "algorithm": "raft"},
    "r3l": {**LINE, "algorithm": "r3l", "options": {"retry_losses": True, "beta": 0.05}},
    "grammar": {**LINE, "choose": "think", "max_new_tokens": 48, "max_turns": 1},
    "lora": {**MATH, "lora_rank": 4, "options": {"beta": 0.05}, "gradient_checkpointing": True},
    "kl_reward": {**MATH, "kl_reward": 0.05, "trained_layers": 1, "correction": "token_truncate"},
    "scored": {**LINE, "algorithm": f"{EXAMPLES}/self_distill.py", "options": {"weight": 1.0}},
    "imitated": {**BOXES, "algorithm": f"{EXAMPLES}/expert_prefix.py"},
    "one row": {**MATH, "algorithm": "raft"},  # so that a rank has none
}
METHODS = ("grpo", "opmd", "raft", "r3l")
WRAPPERS = {"ddp": "DistributedDataParallel", "fsdp": "FSDP"}


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    settings = TrainSettings(**COMMON | MATH, learner_ranks=2)
    with contextlib.closing(open_runtime("local")) as runtime:
        yield Team(settings, runtime, tmp_path_factory.mktemp("ranks"), "trl_toy:ShardingRank")


def play_rows(case, player, learner, step):
    player.policy.version = learner.updates
    episodes = learner.with_kl_in_rewards(player.play(step))
    assert case != "r3l" or any(episode.kind == "retry" for episode in episodes)
    with player.state.restore() as state:
        context = CreditContext(step, state, lambda: player.policy, learner.score_rows)
        rows = assign_credit(player.algorithm, episodes, player.options, context).rows
    assert case != "imitated" or any(row.imitated is not None for row in rows)
    return rows[:1] if case == "one row" else rows


def measure_distance(case, player, learner, read_gradients):
    """Return |difference| / |gradient| between the second update and pz's learner."""
    with contextlib.closing(player):
        update_policy(learner, 1, play_rows(case, player, learner, 1))
        rows = play_rows(case, player, learner, 2)
    learner.fetch_weights()
    settings = TrainSettings(**COMMON | CASES[case])
    expected = PolicyUpdater(load_model(settings.model).network, settings)
    expected.write_tensors("weights", trained_weights(learner.module))
    scores = [np.concatenate(each.score_rows(rows)) for each in (learner, expected)]
    np.testing.assert_allclose(*scores, atol=1e-4)
    loss = expected.accumulate(expected.step_rows(rows))
    metrics = update_policy(learner, 2, rows)
    assert (learner.updates, metrics["loss"]) == (2, pytest.approx(float(loss), abs=1e-5))
    wanted = {name: p.grad for name, p in expected.module.named_parameters() if p.requires_grad}
    gradients = read_gradients()
    assert gradients.keys() == wanted.keys()
    norm = torch.nn.utils.get_total_norm([*wanted.values()])
    assert metrics["grad_norm"] == pytest.approx(float(norm), rel=1e-4)
    error = torch.nn.utils.get_total_norm([gradients[name] - wanted[name] for name in wanted])
    return error / norm


@pytest.mark.sweep_all_but(*METHODS, "lora", "imitated")
@pytest.mark.parametrize("case", CASES)
def test_one_process_has_pzs_gradient(case):
    settings = TrainSettings(**COMMON | CASES[case], backend="trl")
    models, kept = TrlModels(settings, settings.model), {}
    before_steps(models.updater, lambda now: kept.update({n: g.clone() for n, g in now.items()}))
    player = Player(settings, models.policy)
    assert measure_distance(case, player, models.updater, lambda: kept) < 1e-4


@pytest.mark.parametrize("is_padded", [False, True])
def test_cpu_pass_scores_only_sampled_tokens_and_a_trie_is_small(monkeypatch, is_padded):
    given = {"backend": "trl", "max_tokens_per_microbatch": 8192}
    own = {"model_init_kwargs": {"attn_implementation": "eager"}} if is_padded else {}
    settings = TrainSettings(**COMMON | MATH | given, trl=own)
    models, passes = TrlModels(settings, settings.model), []
    with contextlib.closing(Player(settings, models.policy)) as player:
        rows = play_rows("grpo", player, models.updater, 1)
    network = models.policy.network
    states = network.config.hidden_size * network.config.num_hidden_layers
    monkeypatch.setattr(updater, "CPU_STATES", 150 * states)

    def count(module, args, kwargs, output):
        passes.append((kwargs["input_ids"].numel(), output.log_probs.numel()))

    network.register_forward_hook(count, with_kwargs=True)
    update_policy(models.updater, 1, rows)
    read, scored = np.array(passes).T
    assert scored.sum() == sum(row.mask.sum() for row in rows)
    assert (read.sum() >= sum(len(row.ids) for row in rows)) == is_padded
    assert (read.max() > 150) == is_padded


@pytest.mark.sweep_all_but(
    *(f"{case}-{layout}" for case in (*METHODS, "one row") for layout in WRAPPERS), "scored-fsdp"
)
@pytest.mark.parametrize("layout", WRAPPERS)
@pytest.mark.parametrize("case", CASES)
def test_two_ranks_have_pzs_gradient(team, case, layout):
    given = {"backend": "trl", "learner_ranks": 2, "trl": {"fsdp": layout == "fsdp"}}
    settings = TrainSettings(**COMMON | CASES[case], **given)
    player = RankPlayer(settings, team)
    learner = RunUpdater(player.policy.network, settings)
    team.build(RunUpdater, settings, settings.model, [learner])
    team.ask("open_games", [], {})
    assert all(name.startswith(WRAPPERS[layout]) for name in team.ask("wrapper"))

    def read_gradients():
        return safetensors.torch.load(team.ask("gradients")[1])

    assert measure_distance(case, player, learner, read_gradients) < 1e-4
