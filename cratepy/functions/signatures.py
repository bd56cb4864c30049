"""Defines the declaration of a SQL function, and chooses its overload for the argument types of a call.

The analyzer (``sql``) and the engine read the same declaration, so they always agree on types.

Binding follows CrateDB's ``SignatureBinder``. It tries an exact match, then casts only to types of higher precedence,
then any implicit cast. Among several matches, the one whose parameters have the lowest precedence wins. A type variable
is a :class:`DataType` whose kind starts with ``$``, and all arguments that it stands for get their common type. ``V``
instead lets each argument keep its own type, and ``C`` accepts only an enum, a composite type or a range.

A function has up to three implementations, which must agree:

- ``row``: Python on SQL values, one row at a time. Every scalar has it, and constants, defaults and checks use it.
- ``sql``: a template in the engine's SQL over the rendered arguments (``{0}``, ``{1}``, ``{args}``), for speed.
- ``arrow``: a kernel over Arrow arrays, for speed where the engine's function behaves differently.
"""

from __future__ import annotations

import enum
import functools
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final, cast

from cratepy.model.plan.expressions import Call
from cratepy.records import dataclass
from cratepy.types.cast_rules import can_cast, common_type
from cratepy.types.data_types import INT2VECTOR, TYPE_FACTS, DataType, TypeKind, array_of, innermost
from cratepy.types.numeric_bounds import bounded_argument
from cratepy.types.registry import TYPE_NAMES

#: Chooses a SQL template by the argument and result types, or returns None if there is none for them.
TemplateChooser = Callable[[tuple[DataType, ...], DataType], str | None]
#: Chooses a row function by the types of the arguments and of the result.
RowMaker = Callable[[tuple[DataType, ...], DataType], Callable[..., Any]]
#: Chooses an Arrow kernel in the same way, or returns None. :mod:`cratepy.functions.kernel_utils` describes what a
#: kernel may return.
ArrowMaker = Callable[[tuple[DataType, ...], DataType], Callable[..., Any] | None]


class Volatility(enum.Enum):
    """When a function may return another value for the same arguments. The levels are those of PostgreSQL."""

    #: Never. A call with constant arguments may be folded into a cached plan.
    IMMUTABLE = enum.auto()
    #: In another statement, as ``now()`` does. Calls may be moved and merged, but not folded.
    STABLE = enum.auto()
    #: On every call, as ``random()`` does. Calls are never moved, duplicated or merged.
    VOLATILE = enum.auto()


@dataclass(frozen=True, slots=True)
class Signature:
    """The parameter and result types of one overload.

    The last ``variadic`` parameters repeat one or more times. ``is_strict`` forbids implicit casts.
    """

    parameters: tuple[DataType, ...]
    result: DataType
    variadic: int = 0
    is_strict: bool = False

    def __str__(self) -> str:
        return "(" + ", ".join(_format_parameter(parameter) for parameter in self.parameters) + ")"


@dataclass(frozen=True, slots=True, kw_only=True)
class Declaration:
    """A SQL function with its signatures and implementations.

    ``row`` takes SQL values and is not called for a row with a NULL argument unless ``takes_null`` is set.
    Alternatively, ``row_of`` builds the row function from the types of a call. With ``takes_context``, the statement's
    context is the first argument. ``doc`` is a one-line description.
    """

    name: str
    signatures: tuple[Signature, ...]
    aliases: tuple[str, ...] = ()
    row: Callable[..., Any] | None = None
    row_of: RowMaker | None = None
    sql: str | TemplateChooser | None = None
    arrow: ArrowMaker | None = None
    takes_null: bool = False
    takes_context: bool = False
    #: The function needs the catalog in its statement context.
    reads_catalog: bool = False
    volatility: Volatility = Volatility.IMMUTABLE
    #: A call changes something, so the planner treats it like a volatile one even if its value is stable.
    has_side_effect: bool = False
    #: Whether some argument values make the function raise an error, or a function that decides this for one call from
    #: its types and literals. A call that cannot raise may be evaluated for rows that do not need it.
    can_raise: bool | Callable[[Call], bool] = True
    #: The index of an argument in which the function is non-decreasing while the others are constant. Partition
    #: pruning uses this.
    monotonic_argument: int | None = None
    #: One call may take over a millisecond, so it is not constant-folded. Unlike compilation, execution can be
    #: cancelled.
    is_costly: bool = False
    doc: str = ""

    @property
    def is_immutable(self) -> bool:
        return self.volatility is Volatility.IMMUTABLE


@dataclass(frozen=True, slots=True)
class Binding:
    """A signature with its type variables bound; one type per argument."""

    parameters: tuple[DataType, ...]
    result: DataType


def signatures(*texts: str, is_strict: bool = False) -> tuple[Signature, ...]:
    """Parse signature strings such as ``"text,integer -> text"``, ``"E... -> E"`` and ``"E[],E -> E[]"``."""
    return tuple(_parse_signature(text, is_strict) for text in texts)


