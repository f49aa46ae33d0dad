"""How many environment steps PriorZero needs for 44 points in Zork I, by its prior's accuracy.

The synthetic priors know a walkthrough of the first 49 points. They rank its command first in a
given share of the states, and a wrong one in the others. A language model's accuracy is measured
along the same walkthrough. The preset is `exploring`, and the game's seed is fixed. The model
learns and is evaluated every 250 steps, twice as often as in the preset.

Each run adds a line to prior_quality.jsonl, and is not repeated. The script prints a table of all
lines, and draws docs/images/prior-quality.svg. It needs the story file (``PZ_DATA``).

    python benchmarks/studies/prior_quality.py [--priors none 0.6 MODEL...] [--seeds N]
"""

from __future__ import annotations

import argparse
import functools
import json
import tempfile
from collections import defaultdict
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np

from pz_agents.acting._rooms import Rooms
from pz_agents.acting.actor import BaseActor, Position
from pz_agents.acting.root_prior import ActionScores, PriorInput
from pz_agents.models import load_model
from pz_agents.priorzero.settings import PriorZeroSettings
from pz_agents.priorzero.trainer import PriorZeroTrainer
from pz_agents.training.run import settings_of
from pz_agents.worldmodel.texts import Texts
from pz_bench.stats import percentile_interval
from pz_envs.catalog import make_env
from pz_envs.seeding import derive_seed

RESULTS = Path(__file__).with_suffix(".jsonl")
PLOT = Path(__file__).parents[2] / "docs/images/prior-quality.svg"

ENV, TARGET, MOST_STEPS = "pz/Zork1-v0", 44, 2500
ENV_KWARGS = {"admissible_mode": "fast", "fixed_seed": True, "isolated": False}
SMOLLM2 = "HuggingFaceTB/SmolLM2-135M-Instruct"
PRIORS = ("none", "0.0", "0.3", "0.6", "0.9", "mini-prior")
WALKTHROUGH = (
    "north,north,up,take egg,down,south,east,open window,west,west,take lantern,take sword,"
    "push carpet,open trap door,down,light lantern,south,east,take painting,west,north,north,"
    "stab troll,east"
)


def make_settings(model: str | None, **changes: Any) -> PriorZeroSettings:
    """Return the study's settings, in which a model reads a short transcript."""
    asked = {"kind": "transcript", "reduction": "sum", "history": 2}
    language = model and {"model": model, **asked}
    return settings_of(
        dict(
            algorithm="priorzero",
            env=ENV,
            env_kwargs=ENV_KWARGS,
            preset="exploring",
            language=language,
            **changes,
        )
    )


@functools.cache
def play_walkthrough() -> list[tuple[Position, str]]:
    """Return each state of the walkthrough with its command."""
    actor, turns, before = BaseActor(Texts(), make_settings(None), 1, history=2), [], None
    with closing(make_env(ENV, admissible_commands=True, **ENV_KWARGS)) as env:
        text, info = env.reset(seed=0)
        for command in WALKTHROUGH.split(","):
            turns.append((actor.position(0, text, info, before), command))
            text, *_, info = env.step(command)
            before = actor.texts.intern(command)
    return turns


class SyntheticPrior:
    """Gives its favourite 2 nats more than the mean of the rest. Its errors are consistent.

    The right command is the walkthrough's first in the room that is listed and not yet played
    there, or else its last. A room off the walkthrough has no right command.
    """

    settings = SimpleNamespace(history=100, reasoning=False)

    def __init__(self, accuracy: float, seed: int) -> None:
        self._accuracy, self._seed = accuracy, seed

    def score_actions(self, moments: Sequence[PriorInput]) -> list[ActionScores]:
        """Return the scores of each state's commands."""
        return [ActionScores(self._scores(moment)) for moment in moments]

    def _scores(self, moment: PriorInput) -> np.ndarray:
        rooms, played, before = Rooms(), set(), ""
        for (text, command, _), listed in zip(moment.history, moment.past_lists, strict=True):
            rooms.read(text, listed, before)
            played.add((rooms.place, before := command))
        rooms.read(moment.observation, moment.commands, before)
        room = rooms.place
        good = [c for at, c in play_walkthrough() if at.room == room and c in moment.commands]
        right = next((c for c in good if (room, c) not in played), good[-1] if good else "")
        scores = np.array([self._draw(room, right, command) for command in moment.commands])
        sign = 1 if self._draw(room, right) < self._accuracy else -1
        scores[np.argmax(scores + sign * (np.array(moment.commands) == right))] = 2.5
        return scores

    def _draw(self, *names: str) -> float:
        return derive_seed(self._seed, *names) % 2**20 / 2**20


def measure_accuracy(prior: str) -> float:
    """Return how often a prior's favourite is the walkthrough's command; for `none`, by chance."""
    moments, commands = zip(*((at.moment, c) for at, c in play_walkthrough()), strict=True)
    if prior == "none":
        return float(np.mean([1 / len(moment.commands) for moment in moments]))
    if is_synthetic(prior):
        return float(prior)
    opinions = make_settings(prior).prior(load_model(prior)).score_actions(moments)
    turns = zip(moments, opinions, commands, strict=True)
    return float(np.mean([at.commands[np.argmax(x.scores)] == right for at, x, right in turns]))


