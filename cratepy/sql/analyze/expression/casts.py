"""Analyzes explicit casts: ``CAST(x AS t)``, ``x::t`` and TRY_CAST, including casts of relation names to oids.

Start at ``analyze_cast``. Most casts end in the general ``build_cast``, and this module handles the exceptions first.
For example, ``$1::integer`` only gives an untyped parameter its type, ``'t'::regclass`` becomes the table's oid, and a
cast of a boolean to an integer becomes a CASE. Implicit casts are in ``coercion``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from cratepy.errors import CrateError, Fault, RelationUnknown, SQLParseError
from cratepy.functions import registry
from cratepy.functions.catalog.pg_functions import split_qualified_name
from cratepy.functions.scalar.operators import array_depth
from cratepy.limits import ARRAY_DEPTH_MAX
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.names import truncate_name
from cratepy.model.cluster.state import relation_oid
from cratepy.model.plan.expressions import (
    Aggregate,
    Branch,
    Call,
    Case,
    Cast,
    Expression,
    Literal,
    Parameter,
    case_when,
    is_null_literal,
)
from cratepy.model.plan.walk import has_columns
from cratepy.sql.analyze.context import Context, Stored
from cratepy.sql.analyze.expression.coercion import (
    NUMERIC_DIGITS_MAX,
    cast_to,
    deepen_array,
    keep_key_digits,
    read_as_vector,
    resolve_type_name,
    to_exact_numeric,
)
from cratepy.sql.analyze.expression.compound import build_row
from cratepy.sql.analyze.expression.key_numbers import is_key_number
from cratepy.sql.analyze.expression.key_types import write_objects_as_json
from cratepy.sql.analyze.expression.outputs import as_output, writes_as_postgres
from cratepy.sql.analyze.expression.padded_strings import adopts_bpchar
from cratepy.sql.analyze.expression.postgres_casts import round_seconds
from cratepy.sql.analyze.expression.scales import keep_scales
from cratepy.sql.analyze.expression.session_zone import build_cast
from cratepy.sql.analyze.expression.shared_operands import share_operands
from cratepy.sql.analyze.expression.time_calls import interval_as_time, time_as_interval
from cratepy.sql.analyze.expression.timestamp_precision import cast_target, follows_postgres, keep_micros
from cratepy.sql.parse import tree
from cratepy.types.data_types import (
    ANY_JSON,
    BOOLEAN,
    BPCHAR,
    CHARACTER_KINDS,
    DOUBLE,
    GEO_POINT,
    INTEGER,
    INTERVAL,
    JSON,
    JSON_TEXT_KINDS,
    NUMERIC,
    OBJECT,
    REGCLASS,
    TEXT,
    TIME,
    DataType,
    TypeKind,
    array_of,
    decimal_digits,
    innermost,
    numeric,
    object_of,
    with_element,
)
from cratepy.types.literal_format import type_text
from cratepy.types.numeric_bounds import bounded_argument
from cratepy.types.parsing import strip_array_bounds
from cratepy.types.temporal import MICROS

if TYPE_CHECKING:
    from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer


def analyze_cast(a: ExpressionAnalyzer, node: tree.CastNode) -> Expression:
    if node.type.name in _BY_NAME and not node.type.depth:
        return a.call(_BY_NAME[node.type.name], [a.analyze(node.operand)], node)
    if node.type == tree.TypeName("jsonpath") and a.context.catalog.user_type(("jsonpath",)) is None:
        return cast_to(a.context, a.analyze(node.operand), TEXT)  # The functions take a JSON path as text.
    target = resolve_type_name(a.context, node.type)
    if node.type.name == "bpchar" and not node.type.arguments and adopts_bpchar(a.context):
        target = with_element(target, BPCHAR)
    operand = a.analyze(node.operand)
    if operand == Cast(_NOW, TEXT) and not node.is_try:
        operand = _NOW  # TypeORM writes CURRENT_DATE as ('now'::text)::date, as PostgreSQL once printed it.
    if operand.type.kind == TypeKind.RECORD and target == TEXT and a.context.is_postgres:
        operand = _record_as_row(a, operand)
    target = cast_target(a.context, operand, target, has_precision=bool(node.type.arguments))
    if isinstance(operand, Parameter) and innermost(target).has_micros:
        operand = keep_micros(a.context, operand)
    is_untyped = isinstance(operand, Parameter) and operand.type.kind == TypeKind.UNDEFINED
    if is_untyped and node.type.arguments and innermost(target).kind in CHARACTER_KINDS:
        # Binding a value neither pads nor cuts it, so "$1::char(8)" has to remain a cast.
        operand = cast_to(a.context, operand, with_element(target, TEXT))
    if target == NUMERIC and is_key_number(a.context, operand):
        return Cast(operand, NUMERIC)  # The result is an ordinary numeric, whose quotients keep their fractions.
    cast = _build_cast(a, node, operand, target)
    if a.context.is_postgres and node.type.name in ("varchar", "character varying"):
        a.context.varchars[id(cast)] = cast
    elif node.type.name == "text" and isinstance(cast, Parameter):
        a.context.text_parameters[id(cast)] = cast
    if node.type.arguments and target in (TIME, INTERVAL) and follows_postgres(a.context):
        return round_seconds(a.context, cast, node.type.arguments[0])
    if node.type.arguments and target in (TIME, INTERVAL) and node.type.arguments[0] < MICROS.digits:
        name = f"{node.type.name}({node.type.arguments[0]})"
        a.context.notices.append(WarningText(f"A cast to {name} rounds only with compatibility = postgres"))
    is_cut = node.type.arguments and target.is_timestamp and not target.has_micros and not has_columns(operand)
    # keep_micros looks through one cast of a constant, but a written precision must cut its digits.
    return Cast(Cast(cast, target), target) if is_cut else cast


def _record_as_row(a: ExpressionAnalyzer, record: Expression) -> Expression:
    """Return the record of a table function as a composite value, whose text is PostgreSQL's ``(a,1)``."""
    row = build_row(a, [Call("subscript", (record, Literal(f.name, TEXT)), f.type) for f in record.type.fields])
    return case_when(Call("op_not", (Call("op_isnull", (record,), BOOLEAN),), BOOLEAN), row)


