"""Converts the files of a result store from earlier formats to today's.

Each function takes the JSON values of a file and its format, and returns today's values. Only the
function that opens that kind of file calls it, and the file stays as it is. `pack` and a resumed
cell write an old cell under a newer format, so a step mostly asks whether its key is missing.

A cell's ``identity`` is never converted, because its id is the hash of that. Its training settings
are copied to ``upgraded_train`` instead. A cell that one of the ``_KNOWN_ERRORS`` touches gets the
revision 0 for that part, and so has no rank.
"""

import contextlib
import functools
import math
import os
import random
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import scipy  # imports each of its parts when it is first used

from pz_agents.config import parse_settings
from pz_agents.data import QUESTIONS_ENV
from pz_agents.migrate import upgrade_episode as add_failure
from pz_agents.migrate import upgrade_game, upgrade_settings
from pz_bench.cell import CellSpec
from pz_bench.cell.contents import PZ_CODE, find_own_file, is_pz_code
from pz_bench.cell.given import DEBUG_MODE, list_given, list_inputs
from pz_bench.cell.revisions import AGENT, ALGORITHM, GAME, GRADING, is_before
from pz_bench.word_games import Crates, Opposite
from pz_envs._records.splits import SPLIT_RULE
from pz_envs.catalog import find, find_family
from pz_envs.errors import PzError
from pz_envs.foreign import PARTNERS
from pz_envs.jericho.games import MIT_ZORK1

Values = dict[str, Any]

_WORD_GAMES = {"Crates": Crates, "Opposite": Opposite}
_WORD_TASK_BY_SEED = re.compile(r"(Crates|Opposite)/(train|dev|test)/([0-9]+)")
_R3L = ("r3l", "r3l-trinity-fork", "r3l-trinity-release")
_PROMPTED = ("zeroshot", "best-of-n", "self-consistency", "few-shot", "react", "reflexion", "tools")


def upgrade_cell(
    values: Values,
    format: int,
    read_training: Callable[[], Mapping[str, Any]],
    read_episodes: Callable[[], Sequence[Any]],
    read_source: Callable[[str], Any],
) -> Values:
    """Return the values of a ``cell.json``.

    Args:
        values: as they are stored.
        format: of the file.
        read_training: returns the stored settings of the cell's training; empty without any.
        read_episodes: returns its episodes.
        read_source: returns the cell with an id; None if it is not there.
    """
    if format >= 13:
        return values
    as_run = values["spec"].get("as_run")
    values = values | {"spec": _upgrade_spec(values["spec"])}
    if not values.get("given"):
        values |= _derive_lookup_keys(values, read_training)
        warnings = values.get("warnings", ())
        values["no_update"] = any(text.startswith("no update") for text in warnings)
    values["given"] = _upgrade_spec(values["given"])
    hashed = values.get("identity", {}).get("spec", {})
    if hashed.get("train"):
        values["upgraded_train"] = _upgrade_train(hashed, hashed["train"])
    values["evaluation"] = values.get("evaluation") or _derive_evaluation(values["spec"])
    if defaults := _list_old_model_defaults(values["spec"], values.get("play") or {}):
        for name in ("spec", "given", "evaluation"):
            kwargs = defaults | (values[name].get("agent_kwargs") or {})
            values[name] = values[name] | {"agent_kwargs": kwargs}
    values |= _keep_tasks(values)
    source = read_source(hashed["trained_on"]) if hashed.get("trained_on") else None
    spec = parse_settings(CellSpec, values["spec"], "spec")
    cell = _OldCell(values, spec, source, functools.cache(read_episodes))
    evaluation = values["evaluation"]
    mean = "episodes" if as_run else _choose_mean(evaluation.get("mean"), cell)
    metrics = values.get("train_metrics") or {}
    never_retried = spec.algorithm in _R3L and metrics.get("retries") == 0
    return {key: value for key, value in values.items() if key not in ("misplayed", "changes")} | {
        "evaluation": evaluation | {"mean": mean},
        "revisions": dict.fromkeys(_list_wrong_parts(cell), 0),
        "earlier_tasks": _find_earlier_tasks(cell),
        "never_retried": never_retried or bool(source and source.never_retried),
    }


