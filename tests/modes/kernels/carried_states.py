"""Kernels that store something outside their call: those whose hits depend on earlier integers, and the others.

Each is a setup and the body of `puzzle(n)`. The variable that carries the state is named `state`, or begins so.
"""

from textwrap import dedent, indent

HEAD = (
    "import collections, contextlib, copy, dataclasses, functools, hashlib, heapq, itertools, json, logging\n"
)
HEAD += (
    "import array, graphlib, io, operator, random, re, struct, types, zlib\nimport numpy as np\nimport zlb\n"
)
BOX = "class Box:\n    def __init__(self):\n        self.x, self.rows = 0, [[1]]\n"
TALLY = "class Tally:\n    def __init__(self):\n        self.total = 0\n"
TALLY += "    def add(self, n):\n        self.total += n\n        return self.total\n"
COUNTED = "class state:\n    made = 0\n"
CACHED = "@functools.cache\ndef state():\n    return "
SEEN = "r = n * n % 97\nis_new = r not in state\n"
GROWING = "state = collections.defaultdict(int)"
SORTER = "graphlib.TopologicalSorter({i + 1: [i] for i in range(9999)})"
TAKE_READY = "(ready,) = {0}.get_ready()\n{0}.done(ready)\nreturn ready % 9 == 0"
DEFLATE = "return len({0}.compress(b'%d' % n) + {0}.flush(zlib.Z_SYNC_FLUSH)) == 9"
LAZY = "global state\nif state is None:\n    state = [i * i for i in range(9)]\n"
CARRIED = {
    "result that only one branch stores": (
        "state = [[]]",
        "if n % 2:\n    state[0][:] = [n] * (n % 3)\n    return False\nreturn len(str(state)) - 4",
    ),
    "count": ("state = 0", "global state\nif n % 3 == 0:\n    state += 1\n    return state == 80"),
    "sum": ("state = 0.0", "global state\nstate = state + n\nreturn state % 11 == 0"),
    "record": (
        "state = 0",
        "global state\nif n * n % 997 > state:\n    state = n * n % 997\n    return True",
    ),
    "previous": ("state = 0", "global state\ngap, state = n * n % 13 - state, n * n % 13\nreturn gap == 1"),
    "stored sometimes": ("state = 0", "global state\nif n % 5 == 0:\n    state = n\nreturn state % 7 == 3"),
    "stored in a loop": (
        "state = 0",
        "global state\nfor i in range(n % 2):\n    state = n\nreturn state % 7 == 3",
    ),
    "stored after and": (f"{BOX}state = Box()", "n % 2 and setattr(state, 'x', n)\nreturn state.x % 7 == 3"),
    "early return": (
        "state = 0\ndef put(n):\n    global state\n    if n % 2:\n        return\n    state = n",
        "put(n)\nreturn state % 7 == 3",
    ),
    "through a store": (
        "state = last = 0",
        "global state, last\nstate += 1\nlast = state\nreturn last % 9 == 0",
    ),
    "break": (
        "state = 0",
        "global state\nstate += 1\nfor i in range(9):\n    if i > state % 9:\n        break\n"
        "    n += 1\nreturn n % 7 == 0",
    ),
    "while": ("state = 0", "global state\nwhile state < n // 9:\n    state += 1\n    n = -1\nreturn n < 0"),
    "match": ("state = 0", "global state\nstate += 1\nmatch state % 9:\n    case 0:\n        return True"),
    "cell": (
        "def make():\n    state = 0\n    def step():\n        nonlocal state\n        state += 1\n"
        "        return state\n"
        "    return step\nstep = make()",
        "return step() % 9 == 0",
    ),
    "set": ("state = set()", f"{SEEN}state.add(r)\nreturn is_new"),
    "set in place": ("state = set()", f"{SEEN}alias = state\nalias |= {{r}}\nreturn is_new"),
    "bound method": ("state = set()\nstate_add = state.add", f"{SEEN}state_add(r)\nreturn is_new"),
    "list": ("state = []", "state.append(n)\nreturn len(state) % 9 == 0"),
    "last item": ("state = [0]", "former = state[0]\nstate[-1] = n * n\nreturn former % 7 == 1"),
    "dict": ("state = {}", f"{SEEN}state[r] = n\nreturn is_new"),
    "key": ("state = {'n': 0}", "state['n'] += 1\nreturn state.get('n') % 9 == 0"),
    "setdefault": ("state = {}", "return state.setdefault(n * n % 97, n) == n"),
    "groups": (
        "state = collections.defaultdict(list)",
        "state[n % 7].append(n)\nreturn len(state[n % 7]) == 5",
    ),
    "KeyError": (
        "state = {}",
        "try:\n    state[n * n % 97]\nexcept KeyError:\n    state[n * n % 97] = 1\n    return True",
    ),
    "suppress": (
        "state = {}",
        "with contextlib.suppress(KeyError):\n    state[n * n % 97]\n    return False\n"
        "state[n * n % 97] = 1\nreturn True",
    ),
    "rows": ("state = [[0] for _ in range(99)]", "state[n % 99][0] += 1\nreturn state[0][0] == 2"),
    "loop over rows": (
        "state = [[0], [1]]",
        "for i, row in enumerate(state):\n    row[0] += i\nreturn state[1][0] % 9 == 0",
    ),
    "array": (
        "state = np.zeros((3, 3), int)",
        "row = state[n % 3]\nrow[1] += 1\nreturn int(state.sum()) % 9 == 0",
    ),
    "view": (
        "raw = bytearray(8)\nstate = memoryview(raw).cast('I')",
        "state[0] += 1\nreturn raw[0] % 9 == 0",
    ),
    "row in place": (
        "state = [[] for _ in range(99)]",
        "row = state[n % 99]\nrow += [n]\nreturn len(state[0]) == 2",
    ),
    "array in place": ("state = np.zeros(2, int)", "sums = state\nsums += n\nreturn int(state[0]) % 9 == 0"),
    "window": (
        "state = collections.deque(maxlen=3)",
        "state.append(n)\nreturn sum(state) % 9 == 0 and state[0] < n",
    ),
    "Counter": ("state = collections.Counter()", "state[n % 7] += 1\nreturn state[n % 7] == 5"),
    "pair": ("state = (0, 1)", "global state\na, b = state\nstate = b, (a + b) % 97\nreturn a % 9 == 0"),
    "walrus": ("state = 0", "global state\nreturn (state := state + 1) % 9 == 0"),
    "sieve": (
        "state = []",
        "if n < 2 or any(n % p == 0 for p in state):\n    return False\nstate.append(n)\nreturn True",
    ),
    "made at first": (
        "state = None",
        "global state\nif state is None:\n    state = [n]\nreturn n == state[0] + 5",
    ),
    "globals()": ("state = 0", "globals()['state'] += 1\nreturn state % 9 == 0"),
    "getattr": (
        f"{BOX}state = Box()",
        "setattr(state, 'y', getattr(state, 'y', 0) + 1)\nreturn state.y % 9 == 0",
    ),
    "hasattr": (f"{BOX}state = Box()", "is_first = not hasattr(state, 'y')\nstate.y = 1\nreturn is_first"),
    "callable": (f"{TALLY}Tally.__call__ = Tally.add\nstate = Tally()", "return state(n) % 9 == 0"),
    "operator": (f"{TALLY}Tally.__add__ = Tally.add\nstate = Tally()", "return (state + n) % 9 == 0"),
    "length": (
        "state = []\nclass Size:\n    def __len__(self):\n        return len(state)\nsize = Size()",
        "state.append(n)\nreturn len(size) % 9 == 0",
    ),
    "running generator": ("state = (i * i + 2 for i in itertools.count())", "return next(state) % 9 == 0"),
    "context": (
        "state = []\n@contextlib.contextmanager\ndef step():\n    state.append(1)\n    yield len(state)",
        "with step() as size:\n    return size % 9 == 0",
    ),
    "unbound method": ("state = set()", f"{SEEN}set.add(state, r)\nreturn is_new"),
    "own class of list": (
        "class Log(list): pass\nstate = Log()",
        "state.append(n)\nreturn len(state) % 9 == 0",
    ),
    "class's list": (
        "class state:\n    rows = []\n    def add(self):\n        self.rows.append(1)\n        return len(self.rows)",
        "return state().add() % 9 == 0",
    ),
    "store in a helper": (
        "state = flag = 0\ndef mark():\n    global flag\n    flag = 1",
        "global state, flag\nstate += 1\nflag = 0\nif state % 9 == 0:\n    mark()\nreturn flag",
    ),
    "local function": (
        "state = 0",
        "global state\nstate += 1\nflag = 0\ndef mark():\n    nonlocal flag\n    flag = 1\n"
        "state % 9 or mark()\nreturn flag",
    ),
    "either object": (
        f"{BOX}state, other = Box(), Box()",
        "(state if n % 5 == 0 else other).x = n\nreturn state.x % 7 == 3",
    ),
    "a view's item": (
        "state = np.zeros((2, 2), int)",
        "if n % 5 == 0:\n    state.T[1] = n\nstate.flat[1] = 0\nreturn int(state.sum()) % 7 == 3",
    ),
    "heap": ("state = []", "heapq.heappush(state, -(n * n % 997))\nreturn state[0] == -(n * n % 997)"),
    "attribute": (f"{BOX}state = Box()", "state.x += 1\nreturn state.x % 9 == 0"),
    "nested": (f"{BOX}state = Box()", "state.rows[0].append(n)\nreturn len(str(vars(state))) % 9 == 0"),
    "namespace": ("state = types.SimpleNamespace(x=0)", "state.x += 1\nreturn state.x % 9 == 0"),
    "slots": (
        "@dataclasses.dataclass(slots=True)\nclass Box:\n    x: int\nstate = Box(0)",
        "state.x += 1\nreturn state.x % 9 == 0",
    ),
    "method": (f"{TALLY}state = Tally()", "return state.add(n) % 9 == 0"),
    "one of many": (f"{TALLY}state = [Tally() for _ in range(99)]", "return state[n % 99].add(n) % 9 == 0"),
    "inherited": (
        f"{TALLY}class Twice(Tally):\n    def add(self, n):\n        return super().add(2 * n)\nstate = Twice()",
        "return state.add(n) % 9 == 0",
    ),
    "property": (
        "class Clock:\n    now = 0\n    @property\n    def tick(self):\n        self.now += 1\n"
        "        return self.now\nstate = Clock()",
        "return state.tick % 9 == 0",
    ),
    "class": (
        "class state:\n    made = 0\n    def __init__(self):\n        state.made += 1",
        "return state().made % 9 == 0",
    ),
    "held by a new object": (
        "@dataclasses.dataclass\nclass Walk:\n    seen: list\nstate = []",
        "Walk(state).seen.append(n)\nreturn len(state) % 9 == 0",
    ),
    "argument": (
        "state = []\ndef push(rows, n):\n    rows.append(n)\n    return len(rows)",
        "return push(n=n, rows=state) % 9 == 0",
    ),
    "default": (
        "def push(n, state=[]):\n    state.append(n)\n    return len(state)",
        "return push(n) % 9 == 0",
    ),
    "function's attribute": (
        "def state():\n    state.calls += 1\n    return state.calls\nstate.calls = 0",
        "return state() % 9 == 0",
    ),
    "table of functions": (
        "state = []\nSTEPS = [lambda: state.append(1), lambda: len(state) % 9 == 0]",
        "return STEPS[n % 2]()",
    ),
    "callback": (
        "state = []",
        "list(map(lambda i: state.append(i), [n]))\nreturn sum(1 for _ in state) % 9 == 0",
    ),
    "generator": (
        "state = []\ndef sizes():\n    state.append(1)\n    yield len(state)",
        "return sum(sizes()) % 9 == 0",
    ),
    "decorator": (
        "state = []\ndef counted(f):\n    @functools.wraps(f)\n    def call(*args):\n        state.append(1)\n"
        "        return f(*args)\n    return call\n@counted\ndef size(n):\n    return len(state)",
        "return size(n) % 9 == 0",
    ),
    "iterator": ("state = itertools.count(5)", "return next(state) % 9 == 0"),
    "random": ("state = random.Random(1)", "return state.random() < 0.1"),
    "NumPy's random": ("state = np.random.default_rng(1)", "return bool(state.random() < 0.1)"),
    "hash": ("state = hashlib.md5()", "state.update(b'x')\nreturn state.digest()[0] < 30"),
    "no source": (
        "state = 0\nexec('def step():\\n    global state\\n    state += 1\\n    return state')",
        "return step() % 9 == 0",
    ),
    "class counter": (COUNTED, "state.made += 1\nreturn state.made % 9 == 0"),
    "class method": (
        f"{COUNTED}    @classmethod\n    def draw(cls):\n        cls.made += 1\n        return cls.made",
        "return state.draw() % 9 == 0",
    ),
    "type of self": (
        f"{COUNTED}    def __init__(self):\n        type(self).made += 1\n        self.id = type(self).made",
        "return state().id % 9 == 0",
    ),
    "class of self": (
        f"{COUNTED}    def __init__(self):\n        self.__class__.made += 1",
        "return state().made % 9 == 0",
    ),
    "cached dict": (f"{CACHED}{{'k': 0}}", "own = state()\nown['k'] += 1\nreturn own['k'] % 9 == 0"),
    "cached list": (f"{CACHED}[]", "own = state()\nown += [n]\nreturn len(own) % 9 == 0"),
    "cached row": (f"{CACHED}[[], []]", "state()[1].append(n)\nreturn len(state()[1]) % 9 == 0"),
    "cached object": (f"{TALLY}{CACHED}Tally()", "return state().add(1) % 9 == 0"),
    "cached Counter": (f"{CACHED}collections.Counter()", "state()[n % 7] += 1\nreturn state()[n % 7] == 5"),
    "ids by length": ("state = collections.defaultdict(lambda: len(state))", "return state[n] % 9 == 0"),
    "ids by method": (
        "state = collections.defaultdict()\nstate.default_factory = state.__len__",
        "return state[n] % 9 == 0",
    ),
    "ids by count": (
        "state = collections.defaultdict(itertools.count().__next__)",
        "return state[n] % 9 == 0",
    ),
    "length of a defaultdict": (GROWING, "state[n % 200]\nreturn len(state) == 150"),
    "key of a defaultdict": (GROWING, "is_old = n % 200 in state\nreturn is_old + state[n % 200]"),
    "keys of a defaultdict": (GROWING, "state[n % 200]\nfor key in state:\n    n += key\nreturn n % 9 == 0"),
    "get of a defaultdict": (GROWING, "state[n // 7]\nreturn state.get(5) == 0 and n % 9 == 0"),
    "defaultdict's method": (GROWING, "state.__getitem__(n % 200)\nreturn len(state) == 150"),
    "defaultdict in an object": (
        f"{BOX}state = Box()\nstate.x = collections.defaultdict(int)",
        "state.x[n % 200]\nreturn len(str(vars(state))) % 9 == 0",
    ),
    "inner defaultdict": (
        "state = collections.defaultdict(lambda: collections.defaultdict(int))",
        "state[n % 2][n]\nreturn len(state[n % 2]) == 50",
    ),
    "one of many defaultdicts": (
        "state = [collections.defaultdict(int) for _ in range(99)]",
        "state[n % 99][n]\nreturn len(state[n % 99]) == 2",
    ),
    "cached defaultdict": (f"{CACHED}collections.defaultdict(int)", "state()[n]\nreturn len(state()) == 150"),
    "missing key": (
        "class Ids(dict):\n    def __missing__(self, key):\n        self[key] = len(self)\n"
        "        return self[key]\nstate = Ids()",
        "return state[n] % 9 == 0",
    ),
    "library's object": (f"state = {SORTER}\nstate.prepare()", TAKE_READY.format("state")),
    "own subclass of it": (
        f"class Sorter(graphlib.TopologicalSorter): pass\nstate = {SORTER.replace('graphlib.Topological', '')}\n"
        "state.prepare()",
        TAKE_READY.format("state"),
    ),
    "compressor": ("state = zlib.compressobj()", DEFLATE.format("state")),
    "cached compressor": (f"{CACHED}zlib.compressobj()", DEFLATE.format("state()")),
    "cached random": (f"{CACHED}random.Random(1)", "return state().random() < 0.1"),
    "cached iterator": (f"{CACHED}itertools.count(5)", "return next(state()) % 9 == 0"),
    "cached generator": (f"{CACHED}(i for i in range(9999))", "for i in state():\n    return i % 9 == 0"),
    "one of many generators": (
        "state = [random.Random(i) for i in range(99)]",
        "return state[n % 99].random() < 0.1",
    ),
    "one of many iterators": (
        "state = [itertools.count() for i in range(99)]",
        "return next(state[n % 99]) == 1",
    ),
    "callable of a library": (
        "import unittest.mock\nstate = unittest.mock.Mock(side_effect=range(9999))",
        "return state() % 9 == 0",
    ),
    "library's property": (
        "import sqlite3\nstate = sqlite3.connect(':memory:', check_same_thread=False)\n"
        "state.execute('create table t(x)')\nimport atexit\natexit.register(state.close)",
        "state.execute('insert into t values(1)')\nreturn state.total_changes % 9 == 0",
    ),
    "library's field": (
        "import html.parser\nstate = html.parser.HTMLParser()",
        "state.feed('a')\nreturn state.offset % 9 == 0",
    ),
    "store through a property": (
        "state = np.zeros(2, complex)",
        "state.real[0] += 1\nreturn bool(state[0] == 9)",
    ),
    "passed to a library": (
        "from xml.etree import ElementTree\nstate = ElementTree.Element('a')",
        "child = ElementTree.SubElement(state, 'b')\nreturn len(state) % 9 == 0",
    ),
    "method as a callback": ("state = set()", "any(map(state.add, [n]))\nreturn len(state) % 9 == 0"),
    "draw as a callback": ("state = random.Random(1).randrange", "return sum(map(state, [9])) == 0"),
    "method for its effect": (
        "state = array.array('b')",
        "state.frombytes(b'a')\nreturn len(state) % 9 == 0",
    ),
    "function for its effect": ("state = {}", "operator.setitem(state, n, 1)\nreturn len(state) % 9 == 0"),
    "ufunc at": ("state = np.zeros(3, int)", "np.add.at(state, n % 3, 1)\nreturn int(state[0]) % 9 == 0"),
    "ufunc's output": (
        "state = np.zeros(3, int)",
        "np.add([1], 1, state[:1])\nnp.add(1, state, state)\nreturn int(state[1]) % 9 == 0",
    ),
    "stream": ("state = io.BytesIO(bytes(range(251)) * 99)", "return state.read(1)[0] % 9 == 0"),
    "rewound stream": (
        "state = io.StringIO()",
        "state.write('a')\nstate.seek(0)\nreturn len(state.read()) % 9 == 0",
    ),
    "set that is cleared later": (
        "state = set()",
        "size = len(state)\nstate.clear()\nstate.update(str(n))\nreturn size == 2",
    ),
    "first table changed": ("state = None", f"{LAZY}state[0] += 1\nreturn state[0] % 9 == 0"),
    "first table dropped": (
        "state = None",
        f"{LAZY}size = len(state)\nif n % 5 == 0:\n    state = [1]\nreturn size == 9",
    ),
    "table built earlier": ("state = [[]]", f"{LAZY}state[0].append(n)\nreturn len(state[0]) % 9 == 0"),
    "first integer": (
        "state = None",
        "global state\nis_first = False\nif state is None:\n    state = is_first = True\nreturn is_first",
    ),
    "return at first": ("state = None", "global state\nif state is None:\n    state = 1\n    return True"),
    "read before the first use": (
        "state = None",
        "global state\nis_first = state is None\nif state is None:\n    state = 1\nreturn is_first",
    ),
    "first use reads a field": (
        "state = state_last = None\ndef fill():\n    global state\n    if state is None:\n        state = state_last",
        "global state_last\nstate_last = n\nfill()\nreturn n == state + 5",
    ),
    "first use changes a field": (
        "state = state_last = None\ndef fill():\n    global state, state_last\n"
        "    if state is None:\n        state = state_last = 7",
        "global state_last\nstate_last = 1\nfill()\nreturn state_last == 7",
    ),
    "first use changes a new list": (
        "state = rows = None\ndef fill():\n    global state\n    if state is None:\n"
        "        state = 1\n        rows.append(1)",
        "global rows\nrows = []\nfill()\nreturn len(rows)",
    ),
    "first use of two": (
        "state = None\ndef table(size):\n    global state\n    if state is None:\n        state = size\n"
        "    return state",
        "return (table(3) if n % 2 else table(4)) == 3",
    ),
    "first use of another's flag": (
        "state = 1\nstate_late = 0",
        "global state, state_late\nif state is None:\n    state_late = 1\n"
        "if n == 7:\n    state = None\nreturn state_late",
    ),
    "first use fills a growing list": (
        "state = []",
        "if not state:\n    state.append(1)\nstate.append(n)\nreturn len(state) % 9 == 0",
    ),
    "first use leaves a variable": (
        "state = None",
        "global state\nif state is None:\n    state = flag = 1\ntry:\n    return flag\nexcept NameError:\n    return 0",
    ),
    "first use of two closures": (
        "state = None\ndef make(size):\n    def table():\n        global state\n        if state is None:\n"
        "            state = size\n        return state\n    return table\nodd, even = make(3), make(4)",
        "return (odd() if n % 2 else even()) == 3",
    ),
    "first use skips a round": (
        "state = None",
        "global state\nfor i in [0]:\n    if state is None:\n        state = 1\n        continue\n"
        "    return False\nreturn True",
    ),
    "defaultdict by two names": (
        "state = [collections.defaultdict(int) for _ in range(99)]\nfirst = state[0]",
        "state[n % 99][n]\nreturn len(first) == 2",
    ),
    "library's partial clear": (
        "import configparser\nstate = configparser.ConfigParser()",
        "state.clear()\nstate.set('DEFAULT', str(n), '')\nreturn len(state.defaults()) % 9 == 0",
    ),
    "library's own clear": (
        "import unittest.mock\nstate = unittest.mock.Mock()",
        "state.clear()\nreturn len(state.mock_calls) % 9 == 0",
    ),
    "relative seek": (
        "state = io.BytesIO(bytes(range(251)) * 99)",
        "state.seek(1, 1)\nreturn state.read(1)[0] % 9 == 0",
    ),
    "generator passed to a library": (
        "state = np.random.PCG64(1)",
        "return bool(np.random.default_rng(state).random() < 0.1)",
    ),
    "printed stream": (
        "state = io.StringIO()",
        "print(1, file=state)\nstate.seek(0)\nreturn len(state.read()) % 9 == 0",
    ),
}
INDEPENDENT = {
    "table on first use": ("state = None", f"{LAZY}return any(state[i] == n for i in range(9))"),
    "store in the last block, after a filter": (
        "state = [{'nonce': 0}]",
        "if n % 2:\n    return False\nstate[-1]['nonce'] = n\nreturn str(state).endswith('4}]')",
    ),
    "table that is built already": ("state = [4]", f"{LAZY}return state[0] == n"),
    "table of a helper": (
        "A = B = None\ndef build(size):\n    rows = []\n    for i in range(size):\n        rows.append(i)\n"
        "    return rows\ndef table():\n    global A, B\n    if A is None:\n        size = 9\n"
        "        A, B = build(size), {}\n        for i in A:\n            B[i] = i\n    return A",
        "if n % 2:\n    return table()[3] == n\nreturn table()[n % 9] + B[4] == 8",
    ),
    "table that is filled in place": (
        "FIB = []",
        "if not FIB:\n    FIB.extend([0, 1])\n    for i in range(9):\n        FIB.append(FIB[-1] + FIB[-2])\n"
        "return n in FIB",
    ),
    "table of an object": (
        "class Box:\n    rows = None\n    def get(self):\n        if self.rows is None:\n"
        "            self.rows = list(range(9))\n        return self.rows\nbox = Box()",
        "return n in box.get()",
    ),
    "items of a defaultdict": (
        "TABLE = collections.defaultdict(list, {3: [1]})",
        "return len(TABLE[n % 9]) == 1 and TABLE[3][0] == 1",
    ),
    "defaultdict that is only asked": (GROWING, "return n not in state and len(state) + n == 9"),
    "cleared defaultdict": (GROWING, "state.clear()\nstate[n % 9], state[3]\nreturn len(state) == 1"),
    "pattern": ("PATTERN = re.compile('7$')", "return bool(PATTERN.search(str(n)))"),
    "cached pattern": (f"{CACHED}re.compile('7$')", "return bool(state().search(str(n)))"),
    "cached dict that is read": (
        f"{CACHED}dict.fromkeys(range(9), 1)",
        "return state().get(n) and n in state().keys()",
    ),
    "layout": ("LAYOUT = struct.Struct('<Q')", "return LAYOUT.pack(n)[0] == 9"),
    "encoder": ("ENCODER = json.JSONEncoder()", "return len(ENCODER.encode([n])) == 4"),
    "immutable object": (
        "import ipaddress\nNET = ipaddress.ip_network('10.0.0.0/24')",
        "return NET.supernet(n % 9).prefixlen == 20",
    ),
    "library's own object": (
        "import email.policy",
        "return email.policy.default.header_max_count('to') == n",
    ),
    "library's object in a cache": (
        "import difflib\nstate = difflib.SequenceMatcher(a='17', b='71')\n"
        "@functools.cache\ndef ratio():\n    return state.ratio()",
        "return ratio() * n == 9",
    ),
    "logged table": (
        "TABLE = [3]\nLOG = logging.getLogger('puzzle')",
        "try:\n    LOG.debug(TABLE)\n    logging.debug(TABLE)\n    n < 0 and print(TABLE)\n"
        "    return TABLE[0] // n == 1\nexcept ZeroDivisionError:\n    print(TABLE, end='', file=io.StringIO())",
    ),
    "index for its exception": (
        "TABLE = [3, 7]",
        "try:\n    TABLE.index(n)\nexcept ValueError:\n    return False\nreturn True",
    ),
    "loop's test": (
        "TABLE = [3]",
        "while len(TABLE):\n    n += 1\n    if n % 2:\n        break\nreturn n == TABLE[0]",
    ),
    "stream that is only read": (
        "state = io.BytesIO(bytes(range(251)))",
        "state.seek(n % 251)\nreturn state.read(1)[0] % 9 == 0",
    ),
    "many named tuples": (
        "Row = collections.namedtuple('Row', 'x')\nTABLE = [Row(i) for i in range(99)]",
        "return TABLE[n % 99].x == 5",
    ),
    "named tuple as text": (
        "Row = collections.namedtuple('Row', 'x')\nROW = Row(1)",
        "return len(str(ROW)) == n",
    ),
    "cached pairs": (f"{CACHED}list(zip(range(9), range(9)))", "return any(a + b == n for a, b in state())"),
    "imported generator": ("", "import random as own\nown.seed(n)\nreturn random.random() < 0.1"),
    "system's generator": ("DICE = random.SystemRandom()", "return DICE.random() < 2 and n % 9 == 0"),
    "class field": (COUNTED, "state.made = n\nreturn state.made % 9 == 0"),
    "cached number": (
        f"{CACHED}sum(range(9))",
        "total = state()\ntotal += len(str(n)) + n\nreturn total % 7 == 0",
    ),
    "cached table": (
        "@functools.cache\ndef table():\n    rows = []\n    for i in range(9):\n        rows.append(i * i)\n"
        "    return rows",
        "own = list(table())\nown.append(n)\nreturn (sum(own) + table()[n % 9]) % 7 == 0",
    ),
    "cached hash": (
        f"{CACHED}hashlib.md5(b'a')",
        "h = state().copy()\nh.update(b'%d' % n)\nreturn h.digest()[0] < 30",
    ),
    "cached setup": (
        "TABLE = []\n@functools.cache\ndef fill():\n    TABLE.extend(range(9))",
        "fill()\nreturn TABLE[n % 9] == 3",
    ),
    "constant default": ("TABLE = collections.defaultdict(lambda: 0, {3: 1})", "return TABLE[n % 9] == 1"),
    "progress with the same helper": (
        "tries = 0\nclass Block:\n    def __str__(self):\n        return str(self.x)\nblock = Block()",
        "global tries\ntries += 1\nblock.x = n\nif tries % 10**9 == 0:\n    print(block)\nreturn len(str(block)) == 2",
    ),
    "update": ("BLOCK = {'data': 'a'}", "BLOCK.update(nonce=n)\nreturn len(str(BLOCK)) % 2"),
    "counter in a try": (
        "tries = 0",
        "global tries\ntry:\n    tries += 1\n    return 7 % n == 1\nexcept ZeroDivisionError:\n    return False",
    ),
    "NumPy's generator": ("", "np.random.seed(n)\nreturn bool(np.random.rand() < 0.1)"),
    "library's callback": ("", "random.seed(n)\nreturn sum(map(random.choice, [[0, 1], [2, 3]])) == 2"),
    "library's add": ("import decimal\nEXACT = decimal.Context()", "return EXACT.add(n, 1) % 7 == 0"),
    "recursion without source": (
        "exec('def depth(n): return n and 1 + depth(n // 2)')",
        "return depth(n) == 5",
    ),
    "counter": ("tries = 0", "global tries\ntries += 1\nreturn n % 7 == 0"),
    "progress": (
        "tries = 0",
        "global tries\ntries += 1\nif tries % 10**9 == 0:\n    print(tries)\nreturn n % 7 == 0",
    ),
    "progress in a helper": (
        "stats = {'tries': 0}\ndef tick():\n    stats['tries'] += 1\n    if stats['tries'] % 10**9:\n        return\n"
        "    logging.info('%s', stats)",
        "tick()\nreturn n % 7 == 0",
    ),
    "best so far": (
        "best = 0",
        "global best\nscore = n * n % 997\nif score > best:\n    best = score\nreturn score > 900",
    ),
    "output": ("FOUND = []", "if n % 7 == 0 and len(FOUND) < 9:\n    FOUND.append(n)\nreturn n % 7 == 0"),
    "other key": ("RULES = {'tries': 0, 'step': 7}", "RULES['tries'] += 1\nreturn n % RULES['step'] == 0"),
    "other attribute": (
        f"{TALLY}tally = Tally()\ntally.step = 7",
        "tally.add(n)\nreturn n % tally.step == 0",
    ),
    "cache": ("@functools.cache\ndef depth(n):\n    return n and 1 + depth(n // 2)", "return depth(n) == 5"),
    "recursion": ("def depth(n):\n    return n and 1 + depth(n // 2)", "return depth(n) == 5"),
    "field": (f"{BOX}box = Box()", "box.x = n\nbox.x += 1\nreturn len(json.dumps(box.__dict__)) % 2"),
    "both branches": ("x = 0", "global x\nif n % 2:\n    x = n\nelse:\n    x = 1\nreturn x % 7 == 0"),
    "after a return": ("x = 0", "global x\nif n % 2:\n    return False\nx = n\nreturn x % 7 == 0"),
    "slice": (
        "header = bytearray(8)",
        "header[4:8] = n.to_bytes(4)\nreturn hashlib.md5(header).digest()[0] < 30",
    ),
    "pack_into": (
        "header = bytearray(8)",
        "struct.pack_into('<I', header, 4, n)\nreturn sum(header) % 7 == 0",
    ),
    "cleared": (
        "seen = set()",
        "seen.clear()\nfor digit in str(n):\n    seen.add(digit)\nreturn len(seen) == 2",
    ),
    "seeded": ("rng = random.Random()", "rng.seed(n)\nreturn rng.random() < 0.1"),
    "module's generator": ("", "random.seed(n)\nreturn random.random() < 0.1"),
    "copy": (
        "BLOCK = {'nonce': 0, 'rows': [[1]]}",
        "block = dict(BLOCK)\nblock['nonce'] += n\nreturn len(str(block)) % 2",
    ),
    "deep copy": (
        "GRID = [[0], [1]]",
        "grid = copy.deepcopy(GRID)\ngrid[0][0] += n\nreturn sum(map(sum, grid)) % 7 == 0",
    ),
    "copied rows": (
        "GRID = [[0], [1]]",
        "grid = [row[:] for row in GRID]\ngrid[0].append(n)\nreturn sum(grid[0]) % 7 == 0",
    ),
    "copied hash": (
        "PREFIX = hashlib.md5(b'a')",
        "h = PREFIX.copy()\nh.update(b'%d' % n)\nreturn h.digest()[0] < 30",
    ),
    "own object": (TALLY, "tally = Tally()\ntally.add(n)\nreturn tally.add(1) % 7 == 0"),
    "own list": (
        "ROWS = [[1], [2]]",
        "rows = []\nrows.append(ROWS[n % 2])\nrows += [[n]]\nreturn len(rows[0]) + n == 9",
    ),
    "item of a table": (
        "TABLE = np.arange(9).reshape(3, 3)",
        "x = TABLE[n % 3][1]\nx += n\nreturn int(x) % 7 == 0",
    ),
    "shadowed": ("seen = []", "seen = [n]\nseen.append(1)\nreturn sum(seen) % 7 == 0"),
}

UNSENDABLE = "copied hash", "layout", "system's generator"
"""Those of `INDEPENDENT` that hold an object which cannot be pickled."""


def write_stateful_kernel(name: str) -> str:
    setup, body = (CARRIED | INDEPENDENT)[name]
    return f"{HEAD}{dedent(setup)}\n\n@zlb.kernel\ndef puzzle(n: int):\n{indent(body, '    ')}\n"
