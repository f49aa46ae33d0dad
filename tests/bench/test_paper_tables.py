"""What a paper needs: subsets of tasks, deviations, the held-out curve, and `alfworld-rl`."""

import csv
import io
import json
from contextlib import closing
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from pz_agents.llm_rl.collector import Player
from pz_agents.models import load_model
from pz_agents.prompting.templated import TemplatedAgent
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out
from pz_bench import report, store
from pz_bench.cell import training_settings
from pz_bench.cli import main
from pz_bench.layout import PublishedRow, TableLayout
from pz_bench.matrix import expand, load_matrix
from pz_bench.matrix.protocols import describe_leaderboard
from pz_bench.matrix.selection import read_options
from pz_bench.protocol.rewards import penalize_malformed
from pz_bench.protocol.schema import Protocol
from pz_bench.report.content.headline import first_table, folded_tables
from pz_bench.report.plots.curves import evaluation_figure
from pz_bench.runner.protocol_env import make_cell_env

LINE, MATH, ALFWORLD = "pz/NumberLine-v0", "pz/Math-v0", "pz/ALFWorld-v0"
GENERATED = {"source": "generated"}
MINE = """
from pz_agents.algorithms import grpo
MINE = grpo.GRPO._replace(defaults=grpo.Options(surrogate="reinforce"))
"""


def texts(board, number=0):
    table = first_table(board.select(board.parts[number]))
    lines = (table.headers, *table.rows)
    return [[cell.text for cell in line[1:]] for line in lines]


def select(*agents, models=None, overrides=()):
    options = dict.fromkeys(("envs", "data", "episodes", "seeds", "suite", "prices"))
    given = {"agents": agents, "models": models, "overrides": overrides}
    return read_options(matrix="alfworld-rl", **given, **options).split_cells()[0]


def test_subsets_and_deviations_come_from_one_evaluation(make_cell):
    seeds = ([1, 1, 0, 0], [1, 0, 0, 0], [1, 1, 1, 0])
    cells = [make_cell("a.py:A", LINE, values, seed=seed) for seed, values in enumerate(seeds)]
    globs = {"Low": "task-[01]", "High": "task-[23]", "None": "other-*"}
    subsets = [{"heading": heading, "tasks": glob} for heading, glob in globs.items()]
    tables = [
        TableLayout(title="T", columns=["*"], subsets=subsets, deviation=deviation)
        for deviation in (True, False)
    ]
    paper = PublishedRow(system="B", source="S", scores={"Low": 70}, deviations={"Low": 2})
    board = report.build(cells, "s", tables=tables, published=[paper])
    assert texts(board) == [
        ["Algorithm", "Low", "High", "NumberLine"],
        ["A", "83.3 ± 28.9", "16.7 ± 28.9", "50.0 ± 25.0"],
        ["B", "70.0 ± 2.0", "–", "–"],
    ]
    assert texts(board, 1)[1][1].startswith("83.3 [")
    assert [remark.text for remark in board.warnings if "`None`" in remark.text]
    assert r"83.3 $\pm$ 28.9" in report.to_latex(board)
    lines = {line["column"]: line for line in csv.DictReader(io.StringIO(report.as_csv(board)))}
    assert lines["NumberLine: Low"]["seed_values"] == "1.0 0.5 1.0"


def test_mean_has_the_deviation_of_the_seeds_means(make_cell):
    wins = {LINE: ([1, 1], [0, 0]), MATH: ([0, 0], [1, 1])}
    cells = [
        make_cell("a.py:A", env, wins[env][seed], seed=seed) for env in wins for seed in (0, 1)
    ]
    board = report.build(cells, "s", tables=[TableLayout(title="T", columns=["*"], deviation=True)])
    assert texts(board)[1] == ["A", "50.0 ± 0.0", "50.0 ± 70.7", "50.0 ± 70.7"]


def test_held_out_curve_begins_with_the_untrained_model(make_cell):
    train = {"steps": 2, "max_turns": 100, "eval_temperature": 1.0}
    trained = make_cell("grpo", LINE, [1] * 4, model="tiny", train=train)
    untrained = make_cell("zeroshot", LINE, [1, 0, 0, 0], model="tiny")
    line = {"reward": 0.5, "success": 0.5, "episodes": 8}
    steps = [{"step": 1, **line}, {"step": 2, **line, "eval_success": 0.75, "eval_episodes": 4}]
    board = report.build([trained, untrained], "s", training={trained.id: steps})
    [axes] = evaluation_figure(board, [board.environments[0].name]).axes
    assert axes.lines[0].get_xydata().tolist() == [[0, 25], [2, 75]]
    assert "Step 0 is the untrained" in report.to_latex(board, ["s-evaluations.pdf"])


