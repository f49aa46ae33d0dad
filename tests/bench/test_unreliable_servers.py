"""A perfect model behind a server that misbehaves: its row has 100, or says why it is in doubt."""

import csv
import json
import random
import shutil
from dataclasses import replace

import pytest
from old_cells import store_old_cell

from pz_agents.data import QUESTIONS_ENV
from pz_bench import report, store
from pz_bench.cell import CellSpec, identity
from pz_bench.layout import PublishedRow
from pz_bench.protocol.schema import Game, Reference
from pz_bench.report.prose.findings import opening
from pz_bench.report.prose.protocol import paragraph
from pz_bench.report.render.data_files import as_csv
from pz_bench.runner.cell_process import measure
from pz_bench.view.requests import describe_requests
from pz_envs import catalog
from tests.support import passwords
from tests.support.unreliable_server import HARMFUL, HARMLESS, UnreliableServer

PLAYERS = ("agent", "protocol", "program", "judge")
TRANSCRIPT = "{{ opening }}\n{% for past in history[1:] %}{{ past.observation }}\n{% endfor %}"
PROMPT = {"conversation": False, "user": TRANSCRIPT + "{{ observation }}", "stop": ["\n"]}


@pytest.fixture
def play(tmp_path, monkeypatch):
    """Return a function that measures one cell in this process, and builds its leaderboard."""
    monkeypatch.setattr("pz_agents.models.openai.connection._SHORTEST_PAUSE", 0.0)
    mine, rows = shutil.copy(passwords.__file__, tmp_path), tmp_path / "rows.jsonl"
    rows.write_text("\n".join(map(json.dumps, passwords.write_questions(4))))

    def play(player, faults, seed=0, options="", rate=0.15):
        with UnreliableServer(faults, seed, rate) as server, UnreliableServer(()) as sound:
            game = {
                "env": f"{mine}:Halls",
                "agent_kwargs": {"temperature": 0, "max_new_tokens": 99},
            }
            asked = {"env": QUESTIONS_ENV, "env_kwargs": {"path": str(rows), "split": "all"}}
            judged = {"model": sound.spec, "agent_kwargs": {"models": {"judge": server.spec}}}
            settings = {
                "agent": {"algorithm": "zeroshot", **game},
                "protocol": {"algorithm": "templated", "protocol": {"prompt": PROMPT}, **game},
                "program": {"algorithm": f"{mine}:solve", **asked},
                "judge": {"algorithm": f"{mine}:solve_and_judge", **asked, **judged},
            }[player]
            spec = CellSpec(**{"model": server.spec + options, "episodes": 4, **settings})
            measure(folder := store.create_cell(tmp_path / "runs", spec, identity(spec)))
        cell = store.read_result(folder)
        return cell, build(cell, is_protocol=player == "protocol")

    return play


def build(cell, *, is_protocol):
    if not is_protocol:
        return report.build([cell], "s")
    name, settings = catalog.find(cell.spec.env).title, cell.spec.model_dump(mode="json")
    game = Game(name=name, group=name, env=cell.spec.env, seeds=1, files=(), settings=settings)
    reference = Reference(source="A paper", measure="success", games=(game,))
    theirs = PublishedRow(system="theirs", source="Table 1", scores={"Overall": 40})
    return report.build([cell], "s", published=[theirs], reference=reference)


def choose_faults(seed):
    """Return the fault whose turn it is, and a random third of the harmless others."""
    faults, rng = (*HARMFUL, *HARMLESS), random.Random(seed)
    return {faults[seed % len(faults)], *(fault for fault in HARMLESS if rng.random() < 0.3)}


@pytest.mark.sweep_all_but(*(f"{n}-{PLAYERS[n % 4]}" for n in range(13)))
@pytest.mark.parametrize("player", PLAYERS)
@pytest.mark.parametrize("seed", range(39))
def test_a_perfect_model_scores_100_or_its_row_says_why_not(play, player, seed):
    faults = choose_faults(seed)
    cell, board = play(player, faults, seed)
    ((score,),) = (row.scores for row in board.rows)
    page = report.to_markdown(board)
    if score.failures:
        assert faults & {"long_outage", "short_outage", "cancelled", "filter", "spent_tokens"}
        assert (score.status, "failed" in score.reason) == ("unranked", True)
        assert not (board.standings and board.standings.tables)
        assert {episode.failure for episode in cell.episodes} <= {
            *("", "no_reply", "filtered", "second_model")
        }
    if score.value not in (1, None):
        assert faults & set(HARMFUL)
        assert score.doubts
        assert (score.reason or score.doubts[0]) in page
    else:
        assert not score.doubts


