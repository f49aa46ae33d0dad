"""The contract between a run and an algorithm: ``collect``, ``learn``, ``evaluate`` and ``save``.

A trainer must have these four, and ``player`` unless a language model plays alone. Every other
method has a default. To read one, open ``llm_rl/trainer.py`` or ``unizero/trainer.py``.
"""

import contextlib
import shutil
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, ClassVar

from pz_agents.rollout.episode import KeptSlots
from pz_agents.rollout.evaluation import Evaluation
from pz_agents.training.progress import Stage
from pz_agents.types import Stop, Trajectory

Collect = Callable[[int], None]

Learn = Callable[[int], dict[str, float]]

AfterStep = Callable[[int, dict[str, float]], bool]


class Trainer:
    """What an algorithm gives a run: it collects, learns, evaluates, and saves its state.

    It is made with the run's settings and folder, the checkpoint to go on from (None: the run
    begins), and what ``train`` was given beside the settings.
    """

    Settings: ClassVar[Any]
    """The kind of its settings."""

    MODES: ClassVar[frozenset[str]] = frozenset({"both"})
    """What ``pz-agents train --mode`` can be."""

    EVALUATION_CHANGES_STATE: ClassVar[bool] = True
    """Whether ``save`` writes something else after ``evaluate``. If not, a run saves first."""

    KEEPS_REPLIES: ClassVar[bool] = False
    """Whether the logged replies of API models stay after an error in a user's code."""

    def __init__(self, settings: Any, folder: Path, resumed: Path | None, **parts: Any) -> None:
        raise NotImplementedError

    @staticmethod
    def check(settings: Any, *, plays: bool = True) -> None:
        """Raise what is wrong with the settings; ``plays``: this machine needs the environment."""

    @classmethod
    def check_folder(cls, settings: Any, folder: Path, resume: str, **parts: Any) -> None:
        """Raise what keeps a run from beginning in ``folder``, before anything in it changes."""
        cls.check(settings)

    @staticmethod
    def start(
        settings: Any,
        folder: Path,
        stack: contextlib.ExitStack,
        parts: Mapping[str, Any],
        plays_ahead: bool,
    ) -> Mapping[str, Any]:
        """Start the processes that the settings name, and return them as further ``parts``.

        ``stack`` closes when the run ends, so they outlive a restart from a checkpoint. A part
        that the caller gave is not started again. For ``plays_ahead``, see ``run.train_with``.
        """
        return {}

    @staticmethod
    def may_restart(settings: Any, **parts: Any) -> bool:
        """Return whether the run may go on by itself after a process that it needs was lost."""
        return False

    @staticmethod
    def memory_advice(settings: Any) -> str:
        """Return what to change after memory ran out."""
        return "Take a smaller model or smaller batches; --print-config lists the settings."

    @staticmethod
    def player(folder: Path, **kwargs: Any) -> Any:
        """Return the agent that plays what was learned, from a run's or a policy's folder."""
        raise NotImplementedError

    @staticmethod
    def copy_policy(newest: Path, target: Path) -> None:
        """Copy the policy of the checkpoint ``newest`` into the folder ``target``."""
        # No hard links: overwriting the policy would then destroy the checkpoint.
        shutil.copytree(newest / "policy", target, dirs_exist_ok=True)

    def list_evaluations(self, settings: Any) -> list[Evaluation]:
        """Return how the held-out episodes of each environment are played now."""
        return []

    def held_out_slots(self, env: str) -> KeptSlots | None:
        """Return the open environments of evaluations in ``env``, if random play may use them."""
        return None

    def next_stage(self) -> Stage | None:
        """Return the stage of the next step; None if all steps that are left cost alike."""
        return None

    def collect(self, step: int) -> None:
        """Play the episodes of a step. A signal may end this, so it changes no saved state."""
        raise NotImplementedError

    def learn(self, step: int) -> dict[str, float]:
        """Learn from what was collected and return the step's metrics."""
        raise NotImplementedError

    def evaluate(self) -> tuple[dict[str, float], float]:
        """Return metrics of held-out episodes, and the score that checkpoints are compared by."""
        raise NotImplementedError

    def save(self, folder: Path) -> None:
        """Write the whole state into a checkpoint's empty folder; what plays goes to ``policy``."""
        raise NotImplementedError

    def close(self) -> None:
        """End what was started."""

    def play_held_out(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play the held-out episodes with these numbers in each environment, for the verdict.

        Unlike ``evaluate``, this changes nothing that is saved or that training reads.
        """
        return []

    def keep_start(self) -> bool:
        """Store the initial policy for ``play_start``, and return whether that was done.

        The verdict then plays no test task until the training has ended.
        """
        return False

    def play_start(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play held-out episodes with the policy that ``keep_start`` stored; none without one."""
        return []

    def list_caveats(self) -> list[str]:
        """Return sentences that a reader of the verdict must know."""
        return []

    def play_model_alone(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play the episodes of ``play_held_out`` without the search that a language model guides.

        The verdict calls it for the start and the result. Other methods return no episodes.
        """
        return []

    def play_warm_start(self, numbers: Sequence[int]) -> list[Trajectory]:
        """Play the episodes of ``play_held_out`` by the warm start alone; none without one."""
        return []

    def has_frozen_model(self) -> bool:
        """Return whether ``play_model_alone`` plays the same before and after training."""
        return False

    def held_out_losses(self, count: int) -> list[tuple[str, float]]:
        """Return the key and the loss of ``count`` held-out rows, where nothing can be played."""
        return []

    def learned_tasks(self) -> Iterable[str]:
        """Return the keys (``trained_tasks.py``) of the tasks that ``learn`` last learned from."""
        return ()

    def evaluated_tasks(self) -> Iterable[str]:
        """Return the keys of the tasks of the last evaluation."""
        return ()

    def explain_no_update(self) -> str:
        """Return why no weight has changed since the run began; empty if one has."""
        return ""

    def find_stop(self) -> Stop | None:
        """Return why the run is to end after the last step that was learned; None if it goes on."""
        return None

    def is_warm_start_cut(self) -> bool:
        """Return whether its limit has frozen a warm start that should learn on."""
        return False

    def can_interrupt(self) -> bool:
        """Return whether ``undo_step`` would succeed if ``learn`` were interrupted just now."""
        return False

    def undo_step(self) -> bool:
        """Go back to the last whole step after one that failed; False where that cannot be."""
        return False

    def take_steps(
        self,
        first: int,
        last: int,
        collect: Collect,
        after_step: AfterStep,
        learn: Learn | None = None,
    ) -> None:
        """Take steps ``first`` to ``last``; the run ends early where ``after_step`` says False."""
        for step in range(first, last + 1):
            collect(step)
            if not after_step(step, (learn or self.learn)(step)):
                return
