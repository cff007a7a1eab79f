"""zlb solves the puzzle that was typed, or says how it reads it."""

import hashlib
import subprocess
import sys

import pytest

import zlb
from zlb.cli.options.digest_lists import read_digest_file
from zlb.cli.options.typed_puzzle import TypedPuzzleType
from zlb.core.text_input import InputError
from zlb.kernels import load_kernel
from zlb.kernels.hashes.puzzles.masks import decode_escapes, read_mask, spell_mask
from zlb.search.puzzle_params import normalize_params


def md5(text):
    return hashlib.md5(text.encode()).hexdigest()


A, B = md5("A-15"), md5("C-47")


def search_md5(*words):
    command = [sys.executable, "-m", "zlb.cli.commands.submit", "--local", "1", "--algo", "md5", *words]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def list_found(answer):
    return sorted(line.split("\t")[-1] for line in answer.stdout.splitlines())


@pytest.mark.slow
def test_a_list_ends_when_each_digest_is_found(tmp_path):
    (tmp_path / "list").write_text(f"{A}\n{A.upper()}\n")
    answer = search_md5("--mask", "?u-?d?d", "--digests", str(tmp_path / "list"), "--digest", B)
    assert (answer.returncode, list_found(answer)) == (0, ["A-15", "C-47"])
    assert "found 2 hits" in answer.stderr and "warning" not in answer.stderr


@pytest.mark.slow
def test_a_digest_that_is_not_found_shows_in_the_exit_code():
    answer = search_md5("--mask", "A-?d?d", "--digest", A, "--digest", B)
    assert (answer.returncode, list_found(answer)) == (3, ["A-15"])


@pytest.mark.slow
def test_python_takes_a_mask_and_counts_a_repeated_word_once(tmp_path):
    words = tmp_path / "words"
    words.write_text("A-15\nA-15\nother\nC-47\n")
    with zlb.Grid(1) as grid:
        hits = grid.search("md5", mask="?u-?d?d", digests={A, bytes.fromhex(A), B})
        assert [(hit.n, hit.word) for hit in hits.result()] == [(15, "A-15"), (247, "C-47")]
        (padded,) = grid.search("md5", prefix=b"A-", encoding="dec:2", digests=[A])
        plain = zlb.Hit(15, bytes.fromhex(A))
        assert (padded.word, str(padded), repr(padded)) == ("15", str(plain), repr(plain))
        utf_16 = hashlib.md5("4071".encode("utf-16-le")).digest()
        assert [hit.n for hit in grid.search("md5", mask=r"?d\x00" * 4, digest=utf_16)] == [4071]
        assert [hit.n for hit in grid.search("md5", words=words, digests=[A, B])] == [1, 4]
        assert [hit.n for hit in grid.search("md5", words=words, digests=[A, B], until="all")] == [1, 2, 4]


@pytest.mark.slow
def test_several_lists_are_searched_together(tmp_path):
    (tmp_path / "a").write_text(A)
    (tmp_path / "b").write_text(B)
    answer = search_md5("--mask", "?u-?d?d", f"--digests={tmp_path / 'a'}", f"--digests={tmp_path / 'b'}")
    assert (answer.returncode, list_found(answer)) == (0, ["A-15", "C-47"])
    assert "warning" not in answer.stderr


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("-a md5 --digest ab...", "--digests and a partial digest"),
        (f"--like md5(XXXX)=={B} --mask ?d", "a single X"),
    ],
)
def test_a_refusal_names_what_was_typed(submit, tmp_path, words, error):
    (tmp_path / "list").write_text(A)
    answer = submit("--dry-run", "--digests", str(tmp_path / "list"), *words.split())
    assert answer.exit_code == 2 and error in answer.stderr


@pytest.mark.parametrize("digests", [("ab...", "cd..."), (A, A + B), (A + B, A), (A, "cd...")])
def test_no_typed_digest_is_left_out_of_a_search(submit, digests):
    answer = submit("--dry-run", "-a", "md5", *(f"--digest={digest}" for digest in digests))
    assert answer.exit_code == 2 and "only whole digests of one length" in answer.stderr


def test_the_order_of_a_list_does_not_change_the_job():
    digests = sorted(bytes.fromhex(md5(str(n))) for n in range(20))
    assert normalize_params(load_kernel("md5"), {"digests": reversed(digests)}) == {"digests": digests}


