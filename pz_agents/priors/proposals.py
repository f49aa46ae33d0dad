"""Lets a language model propose a state's commands, where the game lists none or too few.

The proposals join the game's list, as the sampled actions of Sampled MuZero (Hubert et al., 2021).
From there on they are scored, searched and learned from as listed commands are. None is tried
outside an episode, so every try is a step.

- A state is known by the game's ``state_key`` and score, whatever was proposed in it. Its list only
  grows, at its end, so that recorded paths and targets stay valid. Where a move shows the same
  room anew and the key stays, as in a desert, the steps belong to the state too.
- A ``state_key`` holds within one task. An episode that meets the key of another task's state goes
  on with keys of its own.
- A proposal that left its state as it was is idle there, until the model proposes it again. If it
  may end in a remark, it is then offered without that.
- A new state of a place also gets the proposals that had an effect there, and the newest untried
  ones. In a game of rooms it gets the ten directions, and old states get what has had an effect.
- The model is asked again in a state whose turns pile up, each time after twice as many.
"""

import logging
import re
import zlib
from collections import ChainMap, Counter
from collections.abc import Iterable, Mapping, MutableMapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from pz_agents.acting._rooms import Rooms
from pz_agents.acting.choice_notes import shorten_reply
from pz_agents.acting.root_prior import OFFER, Arrival, GameKind, Offer, PriorInput
from pz_agents.acting.settings import PlaySettings
from pz_agents.priors.language import LanguagePrior, Proposals
from pz_agents.priors.remarks import drop_marks, drop_remark, with_bare_forms
from pz_agents.training._run_files import read_json, write_json
from pz_envs.catalog import find_family
from pz_envs.seeding import derive_seed
from pz_envs.textenv import known_commands

FILE = "proposals.json"

DIRECTIONS = (
    *("north", "south", "east", "west", "up", "down"),
    *("northeast", "northwest", "southeast", "southwest"),
)

_SHORT_MOVES = dict(
    zip(("n", "s", "e", "w", "u", "d", "ne", "nw", "se", "sw"), DIRECTIONS, strict=True)
)
_WALKING = re.compile(r"^(?:go|walk|move|head) (?:to the )?")
_REMARK = re.compile(r": | [*_]*\(| [\u2013\u2014] ")

_MOST_WORDS = 9
"""Of a command in a text adventure. What is longer is a model's prose."""

_PATIENCE = 4
"""Idle turns in a state before the model is asked a second time."""

_EFFECTIVE_TURN = 0.25
"""What any other turn counts towards that."""

_MOST_EFFECTIVE = 24
"""Commands with an effect that a place hands on to a new state."""

_MOST_FAILURES = 8
"""Requests in a row without a proposal, after which the user is warned."""

_MIN_TRIES, _IDLE_SHARE = 20, 0.95
"""The user is warned if, of at least so many played proposals, this share had no effect."""

_FALLBACK = "look"

_logger = logging.getLogger(__name__)


class Sighting(NamedTuple):
    """A state's task, with checksums of the episode's first text and of the state's own."""

    task_id: str
    opening: int
    text: int

    def is_same_task(self, other: Sighting, *, has_rooms: bool) -> bool:
        """Return whether a player may take two states with one key for the same.

        Ids alone do not tell: some games give one to all tasks, and others a new one to every
        episode. A text adventure may vary its opening by chance.
        """
        if self.task_id == other.task_id:
            return has_rooms or self.opening == other.opening
        return (self.opening, self.text) == (other.opening, other.text)


class Memory(NamedTuple):
    """What was proposed so far. Values are replaced and never changed, so copies are cheap.

    states: by key.
    places: by task and place, the proposals to hand on: True had an effect, False is untried.
    sightings: by key, how a state was first met. Policies of 0.7.0 have none.
    """

    states: MutableMapping[str, Offer]
    places: MutableMapping[str, Mapping[str, bool]]
    sightings: MutableMapping[str, Sighting]

    def copy(self) -> Memory:
        """Return what is known now."""
        return Memory(dict(self.states), dict(self.places), dict(self.sightings))

    def save(self, policy: Path) -> None:
        """Write it into a policy's folder, unless nothing was proposed."""
        if self.states:
            rows = {"states": list(self.states.values()), "places": self.places}
            write_json(policy / FILE, {**rows, "sightings": self.sightings})


