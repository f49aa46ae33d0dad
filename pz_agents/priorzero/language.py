"""The language model of a PriorZero run, and its training: towards the visits, and what paid.

loss = sft_weight SFT + rft_weight RFT + kl KL, each a mean over the whole optimizer batch. SFT is
the cross-entropy of the visits' shares to the prior over all of a state's commands, RFT the policy
gradient on the tokens of the command that was played, KL the k3 estimate to the model as it was at
the start on the same tokens. The network stays in evaluation mode: what is trained is what plays,
and no random state needs saving.

``Memory`` shows the replay's turns as the language model would have seen them. A turn becomes a
decision when it is drawn: its prompt is written anew from the segment's texts, unless the model
thought aloud before it, and its advantage is the reward or the world model's estimate. ``Guidance``
is what a run has of a language model, however that is trained (``ppo.py`` has another way).
"""

from __future__ import annotations

import json
import math
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor
from torch.nn.utils.rnn import pad_sequence

from pz_agents._legacy.checkpoints import upgrade_priorzero_state
from pz_agents.algorithms.losses import (
    Loss,
    clipped_policy_loss,
    kl_estimate,
    policy_gradient_loss,
    ratio,
    soft_cross_entropy,
)
from pz_agents.errors import ModelError
from pz_agents.models import load_model, untrainable
from pz_agents.models.adapters import ADAPTER_CONFIG, without_adapter
from pz_agents.models.architecture import candidate_log_probs, lay_out, takes_tree_mask
from pz_agents.models.protocol import LanguageModel
from pz_agents.priorzero.prior import Decision, LanguagePrior, Moment
from pz_agents.priorzero.settings import (
    GuidedSettings,
    LanguageLearnerSettings,
    PriorZeroSettings,
)
from pz_agents.search.planner import visit_policy
from pz_agents.search.tree import Floats
from pz_agents.training import checkpoint
from pz_agents.training._run_files import read_tensors, write_tensors
from pz_agents.training.policy import reference_of
from pz_agents.training.settings import RankSettings
from pz_agents.training.update import Step, Updater, autocast_type, learning_device
from pz_agents.types import Ids
from pz_agents.worldmodel.learner import WorldModelLearner, n_step_values
from pz_agents.worldmodel.network import expectation
from pz_agents.worldmodel.replay import Replay, Segment
from pz_agents.worldmodel.texts import Texts, state_text
from pz_envs.seeding import generator

if TYPE_CHECKING:
    from pz_agents.training.ranks import Team
    from pz_agents.training.sharding import Shards

FOLDER = "language"
"""Where a checkpoint keeps the language model; ``model`` in there is what ``load_model`` takes."""

_MERGED = "start"
_STATE = "language.pt"
_LOGGED = (
    *("total_loss", "sft_loss", "sft_kl", "agreement", "entropy"),
    *("rft_loss", "ratio", "kl", "grad_norm"),
)


@dataclass(frozen=True, slots=True, eq=False)
class Origin:
    """Where a segment comes from.

    instruction: the task's rules.
    prefixes: [L] what the model thought before each turn; None where the prompt says it all.
    env, env_seed: the game's id and what decided the episode, so that it can be played again.
    """

    instruction: str
    prefixes: tuple[Ids | None, ...] | None = None
    env: str = ""
    env_seed: int = 0

    def plain(self) -> list[Any]:
        """Return plain objects and tensors, for torch.save."""
        prefixes = self.prefixes and [
            None if ids is None else torch.from_numpy(np.asarray(ids)) for ids in self.prefixes
        ]
        return [self.instruction, prefixes, self.env, self.env_seed]

    @staticmethod
    def of(instruction: str, prefixes: Sequence[Any] | None, *place: Any) -> Origin:
        """Return what ``plain`` was called on; earlier versions saved no ``place``."""
        thoughts = [None if ids is None else ids.numpy() for ids in prefixes or ()]
        return Origin(sys.intern(instruction), tuple(thoughts) or None, *place)


