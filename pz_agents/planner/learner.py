"""What the planner learns: its world model of text, its critic, and the kept graph.

Both `planner` and PriorZero over text hold one ``PlannerLearner``. ``diagnosis.py`` decides whether
the game needs memory, and whether it is searched.
"""

import dataclasses
import logging
from collections.abc import Sequence
from pathlib import Path

import torch

from pz_agents.acting.collector import Played
from pz_agents.acting.policy_files import policy_folder, read_settings
from pz_agents.planner.actor import PlannerActor, Play
from pz_agents.planner.critic_learner import CriticLearner
from pz_agents.planner.diagnosis import diagnose
from pz_agents.planner.kept_graph import KeptGraph, do_states_recur, find_best_route, is_fixed
from pz_agents.planner.lessons import do_wins_pay
from pz_agents.planner.looks import find_looks, has_costly_wins
from pz_agents.planner.model_learner import ModelLearner, Record
from pz_agents.planner.partial_credit import pays_for_early_defeat, without_credit
from pz_agents.planner.policy import Policy
from pz_agents.planner.policy_head import TextPrior
from pz_agents.planner.profile import Profile
from pz_agents.planner.reader.memory import MAX_INSTRUCTION_TOKENS, MAX_OBSERVATION_TOKENS
from pz_agents.planner.replay import Episode, find_steps
from pz_agents.planner.settings import PlannerSettings
from pz_agents.training._run_files import read_json, read_tensors, write_json, write_tensors
from pz_agents.training.progress import announce
from pz_agents.types import Stop
from pz_envs.errors import ConfigError
from pz_envs.seeding import generator

_STEADY_STEPS = 4
_STEADY_EPISODES = 48
_STEADY_WINS = 0.99
"""A game is solved once this share of so many greedy episodes is won, over so many steps."""

_LEARNED_WINS = 0.95
"""With this share, the networks no longer depend on the kept graph."""

_logger = logging.getLogger(__name__)


