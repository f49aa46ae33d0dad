"""What a study may spend: prices, what cells have spent, and which cells are not started then."""

from __future__ import annotations

import itertools
import json
import threading
import time
from collections import Counter

import pytest

from pz_agents.models.prices import Price, parse_price, price_of
from pz_bench import runner, store
from pz_bench.cell import CellSpec, cell_id
from pz_bench.cli import main
from pz_bench.runner import Job, limits
from pz_bench.runner.estimates import OBSERVATION_TOKENS, estimate_bill
from pz_bench.runner.limits import Limits
from pz_bench.runner.node import need_of
from pz_envs.errors import ConfigError
from tests.support.strict_server import StrictServer

pytestmark = pytest.mark.usefixtures("no_plots")

COUNTDOWN = "pz/Countdown-v0"
API = "openai:gpt-oss-20b@http://localhost:1/v1"


def job_of(cell, state="owed"):
    parts = {"spec": cell.spec.model_dump(mode="json")}
    return Job(cell.spec, cell_id(parts), parts, state)


def keep(runs, cell, state="done"):
    job = job_of(cell, state)
    folder = store.create_cell(runs, cell.spec, job.parts)
    log = store.EpisodeLog(folder)
    for episode in cell.episodes:
        log.append(episode)
    log.close()
    store.finish_cell(folder, "done", seconds=1800.0)
    return job


@pytest.mark.parametrize("glob", ["gpt-oss*", "openai:gpt-*", "*"])
def test_a_model_behind_a_server_is_priced_by_its_name_without_the_address(glob):
    price = Price(read=1, write=2)
    assert price_of(API, {"other": Price(read=9, write=9), glob: price}) == price
    assert price_of(API, {"*localhost*": price}) is None
    assert price_of(None, {"*": price}) is None


def test_a_price_is_read_from_the_command_line():
    assert parse_price("gpt-4.1*=2,8") == ("gpt-4.1*", Price(read=2, write=8))
    assert parse_price("m=2,8,0.5")[1].cached == 0.5
    for wrong in ("gpt-4", "gpt-4=2", "=1,2", "gpt-4=a,b", "gpt-4=-1,2"):
        with pytest.raises(ConfigError, match="MODEL=READ,WRITE"):
            parse_price(wrong)


def test_the_command_line_s_price_wins_over_the_matrix_s_of_the_same_glob(tmp_path, capsys):
    matrix = tmp_path / "m.yaml"
    rows = f"{{algorithms: [zeroshot], environments: [{COUNTDOWN}], models: ['{API}']}}"
    matrix.write_text(f"rows: [{rows}]\nprices: {{'gpt-*': {{read: 0, write: 1}}}}\n")
    words = ["plan", "--matrix", str(matrix), "--runs", str(tmp_path / "runs"), "--json"]
    found = []
    for extra in ([], ["--price", "gpt-*=0,2"]):
        assert main([*words, *extra]) == 0
        found.append(json.loads(capsys.readouterr().out)["left"]["usd"])
    assert found[1] == pytest.approx(2 * found[0]) != 0


def test_a_cell_has_spent_the_tokens_of_its_episodes_at_their_price(tmp_path, make_cell):
    job = keep(tmp_path, make_cell("zeroshot", COUNTDOWN, [1, 0], model=API, tokens=1000))
    price = Price(read=2.0, write=10.0)
    found = limits.spent(tmp_path, job, {"gpt-*": price}, gpu_price=0.0)
    # Two episodes of 10,000 prompt and 1,000 sampled tokens, four turns each; half an hour.
    assert found.usd == pytest.approx(20_000 * 2e-6 + 2_000 * 10e-6)
    assert (found.tokens, found.steps, found.hours) == (22_000, 8, 0.5)


def test_a_priced_model_reads_its_whole_context_every_turn():
    spec = CellSpec(algorithm="zeroshot", env=COUNTDOWN, model=API, episodes=1, max_turns=8)
    bill = estimate_bill(spec)
    added = 4 * OBSERVATION_TOKENS + bill.sampled_tokens
    # Half of 8 turns: contexts of 1, 2, 3, 4 quarters of all that is ever added.
    assert bill.prompt_tokens == pytest.approx(added * (1 + 2 + 3 + 4) / 4, abs=2)


