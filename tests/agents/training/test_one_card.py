"""Who samples on one card: the rule, and a run that starts where vLLM is missing."""

import importlib.util

import pytest
from stored_samples import store_run
from transformers import Qwen2Config

from pz_agents.errors import EngineStartError
from pz_agents.llm_rl.layout import survive_engines
from pz_agents.runtime._gpus import Machine, assume_gpus
from pz_agents.settings import resolve
from pz_agents.settings.sources import read_settings
from pz_agents.training.resuming import keep_stored_values

QWEN = "Qwen/Qwen2.5-1.5B-Instruct"
HERE = "1x79.1"


def build(**given):
    usual = {"algorithm": "grpo", "env": "pz/Countdown-v0", "model": QWEN, "steps": 2}
    return resolve(usual | given)


@pytest.fixture
def install_vllm(monkeypatch):
    """Give this machine a card, and return what installs vLLM's build for a device, or none."""
    monkeypatch.setattr(Machine, "here", lambda: Machine.parse(HERE))
    find = importlib.util.find_spec

    def install(device):
        def find_spec(name, *package):
            return device if name == "vllm" else find(name, *package)

        monkeypatch.setattr("importlib.util.find_spec", find_spec)
        monkeypatch.setattr("pz_agents.models.vllm.runs_on_cpu", lambda: device == "cpu")

    return install


@survive_engines
def start(settings, folder, **_):
    return settings


@pytest.mark.parametrize("preset", ["", "none"])
@pytest.mark.parametrize(("device", "engines"), [("gpu", 1), ("cpu", 0), (None, 0)])
def test_card_gets_an_engine_where_vllm_is_installed(install_vllm, preset, device, engines):
    install_vllm(device)
    settings = build(preset=preset)
    assert (settings.engines, settings.colocate_all) == (engines, bool(engines))
    assert settings.identity() == build(preset=preset, engines=0).identity()
    assert start(settings, None) is settings


@pytest.mark.parametrize("algorithm", ["grpo", "priorzero", "priorzero-ppo"])
def test_described_card_has_vllm(install_vllm, algorithm):
    install_vllm(None)
    settings = build(algorithm=algorithm, preset_gpus="1x80")
    assert (settings.engines, settings.origin_of("engines").kind) == (1, "rule")


def test_matrix_is_planned_with_the_engine():
    with assume_gpus("8x80"):
        assert build(preset="none").engines == 1


@pytest.mark.parametrize(
    "typed", [{"engines": 1}, {"colocate_all": True}, {"engines": 1, "colocate_all": True}]
)
@pytest.mark.parametrize("algorithm", ["grpo", "priorzero"])
def test_typing_the_engine_changes_nothing(algorithm, typed):
    given = {"algorithm": algorithm, "preset_gpus": "1x80"}
    assert build(**given, **typed) == build(**given)


@pytest.mark.parametrize(
    "given",
    [
        {"engines": 0},
        {"colocate_all": False},
        {"workers": 2},
        {"learner_ranks": 2},
        {"choose": True},
        {"precision": "float32"},
        {"algorithm": "sft"},
        {"preset_gpus": "cpu"},
        {"preset_gpus": "1x4"},
        {"model": "tiny"},
        {"model": "nobody/unknown"},
    ],
    ids=str,
)
def test_run_that_vllm_does_not_suit_gets_no_engine(given):
    settings = build(**{"preset_gpus": "1x24"} | given)
    assert (settings.engines, settings.colocate_all) == (0, False)


def test_model_too_small_for_a_recipe_gets_an_engine(tmp_path):
    sizes = {"hidden_size": 512, "intermediate_size": 2048, "num_hidden_layers": 8}
    Qwen2Config(**sizes, num_attention_heads=8, num_key_value_heads=2).save_pretrained(tmp_path)
    assert build(model=str(tmp_path), preset="none", preset_gpus="1x24").engines == 1


def test_trl_script_gets_no_engine_unasked(install_vllm, monkeypatch, tmp_path):
    trl = pytest.importorskip("trl")
    from pz_agents.llm_rl import episode_trainer

    install_vllm("gpu")
    loaded = []
    monkeypatch.setattr(episode_trainer, "check", lambda *_, **__: None)
    monkeypatch.setattr(episode_trainer.EpisodeTrainer, "_load", lambda _, s, *__: loaded.append(s))
    arguments = trl.GRPOConfig(str(tmp_path), max_steps=1, use_cpu=True)
    episode_trainer.EpisodeTrainer(QWEN, arguments, env="pz/Countdown-v0")
    assert (loaded[0].engines, loaded[0].colocate_all) == (0, False)


def test_given_engine_has_its_own_card_where_there_are_two():
    assert not build(preset_gpus="2x80", engines=1).colocate_all


@pytest.mark.parametrize(("before", "now"), [("gpu", None), (None, "gpu")])
def test_run_resumes_with_the_sampler_that_is_there(install_vllm, tmp_path, before, now):
    install_vllm(before)
    began = build()
    store_run(tmp_path, began)
    install_vllm(now)
    resumed = keep_stored_values(build(), tmp_path, "auto")
    assert (resumed.identity(), resumed.engines) == (began.identity(), int(now == "gpu"))
    assert start(read_settings(tmp_path), tmp_path).engines == 0  # by its folder alone


def test_printed_engine_gives_way_where_vllm_is_missing(install_vllm, caplog):
    printed = build(preset_gpus="1x80").resolved() | {"preset": "none"}
    install_vllm(None)
    started = start(resolve(printed), None)
    assert started.resolved() == build().resolved() | {"preset": "none", "preset_gpus": "1x80"}
    assert "vLLM for GPUs is not installed" in caplog.text
    assert start(resolve(printed | {"vllm_required": True}), None).engines == 1


def test_printed_engine_gives_way_if_it_fails(install_vllm):
    @survive_engines
    def train(settings, folder, **_):
        if settings.engines:
            raise EngineStartError("no engine")
        return settings

    install_vllm("gpu")
    printed = build(preset_gpus="1x80").resolved() | {"preset": "none"}
    assert not train(resolve(printed), None).colocate_all
