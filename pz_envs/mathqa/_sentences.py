"""Reads the answer out of a sentence, such as "So the tank holds 90 liters".

A sentence gives one value or none. The value is chosen without a look at the gold answer, so a
reply gains nothing by naming more of them. A sentence with different values has no answer, nor has
one that doubts, denies or bounds its value. A calculation stands for its result. Neither a
quantity of the question nor a number in the subject is a second value: "In 5 weeks she spends 235"
and "The product of 5 and 47 is 235" both answer 235.
"""

import re
from itertools import groupby, pairwise

from pz_envs.mathqa._numbers import read_number
from pz_envs.mathqa._units import OTHER_NO_UNIT, read_unit
from pz_envs.mathqa._words import TEXT_COMMAND, is_word
from pz_envs.notation import plain

_END = re.compile(r"(?<=[.!?])\s+(?=[A-Z])|, so (?=[^.]*=)")
"""Ends a sentence, or the premises of a calculation."""
_LEAD = re.compile(r"\banswer(?: is\b:?|:) ?", re.IGNORECASE)
_NUMBERING = re.compile(r"^(?:[-*#>]+ )?(?:(?i:step) [0-9]+[.:]|[0-9]+[.)](?= [A-Z]))|^[-*#>]+ ")
_BOLD = re.compile(r"(?<![\w)])\*\*|\*\*(?![\w(])")  # not the power in 2**3
_FACTORIAL = re.compile(r"!(?= ?(?:\$|\\\)))")  # in a formula; elsewhere it ends a sentence
_ARTICLE = re.compile(r"^a (?![-+*/=] )|(?<![-+*/=]) a$")
_PUNCTUATION = re.compile(r'^(?:[ ,:;!*"]|\.(?![0-9]))+|[ ,.:;!*"]+$')
_HAN = re.compile("[\u3040-\u9fff]+")
_PER = re.compile(r"(?<=[0-9])/(?=[a-z]{3})(?!sqrt)")
_WORD = re.compile(r"[(\"*]*([^\W\d_]+)(?:['’/-][^\W\d_]+)*[)\"*,.:;!?]*")
_VALUE = re.compile(r"[0-9√π∞]|\\[A-Za-z]")
_OPERATOR = re.compile(r"[-+*/=×÷≈]|\\(?:times|cdot|div|approx)\b|x ")
_EQUALS = re.compile(r"(?<![<>!])=|≈|\\approx")
_NAME = re.compile(r"[A-Za-z]'?[(_^]")
_RELATION = re.compile(r"[<>≤≥≠]|\\[lgn]eq?\b")
_DOUBT = re.compile(
    r"\?|\b(?:or|nor|either|maybe|perhaps|possibly|probably|might|(?:may|could) (?:also )?be"
    r"|(?:is|are|also|a|one|another) possible"
    r"|alternatively|otherwise|unless|guess|think|sure|unsure|wrong|incorrect|false|untrue)\b",
    re.IGNORECASE,
)
_DENIAL = re.compile(r"(?:\b(?:not|never|cannot)|n['’]t) (?:\w+ ){1,2}(?:that )?the $")
"""What denies the "answer is" behind it."""
# Words next to a number that make it a bound, deny it, or make another number of it.
_CHANGED_VALUE = re.compile(
    r"(?:\b(?:not|never|cannot|no)|n['’]t)(?: (?!is |are |was |were )[a-z]+){0,3}"
    r"(?: =)? [-+(]?[0-9\\]"
    r"|[0-9](?: [a-z]+){0,2} (?:cannot|can['’]t|(?:is|does)(?: not|n['’]t))\b|大于|小于"
    r"|\b(?:than|least|most|over|under|above|below|up to|exceeds?|except|but|between|minus|negative"
    r"|plus|times|twice|double|triple|half|(?:half|third|quarter|root|square|cube|multiple) of"
    r"|sqrt|sin|cos|tan|log|ln|exp) [-+(]?(?:[0-9\\]|[a-z] )"
    r"|[0-9] (?:hundred|thousand|[mb]illion|trillion|dozen|halves|thirds|fourths|fifths|tenths|pi"
    r"|squared|cubed|factorial|plus|minus|and (?:a|one|up|more)|at (?:least|most))\b",
    re.IGNORECASE,
)
# A second value in words. A small number counts only in a list: "the two boys" names none.
_SPELLED_VALUE = re.compile(
    r"\b(?:eleven|twelve|(?:twen|thir|four|for|fif|six|seven|eigh|nine)(?:teen|ty))\b"
    r"|\b(?<!each )(?:zero|one|two|three|four|five|six|seven|eight|nine|ten)(?:,| and| to |$)",
    re.IGNORECASE,
)
_UNIT_WORDS = 4


def is_sentence(answer: str) -> bool:
    """Return whether an answer has a word before its first value, or two words."""
    are_words = [_is_word(token) for token in _split_tokens(answer)]
    return sum(are_words) > 1 or are_words[:1] == [True]


def read_stated(answer: str) -> str | None:
    """Return the text after the only "answer is" of a sentence without doubt; else None."""
    text = " ".join(answer.replace("**", "").split())
    before, *stated = _LEAD.split(text)
    is_clear = len(stated) == 1 and not (_DOUBT.search(text) or _DENIAL.search(before))
    return stated[0] if is_clear else None


