"""Reads rows from CrateDB or cratepy over HTTP without changing the spelling of a number."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import msgspec

from cratepy import limits
from cratepy.server.cli.commands.client import NodeClient

#: The size that a page of rows or an INSERT should have as JSON.
CRATEDB_IMPORT_PAGE_BYTES: Final = 2 * limits.MIB
#: The rows of the first page, whose size is not known yet.
_FIRST_PAGE_ROWS: Final = 100


class Page(NamedTuple):
    """Rows in which each number with a point or an exponent is a ``msgspec.Raw`` with its text."""

    columns: list[str]
    rows: list[list[Any]]


def query_exactly(client: NodeClient, statement: str, **fields: object) -> Page:
    """Run a statement. ``fields`` are further keys of the request."""
    body = json.dumps({"stmt": statement, **fields}).encode()
    reply = client.request("/_sql?types", body, parse_float=lambda text: msgspec.Raw(text.encode()))
    return Page(reply["cols"], reply["rows"])


def scan(client: NodeClient, query: str, *, batch_rows: int) -> Iterator[Page]:
    """Yield the result of a query through a cursor, which lives as long as the client's connection."""
    try:
        query_exactly(client, "BEGIN")
        query_exactly(client, f"DECLARE c NO SCROLL CURSOR WITH HOLD FOR {query}")
        count = min(_FIRST_PAGE_ROWS, batch_rows)
        while (page := query_exactly(client, f"FETCH {count} FROM c")).rows:
            fitting = CRATEDB_IMPORT_PAGE_BYTES * len(page.rows) // len(msgspec.json.encode(page.rows))
            count = max(1, min(fitting, 4 * count, batch_rows))
            yield page
        query_exactly(client, "CLOSE c")
        query_exactly(client, "COMMIT")
    except BaseException:
        client.end_session()  # This frees the cursor in any state. CrateDB has no ROLLBACK.
        raise
