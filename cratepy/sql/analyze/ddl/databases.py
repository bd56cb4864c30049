"""Analyzes CREATE DATABASE and DROP DATABASE. A database is a schema that the cluster state marks as one."""

from __future__ import annotations

from typing import Final

from cratepy.errors import DatabaseInUse, UnsupportedFeature
from cratepy.model.catalog.names import RelationName, check_relation_name, quote_identifier
from cratepy.model.cluster.commands import CreateSchema, DropSchema
from cratepy.model.plan.authorization import authorize_database
from cratepy.model.plan.plans import CommandPlan, NoOperationPlan, Plan
from cratepy.sql.analyze.context import Context
from cratepy.sql.parse.statement_tree import CreateDatabaseNode, DropDatabaseNode

_LOCALES: Final = ("c", "posix", "c.utf-8", "c.utf8")
#: The values of each option that describe what every database is like, in lower case.
_ACCEPTED_VALUES: Final = {
    "allow_connections": ("true",),
    "connection limit": ("-1",),
    "encoding": ("utf8", "utf-8", "unicode"),
    "is_template": ("false",),
    "lc_collate": _LOCALES,
    "lc_ctype": _LOCALES,
    "locale": _LOCALES,
    "locale_provider": ("libc",),
    "tablespace": ("pg_default",),
    "template": ("template0", "template1"),
}
_USUAL_ADVICE: Final = "Leave the option out"
_ORDER_ADVICE: Final = "Strings are ordered by their code points, as in the locale C"
_ADVICE: Final = {
    "encoding": "All texts are stored in UTF8",
    "lc_collate": _ORDER_ADVICE,
    "locale": _ORDER_ADVICE,
    "template": "A database cannot be copied. Create an empty one, and run the migrations in it",
}


def create_database(context: Context, node: CreateDatabaseNode) -> Plan:
    """Return the plan for CREATE DATABASE. Raise UnsupportedFeature for an option that would not be obeyed."""
    authorize_database(node.name, context.catalog.access.without_database())
    # Only the name of the schema is to be checked, so any valid name will do for the table.
    check_relation_name(RelationName(node.name, "t"))
    for option, value in node.options:
        if option == "owner" and value != context.session.user:
            advice = f"Use GRANT ALL ON SCHEMA {quote_identifier(node.name)} TO {quote_identifier(value)}"
        elif option != "owner" and value.lower() not in _ACCEPTED_VALUES.get(option, ()):
            advice = _ADVICE.get(option, _USUAL_ADVICE)
        else:
            continue
        raise UnsupportedFeature(f"CREATE DATABASE with {option.upper()} {value} is not supported. {advice}")
    return CommandPlan(command=CreateSchema(name=node.name, is_database=True))


def drop_database(context: Context, node: DropDatabaseNode) -> Plan:
    """Return the plan for DROP DATABASE. The master checks that the schema is a database."""
    access = context.catalog.access
    if node.name == access.database:
        raise DatabaseInUse("cannot drop the currently open database")
    # A database that the user may not see is treated as missing, so that the answer does not reveal it.
    is_visible = node.name in context.catalog.state.databases and access.without_database().sees(node.name)
    if node.if_exists and not is_visible:
        context.catalog.has_hidden_object |= node.name in context.catalog.state.databases
        return NoOperationPlan(notice=f'database "{node.name}" does not exist, skipping')
    authorize_database(node.name, access.without_database())
    command = DropSchema(names=(node.name,), if_exists=node.if_exists, cascade=True, is_database=True)
    return CommandPlan(command=command)
