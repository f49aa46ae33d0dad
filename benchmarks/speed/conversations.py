"""Playing with keys and values kept between turns, against reading it all anew each turn.

Both play the same ALFWorld games with one model; the replies are compared.
Prints a line a way: episodes a CPU-minute, prompt tokens that went through the network, and the
share of replies that are the same.

    pz-agents models get smollm2
    python benchmarks/speed/conversations.py [--model smollm2] [--episodes 8] [--turns 30]
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence
from dataclasses import replace

import torch

from pz_agents.models import Completion, GenerateRequest, load_model
from pz_agents.models.transformers import TransformersModel
from pz_agents.prompting.agents import ZeroShot
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import play_held_out


class ReadsAnew(TransformersModel):
    """A model that is never told that a conversation goes on."""

    def generate(self, requests: Sequence[GenerateRequest]) -> list[Completion]:
        """Sample as if each conversation ended here."""
        return super().generate([replace(request, goes_on=False) for request in requests])


def play(model: TransformersModel, options: argparse.Namespace) -> tuple[float, int, list[str]]:
    """Return CPU-seconds, tokens read and all replies."""
    read = 0

    def count(module: torch.nn.Module, inputs: tuple[torch.Tensor, ...], output: object) -> None:
        nonlocal read
        read += inputs[0].numel()

    hook = model.network.get_input_embeddings().register_forward_hook(count)
    began = time.process_time()
    agent = ZeroShot(model, temperature=0.0, max_new_tokens=16)
    limits = Limits(turns=options.turns, invalid_streak=options.turns, repeats=options.turns)
    played = list(
        play_held_out(agent, options.env, options.episodes, seed=0, limits=limits, concurrency=8)
    )
    seconds = time.process_time() - began
    hook.remove()
    played.sort(key=lambda item: int(item.key))
    return seconds, read, [step.action for item in played for step in item.steps]


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--model", default="smollm2")
    parser.add_argument("--env", default="pz/ALFWorld-v0")
    parser.add_argument("--episodes", type=int, default=8)
    parser.add_argument("--turns", type=int, default=30)
    options = parser.parse_args()
    torch.set_num_threads(1)
    model = load_model(options.model)
    assert isinstance(model, TransformersModel)
    kept = play(model, options)
    model.__class__ = ReadsAnew
    anew = play(model, options)
    same = sum(a == b for a, b in zip(kept[2], anew[2], strict=False)) / max(len(anew[2]), 1)
    print(f"{'way':<12} {'episodes/CPU-min':>17} {'tokens read':>12}")
    for name, (seconds, read, _) in (("kept", kept), ("read anew", anew)):
        print(f"{name:<12} {60 * options.episodes / seconds:17.2f} {read:12,}")
    print(f"ratio {anew[0] / kept[0]:.2f}; replies that are the same: {same:.0%}")


if __name__ == "__main__":
    main()
