"""Records what a grid of commands and the built-in matrices mean: their settings and their ids.

    python tests/support/settings_grid.py

``tests/releases/test_settings_grid.py`` compares today's code with the record. After a deliberate
change, such as a corrected preset or a new one, run this script: it prints what has changed and
writes the record again. On a merge conflict, take either side and run it again.
"""

import contextlib
import itertools
import json
import logging
import lzma
import os
import shlex
import sys
import tempfile
from collections import Counter
from pathlib import Path
from unittest import mock

from pz_agents.algorithms import ALGORITHMS, TRAINERS, load_trainer
from pz_agents.commands.train_options import choose_settings, parse_assignments
from pz_agents.policy_records.play import PlayRecord, write_play_record
from pz_agents.training.configure.presets import layers
from pz_agents.training.run import settings_of, write_settings
from pz_bench._legacy.ids import drop_new_defaults
from pz_bench.cell import cell_id, identity
from pz_bench.matrix import expand, load_matrix
from pz_bench.matrix.loading import matrix_names
from pz_envs.errors import PzError

ROOT = Path(__file__).resolve().parents[2]
RECORD = ROOT / "tests" / "releases" / "settings-grid.json.xz"

LINE, BOXES, SUMS, ZORK = (
    f"pz/{name}-v0" for name in ("NumberLine", "Sokoban", "Countdown", "Zork1")
)
REFUSED = {"refused": True}


def pair_layers(presets, algorithm=""):
    """Return all pairs of layers, without a later preset that would shift which pairs are taken."""
    later = ("grid", "adventure", *("small", "exploring") * (algorithm == "priorzero-ppo"))
    return itertools.combinations([[x for x in names if x not in later] for names in presets], 2)


def list_language_commands():
    """Yield each group's name with commands of the algorithms that train a language model alone."""
    presets = {layer: list(names) for layer, names in layers().items()}
    for algorithm in ALGORITHMS:
        start = f"--algorithm {algorithm} --env {BOXES}"
        start += " --set options.teacher_model=mini" * (algorithm == "distill")
        variants = ["", "--steps 7", "--model mini", "--model lab/chat-8b", "--preset auto"]
        variants += [f"--preset {name}" for name in ("smoke", "quick", "r3l-study", "8x80gb-7b")]
        yield "algorithms", [f"{start} {variant}" for variant in variants]
    names = [*itertools.chain(*presets.values()), "none", "tiny-countdown", "smollm2-babyai"]
    for start in ("", f"--env {SUMS}", f"--algorithm ppo --env {ZORK} --model mini --steps 7"):
        yield "presets", [f"{start} --preset {name}" for name in names]
    for first, second in pair_layers(presets.values()):
        pairs = list(itertools.product(first, second))[::5]
        yield "pairs", [f"--env {LINE} --preset {','.join(pair)}" for pair in pairs]
    changes = ("lora_rank=0", "lora_rank=4", "engines=2", "max_staleness=1", "colocate_all=false")
    for name, change in itertools.product(presets["hardware"], changes):
        start = f"--algorithm sft --model lab/chat-8b --env {LINE}"
        yield "hardware", [f"{start} --preset {name} --set {change}"]
    for name in ("tiny-countdown", "grpo-paper,quick,countdown3", "sft,gpu-lora,smoke,math"):
        more = ("", "--set env_kwargs.max_number=9", "--set options.clip_high=0.3")
        yield "presets", [f"{way}--preset {name} {m}" for way in ("", "grpo: ") for m in more]


def list_method_commands():
    """Yield each method's name with its commands: every preset, and every third pair."""
    for algorithm in TRAINERS:
        own = load_trainer(algorithm).Settings.own_algorithm
        presets = [list(names) for names in layers(own).values()]
        names = ["", *(f"--preset {name}" for name in itertools.chain(["auto", "none"], *presets))]
        start = f"--algorithm {algorithm} --env {ZORK}"
        for more in ("", "--steps 7", "--model mini"):
            yield algorithm, [f"{start} {name} {more}" for name in names]
        if algorithm == own:
            yield algorithm, [f"{algorithm}: --env {LINE} {name}" for name in names]
            layer_pairs = pair_layers(presets, own)
            pairs = [pair for two in layer_pairs for pair in itertools.product(*two)][::3]
            start += " --model mini" * ("priorzero" in own)
            yield algorithm, [f"{start} --preset {','.join(pair)}" for pair in pairs]


