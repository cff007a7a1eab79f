"""Kernels with text, hashes, objects and seeds have Python's result for each integer, in scalar code and in lanes."""

import hashlib
import math
import pkgutil
import subprocess
import sys
import threading
import time
from functools import partial

import pytest

from tests.kernels import text_kernels
from tests.kernels.text_kernels import check_compiled, draw, list_hits, play
from tests.modes.kernels import player
from tests.modes.kernels.programs import DrawnKernel
from zlb.kernels.function_kernel import prepare_promptly
from zlb.kernels.functions import compiler, loop_choice, native_loop, text_loops
from zlb.kernels.functions.background import Background
from zlb.kernels.functions.compiler.code import Block
from zlb.kernels.functions.compiler.text import strings
from zlb.kernels.functions.compiler.vectors import lanes
from zlb.kernels.functions.compiler.vectors.instructions import read_function
from zlb.kernels.functions.sources import collect_sources
from zlb.kernels.interface import KernelError

pytestmark = pytest.mark.slow
compiled = text_kernels.compiled


def choose_among(expressions):
    """Return a body that computes the texts or numbers one after the other, for m from 0 up."""
    lines = [f"m, case = divmod(n, {len(expressions)})", "s = str(m * 7919 % 10 ** (m % 7)) * (m % 5 > 0)"]
    lines += [f"if case == {at}: return fold(str({one}).encode()) + 1" for at, one in enumerate(expressions)]
    return "\n".join(lines)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("name", "prefix", "vectors"),
    [("md5", 52, "avx512"), ("sha1", 60, "avx2"), ("sha256", 116, "scalar"), ("sha512", 108, "avx512")],
)
def test_hashes_pad_around_the_end_of_a_block(name, prefix, vectors):
    message = f"b'p' * {prefix} + str(n).encode() * (n % 4)"
    check_compiled(f"return fold(hashlib.{name}({message}).hexdigest().encode())", 80, vectors=vectors)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("vectors", ["avx512", "avx2", "sse2", "scalar"])
@pytest.mark.parametrize("name", ["sha256", "sha384"])
def test_constant_blocks_follow_a_varying_one(name, vectors):
    message = "n.to_bytes(2) + bytes(range(256)) + b'end'"
    check_compiled(f"return fold(hashlib.{name}({message}).digest())", vectors=vectors)


def test_blocks_beyond_the_inlined_ones_share_a_rolled_routine(monkeypatch):
    monkeypatch.setattr("zlb.kernels.functions.compiler.text.hashing.INLINED_SIZE_MAX", 0)
    check_compiled("return fold(hashlib.sha256(n.to_bytes(2) + b'p' * 130).digest())")


def test_hmac_hashes_a_long_key(monkeypatch):
    monkeypatch.setattr("zlb.kernels.functions.compiler.text.hashing.INLINED_SIZE_MAX", 0)
    check_compiled("return fold(hmac.new(b'k' * 63 + str(n).encode(), b'text', 'md5').digest())", 80)


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    "expressions",
    [
        [
            "f'{m - 9:05d}{m:#x}{m % 99:>4o}'",
            "'%-+3d|%04X%%' % (m, 9 - m)",
            "'{1}{0:*<3}'.format(s, m > 5)",
            "bin(5 - m)",
        ],
        [
            "s[1:-1]",
            "s[m % 9 - 4 :: -1]",
            "s[: m % 5 - 2 : 2]",
            "s.zfill(m % 9)",
            "('-' + s).zfill(4)",
            "s * (m % 3 - 1)",
        ],
        [
            "s.count('1')",
            "(s + '111').count('11')",
            "s.count('')",
            "s.find('', m % 9)",
            "s.rfind('9')",
            "'\\0' in s",
        ],
        [
            "s.strip('19')",
            "s.replace('9', 'aB').capitalize()",
            "s.isdigit()",
            "s.endswith(('9', '52'))",
            "s < '5'",
            "s > s + '\\0'",
        ],
        ["''.join(sorted(s))", "len(set(s))", "set(s) < set('0124579')", "int('-1' + s)", "int('z' + s, 36)"],
        [
            "struct.pack('>bH', m - 99, m).hex()",
            "int.from_bytes(b'\\x80' + bytes([m]), signed=True)",
            "WORDS[m % 6]",
        ],
    ],
    ids=["formats", "slices", "searches", "methods", "letters", "bytes"],
)
def test_operations_on_text(expressions, compiled):
    check_compiled(choose_among(expressions), count=40 * len(expressions))
    assert compiled[-1] > 1