class PlannerLearner:
    """Holds and trains the planner's networks, on the CPU.

    Args:
        resumed: the checkpoint to go on from.
        text_prior: a learned prior, to whose logits the policy head adds its own.

    Attributes:
        policy: the world model and the critic, and all else that an actor plays by.
        episodes: the replay buffer.
        greedy_wins: for each step, how many episodes were played without exploration, and won.
    """

    def __init__(
        self, settings: PlannerSettings, resumed: Path | None, text_prior: TextPrior | None = None
    ) -> None:
        torch.set_num_threads(settings.threads)
        self.settings, self.policy = settings, Policy(settings, text_prior)
        if resumed:
            self.policy.load(resumed / "policy")
        elif settings.start_from:
            _start_from(self.policy, settings)
        self.critic_learner = CriticLearner(self.policy, settings)
        self.model_learner = ModelLearner(self.policy, settings)
        self.episodes: list[Episode] = []
        self.greedy_wins: list[list[int]] = []
        self._kept_graph: KeptGraph | None = None
        self._has_warned = False
        if resumed:
            self._load(resumed)

    def prepare(self, actors: Sequence[PlannerActor]) -> None:
        """Before a collection, drop the actors' earlier episodes and say how they explore."""
        is_on = self.settings.seeks_wins and self.policy.tuning.ignore_losses
        needs_looks = is_on and self.policy.profile.remembers and has_costly_wins(self.episodes)
        looks = find_looks(self.episodes) if needs_looks else frozenset()
        for actor in actors:
            actor.finished.clear()
            actor.kept_graph, actor.looks = self._kept_graph, looks

    def learn(
        self, actors: Sequence[PlannerActor], episodes: list[Played], step: int
    ) -> dict[str, float]:
        """Store what ``actors`` have played, update both networks, and return the metrics.

        ``episodes`` are the same ones as the collector has them, with their games and seeds.
        """
        settings, policy = self.settings, self.policy
        finished = [play for actor in actors for play in actor.finished]
        plays, random = finished[-settings.capacity :], generator(settings.seed, "learn", step)
        if not plays:
            return {}
        _record_origins(plays, episodes)
        self._warn_of_cut_text(plays)
        self.critic_learner.add_searches(play.graph for play in plays)
        self._drop_deceptive_credit(plays, step)
        new = {play.episode: play.graph for play in plays}
        self.episodes = [*self.episodes, *new][-settings.capacity :]
        before, metrics = policy.profile, self._test_model(list(new))
        profile, steps = diagnose(self.episodes, policy, self.model_learner.record, settings)
        policy.profile = dataclasses.replace(profile, drops_credit=before.drops_credit)
        policy.words.add(episode.words(policy.view) for episode in new)
        if steps is not None and not policy.profile.no_search:
            metrics |= self.model_learner.learn(steps, random)
        timeouts = set(filter(steps.is_timeout, self.episodes)) if steps else set()
        metrics |= self.critic_learner.learn(self.episodes, new, before, timeouts, random)
        had_route = policy.route
        metrics |= self._update_kept_graph()
        self._count_greedy_wins(plays, is_route_steady=had_route == policy.route)
        if settings.plans and policy.profile.no_search not in ("", before.no_search):
            _explain_no_search(step, policy.profile, has_graph="train/kept_states" in metrics)
        metrics["train/updates"] = float(self.critic_learner.updates + self.model_learner.updates)
        return metrics | {"train/memory": float(policy.profile.remembers)}

    def find_stop(self) -> Stop | None:
        """End a run without validation once it wins nearly every episode without exploration."""
        if not (self.settings.stop_early and self._wins_steadily()):
            return None
        return Stop("solved", f"it has won nearly all greedy episodes of {_STEADY_STEPS} steps")

    def is_memorized(self) -> bool:
        """Return whether the kept graph may win training tasks that the networks cannot."""
        return bool(self.policy.known_wins) and not self._wins_steadily(_LEARNED_WINS)

    def _wins_steadily(self, share: float = _STEADY_WINS) -> bool:
        recent = self.greedy_wins[-_STEADY_STEPS:]
        if len(recent) < _STEADY_STEPS:
            return False
        played, won = map(sum, zip(*recent, strict=True))
        return bool(played >= _STEADY_EPISODES and won >= share * played)

    def save(self, folder: Path) -> None:
        """Write the policy, both optimizers and the replay buffer into a checkpoint."""
        self.policy.save(folder / "policy")
        learners = {"critic": self.critic_learner.tensors(), "model": self.model_learner.tensors()}
        write_tensors(folder / "learner.pt", learners)
        replay = {
            "episodes": [episode.plain() for episode in self.episodes],
            "imagined": self.critic_learner.plain_examples(),
            "record": dataclasses.asdict(self.model_learner.record),
            "greedy_wins": self.greedy_wins,
        }
        write_json(folder / "replay.json", replay, separators=(",", ":"))

    def _load(self, resumed: Path) -> None:
        learners, replay = read_tensors(resumed / "learner.pt"), read_json(resumed / "replay.json")
        self.critic_learner.load_tensors(learners["critic"])
        self.model_learner.load_tensors(learners["model"])
        self.episodes = [Episode(**plain) for plain in replay["episodes"]]
        self.critic_learner.load_examples(replay["imagined"])
        self.model_learner.record = Record.of(replay["record"])
        self.greedy_wins = replay.get("greedy_wins", [])
        self._update_kept_graph()

    def _drop_deceptive_credit(self, plays: list[Play], step: int) -> None:
        """Relabel the replay and ``plays`` if they are the first to show that losing early pays."""
        policy = self.policy
        if policy.profile.drops_credit or not policy.tuning.drop_partial_credit:
            return
        if pays_for_early_defeat([*self.episodes, *(play.episode for play in plays)]):
            policy.profile = dataclasses.replace(policy.profile, drops_credit=True)
            self.episodes = list(map(without_credit, self.episodes))
            self.critic_learner.imagined.clear()
            for play in plays:
                play.episode = without_credit(play.episode)
            announce(
                f"step {step}: the game pays for an early defeat, so the agent ignores that credit "
                "and plays to win. To keep it: tuning.drop_partial_credit=false"
            )

    def _test_model(self, new: list[Episode]) -> dict[str, float]:
        """Test the world model on the distinct steps of episodes that it was not trained on."""
        profile = self.policy.profile
        if profile.remembers or profile.no_search or all(len(e.commands) == 1 for e in new):
            return {}
        return self.model_learner.test(find_steps(new, self.policy.view).transitions)

    def _update_kept_graph(self) -> dict[str, float]:
        """Build the kept graph from the replay, with what the agent follows; return metrics."""
        policy, episodes, graph = self.policy, self.episodes, None
        may_keep = policy.tuning.kept_graph and self.settings.plans and episodes
        max_states = policy.tuning.recurring_states
        policy.route, policy.known_wins = [], {}
        if may_keep and is_fixed(episodes):
            graph = KeptGraph(episodes, policy.view, policy.profile)
            policy.route = find_best_route(episodes)
        elif may_keep and max_states and do_states_recur(episodes, policy.view):
            graph = KeptGraph(episodes, policy.view, policy.profile, max_states)
            if not graph.is_deterministic:
                graph = None
            elif do_wins_pay(episodes):
                policy.known_wins = graph.find_wins()
        self._kept_graph = graph
        return {} if graph is None else {"train/kept_states": float(len(graph))}

    def _count_greedy_wins(self, plays: list[Play], *, is_route_steady: bool) -> None:
        """Add a step to ``greedy_wins``. A fixed game is won while its winning route stays."""
        wins = [play.episode.won for play in plays if play.exploration.is_greedy]
        if self.policy.route:
            wins = [is_route_steady and any(episode.won for episode in self.episodes)] * len(plays)
        self.greedy_wins.append([len(wins), int(sum(wins))])

    def _warn_of_cut_text(self, plays: list[Play]) -> None:
        if not self._has_warned and any(play.history.was_cut for play in plays):
            self._has_warned = True
            _logger.warning(
                "the game's text is too long, and is shortened. Of an instruction the agent "
                "reads %d tokens, at its start and end. Of an observation it reads %d: sentences "
                "that share rare words with the commands or the instruction, then the last ones",
                MAX_INSTRUCTION_TOKENS,
                MAX_OBSERVATION_TOKENS,
            )


def _record_origins(plays: list[Play], collected: list[Played]) -> None:
    """Give each episode its game and seed, which only the collector knows."""
    by_end = {play.end: play.episode for play in plays}
    for played in collected:
        if episode := by_end.get(played.positions[-1]):
            episode.env, episode.seed = played.env, played.env_seed


def _explain_no_search(step: int, profile: Profile, *, has_graph: bool) -> None:
    memory = "uses memory and " if profile.remembers else ""
    search = "searches only its kept graph" if has_graph else "does not search"
    announce(f"step {step}: {profile.no_search}, so the agent {memory}{search}")


def _start_from(policy: Policy, settings: PlannerSettings) -> None:
    """Load another planner. What it measured of its game is kept only if the game is the same."""
    folder = policy_folder(Path(settings.start_from))
    stored = read_settings(folder)
    if not isinstance(stored, PlannerSettings):
        raise ConfigError(f"`start_from`: {folder} is of {stored.algorithm}, not of the planner")
    policy.load(folder)
    policy.route, policy.known_wins = [], {}
    is_same = all(getattr(stored, key) == getattr(settings, key) for key in ("games", "memory"))
    if not is_same:
        policy.profile = Profile(remembers=settings.memory == "always")
