"""Parses CREATE, ALTER and DROP of users, roles and tokens, and GRANT, DENY and REVOKE."""

from __future__ import annotations

from typing import Any, Final

from cratepy.sql.parse import statement_tree, tree
from cratepy.sql.parse.grammar.queries import parse_qualified_name
from cratepy.sql.parse.grammar.session_statements import parse_time_zone
from cratepy.sql.parse.grammar.table_elements import parse_setting_name, parse_setting_value, parse_settings
from cratepy.sql.parse.statement_tree import Statement
from cratepy.sql.parse.tokens import Cursor

#: The first words of the clauses that PostgreSQL's CREATE ROLE and ALTER ROLE have, and cratepy too.
_CLAUSES: Final = ("password", "login", "nologin", "connection", "valid")


def parse_create_role(cursor: Cursor) -> Statement:
    """Parse ``USER | ROLE name [WITH] [(option = value, …)] [clause …]`` after CREATE."""
    is_user = cursor.advance() == "user"
    name = cursor.name()
    options, login = _parse_clauses(cursor)
    return statement_tree.CreateRoleNode(name=name, is_user=is_user, options=options, login=login)


def _parse_clauses(cursor: Cursor) -> tuple[tuple[tuple[str, tree.Node], ...], statement_tree.LoginClauses]:
    """Parse options in parentheses, PASSWORD, [NO]LOGIN, CONNECTION LIMIT and VALID UNTIL, in any order."""
    if cursor.take("with") and cursor.key not in ("(", *_CLAUSES):
        raise cursor.error("expecting {'(', 'PASSWORD'}")
    options: list[tuple[str, tree.Node]] = []
    login: dict[str, Any] = {}
    seen: set[str] = set()
    while cursor.key in ("(", *_CLAUSES):
        if (clause := cursor.key.removeprefix("no")) in seen:
            raise cursor.error("expecting each option only once")
        seen.add(clause)
        if clause == "(":
            options += parse_settings(cursor)
        elif clause == "login":
            login["can_login"] = cursor.advance() == "login"
        elif cursor.take("password"):
            options.append(("password", parse_setting_value(cursor)))
        elif cursor.take("connection"):
            cursor.expect("limit")
            login["connection_limit"] = cursor.signed_integer()
        else:
            login["valid_until"] = _parse_valid_until(cursor)
    return tuple(options), statement_tree.LoginClauses(**login)


def _parse_valid_until(cursor: Cursor) -> str:
    cursor.expect("valid")
    cursor.expect("until")
    return cursor.string()


def parse_alter_role(cursor: Cursor) -> Statement:
    """Parse ``name SET (option = value, …) | RESET option | RESET (option, …) | RESET ALL`` after ALTER USER.

    As in PostgreSQL, a single option needs no parentheses, and the clauses of CREATE USER may follow the name.
    """
    name = cursor.name()
    if cursor.key in ("with", *_CLAUSES):
        options, login = _parse_clauses(cursor)
        return statement_tree.AlterRoleNode(name=name, options=options, login=login)
    if cursor.take("set"):
        if cursor.key == "(":
            return statement_tree.AlterRoleNode(name=name, options=parse_settings(cursor))
        return statement_tree.AlterRoleNode(name=name, options=(_parse_single_option(cursor),))
    cursor.expect("reset")
    if cursor.take("all"):
        return statement_tree.AlterRoleNode(name=name, resets_all=True)
    if not cursor.take("("):
        return statement_tree.AlterRoleNode(name=name, resets=(parse_setting_name(cursor),))
    resets = cursor.parse_list(parse_setting_name)
    cursor.expect(")")
    return statement_tree.AlterRoleNode(name=name, resets=resets)


def _parse_single_option(cursor: Cursor) -> tuple[str, tree.Node]:
    """Parse an option without parentheses, which has the forms of SET: ``TIME ZONE zone`` or ``name TO value, …``."""
    is_zone = cursor.take_words("time", "zone")
    option = "timezone" if is_zone else parse_setting_name(cursor)
    if not (cursor.take("=") or cursor.take("to")) and is_zone:
        return option, (parse_time_zone(cursor) or (tree.DefaultKeyword(),))[0]
    values = (parse_setting_value(cursor),) if option == "password" else cursor.parse_list(parse_setting_value)
    return option, values[0] if len(values) == 1 else tree.ArrayNode(tuple(values))


def parse_drop_role(cursor: Cursor) -> Statement:
    """Parse ``[IF EXISTS] name`` after DROP USER."""
    if_exists = cursor.take_words("if", "exists")
    return statement_tree.DropRoleNode(name=cursor.name(), if_exists=if_exists)


def parse_create_token(cursor: Cursor) -> Statement:
    """Parse ``name FOR user [VALID UNTIL 'time']`` after CREATE TOKEN."""
    name = cursor.name()
    cursor.expect("for")
    user = cursor.name()
    valid_until = _parse_valid_until(cursor) if cursor.key == "valid" else None
    return statement_tree.CreateTokenNode(name=name, user=user, valid_until=valid_until)


def parse_drop_token(cursor: Cursor) -> Statement:
    """Parse ``[IF EXISTS] name FOR user`` after DROP TOKEN."""
    if_exists = cursor.take_words("if", "exists")
    name = cursor.name()
    cursor.expect("for")
    return statement_tree.DropTokenNode(name=name, user=cursor.name(), if_exists=if_exists)


def parse_privileges(cursor: Cursor) -> Statement:
    """Parse ``GRANT names [ON [kind] objects] TO roles``, or the corresponding DENY or REVOKE."""
    verb = cursor.advance()
    names: tuple[str, ...] = ()
    if cursor.take("all"):
        cursor.take("privileges")
    else:
        names = cursor.parse_list(
            lambda cursor: cursor.advance() if cursor.key in ("insert", "select") else cursor.name()
        )
    kind = ""
    objects: tuple[tuple[str, ...], ...] = ()
    if cursor.take("on"):
        if cursor.key in ("schema", "table", "view"):
            kind = cursor.advance()
        elif cursor.peek() in (".", ",", "to", "from"):
            kind = "relation"  # As in PostgreSQL, a name alone is that of a table or a view.
        else:
            raise cursor.error("expecting {'SCHEMA', 'TABLE', 'VIEW'}")
        objects = cursor.parse_list(parse_qualified_name)
    cursor.expect("from" if verb == "revoke" else "to")
    return statement_tree.PrivilegesNode(
        verb=verb, names=names, kind=kind, objects=objects, roles=cursor.parse_list(Cursor.name)
    )
