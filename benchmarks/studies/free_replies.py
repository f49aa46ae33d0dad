"""What a real instruct model writes in the five environments of the R3L study.

    python benchmarks/studies/free_replies.py replies       # valid first replies, three ways
    python benchmarks/studies/free_replies.py reflections   # lost episodes that are retried
    python benchmarks/studies/free_replies.py tokens        # a rehearsal beside a short real run

Settings are the study's, but for the sizes named here. `--show` prints what the model wrote.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import statistics
from typing import Any

from pz_agents.algorithms.r3l import R3L, retry_figures
from pz_agents.llm_rl.collector import Player
from pz_agents.llm_rl.rehearsal import Rehearser
from pz_agents.llm_rl.rehearsal_checks import count_new_tokens, measure_prompts
from pz_agents.llm_rl.stand_in import CuedAgent, StandIn, redirect_play
from pz_agents.models import load_model
from pz_agents.prompting import ZeroShot
from pz_agents.rollout import Limits, RolloutContext, Task
from pz_agents.training.run import settings_of
from pz_envs.catalog import make_env

ENVS = ("alfworld", "webshop", "scienceworld", "math", "countdown")
WAYS = {"chat": {"template": "chat"}, "coached": {}, "think": {"choose": "think"}}


def study(env: str, arguments: argparse.Namespace, **changes: Any) -> Any:
    """Return the study's settings for one environment, with four tasks."""
    given = {"preset": f"r3l-study,r3l-{env}", "model": arguments.model, "seed": arguments.seed}
    given["learning_rate"] = 1e-6
    return settings_of(given | {"groups_per_step": 4, "group_size": 4} | changes)


def play(settings: Any, model: Any, show: bool) -> list[Any]:
    """Return the episodes of the first training step."""
    with contextlib.closing(Player(settings, model)) as player:
        episodes = player.play(1)
    for episode in episodes if show else ():
        print(*(f"  {step.valid} {step.action!r}" for step in episode.steps), episode.error or "")
    return episodes


def replies(model: Any, arguments: argparse.Namespace) -> None:
    """Print how many first replies have their tag and are accepted by the game."""
    for env in arguments.envs:
        for way in arguments.ways or WAYS:
            settings = study(env, arguments, max_turns=1, max_new_tokens=192, **WAYS[way])
            steps = [episode.steps[0] for episode in play(settings, model, arguments.show)]
            valid = sum(step.valid and not step.format_error for step in steps)
            cut = sum(step.cut_replies for step in steps)
            print(f"{env} {way}: {valid} of {len(steps)} valid, {cut} cut", flush=True)


def reflections(model: Any, arguments: argparse.Namespace) -> None:
    """Print how many reflections on two random turns lead to a retry."""

    class Reflector(StandIn):
        def generate(self, requests: Any) -> Any:
            return model.generate(requests) if self.cue is None else super().generate(requests)

    def play_randomly(specs: Any, player: Any) -> Any:
        cued = CuedAgent(player, stand_in, agent.template, is_free=True)
        cued.roles = {spec.key: "random" for spec in specs}
        return context.play(specs, cued)

    stand_in = Reflector(arguments.model)
    agent = ZeroShot(stand_in, max_new_tokens=64, template="coached")
    kwargs = {run.env: run.env_kwargs for run in (study(env, arguments) for env in arguments.envs)}
    context = RolloutContext(
        agent,
        lambda env: make_env(env, purpose="train", **kwargs[env]),
        Limits(turns=2),
        arguments.seed,
        group_size=2,
        options=R3L.defaults.model_copy(update={"outcome": arguments.outcome}),
        needs_log_probs=False,
    )
    tasks = [Task(env, seed, f"{env}/{seed}") for env in kwargs for seed in range(4)]
    episodes = list(R3L.program(redirect_play(context, play_randomly), tasks))
    for episode in episodes:
        if arguments.show and episode.kind == "reflection":
            print(f"  {episode.key} {episode.steps[0].action!r}")
    figures = retry_figures(episodes)
    names = ("success", "reflections", "retries", "reflection_failures", "reflection_tokens")
    print({name: figures[name] for name in names})


def tokens(model: Any, arguments: argparse.Namespace) -> None:
    """Print the new prompt tokens of a turn, in three rehearsed and three real turns."""
    for env, way in itertools.product(arguments.envs, arguments.ways or ["coached"]):
        sizes = {"groups_per_step": 2, "max_turns": 3, "max_new_tokens": arguments.reply_tokens}
        settings = study(env, arguments, **sizes, **WAYS[way])
        rehearsal = Rehearser().play(settings)
        first, later = rehearsal.tokens
        planned = later + (first - later) * rehearsal.games / rehearsal.turns
        episodes = play(settings, model, arguments.show)
        real = statistics.fmean(n for episode in episodes for n in count_new_tokens(episode))
        print(
            f"{env} {way}: rehearsed {planned:.0f}, real {real:.0f} ({planned / real - 1:+.0%}); "
            f"{rehearsal.tokens} and {measure_prompts(episodes)[0]}",
            *rehearsal.notes,
            flush=True,
        )


def main() -> None:
    """Run one measurement."""
    measures = {measure.__name__: measure for measure in (replies, reflections, tokens)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("measure", choices=measures)
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-360M-Instruct")
    parser.add_argument("--envs", nargs="+", choices=ENVS, default=ENVS)
    parser.add_argument("--ways", nargs="+", choices=WAYS)
    parser.add_argument("--outcome", choices=("game", "report"), default="game")
    parser.add_argument("--reply-tokens", type=int, default=64, help="for `tokens`")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--show", action="store_true")
    arguments = parser.parse_args()
    measures[arguments.measure](load_model(arguments.model), arguments)


if __name__ == "__main__":
    main()
