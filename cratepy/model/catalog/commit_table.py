"""Defines the table in which one write commits a transaction that needs several records. It has a row for each part."""

from __future__ import annotations

from cratepy.model.catalog.names import COMMIT_TABLE
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.types.data_types import TEXT


def define_commit_table(uuid: str) -> TableDefinition:
    """Return the table's definition. Its only shard puts all commits into one order."""
    return TableDefinition(
        name=COMMIT_TABLE,
        uuid=uuid,
        oid=0,
        columns=(ColumnDefinition(oid=1, name="changes", type=TEXT),),
        shards=1,
        routing_shards=1,
        replicas="0-2",
        # Its rows are deleted within a second, so frequent flushes are cheap, and keep its memory and its replay small.
        settings={"translog.flush_threshold_size": 16 * 2**20},
    )
