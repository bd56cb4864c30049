"""Adds up the statements that this node has handled, by user and shape. These are its part of ``pg_stat_statements``.

Statements that differ only in their constants have the same *shape*, such as ``SELECT * FROM t WHERE id = $1``.

The totals are bounded in entries and bytes. To make room, the tenth that has lately taken the least time is dropped, so
a flood of one-off statements does not displace the costly ones.

Nothing is stored, so the counts end with the process. Failed statements are left out, because they would distort the
means. Scans count their rows when they choose their blocks, so ``rows_read`` is too high if the engine stops one early.
Counting the rows that reach the engine would hide the scans that test a million rows by themselves and pass on one.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy import limits
from cratepy.model.catalog.oids import role_oid
from cratepy.model.plan.plans import StatementContext
from cratepy.runtime.clock import Clock

#: The shapes of statements that a node keeps for ``pg_stat_statements``, and the bytes of their texts.
STATEMENT_SHAPES_MAX: Final = 5_000
STATEMENT_SHAPES_BYTES_MAX: Final = 4 * limits.MIB
#: The share of the limits that an eviction leaves in use, and of a shape's time that counts again at the next one.
_KEPT_SHARE: Final = 0.9


class ShapeTotals(msgspec.Struct, gc=False, array_like=True):
    """The successful executions of one shape by one user. Nodes exchange it, so new fields go at the end."""

    user: str
    user_id: int
    query_id: int
    text: str
    since_ms: int
    min_s: float
    max_s: float
    calls: int = 0
    total_s: float = 0.0
    #: The sum of the squared durations, for their standard deviation.
    squares: float = 0.0
    rows: int = 0
    rows_read: int = 0
    #: True if a view has hidden rows from the user, who must then not be shown ``rows_read``.
    has_hidden_rows: bool = False
    #: The part of ``total_s`` that is too old to protect the shape from eviction.
    aged_s: float = 0.0


class NodeTotals(msgspec.Struct, frozen=True):
    """A copy of one node's totals, with the time of their last complete reset and the evictions since then."""

    shapes: list[ShapeTotals]
    reset_ms: int
    evictions: int


class StatementTotals:
    """The totals of one node. Use it only on the event loop."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._shapes: dict[tuple[int, str, int], ShapeTotals] = {}
        self._bytes = self._evictions = 0
        self._reset_ms = clock.wall_ms()

    def add(self, context: StatementContext, took_s: float, rows: int) -> None:
        """Count a statement that has succeeded. Every read by key comes through here, so it avoids calls."""
        # The tally has the statement's shape, the rows that it has read, and its executions, of which a batch has many.
        tally = context.tally
        shape, calls = tally.shape, tally.calls
        if shape is None or not calls:
            return
        each_s = took_s if calls == 1 else took_s / calls
        key = shape.query_id, context.user, context.user_id
        try:
            totals = self._shapes[key]
        except KeyError:
            self._make_room(shape.text)
            totals = self._shapes[key] = ShapeTotals(
                context.user, context.user_id, shape.query_id, shape.text, context.now_ms, each_s, each_s
            )
        totals.calls += calls
        totals.total_s += took_s
        totals.squares += took_s * each_s
        if each_s < totals.min_s:
            totals.min_s = each_s
        elif each_s > totals.max_s:
            totals.max_s = each_s
        if rows > 0:
            totals.rows += rows
        # An UPDATE or DELETE has read each row that it has changed, even if the primary did that and no scan counted
        # it.
        totals.rows_read += max(tally.rows_read, rows) if shape.reads_changed_rows else tally.rows_read
        if shape.has_hidden_rows:
            totals.has_hidden_rows = True

    def copy(self, user: str | None) -> NodeTotals:
        """Return the totals of one user, or of all."""
        shapes = [msgspec.structs.replace(totals) for totals in self._shapes.values() if user in (None, totals.user)]
        return NodeTotals(shapes, self._reset_ms, self._evictions)

    def reset(self, *, user_oid: int, query_id: int) -> None:
        """Forget the totals of a user and a shape. For either, 0 stands for all."""
        for key, totals in list(self._shapes.items()):
            if query_id in (0, totals.query_id) and (not user_oid or user_oid == role_oid(totals.user)):
                self._bytes -= len(self._shapes.pop(key).text.encode())
        if not user_oid and not query_id:
            self._reset_ms, self._evictions = self._clock.wall_ms(), 0

    def _make_room(self, text: str) -> None:
        """Account for a new shape with this text, and evict others if it exceeds a limit."""
        shapes = self._shapes
        self._bytes += len(text.encode())
        if len(shapes) < STATEMENT_SHAPES_MAX and self._bytes <= STATEMENT_SHAPES_BYTES_MAX:
            return
        self._evictions += 1
        count_max, bytes_max = _KEPT_SHARE * STATEMENT_SHAPES_MAX, _KEPT_SHARE * STATEMENT_SHAPES_BYTES_MAX
        # Drop the shapes with the least recent time until there is room. The others lose a tenth of their recent time,
        # so that a shape which was costly only long ago is dropped in the end.
        for key, totals in sorted(shapes.items(), key=lambda item: item[1].total_s - item[1].aged_s):
            if len(shapes) > count_max or self._bytes > bytes_max:
                self._bytes -= len(shapes.pop(key).text.encode())
            else:
                totals.aged_s += (1 - _KEPT_SHARE) * (totals.total_s - totals.aged_s)