def test_each_power_of_ten_has_its_own_code(compiled):
    check_compiled("return fold(f'{n}:{n % 1000}'.encode())", 10**12 - 20)
    assert len(compiled) == 2


def test_one_or_two_leading_digits():
    check_compiled("return fold(f'{n % 100}:{n % 100 * 10**8 + 7}:{n % 10:03}'.encode())", count=101)


def test_a_digest_as_a_number_stays_in_lanes(compiled):
    body = """
        number = int(hashlib.md5(n.to_bytes(2)).hexdigest(), 16)
        close = number >> 33 << 33 | n
        return (number < 2**127) + 2 * (close < number) + 4 * (number % 1009) + (number >> 70).bit_length() * 9999
    """
    check_compiled(body)
    assert compiled[-1] > 1


LATIN = "t = ''.join(chr(c ^ n) for c in b'\\0aZ ')\n"


@pytest.mark.parametrize(
    ("result", "vectors"),
    [
        (
            "len(t) + sum(map(ord, t[::-1][1:] * 2)) + 999 * t.find('a') + 999 + (t < 'b') + t.count(t[0])",
            "scalar",
        ),
        ("fold(t.lower().encode('latin-1')) + ('A' in t) + t.endswith(t[n % 4 :]) + (t[0] in 'xyz')", "avx2"),
        (
            "t[0].isalpha() + 2 * t[0].isprintable() + 4 * t.isascii() + 8 * t[0].isspace() + 16 * t[0].isdigit()",
            "sse2",
        ),
        ("fold(f'<{t}>'.encode()) + (bytes([n]).decode('latin-1') == t[0])", "scalar"),
    ],
)
def test_characters_up_to_255_are_compiled(result, vectors):
    report = play(f"{LATIN}return 1 + {result}", count=256, vectors=vectors)
    assert not report["warnings"] and not report["left"]


@pytest.mark.parametrize(
    "result",
    [
        *("len(t[0].strip())", "fold(t.upper().encode())", "t[0] == '\\xe9'", "'\\xe9' == t[0]"),
        *("fold(('\\xe9' + t).encode())", "len(repr(t))", "len(json.dumps(t))", "t[0].islower()"),
        "fold(('\\xe9' if n % 2 else t[0]).encode())",
        "hmac.compare_digest(t, t)",
        "len(t.encode('ascii'))",
        "ord(chr(n + 100))",
    ],
)
def test_other_uses_of_such_characters_are_pythons(result):
    play(f"{LATIN}return 1 + ({result})", count=256, vectors="scalar")


@pytest.mark.parametrize(
    "line",
    [
        "return len(sum([str(n)], ''))",
        "return str(n) is str(n)",
        "return int(' +1_0'[n % 4 :])",
        "return len(f'\\xe9{n}')",
        "return len(chr(120 + n).encode())",
        "return len(bytes([120 + n, 65]).decode())",
        "letters = sorted(str(n)); letters.append('x'); return len(letters)",
        "members = alias = set(str(n)); members |= {'x'}; return len(alias)",
        "return len(set([n * 20, 1]))",
        "return hashlib.md5(str(n)).digest()[0]",
        "return len(hashlib.md5()._message) + 1",
        "return isinstance(random.Random(n), random.Random)",
        "return len((n * 50).to_bytes(1))",
        "return len('%d %d' % (n,))",
        "return str(n).index('3') + 1",
        "return len('aba'.replace('a', str(n), 2**63))",
        "return len('aba'.replace('a', str(n), 1.0))",
        "return len('aba'.replace('', str(n)))",
        "return len('aba'.replace('a', b'%d' % n))",
        "GENESIS.nonce = n; return GENESIS.nonce",
    ],
)
def test_what_is_not_compiled_exactly_is_pythons(line):
    play(line, count=12, vectors="scalar")


