"""However a program holds a setting, calls give plain Python's answer, or a warning names the variable.

That holds on this machine and on peers, and for fresh and resumed maps. A program that is right causes no warning.
"""

import copy
import importlib
import os
import random
import re
import shutil
import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType
from unittest import mock

import pytest

import zlb
from tests.calls.ordinary_programs import IDIOMS, PRELUDE, Idiom
from tests.support.separate_peers import start_separate_peers
from zlb.calls.program.common import import_records, module_digests
from zlb.calls.program.common.import_hooks import baseline_finder
from zlb.calls.program.submitter import watched_modules

pytestmark = pytest.mark.slow
ITEMS = [10, 20, 30]
TABLES = [tuple(IDIOMS)[start : start + 16] for start in range(0, len(IDIOMS), 16)]
"""The idioms that share a grid. Each map compares the modules of all of them, so one large table would be slow."""
ROWS = [
    pytest.param((place, names), (place, name), id=f"{place}-{name}")
    for place in ("local", "peer")
    for names in TABLES
    for name in names
]
"""Use them with `scope="module"`. Otherwise pytest builds the table again for each row.

It also runs equal parameters together, so a row names its place too, or two tables would alternate."""


class Program:
    """An idiom with module names of its own, so that many can share a grid."""

    def __init__(self, name, idiom, folder, is_before_zlb=False):
        self.prefix, self.idiom = f"lab_{name}_", idiom
        model = f"import config\n{idiom.model}\ndef read(): return {idiom.read}"
        for module, source in (("config", idiom.config), ("model", model)):
            (folder / f"{self.prefix}{module}.py").write_text(PRELUDE + self.rename(source))
        importlib.invalidate_caches()
        self.script = ModuleType("__main__")
        if is_before_zlb:
            baseline_finder.uninstall()
        try:
            self.run(f"{PRELUDE}import config, model\ndef call(x): {idiom.call}")
        finally:
            if is_before_zlb:
                baseline_finder.install()
        self.run("def draw(x): return repr(call(x)), os.urandom(4)")

    def import_zlb(self):
        names = self.rename("config model").split()
        import_records.import_records.record_earlier({name: sys.modules[name] for name in names})

    def rename(self, source):
        return re.sub(r"\b(config|model)\b", rf"{self.prefix}\1", source)

    def run(self, source):
        exec(self.rename(source), vars(self.script))

    def change(self, value):
        self.run(f"v = {value}\n{self.idiom.change}")

    def expect(self):
        """Each call starts from the state of the `map`, so a trial's change to `cfg` is undone."""
        cfg, answers = vars(self.script).get("cfg"), []
        for item in ITEMS:
            before = copy.copy(cfg)
            answers.append(repr(self.script.call(item)))
            if isinstance(cfg, dict):
                cfg.update(before)
            elif cfg:
                cfg.lr = before.lr
        return answers


@pytest.fixture(scope="module")
def peers(tmp_path_factory):
    with start_separate_peers(tmp_path_factory.mktemp("machines"), 1) as peers:
        sys.path.insert(0, str(peers.home))
        yield peers
        sys.path.remove(str(peers.home))
    for name in [name for name in sys.modules if name.startswith("lab_")]:
        del sys.modules[name]


def open_grid(peers, place, **options):
    return zlb.Grid(*peers.endpoints if place == "peer" else [1], state_dir=peers.state_dir, **options)


def open_table(peers, place, names, is_before_zlb):
    """Yield a grid and the programs, each of which has changed its setting before its first call."""
    prefix = f"early_{place}" if is_before_zlb else place
    programs = {
        name: Program(f"{prefix}{n}", idiom, peers.home, is_before_zlb)
        for n, (name, idiom) in enumerate(IDIOMS.items())
        if name in names
    }
    for program in programs.values():
        program.change(2)
        if is_before_zlb:
            program.import_zlb()
    with open_grid(peers, place) as grid:
        yield grid, programs
    for name in [name for name in sys.modules if name.startswith(f"lab_{prefix}")]:
        del sys.modules[name]


@pytest.fixture(scope="module")
def table(request, peers):
    yield from open_table(peers, *request.param, is_before_zlb=False)


@pytest.fixture(scope="module")
def early_table(request, peers):
    yield from open_table(peers, *request.param, is_before_zlb=True)


@pytest.fixture(autouse=True)
def forget_warnings(monkeypatch):
    monkeypatch.setattr("zlb.workspace.warned._warned", set())


