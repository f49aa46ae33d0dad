"""Records the three layers of ``HiddenStates`` during a pass of transformers' own layers."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from torch import Tensor

from pz_agents.errors import ModelError
from pz_agents.models.hidden_states import middle_layer
from pz_agents.models.network.architecture import decoder_layers


@contextmanager
def record_layers(network: Any, where: Any) -> Iterator[list[Tensor]]:
    """Yield a list that a pass fills with the three layers of ``HiddenStates`` at ``where``."""
    layers = decoder_layers(network.get_decoder())
    if not layers:
        raise ModelError(f"pz finds no layers in {type(network).__name__}. Set reader=ngrams")
    states: list[Tensor] = []
    # With AltUp, as in Gemma 3n, layers pass on several residual streams: [streams, B, L, H].
    stream = getattr(network.config.get_text_config(decoder=True), "altup_active_idx", ...)

    def keep_input(module: Any, args: Any, kwargs: Any) -> None:
        states.append((args[0] if args else kwargs["hidden_states"])[stream][where])

    def keep_output(module: Any, args: Any, output: Any) -> None:
        states.append((output[0] if isinstance(output, tuple | list) else output)[stream][where])

    with (
        layers[0].register_forward_pre_hook(keep_input, with_kwargs=True),
        layers[middle_layer(len(layers))].register_forward_hook(keep_output),
        layers[-1].register_forward_hook(keep_output),
    ):
        yield states
