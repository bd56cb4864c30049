"""Tests that the timeout of a request to another database counts silence, on an event loop with a false clock."""

from __future__ import annotations

import asyncio
import socket
from types import SimpleNamespace

import pytest

from cratepy.outbound.database_client import limit_silence


async def _receive_with_pauses(pauses_s: list[float]) -> bytes:
    now, received = 0.0, b""
    asyncio.get_running_loop().time = lambda: now
    client, server = socket.socketpair()
    reader, writer = await asyncio.open_connection(sock=client)
    try:
        async with limit_silence(SimpleNamespace(_transport=writer.transport), 60):
            for pause_s in pauses_s:
                now += pause_s
                await asyncio.sleep(0)
                server.send(b"x")
                received += await reader.read(1)
        return received
    finally:
        writer.close()
        server.close()


def test_a_reply_may_take_long_while_its_bytes_arrive() -> None:
    assert asyncio.run(_receive_with_pauses([50, 50, 50])) == b"xxx"


def test_a_reply_that_stops_times_out() -> None:
    with pytest.raises(TimeoutError):
        asyncio.run(_receive_with_pauses([50, 61]))
