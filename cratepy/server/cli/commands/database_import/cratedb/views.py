"""Gives a view the column names that it has in CrateDB, and lists how its answers differ between the two databases.

The same SQL can mean something else here, and only the rows show that. CrateDB calls the column of a view ``sum(hi)``
where cratepy calls it ``sum``.

``define_view`` therefore tries the query as it is, then with aliases for its calls, and last with a list of column
names. ``compare_view`` reads the view in both databases, and compares the columns, their types, and the rows in any
order.

Each difference is an `Omission`, which is a line of the final report. ``target.find_refusal`` runs a statement in
cratepy, and returns the reason if it is refused. In names, *here* is cratepy, and *there* is CrateDB.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

import msgspec

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.server.cli.commands.client import NodeClient, RequestFailed
from cratepy.server.cli.commands.database_import.cratedb.catalog import View
from cratepy.server.cli.commands.database_import.cratedb.digests import encode_sorted, spell_number
from cratepy.server.cli.commands.database_import.cratedb.scanning import Page, measure_page, query_exactly, scan
from cratepy.server.cli.commands.database_import.cratedb.source import CRATEDB_IMPORT_SMALL_ROWS, CrateSource
from cratepy.server.cli.commands.database_import.names import quote_relation
from cratepy.server.cli.commands.database_import.reporting import Consequence, Omission
from cratepy.server.cli.commands.database_import.target import Target
from cratepy.sql.analyze.query.call_names import name_calls

#: Both results of a view are held in memory, so a larger one is not compared.
CRATEDB_IMPORT_VIEW_ROWS_MAX: Final = 100_000
CRATEDB_IMPORT_VIEW_BYTES_MAX: Final = 32 * limits.MIB
#: How long either database may take for one reply about a view, whose query can be of any cost.
CRATEDB_IMPORT_VIEW_TIMEOUT_S: Final = 60.0
_EXAMPLE_CHARS_MAX: Final = 60
#: HTTP's ids of some types.
_UNDEFINED, _DOUBLE, _REAL, _BIT, _ARRAY = 0, 6, 7, 25, 100
#: A sum of floats depends on the order of its terms, so only so many of its digits are reliable.
_RELIABLE_DIGITS: Final = {_DOUBLE: 12, _REAL: 5}

type _Row = tuple[bytes, ...]


class _Result(NamedTuple):
    """The answer of a view. It has no ``rows`` if they exceed the bounds."""

    columns: list[str]
    types: Sequence[Any]
    rows: list[list[Any]] | None


def define_view(view: View, temporary: str, source: CrateSource, target: Target) -> str | None:
    """Create a view under a temporary name with CrateDB's column names, or return the reason why cratepy refuses it."""
    queries = [view.query]
    with contextlib.suppress(CrateError):  # CREATE VIEW reports a query that cannot be parsed.
        queries.append(name_calls(view.query))
    try:
        with _connect(source.client) as client:
            wanted = _read_columns(client, quote_relation(view.name))
    except RequestFailed:
        # CrateDB's names are unknown, and `compare_view` will report that. They are most likely the texts of the calls,
        # so the query with those aliases is tried first.
        wanted = None
        queries.reverse()
    reasons, accepted = [], []
    for query in dict.fromkeys(queries):
        if reason := target.find_refusal(f"CREATE OR REPLACE VIEW {temporary} AS {query}"):
            reasons.append(reason)
            continue
        if wanted is None or (found := _list_columns(target, temporary)) == wanted:
            return None
        accepted.append((query, found))
    if wanted is None or not accepted:
        return reasons[0]
    # The view exists, but with other column names. If a list cannot correct them, `compare_view` reports them.
    query, found = accepted[0]
    if len(found) != len(wanted):
        return None
    # If a name stands at another position, the columns have another order, and a list would mislabel their values.
    if all(old == new or old not in wanted for old, new in zip(found, wanted, strict=True)):
        names = ", ".join(map(quoted_name, wanted))
        target.find_refusal(f"CREATE OR REPLACE VIEW {temporary} ({names}) AS {query}")
    return None


def _list_columns(target: Target, view: str) -> list[str]:
    """Return the names of the columns of a view in cratepy, without evaluating it."""
    return list(target.client.sql(f"SELECT * FROM {view} WHERE false LIMIT 0")["cols"])


def _read_columns(client: NodeClient, view: str) -> list[str]:
    return query_exactly(client, f"SELECT * FROM {view} LIMIT 0").columns


def compare_view(view: RelationName, source: CrateSource, target: Target) -> Iterator[Omission]:
    """Read a view in both databases, and yield each difference, or the reason why they could not be compared."""
    try:
        expected = _read_view(source.client, view)
    except RequestFailed as error:
        yield Omission(Consequence.UNCHECKED, f"view {view}: it could not be read in CrateDB: {error}")
        return
    try:
        found = _read_view(target.client, view)
    except RequestFailed as error:
        consequence = Consequence.ANSWERS if error.status else Consequence.UNCHECKED
        yield Omission(consequence, f"view {view}: it could be read in CrateDB, but not here: {error}")
        return
    if found.columns != expected.columns:
        here, there = ", ".join(found.columns), ", ".join(expected.columns)
        yield Omission(Consequence.ANSWERS, f"columns of view {view}: they are ({here}), but ({there}) in CrateDB")
        if len(found.columns) != len(expected.columns):
            return
        if {*found.columns} == {*expected.columns}:
            found = _reorder(found, expected.columns)
    for name, there, here in zip(expected.columns, expected.types, found.types, strict=False):
        if here != there and _find_element(there) != _UNDEFINED:
            text = f"type of {name} in view {view}: HTTP gives it the id {here}, but {there} in CrateDB"
            yield Omission(Consequence.ANSWERS, text)
    yield from _compare_rows(view, expected, found)


