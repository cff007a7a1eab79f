import pytest

from zlb.workspace.warned import warn_once


@pytest.fixture(autouse=True)
def skip_warning_of_threads(forget_warnings):
    """These tests run calls in threads only because that is quick, and many expect an empty log."""
    warn_once("engine threads", "", is_logged=True)
