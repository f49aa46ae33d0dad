"""Finds the samples that ``tests/releases/make_samples.py`` wrote, and makes small ones."""

import json
from pathlib import Path

from pz_agents.config.origins import Merged
from pz_agents.training.resuming import refuse_changes, write_settings

SAMPLES = Path(__file__).parents[1] / "releases"


def list_formats(part):
    """Return each ``format-N`` of which there is the archive ``part``."""
    archives = sorted(SAMPLES.glob(f"{part}-format-*.tar.xz"))
    assert archives
    return [path.name.removeprefix(f"{part}-").removesuffix(".tar.xz") for path in archives]


def store_config(run, values):
    """Give ``run`` a checkpoint's ``config.json`` alone, as earlier releases had no origins."""
    path = Path(run, "checkpoints", "step_000001", "config.json")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(json.dumps(values))


def store_run(run, settings):
    """Write what a run with one checkpoint has of its settings."""
    write_settings(run, settings)
    store_config(run, json.loads(Path(run, "config.json").read_text()))


def check_resumable(saved, settings, folder):
    """Raise ConfigError unless a run that has stored these values can go on with ``settings``."""
    refuse_changes(Merged(saved, {}), settings, folder)
