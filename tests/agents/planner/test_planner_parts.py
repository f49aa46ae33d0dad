"""The planner's parts, on cases worked out by hand."""

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st

from pz_agents.planner.critic_learner import (
    CriticLearner,
    Example,
    balance_decisions,
    lambda_returns,
)
from pz_agents.planner.edits import apply_edits, find_edits
from pz_agents.planner.graph import Edge, Graph
from pz_agents.planner.model_learner import Record
from pz_agents.planner.policy import Policy
from pz_agents.planner.profile import find_common_sentences, measure_profile
from pz_agents.planner.reader import memory
from pz_agents.planner.reader.encoding import PATHS, encode
from pz_agents.planner.reader.layout import Layout
from pz_agents.planner.reader.memory import History, State
from pz_agents.planner.reader.network import Reader
from pz_agents.planner.reader.numbers import describe_numbers
from pz_agents.planner.reader.sparse import Sparse, group_maxima, layer_norm
from pz_agents.planner.reader.tokens import split_sentences, tokenize, tokenize_commands
from pz_agents.planner.reader.vocabulary import Vocabulary
from pz_agents.planner.replay import Episode, View, find_steps
from pz_agents.planner.search import Root, expand_in_model, find_frontier
from pz_agents.planner.settings import PlannerSettings
from pz_agents.planner.tuning import Tuning
from pz_agents.planner.world_model import Prediction


def state_of(text):
    return History("", (), remembers=False).observe(text, ())


def episode(observations, commands, rewards, terminated=True, instruction=""):
    lists = [("a", "b")] * len(observations)
    return Episode(instruction, observations, lists, commands, rewards, terminated=terminated)


@pytest.mark.parametrize(
    ("text", "tokens"),
    [
        ("Take -2.5 Coins. Go!", "take|-2.5|coins|. |go|! |\n"),
        ("#@ .#\n# AB#", "#|@| |.|#|\r|#| |A|B|#|\r"),
        ("S . .\n. # G", "S|.|.|\r|.|#|G|\r"),
        ("north\nsouth", "north|\n|south|\n"),
        ("Moves: 12\n#.\n.#", "moves|:|12|\n|#|.|\r|.|#|\r"),
        ("第417号红门。", "第|417|号|红|门|。 |\n"),
        ("你有12金币。\n他有34金币。", "你|有|12|金|币|。 |\n|他|有|34|金|币|。 |\n"),
        ("लाल दरवाज़ा", "लाल|दरवाज़ा|\n"),
        ("⬜️🟥\n🟥⬜️", "⬜️|🟥|\r|🟥|⬜️|\r"),
        ("a \x1b[31mred\x1b[0m door", "a|\x1b[31m|red|door|\n"),
        ("\x1b[41mS\x1b[0mF\nHG", "\x1b[41mS|F|\r|H|G|\r"),
        ("rnb\nppp\n...\nPPP", "r|n|b|\r|p|p|p|\r|.|.|.|\r|P|P|P|\r"),
    ],
)
def test_prose_is_read_by_words_and_boards_by_cells(text, tokens):
    assert "|".join(tokenize(text)) == tokens


def test_a_quantity_is_a_number_and_a_unit():
    assert tokenize("Take 48ml, a1 and 10H")[1:-1] == ("48", "ml", ",", "a1", "and", "10h")


def test_a_full_stop_ends_a_sentence_and_a_dot_on_a_board_does_not():
    assert len(split_sentences(tokenize("It is dark. You wait.\n..@\n.#."))) == 4


def test_commands_that_differ_only_in_case_keep_it():
    assert [t[0] for t in tokenize_commands(("Bxc3", "bxc3", "Nf3"))] == ["Bxc3", "bxc3", "nf3"]


def test_long_text_keeps_its_end():
    log = "It was cold last week. " * 200 + "Now it is hot."
    history = History(log, (), remembers=False)
    state = history.observe(log, ("heat", "cool"))
    assert "hot" in state.observation
    assert "hot" in state.instruction
    assert history.was_cut


TEXTS = st.text(alphabet="ab 12.,#\n-é", max_size=40)


@settings(deadline=None, max_examples=150)
@given(TEXTS, TEXTS, TEXTS)
def test_edits_give_back_the_next_text(before, command, after):
    old, new = state_of(before).observation, state_of(after).observation
    assert apply_edits(old, command, find_edits(old, command, new)) == new


def test_one_edit_serves_every_word_that_is_copied_from_the_command():
    start = tokenize("You are in the hall.")
    edits = [
        find_edits(start, f"go to {room}", tokenize(f"You are in the {room}."))
        for room in ("attic", "cellar")
    ]
    assert edits[0] == edits[1] == {4: (-1,)}


