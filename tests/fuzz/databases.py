"""Connects to the compared databases: cratepy with one and four shards, DuckDB, and PostgreSQL if it is installed."""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, Final

import duckdb
import psycopg

from cratepy.model.settings.session_settings import POSTGRES
from tests.fuzz import tables, times
from tests.fuzz.marks import written_for

SHARDS: Final = (1, 4)
_EXCEPTION: Final = re.compile(
    r"^(?!.*internal error in job)[\w.]*(?:Error|Exception|Panic)\b.*(?:\ncaused by\n.*)*", re.MULTILINE
)
_LOG_TAIL_CHARS: Final = 50_000
Rows = list[tuple[Any, ...]]


class Refused(Exception):
    """A statement ended in an error."""


@dataclass
class Database:
    """A connection whose answers can be compared with those of another database."""

    name: str
    connection: psycopg.Connection[Any] | duckdb.DuckDBPyConnection
    #: An (old, new) text replacement that is applied to all SQL, to inject a fault in ``test_fuzz``.
    mutation: tuple[str, str] = ("", "")
    is_ours: bool = True
    #: True if the database gets the very text that PostgreSQL gets, also where cratepy has a shorter way to write it.
    is_postgres: bool = False
    #: The logs of the nodes. They contain the cause of an internal error, which the client does not receive.
    logs: Sequence[Path] = ()
    _answers: dict[str, Rows] = field(default_factory=dict)

    def read(self, sql: str) -> Rows:
        """Return the rows of a query, cached until the next call of ``do``. Raise Refused on an error."""
        if sql not in self._answers:
            self._answers[sql] = self._ask(sql)
        return self._answers[sql]

    def do(self, sql: str) -> None:
        """Execute a statement that changes tables or the session. Raise Refused on an error."""
        self._answers.clear()
        self._ask(sql)

    def _ask(self, sql: str) -> Rows:
        sql = written_for(sql, is_ours=self.is_ours and not self.is_postgres)
        if self.mutation[0]:
            sql = sql.replace(*self.mutation)
        try:
            cursor = self.connection.execute(sql)
            return [tuple(map(comparable, row)) for row in cursor.fetchall()] if cursor.description else []
        except psycopg.OperationalError as error:
            if self.connection.closed:
                raise  # The server is gone, so all further results would be meaningless.
            raise Refused(str(error)) from None
        except (psycopg.Error, duckdb.Error) as error:
            raise Refused(self._with_cause(str(error))) from None

    def _with_cause(self, message: str) -> str:
        """Replace the job id in the message of an internal error by the last exception in the logs."""
        if "internal error" not in message:
            return message
        causes = [cause for log in self.logs for cause in _EXCEPTION.findall(log.read_text()[-_LOG_TAIL_CHARS:])]
        return f"internal error: {causes[-1] if causes else 'see the log'}"

    def refresh(self, *names: str) -> None:
        if self.is_ours:
            self.do(f"REFRESH TABLE {', '.join(names)}")


def comparable(value: Any) -> Any:
    """Normalize a value: drop numeric types, which PostgreSQL chooses differently, and round fractions
    to ten digits.
    """
    if isinstance(value, list):
        return tuple(map(comparable, value))
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, Decimal | float):
        return int(value) if math.isfinite(value) and value == int(value) else f"{float(value):.10g}"
    return value


def open_ours(dsn: str, shards: int, logs: Sequence[Path] = (), *, compatibility: str) -> Database:
    """Connect to cratepy, and create the tables with this many shards in a separate schema."""
    database = Database(f"cratepy with {shards} shards", psycopg.connect(dsn, autocommit=True, prepare_threshold=None))
    database.logs, database.is_postgres = logs, compatibility == POSTGRES
    database.do(f"SET compatibility = {compatibility}")
    database.do(f"SET search_path TO shards_{shards}")
    database.do("SET statement_timeout = '60s'")
    settings = "number_of_replicas = 0, refresh_interval = 0, \"translog.durability\" = 'ASYNC'"
    _create_tables(database, f" CLUSTERED INTO {shards} SHARDS WITH ({settings})")
    return database


def open_postgres(dsn: str, name: str) -> Database:
    """Create a PostgreSQL database with the tables. Its strings sort by code point, as cratepy's do."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C.UTF-8'")
    connection = psycopg.connect(f"{dsn} dbname={name}", autocommit=True)
    connection.execute(
        "SET TimeZone = 'UTC'; SET statement_timeout = '5s'; SET jit = off; SET synchronous_commit = off"
    )
    database = Database("PostgreSQL", connection, is_ours=False)
    _create_tables(database)
    return database


def open_duckdb() -> Database:
    """Create the tables in DuckDB."""
    database = Database("DuckDB", duckdb.connect(config={"threads": 1}), is_ours=False)
    _create_tables(database)
    return database


def _create_tables(database: Database, more: str = "") -> None:
    for name in (*tables.NAMES, "written"):
        database.do(f"DROP TABLE IF EXISTS {name}")
        database.do(tables.create_statement(name, more))
    if not isinstance(database.connection, duckdb.DuckDBPyConnection):
        database.do(f"DROP TABLE IF EXISTS {times.TABLE}")
        database.do(times.CREATE + more)


def fill(databases: Sequence[Database], rows: Sequence[tuple[str, str]], names: Sequence[str]) -> None:
    """Replace the contents of the tables with these rows, in two batches so that they span several segments."""
    for database in databases:
        for name in names:
            database.do(f"DELETE FROM {name}")
            own = [row for table, row in rows if table == name]
            for portion in (own[::2], own[1::2]):
                if portion:
                    database.do(f"INSERT INTO {name} VALUES {', '.join(portion)}")
                    database.refresh(name)
        database.refresh(*names)
