"""The pairs of programs that `sweep.py` times: one with zlb, and what a user would otherwise write.

A Python program gets its size as `N`, and a shell line as `$N`. Both programs of a pair must print the same lines, in
any order. `$PEERS` has options for two running peers, and `$FILES` is the URL of a file server for the folder `shared`.
"""

from typing import NamedTuple


class Case(NamedTuple):
    """A program that begins with `$ ` is for bash. `prepare` makes the input, and is not timed."""

    name: str
    small: int
    large: int
    ours: str
    rival_name: str
    rival: str
    prepare: str = ""
    compared: str = ""
    """A regular expression for what counts of the output, if not all of it does."""


KERNELS = """
import hashlib, zlb

@zlb.kernel
def third(n: int) -> bool:
    return n % 3 == 0

@zlb.kernel
def rare(n: int) -> bool:
    return hashlib.sha1(b"sweep%d" % n).hexdigest().endswith("0000")

@zlb.kernel
def short(word: bytes) -> bool:
    return hashlib.sha1(word).hexdigest().endswith("000")
"""
"""The file `kernels.py`. `third.py` has only its first kernel."""

PRINT_THIRDS = """
def third(n): return n % 3 == 0
for n in range(N):
    if third(n): print(n, "0000000000000001", sep="\\t")
"""
SUBMIT = "$ zlb submit -q --all"
THIRDS = f"{SUBMIT} --algo third.py --range :$N"
SEARCH = "import zlb, kernels\nwith zlb.Grid() as grid:\n    "
SUM_THIRDS = "def third(n): return n % 3 == 0\nprint(sum([n for n in range(N) if third(n)]))"
WORDS = "with open('words', 'w') as file: file.writelines(f'w{n * 7919:x}\\n' for n in range(N))"
FIRST_NUMBERS = r'(?m)(?:^|"n":")(\d+)[\t"]'


def _search_for_loop(name: str, ours: str, prepare: str = "") -> Case:
    return Case(name, 3000, 6_000_000, ours, "a loop that prints", PRINT_THIRDS, prepare, FIRST_NUMBERS)


TOY_CHAIN = """
import hashlib, json
def mine(block):
    def is_valid(n: int) -> bool:
        text = json.dumps({"index": block["index"], "previous": block["previous"], "nonce": n}, sort_keys=True)
        return hashlib.sha256(text.encode()).hexdigest().startswith("0000")
    return FIND
block = {"index": 0, "previous": "0"}
for index in range(N):
    block["nonce"] = mine(block)
    block = {"index": index + 1, "previous": hashlib.sha256(json.dumps(block, sort_keys=True).encode()).hexdigest()}
    print(block)
"""

SEARCHES = [
    _search_for_loop("dense hits as text", THIRDS),
    _search_for_loop("dense hits as JSON", f"{THIRDS} --json"),
    _search_for_loop("dense hits with a checkpoint", f"{THIRDS} --checkpoint saved", "$ rm -f saved"),
    _search_for_loop("dense hits on peers", f"{THIRDS} $PEERS"),
    _search_for_loop(
        "dense hits resumed",
        f"{THIRDS} --checkpoint saved",
        f"$ rm -f saved; {THIRDS[2:]} --checkpoint saved",
    ),
    Case(
        "dense hits iterated",
        3000,
        6_000_000,
        SEARCH + "print(sum(hit.n for hit in grid.search(kernels.third, range(N), until='all')))",
        "a loop that prints",
        PRINT_THIRDS + "print(sum(range(0, N, 3)))",
        compared=r"(?m)^\d+$",
    ),
    Case(
        "dense hits by result()",
        3000,
        3_000_000,
        SEARCH + "print(sum(hit.n for hit in grid.search(kernels.third, range(N), until='all').result()))",
        "a list comprehension",
        SUM_THIRDS,
    ),
    Case(
        "dense hits by async for",
        3000,
        3_000_000,
        "import asyncio\nasync def add(job): return sum([hit.n async for hit in job])\n"
        + SEARCH
        + "print(asyncio.run(add(grid.search(kernels.third, range(N), until='all'))))",
        "a list comprehension",
        SUM_THIRDS,
    ),
    Case(
        "dense hits of a mask",
        1000,
        2_000_000,
        f"{SUBMIT} --algo md5 --mask '?d?d?d?d?d?d?d' --difficulty 3 --range :$N",
        "hashlib",
        """
from hashlib import md5
for n in range(N):
    if not (digest := md5(text := b"%07d" % n).digest())[-1] & 7: print(n, digest.hex(), text.decode(), sep="\\t")
""",
    ),
    Case(
        "a kernel with rare hits",
        1000,
        2_000_000,
        SEARCH + "print([hit.n for hit in grid.search(kernels.rare, range(N), until='all').result()])",
        "hashlib",
        "import hashlib\nprint([n for n in range(N) if hashlib.sha1(b'sweep%d' % n).hexdigest().endswith('0000')])",
    ),
    Case(
        "words, every 16th a hit",
        1000,
        10_000_000,
        f"{SUBMIT} --algo md5 --words words --difficulty 4",
        "zlb without hits",
        f"{SUBMIT} --algo md5 --words words --difficulty 60",
        WORDS,
        compared="^$.",
    ),
    Case(
        "words with a kernel",
        1000,
        2_000_000,
        SEARCH + "print(*grid.search(kernels.short, words='words', until='all').result())",
        "hashlib",
        """
from hashlib import sha1
print(*(word.decode() for word in open("words", "rb").read().split() if sha1(word).hexdigest().endswith("000")))
""",
        WORDS,
    ),
    Case(
        "toy blocks at four zeros",
        1,
        8,
        "import zlb\ngrid = zlb.Grid()"
        + TOY_CHAIN.replace(
            "FIND", "grid.search(zlb.kernel(is_valid), range(2**32), until='lowest').result()[0].n"
        ),
        "a loop",
        TOY_CHAIN.replace("FIND", "next(filter(is_valid, range(2**32)))"),
    ),
]

