"""Implements SQL cursors (DECLARE, FETCH, MOVE, CLOSE) on top of a running Result.

Positions follow PostgreSQL: 0 is before the first row and n + 1 is after the last. A scrollable cursor keeps the rows
it has passed, up to ``CURSOR_ROWS_MAX``. A forward-only cursor keeps only the rest of the current batch.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from cratepy import limits
from cratepy.errors import CircuitBreaking, CursorIsForwardOnly
from cratepy.execution.batches import reserve_for_rows
from cratepy.execution.results import Result
from cratepy.model.plan.plans import FetchPlan
from cratepy.model.plan.relations import OutputColumn
from cratepy.statements.client_memory import KeptMemory
from cratepy.types.arrow import from_arrow

#: The rows that a scrollable cursor may hold.
CURSOR_ROWS_MAX: Final = 1_000_000

Row = tuple[Any, ...]


def batch_rows(batch: Any, columns: tuple[OutputColumn, ...]) -> list[Row]:
    """Convert an Arrow batch to tuples of SQL values."""
    if not columns:
        return [()] * int(batch.num_rows)
    return list(zip(*(from_arrow(batch.column(i), column.type) for i, column in enumerate(columns)), strict=True))


class Cursor:
    """A declared cursor. It owns its Result, so :meth:`aclose` ends the job."""

    def __init__(
        self,
        result: Result,
        *,
        job_id: str,
        memory: KeptMemory,
        is_scrollable: bool,
        is_holdable: bool,
        statement: str = "",
        created_ms: int = 0,
        epoch: int = 0,
    ) -> None:
        assert result.columns is not None
        self.columns = result.columns
        self.job_id = job_id
        self.is_scrollable = is_scrollable
        self.is_holdable = is_holdable
        self.statement = statement
        self.created_ms = created_ms
        #: The :attr:`OpenTransaction.epoch` of its DECLARE.
        self.epoch = epoch
        self._result = result
        self._memory = memory
        #: The average size of a row in the last batch.
        self._row_bytes = 0
        #: The buffered rows, starting with row number ``_first`` (counted from 1).
        self._rows: list[Row] = []
        self._first = 1
        self._is_drained = False
        self._position = 0
        self._sent_warnings: set[str] = set()
        if result.rows is not None:
            self._rows = list(result.rows)
            self._is_drained = True

    async def fetch(self, plan: FetchPlan) -> list[Row]:
        """Move the cursor as the FETCH plan specifies, and return the fetched rows in the direction of travel."""
        count = plan.count
        match plan.direction:
            case "next" | "prior":
                return await self._move(1 if plan.direction == "next" else -1)
            case "forward":
                return await self._move(count)
            case "backward":
                return await self._move(-count) if count is not None else await self._backward_all()
            case "first":
                return await self._goto(1)
            case "last":
                await self._read(None)
                return await self._goto(self._end - 1)
            case "absolute":
                return await self._goto(await self._resolve_absolute(count or 0))
            case "relative":
                return await self._goto(max(0, self._position + (count or 0)))
            case _:
                raise AssertionError(f"direction {plan.direction}")

    def take_warnings(self) -> tuple[str, ...]:
        """Return the warnings of the query that no earlier call returned. Some arise only with its last row."""
        new = tuple(warning for warning in self._result.warnings if warning not in self._sent_warnings)
        self._sent_warnings.update(new)
        return new

    async def aclose(self) -> None:
        """Close the result of the cursor's query, without reading its remaining rows."""
        self._rows = []
        self._memory.hold(0)
        await self._result.aclose()

    @property
    def _end(self) -> int:
        """The position after the last row that has been read from the result."""
        return self._first + len(self._rows)

    async def _resolve_absolute(self, count: int) -> int:
        """Return the position for FETCH ABSOLUTE. A negative count is relative to the end."""
        if count >= 0:
            return count
        await self._read(None)
        return max(0, self._end + count)

    async def _move(self, count: int | None) -> list[Row]:
        """Move by ``count`` rows (None: forward to the end) and return the rows passed.

        Zero fetches the current row again.
        """
        if count is None or count > 0:
            start = self._position + 1
            await self._read(None if count is None else self._position + count)
            stop = self._end if count is None else min(start + count, self._end)
            rows = self._rows[start - self._first : stop - self._first]
            self._position = stop - 1 if count is not None and stop == start + count else self._end
            self._drop_passed_rows()
            return rows
        if count == 0:
            return await self._goto(self._position)
        self._refuse_unless_scrollable()
        stop = max(0, self._position + count)
        rows = [self._rows[number - self._first] for number in range(self._position - 1, max(stop, 1) - 1, -1)]
        self._position = stop
        return rows

    async def _backward_all(self) -> list[Row]:
        """Move the cursor to before the first row, and return the rows that it passes."""
        return await self._move(-self._position - 1)

    async def _goto(self, position: int) -> list[Row]:
        """Move to an absolute position and return the row there, as a list that is empty if there is none."""
        if position < self._position or (position == self._position and position > 0):
            self._refuse_unless_scrollable()
        await self._read(position)
        self._position = min(position, self._end)
        number = self._position
        rows = [self._rows[number - self._first]] if self._first <= number < self._end else []
        self._drop_passed_rows()
        return rows

    def _refuse_unless_scrollable(self) -> None:
        if not self.is_scrollable:
            raise CursorIsForwardOnly("Cannot move backward if cursor was created with NO SCROLL")

    def _drop_passed_rows(self) -> None:
        """Drop the rows that a forward-only cursor has passed."""
        if not self.is_scrollable:
            passed = min(self._position + 1, self._end) - self._first
            if passed > 0:
                del self._rows[:passed]
                self._first += passed
                self._memory.hold(min(self._memory.size_bytes, self._estimate_bytes()))

    def _estimate_bytes(self) -> int:
        return len(self._rows) * self._row_bytes + self._result.estimate_bytes()

    async def _read(self, position: int | None) -> None:
        """Buffer rows until the row at ``position`` is available or the result ends. None reads all rows."""
        while not self._is_drained and (position is None or self._end <= position):
            # A cursor that is read in small steps is never refused once it is open.
            if len(self._rows) * self._row_bytes > limits.WIDE_RESULT_BYTES:
                self._memory.grow(self._estimate_bytes() + limits.RESULT_BATCH_BYTES)
            batch = await self._result.receive()
            if batch is None:
                self._is_drained = True
                return
            self._row_bytes = reserve_for_rows("the rows of a cursor", batch) // max(batch.num_rows, 1)
            self._buffer_rows(batch_rows(batch, self.columns))
            self._memory.hold(self._estimate_bytes())

    def _buffer_rows(self, rows: Iterable[Row]) -> None:
        """Add rows to the cursor's buffer. Raises CircuitBreaking if it then holds too many."""
        self._rows.extend(rows)
        if len(self._rows) > CURSOR_ROWS_MAX:
            raise CircuitBreaking(f"A cursor holds at most {CURSOR_ROWS_MAX} rows")