@pytest.mark.sampled(5)
@pytest.mark.parametrize(("table", "row"), ROWS, indirect=["table"], scope="module")
def test_a_setting_reaches_calls_and_checkpoints(table, row, peers, caplog, monkeypatch, tmp_path):
    grid, programs = table
    place, name = row
    program, options = programs[name], {"checkpoint": tmp_path / "run.db"}
    warns = program.idiom.warns or (program.idiom.warns_on_peers if place == "peer" else "")
    monkeypatch.setitem(sys.modules, "__main__", program.script)
    # Each map would read the records of all earlier rows.
    shutil.rmtree(peers.state_dir / "jobs", ignore_errors=True)
    first = list(grid.map(program.script.draw, ITEMS, **options))
    if warns:  # rows have functions of the same name, so an earlier one may have brought the warning about
        assert program.rename(warns) in grid._calls.program.reports.differing
        caplog.clear()
        assert list(grid.map(program.script.draw, ITEMS, **options)) == first
        assert program.rename(warns) in caplog.text
        return
    assert [answer for answer, _ in first] == program.expect()
    program.change(3)
    with pytest.raises(zlb.ZlbError, match="was written before a change to"):
        grid.map(program.script.draw, ITEMS, **options)
    assert [repr(answer) for answer in grid.map(program.script.call, ITEMS)] == program.expect()
    assert not [known for known in grid._calls.program.reports.differing if program.prefix in known]
    options["checkpoint"] = tmp_path / "second.db"
    assert len({tuple(grid.map(program.script.draw, ITEMS, **options)) for _ in range(2)}) == 1


@pytest.mark.parametrize(("early_table", "early_row"), ROWS, indirect=["early_table"], scope="module")
@pytest.mark.sampled(5)
def test_the_programs_value_wins_in_a_module_that_was_imported_before_zlb(
    early_table, early_row, caplog, monkeypatch
):
    grid, programs = early_table
    place, idiom = early_row
    program = programs[idiom]
    monkeypatch.setitem(sys.modules, "__main__", program.script)
    answers = [repr(answer) for answer in grid.map(program.script.call, ITEMS)]
    if program.idiom.warns:
        assert program.rename(program.idiom.warns) in grid._calls.program.reports.differing
        return
    assert answers == program.expect()
    warnings = [message for message in caplog.messages if program.prefix in message]
    assert all(place == "peer" and "calls use yours" in warning for warning in warnings)
    assert all("own value instead, import zlb before" in warning for warning in warnings)
    if place == "peer" and program.idiom.warns_on_peers:
        assert f"{program.rename(program.idiom.warns_on_peers)} has another value" in caplog.text


def test_nine_in_ten_idioms_give_the_answer():
    assert len(IDIOMS) >= 40
    assert sum(bool(idiom.warns or idiom.warns_on_peers) for idiom in IDIOMS.values()) <= len(IDIOMS) / 10


@pytest.fixture
def make_program(peers, request, monkeypatch):
    def make(*fields, is_before_zlb=False, changes_first=False, **options):
        name = re.sub(r"\W", "_", request.node.name)
        program = Program(name, Idiom(*fields, **options), peers.home, is_before_zlb)
        monkeypatch.setitem(sys.modules, "__main__", program.script)
        if is_before_zlb and not changes_first:
            program.import_zlb()
            program.script.__file__ = os.devnull  # so it has done nothing before
        program.change(2)
        if changes_first:
            program.import_zlb()
        return program

    return make


def test_a_variable_from_the_environment_stays_at_home_unless_it_is_named(
    peers, make_program, caplog, monkeypatch
):
    monkeypatch.setenv("LAB_RATE", "5")
    program = make_program(
        "cfg = {'rate': os.getenv('LAB_RATE'), 'lr': 1}", "config.cfg['lr'] = v", "config.cfg"
    )
    for env, rate in ((["LAB_RATE"], "5"), ({"LAB_RATE": "7"}, "7")):
        with open_grid(peers, "peer", env=env) as grid:
            assert grid.submit(program.script.call, 0).result() == {"rate": rate, "lr": 2}
    assert not caplog.text
    with open_grid(peers, "peer") as grid, pytest.raises(zlb.JobFailed, match=r"env=\['LAB_RATE'\]"):
        grid.submit(program.script.call, 0).result()


def test_a_trial_leaves_nothing_behind_for_other_functions(make_program):
    program = make_program(
        "cfg = {'lr': 1}",
        "from config import cfg",
        "dict(config.cfg)",
        call="cfg[x] = 1; return model.read()",
    )
    read = vars(program.script)[program.rename("model")].read
    with zlb.Grid(1) as grid:
        for key in "ab":
            assert grid.submit(program.script.call, key).result() == {"lr": 1, key: 1}
            assert grid.submit(read).result() == {"lr": 1}


