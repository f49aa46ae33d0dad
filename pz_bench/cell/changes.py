"""The table of what each release has changed for stored cells.

pz's code is in no cell's id, so a change that moves a cell's number needs a row in ``CHANGES``. A
row tests settings or recorded facts, and never a user's source. Choose the mildest ``Effect`` that
is true: a guess only marks. A new default, a preset's value and a library need no row, since a
stored cell records them. ``tools/pages.py`` writes the table into ``docs/upgrading.md`` and
``CHANGELOG.md``.
"""

from __future__ import annotations

import functools
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from pathlib import Path
from typing import Any, Literal, NamedTuple, Protocol

from pz_agents.algorithms import base_name, imitates
from pz_agents.data import QUESTIONS_ENV
from pz_agents.errors import ModelError
from pz_agents.models import find_recipe_model, is_hub_id
from pz_agents.models._specs import find_folder
from pz_agents.models.files.commits import strip_backend
from pz_agents.models.files.folders import read_config
from pz_agents.policy_records.play import FILE as PLAY_FILE
from pz_agents.policy_records.runs import read_run_settings
from pz_agents.sdk._external import PROGRAM, command_prefix
from pz_agents.training.settings import TrainSettings, algorithm_options
from pz_bench.cell.contents import find_own_file
from pz_bench.cell.spec import Spec
from pz_bench.cell.training import plays_trained_in_program
from pz_envs._records.splits import SPLIT_RULE
from pz_envs._version import version_key
from pz_envs.catalog import find, find_family
from pz_envs.errors import ConfigError, PzError
from pz_envs.foreign import PARTNERS
from pz_envs.jericho.games import MIT_ZORK1

_LONG_PROMPT = 3000
"""The mean tokens of prompts that grow until they fill a context of 8,192, at least."""

_ADAPTER_TASK = re.compile(r"[0-9a-f]+")
"""The name that a task of a Gymnasium game had: its seed, or a hash of its texts."""


class Effect(Enum):
    """What a change means for the cells that were measured before it."""

    MARK = "Ranked, with a warning"
    UNRANK = "Not ranked until `--fresh` measures them again"
    NEW_ID = "Measured again"
    OTHER_TASKS = "Measured again; they stay in the table, apart"


class _Stored(Protocol):
    """The facts in a ``pz_bench.store.CellResult``. A table's episodes lack their transcripts."""

    @property
    def spec(self) -> Spec: ...
    @property
    def identity(self) -> Mapping[str, Any]: ...
    @property
    def given(self) -> Mapping[str, Any]: ...
    @property
    def release(self) -> str: ...
    @property
    def regraded(self) -> str: ...
    @property
    def episodes(self) -> Sequence[Any]: ...
    @property
    def changes(self) -> Sequence[str]: ...
    @property
    def warnings(self) -> Sequence[str]: ...
    @property
    def play(self) -> Mapping[str, Any]: ...


class Change(NamedTuple):
    """One row of the table. Without a test, it affects the cells that have stored its name.

    Attributes:
        name: stands in ids and in stores, so it never changes.
        release: that made the change.
        effect: on the cells that it affects.
        sentence: for ``NEW_ID``, what pz does now; else what was wrong in the old cell.
        training: for ``NEW_ID``, whether it changes a training with these settings.
        spec: for ``NEW_ID``, whether it changes this cell.
        stored: for other effects, whether it affects this cell of an earlier release.
    """

    name: str
    release: str
    effect: Effect
    sentence: str
    training: Callable[[Any], bool] | None = None
    spec: Callable[[Spec], bool] | None = None
    stored: Callable[[_Stored], bool] | None = None


def find_corrections(spec: Spec, training: Any) -> list[str]:
    """Return the names that a cell's id gets; ``training`` is None if the cell trains nothing."""
    return [
        change.name
        for change in CHANGES
        if (change.spec and change.spec(spec))
        or (change.training and training and change.training(training))
    ]


def list_changes(cell: _Stored, *effects: Effect) -> list[Change]:
    """Return the changes with one of these effects that affect a stored cell."""
    return [
        change
        for change in CHANGES
        if change.effect in effects and (change.name in cell.changes or _affects(change, cell))
    ]


