"""Admissible commands for a search: only what is new in the episode is looked into."""

import functools
import itertools
import json
import math
import random
import re
import time
import zlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from pz_envs.jericho import _beyond_grammar as beyond
from pz_envs.jericho._batches import BATCH, Names
from pz_envs.jericho.admissible import (
    DIGITS,
    AdmissibleCommands,
    OutOfTime,
    plainness,
)
from pz_envs.jericho.commands import asks_for_help, refusal, was_refused
from pz_envs.jericho.grammar import ALL, HOLE, Surroundings, by_own_nouns, fill_text, things

_BY_CHANCE = 16
"""Commands that a search of ``QuickCommands`` tries without a reason."""
_MOST_PAIRS = 512
"""Likely sentences of two things that one search tries."""
_MOST_UNLIKELY = 256
"""Other sentences of two things that it tries; the remaining pairs wait for the next search."""
_COMMON = re.compile(
    r"(north|south)?(east|west)?|[ns]?[ew]?|up|down|u|d|in|out|enter|exit|wait|z|yes|no|\d"
    r"|(take|get|open|push|pull|enter) OBJ"
    r"|(open|unlock|hit|kill|attack|cut) OBJ with OBJ|(give|tie) OBJ to OBJ|put OBJ in OBJ"
)
"""Templates that it tries without having seen them work, on what is not held."""
_REPEATED = ("dig", "hit", "kill", "attack", "stab")
"""Verbs that it gives several times in a row, since the first time may show nothing."""
_AGAIN = 24
"""It tries every template with a place, a thing or a pair at one in so many meetings."""
_FAMILIAR_TOOL, _FAMILIAR = 3, 10
"""At these meetings it tries every use of a held thing on another, and every sentence with both."""
_FAMILIAR_PLACE = 5
"""From this search at a place on, a change there has every template tried on what is not held."""
_MOST_TOPICS, _MOST_CLUES = 150, 20
"""Nouns that it asks a person about in one search, and words or numbers that it enters."""
_GUESS = re.compile(r"\A\([^)]*\)\s*")
"""How a parser says which thing it has taken a word to mean."""
_NO_PERSON = re.compile(rb"(?i)animate|(?:talk|speak)(?:ing)? (?:to|with)|can't see|don't know")
"""What parsers say when a thing is addressed."""


