"""Decides whether the at sign of ``x@>1`` belongs to the operator or, as in CrateDB, to the name of a column."""

from __future__ import annotations

from typing import TypeVar

from msgspec.structs import replace

from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import tree
from cratepy.sql.parse.tree import Node

_Comparison = TypeVar("_Comparison", tree.Binary, tree.Quantified)


def attach_at_sign(node: _Comparison, scope: Scope) -> _Comparison:
    """Return ``x @> 1`` as ``x@ > 1`` if there is a column called ``x@`` and none called ``x``."""
    left = _extend_last_name(node.left, scope) if node.operator == "@>" else None
    return node if left is None else replace(node, operator=">", left=left)


def _extend_last_name(node: Node, scope: Scope) -> Node | None:
    """Return the expression with an at sign after the name that ends it, or None if that would name no column."""
    match node:
        case tree.Name(parts=(*qualifier, name)) if _is_known_only_with_sign(name, scope):
            return replace(node, parts=(*qualifier, f"{name}@"))
        case tree.Unary() if (operand := _extend_last_name(node.operand, scope)) is not None:
            return replace(node, operand=operand)
        case tree.Binary() if (right := _extend_last_name(node.right, scope)) is not None:
            return replace(node, right=right)
        case _:
            return None


def _is_known_only_with_sign(name: str, scope: Scope | None) -> bool:
    """Return True if the innermost scope that knows the name in either form has a relation with only ``name@``."""
    while scope is not None:
        relations = [set(source.names()) for source in scope.sources]
        if any(f"{name}@" in names and name not in names for names in relations):
            return True
        if any(name in names for names in relations):
            return False
        scope = scope.parent
    return False
