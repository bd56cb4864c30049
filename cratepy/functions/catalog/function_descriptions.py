"""Describes a function's arguments and result by its pg_proc oid, for clients such as psql.

The descriptions look like ``anyarray, integer`` or ``SETOF bigint``, and are NULL for an unknown oid. A name has a
single oid, so a function is described by its first overload.
"""

from __future__ import annotations

import functools
from typing import Final

from cratepy.functions.catalog.pg_functions import catalog_function, is_dumping
from cratepy.functions.signatures import Declaration, DeclaredType, Signature, TypeVariable
from cratepy.model.catalog.catalog_objects import UserFunction
from cratepy.model.catalog.dump_hints import format_dumped_type, format_hint
from cratepy.model.plan.plans import StatementContext
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.pg_names import format_type
from cratepy.types.pg_types import procedure_oid
from cratepy.types.registry import type_oid

#: The oids of PostgreSQL's polymorphic pseudo-types.
_ANY_ELEMENT: Final = 2283
_ANY_ARRAY: Final = 2277
_RECORD: Final = 2249
_PSEUDO_TYPE_NAMES: Final = {_ANY_ELEMENT: "anyelement", _ANY_ARRAY: "anyarray", _RECORD: "record"}


def pseudo_type_oid(data_type: DeclaredType) -> int:
    """Return the PostgreSQL oid of any parameter or result type, not only of a pseudo-type.

    A type variable maps to anyelement or anyarray.
    """
    if isinstance(data_type, TypeVariable):
        return _ANY_ARRAY if data_type.depth else _ANY_ELEMENT
    return type_oid(data_type)


@functools.cache
def _builtins_by_oid() -> dict[int, tuple[str, Signature]]:
    """Return the kind and the first signature of every built-in function by oid."""
    from cratepy.functions import registry  # a circular import: it lists this module's declarations

    return {procedure_oid(name): (kind, signature) for name, kind, signature in registry.procedures()}


def _find_signature(context: StatementContext, oid: int) -> tuple[str, Signature | None]:
    """Return the kind and the signature of the function with this oid, or ``("", None)`` if it is unknown.

    The kind is ``f`` (scalar), ``a`` (aggregate), ``w`` (window) or ``s`` (set-returning), and always ``f`` for a
    user-defined function. For an overloaded built-in function, the signature is its first.
    """
    function = _find_user_function(context, oid)
    if function is not None:
        return "f", Signature(parameters=function.parameters, result=function.result)
    return _builtins_by_oid().get(oid, ("", None))


def _find_user_function(context: StatementContext, oid: int) -> UserFunction | None:
    """Return the user-defined function with this oid, or None."""
    objects = () if context.catalog is None else context.catalog.objects
    return next(
        (
            candidate
            for candidate in objects
            if isinstance(candidate, UserFunction) and procedure_oid(candidate.key) == oid
        ),
        None,
    )


def _type_text(data_type: DeclaredType) -> str:
    """Return the PostgreSQL name of a type as it appears in a function's description."""
    if isinstance(data_type, DataType) and data_type.kind == TypeKind.TEXT:
        return "text"  # as the documentation writes it; its oid is that of varchar
    if isinstance(data_type, DataType) and data_type.element is not None and data_type.element.kind == TypeKind.TEXT:
        return "text[]"
    oid = pseudo_type_oid(data_type)
    return _PSEUDO_TYPE_NAMES.get(oid) or str(format_type(oid, None))


def _get_function_result(context: StatementContext, oid: int) -> str | None:
    """Return the result type of a function as SQL text, or None if the oid is unknown."""
    if is_dumping(context) and (function := _find_user_function(context, oid)):
        return format_dumped_type(function.result) + format_hint("aggregate", "yes") * function.is_aggregate
    kind, signature = _find_signature(context, oid)
    if signature is None:
        return None
    return f"SETOF {_type_text(signature.result)}" if kind == "s" else _type_text(signature.result)


def _get_function_arguments(context: StatementContext, oid: int) -> str | None:
    """Return a function's argument types as a comma-separated list, or None if the oid is unknown."""
    if is_dumping(context) and (function := _find_user_function(context, oid)):
        return ", ".join(map(format_dumped_type, function.parameters))
    _, signature = _find_signature(context, oid)
    if signature is None:
        return None
    plain = len(signature.parameters) - signature.variadic
    texts = [_type_text(parameter) for parameter in signature.parameters]
    return ", ".join(text if index < plain else f"VARIADIC {text}" for index, text in enumerate(texts))


def _is_visible(context: StatementContext, oid: int) -> bool:
    """Return True if the function is built in or its schema is on the search path."""
    function = _find_user_function(context, oid)
    return oid in _builtins_by_oid() if function is None else function.name.schema in context.search_path


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    catalog_function("pg_get_function_result", "integer -> text", _get_function_result),
    catalog_function("pg_get_function_arguments", "integer -> text", _get_function_arguments),
    catalog_function("pg_get_function_identity_arguments", "integer -> text", _get_function_arguments),
    catalog_function("pg_function_is_visible", "integer -> boolean", _is_visible),
)
