"""Ties the study pages to the committed CSV files.

Each function takes a study's rows, asserts its conclusions, and yields the table rows and sentences that its section
must contain. A table row that no function yields fails too. `tests/sim/test_studies.py` reruns the studies in small.
"""

import csv
import math
from contextlib import suppress
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest

from zlb.cli.commands.sim import STUDIES

INTERNALS = Path(__file__).parents[2] / "docs/internals"


class Rows(list):
    def where(self, **wanted):
        return Rows(row for row in self if wanted.items() <= vars(row).items())

    def one(self, **wanted):
        (row,) = self.where(**wanted)
        return row

    def column(self, field):
        return [getattr(row, field) for row in self]


def parse_cell(text):
    with suppress(ValueError):
        return float(text)
    return text or None


def line(*cells):
    return f"| {' | '.join(map(str, cells))} |"


def loss(rows):
    for devices, height in ((5, 6), (100, 2)):
        zlb = rows.one(scheme="zlb", devices=devices)
        flat, tree = (rows.one(devices=devices, levels=levels).reference for levels in (1, height))
        yield line(
            devices,
            f"{zlb.loss:.3f} %",
            f"{zlb.worst:.3f} %",
            f"{flat:.0f} %",
            f"{tree:.0f} % (height {height})",
        )
        assert zlb.worst <= zlb.reference < flat < tree
    yield "A slot loses at most one report interval and one slice"


def chunks(rows):
    rules = {
        "Factoring (zlb)": "zlb",
        "Plain factoring, prefetched": "factoring x = 3 + prefetch",
        "Sized in round trips (one), prefetched": "m = 1 + prefetch",
        "The same without prefetch": "m = 1",
    }
    for label, rule in rules.items():
        steady, slowed = (rows.one(rule=rule, ideal_s=60, volatile=flag) for flag in ("False", "True"))
        yield line(label, f"{steady.overhead:.1f} %", f"{slowed.overhead:.1f} %", f"{steady.chunks:.0f}")
    zlb, plain, short, bare = (rows.one(rule=rule, ideal_s=60, volatile="False") for rule in rules.values())
    assert max(zlb.overhead, plain.overhead, short.overhead) < 3 < 90 < bare.overhead
    assert short.overhead < zlb.overhead and short.chunks > 10 * zlb.chunks
    yield "Prefetching, not sizing, hides the round trip."
    yield "Factoring is slightly slower than small subjobs, but needs under a tenth as many."
    labels = "m = 1 to 4", "one share each", "fixed tau*", "GSS", "factoring x"
    assert all(rule == "zlb" or rule.startswith(("m = ", *labels)) for rule in rows.column("rule"))
    yield from (line(label) for label in labels)


def churn(rows):
    labels = "None", "As at SETI@home", "60 times faster", "The same with slowdowns"
    for label, row in zip(labels, rows, strict=True):
        yield line(label, f"{row.departures:,.0f}", f"{row.efficiency:.2f} %")
    assert rows[0].efficiency - min(rows.column("efficiency")) < 1.5
    yield "Even extreme churn costs little more than 1 %."


def group_cheats(rows):
    return {
        "Skips 10 % or more": Rows(row for row in rows if (row.formula or 0) >= 0.1),
        "Skips 2 %": rows.where(lie="skips a tenth of a fifth"),
        "Only withholds hits": rows.where(lie="withholds hits"),
    }


def cheats_behind_a_hub(rows):
    groups = {"Invents hits": rows.where(lie="invents hits")} | group_cheats(rows)
    for label, group in groups.items():
        methods = [group.where(method=method) for method in ("none", "shares", "spot", "quorum")]
        unchecked, *checked = (f"{sum(some.column('accused')):.0f}" for some in methods)
        yield line(label, f"{unchecked} of {sum(methods[0].column('cheats')):.0f}", *checked)
    assert not any(rows.column("honest_accused"))
    yield "no honest peer is accused either"


