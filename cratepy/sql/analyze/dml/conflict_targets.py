"""Finds the *arbiters* of ON CONFLICT: the primary key or the unique indexes whose conflicts the clause handles.

As in PostgreSQL, they are all those with exactly the named columns and expressions, in any order. A partial index also
needs each part of its condition in the WHERE of the target.

``ON CONFLICT (lower(email)) WHERE is_active`` finds a unique index of ``lower(email)``, for example, if that has no
condition or the condition ``is_active``. The result has the numbers of the indexes, or ``PRIMARY_KEY``.

An index counts only once it is *verified*, which means that the older rows have been checked for duplicates.
"""

from __future__ import annotations

import re
from typing import Final

import msgspec

from cratepy.errors import ColumnUnknown, InvalidConflictTarget, UnsupportedFeature
from cratepy.model.catalog.row_placement import has_one_text
from cratepy.model.catalog.schema import TableDefinition, primary_key_name
from cratepy.model.catalog.sorted_indexes import SortedIndexDefinition
from cratepy.model.catalog.stored_compatibility import is_postgres_sql
from cratepy.model.catalog.subcolumns import split_path
from cratepy.model.catalog.unique_placement import has_only_primary_key, repeats_primary_key
from cratepy.model.plan.expressions import Cast, Expression, conjuncts
from cratepy.model.plan.plans import PRIMARY_KEY
from cratepy.model.plan.walk import transform
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.naming import format_syntax_node
from cratepy.sql.analyze.expression.stored_expressions import parse_stored_sql, table_scope
from cratepy.sql.analyze.expression.stored_times import fold_constants
from cratepy.sql.analyze.long_names import cut_name
from cratepy.sql.parse import tree
from cratepy.sql.parse.statement_tree import OnConflict
from cratepy.types.data_types import TEXT, TypeKind
from cratepy.types.time_zones import TimeZone, find_iso_zone

#: The offset at the end of a time in stored SQL, as in ``'2025-01-01 00:00+09'``. The day of a date is not one.
# The group is "+09" or "-05:30" between a digit and the quote. The last part excludes the "-01" of '2025-01-01'.
_OFFSET: Final = re.compile(r"\d([+-]\d\d(?::\d\d)?)'(?<!\d{4}-\d\d-\d\d')")


def find_arbiters(
    context: Context, table: TableDefinition, written: OnConflict, alias: str | None
) -> tuple[int, ...] | None:
    """Return the arbiters as ``ConflictAction`` has them, or raise an error if the table has no such key.

    None stands for the primary key and all unique indexes.
    """
    indexes = [index for index in table.unique_indexes if table.is_verified(index)]
    if written.constraint is not None:
        constraint = cut_name(context, written.constraint, [table])
        if table.primary_key and constraint == primary_key_name(table):
            return (PRIMARY_KEY,)
        found = [index for index in indexes if index.is_constraint and index.name == constraint]
        if not found:
            error = InvalidConflictTarget(
                f"Conflict target {constraint} is not the primary key of {table.name}, nor one of its "
                "enforced unique constraints"
            )
            error.sqlstate = "42704"  # PostgreSQL's undefined_object
            raise error
    elif written.columns:
        names = [node.parts[-1] if type(node) is tree.Name else format_syntax_node(node) for node in written.columns]
        for node, name in zip(written.columns, names, strict=True):
            if isinstance(node, tree.Name | tree.Subscript) and table.column(split_path(name)[0]) is None:
                raise ColumnUnknown(f"Column {name} unknown")
        is_primary_key = sorted(names) == sorted(table.primary_key)
        # If equal keys always give the same row id, the primary key finds all conflicts. Floats do not: 0 equals -0.
        if is_primary_key and all(has_one_text(table, path) for path in table.primary_key):
            return (PRIMARY_KEY,)
        found = [
            index
            for index in indexes
            if any(_is_named(context, table, index, written, alias, zone) for zone in _list_zones(context, index))
        ]
        if is_primary_key and not found:
            return (PRIMARY_KEY,)
        if not found:
            raise InvalidConflictTarget(
                f"Conflict target ({', '.join(names)}) did not match the primary key columns "
                f"([{', '.join(table.primary_key)}])" + (" or a unique index and its WHERE" if indexes else "")
            )
    else:
        # There is no target. An agent that ingests telemetry skips only the rows that it has sent before, which have
        # the same primary key. It has to learn of any other row that is not stored.
        return (PRIMARY_KEY,) if context.catalog.access.is_ingest else None
    # An index of a primary key with a float has the conflicts of that key, and also those between 0 and -0.
    numbers = [index.number for index in found if not repeats_primary_key(table, index)]
    if any(has_only_primary_key(table, index) for index in found):
        return (PRIMARY_KEY, *numbers)
    return tuple(numbers)


def _list_zones(context: Context, index: SortedIndexDefinition) -> list[TimeZone | None]:
    """Return the zones in which a time without an offset may name an index.

    They are UTC and the session's, and the offsets in the index, so that the text which created it names it anywhere.
    """
    texts = (key.sql for key in (*index.keys, index.condition) if key is not None)
    offsets = dict.fromkeys(offset for text in texts for offset in _OFFSET.findall(text))
    return list(dict.fromkeys((None, context.zone, *map(find_iso_zone, offsets))))


def _is_named(
    context: Context,
    table: TableDefinition,
    index: SortedIndexDefinition,
    written: OnConflict,
    alias: str | None,
    zone: TimeZone | None,
) -> bool:
    """Return True if a target names an index. Both are read in one zone, and with the index's compatibility."""

    def analyze(node: tree.Node) -> Expression:
        analyzer = ExpressionAnalyzer(context, table_scope(context, table, alias)[0], clause="ON CONFLICT")
        expression = analyzer.analyze(node)
        if analyzer.applies:
            raise UnsupportedFeature("A conflict target cannot have a subquery")
        return fold_constants(context, expression)

    with context.in_zone(zone), context.with_compatibility(is_postgres=is_postgres_sql(index.keys[0].sql)):
        keys = {_identify(analyze(parse_stored_sql(key.sql))) for key in index.keys}
        if keys != {_identify(analyze(node)) for node in written.columns}:
            return False
        given = [] if written.target_where is None else conjuncts(analyze(written.target_where))
        needed = [] if index.condition is None else conjuncts(analyze(parse_stored_sql(index.condition.sql)))
    return set(map(_identify, needed)) <= set(map(_identify, given))


def _identify(expression: Expression) -> bytes:
    """Return equal bytes for equal expressions, such as ``lower(name)`` and a dump's ``lower((name)::text)``."""

    def drop_cast(node: Expression) -> Expression:
        if isinstance(node, Cast) and node.type == TEXT and node.argument.type.kind is TypeKind.TEXT:
            return node.argument
        return node

    return msgspec.msgpack.encode(transform(expression, drop_cast))
