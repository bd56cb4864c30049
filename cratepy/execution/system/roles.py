"""Provides CrateDB's and PostgreSQL's tables of users, roles and privileges, and restricts what a user can see of a
node.

A user without the privilege to administer the cluster sees, in all system tables, only the relations on which they have
a privilege, and only their own statements and sessions (:func:`restrict_to_user`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

import msgspec

from cratepy.execution.local_view import JobEntry, JobLogEntry, LocalView
from cratepy.execution.system.view import Provider, Row, SystemView
from cratepy.model.catalog.names import SUPERUSER
from cratepy.model.catalog.oids import role_oid
from cratepy.model.catalog.roles import Access, Role, find_role_id
from cratepy.model.cluster.visibility import filter_visible
from cratepy.model.settings.access_paths import AccessPath

#: Shown instead of a password.
MASK: Final = "********"
_SUPERUSER: Final = Role(name=SUPERUSER, is_user=True)


def restrict_to_user(user: str, local: LocalView, *, keeps_commit_table: bool = False, database: str = "") -> LocalView:
    """Return the node's view filtered to the tables, shards, jobs and sessions that the user may see.

    A user without the AL privilege sees only their own jobs, operations and sessions, and an empty operations log.
    """
    access = Access(local.state.roles, user, database=database)
    state = filter_visible(local.state, access, keeps_commit_table=keeps_commit_table)
    if state is local.state:
        return local
    seen = replace(
        local, state=state, shards=lambda: [shard for shard in local.shards() if shard.table_uuid in state.tables]
    )
    identity = user, find_role_id(local.state.roles, user)

    def is_own(job: JobEntry) -> bool:
        return (job.username, job.user_id) == identity

    if access.may("AL"):
        return replace(seen, jobs_log=lambda: [e if is_own(e.job) else _hide_rollups(e) for e in local.jobs_log()])

    def own_jobs() -> set[str]:
        return {job.id for job in local.jobs() if is_own(job)}

    return replace(
        seen,
        jobs=lambda: [job for job in local.jobs() if is_own(job)],
        jobs_log=lambda: [entry for entry in local.jobs_log() if is_own(entry.job)],
        recent_jobs=lambda: [entry for entry in local.recent_jobs() if is_own(entry.job)],
        operations=lambda: [operation for operation in local.operations() if operation.job_id in own_jobs()],
        operations_log=list,
        sessions=lambda: [session for session in local.sessions() if user in (session.username, session.role)],
    )


def _hide_rollups(entry: JobLogEntry) -> JobLogEntry:
    """Remove from another user's statement the reasons of rollups, which name the views that its own user may see."""
    return replace(entry, paths=tuple(path for path in entry.paths if path[0] != AccessPath.ROLLUPS or not path[1]))


def _all_roles(view: SystemView) -> list[Role]:
    """Return the built-in superuser and all stored users and roles."""
    return [_SUPERUSER, *view.state.roles.values()]


def _granted_roles(role: Role) -> list[Row]:
    """Return the name and grantor of each role granted directly to ``role``."""
    return [{"role": granted.name, "grantor": granted.grantor} for granted in role.granted]


