"""A model behind a server as the prior: one flag, requests side by side, and each paid once."""

import json
import subprocess
import sys
import threading

import numpy as np
import pytest
from typer.testing import CliRunner

from pz_agents.acting.root_prior import PriorInput
from pz_agents.cli import app
from pz_agents.errors import LimitReachedError, NoAccessError, WrongModelError
from pz_agents.models import load_model, tiny_folder
from pz_agents.models.prices import Price
from pz_agents.priors.language import LanguageSettings, make_prior
from pz_agents.priorzero.schedule import forecast_updates
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of, train
from pz_agents.training.spending import meter_run
from pz_envs.errors import ConfigError
from tests.support.chat_prior import ChatPrior, small_run
from tests.support.strict_server import Refused, error

pytestmark = pytest.mark.usefixtures("no_plots")

MOMENTS = [PriorInput(f"Room {number}.", "", ("+", "-")) for number in range(4)]

TRAIN = """
import json, pathlib, sys
from pz_agents.training.run import settings_of, train
train(settings_of(json.loads(sys.argv[1])), pathlib.Path(sys.argv[2]))
"""


def ranks(body):
    return "1. +\n2. -"


def prior_of(spec, **language):
    return make_prior(load_model(spec), LanguageSettings(model=spec, **language))


def distinct(requests):
    return {json.dumps(body, sort_keys=True) for body in requests}


@pytest.mark.parametrize("kind", ["score", "reason", "own", "transcript", "rank"])
def test_a_chat_api_ranks_the_commands_whatever_the_kind(kind):
    with ChatPrior(ranks) as server:
        [prior_output] = prior_of(server.spec, kind=kind).score_actions(MOMENTS[:1])
    assert np.exp(prior_output.scores) == pytest.approx([0.7 * 0.8 + 0.15, 0.7 * 0.2 + 0.15])


def test_a_chat_api_with_the_kind_generate_keeps_its_linear_weights():
    with ChatPrior(ranks) as server:
        [prior_output] = prior_of(server.spec, kind="generate").score_actions(MOMENTS[:1])
    assert np.exp(prior_output.scores) == pytest.approx([2 / 3, 1 / 3])


def test_the_kind_generate_asks_anew_in_each_run_and_with_its_seed():
    with ChatPrior(ranks) as server:
        for seed in (1, 1, 2):
            prior_input = PriorInput("Room 0.", "", ("+", "-"), seed=seed)
            prior_of(server.spec, kind="generate").score_actions([prior_input])
    first, again, other = (body["seed"] for body in server.seen if "Room" in str(body))
    assert first == again != other


def scores(body):
    told = [None, *({str(token): {"logprob": -1.0}} for token in body["prompt"][1:])]
    return Refused({"choices": [{"text": "", "prompt_logprobs": told}]}, 200)


def test_a_resumed_run_does_not_pay_for_its_scores_again(tmp_path):
    with ChatPrior(scores) as server:
        for _ in range(2):
            with meter_run(tmp_path):
                prior = prior_of(f"{server.spec}?tokenizer={tiny_folder()}")
                asked = len(server.seen)
                assert all(one.scores is not None for one in prior.score_actions(MOMENTS))
    assert len(server.seen) == asked


def writes_only(body):
    return Refused({"choices": [{"text": "1. -", "finish_reason": "stop"}]}, 200)


@pytest.mark.parametrize(("answer", "kind"), [(scores, "score"), (writes_only, "rank")])
def test_a_server_with_token_ids_scores_if_it_can(answer, kind):
    with ChatPrior(answer) as server:
        spec = f"{server.spec}?tokenizer={tiny_folder()}"
        prior = prior_of(spec)
        assert all(one.scores is not None for one in prior.score_actions(MOMENTS))
    assert prior.settings.kind == kind


def test_a_server_that_answers_nothing_is_refused_before_the_first_turn():
    with (
        ChatPrior(lambda body: Refused(error("no such route"), 400)) as server,
        pytest.raises(WrongModelError, match=r"leave `\?tokenizer=` out.*generate"),
    ):
        prior_of(f"{server.spec}?tokenizer={tiny_folder()}")


def test_the_states_of_a_search_are_asked_about_together_and_equal_ones_once():
    together = threading.Barrier(len(MOMENTS), timeout=60)

    def wait_for_all(body):
        if "Room" in str(body):
            together.wait()
        return ranks(body)

    with ChatPrior(wait_for_all) as server:
        prior = prior_of(server.spec)
        assert all(one.scores is not None for one in prior.score_actions(MOMENTS * 2))
        assert len(server.seen) == 1 + len(MOMENTS)
        prior.score_actions(MOMENTS)
    assert len(server.seen) == 1 + len(MOMENTS)


