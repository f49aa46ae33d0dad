"""A chart puts its marks and texts where the data say."""

import io
import re

import numpy as np
import pytest
from matplotlib.figure import Figure
from matplotlib.transforms import Bbox
from PIL import Image

from pz_bench.report.plots import canvas
from pz_bench.report.plots.chart import Axis, Chart, Frame, count_axis, value_axis


@pytest.fixture
def frame():
    with canvas.style("test"):
        yield Frame(Figure(figsize=(4, 3)), Bbox.from_extents(1, 1, 3, 2), title_left=0.1)


def find_ink(frame, colour):
    """Return left, right, bottom and top of the pixels of a colour, in inches."""
    pixels = np.asarray(Image.open(io.BytesIO(canvas.png(frame.figure))))
    rows, columns = np.nonzero((pixels[::-1] == colour).all(axis=-1))
    return np.array([columns.min(), columns.max(), rows.min(), rows.max()]) / 120


def test_marks_follow_the_axes(frame):
    chart = Chart(frame, Axis(1, 10_000, {}, is_log=True), Axis(8, 0, {}))
    chart.band([10, 100, 1000], [2, 2, np.nan], [4, 4, np.nan], "#ff0000", alpha=1)
    assert find_ink(frame, (255, 0, 0)) == pytest.approx([1.5, 2, 1.5, 1.75], abs=0.02)


def test_lines_stay_apart(frame):
    chart = Chart(frame, Axis(0, 2, {}), Axis(0, 1, {}))
    chart.lines([([0, 1], [0, 0]), ([1, 2], [1, 1])])
    parts = (
        frame.figure.artists[-1].get_path().cleaned(remove_nans=True).to_polygons(closed_only=False)
    )
    assert [part.tolist() for part in parts] == [[[1, 1], [2, 1]], [[2, 2], [3, 2]]]


@pytest.mark.parametrize(
    ("align", "anchor", "share"),
    [("left", "start", 0), ("center", "middle", 0.5), ("right", "end", 1)],
)
def test_text_is_aligned(frame, align, anchor, share):
    frame.write(2, 1, "HHH", align, size=30, color="#ff0000")
    left, right, bottom, _ = find_ink(frame, (255, 0, 0))
    assert (left + share * (right - left), bottom) == pytest.approx((2, 1), abs=0.05)
    assert re.search(
        rf'anchor: {anchor}.*x="144" y="144".*>HHH<', canvas.svg(frame.figure).decode()
    )


def test_pdf_needs_no_font(frame):
    frame.write(2, 1, "Zork")
    frame.write(2, 2, " ")
    assert b"/BaseFont" not in canvas.pdf(frame.figure)


def test_ticks_are_round():
    assert list(value_axis(-0.31, 0.11).ticks.values()) == ["−0.3", "−0.2", "−0.1", "0", "0.1"]
    assert list(value_axis(-1e5, 3.2e6, intervals=4).ticks.values()) == ["0", "1M", "2M", "3M"]
    assert list(count_axis(8000, intervals=3).ticks.values()) == ["0", "5,000"]
    assert list(count_axis(0).ticks.values()) == ["0", "1"]
