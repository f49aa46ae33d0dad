"""The preset `frontier` and the baselines beside it: rooms, paths, luck, budgets and resuming."""

import numpy as np
import pytest

from pz_agents.acting import collector
from pz_agents.acting._rooms import Rooms
from pz_agents.acting.root_prior import ActionScores
from pz_agents.algorithms import load_trainer
from pz_agents.baselines.first_entry import FirstEntryAgent
from pz_agents.go_explore.graph import StateGraph
from pz_agents.go_explore.imitation import best_segments, shown_path
from pz_agents.go_explore.paths import Follower
from pz_agents.go_explore.states import State
from pz_agents.go_explore.stopping import read_stop_scores
from pz_agents.go_explore.visits import Visit
from pz_agents.rollout import EpisodeSpec, Limits, run_episodes
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.training import checkpoint
from pz_agents.training._run_files import write_json
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_agents.worldmodel.replay import Replay, Segment
from pz_agents.worldmodel.texts import Texts
from pz_envs import datasets
from tests.support.house import HOUSE, House
from tests.support.written_out import written_out

SMALL = {
    "unizero": {
        "preset": "frontier",
        "network": {"embed": 32, "buckets": 256},
        "replay_ratio": 0.4,
    },
    "drrn": {"replay_ratio": 0.5, "batch_size": 16, "learning_rate": 5e-3},
    "graph": {},
}


def settings(algorithm, **changes):
    shared = {"env": HOUSE, "steps": 2, "turns_per_step": 23, "max_turns": 14, "save_every": 1}
    return written_out(load_trainer(algorithm).Settings, shared | SMALL[algorithm] | changes)


def rooms_of(*turns):
    rooms, names = Rooms(), []
    for text, commands, *played in turns:
        rooms.read(text, commands.split(","), *played)
        names.append(rooms.current)
    return names


def test_a_room_is_known_again_without_its_description_and_apart_from_its_namesake():
    first, second, again, stayed, littered = rooms_of(
        ("Release 3 / Serial 1\n\nForest\nYou are among oaks.", "north"),
        ("Forest\nYou are among pines.", "south,east"),
        ("Forest", "north"),
        ("The box contains:\nBrass key", "north,take key"),
        ("Forest\nThere is a key here.", "south,east"),
    )
    assert first == again == stayed != second == littered


def test_darkness_is_a_room_and_a_text_without_a_heading_is_none():
    lit, dark, still = rooms_of(
        ("Cellar\nYou are below.", "up"), ("It is pitch black.", "up"), ("It is pitch black.", "up")
    )
    assert lit != dark == still
    assert rooms_of(("You are at 3. Reach 5.", "+,-")) == [""]


def test_a_heading_in_brackets_counts_after_a_move_and_a_prompt_never():
    center, north, sitting, asked, back, again = rooms_of(
        ("Lab\nYou are in the lab.", "north"),
        ("(north part)\nYou're in the north part.", "south", "north"),
        ("(on the chair)\nYou are now on the chair.", "south", "sit"),
        ("Please press Y or N >", "south", "ask"),
        ("(first standing up)\nLab", "north", "south"),
        ("(north part)\n\nTip follows you.", "south", "north"),
    )
    assert center == back != north == sitting == asked == again


def test_without_headings_the_first_sentence_after_a_move_names_a_room():
    _, hut, still, yard = rooms_of(
        ("Welcome.", "north"),
        ("You are in a hut. A key is here.", "south,take key", "north"),
        ("OK.", "south", "take key"),
        ("You are in a yard.", "north", "south"),
    )
    assert "" != hut == still != yard
    assert rooms_of(("A grid.", "up,down,left"), ("You moved.", "up,left", "up")) == ["", ""]


def test_a_banner_is_no_sign_of_headings_and_a_short_description_names_a_known_room():
    _, flowers, vegetables, again, path = rooms_of(
        ("The Hut\nWelcome.", "north"),
        ("A gate shuts.\nYou are in a garden of red\nflowers.", "north,south", "north"),
        ("You are in a garden of vegetables.", "north,south", "north"),
        ("You are in the flower garden.", "north,south", "south"),
        ("You are on a path.\nA gust of wind comes\ndown the hill.", "north", "south"),
    )
    assert flowers == again == "You are in a garden of red flowers"
    assert (vegetables, path) == ("You are in a garden of vegetables", "You are on a path")


