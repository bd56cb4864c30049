"""Gives log records ids that a retry of their request gives them again, so that their shards store them only once.

That needs the sender's own ids, or times that show that an equal request cannot hold new records. Other records get
generated ids, because losing a line is worse than storing it twice. Nothing here may depend on the node or its clock.
See docs/architecture/telemetry.md#repeated-requests.

Only a time that a logger or a shipper has set shows that an equal request is a retry. One that was read from a line or
from a field like ``date`` does not, and nothing from the node's clock is hashed. Two different requests hide each other
only if their latest times lie in the same second and 74 bits of their digests agree. The hash ends with BLAKE2, so a
user cannot construct the ids of another.

The ids of a request share a prefix, which takes about 10 bytes. It begins with the sender's time, so a lookup skips
nearly all blocks. The digest also chooses the one shard of a partition that gets the request. The row at position n
gets the n-th of the request's ids that routes there. With another number of shards, a row could thus get the id of
another row and be lost. That number is therefore hashed too, at the price that a retry is not recognized after a user
has changed it.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial
from hashlib import blake2b
from itertools import groupby
from typing import Final

import numpy as np
import pyarrow as pa
import trio
import xxhash

from cratepy import limits
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.digest_ids import DIGEST_BYTES, hash_digest_ids, list_digest_ids, make_digest_ids
from cratepy.model.cluster.routing import routing_shards_of
from cratepy.model.settings.cluster_settings import RECOGNIZE_RETRIES
from cratepy.protocols.decoding.batches import Batch, RecordIds, SentRecords, TableBatch, TupleBatch
from cratepy.protocols.decoding.decoded_rows import expand_rows
from cratepy.statements.session.session import Session
from cratepy.support.records import dataclass
from cratepy.telemetry.ingest.tables import count_new_shards, session_catalog

#: The ids of log records that are made and routed on the event loop, at up to 0.2 µs each.
INGEST_INLINE_IDS_MAX: Final = 8_192

_NS_PER_US, _NS_PER_MS, _NS_PER_S = 10**3, 10**6, 10**9
#: A request with this many different times in milliseconds spans a stretch of time that does not come again.
_MILLISECOND_TIMES_MIN: Final = 8
#: The smallest batches into which senders usually cut a backlog have this many records.
_FLOOD_ROWS_MIN: Final = 100


@dataclass(frozen=True, slots=True, kw_only=True)
class IdScope:
    """What the ids of a batch depend on besides its request."""

    user: str
    #: The shards and the routing shards that the ids are chosen for, or (1, 1) to spread the rows over all shards.
    layout: tuple[int, int]
    #: A unique text, for the records that cannot be recognized although others of their batch can.
    unique: str


async def identify_records(session: Session, batches: Sequence[Batch]) -> Sequence[Batch]:
    """Return the batches with ids for those log records that a retry can be recognized by."""
    state = session.services.cluster.state
    if all(batch.sent is None for batch in batches) or state.setting(RECOGNIZE_RETRIES) is False:
        return batches
    identified = []
    for batch in batches:
        if batch.sent is not None and (layout := _find_layout(session, batch)) is not None:
            scope = IdScope(user=session.user, layout=layout, unique=session.services.clock.new_id())
            add = partial(_add_ids, batch, scope)
            is_quick = len(batches) == 1 and _count_steps(batch, scope) <= INGEST_INLINE_IDS_MAX
            batch = add() if is_quick else await trio.to_thread.run_sync(add)
        identified.append(batch)
    return identified


def _add_ids(batch: Batch, scope: IdScope) -> Batch:
    if isinstance(batch, TableBatch):
        return replace(batch, ids=make_record_ids(batch, scope))
    if (ids := list_record_ids(batch, scope)) is None:
        return batch

    def to_batch(indexes: Sequence[int]) -> TableBatch:
        all_ids = RecordIds(positions=np.array(batch.positions, np.int64), ids=pa.array(ids, pa.string()))
        return replace(batch.to_batch(indexes), ids=all_ids)

    return replace(batch, ids=ids, to_batch=to_batch)


def _find_layout(session: Session, batch: Batch) -> tuple[int, int] | None:
    """Return the layout of the table that a batch has or will create, or None if a primary key gives the ids."""
    assert batch.sent is not None
    all_times = (times for times in (batch.sent.times_ns, batch.sent.observed_ns) if times is not None)
    time_s = max(int(times.max(initial=0)) for times in all_times) // _NS_PER_S
    session.services.future_records.add(batch.table, time_s, session.services.clock.wall_ms() // 1000)
    catalog = session_catalog(session)
    table = catalog.find((batch.table.schema, batch.table.name))
    if not isinstance(table, TableDefinition):
        shards = count_new_shards(catalog.state)
        return shards, routing_shards_of(shards)
    if table.primary_key:
        return None
    if not table.partitioned_by or table.clustered_by not in (None, "_id"):
        return 1, 1
    first, *later = table.id_layouts
    chosen = next((layout for layout in reversed(later) if layout.from_s <= time_s), first)
    return chosen.shards, chosen.routing_shards


def _count_steps(batch: Batch, scope: IdScope) -> float:
    """Return about how many ids :func:`make_record_ids` tries. Hashing the values of rows can take any time."""
    assert batch.sent is not None
    hashes_values = batch.sent.ids is not None or _may_be_flood(batch.sent)
    return math.inf if hashes_values else len(batch.rows) * scope.layout[0]


def list_record_ids(batch: TupleBatch, scope: IdScope) -> list[str] | None:
    """Return the ids that :func:`make_record_ids` would give a few rows, which have no ids of their sender."""
    sent, positions = batch.sent, batch.positions
    assert sent is not None
    assert positions is not None
    assert sent.ids is None
    assert not _may_be_flood(sent), "tuples are fewer"
    times_ns = sent.times_ns.tolist() + ([] if sent.observed_ns is None else sent.observed_ns.tolist())
    if not cannot_recur(times_ns):
        return None
    source, time_s = _make_key(batch, scope) + sent.digest, max(times_ns) // _NS_PER_S
    digest, numbers = _choose_numbers(source, time_s, len(positions), max(positions), scope.layout)
    return list_digest_ids(digest, time_s, positions if numbers is None else numbers.take(positions).tolist())


def _make_key(batch: Batch, scope: IdScope) -> bytes:
    return blake2b(ascii((scope.user, batch.table.schema, batch.table.name)).encode(), digest_size=32).digest()


def make_record_ids(batch: TableBatch, scope: IdScope) -> RecordIds | None:
    """Return the ids for the rows of a decoder's batch, or None if an equal request could hold new records."""
    sent, count = batch.sent, len(batch.rows)
    assert sent is not None
    assert len(sent.times_ns) == count
    times = np.stack([given.astype(np.uint64) for given in (sent.times_ns, sent.observed_ns) if given is not None])
    with_ids = np.flatnonzero(list(map(bool, sent.ids or ())))
    is_unique = len(with_ids) < count and cannot_recur(times.ravel().data) and not _is_flood(batch)
    if not is_unique and not len(with_ids):
        return None
    positions = np.arange(1, count + 1) if batch.positions is None else np.array(batch.positions, np.int64)
    key = _make_key(batch, scope)
    times_s = (times.max(axis=0) // np.uint64(_NS_PER_S)).astype(np.int64)
    source = key + (sent.digest if is_unique else scope.unique.encode())
    time_s, layout = times_s.max(keepdims=True), (1, 1) if len(with_ids) else scope.layout
    digest, numbers = _choose_numbers(source, time_s.item(), count, int(positions.max()), layout)
    ids = make_digest_ids(digest, time_s, positions if numbers is None else numbers[positions])
    if len(with_ids):
        order = np.arange(count)
        order[with_ids] = count + np.arange(len(with_ids))
        digests = _digest_records(key, sent, sent.identifying_rows or expand_rows(batch.rows), with_ids)
        ids = pa.concat_arrays([ids, make_digest_ids(digests, times_s[with_ids])]).take(order)
    return RecordIds(positions=positions, ids=ids)


def cannot_recur(times_ns: Iterable[int]) -> bool:
    """Return True if a sender's times are so fine that another request with all of them is a retry."""
    with_milliseconds = set()
    for time_ns, _ in groupby(times_ns):
        if time_ns % _NS_PER_S:
            with_milliseconds.add(time_ns)
            # A time in milliseconds that has been a float is off by less than a microsecond.
            has_microseconds = _NS_PER_US <= time_ns % _NS_PER_MS <= _NS_PER_MS - _NS_PER_US
            if has_microseconds or len(with_milliseconds) >= _MILLISECOND_TIMES_MIN:
                return True
    return False


def _may_be_flood(sent: SentRecords) -> bool:
    """Return True for many records of one time. Some senders read the clock once for thousands, and send parts."""
    if len(sent.times_ns) < _FLOOD_ROWS_MIN:
        return False
    return all((times == times[0]).all() for times in (sent.times_ns, sent.observed_ns) if times is not None)


def _is_flood(batch: TableBatch) -> bool:
    """Return True if many records of one time only repeat a line or a group of lines, such as a stack trace."""
    assert batch.sent is not None
    if not _may_be_flood(batch.sent):
        return False
    hashes = _hash_rows(expand_rows(batch.rows))
    # If a sequence repeats a group at least twice, its first half occurs next where the second group begins.
    whole, half = hashes.tobytes(), hashes[: len(hashes) // 2].tobytes()
    period = whole.find(half, hashes.itemsize)
    return period > 0 and whole.startswith(whole[period:])


def _choose_numbers(
    source: bytes, time_s: int, count: int, last: int, layout: tuple[int, int]
) -> tuple[bytes, np.ndarray | None]:
    """Return the digest for ``count`` rows, and a number for each position up to ``last``, or None for the position.

    The ids with those numbers route to one shard or a few, if that pays.
    """
    shards, routing_shards = layout
    parts = math.ceil(last * shards / limits.ID_POOL_IDS_MAX)
    is_dense = count > max(limits.WRITE_INLINE_ROWS, last // limits.ID_POOL_PARTS_MAX)
    if not is_dense or parts >= min(shards, limits.ID_POOL_PARTS_MAX):
        return _digest(source), None
    # The number of a row depends on these values. With other values, it must not get the id of another row.
    digest = _digest(source + b" %d %d %d" % (shards, routing_shards, parts))
    first_shard, slots = int.from_bytes(digest) % shards, routing_shards // shards
    is_chosen = ((np.arange(shards) - first_shard) % shards < parts).repeat(slots)
    tried = (last + 4 * math.isqrt(last)) * shards // parts
    while len(numbers := np.flatnonzero(is_chosen[hash_digest_ids(digest, time_s, tried) % routing_shards])) <= last:
        tried *= 2
    return digest, numbers


def _digest_records(key: bytes, sent: SentRecords, rows: pa.RecordBatch, with_ids: np.ndarray) -> bytes:
    """Return a digest for each of the rows that have an id of the sender, which does not depend on the other rows.

    It covers the values, so a record that reuses an id is stored too. Equal records of a request are numbered.
    """
    assert sent.ids is not None
    contents: np.ndarray = np.zeros((len(with_ids), 3), np.uint64)
    contents[:, 0] = sent.times_ns[with_ids]
    contents[:, 1] = 0 if sent.observed_ns is None else sent.observed_ns[with_ids]
    contents[:, 2] = _hash_rows(rows)[with_ids]
    digests: list[bytes] = contents.view("V24").ravel().tolist()
    pairs = zip(digests, filter(None, sent.ids), strict=True)
    records = [b"%b%b%a 1" % (key, content, given_id) for content, given_id in pairs]
    if len(set(records)) < len(records):
        seen = Counter[bytes]()
        for index, record in enumerate(records):
            seen[record] += 1
            records[index] = b"%b%d" % (record[:-1], seen[record])
    return b"".join(map(_digest, records))


def _hash_rows(rows: pa.RecordBatch) -> np.ndarray:
    """Return a hash of each row (uint64) without its timestamps, which may come from the node's clock."""
    hashes: np.ndarray = np.zeros(rows.num_rows, np.uint64)
    for name, column in zip(rows.schema.names, rows.columns, strict=True):
        if not pa.types.is_timestamp(column.type):
            hashes += _hash_values(column, xxhash.xxh3_64_intdigest(name.encode()))
    return hashes


def _hash_values(column: pa.Array, seed: int) -> np.ndarray:
    """Return a hash of each value of a column of scalars or JSON texts, and 0 for NULL as for a missing column."""
    if pa.types.is_dictionary(column.type):
        hashes: np.ndarray = np.append(_hash_values(column.dictionary, seed), np.uint64(0))
        return hashes.take(column.indices.fill_null(-1).to_numpy())
    if pa.types.is_primitive(column.type):  # These have few distinct values, such as severities.
        column = column.dictionary_encode()
        return _hash_values(pa.DictionaryArray.from_arrays(column.indices, column.dictionary.cast(pa.string())), seed)
    values = (column.storage if isinstance(column, pa.ExtensionArray) else column).cast(pa.large_string())
    texts = values.cast(pa.large_binary()).to_pylist()
    return np.array([0 if text is None else xxhash.xxh3_64_intdigest(text, seed) for text in texts], np.uint64)


def _digest(data: bytes) -> bytes:
    return blake2b(data, digest_size=DIGEST_BYTES).digest()
