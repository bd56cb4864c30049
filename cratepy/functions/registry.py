"""Resolves a function name and argument types to an overload. This is the entry point of the package.

``sql`` uses it for typing, and the engine for execution. The error messages are CrateDB's: ``Unknown function: f(x)``
and ``Invalid arguments in: f(x) with (integer). Valid types: (text)``. Each module lists its declarations in a tuple
that is imported here; nothing registers itself.
"""

from __future__ import annotations

import functools
import importlib
from collections.abc import Iterable, Sequence
from importlib import resources
from typing import Final

import msgspec

from cratepy.errors import FunctionUnknown
from cratepy.functions import table_functions
from cratepy.functions.aggregate import aggregates, windows
from cratepy.functions.analysis import (
    field_comparisons,
    field_texts,
    search_terms,
    similar_values,
    snippets,
    term_tests,
    text_tokens,
)
from cratepy.functions.catalog import function_descriptions, pg_functions, privileges, system_info
from cratepy.functions.promql import durations
from cratepy.functions.scalar import (
    bitwise,
    comparison_keys,
    conditional,
    element_casts,
    enums_and_composites,
    ip_addresses,
    objects,
    operators,
    output,
    ranges,
    vectors,
)
from cratepy.functions.scalar.arrays import building, comparisons, dimensions, reductions, searching
from cratepy.functions.scalar.binary import bit_strings, bytea, encodings, hashes
from cratepy.functions.scalar.geo import functions
from cratepy.functions.scalar.json import json_functions, json_records, json_texts, path_functions
from cratepy.functions.scalar.numbers import (
    arithmetic,
    division,
    extended_numerics,
    narrowing,
    number_parsing,
    number_templates,
    random_numbers,
    roots_and_logarithms,
    rounding,
    scales,
    signs,
    trigonometry,
    whole_numbers,
    width_bucket,
)
from cratepy.functions.scalar.text import (
    code_points,
    formatting,
    hashing,
    like,
    patterns,
    quoting,
    regex_translation,
    regexp_functions,
    similar_to,
    splitting,
    strings,
    substrings,
    urls,
)
from cratepy.functions.scalar.time import (
    constructors,
    date_format,
    datetimes,
    digit_strings,
    interval_functions,
    template_parsing,
    templates,
    times_of_day,
    times_with_zones,
    zones,
)
from cratepy.functions.signatures import CONSTRUCTED, Binding, Declaration, Signature, TableFunctionDeclaration, bind
from cratepy.functions.text_search import declarations as text_search
from cratepy.functions.text_search import trigrams
from cratepy.functions.time_series import buckets, gaps, placement, sketches, summary_accessors
from cratepy.functions.user_functions import USER_FUNCTION, user_declaration
from cratepy.resources.work_budget import leave_event_loop
from cratepy.types.cast_rules import can_cast
from cratepy.types.data_types import DOUBLE, DataType, TypeKind, array_of
from cratepy.types.numeric_bounds import bounded_result

#: The combinations of a function and argument types whose chosen overload is kept.
OVERLOADS_CACHED_MAX: Final = 4_096

__all__ = [
    "Resolution",
    "can_cast",
    "declaration_of",
    "is_aggregate",
    "is_scalar",
    "is_table_function",
    "is_window",
    "resolve",
    "resolve_aggregate",
    "resolve_table_function",
    "resolve_window",
]

