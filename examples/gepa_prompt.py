"""GEPA improves a prompt on training tasks, and pz says on test tasks whether that helped.

    pip install gepa
    python examples/gepa_prompt.py openai:NAME@URL --price 'NAME=0.4,1.6' --max-usd 2

GEPA reports the best of many validation scores, which is too high even where no prompt helps. The
verdict plays the first and the last prompt on tasks that GEPA never saw.
"""

import argparse
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import gepa

import pz_agents
from pz_agents.models import GenerateRequest, LanguageModel
from pz_agents.prompting import ZeroShot
from pz_agents.prompting.conversation import add_guidance
from pz_agents.rollout import EpisodeSpec, Limits, run_episodes
from pz_agents.sdk import Trajectory
from pz_envs import make_env

ENV, ENV_KWARGS, TURNS = "pz/Vault-v0", {"partial_reward": True}, 3


class Advised(ZeroShot):
    """Plays with a piece of advice in its system message, which GEPA rewrites."""

    propose_new_texts = None  # GEPA's own reflection proposes them

    def __init__(self, model: LanguageModel, episodes: int = 200) -> None:
        super().__init__(model, temperature=0.0)
        self.plain, self.episodes = self.template, episodes
        self.advise("Think before you act.")

    def advise(self, advice: str) -> None:
        """Play with this advice from now on."""
        self.advice, self.template = advice, add_guidance(self.plain, advice)

    def learn(self, trajectories: Sequence[Trajectory]) -> dict[str, float]:
        """Run GEPA on the batch's tasks: half to reflect on, and half to choose among prompts."""
        seeds = [trajectory.env_seed for trajectory in trajectories]
        result = gepa.optimize(
            seed_candidate={"advice": self.advice},
            trainset=seeds[::2],
            valset=seeds[1::2],
            adapter=self,
            reflection_lm=self.reflect,
            max_metric_calls=self.episodes,
        )
        self.advise(result.best_candidate["advice"])
        return {"validation_score": max(result.val_aggregate_scores)}

    def save(self, folder: Path) -> None:
        """Write the advice."""
        (folder / "advice.txt").write_text(self.advice, "utf-8")

    def load(self, folder: Path) -> None:
        """Read the advice."""
        self.advise((folder / "advice.txt").read_text("utf-8"))

    def evaluate(
        self, batch: list[int], candidate: dict[str, str], capture_traces: bool = False
    ) -> Any:
        """Play the tasks of these seeds with a candidate's advice, for GEPA."""
        self.advise(candidate["advice"])
        specs = [EpisodeSpec(str(number), ENV, seed) for number, seed in enumerate(batch)]
        make = partial(make_env, purpose="train", admissible_commands=True, **ENV_KWARGS)
        ended = run_episodes(self, specs, make_env=make, limits=Limits(turns=TURNS), seed=0)
        played = sorted(ended, key=lambda episode: int(episode.key))
        scores = [episode.reward for episode in played]
        return gepa.EvaluationBatch(scores, scores, played if capture_traces else None)

    def make_reflective_dataset(self, candidate: Any, batch: Any, components: Any) -> Any:
        """Return the episodes as the records that GEPA shows to the reflecting model."""
        records = [
            {
                "Episode": "\n".join(f"{s.observation}\n> {s.action}" for s in episode.steps),
                "Feedback": f"{episode.final_observation}\nScore: {episode.reward:.2f} of 1",
            }
            for episode in batch.trajectories
        ]
        return {"advice": records}

    def reflect(self, question: str) -> str:
        """Return the model's answer to GEPA's request for a better prompt."""
        prompt = self.model.render([{"role": "user", "content": question}])
        return self.model.generate([GenerateRequest(prompt, max_new_tokens=512, seed=0)])[0].text


if __name__ == "__main__":
    parser = argparse.ArgumentParser()
    parser.add_argument("model")
    parser.add_argument("--price", action="append")
    parser.add_argument("--max-usd", type=float)
    arguments = parser.parse_args()
    policy = pz_agents.train(
        algorithm="learn",
        agent=__file__,
        model=arguments.model,
        env=ENV,
        env_kwargs=ENV_KWARGS,
        max_turns=TURNS,
        steps=1,
        episodes_per_step=32,
        verdict_episodes=64,
        max_usd=arguments.max_usd,
        prices=arguments.price,
        out="runs/gepa",
    )
    print((policy / "agent" / "advice.txt").read_text("utf-8"))
    print(policy.verdict)
