"""Adds up what a statement has done with the rows of its query, on one node or on all."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import field

import pyarrow as pa

from cratepy.errors import CrateError, NodeUnavailable, OutcomeUnknown, ShardFailed, ShardUnavailable
from cratepy.execution.bound_statement import RowWrite
from cratepy.execution.engine.engine import Engine
from cratepy.execution.results import Result
from cratepy.execution.writes.block_writer import first_error
from cratepy.execution.writes.followed_rows import FollowedRows
from cratepy.execution.writes.replaced_tables import RestartGuard
from cratepy.execution.writes.returning import WrittenRows, returning_result
from cratepy.execution.writes.row_moves import PendingMoves
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.row_expressions import compute_inline_or_in_thread
from cratepy.model.plan.plans import QueryPlan, StatementContext
from cratepy.support.records import dataclass


@dataclass(slots=True)
class WriteProgress:
    """The outcome so far of an UPDATE, a DELETE or an INSERT from a query. Its first error stops it."""

    plan: RowWrite
    guard: RestartGuard
    written: int = 0
    #: The rows that this node has taken from the query. They number the positions in ``pieces``.
    read: int = 0
    #: The batches of an INSERT whose outcome is not known, because they are running or have raised an error.
    unfinished: int = 0
    errors: list[CrateError] = field(default_factory=list)
    #: What this node has written, for RETURNING, and the rows of RETURNING that other nodes have sent.
    pieces: list[WrittenRows] = field(default_factory=list)
    returned: list[pa.RecordBatch] = field(default_factory=list)
    #: On the handler node, the other nodes that are writing now.
    writers: set[str] = field(default_factory=set)
    #: On those nodes, passes the rows with these ids on to the handler node, which can search for them again.
    hand_over: Callable[[Sequence[str]], Awaitable[None]] | None = None
    #: The rows that an UPDATE moves, and the found rows that other statements may have moved.
    moves: PendingMoves | None = None
    followed: FollowedRows | None = None

    def add_batch(self, *, read: int, written: int, pieces: list[WrittenRows], errors: dict[int, CrateError]) -> None:
        self.pieces += [piece.shift_positions(self.read) for piece in pieces if piece.ids]
        self.read += read
        self.written += written
        if errors:
            self.errors.append(first_error(errors))

    def raise_if_partly_written(self, error: BaseException | None) -> None:
        """Raise OutcomeUnknown for the loss of a node or a shard after rows were written.

        The original error would invite a retry, which would change those rows twice.
        """
        has_begun = self.written or self.unfinished or self.guard.has_other_writers
        if has_begun and isinstance(error, NodeUnavailable | ShardFailed | ShardUnavailable):
            raise OutcomeUnknown(f"{error.message} (at least {self.written} rows were written)") from error

    @contextmanager
    def report_partial_write(self) -> Iterator[None]:
        """Pass the block's error through :meth:`raise_if_partly_written`."""
        try:
            yield
        except CrateError as error:
            self.raise_if_partly_written(error)
            raise
        except ExceptionGroup as group:  # An INSERT writes its batches in a nursery.
            self.raise_if_partly_written(group.exceptions[0])
            raise

    async def make_result(
        self, find_layout: Callable[[RowWrite], TableLayout], engine: Engine, context: StatementContext
    ) -> Result:
        """Return the count, or the rows of RETURNING."""
        if self.errors or not (items := self.plan.returning):
            return Result(rowcount=self.written)
        return await compute_inline_or_in_thread(
            context, returning_result, items, self.pieces, find_layout(self.plan), engine, context, self.returned
        )

    async def wait_for_writers(self, rows: Result) -> None:
        """Discard the rest of the query's rows until the other nodes have stopped, and their counts are complete."""
        while self.writers and await rows.receive() is not None:
            pass


#: Runs the query of a write. Rows that other nodes write themselves are added to the progress, and are not returned.
RunWriteQuery = Callable[[QueryPlan, StatementContext, WriteProgress], Awaitable[Result]]