def test_text_that_is_not_ascii_is_joined_and_encoded():
    check_compiled("return fold(f'caf\\xe9 {n} \\u20ac'.encode()) + (f'\\xe9{n}' > '\\xe95')")


def test_a_text_that_grows_in_a_loop_gets_more_room():
    check_compiled(
        "text = ''\nfor step in range(n):\n    text += str(step % 10)\nreturn fold(text.encode()) + 1"
    )


@pytest.mark.parametrize(
    "loop",
    [
        "while len(s) < 256: s += chr(65 + (n + len(s)) % 26)",
        "while True:\n s = str(n % 10) + s\n if n < 0: print(n)\n if len(s) == 40: break",
        "for k in range(40): s += str((n + k) % 10)\ns = s[39]",
        "s = str(n)\nwhile len(s) < 100: s += s[::-1]",
        "while len(s) < 60:\n while len(s) % 20 < 19: s += str(n % 10)\n s += '.'",
        "block = Block('')\nwhile len(block.data) < 40: block.data += str(n)\ns = block.data",
        "pair = '', 0\nwhile len(pair[0]) < 256: pair = pair[0] + str(n % 10), 1\ns = pair[0]",
        "box = ['']\nwhile len(box[0]) < 256: box[0] += str(n % 10)\ns = box[0]",
        "x = KEY\nwhile len(x) < 80: x += bytes([n])\ns = str(fold(x))",
        "s = '0' * (n * n % 1009 - n * n % 1009 + 40)\ns = s[39] + str(n)",
    ],
    ids=[
        "while",
        "break",
        "index",
        "doubling",
        "nested",
        "attribute",
        "tuple",
        "list",
        "constant",
        "product",
    ],
)
def test_a_text_gets_the_room_that_its_loop_needs_to_end(loop):
    check_compiled(f"s = ''\n{loop}\nreturn fold(s.encode()) + 1", count=20, vectors="scalar")


@pytest.mark.parametrize(("size", "obstacle"), [(24, "the method `title`"), (600, "text that grows so long")])
def test_the_obstacle_after_a_growing_text_is_named(size, obstacle, compiled):
    report = play(f"s = ''\nwhile len(s) < {size}: s += str(n % 10)\nreturn len(s.title())", count=3)
    assert obstacle in report["warnings"][0]
    assert compiled == []


TEMPLATE = "nonce=NONCE;caf\xe9;" * 2 + "x" * 300 + "time=TIME;NONCE"


@pytest.mark.parametrize(
    "text",
    [
        "TEMPLATE.replace('NONCE', str(n))",
        "TEMPLATE.replace('NONCE', str(n), 2).replace('TIME', str(n // 7), -1).replace(';', '', 3)",
        "(f'{n}NO' + 'NCE' + TEMPLATE).replace('NONCE', str(n), True).replace('TIME', str(n), 0)",
        "TEMPLATE.encode().replace(b'TIME', b'%d' % n).hex()",
    ],
)
def test_a_template_of_any_length_is_filled_while_compiling(text):
    check_compiled(f"return fold({text}.encode())", 90, 20, "scalar", outside=f"TEMPLATE = {TEMPLATE!r}")


@pytest.mark.parametrize(
    "expressions",
    [
        [
            "('a' + s + 'b').replace('ab', '-')",
            "f'1{m}1'.replace('11', 'x')",
            "'1-1-1'.replace('1', s, m % 5 - 1)",
        ],
        ["(s + '1' * 12).replace('111', '-', m % 6 - 1)", "s[:3].replace(s[:1] or '-', '')"],
        ["'|'.join((s + '1' * 19 + s).split('111'))", "len((s + s).split('9'))"],
    ],
    ids=["joined", "counted", "split"],
)
def test_replace_and_split_find_matches_across_pieces_and_chunks(expressions):
    check_compiled(choose_among(expressions), count=40 * len(expressions), vectors="scalar")


