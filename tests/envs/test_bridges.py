"""What other trainers get, without them: the server's two forms, the chat game, the groups."""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest
from partners import move
from websockets.exceptions import InvalidStatus
from websockets.sync.client import ClientConnection, connect

import pz_envs
from pz_envs.bridges import _sessions
from pz_envs.bridges.chat import Game, tasks
from pz_envs.bridges.server import EnvServer
from pz_envs.bridges.verl_agent import GroupedEnvs
from pz_envs.countdown.env import CountdownEnv
from pz_envs.errors import ConfigError
from pz_envs.textenv import Outcome

ENV = "pz/NumberLine-v0"

_together = threading.Barrier(2, timeout=60)


class WaitsForAnother(CountdownEnv):
    """Its steps end when those of two sessions are under way."""

    def _advance(self, command: str) -> Outcome:
        _together.wait()
        return super()._advance(command)


@pytest.fixture(scope="module")
def served() -> Iterator[EnvServer]:
    with EnvServer(ENV) as made:
        yield made


def talk(served: EnvServer) -> ClientConnection:
    return connect(f"{served.root.replace('http', 'ws', 1)}/ws")


def ask(client: ClientConnection, kind: str, **data: Any) -> dict[str, Any]:
    client.send(json.dumps({"type": kind, "data": data}))
    answer: dict[str, Any] = json.loads(client.recv(60))
    return answer


def request(served: EnvServer, method: str, path: str, data: Any = None) -> tuple[int, Any]:
    """Return the status and the JSON of an answer."""
    body = None if data is None else json.dumps(data).encode()
    try:
        with urlopen(Request(served.root + path, body, method=method), timeout=60) as answer:
            return answer.status, json.loads(answer.read() or "null")
    except HTTPError as error:
        return error.code, json.loads(error.read())


def play_directly(seed: int, count: int, move: str) -> list[dict[str, Any]]:
    """Return what the server should answer to a reset and ``count`` moves."""
    env = pz_envs.make_env(ENV, purpose="train")
    text, info = env.reset(seed=seed)
    seen = [{"observation": {"text": text, "info": info}, "reward": None, "done": False}]
    while not seen[-1]["done"] and len(seen) <= count:
        text, reward, over, _, info = env.step(move)
        seen.append({"observation": {"text": text, "info": info}, "reward": reward, "done": over})
    return json.loads(json.dumps(seen))


def test_sessions_side_by_side_play_the_episodes_of_their_seeds(served: EnvServer) -> None:
    expected = [play_directly(seed, 4, "+") for seed in range(6)]
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(talk(served)) for _ in expected]
        seen = [[ask(client, "reset", seed=i)["data"]] for i, client in enumerate(clients)]
        for turn in range(1, 5):
            for client, mine, theirs in zip(clients, seen, expected, strict=True):
                if turn < len(theirs):
                    mine.append(ask(client, "step", text="+", metadata={})["data"])
    assert seen == expected


def test_messages_sent_ahead_are_answered_in_order(served: EnvServer) -> None:
    with talk(served) as client:
        for seed in range(20):
            client.send(json.dumps({"type": "reset", "data": {"seed": seed}}))
        seen = [json.loads(client.recv(60))["data"] for _ in range(20)]
    assert seen == [play_directly(seed, 0, "")[0] for seed in range(20)]


def test_frames_of_any_length_are_read_and_written(served: EnvServer) -> None:
    with talk(served) as client:
        assert client.ping().wait(60)
        # A frame's head grows at 126 and at 65,536 bytes; the longest takes several reads.
        for length in (*range(60, 90), *range(65_465, 65_495), 600_000, 1):
            ask(client, "reset", episode_id="x" * length)
            assert ask(client, "state")["data"]["episode_id"] == "x" * length


def test_json_in_binary_frames_is_answered(served: EnvServer) -> None:
    with talk(served) as client:
        for message in ([b'{"type": ', b'"state"}'], b'{"type": "state"}'):
            client.send(message)
            assert json.loads(client.recv(60))["type"] == "state"


