"""Trains the tokenizer of a small model: byte-level BPE, plus one token for each fixed phrase.

Games repeat the same sentences with other things in them. A phrase such as "You arrive at" becomes
one token, which makes episodes much shorter. The things keep tokens of their own, so that a model
can copy them into a command. Any text can be encoded, and decodes to itself.
"""

import re
from collections import Counter
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

from tokenizers import AddedToken, Regex, Tokenizer, decoders, models, pre_tokenizers, trainers
from transformers import PreTrainedTokenizerFast

PAD, END = "<|pad|>", "<|end|>"
ROLES = {role: f"<|{role}|>" for role in ("system", "user", "assistant")}

_CHAT_TEMPLATE = (
    "{% for message in messages %}<|{{ message.role }}|>{{ message.content }}<|end|>{% endfor %}"
    "{% if add_generation_prompt %}<|assistant|>{% endif %}"
)
_WORDS = r" ?\p{L}+| ?\p{N}| ?[^\s\p{L}\p{N}]+|\s+(?!\S)|\s+"
"""What BPE never merges across. Each digit stands alone, which arithmetic needs."""
_SAMPLED_TEXTS = 20_000
_ROUNDS = 8
_LEAST_COUNT = 20
_ALWAYS = 0.97
"""Two neighbours are a phrase if one of them has the other beside it this often."""


def train_tokenizer(
    texts: Sequence[str], vocabulary: int, phrases: int | Sequence[str]
) -> Tokenizer:
    """Return a tokenizer for ``texts`` with at most ``vocabulary`` tokens, and one a phrase.

    ``phrases`` lists them, or says how many to look for.
    """
    words = pre_tokenizers.Split(Regex(_WORDS), "isolated")
    as_bytes = pre_tokenizers.ByteLevel(add_prefix_space=False, use_regex=False)
    tokenizer = Tokenizer(models.BPE())
    tokenizer.pre_tokenizer = pre_tokenizers.Sequence([words, as_bytes])
    tokenizer.decoder = decoders.ByteLevel()
    trainer = trainers.BpeTrainer(
        vocab_size=vocabulary,
        special_tokens=[PAD, END, *ROLES.values()],
        initial_alphabet=pre_tokenizers.ByteLevel.alphabet(),
        show_progress=False,
    )
    if isinstance(phrases, int):
        phrases = find_phrases(texts)[:phrases]
    elif phrases:  # a phrase may end in a space, which changes the word after it
        listed = re.compile("|".join(map(re.escape, sorted(phrases, key=len, reverse=True))))
        texts = [part for text in texts for part in listed.split(text)]
    tokenizer.train_from_iterator(texts, trainer)
    tokenizer.add_tokens([AddedToken(phrase, normalized=False) for phrase in phrases])
    return tokenizer


def find_phrases(texts: Sequence[str]) -> list[str]:
    """Return the fixed phrases of ``texts``, those that save most tokens first."""
    words = pre_tokenizers.Split(Regex(_WORDS), "isolated")
    sample = texts[:: len(texts) // _SAMPLED_TEXTS + 1]
    return _fixed_phrases([[word for word, _ in words.pre_tokenize_str(text)] for text in sample])


def save_tokenizer(tokenizer: Tokenizer, folder: Path) -> None:
    """Write the tokenizer and its chat template as transformers reads them."""
    PreTrainedTokenizerFast(
        tokenizer_object=tokenizer, eos_token=END, pad_token=PAD, chat_template=_CHAT_TEMPLATE
    ).save_pretrained(folder)


def _fixed_phrases(texts: list[list[str]]) -> list[str]:
    """Return the runs of words that nearly always stand together, those that save most first."""
    words = {word for text in texts for word in text}
    for _ in range(_ROUNDS):
        counts = Counter(piece for text in texts for piece in text)
        pairs = Counter(pair for text in texts for pair in pairwise(text))
        fixed = {
            (left, right)
            for (left, right), count in pairs.items()
            if count >= max(_LEAST_COUNT, _ALWAYS * min(counts[left], counts[right]))
            and not (left[-1].isdigit() or right.strip()[:1].isdigit())
        }
        texts = [_join_pairs(text, fixed) for text in texts]
    counts = Counter(piece for text in texts for piece in text if piece not in words)
    # The byte-level decoder would take some letters beyond ASCII for stand-ins of bytes.
    phrases = [piece for piece in counts if piece.isascii()]
    return sorted(phrases, key=lambda piece: (-counts[piece] * len(piece), piece))


def _join_pairs(text: list[str], pairs: set[tuple[str, str]]) -> list[str]:
    joined: list[str] = []
    just_joined = False
    for piece in text:
        just_joined = not just_joined and bool(joined) and (joined[-1], piece) in pairs
        if just_joined:
            joined[-1] += piece
        else:
            joined.append(piece)
    return joined
