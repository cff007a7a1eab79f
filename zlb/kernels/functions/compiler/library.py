"""Built-in functions and operators, written in the Python that the compiler translates. zlb never calls them.

Each call is translated with its own types, so a test of a type costs nothing. `raise` gives up, and Python then raises
its own exception. An intrinsic translates each function that has no body.
"""

import math
import operator
from typing import Any

import numpy as np

from zlb.kernels.functions.compiler.registry import translates, translates_method

MISSING = object()
"""The default of an argument for which None is a value."""
PLACE_MASK = 2**32 - 1
"""It changes no place in a list, but tells the compiler that such a number cannot overflow."""


def unsupported(what: str) -> Any:
    """Give up for want of a translation."""


def as_sequence(value: Any) -> Any:
    """Return a value whose items have the indices from 0, or give up."""


def fix_order(items: Any) -> Any:
    """Return a global set as a tuple, and any other value as it is."""


def list_keys(keyed: Any) -> Any:
    """Return the sorted keys of a global set or dict."""


def list_values(mapping: Any) -> Any:
    """Return the values of a global dict, in the order of its sorted keys."""


def delete_item(items: Any, index: Any) -> None:
    """Remove an item of a list. The index counts from the start, and is valid."""


def truncate(items: Any, length: Any) -> None:
    """Shorten a list to that length."""


def allocate_items(items: Any, length: Any) -> None:
    """Give an empty list a length. The caller must then store every item."""


def count_trailing_zeros(integer: Any) -> Any:
    """Return the exponent of the greatest power of two that divides an integer other than 0."""


def call_c_log(number: Any) -> Any:
    """Return the natural logarithm."""


def is_wide(modulus: Any) -> Any:
    """Return whether the type of a modulus allows products of more than a word."""


def prepare_modulus(modulus: Any) -> Any:
    """Return what `multiply_modulo` needs of a positive modulus."""


def multiply_modulo(a: Any, b: Any, prepared: Any) -> Any:
    """Return the product of two remainders, as a remainder."""


def sort_letters(text: Any, reverse: Any) -> Any:
    """Return `sorted(text, reverse=reverse)` for a string."""


# Integers


def power(base: Any, exponent: Any) -> Any:
    result = 1
    while exponent:
        if exponent & 1:
            result *= base
        base *= base
        exponent >>= 1
    return result


@translates("builtins.pow")
def power_modulo(base: Any, exp: Any, mod: Any = None) -> Any:
    if mod is None:
        return base**exp
    if not (isinstance(base, int) and isinstance(exp, int) and isinstance(mod, int)):
        unsupported("pow() of anything but Python's integers")
    result = 1 % mod
    base %= mod
    if exp < 0:
        base = invert_modulo(base, abs(mod)) % mod
    exp = abs(exp)
    if is_wide(abs(mod)):
        remainder = power_wide(base if mod > 0 or base == 0 else base - mod, exp, abs(mod))
        return remainder if mod > 0 or remainder == 0 else remainder + mod
    while exp:
        if exp & 1:
            result = result * base % mod
        base = base * base % mod
        exp >>= 1
    return result


def power_wide(base: Any, exp: Any, modulus: Any) -> Any:
    prepared, result = prepare_modulus(modulus), int(modulus > 1)
    while exp:
        if exp & 1:
            result = multiply_modulo(result, base, prepared)
        base = multiply_modulo(base, base, prepared)
        exp >>= 1
    return result


def invert_modulo(number: Any, modulus: Any) -> Any:
    factor, next_factor = 1, 0
    number %= modulus
    while modulus:
        factor, next_factor = next_factor, factor - number // modulus * next_factor
        number, modulus = modulus, number % modulus
    if number != 1:
        raise ValueError
    return factor


@translates("builtins.divmod")
def divide_with_remainder(a: Any, b: Any, /) -> Any:
    return a // b, a % b


