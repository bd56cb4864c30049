"""Defines users, roles and privileges as the cluster state stores them, and decides what a user may do.

A *role* holds privileges and can be granted to other roles; a *user* is a role that may log in. A privilege grants or
denies a permission on the cluster, a schema, a table or a view.

The rule is CrateDB's. Among one role's privileges, the one on the most specific object decides. If the role has none,
the roles granted to it decide, and a denial by any of them overrides all grants. The superuser may do everything and is
not stored.

Inserting is governed by both INSERT and DML. On one object, a denial of either overrides a grant of the other.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Final, Literal, get_args

import msgspec

from cratepy.errors import MissingPrivilege, RelationUnknown, RoleUnknown, SchemaUnknown
from cratepy.model.catalog.named_tokens import ConsoleLogin, NamedToken
from cratepy.model.catalog.names import AUDIT_LOG, CATALOG_NAME, COMMIT_TABLE, SUPERUSER, RelationName
from cratepy.model.catalog.schema import SettingValue
from cratepy.model.catalog.temporary_schemas import belongs_to, is_temporary

#: DQL allows queries, DML changes of rows, DDL changes of tables, views and similar objects, and AL administration.
#: INSERT is the part of DML that only adds rows.
Permission = Literal["DQL", "DML", "DDL", "AL", "FILES", "PYTHON", "INSERT"]
#: The permissions that ALL grants.
PERMISSIONS: Final[tuple[Permission, ...]] = ("DQL", "DML", "DDL", "AL")
#: FILES allows reading the nodes' files and fetching URLs; PYTHON allows writing functions in Python. Both apply to the
#: whole cluster, and ALL does not include them.
NODE_PERMISSIONS: Final[tuple[Permission, ...]] = ("FILES", "PYTHON")
#: Schemas that every user may read. Their rows are filtered by the user's privileges.
OPEN_SCHEMAS: Final = frozenset({"information_schema", "pg_catalog"})
#: The permissions whose grants and denials decide whether a user may insert.
_INSERTING: Final[tuple[Permission, ...]] = ("INSERT", "DML")


class Securable(msgspec.Struct, frozen=True, gc=False, array_like=True, order=True):
    """The object of a privilege: the cluster (both names empty), a schema, or a table or view."""

    schema: str = ""
    relation: str = ""
    is_view: bool = False

    @property
    def kind(self) -> str:
        """Return the class of the object: CLUSTER, SCHEMA, TABLE or VIEW."""
        if self.relation:
            return "VIEW" if self.is_view else "TABLE"
        return "SCHEMA" if self.schema else "CLUSTER"

    @property
    def ident(self) -> str | None:
        """The object's name in ``sys.privileges``, or None for the cluster."""
        return f"{self.schema}.{self.relation}" if self.relation else self.schema or None


