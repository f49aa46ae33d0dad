"""The leaderboard and the episode viewer in a real browser, headless, without a network.

The test adds one script to a copy of a page, which clicks as a person would and writes into the
title what it saw, among it every address that the page asked for.
"""

from __future__ import annotations

import html as html_text
import re
from dataclasses import replace

import pytest
from browser import CHROMIUM, browse, noted

from pz_bench import report
from pz_bench.view import page as view_page

COUNTDOWN, DETECTIVE = "pz/Countdown-v0", "pz/Detective-v0"

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(CHROMIUM is None, reason="no chromium on this machine"),
]


@pytest.fixture
def board(make_cell):
    values = {"one.py:One": 0.5, "two.py:Two": 0.9, "three.py:Three": 0.1, "random": 0.0}
    return report.build(
        [
            make_cell(name, env, [value, value / 2], seed=seed, most=10)
            for name, value in values.items()
            for env in (COUNTDOWN, DETECTIVE)
            for seed in (0, 1)
        ],
        "small",
        "A small suite",
    )


@pytest.fixture
def episodes(make_cell):
    def step(text, command, commands):
        return {
            "admissible_commands": commands,
            "observation": f"You see {text}.",
            "action": f"<think>because of {text}</think><action>{command}</action>",
            "reward": 1.0,
            "score": 1.0,
            "valid": True,
            "format_error": False,
            "tokens": 2,
            "pieces": ["take", " it"],
            "log_probs": [-0.1, -3.0],
            "notes": {"visits": {"look": 2, "take it": 8}, "prior": {"take it": 0.25, "look": 0.5}},
        }

    def shown(name, outcome, text):
        cell = make_cell(name, DETECTIVE, [outcome])
        episode = cell.episodes[0]
        first = step(text, "take it", ["look", "take it", "wait"])
        second = step(f"{text} again", "dance", [[0, 2], "drop it"])
        object.__setattr__(episode, "steps", (first, second))
        first["prompt"], second["prompt"] = ["Rules.\n", "Go."], [[0, 1], "Again."]
        object.__setattr__(episode, "instruction", "Find the exit.")
        rollout = {"step": 3, "task_id": "t", "kind": "base", "reward": 1, "advantage": -0.5}
        rollout |= {"turns": [{"observation": "Dark.", "reply": "wait"}]}
        cells = (replace(cell, id=f"{name}-id"),)
        return view_page.Group(name, "Detective", cells, cell.episodes, (rollout,))

    return [shown("expert", 1.0, "a lamp"), shown("random", 0.0, "a sword")]


def test_a_click_on_a_head_sorts_the_table_and_nothing_leaves_the_machine(tmp_path, board):
    script = """
    const table = document.querySelector("table");
    const labels = () => [...table.tBodies[0].rows].map(row => row.cells[1].textContent.trim());
    const seen = [labels()];
    for (const click of [4, 4]) {
      table.tHead.rows[0].cells[click].querySelector("button").click();
      seen.push(labels());
    }
    seen.push(performance.getEntriesByType("resource").map(entry => entry.name));
    document.title = JSON.stringify(seen);
    """
    _, first, second, asked = noted(browse(tmp_path, report.to_html(board), script))
    assert asked == []
    values = {row.name: row.score(board.environments[1].name).value for row in board.rows}
    assert len(set(values.values())) == 4
    assert [values[label] for label in first] == sorted(values.values(), reverse=True)
    assert [values[label] for label in second] == sorted(values.values())


def test_an_episode_opens_a_second_one_beside_it_and_a_filter_hides(tmp_path, episodes):
    script = """
    const buttons = () => [...document.querySelectorAll("#list button[data-episode]")];
    const text = () => document.getElementById("panes").innerText;
    const seen = [document.querySelectorAll("#panes > section").length];
    buttons()[1].click();
    seen.push(text());
    buttons()[0].dispatchEvent(new MouseEvent("click", {bubbles: true, shiftKey: true}));
    seen.push(document.querySelectorAll("#panes > section").length, text());
    const filter = document.getElementById("filter");
    filter.value = "no success";
    filter.dispatchEvent(new Event("change"));
    seen.push(buttons().map(button => button.dataset.episode));
    document.querySelector("#panes .reasoning").open = true;
    seen.push(text());
    seen.push(performance.getEntriesByType("resource").map(entry => entry.name));
    document.title = JSON.stringify(seen);
    """
    at_first, alone, panes, both, left, opened, asked = noted(
        browse(tmp_path, view_page.to_html(episodes), script)
    )
    assert asked == []
    assert at_first == 2, "a page made of two episodes shows both"
    assert "a sword" in alone
    assert "a lamp" not in alone
    assert panes == 2
    assert "a lamp" in both
    assert "because of" not in both
    assert left == ["random-id:0"]
    assert "because of" in opened


