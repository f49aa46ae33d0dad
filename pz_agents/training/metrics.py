"""What is written and shown of a run: metrics, the log, the console's line, plots.

Whatever computes a metric returns it by its name; nothing else is needed for it to be written and
shown. ``metrics.jsonl`` has one JSON object a step, flushed as it is written. It holds nothing that
a clock decides, so that runs that trained the same have the same bytes: metrics that end in
``seconds`` or have ``latency`` in their names are in ``timings.jsonl``. A resumed run drops the
lines of steps that it takes again, and a last line that was torn; a value that is not finite is
written as null and named under ``nan``. A monitor gets both files' metrics, and its failures never
end a run. Nothing is sent anywhere unless the monitor's own settings say so. Plots need matplotlib.
"""

import contextlib
import importlib.util
import json
import logging
import math
import os
import re
import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from pz_agents.training.monitors import MonitorName, open_monitor
from pz_envs.errors import install_command
from pz_envs.files import write_atomic

_TIMED = re.compile("seconds$|latency")
_GROUPS = {
    "train/wm_": "train/wm/",
    "train/llm_policy_loss": "train/llm/rft_loss",
    "train/llm_": "train/llm/",
    "evaluator_step/": "evals/",
}
"""Beginnings of names, and those under which the public code of PriorZero shows the metrics."""

_logger = logging.getLogger(__name__)


class MetricsLog:
    """Writes ``metrics.jsonl`` and ``timings.jsonl`` in a run's folder, and feeds the monitor.

    Lines of steps after ``steps_done`` are dropped. ``config`` are the run's settings, for monitors
    that show them.

    Raises:
        ConfigError: the monitor's package is not installed.
    """

    def __init__(
        self,
        folder: Path,
        steps_done: int,
        *,
        monitor: MonitorName = "none",
        config: Mapping[str, Any] | None = None,
    ) -> None:
        self._monitor = open_monitor(monitor, folder, steps_done, config or {})
        self._files = [
            _reopen(folder / name, steps_done) for name in ("metrics.jsonl", "timings.jsonl")
        ]
        _link(folder / "logs" / "metrics.jsonl")

    def write(self, metrics: Mapping[str, float]) -> None:
        """Add one step; ``metrics`` has its number under ``step``."""
        step = int(metrics["step"])
        lasting = dict(metrics)
        timed = {name: lasting.pop(name) for name in filter(_TIMED.search, metrics)}
        for file, values in zip(self._files, (lasting, {"step": step, **timed}), strict=True):
            file.write(_line(values))
            file.flush()
        if self._monitor is None:
            return
        shown = {name: value for name, value in metrics.items() if name != "step"}
        for old, new in _GROUPS.items():
            shown |= {
                new + name.removeprefix(old): value
                for name, value in metrics.items()
                if name.startswith(old)
            }
        # Under `train/`, unless a metric names its own group.
        tagged = {name if "/" in name else f"train/{name}": value for name, value in shown.items()}
        self._try("log", tagged, step)

    def sync(self) -> None:
        """Make what was written survive a power cut."""
        for file in self._files:
            os.fsync(file.fileno())

    def close(self) -> None:
        """Close the files and the monitor."""
        for file in self._files:
            file.close()
        self._try("close")
        self._monitor = None

    def _try(self, method: str, *arguments: Any) -> None:
        if self._monitor is None:
            return
        try:
            getattr(self._monitor, method)(*arguments)
        except Exception:  # foreign code that may want the network: training goes on without it
            _logger.warning("the monitor failed and gets no more metrics", exc_info=True)
            self._monitor = None


def _link(link: Path) -> None:
    """Make the metrics be found among the logs too, where many scripts look for them."""
    link.parent.mkdir(parents=True, exist_ok=True)
    with contextlib.suppress(OSError):  # a file system without links: then not
        link.unlink(missing_ok=True)  # in a copied run it may be a file, which would grow old
        link.symlink_to(Path("..") / link.name)


def read_metrics(path: Path) -> list[dict[str, Any]]:
    """Return the whole lines of a metrics file in order; none when there is no file."""
    if not path.is_file():
        return []
    lines = []
    for text in path.read_text("utf-8").splitlines():
        try:
            line = json.loads(text)
        except ValueError:
            break
        lines.append(line)
    return lines


def _reopen(path: Path, steps_done: int) -> Any:
    """Drop the lines of steps after ``steps_done`` and return the file, open at its end."""
    kept = [line for line in read_metrics(path) if line["step"] <= steps_done]
    write_atomic(path, "".join(json.dumps(line) + "\n" for line in kept))
    return open(path, "a", encoding="utf-8")