RECORDS = """
import collections, dataclasses, enum
@dataclasses.dataclass
class Trial:
    seed: int
    notes: list
class Kind(enum.Enum):
    EVEN, ODD = 0, 1
Point = collections.namedtuple("Point", "seed kind")
def f(item): return item.seed
def make(n): return Trial(n, [])
"""
GRID = "import zlb\nwith zlb.Grid(max_workers=2) as pool:\n    "
POOL = "import zlb\nwith zlb.Pool(2) as pool:\n    "
MULTIPROCESSING = "import multiprocessing\nwith multiprocessing.get_context('fork').Pool(2) as pool:\n    "
EXECUTOR = (
    "import concurrent.futures, multiprocessing\n"
    "with concurrent.futures.ProcessPoolExecutor(2, multiprocessing.get_context('fork')) as pool:\n    "
)


def _map(name: str, large: int, setup: str, items: str, rival_method: str = "pool.map(f, ITEMS)") -> Case:
    ours = f"{setup}\n{GRID}print(sum(pool.map(f, {items})))"
    rival = f"{setup}\n{MULTIPROCESSING}print(sum({rival_method.replace('ITEMS', items)}))"
    return Case(f"map over {name}", 100, large, ours, "multiprocessing", rival)


def _pool(name: str, large: int, calls: str) -> Case:
    line = f"print(sum({calls}))"
    return Case(f"Pool.{name}", 100, large, POOL + line, "multiprocessing", MULTIPROCESSING + line)


