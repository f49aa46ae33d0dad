"""`plan --rehearse` measures real prompts, and names each fault with a mend that removes it."""

import contextlib
import json
import re
import shutil

import pytest

from pz_agents import cli
from pz_agents.commands.train_options import parse_assignments
from pz_agents.config import merge_settings
from pz_agents.errors import WrongModelError
from pz_agents.learner.memory import Machine
from pz_agents.llm_rl import rehearsal
from pz_agents.llm_rl.collector import Player
from pz_agents.llm_rl.rehearsal import Rehearser
from pz_agents.llm_rl.rehearsal_checks import measure_prompts
from pz_agents.models import tiny_folder
from pz_agents.priors.rehearsal import PriorRehearser
from pz_agents.training.run import settings_of
from pz_bench import cli as bench
from pz_envs.scienceworld.engine import missing_engine

LAB = '''
from pz_envs.textenv import Outcome, TextEnv


class Lab(TextEnv):
    """`work` twice wins; any other command after the first is fatal."""

    def __init__(self, listed=2, pay=0.5, fatal=0.0, admissible_commands=False, **kwargs):
        super().__init__(**kwargs)
        self.pay, self.fatal = pay, fatal
        self.commands = tuple(f"spill {n}" for n in range(listed)) if admissible_commands else None

    def _start(self, seed, options):
        self.done = 0
        return Outcome("A lab.", 0, admissible_commands=self.commands)

    def _advance(self, command):
        if command != "work" and self.done:
            return Outcome("Lost.", 0, self.fatal, terminated=True)
        self.done += command == "work"
        won, pay = self.done == 2, self.pay * (command == "work")
        return Outcome("A lab.", self.done / 2, pay, won, won, True, self.commands)

    def expert_action(self):
        return "work"
'''
QWEN = "Qwen/Qwen2.5-1.5B-Instruct"


@pytest.fixture(scope="module")
def lab(tmp_path_factory):
    """Return a run whose model has a tokenizer, a context of 8,192 tokens, and no weights."""
    folder = tmp_path_factory.mktemp("lab")
    (folder / "lab.py").write_text(LAB)
    model = shutil.copytree(
        tiny_folder(), folder / "model", ignore=lambda *_: ["model.safetensors"]
    )
    config = json.loads((model / "config.json").read_text())
    config |= {"max_position_embeddings": 8192, "pz_template": "chat"}
    (model / "config.json").write_text(json.dumps(config))
    sizes = {"preset": "none", "steps": 1, "groups_per_step": 2, "group_size": 8, "max_turns": 4}
    return {"env": f"{folder}/lab.py:Lab", "model": str(model), "template": "chat", **sizes}


def rehearse(values):
    return Rehearser(cpus=3).run(settings_of(values), Machine())


@pytest.mark.parametrize("algorithm", ["grpo", "opmd", "raft", "opmd-reweight", "r3l", "ppo"])
def test_a_sound_run_prefers_its_wins(lab, algorithm):
    rehearsal = rehearse(lab | {"algorithm": algorithm})
    assert rehearsal.problems == ()
    assert rehearsal.preferred == rehearsal.compared == 2
    assert rehearsal.longest_row > rehearsal.tokens.first > rehearsal.tokens.later > 0


@pytest.mark.parametrize(
    ("fault", "named"),
    [
        ({"env_kwargs": {"listed": 600}}, "lists up to 600 commands.*overflow the context"),
        (
            {"algorithm": "raft", "env_kwargs": {"pay": 0.46}, "options": {"accept": 1.0}},
            "raft does not prefer a win.* 0.92",
        ),
        ({"algorithm": "opmd-reweight", "env_kwargs": {"pay": 0.46}}, "`success_advantage`"),
        ({"env_kwargs": {"fatal": -1.5}}, "Nonsense earns 0, .* -1"),
        ({"runtime": "ray", "workers": 4}, "takes 4 CPUs .* has 3"),
        ({"template": "brief", "env_kwargs": {"reply_format": "tags"}}, "cannot read replies"),
    ],
)
def test_a_fault_is_named_and_its_mend_removes_it(lab, fault, named):
    problems = rehearse(lab | fault).problems
    assert re.search(named, " ".join(problem.text for problem in problems))
    mend = parse_assignments(re.findall(r"--set ([\w.=]+)", problems[0].mend))
    assert rehearse(merge_settings(lab | fault, mend)).problems == ()


