"""Records and intercepts the requests by which a handler node reads, reserves and writes rows."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from unittest import mock

from cratepy.execution.writes.received_changes import CHANGE
from cratepy.shards.primary.reservations import RESERVE
from cratepy.shards.primary.write_requests import GET, WRITE, WRITE_BATCHES
from tests.simulation.nodes.node import Process

_ACTIONS = (CHANGE, GET, RESERVE, WRITE, WRITE_BATCHES)


@dataclass
class RowRequests:
    """The actions of some requests. ``round_trips`` is the longest chain in which each follows the reply to another."""

    actions: list[str] = field(default_factory=list)
    round_trips: int = 0

    def record(self, action: str) -> Callable[..., None]:
        """Record a request, and return what to call at its reply."""
        depth = self.round_trips + (action in _ACTIONS)
        self.actions += [action] if action in _ACTIONS else []

        def record_reply(*_: object) -> None:
            self.round_trips = max(self.round_trips, depth)

        return record_reply


@contextmanager
def record_row_requests(node: Process) -> Iterator[RowRequests]:
    """Record the node's requests during the block."""
    transport, requests = node.cluster.transport, RowRequests()
    send, send_nowait = transport.request, transport.request_nowait

    async def request(node_id: str, action: str, *arguments: Any, **options: Any) -> Any:
        record_reply = requests.record(action)
        reply = await send(node_id, action, *arguments, **options)
        record_reply()
        return reply

    def request_nowait(node_id: str, action: str, *arguments: Any, **options: Any) -> Any:
        if (reply := send_nowait(node_id, action, *arguments, **options)) is not None:
            reply.when_complete(requests.record(action))
        return reply

    with mock.patch.multiple(transport, request=request, request_nowait=request_nowait):
        yield requests


@contextmanager
def intercept_once(node: Process, wanted: str, instead: Callable[[Any], Awaitable[Any]]) -> Iterator[None]:
    """Call ``instead`` in place of the node's next request for an action, with a function that sends that request."""
    send, unused = node.cluster.transport.request, [instead]

    async def request(node_id: str, action: str, *arguments: Any, **options: Any) -> Any:
        proceed = partial(send, node_id, action, *arguments, **options)
        return await (unused.pop()(proceed) if action == wanted and unused else proceed())

    with mock.patch.object(node.cluster.transport, "request", request):
        yield
    assert not unused
