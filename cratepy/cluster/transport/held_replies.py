"""Sends the replies to requests that arrived together in one system call.

Small writes to several shards are synced one after the other, and the statement that caused them waits for all. A
reply of its own for each would wake the other node each time. No reply waits longer than
``TRANSPORT_REPLY_HOLD_S``, so a shard whose disk or replica hangs does not stall the others.
"""

from __future__ import annotations

import contextlib
import math
from typing import Final

import trio

from cratepy.cluster.transport.wire import Wire, WireBroken
from cratepy.protocols.node.frames import Kind

#: How long a reply waits for the replies to the other writes that arrived with its request.
TRANSPORT_REPLY_HOLD_S: Final = 0.005


class ReplyGroup:
    """The requests of one read from the socket whose replies should leave together."""

    __slots__ = ("missing",)

    def __init__(self) -> None:
        #: The replies that are not ready yet, plus one while more requests can join.
        self.missing = 1


class HeldReplies:
    """The replies of one incoming connection. :meth:`run` must be running."""

    def __init__(self, wire: Wire) -> None:
        self._wire = wire
        self._groups: dict[int, ReplyGroup] = {}
        self._held: list[tuple[Kind, int, bytes]] = []
        self._timer = trio.CancelScope()

    async def run(self) -> None:
        """Send the held replies whenever the oldest has waited too long, until cancelled."""
        while True:
            with self._timer:
                await trio.sleep_forever()
            self._timer = trio.CancelScope()
            self._groups.clear()
            self._flush()

    def add(self, group: ReplyGroup, number: int) -> None:
        """Make the numbered request a member of a group that has not been closed."""
        self._groups[number] = group
        group.missing += 1

    def discard(self, number: int) -> None:
        """Take the numbered request out of its group, if it has one."""
        if (group := self._groups.pop(number, None)) is not None:
            self._count_down(group)

    def close_group(self, group: ReplyGroup) -> None:
        """Record that no more requests join a group, and send its replies if all are ready."""
        self._count_down(group)

    def send(self, kind: Kind, number: int, body: bytes) -> None:
        """Send a reply now, or with the last of its group. A broken connection is left to the reader task."""
        group = self._groups.pop(number, None)
        if group is None:
            try:
                self._wire.send(kind, number, body)
            except WireBroken:
                return
        else:
            if not self._held:
                self._timer.deadline = trio.current_time() + TRANSPORT_REPLY_HOLD_S
            self._held.append((kind, number, body))
            self._count_down(group)

    def _count_down(self, group: ReplyGroup) -> None:
        group.missing -= 1
        if not group.missing:
            self._flush()

    def _flush(self) -> None:
        """Send all held replies. Those of other groups cost nothing extra, so they need not wait any longer."""
        if self._held:
            held, self._held = self._held, []
            self._timer.deadline = math.inf
            with contextlib.suppress(WireBroken):
                for position, (kind, number, body) in enumerate(held, 1):
                    self._wire.send(kind, number, body, is_deferred=position < len(held))
