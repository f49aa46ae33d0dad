"""`pz-agents pretrain`: demonstrations with mistakes, the tokenizer, and a model that plays."""

import json
import tomllib
from pathlib import Path

import numpy as np
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from transformers import LlamaForCausalLM

from pz_agents.data import QUESTIONS_ENV, Questions
from pz_agents.learner.muon import Float32Muon
from pz_agents.models import GenerateRequest, load_model, model_folder
from pz_agents.policy_records.play import read_play_record
from pz_agents.policy_records.trained_tasks import read_trained, task_key
from pz_agents.pretraining import _fit
from pz_agents.pretraining._chats import play_chats
from pz_agents.pretraining._induction import add_induction_circuit
from pz_agents.pretraining._make import make_model
from pz_agents.pretraining._recipe import Demonstrations, Recipe
from pz_agents.pretraining._tokenizer import train_tokenizer
from pz_agents.prompting import ZeroShot
from pz_agents.rollout import EpisodeSpec, Limits, run_episodes
from pz_envs import ConfigError, DataError, make_env
from pz_envs.demos import play_demo

LINE = "pz/NumberLine-v0"
SMALL = {"layers": 1, "width": 32, "heads": 2, "vocabulary": 300, "precision": "float32"}
THINGS = ("desk", "sofa", "shelf", "bed")
TOKENIZER = train_tokenizer(
    [f"You arrive at {each} 12. See {each}" for each in THINGS] * 30, 400, 10
)


def test_a_mistake_is_context_and_the_expert_finds_the_way_back():
    env = make_env(LINE)
    demos = [play_demo(env, seed, 10, mistakes=0.3) for seed in range(80)]
    assert demos[3] == play_demo(env, 3, 10, mistakes=0.3)
    for demo in demos:
        replies = demo["messages"][2::2]
        wrong = [turn for turn, reply in enumerate(replies) if reply.get("loss") is False]
        assert wrong == [mistake["turn"] for mistake in demo["mistakes"]]
        assert all(replies[each["turn"]]["content"] != each["expert"] for each in demo["mistakes"])
    assert sum(demo["success"] and bool(demo["mistakes"]) for demo in demos) >= 5


def test_an_episode_with_a_mistake_ends_with_a_report_and_advice_is_followed():
    source = Demonstrations(env=LINE, episodes=30, mistakes=0.3)
    chats = play_chats(source, 0.5, np.random.default_rng(0))
    flawed = [chat for chat in chats if any(message.get("loss") is False for message in chat)]
    assert flawed
    assert {chat[-1]["content"] for chat in flawed} <= {
        "wrong:\n+\nbetter:\n-",
        "wrong:\n-\nbetter:\n+",
    }
    advised = [
        (message["content"][-1], chat[index + 1]["content"])
        for chat in chats
        for index, message in enumerate(chat)
        if "Advice:" in message["content"]
    ]
    assert advised
    assert all(advice == reply for advice, reply in advised)


def test_a_fixed_phrase_is_one_token_and_things_and_digits_keep_their_own():
    pieces = [TOKENIZER.decode([token]) for token in TOKENIZER.encode("You arrive at sofa 12.").ids]
    assert pieces == ["You arrive at", " sofa", " 1", "2", "."]


def test_a_listed_phrase_that_ends_in_a_space_gives_a_word_one_token_everywhere():
    tokenizer = train_tokenizer(["color: sofa", "click[sofa]"] * 30, 300, ["color: "])
    assert tokenizer.encode("color: sofa").tokens == ["color: ", "sofa"]
    assert "sofa" in tokenizer.encode("click[sofa]").tokens


