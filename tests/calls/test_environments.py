"""Environments are built by the real uv, from local wheels."""

import os
import shutil
import signal
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import zlb
from tests.support.processes import ENOUGH_S
from tests.support.wheels import configure_uv, make_wheel
from zlb.calls.pool.environments import RunEnvironment
from zlb.core import limits
from zlb.core.grid_errors import InstallFailed
from zlb.software.environment_cache import CACHE_NAME, use_environment
from zlb.software.uv import Uv

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def wheels(tmp_path, monkeypatch):
    directory = tmp_path / "wheels"
    directory.mkdir()
    for wheel in [("apple", "1", "seed"), ("apple", "2"), ("seed", "5"), ("iniconfig", "0.0.1")]:
        make_wheel(directory, *wheel)
    for name, value in configure_uv(directory, tmp_path / "cäche dir").items():
        monkeypatch.setenv(name, value)
    return directory


def prepare(*requirements):
    environment = RunEnvironment(requirements)
    try:
        return environment.python.result(ENOUGH_S)
    finally:
        environment.close(wait=True)


def test_concurrent_and_later_runs_share_one_environment(wheels):
    with ThreadPoolExecutor() as pool:
        [python] = set(pool.map(prepare, ["apple==1"] * 3))
    shutil.rmtree(wheels)
    assert prepare("Apple == 1") == python
    script = "import cloudpickle, apple, seed; print(apple.VERSION, seed.VERSION)"
    assert subprocess.check_output([python, "-c", script]).split() == [b"1", b"5"]


def test_nothing_is_built_if_the_machine_has_the_packages():
    assert prepare(f"pytest=={pytest.__version__}") == ""


def test_a_package_that_was_installed_as_a_dependency_counts_too():
    assert prepare("iniconfig") == ""
    assert prepare("iniconfig", "apple") != ""


@pytest.mark.parametrize("handler", [signal.SIG_DFL, signal.SIG_IGN])
def test_an_available_package_is_not_taken_for_installed_even_without_exit_codes(handler, wheels):
    uv = Uv(os.environ, follows_pip=False)
    former = signal.signal(signal.SIGCHLD, handler)
    try:
        assert uv.is_installed(["iniconfig"], sys.executable)
        assert not uv.is_installed(["iniconfig", "apple"], sys.executable)
        assert not uv.is_installed(["no-such-package"], sys.executable)
    finally:
        signal.signal(signal.SIGCHLD, former)


def test_a_failure_is_explained_and_not_cached(wheels, tmp_path):
    with pytest.raises(InstallFailed, match=r"^cannot install apple==3: .*no version of apple==3.*\Z"):
        prepare("apple==3")
    assert not list(tmp_path.rglob("env-*"))
    make_wheel(wheels, "apple", "3")
    assert prepare("apple==3")


def test_options_from_the_network_never_reach_uv():
    with pytest.raises(InstallFailed, match="--no-build is an installer option"):
        prepare("apple\n--no-build")


def test_a_missing_uv_is_explained(monkeypatch):
    monkeypatch.setitem(sys.modules, "uv", None)
    monkeypatch.setenv("PATH", "")
    with pytest.raises(InstallFailed, match=r"uv is not installed; run there: .* install uv"):
        prepare("apple")


def test_closing_aborts_a_download(tmp_path, monkeypatch):
    (tmp_path / "uv.toml").write_text("no-index = true\n")
    monkeypatch.setenv("UV_CONFIG_FILE", str(tmp_path / "uv.toml"))
    monkeypatch.setenv("NO_PROXY", "127.0.0.1")
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(ENOUGH_S)
        url = f"http://127.0.0.1:{server.getsockname()[1]}/apple-1-py3-none-any.whl"
        with closing(RunEnvironment([f"apple @ {url}"])) as environment, server.accept()[0]:
            environment.close(wait=True)
    assert "uv exited" in str(environment.python.exception(0))


