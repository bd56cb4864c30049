"""Reads CrateDB's users, roles and privileges, and creates them in cratepy. CrateDB shows no passwords.

``target.attempt`` runs a statement in cratepy, and lists a refusal in the final report, as ``target.omit`` does. A DENY
narrows a wider GRANT, so that GRANT must never be copied without it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Collection, Iterator, Sequence
from typing import Any, NamedTuple

from cratepy.model.catalog.names import RelationName, quoted_name
from cratepy.server.cli.commands.client import RequestFailed
from cratepy.server.cli.commands.database_import.cratedb.literals import format_options
from cratepy.server.cli.commands.database_import.cratedb.source import CrateSource
from cratepy.server.cli.commands.database_import.failures import CannotContinue
from cratepy.server.cli.commands.database_import.names import is_excluded
from cratepy.server.cli.commands.database_import.reporting import Consequence, Omission
from cratepy.server.cli.commands.database_import.target import Target
from cratepy.support.records import dataclass


class Privilege(NamedTuple):
    #: ``DENY`` or ``GRANT``, which is also the order in which they are applied.
    state: str
    type: str
    #: ``CLUSTER``, ``SCHEMA``, ``TABLE`` or ``VIEW``, and the none, one or two parts of its name.
    scope: str
    name: tuple[str, ...]
    grantee: str

    def format(self) -> str:
        on = f" ON {self.scope} {quoted_name(*self.name)}" if self.name else ""
        return f"{self.state} {self.type}{on} TO {quoted_name(self.grantee)}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Roles:
    """The rows of ``sys.users`` without the superuser, those of ``sys.roles``, and the privileges."""

    users: Sequence[Any] = ()
    roles: Sequence[Any] = ()
    privileges: Sequence[Privilege] = ()

    def list_omissions(self) -> list[Omission]:
        return [
            Omission(Consequence.ANSWERS, f"password of user {user['name']}: set it with ALTER USER")
            for user in self.users
            if user["password"]
        ]


def read_roles(source: CrateSource, *, schemas: Sequence[str], excluded: Sequence[str]) -> Roles:
    """Read all users and roles, with their privileges on the cluster and on what the import copies."""
    privileges = []
    for row in source.read_catalog("sys.privileges"):
        name = tuple(row["ident"].split(".", 1)) if row["ident"] else ()
        is_chosen = not name or not schemas or name[0] in schemas
        if len(name) == 2:
            is_chosen = is_chosen and not is_excluded(RelationName(*name), excluded)
        elif row["state"] == "DENY":
            is_chosen = True  # It limits a grant on the cluster.
        if is_chosen:
            privileges.append(Privilege(row["state"], row["type"], row["class"], name, row["grantee"]))
    return Roles(
        users=[row for row in source.read_catalog("sys.users") if not row["superuser"]],
        roles=source.read_catalog("sys.roles"),
        privileges=sorted(privileges),
    )


@contextlib.contextmanager
def _advising_on_privileges() -> Iterator[None]:
    """Say what the importing user needs. The import ends, because no other user or privilege could be copied."""
    try:
        yield
    except RequestFailed as error:
        if not str(error).startswith(("MissingPrivilegeException", "SchemaUnknownException")):
            raise
        raise CannotContinue(f"{error}. To copy users and privileges, --user needs GRANT ALL in cratepy") from error


@contextlib.contextmanager
def _isolating(target: Target, kind: str, name: str) -> Iterator[None]:
    with target.failures.isolate(kind, name), _advising_on_privileges():
        yield


def create_roles(roles: Roles, target: Target) -> None:
    """Create the missing users and roles, and give them their settings and memberships."""
    if not roles.users and not roles.roles:
        return
    with _advising_on_privileges():
        existing = {name for (name,) in target.run("SELECT name FROM sys.users UNION ALL SELECT name FROM sys.roles")}
    listed = [(kind, row) for kind, rows in (("role", roles.roles), ("user", roles.users)) for row in rows]
    for kind, row in listed:
        with _isolating(target, kind, row["name"]):
            name, subject = quoted_name(row["name"]), f"{kind} {row['name']}"
            if row["name"] not in existing:
                jwt = {key: value for key, value in (row.get("jwt") or {}).items() if value is not None}
                options = f" WITH ({format_options({'jwt': jwt})})" if jwt else ""
                target.attempt(f"CREATE {kind} {name}{options}", Consequence.ANSWERS, subject)
            for setting, value in (row.get("session_settings") or {}).items():
                alter = f"ALTER USER {name} SET ({format_options({setting: value})})"
                target.attempt(alter, Consequence.ANSWERS, f"setting {setting} of {subject}")
    for kind, row in listed:
        with _isolating(target, kind, row["name"]):
            for granted in row["granted_roles"] or ():
                grant = f"GRANT {quoted_name(granted['role'])} TO {quoted_name(row['name'])}"
                target.attempt(grant, Consequence.ANSWERS, grant)


def grant_privileges(privileges: Sequence[Privilege], target: Target, *, failed: Collection[RelationName] = ()) -> None:
    """Repeat the source's privileges in the target. ``failed`` names the tables whose import has failed.

    If such a table does not exist, it cannot get its DENY, and its rows may lie under a temporary name. Grants that
    would open it therefore wait for the next run. If it exists, it may have unrelated rows, and so gets no GRANT.
    Grants also wait for a DENY that has failed itself, and for a user or role that may lack a membership.
    """
    missing = {*failed} - target.relations
    unprotected = [
        denial
        for denial in privileges
        if denial.state == "DENY" and denial.scope == "TABLE" and RelationName(*denial.name) in missing
    ]
    for privilege in privileges:
        statement = privilege.format()
        # These are the missing denials that this privilege covers. Its name is a prefix of theirs: () for the cluster,
        # ("shop",) for a schema, and ("shop", "orders") for a table.
        opened = [
            other
            for other in unprotected
            if other.type == privilege.type and privilege.name == other.name[: len(privilege.name)]
        ]
        is_incomplete = any(target.failures.has(kind, privilege.grantee) for kind in ("user", "role"))
        if privilege.state == "GRANT" and privilege.scope == "TABLE" and RelationName(*privilege.name) in failed:
            target.omit(Consequence.ANSWERS, f"{statement}: its table has failed")
        elif privilege.state == "GRANT" and opened:
            target.omit(Consequence.ANSWERS, f"{statement}: it waits for {opened[0].format()}, which is missing")
        elif privilege.state == "GRANT" and is_incomplete:
            target.omit(Consequence.ANSWERS, f"{statement}: its grantee has failed")
        else:
            with _isolating(target, "privilege", statement):
                target.attempt(statement, Consequence.ANSWERS, statement)
            if privilege.state == "DENY" and target.failures.has("privilege", statement):
                unprotected.append(privilege)