NUMPY = "import numpy as np\n"
MADE = "print(sum(map(f, pool.map(make, range(N)))))"
SUBMITS = "print(sum(future.result() for future in [pool.submit(abs, n) for n in range(N)]))"
JOBLIB = "print(sum(joblib.Parallel(2)(joblib.delayed(abs)(n) for n in range(N))))"
CALLS = [
    _map("integers", 2_000_000, "f = abs", "range(N)"),
    _map("strings", 1_000_000, "f = len", "[str(n) for n in range(N)]"),
    _map("dataclasses", 100_000, RECORDS, "[Trial(n, []) for n in range(N)]"),
    _map(
        "records with a date, a decimal and a set",
        50_000,
        RECORDS + "import datetime, decimal",
        "[Trial(n, [datetime.datetime.fromordinal(n + 1), decimal.Decimal(n), {n}]) for n in range(N)]",
    ),
    _map("named tuples with enums", 100_000, RECORDS, "[Point(n, Kind(n % 2)) for n in range(N)]"),
    _map("dicts", 200_000, "f = len", "[{'seed': n, 'sizes': [n, 2]} for n in range(N)]"),
    _map(
        "paths",
        100_000,
        "import pathlib\ndef f(path): return len(path.name)",
        "[pathlib.Path(f'a/{n}') for n in range(N)]",
    ),
    _map(
        "dates",
        100_000,
        "import datetime\ndef f(day): return day.day",
        "[datetime.date.fromordinal(n + 1) for n in range(N)]",
    ),
    _map("NumPy numbers", 200_000, NUMPY + "f = float", "np.arange(N)"),
    _map("NumPy rows", 100_000, NUMPY + "def f(row): return float(row.sum())", "np.ones((N, 16))"),
    _map("a dict's items", 200_000, "f = len", "dict.fromkeys(range(N), 1).items()"),
    _map("a generator of integers", 200_000, "f = abs", "(n for n in range(N))"),
    _map("a generator of dataclasses", 100_000, RECORDS, "(Trial(n, []) for n in range(N))"),
    Case(
        "map that returns dataclasses",
        100,
        100_000,
        RECORDS + GRID + MADE,
        "multiprocessing",
        RECORDS + MULTIPROCESSING + MADE,
    ),
    _pool("map", 2_000_000, "pool.map(abs, range(N))"),
    _pool("starmap", 500_000, "pool.starmap(pow, [(n, 2) for n in range(N)])"),
    _pool("imap", 2_000_000, "pool.imap(abs, range(N), 1000)"),
    _pool("imap_unordered", 2_000_000, "pool.imap_unordered(abs, range(N), 1000)"),
    _pool("apply_async", 10_000, "one.get() for one in [pool.apply_async(abs, (n,)) for n in range(N)]"),
    Case("submit", 100, 10_000, GRID + SUBMITS, "ProcessPoolExecutor", EXECUTOR + SUBMITS),
    Case(
        "map with a checkpoint",
        100,
        100_000,
        GRID + "print(sum(pool.map(abs, range(N), checkpoint='saved.db')))",
        "multiprocessing and sqlite3",
        f"""
import sqlite3
{MULTIPROCESSING}with sqlite3.connect("rival.db") as db:
        db.execute("create table results (n primary key, value)")
        db.executemany("insert into results values (?, ?)", enumerate(pool.imap(abs, range(N), 1000)))
print(*db.execute("select sum(value) from results").fetchone())
""",
        "$ rm -rf saved.db* rival.db",
    ),
    Case(
        "joblib",
        100,
        20_000,
        f"import joblib, zlb\nwith zlb.Grid(max_workers=2) as grid, grid.joblib():\n    {JOBLIB}",
        "loky",
        f"import joblib\n{JOBLIB}",
    ),
]

LINES = "$ seq $N > lines"
COMMANDS = [
    Case(
        "run",
        5,
        500,
        "$ zlb run --local -j2 echo {} < lines",
        "GNU parallel",
        "$ parallel -j2 echo {} < lines",
        LINES,
    ),
    Case(
        "run --pipe",
        1000,
        10_000_000,
        "$ zlb run --local -j2 --pipe 'grep 77777 || true' < lines",
        "GNU parallel",
        "$ parallel -j2 --pipe 'grep 77777 || true' < lines",
        LINES,
    ),
]

LOG = "with open('shared/log', 'w') as file: file.writelines(f'{n:99}\\n' for n in range(N))"
TREE = "$ rm -rf shared/tree copy; mkdir shared/tree; cd shared/tree; seq $N | xargs touch"
FSSPEC = "import fsspec, os\nwith fsspec.open(os.environ['FILES'] + '/log', MODE) as file: print(sum(map(len, file)))"
CLIENT = """
import os, zlb.files
with zlb.files.FileClient(os.environ["FILES"]) as files, files.open("log", "rb") as file: print(sum(map(len, file)))
"""
LOCAL_LINES = "import fsspec\nwith fsspec.open('shared/log', 'rt') as file: print(sum(map(len, file)))"
FILES = [
    Case(
        "fsspec, binary lines", 100, 500_000, FSSPEC.replace("MODE", "'rb'"), "a local file", LOCAL_LINES, LOG
    ),
    Case(
        "fsspec, text lines", 100, 500_000, FSSPEC.replace("MODE", "'rt'"), "a local file", LOCAL_LINES, LOG
    ),
    Case("FileClient, binary lines", 100, 500_000, CLIENT, "a local file", LOCAL_LINES, LOG),
    Case("files cat", 100, 1_000_000, "$ zlb files cat $FILES/log | wc", "cat", "$ cat shared/log | wc", LOG),
    Case(
        "files get of a tree",
        5,
        2000,
        "$ zlb files get $FILES/tree copy >&2; ls copy",
        "shutil.copytree",
        "import os, shutil\nprint(*os.listdir(shutil.copytree('shared/tree', 'copy')), sep='\\n')",
        TREE,
    ),
]

CASES = [*SEARCHES, *CALLS, *COMMANDS, *FILES]