SCALARS: Final[tuple[Declaration, ...]] = (
    # Operators, and the subjects that need only one module
    *bitwise.DECLARATIONS,
    *comparison_keys.DECLARATIONS,
    *conditional.DECLARATIONS,
    *enums_and_composites.DECLARATIONS,
    *ip_addresses.DECLARATIONS,
    *objects.DECLARATIONS,
    *operators.DECLARATIONS,
    *output.DECLARATIONS,
    *ranges.DECLARATIONS,
    *vectors.DECLARATIONS,
    # Numbers
    *arithmetic.DECLARATIONS,
    *division.DECLARATIONS,
    *extended_numerics.DECLARATIONS,
    *narrowing.DECLARATIONS,
    *element_casts.DECLARATIONS,
    *number_parsing.DECLARATIONS,
    *number_templates.DECLARATIONS,
    *random_numbers.DECLARATIONS,
    *roots_and_logarithms.DECLARATIONS,
    *rounding.DECLARATIONS,
    *scales.DECLARATIONS,
    *signs.DECLARATIONS,
    *trigonometry.DECLARATIONS,
    *whole_numbers.DECLARATIONS,
    *width_bucket.DECLARATIONS,
    # Strings
    *code_points.DECLARATIONS,
    *formatting.DECLARATIONS,
    *hashing.DECLARATIONS,
    *like.DECLARATIONS,
    *patterns.DECLARATIONS,
    *quoting.DECLARATIONS,
    *regex_translation.DECLARATIONS,
    *regexp_functions.DECLARATIONS,
    *similar_to.DECLARATIONS,
    *splitting.DECLARATIONS,
    *strings.DECLARATIONS,
    *substrings.DECLARATIONS,
    *urls.DECLARATIONS,
    # Dates and times
    *constructors.DECLARATIONS,
    *date_format.DECLARATIONS,
    *datetimes.DECLARATIONS,
    *digit_strings.DECLARATIONS,
    *interval_functions.DECLARATIONS,
    *template_parsing.DECLARATIONS,
    *templates.DECLARATIONS,
    *times_of_day.DECLARATIONS,
    *times_with_zones.DECLARATIONS,
    *zones.DECLARATIONS,
    # Arrays
    *building.DECLARATIONS,
    *comparisons.DECLARATIONS,
    *dimensions.DECLARATIONS,
    *reductions.DECLARATIONS,
    *searching.DECLARATIONS,
    # JSON
    *json_functions.DECLARATIONS,
    *json_records.DECLARATIONS,
    *json_texts.DECLARATIONS,
    *path_functions.DECLARATIONS,
    # Bytes and bits
    *bit_strings.DECLARATIONS,
    *bytea.DECLARATIONS,
    *encodings.DECLARATIONS,
    *hashes.DECLARATIONS,
    # Shapes
    *functions.DECLARATIONS,
    # Time series
    *buckets.DECLARATIONS,
    *gaps.DECLARATIONS,
    *placement.DECLARATIONS,
    *durations.DECLARATIONS,
    *summary_accessors.DECLARATIONS,
    *sketches.DECLARATIONS,
    # Full-text search
    *field_comparisons.DECLARATIONS,
    *field_texts.DECLARATIONS,
    *search_terms.DECLARATIONS,
    *similar_values.DECLARATIONS,
    *snippets.DECLARATIONS,
    *term_tests.DECLARATIONS,
    *text_search.DECLARATIONS,
    *trigrams.DECLARATIONS,
    # The catalog
    *system_info.DECLARATIONS,
    *pg_functions.DECLARATIONS,
    *privileges.DECLARATIONS,
    *function_descriptions.DECLARATIONS,
)


class Resolution(msgspec.Struct, frozen=True):
    """The overload chosen for a call. Arguments whose type differs from ``argument_types`` need an implicit cast."""

    function: str
    argument_types: tuple[DataType, ...]
    result_type: DataType
    returns_set: bool = False
    #: See ``Binding.shared``.
    shared: tuple[int, ...] = ()
    #: The protocol level that all nodes need for this overload, if it is newer than the function.
    protocol_level: int = 0


def _index_by_name(declarations: Iterable[Declaration]) -> dict[str, Declaration]:
    """Map each name and alias to its declaration."""
    found: dict[str, Declaration] = {}
    for declaration in declarations:
        for name in (declaration.name, *declaration.aliases):
            assert name not in found, name
            found[name] = declaration
    return found


_INTERNAL_PREFIXES: Final = ("op_", "_")
_SCALARS: Final = _index_by_name(SCALARS)
_AGGREGATES: Final = _index_by_name(aggregates.DECLARATIONS)
#: The aggregates that take a timestamp as a number of milliseconds. One with microseconds is cast to that number.
_MEASURE_MILLISECONDS: Final = frozenset({"avg", "stddev_samp", "stddev_pop", "variance", "var_samp", "geometric_mean"})
_WINDOWS: Final = _index_by_name(windows.DECLARATIONS)
_TABLES: Final = {
    name: t
    for module in (table_functions, json_functions, json_records, path_functions, regexp_functions, text_tokens)
    for t in module.TABLE_FUNCTIONS
    for name in (t.name, *t.aliases)
}


