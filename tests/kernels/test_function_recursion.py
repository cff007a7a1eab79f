"""Recursive functions have Python's results. Those with effects, and deep calls, are left to Python."""

import pytest

from tests.kernels import text_kernels
from tests.kernels.text_kernels import check_compiled, play

pytestmark = pytest.mark.slow
compiled = text_kernels.compiled
PURE = {
    "linear": "def f(k):\n    return k % 10 + f(k // 10) if k else 1",
    "tree": "def f(k):\n    return f(k % 9 - 1) * 3 - f(k % 9 - 2) if k % 9 > 1 else k",
    "loop": "def f(k, left=3):\n    return 1 + sum(f(k // at, left=left - 1) * at for at in range(1, left))",
    "tail": "def f(k, total=1):\n    return f(k // 3, total + f(k % 3 - 1)) if k > 0 else total",
    "mutual": "def f(k):\n    return g(k - 1) + 2 if k else 1\ndef g(k):\n    return f(k // 2) * 2 if k else 5",
    "nested": "def g(a, b):\n    return g(b, a % b) if b else a\ndef f(k):\n    return g(k, 6) + f(k // 3) if k else 1",
    "text": "def g(k):\n    return g(k // 2) + str(k % 2) if k else 'b'\ndef f(k):\n    return fold(g(k).encode())",
    "lists": "def g(row):\n    return row[0] + 2 * g(row[1:]) if row else 0\ndef f(k):\n    return g([k, 1, k % 5])",
    "pair": "def g(k):\n    a, b = g(k - 1) if k else (0, 1)\n    return b, a + b\ndef f(k):\n    return g(k)[0]",
}
IMPURE = {
    "nonlocal": """
        def f(k):
            count = 1
            def g(k):
                nonlocal count
                count += 1
                return g(k - 1) if k else 0
            return g(k) + count
    """,
    "before a tail call": """
        def g(k, block):
            if not k:
                return block.nonce + 1
            block.nonce += 1
            return g(k - 1, block)
        def f(k):
            return g(k, Block(""))
    """,
    "append": """
        def g(k, row):
            row.append(k)
            return g(k - 1, row) if k else len(row)
        def f(k):
            return g(k, [])
    """,
    "pop": """
        def g(row):
            return row.pop() + g(row) if row else 1
        def f(k):
            return g([k, 5, 7])
    """,
    "array": """
        import numpy as np
        def g(k, cells):
            cells[0] += 1
            return g(k - 1, cells) if k else int(cells[0])
        def f(k):
            return g(k, np.zeros(1, int))
    """,
    "field at the end": """
        def g(k, block):
            if k:
                return g(k - 1, block) + block.nonce * (k > 1 and g(0, block))
            block.nonce += 1
            return 1
        def f(k):
            return g(k, Block(""))
    """,
    "object": """
        def g(k, outer):
            own = Block("", k)
            return (g(k - 1, own) if k else 1) + (outer.nonce if outer is not None else 0)
        def f(k):
            return g(k, None)
    """,
    "alias": """
        def g(k, row):
            if not k:
                return row
            own = [k]
            same = g(0, own)
            own.append(5)
            return [len(same)]
        def f(k):
            return g(k, [1])[0]
    """,
    "generator": """
        def g(k):
            yield k
            for one in g(k - 1) if k else ():
                yield one
        def f(k):
            return sum(g(k))
    """,
}


@pytest.mark.parametrize("source", PURE.values(), ids=PURE)
def test_recursion_is_compiled(source):
    check_compiled("return abs(f(n))", count=40, outside=source, vectors="scalar")


def test_a_property_that_a_last_call_reads_is_no_tail_call():
    source = """
    @dataclasses.dataclass
    class Node:
        size: int
    def read_size(node):
        return dataclasses.asdict(LEAF) if node is ROOT else 5
    ROOT, LEAF = Node(0), Node(0)
    Node.size = property(read_size)
    """
    play("return 1 + isinstance(ROOT.size, dict)", count=2, outside=source, vectors="scalar")


def test_lanes_recur_to_different_depths():
    check_compiled("return f(len(str(n)) * n)", outside=PURE["linear"])


@pytest.mark.parametrize("source", IMPURE.values(), ids=IMPURE)
def test_python_computes_recursion_with_effects(source):
    assert play("return f(n)", count=5, outside=source, vectors="scalar")["left"] > 0


@pytest.mark.parametrize(
    "source",
    [
        "def f(k):\n    return 1 + f(k - 1) if k else 1",
        "def f(k):\n    return 1 + g(k) if k else 1\ndef g(k):\n    return f(k - 2)",
        "def f(k, left=600):\n    return f(k, left - 1) if left else g(k - 600)\n"
        "def g(k):\n    return g(k - 1) if k > 0 else 1",
        "def f(k):\n    return f(k - 1) if k else 1",
    ],
    ids=["direct", "helper", "nested", "tail"],
)
def test_a_recursion_error_is_raised_as_in_python(source):
    assert play("return f(500 + 700 * n)", count=2, outside=source)["left"] <= 0


def test_a_rare_recursion_that_cannot_be_compiled_leaves_the_rest_compiled():
    source = "def f(k, path=()):\n    return f(k - 1, (k, path)) if k else len(path)"
    assert play("return f(3) if n == 7 else n", outside=source)["left"] == 1
