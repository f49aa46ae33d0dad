"""Lock: a game with a hidden code that only trying shows, for agents with several attempts."""

from pz_envs.families import EnvRow, Family

FAMILY = Family(
    name="lock",
    title="Lock",
    score="1 when both dials have their digits, else 0.",
    success="The lock opens.",
    rows=(
        EnvRow(
            id="pz/Lock-v0",
            family="lock",
            entry_point="pz_envs.lock.env:LockEnv",
            train_kwargs={"split": "train"},
            eval_kwargs={"split": "test"},
            max_turns=2,
        ),
    ),
)
