"""The folders of `tests/` mirror the packages of `zlb/`."""

from pathlib import Path

CROSS_CUTTING = {
    "bench", "compat", "docs", "examples", "golden", "modes", "scenarios", "sim_harness", "support", "windows",
}  # fmt: skip
"""CONTRIBUTING.md says what each holds."""


def list_folders(files, top, pattern):
    """Return the folders below `top` that contain a matching file, relative to `top`."""
    folders = {path.parent.relative_to(top) for path in files if path.parts[0] == top and path.match(pattern)}
    return folders - {Path()}


def test_each_folder_mirrors_a_package(project_files):
    packages = list_folders(project_files, "zlb", "__init__.py")
    others = list_folders(project_files, "tests", "*.py") - packages
    assert {folder.parts[0] for folder in others} == CROSS_CUTTING


def test_each_package_and_protocol_has_tests(project_files):
    packages = list_folders(project_files, "zlb", "__init__.py")
    groups = {Path("protocols"), Path("protocols/search")}
    expected = {package for package in packages if package.parent in (Path(), *groups)}
    assert expected - list_folders(project_files, "tests", "test_*.py") == groups
