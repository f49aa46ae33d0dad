"""An agent that changes while it is scored is noticed, and no other."""

import contextlib
import csv
import gc
import itertools
import os
import random
import sqlite3
import subprocess
import sys
import tempfile
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import openai
import pytest

from pz_agents.errors import ModelError
from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.scripted import ScriptedModel
from pz_agents.prompting import ZeroShot
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.sdk import dry_run, load_agent
from pz_agents.sdk.changes import CHANGED, STATE_CHANGED, describe_change, watch_changes
from pz_envs.jericho.cache import CommandCache
from tests.support.learning_agents import AGENTS
from tests.support.strict_server import Refused, StrictServer


@pytest.fixture(autouse=True)
def few_repetitions(monkeypatch):
    monkeypatch.setattr("pz_agents.sdk.changes._REPETITIONS", 3)


@pytest.fixture(autouse=True)
def no_mapped_files():
    """A database that an earlier test left to the collector would rule out every repetition."""
    if dry_run._list_mapped_files():
        gc.collect()


def check(agent, model=None, concurrency=8, episodes=24, before_check=lambda: None):
    agent.needs_admissible_commands = True
    watched = watch_changes(agent, model)
    played = list(play_held_out(watched, "pz/Vault-v0", episodes, concurrency=concurrency))
    assert not any(episode.error for episode in played)
    before_check()
    return describe_change(watched)


def is_marked(*arguments, **options):
    return check(*arguments, **options) == CHANGED


class Logging:
    """Its state grows, and decides nothing. ``draw`` gives the number of a command."""

    def __init__(self, draw):
        self.log, self.draw, self.generator = [], draw, np.random.default_rng(0)

    def act(self, turns):
        self.log += turns
        return [t.info["admissible_commands"][self.draw(self, t) % 10] for t in turns]


def draw_lazily(agent, turn):
    return vars(agent).setdefault("late", random.Random(turn.seed)).randrange(10)


def draw_unseen(agent, turn):
    tried = vars(agent).setdefault(turn.episode.key, [])
    tried.append(turn.observation)
    return len(tried)


@pytest.mark.parametrize("concurrency", [1, 8, 66])
def test_an_agent_with_memory_is_marked_at_any_concurrency(tmp_path, concurrency):
    (tmp_path / "mine.py").write_text(AGENTS)
    assert is_marked(load_agent(f"{tmp_path}/mine.py:Memo"), None, concurrency, episodes=66)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists mapped files")
@pytest.mark.parametrize(
    ("is_foreign", "warning"), [(False, CHANGED), (True, STATE_CHANGED)], ids=["pz", "own"]
)
def test_only_a_foreign_database_stops_the_check(tmp_path, monkeypatch, is_foreign, warning):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    # Earlier tests may hold Jericho's lists open in the other cache, which now seem foreign.
    list_files, earlier = dry_run._list_mapped_files, dry_run._list_mapped_files()
    monkeypatch.setattr(dry_run, "_list_mapped_files", lambda: list_files() - earlier)
    lists = CommandCache(tmp_path / "own/commands.sqlite" if is_foreign else None)
    lists.put(b"state", ("look",))
    assert check(Logging(lambda agent, turn: len(agent.log))) == warning


def test_a_function_with_a_global_memory_is_marked(tmp_path):
    (tmp_path / "mine.py").write_text(
        "SEEN = set()\ndef agent(observation, info):\n    SEEN.add(observation)\n"
        "    return info['admissible_commands'][len(SEEN)]"
    )
    assert is_marked(load_agent(f"{tmp_path}/mine.py"), concurrency=1)


def test_no_copy_runs_an_agents_destructor():
    class Closing(Logging):
        def __del__(self):
            closed.append(len(self.log))

    closed, agent = [], Closing(draw_unseen)
    assert not is_marked(agent)
    gc.collect()
    assert not closed


def test_check_ends_at_its_time_limit(monkeypatch):
    def draw(agent, turn):
        return turn.episode.key.startswith("again") and threading.Event().wait()

    monkeypatch.setattr("pz_agents.sdk.changes._CHECK_SECONDS", 0.05)
    assert check(Logging(draw), episodes=2) == STATE_CHANGED


