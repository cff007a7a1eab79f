"""What the objects of some libraries consist of, where their pickles differ from run to run.

Those hold addresses, padding, or the history of how the value was built. To support another type, add it here.
"""

import sys
from collections.abc import Iterable
from typing import Any

from zlb.calls.program.common.snapshots import cache_by_type

_STATELESS_MODULES = frozenset(
    ("_thread", "threading", "weakref", "_weakrefset", "_contextvars", "_abc", "multiprocessing.synchronize")
)
_STATELESS_BASES = frozenset(("Executor", "Handler", "CFuncPtr", "TypeVar", "_Environ"))
_X87_MANTISSA_BITS, _X87_BYTES = 63, 10
"""A `longdouble` of x86 is padded to 12 or 16 bytes."""


@cache_by_type
def is_stateless(kind: type) -> bool:
    """Recognise locks, pools, weak caches and the like, of which each process has its own by design."""
    return kind.__module__ in _STATELESS_MODULES or any(
        base.__name__ in _STATELESS_BASES and _find_library(base) in sys.stdlib_module_names
        for base in kind.__mro__
    )


def take_library_value_apart(value: Any) -> Iterable[object] | None:
    """Return None for an object whose pickle will do."""
    kind = type(value)
    for base in kind.__mro__:
        match _find_library(base), base.__name__:
            case "numpy", "ndarray" if kind is base or kind.__name__ in ("memmap", "recarray"):
                return _take_array_apart(value)
            case "numpy", "longdouble" | "clongdouble" | "void":
                return kind, sys.modules["numpy"].asarray(value)
            case "torch", "Tensor":
                return _take_tensor_apart(value)
            case "scipy", "cKDTree":
                return kind, value.data, value.leafsize, value.boxsize, value.indices
            case "pandas", "DataFrame":
                return (
                    kind,
                    value.columns,
                    value.index,
                    [column.array for _, column in value.items()],
                    value.attrs,
                )
            case "sklearn", "_VectorizerMixin":
                return kind, {name: part for name, part in vars(value).items() if name != "_stop_words_id"}
            case "ctypes", "CDLL":
                return kind, value._name
    return None


def _find_library(kind: type) -> str:
    return str(kind.__module__).partition(".")[0]


def _take_array_apart(array: Any) -> Iterable[object]:
    numpy, dtype = sys.modules["numpy"], array.dtype
    array = numpy.asarray(array)
    if dtype.names:
        return dtype, array.shape, [array[name] for name in dtype.names]
    if dtype.hasobject:
        return dtype, array.shape, array.tolist()
    data = array.ravel().view(numpy.uint8)
    if dtype.char in "gG" and dtype.isnative and numpy.finfo(dtype).nmant == _X87_MANTISSA_BITS:
        data = data.reshape(-1, numpy.finfo(dtype).dtype.itemsize)[:, :_X87_BYTES].ravel()
    return dtype, array.shape, data.data


def _take_tensor_apart(tensor: Any) -> Iterable[object]:
    torch = sys.modules["torch"]
    about = type(tensor), str(tensor.dtype), tuple(tensor.shape), tensor.requires_grad, vars(tensor)
    if tensor.is_meta:
        return about
    plain = tensor.detach().cpu()
    if plain.layout != torch.strided:
        plain = plain.to_sparse().coalesce()
        return about, str(tensor.layout), plain.indices(), plain.values()
    plain = plain.dequantize() if plain.is_quantized else plain.resolve_conj().resolve_neg()
    flat = plain.reshape(-1).clone(memory_format=torch.contiguous_format)
    return about, flat.view(torch.uint8).numpy().data, tensor.grad if tensor.is_leaf else None
