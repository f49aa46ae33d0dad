"""Warns when the metrics of a run show that it cannot learn, and names the measured cause."""

import logging
from collections import deque
from collections.abc import Iterable, Mapping

from pz_agents.rollout.activity import Activity
from pz_agents.rollout.evaluate import wilson
from pz_agents.training.metrics import share_of_cut_replies

_LOOK_BACK = 5
_COLLAPSE_STEPS = 10
_FEWEST_GROUPS = 32
_FEWEST_TURNS = 8
_FEWEST_BUSY_STEPS = 2
_UNREWARDED_EPISODES = 192
_UNREWARDED_WARM_EPISODES = 800  # a warm start may explore for hundreds of episodes
_HARDLY_ANY = 0.1
_SOLVED = 0.9
_MANY_CUT = 0.1
_MOST = 0.5
_NEARLY_ALL = 0.9
_LOW_ENTROPY = 0.1
_ROUNDING = 1e-6

_INVALID = "actions were invalid"
_CUT = "were cut at `max_new_tokens`"
_RAISE_TOKENS = "Raise `max_new_tokens`"
_CHECK_REPLIES = (
    "Compare the replies in rollouts.jsonl with what the environment expects. Where commands are "
    "listed, `choose` keeps a language model to them"
)
_EASE_TASKS = "Try easier tasks (`env_kwargs`), or a start that wins some of them"
_RAISE_TURNS = "If the environment needs more turns, raise `max_turns`"

_logger = logging.getLogger(__name__)


