"""Runs the statements in which the text of ``search``, or the value of an option, is a parameter.

Its value decides the plan, so such a statement asks the plan cache again with each value.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import InvalidSearch, UnsupportedFeature
from cratepy.model.plan.plans import CompiledStatement
from cratepy.statements.session.definition_parameters import write_constants
from cratepy.types.data_types import DataType, TypeKind
from cratepy.types.input_casts import convert_parameter

if TYPE_CHECKING:
    from cratepy.statements.session.session import Session


async def bind_searches(session: Session, compiled: CompiledStatement, parameters: Sequence[Any]) -> CompiledStatement:
    """Return the statement as it is compiled for the texts of its searches. Raises the compiler's errors."""
    if compiled.parameter_places:
        return await session.compile(write_constants(compiled, parameters))
    texts = tuple((at, _to_text(parameters[at], compiled.parameter_types[at])) for at in compiled.search_parameters)
    # The texts of searches become a key of the plan cache.
    if compiled.is_cacheable and any(len(text or "") > limits.SEARCH_CHARS_MAX for _, text in texts):
        raise InvalidSearch.for_length(limits.SEARCH_CHARS_MAX)
    bound = await session.compile(compiled.text, compiled.parameter_types, search_texts=texts)
    if [column.type.kind for column in bound.columns or ()] != [column.type.kind for column in compiled.columns or ()]:
        raise UnsupportedFeature("cached plan must not change result type")
    return replace(bound, is_described=compiled.is_described)


def _to_text(value: Any, data_type: DataType) -> str | None:
    """Return the value of a parameter in the form of ``SessionView.search_texts``."""
    if value is None:
        return None
    value = convert_parameter(value, data_type)
    return str(value) if data_type.kind == TypeKind.TEXT else json.dumps(value, default=str)
