"""Answers a configuration file of Trinity-RFT with the ``pz-agents train`` command for it.

Each key of the file becomes a setting, is known to have no effect on what is learned, or is listed
as left out. The command is called the same run only if nothing is left out but the run's length,
its evaluation sets, a group size of 1 or the KL estimator.
"""

import json
import os
import re
import shlex
from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from typing import Any

from pz_agents.algorithms import imitates, load_algorithm
from pz_agents.config import accepted_names
from pz_agents.config.files import shorten
from pz_agents.settings.presets import read_table

_INPUT = "buffer.explorer_input."
_TASKS = _INPUT + "taskset."
_LOSS = "algorithm.policy_loss_fn"
_VARIABLE = re.compile(r"\$\{oc\.env:([^,}]+),?([^}]*)\}")
_MAX_KEYS_SHOWN = 40

_GAMES = {name: name for name in ("alfworld", "webshop", "scienceworld", "countdown")}
_GAMES["sciworld"] = "scienceworld"
_MATH_SETS = {"dapo": "pz/DAPOMath-v0", "gsm8k": "pz/GSM8K-v0"}
_SINGLE_TURN_WORKFLOWS = ("math_workflow", "math_boxed_workflow")
_KNOWN_WORKFLOW = re.compile(
    r"((r3l|reflect_grpo|dapo|(grpo|opmd|raft)_baseline)_)?"
    r"(alfworld|webshop|scienceworld|sciworld|countdown|dapo|qwen_math|math|math_boxed)"
    r"(_w_o_credit)?_workflow"
)


def explain_trinity_file(file: Mapping[str, Any]) -> str:
    """Return what is left out of a Trinity file and, last, the command for the rest."""
    return _Translation(file).explain()


