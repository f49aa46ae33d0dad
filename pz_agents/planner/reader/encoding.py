"""Turns states and their commands into the reader's graph: features of tokens, and edges.

A token has edges from its neighbours in its line and column, its clause, sentence and line, the
same word elsewhere, the larger and the smaller numbers, and the whole text. A command also has
edges from the sentences that chains of shared words lead to.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from pz_agents.planner.reader import numbers, vocabulary
from pz_agents.planner.reader.board import Board, describe_boards
from pz_agents.planner.reader.kernels import Floats, Ints, pair_units, trace_paths
from pz_agents.planner.reader.layout import AGE_BITS, Layout, Mask, Units, Zone, expand_ranges
from pz_agents.planner.reader.memory import State
from pz_agents.planner.reader.sparse import Entries, Sparse
from pz_agents.planner.reader.tokens import TOKENIZER, Kind, Tokenizer

IN_LINE = 3
"""The token itself, and those to its left and right."""

NEIGHBOURS = IN_LINE + 2
"""Also those above and below. In prose few tokens have them, so each is pooled as a group."""

GROUPS = 7
"""Clause, sentence, line, the same word now and in memory, larger and smaller numbers."""

_HOPS = {"clauses": 3, "sentences": 5, "lines": 1}
_MEMORY_HOPS = {"sentences": 3, "lines": 1}

PATHS = sum(_HOPS.values()) + sum(_MEMORY_HOPS.values())

_AGES = 12
_FEATURE_SIZES = {
    "word": vocabulary.SIZE,
    "recurrence": 4 * len(Zone),
    "match": 8 * len(Zone),
    "number": numbers.FEATURES,
    "place": 12,
    "sentence": 8,
    "cell": 2,
    "age": _AGES + 2,
    "first_turn": 8,
    "turn": 17,
}

FEATURE_ROWS = dict(zip(_FEATURE_SIZES, np.cumsum([0, *_FEATURE_SIZES.values()]), strict=False))
"""The first row of each kind of feature in the embedding table."""

FEATURES = sum(_FEATURE_SIZES.values())


@dataclass(frozen=True, slots=True, eq=False)
class Batch:
    """B texts with T tokens and C commands. Matrices are given as [rows, columns].

    features: [T, FEATURES].
    near: [T, T * IN_LINE], from the messages that each token sends along its line.
    pool: [G, T], to the groups; the first of them are the units.
    group_sizes: [GROUPS + 2], adding up to G; the last are the tokens above and below.
    spread: [T, G + 2 B], from the groups, and from each text's present and memory as wholes.
    wholes: [T] the whole that each token counts for: its text, B more in memory; else -1.
    commands: [C, T], to the commands. owners: [C] the text of each.
    paths: [C * PATHS, G], from the units that lie 1, 2, ... hops from a command.
    board: more features of boards, where they were asked for.
    """

    layout: Layout
    features: Sparse
    near: Sparse
    pool: Sparse
    group_sizes: list[int]
    spread: Sparse
    wholes: Ints
    commands: Sparse
    owners: Ints
    paths: Sparse
    board: Board | None


def encode(
    states: Sequence[State],
    lists: Sequence[Sequence[str]],
    words: vocabulary.Vocabulary,
    *,
    hears_commands: bool = False,
    dropout: np.random.Generator | None = None,
    finds_equations: bool = True,
    reads_boards: bool = False,
    tokenizer: Tokenizer = TOKENIZER,
) -> Batch:
    """Return the batch of ``states``, each with its list of commands.

    Args:
        states: [B].
        lists: [B] the commands of each state.
        words: gives the words their rows.
        hears_commands: whether a state's tokens hear its commands, which otherwise only listen.
        dropout: replaces rare words by the unknown word at random, so that matching is learned.
        finds_equations: whether a number is marked if it is the sum or product of two others.
        reads_boards: whether the features of ``board.py`` are added.
        tokenizer: splits the commands.
    """
    layout = Layout(states, lists, tokenizer)
    heard = layout.is_present | (layout.is_command & hears_commands)
    rows = words.find_rows(layout.word)
    if dropout is not None:
        rate = 0.6 * (1 - words.frequencies[rows]) ** 4
        rows = np.where(dropout.random(layout.stems)[layout.stem] < rate, 0, rows)
    found = numbers.describe_numbers(layout, finds_equations=finds_equations)
    pool, spread, sizes = _groups(layout, heard, found)
    upper, lower = _pair_vertically(layout)
    for speakers, listeners in ((upper, lower), (lower, upper)):
        group = sum(sizes) + np.arange(len(speakers))
        pool.append((group, speakers, 1.0))
        spread.append((listeners, group, 1.0))
        sizes.append(len(speakers))
    tokens, count = np.arange(layout.size), sum(sizes)
    spread.append((tokens, count + layout.text, 1.0))
    if layout.is_past.any():
        spread.append((tokens, count + layout.texts + layout.text, 1.0))
    lengths = layout.spans.sizes[layout.spans.of[layout.commands]]
    command, members = expand_ranges(layout.commands, lengths)
    return Batch(
        layout=layout,
        features=Sparse.join(_features(layout, rows, heard, found), layout.size),
        near=Sparse.join(_neighbours(layout), layout.size),
        pool=Sparse.join(pool, count),
        group_sizes=sizes,
        spread=Sparse.join(spread, layout.size),
        wholes=np.where(layout.is_command, -1, layout.text + layout.texts * layout.is_past),
        commands=Sparse.join([(command, members, lengths[command] ** -0.5)], len(lengths)),
        owners=layout.text[layout.commands],
        paths=Sparse.join(_paths(layout, command, members), len(lengths) * PATHS),
        board=describe_boards(layout) if reads_boards else None,
    )


def _features(
    layout: Layout, rows: Ints, heard: Mask, found: numbers.Numbers | None
) -> list[Entries]:
    """Return each token's word, zone, recurrence, place, age and size."""
    at, tokens, zone = FEATURE_ROWS, np.arange(layout.size), layout.zone
    recurs = np.minimum(layout.count_stems(layout.is_present) - layout.is_present, 3)
    elsewhere = (zone == Zone.INSTRUCTION, layout.is_past, layout.is_command & heard)
    matches = sum((layout.count_stems(part) > part) << bit for bit, part in enumerate(elsewhere))
    span_start = layout.spans.starts[layout.spans.of]
    sentence = layout.sentences.of - layout.sentences.of[span_start]
    line_end = (layout.lines.starts + layout.lines.sizes - 1)[layout.lines.of]
    is_cell = layout.kind[line_end] == Kind.ROW_END
    cells, prose = np.flatnonzero(is_cell), np.flatnonzero(~is_cell)
    entries: list[Entries] = [
        (tokens, rows, 1.0),
        (tokens, at["recurrence"] + 4 * zone + recurs, 1.0),
        (tokens, at["match"] + 8 * zone + matches, 1.0),
        (prose, at["place"] + np.minimum(layout.sentences.place[prose], 11), 1.0),
        (prose, at["sentence"] + np.minimum(sentence[prose], 7), 1.0),
        (cells, at["cell"], layout.lines.place[cells] / 2 - 1.5),
        (cells, at["cell"] + 1, sentence[cells] / 2 - 1.5),
    ]
    if found is not None:
        number, column = np.nonzero(found.features)
        entries.append(
            (found.tokens[number], at["number"] + column, found.features[number, column])
        )
    return entries + (_time_features(layout) if layout.turns.any() else [])


