"""Several learner ranks: what one process learns, they learn; and what happens when one is lost."""

from __future__ import annotations

import contextlib
import itertools
import os
import shutil
import signal
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from unittest import mock
from unittest.mock import Mock

import fleet_toy
import numpy as np
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

pytest.importorskip("trl", reason="needs pz-agents[train]")

import rank_toy
from tiny_recipe import Recipe, tiny_config, tiny_tokenizer
from transformers import Qwen2ForCausalLM

from pz_agents.cluster.engine import Engine
from pz_agents.cluster.placement import rank_count, reserve_resources, resources_of
from pz_agents.cluster.process_group import backend_for
from pz_agents.cluster.shared_weights import SharedWeights, empty_file
from pz_agents.cpu.features import has_bfloat16
from pz_agents.errors import PassTooLargeError
from pz_agents.learner import ranks
from pz_agents.learner.batching import Batcher, balance_rows
from pz_agents.learner.critic import policy_and_critic
from pz_agents.learner.ranks import Team
from pz_agents.learner.state import trained_weights
from pz_agents.learner.weight_sender import RankSender
from pz_agents.llm_rl.modes import train_both
from pz_agents.models import load_model
from pz_agents.priors.language import Decision
from pz_agents.priorzero.prior_trainer import make_learners
from pz_agents.priorzero.settings import PriorZeroSettings
from pz_agents.runtime import LostError, open_runtime
from pz_agents.training import checkpoint
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import MOST_RESTARTS, train
from pz_agents.training.settings import TrainSettings, algorithm_options
from pz_envs.errors import ConfigError, InfraError
from pz_envs.files import sha256_file
from tests.support.learner_cases import prompted_rows, random_rows
from tests.support.written_out import written_out

pytestmark = pytest.mark.timeout(600)

MANY = (9, 5, 12, 7, 6, 12, 30, 8)
FEW = (9, 5, 7)

TOY = '''
def pay(prompts, completions, **columns):
    """0 to 4, by the characters of what was said."""
    return [float(sum(map(ord, str(each))) % 5) for each in completions]
'''

DEAD = '''
import os


class Where:
    """Says which GPUs it was given."""

    def __init__(self, number):
        pass

    def gpus(self):
        return os.environ["CUDA_VISIBLE_DEVICES"]


class DeadRank:
    """Rank 1 dies whenever it is asked."""

    def __init__(self, number):
        self.number = number

    def device(self):
        if self.number == 1:
            os.kill(os.getpid(), 9)
'''


@pytest.fixture(scope="module")
def toy(tmp_path_factory):
    """A module that the ranks can import; returns its file."""
    folder = tmp_path_factory.mktemp("toy")
    (folder / "pz_rank_toy.py").write_text(TOY)
    (folder / "pz_rank_dead.py").write_text(DEAD)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(str(folder))
        yield folder / "pz_rank_toy.py"


@pytest.fixture
def die_at(micro, monkeypatch):
    """Lets rank 1 die once, when the policy has had so many updates."""
    monkeypatch.setattr(ranks, "FACTORY", "rank_toy:DyingRank")
    return lambda updates: micro.with_name(f"die-{updates}").touch()


def settings_of(model, toy, **changes) -> TrainSettings:
    given = {
        "env": "pz/Countdown-v0",
        "algorithm": "ppo",
        "options": {"critic_update_steps": 3, "critic_learning_rate": 1e-4, "beta": 0.05},
        "model": str(model),
        "steps": 4,
        "groups_per_step": 3,
        "group_size": 4,
        "max_new_tokens": 8,
        "max_turns": 2,
        # AdamW moves a weight whose gradient is mere rounding by a part of the rate.
        "learning_rate": 1e-4,
        "policy_update_steps": 2,
        "save_every": 2,
        "reward_function": f"{toy}:pay",
    }
    return TrainSettings(**{**given, **changes})


# Who takes which rows.


