"""The texts of a game file: facts and goals in PDDL, and the grammar that puts play into words.

Of PDDL, s-expressions, typed objects, facts and goals are read. Names are lowercased, as Fast
Downward does. A goal is compiled once into a chain of joins over the facts, so that checking it
costs microseconds.

The reference engine evaluates pieces of the grammar as Python; here the few forms that occur
(``{o.name}``, ``{o.indefinite + ' ' + o.name | given}``, ``[{...}]``, ``#rule#``) are read as data.
Rules, lists and their order are the reference's own: the first rule whose condition can be met,
facts in sorted order, different variables for different things.

Anything else is refused, never guessed at, and nothing in a file is ever executed.
"""

import functools
import itertools
import json
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from pz_envs.errors import DataError

type Expression = "str | list[Expression]"
Fact = tuple[str, ...]
Atom = tuple[str, tuple[str, ...]]
"""A predicate and its terms: variables and names of things."""
Bindings = dict[str, str]

_COMMENT = re.compile(r";[^\n]*")
_CONNECTIVES = ("and", "or", "not", "imply", "forall", "exists", "when", "=")

_ACTION = re.compile(r'\baction\s+([\w/-]+)\s*\{|\bgrammar\s*::\s*"""(.*?)"""', re.DOTALL)
_FIELD = re.compile(r'\b(template|feedback)\s*::\s*"([^"]*)"')
_SYMBOL = re.compile(r"\[\{([^{}]*)\}\]|\{([^{}]*)\}|#([^#]*)#|([^\[\]{}#]+)")
_TERM = re.compile(
    r"\+\s*(?:'([^']*)'|(\w+)(?:\.(name|id|indefinite|definite)\b(?:\s+or\s+\w+\.id)?)?)\s*"
)
_ATOM = re.compile(r"\s*([\w-]+)\(([^()]*)\)\s*")
_LEADING_SPACE = re.compile(r"\A\s*\n?")
_LISTS = ("list_empty", "list_separator", "list_last_separator")
"""The rules of a grammar that say how lists are written."""


class NotCoveredError(DataError):
    """A game file that is sound but beyond the native engine; the reference engine may know it."""


class Facts:
    """Facts by predicate; ``rows`` gives them sorted, narrowed by what is already known."""

    __slots__ = ("_changing", "_fixed", "_indexes", "names")

    def __init__(
        self, facts: Mapping[str, set[Fact]], names: Mapping[str, str] | None = None
    ) -> None:
        self.names = names or {}
        """What things are called, by PDDL id."""
        self._fixed = facts
        self._indexes: dict[tuple[str, int], dict[str, tuple[Fact, ...]]] = {}
        self._changing: Mapping[str, set[Fact]] = {}

    def with_changing(self, changing: Mapping[str, set[Fact]]) -> Facts:
        """Return a view that shares the fixed facts and also reads ``changing``, which may vary."""
        view = Facts.__new__(Facts)
        view._fixed = self._fixed
        view._indexes = self._indexes
        view.names = self.names
        view._changing = changing
        return view

    def holds(self, name: str, row: Fact) -> bool:
        """Return whether a fact is among these."""
        changing = self._changing.get(name)
        return row in (self._fixed.get(name, ()) if changing is None else changing)

    def rows(self, name: str, pattern: Sequence[str | None]) -> Sequence[Fact]:
        """Return the sorted facts of a predicate that agree with ``pattern`` (None is any)."""
        known = [(index, value) for index, value in enumerate(pattern) if value is not None]
        changing = self._changing.get(name)
        if changing is not None:
            if len(known) == len(pattern):
                row = tuple(value for _, value in known)
                return (row,) if row in changing else ()
            if len(known) == 1:
                index, value = known[0]
                return sorted([row for row in changing if row[index] == value])
            return sorted([row for row in changing if all(row[i] == v for i, v in known)])
        if not known:
            return sorted(self._fixed.get(name, ()))
        position, value = known[0]
        rows = self._index(name, position).get(value, ())
        if len(known) == 1:
            return rows
        return [row for row in rows if all(row[i] == v for i, v in known[1:])]

    def _index(self, name: str, position: int) -> dict[str, tuple[Fact, ...]]:
        """Return a predicate's fixed facts by one argument; a game needs few of these indexes."""
        index = self._indexes.get((name, position))
        if index is None:
            index = {}
            for row in sorted(self._fixed.get(name, ())):
                if position < len(row):
                    index[row[position]] = (*index.get(row[position], ()), row)
            self._indexes[name, position] = index  # only when whole: threads share it
        return index


