"""The second kernel has the faults that the other tests of this folder look for."""

import pytest

from tests.support.second_kernel import SecondKernel, needs_second_kernel

pytestmark = [pytest.mark.nightly, pytest.mark.slow, pytest.mark.timeout(1800), needs_second_kernel]


def test_power_cut_loses_only_what_was_not_flushed(tmp_path):
    kernel = SecondKernel(tmp_path / "a space, and a comma")
    kernel.run("use_disk; echo lost > a; echo kept > b; sync b; cut_power")
    assert kernel.run("use_disk; cat a b") == "kept\n"


def test_nfs_client_answers_stat_from_its_cache(tmp_path):
    script = """
        serve_nfs desk lab
        on lab 'echo 1 > a'
        on desk 'stat -c %s a'
        on lab 'echo 123 > a'
        on desk 'stat -c %s a; cat a; python -c "import zlb"'
    """
    assert SecondKernel(tmp_path).run(script).split() == ["2", "2", "123"]


def test_failed_script_fails_the_test(tmp_path):
    with pytest.raises(AssertionError, match=r"status 1:\n.*Read-only"):
        SecondKernel(tmp_path).run('touch "$CHECKOUT/written"; true')