def _keep_tasks(cell: Values) -> Values:
    """Return the parts of a cell that name its tasks, with the defaults that its games had.

    Without ALFWorld's files, generated households were played in their place.
    """
    env, hashes = cell["spec"]["env"], cell.get("identity", {}).get("data")
    had_no_files = hashes is not None and all(name.startswith("train ") for name in hashes)
    source = {"source": "generated"} if env == "pz/ALFWorld-v0" and had_no_files else {}
    names = ("spec", "given", "evaluation")
    parts = {name: _upgrade_games(cell[name], env) for name in names if cell.get(name)}
    for part in parts.values() if source else ():
        part["env_kwargs"] = source | part.get("env_kwargs", {})
    return parts


def _upgrade_games(spec: Values, env: str) -> Values:
    """Return a cell's settings with the defaults that each of its games had."""
    spec = _upgrade_spec(dict(upgrade_game(spec, env)))
    if trained_on := spec.get("trained_on"):
        env = trained_on.get("env", env)
        spec["trained_on"] = upgrade_game(trained_on, env)
    for name in ("train", "sft"):
        if "env_kwargs" in (spec.get(name) or ()):
            spec[name] = upgrade_game(spec[name], env)
    return spec


def _upgrade_spec(spec: Values) -> Values:
    """Return a cell's settings without `as_run`, which is how every cell plays today."""
    return {key: value for key, value in spec.items() if key != "as_run"}


def _choose_mean(recorded: str | None, cell: _OldCell) -> str:
    """Return the mean that tables up to 0.12.0 took of a cell without `as_run`.

    A repeated task counted once, unless the game weighed its tasks. Where the game did not say
    that, Pearson's chi-square test of the draws decided.
    """
    if recorded == "tasks":
        return "tasks"
    seeds: dict[str, list[int]] = {}
    for episode in cell.episodes:
        if episode.task_id:
            seeds.setdefault(episode.task_id, []).append(episode.env_seed)
    period = math.gcd(*(seed - own[0] for own in seeds.values() for seed in own))
    if len(seeds) < 2 or not period:  # then both means are the same
        return "episodes"
    if len({own[0] % period for own in seeds.values()}) == len(seeds):  # they go round a list
        return "tasks"
    if recorded == "episodes":
        return "episodes"
    counts = [len(own) for own in seeds.values()]
    expected = sum(counts) / len(counts)
    chi_square = sum((count - expected) ** 2 for count in counts) / expected
    return "episodes" if scipy.special.chdtrc(len(counts) - 1, chi_square) < 0.05 else "tasks"


def _list_old_model_defaults(spec: Values, play: Values) -> Values:
    """Return what a built-in agent took for a chat model up to format 12, unless it was given."""
    algorithm, kwargs = spec["algorithm"], spec.get("agent_kwargs") or {}
    if algorithm not in _PROMPTED:
        return {}
    if not str(spec.get("model")).removeprefix("supervised:").startswith("openai:"):
        return {"template": "chat"} if play.get("template") == "chat" else {}
    if algorithm == "tools":
        return {"max_new_tokens": 256}
    tokens = play.get("max_new_tokens") or (4096 if kwargs.get("template") == "native" else 512)
    reflection = {"reflection_tokens": 256} if algorithm == "reflexion" else {}
    return {"template": "chat", "max_new_tokens": tokens, **reflection}


def _derive_lookup_keys(values: Values, read_training: Callable[[], Mapping[str, Any]]) -> Values:
    """Return ``given`` and ``inputs``, which formats 0 to 6 lack.

    Those formats do not say which settings pz had filled in, so all of ``spec`` counts as given,
    but for the limits whose defaults are gone.
    """
    spec, parts = parse_settings(CellSpec, values["spec"], "spec"), values.get("identity", {})
    inputs = list_inputs(spec, parts)
    if is_pz_code(spec.algorithm) and not spec.is_trained:  # up to 0.5.0, the hash of pz's file
        inputs["agent"] = PZ_CODE
    given = list_given(spec, parts)
    for name, default in (("max_invalid_streak", 10), ("max_repeats", 20)):
        if given.get(name) == default:
            del given[name]
    given.pop(DEBUG_MODE, None)  # today's variable says nothing of that run
    if spec.train.get("preset") is None:
        preset = read_training().get("preset")
        if _had_debug_mode(spec, preset, values.get("release", "")):
            given[DEBUG_MODE] = True
    return {"given": given, "inputs": inputs}


