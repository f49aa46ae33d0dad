"""TextWorldExpress (Jansen and Côté, 2023): eight generated games, on the published engine.

The engine is the jar of the ``textworld-express`` package (Apache-2.0), hosted by one Java process
for all environments of a Python process.
"""

from pz_envs.families import EnvRow, Family


def _row(name: str, game: str, max_turns: int, params: str = "") -> EnvRow:
    return EnvRow(
        id=f"pz/TWX-{name}-v0",
        family="twx",
        entry_point="pz_envs.twx.env:ExpressEnv",
        kwargs={"game": game, "preset": params},
        train_kwargs={"split": "train"},
        eval_kwargs={"split": "test"},
        metric="score_norm",
        max_turns=max_turns,
        extra="twx",
    )


def _missing(row: EnvRow) -> str | None:
    from pz_envs.twx.engine import ENGINE

    return ENGINE.missing()


FAMILY = Family(
    name="twx",
    title="TextWorldExpress: short generated games in prose",
    score="The engine's score up to 1, and 0 where it is negative (a fatal mistake).",
    success="The engine says that the task is done.",
    position=20,
    module="textworld_express",
    rows=(
        _row("TWC1", "twc", 20, "numLocations=1,numItemsToPutAway=1"),
        _row("TWC3", "twc", 50, "numLocations=1,numItemsToPutAway=3"),
        _row("TWC", "twc", 50),
        # The game that was published as `mapreader-random`.
        _row("MapReader", "mapreader", 50, "maxDistractorItemsPerLocation=0"),
        _row("Arithmetic", "arithmetic", 20),
        _row("Sorting", "sorting", 20),
        _row("SimonSays", "simonsays", 20),
        _row("PeckingOrder", "peckingorder", 20),
        _row("Coin", "coin", 50),
        _row("Cooking", "cookingworld", 100),
    ),
    missing=_missing,
)
