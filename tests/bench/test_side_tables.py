"""Tables beside the main ones: published figures, families, samples, splits, rewards."""

from __future__ import annotations

import json
import re
import runpy
from dataclasses import replace
from pathlib import Path

from pz_bench import report
from pz_bench.anchors import load_sources
from pz_bench.report.content import tables
from pz_bench.report.content.published import published_figures
from pz_envs import catalog

COUNTDOWN, ZORK, DETECTIVE = "pz/Countdown-v0", "pz/Zork1-v0", "pz/Detective-v0"


def row_of(board, label):
    return next(row for row in board.rows if row.label == label)


def test_published_figures_are_of_environments_of_the_table_and_have_no_rank(make_cell):
    fixed = {"fixed_seed": True}
    made = [make_cell("random", env, [0, 0.1], env_kwargs=fixed) for env in (ZORK, DETECTIVE)]
    board = report.build([*made, make_cell("random", COUNTDOWN, [0, 0.1])], "suite")
    detective = next(each for each in board.environments if each.id == DETECTIVE)
    table = tables.published(board, detective)
    rows = {row[1].text: [cell.text for cell in row] for row in table.rows}
    assert rows["DRRN"] == ["published", "DRRN", "54.9", "197.8 of 360 points", "jericho"]
    assert "gpt-4.1" not in rows  # TALES counts the best of several lives
    assert not {each.label for each in board.rows} & set(rows)
    assert {each.environment for each in board.published} == {
        f"{game} (fixed_seed=true)" for game in (DETECTIVE, ZORK)
    }
    assert re.search("197.8 of 360 points.*arXiv:1909.05398", report.to_html(board), re.DOTALL)


def test_every_published_figure_names_an_environment_a_source_and_a_share():
    names = {
        *(row.id for row in catalog.rows()),
        "pz/ALFWorld-v0 (split=valid_unseen)",
    }
    found = published_figures(sorted(names))
    known = {source["key"] for source in load_sources()}
    assert len(found) > 500
    # One model had 102 % of the points in Sherlock.
    assert all(-0.5 <= (each.value or 0) <= 1.02 and each.source in known for each in found)
    assert all(each.value is not None or each.success for each in found)
    assert len({each.system for each in found if each.source == "tales"}) == 40
    (webshop,) = (each for each in found if each.system == "Human expert")
    assert (webshop.value, webshop.printed, webshop.success) == (0.821, "82.1 %", 0.596)
    # Another task has other figures.
    assert not published_figures(["pz/Zork1-v0 (max_steps=5)"])


def test_result_files_of_tales_become_a_row(tmp_path):
    for seed, status in enumerate(("finished", "finished", "failed")):
        file = tmp_path / "JerichoEnvZork1" / f"a0_s{seed}_steps100.json"
        file.parent.mkdir(exist_ok=True)
        summary = {"env_name": file.parent.name, "highscore": 35 * (seed + 1), "max_score": 350}
        file.write_text(json.dumps({"status": status, **summary}))
    tool = runpy.run_path(str(Path(__file__).parents[2] / "tools" / "import_tales.py"))
    assert tool["read_runs"](tmp_path) == {ZORK: 15.0}
    sources = load_sources()
    written = ",\n".join(map(tool["write_source"], sources))
    assert f"[\n{written}\n]\n" == tool["SOURCES"].read_text()


def test_alfworld_s_seen_and_unseen_games_are_columns_of_their_own(make_cell):
    made = [
        replace(
            make_cell("random", "pz/ALFWorld-v0", [1, 0], env_kwargs=kwargs, max_turns=50),
            identity={"data": {"games.tar.xz": "ab"}},
        )
        for kwargs in ({}, {"split": "valid_unseen"}, {"split": "train", "task_types": "look"})
    ]
    board = report.build(made, "suite")
    assert [each.short for each in board.environments] == [
        "ALFWorld seen",
        "ALFWorld (split=train, task_types=look)",
        "ALFWorld unseen",
    ]
    unseen = "pz/ALFWorld-v0 (split=valid_unseen)"
    assert {each.environment for each in board.published} == {unseen, "pz/ALFWorld-v0"}
    assert [cell.text for cell in tables.settings(board).rows[-1][:2]] == [
        "ALFWorld unseen",
        unseen,
    ]
    alone = [report.build([cell], "suite").environments[0].short for cell in made]
    assert alone == ["ALFWorld seen", "ALFWorld unseen", "ALFWorld"]


def test_webshop_shows_reward_success_and_steps(make_cell):
    board = report.build([make_cell("random", "pz/WebShop-v0", [1, 0.5])], "suite")
    table = tables.details(board, board.environments[0])
    shown = {head.text: cell.text for head, cell in zip(table.headers, table.rows[0], strict=True)}
    assert shown["Normalised score"].startswith("75.0")
    assert (shown["Success"], shown["Steps"]) == ("50.0", "4")


def test_mathematics_shows_mean_and_pass_at_k_for_each_test_set(make_cell):
    made = [
        make_cell("zeroshot", env, values, seed=seed, model="tiny")
        for env in ("pz/AIME24-v0", "pz/AMC23-v0")
        for seed, values in enumerate(([1, 0], [0, 0], [1, 0]))
    ]
    board = report.build(made, "suite")
    table = tables.samples(board)
    assert [head.text for head in table.headers[2:]] == ["mean@k", "pass@1", "pass@2", "pass@3"]
    assert [row[0].text for row in table.rows] == ["AIME24", "AMC23"]
    assert [cell.text for cell in table.rows[0][2:]] == ["33.3 (k = 3)", "33.3", "50.0", "50.0"]
    for page in (report.to_markdown(board), report.to_html(board)):
        assert "Mathematics by samples" in page
    assert "1:0.333333 2:0.5 3:0.5" in report.as_csv(board)


def test_families_of_several_environments_have_a_mean_and_bars(make_cell):
    made = [
        make_cell(name, env, [value, value], seed=seed)
        for name, shift in (("a.py:One", 0.0), ("random", -0.1))
        for env, value in ((ZORK, 0.2), (DETECTIVE, 0.4), (COUNTDOWN, 1.0))
        for seed in (0, 1)
        for value in (value + shift,)
    ]
    board = report.build(made, "suite")
    (family,) = row_of(board, "a.py:One").families
    assert (family.family, family.mean) == ("jericho", 0.3)
    assert list(board.averaged_families) == ["jericho"]
    assert "By family" in report.to_html(board)
