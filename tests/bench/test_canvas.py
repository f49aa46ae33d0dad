"""What all plots share: ticks that fit, and files without fonts."""

import pytest

from pz_bench.report.plots import canvas


@pytest.fixture
def axes():
    with canvas.style("test"):
        yield canvas.line_sheet([["row"]])[1][0]


@pytest.mark.parametrize("end", [1e-5, 0.11, 990, 11_000, 3.2e6, -0.11, -990, -8e5])
def test_ticks_leave_room_for_the_label(axes, end):
    axes.plot([0, 8000], [0, end])
    axes.set_ylabel("reward")
    canvas.set_curve_ticks(axes)
    axes.figure.draw_without_rendering()
    assert axes.yaxis.get_tightbbox().x0 >= 0
    assert not axes.yaxis.get_offset_text().get_text()
    assert "8,000" in [label.get_text() for label in axes.get_xticklabels()]


def test_pdf_needs_no_font(axes):
    axes.set_title("Zork")
    assert b"/BaseFont" not in canvas.pdf(axes.figure)


def test_legend_keeps_a_leading_underscore(axes):
    canvas.legend(axes, axes.plot([[0, 1], [1, 0]]), ["_mine", "random"])
    assert [text.get_text() for text in axes.get_legend().get_texts()] == ["_mine", "random"]
