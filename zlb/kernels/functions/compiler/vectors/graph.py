"""The control flow of a function: the order of its basic blocks, its loops and its dominator tree."""

from collections import defaultdict

from zlb.kernels.functions.compiler.vectors.instructions import Function


class Graph:
    """The reachable blocks of a function. Python has no `goto`, so each loop has one head, and here also one latch."""

    def __init__(self, function: Function) -> None:
        self.order = _sort_blocks(function)
        """In reverse postorder: each block follows its predecessors, apart from a loop's latch."""
        self.loops: dict[str, set[str]] = {}
        """The blocks of each loop by its head, with outer loops first."""
        self.children: dict[str, list[str]] = defaultdict(list)
        """The blocks that each block dominates directly, within the same loops."""
        self.exits: dict[str, list[str]] = defaultdict(list)
        """For each loop, the blocks after it that one of its blocks dominates directly."""
        self._rank = {label: at for at, label in enumerate(self.order)}
        self._before: dict[str, list[str]] = defaultdict(list)
        for label in self.order:
            for target in function[label][-1].labels:
                self._before[target].append(label)
        dominators: dict[str, str] = {}
        for label in self.order[1:]:
            self._find_loop(label)
            dominators[label] = self._find_dominator(label, dominators)
        for label, dominator in dominators.items():
            left = self.list_left(dominator, label)
            (self.exits[left[0]] if left else self.children[dominator]).append(label)

    def list_left(self, first: str, second: str) -> list[str]:
        """Return the heads of the loops that contain the first block but not the second."""
        return [head for head, body in self.loops.items() if first in body and second not in body]

    def _find_loop(self, head: str) -> None:
        waiting = [one for one in self._before[head] if self._rank[one] >= self._rank[head]]
        while waiting:
            body, label = self.loops.setdefault(head, {head}), waiting.pop()
            if label not in body:
                body.add(label)
                waiting += self._before[label]

    def _find_dominator(self, label: str, dominators: dict[str, str]) -> str:
        found = {one for one in self._before[label] if self._rank[one] < self._rank[label]}
        while len(found) > 1:
            last = max(found, key=self._rank.__getitem__)
            found = found - {last} | {dominators[last]}
        return found.pop()


def _sort_blocks(function: Function) -> list[str]:
    entry = next(iter(function))
    finished, seen, path = [], {entry}, [entry]
    while path:
        following = next((one for one in function[path[-1]][-1].labels if one not in seen), None)
        if following is None:
            finished.append(path.pop())
        else:
            seen.add(following)
            path.append(following)
    return finished[::-1]
