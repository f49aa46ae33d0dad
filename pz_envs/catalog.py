"""Every environment that can be played, found by name.

A name is an id of a family (``pz/Zork1-v0``), a class in a file or a module
(``path/file.py:Mine``, ``package.module:Mine``), an id that another package registers with
Gymnasium (``package:Id-v0``), or an environment of another project (``openenv:URL``; see
``foreign``). The families are the ``FAMILY`` of each folder here and those that installed packages
offer as entry points ``pz_envs.families``. Finding a row runs no engine and no user's code;
``make_env`` does. A file is run where it lies, under a module name of its own, once as long as it
does not change, and imports the files beside it (see ``user_modules``).
"""

import contextlib
import copy
import functools
import importlib
import importlib.util
import inspect
import os
import re
import sys
from collections.abc import Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from types import ModuleType
from typing import Any, Literal

import gymnasium
from gymnasium.envs.registration import EnvSpec, load_env_creator

from pz_envs._arguments import read_signature, read_texts
from pz_envs._audit_hook import expect_users_code
from pz_envs._info_sources import source_of
from pz_envs._purpose import Request, default_kwargs, passing_on
from pz_envs._turn_limits import count_turns, read_limit
from pz_envs._wrapped import as_text_env
from pz_envs.attempts import Attempts
from pz_envs.errors import ConfigError, EnvError, PzError, did_you_mean, install_command
from pz_envs.families import EnvRow, Family, short_name
from pz_envs.foreign import PARTNERS
from pz_envs.textenv import TextEnv
from pz_envs.user_modules import is_pz_module, run_file

ENTRY_POINT_GROUP = "pz_envs.families"

MAX_ATTEMPTS = 100

_GYMNASIUM = "gymnasium:make"
_CLASS = re.compile(r"[A-Za-z_][\w.]*")


@functools.cache
def families() -> Mapping[str, Family]:
    """Return every family by name: those that come with pz in their order, then installed ones."""
    found = {family.name: family for family in _shipped()}
    for entry in _installed():
        try:
            family = entry.load()
        except Exception as error:  # foreign code: the other families work without it
            import logging  # slow to import, and seldom needed

            logger = logging.getLogger(__name__)
            logger.warning("the environments of `%s` are left out: %s", entry.value, error)
            continue
        _register(found.setdefault(family.name, family))
    return found


def _installed() -> Iterable[Any]:
    """Return the entry points of other packages' families.

    Most often there are none. To see that in the files takes a tenth of the time that it takes to
    import ``importlib.metadata``, and every process that imports pz pays it.
    """
    if not any(_may_offer_families(Path(folder)) for folder in sys.path):
        return ()
    from importlib.metadata import entry_points

    return entry_points(group=ENTRY_POINT_GROUP)


def _may_offer_families(folder: Path) -> bool:
    """Return whether a package in an entry of ``sys.path`` may have families; True for archives."""
    for file in folder.glob("*-info/entry_points.txt"):
        # Like importlib.metadata, pass over what is unreadable or was removed meanwhile.
        with contextlib.suppress(OSError):
            if ENTRY_POINT_GROUP in file.read_text("utf-8", "replace"):
                return True
    return folder.is_file()


def find_family(name: str) -> Family:
    """Return a family by name; an environment that belongs to none is a family of its own."""
    return families().get(name) or Family(
        name=name,
        title=name,
        score="The environment's own score; score_norm divides by the maximum that it states.",
        success="The environment says that it is solved.",
    )


def rows() -> tuple[EnvRow, ...]:
    """Return the rows of every family."""
    return tuple(row for family in families().values() for row in family.rows)


@functools.cache
def _shipped_rows() -> dict[str, EnvRow]:
    return {row.id: row for family in _shipped() for row in family.rows}


