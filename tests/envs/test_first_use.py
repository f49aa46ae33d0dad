"""Downloads at first use, ALFWorld's archive, and the names of stand-ins; all on loopback."""

import hashlib
import http.server
import importlib.util
import io
import json
import os
import re
import subprocess
import sys
import threading
import traceback
import zipfile
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import gymnasium
import pytest
from typer.testing import CliRunner

import pz_envs
import pz_envs.jericho.env  # imported first, so that it does not keep a patched constant
from pz_envs import DataError, _editions, _fetching, datasets
from pz_envs._editions import edition_of
from pz_envs._fetching import fetch_if_free
from pz_envs._formats import FORMAT_KEY, NewerFormatError
from pz_envs.alfworld import games as households
from pz_envs.alfworld.household import generate, with_original_texts
from pz_envs.cli import app
from pz_envs.families import DataFile
from pz_envs.jericho import _stories, games
from pz_envs.jericho._stories import find_or_fetch_story
from pz_envs.webshop import sources

STORY = b"\x03" + bytes(range(200))
ZORK = games.find_game("zork1")
MIT_SHA256 = games.MIT_ZORK1.files[0].sha256


@pytest.fixture(autouse=True)
def empty_machine(tmp_path, monkeypatch):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("ALFWORLD_DATA", str(tmp_path / "nothing"))
    monkeypatch.setattr(_editions, "_told", set())


@pytest.fixture
def server(monkeypatch):
    """Serve a made-up story in the place of the MIT release; ``mode`` says how."""
    state = SimpleNamespace(mode="good", content=STORY, asked=0, go_on=threading.Event())

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            state.asked += 1
            if state.mode == "silent":
                state.go_on.wait(60)
            if state.mode in ("silent", "hangs up"):
                return
            self.send_response(404 if state.mode == "absent" else 200)
            self.send_header("Content-Length", str(len(state.content)))
            self.end_headers()
            wrong = {"cut": state.content[:50], "other": state.content[::-1]}
            self.wfile.write(wrong.get(state.mode, state.content))

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as running:
        threading.Thread(target=running.serve_forever, args=(0.01,), daemon=True).start()
        state.url = f"http://127.0.0.1:{running.server_port}/file"
        file = DataFile("zork1.z3", hashlib.sha256(STORY).hexdigest(), state.url)
        monkeypatch.setattr(games, "MIT_ZORK1", games.MIT_ZORK1._replace(files=(file,)))
        for module in (games, _stories):
            monkeypatch.setattr(module, "MIT_ZORK1_MD5", hashlib.md5(STORY).hexdigest())
        monkeypatch.setattr(pz_envs.jericho, "MIT_ZORK1_MD5", hashlib.md5(STORY).hexdigest())
        monkeypatch.setattr(datasets, "all_datasets", lambda: {"zork_mit": games.MIT_ZORK1})
        monkeypatch.delenv("PZ_OFFLINE")
        yield state
        state.go_on.set()
        running.shutdown()


def downloaded():
    return [path.name for path in datasets.download_root().rglob("*") if path.is_file()]


def test_the_story_is_fetched_once_and_one_line_says_so(server, caplog):
    for _ in range(2):
        assert find_or_fetch_story(ZORK)[0].read_bytes() == STORY
    (line,) = caplog.messages
    assert all(word in line for word in ("Downloaded", "release 119", "MIT", "PZ_OFFLINE=1"))
    assert server.asked == 1


@pytest.mark.parametrize(
    ("mode", "reason"),
    [
        ("cut", "ended after 50 of"),
        ("other", "other bytes came"),
        ("absent", "Not Found"),
        ("hangs up", "closed connection"),
        ("silent", "took more than"),
    ],
)
def test_a_broken_download_leaves_nothing_and_the_next_one_works(server, monkeypatch, mode, reason):
    server.mode = mode
    with monkeypatch.context() as patch:
        if mode == "silent":
            patch.setattr(_fetching, "_FIRST_USE_DEADLINE_S", 0.05)
        with pytest.raises(DataError, match=reason) as failure:
            find_or_fetch_story(ZORK)
    cause, address, path = str(failure.value).splitlines()
    assert (server.url in cause, server.url in address) == (False, True)
    assert str(datasets.download_root()) in path
    assert downloaded() == []
    server.mode = "good"
    assert find_or_fetch_story(ZORK)[0].read_bytes() == STORY


def test_a_download_without_an_end_is_refused(server, monkeypatch):
    monkeypatch.setattr("pz_envs.streaming.MAX_UNSIZED_BYTES", 100)
    with pytest.raises(DataError, match="over 100 bytes"):
        datasets.get("zork_mit")


