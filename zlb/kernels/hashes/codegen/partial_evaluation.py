"""Partial evaluation of hash functions while a search loop is compiled: whatever is known early is computed early.

A word is one of three things:

    int       known while compiling: padding, K_t, the padding of a digest that is hashed again
    Uniform   known before the loop over integers starts: prefix, leading digits, the midstate
    Lanes     different for each integer: the last digits, and everything that depends on them

Operations on integers are computed while compiling. Those on uniform words become scalar instructions in front of the
loop. Only those on lanes become vector instructions in the loop. So a hash function needs no code of its own for
midstates, for rounds that are the same for all integers, or to add constants to K_t beforehand.

Several streams of vectors are hashed at the same time, to hide latencies. A word has one part for each stream, or one
part if they all have the same.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from llvmlite import ir
from msgspec import Struct

from zlb.kernels.hashes.codegen.llvm import I32, declare, load_element
from zlb.kernels.hashes.functions.words import PLAIN, PLAIN64, Plain

TERNARY = {"parity": 0x96, "ch": 0xCA, "maj": 0xE8}
"""Truth tables for `vpternlogd`: bit 4x + 2y + z is the result for the bits x, y, z."""


class Uniform(Struct, frozen=True):
    """A word that is the same for all integers of a row."""

    parts: tuple[ir.Value, ...]


class Lanes(Struct, frozen=True):
    """A word that is different in each lane."""

    parts: tuple[ir.Value, ...]


Word = int | Uniform | Lanes


class Step(Struct, frozen=True):
    """A vector operation that was emitted."""

    result: Lanes
    operation: str
    operands: tuple[Word, ...]


class PartialEvaluator:
    """Like `words.Plain`, for words of the three kinds. Subclasses say what `scalar` and `vector` operations do."""

    def __init__(self, plain: Plain = PLAIN) -> None:
        self.plain = plain
        self.bits = plain.bits
        self.steps: dict[Word, Step] = {}
        """The vector operations so far, by their result. Subclasses that support `early_reject` record them."""

    def use_words(self, plain: Plain) -> None:
        """Compute with words of this size from now on. Words of the other size must pass through `resize`."""
        self.plain = plain
        self.bits = plain.bits

    def resize(self, word: Word) -> Lanes:
        """Truncate or zero-extend a word of a digest to the current size."""
        raise NotImplementedError

    def add(self, *terms: Word) -> Word:
        """Integers and uniform words are added first, then lanes in the given order."""
        known = self._combine_known("add", [term for term in terms if not isinstance(term, Lanes)])
        lanes = [term for term in terms if isinstance(term, Lanes)]
        if not lanes:
            return known
        total = lanes[0] if known == 0 else self.vector("add", lanes[0], known)
        for term in lanes[1:]:
            total = self.vector("add", total, term)
        return total

    def parity(self, x: Word, y: Word, z: Word) -> Word:
        known = self._combine_known("xor", [term for term in (x, y, z) if not isinstance(term, Lanes)])
        lanes = [term for term in (x, y, z) if isinstance(term, Lanes)]
        match lanes:
            case []:
                return known
            case [only]:
                return only if known == 0 else self.vector("xor", only, known)
            case [first, second]:
                return (
                    self.vector("xor", first, second)
                    if known == 0
                    else self.vector("parity", first, second, known)
                )
        return self.vector("parity", x, y, z)

    def tie(self, word: Word) -> Word:
        return word

    def ch(self, x: Word, y: Word, z: Word) -> Word:
        return self.apply("ch", x, y, z)

    def maj(self, x: Word, y: Word, z: Word) -> Word:
        return self.apply("maj", x, y, z)

    def rotr(self, x: Word, n: int) -> Word:
        return self.apply("rotr", x, n)

    def shr(self, x: Word, n: int) -> Word:
        return self.apply("shr", x, n)

    def apply(self, operation: str, *operands: Word) -> Word:
        """Perform `operation` as early as its operands allow."""
        if any(isinstance(operand, Lanes) for operand in operands):
            return self.vector(operation, *operands)
        if any(isinstance(operand, Uniform) for operand in operands):
            return self.scalar(operation, *operands)
        return getattr(self.plain, operation)(*operands)

    def _combine_known(self, operation: str, terms: list[Word]) -> Word:
        """Combine `terms`, of which none is `Lanes`, into one word; return 0 for no terms."""
        constant = 0
        for term in terms:
            if isinstance(term, int):
                constant = constant + term & self.plain.all_ones if operation == "add" else constant ^ term
        uniform = [term for term in terms if isinstance(term, Uniform)]
        if not uniform:
            return constant
        total = uniform[0]
        for term in uniform[1:] + ([constant] if constant else []):
            total = self.scalar(operation, total, term)
        return total

    def scalar(self, operation: str, *operands: Word) -> Uniform:
        """Perform `operation` on integers and uniform words, with at least one of the latter."""
        raise NotImplementedError

    def vector(self, operation: str, *operands: Word) -> Lanes:
        """Perform `operation` on words of which at least one is `Lanes`."""
        raise NotImplementedError


class Emitter(PartialEvaluator):
    """Emits LLVM instructions: scalar ones with the builder `early`, vector ones with the builder `late`.

    The block of `early` is executed before that of `late`, and has no end yet.
    """

    def __init__(
        self,
        early: ir.IRBuilder,
        late: ir.IRBuilder,
        lanes: int,
        streams: int,
        ternary: bool,
        word_bits: int = 32,
        ties: bool = False,
    ) -> None:
        super().__init__(PLAIN if word_bits == 32 else PLAIN64)
        self.early = early
        self.late = late
        self.streams = streams
        self.lanes = lanes
        self._ternary = ternary
        self._ties = ties
        """Whether `tie` has an effect. It needs AVX-512."""
        self._splats: dict[ir.Value, ir.Value] = {}
        self.use_words(self.plain)

    def use_words(self, plain: Plain) -> None:
        super().use_words(plain)
        self.word = ir.IntType(plain.bits)
        self.word_bytes = plain.bits // 8
        self.type: ir.Type = ir.VectorType(self.word, self.lanes) if self.lanes > 1 else self.word
        self._constants: dict[int, ir.Constant] = {}

    def resize(self, word: Word) -> Lanes:
        assert isinstance(word, Lanes)
        convert = self.late.trunc if self.bits == 32 else self.late.zext
        return Lanes(tuple(convert(part, self.type) for part in word.parts))

    def scalar(self, operation: str, *operands: Word) -> Uniform:
        return Uniform(self._each(self.early, operation, operands, self.get_scalar))

    def vector(self, operation: str, *operands: Word) -> Lanes:
        operation, operands = self._simplify(operation, operands)
        result = Lanes(self._each(self.late, operation, operands, self._as_vector))
        self.steps[result] = Step(result, operation, operands)
        return result

    def tie(self, word: Word) -> Word:
        """To save registers, LLVM finishes one stream before the next. It cannot if an instruction needs them all."""
        if not self._ties or not isinstance(word, Lanes) or len(word.parts) == 1:
            return word
        places = range(len(word.parts))
        kinds = [part.type for part in word.parts]
        constraints = ",".join(["=v"] * len(kinds) + list(map(str, places)))
        signature = ir.FunctionType(ir.LiteralStructType(kinds), kinds)
        tied = self.late.asm(signature, "", constraints, word.parts, side_effect=False)
        return Lanes(tuple(self.late.extract_value(tied, at) for at in places))

    def get_scalar(self, word: Word, stream: int) -> ir.Value:
        """Return a word that is not `Lanes` as the scalar of one stream."""
        return ir.Constant(self.word, word) if isinstance(word, int) else _part(word, stream)

    def get_vector(self, word: Word, stream: int) -> ir.Value:
        """Return a word as the vector of one stream."""
        return self._as_vector(word, stream)

    def flatten(self, words: Iterable[Word]) -> list[ir.Value]:
        """Return words as a list of vectors, one for each word and stream, for a loop to carry or memory to hold."""
        return [self.get_vector(word, stream) for word in words for stream in range(self.streams)]

    def unflatten(self, parts: Sequence[ir.Value]) -> tuple[Lanes, ...]:
        """Return the words that `flatten` made `parts` of."""
        streams = self.streams
        return tuple(Lanes(tuple(parts[at : at + streams])) for at in range(0, len(parts), streams))

    def load_for_all(self, words: ir.Value, at: ir.Value | int) -> Lanes:
        """Load word `at` of a table of scalars, into all lanes of all streams."""
        return Lanes((self.splat(self.late, load_element(self.late, self.word, words, at)),))

    def constant(self, value: int) -> ir.Constant:
        """Return a vector with the same integer in all lanes. It is cached, as llvmlite takes long to write one."""
        known = self._constants.get(value)
        if known is None:
            known = self._constants[value] = ir.Constant(self.type, value)
        return known

    def splat(self, builder: ir.IRBuilder, scalar: ir.Value) -> ir.Value:
        """Return a vector with `scalar` in all lanes."""
        if self.lanes == 1:
            return scalar
        undefined = ir.Constant(self.type, ir.Undefined)
        first = builder.insert_element(undefined, scalar, ir.Constant(I32, 0))
        return builder.shuffle_vector(
            first, undefined, ir.Constant(ir.VectorType(I32, self.lanes), [0] * self.lanes)
        )

    def _simplify(self, operation: str, operands: tuple[Word, ...]) -> tuple[str, tuple[Word, ...]]:
        """Return an equivalent operation that takes fewer instructions, or the same one."""
        match operation, operands:
            # With ternary logic, LLVM merges these two into the xor that follows them in Keccak, MD5 and RIPEMD.
            case "ch", (x, 0, z):
                return "and_not", (z, x)
            case "ch", (x, y, self.plain.all_ones):
                return "or_not", (y, x)
            # LLVM merges two xors only if the inner one has no other use. In Keccak's θ it has five.
            case "xor", (x, y) if self._ternary and y in self.steps and self.steps[y].operation == "xor":
                return "parity", (x, *self.steps[y].operands)
        return operation, operands

    def _each(
        self,
        builder: ir.IRBuilder,
        operation: str,
        operands: tuple[Word, ...],
        as_value: Callable[[Word, int], ir.Value],
    ) -> tuple[ir.Value, ...]:
        widths = [len(operand.parts) for operand in operands if not isinstance(operand, int)]
        return tuple(
            self._emit(builder, operation, *(as_value(operand, stream) for operand in operands))
            for stream in range(max(widths))
        )

    def _as_vector(self, word: Word, stream: int) -> ir.Value:
        if isinstance(word, int):
            return self.constant(word)
        part = _part(word, stream)
        return self._splat_early(part) if isinstance(word, Uniform) else part

    def _splat_early(self, scalar: ir.Value) -> ir.Value:
        if scalar not in self._splats:
            self._splats[scalar] = self.splat(self.early, scalar)
        return self._splats[scalar]

    def _emit(self, b: ir.IRBuilder, operation: str, x: Any, y: Any, z: Any = None) -> ir.Value:
        if self._ternary and operation in TERNARY and x.type == self.type:
            size = "d" if self.bits == 32 else "q"
            ternary = declare(
                b,
                f"llvm.x86.avx512.pternlog.{size}.{self.bits * self.lanes}",
                x.type,
                x.type,
                x.type,
                x.type,
                I32,
            )
            return b.call(ternary, [x, y, z, ir.Constant(I32, TERNARY[operation])])
        match operation:
            case "add":
                return b.add(x, y)
            case "subtract":
                return b.sub(x, y)
            case "xor":
                return b.xor(x, y)
            case "and":
                return b.and_(x, y)
            case "and_not":
                return b.and_(x, b.xor(y, self._all_ones(y)))
            case "or_not":
                return b.or_(x, b.xor(y, self._all_ones(y)))
            case "shr":
                return b.lshr(x, y)
            case "rotr":
                kind = f"i{self.bits}" if x.type == self.word else f"v{self.lanes}i{self.bits}"
                return b.call(declare(b, f"llvm.fshr.{kind}", x.type, x.type, x.type, x.type), [x, x, y])
            case "parity":
                return b.xor(b.xor(x, y), z)
            case "ch":
                return b.xor(z, b.and_(x, b.xor(y, z)))
            case "maj":
                # In the next round, x and y are y and z: so LLVM has to compute only one of the two differences.
                return b.xor(y, b.and_(b.xor(x, y), b.xor(y, z)))
        raise AssertionError(operation)

    def _all_ones(self, like: ir.Value) -> ir.Constant:
        ones = self.plain.all_ones
        return self.constant(ones) if like.type == self.type else ir.Constant(self.word, ones)


def _part(word: Uniform | Lanes, stream: int) -> ir.Value:
    return word.parts[0] if len(word.parts) == 1 else word.parts[stream]
