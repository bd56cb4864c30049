"""Decides whether the at sign of ``x@>1`` belongs to the operator or, as in CrateDB, to the name of a column.

The parser reads it as ``x @> 1``, PostgreSQL's containment. But a name may end in an at sign, so it can also mean
``"x@" > 1``. Only the columns in scope tell which. If both exist, containment is tried first.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from msgspec.structs import replace

from cratepy.errors import ColumnUnknown, ConversionError, CrateError, FunctionUnknown, SQLParseError
from cratepy.model.plan.expressions import Expression
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.parse import tree
from cratepy.sql.parse.tree import Node

if TYPE_CHECKING:
    from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer


def analyze_with_at_sign[Comparison: (tree.Binary, tree.Quantified)](
    analyze: Callable[[ExpressionAnalyzer, Comparison], Expression], a: ExpressionAnalyzer, node: Comparison
) -> Expression:
    """Analyze ``x @> 1`` as ``x@ > 1`` if there is a column ``x@``, and either no ``x`` or no ``@>`` for its type."""
    if node.operator != "@>" or (extended := _extend_last_name(node.left)) is None:
        return analyze(a, node)
    left, name = extended
    comparison = replace(node, operator=">", left=left)
    if name is not None and _is_known_only_with_sign(name, a.scope):
        return analyze(a, comparison)
    if name is not None and not _is_known(f"{name}@", a.scope):
        return analyze(a, node)
    apply_count, parameter_types = len(a.applies), list(a.context.parameter_types)
    try:
        return analyze(a, node)
    except (ColumnUnknown, ConversionError, FunctionUnknown, SQLParseError) as error:
        # Forget the subqueries and parameter types that the failed attempt has recorded.
        del a.applies[apply_count:]
        a.context.parameter_types[:] = parameter_types + [None] * (
            len(a.context.parameter_types) - len(parameter_types)
        )
        try:
            return analyze(a, comparison)
        except CrateError:
            raise error from None


def _extend_last_name(node: Node) -> tuple[Node, str | None] | None:
    """Return the expression with an at sign after the name that ends it, and that name unless it is a field's."""
    match node:
        case tree.Name(parts=(*qualifier, name)):
            return replace(node, parts=(*qualifier, f"{name}@")), name
        case tree.FieldOf(base=tree.Name() | tree.FieldOf()):
            return replace(node, field=f"{node.field}@"), None
        case tree.Unary() if (found := _extend_last_name(node.operand)) is not None:
            return replace(node, operand=found[0]), found[1]
        case tree.Binary() if (found := _extend_last_name(node.right)) is not None:
            return replace(node, right=found[0]), found[1]
        case _:
            return None


def _is_known(name: str, scope: Scope | None) -> bool:
    """Return True if a relation of the scope, or of one around it, has a column of this name."""
    while scope is not None and not any(name in source.names() for source in scope.sources):
        scope = scope.parent
    return scope is not None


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
