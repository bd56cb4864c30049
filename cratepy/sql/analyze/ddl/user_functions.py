"""Analyzes CREATE FUNCTION and DROP FUNCTION."""

from __future__ import annotations

import textwrap
from typing import Final

from cratepy.errors import SQLParseError, UserFunctionUnknown
from cratepy.limits import KIB
from cratepy.model.catalog.catalog_objects import RuleGroup, UserFunction
from cratepy.model.catalog.names import check_relation_name
from cratepy.model.catalog.rule_text import CARRIER_PREFIX, name_carrier
from cratepy.model.cluster.commands import Command, DropObjects, PutObjects
from cratepy.model.cluster.dependencies import find_dependents
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import resolve_type_name
from cratepy.sql.parse.excluded_features import Alternative, refuse_feature
from cratepy.sql.parse.statement_tree import FunctionNode
from cratepy.types.data_types import DataType

#: The longest source text of a user-defined function.
FUNCTION_SOURCE_CHARS_MAX: Final = 64 * KIB


def analyze_function_ddl(context: Context, node: FunctionNode) -> Command:
    """Return the command for CREATE FUNCTION or DROP FUNCTION."""
    parameters = tuple(resolve_type_name(context, written) for written in node.parameters)
    if node.result is None:  # Only DROP has no result type.
        dropped = context.catalog.new_name(node.name)
        # pg_dump knows no rule groups, so each group is shown to it as a function: the group's "carrier".
        if dropped.name.startswith(CARRIER_PREFIX) and context.catalog.access.may("DDL", dropped.schema):
            for group in context.catalog.state.objects_of_kind(RuleGroup):
                if name_carrier(group) == dropped:  # A dump that was made with --clean drops the group.
                    return DropObjects(objects=(group,))
        return _drop_function(context, node, parameters)
    name = context.catalog.new_relation(node.name)
    if name.schema != "pg_catalog":
        check_relation_name(name)
    if node.language not in ("javascript", "python"):
        if context.has_postgres_profile:
            raise refuse_feature(f"CREATE FUNCTION LANGUAGE {node.language.upper()}", Alternative.PROCEDURES)
        raise SQLParseError(f"'{node.language}' is not a valid UDF language: javascript and python are")
    if node.language == "python":
        context.catalog.access.require("PYTHON")
    if len(node.source) > FUNCTION_SOURCE_CHARS_MAX:
        raise SQLParseError(f"The source of a function has at most {FUNCTION_SOURCE_CHARS_MAX} characters")
    if node.is_aggregate and not parameters:
        raise SQLParseError("An aggregate needs a parameter")
    function = UserFunction(
        name=name,
        parameters=parameters,
        result=resolve_type_name(context, node.result),
        language=node.language,
        source=textwrap.dedent(node.source) if node.language == "python" else node.source,
        is_aggregate=node.is_aggregate,
    )
    for known in context.catalog.functions((name.schema, name.name)):
        changes_result = known.key == function.key and known.result != function.result
        if known.is_aggregate != function.is_aggregate or (
            changes_result and any(find_dependents(context.catalog.state, known))
        ):
            raise SQLParseError(
                f"The {known.key} already exists as another kind of function or with another result type; drop it first"
            )
    return PutObjects(objects=(function,), if_exists="replace" if node.is_optional else "fail")


def _drop_function(context: Context, node: FunctionNode, parameters: tuple[DataType, ...]) -> Command:
    """Analyze DROP FUNCTION for the overload with these parameter types."""
    names = [kind.name for kind in parameters]
    found = [
        known for known in context.catalog.functions(node.name) if [kind.name for kind in known.parameters] == names
    ]
    name = found[0].name if found else context.catalog.new_name(node.name)
    context.catalog.access.require("DDL", name.schema)
    if not found and not node.is_optional:
        raise UserFunctionUnknown(f"Cannot resolve user defined function: '{name}({', '.join(names)})'")
    return DropObjects(objects=tuple(found))
