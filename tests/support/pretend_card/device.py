"""Makes torch believe in one CUDA card, and enforces CUDA's rules about devices.

All numbers are computed on the CPU. Each storage carries a tag that says where it pretends to be,
and tensors report that device. Refused are: operations on both devices (except copies, numbers and
indices from the host), ``numpy()`` on the card, host tensors in NCCL's collectives, and generators
of the other device. Memory, streams, kernels and CUDA's own autocast lists are not modelled.
"""

import contextlib
import functools
import threading
from types import SimpleNamespace

import torch
import torch.distributed
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

CARD, HOST = "card", "host"
UNKNOWN = "unknown"
"""Of a tensor that C++ made from options that Python cannot see; it may meet either device."""

record = SimpleNamespace(faults=[], operations=0, transfers=0, collectives=0, uses_nccl=False)
"""``faults`` has every refusal, also those that the code under test swallows. ``transfers``
counts what the host reads from the card: tensors, lists and single numbers."""

properties = SimpleNamespace(total_memory=80 << 30, uuid="GPU-0", name="pretend", major=9, minor=0)

_aten = torch.ops.aten
_COPIES = (_aten.copy_, _aten._foreach_copy_, _aten.set_)
_INDEXING = (_aten.index, _aten.index_put, _aten.index_put_, _aten._index_put_impl_)
_TAKE_NO_HOST_NUMBERS = (_aten.cat, _aten.stack, _aten._fused_adam_, _aten._fused_adamw_)
_ORDINARY = (Tensor, torch.nn.Parameter)

_true_device, _true_to, _true_numpy = Tensor.device.__get__, Tensor.to, Tensor.numpy
_true_deepcopy, _true_tolist = Tensor.__deepcopy__, Tensor.tolist
_card_generators = set()


def install():
    """Give this process its card. It cannot be taken away again."""
    # These keep lists of torch's functions, and must see the real ones.
    import torch._dynamo
    import torch.distributed.fsdp
    import torch.utils._device

    torch.utils._device._device_constructors()
    _patch_constructors()
    _patch_tensors()
    _patch_cuda()
    _patch_autocast()
    _patch_nccl()
    _enforce_in_every_thread()


def place_of(tensor):
    """Return ``CARD``, ``HOST`` or ``UNKNOWN``."""
    return getattr(_storage_of(tensor), "pretends", HOST)


def _storage_of(tensor):
    """Return the storage, also of a DTensor's shard; None for meta and sparse tensors."""
    with torch._C.DisableTorchFunction():
        while type(tensor) not in _ORDINARY:
            inner = getattr(tensor, "_local_tensor", None)
            inner = getattr(tensor, "elem", None) if inner is None else inner
            if inner is None:
                break
            tensor = inner
        is_dense = _true_device(tensor).type == "cpu" and tensor.layout == torch.strided
        return tensor.untyped_storage() if is_dense else None


def _tag(tensor, place):
    if (storage := _storage_of(tensor)) is not None:
        storage.pretends = place
    return tensor


def _tensors_in(*values):
    return [leaf for leaf in tree_leaves(values) if isinstance(leaf, Tensor)]


def _refuse(fault, error=RuntimeError):
    record.faults.append(fault)
    raise error(f"pretended card: {fault}")


def _names_card(device):
    return isinstance(device, int) or (device is not None and torch.device(device).type == "cuda")


def _check_generator(operation, generator, place):
    if generator is not None and place != UNKNOWN:
        own = CARD if generator._cdata in _card_generators else HOST
        if own != place:
            _refuse(f"{operation} on the {place} got a generator of the {own}")