@pytest.mark.sweep_all_but("agent", "judge")
@pytest.mark.parametrize("player", PLAYERS)
def test_a_server_that_cuts_prompts_is_named_with_its_context_beside_the_score(play, player):
    cell, board = play(player, {"cut_prompt"})
    packed = replace(cell, episodes=tuple(map(store.without_transcript, cell.episodes)))
    for shown in (board, build(packed, is_protocol=player == "protocol")):
        assert "context of 500 tokens in 4 of 4 episodes" in report.to_markdown(shown)
    assert "?context=500" in " ".join(cell.warnings)


@pytest.mark.parametrize(
    ("faults", "options", "temperature", "change"),
    [
        ({"own_temperature"}, "", "left to the agent or its server", "temperature left out"),
        ((), "&leave_out=top_p,seed", "0", "top_p left out"),
        ((), '&extra_body={"temperature":0.6}', "0.6", "temperature=0.6"),
        ((), '&extra_body={"max_completion_tokens":50}', "0", "max_tokens=50"),
        ({"commentary"}, "&reasoning_effort=low", "0", "reasoning_effort=low"),
    ],
)
def test_the_page_states_what_was_sent(play, faults, options, temperature, change):
    cell, board = play("protocol", faults, options=options)
    assert f"Temperature: {temperature}." in paragraph(board)
    assert f"Changes to requests: {change}." in paragraph(board)
    assert opening(board)[1].endswith(f"played with {change}.")
    *_, overall = csv.DictReader(as_csv(board).splitlines())
    assert (overall["value"], overall["reason"]) == ("1.0", change)
    assert "0.01" not in " ".join(cell.warnings)


def test_a_sound_server_leaves_no_mark_and_a_small_record_of_each_request(play):
    cell, board = play("protocol", {"thought"})
    assert (len(opening(board)), cell.warnings, "changes" in cell.play) == (1, (), False)
    notes = cell.episodes[0].steps[0]["notes"]
    assert len(json.dumps(notes["request_log"])) < 400
    ((title, text),) = describe_requests(notes)
    assert title == "request 1: /chat/completions, to the policy"
    assert all(words in text for words in ("temperature=0.0", "ended by stop", "of thought"))


def test_a_judge_without_a_verdict_fails_the_episode_and_is_no_score(play):
    cell, board = play("judge", {"spent_tokens"}, rate=0.5)
    assert {episode.failure for episode in cell.episodes} == {"", "second_model"}
    assert board.rows[0].scores[0].value == 1
    assert "second model `judge` has no answer: it was cut" in " ".join(cell.warnings)


@pytest.mark.parametrize(
    ("counts", "words"),
    [
        ({"invalid": 4}, "100 % of its replies were invalid"),
        ({"cut_replies": 4}, "100 % of its replies were cut"),
        ({"flaws": {"empty_replies": 4}}, "100 % of its replies were empty"),
        ({"cut_replies": 2, "flaws": {"empty_replies": 2}}, "replies were cut or empty"),
        ({"invalid": 3, "cut_replies": 3}, ""),
    ],
)
def test_a_row_with_hardly_a_usable_reply_says_so_where_it_is_placed(make_cell, counts, words):
    good, bad = (
        make_cell("templated", "pz/NumberLine-v0", [value] * 20, model=f"openai:{name}@http://h/v1")
        for name, value in (("good", 1), ("bad", 0))
    )
    bad = replace(bad, episodes=tuple(replace(e, replies=4, **counts) for e in bad.episodes))
    placed = build(bad, is_protocol=True)
    *_, overall = csv.DictReader(as_csv(placed).splitlines())
    assert (overall["rank"], overall["status"]) == (("", "unranked") if words else ("2", "ranked"))
    assert ("place 2 of 2" in opening(placed)[0]) == (not words)
    for board in (placed, report.build([good, bad], "s")):
        top = report.to_markdown(board).partition("<details>")[0]
        assert (words in top, "of its replies were" in top) == (True, bool(words))


@pytest.mark.parametrize(
    ("options", "facts", "name"),
    [
        ("?api=responses", {}, "commentary"),
        ("", {"error": "TooLongError: status 504", "failure": "no_reply"}, "passing-failure"),
        ("", {}, None),
    ],
)
def test_a_cell_of_0_6_that_its_server_may_have_spoilt_is_outdated(
    make_cell, options, facts, name, tmp_path
):
    cell = make_cell("zeroshot", "pz/NumberLine-v0", [1], model=f"openai:m@http://h{options}")
    if "error" in facts:
        facts = {"episodes": (replace(cell.episodes[0], **facts),)}
    for release, parts in (("0.6.0", ("agent",) * bool(name)), ("0.7.0", ())):
        store_old_cell(tmp_path, replace(cell, release=release, **facts), 6)
        assert store.read_cell(tmp_path).outdated == parts
