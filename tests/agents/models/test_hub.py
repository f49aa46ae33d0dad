"""Models of the hub are downloaded when they are first needed. The hub here is a mock."""

import json
import shutil
import subprocess
import sys
import threading

import network
import pytest
from huggingface_hub import constants, snapshot_download
from mock_hub import MockHub

import pz_agents
import pz_bench
from pz_agents.algorithms import load_trainer
from pz_agents.errors import WrongModelError
from pz_agents.evaluation.plan import default_env
from pz_agents.learner.memory import Machine, plan_memory
from pz_agents.models import (
    fetch_model,
    find_hub_weights,
    load_model,
    model_folder,
    model_identity,
    tiny_folder,
)
from pz_agents.models.files import gguf
from pz_agents.models.files.adapter_base import make_portable
from pz_agents.models.files.commits import name_commits, read_commits
from pz_agents.models.weights.adapters import add_adapter
from pz_agents.models.weights.loading import base_folder, load_tokenizer
from pz_agents.policy_records.play import read_play_record
from pz_agents.policy_records.trained_tasks import read_trained
from pz_agents.settings import resolve
from pz_bench import runner
from pz_bench.cell import CellSpec
from pz_bench.runner.downloads import fetch_models
from pz_envs.errors import ConfigError

NAME, WEIGHTS = "org/tiny", "model.safetensors"
TINY = {path.name: path.read_bytes() for path in tiny_folder().iterdir()}
UNUSED = ("README.md", "modeling.py", "pytorch_model.bin", "consolidated.safetensors")
GAME = "pz/NumberLine-v0"
COPIED = f"/elsewhere/models--org--tiny/snapshots/{1:040x}"


@pytest.fixture
def hub(tmp_path, monkeypatch):
    with network.serving(MockHub()) as server:
        server.publish(NAME, TINY | dict.fromkeys((*UNUSED, "onnx/config.json"), b"unused"))
        for name in (*network.VARIABLES, "PZ_OFFLINE", "HF_HUB_OFFLINE"):
            monkeypatch.delenv(name, raising=False)
        monkeypatch.setenv("PZ_CACHE", str(tmp_path / "pz"))
        monkeypatch.setenv("HF_ENDPOINT", server.url)
        monkeypatch.setenv("HF_HUB_CACHE", str(tmp_path / "hub"))
        template = constants.HUGGINGFACE_CO_URL_TEMPLATE.replace(constants.ENDPOINT, server.url)
        monkeypatch.setattr(constants, "HUGGINGFACE_CO_URL_TEMPLATE", template)
        monkeypatch.setattr(constants, "ENDPOINT", server.url)
        monkeypatch.setattr(constants, "HF_HUB_CACHE", str(tmp_path / "hub"))
        monkeypatch.setattr(constants, "HF_HUB_OFFLINE", False)
        monkeypatch.setattr("pz_agents.models.files.hub._failures", {})
        yield server


def test_first_use_downloads_only_what_is_loaded(hub, caplog):
    assert load_model(NAME).name == NAME
    assert sorted(hub.sent) == sorted(TINY)
    assert f"Downloading {NAME} (1 MB)" in caplog.text
    hub.requests.clear()
    load_model(NAME)
    assert not hub.requests


def test_adapter_of_a_verl_export_is_downloaded_with_it(hub, tmp_path):
    model = load_model("tiny")
    add_adapter(model.network, 2, seed=0)
    model.save(tmp_path / "adapter")
    config = json.loads((tmp_path / "adapter/adapter_config.json").read_text())
    files = {
        "adapter_config.json": json.dumps(config | {"base_model_name_or_path": None}).encode(),
        "adapter_model.safetensors": (tmp_path / "adapter/adapter_model.safetensors").read_bytes(),
    }
    hub.publish(NAME, TINY | {f"lora_adapter/{name}": data for name, data in files.items()})
    assert load_model(NAME).network.peft_config["default"].r == 2


def test_cut_download_fetches_the_rest_next_time(hub):
    index = json.dumps({"weight_map": {"a": "1.safetensors", "b": "2.safetensors"}}).encode()
    shards = {f"{WEIGHTS}.index.json": index, "1.safetensors": b"one", "2.safetensors": b"two"}
    hub.publish(NAME, {name: TINY[name] for name in TINY.keys() - {WEIGHTS}} | shards)
    hub.cut.add("2.safetensors")
    with pytest.raises(WrongModelError, match=r"failed .* Run the command again"):
        model_folder(NAME)
    hub.cut.clear()
    hub.sent.clear()
    assert (model_folder(NAME) / "2.safetensors").read_bytes() == b"two"
    assert hub.sent == ["2.safetensors"]


