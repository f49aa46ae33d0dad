"""`pz-envs data get webshop`, against a stand-in for the hub on the loopback."""

import hashlib
import http.server
import json
import threading
from types import SimpleNamespace

import pytest

from pz_envs import datasets, make_env
from pz_envs.errors import DataError
from pz_envs.webshop import catalogue
from pz_envs.webshop.downloads import FULL_SHOP, SMALL_SHOP

FIRST, SECOND = "/datasets/YWZBrandon/", "/datasets/HongbangYuan/"


@pytest.fixture
def hub(tmp_path, monkeypatch):
    """Serve a shop of 40 products under the real addresses; `faults` spoils a copy's replies."""
    rows = list(catalogue.generate(40))
    parts = (
        [record for record, _, _ in rows],
        {record["asin"]: mined for record, mined, _ in rows},
        {record["asin"]: people for record, _, people in rows},
    )
    contents = [json.dumps(part).encode() for part in parts]
    state = SimpleNamespace(asked=[], faults={}, items=contents[0])
    bodies, served = {}, {}
    for shop in (SMALL_SHOP, FULL_SHOP):
        pairs = list(zip(shop.files, contents, strict=True))
        bodies |= {file.name: body for file, body in pairs}
        files = (f._replace(size=len(b), sha256=hashlib.sha256(b).hexdigest()) for f, b in pairs)
        served[shop.name] = shop._replace(files=tuple(files))

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            start = int(self.headers.get("Range", "bytes=0-")[6:-1])
            state.asked.append((self.path, start))
            fault = state.faults.get(FIRST if self.path.startswith(FIRST) else SECOND)
            if fault == "busy" and len(state.asked) < 3:
                return self.send_error(503)
            if fault == "gone":
                return self.send_error(404)
            start *= fault != "no ranges"
            body = bodies[self.path.rpartition("/")[2]][start:]
            body = {"changed": body[::-1], "page": b"<html>"}.get(fault, body)
            self.send_response(206 if start else 200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            return self.wfile.write(body[: {"cut": 100 - start, "flaky": 5000}.get(fault)])

        def log_message(self, *_):
            pass

    for name in ("PZ_DATA", "PZ_OFFLINE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("pz_envs._downloading.RETRY_WAITS_S", (0, 0))
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    monkeypatch.setattr(datasets, "all_datasets", lambda: served)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        monkeypatch.setenv("HF_ENDPOINT", f"http://127.0.0.1:{server.server_port}/")
        yield state
        server.shutdown()


@pytest.mark.parametrize(
    ("name", "source"), [("webshop", "products_1000"), ("webshop-full", "products_full")]
)
def test_a_shop_is_fetched_once_from_a_pinned_commit_and_can_be_played(hub, name, source):
    with pytest.raises(DataError, match=f"pz-envs data get {name} "):
        make_env("pz/WebShop-v0", source=source)
    datasets.get(name)
    datasets.get(name)
    assert [len(path.split("/")[5]) for path, _ in hub.asked] == [40] * 3
    env = make_env("pz/WebShop-v0", source=source, goals="synthetic")
    env.reset(seed=0)
    while (command := env.expert_action()) is not None:
        info = env.step(command)[4]
    assert info["success"]


@pytest.mark.parametrize("fault", ["gone", "changed", "page", "cut"])
def test_the_second_copy_stands_in_for_the_first(hub, fault):
    hub.faults[FIRST] = fault
    assert (datasets.get("webshop") / "items_shuffle_1000.json").read_bytes() == hub.items


@pytest.mark.parametrize("then", [None, "no ranges"])
def test_a_broken_download_is_not_used_and_resumes(hub, then):
    hub.faults = {FIRST: "cut", SECOND: "gone"}
    with pytest.raises(DataError, match=r"ended after 100 of .*goes on after 100 bytes"):
        datasets.get("webshop")
    assert datasets.find_file("webshop", "items_shuffle_1000.json") is None
    hub.faults, hub.asked = {FIRST: then}, []
    assert (datasets.get("webshop") / "items_shuffle_1000.json").read_bytes() == hub.items
    assert hub.asked[0][1] == 100


def test_other_bytes_are_refused_and_offline_nothing_is_asked(hub, monkeypatch):
    hub.faults = {FIRST: "changed", SECOND: "changed"}
    with pytest.raises(DataError, match=r"sha256.*Nothing was written"):
        datasets.get("webshop")
    monkeypatch.setenv("PZ_OFFLINE", "1")
    hub.asked.clear()
    with pytest.raises(DataError, match="PZ_OFFLINE"):
        datasets.get("webshop")
    assert hub.asked == []


@pytest.mark.parametrize("fault", ["busy", "flaky"])
def test_download_is_retried(hub, fault):
    hub.faults = {FIRST: fault, SECOND: "gone"}
    assert (datasets.get("webshop") / "items_shuffle_1000.json").read_bytes() == hub.items
    assert [start for _, start in hub.asked[:3]] == (
        [0] * 3 if fault == "busy" else [0, 5000, 10000]
    )


def test_damaged_part_is_downloaded_again(hub):
    hub.faults[SECOND] = "gone"
    folder = datasets.download_root() / "webshop"
    folder.mkdir(parents=True)
    (folder / ".items_shuffle_1000.json.part").write_bytes(b"noise")
    assert (datasets.get("webshop") / "items_shuffle_1000.json").read_bytes() == hub.items
