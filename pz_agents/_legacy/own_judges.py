"""Finds the commands that call the policy by OpenAI's API, and Anthropic on their own account.

Up to 0.5.0 only OpenAI's variables led to the proxy, so that was the way to have a judge. Such a
command keeps Anthropic's variables, until the option ``models`` says who answers.
"""

from __future__ import annotations

import logging
import os
import re
from collections.abc import Sequence

from pz_agents.sdk.command_files import read_scripts

_OPENAI = re.compile(
    r"""(import|from) [\w., ]*openai|chat[./]completions|["'](openai["'/:]|gpt-)"""
)
_ANTHROPIC = re.compile(r"""anthropic|["']claude-""", re.IGNORECASE)
_LOADS_KEY = re.compile(r"dotenv|(source|\.) \S*\.env\b|sk-ant-")
_KEYS = ("ANTHROPIC_API_KEY", "ANTHROPIC_AUTH_TOKEN")

_logger = logging.getLogger(__name__)


def has_own_judge(words: Sequence[str]) -> bool:
    """Return whether a command uses both vendors and has a key for Anthropic; warn if so."""
    code = read_scripts(words)
    has_key = any(map(os.environ.get, _KEYS)) or _LOADS_KEY.search(code)
    if not (has_key and _OPENAI.search(code) and _ANTHROPIC.search(code)):
        return False
    _logger.warning(
        "the program uses both OpenAI's and Anthropic's API. Its calls to Anthropic keep your own "
        "address and key, and are not recorded or metered. If the policy is to answer them, set "
        'the agent\'s option models={"*": "policy"}'
    )
    return True
