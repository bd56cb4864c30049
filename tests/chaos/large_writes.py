"""Runs writes of each shape that are large enough for all nodes to share, and checks that each row gets them once.

A statement stamps every row with its number, and counts how often it has done so. It leaves the rows of later
statements alone, because one whose outcome is unknown may still have a batch under way.
"""

from __future__ import annotations

from collections import Counter
from typing import Final

from tests.chaos.sessions import Session

CHECKS: Final = ("large changes", "large copies")

#: The planner takes such a table for large, and each of its two shards has more rows than go to the handler node.
_ROWS: Final = 104_000
_LAYOUT: Final = "INTO 2 SHARDS WITH (number_of_replicas = 1, \"unassigned.node_left.delayed_timeout\" = '5s')"
_STAMP: Final = "SET stamp = {0}, times = CASE t.stamp WHEN {0} THEN t.times + 1 ELSE 1 END"
_CHANGES: Final = (
    f"UPDATE side.stamped t {_STAMP} WHERE t.stamp <= {{0}}",
    f"UPDATE side.stamped t {_STAMP} FROM side.stamped s WHERE s.id = t.id AND t.stamp <= {{0}}",
    f"INSERT INTO side.stamped AS t SELECT * FROM side.stamped "
    f"ON CONFLICT (id) DO UPDATE {_STAMP} WHERE t.stamp <= {{0}}",
)


class LargeWrites:
    """The tables and their activities, which raise AssertionError for a wrong row."""

    def __init__(self, counts: Counter[str]) -> None:
        self._counts = counts

    @staticmethod
    def create(session: Session) -> None:
        session.ask(f"CREATE TABLE side.stamped (id INT PRIMARY KEY, stamp INT, times INT) CLUSTERED {_LAYOUT}")
        session.ask(f"CREATE TABLE side.copied (id INT, stamp INT) CLUSTERED {_LAYOUT}")
        session.ask(f"INSERT INTO side.stamped SELECT g, -1, 1 FROM generate_series(1, {_ROWS}) g")

    def change(self, session: Session, number: int) -> None:
        """Stamp all rows by an UPDATE, a join or an upsert."""
        assert _read(session, "stamped", "count(*), max(times)") == [_ROWS, 1], "a row is lost or was changed twice"
        count = session.ask(_CHANGES[number % len(_CHANGES)].format(number)).row_count
        found = _read(session, "stamped", "min(stamp), max(times)")
        assert [count, *found] == [_ROWS, number, 1], f"change {number} has counted {count} rows, and left {found}"
        self._counts["large changes"] += 1

    def copy(self, session: Session, number: int) -> None:
        """Copy all rows to a table that has no key to stop a second copy, and delete them again."""
        assert _read(session, "copied", f"count(*) - count(DISTINCT stamp::BIGINT * {_ROWS} + id)") == [0]
        session.ask(f"DELETE FROM side.copied WHERE stamp < {number}")
        inserted = session.ask(f"INSERT INTO side.copied SELECT id, {number} FROM side.stamped").row_count
        deleted = session.ask(f"DELETE FROM side.copied WHERE stamp = {number}").row_count
        (left,) = _read(session, "copied", f"count(*) FILTER (WHERE stamp = {number})")
        assert (inserted, deleted, left) == (_ROWS, _ROWS, 0), f"copy {number}: {inserted}, {deleted} and {left} rows"
        self._counts["large copies"] += 1

    @staticmethod
    def resize(session: Session, number: int) -> None:
        session.ask(f"ALTER TABLE side.stamped SET (number_of_shards = {(4, 2)[number % 2]})")


def _read(session: Session, table: str, aggregates: str) -> list[object]:
    session.ask(f"REFRESH TABLE side.{table}")
    return list(session.ask(f"SELECT {aggregates} FROM side.{table}").rows[0])
