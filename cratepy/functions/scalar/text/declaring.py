"""Provides the short form in which the string functions are declared."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from cratepy.functions.signatures import Declaration, TemplateChooser, signatures
from cratepy.model.plan.expressions import Call


def declare_string_function(
    name: str,
    types: str | tuple[str, ...],
    row: Callable[..., Any],
    *,
    sql: str | TemplateChooser | None = None,
    arrow: Callable[..., Any] | None = None,
    aliases: tuple[str, ...] = (),
    can_raise: bool | Callable[[Call], bool] = True,
) -> Declaration:
    """Build the declaration of a string function."""
    texts = (types,) if isinstance(types, str) else types
    maker = None if arrow is None else lambda _arguments, _result: arrow
    return Declaration(
        name=name,
        aliases=aliases,
        signatures=signatures(*texts),
        row=row,
        sql=sql,
        arrow=maker,
        can_raise=can_raise,
    )


def as_view(sql: str) -> str:
    """Wrap engine SQL in a cast to ``Utf8View``.

    The engine's functions return either string type, but a column has one.
    """
    return f"arrow_cast({sql}, 'Utf8View')"
