"""Tells the writes of an import which keys its planned columns are made for (see ``early_columns``).

Nothing reserves the name of a planned column, so another writer may add it for a different key. The import goes on
using that name, and each of its writes replaces it with the one that the key has or gets now, such as ``user_id_2``.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from typing import Final

from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.source_keys import match_keys

#: The key of each column that the running import has planned.
PLANNED_KEYS: Final[ContextVar[dict[str, str] | None]] = ContextVar("planned_keys", default=None)


def list_planned_keys() -> Mapping[str, str]:
    """Return the key of each column that the running import has planned."""
    return PLANNED_KEYS.get() or {}


def is_taken(table: TableDefinition, name: str, keys: Mapping[str, str]) -> bool:
    """Return True if another writer has given the name of a planned column to a different key."""
    column = table.column(name) if name in keys else None
    if column is None or column.source_key in (None, keys[name]):
        return False
    return match_keys(table, {keys[name]: name}).columns[keys[name]] != name  # Some keys may share a column.


def rename_taken(table: TableDefinition, names: Sequence[str], warnings: dict[str, None]) -> dict[str, str]:
    """Return the column to write for each of the names that is taken, and plan it. Call this on the event loop."""
    if not (keys := PLANNED_KEYS.get()):
        return {}
    if not (taken := {keys[name]: name for name in names if is_taken(table, name, keys)}):
        return {}
    others = (name for name in (*names, *keys) if keys.get(name) not in taken)
    found = match_keys(table, {name: name for name in others} | taken)
    renamed = {name: found.columns[key] for key, name in taken.items() if found.columns[key] != name}
    keys.update({new: keys[old] for old, new in renamed.items()})
    warnings.update({found.warnings[key]: None for key in taken if key in found.warnings})
    return renamed
