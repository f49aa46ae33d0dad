"""Admissible commands at little more than the cost of trying the list itself.

A story is surveyed once. The survey searches the states of the walkthrough, then the places and
states that the commands found there lead to, and keeps every sentence that had an effect. It does
not note which of them the walkthrough plays. A list then tries only the sentences kept for the
place and the things in reach; a place or a word that the survey never met is searched with every
template that worked anywhere.

The survey depends on the story alone, so a list depends on the state alone. Both are cached.
"""

import itertools
import json
import logging
import math
import re
import time
import warnings
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from pz_envs.jericho._batches import Names
from pz_envs.jericho._beyond_grammar import DIRECTION, Sentence
from pz_envs.jericho.admissible import (
    DIGITS,
    ROLLS,
    AdmissibleCommands,
    plainness,
)
from pz_envs.jericho.commands import tidy
from pz_envs.jericho.console import READ_CHAR
from pz_envs.jericho.grammar import ALL, HOLE, Surroundings, candidate_names, fill_text

_LOG = logging.getLogger(__name__)
_SIDE_TRIES = 150_000
"""Commands that the survey tries off the walkthrough."""
_PROGRESS_SECONDS = 15.0
_ANY_PARTNER = 2
"""A sentence that worked with so many things in one hole is tried with all that is held."""
_NUMBER = re.compile(r"\d+|four|five|six|seven|eight|nine|ten|eleven|twelve|\w+teen|\w+ty(-\w+)?")
"""Counts of things. Parsers take them for names, but they are no new things."""
_HELD, _SEEN = "held ", "seen "
_TAKE, _DROP = f"take {HOLE}", f"drop {HOLE}"


@dataclass
class _Findings:
    """What a survey found, as JSON data.

    words: the names that it met, and whether each was ever held.
    plain: commands without a thing that worked.
    places: the names in reach at each place that its text does not show, such as parts.
    things: templates of one hole that worked, by ``_thing_key``.
    pairs: a template of two holes that worked, and its things by ``_thing_key``.
    """

    words: dict[str, bool] = field(default_factory=dict)
    plain: list[str] = field(default_factory=list)
    places: dict[str, list[str]] = field(default_factory=dict)
    things: dict[str, list[str]] = field(default_factory=dict)
    pairs: list[list[str]] = field(default_factory=list)


class _Sentences:
    """The findings of a survey, arranged for look-up."""

    def __init__(self, found: _Findings, lister: AdmissibleCommands) -> None:
        self.found = found
        directions = [x.text for x in lister._story.templates if DIRECTION.fullmatch(x.text)]
        self._everywhere = [*directions, f"take {ALL}", f"drop {ALL}", *found.plain]
        self._singles = sorted({_TAKE, *itertools.chain.from_iterable(found.things.values())})
        self._doubles = sorted({text for text, _, _ in found.pairs})
        partners: defaultdict[tuple[str, int, str], list[str]] = defaultdict(list)
        for text, *things in found.pairs:
            for hole in (0, 1):
                partners[text, hole, things[hole]].append(things[1 - hole])
        # By thing: a template, its hole, the things for the other, and whether any held one may do.
        self._pairs: defaultdict[str, list[tuple[str, int, list[str], bool]]] = defaultdict(list)
        for (text, hole, thing), others in partners.items():
            tools = [other for other in others if other.startswith(_HELD)]
            is_receiver = len(tools) >= _ANY_PARTNER and all(
                len(partners[text, 1 - hole, tool]) < len(tools) for tool in tools
            )
            self._pairs[thing].append((text, hole, others, is_receiver))

    def known(self, place: str, held: Mapping[str, bool]) -> Iterator[str]:
        """Yield the commands worth trying at a place, with the names of ``held`` in its text."""
        found = self.found
        yield from self._everywhere
        held = {ALL: False, **dict.fromkeys(found.places.get(place, ()), False), **held}
        names = {_thing_key(name, is_held): name for name, is_held in held.items()}
        tools = [thing for thing in names if thing.startswith(_HELD) and thing in found.things]
        for thing, name in names.items():
            texts = found.things.get(thing, [])
            if _thing_key(name, not held[name]) in found.things and (
                held[name] or found.words.get(name)
            ):
                texts = [*texts, _DROP if held[name] else _TAKE]
            yield from (fill_text(text, (name,)) for text in texts)
            for text, hole, others, is_receiver in self._pairs.get(thing, ()):
                for other in [*others, *tools] if is_receiver else others:
                    if other != thing and other in names:
                        yield fill_text(
                            text, (names[other], name) if hole else (name, names[other])
                        )

    def guessed(self, strangers: Iterable[str], held: Mapping[str, bool]) -> Iterator[str]:
        """Yield every template that worked anywhere, with things that the survey did not meet."""
        for name in strangers:
            yield from (fill_text(text, (name,)) for text in self._singles)
            for other, text in itertools.product(held, self._doubles):
                if other != name and (held[name] or held[other]):
                    yield from (fill_text(text, (name, other)), fill_text(text, (other, name)))


