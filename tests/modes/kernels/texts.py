"""Draws the body of a kernel with strings, bytes, hashes, objects, dicts and seeded `random`."""

from random import Random
from textwrap import indent

from tests.modes.kernels.values import COMPARISONS

HEAD = """\
import base64
import binascii
import collections
import dataclasses
import datetime
import hashlib
import hmac
import json
import math
import random
import string
import struct
import zlib

import zlb

try:
    from Cryptodome.Hash import keccak
except ImportError:  # it has no wheel for this Python
    keccak = None

ALPHABET, DIGITS, KEY = string.ascii_letters + "_- \\t\\x1c", list("123456789"), bytes(range(250, 190, -3))
WORDS, PARTS = ["", "a", "0e", "block", "Nonce-17", "x" * 13], (b"\\x00", b"\\x80\\xff", b"salt and pepper")
PAIRS, VALUES = [b"ab", b"\\x00c", b"d\\xff"], {letter: at for at, letter in enumerate("0123456789abcdef")}
KNOWN, ODD = {str(k * k) for k in range(99)}, set("13579")
Point = collections.namedtuple("Point", "x label")
ORIGIN, SHARED = Point(7, "origin"), random.Random()


class Block:
    version = 2

    def __init__(self, data, nonce=0):
        self.data, self.nonce = data, nonce

    def advance(self, step):
        self.nonce += step
        return self

    @property
    def header(self):
        return f"{self.version}:{self.data}:{self.nonce}"

    def text_with(self, nonce):
        return self.data + self.separate(nonce)

    @staticmethod
    def separate(nonce):
        return "|%d" % nonce

    @classmethod
    def of(cls, data):
        return cls(data, cls.version)


GENESIS = Block("genesis", 5)


@dataclasses.dataclass
class Payment:
    to: str
    amount: int = 1
    notes: dict = dataclasses.field(default_factory=dict)
    fee: float = dataclasses.field(default=0.25, repr=False)
    size: int = dataclasses.field(init=False)

    def __post_init__(self):
        self.size = len(self.to)


class Sealed:
    def __init__(self, nonce):
        self.rows, self.nonce, self.hash = (1.5, None, "it's"), nonce, ""

    def __str__(self):
        return f"<{self.rows}{self.nonce}>"

    def as_json(self):
        return json.dumps({key: one for key, one in vars(self).items() if key != "hash"}, sort_keys=True)


RECORD = {"time": 0.1 + 0.2, "to": 'a"b\\n', "nonce": 0, "rows": [{}, (1,), {2: True}]}
STORED, SEALED, PAID = {"nonce": 0, "id": "x"}, Sealed(0), Payment("bob")
CHAIN, NOON = [RECORD, STORED], datetime.datetime(2024, 2, 29, 12, 0, 0, 7)
ROW, GRID, SPARSE = [7, "id", 0, None], [[1, 2], [3, 4]], frozenset({64, 3, 1025, -8, 17})


def reset_state():
    STORED.clear()
    STORED.update(nonce=0, id="x")
    SEALED.nonce, SEALED.hash, PAID.amount = 0, "", 1
    ROW[:], GRID[1][:] = [7, "id", 0, None], [3, 4]


def read_state():
    return repr((STORED, vars(SEALED), PAID, ROW, GRID))


def fold(data):
    total = len(data)
    for at in range(len(data)):  # a loop over the text itself would be unrolled, which takes LLVM longer
        total = (total * 31 + data[at]) & 0xFFFFFFFF
    return total


def roll(sides):
    return random.randint(1, sides)


def spell(number, base=7):
    return (spell(number // base, base=base) if number >= base else "") + ALPHABET[number % base]


def count_paths(steps, weight):
    if steps <= 1:
        return weight
    return sum(count_paths(steps - step, weight * step % 1009) for step in range(1, 3))


def weigh(row):
    return row[0] + 3 * weigh(row[1:]) if row else 0


def take_all(row):
    return row.pop() - take_all(row) if row else 0
"""
TEXT_PARAMETERS = ", prefix: str = 'ab', salt: bytes = b'\\x00\\xfe'"
HASHES = ("md5", "md5", "md5", "sha1", "sha256", "sha256", "sha256", "sha512")
RARE_HASHES = ("sha224", "sha224", "sha384", "sha3_256", "blake2b")
LITERALS = (
    "",
    "",
    "0",
    "1",
    "7",
    "00",
    "10",
    "a",
    "ab",
    "-",
    " ",
    "0e",
    "A1b",
    "12345",
    "\0",
    "+7",
    "1_0",
    "abcdefg",
)
SPECIFICATIONS = (
    "",
    "d",
    "x",
    "X",
    "b",
    "o",
    "#x",
    "#o",
    "08d",
    "03x",
    "#010b",
    "5",
    "<7",
    "*>12",
    "0>9x",
    "+021d",
)
TOPICS = (
    "formats",
    "slices",
    "scans",
    "bytes",
    "hashes",
    "letters",
    "tables",
    "objects",
    "random",
    "numbers",
    "dicts",
    "stores",
    "bytearrays",
    "codings",
    "recursion",
)
JSON_OPTIONS = (
    *(
        "",
        "",
        "sort_keys=True",
        "sort_keys=True, separators=(',', ':')",
        "indent=1",
        "indent='\\t', sort_keys=1",
    ),
    *("ensure_ascii=False, default=str", "default=vars"),
)

