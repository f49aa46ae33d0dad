"""The two READMEs begin with the installation and say the same; tests/docs runs their snippets."""

import re
from pathlib import Path

from pz_agents.sdk import check_agent, load_agent

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text("utf-8")
CHINESE = (ROOT / "README.zh.md").read_text("utf-8")


def code(page):
    fences = "".join(re.findall(r"```\w+\n(.*?)```", page, re.DOTALL))
    return [line.partition("#")[0].strip() for line in fences.splitlines()]


def test_the_first_screen_installs_runs_and_tests():
    screen = "\n".join(README.splitlines()[:24])
    for command in ("git clone", "make bench", "make test", ".venv/bin/activate", "pip install ."):
        assert command in screen


def test_the_make_targets_exist():
    targets = re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text("utf-8"), re.MULTILINE)
    assert set(re.findall(r"(?:^|`)make ([\w-]+)", README, re.MULTILINE)) <= set(targets)


def test_the_agent_is_an_agent(tmp_path):
    (snippet,) = re.findall(r"```python\n(.*?)```", README, re.DOTALL)
    path = tmp_path / "my_agent.py"
    path.write_text(snippet)
    check_agent(load_agent(f"{path}:agent"), "pz/NumberLine-v0")


def test_the_chinese_page_has_the_same_commands_links_and_percentages():
    assert code(CHINESE) == code(README)
    for pattern in (r"\]\((docs/[\w/-]+)", r"([\d.]+) ?%"):
        assert sorted(re.findall(pattern, CHINESE)) == sorted(re.findall(pattern, README))
