"""Self-imitation: which episodes are imitated, and with which command in each turn.

The policy head, the learned prior and a taught language model all take their targets from
``SelfImitation``.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import accumulate

import numpy as np

from pz_agents.acting.returns import BestReturns
from pz_agents.planner.replay import Episode

RECENT_EPISODES = 256
"""The episodes that set the bar."""

_BEST_QUANTILE = 0.75


class SelfImitation:
    """Selects the targets of self-imitation by what recent episodes show.

    Args:
        episodes: the newest is last.
        remembers: whether the game needs memory. Only then can a command be informative.
        returns: ``measure_merit`` of the recent episodes, for a caller that keeps no replay.
        only_wins: whether the best episodes are the won ones, whatever their returns.
        above_mean: whether all episodes above the mean count, in place of the best quarter. Where
            luck decides, that quarter can be all guesses, which saved the cost of finding out.
    """

    def __init__(
        self,
        episodes: Sequence[Episode],
        *,
        remembers: bool,
        returns: Sequence[float] = (),
        only_wins: bool = False,
        above_mean: bool = False,
    ) -> None:
        recent = episodes[-RECENT_EPISODES:]
        merits = returns or [*map(measure_merit, recent)]
        self._threshold = find_imitation_bar(merits, 0.0 if above_mean else _BEST_QUANTILE)
        self._informative = find_informative(recent) if remembers else set()
        self._remembers, self._only_wins = remembers, only_wins

    def select_targets(self, episode: Episode) -> dict[int, str]:
        """Return the command to imitate by turn; nothing unless the episode is one of the best."""
        is_best = episode.won if self._only_wins else measure_merit(episode) >= self._threshold
        if not is_best:
            return {}
        return find_lessons(episode, self._informative, remembers=self._remembers)


def do_wins_pay(episodes: Iterable[Episode]) -> bool:
    """Return whether the rewards of these episodes favour wins, or do not tell yet."""
    best = BestReturns()
    for episode in episodes:
        best.add(episode.rewards, won=episode.won)
    return best.wins_pay


def measure_merit(episode: Episode) -> float:
    """Return an episode's return; unless it was won, without what it lost after its peak."""
    return episode.highs[-1] if episode.highs[-1] and not episode.won else sum(episode.rewards)


def find_imitation_bar(merits: Sequence[float], quantile: float = _BEST_QUANTILE) -> float:
    """Return the higher of the recent merits' ``quantile`` and mean; the newest is last."""
    merits = merits[-RECENT_EPISODES:]
    return max(float(np.quantile(merits, quantile)), float(np.mean(merits))) - 1e-6


def find_informative(episodes: Iterable[Episode]) -> set[str]:
    """Return the commands that leave the list as it is, and whose answer differs between episodes.

    Reading a note is one. A command that always gets the same complaint is not.
    """
    answers: dict[str, Counter[object]] = {}
    for episode in episodes:
        for turn in _find_answers(episode):
            answer = tuple(episode.new_sentences[turn])
            answers.setdefault(episode.commands[turn], Counter())[answer] += 1
    return {name for name, seen in answers.items() if max(seen.values()) <= 0.6 * seen.total()}


def find_lessons(
    episode: Episode, informative: Collection[str] = (), *, remembers: bool = True
) -> dict[int, str]:
    """Return the command to imitate in each turn on the way to an episode's highest return.

    A loop leads back to the same situation without progress, and without a new answer to one of the
    ``informative`` commands. It is left out, and its first turn gets the command that ended it. A
    situation is an observation. With memory, where observations hold the game's last answer, a list
    of commands that changes tells it better.

    With memory, detours are relabelled too. A detour gains nothing and only adds to a list that had
    the next lesson's command already.
    """
    end = len(episode.commands) if episode.won else episode.highs.index(episode.highs[-1])
    lists = [*map(frozenset, episode.lists[: end + 1])]
    situations = lists if remembers and len(set(lists[:end])) > 1 else episode.observations
    answered = _find_answers(episode) if informative else ()
    told = {turn for turn in answered if episode.commands[turn] in informative}
    answers = accumulate((turn in told for turn in range(end)), initial=0)
    keys = list(zip(situations[:end], episode.highs, answers, strict=False))
    last_visit = {key: turn for turn, key in enumerate(keys)}
    visits, turn = [], 0
    while turn < end:
        visits.append((turn, last_visit[keys[turn]]))
        turn = visits[-1][1] + 1
    lessons: dict[int, str] = {}
    best = None
    for first, last in reversed(visits):
        before, after, command = lists[last], lists[last + 1], episode.commands[last]
        only_adds = remembers and before != after and before - after <= {command}
        if best is None or episode.rewards[last] > 0 or best not in before or not only_adds:
            best = command
        lessons |= {turn: best for turn in (last, first) if best in lists[turn]}
    return lessons


def _find_answers(episode: Episode) -> Iterator[int]:
    """Yield the turns that showed new text, and left the list of commands as it was."""
    for turn, new in enumerate(episode.new_sentences):
        if new and set(episode.lists[turn]) == set(episode.lists[turn + 1]):
            yield turn
