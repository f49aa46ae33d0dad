"""How an agent that is a program of its own is named."""

import shlex
import shutil

from pz_agents.errors import AgentError

PREFIX = "external:"
"""Begins the name of a program that exchanges JSON lines; its command line follows."""

PROGRAM = "program:"
"""Begins the name of a program that gets a task and prints an answer; its command line follows."""


def command_prefix(agent: str) -> str:
    """Return the prefix of an agent that is a command line; empty for any other name."""
    rest = agent.removeprefix(PROGRAM)
    if agent.startswith(PROGRAM) and rest.isidentifier() and shutil.which(rest) is None:
        return ""  # an object of a module that is called `program`
    return next((prefix for prefix in (PREFIX, PROGRAM) if agent.startswith(prefix)), "")


def command_words(command: str, prefix: str = PREFIX) -> list[str]:
    """Return the words of a command as a shell would read them.

    Raises:
        AgentError: there is none, or a quote is not closed.
    """
    try:
        words = shlex.split(command)
    except ValueError as error:
        raise AgentError(f"`{prefix}{command}` cannot be read: {error}") from error
    if not words:
        raise AgentError(f"`{prefix}` names no program. Write {prefix}python my_agent.py")
    return words
