"""Creates the types, sequences, tables and views of a PostgreSQL database, as the steps of an import.

``importing`` calls the methods of ``PostgresMove``, and its protocol ``Move`` documents them. A table is created with
only its columns and its key, and is filled from a foreign table. It then gets its defaults, checks and indexes, and the
foreign keys come when all tables exist. A ``Counter`` describes a sequence or an identity column.

``self._target`` is the session in cratepy, while a parameter ``target`` of type str is the quoted name of a table
there. ``attempt`` runs a statement, and lists a refusal as an *omission* in the final report. ``find_refusal`` returns
the reason instead. ``failures.isolate`` records any other error for one object, and lets the import go on.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.model.catalog.sql_text import quote_literal
from cratepy.server.cli.commands.client import RequestFailed
from cratepy.server.cli.commands.database_import.names import make_digest, quote_relation
from cratepy.server.cli.commands.database_import.postgres.catalog import Counter, Database, Index, Table, View
from cratepy.server.cli.commands.database_import.postgres.rows import TableRows
from cratepy.server.cli.commands.database_import.postgres.source import Source
from cratepy.server.cli.commands.database_import.reporting import Consequence, Omission
from cratepy.server.cli.commands.database_import.target import RowsDiffer, Target
from cratepy.types.vector_measures import format_measure_change

#: Finds the column and the operator class in the definition of one of pgvector's indexes.
#: In ``USING hnsw (embedding public.vector_l2_ops)``, they are ``embedding`` and ``vector_l2_ops``.
_VECTOR_INDEX: Final = re.compile(r'USING (?:hnsw|ivfflat) \((\w+|(?:"[^"]*")+) (?:\S+\.)?(\w+)\)')


class PostgresMove:
    """Implements ``importing.Move`` for PostgreSQL."""

    def __init__(self, database: Database, source: Source, target: Target, *, batch_rows: int) -> None:
        address = source.address
        self.source_id = self._server = f"import_postgres_{make_digest(address.host, address.port, address.database)}"
        self.tables: Sequence[Table] = database.tables
        self.views: Sequence[View] = database.views
        self._database = database
        self._source = source
        self._target = target
        self._client = target.client
        self._batch_rows = batch_rows
        #: The tables that this run has imported, or has found to be equal.
        self._complete: list[Table] = []

    @contextlib.contextmanager
    def prepare(self) -> Iterator[None]:
        """Let the cluster read PostgreSQL during the block, and then remove the password and the foreign tables."""
        address = self._source.address
        place = {"host": address.host, "port": address.port, "dbname": address.database, "sslmode": address.sslmode}
        login = {"user": address.user, "password": address.password}
        drop = f"DROP SERVER IF EXISTS {self._server} CASCADE"
        self._client.sql(drop)
        self._client.sql(f"CREATE SERVER {self._server} FOREIGN DATA WRAPPER postgres_fdw {_format_options(place)}")
        try:
            self._client.sql(f"CREATE USER MAPPING FOR CURRENT_USER SERVER {self._server} {_format_options(login)}")
            counters = self._create_types_and_sequences()
            yield
            self._add_foreign_keys()
            for counter in counters:  # The copied rows may have taken further numbers.
                with self._target.failures.isolate("sequence", counter.name):
                    self._advance(quote_relation(counter.name), counter)
        except KeyboardInterrupt:
            self._client.close()  # This cancels the running statement.
            raise
        finally:
            self._client.sql(drop)

    def _add_foreign_keys(self) -> None:
        """Add the keys once all tables exist. One that cannot be enforced is recorded, and listed in the report."""
        for table in self._complete:
            for name, clause in table.foreign_keys.items():
                with self._target.failures.isolate("foreign key", f"{name} on {table.name}"):
                    self._add_foreign_key(table, name, clause)

    def _add_foreign_key(self, table: Table, name: str, clause: str) -> None:
        target, constraint = quote_relation(table.name), quoted_name(name)
        if name in self._list_names("SELECT conname FROM pg_constraint WHERE conenforced AND conrelid", target):
            return
        add = f"ALTER TABLE {target} ADD CONSTRAINT {constraint} {clause.removesuffix(' NOT ENFORCED')}"
        if not clause.endswith(" NOT ENFORCED"):
            self._client.sql(f"ALTER TABLE {target} DROP CONSTRAINT IF EXISTS {constraint}")  # From an earlier run.
            if self._target.attempt(f"{add} ENFORCED", Consequence.ANSWERS, f"foreign key {name} on {table.name}"):
                return
        self._target.find_refusal(f"{add} NOT ENFORCED")

    def _create_types_and_sequences(self) -> list[Counter]:
        """Create the types and the sequences, and return the sequences that cratepy has accepted."""
        created = []
        for name, definition in self._database.types.items():
            with self._target.failures.isolate("type", name):
                if self._client.sql(f"SELECT to_regtype({quote_literal(name)}) IS NULL")["rows"][0][0]:
                    self._target.attempt(f"CREATE TYPE {name} AS {definition}", Consequence.ANSWERS, f"type {name}")
        for counter in self._database.counters.values():
            name = quote_relation(counter.name)
            create = f"CREATE SEQUENCE IF NOT EXISTS {name} AS {counter.type_name} {counter.options}"
            with self._target.failures.isolate("sequence", counter.name):
                if self._target.attempt(create, Consequence.INSERTS, f"sequence {counter.name}"):
                    self._advance(name, counter)
                    created.append(counter)
        return created

    def _advance(self, sequence: str, counter: Counter) -> None:
        """Give a sequence PostgreSQL's current position, unless it has already handed out later numbers."""
        query = "SELECT last_value, is_called FROM "
        ((position, is_used),) = self._source.fetch(query + quote_relation(counter.name))
        ((last_value, is_called),) = self._client.sql(query + sequence)["rows"]
        # Multiplying by the increment makes "ahead" positive for a descending sequence too.
        if not is_called or (position - last_value) * counter.increment > 0:
            self._client.sql(f"SELECT setval({quote_literal(sequence)}, {position}, {is_used})")

    def compare_table(self, table: Table) -> int:
        target = quote_relation(table.name)
        count = TableRows(table, self._source, self._client, target=target).compare()
        keys = self._list_names("SELECT conname FROM pg_constraint WHERE contype = 'p' AND conrelid", target)
        if table.key and not keys:
            self._target.omit(Consequence.INSERTS, f"primary key of {table.name}: the existing table lacks it")
        computed = self._list_names("SELECT attname FROM pg_attribute WHERE atthasdef AND attrelid", target)
        for column in table.columns:
            if (column.default or column.generated) and column.name not in computed:
                clause = "default" if column.default else "expression"
                self._target.omit(Consequence.INSERTS, f"{clause} of {table.name}.{column.name}")
        for name in self._list_missing_checks(table, target):
            self._target.omit(Consequence.ANSWERS, f"check {name} on {table.name}")
        for index in table.indexes:
            if index.is_unique and not self._has_index(target, index, condition="indisenforced"):
                self._target.omit(Consequence.ANSWERS, f"unique index {table.name.schema}.{index.name} on {table.name}")
            elif not self._has_index(target, index):
                self._target.omit(Consequence.HARMLESS, f"index {table.name.schema}.{index.name} on {table.name}")
        self._complete.append(table)
        return count

    def format_definition(self, table: Table) -> str:
        """Return the columns. The rows go to one shard at once if a unique index is going to need that."""
        return f"({_format_definition(table)})" + (" CLUSTERED INTO 1 SHARDS" if table.needs_one_shard else "")

    def relax(self, table: Table, error: RequestFailed) -> tuple[Table, list[Omission]] | None:
        """Make ordinary columns of the generated ones whose expressions are refused, or have other results here."""
        generated = {column.name for column in table.columns if column.generated}
        if isinstance(error, RowsDiffer):
            reasons = dict.fromkeys(generated.intersection(error.columns), str(error))
        else:
            reasons = {name: reason for name in sorted(generated) if (reason := self._test_expression(table, name))}
            reasons = reasons or dict.fromkeys(generated, str(error))  # The error of a row does not name its column.
        omissions = [
            Omission(Consequence.INSERTS, f"expression of {table.name}.{name}: {reason}")
            for name, reason in reasons.items()
        ]
        return (_keep_generated(table, generated - reasons.keys()), omissions) if reasons else None

    def _test_expression(self, table: Table, column: str) -> str | None:
        """Return the reason if cratepy refuses the table with only this generated column."""
        definition = self.format_definition(_keep_generated(table, [column]))
        return self._target.test_definition(table.name, definition)

    def copy_rows(self, table: Table, temporary: RelationName) -> int:
        foreign_table = quoted_name(temporary.schema, f"source_of_{temporary.name}")
        columns = ", ".join(f"{quoted_name(column.name)} {column.type.sql}" for column in table.columns)
        options = _format_options({"schema_name": table.name.schema, "table_name": table.name.name})
        self._client.sql(f"CREATE FOREIGN TABLE {foreign_table} ({columns}) SERVER {self._server} {options}")
        rows = TableRows(table, self._source, self._client, target=quote_relation(temporary))
        return rows.copy(foreign_table, batch_rows=self._batch_rows)

    def complete_table(self, table: Table, temporary: RelationName) -> None:
        """Add the counters, defaults, checks, indexes and comments, and rename the table."""
        target = quote_relation(temporary)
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
                self._target.attempt(
                    f"{alter} SET DEFAULT {column.default}",
                    Consequence.INSERTS,
                    f"default of {table.name}.{column.name}",
                )
            self._comment(f"COLUMN {target}.{name}", column.comment, on=f"{table.name}.{column.name}")
        for name in self._list_missing_checks(table, target):
            add = f"ALTER TABLE {target} ADD CONSTRAINT {quoted_name(name)} CHECK ({table.checks[name]})"
            self._target.attempt(add, Consequence.ANSWERS, f"check {name} on {table.name}")
        self._create_indexes(table, target)
        self._comment(f"TABLE {target}", table.comment, on=str(table.name))
        self._client.sql(f"ALTER TABLE {target} RENAME TO {quoted_name(table.name.name)}")
        self._complete.append(table)

    def _create_indexes(self, relation: Table | View, target: str) -> None:
        """Create the indexes, and list the others with the notice that CREATE INDEX gives in place of an error."""
        schema = relation.name.schema
        for index in relation.indexes:
            subject = f"index {schema}.{index.name} on {relation.name}"
            if index.is_unique and not self._has_index(target, index, condition="indisenforced"):
                self._target.attempt(_format_unique(index, target), Consequence.ANSWERS, f"unique {subject}")
            if vector := _VECTOR_INDEX.search(index.definition):
                # The operator class names a measure of distance, which cratepy sets on the column.
                # If this is refused, the notice of CREATE INDEX gives the reason.
                self._target.find_refusal(format_measure_change(target, vector[1], vector[2]))
            # If a unique index was refused, an ordinary one serves its lookups. Otherwise this finds the name taken.
            reply = self._client.sql(f"CREATE INDEX {quoted_name(index.name)} ON {target} {index.definition}")
            if self._has_index(target, index):
                self._comment(f"INDEX {quoted_name(schema, index.name)}", index.comment, on=subject)
            else:
                self._target.omit(Consequence.HARMLESS, ": ".join((subject, *reply.get("warnings", ()))))

    def _has_index(self, target: str, index: Index, *, condition: str = "true") -> bool:
        query = f"SELECT relname FROM pg_index JOIN pg_class ON oid = indexrelid WHERE {condition} AND indrelid"
        return index.name in self._list_names(query, target)

    def _list_missing_checks(self, table: Table, target: str) -> list[str]:
        if not table.checks:
            return []
        present = self._list_names("SELECT conname FROM pg_constraint WHERE conrelid", target)
        return [name for name in table.checks if name not in present]

    def _list_names(self, query: str, target: str) -> set[str]:
        """Run a query of the catalogs that ends with the column which has a table's oid.

        For example, ``… WHERE conrelid`` is completed with ``= 'orders'::regclass``. Return the names that it selects.
        """
        return {name for (name,) in self._client.sql(f"{query} = {quote_literal(target)}::regclass")["rows"]}

    def create_view(self, view: View) -> str | None:
        subject = f"{view.kind} {quote_relation(view.name)}"
        options = " WITH (security_barrier)" if view.is_barrier else ""
        reason = self._target.find_refusal(f"CREATE {subject}{options} AS {view.query}")
        if reason is None:
            self._create_indexes(view, quote_relation(view.name))
            self._comment(subject, view.comment, on=str(view.name))
        return reason

    def compare_view(self, view: View) -> None:
        """Do nothing. PostgreSQL prints the names of a view's columns, and the view keeps PostgreSQL's meaning."""

    def _comment(self, subject: str, comment: str | None, *, on: str) -> None:
        if comment is not None:
            self._target.attempt(
                f"COMMENT ON {subject} IS {quote_literal(comment)}", Consequence.HARMLESS, f"comment on {on}"
            )


def _keep_generated(table: Table, names: Collection[str]) -> Table:
    """Return the table in which only these columns are still generated."""
    columns = (column if column.name in names else replace(column, generated=None) for column in table.columns)
    return replace(table, columns=tuple(columns))


def _format_unique(index: Index, target: str) -> str:
    if index.constraint is None:
        return f"CREATE UNIQUE INDEX {quoted_name(index.name)} ON {target} {index.definition}"
    return f"ALTER TABLE {target} ADD CONSTRAINT {quoted_name(index.name)} {index.constraint}"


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