@pytest.mark.parametrize(
    ("words", "warning"),
    [
        ("-d 8 --prefix a --prefix=b", "--prefix is given 2 times"),
        ("-d8 --difficulty 9", "--difficulty is given 2 times"),
        ("-d 8 --suffix a\\n", "\\n is read as text"),
        ("-d 1 --mask ?d\\0", "write a byte as \\xNN"),
        ("-d 1 --mask ?d{4}", "{4} has no special meaning"),
        ("-d 1 --mask a-f,?1?1", "a-f has no special meaning"),
    ],
)
def test_an_ignored_or_doubtful_part_gets_a_warning(submit, caplog, words, warning):
    answer = submit("--local", "1", "--dry-run", *words.split())
    assert answer.exit_code == 0 and warning in answer.stderr + caplog.text


@pytest.mark.parametrize(
    "words",
    [
        "-d 8 --mask ?d -e hex",
        "--like md5(XXXX)==00... --mask ?d",
        "--like sha1(hex(md5(X)))==00... --times 2",
        f"-d 8 --header {'00' * 80} --then md5",
    ],
)
def test_contradictions_are_refused(submit, words):
    answer = submit("--dry-run", *words.split())
    assert answer.exit_code == 2 and "cannot be combined" in answer.stderr


@pytest.mark.parametrize(
    ("text", "options"),
    [
        ("sha1(md5(X).hexdigest().encode())", {"algo": "md5", "then": "hex,sha1"}),
        ("md5(hex(md5(X)))", {"algo": "md5", "then": "hex,md5"}),
        ("md5(sha1(sha256(X).digest().hex()).digest())", {"algo": "sha256", "then": "hex,sha1,md5"}),
        ("md5(md5(X).digest())", {"algo": "md5", "times": 2}),
        ("hashlib.blake2b(X, digest_size=8)", {"algo": "blake2b-64"}),
    ],
)
def test_an_explicit_chain_needs_no_warning(capsys, text, options):
    assert TypedPuzzleType().parse(f"{text} == 00...") == options | {"encoding": "dec", "digest": "00..."}
    assert not capsys.readouterr().err


@pytest.mark.parametrize(
    ("content", "warning"),
    [
        (f"# PINs\r\n{A.upper()}\r\n\r\n 0x{B} # new".encode("utf-16"), ""),
        (f'["{A}", "{B}"]'.encode("utf-8-sig"), ""),
        (f"hash\n{A};\n{B};\n".encode(), "line 1: ignoring 'hash'"),
        (f"hex:{A} {B}".encode(), ""),
    ],
    ids=["windows", "json", "heading", "one line"],
)
def test_a_list_opens_however_it_was_saved(tmp_path, capsys, content, warning):
    (tmp_path / "list").write_bytes(content)
    assert read_digest_file(tmp_path / "list", 16) == {bytes.fromhex(A), bytes.fromhex(B)}
    said = capsys.readouterr().err
    assert warning in said and said.count("\n") == bool(warning)


@pytest.mark.parametrize(
    "line",
    [B[:-2], B[:-1] + "g", f"{B}:salt", f"{B}:{A}", f"ann:{B}:salt", f"{A} {B[:-2]}", "e7b0...", "1.2E+31"],
)
def test_a_bad_line_is_named(tmp_path, line):
    (tmp_path / "list").write_text(f"{A}\n\n{line}\n")
    with pytest.raises(InputError, match="list: line 3: "):
        read_digest_file(tmp_path / "list", 16)


@pytest.mark.parametrize(("line", "column"), [(f"{A}:37", 1), (f"7:ann:{A}:37", 3)])
def test_a_count_after_a_digest_gets_the_command_that_removes_it(tmp_path, line, column):
    (tmp_path / "list").write_text(line)
    with pytest.raises(InputError, match=f"cut -d: -f{column}$"):
        read_digest_file(tmp_path / "list", 16)