def test_a_replace_that_no_room_can_hold_is_not_compiled(compiled):
    report = play("return len(('1' * 300 + str(n)).replace('11', 'xy', n))", count=3)
    assert "replace() in a text of more than 256 bytes" in report["warnings"][0]
    assert compiled == []


def test_a_part_of_a_split_may_be_as_long_as_any_text(monkeypatch, compiled):
    monkeypatch.setattr(strings, "ROOM_MAX", 16)
    check_compiled("return len((str(n) + ':' + 'x' * 20).split(':')[1])", count=3, vectors="scalar")
    assert len(compiled) == 1


def test_the_bits_of_a_sha256_fit_a_growing_text():
    bits = "''.join(bin(byte)[2:].zfill(8) for byte in hashlib.sha256(str(n).encode()).digest())"
    check_compiled(f"return fold({bits}.encode()) + 1")


def test_aliases_see_an_update_and_copies_do_not():
    body = """
        first = alias = hashlib.md5(b"a")
        second = first.copy()
        for step in range(n % 4):
            alias.update(str(step).encode())
        return fold(first.digest() + second.digest())
    """
    check_compiled(body)


def test_an_object_that_its_line_has_replaced_is_left_to_python():
    body = """
        kept = None
        for step in range(n % 4 + 1):
            block = Block("x", step)
            if step == 1:
                kept = block
        return 1 if kept is None else kept.nonce + 1
    """
    assert play(body, count=8)["left"] == 4


def test_methods_and_properties_are_compiled_and_sent(tmp_path):
    drawn = draw(
        "return fold((GENESIS.text_with(n) + Block.of('b').advance(n).header + ORIGIN.label).encode())"
    )
    assert player.play(drawn) == {"fault": "", "warnings": [], "left": 0}
    sources = "".join(collect_sources(player.load_puzzle(drawn, tmp_path).function))
    assert all(f"def {name}(" in sources for name in ("__init__", "separate", "header", "of"))


def test_a_subclass_has_private_names_of_its_own():
    classes = """
        class _Base:
            def __init__(self, __start):
                self.__nonce = __start
            def __scale(self):
                def __twice(): return 2 * self.__nonce
                return __twice()
            def read(self):
                return self.__scale()

        class Derived(_Base):
            def change(self):
                self.__nonce = 1000
                return self.read() + self.__nonce
    """
    check_compiled("return Derived(n).change()", outside=classes)


def test_the_setter_of_a_property_is_compiled_and_sent(tmp_path):
    outside = """
        class Counter:
            @property
            def value(self): return self._half * 2
            @value.setter
            def value(self, whole): self._half = whole // 2
    """
    drawn = draw("counter = Counter()\ncounter.value = n\nreturn counter.value", outside=outside)
    assert player.play(drawn) == {"fault": "", "warnings": [], "left": 0}
    assert "whole // 2" in "".join(collect_sources(player.load_puzzle(drawn, tmp_path).function))


@pytest.mark.parametrize(
    ("line", "obstacle"),
    [
        ("GENESIS.nonce = n", "`nonce` in a global, which outlasts the integer"),
        ("Block('').header = n", "`header`, which is a property"),
        ("sorted(str(n))[0] = 'x'", "the sorted letters of a string"),
    ],
)
def test_a_warning_says_why_a_change_is_not_compiled(line, obstacle):
    assert obstacle in play(line, count=3)["warnings"][0]


def test_a_hash_object_from_outside_is_explained():
    report = play("return BASE.copy().digest()[0]", outside="BASE = hashlib.md5(b'prefix')")
    assert "hash a constant prefix within it" in report["warnings"][0]


