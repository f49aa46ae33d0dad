"""A correction of an algorithm gives new ids to the cells that it changes, and to no others."""

import itertools
from dataclasses import replace
from types import SimpleNamespace

import pytest
from old_cells import store_old_cell

from pz_bench import report, runner, store
from pz_bench.cell import CellSpec, identity
from pz_bench.cell.changes import CHANGES, Effect, is_before, list_changes
from pz_bench.commands.notes import list_stale
from pz_bench.matrix import Matrix, changes
from pz_bench.matrix.suites import update_suite
from pz_bench.runner.cell_process import _carry_changes
from pz_bench.scores.eligibility import list_reasons
from pz_bench.store.files import EPISODES
from pz_envs.jericho.games import MIT_ZORK1


def parts_of(algorithm, **train):
    return identity(CellSpec(algorithm=algorithm, env="pz/Sokoban-v0", model="tiny", train=train))


@pytest.mark.parametrize(
    ("algorithm", "choose", "expected"),
    [
        ("graphgpo", False, ["graphgpo-epsilon"]),
        ("gigpo", "whole", None),
        ("more-sft", "whole", ["imitation-choices"]),
        ("dagger", True, ["imitation-choices"]),
        ("sft", False, None),
    ],
)
def test_only_corrected_trainings_have_a_correction_in_their_id(algorithm, choose, expected):
    assert parts_of(algorithm, choose=choose).get("corrections") == expected


def test_a_cell_that_lacks_a_correction_is_measured_again_and_names_it(tmp_path):
    spec = CellSpec(algorithm="graphgpo", env="pz/Sokoban-v0", model="tiny")
    before = {key: value for key, value in identity(spec).items() if key != "corrections"}
    store.finish_cell(store.create_cell(tmp_path, spec, before), "done")
    (job,) = runner.plan(tmp_path, [spec])
    changes.explain_changes(tmp_path, [job])
    assert job.state == "owed"
    assert "GraphGPO did not add" in job.changed


def test_the_table_is_in_order_and_each_row_has_the_test_that_its_effect_needs():
    assert len({change.name for change in CHANGES}) == len(CHANGES)
    assert not any(is_before(b.release, a.release) for a, b in itertools.pairwise(CHANGES))
    for change in CHANGES:
        assert bool(change.training or change.spec) == (change.effect is Effect.NEW_ID), change


@pytest.mark.parametrize(
    ("release", "mode", "warns"),
    [("0.2.0", "fast", True), ("0.2.0", "exact", False), ("0.3.0", "fast", False)],
)
def test_a_cell_with_jerichos_old_lists_is_kept_and_named(release, mode, warns, tmp_path):
    spec = CellSpec(algorithm="random", env="pz/Zork1-v0", env_kwargs={"admissible_mode": mode})
    (job,) = runner.plan(tmp_path, [spec])
    cell = store.CellResult(
        id=job.id, spec=spec, identity=job.parts, status="done", release=release
    )
    store.write_cell(store.cell_folder(tmp_path, job.id), cell)
    (job,) = runner.plan(tmp_path, [spec])
    assert job.state == "done"
    assert any("--fresh fast-lists" in line for line in list_stale([job])) == warns
    runner.renew([job], ["fast-lists"])
    assert job.fresh == (warns and runner.unavailable(spec) is None)


GAMES = """
import gymnasium as gym
def lake(**kwargs): return gym.wrappers.ClipReward(gym.make("pz/FrozenLake-v0", **kwargs), 0, 1)
def short(): return gym.wrappers.TimeLimit(gym.make("pz/NumberLine-v0"), 2)
class Told(gym.Env):
    action_space = observation_space = gym.spaces.Text(9)
    def reset(self, seed=None, options=None): return "?", {"max_score": 9}
    def step(self, action): return "!", 1, True, False, self.info()
    def info(self): return {"is_success": True}
"""