@translates("math.isqrt")
def isqrt(n: Any, /) -> Any:
    n = operator.index(n)
    if n < 0:
        raise ValueError
    if n < 2**64:
        word = n & (2**64 - 1)
        root = int(math.sqrt(word)) & (2**33 - 1)  # never too small
        return root - 1 if root == 2**32 or (root * root) & (2**64 - 1) > word else root
    root = 1 << (n.bit_length() + 1) // 2
    while (better := (root + n // root) >> 1) < root:
        root = better
    return root


@translates("math.gcd")
def gcd(*integers: Any) -> Any:
    if len(integers) == 2:
        return gcd_of_two(integers[0], integers[1])
    divisor = 0
    for integer in integers:
        divisor = gcd_of_two(integer, divisor)
    return divisor


def gcd_of_two(a: Any, b: Any) -> Any:
    a, b = abs(operator.index(a)), abs(operator.index(b))
    if a == 0 or b == 0:
        return a | b
    shared = count_trailing_zeros(a | b)  # Stein's algorithm, which does not divide
    a >>= count_trailing_zeros(a)
    while b:
        b >>= count_trailing_zeros(b)
        a, b = min(a, b), abs(b - a)
    return a << shared


@translates("math.lcm")
def lcm(*integers: Any) -> Any:
    multiple = 1
    for integer in integers:
        size = abs(operator.index(integer))
        multiple = multiple // gcd_of_two(multiple, size) * size if size else 0
    return multiple


@translates("math.factorial")
def factorial(n: Any, /) -> Any:
    if not 0 <= operator.index(n) < 2**31:
        raise ValueError
    product = 1
    for factor in range(2, operator.index(n) + 1):
        product *= factor
    return product


@translates("math.comb")
def comb(n: Any, k: Any, /) -> Any:
    n, k = operator.index(n), operator.index(k)
    if n < 0 or k < 0:
        raise ValueError
    count = int(k <= n)
    for taken in range(min(k, n - k)):
        count = count * (n - taken) // (taken + 1)
    return count


# Floats


def reduce_float(a: Any, b: Any) -> Any:
    rest = math.fmod(a, b)
    if rest == 0:
        return 0.0 if b > 0 else -0.0
    return rest + b if (rest < 0) != (b < 0) else rest


def divide_floats(a: Any, b: Any) -> Any:
    rest = math.fmod(a, b)
    quotient = (a - rest) / b
    if rest != 0 and (rest < 0) != (b < 0):
        quotient -= 1.0
    if quotient == 0:
        return 0.0 * (a / b)
    whole = float(round_down(quotient))
    return whole + 1.0 if quotient - whole > 0.5 else whole


@translates("math.floor")
def round_down(number: Any, /) -> Any:
    if isinstance(number, int):
        return int(number)
    whole = int(float(number))
    return whole - 1 if float(whole) > float(number) else whole


@translates("math.ceil")
def round_up(number: Any, /) -> Any:
    if isinstance(number, int):
        return int(number)
    whole = int(float(number))
    return whole + 1 if float(whole) < float(number) else whole


@translates("builtins.round")
def round_to_even(number: Any) -> Any:
    if isinstance(number, int | np.integer):
        return int(number)
    if not isinstance(number, float):
        unsupported("round() of this type")
    whole = int(number)
    excess = abs(number - float(whole))
    if excess > 0.5 or (excess == 0.5 and whole & 1):
        return whole + 1 if number > 0 else whole - 1
    return whole


@translates("math.log")
def take_logarithm(number: Any, base: Any = MISSING, /) -> Any:
    return call_c_log(number) if base is MISSING else call_c_log(number) / call_c_log(base)


@translates("math.fabs")
def take_magnitude(number: Any, /) -> Any:
    if type(number) is str:
        raise TypeError
    return abs(float(number))


@translates_method("is_integer", float, np.float64)
def is_integer(number: Any, /) -> Any:
    if abs(number) < 2.0**52:
        return float(int(number)) == float(number)
    return float(number) - float(number) == 0


# Reductions


@translates("builtins.sum")
def add_up(items: Any, /, start: Any = 0) -> Any:
    if type(start) is str or type(start) is bytes:
        raise TypeError
    total, lost, is_first = start, 0.0, True
    for item in items:
        if not (type(total) is float or type(item) is float):
            total = total + item
        elif type(item) is not float:
            unsupported("a sum of floats and other numbers")
        elif type(total) is float and type(start) in (int, float):
            more = total + item
            lost += (total - more) + item if abs(total) >= abs(item) else (item - more) + total
            total = more
        elif is_first and type(total) is int and abs(total) < 2**31:
            total = total + item
        else:
            unsupported("a sum of floats and other numbers")
        is_first = False
    if type(total) is float and lost != 0 and lost - lost == 0:
        return total + lost
    return total


@translates("math.prod")
def multiply_all(items: Any, /, *, start: Any = 1) -> Any:
    for item in items:
        start = start * item
    return start


@translates("builtins.all")
def are_all_true(items: Any, /) -> Any:
    for item in items:  # noqa: SIM110 - this is `all`
        if not item:
            return False
    return True


@translates("builtins.any")
def is_any_true(items: Any, /) -> Any:
    for item in items:  # noqa: SIM110 - this is `any`
        if item:
            return True
    return False


@translates("builtins.min")
def find_least(*items: Any) -> Any:
    if len(items) == 2:
        return items[1] if items[1] < items[0] else items[0]  # noqa: FURB136 - this is `min`
    return find_first(items[0] if len(items) == 1 else items, operator.lt)


@translates("builtins.max")
def find_greatest(*items: Any) -> Any:
    if len(items) == 2:
        return items[1] if items[1] > items[0] else items[0]  # noqa: FURB136 - this is `max`
    return find_first(items[0] if len(items) == 1 else items, operator.gt)


def find_first(items: Any, precedes: Any) -> Any:
    best, is_empty = None, True
    for item in items:
        if is_empty or precedes(item, best):
            best, is_empty = item, False
    if best is None:
        raise ValueError
    return best


@translates("functools.reduce")
def fold(function: Any, items: Any, result: Any = MISSING, /) -> Any:
    for item in items:
        result = item if result is MISSING else function(result, item)
    if result is MISSING:
        raise TypeError
    return result


# Iterators


def is_iterator(value: Any) -> Any:
    """Return whether a value is a generator, kept or not."""


def keep(generator: Any) -> Any:
    """Return a generator as one that can be asked for its items one by one."""


def require_iterable(items: Any) -> Any:
    """A built-in iterator checks its arguments at once. So it is no generator, but returns one."""
    if not is_iterator(items) and type(items) is not dict:
        as_sequence(fix_order(items))
    return items


@translates("builtins.iter")
def make_iterator(items: Any, /) -> Any:
    if is_iterator(items):
        return keep(items)
    if type(items) is dict:
        unsupported("an iterator over a dict")
    return keep(go_through(as_sequence(fix_order(items))))


def go_through(items: Any) -> Any:
    at = 0
    while at < len(items):
        at += 1
        yield items[at - 1]


@translates("builtins.next")
def take_next(iterator: Any, default: Any = MISSING, /) -> Any:
    if not is_iterator(iterator):
        return type(iterator).__next__(iterator)
    for item in iterator:
        return item
    if default is MISSING:
        raise StopIteration
    return default


@translates("builtins.enumerate")
def count_items(iterable: Any, start: Any = 0) -> Any:
    return number_items(require_iterable(iterable), operator.index(start))


def number_items(items: Any, number: Any) -> Any:
    for item in items:
        yield number, item
        number += 1


@translates("itertools.count")
def count_from(start: Any = 0, step: Any = 1) -> Any:
    if type(start) is not int or type(step) is not int:
        unsupported("count() of anything but Python's integers")
    return count_up(start, step)


def count_up(number: Any, step: Any) -> Any:
    while True:
        yield number
        number += step


@translates("builtins.zip")
def pair_items(first: Any, second: Any, /) -> Any:
    if is_iterator(second):
        return pair_with_iterator(require_iterable(first), keep(second))
    return pair_with_sequence(require_iterable(first), as_sequence(fix_order(second)))


def pair_with_iterator(first: Any, second: Any) -> Any:
    for item in first:
        for other in second:
            yield item, other
            break
        else:
            return


def pair_with_sequence(first: Any, others: Any) -> Any:
    at = 0
    for item in first:
        if at >= len(others):
            return
        yield item, others[at]
        at += 1  # noqa: SIM113 - `enumerate` is a further loop to translate


@translates("builtins.reversed")
def reverse_items(sequence: Any, /) -> Any:
    """This is no generator, because `reversed` reads the length at once."""
    items = as_sequence(sequence)
    return read_backwards(items, len(items))


def read_backwards(items: Any, length: Any) -> Any:
    for at in range(length - 1, -1, -1):
        yield items[at]


@translates("builtins.map")
def map_items(function: Any, items: Any, /) -> Any:
    return apply_to_each(function, require_iterable(items))


def apply_to_each(function: Any, items: Any) -> Any:
    for item in items:
        yield function(item)


@translates("builtins.filter")
def filter_items(function: Any, items: Any, /) -> Any:
    return select_items(function, require_iterable(items))


def select_items(function: Any, items: Any) -> Any:
    for item in items:
        if item if function is None else function(item):
            yield item


# Sequences


def measure_range(start: Any, stop: Any, step: Any) -> Any:
    if step == 1:
        return stop - start if start < stop else 0
    if step > 0:
        return (stop - start - 1) // step + 1 if start < stop else 0
    return (start - stop - 1) // -step + 1 if start > stop else 0


def is_in_range(item: Any, numbers: Any) -> Any:
    if type(item) is not int:
        unsupported("a search for anything but an integer in a range")
    if numbers.start <= item < numbers.stop if numbers.step > 0 else numbers.stop < item <= numbers.start:
        return (item - numbers.start) % numbers.step == 0
    return False


def is_same(a: Any, b: Any) -> Any:
    """Compare as containers do. For them a NaN equals itself, but no other NaN."""
    if isinstance(a, float) and a != a:
        raise ValueError
    return bool(a == b)


def is_in(item: Any, items: Any) -> Any:
    return is_any_true(is_same(other, item) for other in items)


def find_key(keys: Any, key: Any) -> Any:
    """Return the index of a key among sorted ones, or -1."""
    if type(key) is not str and type(key) is not bytes:
        if not isinstance(key, int | np.integer):
            unsupported("a key that is neither an integer nor text")
        key = int(key)
    low, size = 0, len(keys)
    while size > 1:
        half = size >> 1
        low = low + half if keys[low + half] <= key else low
        size -= half
    return low if len(keys) and keys[low] == key else -1


def has_key(key: Any, keyed: Any) -> Any:
    return find_key(list_keys(keyed), key) >= 0


def look_up(mapping: Any, key: Any) -> Any:
    at = find_key(list_keys(mapping), key)
    if at < 0:
        raise KeyError
    return list_values(mapping)[at]


def look_up_or(mapping: Any, key: Any, default: Any = None, /) -> Any:
    at = find_key(list_keys(mapping), key)
    return default if at < 0 else list_values(mapping)[at]


def compare_sequences(a: Any, b: Any, compare: Any) -> Any:
    for at in range(min(len(a), len(b))):
        if not is_same(a[at], b[at]):
            return compare is operator.ne if compare in (operator.eq, operator.ne) else compare(a[at], b[at])
    return compare(len(a), len(b))


@translates_method("count", list, tuple)
def count_equal(items: Any, item: Any, /) -> Any:
    return add_up(1 for other in items if is_same(other, item))


@translates_method("index", list, tuple)
def find_index(items: Any, item: Any, /) -> Any:
    for at in range(len(items)):
        if is_same(items[at], item):
            return at
    raise ValueError


# Lists


@translates("builtins.list")
@translates_method("copy", list)
def make_list(items: Any = (), /) -> Any:
    return [item for item in items]  # noqa: C416 - this is `list`


def join_lists(first: Any, second: Any) -> Any:
    return extend_in_place(make_list(first), second)


def repeat_list(items: Any, times: Any) -> Any:
    repeated: Any = []
    size = len(items)
    allocate_items(repeated, size * max(times, 0))
    for at in range(len(repeated)):
        repeated[at] = items[0] if size == 1 else items[at % size]
    return repeated


def extend_in_place(items: Any, more: Any) -> Any:
    if type(more) is list:  # which may be the same list
        for at in range(len(more)):
            items.append(more[at])
    else:
        for item in more:
            items.append(item)
    return items


def extend(items: Any, more: Any, /) -> None:
    extend_in_place(items, more)


def pop(items: Any, index: Any = -1, /) -> Any:
    item = items[index]
    place = operator.index(index)
    delete_item(items, place + len(items) if place < 0 else place)
    return item


def insert(items: Any, index: Any, item: Any, /) -> None:
    place = limit_index(index, len(items), 0, len(items))
    items.append(item)
    for at in range(len(items) - 1, place, -1):
        items[at] = items[at - 1]
    items[place] = item


def reverse(items: Any, /) -> None:
    for at in range(len(items) >> 1):
        items[at], items[~at] = items[~at], items[at]


def limit_index(index: Any, length: Any, least: Any, most: Any) -> Any:
    number = operator.index(index)
    return max(least, min(most, number + length if number < 0 else number))


def take_slice(items: Any, start: Any, stop: Any, step: Any) -> Any:
    if type(items) is not list:
        unsupported("a slice of anything but a list")
    step = 1 if step is None else operator.index(step)
    length = len(items)
    least, most = (0, length) if step > 0 else (-1, length - 1)
    first, end = (least, most) if step > 0 else (most, least)
    first = first if start is None else limit_index(start, length, least, most)
    end = end if stop is None else limit_index(stop, length, least, most)
    return [items[at] for at in range(first, end, step)]


def sort_in_place(items: Any, /, *, reverse: Any = False) -> None:
    """Shell's sort. It is not stable, so equal items must not differ in any way."""
    for item in items:
        if type(item) is not type(items[0]) or not isinstance(item, (int, np.integer, str, bytes)):
            unsupported("sorting anything but integers or texts of one type")
    is_descending = operator.index(reverse) != 0
    gap = len(items)
    while gap > 1:
        gap = gap * 3 // 7 if gap > 12 else 1
        for last in range(gap, len(items)):
            item, at = items[last], last
            while at >= gap and (items[at - gap] < item if is_descending else item < items[at - gap]):
                items[at] = items[at - gap]
                at -= gap
            items[at] = item


@translates("builtins.sorted")
def sort_items(iterable: Any, /, *, reverse: Any = False) -> Any:
    if type(iterable) is str:
        return sort_letters(iterable, reverse)
    items = make_list(iterable)
    sort_in_place(items, reverse=reverse)
    return items


# Arrays


def fill_array(array: Any, item: Any) -> Any:
    for at in range(len(array)):
        if array.ndim > 1:
            fill_array(array[at], item)
        else:
            array[at] = item
    return array


@translates("numpy.ones")
def make_ones(shape: Any, dtype: Any = float) -> Any:
    return fill_array(np.zeros(shape, dtype), 1)


@translates("numpy.full")
def make_full(shape: Any, fill_value: Any, dtype: Any = None) -> Any:
    return fill_array(np.zeros(shape, type(fill_value) if dtype is None else dtype), fill_value)


@translates("numpy.arange")
def make_steps(*bounds: Any, dtype: Any = int) -> Any:
    for bound in bounds:
        if type(bound) is not int or abs(bound) >= 2**31:
            unsupported("np.arange() of anything but small Python integers")
    return make_array(range(*bounds), dtype)


@translates("numpy.array")
def make_array(items: Any, /, dtype: Any = None) -> Any:
    if len(as_sequence(items)) == 0 or type(items) in (bytes, bytearray):
        unsupported("np.array() of no numbers")
    array = np.zeros(len(items), type(items[0]) if dtype is None else dtype)
    for at in range(len(items)):
        if dtype is None and type(items[at]) is not type(items[0]):
            unsupported("np.array() of mixed types")
        array[at] = items[at]
    return array


@translates_method("copy", np.ndarray)
def copy_array(array: Any, /) -> Any:
    return make_array(array)


# Recursion


class Recursion:
    """The stack of a function that calls itself. See `recursion.py`."""

    _latest: Any
    """The last result that is known. Most calls need no other, so it joins `_results` only before a further call."""

    def __init__(self, arguments: Any, room: Any) -> None:
        self._arguments = arguments
        self._room = room
        """The frames that Python certainly has left."""
        self._callers: Any = []
        self._results: Any = []
        """Those of the calls that each caller has made so far, and then those of the present call."""
        self._first = self._next = self._end = 0
        """The places of the present call's results: its first, the one that its attempt needs next, and their end."""

    def begin(self) -> Any:
        self._next = self._first
        return self._arguments

    def has_result(self) -> Any:
        return self._next < self._end

    def take_result(self) -> Any:
        place = self._next
        self._next = (place + 1) & PLACE_MASK
        return self._latest if self._next == self._end else self._results[place]

    def count_room(self, frames: Any) -> Any:
        room = self._room - frames
        if room < 0:
            unsupported("such deep recursion")
        return room & PLACE_MASK

    def descend(self, arguments: Any, frames: Any) -> None:
        if self._first < self._end:
            truncate(self._results, self._end - 1)
            self._results.append(self._latest)
        self._callers.append((self._arguments, self._first, self._room))
        self._arguments, self._first, self._room = arguments, self._end, self.count_room(frames)

    def replace(self, arguments: Any, frames: Any) -> None:
        self._arguments, self._end, self._room = arguments, self._first, self.count_room(frames)

    def is_outermost(self) -> Any:
        return not self._callers

    def ascend(self, result: Any) -> None:
        self._latest, self._end = result, (self._first + 1) & PLACE_MASK
        self._arguments, self._first, self._room = self._callers[-1]
        truncate(self._callers, len(self._callers) - 1)


# For intrinsics, which reach the translation of a call only through a function


def call(function: Any, *arguments: Any) -> Any:
    return function(*arguments)


def represent(value: Any) -> Any:
    return repr(value)


def finish_dataclass(instance: Any) -> None:
    instance.__post_init__()


def spell_item(style: Any, item: Any) -> Any:
    """Return the text of a list's item in a `containers.Style`."""


def spell_items(style: Any, items: Any, separator: Any) -> Any:
    return separator.join(spell_item(style, item) for item in items) if items else None
