"""A stop of any kind, in any phase of a run: what is saved, what is said, and going on."""

from __future__ import annotations

import errno
import itertools
import random
import resource
import signal
import sys

import pytest

pytest.importorskip("trl", reason="needs pz-agents[train]")

from pz_agents.algorithms import load_trainer
from pz_agents.interrupt import Interrupt, exit_status
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.llm_rl.collector import Player
from pz_agents.llm_rl.rewards import Rewards
from pz_agents.training import checkpoint, run
from pz_agents.training.metrics import MetricsLog, read_metrics
from pz_agents.training.run import settings_of, train
from pz_envs.errors import InfraError
from tests.agents.training.test_stops import UNIZERO, contents
from tests.support.house import HOUSE

pytestmark = pytest.mark.timeout(900)

SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1)
STOPS = (
    *("error", "disk"),
    *((number,) for number in SIGNALS),
    *((number, signal.SIGTERM) for number in SIGNALS),
)
COURSE = {"steps": 3, "save_every": 2, "eval_episodes": 2, "eval_every": 1}


def language_run(micro, algorithm):
    given = {"algorithm": algorithm, "env": "fleet_toy:ParityEnv", "model": str(micro)}
    given |= {"groups_per_step": 2, "group_size": 3, "max_new_tokens": 4, "max_turns": 1}
    return given | {
        "preset": "none",
        "learning_rate": 1e-3,
        "reward_function": "fleet_toy:by_place",
    }


@pytest.fixture(scope="module")
def unbroken(micro, tmp_path_factory):
    """Return the settings of a kind of run, and what that run leaves if nothing stops it."""
    runs = {}

    def find(algorithm):
        if algorithm not in runs:
            plain = {"algorithm": algorithm, "env": HOUSE, "slots": 2, "max_turns": 4}
            plain |= {"preset": "none", "episodes_per_step": 2}
            drrn = plain | {"batch_size": 2, "replay_ratio": 0.1}
            given = {"unizero": UNIZERO, "graph": plain, "drrn": drrn}.get(algorithm)
            settings = settings_of((given or language_run(micro, algorithm)) | COURSE, "test")
            folder = tmp_path_factory.mktemp(algorithm)
            train(settings, folder)
            runs[algorithm] = settings, left_by(folder)
        return runs[algorithm]

    return find


@pytest.fixture(autouse=True)
def _ignore_modules_of_other_tests(monkeypatch):
    """A checkpoint lists its process's modules, and the unbroken run was made earlier."""
    monkeypatch.setattr("pz_agents.training.inputs._list_modules", list)


def left_by(folder):
    files = contents(folder)
    if "checkpoints/step_000003/replay.pt" in files:
        del files["checkpoints/step_000003/manifest.json"]  # it has the hash of memory.pt
    sample = folder / "rollouts.jsonl"
    best = checkpoint.best(folder / "checkpoints").name
    return files | {"rollouts": sample.exists() and sample.read_bytes(), "best": best}


def strike(stop):
    if stop == "error":
        raise TimeoutError("injected")
    if stop == "disk":
        raise OSError(errno.EDQUOT, "Disk quota exceeded")
    try:
        signal.raise_signal(stop[0])
    finally:
        for number in stop[1:]:
            signal.raise_signal(number)


def with_stop(function, calls, at, when, stop):
    def stopping(*given, **named):
        is_due = next(calls) == at
        if is_due and when == "before":
            strike(stop)
        result = function(*given, **named)
        if is_due and when == "after":
            strike(stop)
        return result

    return stopping