def find(name: str) -> EnvRow:
    """Return the row of an environment; the form ``pz_envs:pz/Zork1-v0`` is understood too.

    What a file or another package has is not looked at: ``missing`` and ``make_env`` do that.

    Raises:
        ConfigError: no such id; the message names the nearest one.
    """
    wanted = name.removeprefix("pz_envs:")
    table = _shipped_rows()
    if wanted not in table:  # only then look through the installed packages
        table = {row.id: row for row in rows()}
    if wanted in table:
        return table[wanted]
    partner, _, played = wanted.partition(":")
    if partner in PARTNERS and played:
        return _partner_row(partner, played)
    place, colon, target = wanted.rpartition(":")
    if place.endswith(".py"):
        wanted = f"{os.path.abspath(os.path.expanduser(place))}:{target}"
    if colon or wanted in gymnasium.registry:
        is_class = colon and _CLASS.fullmatch(target)
        return EnvRow(
            id=wanted,
            family=short_name(wanted),
            entry_point=wanted if is_class else _GYMNASIUM,
            kwargs={} if is_class else {"id": wanted, "disable_env_checker": True},
            metric="score_norm",
            expert=None,
        )
    lowered = {key.lower(): key for key in table}
    # A bare name is compared as an id, and so is a game's file such as `zork1.z5`.
    bare = wanted.lower().rpartition("/")[2].partition(".")[0].removesuffix("-v0")
    near = did_you_mean(f"pz/{bare}-v0", lowered)
    for low, key in lowered.items():
        near = near.replace(f"`{low}`", f"`{key}`")
    raise ConfigError(
        f"No environment `{name}`.{near} All ids: pz-envs list. Others are named as "
        "path/file.py:Class, package.module:Class or package:GymnasiumId"
    )


def _partner_row(partner: str, name: str) -> EnvRow:
    env_id = f"{partner}:{name}"
    row = EnvRow(
        env_id, env_id, PARTNERS[partner], {"name": name}, metric="score_norm", expert=None
    )
    if partner != "textarena":
        return row
    from pz_envs.arena.loading import count_most_turns

    return replace(row, max_turns=max(row.max_turns, count_most_turns(name, {})))


def register_all() -> None:
    """Register the environments that come with pz with Gymnasium; again, it changes nothing.

    Gymnasium's passive checker stays off: it expects bounded character sets, and ``check_env``
    tests far more. No step limit is set, and ``TextEnv`` enforces the order of calls itself. So
    ``gymnasium.make`` adds no wrapper, and ``snapshot`` and ``restore`` work on what it returns.
    """
    for family in _shipped():
        _register(family)


def engine_module(row: EnvRow) -> str | None:
    """Return the module that a row's extra installs, None where it needs none."""
    return None if row.extra is None else find_family(row.family).module or row.extra


def missing(row: EnvRow) -> str | None:
    """Return None when ``row`` can be played now, else a sentence and the command that fixes it.

    Data that some arguments do without are left to ``_fetching.missing_for``.

    Raises:
        ConfigError: a file, a module or another package has no such environment.
        DataError: ``PZ_DATA`` names a folder that does not exist.
    """
    module = engine_module(row)
    if module is not None and importlib.util.find_spec(module) is None:
        command = install_command(f"pz-envs[{row.extra}]")
        return f"The package `{module}` is not installed. Install it: {command}"
    if row.family not in families():
        _factory(row)
    lack = find_family(row.family).missing
    return None if lack is None else lack(row)


def make_env(
    env_id: str,
    *,
    purpose: Literal["train", "eval"] | None = None,
    admissible_commands: bool | None = None,
    **kwargs: Any,
) -> TextEnv:
    """Make a ``TextEnv``, as rollouts want it. Wrappers that come with a game keep their effect.

    Args:
        env_id: a name that ``find`` knows.
        purpose: adds the arguments of that split; see ``split_kwargs``. It also reaches a pz
            id that a function or a wrapper makes without naming a split.
        admissible_commands: whether info lists them, where the environment lets one choose; None
            leaves its default.
        **kwargs: go to the constructor, over those of the row. ``"6"`` is 6 where a number fits.
            ``attempts=3`` begins the task again after each loss; see ``pz_envs.attempts``.

    Raises:
        ConfigError: no such environment or purpose, or an argument that it does not take.
        DataError: a data file that the environment needs is not here.
        EnvError: what is named makes no ``gymnasium.Env``.
    """
    row = find(env_id)
    game, request = _make_game(row, purpose, admissible_commands, kwargs)
    env = _add_attempts(row, game, request, kwargs)
    source_of(env).env_id = row.id
    return env