def test_the_error_for_the_submitter_lacks_the_url_of_the_package_index(monkeypatch, caplog):
    def fail(_):
        raise OSError("failed to fetch `https://index.lab/t0ken/simple/` for (https://example.org/a.whl)")

    monkeypatch.setattr(RunEnvironment, "_provide", fail)
    error = str(RunEnvironment(["a @ https://example.org/a.whl"]).python.exception(ENOUGH_S))
    assert "index.lab" not in error and "for (https://example.org/a.whl)" in error and "t0ken" in caplog.text


def build_1000_bytes(directory):
    directory.mkdir()
    (directory / "data").write_bytes(bytes(1000))


@pytest.mark.parametrize(("limit", "value"), [("ENVIRONMENTS_MAX", 3), ("ENVIRONMENTS_BYTES_MAX", 3500)])
def test_the_least_recently_used_idle_environment_is_evicted(tmp_path, monkeypatch, limit, value):
    monkeypatch.setattr(limits, limit, value)
    with use_environment(tmp_path, "held", build_1000_bytes):
        for age, key in enumerate("abac"):
            with use_environment(tmp_path, key, build_1000_bytes) as directory:
                pass
            if age < 2:  # file times are too coarse to order these uses
                os.utime(directory.parent / "users", (age + 1, age + 1))
                os.utime(tmp_path / CACHE_NAME / "held" / "users", (0, 0))
    assert {path.parent.name for path in tmp_path.rglob("ready")} == {"held", "a", "c"}


def test_an_environment_larger_than_the_cache_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "ENVIRONMENTS_BYTES_MAX", 999)
    with pytest.raises(OSError, match="exceed"), use_environment(tmp_path, "a", build_1000_bytes):
        pass
    assert not list(tmp_path.rglob("data"))


def test_a_local_grid_prefers_required_packages_to_installed_ones(tmp_path):
    with zlb.Grid(1, state_dir=tmp_path, requirements=["iniconfig==0.0.1", "apple"]) as grid:
        assert grid.submit(eval, "__import__('iniconfig').VERSION").result(ENOUGH_S) == "0.0.1"
        assert grid.submit(subprocess.check_output, ["apple"]).result(ENOUGH_S).strip() == b"2"


def test_a_grid_uses_the_peers_that_can_install(peer, environment, wheels, tmp_path):
    unable = peer(more=configure_uv(tmp_path, tmp_path / "unable"))
    able = peer(more=configure_uv(wheels, tmp_path / "able"))
    endpoints, state_dir = (unable.endpoint, able.endpoint), environment["ZLB_STATE_DIR"]
    for version in "12":
        with zlb.Grid(*endpoints, state_dir=state_dir, requirements=[f"apple=={version}"]) as grid:
            calls = ["__import__('apple').VERSION"] * 20
            assert set(grid.options(retries=0).map(eval, calls, timeout=ENOUGH_S)) == {version}
    with (
        zlb.Grid(*endpoints, state_dir=state_dir, requirements=["apple==3"]) as grid,
        pytest.raises(zlb.JobFailed, match="cannot install apple==3: No solution"),
    ):
        grid.submit(abs, 1).result(ENOUGH_S)


def test_a_grid_on_an_engine_refuses_requirements():
    with ThreadPoolExecutor(1) as engine, pytest.raises(ValueError, match="requirements"):
        zlb.Grid(engine=engine, requirements=["apple"])


def test_uv_ignores_configuration_above_the_cache(tmp_path, monkeypatch):
    """Anyone may create /tmp/uv.toml."""
    (tmp_path / "uv.toml").write_text("this is not TOML")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.delenv("UV_CONFIG_FILE")
    assert prepare("pytest") == ""


def test_a_damaged_environment_is_replaced_but_stays_for_the_run_that_uses_it(tmp_path):
    with (
        use_environment(tmp_path, "key", build_1000_bytes) as first,
        use_environment(tmp_path, "key", build_1000_bytes, lambda _: False) as second,
    ):
        assert first != second and first.exists()