def test_seeds_give_pythons_numbers_in_helpers_and_generators():
    body = """
        random.seed(n - 2**32)
        own = random.Random(-n * 7)
        deck = list(range(n % 7))
        own.shuffle(deck)
        return fold(deck + own.sample(range(n % 40 + 3), 3)) + roll(1000) + own.getrandbits(n % 60 + 1)
    """
    check_compiled(body, 2**33 - 35)


@pytest.mark.parametrize(
    ("test", "has_lanes"), [("str(n)", False), ("hashlib.md5(bytes(n % 9)).digest()[0]", True)]
)
def test_a_loop_of_any_length_gets_lanes_only_beside_a_hash(test, has_lanes, compiled):
    check_compiled(f"steps = 1\nwhile {test} and n > steps:\n    steps *= 2\nreturn steps", vectors="")
    assert (compiled[-1] > 1) == has_lanes


@pytest.mark.sampled(2)
@pytest.mark.parametrize("modulus", ["n + 1", "-(n * n + 1)", "(n | 1) << 70", "2**255 - 19 - n % 3"])
def test_powers_with_a_wide_modulus(modulus):
    check_compiled(f"return pow(n % 99 - 5, n >> n % 64, {modulus}) % (2**61 - 1) + 1", 2**62 + 12345, 500)


def test_the_compiler_imports_all_of_its_modules():
    """An intrinsic registers itself. Without its module, `pow` is still right, but has a quarter of its rate."""
    program = f"import sys, {native_loop.__name__}; print(*sys.modules)"
    imported = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    modules = pkgutil.walk_packages(compiler.__path__, f"{compiler.__name__}.")
    only_for_gpus = f"{compiler.__name__}.threads"
    assert [one.name for one in modules if one.name not in imported] == [only_for_gpus]


def test_text_and_bytes_are_parameters(tmp_path):
    body = "return fold(prefix.encode() + salt + str(n).encode()) % 5 == 0"
    puzzle = player.load_puzzle(draw(body, more=", prefix: str, salt: bytes"), tmp_path)
    for prefix, salt in ("abc", b"\xff"), ("\xe9", "\xe9"):
        expected = [n for n in range(50) if puzzle(n, prefix, salt.encode() if type(salt) is str else salt)]
        search = puzzle.prepare({"prefix": prefix, "salt": salt})
        assert player.count_python_calls(partial(list_hits, search, 0, 50)) == (expected, 0)
    with pytest.raises(KernelError, match="must be text, not int"):
        puzzle.prepare({"prefix": 7, "salt": b""})


@pytest.mark.parametrize("later", ["while n == 6: pass", "1 // (n - 6)"])
def test_a_lane_after_the_last_wanted_hit_neither_hangs_nor_fails(later, tmp_path, compiled, monkeypatch):
    monkeypatch.setattr(lanes, "BUDGET", 10**5)
    with player.using("avx512"):
        search = player.load_puzzle(draw(f"{later}\nreturn str(n) == '5'"), tmp_path).prepare({})
        hits = []
        thread = threading.Thread(target=lambda: hits.extend(list_hits(search, 0, 100, 1)), daemon=True)
        thread.start()
        thread.join(250)
    assert hits == [5] and max(compiled) > 1


def test_long_loops_end_up_in_scalar_code(compiled, monkeypatch):
    monkeypatch.setattr(lanes, "BUDGET", 100)
    body = "total = len(str(n))\nfor step in range(999):\n    total = total * 3 + step & 0xFFFF\nreturn total"
    check_compiled(body)
    assert compiled[0] > compiled[-1] == 1


def test_each_lane_of_four_vectors_divides_on_its_own(compiled):
    """With AVX-512, their mask is a whole word."""
    check_compiled("return hashlib.md5(n.to_bytes(2)).digest()[0] * 999 // (n % 7 + 1)", count=200)
    assert compiled[-1] >= 16


