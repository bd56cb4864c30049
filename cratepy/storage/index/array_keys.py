"""Computes the usual expressions of indexes, such as ``lower(email)`` and ``deleted_at IS NULL``, for whole arrays.

A unique index computes the key of a single row in Python, and would miss a duplicate if an array gave another result.
This module therefore has only operations that cannot fail, and on which Arrow and Python agree exactly.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import pyarrow as pa

from cratepy.model.plan.expressions import Call, Cast, Column, Expression, Literal
from cratepy.resources.work_budget import spend_work
from cratepy.storage.index.keys import INDEX_TEXT_BYTES_MAX
from cratepy.types import lazy_compute as pc
from cratepy.types.arrow import stored_type
from cratepy.types.data_types import TEXT, TypeKind

#: The kinds whose stored values are their SQL values, so that Arrow can compute on them as they are.
_PLAIN_KINDS: Final = (TypeKind.TEXT, TypeKind.BOOLEAN, TypeKind.SMALLINT, TypeKind.INTEGER, TypeKind.BIGINT)
_ARROW_NAMES: Final = {
    "op_and": "and_kleene",
    "op_or": "or_kleene",
    "op_=": "equal",
    "op_<>": "not_equal",
    "coalesce": "coalesce",
}
#: Rough times in nanoseconds: for an operation on a value, and for changing the case of a text in Python.
_ARRAY_VALUE_NS: Final = 50
_PYTHON_TEXT_NS: Final = 1_000


def compute_array(expression: Expression, columns: Mapping[int, pa.Array], count: int) -> pa.Array | None:
    """Return an expression's stored values, given those of its columns by id. Return None if it needs Python."""
    if expression.type.kind not in _PLAIN_KINDS or expression.type.named is not None:
        return None
    spend_work(_ARRAY_VALUE_NS * count)
    match expression:
        case Column():
            return columns[expression.id]
        case Literal(value) if not isinstance(value, str) or len(value) <= INDEX_TEXT_BYTES_MAX:
            return pa.repeat(pa.scalar(expression.value, stored_type(expression.type)), count)
        case Cast(argument) if expression.type == TEXT and argument.type.kind is TypeKind.TEXT:
            return compute_array(argument, columns, count)
        case Call("op_isnull", (Column() as column,)):
            return columns[column.id].is_null()
        case Call("op_not" | "lower" | "upper" as name, (argument,)):
            if (values := compute_array(argument, columns, count)) is not None:
                return pc.invert(values) if name == "op_not" else _change_case(values, is_lower=name == "lower")
        case Call(name, (left, right)) if name in _ARROW_NAMES and left.type.kind is right.type.kind:
            operands = [compute_array(operand, columns, count) for operand in (left, right)]
            if all(operand is not None for operand in operands):
                return pc.call_function(_ARROW_NAMES[name], operands)
    return None


def _change_case(texts: pa.Array, *, is_lower: bool) -> pa.Array:
    """Return texts in one case. Beyond ASCII, Arrow has other rules than SQL, which turns ß into SS, for example."""
    spend_work(texts.nbytes)
    changed = pc.ascii_lower(texts) if is_lower else pc.ascii_upper(texts)
    are_other = pc.invert(pc.string_is_ascii(texts)).fill_null(False)
    if not are_other.true_count:
        return changed
    spend_work(_PYTHON_TEXT_NS * are_other.true_count)
    others = map(str.lower if is_lower else str.upper, texts.filter(are_other).to_pylist())
    return pc.replace_with_mask(changed, are_other, pa.array(others, texts.type))
