"""A resumed run keeps every value that the user does not give, and refuses their changes."""

import json
import shutil
from pathlib import Path

import pytest
from stored_samples import store_config
from train_commands import build

from pz_agents import train
from pz_agents.algorithms import load_trainer
from pz_agents.config.origins import flatten_settings, replace_value
from pz_agents.methods import TRAINER_PLACES
from pz_agents.models import tiny_folder
from pz_agents.policy_records.play import PlayRecord, write_play_record
from pz_agents.sdk import load_agent
from pz_agents.settings import presets, resolve
from pz_agents.settings.rules import policy
from pz_agents.settings.sources import read_settings
from pz_agents.training import run
from pz_agents.training.metrics import read_metrics
from pz_agents.training.resuming import check_stored, keep_stored_values, write_settings
from pz_agents.training.run import settings_of
from pz_agents.unizero.replay_files import read_episodes
from pz_envs.errors import ConfigError
from pz_envs.scienceworld.tasks import episodes
from tests.support.written_out import written_out

LINE = "pz/NumberLine-v0"
KEPT = ("quick", "smoke", "debug", "cpu", "exploring", "paper", "tasks", "gpu-lora", "8x80gb-7b")
RUN = Path("new")
GRPO = f"--env {LINE} --algorithm grpo"
CONFIG = RUN / "checkpoints" / "step_000001" / "config.json"

pytestmark = pytest.mark.usefixtures("no_plots")


@pytest.fixture(autouse=True)
def _in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def retune(monkeypatch):
    """Return a function that lowers every rate, weight and other float of every preset."""
    read = presets._read

    def read_retuned(file):
        values = dict(read(file))
        for path, value in list(flatten_settings(values)):
            if isinstance(value, float):
                values = replace_value(values, path, 0.9 * value)
        if file.stem == "base" and file.parent.name in ("planner", "priorzero-planner", "drrn"):
            values["learning_rate"] = 0.0123
        if file.stem == "base" and file.parent.name in ("graph", "learn"):  # they have no rate
            values["seed"] = 7
        return values

    def retune():
        monkeypatch.setattr(presets, "_read", read_retuned)
        monkeypatch.setattr(policy, "reinforcement_rate", lambda *_, **__: 1.8e-4)

    return retune


def store(settings, run=RUN, *, has_origins=True):
    """Write what a run's first checkpoint has of its settings; return that file."""
    config = run / CONFIG.relative_to(RUN)
    config.parent.mkdir(parents=True, exist_ok=True)
    write_settings(run, settings)
    shutil.copyfile(run / "config.json", config)
    if not has_origins:
        (run / "origins.json").unlink()
    return config


def resume(command):
    settings = build(f"{GRPO} {command}")
    check_stored(CONFIG, settings, RUN)
    return settings


@pytest.mark.parametrize("has_origins", [True, False])
@pytest.mark.parametrize("algorithm", ["grpo", *TRAINER_PLACES])
def test_a_run_of_any_preset_keeps_its_values_when_all_rates_change(algorithm, has_origins, retune):
    names = presets.list_names(algorithm)
    start = {"env": LINE, "algorithm": algorithm}
    commands = [start, *(start | {"preset": name} for name in names if name in KEPT)]
    for command in commands:
        command |= {"model": "mini"} if command.get("preset") == "paper" else {}
    began = [settings_of(command) for command in commands]
    configs = [store(s, Path(str(n)), has_origins=has_origins) for n, s in enumerate(began)]
    retune()
    assert settings_of(start).identity() != began[0].identity()
    for command, before, config in zip(commands, began, configs, strict=True):
        resumed = keep_stored_values(settings_of(command), config.parents[2], "auto")
        check_stored(config, resumed, config.parents[2])
        assert resumed.identity() == before.identity()


