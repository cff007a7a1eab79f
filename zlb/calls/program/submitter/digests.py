"""Digests of arguments and functions that are equal in every run of an unchanged program.

A pickle only names the functions of the program's own modules, whose code may have changed. Here the program's own
functions and classes count by their code and by the globals that they can reach. Installed libraries count by name.
"""

import builtins
import os
import sys
from collections.abc import Iterable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import cached_property, partialmethod, singledispatchmethod
from hashlib import sha256
from types import CellType, CodeType, FunctionType, ModuleType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from zlb.calls.exchange.pickling import find_sentinel
from zlb.calls.packing.deferred_values import resolve_import
from zlb.calls.packing.process_state import reduce_singleton
from zlb.calls.program.common.context_values import is_context, read_context
from zlb.calls.program.common.module_variables import Variable, can_change_in_place
from zlb.calls.program.common.value_encoder import KEY_BYTES, SCALARS, ValueEncoder, join, shorten
from zlb.calls.program.submitter.own_code import (
    digest_code,
    digest_sources,
    is_own,
    list_bare_names,
    list_imports,
    list_names,
    list_texts,
)
from zlb.calls.shared import Shared
from zlb.pickled_names import DEFINITIONS
from zlb.workspace.inputs.input_files import File, FileSnapshot

ORDER_BYTES = 8
FUNCTION = "the function"
MODULE = "the module "
"""Followed by its name, the part that stands for the whole source of a module."""
TEXTS_MAX, PATH_LENGTH_MAX = 256, 1024
"""So many strings of one value are remembered as possible paths."""
_REFLECTION = frozenset(("globals", "eval", "exec"))
"""With these, or with `sys.modules`, a function may use any part of its module without naming it."""
_BUILT_IN = "a built-in"
_IMPORTERS = frozenset(("import_module", "__import__", "resolve_name"))
_GENERATED = frozenset(("_abc_impl", "_value2member_map_", "_is_protocol"))
"""Class attributes that Python fills in as the class is used."""

Cache = WeakKeyDictionary[Any, tuple[bytes, list[File], list[FunctionType | type], bool]]
"""The digests, files and code of classes and `put` handles, which would otherwise be walked again for each row."""
Move = tuple[str, str]
"""Paths in the first folder count as those in the second, where the program used to be."""


class RowDigest(NamedTuple):
    """The digest of the arguments of one call."""

    values: bytes
    order: bytes = b""
    """See `ValueEncoder.order`."""
    files: tuple[tuple[File, FileSnapshot], ...] = ()
    texts: Sequence[str] = ()
    opaque: Sequence[str] = ()
    code: Sequence[FunctionType | type] = ()
    """See `ValueWalk.skipped_code`."""
    has_code: bool = False

    @property
    def key(self) -> bytes:
        """Of the values, and of the contents of the files among them."""
        if not self.files:
            return self.values
        return combine_key(self.values, [snapshot.digest for _, snapshot in self.files])


def combine_key(values: bytes, file_digests: Sequence[bytes]) -> bytes:
    """Return the key of arguments with these `RowDigest.values`, whose files have these digests."""
    if not file_digests:
        return values
    return sha256(values + b"".join(sorted(set(file_digests)))).digest()[:KEY_BYTES]


def digest_files(files: Iterable[tuple[File, FileSnapshot]]) -> bytes:
    return b"".join(sorted({snapshot.digest for _, snapshot in files}))


def name_variable(module: str, name: str) -> str:
    return name if module == "__main__" else f"{module}.{name}"


class _NamedModule(NamedTuple):
    """A module of which code uses only the attributes that it names. Of any other, all variables count."""

    name: str


