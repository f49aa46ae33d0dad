"""Parts of priorzero-ppo: ORZ's names, prompts and replies to them, and trials in true games."""

from __future__ import annotations

import json

import numpy as np
import pytest

from pz_agents.acting.root_prior import PriorInput
from pz_agents.config import parse_settings
from pz_agents.errors import EngineMissing
from pz_agents.models import load_model
from pz_agents.models.scripted import ScriptedModel
from pz_agents.priorzero.ppo.learner import reply_metrics
from pz_agents.priorzero.ppo.prompts import Answer, AnswerPrior
from pz_agents.priorzero.ppo.settings import PpoSettings
from pz_agents.priorzero.ppo.trials import (
    Outcome,
    RewardSettings,
    State,
    Trials,
    reward_terms,
)
from pz_agents.priorzero.schedule import PriorZeroSchedule
from pz_agents.training.run import settings_of
from pz_envs.catalog import make_env
from pz_envs.errors import ConfigError, DataError
from tests.support.house import DOORS, HOUSE
from tests.support.written_out import written_out

pytestmark = pytest.mark.timeout(280)

GAME, OTHER = "pz/Detective-v0", "pz/Zork1-v0"
LIST = ("go west", "take paper", "wait")


def settings(**changes):
    return written_out(PpoSettings, {"env": GAME, "preset": "debug"} | changes)


# Settings.


def test_the_defaults_are_those_of_open_reasoner_zero():
    given = written_out(PpoSettings, {"env": GAME, "steps": 1, "preset": ""})
    found = given.training()
    assert (found.groups_per_step, found.group_size, found.max_new_tokens) == (128, 64, 8000)
    assert (found.learning_rate, found.warmup_updates, found.policy_update_steps) == (1e-6, 50, 1)
    wanted = {"critic_learning_rate": 5e-6, "critic_update_steps": 12, "lam": 1.0}
    assert wanted.items() <= found.options.items()
    assert given.updates_per_rollout == 13
    assert (given.phase, given.root.llm_prior_weight) == ("parallel", 0.3)


def test_the_names_that_users_know_are_the_settings_that_are_kept():
    assert settings(rollout_batch_size=3, vllm_num_engines=2).groups_per_step == 3


@pytest.mark.parametrize(
    "changes",
    [
        {"phase": "alternating", "root": {"llm_prior_weight": 0.7}},
        {"preset": "quick,grpo", "root": {"mode": "off"}},
        {"preset": "debug", "wm_llm_ratio": 1.0, "rl_algorithm": "grpo"},
    ],
)
def test_what_a_run_has_written_is_read_again(changes):
    given = settings(**changes)
    plain = json.loads(json.dumps(given.model_dump(mode="json"))) | {"preset": ""}
    again = parse_settings(PpoSettings, plain, "again")
    assert again.model_dump(exclude={"preset"}) == given.model_dump(exclude={"preset"})


@pytest.mark.parametrize(
    ("changes", "told"),
    [
        ({"rollout_batch_size": 3, "groups_per_step": 4}, "one setting and differ"),
        ({"use_llm_prior_in_mcts": False}, "here it is `root.mode`"),
        ({"language": {"kind": "generate"}}, "take priorzero"),
        ({"rl_algorithm": "grpo", "n_samples_per_prompt": 1}, "compares the attempts"),
        ({"options": {"gama": 1}}, "gamma"),
        ({"rolout_batch_size": 3}, "rollout_batch_size"),
        ({"vllm_num_engines": 2, "total_num_nodes": 2}, "beside the learner take 3"),
        ({"vllm_num_engines": 2, "total_num_nodes": 3, "colocate_all": True}, "take 2"),
        ({"colocate_all": True}, "engines is 0"),
        ({"runtime": "ray"}, "engines is 0"),
        ({"options": {"critic_update_steps": 1}}, "set critic_update_steps=1"),
        ({"options": {"critic_learning_rate": 1.0}}, "set critic_learning_rate=1.0"),
        ({"rl_algorithm": "grpo", "critic_update_steps": 3}, "critic_update_steps is about"),
        ({"rl_algorithm": "rloo", "critic_update_steps": 3}, "rloo has none"),
        ({"rl_algorithm": "r3l"}, "plays attempts of its own"),
        ({"preset": "grpo", "critic_learning_rate": 0.1}, "critic_learning_rate is about"),
        ({"root": {"mode": "off", "llm_prior_weight": 0.3}}, "take another mode"),
        ({"top_p": 0.9}, "unknown key `top_p` of ORZ's: replies are sampled from all tokens"),
        ({"zero_stage": 3}, "unknown key `zero_stage`"),
        ({"actor_num_nodes": 2}, "`learner_ranks`"),
    ],
)
def test_what_cannot_be_meant_is_refused(changes, told):
    with pytest.raises(ConfigError, match=told):
        written_out(PpoSettings, {"env": GAME, "preset": "debug"} | changes)


