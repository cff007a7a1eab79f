"""A stand-in for Dask and Ray. Each worker is a process with a store of its own."""

import os
import pickle
from collections import Counter
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import cycle
from multiprocessing import get_context

from zlb.calls.engines import hosted_batches, stored_objects
from zlb.calls.engines.adapters import Cluster


def start_worker(name, store):
    os.environ["ZLB_STORE_DIR"] = store
    hosted_batches.name_worker = stored_objects.name_worker = lambda: name


def load(pickled, buffers):
    pickle.loads(pickled, buffers=buffers)


def resolved(value):
    future = Future()
    (future.set_exception if isinstance(value, Exception) else future.set_result)(value)
    return future


class ProcessCluster(Cluster):
    """Its workers take turns, unless a task prefers one. It counts the bytes that move."""

    has_object_store = True

    def __init__(self, pools):
        self.pools, self.turns = pools, cycle(pools)
        self.uploaded, self.received, self.tasks = 0, Counter(), Counter()
        self.objects, self.messages = {}, {}

    def count_slots(self):
        return 2 * len(self.pools)

    def submit(self, function, *arguments, worker=""):
        worker = worker or next(self.turns)
        self.messages.setdefault(worker, []).append(pickle.dumps(arguments))
        self.received[worker] += len(self.messages[worker][-1])
        self.tasks[worker] += 1
        return self.pools[worker].submit(function, *arguments)

    def store(self, data, worker):
        self.uploaded += len(data)
        self.objects[handle := object()] = data
        return resolved(handle)

    def load(self, pickled, handles, worker):
        if not self.objects.keys() >= set(handles):
            return resolved(LookupError("lost dependencies"))
        return self.submit(load, pickled, [self.objects[handle] for handle in handles], worker=worker)

    def load_at_once(self, pickled, worker):
        return self.submit(pickle.loads, pickled, worker=worker)


@contextmanager
def start_pools(tmp_path_factory):
    with ExitStack() as stack:
        yield {
            name: stack.enter_context(
                ProcessPoolExecutor(
                    1, get_context("spawn"), start_worker, (name, str(tmp_path_factory.mktemp(name)))
                )
            )
            for name in ("lab1", "lab2")
        }
