r"""Mathematics as people and models type it: layout taken off, signs turned into LaTeX.

``plain`` serves every family that reads a formula. ``latex`` is for those that hand it on to a
reader of LaTeX: ``√13``, ``sqrt(13)`` and ``\sqrt{13}`` become the same text.
"""

import re
import unicodedata

_ALIKE = str.maketrans(
    "−–－﹣＋０１２３４５６７８９．，／（）％，＝⁄∕。；：［］｛｝",
    "----+0123456789.,/()%,=//.;:[]{}",
)
_FENCE = re.compile(r"^```[A-Za-z]{0,12}\s|```")
_LAYOUT = re.compile(
    r"(?<!\\)\\(?:[$!,;: ()\[\]]|(?:left|right|[bB]igg?[lr]?|displaystyle|quad|qquad)(?![A-Za-z]))"
    "|[$`~]"
)
ANSWER_LEAD = re.compile(
    r"(?:(?:so|thus|hence|therefore)\b,?\s*)?(?:the\s+)?(?:final\s+)?answer\s*(?:is\b\s*:?|[:=])\s*"
    r"|(?:(?:所以|因此)[,，]?\s*)?(?:最终|最終|正确|正確)?答案\s*(?:[是为為]\s*[:：]?|[:：])\s*"
    r"|(?:答え?|解答|정답|답|ответ|antwort|réponse|respuesta|resposta|risposta|उत्तर|الجواب)\s*[:：]\s*",
    re.IGNORECASE,
)
"""Matches "The answer is", and its like in other languages."""
_DIGIT = re.compile(r"(?![0-9])\d")
_POWER_SIGN = re.compile(r"(?<=[\w)}\]])(?:\*\*| \*\* )(?=[-+\w({\\])")

_SIGNS = {
    "∞": r"\infty",
    "≤": r"\le",
    "≥": r"\ge",
    "≠": r"\ne",
    "×": r"\times",
    "÷": "/",
    "·": r"\cdot",
    "⋅": r"\cdot",
    "∗": "*",
    "±": r"\pm",
    "∪": r"\cup",
    "∩": r"\cap",
    "∈": r"\in",
    "∅": r"\emptyset",
    "°": r"^\circ",
    "º": r"^\circ",
    "ℝ": r"\mathbb{R}",
    "ℤ": r"\mathbb{Z}",
    "ℕ": r"\mathbb{N}",
    "ℚ": r"\mathbb{Q}",
    "ℂ": r"\mathbb{C}",
    "√": r"\sqrt",
    "∛": r"\sqrt[3]",
    "∜": r"\sqrt[4]",
    "′": "'",
    "µ": r"\mu",
    "⌈": r"\lceil",
    "⌉": r"\rceil",
    "⌊": r"\lfloor",
    "⌋": r"\rfloor",
    "⟨": r"\langle",
    "⟩": r"\rangle",
    "⩽": r"\le",
    "⩾": r"\ge",
    "∓": r"\mp",
    "∖": r"\setminus",
    "∨": r"\lor",
    "∣": "|",
}
_FUNCTIONS = (
    "arcsin|arccos|arctan|sinh|cosh|tanh|sin|cos|tan|cot|sec|csc|ln|log|exp|sqrt|pi|infty|theta|"
    "alpha|beta|gamma|omega|lambda|sigma|tau"
)
_BARE = re.compile(rf"(?<![\\A-Za-z])(?:np\.|math\.)?({_FUNCTIONS})(?![A-Za-z])")
_INFINITY = re.compile(r"(?<![\\A-Za-z])(?:infinity|inf|oo)(?![A-Za-z])")
_RAISED = re.compile("[⁰¹²³⁴-⁹⁺⁻⁽⁾ⁿⁱ]+")
_LOWERED = re.compile("[₀-₉₊₋₍₎]+")
_UNION = re.compile(r"(?<=[)\]]) ?U ?(?=[(\[])")
_UPRIGHT = re.compile(r"\\mathrm ?\{ ?([ie]) ?\}")
_OPERATOR = re.compile(rf"\\operatorname ?\{{ ?({_FUNCTIONS}) ?\}}")
_TYPED = {"<=": r"\le ", ">=": r"\ge ", "+/-": r"\pm "}
_CALL = re.compile(
    r"(?:\\operatorname ?\{ ?|\\text ?\{ ?|(?<![A-Za-z])(?:np\.|math\.|\\)?)"
    r"(?P<name>(?ai:ceiling|ceil|floor|abs|cbrt|factorial|binomial|binom|comb))(?: ?\})? ?\(|[(),]"
)
# What stands for a call's opening bracket, its comma and its closing bracket.
_CALLS = {
    **dict.fromkeys(("ceiling", "ceil"), (r"\lceil ", ",", r"\rceil ")),
    **dict.fromkeys(("binomial", "binom", "comb"), (r"\binom{", "}{", "}")),
    "floor": (r"\lfloor ", ",", r"\rfloor "),
    "abs": ("|", ",", "|"),
    "cbrt": (r"\sqrt[3]{", ",", "}"),
    "factorial": ("(", ",", ")!"),
}
_ROOT = re.compile(r"(\\sqrt(?:\[[^\]]{1,9}\])?) ?(\(|[0-9]+(?:\.[0-9]+)?|[A-Za-z](?![A-Za-z]))")
_EXPONENT = re.compile(r"\^ ?([-+]?[0-9]+|[-+][A-Za-z](?![A-Za-z])|\()")


