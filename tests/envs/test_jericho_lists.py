"""Moves that no template spells out, the survey mode, and replayed routine calls."""

import hashlib
import math
import random

import pytest

from pz_envs import datasets
from pz_envs.jericho import _beyond_grammar as beyond
from pz_envs.jericho.env import JerichoEnv
from pz_envs.jericho.grammar import Surroundings, Vocabulary, things

jericho = pytest.importorskip("jericho")

from pz_envs.jericho import _survey  # noqa: E402
from pz_envs.jericho.admissible import AdmissibleCommands, fill_text  # noqa: E402
from pz_envs.jericho.cache import CommandCache  # noqa: E402
from pz_envs.jericho.probe import Probe, load_loop  # noqa: E402
from pz_envs.jericho.quick import QuickCommands  # noqa: E402


def game_before(name, move=None):
    """Return a game just before a move of its walkthrough, and its story's md5."""
    path = datasets.find_file("jericho", name)
    if path is None:
        pytest.skip(f"no {name}; set PZ_DATA")
    frotz = jericho.FrotzEnv(str(path))
    frotz.reset()
    walkthrough = [command.lower() for command in frotz.get_walkthrough()]
    for command in walkthrough[: walkthrough.index(move) if move else 0]:
        frotz.step(command)
    return frotz, hashlib.md5(path.read_bytes()).hexdigest()


def effects(frotz, commands):
    probe = Probe(frotz, compiled=False)
    with probe.remembered():
        return [outcome.effect for outcome in probe.attempt(commands)]


def things_of(look, replies):
    words = Vocabulary(frozenset(" ".join(replies).split()), frozenset(), 9)
    return list(things(Surroundings(look, "", (), ()), words, replies.get))


def test_a_part_that_only_a_description_names_is_in_reach():
    replies = {
        "organ": "A barrel organ with a handle, from Paris.",
        "barrel": "A barrel organ with a handle, from Paris.",
        "handle": "It looks as if it turns.",
        "paris": "You can't see any such thing.",
    }
    assert things_of("There is an organ here.", replies) == ["handle", "organ"]


def test_things_with_one_noun_are_told_apart_even_if_they_look_the_same():
    replies = {
        "door": "Which door do you mean, the iron door, the oak door, or the stone door?",
        "iron door": "It is rusty.",
        "oak door": "It is closed.",
        "stone door": "It is closed.",
    }
    assert things_of("Each wall has a door.", replies) == [
        "door",
        "iron door",
        "oak door",
        "stone door",
    ]


def test_spells_come_from_books_and_from_memory():
    books = beyond.spell_books(
        {"book": "blorb spell (protect a thing)", "lamp": "No magic spell lights it."},
        "You have the frotz spell memorised, and no other spell.",
    )
    assert books == {"frotz": "", "blorb": "book"}
    commands = {fill_text(*sentence) for sentence in beyond.spells(books, ["lamp"])}
    assert {"frotz lamp", "learn blorb", "learn blorb. blorb lamp", "frotz blorb"} <= commands


@pytest.mark.data
@pytest.mark.parametrize(
    ("name", "move", "wanted"),
    [
        ("balances.z5", "learn rezrov", "learn rezrov. rezrov box"),
        ("spirit.z5", "push dusty s", "push dusty crate south"),
        ("zork3.z5", "open stone door", "open stone door"),
    ],
)
def test_exact_and_quick_list_moves_beyond_the_templates(name, move, wanted):
    frotz, md5 = game_before(name, move)
    assert wanted in AdmissibleCommands(frotz, story_md5=md5).commands()
    assert wanted in QuickCommands(frotz, story_md5=md5).commands()


@pytest.mark.data
@pytest.mark.parametrize("name", ["zork1.z5", "acorncourt.z5", "library.z5"])
def test_replayed_calls_change_no_reply_and_no_effect(name):
    if load_loop() is None:
        pytest.skip("no C compiler")
    frotz, md5 = game_before(name)
    lister, rng = AdmissibleCommands(frotz, story_md5=md5), random.Random(0)
    probe = Probe(frotz)
    for move in frotz.get_walkthrough()[:8]:
        with lister._probe.remembered():
            names = [*lister._things(lister._surroundings(), math.inf)[0], "all"]
        texts = rng.choices(frotz.act_gen.templates, k=40)
        commands = [move, *(fill_text(text, rng.choices(names, k=2)) for text in texts)] * 2
        with probe.remembered():
            for command, outcome in zip(commands, probe.attempt(commands), strict=True):
                digest = 14695981039346656037
                for byte in probe.run(command):  # runs every call
                    digest = (digest ^ byte) * 1099511628211 % 2**64
                assert outcome.reply == digest
                assert outcome.effect in (None, probe.identity())
                probe.restore()
        frotz.step(move)


@pytest.mark.data
def test_a_survey_is_made_once_and_its_lists_depend_on_the_state_alone(tmp_path, monkeypatch):
    frotz, md5 = game_before("pentari.z5")
    path = tmp_path / "commands.sqlite"
    first = _survey.SurveyCommands(frotz, story_md5=md5, cache=CommandCache(path), timeout_s=20)
    first.survey()
    monkeypatch.delattr(_survey, "_Survey")
    second = _survey.SurveyCommands(frotz, story_md5=md5, cache=CommandCache(path))
    second.survey()
    first._cache = second._cache = None
    for number, move in enumerate(frotz.get_walkthrough()):
        listed = first.commands()
        wanted, idle, *found = effects(frotz, [move, "look", *listed])
        assert None not in found
        assert len(set(found)) == len(found)
        assert wanted == idle or wanted in found or wanted is None
        if number % 10 == 9:
            assert second.commands() == listed
        frotz.step(move)


