"""Resolves type names, finds common types and inserts implicit casts.

A literal is converted immediately, an untyped parameter takes the required type, and any other expression is wrapped in
a Cast. An impossible cast raises an error with CrateDB's message.

So ``cast_to`` with the target bigint turns ``'1'`` into ``1``, and an integer column into a Cast of it. An *undeclared
key* is a subscript such as ``o['k']`` whose type the schema does not know. It is read as the type that its context
requires, or else as ``ANY_JSON``, which holds any JSON value.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from cratepy.errors import ConversionError, CrateError, Fault, FunctionUnknown, SQLParseError, UnsupportedFeature
from cratepy.functions import registry
from cratepy.functions.scalar.operators import array_depth
from cratepy.model.plan.expressions import Call, Expression, Literal, Parameter
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.scales import keep_scales
from cratepy.sql.analyze.expression.session_zone import build_cast, prepare_cast_operand, zone_of_cast
from cratepy.sql.analyze.expression.timestamp_precision import keep_micros, operand_type, resolve_precision
from cratepy.sql.parse.statement_tree import ColumnDef
from cratepy.sql.parse.tree import TypeName
from cratepy.types.cast_rules import common_type, is_wider
from cratepy.types.casts import convert, format_for_message
from cratepy.types.data_types import (
    ANY_JSON,
    DATETIME_KINDS,
    DOUBLE,
    INTERVAL,
    JSON_TEXT_KINDS,
    NUMERIC,
    OBJECT,
    REAL,
    TEXT,
    TEXT_SEARCH_KINDS,
    UNDEFINED,
    DataType,
    Field,
    TypeKind,
    array_of,
    innermost,
    numeric_of,
    object_of,
    with_element,
)
from cratepy.types.literal_format import literal_text
from cratepy.types.numeric_keys import has_numeric_keys, restore_from_text
from cratepy.types.pg_names import REAL_BITS_MAX
from cratepy.types.registry import ADDED_TYPE_NAMES, TYPE_NAMES
from cratepy.types.vector_measures import EARLIER_DIMENSIONS_MAX, VECTOR_DIMENSIONS_MAX
from cratepy.types.written_times import explain_ambiguity
from cratepy.types.zoned_casts import convert_in_zone

#: The maximum precision of a decimal in columns and in the engine.
NUMERIC_DIGITS_MAX: Final = 38
#: The bits of the mantissa of a double.
DOUBLE_BITS_MAX: Final = 53
_LENGTH_MAX: Final = 2**31 - 1
_WITH_LENGTH: Final = frozenset({TypeKind.TEXT, TypeKind.CHARACTER, TypeKind.BIT, TypeKind.FLOAT_VECTOR})

#: Names of the SQL standard that portable schemas use. A user's own type of such a name takes precedence.
_STANDARD_NAMES: Final = {"nchar": "character", "nchar varying": "character varying", "dec": "numeric"}
_POSTGRES_ONLY_TYPES: Final = frozenset(
    {"money", "xml", "macaddr", "macaddr8", "cidr", "varbit", "pg_lsn"}
    | {"point", "line", "lseg", "box", "path", "polygon", "circle"}
    | {f"{element}multirange" for element in ("int4", "int8", "num", "ts", "tstz", "date")}
)


def resolve_type_name(context: Context, written: TypeName) -> DataType:
    """Resolve a type name to its DataType. Raise SQLParseError if it is unknown or has invalid parameters."""
    result = _scalar_type(context, written)
    for _ in range(written.depth):
        result = array_of(result)
    return result


def _scalar_type(context: Context, written: TypeName) -> DataType:
    """Resolve a written type name with its length, precision or object fields, ignoring any ``[]`` suffixes."""
    name = written.name if not written.is_quoted else f'"{written.name}"'
    known = TYPE_NAMES.get(name) or TYPE_NAMES.get(written.name)
    if known is None or written.name in ADDED_TYPE_NAMES:
        parts = (written.schema, written.name) if written.schema else (written.name,)
        known = context.catalog.user_type(parts) or known
    if known is not None and known.kind in TEXT_SEARCH_KINDS:
        context.require("The type {}", known.name)
    if written.name == "vector" and (known is None or written.arguments):  # A user's own type has no length.
        context.require_in_definition("pgvector's spelling of a vector")
        known = DataType(TypeKind.FLOAT_VECTOR)
    if known is None and written.name in _STANDARD_NAMES:
        context.require_in_definition("The type {}", written.name)
        return _scalar_type(context, msgspec.structs.replace(written, name=_STANDARD_NAMES[written.name]))
    if known is None and written.is_quoted and written.name.lower() in TYPE_NAMES:
        return _scalar_type(context, msgspec.structs.replace(written, name=written.name.lower(), is_quoted=False))
    if known is None and written.name.startswith("_") and written.name[1:] in TYPE_NAMES:
        return array_of(_scalar_type(context, msgspec.structs.replace(written, name=written.name[1:])))
    if known is None and written.name in _POSTGRES_ONLY_TYPES:
        raise UnsupportedFeature(f"Cannot find data type: {written.name}. This type of PostgreSQL is not supported")
    if known is None or written.name == "undefined":
        raise SQLParseError(f"Cannot find data type: {written.name}", fault=Fault.UNKNOWN_TYPE)
    arguments = written.arguments
    if known.kind == TypeKind.OBJECT:
        fields = tuple(Field(column.name, _subcolumn_type(context, column)) for column in written.columns or ())
        return object_of(fields, written.policy or "dynamic")
    if known.is_timestamp:
        return resolve_precision(context, known, arguments)
    if not arguments:
        return DOUBLE if written.name == "float" and context.is_postgres else known
    if known.kind == TypeKind.FLOAT_VECTOR and arguments[0] > EARLIER_DIMENSIONS_MAX:
        context.require("A vector of {} dimensions", str(arguments[0]))
    if known.kind in _WITH_LENGTH:
        return _with_length(known, arguments)
    if known.kind == TypeKind.NUMERIC:
        if len(arguments) > 2 or arguments[0] < 1:
            raise SQLParseError(f"Invalid precision or scale of numeric: {arguments}")
        if arguments[0] > NUMERIC_DIGITS_MAX:
            raise UnsupportedFeature(
                f"Precision for NUMERIC({arguments[0]}) is too large. Only up to {NUMERIC_DIGITS_MAX} can be stored"
            )
        scale = arguments[1] if len(arguments) == 2 else None
        if scale is not None and scale > arguments[0]:
            raise SQLParseError(f"Precision must be between 1 and {arguments[0]}")
        return DataType(TypeKind.NUMERIC, precision=arguments[0], scale=scale)
    if written.name == "float" and len(arguments) == 1:
        # Precision in bits, as in standard SQL. PostgreSQL clients use it (pandas: FLOAT(53)); CrateDB has no FLOAT(n).
        if not 1 <= arguments[0] <= DOUBLE_BITS_MAX:
            raise SQLParseError(f"Precision of float must be between 1 and {DOUBLE_BITS_MAX} bits: {arguments[0]}")
        return REAL if arguments[0] <= REAL_BITS_MAX else DOUBLE
    if known.kind in (TypeKind.TIMETZ, TypeKind.TIME, TypeKind.INTERVAL):
        return known
    raise SQLParseError(f"The '{written.name}' type doesn't support type parameters.")


def _with_length(known: DataType, arguments: tuple[int, ...]) -> DataType:
    """Return the type with the length in ``arguments``. Raise SQLParseError if it is out of range."""
    length = arguments[0]
    if length < 1:
        raise SQLParseError(f"The {known.kind} type length must be at least 1, received: {length}")
    if known.kind == TypeKind.FLOAT_VECTOR and length > VECTOR_DIMENSIONS_MAX:
        raise SQLParseError(f"Float vector type's length cannot exceed {VECTOR_DIMENSIONS_MAX}")
    if length > _LENGTH_MAX:
        raise SQLParseError(f"The {known.kind} type length cannot exceed {_LENGTH_MAX}, received: {length}")
    return DataType(known.kind, length=length)


def _subcolumn_type(context: Context, column: ColumnDef) -> DataType:
    """Resolve the declared type of a sub-column. Raise if it has no type or has a sequence."""
    if column.identity is not None:
        raise UnsupportedFeature(f"Sub-column {column.name} of an object cannot have a sequence")
    if column.type is None and column.generated is not None:
        return UNDEFINED  # It gets the type of its expression once all columns are known.
    if column.type is None:
        raise SQLParseError(
            f"Column [{column.name}]: data type needs to be provided or column should be defined as a generated "
            "expression"
        )
    return resolve_type_name(context, column.type)


# --- implicit casts --------------------------------------------------------------------------------------------------


def cast_to(context: Context, expression: Expression, target: DataType) -> Expression:
    """Implicitly cast the expression to ``target``. Raise ConversionError or SQLParseError if that is impossible.

    A literal is converted at once. An untyped parameter takes the type, which is recorded in ``context``. An undefined
    ``target`` adds no cast, and neither does one that only lifts a limit: a ``varchar(3)`` serves as a ``text``, and
    keeps its type. Where the result becomes a column of the type ``target``, apply ``with_type`` to it.
    """
    if target.fields or target.element is not None:
        expression = keep_key_digits(context, expression, target)
    source = expression.type
    if source.kind == TypeKind.UNDEFINED and isinstance(expression, Call) and expression.function == "subscript":
        # The value of an undeclared key is read as the type that its context requires.
        return Call("subscript", expression.arguments, target if target.kind != TypeKind.UNDEFINED else ANY_JSON)
    if source == target:
        return expression
    if innermost(target).has_micros and (finer := keep_micros(context, expression)) is not expression:
        return cast_to(context, finer, target)
    if target.kind == TypeKind.UNDEFINED:
        return expression
    if source == ANY_JSON:
        return _read_as(expression, target)
    if innermost(source) == ANY_JSON and target.element is not None:
        return expression if innermost(target) == UNDEFINED else _read_as(expression, target)
    if isinstance(expression, Parameter) and source.kind == TypeKind.UNDEFINED:
        if (exact := operand_type(context, target)) != target:
            return cast_to(context, context.infer_parameter_type(expression, exact), target)  # The cast rounds.
        return context.infer_parameter_type(expression, target)
    if isinstance(expression, Parameter) and source == OBJECT and target.kind in JSON_TEXT_KINDS:
        # A parameter that the client declares as JSON need not be an object.
        return context.override_parameter_type(expression, target)
    if isinstance(expression, Parameter) and source.kind == TypeKind.TEXT and target.kind == TypeKind.FLOAT_VECTOR:
        return read_as_vector(context, expression, target)
    if isinstance(expression, Literal):
        return _cast_literal(context, expression, target)
    if not registry.can_cast(source, target, explicit=is_untyped_string(expression, target)):
        deeper = deepen_array(source, array_depth(target))
        if isinstance(expression, Parameter) and source.element and registry.can_cast(deeper, target, explicit=False):
            # The type that a client declares for an array says nothing about its dimensions.
            return cast_to(context, context.override_parameter_type(expression, deeper), target)
        raise SQLParseError(
            f"Cannot cast expressions from type `{source.name}` to type `{target.name}`", fault=Fault.NO_CAST
        )
    if is_wider(target, source):
        return expression
    return build_cast(context, expression, target, is_implicit=True)


def read_as_vector(context: Context, text: Expression, target: DataType) -> Expression:
    """Convert a string such as ``'[1,2]'``, which is how the clients of pgvector send a vector."""
    context.require("pgvector's spelling of a vector")
    return cast_to(context, Call("_parse_vector", (text,), DataType(TypeKind.FLOAT_VECTOR)), target)


def keep_key_digits(context: Context, expression: Expression, target: DataType) -> Expression:
    """Prepare a constant object, or an array of them, so that the numeric keys of ``target`` get all their digits."""
    if isinstance(expression, Parameter) and has_numeric_keys(target):
        if innermost(expression.type).kind in (TypeKind.OBJECT, TypeKind.UNDEFINED) or expression.type == TEXT:
            context.numeric_keys.setdefault(expression.index, target)
    if not isinstance(expression, Literal) or expression.written is None:
        return expression
    if not innermost(expression.type).fields or not has_numeric_keys(target):
        return expression
    exact = _with_numeric_keys(expression.type, target)
    value = convert(expression.value, expression.type, exact)
    return Literal(restore_from_text(value, expression.written, exact), exact)


def _with_numeric_keys(source: DataType, target: DataType) -> DataType:
    """Return ``source`` with the type numeric for each double at which ``target`` has a numeric."""
    given, wanted = innermost(source), innermost(target)
    if given == DOUBLE and wanted.kind == TypeKind.NUMERIC:
        return with_element(source, NUMERIC)
    fields = (
        Field(key.name, _with_numeric_keys(key.type, wanted.field(key.name) or UNDEFINED)) for key in given.fields
    )
    return with_element(source, object_of(tuple(fields), given.policy)) if given.fields else source


def deepen_array(target: DataType, depth: int) -> DataType:
    """Return the array type with at least ``depth`` dimensions."""
    for _ in range(array_depth(target), depth):
        target = array_of(target)
    return target


def is_untyped_string(expression: Expression, target: DataType) -> bool:
    """Return True for a string constant or parameter that may become an interval or array without a written cast."""
    if isinstance(expression, Parameter) and expression.type == TEXT and target.element is not None:
        return True
    is_text = innermost(expression.type) == TEXT
    return innermost(target) == INTERVAL and is_text and isinstance(expression, Literal | Parameter)


def default_to_any_json(expression: Expression) -> Expression:
    """Give an untyped subscript (an undeclared object key) the type ANY_JSON. Return other expressions unchanged."""
    if (
        expression.type.kind == TypeKind.UNDEFINED
        and isinstance(expression, Call)
        and expression.function == "subscript"
    ):
        return Call("subscript", expression.arguments, ANY_JSON)
    return expression


def read_key_as_array(context: Context, expression: Expression) -> Expression:
    """Read an undeclared key as an array whose elements have no type either. Return other expressions unchanged."""
    if default_to_any_json(expression).type == ANY_JSON:
        return cast_to(context, expression, array_of(ANY_JSON))
    if isinstance(expression, Call) and expression.function == "subscript" and innermost(expression.type) == UNDEFINED:
        # The key is one of the objects in an array.
        return Call("subscript", expression.arguments, with_element(expression.type, ANY_JSON))
    return expression


def _read_as(expression: Expression, target: DataType) -> Expression:
    """Convert an ANY_JSON value, or an array of them, to ``target``, by the rules for reading an undeclared key."""
    if expression.type.element is not None and isinstance(expression, Call) and expression.function == "subscript":
        if expression.arguments[1].type == TEXT:  # The key is one of the objects in an array.
            return Call("subscript", expression.arguments, target)
    name = Literal("value", TEXT)
    carrier = Call("_map", (name, expression), object_of((Field("value", with_element(expression.type, ANY_JSON)),)))
    return Call("subscript", (carrier, name), target)


def resolve_overload(
    resolve: Callable[[list[DataType]], registry.Resolution],
    arguments: Sequence[Expression],
    *,
    takes_json: bool = False,
) -> tuple[registry.Resolution, list[Expression]]:
    """Choose a function's overload with ``resolve``, and return it with the arguments, which are not cast to it.

    Float literals become numerics if another argument is a numeric. An untyped subscript that is passed to a parameter
    of any type becomes ANY_JSON. That can change the result type, for example to an array of JSON values. If no
    overload takes the string constants as text, they are untyped, as in ``coalesce(waited, '0 seconds')``.
    """
    known = floats_to_numerics(arguments)
    types = [without_any_json(argument.type) for argument in known]
    try:
        chosen = resolve(types)
    except FunctionUnknown:
        if (untyped := _resolve_with_untyped_strings(resolve, known, takes_json=takes_json)) is None:
            raise
        return untyped, known
    is_retyped = False
    for index, wanted in enumerate(chosen.argument_types):
        if wanted.kind == TypeKind.UNDEFINED and default_to_any_json(known[index]).type == ANY_JSON:
            known[index], types[index], is_retyped = default_to_any_json(known[index]), ANY_JSON, True
        elif innermost(wanted) == UNDEFINED and innermost(known[index].type) == ANY_JSON != known[index].type:
            types[index] = known[index].type
            is_retyped = True
    return (resolve(types) if is_retyped else chosen), known


def without_any_json(data_type: DataType) -> DataType:
    """Return the type by which an overload is chosen. ANY_JSON fits any parameter, and an array of it any array."""
    return with_element(data_type, UNDEFINED) if innermost(data_type) == ANY_JSON else data_type


def _resolve_with_untyped_strings(
    resolve: Callable[[list[DataType]], registry.Resolution], arguments: Sequence[Expression], *, takes_json: bool
) -> registry.Resolution | None:
    """Return the overload for a call whose string constants take any type, or None.

    Text is cast implicitly to most types, so this is only for calls with intervals, arrays, vectors or JSON. Others
    keep CrateDB's error.
    """
    strings = [
        index
        for index, argument in enumerate(arguments)
        if argument.type == TEXT and isinstance(argument, Literal | Parameter)
    ]
    if not strings:
        return None
    takes_any = takes_json or any(argument.type.kind == TypeKind.ARRAY for argument in arguments)
    literals = [index for index in strings if isinstance(arguments[index], Literal)]
    for untyped in (literals, strings):
        try:
            chosen = resolve([UNDEFINED if index in untyped else given.type for index, given in enumerate(arguments)])
        except FunctionUnknown:
            continue
        if takes_any or any(
            chosen.argument_types[index].kind in (TypeKind.INTERVAL, TypeKind.FLOAT_VECTOR) for index in untyped
        ):
            return chosen
    return None


def floats_to_numerics(expressions: Sequence[Expression]) -> list[Expression]:
    """Convert float literals to numerics if any of the expressions is a numeric.

    The literal then has the decimal value that was written, not the nearest binary fraction.
    """
    if not any(expression.type.kind == TypeKind.NUMERIC for expression in expressions):
        return list(expressions)
    return [to_exact_numeric(e) if e.type == DOUBLE and isinstance(e, Literal) else e for e in expressions]


def to_exact_numeric(literal: Literal) -> Literal:
    """Convert a literal to a numeric with exactly its written digits. Return it unchanged if it is not a number."""
    try:
        written = literal if literal.written is None else Literal(literal.written, TEXT)
        text = None if literal.value is None else convert(written.value, written.type, NUMERIC)
    except CrateError:
        return literal
    return literal if text is None else Literal(text, numeric_of(text))


def _cast_literal(context: Context, literal: Literal, target: DataType) -> Expression:
    """Convert a literal to the target type during analysis, or raise if no implicit cast succeeds."""
    if literal.value is None:
        return Literal(None, target)
    if literal.type == TEXT and target.kind == TypeKind.FLOAT_VECTOR and literal.value.startswith("{"):
        return cast_to(context, _cast_literal(context, literal, array_of(REAL)), target)  # A dump writes it so.
    if literal.type == TEXT and target.kind == TypeKind.FLOAT_VECTOR and literal.value[:1] + literal.value[-1:] == "[]":
        context.require_in_definition("pgvector's spelling of a vector")
        return _cast_literal(context, Literal(f"{{{literal.value[1:-1]}}}", TEXT), target)
    if not registry.can_cast(literal.type, target, explicit=literal.type.kind == TypeKind.TEXT):
        raise _conversion_error(literal, target)
    if target.kind == literal.type.kind == TypeKind.BIT and target.length not in (None, len(literal.value)):
        raise SQLParseError(
            f"bit string length {len(literal.value)} does not match type {target.name}", fault=Fault.WRONG_LENGTH
        )
    given = to_exact_numeric(literal) if literal.written is not None and target.kind == TypeKind.NUMERIC else literal
    exact = prepare_cast_operand(context, given, target)
    if not isinstance(exact, Literal):
        return build_cast(context, exact, target, is_implicit=True)
    try:
        zone = zone_of_cast(context, exact.type, target)
        value = convert_in_zone(exact.value, exact.type, target, zone, is_implicit=True)
    except UnsupportedFeature:
        raise
    except CrateError as error:
        if error.fault is Fault.WRONG_LENGTH:
            raise SQLParseError(error.message, fault=error.fault) from error
        # A string of digits may have gained the reason why it is refused.
        raise _conversion_error(exact if exact.type == literal.type == TEXT else literal, target) from error
    return keep_scales(context, Literal(value, target), literal)


def _fits(part: Any, source: DataType | None, target: DataType) -> bool:
    """Return True if the value can be implicitly converted to ``target`` as a field of an object."""
    known = object_of(() if source is None else (Field("part", source),))
    try:
        convert({"part": part}, known, object_of((Field("part", target),)), is_implicit=True)
    except CrateError:
        return False
    return True


def _conversion_error(literal: Literal, target: DataType) -> ConversionError:
    """Return the ConversionError, with CrateDB's message, for a literal that cannot be cast."""
    value = literal.value
    if isinstance(value, dict) and target.kind == TypeKind.OBJECT:
        for name, part in value.items():
            wanted = target.field(name)
            if wanted is not None and not _fits(part, literal.type.field(name), wanted):
                return ConversionError(
                    f"Cannot cast object element `{name}` with value `{format_for_message(part)}` to type "
                    f"`{wanted.name}`"
                )
    if isinstance(value, list) and literal.type.element is not None and target.element is not None:
        # Naming the offending element is more helpful than naming the whole array.
        for item in value:
            if item is not None and not _fits(item, literal.type.element, target.element):
                return _conversion_error(Literal(item, literal.type.element), target.element)
    if isinstance(value, str) and target.kind == TypeKind.OBJECT and literal.type.kind == TypeKind.TEXT:
        return ConversionError(f"Cannot cast value `{value}` to type `object`")
    shown = literal_text(value, literal.type)
    hint = explain_ambiguity(value) if target.kind in DATETIME_KINDS else ""
    return ConversionError(f"Cannot cast `{shown}` of type `{literal.type.name}` to type `{target.name}`{hint}")


