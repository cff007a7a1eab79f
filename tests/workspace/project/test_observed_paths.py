"""A call that would have found or left something else at home does not count, and no other call is affected."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

import zlb
from tests.support.project_trees import write_files
from tests.support.separate_peers import start_separate_peers
from zlb.workspace.directory.mentions import list_paths_in_error, list_programs, list_texts
from zlb.workspace.outside_paths import advise_including, choose_include, widen_include
from zlb.workspace.parts import ProjectParts
from zlb.workspace.path_facts import PathFact
from zlb.workspace.project.path_comparison import PathComparison

ELSEWHERE = ProjectParts("/p", ())
MAIN = """
import logging, sys, zlb, lib
logging.basicConfig(filename="/dev/null")
with zlb.Grid(sys.argv[1], project=True, requirements=[]) as grid:
    def ask(line):
        try:
            return grid.submit(lib.work, line).result()
        except zlb.JobFailed as error:
            print("failed:", error.reason, file=sys.stderr)
    print(list(map(ask, sys.argv[2:])))
"""
LIB = """
import glob, os, shutil, sqlite3, subprocess, tempfile
from os import stat
from pathlib import Path
def work(line):
    try:
        return bool(eval(line))
    except (OSError, sqlite3.Error):
        return False
"""
USES = {
    "exists": "os.path.exists('@/a')",
    "glob": "glob.glob('@/*')",
    "relative": "open('../relative/in/a').read()",
    "write": "Path('@/new').write_text('x')",
    "makedirs": "os.makedirs('@/x/y') or 1",
    "sqlite": "sqlite3.connect('@/db').close() or 1",
    "program": "subprocess.getoutput('cat @/a | wc -c').strip() == '1'",
}


@pytest.fixture(scope="module")
def peers(tmp_path_factory):
    with start_separate_peers(tmp_path_factory.mktemp("observed"), 1) as peers:
        yield peers


@pytest.fixture(params=["0", "1"], ids=["portable", "overlay"])
def run(request, peers, tmp_path, monkeypatch):
    """Evaluate lines on a peer that cannot see the project's parent."""
    monkeypatch.setenv("ZLB_OVERLAY", request.param)
    monkeypatch.setenv("ZLB_STATE_DIR", str(peers.state_dir))
    (root := peers.home / tmp_path.name / "study").mkdir(parents=True)
    monkeypatch.chdir(root)
    write_files({"main.py": MAIN, "lib.py": LIB})

    def run(*lines):
        command = [sys.executable, "main.py", *peers.endpoints, *lines]
        end = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
        sys.stderr.write(end.stderr)  # for the report of a failure
        said = [line for line in end.stderr.splitlines() if not re.search("the project /|are waiting", line)]
        return end.stdout.strip(), said

    return run


@pytest.mark.sampled(1)
@pytest.mark.slow
def test_the_files_of_zlb_itself_are_no_outside_paths(run):
    """The clients of files and feeds read the state directory, and `fetch` writes to the cache."""
    names = "ZLB_STATE_DIR", "ZLB_PEER_STATE_DIR", "XDG_CACHE_HOME"
    write_files({f"../{name}/zlb/a": "1" for name in names})
    places = {name: os.path.abspath(f"../{name}") for name in names}
    lines = [f"os.environ.update({name}={top!r}) or open('{top}/zlb/a')" for name, top in places.items()]
    assert run(*lines) == ("[False, False, False]", [])


@pytest.mark.sampled(2)
@pytest.mark.slow
def test_each_use_is_repeated_at_home_and_the_remedy_makes_it_right(run, monkeypatch):
    write_files({f"../{name}/in/a": "1" for name in USES})
    places = [os.path.abspath(f"../{name}/in") for name in USES]
    lines = [line.replace("@", place) for line, place in zip(USES.values(), places, strict=True)]
    printed, said = run(*lines)
    failures = [line for line in said if line.startswith("failed: a call on this machine")]
    is_portable = os.environ["ZLB_OVERLAY"] == "0"  # then `..` leads nowhere on any machine
    assert printed == str([None if is_portable and name == "relative" else True for name in USES])
    assert len(failures) == is_portable
    assert len([line for line in said if "some calls run again on this machine" in line]) == len(USES)
    assert Path("../write/in/new").read_text() == "x"
    Path("../write/in/new").unlink()
    os.removedirs("../makedirs/in/x/y")
    name, _, value = shlex.split(said[-1])[-1].partition("=")
    assert value.split(os.pathsep) == places
    monkeypatch.setenv(name, value)
    assert run(*lines) == (str([True] * len(USES)), [])
    assert Path("../write/in/new").read_text() == "x"


