"""Finds the tables that differ between two cluster states, so that the work for a change depends on its size.

Successive states share their unchanged tables, so tables are compared by identity.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Mapping
from itertools import compress
from typing import Final, Generic, TypeVar

from cratepy.model.cluster.state import TableState
from cratepy.support.records import dataclass

_T = TypeVar("_T")
_Tables = Mapping[str, TableState]


@dataclass(frozen=True, slots=True)
class TableChanges:
    """The uuids of the tables that are new or changed, in the order of the new state, and of those that are gone."""

    changed: tuple[str, ...] = ()
    removed: tuple[str, ...] = ()


#: The last comparisons with their results. Several parts of a node ask about the same two states, while the master is
#: computing the next one.
_RECENT: Final[list[tuple[_Tables, _Tables, TableChanges]]] = []
_RECENT_COMPARISONS_MAX: Final = 4


def compare_tables(old: _Tables, new: _Tables) -> TableChanges:
    """Return which tables differ between the tables of two cluster states. No Python code runs for an unchanged one."""
    if old is new:
        return TableChanges()
    recent = tuple(_RECENT)
    for known_old, known_new, known in recent:
        if known_old is old and known_new is new:
            return known
    changed = tuple(compress(new, map(operator.is_not, new.values(), map(old.get, new))))
    has_removed = len(old) + sum(uuid not in old for uuid in changed) > len(new)
    changes = TableChanges(changed, tuple(uuid for uuid in old if uuid not in new) if has_removed else ())
    _RECENT[:] = [(old, new, changes), *recent[: _RECENT_COMPARISONS_MAX - 1]]
    return changes


def count_all_shards(tables: _Tables) -> int:
    """Return the number of shards in all tables and partitions, also hidden ones. No Python code runs for a table."""
    return sum(map(len, map(operator.attrgetter("routing"), tables.values())))


class TableFindings(Generic[_T]):
    """The results of a search in every table of the cluster state, which is repeated only for the
    tables that change.
    """

    def __init__(self, search: Callable[[TableState], _T]) -> None:
        self._search = search
        self._tables: _Tables = {}
        self._found: dict[str, _T] = {}

    def update(self, tables: _Tables) -> Mapping[str, _T]:
        """Return the results that are not empty, by table uuid. The next call changes the returned mapping."""
        changes = compare_tables(self._tables, tables)
        self._tables = tables
        for uuid in (*changes.removed, *changes.changed):
            self._found.pop(uuid, None)
            if uuid in tables and (found := self._search(tables[uuid])):
                self._found[uuid] = found
        return self._found