class SurveyCommands(AdmissibleCommands):
    """Lists a state's commands from a survey of the story; see the module.

    The arguments are those of ``AdmissibleCommands``. The timeout does not bound the survey, which
    takes seconds to minutes.
    """

    def __init__(self, frotz: Any, **options: Any) -> None:
        super().__init__(frotz, mode="exact", **options)
        self._engine += " survey"
        self._sentences: _Sentences | None = None

    def survey(self) -> _Sentences:
        """Return the story's survey; the first call reads it from the cache or makes it."""

        def make() -> Names:
            _LOG.info("surveying the commands of story %s; this is done once", self._md5)
            return (json.dumps(vars(_Survey(*self._walk()).run())),)

        if self._sentences is None:
            (text,) = self._cached(f"{self._md5} {self._engine}", make)
            self._sentences = _Sentences(_Findings(**json.loads(text)), self)
        return self._sentences

    def commands(self) -> tuple[str, ...] | None:
        """Return the current state's commands, see ``AdmissibleCommands.commands``."""
        self.survey()
        return super().commands()

    def _search(self, surroundings: Surroundings, deadline: float) -> Names:
        sentences = self.survey()
        place = _place(self, surroundings)
        held = candidate_names(surroundings, self._story.vocabulary)
        tries = [*sentences.known(place, held)]
        unmet = {x for x in held if x not in sentences.found.words and not _NUMBER.fullmatch(x)}
        new_place = place not in sentences.found.places
        if new_place or unmet:
            real, _ = self._things(surroundings, deadline)
            strangers = [name for name in real if name in unmet or (new_place and not real[name])]
            tries += sentences.guessed(strangers, real)
        outcomes = dict(self._outcomes([*dict.fromkeys(tries)], deadline))
        commands = self._plainest(outcomes)
        listed = self._listed(commands, self._lights(surroundings), deadline)
        return tuple(sorted([*listed, *self._lucky(outcomes, listed, deadline)], key=plainness))

    def _walk(self) -> tuple[AdmissibleCommands, list[tuple[Any, str]]]:
        """Play the walkthrough on a new engine and return it with each state and its command."""
        old = self._frotz
        with warnings.catch_warnings(action="ignore"):
            frotz = type(old)(old.story_file.decode(), seed=old.bindings["seed"])
        frotz._bindings, frotz.act_gen = old.bindings, old.act_gen
        walker = AdmissibleCommands(frotz, story_md5=self._md5, mode="exact")
        states = []
        for command in (old.bindings.get("walkthrough") or "look").split("/"):
            if frotz.frotz_lib.get_opcode() != READ_CHAR:
                states.append((frotz.get_state(), tidy(command)))
            frotz.step(tidy(command))
            if frotz.game_over() or frotz.victory():
                break
        return walker, states

    def _key(self, surroundings: Surroundings) -> str:
        return f"{super()._key(surroundings)} {ROLLS}"


