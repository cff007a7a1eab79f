"""Saved and pasted files give the result of the clean file, or a message with the file, line and cause."""

import io
import subprocess
import sys
from itertools import product, repeat

import pytest

from zlb.cli.commands.feed_inputs import publish_lines
from zlb.cli.options.puzzle_types import BytesType
from zlb.core.errors import ZlbError
from zlb.core.limits import FEED_VALUE_BYTES_MAX
from zlb.core.text_input import SNIFF_BYTES, InputError, SuspectWords, decode_lines, decode_pem, decode_words
from zlb.drivers.input_files import read_chunks
from zlb.drivers.state_dir import State
from zlb.gateway.backend_list import read_backends

UNICODE = ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]
PEM = "-----BEGIN CERTIFICATE-----\nAAAA\nBB==\n-----END CERTIFICATE-----\n"


def read_words(chunks, warn):
    content = b""
    suspects = SuspectWords("f")
    for block in decode_words(chunks, "f"):
        suspects.check(block, content.count(b"\n"))
        content += block
    suspects.report(warn)
    return content


def cut(data):
    """Split characters and line ends between chunks."""
    return [data[:SNIFF_BYTES], *(data[at : at + 7] for at in range(SNIFF_BYTES, len(data), 7))]


@pytest.mark.parametrize("encoding", [*UNICODE, "cp1252"])
@pytest.mark.parametrize("form", ["{}\n", "{}\r\n", "{}\r", " {} \t\xa0\n", "> > {}\r\n"])
def test_lines_equal_those_of_the_clean_file(encoding, form):
    lines = ["café 5 €", "", "a > b"] * 300
    data = "".join(map(form.format, lines)).encode(encoding)
    assert list(decode_lines(cut(data), "f", lines_max=len(lines))) == lines


@pytest.mark.parametrize("encoding", UNICODE)
@pytest.mark.parametrize("end", ["\n", "\r\n", "\r"])
def test_words_equal_those_of_the_clean_file(encoding, end):
    for text in (f"a b{end}café", f"a b{end}café{end}"):
        assert read_words([text.encode(encoding)], pytest.fail) == "a b\ncafé\n".encode()


def test_line_ends_do_not_depend_on_the_chunks():
    for characters in product(b"a\r\n", repeat=6):
        content = bytes(characters)
        expected = (content.removesuffix(b"\n") + b"\n").replace(b"\r\n", b"\n")
        if expected.count(b"\n") == 1:
            expected = expected.replace(b"\r", b"\n")
        for size in 1, 2, 3, 6:
            chunks = [content[at : at + size] for at in range(0, 6, size)]
            assert b"".join(decode_words(chunks, "f")) == expected


@pytest.mark.parametrize(
    ("word", "cause"),
    [
        (b"b ", "trailing blank"),
        (b"\tb", "leading blank"),
        (b"> b", "mail quoting"),
        (b"b\rc", "carriage return"),
        (b"caf\xe9", "not UTF-8"),
        (b"", "blank line"),
        (b"e\xcc\x81", "NFD"),
    ],
)
@pytest.mark.parametrize("line", [1, 3])
def test_suspect_words_are_kept_with_one_warning(word, cause, line):
    content, warnings = b"a\n" * (line - 1) + (word + b"\n") * 2, []
    assert read_words([content], warnings.append) == content
    (warning,) = warnings
    assert warning.startswith(f"f: line {line}: ") and cause in warning


@pytest.mark.parametrize(
    ("chunks", "message"),
    [
        (repeat(bytes(4096)), "f: line 1: not plain text"),
        (repeat(b"a" * 4096), "f: line 1: longer than the limit of 10 bytes"),
        ([b"a\n12345678901\n"], "f: line 2: longer than the limit of 10 bytes"),
        (repeat(b"\n"), "f: more than the limit of 2 lines"),
        (repeat(b"a\r"), "f: more than the limit of 2 lines"),
        ([b"a\nb\nc"], "f: more than the limit of 2 lines"),
        (["a\nb".encode("utf-16")[:-1]], "f: line 2: not valid UTF-16"),
    ],
)
def test_bad_or_endless_input_is_refused(chunks, message):
    with pytest.raises(InputError, match=message):
        list(decode_lines(chunks, "f", lines_max=2, line_bytes_max=10))


def test_a_code_fence_is_dropped_and_a_decomposed_accent_is_reported():
    warnings = []
    assert list(decode_lines([b"```json\ne\xcc\x81\n```"], "f", warn=warnings.append)) == ["", "e\u0301", ""]
    assert len(warnings) == 1 and warnings[0].startswith("f: line 2: an accent")


