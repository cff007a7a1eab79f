"""Block headers: real ones in every order that pools send them in, and nonces in all versions of one."""

from hashlib import sha256
from itertools import pairwise

import click
import pytest

from zlb.cli.options.block_headers import (
    NONCE_AT,
    HeaderType,
    find_wrong_order,
    integer_spans,
    make_header,
    reverse_words,
)
from zlb.kernels.hashes.bitcoin import NONCES, Versions

BLOCKS = {
    "Bitcoin 125552": (
        "0100000081cd02ab7e569e8bcd9317e2fe99f2de44d49ab2b8851ba4a308000000000000"
        "e320b6c2fffc8d750423db8b1eb942ae710e951ed797f7affc8892b0f1fc122bc7f5d74df2b9441a42a14695",
        "00000000000000001e8d6829a8a21adc5d38d0a473b144b6765798e61f98bd1d",
    ),
    "Litecoin 0": (
        "010000000000000000000000000000000000000000000000000000000000000000000000"
        "d9ced4ed1130f7b7faad9be25323ffafa33232a17c3edf6cfd97bee6bafbdd97b9aa8e4ef0ff0f1ecd513f7c",
        "12a765e31ffd4059bada1e25190f6e98c99d9714d334efa41a195a7e7e04bfe2",
    ),
    "Dogecoin 0": (
        "010000000000000000000000000000000000000000000000000000000000000000000000"
        "696ad20e2dd4365c7459b4a4a5af743d5e92c6da3229e6532cd605f6533f2a5b24a6a152f0ff0f1e67860100",
        "1a91e3dace36e2be3bf030a65679fe821aa1d6ef92e7c9902eb318182c355691",
    ),
}
"""Headers, and the ids by which block explorers know them."""
GETWORK = (
    "00000002fc517a2df2b283474b135215a00604af276318262f5eebc00000043100000000db9fcfcc3781c1342c2750214e464072"
    "86cbf29985e688d0392e6b8005c4c8245032580a1a07a85e8e631c12"
    "000000800000000000000000000000000000000000000000000000000000000000000000000000000000000080020000"
)
"""What a pool sent in 2012, with the nonce that solved it."""
RANGES = [(0, 3), (7, 8), (NONCES - 2, NONCES)]


def find_id(header: bytes) -> str:
    return sha256(sha256(header).digest()).digest()[::-1].hex()


@pytest.mark.parametrize(("digits", "block_id"), BLOCKS.values(), ids=BLOCKS)
def test_a_header_is_recognised_in_the_order_of_getwork_and_of_stratum(digits: str, block_id: str) -> None:
    header = bytes.fromhex(digits)
    assert find_id(header) == block_id
    assert not find_wrong_order(header)
    assert f"from getwork: --header {digits};" in find_wrong_order(reverse_words(header))
    joined = reverse_words(header[:36]) + header[36:68] + reverse_words(header[68:])
    assert find_wrong_order(joined).endswith(f"stratum job, whose Merkle root is in order: --header {digits}")


def test_a_previous_block_as_stratum_names_it_is_recognised() -> None:
    digits, _ = BLOCKS["Bitcoin 125552"]
    header = bytes.fromhex(digits)
    mixed = header[:4] + reverse_words(header[4:36]) + header[36:]
    assert find_wrong_order(mixed).endswith(f"as stratum sends it: --header {digits}")


def test_data_of_getwork_is_refused_with_the_header_that_is_in_it() -> None:
    with pytest.raises(click.BadParameter, match="getwork byte order; use --header ") as refused:
        HeaderType().convert(GETWORK, None, None)
    meant = bytes.fromhex(str(refused.value).rpartition(" ")[2])
    assert find_id(meant).startswith("00000000"), "a share of difficulty 1"
    assert not find_wrong_order(meant)


@pytest.mark.parametrize("count", [1, 2, 4, 8, 64])
def test_every_version_of_every_nonce_and_nothing_else(count: int) -> None:
    versions = Versions(bytes(range(NONCE_AT)), count)
    spans = integer_spans(versions, RANGES)
    expected = {
        versions.join(version, nonce)
        for version in range(count)
        for start, stop in RANGES
        for nonce in range(start, stop)
    }
    found = [n for start, stop in spans for n in range(start, stop)]
    assert found == sorted(expected)
    assert all(stop < start for (_, stop), (start, _) in pairwise(spans)), "not merged"
    assert len({make_header(versions, n).header for n in found}) == len(found)