def cheats(all_rows):
    yield from cheats_behind_a_hub(all_rows.where(behind_hub="True"))
    rows = all_rows.where(behind_hub="False")
    for label, group in group_cheats(rows).items():
        methods = group.where(method="shares"), group.where(method="spot")
        yield line(
            label,
            *(f"{sum(some.column('accused')):.0f} of {sum(some.column('cheats')):.0f}" for some in methods),
        )
    assert not any(rows.column("honest_accused"))
    assert all(0.8 * row.soonest <= row.leases <= 1.2 * row.longest for row in rows if row.soonest)
    yield "No honest peer is accused, and detection follows the [formula]"


def balancer(rows):
    large, small = rows.where(peers=100), rows.where(peers=16)
    for burst in large.where(load=None):
        responses = [f"{large.one(policy=burst.policy, load=load).response:.2f}" for load in (0.5, 0.8, 0.95)]
        yield line(
            f"`{burst.policy}`",
            *responses,
            "never" if math.isinf(burst.balanced) else f"{burst.balanced:g} s",
        )
    yield (
        line("one central queue", *(f"{row.ideal:.2f}" for row in large.where(policy="random") if row.load))
        + " |"
    )
    for load in (0.5, 0.8, 0.95):
        found = {row.policy: row.response for row in large.where(load=load)}
        assert found["two-choices+stealing"] < found["least-loaded"] < found["two-choices"]
    spread = [row.policy for row in large.where(load=None) if math.isfinite(row.balanced)]
    assert spread == ["two-choices+stealing"]
    yield "Only stealing spreads the burst"
    yield "Among five neighbours, `least-loaded` beats `two-choices`."
    messages = [row.messages for row in large.where(policy="two-choices+stealing") if row.load]
    yield f"Stealing beats routing alone, for {min(messages):.0f} to {max(messages):.0f} messages"
    assert min(small, key=lambda row: row.response).policy == "central"
    ours, theirs = (small.one(policy=policy) for policy in ("neighbour", "receiver-initiated"))
    yield f"It leaves {100 - 100 * ours.variance / theirs.variance:.0f} % less variance of load"
    yield f"for {ours.messages / theirs.messages:.1f} times the messages"
    classic = [row for row in small if row.policy == "neighbour" or not large.where(policy=row.policy)]
    yield ", ".join(
        f"`{row.policy}` {row.response:.2f}" for row in sorted(classic, key=lambda row: row.response)
    )


def queueing(rows):
    for age in (0.5, 2, 5, 20):
        yield line(age, *(f"{row.response:.3g} ({row.reference:.3g})" for row in rows.where(age=age)))
    assert (
        rows.one(policy="least loaded", age=2).response < 10 < rows.one(policy="least loaded", age=5).response
    )
    assert max(rows.where(policy="two choices").column("response")) < 10
    yield "Least-loaded routing herds, and is worse than random at an interval of 5. Two choices never are."


def thresholds(rows):
    two = rows.where(network="two machines")
    for row in (two.one(gap=gap) for gap in (0, 0.1, 0.4, 1)):
        yield line(f"{row.gap:g}", f"{row.left:.3f}", f"{row.moves:.3f}")
    yield f"A gap of 0.1 saves {100 - 100 * two[1].moves / two[0].moves:.0f} % of the moves"
    yield f"for {100 * two[1].left / two[0].left - 100:.0f} % more imbalance"
    for row in sorted(rows.where(machines=32, gap=0), key=lambda row: row.cut):
        yield line(row.network, f"{row.diameter:.0f}", f"{row.cut:.0f}", f"{100 * row.left:.0f} %")
    networks = [row for row in rows.where(gap=0) if row.network not in ("one exchange", "two machines")]
    for few, many in pairwise(sorted(networks, key=lambda row: row.cut / row.machines)):
        assert many.left < few.left + 0.01
    yield "The links between the halves decide, per machine, and not the diameter."


