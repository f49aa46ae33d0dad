"""Try commands on a live Jericho engine and take them back, at little more than their own cost.

A probe remembers one state and restores it after every attempt from buffers it keeps. It also
restores what Jericho's state tuple leaves out: the cached score and move count of games that read
them from the status line. Chance is held still: every attempt from a remembered state starts from
the same fixed random number.

Where the machine has a C compiler, attempts run in ``zloop.c``, a faster main loop. It is compiled
once into pz's cache folder (a few seconds; jericho itself needed a compiler to be installed) and
loaded from there by every process. Without a compiler everything works as before, only slower:
nothing that is listed or played depends on it. The compiled loop alone gives up a turn that never
ends; without it, only the timeout of an isolated engine does.
"""

import ctypes
import functools
import hashlib
import logging
import os
import platform
import shutil
import struct
import subprocess
import tempfile
import weakref
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from pz_envs._caching import locked_cache
from pz_envs.datasets import cache_dir
from pz_envs.files import write_atomic
from pz_envs.jericho._guards import guard_printing, reset_output

_LOG = logging.getLogger(__name__)
_SOURCE = Path(__file__).with_name("zloop.c")
_HEADERS = ("zdecode.h", "zmemo.h")
_FLAGS = ("-O2", "-fno-strict-aliasing", "-shared", "-fPIC")
_COMPILERS = ("cc", "gcc", "clang")
_COMPILE_SECONDS = 120.0

_VARIABLES = ("zmp", "pcp", "sp", "fp", "stack", "next_opcode", "frame_count", "emulator_halted")
_CHANGES = ("move_diff_cnt", "attr_diff_cnt", "attr_clr_cnt", "ram_diff_cnt")
_FUNCTIONS = (
    *("run_opcode", "get_next_opcode", "dumb_set_next_action", "update_special_ram"),
    *("update_ram_diff", "dumb_get_screen", "clean_observation", "dumb_clear_screen", "setRng"),
    *("get_score", "get_moves", "game_over", "victory", "world_changed"),
    *("clean_world_objs", "get_special_ram"),
)
_RANDOM_NUMBER = 20_241_121
_TAKEN = b"(Taken)"
_CHANGED, _REFUSED = 1, 2
"""Outcomes as ``zloop.c`` gives them."""


class Outcome(NamedTuple):
    """What an attempt did."""

    effect: bytes | None
    """Identity of what it did; None when it did nothing.

    Two commands with the same identity leave the same world (object tree without Jericho's noise,
    special memory), score and ending. A command that took something on the way ("(Taken)") does
    not count, as in Jericho: taking is a command of its own.
    """
    refused: bool
    """Whether the command did nothing and took no turn."""
    reply: object
    """Stands for the game's reply: equal for equal replies; None if the compiled loop halted."""
    trace: int = 0
    """Stands for what it left in the memory that ``Probe.watch`` has named."""


