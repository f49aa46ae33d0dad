"""The critic: a network of its own that says what a state is worth, and learns before the actor.

It begins as a copy of the policy's starting weights (or from a folder) with a head of zeros, so
that the first values are 0, and has its own optimizer, rate and number of updates. It is a
transformers sequence classifier with one label, and is saved as one.
"""

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from pz_agents.algorithms import CriticRule, load_algorithm
from pz_agents.algorithms.losses import Loss
from pz_agents.algorithms.rows import TrainRow
from pz_agents.config import Settings
from pz_agents.errors import ModelError, WrongModelError
from pz_agents.learner.micro_batch import MicroBatch, at_mask, micro_batch
from pz_agents.learner.policy import PolicyUpdater, RowUpdater, StepRows, group_numbers
from pz_agents.models import check_model, find_recipe_model, is_hub_id, model_folder, starting_model
from pz_agents.models._specs import PRETRAINED
from pz_agents.models._trie_scores import read_body
from pz_agents.models.chat.tokenizer import without_progress_bars
from pz_agents.models.files.folders import is_adapter
from pz_agents.models.network.architecture import states_at, vocabulary_of
from pz_agents.models.protocol import Message, past_reply
from pz_agents.models.transformers import Origin, TransformersModel
from pz_agents.models.weights.adapters import add_adapter, merged_state
from pz_agents.models.weights.classifiers import (
    MAKE,
    count_labels,
    find_tokenizer_folder,
    read_classifier,
    refuse_headless,
)
from pz_agents.models.weights.loading import base_folder
from pz_agents.training._run_files import read_tensors, write_tensors
from pz_agents.training.settings import TrainSettings, algorithm_options
from pz_agents.training.weights_once import restore_saved
from pz_agents.types import Trajectory
from pz_envs.seeding import derive_seed

if TYPE_CHECKING:
    from pz_agents.learner.sharding import Shards


_TAKES = {
    "critic_model": "`tiny`, a folder with a causal language model or a sequence classifier",
    "reward_model": "a folder with a transformers sequence classifier of one label",
}

_ALSO = "or such a model of the Hugging Face hub (ORG/NAME)"

GOES_ON = ("turns", "tokens", "time")
"""Limits after which an episode could have gone on; being cut for what was said is an end."""


