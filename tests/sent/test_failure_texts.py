"""The line that a search shows for a failed slice."""

from zlb.core.work import SearchRange
from zlb.sent.kernel_calls import describe_failure


def test_an_old_peer_is_told_to_upgrade_even_if_its_error_came_as_plain_data():
    error = ModuleNotFoundError("No module named 'zlb.kernels.ranking'")
    assert describe_failure(error, SearchRange("k", b"", 0, 1, 1)).endswith("upgrade zlb there")
