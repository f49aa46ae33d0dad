"""A chat template that reads switches in messages still shows pz's text as written."""

import pytest
from published_templates import make_tokenizer, wrap

SWITCH = """\
{%- set text = messages | map(attribute='content') | join -%}
{%- set on = '/no_think' not in text and ('/think' in text or enable_thinking | default(true)) -%}
{{ 'thinking' if on else 'direct' }}
{%- for m in messages -%}
<|start|>{{ m.role }}: {{ m.content | replace('/no_think', '') | replace('/think', '') }}<eos>
{%- endfor -%}
{{ '<|start|>assistant: ' if add_generation_prompt }}"""
TAGS = "Write <think>...</think>, then <action>...</action>."


def show(role, text, continuation=False, **arguments):
    chat = wrap(make_tokenizer(SWITCH), **arguments)
    messages = [{"role": role, "content": text}]
    return chat.decode_prompt(chat.render(messages, continuation=continuation))


@pytest.mark.parametrize("role", ["system", "user"])
def test_tag_is_no_switch(role, caplog):
    prompt = show(role, TAGS, enable_thinking=False)
    assert prompt.startswith("direct")
    assert TAGS in prompt
    assert TAGS in show(role, TAGS, continuation=True)
    assert "changes the text" not in caplog.text


def test_users_switch_still_works():
    assert show("system", f"{TAGS} /no_think").startswith("direct")
    assert show("system", "/think", enable_thinking=False).startswith("thinking")


def test_other_changes_get_a_warning(caplog):
    wrap(make_tokenizer(SWITCH.replace("m.content", "m.content | replace(',', '')")))
    assert "changes the text of messages" in caplog.text
