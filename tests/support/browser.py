"""Opens a page in headless Chromium, without a network."""

import contextlib
import html as html_text
import json
import os
import re
import select
import shutil
import subprocess

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("chrome")


def _command(folder):
    words = [CHROMIUM, "--headless=new", "--no-sandbox", "--disable-gpu", "--hide-scrollbars"]
    words += ["--disable-dev-shm-usage", "--no-first-run", "--host-resolver-rules=MAP * ~NOTFOUND"]
    words += ["--disable-background-networking", "--disable-component-update", "--disable-sync"]
    words += ["--disable-quic"]
    return [*words, f"--user-data-dir={folder / 'profile'}"]


def browse(folder, page, script="", *options):
    """Open ``page`` in a fresh browser that reaches nothing; returns the document afterwards."""
    path = folder / "page.html"
    head, end = page.rsplit("</body>", 1)
    path.write_text(f"{head}<script>{{{script}}}</script></body>{end}", "utf-8")
    words = [
        *_command(folder),
        "--virtual-time-budget=20000",
        *options,
        "--dump-dom",
        path.as_uri(),
    ]
    done = subprocess.run(words, capture_output=True, timeout=180, check=True)
    return done.stdout.decode("utf-8")


def noted(document):
    """Return what the script wrote into the title."""
    return json.loads(html_text.unescape(re.search(r"<title>(.*?)</title>", document)[1]))


class Tab:
    """A tab that stays open, driven by the DevTools protocol through the browser's pipes."""

    def __init__(self, process):
        self._process, self._unread, self._number, self._session = process, b"", 0, {}
        target = self.send("Target.createTarget", url="about:blank")
        self._session = self.send("Target.attachToTarget", flatten=True, **target)

    def send(self, method, **params):
        """Return a command's result; it is empty if the page was just reloading."""
        self._number += 1
        message = {"id": self._number, "method": method, "params": params, **self._session}
        os.write(self._process.stdin.fileno(), json.dumps(message).encode() + b"\0")
        return self._read("id", self._number).get("result", {})

    def run(self, script):
        """Return the value of a script."""
        return self.send("Runtime.evaluate", expression=script).get("result", {}).get("value")

    def text(self, selector):
        """Return the text of the first such element; empty without one."""
        return self.run(f"document.querySelector({json.dumps(selector)})?.textContent") or ""

    def skip(self, seconds):
        """Let so much time pass for the page, at once."""
        self.send("Emulation.setVirtualTimePolicy", policy="advance", budget=1000 * seconds)
        self._read("method", "Emulation.virtualTimeBudgetExpired")

    def _read(self, key, value):
        while True:
            while b"\0" not in self._unread:
                assert select.select([self._process.stdout], [], [], 180)[0], "no answer"
                more = os.read(self._process.stdout.fileno(), 65536)
                assert more, "the browser ended"
                self._unread += more
            text, _, self._unread = self._unread.partition(b"\0")
            if (message := json.loads(text)).get(key) == value:
                return message


@contextlib.contextmanager
def open_tab(folder):
    """Yield a tab of a fresh browser that reaches nothing."""
    shell = ["sh", "-c", 'exec "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh"]
    words = [*shell, *_command(folder), "--remote-debugging-pipe"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            yield Tab(process)
        finally:
            process.terminate()
