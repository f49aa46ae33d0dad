"""Calls of release 0.6.0 give what they gave."""

import json
from decimal import Decimal

import pytest

from pz_agents.errors import FilteredError, ModelError
from pz_agents.models import load_model
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.rollout.failures import is_scored
from pz_agents.sdk import load_agent
from pz_agents.training.configure.loading import build_settings
from pz_agents.training.resuming import keep_stored_values, write_settings
from pz_agents.training.settings import TrainSettings
from pz_bench.cell import CellSpec
from pz_bench.matrix.selection import _split_models
from pz_envs._formats import FORMAT_KEY
from tests.support.strict_server import Refused, StrictServer

LINE = "pz/NumberLine-v0"


class OwnError(ModelError):
    pass


class Raising:
    def __init__(self, error=None, price: float = 0.0):
        self.error, self.price = error, price

    def act(self, turns):
        raise self.error


@pytest.mark.parametrize(
    ("error", "counts"),
    [
        (ModelError("my context is full"), True),
        (OwnError("no command"), True),
        (ModelError("the server is away"), False),
        (FilteredError("withheld in this context"), False),
    ],
)
def test_a_model_error_of_a_users_agent_scores_as_before(error, counts):
    [episode] = play_held_out(Raising(error), LINE, 1)
    assert (episode.status, is_scored(episode)) == ("failed", counts)


def test_an_argument_that_is_no_text_reaches_the_agent_as_given():
    price = Decimal("0.1")
    assert load_agent(f"{__name__}:Raising", kwargs={"price": price}).price is price


def test_log_probs_end_with_the_text_that_a_stop_has_left():
    tokens = [{"token": text, "logprob": -1.0} for text in ("go", " on", "\n", "more")]
    message = {"role": "assistant", "content": "go on\nmore"}
    choice = {"message": message, "finish_reason": "stop", "logprobs": {"content": tokens}}
    with StrictServer(lambda body: Refused({"choices": [choice]}, 200)) as server:
        body = {"messages": [{"role": "user", "content": "?"}], "stop": ["\n"]}
        [cut] = load_model(server.spec).relay(body).answer["choices"]
    assert (cut["message"]["content"], cut["logprobs"]["content"]) == ("go on", tokens[:2])


def test_smoke_takes_reasoning_with_a_bundled_model():
    given = {"algorithm": "priorzero", "env": LINE, "preset": "smoke"}
    given["language"] = {"model": "mini", "reasoning": True}
    assert build_settings(given, "a test").language.kind == "reason"


def test_settings_are_validated_with_any_context():
    assert TrainSettings.model_validate({"env": LINE, "steps": 3}, context="mine").steps == 3


def test_a_run_without_a_checkpoint_does_not_pass_on_its_steps(tmp_path):
    given = {"algorithm": "go-explore", "env": LINE}
    write_settings(tmp_path, build_settings({**given, "steps": 5000}, "a test"))
    assert keep_stored_values(build_settings(given, "a test"), tmp_path, "auto").steps == 20


def test_a_run_from_an_old_policy_reads_rooms_as_that_did(tmp_path):
    given = {"algorithm": "unizero", "env": LINE, "preset": "exploring"}
    stored = build_settings(given, "a test").resolved()
    (tmp_path / "config.json").write_text(json.dumps({**stored, FORMAT_KEY: 6}))
    (tmp_path / "policy").mkdir()
    assert build_settings(given, "a test", from_run=tmp_path).old_rooms


def test_a_bare_name_after_a_models_options_is_another_model():
    assert _split_models("mini?dtype=float32,gpt2") == ["mini?dtype=float32", "gpt2"]


def test_a_pickled_cell_spec_equals_a_new_one():
    spec, read = CellSpec(algorithm="random", env=LINE), CellSpec.__new__(CellSpec)
    read.__setstate__({**spec.__getstate__(), "__pydantic_private__": None})
    assert read == spec
