"""Generated Python programs that map a function, with zlb or with a plain loop."""

import os
from dataclasses import dataclass
from pathlib import Path
from textwrap import indent

from tests.modes.choices import choice, flag
from tests.modes.work import ANY_MACHINE, TIMEOUT_S, Body, Work

BODIES = {
    "pure": Body("value = len(path.name)", reads_item=False),
    "read": Body("value = path.read_text()"),
    "write": Body('value = Path(f"{path}.out").write_text(path.read_text() * 2)', ("**/*.out",), "own"),
    "edit": Body('value = path.write_text(path.read_text() + "0")', ("**/*.txt",), "input"),
    "log": Body(
        'with open("all.log", "a") as log:\n    value = log.write(path.read_text())', ("all.log",), "log"
    ),
    "overwrite": Body('value = Path("last").write_text(path.read_text())', ("last",), "common"),
    "undeclared": Body(
        'value = Path("model.bin").write_text("weights")', writes="undeclared", reads_item=False
    ),
}


@dataclass(frozen=True)
class Feature:
    """Something that the function uses, as pieces of the program."""

    expression: str
    """Becomes part of each result."""
    script: str = ""
    """At the top of the script."""
    module: str = ""
    """In `helper.py`, where `EDITION` stands for a number that an edit changes."""
    file: str = "helper.py"
    """Another name for that file."""
    initializer: str = ""
    """A statement that runs before the first call."""
    earlier_use: str = "pass"
    """A statement that uses the grid before the map does."""
    has_fresh_workers: bool = False
    """Whether each call gets a new worker."""
    run: str = ""
    """The argument that `key=` leaves out. It implies `has_key`."""
    check: str = ""
    """An expression that the script prints with each result."""
    warning: str = ""
    """Part of the warning that says why zlb's results differ."""
    instead: tuple[str, str] = ("", "")
    """How they differ: a pattern in the plain loop's output, and its replacement."""
    error: str = ""
    """Part of the error with which a call fails, because its result would differ."""