def test_of_several_processes_one_downloads(server):
    program = (
        "import sys; from pz_envs._fetching import fetch_at_first_use as fetch;"
        "from pz_envs.families import DataFile, Dataset;"
        "print('ready', flush=True); input();"
        "fetch(Dataset('toy', 'Toy', 'toy', 'MIT', (DataFile('a', *sys.argv[1:]),)), '')"
    )
    command = [sys.executable, "-c", program, hashlib.sha256(STORY).hexdigest(), server.url]
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    processes = [subprocess.Popen(command, text=True, **pipes) for _ in range(3)]
    for process in processes:
        process.stdout.readline()
    with ThreadPoolExecutor(3) as pool:
        said = list(pool.map(lambda process: process.communicate("\n", 60)[1], processes))
    assert [process.returncode for process in processes] == [0, 0, 0]
    assert (server.asked, "".join(said).count("Downloaded")) == (1, 1)


def test_who_waited_for_a_failed_download_does_not_try_again(server, monkeypatch):
    locked = _fetching.locked

    def after_another(lock):
        monkeypatch.setattr(_fetching, "locked", locked)
        with pytest.raises(DataError):
            find_or_fetch_story(ZORK)
        return locked(lock)

    server.mode = "absent"
    monkeypatch.setattr(_fetching, "locked", after_another)
    with pytest.raises(DataError, match="Not Found"):
        find_or_fetch_story(ZORK)
    assert server.asked == 1


def test_offline_nothing_is_asked_for(server, monkeypatch):
    monkeypatch.setenv("PZ_OFFLINE", "1")
    with pytest.raises(DataError, match=r"No story file for Zork I.*PZ_OFFLINE"):
        gymnasium.make("pz/Zork1-v0")
    with pytest.raises(DataError, match="unset PZ_OFFLINE"):
        datasets.get("zork_mit")
    assert not fetch_if_free("pz/Zork1-v0")
    assert server.asked == 0


def test_only_playing_a_free_game_downloads(server):
    pytest.importorskip("jericho")
    assert "data get zork_mit" in pz_envs.missing(pz_envs.find("pz/Zork1-v0"))
    for command in ("list", "doctor"):
        assert "downloaded at first use" in CliRunner().invoke(app, [command]).output
    assert not fetch_if_free("pz/Zork2-v0")
    assert fetch_if_free("pz/Countdown-v0")
    assert server.asked == 0
    server.mode = "absent"
    assert not fetch_if_free("pz/Zork1-v0")
    server.mode = "good"
    assert fetch_if_free("pz/Zork1-v0")


@pytest.mark.data
def test_make_fetches_the_real_release_and_plays_it(server, monkeypatch, tmp_path):
    pytest.importorskip("jericho")
    real = datasets.find_file("jericho/zork_mit", "zork1.z3")
    if real is None:
        pytest.skip("the MIT release is not here")
    server.content = real.read_bytes()
    file = DataFile("zork1.z3", MIT_SHA256, server.url)
    monkeypatch.setattr(games, "MIT_ZORK1", games.MIT_ZORK1._replace(files=(file,)))
    for module in (games, _stories):
        monkeypatch.setattr(module, "MIT_ZORK1_MD5", hashlib.md5(server.content).hexdigest())
    monkeypatch.delenv("PZ_DATA")
    with gymnasium.make("pz/Zork1-v0") as env:
        assert env.reset(seed=0)[1]["task_id"] == "zork1-r119"
        assert "leaflet" in env.step("open mailbox")[0]
    assert server.asked == 1


@pytest.fixture
def archive(server, monkeypatch):
    """Get ALFWorld from the server: an archive laid out as its release, with a game a split."""
    if importlib.util.find_spec("alfworld") is None:
        pytest.skip("a game file needs the domain of the package alfworld")
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as bundle:
        for split in ("train", "valid_seen", "valid_unseen", "valid_train"):
            record = with_original_texts(generate("pick_and_place_simple", "train", 0))
            game = {"pddl_domain": record.domain, "pddl_problem": record.problem}
            game |= {"grammar": record.grammar, "walkthrough": record.walkthrough}
            name = f"json_2.1.1/{split}/pick_and_place_simple-Mug/{split}/game.tw-pddl"
            bundle.writestr(name, json.dumps(game))
    server.content = buffer.getvalue()
    dataset = pz_envs.families()["alfworld"].datasets[0]
    sha256 = hashlib.sha256(server.content).hexdigest()
    file = dataset.files[0]._replace(url=server.url, sha256=sha256, size=None)
    served = {"alfworld": dataset._replace(files=(file,))}
    monkeypatch.setattr(datasets, "all_datasets", lambda: served)
    assert CliRunner().invoke(app, ["data", "get", "alfworld"]).exit_code == 0


def test_alfworld_is_played_from_its_archive_split_by_split(archive):
    assert edition_of("pz/ALFWorld-v0") is None
    for split in ("train", "valid_seen", "valid_unseen"):
        env = pz_envs.make_env("pz/ALFWorld-v0", split=split)
        assert len(env.task_range) == 1
        assert env.reset(seed=0)[1]["extra"]["game"] == f"pick_and_place_simple-Mug/{split}"


def test_a_later_alfworld_cache_is_refused_and_kept(archive):
    households.load_games("train")
    (cached,) = (datasets.cache_dir() / "alfworld").iterdir()
    later = households._pack("anything") + households._pack({FORMAT_KEY: 99})
    cached.write_bytes(later)
    households._load.cache_clear()
    with pytest.raises(NewerFormatError, match=cached.name):
        households.load_games("train")
    assert cached.read_bytes() == later