def _join(
    atoms: Sequence[Atom],
    facts: Facts,
    bound: Bindings,
    domains: Mapping[str, frozenset[str]] | None = None,
) -> Iterator[Bindings]:
    """Yield every extension of ``bound`` in which all atoms hold, in the order of the facts.

    Args:
        atoms: their terms are variables, but for those that ``bound`` gives a value.
        facts: what holds.
        bound: values of variables.
        domains: the values that each variable may have; None: any that no other variable has.
    """
    if not atoms:
        yield bound
        return
    name, terms = atoms[0]
    pattern = [bound.get(term) for term in terms]
    if None not in pattern:
        if facts.holds(name, tuple(pattern)):  # type: ignore[arg-type]
            yield from _join(atoms[1:], facts, bound, domains)
        return
    for row in facts.rows(name, pattern):
        extended = dict(bound)
        for term, value in zip(terms, row, strict=True):
            if term in extended:
                if extended[term] != value:
                    break
            elif value in extended.values() if domains is None else value not in domains[term]:
                break
            else:
                extended[term] = value
        else:
            yield from _join(atoms[1:], facts, extended, domains)


# PDDL.

Test = Callable[[Facts, Bindings], bool]


@dataclass(frozen=True, slots=True)
class Existential:
    """A goal that asks for things: variables and their types, facts, and pairs that differ."""

    variables: Mapping[str, str]
    atoms: tuple[Atom, ...]
    unequal: tuple[tuple[str, str], ...]


def parse(text: str) -> list[Expression]:
    """Return the first s-expression of ``text``, lowercased, comments removed.

    Raises:
        DataError: the parentheses do not match.
    """
    if ";" in text:
        text = _COMMENT.sub("", text)
    stack: list[list[Expression]] = []
    # Splitting is several times faster than a loop over the thousands of words of a problem.
    for chunk in text.lower().split("(")[1:]:
        words, *tails = chunk.split(")")
        stack.append([*words.split()])
        for tail in tails:
            done = stack.pop()
            if not stack:
                return done
            stack[-1].append(done)
            stack[-1] += tail.split()
    raise DataError("the PDDL text is cut short: a parenthesis is never closed")


def parse_problem(text: str) -> tuple[dict[str, set[Fact]], Expression, Test]:
    """Return the facts of a problem file by predicate, and its goal, as read and as a test.

    Raises:
        DataError: a section is missing or has another form.
    """
    sections: dict[str, list[Expression]] = {}
    for part in parse(text):
        if isinstance(part, list) and part and isinstance(part[0], str):
            sections[part[0]] = part[1:]
    for name in (":objects", ":init", ":goal"):
        if name not in sections:
            raise DataError(f"the PDDL problem has no {name} section")
    objects: dict[str, list[str]] = {}
    for name, kind in _typed(sections[":objects"]):
        objects.setdefault(kind, []).append(name)
    facts: defaultdict[str, set[Fact]] = defaultdict(set)
    for part in sections[":init"]:
        row = _strings(part)
        if row is not None and row[0] not in ("=", "not"):
            facts[row[0]].add(row[1:])
    if len(sections[":goal"]) != 1:
        raise DataError("the PDDL problem's goal must be one formula")
    formula = sections[":goal"][0]
    return dict(facts), formula, compile_formula(formula, objects)


def predicates(formula: Expression) -> frozenset[str]:
    """Return every word of a formula that opens a parenthesis."""
    if isinstance(formula, str) or not formula:
        return frozenset()
    first = frozenset((formula[0],)) if isinstance(formula[0], str) else frozenset()
    return first.union(*map(predicates, formula))


