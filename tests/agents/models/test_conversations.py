"""Keys and values that are kept between turns change no answer."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from learner_cases import wide_network

from pz_agents.models import GenerateRequest, load_model
from pz_agents.models._cpu.packed import ARCHITECTURES, packs
from pz_agents.models.network.conversations import Conversations, Prefix


@pytest.fixture(params=["padded", *ARCHITECTURES])
def model(request, monkeypatch):
    """The tiny model, whose batches are padded, or a network that packs them."""
    monkeypatch.setenv("PZ_SAMPLER", "transformers")
    model = load_model("tiny")
    if request.param != "padded":
        model.network = wide_network(request.param, model.vocabulary)
    assert packs(model.network) == (request.param != "padded")
    return model


def requests_for(model, texts, turn=0, **others):
    return [
        GenerateRequest(model.encode(text), 12, seed=100 * turn + row, goes_on=True, **others)
        for row, text in enumerate(texts)
    ]


def assert_same(found, expected):
    for one, other in zip(found, expected, strict=True):
        assert one.token_ids.tolist() == other.token_ids.tolist()
        np.testing.assert_allclose(one.log_probs, other.log_probs, atol=2e-5)


@pytest.mark.sweep_all_but("padded", "qwen3")
def test_conversations_of_different_lengths_go_on_as_if_read_anew(model):
    requests = requests_for(model, ["a door", "you are in a long dark hall", "a", "a door"])
    for turn in range(1, 5):
        completions = model.generate(requests)
        assert_same(completions, model.generate([replace(r, goes_on=False) for r in requests]))
        new = [model.encode(f"{'x' * row}|{turn}") for row in range(len(requests))]
        requests = [
            replace(
                request,
                prompt_ids=np.concatenate([request.prompt_ids, completion.token_ids, ids]),
                seed=100 * turn + row,
            )
            for row, (request, completion, ids) in enumerate(
                zip(requests, completions, new, strict=True)
            )
        ]
        requests.append(requests_for(model, ["one that begins later"], turn)[0])


def test_a_kept_conversation_saves_reading(model):
    text = "you are in a long dark hall. " * 8
    (request,) = requests_for(model, [text])
    read = []
    hook = model.network.get_input_embeddings().register_forward_hook(
        lambda module, inputs, output: read.append(inputs[0].shape[1])
    )
    (completion,) = model.generate([request])
    read.clear()
    longer = np.concatenate([request.prompt_ids, completion.token_ids, model.encode("go on")])
    model.generate([replace(request, prompt_ids=longer)])
    hook.remove()
    assert read[0] == len(model.encode("go on")) + 1  # and the last token, which was never read


def test_rollouts_of_one_prompt_read_it_once(model):
    requests = requests_for(model, ["you are in a long dark hall"] * 6)
    model.generate(requests_for(model, ["another"]))  # so that what the network can do is known
    read = []
    hook = model.network.get_input_embeddings().register_forward_hook(
        lambda module, inputs, output: read.append(inputs[0].numel())
    )
    completions = model.generate(requests)
    hook.remove()
    # In a padded batch, each row reads the prompt's last token by itself.
    assert read[:2] == [len(requests[0].prompt_ids) - (not packs(model.network)), len(requests)]
    assert_same(completions, model.generate([replace(r, goes_on=False) for r in requests]))


@pytest.mark.sweep_all_but("padded", "llama")
def test_a_conversation_forks_and_outgrows_its_room(model):
    (request,) = requests_for(model, ["a door"])
    requests = [request] * 3
    for texts in (["left", "right", "up " * 100], ["on"] * 3, [""] * 3):
        completions = model.generate(requests)
        assert_same(completions, model.generate([replace(r, goes_on=False) for r in requests]))
        requests = [
            replace(
                r, prompt_ids=np.concatenate([r.prompt_ids, said.token_ids, model.encode(text)])
            )
            for r, said, text in zip(requests, completions, texts, strict=True)
        ]


@pytest.mark.sweep_all_but("padded", "qwen2")
def test_each_row_ends_by_its_own_rule(model):
    requests = requests_for(model, ["you are in a long dark hall", "a door", "a", "a key"])
    whole = model.generate(requests)
    requests[0] = replace(requests[0], max_new_tokens=1)
    requests[1] = replace(requests[1], stop_ids=(int(whole[1].token_ids[1]),))
    requests[2] = replace(requests[2], stops=(whole[2].text[:2],))
    found = model.generate(requests)
    assert all(len(found[row].token_ids) < len(whole[row].token_ids) for row in range(3))
    assert_same(found, model.generate([replace(r, goes_on=False) for r in requests]))


def test_new_weights_forget_what_the_old_ones_computed(model):
    (request,) = requests_for(model, ["you are in a long dark hall"])
    (completion,) = model.generate([request])
    state = {name: tensor * 1.5 for name, tensor in model.network.state_dict().items()}
    model.load_state(state)
    longer = np.concatenate([request.prompt_ids, completion.token_ids])
    again = replace(request, prompt_ids=longer)
    assert_same(model.generate([again]), model.generate([replace(again, goes_on=False)]))


def test_the_oldest_conversation_makes_room():
    def prefix(*ids):
        return Prefix(np.array(ids, np.int32), [(torch.zeros(1, len(ids), 1),) * 2])

    conversations = Conversations(most_bytes=2 * prefix(1, 2, 3).size)
    for first in (1, 2, 3):
        conversations.keep(prefix(first, 0, 0))
    prompts = [np.array([first, 0, 0, 9], np.int32) for first in (1, 2, 3)]
    assert [conversations.find(ids) is not None for ids in prompts] == [False, True, True]


def test_the_spare_room_of_a_buffer_counts_as_memory():
    buffer = torch.zeros(1, 2, 1, 100, 1)
    prefix = Prefix(np.zeros(3, np.int32), [tuple(buffer[0, :, :, :3])], buffer)
    assert prefix.size == 800


def test_a_row_that_ends_early_does_not_write_over_its_twin(model):
    (long,) = requests_for(model, ["you are in a long dark hall"])
    requests = [replace(long, max_new_tokens=1), long]
    for request, said in zip(requests, model.generate(requests), strict=True):
        ids = np.concatenate([request.prompt_ids, said.token_ids, model.encode("go on")])
        again = replace(request, prompt_ids=ids)
        assert_same(model.generate([again]), model.generate([replace(again, goes_on=False)]))


@pytest.mark.parametrize("model", ["llama"], indirect=True)
def test_packed_rows_read_their_common_opening_once_and_twins_as_one(model):
    prompts = [[5, 6, 7, 8], [5, 6, 7], [5, 6, 7, 9, 9], [5, 6, 7, 8]]
    requests = [GenerateRequest(np.array(ids, np.int32), 2, seed=0) for ids in prompts]
    expected, read = model.generate(requests), []
    model.network.get_input_embeddings().register_forward_hook(
        lambda module, inputs, output: read.append(inputs[0].numel())
    )
    assert_same(model.generate([replace(r, goes_on=True) for r in requests]), expected)
    assert read == [3, 1 + 2, 3]


@pytest.mark.parametrize("model", ["llama"], indirect=True)
def test_packed_rows_go_on_in_bfloat16(model):
    (request,) = requests_for(model, ["you are in a long dark hall"])
    model.autocast = torch.bfloat16
    (first,) = model.generate([request])
    ids = np.concatenate([request.prompt_ids, first.token_ids, model.encode("go on")])
    (second,) = model.generate([replace(request, prompt_ids=ids)])
    model.autocast = None
    (exact,) = model.score(ids, [second.token_ids])
    assert 1e-4 < np.abs(second.log_probs - exact).max() < 0.05