@pytest.mark.parametrize("prepare", ["lambda: cfg.update(table=1)", "config.prepare"])
def test_what_an_initializer_does_to_a_shared_object_lasts(make_program, prepare):
    source = "cfg = {}\ndef prepare(): cfg.update(table=1)"
    program = make_program(
        source, f"from config import cfg; prepare = {prepare}", "config.cfg", call="return cfg, model.read()"
    )
    with zlb.Grid(1, initializer=program.script.prepare) as grid:
        assert list(grid.map(program.script.call, [0, 1])) == [({"table": 1},) * 2] * 2
        program.run("cfg['lr'] = 2")
        assert grid.submit(program.script.call, 0).result() == ({"table": 1, "lr": 2},) * 2


@pytest.mark.sampled(5)
@pytest.mark.parametrize(
    ("generator", "change", "draws", "warning"),  # without draws, the second call fails
    [
        ("random.Random()", "", 2, None),
        ("random.Random()", "config.rng.random()", 2, "a random state of their worker's own"),
        ("random.Random(1)", "", 0, None),
        ("random; random.seed(1)", "", 0, None),
        ("random", "", 2, None),
        ("default_rng()", "config.rng.random()", 2, None),
        ("random.Random(1)", "config.rng.seed(2)", 0, None),
        ("default_rng()", "", 2, None),
        ("default_rng()", "config.rng = config.default_rng(1)", 0, None),
    ],
)
def test_workers_keep_an_unseeded_generator_and_fail_with_a_seeded_one(
    make_program, caplog, generator, change, draws, warning
):
    imports = "from numpy.random import default_rng\n" * ("default_rng" in generator)
    program = make_program(f"{imports}rng = {generator}", change, "config.rng.random()")
    with zlb.Grid(1, max_tasks_per_child=1) as grid:
        first, second = grid.map(program.script.call, [0, 1], return_exceptions=True)
    assert type(first) is float and first != second
    assert ("same random numbers" in str(second)) == (draws == 0)
    assert [warning in message for message in caplog.messages] == [True] * bool(warning)


@pytest.mark.parametrize("is_before_zlb", [False, True])
@pytest.mark.parametrize(
    ("source", "call"),
    [
        ("rng = random.Random(1)\ndef draw(x): rng.seed(x); return rng.random()", "return config.draw(x)"),
        ("random.seed(1)\ndef draw(x): random.seed(x); return random.random()", "return config.draw(x)"),
        ("rng = random.Random(1)", "config.rng.seed(x); return config.rng.random()"),
    ],
)
def test_a_generator_that_calls_reseed_causes_no_warning(make_program, caplog, source, call, is_before_zlb):
    program = make_program(source, "", "0", call=call, is_before_zlb=is_before_zlb)
    with zlb.Grid(1, max_tasks_per_child=1) as grid:
        assert [repr(answer) for answer in grid.map(program.script.call, ITEMS)] == program.expect()
    assert not caplog.text


@pytest.mark.parametrize(("seeding", "fails"), [("rng.seed(x)", False), ("random.seed(x)", True)])
def test_a_generator_of_the_script_fails_a_map_unless_calls_reseed_it(make_program, seeding, fails):
    program = make_program("", "rng = random.Random(1)", "0", call=f"{seeding}; return rng.random()")
    with zlb.Grid(1) as grid:
        results = list(grid.map(program.script.call, ITEMS, return_exceptions=True))
    assert {type(result) for result in results} == {zlb.JobFailed if fails else float}


LATE_MODULES = {
    "draws from an object": ("rng = random.Random(1)\ndef draw(x): return rng.random()", True),
    "draws from the global one": ("random.seed(1)\ndef draw(x): return random.random()", True),
    "draws by a bare name": ("from random import *\nseed(1)\ndef draw(x): return gauss()", True),
    "lets a library draw": ("import uuid\nrandom.seed(1)\ndef draw(x): return uuid.uuid8()", False),
    "draws only at import": ("from lab_inner import rng\nfirst = rng.random()\ndef draw(x): return x", False),
    "seeds in each call": (
        "import numpy.random as r\nr.seed(1)\ndef draw(x): r.seed(x); return r.random()",
        False,
    ),
}