def read_existential(formula: Expression) -> Existential | None:
    """Return a goal of ``and``, ``exists``, facts and ``(not (= a b))`` flat, None for another."""
    variables: dict[str, str] = {}
    atoms: list[Atom] = []
    unequal: list[tuple[str, str]] = []

    def read(part: Expression, names: Mapping[str, str]) -> bool:
        match part:
            case ["and", *parts]:
                return all(read(inner, names) for inner in parts)
            case ["exists", [*typed], body]:
                names = dict(names)
                for name, kind in _typed(typed):
                    names[name] = f"{name} {len(variables)}"
                    variables[names[name]] = kind
                return read(body, names)
            case ["not", ["=", str(left), str(right)]]:
                unequal.append((names.get(left, left), names.get(right, right)))
                return True
        row = _strings(part)
        if row is None or row[0] in _CONNECTIVES:
            return False
        atoms.append((row[0], tuple(names.get(term, term) for term in row[1:])))
        return True

    if not read(formula, {}):
        return None
    return Existential(variables, tuple(atoms), tuple(unequal))


def compile_formula(formula: Expression, objects: Mapping[str, Sequence[str]]) -> Test:
    """Return a function that says whether ``formula`` holds under given facts and bindings.

    Args:
        formula: of facts, ``and``, ``or``, ``not``, ``exists``, ``forall``, ``imply`` and ``=``.
        objects: names by type.

    Raises:
        DataError: the formula is a single word.
        NotCoveredError: it has another connective.
    """
    compiled = functools.partial(compile_formula, objects=objects)
    match formula:
        case str():
            raise DataError(f"the PDDL goal has {formula!r} where a formula should be")
        case [] | ["and"]:
            return lambda facts, bound: True
        case ["and", *parts]:
            tests = [compiled(part) for part in parts]
            return lambda facts, bound: all(test(facts, bound) for test in tests)
        case ["or", *parts]:
            tests = [compiled(part) for part in parts]
            return lambda facts, bound: any(test(facts, bound) for test in tests)
        case ["not", part]:
            test = compiled(part)
            return lambda facts, bound: not test(facts, bound)
        case ["imply", condition, consequence]:
            return compiled(["or", ["not", condition], consequence])
        case ["forall", [*typed], part]:
            return compiled(["not", ["exists", typed, ["not", part]]])
        case ["exists", [*typed], body]:
            return _compile_exists(_typed(typed), body, objects)
        case ["=", str(left), str(right)]:
            return lambda facts, bound: bound.get(left, left) == bound.get(right, right)
    row = _strings(formula)
    if row is None or row[0] in _CONNECTIVES:
        raise NotCoveredError(
            f"the PDDL goal has a form that pz does not know: {str(formula)[:200]}"
        )
    name, *terms = row
    return lambda facts, bound: facts.holds(name, tuple([bound.get(term, term) for term in terms]))


def _compile_exists(
    variables: Sequence[tuple[str, str]], body: Expression, objects: Mapping[str, Sequence[str]]
) -> Test:
    """Join the body's atoms in an order that binds early; then test what is no atom."""
    types = dict(variables)
    match body:
        case ["exists", [*typed], inner] if types.keys().isdisjoint(dict(_typed(typed))):
            return _compile_exists([*variables, *_typed(typed)], inner, objects)
    atoms: list[Fact] = []
    tests: list[Test] = []
    for part in _conjuncts(body):
        row = _strings(part)
        if row is None or row[0] in _CONNECTIVES:
            tests.append(compile_formula(part, objects))
        else:
            atoms.append(row)
    ordered: list[Atom] = []
    free = set(types)
    while atoms:
        atoms.sort(key=lambda row: sum(term in free for term in row[1:]))
        name, *terms = atoms.pop(0)
        ordered.append((name, tuple(terms)))
        free.difference_update(terms)
    constants = {term: term for _, terms in ordered for term in terms if term not in types}
    allowed = {name: frozenset(objects.get(kind, ())) for name, kind in types.items()}
    unasked = {name: objects.get(kind, ()) for name, kind in types.items() if name in free}

    def exists(facts: Facts, bound: Bindings) -> bool:
        outer = constants | {name: value for name, value in bound.items() if name not in types}
        for solution in _join(ordered, facts, outer, allowed):
            for values in itertools.product(*unasked.values()):
                solution.update(zip(unasked, values, strict=True))
                if all(test(facts, solution) for test in tests):
                    return True
        return False

    return exists


