"""Provides ``cratepy.start``, ``cratepy.connect`` and the object that they return. See docs/guides/python.md.

The nodes need no password, because they ask the kernel who owns each connection. A generated one would have to be part
of ``url``, which clients such as ``urllib`` cannot open. PostgreSQL's protocol would need a driver, and would move
values row by row.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import itertools
import json
import os
import re
import ssl
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final, Literal, Self
from urllib.parse import quote, urlencode

import pyarrow as pa

from cratepy.library.connection import ARROW, JSON, Connection, Reply
from cratepy.library.directories import prepare_cluster
from cratepy.library.exceptions import ConnectionFailed, Error, SqlError, StartFailed
from cratepy.library.frames import encode_streams
from cratepy.library.launcher import Cluster
from cratepy.library.parameters import Parameters, encode_statement
from cratepy.library.results import Result, decode_batches, decode_reply

#: The nodes that ``cratepy.start`` runs on one machine.
LIBRARY_NODES_MAX: Final = 32
#: The default size of ``batches``.
LIBRARY_BATCH_ROWS: Final = 100_000
#: The beginnings of the names of settings that would move a node away from where :func:`start` expects it.
_RESERVED_SETTINGS: Final = (
    *("path.data", "node.name", "network.", "discovery.", "cluster.initial_master_nodes"),
    *("http.port", "psql.port", "psql.enabled", "transport.port", "transport.tcp.port", "ssl.http.enabled"),
)
_LOOPBACK: Final = re.compile(r"localhost|127(?:\.\d+){3}|\[::1]")
#: The number of a refused row in the error of an upload.
_ROW_NUMBER: Final = re.compile(r"(?<=[:;] row )\d+(?=[:,])")


def start(
    path: str | os.PathLike[str] | None = None, *, nodes: int | None = None, settings: Mapping[str, Any] | None = None
) -> Database:
    """Start a cluster on free loopback ports, and return it once it answers queries. Raises StartFailed.

    The data stays in ``path``, which can be opened again. Without a path it is removed when the cluster is closed.
    ``nodes`` is by default the number that the path has, or one. ``settings`` are node settings by name.
    """
    if nodes is not None and (not isinstance(nodes, int) or not 1 <= nodes <= LIBRARY_NODES_MAX):
        raise ValueError(f"nodes has to be a number from 1 to {LIBRARY_NODES_MAX}, not {nodes!r}")
    given = tuple(_format_setting(name, value) for name, value in (settings or {}).items())
    try:
        cluster = prepare_cluster(None if path is None else Path(path).expanduser().absolute(), nodes, given)
        cluster.start(level="primaries")
    except OSError as error:
        raise StartFailed(f"The cluster cannot be started: {error}") from error
    return Database(Connection(cluster.nodes[0].url), cluster=cluster)


def connect(
    url: str = "http://127.0.0.1:4200",
    *,
    user: str | None = None,
    password: str | None = None,
    schema: str | None = None,
    timeout: float | None = None,
    ssl_context: ssl.SSLContext | None = None,
    refresh: bool = True,
) -> Database:
    """Connect to the HTTP port of a running node. Raises ConnectionFailed, or SqlError if the login is refused.

    ``schema`` is for unqualified names. ``timeout`` is the longest wait for the node, in seconds. With ``refresh``, a
    query first refreshes its tables, so that it sees every acknowledged write.
    """
    connection = Connection(
        url, user=user, password=password, schema=schema, timeout_s=timeout, ssl_context=ssl_context
    )
    try:
        connection.send("/")
    except Error:
        connection.close()
        raise
    return Database(connection, is_refreshing=refresh)


class Database:
    """A session on a cluster. Get one from :func:`start` or :func:`connect`, and close it or use it in ``with``.

    Several threads can use it, and their statements run one after the other.
    """

    def __init__(self, connection: Connection, *, cluster: Cluster | None = None, is_refreshing: bool = True) -> None:
        self._connection, self._cluster, self._is_refreshing = connection, cluster, is_refreshing
        self._is_closed = False
        self._streams: list[Connection] = []
        self._owner_id = os.getpid()
        if cluster is not None:
            atexit.register(self.close)  # This also keeps the nodes running for a caller that keeps only the dsn.

    @property
    def url(self) -> str:
        """The address of the node for HTTP clients and browsers."""
        return self._connection.url

    @functools.cached_property
    def dsn(self) -> str:
        """The address of the node for PostgreSQL clients, without a password."""
        if self._cluster is not None:
            return self._cluster.nodes[0].dsn
        name = json.loads(self._send("/").body)["name"]
        found = self.sql("SELECT current_user, port['psql'] FROM sys.nodes WHERE name = ?", [name]).rows()
        if not found or not found[0][1]:
            raise Error(f"sys.nodes has no PostgreSQL port for the node {name}")
        user, schema = (quote(part, safe="") for part in (found[0][0], self._connection.schema or "doc"))
        return f"postgresql://{user}@{self._connection.host}:{found[0][1]}/{schema}"

    def sql(self, statement: str, parameters: Parameters = ()) -> Result:
        """Run one statement, with a list of values for ``?`` or ``$n``, or a dict for ``:name``.

        Raises SqlError or ConnectionFailed.
        """
        return decode_reply(self._send_statement(self._connection, statement, parameters))

    def batches(
        self, statement: str, parameters: Parameters = (), *, rows: int = LIBRARY_BATCH_ROWS
    ) -> Iterator[Result]:
        """Run a query when the iteration begins, and yield its result in parts of ``rows`` rows as they arrive.

        It runs in a copy of the session, so other statements can run meanwhile. Closing the iterator ends the query.
        """
        if not isinstance(rows, int) or rows < 1:
            raise ValueError(f"rows has to be a positive number, not {rows!r}")
        with contextlib.closing(self._connection.copy_for_streaming()) as connection:
            cancellations = connection.cancellations
            self._streams.append(connection)
            try:
                reply = self._send_statement(connection, statement, parameters)
                for result in decode_batches(reply.unread, rows) if reply.unread else [decode_reply(reply)]:
                    connection.raise_if_cancelled(cancellations)
                    yield result
            except ConnectionFailed:
                connection.raise_if_cancelled(cancellations)
                raise
            finally:
                self._streams.remove(connection)

    def cancel(self) -> None:
        """Cancel the running statement, insert and iterators of :meth:`batches`, which raise SqlError.

        Any thread may call this. The session stays usable, and rows that were already written stay.
        """
        for connection in (self._connection, *self._streams):
            connection.cancel()

    def insert(self, table: str, data: object, *, on_conflict: Literal["skip", "merge"] | None = None) -> Result:
        """Insert rows into a table, which is created if it does not exist. Columns are matched by name.

        ``data`` is a data frame of pandas or Polars, anything that exports an Arrow stream, a dict of columns or a list
        of dicts. A row whose primary key exists is an error, unless ``on_conflict`` skips it or merges it into that
        row. Raises DataError for values that no type holds unchanged. After SqlError or ConnectionFailed, some rows may
        have been written.
        """
        options = {"refresh": str(self._is_refreshing).lower()} | ({"on_conflict": on_conflict} if on_conflict else {})
        path = f"/_upload/{quote(table, safe='')}?{urlencode(options)}"
        rowcount, sent, warnings, cancellations = 0, 0, list[str](), self._connection.cancellations
        streams = encode_streams(data, warnings)
        first = list(itertools.islice(streams, 1))  # This converts the data, for which other threads need not wait.
        with self._connection.lock:  # Another thread's SET must not send the remaining rows to another table.
            try:
                for body, count in itertools.chain(first, streams):
                    self._connection.raise_if_cancelled(cancellations)
                    try:
                        part = decode_reply(self._send(path, body, {"Content-Type": ARROW}))
                    except SqlError as error:
                        raise _renumber_rows(error, sent) from None
                    rowcount, sent = rowcount + part.rowcount, sent + count
                    warnings += part.warnings
            except Error as error:
                if rowcount:
                    error.add_note(f"Earlier requests of this insert have written {rowcount:,} rows.")
                raise
        return Result(pa.table({}), rowcount, list(dict.fromkeys(warnings)))

    def close(self) -> None:
        """End the session, and stop the cluster if :func:`start` has started it in this process."""
        self._is_closed = True
        for connection in tuple(self._streams):
            connection.cancel()
        self._connection.close()
        if self._cluster is not None and self._owner_id == os.getpid():
            self._cluster.close()
            atexit.unregister(self.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<cratepy.Database {self.url}{', closed' * self._is_closed}>"

    def _send(self, path: str, body: bytes | None = None, headers: Mapping[str, str] | None = None) -> Reply:
        self._check_open()
        return self._connection.send(path, body, headers)

    def _send_statement(self, connection: Connection, statement: str, parameters: Parameters) -> Reply:
        self._check_open()
        body = encode_statement(statement, parameters, has_local_files=bool(_LOOPBACK.fullmatch(connection.host)))
        path = "/_sql?refresh" if self._is_refreshing else "/_sql"
        return connection.send(path, body, {"Content-Type": JSON, "Accept": ARROW}, statement=statement)

    def _check_open(self) -> None:
        if self._is_closed:
            raise Error("The database is closed")


def _renumber_rows(error: SqlError, rows_before: int) -> SqlError:
    """Return the error of one request of an insert, with its rows counted from the start of the data."""
    message = _ROW_NUMBER.sub(lambda number: str(int(number[0]) + rows_before), error.message)
    return SqlError(message, error.code, error.sqlstate)


def _format_setting(name: str, value: Any) -> str:
    """Format a node setting for the command line. Raises ValueError for one that :func:`start` sets itself."""
    if name.startswith(_RESERVED_SETTINGS):
        raise ValueError(f"start() chooses the setting {name}. To set it, run `cratepy start` and use connect()")
    if isinstance(value, list | tuple):
        value = ",".join(map(str, value))
    return f"{name}={str(value).lower() if isinstance(value, bool) else value}"
