"""Computes a kernel's first arguments from the index, as `zlb/kernels/candidates.py` does in Python.

Each argument has its exact interval or set of characters, so the kernel needs fewer checks for overflow.
"""

from zlb.kernels.candidates import Candidates, MaskWords, RangeTuples
from zlb.kernels.functions.compiler import division, integers
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.text import strings, words
from zlb.kernels.functions.compiler.values import Value, make_int, make_text, mask_codes


def list_arguments(flow: Flow, candidates: Candidates | None, index: Value) -> list[Value]:
    if candidates is None:
        return [index]
    if isinstance(candidates, MaskWords):
        return [_make_word(flow, candidates, index)]
    return _make_integers(flow, candidates, index)


def _make_integers(flow: Flow, tuples: RangeTuples, index: Value) -> list[Value]:
    arguments = []
    for axis, digit in zip(tuples.ranges, _split(flow, index, tuples), strict=True):
        offset = integers.compute(flow, "mul", digit, make_int(axis.step))
        arguments.append(integers.compute(flow, "add", offset, make_int(axis.start)))
    return arguments


def _make_word(flow: Flow, mask: MaskWords, index: Value) -> Value:
    flow.require_text()
    digits = _split(flow, index, mask)
    codes = [_choose_byte(flow, choices, digit) for choices, digit in zip(mask.sets, digits, strict=True)]
    possible = mask_codes(b"".join(mask.sets))
    return strings.build(flow, mask.kind, make_int(len(codes)), words.pack(flow, codes), possible)


def _choose_byte(flow: Flow, choices: bytes, digit: Value) -> str:
    place = words.narrow(flow, digit)
    if list(choices) == list(range(choices[0], choices[0] + len(choices))):
        return words.compute(flow, "add", place, choices[0])
    return words.read_byte(flow, strings.read_row(make_text(choices)), place)


def _split(flow: Flow, index: Value, candidates: Candidates) -> list[Value]:
    """Return the digits of the index, the most significant first.

    Idle lanes and a device's trials go beyond the last index. They get a valid candidate, so the intervals hold.
    """
    bases, size = candidates.lengths, candidates.size
    rest = integers.combine_bits(flow, "and", index, make_int(2 ** (size - 1).bit_length() - 1))
    digits = []
    for base in reversed(bases[1:]):
        digits.append(division.take_modulo(flow, rest, make_int(base)))
        rest = division.floor_divide(flow, rest, make_int(base))
    digits.append(strings.calculate(flow, "min", rest, make_int(bases[0] - 1)))
    return digits[::-1]