@functools.cache
def _parse_signature(text: str, is_strict: bool) -> Signature:
    left, _, right = text.partition("->")
    parts = [part.strip() for part in left.split(",") if part.strip()]
    variadic = sum(part.endswith("...") for part in parts)
    parameters = tuple(_parse_type(part.removesuffix("...")) for part in parts)
    return Signature(parameters, _parse_type(right.strip()), variadic, is_strict)


def _type_variable(letter: str) -> DataType:
    """Return the placeholder that stands for any type in a signature. It never reaches a plan."""
    return DataType(cast(TypeKind, f"${letter}"))


def _parse_type(text: str) -> DataType:
    if text.endswith("[]"):
        return array_of(_parse_type(text[:-2]))
    if len(text) == 1 and text.isupper():
        return _type_variable(text)
    return TYPE_NAMES[text] if text != "record" else DataType(TypeKind.RECORD)


def _format_parameter(parameter: DataType) -> str:
    if parameter.kind == TypeKind.ARRAY:
        assert parameter.element is not None
        return f"array({_format_parameter(parameter.element)})"
    return parameter.name if parameter.named else parameter.kind.removeprefix("$")


#: The type variable that binds to each argument's own type.
_EACH: Final = _type_variable("V")
CONSTRUCTED: Final = _type_variable("C")
#: The coercion levels, strictest first. ``exact``: no casts; ``precedence``: casts to higher types; ``any``: all
#: implicit casts.
COERCIONS: Final = ("exact", "precedence", "any")


def bind(candidates: Sequence[Signature], arguments: Sequence[DataType]) -> Binding | None:
    """Return the best overload for the argument types, or None if none accepts them.

    If one of two arguments is a NULL literal, overloads with two equal parameter types are tried first.
    """
    preferred: Sequence[Signature] = ()
    if len(arguments) == 2 and any(argument.kind == TypeKind.UNDEFINED for argument in arguments):
        preferred = [s for s in candidates if len(s.parameters) == 2 and s.parameters[0] == s.parameters[1]]
    for choice in (preferred, candidates):
        for coercion in COERCIONS:
            bound = [binding for s in choice if (binding := _bind_one(s, arguments, coercion)) is not None]
            if bound:
                return min(bound, key=lambda binding: _specificity(binding, arguments))
    return None


def _specificity(binding: Binding, arguments: Sequence[DataType]) -> tuple[int, int]:
    """Return a sort key that prefers bindings with fewer casts, and then with parameters of lower precedence."""
    casts = sum(p.kind != a.kind for p, a in zip(binding.parameters, arguments, strict=True))
    return casts, sum(_precedence(parameter) for parameter in binding.parameters)


def _precedence(data_type: DataType) -> int:
    if data_type.kind == TypeKind.ARRAY:
        assert data_type.element is not None
        return TYPE_FACTS[TypeKind.ARRAY].precedence + _precedence(data_type.element)
    return TYPE_FACTS[data_type.kind].precedence


_TIMES: Final = frozenset({TypeKind.TIMESTAMPTZ, TypeKind.TIMESTAMP, TypeKind.DATE})


def _needs_surprising_cast(parameters: Sequence[DataType], arguments: Sequence[DataType], coercion: str) -> bool:
    """Return True if the overload needs an implicit cast that would surprise the user.

    These are: a non-temporal value to a timestamp next to an interval, other types to ``character``, and a value that
    may have a time of day to a date.
    """
    if len(parameters) == 1 and parameters[0].kind == TypeKind.DATE:
        return arguments[0].kind not in (TypeKind.DATE, TypeKind.UNDEFINED)
    if len(parameters) == 2 and any(parameter.kind == TypeKind.INTERVAL for parameter in parameters):
        pairs = zip(parameters, arguments, strict=True)
        return any(p.kind in _TIMES and a.kind not in _TIMES and a.kind != TypeKind.UNDEFINED for p, a in pairs)
    if coercion == "any" and any(parameter.kind == TypeKind.CHARACTER for parameter in parameters):
        return not any(argument.kind in (TypeKind.CHARACTER, TypeKind.UNDEFINED) for argument in arguments)
    return False


def _expand_variadic(signature: Signature, count: int) -> tuple[DataType, ...] | None:
    """Return a signature's parameter types for ``count`` arguments, or None if it does not accept that many."""
    parameters = signature.parameters
    if not signature.variadic:
        return parameters if len(parameters) == count else None
    group = parameters[len(parameters) - signature.variadic :]
    fixed = parameters[: len(parameters) - signature.variadic]
    repeats, rest = divmod(count - len(fixed), len(group))
    if repeats < 1 or rest:
        return None
    return fixed + group * repeats


