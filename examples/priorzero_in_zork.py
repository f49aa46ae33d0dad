"""PriorZero learns Zork I: MCTS in a learned world model, with a language model as its prior.

    python examples/priorzero_in_zork.py

It takes about three CPU-minutes, and scores about 50 points with new game seeds (62, 44 and 47 in
three runs, in the free release 119 of the story). Random play scores about 1. Directed exploration
earns these points: the prior and the search add nothing measurable in Zork.
For the same search without a prior, take algorithm="unizero" and leave out the model.
"""

from pz_agents import train

if __name__ == "__main__":
    policy = train(
        algorithm="priorzero",
        preset="exploring",
        model="mini-prior",  # taught on other Jericho games; any language model can take its place
        env="pz/Zork1-v0",
        env_kwargs={"admissible_mode": "fast"},
        steps=8,  # of 500 environment steps each
        out="runs/zork",
    )
    print(policy.verdict)