def read_value(answer: str, *, is_number: bool, question: str = "") -> str | None:
    """Return the one value that the end of ``answer`` states, with its unit; else None.

    The end begins at the first sentence that says "answer is", or else at the last with a value.

    Args:
        answer: one or more sentences.
        is_number: a number is asked for. Then ``f(2)`` only names what the value is of.
        question: what was asked.
    """
    answer = _FACTORIAL.sub(" factorial", _BOLD.sub("", answer)).strip()
    sentences = [_NUMBERING.sub("", s) for s in _END.split(_NUMBERING.sub("", answer))]
    leads = [index for index, sentence in enumerate(sentences) if _LEAD.search(sentence)]
    valued = [index for index, sentence in enumerate(sentences) if _VALUE.search(sentence)]
    if not valued or answer.rstrip(" *").endswith(":"):
        return None
    start = min([*leads, valued[-1]])
    tokens = _split_tokens(" ".join(sentences[start:]))
    text = " ".join(tokens)
    if any(words.search(text) for words in (_DOUBT, _CHANGED_VALUE, _SPELLED_VALUE, OTHER_NO_UNIT)):
        return None
    formulas = _find_formulas(tokens)
    value = _read_only_value(formulas, is_number=is_number)
    if value is not None or len(formulas) < 2 or start < valued[-1]:
        return value
    stated = _drop_givens(_find_formulas(_drop_subject(tokens)), question)
    return _read_only_value(stated, is_number=is_number)


def _read_only_value(formulas: list[tuple[str, list[str]]], *, is_number: bool) -> str | None:
    """Return the value of the formulas, with its unit; None if they have none or several."""
    values: dict[object, str] = {}
    for formula, words in formulas:
        result = _find_result(formula)
        if result is None:
            return None
        number = read_number(result)
        if number is not None:
            values[number.value] = _add_unit(result, words)
        elif not (is_number and _NAME.match(result) and not _RELATION.search(result)):
            values[result] = result
    return next(iter(values.values())) if len(values) == 1 else None


def _drop_subject(tokens: list[str]) -> list[str]:
    """Return a sentence's tokens without its subject.

    The subject ends at an "is" that a formula follows. With none or several, all tokens stay.
    """
    verbs = [
        index
        for index, (token, following) in enumerate(pairwise(tokens))
        if token in ("is", "is:") and not _is_word(following)
    ]
    return tokens[verbs[0] + 1 :] if len(verbs) == 1 else tokens


def _drop_givens(
    formulas: list[tuple[str, list[str]]], question: str
) -> list[tuple[str, list[str]]]:
    """Return the formulas without those that the question has too, with the same unit.

    One stays if another formula has that unit, since either of them may be the answer.
    """
    asked = _find_formulas(_split_tokens(question))
    givens = {(formula, _read_first_unit(words)) for formula, words in asked}
    units = [_read_first_unit(words) for _, words in formulas]
    return [
        (formula, words)
        for (formula, words), unit in zip(formulas, units, strict=True)
        if not (unit and units.count(unit) == 1 and (formula, unit) in givens)
    ]


def _read_first_unit(words: list[str]) -> frozenset[str] | None:
    return read_unit(" " + words[0].rstrip(",.:;!?")) if words else None


def _split_tokens(text: str) -> list[str]:
    text = _HAN.sub(r" \g<0> ", TEXT_COMMAND.sub(r" \1 ", text))
    return _PER.sub(" per ", plain(text)).split()


def _is_word(token: str) -> bool:
    match = _WORD.fullmatch(token)
    if match is None:
        return False
    letters = match[1]
    is_short = letters.lower() in ("by", "my", "mr", "mrs", "ms", "dr") or token in ("I", "A")
    return is_short or bool(_HAN.match(letters)) or (len(letters) > 1 and is_word(letters))


def _find_formulas(tokens: list[str]) -> list[tuple[str, list[str]]]:
    """Return each formula with the words behind it. ``3 eggs + 4 eggs = 7 eggs`` is one."""
    formulas: list[tuple[str, list[str]]] = []
    takes_words = False
    for are_words, group in groupby(tokens, _is_word):
        run = list(group)
        if are_words:
            if takes_words:
                formulas[-1][1].extend(run)
            continue
        text = _PUNCTUATION.sub("", _ARTICLE.sub("", " ".join(run)))
        takes_words = _VALUE.search(text) is not None
        if takes_words and formulas and _OPERATOR.match(text) and " " in text:
            formulas[-1] = f"{formulas[-1][0]} {text}", []
        elif takes_words:
            formulas.append((text, []))
    return formulas


def _find_result(formula: str) -> str | None:
    """Return the last side of a calculation; None if its sides are different numbers."""
    sides = [side.strip() for side in _EQUALS.split(formula)]
    numbers = {number.value for number in map(read_number, sides) if number is not None}
    has_list = any(re.search(r"[,;] ", side) for side in sides[:-1])
    return None if len(numbers) > 1 or has_list or not sides[-1] else sides[-1]


def _add_unit(number: str, words: list[str]) -> str:
    """Return a number with the most words behind it that can be its unit."""
    if words[:1] and words[0].rstrip(",.") == "percent":
        return f"{number}%"
    for count in range(min(len(words), _UNIT_WORDS), 0, -1):
        unit = " " + " ".join(words[:count]).rstrip(",.")
        if read_unit(unit) is not None:
            return number + unit
    return number
