"""Objects of kinds that this server has none of: dropping or altering one says that it is not there.

In: a MissingObject. Out: nothing to do, if it need not be there; else the error. Row counts of nothing to do are CrateDB's:
those of blob tables count what was dropped.
"""

from __future__ import annotations

from cratepy.errors import (
    CrateError,
    RelationUnknown,
    ResourceUnknown,
    UserFunctionUnknown,
)
from cratepy.model.plan import NoOperationPlan
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.statements import AnalyzedDirect, AnalyzedStatement
from cratepy.sql.analyze.typing import data_type
from cratepy.sql.parse import statement_tree


def missing_object(context: Context, node: statement_tree.MissingObject) -> tuple[AnalyzedStatement, str]:
    """Nothing to do, or the error that there is no such object."""
    if not node.if_exists:
        raise _error(context, node)
    plan = NoOperationPlan(rowcount=0 if node.kind == "blob table" else 1)
    return AnalyzedDirect(plan=plan, columns=None, tag=node.tag), node.tag


def _error(context: Context, node: statement_tree.MissingObject) -> CrateError:
    name = node.name[-1]
    match node.kind:
        case "server":
            return ResourceUnknown(f"Server `{name}` not found")
        case "function":
            types = ", ".join(data_type(context, written).name for written in node.types)
            return UserFunctionUnknown(
                f"Cannot resolve user defined function: '{context.catalog.new_name(node.name)}({types})'"
            )
        case "blob table":
            return RelationUnknown(f"Relation 'blob.{name}' unknown")
        case _:
            return RelationUnknown(f"Relation '{context.catalog.new_name(node.name)}' unknown")
