"""Groups tensors into packets of bounded size, to send or save them."""

from collections.abc import Iterable, Iterator

from torch import Tensor

PACKET = 1 << 26
"""Most bytes of tensors that travel together, unless one tensor has more."""


def packets(tensors: Iterable[Tensor]) -> Iterator[list[Tensor]]:
    """Yield the tensors in order, as many at once as travel together."""
    packet: list[Tensor] = []
    for tensor in tensors:
        if packet and sum(other.nbytes for other in packet) + tensor.nbytes > PACKET:
            yield packet
            packet = []
        packet.append(tensor)
    if packet:
        yield packet
