"""The committed tables are what their committed stores say."""

from __future__ import annotations

import tarfile
from pathlib import Path

import numpy as np
import pytest
from matplotlib.image import imsave

from pz_bench import report, store

LEADERBOARDS = Path(__file__).parents[2] / "leaderboards"
ARCHIVES = sorted(LEADERBOARDS.glob("*.tar.gz"))


def test_every_table_has_its_store_beside_it():
    tables = {path.stem for path in LEADERBOARDS.glob("*.md")}
    assert tables == {path.name.removesuffix(".tar.gz") for path in ARCHIVES}


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.name)
def test_a_committed_table_is_rebuilt_from_its_store_byte_for_byte(archive, tmp_path):
    with tarfile.open(archive) as packed:
        packed.extractall(tmp_path)
    assert store.verify(tmp_path) == []
    assert report.differences(tmp_path, store.suite_names(tmp_path), LEADERBOARDS) == []


@pytest.mark.parametrize(("pixels", "length", "same"), [(3, None, 1), (30, None, 0), (0, 60, 0)])
def test_a_png_may_differ_in_a_few_pixels_only(pixels, length, same, tmp_path, monkeypatch):
    path, picture = tmp_path / "plot.png", np.ones((300, 300, 3))
    imsave(path, picture)
    drawn = {path.name: path.read_bytes()}
    monkeypatch.setattr(report, "load", lambda runs, suite: None)
    monkeypatch.setattr(report, "files", lambda board: drawn)
    picture[0, :pixels] = 0
    imsave(path, picture)
    path.write_bytes(path.read_bytes()[:length])
    assert (report.differences(tmp_path, ["suite"], tmp_path) == []) == same
