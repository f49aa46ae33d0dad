"""A request is recorded before it is sent, and a paid reply serves every later command."""

import errno
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from typer.testing import CliRunner

import pz_agents
from pz_agents.cli import app
from pz_agents.errors import LimitReachedError, UnrecordedError
from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.ledger import read_unsettled
from pz_agents.models.paid_replies import ask_anew, find_replies_folder
from pz_agents.models.prices import Price
from pz_agents.models.reservations import Amount, Reservations
from pz_agents.training.spending import RunMeter, check_no_refusal, meter_run, read_bill
from pz_bench import runner, store
from pz_bench.cli import main
from tests.support.cells import InProcess
from tests.support.strict_server import Refused, StrictServer

CENT = {"m": Price(read=0, write=10)}
USAGE = {"prompt_tokens": 30, "completion_tokens": 1000}
GAME, PRICE = "pz/NumberLine-v0", "m=0,10"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(runner.Launcher, "__call__", InProcess)
    monkeypatch.setattr("pz_bench.commands.publishing.publish", lambda *args, **kwargs: ([], []))


@pytest.fixture
def api():
    """A server whose every reply is another one, and costs a cent."""

    def count(body):
        choice = {"message": {"content": f"reply {len(server.seen)}"}, "finish_reason": "stop"}
        return Refused({"choices": [choice], "usage": USAGE}, 200)

    with StrictServer(count) as server:
        yield server


def ask(model, seed=0):
    prompt = model.render([{"role": "user", "content": "?"}])
    return model.generate([GenerateRequest(prompt, 4000, seed)])[0].text


def ask_in(folder, spec, count=1, prices=CENT):
    with meter_run(Path(folder), None, prices):
        return [ask(load_model(spec)) for _ in range(count)]


def evaluate(api, count, *words):
    line = f"eval --env {GAME} --max-turns 1 --model {api.spec} --price {PRICE} -n {count}"
    return CliRunner().invoke(app, [*line.split(), *words])


def run(api, count, *words):
    line = f"run -a zeroshot -e {GAME} --set max_turns=1 --model {api.spec} --price {PRICE}"
    assert main([*line.split(), "-n", str(count), "--suite", f"of-{count}", *words]) == 0
    return store.load_suite(Path("runs"), f"of-{count}")[0]


def fill_disk(*arguments):
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def test_open_request_counts_at_its_most_until_a_late_answer_settles_it():
    arrived, may_answer = threading.Event(), threading.Event()

    def hold(body):
        arrived.set()
        may_answer.wait(60)

    with StrictServer(hold, usage=USAGE) as server, ThreadPoolExecutor() as pool:
        with meter_run(Path("run"), None, CENT):
            reply = pool.submit(ask, load_model(server.spec))
            arrived.wait(60)
            assert read_bill(Path("run")).usd() == 0
        assert read_bill(Path("run")).usd() == pytest.approx(0.04)
        assert "1 of the requests were cut off" in read_bill(Path("run")).describe()
        may_answer.set()
        reply.result()
    assert read_bill(Path("run")).usd() == pytest.approx(0.01)
    assert not read_unsettled(Path("run"))


def test_request_that_cannot_be_recorded_is_not_sent(api, monkeypatch):
    monkeypatch.setattr("pz_agents.models.ledger._Unsettled._write", fill_disk)
    with meter_run(Path("run"), None, CENT):
        model = load_model(api.spec)
        with pytest.raises(UnrecordedError, match="No space left"):
            ask(model)
        with pytest.raises(UnrecordedError):  # a user's judge may have caught it
            check_no_refusal(Path("run"))
    assert (len(api.seen), read_bill(Path("run")).usd()) == (0, 0)