def task_set(cell: _Stored) -> str:
    """Return the name of the change before which a cell played other tasks; empty: today's."""
    return next((change.name for change in list_changes(cell, Effect.OTHER_TASKS)), "")


def find_change(name: str) -> Change:
    """Return the row of this name; one that only a later release knows is a mark."""
    unknown = Change(name, "", Effect.MARK, f"the change `{name}` was missing")
    return next((change for change in CHANGES if change.name == name), unknown)


@functools.cache
def is_before(release: str, other: str) -> bool:
    """Return whether a cell's ``release``, which is empty before 0.2.0, precedes ``other``."""
    return version_key(release)[0] < version_key(other)[0]


def _affects(change: Change, cell: _Stored) -> bool:
    if not is_before(cell.release, change.release):
        return False
    if change.name in GRADING and not is_before(cell.regraded, change.release):
        return False
    return change.stored is not None and change.stored(cell)


def _has_corrected_prior(settings: Any) -> bool:
    """Return whether a prior writes, or reads an instruction that may ask for reply tags."""
    kind = getattr(getattr(settings, "language", None), "kind", "")
    if kind != "score" or settings.language.model == "tiny":  # which is shown no instruction
        return kind in ("reason", "generate")
    tagged = ("jericho", "textworld", "scienceworld")
    rows = map(find, settings.games)
    return any(row.family in tagged or not row.id.startswith("pz/") for row in rows)


def _corrects_reports(settings: Any) -> bool:
    """Return whether the model writes JSON reports, whose outcome is then taken from the game."""
    options = dict(algorithm_options(settings))
    if (options.get("outcome"), options.get("reflector")) != ("game", "model"):
        return False
    config: Mapping[str, Any] = {}
    if find_recipe_model(settings.model):
        config = {"pz_report": "short"}
    else:
        with suppress(ModelError, OSError):  # it may not be downloaded yet
            folder = find_folder(settings.model, weights=False, download=False)
            config = read_config(folder / "config.json")
    form = config.get("pz_report", "json") if options["report"] == "auto" else options["report"]
    return bool(form == "json" and (settings.template or config.get("pz_template")) != "compact")


def _has_rounded_wins(settings: Any) -> bool:
    """Return whether a threshold on the return decides which ScienceWorld episodes are wins."""
    if not isinstance(settings, TrainSettings):
        return False
    games = (settings.env, *(share.env for share in settings.envs))
    if not any("scienceworld" in game.lower() for game in games):
        return False
    options = dict(algorithm_options(settings))
    reweights = options.get("success_by") == "reward" and options["success_advantage"] is not None
    return reweights or isinstance(options.get("accept"), float)


def _was_played_unsplit(cell: _Stored) -> bool:
    """Return whether all rows of a user's file were played, of which a part is held out now."""
    if "first_env_seed" not in cell.identity or SPLIT_RULE.keys() & cell.identity["data"].keys():
        return False
    if (path := find_own_file(cell.spec.env, cell.spec.env_kwargs)) is None:
        return False
    row = find(cell.spec.env)
    played_files = find_family(row.family).files
    if played_files is None or not Path(path).exists():
        return True
    # A file that is too small to split is still played whole.
    files = played_files({**row.kwargs, **row.eval_kwargs, **cell.spec.env_kwargs})
    return bool(SPLIT_RULE.keys() & files.keys())


def _find_agent(cell: _Stored) -> str:
    """Return the agent that played a cell; empty for a cell without settings in its identity."""
    if "spec" not in cell.identity:
        return ""
    return str(cell.spec.train.get("agent", "")) if cell.spec.is_trained else cell.spec.algorithm


def _may_have_ignored_training(cell: _Stored) -> bool:
    """Return whether a trained language model played, and no record says how."""
    model = cell.spec.model
    if model is None or cell.play or not cell.episodes or "spec" not in cell.identity:
        return False
    with suppress(PzError):  # the run is damaged
        return cell.spec.is_trained or read_run_settings(model) is not None
    return True