@given(st.lists(st.integers(1, 4000), min_size=1, max_size=60), st.integers(1, 9))
def test_ranks_get_about_equally_much(lengths, parts):
    shares = balance_rows(lengths, parts)
    assert sorted(np.concatenate(shares).tolist()) == list(range(len(lengths)))
    assert sum(len(share) > 0 for share in shares) == min(parts, len(lengths))
    assert max(lengths) == lengths[shares[0][0]]
    loads = [sum(lengths[number] ** 2 for number in share) for share in shares]
    assert max(loads) - min(loads) <= max(lengths) ** 2


def test_shares_of_a_known_batch():
    shares = balance_rows([3, 5, 1, 4, 3], 2)
    assert [share.tolist() for share in shares] == [[1, 0, 2], [3, 4]]


def dealt(lengths, ranks, budget):
    """Return the micro-batches of each rank on a GPU, for rows that are their lengths."""
    batcher = Batcher()
    batcher.module, batcher.device, batcher.length = torch.nn.Identity(), torch.device("cuda"), int
    batcher.shards, batcher.budget = SimpleNamespace(size=ranks), budget
    return batcher._deal(lengths, np.arange(len(lengths)))


@given(st.lists(st.integers(1, 4000), max_size=60), st.integers(2, 9), st.integers(0, 9000))
def test_every_row_is_dealt_once_and_to_a_rank_that_no_budget_changes(lengths, ranks, budget):
    for parts, share in zip(
        dealt(lengths, ranks, budget), balance_rows(lengths, ranks), strict=True
    ):
        assert [number for part in parts for number in part] == share.tolist()
        for part in parts:
            assert not budget or len(part) == 1 or len(part) * lengths[part[0]] <= budget


def test_ranks_wait_little_for_each_other_with_lengths_like_those_of_math():
    lengths = np.minimum(150 + np.random.default_rng(0).lognormal(7, 0.8, 768), 12_500).astype(int)
    sizes = [
        [len(part) * lengths[part].max() for part in parts] for parts in dealt(lengths, 8, 8192)
    ]
    slowest = map(max, itertools.zip_longest(*sizes, fillvalue=0))
    assert 8 * sum(slowest) < 1.1 * lengths.sum()


def test_ranks_that_share_a_gpu_or_have_none_are_joined_by_gloo():
    assert backend_for(["cpu", "cpu"]) == "gloo"
    assert backend_for(["GPU-1", "GPU-1"]) == "gloo"
    nccl = "nccl" if torch.distributed.is_nccl_available() else "gloo"
    assert backend_for(["GPU-1", "GPU-2"]) == nccl


# The updates of several ranks against those of one process.


@contextlib.contextmanager
def open_team(size, folder):
    chosen = TrainSettings(env="pz/Countdown-v0", steps=1, learner_ranks=size)
    with contextlib.closing(open_runtime("local")) as runtime:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(ranks, "FACTORY", "rank_toy:OpenRank")
            opened = Team(chosen, runtime, folder)
        yield opened


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    with open_team(2, tmp_path_factory.mktemp("team")) as opened:
        yield opened


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    """Two layers, tied embeddings, and a width that four ranks cannot split evenly."""
    folder = tmp_path_factory.mktemp("model")
    torch.manual_seed(0)
    recipe = Recipe(layers=2, hidden=64, key_value_heads=1, feed_forward=130, context=128)
    Qwen2ForCausalLM(tiny_config(recipe)).save_pretrained(folder)
    tiny_tokenizer(recipe.context).save_pretrained(folder)
    return folder


def pairs(team, model, chosen, factory=policy_and_critic, **changes):
    """Return each network's updater, the policy's first: with the team, and on its own."""
    sharded = chosen.model_copy(update={"learner_ranks": team.size, **changes})
    joined, alone = (factory(settings, load_model(str(model))) for settings in (sharded, chosen))
    team.build(factory, sharded, str(model), joined)
    return [pair for pair in zip(joined, alone, strict=True) if pair[0] is not None]


