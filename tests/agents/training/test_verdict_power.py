"""The verdict finds real gains, passes few placebos, and says where its sample is too small."""

import numpy as np
import pytest

from pz_agents.experience.trainer import LearnTrainer
from pz_agents.training.run import settings_of, train
from pz_agents.training.verdict import compare
from pz_agents.training.verdict.samples import paired_sign
from tests.support.learning_agents import AGENTS

LINE = "pz/NumberLine-v0"
RUNS = 200


def columns(success):
    values = [int(value) for value in success]
    return {"success": values, "score": values}


def wins(count, of):
    return columns(np.arange(of) < count)


@pytest.fixture(scope="module")
def episodes():
    return settings_of(
        {"env": LINE, "algorithm": "learn", "preset": "recommended"}
    ).verdict_episodes


@pytest.mark.slow
@pytest.mark.parametrize("tasks", [50, 70, 1000])
def test_verdict_finds_gain_from_60_to_90_percent(tasks, episodes):
    """Greedy players repeat themselves in a task, and random play is as good as the start."""
    rng, order, learned = np.random.default_rng(0), np.arange(episodes) % tasks, 0
    for _ in range(RUNS):
        before, after = (columns(rng.random(tasks)[order] < rate) for rate in (0.6, 0.9))
        chance = columns(rng.random(episodes) < 0.6)
        learned += compare("game", before, after, chance, list(map(str, order))).learned
    assert learned / RUNS >= 0.8


@pytest.mark.slow
@pytest.mark.parametrize("tasks", [12, 50])
def test_verdict_passes_few_placebos(tasks, episodes):
    """Each of three measures may show a gain, and there is no random play to beat."""
    rng, order = np.random.default_rng(0), np.arange(episodes) % tasks

    def play():
        score = np.minimum(rng.random(tasks) / 0.4, 1.0)[order]
        returns = score - rng.random(tasks)[order]
        figures = {"score": score.tolist(), "return": returns.tolist(), "clipped": [0] * episodes}
        return columns(score == 1) | figures

    keys = list(map(str, order))
    learned = sum(compare("game", play(), play(), {}, keys).learned for _ in range(RUNS))
    assert learned / RUNS <= 0.06


@pytest.mark.parametrize("tasks", [6, 8, 30])
def test_one_large_gap_hides_no_lead(tasks):
    assert paired_sign([50] + [1] * (tasks - 1), [0] * tasks) == 1
    assert paired_sign([0] * tasks, [50] + [1] * (tasks - 1)) == -1


def test_small_sample_names_enough_episodes():
    small = compare(LINE, wins(11, 16), wins(16, 16), wins(9, 16))
    assert small.headline().startswith("too few episodes to tell; about 30 would do")
    assert compare(LINE, wins(21, 30), wins(30, 30), wins(17, 30)).learned


def test_repeated_tasks_need_no_more_episodes():
    before = columns([0, 0, 0, 1, 1, 1, 1, 1] * 4)
    assert not compare(LINE, before, wins(32, 32), {}, list("abcdefgh") * 4).episodes_needed


@pytest.mark.slow
def test_verdict_shows_the_model_alone(tmp_path, monkeypatch):
    monkeypatch.setattr(LearnTrainer, "play_model_alone", LearnTrainer.play_held_out)
    monkeypatch.setattr(LearnTrainer, "keep_start", lambda self: False)
    (tmp_path / "mine.py").write_text(AGENTS)
    values = {"algorithm": "learn", "env": "pz/Vault-v0", "steps": 6, "verdict_episodes": 8}
    settings = settings_of(values | {"agent": f"{tmp_path}/mine.py:Learning"})
    verdict = train(settings, tmp_path / "run").verdict
    before, after = (line for line in str(verdict).splitlines() if "model alone" in line)
    assert before.endswith("the whole agent: +100.0 % (clear)")
    assert after.endswith("the whole agent: +0.0 % (not clear)")
    assert verdict.metrics()["verdict/model_after_success"] == 1
