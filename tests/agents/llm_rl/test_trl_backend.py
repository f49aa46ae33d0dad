"""A run with ``backend=trl`` is an ordinary run, and refuses what it cannot follow."""

import json
import math
import os
import re
import signal
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file

from pz_agents.algorithms import ALGORITHMS, find_trainer
from pz_agents.errors import ModelError
from pz_agents.llm_rl.collector import Player
from pz_agents.llm_rl.trl_backend import trainer
from pz_agents.llm_rl.trl_backend.arguments import check_backend
from pz_agents.runtime import LostError
from pz_agents.settings import resolve
from pz_agents.training import checkpoint, run
from pz_agents.training.metrics import read_metrics
from pz_agents.training.settings import TrainSettings
from pz_envs.errors import ConfigError

pytestmark = pytest.mark.usefixtures("no_plots")

RUN = {
    **{"env": "fleet_toy:ParityEnv", "backend": "trl", "steps": 3, "save_every": 1},
    **{"groups_per_step": 3, "group_size": 4, "max_turns": 3, "max_new_tokens": 6},
    **{"learning_rate": 1e-3, "temperature": 2.0, "options": {"beta": 0.05}},
}
BESIDE = {"engines": 1, "colocate_all": True}


def train(folder, on_progress=None, **changes):
    return run.train(TrainSettings(**RUN | changes), folder, on_progress=on_progress)


def weights(policy):
    [file] = Path(policy).glob("*.safetensors")
    return load_file(file)


def distance(policy, other):
    first, second = weights(policy), weights(other)
    assert first.keys() == second.keys()
    return max(float((first[name] - second[name]).abs().max()) for name in first)


@pytest.mark.parametrize(
    ("changes", "named"),
    [
        ({"algorithm": "ppo", "options": {}}, "critic"),
        ({"algorithm": "distill", "options": {"teacher_model": "tiny"}}, "teacher"),
        ({"max_staleness": 1}, "`max_staleness`"),
        ({"offload": True}, "`offload`"),
        ({"optimizer": "muon"}, "`optimizer`"),
        ({"engines": 2}, "`engines` without `colocate_all`"),
        ({"workers": 3, "learner_ranks": 2}, "`workers`"),
        ({"resources": {"worker": {"cpus": 2}}}, "`resources.worker`"),
        ({"weights": "files"}, "`weights`"),
        ({"choose": "whole", "learner_ranks": 2}, "`choose=whole`"),
        ({"trl": {"deepspeed": "zero3.json"}}, "`trl.deepspeed`"),
        ({"trl": {"weight_decai": 0.1}}, "Did you mean `weight_decay`"),
        ({"trl": {"fsdp": True}}, "`trl.fsdp` without `learner_ranks`"),
        ({"trl": {"fsdp_config": {"version": 1}}, "learner_ranks": 2}, "`trl.fsdp_config.version`"),
        ({"trl": {"vllm_max_model_length": 64}}, "without `engines`"),
        ({"trl": {"vllm_tensor_parallel_size": 2}, **BESIDE}, "`trl.vllm_tensor_parallel_size`"),
        ({"trl": {"optim": "lomo"}}, "`trl.optim`"),
        ({"backend": "pz", "trl": {"fsdp": False}}, "set backend=trl"),
    ],
)
def test_setting_is_refused_by_name_before_the_folder_is_made(tmp_path, changes, named):
    with pytest.raises(ConfigError, match=re.escape(named)):
        train(tmp_path / "run", **changes)
    assert not (tmp_path / "run").exists()


def test_launcher_is_refused(monkeypatch):
    monkeypatch.setenv("ACCELERATE_USE_DEEPSPEED", "true")
    with pytest.raises(ConfigError, match="ACCELERATE_USE_DEEPSPEED"):
        check_backend(TrainSettings(**RUN))


@pytest.mark.parametrize("algorithm", sorted(ALGORITHMS.keys() - {"ppo", "distill"}))
def test_algorithm_without_critic_or_teacher_is_accepted(algorithm):
    given = {"algorithm": algorithm, "env": RUN["env"], "model": "tiny", "backend": "trl"}
    settings = resolve(given, "")
    assert find_trainer(settings) is trainer.TrlTrainer
    check_backend(settings)


