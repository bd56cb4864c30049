"""Defines single-row writes that are in flight without a task waiting for them.

The row is either in the translog of a local primary or on its way to a remote one. The caller's callback receives the
outcome, a row count or an error, once it is durable on all required copies. That is all that most writes need.

If the primary is lost in the meantime, the outcome is `InDoubt` and a task must resolve it. If nothing was written,
because the remote node no longer has the shard or a concurrent write won, the statement must be run again on the
general path, which waits and retries.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

import trio

from cratepy.cluster.transport.pending_reply import PendingReply
from cratepy.errors import CrateError, PeerUnavailable, RequestTimeout, StaleRouting
from cratepy.execution.writes.routing.attempts import check_write_reply
from cratepy.execution.writes.routing.shard_batches import ShardBatch
from cratepy.records import dataclass
from cratepy.shards.primary.write_requests import ShardWritten
from cratepy.shards.primary.writer import PrimaryWriter, as_outcome_unknown
from cratepy.storage.shard import Shard

#: The result for the client: a row count or an error. None means that nothing was written and the general path must
#: run.
RowWriteResult = int | CrateError | None
#: Maps whether the shard rejected the row (True) or wrote it (False) to the result for the client.
OutcomeOf = Callable[[bool], RowWriteResult]
#: Determines the result of an in-doubt write. Raises CrateError.
Resolver = Callable[[], Awaitable[RowWriteResult]]


@dataclass(frozen=True, slots=True)
class InDoubt:
    """The outcome of a write whose primary was lost, so that it may or may not have been applied."""

    resolve: Resolver


Outcome = RowWriteResult | InDoubt
OutcomeCallback = Callable[[Outcome], None]


class PendingWrite(Protocol):
    """A single-row write in flight, which reports its outcome to a callback."""

    def when_done(self, done: OutcomeCallback) -> None:
        """Register the only callback for the outcome. It is called on the event loop, possibly before this returns."""


class PendingLocalWrite:
    """A single-row write to a local primary that waits for durability.

    A rejection waits too, because the row that caused it may not be durable yet.
    """

    __slots__ = ("_done", "_primary", "_resolve", "copy", "outcome", "position")

    def __init__(
        self, primary: PrimaryWriter, copy: Shard, position: int, outcome: int | CrateError, resolve: Resolver | None
    ) -> None:
        """Track a write up to translog ``position``.

        ``resolve`` is None if no other shard copy could determine a lost outcome.
        """
        self.copy = copy
        self.position = position
        #: Valid only once the position is durable.
        self.outcome = outcome
        self._primary = primary
        self._resolve = resolve

    def when_done(self, done: OutcomeCallback) -> None:
        self._done = done
        try:
            self._primary.when_durable(self.copy, self.position, self)
        except CrateError as error:
            self.complete(error)

    def complete(self, failure: BaseException | None) -> None:
        """Report the outcome once the position is durable, or report the write as in doubt if the wait failed."""
        if failure is None:
            self._done(self.outcome)
        elif self._resolve is not None:
            self._done(InDoubt(self._resolve))
        else:
            assert isinstance(failure, CrateError), "a failed sync is reported as a CrateError"
            self._done(as_outcome_unknown(failure))


class PendingRemoteWrite:
    """A single-row write that was sent to a primary on another node and waits for the reply."""

    __slots__ = ("_done", "_node_id", "_outcome_of", "_reply", "_resolve", "_shard_batch")

    def __init__(
        self, shard_batch: ShardBatch, node_id: str, reply: PendingReply, outcome_of: OutcomeOf, resolve: Resolver
    ) -> None:
        self._shard_batch = shard_batch
        self._node_id = node_id
        self._reply = reply
        self._outcome_of = outcome_of
        self._resolve = resolve

    def when_done(self, done: OutcomeCallback) -> None:
        self._done = done
        self._reply.when_complete(self._on_reply)

    def _on_reply(self, reply: ShardWritten, error: BaseException | None) -> None:
        try:
            if error is not None:
                raise error
            outcome: Outcome = self._outcome_of(
                bool(check_write_reply(reply, self._shard_batch, self._node_id).failures)
            )
        except (PeerUnavailable, RequestTimeout):
            outcome = InDoubt(self._resolve)
        except StaleRouting:
            outcome = None
        except CrateError as refusal:
            outcome = refusal
        self._done(outcome)


async def resolve_as_not_written() -> None:
    """Return None, which makes the caller rerun the statement on the general path.

    This resolves a write that changed nothing.
    """


async def try_single_row_write(begin: Callable[[], PendingWrite | None]) -> int | None:
    """Start a single-row write with ``begin``, wait for it in the calling task, and return its row count.

    Return None if nothing was written and the statement must run on the general path. Raises CrateError.
    """
    try:
        pending = begin()
    except StaleRouting:
        return None
    if pending is None:
        return None
    is_done, outcomes = trio.Event(), list[Outcome]()

    def done(outcome: Outcome) -> None:
        outcomes.append(outcome)
        is_done.set()

    pending.when_done(done)
    await is_done.wait()
    return await resolve_outcome(outcomes[0])


async def resolve_outcome(outcome: Outcome) -> int | None:
    """Return the row count of a pending write's outcome, first resolving it if it is in doubt, or raise its error.

    Return None if nothing was written and the statement must run on the general path.
    """
    result = await outcome.resolve() if isinstance(outcome, InDoubt) else outcome
    if isinstance(result, CrateError):
        raise result
    return result
