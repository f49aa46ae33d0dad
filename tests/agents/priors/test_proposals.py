"""The language model proposes commands: its replies, the lists that they make, and whole runs."""

import json
from dataclasses import replace

import numpy as np
import pytest

from pz_agents.acting.root_prior import OFFER, Arrival, PriorInput
from pz_agents.models import load_model
from pz_agents.models.scripted import ScriptedModel
from pz_agents.priors.language import LanguageSettings, make_prior
from pz_agents.priors.proposals import DIRECTIONS, make_proposer, read_memory
from pz_agents.priors.ranked_lists import read_listed_commands
from pz_agents.priors.sampling import SamplingPrior
from pz_agents.priorzero.agent import load_priorzero
from pz_agents.rollout.evaluate import play_held_out
from pz_agents.training.metrics import read_metrics
from pz_agents.training.run import settings_of, train
from pz_envs.catalog import make_env
from pz_envs.errors import ConfigError
from tests.support.chat_prior import ESCAPE, SCENES, SOLUTION, ChatPrior, Escape, small_run

pytestmark = pytest.mark.usefixtures("no_plots")


class Player:
    """Plays one game with a proposer whose model replies with ``lists``, one after another."""

    def __init__(self, env, *lists, is_shared=True, **language):
        self.env, self.prompts, replies = env, [], iter(lists)

        def reply(prompt, seed):
            self.prompts.append(prompt)
            return "\n".join(f"{n}. {text}" for n, text in enumerate(next(replies, ()), start=1))

        model = ScriptedModel(reply, template="chat")
        prior = make_prior(model, LanguageSettings(kind="generate", **language))
        run = settings_of(small_run("tiny"))
        self.proposer = make_proposer(prior, read_memory(None), run, is_shared=is_shared)

    def play(self, command=None, seed=0):
        if command is None:
            text, info = self.env.reset(seed=seed)
        else:
            text, *_, info = self.env.step(command)
        [info] = self.proposer.complete_lists([Arrival(0, self.env, text, info, command)])
        return info.get(OFFER)


@pytest.mark.parametrize(
    ("reply", "commands"),
    [
        (
            "1. Look first.\n2. Then act.\n\n1. open safe\n2) **take key**",
            ["open safe", "take key"],
        ),
        ("1. `north` (to explore)\n2. east - it may lead on", ["north", "east"]),
        ("1. (8 - 3) * 2\n2. <answer>7 - x</answer>\n3. 0.5", ["(8 - 3) * 2", "7 - x", "0.5"]),
        ("<think>1. west</think>I do not know.", []),
        ("**1.** north\n**2. open safe** to see\n### 3. wait", ["north", "open safe", "wait"]),
        ("I would try:\n- north\n* **take key**", ["north", "take key"]),
        ("It is shut, so <action>open safe</action>.", ["open safe"]),
        ("```\nnorth\n> take key\n```", ["north", "take key"]),
        ("Kitchen\nYou are in a kitchen, and a window is open.", []),
        ("1. north\n1. east\n\n1. wait", ["north", "east", "wait"]),
        ("1. north\nNo, rather:\n1. east", ["east"]),
        ("3.5", ["3.5"]),
        ("12:30", ["12:30"]),
        ("1.north\n   2. east", ["north", "east"]),
        ("**Plan:**\n1. Find a key\n2. Leave\n\nCommands:\n- open safe", ["open safe"]),
        ("My plan:\n1. Find a key\n<action>open safe</action>", ["open safe"]),
        ("Plan:\n1. open safe\n   - may hold a key", ["open safe"]),
        ("1. north\n2. east\n\nReasons:\n1. Unexplored\n2. A door", ["north", "east"]),
        ("1. north\n2. east\n\n1. It is new.\n2. The door is open.", ["north", "east"]),
        ("- north\n\nWhy:\n- unexplored", ["north"]),
        ("1. north\n   1. new\n   2. safe\n2. east", ["north", "east"]),
        ("1. Commands:\n   1. north\n   2. east", ["north", "east"]),
    ],
)
def test_a_list_of_proposals_loses_its_marks_and_keeps_its_formulas(reply, commands):
    assert read_listed_commands(reply) == commands


def test_a_state_keeps_its_proposals_and_the_model_is_asked_again_after_idle_turns():
    player = Player(Escape(), ["sing", "jump"], ["open safe", "jump"])
    first = player.play()
    assert first.commands == ("sing", "jump")
    idle = player.play("sing")
    assert (idle.key, idle.idle, len(player.prompts)) == (first.key, ("sing",), 1)
    *_, longer = map(player.play, ["jump", "sing", "jump"])
    assert (longer.key, longer.commands) == (first.key, ("sing", "jump", "open safe"))
    assert longer.idle == ("sing",)  # `jump` was proposed again
    assert SCENES[0] in player.prompts[1]
    assert "without effect] sing; jump" in player.prompts[1]
    assert "Nothing happens" not in player.prompts[1]
    assert player.play().commands == longer.commands
    assert len(player.prompts) == 2


