"""Analyzes DDL for foreign servers, user mappings and foreign tables."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from cratepy.errors import RelationUnknown, ResourceUnknown, RoleUnknown, SQLParseError
from cratepy.model.catalog.catalog_objects import CatalogObject, ForeignServer, ForeignTable, UserMapping
from cratepy.model.catalog.names import SUPERUSER, RelationName, check_relation_name
from cratepy.model.cluster.commands import DropObjects, PutObjects
from cratepy.model.plan.external import connection_options
from cratepy.model.plan.plans import CommandPlan, ImportSchemaPlan, Plan
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import resolve_type_name
from cratepy.sql.parse.statement_tree import ForeignNode
from cratepy.types.data_types import Field

#: The valid options of each wrapper and kind of object. A wrapper's first option is mandatory.
OPTIONS: Final = {
    "jdbc": ("url",),
    "postgres_fdw": ("host", "port", "dbname", "sslmode"),
    "user mapping": ("user", "password"),
    "foreign table": ("schema_name", "table_name"),
}


def analyze_foreign_ddl(context: Context, node: ForeignNode) -> Plan:
    """Analyze IMPORT FOREIGN SCHEMA, or DDL for a foreign server, user mapping or foreign table."""
    if node.action == "import":
        remote, schema, *tables = node.names[0]
        check_relation_name(RelationName(schema, "table"))
        return ImportSchemaPlan(
            server=node.server, remote_schema=remote, schema=schema, tables=tuple(tables), is_limited=node.is_optional
        )
    if node.action == "drop":
        return CommandPlan(
            command=DropObjects(
                objects=tuple(dropped for name in node.names for dropped in _objects_to_drop(context, node, name))
            )
        )
    made = (
        _build_server(context, node)
        if node.kind == "server"
        else _build_foreign_table(context, node)
        if node.kind == "foreign table"
        else _build_user_mapping(context, node)
    )
    return CommandPlan(
        command=PutObjects(
            objects=(made,), if_exists="replace" if node.action == "alter" else "skip" if node.is_optional else "fail"
        )
    )


def _build_server(context: Context, node: ForeignNode) -> ForeignServer:
    """Return the foreign server as CREATE or ALTER SERVER defines it, with validated options."""
    name = node.names[0][-1]
    if node.action == "alter":
        server = context.catalog.state.server(name)
    elif node.server in ("jdbc", "postgres_fdw"):
        server = ForeignServer(name=RelationName("", name), wrapper=node.server, owner=context.session.user, options={})
    else:
        raise SQLParseError(f"foreign-data wrapper {node.server} does not exist")
    options, needed = _apply_option_changes(node, server.wrapper, server.options), OPTIONS[server.wrapper][0]
    if needed not in options:
        raise SQLParseError(
            f"Mandatory server option `{needed}` for foreign data wrapper `{server.wrapper}` is missing"
        )
    connection_options(options)
    return replace(server, options=options)


def _build_user_mapping(context: Context, node: ForeignNode) -> UserMapping:
    """Build the user mapping that the statement names, for the current user if it names none.

    CREATE raises RoleUnknown for an unknown user.
    """
    (user,) = node.names[0] or (context.session.user,)
    if node.action == "create" and user not in (SUPERUSER, "public", *context.catalog.state.roles):
        raise RoleUnknown(f"Role '{user}' does not exist")
    return UserMapping(
        name=RelationName("", user), server=node.server, options=_apply_option_changes(node, node.kind, {})
    )


def _build_foreign_table(context: Context, node: ForeignNode) -> ForeignTable:
    name = context.catalog.new_name(node.names[0])
    check_relation_name(name)
    if not node.columns or len(dict(node.columns)) < len(node.columns):
        raise SQLParseError(f"Foreign table {name} needs columns of different names")
    columns = tuple(Field(column, resolve_type_name(context, written)) for column, written in node.columns)
    return ForeignTable(
        name=name, server=node.server, columns=columns, options=_apply_option_changes(node, node.kind, {})
    )


def _apply_option_changes(node: ForeignNode, kind: str, before: Mapping[str, str]) -> dict[str, str]:
    """Return the options ``before`` with the statement's ADD, SET and DROP changes applied."""
    options = dict(before)
    for change, name, value in node.options:
        if name not in OPTIONS[kind]:
            raise SQLParseError(f"Unsupported option `{name}` of {kind}. Valid options are: {', '.join(OPTIONS[kind])}")
        # ADD needs an option that is absent. SET and DROP need one that is present.
        if (options.pop(name, None) is None) != (change == "add"):
            raise SQLParseError(f"Option `{name}` {'already exists' if change == 'add' else 'does not exist'}")
        if change != "drop":
            options[name] = value
    return options


def _objects_to_drop(context: Context, node: ForeignNode, name: tuple[str, ...]) -> list[CatalogObject]:
    """Return the catalog objects that a DROP removes for one name, including dependent ones with CASCADE."""
    state = context.catalog.state
    if node.kind == "user mapping":
        mapping = _build_user_mapping(context, node)
        if mapping.key not in state.objects and not node.is_optional:
            raise ResourceUnknown(f"No user mapping found for user `{mapping.name.name}` and server `{node.server}`")
        return [mapping]
    if node.kind == "foreign table":
        found = context.catalog.find(name)
        if not isinstance(found, ForeignTable) and not node.is_optional:
            raise RelationUnknown(f"Relation '{context.catalog.new_name(name)}' unknown")
        return [found] if isinstance(found, ForeignTable) else []
    if node.is_optional and all(known.name.name != name[-1] for known in state.objects_of_kind(ForeignServer)):
        return []
    dependents = [
        dependent
        for dependent in state.objects.values()
        if isinstance(dependent, UserMapping | ForeignTable) and dependent.server == name[-1]
    ]
    return [state.server(name[-1]), *(dependents if node.cascade else ())]
