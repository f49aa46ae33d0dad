"""An episode's record of requests: what fails it, what is trained, and what is warned of."""

import contextlib
import functools
import json
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import openai
import pytest
from tool_chats import PlannedModel, ask, calling, write_rows

from pz_agents.errors import AgentError, FailureBudgetError, NoAccessError
from pz_agents.llm_rl.reward_signs import check_first_step
from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.openai.connection import TooLongError
from pz_agents.models.scripted import ScriptedModel
from pz_agents.rollout.evaluate import summarize
from pz_agents.rollout.request_log import EpisodeLog, floor_stopped, list_findings
from pz_agents.sdk.program import ProgramAgent
from pz_agents.sdk.tool_agent import ToolAgent
from pz_agents.sdk.trainee import load_trainee
from pz_bench import store
from pz_bench.view.requests import describe_requests
from pz_envs.errors import ConfigError
from tests.support.strict_server import Refused, StrictServer, error


@pytest.fixture
def questions(tmp_path):
    rows = [{"question": f"task {n}", "answer": "7"} for n in range(3)]
    return write_rows(tmp_path / "rows.jsonl", rows)


@pytest.fixture
def play(questions):
    def play(solve, model=None, count=1, **options):
        agent = ProgramAgent(solve, model or ScriptedModel(["7"]), **options)
        with contextlib.closing(agent):
            return ask(agent, questions, count)

    return play


def say(url, text, model="gpt", **fields):
    with openai.OpenAI(base_url=url, api_key="x", max_retries=0) as client:
        messages = [{"role": "user", "content": text}]
        answer = client.chat.completions.create(model=model, messages=messages, **fields)
    return answer.choices[0].message.content


def findings(episodes):
    return "\n".join(list_findings(list(map(EpisodeLog.of, episodes))).values())


def embed(url):
    openai.OpenAI(base_url=url, api_key="x").embeddings.create(model="e", input="a")


@pytest.mark.parametrize(
    ("request_", "cause"),
    [
        (lambda url: say(url, "plan", presence_penalty=1), "presence_penalty"),
        (lambda url: say(url, "plan " * 500_000), "context"),
    ],
)
def test_a_refusal_that_the_program_hides_fails_its_episode(play, request_, cause):
    def solve(task, base_url):
        answer = say(base_url, task)
        with contextlib.suppress(openai.APIError):
            request_(base_url)
        return answer

    played = play(solve, count=2)
    assert [episode.status for episode in played] == ["failed"] * 2
    (line,) = findings(played).splitlines()
    assert line.startswith("2 of 2 episodes failed")
    assert cause in line
    stored = store.from_line(store.to_line(store.record(0, played[0])))
    (_, answered), (_, refused) = describe_requests(stored.error_notes)
    assert answered.endswith("reply: 7")
    assert cause in refused.partition("refused: ")[2]


@pytest.mark.parametrize(("asks", "status"), [(True, "ok"), (False, "failed")])
def test_a_program_may_do_without_a_route_that_pz_lacks(play, asks, status):
    def solve(task, base_url):
        answer = say(base_url, task) if asks else "7"
        with contextlib.suppress(openai.APIError):
            embed(base_url)
        return answer

    played = play(solve)
    assert played[0].status == status
    assert "/embeddings" in findings(played)


@pytest.mark.parametrize(("refused", "status"), [("{}", "ok"), ("another question", "failed")])
def test_a_refusal_is_harmless_only_if_its_question_is_answered_later(play, refused, status):
    def solve(task, base_url):
        with contextlib.suppress(openai.APIError):
            say(base_url, refused.format(task), presence_penalty=1)
        return say(base_url, task)

    played = play(solve)
    assert played[0].status == status
    assert "presence_penalty" in findings(played)


def test_a_wrong_key_ends_the_run(play):
    with (
        StrictServer(lambda body: Refused(error("bad key"), 401)) as server,
        pytest.raises(NoAccessError),
    ):
        play(lambda task, base_url: say(base_url, task), load_model(server.spec))


def test_a_full_context_counts_in_any_vendors_words(play):
    class Full(ScriptedModel):
        def generate(self, requests):
            raise TooLongError("prompt is too long")

    (episode,) = play(lambda task, base_url: say(base_url, task), Full(["7"]))
    assert "prompt is too long" in episode.error
    assert episode.failure == "context"


def test_a_withheld_reply_is_no_score(play):
    with StrictServer(choice={"finish_reason": "content_filter"}) as server:
        (episode,) = play(lambda task, base_url: say(base_url, task), load_model(server.spec))
    assert "content filter" in episode.error