def test_a_teacher_plays_in_place_of_the_expert_and_omitted_text_is_cut(tmp_path):
    (tmp_path / "up.py").write_text("def up(observation, info):\n    return '+'\n")
    source = Demonstrations(
        env=LINE, episodes=9, mistakes=0, teacher=f"{tmp_path}/up.py:up", omit=[r"\d"]
    )
    messages = [m for chat in play_chats(source, 0, np.random.default_rng(0)) for m in chat]
    assert {m["content"] for m in messages if m["role"] == "assistant"} == {"+"}
    seen = "".join(m["content"] for m in messages if m["role"] == "user")
    assert seen
    assert not any(map(str.isdigit, seen))
    with pytest.raises(ConfigError, match="a teacher is a function"):
        play_chats(Demonstrations(env=LINE, teacher="first"), 0, np.random.default_rng(0))


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"demonstrations": [{"env": LINE, "omit": ["("]}]}, "no regular expression"),
        ({"induction": True, "layers": 1}, "two or more layers"),
        ({"phrases": ["é"]}, "phrases"),
    ],
)
def test_a_recipe_that_cannot_work_is_refused(values, words):
    with pytest.raises((ConfigError, ValueError), match=words):
        Recipe(**values)


def test_an_induction_circuit_predicts_repeated_tokens_before_any_training():
    torch.manual_seed(0)
    network = LlamaForCausalLM(_fit.make_config(TOKENIZER, Recipe(layers=2, induction=True)))
    ids = torch.stack([torch.randperm(250)[:20] for _ in range(8)]).repeat(1, 2)

    def mean_rank():
        logits = network(ids).logits[:, 20:-1]
        return (logits > logits.gather(-1, ids[:, 21:, None])).float().mean().item()

    assert mean_rank() > 0.4
    add_induction_circuit(network)
    assert mean_rank() < 0.3


def test_the_bundled_shop_model_is_small_and_has_the_recipe_that_pz_ships():
    folder = model_folder("mini-shop")
    shipped = tomllib.loads(Path(_fit.__file__).with_name("mini-shop.toml").read_text())
    assert Recipe(**json.loads((folder / "recipe.json").read_text())) == Recipe(**shipped)
    assert sum(path.stat().st_size for path in folder.iterdir()) < 8e6


@given(st.text())
def test_any_text_decodes_to_itself(text):
    assert TOKENIZER.decode(TOKENIZER.encode(text).ids, skip_special_tokens=False) == text


def test_a_model_from_random_weights_learns_a_file_and_an_environments_commands(
    tmp_path, seed, expect
):
    file = tmp_path / "chats.jsonl"
    rows = [{"prompt": thing, "completion": thing[0]} for thing in THINGS] * 50
    file.write_text("\n".join(map(json.dumps, rows)))
    source = Demonstrations(env=LINE, episodes=60, mistakes=0.0)
    recipe = Recipe(
        demonstrations=[source], data=[str(file)], epochs=12, batch_tokens=128, seed=seed, **SMALL
    )
    said = []
    make_model(recipe, tmp_path / "model", said.append)
    assert said[-1] == "the model is usable"
    model = load_model(str(tmp_path / "model"))
    prompts = [model.render([{"role": "user", "content": thing}]) for thing in THINGS]
    replies = model.generate([GenerateRequest(prompt, 4, 0, 0.0) for prompt in prompts])
    right = [reply.text == thing[0] for reply, thing in zip(replies, THINGS, strict=True)]
    expect(sum(right), ">=", len(THINGS))
    agent = ZeroShot(model, temperature=0.0, max_new_tokens=4)
    specs = [EpisodeSpec(str(number), LINE, 1000 + number) for number in range(8)]
    played = run_episodes(agent, specs, make_env=make_env, seed=0, limits=Limits(turns=3))
    assert {step.action for episode in played for step in episode.steps} in (
        {"+"},
        {"-"},
        {"+", "-"},
    )


def test_ctrl_c_leaves_a_model_that_loads_beside_the_folder(tmp_path, monkeypatch):
    def interrupt(*arguments):
        raise KeyboardInterrupt

    monkeypatch.setattr(_fit, "_train", interrupt)
    file = tmp_path / "chats.jsonl"
    file.write_text("\n".join(json.dumps({"prompt": x, "completion": "ok"}) for x in THINGS))
    recipe, said = Recipe(data=[str(file)], **SMALL), []
    for keeps in (True, True, False):
        with pytest.raises(KeyboardInterrupt):
            make_model(recipe, tmp_path / "m", said.append, keeps_unfinished=keeps)
    kept = sorted(path for path in tmp_path.iterdir() if path.is_dir())
    assert [path.name for path in kept] == ["m-interrupted-1", "m-interrupted-2"]
    assert str(kept[1]) in "".join(said)
    assert load_model(str(kept[0])).decode([5])


