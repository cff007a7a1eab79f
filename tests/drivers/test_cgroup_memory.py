"""A container's memory limit counts like the machine's."""

import sys

import pytest

from zlb.drivers.system.memory import is_memory_short, memory_here

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="Windows has no cgroups")


@pytest.mark.parametrize(
    ("cgroup", "files", "limit", "is_short"),
    [
        ("0::/", {"memory.max": "max", "memory.stat": "anon 9500"}, None, False),
        ("0::/", {"memory.max": "1000", "memory.stat": "anon 100\nfile 900"}, 1000, False),
        (
            "0::/a/b",
            {"a/memory.max": "1000", "a/memory.stat": "anon 950", "a/b/memory.max": "5000"},
            1000,
            True,
        ),
        (
            "4:memory:/x",
            {"memory/memory.limit_in_bytes": "1000", "memory/memory.stat": "total_rss 950"},
            1000,
            True,
        ),
        ("0::/a", {"memory.max": "5000", "memory.stat": "anon 4900", "a/memory.max": "1000"}, 1000, True),
        ("4:memory:/", {"memory/memory.limit_in_bytes": str(1 << 63)}, None, False),
    ],
)
def test_limit(cgroup, files, limit, is_short, tmp_path):
    machine = memory_here(str(tmp_path / "without cgroups"))
    contents = {f"sys/fs/cgroup/{name}": f"{text}\n" for name, text in files.items()}
    for name, text in (contents | {"proc/self/cgroup": cgroup}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert memory_here(str(tmp_path)) == (limit or machine)
    assert is_memory_short(str(tmp_path)) == (is_short or is_memory_short(str(tmp_path / "without cgroups")))