@pytest.mark.slow
def test_every_cell_of_the_r3l_study_is_accepted():
    from pz_bench.cell.training import training_settings
    from pz_bench.matrix import expand, load_matrix

    cells = expand(load_matrix("r3l", overrides=["train.backend=trl"]))
    runs = {(cell.source.env, cell.algorithm, cell.model): cell for cell in cells}
    assert len(runs) == 50
    for settings in map(training_settings, runs.values()):
        assert (settings.backend, settings.learner_ranks, settings.engines) == ("trl", 8, 8)
        check_backend(settings)


@pytest.mark.slow
def test_run_has_the_metrics_weights_and_verdict_of_pzs(tmp_path):
    judged = {"eval_episodes": 6, "verdict_episodes": 6, "iterations": 2, "policy_update_steps": 2}
    policies = {name: train(tmp_path / name, backend=name, **judged) for name in ("pz", "trl")}
    ours, theirs = (read_metrics(tmp_path / name / "metrics.jsonl") for name in policies)
    for line, other in zip(ours, theirs, strict=True):
        assert line.keys() == other.keys()
        for name in line.keys() & {"reward", "loss", "grad_norm", "entropy", "kl", "eval_reward"}:
            assert other[name] == pytest.approx(line[name], rel=1e-2, abs=1e-4), name
    assert weights(policies["pz"]).keys() == weights(policies["trl"]).keys()
    assert policies["trl"].verdict.metrics() == policies["pz"].verdict.metrics()


@pytest.mark.slow
@pytest.mark.parametrize("choose", [True, "whole"])
def test_fresh_recipe_learns_as_pzs(tmp_path, choose):
    recipe = {"env": "pz/NumberLine-v0", "model": "recipe:fresh", "choose": choose, "steps": 2}
    recipe |= {"uniform_kl": 1.0, "options": {"scale": "none"}, "max_new_tokens": 32}
    for name in ("pz", "trl"):
        train(tmp_path / name, backend=name, verdict_episodes=0, **recipe)
    ours, theirs = (read_metrics(tmp_path / name / "metrics.jsonl")[-1] for name in ("pz", "trl"))
    assert ours["uniform_kl"] > 0
    for name in ("uniform_kl", "loss", "grad_norm"):
        assert theirs[name] == pytest.approx(ours[name], rel=1e-2), name


@pytest.mark.slow
@pytest.mark.sweep_all_but("whole")
@pytest.mark.parametrize("changes", [{}, {"lora_rank": 4}], ids=["whole", "lora"])
def test_killed_run_resumes_to_the_same_weights(tmp_path, changes):
    straight = train(tmp_path / "straight", eval_episodes=6, **changes)
    if (child := os.fork()) == 0:
        try:

            def die(step, steps, metrics):
                if step == 2:
                    os.kill(os.getpid(), signal.SIGKILL)

            train(tmp_path / "killed", die, **changes, save_every=1)
        finally:
            os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGKILL
    assert checkpoint.last_step(tmp_path / "killed") == 2
    assert distance(train(tmp_path / "killed", **changes), straight) == 0
    evaluated = Player(TrainSettings(**RUN), straight).evaluate(6)
    assert read_metrics(straight.parent / "metrics.jsonl")[-1]["eval_reward"] == evaluated["reward"]


@pytest.mark.slow
def test_lost_rank_ends_the_run_and_its_checkpoint_resumes(tmp_path, monkeypatch):
    (mark := tmp_path / "die").touch()
    monkeypatch.setenv("PZ_TEST_MARK", str(mark))
    monkeypatch.setattr(trainer, "RANK", "trl_toy:DyingRank")
    monkeypatch.setattr(run, "MOST_RESTARTS", 0)
    with pytest.raises(LostError, match="learner rank 1") as raised:
        train(tmp_path / "run", learner_ranks=2)
    assert "Step 1 is saved" in raised.value.__notes__[0]
    mark.unlink()
    resumed = train(tmp_path / "run", learner_ranks=2)
    assert distance(resumed, train(tmp_path / "alone")) < 1e-4  # a step moves a weight by 1e-3


