"""Fits the tutor: a linear policy like the warm start, which plays without the teacher's detours.

A turn's hindsight label is the first command of the shortest known ending that does as well from
there. Replays in the game check each ending. In later rounds the tutor's own episodes get labels.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

import numpy as np

from pz_agents.acting.actor import BaseActor
from pz_agents.acting.root_prior import GameKind
from pz_agents.planner.distill.recovery import TutorActor
from pz_agents.planner.distill.settings import list_states
from pz_agents.planner.distill.shortening import PlayTasks, is_as_good, read_best, replay_task
from pz_agents.planner.distill.trial import Trial
from pz_agents.planner.guided.settings import GuidedPlannerSettings
from pz_agents.planner.replay import Episode
from pz_agents.planner.warm_start.actor import WarmActor, WarmPrior
from pz_agents.planner.warm_start.features import TurnFeatures
from pz_agents.planner.warm_start.policy import WarmPolicy
from pz_agents.worldmodel.texts import Texts
from pz_envs.seeding import generator

ROUNDS = 3
_EPOCHS = 3
_RATE = 0.25

_MAX_FAILURES = 3
"""An ending that has failed so often is not tried from earlier turns."""


class _Example(NamedTuple):
    features: TurnFeatures
    label: int
    is_detour: bool


def find_labels(episode: Episode, replay: Callable[[list[str]], Episode | None]) -> list[str]:
    """Return each turn's hindsight label. ``replay`` plays commands in the episode's task."""
    failures: Counter[tuple[str, ...]] = Counter()
    best: tuple[str, ...] = ()
    labels = []
    for turn in reversed(range(len(episode.commands))):
        best = (episode.commands[turn], *best)
        for ending in sorted(failures, key=len):
            is_possible = ending[0] in episode.lists[turn] and failures[ending] < _MAX_FAILURES
            if is_possible and len(ending) < len(best):
                replayed = replay([*episode.commands[:turn], *ending])
                if replayed and is_as_good(replayed, episode):
                    best = ending
                else:
                    failures[ending] += 1
        failures[best] = 0
        labels.append(best[0])
    return labels[::-1]


def fit_tutor(
    play: PlayTasks, teacher: BaseActor, warm_policy: WarmPolicy, settings: GuidedPlannerSettings
) -> WarmPolicy | None:
    """Return the tutor; None if the teacher makes no detours, or clearly plays better.

    The latter happens where a search is needed, and where the labels skip a look at something
    hidden, so that the tutor guesses.
    """
    rng = generator(settings.seed, "hindsight")
    shape = ROUNDS + 1, settings.teaching.hindsight_episodes
    *rounds, trial_seeds = rng.integers(2**31, size=shape).tolist()
    actor, examples = teacher, list[_Example]()
    for seeds in rounds:
        for episode, seed in read_best(play(actor, seeds), actor.texts).items():
            labels = find_labels(episode, partial(replay_task, play, settings, seed))
            examples += _read_examples(episode, labels, warm_policy)
        if not any(example.is_detour for example in examples):
            return None
        tutor = _fit(examples, warm_policy, rng)
        actor = TutorActor(tutor, settings)
    greedy = WarmActor(tutor, Texts(), settings, settings.slots)
    trial = Trial(play(teacher, trial_seeds), play(greedy, trial_seeds))
    return None if trial.is_model_behind else tutor


def _read_examples(
    episode: Episode, labels: Sequence[str], warm_policy: WarmPolicy
) -> Iterator[_Example]:
    prior = WarmPrior(warm_policy)
    for state, label in zip(list_states(episode, GameKind()), labels, strict=True):
        _, features = prior.read(state)
        yield _Example(features, state.commands.index(label), label != episode.commands[state.turn])


def _fit(
    examples: Sequence[_Example], warm_policy: WarmPolicy, rng: np.random.Generator
) -> WarmPolicy:
    """Return a new policy that maximises the labels' likelihood."""
    tutor = WarmPolicy()
    tutor.boilerplates, tutor.loop_trial = warm_policy.boilerplates, warm_policy.loop_trial
    for number in rng.permutation(_EPOCHS * len(examples)).tolist():
        features, label, _ = examples[number % len(examples)]
        probs = tutor.predict(features, penalizes=tutor.loop_trial.penalizes)
        tutor.update(features, (np.arange(len(probs)) == label) - probs, _RATE)
    return tutor
