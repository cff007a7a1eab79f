"""Emits compression functions with ordinary vector instructions: one block, for a different message in each lane.

The first rounds are unrolled, as parts of them can be computed before the loop over integers. The later rounds are a
loop, with their schedule in memory. Unrolled, 64 rounds of two streams would be more than the few thousand decoded
instructions that a CPU caches, and run at half speed.
"""

from collections.abc import Callable, Sequence

from llvmlite import ir

from zlb.kernels.hashes.codegen.llvm import I64, load, locate, loop, table
from zlb.kernels.hashes.codegen.partial_evaluation import Emitter, Lanes, Word
from zlb.kernels.hashes.functions.hash_function import BLOCK_WORDS, HashFunction, State, absorb_block

ROLLED_FROM = 32
"""The first round in the loop, which needs the 16 schedule words before it."""
assert ROLLED_FROM == 2 * BLOCK_WORDS, "all words that are computed, and none else, are in memory"
ROLLED = 4
"""Rounds in each iteration of the loop."""
PARTIAL = 8
"""If only one word of the digest is needed, LLVM drops parts of this many last rounds, which are unrolled for that."""


class LaneCompressor:
    """Emits the compression of blocks by one hash function, and has the memory for their schedules.

    That memory is on the stack of the function that `e` emits, so create an instance in its first basic block.
    """

    def __init__(self, e: Emitter, function: HashFunction) -> None:
        self._e = e
        assert function.schedule is not None
        self._function, self._schedule_word = function, function.schedule
        self._rounds = len(function.constants)
        b = e.late
        self._schedule = b.alloca(e.word, self._rounds * e.streams * e.lanes)
        self._schedule.align = e.lanes * e.word_bytes
        self._constants = table(b.module, "constants", function.constants, e.word)

    def compress(self, state: Sequence[Word], block: Sequence[Word], whole: bool) -> State:
        """Return the hash values after one more block. Without `whole`, the first and the last take less."""
        function = self._function
        last = self._rounds if whole else self._rounds - PARTIAL
        rolled = range(ROLLED_FROM, last) if function.repeats else range(self._rounds, self._rounds)
        variables, w = tuple(state), dict(enumerate(block))
        for t in range(rolled.start):
            variables = self._do_round(variables, w, t)
        if rolled:
            memory = _ScheduleMemory(self._e, self._schedule, self._width(block))
            for t in range(rolled.start - BLOCK_WORDS, rolled.start):
                memory.put(t, w[t])
            variables = self._do_rolled_rounds(variables, rolled, memory)
            for t in range(rolled.stop, self._rounds):
                variables = self._do_round(variables, memory, t)
        return self._add_up(state, variables)

    def compress_each(self, states: Sequence[Sequence[Word]], block: Sequence[Word]) -> list[State]:
        """Return the hash values after one more block, for each of several states. They share one schedule."""
        e, b = self._e, self._e.late
        after = [self.compress(states[0], block, whole=True)]
        memory, w = _ScheduleMemory(e, self._schedule, self._width(block)), dict(enumerate(block))

        def kw(t: ir.Value) -> Word:
            k = e.load_for_all(self._constants, t)
            return e.add(memory.at(b.mul(t, I64(memory.stride)), 0), k)

        for state in states[1:]:
            variables = tuple(state)
            for t in range(BLOCK_WORDS):
                variables = self._do_round(variables, w, t)
            after.append(self._add_up(state, self._do_prepared_rounds(variables, BLOCK_WORDS, kw)))
        return after

    def compress_prepared(self, state: Sequence[Word], table: ir.Value, blocks: ir.Value) -> State:
        """Return the hash values after `blocks` more, at least one, which are the same for all messages.

        `table` has their K_t + W_t.
        """
        e, b = self._e, self._e.late
        with loop(b, I64(0), blocks, 1, e.flatten(state)) as iteration:
            before = e.unflatten(iteration.carried)
            first = b.mul(iteration.index, I64(self._rounds))

            def kw(t: ir.Value) -> Word:
                return e.load_for_all(table, b.add(first, t))

            iteration.carried = e.flatten(self._add_up(before, self._do_prepared_rounds(before, 0, kw)))
        return e.unflatten(iteration.carried)

    def _do_round(self, variables: State, w: dict[int, Word], t: int) -> State:
        function = self._function
        if t not in w:
            w[t] = self._schedule_word(self._e, w, t)
        return function.round(self._e, variables, self._e.add(w[t], function.constants[t]), t)

    def _do_rolled_rounds(self, variables: State, rolled: range, memory: _ScheduleMemory) -> State:
        """Return the working variables after the rounds in `rolled`. `memory` has the 16 schedule words before them."""
        e, b, function = self._e, self._e.late, self._function
        with loop(b, I64(rolled.start), I64(rolled.stop), ROLLED, e.flatten(variables)) as iteration:
            window = memory.at_offset(b.mul(iteration.index, I64(memory.stride)))
            constants = locate(b, self._e.word, self._constants, iteration.index)
            state = e.unflatten(iteration.carried)
            for t in range(ROLLED):
                window[t] = self._schedule_word(e, window, t)
                window.put(t, window[t])
                k = e.load_for_all(constants, t)
                state = function.round(e, state, e.add(window[t], k), t)
            iteration.carried = e.flatten(state)
        return e.unflatten(iteration.carried)

    def _do_prepared_rounds(self, variables: State, first: int, kw: Callable[[ir.Value], Word]) -> State:
        """Return the working variables after rounds `first` to the last. `kw` returns K_t + W_t of round t."""
        e, b, function = self._e, self._e.late, self._function
        if not function.repeats:
            for t in range(first, self._rounds):
                variables = function.round(e, variables, kw(I64(t)), t)
            return variables
        with loop(b, I64(first), I64(self._rounds), ROLLED, e.flatten(variables)) as iteration:
            state = e.unflatten(iteration.carried)
            for t in range(ROLLED):
                state = function.round(e, state, kw(b.add(iteration.index, I64(t))), t)
            iteration.carried = e.flatten(state)
        return e.unflatten(iteration.carried)

    def _add_up(self, state: Sequence[Word], variables: State) -> State:
        return tuple(self._e.add(h, variable) for h, variable in zip(state, variables, strict=True))

    def _width(self, block: Sequence[Word]) -> int:
        return max((len(word.parts) for word in block if isinstance(word, Lanes)), default=1)


