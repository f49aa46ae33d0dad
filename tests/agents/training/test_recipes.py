"""On GPUs, the default follows the published recipes and fits the cards."""

import itertools
import json

import pytest
from stored_samples import store_config, store_run
from typer.testing import CliRunner

from pz_agents.cli import app
from pz_agents.commands.train_options import parse_assignments
from pz_agents.config.origins import flatten_settings
from pz_agents.errors import EngineStartError
from pz_agents.learner.memory import Machine, check_plan, plan_memory, plan_text
from pz_agents.llm_rl.layout import fit_layout, survive_engines
from pz_agents.priorzero.schedule import plan_updates
from pz_agents.settings import resolve
from pz_agents.training.resuming import compare_values, keep_stored_values
from pz_bench.cli import app as bench
from pz_envs.errors import ConfigError

ZORK, SCIENCE, MATH = "pz/Zork1-v0", "pz/ScienceWorld-v0", "pz/DAPOMath-v0"
HOUSE, COUNTDOWN, LINE = "pz/ALFWorld-v0", "pz/Countdown-v0", "pz/NumberLine-v0"
GAMES = {
    ZORK: "jericho",
    HOUSE: "r3l-alfworld",
    "pz/WebShop-v0": "r3l-webshop",
    SCIENCE: "r3l-scienceworld",
    COUNTDOWN: "r3l-countdown",
    MATH: "r3l-math",
}
RL = ("grpo", "opmd", "raft", "r3l")
SIZES = ("0.5B", "1.5B", "7B")

BUDGET = ("steps", "groups_per_step")
DEPARTURES = {"verdict_episodes", "options.fill_groups", "options.retry_losses"}
OUTSIDE_THE_STUDY = {"template", "warmup_updates", "env_kwargs.admissible_mode", *BUDGET}
OUTSIDE_THE_STUDY |= {"return_to_states", "env_kwargs.fixed_seed"}


def qwen(size):
    return f"Qwen/Qwen2.5-{size}-Instruct"


def build(algorithm, env=HOUSE, size="7B", gpus="8x80", folder=None, **given):
    values = {"algorithm": algorithm, "env": env, "preset": "recommended", "preset_gpus": gpus}
    settings = resolve(values | {"model": qwen(size)} | given, "test")
    return keep_stored_values(settings, folder, "auto") if folder else settings


def plan(settings):
    machine = Machine.parse(settings.preset_gpus)
    return plan_memory(fit_layout(settings, machine), machine)


def differences(first, second):
    names = {".".join(c.path) for c in compare_values(first.resolved(), second.resolved())}
    return names - {"preset", "preset_gpus"}


@pytest.mark.parametrize("env", GAMES)
@pytest.mark.parametrize("method", ["priorzero", "priorzero-ppo", *RL])
def test_run_fits_or_gets_a_command_that_fits(method, env):
    for size, gpus in itertools.product(SIZES, ("1x24", "8x80")):
        planned = plan(build(method, env, size, gpus))
        if (method, size, gpus) == ("priorzero-ppo", "7B", "1x24"):  # its critic is a second model
            with pytest.raises(ConfigError, match="nearest settings that fit") as refusal:
                check_plan(planned)
            change = parse_assignments(str(refusal.value).split(" --set ")[1:], {})
            planned = plan(build(method, env, size, gpus, **change))
        assert (planned.problems, planned.fits_playing) == ((), True)
        assert planned.gpus == planned.machine.gpus


@pytest.mark.parametrize("env", GAMES)
@pytest.mark.parametrize("method", [*RL, "opmd-reweight"])
def test_eight_cards_get_the_study(method, env):
    for size, nearest in zip(SIZES, ("1.5b", "1.5b", "7b"), strict=True):
        presets = f"r3l-study,{GAMES[env]},qwen2.5-{nearest},8x80gb-{nearest}"
        changed = differences(build(method, env, size, preset=presets), build(method, env, size))
        changed = {name for name in changed if not name.startswith("env_kwargs.")}
        changed -= {"max_turns"} if env in (COUNTDOWN, MATH) else set()  # one for each try
        changed -= {"template"} if env == SCIENCE else set()  # its lists stay
        assert changed <= DEPARTURES | (OUTSIDE_THE_STUDY if env == ZORK else set())


@pytest.mark.parametrize("env", [ZORK, LINE])
def test_other_games_get_the_budget_of_the_rules(env):
    assert {build("r3l", env).origin_of(name).name for name in BUDGET} == {"run_size"}


