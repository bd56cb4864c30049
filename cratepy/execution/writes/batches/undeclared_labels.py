"""Finds the labels of an agent's batch that a full table keeps without declaring them, and counts them.

A table is full when it has reached its limit on columns. A new label such as ``pod`` then gets no column
``labels['pod']``. It stays in the object's JSON text, and counts as one conflict for each row that has it.

This module looks only at the batch's distinct objects, which spares decoding and checking the object of every row.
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
    """Return the row of each conflict. If row 0 has two of the names and row 2 has one, that is ``[0, 0, 2]``."""
    members = find_members(objects.dictionary.storage, [(name,) for name in sorted(names)])
    is_wanted = members.paths >= 0
    counts_by_object = np.bincount(members.rows[is_wanted], minlength=len(objects.dictionary))
    return list(np.repeat(np.arange(len(objects)), counts_by_object[view_numbers(objects.indices)]).tolist())