STRINGS = {
    "": ("str($i)", "($u + $u)", "($u if $c else $u)"),
    "formats": (
        *("format($i, '$p')", "f'{$v:$p}'", "f'a{$v}{s!s:>3}{b!r}'", "f'{$v:0{2 + 3}d}{t:.<6}'", "str($c)"),
        *(
            "bin($i)",
            "hex($i)",
            "oct($i)",
            "bin($i)[2:]",
            "repr($i)",
            "f'{$v > 5}'",
            "str([1.5, 'a'][0]) + t",
        ),
        *("('%d-%s' % ($i, $u))", "('%+05d%%%-4x|%#X' % ($i, $i, $i))", "('%3s' % $i)", "('%-5s.' % $u)"),
        *("'{}:{:$p}'.format($u, $i)", "'{1}{0:{w}}{{}}{k!s}'.format($i, $u, w=4, k=$i)"),
        *(
            "$u.zfill($w)",
            "str($i).zfill($w)",
            "$u.rjust($w, '*')",
            "$u.ljust($w)",
            "($u * $z)",
            "('0' * $w)",
        ),
    ),
    "slices": (
        *(
            "$u[$z:]",
            "$u[:$z]",
            "$u[$z:$z]",
            "$u[::-1]",
            "$u[::2]",
            "$u[$z:$z:-1]",
            "$u[$z::-3]",
            "$u[1:$z:2]",
        ),
        *("($u + 'xyz')[$i % 3]", "($u + 'q')[-1]", "''.join(reversed($u))", "max($u + '0')", "min($u, $u)"),
        *(
            "'-'.join([$u, $u, $u])",
            "''.join(one for one in $u if one != '1')",
            "':'.join(map(str, ($i, $i)))",
        ),
        *(
            "chr(48 + $i % 75)",
            "chr($i % 256)",
            "''.join(chr(ord(one) ^ $i % 256) for one in $u[:6])",
            "next(iter($u), 'none')",
            "''.join(chr(ord(one) ^ 1) for one in $u)",
            "''.join([one * 2 for one in $u[:5]])",
        ),
    ),
    "scans": (
        *(
            "$u.upper()",
            "$u.lower()",
            "$u.swapcase().capitalize()",
            "$u.strip()",
            "$u.lstrip('01')",
            "$u.rstrip($u[:2])",
        ),
        *(
            "$u.replace('1', 'xy')",
            "$u[:9].replace('00', '')",
            "$u.replace('1', $u[:3], $z)",
            "'a=N;b=T;N'.replace('N', $u, $z).replace('T', $u)",
            "($u + ':N' + 'N:' + $u).replace('NN', $u)",
            "$u.removeprefix('1')",
            "$u.removesuffix($u[-1:])",
        ),
        *("($u + '0').split('0')[-2]", "$u.split('10')[-1]", "ALPHABET[$i % 57] + $u"),
    ),
    "bytes": (
        "$y.hex()",
        "$u.encode().decode()",
        "str.encode($u, 'ascii', 'ignore').decode(errors='replace')",
        "str(bytes($u, 'latin-1', 'replace'), errors='ignore')",
        "str($u.encode(), 'ascii')",
        "binascii.hexlify($y).decode()",
    ),
    "hashes": ("$h.hexdigest()", "$h.hexdigest()[:$z]"),
    "letters": ("''.join(sorted($u[:12]))", "''.join(sorted($u[:9], reverse=$c))", "sorted($u[:7] + '5')[0]"),
    "tables": (
        "WORDS[$i % 6]",
        "ALPHABET[$i % len(ALPHABET)]",
        "('ab', '', 'cde')[$i % 3]",
        "DIGITS[$i % 9]",
    ),
    "objects": (
        "GENESIS.text_with($i)",
        "GENESIS.header",
        "Block($u, $i).header",
        "Block.of($u).header",
        "ORIGIN.label",
    ),
    "dicts": (
        *("json.dumps($d, $j)", "json.dumps($d, $j)", "json.dumps($e, $j)", "str($d)", "f'{$v}' + repr($e)"),
        *(
            "f'{NOON}{$v}'",
            "json.dumps({'at': NOON, 'n': $i}, default=str)",
            "str([{'k': one} for one in ($e, 1)])",
        ),
        *("':'.join($d)", "''.join(f'{key}={one!r}' for key, one in $d.items())", "'{nonce}'.format(**$d)"),
        *(
            "str(Sealed($i))",
            "Sealed($i).as_json()",
            "repr(Payment($u, $i))",
            "json.dumps([PAID, $i], default=vars)",
        ),
    ),
    "codings": (
        *("base64.b64encode($y).decode()", "base64.urlsafe_b64encode($y).decode().rstrip('=')"),
        *("base64.b32encode($y).decode().lower()", "$u.encode('$n').decode('$n')"),
    ),
    "recursion": ("spell($i % 10**9)",),
    "stores": ("str(ROW)", "str(CHAIN)", "json.dumps(STORED, $j)", "SEALED.as_json()", "str(PAID)"),
    "bytearrays": ("bytearray($y).hex()",),
}
DICTS = {
    "": ("{'nonce': $i, 'data': $e}", "{**RECORD, 'nonce': $i}", "dict(nonce=$i, rows=[])"),
    "dicts": (
        *("dict($d, more=$e)", "($d | {'nonce': $e})", "{'a': $e, **$d}", "$d.copy()", "Sealed($i).__dict__"),
        *(
            "{key: one for key, one in $d.items() if key != 'data'}",
            "{'nonce': [$e, {'b': $i}], 'pair': ($i,)}",
        ),
        "dict(dataclasses.asdict(Payment(amount=$i, to='c', notes=$d)), nonce=0)",
    ),
}
ELEMENTS = {
    "": ("$i", "$u[:9]", "$c", "($i if $c else None)"),
    "dicts": ("$d", "[$i, 7][: n % 3]", "($i, 'x')", "RECORD['rows']", "$d.get('data', 5)", "$d['nonce']"),
}
BYTES = {
    "": ("$u.encode()", "($y + $y)", "(b'h' * $l + $y)", "f'caf\\xe9 {$v} \\u20ac'.encode('utf-8')"),
    "formats": ("(b'%d:%s' % ($i, $y))", "(b'\\xff%04x' % $i)"),
    "slices": (
        "$y[$z:]",
        "$y[:$z]",
        "$y[::-1]",
        "b'\\0'.join([$y, $y])",
        "bytes(one ^ 90 for one in $y[:9])",
    ),
    "scans": ("$y.upper()", "$y.lstrip(b'\\0')", "$y.rjust($w, b'\\0')", "$y.zfill(9)"),
    "bytes": (
        *(
            "($i % 2**32).to_bytes(4, 'little')",
            "n.to_bytes(8)",
            "($i % 999 - 500).to_bytes(3, 'big', signed=True)",
        ),
        *(
            "n.to_bytes((n.bit_length() + 7) // 8, 'big')",
            "abs($i).to_bytes(11, byteorder='little')",
            "bytes($w)",
        ),
        *("struct.pack('<IH', n % 2**32, $i % 2**16)", "struct.pack('>q2b3sx', n, -1, $i % 99, $y)"),
        *("struct.pack('BIb0q', 1, $i % 77, 2)", "bytes([$i % 256, 0, 200])", "bytes($u, 'utf-8')"),
        *("bytes.fromhex($y.hex().upper())", "binascii.unhexlify('00' + $y.hex())", "$u.encode('latin-1')"),
    ),
    "hashes": ("$h.digest()", "$h.copy().digest()[:$z]", "hmac.digest(KEY, $y, 'md5')"),
    "codings": (
        *("$u.encode('$n')", "f'\\u20ac{$v}'.encode('$n')", "base64.b64encode($y, b'.\\xff')"),
        *("base64.b64decode(base64.b64encode($y)[:$z] + b'=' * (n % 3))", "binascii.b2a_base64($y)"),
        *("base64.urlsafe_b64decode(base64.urlsafe_b64encode($y).decode())", "base64.b16encode($y)"),
    ),
    "tables": ("PARTS[$i % 3]", "PAIRS[$i % 3] + b'.'", "KEY[$i % 9 :]"),
    "bytearrays": (
        *("bytes(bytearray($y)[$z:] + $y)", "($y + bytearray($w))", "bytes(bytearray([n % 256, 7]).copy())"),
        *("bytes(bytearray($u, 'utf-8')[::-1])", "bytes(bytearray.fromhex($y.hex()))"),
    ),
}
INTEGERS = {
    "": ("len($u)", "($i + $i)", "($i % 1000 - $i % 999)", "($i // 7)", "(-$i)", "($i * 3 & 0xFFFFFFFFFF)"),
    "formats": (
        "int(str($i))",
        "int(str(abs($i))[::-1]) % 2**62",
        "int(format($i, 'x'), 16)",
        "int('1' + $u[:3], 36)",
    ),
    "slices": (
        "sum(int(one) ** 2 for one in str(abs($i)))",
        "ord(($u + '!')[0])",
        "($y + b'.')[-1]",
        "sum($y)",
    ),
    "scans": (
        *("$u.count('0')", "$u.count($u[:2])", "$u.find('1')", "$u.find($u[-1:], $z)", "$u.rfind('00')"),
        *("('9' + $u).rindex('9')", "$y.count(0)", "$y.find(b'1')", "len($u.lstrip('0'))"),
    ),
    "bytes": (
        *(
            "int.from_bytes($y[:7], 'big')",
            "int.from_bytes($y[:20], 'little') % 1000003",
            "int(b'0' + $u[:2].encode(), 16)",
        ),
        *("int.from_bytes(($y + b'abc')[:3], signed=True)", "struct.unpack('>xHi', ($y + bytes(7))[:7])[1]"),
        *("zlib.crc32($y)", "binascii.crc32($y, $i)", "zlib.crc32(b'h' * $l + n.to_bytes(8) + KEY, $z)"),
    ),
    "hashes": (
        *("int($h.hexdigest(), 16) % 99991", "int($h.hexdigest()[:9], 16)", "$h.digest()[5]"),
        *("int.from_bytes($h.digest(), 'big').bit_length()", "(int($h.hexdigest(), 16) >> 100 & 0xFFFFF)"),
    ),
    "letters": (
        "len(set($u))",
        "len(set($u) & set($u) | {'a'})",
        "len({int(one) for one in str(n)} - {1, $i % 128})",
    ),
    "tables": (
        "VALUES[hex($i)[-1]]",
        "VALUES.get($u[:1], -1)",
        "ALPHABET.find($u[:1])",
        "KEY[$i % 20]",
        "ORIGIN.x",
        "next((one for one in SPARSE if one > $i % 99), -1)",
        "sum(at * int(one) for at, one in enumerate(ODD)) + max(SPARSE)",
    ),
    "recursion": ("count_paths($i % 6, $i)", "weigh([$i % 99, n % 7, 3])", "take_all([$i, 5])"),
    "dicts": ("len($d)", "Payment($u).size", "Payment(**{'to': 'x', 'amount': $i}).amount"),
    "bytearrays": ("sum(bytearray($y))", "bytearray($y + b'.')[-1]", "int.from_bytes(bytearray($y[:5]))"),
    "numbers": (
        *(
            "pow(3, n, $i % 2**62 + 2)",
            "pow($i, 65537, -(2**61) - $i % 9) // 2",
            "(pow(2, n, n * n + 2) & 2**60 - 1)",
        ),
        *("($i // ($i % 99 + 1))", "int(math.sqrt(abs($i)) + math.sin($i) * 9)", "($i * $i % 1000003)"),
        *("math.gcd($i, 360)", "sum(sorted([$i % 9, $i % 7, 3])[1:])"),
    ),
}
CONDITIONS = {
    "": ("($i % 3 == 1)", "($u $o $u)", "($y $o $y)", "bool($u)", "($c and $c)", "(not $c)"),
    "scans": (
        *("$u.startswith($u[:$z])", "$u.endswith(('0', '12', ''))", "$y.endswith($y[-2:])", "($u[:2] in $u)"),
        *("('1' in $u)", "(48 in $y)", "$u.isdigit()", "$u[:1].isalpha()", "$y.isalnum()", "$u.islower()"),
        *("$u.isupper()", "$u[-1:].isspace()"),
    ),
    "hashes": (
        "(int($h.hexdigest(), 16) $o 2**127)",
        "('ab' in $h.hexdigest())",
        "hmac.compare_digest($y, $y)",
    ),
    "letters": (
        *("(sorted($u[:9]) $o sorted($u[:9]))", "(sorted($u[:9]) == DIGITS)", "(set($u) $o set($u))"),
        *(
            "(set($u) <= ODD)",
            "set($u).isdisjoint('08')",
            "('0' in set($u))",
            "(list($u[:4]) == sorted($u[:4]))",
        ),
    ),
    "tables": ("($u[:4] in KNOWN)", "($u[:1] in WORDS)", "($u in ('1', 7, '0e'))", "($y[:1] in PARTS)"),
    "dicts": ("('data' in $d)", "bool($d)", "any(key == 'time' for key in $d.keys())"),
    "bytearrays": ("(bytearray($y) $o $y)", "bool(bytearray($y))", "($y == bytearray($y))"),
}
STATEMENTS = {
    "": """
s = $u

t = $u

x = $y

a = $i

if $c:
    t = $u
    b = $i
elif $c:
    return fold($y) + 1

for step in range(n % 5):
    s = s[:3] + str(step * a % 97)
    if $c:
        break

t, rest = "", n
while rest:
    rest, digit = divmod(rest, 26)
    t = ALPHABET[digit] + t
""",
    "slices": """
letters = []
for at, one in enumerate($u[:9]):
    if at % 3 != n % 3:
        letters.append(one)
letters.sort()
s = "".join(letters[::-1])

first, second = ($u + "ab")[:2]
t = second + first

for one, two in zip($u, $u):
    b += one < two

for _ in range(n % 7):
    x += $y[:6]

rows = ["", ""]
while len(rows[0]) < 24:
    rows[len(rows[1]) % 2 - 1] += $u[:3] + "."
    rows[0] += "-"
t = rows[0][20:] + rows[1]

parts = [$u[:3]]
for _ in range(n % 9):
    parts.append(parts[-1] + $u[:4])
t = parts[-1] + parts[len(parts) // 2]
""",
    "letters": """
seen, rest = set(), $i % 1000
while rest not in seen:
    seen.add(rest)
    rest = rest * rest % 211
b = len(seen) + rest

seen = {$u[:2], "7"}
alias, copy = seen, set(seen)
if $c:
    alias.add($u[:1])
a = len(seen) * 9 + len(copy) + ($u[:1] in seen) + (copy <= ODD)
""",
    "hashes": """
h = $h
alias, other = h, h.copy()
if $c:
    alias.update($y)
other.update(b"1")
x = h.digest()[:9] + other.digest()[:3]

h = hashlib.md5()
for step in range(n % 4):
    h.update(str(step + a).encode())
s = h.hexdigest()

for _ in range(n % 3 + 1):
    x = hashlib.md5(x).digest()

former = hashlib.md5(x)
for step in range(n % 3):
    h = hashlib.md5(former.digest()[:step])
    if step == n % 2:
        former = h
t = former.hexdigest()[:5]

x = hashlib.pbkdf2_hmac("$k", $y, $y, n % 3 + 1)

x = hashlib.pbkdf2_hmac("$k", b"p" * $l + s.encode(), salt=$y, iterations=2, dklen=$w + 13)

h = keccak.new(digest_bits=256, data=b"p" * $l).update($y)
t = h.hexdigest()[-9:]
if n % 9 == 0:
    h.update(x)
""",
    "objects": """
block = Block($u)
alias = block
while block.nonce < n % 5:
    alias.advance(2).data = block.data[1:]
if $c:
    block.version = 3
s = block.header

blocks = [Block(str(k), n) for k in range(n % 3 + 1)]
t = blocks[n % 2 - 1].header
""",
    "dicts": """
row = {**$d}
alias, copy = row, dict(row)
alias["nonce"] = $e
if $c:
    row["nonce"] = None
copy.update({"z": $i}, nonce=copy.pop("nonce"))
del copy["z"]
t = json.dumps([row, copy], $j)

row = {"nonce": 0, "text": ""}
for step in range(n % 4):
    row["nonce"] += step * $i % 99
    row |= {"text": row["text"] + str(step)}
    row = {**row}
t = str(row)

row = {"nonce": n}
if $c:
    row["late"] = $i
b = row.get("late", -1) + ("late" in row) + row.pop("late", 2)

row = {"a": $i, "b": 2}
for name, one in row.items():
    row["b"] = one + n % 5
    b += row[name]

try:
    b = int($u[:2]) // (n % 5)
except ValueError:
    b = -1
except ZeroDivisionError:
    return 77
else:
    a += 1

paid, other = Payment($u[:5]), Payment("x", $i)
paid.notes["n"] = vars(other)["amount"] = $i
t = json.dumps(dataclasses.asdict(paid), $j) + str(other)
""",
    "stores": """
STORED["nonce"] = $i
t = json.dumps(STORED, $j)

CHAIN[-1].update(nonce=n, late=$u[:3])
t = str(CHAIN[1:] if $c else CHAIN)

SEALED.nonce = $i
SEALED.hash = str(fold(SEALED.as_json().encode()))
t = SEALED.hash

SEALED.nonce = n
row = SEALED.__dict__.copy()
row.pop("hash")
t = str(row)
if $c:
    SEALED.hash = t[-9:]

PAID.amount = $i
t = str(PAID)

if $c:
    STORED["nonce"] = n % 1000
t = json.dumps(STORED)

t = json.dumps(vars(SEALED))
SEALED.nonce = n % 1000
b = SEALED.nonce

if n % 7 == 3:
    SEALED.nonce = n
    b = SEALED.nonce

STORED["id"] = n

ROW[2] = $i
t = json.dumps(ROW, $j)

ROW[0], ROW[-1] = $u[:5], n
t = "".join(map(str, ROW))

GRID[1][0] = $i % 99
b = GRID[n % 2][n % 4 // 2] + sum(GRID[1][::-1])

if $c:
    ROW[0] = n % 1000
b = ROW[0] if n % 2 else len(ROW)

PAID.amount += 1
""",
    "bytearrays": """
data = bytearray($y + b"abcd")
alias, copy = data, data[:]
alias[n % 4] = n % 256
data[-1] ^= 1
data[$z:$z] = $y[:5]
copy += $y[:3]
x = bytes(data + copy)

data = bytearray()
for step in range(n % 6):
    data.append(step * a % 256)
    data.extend($y[:2])
data.extend(one ^ 1 for one in data[:3])
x = b"" + data

data = bytearray($y[:6] + b"\\1")
for at, one in enumerate(data):
    data[-1] = (one + data[-1]) % 256
    if at == n % 9:
        data += b"+"
x = hashlib.md5(data).digest()[:5]
""",
    "recursion": """
def descend(k, total):
    if k <= 0 or $c:
        return total + b
    return descend(k // 3, total + $i % 99) - (descend(k % 3 - 1, 1) if k > 3 else 0)
a = descend(n % 500, a % 7)

def visit(k):
    nonlocal b
    b += k == 2
    return k and visit(k - 1) + 1
a = visit(n % 4)
""",
    "random": """
random.seed($i)
a = roll(6) + random.randrange(5, 99, 7) * 9 + random.getrandbits(n % 70 + 1) % 999 + int(random.uniform(-2, 9) * 1e6)

rng = random.Random($i)
t = "".join(rng.choice(ALPHABET) for _ in range(n % 6)) + "".join(rng.choices("abc", k=3))

random.seed(n)
SHARED.seed(a)
deck = list(range(n % 9))
SHARED.shuffle(deck)
b = fold(deck) + fold(random.sample(range(n % 120 + 7), 7))

rng = random.Random()
rng.seed(n * 3)
for _ in range(n % 2 * 630):
    a = int(rng.random() * 2**53)
rng.seed(a)
b = rng.randrange(2**40)
""",
}
"""Several lines each, separated by blank lines."""