def test_memory_has_each_sentence_once_with_its_ages_and_not_what_is_always_shown():
    history = History("", (), remembers=True)
    for colour in ("Red", "Blue", "Red"):
        history.observe(f"A hall. {colour}.", ())
        history.add_command("wait", 0.0)
    entries = history.observe("A hall. Choose.", ()).memory
    assert {entry.tokens[0]: entry.ages for entry in entries} == {
        "red": 0b1010,
        "blue": 0b100,
        "wait": 0b111,
    }


def test_a_full_memory_keeps_the_sentence_that_a_command_names():
    history = History("", (), remembers=True)
    for turn in range(90):
        history.observe("The word is owl." if turn == 5 else f"You pass stone {turn}.", ())
        history.add_command("walk", 0.0)
    state = history.observe("Speak.", ("say owl", "say cat"))
    assert sum(len(entry.tokens) for entry in state.memory) <= memory.MAX_MEMORY_TOKENS
    assert any("owl" in entry.tokens for entry in state.memory)
    assert encode([state], [("say owl",)], Vocabulary()).features.height == state.size + 3


def test_a_command_reaches_the_goal_through_a_chain_of_unknown_words():
    state = state_of("Want ax. Ax by. By cz. Dq eu. Eu fw.")
    batch = encode([state], [("cz", "fw")], Vocabulary())
    goal = len(batch.layout.clauses)  # the first sentence, among all units
    rows = batch.paths.rows[batch.paths.columns == goal]
    assert [divmod(row, PATHS) for row in rows] == [(0, 3 + 2)]


def test_a_number_is_ranked_among_those_of_its_role():
    text = "You have 90 coins. Tea costs 7. Jam costs 12. Oil costs 3."
    features = describe_numbers(Layout([state_of(text)], [("buy",)])).features
    assert features[:, 15].tolist() == [1, 0, 0, 0]  # the largest of all
    assert features[:, 20].tolist() == [0, 0, 1, 0]  # the largest price


@settings(deadline=None, max_examples=40)
@given(st.lists(st.tuples(TEXTS, st.lists(TEXTS, min_size=1, max_size=3)), min_size=2, max_size=4))
def test_a_text_is_read_alike_alone_and_in_a_batch(turns):
    torch.manual_seed(0)
    reader, history = Reader(8, 2, word_scale=0.5), History("a b.", (), remembers=True)
    states, lists = [], [commands for _, commands in turns]
    for text, commands in turns:
        states.append(history.observe(text, commands))
        history.add_command(commands[0], 1.0)
    together = reader(encode(states, lists, Vocabulary())).commands
    alone = reader(encode(states[-1:], lists[-1:], Vocabulary())).commands
    torch.testing.assert_close(together[-len(alone) :], alone, atol=1e-4, rtol=1e-4)


def test_sparse_products_and_maxima_have_the_gradients_of_dense_ones():
    values = torch.tensor([[1.0, 5.0], [3.0, 2.0], [4.0, 0.0]], requires_grad=True)
    product = Sparse.join([(np.array([0, 0, 1]), np.array([0, 2, 2]), 2.0)], 2) @ values
    maxima = group_maxima(values, np.array([0, 0, -1]), 2)
    (product.sum() + 10 * maxima.sum()).backward()
    assert product.tolist() == [[10, 10], [8, 0]]
    assert maxima.tolist() == [[3, 5], [0, 0]]
    assert values.grad.tolist() == [[2, 12], [10, 0], [4, 4]]
    assert group_maxima(-values.detach(), np.array([0, 0, -1]), 2).tolist() == [[-1, -2], [0, 0]]


@pytest.mark.parametrize("width", [12, 32, 64, 96])
def test_the_row_kernels_agree_with_torch_at_any_width(width):
    torch.manual_seed(0)
    values, weights = torch.randn(6, width, requires_grad=True), torch.randn(5, width)
    rows, columns = np.array([0, 0, 2, 1]), np.array([5, 1, 1, 3])
    dense = torch.zeros(3, 6).index_put_(
        tuple(map(torch.tensor, (rows, columns))), torch.tensor(0.5)
    )
    said, expected = layer_norm(values), torch.layer_norm(values, [width])
    maxima = group_maxima(said, np.array([0, 0, 1, -1, 0, 1]), 2)
    said = torch.cat([Sparse.join([(rows, columns, 0.5)], 3) @ said, maxima])
    maxima = torch.stack([expected[[0, 1, 4]].amax(0), expected[[2, 5]].amax(0)])
    expected = torch.cat([dense @ expected, maxima])
    torch.testing.assert_close(said, expected)
    torch.testing.assert_close(*(torch.autograd.grad(y, values, weights) for y in (said, expected)))


