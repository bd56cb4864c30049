"""Analyzes OWNER TO for views and materialized views, which run their queries with the privileges of their owners.

Giving a view away lends its query the privileges of another user, so it is for the superuser. An administrator, who
could become any user but the superuser, may do it while restoring a dump and for a view whose owner is missing.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from cratepy.errors import MissingPrivilege, RoleUnknown
from cratepy.model.catalog.dump_hints import NO_OWNERS
from cratepy.model.catalog.names import SUPERUSER, RelationName
from cratepy.model.catalog.roles import has_owner
from cratepy.model.catalog.schema import TableDefinition, ViewDefinition
from cratepy.model.cluster.commands import ChangeTable, CreateView
from cratepy.model.plan.plans import CommandPlan, NoOperationPlan, Plan
from cratepy.model.settings.session_settings import RESTORE
from cratepy.sql.analyze.context import Context
from cratepy.sql.parse import statement_tree

#: The usual name of PostgreSQL's superuser, which scripts that were written for PostgreSQL give their views to.
_POSTGRES_SUPERUSER: Final = "postgres"


def change_owner(context: Context, node: statement_tree.AlterTableNode) -> Plan:
    """Return the plan of ALTER … OWNER TO. It has no effect on a relation other than a view or a materialized view."""
    found = context.catalog.find(node.name)
    if isinstance(found, ViewDefinition):
        owner = _choose_owner(context, node, found.name, found.owner, is_materialized=False)
        if owner != found.owner:
            return CommandPlan(command=CreateView(view=replace(found, owner=owner), or_replace=True))
    elif isinstance(found, TableDefinition) and (stored := found.materialized) is not None:
        owner = _choose_owner(context, node, found.name, stored.owner, is_materialized=True)
        if owner != stored.owner:
            changed = replace(found, materialized=replace(stored, owner=owner))
            return CommandPlan(command=ChangeTable(definition=changed))
    elif found is None and (node.if_table_exists or node.is_view):
        return NoOperationPlan(notice=f'relation "{node.name[-1]}" does not exist, skipping')
    else:
        return NoOperationPlan(notice=NO_OWNERS)
    return NoOperationPlan()


def _choose_owner(
    context: Context, node: statement_tree.AlterTableNode, view: RelationName, current: str, *, is_materialized: bool
) -> str:
    """Return the owner that a view has after the statement. Raise MissingPrivilege or RoleUnknown.

    For an ordinary view, a change that cannot be made is skipped with a warning, because migrations that were written
    for PostgreSQL name its users. A restore never fails either, because psql would go on after an error, and the view
    would keep the privileges of the user who restores it.
    """
    access, is_restoring = context.catalog.access, context.dump_mode == RESTORE
    access.require("DDL", view.schema, view.name)
    owner = node.names[0] if node.names else context.session.user
    role = context.catalog.state.roles.get(owner)
    if owner == current:
        return owner
    is_repair = is_restoring or not has_owner(context.catalog.state.roles, current)
    if not (access.is_superuser or (is_repair and owner != SUPERUSER and access.may("AL"))):
        refusal = f"Only '{SUPERUSER}' may change the owner of a {'materialized ' * is_materialized}view"
        if is_materialized and not is_restoring:
            raise MissingPrivilege(refusal)
        context.notices.append(f"{refusal}, so '{view}' runs with the privileges of '{current}', not of '{owner}'")
        return current
    if owner == SUPERUSER or (role is not None and (role.is_user or is_restoring or not is_materialized)):
        return owner
    if role is None and (owner == _POSTGRES_SUPERUSER or not (is_materialized or is_restoring)):
        context.notices.append(f"User '{owner}' does not exist, so '{view}' runs with the privileges of '{current}'")
        return current
    if not is_restoring:
        raise RoleUnknown(f"User '{owner}' does not exist")
    context.notices.append(
        f"User '{owner}' does not exist, so '{view}' cannot be {'refreshed' if is_materialized else 'read'} "
        "until you create that user or give the view another owner"
    )
    return owner