def assert_same_step(joined, alone, rows, targets=None):
    """Take a step with both; every update's loss, gradients and metrics are the same."""
    steps, wanted = [], {}
    for updater in (joined, alone):
        torch.manual_seed(5)
        steps.append(updater.step_rows(rows, targets))
    rank_toy.before_steps(alone, wanted.update)
    for _ in range(alone.settings.updates_per_step):
        metrics, expected = joined.take_one(steps[0]), alone.take_one(steps[1])
        assert metrics["loss"] == pytest.approx(expected["loss"], abs=1e-6)
        # Each rank cuts its own rows; a value that moved little counts as clipped by a rounding.
        for name in set(expected) - {"micro_batches", "padding", "value_clip"}:
            assert metrics[name] == pytest.approx(expected[name], abs=2e-6, rel=1e-5), name
        gathered = joined.team.gather(joined, "grad", [])
        assert gathered.keys() == wanted.keys()
        norm = torch.nn.utils.get_total_norm
        assert norm([gathered[n] - wanted[n] for n in wanted]) < 1e-5 * norm(wanted.values())


def assert_same_state(joined, alone):
    joined.fetch_weights()
    assert joined.state() == alone.state()
    weights, wanted = joined.module.state_dict(), alone.module.state_dict()
    torch.testing.assert_close(weights, wanted, atol=1e-5, rtol=0)


ALGORITHMS = {
    "grpo": {"options": {"beta": 0.05}, "correction": "token_truncate", "iterations": 2},
    "ppo": {},
    "r3l": {"options": {}},
}


@pytest.mark.sweep_all_but("grpo-2", "ppo-0", "r3l-0")
@pytest.mark.parametrize("lora_rank", [0, 2])
@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_ranks_learn_what_one_process_learns(team, model, toy, algorithm, lora_rank):
    changes = {"lora_rank": lora_rank, "max_tokens_per_microbatch": 20, **ALGORITHMS[algorithm]}
    both = pairs(team, model, settings_of(model, toy, algorithm=algorithm, **changes))
    # Ranks have unequally many micro-batches of the first, and some no row of the second.
    for rows in (random_rows(MANY), random_rows(FEW)):
        assert_same_step(*both[0], rows)
        for joined, alone in both[1:]:
            values = alone.values(rows)
            np.testing.assert_allclose(np.hstack(joined.values(rows)), np.hstack(values), atol=1e-5)
            targets = {"values": values, "returns": [row.advantages for row in rows]}
            assert_same_step(joined, alone, rows, targets)
    for pair in both:
        assert_same_state(*pair)


def test_ranks_that_read_shared_prompts_once_learn_what_padded_rows_teach(team, model, toy):
    changes = {"gradient_checkpointing": True, "max_tokens_per_microbatch": 700}
    policy, critic = pairs(team, model, settings_of(model, toy, **changes))
    rows = prompted_rows(groups=3, replies=10, prompt=400)
    assert sum(map(len, policy[0]._deal(rows, np.arange(30)))) <= 4
    policy[1]._networks = critic[1]._networks = ()
    assert_same_step(*policy, rows)
    targets = {"values": critic[0].values(rows), "returns": [row.advantages for row in rows]}
    assert_same_step(*critic, rows, targets)


def test_ranks_train_the_top_layer_on_whole_commands_as_one_process_does(team, model, toy):
    changes = {"choose": "whole", "trained_layers": 1, "gradient_checkpointing": True}
    changes |= {"options": {"beta": 0.05}}
    (pair,) = pairs(team, model, settings_of(model, toy, algorithm="grpo", **changes))
    rows = []
    for row in random_rows(MANY):
        last, mask = len(row.ids) - 1, np.arange(len(row.ids)) == len(row.ids) - 1
        commands = ((int(row.ids[last]),), (3, 4, 1), (3, 1))
        rows.append(replace(row, mask=mask, choices=((last, commands),)))
    assert_same_step(*pair, rows)
    assert_same_state(*pair)


@pytest.mark.sweep_all_but("2")
@pytest.mark.parametrize("lora_rank", [0, 2])
def test_offload_and_checkpointing_give_the_same_weights(team, model, toy, lora_rank):
    chosen = settings_of(model, toy, lora_rank=lora_rank)
    trained = []
    for saves in (False, True):
        (joined, _), _ = pairs(team, model, chosen, offload=saves, gradient_checkpointing=saves)
        torch.manual_seed(5)
        joined.take(joined.step_rows(random_rows(MANY)))
        assert joined.updates == 2
        trained.append(joined.module.state_dict())
    torch.testing.assert_close(*trained, atol=1e-6, rtol=0)


