"""Actors: they read the positions of many episodes at once, and choose a command for each."""

import hashlib
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, Literal

import numpy as np

from pz_agents.acting._rooms import Rooms
from pz_agents.acting._title_rooms import TitleRooms
from pz_agents.acting.returns import RewardScore
from pz_agents.acting.root_prior import (
    OFFER,
    ActionScores,
    Arrival,
    GameKind,
    ListProposer,
    PriorInput,
    RootPrior,
    lower_idle,
)
from pz_agents.acting.settings import PlaySettings
from pz_agents.errors import AgentError
from pz_agents.sdk.calling import CallableAgent
from pz_agents.search.mcts import (
    root_notes,
)
from pz_agents.search.tree import Floats
from pz_agents.types import Action, Episode, Ids, Trajectory, Turn
from pz_agents.worldmodel.search_records import NO_SEARCH, SearchRecord
from pz_agents.worldmodel.texts import StateText, Texts, state_text
from pz_envs.attempts import describe_lost
from pz_envs.seeding import generator
from pz_envs.textenv import TextEnv, has_partial_list, known_commands

Mode = Literal["wm", "both", "llm"]
"""Who plays: the search by the world model, with the prior, or the language model alone."""


_NO_COMMANDS = ("look",)

RANDOM_PLAY = "random"
"""The statistic that is 1 in each turn of a training episode that is played at random."""

_VISIT_BYTES = 48
"""Of the hash of a visit, which is written as words of two bytes."""


@dataclass(frozen=True, slots=True, eq=False)
class Position:
    """Where a slot is: the state's text and its commands, by number, and the one played before.

    ``before`` is None at the start of an episode; ``prior_input`` is the same place as a language
    model sees it, with the turns before it. ``room`` is what the last heading named, in a text
    adventure. The last ``unlisted`` commands are missing from the game's list; a full search has
    found them. ``text`` is the state as an encoder gets it.
    """

    slot: int
    state: int
    commands: tuple[int, ...]
    before: int | None
    prior_input: PriorInput
    room: str = ""
    score: float = 0.0
    unlisted: int = 0
    text: StateText | None = None


@dataclass(frozen=True, slots=True, eq=False)
class Choice:
    """The command to play, by number, and what the search said.

    policy: [A] what the world model's policy should become: shares of visits; nothing where
        nothing was searched.
    search: what the search saw, for the replay.
    thoughts: what the language model thought before it was asked, behind its prompt; None where it
        did not think, or failed.
    log_prior: [A] what the policy head's logits were added to; None: nothing.
    notes: more for a replay to show.
    position: in place of the one that was asked about, if the prior has added to that.
    root: what the method's own heads learn from.
    stop: a held-out episode ends here, and the command is not played.
    """

    command: int
    policy: Floats
    value: float
    search: SearchRecord = NO_SEARCH
    statistics: Mapping[str, float] = field(default_factory=dict)
    thoughts: Ids | None = None
    log_prior: Floats | None = None
    notes: Mapping[str, Any] = field(default_factory=dict)
    position: Position | None = None
    root: Any = None
    stop: bool = False


