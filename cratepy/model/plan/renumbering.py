"""Copies an operator tree with new column ids, so that a plan can contain the tree twice."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from cratepy.model.plan.expressions import Column, Literal, OuterColumn
from cratepy.model.plan.relations import (
    Apply,
    Item,
    OutputColumn,
    PartitionColumn,
    Relation,
    ScanColumn,
    output_columns,
)
from cratepy.model.plan.walk import operators
from cratepy.resources.work_budget import spend_steps
from cratepy.types.data_types import DataType

_WITH_COLUMN_ID: Final = (Column, OuterColumn, OutputColumn, ScanColumn, Item, Apply)
#: The columns in the expression of a PartitionColumn are numbered by their oids, and not by the statement.
_WITHOUT_COLUMN_IDS: Final = (Literal, DataType, PartitionColumn)


def renumber_columns(relation: Relation, new_id: Callable[[], int]) -> Relation:
    """Return a copy of the tree in which every column that the tree defines has a new id.

    References to the columns of an enclosing query stay as they are.
    """
    defined = dict.fromkeys(column.id for operator in operators(relation) for column in output_columns(operator))
    ids = {old: new_id() for old in defined}

    def copy(node: Any) -> Any:
        if isinstance(node, tuple):
            return tuple(map(copy, node))
        if not isinstance(node, msgspec.Struct) or isinstance(node, _WITHOUT_COLUMN_IDS):
            return node
        spend_steps(2)
        fields = {name: copy(getattr(node, name)) for name in node.__struct_fields__}
        if isinstance(node, _WITH_COLUMN_ID):
            fields["id"] = ids.get(node.id, node.id)
        return msgspec.structs.replace(node, **fields)

    copied: Relation = copy(relation)
    return copied
