"""Carries settings that change numeric results, such as the decimal precision, from the submitter to workers.

Only values that differ from a library's defaults are sent, so a worker imports no library just to configure it. To
support another library, add it to `_LIBRARIES`. Values must be of built-in types, as a worker may lack the library.
"""

import pickle
import sys
from collections.abc import Callable
from functools import cache
from importlib import import_module
from itertools import compress
from operator import attrgetter
from types import ModuleType, SimpleNamespace
from typing import Any, NamedTuple

from zlb.calls.program.common.pandas_options import find_options, write_options

Values = dict[str, Any]


class _LibrarySettings(NamedTuple):
    """Each function takes the library's module. `write` gets a subset of the keys that `read` returns."""

    read: Callable[[Any], Values]
    write: Callable[[Any, Values], object]
    defaults: Callable[[Any], Values]
    is_default: Callable[[Any], bool] | None = None
    """A shortcut for comparing `read` with `defaults`, which happens at every `submit`."""


def _attributes(find_owner: Callable[[Any], object], **defaults: object) -> _LibrarySettings:
    """Describe settings that are attributes of one object. Some versions of a library may lack some."""

    def read(module: Any) -> Values:
        owner = find_owner(module)
        return {name: getattr(owner, name, default) for name, default in defaults.items()}

    def write(module: Any, values: Values) -> None:
        for name, value in values.items():
            setattr(find_owner(module), name, value)

    get_all = attrgetter(*defaults)
    usual = get_all(SimpleNamespace(**defaults))

    def is_default(module: Any) -> bool:
        try:
            return bool(get_all(find_owner(module)) == usual)
        except AttributeError:
            return False

    return _LibrarySettings(read, write, lambda _: defaults, is_default)


def _read_traps(decimal: Any) -> Values:
    return {signal.__name__: is_set for signal, is_set in decimal.getcontext().traps.copy().items()}


@cache
def _make_default_context(decimal: Any) -> Any:
    return decimal.Context(
        capitals=1, traps=[getattr(decimal, name) for name, is_set in _TRAPS.items() if is_set], **_DECIMAL
    )


def _has_default_python_settings() -> bool:
    """A shortcut for the first three of `_LIBRARIES`, which nearly every program has imported."""
    if sys.get_int_max_str_digits() != sys.int_info.default_max_str_digits:
        return False
    if "decimal" not in sys.modules:
        return True
    try:
        context, default = sys.modules["decimal"].getcontext(), _make_default_context(sys.modules["decimal"])
    except AttributeError:  # still being imported, or blocked
        return False
    return bool(_get_decimal(context) == _get_decimal(default) and context.traps == default.traps)


def _write_traps(decimal: Any, values: Values) -> None:
    for name, is_set in values.items():
        decimal.getcontext().traps[getattr(decimal, name)] = is_set


def _write_numpy(numpy: Any, values: Values) -> None:
    # The handler of `seterrcall` stays in the submitter.
    numpy.seterr(**{error: "warn" if mode in ("call", "log") else mode for error, mode in values.items()})


def _read_printing(numpy: Any) -> Values:
    """A formatter stays in the submitter."""
    options = numpy.get_printoptions()
    return {name: value for name, value in options.items() if type(value) in (bool, int, float, str)}


def _write_jax(jax: Any, values: Values) -> None:
    for name, value in values.items():
        jax.config.update(name, value)


_PRINTING = {"edgeitems": 3, "threshold": 1000, "floatmode": "maxprec", "precision": 8, "suppress": False}
_PRINTING |= {"linewidth": 75, "nanstr": "nan", "infstr": "inf", "sign": "-", "legacy": False}
_DECIMAL = {"prec": 28, "rounding": "ROUND_HALF_EVEN", "Emin": -999_999, "Emax": 999_999, "clamp": 0}
_get_decimal = attrgetter("capitals", *_DECIMAL)
_TRAPS = dict.fromkeys(("Clamped", "FloatOperation", "Inexact", "Rounded", "Subnormal", "Underflow"), False)
_TRAPS |= dict.fromkeys(("DivisionByZero", "InvalidOperation", "Overflow"), True)