def _conjuncts(formula: Expression) -> Iterator[Expression]:
    if isinstance(formula, list) and formula and formula[0] == "and":
        for part in formula[1:]:
            yield from _conjuncts(part)
    else:
        yield formula


def _typed(parts: Sequence[Expression]) -> list[tuple[str, str]]:
    """Read ``a b - t c - u`` as pairs of name and type."""
    names = _strings(list(parts)) if parts else ()
    if names is None:
        raise DataError(f"a typed list in the PDDL text holds an expression: {str(parts)[:120]}")
    pairs: list[tuple[str, str]] = []
    waiting: list[str] = []
    tokens = iter(names)
    for token in tokens:
        if token == "-":
            kind = next(tokens, "object")
            for name in waiting:
                pairs.append((name, kind))
            waiting = []
        else:
            waiting.append(token)
    return pairs + [(name, "object") for name in waiting]


def _strings(part: Expression) -> Fact | None:
    """Return a flat list of words as a tuple, else None."""
    if isinstance(part, str):
        return None
    for word in part:
        if not isinstance(word, str):
            return None
    return tuple(part) or None  # type: ignore[arg-type]


# The grammar.

Piece = Callable[[Facts, Bindings], str]
"""A part of a text that depends on what holds and on what the variables stand for."""


class Grammar:
    """A parsed grammar.

    Args:
        text: of the file.
        actions: lowercased names of those that will be rendered.

    Raises:
        DataError: a part is broken, or a rule is missing.
        NotCoveredError: a form is not known; better now than in the middle of a game.
    """

    def __init__(self, text: str, actions: Iterable[str]) -> None:
        self.actions, rules = _parse_grammar(text)
        """How an action is typed (``take {o} from {r}``), and the feedback that follows."""
        self._pieces: dict[str, Sequence[tuple[Sequence[Atom], Piece]]] = {}
        self._needed: set[str] = set()
        self._list_rules = [self._rule(name) for name in _LISTS]
        texts = ["#intro#", "#task#"]
        for name in self.actions.keys() & actions:
            texts += self.actions[name]
        self._texts = {text: self._compile(text) for text in texts}
        while missing := sorted(self._needed - self._pieces.keys()):
            for name in missing:
                if name not in rules:
                    raise DataError(f"the game's grammar has no rule `{name}`")
                self._pieces[name] = [
                    (_condition(rule.get("condition", "")), self._compile(rule["rhs"]))
                    for rule in rules[name]
                ]

    def render(self, text: str, facts: Facts, bound: Bindings) -> str:
        """Expand a prepared ``text`` (``#intro#``, a template) with the variables of ``bound``.

        Raises:
            DataError: no rule of the grammar applies, or it uses a variable that nothing binds.
        """
        return self._texts[text](facts, bound)

    def _rule(self, name: str) -> Piece:
        """Return a piece that picks the first rule of ``name`` whose condition can be met."""
        self._needed.add(name)

        def expand(facts: Facts, bound: Bindings) -> str:
            for condition, piece in self._pieces[name]:
                if not condition or next(_join(condition, facts, bound), None) is not None:
                    return piece(facts, bound)
            raise DataError(f"no rule `{name}` of the game's grammar applies here")

        return expand

    def _compile(self, text: str) -> Piece:
        """Turn a right-hand side into a function; the reference drops its leading blank line."""
        text = _LEADING_SPACE.sub("", text)
        pieces: list[Piece] = []
        end = 0
        for symbol in _SYMBOL.finditer(text):
            if symbol.start() != end:
                break
            end = symbol.end()
            listed, single, rule, literal = symbol.groups()
            if listed is not None:
                pieces.append(self._expansion(listed, separated=True))
            elif single is not None:
                pieces.append(self._expansion(single, separated=False))
            elif rule is not None:
                pieces.append(self._rule(rule))
            else:
                pieces.append(_constant(literal))
        if end != len(text):
            raise NotCoveredError(f"the game's grammar has an unknown form: {text[:200]!r}")
        return _concatenation(pieces)

    def _expansion(self, text: str, *, separated: bool) -> Piece:
        """Return the piece of ``expression | given``, one text for each way to meet the condition.

        Args:
            text: without ``| given`` the expression is expanded once.
            separated: write the texts as a list, by the grammar's rules for lists.
        """
        expression, _, given = text.partition("|")
        expression = expression.strip()
        if expression.startswith("#") and expression.endswith("#"):
            piece = self._rule(expression[1:-1])
        else:
            piece = self._expression(expression)
        condition = _condition(given)
        if not condition:
            return piece
        empty, separator, last_separator = self._list_rules

        def expand(facts: Facts, bound: Bindings) -> str:
            texts = [piece(facts, solution) for solution in _join(condition, facts, bound)]
            if not separated or len(texts) == 1:
                return "".join(texts)
            if not texts:
                return empty(facts, bound)
            start = separator(facts, bound).join(texts[:-1])
            return start + last_separator(facts, bound) + texts[-1]

        return expand

    def _expression(self, text: str) -> Piece:
        """Return the piece of ``o.indefinite + ' ' + o.name``."""
        pieces: list[Piece] = []
        rest = f"+{text}"
        while rest:
            term = _TERM.match(rest)
            if term is None:
                raise DataError(f"the game's grammar has an unknown expression: {text[:120]!r}")
            literal, variable, attribute = term.groups()
            if literal is not None:
                pieces.append(_constant(literal))
            elif attribute in ("indefinite", "definite"):
                pieces.append(_constant("a" if attribute == "indefinite" else "the"))
            else:
                pieces.append(_value(variable, as_id=attribute == "id"))
            rest = rest[term.end() :]
        return _concatenation(pieces)


