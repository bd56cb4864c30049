"""Lets a sequence be read like a table with one row, as in PostgreSQL."""

from __future__ import annotations

from cratepy.model.catalog.names import SUPERUSER, quoted_name
from cratepy.model.catalog.schema import ViewDefinition
from cratepy.sql.analyze.context import Context


def sequence_view(context: Context, name: tuple[str, ...]) -> ViewDefinition | None:
    """Return a view of the position of the sequence with this name, or None if the name is not that of a sequence.

    ``last_value`` is the end of the range that a node has reserved last. A column's sequence that was never used stands
    at the highest value of the column, where its first use would put it.
    """
    catalog = context.catalog
    if catalog.find(name) is not None or (sequence := catalog.sequence(name)) is None:
        return None
    catalog.access.require("DQL", *sequence.privilege_target)
    context.is_cacheable = False
    counter, of = catalog.state.counters.get(sequence.key), sequence.options
    last, is_called, source = str(of.start), "false", ""
    if counter is not None:
        last, is_called = str(counter.last), str(counter.is_taken)
    elif sequence.owner is not None:
        column = quoted_name(sequence.column)
        furthest, low, high = ("max", of.start, of.maximum) if of.increment > 0 else ("min", of.minimum, of.start)
        last, is_called = f"coalesce({furthest}({column}), {of.start})", "count(*) > 0"
        source = f"FROM {quoted_name(sequence.name.schema, sequence.table)} WHERE {column} BETWEEN {low} AND {high}"
    sql = f"SELECT ({last})::bigint AS last_value, 0::bigint AS log_cnt, {is_called} AS is_called {source}"
    return ViewDefinition(sequence.name, sequence.oid, sql, SUPERUSER)
