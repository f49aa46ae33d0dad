"""Architecture and tokenizer of ``tiny``, the model of a quarter of a million parameters.

A Qwen2 architecture with a byte tokenizer, in an ordinary ``save_pretrained`` folder that comes
with pz-agents. ``tiny_warmup.py`` makes it from nothing; tests make smaller ones from this recipe.
"""

from __future__ import annotations

import math
from dataclasses import dataclass

from tokenizers import AddedToken, pre_tokenizers
from transformers import Qwen2Config, Qwen2Tokenizer

SPECIAL_TOKENS = ("<|pad|>", "<|end|>", "<|system|>", "<|user|>", "<|assistant|>")
TAGS = ("<think>", "</think>", "<action>", "</action>", "<answer>", "</answer>")
CHAT_TEMPLATE = (
    "{% for message in messages %}<|{{ message.role }}|>{{ message.content }}<|end|>{% endfor %}"
    "{% if add_generation_prompt %}<|assistant|>{% endif %}"
)


@dataclass(frozen=True, slots=True)
class Recipe:
    """Sizes of ``tiny``, or of another model like it."""

    layers: int = 3
    hidden: int = 96
    head_dim: int = 32
    key_value_heads: int = 1
    feed_forward: int = 192
    context: int = 768


RECIPE = Recipe()


def tiny_tokenizer(context: int = RECIPE.context) -> Qwen2Tokenizer:
    """Return the tokenizer: one token a byte of UTF-8, a tag, a role mark; nothing is merged.

    Any text comes back as it was (in Unicode form NFC). It is Qwen2's own tokenizer class with no
    merges, because that is the class that transformers makes for any folder with a Qwen2 model.
    """
    words = (*SPECIAL_TOKENS, *TAGS, *sorted(pre_tokenizers.ByteLevel.alphabet()))
    tokenizer = Qwen2Tokenizer(
        vocab={word: index for index, word in enumerate(words)},
        merges=[],
        unk_token=None,
        pad_token="<|pad|>",
        eos_token="<|end|>",
        extra_special_tokens=["<|system|>", "<|user|>", "<|assistant|>"],
        chat_template=CHAT_TEMPLATE,
        model_max_length=context,
        clean_up_tokenization_spaces=False,
    )
    tokenizer.add_tokens([AddedToken(tag, normalized=False, special=False) for tag in TAGS])
    return tokenizer


def tiny_config(recipe: Recipe = RECIPE) -> Qwen2Config:
    """Return the architecture of ``recipe``; it names its prompt template as ``pz_template``."""
    size = len(SPECIAL_TOKENS) + len(TAGS) + 256
    return Qwen2Config(
        vocab_size=math.ceil(size / 8) * 8,
        hidden_size=recipe.hidden,
        intermediate_size=recipe.feed_forward,
        num_hidden_layers=recipe.layers,
        num_attention_heads=recipe.hidden // recipe.head_dim,
        num_key_value_heads=recipe.key_value_heads,
        max_position_embeddings=recipe.context,
        tie_word_embeddings=True,
        pad_token_id=SPECIAL_TOKENS.index("<|pad|>"),
        bos_token_id=None,
        eos_token_id=SPECIAL_TOKENS.index("<|end|>"),
        dtype="float32",
        pz_template="compact",
    )