class Critic(RowUpdater):
    """A value network with its optimizer.

    Args:
        policy: whose starting weights it copies, before any adapter.
        settings: of the run.
        options: of the algorithm; ``critic_model``, ``critic_learning_rate``,
            ``critic_update_steps`` and ``bootstrap`` are read here.
        rule: how the algorithm uses values.
        shown: what the policy would have been shown, from what the environment said last.
        shards: of this process, where it is a learner rank.

    Raises:
        ModelError: the architecture has no sequence classifier, or ``critic_model`` is none.
    """

    name = "critic"
    rate_setting = "critic_learning_rate"
    plays = False

    def __init__(
        self,
        policy: TransformersModel,
        settings: TrainSettings,
        options: Any,
        rule: CriticRule,
        shown: Callable[[str], str] = str,
        shards: Shards | None = None,
    ) -> None:
        self._policy = policy
        self._rule = rule
        self._options: Settings = options
        self._bootstraps: bool = options.bootstrap
        self._shown = shown
        changes = {
            "learning_rate": options.critic_learning_rate,
            "policy_update_steps": options.critic_update_steps,
        }
        module = value_network(policy.network, options.critic_model)
        self.origin = policy.origin
        if options.critic_model:
            folder = classifier_folder(options.critic_model, "critic_model")
            _fit_vocabulary(module, folder, policy)
            self.origin = Origin(base_folder(folder))
        if not settings.sharded:
            module.to(policy.network.device)
        self._networks = [module.base_model]
        super().__init__(module, settings.model_copy(update=changes), shards)

    def judge(
        self, step: int, played: Sequence[Trajectory], rows: Sequence[TrainRow]
    ) -> tuple[Sequence[TrainRow], dict[str, float]]:
        """Give the rows of the episodes ``played`` their advantages, then learn their returns.

        Returns the rows with advantages, and figures about them and about the updates. The number
        of the step decides in which order they are learned from.

        Raises:
            ModelError: too many updates in a row were not finite, or memory ran out.
        """
        values = self.values(rows)
        lasts = self._lasts(played, rows) if self._bootstraps else {}
        estimate = self._rule.estimate(rows, values, lasts, self._options)
        torch.manual_seed(derive_seed(self.settings.seed, "critic", step))
        learned = self.learn(estimate.rows, values, estimate.returns)
        return estimate.rows, {**estimate.stats, **learned}

    def values(self, rows: Sequence[TrainRow]) -> list[NDArray[np.float32]]:
        """Return the value [L] of what was there before each sampled token, 0 elsewhere."""
        return self.per_token(rows)

    def measure(self, batch: MicroBatch) -> Tensor:
        """Return the value [B, L] of what was there before each sampled token, 0 elsewhere.

        The head ``score`` is read at the positions that predict sampled tokens.
        """
        body, arithmetic = self.module.base_model, self._arithmetic

        def compute() -> Tensor:
            with arithmetic.products(self.device):
                if self._reads_tries() and len(batch.sampled_ids):
                    states = read_body(body, *batch.trie, arithmetic)
                else:
                    states = states_at(body, batch.predicting, input_ids=batch.ids)
                values = self.module.score(states)
            return at_mask(values.float().squeeze(-1), batch.mask)

        return self.run(self.module, compute)

    def learn(
        self,
        rows: Sequence[TrainRow],
        values: Sequence[NDArray[np.float32]],
        returns: Sequence[NDArray[np.float32]],
    ) -> dict[str, float]:
        """Take every update on the rows and return the means of the updates' figures.

        ``values``, from before any of the updates, and ``returns`` are [L] of each row.
        """
        if not rows:
            return {}
        step = self.step_rows(rows, {"values": values, "returns": returns})
        metrics = self.step_metrics(self.take(step))
        names = {
            "loss": "value_loss",
            "value_clip": "value_clip",
            "grad_norm": "critic_grad_norm",
            "learning_rate": "critic_learning_rate",
        }
        figures = {new: metrics[old] for old, new in names.items() if old in metrics}
        return {**figures, "critic_skipped_updates": self.skipped}

    def save(self, folder: Path) -> None:
        """Write ``critic/``, whole weights that transformers loads, and its optimizer's state."""
        self.save_model(folder / "critic", self._save_network)
        write_tensors(folder / "optimizer" / "critic.pt", self.checkpoint(folder))

    def _save_network(self, folder: Path) -> None:
        weights = dict(self.module.state_dict())
        if self.settings.lora_rank:
            body = merged_state(self.module.base_model)
            prefix = self.module.base_model_prefix
            weights = {f"{prefix}.{name}": tensor for name, tensor in body.items()}
            weights["score.weight"] = self.module.score.weight
        with without_progress_bars():
            self.origin.save(self.module, folder, weights)

    def load(self, folder: Path, state: Mapping[str, Any]) -> None:
        """Go on from what ``save`` wrote into ``folder`` and from ``state()``."""
        saved = {**read_tensors(folder / "optimizer" / "critic.pt"), "state": state}
        self.resume(restore_saved(saved, self.module, folder / "critic"), folder)

    def _shuffle(self, rows: Sequence[TrainRow]) -> NDArray[np.intp]:
        """Shuffle whole groups, so that only one mini-batch reads a prompt.

        A CPU shuffles rows: its runs repeat exactly, and stored cells have that order.
        """
        if self.device.type == "cpu":
            return super()._shuffle(rows)
        groups = np.array(group_numbers(rows))
        count = int(groups.max(initial=-1)) + 1
        if count < self.settings.policy_update_steps or not self._reads_tries():
            return super()._shuffle(rows)
        return np.argsort(torch.randperm(count).numpy()[groups], kind="stable")

    def _add_adapter(self, rank: int | Mapping[str, Any], seed: int) -> None:
        add_adapter(self.module.base_model, rank, seed)
        self.module.score.float()

    def _lasts(self, played: Sequence[Trajectory], trained: Sequence[TrainRow]) -> dict[str, float]:
        """Return the value of where each episode was that a limit cut short, by trajectory."""
        ends = {row.trajectory_id: row for row in trained}
        cut = [item for item in played if item.truncated in GOES_ON and item.key in ends]
        rows = [self._after(ends[item.key], item.final_observation) for item in cut]
        values = self.values(rows)
        return {item.key: float(value[-1]) for item, value in zip(cut, values, strict=True)}

    def _after(self, row: TrainRow, observation: str) -> TrainRow:
        """Return a row whose last token alone is valued: the first of the reply that never came."""
        policy = self._policy
        message: Message = {"role": "user", "content": self._shown(observation)}
        before = past_reply(policy, row.ids)
        after = policy.render([message], continuation=True)
        ids = np.concatenate([before, after, np.zeros(1, np.int32)])
        ids = ids[-policy.max_context :].astype(np.int32)
        mask = np.zeros(len(ids), np.bool_)
        mask[-1] = True
        zeros = np.zeros(len(ids), np.float32)
        indices = np.zeros(len(ids), np.int32)
        return TrainRow(
            ids, mask, zeros, indices, indices, zeros, row.trajectory_id, row.group_id, zeros
        )

    def microbatch_loss(self, step: StepRows, indices: NDArray[np.intp]) -> Loss:
        """Return a micro-batch's share of the critic's loss, and of figures to log."""
        batch = micro_batch(step.rows, indices, step.groups, self.device)
        width = slice(0, batch.mask.shape[1])
        loss: Loss = self._rule.loss(
            self.measure(batch),
            step.targets["values"][batch.indices, width],
            step.targets["returns"][batch.indices, width],
            batch.mask,
            step.totals,
            self._options,
        )
        return loss


