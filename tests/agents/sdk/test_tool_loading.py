"""Which callables of a file or an environment class are offered as tools."""

import functools
from types import SimpleNamespace

from tool_chats import PlannedModel, ask, calling, write_rows

from pz_agents.llm_rl.rewards import Rewards
from pz_agents.sdk.tool_agent import ToolAgent
from pz_agents.sdk.tools import describe_tools, load_tools, methods_of

SOURCE = '''
import functools, types
from os.path import join

@functools.lru_cache
def cached(key: str, times: int = 1) -> str:
    """Repeat a key.\x20

    Args:\x20\x20
        key: The key.\x20
        times: How often.
    """
    return key * times

twice = functools.partial(cached, times=2)

class _Clock:
    def __call__(self) -> int:
        """Tell the time."""
        return 12

clock = _Clock()

@lambda function: types.SimpleNamespace(invoke=function)
def foreign() -> int:
    """Be another framework's tool."""
'''


def test_every_callable_of_a_file_is_offered_or_named(tmp_path, caplog):
    (tmp_path / "mixed.py").write_text(SOURCE)
    tools, _ = load_tools(str(tmp_path / "mixed.py"))
    functions = [schema["function"] for schema in describe_tools(tools)]
    offered = {f["name"]: list(f["parameters"]["properties"]) for f in functions}
    assert offered == {"cached": ["key", "times"], "twice": ["key"], "clock": []}
    assert tools[1](key="a") == "aa"
    assert [record.getMessage().split()[0] for record in caplog.records] == ["`foreign`"]


class Counter:
    def reset(self, **row):
        self.count = 0
        self.api_key, self.headers = "hidden", {"Authorization": "hidden"}

    def add(self) -> None:
        """Add one."""
        self.count += 1

    @classmethod
    def kind(cls) -> str:
        """Tell the kind."""

    @staticmethod
    @functools.cache
    def limit() -> int:
        """Tell the limit."""


def test_decorated_methods_are_tools():
    schemas = describe_tools(methods_of(Counter()))
    assert [schema["function"]["name"] for schema in schemas] == ["add", "kind", "limit"]


def counted(environments):
    return [environment.count for environment in environments]


def test_a_reward_function_reads_the_environments(tmp_path):
    model = PlannedModel([calling(("add", {}), ("add", {})), "done"])
    path = write_rows(tmp_path / "rows.jsonl", [{"question": "Count.", "answer": "2"}])
    settings = SimpleNamespace(
        agent="tools", env_reward=None, reward_function=f"{__file__}:counted", reward_model=None
    )
    agent = ToolAgent(model, Counter)
    assert "environment_state" not in ask(agent, path)[0].steps[0].notes
    agent.notes_environments = True
    (episode,) = Rewards(settings, model)(ask(agent, path))
    assert "hidden" not in str(episode.steps[0].notes)
    assert episode.reward == 2