def _build_cast(a: ExpressionAnalyzer, node: tree.CastNode, operand: Expression, target: DataType) -> Expression:
    """Return the expression for a written cast of an analyzed operand to a resolved type."""
    if target.kind == TypeKind.UNDEFINED and not is_null_literal(operand):
        # No value has this type, so the operand is unchanged. An untyped parameter is the text that the client sends.
        return cast_to(a.context, operand, TEXT) if operand.type.kind == TypeKind.UNDEFINED else operand
    if operand.type.element is not None and innermost(operand.type) == ANY_JSON and target.kind not in JSON_TEXT_KINDS:
        # The elements are undeclared keys, which are read like the single one below.
        is_read_as_text = node.is_try or target.element is None
        operand = cast_to(a.context, operand, with_element(operand.type, TEXT) if is_read_as_text else target)
    if (operand.type.kind == TypeKind.UNDEFINED and not isinstance(operand, Literal)) or operand.type == ANY_JSON:
        # A parameter that is cast to a catalog type is read as a name, even if the client sends a number.
        is_named = isinstance(operand, Parameter) and target.kind in (
            TypeKind.REGCLASS,
            TypeKind.REGPROC,
            TypeKind.REGTYPE,
        )
        # TRY_CAST reads an untyped sub-column as text: reading it as the target type would fail on other values.
        is_tried = node.is_try and not isinstance(operand, Parameter)
        operand = cast_to(a.context, operand, TEXT if is_named or is_tried else target)
        if operand.type == target:
            return operand
    if isinstance(operand, Parameter) and operand.type == OBJECT and target.kind in JSON_TEXT_KINDS:
        return cast_to(a.context, operand, target)
    if node.type.name == "vector" and target.kind == TypeKind.FLOAT_VECTOR and not node.is_try:
        # Unlike CrateDB's float_vector, pgvector's type is cast from strings.
        operand = read_as_vector(a.context, operand, target) if operand.type.kind == TypeKind.TEXT else operand
    if operand.type.kind == TypeKind.FLOAT_VECTOR and target.element and target.element.is_numeric and not node.is_try:
        operand = a.call("_vector_elements", [operand], node)
    if isinstance(operand, Parameter) and operand.type == OBJECT and target == TEXT:
        operand = cast_to(a.context, operand, JSON)  # The client may send any JSON value.
    if target.element is not None and isinstance(operand, Literal) and operand.type == TEXT:
        target = _with_dimensions(target, operand.value or "")
    if target.element is not None and isinstance(operand, Parameter) and innermost(target).kind not in _LISTS:
        target = deepen_array(target, array_depth(operand.type))
    if (rewritten := _rewrite_cast(a, node, operand, target)) is not None:
        return rewritten
    if target == REGCLASS and isinstance(operand, Literal) and isinstance(operand.value, str):
        try:
            return _resolve_regclass(a, operand.value)
        except CrateError:
            if not node.is_try:
                raise
    if node.is_try and target == REGCLASS and operand.type.kind == TypeKind.TEXT:
        return _try_regclass(a, node, operand)
    if not node.is_try and (operand.type.kind, target.kind) in _BY_CATALOG:
        function = _BY_CATALOG[operand.type.kind, target.kind]
        value = a.call(function, [operand], node)
        return value if target.length is None else Cast(value, target)
    if not node.is_try and (bits := _cast_bits(a, node, operand, target)) is not None:
        return bits
    if not registry.can_cast(operand.type, target, explicit=True):
        if node.is_try:
            return Literal(None, target)
        source, wanted = type_text(operand.type), type_text(target)
        raise SQLParseError(f"Cannot cast expressions from type `{source}` to type `{wanted}`", fault=Fault.NO_CAST)
    operand = keep_key_digits(a.context, operand, target)
    if target.kind == TypeKind.NUMERIC and isinstance(operand, Literal) and operand.written is not None:
        operand = keep_scales(a.context, to_exact_numeric(operand), operand)
    if target == NUMERIC and isinstance(operand, Literal) and isinstance(node.operand, tree.NumberLiteral):
        operand = replace(to_exact_numeric(operand), written=node.operand.text)  # Its scale shows in a cast to text.
    if target == NUMERIC:
        number = to_exact_numeric(operand) if isinstance(operand, Literal) else operand
        target = bounded_argument(NUMERIC, number.type)
    return build_cast(a.context, operand, _merge_object_fields(operand.type, target), is_try=node.is_try)


