"""Every use of a local model asks its sampler in batches, and reads no earlier turn again.

The passes are counted at the torch runner, which is set up as on a card.
"""

import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx2
import numpy as np
import pytest
import torch
from tiny_recipe import Recipe, tiny_config, tiny_tokenizer
from transformers import Qwen2ForCausalLM

from pz_agents import cli
from pz_agents.acting.root_prior import PriorInput
from pz_agents.llm_rl.collector import Player
from pz_agents.models import load_model
from pz_agents.models._scoring import PASS_TOKENS
from pz_agents.models.remote import Batcher
from pz_agents.models.sampler import torch_runner
from pz_agents.models.sampler.torch_runner import TorchRunner
from pz_agents.models.transformers import TransformersModel
from pz_agents.priors import encoder
from pz_agents.priors.hidden_states import HiddenStatePrior
from pz_agents.priors.language import LanguageSettings, load_own_prior, make_prior
from pz_agents.priors.sampling import SamplingPrior
from pz_agents.rollout import loop
from pz_agents.serving.server import ModelServer
from pz_agents.training.run import settings_of
from pz_bench import runner
from pz_bench.cell import CellSpec
from tests.support.cells import InProcess

pytestmark = [pytest.mark.slow, pytest.mark.timeout(280)]

ROAD = "road:Road"
WHOLE_CHAT = (
    "{% for message in messages %}{{ message.role }}: {{ message.content }}{{ eos_token }}"
    "{% endfor %}{% if add_generation_prompt %}assistant: {% endif %}"
)


class Counter:
    """Counts passes, and the tokens that are read again behind the same earlier tokens."""

    def __init__(self):
        self.reset()

    def reset(self):
        self.passes = self.tokens = self.repeated = 0
        self._nodes, self._in_page = {}, {}

    def note(self, batch):
        self.tokens += len(batch.ids)
        for token, position, start in zip(*map(np.ndarray.tolist, batch[:3]), strict=True):
            before = self._in_page[batch.pages[start + position - 1]] if position else None
            self.repeated += (before, token) in self._nodes
            node = self._nodes.setdefault((before, token), len(self._nodes))
            self._in_page[batch.pages[start + position]] = node


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    """The folder of a model with room for 20 turns, a byte a token."""
    folder = tmp_path_factory.mktemp("roomy") / "model"
    torch.manual_seed(0)
    recipe = Recipe(layers=1, hidden=32, key_value_heads=1, feed_forward=32, context=8192)
    Qwen2ForCausalLM(tiny_config(recipe)).save_pretrained(folder)
    tokenizer = tiny_tokenizer(recipe.context)
    tokenizer.chat_template = WHOLE_CHAT
    tokenizer.save_pretrained(folder)
    return str(folder)


@pytest.fixture
def counter(monkeypatch, tmp_path):
    counter, read, run_body = Counter(), TorchRunner.read, TorchRunner.run_body

    def note_tokens(runner, batch, **options):
        counter.note(batch)
        return read(runner, batch, **options)

    def count_pass(*arguments):
        counter.passes += 1
        return run_body(*arguments)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PZ_SAMPLER", "transformers")
    monkeypatch.setattr(torch_runner, "_CPU_PASS_TOKENS", PASS_TOKENS)
    monkeypatch.setattr(TransformersModel, "is_on_gpu", True)
    monkeypatch.setattr(TorchRunner, "read", note_tokens)
    monkeypatch.setattr(TorchRunner, "run_body", count_pass)
    # However busy this machine is, the game has stepped before the loop stops waiting for it.
    monkeypatch.setattr(loop, "_AT_ONCE_SECONDS", 0.0)
    monkeypatch.setattr(loop, "_QUICK_SECONDS", 60.0)
    monkeypatch.setattr(loop, "_PATIENCE_SECONDS", 60.0)
    monkeypatch.setattr(loop, "_SLOW_AGENT_SECONDS", 60.0)
    return counter


def collect(model, episodes, turns, **values):
    given = {"env": ROAD, "model": model, "preset": "none", "steps": 1, "max_turns": turns}
    given |= {"groups_per_step": episodes, "group_size": 2, "concurrency": 2 * episodes}
    given |= {"max_new_tokens": 3, "max_invalid_streak": 99, "max_repeats": 99}
    given |= {"template": "compact", "agent_kwargs": {"history": -1}}
    player = Player(settings_of(given | values))
    try:
        return list(player.play(1))
    finally:
        player.close()


def choose_whole(model, episodes, turns):
    assert {len(one.steps) for one in collect(model, episodes, turns, choose="whole")} == {turns}


def write_replies(model, episodes, turns):
    assert {len(one.steps) for one in collect(model, episodes, turns)} == {turns}


def reflect(model, episodes, turns):
    options = {"reflection_tokens": 16, "report": "short"}
    played = collect(model, episodes, turns, algorithm="r3l", choose="whole", options=options)
    assert sum("reflection" in one.key for one in played) == episodes


def evaluate(model, episodes, turns):
    words = ["eval", "--model", model, "--env", ROAD, "-n", str(episodes)]
    words += ["--max-turns", str(turns), "--set", "choose=whole", "--set", "template=compact"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "argv", ["pz-agents", *words, "--set", "history=-1"])
        with pytest.raises(SystemExit) as end:
            cli.main()
    assert not end.value.code


