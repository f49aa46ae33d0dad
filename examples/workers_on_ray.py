"""GRPO with two workers that play on a private Ray. It needs the extra `ray`.

    python examples/workers_on_ray.py

It takes under two minutes on two cores. Success rises from 57 to 100 %, on the 30 tasks that
training has too.
"""

from pz_agents import train

if __name__ == "__main__":
    policy = train(
        algorithm="grpo",
        env="pz/NumberLine-v0",
        model="mini",
        choose="whole",
        max_turns=6,
        steps=30,
        groups_per_step=12,
        group_size=4,
        learning_rate=3e-4,
        warmup_updates=0,
        temperature=1.0,
        workers=2,
        runtime="ray",  # "ray:auto" joins your cluster; on GPUs, add engines=N
        out="runs/ray",
    )
    print(policy.verdict)
