"""An episode's failure, the records of its requests, and the failures of stored episodes."""

import json
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest
from typer.testing import CliRunner

from pz_agents.acting.collector import COUNTERS, Played, count_episodes
from pz_agents.cli import app
from pz_agents.errors import ContextError, FailureBudgetError, FilteredError, ModelError
from pz_agents.llm_rl.reward_signs import RewardSigns
from pz_agents.models import GenerateRequest, load_model
from pz_agents.models.metering import Meter
from pz_agents.models.scripted import ScriptedModel
from pz_agents.prompting import ZeroShot
from pz_agents.rollout import EpisodeSpec, Limits, run_episodes
from pz_agents.rollout.doubts import count_flaws
from pz_agents.rollout.evaluate import play_held_out, summarize
from pz_agents.rollout.failures import is_scored
from pz_agents.rollout.request_log import EpisodeLog, find_flaw, list_findings, requests_in
from pz_agents.rollout.store import decode, encode
from pz_agents.sdk import load_agent
from pz_bench import store
from pz_envs.attempts import Attempts
from pz_envs.errors import InfraError
from tests.support.passwords import Halls
from tests.support.strict_server import Refused, StrictServer, error
from tests.support.unreliable_server import UnreliableServer

TOO_LONG = Refused(error("The maximum context length is 100 tokens"))


def play(agent, count=1, make=Halls, turns=1, **options):
    specs = [EpisodeSpec(str(n), "halls", n) for n in range(count)]
    options |= {"make_env": lambda _: make(), "limits": Limits(turns=turns), "seed": 0}
    return sorted(run_episodes(agent, specs, **options), key=lambda episode: episode.key)


def requests_of(episode):
    return requests_in(step.notes for step in episode.steps)


class Mine:
    """Asks its model in threads of its own, and then a judge."""

    def __init__(self, model, judge=None):
        self.llm, self.judge = model, judge

    def act(self, turns):
        with ThreadPoolExecutor(2) as pool:
            return list(pool.map(self.answer, reversed(turns)))[::-1]

    def answer(self, turn):
        for model in filter(None, (self.judge, self.llm)):
            prompt = model.render([{"role": "user", "content": turn.observation}])
            try:
                (reply,) = model.generate([GenerateRequest(prompt, 90, turn.seed)])
            except Exception as problem:
                raise RuntimeError("the context of my agent is broken") from problem
        return reply.text


class Broken(Halls):
    def _start(self, seed, options):
        raise FileNotFoundError("no context for the engine")


@pytest.mark.parametrize("make_agent", [ZeroShot, Mine])
@pytest.mark.parametrize(
    ("refused", "failure", "counts"),
    [
        (Refused(error("context canceled"), 502), "no_reply", False),
        (Refused(error("flagged by moderation in this context"), 403), "filtered", False),
        (Refused("<html>413</html>", 413), "no_reply", False),
        (TOO_LONG, "context", True),
    ],
)
def test_a_failure_comes_from_the_refusals_kind(make_agent, refused, failure, counts):
    with StrictServer(lambda body: refused) as server:
        (episode,) = play(make_agent(load_model(f"{server.spec}?retries=0")))
    assert (episode.failure, is_scored(episode)) == (failure, counts)
    assert "refused a request" in requests_in([episode.error_notes])[-1]["error"]
    stored = store.from_line(store.to_line(store.record(0, episode)))
    assert stored.failure == decode(encode(episode)).failure == failure


def test_other_failures_score_0():
    lost = [*play(Mine(None)), *play(Mine(None), make=Broken)]
    assert [episode.failure for episode in lost] == ["agent", "environment"]
    won = replace(lost[0], status="ok", failure="", success=True, max_score=1.0)
    assert summarize([*lost, won, replace(lost[0], failure="no_reply")])["success"] == 1 / 3


def test_the_full_context_of_a_classes_judge_is_no_score():
    with StrictServer(lambda body: TOO_LONG) as server:
        (episode,) = play(Mine(ScriptedModel(["walk"]), load_model(server.spec)))
    assert (episode.failure, is_scored(episode)) == ("second_model", False)


