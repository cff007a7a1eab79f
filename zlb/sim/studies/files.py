"""Studies caches of file clients and servers: how much faster are they, and how old are the contents?

20 clients open 100 files, some much more often than others, and a tenth of the time to write. In the middle the server
loses power; times are those before that.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import product
from statistics import mean
from typing import Annotated, Any

from zlb.core.limits import MS, SECOND
from zlb.sim.engine.file_disk import Writes
from zlb.sim.scenarios.file_caches import Caching, FileCaches
from zlb.sim.studies.plots import plot_bars, split_axes
from zlb.sim.studies.rows import Column, Say, Study

DURATION_S = 300


@dataclass(frozen=True, slots=True)
class FileCacheRow:
    """Shares are in % of all reads. A read is `stale` if a newer write was acknowledged before it began."""

    client: Annotated[str, Column("client")]
    server: Annotated[str, Column("server")]
    writes: Annotated[str, Column("writes")]
    hits: Annotated[float, Column("hits", "{:.0f} %")]
    read_ms: Annotated[float, Column("read", "{:.2f} ms")]
    write_ms: Annotated[float, Column("write", "{:.0f} ms")]
    """The time for ten writes of a file and closing it."""
    stale: Annotated[float, Column("stale", "{:.2f} %")]
    oldest_s: Annotated[float, Column("oldest", "{:.1f} s")]
    stale_at_open: Annotated[float, Column("at open", "{:.2f} %")]
    """The share of reads whose content was already stale when the file was opened: 0 with close-to-open consistency."""
    lost: Annotated[int, Column("lost")]
    """The number of acknowledged writes that were lost when the power failed."""
    saved: Annotated[float, Column("requests saved", "{:z.0f} %", after="hits")]
    """The share of requests that the client's cache saves. It is below `hits` if copies are revalidated."""


def measure(
    caching: Caching, has_server_cache: bool, writes: Writes, duration_s: int = DURATION_S
) -> FileCacheRow:
    """Simulate one combination of caches."""
    scenario = FileCaches(caching, FileCaches.files if has_server_cache else 0, writes)
    scenario.run(duration_s * SECOND // 2)
    read_ms, write_ms = mean(scenario.read_ns) / MS, mean(scenario.write_ns) / MS
    scenario.fail_power()
    scenario.run(duration_s * SECOND // 2)
    ages = scenario.history.find_ages()
    return FileCacheRow(
        client=str(caching),
        server="on" if has_server_cache else "off",
        writes=str(writes),
        hits=100 * scenario.hits / len(ages),
        read_ms=read_ms,
        write_ms=write_ms,
        stale=100 * mean(age > 0 for age, _ in ages),
        oldest_s=max(ages)[0] / SECOND,
        stale_at_open=100 * mean(age > 0 for _, age in ages),
        lost=scenario.history.lost,
        saved=100 * (1 - scenario.read_requests / len(ages)),
    )


def run(say: Say, duration_s: int = DURATION_S) -> list[FileCacheRow]:
    """Measure each combination."""
    rows = []
    for caching, has_server_cache, writes in product(Caching, (False, True), Writes):
        rows.append(measure(caching, has_server_cache, writes, duration_s))
        say(f"client {caching}, server {rows[-1].server}, writes {writes}: {rows[-1].read_ms:.2f} ms a read")
    return rows


def draw(rows: Sequence[FileCacheRow], axes: Any) -> None:
    """Plot read latency, saved requests and stale reads for each pair of caches, with write-through."""
    shown = [row for row in rows if row.writes == Writes.THROUGH]
    names = [f"client cache: {row.client}" for row in shown if row.server == "on"]
    panels = ("read_ms", "read latency, ms"), ("saved", "requests saved, %"), ("stale", "stale reads, %")
    for number, (panel, (field, label)) in enumerate(zip(split_axes(axes, 1, 1, 1), panels, strict=True)):
        series = {
            f"server cache {server}": [getattr(row, field) for row in shown if row.server == server]
            for server in ("off", "on")
        }
        plot_bars(panel, names, series, label)
        if number:
            panel.set_yticks([])
            panel.get_legend().remove()


STUDY = Study(FileCacheRow, run, draw, "zlb's server with modelled caches")