def _time_features(layout: Layout) -> list[Entries]:
    """Return when each memory entry occurred and how often, and tell commands the turn."""
    at, past = FEATURE_ROWS, np.flatnonzero(layout.is_past)
    ages = layout.ages[layout.spans.of[past]]
    token, age = np.nonzero(ages[:, None] >> np.arange(_AGES) & 1)
    oldest = np.minimum(np.log2(ages).astype(np.int64), AGE_BITS)
    first_turn = np.clip(layout.turns[layout.text[past]] - oldest, 0, 7)
    commands = np.flatnonzero(layout.is_command)
    turn = layout.turns[layout.text[commands]]
    return [
        (past[token], at["age"] + age, np.bitwise_count(ages[token] % 2**_AGES) ** -0.5),
        (past, at["age"] + _AGES, ages >> _AGES > 0),
        (past, at["age"] + _AGES + 1, np.log(np.bitwise_count(ages).astype(np.float32))),
        (past, at["first_turn"] + first_turn, 1.0),
        (commands, at["turn"] + np.minimum(turn, 15), 1.0),
        (commands, at["turn"] + 16, np.log1p(turn)),
    ]


def _neighbours(layout: Layout) -> list[Entries]:
    """Return who hears which message of itself and of its neighbours in the line."""
    tokens = np.arange(layout.size)
    right = np.flatnonzero((layout.lines.place > 0) & (layout.spans.place > 0))
    links = [(tokens, tokens), (right, right - 1), (right - 1, right)]
    return [(to, source * IN_LINE + slot, 1.0) for slot, (to, source) in enumerate(links)]


