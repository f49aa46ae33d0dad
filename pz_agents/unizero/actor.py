"""Chooses commands for many episodes at once, with one batched search.

The actor asks the prior and the world model, and hands their numbers to the root policy
(``unizero/root.py``). When the prior plays alone, nothing is searched.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from pz_agents.acting.actor import (
    Choice,
    Position,
    prior_metrics,
)
from pz_agents.acting.choice_notes import WARM_START_NOTE, describe_parts
from pz_agents.acting.loop_trial import LoopTrial
from pz_agents.acting.root_prior import ActionScores, RootPrior
from pz_agents.search.mcts import (
    Mcts,
    Roots,
    SearchResult,
    root_statistics,
)
from pz_agents.search.tree import Floats
from pz_agents.unizero.base_method import GraphCounts, SearchActor
from pz_agents.unizero.root import RootInput, SearchOutput, Selection, make_root_policy
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.imagination import Imagination
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.search_records import SearchRecord
from pz_agents.worldmodel.texts import Texts

LOOP_PENALTY = "loop_penalty"
"""Among the statistics of a training turn with a loop trial: 1 if the penalty counted."""


class Actor(SearchActor):
    """Chooses the commands of many episodes, each in a slot, with one search over all of them.

    Args:
        slots: episodes alive at once.
        explore: whether roots get noise, and commands are drawn from the visits.
        commands: the commands, by number, that may be offered below a root from the beginning.
        prior: scores the commands at each root; None: the world model plays alone.
        alone: the prior's favourite is played, without a search.
        loop_trial: decides in which episodes `loop_penalty` counts; None: in all.
    """

    def __init__(
        self,
        model: WorldModel,
        texts: Texts,
        settings: LatentSettings,
        *,
        slots: int,
        explore: bool,
        commands: Sequence[int] = (),
        prior: RootPrior | None = None,
        alone: bool = False,
        loop_trial: LoopTrial | None = None,
    ) -> None:
        super().__init__(texts, settings, slots, prior)
        self._settings, self._explore, self._alone = settings, explore, alone
        self._root_policy = make_root_policy(settings)
        self._loop_trial = loop_trial
        self._penalizes = [loop_trial is None or loop_trial.penalizes] * slots
        self._mcts = Mcts(settings.search)
        self.imagination = Imagination(
            model,
            texts,
            slots=slots,
            nodes_per_tree=self._mcts.nodes_per_tree,
            branching=settings.branching,
            discount=settings.learner.discount,
        )
        self.imagination.learn_commands(commands)

    @property
    def commands(self) -> tuple[int, ...]:
        """The commands that its searches know."""
        return self.imagination.commands

    def begin(self, position: Position, turns: int, rng: np.random.Generator) -> None:
        """Draw whether a training episode has the loop penalty."""
        if self._loop_trial:
            self._penalizes[position.slot] = self._loop_trial.draw(rng)

    def watch(self, positions: Sequence[Position]) -> None:
        """Add positions to the world model's context of their episodes; ``choose`` does so too."""
        imagination = self.imagination
        imagination.forget([position.slot for position in positions if position.before is None])
        imagination.observe(
            [position.slot for position in positions],
            [position.state for position in positions],
            [position.before for position in positions],
        )

    def choose(
        self, positions: Sequence[Position], rngs: Sequence[np.random.Generator]
    ) -> list[Choice]:
        """Search from all positions at once; each has a slot and a generator of its own."""
        if self._alone:
            return super().choose(positions, rngs)
        return self.search(positions, rngs)

    def search(
        self,
        positions: Sequence[Position],
        rngs: Sequence[np.random.Generator],
        counts: Sequence[GraphCounts] = (),
    ) -> list[Choice]:
        """Search from all positions at once, with Go-Explore's ``counts`` for each, if any."""
        if not positions:
            return []
        prior_outputs = self.ask_prior(positions, rngs)
        positions = list(map(self._add_prior_output, positions, prior_outputs))
        counts = counts or [GraphCounts()] * len(positions)
        return self._search_roots(positions, prior_outputs, rngs, counts)

    def _search_roots(
        self,
        positions: Sequence[Position],
        prior_outputs: Sequence[ActionScores],
        rngs: Sequence[np.random.Generator],
        counts: Sequence[GraphCounts],
    ) -> list[Choice]:
        self.watch(positions)
        predicted, policies = self.imagination.roots(
            [position.slot for position in positions], [position.commands for position in positions]
        )
        inputs = list(
            map(self._root_input, positions, prior_outputs, policies, predicted.values, counts)
        )
        inputs = list(map(self._apply_loop_trial, positions, inputs))
        roots = list(map(self._root_policy.start, inputs, rngs))
        self.imagination.add_bonuses([root.bonus for root in roots])
        is_noiseless = self._settings.search.rule == "gumbel" and not self._explore
        result = self._mcts.search(
            Roots.join([root.prior for root in roots], predicted.values),
            self.imagination,
            None if is_noiseless else rngs,
        )
        choices = []
        for tree, (position, rng) in enumerate(zip(positions, rngs, strict=True)):
            search, value = _read_tree(result, tree), float(result.values[tree])
            choice = self._select(position, prior_outputs[tree], inputs[tree], search, value, rng)
            if not self._explore:
                line = self._mcts.best_line(tree, position.commands.index(choice.command))
                notes = {
                    "best_line": self.imagination.name_commands(line),
                    "imagined_steps": result.simulations,
                }
                choice = replace(choice, notes={**choice.notes, **notes})
            choices.append(choice)
        return choices

    def _apply_loop_trial(self, position: Position, root: RootInput) -> RootInput:
        return root if self._penalizes[position.slot] else _allow_repeats(root)

    def _add_prior_output(self, position: Position, prior_output: ActionScores) -> Position:
        """Return the position to search from. A subclass may add the prior's output to it."""
        return position

    def _root_input(
        self,
        position: Position,
        prior_output: ActionScores,
        policy: Floats,
        value: float,
        counts: GraphCounts,
    ) -> RootInput:
        prior_input, past = position.prior_input, self._past[position.slot]
        repeat_counts = Counter(
            command for seen, command, gain in past if seen == prior_input.observation and gain <= 0
        )
        repeats = np.array([float(repeat_counts[command]) for command in prior_input.commands])
        return RootInput(
            policy=policy,
            value=value,
            scores=prior_output.scores,
            idle=prior_input.idle,
            explore=self._explore,
            novelty=counts.novelty,
            loops=counts.loops,
            repeats=repeats,
        )

    def _record_root(
        self, slot: int, root: RootInput, search: SearchOutput, selection: Selection
    ) -> object:
        """Return a choice's ``root``, from which a subclass's method learns."""
        return None

    def _select(
        self,
        position: Position,
        prior_output: ActionScores,
        root: RootInput,
        search: SearchOutput,
        value: float,
        rng: np.random.Generator,
    ) -> Choice:
        """Let the root policy select a command of one tree, and record what the search saw."""
        prior, visits, q, _, _ = search
        selection = self._root_policy.select(root, search, rng)
        notes: dict[str, Any] = {"values": _q_values(position, visits, q)}
        if not self._explore:
            tried = [selection.played, *np.flatnonzero(visits).tolist()]
            notes |= describe_parts(position.prior_input, prior_output, selection.stages, tried)
            if selection.reason and prior_output.scores is not None:
                favourite = position.prior_input.commands[int(np.argmax(prior_output.scores))]
                notes |= {"overruled": favourite, "overruled_by": selection.reason}
            if self._settings.warm_start and "llm_prior" in notes:
                notes[WARM_START_NOTE] = notes.pop("llm_prior")
        statistics = root_statistics(prior, visits) | prior_metrics(
            prior_output, visits if visits.any() else prior
        )
        if self._explore and self._loop_trial:
            statistics[LOOP_PENALTY] = float(self._penalizes[position.slot])
        record = _record_search(prior_output, root, search)
        lists = self._lists[position.slot]  # empty where a wrapping actor reads the positions
        if lists and not lists[-1]:
            record = record._replace(is_sampled=np.ones(len(visits), np.bool_))
        return Choice(
            command=position.commands[selection.played],
            policy=selection.policy_target,
            value=value,
            search=record,
            statistics=statistics,
            thoughts=self._thoughts(prior_output),
            notes=notes,
            position=replace(position, text=None),  # hidden states are large
            root=self._record_root(position.slot, root, search, selection),
        )