@pytest.mark.sampled(3)
@pytest.mark.parametrize("kind", LATE_MODULES)
def test_generators_of_a_module_that_only_calls_import_are_watched(kind, tmp_path, monkeypatch):
    source, fails = LATE_MODULES[kind]
    (tmp_path / "lab_inner.py").write_text("import random\nrng = random.Random(1)")
    (tmp_path / "lab_late.py").write_text(f"import random\n{source}")
    monkeypatch.syspath_prepend(tmp_path)
    with zlb.Grid(1, max_tasks_per_child=1) as grid:
        _, second = grid.map(lambda x: __import__("lab_late").draw(x), [0, 1], return_exceptions=True)
    assert "same random numbers" in str(second) if fails else not isinstance(second, Exception)


def test_draws_after_a_seed_do_not_count_from_the_state_before_it(make_program):
    call = "return config.rng.seed(os.getpid()) if x % 3 == 1 else config.rng.random()"
    program = make_program("rng = random.Random(1)", "", "0", call=call)
    with zlb.Grid(1, max_tasks_per_child=3) as grid:
        results = list(grid.map(program.script.call, range(6), chunksize=1, return_exceptions=True))
    assert [index for index, result in enumerate(results) if isinstance(result, Exception)] == [3]


def test_an_initializer_may_reseed_what_a_module_has_seeded(make_program):
    program = make_program("random.seed(1)", "", "random.random()")
    program.run("prepare = lambda: model.random.seed()")
    with zlb.Grid(1, initializer=program.script.prepare, max_tasks_per_child=1) as grid:
        assert len(set(grid.map(program.script.call, ITEMS))) == 3


COUNT_IMPORTS = "with open('imports', 'a') as file: print(file=file)\nRATE = 1"


@pytest.mark.parametrize("is_before_zlb", [False, True])
@pytest.mark.parametrize(("place", "count"), [("local", 2), ("peer", 1)])
def test_a_module_runs_only_in_the_program_and_in_workers(
    peers, make_program, monkeypatch, tmp_path, place, count, is_before_zlb
):
    monkeypatch.chdir(peers.home)
    (peers.home / "imports").write_text("")
    program = make_program(COUNT_IMPORTS, "config.RATE = v", "config.RATE", is_before_zlb=is_before_zlb)
    with open_grid(peers, place) as grid:
        assert list(grid.map(program.script.call, [0, 1])) == [2, 2]
    assert (peers.home / "imports").read_text() == "\n" * count


@pytest.mark.parametrize("is_before_zlb", [False, True])
def test_a_changed_module_runs_in_a_worker_only_once_a_call_imports_it(
    make_program, monkeypatch, tmp_path, is_before_zlb
):
    monkeypatch.chdir(tmp_path)
    call = "\n if x: import config as c; return c.RATE"
    program = make_program(COUNT_IMPORTS, "config.RATE = v", "0", call=call, is_before_zlb=is_before_zlb)
    with zlb.Grid(1) as grid:
        for needs_it, rate in ((False, None), (True, 2)):
            assert grid.submit(program.script.call, needs_it).result() == rate
            assert (tmp_path / "imports").read_text() == "\n" * (1 + needs_it)


@pytest.mark.parametrize("place", ["local", "peer"])
def test_a_module_sees_the_changes_that_preceded_its_import(peers, make_program, caplog, place):
    program = make_program("RATE = 1", "config.RATE = v", "get()", "def get(rate=config.RATE): return rate")
    source = "import config\ndef twice(): return 2 * config.RATE\nTWICE = twice()"
    (peers.home / f"lab_late_{place}.py").write_text(program.rename(source))
    importlib.invalidate_caches()
    program.run(f"import lab_late_{place} as late")
    program.run("first = lambda: config.RATE\nsecond = lambda: (late.TWICE, model.read())")
    with open_grid(peers, place) as grid:
        assert grid.submit(program.script.first).result() == 2
        assert grid.submit(program.script.second).result() == (4, 1)
    assert not caplog.text


def test_local_calls_get_what_the_import_read_although_the_file_has_changed(make_program, tmp_path, caplog):
    (path := tmp_path / "rate").write_text("1")
    program = make_program(f"RATE = Path({str(path)!r}).read_text()", "", "config.RATE")
    path.write_text("2")
    with zlb.Grid(1) as grid:
        assert grid.submit(program.script.call, 0).result() == "1"
    assert not caplog.text


def test_a_peer_gets_of_an_early_module_only_what_calls_reach(peers, make_program, monkeypatch):
    monkeypatch.setenv("LAB_SECRET", "hunter2")
    source = "KEY = os.getenv('LAB_SECRET')\nRATE = 1\nclass Item:\n def get(self): return RATE"
    program = make_program(source, "config.RATE = v", "0", is_before_zlb=True, changes_first=True)
    program.run(
        "def items(): yield from (None, config.Item())\ndef get(x): return x and x.get() or model.read()"
    )
    with open_grid(peers, "peer") as grid:
        assert list(grid.map(program.script.get, program.script.items())) == [0, 2]
        blobs = grid._calls.program._program.blobs.values()
        assert not [blob for blob in blobs if b"hunter2" in blob.to_bytes()]


