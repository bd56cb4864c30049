"""Lets a long string find the index or constraint whose name the profile postgres has cut (``analyze.long_names``).

PostgreSQL cuts the string in ``conname = '…'`` as it cut the name, and the guards of migrations rely on that. Here the
whole string has to match too, because tables, and the objects of other sessions, keep their long names.
"""

from __future__ import annotations

from collections.abc import Sequence

from cratepy.functions.scalar.text.quoting import CUT_NAME
from cratepy.model.plan.expressions import Call, Expression, Literal, Parameter, strip_casts
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.types.data_types import TEXT, UNDEFINED


def add_cut_names(context: Context, operand: Expression, items: Sequence[Expression]) -> list[Expression] | None:
    """Return the items and the cut forms of their strings, or None unless those are compared with such a name."""
    if id(operand) not in context.catalog_names:
        return None
    # The meaning of a view must not depend on the session that reads it.
    if not context.has_postgres_profile or context.open_views or context.semantics.stored != Stored.NOTHING:
        return None
    if not all(isinstance(strip_casts(item), Literal | Parameter) and item.type in (TEXT, UNDEFINED) for item in items):
        return None
    strings = [cast_to(context, item, TEXT) for item in items]
    return [*strings, *(Call(CUT_NAME, (string,), TEXT) for string in strings)]
