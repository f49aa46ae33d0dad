"""A reply while it is sampled. Its stops, its choices and its grammar are decided here alone."""

from collections.abc import Sequence, Set
from dataclasses import dataclass, field

from pz_agents.models._choices import Constraint
from pz_agents.models.protocol import GenerateRequest
from pz_agents.models.sampler.pages import EMPTY, NO_IDS, Text
from pz_agents.models.stop_texts import StopRule
from pz_agents.types import Finish, Ids


@dataclass(slots=True, eq=False)
class Reply:
    """The tokens that were sampled for a request so far, and their log-probs.

    ends: the ids that end it. stop: its stop texts, if it has any.
    allowed: the ids that its ``constraint`` allows next; empty: all.
    finish: why it has ended; None while it goes on.
    text: what the scheduler has read of prompt and reply. unread: the ids that follow.
    """

    request: GenerateRequest
    ends: Set[int] = frozenset()
    stop: StopRule | None = None
    constraint: Constraint | None = None
    allowed: Ids = field(default_factory=lambda: NO_IDS)
    tokens: list[int] = field(default_factory=list)
    log_probs: list[float] = field(default_factory=list)
    finish: Finish | None = None
    text: Text = EMPTY
    unread: Ids = field(default_factory=lambda: NO_IDS)

    def __post_init__(self) -> None:
        if self.constraint:
            self.allowed = self.constraint(())

    @property
    def seed(self) -> int:
        """The request's seed as a signed 64-bit integer."""
        return (int(self.request.seed) + 2**63) % 2**64 - 2**63

    @property
    def room(self) -> int:
        """How many more tokens it may have."""
        return self.request.max_new_tokens - len(self.tokens)

    @property
    def is_truncated(self) -> bool:
        """Whether top-k or top-p leaves tokens out of its draws."""
        return bool(self.request.top_k) or self.request.top_p < 1

    def extend(self, tokens: Sequence[int], log_probs: Sequence[float]) -> None:
        """Append sampled tokens, up to the one that ends the reply."""
        for token, log_prob in zip(tokens, log_probs, strict=True):
            self.tokens.append(token)
            self.log_probs.append(log_prob)
            if token in self.ends or (self.stop and self.stop.ends(self.tokens)):
                self.finish = "stop"
                return
        if self.room <= 0:
            self.finish = "length"
        elif self.constraint:
            self.allowed = self.constraint(self.tokens)

    def append_forced(self) -> None:
        """Append the tokens that the constraint leaves no doubt about; they need no draw."""
        while not self.finish and len(self.allowed) == 1:
            self.extend([int(self.allowed[0])], [0.0])
