"""Does PriorZero's training improve the language model's own play, with free replies?

Two layers of `mini` are taught both reply formats, with all commands alike. The presets `paper` and
`priorzero-ppo`'s `quick` then train it in a small game. The control trains in the same game without
a score. Each model then plays alone: it samples whole replies at temperature 1, and the game gets
whatever command they name. Finished runs in FOLDER are reused.

    python benchmarks/studies/priorzero_free_play.py FOLDER [--seeds 1 2 3] [--arms paper ppo]
"""

from __future__ import annotations

import argparse
import logging
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from pz_agents.acting.root_prior import PriorInput
from pz_agents.models import load_model
from pz_agents.models.protocol import GenerateRequest, close_reply
from pz_agents.priorzero.language import LanguageLearner
from pz_agents.priorzero.ppo.prompts import AnswerPrior
from pz_agents.priorzero.prior import LABEL, Decision
from pz_agents.priorzero.settings import LanguageLearnerSettings
from pz_agents.training.configure.loading import settings_of
from pz_agents.training.run import draws_plots, train
from pz_envs.textenv import Outcome, TextEnv

ROOMS = ("cellar", "hall", "kitchen", "tower", "garden")
COMMANDS = tuple(f"open {colour} door" for colour in ("red", "blue", "green", "yellow"))
THOUGHTS = ("This is the {}.", "I leave the {}.")
RULES = (
    "You are lost in an old house. Each room has four doors, and only one of them opens. You get a "
    "point for each new room. Reach the garden in as few turns as you can."
)
TURNS, EPISODES, REPLY_TOKENS = 6, 100, 32

SHARED = {
    "steps": 12,
    "max_turns": TURNS,
    "episodes_per_step": 16,
    "slots": 16,
    "eval_episodes": 0,
    "verdict_episodes": 0,
    "save_every": 99,
    "network": {"embed": 32, "heads": 2, "layers": 1, "buckets": 256, "unit_scale": True},
    "learner": {"learning_rate": 4e-3, "batch_windows": 16, "discount": 0.8, "precision": "fp32"},
    "replay": {"horizon": 3},
    "search": {"simulations": 8, "value_floor": 0.5},
    "temperature": 0.5,
    "branching": 4,
    "replay_ratio": 0.25,
    "language": {"history": 0, "max_new_tokens": REPLY_TOKENS},
}
PAPER = {
    "algorithm": "priorzero",
    "preset": "paper",
    "text_encoder": "",
    "replay_ratio": 0.5,
    "phase_updates": 180,
    "wm_llm_ratio": 0.8,
    "language_learner": {"accumulate": 16, "learning_rate": 3e-4, "warmup_updates": 3},
}
PPO = {
    "algorithm": "priorzero-ppo",
    "preset": "quick",
    "learning_rate": 3e-4,
    "options": {"beta": 0.5},
    "warmup_updates": 3,
    "groups_per_step": 32,
    "group_size": 2,
    "critic_update_steps": 1,
    "wm_llm_ratio": 0.8,
}
UNSCORED = {"env_kwargs": {"scored": False}}
ARMS = {
    "paper": PAPER,
    "paper-unscored": PAPER | UNSCORED,
    "ppo": PPO,
    "ppo-unscored": PPO | UNSCORED,
    **{
        phase: PAPER | {"phase": phase, "wm_llm_ratio": 0.92}
        for phase in ("alternating", "sequential", "parallel")
    },
    "overlap": PAPER | {"phase": "sequential", "wm_llm_ratio": 0.92, "overlap": True},
}


class Rooms(TextEnv):
    """In each of four rooms one of four doors leads on, for a point. Others cost a turn."""

    def __init__(self, scored: bool = True) -> None:
        super().__init__()
        self._points = float(scored)

    def _start(self, seed: int, options: Any) -> Outcome:
        self._task_id, self._max_score, self._instruction, self._room = "rooms", 4.0, RULES, 0
        return self._advance("")

    def _advance(self, command: str) -> Outcome:
        opens = command == COMMANDS[(2, 0, 3, 1)[self._room]]
        self._room += opens
        text, won = f"You are in the {ROOMS[self._room]}.", self._room == 4
        paid = self._room * self._points, opens * self._points
        return Outcome(text, *paid, terminated=won, success=won, admissible_commands=COMMANDS)