class _Survey:
    """A survey in progress.

    A state is searched only with the things that are new in it or that the command at hand names.

    Args:
        lister: on an engine of its own.
        walkthrough: its states, each with the command that is played there.
    """

    def __init__(self, lister: AdmissibleCommands, walkthrough: list[tuple[Any, str]]) -> None:
        self._lister = lister
        self._walkthrough = deque(walkthrough)
        self._side_trips: deque[tuple[Any, str]] = deque()
        self._side_tries = 0
        self._met: set[tuple[str, bool, str, str]] = set()
        self._exits: set[tuple[str, str]] = set()
        self._found = _Findings()
        self._sentences: _Sentences | None = None

    def run(self) -> _Findings:
        """Search all states and return the findings."""
        frotz, probe = self._lister._frotz, self._lister._probe
        logged = time.monotonic()
        while self._walkthrough or (self._side_trips and self._side_tries < _SIDE_TRIES):
            if time.monotonic() - logged > _PROGRESS_SECONDS:
                logged = time.monotonic()
                _LOG.warning(
                    "surveying commands, once for this story: %d states of the walkthrough are "
                    "left, and %d %% of the side trips",
                    len(self._walkthrough),
                    100 - 100 * self._side_tries // _SIDE_TRIES,
                )
            aside = not self._walkthrough
            state, command = (self._walkthrough or self._side_trips).popleft()
            frotz.set_state(state)
            if aside:
                with probe.remembered():
                    probe.run(command)
                    state, playing = frotz.get_state(), self._lister._reads_a_line()
                if not playing:
                    continue
                frotz.set_state(state)
            with probe.remembered():
                tries = self._search(state, command.lower(), aside)
            self._side_tries += tries if aside else 0
        return self._found

    def _search(self, state: Any, command: str, aside: bool) -> int:
        """Search the present state; return how many commands were tried.

        Args:
            state: the present state.
            command: what the walkthrough plays next, or what led here from it.
            aside: whether this state is off the walkthrough.
        """
        lister, found = self._lister, self._found
        surroundings = lister._surroundings()
        place = _place(lister, surroundings)
        if aside and place in found.places and DIRECTION.fullmatch(command):
            return 1
        held, descriptions = lister._things(surroundings, math.inf)
        shown = candidate_names(surroundings, lister._story.vocabulary)
        fresh = self._fresh(place, held, descriptions, command)
        if place not in found.places or (not aside and len(command) > 2):
            fresh |= {"", ALL}  # the empty name stands for commands without a thing
        parts = found.places.setdefault(place, [])
        parts += [name for name in held if name not in shown and name not in parts]
        for name in shown:
            found.words[name] = found.words.get(name, False) or shown[name]

        self._sentences = self._sentences or _Sentences(found, lister)
        kept = sorted({*self._sentences.known(place, shown)}, key=plainness, reverse=True)
        covered = {outcome.effect: each for each, outcome in lister._outcomes(kept, math.inf)}
        templates = lister._story.templates
        carrying = [item for item in templates if item.text in (_TAKE, _DROP)]
        sentences: dict[bytes, Sentence] = {}
        tries = len(shown) + len(kept)
        # Taking and dropping come last and with all things: odd sentences often do no more.
        for some, only in ((templates, fresh), (carrying, None)):
            sentences |= lister._effects(some, held, math.inf, only=only)
            tries += lister._tries
        others = lister._beyond(surroundings, held, descriptions, [*covered.values()])
        sentences |= lister._other_effects(sentences, others, math.inf)

        idle = lister._probe.attempt(["look"])[0].effect
        for effect, (text, names) in sentences.items():
            filled = fill_text(text, names)
            if DIRECTION.fullmatch(filled):
                is_news = (place, filled) not in self._exits
                self._exits.add((place, filled))
            elif (names and effect == idle) or (
                effect in covered and plainness(covered[effect])[:2] <= plainness(filled)[:2]
            ):
                continue
            else:
                is_news = self._keep(place, (text, names), shown)
            if is_news and text != _DROP and len(names) < 2:
                self._side_trips.append((state, filled))
        return tries

    def _fresh(
        self, place: str, held: Mapping[str, bool], descriptions: Mapping[str, str], command: str
    ) -> set[str]:
        """Return the things that were not met as they are now, and those that a command names."""
        vocabulary = self._lister._story.vocabulary
        words = [word for word, _ in vocabulary.words(command.partition(" ")[2])]
        named = {self._lister._examine(word, math.inf) for word in words}
        fresh = set()
        for name, description in descriptions.items():
            sight = (name, held[name], description.translate(DIGITS), "" if held[name] else place)
            if sight not in self._met or description in named or name in words:
                fresh.add(name)
            self._met.add(sight)
        return fresh

    def _keep(self, place: str, sentence: Sentence, shown: Mapping[str, bool]) -> bool:
        """Record that a sentence worked; return whether that is news."""
        found, (text, names) = self._found, sentence
        parts = found.places[place]
        parts += [name for name in names if name not in shown and name not in (*parts, ALL)]
        things = [_thing_key(name, shown.get(name, False)) for name in names]
        kept: list[Any] = found.pairs if things else found.plain
        if len(things) == 1:
            kept = found.things.setdefault(things[0], [])
        item = [text, *things] if len(things) == 2 else text
        if item in kept:
            return False
        kept.append(item)
        self._sentences = None
        return True


def _thing_key(name: str, held: bool) -> str:
    return (_HELD if held else _SEEN) + name


def _place(lister: AdmissibleCommands, surroundings: Surroundings) -> str:
    """Return a key of where the player is: the holder in the object tree, and the title."""
    title = surroundings.look.strip().partition("\n")[0]
    return f"{lister._place(lister.objects())} {title.translate(DIGITS)[:40]}"
