"""Decides commits on the primary of the commit table. A transaction has committed once its parts are durable there.

A participant that is in doubt asks for its parts. If the answer lacks a transaction, that must never commit, although
its request may be under way. Each request therefore has a *ticket* from before its prepare, and is refused if one of
its shards has asked since, or if the table has another primary.

A *part* is the changes of one transaction to one shard, and is one row here. A *participant* is a primary that has
prepared the transaction. An *epoch* is the time for which one copy is the table's primary. A ticket names the epoch,
and counts the *questions* (`AskForParts`) that it has answered::

    T prepares on shard S, with a ticket that counts 4 questions
    S gets a new primary, which asks question 5, and hears of no part
    T's request arrives, and is refused, because S has asked after 4

The *order* of a commit is the sequence number of its first row.

A shard *forgets* its part, which deletes the row, once it has written the changes durably. Until then the part is
*pending*. A row's id names the transaction and the shard, and its only column has the changes in base64.
`commit_pauses` lets a snapshot hold commits back for a moment.
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Literal

import msgspec
import pyarrow as pa
import trio

from cratepy import limits
from cratepy.cluster.service import ClusterService
from cratepy.errors import CommitUnknown, OutcomeUnknown, StaleRouting
from cratepy.model.catalog.names import COMMIT_TABLE
from cratepy.model.cluster.state import ClusterState
from cratepy.runtime.clock import Clock
from cratepy.runtime.tasks import run_in_thread
from cratepy.shards.primary.durability import Durability
from cratepy.shards.primary.writer import PrimaryWriter
from cratepy.shards.transactions import messages
from cratepy.shards.transactions.commit_pauses import PAUSE, RESUME, CommitPauses, PauseCommits
from cratepy.shards.transactions.messages import (
    AskForParts,
    Decide,
    Decided,
    Decision,
    Ids,
    Part,
    Parts,
    ShardId,
    Ticket,
)
from cratepy.shards.transactions.primaries import (
    find_local_primary,
    find_primary,
    get_leased_primary,
    retry_through_failover,
    wait_for_state,
)
from cratepy.storage.operations import WriteBatch
from cratepy.storage.shard import Shard
from cratepy.storage.store import ShardStore

#: The id of the row that is written only to prove that all replicas follow this primary.
_FENCE_ID: Final = "fence"


def make_part_id(transaction_id: str, shard: ShardId) -> str:
    """Return the id of a part's row."""
    return f"{transaction_id} {shard[0]} {shard[1]}"


def _parse_part_id(part_id: str) -> tuple[str, ShardId]:
    transaction_id, table_uuid, number = part_id.split(" ")
    return transaction_id, (table_uuid, int(number))


def find_commit_shard(state: ClusterState) -> ShardId:
    """Return the shard of the commit table. Raises StaleRouting if there is none."""
    if (table := state.table(COMMIT_TABLE)) is None:
        raise StaleRouting(f"{COMMIT_TABLE} does not exist")
    return table.definition.uuid, 0


async def send_to_commit_table(cluster: ClusterService, action: str, request: msgspec.Struct, reply_type: type) -> Any:
    """Send a request to the primary of the commit table, once."""
    if (target := find_primary(cluster.state, find_commit_shard(cluster.state))) is None:
        raise StaleRouting(f"{COMMIT_TABLE} has no primary; see sys.allocations")
    return await cluster.transport.request(target.node_id, action, request, reply_type=reply_type)


async def ask_decided(cluster: ClusterService, transaction_ids: Iterable[str]) -> Decided:
    """Return which of some transactions have committed by now. Raises ShardUnavailable."""
    send = partial(send_to_commit_table, cluster, messages.DECIDED, Ids(sorted(transaction_ids)), Decided)
    decided: Decided = await retry_through_failover(send, cluster)
    return decided


@dataclass(slots=True, kw_only=True)
class _Epoch:
    """What the table's primary knows since it became that."""

    id: str
    copy: Shard
    term: int
    #: The shards that have not forgotten their parts, by transaction.
    pending: dict[str, set[ShardId]]
    last_order: int
    questions: int = 0
    #: The number of each shard's last question.
    asked: dict[ShardId, int] = field(default_factory=dict)

    @property
    def ticket(self) -> Ticket:
        return Ticket(self.id, self.questions)

    def accepts(self, ticket: Ticket, shards: Iterable[ShardId]) -> bool:
        """Return True if the ticket is of this epoch, and none of the shards has asked since it was issued."""
        return ticket.epoch == self.id and all(self.asked.get(shard, 0) <= ticket.questions for shard in shards)


