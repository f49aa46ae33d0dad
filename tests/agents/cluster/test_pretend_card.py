"""Whole runs on a pretended CUDA card, which refuses what a real one would refuse.

The layouts also run on a real card: ``make test-gpu``.
"""

import json
import subprocess
import sys

import pytest

from pz_agents.commands.doctor import GPU_PARTS
from pz_agents.models import tiny_folder
from pz_envs.process import Worker

pytest.importorskip("trl", reason="needs pz-agents[train]")

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def sets(values):
    return [word for value in values.split() for word in ("--set", value)]


def language(values="", algorithm="grpo"):
    usual = "max_turns=1 max_new_tokens=3 eval_episodes=1 warmup_updates=0 "
    usual += "reward_function=pz_agents.llm_rl.gpu_check:alternate "
    return [
        "--preset",
        "none,debug",
        "--model",
        "MICRO",
        "--algorithm",
        algorithm,
        *sets(usual + values),
    ]


def world_model(algorithm, preset, values=""):
    presets = ["--preset", preset] if preset else []
    return ["--algorithm", algorithm, *presets, *sets(f"max_turns=3 {values}")]


KL = "options.beta=0.01"
ENGINE = "engines=1 colocate_all=true"
SMALL = (
    "slots=2 network.embed=32 network.heads=2 network.layers=1 network.buckets=256 "
    "learner.batch_windows=4 search.simulations=2 save_every=1 eval_episodes=1 eval_every=1 "
    "verdict_episodes=0"
)
AUTO = "learner.precision=auto language_learner.precision=auto"
PAPER = f"{AUTO} {ENGINE} text_encoder='' phase=sequential language.max_new_tokens=3"
ORZ = f"precision=auto {ENGINE} groups_per_step=2 max_new_tokens=3 sft_weight=0.5"
IMPROVING = f"{SMALL} variant=improve episodes_per_step=2 reader=hidden max_updates=2"
TAUGHT = (
    "model=mini warm_start.steps=0 teaching.steps=2 teaching.trial=false episodes_per_step=8 "
    "teaching.tokens_per_step=200 verdict_episodes=2"
)

LAYOUTS = {
    "grpo": language(KL),
    "lora": language(f"{KL} lora_rank=4 policy_update_steps=2"),
    "ppo": language("kl_reward=0.1 correction=token_truncate", "ppo"),
    "ranks": language(f"{ENGINE} {KL} learner_ranks=0"),
    "ranks parked": language(f"{ENGINE} {KL} offload=true"),
    "ranks offloaded": language("offload=true"),
    "trl": language(f"backend=trl {KL}"),
    "trl fsdp": language(f"backend=trl {ENGINE} {KL} trl.fsdp=true"),
    "unizero": world_model("unizero", "", f"{SMALL} variant=plain episodes_per_step=2"),
    "priorzero paper": world_model("priorzero", "paper,debug", PAPER),
    "priorzero recommended": world_model("priorzero", "recommended", IMPROVING),
    "planner taught": world_model("planner", "", TAUGHT),
}
MORE_LAYOUTS = {
    "planner taught ranks": world_model("planner", "", f"{TAUGHT} {ENGINE} learner_ranks=0"),
    "planner taught lora": world_model(
        "planner", "", f"{TAUGHT} {ENGINE} language_learner.lora_rank=4"
    ),
    "priorzero recommended lora": world_model(
        "priorzero", "recommended,lora", f"{IMPROVING} {ENGINE}"
    ),
    "priorzero recommended ranks": world_model(
        "priorzero", "recommended", f"{IMPROVING} {ENGINE} learner_ranks=0"
    ),
    "priorzero recommended ranks alone": world_model(
        "priorzero", "recommended", f"{IMPROVING} learner_ranks=0 language_learner.kl=0.01"
    ),
    "priorzero-ppo ranks": world_model("priorzero-ppo", "debug", f"{ORZ} learner_ranks=0"),
    "priorzero": world_model("priorzero", "debug", AUTO),
    "priorzero parked": world_model("priorzero", "paper,debug", f"{PAPER} offload=true"),
    **{name: language(algorithm=name) for name in ("opmd", "gigpo")},
    "r3l": language("model=tiny group_size=4", "r3l"),  # its prompts are too long for `micro`
    "gspo": language("iterations=2", "gspo"),
    "sft": language("schedule=constant", "sft"),
    "choose": language("choose=true group_size=7"),  # equal replies cancel in an even group
    "choose whole": language("choose=whole"),
    "engine": language(ENGINE),
    "engine of eight": language("engines=8 learner_ranks=8 colocate_all=true fit_gpus=true"),
    "engine lora": language(f"{ENGINE} lora_rank=4"),
    "ranks lora": language(f"{ENGINE} {KL} learner_ranks=0 lora_rank=4"),
    "ranks lora parked": language(f"{ENGINE} offload=true lora_rank=4"),
    "ranks ppo": language(f"{ENGINE} learner_ranks=0 kl_reward=0.1", "ppo"),
    "ranks ppo parked": language(f"{ENGINE} offload=true kl_reward=0.1", "ppo"),
    "trl lora": language(f"backend=trl {KL} lora_rank=4 choose=true"),
    "trl ddp": language(f"backend=trl {ENGINE} {KL}"),
    "trl fsdp lora": language(f"backend=trl {ENGINE} {KL} trl.fsdp=true lora_rank=4"),
    "frontier": world_model("unizero", "frontier", f"{SMALL} turns_per_step=24"),
    "priorzero lora": world_model("priorzero", "debug,lora", AUTO),
    "priorzero v1": world_model("priorzero", "v1,debug"),
    "priorzero-ppo": world_model("priorzero-ppo", "debug", "precision=auto"),
}


