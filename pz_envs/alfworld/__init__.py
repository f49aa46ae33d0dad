"""ALFWorld: household tasks in text, from the published game files, in a native engine."""

from collections.abc import Mapping
from pathlib import Path
from typing import get_args

from pz_envs.alfworld.editions import ANNOTATIONS, GENERATED_EDITION, HUMAN_EDITION, RELEASED_GAMES
from pz_envs.datasets import named_file
from pz_envs.families import (
    Dataset,
    Download,
    EnvRow,
    Family,
    Kwargs,
    Prompt,
    TaskHashes,
    TaskSet,
    _Edition,
)


def _missing_download(kwargs: Kwargs) -> Download | None:
    from pz_envs.alfworld.games import Split, published
    from pz_envs.alfworld.goals import find_goals

    split = kwargs.get("split", "train")
    if kwargs.get("source") is not None or split not in get_args(Split):
        return None
    is_human = kwargs.get("goals") == "human"
    if published(split):
        return Download("alfred") if is_human and find_goals(split) is None else None
    return Download("alfworld", generated_with="" if is_human else "source=generated")


def _find_games() -> Mapping[str, Path]:
    from pz_envs.alfworld.games import Split, published

    archives = (published(split) for split in get_args(Split))
    return {path.name: path for path in archives if path is not None}


def _played_files(kwargs: Kwargs) -> Mapping[str, Path | str]:
    from pz_envs.alfworld.goals import hash_goals

    source = kwargs.get("source")
    files: dict[str, Path | str] = {**_find_games(), **named_file(source)}
    if kwargs.get("goals") == "human" and (
        digest := hash_goals(kwargs.get("split", "train"), source)
    ):
        files["human goals"] = digest
    return files


def _edition(kwargs: Kwargs, files: Mapping[str, Path | str]) -> _Edition | None:
    source = kwargs.get("source")
    if source is None:
        return HUMAN_EDITION if kwargs.get("goals") == "human" else None
    return GENERATED_EDITION if source == "generated" else _Edition.own_data("Households", source)


def _hash_tasks(files: Mapping[str, Path]) -> TaskHashes:
    from pz_envs.alfworld.games import hash_games

    return hash_games(files.values())


_ARCHIVE_HASHES = {
    "train": "ee6f10f85ec8c3b947c3579cd86d7c59bb8fbb437b5b8e9387f6ba7e03b9bca2",
    "valid_seen": "f252c3da3b09358b6eae55d5e692694767c85e6222b240362ad6254d1b081fc6",
    "valid_unseen": "28f3f544be3f6383fdced7b802f94ce0445e27b349d37e67d3a711ea7e3f12b1",
}
_GAMES = TaskSet(
    reference={f"games_{split}.tar.xz": digest for split, digest in _ARCHIVE_HASHES.items()},
    download={RELEASED_GAMES.name: RELEASED_GAMES.sha256},
    hashes=TaskHashes(
        "72d08bda80cd0e5011b4ed991b38b3de7a9dbd7cade36101bb99cd7360726071",
        "14b708af82ecbbfa1aa4bc5acfa5acbd2d313d540a096aee76ec9b4b81b5724d",
    ),
    find_files=_find_games,
    hash_tasks=_hash_tasks,
    folders=tuple(_ARCHIVE_HASHES),
    generated_with=("source", "generated"),
)

FAMILY = Family(
    name="alfworld",
    title="ALFWorld household tasks",
    score="1 when the goal of the game's PDDL problem holds, else 0.",
    success="The goal of the game's PDDL problem holds.",
    position=2,
    rows=(
        EnvRow(
            id="pz/ALFWorld-v0",
            family="alfworld",
            entry_point="pz_envs.alfworld.env:ALFWorldEnv",
            train_kwargs={"split": "train"},
            eval_kwargs={"split": "valid_seen"},
            max_turns=50,
            dataset="alfworld",
        ),
    ),
    datasets=(
        Dataset(
            "alfworld",
            "ALFWorld's text games of all splits (alfworld/alfworld, release 0.4.2; 37 MB)",
            "alfworld",
            "MIT",
            (RELEASED_GAMES,),
        ),
        Dataset(
            "alfred",
            "The goals that ALFRED's crowd workers wrote, for ALFWorld (goals=human; 72 MB)",
            "alfred",
            "MIT",
            (ANNOTATIONS,),
        ),
    ),
    prompt=Prompt(
        advice=(
            "You are in a house and act by text. Find what the task names, looking into "
            "closed things if need be; clean, heat, cool or light it where that is asked for; "
            "then bring it to where it belongs. You carry one thing at a time. Reply with one "
            "of the listed actions, word for word."
        ),
        commands="\n\nYou can do one of these:\n{commands}",
        separator="\n",
    ),
    files=_played_files,
    _missing_download=_missing_download,
    _edition=_edition,
    _task_sets=(_GAMES,),
    _default_tasks="the published games",
)