@pytest.mark.sweep_all_but("2")
@pytest.mark.skipif(not has_bfloat16(), reason="without its instructions, ranks compute in float32")
@pytest.mark.parametrize("lora_rank", [0, 2])
def test_in_bfloat16_the_master_weights_keep_small_updates(team, model, toy, lora_rank):
    # With an engine the old log-probs are the learner's in float32 too, as they are in bfloat16.
    chosen = settings_of(model, toy, lora_rank=lora_rank, learning_rate=1e-6, engines=1)
    (joined, alone), _ = pairs(team, model, chosen, precision="bfloat16")
    before = torch.cat([weight.flatten() for weight in trained_weights(alone.module).values()])
    moves = []
    for updater in (joined, alone):
        torch.manual_seed(5)
        updater.take(updater.step_rows(random_rows(MANY)))
        weights = trained_weights(updater.module).values()
        moves.append(torch.cat([weight.flatten() for weight in weights]) - before)
    assert 0.95 < torch.cosine_similarity(*moves, dim=0) < 1 - 1e-5


@pytest.mark.sweep_all_but("0")
@pytest.mark.parametrize("lora_rank", [0, 2])
def test_ranks_teach_priorzeros_language_model_as_one_process_does(team, model, lora_rank):
    learner = {"sft_weight": 0.5, "learning_rate": 1e-4, "lora_rank": lora_rank}
    chosen = written_out(
        PriorZeroSettings, env="pz/Detective-v0", preset="debug", language_learner=learner
    )
    ((joined, alone),) = pairs(team, model, chosen, make_learners)
    decisions = [
        Decision(row.ids, (row.ids[:2], row.ids[2:5]), np.array([number, 0]), number % 2, number)
        for number, row in enumerate(random_rows(MANY[:7]))
    ]
    assert joined.learn(decisions) == pytest.approx(alone.learn(decisions), abs=1e-5)
    assert alone.updates == 2
    assert_same_state(joined, alone)


def broadcast(sender, engines, version, skipped=None):
    """Send weights to engines that are threads here; the one that is ``skipped`` fails instead."""
    calls = []

    def invite(arguments):
        pairs = zip(engines, arguments, strict=True)
        calls.extend(pool.submit(engine.join, *values) for engine, values in pairs)

    def receive(engine):
        if engine is skipped:
            engine._leave_group()
        return engine.receive(sender.layout(), version)

    def watch(error):
        for call in calls:
            if call.done():
                call.result()

    with ThreadPoolExecutor(len(engines)) as pool:
        sender.join(["cpu"] * len(engines), "127.0.0.1", 120.0, invite, watch)
        assert [call.result() for call in calls] == [None] * len(engines)
        calls[:] = [pool.submit(receive, engine) for engine in engines]
        sender.send(watch)
        return [call.result() for call in calls]


@pytest.mark.parametrize("has_shared_memory", [True, False])
def test_fetched_weights_take_shared_memory(
    team, model, toy, tmp_path, monkeypatch, has_shared_memory
):
    (joined, _), _ = pairs(team, model, settings_of(model, toy))
    folder = tmp_path if has_shared_memory else tmp_path / "absent"
    monkeypatch.setattr("pz_agents.cluster.shared_weights.SHARED_MEMORY", folder)
    with mock.patch.object(team, "gather", wraps=team.gather) as gather:
        joined.take(joined.step_rows(random_rows(MANY)))
    assert gather.called != has_shared_memory
    weights = dict(joined.module.named_parameters())
    torch.testing.assert_close(weights, team.gather(joined, "weights", [*weights]), atol=0, rtol=0)


