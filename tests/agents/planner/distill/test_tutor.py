"""A tutor is fitted to hindsight labels, and teaches in episodes with mistakes."""

from contextlib import closing

import numpy as np
import pytest
from lamps import tutored

from pz_agents import load_agent, play_held_out
from pz_agents.acting.actor import Choice
from pz_agents.acting.collector import Collector
from pz_agents.planner.distill.hindsight import fit_tutor
from pz_agents.planner.distill.recovery import play_lessons
from pz_agents.planner.distill.shortening import read_best
from pz_agents.planner.warm_start.actor import WarmActor
from pz_agents.planner.warm_start.policy import WarmPolicy
from pz_agents.priors.training.rows import make_conversation_rows, make_token_target
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import train
from pz_agents.worldmodel.texts import Texts

REPLIES, PROBS = np.array([[1, 2, 0], [1, 3, 0], [4, 2, 0]]), np.array([0.6, 0.2, 0.2])


class LookingActor(WarmActor):
    def _choose(self, state, rng):
        command = f"press {state.observation.split()[-1]}" if state.turn else "switch on"
        return Choice(self.texts.intern(command), np.zeros(0), 0.0)


def open_game(settings, kind=WarmActor):
    actor = kind(WarmPolicy(), Texts(), settings, settings.slots)
    return closing(Collector(settings.env, 0, settings, lambda **_: actor, ()))


def test_token_targets_are_conditional():
    target = make_token_target(REPLIES[1], REPLIES, PROBS)
    assert target.ids.tolist() == [[1, 4], [2, 3], [0, -1]]
    assert np.allclose(np.exp(target.log_probs), [[0.8, 0.2], [0.75, 0.25], [1, 0]])


def test_targets_end_where_a_reply_goes_wrong():
    turns = [([9], [1, 7, 7, 0]), ([9, 1, 7, 7, 0, 9], [4, 2, 0]), ([9], [7, 0])]
    turns = [tuple(map(np.array, turn)) for turn in turns]
    targets = [make_token_target(reply, REPLIES, PROBS) for _, reply in turns]
    rows = make_conversation_rows(turns, targets)
    assert [np.flatnonzero(row.mask).tolist() for row in rows] == [[1, 2, 6, 7, 8], [1]]
    assert [[start for start, _ in row.targets] for row in rows] == [[1, 6], [1]]


def test_refusal_keeps_the_target():
    settings = tutored()
    with open_game(settings) as game:
        tutor = fit_tutor(game.play_tasks, game.actor, WarmPolicy(), settings)
        solutions = list(read_best(game.play_tasks(game.actor, range(20)), game.actor.texts))
        lessons = play_lessons(game.play_tasks, tutor, settings, range(60), solutions)
    refusals = [
        (episode.observations[turn + 1], targets[turn], targets[turn + 1])
        for episode, targets in lessons
        for turn, command in enumerate(episode.commands)
        if command not in episode.lists[turn]
    ]
    assert len(refusals) > 5
    for answer, before, after in refusals:
        assert answer == "Nothing happens."
        assert np.allclose(before, after)


@pytest.mark.parametrize("raises", [False, True])
def test_strict_game_loses_no_lesson(raises):
    settings = tutored(env="lamps:StrictLamps", env_kwargs={"raises": raises})
    with open_game(settings) as game:
        tutor = fit_tutor(game.play_tasks, game.actor, WarmPolicy(), settings)
        solutions = list(read_best(game.play_tasks(game.actor, range(20)), game.actor.texts))
        lessons = play_lessons(game.play_tasks, tutor, settings, range(60), solutions)
        plain = play_lessons(game.play_tasks, tutor, settings, range(60), [])
    assert len(lessons) == len(plain) > 30


@pytest.mark.parametrize("env", ["lamps:DarkLamps", "lamps:GuessableLamps"])
def test_flawless_teacher_gets_no_tutor(env):
    settings = tutored(env=env)
    with open_game(settings, LookingActor) as game:
        assert fit_tutor(game.play_tasks, game.actor, WarmPolicy(), settings) is None


@pytest.mark.slow
def test_model_learns_without_detours(tmp_path):
    phases = {"steps": 6, "guided_steps": 0, "tokens_per_step": 1000}
    train(tutored(steps=6, teaching=phases), tmp_path)
    agent = load_agent(str(tmp_path), kwargs={"mode": "zeroshot"})
    played = play_held_out(agent, "lamps:DarkLamps", 12)
    assert [(episode.success, len(episode.steps)) for episode in played] == [(True, 2)] * 12


@pytest.mark.slow
@pytest.mark.parametrize("template", ["brief", "compact"])
def test_resume_keeps_the_tutor(tmp_path, template):
    settings = tutored(language_learner={"template": template})
    whole = train(settings, tmp_path / "whole")

    def stop(step, total, metrics):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        train(settings, tmp_path / "parts", on_progress=stop)
    parts, weights = train(settings, tmp_path / "parts"), "language/model.safetensors"
    assert read_metrics(tmp_path / "parts/metrics.jsonl")[1]["teaching/has_tutor"]
    assert (whole / weights).read_bytes() == (parts / weights).read_bytes()


@pytest.mark.slow
def test_ranks_learn_like_one_process(tmp_path):
    learner = {"lora_rank": 2, "precision": "float32", "updates": 2}
    losses = []
    for ranks in (1, 2):
        settings = tutored(
            steps=2, language_learner=learner, learner_ranks=ranks, teaching={"guided_steps": 0}
        )
        train(settings, tmp_path / str(ranks))
        losses.append(read_metrics(tmp_path / f"{ranks}/metrics.jsonl")[-1]["train/llm_sft_loss"])
    assert losses[1] == pytest.approx(losses[0], rel=1e-3)