def job_on_gpus(seed=0):
    model = "Qwen/Qwen2.5-7B-Instruct"
    spec = CellSpec(algorithm="zeroshot", env=COUNTDOWN, model=model, seed=seed)
    parts = {"spec": spec.model_dump(mode="json")}
    return Job(spec, cell_id(parts), parts, "owed", need=need_of(spec))


@pytest.mark.parametrize(("gpus", "usd"), [(0, 0.0), (1, 2.5), (None, 2.5)])
def test_a_finished_cell_costs_the_gpu_hours_that_it_had(tmp_path, gpus, usd):
    job = job_on_gpus()
    folder = store.create_cell(tmp_path, job.spec, job.parts)
    store.finish_cell(folder, "done", seconds=3600.0, gpus=gpus)
    assert limits.spent(tmp_path, job, {}, 2.5).usd == usd


@pytest.mark.parametrize("gpu_price", [0.0, 2.5])
def test_a_dollar_limit_does_not_stop_a_cell_that_pays_for_no_gpu(tmp_path, gpu_price):
    job = job_on_gpus()
    may_not = limits.gate(tmp_path, [job], Limits(usd=0), {}, gpu_price)
    assert (may_not(job) is None) == (gpu_price == 0)


@pytest.mark.parametrize(("unit", "per_hour"), [("hours", 1.0), ("usd", 2.5)])
def test_limit_on_time_starts_cells_while_any_is_left_and_stops_them(tmp_path, unit, per_hour):
    done, job = job_on_gpus(0), job_on_gpus(1)
    folder = store.create_cell(tmp_path, done.spec, done.parts)
    store.finish_cell(folder, "done", seconds=3600.0, gpus=1)
    done.state = "done"

    def reason(hours):
        return limits.gate(tmp_path, [done, job], Limits(**{unit: hours * per_hour}), {}, 2.5)(job)

    assert f"{unit}; raise the limit" in reason(1.0)
    assert reason(1.1) is None
    store.create_cell(tmp_path, job.spec, job.parts)
    job.state, job.seconds = "running", 1800.0
    assert f"{unit}; raise the limit" in reason(1.4)
    assert reason(1.6) is None


def test_api_cell_starts_while_anything_is_left(tmp_path, make_cell):
    price = Price(read=0.0, write=1.0)
    done = keep(tmp_path, make_cell("zeroshot", COUNTDOWN, [1, 0], model=API, tokens=500_000))
    waiting = job_of(make_cell("zeroshot", COUNTDOWN, [], seed=1, episodes=2, model=API))
    jobs, prices = [done, waiting], {"gpt-*": price}

    def reason(usd, **others):
        may_not = limits.gate(tmp_path, jobs, Limits(usd=usd, **others), prices, 0.0)
        return may_not(waiting)

    assert reason(1.0001) is None
    assert "usd; raise the limit" in reason(1.0)
    assert reason(None) is reason(None, tokens=11_000_001) is None
    assert "tokens" in reason(None, tokens=1)


@pytest.mark.parametrize("unit", ["steps", "tokens"])
def test_no_estimate_keeps_a_cell_from_starting(tmp_path, make_cell, unit):
    job = job_of(make_cell("zeroshot", COUNTDOWN, [], episodes=200, model="mini"))
    assert limits.gate(tmp_path, [job], Limits(**{unit: 1}), {}, 0.0)(job) is None
    assert unit in limits.gate(tmp_path, [job], Limits(**{unit: 0}), {}, 0.0)(job)


def test_asking_about_every_cell_of_a_study_looks_at_each_a_few_times(
    tmp_path, make_cell, monkeypatch
):
    looked = Counter()

    def spent(runs, job, *rest, spent=limits.spent):
        looked[job.id] += 1
        return spent(runs, job, *rest)

    monkeypatch.setattr(limits, "spent", spent)
    cell = make_cell("random", COUNTDOWN, [], episodes=2)
    jobs = [
        Job(cell.spec, str(number), {}, "owed" if number % 2 else "done") for number in range(60)
    ]
    may_not = limits.gate(tmp_path, jobs, Limits(steps=1e9), {}, 0.0)
    for job in jobs:
        if job.state == "owed":
            assert may_not(job) is None
            job.state = "done"
    assert max(looked.values()) <= 3


