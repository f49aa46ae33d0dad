"""Where R3L's guidance stands, its short reports, when it scores, and its earlier defaults."""

from dataclasses import replace

import numpy as np
import pytest
from doors import TASKS, SavedDoors, kinds, mind, options_of, play, report
from stored_samples import store_config

from pz_agents.errors import ModelError
from pz_agents.models.scripted import ScriptedModel
from pz_agents.prompting import ZeroShot
from pz_agents.prompting._short_reflection import parse_short_report
from pz_agents.prompting._short_report import AFTER, find_turn, quote_turn
from pz_agents.prompting.reflect_retry import pivot_of, reflect_retry
from pz_agents.rollout import Limits, RolloutContext
from pz_agents.training.resuming import check_stored, keep_stored_values
from pz_agents.training.settings import TrainSettings, algorithm_options
from pz_agents.types import _UNSCORED
from pz_envs.errors import ConfigError

GUIDED, RETRY = "step1/task1/guided-0", "step1/task1/retry-0"


def guided_messages(model, **arguments):
    return model.messages(play(model, **arguments)[GUIDED].steps[-1].sample.prompt_ids)


def told(messages):
    return [(n, m["role"]) for n, m in enumerate(messages) if "Read the door." in m["content"]]


@pytest.mark.parametrize(
    ("pivot", "guidance", "place"),
    [(2, "pivot", 5), (1, "pivot", 3), (0, "pivot", 0), (2, "system", 0)],
)
def test_guidance_is_a_message_at_a_pivot_above_0(pivot, guidance, place):
    messages = guided_messages(mind(reflection=report(pivot)), options={"guidance": guidance})
    assert told(messages) == [(place, "system")]
    assert [m["role"] for m in messages].count("user") == 4


def test_guidance_begins_the_observation_in_the_default_template():
    model = mind()
    assert told(guided_messages(model, agent=ZeroShot(model, max_new_tokens=64))) == [(5, "user")]


@pytest.mark.parametrize("refuses", [True, False])
def test_guidance_joins_the_observation_where_the_template_has_no_later_system_message(refuses):
    model = mind()
    render = model.render

    def strict(messages, *, continuation=False):
        if continuation and refuses and messages[0]["role"] == "system":
            raise ModelError("roles must alternate")
        kept = [m for m in messages if not continuation or m["role"] != "system"]
        return render(kept, continuation=continuation)

    model.render = strict
    assert told(guided_messages(model)) == [(5, "user")]


@pytest.mark.parametrize("history", [0, 1, 2])
def test_guidance_stays_in_view_once_when_old_turns_are_dropped(history):
    model = mind(reflection=report(1), wrong_at=3)
    found = play(agent=ZeroShot(model, template="chat", max_new_tokens=64, history=history))
    for step in found[GUIDED].steps[1:]:
        assert len(told(model.messages(step.sample.prompt_ids))) == 1


@pytest.mark.parametrize("needed", [True, False])
def test_retries_are_scored_in_one_call_and_only_where_needed(needed):
    model, calls = mind(), []
    model.score_batch = lambda requests: (
        calls.append(len(requests)) or [[np.full(len(ids), -0.25)] for _, (ids,) in requests]
    )
    agent = ZeroShot(model, template="chat", max_new_tokens=64)
    context = RolloutContext(agent, lambda _: SavedDoors(), Limits(turns=8), 3, 4, 4, options_of())
    played = list(reflect_retry(replace(context, needs_log_probs=needed), TASKS))
    assert calls == ([4] if needed else [])
    steps = [step for item in played if item.kind == "retry" for step in item.steps[2:]]
    values = {value for step in steps for value in step.sample.log_probs.tolist()}
    assert values == {-0.25 if needed else _UNSCORED}


def small_mind(said="wrong:\nnowhere\nbetter:\nright", **arguments):
    """Goes wrong at the third door unless advised; that door says right in the first task."""

    def reply(prompt, seed):
        if prompt.endswith("Reflect."):
            return said
        last = prompt.rsplit("Door ", 1)[1]
        if "Advice:\n" in last:
            return last.partition("Advice:\n")[2]
        return "nowhere" if last[0] == "2" else last.partition("It says ")[2].partition(".")[0]

    model = ScriptedModel(reply, template="brief", **arguments)
    model.report_form = "short"
    return model


@pytest.mark.parametrize("reflector", ["model", "expert"])
def test_short_advice_follows_the_pivots_observation_alone(reflector):
    model = small_mind()
    found = play(model, options={"reflector": reflector})
    assert (pivot_of(found[RETRY]), found[RETRY].success) == (2, True)
    messages = model.messages(found[GUIDED].steps[-1].sample.prompt_ids)
    advised = [m["content"] for m in messages if "Advice" in m["content"]]
    assert advised == ["Door 2. It says right.\nAdvice:\nright"]
    assert "Advice" not in model.decode(found[RETRY].steps[-1].sample.prompt_ids)


