"""The explorer: what it finds in a house with a dark cellar, and that Jericho's games repeat."""

from __future__ import annotations

import json
import random
from collections import Counter
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, ClassVar

import numpy as np
import pytest

from pz_agents.baselines.explore import ExploreAgent, Explorer
from pz_agents.baselines.explore.archive import Archive
from pz_agents.baselines.explore.knowledge import Knowledge, Rule, State
from pz_agents.baselines.explore.line import Line
from pz_agents.errors import AgentError
from pz_agents.rollout import EpisodeSpec, Limits, run_episodes
from pz_agents.sdk.loading import load_object
from pz_agents.sdk.object_names import name_of
from pz_envs._formats import FORMAT_KEY, FORMAT_VERSION, NewerFormatError
from pz_envs.datasets import find_file
from pz_envs.errors import ConfigError
from pz_envs.jericho.env import JerichoEnv
from pz_envs.textenv import Outcome, TextEnv, World

PLAYER, LAMP, GOLD, STONE = 1, 2, 3, 4
HALL, ATTIC, CELLAR = 10, 11, 12
WAYS = {"up": {HALL: ATTIC, CELLAR: HALL}, "down": {HALL: CELLAR, ATTIC: HALL}}


class House(TextEnv):
    """Gold lies in the cellar, where a player without the lamp dies; only two things can be held.

    5 points for the gold, 5 more for bringing it to the attic.
    """

    family: ClassVar[str] = "house"
    can_snapshot: ClassVar[bool] = True

    def _start(self, seed: int, options: Mapping[str, Any]) -> Outcome:
        self._task_id, self._max_score, self._instruction = "house", 10.0, "Look for gold."
        self._holders = [0, HALL, ATTIC, CELLAR, HALL]
        self._score = 0.0
        return self._outcome_now()

    def _outcome_now(self, over: bool = False) -> Outcome:
        place = self._holders[PLAYER]
        commands = [way for way, places in WAYS.items() if place in places]
        for thing, name in ((LAMP, "lamp"), (GOLD, "gold"), (STONE, "stone")):
            if self._holders[thing] in (place, PLAYER):
                verb = "take" if self._holders[thing] == place else "drop"
                commands.append(f"{verb} {name}")
        text = f"You are at {self._holders}."
        return Outcome(text, self._score, terminated=over, admissible_commands=tuple(commands))

    def _advance(self, command: str) -> Outcome:
        place = self._holders[PLAYER]
        if command in WAYS:
            self._holders[PLAYER] = place = WAYS[command].get(place, place)
        elif command not in ("look", "wait"):
            verb, name = command.split()
            thing = {"lamp": LAMP, "gold": GOLD, "stone": STONE}[name]
            if verb == "drop":
                self._holders[thing] = place
            elif self._holders.count(PLAYER) < 2:
                self._holders[thing] = PLAYER
        if self._holders[GOLD] == PLAYER:
            self._score = max(self._score, 10.0 if place == ATTIC else 5.0)
        return self._outcome_now(over=place == CELLAR and self._holders[LAMP] != PLAYER)

    def _save(self) -> bytes:
        return json.dumps([self._holders, self._score]).encode()

    def _load(self, engine: bytes, header: Mapping[str, Any]) -> None:
        self._holders, self._score = json.loads(engine)

    def world(self) -> World:
        return World(PLAYER, np.array(self._holders), np.zeros(5, int))


def start(env: TextEnv, seed: int = 0) -> TextEnv:
    env.reset(seed=seed)
    return env


def replay(env: TextEnv, commands: list[str], seed: int = 0) -> float:
    _, info = env.reset(seed=seed)
    for command in commands:
        _, _, _, _, info = env.step(command)
    return float(info["score"])


def saved(explorer: Explorer, folder: Path) -> dict[str, Any]:
    explorer.save(folder / "saved.json")
    return json.loads((folder / "saved.json").read_text())


@pytest.mark.parametrize("seed", range(10))
def test_what_it_needs_is_brought_and_what_it_does_not_is_put_down(seed):
    explorer = Explorer(start(House()), seed)
    best = explorer.run(300)
    assert best.score == 10.0
    assert replay(House(), best.script()) == 10.0


