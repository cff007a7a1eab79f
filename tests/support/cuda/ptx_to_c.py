"""Translates PTX to C, one statement for each instruction, so that a CPU runs the very code that a GPU gets.

It accepts only the instructions, and the modifiers of each, whose meaning is written down here. A device address is the
number of an allocation in its high half, and an offset in its low half. So each access is checked for its bounds and
its alignment, and the host cannot follow such an address.
"""

import re
from typing import NamedTuple

ILLEGAL_ADDRESS, MISALIGNED_ADDRESS = 700, 716
ALLOCATIONS_MAX = 1 << 16
RUNTIME = f"""
#include <math.h>
#include <setjmp.h>
#include <stdint.h>
typedef uint8_t u8; typedef uint16_t u16; typedef uint32_t u32; typedef uint64_t u64; typedef unsigned __int128 u128;
typedef int8_t s8; typedef int16_t s16; typedef int32_t s32; typedef int64_t s64; typedef __int128 s128;

static struct allocation {{ u8 *start; u64 size; }} *allocations;
static jmp_buf on_error;
static u8 carry;

static double as_double(u64 bits) {{ return *(double *)&bits; }}
static u64 as_bits(double value) {{ return *(u64 *)&value; }}

static void *locate(u64 address, u64 size) {{
    u64 number = address >> 32, offset = (u32)address;
    if (address % size) longjmp(on_error, {MISALIGNED_ADDRESS});
    if (number >= {ALLOCATIONS_MAX} || offset + size > allocations[number].size) longjmp(on_error, {ILLEGAL_ADDRESS});
    return allocations[number].start + offset;
}}

static u32 permute(u64 bytes, u32 selectors) {{
    u32 result = 0;
    for (int at = 0; at < 4; at++, selectors >>= 4) {{
        u8 byte = bytes >> 8 * (selectors & 7);
        result |= (u32)(selectors & 8 ? (byte >> 7) * 255 : byte) << 8 * at;
    }}
    return result;
}}

static u32 look_up(u32 x, u32 y, u32 z, u8 table) {{
    u32 result = 0;
    for (int row = 0; row < 8; row++)
        if (table >> row & 1) result |= (row & 4 ? x : ~x) & (row & 2 ? y : ~y) & (row & 1 ? z : ~z);
    return result;
}}

static u64 field(u32 first, u32 length) {{
    u128 ones = length > 64 ? ~(u64)0 : ((u128)1 << length) - 1;
    return first > 63 ? 0 : ones << first;
}}
"""
LAUNCH = """
/* `step` has no factor in common with the number of threads, so each runs once. */
int launch(void *memory, void **parameters, u32 groups, u32 rows, u32 group_size, u64 first, u64 step,
           u64 wanted) {
    u64 width = (u64)groups * group_size, total = width * rows;
    int error = setjmp(on_error);
    if (error) return error;
    allocations = memory;
    place_variables();
    for (u64 count = 0, at = first; count < wanted; count++, at = (at + step) % total)
        thread(parameters, at % width % group_size, group_size, at % width / group_size, at / width, groups);
    return 0;
}
"""
SPECIAL_REGISTERS = "tid_x", "ntid_x", "ctaid_x", "ctaid_y", "nctaid_x"
COMPARISONS = {"eq": "==", "ne": "!=", "lt": "<", "le": "<=", "gt": ">", "ge": ">="}
VALUES = {
    **{f"setp.{name}": f"{{a}} {sign} {{b}}" for name, sign in COMPARISONS.items()},
    "mov": "{a}",
    "cvt": "{a}",
    "cvta.to.global": "{a}",
    "add": "{a} + {b}",
    "sub": "{a} - {b}",
    "neg": "-{a}",
    "abs": "{a} < 0 ? -{a} : {a}",
    "popc": "__builtin_popcountll({a})",
    "clz": "{a} ? __builtin_clzll({a}) - 64 + {bits} : {bits}",
    "lop3": "look_up({a}, {b}, {c}, {raw[3]})",
    "cvta.global": "{a}",
    "cvta.local": "{a}",
    "cvta.to.local": "{a}",
    "shf.l.clamp": "((u64){b} << 32 | {a}) << ({c} < 32 ? {c} : 32) >> 32",
    "shf.r.clamp": "((u64){b} << 32 | {a}) >> ({c} < 32 ? {c} : 32)",
    "mul.lo": "({wide}){a} * {b}",
    "mul.wide": "({wide}){a} * {b}",
    "mul.hi": "({wide}){a} * {b} >> {bits}",
    "mad.lo": "({wide}){a} * {b} + {c}",
    "mad.wide": "({wide}){a} * {b} + {raw[2]}",
    "div": "{b} ? {a} / {b} : -1",
    "rem": "{b} ? {a} % {b} : -1",
    "min": "{a} < {b} ? {a} : {b}",
    "max": "{a} > {b} ? {a} : {b}",
    "selp": "{raw[2]} ? {a} : {b}",
    "and": "{a} & {b}",
    "or": "{a} | {b}",
    "xor": "{a} ^ {b}",
    "not": "~{a}",
    "shl": "(u32){raw[1]} < {bits} ? (u64){a} << (u32){raw[1]} : 0",
    "shr": "(u32){raw[1]} < {bits} ? {a} >> (u32){raw[1]} : {a} >> ({bits} - 1) >> 1",
    "shf.l.wrap": "((u64){b} << 32 | {a}) << ({c} & 31) >> 32",
    "shf.r.wrap": "((u64){b} << 32 | {a}) >> ({c} & 31)",
    "prmt": "permute((u64){b} << 32 | {a}, {c})",
    "prmt.f4e": "((u64){b} << 32 | {a}) >> 8 * ({c} & 3)",
    "bfi": "{b} & ~field((u8){raw[2]}, (u8){raw[3]}) | (u64){a} << {raw[2]} & field((u8){raw[2]}, (u8){raw[3]})",
}
"""By the opcode without its types. `a`, `b` and `c` are the sources, converted to the last type."""
UNSIGNED_VALUES = {"bfe": "({a} & field((u8){raw[1]}, (u8){raw[2]})) >> {raw[1]}"}
SIGNED_VALUES = {"bfe": "(s64)((u64){a} << 64 - {raw[1]} - {raw[2]}) >> 64 - {raw[2]}"}
"""LLVM gives it only constants, for a field within the word."""
CARRIES = {"add": "(u128){a} + {b}", "addc": "(u128){a} + {b} + carry"}
CARRIES |= {"sub": "(u128){a} - {b}", "subc": "(u128){a} - {b} - carry"}
"""With `.cc` they set the flag. The sources are unsigned."""
FLOAT_VALUES = {
    **{
        f"{name}.rn": f"{{a}} {sign} {{b}}"
        for name, sign in zip(("add", "sub", "mul", "div"), "+-*/", strict=True)
    },
    "fma.rn": "fma({a}, {b}, {c})",
    "rcp.rn": "1 / {a}",
    "sqrt.rn": "sqrt({a})",
    "neg": "-{a}",
    "abs": "fabs({a})",
    "copysign": "copysign({b}, {a})",
}
"""An addition or multiplication without `.rn` is unknown on purpose: the driver might fuse it with another."""
FLOAT_TESTS = {
    **{
        f"setp.{name}": f"!isunordered({{a}}, {{b}}) && {{a}} {sign} {{b}}"
        for name, sign in COMPARISONS.items()
    },
    **{
        f"setp.{name}u": f"isunordered({{a}}, {{b}}) || {{a}} {sign} {{b}}"
        for name, sign in COMPARISONS.items()
    },
    "setp.nan": "isunordered({a}, {b})",
    "setp.num": "!isunordered({a}, {b})",
}
ROUNDINGS = {"cvt.rzi": "trunc", "cvt.rmi": "floor", "cvt.rpi": "ceil", "cvt.rni": "nearbyint"}
LOAD = re.compile(r"ld(\.volatile)?(\.global(\.nc)?|\.const|\.local|\.param)?(\.v[24])?")
STORE = re.compile(r"st(\.global|\.local|\.param)?(\.v[24])?")
ATOMIC_ADDITION = re.compile(r"atom(\.relaxed\.(gpu|sys))?\.global\.add")
FUNCTION = re.compile(
    r"\.(?:entry|func)\s+(?:\((.*?)\)\s*)?(\w+)\s*\(([^{;]*?)\)\s*"
    r"(?:;|\{(.*?)\n\}(?=\s*(?:\.(?:visible|weak|func|entry|file|section)\b|\Z)))",
    re.DOTALL,
)
VARIABLE = re.compile(r"\.(?:const|global|local)\s+\.align \d+ \.b8\s+(\w+)\[(\d+)\](?: = (\{.*?\}))?;")
PARAMETER = re.compile(
    r"\.param\s+(?:\.align \d+ )?\.[usb](\d+)(?: \.ptr(?: \.global)? \.align \d+)?\s+(\w+)(?:\[(\d+)\])?"
)


