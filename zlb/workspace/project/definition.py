"""`zlb.Project`, and the directories that can be one."""

import os
import sys
from collections.abc import Callable, Iterable, Mapping
from pathlib import PurePath

from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.system.directories import default_state_dir
from zlb.pickled_names import keep_name
from zlb.workspace import CONDA_VARIABLE, INCLUDE_VARIABLE, PROJECT_VARIABLE
from zlb.workspace.outside_paths import read_peer_paths
from zlb.workspace.parts import ProjectParts, name_below, name_from

NO_VOLUNTEERS = "volunteers would see all of its files, and could change or delete them"
NO_CONDA = "packages stay the cluster's own, so start its workers in that environment"


@keep_name
class ProjectError(ZlbError, ValueError):
    """The error that a project cannot be sent."""

    def __init__(self, text: str) -> None:
        super().__init__(text, ExitCode.USAGE)


@keep_name
class Project:
    """A directory of which each call gets a private copy, for `Grid(project=...)` (docs/guides/projects.md).

    Args:
        path: The working directory, or a directory above it. Anything else raises `ValueError`.
        ignore: A function that returns whether to leave out an entry, in addition to those in `.zlbignore`. It gets
            the path from the project's root, such as `"data/a.csv"`, or `"data/"` for a directory.
        include: Further directories and files that go and come back, such as `["../raw", "~/bin"]`, in addition to
            those in `$ZLB_INCLUDE`. Calls reach them by the same paths as your program. They must exist.
        conda: Whether the active conda or pixi environment follows, with its Python and its programs
            (docs/guides/conda.md). The default is whether `$ZLB_CONDA` is 1.
        peer_path: Outside directories and files of which each machine has its own, such as `["/scratch"]`, in addition
            to those in `$ZLB_PEER_PATH`. Calls use the peer's without a warning. They need not exist here.
    """

    _included: Mapping[str, str] = {}  # older pickles lack these
    _conda = ""
    _peer_paths: tuple[str, ...] = ()
    _inactive_conda: tuple[str, ...] = ()

    def __init__(
        self,
        path: str | os.PathLike[str] = ".",
        ignore: Callable[[str], bool] | None = None,
        include: Iterable[str | os.PathLike[str]] | str | os.PathLike[str] = (),
        conda: bool | None = None,
        peer_path: Iterable[str | os.PathLike[str]] | str | os.PathLike[str] = (),
    ) -> None:
        if ignore is not None and not callable(ignore):
            raise TypeError(f"ignore must be a function, not {ignore!r:.40}: patterns belong in .zlbignore")
        typed = os.path.expanduser(os.fsdecode(path))
        if not os.path.isdir(typed):
            raise ProjectError(f"the project must be a directory, such as '.', not {typed!r}")
        self.root = os.path.realpath(typed)
        """Its absolute path, without symbolic links."""
        self.ignore = ignore
        self._typed = os.path.abspath(typed)
        _refuse_broad(self.root)
        find_workdir(self.root)
        self._conda = _choose_conda(conda)
        self._included = _read_included(include)
        """The real path of each, by the absolute one that was given."""
        for real in self._included.values():
            if name_below(real, self.root):
                self._widen(real)
        if peer_paths := read_peer_paths(peer_path):  # otherwise its pickle stays as checkpoints know it
            self._peer_paths = peer_paths

    def _widen(self, root: str) -> None:
        """An included directory that contains the root takes its place. `ignore` gets the same names as before."""
        ignore = self.ignore
        former = self.root
        self.root = root
        if ignore is None:
            return

        def is_ignored(name: str) -> bool:
            path = os.path.normpath(os.path.join(root, name))
            is_on_the_way = name_below(path, former) is not None
            return not is_on_the_way and ignore(name_from(former, path) + "/" * name.endswith("/"))

        self.ignore = is_ignored

    def __repr__(self) -> str:
        arguments = [repr(self.root)]
        if self._included:
            arguments.append(f"include={list(self._included.values())!r}")
        if self._conda:
            arguments.append("conda=True")
        if self._peer_paths:
            arguments.append(f"peer_path={list(self._peer_paths)!r}")
        return f"zlb.Project({', '.join(arguments)})"


def _choose_conda(given: object) -> str:
    """Return the prefix of the environment that follows, if any. A notebook's kernel runs in one without activation."""
    if given is None:
        text = os.environ.get(CONDA_VARIABLE, "")
        if text not in ("", "0", "1"):
            raise ProjectError(f"{CONDA_VARIABLE} must be 0 or 1, not {text!r:.40}")
        given = text == "1"
    if not isinstance(given, bool):
        raise TypeError(
            f"conda must be True or False, not {given!r:.40}: activate the environment to choose it"
        )
    if not given:
        return ""
    if os.name == "nt":
        raise ProjectError("a conda environment cannot follow from Windows: use WSL")
    prefix = os.environ.get("CONDA_PREFIX") or sys.prefix
    if not os.path.isdir(os.path.join(prefix, "conda-meta")):
        raise ProjectError(f"no conda or pixi environment is active, which --conda and {CONDA_VARIABLE} need")
    return os.path.abspath(prefix)


