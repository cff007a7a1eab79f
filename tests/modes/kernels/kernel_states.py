"""The pieces of kernels whose hits depend on the program's state: aliases, variables, and the process itself."""

from textwrap import dedent, indent
from typing import NamedTuple


class Route(NamedTuple):
    """A store of the integer, and another way to read it."""

    setup: str
    store: str
    read: str


class Setting(NamedTuple):
    """A value, which is `$v` at first. The statement `change` gives it the value of the variable `v`."""

    setup: str
    read: str
    change: str
    may_fail: bool = False
    """Whether it cannot be copied, so that a change may fail the search."""


class Quirk(NamedTuple):
    """An expression that a naive copy, or another process, would compute differently."""

    setup: str
    read: str
    may_stay: bool = False
    """Whether other machines may be refused."""
    is_copied: bool = True


HEAD = (
    "import array, collections, dataclasses, decimal, enum, functools, hashlib, re, threading, types, zlib\n"
)
HEAD += "import numpy as np\nimport zlb\n"
BLOCK = "class Block:\n    def __init__(self):\n        self.nonce, self.data = 0, 'y'\nblock = Block()\n"
ROUTES = {
    "none": Route("", "pass", "n"),
    "cell": Route(
        """
        def make_pair():
            nonce = 0
            def put(n):
                nonlocal nonce
                nonce = n
            return put, lambda: nonce
        put, get = make_pair()
        """,
        "put(n)",
        "get()",
    ),
    "global": Route(
        "def put(n):\n    global nonce\n    nonce = n\nREADERS = {'a': lambda: nonce}",
        "put(n)",
        "READERS['a']()",
    ),
    "view": Route(
        "header = np.zeros(16, 'u1')\nword = header[8:12].view('<u4')", "word[0] = n", "header.tobytes()"
    ),
    "two views": Route(
        "word, tail = (lambda base: (base[8:12].view('<u4'), base[:4:-1]))(np.zeros(16, 'u1'))",
        "word[0] = n",
        "tail.tobytes()",
    ),
    "nested view": Route(
        "PARTS = {'all': np.zeros((3, 4), 'i8')}\nPARTS['column'] = [PARTS['all'].T[1]]",
        "PARTS['column'][0][2] = n",
        "PARTS['all'].tolist()",
    ),
    "memoryview": Route(
        "raw = bytearray(12)\nword = memoryview(raw)[4:8].cast('I')", "word[0] = n", "bytes(raw)"
    ),
    "frombuffer": Route(
        "raw = array.array('q', [1, 2])\nwords = np.frombuffer(raw, 'i8')", "words[1] = n", "raw[1]"
    ),
    "__dict__": Route(f"{BLOCK}fields = block.__dict__", "block.nonce = n", "fields"),
    "dict view": Route("record = {'nonce': 0}\nitems = record.items()", "record['nonce'] = n", "list(items)"),
    "proxy": Route(
        "record = {}\nseen = types.MappingProxyType(record)", "record['nonce'] = n", "seen['nonce']"
    ),
    "method": Route("cells = [0] * 40\nput = cells.__setitem__", "put(3, n)", "cells[3]"),
    "class": Route(
        "class Shared:\n    nonce = 0\n    def read(self):\n        return self.nonce\nreader = Shared().read",
        "Shared.nonce = n",
        "reader()",
    ),
}
SETTINGS = {
    "variable": Setting("REST = $v", "REST", "REST = v"),
    "dict": Setting("RULES = {'rest': $v}", "RULES['rest']", "RULES['rest'] = v"),
    "nested": Setting(
        "RULES = ({'rest': [0, {$v}]},)", "max(RULES[0]['rest'][1])", "RULES[0]['rest'][1].add(v)"
    ),
    "long list": Setting("ROW = [$v] * 99", "ROW[n % 99]", "ROW[:] = [v] * 99"),
    "array": Setting("TABLE = np.full(9, $v)", "int(TABLE[n % 9])", "TABLE[:] = v"),
    "bytearray": Setting("SALT = bytearray([$v])", "SALT[0]", "SALT[0] = v"),
    "object": Setting(
        "@dataclasses.dataclass(slots=True)\nclass Rules:\n    rest: int\nrules = Rules($v)",
        "rules",
        "rules.rest = v",
    ),
    "class": Setting("class Limits:\n    rest = $v", "Limits.rest", "Limits.rest = v"),
    "method's global": Setting(
        "REST = $v\nclass Reader(collections.namedtuple('Base', 'a')):\n    @property\n"
        "    def rest(self):\n        return REST",
        "Reader(1).rest",
        "REST = v",
    ),
    "closure": Setting(
        "def hold(rest):\n    return lambda: rest\nread = hold($v)",
        "read()",
        "read.__closure__[0].cell_contents = v",
    ),
    "helper": Setting("def rest():\n    return $v", "rest()", "rest = functools.partial(int, v)"),
    "cached": Setting(
        "REST = $v\n@functools.cache\ndef rest(n):\n    return REST",
        "rest(n % 3)",
        "REST = v; rest.cache_clear()",
    ),
    "filled cache": Setting(
        "DRAWN = [$v]\n@functools.cache\ndef rest():\n    return DRAWN.pop()\nrest()\nDRAWN.append(-1)",
        "rest()",
        "DRAWN.append(v); rest.cache_clear(); rest()",
    ),
    "named tuple": Setting(
        "ROWS = [collections.namedtuple('Row', 'rest')([$v])]", "ROWS[0].rest[0]", "ROWS[0].rest[0] = v"
    ),
    "namespace": Setting("options = types.SimpleNamespace(rest=$v)", "options.rest", "options.rest = v"),
    "key": Setting(
        """
        @dataclasses.dataclass(frozen=True)
        class Key:
            name: str
            def find(self):
                return BY_KEY[self]
        BY_KEY = {Key('a'): $v}
        """,
        "Key('a').find()",
        "BY_KEY[Key('a')] = v",
    ),
    "deep": Setting(
        "class Link:\n    def __init__(self, following):\n        self.following, self.rest = following, $v\n"
        "LAST = Link(None)\nFIRST = functools.reduce(lambda chain, _: Link(chain), range(20_000), LAST)",
        "FIRST.rest, LAST.rest",
        "LAST.rest = v",
        may_fail=True,
    ),
    "many objects": Setting(
        "class Row:\n    def __init__(self, rest):\n        self.cells = [rest]\n"
        "ROWS = [Row($v) for _ in range(3000)]\nLAST = ROWS[-1].cells",
        "ROWS[n % 3000].cells, ROWS[-1].cells is LAST",
        "for row in ROWS: row.cells[0] = v",
    ),
    "many named tuples": Setting(
        "Row = collections.namedtuple('Row', 'cells')\nROWS = [Row([$v]) for _ in range(3000)]\nLAST = ROWS[-1].cells",
        "ROWS[n % 3000].cells, ROWS[-1].cells is LAST",
        "for row in ROWS: row.cells[0] = v",
    ),
    "large": Setting(
        "HUGE = np.zeros(70 << 20, 'u1')\nHUGE[5] = $v", "int(HUGE[5])", "HUGE[5] = v", may_fail=True
    ),
    "hash object": Setting(
        "PREFIX = hashlib.md5(bytes([$v]))", "PREFIX.digest()", "PREFIX.update(b'x')", may_fail=True
    ),
}
WRAP_ESCAPE = "re.escape = lambda text, escape=re.escape: '[a]' if text == 'a' else escape(text)"
"""It still escapes correctly: libraries such as Dask's cannot be imported otherwise."""
QUIRKS = {
    "none": Quirk("", "0"),
    "hash of a number": Quirk("", "hash((n, 2.5))"),
    "hash of text": Quirk("", "hash(f'user{n}')", may_stay=True),
    "caught hash": Quirk(
        "def guess():\n    try:\n        return hash('a')\n    except Exception:\n        return 0",
        "guess()",
        True,
    ),
    "hash of an object": Quirk("class Token: pass\nTOKEN = Token()", "hash(TOKEN)", True, is_copied=False),
    "id": Quirk("THING = [1]", "id(THING)", True, is_copied=False),
    "global set": Quirk(
        "MINERS = [{'ann', 'bob', 'cy', 'di', 'ed', 'flo'}]", "str(MINERS), ''.join(MINERS[0])"
    ),
    "thinned set": Quirk(
        "KEPT = set(range(200))\nKEPT.intersection_update({8, 64, 130, 199})\nKEPT.add(1)", "list(KEPT)"
    ),
    "local set": Quirk(
        "def letters(n):\n    return set('abcdef' + str(n))", "''.join(letters(n))", True, is_copied=False
    ),
    "sorted set": Quirk(
        "def letters(n):\n    return set(str(n))", "sorted(letters(n)), len(letters(n) | {'1'})"
    ),
    "repr": Quirk("class Payment: pass\nPAYMENTS = [Payment(), Payment()]", "f'{PAYMENTS}'"),
    "enum": Quirk("class Colour(enum.Enum):\n    RED = 1\nPAINT = [Colour.RED]", "PAINT[0] is Colour.RED"),
    "replaced": Quirk("hashlib.sha1 = hashlib.sha256", "hashlib.sha1(b'').digest()", True, is_copied=False),
    "wrapped": Quirk(WRAP_ESCAPE, "re.escape('a')", True, is_copied=False),
    "environment": Quirk("import os\nos.environ['QUIRK'] = 'a'", "os.getenv('QUIRK')", True, is_copied=False),
    "decimal": Quirk("", "str(decimal.Decimal(1) / 7)"),
    "lock": Quirk("LOCK = threading.Lock()", "LOCK.locked()", True, is_copied=False),
    "globals": Quirk("OPTIONAL = 5", "globals().get('OPTIONAL')", True, is_copied=False),
}


def write_kernel(route: str, setting: str, quirk: str, value: int) -> str:
    """Return a module with the kernel `puzzle`, and the function `change`. Python computes it, because of `re`."""
    stored, held, odd = ROUTES[route], SETTINGS[setting], QUIRKS[quirk]
    setups = "\n".join(dedent(piece.setup).strip() for piece in (stored, held, odd)).replace("$v", str(value))
    body = (
        f"re.compile(str(n % 2))\n{stored.store}\nparts = {stored.read}, {held.read}, ({odd.read}), n % 2\n"
    )
    body += "return zlib.crc32(repr(parts).encode()) % 7 == 0"
    change = f"def change(v):\n    global REST, rest\n    {held.change}\n"
    return f"{HEAD}{setups}\n\n{change}\n@zlb.kernel\ndef puzzle(n: int):\n{indent(body, '    ')}\n"
