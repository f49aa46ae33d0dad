"""Vault: a game with rare wins, whose feedback after a loss says much, little or nothing."""

from pz_envs.families import EnvRow, Family, Prompt

FAMILY = Family(
    name="vault",
    title="Vault",
    score="1 when all three doors got their keys, else 0.",
    success="The vault opens.",
    rows=(
        EnvRow(
            id="pz/Vault-v0",
            family="vault",
            entry_point="pz_envs.vault.env:VaultEnv",
            train_kwargs={"split": "train"},
            eval_kwargs={"split": "test"},
            max_turns=3,
        ),
    ),
    prompt=Prompt(commands="\n\nAllowed now: {commands}"),
)
