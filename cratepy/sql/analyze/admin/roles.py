"""Analyzes CREATE, ALTER and DROP of users, roles and tokens, and GRANT, DENY and REVOKE, into commands for the master.

A password stays an expression until the statement runs: it may be a parameter, and deriving its verifier takes
milliseconds.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

import msgspec

from cratepy import limits
from cratepy.errors import OperationOnInaccessibleRelation, RoleUnknown, SQLParseError, UnsupportedFeature
from cratepy.model.catalog.named_tokens import NamedToken
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.roles import (
    NO_LIMITS,
    NODE_PERMISSIONS,
    OPEN_SCHEMAS,
    PERMISSIONS,
    JwtIdentity,
    Permission,
    Privilege,
    Role,
    Securable,
)
from cratepy.model.catalog.schema import SettingValue, TableDefinition, ViewDefinition
from cratepy.model.cluster.commands import (
    AlterRole,
    ChangePrivileges,
    Command,
    CreateRole,
    CreateToken,
    DropRole,
    DropToken,
    GrantRoles,
)
from cratepy.model.plan.expressions import Expression
from cratepy.model.plan.plans import CommandPlan, RolePlan
from cratepy.model.plan.relations import OutputColumn
from cratepy.model.settings.session_settings import (
    COMPATIBILITY,
    DEFINITIONS,
    MAX_ACTIVE_SERIES,
    MAX_ROWS_PER_SECOND,
    MAX_STATEMENT_MEMORY,
    MAX_STATEMENT_TIME,
    NO_ROLE,
    ROLE,
    TIME_ZONE,
    USER_SQL_SETTINGS,
)
from cratepy.model.settings.session_values import format_value, parse_user_setting
from cratepy.model.settings.values import size_bytes, time_ms
from cratepy.sql.analyze.admin.session_values import evaluate_session_value
from cratepy.sql.analyze.context import Context
from cratepy.sql.analyze.expression.coercion import cast_to
from cratepy.sql.analyze.expression.expressions import ExpressionAnalyzer
from cratepy.sql.analyze.expression.option_values import evaluate_constant
from cratepy.sql.analyze.query.scope import Scope
from cratepy.sql.analyzed_statements import AnalyzedDirect, AnalyzedStatement
from cratepy.sql.parse import statement_tree, tree
from cratepy.types.data_types import TEXT, TIMESTAMPTZ
from cratepy.types.zoned_casts import convert_in_zone

#: The length of a token's name.
TOKEN_NAME_CHARS_MAX: Final = 128
#: The largest ``max_rows_per_second`` and ``max_active_series``.
USER_QUOTA_MAX: Final = 1_000_000_000

_PERMISSIONS: Final[dict[str, Permission]] = {permission.lower(): permission for permission in PERMISSIONS}
_JWT_FIELDS: Final = ("iss", "username", "aud")
#: The options that only another user may set, with their fields in ``UserLimits``.
_QUOTAS: Final = {MAX_ROWS_PER_SECOND: "rows_per_s_max", MAX_ACTIVE_SERIES: "active_series_max"}
_CEILINGS: Final = {MAX_STATEMENT_TIME: "statement_ms_max", MAX_STATEMENT_MEMORY: "statement_bytes_max", **_QUOTAS}
#: The largest CONNECTION LIMIT and ``max_statement_memory``, which their columns in the system tables can hold.
_CONNECTION_LIMIT_MAX: Final = 2**31 - 1
_CEILING_BYTES_MAX: Final = 2**63 - 1


def analyze_role_statement(context: Context, node: statement_tree.RoleStatement) -> tuple[AnalyzedStatement, str]:
    """Analyze a statement on users, roles or privileges, and return it with its command tag."""
    context.is_cacheable = False  # Caching the plan would gain nothing, and the SQL text may contain a password.
    match node:
        case statement_tree.CreateRoleNode():
            return _create_role(context, node), "CREATE"
        case statement_tree.AlterRoleNode():
            return _alter_role(context, node), "ALTER"
        case statement_tree.DropRoleNode():
            return _wrap_command(DropRole(name=node.name, if_exists=node.if_exists)), "DROP"
        case statement_tree.CreateTokenNode():
            return _create_token(context, node), "CREATE"
        case statement_tree.DropTokenNode():
            command = DropToken(user=node.user, name=node.name, if_exists=node.if_exists)
            return AnalyzedDirect(plan=RolePlan(command=command), columns=None, tag="DROP"), "DROP"
        case statement_tree.PrivilegesNode():
            return _wrap_command(_analyze_grant_or_revoke(context, node)), node.verb.upper()


def check_role(context: Context, name: str) -> None:
    """Raise RoleUnknown if no user or role has this name."""
    if name != SUPERUSER and name not in context.catalog.state.roles:
        raise RoleUnknown(f"Role '{name}' does not exist")


def _wrap_command(command: Command) -> AnalyzedStatement:
    """Wrap a cluster command as an analyzed statement without result columns."""
    return AnalyzedDirect(plan=CommandPlan(command=command), columns=None, tag="")


# --- users and roles -------------------------------------------------------------------------------------------------


def _create_role(context: Context, node: statement_tree.CreateRoleNode) -> AnalyzedStatement:
    """Analyze CREATE ROLE or CREATE USER. A role with LOGIN is a user, and only a user may have options."""
    password, jwt, settings = _analyze_options(context, node.options)
    is_user = node.is_user or node.login.can_login is True
    if not is_user and node.options:
        what = "a password" if password is not None else "JWT properties" if jwt is not None else "session settings"
        raise UnsupportedFeature(f"Creating a ROLE with {what} is not allowed, use CREATE USER instead")
    changes = _analyze_limits(context, node.login, node.options)
    changes["is_locked"] = is_user and node.login.can_login is False
    role_limits = msgspec.structs.replace(NO_LIMITS, **changes)
    role = Role(name=node.name, is_user=is_user, jwt=jwt, settings=settings, limits=role_limits)
    return AnalyzedDirect(plan=RolePlan(command=CreateRole(role), password=password), columns=None, tag="CREATE")


def _alter_role(context: Context, node: statement_tree.AlterRoleNode) -> AnalyzedStatement:
    """Analyze ALTER ROLE or ALTER USER. Setting a new JWT issuer requires the AL (administration) privilege."""
    password, jwt, settings = _analyze_options(context, node.options)
    role = context.catalog.state.roles.get(node.name)
    if jwt is not None and (role is None or role.jwt is None or role.jwt.iss != jwt.iss):
        # The node fetches keys from the issuer's address, so users may not choose their own issuer.
        context.catalog.access.require("AL")
    for name in node.resets:
        _check_option(name)
    resets = set(node.resets)
    removed: dict[str, SettingValue] = dict.fromkeys(resets - {"password", "jwt", *_CEILINGS})
    changes = _analyze_limits(context, node.login, node.options)
    changes |= {field: None for name, field in _CEILINGS.items() if name in resets}
    command = AlterRole(
        name=node.name,
        password="" if "password" in resets else None,
        jwt=jwt,
        drops_jwt="jwt" in resets or any(name == "jwt" and jwt is None for name, _ in node.options),
        settings={**settings, **removed},
        resets_settings=node.resets_all,
        limits=changes,
    )
    return AnalyzedDirect(plan=RolePlan(command=command, password=password), columns=None, tag="ALTER")


def _analyze_limits(
    context: Context, login: statement_tree.LoginClauses, options: Sequence[tuple[str, tree.Node]]
) -> dict[str, bool | int | None]:
    """Return the fields of ``UserLimits`` that a statement sets."""
    changes: dict[str, bool | int | None] = {}
    if login.can_login is not None:
        changes["is_locked"] = not login.can_login
    if (count := login.connection_limit) is not None:
        if not -1 <= count <= _CONNECTION_LIMIT_MAX:
            raise SQLParseError(f"invalid connection limit: {count}")
        changes["connections_max"] = None if count == -1 else count
    if login.valid_until is not None:
        changes["valid_until_ms"] = _parse_valid_until(context, login.valid_until)
    for name, node in options:
        if name in _QUOTAS:
            changes[_QUOTAS[name]] = _parse_quota(name, evaluate_constant(context, node))
        elif name in _CEILINGS:
            changes[_CEILINGS[name]] = _parse_ceiling(name, evaluate_constant(context, node))
    return changes


def _parse_valid_until(context: Context, text: str) -> int | None:
    """Return the time of VALID UNTIL in milliseconds, or None for ``infinity``."""
    if (word := text.strip().lower()) in ("infinity", "-infinity"):
        return None if word == "infinity" else 0
    return int(convert_in_zone(text, TEXT, TIMESTAMPTZ, context.session.zone, is_implicit=False))


def _parse_quota(name: str, value: Any) -> int | None:
    """Return a number of rows or series, or None for NULL and 0, which remove the limit."""
    text = "0" if value is None else str(value)
    if text.isdecimal() and len(text) <= len(str(USER_QUOTA_MAX)) and int(text) <= USER_QUOTA_MAX:
        return int(text) or None
    raise SQLParseError(f"{name} has to be a whole number between 1 and {USER_QUOTA_MAX}, or 0 for no limit")


def _parse_ceiling(name: str, value: Any) -> int | None:
    """Return a ceiling in milliseconds or bytes, or None for NULL and 0, which remove it."""
    if value is None or value in (0, "0"):
        return None
    parse: Callable[[str, Any], int]
    if name == MAX_STATEMENT_TIME:
        parse, least, most, unit = time_ms, 1, limits.STATEMENT_TIMEOUT_MS_MAX, "ms"
    else:
        parse, least, most, unit = size_bytes, limits.OPERATION_MEMORY_BYTES_MIN, _CEILING_BYTES_MAX, "bytes"
    # The range is the better message for a number, including one that is infinite or too large to be stored.
    is_plausible = not isinstance(value, int | float) or abs(value) <= _CEILING_BYTES_MAX
    if is_plausible and least <= (number := parse(name, value)) <= most:
        return number
    raise SQLParseError(f"{name} has to be between {least} and {most} {unit}, or 0 for no ceiling")


def _create_token(context: Context, node: statement_tree.CreateTokenNode) -> AnalyzedStatement:
    """Analyze CREATE TOKEN. Its one row holds the secret, which is made when the statement runs."""
    if not 0 < len(node.name) <= TOKEN_NAME_CHARS_MAX:
        raise SQLParseError(f"The name of a token has between 1 and {TOKEN_NAME_CHARS_MAX} characters")
    valid_until_ms = None if node.valid_until is None else _parse_valid_until(context, node.valid_until)
    token = NamedToken(name=node.name, created_by=context.session.user, valid_until_ms=valid_until_ms)
    plan = RolePlan(command=CreateToken(user=node.user, token=token))
    return AnalyzedDirect(plan=plan, columns=(OutputColumn(0, "token", TEXT),), tag="CREATE")


def _analyze_options(
    context: Context, options: Sequence[tuple[str, tree.Node]]
) -> tuple[Expression | None, JwtIdentity | None, dict[str, SettingValue]]:
    """Split the options of a user into the password, the JWT identity and the session settings."""
    password: Expression | None = None
    jwt: JwtIdentity | None = None
    settings: dict[str, SettingValue] = {}
    for name, node in options:
        _check_option(name)
        if name == "password":
            password = cast_to(context, ExpressionAnalyzer(context, Scope(), clause="PASSWORD").analyze(node), TEXT)
        elif name == "jwt":
            jwt = _parse_jwt_option(evaluate_constant(context, node))
        elif name not in _CEILINGS:
            settings[name] = parse_user_setting(name, evaluate_session_value(context, name, node))
            if name == ROLE and settings[name] != NO_ROLE and not isinstance(node, tree.DefaultKeyword):
                check_role(context, format_value(settings[name]))
    return password, jwt, settings


def _check_option(name: str) -> None:
    """Raise SQLParseError unless the name is ``password``, ``jwt``, a ceiling or a writable session setting."""
    definition = DEFINITIONS.get(name)
    is_special = name in ("password", "jwt", TIME_ZONE, COMPATIBILITY, "standard_conforming_strings", *_CEILINGS)
    if not is_special and name not in USER_SQL_SETTINGS and (definition is None or definition.is_read_only):
        raise SQLParseError(f"Setting '{name}' is not supported")


def _parse_jwt_option(value: Any) -> JwtIdentity | None:
    """Validate the ``jwt`` option's object and return its identity, or None for NULL."""
    if value is None:
        return None
    if not isinstance(value, dict):
        raise SQLParseError("Invalid value for option 'jwt': expected an object")
    for name in value:
        if name not in _JWT_FIELDS:
            raise SQLParseError(f"Only 'iss', 'username' and 'aud' JWT properties are allowed, got '{name}'")
    for name in ("iss", "username"):
        if not value.get(name):
            raise SQLParseError(f"JWT property '{name}' must have a non-null value")
    aud = value.get("aud")
    return JwtIdentity(iss=str(value["iss"]), username=str(value["username"]), aud=None if aud is None else str(aud))