class Probe:
    """The interpreter behind one ``jericho.FrotzEnv``; not for use by two threads at once.

    Args:
        frotz: the engine.
        compiled: use the compiled loop where the machine can build it.
    """

    def __init__(self, frotz: Any, *, compiled: bool = True) -> None:
        guard_printing(frotz)
        lib = frotz.frotz_lib
        self._frotz = frotz
        self._lib = lib
        self._native = load_loop() if compiled else None
        self._saved = LoopState() if self._native is None else _bind_loop(self._native, lib)
        self._names: dict[int, str] = {}
        self._identity = self._watched = b""
        self._pointers = [ctypes.c_void_p.in_dll(lib, name) for name in ("pcp", "sp", "fp")]
        self._zmp = ctypes.c_void_p.in_dll(lib, "zmp")
        self._opcode = ctypes.c_ubyte.in_dll(lib, "next_opcode")
        self._frames = ctypes.c_ushort.in_dll(lib, "frame_count")
        names = ("score", "move_count", *_CHANGES)
        self._counters = [ctypes.c_int.in_dll(lib, name) for name in names]
        self._known = max(0, lib.get_num_world_objs())
        self._raw = (0, 0) if self._known else self._raw_tree()
        objects = frotz.get_world_objects()
        self._object_type, self._tree_size = objects._type_, ctypes.sizeof(objects)
        size = self._raw[1] if not self._known else self._tree_size + lib.get_special_ram_size()
        self._tree = (ctypes.c_ubyte * ((size + 8) // 8 * 8))()
        self._saved.world_buffer = ctypes.addressof(self._tree)
        self._saved.object_count = self._known + 1
        self._saved.objects_size, self._saved.world_size = self._tree_size, len(self._tree)
        self._saved.raw_start, self._saved.raw_size = self._raw

    def around(self, player: int) -> tuple[list[int], list[int]]:
        """Return what is in the player's location, and what the player holds, as object numbers.

        Both go all levels down in the present object tree, noise and all.
        """
        version, start = self._table_start()
        entry = struct.Struct("4x3B2x" if version <= 3 else ">6x3H2x")
        table = ctypes.string_at(self._memory() + start, self._known * entry.size)

        def links(number: int) -> tuple[int, ...]:
            """Return an object's parent, sibling and child."""
            known = 0 < number <= self._known
            return entry.unpack_from(table, (number - 1) * entry.size) if known else (0, 0, 0)

        def below(number: int, apart: int = 0) -> list[int]:
            """Return the objects from ``number`` on, but for ``apart`` and what it holds."""
            objects: set[int] = set()
            pending, visited = [number], set()
            while pending:
                number = pending.pop()
                if number in visited or not 0 < number <= self._known:
                    continue
                visited.add(number)
                _, sibling, child = links(number)
                pending.append(sibling)
                if number != apart:
                    objects.add(number)
                    pending.append(child)
            return sorted(objects)

        parent, _, held = links(player)
        return below(links(parent)[2], apart=player), below(held)

    def objects(self) -> Any:
        """Return the present world as int64 [2, N]: each object's holder, and its attributes.

        An object's column is its number. Each byte of Jericho's special memory follows as the
        attributes of a thing that is nowhere. The next call overwrites the array. N is 0 for a
        story that Jericho does not know.
        """
        objects, parts = self._columns
        self._read_world()
        for target, source in parts:
            target[...] = source
        return objects

    @functools.cached_property
    def _columns(self) -> tuple[Any, list[tuple[Any, Any]]]:
        """The array of ``objects``, and each part of it with the view that fills it."""
        import numpy

        if not self._known:
            return numpy.zeros((2, 0), "<i8"), []
        count, buffer = self._known + 1, memoryview(self._tree)
        tree = numpy.frombuffer(buffer, self._object_type, count)
        special = numpy.frombuffer(buffer, "u1", self._lib.get_special_ram_size(), self._tree_size)
        objects = numpy.zeros((2, count + len(special)), "<i8")
        return objects, [
            (objects[0, :count], tree["parent"]),
            (objects[1, :count], tree["_attr"].view("<u4")[:, 0]),
            (objects[1, count:], special),
        ]

    def memory(self) -> bytes:
        """Return the story's dynamic memory."""
        return ctypes.string_at(self._memory(), self._lib.getRAMSize())

    def memory_after(self, command: str) -> bytes:
        """Return the dynamic memory that a command leaves; the remembered state is restored."""
        self.run(command)
        memory = self.memory()
        self._take_back()
        return memory

    def watch(self, mask: bytes) -> None:
        """Have attempts tell these bits of the dynamic memory apart, by their ``trace``."""
        if len(mask) != self._lib.getRAMSize():
            raise ValueError(f"a mask of {len(mask)} bytes does not fit this story's memory")
        # The compiled loop reads whole words.
        self._watched = self._saved.watched = mask[: len(mask) // 8 * 8].ljust(len(mask), b"\0")

    def call_stack(self) -> bytes:
        """Return the program counter and the used part of the stack."""
        counter, top, _ = (pointer.value or 0 for pointer in self._pointers)
        start = ctypes.addressof(ctypes.c_char.in_dll(self._lib, "stack"))
        stack = ctypes.string_at(top, start + self._lib.getStackSize() - top)
        return (counter - self._memory()).to_bytes(4, "big") + stack

    def name(self, number: int) -> str:
        """Return an object's name, which never changes."""
        if number not in self._names:
            item = self._frotz.get_object(number)
            self._names[number] = item.name if item is not None else ""
        return self._names[number]

    def _table_start(self) -> tuple[int, int]:
        header = ctypes.string_at(self._memory(), 64)
        return header[0], int.from_bytes(header[10:12], "big") + (62 if header[0] <= 3 else 126)

    def _raw_tree(self) -> tuple[int, int]:
        """Return start and size of the object table, for a story that Jericho does not know."""
        version, start = self._table_start()
        at = start + (7 if version <= 3 else 12)
        first_properties = ctypes.string_at(self._memory() + at, 2)
        return start, max(0, int.from_bytes(first_properties, "big") - start)

    def _memory(self) -> int:
        return int(self._zmp.value or 0)

    @contextmanager
    def remembered(self) -> Iterator[None]:
        """Remember the engine's state for the attempts inside, and leave it exactly as found."""
        state = self._frotz.get_state()
        counters = [variable.value for variable in self._counters]
        self._remember(state)
        try:
            yield
        finally:
            if self._lib.halted():
                self._revive()
            self._frotz.set_state(state)
            for variable, value in zip(self._counters, counters, strict=True):
                variable.value = value

    def _remember(self, state: tuple[Any, ...]) -> None:
        ram, stack, *_, (_, interval, counter), _ = state
        self._state = state
        saved = self._saved
        # Addresses in arrays that the state keeps alive.
        saved.saved_memory, saved.saved_stack = ram.ctypes.data, stack.ctypes.data
        saved.memory_size, saved.stack_size = ram.nbytes, stack.nbytes
        saved.random_a = _RANDOM_NUMBER
        saved.random_interval, saved.random_counter = interval, counter
        saved.saved_opcode, saved.saved_frame_count = self._opcode.value, self._frames.value
        saved.score, saved.moves = self._lib.get_score(), self._lib.get_moves()
        saved.saved_pc, saved.saved_sp, saved.saved_fp = (x.value for x in self._pointers)
        self.world = self.digest()
        self._identity = b""
        self.restore()

    def roll(self, number: int) -> None:
        """Start the attempts from the remembered state with another random number."""
        self._saved.random_a = number
        self.restore()

    def _revive(self) -> None:
        """Start a halted interpreter again; its memory moves, and the registers with it."""
        reset_output(self._frotz)
        self._frotz.reset()
        self._frotz.set_state(self._state)
        saved = self._saved
        saved.saved_pc, saved.saved_sp, saved.saved_fp = (x.value for x in self._pointers)
        self.restore()

    def restore(self) -> None:
        """Return to the remembered state."""
        saved = self._saved
        if self._native is not None:
            self._native.zloop_restore(saved)
            return
        lib = self._lib
        lib.setRAM(saved.saved_memory)
        lib.setStack(saved.saved_stack)
        lib.setRng(saved.random_a, saved.random_interval, saved.random_counter)
        registers = (saved.saved_pc, saved.saved_sp, saved.saved_fp)
        for pointer, value in zip(self._pointers, registers, strict=True):
            pointer.value = value
        self._opcode.value = saved.saved_opcode
        self._frames.value = saved.saved_frame_count

    def run(self, command: str) -> bytes:
        """Give ``command`` in the remembered state and return the game's reply.

        The engine stays in the state after the command until ``restore``, which the caller owes.
        """
        line = command.encode("ascii", "ignore") + b"\n"
        if self._native is not None:
            return bytes(self._native.zloop_step(self._saved, line))
        return bytes(self._lib.step(line))

    def ask(self, command: str) -> tuple[bytes, bool]:
        """Return the reply to ``command`` and whether it took no turn; the state is restored."""
        line = command.encode("ascii", "ignore") + b"\n"
        native = self._native
        reply = bytes(native.zloop_ask(self._saved, line) if native else self._lib.step(line))
        refused = self._lib.get_moves() == self._saved.moves
        self._take_back()
        return reply, refused

    def attempt(self, commands: Sequence[str]) -> list[Outcome]:
        """Try every command from the remembered state and restore it."""
        self._identity = self._identity or self.identity()
        if self._native is None:
            return [self._attempt(command) for command in commands]
        outcomes: list[Outcome] = []
        while len(outcomes) < len(commands):
            rest = commands[len(outcomes) :]
            codes = (ctypes.c_ubyte * len(rest))()
            replies, traces = (ctypes.c_uint64 * len(rest))(), (ctypes.c_uint64 * len(rest))()
            worlds = (ctypes.c_uint64 * (2 * len(rest)))()
            lines = "".join([f"{command}\n\0" for command in rest]).encode("ascii", "replace")
            results = codes, replies, worlds, traces
            done = self._native.zloop_try(self._saved, lines, len(rest), *results)
            effects: list[bytes | None] = [None] * done
            flags = bytes(codes[:done])
            for index in (index for index, code in enumerate(flags) if code == _CHANGED):
                world = bytes(memoryview(worlds)[2 * index : 2 * index + 2])
                effects[index] = world if world != self._identity else None
            refused = [code == _REFUSED for code in flags]
            columns = effects, refused, replies[:done], traces[:done]
            outcomes += map(Outcome._make, zip(*columns, strict=True))
            if done < len(rest):
                outcomes.append(Outcome(None, False, None))
                self._revive()
        return outcomes

    def _attempt(self, command: str) -> Outcome:
        lib = self._lib
        reply = self.run(command)
        effect, refused, trace = None, False, 0
        if not lib.halted():
            changed = (
                lib.get_score() != self._saved.score
                or lib.world_changed()
                or lib.game_over() > 0
                or lib.victory() > 0
            )
            refused = not changed and lib.get_moves() == self._saved.moves
            if changed and _TAKEN not in reply:
                identity = self.identity()
                effect = identity if identity != self._identity else None
            if self._watched:
                trace = int.from_bytes(self.memory(), "big") & int.from_bytes(self._watched, "big")
        self._take_back()
        return Outcome(effect, refused, reply, trace)

    def _take_back(self) -> None:
        if self._lib.halted():
            self._revive()
        else:
            self.restore()

    def identity(self) -> bytes:
        """Return a hash of the present world, score and ending, for this probe alone."""
        lib = self._lib
        if self._native is not None:
            words = (ctypes.c_uint64 * 2)()
            self._native.zloop_identity(self._saved, words)
            return bytes(words)
        over = lib.game_over() > 0 or lib.victory() > 0
        score = int(lib.get_score())
        return self.digest() + score.to_bytes(4, "little", signed=True) + bytes((over,))

    def digest(self) -> bytes:
        """Return a hash of the world: the clean object tree and Jericho's special memory."""
        self._read_world()
        return hashlib.blake2b(self._tree, digest_size=16).digest()

    def _read_world(self) -> None:
        tree = ctypes.addressof(self._tree)
        if self._native is not None:
            self._native.zloop_world(self._saved)
        elif not self._known:
            ctypes.memmove(tree, self._memory() + self._raw[0], self._raw[1])
        else:
            self._copy_objects()
            self._lib.clean_world_objs(self._tree)
            self._lib.get_special_ram(tree + self._tree_size)

    def _copy_objects(self) -> None:
        """Fill the world's buffer as ``zloop_world`` does: no names, no properties."""
        import numpy

        version, start = self._table_start()
        link = "u1" if version <= 3 else ">u2"
        entry = numpy.dtype([("flags", "u1", 4 if version <= 3 else 6), ("links", link, 3)])
        size = entry.itemsize + 2
        table = ctypes.string_at(self._memory() + start, self._known * size)
        entries = numpy.ndarray(self._known, entry, table, strides=size)
        ctypes.memset(self._tree, 0, len(self._tree))
        objects = numpy.frombuffer(memoryview(self._tree), self._object_type, self._known + 1)[1:]
        objects["num"] = numpy.arange(1, self._known + 1)
        objects["_attr"] = entries["flags"][:, :4]
        for column, name in enumerate(("parent", "sibling", "child")):
            objects[name] = entries["links"][:, column]


class LoopState(ctypes.Structure):
    """The C side's ``engine``: addresses in the interpreter, then the remembered state."""

    _fields_ = (
        *((name, ctypes.c_void_p) for name in (*_VARIABLES, *_CHANGES, "world", *_FUNCTIONS)),
        ("saved_memory", ctypes.c_void_p),
        ("saved_stack", ctypes.c_void_p),
        ("memory_size", ctypes.c_size_t),
        ("stack_size", ctypes.c_size_t),
        ("saved_pc", ctypes.c_void_p),
        ("saved_sp", ctypes.c_void_p),
        ("saved_fp", ctypes.c_void_p),
        ("random_a", ctypes.c_long),
        ("random_interval", ctypes.c_int),
        ("random_counter", ctypes.c_int),
        ("score", ctypes.c_int),
        ("moves", ctypes.c_int),
        ("decoded", ctypes.c_void_p),
        ("world_buffer", ctypes.c_void_p),
        ("objects_size", ctypes.c_size_t),
        ("world_size", ctypes.c_size_t),
        ("object_count", ctypes.c_size_t),
        ("raw_start", ctypes.c_size_t),
        ("raw_size", ctypes.c_size_t),
        ("watched", ctypes.c_char_p),
        ("saved_frame_count", ctypes.c_ushort),
        ("saved_opcode", ctypes.c_ubyte),
    )


def _bind_loop(library: ctypes.CDLL, frotz_library: Any) -> LoopState:
    """Return the loop's view of one loaded interpreter."""
    state = LoopState()
    state.decoded = library.zloop_open()
    if not state.decoded:
        raise MemoryError("the Z-machine loop found no memory")
    weakref.finalize(state, library.zloop_close, state.decoded)
    for name in (*_VARIABLES, *_CHANGES, "world"):
        setattr(state, name, ctypes.addressof(ctypes.c_char.in_dll(frotz_library, name)))
    for name in _FUNCTIONS:
        function = ctypes.cast(getattr(frotz_library, name), ctypes.c_void_p)
        setattr(state, name, function.value)
    return state


@locked_cache(1)
def load_loop() -> ctypes.CDLL | None:
    """Return the compiled loop, building it when needed; None without a working compiler."""
    source = b"".join(path.read_bytes() for path in (_SOURCE, *map(_SOURCE.with_name, _HEADERS)))
    machine = f"{platform.system()} {platform.machine()}".encode()
    name = hashlib.blake2b(source + machine, digest_size=8).hexdigest()
    path = cache_dir() / "jericho" / f"zloop-{name}.so"
    try:
        if not path.exists():
            _compile(path)
        library = ctypes.CDLL(str(path))
    except (OSError, subprocess.SubprocessError) as error:
        _LOG.info("the faster Z-machine loop is not used: %s", error)
        return None
    state, words = ctypes.POINTER(LoopState), ctypes.POINTER(ctypes.c_uint64)
    codes = ctypes.POINTER(ctypes.c_ubyte)
    for name, result, *arguments in (
        ("open", ctypes.c_void_p),
        ("close", None, ctypes.c_void_p),
        ("step", ctypes.c_char_p, state, ctypes.c_char_p),
        ("ask", ctypes.c_char_p, state, ctypes.c_char_p),
        ("try", ctypes.c_int, state, ctypes.c_char_p, ctypes.c_int, codes, words, words, words),
        ("identity", None, state, words),
        ("world", None, state),
        ("restore", None, state),
    ):
        function = getattr(library, f"zloop_{name}")
        function.restype, function.argtypes = result, arguments
    return library


def _compile(path: Path) -> None:
    installed = filter(None, map(shutil.which, _COMPILERS))
    compiler = os.environ.get("CC") or next(installed, None)
    if not compiler:
        raise OSError(f"no C compiler ({', '.join(_COMPILERS)}) is on PATH")
    with tempfile.TemporaryDirectory() as folder:
        built = Path(folder) / path.name
        subprocess.run(
            [*compiler.split(), *_FLAGS, "-o", str(built), str(_SOURCE)],
            check=True,
            capture_output=True,
            timeout=_COMPILE_SECONDS,
        )
        write_atomic(path, built.read_bytes())  # two processes may build at once
