"""Kernels have Python's base64, base32 and UTF-16."""

import binascii

import pytest

from tests.kernels import text_kernels
from tests.kernels.text_kernels import check_compiled, play

pytestmark = pytest.mark.slow
compiled = text_kernels.compiled
DATA = "data = (n * 0x9E3779B97F4A7C15 % 2**56).to_bytes(7)[: n % 8]\n"


@pytest.mark.parametrize(
    "expression",
    [
        "base64.standard_b64encode(data).decode().encode() + base64.urlsafe_b64encode(bytearray(data))",
        "base64.b32encode(data) + base64.b16encode(data) + binascii.b2a_base64(data)",
        "base64.urlsafe_b64decode(base64.b64encode(data, b'-_').decode())",
        "'\\u20ac{}\\U0001f600'.format(n).encode('UTF-16BE') + data.decode('latin-1').encode('utf-16')",
        "str(bytes(str(n), 'ascii', 'ignore'), errors='replace').encode(errors='ignore')",
        "bytes(str(n), 'utf-16-le').decode('utf-16').encode('utf-16-be').decode('utf_16_be').encode()",
    ],
)
def test_codings_are_compiled(expression):
    check_compiled(f"{DATA}return fold({expression}) + 1", count=150, vectors="scalar")


@pytest.mark.parametrize(
    "expression",
    [
        "base64.b64decode(('QQ==', 'QQ=', 'Q===', 'Q Q=', '', 'QR==', 'QQ', '=QQQ', 'QQ-_')[n % 9])",
        "base64.b64encode(data, b'-')",
        "data.decode(errors='ignore').encode() + (bytes(data, errors='ignore') if n == 3 else b'')",
        "(b'\\xfe\\xff\\0a', b'a\\0b', b'a\\1', b'\\xff\\xfea\\0', b'')[n % 5].decode('utf-16').encode()",
    ],
)
def test_python_decides_about_unusual_input(expression):
    play(f"{DATA}return fold({expression}) + 1", count=9, vectors="scalar")


def test_base64_calls_the_substitute_of_a_program(monkeypatch):
    monkeypatch.setattr(binascii, "b2a_base64", lambda data, **options: data)
    play("return fold(base64.urlsafe_b64encode(b'%d' % n))", count=2)


def test_a_method_is_called_through_its_class():
    check_compiled("return fold(str.encode(''.join(map(str.upper, hex(n))), 'utf-16'))", 200, 9, "scalar")


@pytest.mark.parametrize("call", ["bytes.upper(str(n))", "str.encode()"])
def test_a_method_of_another_class_raises(call):
    play(f"return len({call}) + 1", count=2)
