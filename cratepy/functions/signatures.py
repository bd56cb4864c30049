"""Defines the declaration of a SQL function, and chooses its overload for the argument types of a call.

The analyzer (``sql``) and the engine read the same declaration, so they always agree on types.

For ``"E[],E -> E[]"`` and the arguments ``integer[]`` and ``bigint``, ``bind`` sets the type variable ``E`` to bigint.
Its ``Binding`` has the types to cast the arguments to, and the result type ``bigint[]``.

Binding follows CrateDB's ``SignatureBinder``. It tries an exact match, then casts only to types of higher precedence,
then any implicit cast. Among several matches, the one whose parameters have the lowest precedence wins. All arguments
that one :class:`TypeVariable` stands for get their common type. If one argument of a call has microseconds, so have
all timestamp parameters and a timestamp result, and an implementation finds the unit in any of them.

A function has up to three implementations, which must agree:

- ``row``: Python on SQL values, one row at a time. Every scalar has it, and constants, defaults and checks use it.
- ``sql``: a template in the engine's SQL over the rendered arguments (``{0}``, ``{1}``, ``{args}``), for speed.
- ``arrow``: a kernel over Arrow arrays, for speed where the engine's function behaves differently.
"""

from __future__ import annotations

import enum
import functools
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from cratepy.model.plan.expressions import Call
from cratepy.support.records import dataclass
from cratepy.types.cast_rules import can_cast, common_type
from cratepy.types.data_types import (
    DATETIME_KINDS,
    INT2VECTOR,
    JSONB,
    UNDEFINED,
    DataType,
    TypeKind,
    array_of,
    innermost,
    with_micros,
)
from cratepy.types.numeric_bounds import bounded_argument
from cratepy.types.registry import DEFINITIONS, TYPE_NAMES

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
class TypeVariable:
    """Stands for any type in a signature, or for an array of it with ``depth`` dimensions, as ``E[]`` does.

    ``V`` lets each argument keep its own type, and ``C`` accepts only an enum, a composite type or a range.
    """

    letter: str
    depth: int = 0


#: The type of a parameter or of the result in a signature.
DeclaredType = DataType | TypeVariable


def substitute(declared: DeclaredType, value: DataType) -> DataType:
    """Return a declared type with its type variable, if it has one, replaced by ``value``."""
    if isinstance(declared, DataType):
        return declared
    for _ in range(declared.depth):
        value = array_of(value)
    return value


@dataclass(frozen=True, slots=True)
class Signature:
    """The parameter and result types of one overload.

    The last ``variadic`` parameters repeat one or more times. ``is_strict`` forbids implicit casts.
    ``protocol_level`` is the level that all nodes need for an overload that was added to an older function or operator.
    """

    parameters: tuple[DeclaredType, ...]
    result: DeclaredType
    variadic: int = 0
    is_strict: bool = False
    protocol_level: int = 0

    def __str__(self) -> str:
        return "(" + ", ".join(_format_parameter(parameter) for parameter in self.parameters) + ")"


@dataclass(frozen=True, slots=True, kw_only=True)
class Declaration:
    """A SQL function with its signatures and implementations.

    ``row`` takes SQL values and is not called for a row with a NULL argument unless ``takes_null`` is set.
    Alternatively, ``row_of`` builds the row function from the types of a call. With ``takes_context``, the statement's
    context is the first argument.
    """

    name: str
    signatures: tuple[Signature, ...]
    aliases: tuple[str, ...] = ()
    row: Callable[..., Any] | None = None
    row_of: RowMaker | None = None
    sql: str | TemplateChooser | None = None
    arrow: ArrowMaker | None = None
    #: The kernel also takes an array of one row for a constant, so a large one is not copied for every row.
    takes_constants_once: bool = False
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
    #: The kernel reads each distinct value once and copies none, so large values that repeat need not be sliced.
    shares_values: bool = False
    #: A package that the implementation imports on first use. The event loop never waits for that import.
    library: str | None = None

    @property
    def needs_import(self) -> bool:
        """True if the next call would have to import the function's library first."""
        return self.library is not None and self.library not in sys.modules

    @property
    def is_immutable(self) -> bool:
        return self.volatility is Volatility.IMMUTABLE


@dataclass(frozen=True, slots=True)
class Binding:
    """A signature with its type variables bound; one type per argument."""

    parameters: tuple[DataType, ...]
    result: DataType
    #: The positions of the arguments that share the type variable ``E``, if there are several.
    shared: tuple[int, ...] = ()
    protocol_level: int = 0