class _Translation:
    """Takes a file's keys one by one and builds the command; the keys that remain are left out."""

    def __init__(self, file: Mapping[str, Any]) -> None:
        self.keys, self.table = dict(_flatten(file)), read_table("trinity")
        self.presets = ["none", "study"]
        self.flags: dict[str, Any] = {}
        self.settings: dict[str, Any] = {}
        self.differences: list[str] = []
        self.small_differences: list[str] = []
        self.missing: list[str] = []
        workflows = [self.take(section + "default_workflow_type") for section in (_TASKS, _INPUT)]
        self.workflow = str(workflows[0] or workflows[1] or "")

    def take(self, key: str) -> Any:
        """Return the value of a dotted key, or None, and mark the key as translated."""
        return self.keys.pop(key, None)

    def explain(self) -> str:
        """Return the whole answer."""
        algorithm = self.choose_algorithm()
        self.choose_tasks()
        if self.missing:
            return (
                f"pz has no such run: {'; '.join(self.missing)}. `pz-agents agents` lists the "
                "algorithms and `pz-envs list` the environments; --data FILE trains on your own "
                "tasks. docs/reference/other-tools.md has the names of the settings"
            )
        self.copy_settings(algorithm)
        self.copy_adapter()
        self.place_processes()
        self.differences += [
            f"`{shorten(key)}` ({shorten(str(value), 60)})"
            for key, value in self.keys.items()
            if self.table["as_here"].get(key) != value
            and not any(fnmatchcase(key, pattern) for pattern in self.table["without_effect"])
        ][:_MAX_KEYS_SHOWN]
        words = ["pz-agents", "train", "--preset", ",".join(self.presets), "--algorithm", algorithm]
        for name, value in self.flags.items():
            words += [f"--{name}", str(value)]
        for name, value in self.settings.items():
            text = value if isinstance(value, str) else json.dumps(value, default=str)
            words += ["--set", f"{name}={text}"]
        left_out = "".join(f"  - {line}\n" for line in self.differences + self.small_differences)
        kind = "nearest" if self.differences else "same"
        command = f"The {kind} run is: {shorten(shlex.join(words), 4000)}"
        return f"Left out:\n{left_out}{command}" if left_out else command

    def choose_algorithm(self) -> str:
        """Return our name of the algorithm. Trinity has a type, a loss and a workflow."""
        kind = str(self.take("algorithm.algorithm_type") or "grpo")
        if (known := self.table["algorithms"].get(kind)) is None:
            self.missing.append(f"it has no algorithm `{shorten(kind)}`")
            return ""
        if "difference" in known:
            self.differences.append(f"`algorithm_type` {kind}: {known['difference']}")
        algorithm: str = known["name"]
        if (loss := self.keys.get(_LOSS)) == known["loss"]:
            self.take(_LOSS)
        elif loss in ("gspo", "cispo") and algorithm == "grpo":
            algorithm = self.take(_LOSS)
        workflow = self.workflow.lower()
        if workflow and not _KNOWN_WORKFLOW.fullmatch(workflow):
            self.differences.append(
                f"the workflow `{shorten(self.workflow)}`: pz's own prompts and rewards are used"
            )
        workflow = workflow.removeprefix("step_")
        if workflow.startswith("dapo") and algorithm == "grpo":
            return "dapo"
        if not workflow.startswith(("r3l", "reflect")):
            return algorithm
        if "w_o_credit" in workflow or workflow.startswith("reflect"):
            self.settings["options.pivot_mask"] = False
        if algorithm != "opmd-reweight":
            self.settings["options.success_advantage"] = None
        if not algorithm.startswith("opmd"):
            self.differences.append(
                f"the loss and advantages of {algorithm}: retries are trained with those of OPMD"
            )
        if workflow.startswith("reflect"):
            self.differences.append("Reflect-GRPO's way to retry: R3L's is used")
        return "r3l-trinity-fork"

    def choose_tasks(self) -> None:
        """Choose the environment by the task set's name and path."""
        name = str(self.take(_TASKS + "name") or "")
        path = str(self.take(_TASKS + "path") or "")
        game = _GAMES.get(re.split("[-_]", name.lower())[0])
        math_set = next((s for s in _MATH_SETS if s in (path or name).lower()), None)
        if game:
            self.presets.append(game)
        elif math_set:
            self.presets.append("math")
            self.flags["env"] = _MATH_SETS[math_set]
        elif path and "math" in name.lower():
            self.presets.append("math")
            self.flags["env"] = "pz/Math-v0"
            self.settings["env_kwargs.path"] = path
        else:
            self.missing.append(f"it has no environment for the task set `{shorten(name or path)}`")
        if game or math_set:  # the environment knows the layout of its own tasks
            for key in ("subset_name", "format.prompt_key", "format.response_key"):
                self.take(_TASKS + key)
        if self.workflow in _SINGLE_TURN_WORKFLOWS:
            self.settings["max_turns"] = 1
        if self.take(_INPUT + "eval_tasksets"):
            self.small_differences.append(
                "`eval_tasksets`: 100 held-out tasks of the environment are evaluated"
            )

    def copy_settings(self, algorithm: str) -> None:
        """Translate the keys that are settings or options here."""
        options = type(load_algorithm(algorithm).defaults).model_fields
        if "beta" in options:
            self.copy_kl(algorithm)
        if "clip_low" in options and (clip := self.take(_LOSS + "_args.clip_range")) is not None:
            self.settings |= {"options.clip_low": clip, "options.clip_high": clip}
        if "aggregation" in options and (mode := self.take(_LOSS + "_args.loss_agg_mode")):
            self.settings["options.aggregation"] = str(mode).replace("-", "_")
        for key, name in accepted_names("Trinity").items():
            section, _, option = name.rpartition(".")
            if key in self.keys and (not section or option in options):
                target = self.flags if name in ("model", "steps") else self.settings
                target[name] = self.take(key)
        penalty = _TASKS + "workflow_args.enable_overlong_penalty"
        if algorithm == "dapo" and self.take(penalty) is False:
            self.settings["options.overlong_factor"] = 0
        compares = load_algorithm(algorithm).critic is None and not imitates(algorithm)
        if compares and self.settings.get("group_size") == 1:
            del self.settings["group_size"]
            self.small_differences.append(
                f"`repeat_times` 1: {algorithm} needs several attempts at a task and takes 8"
            )
        epochs = self.take("buffer.total_epochs")
        if epochs and "steps" not in self.flags:
            self.small_differences.append(
                f"`total_epochs` {shorten(str(epochs))}: the run takes 740 steps; for another "
                "length add --steps N"
            )

    def copy_kl(self, algorithm: str) -> None:
        """Translate the KL term. By default Trinity's is k2 with weight 0.001."""
        estimator = self.take("algorithm.kl_loss_fn") or ("none" if algorithm == "raft" else "k2")
        weight = self.take("algorithm.kl_loss_fn_args.kl_coef")
        weight = 0.0 if estimator == "none" else 0.001 if weight is None else weight
        self.settings["options.beta"] = weight
        ours = "k2" if algorithm.startswith(("opmd", "r3l")) else "k3"
        if weight and estimator != ours:
            self.small_differences.append(
                f"`kl_loss_fn` {shorten(str(estimator))}: {algorithm} estimates the KL by {ours}"
            )

    def copy_adapter(self) -> None:
        """Translate ``lora_configs`` if it describes one new adapter."""
        adapters = self.keys.get("model.lora_configs")
        if not isinstance(adapters, list) or list(map(type, adapters)) != [dict]:
            return
        self.take("model.lora_configs")
        adapter = {key: value for key, value in adapters[0].items() if key != "name"}
        config = {"r": adapter.pop("lora_rank", 32), "lora_alpha": adapter.pop("lora_alpha", 32)}
        if "target_modules" in adapter:
            config["target_modules"] = adapter.pop("target_modules")
        self.settings["lora_rank"] = config
        self.keys |= dict(_flatten(adapter, "model.lora_configs."))

    def place_processes(self) -> None:
        """Give engines and learner ranks the GPUs that they have in the file."""
        engines = self.take("explorer.rollout_model.engine_num")
        gpus = self.take("cluster.gpu_per_node")
        if isinstance(engines, int) and isinstance(gpus, int) and gpus > engines > 0:
            self.flags["workers"] = engines
            self.settings |= {"engines": engines, "learner_ranks": gpus - engines}


def _flatten(values: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Yield every dotted key that has a value, with environment variables filled in."""
    for key, value in values.items():
        if isinstance(value, str):
            value = _VARIABLE.sub(lambda match: os.environ.get(match[1], match[2]), value)
        if isinstance(value, Mapping):
            yield from _flatten(value, f"{prefix}{key}.")
        elif value not in (None, "", []):
            yield f"{prefix}{key}", value
