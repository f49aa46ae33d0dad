"""Plays the run in `run` from Python, and writes what was played to a JSON file."""

import json
import sys
from pathlib import Path

import pz_agents
import pz_envs
from pz_agents.models.protocol import GenerateRequest
from pz_agents.sdk.loading import BUILT_IN
from pz_agents.training.own_code import find_own_code


def is_played_alike_by_hand(settings, episode):
    tools = settings.get("agent_kwargs", {}).get("tools")
    agent = pz_agents.load_agent("run", kwargs={"tools": tools} if tools else {})
    kwargs = {"purpose": "eval", "admissible_commands": True, **settings["env_kwargs"]}
    env = pz_envs.make_env(settings["env"], **kwargs)
    seen, info = env.reset(seed=episode.env_seed)
    expected = [*(step.observation for step in episode.steps[1:]), episode.final_observation]
    if episode.truncated == "stopped":  # the game never got the last action
        expected.pop()
    for observation in expected:
        seen, *_, info = env.step(agent(seen, info))
        if seen != observation:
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


settings = json.loads(Path("run/config.json").read_text())
agent = "zeroshot" if settings["algorithm"] == "learn" else settings.get("agent", "zeroshot")
is_loadable = agent in BUILT_IN and not settings.get("datasets")
named = {"env": settings["env"]} if settings.get("envs") else {}
if not (agent in BUILT_IN or find_own_code(agent, "run")):
    named["agent"] = agent
result = pz_agents.evaluate("run", episodes=int(sys.argv[1]), **named)
episodes = sorted(result.episodes, key=lambda episode: int(episode.key))
played = {
    "metrics": result.metrics,
    "rewards": [episode.reward for episode in episodes],
    "actions": [[step.action for step in episode.steps] for episode in episodes],
    "is_alike": not is_loadable or is_played_alike_by_hand(settings, episodes[0]),
    "transformers_gaps": [
        measure_transformers_gap(file.parent) for file in Path("run/policy").rglob("tokenizer.json")
    ],
}
Path("played.json").write_text(json.dumps(played))