class Quiz(House):
    """Nothing is listed and no object changes; the answers no, no, yes win."""

    def _start(self, seed, options):
        super()._start(seed, options)
        return Outcome("Ready?", 0.0, admissible_commands=())

    def _advance(self, command):
        right = command == ("no", "no", "yes")[int(self._score)]
        self._score += right
        text, won = ("Ready?", "Now?", "Sure?", "Done.")[int(self._score)], self._score == 3
        return Outcome(text, 10.0 * won, terminated=won or not right, admissible_commands=())


class Shower(House):
    """10 points for a wash, which is listed only with empty hands; all is held at first."""

    def _start(self, seed, options):
        super()._start(seed, options)
        self._holders = [0, HALL, *[PLAYER] * 12]
        return self._advance("wait")

    def _advance(self, command):
        if command.startswith(("take", "drop")):
            self._holders[int(command.split()[1])] = PLAYER if "take" in command else HALL
        things = list(enumerate(self._holders))[2:]
        commands = [f"{'drop' if at == PLAYER else 'take'} {thing}" for thing, at in things]
        commands += [] if PLAYER in self._holders else ["wash"]
        self._score = max(self._score, 10.0 * (command == "wash" and "wash" in commands))
        return Outcome("A bathroom.", self._score, admissible_commands=tuple(commands))

    def world(self):
        return World(PLAYER, np.array(self._holders), np.zeros(len(self._holders), int))


@pytest.mark.parametrize("game", [Quiz, Shower])
def test_it_answers_questions_and_tries_empty_hands(game):
    assert replay(game(), Explorer(start(game())).run(1000).script()) == 10.0


class Vault(House):
    """Of 200 levers only the last scores. They are listed in one state alone: the first."""

    def _start(self, seed, options):
        super()._start(seed, options)
        levers = tuple(f"pull lever{number}" for number in range(200))
        return Outcome("A vault.", 0.0, admissible_commands=levers)

    def _advance(self, command):
        return Outcome("Clunk.", 10.0 * (command == "pull lever199"), terminated=True)


def test_each_untried_command_is_given_once():
    explorer = Explorer(start(Vault()))
    for _ in range(10):
        list(explorer._try_untried())
    assert (explorer.steps, explorer.best.score) == (200, 10.0)


def test_a_run_leaves_no_listed_command_untried():
    explorer = Explorer(start(Vault()))
    assert explorer.run(500).score == 10.0
    assert not explorer._archive.offers.untried


def test_a_command_is_untried_until_it_is_given_where_it_is_listed():
    archive = Archive(start(House()), None, ())
    hall = archive.best.place
    assert {*archive.offers.untried} == {(hall, "up"), (hall, "down"), (hall, "take stone")}
    archive.commands(walk(archive, "take stone"))  # lists "drop stone", which works anywhere
    assert {*archive.offers.untried} == {(hall, "up"), (hall, "down")}


class Armoury(House):
    """Whatever is thrown at the player kills. The lamp makes each room safe to enter."""

    def _advance(self, command):
        outcome = super()._advance("wait" if command.startswith("throw") else command)
        commands = (*outcome.admissible_commands, "throw sword at self", "throw sword at wall")
        over = outcome.terminated or command.endswith("self")
        return replace(outcome, terminated=over, admissible_commands=commands)


def test_a_kind_of_command_that_has_killed_at_three_places_is_left_out():
    archive = Archive(start(Armoury()), None, ())
    walk(archive, "throw lamp at self")
    walk(archive, "up, throw stone at self")
    assert "throw sword at self" in archive.commands(walk(archive, "up"))
    walk(archive, "up, take lamp, down, down, throw gold at self")
    commands = archive.commands(walk(archive, "up"))
    assert "throw sword at wall" in commands
    assert "throw sword at self" not in commands
    assert "throw sword at self" in archive.lists[-1], "a saved file keeps the whole list"


def test_waiting_promises_little_after_it_brought_nothing_at_many_places():
    knowledge = Knowledge(start(House()).world())
    for place in range(30):
        knowledge.count_trial(place, "wait", new=False)
    assert 0 < knowledge.promise(30, "wait") < 0.05
    for place in range(30, 60):
        knowledge.count_trial(place, "wait", new=True)
    assert knowledge.promise(60, "wait") > 0.4


