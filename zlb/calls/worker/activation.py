"""Gives the run's packages to the programs that a worker's items start, as activating an environment would.

The environment that has the packages is shared: it is the user's own, the peer's, or a cached one. An editable project
must lead to this worker's copy, though, and a command may run `pip install`. So the worker puts a *view* in front of
it: a small virtual environment that has the editable installation and the scripts, and finds all other packages through
a `.pth` file. `PYTHONPATH` would be simpler, but a command that sets it would silently import the original project.
Commands also see the packages' files in the view (`view_files.py`).
"""

import os
import shlex
import site
import sys
import sysconfig
from collections.abc import Callable
from pathlib import Path

from zlb.calls.exchange.host_variables import PACKAGES_VARIABLE
from zlb.calls.exchange.virtual_environment import CONFIG, Activation, VirtualEnvironment
from zlb.calls.worker.view_files import fill_view
from zlb.software.conda.activation import read_prefixes
from zlb.software.packages.scripts import is_python_script, replace_interpreter
from zlb.workspace.notices import notices
from zlb.workspace.project_paths import ProjectPaths

LOOKS_EMPTY = (
    "a Python that an item starts can import your packages, but its site-packages directory looks empty: "
    "if it needs their files, find them with importlib.resources"
)


class ItemEnvironment:
    """The Python environment of one worker's items. Its view, if it needs one, is the new directory `view`."""

    def __init__(self, activation: Activation, view: str) -> None:
        self._activation = activation
        self._python = os.environ.pop(PACKAGES_VARIABLE, sys.executable)
        self._shared = VirtualEnvironment.around(self._python)
        """None if the packages are those of an interpreter without a virtual environment, which is then ours."""
        if self._shared is None and activation.conda_python:
            home = os.path.dirname(self._python)
            config = {
                "home": home,
                "version": activation.conda_python,
                "include-system-site-packages": "false",
            }
            self._shared = VirtualEnvironment(os.path.dirname(home), config)
        self.shared_prefix = self._shared.prefix if self._shared else sys.prefix
        self._view = Path(view)
        needs_view = activation.is_for_commands or bool(activation.editable_files)
        self._has_view = needs_view and sys.platform != "win32"
        self.prefix = view if self._has_view else self.shared_prefix

    def list_kept(self) -> list[str]:
        """Return this machine's environments, which the project's copy must not hide."""
        return [self.shared_prefix, *read_prefixes().values()]

    def list_links(self) -> dict[str, str]:
        """Return what takes the place of the environments inside the project, by their names there."""
        links = {}
        if self._activation.conda_place:
            links[self._activation.conda_place] = os.environ["CONDA_PREFIX"]
        if self._activation.place:
            links[self._activation.place] = self.prefix
        return links

    def activate(self, project: ProjectPaths | None) -> None:
        """Raise `OSError`."""
        scripts = os.path.dirname(self._python)
        if self._has_view:
            assert project is not None, "only a project needs one"
            self._build_view(project)
            scripts = str(self._view / "bin")
            if self._activation.place and project.copy != project.root:
                # Where the original environment exists, its absolute path would lead to the original project.
                project.redirect(os.path.join(project.root, self._activation.place, "bin"), scripts)
        elif self._activation.editable_files:
            notices.add("on Windows, an editable installation does not lead to the copy: set PYTHONPATH")
        if not self._activation.is_on_path:
            return
        path = os.get_exec_path()
        if self._has_view or self._shared:
            os.environ["VIRTUAL_ENV"] = self.prefix
        elif scripts in path:  # /usr/bin must not overtake the user's directories
            return
        os.environ["PATH"] = os.pathsep.join(dict.fromkeys([scripts, *path]))

    def _build_view(self, project: ProjectPaths) -> None:
        to_copy = project.to_copy
        import_hook = ""
        if self._shared:
            config = self._shared.config
            sites = self._shared.list_sites()
            shared = Path(self._shared.prefix)
            relative_site = os.path.relpath(sites[0], shared)
            packages = self._view / relative_site
            holds_project = Path(project.root).is_relative_to(shared)  # after `python -m venv .`
            if (
                self._activation.is_for_commands
                and self._shared.version.startswith("3.")
                and not holds_project
            ):
                import_hook = fill_view(shared, relative_site, self._view, project.is_overlay)
        else:
            config = {"home": os.path.dirname(self._python), "include-system-site-packages": "true"}
            config["version"] = sysconfig.get_python_version()
            sites = []
            packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(self._view)}))
        _write(self._view / CONFIG, "".join(f"{key} = {value}\n" for key, value in config.items()))
        for name, data in self._activation.editable_files.items():
            text = os.fsdecode(data)
            _write(packages / name, text if "\0" in text else to_copy(text))
        self._add_scripts(to_copy)
        if not self._activation.is_for_commands:  # calls import the project, and read its metadata, too
            site.addsitedir(str(packages))
            sys.executable = str(self._view / "bin" / "python")
        # Python reads these files in the order of their names, and the editable ones must come first.
        lines = [f"import site; site.addsitedir({folder!a})\n" for folder in sites]
        lines.append(import_hook or self._warn_on_use())
        _write(packages / "~shared.pth", "".join(lines))
        if self._shared:  # packages find data and libraries through `sys.prefix`
            _link_missing(Path(self._shared.prefix, "lib"), self._view / "lib")
            _link("lib", self._view / "lib64")
            _link_missing(Path(self._shared.prefix), self._view)

    def _warn_on_use(self) -> str:
        """For a view without the packages' files: return the `.pth` line by which its Python says that it has run."""
        mark = str(self._view / "zlb-used")
        notices.add_on_mark(LOOKS_EMPTY, mark)
        return f"import os; os.access({str(self._view)!a}, os.W_OK) and open({mark!a}, 'ab').close()\n"

    def _add_scripts(self, to_copy: Callable[[str], str]) -> None:
        folder = self._view / "bin"
        _write(
            folder / "activate",
            f"export VIRTUAL_ENV={shlex.quote(self.prefix)}\n"
            'zlb_former_path=$PATH; export PATH="$VIRTUAL_ENV/bin:$PATH"\n'
            "deactivate() { PATH=$zlb_former_path; unset VIRTUAL_ENV; }\n",
        )
        for name in ("python", "python3"):
            _link(self._python, folder / name)
        scripts = {}
        if self._shared:
            shared = Path(self._python).parent
            scripts = {path.name: path.read_bytes() for path in shared.iterdir() if is_python_script(path)}
        for name, data in self._activation.editable_scripts.items():
            scripts[name] = data if b"\0" in data else os.fsencode(to_copy(os.fsdecode(data)))
        for name, data in scripts.items():
            _write(folder / name, replace_interpreter(data, str(folder / "python")))
            (folder / name).chmod(0o700)
        if self._shared:
            _link_missing(shared, folder)


def _write(path: Path, content: str | bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.unlink(missing_ok=True)  # a link would lead into the shared environment
    path.write_bytes(os.fsencode(content))


def _link(target: str | Path, link: Path) -> None:
    if not os.path.lexists(link):
        link.symlink_to(target)


def _link_missing(source: Path, folder: Path) -> None:
    for path in source.iterdir():
        _link(path, folder / path.name)
