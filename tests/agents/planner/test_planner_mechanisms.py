"""Each of the planner's mechanisms, beside the same case with its setting in `tuning` off."""

import numpy as np
import pytest
import torch

from pz_agents.planner.actor import PlannerActor
from pz_agents.planner.critic_learner import CriticLearner
from pz_agents.planner.diagnosis import diagnose
from pz_agents.planner.graph import Edge, Graph
from pz_agents.planner.kept_graph import KeptGraph, find_best_route, is_fixed
from pz_agents.planner.lessons import (
    find_imitation_bar,
    find_informative,
    find_lessons,
    measure_merit,
)
from pz_agents.planner.model_learner import Record
from pz_agents.planner.policy import Policy
from pz_agents.planner.profile import Profile, are_messages_idle, measure_profile
from pz_agents.planner.reader.display import split_display
from pz_agents.planner.reader.memory import State
from pz_agents.planner.reader.tokens import join_tokens, tokenize
from pz_agents.planner.replay import Episode, View
from pz_agents.planner.search import Root, expand_in_model, find_frontier, find_shallowest, search
from pz_agents.planner.settings import PlannerSettings
from pz_agents.planner.world_model import Chance, Classes, Prediction, _branch
from pz_agents.training.run import settings_of
from pz_agents.worldmodel.texts import Texts


def settings_with(**tuning):
    return PlannerSettings(env="pz/NumberLine-v0", width=8, layers=1, updates=12, tuning=tuning)


def policy_with(profile=None, **tuning):
    policy = Policy(settings_with(**tuning))
    policy.profile = profile or Profile()
    return policy


def episode(observations, commands, rewards=None, lists=None, **more):
    lists = lists or [("a", "b")] * len(observations)
    rewards = rewards or [0.0] * len(commands)
    return Episode("", list(observations), lists, list(commands), rewards, **more)


def state_of(text):
    return State((), tokenize(text))


def evaluate(policy, text="x", commands=("a", "b")):
    graph = Graph()
    node = graph.visit(policy.view.begin("").observe(text, commands), commands)
    policy.evaluate([node])
    return Root(graph, node, None, None)


def learn(policy, episodes):
    learner = CriticLearner(policy, settings_with())
    played = {one: Graph() for one in episodes}
    learner.learn(episodes, played, policy.profile, set(), np.random.default_rng(0))
    return learner


class Player:
    """One episode of an actor, in which the test gives the observations."""

    def __init__(self, policy, *, explore=False):
        self.texts = Texts()
        self.actor = PlannerActor(policy, self.texts, settings_with(), slots=1, explore=explore)

    def see(self, observation, after=None, *, valid=True, reward=0.0):
        info = {"admissible_commands": ("a", "b"), "score": 0, "instruction": "", "valid": valid}
        self.actor.note_step(0, None, reward)
        self.position = self.actor.position(
            0, observation, info, after and self.texts.intern(after)
        )
        return self

    def count(self, command, draws=20, before=lambda rng: None):
        """Return in how many of some draws it plays ``command``."""
        played = []
        for rng in map(np.random.default_rng, range(draws)):
            before(rng)
            played.append(self.texts.string(self.actor.choose([self.position], [rng])[0].command))
        return played.count(command)


@pytest.mark.parametrize(("penalty", "repeats"), [(5.0, False), (0.0, True)])
def test_a_refused_command_is_not_repeated_although_the_complaint_is_new_text(penalty, repeats):
    player = Player(policy_with(Profile(remembers=True), refusal_penalty=penalty))
    assert (player.see("A door.").see("No! A door.", "a", valid=False).count("a") > 0) == repeats


def test_partial_credit_for_a_forfeit_is_not_learned_from():
    player = Player(policy_with()).see("A door.").see("You forfeit.", "a", valid=False, reward=0.7)
    assert player.actor._plays[0].episode.rewards == [0]


