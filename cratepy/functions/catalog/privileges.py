"""Implements PostgreSQL's privilege inquiry functions: ``has_*_privilege``, ``pg_has_role``, ``regrole`` and
``pg_get_userbyid``.

They use the rules that authorize statements (:class:`cratepy.model.catalog.roles.Access`). A statement that calls them
carries the roles in ``StatementContext.catalog``.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from cratepy.errors import FunctionUnknown, RoleUnknown, SQLParseError
from cratepy.functions.catalog.pg_functions import (
    catalog_function,
    find_relation_name,
    find_schema_name,
    split_qualified_name,
)
from cratepy.functions.signatures import Declaration
from cratepy.model.catalog.names import CATALOG_NAME, SUPERUSER
from cratepy.model.catalog.oids import DATABASE_OID, database_oid, role_oid
from cratepy.model.catalog.roles import Access, Permission, Role, would_escape_denial
from cratepy.model.plan.plans import StatementContext
from cratepy.model.settings.session_settings import DATABASE
from cratepy.types.pg_types import is_procedure, procedure_oid

#: For each kind of object, PostgreSQL's privileges and the permission that each maps to. None means every role has it.
_PRIVILEGES: Final[dict[str, dict[str, Permission | None]]] = {
    "schema": {"create": "DDL", "usage": "DQL"},
    "database": {"connect": None, "create": "DDL", "temp": "DDL", "temporary": "DDL"},
    "table": {
        "select": "DQL",
        "insert": "INSERT",
        "update": "DML",
        "delete": "DML",
        "truncate": "DML",
        "references": "DDL",
        "trigger": "DDL",
    },
    "function": {"execute": None},
    "column": {"select": "DQL", "insert": "INSERT", "update": "DML", "references": "DDL"},
    "any_column": {"select": "DQL", "insert": "INSERT", "update": "DML", "references": "DDL"},
    "sequence": {"usage": "DQL", "select": "DQL", "update": "DML"},
    "language": {"usage": None},
    "type": {"usage": None},
    "tablespace": {"create": "DDL"},
    "server": {"usage": "AL"},
    "foreign_data_wrapper": {"usage": "AL"},
}
_OF_RELATIONS: Final = frozenset({"table", "column", "any_column", "sequence"})
#: PostgreSQL's pseudo-role for all users.
_PUBLIC: Final = "public"


def _roles(context: StatementContext) -> dict[str, Role]:
    return {} if context.catalog is None else context.catalog.roles


def _resolve_role(context: StatementContext, role: str | int) -> str:
    """Return the name of the role with this name or oid. Raise RoleUnknown if there is none."""
    names = [SUPERUSER, _PUBLIC, *_roles(context)]
    if isinstance(role, str):
        if role not in names:
            raise RoleUnknown(f"Role '{role}' does not exist")
        return role
    for name in names:
        if role_oid(name) == role:
            return name
    raise RoleUnknown(f"Role with OID '{role}' does not exist")


def _make_has_privilege(kind: str, object_parts: int = 1) -> Callable[..., bool]:
    """Return the row function for ``has_<kind>_privilege([role,] object, privileges)``.

    It returns True if the role has any of the comma-separated privileges. The role ``public`` is treated as the
    superuser. ``object_parts`` is the number of arguments that identify the object, which is 2 for a table and a
    column; only the first of them is checked.
    """
    known = _PRIVILEGES[kind]

    def has_privilege(context: StatementContext, *arguments: Any) -> bool:
        *who, named = arguments[:-object_parts]
        user = _resolve_role(context, who[0]) if who else context.user
        schema = relation = ""
        if kind == "database":
            schema = _find_database_schema(context, named)
        elif kind == "function":
            _check_function_exists(named)
        permissions = []
        for privilege in arguments[-1].split(","):
            word = privilege.strip().lower()
            if word not in known:
                raise SQLParseError(f"Unrecognized permission: {word}")
            permissions.append(known[word])
        # ``public`` is treated as the superuser, because privileges cannot be granted to all users.
        access = Access(_roles(context), SUPERUSER if user == _PUBLIC else user)
        if access.is_superuser:
            return True
        if kind in _OF_RELATIONS:
            found = find_relation_name(context, named)
            if found is None:
                return False
            schema, relation = found.schema, found.name
        elif kind == "schema":
            schema = find_schema_name(context, named) or ""
            if not schema:
                return False
        return any(permission is None or access.may(permission, schema, relation) for permission in permissions)

    return has_privilege


def _find_database_schema(context: StatementContext, database: str | int) -> str:
    """Return the schema of the database with this name or oid, or "" for ``crate``, which is the whole cluster."""
    if database in (CATALOG_NAME, DATABASE_OID):
        return ""
    visible = () if context.catalog is None else context.catalog.databases
    for name in (*visible, str(context.settings.get(DATABASE, ""))):
        if name and database in (name, database_oid(name)):
            return name
    described = "database" if isinstance(database, str) else "database with OID"
    raise SQLParseError(f'{described} "{database}" does not exist')


#: A function with its argument types, such as ``abs(integer)``.
_FUNCTION_CALL: Final = re.compile(r"\s*(?:pg_catalog\.)?([^\s()]+)\s*\(.*\)\s*", re.DOTALL)


def _check_function_exists(function: str | int) -> None:
    if isinstance(function, int):
        if not is_procedure(function):
            raise SQLParseError(f"Function with oid '{function}' does not exist")
        return
    call = _FUNCTION_CALL.fullmatch(function)
    if call is None:
        raise SQLParseError("Not a valid function call")
    if not is_procedure(procedure_oid(call[1].lower())):
        raise FunctionUnknown(f"Unknown function: {function.strip()}")


def _has_role(context: StatementContext, *arguments: Any) -> bool:
    """Implement ``pg_has_role([user,] role, privileges)``: return True if the user has any of the privileges."""
    *who, role, privileges = arguments
    user = _resolve_role(context, who[0]) if who else context.user
    access = Access(_roles(context), user)
    is_member = access.is_superuser or (role := _resolve_role(context, role)) in access.roles()

    def has(privilege: str) -> bool:
        match privilege.lower().split():
            case ["member" | "usage" | "set", "with", "admin" | "grant", "option"]:
                return access.is_superuser or (role != SUPERUSER and access.may("AL"))
            case ["usage" | "set"]:
                return access.is_superuser or (is_member and not would_escape_denial(_roles(context), user, role))
            case ["member"]:
                return is_member
        context.warnings["pg_has_role knows MEMBER, USAGE and SET, and takes any other privilege for MEMBER"] = None
        return is_member

    return any(map(has, privileges.split(",")))


def _regrole(context: StatementContext, role: int | str) -> int | str:
    """Convert a role name to its oid, or a role oid to its name.

    An unknown name raises RoleUnknown. An unknown oid is returned as a string of digits.
    """
    if isinstance(role, str):
        return role_oid(_resolve_role(context, split_qualified_name(role)[-1]))
    return next((name for name in (SUPERUSER, *_roles(context)) if role_oid(name) == role), str(role))


def _user_by_id(context: StatementContext, oid: int) -> str:
    """Return the name of the role with this oid, or ``unknown (OID=…)``."""
    if oid == 0:
        return SUPERUSER
    names = (SUPERUSER, *_roles(context))
    return next((name for name in names if role_oid(name) == oid), f"unknown (OID={oid})")


_ROLE_PARAMETERS: Final = ("", "text,", "integer,")
_PRIVILEGE_TYPES: Final = "; ".join(
    f"{who}{what},text -> boolean" for who in _ROLE_PARAMETERS for what in ("text", "integer")
)
_COLUMN_TYPES: Final = "; ".join(
    f"{who}{table},{column},text -> boolean"
    for who in _ROLE_PARAMETERS
    for table in ("text", "integer")
    for column in ("text", "smallint")
)


DECLARATIONS: Final[tuple[Declaration, ...]] = (
    *(
        catalog_function(f"has_{kind}_privilege", _PRIVILEGE_TYPES, _make_has_privilege(kind))
        for kind in _PRIVILEGES
        if kind != "column"
    ),
    catalog_function("has_column_privilege", _COLUMN_TYPES, _make_has_privilege("column", 2)),
    catalog_function("pg_has_role", _PRIVILEGE_TYPES, _has_role),
    catalog_function("pg_get_userbyid", "integer -> text", _user_by_id),
    catalog_function("_regrole", "integer -> text; text -> integer", _regrole),
)
