"""Loops have hashlib's hits, and stay within their columns, whichever CPU they are tuned for."""

import pytest

from zlb.kernels.hashes.codegen import search_loop
from zlb.kernels.hashes.codegen.message_rows import COLUMN_SLACK
from zlb.kernels.hashes.functions.md5 import MD5
from zlb.kernels.hashes.puzzle import read_puzzle
from zlb.kernels.hashes.puzzles.chain import read_chain
from zlb.kernels.hashes.searching import candidates_compiled
from zlb.kernels.hashes.searching.search import HashSearch
from zlb.kernels.targets import native
from zlb.kernels.targets.native import VARIANTS

pytestmark = pytest.mark.slow
AVX512 = VARIANTS["avx512"]


@pytest.mark.parametrize("variant", VARIANTS.values(), ids=list(VARIANTS))
@pytest.mark.parametrize("name", ["md5", "sha1", "sha256", "keccak256", "blake2b"])
def test_a_group_fits_the_slack_of_a_column(name, variant):
    function = read_chain(name).stages[0].function
    for varying in (0,), (0, 20):
        spec = search_loop.LoopSpec(function, (), (varying,), False, 0, 1, variant, is_deep=variant.ternary)
        assert spec.step <= COLUMN_SLACK


def test_a_loop_whose_groups_are_larger_is_not_compiled(monkeypatch):
    monkeypatch.setattr(search_loop, "DEEP_MD5_STREAMS", COLUMN_SLACK // AVX512.lanes + 1)
    with pytest.raises(AssertionError, match="beyond the columns"):
        search_loop.LoopSpec(MD5, (), ((0,),), False, 0, 1, AVX512, is_deep=True).build()


@pytest.mark.parametrize(
    ("cpu", "variant"), [("znver5", "avx2"), ("skylake-avx512", "avx512"), ("znver5", "avx512")]
)
def test_only_avx512_of_the_listed_cpus_is_deep(cpu, variant, monkeypatch):
    monkeypatch.setattr("llvmlite.binding.get_host_cpu_name", lambda: cpu)
    assert native.is_deep.__wrapped__(VARIANTS[variant]) == ((cpu, variant) == ("znver5", "avx512"))


@pytest.mark.skipif(AVX512 not in native.list_supported(), reason="not applicable: needs AVX-512")
@pytest.mark.parametrize("is_deep", [False, True])
@pytest.mark.parametrize("name", ["md5", "sha1", "blake2b", "hash160"])
def test_the_last_integer_of_a_row_is_found(name, is_deep, monkeypatch):
    monkeypatch.setenv(native.VARIABLE, "avx512")
    monkeypatch.setattr(candidates_compiled, "is_deep", lambda variant: is_deep)
    params, last = {"encoding": "[a-z]:7"}, 2 * 26**4 - 1
    (digest,) = read_puzzle(name, params | {"difficulty": 0}).digests([last])
    search = HashSearch(read_puzzle(name, params | {"digest": digest}))
    search.expect_long_run()
    assert search.search(5, last + 1000, bytearray(1), 9).hits == [(last, digest)]
