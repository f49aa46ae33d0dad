"""PriorZero's four parts can be replaced from a user's file, and its replay keeps the searches."""

import shutil
from contextlib import closing

import numpy as np
import pytest

from pz_agents.acting.root_prior import PriorInput
from pz_agents.evaluation.trained import load_trained
from pz_agents.priors.training.targets import TARGETS, StoredTurn
from pz_agents.priorzero.trainer import PriorZeroTrainer
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of, train
from pz_agents.unizero.replay_files import read_episodes
from pz_agents.worldmodel.search_records import (
    NO_SEARCH,
    SearchRecord,
    pack_records,
    unpack_records,
)
from pz_envs.errors import ConfigError
from tests.support import lamps
from tests.support.chat_prior import small_run
from tests.support.house import HOUSE

pytestmark = pytest.mark.usefixtures("no_plots")


def own(name):
    return f"{lamps.__file__}:{name}"


def trained(folder, **changes):
    settings = lamps.recommended(model="tiny", **changes)
    with closing(PriorZeroTrainer(settings, folder, None)) as trainer:
        for step in range(1, settings.steps + 1):
            trainer.collect(step)
            trainer.learn(step)
    return trainer


def test_own_root_policy_selects_the_commands(tmp_path):
    trainer = trained(tmp_path, root_policy=own("LastCommand"), wm_llm_ratio=1)
    played = {trainer.latent.texts.string(one.actions[0]) for one in trainer.latent.replay.segments}
    assert played == {"press blue"}


def test_own_encoder_gets_text_and_hashes_apart(tmp_path):
    trainer = trained(tmp_path, reader=own("WordCounts"), read_visit=True, wm_llm_ratio=1)
    state = trainer.latent.replay.segments[0].observations[0]
    words = len(trainer.latent.texts.string(state).split())
    assert trainer.latent.texts.states([state]).tolist() == [[words - 24, 1]]


def test_own_targets_are_what_the_model_learns(tmp_path):
    learner = {"learning_rate": 3e-3, "warmup_updates": 0, "rft_weight": 0}
    trainer = trained(tmp_path, targets=own("third_command"), language_learner=learner, steps=8)
    [answer] = trainer.guide.prior.score_actions([PriorInput("Lamp 7 is red", "", lamps.COMMANDS)])
    assert answer.scores.argmax() == 2


def test_own_prior_observes_and_resumes(tmp_path):
    language = {"model": "tiny", "kind": own("CountingPrior")}
    for steps in (1, 2):
        train(lamps.recommended(language=language, steps=steps), tmp_path)
    assert [line["counted"] for line in read_metrics(tmp_path / "metrics.jsonl")] == [6, 12]


def test_plain_prior_keeps_its_own_method_names(tmp_path):
    language = {"model": "tiny", "kind": own("GoodPrior")}
    assert train(lamps.recommended(language=language, steps=1), tmp_path).is_dir()


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"root_policy": own("WordCounts")}, "no subclass of .*RootPolicy"),
        ({"reader": own("LastCommand")}, "no subclass of .*Encoder"),
        ({"reader": "hiden"}, "take ngrams"),
        ({"reader": "sentences"}, "needs a `text_encoder`"),
        ({"targets": "visit"}, "take policy, visits"),
        ({"targets": own("one_weight")}, "each of 16 commands"),
        ({"root": {"mode": "mix"}}, "only `improve` goes with reader=hidden"),
        ({"overlap": True}, "cannot go with `overlap`"),
    ],
    ids=range(8),
)
def test_wrong_part_is_named(tmp_path, changes, message):
    with pytest.raises(ConfigError, match=message):
        trained(tmp_path, **changes)


def test_targets_by_source():
    search = SearchRecord(visits=np.array([3.0, 1.0]))
    turn = StoredTurn(("a", "b"), 1, np.array([0.5, 0.5]), search, 2.0, 2.0)
    targets = {name: target(turn).tolist() for name, target in TARGETS.items()}
    assert targets == {"policy": [0.5, 0.5], "visits": [0.75, 0.25], "best": [0, 1]}
    assert not TARGETS["best"](turn._replace(best_return=3.0)).any()
    assert not TARGETS["visits"](turn._replace(search=NO_SEARCH)).any()


def test_records_survive_beside_turns_without_one():
    records = [NO_SEARCH, SearchRecord(visits=np.array([3.0, 1.0])), NO_SEARCH]
    assert [one.visits.tolist() for one in unpack_records(pack_records(records), 3)] == [
        [],
        [3, 1],
        [],
    ]
    assert not any(map(len, next(unpack_records({}, 1))))


def test_episodes_keep_the_visits_beside_the_graphs_targets(tmp_path):
    settings = settings_of(small_run("tiny", preset="adventure", env=HOUSE))
    train(settings, tmp_path)
    turns = [
        pair
        for one in read_episodes(tmp_path)
        for pair in zip(one["search"], one["visits"], strict=True)
        if pair[0]
    ]
    for search, target in turns:
        assert sum(search["visits"]) == settings.search.simulations
        assert len(search["llm_scores"]) == len(search["q_values"]) == len(target)
        assert sum(search["prior"]) == pytest.approx(1)
    assert any(np.argmax(search["visits"]) != np.argmax(target) for search, target in turns)


def test_part_inside_a_run_loads_only_on_request(tmp_path):
    part = f"{shutil.copy(lamps.__file__, tmp_path)}:LastCommand"
    train(lamps.recommended(model="tiny", steps=1, root_policy=part), tmp_path)
    with pytest.raises(ConfigError, match="only on request"):
        load_trained(str(tmp_path))
    agent = load_trained(str(tmp_path), root_policy=part)
    [episode] = play_held_out(agent, own("Lamps"), 1, limits=Limits(turns=1))
    assert episode.steps[0].action == "press blue"


@pytest.mark.parametrize("learner", [{"critic": "heads"}, {"linear_decay": True}])
def test_planner_refuses_the_improved_roots_teaching(learner):
    with pytest.raises(ConfigError, match="the planner has neither"):
        settings_of({"algorithm": "priorzero-planner", "env": HOUSE, "language_learner": learner})