@pytest.mark.slow
@pytest.mark.parametrize("changes", [{}, pytest.param({"lora_rank": 4}, marks=pytest.mark.sweep)])
def test_checkpoint_moves_between_one_process_and_fsdp(tmp_path, monkeypatch, changes):
    monkeypatch.setattr(trainer, "RANK", "trl_toy:ShardingRank")
    for steps, ranks in ((1, 1), (2, 2), (3, 1)):
        moved = train(
            tmp_path / "run", steps=steps, learner_ranks=ranks, eval_episodes=5, **changes
        )
        assert distance(moved, train(tmp_path / "alone", steps=steps, **changes)) < 1e-4


@pytest.fixture
def watch_models(monkeypatch):
    """Takes a function that is called with the ``TrlModels`` of a run in this process."""
    from pz_agents.llm_rl.trl_backend.models import TrlModels

    def watch(look):
        build = TrlModels.__init__
        monkeypatch.setattr(
            TrlModels, "__init__", lambda self, *a: (build(self, *a), look(self))[0]
        )

    return watch


@pytest.mark.slow
def test_gradient_that_is_not_finite_skips_the_update(tmp_path, watch_models):
    first = train(tmp_path / "run", steps=1)
    before = {name: tensor.clone() for name, tensor in weights(first).items()}
    watch_models(
        lambda m: next(m.policy.network.parameters()).register_hook(lambda g: g * math.nan)
    )
    after = weights(train(tmp_path / "run", steps=2))
    assert read_metrics(tmp_path / "run" / "metrics.jsonl")[-1]["skipped_updates"] == 1
    assert all(torch.equal(before[name], after[name]) for name in before)


@pytest.mark.slow
def test_sampler_with_old_weights_stops_the_run(tmp_path, watch_models):
    from pz_agents.models import load_model

    watch_models(lambda models: setattr(models, "policy", load_model("tiny")))
    with pytest.raises(ModelError, match="nats a token from the learner's"):
        train(tmp_path / "run")
    assert checkpoint.last_step(tmp_path / "run") == 1


@pytest.mark.slow
def test_trls_arguments_reach_its_optimizer(tmp_path, watch_models):
    seen = []
    watch_models(lambda models: seen.append(models.updater.optimizer.param_groups[0]))
    train(tmp_path, steps=1, trl={"adam_beta2": 0.9, "weight_decay": 0.1})
    assert (seen[0]["betas"], seen[0]["weight_decay"]) == ((0.9, 0.9), 0.1)
    assert json.loads((tmp_path / "config.json").read_text())["trl"]["adam_beta2"] == 0.9


@pytest.mark.slow
def test_trl_script_refuses_the_backend(tmp_path):
    from trl import GRPOConfig

    from pz_agents.llm_rl.episode_trainer import EpisodeTrainer

    arguments = GRPOConfig(str(tmp_path), max_steps=1, use_cpu=True, bf16=False)
    with pytest.raises(ConfigError, match="for `backend`"):
        EpisodeTrainer("tiny", arguments, env=RUN["env"], backend="trl")


@pytest.mark.slow
@pytest.mark.sweep
@pytest.mark.parametrize(
    "changes",
    [
        {"algorithm": "sft", "options": {}, "env": "pz/NumberLine-v0"},
        {"choose": "whole"},
        {"env": "cave:Cave", "return_to_states": True, "choose": True, "max_new_tokens": 16},
    ],
    ids=["sft", "whole", "returns"],
)
def test_first_step_is_that_of_pzs_learner(tmp_path, changes):
    for backend in ("pz", "trl"):
        train(tmp_path / backend, backend=backend, steps=2, **changes)
    ours, theirs = (read_metrics(tmp_path / name / "metrics.jsonl") for name in ("pz", "trl"))
    assert max(line["grad_norm"] for line in theirs) > 0
    for name in ("played_turns", "loss", "grad_norm"):
        assert theirs[0][name] == pytest.approx(ours[0][name], rel=1e-4, abs=1e-6)


@pytest.mark.slow
def test_fsdp_without_a_gpu_is_refused():
    from pz_agents.llm_rl.trl_backend.arguments import make_arguments

    if torch.cuda.is_available():
        pytest.skip("there is a GPU")
    with pytest.raises(ConfigError, match="does not shard on CPUs"):
        make_arguments(TrainSettings(**RUN, learner_ranks=2, trl={"fsdp": True}), 2, None)
