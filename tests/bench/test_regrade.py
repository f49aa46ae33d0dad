"""``pz-bench regrade`` on cells that an earlier grader has scored."""

import json
from dataclasses import replace

import pytest

from pz_agents.data import QUESTIONS_ENV
from pz_agents.models.scripted import ScriptedModel
from pz_agents.prompting.agents import ZeroShot
from pz_agents.rollout.evaluate import play_held_out
from pz_bench import store
from pz_bench.cell import CellSpec, identity
from pz_bench.cli import main
from pz_bench.runner.regrading import regrade_cell
from pz_envs import replies
from pz_envs._formats import FORMAT_KEY
from pz_envs.errors import ConfigError

API = "openai:m@http://127.0.0.1:9/v1"
REPLIES = {
    "remark": "Answer: 3\nI hope this helps!",
    "cut": "Let us go step by step.\nNow we divide both sides by 3 to get the wanted side of it",
    "plain": "3",
}


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """A cell of 0.11.0, whose grader read the last line of every reply."""
    path = tmp_path / "questions.csv"
    path.write_text("question,answer\n" + "".join(f"Puzzle {name}?,3\n" for name in REPLIES))
    kwargs = {"path": str(path), "split": "all"}
    spec = CellSpec(
        algorithm="zeroshot", model=API, env="pz/Math-v0", env_kwargs=kwargs, episodes=3
    )
    folder = store.create_cell(tmp_path / "runs", spec, identity(spec))
    model = ScriptedModel(
        lambda prompt, seed: next(REPLIES[name] for name in REPLIES if f"Puzzle {name}" in prompt)
    )
    log = store.EpisodeLog(folder)
    with monkeypatch.context() as old:
        old.setattr(replies, "find_stated_answer", lambda text, **_: None)
        old.setattr(replies, "was_cut", lambda text: False)
        agent = ZeroShot(model, max_new_tokens=64)
        for episode in play_held_out(agent, spec.env, 3, env_kwargs=kwargs):
            log.append(store.record(int(episode.key), episode))
    log.close()
    path = folder / store.CELL
    store.finish_cell(folder, "done")
    old = json.loads(path.read_text()) | {"release": "0.11.0", FORMAT_KEY: 11}
    path.write_text(json.dumps(old))
    return folder


def read_wins(folder):
    return {e.steps[0]["observation"] for e in store.read_episodes(folder) if e.success}


def test_regrade_moves_scores_and_keeps_the_old_result(folder):
    assert store.read_cell(folder).outdated == ("grading",)
    result = regrade_cell(folder)
    assert (len(result.gained), len(result.lost)) == (1, 1)
    assert read_wins(folder) == {"Puzzle remark?", "Puzzle plain?"}
    assert read_wins(folder / "before-regrade-1") == {"Puzzle cut?", "Puzzle plain?"}
    assert store.verify_cell(folder).outdated == ()
    assert regrade_cell(folder).kept is None


def test_regrade_refuses_a_changed_question(folder, tmp_path):
    path = tmp_path / "questions.csv"
    path.write_text(path.read_text().replace("plain?", "plain doubled?"))
    with pytest.raises(ConfigError, match="another question today"):
        regrade_cell(folder)
    assert read_wins(folder) == {"Puzzle cut?", "Puzzle plain?"}
    assert store.cell_folders(folder.parent) == [folder]


def test_regrade_refuses_a_corrected_answer_that_the_agent_saw(folder, tmp_path):
    cell = store.read_result(folder)
    store.write_cell(
        folder, replace(cell, spec=cell.spec.model_copy(update={"algorithm": "few-shot"}))
    )
    path = tmp_path / "questions.csv"
    path.write_text(path.read_text().replace(",3", ",14"))
    with pytest.raises(ConfigError, match="has changed"):
        regrade_cell(folder)


@pytest.mark.slow
@pytest.mark.parametrize("env", [QUESTIONS_ENV, "pz/Math-v0"])
def test_corrected_answer_is_regraded_and_not_measured_again(tmp_path, capsys, monkeypatch, env):
    monkeypatch.chdir(tmp_path)
    runs, path = tmp_path / "runs", tmp_path / "qa.csv"
    (tmp_path / "three.py").write_text("def agent(observation, info):\n    return '3'\n")
    row = {"algorithms": ["./three.py:agent", "random"], "environments": [env], "episodes": 2}
    row["env_kwargs"] = {"path": "qa.csv", "split": "all"}
    (tmp_path / "m.json").write_text(json.dumps({"name": "m", "rows": [row]}))

    def write(answer, system="Be brief."):
        path.write_text(f"question,answer,system\n1 + 2?,3,{system}\n5 - 2?,{answer},{system}\n")

    def read_scores():
        return [[e.score for e in cell.episodes] for cell in store.load_suite(runs, "m")]

    write(4)
    assert main(["run", "--matrix", "m.json"]) == 0
    assert sum(read_scores()[0]) == 1
    write(3, system="Answer in words.")
    assert main(["regrade"]) == 3
    for answer, wins in ((3, 2), (4, 1)):
        write(answer)
        assert main(["regrade"]) == 0
        assert sum(read_scores()[0]) == wins
        suite, cells = store.read_suite(runs, "m"), store.load(runs)
        capsys.readouterr()
        assert main(["run", "--matrix", "m.json"]) == 0
        assert "warning" not in "".join(capsys.readouterr())
        assert store.read_suite(runs, "m") == suite
        assert store.load(runs) == cells


@pytest.mark.slow
def test_regrade_skips_packed_and_long_cells(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    runs, other, archive = (str(tmp_path / name) for name in ("runs", "other", "a.tar.xz"))
    games = ["-e", "pz/Math-v0,pz/Sokoban-v0", "-n", "2", "--seeds", "0"]
    main(["run", "-a", "expert", *games, "--runs", runs])
    main(["pack", archive, "--transcripts", "0", "--runs", runs])
    main(["merge", archive, "--runs", other])
    capsys.readouterr()
    assert main(["regrade", "--runs", runs, "--json"]) == 0
    (cell,) = json.loads(capsys.readouterr().out)["cells"]
    assert (cell["before"], cell["after"], cell["kept"]) == (1, 1, None)
    assert main(["regrade", "--runs", other, "--out", str(tmp_path / "out")]) == 3
    assert "packed without its replies" in capsys.readouterr().out
