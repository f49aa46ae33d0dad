"""Cells of users' programs: the files in their ids, their sampling, and what their models cost."""

import csv
import json
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from old_cells import store_old_cell
from typer.testing import CliRunner

from pz_agents.cli import app
from pz_agents.models import load_model
from pz_agents.models.metering import Answered
from pz_agents.models.prices import (
    Price,
    Spending,
    find_unused,
    override_prices,
    parse_price,
    price_of,
)
from pz_agents.sdk.proxy import RecordingProxy
from pz_agents.training.spending import read_bill
from pz_bench import report, runner, store
from pz_bench.cell import CellSpec, cell_id, identity, located
from pz_bench.cell.programs import note_outputs
from pz_bench.cli import main
from pz_bench.runner.evaluation import agent_kwargs_of
from pz_bench.runner.metering import CellMeter, meter_training
from tests.support.strict_server import StrictServer


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setattr("pz_bench.cell.outputs.cache_dir", lambda: tmp_path / "cache")


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(exist_ok=True)
        Path(name).write_text(text)


def id_of(agent, **options):
    values = {"env": "pz/NumberLine-v0", "model": "scripted:+", "agent_kwargs": options}
    return located(CellSpec(algorithm=agent, **values)).id


@pytest.mark.parametrize(
    ("agent", "files"),
    [
        ("program:python a.py", {"a.py": "open('p.txt')"}),
        ("external:python -m a", {"a.py": "import b", "b.py": "open('p.txt')"}),
        ("program:python a.py", {"a.py": "os.system('sh b.sh')", "b.sh": "cat p.txt"}),
        ("program:python a.py --config=c.yaml", {"a.py": "", "c.yaml": "prompt: p.txt"}),
        ("program:sh x/a.sh", {"x/a.sh": 'python "$HERE/b.py"', "x/b.py": "open('p.txt')"}),
        ("program:sh -c 'python -m a | cat'", {"a.py": "open('p.txt')"}),
        ("program:python x/a.py", {"x/a.py": "open(os.environ['P'])", "y/b.md": ""}),
        ("program:python ../x/a.py", {"../x/a.py": "", "../x/prompt": ""}),
        ("program:sh a.sh", {"a.sh": "cat p.txt 'my notes.md'", "my notes.md": ""}),
        ("program:node a.js", {"a.js": "require('./b')", "b.js": "readFileSync('p.txt')"}),
    ],
)
def test_each_file_that_a_command_reads_or_starts_is_in_its_id(agent, files):
    write(files := {**files, "p.txt": "Guess."})
    ids = {id_of(agent)}
    for name, text in files.items():
        write({name: f"{text}\n"})
        ids.add(id_of(agent))
    assert len(ids) == len(files) + 1


@pytest.mark.parametrize("command", ["python a.py", "python a.py --log out.txt"])
def test_what_a_command_writes_is_not_in_its_id(command):
    write({"a.py": ""})
    before = id_of(agent := f"program:{command}")
    for text in ("a line", "two lines"):
        with note_outputs(agent):
            write({"out.txt": text})
        assert id_of(agent) == before


def test_logs_matrices_and_what_pz_writes_are_not_in_a_commands_id():
    write({"a.py": ""})
    before = id_of("program:python a.py")
    names = ["a.log", ".env", "runs/x", "cell/cell.json", "t.html", "t.md", "t.csv", "t-scores.svg"]
    write(dict.fromkeys(names, "") | {"matrix.yaml": "name: t\nrows: []"})
    assert id_of("program:python a.py") == before


def test_the_option_files_replaces_a_commands_folder():
    write({"a.py": "import b", "b.py": "", "prompts/p": "", "notes.txt": ""})
    ids = [id_of("program:python a.py", files=["prompts/"])]
    for name in ("notes.txt", "prompts/p", "b.py"):
        write({name: "# edited"})
        ids.append(id_of("program:python a.py", files=["prompts/"]))
    assert ids[0] == ids[1]
    assert len(set(ids)) == 3


def test_a_prompt_that_was_edited_during_cells_still_counts():
    write({"a.py": "open('p.txt')", "p.txt": "1"})
    ids = [id_of(agent := "program:python a.py")]
    for text in ("22", "333"):
        with note_outputs(agent):
            write({"p.txt": text})
    ids.append(id_of(agent))
    write({"p.txt": "4444"})
    assert len({*ids, id_of(agent)}) == 3


def test_a_class_of_pz_finds_the_cell_that_had_its_source_in_the_id(tmp_path):
    name = "pz_agents.prompting.agents:ZeroShot"
    spec = CellSpec(algorithm=name, env="pz/NumberLine-v0", model="scripted:+")
    old = {**identity(spec), "agent": "0" * 64}
    (folder := store.cell_folder(tmp_path, cell_id(old))).mkdir()
    store_old_cell(folder, store.CellResult(spec, cell_id(old), old, "done"), 5)
    same, other = runner.plan(tmp_path, [spec, spec.model_copy(update={"seed": 1})])
    assert same.id == cell_id(old) != other.id


