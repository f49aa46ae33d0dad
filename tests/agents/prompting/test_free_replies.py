"""What gives an untrained model a start: an example, feedback, a cost, and grammars."""

import contextlib
import json
import shutil

import pytest
from stored_samples import store_config

from pz_agents.algorithms.r3l import retry_figures
from pz_agents.errors import ModelError
from pz_agents.llm_rl.collector import Player
from pz_agents.models import load_model, tiny_folder
from pz_agents.models.scripted import ScriptedModel
from pz_agents.prompting import ZeroShot, find_template
from pz_agents.prompting.conversation import for_family, system_text
from pz_agents.prompting.reflection import FIELDS
from pz_agents.training.resuming import check_stored, keep_stored_values
from pz_agents.training.run import settings_of
from pz_agents.training.settings import algorithm_options
from pz_envs.catalog import families
from pz_envs.errors import ConfigError
from pz_envs.replies import parse_reply

LAKE = {"env": "pz/FrozenLake-v0", "env_kwargs": {"reply_format": "tags"}, "template": "coached"}


def play(model, **changes):
    sizes = {"groups_per_step": 1, "group_size": 2, "max_turns": 2, "max_new_tokens": 64}
    sizes |= {"algorithm": "grpo", "choose": False, "temperature": 1.0}
    with contextlib.closing(Player(settings_of(LAKE | sizes | changes), model)) as player:
        return player.apply_reward_functions(player.play(1))


@pytest.fixture(scope="module")
def babbler(tmp_path_factory):
    """Return `tiny` with room for real prompts, of which it understands nothing."""
    folder = shutil.copytree(tiny_folder(), tmp_path_factory.mktemp("babbler") / "model")
    limits = {"config": "max_position_embeddings", "tokenizer_config": "model_max_length"}
    for name, key in limits.items():
        path = folder / f"{name}.json"
        path.write_text(json.dumps(json.loads(path.read_text()) | {key: 8192}))
    return load_model(str(folder))


def test_every_family_has_an_example_that_the_parser_reads():
    for family in (*families(), "mine"):
        chat, coached = (
            system_text(for_family(find_template(name), family), "Win {now}.", "answer")
            for name in ("chat", "coached")
        )
        assert coached.startswith(chat)
        assert parse_reply(coached.removeprefix(chat), "answer", "tags").problem is None


@pytest.mark.parametrize(
    ("reply", "is_corrected", "reward"),
    [("<action>up</action>", False, 0), ("<action>fly</action>", True, 0), ("up", True, -0.1)],
)
def test_an_invalid_action_gets_feedback_and_a_malformed_one_costs_once(
    reply, is_corrected, reward
):
    model = ScriptedModel([reply])
    episode = play(model, format_penalty=0.1)[0]
    prompt = model.decode(episode.steps[1].sample.prompt_ids)
    assert prompt.count("was not a valid action") == is_corrected
    assert episode.reward == sum(step.reward for step in episode.steps) == reward


@pytest.mark.parametrize("env", ["pz/FrozenLake-v0", "pz/WebShop-v0"])
def test_any_model_thinks_and_then_writes_a_listed_command(babbler, env):
    game = {"env": env} | ({"env_kwargs": {"source": "builtin"}} if "WebShop" in env else {})
    for episode in play(babbler, **game, choose="think", max_new_tokens=192, max_turns=1):
        (step,) = episode.steps
        assert step.action.startswith("<think>")
        assert "<query>" not in step.action
        assert (step.valid, step.format_error, step.sample.finish) == (True, False, "stop")
        assert step.sample.masks


def test_thinking_is_refused_where_it_cannot_work(babbler):
    with pytest.raises(ModelError, match="needs constrained decoding"):
        ZeroShot(ScriptedModel(["up"]), choose="think")
    with pytest.raises(ConfigError, match="48 or more"):
        ZeroShot(babbler, max_new_tokens=16, choose="think")


def test_any_model_writes_a_report_that_leads_to_a_constrained_retry(babbler):
    episodes = play(babbler, algorithm="r3l", choose="think", options={"reflection_tokens": 512})
    by_kind = {episode.kind: episode for episode in episodes}
    assert by_kind["reflection"].steps[0].action.startswith(f'{{"{FIELDS[0]}": "')
    assert all(step.valid for step in by_kind["retry"].steps)


@pytest.mark.parametrize(("algorithm", "retries"), [("r3l", 1), ("r3l-trinity-fork", 0)])
def test_only_the_original_believes_that_a_loss_was_a_success(algorithm, retries):
    report = json.dumps(dict(zip(FIELDS, ["Won.", "Went up.", "success", None, 9], strict=True)))
    model = ScriptedModel(lambda text, _: report if "Reflect" in text else "<action>up</action>")
    figures = retry_figures(play(model, algorithm=algorithm))
    assert (figures["retries"], figures["reflection_perfect"]) == (retries, 1 - retries)


def test_a_run_that_believed_its_reports_resumes_so(tmp_path):
    settings = settings_of(LAKE | {"algorithm": "r3l"})
    saved = settings.resolved()
    store_config(tmp_path, saved)
    assert keep_stored_values(settings, tmp_path, "auto") == settings
    del saved["options"]["outcome"]
    store_config(tmp_path, saved)
    resumed = keep_stored_values(settings, tmp_path, "auto")
    assert algorithm_options(resumed).outcome == "report"
    check_stored(next(tmp_path.rglob("config.json")), resumed, tmp_path)