def test_an_alfworld_cache_without_a_version_is_reused_for_a_source_of_one_split(archive, tmp_path):
    with zipfile.ZipFile(households.published("train")) as bundle:
        bundle.extractall(tmp_path)
    source = str(tmp_path / "json_2.1.1" / "train")
    households.load_games("train", source)
    (cached,) = (datasets.cache_dir() / "alfworld").iterdir()
    earlier = cached.read_bytes().replace(households._pack({FORMAT_KEY: 3}), b"")
    assert earlier != cached.read_bytes()
    cached.write_bytes(earlier)
    households._load.cache_clear()
    loaded = households.load_games("train", source)
    assert loaded.record(loaded.games[0]).walkthrough
    assert cached.read_bytes() == earlier


@pytest.mark.parametrize(
    ("env_id", "kwargs", "hashes", "name"),
    [
        ("pz/ALFWorld-v0", {}, {}, None),
        ("pz/ALFWorld-v0", {"source": "generated"}, {"valid_seen": "1"}, "Generated households"),
        ("pz/ALFWorld-v0", {"source": "/a/b.zip"}, {"b.zip": "1"}, "Households (b.zip)"),
        ("pz/ALFWorld-v0", {}, {"games_valid_seen.tar.xz": "1"}, None),
        ("pz/WebShop-v0", {"source": "builtin"}, {}, "Built-in shop"),
        ("pz/WebShop-v0", {}, {}, "WebShop-1000"),
        ("pz/WebShop-v0", {"source": "/gone/mine"}, {"mine": "1"}, "Shop (mine)"),
        ("pz/Zork1-v0", {}, {"story": MIT_SHA256}, "Zork1 r119"),
        ("pz/Zork1-v0", {}, {"story": ZORK.md5}, None),
        ("pz/Zork1-v0", {}, {"story": ZORK.md5, "given story": MIT_SHA256}, "Zork1 r119"),
        ("pz/Zork1-v0", {}, {"story": MIT_SHA256, "given story": "88"}, None),
        ("pz/GSM8K-v0", {"path": "/a/qa.jsonl"}, {"qa.jsonl": "1"}, "GSM8K (qa.jsonl)"),
        ("pz/GSM8K-v0", {"split": "test"}, {"gsm8k_test.jsonl": "1"}, None),
        ("pz/Sokoban-v0", {"source": "levels.txt"}, {"levels.txt": "1"}, "Sokoban (levels.txt)"),
        ("pz/Countdown-v0", {}, {}, None),
        ("pz/Unknown-v0", {}, {}, None),
    ],
)
def test_what_a_cell_holds_says_what_was_played(env_id, kwargs, hashes, name):
    edition = edition_of(env_id, kwargs, hashes)
    assert (edition and edition.name) == name


def test_the_full_shop_is_no_stand_in(tmp_path):
    (tmp_path / "items_ins_v2.json").touch()
    (tmp_path / "items_shuffle.json").touch()
    kwargs = {"source": str(tmp_path)}
    assert edition_of("pz/WebShop-v0", kwargs, {}) is not None
    os.truncate(tmp_path / "items_shuffle.json", sources._FULL_SHOP_BYTES)  # a sparse file
    assert edition_of("pz/WebShop-v0", kwargs, {}) is None
    assert edition_of("pz/WebShop-v0", {**kwargs, "num_products": 1000}, {}) is not None


@pytest.mark.parametrize(("name", "source"), [("ALFWorld", "generated"), ("WebShop", "builtin")])
def test_benchmark_without_data_names_its_download_and_generated_tasks(name, source):
    advice = rf"pz-envs data get {name.lower()} .*source={source}"
    with pytest.raises(DataError, match=advice):
        gymnasium.make(f"pz/{name}-v0")
    assert re.search(advice, CliRunner().invoke(app, ["list"]).output)
    assert f"ok       play {name.lower()}" not in CliRunner().invoke(app, ["doctor"]).output
    words = ["play", f"pz/{name}-v0", "--set", f"source={source}"]
    assert CliRunner().invoke(app, words, input="/quit\n").exit_code == 0


def test_plain_alfworld_is_the_training_split():
    env = gymnasium.make("pz/ALFWorld-v0", source="generated")
    assert env.reset(seed=0)[1]["task_id"].startswith("alfworld/train/")
    env = pz_envs.make_env("pz/ALFWorld-v0", purpose="eval", source="generated")
    assert env.reset(seed=0)[1]["task_id"].startswith("alfworld/valid_seen/")


def test_one_short_error_names_the_story_its_path_and_the_engine(server, monkeypatch):
    server.mode = "absent"
    monkeypatch.setitem(sys.modules, "jericho", None)
    with pytest.raises(
        DataError, match=r"(?s)Download: http.*Save as: .*zork1\.z3.*`jericho` is not"
    ) as caught:
        pz_envs.make_env("pz/Zork1-v0")
    assert "".join(traceback.format_exception(caught.value)).count("Traceback") == 1
