"""Runs that earlier releases stored resume whole; runs of later releases are refused untouched.

Each archive holds runs of two steps that its release wrote, with their untrained model and reward.
``make_samples.py`` writes them.
"""

import itertools
import json
import sqlite3
import tarfile
from contextlib import closing
from pathlib import Path

import pytest
import torch
from safetensors.torch import load_file
from stored_samples import list_formats

from pz_agents.acting import policy_files
from pz_agents.acting.actor import BaseActor
from pz_agents.algorithms import find_trainer, load_trainer
from pz_agents.config.origins import DEFAULT
from pz_agents.settings.sources import read_config, read_settings
from pz_agents.training import checkpoint
from pz_agents.training.metrics import read_metrics
from pz_agents.training.resuming import keep_stored_values
from pz_agents.training.run import train
from pz_agents.training.settings import change_values
from pz_agents.training.weights_once import restore_saved
from pz_agents.worldmodel.texts import Texts
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, NewerFormatError
from pz_envs.errors import ConfigError, DataError
from pz_envs.files import sha256_file

pytestmark = pytest.mark.usefixtures("no_plots")

RUNS = ["grpo", "ppo", "ppo-lora", "unizero", "priorzero", "priorzero-ppo"]
LATER_RUNS = ["grpo", "ppo-lora", "priorzero", "frontier"]
FORMATS = list_formats("runs")
STORED = [
    *itertools.product(("85e0d64", "bd5dc47"), RUNS),
    *itertools.product(("707f390", "0f67a45", *FORMATS), LATER_RUNS),
    *itertools.product(("0f67a45", *FORMATS), ["tasks"]),
    *itertools.product([f"format-{number}" for number in range(6, 15)], ["exploring"]),
    ("format-8", "recommended"),
    *itertools.product(
        [f"format-{number}" for number in range(9, 15)], ["recommended", "warm-text"]
    ),
    *itertools.product([f"format-{number}" for number in range(9, 13)], ["warm-latent"]),
    *itertools.product(["format-12", "format-13", "format-14"], ["muon"]),
]
LAST = Path("checkpoints/step_000002")


@pytest.fixture
def unpack(tmp_path, monkeypatch):
    """Unpacks a release's runs into the working folder; their settings have relative paths."""
    monkeypatch.chdir(tmp_path)

    def unpack(release, name):
        with tarfile.open(Path(__file__).with_name(f"runs-{release}.tar.xz")) as archive:
            for member in archive:
                top = member.name.split("/")[0]
                if member.isfile() and (top in (name, "micro") or top.endswith(".py")):
                    Path(member.name).parent.mkdir(parents=True, exist_ok=True)
                    Path(member.name).write_bytes(archive.extractfile(member).read())
        return Path(name)

    return unpack


def longer(run, **changes):
    return read_settings(run).model_copy(update={"steps": 3, **changes})


def content(folder):
    return {path: path.is_file() and path.read_bytes() for path in folder.rglob("*")}


def find_moments(value):
    """Yield the optimizer's moments from anywhere in a saved state."""
    if isinstance(value, dict):
        if "exp_avg" in value:
            yield from (value[name] for name in ("step", "exp_avg", "exp_avg_sq") if name in value)
        for part in value.values():
            yield from find_moments(part)


def learned(folder):
    """Return the bytes of all weights and optimizer moments in a checkpoint, wherever they are."""
    tensors = [t for path in folder.rglob("*.safetensors") for t in load_file(path).values()]
    for path in folder.rglob("*.pt"):
        saved = torch.load(path, weights_only=True)
        tensors += saved.values() if path.name == "model.pt" else find_moments(saved)
    return sorted(tensor.numpy().tobytes() for tensor in tensors)


@pytest.mark.parametrize(("release", "name"), STORED)
def test_a_stored_run_resumes_with_its_weights_and_optimizer(unpack, release, name):
    run = unpack(release, name)
    settings, before = longer(run), read_metrics(run / "metrics.jsonl")
    Path("again").mkdir()
    with closing(find_trainer(settings)(settings, run, run / LAST)) as trainer:
        trainer.save(Path("again"))
    assert learned(Path("again")) == learned(run / LAST)

    train(settings, run, resume="must")
    *kept, added = read_metrics(run / "metrics.jsonl")
    assert (kept, added["step"]) == (before, 3)
    newest = checkpoint.newest(run / "checkpoints")
    unversioned = {"model.pt", "vectors.pt"}  # plain tensors; config.json is beside them
    states = [torch.load(p) for p in newest.rglob("*.pt") if p.name not in unversioned]
    for path in (run / "config.json", newest / "config.json", newest / "manifest.json"):
        states.append(json.loads(path.read_text()))
    assert {state[FORMAT_KEY] for state in states} == {FORMAT_VERSION}
    assert type(settings)(**states[-2]).resolved() == settings.resolved()