def read_memory(policy: Path | None) -> Memory:
    """Return what ``Memory.save`` wrote into ``policy``; an empty one where there is nothing."""
    if policy is None or not (policy / FILE).is_file():
        return Memory({}, {}, {})
    stored = read_json(policy / FILE)
    rows: list[list[Any]] = [
        [tuple(part) if isinstance(part, list) else part for part in row]
        for row in stored["states"]
    ]
    offers = (Offer(*row) for row in rows)
    sightings = {key: Sighting(*row) for key, row in stored.get("sightings", {}).items()}
    return Memory({offer.key: offer for offer in offers}, stored["places"], sightings)


@dataclass(slots=True)
class _Episode:
    """What a proposer follows of an episode. Its history leaves the idle turns out.

    opening: the checksum of its first text.
    world: the game's last ``state_key``.
    walked_to: the place, if steps that this key does not show have led there.
    """

    memory: Memory
    rooms: Rooms = field(default_factory=Rooms)
    history: list[tuple[str, str, float]] = field(default_factory=list)
    lists: list[tuple[str, ...]] = field(default_factory=list)
    observation: str = ""
    listed: tuple[str, ...] = ()
    score: float = 0.0
    key: str = ""
    task: str = ""
    opening: int = 0
    world: str | None = None
    walked_to: str = ""

    def kept(self, place: str) -> Mapping[str, bool]:
        """Return the proposals that a place of this task hands on; see ``Memory``."""
        return self.memory.places.get(f"{self.task} {place}", {})

    def read_room(self, arrival: Arrival, world: str, listed: tuple[str, ...]) -> None:
        """Follow the rooms. Some games print the room after a failed move, which is no step."""
        rooms, command = self.rooms, arrival.command or ""
        if world != self.world:
            rooms.read(arrival.observation, listed or DIRECTIONS, command)
            self.walked_to = self.walked_to if rooms.place == self.walked_to else ""
        elif rooms.walk_on(arrival.observation, command):
            self.walked_to = rooms.place
        self.world = world


