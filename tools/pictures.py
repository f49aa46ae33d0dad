"""Makes the manual's picture of the viewer from a committed store; it needs Chromium.

    python tools/pictures.py [SUITE] [--out FOLDER]

viewer-dark.png is the top of the suite's page of episodes.
"""

from __future__ import annotations

import argparse
import os
import runpy
import shutil
import subprocess
import tempfile
from pathlib import Path

from PIL import Image

TOOLS = Path(__file__).resolve().parent
BROWSERS = ("chromium", "chromium-browser", "google-chrome", "chrome")

_WIDTH = 1100
_OFFLINE = (
    *("--headless", "--disable-gpu", "--disable-quic", "--no-first-run", "--hide-scrollbars"),
    *("--disable-background-networking", "--disable-component-update", "--disable-sync"),
    "--host-resolver-rules=MAP * ~NOTFOUND",
)


def screenshot(browser: str, page: bytes, height: int, *, dark: bool) -> Image.Image:
    """Return the top of a page, as a browser shows it."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as name:
        path, picture = Path(name, "page.html"), Path(name, "page.png")
        path.write_bytes(page)
        words = [browser, *_OFFLINE, f"--user-data-dir={Path(name, 'profile')}"]
        words += [f"--window-size={_WIDTH},{height}", f"--screenshot={picture}"]
        words += [f"--blink-settings=preferredColorScheme={0 if dark else 1}"]
        if hasattr(os, "geteuid") and os.geteuid() == 0:  # Chromium refuses root otherwise
            words.append("--no-sandbox")
        subprocess.run([*words, path.as_uri()], check=True, capture_output=True, timeout=300)
        with Image.open(picture) as image:
            return image.convert("RGB")


def main() -> None:
    """Write the picture."""
    leaderboards = runpy.run_path(str(TOOLS / "leaderboards.py"))
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("suite", nargs="?", default="quickstart", choices=leaderboards["suites"]())
    parser.add_argument("--out", type=Path, default=TOOLS.parent / "docs" / "images")
    given = parser.parse_args()
    browser = next(filter(None, map(shutil.which, BROWSERS)), None)
    if browser is None:
        parser.error(f"none of {', '.join(BROWSERS)} is on the PATH; install Chromium")
    files = dict(leaderboards["all_files"]([given.suite]))
    episodes = files[f"{given.suite}-episodes.html"]
    given.out.mkdir(parents=True, exist_ok=True)
    path, image = given.out / "viewer-dark.png", screenshot(browser, episodes, 720, dark=True)
    image.quantize(128, dither=Image.Dither.NONE).save(path, optimize=True)
    print(path)


if __name__ == "__main__":
    main()