COUNTING = """
import collections, dataclasses, numpy
CALLS, LOG, SEEN, TABLE = 0, [], set(), numpy.zeros(2)
COUNTS, LAST = collections.Counter(), collections.deque(maxlen=3)

@dataclasses.dataclass(slots=True)
class Slots:
    calls: int = 0

class Plain:
    calls = 0

SLOTS, PLAIN = Slots(), Plain()

def make():
    calls = 0
    def count(step):
        nonlocal calls
        calls += step
        return calls
    return count

count = make()

def agent(observation, info):
    global CALLS
    CALLS, TABLE[0] = CALLS + 1, count(1)
    SLOTS.calls = PLAIN.calls = Plain.calls = COUNTS[CALLS] = CALLS
    LOG.append(CALLS), LAST.append(CALLS), SEEN.add(CALLS)
    return info["admissible_commands"][CALLS > 20]

agent.report = lambda: repr(
    (CALLS, LOG, sorted(SEEN), TABLE, COUNTS, LAST, SLOTS, PLAIN.calls, Plain.calls, count(0))
)
"""


def test_the_check_leaves_the_variables_of_modules_classes_and_closures_as_they_were(tmp_path):
    (tmp_path / "mine.py").write_text(COUNTING)
    agent, before = load_agent(f"{tmp_path}/mine.py:agent"), []
    report = agent._function.report
    assert is_marked(agent, concurrency=1, before_check=lambda: before.append(report()))
    assert [report()] == before


@pytest.mark.parametrize("rows", [0, 1_100_000])
def test_memory_is_noticed_beside_a_generator_and_a_notebooks_data(rows, monkeypatch):
    monkeypatch.setitem(globals(), "DATA", [0] * rows)
    assert is_marked(Logging(lambda a, t: a.generator.integers(10) + len(a.log)))


@pytest.mark.parametrize(
    "draw",
    [
        lambda agent, turn: vars(agent).setdefault(turn.observation, turn.seed),
        lambda agent, turn: agent.generator.integers(10),
        lambda agent, turn: random.randrange(10),
        lambda agent, turn: random.SystemRandom().randrange(10),
        lambda agent, turn: hash(turn.episode.key),
        draw_lazily,
        draw_unseen,
    ],
)
def test_a_cache_randomness_and_notes_of_one_episode_are_no_change(draw):
    assert not check(Logging(draw))


def test_agent_that_reads_the_environment_is_not_judged():
    agent = Logging(lambda agent, turn: len(turn.episode.env.expert_action()))
    assert check(agent) == STATE_CHANGED


class Asking:
    def __init__(self, ask, *, caches=False, notes=False):
        self.ask, self.caches, self.notes, self.cache, self.ended = ask, caches, notes, {}, 0

    def act(self, turns):
        prompts = [f"{turn.observation} {self.ended * self.notes}" for turn in turns]
        replies = [self.cache.get(prompt) or self.ask(prompt) for prompt in prompts]
        self.cache |= dict(zip(prompts, replies, strict=True)) if self.caches else {}
        return replies

    def end(self, trajectory):
        self.ended += 1


@pytest.fixture
def api():
    numbers = itertools.count()

    def vary(body):
        message = {"role": "assistant", "content": f"reply {next(numbers)}"}
        return Refused({"choices": [{"finish_reason": "stop", "message": message}]}, 200)

    with StrictServer(vary) as server:
        yield server


@pytest.mark.sweep_all_but("kind0-pz", "kind1-openai", "kind2-urllib")
@pytest.mark.parametrize("client", ["pz", "openai", "urllib"])
@pytest.mark.parametrize("kind", [{}, {"caches": True}, {"notes": True}])
def test_an_api_agent_is_judged_by_its_requests_and_none_is_sent_for_that(api, client, kind):
    model, url = load_model(api.spec), api.spec.partition("@")[2]
    with openai.OpenAI(base_url=url, api_key="none") as own:

        def ask(prompt):
            messages = [{"role": "user", "content": prompt}]
            if client == "pz":
                return model.generate([GenerateRequest(model.render(messages), 8, 0)])[0].text
            if client == "openai":
                answer = own.chat.completions.create(model="m", messages=messages)
                return answer.choices[0].message.content
            with urllib.request.urlopen(f"{url}/chat/completions", b"{}") as answer:
                return answer.read().decode()

        paid = []
        marked = is_marked(Asking(ask, **kind), model, 6, 6, lambda: paid.append(len(api.seen)))
    assert marked == ("notes" in kind and client != "urllib")
    assert paid == [len(api.seen)]