@pytest.mark.parametrize(
    ("name", "message"),
    [
        (NAME, "is gated. Ask for access"),
        (f"{NAME}@v9", "no commit, branch or tag `v9`"),
        ("org/tinny", "Check the spelling"),
        ("openai/gpt-4.1", "Write openai:gpt-4.1@URL"),
        ("org/quantized", "Name one of its .gguf files"),
        ("org/custom", "runs no code from the hub"),
    ],
)
def test_failure_names_its_cause(hub, name, message):
    hub.gated.add(NAME)
    hub.publish("org/quantized", {"q4.gguf": b"weights"})
    config = {"model_type": "custom", "auto_map": {"AutoConfig": "modeling.Config"}}
    hub.publish("org/custom", TINY | {"config.json": json.dumps(config).encode()})
    with pytest.raises(WrongModelError, match=message):
        load_model(name)
    hub.requests.clear()
    with pytest.raises(WrongModelError, match=message):
        model_folder(name, weights=False)
    assert not hub.requests
    assert WEIGHTS not in hub.sent


@pytest.mark.parametrize("variable", ["PZ_OFFLINE", "HF_HUB_OFFLINE"])
def test_offline_sends_no_request(hub, monkeypatch, variable):
    monkeypatch.setenv(variable, "1")
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", variable == "HF_HUB_OFFLINE")
    with pytest.raises(WrongModelError, match=f"Get it: hf download {NAME}$"):
        load_model(NAME)
    assert not hub.requests


@pytest.mark.slow
def test_two_commands_download_once(hub):
    both = threading.Barrier(2, timeout=100)
    hub.before_file = lambda *request: request == ("HEAD", WEIGHTS) and both.wait()
    command = [sys.executable, "-c", f"import pz_agents.models as m; m.fetch_model({NAME!r})"]
    processes = [subprocess.Popen(command) for _ in range(2)]
    assert [process.wait() for process in processes] == [0, 0]
    assert (model_folder(NAME) / WEIGHTS).read_bytes() == TINY[WEIGHTS]
    assert hub.sent.count(WEIGHTS) == 1


def test_adapter_brings_its_base(hub):
    config = json.dumps({"base_model_name_or_path": NAME}).encode()
    hub.publish("org/lora", {"adapter_config.json": config, "adapter_model.safetensors": b"w"})
    fetch_model("supervised:vllm:org/lora?memory=0.5")
    assert {WEIGHTS, "adapter_model.safetensors"} <= set(hub.sent)


def test_snapshot_of_another_machine_is_fetched_by_revision(hub):
    path = f"/elsewhere/hub/models--org--tiny/snapshots/{hub.heads[NAME]}"
    hub.publish(NAME, TINY | {WEIGHTS: b"newer"})
    assert (model_folder(path) / WEIGHTS).read_bytes() == TINY[WEIGHTS]


def test_smollm2_is_planned_without_weights(hub, monkeypatch):
    monkeypatch.setattr(gguf, "_HUB_REVISION", hub.publish(gguf._HUB_ID, TINY))
    assert "brief" in (model_folder("smollm2", weights=False) / "config.json").read_text()
    assert model_identity("smollm2") == gguf.SMOLLM2_IDENTITY
    assert WEIGHTS not in hub.sent


@pytest.mark.slow
def test_cell_ids_survive_the_download(hub, tmp_path):
    hub.publish("org/teacher", TINY)
    teacher = {"options": {"teacher_model": "org/teacher"}}
    specs = [
        CellSpec(algorithm="zeroshot", env=GAME, model=NAME),
        CellSpec(algorithm="distill", env=GAME, model="tiny", train=teacher),
        CellSpec(algorithm="priorzero", env=GAME, train={"language": {"model": "org/tinny"}}),
    ]
    before = runner.plan(tmp_path, specs)
    assert [job.state for job in before] == ["owed", "owed", "not_run"]
    assert WEIGHTS not in hub.sent
    hub.publish(NAME, TINY | {WEIGHTS: b"newer"})
    assert list(fetch_models(specs, weights=True)) == ["org/tinny"]
    assert hub.sent.count(WEIGHTS) == 2
    assert [job.id for job in runner.plan(tmp_path, specs)] == [job.id for job in before]
    assert (model_folder(NAME) / WEIGHTS).read_bytes() == TINY[WEIGHTS]