@pytest.mark.parametrize(
    ("counts", "shown"),
    [
        ({"lost_attempts": 5, "retried_losses": 4, "played_turns": 70}, ("0.80", "70")),
        ({}, ("0.50", "30")),  # a step of 0.10.0
    ],
)
def test_details_have_retries_and_turns(make_cell, counts, shown):
    cell = make_cell("r3l", LINE, [1, 0], model="tiny", train={"steps": 1})
    cell = replace(cell, train_metrics={"improve": 0.25, "improve_per_base": 0.1})
    line = {"step": 1, "reward": 0.5, "success": 0.5, "episodes": 10, "turns": 3}
    line |= {"base_attempts": 8, "retries": 2, **counts}
    tables = [TableLayout(title="T", columns=["*"], training=True)]
    board = report.build([cell], "s", training={cell.id: [line]}, tables=tables)
    assert [cell.text for cell in folded_tables(board)[0].table.rows[0][2:]] == [
        "50.0",
        f"{shown[0]} retries per loss, improve ratio 25.0 %",
        f"10 episodes, {shown[1]} turns",
    ]


def test_training_refuses_rules_of_evaluation():
    with pytest.raises(ValueError, match="`restart` holds only in evaluation"):
        Protocol(training=True, restart="Again.")


@pytest.mark.slow
def test_own_algorithm_gets_the_baselines_settings(tmp_path, caplog):
    (tmp_path / "mine.py").write_text(MINE)
    cells = select(f"{tmp_path}/mine.py:MINE")
    assert sorted(cell.player for cell in cells) == ["mine.py:MINE"] * 3 + ["templated"] * 3
    mine = next(cell for cell in cells if cell.is_trained)
    grpo = next(cell for cell in select("grpo") if cell.is_trained)
    differ = {"algorithm", "own_algorithm", "train", "options"}
    assert mine.model_dump(exclude=differ) == grpo.model_dump(exclude=differ)
    ours, theirs = map(training_settings, (mine, grpo))
    assert ours.model_dump(exclude=differ) == theirs.model_dump(exclude=differ)
    assert ours.options == {"beta": 0.01, "entropy_coef": 0.001}
    assert "cannot take the matrix's option dual_clip" in caplog.text


@pytest.mark.slow
def test_trained_rows_stand_among_the_published(make_cell):
    own = ["leaderboard.stand_ins=true", "protocol.prompt.sources.original=null"]
    matrix = load_matrix("alfworld-rl", own)
    shorter = expand(load_matrix("alfworld-rl", [*own, "train.steps=20"]))
    specs = [s for s in expand(matrix) if s.algorithm == "grpo"]
    specs += [s for s in shorter if s.algorithm == "gigpo"]
    played = make_cell("grpo", ALFWORLD, [1, 0] * 70)
    cells = [
        replace(played, spec=spec, id=str(number), column_label="ALFWorld seen")
        for number, spec in enumerate(specs)
    ]
    page = {"published": matrix.published, "tables": matrix.tables}
    board = report.build(cells, "s", reference=describe_leaderboard(matrix), **page)
    [table] = board.standings.tables
    changes = {row.system.split()[0]: row.changes for row in table.placings if not row.source}
    assert changes == {"grpo": (), "gigpo": ("train.steps=20",)}
    assert [row.value for row in table.placings] == [0.867, 0.728, 0.5, 0.5, 0.041]