@pytest.mark.parametrize("name", ["dr-grpo", "rloo", "gspo", "cispo", "opmd"])
def test_any_algorithm_that_only_compares_replies_can_train_the_language_model(name):
    changes = {"env": GAME, "preset": "debug", "rl_algorithm": name}
    settings = written_out(PpoSettings, changes)
    assert settings.training().algorithm == name
    assert settings.updates_per_rollout == settings.policy_update_steps


def test_debug_mode_is_the_preset_where_none_is_named(monkeypatch):
    monkeypatch.setenv("DEBUG_MODE", "1")
    given = settings_of({"algorithm": "priorzero-ppo", "env": GAME})
    assert (given.groups_per_step, given.group_size) == (16, 2)
    assert (given.critic_update_steps, given.nodes) == (1, 1)


def test_vllm_is_demanded_of_engines_alone(monkeypatch):
    monkeypatch.setattr("pz_agents.models.vllm.available", lambda: False)
    with pytest.raises(EngineMissing, match="pip install"):
        settings(vllm_required=True)
    monkeypatch.setattr("pz_agents.models.vllm.available", lambda: True)
    with pytest.raises(ConfigError, match="engines is 0"):
        settings(vllm_required=True)


# When which half learns.


def lreward_terms(given, turns, steps):
    """Return all updates of each half over steps of so many turns, as a run counts them."""
    state, world, language = {}, 0, 0
    for step in range(steps):
        phases = PriorZeroSchedule(given)
        phases.load_state(state)
        if phases.collects:
            phases.add_turns(turns)
        due = phases.due(step)
        phases.record(due)
        state = json.loads(json.dumps(phases.state()))
        assert due.language % given.updates_per_rollout == 0
        world, language = world + due.world, language + due.language
    return world, language


@pytest.mark.parametrize("ratio", [0.05, 0.5, 0.8, 0.97])
@pytest.mark.parametrize("critic", [1, 12])
@pytest.mark.parametrize(
    "mode",
    [
        {"phase": "parallel"},
        {"phase": "sequential"},
        {"phase": "alternating", "phase_updates": 5},
    ],
)
def test_the_world_models_share_of_all_updates_is_what_was_asked_for(ratio, critic, mode):
    given = settings(wm_llm_ratio=ratio, critic_update_steps=critic, replay_ratio=0.25, **mode)
    world, language = lreward_terms(given, 9, 600)
    wanted = world * (1 - ratio) / ratio
    most = max((critic + 1), 2 * 6 * (1 - ratio) / ratio)
    assert world > 200
    assert abs(language - wanted) <= most + critic + 1


# Prompts and replies.

MOMENT = PriorInput(
    "A street.\n", "Play well.", LIST, (("A hall.", "go east", 0.0), ("A door.", "open door", 5.0))
)


def scripted(*replies, template="chat"):
    model = ScriptedModel(replies or ("",), name="scripted")
    model.template = template
    return model


def test_the_prompt_is_in_orz_form_and_ends_in_an_open_thought():
    text, ids = AnswerPrior(scripted(), settings(prompt_max_len=2048)).prompt(MOMENT)
    assert text.startswith("A conversation between User and Assistant. The User asks a question,")
    assert "i.e., <think> reasoning process here </think> <answer> answer here </answer>. " in text
    assert text[text.index("User: Play") :] == (
        "User: Play well.\n"
        "\nObservation: A hall.\nCommand: go east\nReward: 0\n"
        "\nObservation: A door.\nCommand: open door\nReward: 5\n"
        "\nObservation: A street.\nValid commands: go west; take paper; wait\n"
        "Which command comes next? Put it between <answer> and </answer>, word for word. "
        "Assistant: <think>"
    )
    assert scripted().decode(ids) == text


def test_a_compact_model_reads_numbers():
    text, _ = AnswerPrior(scripted(template="compact"), settings()).prompt(MOMENT)
    assert text == (
        "User: > go east\n> open door\nA street.\n"
        "Commands: 1 go west; 2 take paper; 3 wait;\nAssistant: <think>"
    )


def test_a_prompt_that_is_too_long_loses_its_oldest_turns():
    _, whole = AnswerPrior(scripted(), settings(prompt_max_len=2048)).prompt(MOMENT)
    text, ids = AnswerPrior(scripted(), settings(prompt_max_len=len(whole) - 1)).prompt(MOMENT)
    assert len(ids) < len(whole)
    assert "A hall." not in text
    assert "A door." in text


