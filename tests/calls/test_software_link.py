"""The drivers at both ends of a request for software, connected directly."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from unittest.mock import Mock

import pytest

from zlb.calls.host.software_link import SoftwareLink
from zlb.calls.runners.software_answers import OwnSoftware, SoftwareAnswers
from zlb.core.grid_errors import InstallFailed
from zlb.core.software import Wanted


def fetch(find, *kinds, storage_error=""):
    def deliver(answer, blob):
        link.on_answer(answer, None if storage_error else blob, storage_error)

    with closing(SoftwareAnswers(find, deliver, list_peers=list)) as answers:
        link = SoftwareLink(lambda item: answers.request(item.wanted))
        return [
            one if isinstance(one, str) else one.read_bytes() for one in link.fetch(list(map(Wanted, kinds)))
        ]


@pytest.mark.parametrize("size", [0, 100, 100_000])
def test_answers_are_files_or_reasons_and_the_original_stays(tmp_path, size):
    (tmp_path / "archive").write_bytes(bytes(size))
    own = OwnSoftware(
        {"a": Mock(return_value=tmp_path / "archive"), "b": Mock(side_effect=ValueError("no wheel"))}
    )
    assert fetch(own.find, "a", "b", "a") == [bytes(size), "no wheel", bytes(size)]
    with pytest.raises(InstallFailed, match="could not be stored: full"):
        fetch(own.find, "a", storage_error="full")
    del own
    assert (tmp_path / "archive").exists()


@pytest.mark.parametrize("error", [InstallFailed, OSError, KeyError])
def test_a_peer_does_not_go_on_without_a_file_that_others_may_have(error):
    with pytest.raises(InstallFailed, match="gone"):
        fetch(Mock(side_effect=error("gone")), "a")


def test_the_end_of_the_run_wakes_the_installation():
    asked = threading.Event()
    link = SoftwareLink(lambda item: asked.set())
    with ThreadPoolExecutor() as threads:
        fetching = threads.submit(link.fetch, [Wanted("a")])
        asked.wait()
        link.close("the run has ended")
        assert str(fetching.exception()) == "the run has ended"
