"""A private interface of Python, a library or a tool that has gone causes a clear error, or at least fails here."""

import enum
import logging
import multiprocessing.util
import os
import subprocess
import sys
import threading
from importlib.util import find_spec
from pathlib import Path
from unittest.mock import Mock

import cloudpickle
import pytest

from tests.support.wheels import configure_uv
from zlb import private_interfaces
from zlb.calls.packing import misleading_copies, used_packages
from zlb.calls.program.common import snapshots
from zlb.calls.program.submitter import own_code
from zlb.core.grid_errors import InstallFailed
from zlb.hosts.packages import UNRESOLVED
from zlb.software.uv import Uv, is_absence
from zlb.workflows.peer_hooks import replace
from zlb.workspace.directory.project_copy import MISSING_BUILD_BACKEND


def test_a_renamed_function_of_cloudpickle_is_named_in_the_error(monkeypatch):
    monkeypatch.delattr(cloudpickle.cloudpickle, "_class_setstate")
    with pytest.raises(RuntimeError, match=r"_class_setstate, which cloudpickle \d.* lacks"):
        private_interfaces.load_cloudpickle()


def test_a_missing_exit_hook_is_named_in_the_error(monkeypatch):
    monkeypatch.delattr(threading, "_register_atexit")
    with pytest.raises(RuntimeError, match=r"threading\._register_atexit, which Python 3"):
        private_interfaces.register_at_exit(print)


def test_pickles_of_code_have_the_marks_that_zlb_looks_for():
    assert private_interfaces.FUNCTION_MARK in cloudpickle.dumps(lambda: 1)
    assert private_interfaces.CLASS_MARK in cloudpickle.dumps(type("Local", (), {}))
    assert private_interfaces.CLASS_MARK in cloudpickle.dumps(enum.Enum("Local", "A"))


def test_this_python_has_the_interfaces_that_zlb_could_do_without():
    finalizer = multiprocessing.util.Finalize(threading, print)
    assert finalizer in multiprocessing.util._finalizer_registry.values()
    assert finalizer._callback is print and finalizer._weakref() is threading
    finalizer.cancel()
    assert hasattr(logging.root, "_cache")
    assert hasattr(multiprocessing.RawValue("i"), "_wrapper")


def test_the_bytecode_of_this_python_is_understood():
    source = """def work():
        global total
        import json.decoder, csv as table
        from os import path
        from . import utils
        rng.seed(1)
        total = [config.rate for _ in items], table
        return "name" in globals()
    """
    namespace = {}
    exec(source, namespace)
    code = namespace["work"].__code__
    read = ["config", "globals", "items", "rng"]
    assert own_code.list_names(code) == (read, ["path", "rate", "seed", "utils"])
    assert own_code.list_bare_names(code) & {"csv", "config", "items"} == {"csv", "items"}
    assert own_code.list_texts(code) == ["name"]
    assert set(own_code.list_imports(code, "email")) >= {"json.decoder", "csv", "os", "email"}
    assert list(used_packages._list_imports(code)) == ["json.decoder", "csv", "os"]
    assert snapshots.inspect_code(code) == ({*read, "total"}, {"total"}, True)
    assert misleading_copies._find_silent_lookup(code) == "globals()"


@pytest.mark.parametrize("probe", [Path.exists, Path.is_file, Path.is_dir, os.path.exists, os.path.isfile])
def test_probes_of_paths_go_through_os_stat(probe):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "stat", stat := Mock(side_effect=os.stat))
        probe(Path("absent"))
    assert stat.called


@pytest.mark.parametrize("read", [os.getenv, os.environ.get, os.environ.__contains__])
def test_reads_of_variables_go_through_getitem(read):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(type(os.environ), "__getitem__", get_item := Mock())
        read("RATE")
    get_item.assert_any_call("RATE")


@pytest.mark.slow
def test_scikit_learn_has_its_private_names():
    sklearn = pytest.importorskip("sklearn")
    from sklearn.feature_extraction.text import CountVectorizer

    with sklearn.config_context(assume_finite=True):
        assert sklearn._config._global_config == sklearn.get_config() | {"assume_finite": False}
    assert "_VectorizerMixin" in [base.__name__ for base in CountVectorizer.__mro__]
    assert "_stop_words_id" in vars(CountVectorizer().fit(["two words"]))


@pytest.mark.slow
def test_ray_has_its_switch_for_worker_logs():
    if find_spec("ray") is None:
        pytest.skip("needs ray")
    script = "import ray; print(ray._private.worker._worker_logs_enabled)"  # this starts no cluster
    assert subprocess.check_output([sys.executable, "-c", script], text=True) == "True\n"


def test_uv_words_its_errors_as_expected(tmp_path):
    uv = Uv(os.environ | configure_uv(tmp_path, tmp_path), follows_pip=False)

    def fail(*words):
        with pytest.raises(InstallFailed) as raised:
            uv.run("pip", "install", f"--python={sys.executable}", f"--target={tmp_path}/site", *words)
        return raised.value

    absent = fail("red-apple==1")
    assert is_absence(absent) and UNRESOLVED.search(str(absent))
    assert "red-apple==" in str(absent)
    (tmp_path / "uv.toml").write_text("offline = true")
    assert not is_absence(fail("red-apple==1"))
    (tmp_path / "pyproject.toml").write_text("[build-system]\nrequires = ['pear']\nbuild-backend = 'pear'\n")
    assert MISSING_BUILD_BACKEND in str(fail(str(tmp_path)))


def test_a_method_that_snakemake_lacks_is_not_replaced_in_vain():
    with pytest.raises(RuntimeError, match=r"lacks Job\.renamed"):
        replace(type("Job", (), {}), "renamed", print)
