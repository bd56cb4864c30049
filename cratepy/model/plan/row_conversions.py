"""Defines how the rewrite of a table turns each old row into a new one.

The cluster state holds the conversion in encoded form, so that any node can continue the rewrite. In its expressions,
the id of a table column is its oid.
"""

from __future__ import annotations

from typing import Final

import msgspec

from cratepy.model.catalog.schema import NEW_COLUMN_IDS, Keys
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.relations import Item

#: The id of the column that holds the result of ``TypeChange.value``.
UNCAST_VALUE_ID: Final = NEW_COLUMN_IDS


class TypeChange(msgspec.Struct, frozen=True, kw_only=True):
    """The new value of a column, which is computed in two steps so that a cast that alters a value can be detected."""

    oid: int
    #: The USING expression or the column itself, over the old row.
    value: Expression
    #: Casts that value to the column's new type.
    cast: Expression
    #: Compares that value with the new column, and is true if they differ. None if the cast cannot alter a value.
    is_altered: Expression | None


class KeyChange(msgspec.Struct, frozen=True, kw_only=True):
    """The removal of a key from the objects of a column or, with a ``new_name``, its renaming."""

    oid: int
    keys: Keys
    new_name: str | None = None


class RowUpdate(msgspec.Struct, frozen=True, kw_only=True):
    """An UPDATE of the rows for which ``condition`` is true. The other fields are those of ``UpdatePlan``."""

    condition: Item
    assignments: tuple[Item, ...]
    generated: tuple[Item, ...]
    checks: tuple[Item, ...]
    defaults: tuple[Item, ...] = ()


class RowConversion(msgspec.Struct, frozen=True, kw_only=True):
    """The changes to each row, and the CHECK constraints that the new row has to be tested against."""

    type_change: TypeChange | None = None
    key_changes: tuple[KeyChange, ...] = ()
    #: The values of columns that the rewrite adds. The id of each item is its column's oid.
    new_values: tuple[Item, ...] = ()
    #: The defaults of the keys that the rewrite adds, named by their paths.
    key_defaults: tuple[Item, ...] = ()
    #: True if the rewrite adds a generated column or key, for which existing rows would have no value.
    needs_empty_table: bool = False
    update: RowUpdate | None = None
    checks: tuple[Item, ...] = ()