class BaseActor:
    """Reads the positions of many episodes, each in a slot. A subclass chooses their commands.

    Args:
        slots: episodes alive at once.
        history: past turns that a position's ``prior_input`` shows.

    Attributes:
        game: the kind of the environment; whoever steps that sets it.
        proposer: whoever steps the environment lets it complete each ``info`` for ``position``.
        random_share: the chance that it plays a training episode at random, if it can do that.
    """

    proposer: ListProposer | None = None
    random_share = 0.0

    plays_inline: ClassVar[bool] = False
    """Whether it gains nothing from batches, so that one episode after another is faster."""

    def __init__(self, texts: Texts, settings: PlaySettings, slots: int, history: int = 0) -> None:
        self._texts, self._play, self._history = texts, settings, history
        # What each slot's episode was like so far, and its last observation with its score.
        self._past: list[list[tuple[str, str, float]]] = [[] for _ in range(slots)]
        self._last: list[tuple[str, float]] = [("", 0.0)] * slots
        self._lists: list[list[tuple[str, ...]]] = [[] for _ in range(slots)]
        self._rooms = [Rooms() for _ in range(slots)]
        self._visits: list[Counter[object]] = [Counter() for _ in range(slots)]
        self._reward_scores: dict[int, RewardScore] = {}
        self.game = GameKind()

    @property
    def texts(self) -> Texts:
        """What numbers its states and commands."""
        return self._texts

    @property
    def commands(self) -> tuple[int, ...]:
        """The commands that a checkpoint must keep for this actor, by number."""
        return ()

    @property
    def turn_limit(self) -> int:
        """The most turns of a held-out episode, as of the last whole step."""
        return self._play.max_turns

    @property
    def training_turns(self) -> int:
        """The most turns of a training episode."""
        return self._play.max_turns

    def note_step(self, slot: int, env: TextEnv | None, reward: float) -> None:
        """Note a slot's environment and its last reward, before ``position`` is called."""

    def keep_score(
        self, slot: int, info: Mapping[str, Any], reward: float, *, is_first: bool
    ) -> Mapping[str, Any]:
        """Return a turn's ``info`` for ``position``, with the score that `learns_from` means."""
        if self._play.learns_from == "score":
            return info
        if is_first:
            self._reward_scores[slot] = RewardScore(info)
            return info
        return self._reward_scores[slot].add(reward, info)

    def position(
        self, slot: int, observation: str, info: Mapping[str, Any], before: int | None
    ) -> Position:
        """Return where a slot is, after the command ``before``.

        Raises:
            AgentError: the environment does not list its admissible commands.
        """
        prior_input = self._build_prior_input(slot, observation, info, before)
        commands, score = prior_input.commands, float(info["score"])
        if before is None:
            self._rooms[slot] = TitleRooms() if self._play.old_rooms else Rooms()
            self._visits[slot].clear()
        rooms = self._rooms[slot]
        rooms.read(observation, commands, "" if before is None else self._texts.string(before))
        visit = heading = ""
        if self._play.read_visit:
            # Repeated visits then differ by many features, and a long route is learned quickly.
            seen = rooms.place, score, commands
            self._visits[slot][seen] += 1
            digest = hashlib.shake_128(ascii((seen, self._visits[slot][seen])).encode())
            visit = digest.digest(_VISIT_BYTES).hex(" ", 2)
        if self._play.read_instruction:
            heading += f"{info['instruction']}\n"
        if self._play.read_room:
            heading += f"{rooms.current}\nScore {score:g}\n"
        text = write_state(prior_input, heading, visit)
        state = self._texts.intern_state(text)
        numbers = tuple(map(self._texts.intern, commands))
        return Position(slot, state, numbers, before, prior_input, rooms.place, score, text=text)

    def begin(self, position: Position, turns: int, rng: np.random.Generator) -> None:
        """Note that a training episode of at most ``turns`` turns begins."""

    def arrive(self, position: Position, *, terminated: bool, won: bool) -> bool:
        """Note where the last command of a training episode led; return whether it goes on."""
        return True

    def finish(self, position: Position) -> None:
        """Note that a training episode has ended at ``position``, of itself or at a limit."""

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Return a command for each position; each has a slot and a generator of its own."""
        raise NotImplementedError

    def _build_prior_input(
        self, slot: int, observation: str, info: Mapping[str, Any], before: int | None
    ) -> PriorInput:
        """Add a turn to a slot's episode, and return it as a language model sees it."""
        listed = known_commands(info)
        if listed is None and not self._play.samples_commands:
            raise AgentError(
                f"{self._play.algorithm} chooses from a list of commands, and this environment "
                "names none in `admissible_commands`. Make it with admissible_commands=True. If it "
                "cannot list them in every turn, take priorzero with warm_start=none, whose "
                "language model proposes commands"
            )
        commands = () if listed is None else tuple(dict.fromkeys(listed)) or _NO_COMMANDS
        observation = describe_lost(info) + observation  # so that no window drops it
        past, lists, score = self._past[slot], self._lists[slot], float(info["score"])
        if before is None:
            past.clear()
            lists.clear()
        else:
            seen, earlier = self._last[slot]
            past.append((seen, self._texts.string(before), score - earlier))
        self._last[slot] = (observation, score)
        lists.append(commands)
        first = max(len(past) - self._history, 0)
        return PriorInput(
            observation,
            info["instruction"],
            commands,
            tuple(past[first:]),
            turn=len(past),
            past_lists=tuple(lists[first:-1]),
            game=self.game,
            offer=info.get(OFFER),
            slot=slot,
        )


