"""A sweep that resets a cache which only its calls have filled gets a warning. Other sweeps get none."""

import pickle
import runpy
import subprocess
import sys
from functools import partial
from textwrap import indent

import pytest

from zlb.calls.packing.own_modules import see_program
from zlb.calls.program.submitter import doubts, lost_resets
from zlb.calls.program.submitter.environment import NamedVariables
from zlb.calls.program.submitter.module_state import ModuleWatcher
from zlb.calls.program.submitter.worker_reports import WorkerReports

TABLE = """
CACHE = {}
def score(k):
    if k not in CACHE:
        CACHE[k] = ALPHA * k
    return CACHE[k]
def configure(alpha):
    global ALPHA
    ALPHA = alpha
    _forget()
def _forget():
    CACHE.clear()
"""
SEEDED = """
CACHE = {0: 0}
def score(k):
    cache = CACHE
    return cache.setdefault(k, ALPHA * k)
"""
PASSED_ON = """
CACHE = {}
def recall(table, k):
    return table.setdefault(k, ALPHA * k)
def score(k):
    return recall(CACHE, k)
"""
FUNCTION = """
@functools.cache
def table(k):
    return ALPHA * k
def score(k):
    return table(k)
"""
LAZY = """
_fit = None
def score(k):
    global _fit
    if _fit is None:
        _fit = ALPHA
    return _fit * k
def configure(alpha):
    global ALPHA, _fit
    ALPHA, _fit = alpha, None
"""
FLAG = """
is_ready, FIT = False, [0]
def score(k):
    global is_ready
    if not is_ready:
        FIT[0], is_ready = ALPHA, True
    return FIT[0] * k
"""
STATE = """
STATE = {"fit": None}
def score(k):
    if STATE["fit"] is None:
        STATE["fit"] = ALPHA
    return STATE["fit"] * k
"""
CLASS = """
class Model:
    cache, fit = {}, None
    @classmethod
    def score(cls, k):
        cls.fit = cls.fit or ALPHA
        return cls.cache.setdefault(k, cls.fit * cls.scale(k) // ALPHA)
    @staticmethod
    @functools.cache
    def scale(k):
        return ALPHA * k
    @classmethod
    def drop(cls):
        cls.fit = None
def score(k):
    return Model.score(k)
"""
OBJECT = """
class Engine:
    def __init__(self, beta=1):
        self._beta, self.cache, self._fit = beta, {}, None
    def score(self, k):
        if self._fit is None:
            self._fit = ALPHA * self._beta
        return self.cache.setdefault(k, self._fit * k) + 0 * self.table * self.look_up(k)
    @functools.cached_property
    def table(self):
        return ALPHA
    @functools.lru_cache
    def look_up(self, k):
        return ALPHA
    def reset(self):
        self.cache = {}
    @property
    def beta(self):
        return self._beta
    @beta.setter
    def beta(self, beta):
        self._beta = beta
        self.cache.clear()
    def drop_fit(self):
        self._fit = None
engine = Engine()
def score(k):
    return engine.score(k)
"""
KEYED = """
KEYED, LIMIT, EXTRA, UNUSED, COUNT = {}, None, [], {}, 0
def score(k):
    if len(KEYED) > 100:
        KEYED.clear()
    return KEYED.setdefault((ALPHA, k), ALPHA * k) + len(EXTRA) + (LIMIT or 0)
def other(k):
    return UNUSED.setdefault(k, k)
"""
LOADED_ONCE = """
class Network:
    def __init__(self, limit=None):
        self._weights, self.limit = None, limit
    def load(self):
        if self._weights is None:
            self._weights = 1
        return self._weights
    def unload(self):
        self._weights = None
NETWORK, SETTINGS = Network(), None
def describe():
    _weights = None
    Network()
    return _weights
@functools.cache
def load():
    return 1
def score(k):
    return load() * NETWORK.load() * ALPHA * k
"""
SET = "model.ALPHA = alpha; "
RESETS = [
    (TABLE, SET + "model.CACHE.clear()", "CACHE"),
    (TABLE, SET + "model.CACHE = {}", "CACHE"),
    (TABLE, SET + "setattr(model, 'CACHE', dict())", "CACHE"),
    (TABLE, SET + "from sweep_model import CACHE as table; table.clear()", "CACHE"),
    (TABLE, "model.configure(alpha)", "CACHE"),
    (TABLE, "import sweep_helper; sweep_helper.prepare(alpha)", "CACHE"),
    (SEEDED, SET + "model.CACHE = {0: 0}", "CACHE"),
    (PASSED_ON, SET + "model.CACHE = {}", "CACHE"),
    (FUNCTION, SET + "model.table.cache_clear()", "table"),
    (FUNCTION, "model.ALPHA = alpha\nfor cached in (model.table,): cached.cache_clear()", "table"),
    (LAZY, SET + "model._fit = None", "_fit"),
    (LAZY, "model.configure(alpha)", "_fit"),
    (FLAG, SET + "model.is_ready = False", "is_ready"),
    (STATE, SET + "model.STATE['fit'] = None", "STATE.fit"),
    (CLASS, SET + "model.Model.cache.clear()", "Model.cache"),
    (CLASS, SET + "model.Model.cache = {}", "Model.cache"),
    (CLASS, SET + "model.Model.drop()", "Model.fit"),
    (CLASS, SET + "model.Model.scale.cache_clear()", "Model.scale"),
    (OBJECT, SET + "model.engine.cache.clear()", "engine.cache"),
    (OBJECT, SET + "model.engine.reset()", "engine.cache"),
    (OBJECT, SET + "model.engine.drop_fit()", "engine._fit"),
    (OBJECT, SET + "model.engine = model.Engine()", "engine._fit engine.cache engine.table"),
    (OBJECT, "model.engine.beta = alpha", "engine.cache"),
    (OBJECT, SET + "vars(model.engine).pop('table', None)", "engine.table"),
    (OBJECT, SET + "model.engine.look_up.cache_clear()", "Engine.look_up"),
]
HARMLESS = [
    (TABLE, "model.CACHE.clear()"),
    (TABLE, SET + "model.CACHE.clear(); model.CACHE.update({9: 9} if alpha != 2 else {})"),
    (LOADED_ONCE, SET + "model.NETWORK.limit = None"),
    (KEYED, "model.ALPHA = alpha"),
    (KEYED, SET + "model.LIMIT = None; model.EXTRA = []"),
    (KEYED, SET + "model.UNUSED.clear()"),
    (KEYED, "model.COUNT = alpha; model.KEYED.clear()"),
    (KEYED, SET + "score = lambda k: model.score(k)"),
    (LOADED_ONCE, SET + "model.describe()"),
    (LOADED_ONCE, SET + "model.NETWORK.load()"),
    (OBJECT + "engine = None", "model.engine = model.Engine(alpha)"),
]
HELPER = (
    "import sweep_model\ndef prepare(alpha):\n    sweep_model.ALPHA = alpha\n    sweep_model.CACHE.clear()\n"
)


