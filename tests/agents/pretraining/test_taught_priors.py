"""The prior `transcript`, the history's jumps, `teach-prior`, and the priors that come with pz."""

import json
import math
import re
from contextlib import closing
from dataclasses import replace

import numpy as np
import pytest
import torch

from pz_agents.acting.root_prior import PriorInput
from pz_agents.errors import ModelError
from pz_agents.models import load_model, model_folder, starting_model
from pz_agents.models._cpu import network as cpu_network
from pz_agents.models.transformers import TransformersModel
from pz_agents.pretraining._prior import make
from pz_agents.pretraining._prior.fit import Example, ranking_loss, turn_compass
from pz_agents.pretraining._prior.lessons import (
    Turn,
    make_lessons,
    play_explored,
    play_walkthrough,
    read_turns,
    write_turns,
)
from pz_agents.pretraining._prior.recipe import RECIPES, PriorRecipe
from pz_agents.pretraining.cli import teach_prior
from pz_agents.priors.language import LanguageSettings, make_prior
from pz_agents.priors.prompts import recent_turns, write_transcript
from pz_agents.priors.training.loss import LanguageLearner
from pz_agents.priors.training.settings import LanguageLearnerSettings
from pz_agents.priorzero.ppo.settings import PpoSettings
from pz_agents.priorzero.ppo.trials import State, Trials
from pz_envs import make_env
from pz_envs.datasets import find_story
from pz_envs.errors import ConfigError, DataError
from pz_envs.jericho import find_game
from tests.support.written_out import written_out

TABLE = {"detective", "zork1", "pentari", "ludicorp", "omniquest", "acorncourt"}
LINE = "pz/NumberLine-v0"
CELLAR = PriorInput(
    "Cellar\nA damp room. A passage leads east.\nYou can see a brass key here.",
    "Rules that no transcript shows.",
    ("take key", "east", "drop lamp", "throw lamp at key", "put lamp in bag"),
    (("Hall", "take lamp", 0.0), ("Taken.", "down", 0.0)),
)
TURNS = [
    Turn("A shed. A saw is here.", ["out", "take saw", "drop hat"], [1], "take saw", 1.0),
    Turn("Taken.", ["out", "drop saw"], [], "x saw", 0.0),
    Turn("It is sharp.", ["drop hat", "drop saw", "out"], [2], "out", 0.0),
    Turn("A yard.", ["in"], [0], "in", 0.0),
]


@pytest.fixture(scope="module")
def model():
    return load_model("mini-prior", device="cpu")


@pytest.fixture
def cache(tmp_path):
    """Return a folder with the turns of two games, so that no game is played."""
    for game in ("905", "night"):
        write_turns(tmp_path / "lessons" / f"{game}-walkthrough-300-7.json", TURNS)
    return tmp_path / "lessons"


def small_recipe(**changes):
    values = {"games": ["905"], "held_out": ["night"], "explore_steps": 0, "precision": "float32"}
    return PriorRecipe(**values | changes)


def episode(turn, history=25):
    past = tuple((f"Room {index} is bare.", f"go {index}", 0.0) for index in range(turn))
    return PriorInput(f"Room {turn} is bare.", "", ("in", "out"), past[-history:], turn=turn)


def test_a_transcript_has_the_last_commands_and_their_answers():
    assert write_transcript(CELLAR) == f"> take lamp\nTaken.\n> down\n{CELLAR.observation}\n>"


def test_a_long_observation_keeps_its_title_and_its_end():
    state = PriorInput("Cave\n\n" + "Rock  all around. " * 50 + "\nA coin is here.", "", ("take",))
    text = write_transcript(state)
    assert text.startswith("Cave\nRock all around. ")
    assert text.endswith("\nA coin is here.\n>")
    assert 260 < len(text) < 290


def test_a_transcript_is_shortened_to_the_context_or_refused(model, monkeypatch):
    prior = make_prior(model, make.PRIOR_SETTINGS)
    monkeypatch.setattr(model, "max_context", 20)
    assert model.decode(prior.prefix(CELLAR)).startswith("Cellar\n")
    monkeypatch.setattr(model, "max_context", 3)
    with pytest.raises(ModelError, match="No transcript fits mini-prior"):
        prior.prefix(CELLAR)


@pytest.mark.parametrize(
    ("turn", "jump", "first"),
    [(25, 13, 0), (26, 13, 13), (38, 13, 13), (39, 13, 26), (26, 1, 1), (39, 1, 14), (26, 25, 25)],
)
def test_the_history_moves_in_jumps(turn, jump, first):
    shown = recent_turns(episode(turn), 25, jump).history
    assert [command for _, command, _ in shown] == [f"go {index}" for index in range(first, turn)]


