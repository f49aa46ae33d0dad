"""The mode `fast`, which knows no walkthrough, and the fixed seed."""

import os
import random
import signal

import pytest

from pz_envs import datasets
from pz_envs.jericho.env import JerichoEnv
from pz_envs.jericho.games import GAMES, find_game
from pz_envs.jericho.grammar import Surroundings, Vocabulary, things
from pz_envs.jericho.objects import PARENT, ObjectTable
from pz_envs.process import Worker

jericho = pytest.importorskip("jericho")

from pz_envs.jericho import _shared_lists, _survey, admissible, engine  # noqa: E402
from pz_envs.jericho.probe import Probe, load_loop  # noqa: E402


def make(game, mode="fast", **options):
    if datasets.find_story(find_game(game).md5) is None:
        pytest.skip(f"no story of {game}; set PZ_DATA")
    lists = {"admissible_commands": mode is not None, "admissible_mode": mode or "exact"}
    return JerichoEnv(game, isolated=False, **lists, **options)


def before_move(env, move):
    """Play the walkthrough up to a move, and list commands only there."""
    path = [command.lower() for command in env._engine._walkthrough]
    env.reset(seed=0, options={"expert": True})
    env._engine.replay((0, True), path[: path.index(move)])
    return env._engine._search_commands(env._engine._lister)


def forget_lists():
    for cache in (admissible._screening, admissible._story, engine._read_bindings):
        cache.cache_clear()


@pytest.mark.data
def test_lists_are_the_same_without_the_walkthrough_the_cache_and_the_past(monkeypatch, tmp_path):
    env, rng = make("zork1"), random.Random(1)
    info = env.reset(seed=3)[1]
    seen = []
    for _ in range(25):
        seen.append((env.snapshot(), info["admissible_commands"]))
        info = env.step(rng.choice([c for c in info["admissible_commands"] if c != "jump"]))[4]
    load_loop()  # from the usual cache folder, where it is compiled already
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    monkeypatch.delitem(jericho.defines.BINDINGS_DICT[find_game("zork1").md5], "walkthrough")
    forget_lists()
    try:
        other = make("zork1")
        other.reset(seed=9)
        assert other.expert_action() is None
        for snapshot, listed in reversed(seen):
            other.restore(snapshot)
            assert other._engine._listing.commands == listed
    finally:
        forget_lists()


def test_a_later_process_finds_the_lists_on_disk_until_the_file_is_too_large(monkeypatch, tmp_path):
    def find_in_a_new_process(*found):
        _shared_lists._open_lists.cache_clear()
        return _shared_lists.find_or_search(b"state", lambda: engine.Listing(found)).commands

    monkeypatch.setattr(_shared_lists, "_cache_path", lambda: tmp_path)
    assert find_in_a_new_process("north") == find_in_a_new_process("south") == ("north",)
    monkeypatch.setattr(_shared_lists, "_MOST_BYTES", 0)
    assert find_in_a_new_process("south") == ("south",)


@pytest.mark.data
def test_isolated_engines_search_a_state_once_and_a_lost_search_costs_one_list(
    monkeypatch, tmp_path
):
    expected = make("detective")
    options = {"admissible_commands": True, "admissible_mode": "fast"}
    monkeypatch.setattr(_shared_lists, "_cache_path", lambda: tmp_path)
    searches, call = [], Worker.call

    def watch(worker, method, *arguments, **keywords):
        if method == "search_list":
            searches.append(worker)
            if len(searches) == 3:
                os.kill(worker.pid, signal.SIGKILL)
        return call(worker, method, *arguments, **keywords)

    def lists(env):
        infos = [env.reset(seed=0)[1], env.step("take paper")[4]]
        return [info["admissible_commands"] for info in infos]

    monkeypatch.setattr(Worker, "call", watch)
    with JerichoEnv("detective", **options) as first, JerichoEnv("detective", **options) as second:
        assert lists(first) == lists(second) == lists(expected)
        assert searches == [first._worker] * 2
        info = second.step("west")[4]
        assert info["admissible_commands"] is None
        assert "north" in info["extra"]["partial_commands"]
        assert "take pistol" in second.step("look")[4]["admissible_commands"]


