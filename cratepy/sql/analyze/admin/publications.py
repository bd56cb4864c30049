"""Analyzes the statements of logical replication.

Only its owner or the superuser may change a publication or subscription.
"""

from __future__ import annotations

from typing import assert_never

from cratepy.errors import (
    MissingPrivilege,
    OperationOnInaccessibleRelation,
    PublicationUnknown,
    SQLParseError,
    SubscriptionAlreadyExists,
    SubscriptionUnknown,
)
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.commands import (
    AlterPublication,
    Command,
    CreatePublication,
    DropPublication,
    DropSubscription,
    EnableSubscription,
)
from cratepy.model.cluster.publications import OWNER_PERMISSIONS, Publication, is_publishable
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import CommandPlan, ReadPublicationPlan, SubscribePlan
from cratepy.model.plan.relations import OutputColumn
from cratepy.model.settings.values import boolean_value
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.analyzed_statements import AnalyzedDirect
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import TEXT


def analyze_replication_statement(context: Context, node: statement_tree.ReplicationStatement) -> AnalyzedDirect:
    """Analyze a statement on a publication or subscription. Raise a CrateError if it is invalid or not permitted."""
    match node:
        case statement_tree.PublicationNode():
            if node.action == "create":
                oids = None if node.tables is None else _resolve_table_oids(context, node.tables, "CREATE PUBLICATION")
                publication = Publication(name=node.name, owner=context.session.user, tables=oids)
                return _wrap_command(CreatePublication(publication), "CREATE")
            _check_owner(context, "publication", node.name)
            oids = _resolve_table_oids(
                context, node.tables or (), "ALTER PUBLICATION", is_dropped=node.action == "drop"
            )
            return _wrap_command(AlterPublication(name=node.name, action=node.action, tables=oids), "ALTER")
        case statement_tree.CreateSubscriptionNode():
            context.is_cacheable = False  # The statement contains a password.
            return AnalyzedDirect(plan=_analyze_create_subscription(context, node), columns=None, tag="CREATE")
        case statement_tree.AlterSubscriptionNode():
            _check_owner(context, "subscription", node.name)
            return _wrap_command(EnableSubscription(name=node.name, is_enabled=node.is_enabled), "ALTER")
        case statement_tree.DropReplicationNode():
            _check_owner(context, node.kind, node.name, if_exists=node.if_exists)
            return _wrap_command(
                (DropPublication if node.kind == "publication" else DropSubscription)(node.name), "DROP"
            )
        case statement_tree.ReadPublicationNode():
            plan = ReadPublicationPlan(request=_analyze_as_text(context, node.request))
            return AnalyzedDirect(plan=plan, columns=(OutputColumn(0, "answer", TEXT),), tag="READ")
        case _:
            assert_never(node)


def _wrap_command(command: Command, tag: str) -> AnalyzedDirect:
    """Wrap a cluster command as an analyzed statement with the command tag ``tag``."""
    return AnalyzedDirect(plan=CommandPlan(command=command), columns=None, tag=tag)


def _check_owner(context: Context, kind: str, name: str, *, if_exists: bool = False) -> None:
    """Raise unless the user owns the publication or subscription or is a superuser.

    A missing one is an error unless ``if_exists`` is set.
    """
    state, access = context.catalog.state, context.catalog.access
    found = state.publications.get(name) if kind == "publication" else state.subscriptions.get(name)
    if found is None and not if_exists:
        raise (PublicationUnknown if kind == "publication" else SubscriptionUnknown)(f"{kind.title()} '{name}' unknown")
    if found is not None and not access.is_superuser and found.owner != access.user:
        raise MissingPrivilege(f"A {kind} can only be changed by the owner or a superuser")


def _resolve_table_oids(
    context: Context, names: tuple[tuple[str, ...], ...], operation: str, *, is_dropped: bool = False
) -> tuple[int, ...]:
    """Return the sorted oids of the named tables, after checking that the user may publish them.

    A BLOB table or a temporary table is skipped with a notice, unless ``is_dropped`` says that the tables are being
    removed from a publication. ``operation`` names the statement in errors.
    """
    oids = set()
    for name in names:
        table = context.catalog.relation(name)
        if not isinstance(table, TableDefinition) or (table.materialized is not None and not is_dropped):
            raise OperationOnInaccessibleRelation(
                f'The relation "{table.name}" doesn\'t support or allow {operation} operations'
            )
        for permission in OWNER_PERMISSIONS:
            context.catalog.access.require(permission, table.name.schema, table.name.name)
        if is_dropped or is_publishable(table):
            oids.add(table.oid)
        else:
            context.notices.append(f'The table "{table.name}" is skipped: BLOB and temporary tables are not published')
    return tuple(sorted(oids))


def _analyze_create_subscription(context: Context, node: statement_tree.CreateSubscriptionNode) -> SubscribePlan:
    if node.name in context.catalog.state.subscriptions:
        raise SubscriptionAlreadyExists(f"Subscription '{node.name}' already exists")
    is_enabled = True
    for name, value in node.options:
        if name != "enabled":
            raise SQLParseError(f"Setting '{name}' is not supported")
        is_enabled = boolean_value(evaluate_constant(context, value))
    return SubscribePlan(
        name=node.name,
        connection=_analyze_as_text(context, node.connection),
        publications=node.publications,
        is_enabled=is_enabled,
    )


def _analyze_as_text(context: Context, node: tree.Node) -> Expression:
    """Analyze an expression that references no columns, and cast it to text."""
    return cast_to(context, ExpressionAnalyzer(context, Scope(), clause="a replication statement").analyze(node), TEXT)
