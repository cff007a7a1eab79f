"""A checkpoint compares only the fields that code reads of its options, if it uses them in no other way."""

from argparse import Namespace
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

import zlb
from zlb.calls.program.submitter.digests import ValueWalk
from zlb.calls.program.submitter.syntax_digests import PYTHON, SyntaxWalk
from zlb.maps.checkpoint.code_versions import CodeVersion, CurrentCode, KeyForm


class Summed(dict):
    def __missing__(self, key):
        return sum(self.values())


FIRST = {"rate": 1, "size": 2, "title": 3}
NARROW = {
    "def f(): return x.rate": Namespace,
    "def f(): return x.rate + g()\ndef g(): return x.size": SimpleNamespace,
    "def f(): return [x.rate for _ in 'a'], (lambda: x.size)()": Namespace,
    "def f(): return x['rate']": dict,
    "def f():\n try: return x['late']\n except KeyError: return 0": dict,
    "def f():\n try: return x.late\n except AttributeError: return 0": Namespace,
    "def make(y): return lambda: y.rate\nf = make(x)": Namespace,
}
WIDE = {
    "def f(): return x['sum']": Summed,
    "def f(): return g(x, 'rate')\ndef g(a, b): return str(a)": dict,
    "def f():\n class C: text = str(x)\n return x.rate, C.text": Namespace,
    "def f(): return x.rate, dict(vars(x))": Namespace,
    "def f(): return x.rate, dict(x.__dict__)": Namespace,
    "def f(): return x._get_kwargs()": Namespace,
    "def f(): return x.rate, f'{x}'": Namespace,
    "def f(): return x.rate, g()\ndef g(): return str(x)": Namespace,
    "def f(): return str(x), g()\ndef g(): return x.rate": Namespace,
    "def f(): return x.rate, eval('str(x)')": Namespace,
    "def f(): return x.rate, g()\ndef g(): return eval('str(x)')": Namespace,
    "def f(): return eval('str(x)'), g()\ndef g(): return x.rate": Namespace,
    "def f(): return x['rate'], list(x.items())": dict,
    "def f(): return [x[key] for key in ('rate', 'size', 'title')], 'late' in x": dict,
    "def make(y): return lambda: (y.rate, str(locals()))\nf = make(x)": Namespace,
    "def make(y): return lambda: (y.rate, str(y))\nf = make(x)": Namespace,
}


def define(source, options):
    variables = {"__name__": "__main__", "x": options}
    exec(source, variables)
    return variables["f"]


def digest(function):
    walk = SyntaxWalk()
    walk.add("f", function)
    return walk.parts


@pytest.mark.parametrize(("source", "kind"), (NARROW | WIDE).items())
@pytest.mark.parametrize("field", [*FIRST, "late"])
def test_the_digest_changes_exactly_if_the_result_does(source, kind, field):
    functions = [define(source, kind(**values)) for values in (FIRST, FIRST | {field: 9})]
    before, after = map(digest, functions)
    is_noticed = any(before[part] != after[part] for part in before.keys() & after.keys())
    assert is_noticed == (functions[0]() != functions[1]())


def test_a_refusal_names_the_field(tmp_path):
    def run(**values):
        function = define("def f(n): return n * x.rate", Namespace(**FIRST | values))
        with ThreadPoolExecutor(1) as engine, zlb.Grid(engine=engine) as grid:
            return list(grid.map(function, [2], checkpoint=tmp_path / "c.db"))

    assert run() == run(title="other") == [2]
    with pytest.raises(zlb.ZlbError, match=r"a change to x\.rate\. "):
        run(rate=2)


def test_a_variable_counts_as_reached_if_a_field_is_read():
    walk = SyntaxWalk()
    walk.add("f", define("def f(): return x['rate']", dict(FIRST)))
    assert walk.has_met(("__main__", "", "x")) and not walk.has_met(("__main__", "", "y"))


def test_reuse_prefers_an_earlier_releases_version_with_todays_options(tmp_path):
    def describe(factor, rate):
        function = define(f"def f(): return {factor} * x.rate", Namespace(rate=rate))
        return CurrentCode({"f": function}, None, tmp_path / "c.db")

    first, second = describe(1, rate=2), describe(1, rate=3)
    whole = first._list_parts(first._walk_code(ValueWalk, None))
    older = CodeVersion(1, 1, whole, [KeyForm("code on 3.14", python=PYTHON)])
    latest = CodeVersion(2, 2, second.parts, [second.form])
    assert describe(10, rate=2).choose_version([latest, older], {1: 1, 2: 1}, "reuse", "c.db") is older
