"""How long the episodes of a cell's game are, and what they show, by a few scripted ones.

The expert, random commands and a player that only looks around play the first held-out tasks. A
game that asks an API model of its own, such as a judge, is refused that request.
"""

import contextlib
import itertools
import json
import warnings
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple

from pz_agents.errors import ModelError
from pz_agents.models.metering import Meter, pass_on_meter
from pz_agents.models.reservations import FindWorst
from pz_agents.rollout.probe import Move, Script, make_random_script, play_script
from pz_agents.types import Episode, Turn
from pz_envs import catalog
from pz_envs.families import DEFAULT_MAX_TURNS
from pz_envs.seeding import evaluation_seed, generator
from pz_envs.textenv import Info, TextEnv

_EPISODES = 32
_TURNS = 60
"""A script's longest episode. It also begins no further one after so many turns in all."""

MOST_TURNS = 400
"""The most turns that are played or simulated. Later ones cost like the last of them."""

_FEWEST_ENDINGS = 4
"""Random episodes that must have ended for a game to count as short."""

_OPENING_TURNS = 8

_LOOKS = ("look", "look around", "inventory")
"""What a stuck player repeats in a text game. The answers can be far longer than most others."""

_LOOKING_EPISODES, _LOOKING_TURNS = 4, 7


class ProbedGame(NamedTuple):
    """The scripted episodes of a game.

    Attributes:
        env: the closed game, for its family and its reply tag.
        by_expert: the expert's episodes; empty without one.
        by_chance: those of random commands.
        by_looking: the first turns of a player that only looks; empty if no such command is listed.
    """

    env: TextEnv
    by_expert: list[list[Move]]
    by_chance: list[list[Move]]
    by_looking: Sequence[list[Move]] = ()

    def list_turns(self, env_id: str, moves: Iterable[Move]) -> list[tuple[Turn, str]]:
        """Return moves as the turns of one episode, each with its command."""
        episode = Episode("plan", env_id, 0, env=self.env)
        return [
            (Turn(episode, index, move.observation, move.info, 0.0, 0), move.command or "")
            for index, move in enumerate(moves)
        ]

    @property
    def has_only_losses(self) -> bool:
        """Whether all episodes were lost with one return; a better player may then last longer."""
        episodes = [*self.by_expert, *self.by_chance]
        returns = {sum(move.reward for move in moves) for moves in episodes}
        return len(returns) == 1 and not any(moves[-1].next_info["success"] for moves in episodes)

    def find_longest(self, max_turns: int) -> int:
        """Return the most turns of an episode: ``max_turns``, unless the game ends sooner.

        It does if all episodes ended, and either at one turn or without a loop that a player could
        repeat. A limit that the game or its user chose outweighs a probe that only lost.
        """
        episodes = [*self.by_expert, *self.by_chance]
        lengths = set(map(len, episodes))
        have_ended = all(moves[-1].is_last for moves in episodes)
        if not have_ended or len(self.by_chance) < _FEWEST_ENDINGS:
            return max_turns
        if self.has_only_losses and max_turns != DEFAULT_MAX_TURNS:
            return max_turns
        losses = [len(moves) for moves in episodes if not moves[-1].next_info["success"]]
        has_own_limit = len(losses) >= _FEWEST_ENDINGS and min(losses) == max(lengths)
        if len(lengths) == 1 or has_own_limit:
            return max(lengths)
        has_loop = any(len({move.observation for move in moves}) < len(moves) for moves in episodes)
        # Where random play only loses, a better player may last much longer.
        has_win = len(losses) < len(episodes)
        return min(2 * max(lengths), max_turns) if has_win and not has_loop else max_turns


def probe_game(env_id: str, env_kwargs: str, max_turns: int) -> ProbedGame:
    """Play a game's first held-out tasks; ``env_kwargs`` is JSON. Raises what the game raises."""
    with _open_game(env_id, env_kwargs) as env:

        def play(
            make_script: Callable[[int], Script],
            most_episodes: int = _EPISODES,
            most_turns: int = _TURNS,
            *,
            for_expert: bool = False,
        ) -> list[list[Move]]:
            episodes: list[list[Move]] = []
            while len(episodes) < most_episodes and sum(map(len, episodes)) < _TURNS:
                number, turns = len(episodes), min(max_turns, MOST_TURNS)
                script, seed = make_script(number), evaluation_seed(env_id, number)
                later = play_script(env, script, seed, turns, for_expert=for_expert)
                moves = list(itertools.islice(later, most_turns))
                if moves[0].command is None:
                    break
                episodes.append([*moves, *later] if _keeps_growing(moves) else moves)
            return episodes

        by_expert = play(lambda number: lambda info: env.expert_action(), for_expert=True)
        by_chance = play(lambda number: _make_guesser(env, number))
        by_looking = play(lambda number: _make_looker(), _LOOKING_EPISODES, _LOOKING_TURNS)
        return ProbedGame(env, by_expert, by_chance, by_looking)


def probe_opening(env_id: str, env_kwargs: str, max_turns: int) -> ProbedGame:
    """Play only the first turns of one episode, by the expert if there is one."""
    rng, turns = generator(0), min(max_turns, _OPENING_TURNS)
    with _open_game(env_id, env_kwargs) as env:

        def script(info: object) -> str:
            return env.expert_action() or env.random_action(rng) or ""

        return ProbedGame(env, [list(play_script(env, script, 0, turns, for_expert=True))], [])


def _keeps_growing(moves: Sequence[Move]) -> bool:
    """Return whether every ten turns show more than the ten before them, as a game's log does."""
    sizes = [len(move.observation) for move in moves]
    sums = [sum(sizes[start : start + 10]) for start in range(0, _TURNS, 10)]
    return all(earlier < later for earlier, later in itertools.pairwise(sums))


def _make_guesser(env: TextEnv, number: int) -> Script:
    """Return a random script that plays a number where the game suggests no command."""
    rng = generator(0, "probe", number)
    choose = make_random_script(env, rng)
    return lambda info: choose(info) or str(rng.integers(100))


def _make_looker() -> Script:
    """Return a script that plays the listed ones of ``_LOOKS`` in turn."""
    turns = itertools.count()

    def choose(info: Info) -> str | None:
        listed = [command for command in _LOOKS if command in (info["admissible_commands"] or ())]
        return listed[next(turns) % len(listed)] if listed else None

    return choose


class _NoRequests(Meter):
    def __init__(self, argument: object, spec: str) -> None:
        super().__init__()

    def admit(self, worst: FindWorst) -> contextlib.AbstractContextManager[None]:
        raise ModelError("the game asks an API model, and a plan sends no request")


@contextlib.contextmanager
def _open_game(env_id: str, env_kwargs: str) -> Iterator[TextEnv]:
    _, own = catalog.split_attempts(env_id, json.loads(env_kwargs) or {})
    kwargs = {"admissible_commands": True, **own}
    with (
        warnings.catch_warnings(action="ignore"),  # they come when it is played
        pass_on_meter(_NoRequests, None),
        contextlib.closing(catalog.make_env(env_id, purpose="eval", **kwargs)) as env,
    ):
        yield env
