"""Answers a configuration file of Trinity-RFT with the ``pz-agents train`` command for it.

Each key of the file becomes a setting, is known to have no effect on what is learned, or is listed
as left out. ``tables/trinity.toml`` has the names, and the sentences on what differs. The command
is called the same run if only ``minor`` things do.
"""

import json
import os
import re
import shlex
from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Any

from pz_agents.algorithms import imitates, load_algorithm
from pz_agents.config.files import shorten
from pz_agents.config.origins import flatten_settings
from pz_agents.settings.presets import read_table

_INPUT = "buffer.explorer_input."
_TASKS = _INPUT + "taskset."
_LOSS = "algorithm.policy_loss_fn"
_VARIABLE = re.compile(r"\$\{oc\.env:([^,}]+),?([^}]*)\}")
_FLAGS = ("algorithm", "env", "model", "steps", "workers")
_MAX_KEYS_SHOWN = 40


class Translation:
    """Takes a file's keys one by one and builds the command; the keys that remain are left out."""

    def __init__(self, file: Mapping[str, Any]) -> None:
        self.table, self.keys = read_table("trinity"), _read_keys(file)
        self.settings: dict[str, Any] = {}
        self.notes: dict[str, str] = {}
        workflows = [self.take(section + "default_workflow_type") for section in (_TASKS, _INPUT)]
        self.workflow = str(workflows[0] or workflows[1] or "")

    def take(self, key: str) -> Any:
        """Return the value of a dotted key, or None, and mark the key as translated."""
        return self.keys.pop(key, None)

    def note(self, name: str, *values: Any) -> None:
        """Record one of the table's ``notes``, with ``values`` in its gaps."""
        self.notes[name] = self.table["notes"][name].format(*(shorten(str(v)) for v in values))

    def explain(self) -> str:
        """Return what is left out and, last, the command for the rest."""
        self.settings["algorithm"], preset = self.choose_algorithm(), self.choose_tasks()
        if missing := [self.notes[name] for name in ("algorithm", "tasks") if name in self.notes]:
            return str(self.table["no_such_run"].format("; ".join(missing)))
        self.copy_settings(self.settings["algorithm"])
        self.copy_adapter()
        unknown = [
            f"`{shorten(key)}` ({shorten(str(value), 60)})"
            for key, value in self.keys.items()
            if self.table["as_here"].get(key) != value
            and not any(fnmatchcase(key, pattern) for pattern in self.table["without_effect"])
        ][:_MAX_KEYS_SHOWN]
        words = ["pz-agents", "train", "--preset", f"none,study,{preset}"]
        for name, value in sorted(self.settings.items(), key=lambda item: item[0] not in _FLAGS):
            text = value if isinstance(value, str) else json.dumps(value, default=str)
            words += [f"--{name}", text] if name in _FLAGS else ["--set", f"{name}={text}"]
        left_out = "".join(f"  - {line}\n" for line in (*self.notes.values(), *unknown))
        kind = "nearest" if unknown or self.notes.keys() - self.table["minor"] else "same"
        command = f"The {kind} run is: {shorten(shlex.join(words), 4000)}"
        return f"Left out:\n{left_out}{command}" if left_out else command

    def choose_algorithm(self) -> str:
        """Return our name of the algorithm. Trinity has a type, a loss and a workflow."""
        kind = str(self.take("algorithm.algorithm_type") or "grpo")
        if (known := self.table["algorithms"].get(kind)) is None:
            self.note("algorithm", kind)
            return ""
        if "difference" in known:
            self.note("type", kind, known["difference"])
        algorithm: str = known["name"]
        if (loss := self.keys.get(_LOSS)) == known["loss"]:
            self.take(_LOSS)
        elif loss in ("gspo", "cispo") and algorithm == "grpo":
            algorithm = self.take(_LOSS)
        if self.workflow and not re.fullmatch(self.table["known_workflows"], self.workflow.lower()):
            self.note("workflow", self.workflow)
        workflow = self.workflow.lower().removeprefix("step_")
        if not workflow.startswith(("r3l", "reflect")):
            return "dapo" if workflow.startswith("dapo") and algorithm == "grpo" else algorithm
        if "w_o_credit" in workflow or workflow.startswith("reflect"):
            self.settings["options.pivot_mask"] = False
        if algorithm != "opmd-reweight":
            self.settings["options.success_advantage"] = None
        if not algorithm.startswith("opmd"):
            self.note("retry_loss", algorithm)
        if workflow.startswith("reflect"):
            self.note("reflect")
        return "r3l-trinity-fork"

    def choose_tasks(self) -> str:
        """Choose the environment by the task set's name and path, and return its preset."""
        name, path = (str(self.take(_TASKS + key) or "") for key in ("name", "path"))
        game = self.table["games"].get(re.split("[-_]", name.lower())[0])
        sets = [env for key, env in self.table["sets"].items() if key in (path or name).lower()]
        if game or sets:  # the environment knows the layout of its own tasks
            self.settings |= {} if game else {"env": sets[0]}
            for key in ("subset_name", "format.prompt_key", "format.response_key"):
                self.take(_TASKS + key)
        elif path and "math" in name.lower():
            self.settings |= {"env": "pz/Math-v0", "env_kwargs.path": path}
        else:
            self.note("tasks", name or path)
        if self.workflow in ("math_workflow", "math_boxed_workflow"):
            self.settings["max_turns"] = 1
        if self.take(_INPUT + "eval_tasksets"):
            self.note("eval_tasksets")
        return str(game or "math")

    def copy_settings(self, name: str) -> None:
        """Translate the keys that are settings here, or options of the algorithm ``name``."""
        algorithm = load_algorithm(name)
        options = type(algorithm.defaults).model_fields
        if "beta" in options:  # by default Trinity's KL term is k2 with weight 0.001
            estimator = self.take("algorithm.kl_loss_fn") or ("none" if name == "raft" else "k2")
            weight = self.take("algorithm.kl_loss_fn_args.kl_coef")
            weight = 0.0 if estimator == "none" else 0.001 if weight is None else weight
            self.settings["options.beta"] = weight
            if weight and estimator != (ours := "k2" if name.startswith(("opmd", "r3l")) else "k3"):
                self.note("kl", estimator, name, ours)
        if "clip_low" in options and (clip := self.take(_LOSS + "_args.clip_range")) is not None:
            self.settings |= {"options.clip_low": clip, "options.clip_high": clip}
        if "aggregation" in options and (mode := self.take(_LOSS + "_args.loss_agg_mode")):
            self.settings["options.aggregation"] = str(mode).replace("-", "_")
        for key, setting in self.table["settings"].items():
            section, _, option = setting.rpartition(".")
            if key in self.keys and (not section or option in options):
                self.settings[setting] = self.take(key)
        if name == "dapo" and self.take(_TASKS + "workflow_args.enable_overlong_penalty") is False:
            self.settings["options.overlong_factor"] = 0
        if self.settings.get("group_size") == 1 and not (algorithm.critic or imitates(name)):
            del self.settings["group_size"]
            self.note("repeat_times", name)
        if (epochs := self.take("buffer.total_epochs")) and "steps" not in self.settings:
            self.note("total_epochs", epochs)
        engines = self.take("explorer.rollout_model.engine_num")
        gpus = self.take("cluster.gpu_per_node")
        if isinstance(engines, int) and isinstance(gpus, int) and gpus > engines > 0:
            self.settings.update(workers=engines, engines=engines, learner_ranks=gpus - engines)

    def copy_adapter(self) -> None:
        """Translate ``lora_configs`` if it describes one new adapter."""
        adapters = self.keys.get("model.lora_configs")
        if not isinstance(adapters, list) or list(map(type, adapters)) != [dict]:
            return
        adapter = {k: v for k, v in self.take("model.lora_configs")[0].items() if k != "name"}
        config = {"r": adapter.pop("lora_rank", 32), "lora_alpha": adapter.pop("lora_alpha", 32)}
        if "target_modules" in adapter:
            config["target_modules"] = adapter.pop("target_modules")
        self.settings["lora_rank"] = config
        self.keys |= _read_keys({"model.lora_configs": adapter})


def _read_keys(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return every dotted key that has a value, with environment variables filled in."""
    keys = {}
    for path, value in flatten_settings(values):
        if isinstance(value, str):
            value = _VARIABLE.sub(lambda match: os.environ.get(match[1], match[2]), value)
        if value not in (None, "", [], {}):
            keys[".".join(path)] = value
    return keys
