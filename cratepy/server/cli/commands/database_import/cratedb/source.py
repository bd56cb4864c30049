"""Reads CrateDB over HTTP. Every statement that it gets is written here, in ``scanning`` or in ``views``.

They are of the kinds whose answers from a real CrateDB are recorded in tests/imports/cratedb_answers.jsonl. None
changes data or a setting.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Generator, Iterator
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from cratepy.server.cli.commands.database_import.cratedb.scanning import (
    Page,
    measure_page,
    query_after_id,
    query_exactly,
    scan,
    scan_by_id,
)
from cratepy.server.cli.commands.database_import.names import quote_relation
from cratepy.server.cli.commands.database_import.target import TableFailed

#: How long CrateDB may stay silent during one statement.
CRATEDB_IMPORT_TIMEOUT_S: Final = 600.0
#: A table with at most so many rows is read by one query instead of a cursor.
CRATEDB_IMPORT_SMALL_ROWS: Final = 500
#: The largest 32-bit integer, which a LIMIT must not exceed.
_LIMIT_MAX: Final = 2**31 - 1


class ScanFailed(TableFailed):
    """CrateDB has refused to return a table's rows by one query or cursor. It may still return them in pages."""


class CrateSource:
    """A session in CrateDB. Its methods raise TableFailed if CrateDB answers with an error, or else RequestFailed."""

    def __init__(self, url: str, *, password: str) -> None:
        try:
            parts = urlsplit(url if "://" in url else f"http://{url}")
            password = unquote(parts.password or "") or password
            user = unquote(parts.username or "") or ("crate" if password else None)
            self.client = NodeClient(url, user, password, CRATEDB_IMPORT_TIMEOUT_S)
        except ValueError, RequestFailed:
            # The message does not repeat the URL, which may have a password.
            raise RequestFailed("CrateDB needs the address of its HTTP API, like http://user@host:4200") from None
        self.address = self.client.address

    def close(self) -> None:
        self.client.close()

    def require_other_than(self, target: NodeClient) -> None:
        """Raise RequestFailed if the target is this source or no cratepy. Both have the same default port."""
        if target.address == self.address or not target.is_cratepy():
            raise RequestFailed(f"--url must name the cratepy node to copy into, which {target.address} is not")

    def check_available(self) -> None:
        """Raise RequestFailed if CrateDB does not answer. Any answer will do, since the user may lack the privilege."""
        self.client.end_session()
        with contextlib.suppress(TableFailed):
            self._query("SELECT version['number'] FROM sys.nodes")

    def read_catalog(self, table: str, schemas: Collection[str] = ()) -> list[dict[str, Any]]:
        """Return the rows of a system table, if necessary only those about some schemas."""
        condition = f" WHERE table_schema IN ({','.join(map(quote_literal, sorted(schemas)))})" if schemas else ""
        return self._query(f"SELECT * FROM {table}{condition}")

    def read_routines(self) -> list[dict[str, Any]]:
        """Return the user-defined functions, and the custom analyzers with their components."""
        return self._query("SELECT * FROM information_schema.routines WHERE routine_definition IS NOT NULL")

    def read_definition(self, table: RelationName) -> str:
        (row,) = self._query(f"SHOW CREATE TABLE {quote_relation(table)}")
        return str(*row.values())

    def read_positions(self, table: RelationName) -> dict[tuple[str, int], int] | None:
        """Return the last sequence number of each available primary shard, which every write raises.

        Return None if the user may not read ``sys.shards``.
        """
        with contextlib.suppress(TableFailed):
            shards = self._query(
                "SELECT schema_name, table_name, partition_ident, id, num_docs, size, seq_no_stats FROM sys.shards "
                f'WHERE "primary" AND schema_name IN ({quote_literal(table.schema)})'
            )
            return {
                (shard["partition_ident"], shard["id"]): position
                for shard in shards
                if shard["table_name"] == table.name
                and (position := (shard["seq_no_stats"] or {}).get("max_seq_no")) is not None
            }
        return None

    def count_rows(self, table: RelationName, *, is_read_only: bool) -> int:
        """Make the acknowledged writes visible, and count the rows. A read-only table may refuse the first."""
        try:
            self._query(f"REFRESH TABLE {quote_relation(table)}")
        except TableFailed:
            if not is_read_only:
                raise
        (row,) = self._query(f"SELECT count(*) FROM {quote_relation(table)}")
        return int(*row.values())

    def read_rows(self, table: RelationName, *, count: int, has_points: bool, batch_rows: int) -> Generator[Page]:
        """Yield the rows of a table that should have ``count``, in any order. Raise ScanFailed.

        Without a LIMIT, CrateDB reads a point from its column store, which has rounded it.
        """
        name = quote_relation(table)
        with self._naming_errors(ScanFailed):
            if count <= min(CRATEDB_IMPORT_SMALL_ROWS, batch_rows):
                page = query_after_id(self.client, name, "", count + 1)
                # The query for _id > '' misses a row whose key is the empty string. The cursor below then reads all.
                if len(page.rows) == count:
                    # This is called only because it refuses text that is not Unicode.
                    measure_page(page)
                    yield page
                    return
            limit = f" LIMIT {count + 1}" if has_points and count < _LIMIT_MAX else ""
            yield from scan(self.client, f"SELECT * FROM {name}{limit}", batch_rows=batch_rows)

    def read_rows_by_id(self, table: RelationName, *, batch_rows: int) -> Generator[Page]:
        with self._naming_errors():
            yield from scan_by_id(self.client, quote_relation(table), batch_rows=batch_rows)

    def _query(self, statement: str) -> list[dict[str, Any]]:
        with self._naming_errors():
            page = query_exactly(self.client, statement)
        return [dict(zip(page.columns, row, strict=True)) for row in page.rows]

    @contextlib.contextmanager
    def _naming_errors(self, refusal: type[TableFailed] = TableFailed) -> Iterator[None]:
        """Add the address to an error. One with an HTTP status is CrateDB's answer, and is raised as ``refusal``."""
        try:
            yield
        except TableFailed:
            raise
        except RequestFailed as error:
            raise (refusal if error.status else RequestFailed)(f"CrateDB at {self.address}: {error}") from error