def test_a_classes_requests_are_kept_with_their_turns_and_its_judge_is_named():
    cut = {"message": {"content": None}, "choice": {"finish_reason": "length"}}
    with StrictServer() as server, StrictServer(**cut) as judge:
        agent = Mine(load_model(server.spec), load_model(judge.spec.replace(":m@", ":j@")))
        played = play(agent, count=3, together=True)
    for episode in played:
        second, own = requests_of(episode)
        (sent,) = (b for b in server.seen if episode.task_id in b["messages"][0]["content"])
        assert own["fields"] == {k: v for k, v in sent.items() if k not in ("model", "messages")}
        assert (second["other_model"], count_flaws(episode)) == ("j", {"second_model": 1})
    (finding,) = list_findings(list(map(EpisodeLog.of, played))).values()
    assert finding.startswith("3 of 3 episodes had a reply of the second model `j` that was cut")


@pytest.mark.parametrize("name", ["zeroshot", "best-of-n", "reflexion", "tools"])
def test_the_records_of_an_episode_add_up_to_its_bill(name):
    class Priced(Meter):
        def usd(self, spending):
            return spending.prompt_tokens / 100 + spending.sampled_tokens / 10

    with StrictServer(usage={"prompt_tokens": 100, "completion_tokens": 7}) as server:
        model = load_model(server.spec)
        model.meter = Priced()
        (episode,) = play(
            load_agent(name, model=model), make=lambda: Attempts(Halls(), 2, 2), turns=2
        )
    records = requests_of(episode)
    assert sum(record["read_tokens"] for record in records) == 100 * len(server.seen)
    assert sum(record["usd"] for record in records) == pytest.approx(1.7 * len(server.seen))


@pytest.mark.parametrize("fault", ["refused_context", "unnamed_context"])
@pytest.mark.parametrize("name", ["zeroshot", "templated"])
def test_an_agent_writes_a_refused_prompt_again(name, fault):
    user = (
        "{{ opening }}{% for past in history %}{{ past.observation }}{% endfor %}{{ observation }}"
    )
    kwargs = {"prompt": {"conversation": False, "user": user}} if name == "templated" else {}
    kwargs = kwargs or {"template": "chat", "max_new_tokens": 512}
    with UnreliableServer({fault}) as server:
        agent = load_agent(name, model=load_model(server.spec), kwargs=kwargs)
        played = play(agent, count=3, turns=9)
    assert [episode.success for episode in played] == [True] * 3
    assert 1024 <= agent.model.max_context <= 2000
    assert "too long for the server" in str(list_findings(list(map(EpisodeLog.of, played))))


def test_a_reflection_without_a_reply_fails_its_episode_alone():
    def refuse(body):
        text = str(body["messages"])
        return Refused(error("away"), 502) if "A trap" in text and word in text else None

    word = Halls().reset(seed=1)[1]["task_id"]
    with StrictServer(refuse) as server:
        agent = load_agent("reflexion", model=load_model(f"{server.spec}?retries=0"))
        played = play(agent, 2, make=lambda: Attempts(Halls(), 3, 1))
    assert [episode.failure for episode in played] == ["", "no_reply"]


def test_a_turn_that_is_asked_again_after_its_batch_failed_has_the_same_prompt():
    class Flaky(ScriptedModel):
        def generate(self, requests):
            prompts.append([len(request.prompt_ids) for request in requests])
            if len(prompts) == 2:
                raise RuntimeError("once")
            return super().generate(requests)

    prompts = []
    play(ZeroShot(Flaky(["walk"]), template="chat"), count=2, turns=2, together=True)
    assert prompts[1] == prompts[2] + prompts[3]


@pytest.mark.parametrize("as_json", [[], ["--json"]])
def test_eval_says_in_its_headline_that_the_replies_were_empty(as_json):
    with StrictServer(message={"content": " "}) as server:
        words = ["eval", "--env", "pz/NumberLine-v0", "-n", "2", "--max-turns", "2"]
        said = CliRunner().invoke(app, [*words, "--model", server.spec, *as_json]).stderr
    (headline,) = (line for line in said.splitlines() if line.startswith("Won"))
    assert headline.endswith("may not measure the model: 100 % of its replies were empty.")


def test_a_run_in_which_no_episode_finishes_fails_at_its_last_step():
    signs, failed = RewardSigns(), play(Mine(None), make=Broken)
    signs.check_played(failed, is_last_chance=False)
    with pytest.raises(FailureBudgetError, match="the engine"):
        signs.check_played(failed, is_last_chance=True)
    signs.check_played([replace(failed[0], status="ok")], is_last_chance=False)
    signs.check_played(failed, is_last_chance=True)
    with pytest.raises(InfraError, match="the engine"):
        count_episodes(dict.fromkeys(COUNTERS, 0), [Played(error="the engine")], 1, is_last=True)


