"""A hook of MkDocs that adds Markdown files from outside docs/ to the site.

Links in the repository are relative, so they work on a repository host. In the site, such a file
has the path that it has in the repository: benchmarks/README.md stands as if it were
docs/benchmarks/README.md. This hook rewrites the links to these files, and those in them.
"""

from __future__ import annotations

import posixpath
import re
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[1]
OUTSIDE = ("benchmarks/README.md", "CHANGELOG.md")

_LINK = re.compile(r"(?<=\]\()(?!https?:)[^)\s#]+")


def move_links(markdown: str, path: str) -> str:
    """Return the text of the repository's file ``path``, with its links as the site needs them."""

    def move(link: re.Match[str]) -> str:
        target = posixpath.normpath(posixpath.join(posixpath.dirname(path), link[0]))
        return posixpath.relpath(_in_site(target), posixpath.dirname(_in_site(path)))

    return _LINK.sub(move, markdown)


def _in_site(path: str) -> str:
    return f"docs/{path}" if path in OUTSIDE else path


def on_files(files: Any, config: Any) -> Any:
    """Add the files to a MkDocs site."""
    from mkdocs.structure.files import File

    for path in OUTSIDE:
        files.append(File.generated(config, path, content=(ROOT / path).read_text("utf-8")))
    return files


# As mkdocs.plugins.event_priority: before the plugin of redirects, which may lead to these files.
on_files.mkdocs_priority = 1  # type: ignore[attr-defined]


def on_page_markdown(markdown: str, page: Any, **_: Any) -> str:
    """Rewrite a page's links. This runs before leaderboards.py, which rewrites its own."""
    path = page.file.src_uri
    return move_links(markdown, path if path in OUTSIDE else f"docs/{path}")