def add_conda_prefixes(project: Project, prefixes: Iterable[str | os.PathLike[str]]) -> None:
    """Have further conda environments follow. Items find them in `$ZLB_CONDA_PREFIXES`, and activate them."""
    project._inactive_conda += tuple(os.path.abspath(prefix) for prefix in prefixes)


def list_conda_prefixes(project: Project) -> tuple[str, tuple[str, ...]]:
    """Return the environment that is activated for items, if any, and the further ones."""
    return project._conda, project._inactive_conda


def _read_included(given: Iterable[str | os.PathLike[str]] | str | os.PathLike[str]) -> dict[str, str]:
    try:
        texts = list(map(os.fsdecode, [given] if isinstance(given, str | os.PathLike) else given))
    except TypeError:
        raise TypeError(f"include must be a path or a list of paths, not {given!r:.40}") from None
    inherited = filter(None, os.environ.get(INCLUDE_VARIABLE, "").split(os.pathsep))
    included = {}
    for text in (*texts, *inherited):
        path = os.path.expanduser(text)
        if obstacle := _find_obstacle(path):
            source = "" if text in texts else f" from {INCLUDE_VARIABLE}"
            raise ProjectError(f"cannot include {text!r}{source}: {obstacle}")
        included[os.path.join(os.getcwd(), path)] = os.path.realpath(path)
    return included


def _find_obstacle(path: str) -> str:
    """Return why a path cannot be included; nothing if it can."""
    if not os.path.exists(path):
        return "it does not exist. If it is for outputs, create it first"
    if not (os.path.isdir(path) or os.path.isfile(path)):
        return "it is neither a directory nor a regular file"
    if not os.access(path, os.R_OK):
        return "it is not readable"
    real = os.path.realpath(path)
    if breadth := _describe_breadth(real):
        return f"it {breadth}. Name the directories or files in it that items need"
    if name_below(os.path.realpath(default_state_dir()), real) is not None:
        return "zlb keeps this machine's keys there"
    if PurePath(real).drive != PurePath(os.path.realpath(os.curdir)).drive:
        return "it is on another drive than the project"
    return ""


def list_included(project: Project) -> Mapping[str, str]:
    """Return the real path of all that was included, also inside the root, by the absolute path that was given."""
    return project._included


def list_peer_paths(project: Project) -> tuple[str, ...]:
    return project._peer_paths


def find_parts(project: Project) -> ProjectParts:
    parts = ProjectParts(project.root)
    for path in sorted(project._included.values()):
        if parts.name_of(path) is None:
            parts = parts._replace(others=(*parts.others, (name_from(project.root, path), path)))
    return parts


ProjectArgument = bool | str | os.PathLike[str] | Project | None


def choose_project(
    given: ProjectArgument,
    has_volunteers: bool,
    has_engine: bool,
    include: Iterable[str] = (),
    conda: bool | None = None,
) -> Project | None:
    """Return what `Grid(project=given)` means. A path gets `include` and `conda`.

    Raise `ProjectError` or `TypeError`.
    """
    if given is None:
        try:
            return choose_project(os.environ.get(PROJECT_VARIABLE) or False, has_volunteers, has_engine)
        except ProjectError as error:
            raise ProjectError(f"{PROJECT_VARIABLE}: {error}") from None
    if given is False:
        return None
    if has_volunteers:
        raise ProjectError(f"a project cannot be combined with volunteers: {NO_VOLUNTEERS}")
    if given is True:
        project = Project()
    elif isinstance(given, Project):
        project = given
    elif isinstance(given, str | os.PathLike):
        project = Project(given, include=include, conda=conda)
    else:
        raise TypeError(f"project must be True, False, a path or a zlb.Project, not {given!r:.40}")
    if has_engine and any(list_conda_prefixes(project)):
        remedy = f"leave out --conda, conda=True and {CONDA_VARIABLE}"
        raise ProjectError(f"a conda environment cannot follow to an engine: {NO_CONDA}, and {remedy}")
    return project


def _refuse_broad(root: str) -> None:
    if breadth := _describe_breadth(root):
        remedy = "move the work into a directory of its own, and start there"
        raise ProjectError(f"{root} cannot be a project, because it {breadth}: {remedy}")


def _describe_breadth(path: str) -> str:
    home = os.path.realpath(os.path.expanduser("~"))
    if path == os.path.dirname(path):
        return "is the root of the file system"
    if path == home:
        return "is your home directory"
    if name_below(path, home) and name_below(home, os.getcwd()) is not None:
        return "contains your home directory"
    return ""


def find_workdir(root: str) -> str:
    """Return the working directory's name in a project. Raise `ProjectError`."""
    here = os.path.realpath(os.getcwd())
    name = name_below(root, here)
    if name is None:
        raise ProjectError(
            f"the project {root} must be the working directory, {here}, or a directory above it"
        )
    return name


def find_name(root: str, path: str) -> str | None:
    """See `ProjectParts.find_name`."""
    return ProjectParts(root).find_name(path)


def list_aliases(project: Project) -> tuple[str, ...]:
    """Return the root's other paths that the user may type: the given one, and that of the shell's `$PWD`."""
    shown = PurePath(os.environ.get("PWD", ""))
    paths = dict.fromkeys(map(str, (project._typed, shown, *shown.parents)))
    others = (path for path in paths if os.path.isabs(path) and path != project.root)
    return tuple(path for path in others if os.path.realpath(path) == project.root)
