"""`own-examples`: a prompted agent that is shown its own won episodes on the most similar tasks.

It is the baseline for agents that learn with frozen weights. The idea is that of Sarukkai et al.,
arXiv 2505.00234, without their curation, and with words in place of embeddings.
"""

import json
import math
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from typing import Any

from pz_agents.models.protocol import Completion, LanguageModel, prompt_room
from pz_agents.policy_records.trained_tasks import episode_key
from pz_agents.prompting.agents import Example, ExampleTurn, ZeroShot, examples_text
from pz_agents.prompting.conversation import Template, reply_tag
from pz_agents.types import Action, Ids, Trajectory, Turn
from pz_envs.catalog import find
from pz_envs.errors import ConfigError

_FILE = "wins.json"
_HEAD = "# Examples\nYou won these similar tasks before."


class OwnExamples(ZeroShot):
    """Keeps its shortest win of each task, and plays as ``ZeroShot`` with some as examples.

    The examples take at most half of a prompt, and the most similar one stands last. Without any
    win the agent is ``ZeroShot``. The notes of an episode's first step name what was shown.

    Args:
        model: the policy; its weights stay as they are.
        examples: most episodes to show.
        turns: most turns of one.
        temperature: when it is evaluated.
        training_temperature: when it collects episodes to learn from.
        **options: of ``ZeroShot``.
    """

    _interleaves = True

    def __init__(
        self,
        model: LanguageModel,
        examples: int = 4,
        turns: int = 12,
        temperature: float = 0.0,
        training_temperature: float = 1.0,
        **options: Any,
    ) -> None:
        super().__init__(model, temperature, **options)
        if examples < 1 or turns < 1 or not 0 <= training_temperature < math.inf:
            raise ConfigError(
                f"examples={examples}, turns={turns}, training_temperature={training_temperature}: "
                "the first two must be 1 or more, the last 0 or more"
            )
        self.needs_admissible_commands = bool(options.get("choose") or self.template.lists_commands)
        self.training = False
        self._examples, self._turns = examples, turns
        self._temperatures = {False: self._temperature, True: float(training_temperature)}
        self._wins: dict[str, dict[str, Any]] = {}
        self._shown: dict[str, list[str]] = {}

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return one action a turn."""
        self._temperature = self._temperatures[self.training]
        return super().act(turns)

    def learn(self, trajectories: Sequence[Trajectory]) -> dict[str, float]:
        """Keep the won episodes, without their invalid actions; return how many are kept."""
        for episode in trajectories:
            steps = [step for step in episode.steps if step.valid]
            known = self._wins.get(key := episode_key(episode))
            if not (episode.success and steps) or (known and known["length"] <= len(steps)):
                continue
            # Replies that are numbers mean nothing without the list; elsewhere it only takes room.
            lists = self.template.numbered
            self._wins[key] = {
                "task_id": episode.task_id,
                "instruction": episode.instruction,
                "first": episode.steps[0].observation,
                "length": len(steps),
                "turns": [
                    (step.observation, (lists and step.admissible_commands) or (), step.action)
                    for step in steps[: self._turns]
                ],
            }
        return {"wins": len(self._wins)}

    def save(self, folder: Path) -> None:
        """Write the won episodes."""
        (folder / _FILE).write_text(json.dumps(self._wins, indent=1), "ascii")

    def load(self, folder: Path) -> None:
        """Read what ``save`` wrote."""
        self._wins = json.loads((folder / _FILE).read_bytes())

    def _template_for(self, turn: Turn) -> Template:
        instruction = str(turn.info.get("instruction", ""))
        wins = list(self._wins.values())
        texts = [f"{win['instruction']}\n{win['first']}" for win in wins]
        order = rank_by_likeness(f"{instruction}\n{turn.observation}", texts)
        chosen = [_as_example(wins[n], turn) for n in reversed(order[: self._examples])]
        room = prompt_room(self.model, self._max_new_tokens) // 2
        while chosen:
            text = examples_text(self.template, chosen, instruction, _HEAD)
            if len(chosen) == 1 or len(self.model.encode(text)) <= room:
                self._shown[turn.episode.key] = [example.task_id for example in chosen]
                return self._guided_template(text)
            del chosen[0]
        return self.template

    def _take(self, turn: Turn, prompt: Ids, completion: Completion) -> Action:
        action = super()._take(turn, prompt, completion)
        shown = self._shown.pop(turn.episode.key, None)
        return replace(action, notes={**action.notes, "examples": shown}) if shown else action


def _as_example(win: Mapping[str, Any], turn: Turn) -> Example:
    turns = tuple(ExampleTurn(seen, tuple(listed), said) for seen, listed, said in win["turns"])
    family = find(turn.episode.env_id).family
    return Example(win["task_id"], family, reply_tag(turn), win["instruction"], turns)


def rank_by_likeness(query: str, texts: Sequence[str]) -> list[int]:
    """Return the indices of ``texts``, the most similar to ``query`` first; ties keep their order.

    The measure is the cosine of TF-IDF vectors of words and word pairs. What all texts have, such
    as a game's rules, counts nothing.
    """
    wanted, *terms = map(_list_terms, (query, *texts))
    counts = Counter(term for text in (wanted, *terms) for term in text)
    weights = {term: math.log((len(texts) + 1) / count) ** 2 for term, count in counts.items()}

    def likeness(index: int) -> float:
        shared = math.fsum(weights[term] for term in terms[index] & wanted)
        return shared and shared / math.sqrt(math.fsum(weights[term] for term in terms[index]))

    return sorted(range(len(texts)), key=likeness, reverse=True)


def _list_terms(text: str) -> set[str]:
    words = re.findall(r"\w+", text.lower())
    return {*words, *map(" ".join, pairwise(words))}