@pytest.fixture(scope="module")
def card():
    with Worker("pretend_card.runs:Runs", {}, timeout_s=800, memory_mb=0, light=False) as worker:
        worker.call("install")
        yield worker


@pytest.fixture
def train(card, micro, tmp_path):
    def run(words, steps=(1, 2), env="pz/NumberLine-v0", **options):
        words = [str(micro) if word == "MICRO" else word for word in words]
        words = ["--env", env, *words]
        return card.call("train", words, str(tmp_path), steps, options)

    return run


def assert_trained(run):
    assert not run["faults"]
    assert not run["failed"], run["output"]
    assert [line["step"] for line in run["metrics"]] == [1, 2]
    assert run["operations"] > 100
    norms = [value for key, value in run["metrics"][-1].items() if key.endswith("grad_norm")]
    assert max(norms) > 0


@pytest.mark.parametrize(
    "name", [*LAYOUTS, *(pytest.param(name, marks=pytest.mark.sweep) for name in MORE_LAYOUTS)]
)
def test_a_layout_trains_saves_and_resumes(train, name):
    run = train((LAYOUTS | MORE_LAYOUTS)[name])
    assert_trained(run)
    assert "they get files" not in run["output"]


@pytest.mark.parametrize(
    "placed", [ENGINE, pytest.param(f"{ENGINE} learner_ranks=0", marks=pytest.mark.sweep)]
)
def test_tutored_model_guides_the_search(train, placed):
    values = f"{TAUGHT} {placed} teaching.guided_steps=1 teaching.hindsight_episodes=20 max_turns=8"
    words = world_model("planner", "", values)
    run = train(words, steps=[3], env="lamps:DarkLamps")
    assert not run["faults"]
    assert not run["failed"], run["output"]
    _, teaching, guided = run["metrics"]
    assert teaching["teaching/has_tutor"] == guided["teaching/guides"] == 1
    assert teaching["train/llm_grad_norm"] > 0


