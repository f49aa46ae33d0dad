"""Whether a run may start, and what is said of settings that its method lacks or ignores."""

import os
import subprocess
import sys

import pytest
from typer.testing import CliRunner

from pz_agents.cli import app
from pz_agents.commands.start_check import check_start
from pz_agents.prompting import ZeroShot
from pz_agents.settings import resolve
from pz_agents.settings.report import list_remarks
from pz_bench.matrix import Matrix, expand
from pz_bench.runner.refusals import explain_refusal
from pz_envs.errors import ConfigError

LINE = "pz/NumberLine-v0"
CONFLICTS = [
    ("ppo", {"backend": "trl"}, "ppo has a critic"),
    ("grpo", {"backend": "trl", "workers": 2}, "cannot follow `workers`"),
    ("r3l", {"agent": "tools"}, "cannot train the agent tools"),
    ("r3l", {"agent": "react"}, "only the agent `zeroshot`"),
    ("grpo", {"agent": "tools", "agent_kwargs.prompt": "Go."}, "takes no `prompt`"),
    ("grpo", {"choose": "think", "max_new_tokens": 8}, "too short"),
    ("grpo", {"early_stopping.metric": "eval_success"}, "eval_episodes"),
]


def build(algorithm, **given):
    plain = {"variant": "plain"} if algorithm == "priorzero" else {}
    return resolve(
        {"algorithm": algorithm, "env": LINE, "preset": "smoke", **plain, **given}, "test"
    )


@pytest.mark.parametrize("command", ["plan", "train"])
@pytest.mark.parametrize(("algorithm", "given", "words"), CONFLICTS)
def test_plan_refuses_what_train_does(tmp_path, command, algorithm, given, words):
    flags = ["--algorithm", algorithm, "--env", LINE, "--model", "mini", "--steps", "1"]
    flags += [word for name, value in given.items() for word in ("--set", f"{name}={value}")]
    result = CliRunner().invoke(app, [command, *flags, "--out", str(tmp_path / "run")])
    assert isinstance(result.exception, ConfigError)
    assert words in str(result.exception)
    assert not (tmp_path / "run" / "metrics.jsonl").exists()


@pytest.mark.parametrize(("algorithm", "given", "words"), CONFLICTS[:4])
def test_matrix_refuses_what_train_does(algorithm, given, words):
    row = {"algorithms": [algorithm], "environments": [LINE], "models": ["mini"], "train": given}
    [spec] = expand(Matrix(name="m", rows=[row]))
    assert words in explain_refusal(spec)


@pytest.mark.parametrize("flags", [[], ["--rehearse"]])
def test_plan_refuses_a_search_without_a_list(flags):
    words = ["plan", "--algorithm", "unizero", "--env", "pz/Countdown-v0", *flags]
    assert "lists none" in str(CliRunner().invoke(app, words).exception)


@pytest.mark.parametrize(
    ("algorithm", "given", "words"),
    [
        ("planner", {"search": "environment", "memory": "always"}, "uses no memory"),
        ("priorzero-ppo", {"prompt_template": "a.j2", "language": {"kind": "own"}}, "own prompt"),
        ("sft", {"env": "pz/2048-v0"}, "has none"),
    ],
)
def test_conflict_is_known_on_any_machine(algorithm, given, words):
    with pytest.raises(ConfigError, match=words):
        check_start(build(algorithm, **given), here=False)


@pytest.mark.parametrize(
    ("algorithm", "given", "words"),
    [
        ("unizero", {"root_policy": "collections:Counter"}, "no subclass"),
        ("unizero", {"reader": "collections:Counter"}, "no subclass"),
        ("priorzero", {"targets": "visit", "wm_llm_ratio": 0.5}, "take policy"),
        ("learn", {"agent": "react", "model": "tiny"}, "cannot learn"),
        ("learn", {"agent": "random", "model": "tiny"}, "takes no `model`"),
    ],
)
def test_wrong_part_is_known_before_it_is_built(algorithm, given, words):
    with pytest.raises(ConfigError, match=words):
        check_start(build(algorithm, **given))


