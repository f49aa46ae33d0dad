"""PriorZero's presets `paper` and `recommended`, scaled down, with vLLM on Ray."""

import contextlib

import numpy as np
import pytest
from lamps import recommended, taught, tutored
from paper_runs import paper

from pz_agents.acting.root_prior import PriorInput
from pz_agents.priorzero.trainer import PriorZeroTrainer
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train


def test_after_an_update_the_engine_scores_as_the_learner_does(tmp_path):
    placed = {"runtime": "ray", "engines": 1, "colocate_all": True, "vllm_required": True}
    sizes = {"phase_updates": 2, "episodes_per_step": 4, "slots": 4}
    settings = paper("mini", language={"max_new_tokens": 32}, **placed, **sizes)
    moment = PriorInput("You are in the cellar.", "", ("open red door", "open blue door"))
    with contextlib.closing(PriorZeroTrainer(settings, tmp_path, None)) as trainer:
        prior = trainer.guide.prior
        request = prior.prefix(moment), prior.candidates(moment.commands)
        before = np.concatenate(prior.model.score(*request))
        for step in (1, 2):
            trainer.collect(step)
            metrics = trainer.learn(step)
        after = np.concatenate(prior.model.score(*request))
        learned = np.concatenate(trainer.guide.trainer._trained.score(*request))
    assert metrics["train/llm_updates"] > 0 == metrics["failed_priors"]
    assert np.abs(after - before).max() > 0.1
    np.testing.assert_allclose(after, learned, atol=1e-3)


@pytest.mark.parametrize("env", ["pz/NumberLine-v0", "pz/Countdown-v0"])
def test_recommended_reads_hidden_states_from_the_learner(tmp_path, env):
    placed = {"runtime": "ray", "engines": 1, "colocate_all": True, "vllm_required": True}
    with contextlib.closing(
        PriorZeroTrainer(recommended(env=env, **placed), tmp_path, None)
    ) as trainer:
        for step in (1, 2):
            trainer.collect(step)
            metrics = trainer.learn(step)
    assert metrics["train/llm_updates"] > 0 == metrics["failed_priors"]
    assert metrics["train/llm_engine_gap"] < 1e-2
    assert trainer.latent.texts.states(trainer.latent.replay.segments[-1].observations[:1]).any()


@pytest.mark.parametrize("build", [taught, tutored])
def test_warm_start_teaches_the_engines_model(tmp_path, build):
    placed = {"runtime": "ray", "engines": 1, "colocate_all": True, "vllm_required": True}
    policy = train(build(verdict_episodes=4, **placed), tmp_path)
    *_, teaching, guided = read_metrics(tmp_path / "metrics.jsonl")
    assert teaching["train/llm_updates"] > 0
    assert teaching["train/llm_engine_gap"] < 1e-2
    assert guided["collector_iter/llm_success_mean"] == 1
    assert "model alone, after" in str(policy.verdict)