def signatures(*texts: str, is_strict: bool = False, protocol_level: int = 0) -> tuple[Signature, ...]:
    """Parse signature strings such as ``"text,integer -> text"``, ``"E... -> E"`` and ``"E[],E -> E[]"``.

    A single capital letter is a type variable, and ``...`` marks a variadic parameter. With ``is_strict``, a parameter
    of a concrete type accepts only that kind of type or NULL, without implicit casts.
    """
    return tuple(_parse_signature(text, is_strict, protocol_level) for text in texts)


@functools.cache
def _parse_signature(text: str, is_strict: bool, protocol_level: int) -> Signature:
    """Parse a signature written as ``type, type... -> result``, where ``...`` marks a variadic parameter."""
    left, _, right = text.partition("->")
    parts = [part.strip() for part in left.split(",") if part.strip()]
    variadic = sum(part.endswith("...") for part in parts)
    parameters = tuple(_parse_type(part.removesuffix("...")) for part in parts)
    return Signature(parameters, _parse_type(right.strip()), variadic, is_strict, protocol_level)


def _parse_type(text: str) -> DeclaredType:
    """Parse a type name or a one-letter type variable, followed by one ``[]`` for each array dimension."""
    name = text.rstrip("[]")
    if len(name) == 1 and name.isupper():
        return TypeVariable(name, text.count("["))
    data_type = TYPE_NAMES[name.removesuffix("(6)")] if name != "record" else DataType(TypeKind.RECORD)
    if name.endswith("(6)"):
        data_type = with_micros(data_type)
    for _ in range(text.count("[")):
        data_type = array_of(data_type)
    return data_type


def _format_parameter(parameter: DeclaredType) -> str:
    if isinstance(parameter, TypeVariable):
        return "array(" * parameter.depth + parameter.letter + ")" * parameter.depth
    if parameter.element is not None:
        return f"array({_format_parameter(parameter.element)})"
    return parameter.name if parameter.named else str(parameter.kind)


#: The type variable that binds to each argument's own type.
_EACH: Final = TypeVariable("V")
CONSTRUCTED: Final = TypeVariable("C")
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
    """Return the type's precedence. That of an array includes the precedence of its element type."""
    if data_type.kind == TypeKind.ARRAY:
        assert data_type.element is not None
        return DEFINITIONS[TypeKind.ARRAY].precedence + _precedence(data_type.element)
    return DEFINITIONS[data_type.kind].precedence


def _needs_surprising_cast(parameters: Sequence[DeclaredType], arguments: Sequence[DataType], coercion: str) -> bool:
    """Return True if the overload needs an implicit cast that would surprise the user.

    These are: a non-temporal value to a timestamp next to an interval, other types to ``character``, and a value that
    may have a time of day to a date.
    """
    kinds = [parameter.kind for parameter in parameters if isinstance(parameter, DataType)]
    if len(parameters) == 1 and TypeKind.DATE in kinds:
        return arguments[0].kind not in (TypeKind.DATE, TypeKind.UNDEFINED)
    if len(parameters) == 1 and isinstance(parameters[0], DataType) and parameters[0].element == JSONB:
        return arguments[0].element != JSONB  # Objects have no order, although they can be cast.
    if len(parameters) == 2 and TypeKind.INTERVAL in kinds:
        return any(
            isinstance(p, DataType)
            and p.kind in DATETIME_KINDS
            and a.kind not in DATETIME_KINDS
            and a.kind != TypeKind.UNDEFINED
            for p, a in zip(parameters, arguments, strict=True)
        )
    if coercion == "any" and TypeKind.CHARACTER in kinds:
        return not any(argument.kind in (TypeKind.CHARACTER, TypeKind.UNDEFINED) for argument in arguments)
    return False


