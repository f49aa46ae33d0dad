"""Compare two formulas with math-verify, in a child process and within a limit of processor time.

Environments step in worker threads, where math-verify's own timeouts (signals) cannot work, and
computer algebra can run for ever inside C code. So a child process does the work. It does not
compute numbers that are too large, and it gives up a question after ``CPU_SECONDS``, which a busy
machine does not change. If it cannot be interrupted, it dies and the next question starts another.

One child takes some 70 MB and 1.5 s to start, so all graders of a process share it. Only LaTeX is
extracted, and only as a whole: math-verify's extractor of plain expressions evaluates them, and a
part of an answer that cannot be read must not stand for all of it.
"""

import functools
import math
import os
import signal
import threading
import weakref
from dataclasses import dataclass, field
from typing import Any

from pz_envs.errors import EnvError, InfraError, require
from pz_envs.process import Worker

CPU_SECONDS = 2.0
"""Processor time that one comparison may take."""
MAX_DIGITS = 50_000
"""Digits that a number in a formula may have when it is computed."""
MAX_TERMS = 10_000
"""Terms that a finite sum or product may have."""

_AGAIN_SECONDS = 0.05  # between interruptions, in case a library swallows one
_WALL_SECONDS = 120.0  # for a child that waits rather than computes; a busy machine is slow
_MEMORY_MB = 1024
_REMEMBERED = 10_000


@dataclass
class _Child:
    """The child that all graders of one process share, and what it has answered."""

    process: int
    worker: Worker
    lock: threading.Lock = field(default_factory=threading.Lock)
    answers: dict[tuple[str, str], bool | None] = field(default_factory=dict)


# By process id: a fork must not speak on its parent's socket. A child ends with its last user.
_children: weakref.WeakValueDictionary[int, _Child] = weakref.WeakValueDictionary()
_guard = threading.Lock()


class SharedJudge:
    """One user's share in the child of this process; may be used from any thread."""

    def __init__(self) -> None:
        self._child: _Child | None = None

    def __reduce__(self) -> tuple[type[SharedJudge], tuple[()]]:
        """Copy and pickle as a new user, who joins when there is something to ask."""
        return SharedJudge, ()

    def equal(self, gold: str, answer: str) -> bool | None:
        """Return whether two LaTeX answers are equal; None when that could not be found out.

        Raises:
            ConfigError: math-verify is not installed.
            InfraError: the child cannot be started.
        """
        child = self._join()
        with child.lock:
            question = (gold, answer)
            if question not in child.answers:
                if len(child.answers) >= _REMEMBERED:
                    child.answers.clear()
                child.worker.call("ready")  # what fails here is the machine, not the answer
                try:
                    child.answers[question] = child.worker.call("equal", gold, answer)
                except InfraError, EnvError:
                    child.answers[question] = None
            return child.answers[question]

    def close(self) -> None:
        """Leave; a later question joins again."""
        self._child = None

    def _join(self) -> _Child:
        process = os.getpid()
        with _guard:
            if self._child is None or self._child.process != process:
                child = _children.get(process)
                if child is None:
                    name = "pz_envs.mathqa._judge:Judge"
                    worker = Worker(name, {}, timeout_s=_WALL_SECONDS, memory_mb=_MEMORY_MB)
                    child = _children[process] = _Child(process, worker)
                self._child = child
            return self._child


class _OutOfTime(BaseException):
    """Interrupts a comparison. It is no ``Exception``, because math-verify catches those."""


