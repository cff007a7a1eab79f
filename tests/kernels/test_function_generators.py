"""Kernels that keep a generator and ask it for one item at a time have Python's results."""

import pytest

from tests.kernels import text_kernels
from tests.kernels.text_kernels import check_compiled, play

pytestmark = pytest.mark.slow
compiled = text_kernels.compiled

GENERATORS = """
    import itertools

    def draw(state):
        while True:
            state = (state * 1103515245 + 12345) % 2**31
            yield state >> 16 & 255

    def wander(n, seen):
        yield 1
        for k in range(n % 7):
            if k == n % 5:
                continue
            if k % 2:
                yield k
                seen.append(k)
            else:
                while k < 3:
                    k += 2
                    yield 10 * k
                    if n % 3 == 0:
                        break
                else:
                    yield 77
            if k == 5:
                break
        else:
            yield 99
        if n % 2:
            return
        yield

    def number(items):
        for at, item in enumerate(items):
            yield at * item

    def take_two(items):
        return next(items) + 3 * next(items)

    def guarded(seen):
        try:
            yield 1
        finally:
            seen.append(5)

    def scale(factor):
        return (factor * k for k in range(3))

    class Counter:
        def __init__(self, value):
            self.value = value

        def __next__(self):
            self.value += 2
            if self.value == 1005:
                raise StopIteration
            return self.value

    def finish(seen):
        yield 1
        seen.append(2)

    def listen():
        heard = yield 1
        yield heard is None
"""


@pytest.mark.parametrize(
    "body",
    [
        "g = draw(n)\nreturn 1 + next(g) + 256 * next(g)",
        "g = same = draw(n)\nh = draw(1)\nreturn 1 + sum(next(g) * next(h) + next(same) for _ in range(n % 5))",
        "g = draw(n)\nreturn fold(bytes(c ^ k for c, k in zip(b'secret', g))) + next(g) + 1",
        "return take_two(Counter(n))",
        "seen = [n]\ng = finish(seen)\nreturn sum(g) + next(g, 5) + next(g, 7) + sum(seen)",
        "return 1 + take_two(draw(n)) + take_two(number(draw(n)))",
        """
        seen, total = [], 1
        g = wander(n, seen)
        for _ in range(n % 11):
            total = total * 3 + (next(g, 5) or 2) + len(seen)
        return total + sum(one or 0 for one in g) + next(g, 1000)
        """,
        """
        items, step = [1, 2, 3], 1
        g = (k * step + j for k in items if k != n % 4 for j in range(n % 3))
        first = next(g, 7)
        items.append(4)
        items, step = [], 5
        return 1 + first + 10 * sum(g)
        """,
        "g = iter(str(n * 77))\nnext(g)\nreturn fold((next(g, '-') + ''.join(g)).encode()) + 1",
        "c = itertools.count(n)\ng = zip(map(abs, c), filter(None, c))\nreturn 1 + sum(next(g)) * sum(next(g))",
        "return next((k for k in range(2, n) if n % k == 0), 1)",
        """
        total = 1
        for k in range(3):
            g = draw(n + k)
            a, b = number([next(g), k])
            total += a + b + take_two(g)
        return total
        """,
    ],
)
def test_kept_generators_are_compiled(body):
    check_compiled(body, outside=GENERATORS, vectors="scalar")


def test_a_kept_generator_runs_in_lanes(compiled):
    body = "g = draw(n)\nreturn fold(hashlib.md5(bytes(c ^ next(g) for c in b'secret')).digest()) + 1"
    check_compiled(body, outside=GENERATORS)
    assert compiled[-1] > 1


@pytest.mark.parametrize(
    "body",
    [
        "g = number(range(n % 3))\nreturn next(g) + next(g) + 1",
        "return next([n + 1])",
        "return next(Counter(n + 1000), 7)",
        "g = (k for k in n)\nreturn 1",
        *(f"g = {made}\nreturn 1" for made in ("enumerate(n)", "zip(n, '')", "zip('', n)", "map(abs, n)")),
        *(f"g = {made}\nreturn 1" for made in ("filter(None, n)", "iter(n)", "itertools.count('')")),
        "g = iter({'a': 1})\nreturn len(next(g))",
        "g = draw(n)\nnext(g)\nreturn g.state + 1",
        "g = draw(n)\ng.close()\nreturn next(g, 0) + 1",
        "seen = []\ng = guarded(seen)\nnext(g)\ng = None\nreturn len(seen) + 1",
        "made = [scale(k) for k in (n, 2)]\nreturn sum(made[0]) + 1",
        "made = [draw(k) for k in (n, 2)]\nreturn next(made[0]) + 1",
        "g = listen()\nreturn next(g) + next(g)",
        "g = (next(g) for _ in range(2))\nreturn next(g, 1)",
    ],
)
def test_what_a_kept_generator_cannot_do_is_pythons(body):
    report = play(body, count=6, outside=GENERATORS, vectors="scalar")
    assert "Generator" not in str(report["warnings"])  # Python's name is "generator"