def test_plain_requests_are_answered_alike_and_sessions_end(served: EnvServer) -> None:
    status, session = request(served, "POST", "/sessions")
    path = f"/sessions/{session['id']}"
    assert status == 201
    assert request(served, "POST", f"{path}/step", {"text": "+"})[0] == 400
    seen = [request(served, "POST", f"{path}/reset", {"seed": 3})[1]]
    seen.append(request(served, "POST", f"{path}/step", {"text": "+"})[1])
    assert seen == play_directly(3, 1, "+")
    assert request(served, "DELETE", path) == (204, None)
    status, answer = request(served, "POST", f"{path}/step", {"text": "+"})
    assert status == 404
    assert "POST /sessions" in answer["message"]
    assert request(served, "GET", "/health") == (200, {"status": "healthy"})


def test_wrong_requests_are_answered_with_the_reason_and_the_session_lives_on(
    served: EnvServer,
) -> None:
    with talk(served) as client:
        ask(client, "reset", seed=1, episode_id="mine")
        for message, code in (
            ("{", "INVALID_JSON"),
            ('{"type": "fly"}', "UNKNOWN_TYPE"),
            ('{"type": "step", "data": {"message": "+"}}', "VALIDATION_ERROR"),
            ('{"type": "step", "data": [1]}', "VALIDATION_ERROR"),
            ("[]", "EXECUTION_ERROR"),
        ):
            client.send(message)
            assert json.loads(client.recv(60))["data"]["code"] == code
        client.send(['{"type": "step", ', '"data": {"text": "+"}}'])  # in two frames
        assert json.loads(client.recv(60))["data"]["observation"]["info"]["steps"] == 1
        state = ask(client, "state")
        assert state == {"type": "state", "data": {"episode_id": "mine", "step_count": 1}}


def test_without_a_seed_every_episode_is_another(served: EnvServer) -> None:
    with talk(served) as one, talk(served) as other:
        seen = [ask(client, "reset")["data"]["observation"] for client in (one, other) * 8]
    assert len({info["info"]["task_id"] for info in seen}) > 3


def test_pages_in_a_browser_and_other_paths_are_refused(served: EnvServer) -> None:
    address = served.root.replace("http", "ws", 1)
    with pytest.raises(InvalidStatus, match="403"):
        connect(f"{address}/ws", origin="http://evil.example")  # type: ignore[arg-type]
    with pytest.raises(InvalidStatus, match="404"):
        connect(f"{address}/elsewhere")


def test_environments_that_take_long_are_stepped_at_the_same_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(_sessions, "_PATIENCE_S", 0.0)
    with (
        EnvServer(f"{__file__}:{WaitsForAnother.__name__}") as slow,
        talk(slow) as one,
        talk(slow) as other,
        ThreadPoolExecutor(2) as pool,
    ):
        for client in (one, other):
            ask(client, "reset", seed=0)
        steps = [pool.submit(ask, client, "step", text="1") for client in (one, other)]
        assert [step.result()["type"] for step in steps] == ["observation"] * 2


def test_an_environment_that_cannot_be_made_is_an_error_before_anybody_connects() -> None:
    with pytest.raises(ConfigError, match="max_position"):
        EnvServer(ENV, max_position=0)


def test_a_game_tells_the_rules_once_and_ends() -> None:
    env = pz_envs.make_env(ENV, purpose="train")
    observation, info = env.reset(seed=5)
    game = Game(ENV)
    first = game.reset(seed=5, prompt="of the row")
    assert first == f"{info['instruction']}\n\n{observation}\n\nAllowed now: " + " ".join(
        info["admissible_commands"]
    )
    over = False
    while not over:
        command = str(env.expert_action())
        observation, _, over, _, info = env.step(command)
        assert game.act(command).startswith(observation)
    assert game.over
    assert game.get_reward() == info["score_norm"] == 1.0
    assert game.act("+") == "The episode is over."