# --- privileges ------------------------------------------------------------------------------------------------------


def _analyze_grant_or_revoke(context: Context, node: statement_tree.PrivilegesNode) -> Command:
    """Analyze GRANT, DENY or REVOKE into a command that changes privileges or role memberships.

    Raise MissingPrivilege for a privilege that the current user does not have.
    """
    grantor, is_revoked = context.session.user, node.verb == "revoke"
    # If a role has the same name as a node permission, INSERT or SELECT, the name means the role.
    known = _PERMISSIONS | {
        p.lower(): p for p in NODE_PERMISSIONS if not node.kind and p.lower() not in context.catalog.state.roles
    }
    if node.kind or "insert" not in context.catalog.state.roles:
        known["insert"] = "INSERT"
    if node.kind or "select" not in context.catalog.state.roles:
        known["select"] = "DQL"
    if not node.kind and node.names and not known.keys() >= set(node.names):
        if node.verb == "deny":
            raise SQLParseError("Roles can be granted and revoked, not denied")
        return GrantRoles(granted=node.names, roles=node.roles, grantor=grantor, is_revoked=is_revoked)
    unknown = [name for name in node.names if name not in known]
    if unknown and node.kind and unknown[0].upper() in NODE_PERMISSIONS:
        raise SQLParseError(f"The privilege {unknown[0].upper()} applies to the whole cluster, so it takes no ON")
    if unknown:
        raise SQLParseError(f"Unknown privilege type '{unknown[0]}'")
    permissions = list(dict.fromkeys(known[name] for name in node.names)) or [*PERMISSIONS]
    if is_revoked and not node.names and not node.kind:
        permissions += filter(context.catalog.access.may, NODE_PERMISSIONS)
    objects = [_resolve_securable(context, node, name) for name in node.objects] or [Securable()]
    for on in objects:
        for permission in permissions:
            # A user can grant only privileges that the user has.
            context.catalog.access.require(permission, on.schema, on.relation)
    privileges = [Privilege(p, on, node.verb == "deny", grantor) for on in objects for p in permissions]
    if is_revoked and not node.names and context.target.has_insert_privilege:
        # ALL grants INSERT as a part of DML, but has to remove it in its own right.
        held = (on for on in objects if context.catalog.access.may("INSERT", on.schema, on.relation))
        privileges += (Privilege("INSERT", on, False, grantor) for on in held)
    return ChangePrivileges(privileges=tuple(privileges), roles=node.roles, is_revoked=is_revoked)