def _cast_bits(a: ExpressionAnalyzer, node: tree.CastNode, operand: Expression, target: DataType) -> Expression | None:
    """Return a cast between a bit string and an integer, as two's complement, or None for other types."""
    if operand.type.kind == TypeKind.BIT and target.kind in _INTEGER_BITS:
        number = a.call("_bits_to_integer", [operand, Literal(_INTEGER_BITS[target.kind], INTEGER)], node)
        return cast_to(a.context, number, target)
    if operand.type.kind in _INTEGER_BITS and target.kind == TypeKind.BIT:
        return Cast(a.call("_integer_to_bits", [operand, Literal(target.length or 1, INTEGER)], node), target)
    return None


#: The widths of the integers that PostgreSQL casts to and from bit strings.
_INTEGER_BITS: Final = {TypeKind.INTEGER: 32, TypeKind.BIGINT: 64}
_NOW: Final = Literal("now", TEXT)
#: The kinds whose values are cast from arrays, so that a deeper array is not one of more dimensions.
_LISTS: Final = (TypeKind.GEO_POINT, TypeKind.FLOAT_VECTOR)
#: Pseudo-types that are only a notation for an oid or a name, with the function that converts in both directions.
_BY_NAME: Final = {"regnamespace": "_regnamespace", "regrole": "_regrole"}
#: The functions for casts that have to look up names in the cluster state.
_BY_CATALOG: Final = {
    (TypeKind.REGCLASS, TypeKind.TEXT): "_regclass_text",
    (TypeKind.TEXT, TypeKind.REGCLASS): "_regclass",
    (TypeKind.REGTYPE, TypeKind.TEXT): "_regtype_text",
    (TypeKind.TEXT, TypeKind.REGTYPE): "_regtype",
}