@pytest.mark.sampled(2)
@pytest.mark.slow
def test_a_shared_disk_temporary_files_and_caches_cause_no_warning(run, tmp_path, peers):
    write_files({"../tools/tool": ""})
    cache = f"os.makedirs('{peers.home}/.fonts/{tmp_path.name}')"
    lines = [
        f"os.listdir('{tmp_path}') and not os.path.exists('{tmp_path}/out') and open('{tmp_path}/out', 'w')",
        "Path(tempfile.mkdtemp(), 'x').write_text('x')",
        "(path := Path(tempfile.gettempdir(), 'x')).touch() or path.unlink() or 1",
        f"not eval(compile({cache!r}, '/site-packages/plots.py', 'eval'))",
        "not os.path.exists('../nowhere')",
        "Path('../tools/tool').resolve()",
        "shutil.rmtree.avoids_symlink_attacks and os.stat in os.supports_fd",
    ]
    assert run(*lines) == (str([True] * len(lines)), [])


@pytest.mark.sampled(2)
@pytest.mark.slow
def test_an_untranslated_path_of_the_project_fails_unless_the_call_falls_back(run, monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", "0")
    probe = f"os.path.exists(bytes({list(os.fsencode(os.path.abspath('main.py')))}))"
    assert any(re.match("FileNotFoundError.*relative path.*main.py", line) for line in run(probe)[1])
    assert run(f"{probe} or open('main.py')")[0] == "[True]"


@pytest.mark.slow
def test_the_collector_of_a_detached_map_compares(monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", "0")
    write_files({"../raw/a": ""})
    with zlb.Grid(1, project=True, requirements=[]) as grid:
        job = grid.map(os.path.exists, ["../raw/a"], detach=True)
        with pytest.raises(zlb.JobFailed, match="raw/a, which exists here"):
            job.result()


@pytest.mark.slow
def test_an_input_that_is_newer_than_a_detached_map_does_not_fail_it(monkeypatch):
    monkeypatch.setenv("ZLB_OVERLAY", "0")
    with zlb.Grid(1, project=True, requirements=[]) as grid:
        job = grid.map(os.path.exists, ["../raw/a"], detach=True)
        write_files({"../raw/a": ""})
        assert job.result() == [False]


@pytest.mark.slow
@pytest.mark.parametrize("run", ["1"], indirect=True)
def test_a_call_without_retries_is_not_repeated(run):
    write_files({"../raw/a": "", "main.py": MAIN.replace("grid.submit", "grid.options(retries=0).submit")})
    printed, said = run("glob.glob('../raw/*')")
    assert printed == "[None]" and said[-1].startswith("failed: a call on p-")


@pytest.mark.slow
@pytest.mark.parametrize("run", ["1"], indirect=True)
def test_a_call_that_has_written_to_a_shared_disk_is_not_repeated(run, tmp_path):
    write_files({"../raw/a": ""})
    printed, said = run(
        f"Path('out').touch() or open('{tmp_path}/log', 'a').write('x') and glob.glob('../raw/*')"
    )
    assert printed == "[None]" and said[-1].startswith("failed: a call on p-")
    assert (tmp_path / "log").read_text() == "x" and not Path("out").exists()


@pytest.mark.sampled(2)
@pytest.mark.slow
def test_a_file_that_is_probed_and_then_written_unobserved_is_named_in_each_run(run, peers, tmp_path):
    path = peers.home / f"{tmp_path.name}.parquet"
    probe = f"os.path.exists('{path}')"
    write = f"{probe}, __import__('ctypes').CDLL(None).creat(b'{path}', 0o644)"
    for _ in range(2):
        (warning,) = run(write)[1]
        assert f"has written {path}" in warning
    assert run(probe) == ("[True]", [])


@pytest.mark.sampled(4)
@pytest.mark.slow
@pytest.mark.parametrize("is_blob_shared", [False, True])
def test_hint_for_a_cached_model_works_and_sends_no_token(run, monkeypatch, is_blob_shared):
    cache = Path("../.cache/huggingface").resolve()
    model = cache / "hub/models--a--b"
    blob = cache / "hub/blobs/12/123" if is_blob_shared else model / "blobs/1"
    weights = model / "snapshots/main/weights"
    tried = [cache / "token", cache / "hub/.locks/models--a--b/1.lock", weights]
    write_files(dict.fromkeys([blob, *tried[:2]], "1"))
    for link, target in (model / "blobs/1", blob), (weights, model / "blobs/1"):
        if link != target:
            link.parent.mkdir(parents=True)
            link.symlink_to(os.path.relpath(target, link.parent))
    probes = f"sum(map(os.path.exists, {[os.path.relpath(path) for path in tried]}))"
    count = f"eval(compile({probes!r}, '/site-packages/hub.py', 'eval'))"
    assert run(count) == ("[False]", [])
    (hint,) = (line for line in run(f"1 / {count}")[1] if "ZLB_INCLUDE" in line)
    name, _, value = shlex.split(hint)[-1].partition("=")
    assert value == (f"{model}:{blob}" if is_blob_shared else str(model))
    monkeypatch.setenv(name, value)
    assert run(f"{count} == 1") == ("[True]", [])


def test_no_hint_widens_to_other_models_or_the_token(caplog):
    models = [f"../cache/huggingface/hub/models--a--{name}" for name in "bcd"]
    write_files({"../cache/huggingface/token": ""} | {f"{model}/refs/main": "" for model in models})
    assert widen_include(models[0], models) == models[0]
    assert advise_including(f"{models[0]}/refs/main", True) == f"add --include {models[0]}"
    for path in ("../cache", "../cache/huggingface", "../cache/huggingface/token"):
        assert "--include" not in advise_including(path, True)
    assert choose_include("../cache/notes") == "../cache/notes"
    assert widen_include("../cache/c", ["../cache/a", "../cache/b"]) == "../cache/c"
    report(PathComparison(ELSEWHERE, (), []), "missed", "../cache/huggingface/token")
    assert not caplog.text


def report(comparison, access, path, **fields):
    fact = PathFact(access, os.path.abspath(path), 0, time.time_ns(), 1, 0, "", False)
    comparison.receive({"fact": fact._replace(**fields).encode()}, "lab2.ruju34rtonmhss4d.p-4de47b")


@pytest.mark.parametrize("access", ["missed", "read", "written"])
@pytest.mark.parametrize(
    ("is_same", "age_s", "warns"), [(True, 0, False), (True, 60, True), (False, 0, True)]
)
def test_only_a_later_change_on_a_shared_disk_excuses_a_difference(access, is_same, age_s, warns, caplog):
    time_ns = os.stat("data/a").st_ctime_ns + age_s * 10**9
    report(
        PathComparison(ELSEWHERE, (), []),
        access,
        "data/a",
        inode=os.stat("data").st_ino * is_same,
        time_ns=time_ns,
    )
    assert ("a call on lab2 " in caplog.text) == warns


def test_temporary_directories_with_equal_inode_numbers_are_not_shared(monkeypatch, caplog):
    monkeypatch.setenv("TMPDIR", os.path.abspath("data"))
    report(PathComparison(ELSEWHERE, (), []), "written", "data/a", inode=os.stat("data").st_ino, time_ns=0)
    assert "dir='.'" in caplog.text


def test_a_replica_and_malformed_facts_cause_no_warning(caplog):
    comparison = PathComparison(ELSEWHERE, (), [])
    report(comparison, "read", "data/a", contents=2)
    report(comparison, "written", "data/a", depth=99)
    report(comparison, "written", "data/a", time_ns="x")
    for word in ("", "{}", "1", "[]"):
        comparison.receive({"fact": word}, "")
    assert not caplog.messages


def test_the_workers_home_stands_for_the_users(project, monkeypatch, caplog):
    monkeypatch.setenv("HOME", str(project))
    report(
        PathComparison(ELSEWHERE, (), []), "missed", "/accounts/of a peer/data/a", home="/accounts/of a peer"
    )
    assert caplog.messages[0].endswith(f"={project}/data")


def test_many_siblings_lead_to_their_parent(project, caplog):
    comparison = PathComparison(ELSEWHERE, (), [])
    for number in range(9):
        write_files({f"../raw/{number}/a": ""})
        report(comparison, "missed", f"../raw/{number}/a")
    assert len(caplog.messages) == 3 and caplog.messages[-1].endswith(f"={project.parent}/raw")


def test_the_remedy_names_a_directory_unless_that_holds_much_else(project, monkeypatch):
    write_files({"../raw/a": "", "../ref": "", "../me/notes": ""})
    assert list(map(choose_include, ["../raw/a", "../raw/x/y", "../ref"])) == ["../raw", "../raw", "../ref"]
    monkeypatch.setenv("HOME", str(project.parent / "me"))
    assert list(map(choose_include, ["../me/notes", "../me/x/y", "../me"])) == ["../me/notes", "../me/x", ""]


@pytest.mark.sampled(2)
@pytest.mark.slow
def test_including_helps_with_paths_in_a_module_and_in_the_home(run, monkeypatch):
    monkeypatch.setenv("HOME", os.path.abspath(".."))
    raw = os.path.abspath("../raw")
    module = f"{LIB}RAW = {raw!r}\nPATH = Path(RAW)\ndef find(): return ({raw!r}, 1)\n"
    write_files({"lib.py": module, "../raw/a": "", "../notes/a": ""})
    lines = (
        "os.listdir(RAW) and PATH.exists() and os.listdir(find()[0])",
        "Path('~/notes/a').expanduser().exists()",
    )
    assert len([line for line in run(*lines)[1] if "run again on this machine" in line]) == 2
    monkeypatch.setenv("ZLB_INCLUDE", raw)
    _, (warning, *_) = run(*lines)
    assert "notes/a" in warning
    monkeypatch.setenv(*shlex.split(warning)[-1].split("="))
    assert run(*lines) == ("[True, True]", [])


@pytest.mark.slow
def test_the_stored_result_of_an_earlier_call_is_not_reported(monkeypatch):
    facts = []
    monkeypatch.setattr(PathComparison, "receive", lambda self, entries, where: facts.append(entries))
    with zlb.Grid(1, project=True, requirements=[]) as grid:
        futures = [grid.submit(bytes, 2 << 20) for _ in range(6)]
        assert [len(future.result()) for future in futures] == [2 << 20] * 6
    assert not facts


def follow(warning, monkeypatch):
    monkeypatch.setenv("ZLB_INCLUDE", shlex.split(warning.rpartition("ZLB_INCLUDE=")[2])[0])


@pytest.mark.sampled(2)
@pytest.mark.slow
def test_a_missing_program_and_a_new_directory_have_remedies(run, monkeypatch):
    write_files({"../../tools/aligner": "#!/bin/sh\n"})
    os.chmod("../../tools/aligner", 0o755)
    monkeypatch.setenv("PATH", os.path.abspath("../../tools"), prepend=os.pathsep)
    lines = "not os.system('(nowhere; cat lib.py | aligner) >out 2>&1')", "not os.makedirs('../new/r')"
    _, said = run(*lines)
    assert "the program aligner" in said[0] and "/new" in said[1]
    shutil.rmtree("../new", ignore_errors=True)  # an overlay on this machine has made it
    os.mkdir("../new")
    follow(said[1], monkeypatch)
    assert run(*lines) == ("[True, True]", [])


@pytest.mark.sampled(2)
@pytest.mark.slow
def test_mentioned_paths_count_with_compiled_code_or_a_failure(run):
    write_files({f"../{name}/a": "" for name in ("label", "error", "image", "out")})
    module = """
def work(text):
    if "image" in text:
        import zmq
    if text == "fail":
        raise FileNotFoundError("can't open ../error/a: no such file")
"""
    write_files({"lib.py": module})
    _, said = run("../label/a", "../image/a", "../out/new", "../nowhere/a", "fail")
    assert re.findall(r"may need \S+/(\w+/a|out),", "".join(said)) == ["image/a", "out", "error/a"]
    assert said[-1].endswith("which has only the project's files")


@pytest.mark.sampled(2)
@pytest.mark.slow
def test_including_the_project_translates_its_path_in_a_module(run, monkeypatch):
    write_files({"lib.py": f"{LIB}ROOT = {os.getcwd()!r}\ndef work(name): return os.path.isdir(ROOT)"})
    _, said = run("")
    assert len(said) == (os.environ["ZLB_OVERLAY"] == "0")
    for warning in said:
        follow(warning, monkeypatch)
        assert run("") == ("[True]", [])


@pytest.mark.sampled(2)
@pytest.mark.slow
def test_the_users_settings_are_named_although_a_library_reads_them(run, monkeypatch):
    write_files({"../.env": ""})
    line = """eval(compile("os.path.exists('../.env')", "/site-packages/settings.py", "eval"))"""
    _, (warning, *_) = run(line)
    assert os.path.abspath("../.env") in warning
    follow(warning, monkeypatch)
    assert run(line) == ("[True]", [])


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("is_detached", [False, True])
def test_a_checkpoint_repeats_the_warning_until_it_is_accepted(is_detached, monkeypatch, caplog):
    monkeypatch.setenv("ZLB_OVERLAY", "0")
    write_files({"../raw/a": ""})

    def count_warnings(**options):
        caplog.clear()
        monkeypatch.setattr("zlb.workspace.warned._warned", set())
        with zlb.Grid(1, project=True, requirements=[]) as grid:
            results = grid.map(lambda _: not __import__("numpy"), ["../raw/a"], checkpoint="c.db", **options)
            assert list(results.result() if options.get("detach") else results) == [False]
        return caplog.text.count("raw/a, which exists here but not there")

    assert count_warnings(detach=is_detached) == count_warnings() == 1
    assert count_warnings(if_changed="reuse") == count_warnings() == 0


def test_the_remedy_keeps_the_root_and_the_paths_in_force(project, caplog):
    report(PathComparison(ELSEWHERE, ["/raw"], []), "refused", "data/new/r")
    assert f"pass project=zlb.Project('/p', include=['/raw', '{project}/data'])" in caplog.text


def test_a_program_of_the_system_has_to_be_installed(caplog):
    for name in ("sh", "nowhere", "/bin/ls"):
        fact = PathFact("program", name, 0, 0, 0, 0, "", False)
        PathComparison(ELSEWHERE, (), []).receive({"fact": fact.encode()}, "")
    assert [message.endswith("sh here: install it there") for message in caplog.messages] == [True]


@pytest.mark.parametrize(
    ("line", "programs"),
    [
        ("cd x && N=1 mafft 'a; b' 2>&1 | gzip>c # d; e", "mafft gzip"),
        ("pigz a || gzip a; sox || true; ./own; bin/own", "gzip sox true"),
        ("ls; module load x; sox", "ls"),
    ],
)
def test_the_programs_that_a_line_needs(line, programs):
    assert list_programs(["/bin/sh", "-c", line]) == programs.split()
    assert list_programs(["grep", "-c", line]) == ["grep"]


def test_paths_are_found_in_containers_and_messages():
    values = ["a", 1, ({"key": Path("b")},)]
    values.append(values)
    assert set(list_texts(values)) == {"a", "b"}
    error = OSError(2, "can't open (name = '/a b/c'), http://host/d and/or ../e.h5.")
    assert list(list_paths_in_error(error)) == ["/a b/c", "../e.h5"]


@pytest.mark.parametrize("path", ["data", "data/new"])
def test_the_directory_of_a_mentioned_path_counts_only_for_an_output(path, project, caplog):
    report(PathComparison(ELSEWHERE, (), []), "mentioned", path, depth=2)
    assert f"may need {project}/data," in caplog.text


def test_the_advice_does_not_depend_on_where_a_job_is_collected(project, monkeypatch, caplog):
    monkeypatch.chdir("data")
    report(PathComparison(ELSEWHERE, (), []), "missed", "a")
    assert caplog.messages[0].endswith(f"={project}/data")


@pytest.mark.parametrize(
    ("is_disk", "is_same_machine", "warns"), [(True, False, True), (True, True, False), (False, False, False)]
)
def test_equal_inode_numbers_of_two_disks_prove_no_sharing(
    tmp_path, monkeypatch, is_disk, is_same_machine, warns
):
    inode = tmp_path.stat().st_ino
    if is_disk:
        monkeypatch.setattr("zlb.workspace.project.path_comparison.ROOT_INODES", {inode})
    fact = PathFact("missed", str(tmp_path / "new"), 0, time.time_ns(), 1, inode, "", is_same_machine)
    (tmp_path / "new").touch()
    effects = []
    PathComparison(ELSEWHERE, [], effects).receive({"fact": fact.encode()}, "lab")
    assert bool(effects) == warns


@pytest.mark.sampled(2)
@pytest.mark.slow
def test_a_table_that_polars_only_expands_and_then_writes_is_named(run, peers, tmp_path):
    path = peers.home / f"{tmp_path.name}-table"
    expand = f"""eval("os.path.expanduser('{path}')", dict(os=os, __name__="polars.io"))"""
    (warning,) = run(f"{expand}, __import__('ctypes').CDLL(None).mkdir(b'{path}', 0o755)")[1]
    assert f"has written {path}" in warning
    assert run(expand) == ("[True]", [])
