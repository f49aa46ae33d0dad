"""Each way to save a model plays as its own library plays it, and unclear folders are refused."""

import json
import shutil

import numpy as np
import pytest
import torch
import transformers
from published_templates import NAMES, make_tokenizer, source_of
from safetensors.torch import load_file, save_file

from pz_agents.errors import ModelError, WrongModelError
from pz_agents.models import load_model, model_folder, model_identity, starting_model, vllm
from pz_agents.models.files.adapter_base import BASE_FILE, BASE_KEY
from pz_agents.models.weights.adapters import add_adapter
from pz_agents.models.weights.classifiers import read_classifier

peft = pytest.importorskip("peft", reason="needs pz-agents[train]")
trl = pytest.importorskip("trl", reason="needs pz-agents[train]")
pytestmark = [
    pytest.mark.skipif(not NAMES, reason="needs pz-agents[train]"),
    pytest.mark.filterwarnings("ignore"),
]

IDS = np.arange(5, 45, dtype=np.int32)
CHATS = [
    [{"role": "user", "content": question}, {"role": "assistant", "content": reply}]
    for question, reply in (("Go?", "Yes"), ("Where to?", "Left, then right"), ("Go?", "No"))
]
PAIRS = [{"chosen": CHATS[0], "rejected": CHATS[2]}] * 2
CAUSAL = transformers.AutoModelForCausalLM
CLASSIFIER = transformers.AutoModelForSequenceClassification


@pytest.fixture(autouse=True)
def own_cache(tmp_path, monkeypatch):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path / "cache"))


def make_base(folder, *, tied=False, seed=0):
    """Save a small model whose template ends with its end token, and which has no padding."""
    torch.manual_seed(seed)
    tokenizer = make_tokenizer(source_of("llama3"))
    sizes = {"hidden_size": 32, "intermediate_size": 32, "num_hidden_layers": 2}
    sizes |= {"num_attention_heads": 2, "vocab_size": len(tokenizer), "initializer_range": 0.15}
    config = transformers.LlamaConfig(**sizes, tie_word_embeddings=tied, eos_token_id=None)
    CAUSAL.from_config(config).save_pretrained(folder)
    tokenizer.save_pretrained(folder)
    return CAUSAL.from_pretrained(folder), tokenizer


def lora(**options):
    return peft.LoraConfig(r=2, target_modules=["q_proj", "v_proj"], **options)


def adapt(network, name="default", **options):
    config = lora(init_lora_weights=False, task_type="CAUSAL_LM", **options)
    return peft.get_peft_model(network, config, adapter_name=name).eval()


def edit_json(file, **changes):
    file.write_text(json.dumps(json.loads(file.read_text()) | changes))


def add_tensors(file, tensors):
    kept = {name: tensor.clone() for name, tensor in load_file(file).items()}
    save_file(kept | tensors, file, {"format": "pt"})


def run_trl(name, base, out, rows, **arguments):
    """Train two steps with one of TRL's trainers, save as it does, and return its model."""
    from datasets import Dataset

    options = {"max_steps": 2, "save_steps": 1, "learning_rate": 0.02, "report_to": "none"}
    options |= {"use_cpu": True, "bf16": False, "disable_tqdm": True}
    options |= {"per_device_train_batch_size": 2, "gradient_checkpointing": False}
    if name == "GRPO":
        options |= {"num_generations": 2, "max_completion_length": 4}
    config = getattr(trl, f"{name}Config")(str(out), **options)
    trainer = getattr(trl, f"{name}Trainer")(
        str(base), args=config, train_dataset=Dataset.from_list(rows), **arguments
    )
    trainer.train()
    trainer.save_model()
    return trainer.model.eval()


def save_whole(base, out, *, tied=False, added=0, **options):
    network, tokenizer = make_base(base, tied=tied)
    if added:
        tokenizer.add_tokens([f"<new{number}>" for number in range(added)])
        network.resize_token_embeddings(len(tokenizer), mean_resizing=False)
    network.save_pretrained(out, **options)
    tokenizer.save_pretrained(out)
    return network


def save_pickled(base, out):
    network = save_whole(base, out)
    (out / "model.safetensors").unlink()
    torch.save(network.state_dict(), out / "pytorch_model.bin")
    return network


def save_with_needless_tensors(base, out):
    network = save_whole(base, out)
    names = ("v_head.summary.weight", "model.layers.0.self_attn.rotary_emb.inv_freq")
    add_tensors(out / "model.safetensors", {name: torch.ones(8) for name in names})
    return network


def save_adapter(base, out, *, name="default", tied=False, added=0, **options):
    network, tokenizer = make_base(base, tied=tied)
    if added:
        tokenizer.add_tokens([f"<new{number}>" for number in range(added)])
        network.resize_token_embeddings(len(tokenizer), mean_resizing=False)
        tokenizer.save_pretrained(out)
    network = adapt(network, name, **options)
    network.save_pretrained(out)
    return network