@pytest.mark.parametrize(
    ("release", "game", "kwargs", "cause"),
    [
        ("0.4.0", "short", {}, "Gymnasium game"),
        ("0.5.0", "lake", {}, "Gymnasium game"),
        ("0.6.0", "lake", {}, ""),
        ("0.5.0", "Told", {}, "unless it is a TextEnv"),
        ("0.5.0", "textarena:Bandit-v0", {}, "rewards"),
        ("0.5.0", "pz_envs:pz/2048-v0", {}, "rewards"),
        ("0.5.0", "textarena:TicTacToe-v0", {}, ""),
    ],
)
def test_a_misplayed_cell_is_kept_without_a_rank_unless_that_is_a_guess(
    release, game, kwargs, cause, tmp_path
):
    (tmp_path / "games.py").write_text(GAMES)
    env = game if ":" in game else f"{tmp_path}/games.py:{game}"
    spec, runs = CellSpec(algorithm="random", env=env, env_kwargs=kwargs), tmp_path / "runs"
    (job,) = runner.plan(runs, [spec])
    cell = store.CellResult(spec, job.id, job.parts, "done", release=release)
    store.write_cell(store.cell_folder(runs, job.id), cell)
    jobs = runner.plan(runs, [spec])
    matrix = Matrix(name="m", rows=[{"algorithms": ["random"], "environments": [env]}])
    update_suite(runs, matrix, jobs, [], by_hand=False)
    assert store.read_suite(runs, "m").cells[0].superseded == (
        cause not in ("", "unless it is a TextEnv")
    )
    assert cause in "".join(list_stale(jobs))


API = "openai:m@http://127.0.0.1:1/v1"
TOOL = 'def now() -> int:\n    """Tell the time."""\n'


def store_old(runs, spec, episodes=()):
    (job,) = runner.plan(runs, [spec])
    folder = store.cell_folder(runs, job.id)
    store.write_cell(folder, store.CellResult(spec, job.id, job.parts, "done", release="0.5.0"))
    (folder / EPISODES).write_text("".join(map(store.to_line, episodes)))
    (job,) = runner.plan(runs, [spec])
    assert job.state == "done"
    return job


@pytest.mark.parametrize(
    ("agent", "model", "code", "cause"),
    [
        ("program:python {}", API, "", "tool_choice"),
        ("{}:f", "tiny", "def f(task, base_url): pass", "text parts"),
        ("zeroshot", API, "", ""),
        ("tools", API, TOOL, "decorated"),
    ],
)
def test_an_agent_that_may_have_been_mishandled_is_named(agent, model, code, cause, tmp_path):
    (file := tmp_path / "mine.py").write_text(code)
    kwargs = {"tools": str(file)} if agent == "tools" else {}
    spec = CellSpec(
        algorithm=agent.format(file), env="pz/NumberLine-v0", model=model, agent_kwargs=kwargs
    )
    job = store_old(tmp_path / "runs", spec)
    said = "".join(list_stale([job]))
    assert bool(job.misplayed) == (cause == "decorated")
    assert cause in said if cause else not said


@pytest.mark.parametrize("task", ["123", "9f86d081884c7d65"])
def test_a_class_whose_tasks_the_adapter_named_loses_its_rank(task, make_cell):
    cell = make_cell("random", "./game.py:Door", [1])
    episodes = [replace(cell.episodes[0], task_id=task)]
    cell = replace(cell, identity={"spec": {}}, episodes=episodes, release="0.5.0")
    assert [change.name for change in list_changes(cell, Effect.UNRANK)] == ["gymnasium-games"]


@pytest.mark.parametrize("invalid", [0, 1])
def test_empty_replies_mark_a_cell_even_after_a_resume(invalid, make_cell, tmp_path):
    spec = CellSpec(algorithm="program:true", env="pz/NumberLine-v0", model=API)
    episode = replace(make_cell("random", spec.env, [0]).episodes[0], invalid=invalid, replies=1)
    folder = store.cell_folder(tmp_path, store_old(tmp_path, spec, [episode]).id)
    _carry_changes(folder)
    store.begin_cell(folder)
    cell = replace(store.read_result(folder), spec=spec.model_copy(update={"episodes": 1}))
    assert not list_reasons([cell], [0], {})
    assert ("content filter" in str(report.build([cell], "m").warnings)) == bool(invalid)


@pytest.mark.parametrize(
    ("sentence", "is_ranked"),
    [("decorated tools were not offered", False), ("a program's `logit_bias` did not", True)],
)
def test_what_0_6_noted_in_a_resumed_cell_still_holds(sentence, is_ranked, make_cell, tmp_path):
    cell = replace(make_cell("first", "pz/NumberLine-v0", [1]), release="0.6.0")
    store_old_cell(tmp_path, cell, 6, misplayed=sentence)
    read = store.read_result(tmp_path)
    assert read.changes
    assert bool(list_reasons([read], [0], {})) != is_ranked


