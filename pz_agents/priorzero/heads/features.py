"""The features that the value head and the advantage head read of a root."""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from pz_agents.planner.warm_start.instruction import split_words
from pz_agents.unizero.root import RootInput, log_prior
from pz_agents.unizero.settings import LatentSettings
from pz_agents.worldmodel.encoders import CONFIDENCES, project
from pz_agents.worldmodel.texts import Encoder, StateText, Vectors


class Features(NamedTuple):
    """A state [S] and its commands [A, D]: vectors of `improve.width`, and then a few scalars."""

    state: Vectors
    commands: Vectors


def read_features(
    encoder: Encoder,
    state: StateText,
    commands: Sequence[str],
    played: Sequence[str],
    root: RootInput,
    settings: LatentSettings,
) -> Features:
    """Return the features of a root; ``played`` are the episode's commands so far."""
    width = settings.improve.width
    hidden = state.hidden
    vector = project(encoder.encode_states([state])[0] if hidden is None else hidden.prompt, width)
    pools = project(encoder.encode_commands(state, commands), width)
    if pools.ndim == 2:  # read without their state: the product lets an advantage depend on it
        pools = np.stack([pools, pools * vector], axis=1)
    columns = [
        pools.reshape(len(commands), -1),
        np.zeros((len(commands), CONFIDENCES)) if hidden is None else hidden.confidence,
        np.log(np.exp(log_prior(root, settings)) + 0.01),
        np.log1p([played.count(command) for command in commands]),
        np.log1p(root.repeats),
    ]
    return Features(
        np.append(vector, [*state.progress, root.trust.prior]).astype(np.float32),
        np.column_stack(columns).astype(np.float32),
    )


def add_quotes(
    features: Features, instruction: str, commands: Sequence[str], played: Sequence[str]
) -> Features:
    """Add a column: 1 for each new command whose arguments are a phrase of the instruction."""
    text = f" {' '.join(split_words(instruction))} "
    quotes = np.zeros(len(commands), np.float32)
    for index, command in enumerate(commands):
        arguments = " ".join(split_words(command)[1:])
        quotes[index] = bool(arguments) and f" {arguments} " in text and command not in played
    return features._replace(commands=np.column_stack([features.commands, quotes]))