@pytest.mark.data
def test_what_a_survey_never_met_is_searched(monkeypatch):
    frotz, md5 = game_before("zork1.z5")
    found = _survey._Findings(things={"seen door": ["open OBJ"]})
    monkeypatch.setattr(_survey._Survey, "run", lambda _: found)
    assert "open mailbox" in _survey.SurveyCommands(frotz, story_md5=md5).commands()


@pytest.mark.data
def test_a_blow_is_listed_also_where_the_fixed_random_number_makes_it_miss(monkeypatch):
    frotz, md5 = game_before("zork1.z5", "kill troll with sword")
    found = _survey._Findings(plain=["jump", "stab troll"])
    monkeypatch.setattr(_survey._Survey, "run", lambda _: found)
    monkeypatch.setattr(_survey._Sentences, "guessed", lambda *_: ())
    lister = _survey.SurveyCommands(frotz, story_md5=md5)

    def lists_with_the_blow():
        count = 0
        for number in range(1, 13):
            monkeypatch.setattr("pz_envs.jericho.probe._RANDOM_NUMBER", number * 7919)
            count += "stab troll" in lister.commands()
        return count

    assert lists_with_the_blow() == 12
    monkeypatch.setattr(lister, "_lucky", lambda *_: [])
    assert lists_with_the_blow() < 12


@pytest.mark.data
def test_the_timeout_does_not_bound_the_survey(tmp_path, monkeypatch):
    game_before("detective.z5")
    load_loop()  # from the usual cache folder, where it is compiled already
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    options = {"admissible_commands": True, "admissible_mode": "survey", "isolated": False}
    with JerichoEnv("detective", timeout_s=1e-9, **options) as hasty:
        assert hasty.reset(seed=0)[1].get("admissible_commands") is None
        assert hasty._engine._lister._sentences is not None
    with JerichoEnv("detective", **options) as env:
        assert "take paper" in env.reset(seed=0)[1]["admissible_commands"]


def test_numbers_and_words_that_stand_out_are_entered():
    words = beyond.clues('The note says "Plugh." Below it: DIAL 776, in 3 colours.')
    assert words == ["plugh", "dial", "776"]
    assert {"plugh", "say plugh", "set dial to 776"} <= {*beyond.uses_of_clues(words, ["dial"])}


@pytest.mark.data
@pytest.mark.parametrize(
    ("name", "move"),
    [
        ("spirit.z5", "push west wall"),
        ("zork2.z5", "robot, lift cage"),
        ("zenon.z5", "ask officer about convention"),
    ],
)
def test_quick_looks_further_at_a_place_that_is_met_often(name, move):
    frotz, md5 = game_before(name, move)
    quick = QuickCommands(frotz, story_md5=md5)
    quick._found.topics["convention"] = None
    wanted, *found = effects(frotz, [move, *quick.commands()])
    assert wanted not in found
    listed = {command for _ in range(25) for command in quick.commands()}
    wanted, *found = effects(frotz, [move, *listed])
    assert wanted is not None
    assert wanted in found


@pytest.mark.data
def test_quick_calls_a_thing_by_its_own_noun():
    frotz, md5 = game_before("zork1.z5", "get rope")
    commands = QuickCommands(frotz, story_md5=md5).commands()
    assert {"drop lantern", "drop garlic", "take rope"} <= {*commands}  # not light, clove, coil


@pytest.mark.data
def test_quick_lists_a_verb_that_it_repeats_where_a_line_holds_one_command():
    frotz, md5 = game_before("murdac.z5", "dig")
    assert "dig" in QuickCommands(frotz, story_md5=md5).commands()


@pytest.mark.data
@pytest.mark.parametrize(
    ("name", "move"),
    [
        ("deephome.z5", "close furnace"),  # once it is open
        ("zenon.z5", "put grenade in cupboard"),
    ],
)
def test_quick_tries_again_what_did_nothing_before_something_changed(name, move):
    frotz, md5 = game_before(name)
    quick = QuickCommands(frotz, story_md5=md5)
    walkthrough = [command.lower() for command in frotz.get_walkthrough()]
    for command in walkthrough[: walkthrough.index(move)]:
        quick.commands()
        frotz.step(command)
    wanted, *found = effects(frotz, [move, *quick.commands()])
    assert wanted is not None
    assert wanted in found


@pytest.mark.data
def test_quick_keeps_trying_what_got_an_unusual_answer():
    frotz, md5 = game_before("zork1.z5", "wave sceptre")
    quick = QuickCommands(frotz, story_md5=md5)
    with quick._probe.remembered():
        for name in ("lantern", "rainbow", "river", "walls", "ground", "hands", "sceptre"):
            texts = quick._unusual(name, name)
    assert "wave OBJ" in texts
    assert "eat OBJ" not in texts


@pytest.mark.data
def test_quick_soon_tries_every_use_of_a_held_thing_on_another():
    frotz, md5 = game_before("zork2.z5", "put mat under door")
    quick = QuickCommands(frotz, story_md5=md5)
    looks = {"door": "door", "mat": "mat"}
    meetings = [[*quick._familiar_pairs({"door": False, "mat": True}, looks)] for _ in range(3)]
    assert meetings[:2] == [[], []]
    assert ("put OBJ under OBJ", ("mat", "door")) in meetings[2]


@pytest.mark.data
def test_a_refused_verb_on_a_sign_is_never_tried():
    frotz, md5 = game_before("zork1.z5")
    quick = QuickCommands(frotz, story_md5=md5)
    sign = Surroundings("A sign: SAVE, SCRIPT, RESTART, HELP or ECHO.", "", (), ())
    with quick._probe.remembered():
        tried = {x for _ in range(5) for x in quick._further(sign, 1, {}, {}, random.Random(0))}
    assert {command for command in tried if " " not in command} == {"echo"}