@pytest.mark.slow
def test_checkpoint_refers_to_frozen_model(hub, tmp_path):
    run = tmp_path / "run"
    given = {"algorithm": "priorzero", "env": GAME, "preset": "smoke", "steps": 1}
    given |= {"variant": "plain", "language": {"model": NAME}, "wm_llm_ratio": 1.0}
    assert plan_memory(resolve(given, "test"), Machine()).policy_bytes == 0
    pz_agents.train(out=run, **given)
    assert not list(run.rglob(WEIGHTS))

    shutil.rmtree(tmp_path / "hub")
    hub.publish(NAME, TINY | {WEIGHTS: b"newer"})
    model = load_model(str(run))
    assert model.name == "run"
    assert (model_folder(str(run)) / WEIGHTS).read_bytes() == TINY[WEIGHTS]
    model.save(tmp_path / "whole")
    assert model_folder(str(tmp_path / "whole")) == tmp_path / "whole"

    add_adapter(model.network, 2, seed=0)
    model.save(tmp_path / "lora")
    shutil.rmtree(tmp_path / "pz")
    assert (base_folder(tmp_path / "lora") / WEIGHTS).read_bytes() == TINY[WEIGHTS]


@pytest.mark.slow
def test_training_fetches_before_it_starts(hub, tmp_path, monkeypatch):
    def start(*_):
        raise InterruptedError

    monkeypatch.setattr(load_trainer("grpo"), "start", start)
    hub.publish("org/judge", TINY)
    with pytest.raises(InterruptedError):
        pz_agents.train(env=GAME, model=NAME, reward_model="org/judge", out=tmp_path / "run")
    assert hub.sent.count(WEIGHTS) == 2


def save_adapter(tmp_path, base):
    peft = pytest.importorskip("peft")
    config = peft.LoraConfig(target_modules=["q_proj"], task_type="CAUSAL_LM")
    peft.get_peft_model(load_model("tiny").network, config).save_pretrained(tmp_path / "lora")
    file = tmp_path / "lora" / "adapter_config.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | {"base_model_name_or_path": base}))
    return str(file.parent)