@pytest.mark.java
@pytest.mark.skipif(missing_engine() is not None, reason="needs ScienceWorld")
def test_a_heap_that_cannot_hold_a_workers_games_is_named(lab):
    small = {"groups_per_step": 1, "max_turns": 1, "env": "pz/ScienceWorld-FindPlant-v0"}
    small["env_kwargs"] = {"heap_mb": 100, "admissible_commands": False}
    (problem,) = rehearse(lab | small).problems
    assert problem.text == "A worker opens 8 games at once, and Java's heap holds 7"


def test_the_tokens_are_those_of_a_real_run():
    values = {"env": "pz/FrozenLake-v0", "groups_per_step": 2, "group_size": 4, "max_turns": 2}
    values |= {"algorithm": "grpo", "choose": True}
    with contextlib.closing(Player(settings_of(values))) as player:
        real = measure_prompts(player.play(1))[0]
    assert rehearse(values).tokens == pytest.approx(real, rel=0.2)


def test_missing_data_and_a_missing_tokenizer_come_with_their_commands(monkeypatch, tmp_path):
    monkeypatch.setenv("PZ_DATA", str(tmp_path))
    data, tokenizer = rehearse({"env": "pz/DAPOMath-v0", "model": "nobody/qwen2.5-7b"}).problems
    assert "pz-envs data" in data.mend
    assert tokenizer.mend.startswith("hf download nobody/qwen2.5-7b")


def test_the_exit_code_says_whether_there_is_a_problem(lab, capsys, monkeypatch):
    def exit_code(words):
        monkeypatch.setattr("sys.argv", ["pz-agents", *words])
        with pytest.raises(SystemExit) as ended:
            cli.main()
        return ended.value.code

    words = ["plan", "--rehearse", "--env", lab["env"], "--model", lab["model"], "--cpus", "1"]
    assert exit_code(words) == 0
    assert "found no problem" in capsys.readouterr().out
    assert exit_code([*words, "--workers", "2", "--set", "runtime=ray"]) == 2
    assert "fix: Let them share CPUs" in capsys.readouterr().out


def test_a_matrix_is_planned_with_the_measured_tokens(lab, tmp_path, capsys):
    train = {"groups_per_step": 2, "group_size": 4, "max_tokens_per_microbatch": 1}
    row = {"algorithms": ["raft", "react", "random"], "environments": [lab["env"]]}
    row |= {"models": [QWEN], "max_turns": 4, "env_kwargs": {"listed": 150}, "train": train}
    (tmp_path / "lab.yaml").write_text(json.dumps({"name": "lab", "rows": [row]}))

    def plan(*options):
        words = ["plan", "--matrix", str(tmp_path / "lab.yaml"), "--runs", str(tmp_path), "--json"]
        code = bench.main([*words, "--gpus", "8x80", *options])
        return code, json.loads(capsys.readouterr().out)["cells"]

    options = ("--rehearse", "--tokenizer", lab["model"])
    (_, assumed), (code, measured) = plan(), plan(*options)
    assert code == 0
    assert [bool(cell["rehearsal"]["tokens"]) for cell in measured] == [True, True, False]
    assert sum(measured[0]["learner_bytes"].values()) > sum(assumed[0]["learner_bytes"].values())
    code, cells = plan(
        *options, "--set", "env_kwargs.pay=0.4", "--set", "train.options.accept=1.0", "-a", "raft"
    )
    assert code == 2
    assert cells[0]["rehearsal"]["problems"][0]["mend"] == "--set train.options.accept=success"


def test_a_priors_prompts_grow_with_its_history(lab):
    def rehearse_prior(history):
        values = {"algorithm": "priorzero", "preset": "v2", "env": lab["env"]}
        values["language"] = {"model": lab["model"], "history": history}
        return PriorRehearser().run(settings_of(values), Machine())

    short, long = rehearse_prior(0), rehearse_prior(5)
    assert (long.problems, long.has_plan) == ((), True)
    assert long.longest_row > short.longest_row > 0