def test_a_file_of_chats_gives_the_same_model_twice_and_no_folder_is_overwritten(tmp_path):
    file = tmp_path / "chats.jsonl"
    file.write_text(
        "\n".join(json.dumps({"prompt": thing, "completion": "ok"}) for thing in THINGS)
    )
    recipe = Recipe(data=[str(file)], **SMALL)
    for name in "ab":
        make_model(recipe, tmp_path / name, lambda line: None)
    first, second = ((tmp_path / name / "model.safetensors").read_bytes() for name in "ab")
    assert first == second
    with pytest.raises(ConfigError, match="already holds"):
        make_model(recipe, tmp_path / "a", lambda line: None)
    with pytest.raises(ConfigError, match="nothing to learn from"):
        make_model(Recipe(), tmp_path / "c", lambda line: None)


@pytest.mark.parametrize("has_instructions", [False, True])
def test_bfloat16_is_used_only_on_a_cpu_that_has_it(tmp_path, monkeypatch, has_instructions):
    monkeypatch.setattr("pz_agents.models._cpu._has_bfloat16", lambda: has_instructions)
    used, loss = set(), _fit._loss
    monkeypatch.setattr(
        _fit, "_loss", lambda *given: used.add(torch.is_autocast_enabled("cpu")) or loss(*given)
    )
    chat = [{"role": "user", "content": "ping"}, {"role": "assistant", "content": "pong"}]
    recipe = Recipe(**SMALL | {"precision": "bfloat16", "epochs": 1})
    _fit.fit_model([chat], recipe, tmp_path, lambda _: None)
    assert used == {has_instructions}


def test_muon_in_float32_takes_the_steps_of_torch():
    torch.manual_seed(0)
    gradients = torch.randn(3, 12, 8)
    results = []
    for kind in (torch.optim.Muon, Float32Muon):
        weight = torch.nn.Parameter(torch.ones(12, 8))
        optimizer = kind([weight], 0.1, adjust_lr_fn="match_rms_adamw")
        for weight.grad in gradients:
            optimizer.step()
        results.append(weight.detach() - 1)
    assert (results[0] - results[1]).norm() < 0.03 * results[0].norm()


def test_held_out_rows_are_not_learned_and_an_untrained_model_is_called_unusable(tmp_path):
    file = tmp_path / "codes.csv"
    file.write_text("question,answer\n" + "".join(f"Code {n}?,{n % 7}\n" for n in range(60)))
    source = Demonstrations(env=LINE, episodes=4, max_turns=2)
    settings = {"epochs": 1, "learning_rate": 1e-9, "trial_episodes": 2, **SMALL}
    said, folder = [], tmp_path / "model"
    make_model(Recipe(data=[str(file)], demonstrations=[source], **settings), folder, said.append)
    assert said[-1].startswith(f"the model is not usable: its replies in {LINE} do not end")
    for split, is_trained in (("train", True), ("test", False)):
        env = Questions(str(file), split=split)
        keys = [task_key(QUESTIONS_ENV, "", env.reset(seed=seed)[0]) for seed in env.task_range]
        assert {key in read_trained(folder) for key in keys} == {is_trained}
    observation, info = make_env(LINE, purpose="train").reset(seed=0)
    assert task_key(LINE, info["task_id"], observation) in read_trained(folder)
    record = read_play_record(folder)
    assert (record.template, record.instruction, record.in_env(LINE).max_turns) == ("brief", "", 2)


def test_chats_that_are_cut_at_the_context_are_counted_and_refused_if_all_are(tmp_path):
    short, long = (
        [{"role": "user", "content": text}, {"role": "assistant", "content": "ok"}]
        for text in ("ping", " ".join(map(str, range(99))))
    )
    said, recipe = [], Recipe(**SMALL, context=64, epochs=1)
    _fit.fit_model([short, long, long], recipe, tmp_path, said.append)
    assert "2 of 3 chats are longer than the context of 64 tokens" in said[0]
    with pytest.raises(DataError, match="1 of them keep no whole reply"):
        _fit.fit_model([long], recipe, tmp_path, said.append)
