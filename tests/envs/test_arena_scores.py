"""TextArena's games for one player: better play scores more, and success means a win."""

import itertools

import pytest
from gymnasium.wrappers import TimeLimit, TransformReward

from pz_envs import find, make_env, missing
from pz_envs._inspection import find_turn_limit
from pz_envs._wrapped import as_text_env
from pz_envs.arena import loading, rules

pytestmark = pytest.mark.skipif(bool(missing(find("pz/Hanoi-v0"))), reason="needs textarena")

NEED_MORE = {"Hangman", "WordLadder", "WordSearch", "Wordle", "UltimateTexasHoldem"}


def begin(name, seed=0, **settings):
    env = make_env(f"textarena:{name.removeprefix('Game')}-v0", settings=settings)
    env.reset(seed=seed)
    return env


def play(env, moves):
    *_, info = [env.step(move) for move in moves][-1]
    return info["score_norm"], info["success"]


def test_every_game_for_one_player_has_rules_or_is_refused():
    specs = loading._package().envs.registration.ENV_REGISTRY.values()
    alone = {
        spec.entry_point.split(".")[2]
        for spec in specs
        if "SinglePlayerState" in loading._source(spec.entry_point)
    }
    assert alone == {*rules.RULES, "GuessWho", "TwentyQuestions", "Klondike"}


@pytest.mark.parametrize("name", sorted(rules.RULES.keys() - NEED_MORE))
def test_nonsense_scores_nothing(name):
    env = begin(name)
    assert env._credit_at_cut() == 0
    assert "Reason: 0" not in env.step("?")[0]
    assert play(env, "?") == (0, False)


def test_a_game_without_rules_is_played_with_a_warning(monkeypatch):
    monkeypatch.delitem(rules.RULES, "Secretary")
    with pytest.warns(UserWarning, match="reward"):
        begin("Secretary")


@pytest.mark.parametrize(("pick", "result"), [(max, (1, True)), (min, (0, False))])
def test_bandit_pays_for_the_best_button(pick, result):
    env = begin("Bandit")
    means = env._game.state.game_state["ground_truth"]
    assert play(env, [pick(means, key=means.get)] * 21) == result


def test_one_set_is_a_twentieth_and_one_card_is_no_set():
    env = begin("Set")
    cards = dict(enumerate(env._game.state.game_state["board"], 1))
    found = next(
        three
        for three in itertools.combinations(cards, 3)
        if all(len({*trait}) != 2 for trait in zip(*map(cards.get, three), strict=True))
    )
    assert play(env, [str([*found]), "1, 1, 1", "1, 1, 1"]) == (0.05, False)


def test_wrong_digits_earn_nothing_and_the_solution_wins():
    assert play(begin("Cryptarithm"), ["S 1", "E 2", "?", "?"]) == (0, False)
    solution = map(" ".join, zip("SENDMORY", "95671082", strict=True))
    assert play(begin("Cryptarithm"), solution) == (1, True)


def test_credit_counts_from_the_start():
    score, _ = play(begin("Countdown"), ["0 2 *", "?", "?"])
    assert score == pytest.approx(1 - (600 - 532) / (532 - 100))


def test_full_credit_without_the_goal_is_no_win():
    env = begin("2048")
    env._game.state.game_state["score"] = 10**6
    assert play(env, "??") == (0.99, False)


def test_the_fifteen_puzzle_can_be_won():
    env = begin("FifteenPuzzle")
    env._game.board = [[1, 2, 3, 4], [5, 6, 7, 8], [9, 10, 11, 12], [13, 14, None, 15]]
    assert play(env, ["left"]) == (1, True)


def test_a_games_own_limit_is_the_default():
    assert find("textarena:TowerOfHanoi-v0-extreme").max_turns > 254
    assert find("textarena:2048-v0").max_turns > 1024
    assert find_turn_limit("textarena:LightsOut-v0", {"settings": {"max_turns": 300}}) > 300


@pytest.mark.parametrize("wrap", [lambda env: env, lambda env: TransformReward(env, float)])
def test_a_cut_game_pays_its_partial_credit(wrap):
    env = as_text_env(TimeLimit(wrap(make_env("pz/Hanoi-v0")), 4))
    env.reset(seed=0)
    steps = [env.step(env.expert_action()) for _ in range(4)]
    assert [(step[1], step[4]["score"]) for step in steps] == [(0, 0)] * 3 + [(1 / 3, 1 / 3)]


def test_equal_puzzles_have_one_id_and_hidden_ones_do_not():
    def count(name):
        return len({begin(name, seed)._task_id for seed in range(4)})

    assert [count(name) for name in ("Countdown", "LightsOut", "Mastermind")] == [1, 4, 4]


@pytest.mark.parametrize(
    "reply",
    [
        "I play [A C].\nGood luck!",
        "A holds [3, 2, 1], so not [A B] but [A C]",
        "[A C]\n<think>or [A B]</think>",
        "<action>A C</action>\nThen [A B].",
    ],
)
def test_the_move_is_found_on_any_line(reply):
    assert "C: [1]" in begin("TowerOfHanoi").step(reply)[0]