def test_values_are_backed_up_past_a_loop_and_the_search_stops_at_a_known_win():
    graph = Graph()
    start, near = (graph.visit(State((), (name,)), ("a", "b")) for name in "xy")
    start.q, near.q = {"a": 0.9, "b": 0.9}, {"a": 0.2, "b": 0.1}
    start.edges = {"a": Edge(0.0, start), "b": Edge(-0.1, near)}
    assert find_frontier(start, 1, 0.5, 0.1) == [(near, "a")]
    near.edges["b"] = Edge(1.0, None)
    graph.back_up(0.5, -1.0)
    assert [start.backed_up(command, 0.5) for command in "ab"] == pytest.approx([0.2, 0.4])
    assert find_frontier(start, 1, 0.5, 0.1) == []


@pytest.mark.parametrize(
    ("reward", "is_training", "is_used"),
    [(-1, True, False), (0, True, False), (1, True, True), (-1, False, True)],
)
def test_a_predicted_defeat_is_withheld_in_training(reward, is_training, is_used):
    policy, graph = Policy(PlannerSettings(env="pz/NumberLine-v0")), Graph()
    policy.predict = lambda steps: [Prediction((reward, 0, True), reward, None, 1.0)]
    node = graph.visit(state_of("A lock."), ("try",))
    root = Root(graph, node, None, None, is_training=is_training)
    (edge,) = expand_in_model(policy, [(root, node, "try")])
    assert edge == (Edge(reward, None) if is_used else None)


def test_a_choice_made_once_weighs_as_much_as_a_routine_of_many_turns():
    lists = [("pack",), *[("left", "right"), ("right", "left")] * 2]
    episode = Episode("", [""] * 6, [*lists, ()], [listed[0] for listed in lists])
    examples = [Example(None, listed, {}, True, 0.0) for listed in lists]
    assert balance_decisions(examples, [episode]).tolist() == [1, 0.25, 0.25, 0.25, 0.25]


def test_with_memory_waiting_until_the_turn_limit_is_worth_nothing():
    chosen = PlannerSettings(env="pz/NumberLine-v0", memory="always")
    policy, waited = Policy(chosen), episode(["x"] * 3, ["a", "b"], [0, 0], terminated=False)
    learner = CriticLearner(policy, chosen)
    graph, nodes = learner._rebuild(waited, False)
    policy.evaluate(nodes)
    assert min(nodes[-1].q.values()) > 0
    assert learner._reanalyse(waited, graph, nodes, 1.0, 1.0)[nodes[1]].values == {"b": 0}


def test_lambda_returns_charge_no_exploring_command_to_the_one_before():
    values = [{"a": 0.0}, {"good": 1.0, "bad": 0.0}]
    assert lambda_returns([0, 0], ["a", "bad"], values, 0.5) == [0.5, 0]
    assert lambda_returns([0, 1], ["a", "bad"], values, 0.5) == pytest.approx([0.95, 1])


@pytest.mark.parametrize(("best", "least_gap", "first"), [(1, 0, 0.1), (1, 0.2, 0), (-1, 0.2, 0.1)])
def test_a_small_gap_is_taken_for_noise_unless_all_values_are_negative(best, least_gap, first):
    values = [{"a": 0.0}, {"a": best - 0.1, "b": best}]
    assert lambda_returns([0, 0], "aa", values, 1.0, 1.0, least_gap)[0] == pytest.approx(first)


def test_another_result_of_the_same_step_is_a_contradiction_unless_time_ran_out():
    doors = [episode([cue, "door", "end"], ["a", "a"], [0, won]) for won, cue in enumerate("xy")]
    assert find_steps(doors, View()).contradictions == 1
    steps = find_steps([episode(["x", "x", "x", "late"], ["a"] * 3, [0, 0, -1])], View())
    assert (steps.contradictions, steps.timeout) == (0, 3)


def test_the_profile_follows_the_game_s_instructions_returns_and_length():
    episodes = [
        episode(["x"] * 21, ["a"] * 20, [0] * 19 + [900], instruction="Play. Find tea."),
        episode(["x", "y"], ["b"], [-100], instruction="Play. Find jam."),
    ]
    profile = measure_profile(episodes, View(find_common_sentences(episodes)), Tuning())
    assert profile.common == (("play", ". "),)
    assert (profile.low, profile.high, profile.discount) == pytest.approx((-150, 950, 29 / 30))


@pytest.mark.parametrize(
    ("accuracies", "has_failed"),
    [([0.0] * 5, True), ([0.1, 0.2, 0.3, 0.4, 0.5, 0.6], False), ([0.9] + [0.5] * 9, False)],
)
def test_a_model_is_given_up_only_if_it_is_poor_and_does_not_improve(accuracies, has_failed):
    assert Record(accuracies).has_failed == has_failed


def test_a_model_is_not_given_up_because_its_events_begin_to_count():
    record = Record([0.0, 0.1, 0.5], events=59)
    for right in 0, 0, 0, 1, 3:
        record.add(others=[True] * 10, events=[n < right for n in range(10)])
    assert not record.has_failed
    for _ in range(5):
        record.add(others=[True] * 10, events=[False] * 10)
    assert record.has_failed