@pytest.mark.parametrize("release", [f"format-{number}" for number in range(7, 13)])
def test_a_stored_learning_agent_goes_on_with_what_it_saved(unpack, release):
    run = unpack(release, "learn")
    policy = train(longer(run), run, resume="must")
    assert (policy / "agent" / "seen").read_text() == "9"


@pytest.mark.slow
def test_stored_state_and_memory_go_on(unpack, monkeypatch):
    run = unpack("format-11", "state")
    monkeypatch.syspath_prepend(Path.cwd())
    policy = train(longer(run), run, resume="must")
    episodes = sum(int(line["episodes"]) for line in read_metrics(run / "metrics.jsonl"))
    assert (checkpoint.newest(run / "checkpoints") / "state/seen").read_text() == str(episodes)
    assert (policy / "agent_memory/Counting/seen").read_text() == str(episodes)


@pytest.mark.parametrize("resume", ["auto", "never"])
@pytest.mark.parametrize(
    "name", ["config.json", f"{LAST}/manifest.json", "weights/latest.json", "experience.db"]
)
def test_a_file_of_a_later_release_is_refused_and_nothing_changes(unpack, name, resume):
    run = unpack("bd5dc47", "grpo")
    settings, path = longer(run), run / name
    if name == "experience.db":
        with closing(sqlite3.connect(path, isolation_level=None)) as db:
            db.execute("UPDATE meta SET v = ? WHERE k = 'schema_version'", [FORMAT_VERSION + 1])
    else:
        path.parent.mkdir(exist_ok=True)
        path.write_text(json.dumps({FORMAT_KEY: FORMAT_VERSION + 1}))
    before = content(run)
    with pytest.raises(NewerFormatError, match=f"{name} has .* version {FORMAT_VERSION + 1}"):
        train(settings, run, resume=resume)
    assert content(run) == before


def test_every_reader_refuses_a_later_release(unpack):
    run = unpack("bd5dc47", "unizero")
    for path in (run / "config.json", run / LAST / "manifest.json"):
        path.write_text(json.dumps({FORMAT_KEY: FORMAT_VERSION + 1}))
    for read in (
        lambda: read_settings(run),
        lambda: read_config(run / "config.json"),
        lambda: checkpoint.newest(run / "checkpoints"),
        lambda: load_trainer("unizero").player(run),
    ):
        with pytest.raises(NewerFormatError, match=r"unizero/.*json has format version"):
            read()


def test_a_later_optimizer_state_is_refused_and_the_settings_stay(unpack):
    run = unpack("bd5dc47", "grpo")
    state, manifest = run / LAST / "optimizer/state.pt", run / LAST / "manifest.json"
    torch.save({FORMAT_KEY: FORMAT_VERSION + 1}, state)
    listed = json.loads(manifest.read_text())
    entry = {"bytes": state.stat().st_size, "sha256": sha256_file(state)}
    listed["files"]["optimizer/state.pt"] = entry
    manifest.write_text(json.dumps(listed))
    before = (run / "config.json").read_bytes()
    with pytest.raises(NewerFormatError, match=r"state\.pt has format version"):
        train(longer(run), run)
    assert (run / "config.json").read_bytes() == before


def test_changed_settings_are_refused_before_anything_is_written(unpack):
    run = unpack("85e0d64", "grpo")
    before = content(run)
    for folder, resume in ((run, "auto"), (Path("other"), str(run / LAST))):
        with pytest.raises(ConfigError, match="`seed` was 0"):
            train(longer(run, seed=1), folder, resume=resume)
    assert content(run) == before
    assert not Path("other").exists()


def test_old_weights_of_another_shape_are_refused(unpack):
    run = unpack("85e0d64", "ppo-lora")
    saved = {"optimizer": torch.load(run / LAST / "optimizer/state.pt")}
    with pytest.raises(DataError, match=r"does not fit the model of this run \(`weight` differs"):
        restore_saved(saved, torch.nn.Linear(1, 1), run / LAST / "policy")


@pytest.mark.parametrize(
    ("release", "room"), [("format-6", "Adventure: Welcome."), ("format-7", "You are in a wood")]
)
def test_a_stored_network_reads_rooms_as_in_its_training(unpack, release, room):
    run = unpack(release, "exploring")
    # The command that began the run does not name the setting.
    command = change_values(longer(run), {("old_rooms",): False}, {("old_rooms",): DEFAULT})
    played = policy_files.read_settings(policy_files.policy_folder(run))
    for settings in (played, keep_stored_values(command, run, "must")):
        actor, before = BaseActor(Texts(), settings, 1), None
        info = {"score": 0, "instruction": "", "admissible_commands": ("north",)}
        for text in ("Adventure\nWelcome.\nYou are on a road.", "You are in a wood."):
            position = actor.position(0, text, info, before)
            before = position.commands[0]
        assert actor.texts.string(position.state).startswith(room)