def test_a_title_in_a_letter_or_a_menu_is_no_room_and_one_with_a_slash_or_quotes_is():
    hall, letter, menu, canyon, rock, cell = rooms_of(
        ("Hall\nYou are in a hall.", "north"),
        ("It reads:\n\nCome soon.\nYour Aunt\nCastle Road 4", "north", "read letter"),
        ("[1] Hello.\n\nSelect an option", "north", "talk to man"),
        ("Sloping E/W Canyon\nYou are in a canyon.", "south,east", "north"),
        ('At "Y2"\nYou are by a rock.', "west", "east"),
        ("You faint.\n\nCell\nYou are locked in.", "", "touch rock"),
    )
    assert hall == letter == menu
    assert len({hall, canyon, rock, cell}) == 4


def test_steps_are_counted_where_a_listed_move_leads_to_the_same_text_and_exits():
    rooms, places, ways = Rooms(), [], ("north", "south", "east", "west")
    rooms.read("Camp\nYou are in the camp.", ways)
    for played in ("east", "east", "north", "south", "up", *["east"] * 8):
        rooms.read("Desert\nYou are in the sand.", ways, played)
        places.append(rooms.place)
    assert places[1] == places[3] == places[4] not in (places[0], places[2])
    assert len(set(places)) == 7


def test_a_message_is_no_description():
    hall, yard, _, thirsty, *_, changed = rooms_of(
        ("Hall\nYou are in a hall.", "north"),
        ("Yard\nYou are in a yard.", "south", "north"),
        ("Hall", "north", "south"),
        ("Yard\nYou are becoming thirsty.", "south", "north"),
        ("Hall\nYour sword is no longer glowing.", "north,down", "south"),
    )
    assert (thirsty, changed) == (yard, hall)


@pytest.mark.parametrize("drop", ["drop {}", "put down {}", "put the {} down", "drop {} on bed"])
@pytest.mark.parametrize("take", ["take {}", "get {}", "pick up {}", "take {} from box"])
def test_held_things_are_read_from_any_wording(drop, take):
    commands = (drop.format("red key"), take.format("lamp"), "take off hat", "get up", "drop all")
    state = State("hall", 0, commands)
    assert (state.held, state.lying) == ({"red key"}, {"lamp": take.format("lamp")})


def test_commands_with_two_things_share_the_weight_of_one():
    throws = tuple(f"throw key at {thing}" for thing in ("cat", "dog", "loaf", "wall"))
    shares = State("hall", 0, ("north", "drop key", *throws)).shares
    assert shares["north"] == shares["drop key"] == sum(shares[each] for each in throws) == 1


HALL, FIGHT = State("hall", 0, ("north", "wait")), State("cave", 0, ("hit", "south"))
WON, BEYOND = State("cave", 0, ("east", "south")), State("vault", 5, ("wait",))


def test_a_path_repeats_a_blow_that_failed_and_skips_one_that_is_needless():
    path = [(HALL, "north"), (FIGHT, "hit"), (FIGHT, "hit"), (WON, "east")]
    unlucky, lucky = Follower(path), Follower(path)
    states = [HALL, FIGHT, FIGHT, FIGHT, WON, BEYOND]
    assert list(map(unlucky.command, states)) == ["north", "hit", "hit", "hit", "east", None]
    assert list(map(lucky.command, [HALL, FIGHT, WON, BEYOND])) == ["north", "hit", "east", None]
    assert not unlucky.is_lost
    lost = Follower(path)
    assert list(map(lost.command, [HALL, BEYOND, FIGHT])) == ["north", None, None]
    assert lost.is_lost


def record(graph, *turns, ending="", missed=None):
    visit = Visit(None, "", HALL, 0)
    graph.add(visit)
    for number, (command, state) in enumerate(turns, start=1):
        last = number == len(turns)
        visit = Visit(visit, command, state, 0, ending * last, missed=missed if last else None)
        graph.add(visit)
    return visit


def test_a_path_that_took_luck_loses_to_a_sure_one_also_after_a_checkpoint():
    graph, resting = StateGraph(), State("hall", 2, ("north", "wait"))
    record(graph, ("wait", resting))
    lucky = record(graph, ("north", FIGHT), ("hit", WON), ("east", BEYOND))
    assert graph.best_ends()[0][0] is lucky
    for _ in range(3):
        dead = State("cave", -1, ())
        record(graph, ("north", FIGHT), ("hit", dead), ending="death", missed=lucky.path()[2])
    # The blow gets past with 0.12. Leaving the cave, tried once, has 0.75 by the place's deaths.
    assert lucky.chance() == pytest.approx(0.12 * 0.75)
    assert lucky.expected_score(death_cost=1) == pytest.approx(0.09 * 5 - 0.91)
    graph.commit()
    record(graph, ("wait", State("hall", 9, ("wait",))), ending="end")  # of an unfinished step
    restored = StateGraph()
    restored.restore(graph.stored())
    assert restored.best_ends()[0][0].state == resting


