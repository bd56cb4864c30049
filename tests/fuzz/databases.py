"""Connects to the compared databases, cratepy, PostgreSQL and DuckDB, and makes their answers comparable."""

from __future__ import annotations

import contextlib
import math
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, Final

import duckdb
import psycopg

from tests.fuzz.marks import bind_values, inline_values, written_for

#: The settings of cratepy's tables, as a template for the number of replicas.
TABLE_SETTINGS: Final = "number_of_replicas = {}, refresh_interval = 0, \"translog.durability\" = 'ASYNC'"
#: The ways to send the values that a text marks: in the text, as parameters, or as those of a prepared statement.
PROTOCOLS: Final = ("literals", "parameters", "prepared")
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
    protocol: str = PROTOCOLS[0]
    #: The column by which the tables are partitioned, if their partitions are made cold after they are filled.
    cold_column: str = ""
    _answers: dict[str, Rows] = field(default_factory=dict)

    def read(self, sql: str) -> Rows:
        """Return the rows of a query, cached until the next call of ``do``. Raise Refused on an error."""
        if sql not in self._answers:
            self._answers[sql] = self._ask(sql, self.protocol)
        return self._answers[sql]

    def do(self, sql: str) -> None:
        """Execute a statement that changes tables or the session. Raise Refused on an error."""
        self.forget_answers()
        self._ask(sql, PROTOCOLS[0])

    def forget_answers(self) -> None:
        self._answers.clear()

    def _ask(self, sql: str, protocol: str) -> Rows:
        sql = written_for(sql, is_ours=self.is_ours and not self.is_postgres)
        sql, values = (inline_values(sql), []) if protocol == PROTOCOLS[0] else bind_values(sql)
        if self.mutation[0]:
            sql = sql.replace(*self.mutation)
        with self.refusals():
            if isinstance(self.connection, duckdb.DuckDBPyConnection):
                cursor = self.connection.execute(sql)
            else:
                cursor = self.connection.execute(sql, values or None, prepare=protocol == "prepared")
            return [tuple(map(comparable, row)) for row in cursor.fetchall()] if cursor.description else []

    @contextlib.contextmanager
    def refusals(self) -> Iterator[None]:
        """Raise Refused instead of the driver's error about a statement."""
        try:
            yield
        except psycopg.OperationalError as error:
            if self.connection.closed:
                raise  # The server is gone, so all further results would be meaningless.
            raise Refused(str(error)) from None
        except (psycopg.Error, duckdb.Error) as error:
            raise Refused(self.with_cause(str(error))) from None

    def with_cause(self, message: str) -> str:
        """Replace the job id in the message of an internal error by the last exception in the logs."""
        if "internal error" not in message:
            return message
        causes = [cause for log in self.logs for cause in _EXCEPTION.findall(log.read_text()[-_LOG_TAIL_CHARS:])]
        return f"internal error: {causes[-1] if causes else 'see the log'}"

    def refresh(self, *names: str) -> None:
        if self.is_ours:
            self.do(f"REFRESH TABLE {', '.join(names)}")

    def build_segments(self, *names: str, is_merged: bool) -> None:
        """Write the buffered rows as segments. With ``is_merged``, these are also sorted and packed."""
        if self.is_ours:
            self.do(f"OPTIMIZE TABLE {', '.join(names)} WITH (only_expunge_deletes = {not is_merged}, flush = false)")

    def make_cold(self, name: str, repository: str) -> None:
        """Move the partitions of a table to the repository, if this database has a ``cold_column``."""
        if self.cold_column:
            for (value,) in self.read(f"SELECT DISTINCT {self.cold_column} FROM {name}"):
                partition = f"{self.cold_column} = {'NULL' if value is None else value}"
                self.do(f"ALTER TABLE {name} PARTITION ({partition}) MOVE TO REPOSITORY {repository}")


def comparable(value: Any) -> Any:
    """Normalize a value: drop numeric types, which PostgreSQL chooses differently, and round fractions
    to ten digits.
    """
    if isinstance(value, list):
        return tuple(map(comparable, value))
    if isinstance(value, datetime):
        return value.isoformat()
    if isinstance(value, Decimal | float):
        if math.isfinite(value) and value == int(value):
            return int(value)
        rounded = f"{float(value):.10g}"
        # PostgreSQL adds three thirds up to 0.99999999999999999999, and floats give exactly 1.
        return int(rounded) if rounded.removeprefix("-").isdigit() else rounded
    return value


def open_ours(dsn: str, logs: Sequence[Path], *, name: str, schema: str, compatibility: str) -> Database:
    """Open a session of cratepy."""
    # With a threshold of None, psycopg would ignore the requests to prepare a statement.
    connection = psycopg.connect(dsn, autocommit=True, prepare_threshold=0, cursor_factory=psycopg.RawCursor)
    database = Database(name, connection, logs=logs)
    database.do(f"SET compatibility = {compatibility}")
    database.do(f"SET search_path TO {schema}")
    database.do("SET statement_timeout = '60s'")
    return database


def open_postgres(dsn: str, name: str) -> Database:
    """Create an empty PostgreSQL database. Its strings sort by code point, as cratepy's do."""
    with psycopg.connect(dsn, autocommit=True) as connection:
        connection.execute(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)")
        connection.execute(f"CREATE DATABASE {name} TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C.UTF-8'")
    connection = psycopg.connect(f"{dsn} dbname={name}", autocommit=True, prepare_threshold=None)
    connection.execute(
        "SET TimeZone = 'UTC'; SET statement_timeout = '5s'; SET jit = off; SET synchronous_commit = off"
    )
    # A merge join of times with and without a zone loses rows where the clocks skip an hour, which breaks their order.
    connection.execute("SET enable_mergejoin = off")
    return Database("PostgreSQL", connection, is_ours=False)


def open_duckdb() -> Database:
    return Database("DuckDB", duckdb.connect(config={"threads": 1}), is_ours=False)
