"""Finds the names of output columns within an ORDER BY expression, as in ``ORDER BY total / n``.

PostgreSQL reads such a name as an input column, and so do we wherever that is valid.
"""

from __future__ import annotations

from collections.abc import Callable

from cratepy.errors import AmbiguousColumn, ColumnUnknown
from cratepy.model.plan.expressions import Column
from cratepy.sql.analyze.expression.whole_rows import find_whole_row
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import tree


def means_input(name: tree.Name, scope: Scope, is_readable: Callable[[Column], bool]) -> bool:
    """Return True if a name has a valid meaning without the select list.

    ``is_readable`` tells whether the query may read an input column outside of an aggregate.
    """
    try:
        column = scope.resolve(name.parts)
    except AmbiguousColumn:
        return False
    except ColumnUnknown:
        if name.parts in (("localtimestamp",), ("localtime",)) or find_whole_row(name, scope):
            return True
        # A subquery that selects o['a'] has a column of that name, but no column o.
        return any(known.startswith(f"{name.parts[0]}[") for source in scope.sources for known in source.names())
    # In "SELECT sum(n) AS n … ORDER BY -n", the input column n is not grouped.
    return not isinstance(column, Column) or is_readable(column)
