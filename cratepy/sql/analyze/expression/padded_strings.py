"""Decides when the trailing spaces of a ``character(n)`` count, and those of the strings that meet one.

With either compatibility, they do not count in a comparison with another ``character(n)`` or with a string constant.
Both sides are padded to one length, so that the column needs no cast. A ``text`` is compared as it is with the unpadded
value. With PostgreSQL's compatibility, a ``varchar`` is treated like a constant, and not like a ``text``.

PostgreSQL also has ``bpchar``, a ``character`` without a length, such as ``coalesce(code, 'none')``. Each of its values
keeps the spaces that it has. Executors compare bytes, so the analyzer evens the spaces out wherever such values are
compared, grouped or sorted.

For example, if ``code`` is a ``character(4)``, then ``code = 'ab'`` is analyzed as ``code = 'ab  '``.

The *compatibility* says whether a statement follows CrateDB's or PostgreSQL's rules. ``adopts_revision(4)`` is False
while older nodes, or the stored definition that is being read, need the earlier rules. ``context.varchars`` has the
expressions that were written as ``varchar``, and ``context.text_parameters`` the parameters that were cast to ``text``.
Padding to ``BPCHAR``, which has no length, removes the trailing spaces.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from cratepy.functions.scalar.operators import array_depth
from cratepy.model.plan.expressions import (
    Aggregate,
    Call,
    Case,
    Column,
    Expression,
    Literal,
    OuterColumn,
    Parameter,
    Window,
    is_null_literal,
    strip_casts,
)
from cratepy.model.plan.relations import (
    Aggregation,
    Item,
    Project,
    RecursiveQuery,
    Relation,
    SetOperation,
    Sort,
    WindowCalculation,
    children,
    output_columns,
    with_children,
)
from cratepy.model.plan.walk import identity_items, map_items, map_keys, map_relations, reference
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.types.data_types import (
    BPCHAR,
    CATALOG_CHAR,
    CHARACTER_KINDS,
    INTEGER,
    TEXT,
    UNDEFINED,
    DataType,
    TypeKind,
    innermost,
    with_element,
)

#: The internal function that pads a text with spaces to a given length.
_PAD: Final = "_filled_up"


def follows_postgres_padding(context: Context) -> bool:
    """Return True if PostgreSQL's rules for trailing spaces apply. Call this only where they make a difference."""
    return context.is_postgres and context.adopts_revision(4)


def is_padded(expression: Expression) -> bool:
    """Return True for a ``character`` or an array of them, apart from the one-byte type of PostgreSQL's catalog."""
    element = innermost(expression.type)
    return element.kind == TypeKind.CHARACTER and element != CATALOG_CHAR


def keep_padding(value: Expression) -> Expression:
    """Return a ``character`` as a text that has its trailing spaces, which a cast removes. Keep any other value."""
    return Call("_with_blanks", (value,), TEXT) if value.type.kind == TypeKind.CHARACTER else value


# --- comparisons -----------------------------------------------------------------------------------------------------


def pad_compared(context: Context, operands: Sequence[Expression]) -> tuple[Expression, ...] | None:
    """Pad the operands of a comparison with a ``character(n)`` to one length, so that trailing spaces do not matter.

    Return None if there is no ``character(n)``, or if the spaces of another operand count. All operands are then
    compared as text, without the padding.
    """
    lengths = [e.type.length or 1 for e in operands if e.type.kind == TypeKind.CHARACTER]
    if lengths and any(id(e) in context.text_parameters for e in operands) and follows_postgres_padding(context):
        return None
    is_padded_with_either_compatibility = bool(lengths) and all(
        e.type.kind == TypeKind.CHARACTER or (_is_constant(e) and e.type.element is None) for e in operands
    )
    if not is_padded_with_either_compatibility:
        # Strings can be padded with strings, and arrays with arrays of the same depth.
        are_alike = len({array_depth(e.type) for e in operands if not is_null_literal(e)}) == 1
        return pad_like_postgres(context, operands) if are_alike else None
    target = DataType(TypeKind.CHARACTER, length=max(lengths))
    return tuple(
        cast_to(context, e, target)
        if e.type.kind == TypeKind.CHARACTER and e.type != BPCHAR
        else pad(context, e, target)
        for e in operands
    )