SHORT = {"env": LINE, "max_turns": 2, "eval_episodes": 0, "verdict_episodes": 0, "out": "run"}
TRAINERS = {
    "grpo": {"preset": "smoke", "max_new_tokens": 2},
    "unizero": {"preset": "cpu,smoke"},
    "priorzero": {"preset": "debug"},
    "priorzero-ppo": {"preset": "debug", "groups_per_step": 2},
    "planner": {"preset": "smoke", "width": 8, "updates": 1, "expansions": 2},
    "priorzero-planner": {"preset": "smoke", "width": 8, "updates": 1, "expansions": 2},
    "drrn": {"preset": "smoke"},
    "graph": {"preset": "smoke"},
    "learn": {"preset": "smoke", "model": "scripted:+"},
}


@pytest.mark.slow
@pytest.mark.parametrize("algorithm", TRAINERS)
def test_each_trainer_trains_on_with_its_own_rates(algorithm, retune, caplog):
    given = SHORT | TRAINERS[algorithm] | {"algorithm": algorithm}
    train(**given, steps=1)
    began = json.loads(Path("run/config.json").read_text())
    retune()
    train(**given, steps=2)
    assert caplog.text.count("the run goes on with the values that it began with") == 1
    assert json.loads(Path("run/config.json").read_text()) == began | {"steps": 2}
    assert read_metrics(Path("run/metrics.jsonl"))[-1]["step"] == 2
    with pytest.raises(ConfigError, match="`seed` was 0"):
        train(**given, steps=3, seed=1)


@pytest.mark.parametrize("has_origins", [True, False])
@pytest.mark.parametrize(
    ("then", "now", "named"),
    [
        ("--set warmup_updates=3", "--set warmup_updates=4", "`warmup_updates` was 3"),
        ("", "--set options.surrogate=reinforce", "`options.surrogate` was"),
        ("", "--set env_kwargs.max_position=9", "`env_kwargs.max_position` was None"),
        ("", "--model tiny", "`model` was 'mini'"),
        ("", "--preset gpu-lora", "`learning_rate` was 0.0002"),
        ("--algorithm dapo", "", "`algorithm` was 'dapo'"),
        (
            "--algorithm unizero",
            "--algorithm unizero --set variant=plain",
            "`variant` was 'new-tasks'",
        ),
        (
            "--algorithm unizero",
            "--algorithm unizero --set learner.td_steps=7",
            "`learner.td_steps` was 3",
        ),
    ],
)
def test_a_changed_command_is_refused_by_its_change(then, now, named, has_origins, retune):
    store(build(f"{GRPO} {then}"), has_origins=has_origins)
    retune()
    with pytest.raises(ConfigError, match=named):
        resume(now)


@pytest.mark.parametrize(
    ("then", "now", "name"),
    [
        ("--preset smoke", "", "group_size"),
        ("--algorithm sft --steps 2", "--algorithm sft", "steps"),
    ],
)
def test_dropped_flag_is_refused_only_where_origins_are_known(then, now, name):
    began = build(f"{GRPO} {then}")
    store(began)
    with pytest.raises(ConfigError, match=f"`{name}` was 2"):
        resume(now)
    store(began, has_origins=False)
    assert getattr(resume(now), name) == 2


def test_a_setting_that_is_left_out_later_is_refused_also_after_a_resume_by_the_folder():
    store(build(f"{GRPO} --set group_size=3"))
    store(build("--out new --steps 300"))
    with pytest.raises(ConfigError, match="`group_size` was 3"):
        resume("")


def test_a_resume_by_the_folder_does_not_make_the_presets_values_the_users(retune):
    store(build(f"{GRPO} --algorithm unizero --preset exploring"))
    store(build("--out new --steps 300"))
    retune()
    resumed = resume("--algorithm unizero --preset exploring")
    assert (resumed.learner.learning_rate, resumed.steps) == (6e-3, 300)
    assert str(resumed.origin_of("learner", "learning_rate")) == "stored run"
    assert build("--out new --preset exploring").learner.learning_rate == 6e-3


