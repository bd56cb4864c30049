"""Tests the order and the limits of the reservations of rows, on a clock that jumps."""

from __future__ import annotations

from typing import Any

import pytest
import trio
import trio.testing

from cratepy.model.catalog.names import RelationName
from cratepy.shards.primary.reservations import RESERVATION_WAIT_S, ReserveRows, RowReservations
from tests.named_limits import limits

_TABLE = RelationName("doc", "t")


def _reserve(rows: RowReservations, holder: str, ids: str, *, duration_s: float = 2, may_wait: bool = True) -> Any:
    request = ReserveRows(holder=holder, table=_TABLE, ids=list(ids), duration_s=duration_s, may_wait=may_wait)
    return rows.reserve(request)


def _run(script: Any) -> None:
    trio.run(script, RowReservations(), clock=trio.testing.MockClock(autojump_threshold=0))


def test_tickets_are_granted_in_order_as_earlier_ones_lapse() -> None:
    async def script(rows: RowReservations) -> None:
        granted = {}

        async def wait(ids: str, reply: Any) -> None:
            await reply
            granted[ids] = trio.current_time()

        async with trio.open_nursery() as nursery:
            for ids in ("a", "ab", "b", "c"):
                nursery.start_soon(wait, ids, _reserve(rows, ids, ids))
        assert granted == {"a": 0, "ab": 2, "b": 4, "c": 0}

    _run(script)


def test_a_refused_or_cancelled_request_leaves_no_ticket() -> None:
    async def script(rows: RowReservations) -> None:
        await _reserve(rows, "holder", "a")
        assert not _reserve(rows, "refused", "ab", may_wait=False).is_granted
        with trio.move_on_after(1):
            await _reserve(rows, "cancelled", "ac")
        rows.record_write("holder", _TABLE, ["a"])
        assert not rows.is_reserved(_TABLE, ["a", "b", "c"])

    _run(script)


def test_waits_and_tickets_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "RESERVATIONS_MAX", 1)

    async def script(rows: RowReservations) -> None:
        await _reserve(rows, "holder", "a", duration_s=1_000)
        async with rows.take_turn([(_TABLE, ["a", "b"])]):
            assert trio.current_time() == RESERVATION_WAIT_S
            assert not rows.is_reserved(_TABLE, ["b"])

    _run(script)
