"""Copies the rows of a table from CrateDB, and compares the whole table by a count and a checksum.

The checksum is the sum of the rows' hashes, so it does not depend on their order. A resumed copy reads the source
again, and skips a row as often as the target has its hash. That needs no key, and keeps rows that are duplicates.
"""

from __future__ import annotations

import array
import contextlib
from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Any, Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from cratepy.server.cli.commands.database_import.cratedb.catalog import Table
from cratepy.server.cli.commands.database_import.cratedb.digests import RowDigests
from cratepy.server.cli.commands.database_import.cratedb.scanning import CRATEDB_IMPORT_PAGE_BYTES, scan
from cratepy.server.cli.commands.database_import.cratedb.source import CrateSource, ScanFailed
from cratepy.server.cli.commands.database_import.names import quote_relation
from cratepy.server.cli.commands.database_import.reporting import Consequence, Omission, report
from cratepy.server.cli.commands.database_import.target import RowsDiffer, TableFailed, Target

#: Resuming takes 12 bytes of memory for each row that is there already. A larger table is copied from its start.
CRATEDB_IMPORT_RESUMED_ROWS_MAX: Final = 200_000_000

type _Batch = list[list[Any]]


class RowsRefused(RequestFailed):
    """cratepy has refused at least one of ``rows``."""

    def __init__(self, message: str, status: int, rows: _Batch) -> None:
        super().__init__(message, status)
        self.rows = rows