def _line(values: Mapping[str, Any]) -> str:
    nan = [name for name, value in values.items() if not math.isfinite(value)]
    marks = {**dict.fromkeys(nan), "nan": nan} if nan else {}
    return json.dumps({**values, **marks}, allow_nan=False) + "\n"


STEPS = logging.getLogger(f"{__name__}.steps")
"""Gets a line a step; only the log file shows it."""

_CRITIC_LINE = (
    *("PL {loss:z.4f}", "VL {value_loss:.4f}", "R {reward:z.3f}", "A {advantage:z.3f}"),
    *("E {entropy:.3f}", "LR {learning_rate:.2e} |"),
)
_LINE = (
    *("turns {env_steps:.0f}", "reward {reward:.3f}", "success {success:.3f}"),
    *("usable {usable_groups:.0f}/{groups:.0f}", "retries {retries:.0f}"),
    *("loss {loss:z.4f}", "entropy {entropy:.3f}"),
    *("visit entropy {collector_iter/visit_entropy_mean:.2f}", "loss {train/wm_total_loss:.3f}"),
    *("llm loss {train/llm_total_loss:.3f}", "| llm PL {train/llm_policy_loss:.4f}"),
    *("VL {train/llm_value_loss:.4f}", "R {train/llm_reward_mean:.3f}"),
    "valid {train/llm_valid:.2f}",
)
_UNLESS_ZERO = {
    "lost_attempts": "retries/loss {retries_per_loss:.2f}",
    "retries": "improve {improve:.2f}",
    "archive/cells": "best found {archive/best_score:g}",
    "env_success": "env success {env_success:.3f}",
    "stale_groups": "stale {stale_groups:.0f}",
    "failed_episodes": "failed episodes {failed_episodes:.0f}",
    "failed_priors": "failed priors {failed_priors:.0f}",
    "cut": "cut {cut:.0%}",
    "collector_iter/searched_mean": "searched {collector_iter/searched_mean:.0%}",
    "collector_iter/random_mean": "at random {collector_iter/random_mean:.0%}",
    "trust/head": "head trust {trust/head:.2f}",
    "trust/tree": "tree trust {trust/tree:.2f}",
    "train/memory": "(with memory)",
    "warm_start/learning": "(warm start)",
    "teaching/tokens": "(the teacher's play)",
    "teaching/guides": "(the model guides)",
    "validation/success": "| validation: wins {validation/success:.0%}",
    "validation/search_lead": (
        "| validation: {validated_player} {validation/search_success:.0%}, "
        "warm start {validation/warm_start_success:.0%}"
    ),
}
_END = (
    *("{speed:.0f} tok/s", "eval {eval_success:.3f}", "eval {evaluator_step/reward_mean:.2f}"),
    "eval loss {eval_loss:.4f}",
)
_OF_USER = ("agent/", "state/")
_MAX_USER_METRICS = 3
_OF_THE_EXPERT = ("reward", "success", "usable_groups")
_CUT = ("cut_replies", "collector_iter/llm_cut_mean", "train/llm_cut")
"""Shares of replies that ended at their greatest length: in play, in the search, in rollouts."""


def step_line(metrics: Mapping[str, float], *, imitates: bool = False) -> str:
    """Return the metrics of a step that a person wants to see, as one line for the console.

    A run that ``imitates`` shows no training reward or success: they are the expert's.
    """
    if imitates:
        metrics = {
            name: value
            for name, value in metrics.items()
            if name.startswith("eval_") or name.rpartition("/")[2] not in _OF_THE_EXPERT
        }
    shown: dict[str, Any] = {**metrics, "cut": share_of_cut_replies(metrics)}
    searches = metrics.get("validation/searches", 1)
    shown["validated_player"] = "search wins" if searches else "critic wins"
    if metrics.get("sampled_tokens"):
        shown["speed"] = metrics["sampled_tokens"] / max(metrics["seconds"], 1e-9)
    line = _CRITIC_LINE if "value_loss" in metrics else _LINE
    if "env_reward" in metrics:
        # A function or a model pays. Success is the environment's view, and not what is trained.
        shown["env_success"] = shown.pop("success", 0.0)
        shown.pop("eval_success", None)
    unless_zero = [text for name, text in _UNLESS_ZERO.items() if shown.get(name)]
    is_same = shown.get("eval_reward") == shown.get("eval_success")
    reward = () if is_same else ("eval reward {eval_reward:.3f}",)
    parts = _fill((*line, *unless_zero, *_END, *reward), shown)
    if metrics.get("well_formed", 1) < 1 or "ignores_penalty" in metrics:  # 100% if it is trained
        parts += _fill(("well-formed {well_formed:.0%}",), shown)
    of_user = [name for name in metrics if name.startswith(_OF_USER) and metrics[name] is not None]
    parts += [f"{name} {metrics[name]:.4g}" for name in of_user[:_MAX_USER_METRICS]]
    return " ".join((*parts, *_by_environment(metrics)))


