"""What a run has learned of a game's places and commands from the turns that it played."""

from collections import defaultdict

from pz_agents.go_explore.novelty import WAYS_BACK, Novelty, gets_rid, kinds_of
from pz_agents.go_explore.places import Outcomes, Place
from pz_agents.go_explore.states import News, State, is_dark
from pz_agents.go_explore.visits import Visit


class Experience:
    """The map of a game, what each command has done, and which are still untried.

    Args:
        prior_power, undo_weight: see ``Novelty``.
    """

    def __init__(self, prior_power: float, undo_weight: float = 1.0) -> None:
        self.places: dict[str, Place] = {}
        self.novelty = Novelty(prior_power, undo_weight)
        self._news = News()
        self._tried_beside: dict[str, set[str]] = defaultdict(set)

    def outcomes(self, state: State, command: str) -> Outcomes:
        """Return what a command of a recorded state has done in its place."""
        return self.places[state.place].outcomes[command]

    def is_untried(self, state: State, command: str) -> bool:
        """Return whether a command is untried in its place.

        One without an object may act on what lies about, so it is also untried beside a new thing.
        """
        outcomes = self.outcomes(state, command)
        if outcomes.tries and " " not in command and not outcomes.target:
            return not self._tried_beside[command].issuperset(state.lying)
        return not outcomes.tries

    def untried_novelty(self, state: State, command: str) -> float:
        """Return the chance that a command finds something new; 0 if it was tried."""
        is_untried = self.is_untried(state, command)
        return self.novelty(self.outcomes(state, command)) if is_untried else 0.0

    def state_novelty(self, state: State) -> float:
        """Return the expected number of finds among a state's untried commands."""
        return sum(share * self.untried_novelty(state, c) for c, share in state.shares.items())

    def add(self, visit: Visit) -> None:
        """Record what led to a visit, and what it admits."""
        state = visit.state
        is_news = not visit.ending and self._news.read(state)
        if visit.before is not None:
            self._count(visit, visit.before.state, is_news=is_news)
        if visit.ending:
            return
        place = self.places.setdefault(state.place, Place())
        for command in state.commands:
            if command not in place.outcomes:
                place.outcomes[command] = self._describe(place, state, command)
            place.outcomes[command].on_entry += visit.episode not in place.episodes
        back = place.outcomes.get(WAYS_BACK.get(visit.command, ""))
        if back and not back.tries and visit.before and visit.before.state.place != state.place:
            back.undoes = True
        place.episodes.add(visit.episode)
        place.brought |= state.held

    def _describe(self, place: Place, state: State, command: str) -> Outcomes:
        """Return the record of a command that a place admits for the first time."""
        kinds = kinds_of(command, state, self._news.things)
        return Outcomes(
            place, kinds, undoes=gets_rid(command), is_unlisted=command in state.unlisted
        )

    def _count(self, visit: Visit, origin: State, *, is_news: bool) -> None:
        state, command = visit.state, visit.command
        outcomes, died = self.outcomes(origin, command), visit.ending == "death"
        moved = state.place != origin.place and not visit.ending
        if not outcomes.tries:
            # What breaks or throws away a thing shows new words too, but leads nowhere.
            is_find = is_news and (moved or state.held >= origin.held)
            gave_light = moved and is_dark(origin.place) and not is_dark(state.place)
            found = bool(visit.reward) or is_find or gave_light
            self.novelty.count(outcomes, found=found, died=died)
        if " " not in command:
            self._tried_beside[command].update(origin.lying)
        outcomes.place.turns += 1
        outcomes.place.deaths += died
        outcomes.episodes.add(visit.episode)
        outcomes.tries += 1
        outcomes.rewards += bool(visit.reward)
        outcomes.losses += state.score < origin.score
        outcomes.deaths += died
        outcomes.openings += visit.is_gain
        outcomes.takings += visit.is_gain and state.held != origin.held
        outcomes.idles += state == origin and not died
        if moved:
            self._add_exit(outcomes, command, state.place)

    def _add_exit(self, outcomes: Outcomes, command: str, target: str) -> None:
        outcomes.strays += outcomes.target not in ("", target)
        outcomes.target = target
        outcomes.place.exits[command] = outcomes
