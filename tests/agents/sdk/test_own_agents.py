"""What a newcomer's own agent meets: commands, names, errors, limits and the files of its id."""

import textwrap

import pytest

from pz_agents.errors import AgentError
from pz_agents.rollout import Limits
from pz_agents.rollout.evaluate import MAX_EPISODES, play_held_out
from pz_agents.rollout.loop import MAX_REPLY_CHARS
from pz_agents.sdk import load_agent
from pz_agents.sdk.loading import complete_name
from pz_agents.sdk.sources import source_hash
from pz_envs import catalog
from pz_envs.errors import ConfigError


@pytest.fixture
def write(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def write(name, text):
        path = tmp_path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(textwrap.dedent(text).lstrip("\n"))
        return str(path)

    return write


def play(agent, env_id="pz/NumberLine-v0"):
    (trajectory,) = play_held_out(agent, env_id, 1, limits=Limits(turns=1), seed=0)
    return trajectory


@pytest.mark.parametrize(
    ("code", "asked"),
    [
        ("def agent(o, info): return info['admissible_commands'][0]", True),
        ("def agent(o, info): return '+'\nagent.needs_admissible_commands = True", True),
        (
            "class agent:\n"
            "    def act(self, turns): return [t.info['admissible_commands'][0] for t in turns]",
            True,
        ),
        ("def agent(o, info): return '+'", True),
        (
            "def agent(o, info): return (info['admissible_commands'] or '+')[0]\n"
            "agent.needs_admissible_commands = False",
            None,
        ),
    ],
)
def test_an_agent_gets_the_commands_unless_it_declines(write, monkeypatch, code, asked):
    make_env, seen = catalog.make_env, []

    def make_and_note(env_id, **kwargs):
        seen.append(kwargs["admissible_commands"])
        return make_env(env_id, **kwargs)

    monkeypatch.setattr(catalog, "make_env", make_and_note)
    assert play(load_agent(write("mine.py", code) + ":agent")).status == "ok"
    assert seen == [asked]


def test_an_environment_without_commands_is_named_as_the_cause(write):
    file = write("mine.py", "def agent(o, info):\n    return info['admissible_commands'][0]")
    error = play(load_agent(file), "pz/Countdown-v0").error
    assert "needs admissible commands, and pz/Countdown-v0 lists none" in error
    assert "(mine.py, line 2)" in error


def test_an_error_names_the_last_line_of_the_users_code(write):
    code = """
        import json
        def parse(text):
            return json.loads(text)
        def agent(observation, info):
            return parse("no JSON")
    """
    error = play(load_agent(write("mine.py", code) + ":agent")).error
    assert error.startswith("JSONDecodeError: ")
    assert error.endswith("(mine.py, line 3)")


def test_an_error_in_a_constructor_names_its_line(write):
    code = "class Mine:\n    def __init__(self): 1 / 0\n    def act(self, turns): return []"
    with pytest.raises(AgentError, match=r"ZeroDivisionError.*\(mine.py, line 2\)"):
        load_agent(write("mine.py", code))


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("from os.path import relpath\ndef polite(text, facts): return ''", "polite"),
        ("def add(a, b): return a + b\ndef polite(observation, info): return ''", "polite"),
        ("from pz_agents.prompting import ZeroShot\nclass Mine(ZeroShot): pass", "Mine"),
    ],
)
def test_a_file_with_one_agent_needs_no_name(write, code, name):
    file = write("mine.py", code)
    assert complete_name(file) == f"{file}:{name}"


def test_a_file_with_several_agents_or_none_says_what_to_type(write):
    write("two.py", "def a(o, info): return ''\ndef b(o, info): return ''")
    with pytest.raises(AgentError, match=r"Name one: two.py:a or two.py:b$"):
        load_agent("two.py")
    write("none.py", "def make(): pass")
    with pytest.raises(AgentError, match=r"^Name the agent: none.py:NAME.*It has: make$"):
        load_agent("none.py")


def test_a_reply_past_the_limit_fails_its_episode_and_is_not_kept(write):
    file = write("big.py", f"def big(o, info): return 'a' * {MAX_REPLY_CHARS + 1}")
    trajectory = play(load_agent(file))
    assert (trajectory.status, trajectory.steps) == ("failed", ())
    assert "2,000,001 characters; the limit is 2,000,000" in trajectory.error


def test_too_many_episodes_are_refused():
    with pytest.raises(ConfigError, match="the limit is 1,000,000"):
        play_held_out(load_agent("random"), "pz/NumberLine-v0", MAX_EPISODES + 1)


def test_the_hash_does_not_depend_on_where_the_files_lie(write):
    code = "def agent(name, info): return open(f'prompts/{name}.txt').read()"
    hashes = set()
    for folder in ("one", "two [2]"):
        write(f"{folder}/prompts/a.txt", "the same")
        file = write(f"{folder}/mine.py", code)
        hashes.add(source_hash(file, lambda path: False, with_folders=True))
    assert len(hashes) == 1
    assert source_hash("one/mine.py") not in hashes