def _with_dimensions(target: DataType, text: str) -> DataType:
    """Return the array type with dimensions added to match the nesting of the array literal ``text``.

    In PostgreSQL, ``int[]`` stands for an array with any number of dimensions. No dimension is removed, and an array of
    objects is returned unchanged.
    """
    text = strip_array_bounds(text)
    braces = text[: len(text) - len(text.lstrip("{ "))].count("{")
    return target if innermost(target).kind == TypeKind.OBJECT else deepen_array(target, min(braces, ARRAY_DEPTH_MAX))


def _rewrite_cast(
    a: ExpressionAnalyzer, node: tree.CastNode, operand: Expression, target: DataType
) -> Expression | None:
    """Return the expression for a cast that is never implicit and is built from other operations, or else None."""
    source = operand.type
    if source == BOOLEAN and target.is_integer:
        digit = share_operands([operand], lambda shared: boolean_to_integer(shared[0]), uses=2)
        return cast_to(a.context, digit, target)
    if target.is_integer and isinstance(node.operand, tree.Function) and node.operand.name[-1] == "pg_typeof":
        # The function returns the name of a type, as in CrateDB. In PostgreSQL it returns a regtype.
        return Cast(a.call("_regtype", [operand], node), target) if source == TEXT else None
    if (source, target) == (TIME, INTERVAL):
        return time_as_interval(operand)
    if (source, target) == (INTERVAL, TIME):
        return interval_as_time(operand)
    if source == GEO_POINT and target.element is not None and target.element.is_numeric:
        return build_cast(a.context, share_operands([operand], _point_to_array, uses=3), target, is_try=node.is_try)
    if source.element is not None and target.kind in CHARACTER_KINDS:
        return cast_array_to_text(a.context, operand, target)
    is_computed = source.kind == TypeKind.NUMERIC and source.precision is None
    if is_computed and target.kind in CHARACTER_KINDS and not writes_as_postgres(a.context):
        scale = _find_written_scale(operand)
        whole = (digits[0] - digits[1]) if (digits := decimal_digits(source)) else NUMERIC_DIGITS_MAX
        if scale and whole + scale <= NUMERIC_DIGITS_MAX:
            return Cast(Cast(operand, numeric(whole + scale, scale)), target)
    return None


def cast_array_to_text(context: Context, array: Expression, target: DataType) -> Expression:
    """Return the cast of an array to a string, such as ``{1,2}``."""
    context.require("A cast from an array to text")
    operand = write_objects_as_json(context, array)
    if (written := as_output(context, operand)) is not operand:
        return Cast(written, target)
    if innermost(array.type).is_timestamp:  # Their text depends on the session's time zone.
        operand = build_cast(context, operand, deepen_array(TEXT, array_depth(array.type)))
    return Cast(Call("_array_text", (operand,), TEXT), target)


def boolean_to_integer(truth: Expression) -> Expression:
    """Return a CASE expression that converts a boolean to 1, 0 or NULL."""
    branches = (Branch(truth, Literal(1, INTEGER)), Branch(Call("op_not", (truth,), BOOLEAN), Literal(0, INTEGER)))
    return Case(branches, Literal(None, INTEGER), INTEGER)


