"""Runs the statements in which the text of ``search`` is a parameter.

The text decides the plan, so such a statement is compiled again for each value, through the plan cache.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import InvalidSearch, UnsupportedFeature
from cratepy.model.plan.plans import CompiledStatement

if TYPE_CHECKING:
    from cratepy.server.session.session import Session


async def bind_searches(session: Session, compiled: CompiledStatement, parameters: Sequence[Any]) -> CompiledStatement:
    """Return the statement as it is compiled for the texts of its searches. Raises the compiler's errors."""
    texts = tuple((index, parameters[index]) for index in compiled.search_parameters)
    if any(len(text or "") > limits.SEARCH_CHARS_MAX for _, text in texts):  # They become a key of the plan cache.
        raise InvalidSearch.for_length(limits.SEARCH_CHARS_MAX)
    bound = await session.compile(compiled.text, compiled.parameter_types, search_texts=texts)
    if [column.type.kind for column in bound.columns or ()] != [column.type.kind for column in compiled.columns or ()]:
        raise UnsupportedFeature("cached plan must not change result type")
    return replace(bound, is_described=compiled.is_described)