@pytest.mark.slow
def test_run_fetches_the_base_of_a_copied_adapter(hub, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    row = {"algorithms": ["zeroshot"], "environments": [GAME], "episodes": 1, "max_turns": 1}
    row["models"] = [save_adapter(tmp_path, COPIED)]
    assert not pz_bench.run({"name": "copied", "seeds": [0], "rows": [row]}).problems
    assert hub.sent.count(WEIGHTS) == 1


@pytest.mark.slow
@pytest.mark.parametrize("base", [NAME, COPIED])
def test_adapter_plays_on_a_downloaded_base(hub, tmp_path, base):
    network = load_model(save_adapter(tmp_path, base)).network
    assert any("lora_A" in name for name in network.state_dict())
    assert sorted(hub.sent) == sorted(TINY)


def test_recommended_takes_an_encoder_that_can_be_downloaded(hub):
    encoder = "sentence-transformers/all-MiniLM-L6-v2"
    hub.publish(encoder, TINY)
    given = {"algorithm": "priorzero", "env": GAME, "model": f"openai:m@{hub.url}"}
    assert resolve(given | {"preset": "recommended"}, "test").text_encoder == encoder
    assert WEIGHTS not in hub.sent


def test_revision_names_a_commit_or_a_tag(hub, monkeypatch):
    first = hub.tags["v1"] = hub.heads[NAME]
    hub.publish(NAME, TINY | {WEIGHTS: b"newer"})
    specs = [f"{NAME}@{first}", f"{NAME}@v1", NAME]
    for _ in ("online", "offline"):
        assert [model_folder(spec).name for spec in specs] == [first, first, hub.heads[NAME]]
        monkeypatch.setenv("PZ_OFFLINE", "1")
    assert model_identity(specs[0]) == model_identity(specs[1]) != model_identity(NAME)


@pytest.mark.parametrize("absent", ["chat_template.jinja", WEIGHTS])
def test_copy_of_another_program_is_completed_once(hub, absent):
    snapshot_download(NAME, ignore_patterns=[absent, "*.bin"])
    assert (model_folder(NAME) / absent).read_bytes() == TINY[absent]
    hub.requests.clear()
    model_folder(NAME)
    assert not hub.requests


def test_copy_is_used_when_its_check_fails(hub, caplog):
    snapshot_download(NAME)
    commit = hub.heads.pop(NAME)
    assert [model_folder(NAME).name for _ in range(2)] == [commit] * 2
    assert caplog.text.count("without checking") == 1


def test_template_of_a_processor_is_read(hub):
    files = dict(TINY)
    template = files.pop("chat_template.jinja").decode()
    files["chat_template.json"] = json.dumps({"chat_template": template}).encode()
    hub.publish(NAME, files)
    assert load_tokenizer(NAME).chat.tokenizer.chat_template == template


def test_records_come_with_the_model(hub):
    records = {"pz_play.json": b'{"choose": true}', "trained_tasks.json": b'{"tasks": ["a"]}'}
    hub.publish(NAME, TINY | records)
    assert read_play_record(f"vllm:{NAME}").choose
    assert read_trained(f"vllm:{NAME}") == {"a"}
    assert read_trained(None) is None


def test_record_from_the_hub_names_no_code(hub):
    game = f"{__file__}:Game"
    games = {game: {"env_kwargs": {"size": 5, "scorer": "mine:score"}}}
    hub.publish(NAME, TINY | {"pz_play.json": json.dumps({"environments": games}).encode()})
    record = read_play_record(NAME)
    assert record.environments[game].env_kwargs == {"size": 5}
    with pytest.raises(ConfigError, match="--env"):
        default_env(record, NAME)


def test_only_the_own_cache_stands_for_the_hub(hub, tmp_path):
    own = model_folder(NAME)
    shared = shutil.copytree(own, tmp_path.joinpath("shared", *own.parts[-3:]))
    assert find_hub_weights(str(own)) == (NAME, hub.heads[NAME])
    assert find_hub_weights(str(shared)) is None


@pytest.mark.parametrize(("revision", "number"), [(f"{1:040x}", 1), ("v1", 1)])
def test_adapter_gets_the_revision_of_its_base(hub, tmp_path, revision, number):
    hub.tags["v1"] = hub.heads[NAME]
    hub.publish(NAME, TINY)
    config = {"base_model_name_or_path": NAME, "revision": revision}
    (tmp_path / "adapter_config.json").write_text(json.dumps(config))
    assert base_folder(tmp_path).name == f"{number:040x}"


def test_adapter_is_refused_without_the_commit_of_its_base(hub, tmp_path, monkeypatch):
    cached, lost = model_folder(NAME), "f" * 40
    monkeypatch.setenv("PZ_OFFLINE", "1")
    config = tmp_path / "adapter_config.json"
    config.write_text(json.dumps({"base_model_name_or_path": NAME, "revision": lost}))
    with pytest.raises(WrongModelError, match="change `revision`"):
        base_folder(tmp_path)
    config.write_text(json.dumps({"base_model_name_or_path": str(cached.with_name(lost))}))
    make_portable(tmp_path)
    with pytest.raises(WrongModelError, match=f"lacks revision {lost}"):
        base_folder(tmp_path)


@pytest.mark.slow
def test_run_keeps_its_commit_when_main_moves(hub, tmp_path, monkeypatch):
    peft = pytest.importorskip("peft")
    given = {"algorithm": "sft", "env": GAME, "preset": "smoke", "model": NAME, "lora_rank": 2}
    given |= {"schedule": "constant", "verdict_episodes": 0, "out": tmp_path / "run"}
    pz_agents.train(steps=1, **given)
    first = hub.heads[NAME]
    hub.publish(NAME, TINY | {"config.json": b"{}"})
    snapshot_download(NAME, allow_patterns="config.json")
    monkeypatch.setenv("PZ_OFFLINE", "1")
    policy = pz_agents.train(steps=2, **given)
    config = peft.PeftConfig.from_pretrained(str(policy))
    assert (config.base_model_name_or_path, config.revision) == (NAME, first)
    assert config.task_type == "CAUSAL_LM"
    assert name_commits(given, read_commits(policy))["model"] == f"{NAME}@{first}"
    assert model_folder(NAME, weights=False).name == hub.heads[NAME]
