"""A process that runs shell lines in a `WorkDirectory` as a worker would. An overlay needs a process of its own."""

import os
import pickle
import subprocess
import sys
from hashlib import sha256
from pathlib import Path

from zlb.workspace.change_rows import Change
from zlb.workspace.directory import portable_copy, sent_entries
from zlb.workspace.directory.leftovers import remove_leftovers
from zlb.workspace.directory.running_call import running
from zlb.workspace.directory.work_directory import WorkDirectory
from zlb.workspace.manifest import FileEntry, ManifestRules, pack_manifest
from zlb.workspace.notices import notices

TIME = 10**18
UNPRIVILEGED = "unshare", "--map-user=1000", "--map-group=1000"


def pack_files(files, **rules):
    """Return sources. `files` has bytes for a file, a `Path` for its blob, text for a link and None for a directory."""
    entries = []
    blobs = []
    for name, content in files.items():
        if content is None or isinstance(content, str):
            entries.append(FileEntry(name, 0o750, TIME, link=content or ""))
            continue
        is_blob = isinstance(content, Path)
        data = content.read_bytes() if is_blob else content
        blobs.append(str(content) if is_blob else content)
        entries.append(FileEntry(name, 0o644, TIME, len(blobs), 0, len(data), version=sha256(data).digest()))
    return [pack_manifest(entries, (), ManifestRules(**rules)), *blobs]


class CopyWorker:
    """The test's side. Its other methods are those of `_Server`, and return an `OSError` instead of raising it."""

    def __init__(self, scratch, prefix=()):
        self._path = os.path.join(scratch, f"work-{os.urandom(4).hex()}")
        command = [*prefix, sys.executable, "-P", __file__, self._path]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=scratch)

    def __getattr__(self, name):
        def call(*arguments):
            pickle.dump((name, arguments), self._process.stdin)
            self._process.stdin.flush()
            return pickle.load(self._process.stdout)

        return call

    def end(self, was_busy=False):
        with self._process:
            self._process.kill()
        remove_leftovers(self._path, was_busy)


class _Server:
    def __init__(self, path):
        self._directory = WorkDirectory(path)
        self._held = []

    def set_budget(self, size):
        portable_copy.COPIED_BYTES_MAX = sent_entries.UNSHARED_REST_BYTES = size
        portable_copy.FilePlacer.can_clone = False

    def set_environment(self, kept, links):
        running.kept_paths = kept
        running.project_links = links

    def set_common(self, sources):
        self._directory.set_common(sources)
        return self._directory.project.why_portable

    def enter(self, own=()):
        self._directory.enter(own)

    def shell(self, line):
        return subprocess.getoutput(f"export LC_ALL=C; {line}")

    def write(self, name):
        """Append as Python code would, and leave the file open."""
        self._held.append(open(name, "ab", 0))  # noqa: SIM115
        self._held[-1].write(b"more")

    def unshare(self, name):
        running.copy.unshare(name, False)

    def finish(self):
        try:
            return sorted(f"{Change(file.row[5]).name} {file.row[0]}" for file in self._directory.collect())
        finally:
            self._directory.leave()

    def run(self, line, own=()):
        """Return the output and the changes."""
        self.enter(own)
        return self.shell(line), self.finish()

    def list_modes(self, line):
        self.enter()
        self.shell(f"umask 22; {line}")
        modes = [file.row[1] for file in self._directory.collect()]
        self._directory.leave()
        return modes

    def initialize(self, line):
        self.enter()
        self.shell(line)
        self._directory.keep_written()
        self._directory.leave()

    def explain(self, text):
        return running.copy.explain_failure(text)

    def read_notices(self):
        notices.note_failure()
        return "\n".join(text for _, text in notices.take())


if __name__ == "__main__":
    server = _Server(sys.argv[1])
    while True:
        method, given = pickle.load(sys.stdin.buffer)
        try:
            answer = getattr(server, method)(*given)
        except OSError as error:
            answer = error
        pickle.dump(answer, sys.stdout.buffer)
        sys.stdout.flush()
