"""`hand-rule`: the control for RL on lists of commands. It is not trained.

It adds two terms to a language model's log-prob of each admissible command, and plays the best:

    score = log p(command) + goal_bonus shared_words - repeat_penalty times_played

A shared word is one of the command's that is also in the instruction. PriorZero's preset
``hand-rule`` has the same rule and weights.
"""

from collections.abc import Sequence

import numpy as np

from pz_agents.acting.hand_rule import hand_rule
from pz_agents.errors import AgentError
from pz_agents.models._scoring import score_batch
from pz_agents.models.protocol import LanguageModel
from pz_agents.prompting.agents import ZeroShot
from pz_agents.prompting.conversation import Template
from pz_agents.types import Action, Trajectory, Turn
from pz_envs.textenv import known_commands

_REPLY_TOKENS = 16
"""Room that a prompt leaves for the reply; a longer command gets more."""


class HandRuleAgent(ZeroShot):
    """Plays the admissible command with the best sum of its log-prob and the hand rule.

    Args:
        model: scores the commands.
        goal_bonus: added for each word that a command shares with the instruction.
        repeat_penalty: subtracted for each time that the command was played in the episode.
        template: as for ``ZeroShot``.
    """

    _interleaves = True

    def __init__(
        self,
        model: LanguageModel,
        goal_bonus: float = 2.0,
        repeat_penalty: float = 1.0,
        template: str | Template | None = None,
    ) -> None:
        super().__init__(model, 0.0, _REPLY_TOKENS, template=template, choose="whole")
        self._weights = goal_bonus, repeat_penalty
        self._played: dict[str, list[str]] = {}

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return each turn's best command; AgentError where the environment lists none."""
        lists = [known_commands(turn.info) or () for turn in turns]
        if not all(lists):
            raise AgentError(
                "`hand-rule` ranks the `admissible_commands`, and this environment lists none"
            )
        prompts = [self._prompt(self._begin(turn), turn) for turn in turns]
        replies = [
            [self._write_command(turn, command) for command in commands]
            for turn, commands in zip(turns, lists, strict=True)
        ]
        candidates = ([reply.token_ids for reply in listed] for listed in replies)
        scores = score_batch(self.model, list(zip(prompts, candidates, strict=True)))
        sums = ([float(values.sum()) for values in scored] for scored in scores)
        return [
            self._take(turn, prompt, listed[self._pick(turn, log_probs)])
            for turn, prompt, listed, log_probs in zip(turns, prompts, replies, sums, strict=True)
        ]

    def _pick(self, turn: Turn, log_probs: Sequence[float]) -> int:
        """Return the number of the best command, and note that it was played."""
        if turn.index == 0:
            self._played[turn.episode.key] = []
        played = self._played.setdefault(turn.episode.key, [])
        commands, instruction = known_commands(turn.info) or (), turn.info.get("instruction", "")
        rule = [hand_rule(instruction, command, played, *self._weights) for command in commands]
        best = int(np.argmax(np.add(log_probs, rule)))
        played.append(commands[best])
        return best

    def end(self, trajectory: Trajectory) -> None:
        """Forget the episode."""
        self._played.pop(trajectory.key, None)
        super().end(trajectory)