SECRETS = {
    "assigned": "KEY = read()",
    "timed": "import time\nKEY = {'a': read(), 'at': time.time()}",
    "stamped": "import time\nKEY = f'{read()} {time.time()}'",
    "derived": "KEY = (read(), RATE)",
}


@pytest.mark.parametrize("is_before_zlb", [False, True])
@pytest.mark.parametrize("kind", SECRETS)
def test_volunteers_get_changes_but_no_secret_that_an_import_has_read(
    peers, make_program, caplog, kind, is_before_zlb
):
    (path := peers.home / "secret").write_text("hunter2")
    source = f"RATE = 1\nPATH = {str(path)!r}\n"
    source += f"def read(): return os.path.exists(PATH) and Path(PATH).read_text()\n{SECRETS[kind]}"
    read = "config.RATE, 'hunter' in repr(config.KEY)"
    program = make_program(source, "config.RATE = v", read, is_before_zlb=is_before_zlb)
    with open_grid(peers, "peer", volunteers=True) as grid:
        rate, has_secret = grid.submit(program.script.call, 0).result()
        blobs = grid._calls.program._program.blobs.values()
        assert not [blob for blob in blobs if b"hunter2" in blob.to_bytes()]
    assert not has_secret
    assert "config.KEY" in caplog.text
    assert rate == 2


@pytest.mark.parametrize("volunteers", [False, True])
def test_a_detached_map_with_volunteers_holds_only_changes(make_program, tmp_path, volunteers):
    source = "KEY, RATE = os.urandom(8), 1"
    program = make_program(source, "config.RATE = v", "config.KEY, config.RATE", is_before_zlb=True)
    with zlb.Grid(1, volunteers=volunteers, state_dir=tmp_path) as grid:
        [(key, rate)] = grid.map(program.script.call, [0], detach=True).result(120)
    assert rate == 2
    assert (key == program.script.call(0)[0]) != volunteers


@pytest.mark.parametrize("is_before_zlb", [False, True])
def test_what_an_import_writes_into_another_module_is_a_change_once_zlb_is_imported(
    peers, make_program, is_before_zlb
):
    model = "config.KEY = socket.gethostname()"
    program = make_program("KEY = ''", "", "config.KEY", model, is_before_zlb=is_before_zlb)
    with open_grid(peers, "peer", volunteers=True) as grid:
        is_sent = grid.submit(program.script.call, 0).result() == socket.gethostname()
    assert is_sent != is_before_zlb


@pytest.mark.parametrize("change", ["", "config.TABLE[0] = v"])
def test_a_value_that_is_too_large_to_record_is_still_right(peers, make_program, monkeypatch, caplog, change):
    monkeypatch.setattr(module_digests, "RECORDED_ITEMS_MAX", 50)
    monkeypatch.setattr(watched_modules, "OFFERED_BYTES_MAX", 50)
    program = make_program("TABLE = [0] * 100", change, "config.TABLE[0]")
    with open_grid(peers, "peer") as grid:
        assert repr(grid.submit(program.script.call, 0).result()) == program.expect()[0]
        assert bool(grid._calls.program._modules.watcher.capture()[1]) == bool(change)
    assert not caplog.messages


@pytest.mark.parametrize(
    ("table", "change", "changes_first", "is_sent"),
    [
        ("bytearray(999)", "config.TABLE[0] = v", False, True),
        ("None", "config.TABLE = bytearray([v] * 999)", True, True),
        ("bytearray(999)", "config.TABLE[0] = v", True, False),
    ],
    ids=["changed after", "filled before", "changed before"],
)
def test_a_large_value_of_an_early_module_is_sent_or_else_named(
    make_program, monkeypatch, caplog, table, change, changes_first, is_sent
):
    monkeypatch.setattr(watched_modules, "OFFERED_BYTES_MAX", 500)
    monkeypatch.setattr(module_digests, "RECORDED_BYTES_MAX", 500)
    program = make_program(
        f"TABLE = {table}", change, "config.TABLE[0]", is_before_zlb=True, changes_first=changes_first
    )
    with zlb.Grid(1) as grid:
        assert grid.submit(program.script.call, 0).result() == 2 * is_sent
    assert ("config.TABLE has another value in the workers, and calls use that" in caplog.text) != is_sent


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("len('abc'[x:][:1])", "len('abc'[x:][:2])"),
        ("(0, 1)[x - 1]", "(0, 2)[x - 1]"),
        ("1 + (x in {1, 2})", "1 + (x in {0, 2})"),
        ("(lambda: x + 1)()", "(lambda: x + 2)()"),
    ],
    ids=["slice", "tuple", "set", "nested code"],
)
def test_functions_that_differ_only_in_a_constant_are_told_apart(make_program, caplog, first, second):
    module = f"RULES = [lambda x: {first}, lambda x: {second}]; RULE = RULES[0]"
    program = make_program(module, "config.RULE = config.RULES[1]", "config.RULE(0)")
    with zlb.Grid(1) as grid:
        assert grid.submit(program.script.call, 0).result() == 2
    assert not caplog.messages


