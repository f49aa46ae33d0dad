"""Tries every architecture of causal language model in transformers, and tabulates them.

The table is in docs/reference/architectures.md.

Each architecture is made tiny, with random weights, from its own default configuration, saved with
a tokenizer, and loaded as any folder is. Its answers are then held against plain passes over whole
texts, without a cache, a batch or padding: log-probs of sampled tokens and of scored candidates,
what the learner sees after two updates with all weights and with an adapter, and what a saved
policy answers when it is loaded again.

    python tools/architectures.py               every architecture, a few minutes; writes the page
    python tools/architectures.py llama mamba   these alone; writes nothing

Each runs in a process of its own, so that one that hangs or dies is a line of the table.
"""

from __future__ import annotations

import copy
import gc
import json
import logging
import multiprocessing
import re
import sys
import tempfile
import warnings
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
import transformers
from transformers import (
    CONFIG_MAPPING,
    AutoModelForCausalLM,
    AutoTokenizer,
    PreTrainedTokenizerFast,
)
from transformers.models.auto.modeling_auto import MODEL_FOR_CAUSAL_LM_MAPPING_NAMES

from pz_agents.algorithms import grpo
from pz_agents.algorithms.rows import TrainRow
from pz_agents.errors import ModelError
from pz_agents.learner.policy import PolicyUpdater
from pz_agents.llm_rl.trainer import update_policy
from pz_agents.models import model_folder
from pz_agents.models.network.architecture import takes_padding
from pz_agents.models.network.trie_layers import reads_tries
from pz_agents.models.protocol import GenerateRequest
from pz_agents.models.sampler.twin import is_pageable
from pz_agents.models.transformers import TransformersModel
from pz_agents.models.weights.adapters import merged_state
from pz_agents.training.settings import TrainSettings

PAGE = Path(__file__).resolve().parents[1] / "docs" / "reference" / "architectures.md"
BEGIN, END = "<!-- architectures -->", "<!-- end -->"
COLUMNS = ("generate", "score", "train", "LoRA", "resume")
MOST = 1e-3
"""Nats by which a log-prob may differ from a plain pass."""

Answer = tuple[float, str]
"""How far a trial's log-probs are from plain passes, and what the table says if that is little."""

ANSWERS = "answers.jsonl"
NEW = 8
"""Tokens of a reply."""

SECONDS = 300
CONTEXT = 512
WINDOW = 16
VOCABULARY = 320

SIZES = {
    r"attention_head_dim|qk_head_dim": 32,
    r"hidden_size(_global)?|d_model|n_embd|emb_dim|embedding_(dim|size)"
    r"|word_embed_proj_dim|lru_width|attention_hidden_size|(input|output)_embedding_size"
    r"|(out|backbone)_hidden_size": 64,
    r".*attention_heads|n_heads?|num_heads|index_n_heads|linear_num(_value)?_heads": 4,
    r"mamba_(n|num)_heads": 8,
    r".*num_key_value_heads|num_kv_heads|kv_n_heads|linear_num_key_heads": 2,
    r".*head_dim|d_head|dim_head|d_kv|kv_channels|rotary_dim|mamba_d_head|attention_head_size": 16,
    r".*intermediate_size.*|.*ffn_dim|(expert_)?ffn_hidden_size|dim_ff|d_?ff|d_inner|mlp_dim"
    r"|feed_forward_size|mamba_d_ssm": 128,
    r"n_routed_experts|num_local_experts|(moe_)?num_experts": 4,
    r"num_experts_per_tok(en)?|moe_top_?k|moe_k": 2,
    r"n_groups?|num_expert_group|topk_group": 1,
    r".*lora_rank|mamba_d_state|(ssm_)?state_size|time_step_rank|mamba_dt_rank": 16,
    r"max_position_embeddings|n_positions|n_ctx|max_seq_len|context_length|model_max_length"
    r"|max_target_positions|original_max_position_embeddings": CONTEXT,
    r".*sliding_window(_size)?|(attention_)?window_size|attention_chunk_size"
    r"|local_attention(_window_len)?|floor_scale": WINDOW,
    r".*vocab_size(_per_layer_input)?": VOCABULARY,
}
"""What settings of a configuration become, by their names; none grows."""

LAYERS = r"num_(hidden_|decoder_|encoder_)?layers(_per_stack)?|n_layers?|(de|en)coder_layers|depth"

