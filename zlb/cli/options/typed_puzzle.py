"""`--like`: a puzzle as it stands in the task, `sha256(X + "YNT7") = "9a1f..."`, becomes the options for it."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import NamedTuple

from zlb.cli.options.puzzle_types import DigestType
from zlb.cli.options.types import TextType
from zlb.kernels.hashes.registry import HASHES

LETTERS = "[a-zA-Z0-9]"
"""What each X of `XXXX` stands for: contests mean these."""
EXAMPLE = 'sha256(X + "YNT7") = "9a1f..."'

_NAMES = {name.replace("_", ""): name for name in HASHES}
_TOKEN = re.compile(
    r"""\s*(?:b?(?P<quote>["'])(?P<text>.*?)(?P=quote) | \[(?P<slice>:\d+|-\d+:)\]
    | (?P<word>\.[a-z]+ | (\.{3}|…)?[\w?-]+((\.{3}|…)[\w?]*)?) | (?P<sign>==?|\|\||[()+]))""",
    re.VERBOSE,
)
_CODING = re.compile(r"\.(encode|digest|hexdigest)")
_FORMATTED = re.compile(r"""\bf(["'])([^{}]*?)\{(x|X+)\}([^{}]*?)\1""")
"""Python's `f"salt{X}"`."""
_CODECS = ("utf-8", "utf8", "ascii")
_TESTS = {".startswith": "{}...", ".endswith": "...{}"}
_VERBS = {"starts": "{}...", "begins": "{}...", "ends": "...{}"}


class PuzzleToken(NamedTuple):
    """A piece of a puzzle: `text` that was quoted, a `slice`, a `word` or a `sign`, and where it begins."""

    kind: str
    value: str
    at: int


class TypedPuzzleType(TextType[Mapping[str, object]]):
    """A hash of a sum with one unknown, and what the digest is, begins with or ends with."""

    name = "puzzle"

    def parse(self, text: str) -> Mapping[str, object]:
        """The values of other options, by name."""
        try:
            return _PuzzleReader(text).read()
        except ValueError as error:
            raise ValueError(f"{error}; a puzzle looks like {EXAMPLE}") from None


class _PuzzleReader:
    """Reads one puzzle from left to right. Raises `ValueError` with a line that says what is not understood."""

    def __init__(self, text: str) -> None:
        text = _FORMATTED.sub(r"\1\2\1 + \3 + \1\4\1", text.replace("hashlib.", ""))
        self._text, self._tokens, at = text, list[PuzzleToken](), 0
        while text[at:].strip():
            found = _TOKEN.match(text, at)
            if found is None:
                raise ValueError(f"cannot parse {text[at:].strip()[:20]!a}")
            kind = next(kind for kind in ("text", "slice", "word", "sign") if found[kind] is not None)
            self._tokens.append(PuzzleToken(kind, found[kind], at))
            if kind == "text" and "\\" in found[kind]:
                raise ValueError("backslash escapes are not supported: give such bytes as --prefix hex:00ff")
            at = found.end()
        self._tokens.append(PuzzleToken("end", "", at))
        has_x = any(token.kind == "word" and re.fullmatch("x|X+", token.value) for token in self._tokens)
        self._unknown = "x|X+" if has_x else r"\?+"  # ??? stands for anything, of any length

    def read(self) -> dict[str, object]:
        """The options."""
        names = []
        while self._tokens[0].value != "str" and [one.value for one in self._tokens[1:2]] == ["("]:
            names.append(self._take().value)
            self._expect("(")
        options = _choose_hash(names)
        options |= self._read_message()
        for functions_left in reversed(range(len(names))):
            self._expect(")")
            codings = self._skip_coding()
            if functions_left and ".hexdigest" in codings:
                raise ValueError("a hash of hexadecimal digits cannot be searched")
            if codings == [".digest"] and not functions_left and self._tokens[0].value not in ("=", "=="):
                raise ValueError("to match part of a digest, use .hexdigest() and hexadecimal digits")
        base = ""
        if self._tokens[0][:2] == ("word", ".binary"):
            self._take()
            base = "bits:"
        digest = DigestType().parse(base + self._read_goal())
        if self._tokens[0].kind != "end":
            self._refuse()
        return options | {"digest": digest}

    def _read_message(self) -> dict[str, object]:
        before, after, encoding = "", "", ""
        is_grouped = self._tokens[0][:2] == ("sign", "(")
        if is_grouped:  # ("salt" + str(X)).encode()
            self._take()
        while True:
            token = self._take()
            wrapped = token.value == "str" and self._tokens[0].value == "("
            if wrapped:
                self._take()
                token = self._take()
                self._expect(")")
            if token.kind == "word" and re.fullmatch(self._unknown, token.value):
                if encoding:
                    raise ValueError("there are two unknowns")
                encoding = f"{LETTERS}:{len(token.value)}" if token.value.startswith("XX") else "dec"
            elif (
                token.kind not in ("text", "word")
                or wrapped
                or (token.kind == "word" and token.value[:2] == "0x")
            ):
                self._refuse(token)
            elif encoding:
                after += token.value
            else:
                before += token.value
            self._skip_coding()
            if self._tokens[0][:2] not in (("sign", "+"), ("sign", "||")):
                break
            self._take()
        if is_grouped:
            self._expect(")")
            self._skip_coding()
        if not encoding:
            raise ValueError("there is no unknown: call it X, or XXXX if it is four letters and digits")
        message = {"prefix": os.fsencode(before), "suffix": os.fsencode(after)}
        return {"encoding": encoding} | {name: part for name, part in message.items() if part}

    def _read_goal(self) -> str:
        """What the digest is, as `--digest` has it."""
        token = self._take()
        if token.value in _TESTS:
            self._expect("(")
            goal = _TESTS[token.value].format(self._take_digits())
            self._expect(")")
            return goal
        if token.value in _VERBS:
            self._expect("with")
            return _VERBS[token.value].format(self._take_digits())
        if token.kind == "slice":
            self._expect("=")
            digits, count = self._take_digits(), int(token.value.strip(":-"))
            if len(digits) != count:
                raise ValueError(f"[{token.value}] has {count} digits, but {digits[:20]!a} has {len(digits)}")
            return f"{digits}..." if token.value[0] == ":" else f"...{digits}"
        if token.value not in ("=", "=="):
            self._refuse(token)
        return self._take_digits()

    def _take_digits(self) -> str:
        token = self._take()
        if token.kind not in ("text", "word"):
            self._refuse(token)
        return token.value.replace("…", "...").lower().removeprefix("0x")

    def _skip_coding(self) -> list[str]:
        """Skip `.encode()` and the like, by which Python turns text into bytes and digests into text. Return them."""
        skipped = []
        while _CODING.fullmatch(self._tokens[0].value):
            skipped.append(self._take().value)
            self._expect("(")
            if self._tokens[0].value.lower() in _CODECS:
                self._take()
            self._expect(")")
        return skipped

    def _take(self) -> PuzzleToken:
        return self._tokens.pop(0) if len(self._tokens) > 1 else self._tokens[0]

    def _expect(self, value: str) -> None:
        token = self._take()
        if token.kind == "text" or token.value not in (value, 2 * value if value == "=" else value):
            self._refuse(token)

    def _refuse(self, token: PuzzleToken | None = None) -> None:
        at = (token or self._tokens[0]).at
        rest = self._text[at:].strip()
        raise ValueError(f"cannot parse {rest[:20]!a}" if rest else "the puzzle is incomplete")


def _choose_hash(names: list[str]) -> dict[str, object]:
    """Return the kernel for functions that are applied to each other, the last one first."""
    plain = [name.lower().replace("-", "").replace("_", "") for name in names]
    if plain == ["ripemd160", "sha256"]:
        return {"algo": "hash160"}
    if not plain:
        raise ValueError("it does not begin with a hash")
    for name, given in zip(plain, names, strict=True):
        if name not in _NAMES:
            raise ValueError(f"unknown hash {given[:20]!a}; choose from {', '.join(HASHES)}")
    if len(set(plain)) > 1:
        raise ValueError(f"{' of '.join(names)[:60]} cannot be searched")
    times: dict[str, object] = {"times": len(plain)} if len(plain) > 1 else {}
    return {"algo": _NAMES[plain[0]], **times}
