"""The task of `scale.py`, and its client: `scale_requests.py REPLICAS SECONDS MEAN_SECONDS`.

Arrivals are Poisson, and requests sleep for a lognormal time. The client prints its mean response time in seconds, and
that of an ideal central queue with the same arrivals.
"""

import heapq
import random
import statistics
import sys
import time

import zlb

UTILISATION = 0.7
SIGMA = 1.0
POLL_S = 0.2
WARM_UP_ROUNDS_MAX = 50
Arrivals = list[tuple[float, float]]
"""When each request is due, and how long it sleeps."""


@zlb.task
def nap(seconds: float) -> None:
    time.sleep(seconds)


def draw_arrivals(replicas: int, seconds: float, mean_s: float) -> Arrivals:
    rng = random.Random(1)
    count = round(seconds * UTILISATION * replicas / mean_s)
    durations = [rng.lognormvariate(0, SIGMA) for _ in range(count)]
    scale = mean_s / statistics.mean(durations)
    return sorted((rng.uniform(0, seconds), scale * duration) for duration in durations)


def simulate_central_queue(replicas: int, arrivals: Arrivals) -> float:
    free_at, responses = [0.0] * replicas, []
    for at, duration in arrivals:
        end = max(at, free_at[0]) + duration
        heapq.heapreplace(free_at, end)
        responses.append(end - at)
    return statistics.mean(responses)


def warm_up(requests: zlb.Grid, replicas: int, mean_s: float) -> None:
    """Wait until each replica has answered."""
    used = set()
    for _ in range(WARM_UP_ROUNDS_MAX):
        for future in [requests.submit("nap", mean_s / 2) for _ in range(replicas)]:
            future.result()
            used.add(future.where)
        if len(used) == replicas:
            return
    raise RuntimeError(f"only {len(used)} of {replicas} replicas have answered")


def play(requests: zlb.Grid, arrivals: Arrivals) -> float:
    """Return the mean response time, from when each request was due."""
    futures, ends = [], []
    began = time.perf_counter()
    for at, duration in arrivals:
        time.sleep(max(0, began + at - time.perf_counter()))
        futures.append(requests.submit("nap", duration))
        futures[-1].add_done_callback(lambda _: ends.append(time.perf_counter() - began))
    for future in futures:
        future.result()
    while len(ends) < len(futures):  # callbacks run after `result` returns
        time.sleep(POLL_S)
    return statistics.mean(ends) - statistics.mean(at for at, _ in arrivals)


def main(replicas: int, seconds: float, mean_s: float) -> None:
    arrivals = draw_arrivals(replicas, seconds, mean_s)
    with zlb.Grid() as grid:
        requests = grid.options(balance=True)
        warm_up(requests, replicas, mean_s)
        print(play(requests, arrivals), simulate_central_queue(replicas, arrivals))


if __name__ == "__main__":
    main(int(sys.argv[1]), float(sys.argv[2]), float(sys.argv[3]))
