"""The kept graph in a game with many starts."""

from dataclasses import replace

from pz_agents.planner.kept_graph import KeptGraph, do_states_recur, hash_key, list_keys
from pz_agents.planner.profile import Profile
from pz_agents.planner.replay import Episode, View


def walk(rooms, commands, *, won=False, instruction=""):
    rewards = [-1.0] * (len(commands) - 1) + [9.0 if won else -1.0]
    lists = [("a", "b")] * len(rooms)
    return Episode(
        instruction, list(rooms), lists, list(commands), rewards, terminated=won, won=won
    )


def build(episodes, max_states=99):
    return KeptGraph(episodes, View(), Profile(low=-9, high=9), max_states)


def find_start(episode, graph):
    return graph.find_wins().get(hash_key(list_keys(episode, View())[0]))


def test_ways_to_a_win_join_episodes():
    lost, elsewhere = walk("xyzq", "baa"), walk("uv", "a")
    graph = build([lost, elsewhere, walk("yw", "b", won=True)])
    assert find_start(lost, graph) == ("b", 1)
    assert find_start(elsewhere, graph) is None


def test_instruction_tells_states_apart():
    red = walk("xw", "a", won=True, instruction="red")
    blue = walk("xw", "b", won=True, instruction="blue")
    graph = build([red, blue])
    assert [find_start(episode, graph)[0] for episode in (red, blue)] == ["a", "b"]


def test_hidden_state_gives_no_way():
    won = walk("xw", "a", won=True)
    graph = build([won, walk("xyz", "aa")])
    assert not graph.is_deterministic
    assert find_start(won, graph) is None


def test_last_turns_defeat_counts_unless_by_a_clock():
    won = walk("xyw", "ab", won=True)
    timeout, unlucky = (
        replace(episode, terminated=True) for episode in (walk("zxq", "ba"), walk("xyq", "ab"))
    )
    assert build([won, timeout]).is_deterministic
    assert not build([won, unlucky]).is_deterministic


def test_graph_keeps_latest_states_that_fit():
    played = [walk([f"room {number}", "w"], "a", won=True) for number in range(50)]
    graph = build(played, max_states=10)
    assert len(graph) <= 10
    assert find_start(played[-1], graph)
    assert not find_start(played[0], graph)


def test_new_states_do_not_recur():
    played = [walk([f"room {number}", "w"], "a") for number in range(64)]
    assert not do_states_recur(played, View())
    assert do_states_recur(2 * played, View())