class Proposer:
    """Adds the proposals of ``prior`` to the lists of an actor's episodes.

    Args:
        run: the run's settings.
        is_shared: episodes add to ``memory``, as in training. Otherwise each only reads it, so
            that no held-out episode learns from another.

    Attributes:
        counts: since they were last cleared, the ``turns`` that were played from a list with
            proposals, the ``idle`` ones among them, and how often a state was ``asked`` about.
    """

    def __init__(
        self, prior: LanguagePrior, memory: Memory, run: PlaySettings, *, is_shared: bool
    ) -> None:
        self._prior, self._memory, self._seed, self._is_shared = prior, memory, run.seed, is_shared
        self._is_always = prior.settings.propose == "always"
        self._fills_blanks = prior.settings.propose == "blanks" and run.searches_tree
        self._episodes: dict[int, _Episode] = {}
        self._failures = self._tries = self._idle_tries = 0
        self._warns_of_idle = is_shared
        self.counts: Counter[str] = Counter()

    def complete_lists(self, arrivals: Sequence[Arrival]) -> list[Mapping[str, Any]]:
        """Return each arrival's ``info`` with the proposals in its list, asked in one batch."""
        episodes = list(map(self._follow, arrivals))
        due = {}
        for arrival, episode in zip(arrivals, episodes, strict=True):
            if episode.key and _is_due(episode.memory.states[episode.key]):
                due[id(episode.memory), episode.key] = arrival, episode
        self._ask(list(due.values()))
        infos: list[Mapping[str, Any]] = []
        for arrival, episode in zip(arrivals, episodes, strict=True):
            offer = episode.memory.states[episode.key] if episode.key else None
            added = {} if offer is None else {"admissible_commands": offer.commands, OFFER: offer}
            infos.append({**arrival.info, **added})
        return infos

    def _follow(self, arrival: Arrival) -> _Episode:
        """Note what a turn has done, and enter its state in the memory if that is new."""
        if arrival.command is None:
            memory = self._memory
            if not self._is_shared:
                memory = Memory(
                    ChainMap({}, memory.states),
                    ChainMap({}, memory.places),
                    ChainMap({}, memory.sightings),
                )
            task = f"{_checksum(arrival.info['instruction']):08x}"
            opening = _checksum(arrival.observation)
            self._episodes[arrival.slot] = _Episode(memory, task=task, opening=opening)
        episode, score = self._episodes[arrival.slot], float(arrival.info["score"])
        listed = tuple(dict.fromkeys(known_commands(arrival.info) or ()))
        key = self._read_key(arrival, episode, listed) if self._proposes(arrival) else ""
        is_idle = bool(key) and key == episode.key
        if arrival.command is not None and episode.key:
            self._note_turn(
                episode, arrival.command, is_idle=is_idle, has_rooms=_has_rooms(arrival)
            )
        if not is_idle:
            if arrival.command is not None:
                episode.history.append(
                    (episode.observation, arrival.command, score - episode.score)
                )
                episode.lists.append(episode.listed)
            episode.observation, episode.listed = arrival.observation, listed
        episode.key, episode.score = key, score
        if key and key not in episode.memory.states:
            episode.memory.states[key] = self._first_offer(arrival, episode)
        elif key and not is_idle and _has_rooms(arrival):
            offer = episode.memory.states[key]
            episode.memory.states[key] = _extend(offer, _effective(episode.kept(offer.place)))
        return episode

    def _proposes(self, arrival: Arrival) -> bool:
        is_wanted = self._is_always or known_commands(arrival.info) is None
        return not arrival.has_ended and (is_wanted or bool(self._templates(arrival)))

    def _templates(self, arrival: Arrival) -> list[str]:
        """Return the listed commands with a blank, if proposals are only to fill that in."""
        templates = getattr(arrival.env, "command_templates", ()) if self._fills_blanks else ()
        if not isinstance(templates, tuple | list):  # a user's game may mean something else by it
            return []
        return [text for text in templates if text in (known_commands(arrival.info) or ())]

    def _read_key(self, arrival: Arrival, episode: _Episode, listed: tuple[str, ...]) -> str:
        """Return the key of an arrival's state. A refused command leaves the state as it was."""
        score = float(arrival.info["score"])
        is_refused = not arrival.info.get("valid", True)
        if is_refused and episode.key and (score, listed) == (episode.score, episode.listed):
            return episode.key
        env = arrival.env
        world = arrival.observation if env is None else env.state_key()
        if _has_rooms(arrival):
            episode.read_room(arrival, world, listed)
        # Of a game that knows no key but its text, the way here may matter too.
        is_whole = world != arrival.observation or (env is not None and env.fully_observed)
        way = () if is_whole else (episode.key, arrival.command or "")
        parts = world + episode.walked_to, repr(score), *way, *listed
        task_id = str(arrival.info.get("task_id", ""))
        sighting = Sighting(task_id, episode.opening, _checksum(arrival.observation))
        while True:
            key = f"{derive_seed(episode.task, *parts):x}"
            if key == episode.key or world == arrival.observation:
                return key
            if key not in episode.memory.states:
                episode.memory.sightings[key] = sighting
            first = episode.memory.sightings.get(key, sighting)
            if first.is_same_task(sighting, has_rooms=_has_rooms(arrival)):
                return key
            episode.task = f"{derive_seed(episode.task, sighting.opening, sighting.text):x}"

    def _first_offer(self, arrival: Arrival, episode: _Episode) -> Offer:
        """Return a new state's list, before the model is asked."""
        place = episode.rooms.place or arrival.observation
        kept = episode.kept(place)
        untried = [command for command in kept if not kept[command]]
        directions = DIRECTIONS if _has_rooms(arrival) and not episode.listed else ()
        added = [*directions, *_effective(kept), *untried[-self._prior.settings.proposals :]]
        offer = Offer(episode.key, place, (), len(episode.listed), ())
        return _extend(offer, [*episode.listed, *added])

    def _note_turn(
        self, episode: _Episode, command: str, *, is_idle: bool, has_rooms: bool
    ) -> None:
        """Record what a command has done in the episode's last state, and in its place."""
        states, places, _ = episode.memory
        offer = states[episode.key]
        self.counts.update(turns=1, idle=int(is_idle))
        idle = tuple(other for other in offer.idle if other != command)
        if command not in offer.commands[: offer.listed]:
            place = f"{episode.task} {offer.place}"
            kept = dict(places.get(place, {}))
            if kept.pop(command, False) or not is_idle:
                kept[command] = True
            places[place] = kept
            idle += (command,) * is_idle
            self._count_try(command, is_idle=is_idle)
            if is_idle and not has_rooms:  # there, `normalize_command` has dropped the remark
                offer = _offer_bare(offer, command)
        turns = offer.turns + (1.0 if is_idle else _EFFECTIVE_TURN)
        states[offer.key] = offer._replace(idle=idle, turns=turns)

    def _count_try(self, command: str, *, is_idle: bool) -> None:
        """Warn once where nearly all played proposals had no effect."""
        if command == _FALLBACK or command in DIRECTIONS:
            return
        self._tries += 1
        self._idle_tries += is_idle
        is_futile = self._tries >= _MIN_TRIES and self._idle_tries >= _IDLE_SHARE * self._tries
        if is_futile and is_idle and self._warns_of_idle:
            self._warns_of_idle = False
            _logger.warning(
                "%d of %d played proposals of %s were refused or had no effect, such as %.100r. "
                "Describe the commands in the game's instruction, or take a larger model",
                *(self._idle_tries, self._tries, self._prior.model.name, command),
            )

    def _ask(self, due: list[tuple[Arrival, _Episode]]) -> None:
        """Add new proposals to these states; one that got none is asked about again."""
        for _ in range(self._prior.settings.tries):
            if not due:
                return
            answers = self._prior.propose([self._build_prior_input(*pair) for pair in due])
            pairs = zip(due, answers, strict=True)
            due = [pair for pair, answer in pairs if not self._add(*pair, answer)]
        for _, episode in due:
            offer = episode.memory.states[episode.key]
            if not offer.commands:
                episode.memory.states[offer.key] = offer._replace(commands=(_FALLBACK,), votes=(0,))

    def _build_prior_input(self, arrival: Arrival, episode: _Episode) -> PriorInput:
        offer, env = episode.memory.states[episode.key], arrival.env
        first = max(len(episode.history) - self._prior.settings.history, 0)
        return PriorInput(
            episode.observation,
            arrival.info["instruction"],
            episode.listed,
            tuple(episode.history[first:]),
            seed=derive_seed(self._seed, offer.key),
            turn=len(episode.history),
            past_lists=tuple(episode.lists[first:]),
            game=GameKind() if env is None else GameKind(env.family, env.reply_tag),
            offer=offer,
        )

    def _add(self, arrival: Arrival, episode: _Episode, answer: Proposals) -> bool:
        """Add an answer's commands and weights to a state; return whether it had any."""
        states, places, _ = episode.memory
        offer = states[episode.key]
        templates = self._templates(arrival)
        spellings = {command.casefold(): command for command in offer.commands}
        weights: dict[str, float] = {}
        proposals = list(answer.weights.items())
        if not _has_rooms(arrival):
            proposals = list(with_bare_forms(proposals, episode.listed))
        for written, weight in proposals:
            command = normalize_command(written) if _has_rooms(arrival) else written
            command = spellings.get(command.casefold(), command)
            if command and (
                not templates or command in offer.commands or _fills(command, templates)
            ):
                weights[command] = weights.get(command, 0.0) + weight
        commands = _join(offer.commands, weights)
        old = dict(zip(offer.commands, offer.votes, strict=True))
        votes = tuple(old.get(command, 0.0) + weights.get(command, 0.0) for command in commands)
        idle = tuple(command for command in offer.idle if command not in weights)
        states[offer.key] = offer._replace(
            commands=commands,
            votes=votes,
            idle=idle,
            requests=offer.requests + 1,
            reply=shorten_reply(answer.reply),
            turns=0.0,
            patience=2 * offer.patience if offer.turns else offer.patience or _PATIENCE,
        )
        place = f"{episode.task} {offer.place}"
        kept, new = places.get(place, {}), commands[len(offer.commands) :]
        places[place] = {**kept, **{command: kept.get(command, False) for command in new}}
        self.counts["asked"] += 1
        self._note_answer(has_commands=bool(weights))
        return bool(weights)

    def _note_answer(self, *, has_commands: bool) -> None:
        """Warn once where the model has long proposed nothing."""
        if self._failures < _MOST_FAILURES:
            self._failures = 0 if has_commands else self._failures + 1
            if self._failures == _MOST_FAILURES and self._is_shared:
                _logger.warning(
                    "%s proposed no command in %d requests in a row: its replies were cut off or "
                    "could not be read. Raise language.max_new_tokens, or take a larger model",
                    *(self._prior.model.name, _MOST_FAILURES),
                )