@pytest.mark.parametrize(
    ("profile", "tuning", "repeats"),
    [
        (Profile(has_chance=True), {}, False),
        (Profile(has_chance=True), {"repeat_penalty": 0}, True),
        (Profile(has_chance=True, is_dense=True, lacks_gains=True), {}, True),
    ],
)
def test_a_fruitless_command_is_not_repeated_unless_every_turn_costs(profile, tuning, repeats):
    player = Player(policy_with(profile, **tuning))
    assert (player.see("A door.").see("A door.", "a").count("a") > 0) == repeats


@pytest.mark.parametrize("counts", [True, False])
def test_with_memory_tries_are_counted_by_the_list_until_the_return_has_a_new_high(counts):
    player = Player(policy_with(Profile(remembers=True, situation="list"), count_tries=counts))
    player.see("Start.").see("Lost.", "a", reward=-1).see("Lost.", "a").see("Back.", "b", reward=1)
    assert (player.count("a") == 0) == counts
    assert player.see("On.", "b", reward=1).count("a") > 0


def test_the_replay_shows_whether_a_repeated_command_does_the_same_again():
    def situation(observations):
        played = [episode(observations, "aaa")]
        return measure_profile(played, View(remembers=True), settings_with().tuning).situation

    assert [situation(shown) for shown in ("xyyy", "xyxy", "xxxy")] == ["list", "observation", ""]


def test_the_policy_head_imitates_the_best_episodes_and_decides_between_equal_values():
    policy = policy_with()
    played = [episode("xy", "ba"[n % 2], [n % 2], terminated=True) for n in range(8)]
    policy.words.add(one.words(policy.view) for one in played)
    learn(policy, played)
    player = Player(policy).see("x")
    player.count("a", 1)
    node = player.actor._plays[0].node
    assert node.prior["a"] > 0.505
    node.q = {"a": 0.5, "b": 0.5}
    assert player.count("a") == 20
    policy.tuning = policy.tuning.model_copy(update={"policy_weight": 0})
    assert player.count("a") < 20


@pytest.mark.parametrize(
    ("profile", "favourite"),
    [(Profile(remembers=True), "a"), (Profile(has_chance=True), "a"), (Profile(), "b")],
)
def test_policy_head_prefers_sure_wins_to_lucky_guesses(profile, favourite):
    policy = policy_with(profile)
    careful = [episode("xy", "a", [0.9], terminated=True) for _ in range(8)]
    guesses = [episode("xy", "b", [float(n < 5)], terminated=True) for n in range(8)]
    policy.words.add(one.words(policy.view) for one in careful)
    for _ in range(3):
        learn(policy, careful + guesses)
    prior = evaluate(policy).node.prior
    assert max(prior, key=prior.get) == favourite


def test_policy_head_imitates_the_best_quarter_of_a_fixed_game():
    policy = policy_with(Profile(remembers=True))
    rewards = [("a", 0.9)] * 8 + [("b", 1.0)] * 5 + [("c", 0.0)] * 3
    lists = [("a", "b", "c")] * 2
    played = [episode("xy", name, [reward], lists, terminated=True) for name, reward in rewards]
    policy.words.add(one.words(policy.view) for one in played)
    for _ in range(3):
        learn(policy, played)
    prior = evaluate(policy).node.prior
    assert prior["b"] > prior["a"]


def test_imitation_leaves_out_loops_and_what_follows_the_last_progress():
    played = episode("xyzywww", "abbaab", [1, -1, 1, 1, 0, 0])
    assert find_lessons(played, remembers=False) == {0: "a", 1: "a", 3: "a"}


def test_an_episode_is_ranked_by_its_peak_although_a_defeat_took_all_back():
    far, near = episode("xyz", "ab", [0.5, -1.5]), episode("xy", "b", [-1])
    merits = [*map(measure_merit, [near] * 7 + [far])]
    assert [merit >= find_imitation_bar(merits) for merit in merits] == [False] * 7 + [True]


