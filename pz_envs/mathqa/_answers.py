r"""Pay for an answer to a question from a user's own file, by the grader of the Math environment.

A gold answer may be a number, a formula, plain text, or a whole solution that ends with ``#### 4``,
``\boxed{4}``, ``<answer>4</answer>`` or a last line. It is read as a model's reply is.
"""

from __future__ import annotations

import functools
import importlib.util
import logging
import math

from pz_envs.errors import install_command
from pz_envs.mathqa.grading import Grader
from pz_envs.replies import parse_reply

_log = logging.getLogger(__name__)


def is_right_answer(gold: object, answer: str) -> bool:
    """Return whether ``answer`` is right. Never raises on any text; any thread may call it.

    Args:
        gold: the value in the file, as it was read. None, NaN and empty text match nothing.
        answer: what ``parse_reply`` found in the model's reply.

    Raises:
        InfraError: a formula needs math-verify, and no child process can be started.
    """
    final = final_answer(gold)
    if not final:
        return False
    if isinstance(gold, str) and gold.casefold().split() == answer.casefold().split():
        several_lines = "\n" in gold.strip()
        if several_lines or gold.split() == answer.split():
            return True
    return _shared_grader().grade(final, answer).right


def final_answer(gold: object) -> str:
    """Return the short answer in a value of an answer column; empty text if it holds none.

    The items of a list are the parts of one answer.
    """
    if isinstance(gold, list | tuple):
        return ", ".join(filter(None, map(final_answer, gold)))
    if gold is None or (isinstance(gold, float) and math.isnan(gold)):
        return ""
    if isinstance(gold, float) and gold.is_integer() and abs(gold) < 2**53:
        return str(int(gold))
    text = str(gold)
    _, marked, after = text.rpartition("####")
    if marked and len(after.strip().splitlines()) == 1:  # else it is a heading in Markdown
        text = after
    return parse_reply(text, "answer").command or ""


@functools.cache
def _shared_grader() -> Grader:
    """Return the grader of this process; it starts its child process at the first formula."""
    exact = importlib.util.find_spec("math_verify") is None
    if exact:
        _log.warning(
            "Answers are compared as text and as numbers only. To accept equal formulas too: %s",
            install_command("pz-envs[math]"),
        )
    return Grader(exact=exact)
