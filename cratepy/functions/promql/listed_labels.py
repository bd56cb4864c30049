"""Reduces label sets to a list of series, of one label's values or of names. Each list consists of label sets::

/api/v1/series             {__name__="up", pod="a"}  {__name__="up", pod="b"}
/api/v1/label/pod/values   {pod="a"}  {pod="b"}
/api/v1/labels             {__name__="1", pod="1"}
"""

from __future__ import annotations

from collections.abc import Sequence

import pyarrow as pa
import pyarrow.compute as pc

from cratepy.functions.promql import labels as label_sets
from cratepy.functions.promql.labels import EMPTY, Labels
from cratepy.types.string_arrays import string_offsets


def reduce_to_listed(labels: Labels, *, listed_label: str | None = None, lists_names: bool = False) -> Labels:
    """Return the distinct label sets, or what is listed of them: one label, or one set with all names."""
    if lists_names:
        return from_names([name for name, column in labels.columns.items() if has_values(column)])
    if listed_label is not None:
        return from_values(listed_label, labels.column(listed_label).unique())
    _, first_rows = label_sets.group(labels)
    return labels if len(first_rows) == labels.count else label_sets.take(labels, first_rows)


def has_values(strings: pa.Array) -> bool:
    """Return True if one of some strings, none of which is NULL, is not empty."""
    if not len(strings):
        return False
    offsets = string_offsets(strings if strings.type == pa.string() else strings.cast(pa.string()))
    return bool(offsets[0] != offsets[-1])


def from_names(names: Sequence[str]) -> Labels:
    """Return the list of these names."""
    return Labels(min(len(names), 1), dict.fromkeys(sorted(names), pa.array(["1"], pa.string())))


def from_values(name: str, values: pa.Array) -> Labels:
    """Return the list of these distinct values of a label, without the empty one."""
    values = values.filter(pc.not_equal(values, EMPTY))
    return Labels(len(values), {name: values})