def test_held_out_episodes_learn_nothing_from_each_other():
    player = Player(Escape(), ["sing"], ["jump"], is_shared=False)
    assert [player.play().commands, player.play().commands] == [("sing",), ("jump",)]


class Password(Escape):
    """Its key is the stage. The seed shows in the text of the stage ``shown_at``."""

    def __init__(self, shown_at, names_tasks=True):
        super().__init__()
        self._shown_at, self._names_tasks = shown_at, names_tasks

    def _start(self, seed, options):
        outcome, self._word = super()._start(seed, options), f"w{seed}"
        self._task_id = self._word if self._names_tasks else ""
        return self._show(outcome)

    def _advance(self, command):
        return self._show(super()._advance(command))

    def _show(self, outcome):
        is_shown = self._stage == self._shown_at
        return replace(outcome, observation=f"It says {self._word}.") if is_shown else outcome


@pytest.mark.parametrize(
    ("game", "counts"),
    [((0,), [3, 3]), ((0, False), [3, 3]), ((1,), [1, 3]), ((None,), [1, 1])],
)
def test_tasks_share_states_only_while_they_look_alike(game, counts, tmp_path):
    player = Player(Password(*game), *[["open safe"]] * 6)
    keys = [(player.play(seed=n).key, player.play("open safe").key) for n in (0, 1, 2) * 2]
    assert keys[:3] == keys[3:]
    assert [len(set(stage)) for stage in zip(*keys, strict=True)] == counts
    assert len(player.prompts) == sum(counts)
    player.proposer._memory.save(tmp_path)
    assert read_memory(tmp_path) == player.proposer._memory


@pytest.mark.parametrize(
    "remark", [": it is shut", " (shut)", " # shut", ", as it is shut", " - ok"]
)
def test_idle_proposal_is_offered_without_its_remark(remark):
    player = Player(Escape(), [f"open safe{remark}"])
    [written] = player.play().commands
    offer = player.play(written)
    assert (offer.commands, offer.votes, offer.idle) == ((written, "open safe"), (1, 1), (written,))


MARKS = ["'{}'", "*{}*", "_{}_", "***{}***", "**'{}'**", '*"{}"*', "\u201c{}\u201d", "'`{}`'"]
REMARKS = ["", ".", ": it's shut", " (shut)", " *(it is shut)*", " \u2014 it is shut", ", I hope"]


@pytest.mark.parametrize("marks", MARKS)
def test_marked_proposal_is_offered_bare_at_once(marks):
    for remark in REMARKS:
        line = marks.format("open bob's safe") + remark
        offer = Player(Escape(), [line]).play()
        assert offer.commands[np.argmax(offer.votes)] == "open bob's safe", line
        assert "open bob's safe" in Player(Room(), [line]).play().commands, line


@pytest.mark.parametrize(
    "line", ["**open safe:** now", "'open safe - it is shut'", "open `safe`: now", '"open safe," I']
)
def test_sampled_list_has_the_command_of_mixed_marks(line):
    prior = Player(Escape(), [line]).proposer._prior
    [scores] = SamplingPrior(prior).score_actions([PriorInput(SCENES[0], "", ())])
    assert "open safe" in scores.samples.commands


def test_marks_inside_an_answer_stay():
    answers = ("'ab' + 'cd'", "2 * 3 * 4", "say 'hello'")
    assert Player(Escape(), answers).play().commands == answers


def test_brackets_lose_prose_and_keep_formulas():
    player = Player(Escape(), ["42 (six times seven)", "6 * (3 + 4)"])
    offer = player.play()
    assert offer.commands == ("42", "42 (six times seven)", "6 * (3 + 4)")
    assert np.argmax(offer.votes) == 0
    assert player.play("6 * (3 + 4)").commands == offer.commands


def test_sampled_list_also_has_its_commands_without_remarks():
    prior = Player(Escape(), ["open safe (it is shut)", "sing: for luck"]).proposer._prior
    [scores] = SamplingPrior(prior).score_actions([PriorInput(SCENES[0], "", ())])
    assert scores.samples.commands[np.argmax(scores.scores)] == "open safe"
    assert {"sing", "sing: for luck"} < set(scores.samples.commands)


def test_futile_proposals_warn_once_with_an_example(caplog):
    player = Player(Escape(), *[["sing"]] * 9)
    for command in [None, *["sing"] * 30]:
        player.play(command)
    assert caplog.text.count("had no effect, such as 'sing'") == 1


