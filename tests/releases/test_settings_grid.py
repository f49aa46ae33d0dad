"""Commands and built-in matrices keep their recorded settings and ids; see ``settings_grid``."""

import contextlib

import pytest
import settings_grid as grid

RECORDED = grid.read_record()


@pytest.fixture(scope="module", autouse=True)
def _among_inputs(tmp_path_factory):
    with contextlib.chdir(tmp_path_factory.mktemp("grid")):
        grid.write_inputs()
        yield


def check_unchanged(recorded, today):
    if lines := list(grid.list_differences(recorded, today)):
        advice = "If that is meant, record it: python tests/support/settings_grid.py"
        pytest.fail("\n".join([*lines[:20], f"{len(lines)} changed. {advice}"]), pytrace=False)


@pytest.mark.parametrize("group", RECORDED["commands"])
def test_a_command_keeps_its_settings_and_its_id(group):
    recorded = RECORDED["commands"][group]
    check_unchanged(recorded, {command: grid.describe_command(command) for command in recorded})


@pytest.mark.parametrize("name", RECORDED["matrices"])
def test_a_built_in_matrix_keeps_its_cells(name):
    check_unchanged(RECORDED["matrices"][name], grid.describe_matrix(name))


def test_a_difference_is_named_and_a_new_setting_is_none():
    before = {"a": {"rate": 1, "id": "x"}, "b": {"rate": 1, "id": "x"}}
    now = {"a": {"rate": 2, "id": "y"}, "b": {"rate": 1, "id": "x", "later": 0}}
    assert list(grid.list_differences(before, now)) == ["a: rate was 1, is 2; id was x, is y"]
