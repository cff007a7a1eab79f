"""Ties the study pages to the committed CSV files.

Each function takes a study's rows, asserts its conclusions, and yields the table rows and sentences that its section
must contain. A table row that no function yields fails too. `tests/sim/test_studies.py` reruns the studies in small.
"""

import math
import re
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.support import study_rows
from zlb.cli.commands.sim import STUDIES
from zlb.core.limits import TASK_HOPS_MAX
from zlb.sim.engine.faults import stream
from zlb.sim.scenarios.topologies import build_graph

INTERNALS = Path(__file__).parents[2] / "docs/internals"


class Rows(list):
    def where(self, **wanted):
        return Rows(row for row in self if wanted.items() <= vars(row).items())

    def one(self, **wanted):
        (row,) = self.where(**wanted)
        return row

    def column(self, field):
        return [getattr(row, field) for row in self]


def line(*cells):
    return f"| {' | '.join(map(str, cells))} |"


def convergence(row):
    return "never" if math.isinf(row.balanced) else f"{row.balanced:g} s"


def speedup(rows):
    factors = [row.million_per_s / rows.one(peers=1).million_per_s for row in rows]
    for row, factor in zip(rows, factors, strict=True):
        assert row.status == "complete" and row.efficiency > 85
        speed = f"{row.million_per_s:,.1f} M/s", f"{factor:.1f}", f"{row.efficiency:.1f} %"
        yield line(f"{row.peers:,}", row.hubs, *speed, f"{row.hub_cores:.2f} cores")
    yield f"{rows[-1].peers:,} peers search {factors[-1]:.0f} times as fast as one"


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
        assert zlb.worst <= zlb.reference < 0.1 < flat < tree
    yield "zlb repeats less than 0.1 % of the job"
    yield "a slot loses at most one report interval and one slice"


def chunks(rows):
    rules = {
        "Factoring (zlb)": "zlb",
        "Plain factoring, prefetched": "factoring x = 3 + prefetch",
        "Sized in round trips (one), prefetched": "m = 1 + prefetch",
        "The same without prefetch": "m = 1",
    }
    for label, rule in rules.items():
        steady, slowed = (rows.one(rule=rule, ideal_s=60, volatile=flag) for flag in (False, True))
        yield line(label, f"{steady.overhead:.1f} %", f"{slowed.overhead:.1f} %", f"{steady.chunks:.0f}")
    zlb, plain, short, bare = (rows.one(rule=rule, ideal_s=60, volatile=False) for rule in rules.values())
    assert max(zlb.overhead, plain.overhead, short.overhead) < 3 < 90 < bare.overhead
    assert short.overhead < zlb.overhead and short.chunks > 10 * zlb.chunks
    yield f"zlb takes {zlb.overhead:.1f} % longer than the ideal time"
    yield "Prefetching hides the round trip even when subjobs are small"
    yield "Factoring is slightly slower than small subjobs, but needs under a tenth as many."
    labels = "m = 1 to 4", "one share each", "fixed tau*", "GSS", "factoring x"
    assert all(rule == "zlb" or rule.startswith(("m = ", *labels)) for rule in rows.column("rule"))
    yield from (line(label) for label in labels)


def churn(rows):
    assert rows[0].efficiency - min(rows.column("efficiency")) < 1.5
    yield f"uses more than {math.floor(min(rows.column('efficiency')))} % of the available capacity"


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
    yield "again no honest peer is accused"


def cheats(all_rows):
    yield from cheats_behind_a_hub(all_rows.where(behind_hub=True))
    rows = all_rows.where(behind_hub=False)
    for label, group in group_cheats(rows).items():
        methods = group.where(method="shares"), group.where(method="spot")
        yield line(
            label,
            *(f"{sum(some.column('accused')):.0f} of {sum(some.column('cheats')):.0f}" for some in methods),
        )
    assert not any(rows.column("honest_accused"))
    assert all(0.8 * row.soonest <= row.leases <= 1.2 * row.longest for row in rows if row.soonest)
    assert all(row.accused == row.cheats for row in group_cheats(rows)["Skips 10 % or more"])
    yield "catch every peer that skips 10 % of its work or more, and no honest peer is accused"
    yield "detection follows the [formula]"


