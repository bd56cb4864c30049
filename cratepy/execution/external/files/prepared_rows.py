"""Encodes the completed rows that a helper returns to the reader of a file. Call these functions on a thread.

If a table has replicas, its import has to survive the loss of any *helper* node (:mod:`.shared_chunks`). A helper then
only parses its chunk and *completes* the rows with their defaults, ids and shards, and the *reader* writes them.

A ``RowBlock`` has those rows as one Arrow array for each column, by the column's *oid*, which is its permanent number.
It travels as a description in MessagePack and one Arrow batch.
"""

from __future__ import annotations

from typing import Final

import msgspec
import pyarrow as pa

from cratepy.errors import error_from_wire, error_to_wire
from cratepy.execution.external.files.shared_chunks import encode_data
from cratepy.execution.writes.rows.layout import TableLayout
from cratepy.execution.writes.rows.row_block import PartitionedRows, RowBlock
from cratepy.model.catalog.schema import Keys
from cratepy.model.cluster.partitions import PartitionValues
from cratepy.storage.rows.ids import IdArray
from cratepy.support.decoders import make_msgpack_decoder


class _Description(msgspec.Struct, frozen=True, kw_only=True):
    """What the write of a `RowBlock` needs besides its arrays."""

    #: The uuid and the version of the definition for which the rows were completed.
    table: tuple[str, int]
    targets: tuple[str, ...]
    #: The columns in the batch, whose arrays are named by these numbers.
    oids: list[int]
    #: The class and the message of the error of each failed row.
    errors: dict[int, tuple[str, str]]
    #: The rows with a value in an object that was kept without a sub-column, by the column's name, the keys within it,
    #: and the reason.
    conflicts: list[tuple[tuple[str, Keys, str], list[int]]]
    partitions: list[PartitionValues] | None


_DESCRIPTIONS: Final = make_msgpack_decoder(_Description)


def encode_block(targets: tuple[str, ...], block: RowBlock) -> tuple[bytes, bytes]:
    """Return the description and the data of a completed block that has a valid row."""
    definition, partitioned = block.layout.definition, block.partitioned
    arrays = {str(oid): array for oid, array in block.columns.items()}
    arrays["ids"] = IdArray.of(block.ids).array
    if partitioned is None:
        arrays["shards"] = pa.array(block.shards)
    else:
        # A partition may not exist yet, so the shards are still unknown. A row's code is the index of its partition in
        # `partitions`, and its hash later chooses the shard.
        arrays["codes"] = pa.array(partitioned.codes)
        if partitioned.hashes is not None:
            arrays["hashes"] = pa.array(partitioned.hashes)
    description = _Description(
        table=(definition.uuid, definition.version),
        targets=targets,
        oids=list(block.columns),
        errors={int(row): error_to_wire(error) for row, error in block.errors.items()},
        conflicts=[(subject, list(map(int, rows))) for subject, rows in block.conflicts.items()],
        partitions=None if partitioned is None else partitioned.values,
    )
    batch = pa.RecordBatch.from_arrays(list(arrays.values()), names=list(arrays))
    return msgspec.msgpack.encode(description), encode_data(batch)


def decode_block(encoded: tuple[bytes, bytes], layout: TableLayout) -> tuple[tuple[str, ...], RowBlock] | None:
    """Reverse `encode_block`. Return None if the rows were completed for another version of the table."""
    described = _DESCRIPTIONS.decode(encoded[0])
    if described.table != (layout.definition.uuid, layout.definition.version):
        return None
    batch = pa.ipc.open_stream(encoded[1]).read_next_batch()
    arrays = dict(zip(batch.schema.names, batch.columns, strict=True))
    block = RowBlock(
        layout,
        batch.num_rows,
        {oid: arrays[str(oid)] for oid in described.oids},
        {row: error_from_wire(*error) for row, error in described.errors.items()},
        ids=IdArray(arrays["ids"]),
        conflicts=dict(described.conflicts),
    )
    if described.partitions is None:
        block.shards = arrays["shards"].to_numpy()
    else:
        hashes = arrays["hashes"].to_numpy() if "hashes" in arrays else None
        block.partitioned = PartitionedRows(
            values=described.partitions, codes=arrays["codes"].to_numpy(), hashes=hashes
        )
    return described.targets, block