FEATURES = {
    "": Feature("None"),
    "global": Feature("RATE", "RATE = 2\nRATE += 1"),
    "function": Feature("scale(3)", "from helper import scale", "def scale(x):\n    return x * EDITION"),
    "variable": Feature("helper.RATE", "import helper\nhelper.RATE += 5", "RATE = EDITION"),
    "container": Feature(
        "get()",
        "from helper import TABLE, get\nTABLE['x'] = 7",
        "TABLE = {'y': EDITION}\n\n\ndef get():\n    return sorted(TABLE.items())",
    ),
    "large table": Feature(
        "helper.TABLE[:2]", "import helper\nhelper.TABLE[0] = 7", "TABLE = [EDITION] * 250_000"
    ),
    "fields": Feature(
        "ARGS.rate + CONFIG['size']",
        "from helper import ARGS, CONFIG\nARGS.rate += 1",
        "from argparse import Namespace\nARGS = Namespace(rate=EDITION)\nCONFIG = {'size': EDITION}",
    ),
    "eval": Feature(
        "cut()", "from helper import cut", "CUT = EDITION\n\n\ndef cut():\n    return eval('CUT')"
    ),
    "subclass": Feature(
        "find()",
        "from helper import find",
        "class Base:\n    pass\n\n\nclass Plugin(Base):\n    size = EDITION\n\n\n"
        "def find():\n    return Base.__subclasses__()[0].size",
    ),
    "cached call": Feature(
        "model(1)",
        "from helper import model",
        "import functools\n\n\nclass Model:\n    @functools.lru_cache\n    def __call__(self, x):\n"
        "        return x * EDITION\n\n\nmodel = Model()",
    ),
    "environment": Feature("os.environ.get('STAGE')"),
    "environment at import": Feature(
        "helper.STAGE", "import helper", "import os\n\nSTAGE = os.environ.get('STAGE')"
    ),
    "env option": Feature("os.environ.get('STAGE')"),
    "path": Feature("subprocess.check_output('flavour')"),
    "decimal": Feature("str(decimal.Decimal(1) / 3)", "import decimal\ndecimal.getcontext().prec = 4"),
    "logging": Feature(
        "logging.info('seen')",
        "import logging\nlogging.basicConfig(level='INFO', filename='run.log', format='%(message)s')\n"
        "logging.getLogger('zlb').addHandler(logging.StreamHandler())\nlogging.getLogger('zlb').propagate = False",
    ),
}
LATE_IMPORT = """\
SOURCE = Path("helper.py").absolute()
def load():
    is_edited = "zlb" in sys.modules and SOURCE.exists()  # as by a user, after the submission
    if is_edited:
        submitted = SOURCE.read_text()
        SOURCE.write_text("RATE = 'too new'")
    import helper
    if is_edited:
        SOURCE.write_text(submitted)
    return helper.RATE
"""
SECOND_GRID = """\
def load():
    import helper
    return helper.RATE
if "zlb" in sys.modules:  # as in an earlier cell of a notebook
    Path("helper.py").write_text("RATE = 'too old'")
    with zlb.Grid() as earlier:
        earlier.submit(load).result()
Path("helper.py").write_text("RATE = 2")
"""
WARM_WORKERS = """\
def load():
    import helper
    return helper.rate()
def write_helper(rate):
    Path("helper.py").write_text(f"def rate(): return {rate!r}")
write_helper(2)
def use_earlier(grid):
    write_helper("too old")
    grid.submit(load).result()
    write_helper(2)
"""
EDIT_BETWEEN_WORKERS = """\
def load():
    import helper
    Path("helper.py").write_text("RATE = 'too new'")  # as by a user, during the run
    return helper.RATE
"""
FINALIZER = """\
import multiprocessing.util
def flush():
    Path("flushed").touch()
"""
WORKER_NAME = """\
import multiprocessing
def has_right_name():
    return (multiprocessing.current_process().name == "MainProcess") == ("zlb" not in sys.modules)
"""
STRICT_WARNINGS = """\
import warnings
warnings.simplefilter("error", UserWarning)
def is_strict():
    try:
        warnings.warn("careful")
    except UserWarning:
        return True
"""
IDIOMS = {
    "method of an argument": Feature(
        "(run or eval('Run')()).scale()",
        "RATE = Path(__file__).with_name('rate').read_text()\n"
        "class Run(bytes):\n    def scale(self):\n        return RATE",
        "EDITION",
        file="rate",
        run="Run(os.urandom(4))",
    ),
    "late import": Feature("load()", LATE_IMPORT, "RATE = 2"),
    "second grid": Feature("load()", SECOND_GRID),
    "function attribute": Feature("getattr(work, 'rate', 0)", initializer="work.rate = 3"),
    "shared memory": Feature(
        "TOTALS.fill(1)",
        "import multiprocessing, numpy\nTOTALS = numpy.frombuffer(multiprocessing.RawArray('d', 2))",
        check="TOTALS",
        error="read-only",
    ),
    "shared generator": Feature(
        "ARGS.seed + RNG.random()",
        "import argparse, random\nARGS = argparse.Namespace(seed=1)\nRNG = random.Random(ARGS.seed)",
        error="same random numbers",
    ),
    "seeded generator": Feature(
        "RNG.seed(path.name) or RNG.random()", "import random\nRNG = random.Random(1)"
    ),
    "connection": Feature(
        "bool(helper.DB)",
        "import helper, sqlite3\nhelper.DB = sqlite3.connect(':memory:')",
        "DB = None",
        error="a call uses helper.DB",
    ),
    "optional global": Feature(
        "globals().get('RATE')", "RATE = 2", warning="uses globals()", instead=(r", 2\)", ", None)")
    ),
    "script's subclass": Feature(
        "len(Base.__subclasses__())",
        "class Base:\n    pass\nclass Plugin(Base):\n    pass",
        warning="uses __subclasses__()",
        instead=(r", 1\)", ", 0)"),
    ),
    "edit between workers": Feature(
        "load()",
        EDIT_BETWEEN_WORKERS,
        "RATE = 2",
        has_fresh_workers=True,
        error="helper was edited",
    ),
    "edit, then checkpoint": Feature("load()", WARM_WORKERS, earlier_use="use_earlier(grid)"),
    "edit, then import": Feature("load()", WARM_WORKERS, earlier_use="use_earlier(grid); import helper"),
    "finalizer": Feature(
        "None",
        FINALIZER,
        initializer="multiprocessing.util.Finalize(None, flush, exitpriority=1)",
    ),
    "process name": Feature("has_right_name()", WORKER_NAME),
    "warning filter": Feature("is_strict()", STRICT_WARNINGS),
    "print options": Feature("str(numpy.ones(1) / 3)", "import numpy\nnumpy.set_printoptions(precision=2)"),
}
"""Further features. Each takes the place of the empty one."""
SWEEPS = {
    "variable": Feature("swept.read()", "import swept", "RATE = 0\ndef read():\n    return RATE", "swept.py"),
    "cache": Feature(
        "swept.read()",
        "import swept",
        "RATE, CACHE = 0, {}\ndef read():\n    return CACHE.setdefault(0, RATE)",
        "swept.py",
    ),
    "context": Feature(
        "swept.RATE.get()",
        "import swept",
        "import contextvars\nRATE = contextvars.ContextVar('')",
        "swept.py",
    ),
    "large table": Feature("swept.TABLE[0]", "import swept", "TABLE = bytearray(1 << 20)", "swept.py"),
    "class": Feature("Config.rate", "class Config:\n    rate = 0"),
    "global": Feature("LEVEL", "LEVEL = 0"),
    "argv": Feature("sys.argv[0]"),
    "digits": Feature("sys.get_int_max_str_digits()"),
}
"""What a program changes before each `submit`, with the statement in `SWEEP_STEPS`. The calls overlap."""
SWEEP_STEPS = {
    "variable": "swept.RATE = number",
    "cache": "swept.RATE = number; swept.CACHE.clear()",
    "context": "swept.RATE.set(number)",
    "large table": "swept.TABLE[0] = number",
    "class": "Config.rate = number",
    "global": "LEVEL = number",
    "argv": "sys.argv[0] = str(number)",
    "digits": "sys.set_int_max_str_digits(5000 + number)",
}
EFFECTS = {
    "": "",
    "appends": "with open('effect.lst', 'a') as file:\n    file.write('imported\\n')",
    "truncates": "open('effect.lst', 'w').close()",
}
"""What `report.py` does when it is imported."""
RESULTS = {
    "tuple": ("", "{}", "True"),
    "dataclass": (
        "@dataclasses.dataclass\nclass Trial:\n    value: object",
        "Trial({})",
        "isinstance(result, Trial)",
    ),
    "enum": ("class Verdict(enum.Enum):\n    GOOD = 1", "(Verdict.GOOD, {})", "result[0] is Verdict.GOOD"),
}
"""A class of the script, how a result is made, and how the script recognises it."""

