"""Represents calls of user-defined functions in plans.

The function name in such a call contains the whole definition, so every node runs the version that the statement was
compiled with.
"""

from __future__ import annotations

import functools
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.functions.signatures import Declaration, Volatility
from cratepy.model.catalog.catalog_objects import UserFunction, argument_types
from cratepy.support.decoders import make_json_decoder
from cratepy.types.arrow import from_arrow, to_arrow

USER_FUNCTION: Final = "user function "


def planned_name(function: UserFunction) -> str:
    """Encode a user-defined function's whole definition as the function name to use in a plan."""
    return USER_FUNCTION + msgspec.json.encode(function).decode()


@functools.lru_cache(maxsize=limits.PLAN_CACHE_ENTRIES_MAX)
def planned_function(name: str) -> UserFunction:
    """Decode the definition of a user-defined function from its name in a plan."""
    return make_json_decoder(UserFunction).decode(name.removeprefix(USER_FUNCTION))


def user_declaration(name: str) -> Declaration:
    """Build the declaration of a user-defined function from its name in a plan.

    It is declared volatile, so that planning and pruning never call it.
    """
    function = planned_function(name)

    def row(*values: Any) -> Any:
        from cratepy.functions.sandbox.calls import call_function

        arrays = [to_arrow([value], kind) for value, kind in zip(values, argument_types(function), strict=True)]
        return from_arrow(call_function(function, arrays, 1, lambda: None), function.result)[0]

    return Declaration(
        name=name, signatures=(), row=row, takes_null=True, volatility=Volatility.VOLATILE, is_costly=True
    )
