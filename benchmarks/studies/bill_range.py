"""Compares the range of dollars from `pz-bench plan` with the bills of scripted players.

    python benchmarks/studies/bill_range.py [--held-out] [GAME ...]

Each player's episodes are played once, with the default limits. In every turn `zeroshot` asks a
mock API on loopback four times: with `chat` and `native`, for a bare reply and for one with a
sentence of thought. The mock says the player's command, bills four characters a token, and has no
prompt cache. The table has the upper end over each bill, and the lower end over the smallest.
"""

from __future__ import annotations

import argparse
import contextlib
import io
import itertools
import json
import logging
import tempfile
import threading
from collections import Counter
from http.server import BaseHTTPRequestHandler, HTTPServer

from pz_agents.models import load_model
from pz_agents.prompting import ZeroShot
from pz_agents.rollout.loop import EpisodeSpec, Limits, run_episodes
from pz_agents.sdk.loading import ExpertAgent, RandomAgent
from pz_bench.cli import main as pz_bench
from pz_envs import catalog
from pz_envs.seeding import evaluation_seed

TUNED = {
    "Zork1": 2,
    "ALFWorld": 4,
    "WebShop": 8,
    "ScienceWorld": 2,
    "Sokoban": 4,
    "Countdown": 16,
    "DAPOMath": 16,
    "Math": 16,
}
HELD_OUT = {
    "Detective": 2,
    "Deephome": 2,
    "Zork3": 2,
    "ScienceWorld-Boil": 2,
    "ScienceWorld-FindPlant": 2,
    "TextWorldCooking": 4,
    "BabyAI": 4,
    "TWX-Coin": 4,
    "FrozenLake": 8,
    "NumberLine": 8,
    "Blackjack": 16,
    "GSM8K": 16,
    "MATH500": 16,
    "AIME24": 16,
}
EPISODES = TUNED | HELD_OUT
READ_PRICE, WRITE_PRICE = 3, 15
TEMPLATES = ("chat", "native")
THOUGHTS = {
    "bare": "",
    "thought": "<think>I have not seen everything here yet, so I go on and look around.</think>",
}
WRONG_ANSWER = "1"
CIRCLE = ("north", "east", "south", "west")


def play_listed(turn, index=0):
    """Return a listed command, or a wrong answer in a game without a list."""
    commands = turn.info["admissible_commands"] or (WRONG_ANSWER,)
    return commands[index % len(commands)]


def play_idle(turn):
    """Walk in circles, look around, or take the first two listed commands in turn."""
    family = turn.episode.env.family
    if family == "jericho":
        return CIRCLE[turn.index % 4]
    if family in ("alfworld", "scienceworld"):
        return ("look" if family == "alfworld" else "look around", "inventory")[turn.index % 2]
    return play_listed(turn, turn.index % 2)


PLAYERS = {
    "expert": lambda turn: ExpertAgent().act([turn])[0].text,
    "random": lambda turn: RandomAgent().act([turn])[0].text,
    "first": play_listed,
    "idle": play_idle,
}


class Mock(BaseHTTPRequestHandler):
    """A chat API that says its server's ``reply``, and leaves the price in its ``usd``."""

    def do_GET(self):
        """List no model."""
        self.send({"data": []})

    def do_POST(self):
        """Answer a chat."""
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        read = sum(len(message["content"]) for message in request["messages"]) // 4
        written = len(self.server.reply) // 4 + 1
        self.server.usd = (READ_PRICE * read + WRITE_PRICE * written) / 1e6
        message = {"role": "assistant", "content": self.server.reply}
        usage = {"prompt_tokens": read, "completion_tokens": written}
        self.send({"choices": [{"message": message, "finish_reason": "stop"}], "usage": usage})

    def send(self, body):
        """Answer with JSON."""
        data = json.dumps(body).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_):
        """Print nothing."""


class BilledPlayer:
    """Plays a script, and adds up in ``bills`` what each template and kind of reply costs."""

    needs_admissible_commands = True

    def __init__(self, player, server, model):
        self.script, self.server, self.bills = PLAYERS[player], server, Counter()
        self.reset_options = {"expert": True} if player == "expert" else None
        self.agents = {
            (template, reply): ZeroShot(model, template=template)
            for template, reply in itertools.product(TEMPLATES, THOUGHTS)
        }

    def act(self, turns):
        """Return the script's command for the only live episode."""
        (turn,) = turns
        command, tag = self.script(turn), turn.episode.env.reply_tag
        if not command.startswith(f"<{tag}>"):
            command = f"<{tag}>{command}</{tag}>"
        for (template, reply), agent in self.agents.items():
            self.server.reply = THOUGHTS[reply] + command
            agent.act(turns)
            self.bills[template, reply] += self.server.usd
        return [command]


def plan(game, template, model):
    """Return the cell of `pz-bench plan --json`."""
    words = f"plan --json -a zeroshot -e pz/{game}-v0 -n {EPISODES[game]} --seeds 0 --model {model}"
    words += f" --price m={READ_PRICE},{WRITE_PRICE} --set agent_kwargs.template={template}"
    with (
        contextlib.redirect_stdout(io.StringIO()) as output,
        contextlib.redirect_stderr(io.StringIO()),
    ):
        pz_bench(words.split())
    return json.loads(output.getvalue())["cells"][0]


def play(game, player, turns, server, model):
    """Return a player's bills, and its episodes."""
    env, agent = f"pz/{game}-v0", BilledPlayer(player, server, load_model(model))
    specs = [EpisodeSpec(str(n), env, evaluation_seed(env, n)) for n in range(EPISODES[game])]
    episodes = run_episodes(
        agent,
        specs,
        make_env=lambda env: catalog.make_env(env, purpose="eval", admissible_commands=True),
        limits=Limits(turns=turns),
        seed=0,
        concurrency=1,
    )
    return agent.bills, list(episodes)


def main():
    """Print a line for each game and player."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("games", nargs="*", metavar="GAME")
    parser.add_argument("--held-out", action="store_true", help="games that tuned nothing")
    arguments = parser.parse_args()
    games = arguments.games or (HELD_OUT if arguments.held_out else TUNED)
    logging.disable(logging.WARNING)
    server = HTTPServer(("127.0.0.1", 0), Mock)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    model = f"openai:m@http://127.0.0.1:{server.server_port}/v1"
    columns = list(itertools.product(TEMPLATES, THOUGHTS))
    heads = "".join(f"{' '.join(column):>16}" for column in columns)
    print(f"{'':31}{'turns':>11}{heads}  lower end")
    for game in games:
        cells = {template: plan(game, template, model) for template in TEMPLATES}
        limit = cells["chat"]["max_turns"]
        for player in PLAYERS:
            bills, episodes = play(game, player, limit, server, model)
            assert not any(episode.status == "failed" for episode in episodes), episodes[0].error
            turns = sum(len(episode.steps) for episode in episodes) / len(episodes)
            upper = "".join(f"{cells[key[0]]['usd'] / bills[key]:16.2f}" for key in columns)
            lower = max(cells[key[0]]["least_usd"] / bills[key] for key in columns)
            print(f"{game:23}{player:8}{turns:4.0f} of {limit:3}{upper}{lower:11.2f}", flush=True)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch, contextlib.chdir(scratch):
        main()
