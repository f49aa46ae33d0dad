"""Episodes as an animated GIF: a frame for each turn, with what the agent saw and weighed."""

import io
import textwrap
from collections.abc import Iterator, Sequence
from pathlib import Path

import matplotlib
from PIL import Image, ImageDraw, ImageFont

from pz_bench.store import CellResult, EpisodeRecord
from pz_bench.view import failures
from pz_bench.view.page import TurnView, read_turns
from pz_envs._terminal import printable
from pz_envs.errors import ConfigError

_WIDTH, _HEIGHT, _MARGIN, _CARD_TOP, _CARD_BOTTOM = 900, 400, 16, 46, 346
_PAGE, _CARD, _INK, _SOFT = "#0f1318", "#1d252e", "#e4e9ee", "#98a4b1"
_ACCENT, _GOOD, _BAD = "#6cb3f5", "#5cc994", "#ff8a80"
_TURN_MS, _END_MS = 1000, 2200
_MOST_FRAMES = 200
_TEXT_SIZES = (30, 24, 20, 16, 13, 11, 9)
_LETTER_WIDTH, _LINE_HEIGHT = 0.61, 1.2  # of DejaVu Sans Mono, in units of its size


def to_gif(cells: Sequence[CellResult]) -> bytes:
    """Return the first 200 turns of the cells' episodes as a GIF that repeats.

    Raises:
        ConfigError: no episode has a transcript.
    """
    frames: list[Image.Image] = []
    durations: list[int] = []
    for episode in (episode for cell in cells for episode in cell.episodes):
        for frame, duration in _draw_episode(episode):
            frames.append(frame.quantize(32, dither=Image.Dither.NONE))
            durations.append(duration)
            if len(frames) == _MOST_FRAMES:
                return _encode(frames, durations)
    if not frames:
        raise ConfigError("--gif: none of these episodes has a transcript")
    return _encode(frames, durations)


def _encode(frames: Sequence[Image.Image], durations: list[int]) -> bytes:
    file = io.BytesIO()
    frames[0].save(
        file,
        "GIF",
        save_all=True,
        append_images=frames[1:],
        duration=durations,
        loop=0,
        comment="pz-bench",
    )
    return file.getvalue()


def _draw_episode(episode: EpisodeRecord) -> Iterator[tuple[Image.Image, int]]:
    turns = [] if episode.scores_only else read_turns(episode)
    for number, turn in enumerate(turns, 1):
        is_last = number == len(turns)
        ending = f": {failures.ending(episode)}" if is_last else ""
        title = f"Episode {episode.episode}, turn {number} of {len(turns)}{ending}"
        yield _draw_turn(title, turn), _END_MS if is_last else _TURN_MS


def _draw_turn(title: str, turn: TurnView) -> Image.Image:
    image = Image.new("RGB", (_WIDTH, _HEIGHT), _PAGE)
    draw, thinking = ImageDraw.Draw(image), turn.thinking
    _write(draw, _MARGIN, 14, title, _INK, 16)
    cards = [("state", turn.observation, _SOFT), ("", "", _SOFT)]
    if thinking.imagined:
        cards.append(
            ("imagined next state", thinking.imagined, _GOOD if thinking.is_foreseen else _BAD)
        )
    cards.append(("real next state", turn.next_observation, _SOFT))
    width = (_WIDTH - _MARGIN) // len(cards) - _MARGIN
    for place, (heading, text, colour) in enumerate(cards):
        left = _MARGIN + place * (width + _MARGIN)
        draw.rounded_rectangle((left, _CARD_TOP, left + width, _CARD_BOTTOM), 8, _CARD)
        if heading:
            _write(draw, left + 10, _CARD_TOP + 8, heading, colour, 14)
            _fill_card(draw, left + 10, width - 20, text)
        else:
            _draw_choice(draw, left + 10, width - 20, turn)
    footer = f"plan: {' > '.join(thinking.plan)}" if thinking.plan else f"> {turn.command}"
    _write(draw, _MARGIN, _CARD_BOTTOM + 16, footer, _ACCENT, 16, _WIDTH - 2 * _MARGIN)
    return image


def _draw_choice(draw: ImageDraw.ImageDraw, left: int, width: int, turn: TurnView) -> None:
    options = turn.thinking.options
    if not options:
        _write(draw, left, _CARD_TOP + 8, "reply", _SOFT, 14)
        parts = (turn.thought, *turn.thinking.tool_calls, f"> {turn.command}")
        _fill_card(draw, left, width, "\n".join(filter(None, parts)), largest=16)
        return
    _write(draw, left, _CARD_TOP + 8, turn.thinking.title, _SOFT, 13, width)
    shown = [one for n, one in enumerate(options) if n < 4 or one.command == turn.command]
    for row, option in enumerate(shown):
        top = _CARD_TOP + 36 + 52 * row
        colour = _ACCENT if option.command == turn.command else _SOFT
        _write(draw, left, top, option.command, colour, 15, width)
        draw.rectangle((left, top + 20, left + max(option.bar * width, 1), top + 25), colour)
        pairs = zip(turn.thinking.columns, option.figures, strict=True)
        figures = [f"{name} {figure.text}" for name, figure in pairs if figure.text]
        _write(draw, left, top + 29, ", ".join(reversed(figures)), _SOFT, 12, width)


def _fill_card(
    draw: ImageDraw.ImageDraw, left: int, width: int, text: str, largest: int = _TEXT_SIZES[0]
) -> None:
    """Write a text in the largest size at which it fits; only small sizes break its lines."""
    top, height = _CARD_TOP + 36, _CARD_BOTTOM - _CARD_TOP - 42
    for size in (size for size in _TEXT_SIZES if size <= largest):
        columns, rows = int(width / size / _LETTER_WIDTH), int(height / size / _LINE_HEIGHT)
        lines = [
            part for line in text.splitlines() for part in textwrap.wrap(line, columns) or [""]
        ]
        if len(lines) <= rows and (size <= 16 or len(lines) == len(text.splitlines())):
            break
    for row, line in enumerate(lines[:rows]):
        _write(draw, left, top + round(row * size * _LINE_HEIGHT), line, _INK, size)


def _write(
    draw: ImageDraw.ImageDraw,
    left: int,
    top: int,
    text: str,
    colour: str,
    size: int,
    width: int = _WIDTH,
) -> None:
    """Write one line, cut to ``width`` pixels."""
    line, columns = printable(text).replace("\n", " "), int(width / size / _LETTER_WIDTH)
    font = Path(matplotlib.get_data_path(), "fonts", "ttf", "DejaVuSansMono.ttf")
    line = line if len(line) <= columns else f"{line[: columns - 1]}…"
    draw.text((left, top), line, colour, ImageFont.truetype(font, size))
