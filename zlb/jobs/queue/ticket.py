"""Reads from a new job's plan what decides its place in the queue."""

import hashlib
import time

from zlb.drivers.account_locks import find_lock_directory
from zlb.drivers.system.cores import count_cores
from zlb.jobs.folder import JobRecord
from zlb.jobs.stored.formats import StoredPlan
from zlb.protocols.jobs.queue import Ticket


def draw_ticket(record: JobRecord, plan: StoredPlan) -> Ticket:
    """This runs on the keeper."""
    options = plan.options
    rules = plan.rules
    features = {f"label {label}" for label in options.labels}
    if record.shared_disk:
        features.add(f"disk {record.shared_disk}")
    slots: tuple[object, ...]
    if rules.endpoints == ():  # see `CoreLocks`
        slots = find_lock_directory(), max(rules.workers_max or 0, count_cores())
    else:
        python = plan.python if record.first_summary.kind == "map" else ""
        slots = rules.endpoints, rules.uses_volunteers, rules.copies, python, plan.setup.requirements
    # Each depth has slots of its own, because an item may wait for a job that it has submitted.
    line = hashlib.sha256(ascii([record.submitter, plan.setup.depth, slots]).encode()).hexdigest()[:16]
    return Ticket(time.time_ns(), line, options.cores or 1, options.memory, options.gpus, frozenset(features))
