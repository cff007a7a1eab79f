"""Reports a `functools.cache` of the script that starts empty, although this worker has filled it before.

Each submitted function has its own copy of the script's globals. A cached function reads and writes those of its copy,
so sharing it with another submitted function could change that one's results.
"""

from collections.abc import Iterable
from types import CodeType
from typing import Any

from zlb.workspace.notices import notices


def report_empty_copies(new_caches: list[Any], earlier_caches: Iterable[Any]) -> None:
    if not new_caches:
        return
    filled = {_find_code(cache) for cache in earlier_caches if cache.cache_info().currsize}
    for cache in new_caches:
        code = _find_code(cache)
        if code is not None and code in filled and "<locals>" not in code.co_qualname:
            notices.add(
                f"the cache of {code.co_qualname}() starts empty for each submitted function, and for new values of "
                "its globals. To fill it once per worker, move the cached function into a module."
            )


def _find_code(cache: Any) -> CodeType | None:
    return getattr(cache.__wrapped__, "__code__", None)