def _find_arena_fault(cell: _Stored) -> Literal["rewards", "cut", "last-line"] | None:
    """Return the worst that 0.5.0 did wrong in a cell of a TextArena game."""
    spec = cell.spec
    if "spec" not in cell.identity or not spec.env.startswith(("pz/", "pz_envs:", "textarena:")):
        return None
    try:
        row = find(spec.env)
    except PzError:  # the game is of a package that is not installed here
        return "rewards" if spec.env.startswith("textarena:") else None
    if row.entry_point != PARTNERS["textarena"]:
        return None
    game = row.kwargs["name"]
    if not game.startswith(("TicTacToe", "ConnectFour")):
        if row.family != "textarena" or game.startswith("2048"):
            return "rewards"
        if spec.max_turns < row.max_turns:
            return "cut"
    return "last-line" if spec.model and not cell.play.get("choose") else None


def _played_users_game(cell: _Stored) -> bool:
    """Return whether a cell's game is named by its code, or by an id of Gymnasium's registry."""
    known = ("pz/", "pz_envs:", "pz_bench.", *(f"{partner}:" for partner in PARTNERS))
    return "spec" in cell.identity and not cell.spec.env.startswith(known)


def _may_be_text_env(cell: _Stored) -> bool:
    """Return whether a game is named as a class, and pz's adapter has named none of its tasks."""
    is_class = re.search(r":[A-Z]\w*$", cell.spec.env) is not None
    return is_class and not any(_ADAPTER_TASK.fullmatch(e.task_id) for e in cell.episodes)


def _had_users_tools(cell: _Stored) -> bool:
    kwargs = {**cell.spec.train.get("agent_kwargs", {}), **cell.spec.agent_kwargs}
    return _find_agent(cell) == "tools" and bool(kwargs.get("tools"))


def _asked_by_itself(cell: _Stored) -> bool:
    """Return whether a user's command or function had a model, so that it may be a program."""
    agent = _find_agent(cell)
    is_program = command_prefix(agent) or re.search(r":[a-z_][\w.]*$", agent)
    return cell.spec.model is not None and bool(is_program)


def _is_silent_program(cell: _Stored) -> bool:
    """Return whether a program got no reply of a model that is no dummy."""
    is_dummy = (cell.spec.model or "tiny").partition(":")[0] in ("tiny", "scripted")
    is_program = cell.spec.algorithm.startswith(PROGRAM) and not is_dummy
    return bool(is_program and cell.episodes) and not any(e.replies for e in cell.episodes)


def _writes_unlisted_commands(cell: _Stored) -> bool:
    """Return whether `priorzero-ppo` replied freely in a game that may take more than its list."""
    train = cell.identity.get("spec", {}).get("train", {})
    language = train.get("language") or {}
    if cell.spec.algorithm != "priorzero-ppo" or language.get("kind") != "score":
        return False
    games = [cell.spec.env, *train.get("envs", ())]
    with_parser = ("webshop", "jericho", "textworld", "scienceworld")
    with suppress(ConfigError):  # the game is of a package that is not installed here
        return any(not game.startswith("pz/") or find(game).family in with_parser for game in games)
    return True


def _trained_with(cell: _Stored, *parts: str) -> bool:
    """Return whether a cell's training had one of these parts. With defaults, a part is ``{}``."""
    train = cell.identity.get("spec", {}).get("train", {})
    return any(train.get(part) not in (None, False) for part in parts)


def _hides_refusals(cell: _Stored) -> bool:
    """Return whether 0.5.0 refused a program's requests, or held `tools` to a guessed context."""
    if cell.release != "0.5.0" or not cell.episodes:
        return False
    if cell.spec.algorithm == "tools" and (cell.spec.model or "").startswith("openai:"):
        return any(e.truncated == "invalid" and e.replies < e.turns for e in cell.episodes)
    is_program = cell.spec.algorithm.startswith(PROGRAM)
    return is_program and not any(e.replies or e.score for e in cell.episodes)