def test_a_file_of_the_first_release_is_repeated_by_its_rules(tmp_path):
    explorer = Explorer(start(House()))
    explorer._archive.knowledge.revised = False
    explorer.run(300)
    written = saved(explorer, tmp_path)
    assert written["resume"]["checksum"] == 3275659526, "as release bd5dc47 wrote it"
    del written["resume"]["revised"]
    (tmp_path / "saved.json").write_text(json.dumps(written))
    loaded = Explorer.load(start(House()), tmp_path / "saved.json")
    assert saved(loaded, tmp_path)["resume"] == {**written["resume"], "revised": False}


def walk(archive: Archive, script: str):
    """Return the position behind some commands from the start; the archive learns from them."""
    at = archive.earlier(archive.best, 0)
    for command in script.split(", "):
        list(archive.step(at, command))
        at = archive.keep(archive._live)
    return at


class Altar(House):
    """3 points for a prayer, which is listed only while the stone lies in the attic."""

    def _advance(self, command):
        self._score += 3 * (command == "pray" and self._holders[STONE] == ATTIC)
        outcome = super()._advance("wait" if command == "pray" else command)
        more = ["pray"] * (self._holders[STONE] == ATTIC)
        text = f"You {command}."
        return replace(
            outcome, observation=text, admissible_commands=(*outcome.admissible_commands, *more)
        )


def test_what_a_step_made_possible_is_tried_before_it_is_taken_back():
    archive = Archive(start(Altar()), None, ())
    line = Line(archive, random.Random(0), walk(archive, "take stone, up"))
    list(line._try("drop stone"))
    assert (line.at.state.score, line.at.state.script()[2:]) == (3, ["drop stone", "pray"])


def test_a_line_catches_up_with_the_points_of_another_and_leaves_its_detours_out():
    archive = Archive(start(House()), None, ())
    other = walk(archive, "take stone, drop stone, up, take lamp, down, down, take gold, up, up")
    line = Line(archive, random.Random(0), walk(archive, "up, take lamp"))
    list(line.catch_up(other.state))
    assert line.at.state.script()[2:] == ["down", "down", "take gold", "up", "up"]
    assert line.at.state.score == 10


def test_a_line_goes_back_from_a_place_where_every_command_kills():
    class Pit(House):
        def _advance(self, command):
            if self._holders[PLAYER] == ATTIC:
                return self._outcome_now(over=True)
            return super()._advance(command)

    archive = Archive(start(Pit()), None, ())
    hall = walk(archive, "up").state.before
    line = Line(archive, random.Random(0), archive.earlier(hall, 0))
    list(line._follow(*archive.knowledge.places[hall.place].exits))
    assert line.at.state.place != hall.place
    list(line.play())
    assert line.at.state.place == hall.place


@pytest.mark.data
@pytest.mark.skipif(
    find_file("jericho", "inhumane.z5") is None, reason="needs inhumane.z5 (PZ_DATA)"
)
def test_quick_lists_come_to_two_things_that_are_not_held(monkeypatch):
    monkeypatch.setattr("pz_envs.jericho.quick._BY_CHANCE", 0)
    env = start(JerichoEnv("inhumane", isolated=False))
    env.step("south. south")
    first, *_, last = (env.list_commands() for _ in range(200))
    assert {*last} - {*first} == {"take button off radio"}


def test_a_vehicle_is_another_place_at_each_stop_and_a_fine_is_remembered():
    def world(stop):
        return World(PLAYER, np.array([0, 2, stop]), np.zeros(3, int))

    knowledge = Knowledge(world(HALL))
    first = knowledge.first_state("In a car.", 0.0)
    then = State("It moves.", -1.0, first.place, first.facts, first, "push button", 1)
    knowledge.learn(then, world(HALL), world(ATTIC))
    (rule,) = knowledge.places[first.place].exits
    assert (rule.command, rule.end, rule.fined) == ("push button", then.place, True)


@pytest.mark.data
@pytest.mark.skipif(
    find_file("jericho", "balances.z5") is None, reason="needs balances.z5 (PZ_DATA)"
)
def test_quick_lists_have_the_spells_of_a_book():
    env = start(JerichoEnv("balances", isolated=False))
    env.step("search furniture")
    assert "learn rezrov. rezrov box" in env.list_commands()
    assert "swings open" in env.step("learn rezrov. rezrov box")[0]


