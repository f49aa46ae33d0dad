"""Snapshots, shops and caches of earlier releases open; those of a later release are refused.

Each ``envs-RELEASE.tar.xz`` was written by that release: a shop imported from twelve generated
products, and snapshots of generated tasks with the expert's steps that followed them. Samples
after bd5dc47 (``make_samples.py``) have its shop, whose format has not changed.
"""

import base64
import json
import tarfile
from pathlib import Path

import gymnasium
import pytest
from stored_samples import list_formats

import pz_envs
from pz_envs import EnvError, Snapshot
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, NewerFormatError

RELEASES = ("85e0d64", "bd5dc47", "707f390", "0f67a45", *list_formats("envs"))


@pytest.fixture(params=RELEASES)
def cases(request, tmp_path, monkeypatch):
    """Unpack a release's files into the working folder and return its snapshots."""
    with tarfile.open(Path(__file__).with_name(f"envs-{request.param}.tar.xz")) as archive:
        archive.extractall(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PZ_CACHE", str(tmp_path / "cache"))
    stored = json.loads(Path("snapshots.json").read_text())
    for case in only(stored, "pz/WebShop-v0"):  # the published shop is not here
        case["kwargs"].setdefault("source", "builtin")
    return [{**case, "snapshot": base64.b64decode(case["snapshot"])} for case in stored]


def only(cases, env_id):
    chosen = [case for case in cases if case["env"] == env_id]
    assert chosen
    return chosen


def test_snapshots_restore_before_any_reset_and_play_on_as_they_did(cases):
    assert len(cases) == 12
    for case in cases:
        env = gymnasium.make(case["env"], **case["kwargs"])
        assert env.restore(case["snapshot"])[0] == case["observation"], case["env"]
        for action, *expected in case["then"]:
            assert list(env.step(action)[:3]) == expected, (case["env"], action)


def test_the_teacher_wins_from_a_stored_household(cases):
    for case in only(cases, "pz/ALFWorld-v0"):
        env = pz_envs.make_env(case["env"], **case["kwargs"])
        _, info = env.restore(case["snapshot"])
        while not info["success"] and info["steps"] < 100:
            info = env.step(env.teacher_action())[-1]
            assert info["valid"]
        assert info["success"]


@pytest.mark.parametrize("change", [{"price_seed": 1}, {"num_products": 61}, {"num_products": 1}])
def test_a_stored_snapshot_of_another_shop_is_still_refused(cases, change):
    case = only(cases, "pz/WebShop-v0")[0]
    env = pz_envs.make_env(case["env"], **{**case["kwargs"], **change})
    with pytest.raises(EnvError, match="another shop or price seed"):
        env.restore(case["snapshot"])


def test_a_stored_shop_opens_unchanged_and_a_later_one_is_refused(cases):
    header = Path("shop/header.json")
    before = header.read_text()
    pz_envs.make_env("pz/WebShop-v0", source="shop", split="all").reset(seed=0)
    assert header.read_text() == before
    later = json.dumps({**json.loads(before), "version": FORMAT_VERSION + 1})
    header.write_text(later)
    Path("shop").rename("later")
    with pytest.raises(
        NewerFormatError, match=rf"later/header\.json has format version {FORMAT_VERSION + 1}"
    ):
        pz_envs.make_env("pz/WebShop-v0", source="later", split="all")
    assert Path("later/header.json").read_text() == later


def test_a_later_snapshot_is_refused_and_the_episode_goes_on():
    env = gymnasium.make("pz/NumberLine-v0")
    env.reset(seed=0)
    header, engine = Snapshot.from_bytes(env.snapshot())
    assert header[FORMAT_KEY] == FORMAT_VERSION
    with pytest.raises(NewerFormatError, match=f"snapshot has format version {FORMAT_VERSION + 1}"):
        env.restore(Snapshot({**header, FORMAT_KEY: FORMAT_VERSION + 1}, engine).to_bytes())
    assert env.step("+")[-1]["steps"] == 1
