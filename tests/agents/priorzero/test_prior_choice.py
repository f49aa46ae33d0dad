"""How PriorZero asks its prior: by preset, after a resume, and with a user's own class."""

import json

import numpy as np
import pytest

import pz_agents
from pz_agents.acting.root_prior import ActionScores
from pz_agents.commands.train_options import choose_settings
from pz_agents.priors.language import LanguagePrior
from pz_agents.rollout import Limits
from pz_agents.training.run import settings_of, write_settings
from pz_envs.errors import ConfigError
from pz_envs.textenv import Outcome, TextEnv

pytestmark = pytest.mark.usefixtures("no_plots")

LINE, SHOP = "pz/NumberLine-v0", "pz/WebShop-v0"
BUTTONS = tuple(f"press {number}" for number in range(12))


class Buttons(TextEnv):
    """Lists its commands, but not after the turn at which it runs out of time."""

    family = "buttons"

    def _start(self, seed, options):
        self._max_score, self.turns = 1.0, 0
        return Outcome("Twelve buttons.", score=0.0, admissible_commands=BUTTONS)

    def _advance(self, command):
        self.turns += 1
        if self.turns == 2:
            return Outcome("Time is up.", score=0.0, truncated=True)
        return Outcome("Click.", score=0.0, admissible_commands=BUTTONS)


class EvenPrior(LanguagePrior):
    def __init__(self, model, settings):
        super().__init__(model, settings)
        self._seed = self._samples = self._served = self._reply_tokens = 3

    def score_actions(self, moments):
        statistics = {"ok": 1.0, "latency": 0.0, "retries": 0.0, "entropy": 0.0}
        return [ActionScores(np.zeros(len(m.commands)), statistics=statistics) for m in moments]


def language_of(**given):
    return settings_of({"algorithm": "priorzero", **given}).language


@pytest.mark.parametrize("given", [{"preset": "none,quick"}, {"preset": "none"}])
def test_priorzero_scores_a_bundled_model_behind_the_papers_prompt(given):
    assert language_of(env=LINE, model="mini", **given).kind == "score"


@pytest.mark.parametrize("algorithm", ["priorzero", "priorzero-ppo"])
def test_the_shops_template_is_filled_in_only_when_that_is_asked_for(algorithm):
    def propose(**given):
        return language_of(**{"algorithm": algorithm, "env": SHOP, **given}).propose

    assert (propose(), propose(preset="exploring")) == ("sample", "auto")
    assert propose(preset="grid") == propose(preset="smoke") == "sample"
    assert propose(language={"propose": "blanks"}) == "blanks"


def test_a_run_that_goes_on_by_its_folder_keeps_how_its_prior_is_asked(tmp_path):
    language = {"model": "mini", "kind": "score", "history": 4}
    began = settings_of({"algorithm": "priorzero-ppo", "env": LINE, "language": language})
    write_settings(tmp_path, began)
    options = {"config": None, "data": [], "steps": 200, "settings": []}
    assert choose_settings(options, tmp_path)[0].language == began.language


def test_a_prior_of_ones_own_in_a_game_whose_last_turn_has_no_list(tmp_path):
    game = f"{__name__}:Buttons"
    given = {"algorithm": "priorzero", "preset": "debug", "steps": 1, "wm_llm_ratio": 1.0}
    language = {"kind": f"{__name__}:EvenPrior"}
    policy = pz_agents.train(**given, env=game, language=language, out=tmp_path)
    assert "proposals/asked" not in json.loads((tmp_path / "metrics.jsonl").read_text())
    assert not (policy / "proposals.json").exists()
    agent = pz_agents.load_agent(str(tmp_path), kwargs={"simulations": 1})
    [episode] = pz_agents.play_held_out(agent, game, 1, limits=Limits(turns=1))
    notes = episode.steps[0].notes
    assert notes["prior"].keys() == notes["visits"].keys()


def test_a_run_leaves_a_users_folder_of_replies_alone(tmp_path):
    (tmp_path / "replies").mkdir()
    (tmp_path / "replies" / "judge.txt").write_text("mine")
    with pytest.raises(ConfigError, match="does not overwrite"):
        pz_agents.train(algorithm="go-explore", env=LINE, preset="smoke", out=tmp_path)
    assert (tmp_path / "replies" / "judge.txt").read_text() == "mine"