def make_registered(env_id: str, /, **kwargs: Any) -> gymnasium.Env[Any, Any]:
    """Make a family's game for ``gymnasium.make``, which has added the row's arguments."""
    row = find(env_id)
    attempts, own = split_attempts(env_id, kwargs)
    game: gymnasium.Env[Any, Any] = _factory(row)(**own)
    return game if attempts == 1 else _add_attempts(row, game, Request(None, ()), kwargs)


def split_attempts(env_id: str, kwargs: Mapping[str, Any]) -> tuple[int, Mapping[str, Any]]:
    """Return the attempts of an episode, and the other arguments.

    A game whose constructor has a parameter ``attempts`` keeps it.

    Raises:
        ConfigError: they are no whole number from 1 to ``MAX_ATTEMPTS``.
    """
    if "attempts" not in kwargs:
        return 1, kwargs
    if not env_id.startswith("pz/"):
        row = find(env_id)
        if "attempts" in {*read_signature(_factory(row)).parameters, *_game_parameters(row)}:
            return 1, kwargs
    own = dict(kwargs)
    if (text := str(own.pop("attempts"))) not in map(str, range(1, MAX_ATTEMPTS + 1)):
        raise ConfigError(f"attempts={text:.40}: allowed are 1 to {MAX_ATTEMPTS}")
    return int(text), own


def _add_attempts(
    row: EnvRow, game: gymnasium.Env[Any, Any], request: Request, kwargs: Mapping[str, Any]
) -> TextEnv:
    """Return ``game`` as a ``TextEnv``, with the attempts that ``kwargs`` ask for."""
    attempts, own = split_attempts(row.id, kwargs)
    if attempts == 1:
        return as_text_env(game)
    turns = count_turns(row, game, own) or read_limit(row, game, request)
    return Attempts(as_text_env(game), attempts, turns)


def _make_game(
    row: EnvRow,
    purpose: Literal["train", "eval"] | None,
    admissible_commands: bool | None,
    kwargs: Mapping[str, Any],
) -> tuple[gymnasium.Env[Any, Any], Request]:
    """Return what a row's entry point makes, and which of pz's environments that has made."""
    if purpose not in ("train", "eval", None):
        raise ConfigError(f"make_env(purpose={purpose!r}): allowed are 'train', 'eval' and None")
    defaults = {**row.kwargs, **split_kwargs(row, purpose)} if purpose else default_kwargs(row)
    chosen = {**defaults, **split_attempts(row.id, kwargs)[1]}
    make = _factory(row)
    parameters = read_signature(make).parameters
    if admissible_commands is not None and "admissible_commands" in parameters:
        chosen["admissible_commands"] = admissible_commands
    if all(item.kind is not item.VAR_KEYWORD for item in parameters.values()):
        for key in chosen:
            if key not in parameters:
                raise ConfigError(
                    f"{row.name} takes no argument `{key}`.{did_you_mean(key, parameters)} "
                    f"Allowed: {', '.join(parameters)}"
                )
    request = Request(purpose, rows() if purpose and _may_wrap(row) else ())
    with passing_on(request) if purpose else contextlib.nullcontext():
        env = make(**read_texts(chosen, _game_parameters(row) | dict(parameters)))
    if not isinstance(env, gymnasium.Env):
        raise EnvError(f"{row.name} gives {env!r:.80}, which is no gymnasium.Env")
    if purpose == "eval" and request.rows and not request.made:
        _refuse_default_split(row, env.unwrapped.spec)
    return env, request


def _refuse_default_split(row: EnvRow, spec: EnvSpec | None) -> None:
    """Raise ConfigError if a game is a pz id that was made before its purpose was known."""
    for inner in rows():
        if spec and inner.id == spec.id and inner.eval_kwargs.keys() - spec.kwargs.keys():
            raise ConfigError(
                f"{row.name} holds an instance of {inner.id}, which would be evaluated on the "
                "training split. Give a function that makes the game"
            )


def _is_users(row: EnvRow) -> bool:
    """Return whether a row names code by its place, or is only in Gymnasium's registry."""
    return row.entry_point == row.id or _is_registered(row)