def declaration_of(name: str) -> Declaration:
    """Return the declaration of a scalar function, built-in or user-defined, by its canonical name in a plan."""
    return user_declaration(name) if name.startswith(USER_FUNCTION) else _SCALARS[name]


def aggregate_of(name: str) -> Declaration:
    """Return the declaration of the named aggregate function."""
    return _AGGREGATES[name]


def window_of(name: str) -> Declaration | None:
    """Return the declaration of a pure window function, or None for any other name, such as an aggregate's."""
    return _WINDOWS.get(name)


def table_function_of(name: str) -> TableFunctionDeclaration:
    """Return the declaration of the named table function."""
    return _TABLES[name]


#: The scalar functions that need the catalog in their statement context.
CATALOG_READERS: Final = frozenset(declaration.name for declaration in SCALARS if declaration.reads_catalog)


_OVERLOADING: Final = {
    TypeKind.BYTEA: "_bytea_",
    TypeKind.BIT: "_bit_",
    TypeKind.JSONB: "_jsonb_",
    TypeKind.TIME: "_time_",
    TypeKind.TIMETZ: "_timetz_",
    TypeKind.ARRAY: "_array_",
    TypeKind.RANGE: "_range_",
    TypeKind.ENUM: "_enum_",
    TypeKind.TSVECTOR: "_tsvector_",
    TypeKind.TSQUERY: "_tsquery_",
}


def overload(name: str, argument_types: Sequence[DataType]) -> str:
    """Return the name of a type-specific version of a function, such as ``_bytea_length``, or ``name``
    if none applies.
    """
    for data_type in argument_types:
        prefix = _OVERLOADING.get(data_type.kind)
        if prefix is not None and (specific_name := prefix + _strip_system_schema(name)) in _SCALARS:
            return specific_name
    return name


def is_built_in(name: str) -> bool:
    return is_scalar(name) or is_aggregate(name) or is_window(name) or is_table_function(name)


@functools.cache
def _read_names(file_name: str) -> frozenset[str]:
    """Return the names of the built-in functions that an earlier version introduced. These lists never change."""
    return frozenset(resources.files("cratepy.functions").joinpath(file_name).read_text("ascii").split())


def is_added(name: str) -> bool:
    """Return True for a built-in function that release 0.1.0 does not have."""
    plain = _strip_system_schema(name)
    is_listed = plain in _read_names("first_release.txt")
    return not is_listed and not plain.startswith(_INTERNAL_PREFIXES) and is_built_in(name)


def protocol_level_of(name: str) -> int:
    """Return the first protocol level whose nodes have a built-in function that release 0.1.0 lacks."""
    plain = _strip_system_schema(name)
    return next((level for level in (6, 7, 8, 13, 27, 28, 31) if plain in _read_names(f"level_{level}.txt")), 14)


def hides_user_function(name: str) -> bool:
    """Return True if the name means a built-in function even where a user-defined function has that name.

    A function that was added later does not, because existing programs may call their own function of that name.
    """
    return is_built_in(name) and not is_added(name)


def is_scalar(name: str) -> bool:
    return _strip_system_schema(name) in _SCALARS


def is_aggregate(name: str) -> bool:
    return _strip_system_schema(name) in _AGGREGATES


def is_window(name: str) -> bool:
    """Return True if the name is that of a pure window function. Aggregates, which also accept OVER, do not count."""
    return _strip_system_schema(name) in _WINDOWS


def is_table_function(name: str) -> bool:
    return _strip_system_schema(name) in _TABLES


def function_names() -> list[str]:
    """Return the sorted names of all built-in functions that users can call, for pg_proc and completion."""
    names = [*_SCALARS, *_AGGREGATES, *_WINDOWS, *_TABLES]
    return sorted({name for name in names if not name.startswith(_INTERNAL_PREFIXES)})


