"""`pz-bench view RUN`: trained runs are replayed, and the page is played in a real browser."""

import html
import io
import json
import re
from dataclasses import replace

import pytest
from browser import CHROMIUM, browse, noted
from PIL import Image
from tool_chats import PlannedModel, ask, calling, write_rows

from pz_agents.models.prices import Price
from pz_agents.sdk import load_agent
from pz_agents.training.run import settings_of, train
from pz_agents.training.spending import meter_run
from pz_bench import cli
from pz_bench.store.episodes import record
from pz_bench.view import page
from pz_bench.view.animation import to_gif
from pz_bench.view.thinking import NOTES, read_thinking
from tests.support.chat_prior import ChatPrior, small_run

LINE = "pz/NumberLine-v0"
MARKUP = "<img src=x onerror=alert(1)></script>"
SIZES = {"planner": {"steps": 4, "warm_start": "none"}, "unizero": {"preset": "smoke"}}

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("no_plots")]

PLAY = """
const look = (frame) => {
  const page = frame.contentDocument;
  const shown = () => page.querySelectorAll(".turn:not(.instruction, [hidden])");
  const all = (what) => [...shown()[0].querySelectorAll(what)].map((one) => one.innerText);
  const seen = {turns: shown().length, first: shown()[0].innerText, columns: all(".options b")};
  Object.assign(seen, {imagined: all(".imagined pre"), real: all(".real pre")});
  seen.overflow = page.documentElement.scrollWidth - frame.contentWindow.innerWidth;
  seen.images = page.images.length;
  page.querySelector(".play").click();
  seen.playing = page.querySelector(".play").textContent;
  return new Promise((done) => setTimeout(() => {
    seen.last = shown()[0].innerText;
    seen.ended = page.querySelector(".play").textContent;
    page.querySelector(".all").click();
    done({...seen, all: shown().length});
  }, 12000));
};
addEventListener("load", async () => {
  const frames = [...document.querySelectorAll("iframe")];
  document.title = JSON.stringify(await Promise.all(frames.map(look)));
});
"""


def multiply(a: int, b: int) -> int:
    """Multiply two numbers.

    Args:
        a: The first.
        b: The second.
    """
    return a * b


def play(folder, text):
    """Return what a phone and a desk show of the page, before and after a click on Play."""
    if CHROMIUM is None:
        pytest.skip("no chromium on this machine")
    frames = "".join(
        f'<iframe srcdoc="{html.escape(text)}" style="width:{width}px;height:800px"></iframe>'
        for width in (390, 1200)
    )
    views = noted(browse(folder, f"<!doctype html><title>[]</title><body>{frames}</body>", PLAY))
    assert len(views) == 2
    for seen in views:
        assert (seen["turns"], seen["playing"], seen["ended"]) == (1, "Pause", "Play")
        assert seen["last"].startswith("end")
        assert seen["all"] > 1
        assert seen["overflow"] <= 0
        assert seen["images"] == 0
    return views


def replay(method, folder, capsys):
    values = {"algorithm": method, "env": LINE, "max_turns": 6, "verdict_episodes": 0}
    train(settings_of(values | SIZES[method]), folder / "run")
    assert cli.main(["view", str(folder / "run"), "-n", "2", "--runs", str(folder / "store")]) == 0
    assert "replay.html" in capsys.readouterr().out
    assert not (folder / "store").exists()
    return (folder / "run" / "replay.html").read_text("utf-8")


def test_the_planner_shows_values_its_plan_and_the_imagined_state(tmp_path, capsys):
    for seen in play(tmp_path, replay("planner", tmp_path, capsys)):
        assert "plan: " in seen["first"]
        assert len(seen["imagined"]) == len(seen["real"]) == 1
        assert seen["columns"] == ["prior", "value"]


def test_unizero_shows_visits_and_values(tmp_path, capsys):
    for seen in play(tmp_path, replay("unizero", tmp_path, capsys)):
        assert seen["columns"] == ["prior", "visits", "value"]
        assert "best line, as imagined: " in seen["first"]


def test_priorzero_shows_each_part_and_what_the_replay_has_cost(tmp_path, capsys):
    run, words = tmp_path / "run", ["-n", "1", "--max-usd", "5", "--runs", str(tmp_path / "store")]
    with ChatPrior(lambda body: f"{MARKUP}\n1. +\n2. jump") as server:
        values = small_run(server.spec, steps=1, max_turns=1, turns_per_step=2)
        values["language"]["propose"] = "always"
        with meter_run(run, prices={"*": Price(read=2, write=8)}):
            train(settings_of(values), run)
        before = len(server.seen)
        assert cli.main(["view", str(run), "--set", "max_turns=6", *words]) == 0
        requests = len(server.seen) - before
    printed = capsys.readouterr()
    assert requests > 0
    assert "may send requests to openai:" in printed.err
    assert re.search(rf"API total: \$0\.\d+ for {requests} requests", printed.err)
    for seen in play(tmp_path, (run / "replay.html").read_text("utf-8")):
        assert seen["columns"] == ["language model", "policy", "mixed prior", "visits", "value"]
        assert MARKUP in seen["first"]
        assert "proposed: + jump" in " ".join(seen["first"].split())


