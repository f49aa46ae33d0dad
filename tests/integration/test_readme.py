"""The READMEs say what pz is, and agree with each other; tests/docs runs their snippets."""

import re
from pathlib import Path

from pz_envs import make_env

ROOT = Path(__file__).parents[2]
README = (ROOT / "README.md").read_text("utf-8")
CHINESE = (ROOT / "README.zh.md").read_text("utf-8")


def code(page):
    fences = "".join(re.findall(r"```\w+\n(.*?)```", page, re.DOTALL))
    return [line.partition("#")[0].strip() for line in fences.splitlines()]


def test_the_first_screen_says_what_pz_is_and_how_to_set_it_up():
    screen = README.partition("\n## ")[0]
    for name in ("Gymnasium", "PriorZero", "GRPO", "SDK", "pz_envs", "pz_agents", "pz_bench"):
        assert name in screen
    assert "## Limits\n\n- pz has not run on a GPU" in README
    install = "pip install -c constraints.txt '.[jericho,scienceworld,ray]'"
    for command in ("make bench", "make test", ".venv/bin/activate", install):
        assert command in screen


def test_the_readme_has_at_most_900_words_outside_its_code_and_tables():
    prose = re.sub(r"```.*?```|<!--.*?-->", "", README, flags=re.DOTALL)
    assert len(re.sub(r"^\|.*", "", prose, flags=re.MULTILINE).split()) <= 900


def test_the_make_targets_exist():
    rules = re.findall(r"^([\w -]+):", (ROOT / "Makefile").read_text("utf-8"), re.MULTILINE)
    targets = " ".join(rules).split()
    assert set(re.findall(r"(?:^|`)make ([\w-]+)", README, re.MULTILINE)) <= set(targets)


def test_the_tutorials_game_holds_tasks_out_and_can_be_won_within_its_turn_limit(tmp_path):
    tutorial = (ROOT / "docs" / "tutorial.md").read_text("utf-8")
    (game,) = re.findall(r"```python\n(.*?)```", tutorial, re.DOTALL)
    (tmp_path / "garden.py").write_text(game)
    name = f"{tmp_path / 'garden.py'}:Garden"
    train, test = make_env(name, purpose="train"), make_env(name, purpose="eval")
    assert set(train.tasks).isdisjoint(test.tasks)
    limit = int(re.search(r"max_turns = (\d+)", tutorial)[1])
    for seed in range(20):
        test.reset(seed=seed)
        down, right = (goal - start for start, goal in zip(test.player, test.goal, strict=True))
        walk = ["down"] * down + ["up"] * -down + ["right"] * right + ["left"] * -right
        assert len(walk) <= limit
        assert [test.step(command) for command in walk][-1][-1]["success"]


def test_the_chinese_page_has_the_same_commands_links_and_percentages():
    assert code(CHINESE) == code(README)
    for pattern in (r"\]\((docs/[\w/-]+)", r"([\d.]+) ?%"):
        assert sorted(re.findall(pattern, CHINESE)) == sorted(re.findall(pattern, README))
