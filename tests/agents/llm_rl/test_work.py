"""`plan` prints the work of a run, and a time only from measured rates."""

from dataclasses import replace

import pytest
from typer.testing import CliRunner

from pz_agents.cli import app
from pz_agents.learner.memory import Machine, plan_memory
from pz_agents.llm_rl import trainer, work
from pz_agents.llm_rl.modes import train_both
from pz_agents.llm_rl.rates import Rates, find_rates, record_rates
from pz_agents.llm_rl.work import Range, Work, count_distinct, estimate_seconds, estimate_work
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of
from pz_envs.errors import ConfigError

QWEN, PARAMETERS = "Qwen/Qwen2.5-1.5B-Instruct", 1_543_714_304
ON_A_CARD = f"--gpus 1x80 --algorithm grpo --model {QWEN} --env pz/Countdown-v0"
CARD = Rates(
    card="Card A",
    gpu_bytes=79 * 2**30,
    parameters=PARAMETERS,
    sampler="pz",
    source="doctor",
    replies=96,
    sampling=1000.0,
    learning=3000.0,
)


@pytest.fixture
def cache(tmp_path, monkeypatch):
    monkeypatch.setenv("PZ_CACHE", str(tmp_path))
    return tmp_path


def print_plan(words):
    return CliRunner().invoke(app, ["plan", *words.split()], catch_exceptions=False).stdout


def read_range(text, name):
    (line,) = [line for line in text.splitlines() if line.startswith(name)]
    low, _, high = line.replace(",", "").split()[1:4]
    return float(low), float(high)


def train_and_count(settings, folder, monkeypatch):
    """Return the tokens that a real run samples and learns from."""
    learned, update = [], trainer.update_policy

    def count_rows(updater, step, rows):
        for key in {row.trajectory_id for row in rows}:
            own = [row for row in rows if row.trajectory_id == key]
            learned.append(count_distinct(row.ids for row in own))
            for row in own:
                for position, choices in row.choices:
                    chosen = next(c for c in choices if c == tuple(row.ids[position:][: len(c)]))
                    learned.append(count_distinct(choices) - len(chosen))
        return update(updater, step, rows)

    monkeypatch.setattr(trainer, "update_policy", count_rows)
    train_both(settings, folder)
    steps = read_metrics(folder / "metrics.jsonl")
    return sum(step.get("sampled_tokens", 0) for step in steps), sum(learned)


@pytest.mark.slow
@pytest.mark.parametrize(
    "given",
    [
        {"env": "pz/Countdown-v0", "model": "mini-countdown"},
        {"env": "pz/NumberLine-v0", "model": "tiny"},
        {"env": "pz/Sokoban-v0", "model": "mini", "choose": "whole", "max_turns": 8},
    ],
    ids=lambda given: given["model"],
)
def test_tokens_of_a_real_run_lie_within_the_range(given, tmp_path, monkeypatch):
    sizes = {"steps": 3, "groups_per_step": 4, "group_size": 8, "verdict_episodes": 0}
    settings = settings_of({"algorithm": "grpo", "eval_episodes": 0, **sizes, **given})
    estimate = estimate_work(plan_memory(settings, Machine()))
    assert (estimate.episodes, estimate.notes) == (96, ())
    counted = train_and_count(settings, tmp_path, monkeypatch)
    for tokens, ends in zip(counted, (estimate.sampled, estimate.learned), strict=True):
        assert ends.low <= tokens <= ends.high <= 8 * ends.low


def test_count_distinct_counts_shared_beginnings_once():
    assert count_distinct([(1, 2, 3), (256, 2), (1, 2), (1, 2, 4, 5), (1, 2, 3)]) == 7


def test_plan_without_rates_prints_the_work_and_no_time(cache):
    text = print_plan(f"{ON_A_CARD} --usd-per-hour 2")
    assert "71,040, in 740 steps of 12 x 8" in text
    assert "12.5% of the 568,320" in text
    assert "tokens sampled" in text
    assert "No time" in text
    assert "hours" not in text
    assert "dollars" not in text


@pytest.mark.parametrize(("engines", "name"), [(0, "pz's own, on the GPU"), (1, "vLLM, in 1")])
def test_plan_names_the_sampler(engines, name):
    assert f"Sampler: {name}" in print_plan(f"{ON_A_CARD} --set engines={engines}")


