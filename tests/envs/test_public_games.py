"""TextWorldExpress, TextArena and FrozenLake: their rules, splits, experts and isolation."""

import importlib.util
import random
from contextlib import ExitStack, closing

import pytest

from pz_envs import ConfigError, DataError, find, make_env, missing, rows
from pz_envs.checks import check_env
from pz_envs.twx.repeats import first_equal_task


def needs(env_id):
    lack = missing(find(env_id))
    return pytest.mark.skipif(lack is not None, reason=str(lack))


twx, arena = needs("pz/TWX-Coin-v0"), needs("pz/Hanoi-v0")


def play_expert(env, seed):
    """Return the commands, and the last info."""
    commands, (_, info) = [], env.reset(seed=seed)
    while command := env.expert_action():
        commands.append(command)
        info = env.step(command)[4]
    return commands, info


@pytest.mark.parametrize(
    "env_id",
    [
        "pz/FrozenLake-v0",
        pytest.param("pz/TicTacToe-v0", marks=arena),
        pytest.param("pz/2048-v0", marks=[arena, pytest.mark.sweep]),
        pytest.param("pz/TWX-Sorting-v0", marks=[twx, pytest.mark.java, pytest.mark.sweep]),
    ],
)
def test_the_rules_hold(env_id):
    assert "going back" in check_env(env_id, seeds=(0,)).passed


@twx
@pytest.mark.java
class TestExpress:
    def test_gold_paths_win_every_game_in_one_java_process(self):
        with ExitStack() as stack:
            ids = [row.id for row in rows() if row.family == "twx"]
            envs = [stack.enter_context(closing(make_env(name, purpose="eval"))) for name in ids]
            assert all(play_expert(env, 0)[1]["success"] for env in envs)
            assert len({env._session.jvm.pid for env in envs}) == 1

    @pytest.mark.parametrize(
        ("purpose", "use_dev", "seed"),
        [("train", True, 7), ("eval", True, 10007), ("eval", False, 20007)],
    )
    def test_folds_have_the_seeds_of_the_package(self, purpose, use_dev, seed):
        with closing(make_env("pz/TWX-TWC1-v0", purpose=purpose, use_dev=use_dev)) as env:
            assert env.reset(options={"index": 7})[1]["task_id"].endswith(f"/{seed}")

    @pytest.mark.parametrize("name", ["Sorting", "Arithmetic", "TWC3"])
    def test_two_players_of_one_game_do_not_disturb_each_other(self, name):
        env_id = f"pz/TWX-{name}-v0"
        with closing(make_env(env_id)) as one, closing(make_env(env_id)) as other:
            commands, _ = play_expert(one, 3)
            one.reset(seed=3)
            start = one.snapshot()
            alone = [one.step(command) for command in commands]
            one.reset(seed=3)
            other.restore(start)
            for command, expected in zip(commands, alone, strict=True):
                assert one.step(command) == other.step(command) == expected

    @pytest.mark.parametrize("use_dev", [False, pytest.param(True, marks=pytest.mark.sweep)])
    @pytest.mark.parametrize("name", ["TWC1", pytest.param("TWC3", marks=pytest.mark.sweep)])
    def test_games_with_equal_starts_count_as_one(self, name, use_dev):
        first = {}
        with closing(make_env(f"pz/TWX-{name}-v0", purpose="eval", use_dev=use_dev)) as env:
            for index in range(100):
                text, info = env.reset(options={"index": index})
                assert first_equal_task(info["task_id"]) == first.setdefault(text, info["task_id"])

    def test_a_fatal_mistake_is_punished_and_scores_zero(self):
        with closing(make_env("pz/TWX-SimonSays-v0")) as env:
            listed = env.reset(seed=0)[1]["admissible_commands"]
            assert not env.step("dance")[4]["valid"]
            _, reward, is_over, _, info = env.step(min(set(listed) - {env.expert_action()}))
            assert (reward, is_over, info["score"]) == (-1, True, 0)

    @pytest.mark.parametrize("params", ["numRooms=2", "numLocations=99", "numLocations"])
    def test_wrong_parameters_are_named(self, params):
        with pytest.raises(ConfigError, match=params):
            make_env("pz/TWX-Coin-v0", params=params).reset(seed=0)