def balancer(rows):
    large, small = rows.where(peers=100), rows.where(peers=16)
    stealing, random = (large.one(policy=policy, load=0.8) for policy in ("two-choices+stealing", "random"))
    yield f"`two-choices+stealing` completes a task in {stealing.response:.2f} s"
    yield f"takes {random.response:.2f} s, and an ideal central queue takes {random.ideal:.2f} s"
    for burst in large.where(load=None):
        responses = [f"{large.one(policy=burst.policy, load=load).response:.2f}" for load in (0.5, 0.8, 0.95)]
        yield line(
            f"`{burst.policy}`",
            *responses,
            convergence(burst),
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
    yield f"Stealing beats routing alone, and needs {min(messages):.0f} to {max(messages):.0f} messages"
    assert min(small, key=lambda row: row.response).policy == "central"
    ours, theirs = (small.one(policy=policy) for policy in ("neighbour", "receiver-initiated"))
    yield f"It leaves {100 - 100 * ours.variance / theirs.variance:.0f} % less variance of load"
    yield f"sends {ours.messages / theirs.messages:.1f} times as many messages"
    classic = [row for row in small if row.policy == "neighbour" or not large.where(policy=row.policy)]
    yield ", ".join(
        f"`{row.policy}` {row.response:.2f}" for row in sorted(classic, key=lambda row: row.response)
    )


def burst(rows):
    busy = {row.policy: sum(float(load) > 1 for load in row.loads.split()) for row in rows.where(at_s=4)}
    assert busy == {"random": 6, "two-choices": 6, "two-choices+stealing": 0}
    yield "clears the backlog within 4 s. With routing alone, the backlog stays on 6 peers"


def scaling(rows):
    stealing = rows.where(policy="two-choices+stealing")
    messages = stealing.column("messages")
    yield f"stays between {min(messages):.0f} and {max(messages):.0f} a second"
    few, many, too_many = (convergence(stealing.one(peers=peers)) for peers in (10, 200, 400))
    yield f"grows from {few} with 10 peers to {many} with 200"
    assert too_many == "never"
    graph, reached = build_graph("regular", 400, stream(1, "topology")), {0}
    for _ in range(TASK_HOPS_MAX):
        reached |= {neighbour for peer in reached for neighbour in graph[peer]}
    yield f"A task moves at most {TASK_HOPS_MAX} times, and only {len(reached)} of the 400 peers"


def queueing(rows):
    for age in (0.5, 2, 5, 20):
        yield line(age, *(f"{row.response:.3g} ({row.reference:.3g})" for row in rows.where(age=age)))
    assert (
        rows.one(policy="least loaded", age=2).response < 10 < rows.one(policy="least loaded", age=5).response
    )
    assert max(rows.where(policy="two choices").column("response")) < 10
    yield "This happens at a report interval of 5 service times."
    yield "two random peers beats random routing at every interval tested"


def thresholds(rows):
    paths = Rows(row for row in rows if row.network in ("pair", "path"))
    for gap in (0, 0.2):
        assert paths.where(gap=gap).column("diameter") == [1, 3, 7, 15, 31]
    short, *_, long = paths.where(gap=0).column("left")
    yield f"leaves {100 * short:.0f} % of an imbalance at diameter 1, and {100 * long:.0f} % at diameter 31"
    two = rows.where(network="two machines")
    assert two.one(gap=1).moves == 0
    yield "With a gap of 1, no task ever moves."
    yield f"A gap of 0.1 saves {100 - 100 * two[1].moves / two[0].moves:.0f} % of the moves"
    yield f"leaves {100 * two[1].left / two[0].left - 100:.0f} % more imbalance"
    for row in sorted(rows.where(machines=32, gap=0), key=lambda row: row.cut):
        yield line(row.network, f"{row.diameter:.0f}", f"{row.cut:.0f}", f"{100 * row.left:.0f} %")
    networks = [row for row in rows.where(gap=0) if row.network not in ("one exchange", "two machines")]
    for few, many in pairwise(sorted(networks, key=lambda row: row.cut / row.machines)):
        assert many.left < few.left + 0.01
    yield "the better predictor is the number of links between the halves, per machine"


def trust(all_rows):
    rows = all_rows.where(topology="complete")
    behind_hubs = all_rows.where(topology="hubs", load=0.7)
    for policy in ("random", "two-choices+stealing"):
        assert behind_hubs.one(policy=policy).wrong > 5 * behind_hubs.one(policy=f"{policy}+trust").wrong
    yield "also behind hubs"
    for load in (0.3, 0.5, 0.7):
        random, *trusting, default = (rows.where(load=load)[index].wrong for index in (0, 1, 3, 2))
        assert default > random > 5 * max(trusting)
        assert max(trusting) < 1.15 * 16 * 4 / (20 * load * 300), "16 honest peers, 4 forgers, 300 task times"
    yield "`two-choices+stealing` does worse than `random`"
    yield "prevents over 80 % of false results"
    yield "a faulty peer fools each submitting peer about once."


def experts(rows):
    ranked = Rows(sorted(rows.where(factor=1), key=lambda row: row.dropped))
    assert [(row.policy, row.reports) for row in ranked[:3]] == [
        ("least-loaded", count) for count in (15, 0, 3)
    ]
    yield "`least-loaded` drops the fewest tokens"
    yield "a few stale load reports are worse than none."
    assert {row.policy for row in rows if row.first > 0.3} == {"first choice", "sender-initiated"}
    yield "`sender-initiated` most often keeps a token's first choice"


def failures(rows):
    for row in rows:
        wrong = ("–" if count is None else f"{count:.1f}" for count in (row.accused, row.accusers))
        yield line(row.detector, f"{row.noticed:.2f} s", f"{row.reference:.2f} s", *wrong)
    zlb, plain, _ = rows
    assert zlb.accused == 0 < plain.accused and zlb.accusers > 0.6 * plain.accusers
    yield f"zlb detects a dead peer after {zlb.noticed:.1f} s"
    yield "accuses nobody when it resumes, but most of its neighbours still declare it dead."


def gossip(rows):
    flood, push = (
        rows.where(peers=10_000, how=how) for how in ("to all neighbours", "to three random peers")
    )
    yield f"reaches 10,000 peers in {max(flood.column('seconds')):.2f} s"
    yield f"flooding takes {flood[0].seconds / 0.03:.0f} hops instead of {push[0].seconds / 0.2:.0f} rounds"
    yield f"costs {flood[0].messages:.0f} messages per peer instead of {push[0].messages:.0f}"


def membership(rows):
    slowest = max(rows, key=lambda row: row.after)
    assert slowest.event == "three quarters die" and slowest.fixed_diameter is None
    yield f"form an overlay network in {rows.one(peers=100, event='all join at one peer').after:.1f} s"
    yield f"three quarters of them die, when it takes {rows.one(peers=100, event=slowest.event).after:.1f} s"


def tree(rows):
    for polling in ("random", "locked", "long"):
        yield line(
            f"`{polling}`", *(f"{rows.one(polling=polling, depth=depth).mean_s:.2f} s" for depth in (1, 3, 6))
        )
    for depth in range(1, 7):
        assert min(rows.where(depth=depth), key=lambda row: row.mean_s).polling == "long"
    yield f"at depth 6 in {rows.one(polling='long', depth=6).mean_s:.2f} s"
    yield f"at unrelated times, it takes {rows.one(polling='random', depth=6).mean_s:.2f} s"


def replicas(rows):
    for row in rows:
        assert row.false_alarms == (100 if row.heartbeat_s <= 0.25 else 0)
        assert row.served_s == pytest.approx(row.noticed_s, abs=0.002) and row.lost == 0
        assert row.noticed_s == pytest.approx(2.5 * row.heartbeat_s, rel=0.05)
    yield "at 0.25 s or less, a server that stalls for a second is always declared dead"
    yield "served again after 2.5 heartbeat intervals"
    yield f"misses {rows.one(heartbeat_s=0.25).late:.1f} updates with the default heartbeat of 0.25 s"
    yield f"{rows.one(heartbeat_s=1).late:.1f} with a heartbeat of 1 s"


def files(rows):
    through = rows.where(writes="through")
    for row in (through.one(client="none", server="off"), *through.where(server="on")):
        name = row.client if row.client == "none" else f"`{row.client}`"
        stale = f"{row.stale:.1f} %", f"{row.oldest_s:.1f} s"
        yield line(name, row.server, f"{row.saved:z.0f} %", f"{row.read_ms:.2f} ms", *stale)
    assert all((row.stale > 0) == (row.client in ("ttl", "open")) for row in rows)
    uncached, cached = (through.one(client="none", server=server).read_ms for server in ("off", "on"))
    yield f"makes reads {uncached / cached:.0f} times faster"
    yield "Client caches are faster still, but return stale data unless they use leases"
    slow, back, commit = rows.where(client="none", server="on")
    yield f"is {slow.write_ms / back.write_ms:.0f} times faster than write-through, but lost {back.lost:.0f}"
    assert commit.lost == 0
    yield f"takes {commit.write_ms / back.write_ms:.1f} times as long as write-back and loses nothing"


def gateways(rows):
    equal = rows.where(case="equal servers")
    for row in equal.where(policy="cooperative"):
        baseline, silent = (
            equal.one(policy="least-loaded", gateways=row.gateways, period=period)
            for period in (row.period, None)
        )
        assert row.mean < (0.9 if row.period else 1.05) * baseline.mean and row.mean < 1.05 * silent.mean
    yield "is within 5 % of `least-loaded` without gossip, and beats it with gossip."
    yield "it does no worse with stale reports than with none"
    many = equal.where(gateways=16, policy="cooperative")
    gain = 1 - min(many.column("mean")) / many.one(period=None).mean
    yield f"cuts the mean latency by up to {100 * gain:.0f} %"
    yield line("Mean latency", *(f"{row.mean:.2f}" for row in rows.where(case="one queue")))
    for row in rows.where(case="a slow server"):
        yield line(
            f"`{row.policy}`", f"{row.within:.2f} %", "–" if row.reference is None else f"{row.reference:g} %"
        )
    agents, learned, counted = rows.where(case="heavy requests").column("mean")
    yield f"mean latency is {counted:.2f} with `least-loaded` and {learned:.2f} with the default"
    assert agents == pytest.approx(learned, abs=0.01)
    yield "CPU reports from agents on the backends do not improve on that."


def read_rows(name):
    return Rows(SimpleNamespace(**row) for row in study_rows.read_rows(name))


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
def test_a_study_has_its_command_and_says_what_it_runs(name):
    basis = import_module(f"zlb.sim.studies.{name}").STUDY.basis
    assert f"runs {basis}" in " ".join(read_section(name).split())
    assert f"`zlb sim study {name}`" in read_section(name)


@pytest.mark.parametrize("name", STUDIES)
def test_a_section_opens_with_a_checked_answer_and_its_plot(name):
    answer, plot, *_ = read_section(name).strip().split("\n\n")
    assert any(claim in " ".join(answer.split()) for claim in globals()[name](read_rows(name)))
    assert re.fullmatch(rf"!\[.{{40,}}\]\({name}\.png\)", plot)