class Memory:
    """A replay's turns as a language model sees them; its segments have an ``Origin``.

    With ``read_instruction`` the states' texts begin with the instruction.
    """

    def __init__(self, replay: Replay, texts: Texts, *, read_instruction: bool) -> None:
        self._replay, self._texts, self._read_instruction = replay, texts, read_instruction

    def draw(self, count: int, random: np.random.Generator) -> list[tuple[Segment, int]]:
        """Return drawn turns, each with its segment and at most once if there are enough."""
        total, segments = len(self._replay), self._replay.segments
        if not total:
            return []
        chosen = random.choice(total, size=count, replace=count > total)
        return [(segments[owner], turn) for owner, turn in self._replay.locate(chosen)]

    def decisions(
        self,
        drawn: Sequence[tuple[Segment, int]],
        prior: LanguagePrior,
        world: WorldModelLearner | None,
    ) -> list[Decision]:
        """Return drawn turns as the language learner takes them; what fits no prompt is left out.

        Their advantages are the world model's or, where there is none, the rewards.
        """
        advantages: dict[Segment, Floats] = {}
        decisions = []
        for segment, turn in drawn:
            if segment not in advantages:
                advantages[segment] = (
                    np.array(segment.rewards)
                    if world is None
                    else estimate_advantages(world, segment, self._texts)
                )
            moment = self.moment(segment, turn, prior.settings.history)
            prefix = segment.origin.prefixes[turn] if segment.origin.prefixes else None
            try:
                decisions.append(
                    prior.decision(
                        prior.prefix(moment) if prefix is None else prefix,
                        moment.commands,
                        segment.visits[turn],
                        segment.lists[turn].index(segment.actions[turn]),
                        float(advantages[segment][turn]),
                    )
                )
            except ModelError:
                # No prompt fits, which was counted when the turn was played.
                continue
        return decisions

    def moment(self, segment: Segment, turn: int, history: int) -> Moment:
        """Return a turn as a language model sees it, with up to ``history`` past turns."""
        return Moment(
            self._observation(segment, turn),
            segment.origin.instruction,
            self.strings(segment.lists[turn]),
            tuple(
                (
                    self._observation(segment, past),
                    self._texts.string(segment.actions[past]),
                    segment.rewards[past],
                )
                for past in range(max(turn - history, 0), turn)
            ),
        )

    def strings(self, numbers: Sequence[int]) -> tuple[str, ...]:
        """Return the texts of these numbers."""
        return tuple(map(self._texts.string, numbers))

    def _observation(self, segment: Segment, turn: int) -> str:
        """Return what the environment said: a state's text without additions."""
        text = self._texts.string(segment.observations[turn])
        text = text.removesuffix(state_text("", self.strings(segment.lists[turn])))
        if self._read_instruction:
            text = text.removeprefix(f"{segment.origin.instruction}\n")
        return text


@torch.no_grad()
def estimate_advantages(world: WorldModelLearner, segment: Segment, texts: Texts) -> Floats:
    """Return z_t - v(o_t) of each turn: [L].

    z is the n-step target with the target network's bootstrap, v the trained network's value, both
    with the context that they have in play.
    """
    settings = world.settings
    length, ahead = len(segment.actions), settings.td_steps
    numbers = list(dict.fromkeys(segment.observations))
    places = [numbers.index(number) for number in segment.observations]
    # Rows past the end repeat the last observation; the targets pass over them.
    at = torch.tensor([*places, *[places[-1]] * (ahead - 1)])[None]
    played = [*segment.actions, *[texts.intern("")] * ahead]
    states, bags = texts.states(numbers), texts.bags(played)

    def values(model: Any) -> torch.Tensor:
        was_training = model.training
        model.eval()
        latents = model.encode_observations(states)[at]
        known, _ = model(latents, model.encode_actions(bags)[None])
        model.train(was_training)
        return expectation(model.value_head(known)).cpu()

    rewards = torch.zeros(1, length + ahead)
    rewards[0, :length] = torch.tensor(segment.rewards)
    targets = n_step_values(
        rewards,
        values(world.target),
        torch.tensor([length]),
        torch.tensor([segment.terminated]),
        ahead,
        settings.discount,
    )
    return (targets - values(world.model)[:, :length])[0].double().numpy()


class Guidance:
    """The language model of a run, and the prior that it gives; subclasses train it.

    Attributes:
        prior: judges with whatever the weights are now.
        asked: whether the search asks it (mode ``off`` does not).
    """

    def __init__(self, settings: GuidedSettings, source: str) -> None:
        self.source = source
        self.model = load_model(source)
        self.prior = settings.prior(self.model)
        self.asked = settings.root.mode != "off"

    def lessons(
        self, memory: Memory, updates: int, world: WorldModelLearner, random: np.random.Generator
    ) -> list[Any]:
        """Draw what ``updates`` optimizer steps need; in ``parallel``, before the world learns."""
        raise NotImplementedError

    def learn(self, lessons: list[Any]) -> dict[str, float]:
        """Learn from what ``lessons`` returned; returns what to log."""
        raise NotImplementedError

    def hand_to(self, team: Team) -> None:
        """Let learner ranks do the learning."""
        raise NotImplementedError

    def save(self, folder: Path) -> None:
        """Write what is trained into a checkpoint's folder."""

    def load(self, folder: Path) -> None:
        """Go on from ``save``."""

    def close(self) -> None:
        """End what was started."""


