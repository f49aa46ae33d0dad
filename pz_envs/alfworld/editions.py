"""The two sources of ALFWorld's games: the released archive and generated households."""

from pz_envs.families import DataFile, _Edition

RELEASED_GAMES = DataFile(
    "json_2.1.3_tw-pddl.zip",
    "5df77ea759f2211a4106082839ddbbb790f1ba4e7d097ed732cf453f72aa36cf",
    "https://github.com/alfworld/alfworld/releases/download/0.4.2/json_2.1.3_tw-pddl.zip",
    size=36_507_267,
)

GENERATED_EDITION = _Edition(
    "Generated households",
    "Households that pz generates, not ALFWorld's games. Published figures do not apply.",
    "Get ALFWorld's games: pz-envs data get alfworld",
)