def make_settings(arm: str, model: Path | str, seed: int = 0) -> Any:
    """Return the settings of one run."""
    given = {"env": f"{__file__}:Rooms", "model": str(model), "seed": seed}
    return settings_of(SHARED | ARMS[arm] | given)


def make_request(prior: Any, observation: str) -> GenerateRequest:
    """Return the request for a whole reply, behind the prompt that training uses."""
    moment = PriorInput(observation, RULES, COMMANDS)
    if isinstance(prior, AnswerPrior):
        ids = prior.prompt(moment)[1]
        return GenerateRequest(ids, REPLY_TOKENS, 0, stops=prior.stops, stops_anywhere=True)
    return GenerateRequest(prior._ask(moment), REPLY_TOKENS, 0)


def teach_formats(folder: Path) -> None:
    """Fine-tune `mini` on every thought and command in every room, in both formats."""
    model: Any = load_model("mini")
    del model.network.model.layers[2:]
    model.network.config.num_hidden_layers = 2
    forms = {"paper": f" {{}}\n{LABEL} {{}}", "ppo": " {} </think> <answer> {} </answer>"}
    examples = []
    for arm, form in forms.items():
        prior = make_settings(arm, "mini").prior(model)
        texts = [form.format(thought, command) for thought in THOUGHTS for command in COMMANDS]
        for room in ROOMS[:-1]:
            prompt = make_request(prior, f"You are in the {room}.").prompt_ids
            replies = (close_reply(model, model.encode(text.format(room))) for text in texts)
            examples += [Decision(prompt, (ids,), np.zeros(1), 0, 1.0) for ids in replies]
    options = LanguageLearnerSettings(learning_rate=2e-3, kl=0, accumulate=16, cosine_updates=150)
    learner = LanguageLearner(model, options, seed=0)
    for _ in range(150):
        learner.learn(examples)
    model.save(folder)
    model.network.config.save_pretrained(folder)


def play_freely(arm: str, folder: Path) -> str:
    """Return the mean score and the share of wins of a model that plays alone."""
    model = load_model(str(folder))
    prior = make_settings(arm, folder).prior(model)
    games = [Rooms() for _ in range(EPISODES)]
    live = {number: game.reset(seed=number)[0] for number, game in enumerate(games)}
    scores = np.zeros(EPISODES)
    for turn in range(TURNS):
        requests = {text: make_request(prior, text) for text in set(live.values())}
        seeded = [replace(requests[live[number]], seed=number * TURNS + turn) for number in live]
        for number, reply in zip(list(live), model.generate(seeded), strict=True):
            text = model.decode(reply.token_ids)
            command = text.partition(LABEL)[2].strip()
            if isinstance(prior, AnswerPrior):
                command = prior.read(text, COMMANDS).command or ""
            live[number], _, won, _, info = games[number].step(command or "wait")
            scores[number] = info["score"]
            if won:
                del live[number]
    return f"{scores.mean():.2f} of 4, {np.mean(scores == 4):.0%} won"


def main() -> None:
    """Train and play each arm with each seed."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--arms", nargs="+", choices=ARMS, default=list(ARMS))
    arguments = parser.parse_args()
    logging.getLogger("pz_agents.priorzero.prior").disabled = True  # `mini` is taught its prompts
    draws_plots.set(False)
    if not (taught := arguments.folder / "taught").is_dir():
        teach_formats(taught)
    for arm in arguments.arms:
        if arm in ("paper", "ppo"):
            print(f"{arm}, before: {play_freely(arm, taught)}", flush=True)
        for seed in arguments.seeds:
            policy = train(make_settings(arm, taught, seed), arguments.folder / f"{arm}-{seed}")
            print(f"{arm}, seed {seed}: {play_freely(arm, policy / 'language')}", flush=True)


if __name__ == "__main__":
    main()
