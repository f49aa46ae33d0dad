"""GRPO beside R3L in Vault, a game built for reflection: a loss names the right key.

    python examples/grpo_and_r3l.py

It takes about one CPU-minute. With this seed, R3L wins 100 % of the held-out episodes and GRPO
59 %. GRPO's seeds differ widely; the matrix `reflection` has five, and the controls.
"""

from pz_agents import train

SETTINGS = {
    "env": "pz/Vault-v0",
    "env_kwargs": {"keys": 6},
    "model": "recipe:vault",  # a small model that is pretrained on first use
    "choose": True,
    "max_turns": 3,
    "steps": 48,
    "groups_per_step": 4,
    "group_size": 8,
    "learning_rate": 1e-3,
    "warmup_updates": 0,
}
# With fill_groups, R3L plays as many episodes as GRPO.
OPTIONS = {"grpo": {}, "r3l": {"fill_groups": True}}

if __name__ == "__main__":
    for name, options in OPTIONS.items():
        policy = train(algorithm=name, options=options, out=f"runs/vault-{name}", **SETTINGS)
        print(name, policy.verdict, sep="\n")
