"""Cheats, hints, status lines, late endings and errors of stories: rules that hold in any game."""

import hashlib
import json
import os
import signal
import sqlite3
from contextlib import closing

import pytest
from tiny_story import (
    DIVIDE_BY_ZERO,
    ILLEGAL,
    PRINT_HEADER,
    QUIT,
    READ_3,
    READ_5,
    READ_KEY,
    SHOW_STATUS,
    build,
    say,
    say_above,
)

from pz_bench.anchors import load_sources
from pz_envs import datasets
from pz_envs._formats import CACHE_FORMAT, FORMAT_VERSION
from pz_envs.jericho import engine
from pz_envs.jericho.cache import CommandCache
from pz_envs.jericho.commands import refusal, refused_verbs, tidy
from pz_envs.jericho.env import JerichoEnv
from pz_envs.jericho.games import GAMES, find_game
from pz_envs.jericho.grammar import Surroundings, Vocabulary, unseen_lights
from pz_envs.jericho.probe import Probe, load_loop

BINDINGS = pytest.importorskip("jericho.defines").BINDINGS_DICT


def refused_in(name):
    bindings = BINDINGS[find_game(name).md5]
    return refused_verbs(bindings["grammar"], bindings["max_word_length"])


@pytest.fixture
def play(tmp_path, monkeypatch):
    """Start an engine with a story of a version and some instructions."""
    bindings = {"seed": 0, "grammar": "look;help/manual", "max_word_length": 9}
    monkeypatch.setattr(engine, "_bindings", lambda _: bindings)

    def start(version, *instructions):
        story = build(version, say("\nWelcome.\n>"), *instructions)
        (tmp_path / "tiny.z").write_bytes(story)
        game = engine.Engine(str(tmp_path / "tiny.z"), hashlib.md5(story).hexdigest())
        game.start(0, False)
        return game

    return start


def real(name, **options):
    if datasets.find_story(find_game(name).md5) is None:
        pytest.skip(f"no story file of {name}")
    env = JerichoEnv(name, **{"isolated": False, **options})
    return env, *env.reset(seed=0, options={"expert": True})


@pytest.mark.parametrize(
    ("name", "command"),
    [
        ("hollywood", "tten"),
        ("hollywood", "look then TTEN"),
        ("hollywood", "all tten"),
        ("hollywood", "wait. $ca"),
        ("hollywood", "look,#random 5"),
        ("zork2", "debug"),
        ("sherlock", "hint"),
        ("sherlock", "help"),
        ("sherlock", "look. invisiclues"),
        ("enter", "walkthru"),
        ("night", "allhints"),
        ("lostpig", "menu"),
    ],
)
def test_cheats_and_hints_are_refused(name, command):
    assert "not allowed here" in refusal(command, refused_in(name))


@pytest.mark.parametrize(
    ("name", "command"),
    [("zork1", "take vial and solution"), ("ballyhoo", "help midget"), ("zork1", "pay $5")],
)
def test_the_same_words_are_allowed_as_things(name, command):
    assert refusal(command, refused_in(name)) is None


def test_no_walkthrough_needs_a_refused_command():
    for game in GAMES:
        refused = refused_in(game.name)
        commands = map(tidy, BINDINGS[game.md5].get("walkthrough", "").split("/"))
        assert [each for each in commands if each and refusal(each, refused)] == [], game.name


@pytest.mark.parametrize(("entry", "opens"), [("Hints", False), ("Credits", True)])
def test_a_menu_of_help_opens_unless_it_has_hints(play, entry, opens):
    game = play(5, READ_5, say(f"\nAbout\n{entry}\n"), READ_KEY)
    before = game.save()
    report = game.step("manual")
    assert (report.accepted, game.awaits_key, game.save() != before) == (opens,) * 3
    assert (entry in report.text) == opens


@pytest.mark.parametrize(
    "turn",
    [
        [say("\nIt rains.\n"), say_above("Hall 5:00 a.m.", 1), say(">")],
        [say("\nIt rains.\n>"), say_above("Hall 5:00 a.m.", 1)],
        [say("\nIt "), say_above("Hall", 1), say_above("Saturday", 2), say("rains.\n>")],
    ],
)
def test_a_status_line_is_no_part_of_the_text(play, turn):
    assert play(5, READ_5, *turn).step("look").text == "It rains."


def test_a_status_line_that_the_interpreter_draws_is_no_part_of_the_text(play):
    game = play(3, READ_3, say("Time passes.\n"), SHOW_STATUS, say("It rains.\n>"))
    assert game.step("wait").text == "Time passes.\nIt rains."


def test_a_quotation_in_the_upper_window_stays(play):
    game = play(5, READ_5, say("\n"), say_above("To be or not. ", 5), say("It rains.\n>"))
    assert game.step("look").text == "To be or not. It rains."


def test_a_pause_before_the_end_is_passed(play):
    death = [say("You die. (Hit RETURN when ready.) >"), READ_3, say("Play again? >")]
    report = play(3, READ_3, *death, READ_3, QUIT).step("jump")
    assert (report.over, report.won) == (True, False)
    assert report.text.startswith("You die.")
    assert report.text.endswith("Play again?")


def test_a_pause_within_the_story_is_left_to_the_player(play):
    game = play(3, READ_3, say("(Hit RETURN when ready.) >"), READ_3, say("Morning.\n>"))
    assert not game.step("sleep").over
    assert game.step("enter").text == "Morning."


