"""The commands that would change something now: Jericho's valid actions, faster.

Every template of the game's grammar is filled with the names of the things in reach, tried, and
taken back; commands that leave the same world are one effect, listed once by its plainest wording
(without ``all``, fewest words, the verb that players use most, fewest letters, the alphabet).

``exact`` keeps every effect that Jericho's own search finds with the same names. It leaves out
only what the story's grammar makes redundant: other wordings of the same action on the same kinds
of objects, ``all`` where the grammar takes one object, and names that the parser has refused twice
in the same words for a sentence of the same kinds of objects. What it can miss so: a routine that
looks at the very verb typed. ``fast`` also leaves out templates that neither occur in the game's
walkthrough nor had an effect at states sampled along it, so its list draws on the walkthrough (a
game without one keeps every template); and two-object sentences with ``all`` or nothing held.
Neither lists what the input rules refuse (``quit``, cheats, hints) or what asks for help. All
modes also try what no template spells out: a light in the dark, spells, the digits of a keypad, and
pushing a thing through an exit.

``quick`` (``quick.py``) searches things when they are first met in an episode, and elsewhere
tries only what has worked with them; it knows no walkthrough. ``survey`` (``_survey.py``) tries
only what worked in one search of the whole story.

A searched list depends on the state and the story alone, never on what was tried before: chance is
held still, so a list does not tell the next roll of the dice. A cached list is that of the first
state met with the same world (object tree without Jericho's noise, special memory) and the same
``look`` and ``inventory``; a hidden counter that none of these shows is not told apart.
"""

from __future__ import annotations

import functools
import hashlib
import logging
import re
import time
import warnings
from collections import defaultdict
from collections.abc import (
    Callable,
    Collection,
    Container,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
    Set,
)
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

from pz_envs.errors import ConfigError, require
from pz_envs.jericho import _beyond_grammar as beyond
from pz_envs.jericho._batches import BATCH, Names, Refusals, batches
from pz_envs.jericho.cache import CommandCache
from pz_envs.jericho.commands import RefusedVerbs, asks_for_help, refusal, refused_verbs, tidy
from pz_envs.jericho.console import READ_CHAR
from pz_envs.jericho.grammar import (
    ALL,
    HOLE,
    Surroundings,
    Template,
    Vocabulary,
    read_templates,
    read_vocabulary,
    things,
    unseen_lights,
)
from pz_envs.jericho.probe import Outcome, Probe

Mode = Literal["fast", "exact", "quick"]
_LOG = logging.getLogger(__name__)

_VERSION = "3"
"""Part of every key of the cache; it changes whenever a list may come out differently."""
_PRIOR_TRIES = 8000
"""Commands tried along the walkthrough, over all its sampled states, for the fast mode."""
_PRIOR_STATES = 64


@dataclass(frozen=True, slots=True)
class _Story:
    """What a story file says once and for all."""

    templates: tuple[Template, ...]
    vocabulary: Vocabulary
    refused: RefusedVerbs
    walkthrough: tuple[str, ...]
    spell_list: str
    """The command that prints the spells which the player knows; empty if there is none."""


class OutOfTime(Exception):
    """The search used up its time; ``commands`` catches it."""