def make_proposer(
    prior: object, memory: Memory, run: PlaySettings, *, is_shared: bool
) -> Proposer | None:
    """Return a ``Proposer``; None where there is no prior that writes and may propose."""
    if not isinstance(prior, LanguagePrior) or prior.settings.propose in ("never", "sample"):
        return None
    return Proposer(prior, memory, run, is_shared=is_shared)


def _is_due(offer: Offer) -> bool:
    return offer.turns >= offer.patience


def _effective(kept: Mapping[str, bool]) -> list[str]:
    return [command for command in kept if kept[command]][-_MOST_EFFECTIVE:]


def _extend(offer: Offer, added: Iterable[str]) -> Offer:
    """Return an offer that also has these commands, without votes."""
    commands = _join(offer.commands, added)
    votes = offer.votes + (0.0,) * (len(commands) - len(offer.votes))
    return offer._replace(commands=commands, votes=votes)


def _offer_bare(offer: Offer, command: str) -> Offer:
    """Return an offer that also has ``command`` without what may be a remark, with its votes."""
    bare = drop_remark(command)
    if command not in offer.commands:
        return offer
    votes = dict(zip(offer.commands, offer.votes, strict=True))
    votes[bare] = max(votes.get(bare, 0.0), votes[command])
    return offer._replace(commands=tuple(votes), votes=tuple(votes.values()))


def _checksum(text: str) -> int:
    return zlib.crc32(text.encode(errors="replace"))


def _has_rooms(arrival: Arrival) -> bool:
    return arrival.env is not None and find_family(arrival.env.family).has_rooms


def _fills(command: str, templates: Sequence[str]) -> bool:
    """Return whether a command is one of the templates with other text for its ``<blank>``."""
    ends = ((text.partition("<")[0], text.rpartition(">")[2]) for text in templates)
    return any(command.startswith(head) and command.endswith(tail) for head, tail in ends)


def normalize_command(written: str) -> str:
    """Return a text adventure's command in lower case, with one spelling for each move.

    Marks and a remark are left out, and of a long sentence nothing is left.
    """
    command = _REMARK.split(drop_marks(written).lower())[0].rstrip(" .!:,")
    move = _WALKING.sub("", command)
    move = _SHORT_MOVES.get(move, move)
    return move if move in DIRECTIONS else command * (len(command.split()) <= _MOST_WORDS)


def _join(commands: Iterable[str], added: Iterable[str]) -> tuple[str, ...]:
    return tuple(dict.fromkeys((*commands, *added)))