def _had_debug_mode(spec: CellSpec, preset: str | None, release: str) -> bool:
    """Return whether a training got `debug` unasked, or UniZero missed its default, `cpu`."""
    if preset == "" and spec.algorithm == "unizero" and not is_before(release, "0.5.0"):
        return spec.train.keys().isdisjoint({"steps", "tasks", "frontier"})
    return preset == "debug"


def _upgrade_train(spec: Values, stored: Values) -> Values:
    """Return the training settings of an identity under today's names.

    Up to format 12 an identity left out each later setting that had its first default.
    """
    algorithm = spec["algorithm"]
    train = upgrade_settings({**stored, "algorithm": algorithm}, 12)
    del train["algorithm"]
    train = dict(upgrade_game(train, spec["env"]))
    if isinstance(train.get("tuning"), dict):
        train["tuning"].setdefault("drop_partial_credit", False)
    if algorithm in _R3L and train.get("max_turns") != 1:
        train.setdefault("options", {}).setdefault("guidance", "system")
    return train


def _derive_evaluation(spec: Values) -> Values:
    """Return what the settings of a cell before 0.12.0 tell of its evaluation.

    Its ``mean`` is the one that 0.11.0 took for the game.
    """
    env = spec["env"]
    mean = "tasks" if env.startswith("pz/") else None
    if "draw" in spec.get("env_kwargs", {}) or env.startswith("pz_bench.word_games:"):
        mean = "episodes"
    names = ("env", "env_kwargs", "agent_kwargs", "tasks", "protocol", "seed")
    limits = ("turns", "tokens", "seconds", "invalid_streak", "repeats")
    evaluation = {name: spec[name] for name in names if name in spec}
    evaluation |= {name: spec[f"max_{name}"] for name in limits if f"max_{name}" in spec}
    return evaluation | {"mean": mean}


def upgrade_episode(values: Values, format: int) -> Values:
    """Return the values of a line of ``episodes.jsonl``."""
    if format >= 13:
        return values
    values = add_failure(values)
    if match := _WORD_TASK_BY_SEED.fullmatch(values["task_id"]):
        return values | {"task_id": _name_word_task(*match.groups())}
    return values


@functools.cache
def _name_word_task(game: str, split: str, seed: str) -> str:
    """Return the id of a task that the word games named by its seed up to 0.10.0."""
    # The id had the seed that `_start` gets, which `reset` derives from its own.
    question = _WORD_GAMES[game](split)._draw_question(random.Random(int(seed)))
    return f"{game}/{split}/{question.word}"


def upgrade_suite(values: Values, format: int) -> Values:
    """Return the values of a suite's file."""
    if format >= 13:
        return values
    cells = [{key: cell[key] for key in cell if key != "findings"} for cell in values["cells"]]
    cells = [cell | {"spec": _upgrade_games(cell["spec"], cell["spec"]["env"])} for cell in cells]
    unselected = [_upgrade_games(spec, spec["env"]) for spec in values.get("unselected", ())]
    values = values | {"cells": cells, "unselected": unselected}
    if values["title"] == "By hand":  # that of a suite without a matrix, up to 0.10.0
        values["title"] = ""
    return values


