"""What a gateway reads from operators' files, and what it writes for them."""

import random
import re
import sys
from contextlib import closing
from pathlib import Path
from typing import cast

import msgspec
import psutil
import pytest
from aiohttp.test_utils import make_mocked_request

from tests.support.gateways import parse_request
from zlb.core import endpoints
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint
from zlb.core.limits import GATEWAY_BACKENDS_MAX, MS, SECOND
from zlb.gateway import gateway_directory
from zlb.gateway.access_log import AccessLog, Served, format_line
from zlb.gateway.agent import measure_server
from zlb.gateway.backend_list import BackendsFile
from zlb.gateway.certificate import CertificateFiles
from zlb.gateway.status import AnswerCounts, describe_gateway, show_status
from zlb.protocols.gateway.router import Router
from zlb.protocols.gateway.slot_queue import SlotQueue
from zlb.protocols.gateway.verdicts import Verdict
from zlb.wire.feed_messages import Subscription
from zlb.wire.gateway_messages import ArbiterRank


def test_clients_cannot_forge_the_access_log(tmp_path: Path) -> None:
    request = parse_request(User_Agent='x" 200 0\t10.0.0.1 - -', Referer="\udcff")
    served = Served(request, 200, 12, "10.0.0.1:80", 3 * MS, "")
    assert format_line(served).endswith(
        '"GET / HTTP/1.1" 200 12 "\\xdcff" "x\\x22 200 0\\x0910.0.0.1 - -" 10.0.0.1:80 3.0'
    )
    path = tmp_path / "log"
    with closing(AccessLog(path, print)) as log:
        log.write(served)
        log.flush()
        path.rename(tmp_path / "log.1")
        log.write(served)
    assert path.read_text().count("\n") == (tmp_path / "log.1").read_text().count("\n") == 1


def test_a_full_disk_is_told_once_not_for_each_request() -> None:
    told: list[str] = []
    with closing(AccessLog(Path("/dev/full"), told.append)) as log:
        for _ in range(3):
            log.write(Served(parse_request(), 200, 12, "10.0.0.1:80", 3 * MS, ""))
            log.flush()
    assert told == ["access log /dev/full: No space left on device"]


def test_status_is_a_page_for_browsers_and_escapes_what_clients_asked_for() -> None:
    router, counts = Router(["10.0.0.1:80"], 9, random.Random(1)), AnswerCounts()
    route = router.begin(0, "GET", "/<script>")
    assert route is not None
    router.end(5 * MS, route, Verdict.OK)
    counts.add(200, 5 * MS)
    found = describe_gateway(router, SlotQueue(0, "g", ArbiterRank(True, 0), router, SECOND), 5 * MS)
    page = cast(
        str, show_status(found, counts, make_mocked_request("GET", "/", {"Accept": "text/html,*/*"})).text
    )
    assert "1 of 1 servers are up" in page and "GET /&lt;script&gt;" in page and "<script" not in page
    figures = cast(str, show_status(found, counts, make_mocked_request("GET", "/metrics")).text)
    assert 'zlb_gateway_answers_total{status="200"} 1\n' in figures
    assert 'zlb_gateway_answer_seconds_bucket{le="0.005"} 1\n' in figures
    assert 'zlb_gateway_server_served_total{server="10.0.0.1:80"} 1\n' in figures
    sample = r'[a-z_]+(\{[a-z]+="[^"]*"\})? [0-9.e+-]+|# (HELP|TYPE) [a-z_]+ .+'
    assert all(re.fullmatch(sample, line) for line in figures.splitlines())
    assert show_status(found, counts, make_mocked_request("GET", "/other")).status == 404


@pytest.mark.parametrize(
    "endpoint", [endpoints.with_key("tcp://gateway.example.org:7501", bytes(range(32))), "tcp://127.0.0.1:9"]
)
def test_trackers_keep_where_a_gateway_is_and_its_key(endpoint: str) -> None:
    row = gateway_directory.make_row(Endpoint(endpoint))
    assert msgspec.convert(msgspec.to_builtins(row), Subscription) == row, "it is short enough"
    assert gateway_directory.read_row(row) == endpoint


@pytest.mark.skipif(sys.platform != "linux", reason="not applicable: it is compared with /proc/stat")
def test_an_agent_tells_the_cpu_time_that_its_machine_has_used() -> None:
    before = psutil.cpu_times()
    used_s = next(measure_server("127.0.0.1:1")).cpu_ns / 1e9
    after = psutil.cpu_times()
    assert before.user + before.system - 0.01 <= used_s <= sum(after) - after.idle + 0.01


def test_a_certificate_that_is_none_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "cert.pem"
    path.write_text("nonsense")
    with pytest.raises(ZlbError, match="there is no certificate"):
        CertificateFiles(path, path)
    with pytest.raises(ZlbError, match="No such file"):
        CertificateFiles(path, tmp_path / "none")


def test_too_many_servers_are_refused_and_the_old_ones_stay() -> None:
    router = Router(("a:1",), 1, random.Random(1))
    with pytest.raises(ZlbError, match="at most 10,000"):
        router.set_backends(0, (f"b:{port + 1}" for port in range(GATEWAY_BACKENDS_MAX + 1)))
    assert list(router.backends) == ["a:1"]


def test_a_half_written_list_is_not_used(tmp_path: Path) -> None:
    path = tmp_path / "servers"
    path.write_text("a:80\nb:80\n")
    listed = BackendsFile(path)
    listed.look(0)
    with path.open("w") as file:
        print("a:80", file=file, flush=True)
        listed.look(SECOND)
        assert listed.read().addresses == ("a:80", "b:80")
        print("c:80", file=file)
    for seconds in (2, 3):
        listed.look(seconds * SECOND)
    assert listed.read().addresses == ("a:80", "c:80")
    path.unlink()
    with pytest.raises(ZlbError, match="servers"):
        listed.look(4 * SECOND)
