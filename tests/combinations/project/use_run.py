"""Runs the Python lines that `train` has printed, and writes what they played to a JSON file."""

import json
import os
import sys
from pathlib import Path

import pz_agents
import pz_envs
from pz_agents.models.protocol import GenerateRequest


def is_played_alike_by_hand(printed, episode):
    names = {"pz_agents": pz_agents, "pz_envs": pz_envs}
    exec(printed["in Python"] + "\n" + printed["its game"], names)
    names["obs"], names["info"] = names["env"].reset(seed=episode.env_seed)
    expected = [*(step.observation for step in episode.steps[1:]), episode.final_observation]
    if episode.truncated == "stopped":  # the game never got the last action
        expected.pop()
    for observation in expected:
        exec(printed["each turn"], names)
        if names["obs"] != observation:
            return False
    return True


def measure_transformers_gap(folder):
    """Return the largest difference between pz's log-probs of a reply and transformers'."""
    import peft
    import torch
    import transformers

    model = pz_agents.load_model(str(folder))
    prompt = list(model.render([{"role": "user", "content": "Where to?"}]))
    [reply] = model.generate([GenerateRequest(prompt, 6, seed=0)])
    is_adapter = (folder / "adapter_config.json").exists()
    loader = peft.AutoPeftModelForCausalLM if is_adapter else transformers.AutoModelForCausalLM
    ids = torch.tensor([*prompt, *reply.token_ids])
    logits = loader.from_pretrained(folder, dtype=torch.float32)(ids[None]).logits[0, :-1]
    log_probs = logits.log_softmax(-1).gather(1, ids[1:, None])[len(prompt) - 1 :, 0]
    return (log_probs - torch.tensor(reply.log_probs)).abs().max().item()


printed, count = json.loads(sys.argv[1]), int(sys.argv[2])
result = eval(printed["its score"].removeprefix("print(")[:-2] + f", episodes={count})")
episodes = sorted(result.episodes, key=lambda episode: int(episode.key))
played = {
    "metrics": result.metrics,
    "rewards": [episode.reward for episode in episodes],
    "actions": [[step.action for step in episode.steps] for episode in episodes],
    "is_alike": "each turn" not in printed or is_played_alike_by_hand(printed, episodes[0]),
    "transformers_gaps": [
        measure_transformers_gap(file.parent) for file in Path("run/policy").rglob("tokenizer.json")
    ],
}
Path("played.json").write_text(json.dumps(played))
os._exit(0)  # as in launch.py
