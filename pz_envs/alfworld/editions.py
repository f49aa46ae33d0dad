"""ALFWorld's released archives, and the editions that differ from the usual benchmark."""

from pz_envs.families import DataFile, _Edition

RELEASED_GAMES = DataFile(
    "json_2.1.3_tw-pddl.zip",
    "5df77ea759f2211a4106082839ddbbb790f1ba4e7d097ed732cf453f72aa36cf",
    "https://github.com/alfworld/alfworld/releases/download/0.4.2/json_2.1.3_tw-pddl.zip",
    size=36_507_267,
)

# The size and the hash are those that other projects have published.
ANNOTATIONS = DataFile(
    "json_2.1.1_json.zip",
    "25171f16e20ad7b048c47275c45b0babf3aa1cbab29cec97387922350a9844bc",
    "https://github.com/alfworld/alfworld/releases/download/0.2.2/json_2.1.1_json.zip",
    size=72_018_818,
)

HUMAN_EDITION = _Edition(
    "ALFWorld, human goals",
    "The goals that ALFRED's crowd workers wrote. Figures for templated goals do not apply.",
    is_published=True,
)

GENERATED_EDITION = _Edition(
    "Generated households",
    "Households that pz generates, not ALFWorld's games. Published figures do not apply.",
    "For ALFWorld's games, leave `source` out. Get them: pz-envs data get alfworld",
)