def _point_to_array(operands: Sequence[Expression]) -> Expression:
    """Return the expression for the longitude and latitude of a point as an array, or NULL for no point."""
    (point,), kind = operands, array_of(DOUBLE)
    both = Call("_array", (Call("longitude", (point,), DOUBLE), Call("latitude", (point,), DOUBLE)), kind)
    return Case((Branch(Call("op_isnull", (point,), BOOLEAN), Literal(None, kind)),), both, kind)


def _find_written_scale(expression: Expression) -> int | None:
    """Return the digits after the point that PostgreSQL prints for every value of a numeric, or None if they vary.

    A numeric without a precision keeps no trailing zeros, but those of constants, of columns with a scale, and of their
    sums and products are known. This rule is for CrateDB's compatibility and for the expressions of tables, whose texts
    must stay as they are. Everywhere else, :mod:`cratepy.sql.analyze.expression.scales` finds more.
    """
    match expression:
        case Literal(value=str() as text, written=written) if expression.type.kind in (TypeKind.TEXT, TypeKind.NUMERIC):
            fraction = (written or text).strip().partition(".")[2]
            return len(fraction) if fraction.isdigit() or not fraction else None
        case _ if expression.type.precision is not None or expression.type.is_integer:
            return expression.type.scale or 0
        case Cast(operand) if expression.type.kind == TypeKind.NUMERIC:
            return _find_written_scale(operand)
        case Call("op_+" | "op_-" | "op_*" | "op_negate" | "abs") | Aggregate("sum" | "min" | "max"):
            scales = [scale for scale in map(_find_written_scale, expression.arguments) if scale is not None]
            if len(scales) == len(expression.arguments):
                return sum(scales) if expression.function == "op_*" else max(scales)
    return None


def _merge_object_fields(source: DataType, target: DataType) -> DataType:
    """Return the target type of a cast. An object target also keeps the source's fields, unless it is strict."""
    if target.kind == source.kind == TypeKind.OBJECT and target.policy != "strict" and source.fields:
        known = {field.name for field in target.fields}
        fields = (*target.fields, *(field for field in source.fields if field.name not in known))
        return object_of(fields, target.policy)
    return target


def _try_regclass(a: ExpressionAnalyzer, node: tree.CastNode, text: Expression) -> Expression:
    """Return the expression for ``TRY_CAST(text AS regclass)``, which is NULL for an unknown name."""
    if a.context.semantics.stored >= Stored.TABLE_EXPRESSION:  # Stored results cannot depend on the catalog.
        return build_cast(a.context, text, REGCLASS, is_try=True)

    def look_up(shared: Sequence[Expression]) -> Expression:
        by_number = build_cast(a.context, shared[0], REGCLASS, is_try=True)
        return a.call("coalesce", [by_number, a.call("to_regclass", [shared[0]], node)], node)

    return share_operands([text], look_up, uses=2)


def _resolve_regclass(a: ExpressionAnalyzer, text: str) -> Expression:
    """Resolve ``'schema.table'::regclass`` to the oid of the relation, sequence or index.

    Raise RelationUnknown if there is none. An integer in the text is taken as the oid itself, without a lookup.
    """
    if text.isascii() and text.removeprefix("-").isdigit():
        return cast_to(a.context, Literal(text, TEXT), REGCLASS)
    found = a.context.catalog.find(split_qualified_name(text))
    oid = a.context.catalog.state.look_up(relation_oid, found.name) if found is not None else None
    if oid is None and (sequence := a.context.catalog.sequence(split_qualified_name(text))) is not None:
        oid = sequence.oid
    if oid is None and (index := a.context.catalog.find_index(split_qualified_name(text))) is not None:
        oid = index.oid
    if oid is None and a.context.has_postgres_profile:
        *schema, name = split_qualified_name(text)
        index = a.context.catalog.find_index((*schema, truncate_name(name)))
        oid = None if index is None else index.oid
    if oid is None:
        raise RelationUnknown(f"Relation '{text}' unknown")
    return Literal(oid, REGCLASS)
