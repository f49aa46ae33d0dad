"""The commands that would change something now: Jericho's valid actions, faster.

Every template of the game's grammar is filled with the names of the things in reach, tried, and
taken back; commands that leave the same world are one effect, listed once by its plainest wording
(without ``all``, fewest words, the verb that players use most, fewest letters, the alphabet).

``exact`` keeps every effect that Jericho's own search finds with the same names. It leaves out
only what the story's grammar makes redundant: other wordings of the same action on the same kinds
of objects, ``all`` where the grammar takes one object, and names that the parser has refused twice
in the same words for a sentence of the same kinds of objects. What it can miss so: a routine that
looks at the very verb typed. ``fast`` tries only the sentences that ``screening.py`` chooses, and
tries blows with several random numbers. Neither reads a walkthrough, and neither lists what the
input rules refuse (``quit``, cheats, hints) or what asks for help. All modes also try what no
template spells out: a light in the dark, spells, a keypad's digits, and pushing a thing through an
exit.

``quick`` (``quick.py``) searches things when they are first met in an episode, and elsewhere
tries only what has worked with them; it knows no walkthrough. ``survey`` (``_survey.py``) tries
only what worked in one search of the whole story. ``wide`` (``wide.py``) is ``fast`` with fewer
trials, and with the effects that the object tree does not show.

A searched list depends on the state and the story alone, never on what was tried before: chance is
held still, so a list does not tell the next roll of the dice. ``fast`` reuses a list only for the
same bytes of memory. In the other modes a cached list is that of the first state met with the same
world (object tree without Jericho's noise, special memory) and the same ``look`` and ``inventory``;
a hidden counter that none of these shows is not told apart.
"""

import functools
import hashlib
import logging
import math
import random
import threading
import time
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
from typing import Any, ClassVar, Literal

from pz_envs.errors import ConfigError, require
from pz_envs.jericho import _beyond_grammar as beyond
from pz_envs.jericho._batches import BATCH, Names, Refusals, batches
from pz_envs.jericho.cache import CommandCache
from pz_envs.jericho.commands import RefusedVerbs, asks_for_help, refusal, refused_verbs
from pz_envs.jericho.console import READ_CHAR
from pz_envs.jericho.grammar import (
    ALL,
    HOLE,
    Surroundings,
    Template,
    Vocabulary,
    by_own_nouns,
    fill_text,
    is_unclear,
    read_templates,
    read_vocabulary,
    things,
    unseen_lights,
)
from pz_envs.jericho.probe import Outcome, Probe
from pz_envs.jericho.screening import FIGHT_VERBS, Screening

Mode = Literal["fast", "exact", "quick"]
_LOG = logging.getLogger(__name__)

_VERSION = "3"
"""Part of every key of the cache; it changes whenever a list may come out differently."""
ROLLS, _IDLE_ROLLS = range(1, 7), range(1, 25)
"""Other random numbers for commands that may have failed by chance, and for waiting."""
_KEPT_LISTS = 50_000
_SCREENING_LOCK = threading.Lock()


