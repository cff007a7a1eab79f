"""What lies in and around a conda environment without belonging to a package."""

import pytest

from zlb.calls.packing.conda_packages import describe_conda_commands
from zlb.calls.packing.run_packages import RunPackages
from zlb.software.conda.changes import Changes, apply_changes
from zlb.software.packages.linking import is_intact, seal_environment


@pytest.mark.parametrize(("name", "matters"), [("var/cache/fonts", False), ("var/lib/table", True)])
def test_a_cache_follows_without_a_warning_and_breaks_no_seal(tmp_path, name, matters):
    prefix = tmp_path / "prefix"
    prefix.mkdir()
    seal_environment(prefix)
    archive = Changes(tmp_path, {}, [], {name: b"\0/former"}).pack(tmp_path)
    assert bool(apply_changes(archive, prefix, b"/former")) == matters
    assert (prefix / name).exists() and is_intact(prefix) != matters


def test_the_users_site_packages_are_named_if_python_would_use_them(tmp_path, monkeypatch):
    def list_staying():
        return describe_conda_commands(RunPackages(), [str(tmp_path / "project")], str(tmp_path), []).staying

    site = "lib/python3.9/site-packages"
    for name in ("conda-meta", site, f"user/{site}"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "conda-meta/python-3.9.0-0.json").touch()
    monkeypatch.setenv("PYTHONUSERBASE", str(tmp_path / "user"))
    monkeypatch.delenv("PYTHONNOUSERSITE", raising=False)
    assert not list_staying()
    (tmp_path / "user" / site / "tool.py").touch()
    assert f"user/{site}" in list_staying()[0]
    monkeypatch.setenv("PYTHONNOUSERSITE", "1")
    assert not list_staying()