@pytest.mark.sweep_all_but("3")
@pytest.mark.parametrize("count", [1, 3])
def test_weights_reach_engines_and_the_disk_without_passing_through_the_run(
    team, model, toy, tmp_path, monkeypatch, count
):
    from safetensors.torch import load_file

    (joined, _), (critic, _) = pairs(team, model, settings_of(model, toy))
    joined.plays = False
    joined.take(joined.step_rows(random_rows(MANY)))
    engines = [Engine(str(model)) for _ in range(count)]
    messages, hashed, ask_each = [], [], team.ask_each

    def record(method, arguments, *rest):
        answers = ask_each(method, arguments, *rest)
        messages.extend([*arguments, *answers])
        return answers

    def save(folder):
        (folder / "optimizer").mkdir()
        joined.save_model(folder / "policy", save=None)
        joined.checkpoint(folder)
        critic.save(folder)

    with monkeypatch.context() as patch:
        patch.setattr(team, "ask_each", record)
        patch.setattr(checkpoint, "sha256_file", lambda p: hashed.append(p.name) or sha256_file(p))
        assert broadcast(RankSender(team, joined), engines, 7) == [7] * count
        checkpoint.write_folder(tmp_path / "saved", save)
    matrices = [weight for weight in joined.module.parameters() if weight.ndim == 2]
    assert max(len(repr(message)) for message in messages) < min(w.nbytes for w in matrices)
    assert hashed == ["critic.pt"]
    assert checkpoint.problems(tmp_path / "saved") == []

    start = load_model(str(model))
    joined.fetch_weights()
    trained = joined.module.state_dict()
    assert fleet_toy.checksum(joined.module) != fleet_toy.checksum(start.network)
    for engine in engines:
        torch.testing.assert_close(engine.model.network.state_dict(), trained, atol=0, rtol=0)
    start.load_state(trained)
    start.save(tmp_path / "here")
    for path in (tmp_path / "here").iterdir():
        assert (tmp_path / "saved" / "policy" / path.name).read_bytes() == path.read_bytes()
    critic.fetch_weights()
    written = load_file(tmp_path / "saved" / "critic" / "model.safetensors")
    torch.testing.assert_close(written, critic.module.state_dict(), atol=0, rtol=0)


def test_ranks_write_their_shards_into_the_memory_that_engines_share(team, model, toy):
    (joined, _), _ = pairs(team, model, settings_of(model, toy))
    joined.take(joined.step_rows(random_rows(MANY)))
    engine, sender = Engine(str(model)), RankSender(team, joined)
    assert fleet_toy.checksum(engine.model.network) != fleet_toy.checksum(joined.module)
    with empty_file() as path:
        assert engine.attach(path, sender.slots())
        assert sender.attach(path)
        SharedWeights(path, sender.slots()).allocate()
    sender.write()
    engine.receive(sender.layout(), 1)
    assert fleet_toy.checksum(engine.model.network) == fleet_toy.checksum(joined.module)


def test_ranks_stay_usable_when_an_engine_fails_during_a_broadcast(team, model, toy):
    (joined, _), _ = pairs(team, model, settings_of(model, toy))
    engines, sender = [Engine(str(model)) for _ in range(3)], RankSender(team, joined)
    with pytest.raises((RuntimeError, InfraError), match=r"group|send"):
        broadcast(sender, engines, 1, skipped=engines[0])
    assert not team.broken
    assert broadcast(sender, engines, 2) == [2, 2, 2]


@pytest.mark.sweep_all_but("True")
@pytest.mark.parametrize("shares_files", [True, False])
def test_a_checkpoint_goes_from_one_process_to_ranks_and_back(
    team, model, toy, tmp_path, monkeypatch, shares_files
):
    assert team.shares_files
    monkeypatch.setattr(team, "shares_files", shares_files)
    chosen, rows = settings_of(model, toy), random_rows(MANY)
    (joined, alone), _ = pairs(team, model, chosen)
    alone.take(alone.step_rows(rows))
    joined.resume(alone.checkpoint(tmp_path), tmp_path)
    again, _ = policy_and_critic(chosen, load_model(str(model)))
    saved = joined.checkpoint(tmp_path)
    again.resume(saved, tmp_path)
    # New ranks read the files, also those with whole tensors that release bd5dc47 wrote.
    (joined, _), _ = pairs(team, model, chosen)
    monkeypatch.setattr(team, "shares_files", True)
    joined.resume(saved, tmp_path)
    first, second = (updater.checkpoint(tmp_path) for updater in (alone, again))
    torch.testing.assert_close(first["trained"], second["trained"], atol=0, rtol=0)
    moments = [saved["optimizer"]["state"] for saved in (first, second)]
    torch.testing.assert_close(*moments, atol=0, rtol=0)
    assert_same_step(joined, alone, rows)
    assert_same_state(joined, alone)


