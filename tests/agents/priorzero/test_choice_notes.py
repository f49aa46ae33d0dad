"""What a held-out episode of PriorZero notes of the language model, the policy and the search."""

import numpy as np
import pytest

from pz_agents.acting.choice_notes import describe_parts
from pz_agents.acting.root_prior import ActionScores, PriorInput
from pz_agents.priorzero.agent import load_priorzero
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.training.run import settings_of, train
from tests.support.chat_prior import ESCAPE, ChatPrior, small_run

pytestmark = pytest.mark.usefixtures("no_plots")


def first_turn(folder, env, reply, **changes):
    """Return the first held-out turn of a short run, and the requests that it has sent."""
    with ChatPrior(lambda body: reply) as server:
        policy = train(settings_of(small_run(server.spec, env=env, steps=1, **changes)), folder)
        agent, before = load_priorzero(folder=str(policy)), len(server.seen)
        [episode] = play_held_out(agent, env, 1, limits=Limits(turns=1))
        return episode.steps[0], len(server.seen) - before


def test_a_turn_has_both_priors_their_mix_the_reply_and_the_best_line(tmp_path):
    changes = {"root": {"mode": "mix", "llm_prior_weight": 0.5}, "exploring": None}
    step, _ = first_turn(tmp_path, "pz/NumberLine-v0", "Up, I think.\n1. +", **changes)
    notes = step.notes
    assert notes["llm_reply"] == "Up, I think.\n1. +"
    assert notes["llm_prior"]["+"] > notes["llm_prior"]["-"]
    for command in "+-":
        mean = (notes["llm_prior"][command] + notes["policy"][command]) / 2
        assert notes["mixed_prior"][command] == pytest.approx(mean, abs=1e-3)
    assert notes["best_line"][0] == step.action
    assert len(notes["best_line"]) > 1


def test_proposals_from_training_keep_their_reply_and_cost_no_request(tmp_path):
    reply = "1. open safe\n2. sing"
    step, requests = first_turn(tmp_path, ESCAPE, reply, turns_per_step=6)  # none is due again
    assert (step.notes["llm_reply"], step.notes["proposed"]) == (reply, ["open safe", "sing"])
    assert requests == 0


def test_a_favourite_is_noted_without_a_visit_and_a_long_reply_loses_its_middle():
    prior_input = PriorInput("", "", tuple("abcdefgh"))
    prior_output = ActionScores(reply=f"first {'x' * 5000} last")
    notes = describe_parts(prior_input, prior_output, {"policy": np.arange(8) / 28}, [0])
    assert list(notes["policy"]) == ["a", "f", "g", "h"]
    assert notes["llm_reply"][:5] + notes["llm_reply"][-4:] == "firstlast"
    assert len(notes["llm_reply"]) == 800