@pytest.mark.parametrize("is_trained", [False, True])
def test_a_cell_whose_files_were_not_tracked_is_measured_again(tmp_path, is_trained):
    write({"a.py": "open('p.txt')", "p.txt": "Guess."})
    agent = "program:python a.py"
    trained = {"algorithm": "grpo", "train": {"agent": agent}} if is_trained else {}
    spec = CellSpec(**{"algorithm": agent, "env": "pz/NumberLine-v0", "model": "tiny"} | trained)
    old = {name: part for name, part in identity(spec).items() if name != "agent_files"}
    cell = store.CellResult(spec, cell_id(old), old, "done", release="0.5.0")
    store_old_cell(store.cell_folder(tmp_path, cell.id), cell, 5)
    assert runner.plan(tmp_path, [spec])[0].state == "owed"


AGENTS = """
import json, urllib.request
from pz_agents.models import GenerateRequest

def solve(task, base_url):
    for model, temperature in (("gpt", 0), ("judge", 0.9)):
        body = {"model": model, "temperature": temperature, "max_tokens": 20}
        body["messages"] = [{"role": "user", "content": task}]
        urllib.request.urlopen(base_url + "/chat/completions", json.dumps(body).encode())
    return "+"

class Own:
    def __init__(self, model, models):
        self.model = model

    def act(self, turns):
        prompt = self.model.render([{"role": "user", "content": "?"}])
        return [self.model.generate([GenerateRequest(prompt, 30, 0, 0.3)])[0].text for _ in turns]
"""


def test_a_table_states_the_sampling_that_was_sent_and_bills_the_judge(capsys):
    write({"mine.py": AGENTS})
    with StrictServer(usage={"prompt_tokens": 1, "completion_tokens": 1000}) as api:
        models = json.dumps({"judge": api.spec.replace(":m@", ":big@")})
        words = "run -a ./mine.py:solve -a ./mine.py:Own -e pz/NumberLine-v0 -n 1 --seeds 0 -j 1"
        words += f" --set max_turns=1 --model {api.spec} --suite t --max-usd 9 --price m=0,1"
        command = [*words.split(), "--set", f"agent_kwargs.models={models}"]
        assert main(command) != 0
        assert "`big` has no price" in capsys.readouterr().err
        assert main([*command, "--price", "big=0,100"]) == 0
    assert "API total: $0.1020 for 3 requests" in "".join(capsys.readouterr())
    rows = csv.DictReader(Path("leaderboards/t.csv").read_text().splitlines())
    stated = {
        (float(r["temperature"]), r["max_new_tokens"], r["usd"]) for r in rows if r["temperature"]
    }
    assert stated == {(0, "20", "0.101"), (0.3, "30", "0.001")}


def test_all_players_of_a_training_add_to_the_judges_bill(tmp_path):
    with StrictServer() as api, meter_training(tmp_path):
        proxies = [RecordingProxy(load_model("scripted:+"), models={"j": api.spec}) for _ in "ab"]
        for proxy in proxies:
            with proxy:
                proxy.other_models[api.spec].relay({"messages": [{"role": "user", "content": "?"}]})
        assert read_bill(tmp_path / "train").total.requests == 2


def test_a_rows_dollars_include_those_of_its_judge_in_training(tmp_path):
    spec = CellSpec(algorithm="random", env="pz/NumberLine-v0")
    folder = store.create_cell(tmp_path, spec, identity(spec))
    usage = {"prompt_tokens": 1000, "completion_tokens": 0}
    with StrictServer(usage=usage) as api, meter_training(folder):
        load_model(api.spec).relay({"messages": [{"role": "user", "content": "?"}]})
    listed = store.SuiteCell(
        folder.name, spec, other_prices=((api.spec, Price(read=2000, write=0)),)
    )
    store.write_suite(tmp_path, store.Suite("s", "", (listed,)))
    (cell,) = store.load_suite(tmp_path, "s")
    assert (cell.usd, cell.training_usd, cell.spending.requests) == (2, 2, 1)


SCRIPT = """
import json, os, urllib.request
body = json.dumps({"messages": [{"role": "user", "content": open("prompt.txt").read()}]})
urllib.request.urlopen(os.environ["OPENAI_BASE_URL"] + "/chat/completions", body.encode())
with open(os.environ["PZ_REWARD_FILE"], "w") as file:
    file.write("0.5")
"""