def save_adapter_by_transformers(base, out):
    network, _ = make_base(base)
    network.add_adapter(lora(init_lora_weights=False))
    network.save_pretrained(out)
    return network.eval()


def save_merged(base, out, *, adapter_in=None, **options):
    network, tokenizer = make_base(base)
    network = adapt(network)
    if adapter_in is not None:
        network.save_pretrained(out / adapter_in)
    network = network.merge_and_unload()
    network.save_pretrained(out, **options)
    tokenizer.save_pretrained(out)
    return network


def save_beside_base(base, out, *, adapter_in="", names_base=True, **options):
    """Save an adapter into a copy of its base's folder, which it names, or else nothing."""
    network = adapt(make_base(out)[0], **options)
    network.save_pretrained(out / adapter_in)
    if not names_base:
        edit_json(out / adapter_in / "adapter_config.json", **{BASE_KEY: None})
    return network


def save_beside_copy_of_base(base, out):
    network = save_adapter(base, out)
    shutil.copytree(base, out, dirs_exist_ok=True)
    return network


def save_base_of_own_adapter(base, out):
    save_beside_base(base, out, adapter_in="mine")
    return CAUSAL.from_pretrained(out)


def save_by_trl(base, out, *, name, **arguments):
    make_base(base)
    rows = {"SFT": [{"messages": chat} for chat in CHATS], "DPO": PAIRS, "Reward": PAIRS}
    prompts = [{"prompt": CHATS[0][:1]}] * 2
    return run_trl(name, base, out, rows.get(name, prompts), **arguments)


def by_position(completions, **columns):
    return [float(number) for number in range(len(completions))]


def save_classifier(base, out, *, padding=None, **options):
    _, tokenizer = make_base(base)
    network = CLASSIFIER.from_pretrained(base, num_labels=1)
    network.config.pad_token_id = padding and tokenizer.convert_tokens_to_ids(padding)
    network.save_pretrained(out, **options)
    tokenizer.save_pretrained(out)
    return network


def save_encoder(base, out):
    _, tokenizer = make_base(base)
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1}
    sizes |= {"num_attention_heads": 2, "vocab_size": len(tokenizer), "initializer_range": 0.5}
    network = CLASSIFIER.from_config(transformers.BertConfig(**sizes, num_labels=1)).eval()
    network.save_pretrained(out)
    tokenizer.save_pretrained(out)
    return network


POLICIES = {
    "untied": (save_whole, {}),
    "tied": (save_whole, {"tied": True}),
    "sharded": (save_whole, {"max_shard_size": "20KB"}),
    "pickled": (save_pickled, {}),
    "added tokens": (save_whole, {"tied": True, "added": 3}),
    "needless tensors": (save_with_needless_tensors, {}),
    "adapter": (save_adapter, {}),
    "adapter by transformers": (save_adapter_by_transformers, {}),
    "named adapter": (save_adapter, {"name": "math"}),
    "adapter with added tokens": (save_adapter, {"added": 3, "modules_to_save": ["lm_head"]}),
    "adapter in its base": (save_beside_base, {}),
    "dora in its base": (save_beside_base, {"use_dora": True}),
    "adapter beside a copy of its base": (save_beside_copy_of_base, {}),
    "base with an adapter below": (save_base_of_own_adapter, {}),
    "verl": (save_beside_base, {"adapter_in": "lora_adapter", "names_base": False}),
    "verl with a base": (save_beside_base, {"adapter_in": "lora_adapter"}),
    "merged": (save_merged, {}),
    "merged beside its adapter": (save_merged, {"adapter_in": "", "max_shard_size": "20KB"}),
    "merged above its adapter": (save_merged, {"adapter_in": "lora_adapter"}),
    "SFTTrainer": (save_by_trl, {"name": "SFT"}),
    "SFTTrainer with LoRA": (save_by_trl, {"name": "SFT", "peft_config": lora()}),
    "DPOTrainer with LoRA": (save_by_trl, {"name": "DPO", "peft_config": lora()}),
    "GRPOTrainer": (save_by_trl, {"name": "GRPO", "reward_funcs": by_position}),
}
REWARD_MODELS = {
    "no padding": (save_classifier, {}),
    "own padding": (save_classifier, {"padding": "<think>", "max_shard_size": "20KB"}),
    "end token as padding": (save_classifier, {"padding": "<|eot_id|>"}),
    "encoder": (save_encoder, {}),
    "RewardTrainer": (save_by_trl, {"name": "Reward"}),
    "RewardTrainer with LoRA": (
        save_by_trl,
        {"name": "Reward", "peft_config": lora(task_type="SEQ_CLS")},
    ),
}


@torch.no_grad()
def read_log_probs(network):
    logits = network(torch.tensor(IDS[None, :-1]).long()).logits[0]
    return logits.log_softmax(-1)[range(len(IDS) - 1), IDS[1:].tolist()].numpy()


