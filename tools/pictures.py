"""Makes the pictures of the viewer in docs/images; it needs Chromium.

    python tools/pictures.py [SUITE]      # viewer-dark.png, from a committed store
    python tools/pictures.py --run RUN    # priorzero.png, one turn of the run's replay

priorzero.png is of a run in Sokoban, 6 x 6 with one box.
"""

from __future__ import annotations

import argparse
import os
import runpy
import shutil
import subprocess
import tempfile
from pathlib import Path

from PIL import Image, ImageChops

from pz_bench.commands import replay
from pz_bench.view import page

TOOLS = Path(__file__).resolve().parent
BROWSERS = ("chromium", "chromium-browser", "google-chrome", "chrome")

_EPISODES = 5
_ONE_TURN = "nav, #why, .instruction { display: none } #frame { display: block }"
_OFFLINE = (
    *("--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--hide-scrollbars"),
    *("--disable-background-networking", "--disable-component-update", "--disable-sync"),
    "--host-resolver-rules=MAP * ~NOTFOUND",
)


def screenshot(
    browser: str, html: bytes, size: tuple[int, int], *, scale: int = 1, anchor: str = ""
) -> Image.Image:
    """Return the top of a page in a window of ``size``, as a browser in dark mode shows it."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        path, picture = Path(name, "page.html"), Path(name, "page.png")
        path.write_bytes(html)
        words = [browser, *_OFFLINE, f"--user-data-dir={Path(name, 'profile')}"]
        words += [f"--window-size={size[0]},{size[1]}", f"--screenshot={picture}"]
        words += ["--blink-settings=preferredColorScheme=0", f"--force-device-scale-factor={scale}"]
        if hasattr(os, "geteuid") and os.geteuid() == 0:  # Chromium refuses root otherwise
            words.append("--no-sandbox")
        words.append(path.as_uri() + anchor)
        subprocess.run(words, check=True, capture_output=True, timeout=300)
        with Image.open(picture) as image:
            return image.convert("RGB")


def find_overruled_turn(run: str) -> tuple[int, int]:
    """Return the first held-out episode and turn in which the search overrules its prior."""
    for number, episode in enumerate(replay.play(run, _EPISODES).groups[0].cells[0].episodes):
        for turn, step in enumerate(episode.steps):
            prior = step["notes"].get("prior")
            if prior and step["action"] != max(prior, key=prior.get):
                return number, turn
    raise SystemExit(f"the search never overrules its prior in {_EPISODES} episodes")


def draw_turn(browser: str, run: str) -> Image.Image:
    """Return the viewer's picture of a turn that the search decides."""
    episode, turn = find_overruled_turn(run)
    shown = replay.play(f"{run}:{episode}", 1)
    return draw_part(browser, page.to_html(shown.groups, replay=True), _ONE_TURN, f"#turn={turn}")


def draw_part(browser: str, html: str, style: str, anchor: str = "") -> Image.Image:
    """Return a picture of what the CSS ``style`` leaves of a page."""
    text = html.replace("</style>", f"{style}</style>")
    image = screenshot(browser, text.encode(), (1000, 900), scale=2, anchor=anchor)
    page_colour = Image.new("RGB", image.size, image.getpixel((0, 0)))
    _, top, _, bottom = ImageChops.difference(image, page_colour).getbbox()
    return image.crop((0, 0, image.width, bottom + top))


def main() -> None:
    """Write one of the pictures."""
    leaderboards = runpy.run_path(str(TOOLS / "leaderboards.py"))
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("suite", nargs="?", default="quickstart", choices=leaderboards["suites"]())
    parser.add_argument("--run", help="the folder of a PriorZero run")
    parser.add_argument("--out", type=Path, default=TOOLS.parent / "docs" / "images")
    given = parser.parse_args()
    browser = next(filter(None, map(shutil.which, BROWSERS)), None)
    if browser is None:
        parser.error(f"none of {', '.join(BROWSERS)} is on the PATH; install Chromium")
    if given.run:
        name, image = "priorzero.png", draw_turn(browser, given.run)
    else:
        episodes = dict(leaderboards["all_files"]([given.suite]))[f"{given.suite}-episodes.html"]
        name, image = "viewer-dark.png", screenshot(browser, episodes, (1100, 720))
    given.out.mkdir(parents=True, exist_ok=True)
    image.quantize(128, dither=Image.Dither.NONE).save(given.out / name, optimize=True)
    print(given.out / name)


if __name__ == "__main__":
    main()