def test_plan_prints_hours_and_dollars_for_measured_cards_of_that_memory(cache):
    record_rates(CARD)
    record_rates(CARD.model_copy(update={"card": "Card B", "gpu_bytes": 24 * 2**30}))
    text = print_plan(f"{ON_A_CARD} --usd-per-hour 2")
    hours, dollars = read_range(text, "hours"), read_range(text, "dollars")
    assert 0 < hours[0] < hours[1]
    assert dollars == pytest.approx([2 * end for end in hours], rel=0.01)
    assert "1 x Card A" in text
    assert "Card B" not in text
    assert "0.5 on 1 x Card A" in print_plan(f"{ON_A_CARD} --minutes 30")


def test_seconds_follow_from_tokens_and_rates():
    given = {"algorithm": "grpo", "env": "pz/Countdown-v0", "model": QWEN, "preset_gpus": "1x80"}
    plan = plan_memory(settings_of(given), Machine.parse("1x80"))
    tokens = Work(96, 1, 1, Range(1000, 8000), Range(9000, 18_000), Range(3000, 6000), ())
    assert estimate_seconds(tokens, plan, [CARD]) == pytest.approx((1 + 1 + 1, 8 + 2 + 2))
    half = CARD.model_copy(update={"parameters": PARAMETERS // 2})
    assert estimate_seconds(tokens, plan, [half]) == pytest.approx((1 + 4, 24))
    assert estimate_seconds(tokens, replace(plan, gpus=2), [CARD]) == pytest.approx((1.5, 10))


def test_rates_are_of_the_nearest_size_and_the_runs_sampler(cache):
    engine = CARD.model_copy(update={"sampler": "vLLM"})
    small = CARD.model_copy(update={"parameters": PARAMETERS // 3})
    for rates in CARD.model_copy(update={"sampling": 1.0}), CARD, engine, small:
        record_rates(rates)
    assert find_rates(80 * 2**30, PARAMETERS, "pz") == {"Card A": [CARD]}
    assert find_rates(80 * 2**30, PARAMETERS, "vLLM") == {"Card A": [engine]}
    assert find_rates(80 * 2**30, PARAMETERS // 4, "vLLM") == {"Card A": [small]}
    assert find_rates(80 * 2**30, 100 * PARAMETERS, "pz") == find_rates(0, PARAMETERS, "pz") == {}


def test_damaged_rates_are_named_and_left_out(cache, caplog):
    record_rates(CARD)
    (path,) = (cache / "rates").iterdir()
    path.write_text(path.read_text().replace("1000.0", "0"))
    assert find_rates(CARD.gpu_bytes, PARAMETERS, "pz") == {}
    assert str(path) in caplog.text


@pytest.mark.parametrize("price", ["0", "-1", "nan", "inf"])
def test_plan_refuses_a_price_that_is_not_positive(price):
    with pytest.raises(ConfigError, match="--usd-per-hour"):
        print_plan(f"{ON_A_CARD} --usd-per-hour {price}")


def test_plan_says_what_it_assumes_without_the_games_data(monkeypatch):
    monkeypatch.setattr(work, "missing_for", lambda *_: "The data is missing")
    text = print_plan(ON_A_CARD)
    assert "Assumed: 662 tokens in the first turn" in text
    assert "The data is missing" in text


def test_plan_says_what_it_assumes_without_the_tokenizer():
    text = print_plan(ON_A_CARD.replace(QWEN, "nobody/qwen2.5-1.5b"))
    assert "4 characters count as a token" in text


def test_imitation_samples_nothing():
    text = print_plan("--algorithm sft --env pz/NumberLine-v0 --model mini")
    assert "tokens learned from" in text
    assert "tokens sampled" not in text


@pytest.mark.slow
def test_doctor_records_the_rates_that_plan_reads(cache):
    from pz_agents.llm_rl.gpu_check import measure_speed

    (cache / "speed").mkdir()
    assert "tokens a second" in measure_speed(cache / "speed")
    text = print_plan(f"--algorithm grpo --env pz/NumberLine-v0 --model {cache / 'model'}")
    assert "at the rates of doctor" in text
