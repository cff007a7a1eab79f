"""`zlb-submit --examples`: puzzles as people meet them, each with the command that solves it."""

from typing import NamedTuple

import click

GENESIS = (
    "0100000000000000000000000000000000000000000000000000000000000000000000003ba3edfd7a7b12b27ac72c3e"
    "67768f617fc81bc3888a51323a9fb8aa4b1e5e4a29ab5f49ffff001d00000000"
)


class Example(NamedTuple):
    """A puzzle, the arguments that ask for it, and the integer that solves it."""

    puzzle: str
    arguments: str
    answer: int


EXAMPLES = (
    Example(
        "Which number's SHA-256 begins with e7b0? (capture the flag)", "--digest e7b0... --lowest", 62290
    ),
    Example(
        "sha256('YNT7' + X) ends with fffff, X a number", "--prefix YNT7 --digest ...fffff --lowest", 793657
    ),
    Example(
        "sha256(XXXX + 'YNT7') is known, XXXX four letters and digits",
        "--encoding '[a-zA-Z0-9]:4' --suffix YNT7 "
        "--digest de0db56f75f4b63a03d80e686aa1a33a26ad7a3663084af6204edf58723d3e4e",
        6104233,
    ),
    Example(
        "The same, pasted from the challenge",
        "--like 'sha256(XXXX + YNT7) == de0db56f75f4b63a03d80e686aa1a33a26ad7a3663084af6204edf58723d3e4e'",
        6104233,
    ),
    Example(
        "Reverse the SHA-1 of six digits, leading zeros included",
        "--algo sha1 --encoding dec:6 --digest 64f9132cc58892498f8a6dd40e43085c97eaec3c",
        42719,
    ),
    Example(
        "MD5 of a secret and a number begins with five zeros (Advent of Code 2015, day 4)",
        "--algo md5 --prefix abcdef --match leading --difficulty 20 --lowest",
        609043,
    ),
    Example(
        "A web page asks for four leading zeros (Anubis)",
        "--prefix 0c5e3d --match leading --difficulty 16 --lowest",
        25476,
    ),
    Example(
        "ALTCHA: salt and SHA-256 are given, the number is not",
        "--prefix '9f2c4e1ab7?expires=1797000000&' --range :1000000 "
        "--digest bb502e1b26cc28a31953fc3313fa5fd3f2f4301d7f0f9b81f4f3929af6ad823f",
        48213,
    ),
    Example(
        "A digest of at least some bound (mCaptcha)", "--prefix salt --at-least fffff0 --lowest", 1928467
    ),
    Example(
        "A hashcash stamp of 20 bits",
        "--algo sha1 --prefix 1:20:261218:ada@example.org::mX3v9Q: --match leading --difficulty 20 --lowest",
        320441,
    ),
    Example(
        "A file 'id ........' whose git id begins with c0ffe (the prefix is 'blob 12', a zero byte, 'id ')",
        "--algo sha1 --prefix hex:626c6f6220313200696420 --encoding dec:8 --suffix hex:0a --digest c0ffe... --lowest",
        277528,
    ),
    Example(
        "The nonce of Bitcoin's first block", f"--header {GENESIS} --range 2083000000:+1000000", 2083236893
    ),
)


def print_examples(ctx: click.Context, _param: click.Parameter, wanted: bool) -> None:
    """Print all puzzles, their commands and their answers, and leave."""
    if wanted and not ctx.resilient_parsing:
        for puzzle, arguments, answer in EXAMPLES:
            click.echo(f"# {puzzle}: {answer}\nzlb-submit {arguments}\n")
        ctx.exit()