def _resolve_securable(context: Context, node: statement_tree.PrivilegesNode, name: tuple[str, ...]) -> Securable:
    """Resolve the schema, table or view of a GRANT, DENY or REVOKE. REVOKE also accepts one that no longer exists."""
    if name[0] in OPEN_SCHEMAS:
        raise UnsupportedFeature(f"GRANT/DENY/REVOKE Privileges on {name[0]} is not supported")
    if node.kind == "schema":
        if len(name) > 1:
            raise SQLParseError(f"A schema has one name, not '{'.'.join(name)}'")
        return Securable(name[0])
    found = context.catalog.find(name) if node.verb == "revoke" else context.catalog.relation(name, permission=None)
    if found is None:
        missing = context.catalog.new_name(name)
        return Securable(missing.schema, missing.name, node.kind == "view")
    is_view = isinstance(found, ViewDefinition)
    is_either = isinstance(found, TableDefinition) and found.materialized is not None
    # PostgreSQL writes GRANT SELECT ON TABLE for a view too.
    is_either |= node.kind == "relation" or (node.kind == "table" and "select" in node.names)
    if is_view != (node.kind == "view") and not is_either:
        raise OperationOnInaccessibleRelation(
            f"Expected {found.name} to be a {node.kind.upper()} securable but got a relation of type "
            f"{'VIEW' if is_view else 'BASE_TABLE'}"
        )
    return Securable(found.name.schema, found.name.name, is_view)