def _bind_one(signature: Signature, arguments: Sequence[DataType], coercion: str) -> Binding | None:
    """Bind one signature to the argument types at a coercion level. Return None if it does not match."""
    parameters = _expand_variadic(signature, len(arguments))
    if parameters is None or _needs_surprising_cast(parameters, arguments, coercion):
        return None
    if signature.is_strict and any(
        p.kind != a.kind and a.kind != TypeKind.UNDEFINED for p, a in zip(parameters, arguments, strict=True)
    ):
        return None
    variables: dict[str, DataType] = {}
    for parameter, argument in zip(parameters, arguments, strict=True):
        if not _unify(parameter, argument, variables, coercion):
            return None
    if CONSTRUCTED.kind in variables and variables[CONSTRUCTED.kind].named is None:
        return None
    bound = tuple(
        argument if parameter == _EACH else _substitute(parameter, variables)
        for parameter, argument in zip(parameters, arguments, strict=True)
    )
    for parameter, declared, argument in zip(bound, parameters, arguments, strict=True):
        if not _accepts(parameter, argument, coercion, is_variable=_has_variable(declared)):
            return None
    return Binding(_keep_lengths(bound, parameters, arguments), _substitute(signature.result, variables))


def _keep_lengths(
    bound: tuple[DataType, ...], declared: tuple[DataType, ...], arguments: Sequence[DataType]
) -> tuple[DataType, ...]:
    """Return the parameter types, using the argument's own type where only its length or precision differs.

    For example, a ``numeric(5,2)`` argument needs no cast to ``numeric``.
    """
    return tuple(
        (argument if argument == INT2VECTOR and parameter.element == argument.element else parameter)
        if _has_variable(d)
        else argument
        if _is_same_kind(parameter, argument)
        else bounded_argument(parameter, argument)
        for parameter, d, argument in zip(bound, declared, arguments, strict=True)
    )


def _is_same_kind(parameter: DataType, argument: DataType) -> bool:
    """Return True if the types differ at most in length or precision.

    Among arrays this applies only to numeric ones.
    """
    if parameter.element is not None and argument.element is not None:
        return _is_same_kind(parameter.element, argument.element) and innermost(argument).kind == TypeKind.NUMERIC
    return parameter.kind == argument.kind and parameter.kind != TypeKind.ARRAY and parameter.named == argument.named


def _has_variable(data_type: DataType) -> bool:
    if data_type.kind == TypeKind.ARRAY:
        assert data_type.element is not None
        return _has_variable(data_type.element)
    return data_type.kind.startswith("$")


def _unify(parameter: DataType, argument: DataType, variables: dict[str, DataType], coercion: str) -> bool:
    """Update ``variables`` with what the argument implies for the parameter's type variable.

    Return False on a conflict.
    """
    if parameter.kind == TypeKind.ARRAY and _has_variable(parameter):
        assert parameter.element is not None
        if argument.kind == TypeKind.UNDEFINED:
            return coercion != "exact"
        if argument.kind != TypeKind.ARRAY:
            return False
        assert argument.element is not None
        return _unify(parameter.element, argument.element, variables, coercion)
    if not parameter.kind.startswith("$") or parameter == _EACH:
        return True
    known = variables.get(parameter.kind)
    if known is None:
        variables[parameter.kind] = argument
        return True
    common = _find_common_type(known, argument, coercion)
    if common is None:
        return False
    variables[parameter.kind] = common
    return True


def _find_common_type(left: DataType, right: DataType, coercion: str) -> DataType | None:
    """Return a type that both types can be implicitly cast to at this coercion level, or None."""
    if left == right:
        return left
    if coercion == "exact":
        return None
    common = common_type(left, right)
    other = right if common == left else left
    if can_cast(left, common, explicit=False) and can_cast(right, common, explicit=False):
        return common
    if coercion == "any" and can_cast(common, other, explicit=False):
        return other
    return None


def _substitute(data_type: DataType, variables: dict[str, DataType]) -> DataType:
    """Replace the type variables in a type by their bindings."""
    if data_type.kind == TypeKind.ARRAY:
        assert data_type.element is not None
        return array_of(_substitute(data_type.element, variables)) if _has_variable(data_type) else data_type
    if data_type.kind.startswith("$"):
        return variables.get(data_type.kind, TYPE_NAMES["undefined"])
    return data_type


def _accepts(parameter: DataType, argument: DataType, coercion: str, *, is_variable: bool) -> bool:
    """Return True if an argument of this type can be passed for the bound parameter at this coercion level."""
    if parameter == argument or (is_variable and argument.kind == TypeKind.UNDEFINED and coercion != "exact"):
        return True
    if coercion == "exact":
        return _is_same_kind(parameter, argument) and not is_variable
    if not can_cast(argument, parameter, explicit=False):
        return False
    if coercion == "precedence" and not is_variable and parameter.kind != argument.kind:
        return _precedence(argument) < _precedence(parameter)
    return True


Columns = tuple[tuple[str, DataType], ...]
Row = tuple[Any, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class TableFunctionDeclaration:
    """A table function with its signatures and implementation.

    ``columns`` derives the output columns from the bound argument types and the signature's result. ``rows`` yields the
    rows for argument values and types. With ``takes_arrays`` it accepts any number of arrays of any type, as unnest
    does.
    """

    name: str
    signatures: tuple[Signature, ...]
    columns: Callable[[tuple[DataType, ...], DataType], Columns]
    rows: Callable[[Sequence[Any], tuple[DataType, ...]], Iterator[Row]]
    aliases: tuple[str, ...] = ()
    takes_arrays: bool = False
    doc: str = ""