_LIBRARIES: dict[tuple[str, str], _LibrarySettings] = {
    ("sys", "digits"): _LibrarySettings(
        lambda _: {"maxdigits": sys.get_int_max_str_digits()},
        lambda _, values: sys.set_int_max_str_digits(**values),
        lambda _: {"maxdigits": sys.int_info.default_max_str_digits},
    ),
    ("decimal", "context"): _attributes(lambda decimal: decimal.getcontext(), capitals=1, **_DECIMAL),
    ("decimal", "traps"): _LibrarySettings(_read_traps, _write_traps, lambda _: _TRAPS),
    ("numpy", "errors"): _LibrarySettings(
        lambda numpy: numpy.geterr(),
        _write_numpy,
        lambda _: {"divide": "warn", "over": "warn", "under": "ignore", "invalid": "warn"},
    ),
    ("numpy", "printing"): _LibrarySettings(
        _read_printing,
        lambda numpy, values: numpy.set_printoptions(**values),
        lambda _: _PRINTING,
        lambda numpy: _PRINTING.items() <= numpy.get_printoptions().items(),
    ),
    ("pandas", "options"): _LibrarySettings(
        lambda pandas: find_options(pandas).read(),
        write_options,
        lambda pandas: find_options(pandas).defaults,
        lambda pandas: find_options(pandas).has_defaults(),
    ),
    ("mpmath", "mp"): _attributes(lambda mpmath: mpmath.mp, prec=53, rounding="n", trap_complex=False),
    ("mpmath", "iv"): _attributes(lambda mpmath: mpmath.iv, prec=53),
    ("gmpy2", "context"): _attributes(
        lambda gmpy2: gmpy2.get_context(), precision=53, round=0, allow_complex=False, rational_division=False
    ),
    ("sklearn", "config"): _LibrarySettings(
        lambda sklearn: sklearn.get_config(),
        lambda sklearn, values: sklearn.set_config(**values),
        lambda sklearn: getattr(sklearn._config, "_global_config", {}),
    ),
    ("torch", "dtype"): _LibrarySettings(
        lambda torch: {"dtype": str(torch.get_default_dtype()).removeprefix("torch.")},
        lambda torch, values: torch.set_default_dtype(getattr(torch, values["dtype"])),
        lambda _: {"dtype": "float32"},
    ),
    ("jax", "config"): _attributes(
        lambda jax: jax.config, jax_enable_x64=False, jax_default_matmul_precision=None
    )._replace(write=_write_jax),
}
"""By module and a label. Both are sent to peers, so they must not change."""
_DISPLAY = ("numpy", "printing"), ("pandas", "options")
"""Most programs set these only for their own output. So a worker imports no library for them."""
LAZY_LIBRARIES = [name for name, _ in _DISPLAY]
_ALL = list(_LIBRARIES.items()), [name for name, _ in _LIBRARIES]
_THIRD_PARTY = _ALL[0][3:], _ALL[1][3:]
"""Entries of `_LIBRARIES`, and the module of each."""

_overwritten: dict[tuple[str, str], Values] = {}
"""In a worker: its own values of the settings that a submitter has changed."""
_waiting: dict[tuple[str, str], Values] = {}
"""In a worker: the settings of `_DISPLAY` whose library has not been imported yet."""


def capture_settings() -> bytes:
    """Return the calling thread's settings; empty if all have their default values."""
    changed = {}
    # This runs at every `submit`, and most of the libraries are not imported.
    entries, modules = _THIRD_PARTY if _has_default_python_settings() else _ALL
    for key, library in compress(entries, map(sys.modules.__contains__, modules)):
        if (module := sys.modules.get(key[0])) is None:
            continue
        try:
            if library.is_default and library.is_default(module):
                continue
            values, defaults = library.read(module), library.defaults(module)
        except AttributeError:  # still being imported, or an unrelated module of that name
            continue
        if values != defaults:
            changed[key] = _subtract(values, defaults)
    return pickle.dumps(changed, 5) if changed else b""


def affects_results(packed: bytes) -> bool:
    return bool(select_recorded(packed))


def select_recorded(packed: bytes) -> dict[tuple[str, str], Values]:
    """Return the captured settings that change computations: none if they only turn warnings on or off."""
    captured = pickle.loads(packed) if packed else {}
    changed = {key: values for key, values in captured.items() if key not in _DISPLAY}
    has_errors = "raise" in changed.get(("numpy", "errors"), {}).values()
    return changed if has_errors or changed.keys() - {("numpy", "errors")} else {}


def select_display(packed: bytes) -> dict[tuple[str, str], Values]:
    """Return those that change the text of a value."""
    captured = pickle.loads(packed) if packed else {}
    return {key: values for key, values in captured.items() if key in _DISPLAY}


def apply_settings(packed: bytes) -> None:
    """Adopt captured settings in the calling thread, and undo those of earlier calls."""
    wanted = pickle.loads(packed) if packed else {}
    _waiting.clear()
    for key in _LIBRARIES:
        if not (values := _overwritten.get(key, {}) | wanted.get(key, {})):
            continue
        if key in _DISPLAY and key[0] not in sys.modules:
            _waiting[key] = values
            continue
        try:
            module = import_module(key[0])
        except ImportError:  # then no call can depend on it
            continue
        _write_changes(key, module, values)


def apply_waiting(module: ModuleType) -> None:
    """Call this when one of `LAZY_LIBRARIES` has been imported."""
    for key in [key for key in _waiting if sys.modules.get(key[0]) is module]:
        _write_changes(key, module, _waiting.pop(key))


def _write_changes(key: tuple[str, str], module: ModuleType, values: Values) -> None:
    library = _LIBRARIES[key]
    current = library.read(module)
    if changes := {name: value for name, value in _subtract(values, current).items() if name in current}:
        _overwritten[key] = {name: current[name] for name in changes} | _overwritten.get(key, {})
        library.write(module, changes)


def _subtract(values: Values, others: Values) -> Values:
    return {name: value for name, value in values.items() if name not in others or value != others[name]}
