"""Adapters, GGUF files and unusual positions answer as their source does, or are refused."""

import json

import numpy as np
import pytest
import torch
import transformers
from published_templates import NAMES, make_tokenizer, source_of

from pz_agents.errors import ModelError, WrongModelError
from pz_agents.models import (
    GenerateRequest,
    change_folder,
    load_model,
    model_folder,
    model_identity,
    parse_name,
    starting_model,
)
from pz_agents.models.files.folders import FORMAT_FILE, folder_label
from pz_agents.models.network.architecture import split_at_switch
from pz_agents.models.vllm import EngineSettings
from pz_agents.models.weights import merging
from pz_agents.models.weights.adapters import add_adapter, merged_state
from pz_agents.models.weights.loading import load_tokenizer
from pz_envs._formats import FORMAT_KEY, NewerFormatError

peft = pytest.importorskip("peft", reason="needs pz-agents[train]")
pytestmark = [
    pytest.mark.skipif(not NAMES, reason="needs pz-agents[train]"),
    pytest.mark.filterwarnings("ignore::UserWarning", "ignore::RuntimeWarning"),
]

IDS = np.arange(5, 45, dtype=np.int32)
QUESTION = [{"role": "user", "content": "Where to?"}]
QV = ["q_proj", "v_proj"]


def tokenizer_of(name="qwen3"):
    return make_tokenizer(source_of(name), words=("<think>", "</think>", "go"))


def make_network(kind="Llama", **sizes):
    torch.manual_seed(0)
    usual = {"hidden_size": 32, "intermediate_size": 32, "num_hidden_layers": 1}
    usual |= {"num_attention_heads": 2, "num_key_value_heads": 2, "initializer_range": 0.15}
    usual |= {"vocab_size": len(tokenizer_of()), "pad_token_id": None, "eos_token_id": None}
    config = getattr(transformers, f"{kind}Config")(**usual | sizes, bos_token_id=None)
    return transformers.AutoModelForCausalLM.from_config(config).eval()


def save(folder, network, tokenizer=None):
    network.save_pretrained(folder)
    (tokenizer or tokenizer_of()).save_pretrained(folder)
    return str(folder)


@torch.no_grad()
def plain(network, ids=IDS):
    logits = network(torch.tensor(ids[None, :-1]).long()).logits[0]
    return logits.log_softmax(-1)[range(len(ids) - 1), ids[1:].tolist()].numpy()


def gap(model, expected, ids=IDS):
    return abs(model.score(ids[:1], [ids[1:]])[0] - expected).max()


@torch.no_grad()
def shake(network):
    for weight in network.parameters():
        if weight.requires_grad:
            weight.add_(torch.randn_like(weight) * 0.1)


def make_adapter(tmp_path, config, *, tied=False, added=0, tokenizer=None):
    """Save a trained adapter, with a tokenizer only if one is given; return peft's log-probs."""
    base = save(tmp_path / "base", make_network("Qwen2", tie_word_embeddings=tied))
    network = transformers.AutoModelForCausalLM.from_pretrained(base)
    if added:
        network.resize_token_embeddings(network.config.vocab_size + added, mean_resizing=False)
    network = peft.get_peft_model(network, config).eval()
    shake(network)
    network.save_pretrained(tmp_path / "adapter")
    if tokenizer:
        tokenizer.save_pretrained(tmp_path / "adapter")
    return None if config.is_prompt_learning else plain(network)


def lora(**options):
    return peft.LoraConfig(r=4, task_type="CAUSAL_LM", **{"target_modules": QV} | options)


ADAPTERS = {
    "plain": (lora(), {}),
    "tied head": (lora(target_modules=[*QV, "lm_head"]), {"tied": True}),
    "tied embeddings": (lora(target_modules=[*QV, "embed_tokens"]), {"tied": True}),
    "bias": (lora(lora_bias=True, bias="all"), {}),
    "saved modules": (lora(modules_to_save=["embed_tokens", "lm_head"]), {"tied": True}),
    "added tokens": (lora(modules_to_save=["embed_tokens", "lm_head"]), {"added": 3}),
    "added tokens, not trained": (lora(), {"added": 3, "tied": True}),
    "trainable tokens": (lora(trainable_token_indices=[6, 7]), {"tied": True}),
    "dora": (lora(use_dora=True), {}),
    "pissa": (lora(init_lora_weights="pissa"), {}),
    "ia3": (
        peft.IA3Config(target_modules=[*QV, "down_proj"], feedforward_modules=["down_proj"]),
        {},
    ),
}


