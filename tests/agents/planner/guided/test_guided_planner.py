"""PriorZero on the planner, and the latent search with the planner's reader."""

import numpy as np
import pytest
import torch
from stopping import stop_at

from pz_agents.acting.root_prior import ActionScores
from pz_agents.algorithms import load_trainer
from pz_agents.planner.guided.weights import PriorWeights
from pz_agents.priorzero.schedule import PriorZeroSchedule
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.training.run import settings_of, train
from pz_agents.unizero.policy_files import make_world_model
from pz_envs.errors import ConfigError
from tests.support.errands import ERRANDS

PLANNER = {"algorithm": "planner", "warm_start": "none"}
SMALL = {"algorithm": "priorzero", "env": ERRANDS, "steps": 3, "max_turns": 3, "eval_episodes": 0}


class Knowing:
    """A prior that knows the errand."""

    def __init__(self, model, settings):
        self.settings = settings

    def clear_caches(self):
        pass

    def score_actions(self, moments):
        def score(prior_input):
            good = ("open door", f"take {prior_input.instruction[6:-1]}")
            return 9.0 * np.array([command in good for command in prior_input.commands])

        return [ActionScores(score(prior_input)) for prior_input in moments]


def wins(agent):
    played = play_held_out(agent, ERRANDS, 12, limits=Limits(turns=3), seed=0)
    return sum(episode.success for episode in played)


def test_the_prior_plays_where_the_planner_knows_nothing_yet(tmp_path):
    language = {"model": "tiny", "kind": f"{__name__}:Knowing"}
    given = {**PLANNER, "language": language, "steps": 1, "updates": 1}
    given["tuning"] = {"policy_loss": 0}  # the policy head would imitate the prior at once
    policy = train(settings_of(SMALL | given), tmp_path)
    player = load_trainer("priorzero-planner").player
    assert wins(player(policy)) == 12 > wins(player(policy, prior_weight=0))


@pytest.mark.parametrize("best", [0.0, 1.5])
def test_the_weight_with_the_best_returns_is_found(best):
    weights, random = PriorWeights((0.4, 0.0, 0.1, 1.5)), np.random.default_rng(0)
    assert weights.best == 0.4
    for _ in range(8):
        drawn = [weights.draw(random) for _ in range(32)]
        weights.observe((w, float(random.random() < (0.8 if w == best else 0.3))) for w in drawn)
    assert weights.best == best
    assert drawn.count(best) > 16


@pytest.mark.parametrize(
    "given",
    [{"updates": 2, "language": {"kind": "own"}}, {"preset": "reader", "max_updates": 3}],
    ids=["text", "reader"],
)
def test_a_stopped_run_resumes_to_the_same_bytes(tmp_path, given):
    given = SMALL | given | {"model": "tiny", "episodes_per_step": 6, "verdict_episodes": 0}
    whole = train(settings_of(given), tmp_path / "whole")
    judged = settings_of(given | {"verdict_episodes": 5})
    with pytest.raises(KeyboardInterrupt):
        train(judged, tmp_path / "cut", on_progress=stop_at(2, KeyboardInterrupt))
    cut = train(judged, tmp_path / "cut")
    for name in ("model.pt", "../metrics.jsonl"):
        assert (whole / name).read_bytes() == (cut / name).read_bytes()
    asked = b"llm_success_mean" if "preset" in given else b"validation/prior_lead"
    assert asked in (cut / "../metrics.jsonl").read_bytes()
    played = play_held_out(
        load_trainer(judged.algorithm).player(cut), ERRANDS, 5, limits=Limits(turns=3), seed=0
    )
    after = cut.verdict.comparisons[0].after["success"].mean
    assert sum(episode.success for episode in played) / 5 == after


def test_the_reader_tells_apart_boards_with_the_same_n_grams():
    values = {"algorithm": "unizero", "env": ERRANDS, "preset": "reader"}
    for reader, differ in (("ngrams", False), ("tokens", True)):
        model, texts = make_world_model(settings_of(values | {"reader": reader}))
        boards = [texts.intern(f"#####\n#{row}#\n#####") for row in ("@$ ", " @$")]
        first, second = model.encode_observations(texts.states(boards))
        assert torch.allclose(first, second, atol=1e-5) != differ
        chosen = model.encode_observations_at(texts.states(boards), torch.tensor([[1, 1]]))
        assert torch.allclose(chosen, second.expand(1, 2, -1), atol=1e-4)
    with pytest.raises(ConfigError, match="cannot go with `tasks`"):
        settings_of(values | {"preset": "tasks", "reader": "tokens"})


@pytest.mark.parametrize(("turns", "most", "due"), [(100, 0, 100), (100, 8, 16), (10, 8, 10)])
def test_max_updates_limits_each_step_and_keeps_the_share_of_the_models(turns, most, due):
    values = {"preset": "reader", "phase": "sequential", "wm_llm_ratio": 0.5, "max_updates": most}
    phases = PriorZeroSchedule(settings_of(SMALL | values | {"wm_every": 2, "llm_every": 2}))
    phases.add_turns(turns)
    assert (phases.due(1), phases.due(2)) == ((0, 0), (due, due))


@pytest.mark.slow
def test_the_latent_search_with_the_reader_learns_a_small_game(tmp_path, seed, expect):
    values = {"algorithm": "unizero", "preset": "reader", "env": "pz/NumberLine-v0", "steps": 14}
    values |= {"seed": seed, "max_turns": 6, "eval_episodes": 0, "verdict_episodes": 100}
    [played] = train(settings_of(values), tmp_path).verdict.comparisons
    expect(played.after["success"].mean, ">", played.random["success"].high)
    assert played.learned