def test_a_game_that_tells_no_maximum_is_rewarded_with_its_score(served: EnvServer) -> None:
    game = Game(f"openenv:{served.root}")
    text = game.reset(seed=5)
    while not game.over:
        text = game.act(move(text))
    assert (game.info["max_score"], game.get_reward()) == (0, 1.0)


def test_groups_that_tell_no_maximum_keep_their_rewards(served: EnvServer) -> None:
    with contextlib.closing(GroupedEnvs(f"openenv:{served.root}")) as envs:
        texts, dones = envs.reset()[0], [False]
        while not dones[0]:
            texts, _, rewards, dones, _ = envs.step([move(texts[0])])
    assert rewards == [1.0]


def test_a_game_without_a_seed_says_where_to_get_one() -> None:
    with pytest.raises(ConfigError, match=r"tasks\(500\)"):
        Game(ENV).reset(prompt="mine")


def test_the_tasks_for_a_game_are_rows_with_seeds() -> None:
    pytest.importorskip("datasets", reason="needs pz-agents[train]")
    assert tasks(3, first_seed=7)["seed"] == [7, 8, 9]


def test_a_group_plays_one_task_and_what_is_over_stays() -> None:
    envs = GroupedEnvs(ENV, seed=1, env_num=3, group_n=2)
    pictures, infos = envs.reset({})
    assert pictures.shape == (6, 240, 320, 3)
    assert (pictures[0::2] == pictures[1::2]).all()
    names = [info["extra.gamefile"] for info in infos]
    rewards = [0.0] * 6
    for _ in range(12):  # as the trainers do, also when all is over
        actions = [int(info["extra"]["target"] > info["extra"]["current"]) for info in infos]
        _, new, dones, infos = envs.step([-1, *actions[1:]])
        rewards = [sum(both) for both in zip(rewards, new, strict=True)]
    assert all(dones)
    assert rewards == [-10.0] + [1.0] * 5
    assert [info["won"] for info in infos] == [False] + [True] * 5
    _, infos = envs.reset()
    assert names != [info["extra.gamefile"] for info in infos]


def test_held_out_groups_are_the_same_at_every_evaluation() -> None:
    first, second = (GroupedEnvs("pz/Countdown-v0", seed, 5, is_train=False) for seed in (1, 2))
    assert first.reset()[0] == first.reset()[0] == second.reset()[0]
    assert first.reset()[1] is None


def test_groups_of_sokoban_take_numbers_and_draw_the_symbols_of_the_prompt(tmp_path: Path) -> None:
    (tmp_path / "level.txt").write_text("######\n#@$. #\n######\n")
    envs = GroupedEnvs("pz/Sokoban-v0", group_n=3, source=str(tmp_path / "level.txt"))
    (start, *_), _ = envs.reset()
    assert start.splitlines()[1] == " # \t P \t X \t O \t _ \t # \t"
    rooms, rewards, dones, _ = envs.step([0, 3, 4])
    assert rooms[:2] == [start, start]
    assert "".join(rooms[2].split()) == "#######_P√_#######"
    assert (rewards, dones) == (pytest.approx([-0.1, -0.1, 10.9]), [False, False, True])


def test_groups_of_cards_tell_the_formula() -> None:
    envs = GroupedEnvs("pz/Points24-v0")
    number = envs.reset()[1][0]["extra"]["numbers"][0]
    envs.step([number - 1])
    assert envs.step([13])[-1][0]["Formula"] == [str(number), "/"]


def test_groups_of_webshop_tell_what_can_be_clicked_and_the_score() -> None:
    envs = GroupedEnvs("pz/WebShop-v0", is_train=False, source="builtin")
    (page,), (info,) = envs.reset()
    assert page.split(" [SEP] ")[1:3] == ["Instruction:", info["extra"]["goal"]]
    assert info["available_actions"]["has_search_bar"]
    (info,) = envs.step(["search[<query>]"])[-1]
    envs.step([f"click[{info['available_actions']['clickables'][2]}]"])
    _, rewards, dones, (info,) = envs.step(["click[buy now]"])
    assert info["task_score"] > 0
    assert (rewards, dones) == ([10.0 * (info["task_score"] == 1)], [True])
