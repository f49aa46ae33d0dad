"""`return_to_states`: the archive, routes, runs, and what `recommended` chooses."""

from functools import partial

import cave
import numpy as np
import pytest
from cave import ROUTE, Cave, Toll
from stopping import check_resuming

import pz_agents
from pz_agents.algorithms import archive as archives
from pz_agents.algorithms.archive import Archive, list_cells
from pz_agents.algorithms.returning import add_bonuses, has_returned, play_returning
from pz_agents.algorithms.routes import Scout
from pz_agents.models.scripted import ScriptedModel
from pz_agents.policy_records.play import PlayRecord, read_play_record, write_play_record
from pz_agents.prompting import ZeroShot
from pz_agents.rollout import Limits, RolloutContext, Task
from pz_agents.rollout.programs import single
from pz_agents.settings import resolve
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_bench.matrix import Matrix, expand
from pz_bench.runner.evaluation import agent_kwargs_of
from pz_envs._records.splits import warn_once

CAVE, UNSAVED = f"{cave.__file__}:Cave", f"{cave.__file__}:UnsavedCave"
ZORK = "pz/Zork1-v0"


@pytest.fixture(autouse=True)
def _warn_again():
    warn_once.cache_clear()


def make_context(max_turns=30, game=Cave, **arguments):
    model = ScriptedModel(lambda prompt, seed: cave.WAYS[seed % 4], template="recent")
    agent, limits = ZeroShot(model, **arguments), Limits(turns=max_turns)
    return RolloutContext(agent, lambda env_id: game(), limits, seed=0, group_size=3)


def play_step(archive, step, *, places=range(4), max_turns=30, is_practice=False, game=Cave):
    context = make_context(max_turns, game)
    return play_returning(
        single,
        context,
        [Task("cave", 10 * step + place, f"{step}/{place}") for place in places],
        archive=archive,
        scout=Scout(context.make_env, "cave"),
        first_group=f"{step}/0",
        is_practice=is_practice,
    )


def explore(steps, can_stop=False, **arguments):
    archive = Archive(can_stop)
    for step in range(steps):
        archive.learn(play_step(archive, step, **arguments))
    return archive


def test_random_play_with_returns_finds_the_shortest_win():
    best = explore(12).best
    assert (best.score, tuple(best.route)) == (40, ROUTE)


def test_best_route_joins_the_first_group_from_the_start():
    archive = explore(3)
    played = play_step(archive, 3)
    [replay] = [episode for episode in played if episode.kind == "replay"]
    assert (replay.group_id, replay.reward) == ("3/0", archive.best.score)
    assert all(step.sample.quoted for step in replay.steps)
    assert {episode.group_id for episode in played if not has_returned(episode)} == {"3/0"}


def test_practice_replays_the_route_in_each_group():
    played = play_step(explore(12), 12, is_practice=True)
    replays = [episode for episode in played if episode.kind == "replay"]
    assert [tuple(list_cells(episode)[-1].route) for episode in replays] == [ROUTE] * 4
    assert all(add_bonuses(episode) is episode for episode in played)


def test_practice_ends_at_the_first_mistake():
    played = play_step(explore(12), 12, places=[1, 2, 3], is_practice=True)
    for route in (tuple(list_cells(episode)[-1].route) for episode in played):
        assert route[:-1] == ROUTE[: len(route) - 1]


@pytest.mark.parametrize(("coin", "prize", "cost"), [(5, 2, 1), (5, 0, 1), (0, 0, 1), (5, 0, 0)])
def test_best_route_goes_past_the_peak_to_the_win(coin, prize, cost, tmp_path):
    game, archive = partial(Toll, coin, prize, cost), Archive()
    explore(6, game=game).save(tmp_path)
    archive.load(tmp_path)
    assert (archive.best.score, tuple(archive.best.route)) == (coin + prize - 4 * cost, ROUTE[:4])
    played = play_step(archive, 6, places=range(1, 9), is_practice=True, game=game)
    assert all(episode.success for episode in played if episode.kind == "replay")
    cut = [add_bonuses(episode).reward for episode in played if not episode.success]
    assert max(cut) <= archive.best.score - cost


