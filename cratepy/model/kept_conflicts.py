"""Tells whether a table keeps the values that do not fit the types of its objects' keys. Decision 0038."""

from __future__ import annotations

from typing import Final

from cratepy.model.schema import TableDefinition
from cratepy.model.types import DataType, array_of, object_of

KEEP_CONFLICTS: Final = "mapping.keep_conflicts"


def keeps_conflicts(definition: TableDefinition) -> bool:
    """Tell whether a write keeps such a value in the object instead of refusing its row."""
    return definition.settings.get(KEEP_CONFLICTS) is True


def may_hold_conflicts(definition: TableDefinition) -> bool:
    """Tell whether stored rows may have such values. A table never loses the setting: RESET makes it false."""
    return KEEP_CONFLICTS in definition.settings


def without_keys(data_type: DataType) -> DataType:
    """Return the type without the keys of its objects. A cast to it leaves their values to the writer."""
    if data_type.element is not None:
        return array_of(without_keys(data_type.element))
    return object_of((), data_type.policy or "dynamic") if data_type.kind == "object" else data_type