class Warnings:
    """Warns once each of little learning, a collapse, invalid actions, cuts and the like.

    A group of attempts that all earned the same teaches nothing. What a reply that was cut meant to
    answer is lost, and it is paid as a wrong one. No warning repeats the hint of another.

    Args:
        imitates: the run learns from an expert's episodes, not from rewards.
        starts_fresh: the run's language model begins with random weights.
        given: the warnings of the run before it was resumed.
        max_turns: the run's lowest turn limit; 0 if it is not known.
    """

    def __init__(
        self,
        *,
        imitates: bool = False,
        starts_fresh: bool = False,
        given: Iterable[str] = (),
        max_turns: int = 0,
    ) -> None:
        self._imitates, self._starts_fresh = imitates, starts_fresh
        self._last: deque[Mapping[str, float]] = deque(maxlen=_LOOK_BACK)
        self._idle: deque[bool] = deque(maxlen=_COLLAPSE_STEPS)
        self._busy_steps = 0
        self._max_turns = max_turns
        self._given = list(given)
        self._has_retried = self._has_reward = False

    def has_said(self, words: str) -> bool:
        """Return whether a warning so far has these words."""
        return any(words in text for text in self._given)

    def recall(self, earlier: Iterable[Mapping[str, float | None]]) -> None:
        """Take note of the metrics of the steps before a resume, without a warning."""
        for metrics in earlier:
            self._note({name: value for name, value in metrics.items() if value is not None})

    def observe_turns(self, played: Activity) -> None:
        """Warn within a step, as soon as clearly most actions are invalid or most replies cut."""
        if self._imitates or played.replies < _FEWEST_TURNS:
            return
        if not self.has_said(_INVALID) and _is_most(played.invalid, played.turns):
            text = f"{played.invalid} of the last {played.turns} {_INVALID}"
            self._warn(_INVALID, text, _CHECK_REPLIES)
        if not self.has_said(_CUT) and _is_most(played.cut_replies, played.replies):
            self._warn_of_cuts(f"{played.cut_replies} of the last {played.replies} replies")

    def observe(self, metrics: Mapping[str, float]) -> None:
        """Take note of a step's metrics."""
        self._note(metrics)
        self._check_retries(metrics)
        if (invalid := metrics.get("invalid_actions", 0.0)) > _MOST:
            text = f"{invalid:.0%} of this step's {_INVALID}"
            self._warn(_INVALID, text, _CHECK_REPLIES)
        else:
            self._check_turn_limit(metrics)
        if clipped := metrics.get("train/clipped_targets"):
            self._warn(
                "are clipped",
                f"{100 * clipped:.2g}% of the world model's reward or value targets are beyond "
                "about 2,400 in size and are clipped, so the search cannot tell them apart",
                "Scale the environment's rewards down, or lower `learner.discount`",
            )
        cut = sum(map(share_of_cut_replies, self._last))
        if cut / _LOOK_BACK >= _MANY_CUT:
            self._warn_of_cuts(f"{cut / len(self._last):.0%} of the replies of the last steps")
        self._check_groups(metrics)
        if signs := self._describe_collapse():
            text = f"the policy has collapsed: {signs}"
            hint = "Train again with a lower `learning_rate`, or a higher `temperature`"
            self._warn("has collapsed", text, hint)
        self._check_rewards(metrics)

    def _note(self, metrics: Mapping[str, float]) -> None:
        self._last.append(metrics)
        # RAFT and R3L also use groups whose attempts are all the same.
        is_idle = (
            metrics.get("usable_groups") == 0 or metrics.get("identical_groups", 0.0) >= _NEARLY_ALL
        )
        self._idle.append(is_idle)
        self._busy_steps += not is_idle
        self._has_retried |= bool(metrics.get("retries"))
        self._has_reward |= bool(metrics.get("reward") or metrics.get("collector_iter/reward_max"))

    def _warn(self, kind: str, finding: str, hint: str) -> None:
        """Warn unless the words ``kind`` were said; of ``hint``, the sentences that are new."""
        if self.has_said(kind):
            return
        hints = [sentence for sentence in hint.split(". ") if not self.has_said(sentence)]
        self._given.append(". ".join((finding, *hints)))
        _logger.warning("%s", self._given[-1], stacklevel=2)

    def _warn_of_cuts(self, replies: str) -> None:
        text = f"{replies} {_CUT}, before the model had ended them; they are still scored"
        self._warn(_CUT, text, _RAISE_TOKENS)

    def _check_groups(self, metrics: Mapping[str, float]) -> None:
        """Warn if in nearly all groups every attempt earned the same."""
        groups, usable = self._sum("groups"), self._sum("usable_groups")
        if groups < _FEWEST_GROUPS or usable >= _HARDLY_ANY * groups:
            return
        has_own_rewards = "env_reward" in metrics
        cause, hint = self._explain_equal_rewards(0.0 if has_own_rewards else self._mean("success"))
        self._warn(
            "hardly anything",
            f"hardly anything is being learned: the attempts at a task earned different rewards in "
            f"only {usable:.0f} of the last {groups:.0f} groups (usable {usable:.0f}/{groups:.0f})"
            f". {cause}",
            hint,
        )

    def _describe_collapse(self) -> str:
        """Return what shows that a policy which once explored now repeats itself; else nothing.

        A policy that has solved its tasks may do so.
        """
        idle = sum(self._idle)
        if len(self._idle) < _COLLAPSE_STEPS or idle <= _MOST * _COLLAPSE_STEPS:
            return ""
        metrics = self._last[-1]
        is_unsolved = "success" in metrics and self._mean("success") < _SOLVED
        # A run with an archive is meant to settle on its best route.
        has_other_aim = self._imitates or "env_reward" in metrics or "archive/cells" in metrics
        has_explored = self._busy_steps >= _FEWEST_BUSY_STEPS
        cause = self._explain_equal_attempts()
        if has_other_aim or not (cause and has_explored and is_unsolved):
            return ""
        return (
            f"{idle} of the last {_COLLAPSE_STEPS} steps had hardly a usable group, at a success "
            f"of {self._mean('success'):.0%}. {cause}"
        )

    def _explain_equal_rewards(self, success: float) -> tuple[str, str]:
        """Return the measured cause of equal rewards within groups, and a hint."""
        if success >= _SOLVED:
            return f"{success:.0%} of the attempts succeed", "Take harder tasks, or end the run"
        if (invalid := self._mean("invalid_actions")) > _MOST:
            return f"{invalid:.0%} of the actions are invalid", _CHECK_REPLIES
        if (cut := self._mean("cut_replies")) >= _MANY_CUT:
            return f"{cut:.0%} of the replies are cut before their end", _RAISE_TOKENS
        if cause := self._explain_equal_attempts(success):
            return cause, "Raise `temperature`"
        if (cut := self._mean("truncated_turns")) >= _MOST:
            if self._is_games_limit(cut, self._mean("turns")):
                cause = f"{cut:.0%} of the episodes are cut by the game's own limit"
                return cause, _EASE_TASKS
            return f"{cut:.0%} of the episodes are cut by the turn limit", _RAISE_TURNS
        if (cut := self._mean("truncated")) >= _MOST:
            cause = f"{cut:.0%} of the episodes are cut by a limit, as that on repeated actions"
            return cause, _CHECK_REPLIES
        if (reward := self._mean("reward")) > 0:
            return f"They earn {reward:.3g} on average", "Pay better attempts more than worse ones"
        if self._starts_fresh:
            cause = "A fresh model begins with random play, which seldom wins here"
            return cause, "A few wins can be enough, so let it train until the verdict"
        return "The tasks are too hard for this model", _EASE_TASKS

    def _explain_equal_attempts(self, success: float = 0.0) -> str:
        """Return what shows that the model does not explore; empty if nothing does."""
        if (same := self._mean("identical_groups")) >= _MOST:
            return f"In {same:.0%} of the groups all attempts were the same"
        entropies = [metrics["entropy"] for metrics in self._last if metrics.get("entropy")]
        if entropies and max(entropies) < _LOW_ENTROPY:
            return f"The attempts hardly differ (entropy {entropies[-1]:.2f})"
        if success > _HARDLY_ANY:
            return f"{success:.0%} of the attempts succeed, but a task is won always or never"
        return ""

    def _check_rewards(self, metrics: Mapping[str, float]) -> None:
        """Warn if a trainer that searches has never seen a reward."""
        is_warm = metrics.get("warm_start/learning")
        patience = _UNREWARDED_WARM_EPISODES if is_warm else _UNREWARDED_EPISODES
        searches, episodes = "collector_iter/reward_max" in metrics, metrics.get("episodes", 0)
        if searches and not self._has_reward and episodes >= patience:
            cut, turns = self._mean("truncated"), self._mean("collector_iter/episode_length_mean")
            is_cut = cut >= _NEARLY_ALL and not self._is_games_limit(cut, turns)
            self._warn(
                "nothing to learn from",
                f"none of the first {episodes:.0f} episodes raised the score, so there is nothing "
                "to learn from yet" + (". Nearly all were cut by the turn limit" if is_cut else ""),
                _RAISE_TURNS if is_cut else _EASE_TASKS,
            )

    def _check_turn_limit(self, metrics: Mapping[str, float]) -> None:
        """Warn if the turn limit cuts what is imitated, or ends episodes before any reward."""
        cut = metrics.get("truncated_turns", 0.0)
        if self._imitates:
            matters, result = cut >= _MANY_CUT, "so their later moves are never learned"
        else:
            has_signal = metrics.get("usable_groups") or self._has_reward_above_zero()
            matters = cut >= _NEARLY_ALL and not (has_signal or self._explain_equal_attempts())
            result = "and none earned a reward"
        if matters and not self._is_games_limit(cut, metrics.get("turns", 0.0)):
            kind = "were cut at `max_turns`"
            self._warn(kind, f"{cut:.0%} of this step's episodes {kind}, {result}", _RAISE_TURNS)

    def _is_games_limit(self, cut: float, mean_turns: float) -> bool:
        """Return whether episodes are too short for the share ``cut`` to have had `max_turns`."""
        return mean_turns < cut * self._max_turns - _ROUNDING

    def _has_reward_above_zero(self) -> bool:
        return any(metrics.get("reward", 0.0) > 0 for metrics in self._last)

    def _check_retries(self, metrics: Mapping[str, float]) -> None:
        """Warn if R3L has not retried anything so far although attempts fail."""
        if self._has_retried or "retries" not in metrics or metrics.get("success") == 1:
            return
        self._warn(
            "no attempt was retried",
            f"no attempt was retried in this step: {metrics.get('reflection_failures', 0):.0f} of "
            f"{metrics.get('reflections', 0):.0f} reflections could not be read, and "
            f"{metrics.get('reflection_perfect', 0):.0f} found nothing to improve. Without retries "
            "R3L learns only from first attempts",
            "Take a model that can write the reflection's JSON, or raise "
            "`options.reflection_tokens`",
        )

    def _mean(self, name: str) -> float:
        return self._sum(name) / len(self._last)

    def _sum(self, name: str) -> float:
        return sum(metrics.get(name, 0.0) for metrics in self._last)


def _is_most(count: int, total: int) -> bool:
    """Return whether the whole 95 % interval of a share lies above one half."""
    return 2 * count > total and wilson(count, total)[0] > _MOST
