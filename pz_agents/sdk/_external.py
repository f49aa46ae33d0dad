"""How an agent that is a program of its own is named."""

from __future__ import annotations

PREFIX = "external:"
"""How the name of an agent begins that is a program of its own; its command line follows."""