def _hides_temperature(cell: _Stored) -> bool:
    """Return whether a refusal or an option of an API model may have replaced the temperature."""
    options = (cell.spec.model or "").partition("?")[2]
    return "temperature" in options or any(": `temperature` is " in text for text in cell.warnings)


def _was_taken_for_context(episode: Any) -> bool:
    """Return whether a stored episode's passing failure made its model lower the context."""
    return episode.failure == "no_reply" and str(episode.error).startswith("TooLongError")


def _reads_rooms(cell: _Stored) -> bool:
    """Return whether a cell's training read the player's room from a story file's text."""
    reads = _trained_with(cell, "read_room", "exploring", "frontier")
    has_story = any(re.search(r"\.z\d$", name) for name in cell.identity.get("data", ()))
    return has_story and (reads or cell.spec.algorithm in ("graph", "go-explore"))


def _may_misread_proposals(cell: _Stored) -> bool:
    """Return whether a prior wrote lists, or may have proposed where a key names no task."""
    language = cell.identity.get("spec", {}).get("train", {}).get("language") or {}
    if not language or cell.spec.algorithm not in ("priorzero", "priorzero-ppo"):
        return False
    is_served = str(language.get("model")).startswith("openai:")
    if is_served or language.get("kind") in ("rank", "generate"):
        return True
    propose = language.get("propose", "auto") if cell.release == "0.7.0" else "never"
    is_hidden = cell.spec.env_kwargs.get("admissible_commands") is False
    may_lack_list = is_hidden or not cell.spec.env.startswith("pz/")
    return propose == "always" or (propose != "never" and may_lack_list)


def _has_users_learner(cell: _Stored) -> bool:
    """Return whether a cell may have played a learning agent that is not pz's own."""
    is_learner = "learn" in (cell.spec.algorithm, cell.spec.run_method)
    agent = cell.identity.get("spec", {}).get("train", {}).get("agent")
    return is_learner and agent != "own-examples"


def _trained_users_agent(cell: _Stored) -> bool:
    """Return whether RL trained a model in an agent that may have a memory or ``**options``."""
    agent = str(cell.identity.get("spec", {}).get("train", {}).get("agent", ""))
    is_users = ":" in agent and not command_prefix(agent)
    return cell.spec.algorithm != "learn" and (is_users or agent == "own-examples")


def _may_be_runs_agent(cell: _Stored) -> bool:
    """Return whether a run's model played in the agent of that run, unless that is the default."""
    spec = cell.spec
    run = None if spec.is_trained or spec.run_method else read_run_settings(spec.model or "")
    if run is None or (run.get("agent", "zeroshot") == "zeroshot" and not run.get("agent_kwargs")):
        return False
    files = (Path(name.partition(":")[0]).name for name in (run.get("agent", ""), spec.algorithm))
    return len(set(files)) == 1


def _has_sources_turns(cell: _Stored) -> bool:
    """Return whether a test set had another game's turn limit, although the matrix gave none."""
    spec = cell.spec
    if spec.trained_on is None or "max_turns" in cell.given:
        return False
    with suppress(ConfigError):  # the game's package may not be here
        return find(spec.source.env).max_turns == spec.max_turns != find(spec.env).max_turns
    return False


def _trained_users_algorithm(cell: _Stored) -> bool:
    return ":" in cell.spec.algorithm and bool(cell.identity.get("spec", {}).get("train"))


def _was_told_think_tags(cell: _Stored) -> bool:
    return cell.play.get("template") in ("chat", "coached")


def _may_have_echoed(cell: _Stored) -> bool:
    """Return whether a model saw the reminder, replied freely, and had invalid actions."""
    is_free = _was_told_think_tags(cell) and not cell.play.get("choose")
    return is_free and any(episode.invalid for episode in cell.episodes)


def _may_have_overflowed(cell: _Stored) -> bool:
    """Return whether prompts that repeat old lists were long enough to fill a usual context."""
    env = cell.spec.env
    long_lists = ("alfworld", "jericho", "scienceworld", "textworld", "webshop")
    with suppress(ConfigError):  # the game is of a package that is not installed here
        has_long_lists = not env.startswith("pz/") or find(env).family in long_lists
        if has_long_lists and _was_told_think_tags(cell):
            return any(e.prompt_tokens > _LONG_PROMPT * e.turns > 0 for e in cell.episodes)
    return False