def _read_tree(result: SearchResult, tree: int) -> SearchOutput:
    edges = result.at(tree)
    prior, visits, q, policy = (
        part[edges].copy() for part in (result.prior, result.visits, result.q, result.policy)
    )
    return SearchOutput(prior, visits, q, policy, int(result.chosen[tree]))


def _allow_repeats(root: RootInput) -> RootInput:
    """Lift the loop penalty from a trusted prior's favourite, or else from all commands.

    A head that has learned to wait may also wait for ever, against its prior.
    """
    if root.scores is None or root.trust.prior < 1:
        return replace(root, repeats=0 * root.repeats)
    return replace(root, repeats=np.where(root.scores < np.max(root.scores), root.repeats, 0.0))


def _record_search(
    prior_output: ActionScores, root: RootInput, search: SearchOutput
) -> SearchRecord:
    scores = np.array(() if prior_output.scores is None else prior_output.scores, np.float64)
    record = SearchRecord(scores, root.policy, search.prior, search.visits, search.q)
    if isinstance(root.advantages, np.ndarray):
        record = record._replace(head_advantages=root.advantages)
    if (samples := prior_output.samples) and samples.replies:
        record = record._replace(
            reply_ids=np.concatenate(samples.replies),
            reply_lengths=np.array(list(map(len, samples.replies))),
            reply_commands=np.array(samples.owners),
            reply_log_probs=np.array(samples.log_probs),
        )
    return record


def _q_values(position: Position, visits: Floats, q: Floats) -> dict[str, float]:
    """Return the Q-value of each command that the search visited."""
    commands = position.prior_input.commands
    return {commands[index]: round(float(q[index]), 4) for index in np.flatnonzero(visits).tolist()}
