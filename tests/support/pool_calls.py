"""Single calls for a `WorkerPool`."""

import pickle
from queue import SimpleQueue

from zlb.calls.packing.call_batch import NO_PROGRAM, Batch
from zlb.calls.packing.pickled_calls import PackedArguments, pack_function, unpack_results

DEADLINE_S = 60


class Call(Batch):
    def __init__(self, function, *row, cost_ns=0):
        self.ends = SimpleQueue()
        arguments = PackedArguments((), pickle.dumps(([row], {})), ())
        super().__init__(
            NO_PROGRAM, pack_function(function), arguments, lambda _, end: self.ends.put(end), cost_ns=cost_ns
        )

    def wait(self):
        return self.ends.get(timeout=DEADLINE_S)

    def result(self):
        return unpack_results(self.wait().results)[0][0]


def run(pool, group, *call):
    pool.submit(group, [batch := Call(*call)])
    return batch.result()
