"""A story's object table, read from and written to a copy of the Z-machine's memory.

The layout is that of the Z-Machine Standards Document 1.1, section 12.
"""

from collections.abc import Collection, Iterator

import numpy as np

PARENT, SIBLING, CHILD = range(3)


def read_word(memory: bytes | bytearray, address: int) -> int:
    """Return the big-endian word at an address."""
    return memory[address] << 8 | memory[address + 1]


class ObjectTable:
    """The objects in ``memory``, a story file or the dynamic part of a running story.

    Attributes:
        count: the number of objects; they are numbered from 1.
    """

    def __init__(self, memory: bytes) -> None:
        self.memory = bytearray(memory)
        self._is_small = memory[0] <= 3
        self._entry, self._flags, self._link = (9, 4, 1) if self._is_small else (14, 6, 2)
        self._start = read_word(memory, 0x0A) + (62 if self._is_small else 126)
        self.count = (self._properties(1) - self._start) // self._entry

    def link(self, number: int, kind: int) -> int:
        """Return an object's ``PARENT``, next ``SIBLING`` or first ``CHILD``; 0 for none."""
        at = self._address(number) + self._flags + kind * self._link
        return self.memory[at] if self._is_small else read_word(self.memory, at)

    def attributes(self, number: int) -> bytes:
        """Return an object's attribute bits."""
        at = self._address(number)
        return bytes(self.memory[at : at + self._flags])

    def set_attributes(self, number: int, attributes: bytes) -> None:
        """Replace an object's attribute bits."""
        at = self._address(number)
        self.memory[at : at + self._flags] = attributes

    def children(self, number: int) -> list[int]:
        """Return what an object holds directly."""
        return self._chain(self.link(number, CHILD), SIBLING)

    def ancestors(self, number: int) -> list[int]:
        """Return an object's parent, that one's parent, and so on."""
        return self._chain(self.link(number, PARENT), PARENT)

    def move(self, number: int, parent: int) -> None:
        """Make an object the first child of ``parent``, or of nothing for 0."""
        if old := self.link(number, PARENT):
            siblings, after = self.children(old), self.link(number, SIBLING)
            if siblings[:1] == [number]:
                self._set_link(old, CHILD, after)
            elif number in siblings:
                self._set_link(siblings[siblings.index(number) - 1], SIBLING, after)
        self._set_link(number, PARENT, parent)
        self._set_link(number, SIBLING, self.link(parent, CHILD) if parent else 0)
        if parent:
            self._set_link(parent, CHILD, number)

    def property_words(self, number: int) -> Iterator[int]:
        """Yield every word of an object's properties: among them its names and its routines."""
        memory, at = self.memory, self._properties(number)
        at += 1 + 2 * memory[at] if at < len(memory) else 0
        while at + 1 < len(memory) and (head := memory[at]):
            if self._is_small:
                size = (head >> 5) + 1
            elif head & 0x80:
                at += 1
                size = memory[at] & 0x3F or 64
            else:
                size = (head >> 6) + 1
            end = min(at + size, len(memory) - 1)
            yield from (read_word(memory, address) for address in range(at + 1, end, 2))
            at += 1 + size

    def property_bytes(self) -> range:
        """Return the addresses from the first object's properties to those of the last."""
        starts = [self._properties(number) for number in range(1, self.count + 1)]
        return range(starts[0], max(starts)) if starts else range(0)

    def late_attribute_bytes(self) -> list[range]:
        """Return, for each byte of attributes after the first four, its address in every object."""
        end = self._address(self.count + 1)
        return [range(self._start + at, end, self._entry) for at in range(4, self._flags)]

    def describe_world(self, wanderers: Collection[int], ignored: Collection[int]) -> bytes:
        """Return each object's attributes and parent. The order of siblings does not count.

        Args:
            wanderers: the objects whose parent is left out.
            ignored: the numbers of the attributes that are left out.
        """
        table = np.frombuffer(self.memory, np.uint8, self.count * self._entry, self._start)
        world = table.reshape(self.count, self._entry)[:, : self._flags + self._link].copy()
        for attribute in ignored:
            world[:, attribute // 8] &= 0xFF ^ (0x80 >> attribute % 8)
        for number in wanderers:
            world[number - 1, self._flags :] = 0
        return world.tobytes()

    def _chain(self, number: int, kind: int) -> list[int]:
        chain: list[int] = []
        while 0 < number <= self.count and number not in chain:  # stories can make cycles
            chain.append(number)
            number = self.link(number, kind)
        return chain

    def _set_link(self, number: int, kind: int, value: int) -> None:
        at = self._address(number) + self._flags + kind * self._link
        self.memory[at : at + self._link] = value.to_bytes(self._link, "big")

    def _address(self, number: int) -> int:
        return self._start + (number - 1) * self._entry

    def _properties(self, number: int) -> int:
        return read_word(self.memory, self._address(number) + self._entry - 2)
