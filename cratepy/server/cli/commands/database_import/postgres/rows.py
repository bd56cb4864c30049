"""Copies the rows of a table in batches, and compares each batch and then the whole table by a checksum.

Both databases compute the checksum from the texts of their own values. It does not use the foreign table, and so
notices whatever that may have changed.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator, Sequence
from typing import Final

from cratepy.model.catalog.names import quoted_name
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from cratepy.server.cli.commands.database_import.names import quote_relation
from cratepy.server.cli.commands.database_import.postgres.catalog import Column, Table
from cratepy.server.cli.commands.database_import.postgres.source import Source
from cratepy.server.cli.commands.database_import.reporting import report
from cratepy.server.cli.commands.database_import.target import RowsDiffer

#: How often the progress of a long batch is reported.
POSTGRES_IMPORT_PROGRESS_S: Final = 10.0
#: A sum does not depend on the order of the rows. The letters of a hash become digits, since the two databases share
#: no way to read a hexadecimal number.
_CHECKSUM: Final = (
    "SELECT count(*), sum(translate(left(md5({}), 18), 'abcdef', '012345')::bigint)::text FROM {} WHERE {}"
)
#: A function of PostgreSQL takes 100 arguments, two of which separate the values.
_ARGUMENTS_MAX: Final = 98


class TableRows:
    """The rows of one table in PostgreSQL and in its copy, whose quoted name is ``target``."""

    def __init__(self, table: Table, source: Source, client: NodeClient, *, target: str) -> None:
        self._table = table
        self._source = source
        self._client = client
        self._target = target

    def copy(self, foreign_table: str, *, batch_rows: int) -> int:
        """Copy the batches that the target lacks or has differently, and return the number of all rows."""
        names = ", ".join(quoted_name(column.name) for column in self._table.columns if column.generated is None)
        insert = f"INSERT INTO {self._target} ({names}) OVERRIDING SYSTEM VALUE SELECT {names} FROM {foreign_table}"
        total = 0
        for condition in self._list_batches(batch_rows):
            expected = self._sum_source(condition, self._table.columns)
            found = self._sum_target(condition, self._table.columns)
            if found != expected:
                if found[0]:
                    self._client.sql(f"DELETE FROM {self._target} WHERE {condition}")
                with self._reporting_progress():
                    self._client.sql(f"{insert} WHERE {condition}")
                self._require(expected, condition)
            total += expected[0]
            if expected[0]:
                report(f"{self._table.name}: {total:,} rows {'were there already' if found == expected else 'copied'}")
        return self.compare()  # This finds the rows that no batch has, and those that have changed since.

    def compare(self) -> int:
        """Return the number of rows, or raise RowsDiffer."""
        expected = self._sum_source("true", self._table.columns)
        self._require(expected, "true")
        return expected[0]

    def _list_batches(self, batch_rows: int) -> Iterator[str]:
        """Yield conditions of which every possible row satisfies exactly one."""
        column = self._table.batched_by
        after = "true"
        while column is not None:
            name = quoted_name(column.name)
            rest = f"SELECT {name} FROM {quote_relation(self._table.name)} WHERE {after} ORDER BY 1"
            ends = self._source.fetch(f"SELECT {name}::text FROM ({rest} OFFSET {batch_rows - 1} LIMIT 1) AS last")
            if not ends:
                break
            end = f"CAST({quote_literal(ends[0][0])} AS {column.type.sql})"
            yield f"{after} AND {name} <= {end}"
            after = f"{name} > {end}"
        yield after

    def _require(self, expected: tuple[int, str | None], condition: str) -> None:
        """Raise RowsDiffer, with the columns that differ, unless the target has this count and checksum."""
        found = self._sum_target(condition, self._table.columns)
        if found[0] != expected[0]:
            raise RowsDiffer(f"{found[0]:,} rows stand for {expected[0]:,} of PostgreSQL")
        if found != expected:
            names = [
                column.name
                for column in self._table.columns
                if self._sum_source(condition, [column]) != self._sum_target(condition, [column])
            ]
            message = f"the values of {', '.join(names) or 'some rows'} differ from PostgreSQL's"
            # An expression is not the cause if its inputs may differ too, as after an UPDATE in PostgreSQL.
            are_generated = all(column.generated for column in self._table.columns if column.name in names)
            raise RowsDiffer(message, names if are_generated else ())

    def _sum_source(self, condition: str, columns: Sequence[Column]) -> tuple[int, str | None]:
        row = _join_texts([f'{_format_value(column, is_source=True)} COLLATE "C"' for column in columns])
        query = _CHECKSUM.format(f"convert_to({row}, 'UTF8')", quote_relation(self._table.name), condition)
        ((count, checksum),) = self._source.fetch(query)
        return count, checksum

    def _sum_target(self, condition: str, columns: Sequence[Column]) -> tuple[int, str | None]:
        self._client.sql(f"REFRESH TABLE {self._target}")
        row = _join_texts([_format_value(column, is_source=False) for column in columns])
        ((count, checksum),) = self._client.sql(_CHECKSUM.format(row, self._target, condition))["rows"]
        return count, checksum

    @contextlib.contextmanager
    def _reporting_progress(self) -> Iterator[None]:
        """Report the target's number of rows while a long batch runs, such as a whole table without an index."""
        done = threading.Event()

        def watch() -> None:
            client = NodeClient(self._client.url, self._client.user, self._client.password)
            # If the node fails, the batch itself reports that.
            with contextlib.closing(client), contextlib.suppress(RequestFailed):
                while not done.wait(POSTGRES_IMPORT_PROGRESS_S):
                    ((count,),) = client.sql(f"SELECT count(*) FROM {self._target}")["rows"]
                    report(f"{self._table.name}: {count:,} rows so far")

        threading.Thread(target=watch, daemon=True).start()
        try:
            yield
        finally:
            done.set()


