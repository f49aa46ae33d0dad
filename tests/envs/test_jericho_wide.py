"""The mode `wide`: effects that no object shows, questions, and fewer trials than `fast`."""

import pytest

from pz_envs.jericho.probe import Probe, load_loop
from tests.envs.test_jericho_fast import admissible, before_move, forget_lists, make

pytestmark = pytest.mark.data


def into_the_desert(mode):
    env = make("inhumane", mode)
    env.reset(seed=0)
    return env, [env.step(way)[4]["admissible_commands"] for way in ("s", "e", "e")][-1]


def test_moves_through_a_desert_are_listed_and_fast_keeps_its_list():
    ways = {"north", "south", "east", "west"}
    assert ways <= set(into_the_desert("wide")[1])
    assert ways.isdisjoint(into_the_desert("fast")[1])


@pytest.mark.parametrize(
    ("game", "move", "wanted"),
    [
        ("murdac", "unlock door", "unlock door"),
        ("zenon", "ask barman about job", " about job"),
        ("library", "ask technician about security gates", "about fix"),
        ("curses", "push wireless north", "push wireless north"),
        ("zork1", "kill troll with sword", "hit troll with "),
        ("zork1", "tie rope to railing", "tie rope to railing"),
    ],
)
def test_a_lock_a_question_a_push_and_a_tool_are_listed(game, move, wanted):
    assert any(wanted in command for command in before_move(make(game, "wide"), move))


@pytest.mark.parametrize("game", ["pentari", "library", "karn"])
def test_what_only_the_parser_notes_is_no_effect(game):
    wide, fast = (make(game, mode).reset(seed=0)[1] for mode in ("wide", "fast"))
    assert len(wide["admissible_commands"]) <= len(fast["admissible_commands"]) + 1


def test_traces_agree_with_and_without_the_compiled_loop():
    env, _ = into_the_desert("wide")
    groups = []
    for compiled in (True, False):
        probe = Probe(env._engine._frotz, compiled=compiled)
        probe.watch(env._engine._lister._watched)
        with env._engine._console.plain(), probe.remembered():
            traces = [x.trace for x in probe.attempt(["look", "east", "wait", "north", "e"])]
        groups.append([traces.index(trace) for trace in traces])
    assert groups == [[0, 1, 0, 3, 1]] * 2


def test_a_list_needs_neither_the_past_nor_the_cache_and_fewer_trials(monkeypatch, tmp_path):
    load_loop()  # from the usual cache folder, where it is compiled already
    known = make("zork1", "wide")
    known.reset(seed=0, options={"expert": True})
    for _ in range(21):
        listed = known.step(known.expert_action())[4]["admissible_commands"]
    trials, run = [], admissible.Screening._run_trial
    monkeypatch.setattr(
        admissible.Screening, "_run_trial", lambda *given: trials.append(mode) or run(*given)
    )
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    forget_lists()
    try:
        for mode in ("fast", "wide"):
            fresh = make("zork1", mode)
            fresh.restore(known.snapshot())
    finally:
        forget_lists()
    assert fresh._engine._listing.commands == listed
    assert 2 * trials.count("wide") < trials.count("fast")