@pytest.mark.parametrize(("instruction", "halted"), [(ILLEGAL, True), (QUIT, False)])
def test_an_error_of_the_story_is_told_from_its_ending(play, instruction, halted):
    game = play(3, READ_3, instruction)
    report = game.step("open tank")
    assert (report.over, report.won, engine.HALTED in report.text) == (True, False, halted)
    assert "Welcome" in game.start(0, False).text


def test_printing_what_is_no_text_kills_nothing(play):
    game = play(3, READ_3, say("Before "), PRINT_HEADER, say("after.\n>"))
    probe = Probe(game._frotz, compiled=False)
    with game._console.plain(), probe.remembered():
        assert b"after." in probe.ask("wait")[0]
    assert game.step("wait").text == "Before after."


def test_a_command_that_divides_by_zero_is_only_tried(play):
    if load_loop() is None:
        pytest.skip("needs a C compiler")
    game = play(3, READ_3, DIVIDE_BY_ZERO)
    probe, before = Probe(game._frotz), game.save()
    with game._console.plain(), probe.remembered():
        assert [outcome.effect for outcome in probe.attempt(["look", "wait"])] == [None, None]
    assert game.save() == before


def test_lights_are_tried_in_the_dark_alone():
    words = Vocabulary(frozenset({"light", "lanter", "bed"}), frozenset(), 6)
    for look, names in [("It is pitch black.", ["light", "lantern"]), ("A dark red bed.", [])]:
        assert unseen_lights(Surroundings(look, "", (), ()), words) == names


def test_no_published_figure_is_above_the_maximum():
    for source in load_sources():
        for system, row in source["rows"].items():
            for name, value in row.items():
                most = {"percent": 100, "share": 1}.get(source["unit"]) or source["most"][name]
                assert value is None or value <= most, (system, name)


def test_a_cache_without_a_version_opens_and_gets_one(tmp_path):
    path = tmp_path / "commands.sqlite"
    with closing(sqlite3.connect(path, isolation_level=None)) as old:
        old.execute("CREATE TABLE commands (key BLOB PRIMARY KEY, list TEXT) WITHOUT ROWID")
        old.execute("INSERT INTO commands VALUES (?, ?)", (b"key", json.dumps(["north"])))
    assert CommandCache(path).get(b"key") == ("north",)
    with closing(sqlite3.connect(path)) as database:
        assert database.execute("PRAGMA user_version").fetchone() == (CACHE_FORMAT,)


def test_a_newer_cache_is_named_and_left_alone(tmp_path, caplog):
    path = tmp_path / "commands.sqlite"
    with closing(sqlite3.connect(path)) as newer:
        newer.execute(f"PRAGMA user_version = {FORMAT_VERSION + 1}")
    before = path.read_bytes()
    cache = CommandCache(path)
    cache.put(b"key", ("north",))
    assert cache.get(b"key") == ("north",)
    assert f"{path} has format version {FORMAT_VERSION + 1}" in caplog.text
    assert (list(tmp_path.iterdir()), path.read_bytes()) == ([path], before)


@pytest.mark.data
def test_an_engine_that_is_lost_while_it_lists_costs_one_list():
    env, _, _ = real("zork1", isolated=True)
    with closing(env):
        env.step("open mailbox")
        env.restore(env.snapshot())
        env.step("take leaflet")
        os.kill(env._worker.pid, signal.SIGKILL)
        assert env.list_commands() is None
        assert "drop leaflet" in env.list_commands()
        text, _, _, _, info = env.step("inventory")
        assert "leaflet" in text
        assert info["extra"]["engine_restarts"] == 1


@pytest.mark.data
def test_help_does_not_lead_to_a_walkthrough():
    env, _, _ = real("awaken")
    text, _, _, _, info = env.step("help")
    assert "not allowed here" in text
    assert not info["valid"]
    assert env.step("look")[4]["valid"]


@pytest.mark.data
def test_hollywood_has_no_cheat_and_survives_its_monster():
    env, text, info = real("hollywood", admissible_commands=True, admissible_mode="quick")
    assert "Moves:" not in text
    assert "tten" not in info["admissible_commands"]
    for _ in range(11):
        env.step(env.expert_action())
    assert any("Tokyo is saved" in env.step("wait")[0] for _ in range(8))


@pytest.mark.data
@pytest.mark.parametrize("mode", ["quick", "exact"])
def test_hhgg_lists_its_first_move_and_ends_at_a_death(mode):
    env, _, info = real("hhgg", admissible_commands=True, admissible_mode=mode)
    assert "turn on light" in info["admissible_commands"]
    assert not env.step("score")[2]
    env.reset(seed=0)
    assert env.step("kill me")[2]


@pytest.mark.data
@pytest.mark.parametrize("repaired", [True, False])
def test_planetfall_is_won_only_if_the_planet_is_saved(repaired):
    env, _, _ = real("planetfall")
    for command in filter(None, BINDINGS[env.game.md5]["walkthrough"].split("/")):
        skipped = not repaired and "GOOD BEDISTOR IN CUBE" in command
        text, _, over, _, info = env.step("look" if skipped else command)
    assert (over, info["success"], "all in vain" in text) == (True, repaired, not repaired)


@pytest.mark.data
@pytest.mark.parametrize(
    ("name", "before", "listed"),
    [
        ("spirit", "gnusto espnis", "gnusto espnis"),
        ("spirit", "cast frotz on amulet", "frotz pallet"),
        ("ludicorp", "push button 3", "3"),
    ],
)
def test_quick_lists_have_spells_and_numbered_buttons(name, before, listed):
    env, _, _ = real(name)
    while (command := env.expert_action()).lower() != before:
        env.step(command)
    assert any(command.endswith(listed) for command in env.list_commands())