def _had_think_switch(cell: _Stored) -> bool:
    """Return whether think tags went to a local model whose chat template reads `/think`."""
    language = cell.identity.get("spec", {}).get("train", {}).get("language") or {}
    prior = str(language.get("model")).rsplit(" ", 1)[0]  # an identity adds the model's hash
    model = (cell.spec.model or prior).removeprefix("vllm:")
    if not (_was_told_think_tags(cell) or language.get("kind") == "own"):
        return False
    if model.startswith("recipe:") or ".gguf" in model:  # finding its folder would build it
        return False
    with suppress(ModelError, OSError):  # it is served, or no longer here
        folder = find_folder(model, weights=False, download=False)
        files = (folder / name for name in ("chat_template.jinja", "tokenizer_config.json"))
        return any(re.search(rb"['\"]/think", f.read_bytes()) for f in files if f.is_file())
    return False


def _may_have_marked_commands(cell: _Stored) -> bool:
    """Return whether a prior wrote lists, or may have proposed commands."""
    language = cell.identity.get("spec", {}).get("train", {}).get("language") or {}
    if not language or cell.spec.algorithm not in ("priorzero", "priorzero-ppo"):
        return False
    is_served = str(language.get("model")).startswith("openai:")
    is_hidden = cell.spec.env_kwargs.get("admissible_commands") is False
    proposes = is_hidden or language.get("propose") == "always"
    return is_served or language.get("kind") == "rank" or proposes


def _lost_hub_record(cell: _Stored) -> bool:
    """Return whether a cell's model is on the hub, with a record of how it plays."""
    if is_hub_id(model := strip_backend(cell.spec.model or "")):
        with suppress(ModelError, OSError):  # it is no longer here
            return (find_folder(model, weights=False, download=False) / PLAY_FILE).is_file()
    return False


def _compared_constant_keys(cell: _Stored) -> bool:
    """Return whether a training read ``state_key`` in TextWorld, or in Zork I release 119."""
    train = cell.identity.get("spec", {}).get("train", {})
    games = str([cell.spec.env, train.get("env"), train.get("envs")])
    is_mit = MIT_ZORK1.files[0].sha256 in str(cell.identity.get("data"))
    if not (is_mit or "pz/TextWorld" in games):
        return False
    language = train.get("language") or {}
    is_hidden = cell.spec.env_kwargs.get("admissible_commands") is False
    proposes = bool(language) and (is_hidden or language.get("propose") == "always")
    groups_states = cell.spec.algorithm in ("gigpo", "graphgpo")
    return groups_states or proposes or _writes_unlisted_commands(cell)


def _writes_prose(cell: _Stored) -> bool:
    """Return whether a model that is not pz's own replied freely, or a user's agent played."""
    if cell.spec.model is None:
        return ":" in cell.spec.algorithm or cell.spec.algorithm.endswith(".py")
    is_ours = re.match(r"(?:tiny|mini(?:-\w+)?)(?:\?|$)|recipe:", strip_backend(cell.spec.model))
    return not (is_ours or cell.play.get("choose"))


def _may_have_mentioned_format(cell: _Stored) -> bool:
    """Return whether a model that writes prose had invalid replies, or format errors."""
    if cell.spec.model is None or not _writes_prose(cell):
        return False
    return any(episode.invalid or episode.format_errors for episode in cell.episodes)


def _answers_in_prose(cell: _Stored, families: Sequence[str] = ("math", "countdown")) -> bool:
    """Return whether a writer of prose played one of these families, or a file of questions."""
    with suppress(ConfigError):  # the game is of a package that is not installed here
        env = cell.spec.env
        if env == QUESTIONS_ENV or (env.startswith("pz/") and find(env).family in families):
            return _writes_prose(cell)
    return False


