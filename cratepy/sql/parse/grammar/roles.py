"""Parses CREATE, ALTER and DROP of users and roles, and GRANT, DENY and REVOKE."""

from __future__ import annotations

from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.grammar.table_elements import parse_setting_name, parse_setting_value, parse_settings
from cratepy.sql.parse.statement_tree import Statement
from cratepy.sql.parse.tokens import Cursor


def parse_create_role(cursor: Cursor) -> Statement:
    """Parse ``USER | ROLE name [[WITH] (option = value, …) | [WITH] PASSWORD value]`` after CREATE."""
    is_user = cursor.advance() == "user"
    name = cursor.name()
    options: tuple[tuple[str, tree.Node], ...] = ()
    has_with = cursor.take("with")
    if cursor.key == "(":
        options = parse_settings(cursor)
    elif cursor.take("password"):
        options = (("password", parse_setting_value(cursor)),)
    elif has_with:
        raise cursor.error("expecting {'(', 'PASSWORD'}")
    return statement_tree.CreateRoleNode(name=name, is_user=is_user, options=options)


def parse_alter_role(cursor: Cursor) -> Statement:
    """Parse ``name SET (option = value, …) | RESET option | RESET (option, …) | RESET ALL`` after ALTER USER.

    As in PostgreSQL, a single option needs no parentheses.
    """
    name = cursor.name()
    if cursor.take("set"):
        if cursor.key == "(":
            return statement_tree.AlterRoleNode(name=name, options=parse_settings(cursor))
        option = "timezone" if cursor.take_words("time", "zone") else parse_setting_name(cursor)
        if not cursor.take("="):
            cursor.take("to")
        return statement_tree.AlterRoleNode(name=name, options=((option, parse_setting_value(cursor)),))
    cursor.expect("reset")
    if cursor.take("all"):
        return statement_tree.AlterRoleNode(name=name, resets_all=True)
    if not cursor.take("("):
        return statement_tree.AlterRoleNode(name=name, resets=(parse_setting_name(cursor),))
    resets = [parse_setting_name(cursor)]
    while cursor.take(","):
        resets.append(parse_setting_name(cursor))
    cursor.expect(")")
    return statement_tree.AlterRoleNode(name=name, resets=tuple(resets))


def parse_drop_role(cursor: Cursor) -> Statement:
    """Parse ``[IF EXISTS] name`` after DROP USER."""
    if_exists = cursor.take_words("if", "exists")
    return statement_tree.DropRoleNode(name=cursor.name(), if_exists=if_exists)


def parse_privileges(cursor: Cursor) -> Statement:
    """Parse ``GRANT names [ON kind objects] TO roles``, or the corresponding DENY or REVOKE."""
    verb = cursor.advance()
    names: list[str] = []
    if cursor.take("all"):
        cursor.take("privileges")
    else:
        names = _parse_names(cursor)
    kind, objects = "", []
    if cursor.take("on"):
        if cursor.key not in ("schema", "table", "view"):
            raise cursor.error("expecting {'SCHEMA', 'TABLE', 'VIEW'}")
        kind = cursor.advance()
        objects = [parse_qualified_name(cursor)]
        while cursor.take(","):
            objects.append(parse_qualified_name(cursor))
    cursor.expect("from" if verb == "revoke" else "to")
    return statement_tree.PrivilegesNode(
        verb=verb, names=tuple(names), kind=kind, objects=tuple(objects), roles=tuple(_parse_names(cursor))
    )


def _parse_names(cursor: Cursor) -> list[str]:
    names = [cursor.name()]
    while cursor.take(","):
        names.append(cursor.name())
    return names
