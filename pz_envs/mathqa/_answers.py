r"""Pay for an answer to a question from a user's own file.

A gold answer may be a whole solution that marks its final answer with ``#### 4``, ``\boxed{4}``,
``<answer>4</answer>`` or a last line ``Answer: 4``. Without a mark, all of it is the answer.

Numbers and formulas go to the grader of the Math environment. Words, codes and sequences are
compared as text. A list keeps its order, unless it is a set of solutions: ``{1, 3}``, ``1 or 3``,
``x = 1, y = 2``, or the question says so. Yes is true, and no is false.
"""

import itertools
import math
import re
from collections.abc import Iterable

from pz_envs._caching import locked_cache
from pz_envs._thoughts import drop_thoughts
from pz_envs.mathqa._kinds import is_formula, is_monomial, split_values, split_words
from pz_envs.mathqa._sentences import is_sentence, read_stated, read_value
from pz_envs.mathqa._solutions import without_names
from pz_envs.mathqa._words import TEXT_COMMAND, same_words
from pz_envs.mathqa.grading import MAX_ANSWER, Grader, Verdict, is_number
from pz_envs.notation import ANSWER_LEAD, latex, plain
from pz_envs.replies import parse_reply

PADDED_NOTE = "with an answer that has leading zeros, which a reply must have too"
"""What ``describe_answers`` says of an answer such as ``007``."""

_TAG = re.compile(r"<answer\s*>|\\boxed\s*\{", re.IGNORECASE)
_HASHES = re.compile(r"(?<!#)####(?!#)\s*([^\n#]+)\Z")
_PADDED = re.compile(r"0[0-9]+")
_BARE_LIST = re.compile(r"\$?-?[1-9][0-9./]*(?:, ?-?[0-9./]+)+\$?")
_DECIMAL_COMMA = re.compile(
    r"(?![-+]?[1-9][0-9]{0,2},[0-9]{3}(?![0-9]))([-+]?[0-9]+(?:\.[0-9]{3})*),([0-9]+(?:[ %][^,]*)?)"
)
_NAME = re.compile(r"[A-Z]?[a-z]+[A-Z][a-z]{2,}")  # `McDonald`, `iPhone`
_SOLUTIONS = re.compile(r"=|\\(?:in|pm|lor|vee)(?![A-Za-z])|[±∈]|\bor\b")
_RELATION = re.compile(r"[<>=≤≥∈]|\\(?:[lg]eq?|in)(?![A-Za-z])")
_ANY_ORDER = re.compile(r"\bany order\b|order does(?: not|n't) matter|顺序不限", re.IGNORECASE)
_EXACT = Grader(exact=True)
_RIGHT, _WRONG = Verdict(True, "text"), Verdict(False, "text")


def grade_answer(gold: object, answer: str, question: str = "") -> Verdict:
    """Return the verdict on ``answer``. Never raises on any text; any thread may call it.

    Args:
        gold: the value in the file, as it was read. None, NaN and empty text match nothing.
        answer: what ``parse_reply`` found in the model's reply.
        question: what was asked. It may say that the order of a list is free.

    Raises:
        InfraError: a formula needs math-verify, and no child process can be started.
    """
    final = final_answer(gold)
    if final and isinstance(gold, str) and gold.strip() == answer.strip():
        return _RIGHT
    return grade_own(_shared_grader(), final, answer, question) if final else _WRONG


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
    text = str(gold).strip()
    if text.count("####") == 1 and (marked := _HASHES.search(text)):
        text = marked[1]
    if _TAG.search(text):
        return parse_reply(text, "answer").command or ""
    lines = _visible_lines(text)
    if len(lines) > 1 and (lead := ANSWER_LEAD.match(lines[-1].replace("**", ""))):
        return lines[-1] if lead.string[lead.end() :] else ""
    return "\n".join(lines)


def describe_answers(gold: str) -> list[str]:
    """Return what a reply must keep of a gold answer that could also be meant more loosely."""
    final = final_answer(gold)
    if "\n" in final and "\\" not in final:
        return ["with an answer of several lines, all of which a reply must give"]
    if _PADDED.fullmatch(final):
        return [PADDED_NOTE]
    if _BARE_LIST.fullmatch(final) and not is_number(final[:MAX_ANSWER]):
        return ["with a list as the answer, whose order a reply must keep ({1, 3} has any order)"]
    return []


def tag_whole_reply(reply: str, golds: Iterable[str]) -> str:
    """Return a reply without a tag inside one, if a gold answer has several lines.

    Otherwise only its last line would be read.
    """
    if _TAG.search(reply) or not any("\n" in final_answer(gold) for gold in golds):
        return reply
    lines = _visible_lines(reply)
    return "<answer>{}</answer>".format("\n".join(lines)) if lines else reply


def grade_own(grader: Grader, gold: str, answer: str, question: str = "") -> Verdict:
    """Compare ``answer`` with a final answer of a user's file; raises as ``Grader.grade`` does."""
    if _same_text(gold, answer):
        return _RIGHT
    if max(len(gold), len(answer)) > MAX_ANSWER or ("\n" in gold and "\\" not in gold):
        return _WRONG
    if not is_number(gold) and (stated := read_stated(answer)) and _same_text(gold, stated):
        return _RIGHT
    wanted, given = plain(gold), plain(answer.rpartition("####")[2])
    if _same_truth(wanted, given) or _same_letters(wanted, given, question):
        return _RIGHT
    if _PADDED.fullmatch(wanted) or _PADDED.fullmatch(given):
        return Verdict(wanted == given, "text")  # `007` is a code, and `0011` is not `11`
    if is_number(gold):
        judge = _EXACT if given.isalnum() else grader  # `33Nf` is no product equal to `33fN`
        return judge.grade(gold, _with_decimal_point(given) or answer, question)
    if _with_decimal_point(wanted) == given:
        return _RIGHT
    if len(split_values(wanted).items) > 1:
        value = read_value(given, is_number=False) if is_sentence(given) else None
        verdict = _grade_list(grader, wanted, given, question)
        if value and not verdict.right:
            return _grade_list(grader, wanted, value, question)
        return verdict
    if is_formula(wanted) or re.fullmatch(r"\$[^$]+\$", gold):
        return grader.grade(gold, answer, question)
    is_code = re.fullmatch(r"[\w ]+", given) and not re.fullmatch(r"[0-9]* ?\D(?: \D+)?", given)
    return grader.grade(gold, answer) if is_monomial(wanted) and not is_code else _WRONG


