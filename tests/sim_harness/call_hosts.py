"""A `CallHost` without a peer around it, and the driver that answers its questions in tests."""

import random

from zlb.core.capacity import Capacity
from zlb.protocols.calls.host.call_host import CallHost
from zlb.protocols.calls.host.driver import HostDriver
from zlb.protocols.transfer.bulk_data import BulkData


class ModelDriver(HostDriver):
    """A driver that accepts every session. Keywords replace its other answers."""

    def __init__(self, **answers):
        assert all(hasattr(HostDriver, name) for name in answers)
        vars(self).update(answers)

    def check_opening(self, request, signed):
        return ""


class CheckedHost(CallHost):
    """A host that checks its invariants after each step. Further keywords are for its `ModelDriver`."""

    def __init__(self, name="p", slots=1, rng=None, **answers):
        rng = rng or random.Random(1)
        self.data = BulkData(rng, bool)
        super().__init__(name, Capacity(slots), self.data, rng, ModelDriver(**answers))

    def flush(self):
        self.validate_state()
        return super().flush()
