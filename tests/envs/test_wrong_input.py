"""Wrong options, actions and requests are refused by name, and the episode goes on."""

import base64
import contextlib
import http.client
import json

import gymnasium
import pytest
import typer
from typer.testing import CliRunner
from websockets.exceptions import ConnectionClosedError, InvalidStatus
from websockets.sync.client import connect

import pz_envs
from pz_envs import ConfigError, EnvError, Outcome, TextEnv, web
from pz_envs.bridges import server
from pz_envs.bridges.chat import Game
from pz_envs.bridges.server import EnvServer
from pz_envs.cli import app
from pz_envs.countdown.env import CountdownEnv

ENV = "pz/NumberLine-v0"


class Echo(TextEnv):
    """Shows its options, and then a command a thousand times."""

    def _start(self, seed, options):
        return Outcome(f"\x1b[2J{options}", 0.0)

    def _advance(self, command):
        return Outcome(command * 1000, 0.0)


@pytest.mark.parametrize(
    ("env_id", "kwargs"),
    [
        *((f"pz/{name}-v0", {}) for name in ("Countdown", "Math", "Sokoban", "Blackjack")),
        ("pz/ALFWorld-v0", {"source": "generated"}),
        ("pz/WebShop-v0", {"source": "builtin", "num_products": 20, "split": "all"}),
    ],
)
def test_a_misspelt_option_is_ignored_with_a_warning(env_id, kwargs):
    env = gymnasium.make(env_id, **kwargs)
    start = env.reset(seed=0, options={"index": None})
    with pytest.warns(UserWarning, match=r"option `expret`\. Did you mean `expert`"):
        assert env.reset(seed=0, options={"expret": True}) == start
    with pytest.warns(UserWarning, match=r"reset\(seed="):
        assert env.reset(seed=0, options={"seed": 3}) == start
    with pytest.raises(ConfigError, match="must be a dictionary"):
        env.reset(options=["expert"])
    assert env.step("look")[-1]["steps"] == 1


def test_every_family_checks_its_options():
    unnumbered = ("gymcards", "jericho", "textarena", "toytext")
    for row in pz_envs.rows():
        options = pz_envs.catalog.load_object(row.entry_point)._reset_options
        assert "expert" in options, row.id
        assert ("index" in options) == (row.family not in unnumbered), row.id
    with pytest.warns(UserWarning, match="no numbered tasks"):
        gymnasium.make(ENV).reset(options={"index": 3})


def test_a_users_class_keeps_its_own_options():
    class Harder(CountdownEnv):
        def _start(self, seed, options):
            self.level = options["level"]
            return super()._start(seed, options)

    assert "'level': 2" in Echo().reset(options={"level": 2})[0]
    env = Harder()
    env.reset(options={"level": 2})
    assert env.level == 2


def test_what_make_returns_takes_snapshots_and_enforces_the_order_of_calls():
    env, other = gymnasium.make("pz/Sokoban-v0"), gymnasium.make("pz/Sokoban-v0")
    with pytest.raises(gymnasium.error.ResetNeeded):
        env.step("up")
    start = env.reset(seed=0)
    assert other.restore(env.snapshot()) == start
    with pytest.raises(EnvError, match="must be text"):
        other.step(None)
    assert other.step("up") == env.step("up")


@pytest.mark.parametrize("answer", [44, 44.0, "44"])
def test_a_tool_call_with_a_number_is_its_text_and_other_values_get_a_complaint(tmp_path, answer):
    (tmp_path / "one.jsonl").write_text('{"problem": "Half of 88?", "answer": "44"}\n')
    game = Game("pz/Math-v0", path=str(tmp_path / "one.jsonl"))
    game.reset(seed=0)
    for wrong in (None, True, [44], {"answer": 44}):
        assert "must be text" in game.act(wrong)
    game.act(answer)
    assert game.get_reward() == 1.0


@pytest.fixture(scope="module")
def served():
    with EnvServer(ENV) as made:
        yield made


def ask(served, method, path, body=b"", **headers):
    address = served.root.removeprefix("http://")
    with contextlib.closing(http.client.HTTPConnection(address, timeout=60)) as connection:
        connection.request(method, path, body, headers)
        answer = connection.getresponse()
        return answer.status, json.loads(answer.read())


def socket_of(served):
    return f"{served.root.replace('http', 'ws', 1)}/ws"


def test_openenvs_plain_routes_play_an_episode(served):
    env = pz_envs.make_env(ENV)
    status, answer = ask(served, "POST", "/reset", '{"seed": 3, "episode_id": "a"}')
    assert (status, answer["observation"]["text"]) == (200, env.reset(seed=3)[0])
    answer = ask(served, "POST", "/step", '{"action": {"text": "+"}}')[1]
    assert answer["observation"]["text"] == env.step("+")[0]
    assert ask(served, "GET", "/state") == (200, {"episode_id": "a", "step_count": 1})


@pytest.mark.parametrize(
    ("body", "status", "said"),
    [
        *(
            pytest.param(f'{{"seed": {seed}}}', 400, "whole number", id=f"seed {seed}")
            for seed in ("-3", '"x"', "1.5", "[1]", "NaN", "1e999")
        ),
        pytest.param("[1]", 400, "must be an object", id="array"),
        pytest.param(b"\xff\xfe{", 400, "not JSON", id="no text"),
        pytest.param('{"a":' + "[" * 100 + "]" * 100 + "}", 400, "nested", id="deep"),
        pytest.param("[" * 100_000, 400, "nested", id="deeper than Python"),
        pytest.param(" " * 2_000_000, 413, "limit", id="long"),
        pytest.param([b" " * 500_000] * 4, 413, "limit", id="long in chunks"),
    ],
)
def test_a_wrong_request_gets_4xx_and_no_traceback(served, caplog, body, status, said):
    assert ask(served, "POST", "/reset")[0] == 200
    got, answer = ask(served, "POST", "/reset", body)
    assert got == status
    assert said in answer["message"]
    assert ask(served, "POST", "/step", '{"text": "+"}')[0] == 200
    assert caplog.messages == []


