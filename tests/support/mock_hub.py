"""A Hugging Face hub on loopback, with the part of its API that downloads use."""

import hashlib
import json
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit


class MockHub(ThreadingHTTPServer):
    """Serves published models unless they are ``gated``, and half of each file in ``cut``."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        self.heads, self.commits, self.tags = {}, {}, {}
        self.gated, self.cut = set(), set()
        self.requests, self.sent = [], []
        self.before_file = lambda method, file: None

    def publish(self, name, files):
        """Make ``files`` the newest commit of a model, and return that commit."""
        commit = self.heads[name] = f"{len(self.commits) + 1:040x}"
        self.commits[commit] = files
        return commit


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        hub = self.server
        hub.requests.append(self.path)
        parts = urlsplit(self.path).path.removeprefix("/api/models").strip("/").split("/")
        name = "/".join(parts[:2])
        if name not in hub.heads:
            return self._send(401, b"", {"X-Error-Code": "RepoNotFound"})
        action, revision, *path = parts[2:] or ("revision", "main")
        commit = hub.heads[name] if revision == "main" else hub.tags.get(revision, revision)
        if commit not in hub.commits:
            return self._send(404, b"", {"X-Error-Code": "RevisionNotFound"})
        files, file = hub.commits[commit], "/".join(path)
        if action == "revision":
            return self._send(200, json.dumps({"id": name, "sha": commit}).encode())
        if action == "tree":
            tree = [{"type": "file", "path": f, "size": len(files[f]), "oid": f} for f in files]
            return self._send(200, json.dumps(tree).encode())
        if name in hub.gated:
            return self._send(401, b"", {"X-Error-Code": "GatedRepo"})
        hub.before_file(self.command, file)
        data = files[file]
        headers = {"X-Repo-Commit": commit, "ETag": hashlib.sha256(data).hexdigest()}
        if self.command == "GET":
            hub.sent.append(file)
            data = data[: len(data) // 2] if file in hub.cut else data
        return self._send(200, data, headers)

    do_HEAD = do_GET

    def _send(self, status, body, headers=None):
        self.send_response(status)
        for key, value in {"Content-Length": len(body), **(headers or {})}.items():
            self.send_header(key, value)
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    def log_message(self, *_):
        pass
