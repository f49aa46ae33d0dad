"""Reads the replay in a run's checkpoint."""

import logging
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from pz_agents.acting.origin import Origin
from pz_agents.migrate import upgrade_observations
from pz_agents.training import checkpoint
from pz_agents.training._run_files import read_config_json, read_json, read_tensors
from pz_agents.worldmodel.replay import Replay, ReplaySettings
from pz_agents.worldmodel.search_records import SearchRecord
from pz_agents.worldmodel.texts import Texts
from pz_envs.errors import ConfigError

_logger = logging.getLogger(__name__)


def load_replay(replay: Replay, folder: Path, renamed: Mapping[str, str] = {}) -> Any:
    """Fill ``replay`` from a checkpoint; return the state of the batches that wait to enter it.

    ``renamed`` has today's id of each game by its stored one.
    """
    state = read_tensors(folder / "replay.pt")
    if not (folder / "memory.pt").is_file():  # DRRN keeps no origins
        replay.load_state(state)
        return None
    saved = read_tensors(folder / "memory.pt")
    origins = [Origin.of(*origin).rename(renamed) for origin in saved["margins"]]
    if not all(origin.observations for origin in origins):
        origins = list(_add_observations(origins, state, folder))
    replay.load_state(state, origins)
    return saved.get("waiting")


def _add_observations(
    origins: Sequence[Origin], state: Mapping[str, Any], folder: Path
) -> Iterator[Origin]:
    """Yield the origins of a replay's ``state``, each with its episode's observations."""
    strings = read_json(folder / "run.json")["texts"]
    has_instruction = read_config_json(folder / "policy/config.json").get("read_instruction")
    episodes = state["observations"].split((state["steps"] + 1).tolist())
    for origin, texts in zip(origins, episodes, strict=True):
        states = [strings[text] for text in texts[:-1].tolist()]
        observations = upgrade_observations(states, origin.instruction if has_instruction else None)
        yield replace(origin, observations=origin.observations or observations)


def _read_planner_episodes(folder: Path) -> Iterator[dict[str, Any]]:
    names = {"observations": "states", "commands": "actions", "lists": "commands"}
    for episode in read_json(folder / "replay.json")["episodes"]:
        hidden = {"losses"}
        if episode.get("env"):
            episode["visits"] = [[] for _ in episode["commands"]]  # it learns from none
        else:  # played before format 9
            hidden |= {"env", "seed", "search"}
        yield {names.get(key, key): value for key, value in episode.items() if key not in hidden}


def read_episodes(run: Path) -> Iterator[dict[str, Any]]:
    """Yield the episodes in the replay of a run's newest checkpoint as plain values, oldest first.

    Raises:
        ConfigError: the run has no checkpoint with a replay.
    """
    newest = checkpoint.newest(run / "checkpoints")
    if newest is not None and (newest / "replay.json").is_file():
        episodes = _read_planner_episodes(newest)
    elif newest is not None and (newest / "replay.pt").is_file():
        episodes = _read_latent_episodes(newest)
    else:
        raise ConfigError(
            f"{run} has no checkpoint of the planner, unizero, priorzero, priorzero-ppo or drrn. "
            "Name the folder that such a run was given as --out"
        )
    if first := next(episodes, None):
        yield first
        yield from episodes
    elif read_json(newest / "policy/config.json").get("warm_start"):
        _logger.warning(
            "the newest checkpoint has no episodes, since a warm start keeps none. To see it "
            "play: pz-bench view %s",
            run,
        )


def _read_latent_episodes(folder: Path) -> Iterator[dict[str, Any]]:
    strings = read_json(folder / "run.json")["texts"]
    replay = Replay(Texts(1), ReplaySettings())
    load_replay(replay, folder)
    for segment in replay.segments:
        origin = segment.origin
        game = {"env": origin.played_as or origin.env, "seed": origin.env_seed} if origin else {}
        yield {
            **game,
            "states": [strings[state] for state in segment.observations],
            "actions": [strings[action] for action in segment.actions],
            "rewards": segment.rewards,
            "commands": [[strings[command] for command in listed] for listed in segment.lists],
            "visits": [shares.tolist() for shares in segment.policy_target],
            "terminated": segment.terminated,
            "search": list(map(_describe_search, segment.searches)),
        }


def _describe_search(record: SearchRecord) -> dict[str, list[float | None]] | None:
    """Return the filled fields of a record; None for a turn that has no record."""
    # A prior may rule a command out with minus infinity, which JSON cannot hold.
    return {
        name: [value if math.isfinite(value) else None for value in part.tolist()]
        for name, part in record._asdict().items()
        if len(part)
    } or None