def test_ranks_that_resume_end_with_the_same_bytes(team, model, toy, tmp_path):
    def step_and_save(updater, folder):
        torch.manual_seed(5)
        updater.take(updater.step_rows(random_rows(MANY)))
        updater.save_model(folder / "policy", save=None)
        saved = updater.checkpoint(folder)
        paths = folder.rglob("*.safetensors")
        return saved, {path.relative_to(folder): sha256_file(path) for path in paths}

    (joined, _), _ = pairs(team, model, settings_of(model, toy))
    saved, before = step_and_save(joined, tmp_path / "first")
    _, uninterrupted = step_and_save(joined, tmp_path / "second")
    (joined, _), _ = pairs(team, model, settings_of(model, toy))
    joined.resume(saved, tmp_path / "first")
    assert step_and_save(joined, tmp_path / "resumed")[1] == uninterrupted != before


def test_a_rank_holds_its_part_and_no_more(team, model, toy):
    both, rows = pairs(team, model, settings_of(model, toy)), random_rows(FEW)
    targets = dict.fromkeys(("values", "returns"), tuple(row.advantages for row in rows))
    for joined, _ in both:
        joined.take(joined.step_rows(rows, targets))
    policy, critic = (sum(p.nbytes for p in alone.module.parameters()) for _, alone in both)
    # Weights, gradients and two moments of both, and the reference.
    part = (5 * policy + 4 * critic) / team.size
    shares = [held / part for held in team.ask("held")]
    assert shares == pytest.approx([1] * team.size, abs=0.1)


@pytest.mark.sweep
def test_four_ranks_learn_the_same_and_hold_a_quarter_each(model, toy, tmp_path):
    with open_team(4, tmp_path) as four:
        test_a_rank_holds_its_part_and_no_more(four, model, toy)
        for algorithm, lora_rank in (("grpo", 2), ("ppo", 0)):
            test_ranks_learn_what_one_process_learns(four, model, toy, algorithm, lora_rank)


def test_ranks_outlive_a_signal_to_the_whole_job(team):
    for pid in team.ask("pid"):
        os.kill(pid, signal.SIGTERM)
    assert len(team.ask("device")) == 2


def test_no_rows_are_no_update_on_any_rank(team, model, toy):
    (joined, alone), (critic, _) = pairs(team, model, settings_of(model, toy))
    assert joined.take_one(joined.step_rows([])) == alone.take_one(alone.step_rows([]))
    assert joined.skipped == 1
    assert critic.values([]) == []
    assert_same_state(joined, alone)


def test_an_update_that_is_not_finite_on_one_rank_is_skipped_on_all(team, model, toy):
    policies, _ = pairs(team, model, settings_of(model, toy))
    rows = random_rows((30, 20, 10, 10))
    rows[1] = replace(rows[1], advantages=np.where(rows[1].mask, np.inf, 0).astype(np.float32))
    for policy in policies:
        torch.manual_seed(5)
        policy.take(policy.step_rows(rows))
        assert (policy.skipped, policy.updates) == (1, 1)
    assert_same_state(*policies)


def test_after_a_rank_ran_out_of_memory_the_next_ones_cut_the_row(model, toy, tmp_path):
    chosen, rows = settings_of(model, toy, policy_update_steps=1), random_rows((40, 36))
    with open_team(2, tmp_path) as team:
        (joined, later), _ = pairs(team, model, chosen)
        team.ask("refuse", 32)
        with pytest.raises(PassTooLargeError, match="learner rank 1: out of memory"):
            joined.take(joined.step_rows(rows))
        assert team.broken
    with open_team(2, tmp_path) as team:
        team.recall_limits(later)
    assert [len(row.ids) for row in later.step_rows(rows).rows] == [30, 30]