@pytest.mark.data
@pytest.mark.parametrize(
    ("move", "wanted"),
    [
        ("kill troll with sword", "troll"),  # by chance
        ("tie rope to railing", "tie rope to railing"),  # only in this room
    ],
)
def test_fast_lists_moves_that_a_trial_does_not_show(move, wanted):
    listed = before_move(make("zork1"), move)
    assert any(wanted in c and c.startswith(("tie", "hit", "stab", "kill")) for c in listed)


@pytest.mark.data
def test_an_effect_is_one_with_and_without_the_compiled_loop():
    env = make("zork1", None)
    env.reset(seed=0)
    path = [command.lower() for command in env._engine._walkthrough]
    env._engine.replay((0, True), path[: path.index("tie rope to railing")])
    commands = ["untie dome from rope", "east", "drop rope", "look", "throw rope", "west"]
    groups = []
    for compiled in (True, False):
        probe = Probe(env._engine._frotz, compiled=compiled)
        with env._engine._console.plain(), probe.remembered():
            effects = [outcome.effect for outcome in probe.attempt(commands)]
            groups.append((probe.world, [effect and effects.index(effect) for effect in effects]))
    assert groups[0] == groups[1]


@pytest.mark.data
def test_a_fixed_seed_gives_every_episode_jerichos_own():
    def texts(seed, **options):
        env = make("zork1", None, **options)
        env.reset(seed=seed, options={"expert": not options})
        return [env.step(command)[0] for command in ["north", "north", *["wait"] * 12]]

    assert texts(1, fixed_seed=True) == texts(2, fixed_seed=True) == texts(3)
    assert texts(1, fixed_seed=False) != texts(2, fixed_seed=False)


@pytest.mark.data
@pytest.mark.sweep
@pytest.mark.parametrize("mode", ["exact", "fast", "quick", "wide"])
@pytest.mark.parametrize("game", [game.name for game in GAMES])
def test_every_story_starts(game, mode):
    assert make(game, mode).reset(seed=0)[1]["admissible_commands"]


@pytest.mark.data
@pytest.mark.sweep
@pytest.mark.parametrize("game", [game.name for game in GAMES])
def test_every_story_starts_after_a_short_survey(game, monkeypatch, tmp_path):
    begin = _survey._Survey.__init__
    load_loop()
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    monkeypatch.setattr(_survey, "_SIDE_TRIES", 2000)
    monkeypatch.setattr(
        _survey._Survey, "__init__", lambda self, lister, states: begin(self, lister, states[:5])
    )
    assert make(game, "survey").reset(seed=0)[1]["admissible_commands"]


@pytest.mark.data
def test_a_live_game_never_has_an_empty_list(monkeypatch):
    env = make("zork1")
    monkeypatch.setattr(env._engine._lister, "commands", tuple)
    assert env.reset(seed=0)[1]["admissible_commands"] == ("wait", "yes", "no")


@pytest.mark.data
def test_an_object_moves_in_the_table_as_in_the_game():
    env = make("zork1", None)
    env.reset(seed=0)
    env.step("open mailbox")
    probe, player = Probe(env._engine._frotz), env._engine._frotz.player_obj_num
    table = ObjectTable(probe.memory())
    env.step("take leaflet")
    after = ObjectTable(probe.memory())
    (leaflet,) = after.children(player)
    mailbox = table.link(leaflet, PARENT)
    table.move(leaflet, player)
    assert table.children(mailbox) == after.children(mailbox) == []
    assert table.ancestors(leaflet) == after.ancestors(leaflet)


def test_a_thing_that_only_a_question_names_may_look_like_its_namesake():
    replies = {
        "bar": "Which do you mean, the gold bar or the iron bar?",
        "rod": "Which do you mean, the tin rod or the gold bar?",
        **dict.fromkeys(("gold bar", "iron bar", "tin rod"), "Nothing special."),
    }
    words = Vocabulary(frozenset(" ".join(replies).split()), frozenset(), 9)
    names = things(Surroundings("A bar and a rod.", "", (), ()), words, replies.get)
    assert {"gold bar", "iron bar", "tin rod"} <= {*names}