class _CudaRules(TorchDispatchMode):
    """Checks the arguments of every operation, and tags its results."""

    def __torch_dispatch__(self, operation, types, args=(), kwargs=None):
        kwargs = kwargs or {}
        if torch._C._get_dispatch_mode(torch._C._TorchDispatchModeKey.FAKE) is not None:
            return operation(*args, **kwargs)  # DTensor infers shapes
        if not all(kind in _ORDINARY for kind in types):
            return NotImplemented  # DTensor calls again with its shards
        if operation.overloadpacket in _COPIES:
            if operation.overloadpacket is _aten.copy_ and place_of(args[0]) == UNKNOWN:
                _tag(args[0], place_of(args[1]))
            return operation(*args, **kwargs)
        place = self._check(operation, args, kwargs)
        if operation is _aten.addmm.dtype_out:  # 16-bit factors of a float32 sum: CUDA alone has it
            operation, args = _aten.addmm.out, [tensor.float() for tensor in args[:3]]
        result = operation(*args, **kwargs)
        if operation.overloadpacket is _aten.lift_fresh:
            return _tag(result, UNKNOWN)
        for tensor in _tensors_in(result):
            if getattr(_storage_of(tensor), "pretends", UNKNOWN) == UNKNOWN:
                _tag(tensor, place)
        return result

    def _check(self, operation, args, kwargs):
        """Return where the operation runs."""
        if operation.overloadpacket in _INDEXING:
            target, indices, *rest = args
            if place_of(target) == HOST and CARD in map(place_of, _tensors_in(indices)):
                _refuse(f"{operation}: a tensor of the host has indices on the card")
            args = (target, rest)
        inputs = [(tensor, place_of(tensor)) for tensor in _tensors_in(args, kwargs)]
        places = {place for _, place in inputs}
        if record.uses_nccl and inputs and "c10d" in operation.namespace:
            record.collectives += 1
            if HOST in places:
                _refuse(f"{operation}: NCCL got a tensor of the host")
        if CARD in places:
            record.operations += 1
            record.transfers += operation is _aten._local_scalar_dense.default
            is_strict = operation.overloadpacket in _TAKE_NO_HOST_NUMBERS
            for position, (tensor, place) in enumerate(inputs):
                is_written = position == 0 and operation._schema.is_mutable
                if place == HOST and (tensor.ndim or is_written or is_strict):
                    _refuse(f"{operation} got tensors of two devices")
        place = next((place for place in (CARD, HOST) if place in places), UNKNOWN)
        _check_generator(operation, kwargs.get("generator"), place)
        return place


def _enforce_in_every_thread():
    """A dispatch mode belongs to one thread, so each new thread gets its own."""
    run_thread = threading.Thread._bootstrap_inner

    def run_with_rules(thread):
        torch._C._push_on_torch_dispatch_stack(_CudaRules())
        try:
            run_thread(thread)
        finally:
            torch._C._pop_torch_dispatch_stack(None)

    threading.Thread._bootstrap_inner = run_with_rules
    torch._C._push_on_torch_dispatch_stack(_CudaRules())


class _Transfer(torch.autograd.Function):
    """A copy to the other device, whose gradient travels back."""

    @staticmethod
    def forward(context, tensor, place):
        context.origin = place_of(tensor)
        return _tag(tensor.clone(), place)

    @staticmethod
    def backward(context, gradient):
        return _tag(gradient.clone(), context.origin), None


def _transfer(tensor, place):
    if _storage_of(tensor) is None or place_of(tensor) == place:
        return tensor
    record.transfers += place == HOST and place_of(tensor) == CARD
    if tensor.requires_grad and torch.is_grad_enabled():
        return _Transfer.apply(tensor, place)
    return _tag(tensor.clone(), place)


def _patch_tensors():
    def to(tensor, *args, copy=False, **kwargs):
        if args and isinstance(args[0], Tensor):
            args = (args[0].device, args[0].dtype, *args[1:])
        args = ["cuda" if type(argument) is int else argument for argument in args]
        device, dtype, _, memory_format = torch._C._nn._parse_to(*args, **kwargs)
        if device is not None and device.type == "meta":
            return _true_to(tensor, device, dtype)
        cast = _true_to(tensor, dtype=dtype, copy=copy, memory_format=memory_format)
        return cast if device is None else _transfer(cast, CARD if _names_card(device) else HOST)

    def numpy(tensor, *, force=False):
        if tensor.is_cuda and not force:
            _refuse("numpy() of a tensor on the card", TypeError)
        record.transfers += tensor.is_cuda
        return _true_numpy(tensor, force=force)

    def tolist(tensor):
        record.transfers += tensor.is_cuda
        return _true_tolist(tensor)

    card = torch.device("cuda", 0)
    Tensor.is_cuda = property(lambda tensor: place_of(tensor) == CARD)
    Tensor.device = property(lambda tensor: card if tensor.is_cuda else _true_device(tensor))
    Tensor.is_cpu = property(lambda tensor: tensor.device.type == "cpu")
    Tensor.to = Tensor.type_as = to
    Tensor.numpy, Tensor.tolist = numpy, tolist
    Tensor.cuda = lambda tensor, *_, **__: _transfer(tensor, CARD)
    Tensor.cpu = lambda tensor, *_, **__: _transfer(tensor, HOST)
    Tensor.pin_memory = lambda tensor, *_, **__: tensor
    Tensor.record_stream = lambda tensor, stream: None
    Tensor.__deepcopy__ = lambda tensor, memo: _tag(_true_deepcopy(tensor, memo), place_of(tensor))