@dataclass(frozen=True)
class _OldCell:
    """What the ``_KNOWN_ERRORS`` ask of a cell; ``source`` has trained the weights that play."""

    values: Values
    spec: CellSpec
    source: Any
    read_episodes: Callable[[], Sequence[Any]]

    @property
    def episodes(self) -> Sequence[Any]:
        return self.read_episodes()

    @property
    def identity(self) -> Values:
        return dict(self.values.get("identity", {}))

    @property
    def train(self) -> Values:
        """Its training settings with their defaults; empty if it trains nothing."""
        return dict(self.identity.get("spec", {}).get("train", {}))

    @property
    def family(self) -> str:
        """The family of its game; empty for a game that is not pz's."""
        with contextlib.suppress(PzError):
            if self.spec.env.startswith(("pz/", "pz_envs:")):
                return find(self.spec.env).family
        return ""

    def trained_with(self, *parts: str) -> bool:
        """Return whether its training had one of these parts. With defaults, a part is ``{}``."""
        return any(self.train.get(part) not in (None, False) for part in parts)


def _find_earlier_tasks(cell: _OldCell) -> str:
    """Return the release whose tasks a cell has played, if these are not today's."""
    if "first_env_seed" not in cell.identity:
        return "85e0d64" if "spec" in cell.identity else ""
    is_split = SPLIT_RULE.keys() & cell.identity["data"].keys()
    if is_split or not is_before(cell.values.get("release", ""), "0.2.0"):
        return ""
    if (path := find_own_file(cell.spec.env, cell.spec.env_kwargs)) is None:
        return ""
    row = find(cell.spec.env)
    played_files = find_family(row.family).files
    if played_files is None or not os.path.exists(path):
        return "bd5dc47"
    # That release played a user's whole file. One that is too small to split still is.
    files = played_files({**row.kwargs, **row.eval_kwargs, **cell.spec.env_kwargs})
    return "bd5dc47" if SPLIT_RULE.keys() & files.keys() else ""


def _misplayed_arena(cell: _OldCell) -> bool:
    """Return whether a TextArena game had wrong rewards, no partial credit, or misread moves."""
    spec = cell.spec
    is_two_player = re.search("TicTacToe|ConnectFour", spec.env)
    if not spec.env.startswith("textarena:") and cell.family != "textarena":
        return False
    had_wrong_rewards = not cell.family or "2048" in spec.env
    if not is_two_player and (had_wrong_rewards or spec.max_turns < find(spec.env).max_turns):
        return True
    return bool(spec.model) and not cell.values.get("play", {}).get("choose")


def _played_gymnasium_game(cell: _OldCell) -> bool:
    """Return whether a user's game was no TextEnv, whose class names its own tasks."""
    env = cell.spec.env
    if "spec" not in cell.identity or env.startswith(_OWN_GAMES):
        return False
    is_class = re.search(r":[A-Z]\w*$", env)
    return not is_class or any(re.fullmatch("[0-9a-f]+", e.task_id) for e in cell.episodes)


def _had_users_tools(cell: _OldCell) -> bool:
    spec = cell.spec
    agent = spec.train.get("agent") if spec.is_trained else spec.algorithm
    kwargs = {**spec.train.get("agent_kwargs", {}), **spec.agent_kwargs}
    return agent == "tools" and bool(kwargs.get("tools"))


def _hid_refusals(cell: _OldCell) -> bool:
    """Return whether 0.5.0 refused a program's requests, or held `tools` to a guessed context."""
    if cell.values.get("release") != "0.5.0":
        return False
    if cell.spec.algorithm == "tools" and (cell.spec.model or "").startswith("openai:"):
        return any(e.truncated == "invalid" and e.replies < e.turns for e in cell.episodes)
    if not cell.spec.algorithm.startswith("program:") or not cell.episodes:
        return False
    return not any(episode.replies or episode.score for episode in cell.episodes)


def _had_wrong_prior_prompts(cell: _OldCell) -> bool:
    """Return whether a prior wrote, or read an instruction that may ask for reply tags."""
    language = cell.train.get("language") or {}
    if language.get("kind") != "score" or str(language.get("model")).startswith("tiny"):
        return language.get("kind") in ("reason", "generate")
    return cell.family in ("", "jericho", "textworld", "scienceworld")


def _rejected_rounded_wins(cell: _OldCell) -> bool:
    """Return whether a threshold on the return decided which ScienceWorld episodes were wins."""
    return cell.family == "scienceworld" and cell.spec.algorithm in ("raft", "opmd-reweight")


