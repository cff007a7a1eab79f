"""Hides a word from LLVM, where its optimiser would prefer 64 bits. A GPU needs two to four instructions for those.

The driver's compiler sees through the `mov`, so it costs nothing.
"""

from zlb.kernels.functions.compiler.code import Code

_FUNCTION = """
define internal i32 @opaque(i32 %word) alwaysinline {{
  %same = {}
  ret i32 %same
}}
"""
FOR_THREADS = _FUNCTION.format(
    'call i32 asm "mov.u32 $0, $1;", "=r,r"(i32 %word) nounwind willreturn memory(none)'
)
FOR_TWINS = _FUNCTION.format("bitcast i32 %word to i32")


def hide(code: Code, word: str) -> str:
    return code.call("opaque", "i32", ("i32", word))