class QuickCommands(AdmissibleCommands):
    """Lists the commands of an episode's states, reusing what its earlier lists found.

    Every template is tried once at each place and on each thing. Later it tries what has worked,
    what got an unusual answer, and a few commands by chance. A sentence of two things is tried with
    all that is held only where the game does not give its usual answer to the first. A place is
    searched more widely again when a thing is new there or has changed. A list is reused while
    ``look``, ``inventory`` and the things around are the same, and searched again ever more seldom.
    So an effect may be missed, but not for ever.

    At a place that is met often it looks further: at questions, orders, and the words and numbers
    that the episode has read.

    A list depends on those before it, since the last ``forget``. The arguments are those of
    ``AdmissibleCommands``, without a cache.
    """

    def __init__(self, frotz: Any, **options: Any) -> None:
        super().__init__(frotz, mode="quick", **options)
        texts = [(len(item.many), item.text) for item in self._story.templates]
        self._by_holes = [[text for holes, text in texts if holes == count] for count in range(3)]
        self._by_holes[0] += [f"drop {ALL}", *"123"]  # digits are choices in a conversation
        self._common = [[*filter(_COMMON.fullmatch, texts)] for texts in self._by_holes]
        self.forget()

    def forget(self) -> None:
        """Forget all that was found, as an episode begins."""
        self._found = _Findings()

    def memory(self) -> bytes:
        """Return all that was found, for ``recall`` in any process."""
        return json.dumps(vars(self._found)).encode()

    def recall(self, memory: bytes) -> None:
        """Know what ``memory`` knew."""
        self._found = _Findings(**json.loads(memory))
        # An earlier release may have listed what is refused now.
        known = {command for commands in self._found.lists.values() for command in commands}
        refused = {each for each in known if refusal(each, self._story.refused) is not None}
        for key, commands in self._found.lists.items() if refused else ():
            self._found.lists[key] = [command for command in commands if command not in refused]

    def _key(self, surroundings: Surroundings) -> str:
        # All dark places look the same, and so does a box that is open.
        here, carried = self._probe.around(self._frotz.player_obj_num)
        objects = self.objects()
        attributes = objects[1, here + carried].astype("<u4")
        seen = self._seen(surroundings).encode() + attributes.tobytes()
        return f"{self._place(objects)} {zlib.crc32(seen)}"

    def _cached(self, key: str, search: Callable[[], Names]) -> Names:
        times = self._found.count(key)
        if key not in self._found.lists or math.isqrt(times) ** 2 == times:
            self._found.lists[key] = search()
        return tuple(self._found.lists[key])

    def _search(self, surroundings: Surroundings, deadline: float) -> Names:
        found, place = self._found, self._place(self.objects())
        chance = random.Random(found.count("searches"))
        self._probe.roll(chance.getrandbits(30))  # a blow that misses now may hit the next time
        if self._probe.attempt(["look"])[0].reply is None:
            return ()  # with this luck the story never ends its turn
        held, replies = self._examine_all(surroundings, place, deadline)
        looks = {name: _look_key(name, reply) for name, reply in replies.items()}
        anew = self._has_changed(place) or found.counts[self._key(surroundings)] > 1
        is_familiar = found.count(f"searches at {place}") >= _FAMILIAR_PLACE
        tries: list[tuple[str, Names]] = []
        for names in [(), *zip(held)]:
            is_held = any(held[name] for name in names)
            texts = [*([] if is_held else self._common[len(names)]), *found.working(names)]
            texts += [text for name in names for text in self._unusual(name, looks[name])]
            thing = [(looks[name], held[name]) for name in names]
            is_stale = anew and not is_held and (is_familiar or not names)
            if found.is_due(f"{thing or place}") or is_stale:
                texts = self._by_holes[len(names)]
            tries += [(text, names) for text in texts]
        tries += self._new_spells(replies, looks)
        tries += beyond.keys([surroundings.look, *replies.values()])
        tries += [(text, ()) for text in self._further(surroundings, place, held, replies, chance)]
        pairs = dict.fromkeys(self._new_pairs(held, looks, deadline, anew=anew))
        tries += _some(pairs, _MOST_PAIRS, chance)
        tries += itertools.islice(self._familiar_pairs(held, looks), _MOST_UNLIKELY)
        for names in itertools.permutations(held, 2):
            tries += [(text, names) for text in found.working(names)]
        for _ in range(_BY_CHANCE):
            holes = min(chance.choice((0, 1, 1, 1, 2, 2, 2)), len(held))
            if texts := chance.choice((found.proven, self._by_holes))[holes]:
                tries.append((chance.choice(texts), tuple(chance.sample(list(held), holes))))
        effects = self._attempt(list(dict.fromkeys(tries)), deadline)
        for _, text, names in effects.values():
            if names or text in self._by_holes[0]:
                found.worked(text, names)
            elif text not in found.local.setdefault(str(place), []):
                found.local[str(place)].append(text)
        commands = {effect: command for effect, (command, _, _) in effects.items()}
        sentences = [*self._lights(surroundings), *beyond.pushes(held, commands.values())]
        return self._listed(commands, sentences, deadline)

    def _examine_all(
        self, surroundings: Surroundings, place: int, deadline: float
    ) -> tuple[dict[str, bool], dict[str, str]]:
        """Return the things in reach: whether each is held, and its description.

        At a place that is met often, those that only a part's description tells of are among them.
        """
        vocabulary, parts = self._story.vocabulary, self._found.parts.setdefault(str(place), [])

        @functools.cache
        def ask(name: str) -> str | None:
            reply = self._examine(name, deadline)
            return reply and _GUESS.sub("", reply)

        def examine(name: str) -> str | None:
            reply = ask(name)
            return None if reply is None or was_refused(reply) else reply

        look = " ".join([surroundings.look, *parts])
        held = things(replace(surroundings, look=look), vocabulary, ask)
        held = {name: held[name] for name in held if examine(name) is not None}
        held = by_own_nouns(held, surroundings, examine)
        replies = {name: examine(name) or "" for name in held}
        if self._found.count(f"parts at {place}") % _AGAIN == 4:
            told = {examine(word): word for word, _ in vocabulary.words(" ".join(replies.values()))}
            parts += [told[reply] for reply in told if reply and reply not in replies.values()][:4]
        return held, replies

    def _has_changed(self, place: int) -> bool:
        """Count the things at a place; return whether one is new there, or new in its condition."""
        player = self._frotz.player_obj_num
        holders, attributes = self.objects()
        counts = [
            self._found.count(
                f"{thing} as {attributes[thing]} {holders[thing] == player} at {place}"
            )
            for thing in itertools.chain(*self._probe.around(player))
        ]
        return 1 in counts

    def _unusual(self, name: str, look: str) -> list[str]:
        """Return the templates whose answer for this thing is not the game's usual one.

        Such a sentence often works at another place or time, like waving a wand.
        """
        found = self._found
        if look not in found.unusual:
            found.unusual[look] = {text: self._answer(text, (name,)) for text in self._by_holes[1]}
        answers, rare = found.unusual[look].items(), 2 + len(found.unusual) // 16
        found.unusual[look] = {text: key for text, key in answers if found.counts[key] <= rare}
        return [*found.unusual[look]]

    def _further(
        self,
        surroundings: Surroundings,
        place: int,
        held: Mapping[str, bool],
        replies: Mapping[str, str],
        chance: random.Random,
    ) -> Iterator[str]:
        """Yield commands made of what the episode has read; else those that have worked here."""
        found, text = self._found, " ".join([surroundings.look, *replies.values()])
        found.topics |= dict.fromkeys(word for word, _ in self._story.vocabulary.words(text))
        found.clues |= dict.fromkeys(filter(self._is_harmless, beyond.clues(text)))
        yield from found.local.get(str(place), ())
        if found.count(f"further at {place}") % _AGAIN != 5:
            return
        fixtures = [name for name in held if not held[name]]
        yield from beyond.walls()
        yield from beyond.uses_of_clues(_some(found.clues, _MOST_CLUES, chance), fixtures)
        for name in fixtures:
            if self._is_harmless(name) and self._is_person(name):
                yield from beyond.talk(name, _some(found.topics, _MOST_TOPICS, chance), held)

    def _is_harmless(self, word: str) -> bool:
        """Return whether a word may be tried as a command: SAVE or HELP on a sign may not."""
        refused = self._story.refused
        return refusal(word, refused) is None and not asks_for_help(word, refused)

    def _is_person(self, name: str) -> bool:
        """Return whether the parser lets the player address a thing."""
        reply, refused = self._probe.ask(f"{name}, hello")
        if _NO_PERSON.search(reply):
            return False
        # A name that is a command too, like "floor" for "down", only begins a chain of commands.
        return not self._counts_turns or (not refused and self._probe.ask(name)[1])

    def _attempt(
        self, tries: Sequence[tuple[str, Names]], deadline: float
    ) -> dict[bytes, tuple[str, str, Names]]:
        """Try templates with names; return each effect's plainest command, template and names."""
        effects: dict[bytes, tuple[str, str, Names]] = {}

        @functools.cache
        def idle(turns: int) -> bytes | None:
            return self._probe.attempt([". ".join(["look"] * turns)])[0].effect

        for start in range(0, len(tries), BATCH):
            if time.monotonic() > deadline:
                raise OutOfTime
            batch = {fill_text(*each): each for each in tries[start : start + BATCH]}
            outcomes = self._probe.attempt([". ".join([each] * _times(each)) for each in batch])
            for command, (effect, *_) in zip(batch, outcomes, strict=True):
                if effect is None and command in _REPEATED:  # some parsers read one command a line
                    effect = self._probe.attempt([command])[0].effect
                if effect is None or refusal(command, self._story.refused) is not None:
                    continue
                if _times(command) > 1 and effect == idle(_times(command)):
                    continue
                self._worked.append(command)
                if command.isdigit():  # what was said leaves no trace in the world
                    effects[command.encode()] = (command, *batch[command])
                elif effect not in effects or plainness(command) < plainness(effects[effect][0]):
                    effects[effect] = (command, *batch[command])
        return effects

    def _new_spells(
        self, replies: Mapping[str, str], looks: Mapping[str, str]
    ) -> Iterator[tuple[str, Names]]:
        """Yield sentences that cast the spells of books and scrolls, like ``_new_pairs``."""
        books = self._spell_books(replies)
        for spell, other in itertools.permutations(books, 2):
            if books[spell] != books[other]:  # one spell may copy another into the book
                yield f"{spell} {HOLE}", (other,)
        for (spell, book), target in itertools.product(books.items(), replies):
            if target not in books and self._found.is_due(f"{spell} of {book} on {looks[target]}"):
                yield from beyond.castings(spell, target)

    def _new_pairs(
        self, held: Mapping[str, bool], looks: Mapping[str, str], deadline: float, *, anew: bool
    ) -> Iterator[tuple[str, Names]]:
        """Yield likely sentences that use something held on a thing, and were not tried lately.

        With ``anew``, yield all of them for the things that are not held.
        """
        found = self._found
        for target in sorted(held, key=held.__getitem__):
            if time.monotonic() > deadline:
                raise OutOfTime
            tools = [name for name in held if held[name] and name != target]
            # A box answers otherwise once it has been opened.
            thing = f"{looks[target]} {'close OBJ' in found.working((target,))}"
            if tools and thing not in found.answers:
                found.answers[thing] = [
                    self._answer(text, _in_order(text, tools[0], target))
                    for text in self._by_holes[2]
                ]
            answers = zip(self._by_holes[2], found.answers.get(thing, ()), strict=False)
            rare = 1 + len(found.answers) // 8
            texts = [text for text, answer in answers if found.counts[answer] <= rare]
            always = []
            if not held[target]:
                fights = [text for text in texts if text.startswith(_REPEATED)]
                texts += self._common[2]
                always = texts if anew else fights
            for tool in tools:
                for text in texts if found.is_due(f"{tool} on {thing}") else always:
                    yield text, _in_order(text, tool, target)

    def _familiar_pairs(
        self, held: Mapping[str, bool], looks: Mapping[str, str]
    ) -> Iterator[tuple[str, Names]]:
        """Yield all sentences of two things that have become familiar; uses of a held one first."""
        found = self._found
        tools, targets = ([name for name in held if held[name] == x] for x in (True, False))
        for tool, target in itertools.product(tools, targets):
            if found.count(f"{looks[tool]} beside {looks[target]}") == _FAMILIAR_TOOL:
                yield from ((text, _in_order(text, tool, target)) for text in self._by_holes[2])
        for names in itertools.permutations(held, 2):
            if found.count(f"{[(looks[name], held[name]) for name in names]}") == _FAMILIAR:
                yield from ((text, names) for text in self._by_holes[2])

    def _answer(self, text: str, names: Names) -> str:
        """Return and count the game's answer to a sentence, whichever things it names."""
        reply = self._probe.ask(fill_text(text, names))[0].decode("cp1252", "replace")
        words = re.findall("[a-z]+", reply.lower().strip().partition("\n")[0])
        named = {word for word, _ in self._story.vocabulary.words(reply)}
        answer = " ".join([text, *[word for word in words if word not in named][:8]])
        self._found.count(answer)
        return answer


