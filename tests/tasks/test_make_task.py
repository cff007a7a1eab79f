"""Invalid tasks are refused before they reach a peer."""

import pytest

from zlb.tasks import make_task


@pytest.mark.parametrize("options", [{"span": (2, 1)}, {"span": (-1, 1)}, {"hits": 0}, {"cost_ns": -1}])
def test_the_error_names_the_invalid_option(options: dict) -> None:
    with pytest.raises(ValueError, match=next(iter(options))):
        make_task("a", "sleep", {}, **options)