def refusal(status, text, name="m"):
    url = "http://h/v1"
    hint = f"See what it serves: curl {url}/models"
    return f"{url} refused a request for `{name}` with status {status}: {text}. {hint}"


PROGRAM = "RequestFailedError: a request to /chat/completions got no reply:"
LONG = refusal(400, "maximum context length is 8192 tokens")
JUDGED = {"request_log": {"requests": [{"error": LONG, "other_model": "openai:j@http://h"}]}}


@pytest.mark.parametrize(
    ("text", "notes", "counted", "counts"),
    [
        ("ZeroDivisionError: division by zero (solve.py, line 3)", None, True, True),
        ("EnvError: pz/Zork1-v0: step did not return within 600.0 s", None, True, True),
        ("AgentError: the context of the program is broken", None, True, True),
        ("GrammarError: the schema is too deep", None, True, True),
        (f"TooLongError: {LONG}", None, True, True),
        (f"TooLongError: {refusal(400, 'prompt is too long')}", None, True, True),
        (f"{PROGRAM} the context is full ({LONG})", None, True, True),
        (f"{PROGRAM} the context is full (This model's context is 512 tokens)", None, True, True),
        ("ModelError: A prompt of 9 tokens does not fit m (option `context`)", None, True, True),
        (f"RefusedError: {refusal(500, 'overloaded')}", None, False, False),
        (f"{PROGRAM} the client left before the reply came", None, False, False),
        ("ModelError: m: the service's content filter withheld a reply", None, False, False),
        # These were scored 0 for a word, or for another model's limit.
        (f"TooLongError: {refusal(504, 'context deadline exceeded')}", None, True, False),
        (f"{PROGRAM} {refusal(502, 'context canceled')}", None, True, False),
        (f"RefusedError: {refusal(400, 'no such field', 'long-context')}", None, True, False),
        ("ModelError: No connection to http://context.h/v1, tried 9 times", None, True, False),
        (f"{PROGRAM} the context is full ({LONG})", JUDGED, True, False),
    ],
)
def test_a_stored_episode_keeps_its_score_unless_that_was_wrong(text, notes, counted, counts):
    prefixes = ("RequestFailedError: ", "ModelError: ", "RefusedError: ")
    assert counted != (text.startswith(prefixes) and "context" not in text), "the rule of 0.6.0"
    (episode,) = play(Mine(None))
    episode = replace(episode, error=text, error_notes=notes, failure="")
    line = json.loads(store.to_line(store.record(0, episode))) | {"format_version": 6}
    assert "failure" not in line
    assert is_scored(store.from_line(json.dumps(line))) == counts
    assert is_scored(decode(encode(episode))) == counts


def test_the_judge_of_an_environment_is_recorded_and_named():
    cut = {"message": {"content": None}, "choice": {"finish_reason": "length"}}
    with StrictServer(**cut) as server:
        judge = load_model(server.spec)

        class Judged(Halls):
            def step(self, action):
                prompt = judge.render([{"role": "user", "content": action}])
                judge.generate([GenerateRequest(prompt, 90, 0)])
                return super().step(action)

        played = play(ZeroShot(ScriptedModel(["walk"])), count=2, make=Judged)
    assert [count_flaws(episode) for episode in played] == [{"second_model": 1}] * 2
    assert "second model `m` that was cut" in str(list_findings(list(map(EpisodeLog.of, played))))


@pytest.mark.parametrize(("text", "flaw"), [("Yes", ""), ("", "cut")])
def test_a_verdict_of_one_token_is_not_cut(text, flaw):
    with StrictServer(message={"content": text}, choice={"finish_reason": "length"}) as server:
        judge = load_model(server.spec)
        prompt = judge.render([{"role": "user", "content": "Is it right?"}])
        (reply,) = judge.generate([GenerateRequest(prompt, 1, 0)])
    assert find_flaw(reply.record) == flaw


LINE = "pz/NumberLine-v0"


class Raising:
    def __init__(self, error):
        self.error = error

    def act(self, turns):
        raise self.error


@pytest.mark.parametrize(
    ("error", "counts"),
    [
        (ContextError("my context is full"), True),
        (ModelError("the server is away"), False),
        (FilteredError("withheld in this context"), False),
    ],
)
def test_model_error_of_a_users_agent_is_scored_by_its_type(error, counts):
    [episode] = play_held_out(Raising(error), LINE, 1)
    assert (episode.status, is_scored(episode)) == ("failed", counts)
