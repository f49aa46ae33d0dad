"""The viewer: which episodes a reference names, what is shown of them, and a page that is safe."""

from __future__ import annotations

import io
import json
import re
from dataclasses import replace

import numpy as np
import pytest
from rich.console import Console

from pz_agents.types import Sample, Step, Trajectory
from pz_bench import cell as cells
from pz_bench import report, store, view
from pz_bench.cli import main
from pz_bench.commands.view import render, select
from pz_bench.report.content.headline import headline
from pz_bench.store.inspect_log import is_listed, name_log, to_inspect
from pz_bench.view import failures
from pz_bench.view import page as view_page
from pz_envs.errors import ConfigError

COMMANDS = ("down", "up", "wait", "north", "south", "east", "west", "look")
NASTY = "look </script><script>alert(1)</script> & \u2028"


def trajectory(number, *, success, action=NASTY, notes=None, commands=None):
    sample = Sample(
        prompt_ids=np.array(list(b"<user>Go"), np.int32),
        token_ids=np.array([104, 105], np.int32),
        log_probs=np.array([-0.5, -np.inf], np.float32),
    )
    step = Step("A room.", action, 1.0, 1.0, True, False, sample, notes or {}, commands)
    return Trajectory(
        key=str(number),
        env_id="pz/Countdown-v0",
        env_seed=number,
        task_id=f"task/{number}",
        group_id="",
        attempt=0,
        steps=(step,),
        final_observation="The end.",
        reward=1.0,
        score=1.0,
        max_score=1.0,
        score_norm=1.0,
        success=success,
        terminated=True,
        truncated="",
        instruction="Make 3.",
    )


@pytest.fixture
def runs(tmp_path):
    spec = cells.CellSpec(algorithm="random", env="pz/Countdown-v0", episodes=2)
    folder = store.create_cell(tmp_path, spec, cells.identity(spec))
    log = store.EpisodeLog(folder)
    thought = "<think>up is best</think><action>up</action>"
    visits = {"visits": {"down": 2, "up": 6, "wait": 0}, "prior": {"up": 0.25, "down": 0.5}}
    first = trajectory(0, success=True, action=thought, notes=visits, commands=COMMANDS)
    log.append(store.record(0, first, lambda ids: "".join(map(chr, ids))))
    log.append(store.record(1, trajectory(1, success=False)))
    log.close()
    store.finish_cell(folder, "done")
    return tmp_path


def text_of(renderable):
    console = Console(width=100, record=True, file=io.StringIO())
    console.print(renderable)
    return console.export_text()


def identifier(runs):
    return store.cell_folders(runs)[0].name


def find(runs, reference, **options):
    (group,) = select(runs, reference, **options).groups
    return group.cells[0]


def test_the_first_letters_of_a_cell_are_enough(runs):
    assert len(find(runs, identifier(runs)[:5]).episodes) == 2
    shown = find(runs, f"{identifier(runs)[:5]}:1")
    assert [episode.episode for episode in shown.episodes] == [1]


def test_only_failed_episodes_are_kept(runs):
    cell = view.keep_failed(view.find(runs, identifier(runs)))
    assert [episode.episode for episode in cell.episodes] == [1]


def test_what_succeeded_can_be_left_out(runs):
    shown = find(runs, identifier(runs), failed_only=True)
    assert [episode.episode for episode in shown.episodes] == [1]


@pytest.mark.parametrize(
    ("reference", "message"),
    [
        ("zz", "No row, player or cell"),
        ("", "No row"),
        ("zz:1", "cell `zz`"),
        ("{id}:7", "episodes 0 to 1"),
    ],
)
def test_a_wrong_reference_is_explained(runs, reference, message):
    with pytest.raises(ConfigError, match=message):
        find(runs, reference.format(id=identifier(runs)))


def test_a_turn_shows_reasoning_action_tokens_and_visits(runs):
    text = text_of(view.turn_by_turn(find(runs, f"{identifier(runs)}:0")))
    for part in (
        "A room.",
        "thinks: up is best",
        "> up   reward +1, score 1, 2 tokens",
        "hi",
        "The end.",
    ):
        assert part in text
    assert "prior visits ▸ up 25 % █ 6 ████ down 50 % ██ 2 █ " in " ".join(text.split())


