"""Finds the tables that differ between two cluster states, so that the work for a change depends on its size.

Successive states share their unchanged tables, so tables are compared by identity.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Collection, Mapping
from itertools import compress
from typing import Final

from cratepy.model.cluster.state import TableState
from cratepy.support.records import dataclass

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


#: The tables whose shards were last counted, with their number.
_LAST_COUNTED: Final[list[tuple[_Tables, int]]] = [({}, 0)]


def count_all_shards(tables: _Tables) -> int:
    """Return the number of shards in all tables and partitions, also hidden ones. Only changed ones are recounted."""
    known, count = _LAST_COUNTED[0]
    changes = compare_tables(known, tables)
    count -= sum(len(known[uuid].routing) for uuid in (*changes.changed, *changes.removed) if uuid in known)
    count += sum(len(tables[uuid].routing) for uuid in changes.changed)
    _LAST_COUNTED[0] = (tables, count)
    return count


class TableFilter:
    """Selects the few entries of a state that meet a condition, and tests again only those that have changed.

    Unlike :class:`TableFindings`, it keeps the order of the state, and any thread may use it.
    """

    def __init__(self, is_wanted: Callable[[TableState], object]) -> None:
        self._is_wanted = is_wanted
        self._last: tuple[_Tables, _Tables] = ({}, {})

    def select(self, tables: _Tables) -> Collection[TableState]:
        """Return the entries that meet the condition."""
        if not isinstance(tables, dict):
            # A stand-in records the reads of one plan, so it must not be kept.
            return list(filter(self._is_wanted, tables.values()))
        known, selected = self._last
        if known is not tables:
            changed = compare_tables(known, tables).changed
            uuids = selected.keys() - changed
            uuids.update(uuid for uuid in changed if self._is_wanted(tables[uuid]))
            selected = {uuid: tables[uuid] for uuid in filter(uuids.__contains__, tables)} if uuids else {}
            self._last = (tables, selected)
        return selected.values()


_WITHOUT_PARTITIONS: Final = TableFilter(lambda table: table.definition.partition is None)
_COLD: Final = TableFilter(lambda table: table.definition.cold is not None)


def skip_partitions(tables: _Tables) -> Collection[TableState]:
    """Return the entries that are not partitions, also hidden ones, without visiting the unchanged partitions."""
    return _WITHOUT_PARTITIONS.select(tables)


def select_cold(tables: _Tables) -> Collection[TableState]:
    """Return the partitions that are cold or are being moved, without visiting the unchanged others."""
    return _COLD.select(tables)


class TableFindings[T]:
    """The results of a search in every table of the cluster state, which is repeated only for the
    tables that change.
    """

    def __init__(self, search: Callable[[TableState], T]) -> None:
        self._search = search
        self._tables: _Tables = {}
        self._found: dict[str, T] = {}

    def update(self, tables: _Tables) -> Mapping[str, T]:
        """Return the results that are not empty, by table uuid. The next call changes the returned mapping."""
        changes = compare_tables(self._tables, tables)
        self._tables = tables
        for uuid in (*changes.removed, *changes.changed):
            self._found.pop(uuid, None)
            if uuid in tables and (found := self._search(tables[uuid])):
                self._found[uuid] = found
        return self._found