def score(spec):
    return load_model(str(spec)).score(IDS[:1], [IDS[1:]])[0]


@pytest.mark.parametrize("way", [*POLICIES, *REWARD_MODELS])
def test_saved_model_answers_as_its_library(tmp_path, way):
    from pz_agents.learner.critic import classifier_folder
    from pz_agents.llm_rl.rewards import RewardModel

    (save, options), out = (POLICIES | REWARD_MODELS)[way], tmp_path / "out"
    network = save(tmp_path / "base", out, **options)
    if way in POLICIES:
        for spec in (str(out), starting_model(str(out))):
            np.testing.assert_allclose(score(spec), read_log_probs(network), atol=1e-4)
        return
    tokenizer = transformers.AutoTokenizer.from_pretrained(out)
    rows = [tokenizer.apply_chat_template(chat, return_tensors="pt") for chat in CHATS]
    expected = [network(**row).logits.item() for row in rows]
    model = RewardModel(classifier_folder(str(out), "reward_model"), torch.device("cpu"))
    np.testing.assert_allclose(model.scores(CHATS), expected, atol=1e-4)


def test_verls_export_has_its_name_its_identity_and_its_rank_in_vllm(tmp_path):
    out = tmp_path / "export"
    network = save_beside_base(None, out, adapter_in="lora_adapter", names_base=False)
    assert load_model(str(out)).name == "export"
    np.testing.assert_allclose(score(out / "lora_adapter"), read_log_probs(network), atol=1e-4)
    assert vllm._served_rank(model_folder(str(out))) == 2
    before = model_identity(str(out))
    edit_json(out / "lora_adapter/adapter_config.json", lora_alpha=3)
    assert model_identity(str(out)) != before
    edit_json(out / "lora_adapter/adapter_config.json", lora_alpha=0)
    with pytest.raises(WrongModelError, match=r"lora_adapter/adapter_config.json has `lora_alpha`"):
        load_model(str(out))


def test_unclear_folders_are_refused(tmp_path):
    out = tmp_path / "out"
    save_adapter(tmp_path / "base", out)
    make_base(out, seed=1)
    assert not vllm._served_rank(out)  # so vLLM gets it through the same check
    with pytest.raises(ModelError, match="neither its base nor its merge"):
        load_model(str(out))
    for name in ("math", "code"):
        save_adapter(tmp_path / "base", tmp_path / "two", name=name)
    with pytest.raises(WrongModelError, match=r"several adapters: .*code, .*math"):
        load_model(str(tmp_path / "two"))


@pytest.mark.parametrize(
    "name",
    [
        "model.layers.0.mlp.up_proj.weight_scale",
        "model.layers.0.self_attn.q_proj.bias",
        "model.layers.0.self_attn.q_norm.weight",
        "model.layers.2.mlp.up_proj.weight",
        "model.embed_norm.weight",
        "base_model.model.model.layers.0.mlp.up_proj.lora_A.weight",
    ],
)
def test_tensor_that_would_be_ignored_is_refused(tmp_path, name):
    make_base(tmp_path)
    add_tensors(tmp_path / "model.safetensors", {name: torch.ones(32)})
    for read in (lambda: load_model(str(tmp_path)), lambda: read_classifier(tmp_path)):
        with pytest.raises(WrongModelError, match=r"1 tensors that a Llama\w+ would ignore"):
            read()


@pytest.mark.parametrize("options", [{}, {"use_dora": True}])
def test_adapter_with_tensors_outside_its_targets_is_refused(tmp_path, options):
    save_adapter(tmp_path / "base", tmp_path / "out", **options)
    edit_json(tmp_path / "out/adapter_config.json", target_modules=["q_proj"])
    with pytest.raises(ModelError, match="v_proj"):
        load_model(str(tmp_path / "out"))


def test_adapter_knows_its_base_by_content(tmp_path):
    base, out = tmp_path / "base", tmp_path / "out"
    make_base(base)
    model = load_model(str(base))
    add_adapter(model.network, 2, seed=0)
    model.save(out)
    expected = score(out)
    shutil.copytree(base, tmp_path / "copy")
    make_base(base)
    (base / "notes.txt").write_text("The same weights, saved again")
    np.testing.assert_array_equal(score(out), expected)
    make_base(base, seed=1)
    model.save(tmp_path / "later")
    for use in (load_model, starting_model):
        for adapter in (out, tmp_path / "later"):
            with pytest.raises(WrongModelError, match="was trained on other weights"):
                use(str(adapter))
    edit_json(out / "adapter_config.json", **{BASE_KEY: str(tmp_path / "copy")})
    np.testing.assert_array_equal(score(out), expected)
    (tmp_path / "later" / BASE_FILE).unlink()
    assert abs(score(tmp_path / "later") - expected).max() > 0.1
