"""The adapter's rules, without starting Snakemake."""

import ast
import copy
import os
import time
from concurrent.futures import Future
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

import zlb
from zlb.workflows.checked_snakemake import describe_job, find_difference
from zlb.workflows.placeholders import place_names
from zlb.workflows.remote_job import RuleCall, RuleFiles, sign_tree

SMALL = 1 << 20
LARGE = SMALL + 1


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    (tmp_path / "flow").mkdir()
    monkeypatch.chdir(tmp_path / "flow")


@pytest.fixture
def refusal():
    return pytest.importorskip("snakemake_interface_common.exceptions").WorkflowError


@pytest.fixture
def executor_module(refusal, monkeypatch):
    monkeypatch.setattr("zlb.workflows.parse_reads.start_recording", lambda _: None)  # it cannot be stopped
    from zlb.workflows import executor

    monkeypatch.setattr(executor, "_hook_failures", [])
    return executor


class FileName(str):
    flags = {}  # noqa: RUF012

    def touch(self):
        os.utime(self)


class RuleResources(dict):
    DEFAULTS = {"full": {"mem": "the estimate"}}  # noqa: RUF012


class PlannedJob:
    """As much of Snakemake's job as the adapter reads."""

    threads = 4
    name = "step"
    is_checkpoint = must_run = has_run = False

    def __init__(self, inputs=(), outputs=(), **wildcards):
        self.input = list(map(FileName, inputs))
        self.output = list(map(FileName, outputs))
        self.wildcards_dict = wildcards
        self.rule = SimpleNamespace(name="step", input=[], params=[])

    def is_group(self):
        return False

    def products(self):
        return self.output


def run_rule(line, files):
    return copy.copy(RuleCall(line, ".", [], files=files))()


def create(sizes):
    for name, size in sizes.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_bytes(bytes(size))


def list_sent(files, job):
    return [file.path for file in files.select(job).inputs]


def make_workflow(jobs, snakefile="Snakefile"):
    dag = SimpleNamespace(jobs=jobs, needrun=lambda job: job.must_run, finished=lambda job: job.has_run)
    dag.needrun_jobs = lambda: filter(dag.needrun, jobs)
    return SimpleNamespace(dag=dag, injected_conda_envs=[], workdir_init=".", main_snakefile=snakefile)


def open_files(*jobs, snakefile="Snakefile", included=()):
    from zlb.workflows.job_files import WorkflowFiles

    return WorkflowFiles(make_workflow(jobs, snakefile), included)


def test_the_adapter_uses_only_the_public_api(root):
    """The exceptions are no access to the grid, but rules that have one owner."""
    for path in (root / "zlb/workflows").glob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.ImportFrom) and node.module.startswith("zlb"):
                assert node.module.startswith("zlb.workflows") or node.module in (
                    "zlb.core",
                    "zlb.drivers.system.fresh_status",
                    "zlb.software.conda.activation",
                    "zlb.store.versions",
                    "zlb.workspace.moved_in.watch",
                    "zlb.workspace.outside_paths",
                    "zlb.workspace.project.definition",
                    "zlb.workspace.warned",
                    "zlb.workspace.undo.old_outputs",
                )
            if isinstance(node, ast.Attribute) and getattr(node.value, "id", "") == "zlb":
                assert node.attr in zlb.__all__


def test_a_placeholder_is_listed_but_cannot_be_read_and_leaves_nothing():
    Path("real").write_text("real")
    with place_names({"a/b/other": 5, "real": 4, "replaced": 1}):
        assert os.listdir("a/b") == ["other"]
        with pytest.raises(OSError, match="other"):
            Path("a/b/other").read_text()
        Path("replaced").unlink()
        Path("replaced").write_text("new")
    assert {path.name: path.read_text() for path in Path().iterdir()} == {"real": "real", "replaced": "new"}


