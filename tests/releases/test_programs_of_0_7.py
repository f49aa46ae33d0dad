"""Calls and files of 0.7.0 keep their meaning."""

import errno
import hashlib
import inspect
import json
import pickle
from dataclasses import replace
from functools import partial

import gymnasium
import pytest
import torch

import pz_bench
from pz_agents import train
from pz_agents.acting.root_prior import ActionScores
from pz_agents.errors import WrongModelError
from pz_agents.llm_rl import rehearsal
from pz_agents.training.configure.advised_command import advise_command
from pz_agents.training.run import settings_of
from pz_agents.training.verdict import read_verdict
from pz_agents.tune import _list_node_checks
from pz_agents.types import Action
from pz_bench import cli, store
from pz_bench._legacy import matrices
from pz_bench.cell import identity
from pz_bench.matrix import load_matrix
from pz_bench.matrix.expansion import _expand
from pz_envs import _audit_hook, datasets
from pz_envs.families import DataFile, Dataset
from pz_envs.jericho._stories import find_or_fetch_story
from pz_envs.jericho.games import find_game
from pz_envs.user_modules import run_file
from tests.agents.experience.test_copies import AGENTS, MORE

GAME = "pz/NumberLine-v0"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def plan(capsys, *words):
    assert cli.main(["plan", "--json", *words]) == 0
    return json.loads(capsys.readouterr().out)["cells"]


@pytest.mark.parametrize("algorithm", ["unizero", "planner"])
def test_node_checks_take_further_games_by_id(algorithm):
    [check] = _list_node_checks({"algorithm": algorithm, "env": GAME, "envs": ["pz/Vault-v0"]}, {})
    assert {game[0] for game in check.kwargs["games"]} == {GAME, "pz/Vault-v0"}


def test_plan_takes_a_planner_with_a_served_prior(capsys):
    model = ("--model", "openai:m@http://127.0.0.1:9/v1", "--price", "openai:*=1,1")
    [cell] = plan(capsys, "-a", "priorzero-planner", "-e", GAME, *model)
    assert cell["usd"] > 0


@pytest.mark.slow
def test_recipe_selects_its_column_of_the_grid(capsys):
    options = ("--matrix", "grid", "--model", "recipe:math", "-a", "grpo", "--seeds", "0")
    cells = plan(capsys, *options)
    assert cells
    assert all("pz/Math-v0" in cell["title"] for cell in cells)


@pytest.mark.slow
def test_store_keeps_the_grid_that_it_began_with(tmp_path, capsys):
    words = ("--matrix", "grid", "-e", "pz/Math-v0", "-a", "zeroshot", "--seeds", "0")
    matrix = load_matrix(matrices.FILES["grid"], ["seeds=[0]"])

    def begin(matrix):
        math = matrix.model_copy(update={"rows": matrix.rows[6:7]})
        spec = next(spec for spec in _expand(math, "grid") if spec.algorithm == "grpo")
        store.create_cell(tmp_path / "runs", spec, identity(spec))

    begin(matrix)
    [cell] = plan(capsys, *words)
    assert "recipe:math" in cell["title"]
    begin(load_matrix("grid", ["seeds=[0]"]))
    assert matrices.find_old_grid(tmp_path / "runs", "grid") is None


def test_rehearsal_only_notes_a_teacher_that_cannot_be_downloaded(monkeypatch):
    def refuse(model, **options):
        raise WrongModelError("It is gated.")

    values = {"algorithm": "distill", "env": GAME, "options": {"teacher_model": "some/teacher"}}
    settings = settings_of(values)
    monkeypatch.setattr("pz_agents.models.files.hub.download_model", refuse)
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", False)
    monkeypatch.delenv("PZ_OFFLINE")
    [note] = rehearsal._check_start(settings, has_games=False)
    assert note == "`teacher_model` is not checked. It is gated."


@pytest.mark.parametrize(("version", "learned"), [(7, False), (8, True)])
def test_stored_verdict_keeps_its_test(tmp_path, version, learned):
    rewards = {"before": [0] * 8, "random": [0] * 8, "after": [9] + [1] * 7}
    stored = {player: {GAME: {"reward": values}} for player, values in rewards.items()}
    stored |= {"format_version": version, "step": 1}
    (tmp_path / "verdict.json").write_text(json.dumps(stored))
    assert read_verdict(tmp_path).learned is learned