def _by_environment(metrics: Mapping[str, float]) -> Iterator[str]:
    """Yield each environment's success, and a reward that differs, in a run with several."""
    for name, reward in metrics.items():
        env, _, figure = name.partition("/")
        if figure == "reward" and not name.startswith(_OF_USER):
            value = reward if "env_reward" in metrics else metrics.get(f"{env}/success", reward)
            more = f" (reward {reward:.3f})" if value != reward else ""
            yield f"| {env.replace('eval_', 'eval ', 1)} {value:.3f}{more}"


def _fill(templates: Iterable[str], metrics: Mapping[str, float]) -> list[str]:
    """Return the templates with their metrics, but those whose metrics the step has not."""
    parts = []
    for template in templates:
        with contextlib.suppress(KeyError, TypeError):  # what was not finite is None in the file
            parts.append(template.format_map(metrics))
    return parts


def share_of_cut_replies(metrics: Mapping[str, float]) -> float:
    """Return the share of a step's replies that ended at their token limit."""
    return max(metrics.get(name, 0.0) for name in _CUT)


def epoch_text(metrics: Mapping[str, float], step: int, steps: int) -> str:
    """Return ``Epoch 1/3 | ``: in which epoch the step began, and in which the last will begin.

    Empty where no data set is trained on.
    """
    if "epoch" not in metrics:
        return ""
    share = metrics["epoch"] / step

    def epoch(number: int) -> int:
        return math.floor(share * (number - 1) + 1e-9) + 1

    return f"Epoch {epoch(step)}/{epoch(steps)} | "


class _LogFile(logging.FileHandler):
    """A log that prints no traceback for each line on a full disk, which the run reports once."""

    def handleError(self, record: logging.LogRecord) -> None:
        if not isinstance(sys.exception(), OSError):
            super().handleError(record)


@contextlib.contextmanager
def log_to(folder: Path) -> Iterator[None]:
    """Write a line a step, and every warning, to ``training_TIME.log`` in ``folder``."""
    folder.mkdir(parents=True, exist_ok=True)
    name = time.strftime("training_%Y%m%d-%H%M%S.log")
    handler = _LogFile(folder / name, encoding="utf-8")
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    loggers = [logging.getLogger("pz_agents"), STEPS]
    # Steps go to the file alone; the console has its own line.
    STEPS.propagate = False
    STEPS.setLevel(logging.INFO)
    for logger in loggers:
        logger.addHandler(handler)
    try:
        yield
    finally:
        for logger in loggers:
            logger.removeHandler(handler)
        with contextlib.suppress(OSError):
            handler.close()


def metrics_text(metrics: Mapping[str, float]) -> str:
    """Return every metric with its name."""
    return " ".join(f"{name} {value:.6g}" for name, value in metrics.items() if name != "step")


PANELS = (
    *("reward", "success", "entropy", "usable_groups", "eval_reward"),
    *("evaluator_step/reward_mean", "train/wm_total_loss", "train/llm_total_loss"),
    *("train/llm_policy_loss", "train/llm_value_loss", "train/llm_reward_mean"),
    *("collector_iter/visit_entropy_mean", "collector_iter/llm_agreement_mean"),
)
"""What the plot of a training run shows, as far as the run has it, by the names of the metrics."""

DETAILS = (
    *("reward", "success", "return", "turns"),
    *("loss", "value_loss", "kl", "kl_weight", "approx_kl"),
    *("ratio", "clip_low", "clip_high", "value_clip"),
    *("entropy", "explained_variance", "grad_norm", "critic_grad_norm"),
    *("learning_rate", "critic_learning_rate", "sampled_tokens", "truncated", "cut_replies"),
)
"""What the detailed plot shows, as far as a run has it."""

PPO = ("loss", "value_loss", "reward", "advantage_std", "entropy", "explained_variance")
"""What is plotted of a run with a critic."""

_ORDER_1 = ("loss", "ratio", "approx_kl", "kl")
_ROUNDING = 1e-3
"""Where these differ by less, what is seen would be rounding: the axis spans at least this."""


def plot_metrics(metrics: Sequence[Mapping[str, Any]], path: Path) -> list[Path]:
    """Draw the metrics of ``PANELS`` over the steps, and the details beside.

    ``PATH_detailed.png`` has every curve of ``DETAILS`` that the run has, and a run with a critic
    gets ``ppo_metrics_with_entropy.png`` too.

    Args:
        metrics: lines of ``metrics.jsonl``.
        path: of the files, without suffix.

    Returns:
        The files that were written; none without matplotlib.
    """
    if not _has_matplotlib():
        return []
    known = {name for line in metrics for name, value in line.items() if value is not None}
    panels = [name for name in PANELS if name in known]
    files = _write(_curves(metrics, panels, 2), path) if panels else []
    details = [name for name in DETAILS if name in known]
    if details:
        path = path.with_name(f"{path.name}_detailed")
        files += _write(_curves(metrics, details, 4), path, svg=False)
    if "value_loss" in known:
        path = path.with_name("ppo_metrics_with_entropy")
        files += _write(_curves(metrics, PPO, 3), path, svg=False)
    return files


