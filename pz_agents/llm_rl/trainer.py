"""The training step of a language model, from episodes to new weights.

``collect`` fills the run's ``experience.db`` with episodes, takes the step's out, and applies the
reward functions. ``learn`` computes advantages, lets the algorithm's state and the agent's memory
learn, updates the policy, and publishes all three.

A step's tasks, sampling and row order depend only on the run's seed and the step. So a run in which
one process plays and learns ends with the same bytes whether or not it was interrupted. When other
processes play (``modes.py``), no group of episodes is lost or trained on twice.
"""

import contextlib
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from statistics import fmean
from typing import TYPE_CHECKING, Any

from pz_agents.algorithms import ALGORITHMS, imitates, learns_from_rewards
from pz_agents.algorithms.context import CreditContext, assign_credit
from pz_agents.algorithms.penalty_probe import ignores_penalty
from pz_agents.algorithms.rows import note_stale
from pz_agents.cluster.fleet import Fleet, capacity
from pz_agents.cluster.node_needs import check_nodes
from pz_agents.cluster.placement import reserve_resources
from pz_agents.data.mixture import ORDERED, run_mixture
from pz_agents.data.settings import DATA_ENV
from pz_agents.learner.memory import advice, shortened_context
from pz_agents.llm_rl.checks import check
from pz_agents.llm_rl.collector import Player, find_first_group
from pz_agents.llm_rl.course import ROUND, RoundCourse
from pz_agents.llm_rl.environments import evaluation_in, list_environments
from pz_agents.llm_rl.episode_metrics import episode_metrics, share_of_identical_groups
from pz_agents.llm_rl.fresh_start import drop_unused_fresh_model, resolve_fresh_model
from pz_agents.llm_rl.publishing import Publisher
from pz_agents.llm_rl.reward_signs import RewardSigns, check_first_step, needs_wins
from pz_agents.models import starting_model
from pz_agents.policy_records.play import write_play_record
from pz_agents.policy_records.trained_tasks import chat_key, episode_key
from pz_agents.rollout import ExperienceStore
from pz_agents.rollout.evaluate import MAX_EPISODES
from pz_agents.rollout.evaluation import Evaluation
from pz_agents.rollout.loop import FailureBudget
from pz_agents.rollout.request_log import RequestWarnings
from pz_agents.rollout.store import Role, check_free
from pz_agents.runtime import open_runtime
from pz_agents.sdk.agent_state import seed_global_generators
from pz_agents.training import checkpoint
from pz_agents.training._run_files import read_json, read_tensors, write_tensors
from pz_agents.training.metrics import read_metrics
from pz_agents.training.progress import announce
from pz_agents.training.resuming import check_stored
from pz_agents.training.run_notes import RolloutSample
from pz_agents.training.settings import TrainSettings
from pz_agents.training.trainer import AfterStep, Collect, Learn, Trainer
from pz_agents.training.weights_once import omit_saved, restore_saved
from pz_envs.errors import DataError
from pz_envs.files import write_atomic
from pz_envs.imports import pause_gc
from pz_envs.seeding import derive_seed

if TYPE_CHECKING:
    from pz_agents.algorithms.rows import TrainRow
    from pz_agents.learner.policy import PolicyUpdater, RowUpdater
    from pz_agents.learner.ranks import Team
    from pz_agents.llm_rl.episode_trainer import EpisodeTrainer
    from pz_agents.llm_rl.win_replay import WinReplay
    from pz_agents.models.protocol import LanguageModel
    from pz_agents.types import Stop, Trajectory


Wait = Callable[[int, int], None]

_WINS = "buffer/wins.npz"

_logger = logging.getLogger(__name__)