def _may_wrap(row: EnvRow) -> bool:
    """Return whether a row is a user's function, registration or class that may make another."""
    if not _is_users(row):
        return False
    make = _factory(row)
    make = make.func if isinstance(make, functools.partial) else make
    if not isinstance(make, type) or issubclass(make, gymnasium.Wrapper):
        return True
    constructors = (vars(kind).get("__init__") for kind in make.__mro__)
    codes = (inspect.unwrap(init).__code__ for init in constructors if inspect.isfunction(init))
    return any({"make", "make_env"} & {*code.co_names} for code in codes)


def _game_parameters(row: EnvRow) -> dict[str, inspect.Parameter]:
    """Return the parameters to which ``gymnasium.make`` passes a row's arguments on, if it does."""
    entry = gymnasium.spec(row.id.rpartition(":")[2]).entry_point if _is_registered(row) else None
    make = load_env_creator(entry) if isinstance(entry, str) else entry
    return {} if make is None else dict(read_signature(make).parameters)


def _is_registered(row: EnvRow) -> bool:
    """Return whether a row is only an id in Gymnasium's registry, of no family."""
    return row.entry_point == _GYMNASIUM


def split_kwargs(row: EnvRow, purpose: Literal["train", "eval"]) -> Mapping[str, Any]:
    """Return the arguments that choose the training or the evaluation tasks.

    They are the row's ``train_kwargs`` or ``eval_kwargs``. A class that belongs to no family may
    have attributes of these names.

    Raises:
        ConfigError: there is no such class, or its attribute is no mapping.
    """
    if row.entry_point != row.id:
        return row.train_kwargs if purpose == "train" else row.eval_kwargs
    make = _factory(row)
    is_partial = isinstance(make, functools.partial)
    kwargs = getattr(make.func if is_partial else make, f"{purpose}_kwargs", {})
    if not isinstance(kwargs, Mapping):
        raise ConfigError(
            f"`{purpose}_kwargs` of {row.name} is {kwargs!r:.60}. It must be a dictionary of the "
            f"constructor's arguments, such as {{'split': '{purpose}'}}"
        )
    return {key: kwargs[key] for key in kwargs if not (is_partial and key in make.keywords)}


def make_wrapped(env_id: str, **kwargs: Any) -> gymnasium.Env[str, str]:
    """Make an environment in the wrappers that ``gymnasium.make`` gives it.

    Args:
        env_id: a name that ``find`` knows. Only a registered ``TextEnv`` stays in its wrappers.
        **kwargs: as for ``gymnasium.make``, e.g. ``max_episode_steps``, or for the class.
    """
    row = find(env_id)
    if row.id in gymnasium.registry and not (_is_registered(row) and "attempts" in kwargs):
        env = gymnasium.make(row.id, **kwargs)
        return env if isinstance(env.unwrapped, TextEnv) else as_text_env(env)
    return make_env(row.id, **kwargs)


def count_tasks(env_id: str, **kwargs: Any) -> int:
    """Return how many tasks an evaluation of an environment can choose from.

    Args:
        env_id: a name that ``find`` knows.
        **kwargs: as for ``make_env``, whose purpose is ``"eval"``.

    Raises:
        ConfigError: every seed makes a task, so they have no number; or as ``make_env``.
        DataError: a data file that the environment needs is not here.
    """
    env = make_env(env_id, purpose="eval", **kwargs)
    env.close()
    if env.task_range is None:
        raise ConfigError(
            f"{env_id} makes a task of every seed, so it has no end of them: say how many episodes "
            "in place of `all`. A game with a list of tasks sets `task_range`"
        )
    return len(env.task_range)


def load_object(spec: str) -> Any:
    """Return what ``package.module:Name`` or ``path/file.py:Name`` names, whatever it is.

    Raises:
        ConfigError: there is no such module, file or name; the message says what is there.
        PzError: its code failed while it was imported; the message says where.
    """
    place, colon, name = spec.rpartition(":")
    if not colon:
        place, name = spec, ""
    if not is_pz_module(place):
        expect_users_code()
    module = _load_file(Path(place)) if place.endswith(".py") else _load_module(place)
    target: Any = module
    for part in name.split(".") if name else ():
        target = getattr(target, part, None)
    if target is None or target is module:
        present = _names_in(module)
        listed = f"It has: {', '.join(present)}" if present else "It defines no class or function"
        failed = f"has no `{name}`.{did_you_mean(name, present)}" if name else "needs a `:Name`."
        raise ConfigError(f"{place} {failed} {listed}")
    return target


