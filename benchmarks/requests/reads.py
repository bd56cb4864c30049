"""Compares the answers of the queries, and then times them: on several servers, or in several spellings."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

from benchmarks.requests import clients
from benchmarks.requests.clients import Asker, Connection
from benchmarks.requests.queries import NEWEST_LINES, PLAINEST, SPELLINGS, Query, Spelling, write
from benchmarks.requests.tables import DELETED, Table
from benchmarks.series.servers import WrongData
from harness.answers import difference, normal
from harness.processes import Node

#: The instances whose answers are compared. The later ones are served by what the first ones have left in caches.
_COMPARED: Final = range(-4, 0)


@dataclass(frozen=True)
class Side:
    """A query in one spelling on one server."""

    name: str
    spelling: Spelling
    asker: Asker


def open_side(name: str, connection: Connection, pid: int, query: Query, table: Table, spelling: Spelling) -> Side:
    return Side(name, spelling, Asker(connection, [pid], partial(write, query, table, spelling)))


@contextlib.contextmanager
def connected(name: str, node: Node, query: Query, table: Table, spelling: Spelling) -> Iterator[Side]:
    """Open a session of the node for a spelling of the query."""
    with contextlib.closing(clients.connect(node, spelling.route, user=spelling.user, setup=spelling.setup)) as session:
        yield open_side(name, session, node.list_processes()[0].pid, query, table, spelling)


def list_spellings(query: Query, table: Table) -> list[Spelling]:
    """Return the spellings that make a difference to this query."""
    found: dict[object, Spelling] = {}
    for one in SPELLINGS:
        texts = tuple(write(query, table, one, number).text for number in _COMPARED)
        found.setdefault((texts, one.route, one.user, one.setup), one)
    return list(found.values())


def compare_answers(query: Query, side: Side, reference: Side) -> None:
    """Raise WrongData if the two sides answer some instances of the query differently, or all of them with no row."""
    has_rows = False
    for number in _COMPARED:
        found, wanted = _ask(query, side, number), _ask(query, reference, number)
        if problem := difference(found, wanted, is_ordered=query.is_ordered):
            raise WrongData(f"{side.name} differs from {reference.name}: {side.asker.write(number)}: {problem}")
        has_rows = has_rows or bool(found)
    if not has_rows:
        raise WrongData(f"{side.name} finds no rows for {query.name}")


def choose_reference(spelling: Spelling, table: Table) -> Spelling:
    """Return the plainest spelling that has to give the same answers."""
    return replace(PLAINEST, extra=f"NOT ({table.deleted})") if spelling.schema == DELETED else PLAINEST


def _ask(query: Query, side: Side, number: int) -> list[tuple[Any, ...]]:
    rows = [tuple(_flatten(row)) for row in side.asker.connection.ask(side.asker.write(number))]
    if "{bucket}" in query.text:
        return [(bucket * side.spelling.bucket_factor, *others) for bucket, *others in rows]
    if query == NEWEST_LINES and rows:
        # Lines can have the same time. Their order is then open, and so is the choice among the oldest ones.
        newer = sorted((row for row in rows if row[0] != rows[-1][0]), reverse=True)
        return newer + [row[:1] for row in rows[len(newer) :]]
    return rows


def _flatten(values: Sequence[Any]) -> Iterator[Any]:
    """Yield the values with times in milliseconds, and with the values of an object's keys in place of the object."""
    for value in values:
        if isinstance(value, dict):
            yield from (one for one in _flatten([value[key] for key in sorted(value)]) if one is not None)
        else:
            yield normal(value)
