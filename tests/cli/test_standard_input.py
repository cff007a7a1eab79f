"""`-` as the name of a file."""

import hashlib
import io
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from click import UsageError
from click.testing import CliRunner

from tests.support.processes import ENOUGH_S
from zlb.cli.main import zlb
from zlb.cli.options.standard_input import refuse_second_reader
from zlb.search.word_search import WordSearch

DIGEST = hashlib.md5(b"b").hexdigest()
WORDS = "submit", "--local=1", "--algo=md5", f"--digest={DIGEST}", "--words"


@pytest.fixture
def pipe(call, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return lambda content, *arguments: CliRunner().invoke(zlb, arguments, content, catch_exceptions=False)


@pytest.mark.slow
def test_words_and_digests_come_from_stdin(pipe):
    assert pipe("a\r\nb".encode("utf-16"), *WORDS, "-").stdout == f"2\t{DIGEST}\tb\n"
    missing = pipe(b"a\nc\n", *WORDS, "-")
    assert missing.exit_code == 3 and "all of lines 1 to 2 was searched" in missing.stderr
    found = pipe(DIGEST, "submit", "--local=1", "-amd5", "--mask=?l", "--simd=hashlib", "--digests=-")
    assert found.stdout.endswith(f"{DIGEST}\tb\n")


@pytest.mark.slow
def test_a_checkpoint_fits_only_the_same_input(pipe):
    arguments = *WORDS, "-", "--checkpoint=saved"
    assert pipe(b"a\nb\n", *arguments).stdout == pipe(b"a\nb\n", *arguments).stdout == f"2\t{DIGEST}\tb\n"
    other = pipe(b"b\na\n", *arguments)
    assert other.exit_code == 2 and "word list" in other.stderr


@pytest.mark.slow
def test_a_file_named_dash_is_read_with_a_warning(pipe, tmp_path):
    assert pipe(b"b\n", *WORDS, "./-").exit_code == 2
    (tmp_path / "-").write_text("a\nb\n")
    for name, warns in ("-", True), ("./-", False):
        found = pipe(b"b\n", *WORDS, name)
        assert found.stdout.startswith("2\t") and ("not standard input" in found.stderr) == warns


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("submit --words - --digests -", "only once"),
        ("submit --digests - --digests -", "only once"),
        ("submit --words - --digests /dev/stdin", "only once"),
        ("submit --words - -d 1 --detach", "--words and --detach"),
        ("submit --digests -", "<stdin>: it contains no digest"),
        ("submit -d 1 --prefix @-", "@/dev/stdin"),
        ("verify -", "/dev/stdin"),
        ("files put - zlb://127.0.0.1/a", "/dev/stdin"),
    ],
)
def test_what_stdin_cannot_do_is_explained(pipe, line, why):
    refused = pipe(b"", *line.split())
    assert refused.exit_code == 2 and why in refused.stderr


def test_an_interrupted_search_says_that_it_needs_its_input_again(pipe, grid):
    grid.script, grid.ending = lambda job: [], lambda job: grid.ended(job, "cancelled")
    line = "submit", "--peer=tcp://127.0.0.1:7001", "--algo=md5", "--range=:1T"
    *_, note, command = pipe(DIGEST, *line, "--digests=-").stderr.splitlines()
    assert "standard input" in note and "--digests -" in command
    assert "standard input" not in pipe(b"", *line, f"--digest={DIGEST}").stderr


@pytest.mark.slow
def test_the_first_ctrl_c_ends_the_wait_for_words(environment):
    """A socket, as Node.js and some shells pass, cannot be opened as /dev/stdin."""
    ours, theirs = socket.socketpair()
    command = [sys.executable, "-m", "zlb", *WORDS, "-"]
    with theirs, subprocess.Popen(command, stdin=theirs, env=environment) as search, ours:
        ours.settimeout(ENOUGH_S)
        ours.sendall(b"a\n" * 2**21)  # more than the socket holds, so it has begun to read
        search.send_signal(signal.SIGINT)
        assert search.wait(ENOUGH_S) == 130


def test_a_redirected_file_may_still_be_named_twice():
    paths = [Path("/dev/stdin")] * 2
    refuse_second_reader(paths)
    with pytest.raises(UsageError):
        refuse_second_reader([*paths, io.BytesIO()])


@pytest.mark.slow
def test_ctrl_c_after_the_words_have_been_read_stops_the_search_in_order(pipe, monkeypatch):
    def interrupt_first(search, on_event, stop, run=WordSearch.__call__):
        signal.raise_signal(signal.SIGINT)
        assert stop.requested
        return run(search, on_event, stop)

    monkeypatch.setattr(WordSearch, "__call__", interrupt_first)
    assert pipe(b"a\n", *WORDS, "-").stderr.startswith("j-")  # its summary
