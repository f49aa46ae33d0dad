"""The dollars of API models: they are the server's, stay within the limit, and are paid once."""

import csv
import json
import threading
from pathlib import Path

import pytest

from pz_agents.models.prices import Spending
from pz_agents.rollout.request_log import requests_in
from pz_bench import store
from pz_bench.cli import main
from pz_bench.report.content.names import model_name
from pz_bench.store.spending import SPENDING, read_spending
from tests.support.strict_server import StrictServer

pytestmark = pytest.mark.usefixtures("no_plots")

USAGE = {"prompt_tokens": 100, "completion_tokens": 5_000}
USAGE |= {"prompt_tokens_details": {"cached_tokens": 80}}
USAGE |= {"completion_tokens_details": {"reasoning_tokens": 4_000}}
PRICE, EACH = "m=10,19.92,2.5", 0.1
WRONG = {"content": "<action>+</action>"}


@pytest.fixture
def run(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)

    def run(model, *words):
        main(["run", "-a", "zeroshot", "-e", "pz/NumberLine-v0", "--model", model, *words])
        printed = capsys.readouterr()
        return printed.out + printed.err

    return run


def test_a_stopped_run_reports_the_servers_dollars_and_resumes_without_paying_again(run):
    with StrictServer(usage=USAGE, message=WRONG, seconds=0.02) as server:
        words = [f"{server.spec}?concurrency=2", "-n", "8", "--seeds", "0,1", "-j", "2"]
        words += ["--set", "max_turns=4"]
        said = run(*words, "--price", PRICE, "--max-usd", "1.5")
        assert 1.5 < len(server.seen) * EACH <= 1.5 + EACH + 1e-9
        assert f"${len(server.seen) * EACH:.4f} for {len(server.seen)} requests" in said
        assert "raise the limit" in said
        said = run(*words, "--price", PRICE)
    asked = len(server.seen)
    assert len({json.dumps(body, sort_keys=True) for body in server.seen}) == asked
    assert f"${asked * EACH:.4f}" in said
    assert not [*Path("runs").glob("*/replies.jsonl")]

    steps = [s for cell in store.load(Path("runs")) for e in cell.episodes for s in e.steps]
    prices = [request["usd"] for request in requests_in(step["notes"] for step in steps)]
    assert prices == pytest.approx([EACH] * asked)

    assert main(["pack", "packed.tar.xz"]) == main(["merge", "packed.tar.xz", "--runs", "new"]) == 0
    assert main(["report", "--runs", "new", "--out", "tables"]) == 0
    *_, row = csv.DictReader(Path("tables/adhoc.csv").read_text().splitlines())
    assert float(row["usd"]) == pytest.approx(asked * EACH)
    counts = [int(row[name]) for name in ("requests", "cached_tokens", "reasoning_tokens")]
    assert counts == [asked, 80 * asked, 4_000 * asked]
    assert f"{asked * EACH:.2f}" in Path("tables/adhoc.md").read_text()


def test_a_cell_opens_as_many_requests_as_its_concurrency(run):
    together = threading.Barrier(40, timeout=60)

    def wait_for_all(body):
        together.wait()

    with StrictServer(wait_for_all, message=WRONG) as server:
        run(f"{server.spec}?concurrency=40&retries=0", "-n", "40", "--set", "max_turns=1")
    assert (together.broken, len(server.seen)) == (False, 40)


@pytest.mark.parametrize(
    ("text", "counts"), [("[7, 3]", Spending(7, 3)), ("", None), ('["7"]', None), ("{}", None)]
)
def test_the_spending_of_format_4_is_read_and_a_broken_file_is_not(tmp_path, text, counts):
    (tmp_path / SPENDING).write_text(text)
    assert read_spending(tmp_path) == counts


def test_a_models_name_in_a_table_has_its_reasoning_effort():
    spec = "openai:m@http://127.0.0.1:9/v1?concurrency=4&reasoning_effort=low"
    assert model_name(spec) == "openai:m?reasoning_effort=low"