def test_evaluation_does_not_stop_before_a_win_that_adds_no_points():
    graph = StateGraph()
    moves = ("north", FIGHT), ("hit", WON), ("east", BEYOND)
    record(graph, *moves)
    graph.commit()
    assert graph.best_scores == {HALL.place: BEYOND.score}
    record(graph, *moves, ("wait", BEYOND), ending="end")
    graph.commit()
    assert graph.best_scores == {}


def test_a_deterministic_game_is_replayed_with_its_loops_and_without_doubt():
    graph, dead = StateGraph(), State("cave", -1, ())
    record(graph, ("north", FIGHT), ("hit", dead), ending="death")
    end = record(graph, ("wait", HALL), ("north", FIGHT), ("hit", WON), ("east", BEYOND))
    assert (end.chance(), shown_path(graph, end)) == (1, end.path())
    record(graph, ("north", FIGHT), ("hit", WON))
    assert end.chance() < 1
    assert [visit.command for visit in shown_path(graph, end)] == ["", "north", "hit", "east"]


def test_what_has_killed_elsewhere_is_avoided_where_it_is_untried():
    graph = StateGraph()
    for number in range(4):
        cliff = Visit(None, "", State(f"cliff {number}", 0, ("jump", "wait")), 0)
        graph.add(cliff)
        if number < 3:
            graph.add(Visit(cliff, "jump", State("grave", -1, ()), 0, "death"))
    jump, wait = (graph.known.outcomes(cliff.state, command) for command in ("jump", "wait"))
    assert graph.known.novelty.safety(jump) == pytest.approx(1 - 3 / 5 / 2)
    assert graph.known.novelty.safety(wait) == 1


@pytest.mark.data
@pytest.mark.parametrize("algorithm", ["graph", "unizero"])
def test_with_a_fixed_seed_evaluation_stops_at_the_best_score_of_training(tmp_path, algorithm):
    if datasets.find_file("jericho", "zork1.z5") is None:
        pytest.skip("no zork1.z5; set PZ_DATA")
    game = {"admissible_mode": "fast", "isolated": False, "fixed_seed": True}
    changes = {"steps": 1, "turns_per_step": 150, "max_turns": 50, "eval_episodes": 0}
    policy = train(settings(algorithm, env="pz/Zork1-v0", env_kwargs=game, **changes), tmp_path)
    best = read_metrics(tmp_path / "metrics.jsonl")[-1]["frontier/best_score"]
    assert best > 0
    if algorithm == "unizero":  # too short a run to learn the path
        ((place, score),) = read_stop_scores(policy).items()
        assert score == best
        write_json(policy / "stop_scores.json", {"scores": {place: 0}})
    player, limits = load_trainer(algorithm).player(policy), Limits(turns=250)
    (played,) = play_held_out(player, "pz/Zork1-v0", 1, env_kwargs=game, limits=limits, seed=0)
    assert (played.steps[-1].action, played.truncated) == ("quit", "stopped")
    assert all(step.valid for step in played.steps)
    assert played.score == (best if algorithm == "graph" else 0)


@pytest.mark.data
@pytest.mark.sweep
def test_a_run_is_the_same_without_the_walkthrough(tmp_path, monkeypatch):
    if datasets.find_file("jericho", "zork1.z5") is None:
        pytest.skip("no zork1.z5; set PZ_DATA")
    from jericho.defines import BINDINGS_DICT

    from pz_envs.jericho import admissible, engine
    from pz_envs.jericho.games import find_game

    def run(name):
        monkeypatch.setenv("PZ_CACHE", str(tmp_path / f"{name}-cache"))
        for cache in (admissible._screening, admissible._story, engine._read_bindings):
            cache.cache_clear()
        game = {"env": "pz/Zork1-v0", "env_kwargs": {"admissible_mode": "fast", "isolated": False}}
        sizes = {"turns_per_step": 250, "max_turns": 50, "replay_ratio": 0.02, "eval_episodes": 1}
        policy = train(settings("unizero", **game, **sizes), tmp_path / name)
        return read_metrics(tmp_path / name / "metrics.jsonl"), (policy / "model.pt").read_bytes()

    usual = run("usual")
    monkeypatch.delitem(BINDINGS_DICT[find_game("zork1").md5], "walkthrough")
    try:
        assert run("without") == usual
    finally:
        engine._read_bindings.cache_clear()
    assert usual[0][-1]["frontier/best_score"] > 0