def test_a_limit_of_the_matrix_leaves_the_rest_owed_until_it_is_raised(
    tmp_path, monkeypatch, capsys
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "m.yaml").write_text(
        "name: small\nseeds: [0, 1, 2]\nlimits: {steps: 4}\n"
        f"rows: [{{algorithms: [random], environments: [{COUNTDOWN}], episodes: 2, max_turns: 1}}]"
    )
    words = ["run", "--matrix", "m.yaml", "-j", "1"]
    assert main(words) == 3
    assert "steps; raise the limit" in capsys.readouterr().err
    assert sorted(cell.status for cell in store.load_suite(tmp_path / "runs", "small")) == [
        "done",
        "done",
        "partial",
    ]
    assert main([*words, "--set", "limits.steps=6"]) == 0


def test_a_plan_shows_money_for_priced_models(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    words = ["plan", "-a", "zeroshot", "-e", COUNTDOWN, "--model", API, "--json"]
    sums = []
    for price in ("gpt-*=0,0", "gpt-*=1,1", "gpt-*=2,2"):
        assert main([*words, "--price", price]) == 0
        sums.append(json.loads(capsys.readouterr().out)["left"]["usd"])
    assert sums[0] == 0
    assert sums[2] == pytest.approx(2 * sums[1])
    assert sums[1] > 0


def test_dollars_cannot_be_limited_for_a_served_model_without_a_price(tmp_path, make_cell):
    jobs = [job_of(make_cell("zeroshot", COUNTDOWN, [], model=API))]
    with pytest.raises(ConfigError, match="--price 'gpt-oss-20b=READ,WRITE'"):
        limits.gate(tmp_path, jobs, Limits(usd=1), {"other": Price(read=1, write=1)}, 0.0)
    limits.gate(tmp_path, jobs, Limits(tokens=1), {}, 0.0)


def test_running_cells_are_ended_together_at_the_limit(tmp_path, monkeypatch):
    """Each would take far more than the limit; they keep what they have and stay owed."""
    usage = {"prompt_tokens": 0, "completion_tokens": 50_000, "total_tokens": 50_000}
    answers, told = itertools.count(), threading.Event()

    def hold(body):
        """Beyond the limit nothing is answered until the cells are told to end, however late."""
        if next(answers) > 100:
            assert told.wait(120)
            time.sleep(0.5)  # so these are still under way when the cells stop

    def terminate(child, terminate=runner._Child.terminate):
        terminate(child)
        ended.append(child)
        if len(ended) == 2:
            told.set()

    ended = []
    monkeypatch.setattr(runner._Child, "terminate", terminate)
    with StrictServer(hold, seconds=0.1, usage=usage) as server:
        specs = [
            CellSpec(
                algorithm="zeroshot",
                env="pz/NumberLine-v0",
                model=f"{server.spec}?concurrency=2",
                episodes=2000,
                max_turns=1,
                seed=seed,
            )
            for seed in (0, 1)
        ]
        jobs = runner.plan(tmp_path, specs)
        price = {"m": Price(read=0, write=1)}
        limit = 5.0
        assert limit < 2000 * 0.05
        may_not = limits.gate(tmp_path, jobs, Limits(usd=limit), price, 0.0)
        runner.run_jobs(tmp_path, jobs, workers=2, view=lambda *_: None, may_not=may_not)
        asked = len(server.seen)
    assert [job.state for job in jobs] == ["owed"] * 2
    assert "raise the limit" in jobs[0].reason
    total = sum(limits.spent(tmp_path, job, price, 0.0).usd for job in jobs)
    assert total == pytest.approx(asked * 0.05), "unfinished episodes were paid for too"
    assert limit <= total < 2 * limit
    assert limits.gate(tmp_path, jobs, Limits(usd=limit), price, 0.0)(jobs[0]) is not None