def _same_truth(gold: str, answer: str) -> bool:
    """Return whether both say yes or true, or both no or false."""
    said = TEXT_COMMAND.sub(r"\1", read_stated(answer) or answer).casefold().strip("\"'.! ")
    first, *rest = re.split(r"[,.!] ", said, maxsplit=1)
    for words, opposite in itertools.permutations((("yes", "true"), ("no", "false"))):
        if gold.casefold() in words and first in words:
            return not set(re.findall(r"\w+", "".join(rest))) & {*opposite, "or"}
    return False


def _same_letters(gold: str, answer: str, question: str) -> bool:
    """Compare several letters, as in ``A, D`` and ``AD``. A set of options has any order."""
    wanted, given = (
        re.sub(r"\band\b|[\s,;&、'\"()\[\]{}\\]", "", TEXT_COMMAND.sub(r"\1", side))
        for side in (gold, answer)
    )
    if not re.fullmatch("[A-J]{2,}", wanted):
        return False
    are_options = all(re.search(rf"(?<![A-Za-z]){letter}[).:]", question) for letter in wanted)
    if are_options and list(wanted) == sorted(set(wanted)):
        return sorted(given.upper()) == list(wanted)
    return wanted == given and (are_options or "," in gold)


def _grade_list(grader: Grader, wanted: str, given: str, question: str) -> Verdict:
    """Compare a list of numbers or formulas, in order unless it is a set."""
    gold, answer = split_values(wanted), split_values(given)
    if not all(map(_is_mathematics, gold.items)):
        return _WRONG
    is_set = gold.brackets == "{}" or (not gold.brackets and _SOLUTIONS.search(wanted))
    is_interval = len(gold.items) == 2 and gold.brackets and _RELATION.search(given)
    if is_set or is_interval or (not gold.brackets and _frees_order(question, given)):
        return grader.grade(wanted, given)
    if not gold.fits(answer):
        return _WRONG
    verdict = _WRONG
    for item, given_item in zip(gold.items, answer.items, strict=True):
        if not (verdict := grade_own(grader, item, given_item)).right:
            break
    return verdict


def _is_mathematics(item: str) -> bool:
    values = split_values(item).items
    if len(values) > 1:
        return all(map(_is_mathematics, values))
    return is_number(item) or is_monomial(item) or is_formula(item)


def _frees_order(question: str, given: str) -> bool:
    """Return whether any order is allowed, or the answer names the unknown of an equation."""
    name = without_names(latex(given))[0]
    is_unknown = name and re.search(rf"(?<![A-Za-z]){re.escape(name)}(?![A-Za-z])", question)
    return bool(_ANY_ORDER.search(question) or (is_unknown and "=" in question))


def _same_text(gold: str, answer: str) -> bool:
    """Compare as text. The items of a sequence may stand between commas or between spaces."""
    lines = _visible_lines(gold), _visible_lines(answer)
    if min(map(len, lines)) > 1:
        return len(lines[0]) == len(lines[1]) and all(map(_same_line, *lines))
    return _same_line(" ".join(lines[0]), " ".join(lines[1]))


def _same_line(gold: str, answer: str) -> bool:
    if gold.split() == answer.split():
        return bool(gold)
    if not any(map(str.isalnum, gold)):  # brackets or Morse code, where no sign is layout
        return gold.split() == answer.strip("`").split()
    wanted, given = (plain(TEXT_COMMAND.sub(r"\1", side)) for side in (gold, answer))
    is_cased = any(map(_is_cased_code, wanted.split()))
    if not is_cased and wanted.isalnum() and given in (wanted.lower(), wanted.upper()):
        return True
    same = str.__eq__ if is_cased else same_words
    if same(wanted, given) or (wanted.isalpha() and same(f"({wanted})", given)):
        return True
    left, right = split_words(wanted), split_words(given)
    joined = (", ".join(side.items) for side in (left, right))
    return len(left.items) > 1 and left.fits(right) and same(*joined)


def _is_cased_code(word: str) -> bool:
    """Return whether letter case counts in a word, as in ``Bxe4`` and ``aGkH``."""
    if not word.isascii() or word.upper() == word or word.lower() == word:
        return False
    has_inner_capital = re.search("[a-z][A-Z]", word) and not _NAME.search(word)
    return bool(has_inner_capital) or any(map(str.isdigit, word))


def _with_decimal_point(text: str) -> str | None:
    """Return ``0.125`` for ``0,125``; None for any other text, and for ``1,250``."""
    match = _DECIMAL_COMMA.fullmatch(text)
    return match and f"{match[1].replace('.', '')}.{match[2]}"


def _visible_lines(text: str) -> list[str]:
    """Return the lines of a text without thoughts, blank lines and code fences."""
    lines = (line.rstrip() for line in drop_thoughts(text)[0].strip().splitlines())
    return [line for line in lines if line and not re.fullmatch(r"\s*```\w*", line)]


@locked_cache(1)
def _shared_grader() -> Grader:
    """Return the grader of this process; it starts its child process at the first formula."""
    return Grader()