@dataclass(frozen=True, slots=True, eq=False)
class _Story:
    """What a story file says once and for all."""

    path: str
    templates: tuple[Template, ...]
    vocabulary: Vocabulary
    refused: RefusedVerbs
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
            the sentences that the things in reach are likely to respond to.
        cache: where lists are kept; None keeps none. ``fast`` keeps its own, in memory.
        timeout_s: seconds after which ``commands`` gives up.

    Attributes:
        partial: after ``commands`` has given up, the exits and what it had found by then.

    Raises:
        ConfigError: an unknown mode, or jericho is not installed.
    """

    _screening_class: ClassVar[type[Screening]] = Screening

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
        )
        engine = require("jericho.version", "pz-envs[jericho]").__version__
        self._engine = f"jericho {engine} pz {_VERSION}"
        self._counts_turns = False
        self._tries = 0
        self._worked: list[str] = []
        self.partial: Names = ()

    def commands(self) -> tuple[str, ...] | None:
        """Return the current state's commands, plainest first, or None when time ran out.

        A game that is over, or that waits for a single key, has none. Nothing is cached when time
        runs out.
        """
        if not self._reads_a_line():
            return ()
        deadline, self._worked = time.monotonic() + self._timeout, []
        try:
            if self._mode == "fast":
                return self._fast_commands(deadline)
            with self._probe.remembered():
                surroundings = self._surroundings()
                key = self._key(surroundings)
                return self._cached(key, lambda: self._search(surroundings, deadline))
        except OutOfTime:
            if not self._warned:
                _LOG.warning(
                    "admissible commands of story %s (%s) took longer than %g s; such a list "
                    "is None, and `partial_commands` in `extra` has what was found",
                    self._md5,
                    self._mode,
                    self._timeout,
                )
            self._warned = True
            self.partial = self._found_so_far()
            return None

    def find_unlisted(self, listed: Sequence[str], candidates: Sequence[str] | None) -> Names:
        """Return a candidate for each effect that neither a ``listed`` command nor waiting has.

        Without ``candidates``, they are this mode's list, or what it has found in time.
        """
        if candidates is None:
            commands = self.commands()
            candidates = self.partial if commands is None else commands
        allowed = [text for text in candidates if refusal(text, self._story.refused) is None]
        with self._probe.remembered():
            idle = self._roll_quietly()
            by_effect = self._plainest(dict(self._outcomes(allowed, math.inf)))
            outcomes = self._probe.attempt(listed) if by_effect else []
        known = {idle, *(outcome.effect for outcome in outcomes)}
        return tuple(command for effect, command in by_effect.items() if effect not in known)

    def state_key(self) -> bytes:
        """Return a hash of all that a list of the mode ``fast`` depends on."""
        state = self._probe.memory() + self._probe.call_stack()
        return hashlib.sha256(f"{self._md5} {self._engine}".encode() + state).digest()

    def objects(self) -> Any:
        """Return the present world's objects (``Probe.objects``)."""
        return self._probe.objects()

    def _found_so_far(self) -> Names:
        """Return a command for each effect of the unfinished search, and the exits."""
        exits = [t.text for t in self._story.templates if beyond.DIRECTION.fullmatch(t.text)]
        tries = list(dict.fromkeys([*exits, *self._worked]))
        with self._probe.remembered():
            outcomes = dict(self._outcomes(tries, math.inf))
        return tuple(self._plainest(outcomes).values())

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
        _check_time(deadline)
        reply, _ = self._probe.ask(f"examine {name}")
        return _description(reply)

    def _search(self, surroundings: Surroundings, deadline: float) -> tuple[str, ...]:
        held, descriptions = self._things(surroundings, deadline)
        effects = self._effects(self._story.templates, held, deadline)
        commands = {effect: fill_text(*sentence) for effect, sentence in effects.items()}
        others = self._beyond(surroundings, held, descriptions, commands.values())
        return self._listed(commands, others, deadline)

    def _fast_commands(self, deadline: float) -> Names:
        """Return the list of the mode ``fast``; all engines of a process share the recent ones."""
        classes: tuple[Any, Any] = self._screening_class, type(self._frotz)
        identity = f"{self._md5} {self._engine}"
        with _SCREENING_LOCK:
            screening, lists = _screening(*classes, self._story, identity)
        if (commands := lists.get(key := self.state_key())) is None:
            memory = self._probe.memory()
            with self._probe.remembered():
                commands = self._screened_search(screening, memory, deadline)
            if len(lists) >= _KEPT_LISTS:
                lists.clear()
            lists[key] = commands
        return commands

    def _screened_search(self, screening: Screening, memory: bytes, deadline: float) -> Names:
        idle = self._roll_quietly()
        surroundings, player = self._surroundings(), self._frotz.player_obj_num
        examine = functools.cache(functools.partial(self._examine, deadline=deadline))
        held = things(surroundings, self._story.vocabulary, examine)
        held = {name: held[name] for name in held if not is_unclear(examine(name) or "")}
        held = by_own_nouns(held, surroundings, examine)
        descriptions = {name: examine(name) or "" for name in held}
        here, carried = self._probe.around(player)
        check_time = functools.partial(_check_time, deadline)
        tries = screening.commands(memory, player, {*here, *carried}, held, check_time)
        tries += self._more_tries(screening, surroundings, examine)
        outcomes = dict(self._outcomes(tries, deadline))
        commands = self._plainest(outcomes)
        if idle is not None:
            commands[idle] = "look"  # not a blocked move, which would pass for an exit
        hidden = self._hidden(outcomes, idle)
        others = self._beyond(surroundings, held, descriptions, commands.values())
        listed = tuple(dict.fromkeys([*self._listed(commands, others, deadline), *hidden]))
        blows = {text: outcomes[text] for text in outcomes if text.startswith(FIGHT_VERBS)}
        return tuple(sorted([*listed, *self._lucky(blows, listed, deadline)], key=plainness))

    def _more_tries(
        self, screening: Any, surroundings: Surroundings, examine: Callable[[str], str | None]
    ) -> list[str]:
        """Return commands to try beside those that the screening has chosen."""
        return []

    def _hidden(self, outcomes: Mapping[str, Outcome], idle: bytes | None) -> list[str]:
        """Return further commands to list, which do no more to the world than ``idle``."""
        return []

    def _roll_quietly(self) -> bytes | None:
        """Take a random number with which no random event happens in this turn, if one is found.

        Returns:
            The effect that the turn then has by itself, such as a timer's; None if it has none.
        """
        idle = self._probe.attempt(["look"])[0].effect
        for number in ROLLS:
            if idle is None:
                break
            idle = self._rolled(number, ["look"], math.inf)["look"].effect
        return idle

    def _plainest(self, outcomes: Mapping[str, Outcome]) -> dict[bytes, str]:
        """Return the plainest allowed command for each effect."""
        commands: dict[bytes, str] = {}
        for command in sorted((text for text in outcomes if outcomes[text].effect), key=plainness):
            effect = outcomes[command].effect
            if effect and effect not in commands and refusal(command, self._story.refused) is None:
                commands[effect] = command
        return commands

    def _lucky(self, outcomes: Mapping[str, Outcome], listed: Names, deadline: float) -> list[str]:
        """Return the commands that did no more than waiting, but do with luck, such as blows."""
        unlisted = [
            command
            for command, outcome in outcomes.items()
            if " " in command and command not in listed and not outcome.refused
        ]
        again = self._rolled(1, unlisted, deadline)
        chancy = [
            command for command in unlisted if again[command].reply != outcomes[command].reply
        ]
        if not chancy:
            return []
        idle = {None, *(self._rolled(n, ["look"], deadline)["look"].effect for n in _IDLE_ROLLS)}
        failed = sorted((each for each in chancy if outcomes[each].effect in idle), key=plainness)
        lucky: list[str] = []
        known = idle | {outcome.effect for outcome in outcomes.values()}
        for number in ROLLS if failed else ():
            for command, outcome in self._rolled(
                number, [*listed, *lucky, *failed], deadline
            ).items():
                if outcome.effect not in known and command not in (*listed, *lucky):
                    lucky.append(command)
                known.add(outcome.effect)
        return [command for command in lucky if refusal(command, self._story.refused) is None]

    def _rolled(self, number: int, commands: Sequence[str], deadline: float) -> dict[str, Outcome]:
        """Try commands with other random numbers, which ``number`` selects."""
        self._probe.roll(random.Random(number).getrandbits(30))
        return dict(self._outcomes(commands, deadline))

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
            *beyond.pushes(self._pushable(held, working), working),
        ]

    def _pushable(self, held: Mapping[str, bool], working: Collection[str]) -> Mapping[str, bool]:
        """Return the things in reach that are worth pushing through an exit."""
        return held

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

        for command, (effect, *_) in self._outcomes(tries, deadline):
            if effect and effect not in known and effect not in idle(command.rpartition(".")[0]):
                found.setdefault(effect, filled[command])
        return found

    def _outcomes(self, commands: Sequence[str], deadline: float) -> Iterator[tuple[str, Outcome]]:
        """Try commands in batches, and yield each with what it did."""
        for start in range(0, len(commands), BATCH):
            _check_time(deadline)
            batch = commands[start : start + BATCH]
            yield from zip(batch, self._try_batch(batch), strict=True)

    def _try_batch(self, commands: Sequence[str]) -> list[Outcome]:
        """Try commands, and keep those with an effect in case time runs out."""
        outcomes = self._probe.attempt(commands)
        for command, outcome in zip(commands, outcomes, strict=True):
            if outcome.effect:
                self._worked.append(command)
        return outcomes

    def _effects(
        self,
        templates: Sequence[Template],
        in_reach: Mapping[str, bool],
        deadline: float,
        *,
        only: Set[str] | None = None,
    ) -> dict[bytes, beyond.Sentence]:
        """Return the plainest sentence for each effect.

        With ``only``, a sentence must have one of these names; "" stands for sentences without any.
        """
        refusals: defaultdict[int | None, Refusals] = defaultdict(Refusals)
        self._tries = 0
        effects: dict[bytes, beyond.Sentence] = {}
        for batch in batches(templates, in_reach, refusals, only):
            _check_time(deadline)
            commands = [fill_text(template.text, names) for template, names in batch]
            outcomes = self._try_batch(commands)
            self._tries += len(commands)
            for (template, names), command, outcome in zip(batch, commands, outcomes, strict=True):
                effect, refused, reply, _ = outcome
                if self._counts_turns and names and template.signature is not None:
                    if refused:
                        refusals[template.signature].refuse(names, reply)
                    else:
                        refusals[template.signature].accept(names)
                if effect is not None and refusal(command, self._story.refused) is None:
                    best = effects.setdefault(effect, (template.text, names))
                    if plainness(command) < plainness(fill_text(*best)):
                        effects[effect] = (template.text, names)
        return effects


