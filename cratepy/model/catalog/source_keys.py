"""Decides which column of a table each key of a file or of a data frame goes to.

The name of a column cannot hold a dot, so the key ``user.id`` gets the column ``user_id``. That is also the name of
another key. A column therefore remembers the key that it was made for (``ColumnDefinition.source_key``), and a key that
finds its name taken gets a numbered one. See docs/architecture/writes.md#the-write-program.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Mapping
from dataclasses import field
from typing import Final

from cratepy.model.catalog.schema import SYSTEM_COLUMNS, ColumnDefinition, TableDefinition
from cratepy.support.records import dataclass

_NOT_IN_NAMES: Final = re.compile(r"[.\[\]\x00-\x1f]+")
_INNER_DOT: Final = re.compile(r"\S\.\S")


@dataclass(slots=True)
class KeyMatch:
    """The columns of some keys."""

    #: The name of the column of each key.
    columns: dict[str, str] = field(default_factory=dict)
    #: The keys whose columns do not exist yet, and will have another name than the key.
    new_keys: list[str] = field(default_factory=list)
    #: For each key whose column may be unexpected, a warning.
    warnings: dict[str, str] = field(default_factory=dict)


def replace_dots(key: str) -> str:
    """Return the key with underscores for its dots, square brackets and control characters."""
    return _NOT_IN_NAMES.sub("_", key)


def propose_name(key: str) -> str:
    """Return the name that a key's column has unless it is taken."""
    return replace_dots(key) if "." in key else key


def choose_source_key(key: str, name: str) -> str | None:
    """Return ``ColumnDefinition.source_key`` for a new column. Only a name with an underscore needs protection."""
    if key != name:
        return key
    # The column user_id for the key of that name records that it was not made for user.id.
    return "" if "_" in name else None


def match_keys(
    table: TableDefinition | None,
    proposed: Mapping[str, str],
    *,
    has_source_keys: bool = True,
    separates_names: bool = False,
) -> KeyMatch:
    """Return a different column for each key. ``proposed`` has the name that each key would like to have.

    A key that is the name of a column goes to that column, as the keys of an export have to. With ``separates_names``
    it does not if the column was made for a key with dots. ``has_source_keys`` is False while the cluster has nodes
    that do not record the keys of new columns.
    """
    columns = {column.name: column for column in (table.columns if table else ())}
    owners = {column.source_key: column for column in columns.values() if column.source_key}
    is_dynamic = table is not None and table.column_policy == "dynamic" and has_source_keys
    borrowed = [key for key in proposed if key in columns and _borrows_name(columns[key].source_key)]
    # Several such names, without any key that has a dot, are taken for an export of this table.
    is_export = len(borrowed) > 1 and not any(map(_borrows_name, proposed))
    separates = separates_names and is_dynamic and not is_export
    found = KeyMatch()
    taken: set[str] = set()
    # First, keys go back to the columns that were made for them, as user.id does to user_id.
    for key in proposed:
        owner = owners.get(key)
        if owner is None or owner.name in taken:
            continue
        # The key user_id has the column user_id_2 if user.id came first. In an export both names are keys, and each
        # means its own column.
        if key not in columns or (key in borrowed and owner.name not in proposed):
            found.columns[key] = owner.name
            taken.add(owner.name)
    # A key has the first claim on its own name, and a key with dots the last claim on any.
    for key in sorted(proposed.keys() - found.columns.keys(), key=lambda key: (proposed[key] != key, "." in key, key)):
        name = wanted = proposed[key]
        column = columns.get(name)
        is_refused = name in taken or (column is not None and not _may_fill(column, key, separates=separates))
        if is_refused and key in owners and owners[key].name not in taken:
            # The name belongs to another key, but an earlier import made a column for this one.
            name = owners[key].name
        elif is_refused:
            # A file has both user.id and user_id, so user.id gets user_id_2.
            numbered = (f"{wanted}_{number}" for number in itertools.count(2))
            name = next(
                candidate
                for candidate in numbered
                if candidate not in columns and candidate not in taken and candidate not in proposed
            )
            found.warnings[key] = f"the key {key} gets the column {name}, because {wanted} belongs to another key"
        elif column is not None and _borrows_name(key) != _borrows_name(column.source_key):
            # The key user.id fills a declared column user_id, or the key user_id fills the one made for user.id.
            origin = f"was made for the key {column.source_key}" if column.source_key else "was not made for it"
            found.warnings[key] = f"the key {key} goes to the column {name}, which {origin}"
        found.columns[key] = name
        taken.add(name)
    found.new_keys = [key for key in proposed if found.columns[key] != key and found.columns[key] not in columns]
    return found


def _borrows_name(key: str | None) -> bool:
    """Return True for a key like ``user.id`` or ``_id``, whose column has what may be the name of another key.

    The dot of a heading like ``Order No.`` is only a matter of spelling.
    """
    return key is not None and (key in SYSTEM_COLUMNS or _INNER_DOT.search(key) is not None)


def _may_fill(column: ColumnDefinition, key: str, *, separates: bool) -> bool:
    """Return True if a key may go to the column that has its proposed name, although it was not made for the key."""
    if not _borrows_name(key):
        return not (separates and _borrows_name(column.source_key))
    # A column without a key was declared, or an earlier version made it, perhaps for this very key.
    return column.source_key is None or column.source_key.lower() == key.lower()
