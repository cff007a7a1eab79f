"""Draws kernels that build, edit and scan texts of up to 1,000 bytes. Python does that in C, so it is hard to beat."""

from collections.abc import Collection
from random import Random

from tests.modes.kernels.programs import TEXT_SPAN, DrawnKernel
from tests.modes.kernels.texts import format_kernel

SIZES = (20, 40, 70, 110, 150, 200, 257, 400, 700, 1000)
FILLERS = ("ab", "alice>bob:10, ", "0110 1", '{"to": "NON", "x": 1}')
SOURCES = (
    "s = {template!r}.replace('NONCE', str(n))",
    "s = {template!r}.replace('NONCE', str(n), 1)",
    "s = {template!r}.replace('NONCE', str(n)).replace('TIME', str(n // 60))",
    "s = {template!r}.encode().replace(b'NONCE', b'%d' % n).decode()",
    "s = {head!r} + str(n) + {tail!r}",
    "s = f'{{n}} ' * ({size} // 9)",
    "s = ' '.join(str(n * k % 9973) for k in range({size} // 5))",
    "s = format(int(hashlib.md5(str(n).encode()).hexdigest(), 16), '0128b')",
    "s = bin(int(hashlib.sha256(str(n).encode()).hexdigest(), 16))[2:]",
    "s = ''\nfor k in range({size} // 3):\n    s += str((n + k) % 1000)",
    "s = str(n)\nwhile len(s) < {size}:\n    s += chr(48 + (n + len(s) ** 2) % 43)",
    "s = str(n)\nwhile len(s) < {size} // 2:\n    s = s[::-1] + s",
)
EDITS = (
    "s = s.replace(' ', '')",
    "s = s.replace('0', '')",
    "s = s.replace('1', 'one', 2)",
    "s = s.replace('10', str(n % 7), n % 4 - 1)",
    "for k in range(9):\n    at = (n + k * k) % len(s)\n    s = s[:at] + str(k) + s[at + 1 :]",
    "s = s.upper()",
    "s = s[::-1]",
    "s = s[n % 7 :] + s[: n % 7]",
    "s = s.strip('ab01') + '.'",
    "s = s.rjust({size}, '0')",
    "s = ''.join(one for one in s if one != '1') + '.'",
    "s = max(s.split('0')) + '.'",
)
TESTS = (
    "return hashlib.sha256(s.encode()).hexdigest().startswith('00')",
    "return hashlib.sha256(s.encode()).digest()[0] == 0",
    "return hashlib.md5(s.encode()).hexdigest().endswith('00')",
    "return (s.count('1') + n) % 97 == 0",
    "return (s.find('77') + n) % 97 == 0",
    "return (max(len(part) for part in s.split('1')) + n) % 97 == 0",
    "return (len(s.split('0')) + n) % 97 == 0",
    "return (sum(s.encode()) + n) % 97 == 0",
    "return (len(set(s)) + n) % 97 == 0",
)


def draw_long_text_kernel(seed: int, omitted: Collection[int] = ()) -> DrawnKernel:
    rng = Random(f"long text {seed}")
    size = rng.choice(SIZES)
    filler = (rng.choice(FILLERS) * size)[: size - len("NONCE;TIME")]
    cut = rng.randrange(len(filler))
    head, tail = filler[:cut], filler[cut:]
    edits = rng.sample(EDITS, rng.choice((0, 1, 1, 2)))
    kept = [edit for at, edit in enumerate(edits) if at not in omitted]
    forms = [rng.choice(SOURCES), *kept, rng.choice(TESTS)]
    lines = [
        form.format(size=size, head=head, tail=tail, template=f"{head}NONCE;{tail}TIME") for form in forms
    ]
    start = rng.choice((10**5, 10**7, 10**9))
    return DrawnKernel(format_kernel(lines), {}, [(start, start + TEXT_SPAN)], len(edits))