def _may_have_lost_answers(cell: _Stored) -> bool:
    """Return whether a writer of prose had wrong answers in math, or in a file of questions."""
    return _answers_in_prose(cell, ["math"]) and not all(e.success for e in cell.episodes)


def _may_have_misread_answers(cell: _Stored) -> bool:
    """Return whether 0.11.0 graded a model's prose; earlier cells have `sentence-answers`."""
    is_scripted = (cell.spec.model or "").startswith("scripted:")
    return cell.release == "0.11.0" and not is_scripted and _may_have_lost_answers(cell)


def _has_cut_wins(cell: _Stored) -> bool:
    return _answers_in_prose(cell) and any(e.success and e.cut_replies for e in cell.episodes)


def _may_have_mixed_episodes(cell: _Stored) -> bool:
    """Return whether a user's agent, not named as a class, played several long episodes."""
    agent = str(cell.spec.train.get("agent", "")) if cell.spec.is_trained else cell.spec.algorithm
    if command_prefix(agent) or not re.search(r":[a-z_][\w.]*$|\.py$", agent):
        return False
    return len([episode for episode in cell.episodes if episode.turns > 1]) > 1


MARK, UNRANK, NEW_ID, OTHER_TASKS = Effect

# Add rows at the end: ids hold the names in this order.
# fmt: off
CHANGES = (
    Change("85e0d64", "0.1.0", OTHER_TASKS,
           "measured by release 85e0d64, which evaluated on other tasks",
           stored=lambda cell: "spec" in cell.identity and "first_env_seed" not in cell.identity),
    Change("bd5dc47", "0.2.0", OTHER_TASKS,
           "measured by release bd5dc47, which evaluated on the whole file",
           stored=_was_played_unsplit),
    Change("fast-lists", "0.3.0", MARK,
           "Jericho's `fast` lists had other commands",
           stored=lambda cell: "spec" in cell.identity
           and cell.spec.env_kwargs.get("admissible_mode") == "fast"),
    Change("play-as-trained", "0.3.0", MARK,
           "a trained model did not play with the settings of its training",
           stored=_may_have_ignored_training),
    Change("graphgpo-epsilon", "0.4.0", NEW_ID,
           "GraphGPO did not add its authors' epsilon to the deviation, 1e-6",
           training=lambda run: base_name(run.algorithm) == "graphgpo"),
    Change("imitation-choices", "0.4.0", NEW_ID,
           "imitation did not learn the softmax over the admissible commands",
           training=lambda run: imitates(run.algorithm) and run.choose and not run.datasets),
    Change("distill-exact", "0.5.0", NEW_ID,
           "distill minimised the sampled KL, which could collapse",
           training=lambda run: run.algorithm == "distill"
           and run.options.get("divergence") != "sampled"),
    Change("wrappers", "0.5.0", UNRANK, "the game was played without its wrappers"),
    Change("program-plays-as-trained", "0.6.0", NEW_ID,
           "a program did not sample a run's model as the run did",
           spec=plays_trained_in_program),
    Change("prior-prompts", "0.6.0", NEW_ID,
           "PriorZero's prompts did not ask for one format, and some replies were misread",
           training=_has_corrected_prior),
    Change("rounded-wins", "0.6.0", NEW_ID,
           "a win whose rewards add up to 0.9999999999999999 did not count as a success",
           training=_has_rounded_wins),
    Change("r3l-outcome", "0.6.0", NEW_ID,
           "R3L did not take an attempt's outcome from the game, or constrain its reports",
           training=lambda run: base_name(run.algorithm) == "r3l" and _corrects_reports(run)),
    Change("taught-lessons", "0.6.0", NEW_ID,
           "a taught model did not get the lessons of the planner's policy head",
           training=lambda run: run.algorithm == "priorzero-planner"
           and run.language_learner is not None),
    Change("arena-rewards", "0.6.0", UNRANK, "TextArena's rewards and tasks were not corrected",
           stored=lambda cell: _find_arena_fault(cell) == "rewards"),
    Change("arena-cut", "0.6.0", UNRANK, "a game that the turn limit cut got no partial credit",
           stored=lambda cell: _find_arena_fault(cell) == "cut"),
    Change("arena-last-line", "0.6.0", UNRANK,
           "only the last line of an untagged reply was searched for a move",
           stored=lambda cell: _find_arena_fault(cell) == "last-line"),
    Change("gymnasium-games", "0.6.0", UNRANK,
           "a Gymnasium game's wrappers, actions or wins could be mishandled",
           stored=lambda cell: _played_users_game(cell) and not _may_be_text_env(cell)),
    Change("wrapper-class", "0.6.0", MARK,
           "a game's class, unless it is a TextEnv, could be played without its wrappers or wins",
           stored=lambda cell: _played_users_game(cell) and _may_be_text_env(cell)),
    Change("wrapped-split", "0.6.0", UNRANK,
           "the wrapped game played the same split in training and evaluation"),
    Change("action-wrappers", "0.6.0", UNRANK, "action wrappers got whole replies"),
    Change("wrapped-rendering", "0.6.0", UNRANK,
           "the rendering or the names of the actions left out a wrapper"),
    Change("toy-goal", "0.6.0", UNRANK, "reaching the goal was no win"),
    Change("text-actions", "0.6.0", UNRANK, "the game takes text, and was sent numbers"),
    Change("decorated-tools", "0.6.0", UNRANK, "decorated tools were not offered, if it has any",
           stored=_had_users_tools),
    Change("hidden-refusals", "0.6.0", UNRANK, "turns without a reply of the model were scored",
           stored=_hides_refusals),
    Change("is-success", "0.6.0", MARK, "`is_success` was not read"),
    Change("empty-replies", "0.6.0", MARK,
           "empty replies were scored, though a content filter may have withheld them",
           stored=lambda cell: _asked_by_itself(cell) and str(cell.spec.model).startswith("openai:")
           and any(episode.invalid for episode in cell.episodes)),
    Change("request-fields", "0.6.0", MARK,
           "a program's `tool_choice`, `response_format` and the like did not reach the model",
           stored=_asked_by_itself),
    Change("text-parts", "0.6.0", MARK,
           "the text parts of a program's message were run together, if it has several",
           stored=_asked_by_itself),
    Change("no-call", "0.6.0", MARK, "nothing said that a program made no call to the model",
           stored=_is_silent_program),
    Change("untracked-files", "0.6.0", MARK,
           "the files that a program reads were not tracked, so they may have changed since",
           stored=lambda cell: bool(command_prefix(_find_agent(cell)))),
    Change("stop-in-thought", "0.7.0", MARK, "stop texts also ended a model's thought",
           stored=lambda cell: bool(cell.spec.protocol.get("prompt", {}).get("stop"))
           and not any(episode.score for episode in cell.episodes)),
    Change("passing-failure", "0.7.0", MARK,
           "a server's transient error shortened the prompts of later episodes",
           stored=lambda cell: any(map(_was_taken_for_context, cell.episodes))),
    Change("commentary", "0.7.0", MARK, "a response's commentary was joined to its answer",
           stored=lambda cell: "api=responses" in (cell.spec.model or "")
           and any(episode.invalid for episode in cell.episodes)),
    Change("sent-temperature", "0.7.0", MARK,
           "the temperature was stored as it was asked for, not as it was sent",
           stored=_hides_temperature),
    Change("rooms", "0.7.0", MARK, "rooms were read less exactly from a text adventure",
           stored=_reads_rooms),
    Change("ppo-valid", "0.7.0", MARK,
           "`priorzero-ppo` counted every unlisted command as invalid",
           stored=_writes_unlisted_commands),
    Change("proposals", "0.8.0", MARK,
           "PriorZero could misread a model's list, or offer the proposals of another task",
           stored=_may_misread_proposals),
    Change("learner-mode", "0.8.0", MARK,
           "a learning agent's torch networks, if it has any, were scored in training mode",
           stored=_has_users_learner),
    Change("think-switch", "0.8.0", MARK,
           "the model's chat template took a tag in pz's prompt for its thinking switch",
           stored=_had_think_switch),
    Change("echoed-format", "0.8.0", MARK,
           "a reply that repeated the prompt's format, if any did, was played as `...`",
           stored=_may_have_echoed),
    Change("marked-commands", "0.9.0", MARK,
           "PriorZero could misread a command that its model wrote in quotes or with emphasis",
           stored=_may_have_marked_commands),
    Change("hub-records", "0.9.0", MARK,
           "a trained model from the hub did not play with the settings of its training",
           stored=_lost_hub_record),
    Change("win-bonus", "0.10.0", MARK, "a warm start sought wins that the reward punished",
           stored=lambda cell: _trained_with(cell, "warm_start")
           and any(episode.success and episode.reward < 0 for episode in cell.episodes)
           and not cell.spec.env.startswith("pz/")),
    Change("agent-under-rl", "0.11.0", MARK,
           "RL ignored an agent's `learn`, and gave no `choose` to its `**options`, if it has them",
           stored=_trained_users_agent),
    Change("quoted-turns", "0.11.0", MARK,
           "an algorithm's quoted turns, if it has any, were hardly learned under a clipped loss",
           stored=_trained_users_algorithm),
    Change("state-keys", "0.11.0", MARK,
           "all states of a TextWorld game, or of Zork I release 119, had the same key",
           stored=_compared_constant_keys),
    Change("format-mentions", "0.11.0", MARK,
           "a reply's mention of the format, if any had one, was read in place of its command",
           stored=_may_have_mentioned_format),
    Change("sentence-answers", "0.11.0", MARK,
           "a right answer in a sentence, or beside a mention of the format, was graded as wrong",
           stored=_may_have_lost_answers),
    Change("function-memory", "0.11.0", MARK,
           "a function's memory, if it has one, was shared by the episodes that ran at once",
           stored=_may_have_mixed_episodes),
    Change("route-to-win", "0.12.0", MARK,
           "the route of `return_to_states` could end at the score's peak, before the win",
           stored=lambda cell: _trained_with(cell, "return_to_states")
           and not cell.spec.env.startswith("pz/")),
    Change("stale-replacements", "0.12.0", MARK,
           "DAPO with `max_staleness` dropped most of the groups that replaced useless ones",
           stored=lambda cell: cell.spec.algorithm == "dapo"
           and bool(cell.identity.get("spec", {}).get("train", {}).get("max_staleness"))),
    Change("early-stop-best", "0.12.0", MARK,
           "the step of an early stop was not evaluated, so it could not be the best checkpoint",
           stored=lambda cell: cell.spec.best and bool(cell.spec.train.get("early_stopping"))),
    Change("stated-answers", "0.12.0", MARK,
           "an answer before a remark, in several boxes, or with a suffix could be misgraded",
           stored=_may_have_misread_answers),
    Change("cut-replies", "0.12.0", MARK,
           "the last line of a cut reply was graded as its answer, and could win by chance",
           stored=_has_cut_wins),
    Change("old-lists", "0.12.0", MARK,
           "a prompt that was too long, if any was, lost old turns and kept old lists of commands",
           stored=_may_have_overflowed),
    Change("runs-agent", "0.12.0", MARK,
           "the agent that a model was trained in did not get its run's settings",
           stored=_may_be_runs_agent),
    Change("test-turns", "0.12.0", MARK,
           "a column of `tests` had the turn limit of the training game",
           stored=_has_sources_turns),
    Change("stopped-prior", "0.12.0", MARK,
           "a prior that played alone was stopped at the best score of the search",
           stored=lambda cell: cell.spec.agent_kwargs.get("mode") in ("llm", "prior")
           and any(episode.truncated == "stopped" for episode in cell.episodes)),
    Change("own-rows", "0.12.0", MARK,
           "an algorithm's replays, branches or imitated observations, if any, could be wrong",
           stored=_trained_users_algorithm),
)
# fmt: on

GRADING = frozenset({"format-mentions", "sentence-answers", "stated-answers", "cut-replies"})
"""The names of the rows that `pz-bench regrade` mends."""