def _join_texts(texts: Sequence[str]) -> str:
    """Return SQL that joins texts by a control character, with another one for NULL."""
    filled = [f"coalesce({text}, chr(30))" for text in texts]
    groups = (filled[start : start + _ARGUMENTS_MAX] for start in range(0, len(filled), _ARGUMENTS_MAX))
    return " || ".join(f"concat_ws(chr(31), '', {', '.join(group)})" for group in groups)


def _format_value(column: Column, *, is_source: bool) -> str:
    """Return the SQL for a text of the column's value that is the same in both databases."""
    name = quoted_name(column.name)
    if column.type.base == "inet" and is_source:
        return f"abbrev({name})"  # A cast appends /32.
    if column.type.base == "money" and is_source:
        return f"{name}::numeric::text"
    if column.type.base == "bit":
        return f"ARRAY[{name}]::text"  # cratepy has no cast from a bit string to text.
    if column.type.sql == "numeric":
        return f"trim_scale({name})::text"
    # The two databases spell some large floats differently, such as 1e+23 and 9.999999999999999e+22. Dividing by a
    # power of two is exact, and moves them out of that range.
    if column.type.base in ("float4", "float8"):
        double = f"{name}::float8"
        is_large = f"abs({double}) BETWEEN '1e15'::float8 AND '1e45'::float8"
        return f"CASE WHEN {is_large} THEN '*' || ({double} / '{2**150}'::float8)::text ELSE {double}::text END"
    text = f"{name}::real[]::text" if column.type.base == "vector" else f"{name}::text"
    if column.type.base.startswith(("reg", "_reg")):
        # A regclass is printed with its schema unless that is on the search path, which differs between the sessions.
        text = rf"""regexp_replace({text}, '("[^"]*"|\w+)\.', '', 'g')"""
    if column.type.has_floats:  # Inside an array or a composite value, such floats are only compared as being large.
        text = rf"regexp_replace({text}, '[\d.]+e\+\d+', '*', 'g')"
    if column.type.drops_zeros:
        text = rf"regexp_replace({text}, '(\.\d*[1-9])0+(?!\d)|\.0+(?!\d)', '\1', 'g')"
    return text