@pytest.mark.parametrize(("key", "said"), [("sead", "Did you mean `seed`"), ("self", "`self`")])
def test_a_server_ignores_an_unknown_option_with_a_warning(served, key, said):
    with pytest.warns(UserWarning, match=said):
        assert ask(served, "POST", "/reset", json.dumps({key: 3}))[0] == 200


def test_a_refused_first_reset_does_not_continue_another_sessions_episode(served):
    with connect(socket_of(served)) as client:
        for kind, data in (("reset", {"seed": "x"}), ("step", {"text": "+"})):
            client.send(json.dumps({"type": kind, "data": data}))
            answer = json.loads(client.recv(60))
        assert "reset first" in answer["data"]["message"]


def test_a_page_in_a_browser_reaches_no_route(served):
    assert ask(served, "POST", "/reset", Origin="http://elsewhere.example")[0] == 403


def test_a_client_that_does_not_read_loses_its_session(monkeypatch):
    monkeypatch.setattr(server, "_MOST_UNREAD_BYTES", 1 << 20)
    step = json.dumps({"type": "step", "data": {"text": "x" * 500}})
    with (
        EnvServer(f"{__file__}:Echo") as served,
        connect(socket_of(served), max_queue=1) as client,
    ):
        client.send('{"type": "reset"}')
        for _ in range(100):  # 50 MB of answers, more than the system's buffers hold
            client.send(step)
        for _ in range(100):  # each takes the server a round, in which it answers a step
            assert ask(served, "GET", "/health")[0] == 200
        answers = []
        with pytest.raises(ConnectionClosedError, match="1008"):
            answers.extend(client)
    assert len(answers) < 100
    assert "answers are unread" in json.loads(answers[-1])["data"]["message"]


def test_a_token_is_demanded_and_our_client_sends_it(monkeypatch):
    monkeypatch.delenv("PZ_ENVS_TOKEN", raising=False)
    basic = f"Basic {base64.b64encode(b'me:secret').decode()}"
    with EnvServer(ENV, token="secret") as served:
        assert ask(served, "GET", "/health")[0] == 200
        for wrong in ("", "Bearer other", "Bearer é", "Basic !"):
            assert ask(served, "POST", "/sessions", Authorization=wrong)[0] == 401
        for right in ("Bearer secret", basic):
            assert ask(served, "POST", "/reset", Authorization=right)[0] == 200
        with pytest.raises(InvalidStatus, match="401"):
            connect(socket_of(served))
        name = f"openenv:{served.root}"
        with pytest.raises(EnvError, match="export PZ_ENVS_TOKEN"):
            pz_envs.make_env(name)
        with pytest.raises(EnvError, match="refused the token"):
            pz_envs.make_env(name, token="other")
        monkeypatch.setenv("PZ_ENVS_TOKEN", "secret")
        with pz_envs.make_env(name) as env:
            assert "Target" in env.reset(seed=0)[0]
    with pytest.raises(ConfigError, match="at least one character"):
        EnvServer(ENV, token="")


def test_our_client_leaves_the_check_of_options_to_the_server(served):
    with pz_envs.make_env(f"openenv:{served.root}") as env:
        assert "Target" in env.reset(seed=0, options={"expert": True})[0]
        with pytest.warns(UserWarning, match="Did you mean `expert`"):  # the server is a thread
            env.reset(options={"expret": True})


def test_the_token_of_the_variable_goes_only_to_a_server_that_asks(served, monkeypatch):
    monkeypatch.setenv("PZ_ENVS_TOKEN", "secret")
    assert pz_envs.make_env(f"openenv:{served.root}")._headers() == {}


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "", "node7"])
def test_server_beyond_loopback_gets_a_token(host):
    assert len(web.choose_token(host, None)) == 32
    assert web.choose_token(host, None) != web.choose_token(host, None)
    assert web.choose_token(host, "mine") == "mine"


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", "::1"])
def test_server_on_loopback_needs_no_token(host):
    assert web.choose_token(host, None) is None


def test_observation_past_the_limit_is_refused(monkeypatch):
    monkeypatch.setattr("pz_envs.textenv.MAX_OBSERVATION", 5)
    with pytest.raises(EnvError, match="characters; the limit is 5"):
        pz_envs.make_env("pz/Countdown-v0").reset(seed=0)


def test_a_games_text_cannot_command_the_terminal():
    output = CliRunner().invoke(app, ["play", f"{__file__}:Echo"], input="/quit\n").output
    assert "\\x1b[2J" in output


def test_every_help_has_an_example_and_whole_summaries():
    root = typer.main.get_command(app)
    data = [["data", name] for name in root.commands["data"].commands]
    for words in ([], *([name] for name in root.commands), *data):
        output = CliRunner().invoke(app, [*words, "--help"]).output
        assert f"    {' '.join(['pz-envs', *words])}" in output
        assert not any(line.endswith("...") for line in output.splitlines()[1:]), words
    assert CliRunner().invoke(app, ["--version"]).output.startswith("pz-envs 0.")