_CLEAN = str.maketrans("\n*-", "   ")
DIGITS = str.maketrans("", "", "0123456789")


def _check_time(deadline: float) -> None:
    if time.monotonic() > deadline:
        raise OutOfTime


@functools.lru_cache(maxsize=4096)
def _description(reply: bytes) -> str | None:
    """Return the reply to ``examine`` as one line; None if the parser did not know the name."""
    text = reply.decode("cp1252", "replace").translate(_CLEAN).strip()
    return text if require("jericho.util", "pz-envs[jericho]").recognized(text) else None


@functools.lru_cache(maxsize=65536)
def plainness(text: str) -> tuple[bool, int, int, int, str]:
    """Sort key of a command or template: no ``all``, fewest words, commonest verb, shortest."""
    usage = require("jericho.util", "pz-envs[jericho]").verb_usage_count(text)
    words = text.split()
    return ALL in words, len(words), -usage, len(text), text


@functools.lru_cache(maxsize=8)
def _screening(
    kind: type[Screening], engine: type[Any], story: _Story, identity: str
) -> tuple[Screening, dict[bytes, Names]]:
    """Return a story's screening, and its lists by a hash of the state."""
    return kind(engine, story.path, story.templates, identity), {}


@functools.lru_cache(maxsize=8)
def _story(path: str, md5: str, templates: tuple[str, ...], grammar: str, length: int) -> _Story:
    story = Path(path).read_bytes()
    refused = refused_verbs(grammar, length)
    allowed = [
        text
        for text in templates
        if refusal(text, refused) is None and (" " in text or not asks_for_help(text, refused))
    ]
    distinct = read_templates(story, allowed, plainness)
    return _Story(
        path=path,
        templates=tuple(sorted(distinct, key=lambda item: (len(item.many), plainness(item.text)))),
        vocabulary=read_vocabulary(story),
        refused=refused,
        spell_list=min(beyond.SPELL_LISTS.intersection(allowed), default=""),
    )