@pytest.mark.parametrize("asks_again", [True, False])
def test_a_reply_that_was_never_read_is_not_trained(play, asks_again):
    has_left = threading.Event()

    def script(prompt, seed):
        has_left.wait(60)
        return "8" if "first" in str(prompt) else "7"

    def solve(task, base_url):
        with contextlib.suppress(openai.APITimeoutError):
            say(base_url, "first", timeout=1)
        openai.OpenAI(base_url=base_url, api_key="x").models.list()  # the server has seen it leave
        has_left.set()
        return say(base_url, task) if asks_again else "no idea"

    model = ScriptedModel(script)
    (episode,) = play(solve, model)
    trained = [model.decode(sample.token_ids) for step in episode.steps for sample in step.samples]
    assert (episode.status, trained) == (("ok", ["7"]) if asks_again else ("failed", []))
    assert "timeout" in findings([episode])


def judged(task, base_url):
    return {"reward": float(say(base_url, say(base_url, task), model="big-judge"))}


@pytest.mark.parametrize(
    ("models", "reward", "samples"),
    [
        ({"*": "policy"}, 7, 2),
        ({"big-*": "scripted:0.25"}, 0.25, 1),
    ],
)
def test_a_second_model_is_named_by_the_user_and_not_trained(play, models, reward, samples):
    (episode,) = play(judged, models=models, max_new_tokens=2)
    assert (episode.reward, len(episode.steps[0].samples)) == (reward, samples)
    assert "big-judge" not in findings([episode])


@pytest.mark.parametrize("models", ["judge", {"gpt-4": {"1": "tiny"}}])
def test_models_must_be_a_mapping_of_specs(play, models):
    with pytest.raises(AgentError, match="must map each name"):
        play(judged, models=models)


def test_episodes_without_a_call_are_counted_and_stop_a_run(play):
    played = play(lambda task, base_url: say(base_url, task) if "0" in task else "7", count=3)
    assert summarize(played)["no_call"] == 2
    assert "2 of 3 episodes made no call" in findings(played)
    check_first_step(played, "program:x")
    with pytest.raises(AgentError, match="no call"):
        check_first_step([episode for episode in played if not episode.replies], "program:x")


def test_a_first_step_of_crashes_stops_a_run(play):
    with pytest.raises(FailureBudgetError, match="ZeroDivisionError"):
        check_first_step(play(lambda task, base_url: 1 / 0), "program:x")


def test_on_request_a_crash_after_a_reply_is_a_wrong_answer(play):
    def solve(task, base_url):
        return {}[say(base_url, task)]

    assert "score_crashes" in play(solve)[0].error
    (episode,) = play(solve, score_crashes=True)
    assert (episode.status, episode.truncated, len(episode.steps[0].samples)) == ("ok", "crash", 1)
    assert play(lambda task, base_url: 1 / 0, score_crashes=True)[0].status == "failed"


def test_a_shared_client_gives_no_episode_the_replies_of_others(play, monkeypatch):
    monkeypatch.setattr("pz_agents.sdk.proxy._PATIENCE_SECONDS", 0.0)
    first = {}
    played = play(lambda task, base_url: say(first.setdefault(0, base_url), task), count=3)
    assert not any(episode.replies for episode in played)
    assert "used this one's client" in findings(played)


class Pooled:
    def __init__(self, model):
        self.model = model

    def act(self, turns):
        prompt = self.model.render([{"role": "user", "content": turns[0].observation}])
        requests = [[GenerateRequest(prompt, 4, seed)] for seed in range(3)]
        self.model.generate(requests[0])
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(self.model.generate, requests[1:]))
        return ["7"]


class Overlapping(Pooled):
    """Its thread calls the model when the next turn begins, or else after its own turn's call."""

    def release(self):
        if pending := vars(self).pop("pending", None):
            pending[0].set()
            pending[1].join()

    def act(self, turns):
        self.release()
        prompt = self.model.render([{"role": "user", "content": turns[0].observation}])
        requests, may_call = [GenerateRequest(prompt, 4, 0)], threading.Event()
        thread = threading.Thread(target=lambda: may_call.wait() and self.model.generate(requests))
        thread.start()
        self.pending = may_call, thread
        self.model.generate(requests * 2)
        self.release()
        return ["7"]


@pytest.mark.parametrize("name", ["Pooled", "Overlapping"])
def test_calls_from_an_agents_own_threads_belong_to_their_episode(questions, name):
    model = ScriptedModel(["7"])
    for episode in ask(load_trainee(f"{__file__}:{name}", model, {}, {}), questions, 3):
        (step,) = episode.steps
        assert [model.decode(s.prompt_ids) for s in step.samples] == [step.observation] * 3


