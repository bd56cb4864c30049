"""Carries the keys of a join's smaller side to the phases that have key filters.

:mod:`cratepy.sql.plan.distribute.key_filters` explains those filters. Each node of the source sends the distinct values
of a column once it has computed all its rows, so no fragment waits while it holds memory in the engine. A node that has
too many sends a single NULL instead, which stands for all keys. Every receiver then leaves the filter out.

A *key filter* is a semi join with those keys, which drops the rows of the larger side early that would find no partner.
It is *open* if a sender has sent the NULL. A *phase* is a part of the query's plan, and a *fragment* is what one node
runs of it in the engine, DataFusion.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import numpy as np
import pyarrow as pa

from cratepy.execution.batches import array_bytes
from cratepy.execution.engine.inputs import FragmentInput
from cratepy.execution.rows.arrays.ordering import find_run_starts
from cratepy.model.plan.plans import KeyOutput
from cratepy.model.plan.relations import (
    ExchangeInput,
    Join,
    OutputColumn,
    Relation,
    Scan,
    SystemScan,
    children,
    with_children,
)
from cratepy.types.arrow import arrow_schema
from cratepy.types.fixed_width import from_numpy


def name_key_stream(output: KeyOutput) -> str:
    """Return the end of the stream's key, which tells it from the sender's other streams."""
    return f"/keys/{output.phase}/{output.column}"


class KeyCollector:
    """Remembers one column of the rows that a node sends, up to a number of rows and of bytes."""

    def __init__(self, column: OutputColumn, *, rows_max: int, bytes_max: int) -> None:
        self._schema = arrow_schema((column,))
        self._rows_left, self._bytes_left = rows_max, bytes_max
        #: The values so far, or None if they are too many.
        self._arrays: list[pa.Array] | None = []

    def add(self, batch: pa.RecordBatch) -> None:
        if self._arrays is None:
            return
        values = batch.column(self._schema.names[0])
        self._rows_left -= len(values)
        self._bytes_left -= array_bytes(values)
        self._arrays.append(values)
        if self._rows_left < 0 or self._bytes_left < 0:
            self._arrays = None

    def list_keys(self) -> pa.RecordBatch:
        """Return the distinct values other than NULL, or one NULL if they are too many. Call it on a worker thread."""
        (kind,) = self._schema.types
        if self._arrays is None:
            return pa.record_batch([pa.nulls(1, kind)], schema=self._schema)
        # String views are converted to ordinary strings for the steps below, and back afterwards.
        plain = pa.large_string() if kind == pa.string_view() else kind
        keys = pa.chunked_array([values.cast(plain) for values in self._arrays], plain).drop_null()
        if not pa.types.is_integer(kind) or not len(keys):
            return pa.record_batch([keys.unique().cast(kind)], schema=self._schema)
        ordered = np.sort(keys.to_numpy())  # This is several times as fast as hashing them.
        distinct = ordered.take(find_run_starts(ordered[1:] != ordered[:-1]))
        return pa.record_batch([from_numpy(distinct, kind)], schema=self._schema)


def drop_open_filters(relation: Relation, inputs: Sequence[FragmentInput]) -> tuple[Relation, list[FragmentInput]]:
    """Return a fragment and its inputs without the key filters that a sender has opened to all keys."""
    kept: list[FragmentInput] = []
    return _drop_open_filters(relation, iter(inputs), kept), kept


def _drop_open_filters(operator: Relation, inputs: Iterator[FragmentInput], kept: list[FragmentInput]) -> Relation:
    """Rebuild a tree without open filters. ``inputs`` has one input for each leaf, from left to right.

    The inputs of the leaves that remain are added to ``kept``.
    """
    if isinstance(operator, Scan | SystemScan | ExchangeInput):
        kept.append(next(inputs))
        return operator
    operator = with_children(operator, [_drop_open_filters(child, inputs, kept) for child in children(operator)])
    if isinstance(operator, Join) and operator.is_key_filter:
        # The right side of a key filter reads the keys, and its leaf was the last to be visited.
        keys = kept[-1]
        if any(batch.column(0).null_count for partition in keys.partitions for batch in partition):
            kept.pop()
            return operator.left
    return operator
