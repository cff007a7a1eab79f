"""Notes what code a program is running. That is cheap, and `used_packages.py` can search it later, in any thread."""

import inspect
import sys
from collections.abc import Iterator
from types import CodeType, FunctionType, ModuleType

from zlb.calls.exchange.installed import is_installed

_NOTEBOOK_VARIABLES = frozenset({"exit", "quit", "open", "get_ipython"})


class RunningCode:
    """The program at this moment. It keeps none of its variables alive."""

    def __init__(self) -> None:
        self.loaded = list(sys.modules)
        self.used = list(_list_running_imports())
        """The names of modules, and code that may import more."""


def _list_running_imports() -> Iterator[str | CodeType]:
    """Yield the modules and code of our callers. In a notebook, only variables remain of the earlier cells."""
    namespaces = [vars(sys.modules["__main__"])]
    frame = inspect.currentframe()
    while frame := frame and frame.f_back:
        module, file = frame.f_globals.get("__name__", ""), frame.f_code.co_filename
        if module.partition(".")[0] != "zlb" and not is_installed(file) and not file.startswith("<frozen"):
            yield from (module, frame.f_code)
            namespaces.append(frame.f_globals)
    for namespace in namespaces:
        for name, value in list(namespace.items()):
            if not name.startswith("__") and name not in _NOTEBOOK_VARIABLES:
                yield from _list_value_imports(value, namespace.get("__name__"))


def _list_value_imports(value: object, home: str | None) -> Iterator[str | CodeType]:
    if isinstance(value, ModuleType):
        yield value.__name__
        return
    value = inspect.getattr_static(value, "__wrapped__", value)
    definition = value if isinstance(value, type | FunctionType) else type(value)
    yield str(definition.__module__)
    if definition.__module__ == home:
        for member in (definition, *vars(definition).values()):
            if isinstance(member, FunctionType):
                yield member.__code__
