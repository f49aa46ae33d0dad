"""The reader: a small message-passing network over the tokens of a text (see ``encoding.py``)."""

from typing import NamedTuple

import torch
from torch import Tensor, nn
from torch.nn import functional

from pz_agents.planner.reader.board import PATTERNS, Board
from pz_agents.planner.reader.encoding import (
    FEATURE_ROWS,
    FEATURES,
    GROUPS,
    IN_LINE,
    NEIGHBOURS,
    PATHS,
    Batch,
)
from pz_agents.planner.reader.sparse import Sparse, group_maxima, layer_norm, sum_products

_SUM_SCALE = 4.0
"""Scales the sums of patterns, and so their learning rate: the patterns that decide are rare."""


class Reading(NamedTuple):
    """Features of tokens [T, D], and of commands in their states [C, 2 D]."""

    tokens: Tensor
    commands: Tensor


class Layer(nn.Module):
    """One round of messages, with one matrix for each relation."""

    def __init__(self, width: int) -> None:
        super().__init__()
        bound = width**-0.5
        self.near = nn.Parameter(torch.empty(NEIGHBOURS * width, width).uniform_(-bound, bound) / 2)
        self.groups = nn.Parameter(
            torch.empty(GROUPS + 2, width, width).uniform_(-bound, bound) / 2
        )
        self.bias = nn.Parameter(torch.zeros(width))

    def forward(self, tokens: Tensor, batch: Batch) -> Tensor:
        """Return the next features [T, D] of the tokens."""
        width, texts = tokens.shape[1], batch.layout.texts
        said = layer_norm(tokens)
        in_line, above, below = torch.split(self.near, [IN_LINE * width, width, width])
        near = functional.linear(said, in_line).view(-1, width)
        wholes = group_maxima(said, batch.wholes, 2 * texts)
        groups = [*torch.split(batch.pool @ said, batch.group_sizes), *torch.split(wholes, texts)]
        matrices = [*self.groups.unbind()]
        matrices[GROUPS:GROUPS] = above.T, below.T
        messages = [
            group @ matrix for group, matrix in zip(groups, matrices, strict=True) if len(group)
        ]
        heard = sum_products([batch.near, batch.spread], [near, torch.cat(messages)])
        return tokens + heard.add_(self.bias).relu_()


class BoardWeights(nn.Module):
    """The weights for the features of ``board.py``, which a reader may be given as ``board``."""

    def __init__(self, width: int) -> None:
        super().__init__()
        self.runs = nn.Parameter(0.3 * torch.randn(PATTERNS, width))
        self.is_named = nn.Parameter(torch.randn(1, width))
        self.cells = nn.Linear(width, 2 * width)
        self.in_board = nn.Parameter(torch.zeros(PATTERNS, 2 * width))
        self.in_column = nn.Parameter(torch.zeros(PATTERNS, 2 * width))

    def read_commands(self, board: Board, tokens: Tensor, owners: Tensor) -> Tensor:
        """Return [C, 2 D]: what the board and its own column tell each command."""
        whole = board.cells @ (board.runs @ self.in_board)
        cells: Tensor = self.cells(tokens).relu() / 4 + _SUM_SCALE * (board.runs @ self.in_column)
        return (board.columns @ cells).add(whole.index_select(0, owners), alpha=_SUM_SCALE)


class Reader(nn.Module):
    """Reads states with their commands.

    Args:
        word_scale: the standard deviation of the first word embeddings.
        conditioned: each state has one command, which all its tokens are told.
    """

    def __init__(
        self, width: int, layers: int, *, word_scale: float, conditioned: bool = False
    ) -> None:
        super().__init__()
        table = torch.randn(FEATURES, width)
        table[: FEATURE_ROWS["recurrence"]] *= word_scale
        table[FEATURE_ROWS["recurrence"] : FEATURE_ROWS["place"]] *= 0.3
        table[FEATURE_ROWS["place"] : FEATURE_ROWS["age"]] *= 0.05
        table[FEATURE_ROWS["age"] :] *= 0.2
        self.embeddings = nn.Parameter(table)
        self.condition = nn.Linear(width, width) if conditioned else None
        self.layers = nn.ModuleList(Layer(width) for _ in range(layers))
        self.command = nn.Linear(width, 2 * width)
        self.whole = nn.Linear(2 * width, 2 * width, bias=False)
        self.paths = nn.Linear(PATHS * width, 2 * width, bias=False)
        self.board: BoardWeights | None = None

    def forward(self, batch: Batch) -> Reading:
        """Return the features of the batch's tokens and commands."""
        layout, tokens = batch.layout, batch.features @ self.embeddings
        board, weights = batch.board, self.board
        if board and weights:
            tokens = tokens + board.runs @ weights.runs
            if self.condition is not None:
                named = Sparse.join([(board.columns.columns, 0, 1.0)], layout.size)
                tokens = tokens + named @ weights.is_named
        if self.condition is not None:
            told = self.condition(batch.commands @ tokens)
            tokens = tokens + told.index_select(0, torch.from_numpy(layout.text))
        for layer in self.layers:
            tokens = layer(tokens, batch)
        tokens = layer_norm(tokens)
        wholes = torch.split(group_maxima(tokens, batch.wholes, 2 * layout.texts), layout.texts)
        owners = torch.from_numpy(batch.owners)
        states = self.whole(torch.cat(wholes, 1)).index_select(0, owners)
        commands = self.command(batch.commands @ tokens) + states
        if len(batch.paths.rows):
            reached = batch.paths @ (batch.pool @ tokens)
            commands = commands + self.paths(reached.view(len(commands), -1))
        if board and weights:
            commands = commands + weights.read_commands(board, tokens, owners)
        return Reading(tokens, commands)