def policy_and_critic(
    settings: TrainSettings,
    policy: TransformersModel,
    shown: Callable[[str], str] = str,
    shards: Shards | None = None,
    make_policy: Callable[..., PolicyUpdater] = PolicyUpdater,
) -> tuple[PolicyUpdater, Critic | None]:
    """Return what trains ``policy``, in place, and the critic where the algorithm has one."""
    rule = load_algorithm(settings.algorithm).critic
    # The critic copies the weights as they are before any adapter.
    critic = (
        Critic(policy, settings, algorithm_options(settings), rule, shown, shards) if rule else None
    )
    return make_policy(policy.network, settings, shards=shards), critic


def value_network(policy: Any, folder: str) -> Any:
    """Return a sequence classifier with one label, on the CPU, that is to be a critic.

    Args:
        policy: the network whose body is copied where ``folder`` is empty.
        folder: see ``classifier_folder``; a classifier's head is kept.

    Raises:
        ModelError: the architecture has no sequence classifier.
        WrongModelError: ``folder`` holds no model.
    """
    from transformers import AutoModelForSequenceClassification

    if folder:
        return _read_critic(classifier_folder(folder, "critic_model"))
    config = type(policy.config).from_dict(policy.config.to_dict())
    config.num_labels = 1
    try:
        with torch.random.fork_rng():
            torch.manual_seed(0)
            module = AutoModelForSequenceClassification.from_config(config)
    except ValueError as error:
        raise ModelError(
            f"transformers has no sequence classifier for {type(policy).__name__}, and the critic "
            "is one; take a model of another architecture, or an algorithm without a critic"
        ) from error
    module.base_model.load_state_dict(policy.base_model.state_dict())
    torch.nn.init.zeros_(module.score.weight)
    return module.eval()