@pytest.mark.gpu
@pytest.mark.parametrize("name", [*LAYOUTS, *MORE_LAYOUTS])
def test_a_layout_trains_saves_and_resumes_on_a_real_card(name, micro, tmp_path):
    words = [str(micro) if word == "MICRO" else word for word in (LAYOUTS | MORE_LAYOUTS)[name]]
    command = [sys.executable, "-m", "pz_agents.cli", "train", "--env", "pz/NumberLine-v0", *words]
    for steps in ("1", "2"):
        more = ["--steps", steps, "--out", str(tmp_path)]
        done = subprocess.run([*command, *more], capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
    lines = [*map(json.loads, (tmp_path / "metrics.jsonl").read_text().splitlines())]
    assert [line["step"] for line in lines] == [1, 2]
    assert max(value for key, value in lines[-1].items() if key.endswith("grad_norm")) > 0


@pytest.mark.parametrize(
    ("mistake", "layout", "fault"),
    [
        ("mask on the host", "grpo", "two devices"),
        ("zeros without a device", "grpo", "two devices"),
        ("old log-probs on the host", "grpo", "indices on the card"),
        ("numpy without cpu", "grpo", "numpy()"),
        ("host tensor for NCCL", "ranks offloaded", "NCCL"),
        ("optimizer left behind", "ranks parked", "two devices"),
    ],
)
def test_a_device_mistake_fails_a_layout(train, mistake, layout, fault):
    run = train(LAYOUTS[layout], [2], mistake=mistake)
    assert run["failed"]
    assert fault in run["faults"][0]


def test_a_card_without_bfloat16_trains_in_float32(train):
    assert_trained(train(language(), [2], major=7))


def test_policy_and_critic_read_a_shared_prompt_once_on_the_card(card):
    assert card.call("share_prompts") == [[1, 1], []]


def test_passes_follow_tokens_not_states(card):
    passes, gaps, faults = card.call("count_passes", [[4, 100], [64, 100], [64, 200]])
    # Each turn is read twice, and the second time its prompts are cached.
    assert (passes, faults) == ([2, 2, 2, 2, 3, 2], [])
    assert max(gaps) < 1e-4


@pytest.mark.parametrize("name", ["ppo", "unizero", "priorzero recommended"])
def test_small_networks_stay_on_the_cpu(train, name):
    run = train(LAYOUTS[name], by_size=True)
    assert not run["failed"], run["output"]
    assert (run["operations"], run["faults"]) == (0, [])


@pytest.mark.parametrize(
    "words",
    [language(ENGINE), LAYOUTS["priorzero paper"], [*LAYOUTS["unizero"], *sets("device=cuda")]],
    ids=["engine", "small world model beside an engine", "device"],
)
def test_small_networks_take_the_card_when_asked(train, words):
    assert_trained(train(words, by_size=True))


@pytest.fixture(scope="module")
def text_encoder(tmp_path_factory):
    from transformers import AutoTokenizer, BertConfig, BertModel

    folder, tokenizer = (
        tmp_path_factory.mktemp("bert"),
        AutoTokenizer.from_pretrained(tiny_folder()),
    )
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_attention_heads": 2}
    BertModel(BertConfig(vocab_size=len(tokenizer), num_hidden_layers=1, **sizes)).save_pretrained(
        folder
    )
    tokenizer.save_pretrained(folder)
    return str(folder)


PRIOR = "language.model=tiny language.kind=transcript language.history=1 warm_start=none"
TREE = "variant=improve improve.tree_share=1"
LOOPS = {
    "unizero": ("unizero", "none", "variant=plain"),
    "unizero with an encoder": ("unizero", "none", "variant=plain text_encoder=BERT"),
    "heads on sentences": (
        "priorzero",
        "none",
        f"{PRIOR} {TREE} reader=sentences text_encoder=BERT",
    ),
    "priorzero": ("priorzero", "none", f"{PRIOR} variant=plain text_encoder=BERT"),
    "hidden states": ("priorzero", "none", f"{PRIOR} {TREE} reader=hidden text_encoder=''"),
}


@pytest.mark.parametrize("name", LOOPS)
def test_passes_and_transfers_do_not_grow_with_the_episodes(card, name, text_encoder, tmp_path):
    algorithm, preset, values = LOOPS[name]
    values = f"{SMALL} {values} eval_episodes=0 max_updates=1".replace("BERT", text_encoder)
    counts = []
    for episodes in (2, 16):
        more = f"slots={episodes} episodes_per_step={episodes}"
        words = ["--env", "road:Road", *world_model(algorithm, preset, f"{values} {more}")]
        run, counted = card.call("count_collection", words, str(tmp_path / str(episodes)))
        assert not run["failed"], run["output"]
        assert counted.pop("episodes") == episodes
        counts.append(counted)
    few, many = counts
    assert many == few
    assert min(few["run_blocks"], few["transfers"]) > 0
    assert (few["forward"] > 0) == ("BERT" in LOOPS[name][2])
    assert (few["run_body"] > 0) == (algorithm == "priorzero")


def test_a_text_has_the_same_vector_in_a_batch(card, text_encoder):
    texts = ["go", "open the small mailbox", "go", "take all"]
    assert max(card.call("encode_texts", text_encoder, texts)) < 1e-5


def test_states_are_read_once_and_on_the_card(card, tmp_path):
    layout = MORE_LAYOUTS["priorzero recommended ranks"]
    words = ["--env", "pz/NumberLine-v0", *layout]
    run, places, scored_by_engines = card.call("train_and_place_readers", words, str(tmp_path))
    assert not run["failed"], run["output"]
    assert (places, scored_by_engines) == (["card"], 0)


def test_held_out_loss_is_computed_on_the_card(card, micro, tmp_path):
    rows = ({"question": f"{n} + 1", "answer": str(n + 1)} for n in range(40))
    (tmp_path / "sums.jsonl").write_text("\n".join(map(json.dumps, rows)))
    words = ["--algorithm", "sft", "--preset", "debug", "--model", str(micro)]
    words += ["--data", str(tmp_path / "sums.jsonl")]
    words += sets(f"{ENGINE} learner_ranks=0 max_new_tokens=3 learning_rate=0.01 warmup_updates=0")
    run, places = card.call("train_and_place_scorers", words, str(tmp_path / "run"))
    assert_trained(run)
    assert places == ["card"]
    assert run["metrics"][1]["eval_loss"] < run["metrics"][0]["eval_loss"]


def test_offloaded_state_is_on_the_card_from_a_steps_first_update_to_its_last(card):
    assert card.call("park", 7) == [[["card"], ["host"]] * 2, []]


@pytest.mark.parametrize(
    ("values", "calls"),
    [("", ["sleep 2", "reload_weights"]), ("lora_rank=4", ["sleep 1", "add_lora"])],
)
def test_an_engine_forgets_its_weights_in_its_sleep_if_whole_ones_follow(train, values, calls):
    run = train(language(f"{ENGINE} {values}"), [2], vllm={})
    assert_trained(run)
    assert run["engines"][0]["calls"] == calls * 3
    assert run["engines"][0]["options"]["enable_extensible_kv_cache"] is False


@pytest.mark.sweep
def test_priorzeros_engine_sleeps_while_the_language_model_learns(train):
    # The stand-in for vLLM cannot score, and the prior of `v1` only samples.
    run = train(
        world_model("priorzero", "v1,debug", f"{ENGINE} language.max_new_tokens=3"), [2], vllm={}
    )
    assert_trained(run)
    assert run["engines"][0]["calls"] == ["sleep 2", "reload_weights"] * 3


def test_an_engine_whose_step_fails_is_replaced_and_no_episode_is_lost(train):
    run = train(language(ENGINE), [2], vllm={"failing_engines": 1})
    assert_trained(run)
    assert len(run["engines"]) == 2
    assert "illegal memory access was encountered; it is replaced" in run["output"]
    assert [line["rows"] for line in run["metrics"]] == [4, 4]


@pytest.mark.parametrize("vllm", [{"starts": False}, {"failing_engines": 99}])
def test_an_engine_that_pz_added_gives_way_to_transformers(train, vllm):
    run = train(language(), [2], vllm=vllm)
    assert_trained(run)
    assert "so pz's sampler plays" in run["output"]


@pytest.mark.sweep
def test_priorzero_ppo_goes_on_without_an_engine_that_pz_added(train):
    run = train(MORE_LAYOUTS["priorzero-ppo"], [2], vllm={"starts": False})
    assert_trained(run)
    assert "so pz's sampler plays" in run["output"]


def test_a_required_engine_that_does_not_start_ends_the_run(train):
    run = train(language(f"{ENGINE} vllm_required=true"), [2], vllm={"starts": False})
    assert run["failed"]
    assert "python3-dev" in run["output"]
    assert "so pz's sampler plays" not in run["output"]


def test_a_full_card_at_wake_up_names_the_engines_share(train):
    run = train(language(f"{ENGINE} vllm_required=true"), [2], mistake="full card")
    assert run["failed"]
    assert "Lower `engine_memory`" in run["output"]
    assert "gets files" not in run["output"]
    assert "By the plan a learner needs" not in run["output"]


def test_priorzero_stops_when_its_engine_keeps_old_weights(train):
    fast = sets("language_learner.learning_rate=0.05 language_learner.warmup_updates=0")
    run = train([*LAYOUTS["priorzero paper"], *fast], [2], mistake="weights ignored")
    assert run["failed"]
    assert "does not sample with them" in run["output"]


def test_a_language_model_on_the_card_switches_cudnns_attention_off(card):
    assert card.call("uses_cudnn_attention") is False


def test_matrices_are_shared_in_the_engines_type(card):
    assert [*map(tuple, card.call("shared_types"))] == [(1, "float32"), (2, "bfloat16")]


# Ray counts no pretended card, and TRL does not take the stand-in for vLLM.
@pytest.mark.parametrize("part", [p for p in GPU_PARTS if p not in ("actors", "trl-backend")])
def test_a_part_of_the_doctor_runs_on_the_card(card, part):
    [(state, text)], faults = card.call("examine", [part], [])
    assert (state, faults) == ("ok", []), text
    assert "on pretend" in text


def test_a_trl_script_trains_on_a_card_that_trl_does_not_pad_for(card):
    [(state, text)], _ = card.call("examine", ["trl-script"], [], 8)
    assert state == "ok", text


@pytest.mark.parametrize(
    ("mistakes", "part", "named"),
    [
        (["defaults of the CPU"], "trl-script", "dataloader_pin_memory"),
        (["weights ignored"], "weights", "does not sample with them"),
        (["weights ignored", "engines unchecked"], "priorzero", "did not check that its engine"),
        (["full card"], "weights", "engine_memory"),
    ],
)
def test_the_doctor_names_a_fault_and_goes_on(card, mistakes, part, named):
    [(state, text), (later, _)], _ = card.call("examine", [part, "machine"], mistakes)
    assert (state, later) == ("broken", "ok")
    assert text.startswith(f"{part}: ")
    assert named in text
