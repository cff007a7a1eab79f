"""An fsspec file that is still open when its process ends is saved, as a local one is."""

import gzip
import subprocess
import sys
import zipfile

import pytest

from tests.support.file_servers import contents, write_files
from tests.support.processes import ENOUGH_S

pytestmark = pytest.mark.slow

START = """
import atexit, fsspec, logging, multiprocessing, os, sys, threading
def open_file(name, mode, url=sys.argv[1], **options):
    return fsspec.url_to_fs(url)[0].open(name, mode, **options)
def leave_open(name):
    sys.kept = open_file(name, "w")
    sys.kept.write("today")
"""


@pytest.fixture
def run(url, exported, environment):
    def run(code, exit_code=0):
        command = [sys.executable, "-c", START + code, url, START]
        done = subprocess.run(
            command, check=False, env=environment, capture_output=True, text=True, timeout=ENOUGH_S
        )
        assert done.returncode == exit_code, done.stderr
        return sorted(line.split("'")[1] for line in done.stderr.splitlines() if "still open" in line)

    return run


def test_each_unclosed_writer_is_saved_even_if_it_is_the_log_or_stderr(run, exported):
    code = """
logging.basicConfig(stream=open_file("log", "a"))
logging.error("diverged")
files = open_file("new", "xb"), open_file("packed", "w", compression="gzip"), open_file("log", "rb")
files[0].write(b"new")
files[1].write("packed")
sys.stderr = open_file("errors", "w")
print("late", file=sys.stderr)
__import__("warnings").filterwarnings("ignore", ".*use of fork")
if not os.fork():
    atexit._run_exitfuncs()
    os._exit(0)
os.wait()
"""
    assert run(code) == []
    saved = contents(exported)
    assert gzip.decompress(saved.pop("packed")) == b"packed"
    assert saved == {"errors": b"late\n", "log": b"ERROR:root:diverged\n", "new": b"new"}


def test_wrappers_write_their_last_data_first(run, exported):
    code = """
import io, zipfile
archive = zipfile.ZipFile(open_file("archive", "wb"), "w")
archive.writestr("member", "whole")
text = io.TextIOWrapper(io.BufferedWriter(open_file("text", "wb")))
text.write("whole")
class Report:
    def __init__(self):
        self.file = open_file("report", "w")
    def __del__(self):
        if not self.file.closed:
            self.file.write("footer")
report = Report()
def produce():
    with open_file("suspended", "w") as file:
        yield file.write("whole")
producer = produce()
next(producer)
"""
    assert run(code) == []
    assert zipfile.ZipFile(exported / "archive").read("member") == b"whole"
    saved = [(exported / name).read_text() for name in ("text", "report", "suspended")]
    assert saved == ["whole", "footer", "whole"]


def test_a_crash_keeps_the_old_content_and_saves_the_log(run, exported):
    write_files(exported, "result")
    code = """
log = open_file("log", "a")
log.write("diverged")
leave_open("result")
fresh = open_file("fresh", "w")
fresh.write("rows")
raise ValueError
"""
    assert run(code, exit_code=1) == ["/result"]
    (kept,) = exported.glob(".result.unsaved-*")
    assert contents(exported) == {
        "result": b"result",
        kept.name: b"today",
        "fresh": b"rows",
        "log": b"diverged",
    }


def test_an_exception_that_was_only_shown_is_no_crash(run, exported):
    assert run("import code; code.InteractiveInterpreter().runsource('1 / 0'); leave_open('result')") == []
    assert contents(exported) == {"result": b"today"}


def test_a_file_that_cannot_be_saved_fails_the_program_and_spares_the_others(run, exported, tmp_path):
    code = f"""
leave_open("absent/result")
other = open_file("other", "w"), open({str(tmp_path / "local")!r}, "w")
for file in other:
    file.write("whole")
"""
    assert run(code, exit_code=120) == ["/absent/result"]
    assert (exported / "other").read_text() == (tmp_path / "local").read_text() == "whole"


def test_files_that_are_closed_late_or_dropped_are_saved_in_silence(run, exported):
    code = """
atexit.register(lambda: files[3].close())  # before zlb is imported, so it runs after zlb's handlers
files = [open_file(name, "w") for name in ("closed", "handler", "thread", "early handler")]
for file in files:
    file.write("whole")
files[0].close()
atexit.register(files[1].close)
threading.Thread(target=lambda: (threading.main_thread().join(), files[2].close())).start()
open_file("dropped", "w").write("whole")
"""
    assert run(code) == []
    assert [path.read_text() for path in exported.iterdir()] == ["whole"] * 5


def test_workers_save_their_files_although_they_skip_exit_handlers(run, exported):
    code = """
open_file("first", "w").close()
def write_in_thread():
    leave_open("child")
    threading.Thread(target=lambda: (threading.main_thread().join(), sys.kept.write(" and later"))).start()
child = multiprocessing.get_context("fork").Process(target=write_in_thread)
child.start()
child.join()
spawned = sys.argv[2] + "leave_open('spawned'); atexit.register(sys.kept.write, ' and later')"
child = multiprocessing.get_context("spawn").Process(target=exec, args=[spawned, {}])
child.start()
child.join()
from zlb.calls.worker import clean_exit
clean_exit.THREADS_S = 60
leave_open("worker")
late = open_file("late", "w")
threading.Thread(target=lambda: (threading.main_thread().join(), late.close())).start()
clean_exit.exit_cleanly()
"""
    assert run(code) == []
    later = b"today and later"
    assert contents(exported) == {
        "first": b"",
        "child": later,
        "spawned": later,
        "worker": b"today",
        "late": b"",
    }
