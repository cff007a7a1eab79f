"""`--like`: a puzzle as it stands in the task, `sha256(X + "YNT7") = "9a1f..."`, becomes the options for it."""

import os
import re
from collections.abc import Mapping
from typing import NamedTuple

from zlb.cli.options.puzzle_types import DigestType
from zlb.cli.options.types import TextType
from zlb.kernels.hashes.functions.registry import CHAINS, HASHES, find_hash
from zlb.kernels.hashes.puzzles.chain import HEX, read_steps

LETTERS = "[a-zA-Z0-9]"
"""What each X of `XXXX` stands for: contests mean these."""
EXAMPLE = 'sha256(X + "YNT7") = "9a1f..."'

_TOKEN = re.compile(
    r"""\s*(?:b?(?P<quote>["'])(?P<text>.*?)(?P=quote) | \[(?P<slice>:\d+|-\d+:)\]
    | (?P<word>\.[a-z]+ | \$\w+ | (\.{3}|…)?[\w?-]+((\.{3}|…)[\w?]*)?) | (?P<sign>={1,3}|\|\||[()+,.]))""",
    re.VERBOSE,
)
_CODING = re.compile(r"\.(encode|digest|hexdigest|hex)")
_VARIABLE = re.compile(r"[a-z_]+|[A-Z_]+")
"""Unquoted text that looks more like a name than like the random salt of a challenge."""
_FORMATTED = re.compile(r"""\bf(["'])([^{}]*?)\{(x|X+)\}([^{}]*?)\1""")
"""Python's `f"salt{X}"`."""
_PHP = re.compile(r"\$\w+|\.")
_CODECS = ("utf-8", "utf8", "ascii")
_EQUALS = ("=", "==", "===")
_JOINS = (("sign", "+"), ("sign", "||"), ("sign", "."))
_OUTER_SALT = "a salt in an outer hash is not supported: write a kernel for it, with @zlb.kernel"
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
        self._unknown = r"\$\w+|" + ("x|X+" if has_x else r"\?+")  # ??? stands for anything, of any length
        self._is_php = any(token.kind != "text" and _PHP.fullmatch(token.value) for token in self._tokens)

    def read(self) -> dict[str, object]:
        """The options."""
        has_substr = self._tokens[0][:2] == ("word", "substr")
        if has_substr:
            self._is_php = True
            self._take()
            self._expect("(")
        names = []
        while self._tokens[0].value != "str" and [one.value for one in self._tokens[1:2]] == ["("]:
            names.append(_find_step(self._take().value))
            self._expect("(")
        if not names:
            raise ValueError("it does not begin with a hash")
        message = self._read_message()
        options = _choose_hash(self._read_steps(names)) | message
        base = ""
        if self._tokens[0][:2] == ("word", ".binary"):
            self._take()
            base = "bits:"
        goal = self._read_substr_goal() if has_substr else self._read_goal()
        digest = DigestType().parse(base + goal)
        if self._tokens[0].kind != "end":
            self._refuse()
        return options | {"digest": digest}

    def _read_steps(self, names: list[str]) -> list[str]:
        """Read the ends of these nested calls. Return what is applied to the message, in order."""
        steps = []
        while names:
            name = self._read_digest_size(names.pop())
            steps.append(name)
            if self._tokens[0][:2] in _JOINS:
                raise ValueError(_OUTER_SALT)
            self._expect(")")
            codings = self._skip_coding()
            if self._is_php and not codings:  # its hashes return hex text
                codings = [".hexdigest"]
            if not names:
                if codings == [".digest"] and self._tokens[0].value not in _EQUALS:
                    raise ValueError("to match part of a digest, use .hexdigest() and hexadecimal digits")
            elif ".hexdigest" in codings or ".hex" in codings:
                steps.append(HEX)
            elif ".digest" not in codings and not _has_one_reading(name, names[-1]):
                raise ValueError(
                    f"{names[-1]}({name}(...)) is ambiguous: write {name}(...).hexdigest() to hash the hex text, "
                    f"as PHP and hashcat do, or {name}(...).digest() to hash the bytes"
                )
        return steps

    def _read_digest_size(self, name: str) -> str:
        """Return the hash that `blake2b(X, digest_size=8)` stands for, or else `name`."""
        if name != "blake2b" or self._tokens[0][:2] != ("sign", ","):
            return name
        for expected in ",", "digest_size", "=":
            self._expect(expected)
        size = self._take()
        if not size.value.isdecimal():
            self._refuse(size)
        return _find_step(f"blake2b-{8 * int(size.value)}")

    def _read_message(self) -> dict[str, object]:
        before, after, encoding = "", "", ""
        is_grouped = self._tokens[0][:2] == ("sign", "(")
        if is_grouped:  # ("salt" + str(X)).encode()
            self._take()
        while True:
            token = self._take()
            if find_hash(token.value) and self._tokens[0][:2] == ("sign", "("):
                raise ValueError(_OUTER_SALT)
            wrapped = token.value == "str" and self._tokens[0].value == "("
            if wrapped:
                self._take()
                token = self._take()
                self._expect(")")
            if token.kind == "word" and re.fullmatch(self._unknown, token.value):
                if encoding:
                    raise ValueError("there are two unknowns")
                encoding = f"{LETTERS}:{len(token.value)}" if token.value.startswith("XX") else "dec"
            elif wrapped or not self._is_literal(token):
                self._refuse(token)
            elif encoding:
                after += self._read_literal(token)
            else:
                before += self._read_literal(token)
            self._skip_encode()
            if self._tokens[0][:2] not in _JOINS:
                break
            self._take()
        if is_grouped:
            self._expect(")")
            self._skip_encode()
        if not encoding:
            raise ValueError("there is no unknown: call it X, or XXXX if it is four letters and digits")
        message = {"prefix": os.fsencode(before), "suffix": os.fsencode(after)}
        return {"encoding": encoding} | {name: part for name, part in message.items() if part}

    def _is_literal(self, token: PuzzleToken) -> bool:
        if token.kind != "word":
            return token.kind == "text"
        return not self._is_php and token.value[:2] != "0x"  # in PHP, 1.5 is not "15"

    def _read_literal(self, token: PuzzleToken) -> str:
        if token.kind == "word" and _VARIABLE.fullmatch(token.value):
            raise ValueError(
                f'{token.value} is ambiguous: write "{token.value}" for this text, '
                "or the value of that variable in quotes"
            )
        is_interpolated = self._is_php and self._text[token.at :].lstrip().startswith('"')
        if is_interpolated and "$" in token.value:
            raise ValueError(
                f'"{token.value[:20]}" is ambiguous: put it in single quotes for this text, '
                "or write the value of its variable"
            )
        return token.value

    def _skip_encode(self) -> None:
        """Skip what follows a part of the message, where only `.encode()` makes sense."""
        for coding in self._skip_coding():
            if coding == ".hex":
                raise ValueError(".hex() can only follow a hash; for a hexadecimal X, add --encoding hex")
            if coding != ".encode":
                raise ValueError(f"{coding}() can only follow a hash")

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
        if token.value not in _EQUALS:
            self._refuse(token)
        return self._take_digits()

    def _read_substr_goal(self) -> str:
        """Read the rest of PHP's `substr(HASH, START, COUNT) === DIGITS`. Return it as `--digest` has it."""
        start = self._take_argument()
        count = -start
        if start >= 0 or self._tokens[0].value == ",":
            count = self._take_argument()
        self._expect(")")
        self._expect("=")
        digits = self._take_digits()
        if start < 0:
            count = min(count, -start)
        if len(digits) != count:
            raise ValueError(f"substr() takes {count} digits, but {digits[:20]!a} has {len(digits)}")
        if start < 0:
            return "..." + digits.ljust(-start, "?")
        return "?" * start + digits + "..."

    def _take_argument(self) -> int:
        self._expect(",")
        token = self._take()
        if not re.fullmatch("-?[0-9]{1,3}", token.value):
            self._refuse(token)
        return int(token.value)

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
        spellings = _EQUALS if value == "=" else (value,)
        if token.kind == "text" or token.value not in spellings:
            self._refuse(token)

    def _refuse(self, token: PuzzleToken | None = None) -> None:
        at = (token or self._tokens[0]).at
        rest = self._text[at:].strip()
        raise ValueError(f"cannot parse {rest[:20]!a}" if rest else "the puzzle is incomplete")


def _has_one_reading(inner: str, outer: str) -> bool:
    """Return whether it is clear what the outer step takes: `hex` says so, and hash160 is defined on bytes."""
    return HEX in (inner, outer) or [inner, outer] == list(CHAINS["hash160"])


def _find_step(given: str) -> str:
    step = HEX if given.lower() == HEX else find_hash(given)
    if not step:
        raise ValueError(f"unknown hash {given[:20]!a}; choose from {', '.join(HASHES)}")
    return step


def _choose_hash(steps: list[str]) -> dict[str, object]:
    """Return the options for a chain. It has `then` only if it must, because older peers lack that."""
    first, *others = steps
    if first not in HASHES:
        raise ValueError(f"{first}() can only be applied to another hash")
    if not others:
        return {"algo": first}
    if steps == list(CHAINS["hash160"]):
        return {"algo": "hash160"}
    if set(others) == {first}:
        return {"algo": first, "times": len(steps)}
    then = ",".join(others)
    read_steps(then)
    return {"algo": first, "then": then}
