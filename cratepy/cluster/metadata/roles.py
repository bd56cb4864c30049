"""Applies commands about users, roles and privileges to the roles of a cluster state.

The functions return the new roles (the same object if nothing changed) or raise a CrateError with CrateDB's message.
Privileges refer to relations by name, so they are updated when a relation is renamed or dropped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final, assert_never

import msgspec

from cratepy import limits
from cratepy.errors import (
    BadRequest,
    DependentObjects,
    DuplicateObject,
    RoleAlreadyExists,
    RoleUnknown,
    SQLParseError,
    UnsupportedFeature,
    VersionConflict,
)
from cratepy.model.catalog.names import SUPERUSER, RelationName
from cratepy.model.catalog.passwords import parse_verifier
from cratepy.model.catalog.roles import Access, GrantedRole, Privilege, Role, Securable
from cratepy.model.cluster.commands import (
    AlterRole,
    ChangePrivileges,
    CreateRole,
    CreateToken,
    DropRole,
    DropToken,
    GrantRoles,
    StoreConsoleLogin,
)

#: The logins of the console that one user has at a time. One more ends the oldest.
CONSOLE_LOGINS_PER_USER_MAX: Final = 32

replace = msgspec.structs.replace
Roles = dict[str, Role]
Change = Callable[[Role], Iterable[Privilege]]


def change_roles(
    roles: Roles, command: CreateRole | AlterRole | DropRole | ChangePrivileges | GrantRoles | CreateToken | DropToken
) -> Roles:
    """Apply a command about users, roles or privileges, and return the new roles."""
    match command:
        case CreateRole():
            return _create_role(roles, command)
        case AlterRole():
            return _alter_role(roles, command)
        case DropRole():
            return _drop_role(roles, command)
        case ChangePrivileges():
            return _change_privileges(roles, command)
        case GrantRoles():
            return _grant_roles(roles, command)
        case CreateToken():
            return _create_token(roles, command)
        case DropToken():
            return _drop_token(roles, command)
        case _:
            assert_never(command)


def _create_role(roles: Roles, command: CreateRole) -> Roles:
    name = command.role.name
    if not name:
        raise BadRequest("The name of a role cannot be empty")
    if name in roles or name == SUPERUSER:
        raise RoleAlreadyExists(f"Role '{name}' already exists")
    return {**roles, name: command.role}


def _alter_role(roles: Roles, command: AlterRole) -> Roles:
    role = _change_limits(roles, _get_role(roles, command.name), command.limits)
    if command.password and not role.is_user:
        raise UnsupportedFeature("Setting a password to a ROLE is not allowed")
    if command.password and role.tokens:
        _check_shared_salt(role, command.password)
    settings = {} if command.resets_settings else dict(role.settings)
    for name, value in command.settings.items():
        if value is None:
            settings.pop(name, None)
        else:
            settings[name] = value
    password, jwt = role.password, role.jwt
    if command.password is not None:
        password = command.password or None
    if command.jwt is not None or command.drops_jwt:
        jwt = command.jwt
    changed = replace(role, password=password, jwt=jwt, settings=settings)
    if command.password is not None or not changed.can_login:
        changed = replace(changed, console_logins={})
    return roles if changed == roles[role.name] else {**roles, role.name: changed}


def _change_limits(roles: Roles, role: Role, changes: dict[str, bool | int | None]) -> Role:
    """Return the role with new limits. LOGIN turns a role into a user."""
    limits = replace(role.limits, **changes)
    if role.is_user:
        return replace(role, limits=limits)
    if changes.get("is_locked") is False:
        if any(granted.name == role.name for other in roles.values() for granted in other.granted):
            raise DependentObjects(f"Role '{role.name}' cannot get LOGIN while it is granted to others")
        return replace(role, is_user=True, limits=limits)
    if limits.statement_ms_max or limits.statement_bytes_max or limits.has_quota:
        raise UnsupportedFeature("Setting a ceiling on the statements of a ROLE is not allowed")
    return replace(role, limits=replace(limits, is_locked=False))


def _create_token(roles: Roles, command: CreateToken) -> Roles:
    _refuse_superuser(command.user, "tokens")
    role, token = _get_role(roles, command.user), command.token
    if not role.is_user:
        raise UnsupportedFeature("Creating a token for a ROLE is not allowed")
    if role.has_token_or_login(token.name):
        raise DuplicateObject(f"Token '{token.name}' of user '{role.name}' already exists")
    if len(role.tokens) >= limits.TOKENS_PER_USER_MAX:
        raise BadRequest(f"A user has at most {limits.TOKENS_PER_USER_MAX} tokens")
    _check_shared_salt(role, token.verifier)
    return {**roles, role.name: replace(role, tokens={**role.tokens, token.name: token})}


def _drop_token(roles: Roles, command: DropToken) -> Roles:
    role = roles.get(command.user) if command.if_exists else _get_role(roles, command.user)
    if role is None or not role.has_token_or_login(command.name):
        if command.if_exists:
            return roles
        raise RoleUnknown(f"Token '{command.name}' of user '{command.user}' does not exist")
    kept = {name: token for name, token in role.tokens.items() if name != command.name}
    logins = {
        name: login for name, login in role.console_logins.items() if command.name not in (name, login.token_name)
    }
    return {**roles, role.name: replace(role, tokens=kept, console_logins=logins)}


def store_console_login(roles: Roles, command: StoreConsoleLogin) -> Roles:
    """Return the roles with a new login, and without its user's expired ones."""
    role = _get_role(roles, command.user)
    new = command.login
    verifiers: dict[str | None, str | None] = {name: token.verifier for name, token in role.tokens.items()}
    verifiers[None] = role.password
    if verifiers.get(new.token_name) != command.verifier or not role.can_login:
        raise VersionConflict(f"The credentials of user '{role.name}' were changed at the same time. Try again")
    valid = [login for login in role.console_logins.values() if login.valid_until_ms > new.created_ms]
    kept = [*valid, new][-CONSOLE_LOGINS_PER_USER_MAX:]
    return {**roles, role.name: replace(role, console_logins={login.name: login for login in kept})}