def procedures() -> list[tuple[str, str, Signature]]:
    """Return (name, kind, first signature) for every built-in function.

    The kind is ``f`` for a scalar, ``a`` for an aggregate, ``w`` for a window function and ``s`` for a set-returning
    one.
    """
    found: list[tuple[str, str, Signature]] = []
    for name in function_names():
        if name in _AGGREGATES:
            found.append((name, "a", _AGGREGATES[name].signatures[0]))
        elif name in _WINDOWS:
            found.append((name, "w", _WINDOWS[name].signatures[0]))
        elif name in _SCALARS:
            found.append((name, "f", _SCALARS[name].signatures[0]))
        else:
            found.append((name, "s", _TABLES[name].signatures[0]))
    return found


def resolve(name: str, argument_types: Sequence[DataType], *, shown: str | None = None) -> Resolution:
    """Choose the overload of a scalar function, or of a table function in the select list (``returns_set``).

    Raises FunctionUnknown. ``shown`` is the call as that error prints it, such as ``abs('x')``. Without it the error
    shows the argument types.
    """
    plain = _strip_system_schema(name)
    declaration = _SCALARS.get(plain)
    if declaration is None:
        table = _TABLES.get(plain)
        if table is not None:
            return _resolve_set(table, argument_types, shown)
        raise _unknown_function_error(name, argument_types, shown)
    if declaration.library and declaration.needs_import:
        leave_event_loop()
        importlib.import_module(declaration.library)
    binding = _bind_or_raise(declaration.name, declaration.signatures, tuple(argument_types), shown)
    result = bounded_result(declaration.name, binding.parameters, binding.result)
    level = binding.protocol_level
    return Resolution(declaration.name, binding.parameters, result, shared=binding.shared, protocol_level=level)


def resolve_aggregate(name: str, argument_types: Sequence[DataType], *, shown: str | None = None) -> Resolution:
    """Choose the overload of an aggregate. Raise FunctionUnknown if none matches.

    ``shown`` is the call as that error prints it.
    """
    declaration = _AGGREGATES.get(_strip_system_schema(name))
    if declaration is None:
        raise _unknown_function_error(name, argument_types, shown)
    binding = _bind_or_raise(declaration.name, declaration.signatures, tuple(argument_types), shown)
    if declaration.name in _MEASURE_MILLISECONDS and binding.parameters[0].has_micros:
        return Resolution(declaration.name, (DOUBLE,), binding.result)
    if declaration.name == "geometric_mean" and binding.parameters[0].kind == TypeKind.NUMERIC:
        return Resolution(declaration.name, (DOUBLE,), binding.result)  # Its logarithms are doubles anyway.
    if declaration.name in ("min", "max") and binding.result.kind == TypeKind.CHARACTER:
        return Resolution(declaration.name, binding.parameters, binding.parameters[0])  # A column needs the length.
    result = bounded_result(declaration.name, binding.parameters, binding.result)
    return Resolution(declaration.name, binding.parameters, result)


def resolve_window(name: str, argument_types: Sequence[DataType], *, shown: str | None = None) -> Resolution:
    """Choose the overload of a window function or of an aggregate with OVER. Raise FunctionUnknown if none matches."""
    declaration = _WINDOWS.get(_strip_system_schema(name))
    if declaration is None:
        return resolve_aggregate(name, argument_types, shown=shown)
    binding = _bind_or_raise(declaration.name, declaration.signatures, tuple(argument_types), shown)
    return Resolution(declaration.name, binding.parameters, binding.result, shared=binding.shared)


class TableResolution(msgspec.Struct, frozen=True):
    """A table function's overload: the types its arguments are cast to, and its columns (name, type)."""

    function: str
    argument_types: tuple[DataType, ...]
    columns: tuple[tuple[str, DataType], ...]