def list_other_commands():
    """Yield commands with `auto`, `--from`, play records, `envs`, data, and names of old."""
    starts = (f"--env {LINE}", f"--env {LINE} --env {BOXES}", f"--env {SUMS} --env {LINE}")
    presets = ("", "auto", "auto,smoke", "countdown3", "none,quick", "babyai-one-turn")
    for start, preset, model in itertools.product(starts, presets, ("mini", "played/policy")):
        command = f"{start} --model {model}" + f" --preset {preset}" * bool(preset)
        yield "auto and play records", [command, f"{command} --set max_turns=4 --set choose=false"]
    methods = ("grpo", "sft", "priorzero", "priorzero-ppo", "planner", "unizero", "lookahead")
    variants = ("", "--preset auto", "--preset quick", f"--env {SUMS}", "--set language=none")
    for run, method in itertools.product(("played", "mixed", "planned", "searched"), methods):
        yield "from", [f"--from {run} --algorithm {method} {variant}" for variant in variants]
    variants = ("", "--steps 9", "--preset quick", "--preset gpu-lora", "--set learning_rate=0.1")
    for run in ("played", "mixed", "planned", "searched"):
        yield "from", [f"--from {run} --preset auto", *(f"--out {run} {v}" for v in variants)]
    for start in ("--algorithm sft", "--model mini --preset auto", "--from played"):
        variants = ("", "--epochs 2", "--epochs 2 --steps 3", "--set eval_episodes=4")
        yield "data", [f"{start} --data sums.csv {variant}" for variant in variants]
    ppo = f"--algorithm priorzero-ppo --env {LINE}"
    yield (
        "old names",
        [
            f"{ppo} --preset grpo,lora",
            f"{ppo} --preset grpo --set critic_learning_rate=0.1",
            f"{ppo} --preset quick --set actor_learning_rate=0.1 --set llm_prior_weight=0.9",
            f"{ppo} --set use_llm_prior_in_mcts=false",
            f"{ppo} --preset gpus --set resources.rank.gpus=1",
            f"--algorithm priorzero --env {LINE} --set language.reasoning=true --steps 3",
            f"--algorithm priorzero --env {LINE} --set overlap=true",
            f"--algorithm unizero --env {LINE} --set learner.loss.discount=0.5",
            f"--algorithm unizero --env {LINE} --env {BOXES} --set tasks.depth=1",
            f"--env {LINE} --set schedule=plateau --set plateau_patience=3 --set top_p=1",
            f"--env {LINE} --algorithm r3l --set options.defaults=legacy",
        ],
    )


def list_commands():
    """Return the commands by group. ``NAME: OPTIONS`` calls the class of a trainer's settings."""
    groups = {}
    for group, commands in (
        *list_language_commands(),
        *list_method_commands(),
        *list_other_commands(),
    ):
        groups.setdefault(group, []).extend(" ".join(command.split()) for command in commands)
    return groups


def write_inputs():
    """Write the finished runs and the data file that the commands name into the working folder."""
    runs = {
        "played": {"env": LINE, "model": "mini", "env_kwargs": {"max_position": 7}},
        "mixed": {"env": SUMS, "envs": [BOXES], "algorithm": "sft"},
        "planned": {"env": BOXES, "algorithm": "planner"},
        "searched": {"env": LINE, "algorithm": "unizero"},
    }
    for name, values in runs.items():
        Path(name, "policy").mkdir(parents=True)
        write_settings(Path(name), settings_of(values))
    Path("played/policy/config.json").write_text('{"model_type": "llama"}')
    plays = {LINE: {"max_turns": 3, "env_kwargs": {"max_position": 9}}, BOXES: {"max_turns": 6}}
    record = PlayRecord(choose="whole", temperature=0.5, max_new_tokens=7, environments=plays)
    write_play_record(Path("played/policy"), record)
    Path("sums.csv").write_text("question,answer\n" + "".join(f"{n}+0?,{n}\n" for n in range(40)))