def test_commands_are_folded_until_they_are_asked_for(runs):
    shown = find(runs, f"{identifier(runs)}:0")
    folded, full = text_of(view.turn_by_turn(shown)), text_of(view.turn_by_turn(shown, full=True))
    assert "8 commands: down · up · wait · north · south · east … and 2 more" in folded
    assert "8 commands: down · up · wait · north · south · east · west · look" in full
    assert "commands:" not in text_of(view.turn_by_turn(find(runs, f"{identifier(runs)}:1")))


def test_json_has_every_turn_with_its_commands_in_full(runs):
    episodes = json.loads(view_page.to_json(find(runs, identifier(runs))))["episodes"]
    lists = [step["admissible_commands"] for each in episodes for step in each["steps"]]
    assert lists == [list(COMMANDS), None]


def test_tokens_are_kept_with_their_log_probs_and_minus_infinity_is_unknown(runs):
    step = store.read_episodes(store.cell_folders(runs)[0])[0].steps[0]
    assert step["pieces"] == ["h", "i"]
    assert step["log_probs"] == [-0.5, None]


def test_the_page_holds_every_episode_and_no_text_can_become_markup(runs):
    page = view_page.to_html(select(runs, identifier(runs)).groups)
    data = re.search(r'<script id="data" type="application/json">(.*?)</script>', page, re.DOTALL)
    found = json.loads(data[1])["groups"][0]["cells"]
    assert [episode["outcome"] for episode in found[0]["episodes"]] == ["success", "no success"]
    assert found[0]["episodes"][1]["steps"][0]["action"] == NASTY
    assert "alert(1)</script>" not in page
    assert not re.search(r"""(src|href)=["'](?!data:)""", page)


def test_the_command_shows_lists_compares_and_writes(runs, tmp_path, capsys):
    cell = identifier(runs)
    there = ["--runs", str(runs)]
    assert main(["view", cell, *there]) == 0
    assert "task/1" in capsys.readouterr().out
    assert main(["view", f"{cell}:0", *there, "--full"]) == 0
    assert "look" in capsys.readouterr().out
    assert main(["view", f"{cell}:0", f"{cell}:1", *there]) == 0
    assert capsys.readouterr().out.count("The end.") == 2
    assert main(["view", cell, "--json", *there]) == 0
    assert json.loads(capsys.readouterr().out)["id"] == cell
    assert main(["view", cell, "--html", str(tmp_path / "page.html"), *there]) == 0
    assert (tmp_path / "page.html").read_text().startswith("<!doctype html>")


def test_a_cell_becomes_a_log_of_inspect_ai(make_cell):
    cell = make_cell("random", "pz/Countdown-v0", [1, 0])
    turn = {"observation": "1 2: make 3", "action": "1+2", "score": 1.0}
    played = tuple(replace(item, task_id="task", steps=(turn,)) for item in cell.episodes)
    log = json.loads(to_inspect(replace(cell, episodes=played)))
    assert [(item["id"], item["epoch"]) for item in log["samples"]] == [("task", 1), ("task", 2)]
    assert [item["scores"]["success"]["value"] for item in log["samples"]] == [1.0, 0.0]
    assert log["samples"][0]["messages"][1] == {"role": "assistant", "content": "1+2"}
    assert log["results"]["scores"][0]["metrics"]["mean"]["value"] == 0.5
    untold = tuple(replace(item, score=7.0, max_score=0.0) for item in played)
    log = json.loads(to_inspect(replace(cell, episodes=untold)))
    assert log["samples"][0]["scores"] == {"score": {"value": 7.0}}


def test_an_episode_shows_its_instruction_and_the_prompt_as_the_model_saw_it(runs):
    cell = find(runs, "random:0")
    text = text_of(view.turn_by_turn(cell))
    assert (
        text.index("Make 3.") < text.index("prompt, as the model saw it") < text.index("<user>Go")
    )
    assert json.loads(view_page.to_json(cell))["episodes"][0]["steps"][0]["prompt"] == "<user>Go"