def test_a_module_that_only_one_run_imports_and_changes_counts(make_program, peers, tmp_path):
    (peers.home / "lab_lazy.py").write_text("RATE = 1")
    program = make_program("", "", "0", call="import lab_lazy; return lab_lazy.RATE")
    with zlb.Grid(1) as grid:
        first = list(grid.map(program.script.draw, [0], checkpoint=tmp_path / "run.db"))
        program.run("import lab_lazy as lazy")
        assert list(grid.map(program.script.draw, [0], checkpoint=tmp_path / "other.db"))
        program.run("lazy.RATE = 2")
        with pytest.raises(zlb.ZlbError, match="the variables of lab_lazy"):
            grid.map(program.script.draw, [0], checkpoint=tmp_path / "run.db")
    assert first[0][0] == "1"


FACTORY = "@dataclasses.dataclass\nclass f: host: str = dataclasses.field(default_factory={})"


@pytest.mark.parametrize(
    "source",
    [
        "if socket.gethostname() == {host!r}:\n def f(): return 1\nelse:\n def f(): return 2",
        "class f:\n def __init__(self, host=socket.gethostname()): self.host = host",
        "class Hosts(enum.Enum): OWN = socket.gethostname()\ndef f(): return Hosts.OWN.value",
        "HOST = socket.gethostname()\n" + FACTORY.format("lambda: HOST"),
        FACTORY.format("functools.partial(str, socket.gethostname())"),
        FACTORY.format("(lambda host: lambda: host)(socket.gethostname())"),
        "import attrs\n@attrs.define\nclass f: host: str = attrs.Factory(socket.gethostname().lower)",
    ],
    ids=["branch", "default of a constructor", "enum", "factory", "partial", "closure", "attrs"],
)
def test_code_that_a_peer_defines_differently_causes_a_warning(peers, make_program, caplog, source):
    program = make_program(source.format(host=socket.gethostname()), "", "bool(config.f())")
    with open_grid(peers, "peer") as grid:
        grid.submit(program.script.call, 0).result()
    assert ["has another value on" in message for message in caplog.messages] == [True]


@pytest.mark.parametrize("place", ["local", "peer"])
def test_an_import_finds_its_files_in_a_call_with_files(peers, make_program, monkeypatch, caplog, place):
    """Locally that is any file of the program's directory. The changed variable makes a worker import early."""
    monkeypatch.chdir(peers.home)
    for name in ("sent", "unsent"):
        (peers.home / name).touch()
    name = "unsent" if place == "local" else "sent"
    source = f"FOUND, RATE = os.path.exists({name!r}), 1"
    program = make_program(source, "config.RATE = v" * (place == "peer"), "config.FOUND, os.listdir()")
    with open_grid(peers, place, files=["sent"]) as grid:
        assert grid.submit(program.script.call, 0).result() == (True, ["sent"])
    assert not caplog.text


def test_a_default_argument_that_changes_between_calls_causes_a_warning(make_program, caplog):
    program = make_program("def rate(options={}): return len(options)", "", "config.rate()")
    with zlb.Grid(1) as grid:
        for _ in range(2):
            assert not caplog.text
            grid.submit(program.script.call, 0).result()
            program.run("config.rate.__defaults__[0]['a'] = 1")
    assert "config.rate with the default arguments" in caplog.text


def test_two_grids_follow_one_variable(make_program):
    program = make_program("RATE = 1", "config.RATE = v", "config.RATE")
    with zlb.Grid(1) as first, zlb.Grid(1) as second:
        for grid, rate in ((first, 2), (second, 3), (first, 2)):
            program.change(rate)
            assert grid.submit(program.script.call, 0).result() == rate


