"""Inspects expressions, relations and syntax trees for the analyzer. ``sql.plan.walk`` provides the traversal."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from cratepy.model.plan.expressions import Column, Expression, OuterColumn
from cratepy.sql.plan.walk import child_expressions


def nodes(expression: Expression) -> Iterator[Expression]:
    """Yield the expression and all of its subexpressions, parents before children."""
    stack = [expression]
    while stack:
        current = stack.pop()
        yield current
        stack.extend(child_expressions(current))


def column_ids(expression: Expression) -> set[int]:
    return {node.id for node in nodes(expression) if isinstance(node, Column)}


def expression_key(expression: Expression) -> bytes:
    """Return a hashable key that is equal for equal expressions, which may contain lists and so are not hashable."""
    return msgspec.msgpack.encode(expression)


def is_same_syntax(one: Any, other: Any) -> bool:
    """Return True if two syntax nodes are equal, ignoring their positions in the SQL text."""
    if isinstance(one, tuple) and isinstance(other, tuple):
        return len(one) == len(other) and all(map(is_same_syntax, one, other))
    if not isinstance(one, msgspec.Struct) or type(one) is not type(other):
        return bool(one == other)
    names = [name for name in one.__struct_fields__ if name != "start" or not isinstance(getattr(one, name), int)]
    return all(is_same_syntax(getattr(one, name), getattr(other, name)) for name in names)


def outer_ids(relation: Any) -> set[int]:
    """Return the ids of all OuterColumns anywhere in a relation."""
    found: set[int] = set()
    stack: list[Any] = [relation]
    while stack:
        current = stack.pop()
        if isinstance(current, OuterColumn):
            found.add(current.id)
        elif isinstance(current, msgspec.Struct):
            stack.extend(getattr(current, name) for name in current.__struct_fields__)
        elif isinstance(current, tuple):
            stack.extend(current)
    return found