class OwnPrompt(ZeroShot):
    def __init__(self, model, prompt="", **options):
        super().__init__(model, **options)


@pytest.mark.parametrize("prompt", ["Be brief.", {"system": "Be brief."}])
def test_own_prompt_is_no_protocols(prompt):
    given = {"model": "mini", "agent_kwargs": {"prompt": prompt}}
    check_start(build("sft", agent=f"{__file__}:OwnPrompt", **given), here=False)


def test_sft_refuses_a_protocols_prompt():
    settings = build("sft", model="mini", agent_kwargs={"prompt": {"user": "Go."}})
    with pytest.raises(ConfigError, match="a protocol's `prompt`"):
        check_start(settings, here=False)


def test_run_for_another_machine_needs_no_model_here():
    settings = build("grpo", model="/models/elsewhere")
    check_start(settings, here=False)
    with pytest.raises(ConfigError, match="elsewhere"):
        check_start(settings)


@pytest.mark.parametrize(
    ("algorithm", "given", "words"),
    [
        ("priorzero", {"workers": 2}, "priorzero .*has no such setting.* grpo .*`slots`"),
        ("unizero", {"datasets": ["qa.csv"]}, "unizero has no such setting.*--env"),
        ("grpo", {"slots": 4}, "grpo has no such setting.* unizero.*`concurrency`"),
        ("grpo", {"stop_erly": True}, "Known: "),
    ],
)
def test_setting_of_another_method_is_refused_by_name(algorithm, given, words):
    with pytest.raises(ConfigError, match=words):
        build(algorithm, **given)


@pytest.mark.parametrize(
    ("given", "ignored"),
    [
        ({"temperature": 2, "root": {"mode": "improve"}}, ["temperature"]),
        ({"temperature": 2, "search": {"rule": "gumbel"}}, ["temperature"]),
        ({"root": {"adaptive_gain": 0.1}}, ["root.adaptive_gain"]),
        ({"temperature": 0.25, "root": {"mode": "improve"}}, []),
        ({"temperature": 2}, []),
        ({"wm_llm_ratio": 1, "language_learner": {"kl": 0.3}}, ["language_learner.kl"]),
    ],
)
def test_ignored_setting_is_named(given, ignored):
    lines = [line for line in list_remarks(build("priorzero", **given)) if " ignores " in line]
    assert [line.split("`")[1] for line in lines] == ignored


def test_template_of_a_learned_prior_is_named():
    language = {"model": "mini", "kind": "learned", "template": "brief"}
    settings = build("planner", language=language, warm_start="none")
    assert "ignores `language.template`" in " ".join(list_remarks(settings))


@pytest.mark.parametrize(("level", "warns"), [("1", False), ("2", True)])
def test_level_may_be_in_quotes(level, warns):
    settings = build("grpo", env="pz/Math-v0", model="mini-math", env_kwargs={"level": level})
    assert ("problems of level 1" in " ".join(list_remarks(settings))) == warns
    check_start(settings)


@pytest.mark.slow
def test_data_show_spells_out_what_the_locale_lacks(tmp_path):
    (tmp_path / "qa.csv").write_text("question,answer\n好?,2\n", "utf-8")
    main = "from pz_agents.cli import main; main()"
    command = [sys.executable, "-c", main, "data", "show", tmp_path / "qa.csv"]
    shown = subprocess.check_output(command, env=os.environ | {"PYTHONIOENCODING": "latin-1"})
    assert rb"\u597d?" in shown


@pytest.mark.parametrize("algorithm", ["sft", "distill", "grpo"])
def test_unlearned_reward_function_is_named(algorithm):
    remarks = " ".join(list_remarks(build(algorithm, reward_function="./pay.py:pay")))
    assert ("ignores `reward_function`" in remarks) == (algorithm != "grpo")