class LanguageModelTrainer(Trainer):
    """Trains a language model with an algorithm of ``pz_agents.algorithms``.

    Args:
        settings: the run's settings.
        folder: the run's folder.
        resumed: the checkpoint to resume; None starts a new run.
        wait: given when a separate explorer plays the episodes. It is called repeatedly with the
            number of groups that are ready and the number that are needed.
        fleet: the worker processes that play. Without it and ``wait``, this process plays.
        loop: TRL's trainer, with the models loaded; None builds one.
    """

    Settings = TrainSettings
    MODES = frozenset({"both", "explore", "train", "bench"})
    EVALUATION_CHANGES_STATE = False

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
        if loop is None:
            settings = resolve_fresh_model(settings, folder)
        self.settings, self.folder = settings, folder
        self.wait, self.fleet = wait, fleet
        if fleet is not None:
            fleet.reset()
        self.in_turn = wait is None and (fleet is None or settings.batches_ahead == 0)
        self.budget = FailureBudget()
        self._signs = RewardSigns()
        self._requests = RequestWarnings()
        self._course = RoundCourse(len(list_environments(settings)))
        self.done = checkpoint.step_of(resumed) if resumed else 0
        with contextlib.ExitStack() as stack:
            self.store = stack.enter_context(_open_store(folder, resumed, _role(wait)))
            self._load_models(stack, loop)
            self._replay = _make_replay(settings)
            explorer_folder = None if wait is None else folder / "weights"
            self.publisher = Publisher(self.learner, self.team, fleet, explorer_folder)
            # Whoever gave the loop may look at its model at any time.
            self.learner.plays = self.publisher.needs_copy or loop is not None
            if resumed:
                self._load(resumed)
            # Without a checkpoint nothing that is stored belongs to this run's history, but for
            # what an explorer played with the weights that the run begins with.
            self.store.rollback(self.done if resumed or wait is not None else -1)
            self._prepare_steps()
            self._opened = stack.pop_all()

    def _load_models(self, stack: contextlib.ExitStack, loop: EpisodeTrainer | None) -> None:
        """Load the models and start the learner ranks; ``stack`` closes them."""
        with pause_gc():
            from pz_agents.learner.critic import policy_and_critic
            from pz_agents.llm_rl.episode_trainer import EpisodeTrainer

        settings, folder = self.settings, self.folder
        self.team = stack.enter_context(_team(settings, self.fleet, folder))
        self.loop = loop or EpisodeTrainer.of_settings(settings, folder)
        self.collector, self.learner, self.critic = self.loop.models
        self.policy, self.state = self.collector.policy, self.collector.state
        stack.callback(self.collector.close)
        self.updaters: list[RowUpdater] = [self.learner]
        if self.critic is not None:
            self.updaters.append(self.critic)
        if self.team is not None:
            source = starting_model(settings.model)
            self.team.build(policy_and_critic, settings, source, self.updaters)

    def _prepare_steps(self) -> None:
        """Set up what steps keep track of, and warn of settings that will not work well."""
        settings = self.settings
        self._has_own_rewards = bool(settings.reward_function or settings.reward_model)
        has_one_round = self._has_own_rewards or settings.return_to_states
        if has_one_round and hasattr(self.collector.options, "max_rounds"):
            cause = "`reward_function` and `reward_model` pay after a step's episodes are played"
            if not self._has_own_rewards:
                cause = "`return_to_states` chooses a step's groups"
            announce(f"{settings.algorithm}'s dynamic sampling is off: {cause}")
        if self.state and settings.batches_ahead:
            _logger.warning(
                "episodes are played ahead, so their state is as old as their weights. For the "
                "newest state, set max_staleness=0"
            )
        self.whole = [updater.state() for updater in self.updaters]
        self.policy.version = self.learner.updates
        self.stale = 0
        self._penalty_metrics: dict[str, float] = {}
        self._sample = RolloutSample(
            self.folder, self.done, settings.steps, self.policy.chat_tokenizer.decode_prompt
        )
        recites = settings.datasets and imitates(settings.algorithm)
        self._recited_rows = run_mixture(settings, "train") if recites else None
        self._evaluated: list[str] = []
        self._is_published = self._is_committing = False

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Raise what is wrong with the settings; see ``checks.check``."""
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
            check_stored(config, settings, folder)

    @staticmethod
    def start(
        settings: TrainSettings,
        folder: Path,
        stack: contextlib.ExitStack,
        parts: Mapping[str, Any],
        plays_ahead: bool,
    ) -> Mapping[str, Any]:
        """Start a fleet if the settings ask for one and the caller gave no other player."""
        if parts.get("wait") is None and parts.get("loop") is None:
            drop_unused_fresh_model(folder)
            settings = resolve_fresh_model(settings, folder)
        is_wanted = settings.has_fleet or (plays_ahead and settings.batches_ahead)
        if not is_wanted or parts.get("fleet") is not None or parts.get("wait") is not None:
            return {}
        runtime = open_runtime(settings.runtime, logs=folder / "logs")
        stack.callback(runtime.close)
        context = shortened_context(settings)
        return {"fleet": Fleet(settings, runtime, context=context, folder=folder)}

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

    def list_evaluations(self, settings: Any) -> list[Evaluation]:
        """Return the evaluation in each of the run's environments."""
        return [evaluation_in(settings, game) for game in self.collector.environments]

    def collect(self, step: int) -> None:
        """Play, or wait for other processes, until there are enough groups; then reward them."""
        self._is_committing = False
        settings, needed = self.settings, self.settings.groups_per_step
        usable = range(step - 1 - settings.max_staleness, step)
        self.stale = self.store.drop_stale(usable, step)
        if not self.in_turn:
            self._wait_for_groups(usable, step)
        elif self.store.unspent() < needed:
            play = self.collector.play if self.fleet is None else self.fleet.play
            self._keep(play(step), step - 1)
        if self.fleet is not None:
            self.fleet.make_room()

        # A run that plays in turn uses all that was played, including replacement groups.
        count = self.store.unspent() if self.in_turn else needed
        self._lease = self.store.lease(count, settings.sampling, seed=step)
        self._played = [episode for group in self._lease.groups for episode in group]
        self._requests.observe(self._played)
        # A game's failures may be those of a few tasks, so the failure budget judges a longer run.
        if step == 1 and (settings.agent != "zeroshot" or settings.steps == 1):
            check_first_step(self._played, settings.agent)
        is_last_chance = step == settings.steps and not self.learner.updates
        self._signs.check_played(self._played, is_last_chance=is_last_chance)
        self._episodes = self.collector.apply_reward_functions(self._played)
        if self._has_own_rewards:
            self._signs.check_functions(self._played, self._episodes)
        elif not imitates(settings.algorithm):
            self._signs.check_environment(self._played)
        if needs_wins(self.collector.options):
            self._signs.check_wins(self._played, settings.algorithm)

    def learn(self, step: int) -> dict[str, float]:
        """Update the policy from the collected episodes and return the step's metrics."""
        episodes, seed = self._episodes, self.settings.seed
        if self.settings.malformed_penalty and not self._penalty_metrics:
            self._probe_penalty(step)
        with self.state.restore() as state:
            context = CreditContext(step, state, self._fetch_policy, self.learner.score_rows, seed)
            with seed_global_generators(seed, "credit", step):
                rows, credit_metrics = self._compute_advantages(episodes, context)
            if self.state.has_memory:
                self._fetch_policy()  # its `learn` may call the model
            learned = self.state.learn(step, episodes, state)
        self._sample.add(step, episodes, rows)
        metrics = {
            "version": float(self.policy.version),
            **episode_metrics(episodes, self.policy.version),
            **self.collector.metrics_by_env(episodes),
            **credit_metrics,
            **self._penalty_metrics,
            **learned.metrics,
            **self.collector.progress(step),
            "rows": float(len(rows)),
            "stale_groups": float(self.stale),
        }
        if self.settings.group_size > 1:
            metrics["identical_groups"] = share_of_identical_groups(episodes)
        if self._has_own_rewards:
            metrics["env_reward"] = episode_metrics(self._played, self.policy.version)["reward"]

        if self.learner.device.type != "cpu":
            self.policy.clear_caches()  # the update outdates them, and needs their memory
        # With either setting, the learner allows for older weights already.
        if self.settings.correction == "none" and not self.settings.max_staleness:
            rows = [note_stale(row, self.policy.version) for row in rows]
        replayed = self._replay.draw(step, episodes) if self._replay else []
        with seed_global_generators(seed, "loss", step):
            update_metrics = update_policy(self.learner, step, [*rows, *replayed])

        self._is_committing = True
        if self._replay:
            self._replay.add(episodes, rows)
            metrics["replayed_rows"] = float(len(replayed))
        self.policy.version = self.learner.updates
        for updater in self.updaters:
            updater.schedule.observe(metrics["reward"])
        self.state.load(learned.files)
        self.publisher.publish(step, self.state)
        self.store.ack(self._lease, step, self.settings.max_uses)
        self.done = step
        self.whole = [updater.state() for updater in self.updaters]
        if self.settings.stop_early:
            metrics |= self._follow_course(step)
        return metrics | update_metrics

    def _follow_course(self, step: int) -> dict[str, float]:
        """Record the step's episodes. After a round, validate the policy and return its wins."""
        self._course.record(self._episodes)
        if step % ROUND:
            return {}
        validated = self.collector.validate(self._held_out_player().play_held_out)
        self._course.end_round(validated)
        return {"validation_success": fmean(bool(episode.success) for episode in validated)}

    def find_stop(self) -> Stop | None:
        """Return why a run with `stop_early` need not go on."""
        return self._course.stop if self.settings.stop_early else None

    def _probe_penalty(self, step: int) -> None:
        """Record, for the step's metrics and a table's page, whether the penalty has no effect."""
        if not learns_from_rewards(self.settings.algorithm):
            return
        algorithm, options = self.collector.algorithm, self.collector.options
        with self.state.restore() as state:
            is_ignored = ignores_penalty(algorithm, options, self._episodes, step, state)
        if is_ignored is not None:
            self._penalty_metrics = {"ignores_penalty": float(is_ignored)}
        if is_ignored and self.settings.algorithm not in ALGORITHMS:  # named before the start
            _logger.warning(
                "the credit rule ignores `malformed_penalty`. To get it, begin a rule that reads "
                "only rewards with `trajectories = split_turns(trajectories)`; other rules have "
                "`turn_scores` and `turn_returns`. All are in pz_agents.algorithms.turns"
            )

    def _compute_advantages(
        self, episodes: Sequence[Trajectory], context: CreditContext
    ) -> tuple[Sequence[TrainRow], dict[str, float]]:
        """Return token rows with advantages, and their metrics. A critic is also updated here."""
        from pz_agents.learner.uniform_kl import add_won_groups  # it loads torch

        algorithm, options = self.collector.algorithm, self.collector.options
        if self.critic is None:
            episodes = self.learner.with_kl_in_rewards(episodes)
            credit = assign_credit(algorithm, episodes, options, context)
            rows = (
                add_won_groups(credit.rows, episodes) if self.settings.uniform_kl else credit.rows
            )
            return rows, {**credit.stats, **self.learner.kl_metrics}
        credit = assign_credit(algorithm, episodes, options, context)
        rows = self.learner.with_kl_in_token_rewards(credit.rows, len(episodes))
        rows, critic_metrics = self.critic.judge(context.step, episodes, rows)
        return rows, {**credit.stats, **self.learner.kl_metrics, **critic_metrics}

    def take_steps(
        self,
        first: int,
        last: int,
        collect: Collect,
        after_step: AfterStep,
        learn: Learn | None = None,
    ) -> None:
        """Let TRL's loop call ``collect`` and ``learn`` for steps ``first`` to ``last``."""
        self._publish_start()
        self.loop.take_steps(first, last, collect, learn or self.learn, after_step)

    def _publish_start(self) -> None:
        """Give the weights that this process began with to those that play, once."""
        if not self._is_published:
            self.publisher.publish(self.done, self.state)
            self._is_published = True

    def evaluate(self) -> tuple[dict[str, float], float]:
        """Return what held-out episodes measure, and what the environment's tables show of it."""
        player = self._held_out_player()
        self._evaluated = []

        def play(numbers: Sequence[int]) -> list[Trajectory]:
            played = player.play_held_out(numbers)
            self._evaluated = [episode_key(episode) for episode in played]
            return played

        scorer = None if self._recited_rows is None else self._held_out_scorer()
        metrics = self.collector.evaluate(self.settings.eval_episodes, play, scorer)
        if self._recited_rows is not None and not self._evaluated:
            rows = run_mixture(self.settings, "eval")
            draws = range(min(int(metrics["episodes"]), len(rows)))
            self._evaluated = [chat_key(next(rows.chats(ORDERED + n))[0].messages) for n in draws]
        named = {f"eval_{name}": value for name, value in metrics.items()}
        return named, self.collector.score(metrics)

    def _held_out_player(self) -> Fleet | Player:
        """Return who plays held-out episodes: the engines if there are any, else this process."""
        self._publish_start()  # a run may begin with an evaluation
        return self.fleet if self.fleet and self.settings.engines else self.collector

    def _held_out_scorer(self) -> Any:
        """Return who computes held-out losses: the engines, if a GPU run's copy is on the host."""
        is_idle = self.settings.sharded and self.settings.engines
        if self.fleet and is_idle and self.learner.device.type != "cpu":
            self._publish_start()
            return self.fleet.pool_engines()
        return self._fetch_policy()

    def _fetch_policy(self) -> LanguageModel:
        """Return this process's model, after giving it the weights of any learner ranks."""
        if not self.learner.plays:
            self.learner.fetch_weights()
        policy: LanguageModel = self.policy
        return policy

    def play_held_out(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play held-out episodes greedily, and pay them; of a data set each row at most once."""
        if self.settings.env == DATA_ENV:
            from pz_agents.data.imitation import are_questions

            rows = run_mixture(self.settings, "eval")
            if self._recited_rows is not None and not are_questions(rows):
                return []
            numbers = [number for number in numbers if number < len(rows)]
        firsts = (index * MAX_EPISODES for index in range(len(self.collector.environments)))
        keys = [first + number for first in firsts for number in numbers]
        try:
            played = self._held_out_player().play_held_out(keys) if keys else []
            played.sort(key=lambda episode: int(episode.key))
            return self.collector.apply_reward_functions(played, "eval") if played else []
        finally:
            self.policy.clear_caches()

    def held_out_losses(self, count: int) -> list[tuple[str, float]]:
        """Return the key and the mean loss per token of held-out chats."""
        from pz_agents.data.imitation import row_losses

        rows = list(row_losses(self._held_out_scorer(), run_mixture(self.settings, "eval"), count))
        self.policy.clear_caches()
        return [(chat_key(row.chat.messages), row.total / max(row.tokens, 1)) for row in rows]

    def learned_tasks(self) -> Iterable[str]:
        """Return the keys of the last step's tasks."""
        if self._recited_rows is None:
            return {episode_key(episode) for episode in self._played}
        # An episode holds only the turns that are taught, so the key is taken from its row.
        keys = set()
        for episode in self._played:
            rows = self._recited_rows.chats(episode.env_seed)
            taught = (chat_key(chat.messages) for chat, name in rows if name == episode.task_id)
            keys.add(next(taught, ""))
        return keys

    def evaluated_tasks(self) -> Iterable[str]:
        """Return the keys of the last evaluation's tasks."""
        return self._evaluated

    def explain_no_update(self) -> str:
        """Return why the policy has had no update; empty if it has had one."""
        if self.learner.updates:
            lines = read_metrics(self.folder / "metrics.jsonl")
            if not lines or any(line.get("grad_norm") != 0 for line in lines):
                return ""
            return (
                "Every gradient was 0, as when no episode earns a reward. "
                "Take tasks that the model sometimes solves"
            )
        if imitates(self.settings.algorithm):
            return "No episode had a reply to learn from"
        return (
            "No step had rows to learn from, as when all attempts at a task earn the same reward. "
            "Take more steps or attempts (`group_size`), or tasks that the model sometimes solves"
        )

    def can_interrupt(self) -> bool:
        """Return whether no weight has moved yet; what learner ranks do cannot be seen here."""
        return self.team is None and self._is_unchanged()

    def undo_step(self) -> bool:
        """Return whether no weight has moved since the last step; the counters go back to it."""
        if (self.team is not None and self.team.broken) or not self._is_unchanged():
            return False
        for updater, state in zip(self.updaters, self.whole, strict=True):
            updater.load_counters(state)
        return True

    def _is_unchanged(self) -> bool:
        pairs = zip(self.updaters, self.whole, strict=True)
        return not self._is_committing and all(
            updater.updates == state["updates"] for updater, state in pairs
        )

    def close(self) -> None:
        """Close the environments, end the learner ranks and close the store."""
        self._opened.close()

    def _wait_for_groups(self, usable: range, step: int) -> None:
        """Wait until other processes have played enough groups with weights of ``usable`` steps."""
        needed = self.settings.groups_per_step
        while (ready := self._play_ahead()) < needed:
            if self.wait is not None:
                self.wait(ready, needed)
            elif self.fleet is not None:
                for share in self.fleet.finished():
                    self._keep(share.episodes, share.step, max(share.number, self.store.batches))
            self.stale += self.store.drop_stale(usable, step)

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
        # A step that does not take all groups must get DAPO's replacements with their task.
        bundle = str if self.in_turn else find_first_group
        self.store.append(played, step, batch=number, bundle=bundle)

    def save(self, folder: Path) -> None:
        """Write the policy, the state, the optimizer, the counters, and the unused episodes."""
        self.learner.save_model(folder / "policy", self.policy.save)
        write_play_record(folder / "policy", self.collector.make_record())
        self.state.write(folder)
        (folder / "optimizer").mkdir()
        saved = self.learner.checkpoint(folder)
        write_tensors(folder / "optimizer" / "state.pt", saved["optimizer"])
        trained = omit_saved(saved["trained"], folder / "policy")
        state = {"step": self.done, "trained": trained, "learner": saved["state"]}
        if self.critic is not None:
            self.critic.save(folder)
            state["critic"] = self.critic.state()
        if self.settings.stop_early:
            state["course"] = self._course.state()
        write_tensors(folder / "training_state.pt", state)
        self.store.snapshot(folder / "buffer" / "experience.db", unspent=True)
        if self._replay:
            self._replay.save(folder / _WINS)

    def _load(self, resumed: Path) -> None:
        state = read_tensors(resumed / "training_state.pt")
        optimizer = read_tensors(resumed / "optimizer" / "state.pt")
        saved = {**state, "optimizer": optimizer, "state": state["learner"]}
        self.learner.resume(restore_saved(saved, self.learner.module, resumed / "policy"), resumed)
        self.state.read(resumed)
        if self._replay:
            self._replay.load(resumed / _WINS)
        if "course" in state:
            self._course.load_state(state["course"])
        if self.critic is not None:
            self.critic.load(resumed, state["critic"])
        budget = self.settings.max_tokens_per_microbatch
        if (
            read_json(checkpoint.settings_path(resumed)).get("max_tokens_per_microbatch", budget)
            != budget
        ):
            for updater in self.updaters:
                updater.budget = budget  # in place of the checkpoint's, which may have been halved
        _logger.info("resumed from step %d", self.done)


def update_policy(updater: PolicyUpdater, step: int, rows: Sequence[TrainRow]) -> dict[str, float]:
    """Take the optimizer steps of training step ``step`` on ``rows``; return their mean metrics."""
    import torch

    # Seeding at every step means that no generator state has to be saved.
    torch.manual_seed(derive_seed(updater.settings.seed, "learner", step))
    batch = updater.step_rows(rows)
    return updater.step_metrics(updater.take(batch, count_empty=True))


def _make_replay(settings: TrainSettings) -> WinReplay | None:
    from pz_agents.llm_rl.win_replay import WinReplay  # it loads torch

    episodes = settings.groups_per_step * settings.group_size
    return WinReplay(episodes, settings.seed) if settings.replay_wins else None


def _role(wait: Wait | None) -> Role:
    return "both" if wait is None else "trainer"


@contextlib.contextmanager
def _team(settings: TrainSettings, fleet: Fleet | None, folder: Path) -> Iterator[Team | None]:
    """Hold the learner ranks, where the settings ask for any."""
    if not settings.sharded:
        yield None
        return
    from pz_agents.learner.ranks import Team

    with contextlib.ExitStack() as stack:
        if fleet is None:
            runtime = open_runtime(settings.runtime, logs=folder / "logs")
            stack.callback(runtime.close)
            reserve_resources(settings, runtime, plays=False)
            check_nodes(settings, runtime, folder, ("rank",))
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
    announce(f"{path} goes on from the copy in {buffer}")
    write_atomic(path, buffer.read_bytes())
    return ExperienceStore(path, role)