@functools.cache
def _shipped() -> tuple[Family, ...]:
    """Return the ``FAMILY`` of each folder of this package."""
    here = os.path.dirname(__file__)
    folders = sorted(n for n in os.listdir(here) if os.path.isfile(f"{here}/{n}/__init__.py"))
    modules = [importlib.import_module(f"pz_envs.{folder}") for folder in folders]
    found = [module.FAMILY for module in modules if hasattr(module, "FAMILY")]
    return tuple(sorted(found, key=lambda family: (family.position, family.name)))


def _register(family: Family) -> None:
    for row in family.rows:
        if row.id not in gymnasium.registry:
            # `gymnasium.register` would search the whole registry twice for each id.
            gymnasium.registry[row.id] = EnvSpec(
                row.id,
                entry_point=f"pz_envs._entry_points:{row.id}",
                vector_entry_point=f"pz_envs.vector:{row.id}",
                kwargs=default_kwargs(row),
                order_enforce=False,
                disable_env_checker=True,
            )


def _factory(row: EnvRow) -> Any:
    """Return what makes the environment.

    Raises:
        ConfigError: it does not exist.
        PzError: its code cannot be imported.
    """
    make = load_object(row.entry_point)
    if _is_registered(row):
        package, _, env_id = row.id.rpartition(":")
        try:
            if package:
                importlib.import_module(package)  # it registers its environments
            gymnasium.spec(env_id)
        except (gymnasium.error.Error, ImportError) as error:
            raise ConfigError(f"Gymnasium finds no environment `{row.id}`: {error}") from error
    if not isinstance(make, gymnasium.Env):
        return make
    if getattr(make, "train_kwargs", None) or getattr(make, "eval_kwargs", None):
        raise ConfigError(
            f"{row.name} is an instance, so pz cannot make it with its `train_kwargs` and "
            f"`eval_kwargs`. Give the class, or functools.partial({type(make).__name__}, ...)"
        )
    return lambda: copy.deepcopy(make)


def _load_module(name: str) -> ModuleType:
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name is None or not (name == error.name or name.startswith(f"{error.name}.")):
            raise _import_failed(name, error) from error
        raise ConfigError(
            f"No module `{name}` ({error.name} is not installed). For a file give its path: "
            "path/file.py:Name"
        ) from error
    except PzError:
        raise
    except Exception as error:  # foreign code: whatever it raises, it did not load
        raise _import_failed(name, error) from error


def _load_file(path: Path) -> ModuleType:
    path = path.expanduser().resolve()
    if not path.is_file():
        beside = [file.name for file in path.parent.glob("*.py")] if path.parent.is_dir() else []
        raise ConfigError(f"No file {path}.{did_you_mean(path.name, beside)}")
    status = path.stat()
    return _run_file(path, (status.st_size, status.st_mtime_ns))


@functools.lru_cache(maxsize=64)
def _run_file(path: Path, version: tuple[int, int]) -> ModuleType:
    """Run a file as a module, once a version."""
    try:
        return run_file(path)
    except Exception as error:  # foreign code: whatever it raises, it did not load
        raise _import_failed(str(path), error) from error


def _import_failed(place: str, error: Exception) -> PzError:
    if isinstance(error, SyntaxError):
        where = f"line {error.lineno}: "
    else:
        import traceback

        importer = run_file.__code__.co_filename
        frames = [f for f in traceback.extract_tb(error.__traceback__) if f.filename != importer]
        where = f"{frames[-1].filename}:{frames[-1].lineno}: " if frames else ""
    return PzError(f"{place} could not be loaded: {where}{type(error).__name__}: {error}")


def _names_in(module: ModuleType) -> list[str]:
    """Return the public classes and functions that the module itself defines."""
    return [
        name
        for name, value in vars(module).items()
        if not name.startswith("_")
        and (inspect.isclass(value) or inspect.isfunction(value))
        and value.__module__ == module.__name__
    ]