def test_an_input_from_the_future_looks_old_only_while_the_job_runs():
    Path("in").write_text("data")
    os.utime("in", (time.time() + 1000,) * 2)
    before = os.stat("in")
    line = "cp in out; mkdir .snakemake/log; [ out -nt in ] && exit 7"
    assert run_rule(line, RuleFiles([Path("in")], {}, {}, {})) == 7
    assert (os.stat("in").st_ino, os.stat("in").st_mtime) == (before.st_ino, before.st_mtime)
    assert Path("out").read_text() == "data"
    assert os.listdir(".snakemake") == []


@pytest.mark.parametrize("name", ["reference", ""], ids=["file", "directory"])
def test_an_input_outside_the_project_must_be_the_same_on_the_peer(tmp_path, name):
    reference = tmp_path / "reference"
    reference.write_text("one")
    path = str(tmp_path / name)
    files = RuleFiles([], {path: sign_tree(path)}, {}, {})
    assert run_rule("true", files) == 0
    reference.write_text("another")
    assert run_rule("touch ran", files) == [path]
    assert not os.path.exists("ran")


def test_a_parsed_file_outside_the_project_that_differs_is_a_warning(refusal, tmp_path, monkeypatch, capsys):
    paths = [tmp_path / "config.yaml", tmp_path / ".cache", Path("inside").absolute()]
    for path in paths:
        path.touch()
    monkeypatch.setattr("zlb.workflows.job_files.opened_paths", {*map(str, paths), os.__file__})
    files = open_files().select(PlannedJob())
    assert list(files.parsed) == [str(paths[0])]
    for text in ("", "rate: 2"):
        with paths[0].open("a") as file:
            file.write(text)
        assert run_rule("true", files) == 0
        assert ("config.yaml" in capsys.readouterr().err) == bool(text)


def test_a_function_gets_only_the_checkpoints_that_fit_its_job(refusal):
    checkpoints = [PlannedJob(outputs=[name], sample=name) for name in "ab"]
    for checkpoint in checkpoints:
        checkpoint.is_checkpoint = True
        Path(checkpoint.output[0]).write_text("data")
    job = PlannedJob(sample="a")
    files = open_files(*checkpoints, job)
    assert files.select(job) == ([], {}, {"a": 4, "b": 4}, {})
    job.rule.input = [len]
    assert files.select(job) == ([zlb.File("a")], {}, {"b": 4}, {})
    assert list(map(files.is_left_out, ("a", "script.py", ".snakemake/"))) == [True, False, True]


@pytest.mark.parametrize(
    ("pattern", "part"),
    [
        ("../out/{s}/bam", "../out"),
        ("../out/a/bam", "../out/a"),
        ("link/a/bam", "link"),
        ("../links/{s}/bam", "../links/a"),
    ],
)
def test_an_outside_output_adds_one_directory_for_all_samples(refusal, pattern, part):
    from zlb.workflows.outside_parts import create_for_product

    os.mkdir("../scratch")
    os.symlink("../scratch", "link")
    os.mkdir("../links")
    os.symlink("../scratch", "../links/a")
    job = PlannedJob(outputs=[pattern.format(s="a")])
    (file,) = open_files(job).list_outside_products(job)
    assert create_for_product(file, PlannedJob(outputs=[pattern]), os.getcwd()) == os.path.abspath(part)
    assert open_files(job, included=[part]).list_outside_products(job) == []


def test_an_output_directly_in_the_home_is_refused(refusal, tmp_path, monkeypatch):
    from zlb.workflows.outside_parts import create_for_product

    monkeypatch.setenv("HOME", str(tmp_path))
    with pytest.raises(refusal, match="cannot come back"):
        create_for_product("../out", PlannedJob(), os.getcwd())


