"""Estimates the cost of requests. Those with the same method and route cost about the same."""

from collections import OrderedDict
from collections.abc import Iterable, Mapping
from functools import lru_cache

from msgspec import Struct

from zlb.core.limits import GATEWAY_CLASSES_MAX, GATEWAY_CLASSES_TOLD_MAX, GATEWAY_NAME_BYTES_MAX, MS
from zlb.wire.gateway_messages import ClassCost

LEARNING = 0.1
"""Weight of one request. In logarithms, so that one that took ten times as long changes little."""
CPU_LEARNING = 0.2
"""The same for one look at a server's CPU time."""
OTHERS_SPREAD = 0.1
"""Cores by which other programs may differ from that."""
IDLE_MIN = 0.05
"""A request that waits for a database still takes a place at the server: it costs that part of its time at least."""
SEGMENTS_MAX = 6
"""Parts of a path that tell a class; what follows belongs to the same."""
WORD_MAX = 24
"""A longer part of a path is a name or a key, not a route."""
FIRST_COST_NS = 10 * MS
"""The cost of a request while nothing is known."""


@lru_cache(GATEWAY_CLASSES_MAX)
def find_class(method: str, path: str, host: str = "") -> str:
    """Return method and route of a request: `/users/17/cart?x=1` becomes `/users/*/cart`.

    `host` is that of its pool, so that sites with the same routes are told apart.
    """
    segments = path.partition("?")[0].split("/")[1:]
    route = ["*" if _is_variable(segment) else segment for segment in segments[:SEGMENTS_MAX]]
    return f"{method} {host}/{'/'.join(route)}"[:GATEWAY_NAME_BYTES_MAX]


def _is_variable(segment: str) -> bool:
    return len(segment) > WORD_MAX or "%" in segment or any(map(str.isdigit, segment))


class Completion(Struct, gc=False):
    """When a good response of a class last ended, and how long a whole one usually takes. Times in ns."""

    at: int
    usual_ns: float


class RequestClasses:
    """The cost of each class in ns: its CPU time if agents report it, else the time to the response head.

    Those not seen for longest are forgotten.
    """

    def __init__(self) -> None:
        self._costs: OrderedDict[str, float] = OrderedDict()
        self._cpu: dict[str, float] = {}
        """CPU time of a request of each class, as far as agents tell."""
        self.completions: dict[str, Completion] = {}
        """By class. One whose responses never end, such as an event stream, has none."""
        self._others = 0.0
        """Cores that other programs of a machine keep busy."""
        self._body_ns = 1.0
        """The typical time from a response's head to its end."""
        self.set_average(FIRST_COST_NS)

    def __contains__(self, name: str) -> bool:
        return name in self._costs

    def set_average(self, average_ns: int) -> None:
        """Set the same cost for all requests."""
        self.average_ns = average_ns
        """The recent average of all classes."""
        self._square = float(average_ns) ** 2
        self.lasting_ns = average_ns
        """The expected duration of the request that a server is busy with at a random time: most likely a long one."""

    @property
    def turnover_ns(self) -> int:
        """The time in which the loads of servers change: `lasting_ns`, or longer if most responses are streamed."""
        return self.lasting_ns if self.lasting_ns > self._body_ns else int(self._body_ns)

    def estimate(self, name: str) -> int:
        """Return the cost of a request of that class; if it is new, the average cost."""
        cost = self._costs.get(name)
        if cost is None:
            return self.average_ns
        if name in self._cpu:
            cost = max(self._cpu[name], IDLE_MIN * cost)
        return round(cost)

    def learn(self, name: str, took_ns: int, body_ns: int = 0) -> None:
        """Add a request of that class: its time to the response head, and from there to the end."""
        took = float(took_ns or 1)  # a geometric mean cannot take a zero
        self._body_ns *= ((body_ns or 1) / self._body_ns) ** LEARNING
        self.average_ns += int(LEARNING * (took - self.average_ns))
        self._square += LEARNING * (took * took - self._square)
        self.lasting_ns = int(self._square / self.average_ns) or 1
        costs = self._costs
        cost = costs.get(name, took)
        costs[name] = cost * (took / cost) ** LEARNING
        costs.move_to_end(name)
        if len(costs) > GATEWAY_CLASSES_MAX:
            forgotten, _ = costs.popitem(last=False)
            self._cpu.pop(forgotten, None)
            self.completions.pop(forgotten, None)

    def note_completion(self, now: int, name: str, whole_ns: int) -> None:
        """Add the whole duration of a request that `learn` has got."""
        whole_ns = whole_ns or 1
        completion = self.completions.get(name)
        if completion is None:
            self.completions[name] = Completion(now, whole_ns)
        else:
            completion.at = now
            completion.usual_ns *= (whole_ns / completion.usual_ns) ** LEARNING

    def learn_cpu(self, answered: Mapping[str, int], used_ns: float, passed_ns: int) -> None:
        """Estimate costs from the requests of each class that a server has answered, and the CPU time used meanwhile.

        If it is more than expected, most of that is put down to classes that are dear and frequent, as by a Kalman
        filter with independent costs. Other programs are one more class.
        """
        costs = {name: self._cpu.get(name, self._costs[name]) for name in answered if name in self._costs}
        expected_ns = sum(answered[name] * cost for name, cost in costs.items()) + self._others * passed_ns
        others_spread = (OTHERS_SPREAD * passed_ns) ** 2
        spread = others_spread + sum(
            (count + count**2) * costs.get(name, 0.0) ** 2 for name, count in answered.items()
        )
        missed = CPU_LEARNING * (used_ns - expected_ns) / spread
        for name, cost in costs.items():
            self._cpu[name] = max(cost / 2, cost + missed * answered[name] * cost**2)
        self._others = max(0.0, self._others + missed * others_spread / passed_ns)

    def hear(self, costs: Iterable[ClassCost]) -> None:
        """Take over the costs of new classes from another gateway."""
        for told in costs:
            if told.name not in self._costs and len(self._costs) < GATEWAY_CLASSES_MAX:
                self._costs[told.name] = max(1, told.cost_ns)

    def describe(self) -> tuple[ClassCost, ...]:
        """Return the classes that were seen last, with their costs."""
        latest = list(self._costs)[-GATEWAY_CLASSES_TOLD_MAX:]
        return tuple(ClassCost(name, self.estimate(name)) for name in latest)