def test_the_agent_plays_its_script_and_goes_on_from_its_file(tmp_path):
    def play(steps, seed=0):
        agent = ExploreAgent(steps=steps, folder=str(tmp_path))
        specs = [EpisodeSpec("0", "pz/House-v0", 3)]
        (played,) = run_episodes(
            agent, specs, make_env=lambda _: House(), limits=Limits(turns=40), seed=seed
        )
        return played

    first, second = play(5), play(300)
    assert first.steps[0].notes["simulations"] == 5
    assert 5 < second.steps[0].notes["simulations"] <= 300
    assert (first.score, second.score) == (0.0, 10.0)
    assert "holds 300 steps" in play(5).error
    (path,) = tmp_path.glob("pz-House-v0-3-*.json")
    found = json.loads(path.read_text())
    assert play(5, seed=1).steps[0].notes["simulations"] == 5, "another seed is another search"
    assert (found["env"], found["env_seed"], found["score"]) == ("pz/House-v0", 3, 10.0)
    assert replay(House(), found["commands"], seed=3) == 10.0
    (tmp_path / "other.json").write_text(json.dumps(found | {"commands": ["up"]}))
    with pytest.raises(AgentError, match="another episode"):
        Explorer.load(start(House(), 3), tmp_path / "other.json")
    (tmp_path / "other.json").write_text("{")
    with pytest.raises(AgentError, match="no explorer's file"):
        Explorer.load(start(House(), 3), tmp_path / "other.json")


def test_the_file_of_another_game_is_refused_though_nothing_was_found(tmp_path):
    Explorer(start(House())).save(tmp_path / "found.json")
    other = start(House())
    other.step("up")
    with pytest.raises(AgentError, match="another episode"):
        Explorer.load(other, tmp_path / "found.json")


def test_a_file_without_a_version_opens_and_a_newer_one_is_refused(tmp_path):
    path, explorer = tmp_path / "found.json", Explorer(start(House()))
    explorer.run(100)
    explorer.save(path)
    written = json.loads(path.read_text())
    assert written.pop(FORMAT_KEY) == FORMAT_VERSION
    path.write_text(json.dumps(written))
    assert Explorer.load(start(House()), path).best.script() == explorer.best.script()
    path.write_text(json.dumps({FORMAT_KEY: FORMAT_VERSION + 1}))
    with pytest.raises(NewerFormatError, match=r"found\.json has format version"):
        Explorer.load(start(House()), path)


def test_what_was_found_is_a_demonstration_that_sft_learns_from(micro, tmp_path):
    pytest.importorskip("trl", reason="needs pz-agents[train]")
    from pz_agents.training.metrics import read_metrics
    from pz_agents.training.run import settings_of, train

    agent = ExploreAgent(steps=300, folder=str(tmp_path))
    specs = [EpisodeSpec("0", "pz/House-v0", 0)]
    (played,) = run_episodes(
        agent, specs, make_env=lambda _: House(), limits=Limits(turns=40), seed=0
    )
    (path,) = tmp_path.glob("*.jsonl")
    rules, *said = (message["content"] for message in json.loads(path.read_text())["messages"])
    seen = [text for step in played.steps for text in (step.observation, step.action)]
    assert (rules, said) == ("Look for gold.", seen[: len(said)])
    assert replay(House(), said[1::2]) == 10.0
    given = {"algorithm": "sft", "model": str(micro), "datasets": [{"path": str(path)}], "steps": 3}
    given |= {"groups_per_step": 1, "learning_rate": 1e-2, "eval_episodes": 0}
    train(settings_of(given, "test"), tmp_path / "run")
    first, *_, last = read_metrics(tmp_path / "run" / "metrics.jsonl")
    assert last["loss"] < first["loss"]


