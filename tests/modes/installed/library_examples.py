"""Runs the examples in an installed module's docstrings, and evaluates each expression also as a call.

A call must give what the expression gives in place. If it does not, the documented rule may be the reason: a call gets
copies of the variables, and libraries start fresh. A second process that receives the same function through plain
cloudpickle tells whether it is. Only if that process agrees with the evaluation in place is the difference printed.
"""

import ast
import contextlib
import doctest
import io
import json
import random
import re
import sys
import warnings
from concurrent.futures import ProcessPoolExecutor
from importlib import import_module
from multiprocessing import get_context

import cloudpickle

import zlb

DOCSTRINGS = 25
UNSUITABLE = re.compile(
    r"(?i)random|rng|shuffle|\.sample\(|\.rvs|now\b|today|time\(|\bid\(|empty|ndarray\("  # no fixed result
    r"|open\(|path|file|save|load|to_(csv|pickle|hdf|excel|parquet|sql|clip)|read_|fetch|http|datasets"  # the outside
    r"|input\(|plt|plot|help\(|sys\.|os\.|getcontext|n_jobs|workers"
)


def list_docstrings(module):
    """`doctest.DocTestFinder` would miss what a package imports from its private modules."""
    objects = {name: getattr(module, name, None) for name in getattr(module, "__all__", dir(module))}
    for name, value in list(objects.items()):
        if isinstance(value, type):
            objects |= {f"{name}.{member}": getattr(value, member, None) for member in dir(value)}
    names = {value.__doc__: name for name, value in sorted(objects.items()) if isinstance(value.__doc__, str)}
    found = []
    for text, name in names.items():
        with contextlib.suppress(ValueError):  # not a well-formed doctest
            found.append(doctest.DocTestParser().get_doctest(text, {}, name, "", 0))
    return [test for test in found if test.examples and is_suitable(test)]


def is_suitable(test):
    return not any(UNSUITABLE.search(one.source) or one.options.get(doctest.SKIP) for one in test.examples)


def describe(evaluate):
    """Return a value, or None for an exception, and a text for comparing either."""
    try:
        value = evaluate()
        text = f"{type(value).__name__}: {value!r}"
    except Exception as error:  # noqa: BLE001 - examples raise on purpose
        value = None
        text = f"raises {type(error).__name__}: {error}"
    return value, re.sub(r"0x[0-9a-f]{6,}", "ADDRESS", text)


def call_pickled(pickled):
    warnings.simplefilter("ignore")
    with contextlib.redirect_stdout(io.StringIO()):
        return cloudpickle.dumps(cloudpickle.loads(pickled)())


def run_statement(statement, variables, grid, plain_process):
    """Run it in place. Return both descriptions if its expression differs as a call."""
    if not isinstance(statement, ast.Expr | ast.Assign):
        describe(lambda: exec(ast.unparse(statement), variables))
        return None
    function = eval(f"lambda: ({ast.unparse(statement.value)})", variables)
    pickled, _ = describe(lambda: cloudpickle.dumps(function))
    future, refusal = describe(lambda: grid.submit(function))
    value, in_place = describe(function)  # this may change variables, which the call must not see
    as_call = describe(future.result)[1] if future else refusal

    is_explained = as_call == in_place or pickled is None
    if not is_explained:
        _, copied = describe(lambda: cloudpickle.loads(plain_process.submit(call_pickled, pickled).result()))
        is_explained = copied != in_place
    variables["_"] = value
    if isinstance(statement, ast.Assign) and not in_place.startswith("raises"):
        describe(lambda: exec(" = ".join([*map(ast.unparse, statement.targets), "_"]), variables))
    return None if is_explained else {"expected": in_place[:500], "actual": as_call[:500]}


def parse(example):
    try:
        return ast.parse(example.source).body
    except SyntaxError:
        return []


def main():
    """Take a module, a seed and the arguments of `Grid`. Print a JSON line for each difference, and then a count."""
    name, seed, *workers = sys.argv[1:]
    warnings.simplefilter("ignore")
    module = import_module(name)
    tests = list_docstrings(module)
    tests = random.Random(seed).sample(tests, min(DOCSTRINGS, len(tests)))
    variables = vars(sys.modules["__main__"])
    at_start = dict(variables)
    public = {key: value for key, value in vars(module).items() if not key.startswith("__")}
    for alias, library in (("np", "numpy"), ("pd", "pandas")):
        if library in sys.modules:
            public[alias] = sys.modules[library]
    if hasattr(module, "__path__") or "." in name:  # such libraries import what their examples use
        public = {key: value for key, value in public.items() if key in ("np", "pd")}

    report = sys.stdout
    count = 0
    with (
        contextlib.redirect_stdout(io.StringIO()),
        zlb.Grid(*map(int, workers)) as grid,
        ProcessPoolExecutor(1, get_context("spawn")) as plain_process,
    ):
        for test in tests:
            variables.clear()
            variables.update(at_start | public)
            for statement in [statement for example in test.examples for statement in parse(example)]:
                count += 1
                if difference := run_statement(statement, variables, grid, plain_process):
                    print(
                        json.dumps({"name": f"{test.name}: {ast.unparse(statement)}", **difference}),
                        file=report,
                    )
    print(count)