def measure_cell(model, episodes, turns):
    options = {"choose": "whole", "template": "compact", "history": -1}
    spec = CellSpec(
        algorithm="zeroshot",
        env=ROAD,
        seed=0,
        model=model,
        episodes=episodes,
        max_turns=turns,
        agent_kwargs=options,
    )
    jobs = runner.plan(Path("runs"), [spec])
    [job] = runner.run_jobs(Path("runs"), jobs, workers=1, launch=InProcess).jobs
    assert job.state == "done"


def serve(model, episodes, turns):
    """Chat over HTTP. A turn's batch begins when the requests of all clients have arrived."""
    arrived, submit, finish = threading.Semaphore(0), Batcher.submit, Batcher.finish

    def note_arrival(batcher, requests):
        futures = submit(batcher, requests)
        arrived.release()
        return futures

    def wait_for_all(batcher, futures, **options):
        if not futures[0].done():
            assert all(arrived.acquire(timeout=60) for _ in range(episodes))
        finish(batcher, futures, **options)

    def chat(number):
        messages = []
        with httpx2.Client(base_url=server.url, timeout=120, trust_env=False) as client:
            for turn in range(turns):
                messages.append({"role": "user", "content": f"At {number}-{turn}."})
                body = {"messages": messages, "max_tokens": 3, "seed": turn}
                answer = client.post("/chat/completions", json=body).raise_for_status().json()
                messages.append(answer["choices"][0]["message"])

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Batcher, "submit", note_arrival)
        patch.setattr(Batcher, "finish", wait_for_all)
        with ModelServer(load_model(model)) as server, ThreadPoolExecutor(episodes) as clients:
            list(clients.map(chat, range(episodes)))


def make_state(episode, turn, commands=("walk", "run")):
    past = tuple((f"At {episode}-{mile}.", "walk", 0.0) for mile in range(turn))
    lists = (commands,) * turn
    shown = f"At {episode}-{turn}.", f"Follow road {episode}.", commands, past
    return PriorInput(*shown, turn=turn, past_lists=lists, slot=episode)


def ask_prior(build, **state):
    def use(model, episodes, turns):
        prior = build(model)
        for turn in range(turns):
            answers = prior.score_actions([make_state(n, turn, **state) for n in range(episodes)])
            assert len(answers) == episodes

    return use


def build_prior(model, kind="score"):
    settings = LanguageSettings(model=model, kind=kind, max_new_tokens=3, tries=1, proposals=2)
    return make_prior(load_model(model), settings)


def build_hidden_prior(model):
    prior = build_prior(model)
    return HiddenStatePrior(prior, prior, prior.model)


USES = {
    "choose=whole": choose_whole,
    "free replies": write_replies,
    "prior": ask_prior(build_prior),
    "prior with thoughts": ask_prior(lambda model: build_prior(model, "reason")),
    "ranking prior": ask_prior(lambda model: build_prior(model, "rank")),
    "proposals": ask_prior(lambda model: SamplingPrior(build_prior(model)), commands=()),
    "hidden states": ask_prior(build_hidden_prior),
    "teaching": ask_prior(load_own_prior),
    "reflections": reflect,
    "eval": evaluate,
    "matrix": measure_cell,
    "serve": serve,
}


@pytest.mark.parametrize("name", USES)
def test_eight_times_the_episodes_take_at_most_twice_the_passes(name, model, counter):
    USES[name](model, 4, 3)
    few = counter.passes
    counter.reset()
    USES[name](model, 32, 3)
    assert 3 <= few <= counter.passes <= 2 * few


@pytest.mark.parametrize("name", USES)
def test_no_earlier_turn_is_read_again(name, model, counter):
    episodes, turns = 3, 20
    USES[name](model, episodes, turns)
    assert counter.tokens > 10 * episodes * turns
    assert counter.repeated == 0


def test_a_small_batch_leaves_the_turns_of_other_episodes_in_the_cache(model, counter):
    prior = build_prior(model, "transcript")
    for turn, episodes in enumerate([100, 1, 100]):
        prior.score_actions([make_state(episode, turn) for episode in range(episodes)])
    assert (counter.passes, counter.repeated) == (1 + 6, 0)  # the first measures a page


def test_learned_prior_reads_the_commands_of_all_tasks_together(
    model, counter, monkeypatch, tmp_path
):
    monkeypatch.setattr(encoder, "cache_dir", lambda: tmp_path)
    encoder._load_lower_half.cache_clear()
    pairs = [(f"Task {task}", command) for task in range(16) for command in ("walk", "wait")]
    vectors = encoder.TextEncoder(model)(pairs)
    assert vectors.shape == (32, 32)
    assert (counter.passes, counter.repeated) == (1 + 2, 0)  # the first measures a page
    monkeypatch.delenv("PZ_SAMPLER")
    encoder._load_lower_half.cache_clear()
    compiled = b"".join(encoder.TextEncoder(model)._encode(pairs))
    np.testing.assert_allclose(np.frombuffer(compiled, "<f2"), vectors.ravel(), atol=0.01)
