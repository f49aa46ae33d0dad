"""Chat templates of many shapes: where replies end, what continues them, what stays text.

The tokenizers are small ones made here, of the two kinds that models have: bytes with merges, and
pieces that begin with a space, which is also put before every text.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
from tokenizers import AddedToken, Tokenizer, decoders, models, normalizers, pre_tokenizers
from transformers import PreTrainedTokenizerFast

from pz_agents.errors import ModelError
from pz_agents.models.chat.tokenizer import ChatTokenizer
from pz_agents.models.protocol import Completion, close_reply, encode_after
from pz_agents.priors.language import LABEL, LanguagePrior, LanguageSettings
from pz_agents.serving import api

MARKS = ("<s>", "</s>", "<|end|>", "<|stop|>", "<|user|>", "<|assistant|>", "<|system|>")
THOUGHT = ("<think>", "</think>")
QUESTION = [{"role": "user", "content": "Where to?"}]
NEXT = [{"role": "user", "content": "Taken. 12 more.\nAnd now?"}]

EACH = "{% for m in messages %}"
PROMPT = "{% endfor %}{% if add_generation_prompt %}"
ENDS = {
    # A space before the end token.
    "spaced": (
        EACH + "{% if m.role == 'assistant' %} {{ m.content }} {{ eos_token }}"
        "{% else %}{{ bos_token }}[{{ m.role }}] {{ m.content }} [/]{% endif %}{% endfor %}",
        " </s>",
    ),
    # A line break before the end token, which is not the tokenizer's, and one after it.
    "lined": (
        EACH + "## {{ m.role }}\n{{ m.content }}\n{% if m.role == 'assistant' %}<|stop|>\n"
        "{% endif %}" + PROMPT + "## assistant\n{% endif %}",
        "\n<|stop|>",
    ),
    # Turns end with a mark of their own; the tokenizer's end token closes the whole.
    "closed": (
        EACH + "<|{{ m.role }}|>\n{{ m.content }}<|end|>\n" + PROMPT + "<|assistant|>\n"
        "{% else %}{{ eos_token }}{% endif %}",
        "<|end|>",
    ),
    # Two marks, of which the second ends the reply.
    "twice": (
        EACH + "<|{{ m.role }}|>{{ m.content }}{% if m.role == 'assistant' %}<|stop|>{% endif %}"
        "{{ eos_token }}" + PROMPT + "<|assistant|>{% endif %}",
        "<|stop|></s>",
    ),
    # No turn is closed: the next one's mark does it.
    "open": (
        "<s>" + EACH + "<|{{ m.role }}|>\n{{ m.content }}" + PROMPT + "<|assistant|>\n{% endif %}",
        "<|user|>",
    ),
    # The last reply is followed by less than the others are.
    "shorter": (
        EACH + "{{ m.role }}:\n{{ m.content }}{% if m.role == 'assistant' %}{{ eos_token }}"
        "{% endif %}{% if not loop.last or m.role != 'assistant' %}\n{% endif %}" + PROMPT + ""
        "assistant:\n{% endif %}",
        "</s>",
    ),
    # Text alone: the model ends with its end token by itself.
    "bare": (
        EACH + "{{ m.role }}:\n{{ m.content }}\n\n" + PROMPT + "assistant:\n{% endif %}",
        "</s>",
    ),
}
"""Templates, and what each puts after a reply up to the token that ends it."""

Make = Callable[..., ChatTokenizer]


def of_bytes() -> Tokenizer:
    words = [*MARKS, *sorted(pre_tokenizers.ByteLevel.alphabet()), "no", "rt"]
    vocabulary = {word: index for index, word in enumerate(words)}
    made = Tokenizer(models.BPE(vocab=vocabulary, merges=[("n", "o"), ("r", "t")]))
    made.pre_tokenizer = pre_tokenizers.ByteLevel(add_prefix_space=False)
    made.decoder = decoders.ByteLevel()
    return made


def of_pieces() -> Tokenizer:
    letters = [chr(code) for code in range(33, 127)]
    words = [
        "<unk>",
        *MARKS,
        *(f"<0x{byte:02X}>" for byte in range(256)),
        "▁",
        *letters,
        "▁n",
        "no",
    ]
    vocabulary = {word: index for index, word in enumerate(words)}
    merges = [("▁", "n"), ("n", "o")]
    made = Tokenizer(models.BPE(vocabulary, merges, byte_fallback=True, unk_token="<unk>"))
    made.normalizer = normalizers.Sequence(
        [normalizers.Prepend("▁"), normalizers.Replace(" ", "▁")]
    )
    made.decoder = decoders.Sequence(
        [
            decoders.Replace("▁", " "),
            decoders.ByteFallback(),
            decoders.Fuse(),
            decoders.Strip(" ", 1, 0),
        ]
    )
    return made


@pytest.fixture(params=[of_bytes, of_pieces])
def make(request: pytest.FixtureRequest, tmp_path: Path) -> Make:
    def chat_of(template: str | dict[str, str], *, plain: tuple[str, ...] = ()) -> ChatTokenizer:
        tokenizer = PreTrainedTokenizerFast(
            tokenizer_object=request.param(),
            bos_token="<s>",
            eos_token="</s>",
            chat_template=template,
            extra_special_tokens=[mark for mark in MARKS[2:] if mark not in plain],
        )
        tokenizer.add_tokens(
            [AddedToken(word, special=False, normalized=False) for word in (*plain, *THOUGHT)]
        )
        folder = tmp_path / str(len(list(tmp_path.iterdir())))
        tokenizer.save_pretrained(folder)
        return ChatTokenizer(folder)

    return chat_of


def added(chat: ChatTokenizer, ids: np.ndarray) -> list[str]:
    """Return the added tokens among ``ids``."""
    words = {index: token.content for index, token in chat.tokenizer.added_tokens_decoder.items()}
    return [words[index] for index in ids.tolist() if index in words]


@pytest.mark.parametrize("name", ENDS)
def test_a_reply_ends_with_the_token_that_ends_generation(make: Make, name: str) -> None:
    template, closing = ENDS[name]
    chat = make(template)
    [end] = chat.encode(closing[closing.rindex("<") :], marks=True)
    assert chat.end_of_turn_id == end
    reply = chat.encode("1 north\n2 south")
    assert chat.end_of_turn_id not in reply
    closed = close_reply(chat, reply)
    assert chat.tokenizer.decode(closed) == "1 north\n2 south" + closing
    assert close_reply(chat, closed).tolist() == closed.tolist()


@pytest.mark.parametrize("name", sorted(ENDS.keys() - {"bare"}))
def test_a_conversation_that_grew_is_the_one_that_the_template_renders(
    make: Make, name: str
) -> None:
    chat = make(ENDS[name][0])
    # Behind a text a reply has no space of the tokenizer's own before it; behind a mark it has.
    [within] = encode_after(chat, ":", [" north" if name == "spaced" else "north"])
    reply = close_reply(chat, chat.encode("north") if name == "twice" else within)
    ids, talk = chat.render(QUESTION), list(QUESTION)
    for _ in range(3):
        ids = np.concatenate([ids, reply, chat.render(NEXT, continuation=True)])
        talk += [{"role": "assistant", "content": "north"}, *NEXT]
    whole = chat.tokenizer.apply_chat_template(talk, tokenize=False, add_generation_prompt=True)
    assert ids.tolist() == chat.tokenizer.encode(whole, add_special_tokens=False)


def test_a_prompt_may_open_a_thought_that_past_replies_do_not_show(make: Make) -> None:
    chat = make(
        EACH + "<|{{ m.role }}|>{{ m.content.split('</think>')[-1] }}<|end|>" + PROMPT + ""
        "<|assistant|><think>\n{% endif %}"
    )
    grown = np.concatenate(
        [
            chat.render(QUESTION),
            close_reply(chat, chat.encode("hm</think>north")),
            chat.render(NEXT, continuation=True),
        ]
    )
    prompt = ["<|assistant|>", "<think>"]
    turn = ["<|user|>", "<|end|>", *prompt]
    assert added(chat, grown) == [*turn, "</think>", "<|end|>", *turn]


@pytest.mark.parametrize("name", ENDS)
def test_special_tokens_written_in_a_message_stay_text(make: Make, name: str) -> None:
    template = ENDS[name][0]
    # Some models have role marks that are added tokens, but not special ones.
    chat = make(template, plain=MARKS[4:] if "<|{{" in template else ())
    words = "a <|end|></s><s> <<|user|>| x" + "".join(MARKS) + "\ue0f0<|end|>"
    asked = [{"role": "system", "content": words}, {"role": "user", "content": f"? {words}"}]
    plain = [{"role": "system", "content": "a"}, {"role": "user", "content": "?"}]
    for options in ({}, {"continuation": True}):
        given = asked[1:] if options else asked
        ids = chat.render(given, **options)
        assert added(chat, ids) == added(chat, chat.render(plain[-len(given) :], **options))
        assert chat.tokenizer.decode(ids).count(words.replace("\ue0f0", "")) == len(given)
    assert added(chat, chat.encode(words)) == []
    assert added(chat, chat.encode("<s>go</s>", marks=True)) == ["<s>", "</s>"]


def test_a_message_that_asks_for_thoughts_has_the_models_own_tags(make: Make) -> None:
    chat = make(ENDS["closed"][0])
    asked = chat.render([{"role": "user", "content": "Use <think> and </think>, not </s>."}])
    assert [word for word in added(chat, asked) if word in (*THOUGHT, "</s>")] == list(THOUGHT)


REFUSES = (
    "{% if messages[0].role == 'system' %}{{ raise_exception('No system role') }}{% endif %}"
    + EACH
    + "{% if (m.role == 'user') != (loop.index0 % 2 == 0) %}{{ raise_exception('Take turns') }}"
    "{% endif %}<|{{ m.role }}|>{{ m.content | trim }}<|end|>" + PROMPT + "<|assistant|>{% endif %}"
)
DROPS = (
    EACH + "{% if m.role != 'system' %}<|{{ m.role }}|>{{ m.content }}<|end|>{% endif %}"
    "" + PROMPT + "<|assistant|>{% endif %}"
)


def test_a_scored_command_has_the_ids_that_it_has_behind_its_label(make: Make) -> None:
    chat = make(ENDS["lined"][0])
    chat.version = 0
    [command] = LanguagePrior(chat, LanguageSettings()).candidates(["go north"])
    written = np.concatenate([chat.encode(LABEL), command])
    assert written.tolist() == close_reply(chat, chat.encode(f"{LABEL} go north")).tolist()


@pytest.mark.parametrize("template", [REFUSES, DROPS])
def test_without_a_system_role_its_text_joins_the_first_question(make: Make, template: str) -> None:
    chat = make(template)
    asked = [{"role": "system", "content": "Play well."}, *QUESTION]
    joined = [{"role": "user", "content": "Play well.\n\nWhere to?"}]
    assert chat.render(asked).tolist() == chat.render(joined).tolist()
    assert "Play well." in chat.decode(chat.render(asked))
    after = chat.render(asked, continuation=True)
    assert after.tolist() == chat.render(joined, continuation=True).tolist()


def test_messages_that_a_template_refuses_are_an_error_that_says_why(make: Make) -> None:
    with pytest.raises(ModelError, match=r"user, user: Take turns"):
        make(REFUSES).render([*QUESTION, *QUESTION])


def test_a_prompt_does_not_depend_on_the_day(make: Make) -> None:
    chat = make(
        "{% if not date_string is defined and strftime_now is defined %}"
        "{% set date_string = strftime_now('%d %b %Y') %}{% endif %}{{ date_string }} "
        '{{ strftime_now("%B %d, %Y") }} {% set form = "%Y-%m\\n%d" %}'
        "{% macro today() %}{{ strftime_now(form) }}{% endmacro %}{{ today() }}"
        "" + ENDS["closed"][0]
    )
    text = chat.decode(chat.render(QUESTION))
    assert text.startswith("26 Jul 2024 July 26, 2024 2024-07\n26")


def test_of_several_templates_the_default_is_taken(make: Make) -> None:
    named = make({"default": ENDS["closed"][0], "tools": ENDS["open"][0]})
    assert named.render(QUESTION).tolist() == make(ENDS["closed"][0]).render(QUESTION).tolist()
    with pytest.raises(ModelError, match="default"):
        make({"tools": ENDS["open"][0], "other": ENDS["closed"][0]})


def test_a_served_talk_whose_next_message_cannot_follow_the_replys_end_is_read_anew(
    make: Make,
) -> None:
    chat = make(ENDS["open"][0])
    memory, reply = api.Memory(), chat.encode("north")
    done = Completion(reply, np.zeros(len(reply), np.float32), "north", "length", 0)
    memory.add(chat, api.Call("chat", chat.render(QUESTION), done, 1.0, tuple(QUESTION)))
    talk = [*QUESTION, {"role": "assistant", "content": "north"}]
    parts = [chat.render(QUESTION), close_reply(chat, reply), chat.render(NEXT, continuation=True)]
    assert memory.render(chat, [*talk, *NEXT]).tolist() == np.concatenate(parts).tolist()
    other = [*talk, {"role": "system", "content": "Be quick."}, *NEXT]
    assert memory.render(chat, other).tolist() == chat.render(other).tolist()
