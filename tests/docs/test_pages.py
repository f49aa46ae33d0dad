"""The site: what pages take from the program is what the program says, and links lead somewhere."""

from __future__ import annotations

import importlib.util
import os
import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from pz_agents.algorithms import ALGORITHMS, TRAINERS
from pz_agents.sdk import BUILT_IN
from pz_envs.catalog import families

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
PAGES = sorted(DOCS.rglob("*.md"))
OUTSIDE = runpy.run_path(str(ROOT / "tools" / "outside_pages.py"))
MANUAL = [*ROOT.glob("README*.md"), *(ROOT / name for name in OUTSIDE["OUTSIDE"]), *PAGES]
ENVIRONMENTS = DOCS / "reference" / "environments.md"
QUICK = ("countdown", "gymcards", "math", "sokoban")

_spec = importlib.util.spec_from_file_location("pages", ROOT / "tools" / "pages.py")
assert _spec is not None
assert _spec.loader is not None
pages = importlib.util.module_from_spec(_spec)
_spec.loader.exec_module(pages)


def prose(page: Path) -> str:
    return re.sub(r"^```.*?^```$", "", page.read_text("utf-8"), flags=re.MULTILINE | re.DOTALL)


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.+)$", prose(page), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in headings}


def section_of(family: str) -> str:
    sections = re.split(r"^(?=## )", ENVIRONMENTS.read_text("utf-8"), flags=re.MULTILINE)
    (section,) = (text for text in sections if f"<!-- family {family} -->" in text)
    return section


@pytest.mark.parametrize("family", families())
def test_the_reference_has_a_familys_ids_its_definitions_and_an_episode(family: str) -> None:
    text = section_of(family)
    assert pages.family(family) in text
    assert pages.arguments(family) in text
    assert "<!-- transcript pz/" in text
    assert all(f"`{row.id}`" in text for row in families()[family].rows)


@pytest.mark.parametrize("family", families())
def test_every_family_names_its_source(family: str) -> None:
    title = section_of(family).partition("\n")[0].removeprefix("## ")
    assert title in (DOCS / "environments.md").read_text("utf-8").partition("\n## Sources\n")[2]


@pytest.mark.parametrize("family", QUICK)
def test_a_transcript_is_what_the_environment_says_today(family: str) -> None:
    assert pages.filled(section_of(family)) == section_of(family), "run: python tools/pages.py"


@pytest.mark.parametrize("name", ["openenv:OpenEnv", "verifiers:Verifiers"])
def test_the_arguments_of_foreign_environments_are_those_of_the_code(name: str) -> None:
    assert pages.arguments(f"pz_envs.foreign.{name}") in ENVIRONMENTS.read_text("utf-8")


def test_a_table_of_arguments_has_the_default_of_the_id_and_one_sentence() -> None:
    assert '| `split="train"` |' in pages.arguments("alfworld")
    assert "| `max_number=99` | Largest generated number |" in pages.arguments("countdown")
    assert "`dataset=" not in pages.arguments("math")


def test_an_argument_without_a_description_is_an_error() -> None:
    with pytest.raises(ValueError, match="Fraction does not describe `numerator`"):
        pages.arguments("fractions:Fraction")


def test_every_page_is_in_the_navigation_once() -> None:
    text = (ROOT / "mkdocs.yml").read_text("utf-8")
    named = re.findall(r"[\w./-]+\.md", text.partition("nav:")[2])
    inside = (str(path.relative_to(DOCS)) for path in PAGES)
    assert sorted(named) == sorted([*inside, *OUTSIDE["OUTSIDE"]])


def test_the_manual_has_at_most_37_pages_beside_the_reference() -> None:
    manual = [page for page in PAGES if page.parent.name not in ("reference", "api")]
    assert len(manual) <= 37, "extend a page, or put look-up tables into docs/reference/"


def test_a_removed_page_redirects_to_a_page_and_a_heading() -> None:
    plugins = yaml.safe_load((ROOT / "mkdocs.yml").read_text("utf-8"))["plugins"]
    (redirects,) = (entry["redirects"] for entry in plugins if "redirects" in entry)
    for old, new in redirects["redirect_maps"].items():
        name, _, anchor = new.partition("#")
        target = (ROOT if name in OUTSIDE["OUTSIDE"] else DOCS) / name
        assert not (DOCS / old).exists(), old
        assert anchor in {"", *anchors(target)}, new


