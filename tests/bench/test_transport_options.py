"""Options of an API model that cannot change a reply, and cells under a rate limit."""

import hashlib
from pathlib import Path

import pytest

from pz_agents import train
from pz_agents.models.metering import Answered
from pz_agents.models.reply_log import append_reply
from pz_agents.models.transport import drop_transport
from pz_bench import report, runner, store
from pz_bench.cell import CellSpec
from pz_bench.cli import main
from pz_bench.commands.status import describe_phase
from pz_bench.runner.job import Job
from pz_bench.runner.metering import REPLIES, CellMeter
from pz_bench.store.spending import read_spending
from pz_envs.errors import ConfigError
from tests.support.cells import InProcess
from tests.support.strict_server import Refused, StrictServer, error

RUNS, GAME, API = Path("runs"), "pz/NumberLine-v0", "openai:m@http://127.0.0.1:9/v1"


@pytest.fixture(autouse=True)
def in_process(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(runner.Launcher, "__call__", InProcess)
    monkeypatch.setattr("pz_bench.commands.publishing.publish", lambda *args, **kwargs: ([], []))


def run(model, *words, agent="zeroshot", seeds="0"):
    cell = ["-a", agent, "-e", GAME, "-n", "3", "--set", "max_turns=1", "--seeds", seeds]
    return main(["run", *cell, "--model", model, *words])


@pytest.mark.parametrize(
    ("query", "kept"),
    [
        ("?timeout=9&retries=0&concurrency=2&key_env=K", ""),
        ("?context=99&retries=1&api=chat", "?api=chat&context=99"),
        ('?extra_body={"timeout": 1}', '?extra_body={"timeout": 1}'),
        ("?retries=1 0123456789abcdef", " 0123456789abcdef"),
    ],
)
def test_drop_transport_keeps_what_can_change_a_reply(query, kept):
    assert drop_transport({"a": [API + query, query]}) == {"a": [API + kept, query]}


@pytest.mark.slow
def test_new_options_pay_only_for_failed_episodes_and_keep_one_row():
    with StrictServer(lambda _: Refused("busy", 500) if len(api.seen) == 2 else None) as api:
        run(f"{api.spec}?retries=0&concurrency=1")
        run(f"{api.spec}?concurrency=2")
        assert len(api.seen) == 4
        run(api.spec, "--fresh", "all")
        run(f"{api.spec}?timeout=50", seeds="1")
        assert (len(store.load(RUNS)), len(report.load(RUNS, "adhoc").rows)) == (2, 1)
        assert not any(cell.other_defaults for cell in store.load_suite(RUNS, "adhoc"))
        run(f"{api.spec}?context=9000")
    assert len(store.load(RUNS)) == 3


@pytest.mark.slow
def test_trained_cell_is_evaluated_with_its_new_options(monkeypatch):
    monkeypatch.setenv("SECOND_KEY", "second")
    words = [f"--set=train.{name}=1" for name in ("steps", "episodes_per_step", "max_turns")]
    answered = []

    def refuse(body):
        is_first_key = api.headers["Authorization"] != "Bearer second"
        if is_first_key and store.has_trained(*store.cell_folders(RUNS)):
            return Refused("busy", 500)
        answered.append(body)

    with StrictServer(refuse) as api:
        assert run(f"{api.spec}?retries=0", *words, agent="learn") == 1
        before = len(api.seen)
        assert run(f"{api.spec}?key_env=SECOND_KEY", *words, agent="learn") == 0
    assert len(api.seen) == before + 3
    (cell,) = store.load_suite(RUNS, "adhoc")
    assert cell.spending.requests == len(answered)


def test_cell_without_an_episode_is_found_under_other_options():
    def plan(model):
        return runner.plan(RUNS, [CellSpec(algorithm="zeroshot", env=GAME, model=model)])[0]

    first = plan(API)
    store.finish_cell(store.create_cell(RUNS, first.spec, first.parts), "failed")
    second = plan(f"{API}?concurrency=4")
    assert (second.id, second.state, plan(API).state) == (first.id, "owed", "failed")


@pytest.mark.slow
def test_run_resumes_with_other_transport_options(no_plots, monkeypatch):
    monkeypatch.setenv("SECOND_KEY", "second")
    settings = {"algorithm": "learn", "env": GAME, "episodes_per_step": 1, "max_turns": 1}
    settings |= {"verdict_episodes": 0, "out": "run"}
    with StrictServer() as api:
        train(**settings, model=f"{api.spec}?retries=1", steps=1)
        train(**settings, model=f"{api.spec}?key_env=SECOND_KEY", steps=2)
        assert (len(api.seen), api.headers["Authorization"]) == (2, "Bearer second")
        with pytest.raises(ConfigError, match="`model` was"):
            train(**settings, model=f"{api.spec}?context=9000", steps=3)


def test_judges_bill_and_replies_of_format_7_are_found_under_other_options():
    judge = f"{API}?retries=2"
    spec = CellSpec(algorithm="random", env=GAME, agent_kwargs={"models": {"judge": judge}})
    (job,) = runner.plan(RUNS, [spec])
    folder = store.create_cell(RUNS, spec, job.parts)
    digest = hashlib.sha256(judge.encode()).hexdigest()[:12]
    (folder / f"spending-{digest}.json").write_text("[7, 3]")
    assert read_spending(folder, f"{API}?timeout=5").prompt_tokens == 7
    assert read_spending(folder, f"{API}?context=99") is None
    answered = Answered({"text": "yes"}, {})
    key = hashlib.sha256(f'["{judge}", "request"]'.encode()).hexdigest()
    append_reply(folder / REPLIES, key, answered._asdict())
    assert CellMeter(folder, API, is_other=True).relay("request", pytest.fail) == answered


@pytest.mark.slow
def test_second_cell_waits_for_a_quota_and_shows_it():
    shown = []

    def refuse(body):
        if len(api.seen) == 4:
            return Refused(error("see your billing", code="insufficient_quota"), 429)
        (progress,) = filter(None, map(store.read_progress, store.cell_folders(RUNS)))
        shown.append(describe_phase(Job(None, "", {}, "running", progress=progress)))

    with StrictServer(refuse) as api:
        assert run(f"{api.spec}?concurrency=1", seeds="0,1") == 0
    assert ["rate limit" in line for line in shown[:4]] == [False, False, False, True]
