"""Reads rows from CrateDB or cratepy over HTTP without changing the spelling of a number."""

from __future__ import annotations

import itertools
import json
import re
from collections.abc import Generator, Iterator, Sequence
from typing import Any, Final, NamedTuple

import msgspec

from cratepy import limits
from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from cratepy.server.cli.commands.database_import.target import TableFailed

#: The size that a page of rows or an INSERT should have as JSON.
CRATEDB_IMPORT_PAGE_BYTES: Final = 2 * limits.MIB
#: The rows of the first page, whose size is not known yet.
_FIRST_PAGE_ROWS: Final = 16
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
#: How much of a text an error shows.
_SHOWN_CHARS: Final = 30


class Page(NamedTuple):
    """Rows in which each number with a point or an exponent is a ``msgspec.Raw`` with its text."""

    columns: list[str]
    rows: list[list[Any]]
    #: HTTP's id of each column's type.
    types: Sequence[Any] = ()


def query_exactly(client: NodeClient, statement: str, **fields: object) -> Page:
    """Run a statement. ``fields`` are further keys of the request."""
    body = json.dumps({"stmt": statement, **fields}).encode()
    reply = client.request("/_sql?types", body, parse_float=lambda text: msgspec.Raw(text.encode()))
    return Page(reply["cols"], reply["rows"], reply.get("col_types", ()))


def scan(client: NodeClient, query: str, *, batch_rows: int) -> Generator[Page]:
    """Yield the result of a query through a cursor, which lives as long as the client's connection."""
    try:
        query_exactly(client, "BEGIN")
        query_exactly(client, f"DECLARE c NO SCROLL CURSOR WITH HOLD FOR {query}")
        count = min(_FIRST_PAGE_ROWS, batch_rows)
        while (page := query_exactly(client, f"FETCH {count} FROM c")).rows:
            count = _size_next_page(page, batch_rows)
            yield page
        query_exactly(client, "CLOSE c")
        query_exactly(client, "COMMIT")
    except BaseException:
        client.end_session()  # This frees the cursor in any state. CrateDB has no ROLLBACK.
        raise


def query_after_id(client: NodeClient, table: str, last_id: str, count: int) -> Page:
    """Return the rows that follow an ``_id``, with theirs as the first column."""
    return query_exactly(client, f"SELECT _id, * FROM {table} WHERE _id > ? ORDER BY _id LIMIT {count}", args=[last_id])


def scan_by_id(client: NodeClient, table: str, *, batch_rows: int) -> Iterator[Page]:
    """Yield the rows of a table without a cursor. That needs little memory, but each page searches the whole table."""
    last_id, count = "", min(_FIRST_PAGE_ROWS, batch_rows)
    while True:
        try:
            page = query_after_id(client, table, last_id, count)
        except RequestFailed as error:
            if count == 1 or "CircuitBreakingException" not in str(error):
                raise
            count //= 2
            continue
        if not page.rows:
            return
        ids = [last_id, *(row[0] for row in page.rows)]
        # Otherwise a repeated row could make up for a missed one in the count.
        if any(left >= right for left, right in itertools.pairwise(ids)):
            raise TableFailed("its rows have not arrived in the order of their _id")
        last_id, count = ids[-1], _size_next_page(page, batch_rows)
        yield page


def measure_page(page: Page) -> int:
    """Return the bytes of the rows as JSON. Raise TableFailed if a text is not Unicode, which CrateDB's need not be."""
    try:
        return len(msgspec.json.encode(page.rows))
    except UnicodeEncodeError as error:
        row, column = next(
            (row, column)
            for row in page.rows
            for column, value in zip(page.columns, row, strict=True)
            if _SURROGATE.search(json.dumps(value, ensure_ascii=False, default=repr))
        )
        around = error.object[max(0, error.start - _SHOWN_CHARS) : error.start + 1]
        key = json.dumps(row[0], default=lambda number: float(bytes(number)))[: 2 * _SHOWN_CHARS]
        raise TableFailed(
            f"{column} has half of a surrogate pair, which cratepy cannot store, at {around!r} in the row with "
            f"{page.columns[0]} = {key}. Correct that value in CrateDB"
        ) from error


def _size_next_page(page: Page, batch_rows: int) -> int:
    """Return the number of rows to ask for next. It grows at most fourfold, because later rows may be longer."""
    fitting = CRATEDB_IMPORT_PAGE_BYTES * len(page.rows) // measure_page(page)
    return max(1, min(fitting, 4 * len(page.rows), batch_rows))