@pytest.mark.parametrize(
    ("release", "score", "is_marked"),
    [("0.6.0", 0, True), ("0.6.0", 1, False), ("0.7.0", 0, False)],
)
def test_a_cell_that_stop_texts_may_have_silenced_is_marked(release, score, is_marked, make_cell):
    protocol = {"prompt": {"stop": ["\n"]}}
    cell = make_cell("templated", "pz/NumberLine-v0", [score], model=API, protocol=protocol)
    board = report.build([replace(cell, release=release)], "m")
    assert ("stop texts" in str(board.warnings)) == is_marked


@pytest.mark.parametrize(("file", "names"), [("zork1.z5", ["rooms"]), ("tasks.jsonl", [])])
def test_a_cell_that_read_rooms_from_a_story_is_marked(file, names, make_cell):
    parts = {"spec": {"train": {"read_room": True}}, "data": {file: "0"}}
    cell = replace(make_cell("unizero", "pz/Zork1-v0", [1]), identity=parts, release="0.6.0")
    assert [change.name for change in list_changes(cell, Effect.MARK)] == names


@pytest.mark.parametrize(
    ("source", "template", "invalid", "names"),
    [
        ("'/think' in text", "chat", 0, ["think-switch"]),
        ("'</think>' in text", "chat", 1, ["echoed-format", "format-mentions"]),
        ("'/think' in text", "brief", 1, ["format-mentions"]),
    ],
)
def test_misread_tags_mark_a_cell(source, template, invalid, names, make_cell, tmp_path):
    cell = make_cell("zeroshot", "pz/NumberLine-v0", [1], model=API)
    (tmp_path / "config.json").write_text("{}")
    (tmp_path / "chat_template.jinja").write_text(source)
    spec = cell.spec.model_copy(update={"model": str(tmp_path)})
    episodes = [SimpleNamespace(invalid=invalid, format_errors=0)]
    cell = replace(cell, spec=spec, episodes=episodes, play={"template": template}, release="0.7.0")
    assert [change.name for change in list_changes(cell, Effect.MARK)] == names


@pytest.mark.parametrize(
    ("algorithm", "env", "story", "is_marked"),
    [
        ("gigpo", "pz/Zork1-v0", MIT_ZORK1.files[0].sha256, True),
        ("graphgpo", "pz/TextWorldCoin-v0", "", True),
        ("gigpo", "pz/Zork1-v0", "release 88", False),
        ("grpo", "pz/Zork1-v0", MIT_ZORK1.files[0].sha256, False),
    ],
)
def test_constant_state_keys_mark_a_cell(algorithm, env, story, is_marked, make_cell):
    cell = make_cell(algorithm, env, [1], model="tiny")
    cell = replace(cell, identity={"data": {"story": story}}, release="0.10.0")
    assert [change.name for change in list_changes(cell, Effect.MARK)] == ["state-keys"] * is_marked


@pytest.mark.parametrize(
    ("env", "model", "invalid", "names"),
    [
        ("pz/Math-v0", API, 0, ["sentence-answers"]),
        ("pz/Math-v0", "mini-math", 1, []),
        ("pz/Countdown-v0", API, 1, ["format-mentions"]),
        ("pz/Countdown-v0", API, 0, []),
    ],
)
def test_misread_prose_marks_a_cell(env, model, invalid, names, make_cell):
    cell = make_cell("zeroshot", env, [0], model=model)
    episodes = [replace(episode, invalid=invalid, format_errors=0) for episode in cell.episodes]
    cell = replace(cell, episodes=episodes, release="0.10.0")
    assert [change.name for change in list_changes(cell, Effect.MARK)] == names


@pytest.mark.parametrize(
    ("agent", "turns", "is_marked"),
    [
        ("./mine.py:seeker", 5, True),
        ("./mine.py", 5, True),
        ("./mine.py:seeker", 1, False),
        ("./mine.py:Batched", 5, False),
        ("program:./mine.py:solve", 5, False),
        ("random", 5, False),
    ],
)
def test_shared_memory_marks_a_functions_cell(agent, turns, is_marked, make_cell):
    cell = make_cell("random", "pz/NumberLine-v0", [1, 0])
    spec = cell.spec.model_copy(update={"algorithm": agent})
    episodes = [replace(episode, turns=turns) for episode in cell.episodes]
    cell = replace(cell, spec=spec, episodes=episodes, release="0.10.0")
    names = [change.name for change in list_changes(cell, Effect.MARK)]
    assert names == ["function-memory"] * is_marked
