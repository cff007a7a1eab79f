"""One directory for the user's files, a peer that shares it, and a peer that has another one at the same path."""

import tempfile
from pathlib import Path

import pytest

from tests.support.commands import start_machine


@pytest.fixture(scope="session")
def user_files(tmp_path_factory):
    return tmp_path_factory.mktemp("user")


@pytest.fixture(autouse=True)
def directory(user_files, monkeypatch, state_dir):
    path = Path(tempfile.mkdtemp(dir=user_files), "project")
    path.mkdir()
    monkeypatch.chdir(path)
    monkeypatch.setenv("PWD", str(path))
    monkeypatch.setenv("ZLB_STATE_DIR", state_dir)
    return path


@pytest.fixture(scope="session")
def far(tmp_path_factory, state_dir, user_files):
    with start_machine(tmp_path_factory.mktemp("far"), state_dir, user_files, OWN_VALUE="far") as machine:
        yield machine


@pytest.fixture(scope="session")
def near(tmp_path_factory, state_dir):
    with start_machine(tmp_path_factory.mktemp("near"), state_dir, None) as machine:
        yield machine