@pytest.fixture
def rows(tmp_path, make_cell):
    """A store with two labelled rows of two seeds; `Mine` also played NumberLine, and trained."""
    line, entries = "pz/NumberLine-v0", []
    wins = {
        ("./rank.py:RANK", "Mine", "pz/Countdown-v0"): ([1, 1, 0, 0], [1, 0, 0, 0]),
        ("random", "Ratio 1:2", "pz/Countdown-v0"): ([0, 0, 1, 0], [0, 0, 1, 0]),
        ("./rank.py:RANK", "Mine", line): ([1], [0]),
    }
    for (name, label, env), seeds in wins.items():
        for seed, values in enumerate(seeds):
            cell = make_cell(name, env, values, seed=seed)
            folder = store.create_cell(tmp_path, cell.spec, {"cell": cell.id})
            log = store.EpisodeLog(folder)
            for episode in cell.episodes:
                log.append(replace(episode, truncated="turns" if episode.episode == 3 else ""))
            log.close()
            store.finish_cell(folder, "done")
            entries.append(store.SuiteCell(folder.name, cell.spec, row_label=label))
    store.write_suite(tmp_path, store.Suite("s", "", tuple(entries)))
    rollout = {"step": 3, "task_id": "t", "kind": "base", "reward": 1.0, "advantage": 0.87}
    rollout |= {"prompt": "the prompt", "turns": [{"observation": "1 2", "reply": "1+2"}]}
    (tmp_path / entries[0].id / "train").mkdir()
    (tmp_path / entries[0].id / "train" / "rollouts.jsonl").write_text(json.dumps(rollout) + "\n")
    return tmp_path


def shown_text(runs, *names, env="Countdown", **options):
    return "".join(map(text_of, render([select(runs, n, env=env) for n in names], **options)))


@pytest.mark.parametrize("name", ["Mine", "rank.py:RANK"])
def test_a_row_is_named_as_for_compare_and_its_failures_are_counted(rows, name):
    text = shown_text(rows, name)
    assert "Won 3 of 8 episodes (3 × game over, no score; 2 × turn limit)." in text
    counts = re.findall(r"(task-\d) +(\d of 2)", text)
    assert counts == [("task-2", "2 of 2"), ("task-3", "2 of 2"), ("task-1", "1 of 2")]


def test_two_rows_list_the_tasks_that_only_one_solves(rows):
    ours, theirs = shown_text(rows, "Mine", "Ratio 1:2").split("Countdown: ")[1:]
    assert ours.startswith("Mine solves 1 of 4 shared tasks that Ratio 1:2 does not.")
    assert [re.findall(r"task-\d", part) for part in (ours, theirs)] == [["task-0"], ["task-2"]]


@pytest.mark.parametrize("options", [{}, {"full": True}, {"failed": True}])
def test_two_rows_list_episodes_only_on_request(rows, options):
    text = shown_text(rows, "Mine", "Ratio 1:2", **options)
    assert re.findall(r"Won \d of 8", text) == ["Won 3 of 8", "Won 2 of 8"]
    assert ("ending" in text) == bool(options)


def test_an_episode_of_a_row_needs_one_environment(rows):
    with pytest.raises(ConfigError, match="add --env: Countdown; NumberLine"):
        select(rows, "Mine:0")
    with pytest.raises(ConfigError, match="`Mine` played Countdown; NumberLine"):
        select(rows, "Mine:0", env="Zork1")
    assert find(rows, "rank.py:RANK:0", env="pz/NumberLine-v0").spec.seed == 0


def test_a_cell_that_an_edit_replaced_is_in_no_row(rows):
    current = find(rows, "Mine:0", env="NumberLine")
    store.create_cell(rows, current.spec, {"cell": "before the edit"})
    assert find(rows, "rank.py:RANK:0", env="NumberLine").id == current.id


def test_training_rollouts_have_rewards_and_advantages(rows):
    assert "reward +1, advantage +0.87" in shown_text(rows, "Mine", training=True)
    assert "the prompt" in shown_text(rows, "Mine", training=True, full=True)
    assert "No rollouts" in shown_text(rows, "random", training=True)


