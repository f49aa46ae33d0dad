"""A script that holds one of pz's families keeps its runs and cells."""

import sys
from dataclasses import replace
from pathlib import Path

import pytest

from pz_agents.sdk.pickling import Fingerprint
from pz_envs.catalog import find_family

HASHES_OF_0_6 = {
    "jericho": "2687581d3dfd",
    "countdown": "411987240953",
    "math": "ba66031195e7",
    "alfworld": "32ed450f0654",
    "webshop": "58544175cbc0",
    "sokoban": "b974f4174625",
    "textworld": "1abf8ec82024",
}


def hash_of(family):
    fingerprint = Fingerprint(Path("/project"))
    fingerprint.add(family)
    return fingerprint.hexdigest()[:12]


@pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="a hash holds bytecode")
@pytest.mark.parametrize("name", HASHES_OF_0_6)
def test_a_family_with_new_fields_keeps_its_hash(name):
    assert hash_of(find_family(name)) == HASHES_OF_0_6[name]


def test_the_new_fields_of_a_users_family_count():
    mine = replace(find_family("countdown"), name="mine")
    assert hash_of(mine) != hash_of(replace(mine, has_rooms=True))
