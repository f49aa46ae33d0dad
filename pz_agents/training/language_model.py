"""How a run trains a language model: play, store, give credit, learn.

Episodes go through ``experience.db`` in the run's folder. Each step's tasks, sampling and row order
follow from (run seed, step) alone. So a run that was cut short ends with the same bytes as one that
was not, where one process plays and learns in turn. Where other processes play (``run.py``), no
group is lost or trained on twice.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from pz_agents._legacy.checkpoints import upgrade_updater_state
from pz_agents.models import load_model, starting_model
from pz_agents.rollout import ExperienceStore, Lease
from pz_agents.rollout.loop import FailureBudget
from pz_agents.rollout.store import Role, check_free
from pz_agents.runtime import open_runtime
from pz_agents.training import checkpoint
from pz_agents.training._run_files import read_json, read_tensors, write_tensors
from pz_agents.training.fleet import Fleet, capacity, take_places
from pz_agents.training.memory import advice
from pz_agents.training.player import check, episode_figures
from pz_agents.training.run import AfterStep, Collect, Trainer
from pz_agents.training.settings import TrainSettings, check_resumable
from pz_envs.errors import DataError
from pz_envs.files import write_atomic
from pz_envs.imports import pause_gc

if TYPE_CHECKING:
    from pz_agents.algorithms.rows import TrainRow
    from pz_agents.training.episode_trainer import EpisodeTrainer
    from pz_agents.training.policy import RowUpdater
    from pz_agents.training.ranks import Team
    from pz_agents.types import Trajectory

Wait = Callable[[int, int], None]

_logger = logging.getLogger(__name__)


class LanguageModelTrainer(Trainer):
    """Trains a language model by an algorithm of ``pz_agents.algorithms``.

    This process plays the episodes, or a ``fleet`` of others that it looks after, or, with
    ``wait``, one that was started apart. That plays into the store with the weights that are
    published in ``folder/weights``, and ``wait`` is called over and over with the number of groups
    there are and that are needed. ``loop`` has the model and learns; None: one is made.
    """

    Settings = TrainSettings
    MODES = frozenset({"both", "explore", "train", "bench"})

    def __init__(
        self,
        settings: TrainSettings,
        folder: Path,
        resumed: Path | None,
        *,
        wait: Wait | None = None,
        fleet: Fleet | None = None,
        loop: EpisodeTrainer | None = None,
    ) -> None:
        with pause_gc():
            from pz_agents.training.critic import policy_and_critic
            from pz_agents.training.episode_trainer import EpisodeTrainer

        self.settings, self.folder = settings, folder
        self.wait, self.fleet = wait, fleet
        if fleet is not None:
            fleet.reset()
        self.in_turn = wait is None and (fleet is None or settings.batches_ahead == 0)
        self.budget = FailureBudget()
        self.done = checkpoint.step_of(resumed) if resumed else 0
        with contextlib.ExitStack() as stack:
            self.store = stack.enter_context(_open_store(folder, resumed, _role(wait)))
            self.team = stack.enter_context(_team(settings, fleet, folder))
            self.loop = loop or EpisodeTrainer.of_settings(settings, folder)
            self.actor, self.policy = self.loop.player, self.loop.policy
            stack.callback(self.actor.close)
            self.critic, self.learner = self.loop.critic, self.loop.updater
            self.updaters: list[RowUpdater] = [self.learner]
            if self.critic is not None:
                self.updaters.append(self.critic)
            if self.team is not None:
                source = starting_model(settings.model)
                self.team.build(policy_and_critic, settings, source, self.updaters)
            if resumed:
                self._load(resumed)
            # Without a checkpoint nothing that is stored belongs to this run's history, but for
            # what an explorer played with the weights that the run begins with.
            self.store.rollback(self.done if resumed or wait is not None else -1)
            self._opened = stack.pop_all()
        self._has_own_rewards = bool(settings.reward_function or settings.reward_model)
        if self._has_own_rewards and hasattr(self.actor.options, "max_rounds"):
            _logger.warning(
                "%s's dynamic sampling is off: `reward_function` and `reward_model` pay after a "
                "step's episodes are played. Groups with equal rewards are left out, not replaced",
                settings.algorithm,
            )
        self.whole = [updater.state() for updater in self.updaters]
        self.policy.version = self.learner.updates
        self.lease: Lease | None = None
        self.stale = 0
        self.metrics: dict[str, float] = {}

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Raise what is wrong with the settings; see ``player.check``."""
        check(settings, plays=plays and settings.runtime == "local")

    @classmethod
    def check_folder(
        cls,
        settings: TrainSettings,
        folder: Path,
        resume: str,
        *,
        wait: Wait | None = None,
        **parts: Any,
    ) -> None:
        """Raise what keeps a run from beginning in ``folder``, before anything in it changes."""
        cls.check(settings, plays=wait is None)
        store, config = folder / "experience.db", folder / "config.json"
        check_free(store, _role(wait))
        if resume == "never" and store.exists():
            with contextlib.suppress(DataError):
                ExperienceStore(store).close()  # so that it can be moved as one file
        # Before the first checkpoint only an explorer's episodes bind the trainer.
        begun = wait is not None and resume == "auto" and config.is_file()
        if begun and not checkpoint.steps_in(folder / "checkpoints"):
            check_resumable(read_json(config), settings, str(folder))

    @staticmethod
    def may_restart(settings: Any, **parts: Any) -> bool:
        """Return whether the run may go on by itself after a learner rank was lost.

        The model in a loop that was given may have weights that no checkpoint has.
        """
        return parts.get("loop") is None

    @staticmethod
    def memory_advice(settings: Any) -> str:
        """Return changes of the settings, each with the memory that the run would then take."""
        return advice(settings, max(settings.max_tokens_per_microbatch, settings.max_new_tokens))

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> Any:
        """Return the agent that plays with the trained model in ``folder``."""
        from pz_agents.sdk.loading import load_agent

        return load_agent("zeroshot", model=load_model(str(folder)), kwargs=kwargs)

    def take_steps(self, first: int, last: int, collect: Collect, after_step: AfterStep) -> None:
        """Take steps ``first`` to ``last`` in TRL's loop."""

        def rows_of(step: int) -> Sequence[TrainRow]:
            collect(step)
            return self._rows(step)

        def learned(step: int, metrics: Mapping[str, float]) -> bool:
            self._complete(step)
            complete = {**self.metrics, **metrics}
            goes_on = after_step(step, complete)
            self.loop.track(complete)
            return goes_on

        self._publish(self.done)
        self.loop.take_steps(first, last, rows_of, learned)

    def collect(self, step: int) -> None:
        """Have enough groups of episodes in the store."""
        self.stale = self._gather(step)
        if self.fleet is not None:
            self.fleet.make_room()

    def _rows(self, step: int) -> Sequence[TrainRow]:
        """Take the step's episodes out of the store and return their rows."""
        settings = self.settings
        # Who plays in turn with the learner trains on all that was played, also on groups that
        # a program played in place of others.
        count = self.store.unspent() if self.in_turn else settings.groups_per_step
        self.lease = self.store.lease(count, settings.sampling, seed=step)
        unpaid = [item for group in self.lease.groups for item in group]
        played = self.actor.pay(unpaid)
        rows, metrics = self._give_credit(step, played)
        self.metrics = {
            "version": float(self.policy.version),
            **episode_figures(played, self.policy.version),
            **metrics,
            **self.actor.progress(step),
            "rows": float(len(rows)),
            "stale_groups": float(self.stale),
        }
        if self._has_own_rewards:
            self.metrics["env_reward"] = episode_figures(unpaid, self.policy.version)["reward"]
        return rows

    def _complete(self, step: int) -> None:
        """Publish the weights that a step has left, and give back its episodes."""
        settings = self.settings
        assert self.lease is not None
        self.policy.version = self.learner.updates
        for updater in self.updaters:
            updater.schedule.observe(self.metrics["reward"])
        self._publish(step)
        self.store.ack(self.lease, step, settings.max_uses)
        self.done = step
        self.whole = [updater.state() for updater in self.updaters]

    def evaluate(self) -> tuple[dict[str, float], float]:
        """Return what held-out episodes measure, and what the environment's tables show of it."""
        play = self.fleet.play_held_out if self.fleet and self.settings.engines else None
        metrics = self.actor.evaluate(self.settings.eval_episodes, play)
        named = {f"eval_{name}": value for name, value in metrics.items()}
        return named, self.actor.score(metrics)

    def undo_step(self) -> bool:
        """Return whether no weight has moved since the last step; the counters go back to it."""
        if self.team is not None and self.team.broken:
            return False
        pairs = list(zip(self.updaters, self.whole, strict=True))
        if any(updater.updates != state["updates"] for updater, state in pairs):
            return False
        for updater, state in pairs:
            updater.load_counters(state)
        return True

    def close(self) -> None:
        """Close the environments, end the learner ranks and close the store."""
        self._opened.close()

    def _give_credit(
        self, step: int, played: Sequence[Trajectory]
    ) -> tuple[Sequence[TrainRow], dict[str, float]]:
        """Return the rows of the step's episodes with their advantages, and figures about them."""
        algorithm, options = self.actor.algorithm, self.actor.options
        if self.critic is None:
            credit = algorithm.credit(self.learner.with_kl_in_rewards(played), options)
            return credit.rows, {**credit.stats, **self.learner.kl_figures}
        credit = algorithm.credit(played, options)
        rows = self.learner.with_kl_in_token_rewards(credit.rows, len(played))
        rows, figures = self.critic.judge(step, played, rows)
        return rows, {**credit.stats, **self.learner.kl_figures, **figures}

    def _gather(self, step: int) -> int:
        """Have enough groups in the store; returns how many were too old to be used."""
        settings, needed = self.settings, self.settings.groups_per_step
        usable = range(step - 1 - settings.max_staleness, step)
        stale = self.store.drop_stale(usable, step)
        if self.in_turn:
            if self.store.unspent() < needed:
                play = self.actor.play if self.fleet is None else self.fleet.play
                self._keep(play(step), step - 1)
            return stale
        while (ready := self._play_ahead()) < needed:
            if self.wait is not None:
                self.wait(ready, needed)
            elif self.fleet is not None:
                for share in self.fleet.finished():
                    self._keep(share.episodes, share.step, max(share.number, self.store.batches))
            stale += self.store.drop_stale(usable, step)
        return stale

    def _play_ahead(self) -> int:
        """Ask a fleet for as many batches as may be begun; returns how many groups are ready."""
        settings, needed = self.settings, self.settings.groups_per_step
        ready = self.store.unspent()
        if self.fleet is None:
            return ready
        room = capacity(settings.batches_ahead, needed, ready, self.fleet.running)
        for _ in range(room // needed):
            self.fleet.request(max(self.fleet.requested, self.store.batches, self.done) + 1)
        return ready

    def _keep(self, played: Sequence[Trajectory], step: int, number: int | None = None) -> None:
        """Store what weights of ``step`` steps played, unless the run is broken."""
        self.budget.add(played)
        self.store.append(played, step, batch=number)

    def save(self, folder: Path) -> None:
        """Write the policy, the optimizer, the counters, and the episodes that are left to use."""
        self.policy.save(folder / "policy")
        (folder / "optimizer").mkdir()
        saved = self.learner.checkpoint(folder)
        write_tensors(folder / "optimizer" / "state.pt", saved["optimizer"])
        state = {"step": self.done, "trained": saved["trained"], "learner": saved["state"]}
        if self.critic is not None:
            self.critic.save(folder)
            state["critic"] = self.critic.state()
        write_tensors(folder / "training_state.pt", state)
        self.store.snapshot(folder / "buffer" / "experience.db", unspent=True)

    def _load(self, resumed: Path) -> None:
        state = read_tensors(resumed / "training_state.pt")
        optimizer = read_tensors(resumed / "optimizer" / "state.pt")
        saved = {**state, "optimizer": optimizer, "state": state["learner"]}
        module = self.learner.module
        self.learner.resume(upgrade_updater_state(saved, module, resumed / "policy"), resumed)
        if self.critic is not None:
            self.critic.load(resumed, state["critic"])
        _logger.info("resumed from step %d", self.done)

    def _publish(self, step: int) -> None:
        """Publish the weights for processes that play, where there are any."""
        from pz_agents.models.adapters import merged_state

        network = self.policy.network
        if self.fleet is not None:
            state_of = partial(merged_state, network)
            self.fleet.publish(network.save_pretrained, self.learner.updates, step, state_of)
        if self.wait is None:
            return
        import torch

        state = merged_state(network)
        checkpoint.publish(
            self.folder / "weights",
            lambda folder: torch.save(state, folder / "weights.pt"),
            step,
            self.learner.updates,
        )


def _role(wait: Wait | None) -> Role:
    return "both" if wait is None else "trainer"


@contextlib.contextmanager
def _team(settings: TrainSettings, fleet: Fleet | None, folder: Path) -> Iterator[Team | None]:
    """Hold the learner ranks, where the settings ask for any."""
    if not settings.sharded:
        yield None
        return
    from pz_agents.training.ranks import Team

    with contextlib.ExitStack() as stack:
        if fleet is None:
            runtime = stack.enter_context(contextlib.closing(open_runtime(settings.runtime)))
            take_places(settings, runtime)
        else:
            runtime = fleet.runtime
        yield stack.enter_context(contextlib.closing(Team(settings, runtime, folder)))


def _open_store(folder: Path, resumed: Path | None, role: Role) -> ExperienceStore:
    """Open the run's store; where it is lost, the checkpoint's copy of what is left to use.

    Raises:
        DataError: the store is damaged and there is no checkpoint.
    """
    path = folder / "experience.db"
    buffer = resumed / "buffer" / "experience.db" if resumed else None
    if path.exists() or buffer is None:
        try:
            return ExperienceStore(path, role)
        except DataError:
            # A damaged file was moved out of the way; one of another version was not.
            if buffer is None or path.exists():
                raise
    _logger.warning("%s goes on from the copy in %s", path, buffer)
    write_atomic(path, buffer.read_bytes())
    return ExperienceStore(path, role)
