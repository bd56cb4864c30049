"""Creates the types, sequences, tables and views of a PostgreSQL database in a cluster. Start at ``_Import.run``.

The table ``orders`` is created as ``importing_…``, and filled through a foreign table. It is renamed to ``orders`` only
when its rows equal PostgreSQL's. So an interrupted import needs no record of its progress, and a table that has its
final name is only compared, never written to.
"""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Iterator, Mapping
from dataclasses import replace
from http import HTTPStatus

from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from cratepy.server.cli.commands.postgres_import.catalog import Counter, Database, Table, quote_relation
from cratepy.server.cli.commands.postgres_import.rows import RowsDiffer, TableRows, report
from cratepy.server.cli.commands.postgres_import.source import Source
from cratepy.server.monitoring.logs import escape_unprintable


def print_plan(database: Database) -> None:
    """Print what an import would copy and leave out."""
    relations = [f"table {table.name}" for table in database.tables]
    relations += [f"{view.kind} {view.name}" for view in database.views]
    relations += [f"sequence {counter.name}" for counter in database.counters.values()]
    _print_list("To copy", relations)
    _print_list("Left out", database.omissions)
    print("Nothing was copied. The import also lists each view, default and check whose SQL cratepy refuses.")


def import_database(database: Database, source: Source, client: NodeClient, *, batch_rows: int) -> None:
    """Import what is still missing, and print what was left out. Raise RequestFailed unless all tables are equal."""
    if batch_rows < 1:
        raise RequestFailed("--batch-rows must be at least 1")
    for setting in ("compatibility = postgres", "TIME ZONE 'UTC'", "statement_timeout = 0"):
        client.sql(f"SET {setting}")
    try:
        _Import(database, source, client, batch_rows).run()
    except (RequestFailed, KeyboardInterrupt):
        report("The import is not complete. Run the same command again to resume it.")
        raise