@dataclass
class _Findings:
    """What ``QuickCommands`` has learned in an episode, as JSON data.

    lists: of commands, by state.
    counts: how often a state, a thing, a pair or an answer was met.
    works: templates that had an effect, by the names that filled them.
    proven: the same, by their number of holes.
    answers: to each template of two holes, by thing.
    unusual: the templates of one hole that got an unusual answer, with the answer, by thing.
    parts: names that descriptions told of, by place.
    topics, clues: the nouns that were read, and the words and numbers that stood out.
    local: commands made of these that had an effect, by place.
    """

    lists: dict[str, Sequence[str]] = field(default_factory=dict)
    counts: dict[str, int] = field(default_factory=dict)
    works: dict[str, list[str]] = field(default_factory=dict)
    proven: list[list[str]] = field(default_factory=lambda: [[], [], []])
    answers: dict[str, list[str]] = field(default_factory=dict)
    unusual: dict[str, dict[str, str]] = field(default_factory=dict)
    parts: dict[str, list[str]] = field(default_factory=dict)
    topics: dict[str, None] = field(default_factory=dict)
    clues: dict[str, None] = field(default_factory=dict)
    local: dict[str, list[str]] = field(default_factory=dict)

    def count(self, key: str) -> int:
        """Return how often ``key`` was met, this time included."""
        self.counts[key] = self.counts.get(key, 0) + 1
        return self.counts[key]

    def is_due(self, key: str) -> bool:
        """Count a meeting, and return whether it is the first or time to search again."""
        times = self.count(key)
        return times == 1 or times % _AGAIN == 6

    def working(self, names: Names) -> Sequence[str]:
        """Return the templates that had an effect with these names."""
        return self.works.get(",".join(names), ())

    def worked(self, text: str, names: Names) -> None:
        """Record that a template had an effect with these names."""
        for texts in (self.works.setdefault(",".join(names), []), self.proven[len(names)]):
            if text not in texts:
                texts.append(text)


def _some[T](items: Collection[T], most: int, chance: random.Random) -> list[T]:
    return chance.sample(list(items), min(most, len(items)))


def _look_key(name: str, description: str) -> str:
    """Return a key of a thing's name and of the first sentence about it."""
    first = description.translate(DIGITS).partition(".")[0]
    return f"{name} {zlib.crc32(first.encode())}"


def _times(command: str) -> int:
    """Return how often a command is given in one line; every parser reads 15 words, 75 letters."""
    if not command.startswith(_REPEATED):
        return 1
    return max(1, min(5, 15 // (len(command.split()) + 1), 75 // (len(command) + 2)))


def _in_order(text: str, tool: str, target: str) -> Names:
    """Return the names as a template takes them: open door with key, put key in box."""
    return (target, tool) if text.split()[-2] in ("with", HOLE) else (tool, target)