def test_a_template_may_begin_with_the_models_first_token(tmp_path):
    path, model = tmp_path / "own.jinja", load_model("tiny")
    path.write_text("{{bos_token}}{{ observation }}")
    tokenizer = model.chat_tokenizer.tokenizer
    tokenizer.bos_token = tokenizer.eos_token
    text, ids = AnswerPrior(model, settings(prompt_template=str(path))).prompt(MOMENT)
    assert ids.tolist() == [tokenizer.eos_token_id, *model.encode(text)]


def test_a_template_of_ones_own(tmp_path):
    path = tmp_path / "own.jinja"
    path.write_text("{{ bos_token }}{{ commands | length }} ways. {{ observation }} <think>")
    text, _ = AnswerPrior(scripted(), settings(prompt_template=str(path))).prompt(MOMENT)
    assert text == "3 ways. A street. <think>"
    path.write_text("{{ comands }}")
    with pytest.raises(ConfigError, match=r"'comands' is undefined.* observation, commands"):
        AnswerPrior(scripted(), settings(prompt_template=str(path))).prompt(MOMENT)
    path.write_text("{{ commands")
    with pytest.raises(ConfigError, match=r"own\.jinja cannot be used"):
        AnswerPrior(scripted(), settings(prompt_template=str(path)))


@pytest.mark.parametrize(
    ("reply", "command", "well_formed"),
    [
        (" go on </think> <answer> go  west </answer>", "go west", True),
        ("</think><answer>2</answer>", "2", True),
        ("<answer>wait</answer>", "wait", False),
        ("a </think> b <answer>wait</answer>", "wait", False),
        ("</think> </think> <answer>wait</answer>", "wait", False),
        ("</think> <answer> </answer>", None, False),
        ("</think> go west", None, False),
        ("go west", None, False),
    ],
)
def test_what_a_reply_says(reply, command, well_formed):
    prior = AnswerPrior(scripted(), settings())
    assert prior.read(reply, LIST) == Answer(command, well_formed)


def test_a_number_is_a_command_to_a_compact_model_alone():
    prior = AnswerPrior(scripted(template="compact"), settings())
    assert prior.read("</think> <answer>2</answer>", LIST).command == "take paper"
    assert prior.read("</think> <answer>4</answer>", LIST).command == "4"
    assert prior.answers(LIST) == ["1", "2", "3"]


def test_a_reply_ends_with_its_first_stop_and_keeps_its_ids_and_log_probs():
    model = scripted("so </think> <answer>wait</answer> User: and so on", "Human: what?", "wait")
    trials = Trials(settings(generate_max_len=64), model)
    played = trials.play([state_of(HOUSE, (), "You are in the cellar.", ("wait",), replies=3)])
    samples = [item.steps[0].sample for item in played]
    told = ["so </think> <answer>wait</answer>", "Human:", "wait"]
    assert [model.decode(each.token_ids) for each in samples] == told
    assert [each.finish for each in samples] == ["stop"] * 3
    assert [len(each.log_probs) for each in samples] == [len(told[0]), len(told[1]), 5]
    assert played[0].steps[0].notes["command"] == "wait"


def test_the_prior_scores_answers_behind_the_prompt_that_is_trained(micro):
    model = load_model(str(micro))
    prior = AnswerPrior(model, settings(prompt_max_len=70, generate_max_len=8))
    prior_input = PriorInput("A hall.", "", LIST)
    text, _ = prior.prompt(prior_input)
    assert model.decode(prior.prefix(prior_input)) == f"{text} </think> <answer>"
    assert [model.decode(each) for each in prior.candidates(LIST)][2] == " 3 </answer>"
    (prior_output,) = prior.score_actions([prior_input])
    wanted = model.score(prior.prefix(prior_input), prior.candidates(LIST))
    assert np.allclose(prior_output.scores, [each.mean() for each in wanted])


# Rewards.


@pytest.mark.parametrize(
    ("command", "gain", "well_formed", "paid"),
    [
        ("go west", 10.0, True, 1.2),
        ("Go West", 0.0, True, 0.2),
        ("go west", -5.0, False, 0.1),
        ("fly", 0.0, True, -0.4),
        ("fly", 1.0, False, 0.5),
        (None, 0.0, False, -0.5),
    ],
)
def test_what_a_reply_is_paid(command, gain, well_formed, paid):
    answer = Answer(command, well_formed)
    known = command is not None and command.casefold() in LIST
    outcome = Outcome("", gain, {}, False, valid=known)
    terms = reward_terms(answer, outcome, RewardSettings())
    assert sum(terms.values()) == pytest.approx(paid)
    for name, term in (
        ("score_gain", "reward_score_gain"),
        ("format", "reward_format"),
        ("valid", "reward_valid"),
        ("invalid", "reward_valid"),
    ):
        off = reward_terms(answer, outcome, RewardSettings(**{name: 0.0}))
        switched = {**terms, term: 0.0} if name not in ("valid", "invalid") else dict(terms)
        if name == ("valid" if known else "invalid"):
            switched[term] = 0.0
        assert off == switched


