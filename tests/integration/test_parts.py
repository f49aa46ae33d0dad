"""The parts of the tests cover every file once, and the workflow runs them all."""

import yaml
from parts import CORE, PARTS, TESTS, list_parts


def test_parts_name_real_folders():
    for folders in (CORE, *PARTS.values()):
        assert [folder for folder in folders if not (TESTS / folder).is_dir()] == []


def test_each_file_is_in_one_part():
    for file in TESTS.rglob("test_*.py"):
        assert len(set(list_parts(file)) - {"core", "non-core"}) == 1, file


def test_workflow_runs_every_part():
    workflow = yaml.safe_load((TESTS.parent / ".github/workflows/test.yml").read_text("utf-8"))
    assert workflow["jobs"]["test"]["strategy"]["matrix"]["part"] == ["lint", *PARTS, "rest"]
