"""PriorZero with the model of text: what its prior reads, and when it counts."""

from contextlib import closing

import numpy as np
import pytest

from pz_agents.acting.collector import Played
from pz_agents.acting.comparison import Comparison
from pz_agents.acting.reward_scales import RewardScales
from pz_agents.acting.root_prior import ActionScores, PriorInput
from pz_agents.planner.guided.learned_prior import LearnedPrior
from pz_agents.planner.guided.opening import build_head
from pz_agents.planner.guided.situation_prior import SituationPrior, write_situation
from pz_agents.planner.guided.validated_search import choose_weight
from pz_agents.planner.replay import Episode
from pz_agents.planner.trainer import GuidedPlannerTrainer
from pz_agents.priors import encoder
from pz_agents.priors.language import LanguagePrior, LanguageSettings
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.sdk import load_agent
from pz_agents.training.ending import read_ending
from pz_agents.training.run import settings_of, train
from pz_envs.textenv import Outcome, TextEnv

SIDES = ("left", "right")
LANGUAGE = LanguageSettings(model="tiny", kind="learned", history=2)
SMALL = {"algorithm": "priorzero", "world_model": "text", "env": f"{__name__}:Sign"}
SMALL |= {"model": "tiny", "width": 8, "layers": 1, "updates": 1, "max_turns": 2}
SMALL |= {"eval_episodes": 0, "verdict_episodes": 0}


class Sign(TextEnv):
    """A sign names the right side, which is asked for one turn later."""

    def _start(self, seed, options):
        self._task_id, self._max_score, self.side = str(seed), 1.0, SIDES[seed % 2]
        return Outcome(f"A sign says {self.side}.", 0.0, admissible_commands=("walk",))

    def _advance(self, command):
        if command == "walk":
            return Outcome("A fork.", 0.0, admissible_commands=SIDES)
        won = command == self.side
        return Outcome("End.", float(won), float(won), terminated=True, success=won)


class Helpful(LanguagePrior):
    nats = 20.0

    def score_actions(self, moments):
        signs = (prior_input.history[0][0] for prior_input in moments)
        return [ActionScores(self.nats * np.array([s in sign for s in SIDES])) for sign in signs]


class Misleading(Helpful):
    nats = -20.0


@pytest.fixture(autouse=True)
def cache(tmp_path, monkeypatch):
    monkeypatch.setattr(encoder, "cache_dir", lambda: tmp_path)


def take_steps(folder, steps, **values):
    """Return the trainer's last metrics, and the commands of its training episodes."""
    with closing(GuidedPlannerTrainer(settings_of(SMALL | values), folder, None)) as trainer:
        for step in range(1, steps + 1):
            trainer.collect(step)
            metrics = trainer.learn(step)
        return metrics, [episode.commands for episode in trainer.planner.episodes]


@pytest.mark.parametrize("turns_ago", [0, 1])
def test_head_reads_the_observation_and_earlier_turns(turns_ago, tmp_path):
    def texts(side):
        return [f"A sign says {side}.", *["A fork."] * turns_ago]

    played = []
    for side in SIDES:
        lists = [*[("walk",)] * turns_ago, SIDES, ()]
        commands, rewards = [*["walk"] * turns_ago, side], [*[0] * turns_ago, 1]
        played.append(Episode("Go.", [*texts(side), "End."], lists, commands, rewards, won=True))
    prior = SituationPrior(LANGUAGE)
    for seed in range(3):
        prior.learn(played, ["Go."] * 2, np.random.default_rng(seed))
    known = set(prior._encode.vectors)
    prior_inputs = [
        PriorInput(now, "Go.", SIDES, tuple((seen, "walk", 0.0) for seen in past))
        for *past, now in map(texts, SIDES)
    ]
    assert [answer.scores.argmax() for answer in prior.score_actions(prior_inputs)] == [0, 1]
    assert set(prior._encode.vectors) == known  # a lesson has the text of its turn
    prior.score_actions([PriorInput("Elsewhere.", "Go.", SIDES)])
    prior.clear_caches()
    assert set(prior._encode.vectors) == known
    assert not (tmp_path / "vectors").exists()


def test_situation_has_each_line_once():
    turns = [("Hall.\nA key.", "take key"), ("Hall.\nA door.", "wait")]
    text = write_situation("Leave.", turns, "Hall.\nA door.")
    assert text == "A key.\nYou take key\nYou wait\nLeave.\nHall.\nA door."


def test_stored_head_keeps_what_it_reads(tmp_path):
    settings = settings_of(SMALL)
    (tmp_path / "policy").mkdir()
    LearnedPrior(LANGUAGE).save(tmp_path)
    assert not build_head(settings, tmp_path / "policy").reads_situation
    assert build_head(settings, None).reads_situation


@pytest.mark.parametrize(
    ("leads", "gets_ties", "weight"),
    [
        ([1] * 5 + [0] * 43, False, 1),
        ([1] * 3 + [0] * 45, False, 0),
        ([0.01] * 48, False, 0),
        ([0] * 48, True, 1),
        ([-1] + [0] * 47, True, 0),
    ],
)
def test_prior_needs_a_clear_lead_or_a_tie_that_is_its_due(leads, gets_ties, weight):
    comparison = Comparison((0, 1))
    for player, rewards in (0, [0] * 48), (1, leads):
        played = [Played(rewards=(reward,), env_seed=seed) for seed, reward in enumerate(rewards)]
        comparison.add(player, 0, played)
    assert choose_weight(comparison, RewardScales([1.0]), gets_ties=gets_ties) == weight


def test_helpful_prior_earns_its_weight(tmp_path):
    metrics, _ = take_steps(tmp_path, 1, language={"kind": f"{__name__}:Helpful"})
    assert (metrics["train/prior_weight"], metrics["validation/success"]) == (1, 1)
    assert metrics["episodes"] == 40 + 2 * 48


@pytest.mark.slow
def test_misleading_prior_steers_no_episode(tmp_path):
    metrics, misled = take_steps(tmp_path, 6, language={"kind": f"{__name__}:Misleading"})
    assert metrics["train/prior_weight"] == 0
    assert metrics["validation/prior_lead"] < 0
    assert misled == take_steps(tmp_path, 6, prior_weights=[0])[1]


@pytest.mark.slow
def test_solved_run_says_so_and_plays_with_its_prior(tmp_path, caplog):
    caplog.set_level("INFO", "pz_agents")
    settings = settings_of(SMALL | {"language": {"kind": f"{__name__}:Helpful"}})
    train(settings, tmp_path / "run")
    assert read_ending(tmp_path / "run")[:2] == (1, "solved")
    assert "it wins all 48 validation tasks" in caplog.text
    agent = load_agent(str(tmp_path / "run"))
    played = play_held_out(agent, settings.env, 10, limits=Limits(turns=2))
    assert all(episode.success for episode in played)


@pytest.mark.slow
def test_run_resumes_to_the_same_bytes(tmp_path):
    given = SMALL | {"episodes_per_step": 12}
    whole = train(settings_of(given | {"steps": 6}), tmp_path / "whole")
    for steps in 1, 3, 6:
        parts = train(settings_of(given | {"steps": steps}), tmp_path / "parts")
    for name in ("model.pt", "prior_head.pt", "../metrics.jsonl"):
        assert (whole / name).read_bytes() == (parts / name).read_bytes()
    agent = load_agent(str(parts.parent), kwargs={"mode": "prior"})
    played = play_held_out(agent, given["env"], 10, limits=Limits(turns=2))
    assert all(episode.success for episode in played)