def test_the_prior_learns_from_finds_and_a_run_with_it_resumes_exactly(tmp_path, monkeypatch):
    pytest.importorskip("trl", reason="needs pz-agents[train]")
    from pz_agents.baselines.explore import prior

    monkeypatch.setattr(prior, "_BATCH", 2)
    asked = ("A hall.", ["up", "take lamp"])
    adviser = prior.Adviser("tiny")
    untaught = adviser.advise(*asked)
    for _ in range(2):
        adviser.teach(*asked, "take lamp")
    assert adviser.advise(*asked)[1] > untaught[1]

    adviser = prior.Adviser("tiny")
    whole = Explorer(start(House()), prior=adviser)
    whole.run(20)
    assert adviser.advise(*asked) != untaught
    whole.save(tmp_path / "half.json")
    resumed = Explorer.load(start(House()), tmp_path / "half.json", prior.Adviser("tiny"))
    for each in (whole, resumed):
        each.run(60)
    assert saved(resumed, tmp_path) == saved(whole, tmp_path)


def test_what_a_prior_favours_is_tried_more_often():
    class Watched(House):
        def _advance(self, command):
            given[favourite, command] += 1
            return super()._advance(command)

    def advise(observation, commands):
        weights = np.array([100.0 if command == favourite else 1.0 for command in commands])
        return weights / weights.sum()

    given = Counter()
    for favourite in ("wait", "drop lamp"):  # noqa: B007  (the two above read it)
        adviser = SimpleNamespace(advise=advise, teach=lambda *_: None)
        Explorer(start(Watched()), prior=adviser).run(1000)
    assert given["wait", "wait"] > 1.2 * given["drop lamp", "wait"]
    assert given["drop lamp", "drop lamp"] > 1.2 * given["wait", "drop lamp"]


def test_a_rule_is_trusted_as_far_as_a_state_has_what_its_failures_lacked():
    lamp, key, rope = 1, 2, 4
    rule = Rule("down", 8, "at", lamp | key | rope, costs=0, tools=rope, source=None, worked=1)
    assert (rule.chance(rope), rule.chance(lamp | key)) == (1.0, 0.0)
    rule.fail(rope)
    assert [rule.chance(rope | more) for more in (0, key, lamp | key)] == [0.0, 0.5, 1.0]
    rule.fail(lamp | key | rope)
    assert rule.chance(lamp | key | rope) == 2 / 3


def test_wrong_settings_are_refused():
    for wrong in ({"steps": 0}, {"steps": "1e3"}, {"seconds": 0.0}):
        with pytest.raises(ConfigError, match="above 0"):
            ExploreAgent(**wrong)


@pytest.mark.data
@pytest.mark.skipif(
    find_file("jericho", "detective.z5") is None, reason="needs detective.z5 (PZ_DATA)"
)
def test_a_seed_decides_all_and_a_script_replays_in_another_process(tmp_path):
    def explorer():
        return Explorer(start(JerichoEnv("detective", isolated=False), 5), seed=1)

    whole = explorer()
    assert whole.run(200).score >= 100.0
    assert whole.steps == 200
    parts = explorer()
    parts.run(40)
    replay(parts._env, ["north"])  # somebody else plays in between
    parts.save(tmp_path / "found.json")
    again = start(JerichoEnv("detective", isolated=False), 5)
    resumed = Explorer.load(again, tmp_path / "found.json")
    for other in (parts, resumed):
        other.run(200)
        assert saved(other, tmp_path) == saved(whole, tmp_path)
    env = JerichoEnv("detective")
    assert replay(env, whole.best.script(), 5) == whole.best.score
    env.close()


@pytest.mark.data
@pytest.mark.skipif(find_file("jericho", "zork1.z5") is None, reason="needs zork1.z5 (PZ_DATA)")
def test_quick_lists_have_the_way_through_zork_and_change_nothing():
    env, missed = JerichoEnv("zork1", isolated=False), []
    env.reset(seed=0, options={"expert": True})
    for _ in range(50):
        before, command = env.snapshot(), env.expert_action()
        listed = env.list_commands()
        assert env.snapshot() == before
        worlds = []
        for each in (*listed, command):
            env.restore(before)
            env.step(each)
            worlds.append(env.state_key())
        if worlds[-1] not in worlds[:-1]:
            missed.append(command)
    assert not missed


def test_agent_is_named_by_its_module():
    assert name_of(ExploreAgent) == "pz_agents.baselines.explore.agent:ExploreAgent"
    assert load_object(name_of(ExploreAgent)) is ExploreAgent