@pytest.mark.parametrize("name", ADAPTERS)
def test_an_adapter_plays_and_is_trained_on_with_the_log_probs_of_peft(tmp_path, name):
    config, options = ADAPTERS[name]
    expected = make_adapter(tmp_path, config, **options)
    assert gap(load_model(str(tmp_path / "adapter")), expected) < 1e-3
    start = load_model(starting_model(str(tmp_path / "adapter")))
    start.save(tmp_path / "policy")
    assert gap(load_model(str(tmp_path / "policy")), expected) < 1e-3


def test_a_bias_that_the_base_has_no_place_for_plays_but_is_not_merged(tmp_path):
    expected = make_adapter(tmp_path, lora(target_modules=["o_proj"], lora_bias=True))
    assert gap(load_model(str(tmp_path / "adapter")), expected) < 1e-3
    with pytest.raises(ModelError, match=r"o_proj` cannot be merged.*lora_bias"):
        starting_model(str(tmp_path / "adapter"))


def test_prompt_tuning_and_a_missing_base_are_refused_by_name(tmp_path):
    make_adapter(tmp_path, peft.PromptTuningConfig(task_type="CAUSAL_LM", num_virtual_tokens=2))
    with pytest.raises(ModelError, match="PROMPT_TUNING"):
        load_model(str(tmp_path / "adapter"))
    (tmp_path / "base").rename(tmp_path / "moved")
    with pytest.raises(WrongModelError, match="base_model_name_or_path"):
        load_model(str(tmp_path / "adapter"))


def test_training_on_from_an_adapter_takes_its_chat_template(tmp_path):
    tokenizer = tokenizer_of()
    tokenizer.chat_template = source_of("smollm2")
    make_adapter(tmp_path, lora(), tokenizer=tokenizer)
    (tmp_path / "base" / "chat_template.jinja").unlink()
    model = load_model(starting_model(str(tmp_path / "adapter")))
    assert "SmolLM" in model.decode(model.render(QUESTION))


@pytest.mark.parametrize("options", [{"use_dora": True}, {"modules_to_save": ["lm_head"]}])
def test_an_adapter_that_pz_trained_is_loaded_and_merged(tmp_path, options):
    model = load_model(save(tmp_path / "base", make_network()))
    add_adapter(model.network, {"r": 2, **options}, seed=0)
    assert model.network.lm_head.weight.requires_grad == ("modules_to_save" in options)
    shake(model.network)
    expected = plain(model.network)
    model.save(tmp_path / "policy")
    assert gap(load_model(str(tmp_path / "policy")), expected) < 1e-3
    engine = load_model(str(tmp_path / "base"))
    engine.load_state(merged_state(model.network))
    assert gap(engine, expected) < 1e-3


def write_gguf(path, network, more):
    gguf = pytest.importorskip("gguf", reason="needs pz-agents[train]")
    config, tokenizer, file = network.config, tokenizer_of(), gguf.GGUFWriter(path, "llama")
    sizes = {"block_count": 1, "attention.head_count": 2, "attention.head_count_kv": 2}
    sizes |= {"embedding_length": 32, "feed_forward_length": 32, "rope.dimension_count": 16}
    sizes |= {"context_length": config.max_position_embeddings, "vocab_size": config.vocab_size}
    for name, size in sizes.items():
        file.add_uint32(f"llama.{name}", size)
    file.add_name("model")
    file.add_layer_norm_rms_eps(config.rms_norm_eps)
    file.add_rope_freq_base(config.rope_parameters["rope_theta"])
    words = sorted(tokenizer.get_vocab(), key=tokenizer.get_vocab().get)
    file.add_tokenizer_model("gpt2")
    file.add_token_list(words)
    file.add_token_types([3 if word[0] == "<" and word[1:] else 1 for word in words])
    file.add_token_merges(["g o"])
    file.add_bos_token_id(tokenizer.bos_token_id)
    file.add_eos_token_id(tokenizer.eos_token_id)
    file.add_chat_template(source_of("smollm2"))
    for name, value in more.items():
        if isinstance(value, np.ndarray):
            file.add_tensor(f"{name}.weight", value)
        else:
            add = {str: file.add_string, int: file.add_uint32, float: file.add_float32}
            add[type(value)](f"llama.rope.scaling.{name}", value)
    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, 1)
    for name, weight in network.state_dict().items():
        if name.endswith(("q_proj.weight", "k_proj.weight")):
            weight = weight.view(2, 2, 8, 32).transpose(1, 2).reshape(32, 32)
        file.add_tensor(names.get_name(name, try_suffixes=(".weight",)), weight.numpy())
    file.write_header_to_file()
    file.write_kv_data_to_file()
    file.write_tensors_to_file()
    file.close()
    return str(path)