@pytest.mark.skipif(os.environ.get("PZ_DOCS") != "all", reason="minutes; make test-docs")
@pytest.mark.timeout(900)
def test_the_site_builds_without_a_warning_and_loads_nothing_from_elsewhere(tmp_path: Path) -> None:
    words = [sys.executable, "-m", "mkdocs", "build", "--strict", "--site-dir", str(tmp_path)]
    built = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, timeout=880)
    assert built.returncode == 0, built.stderr[-3000:]
    html = [path.read_text("utf-8") for path in tmp_path.rglob("*.html")]
    assert len(html) >= len(PAGES)
    assert "concepts.html#glossary" in (tmp_path / "glossary.html").read_text("utf-8")
    loaded = re.compile(
        r"<(?:script|img|iframe)[^>]*src=.?https?:|<link[^>]*stylesheet[^>]*https?:"
    )
    assert [text for text in html if loaded.search(text)] == []


def test_the_site_asks_no_other_machine_for_anything() -> None:
    settings = yaml.safe_load((ROOT / "mkdocs.yml").read_text("utf-8"))
    assert settings["theme"]["font"] is False
    assert "extra_javascript" not in settings
    assert "extra_css" not in settings
    for path in PAGES:
        assert not re.search(r"<(script|link|img)[^>]*https?://", path.read_text("utf-8"))


def test_every_algorithm_and_every_agent_is_described() -> None:
    text = "\n".join(path.read_text("utf-8") for path in PAGES)
    for name in (*ALGORITHMS, *TRAINERS, *BUILT_IN):
        assert f"`{name}`" in text, name


def test_the_messages_under_troubleshooting_are_those_of_the_code() -> None:
    files = (path for package in ROOT.glob("pz_*") for path in package.rglob("*.py"))
    source = "".join(path.read_text("utf-8") for path in files).replace("`", "")
    source = re.sub(r'"\n +f?"', "", source)
    table = prose(DOCS / "troubleshooting.md").split("\n## ")[1]
    messages = re.findall(r"^\| `(.+?)` \|", table, re.MULTILINE)
    assert len(messages) >= 10
    parts = (part.strip() for message in messages for part in re.split(r"\b[A-Z]+\b", message))
    assert [part for part in parts if part not in source] == []


def test_links_lead_to_files_and_headings() -> None:
    broken = []
    for page in MANUAL:
        for link in re.findall(r"\]\((?!https?:)([^)\s]+)\)", prose(page)):
            name, _, anchor = link.partition("#")
            target = page.parent / name if name else page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page.relative_to(ROOT)}: {link}")
    assert broken == []


def test_no_link_of_the_site_leads_out_of_it() -> None:
    for_site = runpy.run_path(str(ROOT / "tools" / "leaderboards.py"))["on_page_markdown"]
    outside = {DOCS / name: ROOT / name for name in OUTSIDE["OUTSIDE"]}
    for page, source in ({page: page for page in PAGES} | outside).items():
        text = OUTSIDE["move_links"](prose(source), source.relative_to(ROOT).as_posix())
        for link in re.findall(r"\]\((\.\./[^)\s#]+)", for_site(text)):
            assert (page.parent / link).resolve().is_relative_to(DOCS), f"{page.name}: {link}"


@pytest.mark.parametrize(
    ("path", "link", "in_site"),
    [
        ("docs/bench.md", "../benchmarks/README.md#speeds", "benchmarks/README.md#speeds"),
        ("docs/guides/agent.md", "../../CHANGELOG.md", "../CHANGELOG.md"),
        ("benchmarks/README.md", "../docs/bench.md#stores", "../bench.md#stores"),
        ("benchmarks/README.md", "#speeds", "#speeds"),
        ("CHANGELOG.md", "docs/bench.md", "bench.md"),
        ("CHANGELOG.md", "https://example.org/a", "https://example.org/a"),
    ],
)
def test_links_to_and_from_pages_outside_docs_hold_in_the_site(path, link, in_site) -> None:
    assert OUTSIDE["move_links"](f"[a]({link})", path) == f"[a]({in_site})"


def test_only_the_api_pages_need_the_site_to_be_read() -> None:
    raw = [page for page in PAGES if re.search(r"^::: ", page.read_text("utf-8"), re.MULTILINE)]
    assert {page.parent.name for page in raw} == {"api"}
