"""The mining part of `zlb credit`."""

from zlb.cli.options.command import as_json
from zlb.core import humanize
from zlb.mining.store import MiningReport
from zlb.protocols.mining.addresses import POOL
from zlb.protocols.search.verification.credit import split

HEAD = ("CHAIN", "ADDRESS", "HASHES", "OWED (SAT)", "PAID (SAT)", "WORKERS")
WORKERS_SHOWN = 3


def mining_credit_lines(reports: list[MiningReport], reward: int | None, json: bool) -> list[str]:
    """With a `reward`, also split that amount over each window."""
    objects, rows = [], []
    for report in reports:
        parts = split({line.address: line.hashes for line in report.credit}, reward or 0)
        for line in report.credit:
            extra = {} if reward is None else {"reward": str(parts[line.address])}
            objects.append(
                as_json({"chain": report.chain, **line._asdict(), "hashes": str(line.hashes), **extra})
            )
            workers = ", ".join(line.workers[:WORKERS_SHOWN]) + ", …" * (len(line.workers) > WORKERS_SHOWN)
            amounts = humanize.number(line.hashes), f"{line.owed:,}", f"{line.paid:,}"
            rows.append(
                (
                    report.chain,
                    line.address or "-",
                    *amounts,
                    humanize.shorten(workers) or "-",
                    *extra.values(),
                )
            )
    if json or not rows:
        return objects
    return humanize.table(HEAD if reward is None else (*HEAD, "REWARD"), rows)


def explain_mining_credit(reports: list[MiningReport], reward: int | None) -> list[str]:
    """Return what the table cannot know."""
    notes = [
        f"{report.chain}: as of block {report.height:,}; the next zlb mine applies any later reorganisation"
        for report in reports
        if report.height and report.credit
    ]
    if reward is not None and any(report.chain == POOL and report.credit for report in reports):
        notes.append("pool: this includes all work since the last --settle; add it when you pay this reward")
    return notes