class Judge:
    """The child's side: parses and compares LaTeX."""

    def __init__(self) -> None:
        module = require("math_verify", "pz-envs")
        self._verify = module.verify
        config = [module.LatexExtractionConfig(boxed_match_priority=0)]

        @functools.lru_cache(maxsize=256)
        def parse(latex: str) -> Any:
            box = "\\boxed{" + latex + "}"
            return module.parse(box, config, extraction_mode="first_match", parsing_timeout=None)

        self._parse = parse
        parse("1")  # builds the grammar's tables, outside of any question's time
        self._comparing = False
        signal.signal(signal.SIGPROF, self._interrupt)
        signal.signal(signal.SIGVTALRM, signal.SIG_DFL)  # ends the process, even inside C code

    def ready(self) -> bool:
        """Return True: the child runs and has its library."""
        return True

    def equal(self, gold: str, answer: str) -> bool | None:
        """Return whether math-verify takes ``answer`` for ``gold``; None past a limit.

        Ends this process if the comparison cannot be interrupted.
        """
        signal.setitimer(signal.ITIMER_VIRTUAL, CPU_SECONDS + 1)
        try:
            self._comparing = True
            signal.setitimer(signal.ITIMER_PROF, CPU_SECONDS, _AGAIN_SECONDS)
            return self._compare(gold, answer)
        except _OutOfTime:
            return None
        finally:
            self._comparing = False
            signal.setitimer(signal.ITIMER_PROF, 0)
            signal.setitimer(signal.ITIMER_VIRTUAL, 0)

    def _interrupt(self, *_: object) -> None:
        if self._comparing:
            raise _OutOfTime

    def _compare(self, gold: str, answer: str) -> bool | None:
        wanted, given = self._parse(gold), self._parse(answer)
        if not wanted or not given:
            return False
        if max(_digits(wanted[0]), _digits(given[0])) > MAX_DIGITS:
            return True if wanted[0] == given[0] else None
        # Values first: they tell most wrong answers, and much faster than algebra does.
        return _same_size(wanted[0], given[0]) and bool(
            self._verify(wanted, given, allow_set_relation_comp=True, timeout_seconds=None)
        )


def _digits(formula: Any) -> float:
    """Estimate, without computing it, the digits of the largest number that a formula needs."""
    import sympy

    if isinstance(formula, sympy.MatrixBase):
        return max(map(_digits, formula), default=0.0)
    if isinstance(formula, sympy.Rational):
        return math.log10(max(abs(formula.p), formula.q))
    if isinstance(formula, sympy.Float):
        return float(abs(sympy.log(abs(formula), 10).evalf(5))) if formula.num else 0.0
    if not isinstance(formula, sympy.Basic) or not formula.args:
        return 0.3  # a variable or a constant, about 2
    parts = [_digits(part) for part in formula.args]
    if max(parts) > MAX_DIGITS:
        return math.inf
    if isinstance(formula, sympy.Pow):
        return parts[0] * _size(formula.exp)
    if isinstance(formula, (sympy.exp, sympy.sinh, sympy.cosh)):
        return _size(formula.args[0]) / math.log(10)
    if isinstance(formula, (sympy.factorial, sympy.gamma, sympy.binomial)):
        return _size(formula.args[-1]) * max(parts[0], 1.0)
    if isinstance(formula, (sympy.Sum, sympy.Product)):
        ends = [end for limit in formula.limits for end in limit[1:] if end.is_finite]
        if any(_size(end) > MAX_TERMS for end in ends):
            return math.inf
    return sum(parts) if isinstance(formula, sympy.Mul) else max(parts) + 0.3


def _size(formula: Any) -> float:
    """Return the absolute value of a formula that is small enough to compute; 1 if it has none."""
    value = _value(formula)
    return 1.0 if value is None else min(float(abs(value)), 1e300)


def _same_size(gold: Any, answer: Any) -> bool:
    """Return whether two expressions differ by little of their size.

    math-verify looks at the difference alone, which it rounds to 15 decimals, so that all tiny
    numbers are equal to it. Both are evaluated here, with a number in the place of every variable;
    of sets and other things made of parts, each part. What cannot be evaluated counts as equal.
    """
    import sympy

    if not isinstance(gold, sympy.Basic) or not isinstance(answer, sympy.Basic):
        return True
    if not isinstance(gold, sympy.Expr) or not isinstance(answer, sympy.Expr):
        parts = [sorted(map(_value, side.args), key=repr) for side in (gold, answer)]
        return len(parts[0]) != len(parts[1]) or all(map(_same_magnitude, *parts))
    return _same_magnitude(_value(gold), _value(answer))


def _value(expression: Any) -> Any:
    """Return a complex number of 30 digits, or None where there is none."""
    try:
        names = sorted(expression.free_symbols, key=str)
        values = {name: 1 + (i + 1) / 7 for i, name in enumerate(names)}
        number = expression.subs(values).evalf(30)
        return number if number.is_number and number.is_finite else None
    except AttributeError, TypeError, ValueError, ArithmeticError:
        return None


def _same_magnitude(gold: Any, answer: Any) -> bool:
    return gold is None or answer is None or bool(abs(gold - answer) <= 1e-5 * abs(gold))