@pytest.mark.slow
def test_training_prompts_equal_the_evaluations():
    """The same weights play the same games in a training step and in the cell's evaluation."""
    overrides = ["max_turns=5", "train.groups_per_step=1", "train.group_size=2"]
    overrides += ["env_kwargs.source=generated"]
    spec, *_, untrained = select("grpo", models=["mini"], overrides=overrides)
    with closing(Player(training_settings(spec))) as player:
        trained = player.play(1)
    for episode in trained:
        replies = iter(step.notes.get("reply", step.action) for step in episode.steps)
        model = SimpleNamespace(
            render=player.policy.render,
            max_context=player.policy.max_context,
            generate=lambda requests, replies=replies: [
                replace(player.policy.generate(requests)[0], text=next(replies))
            ],
        )
        agent = TemplatedAgent(model, untrained.protocol["prompt"], **untrained.agent_kwargs)
        make = partial(make_cell_env, untrained, {**spec.env_kwargs, "split": "train"}, True)
        [scored] = play_held_out(
            agent, ALFWORLD, [0], make=make, limits=Limits(turns=5), first_seed=episode.env_seed
        )
        prompts = [[s.sample.prompt_ids.tolist() for s in e.steps] for e in (episode, scored)]
        assert prompts[0] == prompts[1]
        shown = [player.policy.decode(ids).count("[Observation ") for ids in prompts[0]]
        assert shown == [0, 1, 2, 2, 2]


@pytest.mark.parametrize(
    ("reply", "command", "penalty"),
    [
        ("<think>So.</think><action> Look </action>", "look", 0),
        ("<action>look</action>", "look", -0.1),
        ("<think>\u597d</think><action>look</action>", "look", -0.1),
        ("<think>So.</think>\nlook", "<think>so.</think>\nlook", -0.1),
    ],
)
def test_malformed_reply_is_penalized(reply, command, penalty):
    prompt = {
        **load_matrix("alfworld-rl").rows[0].protocol["prompt"],
        "sources": {"original": None},
    }
    agent = TemplatedAgent(load_model(f"scripted:{reply}"), prompt, 0, 64, bare_commands=True)
    [episode] = play_held_out(agent, ALFWORLD, 1, env_kwargs=GENERATED, limits=Limits(turns=1))
    [step] = episode.steps
    assert (step.action, step.valid) == (command, command == "look")
    assert penalize_malformed([episode]) == [penalty]


@pytest.mark.slow
def test_quoted_turn_has_the_models_prompt():
    prompt = {
        **load_matrix("alfworld-rl").rows[0].protocol["prompt"],
        "sources": {"original": None},
    }
    model = load_model("mini")

    def play(prompt):
        agent = TemplatedAgent(model, prompt)
        expert = SimpleNamespace(
            needs_admissible_commands=True,
            act=lambda turns: [agent.quote(t, t.episode.env.expert_action()) for t in turns],
        )
        return next(iter(play_held_out(expert, ALFWORLD, 1, env_kwargs=GENERATED)))

    episode = play(prompt)
    first, second, *_ = episode.steps
    assert episode.success
    assert second.sample.quoted
    assert "malformed" not in second.notes
    assert f"<action>{second.action}</action>" in model.decode(second.sample.token_ids)
    assert f"Action 1: '{first.action}'" in model.decode(second.sample.prompt_ids)
    assert "Let `quote` write" in play(prompt | {"quote": "<action>wait</action>"}).error


@pytest.mark.slow
def test_bundled_model_trains_and_gets_its_page(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PZ_OFFLINE", "1")
    words = "run --matrix alfworld-rl --model mini -a grpo --seeds 0 -j 1 -n 8 --set max_turns=3"
    words += " --set env_kwargs.source=generated"
    assert main([*words.split(), "--set", "leaderboard.stand_ins=true"]) == 0
    trained, _ = store.load_suite(tmp_path / "runs", "alfworld-rl")
    assert trained.train_metrics["steps"] == 2
    assert trained.weights != trained.start_weights
    pages = {path.suffix: path.read_text() for path in tmp_path.glob("leaderboards/alfworld-rl.*")}
    [curve] = json.loads(pages[".json"])["curves"]
    assert (curve["evaluation_start"], len(curve["evaluations"])) == (0, 2)
    assert "alfworld-rl-evaluations.pdf" in pages[".tex"]
    for page in (".md", ".html", ".tex"):
        assert "GiGPO, Qwen2.5-1.5B" in pages[page]
        assert "85.3" in pages[page]
    assert "weight decay" in pages[".md"]


@pytest.mark.slow
def test_rehearsal_plays_a_programs_own_agent(capsys, tmp_path):
    example = Path(__file__).parents[2] / "examples" / "self_distill.py"
    words = f"plan --matrix alfworld-rl --model mini --rehearse -a {example}:SELF_DISTILL --seeds 0"
    main([*words.split(), "--runs", str(tmp_path), "--set", "leaderboard.stand_ins=true"])
    assert "rehearsed" in capsys.readouterr().out