def merge_types(left: DataType, right: DataType) -> DataType:
    """Return the common type for implicit casts of two types.

    That is the type of higher precedence if both can be cast to it, and otherwise the other one. If neither works, the
    type of higher precedence is returned and the cast reports the error.
    """
    target = common_type(left, right)
    if ANY_JSON in (innermost(left), innermost(right)):
        return target
    if registry.can_cast(left, target, explicit=False) and registry.can_cast(right, target, explicit=False):
        return target
    other = right if target == left else left
    return other if registry.can_cast(target, other, explicit=False) else target


def find_common_type(types: Sequence[DataType]) -> DataType:
    """Return the common type to which all of the types are implicitly cast, or UNDEFINED for an empty list.

    Incompatible types raise no error here; the later cast reports it.
    """
    result = UNDEFINED
    #: The last type that left the result unchanged. Lists of thousands of literals have only one or two types.
    settling: DataType | None = None
    for data_type in types:
        if data_type is not settling:
            before, result = result, merge_types(result, data_type)
            settling = data_type if result == before else None
    return result


#: The types for which ``||`` reads an untyped NULL as a value of the same type.
_CONCATENATED_KINDS: Final = frozenset(
    {
        TypeKind.TEXT,
        TypeKind.CHARACTER,
        TypeKind.ARRAY,
        TypeKind.OBJECT,
        TypeKind.JSON,
        TypeKind.JSONB,
        TypeKind.TSVECTOR,
        TypeKind.TSQUERY,
        TypeKind.UNDEFINED,
    }
)


def coerce_concat_operand(operand: Expression, other: Expression) -> Expression:
    """Return an operand of ``||``, giving an untyped NULL the type of an array of ``other`` where that applies.

    It applies if ``other`` is not a string, array, object or JSON. Any other operand is returned unchanged.
    """
    is_null = isinstance(operand, Literal) and operand.type == UNDEFINED
    return Literal(None, array_of(other.type)) if is_null and other.type.kind not in _CONCATENATED_KINDS else operand