def write_state(prior_input: PriorInput, heading: str = "", visit: str = "") -> StateText:
    """Return the text that a world model reads of a state, with the hash of its ``visit``.

    The state's key stands in place of the proposals.
    """
    offer = prior_input.offer
    listed = prior_input.commands if offer is None else offer.commands[: offer.listed]
    body = state_text(prior_input.observation, listed)
    key = "" if offer is None else f"State {offer.key}"
    with_hashes = heading + "\n".join(filter(None, (visit, body, key)))
    return StateText(heading + body, tuple(filter(None, (visit, key))), with_hashes)


class PriorActor(BaseActor):
    """Plays the command that the prior scores highest. Subclasses search from its scores."""

    def __init__(
        self, texts: Texts, settings: PlaySettings, slots: int, prior: RootPrior | None
    ) -> None:
        super().__init__(texts, settings, slots, prior.settings.history if prior else 0)
        self._prior = prior

    def ask_prior(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[ActionScores]:
        """Return the prior's scores of each position's commands, asked in one batch."""
        if self._prior is None or not positions:
            return [ActionScores()] * len(positions)
        prior_inputs = [
            replace(position.prior_input, seed=draw_prior_seed(rng))
            for position, rng in zip(positions, rngs, strict=True)
        ]
        return list(map(lower_idle, prior_inputs, self._prior.score_actions(prior_inputs)))

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Return the prior's favourite in each position."""
        answers = self.ask_prior(positions, rngs)
        positions = list(map(self._add_samples, positions, answers))
        return list(map(_choose_alone, positions, answers, rngs))

    def _add_samples(self, position: Position, answer: ActionScores) -> Position:
        """Give a position without a list the commands that the prior has sampled."""
        if position.commands:
            return position
        commands = answer.samples.commands if answer.samples else _NO_COMMANDS
        prior_input = replace(position.prior_input, commands=commands)
        return replace(
            position, commands=tuple(map(self._texts.intern, commands)), prior_input=prior_input
        )

    def _thoughts(self, prior_output: ActionScores) -> Ids | None:
        """Return the ids that the commands were scored behind, if the prior has reasoned."""
        reasons = self._prior is not None and self._prior.settings.reasoning
        return prior_output.prefix_ids if reasons and prior_output.scores is not None else None


def draw_prior_seed(rng: np.random.Generator) -> int:
    """Return the seed of all that a prior samples in one turn."""
    return int(rng.integers(2**31))


def _choose_alone(
    position: Position, prior_output: ActionScores, rng: np.random.Generator
) -> Choice:
    """Return the language model's favourite; where it failed, any command."""
    count = len(position.commands)
    scores = prior_output.scores
    place = int(rng.integers(count)) if scores is None else int(np.argmax(scores))
    metrics = prior_metrics(prior_output, None)
    return Choice(position.commands[place], np.zeros(0), 0.0, statistics=metrics)


def prior_metrics(prior_output: ActionScores, visits: Floats | None) -> dict[str, float]:
    """Return the metrics of a prior's output; none where the prior was not asked.

    ``llm_agreement`` is 1 where the language model's favourite is among the most visited.
    """
    metrics = {
        f"llm_{'success' if name == 'ok' else name}": value
        for name, value in prior_output.statistics.items()
    }
    if prior_output.scores is not None and visits is not None:
        metrics["llm_agreement"] = float(
            visits[int(np.argmax(prior_output.scores))] == visits.max()
        )
    return metrics


class ActorAgent(CallableAgent):
    """Plays with actors: all turns of a game are answered with one search.

    Args:
        make_actor: makes the actor of the environment of that id. It must not have ``texts`` in a
            closure, which ``deepcopy`` does not copy.
        slots: most episodes alive at once.
    """

    needs_admissible_commands: ClassVar[bool] = True

    def __init__(self, texts: Texts, make_actor: Callable[[str], BaseActor], *, slots: int) -> None:
        self._texts, self._make_actor = texts, make_actor
        self._actors: dict[str, BaseActor] = {}
        self._max_open_episodes = slots
        self._free = list(reversed(range(slots)))
        self._slots: dict[str, int] = {}
        self._before: dict[str, int] = {}

    def start(self, episodes: Sequence[Episode]) -> None:
        """Give each episode a slot; AgentError where all are taken."""
        for episode in episodes:
            self._slot_of(episode.key)

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return the searched command of each turn."""
        answers: dict[str, Action] = {}
        for env in dict.fromkeys(turn.episode.env_id for turn in turns):
            if env not in self._actors:
                self._actors[env] = self._make_actor(env)
            actor = self._actors[env]
            asked = [turn for turn in turns if turn.episode.env_id == env]
            if (live := asked[0].episode.env) is not None:
                actor.game = GameKind(live.family, live.reply_tag)
            positions = []
            for turn, info in zip(asked, self._infos(actor, asked), strict=True):
                slot, before = self._slot_of(turn.episode.key), self._before.get(turn.episode.key)
                actor.note_step(slot, turn.episode.env, turn.reward)
                scored = actor.keep_score(slot, info, turn.reward, is_first=before is None)
                positions.append(actor.position(slot, turn.observation, scored, before))
            choices = actor.choose(positions, [generator(turn.seed, "search") for turn in asked])
            for turn, position, choice in zip(asked, positions, choices, strict=True):
                self._before[turn.episode.key] = choice.command
                commands = (choice.position or position).prior_input.commands
                notes: dict[str, Any] = {"value": choice.value, **choice.statistics}
                if has_partial_list(turn.info):
                    notes["partial_list"] = True
                if len(choice.search.visits):
                    notes |= root_notes(commands, choice.search.visits, choice.search.prior)
                notes |= choice.notes
                text = self._texts.string(choice.command)
                answers[turn.episode.key] = Action(text, notes=notes, stop=choice.stop)
        return [answers[turn.episode.key] for turn in turns]

    def end(self, trajectory: Trajectory) -> None:
        """Free the episode's slot."""
        self._before.pop(trajectory.key, None)
        slot = self._slots.pop(trajectory.key, None)
        if slot is not None:
            self._free.append(slot)

    def _infos(self, actor: BaseActor, turns: Sequence[Turn]) -> Sequence[Mapping[str, Any]]:
        """Return each turn's ``info``, with the proposals if the actor has any."""
        if actor.proposer is None:
            return [turn.info for turn in turns]
        arrivals = []
        for turn in turns:
            key, env = turn.episode.key, turn.episode.env
            command = self._texts.string(self._before[key]) if key in self._before else None
            arrivals.append(Arrival(self._slot_of(key), env, turn.observation, turn.info, command))
        return actor.proposer.complete_lists(arrivals)

    def _slot_of(self, key: str) -> int:
        if key not in self._slots:
            if not self._free:
                raise AgentError(
                    f"the agent has {len(self._slots)} slots and all are taken; give it more with "
                    "the argument `slots`, or play fewer episodes at once"
                )
            self._slots[key] = self._free.pop()
        return self._slots[key]
