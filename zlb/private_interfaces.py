"""All that zlb uses of Python, libraries and tools beyond their documented interfaces.

A new version of CPython or cloudpickle may drop one of these. Most would then give wrong answers instead of an error,
so `require` checks them before their first use:

    threading._register_atexit        ends calls at exit, while threads still run     `register_at_exit`
    five functions of cloudpickle     recognise and intercept code in pickles         `load_cloudpickle`
    a module spec's _initializing     signals the end of an import                    program/common/import_records.py
    the six fields of a Future        saves a condition variable for each call        future.py
    a proxy's _token and _authkey     sends the objects of a multiprocessing manager  packing/manager_proxies.py

Without these, Python itself raises an error that names them:

    _thread.RLock, futures._base      the lock and the states of a future             future.py
    sys._getframe, os._Environ        find out who reads an environment variable      program/common/reports.py
    atexit._clear                     closes a worker's files without its handlers    worker/clean_exit.py
    _winapi                           the pipes of a worker on Windows                drivers/system/workers/

These only save time or give a warning, so zlb works without them. `tests/test_private_interfaces.py` notices the loss:

    logging.root._cache               shows that no log level has changed             exchange/log_records.py
    multiprocessing's finalizers      warns that a callback is skipped                exchange/process_identity.py
    a shared value's _wrapper         warns that a call gets a copy                   packing/misleading_copies.py

Snakemake is checked when a workflow runs. All are under workflows/:

    a frame named Workflow.include    finds the files that a Snakefile reads          parse_reads.py, executor.py
    replaced methods                  supply a job's sources and environments         checked_snakemake.py, sources.py,
                                                                                      deployment.py, peer_hooks.py

These fail with the library's own error:

    joblib's AutoBatchingMixin        sizes batches                                   api/joblib_backend.py
    llvmlite's ffi.lib._lock          stops a compiler's thread at exit               kernels/functions/background.py
    Snakemake's Conda.prefix_path     keeps a job from looking for conda              workflows/peer_hooks.py

The rest could change silently, so tests use the real library. Unless named, they are in `test_private_interfaces.py`:

    opcodes and their order           find the globals and imports of code            users of `dis` under calls/
    the keys of a functools cache     copy its entries (test_kernel_copies)           kernels/copies/filled_caches.py
    pathlib and os.path use os.stat   observes outside paths                          directory/path_observer.py
    os.getenv uses os.environ[...]    observes the variables that a call reads        program/common/reports.py
    patches of runpy and importlib    observe source files (test_checkpoint_sources)  source_reports.py
    a patch of logging.basicConfig    keeps a call's own log (test_library_settings)  exchange/log_records.py
    glob and os.walk use os.scandir   observes searches (test_calls_on_far_peer)      worker/lookups.py
    the option tables of pandas       copy its options (test_library_settings)        pandas_options.py
    scikit-learn's private names      compare vectorizers and settings                library_values.py,
                                                                                      numeric_settings.py
    Ray's _worker_logs_enabled        keeps Ray's notices out of stdout               engines/connection.py
    modules on the call stack         recognise fsspec's rsync, mount and mappers,    files/callers.py
                                      pyarrow, Dask and zarr (test_links, test_mount,
                                      test_data_sets, test_patterns)
    a frame of get_fs_token_paths     shows a list of URLs (test_two_servers)         files/own_addresses.py
    fsspec's _intrans and _fs_token   share a transaction (test_two_servers)          files/filesystem.py
    uv's error messages               tell a missing package from a missing index     software/uv.py, gathering.py,
                                                                                      hosts/packages.py, project_copy.py
    the messages of coreutils         find what a command has missed                  commands/worker/miss*.py
                                      (test_stderr_language)

The messages of ssh and bubblewrap only choose the advice in an error (ssh_tunnel.py, bubblewrap.py).

Other private names, such as `_abc_impl`, occur only in lists of what a comparison of values leaves out.
"""

import sys

TYPE_CHECKING = False  # as in `typing`, which takes 5 ms to load
if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

MAKE_FUNCTION = "_make_function"
SET_FUNCTION_STATE = "_function_setstate"
MAKE_CLASS = "_make_skeleton_class"
MAKE_ENUM = "_make_skeleton_enum"
SET_CLASS_STATE = "_class_setstate"
FUNCTION_MARK = MAKE_FUNCTION.encode()
CLASS_MARK = MAKE_CLASS.removesuffix("class").encode()
"""A pickle has these bytes if it holds a function, or a class or enum, by value."""
FUTURE_FIELDS = "_condition", "_state", "_result", "_exception", "_waiters", "_done_callbacks"

_PYTHON = f"Python {sys.version_info.major}.{sys.version_info.minor}"


def require(owner: object, *names: str, source: str = _PYTHON) -> None:
    """Raise `RuntimeError` unless `owner`, which belongs to `source`, has all these attributes."""
    for name in names:
        if not hasattr(owner, name):
            missing = f"{getattr(owner, '__name__', type(owner).__name__)}.{name}"
            raise RuntimeError(
                f"zlb needs {missing}, which {source} lacks: upgrade zlb, or use another version"
            )


def register_at_exit(function: Callable[[], object]) -> None:
    """Call `function` before the interpreter joins its threads. The last one registered runs first."""
    import threading

    require(threading, "_register_atexit")
    threading._register_atexit(function)  # type: ignore[attr-defined]


def load_cloudpickle() -> Any:
    """Import cloudpickle for making pickles that zlb is going to look into."""
    import cloudpickle

    names = MAKE_FUNCTION, SET_FUNCTION_STATE, MAKE_CLASS, MAKE_ENUM, SET_CLASS_STATE
    require(cloudpickle.cloudpickle, *names, source=f"cloudpickle {cloudpickle.__version__}")
    return cloudpickle