def test_more_steps_keep_the_sizes_of_a_plain_run_and_a_free_setting_may_be_left_out(caplog):
    began = build(f"{GRPO} --algorithm priorzero --preset cpu --set threads=2")
    store(began)
    resumed = resume("--algorithm priorzero --preset cpu --steps 24")
    assert resumed.identity() == began.identity() | {"steps": 24}
    assert (resumed.preset, resumed.eval_episodes, resumed.threads) == ("cpu", 2, 1)


@pytest.mark.parametrize("has_origins", [True, False])
def test_a_run_may_go_on_with_other_hardware_and_evaluations(has_origins, caplog):
    store(
        build(f"{GRPO} --preset 8x40gb-7b,debug --set eval_episodes=9"),
        has_origins=has_origins,
    )
    resumed = resume("--preset 8x80gb-7b,debug")
    assert (resumed.offload, resumed.engine_memory, resumed.eval_episodes) == (False, 0.7, 2)
    assert resume("--preset 8x40gb-7b-split,debug").engines == 4
    assert not caplog.text


def test_a_run_of_a_few_steps_goes_on_to_its_presets_steps():
    store(build(f"{GRPO} --steps 2"))
    assert resume("").steps == 80


def test_a_run_that_begins_anew_takes_todays_values(retune):
    store(build(f"{GRPO}"))
    retune()
    assert build(f"{GRPO} --resume never").learning_rate == pytest.approx(1.8e-4)
    assert build(f"{GRPO} --set seed=1").learning_rate == pytest.approx(1.8e-4)
    elsewhere = build(f"{GRPO} --out other --resume {CONFIG.parent}")
    assert elsewhere.learning_rate == 2e-4


def test_settings_that_a_script_constructs_keep_the_stored_values_too(retune):
    kind = load_trainer("unizero").Settings
    store(written_out(kind, env=LINE, preset="quick"))
    retune()
    today = written_out(kind, env=LINE, preset="quick")
    assert keep_stored_values(today, RUN, "auto").learner.learning_rate == 1e-3
    changed = today.model_copy(update={"temperature": 0.75})
    with pytest.raises(ConfigError, match="`temperature` was"):
        check_stored(CONFIG, keep_stored_values(changed, RUN, "auto"), RUN)


@pytest.mark.parametrize("text", ["", "[]", '{"origins": 3}', '{"origins": {"seed": 1}}'])
def test_a_run_does_without_damaged_origins(text):
    store(began := build(f"{GRPO}"))
    (RUN / "origins.json").write_text(text)
    assert resume("") == began
    assert read_settings(RUN).learning_rate == began.learning_rate


GAMES = """
from pz_envs.textenv import Outcome, TextEnv

class Cellar(TextEnv):
    def _start(self, seed, options):
        self._task_id, self._max_score = "cellar", 1.0
        return Outcome("A hall.", 0.0, admissible_commands=("dig", "wait"))

    def _advance(self, command):
        won = command == "dig"
        return Outcome("A pit.", float(won), float(won), won, won, admissible_commands=("dig",))
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "given",
    [
        {"algorithm": "unizero", "preset": "exploring,smoke", "exploring": {"fit_updates": 2}},
        {"algorithm": "priorzero-ppo", "preset": "debug", "groups_per_step": 2, "off_policy": 1},
    ],
    ids=lambda given: given["algorithm"],
)
def test_a_run_on_a_users_game_resumes_and_plays_after_its_project_has_moved(given, monkeypatch):
    before, after = Path("before").absolute(), Path("after").absolute()
    before.mkdir()
    (before / "games.py").write_text(GAMES)
    monkeypatch.chdir(before)
    given = SHORT | given | {"env": "./games.py:Cellar"}
    train(**given, steps=2)
    monkeypatch.chdir(before.rename(after))
    if given["algorithm"] == "priorzero-ppo":  # its search offers the commands that it has seen
        assert len(load_agent("run")._actor_of(f"{after}/games.py:Cellar").commands) == 2
    train(**given, steps=3)
    train(**given, steps=4)
    games = [episode["env"] for episode in read_episodes(Path("run"))]
    assert list(dict.fromkeys(games)) == [f"{home}/games.py:Cellar" for home in (before, after)]


OWN_ALGORITHM = """
from pz_agents.algorithms import grpo