def _pair_vertically(layout: Layout) -> tuple[Ints, Ints]:
    """Return the tokens that have another below them, and those others.

    Two lines have columns if both are rows of a board, or if they have equally many tokens.
    """
    lines = layout.lines
    is_row = layout.kind[lines.starts + lines.sizes - 1] == Kind.ROW_END
    span = layout.spans.of[lines.starts]
    is_aligned = (is_row[1:] & is_row[:-1]) | (lines.sizes[1:] == lines.sizes[:-1])
    line = np.flatnonzero(is_aligned & (span[1:] == span[:-1]))
    pair, upper = expand_ranges(lines.starts[line], np.minimum(*lines.sizes[[line, line + 1]]))
    return upper, upper + lines.sizes[line][pair]


def _groups(
    layout: Layout, heard: Mask, found: numbers.Numbers | None
) -> tuple[list[Entries], list[Entries], list[int]]:
    """Return who speaks in which group, who listens to it, and the number of each kind of group."""
    pool: list[Entries] = []
    spread: list[Entries] = []
    sizes: list[int] = []
    tokens = np.arange(layout.size)
    for units in (layout.clauses, layout.sentences, layout.lines):
        group = sum(sizes) + units.of
        pool.append((group, tokens, (units.sizes**-0.5)[units.of]))
        spread.append((tokens, group, 0.5))
        sizes.append(len(units))
    for speaks in (heard, layout.is_past):
        counts = layout.count_stems(speaks)
        listens = (counts > speaks) & (layout.kind <= Kind.SIGN)
        is_used = np.bincount(layout.stem[listens], minlength=layout.stems) > 0
        group = (sum(sizes) + np.cumsum(is_used) - 1)[layout.stem]
        speakers = np.flatnonzero(speaks & is_used[layout.stem])
        pool.append((group[speakers], speakers, 1 / counts[speakers]))
        spread.append((tokens[listens], group[listens], 1.0))
        sizes.append(int(is_used.sum()))
    if found is None:
        return pool, spread, [*sizes, 0, 0]
    for is_chosen in (found.is_larger, ~found.is_larger):
        listener, speakers = found.pairs[:, is_chosen]
        listeners, group, counts = np.unique(listener, return_inverse=True, return_counts=True)
        pool.append((sum(sizes) + group, speakers, 1 / counts[group]))
        spread.append((listeners, sum(sizes) + np.arange(len(listeners)), 1.0))
        sizes.append(len(listeners))
    return pool, spread, sizes


def _paths(layout: Layout, command: Ints, members: Ints) -> list[Entries]:
    """Return the units at each hop from each command; ``members`` are the tokens of ``command``."""
    is_word = layout.kind == Kind.WORD
    is_start = (is_word & (layout.count_stems(~layout.is_command) > 0))[members]
    if not is_start.any():
        return []
    starts = members[is_start]
    weights = (1 / layout.count_stems(layout.is_command)[starts]).astype(np.float32)
    ranges = np.searchsorted(command[is_start], np.arange(len(layout.commands) + 1))
    offsets = {"clauses": 0, "sentences": len(layout.clauses)}
    offsets["lines"] = offsets["sentences"] + len(layout.sentences)
    searches = [(name, hops, layout.is_present) for name, hops in _HOPS.items()]
    if layout.is_past.any():
        searches += [(name, hops, ~layout.is_command) for name, hops in _MEMORY_HOPS.items()]
    entries: list[Entries] = []
    slot = 0
    for name, hops, among in searches:
        units: Units = getattr(layout, name)
        (owner, hop, unit), strength = _trace(
            layout, units, among & is_word, hops, (layout.stem[starts], weights, ranges)
        )
        entries.append((owner * PATHS + slot + hop, offsets[name] + unit, strength))
        slot += hops
    return entries


def _trace(
    layout: Layout, units: Units, among: Mask, hops: int, starts: tuple[Ints, Floats, Ints]
) -> tuple[Ints, Floats]:
    """Return [3, N] the command, the hop and the last unit of each path, and [N] its weight."""
    pairs, spread = np.empty((2, layout.size), np.int64), np.zeros(layout.stems, np.float32)
    unit, word = pairs[:, : pair_units(units.of, layout.stem, among, spread, pairs)]
    unit_texts, owners = layout.text[units.starts], layout.text[layout.commands]
    most = hops * int(np.bincount(unit_texts)[owners].sum())
    paths, weights, count = np.empty((3, most), np.int64), np.empty(most, np.float32), 0
    if len(unit):
        bounds = np.searchsorted(unit_texts[unit], owners[:, None] + np.arange(2))
        count = trace_paths((unit, word), bounds, starts, spread, hops, (paths, weights))
    return paths[:, :count], weights[:count]
