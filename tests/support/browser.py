"""Opens a page in headless Chromium, without a network."""

import html as html_text
import json
import re
import shutil
import subprocess

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("chrome")


def browse(folder, page, script="", *options):
    """Open ``page`` in a fresh browser that reaches nothing; returns the document afterwards."""
    path = folder / "page.html"
    head, end = page.rsplit("</body>", 1)
    path.write_text(f"{head}<script>{{{script}}}</script></body>{end}", "utf-8")
    words = [CHROMIUM, "--headless=new", "--no-sandbox", "--disable-gpu", "--hide-scrollbars"]
    words += ["--disable-dev-shm-usage", "--no-first-run", "--host-resolver-rules=MAP * ~NOTFOUND"]
    words += [f"--user-data-dir={folder / 'profile'}", "--virtual-time-budget=20000"]
    words += [*options, "--dump-dom", path.as_uri()]
    done = subprocess.run(words, capture_output=True, timeout=180, check=True)
    return done.stdout.decode("utf-8")


def noted(document):
    """Return what the script wrote into the title."""
    return json.loads(html_text.unescape(re.search(r"<title>(.*?)</title>", document)[1]))
