"""Runs the statements in which the text of ``search`` is a parameter.

The text decides the plan, so such a statement is compiled again for each value, through the plan cache.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from cratepy import limits
from cratepy.errors import InvalidSearch, UnsupportedFeature
from cratepy.execution.results import BulkItem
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


async def execute_bulk_searches(
    session: Session,
    compiled: CompiledStatement,
    parameter_rows: Sequence[Sequence[Any]],
    *,
    stops_at_error: bool,
    warnings: list[str] | None,
) -> list[BulkItem]:
    """Do what ``Session.execute_bulk`` does, with a plan for each row of parameters."""
    items: list[BulkItem] = []
    for row in parameter_rows:
        try:
            bound = await bind_searches(session, compiled, row)
        except InvalidSearch as error:
            items.append(BulkItem(0, error.without_frames()))
        else:
            if type(bound.plan) is type(compiled.plan):
                items += await session.execute_bulk(bound, [row], warnings=warnings)
            else:  # A DELETE can turn out to drop whole partitions.
                items.append(BulkItem((await session.execute(bound, row)).rowcount))
        if stops_at_error and items[-1].error is not None:
            break
    return items