def resolve_table_function(
    name: str, argument_types: Sequence[DataType], *, shown: str | None = None
) -> TableResolution:
    """Choose the overload of a function in FROM. Raise FunctionUnknown if none matches."""
    plain = _strip_system_schema(name)
    declaration = _TABLES.get(plain)
    if declaration is None:
        raise _unknown_function_error(name, argument_types, shown)
    binding = _table_binding(declaration, argument_types, shown)
    columns = declaration.columns(binding.parameters, binding.result)
    return TableResolution(declaration.name, binding.parameters, columns)


def _resolve_set(
    declaration: TableFunctionDeclaration, argument_types: Sequence[DataType], shown: str | None
) -> Resolution:
    """Resolve a table function in the select list. Its result is its only column's type, or else a record.

    Raise FunctionUnknown if no signature matches. ``shown`` is the call as that error prints it.
    """
    binding = _table_binding(declaration, argument_types, shown)
    columns = declaration.columns(binding.parameters, binding.result)
    result = columns[0][1] if len(columns) == 1 else DataType(TypeKind.RECORD)
    return Resolution(declaration.name, binding.parameters, result, returns_set=True)


def _table_binding(
    declaration: TableFunctionDeclaration, argument_types: Sequence[DataType], shown: str | None
) -> Binding:
    """Match the argument types to a signature of a table function. Raises FunctionUnknown if none fits."""
    if declaration.takes_arrays:
        _require_arrays(declaration, argument_types, shown)
        return Binding(tuple(_null_as_array(t) for t in argument_types), DataType(TypeKind.RECORD))
    return _bind_or_raise(declaration.name, declaration.signatures, tuple(argument_types), shown)


def _require_arrays(
    declaration: TableFunctionDeclaration, argument_types: Sequence[DataType], shown: str | None
) -> None:
    """Raise FunctionUnknown unless every argument is an array or has an undefined type."""
    for argument in argument_types:
        if argument.kind not in (TypeKind.ARRAY, TypeKind.UNDEFINED):
            raise _invalid_arguments_error(declaration.name, declaration.signatures, argument_types, shown)


def _null_as_array(data_type: DataType) -> DataType:
    """Return ``array(undefined)`` for the type of a NULL literal, and any other type unchanged."""
    return array_of(data_type) if data_type.kind == TypeKind.UNDEFINED else data_type


@functools.lru_cache(OVERLOADS_CACHED_MAX)
def _cached_bind(candidates: tuple[Signature, ...], argument_types: tuple[DataType, ...]) -> Binding | None:
    """Match the argument types to one of the signatures, with caching. None means that none fits."""
    return bind(candidates, argument_types)


def _bind_or_raise(
    name: str, candidates: tuple[Signature, ...], argument_types: tuple[DataType, ...], shown: str | None
) -> Binding:
    """Bind the best of the signatures to the argument types. Raise FunctionUnknown if none matches."""
    binding = _cached_bind(candidates, argument_types)
    if binding is None:
        raise _invalid_arguments_error(name, candidates, argument_types, shown)
    return binding


def _strip_system_schema(name: str) -> str:
    """Strip a ``pg_catalog`` or ``information_schema`` prefix from a function name. Other prefixes stay."""
    prefix, _, plain = name.rpartition(".")
    return plain if prefix in ("", "pg_catalog", "information_schema") else name


def _call_text(name: str, argument_types: Sequence[DataType], shown: str | None) -> str:
    """Return the call for an error message: ``shown`` if given, or else the name with the argument types."""
    return shown if shown is not None else f"{name}({', '.join(t.name for t in argument_types)})"


def _unknown_function_error(name: str, argument_types: Sequence[DataType], shown: str | None) -> FunctionUnknown:
    return FunctionUnknown(f"Unknown function: {_call_text(name, argument_types, shown)}")


def _invalid_arguments_error(
    name: str, candidates: tuple[Signature, ...], argument_types: Sequence[DataType], shown: str | None
) -> FunctionUnknown:
    valid = ", ".join(
        dict.fromkeys(str(candidate) for candidate in candidates if CONSTRUCTED not in candidate.parameters)
    )
    given = ", ".join(t.name for t in argument_types)
    error = FunctionUnknown(
        f"Invalid arguments in: {_call_text(name, argument_types, shown)} with ({given}). Valid types: {valid}"
    )
    error.valid_types = valid
    return error
