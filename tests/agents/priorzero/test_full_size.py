"""PriorZero as a large run has it: the preset `paper`, plans, engines, ranks and overlap."""

import contextlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import torch
from paper_runs import paper, weights_of
from transformers import AutoModelForSequenceClassification

from pz_agents.cluster.pooled_model import route_prompts
from pz_agents.errors import ModelError
from pz_agents.learner import memory
from pz_agents.models import load_model
from pz_agents.models.scripted import ScriptedModel
from pz_agents.models.weights import mapped
from pz_agents.priorzero.agent import load_priorzero
from pz_agents.priorzero.schedule import PriorZeroSchedule, forecast_updates
from pz_agents.priorzero.trainer import PriorZeroTrainer
from pz_agents.runtime import open_runtime
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of, train
from pz_envs.errors import ConfigError
from tests.support.house import HOUSE

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(autouse=True)
def _no_plots(monkeypatch):
    monkeypatch.setattr("pz_agents.training.run.plot_metrics", lambda *_: [])


NODE = memory.Machine.parse("8x80")


def large(algorithm="priorzero", preset="paper", size="7B", **changes):
    given = {"algorithm": algorithm, "preset": preset, "env": "pz/Detective-v0"}
    return settings_of(given | {"model": f"Qwen/Qwen2.5-{size}-Instruct"} | changes)


def lines(folder):
    return read_metrics(folder / "metrics.jsonl")


def test_the_papers_preset_demands_a_model_and_has_each_games_turns():
    with pytest.raises(ConfigError, match="--model Qwen"):
        settings_of({"algorithm": "priorzero", "preset": "paper", "env": "pz/Zork1-v0"})
    assert (large().max_turns, large(env="pz/Zork1-v0").max_turns) == (100, 500)


def test_an_online_phase_learns_from_its_own_turns():
    phases, taken = PriorZeroSchedule(large(phase_updates=20)), []
    for step in range(1, 8):
        assert phases.collects
        phases.add_turns(100)
        taken.append(phases.due(step))
        phases.record(taken[-1])
    assert taken == [(10, 0), (10, 0), (0, 0), (0, 1), (0, 0), (0, 1), (10, 0)]


def test_a_run_says_how_often_each_model_is_trained():
    text = forecast_updates(large(preset="none"))
    assert "3,960 updates, and the language model up to 200, from step 51" in text
    assert "never trained" in forecast_updates(large(steps=20))
    assert "frozen" in forecast_updates(large(wm_llm_ratio=1))


def test_orzs_settings_are_refused_with_ranks_that_fit():
    orz = {"total_num_nodes": 8, "vllm_num_engines": 8, "colocate_all": True, "top_p": 1.0}
    plan = memory.plan_memory(large("priorzero-ppo", "none", **orz), NODE)
    assert plan.learner["world model"] > 1e9
    with pytest.raises(ConfigError, match="--set learner_ranks=8"):
        memory.check_plan(plan)


@pytest.mark.parametrize("overlap", [False, True])
@pytest.mark.parametrize("run", [("priorzero", "paper"), ("priorzero-ppo", "none")])
def test_the_preset_of_a_node_fits_both_algorithms(run, overlap):
    settings = large(run[0], f"{run[1]},8x80gb-7b{'-split' * overlap}", overlap=overlap)
    assert settings.colocate_all != overlap
    assert memory.plan_memory(settings, NODE).fits


def test_a_plan_uses_priorzeros_names_and_knows_a_frozen_prior():
    card = memory.Machine(1, 24 * 2**30, host_bytes=32 * 10**9)
    assert "language_learner.lora_rank" in memory.nearest_fit(large(size="3B"), card)
    assert memory.plan_memory(large(size="3B", wm_llm_ratio=1), card).fits


def test_an_episode_stays_on_its_engine_and_engines_get_even_shares():
    first, second, third = (np.array([0, token, 9]) for token in (1, 2, 3))
    assert route_prompts([second, first], [[first[:2]], [second[:2]]]) == [1, 0]
    assert route_prompts([first, second, third], [[first, second, third], [], []]) == [0, 1, 2]


def test_overlap_gives_the_results_of_off_policy_and_resumes(micro, tmp_path):
    given = {"steps": 4, "phase": "sequential", "network": {"dropout": 0.1}}
    train(paper(micro, off_policy=1, **given), tmp_path / "serial")
    for steps in (2, 4):
        train(paper(micro, overlap=True, **given | {"steps": steps}), tmp_path / "overlap")
    for serial, overlapped in zip(
        lines(tmp_path / "serial"), lines(tmp_path / "overlap"), strict=True
    ):
        assert overlapped == pytest.approx(serial, abs=1e-4)
    with pytest.raises(ConfigError, match="overlap=false"):
        large(preset="tasks", overlap=True)