class Hints(Escape):
    def state_key(self):
        return self._outcome.observation


def test_equal_texts_are_different_states_in_a_game_without_a_key():
    player = Player(Hints(), ["50"], ["25"], ["12"])
    offers = [player.play(), player.play("50"), player.play("25")]
    assert [offer.commands[-1] for offer in offers] == ["50", "25", "12"]
    assert len({offer.key for offer in offers}) == 3


class Room(Escape):
    family = "textworld"

    def _start(self, seed, options):
        return replace(super()._start(seed, options), observation="-= Vault =-\nYou are in it.")


def test_a_room_offers_the_directions_and_hands_on_all_but_its_idle_proposals():
    player = Player(Room(), ["Go North", "sing", "open safe", "take key"], ["jump"])
    first = player.play()
    assert set(first.commands) == {*DIRECTIONS, "sing", "open safe", "take key"}
    player.play("sing")
    player.play("west")
    opened = player.play("open safe")
    assert (opened.place, opened.idle) == (first.place, ())
    assert set(opened.commands) == {*DIRECTIONS, "open safe", "take key", "jump"}


def test_an_old_state_gets_what_has_since_had_an_effect_in_its_room():
    player = Player(Room(), ["open safe"], ["take key", "sing"])
    first = player.play()
    for command in ("open safe", "take key"):
        player.play(command)
    assert player.play().commands == (*first.commands, "take key")


def test_a_room_takes_one_spelling_of_a_move_and_no_prose():
    prose = "You will be acting as a detective in a film about a safe"
    offer = Player(Room(), ["N", "Head to the north", "Open safe: it is shut", prose]).play()
    assert offer.commands == (*DIRECTIONS, "open safe")
    assert offer.votes[0] == pytest.approx(0.7)


class Desert(Room):
    """No move changes its key. One to the south fails, and prints the room too."""

    def _start(self, seed, options):
        return replace(super()._start(seed, options), observation="Desert\nYou are in the sand.")

    def _advance(self, command):
        refusal = "You can't go south!\n\n" * (command == "south")
        if command in DIRECTIONS:
            return replace(self._outcome, observation=f"{refusal}Desert\nYou are in the sand.")
        return super()._advance(command)


def test_steps_through_a_desert_lead_to_new_states_and_the_model_is_told_of_them():
    player = Player(Desert(), *[["dig"]] * 4)
    _, east, further, dug, back = map(player.play, [None, "east", "east", "dig", "west"])
    assert back.key == east.key != further.key == dug.key
    assert (east.place != further.place, dug.idle) == (True, ("dig",))
    assert player.prompts[-1].count("Action: east") == 2


def test_a_failed_move_that_prints_the_room_changes_neither_state_nor_place():
    player = Player(Desert(), ["open safe"], ["take key"])
    first, refused, opened = map(player.play, [None, "south", "open safe"])
    assert (refused.key, refused.idle, opened.place) == (first.key, ("south",), first.place)


def test_a_list_is_left_alone_unless_proposals_are_asked_for():
    line = make_env("pz/NumberLine-v0")
    assert Player(line, ["jump"]).play() is None
    assert Player(line, propose="never").proposer is None
    offer = Player(line, ["jump", "-"], propose="always").play()
    assert (offer.commands, offer.listed) == (("-", "+", "jump"), 2)
    assert offer.votes == pytest.approx((1 / 3, 0, 2 / 3))


def test_in_the_shop_only_queries_are_proposed():
    with make_env("pz/WebShop-v0", source="builtin", admissible_commands=True) as shop:
        assert Player(shop, ["search[red shoes]"]).play() is None
        player = Player(shop, ["search[red shoes]", "click[buy now]"], propose="blanks")
        offer = player.play()
        assert offer.commands[offer.listed :] == ("search[red shoes]",)
        assert player.play("search[red shoes]") is None


@pytest.mark.parametrize(
    ("kind", "reply"),
    [
        ("score", " open safe\nmore"),
        ("reason", " It is shut.\nAction: open safe"),
        ("transcript", " open safe\n"),
        ("own", "<think>It is shut.</think><action>open safe</action>"),
    ],
)
def test_a_prior_that_scores_samples_its_proposals(kind, reply):
    seeds = []
    model = ScriptedModel(lambda prompt, seed: seeds.append(seed) or reply, template="chat")
    prior = make_prior(model, LanguageSettings(kind=kind, proposals=3))
    proposer = make_proposer(prior, read_memory(None), settings_of(small_run("x")), is_shared=True)
    env = Escape()
    [info] = proposer.complete_lists([Arrival(0, env, *env.reset(seed=0), None)])
    assert (info["admissible_commands"], len(set(seeds))) == (("open safe",), 3)