def test_pickles_leave_out_the_new_fields():
    assert Action("north", reward=1.0).__getstate__()[-1] == 1.0
    assert ActionScores(reply="1. north").__getstate__()[-1] == "1. north"


@pytest.mark.slow
def test_verdict_with_a_global_in_a_registered_game(tmp_path, monkeypatch, no_plots):
    (tmp_path / "mine.py").write_text(AGENTS + MORE)
    spec = replace(gymnasium.spec("pz/Vault-v0"), id="Safe-v0")
    monkeypatch.setitem(gymnasium.registry, spec.id, spec)
    values = {"env": spec.id, "steps": 1, "verdict_episodes": 2, "out": "run"}
    verdict = train(algorithm="learn", agent="./mine.py:SavesGlobal", **values).verdict
    assert "share a memory" in verdict.notes[0]


@pytest.fixture
def math_set(tmp_path, monkeypatch):
    source = tmp_path / "source"
    source.write_text("published")
    digest = hashlib.sha256(b"published").hexdigest()
    files = tuple(DataFile(f"aime{year}.jsonl", digest, source.as_uri()) for year in (24, 25))
    known = {"math": Dataset("math", "Math", "math", "none", files)}
    monkeypatch.setattr(datasets, "all_datasets", lambda: known)
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    monkeypatch.delenv("PZ_OFFLINE")


@pytest.mark.parametrize("name", ["aime25.jsonl", "aime25.parquet"])
def test_download_keeps_the_users_aime_2025(tmp_path, monkeypatch, math_set, name):
    (tmp_path / "data/math").mkdir(parents=True)
    (tmp_path / "data/math" / name).write_text("mine")
    monkeypatch.setenv("PZ_DATA", str(tmp_path / "data"))
    assert [file.read_text() for file in datasets.get("math").glob("aime25*")] == ["mine"]


def test_download_needs_no_locks(monkeypatch, math_set):
    def flock(descriptor, operation):
        raise OSError(errno.ENOSYS, "Function not implemented")

    monkeypatch.setattr("fcntl.flock", flock)
    assert (datasets.get("math") / "aime25.jsonl").read_text() == "published"


@pytest.mark.data
def test_story_wins_over_the_grids_release():
    game = find_game("zork1")
    path, md5 = find_or_fetch_story(game)
    assert find_or_fetch_story(game, path, release=119) == (path, md5)


def test_variables_of_exec_can_be_pickled(tmp_path):
    (tmp_path / "coder.py").write_text("variables = {}\nexec('move = 3', variables)")
    variables = pickle.loads(pickle.dumps(run_file(tmp_path / "coder.py").variables))
    assert eval("abs(move)", variables) == 3


def test_hint_makes_no_game(tmp_path):
    (tmp_path / "paid.py").write_text("def Game():\n    open('made', 'w').close()")
    assert "recommended" in advise_command({"algorithm": "priorzero", "env": "./paid.py:Game"})
    assert not (tmp_path / "made").exists()


@pytest.mark.slow
def test_page_finds_other_data_by_its_name(tmp_path, monkeypatch):
    (tmp_path / "math").mkdir()
    (tmp_path / "math/aime25.jsonl").write_text('{"problem": "1 + 1?", "answer": "2"}\n')
    monkeypatch.setenv("PZ_DATA", str(tmp_path))
    rows = [{"algorithms": ["expert"], "environments": ["pz/AIME25-v0"], "episodes": 1}]
    page = {"question": "How many?", "answer": "{expert @ AIME25} %."}
    tables = [{"title": "Math", "columns": ["AIME25"]}]
    board = pz_bench.run({"name": "m", "rows": rows, "tables": tables, **page}, jobs=1).board
    assert board.answer.startswith("100.0 %. AIME25: Not recognised")
    assert len(board.parts) == 1


def test_train_leaves_the_process_fast(no_plots, request):
    request.addfinalizer(partial(torch.set_num_threads, torch.get_num_threads()))
    torch.set_num_threads(2)
    _audit_hook.expect_users_code()
    train(algorithm="drrn", env=GAME, preset="smoke", steps=1, out="run")
    assert torch.get_num_threads() == 2
    assert inspect.isbuiltin(_audit_hook._hook.func)