def _read_critic(folder: Path) -> Any:
    """Return the classifier in ``folder``, with any adapter merged into it."""
    if is_adapter(folder) and not count_labels(folder):
        folder = Path(starting_model(str(folder)))
    module = read_classifier(folder)
    if not hasattr(module, "score"):
        raise WrongModelError(
            f"{folder} holds an encoder ({type(module).__name__}), which cannot value each token "
            f"of a reply. `critic_model` takes {_TAKES['critic_model']} made of one"
        )
    if is_adapter(folder):
        state, size = merged_state(module), vocabulary_of(module)
        module = read_classifier(base_folder(folder))
        module.resize_token_embeddings(size, mean_resizing=False)
        module.load_state_dict(state)
    return module


def _fit_vocabulary(module: Any, folder: Path, policy: TransformersModel) -> None:
    """Give a critic embeddings for the policy's added tokens; each begins as the mean of the rest.

    Raises:
        WrongModelError: the critic has another tokenizer, so the policy's ids mean other words.
    """
    from transformers import AutoTokenizer

    tokenizer, size = policy.chat_tokenizer.tokenizer, vocabulary_of(module)
    words = tokenizer.get_vocab().items() - tokenizer.get_added_vocab().items()
    source = find_tokenizer_folder(folder)
    is_shared = all(number < size for _, number in words)
    if is_shared and source is not None:
        own: Any = AutoTokenizer.from_pretrained(source)
        is_shared = words <= own.get_vocab().items()
    if not is_shared:
        raise WrongModelError(
            f"`critic_model` {folder} has another vocabulary ({size:,} tokens) than the policy "
            f"{policy.name} ({policy.vocabulary:,}), whose token ids it must read. Take a model "
            "with the policy's tokenizer, or leave `critic_model` out"
        )
    if size < policy.vocabulary:
        rows = module.resize_token_embeddings(policy.vocabulary, mean_resizing=False).weight.data
        rows[size:] = rows[:size].mean(0)


def classifier_folder(
    spec: str, setting: Literal["critic_model", "reward_model"], *, weights: bool = True
) -> Path:
    """Return the folder of a setting's model, with or without downloading its ``weights``.

    Raises:
        WrongModelError: there is no such model, transformers can make no classifier of it, or it
            is to give rewards and is a language model; the message says what the setting takes.
    """
    from transformers import MODEL_FOR_SEQUENCE_CLASSIFICATION_MAPPING, AutoConfig

    takes = f"`{setting}` takes {_TAKES[setting]}, {_ALSO}"
    is_policy = spec in ("tiny", *PRETRAINED) or find_recipe_model(spec)
    if is_policy and setting == "critic_model":
        return model_folder(spec)
    if is_policy:
        raise WrongModelError(f"`{spec}` is a language model and gives no score. {takes}. {MAKE}")
    if not is_hub_id(spec) and not Path(spec).expanduser().is_dir():
        made = f" {MAKE}" if setting == "reward_model" else ""
        raise WrongModelError(f"No model `{spec}` (no {spec}/config.json). {takes}.{made}")
    folder = model_folder(spec) if weights else check_model(spec)
    base = base_folder(folder, weights=False)
    try:
        kind = type(AutoConfig.from_pretrained(base, local_files_only=True))
    except (OSError, ValueError) as error:
        raise WrongModelError(f"{folder} holds no model: {error}. {takes}") from error
    if kind not in MODEL_FOR_SEQUENCE_CLASSIFICATION_MAPPING:
        raise WrongModelError(f"transformers has no sequence classifier for {folder}. {takes}")
    if setting == "reward_model":
        labels = count_labels(folder)
        if labels == 0:
            raise refuse_headless(folder)
        if labels not in (None, 1):
            raise WrongModelError(f"{folder} gives {labels} scores, not one. {takes}")
        if find_tokenizer_folder(folder) is None:  # transformers would make an empty one
            raise WrongModelError(f"{folder} holds no tokenizer to read conversations with. {MAKE}")
    return folder
