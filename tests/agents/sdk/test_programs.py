"""Programs that own their loop: what they get, what they return, and what a failure costs."""

import sys
import threading
import time
from functools import partial

import pytest
from processes import wait_until_gone
from tool_chats import ask, write_rows

from pz_agents.errors import AgentError
from pz_agents.models.scripted import ScriptedModel
from pz_agents.rollout import EpisodeSpec, Limits, run_episodes
from pz_agents.sdk import load_agent
from pz_agents.sdk.loading import complete_name, needs_model
from pz_agents.sdk.program import ProgramAgent
from pz_envs.catalog import make_env

SCRIPT = """
import json, os, sys, time, urllib.request

def call():
    body = json.dumps({"model": "gpt-4o", "messages": [{"role": "user", "content": task}]})
    url = os.environ["OPENAI_BASE_URL"] + "/chat/completions"
    return json.load(urllib.request.urlopen(url, body.encode()))["choices"][0]["message"]["content"]

task = sys.stdin.read()
assert __name__ == "__main__" and sys.argv[1] == task
if task == "crash":
    raise ValueError("no such city")
if task == "hang":
    open(__file__ + ".pid", "w").write(str(os.getpid()))
    time.sleep(600)
while task == "loop":
    call()
if task in ("grade", "misgrade"):
    row = json.load(open(os.environ["PZ_TASK_FILE"]))["row"]
    open(os.environ["PZ_REWARD_FILE"], "w").write(str(row["pay"]))
print(call())
"""


@pytest.mark.sweep_all_but("True")
@pytest.mark.parametrize("fork", [True, False])
def test_a_program_that_fails_or_hangs_costs_its_own_episode(fork, tmp_path):
    script = tmp_path / "solve.py"
    script.write_text(SCRIPT)
    tasks = {"answer": 0, "crash": 0, "hang": 0, "loop": 0, "grade": 0.25, "misgrade": "much"}
    rows = [{"question": task, "answer": "7", "pay": pay} for task, pay in tasks.items()]
    path = write_rows(tmp_path / "rows.jsonl", rows)
    kwargs = {"seconds": 60, "max_calls": 3, "fork": fork}
    spec = f"program:{sys.executable} {script} {{task}}"
    agent = load_agent(spec, model=ScriptedModel(["7"]), kwargs=kwargs)
    waited = agent.proxy.wait

    def wait(recordings, seconds):
        """Let the time of the one that hangs run out when the others have ended."""

        def expire():
            while sum(recording.outcome is None for recording in recordings) > 1:
                time.sleep(0.05)
            for recording in recordings:
                recording.active -= seconds

        threading.Thread(target=expire, daemon=True).start()
        waited(recordings, seconds)

    agent.proxy.wait = wait
    played = ask(agent, path, count=len(rows))
    agent.close()
    done = {e.steps[0].observation: (e.reward, len(e.steps[0].samples)) for e in played if e.steps}
    assert done == {"answer": (1, 1), "loop": (0, 3), "grade": (0.25, 1)}
    errors = "\n".join(episode.error for episode in played if episode.status == "failed")
    for cause in ("ValueError: no such city", "within 60 s", "'much'"):
        assert errors.count(cause) == 1
    wait_until_gone([int((tmp_path / "solve.py.pid").read_text())])


def test_a_function_returns_an_answer_or_a_reward(tmp_path):
    async def solve(task, base_url, row):
        return {"text": "7", "reward": {"reward": 2}, "number": 7, "nan": {"reward": "nan"}}[task]

    rows = [{"question": task} for task in ("text", "reward", "number", "nan", "raise")]
    path = write_rows(tmp_path / "rows.jsonl", rows)
    played = ask(ProgramAgent(solve, ScriptedModel(["7"])), path, len(rows), needs_answers=False)
    done = {e.steps[0].observation: (e.reward, e.success) for e in played if e.steps}
    assert done == {"text": (0, False), "reward": (2, True)}
    errors = "\n".join(episode.error for episode in played if episode.error)
    for cause in ("returned 7", "finite", "KeyError"):
        assert cause in errors


def test_a_game_takes_no_reward_from_its_player():
    agent = ProgramAgent(lambda task, base_url: {"reward": 1}, ScriptedModel(["+"]))
    specs = [EpisodeSpec("0", "pz/NumberLine-v0", 0)]
    make = partial(make_env, admissible_commands=True)
    (episode,) = run_episodes(agent, specs, make_env=make, limits=Limits(), seed=0)
    assert not episode.success
    assert "--data" in episode.error


@pytest.mark.parametrize(
    ("command", "cause"),
    [
        ("./solve.py", "python ./solve.py"),
        (f"{sys.executable} gone.py", "gone.py"),
        ("", "no program"),
    ],
)
def test_a_program_that_is_not_there_is_named(command, cause):
    with pytest.raises(AgentError, match=cause):
        load_agent(f"program:{command}", model=ScriptedModel(["7"]))


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux forks")
def test_modules_are_preloaded_and_each_episode_has_its_own_address_and_cache(tmp_path):
    script = tmp_path / "solve.py"
    script.write_text(
        "import os, sys\nassert 'wave' in sys.modules\n"
        "print(os.environ['ANTHROPIC_BASE_URL'], os.environ['DSPY_CACHEDIR'])"
    )
    path = write_rows(tmp_path / "rows.jsonl", [{"question": q, "answer": "7"} for q in "ab"])
    make = partial(ProgramAgent, f"{sys.executable} {script}", ScriptedModel(["7"]))
    played = ask(make(preload="wave"), path, count=2)
    assert len({word for episode in played for word in episode.steps[0].action.split()}) == 4
    assert "`absent` cannot be imported" in ask(make(preload="absent"), path)[0].error


def test_a_program_never_gets_the_users_key_for_anthropic(tmp_path, monkeypatch):
    own = {"ANTHROPIC_API_KEY": "mine", "ANTHROPIC_BASE_URL": "my-address"}
    for name, value in own.items():
        monkeypatch.setenv(name, value)
    script = tmp_path / "solve.py"
    clients = "def clients(): import openai, anthropic"
    script.write_text(f"import os\n{clients}\nprint(*map(os.getenv, {list(own)}))")
    path = write_rows(tmp_path / "rows.jsonl", [{"question": "a", "answer": "7"}])
    agent = ProgramAgent(f"{sys.executable} -S {script}", ScriptedModel(["7"]))
    printed = ask(agent, path)[0].steps[0].action.split()
    assert [word in own.values() for word in printed] == [False, False]


def test_helpers_and_factories_with_a_base_url_are_no_programs(tmp_path):
    file = tmp_path / "mine.py"
    file.write_text(
        "class Mine:\n    def act(self, turns): ...\n"
        "def ask(prompt, base_url): ...\n"
        "def make(api_key, base_url, size): ...\n"
    )
    assert complete_name(str(file)) == f"{file}:Mine"
    assert not needs_model(f"{file}:make")


def test_a_missing_path_in_the_option_files_is_named():
    with pytest.raises(AgentError, match=r"files names `absent\.txt`"):
        ProgramAgent("true", ScriptedModel(["7"]), files=["absent.txt"])