class Texts:
    """Expressions and statements over the strings s and t, the bytes x and the integers a and b."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.topics = ["", *rng.sample(TOPICS, rng.randint(1, 3))]
        self._hashes_left = 2

    def draw_body(self) -> tuple[list[str], list[str], str]:
        """Return the first statements, those that can be left out, and the last."""
        rng = self.rng
        number = rng.choice(("n", "n", "n % 10**4", "n % 2000 - 1000", "n // 3", "key - n % 99"))
        first = [f"a, b = {number}, n % 7", "s, t, x = str(a), prefix, salt"]
        statements = []
        for _ in range(rng.randint(1, 3)):
            topic = rng.choice([one for one in self.topics if one in STATEMENTS])
            statements.append(self.pick(3, *STATEMENTS[topic].strip().split("\n\n")))
        last = self.pick(3, "fold($u.encode())", "fold($y)", "$i % 2**40", "$c")
        return first, statements, f"return (fold((s + t).encode() + x) ^ a % 2**33 ^ b % 9 * 5) + ({last})"

    def pick(self, depth: int, *forms: str) -> str:
        """Fill in one of the forms. Each letter after a `$` stands for a new expression of that sort."""
        first, *rest = self.rng.choice(forms).split("$")
        return first + "".join(self._fill(part[0], depth - 1) + part[1:] for part in rest)

    def _fill(self, sort: str, depth: int) -> str:
        rng = self.rng
        match sort:
            case "u":
                return self._draw(STRINGS, depth, "s", "s", "t", "str(n)", repr(rng.choice(LITERALS)))
            case "y":
                return self._draw(
                    BYTES, depth, "x", "s.encode()", "s.encode()", repr(rng.choice(LITERALS).encode())
                )
            case "i":
                return self._draw(
                    INTEGERS, depth, "n", "a", "a", "b", str(rng.choice((0, -1, 9, 255, 10**9)))
                )
            case "c":
                return self._draw(CONDITIONS, depth, "n % 2 == 0", "a % 3 > 0")
            case "d":
                return self._draw(DICTS, depth, "RECORD", "{'nonce': n}", "{'nonce': a, 'data': s}")
            case "e":
                return self._draw(ELEMENTS, depth, "n", "s", "None", "2.5")
            case "h":
                return self._draw_hash(depth)
        choices = {
            "v": ("n", "a", "b", "-n", "a % 100"),
            "z": ("0", "1", "2", "3", "5", "9", "-1", "-2", "-6", "b", "b - 4"),
            "w": ("0", "1", "4", "7", "12", "b % 7 * 2", "n % 20"),
            "l": (
                "0",
                "40",
                *map(str, range(44, 66)),
                "108",
                "120",
                "131",
            ),  # around the ends of a hash's block
            "p": SPECIFICATIONS,
            "o": COMPARISONS,
            "j": JSON_OPTIONS,
            "n": ("utf-16", "utf-16-le", "UTF-16BE", "utf_16_be"),
            "k": ("md5", "sha1", "sha256", "SHA512", "sha3_256"),
        }
        return rng.choice(choices[sort])

    def _draw(self, forms: dict[str, tuple[str, ...]], depth: int, *leaves: str) -> str:
        topics = [one for one in self.topics if one in forms and (one != "hashes" or self._hashes_left > 0)]
        if depth <= 0 or self.rng.random() < 0.15:
            return f"({self.rng.choice(leaves)})"
        return f"({self.pick(depth, *forms[self.rng.choice(topics + topics[1:] * 2)])})"

    def _draw_hash(self, depth: int) -> str:
        """Each takes LLVM about half a second."""
        self._hashes_left -= 1
        name = self.rng.choice(RARE_HASHES if self.rng.random() < 0.2 else HASHES)
        message = self.rng.choice(("$y", "b'p' * $l + s.encode()"))
        forms = [f"hashlib.{name}({message})"] * 4 + [f"hashlib.new('{name}', {message})"]
        forms += [
            f"hmac.new(KEY, {message}, hashlib.{name})",
            "hmac.new(b'k' * $l + $y, msg=$y, digestmod='md5')",
        ]
        if name in RARE_HASHES:
            forms += [f"hashlib.new('ripemd160', {message})", f"hashlib.blake2b({message}, digest_size=16)"]
            forms += [f"hashlib.new('keccak-256', {message})"] * 2
        return self.pick(depth, *forms)


def format_kernel(lines: list[str]) -> str:
    signature = f"n: int, key: int = 7{TEXT_PARAMETERS}"
    return f"{HEAD}\n\n@zlb.kernel\ndef puzzle({signature}):\n{indent(chr(10).join(lines), '    ')}\n"