def test_a_failed_request_costs_the_others_nothing_and_a_lost_key_ends_the_run():
    statuses = {"Room 0": 400, "Room 9": 401}

    def answer(body):
        failed = [status for room, status in statuses.items() if room in str(body)]
        return Refused(error("no"), failed[0]) if failed else ranks(body)

    with ChatPrior(answer) as server:
        prior = prior_of(server.spec)
        assert [one.scores is None for one in prior.score_actions(MOMENTS)] == [1, 0, 0, 0]
        assert sum("Room 1" in str(body) for body in server.seen) == 1
        with pytest.raises(NoAccessError):
            prior.score_actions([PriorInput("Room 9.", "", ("+",))])


def test_a_list_that_was_cut_off_keeps_its_whole_lines():
    def cut_off(body):
        message = {"role": "assistant", "content": "1. jump\n2. sing\n3. op"}
        return Refused({"choices": [{"message": message, "finish_reason": "length"}]}, 200)

    with ChatPrior(cut_off) as server:
        [answer] = prior_of(server.spec, max_new_tokens=20).propose(MOMENTS[:1])
    assert list(answer.weights) == ["jump", "sing"]


def test_a_lost_run_resumes_without_paying_twice_and_a_new_run_asks_again(tmp_path):
    def lose_the_step(step, steps, metrics):
        raise KeyboardInterrupt

    with ChatPrior(ranks) as server:
        settings = settings_of(small_run(server.spec, language={"history": 1}))
        with pytest.raises(KeyboardInterrupt):
            train(settings, tmp_path / "lost", on_progress=lose_the_step)
        train(settings, tmp_path / "lost")
        first = [body for body in server.seen if "word OK" not in str(body)]
        server.seen.clear()
        train(settings, tmp_path / "first")
    assert len(distinct(first)) == len(first)
    assert distinct(first) <= distinct(server.seen)
    assert read_metrics(tmp_path / "first/metrics.jsonl")[-1]["failed_priors"] == 0


@pytest.mark.slow
def test_a_killed_run_pays_again_only_for_the_request_that_was_open(tmp_path):
    def kill_at_a_request(body):
        if len(server.seen) == 12:
            child.kill()
            child.wait()
        return ranks(body)

    with ChatPrior(kill_at_a_request) as server:
        given = small_run(f"{server.spec}?concurrency=1", language={"history": 1})
        words = [sys.executable, "-c", TRAIN, json.dumps(given), str(tmp_path)]
        with subprocess.Popen(words) as child:
            assert child.wait() != 0
        assert len(server.seen) == 12
        train(settings_of(given), tmp_path)
    assert len(server.seen) > 13
    assert len(server.seen) - len(distinct(server.seen)) == 1
    assert read_metrics(tmp_path / "metrics.jsonl")[-1]["env_steps"] == 48


def test_a_preset_that_trains_its_prior_refuses_a_served_one(tmp_path):
    given = {"algorithm": "priorzero", "env": "pz/NumberLine-v0", "preset": "debug"}
    with ChatPrior(ranks) as server, pytest.raises(ConfigError, match="wm_llm_ratio=1"):
        train(settings_of(given | {"model": server.spec}), tmp_path)
    assert not server.seen


def evaluate(*words):
    return CliRunner().invoke(app, ["eval", "--env", "pz/NumberLine-v0", *map(str, words)])


def test_a_run_says_how_it_asks_a_chat_api_and_what_to_do_at_its_limit(tmp_path):
    with ChatPrior(ranks) as server:
        settings = settings_of(small_run(server.spec, steps=1))
        prices = {"*": Price(read=0, write=100_000)}
        with pytest.raises(LimitReachedError) as stop, meter_run(tmp_path, 0.25, prices):
            train(settings, tmp_path)
    assert "language.kind=rank and language.max_new_tokens=4096" in forecast_updates(settings)
    saved, total = stop.value.__notes__
    assert saved.endswith(
        "With a higher limit, it starts again. Replies that were paid for are kept."
    )
    assert total.startswith("API total: $0.")


def test_eval_states_and_limits_what_the_prior_costs(tmp_path):
    with ChatPrior(ranks) as server:
        train(settings_of(small_run(server.spec, steps=1)), tmp_path)
        words = ["--agent", tmp_path, "--price", "*=0,100000", "--concurrency", 1]
        before = len(server.seen)
        stopped = evaluate(*words, "--max-usd", 0.25)
        assert "limit of $0.25" in str(stopped.exception)
        assert len(server.seen) - before == 3
        assert "API total: $0.3000 for 3 requests" in stopped.stderr
        assert evaluate(*words, "-n", 2).exit_code == 0


def test_eval_says_that_mcts_takes_no_model():
    result = evaluate("--agent", "mcts", "--model", "mini", "-n", 1)
    assert result.exit_code == 0
    assert "--model has no effect" in result.stderr
