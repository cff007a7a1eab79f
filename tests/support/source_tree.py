"""Lists the project's files, in a clone as well as in an unpacked ZIP or sdist."""

import shutil
import subprocess
from pathlib import Path

from pathspec import GitIgnoreSpec


def list_project_files(root):
    """Return the files that git tracks, or would after `git add`, relative to `root`."""
    if (root / ".git").exists() and shutil.which("git"):
        command = "git", "-c", "safe.directory=*", "ls-files", "-z", "-co", "--exclude-standard"
        names = subprocess.check_output(command, cwd=root, text=True).split("\0")
        return sorted({Path(name) for name in names if (root / name).is_file()})
    ignored = GitIgnoreSpec.from_lines([".git", *(root / ".gitignore").read_text().splitlines()])
    return sorted(_walk(root, root, ignored))


def _walk(folder, root, ignored):
    if (folder / "pyvenv.cfg").exists():  # a virtual environment, whatever its name
        return
    for path in folder.iterdir():
        relative = path.relative_to(root)
        if path.is_dir() and not ignored.match_file(f"{relative}/"):
            yield from _walk(path, root, ignored)
        elif path.is_file() and not ignored.match_file(relative):
            yield relative
