r"""Plays ALFWorld's human goals with a run that was trained on the templates.

    pz-agents eval --agent examples/restating_agent.py --set run=runs/alfworld \
        --env pz/ALFWorld-v0 --env-set goals=human -n all --max-turns 50

Each goal is restated as the nearest instruction of the training games, by MiniLM (a download of
90 MB). `--set encoder=spelling` is a control that compares only letters.
"""

import re
import zlib
from dataclasses import replace
from functools import cache, partial
from itertools import pairwise

import numpy as np
from transformers import pipeline

from pz_agents.sdk import load_agent
from pz_envs import make_env

MIN_COSINE = 0.5  # a word with no better match in the goal counts against its instruction


def split_words(text):
    """Return the words of a goal."""
    return re.findall(r"[a-z]+", text.removeprefix("Your task is to: ").lower())


def embed(encoder, texts):
    """Return unit vectors: the encoder's mean hidden states, or else counts of letter trigrams."""
    if encoder:
        batch = encoder.tokenizer(texts, padding=True, return_tensors="pt")
        states = encoder.forward(batch).last_hidden_state
        vectors = (states * batch.attention_mask[..., None]).sum(dim=1).numpy()
    else:
        trigrams = [re.findall(b"(?=(...))", f" {text} ".encode()) for text in texts]
        buckets = [[zlib.crc32(trigram) % 4096 for trigram in row] for row in trigrams]
        vectors = np.array([np.bincount(row, minlength=4096) for row in buckets])
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)


class Restating:
    """Passes each turn on to ``run``, restated by the instructions of ``games`` training games."""

    needs_admissible_commands = True

    def __init__(self, run, encoder="sentence-transformers/all-MiniLM-L6-v2", games=3553):
        self.player = load_agent(run)
        self.start = getattr(self.player, "start", lambda episodes: None)
        self.end = getattr(self.player, "end", lambda trajectory: None)
        self.restate = cache(self.find_nearest)
        model = None if encoder == "spelling" else pipeline("feature-extraction", encoder)
        self.embed = partial(embed, model)
        with make_env("pz/ALFWorld-v0") as env:
            self.known = sorted({env.reset(seed=seed)[1]["instruction"] for seed in range(games)})
        sentences = [split_words(text) for text in self.known]
        vocabulary = sorted(set().union(*sentences))
        self.sentence_vectors = self.embed([" ".join(words) for words in sentences])
        self.word_vectors = self.embed(vocabulary)
        occurs = np.array([np.isin(vocabulary, words) for words in sentences])
        idf = occurs * -np.log(occurs.mean(axis=0))
        self.word_weights = idf / idf.sum(axis=1).mean()

    def find_nearest(self, goal):
        """Return the instruction that is nearest to ``goal``, as a whole and word by word."""
        words = split_words(goal)
        pairs = map(" ".join, pairwise(words))  # the game has "soapbar" for "soap bar"
        vectors = self.embed([" ".join(words), *words, *pairs])
        matches = (self.word_vectors @ vectors[1:].T).max(axis=1) - MIN_COSINE
        scores = self.sentence_vectors @ vectors[0] + self.word_weights @ matches
        return self.known[scores.argmax()]

    def act(self, turns):
        """Return the run's action for each restated turn."""
        restated = []
        for turn in turns:
            goal = turn.info["instruction"]
            info = {**turn.info, "instruction": self.restate(goal)}
            observation = turn.observation.replace(goal, info["instruction"])
            restated.append(replace(turn, observation=observation, info=info))
        return self.player.act(restated)
