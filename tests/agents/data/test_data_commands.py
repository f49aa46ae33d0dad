"""A user's file on the command line: train, eval, data show and episodes."""

import json

import numpy as np
import pytest
import typer

pytest.importorskip("trl", reason="needs pz-agents[train]")

from pz_agents.cli import app
from pz_agents.data import QUESTIONS_ENV
from pz_agents.data.env import _QuestionEnv
from pz_agents.data.imitation import recite_row
from pz_agents.data.mixture import ORDERED, run_mixture
from pz_agents.llm_rl.checks import check
from pz_agents.llm_rl.collector import Player
from pz_agents.rollout import Task
from pz_agents.training.metrics import read_metrics
from pz_agents.training.settings import TrainSettings
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION
from pz_envs.errors import ConfigError, DataError

pytestmark = pytest.mark.timeout(280)


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def pz(capsys):
    def run(command):
        app(command.split(), standalone_mode=False)
        return capsys.readouterr()

    return run


@pytest.fixture
def sums(tmp_path):
    rows = "".join(f"{n},Add {n} and 1.,{n + 1}\n" for n in range(30))
    (tmp_path / "sums.csv").write_text(f"My sums\n\nId,Question,Answer\n{rows}")
    return str(tmp_path / "sums.csv")


def write_chats(folder, chats):
    def messages(texts):
        return [{"role": ("user", "assistant")[n % 2], "content": t} for n, t in enumerate(texts)]

    path = folder / "chats.jsonl"
    path.write_text("".join(json.dumps({"messages": messages(chat)}) + "\n" for chat in chats))
    return str(path)


def test_sft_on_chats_names_what_is_lost_and_measures_held_out_loss(pz, tmp_path, caplog):
    chats = [[f"Say {n}.", str(n), "Again.", str(n)] for n in range(30)]
    chats[3][0] += " pad" * 900
    chats[3][2] += " pad" * 900
    chats[4][0] += " pad" * 900
    path = write_chats(tmp_path, chats)
    options = "--model tiny --steps 1 --set eval_episodes=all --set groups_per_step=3"
    said = pz(f"train --algorithm sft --data {path} {options} --out run").err
    rows = len(
        run_mixture(TrainSettings(**json.loads((tmp_path / "run/config.json").read_text())), "eval")
    )
    assert f"{30 - rows} rows for training, {rows} held out; layout messages" in said
    assert "1 row skipped for this model: chats.jsonl:4" in caplog.text
    assert (
        "1 row with replies left out, too long for the context of 768: chats.jsonl:5" in caplog.text
    )
    (line,) = read_metrics(tmp_path / "run" / "metrics.jsonl")
    assert (line["eval_episodes"], "eval_success" in line) == (rows - 1, False)  # less row 4
    figures = json.loads(pz(f"eval --data {path} --model run/policy --json").out)
    assert figures == {"episodes": rows - 1, "loss": pytest.approx(line["eval_loss"], abs=1e-4)}
    (episode,) = map(json.loads, pz("episodes run --last 1").out.splitlines())
    number = int(episode["task_id"].partition(":")[2]) - 1
    assert episode["turns"][-1] == {"observation": "Again.", "reply": str(number)}


def test_a_row_that_is_too_long_gives_way_to_another_and_a_file_of_them_is_refused(tmp_path):
    long = [" pad" * 900, "no"]
    path = write_chats(tmp_path, [long, ["Short.", "yes"]])
    settings = TrainSettings(algorithm="sft", datasets=[path], steps=1, groups_per_step=2)
    assert [item.task_id for item in Player(settings).play(1)] == ["chats.jsonl:2"] * 2
    (tmp_path / "other").mkdir()
    path = write_chats(tmp_path / "other", [long])
    with pytest.raises(DataError, match=r"can learn no row.*chats\.jsonl:1: the first reply ends"):
        check(TrainSettings(algorithm="sft", datasets=[path], steps=1))


def test_sft_asks_a_question_with_the_prompt_that_it_teaches(sums):
    settings = TrainSettings(
        algorithm="sft", datasets=[sums], steps=1, eval_episodes=1, max_new_tokens=2
    )
    player = Player(settings)
    player.policy.template = "chat"  # which asks for <think> and <answer> elsewhere
    (asked,) = player.play_held_out([0])
    taught = recite_row(player.policy, run_mixture(settings, "eval"), Task("", ORDERED, "task"))
    sample = taught.steps[0].sample
    np.testing.assert_array_equal(asked.steps[0].sample.prompt_ids, sample.prompt_ids)
    figures = player.evaluate(1)
    (log_probs,) = player.policy.score(sample.prompt_ids, [sample.token_ids])
    assert -player.score(figures) == figures["loss"] == pytest.approx(-log_probs.mean())
    assert "success" in figures


def pay_by_id(completions, id):
    return [float(value) for value in id]


