"""Registers a fragment's inputs as the tables ``i0``, ``i1`` … of a DataFusion session.

The fragment's SQL refers to its inputs by these names. A ``generate_series`` becomes a view, and Parquet files are
decoded by the engine. Other rows are either read into memory now, or streamed as the engine asks for them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import pyarrow as pa

from cratepy.execution.engine.inputs import ROW_MARKER, EngineInput, FragmentInput, ParquetFiles, Series, unread_bytes
from cratepy.execution.engine.kernels import FragmentStatus
from cratepy.execution.engine.layout import BATCH_ROWS, LONG_BATCH_ROWS, NARROW_BATCH_ROWS, ONE_PARTITION_ROWS_MAX
from cratepy.execution.engine.parquet import register_parquet
from cratepy.execution.engine.rendering.context import opaque
from cratepy.execution.engine.sessions import ExecutionMode, SessionOptions
from cratepy.execution.lazy_batches import chain_batches
from cratepy.types.arrow import arrow_schema
from cratepy.types.data_types import TypeKind

if TYPE_CHECKING:
    from datafusion import SessionContext


def register_inputs(
    session: SessionContext,
    inputs: Sequence[EngineInput],
    kind: SessionOptions,
    status: FragmentStatus,
    *,
    eager_bytes_max: int,
    series_check: str,
) -> bool:
    """Register the inputs as tables of the session. Scans are read now while they fit in ``eager_bytes_max``; others
    are streamed.

    Return True if all inputs became in-memory tables, which can be deregistered so that the session can be reused.
    """
    are_in_memory, is_wide = True, status.result_bytes is not None
    for number, source in enumerate(inputs):
        name = f"i{number}"
        if isinstance(source, Series):
            session.sql(f"CREATE VIEW {name} AS {_series_sql(source, series_check)}")
        elif isinstance(source.files, ParquetFiles):
            register_parquet(session, name, source.columns, source.files)
        elif (source.unread and unread_bytes(source) > eager_bytes_max) or (
            (kind.mode is ExecutionMode.MERGING or source.is_streamed or source.files or is_wide) and source.columns
        ):
            from cratepy.execution.engine.streamed_inputs import register_streamed

            may_spill = kind.mode is not ExecutionMode.PARALLEL
            rows = kind.batch_rows if kind.batch_rows < BATCH_ROWS or may_spill else LONG_BATCH_ROWS
            compacts = may_spill and not is_wide  # No operator of a wide result keeps batches in the pool.
            register_streamed(
                session, name, source, status, partitions=kind.scan_partitions, batch_rows=rows, compacts=compacts
            )
        else:
            eager_bytes_max -= unread_bytes(source)
            read = FragmentInput(
                source.columns, [*source.partitions, [status.call_checked(part.read) for part in source.unread]]
            )
            session.register_record_batches(
                name, _distribute_batches(read, kind.scan_partitions, NARROW_BATCH_ROWS.get(kind.mode))
            )
            continue
        are_in_memory = False
    return are_in_memory


def _distribute_batches(given: FragmentInput, partitions: int, batch_rows: int | None) -> list[list[pa.RecordBatch]]:
    """Distribute an input's batches over up to ``partitions`` lists, splitting them if there are too few.

    A small input stays in one list. If ``batch_rows`` is given, no batch has more rows than that. The result is never
    empty.
    """
    batches = list(chain_batches(given.partitions))
    if batch_rows is not None:
        batches = [piece for batch in batches for piece in _slices(batch, batch_rows)]
    schema = arrow_schema(given.columns)
    if not given.columns:
        # An input without columns, as for count(*), gets a dummy column that carries its number of rows.
        batches = [pa.record_batch({ROW_MARKER: pa.nulls(b.num_rows, pa.int8())}) for b in batches]
        schema = pa.schema([pa.field(ROW_MARKER, pa.int8())])
    if not batches:
        return [[pa.RecordBatch.from_arrays([pa.nulls(0, f.type) for f in schema], schema=schema)]]
    if sum(batch.num_rows for batch in batches) <= ONE_PARTITION_ROWS_MAX:
        return [batches]
    if len(batches) < partitions:
        batches = [piece for batch in batches for piece in _split_evenly(batch, partitions)]
    return [batches[i::partitions] for i in range(min(partitions, len(batches)))]


def _split_evenly(batch: pa.RecordBatch, count: int) -> list[pa.RecordBatch]:
    """Split a batch into at most ``count`` slices, all but the last of which have at least BATCH_ROWS rows."""
    return _slices(batch, max(BATCH_ROWS, -(-batch.num_rows // count)))


def _slices(batch: pa.RecordBatch, size: int) -> list[pa.RecordBatch]:
    """Split a batch into slices of at most ``size`` rows."""
    return [batch.slice(start, size) for start in range(0, batch.num_rows, size)]


def _series_sql(series: Series, check: str) -> str:
    """Render a query that generates the series with the engine's ``generate_series``.

    That function never yields, so ``check`` is called to allow cancellation. It also overflows when stepping past the
    largest integer, so it only counts the steps. Their product may wrap around, which the sum undoes.
    """
    kind = "Int32" if series.columns[0].type.kind == TypeKind.INTEGER else "Int64"
    value = f"arrow_cast(CAST('{series.first}' AS BIGINT) + steps * CAST('{series.step}' AS BIGINT), '{kind}')"
    # The engine knows the order of its series, and must not exploit it: see ``render``.
    pairs = zip((value, "steps + 1"), series.columns, strict=False)
    items = ", ".join(f"{opaque(sql)} AS c{column.id}" for sql, column in pairs)
    last = min(series.row_count - 1, 2**63 - 2)
    return f"SELECT {items} FROM generate_series(0, {last}) AS s(steps) WHERE {check}(steps)"