# Whole runs.


@pytest.fixture(scope="module")
def alone(micro, toy, tmp_path_factory):
    """A run of five steps that one process learns."""
    folder = tmp_path_factory.mktemp("alone")
    train(settings_of(micro, toy, steps=5), folder)
    return folder


def assert_same_run(folder: Path, wanted: Path, steps: int) -> None:
    lines, expected = (read_metrics(each / "metrics.jsonl")[:steps] for each in (folder, wanted))
    assert [line["step"] for line in lines] == list(range(1, steps + 1))
    for line, other in zip(lines, expected, strict=True):
        for name in ("loss", "value_loss", "reward", "rows", "tokens", "version", "entropy"):
            assert line[name] == pytest.approx(other[name], abs=1e-6), (line["step"], name)


def assert_same_weights(folder: Path, wanted: Path) -> None:
    from safetensors.torch import load_file

    for name in ("policy", "critic"):
        weights, expected = (
            load_file(checkpoint.newest(each / "checkpoints") / name / "model.safetensors")
            for each in (folder, wanted)
        )
        for key, tensor in expected.items():
            torch.testing.assert_close(weights[key], tensor, atol=1e-5, rtol=0)


def test_a_run_on_four_ranks_is_killed_and_goes_on_with_two_and_with_one(
    micro, toy, alone, die_at, tmp_path, monkeypatch
):
    seen = []
    die_at(7)  # between the two updates of the fourth step
    monkeypatch.setattr("pz_agents.training.run.MOST_RESTARTS", 0)
    run = partial(train, folder=tmp_path, on_progress=lambda step, *_: seen.append(step))
    with pytest.raises(LostError, match=r"rank 1: dyingrank-1 died \(signal 9\) during `update`"):
        run(settings_of(micro, toy, learner_ranks=4))
    load_model(str(run(settings_of(micro, toy, learner_ranks=2))))
    run(settings_of(micro, toy, steps=5))
    assert seen == [1, 2, 3, 3, 4, 5]
    assert_same_run(tmp_path, alone, 5)
    assert_same_weights(tmp_path, alone)


def test_passes_that_were_too_large_use_up_no_restart(micro, toy, tmp_path, monkeypatch):
    errors = [PassTooLargeError("out of memory")] * 5 + [LostError("died")] * MOST_RESTARTS
    monkeypatch.setattr("pz_agents.training.run._train", Mock(side_effect=[*errors, tmp_path]))
    assert train(settings_of(micro, toy), tmp_path) == tmp_path


def test_a_rank_that_always_dies_ends_the_run_and_the_run_can_be_resumed(
    micro, toy, alone, tmp_path, monkeypatch, caplog
):
    folder = tmp_path / "run"
    shutil.copytree(alone, folder)
    monkeypatch.setattr(ranks, "FACTORY", "pz_rank_dead:DeadRank")
    with pytest.raises(LostError, match=r"learner rank 1: deadrank-1 died \(signal 9\)"):
        train(settings_of(micro, toy, steps=6, learner_ranks=2), folder)
    assert sum("going on from the last" in each.message for each in caplog.records) == MOST_RESTARTS
    train(settings_of(micro, toy, steps=6), folder)
    assert [line["step"] for line in read_metrics(folder / "metrics.jsonl")] == [1, 2, 3, 4, 5, 6]


@pytest.fixture(scope="module")
def cluster(toy):
    """A Ray that counts two GPUs, which nobody here uses."""
    with fleet_toy.two_gpus(cpus=2):
        yield


def where(runtime, count, asked):
    handles = runtime.spawn("pz_rank_dead:Where", count, asked)
    return [runtime.call(handle, "gpus").result() for handle in handles]