def test_best_route_ends_at_the_peak_if_the_player_can_stop():
    assert tuple(explore(6, can_stop=True, game=Toll).best.route) == ROUTE[:1]


def test_poor_win_does_not_replace_a_high_score():
    archive = explore(6, can_stop=True, game=partial(Toll, 50))
    archive._can_stop = False
    archive.learn(play_step(Archive(), 0, game=Toll, max_turns=60))
    assert (archive.best.score, archive.ends_in_win) == (49, False)


def test_episodes_keep_the_games_rewards():
    played = play_step(explore(1), 1)
    assert all(item.reward == item.score - list_cells(item)[0].score for item in played)
    assert any(add_bonuses(item).reward > item.reward for item in played)


def test_routes_keep_the_turn_limit():
    played = play_step(explore(6, max_turns=7), 6, max_turns=7)
    assert max(len(list_cells(episode)[-1].route) for episode in played) == 7


def test_group_plays_alike_in_a_workers_share():
    archive = explore(2)
    whole = {item.key: list_cells(item) for item in play_step(archive, 2)}
    share = {item.key: list_cells(item) for item in play_step(archive, 2, places=[2])}
    assert share
    assert share.items() <= whole.items()


def test_archive_is_bounded(monkeypatch):
    monkeypatch.setattr(archives, "MAX_CELLS", 3)
    archive = explore(6)
    assert archive.learn([])["cells"] == 3


def test_loaded_archive_draws_alike(tmp_path):
    archive, loaded = explore(3), Archive()
    archive.save(tmp_path)
    loaded.load(tmp_path)
    first, second = (each.draw(np.random.default_rng(0), 30) for each in (archive, loaded))
    assert (first, archive.best) == (second, loaded.best)


def test_shortening_leaves_out_detours():
    scout = Scout(lambda env_id: Cave(), "cave")
    path = scout.follow(
        Task("cave", 0, ""), ["west", "east", "east", *ROUTE[:2], "east", *ROUTE[2:4]]
    )
    assert tuple(scout.shorten(path, 12)[-1].cell.route) == ROUTE[:4]


def test_route_that_leads_elsewhere_is_not_replayed(caplog):
    archive = explore(3)
    archive.best = archive.best._replace(score=99.0)
    assert {episode.kind for episode in play_step(archive, 3)} == {"base"}
    assert "the game has chance" in caplog.text


def test_policy_stops_at_its_recorded_score(tmp_path):
    (tmp_path / "config.json").write_text('{"model_type": "llama"}')
    write_play_record(tmp_path, PlayRecord(stop_scores={"cave": 10.0}))
    context = make_context(200, **read_play_record(tmp_path).agent_kwargs())
    played = list(single(context, [Task("cave", 0, "")]))
    assert {(episode.score, episode.truncated) for episode in played} == {(10.0, "stopped")}


@pytest.mark.parametrize("returns", [True, False])
def test_table_plays_a_route_as_evaluation_does(returns):
    train = {"return_to_states": returns, "temperature": 1.0, "eval_temperature": 0.1}
    row = {"algorithms": ["grpo"], "environments": [CAVE], "models": ["mini"], "train": train}
    [spec] = expand(Matrix(name="m", rows=[row]))
    assert agent_kwargs_of(spec)["temperature"] == 0.1


def build(env=CAVE, **given):
    return resolve({"algorithm": "grpo", "env": env, **given}, "test")


@pytest.mark.parametrize("algorithm", ["grpo", "opmd", "raft", "r3l"])
def test_recommended_returns_in_one_fixed_game(algorithm):
    settings = build(ZORK, algorithm=algorithm)
    assert settings.return_to_states
    assert (settings.model, settings.env_kwargs["fixed_seed"]) == ("mini-prior", True)


def test_recommended_lets_mini_explore_a_route():
    assert build(ZORK, model="mini").temperature > build(ZORK).temperature


def test_recommended_returns_with_any_model():
    assert build(ZORK, model="Qwen/Qwen2.5-1.5B-Instruct", preset_gpus="cpu").return_to_states


