"""Draws the operations of fsspec, each as a Python expression and as a line of coreutils.

In both, `{0}`, `{1}` and `{2}` stand for paths. The letters before them say what is drawn for each:
e: an existing name · p: a pattern · t: a target, which may exist · d: a directory. Capitals are local paths.
"""

import posixpath
import shlex
from typing import NamedTuple

NAMES = "r1", "r[1]", "r[12]", "r?", "r*", "r 1", "r%201", "r#1", "[r", "v"
WILDCARDS = "*", "?1", "r[1-3]", "*/", "*/r1"
OWN, OTHER, HOME = "own", "other", "home"
"""The directories of the file system's server, of a second server, and of the client."""
COPY_TREE = "find -L {0} -type d -exec realpath {{}} + | grep -qxFf <(realpath -m {1} {1}/..) && exit 1; cp -rL {0} {1}"
"""Through a link, `cp` would copy a directory into itself for ever."""
RSYNC = """test -d {0} && mkdir -p {1} && find -H {1} -type f -delete && to=$(realpath {1}) && cd {0} &&
find . -type d -exec mkdir -p "$to/{{}}" ';' -o -type f -exec cp -T {{}} "$to/{{}}" ';'"""

CHANGES = [
    ("e", "fs.rm({0}, recursive=True)", "rm -r {0}"),
    ("p", "fs.rm({0}, recursive=True)", "rm -r {0}"),
    ("p", "fs.delete({0})", "rm -d {0}"),
    ("et", "fs.rm([{0}, {1}], recursive=True)", "rm -rf {0} {1}"),
    ("e", "fs.rm_file({0})", "rm -d {0}"),
    ("e", "fs.rmdir({0})", "rmdir {0}"),
    ("d", "fs.get_mapper({0}).clear() or fs.rmdir({0})", "rm -r {0}"),
    ("t", "fs.mkdir({0}, create_parents=False)", "mkdir {0}"),
    ("t", "fs.makedir({0})", "! test -e {0} && mkdir -p {0}"),
    ("t", "fs.makedirs({0}, exist_ok=True) or fs.mkdirs({0}, exist_ok=True)", "mkdir -p {0}"),
    ("et", "fs.mv({0}, {1}, recursive=True)", "mv {0} {1}"),
    ("ed", "fs.rename({0}, {1})", "mv {0} {1}"),
    ("ed", "fs.move({0}, {1} + '/')", "mv {0} {1}/"),
    ("pd", "fs.mv({0}, {1}, recursive=True)", "mv {0} {1}"),
    ("eed", "fs.mv([{0}, {1}], {2}, recursive=True)", "mv {0} {1} {2}"),
    ("et", "fs.mv([{0}], [{1}])", "mv -T {0} {1}"),
    ("et", "fs.cp({0}, {1})", "cp {0} {1}"),
    ("et", "fs.copy({0}, {1}, recursive=True)", COPY_TREE),
    ("pd", "fs.cp({0}, {1} + '/')", "cp {0} {1}/"),
    ("eed", "fs.cp([{0}, {1}], {2})", "cp {0} {1} {2}"),
    ("et", "fs.cp_file({0}, {1})", "cp -T {0} {1}"),
    ("eT", "fs.download({0}, {1})", "cp {0} {1}"),
    ("eT", "fs.get({0}, {1}, recursive=True)", COPY_TREE),
    ("pD", "fs.get({0}, {1} + '/')", "cp {0} {1}/"),
    ("eT", "fs.get_file({0}, {1})", "cp -T {0} {1}"),
    ("Et", "fs.upload({0}, {1})", "cp {0} {1}"),
    ("Et", "fs.put({0}, {1}, recursive=True)", COPY_TREE),
    ("Dd", "within({0}, lambda: fs.put('.', {1} + '/', recursive=True))", COPY_TREE.replace("-rL", "-rLT")),
    ("t", "fs.write_text({0}, 'n', encoding='utf-16')", "printf n | iconv -t utf-16 >{0}"),
    ("Pd", "fs.put({0}, {1} + '/')", "cp {0} {1}/"),
    ("Et", "fs.put_file({0}, {1})", "cp -T {0} {1}"),
    ("t", "fs.pipe({{{0}: b'new'}})", "printf new >{0}"),
    ("t", "fs.pipe_file({0}, b'') or fs.write_bytes({0}, b'new')", "printf new >{0}"),
    ("t", "fs.write_text({0}, 'new')", "printf new >{0}"),
    ("t", "write(fs.open({0}, 'ab'))", "printf new >>{0}"),
    ("t", "write(fs.open({0}, 'xb'))", "set -C; printf new >{0}"),
    ("t", "fs.touch({0})", ": >{0}"),
    ("t", "fs.touch({0}, truncate=False)", ": >>{0}"),
    ("d", "fs.rm({0} + '/../*/' + literal('r[1]'), recursive=True)", "rm -r {0}/../*/'r[1]'"),
    ("t", "roll_back(fs, {0}) or fs.info({0})", "test -e {0}"),
    ("Dd", "rsync({0}, {1}, delete_missing=True, update_cond='always', on_error='raise')", RSYNC),
]
QUESTIONS = [
    ("e", "fs.cat({0})", "cat {0}"),
    ("p", "b''.join(fs.cat({0}).values())", "cat {0}"),
    ("e", "fs.cat_file({0}) + fs.read_bytes({0}) + fs.read_text({0}).encode()", "cat {0} {0} {0}"),
    ("e", "fs.head({0}, 5) + fs.tail({0}, 5)", "head -c5 {0} && tail -c5 {0}"),
    ("e", "fs.read_block({0}, 0, 9) + fs.cat_ranges([{0}], 0, 9, on_error='raise')[0]", "head -qc9 {0} {0}"),
    ("ee", "read(open_files([{0}, {1}], expand=False))", "cat {0} {1}"),
    ("t", "fs.exists({0}) or fs.lexists({0})", "[ -e {0} -o -L {0} ] && printf True || printf False"),
    ("t", "fs.isdir({0})", "[ -d {0} ] && printf True || printf False"),
    ("t", "fs.isfile({0})", "[ -f {0} ] && printf True || printf False"),
    ("e", "fs.info({0})['ino'] == fs.stat({0})['ino']", "[ -e {0} -o -L {0} ] && printf True"),
    ("e", "fs.size({0}) + fs.sizes([{0}])[0]", "printf $((2 * $(cat {0} | wc -c)))"),
    (
        "t",
        "all([fs.created({0}), fs.modified({0}), fs.checksum({0}), fs.ukey({0})])",
        "[ -e {0} ] && printf True",
    ),
    ("d", "fs.du({0}) + fs.disk_usage({0})", "printf $((2 * ($(find {0} ! -type d -printf %s+) 0)))"),
    ("d", "names(fs.ls({0}, detail=False) + fs.listdir({0}, detail=False))", "(ls {0}; ls {0}) | sort"),
    ("d", "names(fs.find({0}))", r"find -L {0} ! -type d -printf '%f\n' | sort"),
    (
        "d",
        "names(sum((files for *_, files in fs.walk({0})), []))",
        r"find -L {0} ! -type d -printf '%f\n' | sort",
    ),
    ("p", "names(fs.glob({0}))", "basename -a {0} | sort"),
    ("e", "names(fs.expand_path({0}))", "basename {0}"),
]