def test_an_engine_and_a_rank_share_each_gpu_and_the_driver_has_the_first(micro, toy, cluster):
    chosen = settings_of(
        micro,
        toy,
        runtime="ray",
        engines=2,
        learner_ranks=0,
        colocate_all=True,
        resources={"engine": {"cpus": 0.5}, "rank": {"cpus": 0.5}, "worker": {"cpus": 0}},
    )
    with contextlib.closing(open_runtime("ray")) as runtime:
        reserve_resources(chosen, runtime)
        engines = where(runtime, 2, resources_of(chosen, "engine", runtime))
        others = where(runtime, rank_count(chosen, runtime), resources_of(chosen, "rank", runtime))
        assert sorted(engines) == ["0", "1"]
        assert others == engines
        assert os.environ["CUDA_VISIBLE_DEVICES"] == engines[0]
    assert os.environ["CUDA_VISIBLE_DEVICES"] == "0,1"


def test_places_that_a_cluster_has_no_room_for_are_refused(micro, toy, cluster, monkeypatch):
    monkeypatch.setattr("pz_agents.runtime.ray._PLACE_SECONDS", 1.0)
    resources = {"engine": {"cpus": 0, "absent": 1}, "rank": {"cpus": 0}}
    shared = {"engines": 2, "learner_ranks": 2, "colocate_all": True, "resources": resources}
    chosen = settings_of(micro, toy, runtime="ray", **shared)
    with (
        contextlib.closing(open_runtime("ray")) as runtime,
        pytest.raises(ConfigError, match=r"no room for 2 places .* has 2 CPUs and 2 GPUs"),
    ):
        reserve_resources(chosen, runtime)


def test_ranks_on_ray_of_which_one_dies_learn_what_one_process_learns(
    micro, toy, cluster, die_at, tmp_path, caplog
):
    die_at(2)
    grpo = {"algorithm": "grpo", "options": {"beta": 0.05}, "steps": 2, "save_every": 1}
    share = {"cpus": 0.1}
    on_ray = {"runtime": "ray", "learner_ranks": 0, "resources": {"rank": share, "worker": share}}
    train_both(settings_of(micro, toy, **grpo, **on_ray), tmp_path / "ray")
    assert sum("learner rank 1: the actor died" in each.message for each in caplog.records) == 1
    train(settings_of(micro, toy, **grpo), tmp_path / "one")
    lines, expected = (read_metrics(tmp_path / name / "metrics.jsonl") for name in ("ray", "one"))
    assert len(lines) == len(expected) == 2
    for line, other in zip(lines, expected, strict=True):
        assert line["rows"] == other["rows"] > 0
        for name in ("loss", "reward", "tokens", "entropy"):
            assert line[name] == pytest.approx(other[name], abs=1e-6)


# Settings.


def test_a_loss_that_compares_rows_is_refused_on_several_ranks(micro, toy):
    pairwise = {"algorithm": "opmd", "options": {"form": "pairwise"}, "learner_ranks": 2}
    with pytest.raises(ConfigError, match="would be on different ranks"):
        algorithm_options(settings_of(micro, toy, **pairwise))


@pytest.mark.parametrize("numbers", [(2, 3), (2, 1), (0, 0), (0, 1)])
def test_sharing_every_gpu_takes_as_many_engines_as_ranks(micro, toy, numbers):
    engines, count = numbers
    with pytest.raises(ConfigError, match=r"`colocate_all`.*engines"):
        settings_of(micro, toy, colocate_all=True, engines=engines, learner_ranks=count)


def test_the_number_of_ranks_follows_from_the_gpus_that_are_left(micro, toy):
    class Cluster:
        def total(self):
            return open_runtime("local", cpus=8).total().__class__(cpus=8, gpus=8)

    given = {"learner_ranks": 0, "runtime": "ray", "engines": 2, "workers": 3}
    asked = {"resources": {"engine": {"gpus": 0}}}
    assert rank_count(settings_of(micro, toy, **given, **asked), Cluster()) == 8
    assert rank_count(settings_of(micro, toy, **given), Cluster()) == 6
    assert rank_count(settings_of(micro, toy, learner_ranks=3), Cluster()) == 3
    here = max(torch.cuda.device_count(), 1)
    assert rank_count(settings_of(micro, toy, learner_ranks=0), Cluster()) == here
