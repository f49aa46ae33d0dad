"""Finds the samples that ``tests/releases/make_samples.py`` wrote."""

from pathlib import Path

SAMPLES = Path(__file__).parents[1] / "releases"


def list_formats(part):
    """Return each ``format-N`` of which there is the archive ``part``."""
    archives = sorted(SAMPLES.glob(f"{part}-format-*.tar.xz"))
    assert archives
    return [path.name.removeprefix(f"{part}-").removesuffix(".tar.xz") for path in archives]