def test_answer_that_the_bill_cannot_take_is_counted_and_kept(api, monkeypatch):
    with meter_run(Path("run"), None, CENT), monkeypatch.context() as patch:
        model = load_model(api.spec)
        ask(model, 1)
        patch.setattr(RunMeter, "_store", fill_disk)
        assert ask(model, 0) == "reply 2"
        with pytest.raises(UnrecordedError):
            ask(model, 2)
    assert ask_in("run", api.spec) == ["reply 2"]
    assert (len(api.seen), read_bill(Path("run")).usd()) == (2, pytest.approx(0.02))


def test_killed_processs_account_is_read_again_before_its_room_is_used(tmp_path):
    (tmp_path / "other_9.0_9.0_0.open").touch()
    noted = []
    open_requests = Reservations(tmp_path, "own", {"own", "other"}, noted.append)
    with open_requests.hold(lambda: Amount(5, 5), lambda: {"usd": 10}):
        assert noted == ["other"]


def test_another_payer_takes_each_paid_reply_once(api):
    assert ask_in("a", api.spec, 2) == ["reply 1", "reply 2"]
    for _ in ("begins", "resumes"):
        assert ask_in("b", f"{api.spec}?timeout=9", 3) == ["reply 1", "reply 2", "reply 3"]
    bill = read_bill(Path("b"))
    assert (bill.total.requests, bill.reused["openai:m"].requests) == (1, 2)
    assert ask_in("c", f"{api.spec}?reasoning_effort=low") == ["reply 4"]


@pytest.mark.parametrize("prices", [{}, {"m": Price(read=0, write=0)}])
def test_free_reply_serves_no_other_payer(api, prices):
    assert [ask_in(name, api.spec, prices=prices) for name in "ab"] == [["reply 1"], ["reply 2"]]


def test_fresh_replies_replace_the_kept_ones(api):
    ask_in("a", api.spec)
    ask_anew(Path("b"))
    assert ask_in("b", api.spec, 2) == ask_in("c", api.spec, 2) == ["reply 2", "reply 3"]


def test_broken_kept_reply_is_asked_for_again(api):
    ask_in("a", api.spec)
    (kept,) = find_replies_folder().rglob("*.jsonl")
    kept.write_bytes(kept.read_bytes()[:-9])
    assert ask_in("b", api.spec) == ask_in("c", api.spec) == ["reply 2"]


@pytest.mark.slow
def test_evals_limit_covers_its_stopped_calls_and_no_finished_one(api):
    for _ in range(2):
        assert isinstance(evaluate(api, 6, "--max-usd", "0.04").exception, LimitReachedError)
    assert len(api.seen) == 4
    assert "$0.0600 for 6 requests" in evaluate(api, 6).output
    said = evaluate(api, 8, "--max-usd", "0.04").output
    assert "$0.0200 for 2 requests" in said
    assert "6 replies that were paid for earlier are reused" in said
    assert (evaluate(api, 3, "--fresh").exit_code, len(api.seen)) == (0, 11)


@pytest.mark.slow
def test_eval_and_run_share_replies_and_a_table_has_their_whole_cost(api):
    assert evaluate(api, 2).exit_code == 0
    cells = [run(api, count) for count in (6, 3)]
    assert (evaluate(api, 5).exit_code, len(api.seen)) == (0, 6)
    assert [cell.usd for cell in cells] == pytest.approx([0.06, 0.03])
    assert main(["pack", "all.tar.xz"]) == main(["merge", "all.tar.xz", "--runs", "new"]) == 0
    assert store.load_suite(Path("new"), "of-3")[0].usd == pytest.approx(0.03)
    run(api, 3, "--fresh", "all")
    assert len(api.seen) == 9


@pytest.mark.slow
def test_run_takes_another_runs_replies_unless_it_starts_anew(api, no_plots):
    given = {"algorithm": "learn", "env": GAME, "episodes_per_step": 2, "max_turns": 1}
    given |= {"steps": 1, "verdict_episodes": 0, "model": api.spec, "prices": PRICE}
    for out, resume, requests in (("a", "auto", 2), ("b", "auto", 2), ("b", "never", 4)):
        pz_agents.train(**given, out=out, resume=resume)
        assert len(api.seen) == requests