def test_the_first_entry_is_played_by_its_agent():
    (played,) = run_episodes(
        FirstEntryAgent(),
        [EpisodeSpec("0", HOUSE, 0)],
        make_env=lambda env_id: House(),
        limits=Limits(turns=3),
        seed=0,
    )
    assert [step.action for step in played.steps] == [
        step.admissible_commands[0] for step in played.steps
    ]


def test_the_best_episodes_agree_on_their_targets_and_have_their_share_of_a_batch():
    graph, texts = StateGraph(), Texts(64)
    record(graph, ("north", BEYOND), ending="end")
    record(graph, ("wait", FIGHT), ("hit", BEYOND), ending="end")
    assert len(best_segments(graph, texts)) == 1
    record(graph, ("wait", WON))  # the game is not deterministic after all
    assert graph.metrics()["frontier/best_score"] == 5
    short, long = best_segments(graph, texts)
    assert texts.string(long.actions[0]) == "wait"
    assert short.policy_target[0].tolist() == long.policy_target[0].tolist() == [1, 0]
    replay = Replay(texts)
    replay.add(Segment((0, 0), (0,), (0.0,), ((0,),), (np.ones(1),), True))
    replay.favour([short], 0.75)
    drawn = replay.draw(8, 1, np.random.default_rng(0))
    assert drawn.batch.rewards[:, 0].tolist() == [0] * 2 + [5] * 6
    assert len(drawn.windows) == 2


@pytest.mark.parametrize("algorithm", SMALL)
def test_it_learns_a_house_that_chance_does_not_leave(tmp_path, algorithm, seed, expect):
    steps = 10 if algorithm == "graph" else 12  # exploration finds the garden in 2 to 7 steps
    chosen = settings(algorithm, steps=steps, save_every=99, eval_every=99, seed=seed)
    policy = train(chosen, tmp_path)
    lines = read_metrics(tmp_path / "metrics.jsonl")
    assert [line["env_steps"] for line in lines] == [23 * n for n in range(1, steps + 1)]
    played = run_episodes(
        load_trainer(algorithm).player(policy),
        [EpisodeSpec(str(number), HOUSE, number) for number in range(12)],
        make_env=lambda env_id: House(),
        limits=Limits(turns=14),
        seed=0,
    )
    # Chance passes a third of a room. DRRN samples its commands, and the rewards are small.
    expect(np.mean([each.score for each in played]), ">=", 1 if algorithm == "drrn" else 4)


@pytest.mark.parametrize("algorithm", SMALL)
@pytest.mark.quick
def test_a_run_interrupted_while_it_collects_ends_with_the_same_bytes(
    tmp_path, monkeypatch, algorithm
):
    chosen = settings(algorithm, steps=3, save_every=9, eval_every=9)
    train(chosen, tmp_path / "whole")
    turns = []

    def interrupt():
        turns.append(1)
        if len(turns) > 35:
            raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(collector, "count_turn", interrupt)
        with pytest.raises(KeyboardInterrupt):
            train(chosen, tmp_path / "cut")
    assert checkpoint.last_step(tmp_path / "cut") == 1
    train(chosen, tmp_path / "cut")
    whole, cut = (checkpoint.newest(tmp_path / name / "checkpoints") for name in ("whole", "cut"))
    assert read_metrics(cut.parents[1] / "metrics.jsonl") == read_metrics(
        whole.parents[1] / "metrics.jsonl"
    )
    for path in [*whole.glob("policy/*"), *whole.glob("graphs.json")]:
        assert (cut / path.relative_to(whole)).read_bytes() == path.read_bytes()


@pytest.mark.parametrize("algorithm", SMALL)
def test_settings_of_a_method_name_its_algorithm(algorithm):
    assert load_trainer(algorithm).Settings(env=HOUSE, steps=1).algorithm == algorithm


def test_the_prior_guides_the_exploration_and_is_not_asked_on_a_recorded_path(tmp_path):
    class Knowing:
        settings = type("Settings", (), {"history": 0, "reasoning": False})
        asked = 0

        def score_actions(self, moments):
            self.asked += len(moments)
            return [ActionScores(-50.0 * (np.arange(4) != House.right[m.turn])) for m in moments]

    given = settings("unizero", slots=1, turns_per_step=41, frontier={"search_share": 0})
    trainer, prior = load_trainer("unizero")(given, tmp_path, None), Knowing()
    [game], build = trainer.games, trainer.latent.build_collecting_actor
    game.actor = build(game.env, explore=True, commands=(), prior=prior)
    trainer.collect(1)
    trainer.close()
    [(_, played)] = trainer.played
    assert played[1].reward == 4
    assert 0 < prior.asked < 30