def test_recommended_is_as_before_with_chance():
    settings = build(ZORK, env_kwargs={"fixed_seed": False})
    before = build(ZORK, env_kwargs={"fixed_seed": False}, return_to_states=False)
    assert settings.resolved() == before.resolved()
    assert "env_kwargs.fixed_seed=true" in settings.origin_of("return_to_states").reason


def test_recommended_gives_a_route_the_games_turn_limit():
    assert build().max_turns == 100
    assert build(max_turns=7).max_turns == 7


def test_recommended_does_not_return_in_new_tasks():
    assert not build("pz/NumberLine-v0").return_to_states


def small(micro, env=CAVE, **given):
    values = {"model": str(micro), "template": "recent", "choose": True, "max_new_tokens": 16}
    values |= {"steps": 4, "groups_per_step": 3, "group_size": 2, "max_turns": 16, "save_every": 2}
    values |= {"env": env, "learning_rate": 1e-3, "return_to_states": True}
    return resolve(values | given, "test")


def read_weights(policy):
    return (policy / "model.safetensors").read_bytes()


@pytest.mark.slow
@pytest.mark.sweep_all_but("grpo")
@pytest.mark.parametrize("algorithm", ["grpo", "opmd", "raft", "r3l", "gigpo", "ppo"])
def test_resumed_run_has_the_same_bytes(micro, tmp_path, algorithm):
    options = {"retry_losses": True} if algorithm == "r3l" else {}
    check_resuming(small(micro, algorithm=algorithm, options=options), tmp_path, stop=3)
    straight, cut = (tmp_path / run / "checkpoints/step_000004" for run in ("straight", "cut"))
    for name in ("archive/cells.json", "archive/counts.npy"):
        assert (cut / name).read_bytes() == (straight / name).read_bytes()
    assert read_metrics(tmp_path / "cut/metrics.jsonl")[-1]["archive/best_score"] > 0


@pytest.mark.slow
def test_replay_can_take_the_place_of_an_attempt(micro, tmp_path):
    train(small(micro, algorithm=f"{cave.__file__}:PAIRS"), tmp_path)
    assert '"replay"' in (tmp_path / "rollouts.jsonl").read_text()


@pytest.mark.slow
def test_workers_get_the_archive_and_the_algorithms_own_state(micro, tmp_path):
    names = ("archive/cells", "archive/best_score", "played_turns", "state/steps")
    figures = []
    for workers in (0, 2):
        settings = small(micro, algorithm=f"{cave.__file__}:COUNTING", workers=workers, steps=3)
        train(settings, tmp_path / str(workers))
        lines = read_metrics(tmp_path / str(workers) / "metrics.jsonl")
        figures.append([[line.get(name) for name in names] for line in lines])
    assert figures[0] == figures[1]
    assert all(figures[1][-1])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("env", "kwargs", "reason"),
    [(UNSAVED, {}, "has no snapshots"), (CAVE, {"chance": True}, "has chance")],
    ids=["no snapshots", "chance"],
)
def test_unfit_game_trains_as_before_and_says_why(micro, tmp_path, caplog, env, kwargs, reason):
    given = {"env_kwargs": kwargs, "steps": 2, "group_size": 4}
    asked = train(small(micro, env, **given), tmp_path / "asked")
    assert f"does not return to states (`return_to_states`): the game {reason}" in caplog.text
    plain = train(small(micro, env, return_to_states=False, **given), tmp_path / "plain")
    assert read_weights(asked) == read_weights(plain)


@pytest.mark.slow
@pytest.mark.learning
def test_recommended_run_learns_the_route(tmp_path, seed, expect):
    train(build(steps=27, max_turns=24, eval_episodes=4, verdict_episodes=0, seed=seed), tmp_path)
    last = read_metrics(tmp_path / "metrics.jsonl")[-1]
    assert last["archive/best_score"] == 40
    expect(last["eval_success"], ">=", 0.75)
    assert last["eval_turns"] >= len(ROUTE)
    assert pz_agents.load_agent(str(tmp_path)).template.name == "recent"