def test_reading_is_imitated_although_it_leaves_the_list_as_it_is_and_a_complaint_is_not():
    def play(fruit):
        texts = ["A room.", "It is shut.", f"Take the {fruit}.", "A hall.", "Done."]
        lists = [("push", "read", "take")] * 3 + [("leave",), ()]
        return Episode("", texts, lists, ["push", "read", "take", "leave"], [0, 0, 0, 1], won=True)

    played = [*map(play, ("fig", "pear", "plum"))]
    assert find_informative(played) == {"read"}
    assert find_lessons(played[0], {"read"}) == {0: "read", 1: "read", 2: "take", 3: "leave"}
    assert "read" not in find_lessons(played[0]).values()


@pytest.mark.parametrize(("steps", "examples"), [(4, 1), (0, 0)])
def test_the_search_s_values_and_best_command_become_targets(steps, examples):
    policy = policy_with(imagined_steps=steps)
    root, learner = evaluate(policy), CriticLearner(policy, settings_with())
    root.node.edges = {"a": Edge(0.0, None), "b": Edge(1.0, None)}
    learner.add_searches([root.graph])
    found = [(row.values, row.best) for rows in learner.imagined for row in rows]
    assert found == [({"a": 0, "b": 1}, "b")] * examples


@pytest.mark.parametrize(("tuning", "tried"), [({}, "b"), ({"policy_in_search": 0}, "a")])
def test_the_policy_guides_which_edge_is_expanded(tuning, tried):
    policy = policy_with(**tuning)
    root = evaluate(policy)
    root.node.q, root.node.prior = {"a": 0.51, "b": 0.5}, {"a": 0.1, "b": 0.9}
    search(policy, [root], lambda policy, pairs: [None] * len(pairs), 1)
    assert root.node.withheld == {tried}


def test_optimism_tries_a_command_that_looks_a_little_worse_than_a_known_end():
    node = evaluate(policy_with()).node
    node.q, node.edges = {"a": 0.0, "b": 0.45}, {"a": Edge(0.5, None)}
    assert find_frontier(node, 1, 0.9, settings_with().tuning.optimism) == [(node, "b")]
    assert find_frontier(node, 1, 0.9, 0.0) == []


def test_breadth_first_search_goes_by_depth_and_ends_at_a_win():
    policy = policy_with()
    near, far = evaluate(policy).node, evaluate(policy, "y").node
    near.edges["a"] = Edge(0.0, far)
    assert find_shallowest(near) == [(near, "b")]
    far.edges["a"] = Edge(1.0, None)
    assert find_shallowest(near) == []


BOARD = "Board:\n {} | 1 | 2 \n---+---+---\n 3 | {} | {} \n---+---+---\n 6 | 7 | 8 \nMoves: a, b"


def replies(messages):
    """Return episodes in which an opponent answers the same first move in two ways."""
    boards = (BOARD.format("X", "O", 5), BOARD.format("X", 4, "O"))
    return [
        episode([BOARD.format(0, 4, 5), *[f"{message}\n{boards[n % 2]}"] * 2], "ab")
        for n, message in enumerate(messages)
    ]


def test_a_drawn_board_becomes_a_grid_without_its_messages():
    shown = split_display("O took 4.\n" + BOARD.format("X", "O", 5) + "\nScore: 3", ("a", "b"))
    assert join_tokens(shown.tokens) == "X12\n3O5\n678\nscore: 3"
    assert shown.messages == ("O took 4.", "Board:", "Moves: a, b")


def test_messages_are_idle_only_if_the_displays_tell_them():
    assert are_messages_idle(replies(["O took 4.", "O took 5."] * 3))
    assert not are_messages_idle(replies(["The wind rises.", "It rains.", "It snows."] * 2))


@pytest.mark.parametrize("off", [{}, {"chance_weight": 0}, {"drop_messages": False}])
def test_a_board_with_an_opponent_is_still_searched(off):
    played = replies(["O took 4.", "O took 5."] * 3)
    profile = diagnose(played, policy_with(**off), Record(), settings_with(**off)).profile
    assert (profile.has_chance, profile.can_imagine, profile.remembers) == (
        not off,
        not off,
        bool(off),
    )
    assert ("different results" in profile.no_search) == bool(off)


