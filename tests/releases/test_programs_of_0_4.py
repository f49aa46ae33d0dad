"""Games, agents, algorithms and stores of release 0.4.0 that later features must leave working."""

import pickle
import re
from collections import Counter

import gymnasium
import pytest
from gymnasium import spaces
from gymnasium.wrappers import TimeLimit, TransformReward

from pz_agents._legacy.run_names import follow_run_name
from pz_agents.algorithms import load_algorithm
from pz_agents.sdk.loading import complete_name, needs_model
from pz_agents.sdk.pickling import Fingerprint
from pz_agents.search import Planner
from pz_agents.training.verdict import Verdict, compare
from pz_agents.types import Action
from pz_bench.matrix.selection import read_options
from pz_envs import Outcome, TextEnv
from pz_envs._wrapped import as_text_env
from pz_envs.checks import check_env

MOVES = {"north": 1}
NAMES = ["south", "north"]


class Hall(gymnasium.Env):
    """Declares numbers; ``wins`` says whether an action is the right one."""

    action_space = spaces.Discrete(2)

    def __init__(self, **info):
        self.info = info

    def reset(self, *, seed=None, options=None):
        return "A hall.", self.info

    def step(self, action):
        won = bool(self.wins(action))
        return "On.", float(won), won, False, self.info

    def wins(self, action):
        return action == 1


def by_method(self, action):
    return action.strip() == "north"


def by_comparison(self, action):
    return action in ("north", "n")


def by_table(self, action):
    return MOVES.get(action)


def by_pattern(self, action):
    return re.match("n", action)


def by_number(self, action):
    action = NAMES[action]
    return action == "north"


def hall(wins, **info):
    return type("Game", (Hall,), {"wins": wins})(**info)


class Words(gymnasium.ActionWrapper):
    def action(self, action):
        return NAMES.index(action)


class Numbers(gymnasium.ActionWrapper):
    action_space = spaces.Discrete(2)

    def action(self, action):
        return NAMES[action]


@pytest.mark.parametrize(
    "game", [*map(hall, (by_method, by_comparison, by_table, by_pattern)), Words(Hall())]
)
def test_a_game_that_declares_numbers_and_reads_text_gets_text(game):
    env = as_text_env(game)
    assert env.reset(seed=0)[1]["admissible_commands"] is None
    assert env.step("north")[1] == 1


@pytest.mark.parametrize("game", [Hall(), hall(by_number), Numbers(hall(by_method))])
def test_a_game_that_reads_numbers_gets_numbers(game):
    env = as_text_env(game)
    assert env.reset(seed=0)[1]["admissible_commands"] == ("0", "1")
    assert env.step("1")[1] == 1


def test_the_check_accepts_listed_words_that_the_game_reads():
    assert check_env(lambda: as_text_env(hall(by_method, admissible_commands=NAMES)))


class Talker(TextEnv):
    word = "You"

    def _start(self, seed, options):
        self._is_over = False
        self._secret = 7
        return Outcome("Hi.", 0, extra={"seen": Counter("aab")})

    def _advance(self, command):
        return Outcome(self._respond(command), 0)

    def _respond(self, command):
        return f"{self.word} {command}."


def test_a_game_keeps_its_class_its_own_names_and_its_extras_under_a_time_limit():
    game = Talker()
    assert as_text_env(TimeLimit(game, 2)) is game
    assert game.reset(seed=0)[1]["extra"]["seen"].most_common(1) == [("a", 2)]
    assert [game.step("go")[::3] for _ in range(2)] == [("You go.", False), ("You go.", True)]


def test_a_wrapped_game_has_its_attributes_read_and_set():
    game = Talker()
    env = as_text_env(TransformReward(game, lambda reward: reward + 1))
    env.reset(seed=0)
    env.word = "We"
    assert (env.unwrapped, env._secret, env.step("go")[:2]) == (game, 7, ("We go.", 1))


def test_a_scripts_constants_keep_their_hashes_and_load(tmp_path):
    def digest(value):
        parts = Fingerprint(tmp_path)
        parts.add(value)
        return parts._hash.hexdigest()[:8]

    assert digest(Outcome("x", 0)) == "5cd5003d"
    assert (digest(Action("x")), digest(Planner)) == ("1c30db32", "be5404f6")
    for outcome in (Outcome("x", 0), Outcome("x", 0, truncated=True)):
        assert pickle.loads(pickle.dumps(outcome)) == outcome


def test_helpers_and_factories_with_a_base_url_are_no_programs(tmp_path):
    file = tmp_path / "mine.py"
    file.write_text(
        "class Mine:\n    def act(self, turns): ...\n"
        "def ask(prompt, base_url): ...\n"
        "def make(api_key, base_url, size): ...\n"
    )
    assert complete_name(str(file)) == f"{file}:Mine"
    assert not needs_model(f"{file}:make")


def test_an_algorithm_built_on_distill_keeps_its_advantages(tmp_path):
    file = tmp_path / "mine.py"
    file.write_text(
        "from pz_agents.algorithms import distill, grpo\n"
        "MINE = distill.DISTILL._replace(loss=grpo.loss)\n"
        "EXACT = distill.DISTILL._replace(defaults=distill.Options(divergence='forward'))\n"
    )
    losses = [load_algorithm(f"{file}:{name}").defaults.divergence for name in ("MINE", "EXACT")]
    assert losses == ["sampled", "forward"]


@pytest.mark.parametrize("name", ["graph", "go-explore"])
def test_a_built_in_matrix_is_selected_from_by_either_name_of_a_method(name):
    unset = dict.fromkeys(("data", "episodes", "models", "seeds", "overrides", "suite", "prices"))
    chosen = read_options(matrix="priorzero", agents=[name], envs=["pz/Zork1-v0"], **unset)
    assert not chosen.added
    assert {cell.method for cell in chosen.split_cells()[0]} == {"graph"}


def test_a_default_folder_is_found_by_its_name_with_the_colon(tmp_path):
    old, new = tmp_path / "runs/graph-game.py:Door-s0", tmp_path / "runs/graph-game-Door-s0"
    assert follow_run_name(str(old)) == str(old)
    new.mkdir(parents=True)
    assert follow_run_name(f"--model={old}/policy") == f"--model={new}/policy"
    old.mkdir()
    assert follow_run_name(str(old)) == str(old)


def test_a_verdict_has_the_score_where_points_lie_below_zero():
    played = {"return": [1, -1], "points": [1, -1], "success": [1, 0], "score": [1, 0]}
    comparison = compare("game", {}, played | {"clipped": [0, 1]}, {})
    assert comparison.measure == "reward"
    assert Verdict(1, (comparison,)).metrics()["verdict/after_score"] == 0.5