@arena
class TestArena:
    def test_hanoi_is_one_task_of_seven_moves(self):
        env = make_env("pz/Hanoi-v0")
        (commands, info), (_, other) = play_expert(env, 0), play_expert(env, 1)
        assert (len(commands), info["success"], info["task_id"]) == (7, True, other["task_id"])

    def test_two_illegal_moves_end_a_game(self):
        env = make_env("textarena:TowerOfHanoi-v0-medium")
        env.reset(seed=0)
        steps = [env.step(move) for move in ("A B", "A B", "[A B]")]
        assert [(step[4]["valid"], step[2]) for step in steps] == [
            (True, False),
            (False, False),
            (False, True),
        ]

    @pytest.mark.parametrize("name", ["Countdown", "LogicPuzzle"])
    def test_a_game_of_free_text_ends_at_nonsense_and_prints_nothing(self, name, capsys):
        env = make_env(f"textarena:{name}-v0")
        assert env.reset(seed=0)[1]["admissible_commands"] is None
        assert [env.step("dance")[1:3] for _ in range(2)] == [(0, False), (0, True)]
        assert capsys.readouterr().out == ""

    def test_bisection_finds_numbers_that_differ(self):
        env = make_env("pz/GuessTheNumber-v0")
        plays = [play_expert(env, seed) for seed in range(5)]
        assert all(info["success"] and len(commands) <= 6 for commands, info in plays)
        assert len({commands[-1] for commands, _ in plays}) > 1

    def test_games_and_the_global_generator_leave_each_other_alone(self):
        one, other = make_env("pz/2048-v0"), make_env("pz/2048-v0")
        assert one.reset(seed=1) == other.reset(seed=1)
        for move in ("up", "left", "down", "right"):
            before = random.getstate()
            step = one.step(move)
            assert random.getstate() == before
            random.random()
            assert other.step(move) == step

    @pytest.mark.parametrize(("opponent", "loses"), [("random", True), ("win-or-block", False)])
    def test_only_the_rule_always_blocks_a_tower(self, opponent, loses):
        env, wins = make_env("pz/ConnectFour-v0", opponent=opponent), 0
        for seed in range(6):
            env.reset(seed=seed)
            for _ in range(4):
                _, _, is_over, _, info = env.step("col 3")
                if is_over:
                    break
            wins += info["success"]
        assert (wins > 0) == loses

    @pytest.mark.parametrize(
        ("name", "cause"),
        [
            ("TwentyQuestions-v0", "OpenRouter"),
            ("Nim-v0", "several players"),
            ("TowerOfHanio-v0", "TowerOfHanoi-v0"),
        ],
    )
    def test_what_cannot_be_played_is_refused(self, name, cause):
        with pytest.raises(ConfigError, match=cause):
            make_env(f"textarena:{name}")

    @pytest.mark.skipif(not importlib.util.find_spec("nltk"), reason="needs nltk")
    @pytest.mark.sweep
    def test_a_word_list_is_asked_for_and_not_downloaded(self, monkeypatch):
        monkeypatch.setattr("nltk.data.path", [])
        monkeypatch.setattr("nltk.download", lambda *names, **more: pytest.fail("a download"))
        with pytest.raises(DataError, match=r"nltk\.downloader words"):
            make_env("textarena:Hangman-v0")


def test_lakes_of_two_splits_differ_and_the_expert_crosses_them():
    maps = []
    for purpose in ("train", "eval"):
        env = make_env("pz/FrozenLake-v0", purpose=purpose, size=3)
        infos = [play_expert(env, seed)[1] for seed in range(60)]
        assert all(info["success"] for info in infos)
        maps.append({info["task_id"] for info in infos})
    assert not maps[0] & maps[1]
    assert env.reset(seed=0)[0].startswith("P")