@pytest.mark.parametrize("in_thread", [False, True])
def test_check_ends_an_agent_that_retries_for_ever(api, in_thread):
    def ask(prompt):
        url = f"{api.spec.partition('@')[2]}/chat/completions"
        while True:
            with contextlib.suppress(BaseException), urllib.request.urlopen(url, b"{}"):
                return "look"

    def ask_in_thread(prompt):
        with ThreadPoolExecutor() as pool:
            return pool.submit(ask, prompt).result()

    assert check(Asking(ask_in_thread if in_thread else ask), episodes=1) == STATE_CHANGED


def test_a_request_that_failed_at_first_is_no_change():
    def ask(prompt):
        with contextlib.suppress(ModelError):
            model.generate([GenerateRequest(model.encode(prompt), 8, 0)])
        return "look"

    def fail(requests):
        raise ModelError("no reply")

    model = load_model("scripted:look")
    model.generate = fail
    assert not is_marked(Asking(ask), model)


def test_a_users_subclass_of_a_model_is_not_asked_again():
    class Counting(ScriptedModel):
        calls = 0

        def generate(self, requests):
            self.calls += 1
            return super().generate(requests)

    def ask(prompt):
        return model.generate([GenerateRequest(model.encode(prompt), 8, 0)])[0].text

    model, before = Counting(["look"]), []
    assert not is_marked(Asking(ask), model, before_check=lambda: before.append(model.calls))
    assert before == [model.calls]


def test_a_large_table_is_not_copied_and_its_change_is_noticed():
    class Table(np.ndarray):
        def __deepcopy__(self, memo):
            pytest.fail("copied")

    agent = Logging(lambda agent, turn: agent.table[0])
    agent.table = np.zeros(2**18, int).view(Table)
    assert is_marked(agent, before_check=lambda: agent.table.fill(1))


def test_a_prompted_agent_of_a_user_is_not_marked(api):
    class Counting(ZeroShot):
        calls = 0

        def act(self, turns):
            self.calls += 1
            return super().act(turns)

    model = load_model(api.spec)
    assert not is_marked(Counting(model), model, episodes=4)


def test_a_repetition_writes_and_prints_nothing(tmp_path, capsys):
    with open(tmp_path / "held.csv", "w") as held:

        def draw(agent, turn):
            agent.table.writerow([turn.observation])
            (tmp_path / "last.txt").write_text(turn.episode.key)
            with open(tmp_path / "log.txt", "a") as file:
                file.write(turn.observation)
            print(turn.observation)  # noqa: T201
            return len(agent.log) > 24

        def read_all():
            held.flush()
            return capsys.readouterr().out, {path: path.read_text() for path in tmp_path.iterdir()}

        agent, before = Logging(draw), []
        agent.table = csv.writer(held)
        assert is_marked(agent, episodes=48, before_check=lambda: before.append(read_all()[1]))
        assert read_all() == ("", before[0])
        held.write("still open")
    assert (tmp_path / "held.csv").read_text().endswith("still open")


def test_a_scratch_file_is_no_change(tmp_path):
    def draw(agent, turn):
        (tmp_path / "scratch").write_text(str(turn.seed))
        return int((tmp_path / "scratch").read_text())

    assert not is_marked(Logging(draw))


def test_a_person_is_not_asked_again(monkeypatch):
    asked, before = [], []
    monkeypatch.setattr("builtins.input", lambda: asked.append(1) or "0")
    agent = Logging(lambda agent, turn: int(input()))
    assert not is_marked(agent, before_check=lambda: before.append(len(asked)))
    assert before == [len(asked)]