def _users(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``sys.users``, with passwords masked."""
    for role in _all_roles(view):
        if role.is_user:
            yield {
                "name": role.name,
                "superuser": role is _SUPERUSER,
                "password": None if role.password is None else MASK,
                "jwt": None if role.jwt is None else msgspec.to_builtins(role.jwt),
                "granted_roles": _granted_roles(role),
                "session_settings": role.settings,
                "can_login": role.can_login,
                "connection_limit": role.limits.connections_max,
                "valid_until": role.limits.valid_until_ms,
                "max_statement_time": role.limits.statement_ms_max,
                "max_statement_memory": role.limits.statement_bytes_max,
                "max_rows_per_second": role.limits.rows_per_s_max,
                "max_active_series": role.limits.active_series_max,
            }


def _tokens(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``sys.tokens``, which have nothing that is derived from a secret."""
    for role in view.state.roles.values():
        for token in role.tokens.values():
            yield {
                "name": token.name,
                "username": role.name,
                "created": token.created_ms,
                "created_by": token.created_by,
                "valid_until": token.valid_until_ms,
            }
        for login in role.console_logins.values():
            if login.valid_until_ms > view.context.now_ms:
                yield {
                    "name": login.name,
                    "username": role.name,
                    "created": login.created_ms,
                    "created_by": role.name,
                    "valid_until": login.valid_until_ms,
                }


def _roles(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``sys.roles``, which excludes users."""
    for role in view.state.roles.values():
        if not role.is_user:
            yield {"name": role.name, "granted_roles": _granted_roles(role)}


def _privileges(view: SystemView) -> Iterator[Row]:
    """Yield the rows of ``sys.privileges``, except those about objects that the user may not see."""
    access = Access(view.state.roles, view.context.user)
    for role in view.state.roles.values():
        for privilege in role.privileges:
            if privilege.on.schema and not access.sees(privilege.on.schema, privilege.on.relation):
                continue
            yield {
                "grantee": role.name,
                "grantor": privilege.grantor,
                "state": "DENY" if privilege.is_denied else "GRANT",
                "type": privilege.permission,
                "class": privilege.on.kind,
                "ident": privilege.on.ident,
            }


# --- information_schema ----------------------------------------------------------------------------------------------


def _enabled_roles(view: SystemView) -> Iterator[Row]:
    return ({"role_name": name} for name in Access(view.state.roles, view.context.user).roles())


def _applicable_roles(view: SystemView) -> Iterator[Row]:
    """Yield a row for each role that the current user has, with that user as grantee, and again with the superuser, who
    has all privileges.
    """
    user = view.context.user
    names = Access(view.state.roles, user).roles()[1:]
    for grantee in dict.fromkeys((user, SUPERUSER)):
        for name in names:
            yield {"grantee": grantee, "role_name": name, "is_grantable": False}


# --- pg_catalog ------------------------------------------------------------------------------------------------------


def _pg_roles(view: SystemView) -> Iterator[Row]:
    for role in _all_roles(view):
        is_superuser = role is _SUPERUSER
        yield {
            "oid": role_oid(role.name),
            "rolname": role.name,
            "rolsuper": is_superuser,
            "rolinherit": True,
            "rolcreaterole": is_superuser or Access(view.state.roles, role.name).may("AL"),
            "rolcreatedb": is_superuser,
            "rolcanlogin": role.can_login,
            "rolreplication": is_superuser,
            "rolconnlimit": -1 if role.limits.connections_max is None else role.limits.connections_max,
            "rolvaliduntil": role.limits.valid_until_ms,
            "rolpassword": None if role.password is None else MASK,
            "rolbypassrls": is_superuser,
        }


def _pg_user(view: SystemView) -> Iterator[Row]:
    for role in _all_roles(view):
        if role.can_login:
            is_superuser = role is _SUPERUSER
            yield {
                "usename": role.name,
                "usesysid": role_oid(role.name),
                "usecreatedb": is_superuser,
                "usesuper": is_superuser,
                "userepl": is_superuser,
                "usebypassrls": is_superuser,
                "passwd": MASK,
                "valuntil": role.limits.valid_until_ms,
            }


def _pg_auth_members(view: SystemView) -> Iterator[Row]:
    for role in view.state.roles.values():
        for granted in role.granted:
            yield {
                "oid": role_oid(f"{role.name} {granted.name}"),
                "roleid": role_oid(granted.name),
                "member": role_oid(role.name),
                "grantor": role_oid(granted.grantor),
                "admin_option": False,
                "inherit_option": True,
                "set_option": False,
            }


def _pg_group(view: SystemView) -> Iterator[Row]:
    for role in view.state.roles.values():
        if not role.is_user:
            members = [
                role_oid(member.name)
                for member in view.state.roles.values()
                if any(granted.name == role.name for granted in member.granted)
            ]
            yield {"groname": role.name, "grosysid": role_oid(role.name), "grolist": members}


SYS: Final[Mapping[str, Provider]] = {"users": _users, "roles": _roles, "privileges": _privileges, "tokens": _tokens}
INFORMATION_SCHEMA: Final[Mapping[str, Provider]] = {
    "enabled_roles": _enabled_roles,
    "applicable_roles": _applicable_roles,
}
PG_CATALOG: Final[Mapping[str, Provider]] = {
    "pg_roles": _pg_roles,
    "pg_authid": _pg_roles,
    "pg_user": _pg_user,
    "pg_shadow": _pg_user,
    "pg_group": _pg_group,
    "pg_auth_members": _pg_auth_members,
}