def test_idle_lanes_neither_divide_nor_read():
    body = """
        total = len(str(n))
        for step in range(n % 3):
            total += 1000 // (n % 3) + TABLE[step * n % 3 + (n % 3 == 0) * 10**12] + TABLE[step]
        if n > 10**6:
            total += TABLE[10**6 // (n - n) % 3]
        return total
    """
    for vectors in "avx512", "sse2":
        check_compiled(body, vectors=vectors, outside="TABLE = [2**40, 5, 7]")


def test_a_short_job_compiles_nothing_and_a_later_one_uses_the_cache(tmp_path, monkeypatch, compiled):
    monkeypatch.setenv("ZLB_KERNEL_DIR", str(tmp_path / "cache"))
    monkeypatch.setattr(loop_choice, "COMPILING_S", math.inf)
    monkeypatch.setattr(text_loops, "PYTHON_FIRST_NS", math.inf)
    puzzle = player.load_puzzle(draw("return str(n).count('7') == 2"), tmp_path)
    count_calls = partial(player.count_python_calls, lambda: list_hits(search, 0, 100))
    search = prepare_promptly(puzzle, {})
    assert (count_calls(), compiled, search.is_mostly_python) == (([77], 100), [], False)
    monkeypatch.setattr(text_loops, "PYTHON_FIRST_NS", 0)
    count_calls()
    finish_compiling()
    assert count_calls() == ([77], 0)
    monkeypatch.setattr(text_loops, "PYTHON_FIRST_NS", math.inf)
    search = prepare_promptly(puzzle, {})
    assert count_calls() == ([77], 0)


def test_the_published_magic_hash_is_found(tmp_path):
    body = "digest = hashlib.md5(str(n).encode()).hexdigest()\nreturn digest[:2] == '0e' and digest[2:].isdigit()"
    search = player.load_puzzle(draw(body), tmp_path).prepare({})
    assert list_hits(search, 240_000_000, 241_000_000) == [240610708]
    assert hashlib.md5(b"240610708").hexdigest() == "0e462097431906509019562988736854"


def test_one_switch_prints_types_and_ir(capsys, monkeypatch):
    monkeypatch.setenv("ZLB_SHOW_IR", "1")
    check_compiled("text = str(n % 100)\nreturn len(text)", count=3)
    said = capsys.readouterr().err
    assert "text is str of [1, 2] bytes" in said and "define i64 @search" in said


def test_lanes_have_float_powers_and_lists_of_products_that_may_overflow(compiled):
    body = "products = [n * n, len(str(n))]\nreturn products[n % 2] + int((n + 0.3) ** 2 * 99)"
    check_compiled(body)
    assert compiled[-1] > 1


def test_a_scalar_load_is_skipped_once_all_lanes_have_given_up():
    body = "total = len(str(n))\nfor step in range(2):\n    total += TABLE[step * 10**17]\nreturn total"
    play(body, count=3, outside="TABLE = [2**40, 5, 7]")


def test_a_power_that_is_a_multiple_of_its_modulus_is_zero():
    """For these numbers the estimate of the quotient needs its second, rare correction."""
    check_compiled("return pow(1518817533 * 1398733628, 2, 1518817533**2 + n) % 2**62 + 1", count=2)


def finish_compiling():
    for thread in threading.enumerate():
        if isinstance(thread, Background):
            thread.join()


@pytest.fixture
def sweep(tmp_path, monkeypatch):
    """Return what prepares a job's search with a kernel of two parameters, and an empty cache."""
    monkeypatch.setenv("ZLB_KERNEL_DIR", str(tmp_path / "cache"))
    monkeypatch.setattr(loop_choice, "COMPILING_S", math.inf)
    monkeypatch.setattr(loop_choice, "VARIABLES_NS", math.inf)
    source = "import zlb\n@zlb.kernel\ndef puzzle(n, key=0, prefix=''):\n return f'{prefix}{key}{n}'.count('7') == 3"
    puzzle = player.load_puzzle(DrawnKernel(source, {}, [], 0), tmp_path)
    return lambda **params: prepare_promptly(puzzle, params)