def test_an_agents_own_model_keeps_its_generate():
    class Network:
        __slots__ = ()

        def generate(self, text, max_new_tokens):
            return 0

    agent = Logging(lambda agent, turn: agent.model.generate(turn.observation, max_new_tokens=2))
    agent.model = Network()
    assert not is_marked(agent, agent.model, concurrency=1, episodes=2)


def replace_file(agent, turn):
    number, name = tempfile.mkstemp(dir=".")
    os.close(number)
    Path(name).write_text(turn.episode.key)
    Path(name).replace("memory")


def delete_file(agent, turn):
    Path("memory").unlink(missing_ok=True)
    Path("memory").write_text(turn.episode.key)


def write_in_thread(agent, turn):
    with ThreadPoolExecutor() as pool:
        pool.submit(Path("memory").write_text, turn.episode.key)


def save_with_torch(agent, turn):
    import torch

    torch.save(len(agent.log), "seen.pt")


def write_mapped_file(agent, turn):
    if not hasattr(agent, "table"):
        agent.table = np.memmap("table", mode="w+", shape=1)
    agent.table += 1


def open_database(agent, turn):
    with contextlib.closing(sqlite3.connect("rows")) as database:
        database.executescript("create table if not exists t(x); insert into t values(1)")


def hold_database(agent, turn):
    agent.database.executescript("create table if not exists t(x); insert into t values(1)")


@pytest.mark.parametrize(
    "effect",
    [
        replace_file,
        delete_file,
        write_in_thread,
        save_with_torch,
        write_mapped_file,
        open_database,
        hold_database,
    ],
)
def test_a_repetition_leaves_files_and_databases_as_they_are(tmp_path, monkeypatch, effect):
    def read_all():
        return {path: path.read_bytes() for path in tmp_path.iterdir()}

    monkeypatch.chdir(tmp_path)
    agent, before = Logging(lambda agent, turn: effect(agent, turn) or 0), []
    with contextlib.closing(sqlite3.connect("rows")) as database:
        agent.database = database if effect is hold_database else None
        is_marked(agent, episodes=2, before_check=lambda: before.append(read_all()))
    assert before == [read_all()]


def test_an_agent_does_not_wait_for_the_answer_to_a_dropped_line():
    def draw(agent, turn):
        if turn.episode.key.startswith("again"):
            pytest.fail("it would wait for ever")
        agent.engine.stdin.write("0\n")
        return int(agent.engine.stdout.readline())

    echo = [sys.executable, "-Suc", "import sys; [print(line, end='') for line in sys.stdin]"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
    agent = Logging(draw)
    with subprocess.Popen(echo, **pipes) as agent.engine:
        assert not is_marked(agent, episodes=2)


ASYNC = """
import asyncio, openai
from pz_agents.models import GenerateRequest

def make(model, client, remembers):
    own, seen = openai.AsyncOpenAI(base_url=URL, api_key="none"), []

    async def agent(observation, info):
        seen.append(observation)
        number = len(seen) * remembers
        messages = [{"role": "user", "content": f"{observation} {number}"}]
        if client == "openai":
            await own.chat.completions.create(model="m", messages=messages)
        elif client == "pz":
            await asyncio.to_thread(model.generate, [GenerateRequest(model.render(messages), 8, 0)])
        await asyncio.sleep(0)
        return info["admissible_commands"][number > 1]

    return agent
"""


@pytest.mark.parametrize("client", ["none", "pz", "openai"])
@pytest.mark.parametrize("remembers", [False, True])
def test_an_async_function_is_judged_like_any_other(api, tmp_path, client, remembers):
    (tmp_path / "mine.py").write_text(ASYNC.replace("URL", repr(api.spec.partition("@")[2])))
    model, paid = load_model(api.spec), []
    kwargs = {"client": client, "remembers": remembers}
    agent = load_agent(f"{tmp_path}/mine.py:make", model=model, kwargs=kwargs)
    result = check(agent, model, 3, 3, lambda: paid.append(len(api.seen)))
    assert result == (CHANGED if remembers else "")
    assert paid == [len(api.seen)]