def test_without_guidance_a_retry_begins_at_the_pivot_and_reads_no_report():
    model, none = small_mind(), {"guidance": "none"}
    retry = play(model, options=none)[RETRY]
    assert (pivot_of(retry), retry.success) == (2, False)
    retry = play(mind(reflection=report(2)), options=none)[RETRY]
    assert (pivot_of(retry), retry.success) == (2, False)


def test_the_request_for_a_short_report_continues_the_episode():
    model = small_mind()
    found = play(model)
    last, asked = found["step1/task1/0"].steps[-1].sample, found["step1/task1/reflection-0"]
    request = model.render([{"role": "user", "content": "Out.\nReflect."}])
    expected = np.concatenate([last.prompt_ids, last.token_ids, request])
    np.testing.assert_array_equal(asked.steps[0].sample.prompt_ids, expected)
    assert asked.status == "ok"


def test_a_request_that_does_not_fit_loses_the_oldest_turns():
    model = small_mind(max_context=160)
    found = play(agent=ZeroShot(model, max_new_tokens=12))
    prompt = found["step1/task1/reflection-0"].steps[0].sample.prompt_ids
    assert len(prompt) <= 160 - 64
    assert model.decode(prompt).endswith("Out.\nReflect.")
    assert found[RETRY].success


@pytest.mark.parametrize(
    ("said", "problem"),
    [
        ("wrong:\njump\nbetter:\nleft", "not played"),
        ("wrong:\nnowhere\nbetter:\n", "does not name"),
        ("left", "does not name"),
        ("wrong:\nnowhere\nbetter:\n" + "left " * 20, "longer than 64"),
    ],
)
def test_an_unreadable_short_report_leads_to_no_retry(said, problem):
    found = play(small_mind(said))
    assert kinds(found) == {"base": 4, "reflection": 4}
    assert problem in found["step1/task1/reflection-0"].steps[0].notes["problem"]


def test_the_pivot_is_the_first_step_with_the_wrong_command():
    base = play(small_mind())["step1/task1/0"]
    assert [step.action for step in base.steps] == ["right", "left", "nowhere", "right"]
    assert parse_short_report("wrong:\nRight\nbetter:\nleft", base).retry_from_step == 0
    assert parse_short_report("wrong:\nleft\nbetter:\nright", base).retry_from_step == 1
    assert parse_short_report("no mistake", base).trajectory_outcome == "success"


def test_a_report_blames_a_later_use_of_a_command_by_the_command_before_it():
    base = play(small_mind())["step1/task1/0"]
    report = "wrong:\nright\nafter:\nnowhere\nbetter:\nleft"
    assert parse_short_report(report, base).retry_from_step == 3
    with pytest.raises(ValueError, match="not played"):
        parse_short_report(report.replace("nowhere", "left"), base)


def test_every_turn_has_a_quote_that_finds_it():
    played = ["a", "a", "b", "a", "a", "a", "b"]
    quotes = [quote_turn(played, turn).split(AFTER) for turn in range(len(played))]
    assert [find_turn(played, quote) for quote in quotes] == list(range(len(played)))
    assert quotes[:4] == [["a"], ["a", "a"], ["b"], ["a", "b"]]


def test_the_request_for_a_scored_report_states_the_reward():
    model = small_mind()
    found = play(model, options={"report": "scored"})
    asked = model.decode(found["step1/task1/reflection-0"].steps[0].sample.prompt_ids)
    assert asked.endswith(f"Out.\nReward: {found['step1/task1/0'].reward:g}\nReflect.")
    assert found[RETRY].success


def test_the_option_overrides_the_models_form_of_report():
    model = mind()
    model.report_form = "short"
    assert play(model, options={"report": "json"})[RETRY].success


def settings_of(algorithm="r3l", max_turns=10, **options):
    return TrainSettings(
        env="pz/Countdown-v0", steps=1, algorithm=algorithm, max_turns=max_turns, options=options
    )


def changed_options(settings):
    options = algorithm_options(settings)
    return options.guidance, options.meta_weight, options.reflection_temperature


EARLIER = {"r3l": ("system", 0.1, 0.7), "r3l-trinity-fork": ("system", "advantage", 1.0)}


@pytest.mark.parametrize("algorithm", EARLIER)
def test_an_earlier_run_resumes_with_the_values_it_was_stored_with(algorithm, tmp_path):
    settings = settings_of(algorithm)
    assert changed_options(settings) == ("pivot", "advantage", 1.0)
    saved = settings.resolved()
    for name in ("guidance", "report", "meta_weight", "reflection_temperature"):
        del saved["options"][name]
    for _ in range(2):  # a resumed run stores its settings anew
        store_config(tmp_path, saved)
        resumed = keep_stored_values(settings, tmp_path, "auto")
        assert changed_options(resumed) == EARLIER[algorithm]
        config = tmp_path / "checkpoints/step_000001/config.json"
        check_stored(config, resumed, tmp_path)
        with pytest.raises(ConfigError, match="options"):
            check_stored(config, settings, tmp_path)
        saved = resumed.resolved()
    assert keep_stored_values(settings, tmp_path, "never") is settings
    store_config(tmp_path, settings.resolved())
    assert keep_stored_values(settings, tmp_path, "auto") == settings
