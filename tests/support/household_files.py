"""Writes generated households as files, for the reference engine."""

import json
from pathlib import Path

from pz_envs.alfworld.household import Record, with_original_texts
from pz_envs.files import write_atomic


def write_game(path: Path | str, record: Record) -> None:
    """Write a game as a ``game.tw-pddl`` file that TextWorld's engine and alfworld can load.

    A generated game gets the domain and the grammar of the installed alfworld package.

    Raises:
        ConfigError: alfworld is not installed.
    """
    record = with_original_texts(record)
    content = {
        "pddl_domain": record.domain,
        "grammar": record.grammar,
        "pddl_problem": record.problem,
        "solvable": True,
        "walkthrough": list(record.walkthrough),
    }
    write_atomic(path, json.dumps(content))
