"""What the scheduler asks of a device. Logits never leave a runner."""

from collections.abc import Sequence
from typing import NamedTuple, Protocol, Self

import numpy as np
from numpy.typing import NDArray
from torch import Tensor

from pz_agents.models.network.reply_trees import Integers
from pz_agents.models.sampler.forest import Forest
from pz_agents.models.sampler.pages import Text
from pz_agents.models.sampler.replies import Reply
from pz_agents.types import Ids, LogProbs


class Tables(NamedTuple):
    """The ``pages`` of R texts in turn, where each text ``starts``, and their ``lengths``."""

    pages: Ids
    starts: Integers
    lengths: Integers

    @classmethod
    def of(cls, texts: Sequence[Text]) -> Self:
        """Return the tables of ``texts``."""
        counts = np.array([len(text.pages) for text in texts])
        pages = np.concatenate([text.pages for text in texts])
        return cls(pages, counts.cumsum() - counts, np.array([len(text.ids) for text in texts]))


class Pass(NamedTuple):
    """T new tokens of several texts, without padding. A token sees only earlier ones of the pass.

    ids, positions: [T]. starts: [T] where in ``pages`` each token's text begins.
    wanted: [T] True where the states are returned.
    """

    ids: Ids
    positions: Integers
    starts: Integers
    pages: Ids
    wanted: NDArray[np.bool_]

    @classmethod
    def of(cls, texts: Sequence[Text], additions: Sequence[Ids], wanted: Sequence[bool]) -> Self:
        """Return the pass over ``additions``, with which ``texts`` end; ``wanted`` of each end."""
        tables, sizes = Tables.of(texts), np.array([*map(len, additions)])
        ends = sizes.cumsum()
        positions = np.arange(ends[-1]) + np.repeat(tables.lengths - ends, sizes)
        is_wanted = np.zeros(len(positions), np.bool_)
        is_wanted[ends - 1] = wanted
        starts = np.repeat(tables.starts, sizes)
        return cls(np.concatenate(additions), positions, starts, tables.pages, is_wanted)


class States(NamedTuple):
    """What a runner has computed at W tokens.

    final: [W, H] the input of its head. layers: [W, n, H] the last n layers of ``HiddenStates``:
        all three at the nodes of a forest, and at least one elsewhere. Empty unless asked for.
    """

    final: Tensor
    layers: NDArray[np.float32]


NO_LAYERS = np.empty(0, np.float32)


class Drawn(NamedTuple):
    """The ``tokens`` that each of R replies has drawn, and their ``log_probs``."""

    tokens: list[list[int]]
    log_probs: list[list[float]]


class Decoder(Protocol):
    """Samples several tokens of each reply before the scheduler sees them."""

    most_steps: int

    def decode(self, texts: Sequence[Text], replies: Sequence[Reply], steps: int) -> Drawn:
        """Read each reply's one unread token and draw the next, ``steps`` times.

        ``texts`` have pages for these tokens. A reply with a constraint, top-k or top-p takes one
        step at a time.
        """


class Runner(Protocol):
    """Computes a network's passes over a paged KV cache.

    Attributes:
        page_tokens: positions in a page.
        page_bytes: the memory of a page.
        most_rows: replies that are sampled together.
        most_nodes: tokens of the candidates that are scored together, unless one list has more.
        decoder: its faster way to decode, if it has one.
    """

    page_tokens: int
    page_bytes: int
    most_rows: int
    most_nodes: int
    decoder: Decoder | None

    def allocate(self, pages: int) -> None:
        """Have so many pages, and keep what they hold; 0 frees them."""

    def copy_pages(self, copies: Sequence[tuple[int, int]]) -> None:
        """Copy each source page to its target."""

    def read(self, batch: Pass, *, layers: bool) -> States:
        """Store the keys and values of a pass; return the states of the wanted tokens."""

    def read_forest(self, texts: Sequence[Text], forest: Forest, *, layers: bool) -> States:
        """Return the states of all nodes, at least one, behind ``texts``; no page changes."""

    def sample(self, states: Tensor, sources: Sequence[int], replies: Sequence[Reply]) -> Drawn:
        """Draw one token of each reply, after its row ``sources`` of ``states``."""

    def pick(self, states: Tensor, sources: Integers, targets: Integers) -> LogProbs:
        """Return the log-probs [E] of ``targets``, each after its row ``sources`` of ``states``."""
