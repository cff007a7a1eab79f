"""Users hear of packages that have changed since a checkpoint, and of an environment's path that does not follow."""

import hashlib
import os
from base64 import urlsafe_b64encode
from types import SimpleNamespace

import pytest

from tests.support.virtual_environments import make_environment
from zlb.commands.submitter.path_advice import advise
from zlb.commands.submitter.python_packages import choose_packages
from zlb.maps.checkpoint.watched_inputs import WatchedInputs
from zlb.software.packages import fingerprints


def install(site, text):
    (site / "apple.py").write_bytes(text)
    digest = urlsafe_b64encode(hashlib.sha256(text).digest()).decode().rstrip("=")
    (site / "apple-1.dist-info").mkdir(exist_ok=True)
    (site / "apple-1.dist-info/RECORD").write_text(f"apple.py,sha256={digest},{len(text)}\n")


@pytest.fixture
def warns(tmp_path, caplog):
    def compare(records, if_changed="error"):
        caplog.clear()
        walk = SimpleNamespace(opaque_parts={}, modules=(), texts=(), imports_by_name=False)
        WatchedInputs(walk, None, "ck", sites=[str(tmp_path)]).begin_run(records, if_changed == "reuse", "ck")
        return "the package apple" in caplog.text

    install(tmp_path, b"v1")
    return compare


@pytest.mark.parametrize("stored", [{}, {"the package apple": ["1"]}], ids=["new", "0.6.0"])
def test_a_reinstalled_package_is_named_without_being_read(tmp_path, warns, monkeypatch, stored):
    monkeypatch.delattr(fingerprints, "hash_file")
    records = dict(stored)
    assert not warns(records)
    install(tmp_path, b"v2")
    answers = [warns(records, choice) for choice in ("restart", "restart", "reuse", "restart")]
    assert answers == [True, True, False, False]


@pytest.mark.parametrize(("text", "time"), [(b"v1", 2**32), (b"v2", 2**32), (b"longer", 1)])
def test_an_edit_counts_if_the_contents_differ(tmp_path, warns, text, time):
    records = {}
    warns(records)
    (tmp_path / "apple.py").write_bytes(text)
    os.utime(tmp_path / "apple.py", (time, time))
    assert warns(records) == (text != b"v1")


@pytest.mark.parametrize("text", [". ~/env/bin/activate", '"$HOME"/env/bin/python', "#!{}/env/bin/python"])
def test_naming_an_outside_environment_gets_advice(tmp_path, monkeypatch, text):
    python = make_environment(tmp_path / "env").python
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("PATH", os.path.dirname(python))
    monkeypatch.delenv("CONDA_PREFIX", raising=False)

    def list_staying(script, root):
        (tmp_path / script).write_text(text.format(tmp_path))
        return choose_packages("", [str(tmp_path / script)], str(tmp_path / root)).staying

    assert "which job.sh names" in list_staying("job.sh", "project")[0]
    assert list_staying("job.sh", "") == list_staying("env/bin/tool", "project") == []
    assert advise(SimpleNamespace(project=True), [python]).startswith("activate that")
    assert bool(choose_packages(text, [], str(tmp_path / "project")).staying) == ("activate" in text)
