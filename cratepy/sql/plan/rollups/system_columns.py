"""Computes the system columns of a rollup's rows, which are merged when they are read and so have no stored ones.

A row's id is a digest of its values. It stays the same as long as the row does.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from cratepy.model.catalog.schema import SYSTEM_COLUMNS
from cratepy.model.plan.expressions import Call, Cast, Expression, Literal
from cratepy.model.plan.relations import Item, Project, Relation, Scan, ScanColumn
from cratepy.model.plan.walk import reference
from cratepy.sql.plan.rollups.definition import Rollup, cast_if_needed
from cratepy.types.data_types import TEXT, Field, object_of

#: The values that a table's row has after it was written once.
_CONSTANTS: Final = {"_score": 1.0, "_version": 1, "_seq_no": 0, "_primary_term": 1, "_docid": 0}


def has_system_columns(scan: Scan) -> bool:
    """Return True if a scan reads a system column."""
    return any(column.source in SYSTEM_COLUMNS for column in scan.columns)


def compute_system_columns(
    scan: Scan, rollup: Rollup, new_id: Callable[[], int], expand: Callable[[Scan], Relation]
) -> Relation:
    """Return the rows for a scan of a rollup. ``expand`` returns those for a scan without system columns."""
    pairs = zip(rollup.table.columns, rollup.outputs, strict=False)
    stored_columns = tuple(ScanColumn(new_id(), column.name, output.type, f"c{column.oid}") for column, output in pairs)
    entries = (part for column in stored_columns for part in (Literal(column.name, TEXT), reference(column)))
    document = Call(
        "_map",
        tuple(entries),
        object_of(tuple(Field(stored.name, stored.type) for stored in stored_columns), "ignored"),
    )
    digest = Call("md5", (text := Cast(document, TEXT),), TEXT)
    values: dict[str, Expression] = {"_doc": document, "_raw": text, "_id": digest, "_uid": digest}
    values |= {name: Literal(value, SYSTEM_COLUMNS[name]) for name, value in _CONSTANTS.items()}
    wanted = tuple(replace(column, id=new_id()) for column in scan.columns if column.source not in SYSTEM_COLUMNS)
    values |= {column.source: reference(column) for column in wanted}
    items = (Item(to.id, to.name, cast_if_needed(values[to.source], to.type)) for to in scan.columns)
    return Project(expand(replace(scan, columns=(*stored_columns, *wanted))), tuple(items))