def test_questions_are_trained_on_the_rows_that_are_not_scored(sums):
    given = {"env": QUESTIONS_ENV, "env_kwargs": {"path": sums}, "steps": 1, "max_new_tokens": 1}
    paid = f"{__file__}:pay_by_id"
    player = Player(TrainSettings(**given, groups_per_step=20, group_size=2, reward_function=paid))
    trained = player.apply_reward_functions(player.play(1))
    assert all(item.steps[0].observation == f"Add {item.reward:.0f} and 1." for item in trained)
    scored = {item.task_id for item in player.play_held_out(range(10))}
    assert not scored & {item.task_id for item in trained}


def test_eval_scores_every_row_of_an_unseen_file_unless_told(pz, sums):
    said = pz(f"eval --data {sums} --agent expert --env-set split=test --json")
    figures = json.loads(said.out)
    assert "layout question/answer; columns not shown to the model: Id" in said.err
    assert f"{figures['tasks']} of 30 rows are held out" in said.err
    assert (figures["success"], figures["episodes"]) == (1, figures["tasks"])
    said = pz(f"eval --data {sums} --agent expert --json")
    assert json.loads(said.out)["tasks"] == 30
    with pytest.raises(ConfigError, match="one of --env and --data"):
        pz("eval")


def test_data_show_marks_the_trained_tokens_and_escapes_control_characters(pz, tmp_path, sums):
    path = write_chats(tmp_path, [["a", "b"], ["ping?", "po\x1bng"]])
    shown = pz(f"data show {path} --row 2").out
    before, _, trained = shown.rpartition("[[")
    assert "ping?" in before
    assert trained.startswith("po\\x1bng")
    assert "pays for: 1\n" in pz(f"data show {sums} --prompts").out


@pytest.mark.parametrize("flag", ["", "--prompts"])
def test_data_show_names_what_eval_refuses(pz, tmp_path, flag):
    (path := tmp_path / "halves.csv").write_text(
        "question;response;answer\nHalf of 3?;Divide.;1,5\n"
    )
    shown = pz(f"data show {path} {flag}").out
    assert "decimal comma" in shown
    assert "All rows" not in shown


@pytest.mark.parametrize("key", ["output", "datasets.0.output", "datasets.output"])
def test_a_column_is_named_with_set(pz, key):
    values = json.loads(pz(f"train --data a.csv --model tiny --set {key}=sum --print-config").out)
    assert (values["datasets"][0]["output"], values["datasets"][0]["split"]) == ("sum", "both")


def test_a_run_that_began_on_a_whole_file_goes_on_with_it(pz, tmp_path, sums):
    command = f"train --data {sums} --model tiny --epochs 3 --out run --print-config"
    began = pz(f"{command} --set split=train").out
    assert pz(command).out != began
    (tmp_path / "run").mkdir()
    stored = {**json.loads(began), FORMAT_KEY: FORMAT_VERSION}
    (tmp_path / "run" / "config.json").write_text(json.dumps(stored))
    resumed = json.loads(pz("train --out run --print-config").out)
    assert (resumed["datasets"], resumed["steps"]) == (stored["datasets"], stored["steps"])


def test_every_command_has_a_summary_and_an_example(pz):
    assert "..." not in pz("--help").out.partition("Commands:")[2]
    pending = [("", typer.main.get_command(app))]
    while pending:
        path, group = pending.pop()
        for name, command in getattr(group, "commands", {}).items():
            assert f" pz-agents {path}{name}" in pz(f"{path}{name} --help").out
            pending.append((f"{path}{name} ", command))


def test_a_changed_file_is_read_again_by_the_next_run_and_not_by_this_one(tmp_path):
    settings = TrainSettings(algorithm="sft", datasets=["chats.jsonl"], steps=1, groups_per_step=1)
    write_chats(tmp_path, [["Say it.", "first"]])
    running = Player(settings)
    assert running.play(1)[0].steps[0].action == "first"
    write_chats(tmp_path, [["Say it.", "second"]])
    assert running.play(2)[0].steps[0].action == "first"
    assert Player(settings, running.policy).play(1)[0].steps[0].action == "second"


def test_eval_of_a_run_plays_its_own_rows(pz, tmp_path, monkeypatch):
    rows = "".join(f"Add {n} and 1.,{n + 1}\n" for n in range(90))
    (tmp_path / "qa.csv").write_text(f"question,answer\n{rows}")
    asked, ask = [], _QuestionEnv._ask
    monkeypatch.setattr(
        _QuestionEnv, "_ask", lambda env, row, name: asked.append(name) or ask(env, row, name)
    )
    sizes = "--steps 1 --set eval_episodes=2 --set verdict_episodes=0"
    said = pz(f"train --data qa.csv --model tiny --preset smoke {sizes} --out run").err
    evaluate = said.partition("evaluate: pz-agents ")[2].partition("\n")[0]
    own = set(asked[-2:])
    asked.clear()
    assert json.loads(pz("eval --agent run -n 2 --json").out)["episodes"] == 2
    assert set(asked) == own
    asked.clear()
    pz(f"{evaluate} -n 2")
    assert set(asked) == own
    assert "leave out --data" in pz("eval --agent run --data qa.csv -n 2").err
    assert "For those" not in pz("eval --agent run --data qa.csv").err
