"""Which early answers of a server make the gateway ask its client for the upload."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest

from zlb.gateway import upstream


@pytest.mark.parametrize(("status", "is_invited"), [(200, True), (299, True), (300, False), (401, False)])
def test_an_upload_that_is_redirected_or_refused_is_not_invited(monkeypatch, status, is_invited):
    monkeypatch.setattr(upstream, "CONTINUE_S", 60)
    link = Mock(read=AsyncMock(return_value=(Mock(code=status), Mock())))
    invite = Mock()
    answer, _ = asyncio.run(upstream._read_head_or_invite(link, invite))
    assert (answer.code, invite.called) == (status, is_invited)