def _compared_constant_keys(cell: _OldCell) -> bool:
    """Return whether a training grouped states in TextWorld, or in Zork I release 119."""
    is_mit = MIT_ZORK1.files[0].sha256 in str(cell.identity.get("data"))
    is_constant = is_mit or cell.family == "textworld"
    return is_constant and cell.spec.algorithm in ("gigpo", "graphgpo")


def _answered_in_prose(cell: _OldCell, *families: str) -> bool:
    """Return whether a model that is not pz's own replied freely to questions."""
    spec = cell.spec
    is_ours = re.match(
        r"(vllm:)?((tiny|mini(-\w+)?)(\?|$)|recipe:|scripted:)", spec.model or "tiny"
    )
    is_free = not (is_ours or cell.values.get("play", {}).get("choose"))
    return is_free and (spec.env == QUESTIONS_ENV or cell.family in families)


def _had_sources_turns(cell: _OldCell) -> bool:
    """Return whether a test set had another game's turn limit, although the matrix gave none."""
    spec = cell.spec
    if spec.trained_on is None or "max_turns" in cell.values["given"] or not cell.family:
        return False
    with contextlib.suppress(PzError):  # the game's package may not be here
        return find(spec.source.env).max_turns == spec.max_turns != find(spec.env).max_turns
    return False


def _trained_on_scored_split(cell: _OldCell) -> bool:
    split = cell.spec.env_kwargs.get("split", "train")
    return bool(cell.train) and split != "train" and "env_kwargs" not in cell.spec.train


def _lost_trained_lists(cell: _OldCell) -> bool:
    """Return whether a cell was scored without the lists of commands that a preset trained on."""
    written = {**cell.spec.env_kwargs, **cell.spec.train.get("env_kwargs", {})}
    return "admissible_mode" in cell.train.get("env_kwargs", {}).keys() - written.keys()


def _was_chosen_on_test(cell: _OldCell) -> bool:
    """Return whether the episodes of the table have chosen its best checkpoint."""
    if not (cell.spec.best and cell.source and cell.source.train.get("eval_episodes")):
        return False
    is_same_game = cell.spec.env == cell.spec.source.env
    return is_same_game and cell.spec.algorithm != "learn" and cell.family != "jericho"


_OWN_GAMES = ("pz/", "pz_envs:", "pz_bench.", *(f"{partner}:" for partner in PARTNERS))