def write_sweep(directory, model, step, head=""):
    (directory / "sweep_model.py").write_text(f"import functools\nALPHA = 1\n{model}")
    (directory / "sweep_helper.py").write_text(HELPER)
    loop = f"for alpha in 1, 2, 3:\n{indent(step, '    ')}\n    print(sum(run(model.score, [1, 2, 5])))\n"
    (directory / "sweep.py").write_text(f"{head}\nimport sweep_model as model\n{loop}")
    return directory / "sweep.py"


@pytest.fixture
def list_named(tmp_path, monkeypatch):
    """Return a function that plays a sweep without workers, and returns the caches that warnings have named."""
    topics = []
    monkeypatch.syspath_prepend(tmp_path)
    for module in doubts, lost_resets:
        monkeypatch.setattr(module, "warn_once", lambda topic, _: topics.append(topic))

    def capture(watcher, function, _items):
        see_program()
        watcher.watch(pickle.dumps(function))
        watcher.capture()
        return ()

    def play(model, step, is_local=False):
        run = partial(capture, ModuleWatcher(WorkerReports(NamedVariables()), is_local))
        runpy.run_path(str(write_sweep(tmp_path, model, step)), {"run": run}, "__main__")
        return sorted(topic.removeprefix("reset of sweep_model.") for topic in topics)

    yield play
    for name in "sweep_model", "sweep_helper":
        sys.modules.pop(name, None)


@pytest.mark.parametrize(("model", "step", "caches"), RESETS, ids=[step for _, step, _ in RESETS])
def test_a_lost_reset_is_named(list_named, model, step, caches):
    assert list_named(model, step) == caches.split()


@pytest.mark.parametrize(("model", "step"), HARMLESS, ids=[step for _, step in HARMLESS])
def test_a_harmless_sweep_stays_quiet(list_named, model, step):
    assert list_named(model, step) == []


@pytest.mark.parametrize("data", ["[str(n) for n in range(300)]", "{'rows': [(n,) for n in range(300)]}"])
def test_with_much_data_a_reset_is_named_without_a_walk(list_named, monkeypatch, data):
    monkeypatch.setattr(lost_resets, "WALK_WORK_MAX", 200)
    monkeypatch.setattr(doubts.Doubts, "count_reached", lambda _: pytest.fail("it has walked"))
    assert list_named(f"{TABLE}DATA = {data}", SET + "model.CACHE.clear()", is_local=True) == ["CACHE"]


def test_a_buffer_of_a_megabyte_causes_no_needless_warning(list_named):
    model = f"{KEYED}\nDATA = bytearray(1 << 20)"
    assert list_named(model, "model.COUNT = alpha; model.KEYED.clear()") == []


def test_a_reset_in_an_earlier_cell_of_a_notebook_is_named(list_named):
    assert list_named(TABLE, SET + "_ih = ['model.CACHE.clear()']") == ["CACHE"]


@pytest.mark.slow
def test_the_warning_names_a_remedy_that_works(tmp_path, environment):
    def run(head, step):
        script = write_sweep(tmp_path, TABLE, SET + step, f"import zlb\n{head}")
        return subprocess.run(
            [sys.executable, script], env=environment, capture_output=True, text=True, check=True
        )

    stale = run("run = zlb.Pool(1).map", "model.CACHE.clear()")
    assert stale.stderr.count("sweep_model.ALPHA, but its reset of sweep_model.CACHE") == 1
    assert "new Grid or Pool for each setting" in stale.stderr
    fresh = run("", "model.CACHE.clear(); run = zlb.Pool(1).map")
    assert (fresh.stdout.split(), fresh.stderr) == (["8", "16", "24"], "")