class _ScheduleMemory(dict[int, Word]):
    """Schedule words of `width` parts each, in memory from `base` on. Those that were just computed are not loaded."""

    def __init__(self, e: Emitter, base: ir.Value, width: int) -> None:
        super().__init__()
        self._e = e
        self._base = base
        self._width = width
        self.stride = width * e.lanes

    def __missing__(self, t: int) -> Word:
        return self.at(I64(0), t)

    def at_offset(self, words: ir.Value) -> _ScheduleMemory:
        """Return this memory with a base that is `words` further. So addresses in a loop are constants from there."""
        return _ScheduleMemory(self._e, locate(self._e.late, self._e.word, self._base, words), self._width)

    def at(self, words: ir.Value, t: int) -> Lanes:
        """Load word `t`, counted from `words` after the base."""
        e = self._e
        return Lanes(
            tuple(load(e.late, e.type, place, e.lanes * e.word_bytes) for place in self._places(words, t))
        )

    def put(self, t: int, word: Word) -> None:
        """Store word `t`."""
        for stream, place in enumerate(self._places(I64(0), t)):
            self._e.late.store(self._e.get_vector(word, stream), place, self._e.lanes * self._e.word_bytes)

    def _places(self, words: ir.Value, t: int) -> list[ir.Value]:
        base = locate(self._e.late, self._e.word, self._base, words)
        return [
            locate(self._e.late, self._e.word, base, t * self.stride + at)
            for at in range(0, self.stride, self._e.lanes)
        ]


class UnrolledCompressor:
    """Emits the compression of blocks with all rounds unrolled. Has the methods of `LaneCompressor`."""

    def __init__(self, e: Emitter, function: HashFunction) -> None:
        self._e, self._function = e, function

    def compress(self, state: Sequence[Word], block: Sequence[Word], whole: bool) -> State:
        """Return the state after one more block. `whole` makes no difference: LLVM drops what is not used."""
        assert self._function.compress_block is not None
        return self._function.compress_block(self._e, tuple(state), block)

    def compress_each(self, states: Sequence[Sequence[Word]], block: Sequence[Word]) -> list[State]:
        """Return the state after one more block, for each of several."""
        return [self.compress(state, block, whole=True) for state in states]

    def compress_prepared(self, state: Sequence[Word], table: ir.Value, blocks: ir.Value) -> State:
        """Return the state after `blocks` more, at least one, which are in `table`, the same for all messages."""
        e, b, size = self._e, self._e.late, self._function.block_words
        with loop(b, I64(0), blocks, 1, e.flatten(state)) as iteration:
            first = b.mul(iteration.index, I64(size))
            block = [e.load_for_all(table, b.add(first, I64(at))) for at in range(size)]
            iteration.carried = e.flatten(self.compress(e.unflatten(iteration.carried), block, whole=True))
        return e.unflatten(iteration.carried)


class SpongeCompressor(UnrolledCompressor):
    """Emits Keccak's absorption of blocks: each is added to the state, which is then permuted.

    The first round is unrolled because parts of it can be hoisted, and the last because a digest needs little of it.
    """

    def __init__(self, e: Emitter, function: HashFunction) -> None:
        super().__init__(e, function)
        self._constants = table(e.late.module, "constants", function.constants, e.word)

    def compress(self, state: Sequence[Word], block: Sequence[Word], whole: bool) -> State:
        """Return the state after one more block; `whole` makes no difference here."""
        e, function, last = self._e, self._function, len(self._function.constants) - 1
        variables = function.round(e, absorb_block(e, state, block), function.constants[0], 0)
        with loop(e.late, I64(1), I64(last), 1, e.flatten(variables)) as iteration:
            constant = e.load_for_all(self._constants, iteration.index)
            iteration.carried = e.flatten(function.round(e, e.unflatten(iteration.carried), constant, 1))
        return function.round(e, e.unflatten(iteration.carried), function.constants[last], last)