def _check_shared_salt(role: Role, verifier: str) -> None:
    """Raise VersionConflict unless a new verifier has the salt of the user's others. See ``named_tokens``."""
    if role.first_verifier is not None and parse_verifier(role.first_verifier).salt != parse_verifier(verifier).salt:
        raise VersionConflict(f"The credentials of user '{role.name}' were changed at the same time. Try again")


def _drop_role(roles: Roles, command: DropRole) -> Roles:
    if command.name == SUPERUSER:
        raise UnsupportedFeature(f"Cannot drop a superuser '{SUPERUSER}'")
    if command.name not in roles:
        if command.if_exists:
            return roles
        raise _unknown_role_error(command.name)
    for role in roles.values():
        if any(granted.name == command.name for granted in role.granted):
            raise DependentObjects(f"Cannot drop ROLE: {command.name} as it is granted on role: {role.name}")
    return {name: role for name, role in roles.items() if name != command.name}


def _change_privileges(roles: Roles, command: ChangePrivileges) -> Roles:
    """Return the roles after a GRANT, DENY or REVOKE of privileges."""
    changed = dict(roles)
    for name in command.roles:
        _refuse_superuser(name, "privileges")
        role = _get_role(roles, name)
        known = {privilege.key: privilege for privilege in role.privileges}
        for privilege in command.privileges:
            if not command.is_revoked:
                before = known.get(privilege.key)
                if before is None or before.is_denied != privilege.is_denied:
                    known[privilege.key] = privilege
            else:
                known.pop(privilege.key, None)
        changed[name] = _with_privileges(role, known.values())
    return roles if changed == roles else changed


def _grant_roles(roles: Roles, command: GrantRoles) -> Roles:
    """Return the roles after granting or revoking role memberships."""
    changed = dict(roles)
    for granted in command.granted:
        if granted == SUPERUSER or _get_role(roles, granted).is_user:
            raise SQLParseError("Cannot GRANT a USER to a ROLE")
    for name in command.roles:
        _refuse_superuser(name, "roles")
        role = _get_role(roles, name)
        if command.is_revoked:
            kept = tuple(granted for granted in role.granted if granted.name not in command.granted)
        else:
            _refuse_cycles(roles, name, command.granted)
            there = {granted.name for granted in role.granted}
            new = dict.fromkeys(granted for granted in command.granted if granted not in there)
            kept = (*role.granted, *(GrantedRole(granted, command.grantor) for granted in new))
        changed[name] = role if kept == role.granted else replace(role, granted=kept)
    return roles if changed == roles else changed


def rename_relation(roles: Roles, old: RelationName, new: RelationName) -> Roles:
    """Return the roles with their privileges on the relation ``old`` transferred to its new name."""

    def renamed(privilege: Privilege) -> Privilege:
        if (privilege.on.schema, privilege.on.relation) != (old.schema, old.name):
            return privilege
        return replace(privilege, on=Securable(new.schema, new.name, privilege.on.is_view))

    return _map_privileges(roles, lambda role: map(renamed, role.privileges))


def forget_relations(roles: Roles, names: Iterable[RelationName]) -> Roles:
    """Remove all privileges on the dropped relations, so that a new relation with the same name starts without any."""
    gone = {(name.schema, name.name) for name in names}
    return _map_privileges(roles, lambda role: (p for p in role.privileges if (p.on.schema, p.on.relation) not in gone))


def _map_privileges(roles: Roles, change: Change) -> Roles:
    """Return the roles with the privileges of each replaced by ``change(role)``."""
    if not roles:
        return roles
    changed = {name: _with_privileges(role, change(role)) for name, role in roles.items()}
    return roles if changed == roles else changed


def _with_privileges(role: Role, privileges: Iterable[Privilege]) -> Role:
    """Return the role with exactly these privileges, sorted by key."""
    kept = tuple(sorted(privileges, key=lambda privilege: privilege.key))
    return role if kept == role.privileges else replace(role, privileges=kept)


def _get_role(roles: Roles, name: str) -> Role:
    """Return the named role, or raise RoleUnknown."""
    role = roles.get(name)
    if role is None:
        raise _unknown_role_error(name)
    return role


def _unknown_role_error(name: str) -> RoleUnknown:
    return RoleUnknown(f"Role '{name}' does not exist")


def _refuse_superuser(name: str, what: str) -> None:
    """Raise UnsupportedFeature if ``name`` is the superuser. ``what`` names the attempted change in the error."""
    if name == SUPERUSER:
        raise UnsupportedFeature(f"Cannot alter {what} for superuser '{SUPERUSER}'")


def _refuse_cycles(roles: Roles, name: str, granted: Iterable[str]) -> None:
    """Raise SQLParseError if granting these roles to the role ``name`` would create a cycle."""
    for other in granted:
        if other == name:
            raise SQLParseError(f"Cannot grant role {name} to itself as a cycle will be created")
        if name in Access(roles, other).roles():
            raise SQLParseError(
                f"Cannot grant role {other} to {name}, {name} is a parent role of {other} and a cycle will be created"
            )