class CommitTable:
    """Answers the requests to the commit table while this node has its primary."""

    def __init__(self, *, cluster: ClusterService, store: ShardStore, durability: Durability, clock: Clock) -> None:
        self._cluster = cluster
        self._store = store
        self._clock = clock
        self._writer = PrimaryWriter(store=store, durability=durability, name="commit")
        self._epoch: _Epoch | None = None
        #: Held from the test of a ticket until its rows are logged. Syncs are awaited without it, and so are shared.
        self._lock = trio.Lock()
        self._pauses = CommitPauses()

    def register(self) -> None:
        transport = self._cluster.transport
        transport.register(messages.DECIDE, Decide, self._on_decide, is_batched=True)
        transport.register(messages.DECIDED, Ids, self._on_decided)
        transport.register(messages.PARTS, AskForParts, self._on_question)
        transport.register(messages.FORGET, Ids, self._on_forget)
        transport.register(PAUSE, PauseCommits, self._on_pause)
        transport.register(RESUME, PauseCommits, self._on_resume)

    def count_pending_parts(self) -> int:
        """Return the number of stored parts if this node has the primary, and else 0. Any thread may call this."""
        epoch = self._epoch
        return 0 if epoch is None else sum(map(len, list(epoch.pending.values())))

    async def _on_decide(self, _source: str, request: Decide) -> Decision:
        """Commit a transaction by storing its parts, unless they are stored already or its ticket is outdated."""
        await wait_for_state(self._cluster, request.state_version)
        parts = request.parts
        is_large = sum(len(part.changes) for part in parts) > limits.WRITE_INLINE_BYTES
        texts = await run_in_thread(_encode_texts, parts) if is_large else _encode_texts(parts)
        async with self._pauses.take_turn(self._lock, parts):
            epoch = await self._get_epoch()
            order = self._find_earlier_attempt(epoch, request)
            if order is None and epoch.accepts(request.ticket, [*(part.shard for part in parts), *request.locked]):
                ids = [make_part_id(part.transaction_id, part.shard) for part in parts]
                order = await self._write(epoch, "insert", ids, texts, request.request_id)
                epoch.pending[parts[0].transaction_id] = {part.shard for part in parts}
                epoch.last_order = epoch.copy.last_seq_no
            elif order is None:
                # The ticket is outdated, so the reply will say that the transaction has not committed.
                await self._fence(epoch)
        await self._wait_durable(epoch)
        return Decision(order, epoch.ticket)

    def _find_earlier_attempt(self, epoch: _Epoch, request: Decide) -> int | None:
        """Return the order of a request that has been stored before. Raises CommitUnknown."""
        replication = epoch.copy.replication
        if (result := replication.find_result(request.request_id)) is not None:
            return result.first_seq_no
        # A shard remembers the ids of requests only for a while. An unknown request is new only if its first attempt is
        # younger than that memory. The time that this message may have spent in a queue adds to its age.
        age_s = request.sent_ms_ago / 1000 + self._cluster.transport.progress.measure_backlog()
        if request.sent_ms_ago and replication.may_have_forgotten(
            request.request_id, since=self._clock.monotonic() - age_s
        ):
            raise CommitUnknown(f"{COMMIT_TABLE} has a new primary, which does not know the request")
        return None

    async def _on_decided(self, _source: str, request: Ids) -> Decided:
        """Say which of some transactions have committed so far. The others may still commit."""
        async with self._lock:
            epoch = await self._get_epoch()
            decided = Decided([key for key in request.ids if key in epoch.pending], epoch.last_order, epoch.ticket)
        if request.ids:  # The next primary must not give a later commit a place up to ``last_order``.
            await self._wait_durable(epoch)
        return decided

    async def _on_pause(self, _source: str, request: PauseCommits) -> Ids:
        async with self._lock:
            epoch = await self._get_epoch()
            self._pauses.begin(request, epoch.id)
            return Ids(list(epoch.pending))

    async def _on_resume(self, _source: str, request: PauseCommits) -> Ids:
        async with self._lock:
            self._pauses.end(request, (await self._get_epoch()).id)
        return Ids([])

    async def _on_question(self, _source: str, request: AskForParts) -> Parts:
        """Return the committed parts of some shards, and outdate the tickets of all other commits to them."""
        async with self._lock:
            epoch = await self._get_epoch()
            epoch.questions += 1
            epoch.asked.update(dict.fromkeys(request.shards, epoch.questions))
            wanted = set(request.shards)
            ids = [
                make_part_id(key, shard) for key, shards in epoch.pending.items() for shard in sorted(shards & wanted)
            ]
            parts = await run_in_thread(_read_parts, epoch.copy, ids)
            await self._fence(epoch)
        await self._wait_durable(epoch)
        return Parts(parts)

    async def _on_forget(self, _source: str, request: Ids) -> Ids:
        """Delete some parts that their shards no longer need."""
        async with self._lock:
            epoch = await self._get_epoch()
            await self._write(epoch, "delete", request.ids, None)
            for transaction_id, shard in map(_parse_part_id, request.ids):
                epoch.pending.get(transaction_id, set()).discard(shard)
                # Remove the transaction with its last part. The default skips one that is already gone.
                if not epoch.pending.get(transaction_id, True):
                    del epoch.pending[transaction_id]
        await self._wait_durable(epoch)
        return Ids([])

    async def forget_dropped_tables(self) -> None:
        """Delete the parts of dropped tables and ended undo logs, if this node has the table's primary."""
        table = self._cluster.state.table(COMMIT_TABLE) if self._cluster.state.transactional_tables else None
        if table is None or find_local_primary(self._cluster, self._store, (table.definition.uuid, 0)) is None:
            self._epoch = None
            return
        async with self._lock:
            epoch = await self._get_epoch()
        tables, logs = self._cluster.state.tables, self._cluster.state.undo_logs
        # A transaction with DDL has an extra part, whose "table" is the id of its undo log.
        pairs = ((key, shard) for key, shards in epoch.pending.items() for shard in sorted(shards))
        if ids := [make_part_id(key, shard) for key, shard in pairs if shard[0] not in tables and shard[0] not in logs]:
            await self._on_forget(self._cluster.node_id, Ids(ids))

    async def _get_epoch(self) -> _Epoch:
        """Return the state of the primary, after reading its rows if it is new. Raises StaleRouting."""
        copy, term = get_leased_primary(self._cluster, self._store, find_commit_shard(self._cluster.state))
        epoch = self._epoch
        if epoch is None or epoch.copy is not copy or epoch.term != term:
            pending = await run_in_thread(_list_pending, copy)
            epoch = self._epoch = _Epoch(
                id=self._clock.new_id(), copy=copy, term=term, pending=pending, last_order=copy.last_seq_no
            )
        return epoch

    async def _fence(self, epoch: _Epoch) -> None:
        """Log an operation before answering that a transaction is absent.

        Once that is replicated, no copy can still have the transaction from an earlier primary, and be promoted.
        """
        # It is None without in-sync replicas, in which case no other copy can be promoted.
        if epoch.copy.global_checkpoint is not None:
            await self._write(epoch, "index", [_FENCE_ID], [b""])

    async def _write(
        self,
        epoch: _Epoch,
        kind: Literal["insert", "index", "delete"],
        ids: list[str],
        texts: list[bytes] | None,
        request_id: str = "",
    ) -> int:
        """Log one record, and return its first sequence number."""
        rows = None
        if texts is not None:
            rows = pa.RecordBatch.from_arrays([pa.array(texts, pa.string())], [_get_column_name(epoch.copy)])
        batch = WriteBatch(kind=kind, ids=ids, rows=rows, primary_term=epoch.term, operation=request_id)
        seq_no = epoch.copy.last_seq_no
        try:
            with trio.CancelScope(shield=True):  # The epoch has to learn of every row.
                result = await self._writer.write(epoch.copy, batch)
        except Exception as error:
            # If nothing was logged, the write has certainly failed.
            if epoch.copy.last_seq_no == seq_no:
                raise
            self._epoch = None  # The flush after a large record can fail, and the next epoch reads the rows.
            raise OutcomeUnknown(f"{COMMIT_TABLE} has failed after a write: {error}") from error
        return result.first_seq_no

    async def _wait_durable(self, epoch: _Epoch) -> None:
        await self._writer.wait_durable([(epoch.copy, epoch.copy.position)])


def _get_column_name(copy: Shard) -> str:
    """Return the name under which the table's only column is stored."""
    return f"c{copy.definition.columns[0].oid}"


def _encode_texts(parts: Sequence[Part]) -> list[bytes]:
    return [base64.b64encode(part.changes) for part in parts]


def _list_pending(copy: Shard) -> dict[str, set[ShardId]]:
    """Read from the table's rows which shards have a part of each transaction."""
    # A scan sees only the rows that have been refreshed.
    copy.show_rows()
    pending: dict[str, set[ShardId]] = {}
    for batch in copy.scan(["_id"]):
        for part_id in batch.column(0).to_pylist():
            if part_id != _FENCE_ID:
                transaction_id, shard = _parse_part_id(part_id)
                pending.setdefault(transaction_id, set()).add(shard)
    return pending


def _read_parts(copy: Shard, ids: list[str]) -> list[Part]:
    rows = zip(ids, copy.get(ids, [_get_column_name(copy), "_seq_no"]), strict=True)
    return [Part(*_parse_part_id(part_id), base64.b64decode(row[0]), row[1]) for part_id, row in rows if row]