def test_reading_stops_at_the_limit(tmp_path):
    path = tmp_path / "f"
    path.write_bytes(b"a" * 100)
    assert b"".join(read_chunks(path, 100)) == b"a" * 100
    with path.open("rb") as file:
        for stream, bytes_read in ((file, 0), (io.BytesIO(b"a" * 1000), 100)):
            with pytest.raises(InputError, match="limit of 99 bytes"):
                list(read_chunks(stream, 99))
            assert stream.tell() == bytes_read


@pytest.mark.parametrize(
    "text", [PEM.strip(), PEM.replace("\n", " "), f"Hello,\n{PEM}Bye\n".replace("\n", "\r>\r> ")]
)
def test_pem_blocks_are_restored(text):
    assert decode_pem([(2 * text).encode("utf-16")], "f") == 2 * PEM.encode()


@pytest.mark.parametrize(
    ("text", "message"),
    [(PEM + PEM[:35], "line 5: .* no END"), (PEM.replace("BB", "B?"), "line 3: '.' is not valid")],
)
def test_damaged_pem_is_refused(text, message):
    with pytest.raises(InputError, match=message):
        decode_pem([text.encode()], "f")


def test_a_server_list_may_have_a_bom_but_no_spreadsheet_rows(tmp_path):
    path = tmp_path / "servers"
    path.write_text("a:80\r\n", encoding="utf-8-sig")
    assert read_backends(path).addresses == ("a:80",)
    for line in ("web1,a:80", "web1;a:80", "web1=a:80", "a\u200bb:80"):
        path.write_text(line, encoding="utf-8")
        with pytest.raises(ZlbError, match="servers:1: "):
            read_backends(path)


@pytest.mark.parametrize(
    ("content", "warning"),
    [
        (b"salt", ""),
        (b"", "empty"),
        (b"\x01\xff\n", ""),
        (b"salt\n", "line end"),
        (b"salt ", "trailing blank"),
        (b"\xef\xbb\xbfsalt", "byte order mark"),
        ("salt".encode("utf-16"), "UTF-16"),
    ],
)
def test_a_prefix_file_keeps_its_bytes(tmp_path, capsys, content, warning):
    (tmp_path / "f").write_bytes(content)
    assert BytesType().parse(f"@{tmp_path}/f") == content
    stderr = capsys.readouterr().err
    assert warning in stderr if warning else not stderr


@pytest.mark.parametrize(("text", "value"), [("0X0", b"0X0"), ("HEX:00", b"HEX:00")])
def test_other_spellings_of_hex_point_to_the_right_one(capsys, text, value):
    assert BytesType().parse(text) == value
    assert "write hex:" in capsys.readouterr().err


def test_bytes_with_0x_are_refused_rather_than_read_as_another_puzzle():
    with pytest.raises(ValueError, match="write hex:00fF for these bytes, or text:0x00fF for this text"):
        BytesType().parse("0x00fF")
    with pytest.raises(ValueError, match="write hex:00 for these bytes"):
        BytesType().parse("0X00")


def test_no_part_of_an_oversized_line_becomes_a_feed_value(monkeypatch, tmp_path):
    largest, sizes = b"a" * FEED_VALUE_BYTES_MAX, []
    (tmp_path / "lines").write_bytes(b"\n".join([largest, largest * 3, b"b"]))
    with (tmp_path / "lines").open("rb") as stdin:
        monkeypatch.setattr(sys, "stdin", stdin)
        publish_lines(lambda value, _number: sizes.append(len(value)))
    assert sizes == [FEED_VALUE_BYTES_MAX, FEED_VALUE_BYTES_MAX + 1]


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="needs /dev/stdin")
@pytest.mark.parametrize(
    ("command", "line", "cause"),
    [
        ("sim balance --replay -", b"y", b"line 1"),
        ("verify /dev/stdin", b"y", b"line 1"),
        ("verify /dev/stdin", b"{}", b"line 1"),
        ("verify /dev/stdin", b"{", b"line 1"),
        ("verify /dev/stdin", b"", b"blank lines in a row"),
    ],
)
def test_a_stream_is_refused_before_its_end(command, line, cause):
    pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE, "bufsize": 0}
    with subprocess.Popen([sys.executable, "-m", "zlb", *command.split()], **pipes) as process:
        with pytest.raises(BrokenPipeError):
            process.stdin.writelines(repeat((line + b"\n") * 4096, 1000))
        assert cause in process.stderr.read()


@pytest.mark.parametrize("encoding", UNICODE)
def test_an_edited_trust_file_keeps_its_bans_or_is_reported(tmp_path, encoding, caplog):
    (tmp_path / "trust.json").write_text('{"p": [0, 20, 0, 0, 0, 0]}', encoding)
    assert [standing.node for standing in State(tmp_path).standings()] == ["p"]
    (tmp_path / "trust.json").write_text('{"p": [0, 20, 0, 0, 0, 0],}', encoding)
    assert not State(tmp_path).standings() and "line 1" in caplog.text
