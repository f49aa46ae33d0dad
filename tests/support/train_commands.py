"""Builds the settings that a command line of ``pz-agents train`` means, and runs to start from."""

import shlex
from pathlib import Path

from pz_agents.algorithms import load_trainer
from pz_agents.commands.train_options import choose_settings, parse_assignments
from pz_agents.policy_records.play import PlayRecord, write_play_record
from pz_agents.training.run import settings_of, write_settings

LINE, BOXES, SUMS = (f"pz/{name}-v0" for name in ("NumberLine", "Sokoban", "Countdown"))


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


def build(command):
    """Return a command's settings. ``NAME: OPTIONS`` calls the class of a trainer's settings."""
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