def test_a_program_is_mended_trained_resumed_and_played_as_its_run(caplog):
    rows = (json.dumps({"question": str(n), "answer": "7"}) for n in range(20))
    write({"solve.py": SCRIPT, "q.jsonl": "\n".join(rows)})
    agent = f"program:{sys.executable} -S solve.py"
    words = "train --data q.jsonl --model tiny --out run --set groups_per_step=1 --set group_size=2"
    words += " --set max_new_tokens=4 --set schedule=constant --set agent_kwargs.max_calls=3"

    def train(steps):
        return CliRunner().invoke(app, [*words.split(), "--agent", agent, "--steps", steps])

    assert "FileNotFoundError" in str(train("1").exception)
    write({"prompt.txt": "Guess."})
    assert f"--agent '{agent}' --set max_calls=3" in train("1").output
    assert json.loads(Path("run/rollouts.jsonl").read_text().splitlines()[0])["turns"][0]["reply"]
    write({"prompt.txt": "Count carefully."})
    caplog.clear()
    assert train("2").exit_code == 0
    assert "prompt.txt" in caplog.text
    spec = CellSpec(algorithm=agent, env="pz/NumberLine-v0", model="run")
    assert agent_kwargs_of(spec) == {"temperature": 0.0, "max_new_tokens": 4}


def test_a_resumed_cell_replays_the_whole_answers_of_a_program(tmp_path):
    answered = Answered({"choices": [{"message": {"reasoning_content": "Hm."}}]}, {"seed": 1})
    CellMeter(tmp_path, "openai:m").relay([0, {"a": 1}], lambda: answered)
    assert CellMeter(tmp_path, "openai:m").relay([0, {"a": 1}], pytest.fail) == answered


@pytest.mark.parametrize(
    "name", ["gpt-5-pro", "ft:gpt-5:org::a1", "@cf/llama", "gpt-5[1m]", "c@2026"]
)
def test_the_most_specific_price_holds(name):
    texts = ("*=1,1", "openai:*=2,2", f"{name[:3]}*=3,3", f"{name}*=4,4", f"{name}=5,5")
    prices, model = dict(map(parse_price, texts)), f"openai:{name}@http://127.0.0.1:1/v1"
    assert price_of(model, prices).read == 5
    assert price_of(model, dict(map(parse_price, texts[:3]))).read == 3
    assert name not in find_unused(prices, [model])


def test_a_price_names_a_model_without_its_version():
    prices = dict(map(parse_price, ("*=1,1", "claude=2,2")))
    assert price_of("openai:claude@2026@http://127.0.0.1:1/v1", prices).read == 2


def test_a_price_of_the_command_line_replaces_those_that_it_covers():
    old, new = Price(read=1, write=1), Price(read=2, write=2)
    assert override_prices({"gpt-5": old, "*": old}, {"gpt*": new}) == {"gpt*": new, "*": old}


@pytest.mark.parametrize(("text", "usd"), [("m=4,0,1", 4 + 2 + 15), ("m=4,0,1,8", 4 + 2 + 24)])
def test_cache_writes_have_their_price(text, usd):
    spending = Spending(6_000_000, cached_tokens=2_000_000, cache_write_tokens=3_000_000)
    assert parse_price(text)[1].usd(spending) == usd


def test_a_program_without_calls_has_no_rank_and_a_wrapped_id_keeps_its_metric():
    game = "def game(): return gym.Wrapper(gym.make('pz/NumberLine-v0'))"
    write({"mine.py": f"import gymnasium as gym\n{game}\ndef solve(task, base_url): return '+'"})
    with StrictServer() as api:
        words = f"run -a ./mine.py:solve -e ./mine.py:game -n 1 --seeds 0 --model {api.spec}"
        main([*words.split(), "--suite", "t", "--set", "max_turns=1"])
    rows = csv.DictReader(Path("leaderboards/t.csv").read_text().splitlines())
    (row,) = (row for row in rows if row["metric"] and row["model"])
    assert (row["status"], row["metric"]) == ("unranked", "success")
    assert "never asked its model" in Path("leaderboards/t.md").read_text()


@pytest.mark.parametrize(
    ("failure", "failed", "value"),
    [("no_reply", 1, 1.0), ("agent", 1, 0.98), ("filtered", 50, None)],
)
def test_a_request_without_a_reply_is_no_score(failure, failed, value, make_cell):
    cell, other = (make_cell(name, "pz/NumberLine-v0", [1] * 50) for name in ("first", "random"))
    broken = [replace(e, status="failed", failure=failure) for e in cell.episodes[:failed]]
    board = report.build([replace(cell, episodes=(*broken, *cell.episodes[failed:])), other], "s")
    (score,) = next(row.scores for row in board.rows if not row.anchor)
    assert (score.value, score.failures) == (value, failed)
    assert "failed" in report.to_markdown(board)
