"""Priors and replays of earlier releases of PriorZero."""

import pytest

from pz_agents.acting.origin import Origin
from pz_agents.models.scripted import ScriptedModel
from pz_agents.priorzero.prior import LanguagePrior, LanguageSettings
from pz_agents.priorzero.replay_view import ReplayView
from pz_agents.worldmodel.replay import Segment
from pz_agents.worldmodel.texts import Texts, state_text


def test_a_prior_that_overrides_judge_is_still_asked():
    from pz_agents.priorzero.prior import Moment, Opinion

    class Doubling(LanguagePrior):
        def judge(self, moments):
            return [Opinion(2 * opinion.scores) for opinion in super().judge(moments)]

    model, moments = ScriptedModel(["-"]), [Moment("A hall.", "", ("north", "take lamp"))]
    [plain] = LanguagePrior(model, LanguageSettings()).judge(moments)
    [doubled] = Doubling(model, LanguageSettings()).score_actions(moments)
    assert plain.scores.any()
    assert doubled.scores.tolist() == (2 * plain.scores).tolist()


@pytest.mark.parametrize("read_instruction", [False, True])
def test_a_replay_without_stored_observations_shows_the_same_turn(read_instruction):
    texts = Texts(16)
    state = state_text("Win.\nA hall." if read_instruction else "A hall.", ["north"])
    view = ReplayView(None, texts, read_instruction=read_instruction)
    stored = Origin("Win.", None, "pz/Zork1-v0", 3, ("A hall.",)).plain()
    for values in (stored, stored[:4], stored[:2]):
        hall, north = texts.intern(state), texts.intern("north")
        segment = Segment((hall,), (), (), ((north,),), (), False, origin=Origin.of(*values))
        assert view.moment(segment, 0, 0).observation == "A hall."
