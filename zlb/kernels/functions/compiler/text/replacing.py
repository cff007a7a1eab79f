"""`replace`. In a template, Python finds the places while compiling. Other texts are scanned by `library.replace`.

A template is a constant, or a text that was joined from constants and from pieces that cannot be part of a match, such
as the digits that an earlier `replace` has put in.
"""

from functools import partial, reduce

from zlb.kernels.functions.compiler import integers, numbers
from zlb.kernels.functions.compiler.flow import ROOM_MAX, Flow
from zlb.kernels.functions.compiler.text import library, strings
from zlb.kernels.functions.compiler.values import TEXT_MAX, WORD_MAX, Value, make_int, make_text

ALL = make_int(-1)


def replace(flow: Flow, text: Value, old: Value, new: Value, count: Value = ALL, /) -> Value:
    count = integers.require(flow, numbers.read_index(flow, count), -WORD_MAX, WORD_MAX, "such a count")
    text = strings.open_text(flow, text, allows_utf8=True)
    if filled := _fill_template(flow, text, old, new, count):
        return filled
    if text.text.lo > ROOM_MAX:  # it would be compiled for each room in vain
        flow.give_up(f"this replace() in a text of more than {ROOM_MAX} bytes")
    return flow.inline(library.replace, text, old, new, count)


def _fill_template(flow: Flow, text: Value, old: Value, new: Value, count: Value) -> Value | None:
    """Return None if the text is no template."""
    wanted, remaining = strings.read_plain(old), strings.read_plain(count)
    if not (type(wanted) is new.type.kind is text.type.kind and wanted and type(remaining) is int):
        return None
    new = strings.open_text(flow, new, allows_utf8=True)
    wanted_codes = strings.open_text(flow, old, allows_utf8=True).text.codes
    pieces = []
    for piece in strings.list_pieces(flow, text):
        constant = strings.read_plain(piece)
        if constant is not strings.VARYING:
            first, *others = constant.split(wanted, remaining)
            remaining -= len(others)
            pieces.append(make_text(first))
            for other in others:
                pieces += new, make_text(other)
        elif piece.text.lo > 0 and not piece.text.codes & wanted_codes:
            pieces.append(piece)
        else:
            return None
    if sum(piece.text.hi for piece in pieces) > TEXT_MAX:
        return None
    return reduce(partial(strings.concatenate, flow), pieces)