def test_running_costs_until_the_turn_limit_need_the_turn():
    played = [episode(f"{n}" * 4, "aba", [-1, -2, -1], terminated=True) for n in range(4)]
    profile = diagnose(played, policy_with(), Record(), settings_with()).profile
    assert (profile.remembers, profile.is_sparse) == (True, False)


def test_a_chance_node_is_the_certain_edits_and_one_of_the_others():
    outcomes = [(0, 0, False), (-1, 0, True)]
    classes = Classes({"edits": (), "outcomes": outcomes, "rewards": [0, -1]})
    options = [(0.99, 0, ("X",)), (0.25, 1, ("O",)), (0.75, 2, ("O",))]
    reward, branches = _branch(State((), tuple("...")), "a", options, [0, 0.8, 0.2], classes)
    assert reward == pytest.approx(-0.2)
    assert {"".join(state.observation): p for p, state in branches} == pytest.approx(
        {"X.O": 0.6, "XO.": 0.2}
    )


def test_a_chance_node_averages_the_values_of_its_branches():
    policy = policy_with(Profile(has_chance=True), chance_weight=1)
    root, chance = evaluate(policy), Chance(0.1, [(0.6, state_of("y")), (0.2, state_of("z"))])
    policy.predict = lambda steps: [Prediction(None, 0.0, None, 0.0, chance)]
    assert expand_in_model(policy, [(root, root.node, "a")]) == [None]  # not trusted yet
    policy.classes.trusts_chance = True
    (edge,) = expand_in_model(policy, [(root, root.node, "a")])
    assert edge.reward == pytest.approx(0.1 + 0.8 * 0.9 * root.node.q["a"])  # a blank critic


def test_a_cell_is_told_the_runs_beside_it_and_a_command_its_column():
    steps = [
        (state_of("1 2 3\n. . .\n. . .\nX . X"), "drop 2"),
        (state_of("1 2 3\n. . .\n. . .\nX X ."), "drop 3"),
    ]
    assert (
        policy_with(Profile(has_chance=True), board_features=False).read_steps(steps).board is None
    )
    batch = policy_with(Profile(has_chance=True)).read_steps(steps)
    runs, _, columns = batch.board
    second = batch.layout.size // 2
    assert columns.columns[columns.rows == 0].tolist() == [1, 5, 9, 13]
    gap, end, top = (set(runs.columns[runs.rows == cell]) for cell in (13, second + 14, 5))
    assert (gap & end) - top  # both would complete a line of X


def test_a_command_reads_the_sum_of_the_patterns_and_a_blocked_run_has_another():
    policy = policy_with(Profile(has_chance=True))
    boards = ("1 2 3\n. . .\n. . .\nX X .", "1 2 3\n. . .\n. . .\nX X O")
    reader, learned = policy.model.reader, []
    for board in boards:
        reader.zero_grad()
        reader(policy.read_steps([(state_of(board), "drop 1")])).commands.sum().backward()
        learned.append({*reader.board.in_board.grad[:, 0].nonzero()[:, 0].tolist()})
    assert learned[0] - learned[1]
    assert learned[1] - learned[0]


def test_a_number_that_is_the_sum_of_two_others_is_marked():
    steps = [(state_of("Add 3 and 4."), "take 7")]
    on, off = (policy_with(equations=flag).read_steps(steps).features for flag in (True, False))
    assert len(on.rows) == len(off.rows) + 1  # the 7 of the command


@pytest.mark.parametrize("known", [512, 0])
def test_an_imagined_state_is_offered_the_commands_that_its_text_names(known):
    things = [f"thing{n}" for n in range(60)]
    lists = [[("wait",), ("wait", f"take {thing}")] for thing in things]
    played = [episode(["Dark.", f"A {own[1][1][5:]}."], ["wait"], lists=own) for own in lists]
    profile = measure_profile(played, View(), settings_with(known_commands=known).tuning)
    offered = profile.find_candidates(state_of("A thing7 and a thing59."))
    assert set(offered) == ({"wait", "take thing7", "take thing59"} if known else set())


