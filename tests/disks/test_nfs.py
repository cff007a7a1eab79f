"""On real NFS, `desk` has looked at a file, `lab` changes it, and zlb on `desk` must notice."""

import pytest

from tests.support.second_kernel import SecondKernel, needs_second_kernel

pytestmark = [pytest.mark.nightly, pytest.mark.slow, pytest.mark.timeout(1800), needs_second_kernel]

SIZES = """
import os, sys
from zlb.drivers.system.fresh_status import fresh_stat

def find_size(path):
    try:
        return eval(sys.argv[1])(path).st_size
    except FileNotFoundError:
        return "-"

paths = ["rewritten/a", "replaced/a", "moved/a", "removed/a", "made/a", "deep/b/c/a", "gone/b/a", "fifo"]
print(*map(find_size, paths))
"""


def test_fresh_status_shows_every_kind_of_change(tmp_path):
    (tmp_path / "sizes.py").write_text(SIZES)
    script = """
        serve_nfs desk lab
        on lab 'mkdir -p rewritten replaced moved removed made deep gone/b; mkfifo fifo
            for folder in re* moved gone/b; do echo > $folder/a; done'
        on desk 'python "$SHARED/sizes.py" os.stat'
        on lab 'mv replaced/{a,b}; mv moved/{a,b}; rm -r removed/a gone/b; mkdir -p deep/b/c
            for folder in rewritten replaced made deep/b/c; do echo 1 > $folder/a; done'
        on desk 'python "$SHARED/sizes.py" os.stat; python "$SHARED/sizes.py" fresh_stat'
    """
    before, cached, fresh = SecondKernel(tmp_path).run(script).splitlines()
    assert before == cached == "1 1 1 1 - - 1 0"
    assert fresh == "2 2 - - 2 2 - 0"


TOOLS = """
large() { echo $1; head -c 3000000 /dev/zero; }
export -f large
mkdir -m 777 $DISK/signals
echo 0 > /proc/sys/fs/leases-enable  # or the server might tell a client of changes
serve_nfs desk lab
on lab 'mkdir study'
cd $EXPORTED/me/study
desk() { on desk "cd study; $1"; }
lab() { on lab "cd study; $1"; }
"""
STORIES = {
    "project and sent file": (
        """
        lab 'large old > a; large old > ../b'
        date -s '+2 minutes' >&2  # the digests of recent files are not remembered
        run() { desk 'zlb run --project head -qn {} a ::: 1; cd; zlb run --send b head -n {} b ::: 1'; }
        run
        lab 'large new > a; large new > ../b'
        run
        """,
        "old old new new",
    ),
    "checkpoint": (
        """
        lab 'echo old > a; echo old > b'
        run() { desk 'zlb run --checkpoint ../c.db --send {} --return {}.out "cat {} > {}.out" ::: a b'; }
        run
        desk 'ls -l' >&2
        lab 'echo new > a; echo spoilt > b.out'
        run
        cat a.out b.out
        """,
        "new old",
    ),
    "delivery": (
        """
        lab 'large old > a; echo old > b'
        item='touch $DISK/signals/began; until [ -e $DISK/signals/edited ]; do sleep 1; done; rm a; chmod +x b; : {}'
        desk "zlb run --no-undo --project '$item' ::: 1" &
        until [ -e $DISK/signals/began ]; do kill -0 $!; sleep 1; done
        lab 'echo edited >> a; chmod 600 b'
        touch $DISK/signals/edited
        wait $! || echo "failed with $?"
        tail -c 7 a; stat -c %a b
        """,
        "failed with 6 edited 700",
    ),
    "undo": (
        """
        lab 'echo old > a; echo old > b'
        desk 'zlb run --project "echo job >> a; rm b; : {}" ::: 1; stat a b >&2 || true'
        lab 'echo edited >> a; echo new > b'
        desk '! zlb undo >&2'
        cat a b
        """,
        "old job edited new",
    ),
    "package": (
        """
        lab 'echo old > a'
        measure='from zlb.software.packages.contents import *; print(measure_files(dict(a="a"))[0].hex())'
        desk "python -c '$measure'" > /tmp/digests
        lab 'echo new > a'
        desk "python -c '$measure'" >> /tmp/digests
        uniq /tmp/digests | wc -l
        """,
        "2",
    ),
    "file copies": (
        """
        lab 'mkdir -p source export/served; echo old > source/a; echo old > export/served/a'
        desk 'zlb files serve export --writable' >&2 &
        until desk 'zlb files ls zlb://127.0.0.1/' >&2; do kill -0 $!; sleep 1; done
        copy() { desk 'zlb files put source zlb://127.0.0.1/; zlb files get zlb://127.0.0.1/served .' >&2; }
        copy
        lab 'echo newer > source/a; echo newer > export/served/a'
        copy
        cat export/source/a served/a
        """,
        "newer newer",
    ),
}


@pytest.mark.parametrize("story", STORIES)
def test_change_by_another_machine_is_noticed(story, tmp_path):
    script, expected = STORIES[story]
    assert SecondKernel(tmp_path).run(TOOLS + script).split() == expected.split()