@pytest.mark.parametrize("size", [1, 1 << 20])
def test_a_change_survives_an_interrupted_submit(make_program, size):
    program = make_program(f"TABLE = bytearray({size})", "config.TABLE[0] = v", "config.TABLE[0]")
    interrupt = mock.patch.object(watched_modules, "Comparison", side_effect=KeyboardInterrupt)
    with zlb.Grid(1) as grid:
        for value in (2, 3):
            program.change(value)
            with interrupt, pytest.raises(KeyboardInterrupt):
                grid.submit(program.script.call, 0)
            assert grid.submit(program.script.call, 0).result() == value


def test_a_large_value_is_compared_at_every_submit(make_program):
    program = make_program("TABLE = bytearray(1 << 20)", "", "config.TABLE[0]")
    with zlb.Grid(1) as grid:
        for value in (0, 0, 0, 0, 0, 0, 1, 2):
            program.run(f"config.TABLE[0] = {value}")
            assert grid.submit(program.script.call, 0).result() == value


@pytest.mark.parametrize(
    ("source", "read", "fails"),
    [
        ("", "os.getenv('LAB_RATE', '5')", True),
        ("", "'LAB_RATE' in os.environ", True),
        ("", "os.path.expandvars('$LAB_RATE')", True),
        ("RATE = os.getenv('LAB_RATE')", "config.RATE", True),
        ("RATE = os.getenv('LAB_RATE')", "os.getenv('LAB_RATE')", True),
        ("RATES = []\nRATES.append(os.getenv('LAB_RATE'))", "config.RATES", True),
        ("RATE = os.getenv('LAB_RATE')\ndef unused(): return RATE", "5", False),
        ("os.environ.setdefault('LAB_RATE', '5')", "int(os.environ['LAB_RATE'])", False),
        ("", "os.getenv('LAB_UNSET', 5)", False),
    ],
)
def test_a_call_fails_if_it_misses_a_variable_of_the_program(
    peers, make_program, monkeypatch, source, read, fails
):
    monkeypatch.setenv("LAB_RATE", "5")
    program = make_program(source, "", read)
    with open_grid(peers, "peer") as grid:
        for _ in range(2):
            future = grid.submit(program.script.call, 0)
            if fails:
                assert "env=['LAB_RATE']" in str(future.exception())
                assert type(future.exception()) is zlb.JobFailed
            else:
                assert future.result() == 5
        assert grid.submit(abs, -1).result() == 1


@pytest.mark.parametrize(
    ("source", "read", "error"),
    [
        ("os.environ.setdefault('LAB_RATE', '3')", "os.environ['LAB_RATE']", zlb.JobFailed),
        ("RATE = os.environ['LAB_RATE']", "5", KeyError),
    ],
    ids=["a default hides it", "the import needs it"],
)
def test_a_variable_that_an_import_misses_is_named(peers, make_program, monkeypatch, source, read, error):
    monkeypatch.setenv("LAB_RATE", "5")
    program = make_program(source, "", read)
    with open_grid(peers, "peer") as grid, pytest.raises(error, match=r"env=\['LAB_RATE'\]"):
        grid.submit(program.script.call, 0).result()


def test_a_peer_gets_the_time_zone_but_no_other_variable(peers, monkeypatch):
    monkeypatch.setenv("TZ", "LAB-3")
    monkeypatch.setenv("LAB_RATE", "5")
    with open_grid(peers, "peer") as grid:
        assert grid.submit(time.localtime, 0).result().tm_hour == 3
        assert "env=['LAB_RATE']" in str(grid.submit(os.getenv, "LAB_RATE").exception())


def test_an_initializer_must_not_give_all_workers_one_seed():
    with zlb.Grid(1, initializer=lambda: random.seed(1), max_tasks_per_child=1) as grid:
        first, second = (grid.submit(lambda: +random.random()) for _ in range(2))
        assert first.result() == random.Random(1).random()
        assert "generator that the initializer seeds" in str(second.exception())


def test_a_variable_that_only_a_later_call_needs_fails_that_one(peers, make_program, monkeypatch):
    monkeypatch.setenv("LAB_RATE", "5")
    program = make_program("RATE = os.getenv('LAB_RATE')\nclass Item:\n def get(self): return RATE", "", "5")
    with open_grid(peers, "peer") as grid:
        assert grid.submit(program.script.call, 0).result() == 5
        program.run("item = config.Item()\ndef get(x): return x.get()")
        with pytest.raises(zlb.JobFailed, match="LAB_RATE"):
            list(grid.map(program.script.get, iter([program.script.item])))