def test_an_outside_input_adds_its_directory_unless_that_is_the_systems(refusal):
    from zlb.workflows.outside_parts import choose_for_input

    create({"../raw/a/reads": 1})
    rule = PlannedJob(["../other/{s}", "../raw/{s}/reads"])
    assert choose_for_input("../raw/a/reads", rule) == os.path.abspath("../raw")
    assert choose_for_input("../sheet", rule) == os.path.abspath("..")
    assert choose_for_input("/usr/bin/env", rule) == "/usr/bin/env"


def test_only_data_is_sent_from_a_directory_that_the_user_has_not_named(refusal, monkeypatch):
    create({"../raw/v1/reads": LARGE, "../raw/v1/notes": 1})
    os.symlink("v1", "../raw/latest")
    job = PlannedJob(["../raw/latest/reads"])
    assert list(open_files(job).select(job).outside) == job.input
    files = open_files(job, included=["../raw"])
    assert files.select(job) == ([zlb.File("../raw/v1/reads")], {}, {"../raw/v1/notes": 1}, {})
    names = "../raw/latest", "../raw/v1/reads", "../raw/v1/notes"
    assert list(map(files.is_left_out, names)) == [False, True, True]
    monkeypatch.setenv("ZLB_INCLUDE", "../raw")
    assert list(map(open_files(job).is_left_out, names)) == [False, True, False]


def test_a_common_parent_is_sent_only_if_it_is_named_or_snakemake_started_there(
    refusal, monkeypatch, tmp_path
):
    with pytest.raises(refusal, match="set ZLB_PROJECT"):
        open_files(snakefile="../code/Snakefile")
    monkeypatch.setenv("ZLB_PROJECT", str(tmp_path))
    assert open_files(snakefile="../code/Snakefile").root == str(tmp_path)
    monkeypatch.delenv("ZLB_PROJECT")
    monkeypatch.setattr("zlb.workflows.job_files.START_DIRECTORY", str(tmp_path))
    assert open_files(snakefile="../code/Snakefile").root == str(tmp_path)


def test_resources_become_options_except_snakemakes_estimate_of_memory(refusal):
    from zlb.workflows.resources import choose_options

    job = PlannedJob()
    job.resources = {"mem_mb": 1000, "runtime": 2, "nvidia_gpu": 1, "zlb_label": "big"}
    job.rule.resources = RuleResources(mem=SimpleNamespace(raw="the estimate"))
    assert choose_options(job, 3) == {"cores": 3, "timeout": 120, "gpus": 1, "labels": "big"}
    job.rule.resources["mem"].raw = "1GB"
    assert choose_options(job, 8).items() >= {"cores": 4, "memory": 1_300_000_000}.items()
    job.resources["gpu"] = "a100"
    with pytest.raises(refusal, match="gpu must be a number"):
        choose_options(job, 8)


def test_outputs_get_this_machines_time_whatever_the_peers_clock_was(executor_module):
    Path("out").touch()
    os.utime("out", (1, 1))
    future = Future()
    future.set_result(0)
    info = SimpleNamespace(job=PlannedJob(outputs=["out", "deleted"]), aux={"future": future})
    times = []
    executor = SimpleNamespace(report_job_success=lambda _: times.append(os.path.getmtime("out")))
    with pytest.raises(StopAsyncIteration):
        anext(executor_module.Executor.check_active_jobs(executor, [info])).send(None)
    assert times[0] > 1


def test_data_behind_a_link_that_leads_outside_is_sent_in_place_of_the_link(refusal, tmp_path):
    (tmp_path / "reads").write_text("data")
    create({"../reads.index": LARGE, "../reads.fai": 1, "../.token": 1})
    os.symlink("..", "link")
    job = PlannedJob(inputs=["link/reads"])
    files = open_files(job)
    assert files.is_left_out("link")
    assert list_sent(files, job) == ["link/reads", "link/reads.fai"]
    assert files.select(job).withheld == {"link/reads.index": LARGE, "link/.token": 1}