def phases_of(algorithm):
    """Phase -> (owner, function, the call to stop at, before or after it, the step to be saved).

    A pair of steps is that after an error and that after a signal, which may wait.
    """
    kind = load_trainer(algorithm)
    is_language = not kind.EVALUATION_CHANGES_STATE
    phases = {
        "load": (kind, "__init__", 1, "before", 0),
        "collect": (kind, "collect", 2, "before", 1),
        "collected": (kind, "collect", 2, "after", 1),
        "learned": (kind, "learn", 3, "after", (2, 3)),
        "evaluate": (kind, "evaluate", 1, "before", 1),
        "evaluated": (kind, "evaluate", 2, "after", 2),
        "last evaluation": (kind, "evaluate", 3, "before", 3),
        "metrics": (MetricsLog, "write", 1, "before", 1),
        "metrics written": (MetricsLog, "write", 2, "after", 2),
        "save": (kind, "save", 1, "after", (0, 2)),
        "delete old": (checkpoint, "_delete_old", 1, "before", 2),
        "policy": (checkpoint, "newest", 2, "after", 3),
        "plots": (run, "plot_metrics", 1, "before", 3),
    }
    if is_language:
        phases |= {
            "play": (Player, "play", 2, "after", 1),
            "reward": (Rewards, "__call__", 3, "before", 1),
            "advantages": (kind, "_compute_advantages", 2, "before", 1),
        }
    if algorithm == "grpo":
        phases |= {
            "gradients": (PolicyUpdater, "accumulate", 2, "after", 1),
            "update": (PolicyUpdater, "take_one", 3, "after", (2, 3)),
        }
    return phases


def stop_and_go_on(settings, expected, folder, stop):
    """Run until the stop, check what is said, go on, and return the step that was saved."""
    handlers = [*map(signal.getsignal, SIGNALS)]
    error = None
    try:
        train(settings, folder)
    except (TimeoutError, InfraError, KeyboardInterrupt) as raised:
        error = raised
    finally:
        sys.setprofile(None)
    saved = checkpoint.last_step(folder)
    if error is None:
        assert isinstance(stop, tuple), "only a signal may come too late to matter"
        assert saved == settings.steps
    else:
        (note,) = error.__notes__
        assert note.startswith(f"Step {saved} is saved" if saved else "No step is saved")
        assert ("not saved" in note) == (len(read_metrics(folder / "metrics.jsonl")) > saved)
        if isinstance(stop, tuple):
            assert exit_status(error) == 128 + stop[0]
        else:
            assert ("over its quota" in str(error)) == (stop == "disk")
    assert [*map(signal.getsignal, SIGNALS)] == handlers
    assert not [*folder.glob("checkpoints/.*"), *folder.glob(".policy*")]
    assert not saved or checkpoint.problems(checkpoint.steps_in(folder / "checkpoints")[0]) == []
    policy = train(settings, folder)
    assert checkpoint.policy_step(policy) == settings.steps
    left = left_by(folder)
    assert {name for name in left | expected if left.get(name) != expected.get(name)} == set()
    return saved


def stop_in_phases(algorithm, unbroken, tmp_path, seed, count=None):
    settings, expected = unbroken(algorithm)
    rng = random.Random(seed)
    phases = list(phases_of(algorithm).items())
    stops = itertools.cycle(rng.sample(STOPS, len(STOPS)))
    for phase, (owner, name, at, when, step) in rng.sample(phases, count or len(phases)):
        stop, calls = next(stops), itertools.count(1)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(owner, name, with_stop(getattr(owner, name), calls, at, when, stop))
            saved = stop_and_go_on(settings, expected, tmp_path / phase, stop)
        assert next(calls) > at, phase
        assert saved == (step[isinstance(stop, tuple)] if isinstance(step, tuple) else step), phase


@pytest.mark.parametrize(("algorithm", "count"), [("grpo", None), ("graph", 5), ("unizero", 3)])
def test_after_a_stop_in_any_phase_the_run_goes_on_to_the_same_bytes(
    algorithm, count, unbroken, tmp_path
):
    stop_in_phases(algorithm, unbroken, tmp_path, 38, count)


@pytest.mark.sweep
@pytest.mark.parametrize("algorithm", ["grpo", "ppo", "unizero", "drrn"])
def test_stops_in_every_phase_with_another_seed(algorithm, unbroken, tmp_path):
    stop_in_phases(algorithm, unbroken, tmp_path, 0)


