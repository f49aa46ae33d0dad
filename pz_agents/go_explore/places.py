"""What is known of a place, and of each command there."""

from dataclasses import dataclass, field

_DOUBT = 0.3
"""Pseudo-count of harmless tries: a death may be bad luck, or due to a missing tool."""
_MOST_RISK = 0.99


@dataclass(slots=True, eq=False)
class Place:
    """What episodes have met in a place.

    outcomes: by every command that was ever admitted here.
    exits: those of them that have led to another place.
    brought: the things that were ever held here.
    episodes, turns, deaths: how many came here, were played here, and died here.
    """

    outcomes: dict[str, Outcomes] = field(default_factory=dict)
    exits: dict[str, Outcomes] = field(default_factory=dict)
    brought: set[str] = field(default_factory=set)
    episodes: set[int] = field(default_factory=set)
    turns: int = 0
    deaths: int = 0

    def sure_exits(self) -> dict[str, str]:
        """Return the commands that are usually admitted and lead safely to one place, with it."""
        return {
            command: outcomes.target
            for command, outcomes in self.exits.items()
            if outcomes.presence > 0.5 and outcomes.strays + outcomes.deaths < 0.1 * outcomes.tries
        }


@dataclass(slots=True, eq=False)
class Outcomes:
    """What a command has done in a place.

    kinds: the groups of commands that it belongs to, widest first.
    advice: its probability under the language model, relative to uniform; None if not asked.
    undoes: it gets rid of a thing or closes it, or is the opposite of a move that led here.
    offers: it gives a treasure to someone, or puts it into something that stays here.
    is_unlisted: a full search has found it, and the game's list had left it out.
    on_entry: episodes in which it was admitted when they first came here.
    episodes: those that played it. tries: how often they did.
    rewards, losses, deaths: tries that earned a reward, lost points, and killed.
    failures: returns that lost their path at it, alive.
    openings, takings: tries that opened something and lost no thing, and that got a new thing.
    idles: tries that left the state as it was, and the player alive.
    target: the other place that it last led to. strays: how often that changed.
    """

    place: Place
    kinds: tuple[str, ...]
    advice: float | None = None
    undoes: bool = False
    offers: bool = False
    is_unlisted: bool = False
    on_entry: int = 0
    episodes: set[int] = field(default_factory=set)
    tries: int = 0
    rewards: int = 0
    losses: int = 0
    deaths: int = 0
    failures: int = 0
    openings: int = 0
    takings: int = 0
    idles: int = 0
    target: str = ""
    strays: int = 0

    @property
    def presence(self) -> float:
        """How often it is admitted when an episode first comes to its place."""
        return self.on_entry / len(self.place.episodes)

    @property
    def safety(self) -> float:
        """A factor that is 1 if it never killed or lost points, and near 0 if it always did."""
        return 1 - max(self.deaths, self.losses) / (self.tries + _DOUBT)

    @property
    def risk(self) -> float:
        """The chance that it kills or ends a return; with few tries, the place's death rate."""
        prior = self.place.deaths / (self.place.turns + 1)
        return min((self.deaths + self.failures + prior) / (self.tries + 1), _MOST_RISK)