def count_in_python(search):
    return player.count_python_calls(lambda: list_hits(search, 0, 100))


def test_a_sweep_over_a_number_shares_one_code_with_text(sweep, monkeypatch, compiled):
    monkeypatch.setattr(text_loops, "PYTHON_FIRST_NS", 3600 * 10**9)
    monkeypatch.setattr(loop_choice, "perf_counter_ns", lambda: time.perf_counter_ns() - 3600 * 10**9)
    sweep(key=1)
    monkeypatch.setattr(loop_choice, "perf_counter_ns", time.perf_counter_ns)
    second = sweep(key=7)
    count_in_python(second)
    finish_compiling()
    assert count_in_python(second) == ([77], 0)
    third = sweep(key=777)
    assert count_in_python(third) == ([n for n in range(100) if "7" not in str(n)], 0)
    monkeypatch.setattr(loop_choice, "VARIABLES_NS", 0)
    assert [count_in_python(third)[1] for _ in range(2)] == [0, 0], "it goes on until constants are compiled"


def test_a_sweep_over_a_number_waits_for_its_code_without_processes(sweep, monkeypatch):
    monkeypatch.setattr(text_loops, "PYTHON_FIRST_NS", math.inf)
    count_in_python(sweep(key=1))
    second = sweep(key=7)
    assert (count_in_python(second), second.is_mostly_python) == (([77], 100), False)


def test_a_long_wait_for_code_asks_for_processes_without_a_warning(sweep, monkeypatch):
    monkeypatch.setattr(text_loops, "PYTHON_FIRST_NS", math.inf)
    monkeypatch.setattr(loop_choice, "WAITING_NS_MAX", 0)
    search = sweep(key=7)
    assert (count_in_python(search), search.is_mostly_python, search.warnings) == (([77], 100), True, ())


def test_waits_with_compiled_batches_between_them_do_not_add_up(sweep, monkeypatch):
    monkeypatch.setattr(text_loops, "PYTHON_FIRST_NS", math.inf)
    search = sweep(key=7)
    choice, wait_ns = search._choice, loop_choice.WAITING_NS_MAX * 2 // 3
    for reason in text_loops.WAITING, None, text_loops.WAITING:
        choice.account(choice.loop, reason, 0, wait_ns if reason else 0)
    assert not search.is_mostly_python
    choice.account(choice.loop, text_loops.WAITING, 0, wait_ns)
    assert search.is_mostly_python


def test_a_text_may_grow_from_item_to_item():
    loop = "for k in range(n % 30):\n    parts.append(parts[-1] + str(k % 7))"
    check_compiled(f"parts = ['']\n{loop}\nreturn fold(parts[-1].encode())", vectors="")


def test_a_swept_parameter_becomes_a_constant_if_a_format_needs_that(tmp_path):
    source = "import zlb\n@zlb.kernel\ndef puzzle(n, width: int):\n return f'{n:0{width}d}'.count('0') == 3"
    puzzle = player.load_puzzle(DrawnKernel(source, {}, [], 0), tmp_path)
    for width, hits in (3, [0]), (4, [*range(1, 10), *range(10, 100, 10)]):
        search = puzzle.prepare({"width": width})
        assert (count_in_python(search), search.warnings) == ((hits, 0), ())


def test_texts_that_outgrow_their_room_are_widened_together(compiled):
    loops = [f"{name} = ''\nfor k in range(n % 3 + 40):\n    {name} += str(k % 7)" for name in "abc"]
    check_compiled("\n".join([*loops, "return len(a + b + c)"]), vectors="scalar")
    assert len(compiled) == 4


@pytest.mark.parametrize("line", ["%v1 = freeze i64 %n", "%v1 = add nsw i64 %n, 1", "unreachable"])
def test_the_pass_for_lanes_rejects_an_unknown_instruction(line):
    with pytest.raises(ValueError, match="does not know"):
        read_function([Block("b0", [line])])