def test_other_params_on_the_peer_are_a_warning_and_another_directory_is_an_error(capsys):
    job = PlannedJob(["in", "more"], ["out"])
    job.rule.name = "step"
    job.params = [1]
    expected = {"directory": os.getcwd(), "jobs": [describe_job(job, os.getcwd())]}
    assert (find_difference(job, expected), capsys.readouterr().err) == ("", "")
    job.params = [2]
    assert find_difference(job, expected) == ""
    assert "params of rule step" in capsys.readouterr().err
    job.input.reverse()
    assert find_difference(job, expected) == ""
    assert "inputs of rule step have another order" in capsys.readouterr().err
    job.output = []
    assert "'out' is an output" in find_difference(job, expected)
    assert "not in the project's copy" in find_difference(job, expected | {"directory": ".."})


def test_a_sample_sheet_goes_to_all_jobs_and_a_checkpoints_new_inputs_do_not(refusal, monkeypatch):
    monkeypatch.setattr("zlb.workflows.job_files.opened_paths", {os.path.abspath("sheet")})
    job = PlannedJob(inputs=["sheet"])
    files = open_files(job)
    job.input = [FileName("late")]
    files.update()
    assert [files.is_left_out("sheet"), files.is_left_out("late")] == [False, True]


def test_an_output_that_is_updated_is_sent_writable(refusal):
    Path("table").touch()
    job = PlannedJob(outputs=["table"])
    (sent,) = open_files(job).select(job).inputs
    assert (sent.path, sent.writable) == ("table", True)


def test_a_directory_from_the_future_is_backdated_through_its_stamp():
    stamp = Path("parts/.snakemake_timestamp")
    stamp.parent.mkdir()
    stamp.touch()
    os.utime(stamp, (time.time() + 1000,) * 2)
    assert run_rule(f"touch out; [ out -nt {stamp} ]", RuleFiles([stamp.parent], {}, {}, {})) == 0


@pytest.mark.parametrize("option", ["immediate_submit", "jobscript", "cache", "apptainer_prefix"])
def test_a_setting_that_cannot_work_is_refused(refusal, executor_module, option):
    settings = SimpleNamespace(immediate_submit=False, jobscript=None, cache=None, apptainer_prefix="/images")
    settings.deployment_method = [SimpleNamespace(name="APPTAINER")]
    workflow = SimpleNamespace(
        remote_execution_settings=settings, workflow_settings=settings, deployment_settings=settings
    )
    executor_module._check_supported(workflow)
    setattr(settings, option, "given")
    with pytest.raises(refusal, match=option.replace("_", "-")):
        executor_module._check_supported(workflow)


@pytest.mark.parametrize(("version", "warns"), [("9.99", False), ("10.0rc1", True)])
def test_a_later_major_version_gets_a_warning(executor_module, monkeypatch, caplog, version, warns):
    monkeypatch.setattr(executor_module, "version", lambda _: version)
    settings = SimpleNamespace(immediate_submit=False, jobscript=None, cache=None, deployment_method=[])
    executor_module._check_supported(
        SimpleNamespace(
            remote_execution_settings=settings, workflow_settings=settings, deployment_settings=settings
        )
    )
    assert ("snakemake<10" in caplog.text) == warns


def test_a_small_input_that_no_job_produces_stays_in_the_project(refusal):
    create({"module.py": SMALL, "reads": LARGE, "made": 1, "parts/a": 1, "../far": 1})
    os.symlink("../far", "link")
    names = ["module.py", "reads", "made", "parts/a", "link"]
    files = open_files(PlannedJob(names), PlannedJob(outputs=["made", "parts"]))
    assert [name for name in names if not files.is_left_out(name)] == ["module.py"]