class SearchGuidance(Guidance):
    """Trains the language model on what the searches find."""

    def __init__(self, settings: PriorZeroSettings, source: str) -> None:
        super().__init__(settings, source)
        self._settings = settings
        (self._learner,) = make_learners(settings, self.model)

    def hand_to(self, team: Team) -> None:
        """Let learner ranks do the learning."""
        team.build(make_learners, self._settings, self.source, [self._learner])

    def lessons(
        self, memory: Memory, updates: int, world: WorldModelLearner, random: np.random.Generator
    ) -> list[Decision]:
        """Draw the decisions of ``updates`` optimizer steps."""
        settings = self._learner.settings
        drawn = memory.draw(updates * settings.microbatch * settings.accumulate, random)
        estimates = world if settings.critic == "world_model" else None
        return memory.decisions(drawn, self.prior, estimates)

    def learn(self, lessons: list[Decision]) -> dict[str, float]:
        """Learn from the decisions; returns what to log."""
        return {f"train/{name}": value for name, value in self._learner.learn(lessons).items()}

    def save(self, folder: Path) -> None:
        """Write what is trained into a checkpoint's folder."""
        (folder / FOLDER).mkdir()
        self._learner.save(folder / FOLDER)

    def load(self, folder: Path) -> None:
        """Go on from ``save``."""
        self._learner.load(folder / FOLDER)


def make_learners(
    settings: PriorZeroSettings, model: LanguageModel, shards: Shards | None = None
) -> list[LanguageLearner]:
    """Return what trains ``model``, in the process of the run or, with ``shards``, in a rank."""
    assert settings.language_learner is not None
    learner = LanguageLearner(
        model,
        settings.language_learner,
        seed=settings.seed,
        reduction=settings.guide.reduction,
        temperature=settings.root.temperature,
        ranks=settings,
        shards=shards,
    )
    return [learner]


def trained_model(policy: Path) -> Path | None:
    """Return the trained language model beside a policy, where there is one."""
    for folder in (policy / FOLDER, policy.parent / FOLDER / "model"):
        if folder.is_dir():
            return folder
    return None


def first_model(model: str, start: Path | None, folder: Path, *, resumed: bool) -> str:
    """Return the model that a run begins with, for ``load_model``.

    It is the one beside the policy ``start``, or else ``model``. Of an adapter the run's ``folder``
    gets the whole weights, for a new adapter to belong to; a ``resumed`` run has them already.
    """
    from pz_agents.models.transformers import TransformersModel

    source = trained_model(start) if start else None
    if source is None or not (source / ADAPTER_CONFIG).is_file():
        return str(source or model)
    merged = folder / _MERGED
    if not resumed:
        whole = load_model(model)
        if not isinstance(whole, TransformersModel):
            raise ModelError(
                f"`{whole.name}` cannot take over the adapter in {source}; set `language.model` to "
                "what that was trained on"
            )
        whole.load_weights(source)
        checkpoint.write_folder(merged, whole.save)
    return str(merged)


@dataclass(frozen=True, slots=True, eq=False)
class Lesson:
    """A decision with its numbers worked out.

    shares: [A] what to imitate; None: nothing. advantage: None: not paid for.
    old: [N] the played tokens' log-probs before the call's first update; None: those of now.
    """

    decision: Decision
    shares: NDArray[np.float64] | None
    advantage: float | None
    old: Tensor | None = None

    @property
    def played(self) -> Ids:
        """The tokens of the played command."""
        return self.decision.candidates[self.decision.played]


class Totals(NamedTuple):
    """What an optimizer batch holds: states to imitate, and played tokens with an advantage."""

    states: float
    rewarded: float
    played: float

    @property
    def tokens(self) -> float:
        """How much there is to learn."""
        return self.states + self.rewarded

    @classmethod
    def of(cls, lessons: Sequence[Lesson]) -> Totals:
        """Return what ``lessons`` hold."""
        return cls(
            states=float(sum(lesson.shares is not None for lesson in lessons)),
            rewarded=float(
                sum(len(lesson.played) for lesson in lessons if lesson.advantage is not None)
            ),
            played=float(sum(len(lesson.played) for lesson in lessons)),
        )


