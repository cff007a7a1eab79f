"""The functions of a C compiler's runtime that LLVM calls in WebAssembly, as IR. There is no linker to add them."""

import re

from zlb.kernels.functions.compiler.values import WORD_MAX

PRODUCTS = """
define internal i64 @high_product(i64 %a, i64 %b) alwaysinline {
  %a0 = and i64 %a, 4294967295
  %a1 = lshr i64 %a, 32
  %b0 = and i64 %b, 4294967295
  %b1 = lshr i64 %b, 32
  %p00 = mul i64 %a0, %b0
  %p10 = mul i64 %a1, %b0
  %p01 = mul i64 %a0, %b1
  %p11 = mul i64 %a1, %b1
  %c0 = lshr i64 %p00, 32
  %first = add i64 %p10, %c0
  %kept = and i64 %first, 4294967295
  %second = add i64 %p01, %kept
  %c1 = lshr i64 %first, 32
  %c2 = lshr i64 %second, 32
  %carries = add i64 %c1, %c2
  %high = add i64 %p11, %carries
  ret i64 %high
}
define internal i128 @join(i64 %low, i64 %high) alwaysinline {
  %l = zext i64 %low to i128
  %h = zext i64 %high to i128
  %raised = shl i128 %h, 64
  %whole = or i128 %l, %raised
  ret i128 %whole
}
define internal i64 @upper(i128 %a) alwaysinline {
  %lowered = lshr i128 %a, 64
  %word = trunc i128 %lowered to i64
  ret i64 %word
}
define i128 @__multi3(i128 %a, i128 %b) alwaysinline {
  %a0 = trunc i128 %a to i64
  %b0 = trunc i128 %b to i64
  %a1 = call i64 @upper(i128 %a)
  %b1 = call i64 @upper(i128 %b)
  %low = mul i64 %a0, %b0
  %carry = call i64 @high_product(i64 %a0, i64 %b0)
  %p10 = mul i64 %a1, %b0
  %p01 = mul i64 %a0, %b1
  %cross = add i64 %p10, %p01
  %high = add i64 %carry, %cross
  %whole = call i128 @join(i64 %low, i64 %high)
  ret i128 %whole
}
define internal {i64, i1} @umul(i64 %a, i64 %b) alwaysinline {
  %low = mul i64 %a, %b
  %high = call i64 @high_product(i64 %a, i64 %b)
  %is.over = icmp ne i64 %high, 0
  %half = insertvalue {i64, i1} poison, i64 %low, 0
  %pair = insertvalue {i64, i1} %half, i1 %is.over, 1
  ret {i64, i1} %pair
}
define internal {i64, i1} @smul(i64 %a, i64 %b) alwaysinline {
  %low = mul i64 %a, %b
  %unsigned = call i64 @high_product(i64 %a, i64 %b)
  %a.sign = ashr i64 %a, 63
  %b.sign = ashr i64 %b, 63
  %for.a = and i64 %a.sign, %b
  %for.b = and i64 %b.sign, %a
  %excess = add i64 %for.a, %for.b
  %high = sub i64 %unsigned, %excess
  %sign = ashr i64 %low, 63
  %is.over = icmp ne i64 %high, %sign
  %half = insertvalue {i64, i1} poison, i64 %low, 0
  %pair = insertvalue {i64, i1} %half, i1 %is.over, 1
  ret {i64, i1} %pair
}
define internal {i64, i1} @scale(i64 %a, i64 %factor, i64 %bias, i64 %limit) alwaysinline {
  %low = mul i64 %a, %factor
  %biased = add i64 %a, %bias
  %is.over = icmp ugt i64 %biased, %limit
  %half = insertvalue {i64, i1} poison, i64 %low, 0
  %pair = insertvalue {i64, i1} %half, i1 %is.over, 1
  ret {i64, i1} %pair
}
"""
SHIFT = """
define i128 @{name}(i128 %a, i32 %bits) {{
  %low = trunc i128 %a to i64
  %high = call i64 @upper(i128 %a)
  %all = zext i32 %bits to i64
  %few = and i64 %all, 63
  %is.far = icmp ugt i64 %all, 63
  %moved = {opcode} i64 {source}, %few
  %mixed = call i64 @llvm.{funnel}.i64(i64 %high, i64 %low, i64 %few)
  %fill = {fill}
  %near = select i1 %is.far, i64 %fill, i64 %moved
  %far = select i1 %is.far, i64 %moved, i64 %mixed
  %whole = call i128 @join({order})
  ret i128 %whole
}}
"""
_RIGHT = {"source": "%high", "funnel": "fshr", "order": "i64 %far, i64 %near"}
_LEFT = {"source": "%low", "funnel": "fshl", "order": "i64 %near, i64 %far"}
SHIFTS = (
    SHIFT.format(name="__ashlti3", opcode="shl", fill="add i64 0, 0", **_LEFT)
    + SHIFT.format(name="__lshrti3", opcode="lshr", fill="add i64 0, 0", **_RIGHT)
    + SHIFT.format(name="__ashrti3", opcode="ashr", fill="ashr i64 %high, 63", **_RIGHT)
)
OPERAND = r"i64 (?:noundef |range\([^)]*\) )*(%[\w.]+|-?\d+)"
CHECKED_PRODUCT = re.compile(
    rf"call {{ i64, i1 }} @llvm\.([su])mul\.with\.overflow\.i64\({OPERAND}, {OPERAND}\)"
)
WIDE_PRODUCT = re.compile(r"= mul (?:n[su]w )*i128 (\S+), ([^\s,]+)")


def add_runtime(optimised: str) -> str:
    """Products become calls to be inlined, as LLVM's own would go through memory. The optimiser would undo that."""
    text = CHECKED_PRODUCT.sub(_call_checked_product, optimised)
    return WIDE_PRODUCT.sub(r"= call i128 @__multi3(i128 \1, i128 \2)", text) + PRODUCTS + SHIFTS


def _call_checked_product(found: re.Match[str]) -> str:
    """With a constant factor, one comparison shows an overflow."""
    sign, a, b = found.groups()
    if not b.isdigit() or int(b) < 2:
        return f"call {{i64, i1}} @{sign}mul(i64 {a}, i64 {b})"
    bias = 2**63 // int(b) if sign == "s" else 0
    limit = bias + (WORD_MAX if sign == "s" else 2**64 - 1) // int(b)
    return f"call {{i64, i1}} @scale(i64 {a}, i64 {b}, i64 {bias}, i64 {limit})"
