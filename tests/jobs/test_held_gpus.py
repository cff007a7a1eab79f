"""A detached kernel on the stand-in for a GPU, which seems so fast that only it can reach the hit."""

import pytest

from tests.support import held_searches
from tests.support.held_searches import await_tidiness

pytestmark = pytest.mark.slow
hub, tracker, detach = held_searches.hub, held_searches.tracker, held_searches.detach
LATE = 2 * 10**13
PUZZLE = f"import zlb\n@zlb.kernel\ndef puzzle(n):\n    return n % 77 == 0 and n >= {LATE}\n"


@pytest.mark.nightly
def test_a_detached_search_uses_the_gpu_of_its_peer(stand_in, desk, request):
    stand_in.configure(kernel_per_s=10**13)
    desk.environment |= stand_in.variables | {"CUDA_VISIBLE_DEVICES": "0"}
    ranges = f"--range=0:{10**13}", f"--range={LATE}:{LATE + 1000}"
    job = request.getfixturevalue("detach")(PUZZLE, *ranges, "--lowest").out.strip()
    assert desk("wait", job).integers == [LATE + -LATE % 77]
    await_tidiness(desk.state_dir)