def _parse_grammar(text: str) -> tuple[dict[str, tuple[str, str]], dict[str, list[dict[str, str]]]]:
    """Return the actions by lowercased name and the feedback rules by name.

    Raises:
        DataError: a block of rules is no JSON, or the text holds no action.
    """
    actions: dict[str, tuple[str, str]] = {}
    rules: dict[str, list[dict[str, str]]] = {}
    blocks = list(_ACTION.finditer(text))
    ends = [block.start() for block in blocks[1:]] + [len(text)]
    for block, end in zip(blocks, ends, strict=False):
        if block[2] is not None:
            lines = block[2].split("\n")
            try:
                rules |= json.loads("\n".join(x for x in lines if not x.lstrip().startswith("#")))
            except ValueError as error:
                raise DataError(f"a block of the game's grammar is no JSON: {error}") from error
            continue
        fields = dict(_FIELD.findall(text[block.end() : end]))
        if "template" not in fields or "feedback" not in fields:
            raise DataError(f"action {block[1]} of the game's grammar lacks template or feedback")
        actions[block[1].lower()] = (fields["template"], fields["feedback"])
    if not actions:
        raise DataError("the game's grammar has no actions")
    return actions, rules


def _constant(text: str) -> Piece:
    return lambda facts, bound: text


def _value(variable: str, *, as_id: bool) -> Piece:
    """Return the piece that names what a variable stands for."""

    def value(facts: Facts, bound: Bindings) -> str:
        if variable not in bound:
            raise DataError(f"the game's grammar uses {variable!r}, which nothing binds")
        thing = bound[variable]
        return thing if as_id else facts.names.get(thing, thing)

    return value


def _concatenation(pieces: Sequence[Piece]) -> Piece:
    if len(pieces) == 1:
        return pieces[0]
    return lambda facts, bound: "".join([piece(facts, bound) for piece in pieces])


def _condition(text: str) -> tuple[Atom, ...]:
    """Read ``p(a:agent) & q(a:agent, b:object)``; the types repeat what the facts say."""
    atoms: list[Atom] = []
    for part in text.split("&") if text.strip() else ():
        atom = _ATOM.fullmatch(part)
        if atom is None:
            raise NotCoveredError(f"the game's grammar has an unknown condition: {text[:200]!r}")
        atoms.append((atom[1], tuple(x.partition(":")[0].strip() for x in atom[2].split(","))))
    return tuple(atoms)