class AdmissibleCommands:
    """Lists the admissible commands of a raw ``jericho.FrotzEnv``'s current state.

    Args:
        frotz: the engine; its state is left exactly as found.
        story_md5: md5 of the story file, part of the cache key.
        mode: ``"exact"`` keeps every effect that Jericho's own search finds; ``"fast"`` tries only
            templates that the game's walkthrough, or samples along it, showed to do something.
        cache: where lists are kept; None keeps none.
        timeout_s: seconds after which ``commands`` gives up.

    Raises:
        ConfigError: an unknown mode, or jericho is not installed.
    """

    def __init__(
        self,
        frotz: Any,
        *,
        story_md5: str,
        mode: Mode = "exact",
        cache: CommandCache | None = None,
        timeout_s: float = 30.0,
    ) -> None:
        if mode not in ("fast", "exact", "quick"):
            raise ConfigError(f"mode is {mode!r}; allowed: fast, exact, quick")
        self._frotz = frotz
        self._probe = Probe(frotz)
        self._mode = mode
        self._md5 = story_md5
        self._cache = cache
        self._timeout = timeout_s
        self._warned = False
        bindings = frotz.bindings or {}
        self._story = _story(
            frotz.story_file.decode(),
            story_md5,
            tuple(frotz.act_gen.templates),
            bindings.get("grammar", ""),
            bindings.get("max_word_length", 9),
            bindings.get("walkthrough", ""),
        )
        engine = require("jericho.version", "pz-envs[jericho]").__version__
        self._engine = f"jericho {engine} pz {_VERSION}"
        self._recognized = require("jericho.util", "pz-envs[jericho]").recognized
        self._likely: frozenset[str] | None = None
        self._guide: tuple[AdmissibleCommands, list[tuple[Any, str]]] | None = None
        self._counts_turns = False
        self._tries = 0

    def commands(self) -> tuple[str, ...] | None:
        """Return the current state's commands, plainest first, or None when time ran out.

        A game that is over, or that waits for a single key, has none. Nothing is cached when time
        runs out.
        """
        if not self._reads_a_line():
            return ()
        deadline = time.monotonic() + self._timeout
        with self._probe.remembered():
            surroundings = self._surroundings()
            key = self._key(surroundings)
            try:
                return self._cached(key, lambda: self._search(surroundings, deadline))
            except OutOfTime:
                if not self._warned:
                    _LOG.warning(
                        "admissible commands of story %s (%s) took longer than %.1f s; none given",
                        self._md5,
                        self._mode,
                        self._timeout,
                    )
                self._warned = True
                return None

    def names(self) -> tuple[str, ...]:
        """Return the names of the things in reach, ``all`` last, as the search uses them."""
        with self._probe.remembered():
            in_reach, _ = self._things(self._surroundings(), time.monotonic() + self._timeout)
        return (*in_reach, ALL)

    def objects(self) -> Any:
        """Return the present world's objects (``Probe.objects``)."""
        return self._probe.objects()

    def _place(self, objects: Any) -> int:
        return int(objects[0, self._frotz.player_obj_num]) if objects.size else 0

    def _reads_a_line(self) -> bool:
        """Return whether the game goes on and waits for a command, not for a single key."""
        frotz = self._frotz
        over = frotz.game_over() or frotz.victory() or frotz._emulator_halted()
        return not over and frotz.frotz_lib.get_opcode() != READ_CHAR

    def _surroundings(self) -> Surroundings:
        (look, refused), (inventory, _) = (self._probe.ask(text) for text in ("look", "inventory"))
        # Some games count no turns; what the parser refuses is then not known from them.
        self._counts_turns = not refused
        here, carried = self._probe.around(self._frotz.player_obj_num)
        return Surroundings(
            look.decode("cp1252", "replace"),
            inventory.decode("cp1252", "replace"),
            tuple(self._probe.name(number) for number in here),
            tuple(self._probe.name(number) for number in carried),
        )

    def _cached(self, key: str, search: Callable[[], Names]) -> Names:
        """Return the list kept under ``key``, or search for it and keep it."""
        digest = hashlib.blake2b(key.encode(), digest_size=16).digest()
        commands = None if self._cache is None else self._cache.get(digest)
        if commands is None:
            commands = search()
            if self._cache is not None:
                self._cache.put(digest, commands)
        return commands

    def _key(self, surroundings: Surroundings) -> str:
        parts = [self._md5, self._engine, self._mode, self._probe.world.hex()]
        return "\0".join((*parts, self._seen(surroundings)))

    def _seen(self, surroundings: Surroundings) -> str:
        parts = [*surroundings.here, "", *surroundings.carried, ""]
        # Counters in a status line would make every turn a state of its own.
        parts += [text.translate(DIGITS) for text in (surroundings.look, surroundings.inventory)]
        return "\0".join(parts)

    def _things(
        self, surroundings: Surroundings, deadline: float
    ) -> tuple[dict[str, bool], dict[str, str]]:
        """Return the things in reach: whether each is held, and its description."""
        examine = functools.cache(functools.partial(self._examine, deadline=deadline))
        held = things(surroundings, self._story.vocabulary, examine)
        return held, {name: examine(name) or "" for name in held}

    def _examine(self, name: str, deadline: float) -> str | None:
        """Return a thing's description; None where the parser does not know the name here."""
        if time.monotonic() > deadline:
            raise OutOfTime
        reply, _ = self._probe.ask(f"examine {name}")
        text = reply.decode("cp1252", "replace").translate(_CLEAN).strip()
        return text if self._recognized(text) else None

    def _search(self, surroundings: Surroundings, deadline: float) -> tuple[str, ...]:
        templates = self._story.templates
        if self._mode == "fast":
            likely = self._likely_templates(deadline)
            templates = tuple(item for item in templates if item.text in likely)
        held, descriptions = self._things(surroundings, deadline)
        effects = self._effects(templates, held, deadline, frugal=self._mode == "fast")
        commands = {effect: fill_text(*best) for effect, (best, _) in effects.items()}
        others = self._beyond(surroundings, held, descriptions, commands.values())
        return self._listed(commands, others, deadline)

    def _beyond(
        self,
        surroundings: Surroundings,
        held: Mapping[str, bool],
        descriptions: Mapping[str, str],
        working: Collection[str],
    ) -> list[beyond.Sentence]:
        """Return the sentences that no template spells out; ``working`` commands show the exits."""
        return [
            *self._lights(surroundings),
            *beyond.spells(self._spell_books(descriptions), held),
            *beyond.keys([surroundings.look, *descriptions.values()]),
            *beyond.pushes(held, working),
        ]

    def _lights(self, surroundings: Surroundings) -> list[beyond.Sentence]:
        """Return the sentences that turn on a light that cannot be seen in the dark."""
        names = unseen_lights(surroundings, self._story.vocabulary)
        return [(f"turn on {HOLE}", (name,)) for name in names]

    def _spell_books(self, descriptions: Mapping[str, str]) -> dict[str, str]:
        """Return each spell in reach or in the player's memory, with the book that has it."""
        question = self._story.spell_list
        known = self._probe.ask(question)[0].decode("cp1252", "replace") if question else ""
        return beyond.spell_books(descriptions, known)

    def _listed(
        self, commands: Mapping[bytes, str], sentences: Iterable[beyond.Sentence], deadline: float
    ) -> Names:
        """Return the list: ``commands`` by effect, and a sentence for each other effect."""
        others = self._other_effects(commands, sentences, deadline).values()
        return tuple(sorted([*commands.values(), *(fill_text(*x) for x in others)], key=plainness))

    def _other_effects(
        self, known: Container[bytes], sentences: Iterable[beyond.Sentence], deadline: float
    ) -> dict[bytes, beyond.Sentence]:
        """Return the first sentence with each effect that is not ``known``.

        A sentence that does no more than its first clause and waiting is left out.
        """
        filled = {fill_text(*sentence): sentence for sentence in sentences}
        tries = [each for each in filled if refusal(each, self._story.refused) is None]
        found: dict[bytes, beyond.Sentence] = {}

        @functools.cache
        def idle(before: str) -> set[bytes | None]:
            waits = [before, f"{before}. look"] if before else ["look"]
            return {outcome.effect for outcome in self._probe.attempt(waits)}

        for command, (effect, _, _) in self._outcomes(tries, deadline):
            if effect and effect not in known and effect not in idle(command.rpartition(".")[0]):
                found.setdefault(effect, filled[command])
        return found

    def _outcomes(self, commands: Sequence[str], deadline: float) -> Iterator[tuple[str, Outcome]]:
        """Try commands in batches, and yield each with what it did."""
        for start in range(0, len(commands), BATCH):
            if time.monotonic() > deadline:
                raise OutOfTime
            batch = commands[start : start + BATCH]
            yield from zip(batch, self._probe.attempt(batch), strict=True)

    def _effects(
        self,
        templates: Sequence[Template],
        in_reach: Mapping[str, bool],
        deadline: float,
        *,
        frugal: bool,
        only: Set[str] | None = None,
    ) -> dict[bytes, tuple[beyond.Sentence, list[str]]]:
        """Return effect → (plainest sentence, the templates that have it).

        With ``only``, a sentence must have one of these names; "" stands for sentences without any.
        """
        refusals: defaultdict[int | None, Refusals] = defaultdict(Refusals)
        self._tries = 0
        effects: dict[bytes, tuple[beyond.Sentence, list[str]]] = {}
        for batch in batches(templates, in_reach, refusals, frugal, only):
            if time.monotonic() > deadline:
                raise OutOfTime
            commands = [_fill(template, names) for template, names in batch]
            outcomes = self._probe.attempt(commands)
            self._tries += len(commands)
            for (template, names), command, outcome in zip(batch, commands, outcomes, strict=True):
                effect, refused, reply = outcome
                if self._counts_turns and names and template.signature is not None:
                    if refused:
                        refusals[template.signature].refuse(names, reply)
                    else:
                        refusals[template.signature].accept(names)
                if effect is not None and refusal(command, self._story.refused) is None:
                    best, sources = effects.setdefault(effect, ((template.text, names), []))
                    sources.append(template.text)
                    if plainness(command) < plainness(fill_text(*best)):
                        effects[effect] = ((template.text, names), sources)
        return effects

    def _likely_templates(self, deadline: float) -> frozenset[str]:
        """Return the templates that the walkthrough uses, or with an effect somewhere along it.

        The latter are found once for a story, by the frugal search at states spread over the
        walkthrough, on an engine of its own. What each state says is cached, so that a search
        which ran out of time goes on where it stopped.
        """
        story = self._story
        if self._likely is None and not story.walkthrough:
            self._likely = frozenset(item.text for item in story.templates)
        if self._likely is not None:
            return self._likely
        length = story.vocabulary.length
        steps = [
            " ".join(word[:length] for word in step.lower().split()) for step in story.walkthrough
        ]
        likely = {
            item.text
            for item in story.templates
            if item.signature is None or _spelled_out(item, steps, length)
        }
        tries = 0
        for index in range(_PRIOR_STATES):
            if tries >= _PRIOR_TRIES:
                break
            key = f"{self._md5} {self._engine} prior {index} of {_PRIOR_STATES}"
            count, *effective = self._cached(key, functools.partial(self._prior, index, deadline))
            tries += int(count)
            likely.update(effective)
        self._likely, self._guide = frozenset(likely), None
        return self._likely

    def _prior(self, index: int, deadline: float) -> Names:
        """Return how many commands were tried at one state of the walkthrough, and what worked."""
        if self._guide is None:
            self._guide = self._walk()
        walker, states = self._guide
        # Bits reversed: wherever the tries run out, the states are spread over the whole way.
        position = int(f"{index:06b}"[::-1], 2)
        walker._frotz.set_state(states[position * len(states) // _PRIOR_STATES][0])
        templates = self._story.templates
        with walker._probe.remembered():
            held, _ = walker._things(walker._surroundings(), deadline)
            effects = walker._effects(templates, held, deadline, frugal=True)
        # What many templates do is the passing of time, not their own doing.
        limit = len(templates) // 4
        effective = {x for _, texts in effects.values() if len({*texts}) <= limit for x in texts}
        return str(walker._tries), *sorted(effective)

    def _walk(self) -> tuple[AdmissibleCommands, list[tuple[Any, str]]]:
        """Play the walkthrough on a new engine and return it with each state and its command."""
        old = self._frotz
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            frotz = type(old)(old.story_file.decode(), seed=old.bindings["seed"])
        frotz._bindings, frotz.act_gen = old.bindings, old.act_gen
        walker = AdmissibleCommands(frotz, story_md5=self._md5, mode="exact")
        states = []
        for command in self._story.walkthrough or ("look",):
            if frotz.frotz_lib.get_opcode() != READ_CHAR:
                states.append((frotz.get_state(), tidy(command)))
            frotz.step(tidy(command))
            if frotz.game_over() or frotz.victory():
                break
        return walker, states


_CLEAN = str.maketrans("\n*-", "   ")
DIGITS = str.maketrans("", "", "0123456789")


def _spelled_out(template: Template, walkthrough: Sequence[str], length: int) -> bool:
    """Return whether a command of the walkthrough has one of the template's forms."""
    for text in (template.text, *template.forms):
        words = (".+" if word == HOLE else re.escape(word[:length]) for word in text.split())
        form = re.compile(" ".join(words))
        if any(form.fullmatch(command) for command in walkthrough):
            return True
    return False


def _fill(template: Template, names: Sequence[str]) -> str:
    return fill_text(template.text, names)


def fill_text(text: str, names: Sequence[str]) -> str:
    """Return a template's text with names in its holes."""
    for name in names:
        text = text.replace(HOLE, name, 1)
    return text


@functools.lru_cache(maxsize=65536)
def plainness(text: str) -> tuple[bool, int, int, int, str]:
    """Sort key of a command or template: no ``all``, fewest words, commonest verb, shortest."""
    usage = require("jericho.util", "pz-envs[jericho]").verb_usage_count(text)
    words = text.split()
    return ALL in words, len(words), -usage, len(text), text


@functools.lru_cache(maxsize=8)
def _story(
    path: str, md5: str, templates: tuple[str, ...], grammar: str, length: int, walkthrough: str
) -> _Story:
    story = Path(path).read_bytes()
    refused = refused_verbs(grammar, length)
    allowed = [
        text
        for text in templates
        if refusal(text, refused) is None and (" " in text or not asks_for_help(text, refused))
    ]
    distinct = read_templates(story, allowed, plainness)
    return _Story(
        templates=tuple(sorted(distinct, key=lambda item: (len(item.many), plainness(item.text)))),
        vocabulary=read_vocabulary(story),
        refused=refused,
        walkthrough=tuple(walkthrough.split("/")) if walkthrough else (),
        spell_list=min(beyond.SPELL_LISTS.intersection(allowed), default=""),
    )
