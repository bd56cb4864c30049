"""Rewrites the hypothetical-set aggregates, such as ``rank(5) WITHIN GROUP (ORDER BY x)``, as counts.

They give the rank that one more row with these values would have in its group (PostgreSQL's manual, section 9.21).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.sql.parse import tree

HYPOTHETICAL_SETS: Final = frozenset({"rank", "dense_rank", "percent_rank", "cume_dist"})
_ONE: Final = tree.NumberLiteral("1")


def rewrite_hypothetical_set(node: tree.Function) -> tree.Node:
    """Return the expression that computes a call of one of ``HYPOTHETICAL_SETS`` with WITHIN GROUP."""
    name, keys = node.name[-1], node.within_group
    if len(node.arguments) != len(keys) or node.is_distinct or node.order_by or node.over:
        raise SQLParseError(f"{name} must be written as {name}(value, …) WITHIN GROUP (ORDER BY key, …)")

    def count(condition: tree.Node | None, distinct: tree.Node | None = None) -> tree.Node:
        conditions = tuple(term for term in (node.filter, condition) if term is not None)
        return tree.Function(
            ("count",),
            () if distinct is None else (distinct,),
            is_star=distinct is None,
            is_distinct=distinct is not None,
            filter=tree.Logic("and", conditions) if len(conditions) > 1 else next(iter(conditions), None),
        )

    before = _sorts_before(keys, node.arguments, or_equal=name == "cume_dist")
    if name == "rank":
        return _plus(count(before), _ONE)
    if name == "dense_rank":
        if len(keys) > 1:
            raise UnsupportedFeature("dense_rank WITHIN GROUP is supported only for one sort key")
        nulls = count(tree.Logic("and", (before, tree.IsNull(keys[0].expression, False))))
        return _plus(_plus(count(before, keys[0].expression), tree.Function(("least",), (nulls, _ONE))), _ONE)
    if name == "percent_rank":
        rows, total = count(before), tree.Function(("greatest",), (count(None), _ONE))
        return tree.Binary("/", tree.CastNode(rows, tree.TypeName("float8")), total)
    return tree.Binary(
        "/", tree.CastNode(_plus(count(before), _ONE), tree.TypeName("float8")), _plus(count(None), _ONE)
    )


def _plus(left: tree.Node, right: tree.Node) -> tree.Node:
    return tree.Binary("+", left, right)


def _sorts_before(keys: Sequence[tree.SortItem], values: Sequence[tree.Node], *, or_equal: bool) -> tree.Node:
    """Return the condition that a row sorts before one with these values or, with ``or_equal``, ties with it."""
    condition: tree.Node = tree.BooleanLiteral(or_equal)
    for key, value in zip(reversed(keys), reversed(values), strict=True):
        nulls_first = key.is_descending if key.nulls_first is None else key.nulls_first
        by_value = tree.Binary(">" if key.is_descending else "<", key.expression, value)
        by_null = tree.Logic("and", (tree.IsNull(key.expression, not nulls_first), tree.IsNull(value, nulls_first)))
        by_later_keys = tree.Logic("and", (tree.IsDistinct(key.expression, value, True), condition))
        condition = tree.Logic("or", (by_value, by_null, by_later_keys))
    return condition
