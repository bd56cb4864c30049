"""Determines whether a table keeps values that conflict with the types of its object keys.

See docs/architecture/engine.md#kept-conflicts.
"""

from __future__ import annotations

from typing import Final

from cratepy.model.catalog.schema import OLDEST_SEGMENT_FORMAT, TableDefinition, allowed_columns, total_columns
from cratepy.types.data_types import TEXT, UNDEFINED, DataType, TypeKind, array_of, object_of

KEEP_CONFLICTS: Final = "mapping.keep_conflicts"


def keeps_conflicts(definition: TableDefinition) -> bool:
    """Return True if a value that does not fit its object key's type is kept in the object instead of
    failing the row.
    """
    return definition.settings.get(KEEP_CONFLICTS) is True


def may_hold_conflicts(definition: TableDefinition) -> bool:
    """Return True if stored rows may have values that do not fit the types of their object keys.

    That is so if the table has ever had the setting. It is never removed: RESET sets it to false.
    """
    return KEEP_CONFLICTS in definition.settings


def keeps_undeclared_keys(definition: TableDefinition) -> bool:
    """Return True if the table has reached its limit on columns, and its objects may have keys beyond it.

    Such keys can be read only when all nodes know the newest segment format.
    """
    return (
        may_hold_conflicts(definition)
        and definition.segment_format > OLDEST_SEGMENT_FORMAT
        and total_columns(definition.columns) >= allowed_columns(definition)
    )


def undeclared_key_type(object_type: DataType) -> DataType:
    """Return the type of an object's keys beyond the limit on columns: text if all its declared keys are texts."""
    return TEXT if object_type.fields and all(field.type == TEXT for field in object_type.fields) else UNDEFINED


def without_keys(data_type: DataType) -> DataType:
    """Return the type without the keys of its objects. A cast to it leaves their values to the writer."""
    if data_type.element is not None:
        return array_of(without_keys(data_type.element))
    return object_of((), data_type.policy or "dynamic") if data_type.kind == TypeKind.OBJECT else data_type