def test_a_job_gets_the_small_finished_products_beside_its_inputs(refusal):
    create({"a/bam": LARGE, "a/log": SMALL, "a/index": LARGE, "a/qc/table": 1, "a/late": 1, "b/log": 1})
    late = PlannedJob(outputs=["a/late"])
    late.must_run = True
    report = PlannedJob(["a/bam"])
    files = open_files(PlannedJob(outputs=["a/bam", "a/log", "a/index", "a/qc", "b/log"]), late, report)
    assert list_sent(files, report) == ["a/bam", "a/log", "a/qc/table"]
    assert sorted(files.select(report).withheld) == ["a/index", "a/late", "b/log"]
    late.has_run = True
    files.update()
    assert "a/late" in list_sent(files, report)


@pytest.mark.parametrize(("limit", "value"), [("FILES", 2), ("BYTES", 5)])
def test_too_many_small_files_are_withheld_with_a_warning(refusal, monkeypatch, caplog, limit, value):
    monkeypatch.setattr(f"zlb.core.limits.WORKFLOW_SMALL_{limit}_MAX", value)
    create({"a": 4, "b": 3, "c": 2, "d": 1})
    job = PlannedJob("d")
    assert list_sent(open_files(PlannedJob(outputs="abcd"), job), job) == ["b", "c", "d"]
    assert "such as a," in caplog.text
    assert list(filter(open_files(PlannedJob("abc")).is_left_out, "abc")) == ["a"]


@pytest.mark.slow
@pytest.mark.parametrize(("mem_mb", "warnings"), [(1, 0), (10**8, 1)])
def test_memory_is_reduced_to_this_machines_with_one_warning(refusal, caplog, mem_mb, warnings):
    from zlb.workflows.resources import apply_resources

    job = PlannedJob()
    job.resources = {"mem_mb": mem_mb}
    job.rule.resources = RuleResources(mem_mb=SimpleNamespace(raw=mem_mb))
    with zlb.Grid(1) as grid:
        for _ in range(2):
            assert apply_resources(grid, job, 1).submit(abs, -1).result() == 1
    assert caplog.text.count(f"step asks for mem_mb={mem_mb}") == warnings


def test_a_call_is_quoted_by_its_wildcards():
    call = RuleCall("snakemake", ".", [{"name": ["align", {"sample": "A"}]}])
    assert repr(call) == "sample=A"


def test_a_lacking_input_adds_the_directories_of_all_samples_at_once_but_no_shared_one(refusal, monkeypatch):
    from zlb.workflows.workflow_grid import WorkflowGrid

    create({"../a/reads": 1, "../b/reads": 1, "../shared/genome": 1})
    jobs = [PlannedJob([f"../{sample}/reads", "../shared/genome"]) for sample in "ab"]
    monkeypatch.setattr(zlb, "Grid", Mock())
    grid = WorkflowGrid(make_workflow(jobs), {})
    grid.include_inputs(jobs[0], ["../undeclared"])
    assert zlb.Grid.call_count == 1
    for job in jobs:
        grid.include_inputs(job, job.input[:1])
    assert zlb.Grid.call_count == 2
    assert repr(zlb.Grid.call_args.kwargs["project"]) == repr(zlb.Project(include=["../a", "../b"]))


def test_a_job_fails_if_a_peer_still_lacks_an_input_that_was_included(executor_module):
    executor = Mock()
    info = SimpleNamespace(job=PlannedJob(), aux={"lacking": set()})
    submit = executor_module.Executor._submit_with_inputs
    assert [submit(executor, info, [file]) for file in ("/a", "/b", "/a")] == [True, True, False]


def test_a_parsed_file_in_an_included_directory_is_sent_and_an_included_file_only_once(refusal, monkeypatch):
    create({"../raw/sheet": 1, "../raw/.token": 1, "../genome": 1})
    monkeypatch.setattr("zlb.workflows.job_files.opened_paths", {"../raw/sheet", "../raw/.token"})
    job = PlannedJob(["../genome"])
    assert list_sent(open_files(job, included=["../raw", "../genome"]), job) == ["../raw/sheet"]
