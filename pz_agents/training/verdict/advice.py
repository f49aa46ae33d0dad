"""What to try when a run does not learn. Nothing is advised that the run has done already."""

from __future__ import annotations

import contextlib
import shlex
from pathlib import Path
from typing import Any

from pz_agents.algorithms import ALGORITHMS, imitates, learns_from_rewards
from pz_agents.methods import LEARN
from pz_agents.models._recipes import is_fresh
from pz_agents.training._run_files import read_json
from pz_agents.training.configure.advised_command import advise_command, select_model, select_tasks
from pz_agents.training.inputs import list_models
from pz_agents.training.settings import algorithm_options
from pz_agents.training.spending import read_bill
from pz_agents.training.verdict.start import SMALL_BUNDLED
from pz_envs.catalog import find, find_family
from pz_envs.errors import PzError

_TASK_SETTINGS = ("datasets", "envs", "reward_function", "reward_model")
_PRETRAINED_MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
_UNIFORM_KL = 0.1
"""Against a collapse. With unscaled advantages, it took `mini` in Boxes from 69 to 100 %."""


class Advice:
    """Chooses hints by a run's settings; None stands for a language model with the defaults.

    Attributes:
        lists_commands: whether the environment lists its admissible commands; None: not known.
        rebuilds_start: whether the finished run can play its start again.
        starts_fresh: whether the run's language model begins with random weights.
    """

    def __init__(self, settings: Any = None, folder: Path | None = None) -> None:
        self._settings, self._folder = settings, folder
        self.rebuilds_start = False
        self.starts_fresh = is_fresh(getattr(settings, "model", None))
        self.lists_commands: bool | None = None
        if getattr(settings, "datasets", ()) or _never_lists(getattr(settings, "env", "")):
            self.lists_commands = False
        elif getattr(settings, "own_algorithm", ""):  # these choose from lists
            self.lists_commands = True
        presets = getattr(settings, "preset", "").split(",")
        self._is_auto = "auto" in map(str.strip, presets)
        self._is_recommended = "recommended" in map(str.strip, presets)

    @property
    def restriction(self) -> str:
        """The setting that keeps replies to the listed commands; vLLM refuses `choose=true`."""
        from pz_agents.prompting._reply_grammar import MIN_REPLY_TOKENS

        if not getattr(self._settings, "engines", 0):
            return "choose=true"
        has_room = getattr(self._settings, "max_new_tokens", 0) >= MIN_REPLY_TOKENS
        return "choose=think" if has_room else "choose=whole"

    @property
    def limit_flags(self) -> list[str]:
        """The run's limit of dollars, which is no setting: an advised command must repeat it."""
        return read_bill(self._folder).list_flags() if self._folder else []

    def for_invalid_actions(self) -> str:
        """Return how a model gets to write valid actions."""
        if getattr(self._settings, "own_algorithm", "") == LEARN:
            return "Compare the agent's replies in rollouts.jsonl with what the environment expects"
        if getattr(self._settings, "malformed_penalty", 0.0):
            return "The run penalises malformed replies: see whether `well_formed` rises"
        if self.lists_commands is not False and not getattr(self._settings, "choose", False):
            where = "" if self.lists_commands else " where commands are listed"
            preset = "" if self._is_recommended else ", or take `--preset recommended`"
            return f"Set `{self.restriction}`{where}{preset}"
        if self._has_imitated():
            return "Compare the replies in rollouts.jsonl with what the environment expects"
        return "Teach the replies' format with `--algorithm sft`, then train `--from` that run"

    def for_hard_tasks(self) -> str:
        """Return what to do where no attempt earns a reward."""
        if getattr(self._settings, "datasets", ()):
            return "Take a better model, and check the answers: pz-agents data show FILE --prompts"
        model = "" if getattr(self._settings, "own_algorithm", "") else " or a better model"
        hints = f"Take easier tasks (`env_kwargs`){model}", self.next_run()
        return ". ".join(filter(None, hints))

    def for_collapse(self) -> str:
        """Return the command that repeats the run with more exploration."""
        settings, folder = self._settings, self._folder
        if settings is None or folder is None:
            return "Train again with a higher `temperature` and a lower `learning_rate`"
        words = self.collapse_command(str(folder), f"{folder}-exploring")
        return f"To keep it exploring, try: {shlex.join(words + self.limit_flags)}"

    def collapse_command(self, run: str, out: str) -> list[str]:
        """Return the command that repeats the folder ``run`` in ``out``, with more exploration."""
        settings = self._settings
        words = ["pz-agents", "train", "--config", f"{run}/config.json"]
        words += ["--set", f"learning_rate={settings.learning_rate / 3:.2g}"]
        chooses = settings.choose in (True, "whole")
        if chooses:  # a free reply would become noise
            words += ["--set", f"temperature={2 * settings.temperature:g}"]
        if chooses and learns_from_rewards(settings.algorithm):
            words += ["--set", f"uniform_kl={max(_UNIFORM_KL, 2 * settings.uniform_kl):g}"]
            # Divided by its group's deviation, a small cost weighs as much as a win.
            if getattr(algorithm_options(settings), "scale", None) == "group":
                words += ["--set", "options.scale=none"]
        return [*words, "--out", out]

    def next_run(self) -> str:
        """Return ``next_command`` as a sentence; empty if there is none."""
        if words := self.recommended_command():
            return f"For settings that suit the game, try: {shlex.join(words + self.limit_flags)}"
        if not (words := self._planner_command()):
            return ""
        where = "" if self.lists_commands else "where commands are listed, "
        return f"To learn the game from scratch, {where}try: {shlex.join(words)}"

    def next_command(self) -> list[str]:
        """Return the command to try next: the preset `recommended`, or else the planner."""
        return self.recommended_command() or self._planner_command()

    def recommended_command(self) -> list[str]:
        """Return the command of the same method and game with the preset `recommended`.

        There is none where that preset was used, or would lose the run's agent, data or rewards.
        """
        settings = self._settings
        algorithm = getattr(settings, "algorithm", "grpo")
        has_own_task = any(getattr(settings, name, None) for name in _TASK_SETTINGS)
        has_own_agent = getattr(settings, "agent", "zeroshot") != "zeroshot"
        if self._is_recommended or has_own_agent or has_own_task:
            return []
        model = select_model(settings) if settings else {}
        given = {"algorithm": algorithm, **self._select_tasks(), **model}
        for name, value in getattr(settings, "options", {}).items():
            if settings.origin_of("options", name).kind == "user":
                given.setdefault("options", {})[name] = value
        return advise_command(given, has_no_list=self.lists_commands is False)

    def pretrained_command(self) -> list[str]:
        """Return the command that teaches the game to a pretrained model, if the run has none."""
        settings = self._settings
        has_own_task = any(getattr(settings, name, None) for name in _TASK_SETTINGS)
        is_pretrained = not SMALL_BUNDLED.issuperset(list_models(settings))
        if has_own_task or is_pretrained or not self.lists_commands:
            return []
        tasks = self._select_tasks()
        return advise_command({"algorithm": "priorzero", **tasks, "model": _PRETRAINED_MODEL})

    def _planner_command(self) -> list[str]:
        algorithm = getattr(self._settings, "own_algorithm", "")
        is_planner = algorithm == "planner" or (self._is_auto and algorithm)
        if getattr(self._settings, "warm_start", None):
            is_planner = self._settings.world_model == "text"
        if self.lists_commands is False or is_planner or algorithm == LEARN:
            return []
        tasks = self._select_tasks()
        tasks.pop("envs", None)  # the planner is advised for the first game
        return advise_command({"algorithm": "planner", **tasks})

    def _select_tasks(self) -> dict[str, Any]:
        return select_tasks(self._settings) if self._settings else {"env": "ID"}

    def _has_imitated(self) -> bool:
        """Return whether this run imitates, or starts from the model of a run that did."""
        if self._settings is None:
            return False
        algorithms = [self._settings.algorithm]
        model = Path(getattr(self._settings, "model", "").partition("?")[0]).expanduser()
        for folder in (model, model.parent) if model.name else ():
            with contextlib.suppress(PzError):
                algorithms.append(str(read_json(folder / "config.json").get("algorithm", "")))
        # A user's algorithm is not loaded for a hint.
        return any(imitates(name) for name in algorithms if name in ALGORITHMS)


def _never_lists(env: str) -> bool:
    """Return whether the family of a game says that it lists no commands."""
    with contextlib.suppress(PzError):
        return not find_family(find(env).family).lists_commands
    return False