CONNECT = "sqlite3.connect(':memory:')"
UNSENDABLE = {
    "variable": ("DB = None", f"config.DB = {CONNECT}", "7 if config.DB else 1", "config.DB"),
    "entry": ("ALL = {}", f"config.ALL['db'] = {CONNECT}", "config.ALL['db'].execute", "config.ALL.db"),
    "instead of a number": (
        "DB = 0\ndef get():\n out = {}; out[0] = bool(DB); return out",
        f"config.DB = {CONNECT}",
        "config.get()",
        "config.DB",
    ),
    "pool of the module": (
        f"ALL = {{}}\ndef get():\n if not ALL: ALL['db'] = {CONNECT}\n return ALL['db']",
        "config.get()",
        "config.get().execute('select 7').fetchone()[0]",
        "",
    ),
    "instead of another": (f"DB = {CONNECT}", f"config.DB = {CONNECT}", "config.DB.execute", "config.DB"),
    "caught": (
        "DB = None\ndef get():\n try: return DB.execute\n except Exception: return 1",
        f"config.DB = {CONNECT}",
        "config.get()",
        "config.DB",
    ),
    "unused entry": ("ALL = {'n': 1}", f"config.ALL.update(n=7, db={CONNECT})", "config.ALL['n']", ""),
    "opened on first use": (
        f"DB = None\ndef get():\n global DB; DB = DB or {CONNECT}; return DB",
        "config.get()",
        "config.get().execute('select 7').fetchone()[0]",
        "",
    ),
    "one for each thread": (
        f"L = threading.local()\ndef get():\n L.db = getattr(L, 'db', None) or {CONNECT}; return L.db",
        "config.get()",
        "config.get().execute('select 7').fetchone()[0]",
        "",
    ),
    "pool of a library": (
        "POOL = argparse.Namespace(db=None)",
        f"config.POOL.db = {CONNECT}",
        "config.POOL.db or 7",
        "",
    ),
}


@pytest.mark.parametrize("kind", UNSENDABLE)
@pytest.mark.usefixtures("closing_databases")
def test_a_call_fails_if_it_uses_a_value_that_could_not_be_sent(make_program, kind):
    *idiom, named = UNSENDABLE[kind]
    program = make_program(*idiom)
    with zlb.Grid(1) as grid:
        future = grid.submit(program.script.call, 0)
        if named:
            with pytest.raises(zlb.JobFailed, match=f"{program.rename(named)}, .*initializer"):
                future.result()
        else:
            assert future.result() == 7
        assert grid.submit(abs, -1).result() == 1


def test_an_initializer_sets_what_could_not_be_sent(make_program):
    program = make_program(*UNSENDABLE["variable"][:3])
    program.run(f"prepare = lambda: setattr(config, 'D' + 'B', {CONNECT})")
    with zlb.Grid(1, initializer=program.script.prepare) as grid:
        assert grid.submit(program.script.call, 0).result() == 7


def test_each_thread_sends_its_own_context(make_program):
    program = make_program(
        "RATE = contextvars.ContextVar('RATE')", "config.RATE.set(v)", "config.RATE.get(1)"
    )
    with zlb.Grid(1) as grid, ThreadPoolExecutor(1) as thread:
        for _ in range(2):
            assert grid.submit(program.script.call, 0).result() == 2
            assert thread.submit(grid.submit, program.script.call, 0).result().result() == 1


def test_volunteers_get_nothing_that_only_the_function_around_a_call_uses(peers, make_program):
    source = "RATE = KEY = None\ndef load():\n global RATE, KEY; RATE, KEY = 2, 'hunter2'"
    program = make_program(source, "def main():\n config.load()\n return lambda: config.RATE", "0")
    with open_grid(peers, "peer", volunteers=True) as grid:
        assert grid.submit(program.script.main()).result() == 2
        assert not [
            blob for blob in grid._calls.program._program.blobs.values() if b"hunter2" in blob.to_bytes()
        ]


def test_volunteers_get_a_changed_variable_only_once_a_call_can_reach_it(peers, make_program):
    source = "RATE = KEY = None\nclass Item:\n def get(self): return KEY"
    program = make_program(source, "config.RATE, config.KEY = v, 'hunter2'", "config.RATE")
    program.run("item = config.Item()\ndef get(x): return x.get()")
    with open_grid(peers, "peer", volunteers=True) as grid:
        assert grid.submit(program.script.call, 0).result() == 2
        assert not [
            blob for blob in grid._calls.program._program.blobs.values() if b"hunter2" in blob.to_bytes()
        ]
        assert list(grid.map(program.script.get, iter([program.script.item]))) == ["hunter2"]
        assert grid.submit(program.script.get, program.script.item).result() == "hunter2"