def llama3(original):
    factors = {"factor": 32.0, "low_freq_factor": 1.0, "high_freq_factor": 4.0}
    return {"rope_type": "llama3", "original_max_position_embeddings": original, **factors}


@pytest.mark.parametrize(
    ("rope", "keys"),
    [
        (llama3(8192), None),
        (llama3(512), None),
        ({"rope_type": "linear", "factor": 4.0}, {"type": "linear", "factor": 4.0}),
        (
            {"rope_type": "yarn", "factor": 4.0, "original_max_position_embeddings": 4096},
            {"type": "yarn", "factor": 4.0, "original_context_length": 4096},
        ),
    ],
)
def test_a_gguf_file_keeps_its_scaled_positions(tmp_path, monkeypatch, rope, keys):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    rope = {"rope_theta": 5e5, **rope}
    network = make_network(max_position_embeddings=16384, rope_parameters=rope)
    unscaled = 5e5 ** -(torch.arange(0, 16, 2) / 16)
    keys = keys or {"rope_freqs": (unscaled / network.model.rotary_emb.inv_freq).numpy()}
    file = write_gguf(tmp_path / "model.gguf", network, keys)
    ids = np.random.default_rng(0).integers(0, 250, 400).astype(np.int32)
    assert gap(load_model(file), plain(network, ids), ids) < 1e-3
    (model_folder(file) / FORMAT_FILE).write_text(json.dumps({FORMAT_KEY: 99}))
    with pytest.raises(NewerFormatError):
        model_folder(file)


def test_an_unknown_scaling_of_positions_is_refused_by_name(tmp_path, monkeypatch):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    keys = {"type": "yarn", "factor": 4.0, "yarn_log_multiplier": 0.1}
    with pytest.raises(ModelError, match=r"rope\.scaling\.yarn_log_multiplier"):
        load_model(write_gguf(tmp_path / "model.gguf", make_network(), keys))
    assert not list((tmp_path / "models").iterdir())


def check_samples(model, prompts, new):
    requests = [GenerateRequest(ids, new, seed=1, goes_on=True) for ids in prompts]
    completions = model.generate(requests)
    for prompt, completion in zip(prompts, completions, strict=True):
        ids = np.concatenate([prompt, completion.token_ids])
        steps = [plain(model.network, ids[: end + 1])[-1] for end in range(len(prompt), len(ids))]
        np.testing.assert_allclose(completion.log_probs, steps, atol=1e-3)
    return completions


@pytest.mark.parametrize("kind", ["Phi3", "Llama"])
def test_longrope_answers_as_a_plain_pass_on_both_sides_of_its_switch(tmp_path, kind):
    rope = {"rope_type": "longrope", "rope_theta": 1e4, "original_max_position_embeddings": 32}
    rope |= {"short_factor": [1.0] * 8, "long_factor": [1.0, 1.5, 2, 4, 9, 20, 40, 60]}
    sizes = {"original_max_position_embeddings": 32, "max_position_embeddings": 512}
    network = make_network(kind, rope_parameters=rope, num_hidden_layers=2, **sizes)
    model = load_model(save(tmp_path, network))
    prompts = [IDS[:length] for length in (10, 12, 28, 30, 30, 32, 33, 40)]
    first = check_samples(model, prompts, 6)[0]
    check_samples(model, [np.concatenate([prompts[0], first.token_ids, IDS[:20]])], 2)
    short, long = model.score(IDS[:30], [IDS[30:32], IDS[30:]])
    np.testing.assert_allclose(short, plain(network, IDS[:32])[-2:], atol=1e-3)
    np.testing.assert_allclose(long, plain(network)[-10:], atol=1e-3)
    batches = split_at_switch(network, [40, 32, 33, 5], [np.array([0, 2, 1]), np.array([3])])
    assert [rows.tolist() for rows in batches] == [[0, 2], [1], [3]]


def test_rwkv_samples_a_group_as_a_plain_pass_does(tmp_path):
    sizes = {"hidden_size": 32, "attention_hidden_size": 32, "num_hidden_layers": 2}
    torch.manual_seed(0)
    config = transformers.RwkvConfig(vocab_size=len(tokenizer_of()), **sizes)
    model = load_model(save(tmp_path, transformers.RwkvForCausalLM(config)))
    check_samples(model, [IDS[:6], IDS[6:12], IDS[:6]], 4)