_HYBRID = ["linear_attention", "hybrid", "linear_attention", "hybrid"]
FITTED: dict[str, dict[str, Any]] = {
    "bamba": {"attn_layer_indices": [1]},
    "cohere_compass_text": {
        "rope_parameters": {"full_attention": {"rope_type": "default", "rope_theta": 1e4}}
    },
    "deepseek_v2": {"num_experts_per_tok": 2},
    "dots1": {"n_routed_experts": 4, "num_experts_per_tok": 2, "n_shared_experts": 1},
    "falcon_h1": {"mamba_d_head": 16, "mamba_n_heads": 8, "mamba_d_ssm": 128},
    "gemma3n_text": {"num_kv_shared_layers": 0},
    "granitemoehybrid": {"layer_types": ["linear_attention", "full_attention"]},
    "hrm_text": {"num_layers_per_stack": None, "layer_types": None},
    "hunyuan_v1_dense": {"head_dim": 16},
    "hunyuan_v1_moe": {"head_dim": 16},
    "jamba": {"attn_layer_period": 2, "attn_layer_offset": 1},
    "lfm2_moe": {"layer_types": ["conv", "full_attention"], "num_dense_layers": 1},
    "mamba2": {"num_heads": 8},
    "ministral": {"head_dim": 16},
    "nemotron": {"num_key_value_heads": 2},
    "recurrent_gemma": {"num_hidden_layers": 3},
    "zamba": {
        "attention_hidden_size": 128,
        "layers_block_type": _HYBRID,
        "num_hidden_layers": 4,
    },
    "zamba2": {
        "attention_hidden_size": 128,
        "layers_block_type": _HYBRID,
        "hybrid_layer_ids": [1, 3],
        "mamba_headdim": 16,
        "num_hidden_layers": 4,
    },
}
"""Settings that defaults leave out, or that depend on one another."""


def small_config(kind: str) -> Any:
    """Return the default configuration of an architecture with its sizes cut down."""
    make = CONFIG_MAPPING[kind]
    values = {**_cut(make().to_dict()), **FITTED.get(kind, {})}
    return make.from_dict(values)


