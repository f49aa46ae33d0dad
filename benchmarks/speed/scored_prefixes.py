"""Tokens that PriorZero's prior reads in 30 turns of Zork I, with and without the prefix cache.

    python benchmarks/speed/scored_prefixes.py [--model NAME] [--preset NAME]

The turns are the walkthrough's. The count does not depend on the weights, so the network is a small
random one with the model's architecture and tokenizer.
"""

from __future__ import annotations

import argparse
import json
import tempfile

import numpy as np
from prior_turn import walk_through
from transformers import AutoConfig, AutoModelForCausalLM, AutoTokenizer

from pz_agents.models import load_model, model_folder
from pz_agents.priorzero.settings import PriorZeroSettings
from pz_agents.training.run import settings_of
from pz_agents.unizero.actor import Actor
from pz_agents.unizero.policy_files import make_world_model

TURNS = 30


def count_tokens(settings: PriorZeroSettings, folder: str, turns: list[str], cached: bool) -> int:
    """Return how many tokens go through the network, the scored commands included."""
    model = load_model(folder, device="cpu")
    counts = []
    embeddings = model.network.get_input_embeddings()
    embed = embeddings.forward  # a hook would turn the cache off
    embeddings.forward = lambda ids: counts.append(ids.numel()) or embed(ids)
    world, texts = make_world_model(settings)
    actor = Actor(world.eval(), texts, settings, slots=1, explore=True, prior=settings.prior(model))
    for observation, info, command in map(json.loads, turns):
        if not cached:
            model.clear_caches()
        position = actor.position(0, observation, info, command and texts.intern(command))
        actor.choose([position], [np.random.default_rng(0)])
    return sum(counts)


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM3-3B")
    parser.add_argument("--preset", default="cpu")
    arguments = parser.parse_args()
    source = model_folder(arguments.model, weights=False)
    config = AutoConfig.from_pretrained(source, hidden_size=128, intermediate_size=128)
    config.num_hidden_layers = 1
    config.layer_types = ["full_attention"]
    network = AutoModelForCausalLM.from_config(config, dtype="float32")
    turns = list(walk_through(TURNS))[1:]
    values = {"algorithm": "priorzero", "env": "pz/Zork1-v0", "preset": arguments.preset}
    settings = settings_of(values | {"language": {"model": arguments.model}})
    with tempfile.TemporaryDirectory() as folder:
        network.save_pretrained(folder)
        AutoTokenizer.from_pretrained(source).save_pretrained(folder)
        whole, cached = (count_tokens(settings, folder, turns, on) for on in (False, True))
    print(f"without the cache {whole:,}, with it {cached:,}: {cached / whole:.1%}")


if __name__ == "__main__":
    main()