def _expand_variadic(signature: Signature, count: int) -> tuple[DeclaredType, ...] | None:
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
    """Bind one signature to the argument types. Return None if it does not match.

    ``coercion`` says which implicit casts are allowed: none (``exact``), those to a type of higher precedence
    (``precedence``), or all (``any``).
    """
    parameters = _expand_variadic(signature, len(arguments))
    if parameters is None or _needs_surprising_cast(parameters, arguments, coercion):
        return None
    if signature.is_strict and any(
        isinstance(p, DataType) and p.kind != a.kind and a.kind != TypeKind.UNDEFINED
        for p, a in zip(parameters, arguments, strict=True)
    ):
        return None
    variables: dict[str, DataType] = {}
    for parameter, argument in zip(parameters, arguments, strict=True):
        if isinstance(parameter, TypeVariable) and not _unify(parameter, argument, variables, coercion):
            return None
    if CONSTRUCTED.letter in variables and variables[CONSTRUCTED.letter].named is None:
        return None
    bound = tuple(
        argument if parameter == _EACH else _substitute(parameter, variables)
        for parameter, argument in zip(parameters, arguments, strict=True)
    )
    for parameter, declared, argument in zip(bound, parameters, arguments, strict=True):
        if not _accepts(parameter, argument, coercion, is_variable=isinstance(declared, TypeVariable)):
            return None
    shared = tuple(
        [
            at
            for at, parameter_type in enumerate(parameters)
            if isinstance(parameter_type, TypeVariable) and parameter_type.letter == "E"
        ]
    )
    result = _substitute(signature.result, variables)
    kept = _keep_lengths(bound, parameters, arguments)
    if signature.is_strict:
        kept = tuple(map(_keep_keys, kept, arguments))
    binding = Binding(kept, result, shared if len(shared) > 1 else (), signature.protocol_level)
    if not any(innermost(data_type).has_micros for data_type in (*arguments, *bound)):
        return binding
    pairs = zip(parameters, binding.parameters, strict=True)
    return Binding(
        tuple(with_micros(data_type) if isinstance(declared, DataType) else data_type for declared, data_type in pairs),
        with_micros(binding.result) if isinstance(signature.result, DataType) else binding.result,
        binding.shared,
        signature.protocol_level,
    )


def _keep_lengths(
    bound: tuple[DataType, ...], declared: tuple[DeclaredType, ...], arguments: Sequence[DataType]
) -> tuple[DataType, ...]:
    """Return the parameter types, using the argument's own type where only its length or precision differs.

    For example, a ``numeric(5,2)`` argument needs no cast to ``numeric``.
    """
    return tuple(
        (argument if argument == INT2VECTOR and parameter.element == argument.element else parameter)
        if isinstance(d, TypeVariable)
        else argument
        if _is_same_kind(parameter, argument)
        else bounded_argument(parameter, argument)
        for parameter, d, argument in zip(bound, declared, arguments, strict=True)
    )


def _keep_keys(parameter: DataType, argument: DataType) -> DataType:
    """Return the argument's type if both are arrays of objects, because a cast would decode each of those."""
    elements = parameter.element, argument.element
    return argument if all(element and element.kind == TypeKind.OBJECT for element in elements) else parameter


def _is_same_kind(parameter: DataType, argument: DataType) -> bool:
    """Return True if the types differ at most in length or precision.

    Among arrays this applies only to those of numerics and timestamps.
    """
    if parameter.element is not None and argument.element is not None:
        has_precision = innermost(argument).kind == TypeKind.NUMERIC or innermost(argument).has_micros
        return has_precision and _is_same_kind(parameter.element, argument.element)
    return parameter.kind == argument.kind and parameter.kind != TypeKind.ARRAY and parameter.named == argument.named


def _unify(parameter: TypeVariable, argument: DataType, variables: dict[str, DataType], coercion: str) -> bool:
    """Update ``variables`` with what the argument implies for the parameter's type variable.

    Return False on a conflict.
    """
    for _ in range(parameter.depth):
        if argument.element is None:
            return argument.kind == TypeKind.UNDEFINED and coercion != "exact"
        argument = argument.element
    if parameter.letter == _EACH.letter:
        return True
    known = variables.get(parameter.letter)
    if known is None:
        variables[parameter.letter] = argument
        return True
    common = _find_common_type(known, argument, coercion)
    if common is None:
        return False
    variables[parameter.letter] = common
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


def _substitute(declared: DeclaredType, variables: dict[str, DataType]) -> DataType:
    """Replace the type variable of a declared type by its binding."""
    return (
        declared if isinstance(declared, DataType) else substitute(declared, variables.get(declared.letter, UNDEFINED))
    )


def _accepts(parameter: DataType, argument: DataType, coercion: str, *, is_variable: bool) -> bool:
    """Return True if an argument of this type can be passed for the bound parameter.

    ``coercion`` says which implicit casts are allowed: none (``exact``), those to a type of higher precedence
    (``precedence``), or all (``any``). ``is_variable`` means that the parameter was declared as a type variable, to
    which precedence does not apply.
    """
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
    #: Chooses a kernel that gives a ``PartialResult`` of lists of rows, by the types of the arguments and of a row.
    arrow: ArrowMaker | None = None