class LanguageLearner(Updater):
    """Trains a local model in place; what plays with the model plays with the new weights.

    Args:
        model: of transformers; its weights as they are now are what the KL is to.
        settings: weights of the losses, and of the optimizer.
        seed: decides the adapter's start and the order of decisions.
        reduction: of the prior that plays (``LanguageSettings.reduction``).
        temperature: likewise (``PriorSettings.temperature``).
        ranks: how the model is spread over devices.
        shards: of this process, where it is a learner rank.

    Raises:
        ModelError: the model's weights are not here to be trained (a server's, a script's).
    """

    name = "language model"
    rate_setting = "language_learner.learning_rate"

    def __init__(
        self,
        model: LanguageModel,
        settings: LanguageLearnerSettings,
        *,
        seed: int,
        reduction: Literal["mean", "sum"] = "mean",
        temperature: float = 1.0,
        ranks: RankSettings | None = None,
        shards: Shards | None = None,
    ) -> None:
        from pz_agents.models.transformers import TransformersModel

        if not isinstance(model, TransformersModel):
            raise ModelError(f"{untrainable(model.name)}, or train the world model alone")
        network = self._reference = model.network
        if settings.kl:
            self._reference = reference_of(network, bool(settings.lora_rank), ranks, shards)
        if shards is not None:
            for whole in (network, self._reference):
                takes_tree_mask(whole)  # remembered: it cannot be tried on shards
        super().__init__(
            network,
            learning_rate=settings.learning_rate,
            max_grad_norm=settings.max_grad_norm,
            autocast=autocast_type(settings.precision, learning_device(network, ranks)),
            lora_rank=settings.lora_rank,
            seed=seed,
            budget=settings.microbatch,
            ranks=ranks,
            shards=shards,
            betas=(0.9, 0.95),
            weight_decay=settings.weight_decay,
        )
        model.autocast = self.autocast
        self.model, self.settings = model, settings
        self._seed, self._reduction, self._temperature = seed, reduction, temperature
        self.place_reference(self._reference)

    def learn(self, decisions: Sequence[Decision]) -> dict[str, float]:
        """Go through ``decisions`` once, ``microbatch * accumulate`` an optimizer step.

        Advantages of ``critic`` ``world_model`` are normalised over the whole call: give a phase's
        decisions together. ``model.version`` grows by one where anything was learned.

        Returns:
            Means over the updates: ``llm_total_loss``, ``llm_sft_loss``, ``llm_sft_kl`` (KL(visits
            || prior), the part that can be learned), ``llm_agreement`` (of the prior's favourite
            with the visits'), ``llm_entropy`` (of the prior), ``llm_rft_loss``, ``llm_ratio``,
            ``llm_kl``, ``llm_grad_norm``, each where it was asked for; and ``llm_updates``,
            ``llm_skipped_updates`` so far. Nothing without decisions.
        """
        if not decisions:
            return {}
        began = self.updates
        random = generator(self._seed, "language", self.updates + self.skipped)
        lessons = self._lessons(decisions)
        order = random.permutation(len(lessons))
        size = self.settings.microbatch * self.settings.accumulate
        parts = [order[first : first + size] for first in range(0, len(order), size)]
        metrics = self.step_metrics(self.take(self._step(lessons, parts)))
        metrics["total_loss"] = metrics["loss"]
        if self.updates > began:
            self.model.version += 1
        logged = {f"llm_{name}": metrics[name] for name in _LOGGED if name in metrics}
        return {**logged, "llm_updates": self.updates, "llm_skipped_updates": self.skipped}

    def share(self, step: Step, numbers: NDArray[np.intp]) -> Loss:
        """Return a micro-batch's share of the loss, and of figures to log."""
        settings, totals = self.settings, step.totals
        lessons: list[Lesson] = [step.rows[number] for number in numbers]
        groups, places = sequences(lessons)
        log_probs, owners = self._score(self.module, lessons, groups)
        loss = 0.0 * log_probs.sum()
        figures: dict[str, Tensor] = {}
        if totals.states:
            lengths = torch.bincount(owners).float()
            sums = torch.zeros_like(lengths).index_add(0, owners, log_probs)
            means = sums / lengths
            scores = (means if self._reduction == "mean" else sums) / self._temperature
            figures |= imitation(lessons, groups, scores, means, totals.states)
            loss = loss + settings.sft_weight * figures["sft_loss"]
        played = log_probs[torch.isin(owners, places.to(self.device))]
        if totals.rewarded:
            figures |= reinforcement(lessons, played, totals, settings)
            loss = loss + settings.rft_weight * figures["rft_loss"]
        if settings.kl:
            is_adapter = self._reference is self.module
            with without_adapter(self.module) if is_adapter else nullcontext():
                reference = self._played(self._reference, lessons)
            mask = torch.ones_like(played, dtype=torch.bool)
            figures["kl"] = kl_estimate(played, reference, mask).sum() / totals.played
            loss = loss + settings.kl * figures["kl"]
        return Loss(loss, figures)

    def pack(self, step: Step) -> bytes:
        """Return the decisions and their mini-batches."""
        decisions = [asdict(lesson.decision) for lesson in step.rows]
        return json.dumps([decisions, step.minibatches], default=lambda a: a.tolist()).encode()

    def unpack(self, packed: bytes) -> Step:
        """Return the step that ``pack`` was given."""
        plain, minibatches = json.loads(packed)
        decisions = [
            Decision(
                np.array(values["prefix_ids"], np.int32),
                tuple(np.array(ids, np.int32) for ids in values["candidates"]),
                np.array(values["visits"]),
                values["played"],
                values["advantage"],
                None if values["ranking"] is None else np.array(values["ranking"], np.int32),
            )
            for values in plain
        ]
        return self._step(self._lessons(decisions), [np.array(part) for part in minibatches])

    def too_large(self, step: Step) -> str:
        """Return how long the longest prompt is, and which settings take less memory."""
        longest = max(len(step.rows[number].decision.prefix_ids) for number in step.numbers)
        return (
            f"one decision behind a prompt of up to {longest} tokens. Set `lora_rank` (16 is "
            "usual) or lower `history`"
        )

    def save(self, folder: Path) -> None:
        """Write all that ``load`` needs; ``folder / "model"`` is what ``load_model`` takes.

        Of a model with an adapter it is the adapter alone.
        """
        self.model.save(Path(folder) / "model")
        write_tensors(Path(folder) / _STATE, self.checkpoint(Path(folder)))

    def load(self, folder: Path) -> None:
        """Go on from ``save``, bit for bit; what the KL is to stays as it was."""
        folder = Path(folder)
        saved = read_tensors(folder / _STATE)
        self.resume(upgrade_priorzero_state(saved, self.module, folder), folder)
        self.model.version += 1

    def _lessons(self, decisions: Sequence[Decision]) -> list[Lesson]:
        settings = self.settings
        advantages = np.array([decision.advantage for decision in decisions], np.float64)
        paid = np.full(len(decisions), settings.rft_weight > 0)
        if settings.critic == "world_model":
            advantages = normalised(advantages)
        else:
            paid &= advantages != 0.0
        lessons = []
        for decision, advantage, is_paid in zip(decisions, advantages, paid, strict=True):
            shares = None
            if settings.sft_weight > 0 and np.any(decision.visits):
                visits = np.asarray(decision.visits, np.float64)
                # In shares of the most visited, so that `visit_policy` takes counts and shares.
                shares = visit_policy(visits / visits.max(), settings.target_temperature)
            lessons.append(Lesson(decision, shares, float(advantage) if is_paid else None))
        return lessons

    def _step(self, lessons: list[Lesson], minibatches: Sequence[NDArray[np.intp]]) -> Step:
        """Return the step; where later updates clip, with the log-probs before the first one."""
        if self.settings.rft == "clipped" and len(minibatches) > 1 and self.team is None:
            for part in [part for batch in minibatches for part, _ in self.parts(lessons, batch)]:
                rows = [lessons[number] for number in part]
                lengths = [len(lesson.played) for lesson in rows]
                log_probs = torch.split(self._played(self.module, rows), lengths)
                for number, old in zip(part, log_probs, strict=True):
                    lessons[number] = replace(lessons[number], old=old)
        sums = [Totals.of([lessons[number] for number in batch]) for batch in minibatches]
        return Step(rows=lessons, minibatches=minibatches, sums=sums)

    @torch.no_grad()
    def _played(self, network: Any, lessons: Sequence[Lesson]) -> Tensor:
        """Return the log-probs of the played commands' tokens, one after the other."""
        return self._score(network, lessons, [[lesson.played] for lesson in lessons])[0]

    def _score(
        self, network: Any, lessons: Sequence[Lesson], groups: Sequence[Sequence[Ids]]
    ) -> tuple[Tensor, Tensor]:
        """Return the log-probs [T] of the groups' tokens, and the number [T] of their sequence."""

        def compute() -> tuple[Tensor, Tensor]:
            layout = lay_out(network, [lesson.decision.prefix_ids for lesson in lessons], groups)
            return candidate_log_probs(network, layout, self.autocast), layout.sequences

        return self.run(network, compute)


