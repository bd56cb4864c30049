"""Finds the partitions that nobody has written to between two rounds of retention.

An old partition that is being imported must not become cold, because the rest of its rows would be refused.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import aclosing

from cratepy.execution.multi_step import collect_rows
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.partitions import ident_of
from cratepy.statements.session.session import Session, SessionServices

_COUNT_WRITES = """SELECT /* retention */ partition_ident, sum(seq_no_stats['max_seq_no']) FROM sys.shards
WHERE schema_name = $1 AND table_name = $2 AND "primary" GROUP BY 1"""


class QuietPartitions:
    """Remembers how many operations the partitions had when they were last asked for."""

    def __init__(self, services: SessionServices) -> None:
        self._services = services
        #: By the uuids of a table and of its partitions.
        self._writes: dict[str, dict[str, object]] = {}

    async def find(self, table: TableDefinition, partitions: Sequence[TableDefinition]) -> list[TableDefinition]:
        """Return those of a table's partitions that were given last time too, and have not changed since."""
        before = self._writes.pop(table.uuid, {})
        if not partitions:
            return []
        session = Session(self._services, user=SUPERUSER, aborts_transactions=False, protocol="retention")
        async with aclosing(session):
            result = await session.execute(await session.compile(_COUNT_WRITES), (table.name.schema, table.name.name))
            counts = {row[0]: row[1] for row in await collect_rows(result)}
        now = {partition.uuid: counts.get(ident_of(partition)) for partition in partitions}
        self._writes[table.uuid] = now
        return [
            partition
            for partition in partitions
            if partition.uuid in before and before[partition.uuid] == now[partition.uuid]
        ]

    def keep_only(self, table_uuids: Collection[str]) -> None:
        """Forget all other tables."""
        self._writes = {uuid: table_writes for uuid, table_writes in self._writes.items() if uuid in table_uuids}