@pytest.mark.parametrize(
    "changes",
    [
        {"overlap": True},
        pytest.param({"wm_llm_ratio": 1.0}, marks=pytest.mark.sweep),
        pytest.param({"search_prior": "frozen"}, marks=pytest.mark.sweep),
        pytest.param({"language_learner": {"lora_rank": 2}}, marks=pytest.mark.sweep),
    ],
)
def test_an_engine_gives_the_priors_of_none_though_it_is_killed(micro, tmp_path, changes):
    def run(runtime, engines):
        settings, priors = paper(micro, engines=engines, phase="sequential", **changes), []
        trainer = PriorZeroTrainer(settings, tmp_path, None, runtime=runtime)
        with contextlib.closing(trainer):
            for step in range(1, 5):
                if engines and step == 3:
                    os.kill(
                        runtime.pid(trainer.guide.prior.model.engines.handles[0]), signal.SIGKILL
                    )
                trainer.collect(step)
                assert trainer.learn(step)["failed_priors"] == 0
                priors += [
                    turn.search.prior for one in trainer.played[0][1] for turn in one.choices
                ]
            assert not engines or trainer.guide.prior.model.engines.replaced == 1
        return priors

    with contextlib.closing(open_runtime("local")) as runtime:
        np.testing.assert_allclose(run(runtime, 1), run(runtime, 0), atol=1e-4)


@pytest.mark.slow
def test_two_ranks_on_two_ray_nodes_give_the_update_of_one(micro, tmp_path):
    pytest.importorskip("ray")
    changes = {"steps": 2, "phase": "sequential", "language_learner": {"sft_weight": 0.5}}
    train(paper(micro, **changes), tmp_path / "one")
    command = ["-m", "tests.support.paper_runs", micro, tmp_path / "two", json.dumps(changes)]
    subprocess.run([sys.executable, *command], cwd=Path(__file__).parents[3], check=True)
    one, two = (weights_of(tmp_path / name / "policy/language") for name in ("one", "two"))
    assert (one - two).norm() < 0.01 * (one - weights_of(micro)).norm()
    assert list(tmp_path.glob("two/checkpoints/*/language/shards/*/rank-00001"))


def test_a_frozen_prior_that_keeps_failing_ends_the_run(tmp_path, monkeypatch):
    mute = ScriptedModel(["no list"])
    monkeypatch.setattr("pz_agents.priors.training.trainer.open_model", lambda spec, **_: mute)
    settings = paper("tiny", steps=4, wm_llm_ratio=1, language={"kind": "generate"})
    with pytest.raises(ModelError, match="in 3 collections in a row"):
        train(settings, tmp_path)
    assert len(lines(tmp_path)) == 2
    train(settings.model_copy(update={"max_failed_collections": None}), tmp_path)
    assert len(lines(tmp_path)) == 4


def test_a_frozen_prior_stays_mapped_and_every_checkpoint_holds_it(tmp_path, monkeypatch):
    half, model = tmp_path / "half", load_model("mini")
    model.save(half)
    model.network.bfloat16().save_pretrained(half)
    monkeypatch.setattr(mapped, "LEAST_BYTES", 0)
    monkeypatch.setattr(mapped.MappedNetwork, "to_float32", None)
    assert load_model(str(half)).is_mapped
    frozen = {"wm_llm_ratio": 1, "language_learner": {"precision": "bfloat16"}}
    policy = train(paper(half, steps=2, save_every=1, **frozen), tmp_path / "run")
    first, last = sorted(tmp_path.glob("run/checkpoints/step_*"))
    assert all((folder / "language").is_dir() for folder in (first, last, policy))
    load_priorzero(folder=str(first / "policy"), mode="llm")  # raises without a language model


def test_max_env_steps_ends_a_run_and_may_be_raised(micro, tmp_path, caplog):
    for limit in (5, 10):
        train(paper(micro, steps=99, phase_updates=99, max_env_steps=limit), tmp_path)
        before, last = (line["env_steps"] for line in lines(tmp_path)[-2:])
        assert before < limit <= last
    assert "the language model was not trained" in caplog.text


def hybrid(model, **changes):
    given = {"algorithm": "priorzero-ppo", "preset": "debug", "env": HOUSE, "model": str(model)}
    sizes = {"steps": 1, "groups_per_step": 2, "eval_episodes": 0, "replay_ratio": 1.0}
    return settings_of(given | sizes | changes)


def test_the_hybrid_imitates_visits_even_where_all_rewards_are_equal(micro, tmp_path):
    train(hybrid(micro, rl_algorithm="grpo", sft_weight=1.0, options={"beta": 0.1}), tmp_path)
    [line] = lines(tmp_path)
    assert line["train/llm_usable_groups"] == 0 < line["train/llm_sft_loss"]
    assert not torch.equal(weights_of(tmp_path / "policy/language"), weights_of(micro))


def test_the_hybrid_takes_a_reward_model(micro, tmp_path):
    judge = tmp_path / "judge"
    load_model(str(micro)).save(judge)
    AutoModelForSequenceClassification.from_pretrained(micro, num_labels=1).save_pretrained(judge)
    train(hybrid(micro, reward_model=str(judge)), tmp_path / "run")
    assert lines(tmp_path / "run")[0]["train/llm_reward_custom"] != 0