def test_recommended_prior_is_rehearsed_with_and_without_a_list(lab):
    def rehearse_prior(**kwargs):
        values = {"algorithm": "priorzero", "preset": "recommended", "env_kwargs": kwargs}
        settings = settings_of(values | {"env": lab["env"], "model": lab["model"]})
        return PriorRehearser().run(settings, Machine.parse("1x24"))

    [problem] = rehearse_prior(listed=600).problems
    assert problem.mend == "--set env_kwargs.admissible_commands=false"
    mended = rehearse_prior(listed=600, admissible_commands=False)
    assert (mended.problems, mended.has_plan, mended.turns) == ((), True, 2)


def write_questions(folder, answer="{answer}", long=0):
    rows = [
        {
            "question": f"What is {n} + 1?" + " Think." * 9000 * (n >= 40 - long),
            "answer": answer.format(answer=n + 1),
        }
        for n in range(40)
    ]
    (folder / "questions.jsonl").write_text("\n".join(map(json.dumps, rows)))
    return {"datasets": [{"path": str(folder / "questions.jsonl")}], "max_new_tokens": 128}


@pytest.fixture
def quiz(lab):
    return {"model": lab["model"], "groups_per_step": 2, "group_size": 4}


def test_a_file_of_questions_is_rehearsed(quiz, tmp_path):
    rehearsal = rehearse(quiz | write_questions(tmp_path))
    assert rehearsal.problems == ()
    assert rehearsal.preferred == rehearsal.compared == 2


def test_long_questions_are_found_outside_the_first_step_too(quiz, tmp_path):
    problems = rehearse(quiz | write_questions(tmp_path, long=3)).problems
    assert any(problem.text.startswith("3 questions do not fit") for problem in problems)


@pytest.mark.parametrize(
    ("fault", "named"),
    [
        ({"agent": "program:python absent.py"}, "No file absent.py"),
        ({"agent": "program:python", "agent_kwargs": {"max_cals": 3}}, "max_cals"),
        ({"agent": "best-of-n", "agent_kwargs": {"trails": 3}}, "trails"),
        ({"agent": "reflexion"}, "env_kwargs.attempts=3"),
        ({"reward_model": "./absent"}, "No model `./absent`"),
        ({"algorithm": "distill", "options": {"teacher_model": "./absent"}}, "absent"),
        ({"eval_metrics": "./absent.py:count"}, "absent.py"),
        ({"model": "openai:good@http://127.0.0.1:1/v1"}, "train"),
    ],
)
def test_what_keeps_a_run_from_starting_is_a_problem(lab, fault, named):
    (problem,) = rehearse(lab | fault).problems
    assert named in f"{problem.text}. {problem.mend}"


def test_a_search_whose_start_would_fail_is_a_problem(lab):
    values = {"algorithm": "unizero", "env": lab["env"], "eval_metrics": "./absent.py:count"}
    (problem,) = rehearse(values).problems
    assert "absent.py" in problem.text + problem.mend


def rehearse_reward(quiz, folder, earned):
    (folder / "pay.py").write_text(
        "def pay(completions, trajectories):\n"
        f"    return [float({earned}) for reply, episode in zip(completions, trajectories)]\n"
    )
    questions = write_questions(folder, "Add one.\n#### {answer}")
    return rehearse(quiz | questions | {"reward_function": f"{folder}/pay.py:pay"})


@pytest.mark.parametrize("mark", ["\\boxed{", "####", "<reasoning>", "Add one."])
def test_the_expert_writes_the_form_that_the_reward_reads(quiz, tmp_path, mark):
    rehearsal = rehearse_reward(quiz, tmp_path, f"episode.success and {mark!r} in reply")
    assert rehearsal.problems == ()
    assert rehearsal.preferred == rehearsal.compared == 2


def test_a_reward_that_no_form_earns_gets_a_note_with_the_reply(quiz, tmp_path):
    rehearsal = rehearse_reward(quiz, tmp_path, "'FINAL:' in reply")
    assert rehearsal.problems == ()
    assert re.search("paid no scripted reply.*<answer>", " ".join(rehearsal.notes))


@pytest.mark.parametrize("earned", ["1", "not episode.success"])
def test_a_reward_that_pays_losses_as_much_is_a_problem(quiz, tmp_path, earned):
    assert "does not prefer a win" in rehearse_reward(quiz, tmp_path, earned).problems[0].text


GAME = "pz/NumberLine-v0"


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
