"""What a training run needs of each node: its games and their data, its files, and its models.

Nodes for workers need all of these. Nodes that fit only engines or learner ranks need only the
models. Each worker also compares its data with the main process's when it starts, on any runtime.
"""

import contextlib
import hashlib
import json
import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Literal, NamedTuple

from pz_agents.cluster.placement import Kind, resources_of
from pz_agents.cluster.registrations import name_registrations, register_games
from pz_agents.data.settings import DATA_ENV
from pz_agents.models import fetch_model, is_hub_id, model_identity, starting_model
from pz_agents.models.files.commits import HubModel, find_commit
from pz_agents.runtime import Runtime
from pz_agents.runtime._interface import NodeCheck
from pz_agents.runtime._nodes import COPY, Fact
from pz_agents.training.inputs import hash_texts, list_file_texts
from pz_agents.training.settings import TrainSettings
from pz_envs import catalog
from pz_envs._data_identity import identify_data
from pz_envs.errors import DataError, PzError
from pz_envs.families import EnvRow

RUN_NEEDS = f"{__name__}:RunNeeds"

_DRIVER_ONLY = ("reward_function", "eval_metrics")
_HASH_DIGITS = 12


class Game(NamedTuple):
    """An environment with its arguments, made for training or for evaluation."""

    env: str
    kwargs: Mapping[str, Any]
    purpose: Literal["train", "eval"]


def list_games(settings: Any) -> list[Game]:
    """Return the games in any trainer's settings."""
    values = settings.model_dump(mode="json")
    main, main_kwargs = values["env"], values.get("env_kwargs", {})
    if main == DATA_ENV:
        return []
    shares = [
        {"env": share, "env_kwargs": main_kwargs} if isinstance(share, str) else share
        for share in values.get("envs", [])
    ]
    is_main = [catalog.find(share["env"]).id == catalog.find(main).id for share in shares]
    envs = [] if any(is_main) else [(main, main_kwargs)]
    for share, inherits in zip(shares, is_main, strict=True):
        envs.append((share["env"], (main_kwargs if inherits else {}) | share["env_kwargs"]))
    games = [Game(env, kwargs, "train") for env, kwargs in envs]
    if values.get("eval_episodes"):
        games += [Game(env, kwargs, "eval") for env, kwargs in envs]
    return games


def check_nodes(
    settings: TrainSettings, runtime: Runtime, folder: Path | None, kinds: Iterable[Kind]
) -> None:
    """Check the nodes that fit these kinds of process, as far as the run has any.

    Raises:
        ConfigError: a node differs from this machine.
    """
    if settings.runtime == "local":
        return
    is_used = {"worker": True, "engine": settings.engines > 0, "rank": settings.sharded}
    checks = []
    for kind in filter(is_used.get, kinds):
        needs: dict[str, Any]
        if kind == "worker":
            needs = {
                "models": [settings.model],
                "games": [list(game) for game in list_games(settings)],
                "texts": [
                    text for text in list_file_texts(settings) if text[0] not in _DRIVER_ONLY
                ],
                "registered": name_registrations(settings),
            }
        else:
            needs = {"models": [starting_model(settings.model)]}
        if kind == "rank" and (critic := settings.options.get("critic_model")):
            needs["models"].append(critic)
        checks.append(NodeCheck(RUN_NEEDS, needs, resources_of(settings, kind, runtime)))
    runtime.check_nodes(checks, folder)


class RunNeeds:
    """The ``Needs`` of a run's processes.

    Args:
        models: as ``load_model`` takes them.
        games: the fields of each ``Game``.
        texts: from ``list_file_texts``.
        registered: from ``name_registrations``.
    """

    def __init__(
        self,
        models: Sequence[str] = (),
        games: Sequence[Sequence[Any]] = (),
        texts: Sequence[tuple[str, str]] = (),
        registered: Sequence[str] = (),
    ) -> None:
        register_games(registered)
        self._models, self._texts = models, texts
        self._games = [Game(*game) for game in games]

    def list_trials(self) -> dict[str, Callable[[], object]]:
        """Return calls that get each model and make each game."""
        trials: dict[str, Callable[[], object]] = {}
        for model in self._models:
            trials[f"get the model {model}"] = partial(fetch_model, model)
        for env, games in _group_games(self._games).items():
            trials[f"make {env}"] = partial(_make_games, games)
        return trials

    def describe(self) -> dict[str, Fact]:
        """Return the hashes of the data, the models and the user's files."""
        facts = describe_data(self._games)
        for model in self._models:
            on_hub = HubModel.parse(model) if is_hub_id(model) else None
            if on_hub and not find_commit(on_hub):
                continue
            fix = f"Run on both: {on_hub.download_command}" if on_hub else COPY
            with contextlib.suppress(PzError, OSError):
                facts[f"the model {model}"] = Fact(model_identity(model), fix)
        for key, item in hash_texts(self._texts).items():
            # A file that code only names may be its log.
            is_input = item.named_file is None
            if item.digest:
                name = f"{item.name} (`{key.partition(' ')[0]}`)"
                facts[name] = Fact(item.digest[:_HASH_DIGITS], COPY, is_input)
        return facts


def describe_data(games: Sequence[Game]) -> dict[str, Fact]:
    """Return the identity of the data of each environment that plays files."""
    facts = {}
    for env, variants in _group_games(games).items():
        with contextlib.suppress(PzError, OSError):  # making the game reports it
            row = catalog.find(env)
            if row.family in catalog.families() and (fact := _identify(row, variants)):
                facts[f"the data of {env}"] = fact
    return facts


def check_data(settings: TrainSettings, expected: Mapping[str, str]) -> None:
    """Raise DataError unless this worker has the ``expected`` values of ``describe_data``."""
    facts = describe_data(list_games(settings))
    for name, value in expected.items():
        # Without a fact, the game downloads its data, or says that it is missing.
        if name in facts and facts[name].value != value:
            raise DataError(
                f"{name} is {facts[name].value} for a worker on {socket.gethostname()}, and "
                f"{value} for the main process. {facts[name].fix}"
            )


def hash_values(values: object) -> str:
    """Return a short hash of plain data."""
    return hashlib.sha256(json.dumps(values, sort_keys=True).encode()).hexdigest()[:_HASH_DIGITS]


def _make_games(games: Sequence[Game]) -> None:
    for game in games:
        env = catalog.make_env(game.env, purpose=game.purpose, **game.kwargs)
        with contextlib.closing(env):
            if catalog._is_users(catalog.find(game.env)):
                env.reset(seed=0)  # it may read its files only now


def _group_games(games: Sequence[Game]) -> dict[str, list[Game]]:
    """Return the distinct games by their environment."""
    groups: dict[str, list[Game]] = {}
    for game in games:
        group = groups.setdefault(game.env, [])
        if game not in group:
            group.append(game)
    return groups


def _identify(row: EnvRow, games: Sequence[Game]) -> Fact | None:
    hashes: set[str] = set()
    for game in games:
        kwargs = {**catalog.split_kwargs(row, game.purpose), **game.kwargs}
        files = identify_data(row.id, kwargs)
        hashes.update(files.values())
    fix = "Give both the same files, for example in a shared PZ_DATA"
    if row.dataset:
        fix += f", or with: pz-envs data get {row.dataset}"
    if hashes:
        return Fact(hash_values(sorted(hashes)), fix)
    return None