def pad_like_postgres(context: Context, operands: Sequence[Expression]) -> tuple[Expression, ...] | None:
    """Apply :func:`pad_compared` to the operands that only PostgreSQL pads: varchars and arrays."""
    padded = [innermost(e.type) for e in operands if is_padded(e)]
    if not padded:
        return None
    target = DataType(TypeKind.CHARACTER, length=max(kind.length or 1 for kind in padded))
    if all(innermost(e.type) == target for e in operands):
        return None
    if not all(is_padded(e) or _is_constant(e) or _is_varchar(context, e) for e in operands):
        return None
    if BPCHAR not in padded and not follows_postgres_padding(context):
        return None
    return tuple(e if innermost(e.type) == target else pad(context, e, target) for e in operands)


def pad(context: Context, string: Expression, target: DataType) -> Expression:
    """Pad a string, or an array of them, to a ``character(n)`` type. A longer string equals no value of that type."""
    wanted = with_element(string.type, target)
    if is_null_literal(string):
        return Literal(None, wanted)
    text = cast_to(context, string, with_element(string.type, TEXT))
    return Call(_PAD, (text, Literal(target.length or 0, INTEGER)), wanted)


def _is_constant(operand: Expression) -> bool:
    """Return True for a literal or a parameter of strings, which takes the type of the other operands."""
    return isinstance(operand, Literal | Parameter) and innermost(operand.type).kind in (
        TypeKind.TEXT,
        TypeKind.UNDEFINED,
    )


def _is_varchar(context: Context, operand: Expression) -> bool:
    """Return True if PostgreSQL takes a string, or the elements of an array, for a ``varchar`` and not for a ``text``.

    Without a length, the two have the same type here, so the value is traced to the columns and casts that it is from.
    """
    pending, seen = [operand], set()
    while pending:
        value = pending.pop()
        if (kind := innermost(value.type)).kind != TypeKind.TEXT:
            return False
        if kind.length is not None or id(value) in context.varchars or id(value) in seen:
            continue
        seen.add(id(value))
        sources = [source for source in _list_sources(context, value) if not _is_constant(source)]
        if not sources:
            return False
        pending += sources
    return True


def note_sources(context: Context, column_id: int, *values: Expression) -> None:
    """Record the expressions whose values a column has, unless it only passes a column on under the same id."""
    if context.varchars and not any(isinstance(value, Column) and value.id == column_id for value in values):
        context.column_sources[column_id] = values


def _list_sources(context: Context, value: Expression) -> Sequence[Expression]:
    """Return the expressions from which PostgreSQL derives the type of a value, if it is not that of a function."""
    match value:
        case Column() | OuterColumn() if not context.catalog.is_in_stored_expression:  # There, ids are oids.
            return context.column_sources.get(value.id, ())
        case Call("coalesce" | "greatest" | "least" | "_array", arguments):
            return arguments
        case Call("subscript", (array, _)):
            return (array,)
        case Case():
            return [*(branch.value for branch in value.branches), value.default]
    return ()


# --- results ---------------------------------------------------------------------------------------------------------


def is_bpchar_result(context: Context, choices: Sequence[Expression]) -> bool:
    """Return True if a result that is one of these strings is a ``bpchar``.

    In PostgreSQL, the first one that is no constant decides, and a length is kept only if all have it.
    """
    first = next((choice for choice in choices if not _is_constant(choice)), None)
    if first is None or not is_padded(first):
        return False
    types = {innermost(choice.type) for choice in choices if not is_null_literal(strip_casts(choice))}
    if len(types) < 2 or not all(kind.kind in CHARACTER_KINDS or kind == UNDEFINED for kind in types):
        return False
    return adopts_bpchar(context)


