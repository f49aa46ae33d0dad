"""Which steps of a run with a warm start or the planner get a line on the console.

Such a run has hundreds of short steps whose figures differ mostly by noise. The console shows those
that changed something. The log and ``metrics.jsonl`` have all steps.
"""

from collections.abc import Mapping

_MEMORY, _VALIDATION = "train/memory", "validation/"
_OF_SUCH_RUNS = ("warm_start/", "teaching/", _MEMORY)
_MODES = (
    *("warm_start/learning", "teaching/tokens", "teaching/guides", _MEMORY),
    *("failed_episodes", "failed_priors"),
)
"""A step gets a line when one of these metrics becomes zero, or stops being zero."""

_SHARES = ("success", "collector_iter/searched_mean", "validation/search_success")
_LEAST_CHANGE = 0.25
"""Two standard errors of the difference between two steps that win half of 32 episodes."""

_EVERY = 10


class StepChanges:
    """Compares each step with the last one that was printed."""

    def __init__(self) -> None:
        self._printed: Mapping[str, float] = {}
        self._validation: dict[str, float] = {}

    def select(
        self, step: int, metrics: Mapping[str, float], *, is_due: bool
    ) -> Mapping[str, float] | None:
        """Return the metrics for the step's line; None if it gets no line.

        A step that ``is_due`` always gets one. Memory and the latest validation are in a line only
        if they have changed. The steps of other runs keep all their metrics.
        """
        if not any(name.startswith(_OF_SUCH_RUNS) for name in metrics):
            return metrics
        before = self._printed
        is_new = not before or any(bool(metrics.get(n)) != bool(before.get(n)) for n in _MODES)
        self._validation = _select_validation(metrics) or ({} if is_new else self._validation)
        now = {**metrics, **self._validation}
        has_moved = any(abs(now.get(n, 0) - before.get(n, 0)) >= _LEAST_CHANGE for n in _SHARES)
        if not (is_due or is_new or has_moved or step % _EVERY == 0):
            return None
        self._printed = now
        repeated = {_MEMORY} if before.get(_MEMORY) else set()
        if self._validation == _select_validation(before):
            repeated |= self._validation.keys()
        return {name: value for name, value in now.items() if name not in repeated}


def _select_validation(metrics: Mapping[str, float]) -> dict[str, float]:
    return {name: value for name, value in metrics.items() if name.startswith(_VALIDATION)}