def is_synthetic(prior: str) -> bool:
    """Return whether a prior's name is an accuracy."""
    return prior.replace(".", "").isdigit()


def count_steps(prior: str, seed: int) -> dict[str, int]:
    """Return the steps until training has found the target, and until evaluation reaches it.

    Both are at most ``MOST_STEPS``, where a run ends.
    """

    class Trainer(PriorZeroTrainer):
        def _start_prior(self, *args: Any, **kwargs: Any) -> None:
            super()._start_prior(*args, **kwargs)
            if is_synthetic(prior):
                self.prior, self.searches_with_prior = SyntheticPrior(float(prior), seed), True
                self.counters["failed_priors"] = 0

    model = None if prior == "none" or is_synthetic(prior) else prior
    settings, found = make_settings(model, seed=seed, turns_per_step=250), MOST_STEPS
    with tempfile.TemporaryDirectory() as out, closing(Trainer(settings, Path(out), None)) as run:
        for step in range(1, MOST_STEPS // settings.turns_per_step + 1):
            run.collect(step)
            run.learn(step)
            scores = [
                visit.state.score for visit in run.latent.method.graphs[ENV].visits if visit.depth
            ]
            if max(scores) >= TARGET:
                found = 1 + int(np.argmax(np.array(scores) >= TARGET))
                if run.play_held_out([0])[0].score >= TARGET:
                    break
        return {"found": found, "learned": run.counters["env_steps"]}


def summarise(steps: Sequence[int]) -> tuple[float, float, float]:
    """Return the mean, and its 95 % bootstrap interval."""
    means = np.random.default_rng(0).choice(steps, (10_000, len(steps))).mean(1)
    return float(np.mean(steps)), *percentile_interval(means)


def report(rows: Sequence[dict[str, Any]], marked: Sequence[str]) -> None:
    """Print the table and draw the curve, with the accuracies of the ``marked`` models."""
    from matplotlib.figure import Figure

    by_prior = defaultdict(list)
    for row in sorted(rows, key=lambda row: row["accuracy"]):
        by_prior[row["prior"], 100 * row["accuracy"]].append(row)
    figure = Figure(figsize=(6, 3.4), layout="constrained")
    axes, curve = figure.subplots(), []
    print("| Prior | Accuracy | Seeds | Found in training | Scored in evaluation |")
    print("|---|---:|---:|---:|---:|")
    for (prior, accuracy), runs in by_prior.items():
        found, learned = (summarise([run[name] for run in runs]) for name in ("found", "learned"))
        cells = ["{:,.0f} [{:,.0f}, {:,.0f}]".format(*steps) for steps in (found, learned)]
        name = "synthetic" if is_synthetic(prior) else prior
        print(f"| {name} | {accuracy:.0f} % | {len(runs)} | {' | '.join(cells)} |")
        mean, low, high = learned
        if is_synthetic(prior):
            curve.append((accuracy, *learned))
        else:
            axes.errorbar(accuracy, mean, [[mean - low], [high - mean]], fmt="s", label=prior)
    for model in marked:
        name, accuracy = Path(model).name, 100 * measure_accuracy(model)
        print(f"| {name} | {accuracy:.0f} % | 0 | | |")
        axes.axvline(accuracy, color="grey", linestyle=":", label=f"{name} (accuracy only)")
    if curve:
        accuracies, means, lows, highs = zip(*curve, strict=True)
        axes.plot(accuracies, means, "ko-", label="synthetic (knows the walkthrough)")
        axes.fill_between(accuracies, lows, highs, color="k", alpha=0.1, linewidth=0)
    axes.set(xlabel="Top-1 accuracy of the prior, %", ylabel=f"Steps to score {TARGET} points")
    axes.set_ylim(bottom=0)
    axes.legend()
    figure.savefig(PLOT, metadata={"Date": None})


def main() -> None:
    """Make the runs that are missing, and report all."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--priors", nargs="*", default=PRIORS)
    parser.add_argument("--seeds", type=int, default=8)
    parser.add_argument("--mark", nargs="*", default=[SMOLLM2], help="models without runs")
    options = parser.parse_args()
    rows = list(map(json.loads, RESULTS.read_text().splitlines())) if RESULTS.exists() else []
    for prior in options.priors:
        done = {row["seed"] for row in rows if row["prior"] == prior}
        accuracy = round(measure_accuracy(prior), 3)
        for seed in sorted(set(range(options.seeds)) - done):
            rows.append({"prior": prior, "accuracy": accuracy, "seed": seed})
            rows[-1] |= count_steps(prior, seed)
            with RESULTS.open("a") as file:
                print(json.dumps(rows[-1]), file=file)
    report(rows, options.mark)


if __name__ == "__main__":
    main()