class UnknownPtx(Exception):
    """Raised for a statement whose meaning the translator does not know."""


class Translation(NamedTuple):
    """C with the function `launch`, and the size of each of the kernel's parameters."""

    source: str
    parameter_bytes: list[int]


def translate(ptx):
    text = re.sub(r"//.*|^\s*\.(loc|pragma)\b.*", "", ptx, flags=re.MULTILINE)
    text = re.sub(r"%(n?tid|n?ctaid)\.", r"\1_", text).replace("%", "").replace("$", "")
    text = re.sub(r"\b0[dD]([0-9A-F]{16})\b", r"0x\1", text)
    parts = [RUNTIME, _translate_variables(VARIABLE.findall(text))]
    sizes = None
    for function in FUNCTION.finditer(VARIABLE.sub("", text)):
        result, name, listed, body = function.groups()
        parameters = PARAMETER.findall(f"{result or ''} {listed}")
        if name == "search":
            sizes = [int(bits) // 8 for bits, _, _ in parameters]
            registers = ", ".join(f"u32 {name}" for name in SPECIAL_REGISTERS)
            head = f"static void thread(void **parameters, {registers})"
            opening = [f"u8 *{one[1]} = parameters[{at}];" for at, one in enumerate(parameters)]
        else:
            head = f"static void {name}({', '.join(f'u8 *{one[1]}' for one in parameters)})"
            opening = []
        if body is None:
            parts.append(f"{head};")
        else:
            statements = map(_translate_statement, re.split(r";|(?<=:)\s(?!\s*\.branchtargets)", body))
            parts += [head, "{", *opening, *statements, "}"]
    if sizes is None:
        raise UnknownPtx("there is no kernel named search")
    return Translation("\n".join([*parts, LAUNCH]), sizes)


def _translate_variables(variables):
    """They take the last allocations. Threads run one after the other, so they can share a local variable."""
    lines, placements = [], []
    for at, (name, size, content) in enumerate(variables, 1):
        number = ALLOCATIONS_MAX - at
        lines.append(
            f"static u8 {name}_bytes[{size}] = {content or '{}'}; static const u64 {name} = {number}ul << 32;"
        )
        placements.append(f"allocations[{number}] = (struct allocation){{{name}_bytes, {size}}};")
    return "\n".join([*lines, "static void place_variables(void) {", *placements, "}"])


def _translate_statement(text):
    """PTX's braces open scopes for registers, as those of C do."""
    braces, statement = re.fullmatch(r"([\s{}]*)(.*?)\s*", text, re.DOTALL).groups()
    braces = "".join(braces.split())
    if not statement:
        return braces
    if statement.endswith(":"):
        return f"{braces}{statement};"
    if declared := re.fullmatch(r"\.reg\s+\.(pred|[usbf]\d+)\s+(.*)", statement):
        return braces + _declare(*declared.groups())
    if parameter := PARAMETER.fullmatch(statement):
        return f"{braces}u8 {parameter[2]}[{int(parameter[1]) // 8 * int(parameter[3] or 1)}];"
    if table := re.fullmatch(r"(\w+):\s*\.branchtargets(.*)", statement, re.DOTALL):
        labels = ", ".join(f"&&{label}" for label in re.findall(r"\w+", table[2]))
        return f"{braces}static void *{table[1]}[] = {{{labels}}};"
    if call := re.fullmatch(r"call(?:\.uni)?\s+(?:\((\w+)\),\s*)?(\w+),\s*\((.*)\)", statement, re.DOTALL):
        return f"{braces}{call[2]}({', '.join(filter(None, (call[1], call[3].strip())))});"
    guard, opcode, rest = re.fullmatch(r"(?:@(\S+)\s+)?(\S+)\s*(.*)", statement, re.DOTALL).groups()
    effect = _translate_instruction(opcode, re.findall(r"\{[^}]*\}|\[[^]]*\]|[^,\s]+", rest))
    return f"{braces}if ({guard}) {{ {effect}; }}" if guard else f"{braces}{effect};"


def _declare(kind, names):
    if numbered := re.fullmatch(r"(\w+)<(\d+)>", names):
        names = ", ".join(f"{numbered[1]}{number}" for number in range(int(numbered[2])))
    return f"{'u8' if kind == 'pred' else 'u' + kind[1:]} {names};"


def _translate_instruction(opcode, operands):
    opcode = opcode.replace("prmt.b32.f4e", "prmt.f4e.b32")  # the only modifier that follows its type
    name, suffix = re.fullmatch(r"(.*?)((?:\.(?:pred|[usbf]\d+))*)", opcode).groups()
    kinds = [kind.replace("pred", "u8").replace("b", "u") for kind in suffix.split(".")[1:]]
    if name in ("bra", "bra.uni"):
        return f"goto {operands[0]}"
    if name == "brx.idx":
        return f"goto *{operands[1]}[{operands[0]}]"
    if name == "ret":
        return "return"
    if not kinds:
        raise UnknownPtx(opcode)
    if name.partition(".")[0] in ("ld", "st", "atom"):
        return _translate_access(name, kinds[0].replace("f", "u"), operands)
    if name in ("mov", "selp"):
        kinds = [kind.replace("f", "u") for kind in kinds]
    if "f64" in kinds:
        return _translate_float(name, kinds, *operands)
    if name.endswith(".cc") or name in ("addc", "subc"):
        return _translate_carry(name, int(kinds[0][1:]), *operands)
    if name == "mov" and "{" in "".join(operands):
        return _translate_packing(int(kinds[0][1:]), *operands)
    known = VALUES | (UNSIGNED_VALUES if kinds[-1].startswith("u") else SIGNED_VALUES)
    if name not in known or kinds[-1].startswith("f"):
        raise UnknownPtx(opcode)
    target, *raw = operands
    kind = kinds[-1]
    bits = int(kind[1:])
    sources = dict(zip("abc", (f"({kind})({operand})" for operand in raw), strict=False))
    value = known[name].format(raw=raw, bits=bits, wide=f"{kind[0]}{2 * bits}", **sources)
    if suffix == ".pred":
        return f"{target} = ({value}) & 1"
    if name == "cvt":
        return f"{target} = ({kinds[0]})({value})"
    return f"{target} = {value}"


def _translate_float(name, kinds, target, *raw):
    """Registers hold the bits of a double."""
    sources = dict(zip("abc", (f"as_double({operand})" for operand in raw), strict=False))
    if name in FLOAT_TESTS:
        return f"{target} = {FLOAT_TESTS[name].format(**sources)}"
    if name in FLOAT_VALUES:
        return f"{target} = as_bits({FLOAT_VALUES[name].format(**sources)})"
    if name in ROUNDINGS and kinds == ["f64", "f64"]:
        return f"{target} = as_bits({ROUNDINGS[name]}({sources['a']}))"
    if name in ROUNDINGS and kinds == ["s64", "f64"]:  # it saturates
        rounded = f"{ROUNDINGS[name]}({sources['a']})"
        return (
            f"{target} = {rounded} >= 0x1p63 ? INT64_MAX : {rounded} >= -0x1p63 ? (s64){rounded} : INT64_MIN"
        )
    if name == "cvt.rn" and kinds[0] == "f64":
        return f"{target} = as_bits(({kinds[1]})({raw[0]}))"
    raise UnknownPtx(".".join([name, *kinds]))


def _translate_carry(name, bits, target, first, second):
    if name.removesuffix(".cc") not in CARRIES:
        raise UnknownPtx(name)
    value = CARRIES[name.removesuffix(".cc")].format(a=f"(u{bits})({first})", b=f"(u{bits})({second})")
    flag = f"carry = total >> {bits} & 1;" if name.endswith(".cc") else ""
    return f"{{ u128 total = {value}; {target} = total; {flag} }}"


def _translate_access(name, kind, operands):
    size = int(kind[1:]) // 8
    if ATOMIC_ADDITION.fullmatch(name):
        place = f"({kind} *)locate({operands[1][1:-1]}, {size})"
        return f"{operands[0]} = __sync_fetch_and_add({place}, {operands[2]})"
    if LOAD.fullmatch(name):
        registers, address = operands
        move = "{register} = at[{index}]"
    elif STORE.fullmatch(name):
        address, registers = operands
        move = "at[{index}] = {register}"
    else:
        raise UnknownPtx(name)
    parts = _split_vector(registers)
    moves = "; ".join(
        move.format(register=part, index=index) for index, part in enumerate(parts) if part != "_"
    )
    place = (
        f"(void *)({address[1:-1]})" if ".param" in name else f"locate({address[1:-1]}, {size * len(parts)})"
    )
    return f"{{ {kind} *at = {place}; {moves}; }}"


def _translate_packing(bits, target, source):
    """The lowest part of a register comes first, and `_` discards one."""
    parts = _split_vector(target if "{" in target else source)
    width = bits // len(parts)
    if "{" in target:
        moves = (f"{part} = (u64){source} >> {at * width}" for at, part in enumerate(parts) if part != "_")
        return "; ".join(moves)
    return f"{target} = " + " | ".join(
        f"(u64)(u{width})({part}) << {at * width}" for at, part in enumerate(parts)
    )


def _split_vector(operand):
    return [part.strip() for part in operand.strip("{}").split(",")]
