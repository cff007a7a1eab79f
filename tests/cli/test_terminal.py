"""Foreign text is escaped on terminals and unchanged in pipes."""

import io
import os
import pty
import subprocess
import sys
from contextlib import suppress

import click
import pytest

from zlb.calls.client.printed_output import show_output
from zlb.cli.output.console import SafeConsole
from zlb.cli.output.terminal import filtered, highlight

TITLE = "\x1b]0;TITLE\x07"
ESCAPED = r"\x1b]0;TITLE\x07"
ZLB = sys.executable, "-m", "zlb"


class FakeTerminal(io.StringIO):
    encoding = "utf-8"

    def isatty(self):
        return True


def run_on_terminal(*arguments):
    master, slave = pty.openpty()
    shown = b""
    with subprocess.Popen([*ZLB, *arguments], stdout=slave, stderr=slave):
        os.close(slave)
        with suppress(OSError):  # Linux reports the end as EIO
            while data := os.read(master, 4096):
                shown += data
    os.close(master)
    return shown.decode()


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        (TITLE, ESCAPED),
        (TITLE.encode(), ESCAPED),
        ("\x9b2J\x7f\b", r"\x9b2J\x7f\x08"),
        (b"\x9b2J", r"\x9b2J"),
        ("bad\rgood", r"bad\x0dgood"),
        ("é\t日本\r\n", "é\t日本\r\n"),
    ],
)
def test_control_characters_are_shown_as_text(text, shown):
    terminal = FakeTerminal()
    click.echo(text, filtered(terminal), nl=False)
    assert terminal.getvalue() == shown


def test_a_character_may_span_two_writes():
    terminal = FakeTerminal()
    filtered(terminal).buffer.writelines([b"\xc3", b"\xa9\xc2", b"\x9b"])
    assert terminal.getvalue() == r"é\x9b"


def test_only_our_own_styles_pass():
    assert highlight(TITLE, "ok", "", "green") == f"{ESCAPED}\x1b[32mok\x1b[0m"
    terminal = FakeTerminal()
    SafeConsole(filtered(terminal), color_system="standard").print("\x1bc", style="bold", highlight=False)
    assert terminal.getvalue() == "\x1b[1m\\x1bc\x1b[0m\n"


@pytest.mark.parametrize(("stream", "shown"), [(FakeTerminal, ESCAPED), (io.StringIO, TITLE)])
def test_output_of_calls(stream, shown, monkeypatch):
    monkeypatch.setattr(sys, "stdout", stream())
    show_output(1, f"\r{TITLE}".encode())
    assert sys.stdout.getvalue() == f"\r{shown}"


@pytest.mark.slow
def test_error_messages_are_escaped():
    assert ESCAPED in run_on_terminal("kernels", TITLE)


@pytest.mark.slow
@pytest.mark.parametrize("encoding", ["latin-1", "ascii"])
def test_help_in_a_narrow_encoding(encoding):
    environment = os.environ | {"PYTHONIOENCODING": encoding}
    assert b"Usage" in subprocess.check_output([*ZLB, "peer", "--help"], env=environment)


@pytest.mark.slow
def test_feed_values_and_stopping_a_publisher_that_waits_for_input(tmp_path):
    feed = "news", "--state-dir", str(tmp_path)
    follow = "feed", "follow", *feed, "--once"
    with subprocess.Popen(
        [*ZLB, "feed", "publish", *feed], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as publisher:
        try:
            print(TITLE, file=publisher.stdin, flush=True)
            assert "published" in publisher.stdout.readline()
            assert run_on_terminal(*follow) == f"{ESCAPED}\r\n"
            assert subprocess.check_output([*ZLB, *follow], text=True) == f"{TITLE}\n"
            assert run_on_terminal(*follow, "--raw") == TITLE
            assert "--raw cannot be combined" in run_on_terminal(*follow, "--raw", "--json")
        finally:
            publisher.terminate()
        assert publisher.wait() == 0
