"""RL4VLM's gym_cards as text: NumberLine, EZPoints, Points24 and Blackjack."""

from pz_envs.families import EnvRow, Family, Prompt

FAMILY = Family(
    name="gymcards",
    title="Card and number games of RL4VLM",
    score=(
        "NumberLine, EZPoints, Points24: 1 when the target is reached or the formula is "
        "right, else 0. Blackjack: 1 for a win, 0 for a draw, -1 for a loss."
    ),
    success=(
        "The target is reached (NumberLine), the formula is right (EZPoints, Points24), "
        "the hand is won (Blackjack)."
    ),
    position=7,
    # Where luck decides, the expert's score is the least that it ends with.
    rows=(
        EnvRow(
            id="pz/NumberLine-v0",
            family="gymcards",
            entry_point="pz_envs.gymcards.numberline:NumberLineEnv",
            max_turns=10,
        ),
        EnvRow(
            id="pz/EZPoints-v0",
            family="gymcards",
            entry_point="pz_envs.gymcards.points:PointsEnv",
            kwargs={"game": "ezpoints"},
            max_turns=7,
        ),
        EnvRow(
            id="pz/Points24-v0",
            family="gymcards",
            entry_point="pz_envs.gymcards.points:PointsEnv",
            kwargs={"game": "points24"},
            max_turns=22,
            expert_score=0.0,
        ),
        EnvRow(
            id="pz/Blackjack-v0",
            family="gymcards",
            entry_point="pz_envs.gymcards.blackjack:BlackjackEnv",
            max_turns=22,
            expert_score=-1.0,
        ),
    ),
    prompt=Prompt(commands="\n\nAllowed now: {commands}", separator=" "),
)