ITEMS = {
    "": ("", "{}", "{}"),
    "dataclass": (
        "@dataclasses.dataclass\nclass Box:\n    paths: list\n    place = 1\nBox.place = 0",
        "Box([{}])",
        "{0}.paths.pop({0}.place)",
    ),
    "named tuple": (
        "import typing\nclass Side(enum.Enum):\n    LEFT = 0\n"
        "class Box(typing.NamedTuple):\n    path: Path\n    side: Side",
        "Box({}, Side.LEFT)",
        "{0}[{0}.side.value]",
    ),
    "dict": ("", "dict(path={}, sizes=[1, 2])", "{0}.pop('path')"),
    "array": ("import numpy", "({}, numpy.zeros(2, int), numpy.int8(0))", "{0}[{0}[1][{0}[2]]]"),
}
"""Small items that hold a path: their classes, how one is made, and how the function takes the path out."""

HOLD_LOG = """\
import atexit
held_log = os.open(os.path.join(os.path.dirname(__file__), "all.log"), os.O_RDONLY)
atexit.register(lambda: os.fstat(held_log).st_nlink or print("the open log was replaced"))
"""
SHOW = """\
def show(result):
    if isinstance(result, TimeoutError):
        print("failed: too slow")
    elif isinstance(result, ModuleNotFoundError):
        print(result, *getattr(result, "__notes__", ()), file=sys.stderr)
    elif isinstance(result, Exception):
        print("failed:", result, isinstance(result, Rejected))
    else:
        print(repr(result), {check})
"""
PLAIN_LOOP = """\
for number, item in enumerate(sys.argv[1:], 1):
    {step}
    try:
        show(work({item}))
    except Exception as error:
        show(error)
"""
WITH_ZLB = """\
action, *items = sys.argv[1:]
with zlb.Grid({grid}) as grid:
    if action == "collect":
        results = grid.job(items[0]).result()
    else:
        {earlier_use}
        paths = [{item} for item in items]
        results = {call}
    if action == "submit":
        print(results.id)
    elif action != "unread":
        for result in results:
            show(result)
"""
WITH_SUBMIT = """\
action, *items = sys.argv[1:]
with zlb.Grid({grid}) as grid:
    futures = []
    for number, item in enumerate(items, 1):
        {step}
        futures.append(grid.submit(work, {item}))
    for future in futures:
        show(future.exception() or future.result())
"""
WITH_POOL = """\
action, *items = sys.argv[1:]
with zlb.Pool({grid}) as pool:
    paths = [{item} for item in items]
    getters = {call}
    if action == "run":
        for get in getters:
            try:
                show(get())
            except Exception as error:
                show(error)
    pool.close()
    pool.join()
"""
POOL_METHODS = {
    "imap": "[pool.imap({}, paths).next] * len(paths)",
    "apply_async": "[pool.apply_async({}, [path]).get for path in paths]",
    "starmap": "[iter(pool.starmap({}, zip(paths))).__next__] * len(paths)",
}
"""Each expression has a function for every item, which returns its result."""