def normalised(advantages: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return (advantages - mean) / standard deviation; zeros where all are equal."""
    centred = advantages - advantages.mean()
    spread = float(centred.std())
    return centred / spread if spread > 0.0 else np.zeros_like(centred)


def sequences(lessons: Sequence[Lesson]) -> tuple[list[list[Ids]], Tensor]:
    """Return what to score behind each prefix, and the numbers of the played commands.

    It is all commands where the visits are imitated; otherwise the played one, with the ranked
    list behind it where that is imitated.
    """
    groups: list[list[Ids]] = []
    places = []
    count = 0
    for lesson in lessons:
        decision = lesson.decision
        group, place = [lesson.played], 0
        if lesson.shares is not None and decision.ranking is not None:
            group.append(decision.ranking)
        elif lesson.shares is not None:
            group, place = list(decision.candidates), decision.played
        places.append(count + place)
        groups.append(group)
        count += len(group)
    return groups, torch.tensor(places)


def imitation(
    lessons: Sequence[Lesson],
    groups: Sequence[Sequence[Ids]],
    scores: Tensor,
    means: Tensor,
    states: float,
) -> dict[str, Tensor]:
    """Return a micro-batch's share of the cross-entropy to visits, and of figures of the prior.

    Args:
        lessons: L of the micro-batch.
        groups: [L] the sequences of each.
        scores: [M] of the sequences, whose softmax is the prior.
        means: [M] of the sequences' log-probs a token.
        states: of the optimizer batch.
    """
    starts = np.cumsum([0, *(len(group) for group in groups)])
    ranked = means.new_zeros(())
    rows: list[int] = []
    for number, lesson in enumerate(lessons):
        if lesson.shares is not None and lesson.decision.ranking is not None:
            ranked = ranked - means[starts[number] + 1] / states
        elif lesson.shares is not None:
            rows.append(number)
    if not rows:
        return {"sft_loss": ranked}
    states_scores = [scores[starts[number] : starts[number + 1]] for number in rows]
    table = pad_sequence(states_scores, batch_first=True, padding_value=-math.inf)
    targets = [torch.tensor(lessons[number].shares, dtype=torch.float32) for number in rows]
    shares = pad_sequence(targets, batch_first=True).to(scores.device)
    loss = soft_cross_entropy(table, shares, states)
    prior = torch.softmax(table.detach(), -1)
    best = shares.gather(-1, prior.argmax(-1, keepdim=True))[:, 0] == shares.amax(-1)
    return {
        "sft_loss": loss + ranked,
        "sft_kl": loss.detach() - torch.special.entr(shares).sum() / states,
        "agreement": best.float().sum() / states,
        "entropy": torch.special.entr(prior).sum() / states,
    }


def reinforcement(
    lessons: Sequence[Lesson], played: Tensor, totals: Totals, settings: LanguageLearnerSettings
) -> dict[str, Tensor]:
    """Return a micro-batch's share of the policy gradient's loss, and of the mean policy ratio.

    ``played`` [N] are the log-probs of the played commands' tokens, one command after the other.
    """
    counts = torch.tensor([len(lesson.played) for lesson in lessons])

    def repeat(values: Sequence[float | bool], kind: torch.dtype) -> Tensor:
        """Return [N]: each lesson's value for all tokens of its command."""
        return torch.tensor(values, dtype=kind).repeat_interleave(counts).to(played.device)

    advantages = repeat([lesson.advantage or 0.0 for lesson in lessons], torch.float32)
    mask = repeat([lesson.advantage is not None for lesson in lessons], torch.bool)
    old = [lesson.old for lesson in lessons if lesson.old is not None]
    ratios = ratio(played, torch.cat(old) if old else played.detach(), mask)
    if settings.rft == "clipped":
        losses = clipped_policy_loss(ratios, advantages, mask, settings.clip, settings.clip)
    else:
        losses = policy_gradient_loss(played, advantages, mask)
    return {
        "rft_loss": losses.sum() / totals.rewarded,
        "ratio": ratios.detach()[mask].sum() / totals.rewarded,
    }