class ValueWalk(ValueEncoder):
    """An encoder of values. `parts` collects the globals that their code can reach, so that a change can be named."""

    _annotators: tuple[str, ...] = ("__annotate__", "__annotate_func__")
    """A class may have these functions, whose closures hold its line number."""

    def __init__(self, cache: Cache | None = None, move: Move | None = None) -> None:
        super().__init__()
        self.parts: dict[str, bytes] = {}
        self.opaque_parts: dict[str, str] = {}
        """The parts that hold an object which cannot be compared, with its type."""
        self.data_parts: set[str] = set()
        """The variables that hold something else than code."""
        self.files: list[tuple[File, FileSnapshot]] = []
        self.classes: dict[str, type | None] = {}
        """The program's classes by name; None if several have that name."""
        self.texts: dict[str, None] = {}
        """Strings that may be the paths of files which calls read."""
        self.modules: set[str] = set()
        """All modules that were met, including installed ones."""
        self.sources: set[str] = set()
        """The modules that have a part for their source."""
        self.late_imports: set[str] = set()
        """The program's modules that functions import. This process need not have imported them."""
        self.imports_by_name = False
        """Whether code may import modules that it does not name."""
        self.skipped_code: list[FunctionType | type] = []
        """The program's classes and functions that an `ArgumentWalk` has not followed."""
        self.has_code = False
        """Whether a `SyntaxWalk` has digested any of them."""
        self._cache = cache
        self._move = move
        self._pending: dict[str, object] = {}
        self._whole: set[str] = set()
        self._wrapped_methods: dict[str, object] = {}
        self.method_parts: set[str] = set()
        """The parts that only `add_wrapped_methods` has found. Older checkpoints lack them."""
        self._documented: list[FunctionType | type] = []
        self._reads_docs = False
        self._contexts: list[object] = []
        """The `ContextVar`s and `threading.local`s that it has met. They count only by their type."""

    @classmethod
    def digest_row(
        cls, row: Sequence[object], cache: Cache, salt: bytes = b"", move: Move | None = None
    ) -> RowDigest:
        kinds = set(map(type, row))
        if kinds <= SCALARS:
            texts: Sequence[str] = ()
            plain = row
            if str in kinds:
                texts = [text for text in row if type(text) is str and len(text) <= PATH_LENGTH_MAX]
                plain = tuple(_relocate(part, move) if type(part) is str else part for part in row)
            try:
                return RowDigest(sha256(salt + ascii(plain).encode()).digest()[:KEY_BYTES], texts=texts)
            except ValueError:  # an integer with too many digits
                pass
        walk = cls(cache, move)
        values = sha256(salt + b"#" + walk.digest_whole(row)).digest()[:KEY_BYTES]
        order = walk.order.digest()[:ORDER_BYTES]
        files = tuple(walk.files)
        return RowDigest(
            values, order, files, list(walk.texts), walk.opaque, walk.skipped_code, walk.has_code
        )

    def add(self, name: str, value: object) -> None:
        """Encode a value as the part `name`, and all that it uses."""
        self._pending[name] = value
        while self._pending:
            name, value = self._pending.popitem()
            known = len(self.opaque)
            self.parts[name] = b""  # a function may refer to itself
            self.parts[name] = shorten(self.encode(value))
            if len(self.opaque) > known:
                self.opaque_parts[name] = self.opaque[-1]
        if self._reads_docs:
            self.parts["a docstring"] = join(
                "docs", sorted(ascii(one.__doc__).encode() for one in self._documented)
            )

    def add_wrapped_methods(self) -> None:
        """Add the special methods that a decorator has turned into other objects, as `functools.cache` does.

        Stored digests were made without them. So they are parts of their own, and come from a separate walk.
        """
        walk = type(self)(None, self._move)
        walk._wrapped_methods = dict(self._wrapped_methods)
        while names := sorted(walk._wrapped_methods.keys() - walk.parts.keys()):
            walk.add(names[0], walk._wrapped_methods[names[0]])
        self.method_parts = walk.parts.keys() - self.parts.keys()
        self.parts = walk.parts | self.parts
        self.opaque_parts = walk.opaque_parts | self.opaque_parts
        self.sources |= walk.sources

    def add_context_values(self) -> None:
        """Add what the contexts hold for this thread. Stored digests lack that too, so it is a part of its own."""
        if self._contexts:
            values = [read_context(context) for context in self._contexts]
            self.parts["a context variable"] = type(self)(None, self._move).digest_whole(values)

    def digest_whole(self, value: object) -> bytes:
        self.add("", value)
        return join("parts", sorted(name.encode() + digest for name, digest in self.parts.items()))

    def has_met(self, variable: Variable) -> bool:
        """Return whether the code so far can reach a variable of a module, under any name."""
        module, owner, name = variable
        name = owner.partition(".")[0] or name
        value = getattr(sys.modules.get(module), "__dict__", {}).get(name)
        is_shared = (owner or can_change_in_place(type(value))) and id(value) in self._done
        return bool(is_shared) or name_variable(module, name) in self.parts

    def _is_own(self, module: str) -> bool:
        return is_own(module)

    def _see_text(self, text: str) -> str:
        if len(self.texts) < TEXTS_MAX and len(text) <= PATH_LENGTH_MAX:
            self.texts[text] = None
        return _relocate(text, self._move) if self._move else text

    def _encode_object(self, value: Any) -> bytes:
        kind = type(value)
        if kind is Shared:
            return self._encode_lasting(value)
        if kind is File:
            self.files.append((value, value.snapshot()))
            return join("file", [shorten(b"str:" + ascii(value.name).encode())])
        if kind is _NamedModule:
            return self._encode_all("module", value)
        if issubclass(kind, Future):
            return self.encode(value.result())
        return super()._encode_object(value)

    def _reduce(self, value: Any) -> Iterable[object]:
        reduced = reduce_singleton(value)
        return super()._reduce(value) if reduced is NotImplemented else list(reduced)

    def _take_apart(self, value: Any) -> Iterable[object]:
        if is_context(value):
            self._contexts.append(value)
        if type(value) is object and (place := find_sentinel(value)):
            return object, place[1]
        reduced = reduce_singleton(value)
        return super()._take_apart(value) if reduced is NotImplemented else list(reduced)

    def _take_file_apart(self, file: Any) -> Iterable[object]:
        """cloudpickle sends the contents of a text file that is open for reading."""
        import cloudpickle

        with suppress(Exception):
            return [cloudpickle.Pickler.dispatch_table[type(file)](file)]
        return super()._take_file_apart(file)

    def _encode_code(self, value: FunctionType | type | ModuleType | CodeType) -> bytes:
        if isinstance(value, FunctionType):
            return self._encode_function(value)
        if isinstance(value, type):
            return self._encode_lasting(value)
        if isinstance(value, ModuleType):
            self._add_whole_module(value.__name__)
            return self._encode_all("module", [value.__name__])
        return self._digest_code(value)

    def _digest_code(self, code: CodeType) -> bytes:
        return digest_code(code)

    def _encode_lasting(self, value: Any) -> bytes:
        if self._cache is None:
            return self.encode(value.load()) if type(value) is Shared else self._encode_class(value)
        if (known := self._cache.get(value)) is None:
            walk = type(self)(None, self._move)
            digest = walk.digest_whole(value)
            known = digest, [file for file, _ in walk.files], walk.skipped_code, walk.has_code
            self._cache[value] = known
        digest, files, code, has_code = known
        self.has_code |= has_code
        self.skipped_code += code
        self.files += [(file, file.snapshot()) for file in files]
        return digest

    def _encode_class(self, kind: type) -> bytes:
        name = f"{kind.__module__}.{kind.__qualname__}"
        self.modules.add(kind.__module__)
        if not is_own(kind.__module__) and kind.__module__ not in ("types", "abc"):  # made by `type()` there
            return join(name, ())
        self.classes[name] = kind if self.classes.get(name, kind) is kind else None
        self._documented.append(kind)
        for key, value in vars(kind).items():
            if not _is_behaviour(key, value) and _is_wrapped_method(value):
                self._wrapped_methods[name_variable(kind.__module__, f"{kind.__qualname__}.{key}")] = value
        return self._encode_all(name, (type(kind), kind.__bases__, self._list_behaviour(kind)))

    def _list_behaviour(self, kind: type) -> dict[str, object]:
        attributes = ((key, value) for key, value in vars(kind).items() if key not in self._annotators)
        return {key: value for key, value in attributes if _is_behaviour(key, value)}

    def _encode_function(self, function: FunctionType) -> bytes:
        code = function.__code__
        module = function.__globals__.get("__name__") or "__main__"
        if function.__module__ in DEFINITIONS:  # one of zlb's, which checkpoints know by its former place
            module = function.__module__
        self.modules.add(module)
        if is_own(module):
            self._add_globals(function, module)
            self._add_indirect_uses(function)
        elif getattr(sys.modules.get(module), function.__qualname__, None) is function:
            return join(f"{module}.{function.__qualname__}", ())
        # A library's function gets here if it was made for the program, as a decorator's wrapper is.
        cells = []
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            try:
                content = cell.cell_contents
            except ValueError:  # not assigned yet
                continue
            cells.append(self._follow_module(name, content, code, list_names(code)[1]))
        body = code if is_own(module) else (module, code.co_qualname)
        return self._encode_all(
            "function", (body, function.__defaults__, function.__kwdefaults__, cells, vars(function))
        )

    def _add_globals(self, function: FunctionType, module: str) -> None:
        code = function.__code__
        variables = function.__globals__
        names, attributes = list_names(code)
        for name in names:
            if name in variables or name in vars(builtins):
                value = variables.get(name, _BUILT_IN)
                self._add_variable(module, name, self._follow_module(name, value, code, attributes))
        if not _REFLECTION.isdisjoint(names) or ("modules" in attributes and "sys" in names):
            self._add_whole_module(module)
        elif "modules" in attributes:
            self._add_sources(module)
        for imported in list_imports(code, variables.get("__package__")):
            self._add_module(imported, code, attributes)
            if imported.rpartition(".")[2] in list_bare_names(code):
                self._add_whole_module(imported)
            if is_own(imported):
                self.late_imports.add(imported)

    def _add_indirect_uses(self, function: FunctionType) -> None:
        """Note the docstrings, files and modules that a function may use by other means than a variable."""
        code = function.__code__
        names, attributes = list_names(code)
        self._documented.append(function)
        self._reads_docs |= "__doc__" in code.co_names or "getdoc" in code.co_names
        for text in list_texts(code):
            self._see_text(text)
        if _IMPORTERS.intersection([*names, *attributes]) or ("modules" in attributes and "sys" in names):
            self.imports_by_name = True
            for text in list_texts(code):
                if text in sys.modules:
                    self._add_whole_module(text)

    def _add_variable(self, module: str, name: str, value: object) -> None:
        part = name_variable(module, name)
        if part not in self.parts and name != "__file__":  # a script may be moved, or started by another path
            self._pending[part] = value
            if not (callable(value) or type(value) is _NamedModule or value is _BUILT_IN):
                self.data_parts.add(part)

    def _follow_module(self, name: str, value: object, code: CodeType, attributes: Sequence[str]) -> object:
        """Return what to encode for a variable or attribute that `code` reads under that name."""
        value = resolve_import(value)
        if not issubclass(type(value), ModuleType):
            return value
        module = value.__name__
        self._add_module(module, code, attributes)
        if name in list_bare_names(code):
            self._add_whole_module(module)
        return _NamedModule(module)

    def _add_module(self, name: str, code: CodeType, attributes: Sequence[str]) -> None:
        """Add the source of a module that `code` holds, and the variables that it names."""
        if name == "sys" and "argv" in attributes:  # workers get ours, unlike the other state of libraries
            self._add_variable(name, "argv", sys.argv[1:])
        self._add_sources(name)
        variables = getattr(sys.modules.get(name), "__dict__", {}) if is_own(name) else {}
        for attribute in attributes:
            if attribute in variables:
                rest = [other for other in attributes if other != attribute]
                self._add_variable(
                    name, attribute, self._follow_module(attribute, variables[attribute], code, rest)
                )

    def _add_sources(self, name: str) -> None:
        self.modules.add(name)
        if name != "__main__" and name not in self.sources and is_own(name):
            digests = digest_sources(name, self._digest_code)
            self.parts |= {MODULE + key: digest for key, digest in digests.items()}
            self.sources.update(digests)

    def _add_whole_module(self, name: str) -> None:
        """Code that passes a module on, or looks names up in it, can reach all its variables."""
        self._add_sources(name)
        # A script's globals travel only by name.
        if name == "__main__" or name in self._whole or not is_own(name):
            return
        self._whole.add(name)
        names = []
        for attribute, value in list(getattr(sys.modules.get(name), "__dict__", {}).items()):
            value = resolve_import(value)
            if issubclass(type(value), ModuleType):
                self._add_whole_module(value.__name__)
            elif not attribute.startswith("__"):
                self._add_variable(name, attribute, value)
                names.append(attribute)
        if name in sys.modules:
            self.parts[f"the names in {name}"] = join(" ".join(sorted(names)), ())