def test_why_names_the_recipe_and_each_departure():
    node, card = build("grpo"), build("grpo", gpus="1x24")
    assert node.origin_of("format_penalty").reason == "as in the R3L study"
    assert node.origin_of("engines").name == "placement"
    changed = differences(node, card) - node.free
    assert changed == {"lora_rank", "learning_rate", "groups_per_step"}
    assert "may not fit" in card.origin_of("lora_rank").reason


def list_credited(settings, source):
    """Return the values of which `--why` says no more than that they are as in ``source``."""
    values = dict(flatten_settings(settings.resolved()))
    return {p: v for p, v in values.items() if settings.origin_of(*p).reason == f"as in {source}"}


@pytest.mark.parametrize("gpus", ["1x80", "8x80"])
@pytest.mark.parametrize("env", [HOUSE, COUNTDOWN])
@pytest.mark.parametrize("method", ["grpo", "r3l", "ppo", "dapo"])
def test_why_credits_the_study_only_with_its_values(method, env, gpus):
    study = build(method, env, preset=f"none,r3l-study,{GAMES[env]}").resolved()
    for given in {}, {"smoke_run": True}:
        credited = list_credited(build(method, env, "1.5B", gpus, **given), "the R3L study")
        assert credited
        assert credited.items() <= dict(flatten_settings(study)).items()


@pytest.mark.parametrize("gpus", ["1x80", "8x80"])
def test_why_credits_priorzeros_paper_only_with_its_values(gpus):
    paper = dict(flatten_settings(build("priorzero", ZORK, preset="none,paper").resolved()))
    for env in ZORK, HOUSE:
        credited = list_credited(build("priorzero", env, gpus=gpus), "PriorZero's paper")
        assert credited
        assert credited.items() <= paper.items()


