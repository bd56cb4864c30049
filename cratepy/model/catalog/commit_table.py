"""Defines the commit table, an internal table that makes the commit of a transaction on several shards atomic.

A transaction that needs several log records is committed by one write to this table, with a row for each part. The
master creates the table (``cluster.metadata.commands``). See docs/architecture/transactions.md.
"""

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
        # The table gets up to two replicas, as far as there are nodes for them.
        replicas="0-2",
        # Its rows are deleted within a second, so frequent flushes are cheap, and keep its memory and its replay small.
        settings={"translog.flush_threshold_size": 16 * 2**20},
    )
