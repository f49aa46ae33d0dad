"""ScienceWorld's list for experiments, from descriptions alone."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from pz_envs.scienceworld.experiment_list import list_experiment_commands
from pz_envs.scienceworld.things import Thing, read_things

LINES = (
    "a stove, which is turned off. On the stove is: a pot (containing liquid lead).",
    "a fridge. The fridge door is closed. ",
    "a table. On the table is: a battery, a red light bulb, which is off, a fork.",
    "A door to the hallway (that is closed)",
)


def list_commands(focus=None, forms=(), lines=LINES):
    room = "\n\t".join(["This room is called the kitchen. In it, you see: ", *lines])
    return list_experiment_commands(room, "You see:\n\tan orange\n\ta thermometer", focus, forms)


@pytest.mark.parametrize(
    ("line", "names"),
    [
        ("an axe", ["axe"]),
        ("a substance called air", []),
        ("a bed. On the bed is: a white pillow..", ["bed", "pillow"]),
        ("a shelf (containing A book (Emma) titled Emma by Jane Austen)", ["shelf", "book"]),
        ("a battery. its anode is connected to: terminal 1 on red wire. ", ["battery"]),
        ("a pea plant in the adult stage with a tall height", ["pea plant in the adult stage"]),
    ],
)
def test_names_are_read(line, names):
    assert [thing.name for thing in read_things(f"\t{line}")] == names


def test_nested_things_know_their_vessel():
    assert read_things("\ta box (containing a cup (containing red paint), a fork)") == [
        Thing("box", is_vessel=True),
        Thing("cup", "box", is_vessel=True),
        Thing("red paint", "cup", is_substance=True),
        Thing("fork", "box"),
    ]


def test_focus_survives_melting():
    expected = {"move pot to table", "use thermometer on liquid lead"}
    assert expected <= set(list_commands("lead")) - set(list_commands())


def test_closed_furniture_takes_nothing():
    assert [text for text in list_commands() if "fridge" in text] == [
        "focus on fridge",
        "open fridge",
    ]


def test_teleports_replace_doors():
    walking, teleporting = set(list_commands()), set(list_commands(forms=["teleport OBJ"]))
    assert walking - teleporting == {"open door to hallway"}
    assert len(teleporting - walking) == 9


def test_focused_thing_can_close_a_circuit():
    assert set(list_commands("fork", ["connect OBJ to OBJ"])) - set(list_commands("fork")) == {
        "connect fork terminal 1 to battery cathode",
        "connect fork terminal 2 to red light bulb anode",
        "connect red light bulb cathode to battery anode",
    }


@given(st.lists(st.tuples(st.sampled_from(LINES), st.integers(0, 60))))
def test_list_ignores_order_also_of_cut_lines(cuts):
    lines = [line[start:] for line, start in cuts]
    assert list_commands("lead", lines=lines) == list_commands("lead", lines=lines[::-1])
