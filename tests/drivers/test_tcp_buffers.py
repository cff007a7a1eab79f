"""An explicit TCP buffer size is used only where it beats autotuning."""

from pathlib import Path

import pytest

from zlb.drivers.system.tcp_buffers import AUTOMATIC, choose_buffer_bytes


@pytest.mark.parametrize(("cap", "chosen"), [("212992", AUTOMATIC), ("4194304", 4194304), ("", AUTOMATIC)])
def test_the_higher_cap_wins(tmp_path: Path, cap: str, chosen: int) -> None:
    for name, text in (("ipv4/tcp_wmem", "4096\t16384\t4194304\n"), ("core/wmem_max", cap)):
        (tmp_path / name).parent.mkdir()
        (tmp_path / name).write_text(text)
    assert choose_buffer_bytes("wmem", tmp_path) == chosen