class Place(NamedTuple):
    """A path that begins with one of the three directories, and perhaps a pattern below it."""

    path: str
    wildcard: str = ""
    is_url: bool = False

    def spell(self, top, urls=None):
        """Return it for Python: on the servers at `urls`, or without them below `top`."""
        whole = f"{self.path}/{self.wildcard}" if self.wildcard else self.path
        first, _, rest = whole.partition("/")
        if urls is None or first == HOME:
            return f"{top}/{whole}"
        return f"{urls[first]}/{rest}" if self.is_url else f"/{rest}"

    def quote(self):
        return shlex.quote(self.path) + (self.wildcard and f"/{self.wildcard}")


class Operation(NamedTuple):
    expression: str
    line: str
    places: list[Place]
    is_question: bool


def draw_operation(rng, top, tree):
    is_question = rng.random() < 0.25
    kinds, expression, line = rng.choice(QUESTIONS if is_question else CHANGES)
    places = [_draw_place(rng, kind, top, tree, needs_url="fs." not in expression) for kind in kinds]
    if "rm([" in expression and places[1].path not in tree and places[1].path.endswith(("*", "?", "2]")):
        directory, name = posixpath.split(places[1].path)  # a name that does not exist is a pattern
        places[1] = Place(directory, name, places[1].is_url)
    return Operation(expression, line, places, is_question)


def _draw_place(rng, kind, top, tree, needs_url):
    side = OTHER if rng.random() < (0.4 if needs_url else 0.06) else OWN
    side = HOME if kind.isupper() else side
    entries = [path for path in tree if path.startswith(f"{side}/")]
    directory = rng.choice([path for path in entries if (top / path).is_dir()])
    path = rng.choice(entries)
    inside = f"{directory}/{rng.choice(NAMES)}"  # perhaps through a link
    if rng.random() < 0.1:
        inside = f"{directory}/../{rng.choice(NAMES)}"
    if kind in "dDpP":
        path = directory
    elif (top / inside).exists() or (kind in "tT" and rng.random() < 0.6):
        path = inside
    wildcard = rng.choice(WILDCARDS) if kind in "pP" else ""
    return Place(path, wildcard, needs_url or side == OTHER or rng.random() < 0.3)