def test_commands_unfold_and_visits_are_bars_with_the_chosen_one_marked(tmp_path, episodes):
    script = """
    const turns = [...document.querySelectorAll("#panes .turn:not(.instruction)")];
    const texts = (turn, what) => [...turn.querySelectorAll(what)].map((one) => one.textContent);
    const seen = [turns[0].innerText];
    turns[0].querySelector("details").open = true;
    seen.push(turns[0].innerText);
    for (const turn of turns.slice(0, 2)) {
      seen.push(texts(turn, "summary")[0], texts(turn, ".commands span"));
      seen.push(texts(turn, ".commands .chosen"));
    }
    seen.push(texts(turns[0], ".options span"), texts(turns[0], ".options .chosen"));
    const bars = [...turns[0].querySelectorAll(".figure:nth-child(3n) .bar")];
    seen.push(bars.map((bar) => bar.getBoundingClientRect().width));
    document.title = JSON.stringify(seen);
    """
    folded, unfolded, *rest = noted(browse(tmp_path, view_page.to_html(episodes), script))
    assert "wait" not in folded
    assert "wait" in unfolded
    assert rest[:3] == ["3 admissible commands", ["look", "take it", "wait"], ["take it"]]
    outside = "3 admissible commands, the action is not among them"
    assert rest[3:6] == [outside, ["look", "take it", "drop it"], []]
    assert rest[6] == ["", "take it", "25 %", "8", "look", "50 %", "2"]
    assert rest[7] == ["take it"]
    assert rest[8][0] == pytest.approx(4 * rest[8][1], rel=0.01)


def test_the_viewer_says_why_episodes_failed_and_what_the_model_was_asked(tmp_path, episodes):
    script = """
    const text = (what) => document.querySelector(what).textContent;
    const seen = [text("#why .contrast"), text("#panes .instruction")];
    seen.push(document.querySelectorAll("#panes .prompt pre")[1].textContent);
    document.querySelector("#list [data-step]").click();
    seen.push(text("#panes .rollout"));
    location.hash = "row=random&column=Detective";
    dispatchEvent(new Event("hashchange"));
    document.title = JSON.stringify([...seen, text("#why .failures")]);
    """
    contrast, instruction, prompt, rollout, failed = noted(
        browse(tmp_path, view_page.to_html(episodes), script)
    )
    assert "expert solves, random does not: 1task-01 of 1 against 0 of 1" in contrast
    assert (instruction, prompt) == ("instructionFind the exit.", "Rules.\nAgain.")
    assert rollout.startswith("reward +1 · advantage -0.5")
    assert failed.startswith("random on Detective: won 0 of 1 episodes")
    assert "game over, no score1" in failed


@pytest.mark.parametrize("dark", [False, True])
@pytest.mark.parametrize("width", [390, 1200])
def test_pages_fit_a_phone_and_a_desk_in_light_and_dark(tmp_path, board, episodes, width, dark):
    script = """
    const frame = document.querySelector("iframe");
    const look = () => {
      const page = frame.contentDocument, inside = frame.contentWindow;
      document.title = JSON.stringify([page.documentElement.scrollWidth, inside.innerWidth,
        inside.matchMedia("(prefers-color-scheme: dark)").matches,
        inside.getComputedStyle(page.body).backgroundColor]);
    };
    if (frame.contentDocument.readyState === "complete") look();
    frame.addEventListener("load", look);
    """
    style = f"width:{width}px;height:800px;border:0"
    for page in (report.to_html(board), view_page.to_html(episodes)):
        inner = html_text.escape(page)
        shell = f'<title>[]</title><body><iframe srcdoc="{inner}" style="{style}"></iframe></body>'
        mode = ["--blink-settings=preferredColorScheme=0"] if dark else []
        document = browse(tmp_path, f"<!doctype html>{shell}", script, *mode)
        wide, inside, is_dark, colour = noted(document)
        assert inside == width
        assert wide <= width
        assert is_dark is dark
        red = int(re.findall(r"\d+", colour)[0])
        assert (red < 60) is dark