def make_run(folder):
    folder.mkdir(exist_ok=True)
    (folder / "config.json").write_text('{"algorithm": "grpo"}')
    (folder / "checkpoints").mkdir()
    return str(folder)


def test_a_runs_folder_names_its_policy_with_the_template_arguments_it_was_trained_with(tmp_path):
    base, run = save(tmp_path / "base", make_network()), make_run(tmp_path / "first-try")
    spec = f"{base}?enable_thinking=false"
    model = load_model(starting_model(spec))
    assert model.name == "base?enable_thinking=false"
    assert model_identity(spec) != model_identity(base)
    assert change_folder(spec, folder_label) == model.name
    model.save(tmp_path / "first-try" / "policy")
    for name in (run, f"{run}/policy"):
        trained = load_model(name)
        assert trained.name == "first-try"
        assert trained.decode(trained.render(QUESTION)).endswith("</think>\n\n")
    assert model_identity(run) == model_identity(f"{run}/policy")
    chat, context = load_tokenizer(f"{run}?enable_thinking=true")
    assert chat.decode(chat.render(QUESTION)).endswith("assistant\n")
    assert context == model.max_context


def test_a_run_without_a_language_model_is_refused_with_what_to_do(tmp_path):
    run = make_run(tmp_path)
    save(tmp_path / "checkpoints" / "step_000010" / "policy", make_network())
    with pytest.raises(WrongModelError, match=r"not finished.*checkpoints/step_000010$"):
        model_folder(run)
    assert load_model(f"{run}/checkpoints/step_000010").name == f"{tmp_path.name}-step_000010"
    (tmp_path / "policy").mkdir()
    with pytest.raises(WrongModelError, match="no language model"):
        model_folder(run)


def test_template_arguments_pass_through_the_options_of_vllm():
    name, settings = parse_name("vllm:a/b?enable_thinking=false?memory=0.5", EngineSettings)
    assert (name, settings.memory) == ("a/b?enable_thinking=false", 0.5)
    with pytest.raises(ModelError, match="memory"):
        parse_name("vllm:a/b?memroy=0.5", EngineSettings)


def test_unknown_hub_id_also_names_the_api_form():
    with pytest.raises(WrongModelError, match=r"openai:gpt-4\.1-mini@URL.* Get it: hf download"):
        model_folder("openai/gpt-4.1-mini")


def test_a_hub_copy_without_all_its_weights_is_not_the_model(tmp_path, monkeypatch):
    monkeypatch.setattr("pz_agents.models.files.hub._snapshot_folder", lambda _: tmp_path)
    (tmp_path / "config.json").write_text("{}")
    assert model_folder("some/model", weights=False) == tmp_path
    index = json.dumps({"weight_map": {"a": "1.safetensors", "b": "2.safetensors"}})
    for name in ("model.safetensors.index.json", "1.safetensors", "2.safetensors"):
        with pytest.raises(WrongModelError, match=r"Get it: hf download some/model$"):
            model_folder("some/model")
        (tmp_path / name).write_text(index)
    assert model_folder("some/model?enable_thinking=false") == tmp_path


@pytest.mark.parametrize("is_merged_on_gpu", [True, False])
def test_gpu_keeps_a_small_update_or_warns(tmp_path, monkeypatch, caplog, is_merged_on_gpu):
    name = "model.layers.0.mlp.up_proj.weight"
    base = save(tmp_path / "base", make_network(intermediate_size=2048).bfloat16())
    model = load_model(base, device="cpu")
    start = model.network.state_dict()[name].clone()
    add_adapter(model.network, 4, seed=0)
    torch.nn.init.normal_(model.network.model.layers[0].mlp.up_proj.lora_B.default.weight, std=2e-4)
    update = merged_state(model.network)[name] - start
    model.save(tmp_path / "adapter")
    for has_gpu in (is_merged_on_gpu, True):
        monkeypatch.setattr(merging, "_is_for_gpu", lambda _, answer=has_gpu: answer)
        merged = starting_model(str(tmp_path / "adapter"))
    kept = load_model(merged, device="cpu").network.state_dict()[name].bfloat16() - start
    share = float((kept * update).sum() / update.square().sum())
    assert (share == pytest.approx(1, abs=0.05)) == is_merged_on_gpu
    assert ("rounds a part" in caplog.text) != is_merged_on_gpu