def trust(all_rows):
    rows = all_rows.where(topology="complete")
    for policy in dict.fromkeys(rows.column("policy")):
        shown = [rows.one(policy=policy, load=load) for load in (0.3, 0.7)]
        shown.append(all_rows.one(policy=policy, load=0.7, topology="hubs"))
        yield line(f"`{policy}`", *(f"{row.wrong:.3f}" for row in shown))
    for load in (0.3, 0.5, 0.7):
        random, *trusting, default = (rows.where(load=load)[index].wrong for index in (0, 1, 3, 2))
        assert default > random
        assert max(trusting) < 1.15 * 16 * 4 / (20 * load * 300), "16 honest peers, 4 forgers, 300 task times"
    yield "A peer that fails fast looks idle and attracts work. With `+trust` it fools each submitting peer about once."


def experts(rows):
    shown = ("first choice", 0), ("random", 0), ("round-robin", 0), ("two-choices", 15)
    shown += (*(("least-loaded", reports) for reports in (0, 3, 15)), ("sender-initiated", 15))
    for policy, reports in shown:
        tight, loose = (rows.one(policy=policy, reports=reports, factor=factor) for factor in (1, 1.25))
        name = "the gate alone" if policy == "first choice" else f"`{policy}`"
        yield line(
            name, reports, *(f"{100 * share:.0f} %" for share in (tight.dropped, loose.dropped, tight.first))
        )
    ranked = Rows(sorted(rows.where(factor=1), key=lambda row: row.dropped))
    assert [(row.policy, row.reports) for row in ranked[:3]] == [
        ("least-loaded", count) for count in (15, 0, 3)
    ]
    yield "`least-loaded` drops the fewest, though a few stale reports are worse than none."
    assert {row.policy for row in rows if row.first > 0.3} == {"first choice", "sender-initiated"}
    yield "`sender-initiated` best preserves the gate's ranking."


def failures(rows):
    for row in rows:
        wrong = ("–" if count is None else f"{count:.1f}" for count in (row.accused, row.accusers))
        yield line(row.detector, f"{row.noticed:.2f} s", f"{row.reference:.2f} s", *wrong)
    zlb, plain, _ = rows
    assert zlb.accused == 0 < plain.accused and zlb.accusers > 0.6 * plain.accusers
    yield "This stops its own false accusations, but most of its neighbours still declare it dead."


def gossip(rows):
    for peers in (100, 10_000):
        flood, push = (
            rows.where(peers=peers, how=how) for how in ("to all neighbours", "to three random peers")
        )
        times = flood.column("seconds"), push.column("seconds"), push.column("serf")
        yield line(f"{peers:,}", *(f"{calm:.2f} / {lossy:.2f}" for calm, lossy in times))
    yield f"Flooding takes {flood[0].seconds / 0.03:.0f} hops instead of {push[0].seconds / 0.2:.0f} rounds"
    yield f"for {flood[0].messages:.0f} messages per peer instead of {push[0].messages:.0f}"


def membership(rows):
    for row in rows.where(peers=100):
        fixed = "split" if row.fixed_diameter is None else f"{row.fixed_diameter:.0f}"
        yield line(row.event, f"{row.after:.1f} s", f"{row.diameter:.0f}", fixed)
    slowest = max(rows, key=lambda row: row.after)
    assert slowest.event == "three quarters die" and slowest.fixed_diameter is None
    yield "Recovery from deaths is slowest"


def tree(rows):
    for polling in ("random", "locked", "long"):
        yield line(
            f"`{polling}`", *(f"{rows.one(polling=polling, depth=depth).mean_s:.2f} s" for depth in (1, 3, 6))
        )
    for depth in range(1, 7):
        assert min(rows.where(depth=depth), key=lambda row: row.mean_s).polling == "long"
    yield "Long polling is fastest"


