r"""Supervised fine-tuning: the model learns to reply as an expert does.

The environment's expert plays each task once, and

    L = -1/N sum_t log pi_t

over the N tokens of all its replies in the step, terminators included; what the environment says is
context. This is RAFT's loss with the expert's episodes in place of the model's own best. The expert
knows no more than a player (``TextEnv.teacher_action``), since a model that learns from one that
does would reach for what it has not found. With ``choose``, pi is the policy over the admissible
commands, as in RL; a command of the expert's that is not listed is learned over all tokens.

Where a run has ``datasets`` in place of an environment, their chats are what it imitates, as the
chat template writes them. ``pz-envs demos`` writes such files.

``more-sft`` is the same under another name, for a benchmark row that begins with ``sft``: it shows
what imitation gains from further episodes, where the row's other algorithms spend them on RL.

``dagger`` (Ross et al., 2011, algorithm 3.1) shows the model how to get out of its own mistakes: by
chance, the model takes some turns and the expert the others. By default only the expert's are
learned from, so that an episode stays one row. With ``label_own``, the expert also says what it
would have done at the model's turns, as in the paper. The paper also keeps old episodes.
It needs an environment whose expert can go on after a mistake: a walkthrough (Jericho, TextWorld,
ScienceWorld) teaches nothing more once the model has left it.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, ClassVar

import numpy as np
from pydantic import Field

from pz_agents.algorithms import Algorithm, raft
from pz_agents.algorithms.grpo import loss
from pz_agents.errors import AgentError
from pz_agents.models._teaching import UnteachableChatError, teach_chat
from pz_agents.models.protocol import LanguageModel
from pz_agents.prompting.agents import ZeroShot
from pz_agents.rollout.programs import RolloutContext, Task, single
from pz_agents.types import Action, Sample, Step, Trajectory, Turn
from pz_envs.seeding import generator


class DaggerOptions(raft.Options):
    """What can be changed about ``dagger``."""

    own_share: float = Field(default=0.3, ge=0, lt=1)
    """Chance that the model takes a turn itself; 1 - beta in the paper."""

    label_own: bool = False
    """Learn the expert's command at the model's own turns too. Each turn where the two differ
    starts a new row."""


class Demonstrator:
    """Plays an environment's expert, and tells its replies as tokens that the model could say.

    Args:
        agent: whose prompts and tokens they are.
        own_share: chance that it takes a turn itself, which then has no sample. It also does where
            its own turns have led the expert to a state without a plan.
        label_own: its own turn has the expert's command as its sample, where the expert has one.
    """

    reset_options: ClassVar[Mapping[str, object]] = {"expert": True}
    _interleaves, _wraps = True, "_agent"

    def __init__(self, agent: ZeroShot, own_share: float = 0.0, label_own: bool = False) -> None:
        self._agent, self._own_share, self._label_own = agent, own_share, label_own
        self.needs_admissible_commands = agent.needs_admissible_commands

    def act(self, turns: Sequence[Turn]) -> list[Action]:
        """Return the expert's action a turn.

        Raises:
            AgentError: the environment has no expert, or none that goes on from here.
        """
        plans = [(turn, *self._plan(turn)) for turn in turns]
        own = [turn for turn, command, is_own in plans if is_own or command is None]
        said = iter(self._agent.act(own) if own else ())
        actions = []
        for turn, command, is_own in plans:
            if command is None or (is_own and not self._label_own):
                actions.append(replace(next(said), sample=None))
            elif is_own:
                actions.append(self._agent._label(turn, next(said), command))
            else:
                actions.append(self._demonstrate(turn, command))
        return actions

    def _demonstrate(self, turn: Turn, command: str) -> Action:
        """Return the quoted command as a sample, since a run of SFT measures no other tokens."""
        action = self._agent.quote(turn, command)
        return replace(action, sample=action.sample and replace(action.sample, quoted=False))

    def _plan(self, turn: Turn) -> tuple[str | None, bool]:
        """Return the expert's command, if it is needed and known, and whether the model plays."""
        is_own = generator(turn.seed, "own turn").random() < self._own_share
        if is_own and turn.index and not self._label_own:  # the first turn checks for an expert
            return None, True
        env = turn.episode.env
        command = None if env is None else env.teacher_action()
        if command is None and not (self._own_share and turn.index):
            raise AgentError(
                f"{turn.episode.env_id} (seed {turn.episode.env_seed}) has no expert's command at "
                f"turn {turn.index}; `pz-envs list` shows which environments have an expert"
            )
        return command, is_own

    def end(self, trajectory: Trajectory) -> None:
        """Forget the episode."""
        self._agent.end(trajectory)


def program(context: RolloutContext, tasks: Sequence[Task]) -> Iterator[Trajectory]:
    """Let the expert play each task once, whatever the context's ``group_size`` is."""
    if not isinstance(context.agent, ZeroShot):
        raise AgentError("sft teaches the plain agent `zeroshot` alone")
    options, agent = context.options, Demonstrator(context.agent)
    if isinstance(options, DaggerOptions):
        agent = Demonstrator(context.agent, options.own_share, options.label_own)
    return single(replace(context, agent=agent, group_size=1), tasks)


def recite(
    model: LanguageModel,
    task: Task,
    messages: Sequence[Mapping[Any, Any]],
    task_id: str,
    tools: Sequence[Mapping[str, Any]] | None = None,
) -> Trajectory:
    """Return a recorded chat as an episode whose replies the model could have said.

    Each step is one taught reply, as the chat template writes it. Where the context is full, a new
    row begins without the oldest turns. Replies that do not fit even then are counted in the last
    step's note ``too_long_replies``. Nothing is known of rewards: they are 0.

    Args:
        model: whose tokens and chat template these are.
        task: that the chat stands for.
        messages: of the roles ``system``, ``user``, ``assistant`` and ``tool``. A reply with
            ``loss: False`` is context only.
        task_id: names the chat.
        tools: JSON schemas of the tools that the model may call.

    Raises:
        ModelError: the chat cannot be taught, e.g. because no reply fits into the context.
    """
    try:
        chat = teach_chat(model, messages, tools=tools)
    except UnteachableChatError as error:
        raise UnteachableChatError(f"{task_id}: {error}") from error
    steps: list[Step] = []
    for turn in chat.turns:
        log_probs = np.zeros(len(turn.reply_ids), np.float32)
        sample = Sample(turn.prompt_ids, turn.reply_ids, log_probs, version=model.version)
        before, reply = messages[turn.number - 1], messages[turn.number]
        seen = "" if before["role"] == "assistant" else before["content"]
        said = reply["content"] or model.decode(turn.reply_ids)
        steps.append(Step(seen, said, 0.0, 0.0, True, False, sample))
    if chat.too_long:
        steps[-1] = replace(steps[-1], notes={"too_long_replies": len(chat.too_long)})
    return Trajectory(
        key=f"{task.group_id}/0",
        env_id=task.env_id,
        env_seed=task.env_seed,
        task_id=task_id,
        group_id=task.group_id,
        attempt=0,
        steps=tuple(steps),
        final_observation="",
        reward=0.0,
        score=0.0,
        max_score=0.0,
        score_norm=0.0,
        success=False,
        terminated=True,
        truncated="",
    )


SFT = Algorithm(
    program=program,
    credit=raft.credit,
    loss=loss,
    defaults=raft.Options(surrogate="reinforce", accept=-1e9),
)
DAGGER = SFT._replace(defaults=DaggerOptions(surrogate="reinforce", accept=-1e9))