def plot_bench(rows: Sequence[Mapping[str, float]], path: Path) -> list[Path]:
    """Draw each checkpoint's success, score and, if it differs, reward; see ``plot_metrics``."""
    names: Sequence[str]
    if not _has_matplotlib():
        return []
    if not all("success" in row for row in rows):
        names = ("reward", "turns") if "reward" in rows[0] else ("loss",)
        return _write(_curves(rows, names, len(names)), path)
    has_reward = any(row.get("reward", row["score_norm"]) != row["score_norm"] for row in rows)
    names = ("success", "score_norm", "reward")[: 2 + has_reward]
    figure, panels = _figure(1, len(names))
    steps = [row["step"] for row in rows]
    panels[0].fill_between(
        steps, *([row[end] for row in rows] for end in ("low", "high")), alpha=0.2
    )
    for axes, name in zip(panels, names, strict=True):
        axes.plot(steps, [row[name] for row in rows], marker=".")
        axes.set_title(name)
        axes.set_xlabel("step")
    return _write(figure, path)


def _has_matplotlib() -> bool:
    installed = importlib.util.find_spec("matplotlib") is not None
    if not installed:
        _logger.warning("no plots: matplotlib is not installed (%s)", install_command("matplotlib"))
    return installed


def _curves(metrics: Sequence[Mapping[str, Any]], names: Sequence[str], columns: int) -> Any:
    """Return a figure with a panel a metric: its values, and their moving average."""
    from matplotlib.ticker import MaxNLocator

    figure, grid = _figure(math.ceil(len(names) / columns), columns)
    steps = [line["step"] for line in metrics]
    for axes in grid[len(names) :]:
        axes.remove()
    for axes, name in zip(grid, names, strict=False):
        values = [math.nan if line.get(name) is None else line[name] for line in metrics]
        axes.plot(steps, values, linewidth=0.8, alpha=0.4)
        axes.plot(steps, _smooth(values), linewidth=1.6)
        # Long labels would reach into the panel beside.
        axes.ticklabel_format(axis="y", style="sci", scilimits=(-3, 4))
        axes.xaxis.set_major_locator(MaxNLocator(6, integer=True))
        finite = [value for value in values if math.isfinite(value)]
        if name in _ORDER_1 and finite and max(finite) - min(finite) < _ROUNDING:
            middle = (max(finite) + min(finite)) / 2
            axes.set_ylim(middle - _ROUNDING, middle + _ROUNDING)
            axes.ticklabel_format(axis="y", useOffset=False, style="plain")
        policy = name == "loss" and any("value_loss" in line for line in metrics)
        axes.set_title("loss (policy)" if policy else name)
        axes.set_xlabel("step")
    legend = "thin: each step; thick: moving average"
    figure.text(0.98, 0.995, legend, ha="right", va="top", fontsize=8)
    return figure


def _figure(rows: int, columns: int) -> tuple[Any, list[Any]]:
    from matplotlib.backends.backend_agg import FigureCanvasAgg
    from matplotlib.figure import Figure

    figure = Figure(figsize=(max(9, 4 * columns), 3 * rows))
    FigureCanvasAgg(figure)
    # Half the time of a layout that measures every label.
    bottom = 0.5 / (3 * rows)
    figure.subplots_adjust(0.07, bottom, 0.98, 1 - bottom, 0.3, 0.5)
    return figure, list(figure.subplots(rows, columns).flat)


def _write(figure: Any, path: Path, *, svg: bool = True) -> list[Path]:
    import matplotlib

    files = [path.with_suffix(".png")]
    figure.savefig(files[0], dpi=110, metadata={"Software": None})
    if svg:
        files.append(path.with_suffix(".svg"))
        with matplotlib.rc_context({"svg.hashsalt": "pz"}):
            figure.savefig(files[1], metadata={"Date": None})
    return files


def _smooth(values: Sequence[float], weight: float = 0.9) -> list[float]:
    """Return the exponential moving average, without its bias at the start."""
    average, total, smoothed = 0.0, 0.0, []
    for value in values:
        if math.isfinite(value):
            average = weight * average + (1 - weight) * value
            total = weight * total + (1 - weight)
        smoothed.append(average / total if total else math.nan)
    return smoothed
