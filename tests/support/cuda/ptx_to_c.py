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
#include <setjmp.h>
#include <stdint.h>
typedef uint8_t u8; typedef uint16_t u16; typedef uint32_t u32; typedef uint64_t u64; typedef unsigned __int128 u128;
typedef int8_t s8; typedef int16_t s16; typedef int32_t s32; typedef int64_t s64; typedef __int128 s128;

static struct allocation {{ u8 *start; u64 size; }} *allocations;
static jmp_buf on_error;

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

static u64 field(u32 first, u32 length) {{
    u128 ones = length > 64 ? ~(u64)0 : ((u128)1 << length) - 1;
    return first > 63 ? 0 : ones << first;
}}
"""
LAUNCH = """
/* `step` has no factor in common with the number of threads, so each runs once. */
int launch(void *memory, void **parameters, u32 groups, u32 rows, u32 group_size, u64 first, u64 step) {
    u64 width = (u64)groups * group_size, total = width * rows;
    int error = setjmp(on_error);
    if (error) return error;
    allocations = memory;
    for (u64 count = 0, at = first; count < total; count++, at = (at + step) % total)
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
    "mul.lo": "({wide}){a} * {b}",
    "mul.wide": "({wide}){a} * {b}",
    "mul.hi": "({wide}){a} * {b} >> {bits}",
    "mad.lo": "({wide}){a} * {b} + {c}",
    "mad.wide": "({wide}){a} * {b} + {raw[2]}",
    "div": "{a} / {b}",
    "rem": "{a} % {b}",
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
    "bfi": "{b} & ~field((u8){raw[2]}, (u8){raw[3]}) | (u64){a} << {raw[2]} & field((u8){raw[2]}, (u8){raw[3]})",
}
"""By the opcode without its types. `a`, `b` and `c` are the sources, converted to the last type."""
UNSIGNED_VALUES = {"bfe": "({a} & field((u8){raw[1]}, (u8){raw[2]})) >> {raw[1]}"}
LOADS = "ld.global", "ld.global.nc", "ld.global.nc.v2", "ld.global.nc.v4"
ATOMIC_ADDITIONS = "atom.global.add", "atom.relaxed.gpu.global.add"


class UnknownPtx(Exception):
    """Raised for a statement whose meaning the translator does not know."""


class Translation(NamedTuple):
    """C with the function `launch`, and the size of each of the kernel's parameters."""

    source: str
    parameter_bytes: list[int]


def translate(ptx):
    text = re.sub(r"//.*|^\s*\.(loc|pragma)\b.*", "", ptx, flags=re.MULTILINE)
    entry = re.search(r"\.entry search\((.*?)\)\s*\{(.*?)\n\}\s*(\.file|\.section|\Z)", text, re.DOTALL)
    if entry is None:
        raise UnknownPtx("there is no kernel named search")
    sizes = [int(bits) // 8 for bits in re.findall(r"\.param \.[usb](\d+)", entry[1])]
    body = re.sub(r"%(n?tid|n?ctaid)\.", r"\1_", entry[2]).replace("%", "").replace("$", "")
    statements = [_translate_statement(part) for part in re.split(r";|(?<=:)\s", body)]
    registers = ", ".join(f"u32 {name}" for name in SPECIAL_REGISTERS)
    thread = f"static void thread(void **parameters, {registers}) {{\n" + "\n".join(statements) + "\n}\n"
    return Translation(RUNTIME + thread + LAUNCH, sizes)


def _translate_statement(text):
    """PTX's braces open scopes for registers, as those of C do."""
    braces, statement = re.fullmatch(r"([\s{}]*)(.*?)\s*", text, re.DOTALL).groups()
    braces = "".join(braces.split())
    if not statement:
        return braces
    if statement.endswith(":"):
        return f"{braces}{statement};"
    if declared := re.fullmatch(r"\.reg\s+\.(pred|[usb]\d+)\s+(.*)", statement):
        return braces + _declare(*declared.groups())
    guard, opcode, rest = re.fullmatch(r"(?:@(\S+)\s+)?(\S+)\s*(.*)", statement, re.DOTALL).groups()
    effect = _translate_instruction(opcode, re.findall(r"\{[^}]*\}|\[[^]]*\]|[^,\s]+", rest))
    return f"{braces}if ({guard}) {{ {effect}; }}" if guard else f"{braces}{effect};"


def _declare(kind, names):
    if numbered := re.fullmatch(r"(\w+)<(\d+)>", names):
        names = ", ".join(f"{numbered[1]}{number}" for number in range(int(numbered[2])))
    return f"{'u8' if kind == 'pred' else 'u' + kind[1:]} {names};"


def _translate_instruction(opcode, operands):
    name, suffix = re.fullmatch(r"(.*?)((?:\.(?:pred|[usb]\d+))*)", opcode).groups()
    kinds = [kind.replace("pred", "u8").replace("b", "u") for kind in suffix.split(".")[1:]]
    if name in ("bra", "bra.uni"):
        return f"goto {operands[0]}"
    if name == "ret":
        return "return"
    if not kinds:
        raise UnknownPtx(opcode)
    if name.startswith(("ld.", "st.", "atom.")):
        return _translate_access(name, kinds[0], operands)
    if name == "mov" and "{" in "".join(operands):
        return _translate_packing(int(kinds[0][1:]), *operands)
    known = VALUES | UNSIGNED_VALUES if kinds[-1].startswith("u") else VALUES
    if name not in known:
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


def _translate_access(name, kind, operands):
    size = int(kind[1:]) // 8
    if name == "ld.param" and (parameter := re.fullmatch(r"\[search_param_(\d+)\]", operands[1])):
        return f"{operands[0]} = *({kind} *)parameters[{parameter[1]}]"
    if name == "st.global":
        return f"*({kind} *)locate({operands[0][1:-1]}, {size}) = {operands[1]}"
    if name in ATOMIC_ADDITIONS:
        place = f"({kind} *)locate({operands[1][1:-1]}, {size})"
        return f"{operands[0]} = __sync_fetch_and_add({place}, {operands[2]})"
    if name not in LOADS:
        raise UnknownPtx(name)
    targets = _split_vector(operands[0])
    loads = "; ".join(f"{target} = at[{index}]" for index, target in enumerate(targets))
    return f"{{ {kind} *at = locate({operands[1][1:-1]}, {size * len(targets)}); {loads}; }}"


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
