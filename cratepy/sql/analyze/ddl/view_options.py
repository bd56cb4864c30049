"""Analyzes the options of CREATE VIEW … WITH (…), and ALTER VIEW … SET and RESET."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.model.catalog.schema import ViewDefinition
from cratepy.model.cluster.commands import CreateView
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.parse import statement_tree, tree


def with_view_options(
    context: Context, view: ViewDefinition, options: Sequence[tuple[str, tree.Node]]
) -> ViewDefinition:
    """Return the view with these options set. Of PostgreSQL's options, only ``security_barrier`` can be switched on."""
    for name, node in options:
        if name not in ("security_barrier", "security_invoker"):
            raise UnsupportedFeature(f"The option {name} of a view is not supported")
        is_on = _evaluate_switch(context, name, node)
        if name == "security_barrier":
            view = replace(view, is_barrier=is_on)
        elif is_on:
            raise UnsupportedFeature(f"{name} is not supported: a view always reads with the privileges of its owner")
    return view


def alter_view_options(context: Context, view: ViewDefinition, node: statement_tree.AlterTableNode) -> CreateView:
    """Return the command of ALTER VIEW … SET or RESET, which keeps the view's query and its owner."""
    context.catalog.access.require("DDL", view.name.schema, view.name.name)
    resets = [(name, tree.StringLiteral("false")) for name in node.names]
    return CreateView(view=with_view_options(context, view, [*node.settings, *resets]), or_replace=True)


def _evaluate_switch(context: Context, name: str, node: tree.Node) -> bool:
    word = str(evaluate_constant(context, node)).lower()
    if word in ("true", "t", "on", "yes", "1"):
        return True
    if word in ("false", "f", "off", "no", "0"):
        return False
    raise SQLParseError(f"The option {name} must be true or false")
