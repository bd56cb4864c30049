"""Finds the labels of an agent's batch that a full table keeps without declaring them, and counts them.

The general path would store the same texts, after it has decoded and checked the object of every row.
"""

from __future__ import annotations

import numpy as np
import pyarrow as pa

from cratepy.model.catalog.kept_conflicts import keeps_conflicts, keeps_undeclared_keys
from cratepy.model.catalog.schema import ColumnDefinition, TableDefinition
from cratepy.storage.segment.json_members import find_members
from cratepy.types.fixed_width import view_numbers


def find_undeclared_labels(table: TableDefinition, column: ColumnDefinition, names: frozenset[str]) -> frozenset[str]:
    """Return those of the names that an object column keeps beyond its table's limit on columns."""
    new = names.difference(field.name for field in column.type.fields)
    is_kept = new and column.type.policy == "dynamic" and keeps_conflicts(table) and keeps_undeclared_keys(table)
    return new if is_kept else frozenset()


def list_rows_of_labels(objects: pa.DictionaryArray, names: frozenset[str]) -> list[int]:
    """Return each row's index as many times as its object has one of the names."""
    members = find_members(objects.dictionary.storage, [(name,) for name in sorted(names)])
    counts = np.bincount(members.rows[members.paths >= 0], minlength=len(objects.dictionary))
    return list(np.repeat(np.arange(len(objects)), counts[view_numbers(objects.indices)]).tolist())
