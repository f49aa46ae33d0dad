"""A model with a published chat template that says what a test has planned, and its questions."""

import json
from functools import partial

import numpy as np
from published_templates import make_tokenizer, source_of, wrap

from pz_agents.data.env import Questions
from pz_agents.models.protocol import ChatModel, Completion
from pz_agents.rollout import EpisodeSpec, Limits, run_episodes

ENDS = {"qwen": "<|im_end|>", "llam": "<|eot_id|>"}


def tokenizer_of(template):
    tokenizer = make_tokenizer(source_of(template), end=ENDS.get(template[:4]))
    tokenizer.pad_token = tokenizer.eos_token
    return tokenizer


def calling(*calls, content=""):
    """Return the reply that makes these calls, each a name and its arguments."""
    listed = [{"function": {"name": name, "arguments": arguments}} for name, arguments in calls]
    return {"role": "assistant", "content": content, "tool_calls": listed}


class PlannedModel(ChatModel):
    """Gives every conversation the same replies in order, each text or a message."""

    max_context = 100_000

    def __init__(self, replies, template="qwen2_5"):
        super().__init__("planned", wrap(tokenizer_of(template)))
        self.replies = [self._encode_reply(reply) for reply in replies]
        self.batches = []
        self._said = {}

    def _encode_reply(self, reply):
        message = {"role": "assistant", "content": reply} if isinstance(reply, str) else reply
        writer = self.chat_tokenizer.replies
        turn = writer.write([{"role": "user", "content": "?"}], writer.prepare(message))
        return self.encode(turn.reply, marks=True)

    def reply_to(self, prompt):
        """Return the reply after the last one that `prompt` continues, token for token."""
        prompt = list(map(int, prompt))
        before = [n for ids, n in self._said.items() if tuple(prompt[: len(ids)]) == ids]
        number = max(before, default=-1) + 1
        reply = self.replies[min(number, len(self.replies) - 1)]
        self._said[(*prompt, *reply.tolist())] = number
        return reply

    def generate(self, requests):
        self.batches.append(list(requests))
        replies = [self.reply_to(request.prompt_ids) for request in requests]
        return [
            Completion(ids, np.full(len(ids), -0.5, np.float32), self.decode(ids), "stop", 0)
            for ids in replies
        ]


def write_rows(path, rows):
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return str(path)


def ask(agent, path, count=1, **kwargs):
    """Return the episodes in which `agent` is asked the first rows of a file, by their keys."""
    specs = [EpisodeSpec(str(n), "pz/Questions-v0", n) for n in range(count)]
    make = partial(Questions, str(path), split="all", **kwargs)
    options = {"limits": Limits(turns=1), "seed": 0, "together": True}
    played = run_episodes(agent, specs, make_env=lambda _: make(), **options)
    return sorted(played, key=lambda episode: episode.key)