def replicas(rows):
    for row in rows[::2]:
        seconds = (f"{value:.2f} s" for value in (row.heartbeat_s, row.noticed_s, row.served_s))
        yield line(*seconds, f"{row.late:.1f}", f"{row.false_alarms:.0f} %")
    for row in rows:
        assert row.served_s == pytest.approx(row.noticed_s, abs=0.002) and row.lost == 0
        assert row.noticed_s == pytest.approx(2.5 * row.heartbeat_s, rel=0.05)
    yield "Failover takes only the detection time, 2.5 H, and loses no values"


def files(rows):
    through = rows.where(writes="through")
    for row in (through.one(client="none", server="off"), *through.where(server="on")):
        name = row.client if row.client == "none" else f"`{row.client}`"
        stale = f"{row.stale:.1f} %", f"{row.oldest_s:.1f} s"
        yield line(name, row.server, f"{row.saved:z.0f} %", f"{row.read_ms:.2f} ms", *stale)
    assert all((row.stale > 0) == (row.client in ("ttl", "open")) for row in rows)
    yield "Client caches return stale data unless they use leases"
    slow, back, commit = rows.where(client="none", server="on")
    yield f"is {slow.write_ms / back.write_ms:.0f} times faster than write-through, but lost {back.lost:.0f}"
    assert commit.lost == 0
    yield f"takes {commit.write_ms / back.write_ms:.1f} times as long as write-back and loses nothing"


def gateways(rows):
    equal = rows.where(case="equal servers")
    for count in (1, 4, 16):
        for policy in ("cooperative", "least-loaded"):
            means = [f"{row.mean:.2f}" for row in equal.where(gateways=count, policy=policy)]
            yield line(count, f"`{policy}`", *means)
    for row in equal.where(policy="cooperative"):
        baseline, silent = (
            equal.one(policy="least-loaded", gateways=row.gateways, period=period)
            for period in (row.period, None)
        )
        assert row.mean < (0.9 if row.period else 1.01) * baseline.mean and row.mean < 1.01 * silent.mean
    yield "The default matches `least-loaded` without gossip, and beats it with gossip. Stale reports do it no harm."
    for row in rows.where(case="a slow server"):
        yield line(
            f"`{row.policy}`", f"{row.within:.2f} %", "–" if row.reference is None else f"{row.reference:g} %"
        )
    agents, learned, counted = rows.where(case="heavy requests").column("mean")
    yield f"mean latency is {counted:.2f} with `least-loaded` and {learned:.2f} with the default"
    assert agents == pytest.approx(learned, abs=0.01)
    yield "CPU reports from agents add nothing here."


def read_rows(name):
    with (INTERNALS / f"studies/{name}.csv").open() as file:
        return Rows(
            SimpleNamespace(**{key: parse_cell(text) for key, text in row.items()})
            for row in csv.DictReader(file)
        )


def read_section(name):
    pages = "".join(path.read_text(encoding="utf-8") for path in sorted(INTERNALS.glob("studies/*.md")))
    return pages.split(f"\n## {name.capitalize()}\n")[1].split("\n#")[0]


@pytest.mark.parametrize("name", STUDIES)
def test_a_page_states_what_its_study_computed(name):
    section, claims = read_section(name), list(globals()[name](read_rows(name)))
    assert [claim for claim in claims if claim not in " ".join(section.split())] == []
    body = [row for row, below in pairwise([*section.splitlines(), ""]) if "|---" not in row + below]
    assert [row for row in body if row.startswith("|") and not row.startswith(tuple(claims))] == []


@pytest.mark.parametrize("name", STUDIES)
def test_a_study_is_listed_and_says_what_it_runs(name):
    basis = import_module(f"zlb.sim.studies.{name}").STUDY.basis
    assert f"runs {basis}" in " ".join(read_section(name).split())
    assert f"[`zlb sim study {name}`]" in (INTERNALS / "simulator.md").read_text(encoding="utf-8")