@pytest.mark.parametrize("points", [2, pytest.param(30, marks=pytest.mark.sweep)])
def test_a_signal_at_any_call_of_pz_loses_no_whole_step(points, unbroken, tmp_path):
    settings, expected = unbroken("grpo")
    rng = random.Random(points)
    calls, at, stop, folder, written = 0, 0, (), tmp_path / "counted", 0

    def count(frame, event, _):
        nonlocal calls, written
        name = frame.f_code.co_filename
        is_ours = "/pz_agents/" in name and not name.endswith(("interrupt.py", "/run.py"))
        if event == "call" and is_ours and (folder / "config.json").exists():
            calls += 1
            if calls == at:
                written = len(read_metrics(folder / "metrics.jsonl"))
                strike(stop)

    sys.setprofile(count)
    try:
        train(settings, folder)
    finally:
        sys.setprofile(None)
    for at in rng.sample(range(1, calls * 9 // 10), points):
        calls, stop, folder = 0, rng.choice(STOPS[2:]), tmp_path / str(at)
        sys.setprofile(count)
        assert stop_and_go_on(settings, expected, folder, stop) >= written


def test_a_third_signal_stops_at_once_and_the_lost_steps_are_named(unbroken, tmp_path):
    def insist(step, steps, metrics):
        for _ in range(3):
            signal.raise_signal(signal.SIGINT)

    with pytest.raises(KeyboardInterrupt, match=r"No step is saved .* Step 1 is not saved"):
        train(unbroken("graph")[0], tmp_path, on_progress=insist)


def test_sighup_stays_ignored_under_nohup():
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with Interrupt() as interrupt, interrupt.allowed():
            signal.raise_signal(signal.SIGHUP)
    finally:
        signal.signal(signal.SIGHUP, before)
    assert interrupt.requested is None


@pytest.mark.parametrize(("algorithm", "limit"), [("grpo", 20_000), ("unizero", 60_000)])
def test_a_quota_is_named_whichever_library_meets_it(algorithm, limit, unbroken, tmp_path):
    settings, expected = unbroken(algorithm)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)

    def use_up(step, steps, metrics):
        resource.setrlimit(resource.RLIMIT_FSIZE, (limit, limits[1]))

    try:
        with pytest.raises(InfraError, match=r"(?s)is full or over its quota.*No step is saved"):
            train(settings, tmp_path, on_progress=use_up)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert not list(tmp_path.glob("checkpoints/*"))
    train(settings, tmp_path)
    assert left_by(tmp_path) == expected


@pytest.mark.parametrize("says_its_step", [True, False])
def test_a_policy_of_an_earlier_step_is_named_and_replaced(
    says_its_step, unbroken, tmp_path, monkeypatch
):
    settings, expected = unbroken("grpo")
    policy = train(settings.model_copy(update={"steps": 2}), tmp_path)
    if not says_its_step:  # as earlier releases wrote it
        manifest = policy / checkpoint.MANIFEST
        manifest.write_text(manifest.read_text().replace('"step": 2,', ""))
    with monkeypatch.context() as patch:
        patch.setattr(load_trainer("grpo"), "copy_policy", lambda *_: strike("disk"))
        held = "step 2" if says_its_step else "an earlier step"
        with pytest.raises(InfraError, match=f"Step 3 is saved .* still holds {held}"):
            train(settings, tmp_path)
    weights = train(settings, tmp_path) / "model.safetensors"
    assert weights.read_bytes() == expected["policy/model.safetensors"]


def test_an_environment_that_stays_broken_loses_no_step_of_a_baseline(
    unbroken, tmp_path, monkeypatch
):
    def break_down(step, steps, metrics):
        monkeypatch.setattr("tests.support.house.House.breaks", staticmethod(lambda: 1 / 0))

    changes = {"steps": 9, "save_every": 50, "eval_episodes": 0}
    with pytest.raises(InfraError, match=r"(?s)collections in a row.*Step 3 is saved"):
        train(unbroken("graph")[0].model_copy(update=changes), tmp_path, on_progress=break_down)
