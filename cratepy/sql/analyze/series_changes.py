"""Warns of statements that change the labels of stored series, whose ``series_id`` is a hash of the former labels.

PromQL reads the labels of a series from one of its rows, and takes series with different ids for different ones on a
cluster. Checking that in every query would mean reading the labels of every sample, so the writer is warned instead.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.schema import TableDefinition

#: The columns that name a series in the tables of remote write and OTLP. Line protocol has ``tags`` in any table.
_NAMING_COLUMNS: Final = {
    "samples": ("metric", "labels"),
    "histograms": ("metric", "labels"),
    "metrics": ("metric", "kind", "unit", "is_monotonic", "attributes", "resource"),
}


def warn_of_changed_labels(table: TableDefinition, columns: Iterable[str]) -> list[WarningText]:
    """Return a warning if a change of these top-level columns changes the names or labels of the table's series."""
    if "series_id" not in table.primary_key or {"tags", *_NAMING_COLUMNS.get(table.name.name, ())}.isdisjoint(columns):
        return []
    return [
        WarningText(
            f"The series of {table.name} keep their series_id although their labels change. PromQL may show either "
            "set of labels unless all rows of a series change, including those that are sent later. "
            "Series that become equal can count several times"
        )
    ]
