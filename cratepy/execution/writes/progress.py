"""Adds up what a statement has written, on one node or on all, and decides what an error means after that.

A statement that has written nothing may start again, as it does if its table was replaced (``replaced_tables``). One
that has written rows must not, and neither must its client, because those rows would be changed twice.

The *handler node* is the one that the client is connected to. Other nodes may write the rows that their part of the
query produces. The ``restart_if_`` functions raise StaleRouting, which makes the session compile and run the statement
again, if the error came from a replaced table or from a column whose type was widened meanwhile.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import field
from typing import Final, Protocol, Self

import pyarrow as pa

from cratepy.errors import (
    ColdUnavailable,
    CrateError,
    NodeUnavailable,
    NoMaster,
    OutcomeUnknown,
    ShardFailed,
    ShardUnavailable,
    StaleRouting,
    UnsupportedFeature,
)
from cratepy.execution.bound_statement import RowWrite
from cratepy.execution.inline_work import compute_inline_or_in_thread
from cratepy.execution.results import Result
from cratepy.execution.writes.block_writer import first_error
from cratepy.execution.writes.followed_rows import FollowedRows
from cratepy.execution.writes.repeated_rows import MetRows
from cratepy.execution.writes.replaced_tables import restart_if_replaced
from cratepy.execution.writes.returning import WrittenRows, returning_result
from cratepy.execution.writes.row_moves import PendingMoves
from cratepy.execution.writes.rows.column_changes import restart_if_widened
from cratepy.execution.writes.services import WriteServices
from cratepy.model.plan.plans import DeletePlan, InsertPlan, QueryPlan, StatementContext
from cratepy.resources.batch_gate import MergeWait
from cratepy.shards.transactions.handler import get_transaction
from cratepy.support.records import dataclass

#: The errors after which a session or its client would run the statement again.
_RETRIED_ERRORS: Final = (StaleRouting, NodeUnavailable, NoMaster, ShardFailed, ShardUnavailable, ColdUnavailable)


def forbid_retry(error: BaseException | None, *, written: int) -> None:
    """Raise OutcomeUnknown in place of an error that invites a retry. The statement has or may have written rows."""
    if isinstance(error, _RETRIED_ERRORS):
        raise OutcomeUnknown(f"{error} (at least {written} rows were written)") from error


def mention_written(error: CrateError, remark: str) -> CrateError:
    """Add a remark about the rows that stay written to an error. In a transaction, none stay, so it is left out."""
    return error if get_transaction() is not None else error.with_message(f"{error.message} ({remark})")


@dataclass(slots=True)
class WriteProgress:
    """The outcome so far of an INSERT, an UPDATE or a DELETE. Its first error stops it.

    The statement writes within ``with progress``, and then calls :meth:`finish`.
    """

    services: WriteServices
    plan: RowWrite
    written: int = 0
    #: The rows that this node has taken from the query. They number the positions in ``pieces``.
    read: int = 0
    #: The batches of an INSERT whose outcome is not known, because they are running or were cancelled.
    unfinished: int = 0
    errors: list[CrateError] = field(default_factory=list)
    #: What this node has written, for RETURNING, and the rows of RETURNING that other nodes have sent.
    pieces: list[WrittenRows] = field(default_factory=list)
    returned: list[pa.RecordBatch] = field(default_factory=list)
    #: On the handler node, the other nodes that are writing now, and whether any was ever allowed to.
    writers: set[str] = field(default_factory=set)
    has_other_writers: bool = False
    #: On one of the other nodes, this passes the ids of rows to the handler node, which can search for them again.
    hand_over: Callable[[Sequence[str]], Awaitable[None]] | None = None
    #: The rows that an UPDATE moves, and the found rows that other statements may have moved.
    moves: PendingMoves | None = None
    followed: FollowedRows | None = None
    #: Set for an upsert that must fail if it meets the same row twice, as in PostgreSQL.
    met: MetRows | None = None
    merge_wait: MergeWait = field(default_factory=MergeWait)

    @property
    def may_have_written(self) -> bool:
        is_in_doubt = any(isinstance(error, OutcomeUnknown) for error in self.errors)
        return bool(self.written or self.unfinished or self.has_other_writers or is_in_doubt)

    def add_batch(self, *, read: int, written: int, pieces: list[WrittenRows], errors: dict[int, CrateError]) -> None:
        """Add the outcome of one batch. Its ``pieces`` and ``errors`` number the rows from the start of the batch."""
        self.pieces += [piece.shift_positions(self.read) for piece in pieces if piece.ids]
        self.read += read
        self.written += written
        if errors:
            self.errors.append(first_error(errors))

    def raise_if_partly_written(self, error: BaseException | None) -> None:
        """Pass an error through :func:`forbid_retry` if rows may have been written."""
        if self.may_have_written:
            forbid_retry(error, written=self.written)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        # An INSERT writes its batches in a nursery, which wraps errors in a group. They are unwrapped, because an
        # enclosing MERGE or WITH query has to recognize them.
        cause = error.exceptions[0] if isinstance(error, ExceptionGroup) else error
        if not isinstance(cause, CrateError | StaleRouting):
            return
        self.raise_if_partly_written(cause)
        if isinstance(cause, CrateError) and not self.may_have_written:
            restart_if_replaced(cause, self.services.cluster.state, self.plan)
        if cause is not error:
            raise cause

    async def finish(self, context: StatementContext, *, count: int | None = None) -> Result:
        """Return the result, or raise the first error. ``count`` is the number of rows of a VALUES list."""
        if not self.errors:
            if self.met is not None and self.met.has_conflicts:
                await compute_inline_or_in_thread(context, self.met.check)
            return await self.make_result(context)
        error = first_error(dict(enumerate(self.errors)))
        if not self.may_have_written:
            restart_if_replaced(error, self.services.cluster.state, self.plan)
            if not isinstance(self.plan, DeletePlan):
                restart_if_widened(error, self.plan.table_columns, self.services.layout_of(self.plan))
        if count is not None:
            raise add_row_count(error, written=self.written, count=count)
        self.raise_if_partly_written(error)
        if not self.written or isinstance(error, UnsupportedFeature):
            raise error
        verb = "written" if isinstance(self.plan, InsertPlan) else "changed"
        raise mention_written(error, f"{self.written} rows were {verb}")

    async def make_result(self, context: StatementContext) -> Result:
        """Return the count, or the rows of RETURNING."""
        if self.errors or not (items := self.plan.returning):
            return Result(rowcount=self.written)
        return await compute_inline_or_in_thread(
            context, returning_result, items, self.pieces, self.services.engine, context, self.returned
        )

    async def wait_for_writers(self, rows: Result) -> None:
        """Discard the rest of the query's rows until the other nodes have stopped, and their counts are complete."""
        while self.writers and await rows.receive() is not None:
            pass


def add_row_count(error: CrateError, *, written: int, count: int) -> CrateError:
    """Return the error of an INSERT … VALUES, which says how many rows were written if it has several."""
    return error if count == 1 else mention_written(error, f"{written} of {count} rows were written")


class RunWriteQuery(Protocol):
    async def __call__(self, plan: QueryPlan, context: StatementContext, write: WriteProgress | None = None) -> Result:
        """Run a query. With ``write``, other nodes may write its rows themselves, and add them there instead."""