def plain(text: str) -> str:
    r"""Return ``text`` without "the answer is" and layout: ``$``, fences, bold, spaces, full stop.

    Look-alikes of a keyboard's signs and the digits of any script become those of ASCII, and
    spaces are collapsed. What is bold loses its stars; ``x**2`` is a power.
    """
    text = _POWER_SIGN.sub("^", _FENCE.sub(" ", text.translate(_ALIKE).strip()))
    text = _DIGIT.sub(lambda digit: str(int(digit[0])), text.replace("**", ""))
    text = _LAYOUT.sub(lambda match: " " if match[0] in ("~", "\\ ") else "", text)
    text = " ".join(text.split()).rstrip(" .,;")
    lead = ANSWER_LEAD.match(text)
    return text if lead is None else text[lead.end() :]


def latex(text: str) -> str:
    r"""Return typed mathematics as LaTeX: ``3√2`` as ``3\sqrt{2}``, ``e^(2t)`` as ``e^{2t}``.

    Text that is LaTeX already stays as it is.
    """
    text = _RAISED.sub(lambda run: f"^{{{_keyboard(run[0])}}}", text)
    text = _LOWERED.sub(lambda run: f"_{{{_keyboard(run[0])}}}", text)
    text = "".join(sign if sign.isascii() else _written_out(sign) for sign in text)
    text = _UNION.sub(r" \\cup ", _UPRIGHT.sub(r"\1 ", text)).replace(r"\degree", r"^\circ")
    for typed, written in _TYPED.items():
        text = text.replace(typed, written)
    text = _OPERATOR.sub(r"\\\1", _without_calls(text))
    text = _INFINITY.sub(r"\\infty", _BARE.sub(r"\\\1", text))
    return " ".join(_braced(_braced(text, _ROOT), _EXPONENT).split())


def _keyboard(text: str) -> str:
    return unicodedata.normalize("NFKC", text).translate(_ALIKE)


def _written_out(sign: str) -> str:
    """Return one character outside of ASCII as LaTeX, or as the characters it stands for."""
    if sign in _SIGNS:
        written = _SIGNS[sign]
        return f"{written} " if written[-1].isalpha() else written
    name = unicodedata.name(sign, "")
    if name.startswith("GREEK SMALL LETTER "):
        return f"\\{name.rsplit(' ', 1)[1].lower().replace('lamda', 'lambda')} "
    if name.startswith("VULGAR FRACTION "):
        top, _, under = _keyboard(sign).partition("/")
        return rf"\frac{{{top}}}{{{under}}}"
    return _keyboard(sign)


def _without_calls(text: str) -> str:
    r"""Write calls such as ``ceil(n/2)`` with the brackets of LaTeX: ``\lceil n/2\rceil``."""
    opened: list[tuple[str, str, str]] = []

    def write(match: re.Match[str]) -> str:
        if match[0].endswith("("):
            opened.append(_CALLS[match["name"].lower()] if match["name"] else ("(", ",", ")"))
            return opened[-1][0]
        if not opened:
            return match[0]
        return opened[-1][1] if match[0] == "," else opened.pop()[2]

    return _CALL.sub(write, text)


def _braced(text: str, before: re.Pattern[str]) -> str:
    """Put braces around each argument, the last group of ``before``; a bracket opens a long one."""
    done: list[str] = []
    position = 0
    while (match := before.search(text, position)) is not None:
        start, end = match.span(match.lastindex or 0)
        argument = text[start:end]
        if argument == "(":
            end = _closing(text, start)
            if end == 0:
                return text
            argument = _braced(text[start + 1 : end - 1], before)
        done += text[position:start], "{", argument, "}"
        position = end
    return "".join(done) + text[position:]


def _closing(text: str, start: int) -> int:
    """Return the position behind the bracket that closes the one at ``start``; 0 without one."""
    depth = 0
    for position in range(start, len(text)):
        depth += {"(": 1, ")": -1}.get(text[position], 0)
        if depth == 0:
            return position + 1
    return 0