def adopts_bpchar(context: Context) -> bool:
    """Return True if an expression that is a ``bpchar`` in PostgreSQL is one here too, and note that in the context."""
    is_adopted = follows_postgres_padding(context)
    context.has_bpchar |= is_adopted
    return is_adopted


def ignore_padding(context: Context, query: Relation) -> Relation:
    """Return a query in which the trailing spaces of a ``bpchar`` neither divide groups nor affect an order."""

    trim, group = partial(_trim, context), partial(group_without_padding, context)

    def trim_call(call: Expression) -> Expression:
        if isinstance(call, Aggregate | Window):
            call = replace(call, order_by=map_keys(call.order_by, trim))
        if isinstance(call, Aggregate) and call.is_distinct:
            return replace(call, arguments=tuple(map(trim, call.arguments)))
        return replace(call, partition_by=tuple(map(trim, call.partition_by))) if isinstance(call, Window) else call

    def trim_rows(rows: Relation) -> Relation:
        items = rows.items if isinstance(rows, Project) else identity_items(output_columns(rows))
        if not any(_has_uneven_spaces(item.expression) for item in items):
            return rows
        columns = output_columns(rows)
        return Project(rows, tuple(Item(context.next_id(), c.name, trim(reference(c))) for c in columns))

    def change(step: Relation) -> Relation:
        match step:
            case Sort():
                return replace(step, keys=map_keys(step.keys, trim))
            case WindowCalculation():
                return replace(step, items=map_items(step.items, trim_call))
            case Aggregation():
                return group(replace(step, aggregates=map_items(step.aggregates, trim_call)))
            # UNION removes duplicates, so it becomes a UNION ALL that is grouped by all its columns.
            case SetOperation(kind="union") if has_bpchar_column(step):
                return group(Aggregation(replace(step, kind="union_all"), identity_items(step.columns), ()))
            case RecursiveQuery(is_distinct=True):
                return with_children(step, list(map(trim_rows, children(step))))
        return step

    return map_relations(query, change) if context.has_bpchar else query


def _has_uneven_spaces(value: Expression) -> bool:
    """Return True for a ``bpchar`` that has not been trimmed, so that equal values may differ in their spaces."""
    return innermost(value.type) == BPCHAR and not (isinstance(value, Call) and value.function == _PAD)


def _trim(context: Context, value: Expression) -> Expression:
    return pad(context, value, BPCHAR) if _has_uneven_spaces(value) else value


def has_bpchar_column(operation: SetOperation) -> bool:
    """Return True if a set operation compares strings whose trailing spaces must not count."""
    return any(_has_uneven_spaces(reference(column)) for column in operation.columns)


def group_without_padding(context: Context, groups: Aggregation, *, shown: Expression | None = None) -> Relation:
    """Group by each ``bpchar`` without its spaces. A group has the longest form of the rows that satisfy ``shown``."""
    uneven = [key for key in groups.keys if _has_uneven_spaces(key.expression)]
    if not uneven:
        return groups
    keys = [
        Item(context.next_id(), key.name, _trim(context, key.expression)) if key in uneven else key
        for key in groups.keys
    ]
    spellings = [replace(key, expression=_choose_spelling(key.expression, shown)) for key in uneven]
    grouped = replace(groups, keys=tuple(keys), aggregates=(*spellings, *groups.aggregates))
    return Project(grouped, identity_items(output_columns(groups)))


def _choose_spelling(key: Expression, shown: Expression | None) -> Aggregate:
    """Return the aggregate that shows a group's key: ``'a '`` for ``'a'`` and ``'a '``, or any one of some arrays."""
    return Aggregate("max" if key.type == BPCHAR else "any_value", (key,), key.type, filter=shown)