@pytest.mark.parametrize(("method", "groups"), [("grpo", 96), ("priorzero-ppo", 128)])
def test_why_says_that_fewer_cards_take_a_share_of_the_batch(method, groups):
    node, half = build(method), build(method, gpus="4x80")
    assert (node.groups_per_step, half.groups_per_step) == (groups, groups // 2)
    assert node.origin_of("groups_per_step").reason.startswith("as in ")
    assert half.origin_of("groups_per_step").reason.startswith(f"4/8 of the {groups} groups")


def test_why_states_the_episodes_that_one_card_plays():
    assert build("grpo").origin_of("steps").reason == "as in the R3L study"
    reason = build("grpo", gpus="1x80").origin_of("steps").reason
    assert f"{740 * 12 * 8:,} episodes here, not {740 * 96 * 8:,}" in reason


@pytest.mark.parametrize("preset", ["recommended", "gpu-lora", "gpu-16gb", "gpu-8gb"])
@pytest.mark.parametrize("gpus", ["cpu", "1x24", "8x80"])
def test_lora_has_one_rate(preset, gpus):
    assert build("grpo", LINE, gpus=gpus, preset=preset, lora_rank=32).learning_rate == 1e-4


def test_stored_run_keeps_an_earlier_rate_of_lora(tmp_path):
    began = build("grpo", gpus="1x24")
    store_config(tmp_path, began.resolved() | {"learning_rate": 1e-5})
    assert build("grpo", gpus="1x24", folder=tmp_path).learning_rate == 1e-5


@pytest.mark.parametrize("gpus", ["1x24", "1x80", "8x80"])
@pytest.mark.parametrize("method", ["grpo", "priorzero"])
def test_printed_config_has_the_plan_of_its_command(method, gpus, tmp_path):
    def run(words):
        result = CliRunner().invoke(app, words.split())
        assert result.exit_code == 0, result.output
        return result.stdout

    job, file = (
        f"--algorithm {method} --env {COUNTDOWN} --model {qwen('1.5B')}",
        tmp_path / "a.json",
    )
    file.write_text(run(f"train {job} --set preset_gpus={gpus} --print-config"))
    assert run(f"plan --gpus {gpus} --config {file}") == run(f"plan --gpus {gpus} {job}")


def test_adventure_trains_its_prior_as_the_paper_does():
    settings, paper = build("priorzero", ZORK), build("priorzero", ZORK, preset="paper")
    updates = sum(due.language for due in plan_updates(settings))
    assert updates > settings.language_learner.warmup_updates
    assert (settings.prior_settings.reduction, settings.wm_llm_ratio) == (
        "mean",
        paper.wm_llm_ratio,
    )
    assert not build("priorzero", ZORK, gpus="cpu").trains_language


@pytest.mark.parametrize(("gpus", "answer"), [("cpu", 1024), ("1x24", 4096)])
def test_answers_get_more_tokens_than_commands(gpus, answer):
    for env, tokens in {"pz/Math-v0": answer, LINE: 512}.items():
        assert build("grpo", env, gpus=gpus).max_new_tokens == tokens
        assert build("priorzero", env, gpus=gpus).language.max_new_tokens == tokens


@pytest.mark.parametrize("size", SIZES)
def test_teaching_fits_one_card(size):
    assert plan(build("planner", size=size, gpus="1x24")).fits


def test_slots_fit_the_prefix_cache():
    fitted, given = build("priorzero", gpus="1x24"), build("priorzero", gpus="1x24", slots=64)
    assert (fitted.slots, plan(fitted).cached_share) == (16, 1)
    assert "Lower `slots`" in plan_text(plan(given))


def test_plan_counts_the_reader_beside_ranks():
    planned = plan(build("priorzero", MATH))
    assert planned.playing["copies"] == 2 * planned.shape.parameters
    crowded = build("priorzero", MATH, preset="recommended,8x80gb-7b")
    assert not plan_memory(crowded, planned.machine).fits


@pytest.mark.parametrize("typed", [{}, {"engine_memory": 0.7}])
def test_hardware_preset_makes_room_for_the_reader(typed):
    assert plan(build("priorzero", MATH, preset="recommended,8x80gb-7b", **typed)).fits


def test_users_layout_stays_and_idle_cards_are_named():
    settings = build("grpo", size="1.5B", engines=2)
    assert (settings.engines, settings.learner_ranks, settings.colocate_all) == (2, 1, False)
    assert "GPUs 3 to 7 stay idle" in plan_text(plan(settings))


@pytest.mark.parametrize(
    ("method", "given"),
    [
        ("grpo", {"kl_reward": 0.1}),
        ("grpo", {"choose": True}),
        ("grpo", {"trained_layers": 2}),
        ("grpo", {"preset": "recommended,smoke"}),
        ("grpo", {"max_staleness": 1}),
        ("opmd", {"options": {"form": "pairwise"}}),
        ("ppo", {}),
        ("priorzero", {"wm_llm_ratio": 1}),
        ("priorzero", {"language_learner": None}),
        ("priorzero-ppo", {"rl_algorithm": "grpo"}),
    ],
)
def test_recipe_gives_way_to_other_settings(method, given):
    assert plan(build(method, LINE, **given)).fits


def test_resumed_run_keeps_its_values_on_more_cards(tmp_path):
    began = build("grpo", gpus="1x24")
    store_run(tmp_path, began)
    resumed = build("grpo", gpus="4x80", folder=tmp_path)
    assert (resumed.identity(), resumed.learner_ranks) == (began.identity(), 4)


def test_two_commands_share_no_card():
    words = f"train --preset recommended --env {COUNTDOWN} --model {qwen('7B')} --print-config"
    result = CliRunner().invoke(app, f"{words} --set preset_gpus=8x80 --mode explore".split())
    assert not json.loads(result.stdout)["colocate_all"]


def test_plan_chooses_for_the_described_cards():
    words = f"plan --gpus 8x80 --preset recommended --env {COUNTDOWN} --model {qwen('7B')}"
    text = CliRunner().invoke(app, words.split()).stdout
    assert "learner (8 x)" in text


def test_matrix_is_planned_for_the_described_cards(tmp_path):
    words = f"plan -a grpo -e {COUNTDOWN} --model {qwen('7B')} --set train.preset=recommended"
    result = CliRunner().invoke(bench, f"{words} --gpus 4x80 --json --runs {tmp_path}".split())
    assert '"gpus": 4' in result.stdout


def test_wrong_cards_are_refused():
    with pytest.raises(ConfigError, match="COUNTxGIGABYTES"):
        build("grpo", gpus="eight")


def test_float32_gets_no_engines():
    assert build("grpo", size="1.5B", precision="float32").engines == 0


def test_run_survives_the_presets_engines(tmp_path, monkeypatch):
    @survive_engines
    def train(settings, folder, **_):
        if settings.engines:
            raise EngineStartError("no engine")
        return settings

    monkeypatch.setattr(Machine, "here", lambda: Machine.parse("8x80"))
    for typed in {}, {"engines": 8}:
        alone = train(build("grpo", size="1.5B", **typed), tmp_path)
        assert (alone.learner_ranks, alone.workers, alone.colocate_all) == (1, 0, False)
    for given in {"size": "7B"}, {"engines": 2}, {"vllm_required": True}:
        needs_them = build("grpo", **{"size": "1.5B"} | given)
        with pytest.raises(EngineStartError):
            train(needs_them, tmp_path)
