"""Gymnasium's FrozenLake, with a new map for each episode."""

from pz_envs.families import EnvRow, Family

FAMILY = Family(
    name="toytext",
    title="FrozenLake: Gymnasium's game, on new maps",
    score="1 at the goal, else 0.",
    success="The player reaches the goal.",
    position=22,
    rows=(
        EnvRow(
            id="pz/FrozenLake-v0",
            family="toytext",
            entry_point="pz_envs.toytext.lake:FrozenLakeEnv",
            train_kwargs={"split": "train"},
            eval_kwargs={"split": "test"},
            max_turns=30,
        ),
    ),
)