@dataclass(frozen=True)
class Map(Work):
    """A program that maps a function over files."""

    body_name: str = choice("pure", *BODIES, rate=1)
    feature_name: str = choice("", *list(FEATURES)[1:], rate=0.8)
    result: str = choice("tuple", "dataclass", "enum", rate=0.4)
    effect: str = choice("", "appends", "truncates", rate=0.4)
    calls_need_report: bool = flag(0.5)
    """Whether the function uses the module with the effect. Otherwise it only has a local variable of that name."""
    imports_zlb_last: bool = flag(0.4)
    is_partial: bool = flag(0.15)
    is_unread: bool = flag(0.3)
    """Whether the program ignores the results."""
    waits_first: bool = flag(0.4)
    """Whether `zlb wait` collects a detached map before the program asks for the results."""
    has_key: bool = flag(0.3)
    """Whether calls get a second argument that differs in every run, and that `key=` leaves out."""
    pool_method: str = choice("", *POOL_METHODS, rate=0.6)
    """That of `zlb.Pool`, which then takes the place of `Grid.map`."""
    idiom: str = choice("", *IDIOMS, rate=0.8)
    item_kind: str = choice("", *list(ITEMS)[1:], rate=0.5)
    sweep: str = choice("", *SWEEPS, rate=0)
    """It takes the place of the feature. Only a theme draws it."""

    halt = ""
    retries = False
    mistake = ""
    lacking = ""

    @property
    def body(self) -> Body:
        return BODIES[self.body_name]

    @property
    def feature(self) -> Feature:
        return SWEEPS.get(self.sweep) or IDIOMS.get(self.idiom) or FEATURES[self.feature_name]

    @property
    def has_editable_code(self) -> bool:
        return "EDITION" in self.feature.module

    @property
    def declares_files(self) -> bool:
        return self.body.reads_item

    @property
    def reads_own_environment(self) -> bool:
        """Whether its results depend on the environment of the machine that runs it."""
        return self.feature_name.startswith("environment") or self.feature_name == "path"

    @property
    def differed_in_earlier_releases(self) -> bool:
        is_new_idiom = self.idiom in ("finalizer", "warning filter", "print options")
        return bool(self.sweep or self.feature.error or is_new_idiom)

    def is_valid(self) -> bool:
        if self.feature.has_fresh_workers and self.count > 4:
            return False  # too slow
        if self.item_kind and self.checkpoint:
            return False  # the oracle knows its items by their paths
        if self.idiom and self.feature_name:
            return False
        if self.sweep and (self.idiom or self.feature_name or not self._suits_submit()):
            return False
        if self.feature.has_fresh_workers and (self.declares_files or self.checkpoint or self.failure):
            return False
        if self.idiom == "edit, then checkpoint" and not self.checkpoint:
            return False  # a process keeps the module that it has imported
        if self.feature.error and (self.is_unread or self.failure or self.count < 2 or self.imports_zlb_last):
            return False  # the error comes with the results of a second call
        if self.idiom == "finalizer" and self.is_unread:
            return False  # warnings come with the results
        if self.feature.run and not self.checkpoint:
            return False
        if self.failure == "bad input" and not self.body.reads_item:
            return False
        writes_beside_item = self.body.writes in ("own", "input") and self.output_patterns
        if writes_beside_item and self.folder not in ("here", "below", "dot", "absolute"):
            return False  # output patterns are relative
        if self.calls_need_report and not self.effect:
            return False
        if self.is_unread and self.checkpoint:
            return False
        if self.has_key and not self.checkpoint:
            return False
        if self.pool_method and (self.checkpoint or self.output_patterns or self.failure == "timeout"):
            return False
        if self.pool_method == "starmap" and self.failure:
            return False  # it raises the first exception, and returns no results
        return super().is_valid()

    def _suits_submit(self) -> bool:
        has_map_option = self.checkpoint or self.is_partial or self.is_unread or self.pool_method
        is_plain = self.body.writes == "nothing" and self.failure != "timeout"
        return is_plain and self.count <= 12 and not has_map_option

    def list_files(self, disk: Path) -> dict[str, str]:
        files = {}
        if self.body.reads_item:
            files |= self.list_inputs(disk)
        if self.body.writes in ("log", "common"):
            files[self.body.outputs[0]] = "old\n"
        return files

    def list_programs(self, disk: Path) -> dict[str, str]:
        """Return the modules. `make_script` gives the script."""
        modules = {}
        if self.feature.module:
            modules[self.feature.file] = self.fill_edition(self.feature.module)
        if self.effect:
            modules["report.py"] = f"{EFFECTS[self.effect]}\nTITLE = 'report'\n"
        return modules

    def list_due_messages(self, disk: Path) -> tuple[str, ...]:
        return ("was edited after it was submitted",) if self.idiom == "late import" else ()

    def make_key(self, index: int) -> str:
        return os.path.basename(self.list_items(Path("/"))[index])

    def find_output(self, disk: Path, index: int) -> str:
        return self.list_items(disk)[index] + ".out"

    def make_plain_script(self) -> str:
        loop = PLAIN_LOOP.format(step=SWEEP_STEPS.get(self.sweep, "pass"), item=self._make_item("Path"))
        return f"{self._make_definitions('')}{self.feature.initializer}\n{loop}"

    def list_grid_arguments(self) -> list[str]:
        arguments = []
        if self.feature_name == "env option":
            arguments.append("env=['STAGE']")
        if self.feature.initializer:
            arguments.append("initializer=prepare")
        if self.feature.has_fresh_workers:
            arguments.append("max_tasks_per_child=1")
        return arguments

    def make_script(self, workers: int | None) -> str:
        """Return a program that takes `run`, `unread` or `submit` with the items, or `collect` with a job."""
        grid = [str(workers)] if workers else []
        grid += self.list_grid_arguments()
        if self.engine:
            grid.append(f"engine={self.engine!r}")
        view = "grid"
        if self.output_patterns:
            view = f"grid.options(outputs={self.body.outputs[0]!r})"
        if self.has_labels:
            view += f".options(labels={ANY_MACHINE!r})"
        if self.failure == "timeout":
            view += f".options(timeout={TIMEOUT_S})"
        arguments = ["functools.partial(work)" if self.is_partial else "work", "paths"]
        if self.has_key or self.feature.run:
            run = self.feature.run or "os.urandom(4)"
            arguments += [f"[{run}] * len(paths)", "key=lambda path, run: path"]
        if not self.is_unread:
            arguments += ["return_exceptions=True", "detach=action == 'submit'"]
        if self.checkpoint:
            arguments.append("checkpoint='c.db'")
        if self.if_changed:
            arguments.append(f"if_changed={self.if_changed!r}")
        if self.keeper:
            arguments.append(f"keeper={self.keeper!r} if action == 'submit' else None")
        if self.standby:
            arguments.append("standby=action == 'submit'")
        template, call = WITH_ZLB, f"{view}.map({', '.join(arguments)})"
        if self.pool_method:
            template, call = WITH_POOL, POOL_METHODS[self.pool_method].format(arguments[0])
        elif self.sweep:
            template = WITH_SUBMIT
        item = self._make_item("zlb.File" if self.sends_items else "Path")
        step = SWEEP_STEPS.get(self.sweep)
        main = template.format(
            grid=", ".join(grid), item=item, call=call, earlier_use=self.feature.earlier_use, step=step
        )
        return self._make_definitions("import zlb") + main

    def _make_item(self, path_class: str) -> str:
        _, make, _ = ITEMS[self.item_kind]
        return make.format(f"{path_class}(item)")

    def _make_definitions(self, import_zlb: str) -> str:
        own = [self.feature.script]
        if self.body.writes == "log":
            own.append(HOLD_LOG)
        if self.effect:
            own.append(
                "import report\nwith open('effect.lst', 'a') as file:\n    file.write('started\\n')\ndel file"
            )
        imports = [*own, import_zlb] if self.imports_zlb_last else [import_zlb, *own]
        result_class, make_result, check = RESULTS[self.result]
        parts = [
            "import dataclasses, enum, functools, os, subprocess, sys\nfrom pathlib import Path",
            *imports,
            "class Rejected(Exception):\n    pass" if result_class else "Rejected = LookupError",
            result_class,
            ITEMS[self.item_kind][0],
            "def work(path, run=None):\n" + indent(self._make_function(make_result), "    "),
            self.feature.initializer and f"def prepare():\n    {self.feature.initializer}",
            SHOW.format(check=self.feature.check or check),
        ]
        return "\n".join(part for part in parts if part)

    def _make_function(self, make_result: str) -> str:
        lines = []
        if self.item_kind:
            lines.append("path = " + ITEMS[self.item_kind][2].format("path"))
        if self.visits:
            error = "TimeoutError" if self.failure == "timeout" else "Rejected('rejected as busy')"
            lines.append(f"if subprocess.call(['visit', path.name]):\n    raise {error}")
        if self.remarks:
            lines.append("sys.stderr.write(f'remark on {path.name}\\n')")
        if self.failure == "bad input":
            lines.append("if 'bad' in path.read_text():\n    raise Rejected('rejected as bad')")
        if self.sweep:
            lines.append("import time\ntime.sleep(0.3)")
        lines.append(self.body.text)
        if step := self.make_entry_step('"$0"'):
            lines.append(f"value = value, subprocess.check_output(['bash', '-c', {step!r}, path.name])")
        if self.package:
            lines.append(f"import {self.package}\nvalue = value, {self.package}.VERSION")
        if step := self.make_outside_step():
            lines.append(step)
        if self.edition == "rewritten":
            lines.append("value = value, 'rewritten'")
        if self.calls_need_report:
            lines.append("value = value, report.TITLE")
        elif self.effect:
            lines.append("report = [value]\nvalue = report")
        lines.append("return " + make_result.format(f"(value, {self.feature.expression})"))
        return "\n".join(lines)
