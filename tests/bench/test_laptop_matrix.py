"""The matrix ``laptop`` lets smollm2 say what it is taught."""

from __future__ import annotations

from contextlib import closing

import pytest
from huggingface_hub import try_to_load_from_cache
from tokenizers import Tokenizer

from pz_bench.cell import training_settings
from pz_bench.matrix import expand, load_matrix
from pz_envs import catalog
from pz_envs._fetching import missing_for
from pz_envs.demos import play_demo

RL_CELLS = (cell for cell in expand(load_matrix("laptop", ["seeds=[0]"])) if cell.sft)
CELLS = list({cell.env: cell for cell in RL_CELLS}.values())


@pytest.mark.sweep_all_but(CELLS[0].env)
@pytest.mark.slow
@pytest.mark.data
@pytest.mark.timeout(300)
@pytest.mark.parametrize("cell", CELLS, ids=lambda cell: cell.env)
def test_the_teachers_commands_fit_into_a_reply(cell):
    if reason := missing_for(catalog.find(cell.env), cell.env_kwargs):
        pytest.skip(reason)
    file = try_to_load_from_cache("HuggingFaceTB/SmolLM2-135M-Instruct", "tokenizer.json")
    if not isinstance(file, str):
        pytest.skip("needs: hf download HuggingFaceTB/SmolLM2-135M-Instruct tokenizer.json")
    tokenizer = Tokenizer.from_file(file)
    room = min(cell.agent_kwargs["max_new_tokens"], training_settings(cell).max_new_tokens)
    with closing(catalog.make_env(cell.env, purpose="train", **cell.env_kwargs)) as env:
        chats = [play_demo(env, seed, cell.max_turns)["messages"] for seed in range(3)]
    commands = [turn["content"] for chat in chats for turn in chat if turn["role"] == "assistant"]
    assert commands
    # One token more ends the reply.
    assert [command for command in commands if len(tokenizer.encode(command)) >= room] == []