def test_an_error_is_an_ending_by_its_kind(make_cell):
    (episode,) = make_cell("random", "pz/Countdown-v0", [0]).episodes
    broken = [replace(episode, status="failed", error=f"KeyError: {n}\nat") for n in (1, 2)]
    partial = replace(episode, score=0.5)
    assert failures.count_endings([*broken, partial]) == [
        ("error: KeyError", 2),
        ("game over, partial score", 1),
    ]


def test_the_leaderboard_links_to_a_page_that_counts_all_episodes_and_holds_some(rows, monkeypatch):
    monkeypatch.setattr(report.episodes, "_PAGE_BYTES", 3 * 900)
    monkeypatch.setattr(report.episodes, "_FEWEST_BYTES", 1)
    board = report.load(rows, "s")
    assert "s-episodes.html#row=Mine&column=Countdown" in (
        cell.link for row in headline(board).rows for cell in row
    )
    page = report.episodes.sample_page(board, board.origin)
    groups = json.loads(re.search(r'type="application/json">(.*?)</script>', page)[1])["groups"]
    mine = next(group for group in groups if (group["row"], group["played"]) == ("Mine", 8))
    assert [episode["success"] for episode in mine["cells"][0]["episodes"]] == [True, False]
    assert "2 of the 8 episodes. All: pz-bench view Mine --suite s --env Countdown" in mine["note"]
    assert mine["rollouts"][0]["advantage"] == 0.87
    assert str(rows) not in page + report.as_json(board)


def test_a_column_is_chosen_by_the_heading_that_the_table_gives_it(tmp_path):
    for tries in (2, 3):
        spec = cells.CellSpec(
            algorithm="random", env="pz/Countdown-v0", env_kwargs={"tries": tries}
        )
        store.create_cell(tmp_path, spec, {"tries": tries})
    (group,) = select(tmp_path, "random", env="Countdown (tries=3)").groups
    assert group.cells[0].spec.env_kwargs == {"tries": 3}
    assert len(select(tmp_path, "random", env="pz/Countdown-v0").groups) == 2


def test_inspect_gets_its_header_and_no_epochs_for_unequal_repeats(make_cell):
    cell = make_cell("random", "pz/Countdown-v0", [1, 0, 1])
    played = tuple(replace(e, task_id=task) for e, task in zip(cell.episodes, "aba", strict=True))
    log = json.loads(to_inspect(replace(cell, episodes=played)))
    assert {"status", "eval", "plan", "stats"} <= log.keys()
    assert [sample["id"] for sample in log["samples"]] == ["a", "b", "a #2"]
    assert (log["eval"]["dataset"]["samples"], log["eval"]["config"]["epochs"]) == (3, 1)
    assert (is_listed(name_log(cell)), is_listed("log.json")) == (True, False)


def test_a_game_with_points_leads_with_its_score(make_cell):
    cell = make_cell("random", "pz/Zork1-v0", [0, 0, 0])
    points = zip(cell.episodes, (44.0, 49.0, 0.0), ("ok", "ok", "failed"), strict=True)
    episodes = tuple(
        replace(episode, score=score, max_score=350.0, task_id="zork1", status=status)
        for episode, score, status in points
    )
    cell = replace(cell, episodes=episodes)
    text = text_of(view.summary(view_page.Group("random", "Zork1", (cell,), episodes)))
    assert text.startswith("Mean score 31 of 350 in 3 episodes")
    assert "no success" not in text
    assert list(map(failures.headline, episodes)) == [
        "score 44 of 350",
        "score 49 of 350",
        "failed",
    ]
    assert json.loads(view_page.to_json(cell))["episodes"][0]["outcome"] == "no success"


def test_a_game_without_a_maximum_is_not_called_lost(make_cell):
    cell = make_cell("random", "CliffWalking-v1", [0])
    episode = replace(cell.episodes[0], score=1.0, max_score=0.0, scores_only=True)
    cell = replace(cell, episodes=(episode,))
    text = text_of(view.turn_by_turn(cell))
    assert "score 1 in 4 turns, game over." in text
    assert "no success" not in text
