"""Gives the copy of a `functools.cache` the results that the original holds.

Computing them again could give others: the function may have read a file, drawn a number, or used an earlier setting.
A cache has no interface for its entries. So its keys are read through the garbage collector, and asked for again. The
copy gets them by the same calls, while it wraps a function that only returns the known results.
"""

import gc
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache, partial, update_wrapper
from typing import Any

Entry = tuple[tuple[Any, ...], dict[str, Any], Any]
"""The arguments, the keywords and the result of a call."""


def read_entries(cached: Any) -> list[Entry]:
    """Each call is a hit, so the function does not run."""
    is_typed = cached.cache_parameters()["typed"]
    calls = [_read_key(key, is_typed) for key in _list_keys(cached)]
    return [(arguments, keywords, cached(*arguments, **keywords)) for arguments, keywords in calls]


def make_fillable(function: Callable[..., Any], parameters: Mapping[str, Any]) -> object:
    """Stored searches name this and `fill_caches`, so they must stay."""
    forward = partial(function)
    cached: Any = update_wrapper(lru_cache(**parameters)(forward), function, updated=())
    cached.zlb_forward = forward
    return cached


def fill_caches(caches: Sequence[Any]) -> None:
    """This comes last in a copy, as a key's `__hash__` may need globals. Each cache has its `zlb_entries` by then."""
    for cached in caches:
        forward = vars(cached).pop("zlb_forward")
        function = forward.func
        for arguments, keywords, result in vars(cached).pop("zlb_entries"):
            forward.__setstate__((_return_first, (result,), None, None))
            cached(*arguments, **keywords)
        forward.__setstate__((function, (), None, None))


def _return_first(result: object, /, *arguments: object, **keywords: object) -> object:
    return result


def _list_keys(cached: Any) -> list[Any]:
    """A bounded cache also refers to its results, which may be dicts. Its own table follows them."""
    tables = [one for one in gc.get_referents(cached) if type(one) is dict and one is not vars(cached)]
    return list(tables[-1])


def _find_keywords_mark() -> object:
    probe = lru_cache(None)(_return_first)
    probe(None, name=None)
    return _list_keys(probe)[0][1]


_KEYWORDS_MARK = _find_keywords_mark()


def _read_key(key: Any, is_typed: bool) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """A key is a lone `int` or `str`. Or it has the arguments, a mark with names and values, and the types of all."""
    if type(key) is not tuple:
        return (key,), {}
    count = next((at for at, part in enumerate(key) if part is _KEYWORDS_MARK), None)
    if count is None:
        return key[: len(key) // 2] if is_typed else key, {}
    pairs = key[count + 1 :]
    if is_typed:
        pairs = pairs[: (len(pairs) - count) // 3 * 2]
    return key[:count], dict(zip(pairs[::2], pairs[1::2], strict=True))