def flatten(values, prefix=""):
    flat = {}
    for name, value in values.items():
        is_section = isinstance(value, dict) and value
        flat |= flatten(value, f"{prefix}{name}.") if is_section else {prefix + name: value}
    return flat


def build(command):
    trainer, colon, words = command.rpartition(": ")
    words = shlex.split(words)
    options = {"config": None, "settings": [], "data": [], "env": []}
    for flag, value in zip(words[::2], words[1::2], strict=True):
        name = {"--set": "settings"}.get(flag, flag.removeprefix("--"))
        is_list = isinstance(options.get(name), list)
        options[name] = (
            [*options[name], value] if is_list else int(value) if value.isdigit() else value
        )
    if colon:
        given = {"preset": options["preset"]} if "preset" in options else {}
        given |= {"env": options["env"][0]} if options["env"] else {}
        return load_trainer(trainer).Settings(**parse_assignments(options["settings"], given))
    start = Path(options["from"]) if "from" in options else None
    return choose_settings(options, Path(options.get("out", "new")), start)[0]


def describe_command(command):
    """Return the settings of a command by their dotted names, and a hash of those that ids have."""
    try:
        settings = build(command)
        values, parts = settings.resolved(), settings.identity()
    except PzError:
        return REFUSED
    drop_new_defaults(parts, settings)
    values, parts = json.loads(json.dumps([values, parts]).replace(Path.cwd().as_posix(), "."))
    return flatten(values) | {"id": cell_id(parts)}


def describe_matrix(name):
    """Return each cell of a matrix with its id and that id's parts.

    Libraries and models are there by name, since their versions and files differ between machines.
    """
    cells, titles = {}, Counter()
    with contextlib.chdir(ROOT):  # some matrices name games in benchmarks/
        specs = expand(load_matrix(name))
    for spec in specs:
        titles[spec.title] += 1
        with (
            mock.patch.dict(identity.__globals__, model_identity=str),
            mock.patch("pz_agents.models.find_commit", return_value=""),  # not downloaded
        ):
            parts = identity(spec)
        parts["versions"] = sorted(parts["versions"])
        for key in ("sft", "trained_on"):  # the ids of other cells, which hold versions
            if parts["spec"].get(key):
                parts["spec"][key] = True
        cells[f"{spec.title} #{titles[spec.title]}"] = flatten(parts) | {"id": cell_id(parts)}
    return cells


def list_differences(recorded, today):
    """Yield a line for each command or cell that has changed. A new setting is no change."""
    for name, before in recorded.items():
        now = today.get(name, REFUSED)
        if REFUSED in (before, now) and before != now:
            yield f"{name}: {'is refused or gone' if now == REFUSED else 'is no longer refused'}"
            continue
        keys = [key for key in before if now.get(key, "gone") != before[key]]
        if keys == ["id"]:
            keys += sorted(now.keys() - before.keys())
        if keys:
            changes = (f"{k} was {before.get(k, 'absent')}, is {now.get(k, 'gone')}" for k in keys)
            yield f"{name}: {'; '.join(changes)}"


def read_record():
    return json.loads(lzma.decompress(RECORD.read_bytes()))


def main():
    logging.disable(logging.WARNING)
    os.environ.pop("PZ_DATA", None)
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        os.environ |= {"PZ_OFFLINE": "1", "PZ_CACHE": f"{folder}/cache"}
        write_inputs()
        today = {
            "commands": {
                group: {command: describe_command(command) for command in commands}
                for group, commands in list_commands().items()
            },
            "matrices": {name: describe_matrix(name) for name in matrix_names()},
        }
    for part, groups in read_record().items() if RECORD.exists() else ():
        for name, recorded in groups.items():
            for line in list_differences(recorded, today[part].get(name, {})):
                sys.stdout.write(f"{name}: {line}\n")
    RECORD.write_bytes(lzma.compress(json.dumps(today).encode()))
    commands, cells = (sum(map(len, groups.values())) for groups in today.values())
    sys.stdout.write(f"recorded {commands} commands and {cells} cells\n")


if __name__ == "__main__":
    main()