@pytest.mark.parametrize(
    ("arguments", "remedy"),
    [
        (["-d1", "--algo=SHA-1"], "; write sha1"),
        (["-d1", "--algo=MD5"], "; write md5"),
        (["-d1", "--algo=SHA3-256"], "; write sha3_256"),
        (["-d1", "--algo=SHA2 512"], "; write sha512"),
        (["-d1", "--algo=BLAKE2b_256"], "; write blake2b-256"),
        (["-d1", "--algo=RIPEMD-160"], "; installed kernels"),
        (["-d1", "--algo=SHA-512/256"], "; installed kernels"),
        (["-d1", "--then=hex,RIPEMD-160"], "; write ripemd160"),
        (["--digests", __file__, "--algo=SHA-1"], "; write sha1"),
        ([f"--digest={A}:37"], "without the colon"),
        (["-d1", "--mask=rockyou-1-60.hcmask"], "one search for each line"),
        (["-d1", "--mask=?l?d\n?u?d"], "one search for each line"),
    ],
)
def test_the_spellings_of_other_tools_get_their_remedy(submit, arguments, remedy):
    refused = submit(*arguments)
    assert refused.exit_code == 2 and remedy in refused.stderr


@pytest.mark.parametrize(
    ("words", "first", "second"),
    [
        (f"--target 000{'f' * 61}", "--match leading", "--match bitcoin"),
        ("-a blake2b-64 --at-least ff", "--match leading", "--match bitcoin"),
        ("--like md5(md5(X))==00...", "md5(...).hexdigest()", "md5(...).digest()"),
        ("--like ripemd160(md5(X))==00...", "md5(...).hexdigest()", "md5(...).digest()"),
        ("--like md5(salt+X)==00...", '"salt"', "the value of that variable"),
        ('--like md5("$salt".$x)==00...', "single quotes", "the value of its variable"),
    ],
)
def test_an_ambiguous_puzzle_is_refused_with_both_spellings(submit, words, first, second):
    answer = submit("--dry-run", *words.split())
    assert answer.exit_code == 2 and first in answer.stderr and second in answer.stderr


@pytest.mark.parametrize(
    "words",
    [
        f"-a sha256d --target 000{'f' * 61}",
        "-a blake2b-64 --at-least ff --match leading",
        "-a sha1 --at-least ff",
        "--like md5('$salt'.$x)==00...",
        "-d 1 --mask " + r"?d\x00" * 15,
        "-d 1 --encoding mask:" + r"?d\x00" * 15,
    ],
)
def test_a_puzzle_with_one_reading_is_accepted(submit, words):
    answer = submit("--local", "1", "--dry-run", *words.split())
    assert (answer.exit_code, answer.stderr) == (0, "")


@pytest.mark.parametrize(
    ("content", "command"),
    [
        (f"hash,salt\n{A},x7Qp\n", "cut -d, -f1"),
        (f"hash;salt\n{A};{B}\n", r"cut -d';' -f1, or tr -s ';' '\\n' if all columns are digests"),
        (f"{A}  a.txt", "cut -d' ' -f1"),
        (f"ann:{A}\n", "cut -d: -f2"),
        (f"123e4567-e89b-12d3-a456-426614174000\t{A}\n", "cut -f2"),
    ],
)
def test_a_further_column_is_refused(tmp_path, content, command):
    (tmp_path / "list").write_text(content)
    with pytest.raises(InputError, match=f"--suffix.*{command}$"):
        read_digest_file(tmp_path / "list", 16)


@pytest.mark.parametrize(
    ("mask", "sets"),
    [
        (r"\x00\xFF,?1\x3f", [b"\0\xff", b"?"]),
        (r"a\x2cb,??\x41?1", [b"?", b"A", b"a,b"]),
        (r"ab,\x5cx00?1", [b"\\", b"x", b"0", b"0", b"ab"]),
    ],
)
def test_a_mask_decodes_escapes(mask, sets):
    in_job = normalize_params(load_kernel("md5"), {"mask": mask})["encoding"].removeprefix("mask:")
    assert read_mask(in_job) == sets
    assert spell_mask(in_job) == mask.lower()


def test_a_stored_mask_keeps_its_backslash():
    stored = r"?h\x00"
    assert len(read_mask(stored)) == 5
    assert decode_escapes(spell_mask(stored)) == stored
    assert decode_escapes("??x5cx00") == "??x5cx00"


@pytest.mark.parametrize("goal", [{"digest": A.encode()}, {"digests": [A.encode()]}])
def test_hex_digits_as_bytes_get_their_remedy(goal):
    with pytest.raises(ValueError, match="fromhex"):
        load_kernel("md5").validate(goal, [(0, 1)])