def test_the_kept_graph_joins_episodes_and_leads_to_untried_commands():
    played = [episode("xyxy", "aba"), episode("xzyw", "baa", [0, 0, 1], terminated=True, won=True)]
    assert is_fixed(played * 8)
    assert not is_fixed([*played * 8, episode("xz", "a")])
    assert [command for _, command in find_best_route(played)] == list("baa")
    graph, key = (
        KeptGraph(played, View(), Profile(discount=0.5, high=2.0)),
        (tokenize("x"), frozenset("ab"), 0),
    )
    assert graph.find_values(key, 0)["a"] == pytest.approx(0.5)  # a way that no episode took
    assert graph.find_values(key, 1) == pytest.approx({"a": 0.5, "b": 2.0})  # to `b` in z


@pytest.mark.parametrize(("room", "kept"), [(192, True), (0, False)])
def test_memory_keeps_what_a_command_revealed(room, kept):
    history, recipe = (
        View(remembers=True, revealed_tokens=room).begin(""),
        "Chop it, fry it, salt it. " * 3,
    )
    history.observe("A kitchen.", ("read",))
    history.add_command("read", 0.0)
    history.observe(recipe.replace("it", "leek", 3).replace("it", "yam", 3), ("read",))
    for turn in range(30):
        history.add_command("walk", 0.0)
        state = history.observe(f"There is a shelf{turn} here.", ("walk", f"open shelf{turn}"))
    assert any("leek" in entry.tokens for entry in state.memory) == kept


@pytest.mark.parametrize("scale", [1.0, 0.0])
def test_immediate_rewards_are_an_auxiliary_loss(scale):
    policy = policy_with(Profile(remembers=True, reward_scale=1.0, low=-1.0), reward_loss=scale)
    head = learn(policy, [episode("xyz", "ab", [1, -1])]).module.rewards
    assert bool(torch.any(head.linear != 0)) == bool(scale)


def test_the_notes_of_a_move_have_its_plan_and_the_imagined_state():
    policy = policy_with(Profile(knows_lists=True, turns=2.0))
    results = {("x", "a"): (0.0, state_of("y")), ("y", "b"): (1.0, None)}
    policy.predict = lambda steps: [
        Prediction(None, *results.get((state.observation[0], command), (0.0, None)), 1.0)
        for state, command in steps
    ]
    player = Player(policy).see("x")
    (choice,) = player.actor.choose([player.position], [np.random.default_rng(0)])
    assert choice.notes["values"] == pytest.approx({"a": 0.9, "b": 0.0})
    assert (choice.notes["plan"], choice.notes["imagined"]) == (["a", "b"], "y")
    assert choice.statistics["searched"] == 1


def weigh_costs(episodes, **tuning):
    values = {"algorithm": "planner", "env": "pz/NumberLine-v0", "tuning": tuning}
    policy = policy_with(Profile(remembers=True, win_rate=0.1), **tuning)
    return CriticLearner(policy, settings_of(values))._weigh_costs(episodes)


def test_costs_on_the_way_to_a_win_count_by_the_win_rate():
    lost = episode("xyz", "ab", [-0.5, 0.0], terminated=True)
    won = episode("xyz", "ab", [-0.5, 1.0], terminated=True, won=True)
    assert weigh_costs([lost, won]) == 0.1
    assert weigh_costs([lost, won], ignore_losses=False) == 1
    assert weigh_costs([lost]) == 1
    assert weigh_costs([won, episode("xyz", "ab", [0.5, -0.5])]) == 1


def test_weighed_costs_leave_the_penalty_of_a_defeat():
    policy = policy_with(Profile(remembers=True, low=-2.0), trace=1.0, least_gap=0.0)
    learner = CriticLearner(policy, settings_with())
    lost = episode("xyz", "ab", [-0.5, -1.0], terminated=True)
    graph, nodes = learner._rebuild(lost, False)
    policy.evaluate(nodes)
    full, weighed = (learner._reanalyse(lost, graph, nodes, 1.0, share) for share in (1.0, 0.1))
    assert weighed[nodes[0]].values["a"] - full[nodes[0]].values["a"] == pytest.approx(0.45)
    assert weighed[nodes[1]].values == {"b": -1.0}
