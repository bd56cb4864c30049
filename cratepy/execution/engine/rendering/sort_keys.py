"""Renders the keys of an ORDER BY, for a query, an aggregate or a window."""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.execution.engine.rendering.context import RenderContext
from cratepy.execution.engine.rendering.expressions import render
from cratepy.functions.scalar.comparison_keys import SORTED_BY
from cratepy.model.plan.expressions import (
    Call,
    Expression,
    SortKey,
)


def render_sort_keys(keys: Sequence[SortKey], ctx: RenderContext) -> str:
    """Render the keys of an ORDER BY. A repeated key is dropped: it has no effect, and fails inside an aggregate."""
    directions: dict[str, str] = {}
    for key in keys:
        directions.setdefault(_render_sort_value(key.expression, ctx), render_direction(key))
    return ", ".join(map("".join, directions.items()))


def _render_sort_value(expression: Expression, ctx: RenderContext) -> str:
    """Render the value that the engine sorts by, converting types that need a separate sort key."""
    if expression.type.kind in SORTED_BY:
        function, result = SORTED_BY[expression.type.kind]
        expression = Call(function, (expression,), result)
    return render(expression, ctx)


def render_direction(key: SortKey) -> str:
    """Render a sort key's direction and NULL order with a leading space, as in `` ASC NULLS LAST``."""
    return f" {'DESC' if key.is_descending else 'ASC'} NULLS {'FIRST' if key.nulls_first else 'LAST'}"