def test_a_language_model_shows_reasoning_and_tool_calls_as_text(tmp_path, make_cell):
    replies = [calling(("multiply", {"a": 6, "b": 7})), f"<think>so {MARKUP}</think>42"]
    agent = load_agent("tools", model=PlannedModel(replies), kwargs={"tools": [multiply]})
    rows = write_rows(tmp_path / "rows.jsonl", [{"question": f"6 * 7 {MARKUP}", "answer": "42"}])
    cell = replace(make_cell("tools", LINE, [1]), episodes=(record(0, ask(agent, rows)[0]),))
    text = page.to_html([page.Group("tools", "Questions", (cell,), cell.episodes)], replay=True)
    for seen in play(tmp_path, text):
        assert f"multiply({json.dumps({'a': 6, 'b': 7})})" in seen["first"]
        assert f"so {MARKUP}" in seen["first"]


def test_an_animation_has_a_frame_for_each_turn(make_cell):
    notes = {"values": {"up": 1.0, "down": -1.0}, "plan": ["up"], "imagined": "word " * 900}
    steps = tuple({"observation": f"room {n}", "action": "up", "notes": notes} for n in range(3))
    cell = make_cell("planner", LINE, [1])
    cell = replace(cell, episodes=(replace(cell.episodes[0], steps=steps),))
    assert Image.open(io.BytesIO(to_gif([cell]))).n_frames == 3


def test_the_played_command_is_shown_however_low_its_value():
    values = {f"go {n}": float(n) for n in range(-5, 15)}
    thinking = read_thinking({"values": values, "imagined": "a  door ."}, "go -5", "A door.")
    assert [option.command for option in thinking.options][-2:] == ["go 7", "go -5"]
    assert (thinking.options[0].bar, thinking.options[-1].bar) == (1, 0)
    assert thinking.is_foreseen


def test_the_language_models_favourite_is_shown_without_a_visit():
    notes = {"visits": {f"go {n}": 20 - n for n in range(12)}, "llm_prior": {"sing": 0.9}}
    last = read_thinking(notes, "go 0", "").options[-1]
    assert (last.command, [figure.text for figure in last.figures]) == ("sing", ["90 %", "0"])


@pytest.mark.parametrize("odd", [3, None, {"up": "high"}, {"up": float("nan")}])
def test_notes_of_another_shape_are_passed_over(odd):
    thinking = read_thinking(dict.fromkeys(NOTES, odd), "up", "")
    assert (thinking.options, thinking.plan, thinking.imagined) == ([], [], "")


def test_an_agent_is_refused_without_a_run(tmp_path, capsys):
    assert cli.main(["view", "grpo", "-a", "random", "--runs", str(tmp_path)]) == 2
    assert "run's folder" in capsys.readouterr().err


def test_replay_has_the_runs_seed_and_equal_episodes_once(tmp_path, capsys):
    game, run = "tests.agents.go_explore.test_exploring_rules:Road", str(tmp_path / "run")
    values = {"algorithm": "go-explore", "env": game, "seed": 4711, "max_turns": 3, "steps": 1}
    train(settings_of(values | {"turns_per_step": 6, "verdict_episodes": 0}), tmp_path / "run")
    assert cli.main(["view", run, "-e", game, "-n", "3"]) == 0
    printed = " ".join(capsys.readouterr().out.split())
    assert "seed 4711" in printed
    assert "in 3 episodes" in printed
    assert "Same commands and scores as episode 0: 1, 2." in printed
    assert (tmp_path / "run/replay.html").read_text("utf-8").count('"headline"') == 1
    assert cli.main(["view", run, "-e", game, "-n", "3", "--json"]) == 0
    assert capsys.readouterr().out.count('"ending"') == 3


def test_fresh_cell_asks_its_served_prior_again(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    asked = []
    with ChatPrior(lambda body: asked.append(body) or "1. +\n2. -") as server:
        train(settings_of(small_run(server.spec, steps=1, turns_per_step=6)), tmp_path / "run")
        command = ["run", "-a", "./run", "-n", "1"]
        assert cli.main(command) == 0
        asked.clear()
        assert cli.main([*command, "--fresh", "all"]) == 0
    assert asked


@pytest.mark.parametrize(
    ("imagined", "real", "shown"),
    [
        ("#@ \n#$.\nmoves: 2", "# # #\n# @ .\nMoves: 1", "# @  \n# $ .\nmoves: 2"),
        ("#@ #\n#$.#", "#  #\n#@$#", "#@ #\n#$.#"),
        ("2 16 4", "   2  16   4", "   2  16   4"),
    ],
)
def test_imagined_board_has_the_real_spacing(imagined, real, shown):
    assert read_thinking({"imagined": imagined}, "up", real).imagined == shown