def _compare_rows(view: RelationName, expected: _Result, found: _Result) -> Iterator[Omission]:
    subject = f"rows of view {view}"
    if expected.rows is None or found.rows is None:
        bounds = f"{CRATEDB_IMPORT_VIEW_ROWS_MAX:,} rows or {CRATEDB_IMPORT_VIEW_BYTES_MAX // limits.MIB} MiB"
        if expected.rows is None and found.rows is None:
            yield Omission(Consequence.UNCHECKED, f"{subject}: it has more than {bounds}")
        else:
            where = "in CrateDB" if expected.rows is None else "here"
            yield Omission(Consequence.ANSWERS, f"{subject}: only {where} it has more than {bounds}")
    elif len(found.rows) != len(expected.rows):
        yield Omission(
            Consequence.ANSWERS, f"{subject}: it has {len(found.rows):,}, but {len(expected.rows):,} in CrateDB"
        )
    elif not expected.rows:
        yield Omission(Consequence.UNCHECKED, f"{subject}: it has none")
    elif _encode_rows(expected, is_rounded=False) != _encode_rows(found, is_rounded=False):
        there, here = _encode_rows(expected, is_rounded=True), _encode_rows(found, is_rounded=True)
        if there == here:
            yield Omission(Consequence.HARMLESS, f"{subject}: only the last digits of floats differ")
        else:
            examples = "; ".join(_list_examples(expected.columns, there - here, here - there))
            counts = f"{(there - here).total():,} of {there.total():,} differ"
            yield Omission(Consequence.ANSWERS, f"{subject}: {counts}: {examples or 'values are in other rows'}")


def _list_examples(columns: Sequence[str], missing: Counter[_Row], surplus: Counter[_Row]) -> Iterator[str]:
    """Yield a value of each side for each column that differs."""
    for position, name in enumerate(columns):
        there, here = (Counter(row[position] for row in rows.elements()) for rows in (missing, surplus))
        if there != here:
            old, new = (min(values).decode()[:_EXAMPLE_CHARS_MAX] for values in (there - here, here - there))
            yield f"{name} has {new}, but {old} in CrateDB"


def _connect(login: NodeClient) -> contextlib.closing[NodeClient]:
    """Return a session of its own, whose end cancels a query that has taken too long."""
    return contextlib.closing(NodeClient(login.url, login.user, login.password, CRATEDB_IMPORT_VIEW_TIMEOUT_S))


def _read_view(login: NodeClient, view: RelationName) -> _Result:
    """Read a view by one query if it is small, or else through a cursor. Raise RequestFailed."""
    query = f"SELECT * FROM {quote_relation(view)} LIMIT "
    with _connect(login) as client:
        small = min(CRATEDB_IMPORT_SMALL_ROWS, CRATEDB_IMPORT_VIEW_ROWS_MAX)
        first = query_exactly(client, f"{query}{small + 1}")
        if len(first.rows) <= small:
            return _Result(first.columns, first.types, _collect_rows(iter([first])))
        pages = scan(client, f"{query}{CRATEDB_IMPORT_VIEW_ROWS_MAX + 1}", batch_rows=CRATEDB_IMPORT_VIEW_ROWS_MAX)
        with contextlib.closing(pages):
            return _Result(first.columns, first.types, _collect_rows(pages))


def _collect_rows(pages: Iterator[Page]) -> list[list[Any]] | None:
    rows, total_bytes = [], 0
    for page in pages:
        rows += page.rows
        total_bytes += measure_page(page)
        if len(rows) > CRATEDB_IMPORT_VIEW_ROWS_MAX or total_bytes > CRATEDB_IMPORT_VIEW_BYTES_MAX:
            return None
    return rows


def _reorder(result: _Result, columns: list[str]) -> _Result:
    positions = [result.columns.index(name) for name in columns]
    rows = result.rows and [[row[position] for position in positions] for row in result.rows]
    return _Result(columns, [result.types[position] for position in positions], rows)


def _find_element(type_id: Any) -> Any:
    """Return the id of a type, or of its innermost elements. An array of integers has the id ``[100, 9]``."""
    return _find_element(type_id[1]) if isinstance(type_id, list) and type_id[0] == _ARRAY else type_id


def _encode_rows(result: _Result, *, is_rounded: bool) -> Counter[_Row]:
    """Return the rows as JSON in which the order of keys and the spelling of numbers do not count."""
    types = [_find_element(type_id) for type_id in result.types] or [_UNDEFINED] * len(result.columns)
    normalizers = [_make_normalizer(type_id, is_rounded=is_rounded) for type_id in types]
    return Counter(
        tuple(encode_sorted(normalize(value)) for normalize, value in zip(normalizers, row, strict=True))
        for row in result.rows or ()
    )


def _make_normalizer(type_id: int, *, is_rounded: bool) -> Callable[[Any], Any]:
    digits = _RELIABLE_DIGITS.get(type_id) if is_rounded else None

    def normalize(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: normalize(inner) for key, inner in value.items()}
        if isinstance(value, list):
            return list(map(normalize, value))
        if not isinstance(value, msgspec.Raw):
            return value.strip("B'") if type_id == _BIT and isinstance(value, str) else value
        if digits is not None:
            value = msgspec.Raw(f"{Decimal(bytes(value).decode()):.{digits}g}".encode())
        return spell_number(value)

    return normalize