class Options(grpo.Options):
    scale_by: float = {}

MINE = grpo.GRPO._replace(defaults=Options())
"""


def test_a_run_without_a_checkpoint_takes_an_edited_default_of_the_users_algorithm():
    given = {"algorithm": "./mine.py:MINE", "env": LINE, "steps": 1}
    Path("mine.py").write_text(OWN_ALGORITHM.format(0.0))
    RUN.mkdir()
    write_settings(RUN, settings_of(given))
    Path("mine.py").write_text(OWN_ALGORITHM.format(0.25))
    repeated = keep_stored_values(settings_of(given), RUN, "auto")
    assert repeated.resolved()["options"]["scale_by"] == 0.25


def test_a_run_without_a_checkpoint_does_not_pass_on_its_steps(tmp_path):
    given = {"algorithm": "go-explore", "env": LINE}
    write_settings(tmp_path, resolve({**given, "steps": 5000}, "a test"))
    assert keep_stored_values(resolve(given, "a test"), tmp_path, "auto").steps == 20


def test_a_shared_run_keeps_its_values_before_its_first_checkpoint(retune):
    given = {"algorithm": "grpo", "env": LINE, "model": "tiny"}
    write_settings(RUN, began := settings_of(given))
    retune()
    today = settings_of(given)
    assert keep_stored_values(today, RUN, "auto") == today != began
    assert keep_stored_values(today, RUN, "auto", is_shared=True).identity() == began.identity()


SMALL = {"env": "pz/NumberLine-v0", "max_turns": 1, "reward_function": "reward.py:pay"}


def test_imitation_by_a_large_model_goes_on_at_the_earlier_default_rate(tmp_path):
    settings = settings_of({**SMALL, "algorithm": "sft", "model": "lab/big-8b"})
    assert settings.learning_rate == 1e-5
    store_config(tmp_path, settings.resolved() | {"learning_rate": 4e-4})
    assert keep_stored_values(settings, tmp_path, "auto").learning_rate == 4e-4


@pytest.mark.slow
@pytest.mark.java
def test_resumed_run_plays_all_of_scienceworld(tmp_path, monkeypatch, caplog, no_plots):
    tasks = episodes("boil", "train")[:1] + episodes("melt", "train")[:2]
    monkeypatch.setattr("pz_envs.scienceworld.env.episodes", lambda *_: tasks)
    given = {"algorithm": "drrn", "preset": "smoke", "env": "pz/ScienceWorld-v0", "max_turns": 1}
    given["env_kwargs"] = {"admissible_mode": "experiments", "draw": "task"}
    train(**given, steps=1, eval_episodes=0, verdict_episodes=0, out=tmp_path)
    train(steps=2, eval_episodes="all", out=tmp_path)
    assert "of 3 evaluated tasks" in caplog.text


def test_a_script_resumes_a_run_that_took_nothing_from_its_models_record(caplog):
    shutil.copytree(tiny_folder(), "start")
    values = {"env": LINE, "model": "start", "steps": 2, "preset": "none"}
    began = run.settings_of(values)
    store(began, Path("run"))
    play = {LINE: {"max_turns": 3, "env_kwargs": {"max_position": 9}}}
    write_play_record(Path("start"), PlayRecord(choose=True, temperature=0.5, environments=play))
    today = run.settings_of(values)
    assert (today.choose, today.max_turns, today.env_kwargs) == (True, 3, {"max_position": 9})
    resumed = keep_stored_values(today, Path("run"), "auto")
    check_stored(Path("run/config.json"), resumed, Path("run"))
    assert resumed.resolved() == began.resolved()
    assert "`choose`" in caplog.text