# Trials.


def walked(game, count, **kwargs):
    """Return a true game's walkthrough as far as ``count`` commands, and the state there."""
    env = make_env(game, purpose="train", admissible_commands=True, **kwargs)
    try:
        seen, info = env.reset(seed=7)
        before = []
        for command in count:
            seen, _, _, _, info = env.step(command)
            before.append(command)
        return tuple(before), seen, info
    finally:
        env.close()


def state_of(game, before, seen, commands, replies=4):
    prompt = "Assistant: <think>"
    ids = ScriptedModel(("",), name="x").encode(prompt)
    key = f"{game}/0"
    return State(key, game, 7, before, seen, tuple(commands), prompt, ids, tuple(range(replies)))


@pytest.mark.parametrize(
    ("game", "path", "scoring"),
    [
        (GAME, ("take paper", "go west"), "take gun"),
        (OTHER, ("north", "east", "open window"), "go in"),
    ],
)
@pytest.mark.data
def test_a_command_is_tried_in_the_true_game(game, path, scoring):
    try:
        make_env(game).close()
    except DataError as error:
        pytest.skip(str(error))
    before, seen, info = walked(game, path)
    commands = info["admissible_commands"]
    _, said, later = walked(game, (*path, scoring))
    assert later["score"] > info["score"]
    said_to = [f"</think> <answer>{each}</answer>" for each in (scoring, "fly home")]
    model = ScriptedModel(
        lambda text, seed: said_to[seed % 2] if seed < 3 else "what?", name="scripted"
    )
    trials = Trials(settings(generate_max_len=64), model)
    try:
        played = trials.play([state_of(game, before, seen, commands)])
    finally:
        trials.close()
    good, bad, same, none = played
    assert good.final_observation == same.final_observation == said
    assert (good.score, good.steps[0].notes["gain"]) == (
        later["score"],
        later["score"] - info["score"],
    )
    assert good.reward == same.reward == pytest.approx(1.2)
    assert (bad.score, bad.reward) == (info["score"], pytest.approx(-0.4))
    assert none.reward == -0.5
    assert none.final_observation == seen
    assert reply_metrics(played)["score_gain"] == 0.5


@pytest.mark.parametrize(
    ("game", "replies", "valid"),
    [
        ("pz/WebShop-v0", ("search[red shoes]", "search[<query>]", "click[nothing]"), [1, 1, 0]),
        (HOUSE, ("Open Red Door", "fly"), [1, 0]),  # this game calls every command valid
    ],
)
def test_the_game_says_whether_a_command_was_valid(game, replies, valid):
    before, seen, info, kwargs = (), "You are in the cellar.", {}, {}
    if game != HOUSE:
        kwargs = {"source": "builtin"}
        before, seen, info = walked(game, (), **kwargs)
    commands = info.get("admissible_commands", ["open red door"])
    model = ScriptedModel(lambda text, seed: f"</think> <answer>{replies[seed]}</answer>")
    trials = Trials(settings(generate_max_len=64, env=game, env_kwargs=kwargs), model)
    played = trials.play([state_of(game, before, seen, commands, len(replies))])
    trials.close()
    assert [item.steps[0].valid for item in played] == valid


def test_a_state_is_played_again_where_the_engine_takes_no_snapshot():
    doors = [f"open {colour} door" for colour in DOORS]
    model = ScriptedModel(
        lambda text, seed: f"</think> <answer>{doors[seed]}</answer>", name="scripted"
    )
    trials = Trials(settings(generate_max_len=64), model)
    state = state_of(HOUSE, (doors[2],), "You are in the hall.", doors)
    assert [item.steps[0].notes["gain"] for item in trials.play([state])] == [1.0, 0.0, 0.0, 0.0]


def test_a_state_that_is_not_reached_again_is_a_failure_and_the_others_are_played():
    trials = Trials(settings(generate_max_len=64), scripted("</think> <answer>x</answer>"))
    lost = state_of(HOUSE, (), "You are in the tower.", ("x",), replies=2)
    found = state_of(HOUSE, (), "You are in the cellar.", ("x",), replies=2)
    played = trials.play([lost, found])
    assert [item.status for item in played] == ["failed", "failed", "ok", "ok"]
    assert "and not 'You are in the tower.'" in played[0].error
    assert reply_metrics(played)["failed"] == 0.5