class Privilege(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A permission that the user ``grantor`` has granted or denied on an object."""

    permission: Permission
    on: Securable
    is_denied: bool
    grantor: str

    @property
    def key(self) -> tuple[str, str, str]:
        """The permission and the object. A later privilege replaces an earlier one with the same key."""
        return self.permission, self.on.schema, self.on.relation


class GrantedRole(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """A membership in the role ``name``, and the user who granted it."""

    name: str
    grantor: str


class JwtIdentity(msgspec.Struct, frozen=True, gc=False, kw_only=True):
    """A user's identity at an issuer of JSON Web Tokens."""

    iss: str
    username: str
    aud: str | None = None


class UserLimits(msgspec.Struct, frozen=True, gc=False, kw_only=True, omit_defaults=True):
    """The restrictions that an administrator has put on a user, and that the user cannot change. None is no limit."""

    is_locked: bool = False
    #: The user's connections to one node, over both protocols together.
    connections_max: int | None = None
    #: The time from which the user's password and named tokens are refused.
    valid_until_ms: int | None = None
    statement_ms_max: int | None = None
    #: The memory of one statement on each node.
    statement_bytes_max: int | None = None
    #: What the user's agents may send to each node.
    rows_per_s_max: int | None = None
    active_series_max: int | None = None

    @property
    def has_quota(self) -> bool:
        """True if the data of the user's agents is limited."""
        return self.rows_per_s_max is not None or self.active_series_max is not None


NO_LIMITS: Final = UserLimits()


class Role(msgspec.Struct, frozen=True, kw_only=True):
    """A user or role. ``password`` is a SCRAM verifier in PostgreSQL's format, which cannot be used to log in."""

    name: str
    is_user: bool
    password: str | None = None
    jwt: JwtIdentity | None = None
    #: Session settings that apply from login.
    settings: dict[str, SettingValue] = {}
    granted: tuple[GrantedRole, ...] = ()
    privileges: tuple[Privilege, ...] = ()
    limits: UserLimits = NO_LIMITS
    #: The user's named tokens, by name.
    tokens: dict[str, NamedToken] = {}
    #: Tells the role from the earlier and later ones of its name. It is 0 for a role that an earlier version created.
    id: int = 0
    #: The user's logins of the console by name, the oldest first.
    console_logins: dict[str, ConsoleLogin] = {}

    @property
    def dropped_name(self) -> str:
        """The name under which the role's views and open sessions remain after it is dropped."""
        return name_dropped_role(self.name, self.id)

    @property
    def can_login(self) -> bool:
        """True for a user without NOLOGIN."""
        return self.is_user and not self.limits.is_locked

    def has_token_or_login(self, name: str) -> bool:
        """Return True if DROP TOKEN finds something of this name."""
        return name in self.tokens or name in self.console_logins

    @property
    def first_verifier(self) -> str | None:
        """The verifier of the password, or else of a token. All verifiers of a user have its salt."""
        return self.password or next((token.verifier for token in self.tokens.values()), None)


def name_dropped_role(name: str, role_id: int) -> str:
    """Return the name that stands for a dropped role. No role has it, so it has no privileges."""
    return f"{name} (dropped #{role_id})"


def find_role_id(roles: Mapping[str, Role], name: str) -> int:
    """Return the id of the role with this name. It is 0 for the superuser, and if there is no such role."""
    return 0 if (role := roles.get(name)) is None else role.id


def has_owner(roles: Mapping[str, Role], owner: str) -> bool:
    """Return True if the owner of an object exists."""
    return owner == SUPERUSER or owner in roles


def require_owner(roles: Mapping[str, Role], owner: str, view: RelationName) -> None:
    """Raise RoleUnknown unless the owner of a view or materialized view exists."""
    if not has_owner(roles, owner):
        raise RoleUnknown(f"The owner '{owner}' of view '{view}' does not exist any more")


def has_agent_credentials(roles: Iterable[Role]) -> bool:
    """Return True if a role has limits, tokens or the privilege INSERT, which older nodes would drop or misread."""
    return any(
        role.limits != NO_LIMITS
        or role.tokens
        or any(privilege.permission == "INSERT" for privilege in role.privileges)
        for role in roles
    )


class Access:
    """Checks the privileges of one user against the roles of one cluster state.

    ``is_ingest`` marks a statement that an ingest endpoint has written. With the privilege INSERT, such a statement may
    also create a table and complete a stored row.

    ``database`` is set for a session that has connected to a database of CREATE DATABASE. Not even the superuser then
    has a privilege on the objects of another schema.
    """

    def __init__(self, roles: Mapping[str, Role], user: str, *, is_ingest: bool = False, database: str = "") -> None:
        self.user = user
        self.database = database
        self.is_ingest = is_ingest
        self.is_superuser = user == SUPERUSER and not database
        self._roles = roles
        #: A cache by role name: for each privilege key, True if it is granted and False if it is denied.
        self._privileges_by_role: dict[str, dict[tuple[str, str, str], bool]] = {}

    def may(self, permission: Permission, schema: str = "", relation: str = "") -> bool:
        """Return True if the user has the permission on the relation, on the schema, or (without names) the cluster.

        The superuser has all permissions, and everyone may read the schemas in ``OPEN_SCHEMAS``. In a temporary schema
        its owner and the owner's members have all permissions except AL, and other users have none. Other users than
        the superuser can only read the audit log, and only with a grant on that table itself.
        """
        if self.is_superuser or (permission == "DQL" and schema in OPEN_SCHEMAS):
            return True
        if self.database:
            return not self._is_outside(permission, schema) and self._unconfined.may(permission, schema, relation)
        if is_temporary(schema):
            return permission != "AL" and any(belongs_to(schema, name) for name in self.roles())
        if relation == AUDIT_LOG.name and schema == AUDIT_LOG.schema:
            return permission == "DQL" and self._resolve(self.user, ("DQL",), schema, relation, levels=1) is True
        if relation == COMMIT_TABLE.name and schema == COMMIT_TABLE.schema:
            return permission == "DDL" and self.may("AL")  # That is for REROUTE, the only statement that can name it.
        return self._decide(permission, schema, relation) is True

    def without_database(self) -> Access:
        """Return the privileges that the user has in a session without a database."""
        return self._unconfined if self.database else self

    @cached_property
    def _unconfined(self) -> Access:
        return Access(self._roles, self.user, is_ingest=self.is_ingest)

    def _is_outside(self, permission: Permission, schema: str) -> bool:
        """Return True if the permission would reach the objects of a schema other than the session's database."""
        if not schema:
            return bool(self.database) and permission not in ("AL", *NODE_PERMISSIONS)
        return bool(self.database) and schema not in (self.database, "sys") and not is_temporary(schema)

    def describe_unknown_schema(self, schema: str) -> SchemaUnknown:
        """Return the error for a schema that the user cannot see."""
        is_outside = self._is_outside("DQL", schema)
        hint = f". The database '{self.database}' has only the schema of that name" if is_outside else ""
        return SchemaUnknown(f"Schema '{schema}' unknown{hint}")

    def is_denied(self, permission: Permission, schema: str = "", relation: str = "") -> bool:
        """Return True if a DENY decides the permission on this object, as opposed to a GRANT or no privilege at all."""
        return not is_temporary(schema) and self._decide(permission, schema, relation) is False

    def may_insert_somewhere(self, schema: str) -> bool:
        """Return True if the user may insert into the schema's tables in general, or into one of them."""
        return self.may("INSERT", schema) or any(
            self.may("INSERT", schema, on.relation) for on in self._granted_relations if on.schema == schema
        )

    def may_read_somewhere(self, schema: str = "") -> bool:
        """Return True if the user has DQL on the schema or on one of its relations, or on anything without a schema."""
        granted = (
            privilege.on for name in self.roles() if name in self._roles for privilege in self._roles[name].privileges
        )
        return self.may("DQL", schema) or any(
            self.may("DQL", on.schema, on.relation) for on in granted if schema in ("", on.schema)
        )

    def may_read_all_of(self, other: Access) -> bool:
        """Return True if the user has DQL on every object on which the other user has it, including future ones."""
        roles = (access._roles[name] for access in (self, other) for name in access.roles() if name in access._roles)
        objects = {Securable(), *(privilege.on for role in roles for privilege in role.privileges)}
        return all(
            self.may("DQL", on.schema, on.relation) for on in objects if other.may("DQL", on.schema, on.relation)
        )

    def require_to_create_table(self, name: RelationName) -> None:
        """Raise an error like :meth:`require` unless the user may create a table of this name.

        That takes DDL on the schema. For an ingest endpoint, a grant of INSERT itself on the schema or the cluster is
        enough, unless DDL is denied. DML is not enough.
        """
        if not (
            self.is_ingest
            and self._resolve(self.user, ("INSERT",), name.schema, "")
            and self.may("INSERT", name.schema, name.name)
            and not self.is_denied("DDL", name.schema)
        ):
            self.require("DDL", name.schema)

    def sees(self, schema: str, relation: str = "") -> bool:
        """Return True if the user has any permission on the object or, for a schema, on anything in it.

        An object that the user cannot see is reported as not existing.
        """
        if self.is_superuser or schema in OPEN_SCHEMAS:
            return True
        if self._is_outside("DQL", schema):
            return False
        if any(self.may(permission, schema, relation) for permission in (*PERMISSIONS, "INSERT")):
            return True
        return not relation and any(on.schema == schema for on in self._granted_relations)

    def require(self, permission: Permission, schema: str = "", relation: str = "") -> None:
        """Raise MissingPrivilege unless the user has the permission on the object.

        If the user cannot even see the object, this raises SchemaUnknown or RelationUnknown instead.
        """
        if self.may(permission, schema, relation):
            return
        if schema and not self.sees(schema, relation):
            if relation and self.sees(schema):
                raise RelationUnknown(f"Relation '{RelationName(schema, relation)}' unknown").as_refusal()
            raise self.describe_unknown_schema(schema).as_refusal()
        if self._is_outside(permission, schema):
            raise MissingPrivilege(
                f"The statement would reach beyond the database '{self.database}'. Connect to '{CATALOG_NAME}' for it"
            )
        if permission == "INSERT" and not self.may("DML", schema, relation):
            permission = "DML"  # Clients know CrateDB's message.
        raise MissingPrivilege(f"Missing '{permission}' privilege for user '{self.user}'")

    def roles(self) -> list[str]:
        """Return the names of the user and of all roles granted to it, directly or indirectly."""
        found: dict[str, None] = {self.user: None}
        pending = [self.user]
        while pending:
            role = self._roles.get(pending.pop())
            for granted in () if role is None else role.granted:
                if granted.name not in found:
                    found[granted.name] = None
                    pending.append(granted.name)
        return list(found)

    @property
    def _granted_relations(self) -> set[Securable]:
        """The relations on which the user has been granted a privilege."""
        return {
            privilege.on
            for name in self.roles()
            if name in self._roles
            for privilege in self._roles[name].privileges
            if privilege.on.relation and not privilege.is_denied
        }

    def _decide(self, permission: Permission, schema: str, relation: str) -> bool | None:
        """Return True if the user is granted the permission, False if denied, and None if nothing applies."""
        return self._resolve(self.user, _INSERTING if permission == "INSERT" else (permission,), schema, relation)

    def _resolve(
        self, name: str, permissions: tuple[Permission, ...], schema: str, relation: str, *, levels: int = 3
    ) -> bool | None:
        """Return True if the named role is granted one of the permissions, False if denied, and None if neither.

        The role's own most specific privilege decides: on the relation, then the schema, then the cluster. Without one,
        the roles that are granted to it decide, and among them a denial wins. Only the first ``levels`` of those three
        objects count.
        """
        role = self._roles.get(name)
        if role is None:
            return None
        known = self._privileges_by_role.get(name)
        if known is None:
            known = self._privileges_by_role[name] = {p.key: not p.is_denied for p in role.privileges}
        for on in ((schema, relation), (schema, ""), ("", ""))[:levels]:
            if answers := [known[key] for permission in permissions if (key := (permission, *on)) in known]:
                return all(answers)
        found: bool | None = None
        for granted in role.granted:
            answer = self._resolve(granted.name, permissions, schema, relation, levels=levels)
            if answer is False:
                return False
            found = found or answer
        return found


def would_escape_denial(roles: Mapping[str, Role], user: str, role: str) -> bool:
    """Return True if one of the user's roles has a privilege that is denied to the user, who so may not take it."""
    member = Access(roles, user)
    denied = {privilege.on for name in member.roles() for privilege in roles[name].privileges if privilege.is_denied}
    if not denied:
        return False
    taken = Access(roles, role)
    return any(
        taken.may(permission, on.schema, on.relation) and not member.may(permission, on.schema, on.relation)
        for on in denied | {privilege.on for name in taken.roles() for privilege in roles[name].privileges}
        for permission in get_args(Permission)
    )
