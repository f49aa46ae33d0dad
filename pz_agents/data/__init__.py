"""Users' own data: files of chats or questions, read, checked, split and mixed.

``layouts`` says what a row means, ``table`` reads and splits one file, ``mixture`` draws rows from
several, and ``checks`` tries them with a model's tokenizer before a run begins. The containers
(JSON, CSV, xlsx, Parquet, folders, the hub) are read by ``pz_envs._records``.

``Questions`` is a file of questions as an environment, with the id ``QUESTIONS_ENV``.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from pz_agents.data.env import Questions

__all__ = ["QUESTIONS_ENV", "Questions"]

QUESTIONS_ENV = "pz_agents.data:Questions"
"""The id under which ``Questions`` is played, with its file as the argument ``path``."""


def __getattr__(name: str) -> Any:
    """Import the environment only when it is asked for, so that ``--help`` stays quick."""
    if name != "Questions":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from pz_agents.data.env import Questions

    return Questions