class ArgumentWalk(ValueWalk):
    """The walk for `map(version=...)`: the user vouches for classes and named functions, which count by name."""

    def _encode_class(self, kind: type) -> bytes:
        if is_own(kind.__module__):
            self.skipped_code.append(kind)
        return join(f"{kind.__module__}.{kind.__qualname__}", ())

    def _add_globals(self, function: FunctionType, module: str) -> None:
        """Note a lambda or closure without the values that it holds, which are data."""
        cells = tuple(CellType() for _ in function.__code__.co_freevars)
        self.skipped_code.append(FunctionType(function.__code__, function.__globals__, closure=cells))

    def _add_whole_module(self, name: str) -> None:
        pass

    def _encode_function(self, function: FunctionType) -> bytes:
        if "<" in function.__qualname__ or not is_own(function.__globals__.get("__name__") or "__main__"):
            return super()._encode_function(function)  # the name of a lambda or closure does not identify it
        self.skipped_code.append(function)
        return join(f"{function.__module__}.{function.__qualname__}", ())


def _relocate(text: str, move: Move | None) -> str:
    if move and (text == move[0] or text.startswith(move[0] + os.sep)):
        return move[1] + text.removeprefix(move[0])
    return text


def _is_behaviour(name: str, value: object) -> bool:
    """Return whether a class attribute can affect a result. Other special ones hold line numbers, caches and ids."""
    if name.startswith("__") and name.endswith("__"):
        return isinstance(value, FunctionType | staticmethod | classmethod) or name.endswith("_fields__")
    return name not in _GENERATED


def _is_wrapped_method(value: object) -> bool:
    if issubclass(type(value), property | cached_property | partialmethod | singledispatchmethod):
        return True
    return callable(value) and "__wrapped__" in getattr(value, "__dict__", ())