def test_a_stopped_episode_is_truncated_and_never_preferred(play):
    def solve(task, base_url):
        while say(base_url, task) and "0" in task:
            pass
        return {"reward": -int(task[-1])}

    played = play(solve, count=3, max_calls=2)
    paid = sorted((e.truncated, e.reward, e.steps[0].reward) for e in floor_stopped(played))
    assert paid == [("", -2, -2), ("", -1, -1), ("calls", -2, -2)]
    assert "1 of 3 episodes were stopped at `max_calls`" in findings(played)


@pytest.mark.parametrize(
    ("result", "words"),
    [
        (lambda task: {"reward": -1} if "0" in task else "8", "a reward in only 1 of 3"),
        (lambda task: "7\n> Finished chain.", "Finished chain"),
    ],
)
def test_results_that_are_graded_unexpectedly_are_explained(play, result, words):
    assert words in findings(play(lambda task, base_url: result(task), count=3))


def lookup(name: str, table: dict) -> int:
    """Look a number up.

    Args:
        name: Its name.
    """
    return table[name]


def test_the_viewer_shows_each_message_once(questions):
    model = PlannedModel([calling(("lookup", {"name": "x"})), "7"])
    agent = ToolAgent(model, functools.partial(lookup, table={"x": 41}), system="Be brief.")
    (episode,) = ask(agent, questions)
    (_, first), (_, second) = describe_requests(episode.steps[0].notes)
    assert "system: Be brief." in first
    assert first.endswith('reply: lookup({"name": "x"})')
    assert second.splitlines()[1:] == ["(3 messages as before)", "tool: 41", "reply: 7"]


@pytest.mark.parametrize("route", ["/messages", "/chat/completions"])
def test_the_policy_does_not_answer_unasked_for_a_second_name(play, route):
    def solve(task, base_url):
        answer = say(base_url, task, "student")
        body = {"model": "judge", "max_tokens": 9, "messages": [{"role": "user", "content": "?"}]}
        with contextlib.suppress(OSError):
            urllib.request.urlopen(base_url + route, json.dumps(body).encode()).close()
        return answer

    for models in (None, {"student": "policy"}, {"jduge": "scripted:yes"}):
        with pytest.raises(ConfigError, match='"judge": "MODEL"'):
            play(solve, models=models)
    for models in ({"*": "policy"}, {"judge": "scripted:yes"}):
        assert play(solve, models=models)[0].success


def test_second_name_is_refused_in_another_episode_too(play):
    names = iter(("student", "judge"))
    with pytest.raises(ConfigError, match=r"several models \(judge, student\)"):
        play(lambda task, base_url: say(base_url, task, next(names)), count=2)


@pytest.mark.parametrize(
    ("key", "models", "count"), [("mine", None, 1), ("mine", {"*": "policy"}, 0), ("", None, 0)]
)
def test_a_replaced_key_for_anthropic_is_warned_of_once(
    play, key, models, count, monkeypatch, caplog
):
    def solve(task, base_url):
        body = {"model": "theirs", "max_tokens": 8, "messages": [{"role": "user", "content": task}]}
        with urllib.request.urlopen(f"{base_url}/messages", json.dumps(body).encode()) as answer:
            return json.load(answer)["content"][0]["text"]

    monkeypatch.setenv("ANTHROPIC_API_KEY", key)
    assert all(episode.success for episode in play(solve, count=2, models=models))
    assert caplog.text.count("replaced your ANTHROPIC_API_KEY") == count


def test_after_a_full_context_the_reply_of_a_second_model_will_do(play):
    def solve(task, base_url):
        answer = say(base_url, task)
        with contextlib.suppress(openai.APIError):
            say(base_url, "plan " * 500_000)
        say(base_url, answer, "judge")
        return answer

    (episode,) = play(solve, models={"judge": "scripted:yes"})
    assert episode.success


def test_after_a_second_models_timeout_the_policys_reply_will_do(play):
    has_left = threading.Event()

    def solve(task, base_url):
        with contextlib.suppress(openai.APITimeoutError):
            say(base_url, "a hint, please", "helper", timeout=0.3)
        answer = say(base_url, task)
        has_left.set()
        return answer

    with StrictServer(lambda body: has_left.wait(10) and None) as slow:
        (episode,) = play(solve, models={"helper": slow.spec})
    assert episode.success