def test_jump_longer_than_the_history_is_refused():
    with pytest.raises(ValueError, match="history_jump=13 is more than history=3"):
        LanguageSettings(history=3, history_jump=13)


def test_between_jumps_the_model_reads_only_what_is_new(model, monkeypatch):
    read, original = [], cpu_network.Network.read

    def count(self, batch, addresses):
        read.append(len(batch.ids))
        return original(self, batch, addresses)

    monkeypatch.setattr(cpu_network.Network, "read", count)
    tokens = {}
    for jump in (1, 13):
        settings = LanguageSettings(kind="transcript", history=25, history_jump=jump)
        prior = make_prior(model, settings)
        prior.score_actions([episode(30)])
        read.clear()
        prior.score_actions([episode(31)])
        tokens[jump] = sum(read)
    assert tokens[13] < 25 < 200 < tokens[1]


def test_roots_scored_together_get_the_scores_that_they_get_alone(model):
    prior = make_prior(model, make.PRIOR_SETTINGS)
    states = [CELLAR, replace(CELLAR, commands=("east",)), *map(episode, range(9))]
    requests = [(prior.prefix(state), prior.candidates(state.commands)) for state in states]
    requests.insert(2, (requests[0][0][:5], []))
    together = model.score_batch(requests)
    fresh = load_model("mini-prior", device="cpu")
    for request, scores in zip(requests[::-1], together[::-1], strict=True):
        assert [*map(list, fresh.score(*request))] == [*map(list, scores)]


def test_a_subclass_with_its_own_score_is_asked():
    class Indifferent(TransformersModel):
        def score(self, prefix_ids, candidates):
            return [np.zeros(len(ids), np.float32) for ids in candidates]

    prior = make_prior(Indifferent(model_folder("mini-prior")), make.PRIOR_SETTINGS)
    assert prior.score_actions([CELLAR])[0].scores.tolist() == [0] * 5


def test_a_state_is_scored_once(model, monkeypatch):
    prior = make_prior(model, make.PRIOR_SETTINGS)
    (first,) = prior.score_actions([CELLAR])
    monkeypatch.setattr(model, "score_batch", lambda _: pytest.fail("scored again"))
    older = replace(CELLAR, history=(("Yard", "in", 0.0), *CELLAR.history))
    assert prior.score_actions([older])[0].scores.tolist() == first.scores.tolist()


def test_mini_prior_prefers_taking_and_going_to_dropping_and_throwing(model):
    (opinion,) = make_prior(model, make.PRIOR_SETTINGS).score_actions([CELLAR])
    assert opinion.scores[:2].min() > opinion.scores[2:].max() + 1
    assert 10**6 < model.network.num_parameters() < 2 * 10**6


@pytest.mark.parametrize(("name", "megabytes"), [("mini-prior", 4), ("smollm2-prior", 10)])
def test_a_prior_that_comes_with_pz_is_small_and_never_saw_the_tables_games(name, megabytes):
    folder = model_folder(name)
    recipe = PriorRecipe.model_validate_json((folder / "recipe.json").read_text())
    assert recipe == PriorRecipe(**RECIPES[name])
    assert TABLE.isdisjoint((*recipe.games, *recipe.held_out))
    assert sum(file.stat().st_size for file in folder.iterdir()) < megabytes * 10**6


def test_a_taught_prior_with_another_prompt_warns(model, caplog):
    make_prior(model, LanguageSettings(model="mini-prior"))
    assert "Set language.kind=transcript" in caplog.text


def test_the_language_learner_changes_a_transcript_priors_favourite():
    model = load_model("mini-prior", device="cpu")
    prior = make_prior(model, make.PRIOR_SETTINGS)
    assert prior.score_actions([CELLAR])[0].scores.argmax() != 2
    settings = LanguageLearnerSettings(learning_rate=1e-3, kl=0, precision="float32")
    learner = LanguageLearner(model, settings, seed=0, reduction="sum")
    for _ in range(6):
        learner.learn([prior.decision(prior.prefix(CELLAR), CELLAR.commands, np.eye(5)[2], 2, 1.0)])
    assert prior.score_actions([CELLAR])[0].scores.argmax() == 2


def test_in_priorzero_ppo_a_reply_to_a_transcript_is_one_command(model):
    language = {"model": "mini-prior", "kind": "transcript", "history": 2}
    settings = written_out(PpoSettings, env=LINE, steps=1, language=language)
    prior = settings.prior(model)
    text, ids = prior.prompt(CELLAR)
    assert (text, ids.tolist()) == (write_transcript(CELLAR), prior.prefix(CELLAR).tolist())
    seen, info = make_env(LINE, purpose="train").reset(seed=0)
    commands = tuple(info["admissible_commands"])
    with closing(Trials(settings, model)) as trials:
        played = trials.play([State("s", LINE, 0, (), seen, commands, text, ids, (0, 1, 2))])
    for (step,) in (episode.steps for episode in played):
        assert (step.valid, step.format_error) == (True, False)
        assert len(step.sample.allowed) == len(step.sample.token_ids)
    assert prior.read(" take  key\nTaken.", CELLAR.commands) == ("take key", True)
    assert prior.read(" take k", CELLAR.commands) == ("take k", False)
    assert prior.read("\n", CELLAR.commands) == (None, False)


