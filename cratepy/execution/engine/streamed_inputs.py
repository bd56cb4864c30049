"""Lets the engine pull an input block by block on its own threads, so that a scan needs little memory however large its
table is.

The only kind of table that DataFusion pulls from Python in several partitions is a pyarrow dataset, so this module
imitates one. DataFusion calls ``schema``, ``scanner`` and ``get_fragments`` on the dataset, ``scanner`` on a fragment,
and ``projected_schema`` and ``to_batches`` on a scanner (datafusion-python, dataset_exec.rs).
"""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Any, Final

import pyarrow as pa
import pyarrow.dataset

from cratepy import limits
from cratepy.execution.batches import batch_bytes, compact
from cratepy.execution.engine.allocator import RELEASER
from cratepy.execution.engine.inputs import FileChunks, FragmentInput, LazyRows
from cratepy.execution.engine.kernels import FragmentStatus
from cratepy.execution.engine.rendering.context import opaque
from cratepy.execution.lazy_batches import chain_batches
from cratepy.resources import bulk
from cratepy.resources.batch_gate import wait_for_room
from cratepy.resources.memory import CRITICAL_PRESSURE, LEDGER, make_room
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import arrow_schema

#: The scans for a wide result go back to whole blocks and the caches once they have read this many times the bytes of
#: the result so far.
WIDE_RESULT_SELECTIVITY: Final = 8


def register_streamed(
    session: Any,
    name: str,
    given: FragmentInput,
    status: FragmentStatus,
    *,
    partitions: int,
    batch_rows: int,
    compacts: bool,
) -> None:
    """Register an input as the view ``name``, which the engine reads lazily in ``partitions`` partitions.

    With ``compacts``, each batch is copied so that it holds only its own strings. The memory pool charges a batch for
    all buffers that it refers to.
    """
    schema = arrow_schema(given.columns)

    chunks, lock = given.files.chunks() if isinstance(given.files, FileChunks) else None, threading.Lock()

    def next_chunk() -> Callable[[], pa.RecordBatch] | None:
        with lock:
            return status.call_checked(next, chunks, None)

    def batches(first: int) -> Iterator[pa.RecordBatch]:
        if status.result_bytes is not None and given.unread:
            yield from _read_for_result(given.unread[first::partitions], status, batch_rows)
            return
        unread = (batch for part in given.unread[first::partitions] for batch in _read_part(part, status, batch_rows))
        read = unread if chunks is None else map(status.call_checked, iter(next_chunk, None))
        here = chain_batches(given.partitions)[first::partitions]
        for whole in itertools.chain(here, read):
            for start in range(0, whole.num_rows, batch_rows):
                batch = whole.slice(start, batch_rows)
                yield status.call_checked(compact, batch) if compacts else batch

    fragments = [_Reader(partial(batches, first), schema) for first in range(partitions)]
    session.register_dataset(f"{name}_parts", _Dataset(fragments))
    # Conditions on bare columns would be pushed into the dataset, and Arrow's comparisons differ from the engine's.
    shown = ", ".join(f"{opaque(column)} AS {column}" for column in schema.names)
    session.sql(f"CREATE VIEW {name} AS SELECT {shown} FROM {name}_parts")


def _read_part(part: LazyRows, status: FragmentStatus, batch_rows: int) -> Iterator[pa.RecordBatch]:
    """Yield the rows of a block at once, or in slices if it is oversized. A full node refuses wide rows."""
    if (size := part.wide_bytes()) < limits.LARGE_BATCH_BYTES:
        yield status.call_checked(part.read)
        return
    batches = part.read_slices(batch_rows) if _is_oversized(part) else iter([status.call_checked(part.read)])
    while (batch := status.call_checked(next, batches, None)) is not None:
        status.call_checked(_check_room, bulk.BATCH_COPIES * min(size, bulk.batch_bytes()), status)
        # Empty columns share one array. The pool would count it once, although a sort copies it for each of them.
        is_sparse = sum(column.null_count == len(column) for column in batch.columns) >= limits.EMPTY_COLUMNS_MIN
        yield pa.concat_batches([batch]) if is_sparse else batch


def _check_room(needed: int, status: FragmentStatus) -> None:
    """Raise CircuitBreaking unless the node has room for the copies of a batch, after all unused memory is released.

    A scan moves from one thread of the engine to another, and each keeps the blocks that it has read. It waits for
    large merges, because its user can do nothing about their memory.
    """
    make_room()
    if LEDGER.measure_pressure(needed) > CRITICAL_PRESSURE:
        RELEASER.release()
    if not wait_for_room(needed, status.wait):
        LEDGER.check_room("the rows of a scan", needed)


def _is_oversized(part: LazyRows) -> bool:
    return part.wide_bytes() > 0 and part.memory_bytes() > bulk.run_bytes()


def _read_for_result(parts: Sequence[LazyRows], status: FragmentStatus, batch_rows: int) -> Iterator[pa.RecordBatch]:
    """Yield the rows of a wide result in short batches, each read when the engine asks for it.

    If the result turns out to be a small share of them, as under a selective filter, the other blocks are read whole.
    That is faster, and caches them for the next such query.
    """
    read_bytes = 0
    for part in parts:
        if part.wide_bytes() >= limits.LARGE_BATCH_BYTES:
            make_room()  # Only strings are read in slices. Other columns, such as objects, fill the cache.
        batches, rows = part.read_slices(batch_rows), 0
        is_oversized = _is_oversized(part)
        while is_oversized or read_bytes <= limits.WIDE_RESULT_BYTES + WIDE_RESULT_SELECTIVITY * (
            status.result_bytes or 0
        ):
            if (batch := status.call_checked(next, batches, None)) is None:
                break
            read_bytes, rows = read_bytes + batch_bytes(batch), rows + batch.num_rows
            yield batch
        else:
            yield status.call_checked(part.read).slice(rows)


@dataclass(frozen=True, slots=True)
class _Reader:
    """Acts as both a pyarrow dataset fragment and its scanner."""

    batches: Callable[[], Iterable[pa.RecordBatch]]
    projected_schema: pa.Schema

    def scanner(self, *_: Any, columns: Sequence[str] | None = None, filter: Any = None, **_options: Any) -> _Reader:
        """Return a reader of the given columns, or of all if ``columns`` is None.

        A filter that is pushed down this far is always constant, so the reader has either all rows or none.
        """
        schema = self.projected_schema
        has_rows = filter is None or pa.table({"any": [0]}).filter(pc.scalar(True) & filter).num_rows
        wanted = schema if columns is None else pa.schema(map(schema.field, columns))
        return _Reader(self.batches if has_rows else list, wanted)

    def to_batches(self) -> Iterator[pa.RecordBatch]:
        """Yield the batches with only the projected columns."""
        return (batch.select(self.projected_schema.names) for batch in self.batches())


class _Dataset(pyarrow.dataset.Dataset):
    """A stand-in for an Arrow dataset whose fragments are readers that the engine pulls batches from."""

    def __init__(self, fragments: list[_Reader]) -> None:
        self._fragments = fragments

    @property
    def schema(self) -> pa.Schema:
        return self._fragments[0].projected_schema

    def scanner(self, **options: Any) -> _Reader:
        """Return the first fragment's scanner for the given options."""
        return self._fragments[0].scanner(**options)

    def get_fragments(self, filter: Any = None) -> list[_Reader]:
        """Return all readers. ``filter`` is ignored."""
        return self._fragments