def _patch_constructors():
    def patch(owner, name, follows_first=False):
        construct = getattr(owner, name)

        @functools.wraps(construct)
        def construct_tagged(*args, pin_memory=False, **kwargs):
            first, place = args[0] if args else None, HOST
            if _names_card(kwargs.get("device")):
                kwargs["device"], place = "cpu", CARD
            elif kwargs.get("device") is None and follows_first and isinstance(first, Tensor):
                place = CARD if first.is_cuda else HOST
            _check_generator(name, kwargs.get("generator"), place)
            made = construct(*args, **kwargs)
            if made is first:
                return _transfer(made, place)
            may_share_memory = place == CARD and name in ("as_tensor", "asarray")
            return _tag(made.clone() if may_share_memory else made, place)

        setattr(owner, name, construct_tagged)

    filled, drawn = ("empty", "zeros", "ones", "full"), ("rand", "randn", "randint")
    for name in (*filled, *drawn):
        patch(torch, name)
        patch(torch, f"{name}_like", follows_first=True)
    for name in (*filled, "tensor"):
        patch(Tensor, f"new_{name}", follows_first=True)
    for name in ("tensor", "as_tensor", "asarray"):
        patch(torch, name, follows_first=True)
    for name in ("arange", "linspace", "eye", "randperm", "scalar_tensor", "empty_strided"):
        patch(torch, name)
    for name in ("from_numpy", "frombuffer"):
        patch(torch, name)

    class Generator(torch.Generator):
        def __new__(cls, device="cpu"):
            return super().__new__(cls)

        def __init__(self, device="cpu"):
            _card_generators.discard(self._cdata)  # the address may have been another's
            if _names_card(device):
                _card_generators.add(self._cdata)

    torch.Generator = Generator


class _Done(contextlib.nullcontext):
    """A stream, an event or a device guard: there is never anything to wait for."""

    stream_id = device_index = device_type = 0

    def __init__(self, *_, **__):
        super().__init__(self)

    def is_capturing(self):
        return False

    def __getattr__(self, name):
        return lambda *_, **__: self


def _patch_cuda():
    import trl.kernels.chunked_logprob
    import trl.trainer.utils

    # Triton's kernels need a real card.
    trl.kernels.chunked_logprob._TRITON_AVAILABLE = False
    trl.trainer.utils.is_triton_available = lambda: False
    answers = {
        "is_available": True,
        "is_initialized": True,
        "is_current_stream_capturing": False,
        "device_count": 1,
        "current_device": 0,
        "memory_allocated": 0,
        "max_memory_allocated": 0,
        "get_device_properties": properties,
        "get_device_name": properties.name,
        "get_rng_state": torch.get_rng_state(),
        "mem_get_info": (properties.total_memory, properties.total_memory),
    }
    answers |= dict.fromkeys(("current_stream", "stream", "device"), _Done())
    answers |= dict.fromkeys(("init", "_lazy_init", "set_device", "synchronize", "empty_cache"))
    answers |= dict.fromkeys(("manual_seed", "manual_seed_all", "set_rng_state"))
    for name, answer in answers.items():
        setattr(torch.cuda, name, lambda *_, answer=answer, **__: answer)
    torch.cuda.get_device_capability = lambda *_: (properties.major, properties.minor)
    torch.cuda.is_bf16_supported = lambda including_emulation=True: (
        including_emulation or properties.major >= 8
    )
    torch.cuda.Stream = torch.cuda.Event = _Done
    torch.version.cuda = "13.0"
    for name in ("is_available", "device_count", "current_stream"):
        setattr(torch.accelerator, name, getattr(torch.cuda, name))
    torch.accelerator.current_device_index = torch.cuda.current_device
    torch.accelerator.current_accelerator = lambda check_available=False: torch.device("cuda")


def _patch_autocast():
    """Let autocast for the card act on the CPU, where the numbers are."""

    def real(device_type):
        return "cpu" if device_type == "cuda" else device_type

    is_enabled, get_dtype = torch.is_autocast_enabled, torch.get_autocast_dtype
    initialize = torch.autocast.__init__
    torch.is_autocast_enabled = lambda device_type="cuda": is_enabled(real(device_type))
    torch.get_autocast_dtype = lambda device_type: get_dtype(real(device_type))
    torch.autocast.__init__ = lambda self, device_type, *args, **kwargs: initialize(
        self, real(device_type), *args, **kwargs
    )


def _patch_nccl():
    """Let gloo do NCCL's work, under NCCL's rule."""
    initialize = torch.distributed.init_process_group

    def init_process_group(backend=None, **options):
        record.uses_nccl = backend in ("nccl", "fake")
        initialize("gloo" if backend == "nccl" else backend, **options)

    torch.distributed.init_process_group = init_process_group
    torch.distributed.is_nccl_available = lambda: True
    torch.distributed.device_mesh.get_backend = lambda *_: "nccl"
    # What torch would choose by itself, for pickled objects and for a mesh that nobody names.
    torch.distributed.distributed_c10d._get_object_coll_device = lambda group=None: (
        "cuda" if record.uses_nccl else "cpu"
    )
    torch._C._get_accelerator = lambda *_: torch.device("cuda")