def insert_rows(client: NodeClient, table: str, columns: Sequence[str], rows: _Batch) -> None:
    """Insert rows with all their columns, so that a NULL does not become a default. Raise RowsRefused.

    A duplicate key is skipped. It belongs to a row that has changed since the last run, which the checksum finds.
    """
    statement = (
        f"INSERT INTO {table} ({', '.join(map(quoted_name, columns))}) VALUES ({', '.join('?' * len(columns))}) "
        "ON CONFLICT DO NOTHING"
    )
    body = msgspec.json.encode({"stmt": statement, "bulk_args": rows})
    # The size of a page is only estimated from the previous one, so a batch that is far too large is halved.
    if len(body) > 2 * CRATEDB_IMPORT_PAGE_BYTES and len(rows) > 1:
        insert_rows(client, table, columns, rows[: len(rows) // 2])
        insert_rows(client, table, columns, rows[len(rows) // 2 :])
        return
    try:
        reply = client.request("/_sql", body)
    except RequestFailed as error:
        raise RowsRefused(str(error), error.status, rows) from error
    for row, result in zip(rows, reply["results"], strict=True):
        if failure := result.get("error"):
            # An error's code is its HTTP status with one more digit.
            raise RowsRefused(failure["message"], failure["code"] // 10, [row])


class TableRows:
    """The rows of one table in CrateDB, and in its copy with the name ``copy``."""

    def __init__(
        self, table: Table, source: CrateSource, target: Target, *, copy: RelationName, batch_rows: int
    ) -> None:
        self._table = table
        self._source = source
        self._target = target
        self._copy = quote_relation(copy)
        self._batch_rows = batch_rows
        self._digests = RowDigests(table)
        self._reads_by_id = False
        # The last sequence number of each shard, or None without the privilege to read it. Any write changes one.
        self._positions = source.read_positions(table.name)
        self._require_all_shards()
        self._count = source.count_rows(table.name, is_read_only=table.is_read_only)

    def copy(self) -> int:
        """Copy the rows that the target lacks, and return the number of all. Raise RowsDiffer or TableFailed."""
        return self._run_with_fallback(self._copy_and_compare)

    def compare(self) -> int:
        """Return the number of rows. Raise RowsDiffer or TableFailed."""
        return self._run_with_fallback(self._compare)

    def list_changes(self) -> list[Omission]:
        """Return the differences between the rows that have been read, which the comparison has allowed."""
        reason = "a value with an emoji or the like ends in more spaces, because that is one character and not two"
        return [
            Omission(Consequence.HARMLESS, f"padding of {self._table.name}.{path}: {reason}")
            for path in self._digests.list_repadded()
        ]

    def _require_all_shards(self) -> None:
        """Raise TableFailed if a partition lacks a shard. CrateDB silently skips it, in queries and in count(*)."""
        table = self._table
        if self._positions is not None:
            if missing := table.partition_shards - self._positions.keys():
                raise TableFailed(f"CrateDB lacks {len(missing):,} of its primary shards. See sys.health there")
        elif table.partition_shards:
            self._target.omit(
                Consequence.ANSWERS,
                f"check of the shards of {table.name}: it needs DQL on sys.shards. CrateDB hides the rows of a "
                "partition's unavailable shards",
            )

    def _run_with_fallback(self, step: Callable[[], int]) -> int:
        """Run a step that reads the source, and once more with pages by ``_id`` if the scan fails.

        Behind a cursor, CrateDB loads up to 500,000 rows at a time, whatever FETCH asks for, which can trip its circuit
        breaker. A proxy can also lose the cursor.
        """
        try:
            return step()
        except ScanFailed as error:
            report(f"{self._table.name}: reading it in pages by _id, which is slower, because of: {error}")
        self._reads_by_id = True
        return step()

    def _compare(self) -> int:
        _, checksum = self._count_and_sum(self._read_source("read"))
        return self._verify_target(checksum)

    def _copy_and_compare(self) -> int:
        self._target.run(f"REFRESH TABLE {self._copy}")
        ((present,),) = self._target.run(f"SELECT count(*) FROM {self._copy}")
        if 0 < present <= CRATEDB_IMPORT_RESUMED_ROWS_MAX:
            report(f"{self._table.name}: {present:,} rows were there already")
            hashes = (self._digests.hash_row(row) for rows in self._read_target() for row in rows)
            checksum = self._copy_missing(_Multiset(hashes))
            if self._count_and_sum(self._read_target()) == (self._count, checksum):
                return self._count
            report(f"{self._table.name}: some of those rows are no longer CrateDB's, so all are copied again")
        if present:
            self._target.run(f"DELETE FROM {self._copy}")
        return self._verify_target(self._copy_missing(_Multiset(())))

    def _copy_missing(self, present: _Multiset) -> int:
        """Insert the source's rows whose hashes are not present, and return the source's checksum."""
        checksum = 0
        with contextlib.closing(self._read_source("copied")) as batches:
            for rows in batches:
                hashes = [self._digests.hash_row(row) for row in rows]
                checksum += sum(hashes)
                if missing := [row for row, digest in zip(rows, hashes, strict=True) if not present.take(digest)]:
                    insert_rows(self._target.client, self._copy, self._digests.columns, missing)
        return checksum

    def _verify_target(self, checksum: int) -> int:
        """Return the number of rows if the target has the source's count and checksum, or else raise RowsDiffer."""
        count, found = self._count_and_sum(self._read_target())
        if count != self._count:
            raise RowsDiffer(f"{count:,} rows stand for {self._count:,} of CrateDB")
        if found != checksum:
            sums = self._sum_columns(self._read_source("read")), self._sum_columns(self._read_target())
            names = [name for name, left, right in zip(self._digests.columns, *sums, strict=True) if left != right]
            raise RowsDiffer(f"the values of {', '.join(names) or 'some rows'} differ from CrateDB's", names)
        return count

    def _count_and_sum(self, batches: Iterable[_Batch]) -> tuple[int, int]:
        """Return the number of the rows and their checksum."""
        count = checksum = 0
        for rows in batches:
            count += len(rows)
            checksum += sum(map(self._digests.hash_row, rows))
        return count, checksum

    def _sum_columns(self, batches: Iterable[_Batch]) -> list[int]:
        """Return a checksum for each column, which tells the columns that differ."""
        sums = [0] * len(self._digests.columns)
        for rows in batches:
            sums = [sum(hashes) for hashes in zip(sums, *map(self._digests.hash_values, rows), strict=True)]
        return sums

    def _read_source(self, verb: str) -> Generator[_Batch]:
        """Yield all rows of the source. Raise TableFailed if they are not as many as it counts, or have changed."""
        table, total = self._table, 0
        has_points = any(column.type == "GEO_POINT" and len(column.path) == 1 for column in table.definition.columns)
        if self._reads_by_id:
            pages = self._source.read_rows_by_id(table.name, batch_rows=self._batch_rows)
        else:
            pages = self._source.read_rows(
                table.name, count=self._count, has_points=has_points, batch_rows=self._batch_rows
            )
        with contextlib.closing(pages):
            for page in pages:
                total += len(page.rows)
                if total > self._count:
                    break
                yield self._digests.prepare_rows(page)
                report(f"{table.name}: {total:,} of {self._count:,} rows {verb}")
        count = self._source.count_rows(table.name, is_read_only=table.is_read_only)
        if count != self._count or self._source.read_positions(table.name) != self._positions:
            raise TableFailed("it has changed in CrateDB while it was read. Stop its writers")
        if total != count:
            raise TableFailed(f"CrateDB counts {count:,} rows, but has returned {total:,}")

    def _read_target(self) -> Generator[_Batch]:
        """Yield all rows of the copy. The cursor has a session of its own, which ends if the scan is abandoned."""
        self._target.run(f"REFRESH TABLE {self._copy}")
        login, total = self._target.client, 0
        with contextlib.closing(NodeClient(login.url, login.user, login.password)) as client:
            client.sql("SET statement_timeout = 0")
            for page in scan(client, f"SELECT * FROM {self._copy}", batch_rows=self._batch_rows):
                yield self._digests.prepare_rows(page)
                total += len(page.rows)
                report(f"{self._table.name}: {total:,} of {self._count:,} rows read back")


class _Multiset:
    """Hashes that can each be taken as often as they were given."""

    def __init__(self, hashes: Iterable[int]) -> None:
        self._hashes = np.frombuffer(array.array("Q", hashes), np.uint64)
        self._hashes.sort()
        #: How often a hash was taken, at the position of its first occurrence.
        self._taken: NDArray[np.uint32] = np.zeros(len(self._hashes) + 1, np.uint32)

    def take(self, digest: int) -> bool:
        """Use up one occurrence of a hash, or return False if none is left."""
        if not len(self._hashes):
            return False
        # Equal hashes are adjacent. In [3, 7, 7, 9], the takes of 7 look at the positions 1, 2 and 3, and the last
        # fails.
        first = int(self._hashes.searchsorted(np.uint64(digest)))
        position = first + int(self._taken[first])
        if position == len(self._hashes) or int(self._hashes[position]) != digest:
            return False
        self._taken[first] += 1
        return True