def _cut(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return a configuration's values with small sizes, and a layer of each kind at least."""
    layers = max((v for k, v in values.items() if re.fullmatch(LAYERS, k) and v), default=0)
    lists = {k: v for k, v in values.items() if isinstance(v, list) and len(v) == layers > 1}
    kinds = [v for v in lists.values() if v != list(range(layers))]  # not a list of all layers
    kept = max([2, *(v.index(kind) + 1 for v in kinds for kind in v)])
    heads = [values.get(f"num_{name}_heads") for name in ("attention", "key_value")]
    small: dict[str, Any] = {}
    for name, value in values.items():
        if name == "per_layer_config":
            small[name] = {place: v for place, v in (value or {}).items() if int(place) < kept}
        elif isinstance(value, dict) and name.endswith("config"):
            small[name] = _cut(value)
        elif name in lists:
            small[name] = [_size(name, each) for each in value[:kept]]
        elif name == "num_key_value_heads" and heads[0] == heads[1]:
            small[name] = _size("num_attention_heads", value)
        elif re.fullmatch(LAYERS, name) and value:
            small[name] = kept
        elif name in ("initializer_range", "init_std"):
            small[name] = 0.1  # a fresh model's layers do next to nothing
        elif name != "transformers_version":
            small[name] = _size(name, value)
    return small


def _size(name: str, value: Any) -> Any:
    if not isinstance(value, int) or isinstance(value, bool) or value <= 0:
        return value
    if re.search("token_(id|index)", name):
        return min(value, VOCABULARY - 1)
    for pattern, size in SIZES.items():
        if re.fullmatch(pattern, name):
            return min(value, size)
    return value


def write_folder(kind: str, folder: Path) -> None:
    """Write a tiny model of an architecture, with random weights, and its tokenizer."""
    torch.manual_seed(0)
    network = AutoModelForCausalLM.from_config(small_config(kind)).float()
    tiny = AutoTokenizer.from_pretrained(model_folder("tiny"))
    if len(tiny) > network.get_input_embeddings().num_embeddings:
        raise ValueError("it needs a tokenizer of its own")
    tokenizer = PreTrainedTokenizerFast(
        tokenizer_object=tiny.backend_tokenizer,
        pad_token=tiny.pad_token,
        eos_token=tiny.eos_token,
        chat_template=tiny.chat_template,
        model_max_length=CONTEXT,
    )
    network.generation_config = transformers.GenerationConfig(eos_token_id=tiny.eos_token_id)
    network.save_pretrained(folder)
    tokenizer.save_pretrained(folder)


def plain_pass(network: Any, ids: Sequence[int], first: int) -> np.ndarray:
    """Return the log-probs of ``ids`` from place ``first`` on, by one pass over them alone."""
    with torch.no_grad():
        logits = network(torch.tensor([list(ids)]), use_cache=False).logits[0].float()
    log_probs = torch.log_softmax(logits[:-1], -1)
    return log_probs.gather(-1, torch.tensor(ids)[1:, None])[first - 1 :, 0].numpy()


def replies(policy: TransformersModel) -> list[TrainRow]:
    """Return sampled replies to prompts of several lengths, as the learner gets them."""
    texts = ("go north", "Numbers: 3 7 2. Target: 13. Answer briefly.", "x", "look")
    prompts = [policy.render([{"role": "user", "content": text}]) for text in texts]
    requests = [GenerateRequest(ids, NEW, seed) for seed, ids in enumerate(prompts)]
    rows = []
    for number, (prompt, reply) in enumerate(zip(prompts, policy.generate(requests), strict=True)):
        ids = np.concatenate([prompt, reply.token_ids]).astype(np.int32)
        mask = np.arange(len(ids)) >= len(prompt)
        log_probs = np.concatenate([np.zeros(len(prompt)), reply.log_probs]).astype(np.float32)
        advantages = np.where(mask, (-1.0) ** number, 0.0).astype(np.float32)
        zeros = np.zeros(len(ids), np.int32)
        names = str(number), str(number // 2)
        rows.append(TrainRow(ids, mask, log_probs, zeros, zeros, advantages, *names))
    return rows


def gap_of(policy: TransformersModel, rows: Sequence[TrainRow]) -> float:
    """Return how far the log-probs of ``rows`` are from plain passes of ``policy``."""
    gaps = []
    for row in rows:
        first = int(row.mask.argmax())
        expected = plain_pass(policy.network, row.ids.tolist(), first)
        gaps.append(np.abs(expected - row.log_probs[first:]).max())
    return float(np.max(gaps))


def try_generate(policy: TransformersModel, _: Path) -> dict[str, Answer]:
    """Sample replies in one batch, to prompts of several lengths."""
    how = "yes, padded" if takes_padding(policy.network) else "yes, lengths apart"
    if is_pageable(policy.network):
        how = "yes"
    return {"generate": (gap_of(policy, replies(policy)), how)}


def try_score(policy: TransformersModel, _: Path) -> dict[str, Answer]:
    """Score candidates behind a short prefix and behind one that no window holds."""
    candidates = [policy.encode(text) for text in ("go north", "go south", "x", "take the lamp")]
    gaps = []
    for text in ("?", "You are in a house and act by text. " * 3):
        prefix = policy.render([{"role": "user", "content": text}])
        scores = policy.score(prefix, candidates)
        for ids, found in zip(candidates, scores, strict=True):
            whole = np.concatenate([prefix, ids]).tolist()
            gaps.append(np.abs(plain_pass(policy.network, whole, len(prefix)) - found).max())
    shared = reads_tries(policy.network)
    return {"score": (float(np.max(gaps)), "yes" if shared else "yes, whole texts")}


def try_training(policy: TransformersModel, out: Path, *, rank: int) -> dict[str, Answer]:
    """Take two updates, hand the weights to a player, save the policy and load it again."""
    settings = TrainSettings(env="pz/Countdown-v0", steps=2, learning_rate=1e-3, lora_rank=rank)
    loss = partial(grpo.loss, options=grpo.Options())
    player = copy.deepcopy(policy.network)
    learner = PolicyUpdater(policy.network, settings, loss)
    gaps = [update_policy(learner, step, replies(policy))["engine_gap"] for step in (1, 2)]
    policy.network.eval()
    before, weights = player.state_dict(), merged_state(policy.network)
    if learner.updates < 2 or all(torch.equal(before[name], weights[name]) for name in before):
        raise RuntimeError(f"{learner.updates} of 2 updates, and no weight has changed")
    rows = replies(policy)
    policy.save(out / "saved")
    player.load_state_dict(weights)
    policy.network = player
    gaps.append(gap_of(policy, rows))
    resumed = gap_of(TransformersModel(out / "saved", device="cpu"), rows)
    return {"LoRA" if rank else "train": (max(gaps), "yes"), "resume": (resumed, "yes")}


TRIALS = (try_generate, try_score, partial(try_training, rank=0), partial(try_training, rank=4))


def try_architecture(kind: str, out: Path) -> None:
    """Try one architecture and write what came out to ``out``, a line of JSON each."""
    torch.set_num_threads(1)
    with (out / ANSWERS).open("w", buffering=1) as file:
        folder = out / "model"

        def tell(column: str, answer: str) -> None:
            print(json.dumps([column, answer]), file=file)

        try:
            write_folder(kind, folder)
            TransformersModel(folder, device="cpu")
        except ModelError as error:
            reason = _line(error).replace(str(folder.resolve()), "FOLDER")
            return tell("refused", reason.replace(str(folder), "FOLDER"))
        except Exception as error:
            return tell("not built", _line(error))
        for number, trial in enumerate(TRIALS):
            (out / str(number)).mkdir()
            try:
                found = trial(TransformersModel(folder, device="cpu"), out / str(number))
            except ModelError:
                tell(COLUMNS[number], "saved, but refused")
                continue
            except Exception as error:
                tell(COLUMNS[number], _line(error))
                continue
            for column, (gap, how) in found.items():
                tell(column, how if gap <= MOST else f"differs by {gap:.1g} nats")


def _line(error: Exception) -> str:
    return f"{type(error).__name__}: {' '.join(str(error).split())}"[:300]


def answers_of(kind: str) -> dict[str, str]:
    """Return what came out of an architecture's trials, each in a process of its own."""
    with tempfile.TemporaryDirectory() as name:
        out = Path(name)
        process = multiprocessing.get_context("fork").Process(
            target=try_architecture, args=(kind, out)
        )
        process.start()
        process.join(SECONDS)
        late = process.is_alive()
        process.kill()
        process.join()
        found: dict[str, str] = {}
        for line in (out / ANSWERS).read_text("utf-8").splitlines():
            column, answer = json.loads(line)
            # A column with two answers has the worse.
            if not found.get(column, "yes").startswith("yes"):
                continue
            found[column] = answer
    if late or process.exitcode:
        found["died"] = f"more than {SECONDS} s" if late else f"exit {process.exitcode}"
    return found


def table(found: Mapping[str, Mapping[str, str]]) -> str:
    """Return how many architectures work, and a table of those that do not simply work."""
    exceptions: dict[str, list[str]] = {}
    working = 0
    for kind, answers in sorted(found.items()):
        if "not built" in answers:
            notes = ["untested: no small configuration"]
        elif "refused" in answers:
            notes = ["refused when loaded"]
        else:
            working += 1
            cells = {column: answers.get(column, answers.get("died", "")) for column in COLUMNS}
            notes = [f"{column}: {cell}" for column, cell in cells.items() if cell != "yes"]
        for note in notes:
            exceptions.setdefault(note, []).append(f"`{kind}`")
    lines = [
        f"With transformers {transformers.__version__}, {working} architectures sample and train. "
        "The exceptions:",
        "",
        "| Outcome | Architectures |",
        "|---|---|",
        *(f"| {note} | {', '.join(kinds)} |" for note, kinds in sorted(exceptions.items())),
    ]
    return "\n".join(lines) + "\n"


def write_page(found: Mapping[str, Mapping[str, str]]) -> None:
    """Put the table in its place in the page."""
    before, mark, rest = PAGE.read_text("utf-8").partition(BEGIN)
    _, end, after = rest.partition(END)
    PAGE.write_text(f"{before}{mark}\n{table(found)}{end}{after}", "utf-8")


def main(kinds: Sequence[str]) -> int:
    """Try the architectures named, or all and write the page; returns the exit code."""
    warnings.filterwarnings("ignore")
    logging.disable(logging.WARNING)
    transformers.utils.logging.disable_progress_bar()
    transformers.utils.logging.set_verbosity_error()
    torch.set_num_threads(1)
    with tempfile.TemporaryDirectory() as name:
        try_architecture("llama", Path(name))  # what all share is imported once, before the forks
    gc.freeze()
    found = {}
    for kind in kinds or MODEL_FOR_CAUSAL_LM_MAPPING_NAMES:
        found[kind] = answers_of(kind)
        print(kind, found[kind], flush=True)
    if not kinds:
        write_page(found)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
