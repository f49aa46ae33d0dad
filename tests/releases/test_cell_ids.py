"""A cell keeps the id that release bd5dc47 gave it. The sample was computed by that release."""

import json
import tarfile
from pathlib import Path

import pytest

from pz_agents.config import Settings
from pz_agents.training.mixture import DataSource
from pz_agents.training.settings import TrainSettings
from pz_bench._legacy.ids import drop_new_defaults
from pz_bench.cell import CellSpec, cell_id, identity
from pz_bench.cell.contents import data_identity

LINES = (Path(__file__).parent / "cells" / "ids-bd5dc47.jsonl").read_text().splitlines()
SAMPLES = [json.loads(line) for line in LINES]


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda sample: CellSpec(**sample["spec"]).title)
def test_a_cell_keeps_its_id(sample):
    spec = sample["spec"]
    if spec["algorithm"].startswith("r3l"):  # its defaults have changed, and with them its results
        options = {**spec["train"].get("options", {}), "defaults": "legacy"}
        spec = {**spec, "train": {**spec["train"], "options": options}}
    if spec.get("model") and "train" in spec:  # that release took no preset that matches
        old = {"preset": "none"}
        if "preset" in spec["train"]:  # nor the `env_kwargs` of `tiny-countdown`
            old = {"preset": "quick,grpo,tiny", "max_turns": 1}
        spec = {**spec, "train": {**spec["train"], **old}}
    parts = identity(CellSpec(**spec))
    others = {name: v for name, v in sample["versions"].items() if not name.startswith("pz-")}
    assert parts["versions"].keys() == sample["versions"].keys()
    parts["versions"] |= others  # another torch rightly makes another cell
    assert cell_id(parts) == sample["id"]


class Section(Settings):
    depth: int = 3


class LaterSource(DataSource):
    later_flag: bool = False


class LaterSettings(TrainSettings):
    later_rate: float = 0.5
    later_section: Section = Section()
    datasets: tuple[LaterSource, ...] = ()


def id_settings(kind, **values):
    settings = kind(steps=2, model="tiny", **values)
    parts = settings.identity()
    drop_new_defaults(parts, settings)
    return parts


def test_a_new_setting_enters_the_id_only_when_it_is_changed(tmp_path):
    (tmp_path / "qa.jsonl").write_text('{"prompt": "1+1", "answer": "2"}\n')
    source = {"path": str(tmp_path / "qa.jsonl"), "output": "answer"}
    before = id_settings(TrainSettings, datasets=[source])
    assert id_settings(LaterSettings, datasets=[source]) == before
    assert id_settings(LaterSettings, datasets=[source], later_rate=0.5) == before
    for change in (
        {"later_rate": 0.6},
        {"later_section": {"depth": 4}},
        {"datasets": [source | {"later_flag": True}]},
    ):
        assert id_settings(LaterSettings, **{"datasets": [source]} | change) != before


def test_word_games_keep_the_hash_of_their_stored_cells():
    with tarfile.open(Path(__file__).parents[2] / "leaderboards/models.tar.xz") as archive:
        files = [member for member in archive if member.name.endswith("cell.json")]
        stored = b"".join(archive.extractfile(file).read() for file in files).decode()
    assert data_identity("pz_bench.word_games:Crates", {})["pz_bench.word_games"] in stored
