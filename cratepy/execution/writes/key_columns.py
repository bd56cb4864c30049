"""Adds the columns of keys that cannot be the names of columns, before their rows are written."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import trio

from cratepy import limits
from cratepy.errors import ColumnValidation, InvalidColumnName, SQLParseError, VersionConflict
from cratepy.execution.writes.early_columns import EarlyColumns
from cratepy.execution.writes.schema_evolution import has_source_keys
from cratepy.model.catalog.names import check_column_name
from cratepy.model.catalog.source_keys import KeyMatch, match_keys
from cratepy.types.data_types import UNDEFINED, DataType


async def assign_columns(
    early: EarlyColumns,
    proposed: Mapping[str, str],
    infer_type: Callable[[str], DataType],
    *,
    separates_names: bool = False,
) -> KeyMatch:
    """Return the columns of the keys as `match_keys` does, after adding to a dynamic table those with other names.

    The master decides between writers that want one name for different keys, and the loser chooses again.
    ``infer_type`` returns the type of a key's values, and is called on a worker thread.
    """
    definition, is_recorded = early.read_definition(), has_source_keys(early.cluster)
    warnings: dict[str, str] = {}
    for _ in range(limits.DYNAMIC_ROUNDS_MAX):
        found = match_keys(definition, proposed, has_source_keys=is_recorded, separates_names=separates_names)
        found.warnings = warnings = warnings | found.warnings
        if not (found.new_keys and is_recorded and definition.column_policy == "dynamic"):
            return found
        types = await trio.to_thread.run_sync(_infer_new_types, found, infer_type)
        if not types:
            return found
        try:
            for name in types:
                check_column_name(name)
            keys = {name: key for key, name in found.columns.items()}
            definition = await early.add(types, {name: keys[name] for name in types})
        except ColumnValidation, InvalidColumnName, SQLParseError:
            return found  # The writer meets the same limit, and refuses only the rows that have these keys.
    raise VersionConflict(f"Other writers changed the columns of {definition.name} again and again")


def _infer_new_types(found: KeyMatch, infer_type: Callable[[str], DataType]) -> dict[str, DataType]:
    """Return the type of each new column, leaving out those whose keys have no values."""
    return {found.columns[key]: kind for key in found.new_keys if (kind := infer_type(key)) != UNDEFINED}
