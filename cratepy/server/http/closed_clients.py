"""Stops the query of a client that had closed its connection before the node read the request.

Such a client may have closed only its sending half, as netcat does, and still wait for the reply. Only sending tells
the two apart, because a client that is gone answers with a reset. So a slow query sends an interim response, which
every client of HTTP/1.1 has to accept (RFC 9110, section 15.2).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

import trio

from cratepy.runtime.tasks import run_concurrently
from cratepy.server.net.sockets import ClientSocket

#: How often a query tests whether a client that had closed its side of the connection beforehand still listens.
CLOSED_CLIENT_PROBE_S: Final = 0.5

CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"


async def run_while_client_listens[T](
    client: ClientSocket, query: Callable[[], Awaitable[T]], has_begun_reply: Callable[[], bool] = lambda: False
) -> T:
    """Return the result of ``query``, or cancel it and raise ClientGone once the client turns out to be gone."""
    results: list[T] = []
    probing = trio.CancelScope()

    async def answer() -> None:
        results.append(await query())
        probing.cancel()

    async def probe() -> None:
        with probing:
            data = CONTINUE
            while True:
                await trio.sleep(CLOSED_CLIENT_PROBE_S)
                if not client.has_unsent_data:
                    client.write(b"" if client.pending_bytes or has_begun_reply() else data)
                    client.send_nowait()  # Even an empty send fails after a reset.
                data = b""

    await run_concurrently([answer, probe], lambda task: task())
    return results.pop()