# Each row: the name that stores may have for the error, the release that corrected it, the part
# that was wrong, and a test for the cells before that release. Without a test, the name decides.
# fmt: off
_KNOWN_ERRORS: Sequence[tuple[str, str, str, Callable[[_OldCell], object] | None]] = (
    ("fast-lists", "0.3.0", GAME, lambda c: c.spec.env_kwargs.get("admissible_mode") == "fast"),
    ("play-as-trained", "0.3.0", AGENT,
     lambda c: c.spec.is_trained and c.spec.model and c.identity and not c.values.get("play")),
    ("graphgpo-epsilon", "0.4.0", ALGORITHM, lambda c: c.spec.algorithm == "graphgpo"),
    ("imitation-choices", "0.4.0", ALGORITHM,
     lambda c: c.spec.algorithm in ("sft", "more-sft", "dagger") and c.train.get("choose")),
    ("distill-exact", "0.5.0", ALGORITHM,
     lambda c: c.spec.algorithm == "distill"
     and c.spec.train.get("options", {}).get("divergence") != "sampled"),
    ("wrappers", "0.5.0", GAME, None),
    ("program-plays-as-trained", "0.6.0", AGENT,
     lambda c: c.spec.algorithm.startswith("program:") and c.values.get("trained_tasks") is not None
     and not {"temperature", "max_new_tokens"} <= c.spec.agent_kwargs.keys()),
    ("prior-prompts", "0.6.0", ALGORITHM, _had_wrong_prior_prompts),
    ("rounded-wins", "0.6.0", ALGORITHM, _rejected_rounded_wins),
    ("r3l-outcome", "0.6.0", ALGORITHM,
     lambda c: c.spec.algorithm == "r3l" and c.train.get("template") != "compact"
     and not re.match("tiny|mini|recipe:", c.spec.model or "")
     and c.spec.train.get("options", {}).get("reflector", "model") == "model"),
    ("taught-lessons", "0.6.0", ALGORITHM,
     lambda c: c.spec.algorithm == "priorzero-planner" and c.trained_with("language_learner")),
    ("arena-rewards", "0.6.0", GAME, _misplayed_arena),
    ("arena-cut", "0.6.0", GAME, None),
    ("arena-last-line", "0.6.0", GAME, None),
    ("gymnasium-games", "0.6.0", GAME, _played_gymnasium_game),
    ("wrapped-split", "0.6.0", GAME, None),
    ("action-wrappers", "0.6.0", GAME, None),
    ("wrapped-rendering", "0.6.0", GAME, None),
    ("toy-goal", "0.6.0", GAME, None),
    ("text-actions", "0.6.0", GAME, None),
    ("is-success", "0.6.0", GAME, None),
    ("decorated-tools", "0.6.0", AGENT, _had_users_tools),
    ("hidden-refusals", "0.6.0", AGENT, _hid_refusals),
    ("stop-in-thought", "0.7.0", AGENT,
     lambda c: c.spec.protocol.get("prompt", {}).get("stop")
     and not any(episode.score for episode in c.episodes)),
    ("passing-failure", "0.7.0", AGENT,
     lambda c: (c.spec.model or "").startswith("openai:") and any(
         e.failure == "no_reply" and str(e.error).startswith("TooLongError") for e in c.episodes)),
    ("commentary", "0.7.0", AGENT,
     lambda c: "api=responses" in (c.spec.model or "") and any(e.invalid for e in c.episodes)),
    ("ppo-valid", "0.7.0", ALGORITHM,
     lambda c: c.spec.algorithm == "priorzero-ppo"
     and (c.train.get("language") or {}).get("kind") == "score"
     and c.family in ("", "webshop", "jericho", "textworld", "scienceworld")),
    ("win-bonus", "0.10.0", ALGORITHM,
     lambda c: c.trained_with("warm_start") and not c.family
     and any(episode.success and episode.reward < 0 for episode in c.episodes)),
    ("state-keys", "0.11.0", ALGORITHM, _compared_constant_keys),
    ("sentence-answers", "0.11.0", GRADING,
     lambda c: _answered_in_prose(c, "math") and not all(e.success for e in c.episodes)),
    ("stale-replacements", "0.12.0", ALGORITHM,
     lambda c: c.spec.algorithm == "dapo" and c.train.get("max_staleness")),
    ("cut-replies", "0.12.0", GRADING,
     lambda c: _answered_in_prose(c, "math", "countdown")
     and any(episode.success and episode.cut_replies for episode in c.episodes)),
    ("test-turns", "0.12.0", GAME, _had_sources_turns),
    ("stopped-prior", "0.12.0", AGENT,
     lambda c: c.spec.agent_kwargs.get("mode") in ("llm", "prior")
     and any(episode.truncated == "stopped" for episode in c.episodes)),
    ("scored-split", "0.13.0", ALGORITHM, _trained_on_scored_split),
    ("trained-lists", "0.13.0", GAME, _lost_trained_lists),
    ("best-on-test", "0.13.0", ALGORITHM, _was_chosen_on_test),
)
# fmt: on


def _list_wrong_parts(cell: _OldCell) -> Iterable[str]:
    """Yield the part of a cell that each known error has touched.

    A cell that a later release resumed has the names of its errors, and in 0.6.0 a sentence.
    An identity may name the corrections that its cell already had.
    """
    values = cell.values
    if values.get("misplayed") and "a program's" not in values["misplayed"]:
        yield GAME
    if cell.source and ALGORITHM in cell.source.outdated:
        yield ALGORITHM
    for name, corrected, part, is_touched in _KNOWN_ERRORS:
        release = (part == GRADING and values.get("regraded")) or values.get("release", "")
        is_old = is_before(release, corrected) and name not in cell.identity.get("corrections", ())
        if name in values.get("changes", ()) or (is_touched and is_old and is_touched(cell)):
            yield part