def test_a_lesson_needs_a_right_and_a_wrong_command():
    first, second = make_lessons(TURNS, history=1)
    assert (first.right, first.state.history, first.chance) == ((1,), (), 1 / 3)
    assert second.state.history == (("Taken.", "x saw", 0.0),)


@pytest.mark.data
def test_a_scripts_wording_is_mapped_to_the_listed_command():
    if find_story(find_game("night").md5) is None:
        pytest.skip("needs the story file of night")
    for turns in (play_walkthrough("night", 6), play_walkthrough("night", 6, mode="exact")):
        played = [turn.played for turn in turns if turn.right]
        assert len(played) >= 4
        assert {"north", "south", "east", "west", "up", "down"} & set(played)
        assert all(turn.played == turn.commands[turn.right[0]] for turn in turns if turn.right)
    assert play_explored("night", 1, 5.0) == []


def test_turning_the_compass_changes_texts_and_commands_alike():
    state = PriorInput(
        "North Hall. Go northeast, not southern.", "", ("west",), (("", "north", 0),)
    )
    turned = turn_compass(state, 1, mirrored=False)
    assert turned.observation == "East Hall. Go southeast, not southern."
    assert (turned.commands, turned.history[0][1]) == (("north",), "east")
    assert turn_compass(state, 0, mirrored=True).commands == ("east",)


def test_the_loss_counts_the_wrong_commands_that_were_not_drawn():
    scores = torch.tensor([0.1, 0.3, 0.2]).log()
    loss = ranking_loss(scores, Example(None, [], right=2, boost=math.log(3)))
    assert loss.item() == pytest.approx(-math.log(0.4 / (0.4 + 3 * 0.2)) - 0.2 * math.log(0.4))


def test_a_small_prior_learns_its_lessons(cache, tmp_path, seed, expect):
    recipe = small_recipe(
        layers=1, width=32, vocabulary=300, epochs=30, batch=2, learning_rate=0.02, seed=seed
    )
    said = []
    make.make_taught_prior(recipe, tmp_path / "prior", cache, said.append)
    expect(float(re.search(r"in ([\d.]+)%; chance is 33.3%$", said[-1])[1]), ">=", 100)
    with pytest.raises(ConfigError, match="already holds"):
        make.make_taught_prior(recipe, tmp_path / "prior", cache, said.append)


def test_a_taught_adapter_is_merged_when_loaded_and_runs_on_the_cpu_sampler(
    model, cache, tmp_path, monkeypatch
):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path / "cache"))
    recipe = small_recipe(model="mini-prior", held_out=[], lora_layers=1, learning_rate=0.1)
    folder = tmp_path / "priors" / "adapter"
    make.make_taught_prior(recipe, folder, cache, lambda _: None)
    taught = load_model(str(folder), device="cpu")
    assert (taught.name, taught.cpu_cache_tokens > 0) == ("adapter", True)
    before, after = model.network.state_dict(), taught.network.state_dict()
    changed = [name for name in before if not torch.equal(before[name], after[name])]
    assert len(changed) == 7
    assert all(".layers.2." in name for name in changed)
    assert starting_model(str(folder)).startswith(str(tmp_path / "cache"))
    with pytest.raises(ConfigError, match="is the adapter"):
        make.make_taught_prior(small_recipe(model=str(folder)), tmp_path / "again", cache, print)
    (folder / "pz_merge.json").write_text(json.dumps({"format_version": 99}))
    with pytest.raises(DataError, match="99"):
        load_model(str(folder))


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"recipe": "mini-prio"}, "Did you mean `mini-prior`"),
        ({"assignments": ["games=[zrk2]"]}, "zork2"),
        ({"assignments": ["games=[library]"]}, "library is in both"),
    ],
)
def test_a_wrong_recipe_is_refused_before_any_game_is_played(tmp_path, options, message):
    with pytest.raises(ConfigError, match=message):
        teach_prior(tmp_path / "prior", lessons=tmp_path / "lessons", **options)
    assert not any(tmp_path.iterdir())


def test_damaged_lessons_are_refused_by_name(tmp_path):
    (tmp_path / "night.json").write_text("[1")
    with pytest.raises(DataError, match=r"night\.json holds no lessons"):
        read_turns(tmp_path / "night.json")
