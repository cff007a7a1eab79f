"""Tells Python's own modules and functions from a program's substitutes.

The compiler is imported at the first search. By then the user's directory is on `sys.path`, perhaps with a
`numbers.py`, and the program may have assigned `hashlib.md5`. A translation is right only for the original.
"""

import os
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder
from types import BuiltinFunctionType, FunctionType

NAMES = ("base64", "binascii", "datetime", "json", "zlib")
LIBRARY = os.path.dirname(os.__file__)
FACADES = ("hashlib", "hmac")
"""Their functions come from several modules in C, depending on the build."""
_finders_lock = threading.Lock()


class _StandardFinder:
    """Finds standard modules in Python's own directories, for the thread that has made it."""

    def __init__(self) -> None:
        self._thread = threading.get_ident()

    def find_spec(self, fullname: str, path: object, target: object = None) -> ModuleSpec | None:
        if fullname not in sys.stdlib_module_names or threading.get_ident() != self._thread:
            return None
        return PathFinder.find_spec(fullname, [LIBRARY, os.path.join(LIBRARY, "lib-dynload")])


@contextmanager
def standard_imports() -> Iterator[None]:
    """Within the block, no file of the user's shadows a standard module.

    The list of finders is replaced rather than changed, as another thread may be going through it.
    """
    finder = _StandardFinder()
    with _finders_lock:
        at = next((at for at, one in enumerate(sys.meta_path) if one is PathFinder), 0)
        sys.meta_path = [*sys.meta_path[:at], finder, *sys.meta_path[at:]]
    try:
        yield
    finally:
        with _finders_lock:
            sys.meta_path = [one for one in sys.meta_path if one is not finder]


def import_standard_modules() -> None:
    with standard_imports():
        for name in NAMES:
            import_module(name)


def find_original(name: str) -> object:
    """Return a function or a class such as "math.floor"; None if it is missing or has been replaced."""
    module, _, attribute = name.rpartition(".")
    if module not in sys.modules:
        with standard_imports():
            import_module(module)
    found = vars(import_module(module)).get(attribute)
    return found if is_original(found, module, attribute) else None


def find_openssl_hash(name: str) -> object:
    """Return what a name such as "hashlib.md5" usually stands for. A program's wrapper around it calls that."""
    module, _, attribute = name.rpartition(".")
    return getattr(sys.modules.get("_hashlib"), f"openssl_{attribute}", None) if module == "hashlib" else None


def is_original(found: object, module: str, name: str) -> bool:
    """Return whether a module has itself defined a function or a class with that name.

    `functools.wraps` copies a function's name and module, but not its globals.
    """
    if type(found) is FunctionType:
        origin, file = found.__globals__.get("__name__"), found.__globals__.get("__file__")
        if module != "numpy" and not str(file).startswith(LIBRARY):
            return False
    elif type(found) is BuiltinFunctionType or isinstance(found, type):
        origin = found.__module__
    else:
        origin = type(found).__module__
    package = str(origin).partition(".")[0]
    is_behind_facade = module in FACADES and package.startswith("_") and package in sys.stdlib_module_names
    if package.lstrip("_") != module and not is_behind_facade:
        return False
    own_name = getattr(found, "__name__", "")
    return own_name == name or own_name.endswith(f"_{name}")  # such as `openssl_md5`


def is_json_changed() -> bool:
    """Many programs replace `JSONEncoder.default`. That only gets what the compiler gives up on."""
    with standard_imports():
        import json

    kind, usual = json.JSONEncoder, vars(json)["_default_encoder"]
    if not find_original("json.JSONEncoder") or not find_original("json.dumps") or type(usual) is not kind:
        return True
    if not all(is_original(vars(kind)[name], "json", name) for name in ("__init__", "encode", "iterencode")):
        return True
    defaults = {**(kind.__init__.__kwdefaults__ or {}), "cls": None}
    return vars(usual) != vars(kind()) or json.dumps.__kwdefaults__ != defaults
