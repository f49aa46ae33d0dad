"""The error of the CPU learner's gradient with 16-bit integer products, against float32.

    python benchmarks/speed/integer_gradient.py [--model NAME]

The error is |g - g32| / |g32| over all weights, and over those of the top two layers. `sft` is the
negative log-likelihood of some replies. `grpo` weights them by advantages that sum to 0 in a group.
"""

from __future__ import annotations

import argparse

import numpy as np
import torch
from transformers import AutoModelForCausalLM

from pz_agents.models import model_folder
from pz_agents.models._trie_scores import Arithmetic, candidate_log_probs
from pz_agents.models.weights.loading import read_tokenizer

CHATS = {
    "A box holds 12 eggs. How many eggs are in 7 boxes?": [
        "Each box holds 12 eggs, so 7 boxes hold 7 * 12 = 84 eggs.",
        "There are 19 eggs, because 12 + 7 = 19.",
    ],
    "You are in a kitchen. A closed fridge stands here. Find the milk. What do you do?": [
        "open fridge",
        "I go north and look for the milk in the garden.",
    ],
}
WEIGHTS = {"sft": [1.0, 1.0, 1.0, 1.0], "grpo": [1.0, -1.0, 1.0, -1.0]}


def main() -> None:
    """Measure and print."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-135M-Instruct")
    folder = model_folder(parser.parse_args().model)
    torch.set_num_threads(1)
    network = AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
    chat = read_tokenizer(folder, None)
    prompts = [chat.render([{"role": "user", "content": text}]) for text in CHATS]
    groups = [[np.asarray(chat.encode(text)) for text in texts] for texts in CHATS.values()]

    def gradients(weights: list[float], integers: bool) -> dict[torch.Tensor, torch.Tensor]:
        scores, owners = candidate_log_probs(network, prompts, groups, Arithmetic(None, integers))
        loss, parameters = -(scores * torch.tensor(weights)[owners]).sum(), [*network.parameters()]
        return dict(zip(parameters, torch.autograd.grad(loss, parameters), strict=True))

    print(f"{'':<6}{'all weights':>13}{'top two layers':>16}")
    for name, weights in WEIGHTS.items():
        exact, rounded = gradients(weights, False), gradients(weights, True)
        errors = [
            sum(float((rounded[key] - exact[key]).square().sum()) for key in part.parameters())
            / sum(float(exact[key].square().sum()) for key in part.parameters())
            for part in (network, network.model.layers[-2:])
        ]
        print(f"{name:<6}{errors[0] ** 0.5:>13.2%}{errors[1] ** 0.5:>16.2%}")


if __name__ == "__main__":
    main()
