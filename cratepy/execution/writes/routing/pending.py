"""Defines single-row writes that are in flight without a task waiting for them.

The row is either in the translog of a local primary or on its way to a remote one. The caller's future receives the
outcome, a row count or an error, once it is durable on all required copies. That is all that most writes need.

If the primary is lost in the meantime, the outcome is `InDoubt` and a task must resolve it. If nothing was written,
because the remote node no longer has the shard or a concurrent write won, the statement must be run again on the
general path, which waits and retries.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from cratepy.errors import CrateError, PeerUnavailable, RequestTimeout, StaleRouting
from cratepy.execution.writes.routing.attempts import check_write_reply
from cratepy.execution.writes.routing.shard_batches import ShardBatch
from cratepy.runtime.future import Future
from cratepy.shards.primary.write_requests import ShardWritten
from cratepy.shards.primary.writer import PrimaryWriter, as_outcome_unknown
from cratepy.storage.operations import has_key_refusal
from cratepy.storage.shard import Shard
from cratepy.support.records import dataclass

#: A row count, or the rows of RETURNING.
RowAnswer = int | list[tuple[Any, ...]]
#: The result for the client. None means that nothing was written and the general path must run.
RowWriteResult = RowAnswer | CrateError | None
#: Maps whether the shard rejected the row (True) or wrote it (False) to the result for the client.
OutcomeOf = Callable[[bool], RowWriteResult]
#: Determines the result of an in-doubt write. Raises CrateError.
Resolver = Callable[[], Awaitable[RowWriteResult]]


@dataclass(frozen=True, slots=True)
class InDoubt:
    """The outcome of a write whose primary was lost, so that it may or may not have been applied."""

    resolve: Resolver


@dataclass(frozen=True, slots=True)
class AwaitsLock(InDoubt):
    """The outcome of a write that has not begun. Resolving it locks the row, and the write can then begin inline."""


Outcome = RowWriteResult | InDoubt
#: A single-row write in flight. It always completes with an outcome, never with an error.
PendingWrite = Future[Outcome]


def leave_to_task(outcome: InDoubt) -> PendingWrite:
    """Return a write whose only outcome is that a task has to resolve it."""
    pending: PendingWrite = Future()
    pending.complete(outcome)
    return pending


def pending_local_write(
    primary: PrimaryWriter, copy: Shard, position: int, outcome: RowAnswer | CrateError, resolve: Resolver | None
) -> PendingWrite:
    """Return a future that has ``outcome`` once a local primary's translog is durable up to ``position``.

    A rejection waits too, because the row that caused it may not be durable yet. If the wait fails, the write is in
    doubt. ``resolve`` is None if no other shard copy could determine a lost outcome.
    """
    pending: PendingWrite = Future()

    def on_durable(failure: BaseException | None) -> None:
        if failure is None:
            pending.complete(outcome)
        elif resolve is not None:
            pending.complete(InDoubt(resolve))
        else:
            assert isinstance(failure, CrateError), "a failed sync is reported as a CrateError"
            pending.complete(as_outcome_unknown(failure))

    try:
        primary.when_durable(copy, position, on_durable)
    except CrateError as error:
        on_durable(error)
    return pending


def pending_remote_write(
    shard_batch: ShardBatch, node_id: str, reply: Future[ShardWritten], outcome_of: OutcomeOf, resolve: Resolver
) -> PendingWrite:
    """Return a future for the outcome of a single-row write that was sent to a primary on another node.

    The outcome is that of ``outcome_of``, an error, InDoubt if the write may have been applied, or None if the routing
    was stale or a unique index has refused the row, and nothing was written.
    """

    def to_outcome(written: ShardWritten, error: BaseException | None) -> Outcome:
        try:
            if error is not None:
                raise error
            failures = check_write_reply(written, shard_batch, node_id).failures
            return None if has_key_refusal(failures) else outcome_of(bool(failures))
        except PeerUnavailable, RequestTimeout:
            return InDoubt(resolve)
        except StaleRouting:
            return None
        except CrateError as refusal:
            return refusal

    return reply.then(to_outcome)


async def resolve_as_not_written() -> None:
    """Return None, which makes the caller rerun the statement on the general path.

    This resolves a write that changed nothing.
    """


async def try_single_row_write(begin: Callable[[], PendingWrite | None]) -> RowAnswer | None:
    """Start a single-row write with ``begin``, wait for it in the calling task, and return its answer.

    Return None if nothing was written and the statement must run on the general path. Raises CrateError.
    """
    for _ in range(2):
        try:
            pending = begin()
        except StaleRouting:
            return None
        if pending is None:
            return None
        answer = await resolve_outcome(outcome := await pending.wait())
        if answer is not None or not isinstance(outcome, AwaitsLock):
            return answer
    return None


async def resolve_outcome(outcome: Outcome) -> RowAnswer | None:
    """Return the answer of a pending write's outcome, first resolving it if it is in doubt, or raise its error.

    Return None if nothing was written and the statement must run on the general path.
    """
    result = await outcome.resolve() if isinstance(outcome, InDoubt) else outcome
    if isinstance(result, CrateError):
        raise result
    return result
