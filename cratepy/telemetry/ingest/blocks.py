"""Fits a decoder's batch to its table, and cuts it into *blocks*, each of which one statement writes.

A block has only columns that the table accepts. The rows of time series keep their form if the table has all of their
columns, and otherwise become ordinary rows here.
"""

from __future__ import annotations

from dataclasses import field, replace
from itertools import pairwise
from typing import Final, NamedTuple

import numpy as np

from cratepy import limits
from cratepy.errors import BadRequest, BodyTooLarge, CrateError
from cratepy.model.catalog.kept_conflicts import keeps_conflicts
from cratepy.model.catalog.schema import TableDefinition
from cratepy.protocols.decoding.batches import FlatRows, OnDuplicate, TableBatch
from cratepy.protocols.decoding.decoded_rows import DecodedSeries, Rows, expand_rows
from cratepy.support.records import dataclass
from cratepy.telemetry.decoders.row_sizes import bound_bytes, measure_rows
from cratepy.telemetry.ingest.new_columns import select_columns, takes_all_columns
from cratepy.telemetry.ingest.renamed_keys import find_renamed_keys

#: The bytes that one statement writes.
INGEST_BLOCK_BYTES: Final = 16 * limits.MIB


@dataclass(frozen=True, slots=True)
class Block:
    """Rows with the position of each in the request."""

    rows: Rows
    positions: np.ndarray
    flat: FlatRows | None

    def take(self, indexes: np.ndarray) -> Block:
        """Return the rows at the given indexes."""
        return Block(self.rows.take(indexes), self.positions[indexes], self.flat)

    def slice(self, start: int, end: int) -> Block:
        """Return consecutive rows."""
        return Block(self.rows.slice(start, end - start), self.positions[start:end], self.flat)


class Refusal(NamedTuple):
    """The positions of some rows in the request, and the reason why their table does not take them."""

    positions: np.ndarray
    error: CrateError


@dataclass(frozen=True, slots=True)
class PreparedBatch:
    """The blocks of a batch in their order, and the rows that are in none of them."""

    blocks: list[Block] = field(default_factory=list)
    refusals: list[Refusal] = field(default_factory=list)


def list_positions(batch: TableBatch) -> np.ndarray:
    """Return the number by which an error names each row of a batch."""
    return np.arange(1, len(batch.rows) + 1) if batch.positions is None else batch.positions


def is_quick_to_prepare(batch: TableBatch, table: TableDefinition) -> bool:
    """Return True if a batch is small, or if :func:`prepare_blocks` need not look at any of its rows."""
    rows, flat = batch.rows, batch.flat
    if flat is None or rows.num_columns > limits.INGEST_FEW_COLUMNS_MAX or find_renamed_keys(table):
        return False
    if len(rows) <= limits.WRITE_INLINE_ROWS and flat.text_bytes <= limits.INGEST_INLINE_BODY_BYTES:
        return True
    if isinstance(rows, DecodedSeries) and not takes_all_columns(rows, table, flat):
        return False
    return batch.adapt is None and keeps_conflicts(table) and _is_one_block(rows, flat)


def prepare_blocks(batch: TableBatch, table: TableDefinition) -> PreparedBatch:
    """Return the blocks of a batch, and the rows that need a column which the table cannot get. Raises BodyTooLarge."""
    prepared, positions = PreparedBatch(), list_positions(batch)
    if batch.adapt is None:
        _add_blocks(prepared, Block(batch.rows, positions, batch.flat), batch, table)
        return prepared
    for indexes, adapted in batch.adapt(batch.rows, table):
        if isinstance(adapted, CrateError):
            prepared.refusals.append(Refusal(positions[indexes], adapted))
        else:
            # Tags that have become columns are no longer described by what the decoder knew.
            flat = batch.flat if adapted is batch.rows else None
            _add_blocks(prepared, Block(adapted, positions[indexes], flat), batch, table)
    return prepared


def _add_blocks(prepared: PreparedBatch, given: Block, batch: TableBatch, table: TableDefinition) -> None:
    """Do the work of :func:`prepare_blocks` for rows of the batch that have the same columns."""
    if batch.derived:  # Otherwise the sender has chosen the columns.
        given = _fill_renamed_keys(given, table)
    if isinstance(given.rows, DecodedSeries) and takes_all_columns(given.rows, table, given.flat):
        prepared.blocks.extend(_split(given))
        return
    merges = batch.on_duplicate is OnDuplicate.MERGE
    rows, is_kept, refused = select_columns(
        expand_rows(given.rows), table, derived=batch.derived, merges=merges, flat=given.flat
    )
    prepared.refusals.extend(Refusal(given.positions[indexes], error) for indexes, error in refused if len(indexes))
    if refused and not is_kept.any():
        return
    if not rows.num_columns:
        error = BadRequest(f"The row has no value for table {table.name}")
        prepared.refusals.append(Refusal(given.positions[is_kept], error))
        return
    selected = replace(given, rows=rows)
    prepared.blocks.extend(_split(selected.take(np.flatnonzero(is_kept)) if refused else selected))


def _fill_renamed_keys(block: Block, table: TableDefinition) -> Block:
    """Return the rows with a copy of each identifying column under the name that it has in the table."""
    for name, sent_name in find_renamed_keys(table).items():
        if sent_name in block.rows.schema.names and name not in block.rows.schema.names:
            rows = expand_rows(block.rows)
            block = replace(block, rows=rows.append_column(name, rows[sent_name]))
    return block


def _split(block: Block) -> list[Block]:
    """Split rows into blocks of limited size. Raises BodyTooLarge if values that rows share make them too large."""
    if block.flat is not None and _is_one_block(block.rows, block.flat):
        return [block]
    sizes = np.maximum(measure_rows(expand_rows(block.rows)), 1)
    if sizes.sum() > limits.INGEST_EXPANDED_BYTES_MAX:
        raise BodyTooLarge(f"The rows take more than {limits.INGEST_EXPANDED_BYTES_MAX:,} bytes. Send smaller batches.")
    # With this least weight for a row, the limit on the bytes of a block also keeps that on its rows.
    weights = np.maximum(sizes, INGEST_BLOCK_BYTES // limits.INGEST_BLOCK_ROWS)
    block_numbers = (np.cumsum(weights) - weights) // INGEST_BLOCK_BYTES
    bounds = [0, *(np.flatnonzero(np.diff(block_numbers)) + 1).tolist(), len(sizes)]
    return [block.slice(start, end) for start, end in pairwise(bounds)]


def _is_one_block(rows: Rows, flat: FlatRows) -> bool:
    return len(rows) <= limits.INGEST_BLOCK_ROWS and bound_bytes(rows, flat) <= INGEST_BLOCK_BYTES
