"""One line of text in a plot: text in an SVG file, and outlines in PNG and PDF.

matplotlib's ``Text`` lays a string out anew whenever it is measured or drawn, though a sheet of
panels repeats few strings. Outlines also need no font: venues refuse matplotlib's Type 3 fonts,
and TrueType is slow to embed.
"""

from __future__ import annotations

import functools
from typing import Literal

import numpy as np
from matplotlib.backend_bases import RendererBase
from matplotlib.backends.backend_svg import FigureCanvasSVG
from matplotlib.font_manager import FontProperties
from matplotlib.path import Path
from matplotlib.text import Text
from matplotlib.textpath import text_to_path
from matplotlib.transforms import Affine2D

Alignment = Literal["left", "center", "right"]

_LEFT_OF_ANCHOR = {"left": 0.0, "center": 0.5, "right": 1.0}
_POINTS_PER_INCH = 72


class Label(Text):
    """A ``Text`` of one line, whose position is on its baseline."""

    def draw(self, renderer: RendererBase) -> None:
        """Draw the text, without ``Text``'s layout."""
        x, y = self.get_transform().transform(self.get_position())
        text, font, angle = self.get_text(), self.get_fontproperties(), self.get_rotation()
        context = renderer.new_gc()
        context.set_foreground(self.get_color())
        if isinstance(self.figure.canvas, FigureCanvasSVG):  # the viewer aligns it, in its own font
            _, height = renderer.get_canvas_width_height()
            renderer.draw_text(context, x, height - y, text, font, angle, mtext=self)
        else:
            outline, width = _make_outline(text, tuple(font.get_family()), font.get_weight())
            scale = font.get_size() * self.figure.dpi / _POINTS_PER_INCH / text_to_path.FONT_SCALE
            start = -_LEFT_OF_ANCHOR[self.get_horizontalalignment()] * width
            place = Affine2D().translate(start, 0).scale(scale).rotate_deg(angle).translate(x, y)
            context.set_linewidth(0)
            context.set_snap(False)
            renderer.draw_path(context, outline, place, context.get_rgb())
        context.restore()


@functools.lru_cache(maxsize=1024)
def _make_outline(text: str, families: tuple[str, ...], weight: str) -> tuple[Path, float]:
    """Return a text's outline and its width, at the size ``text_to_path.FONT_SCALE``."""
    font = FontProperties(family=list(families), weight=weight)
    vertices, codes = text_to_path.get_text_path(font, text)
    points = np.asarray(vertices)
    return Path(points, codes), points[:, 0].max(initial=0.0)