class _Import:
    def __init__(self, database: Database, source: Source, client: NodeClient, batch_rows: int) -> None:
        self._database = database
        self._source = source
        self._client = client
        self._batch_rows = batch_rows
        self._server = f"import_postgres_{_digest(source.address.host, source.address.port, source.address.database)}"
        self._omissions = list(database.omissions)
        listed = client.sql("SELECT table_schema, table_name FROM information_schema.tables")["rows"]
        self._existing = {RelationName(*row) for row in listed}

    def run(self) -> None:
        failures = []
        rows = 0
        with self._foreign_server():
            self._create_types_and_sequences()
            for number, table in enumerate(self._database.tables, 1):
                report(f"{table.name}: table {number} of {len(self._database.tables)}")
                try:
                    rows += self._compare_table(table) if table.name in self._existing else self._import_table(table)
                except RequestFailed as error:
                    if not _is_refusal(error):
                        raise
                    failures.append(f"table {table.name}: {error}")
        self._create_views()
        _print_list("Left out", self._omissions)
        _print_list("Failed", failures)
        print(f"Equal in both databases: {len(self._database.tables) - len(failures):,} tables with {rows:,} rows")
        if failures:
            raise RequestFailed(f"{len(failures):,} of the tables failed. Correct them, or skip them with --exclude")

    @contextlib.contextmanager
    def _foreign_server(self) -> Iterator[None]:
        """Let the cluster read PostgreSQL during the block, and then remove the password and the foreign tables."""
        address = self._source.address
        place = {"host": address.host, "port": address.port, "dbname": address.database, "sslmode": address.sslmode}
        login = {"user": address.user, "password": address.password}
        drop = f"DROP SERVER IF EXISTS {self._server} CASCADE"
        self._client.sql(drop)
        self._client.sql(f"CREATE SERVER {self._server} FOREIGN DATA WRAPPER postgres_fdw {_format_options(place)}")
        try:
            self._client.sql(f"CREATE USER MAPPING FOR CURRENT_USER SERVER {self._server} {_format_options(login)}")
            yield
        except KeyboardInterrupt:
            self._client.close()  # This cancels the running statement.
            raise
        finally:
            self._client.sql(drop)

    def _create_types_and_sequences(self) -> None:
        for name, definition in self._database.types.items():
            if self._client.sql(f"SELECT to_regtype({quote_literal(name)}) IS NULL")["rows"][0][0]:
                self._try(f"type {name}", f"CREATE TYPE {name} AS {definition}")
        for counter in self._database.counters.values():
            name = quote_relation(counter.name)
            create = f"CREATE SEQUENCE IF NOT EXISTS {name} AS {counter.type_name} {counter.options}"
            if self._try(f"sequence {counter.name}", create):
                self._advance(name, counter)

    def _advance(self, sequence: str, counter: Counter) -> None:
        """Give a sequence PostgreSQL's position, unless it has already handed out later numbers."""
        ((last_value, is_called),) = self._client.sql(f"SELECT last_value, is_called FROM {sequence}")["rows"]
        if not is_called or (counter.last_value - last_value) * counter.increment > 0:
            self._client.sql(f"SELECT setval({quote_literal(sequence)}, {counter.last_value}, {counter.is_called})")

    def _compare_table(self, table: Table) -> int:
        """Compare a table that exists already, and list what its definition lacks. Return its number of rows."""
        target = quote_relation(table.name)
        try:
            count = TableRows(table, self._source, self._client, target=target).compare()
        except RequestFailed as error:
            if not _is_refusal(error):
                raise
            raise RowsDiffer(f"it exists already and was not changed, but {error}. Drop it to copy it again") from error
        computed = self._list_names("SELECT attname FROM pg_attribute WHERE atthasdef AND attrelid", target)
        for column in table.columns:
            if (column.default or column.generated) and column.name not in computed:
                self._omissions.append(f"{'default' if column.default else 'expression'} of {table.name}.{column.name}")
        self._omissions += [f"check {name} on {table.name}" for name in self._list_missing_checks(table, target)]
        return count

    def _import_table(self, table: Table) -> int:
        """Create, fill and complete a table, and return its number of rows."""
        if not table.columns:
            raise RequestFailed("it has no columns", HTTPStatus.BAD_REQUEST)
        generated = [column.name for column in table.columns if column.generated]
        try:
            target, count = self._fill_table(table)
        except RequestFailed as error:
            if not generated or not _is_refusal(error):
                raise
            # An expression is refused or has other results here, so its values are copied instead.
            plain = tuple(replace(column, generated=None) for column in table.columns)
            target, count = self._fill_table(replace(table, columns=plain))
            self._omissions += [f"expression of {table.name}.{name}: {error}" for name in generated]
        self._complete_table(table, target)
        self._client.sql(f"ALTER TABLE {target} RENAME TO {quoted_name(table.name.name)}")
        return count

    def _fill_table(self, table: Table) -> tuple[str, int]:
        """Copy the rows into the table's temporary name. Return that name, quoted, and the number of rows."""
        definition = _format_definition(table)
        prefix = f"importing_{_digest(self._server, table.name.name)}_"
        temporary = RelationName(table.name.schema, prefix + _digest(definition))
        target = quote_relation(temporary)
        self._client.sql(f"CREATE TABLE IF NOT EXISTS {target} ({definition})")
        self._existing.add(temporary)
        for name in self._existing - {temporary}:
            if name.schema == temporary.schema and name.name.startswith(prefix):  # An attempt with other columns.
                self._client.sql(f"DROP TABLE IF EXISTS {quote_relation(name)}")
        foreign_table = quoted_name(temporary.schema, f"source_of_{temporary.name}")
        columns = ", ".join(f"{quoted_name(column.name)} {column.type.sql}" for column in table.columns)
        options = _format_options({"schema_name": table.name.schema, "table_name": table.name.name})
        self._client.sql(f"CREATE FOREIGN TABLE {foreign_table} ({columns}) SERVER {self._server} {options}")
        rows = TableRows(table, self._source, self._client, target=target)
        return target, rows.copy(foreign_table, batch_rows=self._batch_rows)

    def _complete_table(self, table: Table, target: str) -> None:
        """Add the counters, defaults, checks and comments. Each step can be repeated."""
        for column in table.columns:
            name = quoted_name(column.name)
            alter = f"ALTER TABLE {target} ALTER COLUMN {name}"
            if column.identity is not None:
                clause, counter = column.identity
                find = f"SELECT pg_get_serial_sequence({quote_literal(target)}, {quote_literal(column.name)})"
                if self._client.sql(find)["rows"] == [[None]]:
                    self._client.sql(f"{alter} ADD {clause} ({counter.options})")
                self._advance(self._client.sql(find)["rows"][0][0], counter)
            if column.default is not None:
                self._try(f"default of {table.name}.{column.name}", f"{alter} SET DEFAULT {column.default}")
            self._comment(f"COLUMN {target}.{name}", column.comment, on=f"{table.name}.{column.name}")
        for name in self._list_missing_checks(table, target):
            add = f"ALTER TABLE {target} ADD CONSTRAINT {quoted_name(name)} CHECK ({table.checks[name]})"
            self._try(f"check {name} on {table.name}", add)
        self._comment(f"TABLE {target}", table.comment, on=str(table.name))

    def _list_missing_checks(self, table: Table, target: str) -> list[str]:
        if not table.checks:
            return []
        present = self._list_names("SELECT conname FROM pg_constraint WHERE conrelid", target)
        return [name for name in table.checks if name not in present]

    def _list_names(self, query: str, target: str) -> set[str]:
        """Run a query of the catalogs that ends with the column which has a table's oid."""
        return {name for (name,) in self._client.sql(f"{query} = {quote_literal(target)}::regclass")["rows"]}

    def _create_views(self) -> None:
        """Create the views in rounds, because one may read another, until a round adds none."""
        pending = [view for view in self._database.views if view.name not in self._existing]
        while pending:
            refusals = {}
            for view in pending:
                subject = f"{view.kind} {quote_relation(view.name)}"
                if reason := self._find_refusal(f"CREATE {subject} AS {view.query}"):
                    refusals[view] = reason
                else:
                    self._comment(subject, view.comment, on=str(view.name))
            if len(refusals) == len(pending):
                self._omissions += [f"{view.kind} {view.name}: {reason}" for view, reason in refusals.items()]
                return
            pending = list(refusals)

    def _comment(self, subject: str, comment: str | None, *, on: str) -> None:
        if comment is not None:
            self._try(f"comment on {on}", f"COMMENT ON {subject} IS {quote_literal(comment)}")

    def _try(self, subject: str, statement: str) -> bool:
        """Run a statement and return True, or list its subject as left out if cratepy refuses it."""
        reason = self._find_refusal(statement)
        if reason is not None:
            self._omissions.append(f"{subject}: {reason}")
        return reason is None

    def _find_refusal(self, statement: str) -> str | None:
        """Run a statement, and return the reason if cratepy refuses it."""
        try:
            self._client.sql(statement)
        except RequestFailed as error:
            if not _is_refusal(error):
                raise
            return str(error)
        return None


def _is_refusal(error: RequestFailed) -> bool:
    """Return True if the definition or the rows are the cause, and not an outage or a missing privilege."""
    statuses = (HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT)
    # The status is taken from the error's code, of which a few have a fifth digit.
    return isinstance(error, RowsDiffer) or int(str(error.status)[:3]) in statuses


def _format_definition(table: Table) -> str:
    """Return the parts of CREATE TABLE that cannot be added to a table with rows."""
    parts = []
    for column in table.columns:
        part = f"{quoted_name(column.name)} {column.type.sql}"
        if column.generated is not None:
            part += f" GENERATED ALWAYS AS ({column.generated}) STORED"
        if column.is_required:
            part += " NOT NULL"
        parts.append(part)
    if table.key is not None:
        parts.append(table.key)
    return ", ".join(parts)


def _format_options(options: Mapping[str, object]) -> str:
    listed = ", ".join(f"{quoted_name(name)} {quote_literal(str(value))}" for name, value in options.items())
    return f"OPTIONS ({listed})"


def _digest(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:12]


def _print_list(heading: str, lines: list[str]) -> None:
    if lines:
        print(f"{heading}:")
    for line in sorted(lines):
        print(f"  {escape_unprintable(line)}")