def test_answers_that_follow_a_thought_count_by_how_often_they_were_sampled():
    answers = iter(["open safe", "sing", "sing", "sing"])
    model = ScriptedModel(
        lambda prompt, seed: f"<think>Hm.</think><action>{next(answers)}</action>", template="chat"
    )
    prior = make_prior(model, LanguageSettings(kind="own", proposals=4))
    proposer = make_proposer(prior, read_memory(None), settings_of(small_run("x")), is_shared=True)
    env = Escape()
    observation, info = env.reset(seed=0)
    offer = proposer.complete_lists([Arrival(0, env, observation, info, None)])[0][OFFER]
    prior_input = PriorInput(observation, info["instruction"], offer.commands, (), offer=offer)
    [prior_output] = prior.score_actions([prior_input])
    shares = dict(zip(offer.commands, np.exp(prior_output.scores), strict=True))
    assert shares == pytest.approx({"sing": 0.75, "open safe": 0.25}, abs=0.03)


def late_guess(body):
    """Propose nonsense, and the right command only once told that the nonsense did nothing."""
    prompt = body["messages"][-1]["content"]
    if "without effect" not in prompt:
        return "1. sing\n2. jump"
    scene = prompt.partition("CURRENT OBSERVATION")[2]
    return next(
        f"1. {right}" for seen, right in zip(SCENES, SOLUTION, strict=False) if seen in scene
    )


def test_exploring_returns_along_growing_lists_and_resumes_exactly(tmp_path):
    def stop(step, steps, metrics):
        if step == 2:
            raise KeyboardInterrupt

    changes = {"env": ESCAPE, "steps": 3, "turns_per_step": 40, "max_turns": 20}
    with ChatPrior(late_guess) as server:
        settings = settings_of(small_run(server.spec, **changes, exploring={"fit_updates": 40}))
        policy = train(settings, tmp_path / "whole")
        with pytest.raises(KeyboardInterrupt):
            train(settings, tmp_path / "cut", on_progress=stop)
        resumed = train(settings, tmp_path / "cut")
        [episode] = play_held_out(load_priorzero(folder=str(policy)), ESCAPE, 1)
    for name in ("model.pt", "proposals.json"):
        assert (policy / name).read_bytes() == (resumed / name).read_bytes()
    assert episode.success
    graph = json.loads(next((tmp_path / "whole").glob("checkpoints/*3/graphs.json")).read_text())
    [stored] = graph["games"].values()
    assert len({state[3] for state in stored["states"] if len(state) > 3}) == len(SOLUTION)
    assert read_metrics(tmp_path / "whole/metrics.jsonl")[-1]["proposals/states"] == len(SOLUTION)


@pytest.mark.parametrize("algorithm", ["priorzero", "priorzero-ppo"])
def test_a_model_learns_from_its_own_proposals_in_countdown(algorithm, tmp_path):
    given = {"algorithm": algorithm, "env": "pz/Countdown-v0", "preset": "smoke", "model": "mini"}
    policy = train(settings_of(given), tmp_path)
    assert read_metrics(tmp_path / "metrics.jsonl")[-1]["train/llm_updates"] >= 1
    offers = read_memory(policy).states.values()
    assert all(len(offer.commands) > 1 for offer in offers)
    assert load_model(str(policy / "language"))


@pytest.mark.parametrize(
    "given",
    [
        {"algorithm": "unizero", "env": "pz/Countdown-v0"},
        {"algorithm": "priorzero", "env": "pz/Math-v0", "language": {"propose": "never"}},
        {
            "algorithm": "planner",
            "env": "pz/NumberLine-v0",
            "env_kwargs": {"admissible_commands": False},
        },
    ],
)
def test_a_method_without_proposals_is_refused_where_there_is_no_list(given, tmp_path):
    with pytest.raises(ConfigError, match=r"lists none.*can propose"):
        train(settings_of(given | {"preset": "smoke"}), tmp_path / "run")
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize(
    ("algorithm", "preset"), [("priorzero", "smoke"), ("priorzero-ppo", "debug")]
)
def test_a_taught_model_gets_its_own_prompt_unless_a_kind_is_named(algorithm, preset):
    def kind(**language):
        given = {"algorithm": algorithm, "env": ESCAPE, "preset": preset, "language": language}
        return settings_of(given | {"variant": "plain"}).language.kind

    assert {kind(model=name) for name in ("mini", "mini-prior", "recipe:math")} == {"own"}
    assert kind(model="tiny") == kind(model="mini", kind="score") == "score"
