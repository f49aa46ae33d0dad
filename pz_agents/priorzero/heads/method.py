"""UniZero's step with the heads, which are fitted before the episodes enter the replay."""

import logging
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from pz_agents.acting.collector import Played
from pz_agents.acting.policy_files import read_settings
from pz_agents.priorzero.heads.actor import NO_TRUST, ImprovingActor
from pz_agents.priorzero.heads.heads import HEAD_FILE, WINDOW_FILE, Heads, RootTurn
from pz_agents.search.tree import Floats
from pz_agents.training import checkpoint
from pz_agents.unizero.method import UniZero
from pz_agents.unizero.root import ImprovedRoot, make_root_policy
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.learner import WorldModelLearner
from pz_agents.worldmodel.network import WorldModel
from pz_agents.worldmodel.replay import Replay, Segment
from pz_agents.worldmodel.texts import Texts
from pz_envs.seeding import generator

RECENT_EPISODES = 64
"""The search knows the commands that so many episodes have played."""

_logger = logging.getLogger(__name__)


class Improvement(UniZero):
    """The method of `root.mode=improve`."""

    def __init__(self, settings: LatentSettings) -> None:
        super().__init__(settings)
        self.heads = Heads(settings)
        if not isinstance(make_root_policy(settings), ImprovedRoot):
            _logger.warning(
                "`root_policy` is %s, which does not extend ImprovedRoot. So the advantage head "
                "counts only if your class reads `root.advantages`. To keep it, extend "
                "pz_agents.priorzero.ImprovedRoot",
                settings.root_policy,
            )

    def actor(self, model: WorldModel, texts: Texts, **kwargs: Any) -> ImprovingActor:
        """Build an actor that follows the heads."""
        return ImprovingActor(
            model, texts, self.settings, heads=self.heads, loop_trial=self.loop_trial, **kwargs
        )

    def add_targets(self, segments: list[Segment], episodes: Sequence[Played]) -> list[Segment]:
        """Fit the heads, and give the segments the new improved policy and their advantages."""
        heads = self.heads
        if not segments:
            return segments
        root_policy, rng = make_root_policy(self.settings), generator(self.settings.seed, "targets")

        def improve(turn: RootTurn) -> Floats:
            root = replace(turn.root, advantages=heads.predict(turn.features), trust=heads.trust)
            return root_policy.select(root, turn.search, rng).policy_target

        def importance(turn: RootTurn) -> float:
            """Return the truncated importance weight of a turn; 1 if the prior guided it."""
            root = replace(turn.root, trust=turn.root.trust._replace(prior=1.0))
            guided, played = root_policy.select(root, turn.search, rng), turn.selection.played
            return min(1.0, float(guided.drawn_from[played] / turn.selection.drawn_from[played]))

        played = [[choice.root for choice in episode.choices] for episode in episodes]
        observed = heads.fit(played, list(map(self._add_win_bonus, segments, episodes)))
        return [
            replace(
                segment,
                policy_target=tuple(map(improve, turns)),
                advantages=tuple((advantages * list(map(importance, turns))).tolist()),
            )
            for segment, turns, advantages in zip(segments, played, observed, strict=True)
        ]

    def _add_win_bonus(self, segment: Segment, episode: Played) -> list[float]:
        rewards, bonus = list(segment.rewards), self.settings.improve.win_bonus
        if episode.success:
            rewards[-1] += bonus * max(sum(rewards), 0.0)
        return [reward / (1 + bonus) for reward in rewards]

    def list_caveats(self) -> list[str]:
        """Say so if held-out episodes are not searched."""
        settings = self.settings
        if settings.may_skip_search and settings.improve.tree and not self.heads.trust.tree:
            return [f"The agent plays without MCTS: {NO_TRUST}."]
        return []

    def after_collection(
        self, episodes: Sequence[Played], learner: WorldModelLearner
    ) -> dict[str, float]:
        """Return the trust in the root's parts."""
        return super().after_collection(episodes, learner) | self.heads.metrics()

    def after_step(self, replay: Replay) -> None:
        """With new tasks in every episode, texts and commands would pile up: drop the old ones."""
        replay.forget_texts()
        for env, actor in self._collecting.items():
            recent = [one for one in replay.segments if one.origin.env == env][-RECENT_EPISODES:]
            actor.imagination.refresh([command for one in recent for command in one.actions])

    def save(self, folder: Path, texts: Texts, count: int) -> dict[str, Any]:
        """Write the heads."""
        self.heads.save(folder)
        return super().save(folder, texts, count)

    def load(self, folder: Path, state: Mapping[str, Any], texts: Texts) -> None:
        """Restore the texts and the heads."""
        super().load(folder, state, texts)
        self.heads.load_window(folder)

    def load_policy(self, policy: Path) -> None:
        """Read the advantage head and the trust."""
        super().load_policy(policy)
        self.heads.load_policy(policy)

    def start_from(self, policy: Path) -> None:
        """Take over the heads of a run that read the same features."""
        super().start_from(policy)
        if not (policy / HEAD_FILE).is_file():
            return
        before, now = read_settings(policy), self.settings
        if before.encoder != now.encoder or before.improve.quotes != now.improve.quotes:
            _logger.warning("the heads start anew: those in %s read other features", policy)
            return
        self.heads.load_policy(policy)
        beside = checkpoint.newest(policy.parent / "checkpoints") or policy.parent
        if (beside / WINDOW_FILE).is_file():
            self.heads.load_window(beside)
        else:
            _logger.warning("%s has no checkpoint, so step 1 fits its heads anew", policy)
