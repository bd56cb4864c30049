"""The command's own connection to PostgreSQL, for the catalogs and the checksums."""

from __future__ import annotations

import asyncio
import contextlib
import getpass
from collections.abc import Coroutine, Iterator
from typing import Any, Final
from urllib.parse import parse_qsl, unquote, urlsplit

import asyncpg

from cratepy import limits
from cratepy.outbound.database_client import DatabaseAddress, connect
from cratepy.server.cli.commands.client import RequestFailed
from cratepy.server.cli.commands.database_import.target import TableFailed

POSTGRES_VERSION_MIN: Final = 13
#: Each query has a transaction with these settings, because a pool may give the session to the application afterwards.
#: The empty search path makes PostgreSQL qualify every name that it prints. Without row security, reading a table
#: fails if a policy would hide some of its rows.
_BEGIN: Final = """
    BEGIN READ ONLY; SET LOCAL search_path = ''; SET LOCAL row_security = off; SET LOCAL statement_timeout = 0;
    SET LOCAL IntervalStyle = postgres; SET LOCAL extra_float_digits = 3; SET LOCAL bytea_output = hex;
    SET LOCAL standard_conforming_strings = on; SET LOCAL TimeZone = 'UTC'
"""


class Source:
    """A session in PostgreSQL, in which nothing outlasts a query. Its methods raise RequestFailed."""

    def __init__(self, address: DatabaseAddress, runner: asyncio.Runner) -> None:
        self.address = address
        self._runner = runner
        self._connection = self._run(
            connect(address, lambda host: [host], timeout_s=limits.REMOTE_TIMEOUT_S, is_in_utc=False)
        )
        self.major_version: int = self._connection.get_server_version().major

    def fetch(self, sql: str, *parameters: object) -> list[Any]:
        """Return the rows of a query, whose values can be read by position or by name."""
        return list(self._run(self._fetch(sql, parameters)))

    async def _fetch(self, sql: str, parameters: tuple[object, ...]) -> Any:
        try:
            await self._connection.execute(_BEGIN)
            return await self._connection.fetch(sql, *parameters)
        finally:
            if not self._connection.is_closed():
                await self._connection.execute("ROLLBACK", timeout=limits.REMOTE_TIMEOUT_S)

    def close(self) -> None:
        with contextlib.suppress(RequestFailed):
            self._run(self._connection.close(timeout=limits.REMOTE_TIMEOUT_S))

    def _run(self, request: Coroutine[Any, Any, Any]) -> Any:
        try:
            return self._runner.run(request)
        except (OSError, ValueError, asyncpg.PostgresError, asyncpg.InterfaceError) as error:
            reason = str(error) or type(error).__name__
            failure = TableFailed if isinstance(error, asyncpg.InsufficientPrivilegeError) else RequestFailed
            raise failure(f"PostgreSQL at {self.address.host}:{self.address.port}: {reason}") from error


@contextlib.contextmanager
def open_source(url: str, *, password: str) -> Iterator[Source]:
    """Connect to the database. ``password`` is used if the URL has none."""
    with asyncio.Runner() as runner, contextlib.closing(Source(_parse_url(url, password), runner)) as source:
        if source.major_version < POSTGRES_VERSION_MIN:
            raise RequestFailed(
                f"the import needs PostgreSQL {POSTGRES_VERSION_MIN} or later, not {source.major_version}"
            )
        yield source


def _parse_url(url: str, password: str) -> DatabaseAddress:
    # The message does not repeat the URL, which may have a password.
    invalid = RequestFailed("PostgreSQL needs an address like postgresql://user@host:5432/database?sslmode=require")
    try:
        parts = urlsplit(url)
        port = parts.port or 5432
    except ValueError:
        raise invalid from None
    options = dict(parse_qsl(parts.query))
    if parts.scheme not in ("postgres", "postgresql") or not parts.hostname or options.keys() - {"sslmode"}:
        raise invalid
    user = unquote(parts.username or "") or getpass.getuser()
    return DatabaseAddress(
        host=parts.hostname,
        port=port,
        database=unquote(parts.path[1:]) or user,
        user=user,
        password=unquote(parts.password or "") or password,
        sslmode=options.get("sslmode", "prefer"),
    )
